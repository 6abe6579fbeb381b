//! Disks that pause for longer than a command's deadline, while their workers stay alive.

use std::time::Duration;

use tercet_common::WorkerIx;
use tercet_core::op::OpError;
use tercet_ring::ring_register::{RegisterState, number};

use crate::agenda::{MILLISECOND, SECOND, Time};
use crate::plan::{Fault, Plan};
use crate::random::Random;
use crate::world::{Event, World};

impl Plan {
    /// Adds slow disks to the plan of one seed in eleven, either beside its other faults or in their place.
    pub(crate) fn with_slow_disks(mut self, seed: u64, random: &mut Random) -> Self {
        if seed % 11 != 5 {
            return self;
        }
        self.tuning.request_timeout = self.tuning.replica_timeout * 2;
        self.tuning.slow_timeout = self.tuning.request_timeout * 3;
        (self.fault_duration, self.is_only_slow) = (2 * SECOND, random.percent(50));
        if self.is_only_slow {
            (self.faults, self.aims, self.frontends) = (Vec::new(), Vec::new(), 1);
            (self.late, self.lost, self.failing_commits, self.planned) = (0, 0, 0, false);
            self.tuning.slow_timeout = Duration::from_secs(30);
            self.swaps_in_doubt_writes = false;
        }
        self.faults.extend([Fault::SlowDisks; 2]);
        self
    }
}

impl World {
    /// Pauses the disks of all workers, or of about half of them, until `until`. Those workers send keepalives
    /// meanwhile.
    pub(crate) fn slow_disks(&mut self, until: Time) {
        let percent = *self.random.pick(&[50, 100]);
        for (nth, worker) in self.workers.iter_mut().enumerate() {
            if worker.disk_paused_until < self.now && self.random.percent(percent) {
                worker.disk_paused_until = until;
                if !std::mem::replace(&mut worker.is_keepalive_scheduled, true) {
                    self.agenda.plan(self.now + MILLISECOND, Event::Keepalive(nth));
                }
            }
        }
    }

    /// Delivers a worker's keepalive to the frontends, and schedules the next one until the worker has caught up after
    /// its disk's pause.
    pub(crate) fn keepalive(&mut self, nth: usize) {
        let worker = &mut self.workers[nth];
        worker.is_keepalive_scheduled =
            self.now < worker.disk_paused_until || worker.is_open() && !worker.is_idle();
        if worker.is_keepalive_scheduled {
            let interval = self.plan.tuning.replica_timeout.as_micros() as Time / 5;
            self.agenda.plan(self.now + interval, Event::Keepalive(nth));
        }
        let (is_alive, life) = (worker.is_running() && worker.paused_until <= self.now, worker.life);
        for frontend in 0..self.frontends.len() {
            let link = self.frontends[frontend].links[nth];
            if is_alive && link.worker_life == life && link.cut_from <= self.now {
                self.with_core(frontend, |core| core.keepalive(nth as WorkerIx));
            }
        }
    }

    /// Whether any worker has yet to be admitted by the first frontend, or to learn its configuration. Commands may
    /// fail until then.
    pub(crate) fn is_starting(&self) -> bool {
        let frontend = &self.frontends[0];
        let knows = |register: &RegisterState| number(register.decided.as_ref()).0 == frontend.number();
        (0..self.plan.workers)
            .any(|nth| !frontend.links[nth].usable || !self.workers[nth].register().is_some_and(knows))
    }

    /// Whether nothing but slow disks can explain a command's `error`, which makes it a violation. That is so if they
    /// are the schedule's only fault, with exceptions for transactions: those are also refused to avoid deadlocks or
    /// given up by their clients, and a swap does not wait for slow take-overs.
    pub(crate) fn is_caused_by_slowness(&self, error: &OpError) -> bool {
        self.plan.is_only_slow
            && !(self.plan.transactions
                && matches!(error, OpError::Busy(_) | OpError::NotTaken | OpError::Unsettled))
    }
}
