//! The requests and replies between frontend and worker. Their wire form is in `proto`.

use std::time::Duration;

use crate::damage::{Flaw, Vote};
use crate::{
    Ballot, Body, Epoch, Incarnation, Key, PartitionId, Promise, Row, SyncReply, SyncRequest, VectorClock,
    WorkerIx,
};

/// The most keys that a count can leave out. A transaction log of the usual size names fewer.
pub const COUNT_EXCEPTIONS_MAX: usize = 1024 * 1024;

/// A scan by expiry may leave out all but this many rows of a partition, namely those that expire first. So the cost
/// of a page does not depend on how many rows have expired.
pub const EXPIRED_ROWS_MAX: usize = 2_048;

/// The longest read lease that a worker grants.
pub const LEASE_MAX: Duration = Duration::from_secs(10);

/// A request of a frontend to one replica. Requests travel in batches, each under a number of its
/// own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplicaRequest {
    /// Take over a partition: promise to refuse everything below `promise`. →
    /// [`ReplicaReply::Prepared`]
    Prepare { partition: PartitionId, promise: Promise },
    /// Store a version if nothing higher is promised or stored. → [`ReplicaReply::Stored`]
    Put { row: Row },
    /// Read a version; `digest` asks for its ballot only. → [`ReplicaReply::Version`]
    Get { epoch: Epoch, key: Key, digest: bool },
    /// `Prepare` of the key's partition, then `Get`. → [`ReplicaReply::Version`]
    GetForWrite { promise: Promise, key: Key },
    /// Re-send of an original put to a replica that missed it. With `chosen` (a quorum holds the
    /// row at this very ballot) it installs without the promise check; without, it is a put. →
    /// [`ReplicaReply::Stored`]
    Replicate { row: Row, chosen: bool, epoch: Epoch },
    /// Every version below `ballot` that the partition has of a key in database 0 counts as a
    /// tombstone at `ballot`. With `chosen` (a quorum holds this flush; the partition's present
    /// epoch) it installs without the promise check. → [`ReplicaReply::Stored`]
    Flush { partition: PartitionId, ballot: Ballot, clock: VectorClock, chosen: Option<Epoch> },
    /// List the promises raised after `since`. → [`ReplicaReply::Promises`]
    Promises { since: u64, lease: Option<LeaseRequest> },
    /// A request for healing. → [`ReplicaReply::Synced`]
    Sync(Box<SyncRequest>),
}

impl ReplicaRequest {
    /// The request's partition and the sender's epoch for it; `None` if it concerns the whole
    /// worker.
    pub fn scope(&self) -> Option<(PartitionId, Epoch)> {
        Some(match self {
            Self::Prepare { partition, promise } => (*partition, promise.epoch),
            Self::Put { row } => (row.key.partition(), row.ballot.epoch),
            Self::Get { epoch, key, .. } => (key.partition(), *epoch),
            Self::GetForWrite { promise, key } => (key.partition(), promise.epoch),
            Self::Replicate { row, epoch, .. } => (row.key.partition(), *epoch),
            Self::Flush { partition, ballot, chosen, .. } => (*partition, chosen.unwrap_or(ballot.epoch)),
            Self::Promises { .. } => return None,
            Self::Sync(request) => return request.scope(),
        })
    }

    /// Returns the rows that the request asks the worker to store. Most kinds of request have none.
    pub fn rows(&self) -> &[Row] {
        match self {
            Self::Put { row } | Self::Replicate { row, .. } => std::slice::from_ref(row),
            Self::Sync(request) => match &**request {
                SyncRequest::Install { rows, .. } => rows,
                _ => &[],
            },
            _ => &[],
        }
    }

    /// Whether the request brings rows that other replicas hold already, as repair and ring changes do. No client
    /// waits for those, so a worker that is short of space may refuse them.
    pub fn copies(&self) -> bool {
        !matches!(self, Self::Put { .. } | Self::Replicate { chosen: false, .. }) && !self.rows().is_empty()
    }

    /// Returns the bodies of large values that the request's rows refer to, each with its key. A worker must have
    /// these bodies before it accepts the rows.
    pub fn bodies(&self) -> Vec<(&Key, Body)> {
        self.rows().iter().filter_map(|row| Some((&row.key, row.content.body()?))).collect()
    }

    /// Returns the rows that the request asks the worker to store, like [`Self::rows`], but for changing them.
    pub fn rows_mut(&mut self) -> &mut [Row] {
        match self {
            Self::Put { row } | Self::Replicate { row, .. } => std::slice::from_mut(row),
            Self::Sync(request) => match &mut **request {
                SyncRequest::Install { rows, .. } => rows,
                _ => &mut [],
            },
            _ => &mut [],
        }
    }

