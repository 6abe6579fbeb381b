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
/// The most rows that a [`SyncRequest::Summary`] looks at. A larger partition is summarized in several ranges of
/// hashes.
pub const SUMMARY_ROWS_MAX: usize = 65_536;

/// A request that healing sends to one worker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncRequest {
    /// Asks for the ballots of up to `limit` rows of a partition, tombstones included, in hash order from `from` on.
    /// The reply is [`SyncReply::Digested`].
    Digest { partition: PartitionId, epoch: Epoch, from: KeyHash, limit: u32 },
    /// Asks for one checksum over the hashes and ballots of up to [`SUMMARY_ROWS_MAX`] rows of a partition, from the
    /// hash `from` on. The reply is [`SyncReply::Summed`].
    Summary { partition: PartitionId, epoch: Epoch, from: KeyHash },
    /// Asks for the ballots of the rows with these hashes. The reply is [`SyncReply::Digested`], which omits absent
    /// rows.
    Look { partition: PartitionId, epoch: Epoch, hashes: Vec<KeyHash> },
    /// Asks the worker to read the rows with these sorted hashes and the pieces of their values, and to report each
    /// row's ballot and whether it is intact. The reply is [`SyncReply::Digested`]. It may end early, after at least
    /// one hash.
    Verify { partition: PartitionId, epoch: Epoch, hashes: Vec<KeyHash> },
    /// Rereads this partition's share of the worker's files and own records. → [`SyncReply::Done`]
    CheckFiles { partition: PartitionId, epoch: Epoch },
    /// Carries out what a scrub has decided. Only in a stable epoch. → [`SyncReply::Done`]
    Mend { partition: PartitionId, epoch: Epoch, mending: Mending },
    /// Asks for the whole rows with these hashes. The reply is [`SyncReply::Rows`].
    Fetch { partition: PartitionId, epoch: Epoch, hashes: Vec<KeyHash> },
    /// Begins a copy at a joining replica. `flush` replaces the replica's own flush ballot, which may never have
    /// been chosen, and its rows from earlier epochs are hidden until the copy passes them. The reply is
    /// [`SyncReply::Done`]. If a copy has already finished in this epoch, the cluster may rely on it, so nothing
    /// changes and the reply is [`SyncReply::Whole`].
    ///
    /// `copy` identifies the copy here and in later requests; those of an earlier copy are refused.
    /// A second copy in one epoch never lowers the first one's flush, because the first skipped the
    /// rows below it.
    Begin { partition: PartitionId, epoch: Epoch, copy: u64, flush: Ballot, flush_clock: VectorClock },
    /// Delivers a part of a copy to a joining replica. The replica stores `rows` over lower ballots, without
    /// checking its promise or GC threshold, and deletes the rows that have exactly the ballots in `evict`. From
    /// then on it shows all rows below the hash `copied_to`; `None` leaves that bound unchanged. The reply is
    /// [`SyncReply::Done`].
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
    /// Asks for the worker's journal entries after the seq `since`, up to the first commit still in flight. The
    /// reply is [`SyncReply::Changed`].
    Changes { since: u64, limit: u32 },
    /// Has the worker store its positions in its peers' journals, and their high-water marks. The stored numbers
    /// never decrease. The reply is [`SyncReply::Done`].
    Remember { memory: PeerProgress },
    /// Asks for the stored [`PeerProgress`]. The reply is [`SyncReply::Remembered`].
    Recall,
}

/// The repairs that a scrub orders at one replica because an ordinary put cannot make them: adding checksums,
/// discarding damaged rows and closing holes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Mending {
    /// Checksums to add to rows that have none. Each applies only if its row has exactly the given ballot.
    pub checksums: Vec<(KeyHash, Ballot, Checksum)>,
    /// Damaged rows to delete because the other replicas lack their keys. The ballot is zero where the header is
    /// damaged. A row that may have been put under `fence` or later stays.
    pub discard: Vec<(KeyHash, Ballot)>,
    pub fence: Promise,
    /// The ballot to which the GC threshold is raised, because a lost row may have been a tombstone that the other
    /// replicas have collected.
    pub gc_threshold: Ballot,
    /// If set, the partition's holes (ranges of hashes in which rows may be lost) are closed, provided that they are
    /// of this generation.
    pub closes: Option<u64>,
}

impl SyncRequest {
    /// Returns the partition that the request concerns and its epoch, or `None` if it concerns the worker as a
    /// whole.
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

    /// Estimates the memory that the request takes, in bytes, for queues that are bounded by size.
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

/// A worker's answer to a [`SyncRequest`] that it has not refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncReply {
    Digested(Digest),
    Summed(Summary),
    /// The requested rows in order, `None` for absent ones. With large values it may stop early,
    /// after at least one.
    Rows(Vec<Option<Row>>),
    /// The request was carried out, and its effects are durable.
    Done,
    /// The reply to [`SyncRequest::Begin`] if a copy has already finished in this epoch, so that the joining replica
    /// needs no further rows.
    Whole,
    Changed(Changes),
    Remembered(PeerProgress),
}

/// The metadata that a replica keeps for a partition apart from its rows, such as the flush ballot and the GC
/// threshold.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartitionState {
    pub flush: Ballot,
    pub flush_clock: VectorClock,
    pub gc_threshold: Ballot,
    pub vector: VectorClock,
    pub highest: Ballot,
    pub holes: Holes,
}

/// The hashes and ballots of some rows of a replica, by which replicas are compared without reading values. Rows
/// below the flush ballot are left out.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Digest {
    pub state: PartitionState,
    /// One entry for each row, sorted by hash.
    pub entries: Vec<DigestEntry>,
    /// The hash at which the next digest begins, or `None` at the end of the partition.
    pub next: Option<KeyHash>,
}

/// The hash and ballot of one row in a [`Digest`], with the facts that a comparison needs about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestEntry {
    pub hash: KeyHash,
    pub ballot: Ballot,
    pub tombstone: bool,
    /// Whether the row's key is in database 0, which is the only one that flush ballots affect.
    pub flushable: bool,
    pub condition: Condition,
}

impl DigestEntry {
    /// Makes the entry for a row whose header is damaged, so that only its hash is known.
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

/// A checksum over a range of a replica's rows. Replicas with the same hashes and ballots in the range have equal
/// checksums.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    pub state: PartitionState,
    pub rows: u64,
    pub tombstones: u64,
    /// The first 64 bits of BLAKE3 over (hash, ballot) of each row, in order.
    pub checksum: u64,
    pub next: Option<KeyHash>,
}

/// A part of a worker's journal: the keys and partitions that a run of commits has written or flushed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Changes {
    /// The partition and hash of each key that was written, without duplicates and in no particular order.
    pub entries: Vec<(PartitionId, KeyHash)>,
    pub flushed: Vec<PartitionId>,
    /// The last journal seq that the entries cover. They cover all commits after the requested seq up to this one.
    pub upto: u64,
    /// Whether the journal has further commits after `upto`.
    pub more: bool,
    /// Whether the journal was pruned past the requested seq. Then there are no entries, and the caller must compare
    /// digests instead.
    pub pruned: bool,
}

/// The progress that a worker stores about its peers for crash recovery: see `docs/protocol/repair.md#delta-sync`
/// and `#lost-data`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerProgress {
    /// The position in each peer's journal up to which this worker has caught up.
    pub positions: Vec<Position>,
    /// The high-water marks of the other workers.
    pub witnesses: Vec<HighWaterMark>,
}

/// A sequence number in the journal of one peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Position {
    /// The uuid of the data of the peer whose journal this position is in.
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
