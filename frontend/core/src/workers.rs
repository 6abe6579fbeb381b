//! The workers that a core knows, and which of them it may ask.

use std::time::Duration;

use tercet_common::WorkerId;
use tercet_common::round_trip::{Distance, RoundTrip};
use tercet_ring::quorum::QuorumTracker;

use crate::deadlines::Signs;
use crate::straggler::Straggler;
use crate::{Group, Replicas, Tuning, WorkerIx};

/// The workers' names and health.
///
/// Invariant: a worker keeps its index for good. An index that was never given out counts as unavailable.
pub(super) struct Workers {
    /// Every worker that the core has heard of, by its index.
    all: Vec<Worker>,
    /// The worker that is most often late.
    straggler: Straggler,
}

struct Worker {
    /// The worker's id, which replies name.
    name: WorkerId,
    /// Whether the worker may be asked: its link is up and its breaker closed.
    is_available: bool,
    /// When the worker last ceased to be available.
    left_at: Option<Duration>,
    /// The worker's recent replies, keepalives and failures.
    signs: Signs,
    /// The distance to the worker, as measured since its link last broke.
    round_trip: RoundTrip,
}

impl Workers {
    pub(super) fn new(names: Vec<WorkerId>) -> Self {
        // The first straggler is an arbitrary choice, until some worker turns out to be slow.
        let straggler = Straggler::new(names.len().saturating_sub(1) as WorkerIx);
        let mut workers = Self { all: Vec::with_capacity(names.len()), straggler };
        names.into_iter().for_each(|name| _ = workers.add(name));
        workers
    }

    /// Adds a worker, initially unavailable.
    pub(super) fn add(&mut self, name: WorkerId) -> WorkerIx {
        let (signs, round_trip) = Default::default();
        self.all.push(Worker { name, is_available: false, left_at: None, signs, round_trip });
        (self.all.len() - 1) as WorkerIx
    }

    pub(super) fn name(&self, worker: WorkerIx) -> WorkerId {
        self.all[usize::from(worker)].name.clone()
    }

    pub(super) fn signs(&mut self, worker: WorkerIx) -> Option<&mut Signs> {
        Some(&mut self.all.get_mut(usize::from(worker))?.signs)
    }

    pub(super) fn round_trip(&mut self, worker: WorkerIx) -> Option<&mut RoundTrip> {
        Some(&mut self.all.get_mut(usize::from(worker))?.round_trip)
    }

    /// Returns the distance for rounds that need a majority of the workers: the median of theirs.
    pub(super) fn distance(&self) -> Option<Distance> {
        let available = self.all.iter().filter(|worker| worker.is_available);
        let mut all: smallvec::SmallVec<_, 8> =
            available.map(|worker| worker.round_trip.distance()).collect();
        all.sort_unstable();
        *all.get(all.len() / 2)?
    }

    /// Sets whether a worker may be asked, and returns whether it has come back.
    pub(super) fn set_available(&mut self, worker: WorkerIx, is_available: bool, now: Duration) -> bool {
        let Some(worker) = self.all.get_mut(usize::from(worker)) else { return false };
        let was_available = std::mem::replace(&mut worker.is_available, is_available);
        if was_available && !is_available {
            worker.left_at = Some(now);
        }
        is_available && !was_available
    }

    pub(super) fn is_available(&self, worker: WorkerIx) -> bool {
        self.all.get(usize::from(worker)).is_some_and(|worker| worker.is_available)
    }

    pub(super) fn available(&self) -> Replicas {
        (0..self.all.len() as WorkerIx).filter(|worker| self.is_available(*worker)).collect()
    }

    /// Returns a tracker for the answers of a group, in which the unavailable replicas have failed already.
    pub(super) fn tracker(&self, group: &Group) -> QuorumTracker {
        let mut tracker = group.tracker();
        group.everyone().into_iter().filter(|w| !self.is_available(*w)).for_each(|w| tracker.fail(w));
        tracker
    }

    /// Whether a worker is available, or was within the grace period.
    pub(super) fn was_available(&self, worker: WorkerIx, now: Duration, tuning: &Tuning) -> bool {
        let is_recent = |at| now < at + tuning.quorum_grace;
        self.all.get(usize::from(worker)).is_some_and(|w| w.is_available || w.left_at.is_some_and(is_recent))
    }

    /// Whether a worker is at worst slow: it has been neither away nor failing for longer than the grace period.
    pub(super) fn works(&self, worker: WorkerIx, now: Duration, tuning: &Tuning) -> bool {
        self.was_available(worker, now, tuning)
            && !self.all[usize::from(worker)].signs.has_failed(now, tuning)
    }

    /// Records that a put reached its quorum before this worker answered.
    pub(super) fn was_late(&mut self, worker: WorkerIx, now: Duration) {
        self.straggler.late(worker, now);
    }

    /// Returns the replica that gets a partition's puts late, in larger commits: the straggler if it is a
    /// replica, or else a fixed one. Returns `None` if the other available replicas form no quorum.
    pub(super) fn spare(&self, group: &Group) -> Option<WorkerIx> {
        let workers = self.all.len() as WorkerIx;
        let before = |w: &WorkerIx| (self.straggler.worker() + workers - w) % workers;
        let spare = group.everyone().into_iter().min_by_key(before)?;
        group.is_quorum(|w| w != spare && self.is_available(w)).then_some(spare)
    }
}

#[cfg(test)]
mod tests {
    use crate::tests::parts::{TUNING, group, ms, workers};

    #[test]
    fn a_worker_that_leaves_counts_for_the_grace_period() {
        let mut workers = workers();
        assert!(!workers.set_available(1, false, ms(100)));
        assert!(!workers.set_available(1, false, ms(300)));
        assert_eq!(workers.available().as_slice(), [0, 2]);
        assert_eq!([599, 600].map(|now| workers.was_available(1, ms(now), &TUNING)), [true, false]);
        assert_eq!(
            [1, 1, 9].map(|worker| workers.set_available(worker, true, ms(700))),
            [true, false, false]
        );
    }

    #[test]
    fn no_replica_is_spared_that_the_quorum_needs() {
        let mut workers = workers();
        assert_eq!(workers.spare(&group()), Some(2));
        workers.set_available(0, false, ms(0));
        assert_eq!(workers.spare(&group()), None);
    }
}
