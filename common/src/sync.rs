//! The messages of healing: copies for ring changes, delta sync, scrubs and tombstone collection.
//! They are rarer and larger than those of [`crate::message`].
//!
//! The frontend compares and decides. A worker reports what it holds and stores what it is sent,
//! under these rules:
//!
//! - A request for a partition carries its epoch, and is answered only after that epoch is durable
//!   and all earlier writes have ended. So a digest shows everything that older epochs can still
//!   acknowledge: see `docs/protocol/ring-changes.md#copies`.
//! - A **joining replica** (in the new set of a joint epoch, not in the old one) shows no row of its own
//!   from before that epoch until the copy has passed it: see [`SyncRequest::Begin`]. What it holds
//!   may be a value that was deleted, and whose tombstone was collected, while it was no replica.

use crate::damage::{Condition, Holes};
use crate::row::Row;
use crate::{Ballot, Checksum, Epoch, KeyHash, PartitionId, Promise, VectorClock, WorkerId};

/// The most hashes, rows or entries in one message.
pub const SYNC_ENTRIES_MAX: usize = 4_096;
/// The most rows that a [`SyncRequest::Summary`] looks at; a larger partition is summed up in
/// stretches.
pub const SUMMARY_ROWS_MAX: usize = 65_536;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncRequest {
    /// The ballots of a stretch of a partition, tombstones too, in the order of hashes. →
    /// [`SyncReply::Digested`]
    Digest { partition: PartitionId, epoch: Epoch, from: KeyHash, limit: u32 },
    /// The same of up to [`SUMMARY_ROWS_MAX`] rows, as one checksum. → [`SyncReply::Summed`]
    Summary { partition: PartitionId, epoch: Epoch, from: KeyHash },
    /// The ballots of the rows with these hashes, omitting absent ones. → [`SyncReply::Digested`]
    Look { partition: PartitionId, epoch: Epoch, hashes: Vec<KeyHash> },
    /// Like `Look` for sorted hashes, but reads the rows and their pieces, and says their condition. It may
    /// end early, after at least one hash. → [`SyncReply::Digested`]
    Verify { partition: PartitionId, epoch: Epoch, hashes: Vec<KeyHash> },
    /// Rereads this partition's share of the worker's files and own records. → [`SyncReply::Done`]
    CheckFiles { partition: PartitionId, epoch: Epoch },
    /// Carries out what a scrub has decided. Only in a stable epoch. → [`SyncReply::Done`]
    Mend { partition: PartitionId, epoch: Epoch, mending: Mending },
    /// The rows of these hashes. → [`SyncReply::Rows`]
    Fetch { partition: PartitionId, epoch: Epoch, hashes: Vec<KeyHash> },
    /// Begins a copy at a joining replica. This flush replaces its own, which may never have been chosen,
    /// and its rows from earlier epochs are hidden until the copy passes them. →
    /// [`SyncReply::Done`]. If a copy has already finished in this epoch, the cluster may rely on
    /// it, so nothing changes. → [`SyncReply::Whole`]
    ///
    /// `copy` identifies the copy here and in later requests; those of an earlier copy are refused.
    /// A second copy in one epoch never lowers the first one's flush, because the first skipped the
    /// rows below it.
    Begin { partition: PartitionId, epoch: Epoch, copy: u64, flush: Ballot, flush_clock: VectorClock },
    /// To a joining replica: stores rows over lower ballots, without promise and GC threshold check; deletes
    /// rows that stand at exactly the given ballots; from then on, shows all rows below `copied_to` (`None`:
    /// as far as before). → [`SyncReply::Done`]
    Install {
        partition: PartitionId,
        epoch: Epoch,
        copy: u64,
        rows: Vec<Row>,
        evict: Vec<(KeyHash, Ballot)>,
        copied_to: Option<KeyHash>,
    },
    /// Durably completes the copy at a joining replica: raises its GC threshold, vector and highest ballot,
    /// and shows all rows. → [`SyncReply::Done`]
    Finish {
        partition: PartitionId,
        epoch: Epoch,
        copy: u64,
        gc_threshold: Ballot,
        vector: VectorClock,
        highest: Ballot,
    },
    /// Deletes tombstones or expired versions that stand at exactly these ballots, and raises the GC threshold. Obeys the
    /// promise. Only in a stable epoch. → [`SyncReply::Done`]
    Collect {
        partition: PartitionId,
        promise: Promise,
        gc_threshold: Ballot,
        tombstones: Vec<(KeyHash, Ballot)>,
    },
    /// The journal entries after `since`, up to the first commit still in flight. →
    /// [`SyncReply::Changed`]
    Changes { since: u64, limit: u32 },
    /// Stores peer progress. Its numbers never decrease. → [`SyncReply::Done`]
    Remember { memory: PeerProgress },
    /// Reads the peer progress. → [`SyncReply::Remembered`]
    Recall,
}

