//! Chooses the worker that gets deferred puts.
//!
//! A put needs two replies, so one replica can take its copy later, in a larger commit. It is the
//! same worker for all its partitions, because alternating would give every worker small commits.
//! The slowest worker is the best choice, since it would not be part of the quorum anyway.

use std::time::Duration;

use super::WorkerIx;

/// The time within which reports of late workers count only once, because a late worker is late for a whole
/// batch.
const BATCH: Duration = Duration::from_millis(5);
/// The lead, in late batches, that makes a worker the new straggler. Large enough to rule out
/// chance, small enough to react quickly.
const LEAD_TO_REPLACE: u32 = 64;

/// Finds the worker that is late more often than all others together, if there is one (Boyer and
/// Moore, "MJRTY: A Fast Majority Vote Algorithm", 1991).
#[derive(Default)]
pub(super) struct Straggler {
    /// The worker that counts as the straggler at present.
    worker: WorkerIx,
    /// The candidate to replace `worker`.
    next: WorkerIx,
    /// By how many late answers the candidate is ahead of all other workers together.
    lead: u32,
    /// The time before which further reports of late workers are ignored, because they belong to the same
    /// batch.
    heard_until: Duration,
}

impl Straggler {
    pub(super) fn new(worker: WorkerIx) -> Self {
        Self { worker, ..Self::default() }
    }

    pub(super) fn worker(&self) -> WorkerIx {
        self.worker
    }

    /// Records that a put reached its quorum before this worker answered.
    pub(super) fn late(&mut self, worker: WorkerIx, now: Duration) {
        if now < self.heard_until {
            return;
        }
        self.heard_until = now + BATCH;
        if self.lead == 0 {
            self.next = worker;
        }
        if self.next != worker {
            self.lead -= 1;
            return;
        }
        self.lead += 1;
        if self.lead == LEAD_TO_REPLACE {
            *self = Self::new(worker);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports each of these workers as late for one whole batch, one after the other.
    fn late(straggler: &mut Straggler, workers: impl IntoIterator<Item = WorkerIx>) {
        for worker in workers {
            let now = straggler.heard_until;
            (0..9).for_each(|_| straggler.late(worker, now));
        }
    }

    #[test]
    fn the_worker_that_is_late_most_often_becomes_the_straggler() {
        let mut straggler = Straggler::default();
        late(&mut straggler, (0..LEAD_TO_REPLACE - 1).flat_map(|_| [1, 2, 2]));
        assert_eq!(straggler.worker(), 0, "not yet");
        late(&mut straggler, [2, 2]);
        assert_eq!(straggler.worker(), 2);
    }

    #[test]
    fn the_straggler_stays_if_workers_are_equally_late() {
        let mut straggler = Straggler::default();
        late(&mut straggler, (0..10_000).map(|n| 1 + n % 3));
        assert_eq!(straggler.worker(), 0);
    }
}
