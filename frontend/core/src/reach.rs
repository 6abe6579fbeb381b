//! What the health of the workers means for the operations of one partition.

use std::time::Duration;

use crate::op::OpError;
use crate::partition::Partition;
use crate::timer::Clock;
use crate::workers::Workers;
use crate::{Group, Replicas, Tuning, WorkerIx};

/// A read-only view of one partition and its replicas at the time of an event. Operations decide by it whom to ask,
/// and when to give up.
pub(super) struct Reach<'a> {
    /// The partition of the operation.
    pub(super) partition: &'a Partition,
    /// The health of all workers, including the partition's replicas.
    pub(super) workers: &'a Workers,
    /// The time of the event.
    pub(super) clock: &'a Clock,
    /// The core's timeouts and limits.
    pub(super) tuning: &'a Tuning,
}

impl Reach<'_> {
    pub(super) fn group(&self) -> &Group {
        &self.partition.group
    }

    /// Whether the available workers include a quorum of the replicas.
    pub(super) fn is_reachable(&self) -> bool {
        self.group().is_quorum(|w| self.workers.is_available(w))
    }

    /// Whether a quorum of the replicas is reachable, or was within the grace period.
    pub(super) fn has_quorum(&self) -> bool {
        self.group().is_quorum(|w| self.workers.was_available(w, self.clock.now(), self.tuning))
    }

    /// Whether an operation that began at `since` has waited for the grace period, and still has no quorum.
    pub(super) fn is_hopeless(&self, since: Duration) -> bool {
        self.clock.now() >= since + self.tuning.quorum_grace && !self.has_quorum()
    }

    /// Returns a minimal quorum among the available replicas that are `eligible`, or fewer replicas if these form
    /// none.
    pub(super) fn quorum(&self, eligible: impl Fn(WorkerIx) -> bool) -> Replicas {
        self.group().smallest_quorum(|w| self.workers.is_available(w) && eligible(w))
    }

    /// Whether an operation with this deadline has to fail. While a quorum of the replicas is merely slow, the
    /// operation gets overtime beyond its deadline.
    pub(super) fn is_late(&self, deadline: Duration) -> bool {
        self.clock.now() >= deadline && self.clock.now() >= deadline + self.overtime()
    }

    /// Returns how long past their deadlines operations may wait: [`Tuning::overtime`], or zero if the workers
    /// that have not failed form no quorum.
    pub(super) fn overtime(&self) -> Duration {
        let is_slow = self.group().is_quorum(|w| self.workers.works(w, self.clock.now(), self.tuning));
        if is_slow { self.tuning.overtime() } else { Duration::ZERO }
    }

    /// Returns the error for a write that was not applied: [`OpError::NoQuorum`] if too few replicas are
    /// reachable, and otherwise [`OpError::NotTaken`].
    pub(super) fn no_quorum(&self) -> OpError {
        let tracker = self.workers.tracker(self.group());
        match tracker.unreachable() {
            true => OpError::NoQuorum { needed: tracker.needed(), available: tracker.available() },
            false => OpError::NotTaken,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{Parts, ms};

    #[test]
    fn operations_get_overtime_only_while_a_quorum_is_merely_slow() {
        let mut parts = Parts::owned();
        parts.tuning.slow_timeout = parts.tuning.request_timeout + ms(1_000);
        parts.clock.advance_to(ms(100));
        assert!(!parts.reach().is_late(ms(100)));
        assert_eq!(parts.reach().no_quorum(), OpError::NotTaken);
        parts.lose(&[0, 1]);
        assert!(!parts.reach().is_reachable() && parts.reach().has_quorum());
        parts.clock.advance_to(ms(600));
        assert!(parts.reach().is_late(ms(100)) && parts.reach().is_hopeless(ms(100)));
        assert_eq!(parts.reach().no_quorum(), OpError::NoQuorum { needed: 2, available: 1 });
    }
}