/// The repairs that no put can make.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Mending {
    /// Checksums for rows that have none, and stand at exactly these ballots.
    pub checksums: Vec<(KeyHash, Ballot, Checksum)>,
    /// Damaged rows of keys that the other replicas lack, with ballot zero where the header is damaged. A row
    /// that may have been put under `fence` or later stays.
    pub discard: Vec<(KeyHash, Ballot)>,
    pub fence: Promise,
    /// Raises the GC threshold: a lost row may have been a tombstone that the others have collected.
    pub gc_threshold: Ballot,
    /// Closes the partition's holes if they are of this generation.
    pub closes: Option<u64>,
}

impl SyncRequest {
    /// The partition that it concerns, and its epoch; `None`: the worker as a whole.
    pub fn scope(&self) -> Option<(PartitionId, Epoch)> {
        match self {
            Self::Digest { partition, epoch, .. }
            | Self::Summary { partition, epoch, .. }
            | Self::Look { partition, epoch, .. }
            | Self::Fetch { partition, epoch, .. }
            | Self::Verify { partition, epoch, .. }
            | Self::CheckFiles { partition, epoch }
            | Self::Mend { partition, epoch, .. }
            | Self::Begin { partition, epoch, .. }
            | Self::Install { partition, epoch, .. }
            | Self::Finish { partition, epoch, .. } => Some((*partition, *epoch)),
            Self::Collect { partition, promise, .. } => Some((*partition, promise.epoch)),
            Self::Changes { .. } | Self::Remember { .. } | Self::Recall => None,
        }
    }

    /// Roughly what the request costs in memory, for byte bounds.
    pub fn weight(&self) -> usize {
        const FIXED: usize = 128;
        const ENTRY: usize = 64;
        FIXED
            + match self {
                Self::Look { hashes, .. } | Self::Fetch { hashes, .. } | Self::Verify { hashes, .. } => {
                    hashes.len() * ENTRY
                }
                Self::Mend { mending, .. } => (mending.checksums.len() + mending.discard.len()) * ENTRY,
                Self::Install { rows, evict, .. } => {
                    rows.iter().map(Row::weight).sum::<usize>() + evict.len() * ENTRY
                }
                Self::Collect { tombstones, .. } => tombstones.len() * ENTRY,
                Self::Remember { memory } => (memory.positions.len() + memory.witnesses.len()) * ENTRY * 2,
                _ => 0,
            }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncReply {
    Digested(Digest),
    Summed(Summary),
    /// The requested rows in order, `None` for absent ones. With large values it may stop early,
    /// after at least one.
    Rows(Vec<Option<Row>>),
    /// Durable.
    Done,
    /// A copy of this epoch has finished before: the joining replica has all that it needs.
    Whole,
    Changed(Changes),
    Remembered(PeerProgress),
}

/// A replica's state of a partition beside its rows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionState {
    pub flush: Ballot,
    pub flush_clock: VectorClock,
    pub gc_threshold: Ballot,
    pub vector: VectorClock,
    pub highest: Ballot,
    pub holes: Holes,
}

/// A stretch of a replica's rows. Rows below the flush are left out.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Digest {
    pub state: PartitionState,
    /// In the order of hashes, each once.
    pub entries: Vec<DigestEntry>,
    /// Where the next stretch begins; `None` at the end of the partition.
    pub next: Option<KeyHash>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestEntry {
    pub hash: KeyHash,
    pub ballot: Ballot,
    pub tombstone: bool,
    /// Its key is in database 0, which is the only one that flushes concern.
    pub flushable: bool,
    pub condition: Condition,
}

impl DigestEntry {
    /// The entry of a row of which only the place is known.
    pub fn damaged(hash: KeyHash) -> Self {
        Self {
            hash,
            ballot: Ballot::ZERO,
            tombstone: false,
            flushable: true,
            condition: Condition::DamagedHeader,
        }
    }
}

/// A stretch of a replica's rows as one number. Equal stretches have equal checksums.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    pub state: PartitionState,
    pub rows: u64,
    pub tombstones: u64,
    /// The first 64 bits of BLAKE3 over (hash, ballot) of each row, in order.
    pub checksum: u64,
    pub next: Option<KeyHash>,
}

/// A stretch of a journal.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Changes {
    /// Each once; in no particular order.
    pub entries: Vec<(PartitionId, KeyHash)>,
    pub flushed: Vec<PartitionId>,
    /// The entries cover all commits after `since` up to this seq.
    pub upto: u64,
    /// The journal continues after `upto`.
    pub more: bool,
    /// The journal was pruned past `since`. There are no entries; compare digests instead.
    pub pruned: bool,
}

/// What a worker stores about its peers for crash recovery: see `docs/protocol/repair.md#delta-sync` and
/// `#lost-data`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerProgress {
    /// Up to where this worker has caught up with each peer's journal.
    pub positions: Vec<Position>,
    /// The high-water marks of the other workers.
    pub witnesses: Vec<HighWaterMark>,
}

/// A place in a peer's journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Position {
    /// Whose journal: the uuid of the peer's data.
    pub peer: String,
    pub seq: u64,
}

/// How far a worker's data is known to have advanced. A worker that returns with a lower mark has
/// lost data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HighWaterMark {
    pub worker: WorkerId,
    pub uuid: String,
    pub boot_generation: u64,
    pub journal_seq: u64,
}
