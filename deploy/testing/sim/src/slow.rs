//! Disks that pause for longer than a command's deadline, while their workers stay alive.

use std::time::Duration;

use tercet_check::Outcome;
use tercet_common::WorkerIx;
use tercet_core::op::OpError;

use crate::agenda::{MILLISECOND, SECOND, Time};
use crate::history::Issued;
use crate::plan::{Plan, Trouble};
use crate::random::Random;
use crate::world::{Event, World};

impl Plan {
    /// Gives one seed in eleven slow disks: beside its other trouble, or in its place.
    pub(crate) fn with_slow_disks(mut self, seed: u64, random: &mut Random) -> Self {
        if seed % 11 != 5 {
            return self;
        }
        self.tuning.request_timeout = self.tuning.replica_timeout * 2;
        self.tuning.slow_timeout = self.tuning.request_timeout * 3;
        (self.trouble_lasts, self.is_only_slow) = (2 * SECOND, random.percent(50));
        if self.is_only_slow {
            (self.troubles, self.aims, self.frontends) = (Vec::new(), Vec::new(), 1);
            (self.late, self.lost, self.failing_commits, self.planned) = (0, 0, 0, false);
            self.tuning.slow_timeout = Duration::from_secs(30);
        }
        self.troubles.extend([Trouble::SlowDisks; 2]);
        self
    }
}

impl World {
    /// Pauses all disks, or about half of them.
    pub(crate) fn slow_disks(&mut self, until: Time) {
        let percent = *self.random.pick(&[50, 100]);
        for (nth, worker) in self.workers.iter_mut().enumerate() {
            if worker.disk_paused_until < self.now && self.random.percent(percent) {
                worker.disk_paused_until = until;
                if !std::mem::replace(&mut worker.gives_signs, true) {
                    self.agenda.plan(self.now + MILLISECOND, Event::SignOfLife(nth));
                }
            }
        }
    }

    /// Repeats until the worker has caught up after its pause.
    pub(crate) fn sign_of_life(&mut self, nth: usize) {
        let worker = &mut self.workers[nth];
        worker.gives_signs = self.now < worker.disk_paused_until || worker.is_open() && !worker.is_idle();
        if worker.gives_signs {
            let interval = self.plan.tuning.replica_timeout.as_micros() as Time / 5;
            self.agenda.plan(self.now + interval, Event::SignOfLife(nth));
        }
        let (is_alive, life) = (worker.is_running() && worker.paused_until <= self.now, worker.life);
        for frontend in 0..self.frontends.len() {
            let link = self.frontends[frontend].links[nth];
            if is_alive && link.worker_life == life && link.cut_from <= self.now {
                self.with_core(frontend, |core| core.sign_of_life(nth as WorkerIx));
            }
        }
    }

    /// Whether a command has failed with no other cause in sight. The cluster may still be starting, and
    /// transactions are also refused to avoid deadlocks, or given up by their clients.
    pub(crate) fn is_caused_by_slowness(&self, operation: usize, error: &OpError) -> bool {
        let called = self.record.issued[operation].called;
        let precedes =
            |other: &Issued| matches!(other.outcome, Some(Outcome::Answered { at, .. }) if at < called);
        self.plan.is_only_slow
            && self.record.issued.iter().any(precedes)
            && !(self.plan.transactions && matches!(error, OpError::Busy | OpError::NotTaken))
    }
}