    /// Estimates the memory that the request takes, in bytes, for queues that are bounded by size.
    pub fn weight(&self) -> usize {
        const FIXED: usize = 96;
        match self {
            Self::Put { row } | Self::Replicate { row, .. } => row.weight(),
            Self::Get { key, .. } | Self::GetForWrite { key, .. } => FIXED + key.as_bytes().len(),
            Self::Prepare { .. } | Self::Flush { .. } | Self::Promises { .. } => FIXED,
            Self::Sync(request) => request.weight(),
        }
    }
}

/// Asks for a read lease on the partitions that are promised to `holder`: `docs/protocol/reads.md#read-leases`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRequest {
    pub holder: Incarnation,
    /// The requested length of the lease. Zero gives the lease back, after which the holder must never use a lease
    /// again.
    pub length: Duration,
}

/// A replica's answer to a [`ReplicaRequest`]. If no answer arrives, it is unknown whether the request was applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReplicaReply {
    /// The promise is durable and every transaction accepted before it has ended.
    Prepared {
        /// The clock of the highest version that the replica has stored in the partition. It may be that of an
        /// earlier version if the worker has lost its journal.
        vector: VectorClock,
        /// Highest ballot that the replica has seen in the partition.
        highest: Ballot,
    },
    /// The write is durable: the version, or a later put of the same term for the key, is committed.
    Stored,
    /// The replica's version of the key: see [`ReplicaVersion`].
    Version(Box<ReplicaVersion>),
    /// The replica cannot vouch for its version of the key, for the given reason. The row is included only if the
    /// flaw is that the key lies in a hole.
    Flawed(Flaw, Box<ReplicaVersion>),
    /// The answer to [`ReplicaRequest::Promises`]: the promises that the worker has raised since the requested point.
    Promises(Promises),
    /// The reply to a sync request.
    Synced(Box<SyncReply>),
    /// The replica has not applied the request, and never will.
    Refused(Refusal),
    /// The request may or may not have been applied, because the worker's database did not say how the commit
    /// ended.
    Unknown,
}

/// The promises of a worker at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Promises {
    /// The request's `since`, echoed: the value of `upto` after which raised promises are listed.
    pub since: u64,
    /// The number of times that the worker has raised a promise since its process began. A later request can pass
    /// it as `since`.
    pub upto: u64,
    /// The current value of each promise raised after `since`. They bind, but may not be durable
    /// yet.
    pub raised: Vec<(PartitionId, Promise)>,
    /// The length of the lease that was granted, or zero.
    pub lease: Duration,
}

/// A replica's version of a key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplicaVersion {
    /// The row's ballot, or the partition's flush ballot where that is higher, or zero.
    pub ballot: Ballot,
    /// The row at `ballot`; absent for a key never seen, for one below the flush, and for a digest
    /// of a row that has a checksum.
    pub row: Option<Row>,
    /// The partition's GC threshold if there is no row, or else zero. A version at or below it may have
    /// been deleted and its tombstone collected.
    pub gc_threshold: Ballot,
}

impl ReplicaVersion {
    pub fn vote(&self, worker: WorkerIx, flaw: Option<Flaw>) -> Vote {
        let unchecked = self.row.as_ref().filter(|row| row.checksum.is_none()).map(Row::sum);
        Vote {
            worker,
            ballot: self.ballot,
            flaw,
            unchecked,
            checksum: self.row.as_ref().and_then(|row| row.checksum),
        }
    }
}

/// Why a replica did not apply a request. Every variant means: no effect.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// A higher term owns the partition.
    #[error("a higher promise is held")]
    Promise { promised: Promise },
    /// The row is absent and its ballot is not above the GC threshold.
    #[error("the ballot is at or below the floor {gc_threshold}")]
    GcThreshold { gc_threshold: Ballot },
    /// A version of a higher term is stored already.
    #[error("a version of a higher term is stored at {ballot}")]
    Superseded { ballot: Ballot },
    /// The request's epoch is older than the replica's.
    #[error("the partition is in epoch {current:?}")]
    Epoch { current: Epoch },
    /// The worker is no replica of the partition in that epoch.
    #[error("not a replica of the partition")]
    NotMember,
    /// Another key has the same 128-bit hash.
    #[error("another key has the same hash")]
    KeyCollision,
    /// The row names a body that is not here, or not all of it ([`crate::body`]).
    #[error("the value's bytes are not here")]
    NoBody,
    /// The row that the request would read or replace is damaged.
    #[error("the stored copy is damaged")]
    Damaged,
    /// The request [copies](ReplicaRequest::copies) rows, and the worker's disk has no room for them.
    #[error("the worker's disk has no room for copies")]
    NoRoom,
    /// A queue is full; try again later.
    #[error("the worker is overloaded")]
    Busy,
    /// The worker cannot use its database now: starting, reconnecting, disk full.
    #[error("the worker's store is unavailable")]
    Unavailable,
    /// The request breaks a limit or a rule of the format.
    #[error("invalid request")]
    Invalid,
}
