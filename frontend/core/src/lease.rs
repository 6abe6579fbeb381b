//! Read leases, which spare reads their read-index check. See `docs/protocol/reads.md#read-leases`.
//!
//! While clients read, each question for a worker's promises also asks for a lease. The answer covers the
//! partitions that it shows as promised to this frontend.

use std::time::Duration;

use tercet_common::message::LeaseRequest;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{PartitionId, Promise, ReplicaRequest};

use super::{Core, Group, WorkerIx};

/// The divisor for a lease's safety margin: this fraction of its length is left unused, since a worker's
/// clock may run faster.
const MARGIN_SHARE: u32 = 10;
/// How many times a read lease is renewed within its length, as long as reads keep coming.
const RENEWALS: u32 = 4;

/// A clock that runs while the process or its machine sleeps. The time of an event would not do: the
/// process may be paused between taking that time and taking in a read.
pub type LeaseClock = Box<dyn Fn() -> Duration + Send>;

/// A core's settings for read leases, and the time of its next renewal. The grants are kept with the workers'
/// reports.
pub(super) struct Lease {
    length: Duration,
    clock: LeaseClock,
    /// The partition of the transaction log and its replicas, which must have granted the lease too. Another
    /// core may serve that partition.
    log: Option<(PartitionId, Group)>,
    renew_at: Duration,
}

impl Lease {
    pub(super) fn now(&self) -> Duration {
        (self.clock)()
    }

    /// Returns the time until which a worker's grant may be used. The lease counts from `asked_at`, less a
    /// safety margin.
    pub(super) fn end(&self, asked_at: Duration, granted: Duration) -> Duration {
        let from = if mutants::on(Mutant::LeaseFromAnswer) { self.now() } else { asked_at };
        let length = if mutants::on(Mutant::LeaseUngranted) { self.length } else { granted.min(self.length) };
        let margin =
            if mutants::on(Mutant::LeaseWithoutMargin) { Duration::ZERO } else { length / MARGIN_SHARE };
        from + length - margin
    }

    pub(super) fn reconfigure(&mut self, id: PartitionId, next: &Group) {
        if let Some((log, group)) = &mut self.log
            && *log == id
            && next.epoch > group.epoch
        {
            group.clone_from(next);
        }
    }
}

impl Core {
    /// Makes this core ask for read leases of this length, unless it is zero. Call it before the first event.
    /// [`Self::reconfigure`] must be told of the log's partition, even if another core serves it.
    pub fn use_leases(&mut self, length: Duration, clock: LeaseClock, log: Option<(PartitionId, Group)>) {
        self.lease = (!length.is_zero()).then_some(Lease { length, clock, log, renew_at: Duration::ZERO });
    }

    /// Stops using leases for good. Returns the request that gives them back, which may go to the workers
    /// once all cores of this incarnation have stopped.
    pub fn stop_leases(&mut self) -> Option<ReplicaRequest> {
        let lease = self.lease.as_ref().map(|_| LeaseRequest { holder: self.me, length: Duration::ZERO })?;
        if !mutants::on(Mutant::LeaseAfterReturn) {
            self.lease = None;
        }
        Some(ReplicaRequest::Promises { since: 0, lease: Some(lease) })
    }

    /// Returns the request for a lease to send with the next question for promises, or `None` unless a read
    /// has wanted a lease lately.
    pub(super) fn lease_request(&self, now: Duration) -> Option<LeaseRequest> {
        let lease = self.lease.as_ref().filter(|lease| now < lease.renew_at)?;
        Some(LeaseRequest { holder: self.me, length: lease.length })
    }

    /// Whether a lease proves that no other frontend has taken the partition or the log over.
    pub fn is_leased(&self, id: PartitionId) -> bool {
        self.lease.as_ref().is_some_and(|lease| self.is_leased_at(id, lease.now()))
    }

    /// Whether a lease covers a read in this partition, like [`Self::is_leased`]. Call it after the read has
    /// taken its value. It also renews the lease if that is due, and counts the result for the metrics.
    pub(super) fn read_under_lease(&mut self, id: PartitionId) -> bool {
        let Some(lease) = &mut self.lease else { return false };
        let now = lease.now();
        if now >= lease.renew_at {
            lease.renew_at = now + lease.length / RENEWALS;
            for worker in 0..self.names.len() as WorkerIx {
                self.ask_promises(worker, None);
            }
        }
        let is_leased = self.is_leased_at(id, now);
        self.out.counts.lease_held += u64::from(is_leased);
        self.out.counts.lease_missed += u64::from(!is_leased);
        is_leased
    }

    fn is_leased_at(&self, id: PartitionId, now: Duration) -> bool {
        let (Some(lease), Some(partition)) = (&self.lease, self.partition(id)) else { return false };
        let has_log = |(log, group): &(PartitionId, Group)| {
            let is_own =
                |promise: Promise| promise.epoch == group.epoch && promise.term.incarnation == self.me;
            self.is_granted(*log, group, now, is_own) || mutants::on(Mutant::LeaseWithoutLog)
        };
        let Some(owned) = partition.promise() else { return false };
        self.is_granted(id, &partition.group, now, |promise| promise == owned)
            && lease.log.as_ref().is_none_or(has_log)
    }

    /// Whether a quorum has granted a lease that still lasts, each while it held one of this frontend's promises.
    fn is_granted(
        &self,
        id: PartitionId,
        group: &Group,
        now: Duration,
        is_own: impl Fn(Promise) -> bool,
    ) -> bool {
        let grants = |worker| {
            self.read_index.grant(worker, id).is_some_and(|(promise, end)| {
                (is_own(promise) || mutants::on(Mutant::LeaseUnpromised))
                    && (now < end || mutants::on(Mutant::ReadPastLease))
            })
        };
        if mutants::on(Mutant::LeaseOfOne) {
            return group.everyone().into_iter().any(grants);
        }
        (!group.is_joint() || mutants::on(Mutant::LeaseWhileJoint)) && group.is_quorum(grants)
    }
}
