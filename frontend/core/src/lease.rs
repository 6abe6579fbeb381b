//! Read leases, which spare reads their read-index check. See `docs/protocol/reads.md#read-leases`.
//!
//! While clients read, each question for a worker's promises also asks for a lease. The answer covers the
//! partitions that it shows as promised to this frontend.

use std::time::Duration;

use tercet_common::message::LeaseRequest;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Incarnation, PartitionId, Promise};

use crate::Group;
use crate::partition::Partition;
use crate::read_index::Reports;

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
///
/// Invariant: a lease covers a partition only while a quorum of its replicas, and one of the log's, have granted it
/// under this frontend's promises in a stable epoch.
pub(super) struct Lease {
    /// This frontend, in whose name the leases are requested.
    holder: Incarnation,
    /// How long each grant lasts.
    length: Duration,
    /// The clock by which grants end.
    clock: LeaseClock,
    /// The partition of the transaction log and its replicas, which must have granted the lease too. Another
    /// core may serve that partition.
    log: Option<(PartitionId, Group)>,
    /// The time on `clock` at which the next renewal is due.
    renew_at: Duration,
    /// Whether reads of durable keys may rely on the lease. Otherwise only the databases that are caches do.
    pub(super) covers_reads: bool,
}

impl Lease {
    /// Returns `None` if the length is zero, which turns leases off.
    pub(super) fn new(
        holder: Incarnation,
        length: Duration,
        clock: LeaseClock,
        log: Option<(PartitionId, Group)>,
    ) -> Option<Self> {
        (!length.is_zero()).then_some(Self {
            holder,
            length,
            clock,
            log,
            renew_at: Duration::ZERO,
            covers_reads: true,
        })
    }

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

    /// Notes that a read wants the lease, and returns whether it is time to renew it.
    pub(super) fn renews(&mut self, now: Duration) -> bool {
        let is_due = now >= self.renew_at;
        if is_due {
            self.renew_at = now + self.length / RENEWALS;
        }
        is_due
    }

    /// Returns the request for a lease to send with the next question for promises, or `None` unless a read
    /// has wanted a lease lately.
    pub(super) fn request(&self, now: Duration) -> Option<LeaseRequest> {
        (now < self.renew_at).then_some(LeaseRequest { holder: self.holder, length: self.length })
    }

    /// Returns the time at which the present grants cease to [cover](Self::covers) a partition, or zero if they never do.
    pub(super) fn covered_until(
        &self,
        id: PartitionId,
        partition: &Partition,
        reports: &Reports,
    ) -> Duration {
        let ends =
            partition.group.everyone().into_iter().filter_map(|worker| Some(reports.grant(worker, id)?.1));
        let lasts_until =
            |end: &Duration| self.covers(id, partition, reports, end.saturating_sub(Duration::from_nanos(1)));
        ends.filter(lasts_until).max().unwrap_or_default()
    }

    /// Whether the lease proves that no other frontend has taken the partition or the log over.
    pub(super) fn covers(
        &self,
        id: PartitionId,
        partition: &Partition,
        reports: &Reports,
        now: Duration,
    ) -> bool {
        let has_log = |(log, group): &(PartitionId, Group)| {
            let is_own =
                |promise: Promise| promise.epoch == group.epoch && promise.term.incarnation == self.holder;
            is_granted(*log, group, reports, now, is_own) || mutants::on(Mutant::LeaseWithoutLog)
        };
        let Some(owned) = partition.ownership.promise() else { return false };
        is_granted(id, &partition.group, reports, now, |promise| promise == owned)
            && self.log.as_ref().is_none_or(has_log)
    }
}

/// Whether a quorum has granted a lease that still lasts, each while it held one of this frontend's promises.
fn is_granted(
    id: PartitionId,
    group: &Group,
    reports: &Reports,
    now: Duration,
    is_own: impl Fn(Promise) -> bool,
) -> bool {
    let grants = |worker| {
        reports.grant(worker, id).is_some_and(|(promise, end)| {
            (is_own(promise) || mutants::on(Mutant::LeaseUnpromised))
                && (now < end || mutants::on(Mutant::ReadPastLease))
        })
    };
    if mutants::on(Mutant::LeaseOfOne) {
        return group.everyone().into_iter().any(grants);
    }
    (!group.is_joint() || mutants::on(Mutant::LeaseWhileJoint)) && group.is_quorum(grants)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{ME, Parts, key, ms, promise, report, rival};

    #[test]
    fn a_lease_needs_a_quorum_of_grants_under_the_owners_promise_and_ends_early() {
        let (parts, id, mut reports) = (Parts::owned(), key("k").partition(), Reports::default());
        let lease = Lease::new(ME, ms(100), Box::new(|| ms(0)), None).unwrap();
        let end = lease.end(ms(10), ms(1_000));
        reports.update(0, report(promise()), end);
        reports.update(1, report(rival(2)), end);
        assert!(!lease.covers(id, &parts.partitions[id], &reports, ms(10)));
        reports.update(2, report(promise()), end);
        assert_eq!(
            [99, 100].map(|now| lease.covers(id, &parts.partitions[id], &reports, ms(now))),
            [true, false]
        );
    }

    #[test]
    fn a_lease_is_requested_only_while_reads_come() {
        let mut lease = Lease::new(ME, ms(100), Box::new(|| ms(0)), None).unwrap();
        assert_eq!([0, 24].map(|now| lease.renews(ms(now))), [true, false]);
        assert_eq!([24, 25].map(|now| lease.request(ms(now)).is_some()), [true, false]);
    }
}
