//! The effects that a core leaves for its shell to perform.

use std::time::Duration;

use tercet_common::{Ballot, Key, PartitionId, ReplicaRequest, VectorClock};

use crate::op::{Found, OpError, Reader, Update, Written};
use crate::{CallId, Ended, Group, Lacking, Packing, Transfer, WorkerIx};

/// A finished operation, which the shell delivers outside its lock.
///
/// `since` is when the operation was submitted.
pub enum Completion {
    Read {
        done: ReadDone,
        result: Result<Option<Found>, OpError>,
        /// Whether the caller needs the value's bytes, even if they must be fetched.
        whole: bool,
        since: Duration,
    },
    Write {
        update: Box<dyn Update>,
        outcome: Result<Written, OpError>,
        blind: bool,
        since: Duration,
    },
    Flush {
        done: FlushDone,
        result: Result<(), OpError>,
        since: Duration,
    },
    /// The end of a [`crate::Core::rewrite`] or of a probe. Metrics do not count these as operations of clients.
    Rewrite {
        done: FlushDone,
        result: Result<(), OpError>,
    },
}

impl Completion {
    pub fn deliver(self) {
        match self {
            Self::Read { done, result, .. } => done.answer(result),
            Self::Write { update, outcome, .. } => update.finish(outcome),
            Self::Flush { done, result, .. } | Self::Rewrite { done, result } => done(result),
        }
    }
}

pub type ReadDone = Box<dyn Reader>;
pub type FlushDone = Box<dyn FnOnce(Result<(), OpError>) + Send>;

/// The effects for the shell to perform.
#[derive(Default)]
pub struct Outbox {
    /// The requests to send to workers.
    pub sends: Vec<Outgoing>,
    /// The outcomes of operations, to hand to their callers.
    pub completions: Vec<Completion>,
    /// Calls that ended, for metrics and circuit breakers.
    pub ended: Vec<Ended>,
    /// The events since the shell last took them, for metrics.
    pub counts: Counts,
    /// Writes that replicas may have missed, for the repair queue and healing.
    pub missed: Vec<(WorkerIx, Missed)>,
    /// The keys whose tombstones a quorum has acknowledged, for their collection.
    pub tombstones: Vec<Key>,
    /// Whether reads wait for a read-index check, which the shell must begin with [`crate::Core::prove`].
    pub read_index_due: bool,
    /// Whether a Bloom filter may have become due, or a step of [`crate::Core::build_filters`] has ended.
    pub filters_changed: bool,
    /// The large values to move between this frontend and the replicas.
    pub transfers: Vec<Transfer>,
    /// The large values to write as pages.
    pub packings: Vec<Packing>,
    /// The bodies to send to replicas that lack them.
    pub lacking: Vec<Lacking>,
    /// The changes to announce that no command has made.
    pub side_effects: SideEffects,
    /// Keys whose base may be an in-doubt write. The shell must note them before it sends anything.
    pub in_doubt_bases: Vec<Key>,
    /// The number of operations that transactions or the sweeper have started. Each ends in a completion.
    pub internal_operations: usize,
    /// Pinned keys at which operations have been parked, for [`crate::transactions::Event::Parked`].
    pub parked: Vec<Key>,
}

impl Outbox {
    /// Reports a write that a worker may have missed, unless that worker has left the partition's `group`.
    pub(super) fn report_missed(&mut self, group: &Group, worker: WorkerIx, missed: Missed) {
        if group.contains(worker) {
            self.missed.push((worker, missed));
        }
    }

    /// Whether there is anything to deliver, announce, repair or count.
    pub fn has_results(&self) -> bool {
        !self.completions.is_empty()
            || !self.ended.is_empty()
            || !self.missed.is_empty()
            || !self.tombstones.is_empty()
            || self.counts != Counts::default()
            || self.side_effects != SideEffects::default()
    }

    /// Whether the shell has to act before the core's next event.
    pub fn is_urgent(&self) -> bool {
        !self.sends.is_empty()
            || !self.completions.is_empty()
            || !self.transfers.is_empty()
            || !self.packings.is_empty()
            || self.read_index_due
            || self.internal_operations > 0
            || self.counts.lease_held > 0
    }
}

/// Changes of keys that no running command has asked for, so that none will announce them.
#[derive(Default, Debug, PartialEq, Eq)]
pub struct SideEffects {
    /// Keys that have been deleted because they had expired.
    pub expired: Vec<Key>,
    /// Keys that may have changed: a version from an earlier term, perhaps that of an uncertain
    /// write, was made to stand, or the put that ends an expired version is uncertain.
    pub doubtful: Vec<Key>,
    /// Whether a partition was taken over from another frontend, which may have changed any of its keys.
    pub had_rival: bool,
}

/// A request to a worker.
pub struct Outgoing {
    /// The worker to call.
    pub worker: WorkerIx,
    /// The id under which the core expects the answer.
    pub call: CallId,
    /// The request to send.
    pub request: ReplicaRequest,
    /// Whether the link may let other requests go first.
    pub priority: Priority,
}

/// How urgently a request's reply is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Priority {
    /// Whether the quorum can do without this reply, so that the link may delay the request to batch it.
    pub is_deferred: bool,
    /// Whether no client waits for this put, so that it travels and commits apart from those of clients.
    pub is_upkeep: bool,
}

/// A write that one replica lacks, although other replicas hold it or may hold it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Missed {
    Key(Key),
    /// The replica lacks this flush, which is chosen and may be sent to it again.
    Flush {
        partition: PartitionId,
        ballot: Ballot,
        clock: VectorClock,
    },
    /// A flush with an unknown outcome, which must not be resent. A comparison resolves it.
    UncertainFlush(PartitionId),
    /// The replica may lack a write in this partition, such as a put with an unknown outcome. A delta sync finds out.
    Doubtful(PartitionId),
    /// The replica lacks a write in this partition that a read cannot repair. A delta sync finds it.
    Unrepaired(PartitionId),
}

/// Counters of the core's events, for metrics. The shell adds them up and clears them.
#[derive(Default, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Operations that have shared the put of an earlier operation on their key.
    pub combined: u64,
    /// Outdated copies that a read has had replaced by the chosen version.
    pub repairs_replicated: u64,
    /// Versions that had to be put again before they could be read.
    pub repairs_rewritten: u64,
    /// Reads that have asked a further replica because the first answers differed.
    pub hedged_unequal: u64,
    /// Reads and base reads that have asked a further replica because an answer was late.
    pub hedged_slow: u64,
    /// Reads and base reads that have asked a further replica because a call failed.
    pub hedged_failed: u64,
    /// Partitions that were taken over.
    pub takeovers: u64,
    /// Attempts to take a partition over that have failed.
    pub takeovers_failed: u64,
    /// Pairs of versions whose vector clocks contradict their ballots.
    pub clock_conflicts: u64,
    /// Keys that were deleted because they had expired.
    pub expired: u64,
    /// Acknowledged puts that give a key an expiry. Renewals do not count, as far as the owner cache can tell.
    pub expiring: u64,
    /// The number of reads that were answered from the owner cache.
    pub cached: u64,
    /// The number of hits in the owner cache whose read-index check failed.
    pub unproven: u64,
    /// The number of reads that were answered under a lease.
    pub lease_held: u64,
    /// The number of reads for which no lease held.
    pub lease_missed: u64,
}
