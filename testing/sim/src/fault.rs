//! Injects the faults of a schedule's plan, at random times and on random workers and frontends, and schedules the end
//! of each.

use tercet_history_checker::OperationOutcome;

use crate::agenda::{MILLISECOND, Time};
use crate::history::Purpose;
use crate::model::Command;
use crate::plan::Fault;
use crate::world::{Event, World};

impl World {
    pub(crate) fn plan_fault(&mut self) {
        let at = self.now + self.random.between(MILLISECOND, self.plan.fault_interval);
        self.agenda.plan(at, Event::Fault);
    }

    pub(crate) fn fault(&mut self) {
        if !self.calm {
            let fault = *self.random.pick(&self.plan.faults);
            self.strike(fault);
            self.plan_fault();
        }
    }

    pub(crate) fn strike(&mut self, fault: Fault) {
        if self.calm {
            return;
        }
        let worker = self.random.index(self.workers.len());
        let frontend = self.random.index(self.frontends.len());
        let lasts = self.random.spread(MILLISECOND, self.plan.fault_duration);
        let until = self.now + lasts;
        self.trace
            .say(self.now, || format!("{fault:?} of w{} or f{} until {until}", worker + 1, frontend + 1));
        match fault {
            Fault::WorkerCrash if self.workers[worker].would_hide_rollback() => {}
            Fault::WorkerCrash => self.crash_worker(worker, until),
            Fault::FrontendCrash => self.crash_frontend(frontend, until),
            Fault::Claim => self.start_frontend(frontend),
            Fault::LinkReset => self.break_link(frontend, worker, until),
            Fault::OneWayCut => {
                let to = self.random.percent(50);
                let link = &mut self.frontends[frontend].links[worker];
                *(if to { &mut link.cut_to } else { &mut link.cut_from }) = until;
            }
            Fault::Suspicion => self.suspect(frontend, worker, until),
            Fault::DiskFull => {
                self.set_disk_full(worker, true);
                self.agenda.plan(until, Event::EndFull(worker));
            }
            Fault::DatabaseLost => {
                self.workers[worker].database_down_until = until;
                self.workers[worker].lose_database();
                self.plan_orphans(worker, lasts);
                self.pump(worker);
            }
            Fault::RingChange => self.change_request(),
            Fault::LostDisk => self.lose_disk(worker, until),
            Fault::Backup => self.back_up(worker),
            Fault::Pause => self.workers[worker].paused_until = until,
            Fault::SlowDisks => self.slow_disks(until),
            Fault::Estrangement => {
                self.frontends[frontend].unaware_until = until + self.plan.fault_duration / 2;
            }
            Fault::FrontendPause => {
                let paused_until = &mut self.frontends[frontend].paused_until;
                *paused_until = until.max(*paused_until);
            }
            Fault::LeaseReturn => self.give_lease_back(frontend),
            Fault::Exit => self.begin_exit(),
            Fault::Failover => self.fail_over(),
            Fault::InDoubtWrite => self.leave_in_doubt_write(),
            Fault::Outage => self.cut_quorum(until + self.plan.fault_duration / 4),
        }
    }

    pub(crate) fn set_disk_full(&mut self, worker: usize, full: bool) {
        self.workers[worker].disk.set_full(full);
        self.workers[worker].disk_full = full;
    }

    /// Schedules the late landing of commits that lost their connection. Such commits may still land until the database
    /// is reopened.
    fn plan_orphans(&mut self, worker: usize, lasts: Time) {
        let at = self.now + self.random.below(2 * lasts);
        self.agenda.plan(at, Event::LandOrphans(worker));
    }

    pub(crate) fn crash_worker(&mut self, worker: usize, until: Time) {
        if !self.workers[worker].is_running() {
            return;
        }
        self.workers[worker].kill();
        self.plan_orphans(worker, until - self.now);
        self.agenda.plan(until, Event::StartWorker(worker));
        self.tell_of_death(worker);
    }

    /// Schedules when each connected frontend notices a worker's death.
    pub(crate) fn tell_of_death(&mut self, worker: usize) {
        let worker_life = self.workers[worker].life;
        for frontend in 0..self.frontends.len() {
            let life = self.frontends[frontend].life;
            let at = self.now + self.random.spread(50, 100 * MILLISECOND);
            self.agenda.plan(at, Event::LinkDown { frontend, life, worker, worker_life });
        }
    }

    pub(crate) fn crash_frontend(&mut self, frontend: usize, until: Time) {
        if !self.frontends[frontend].is_running() || !self.can_spare(frontend) {
            return;
        }
        self.stop_frontend(frontend);
        self.agenda.plan(until, Event::StartFrontend(frontend));
    }

    pub(crate) fn stop_frontend(&mut self, frontend: usize) {
        let life = self.frontends[frontend].life;
        self.frontends[frontend].kill();
        // The frontend's clients see a broken connection: their writes may have taken effect, or may do so later.
        for operation in self.record.open_at(frontend, life) {
            let issued = &self.record.issued[operation];
            let read = issued.command == Command::Get;
            let purpose = issued.purpose;
            self.record.end(
                operation,
                if read { OperationOutcome::NotApplied } else { OperationOutcome::Uncertain },
            );
            if let Purpose::Client(client) = purpose {
                self.let_think(client);
            }
        }
    }

    fn break_link(&mut self, frontend: usize, worker: usize, until: Time) {
        self.set_link(frontend, worker, false);
        let life = self.frontends[frontend].life;
        self.agenda.plan(until, Event::LinkUp { frontend, life, worker });
    }

    /// Makes a frontend suspect a worker until `until`, like an open breaker: requests in flight continue, and no new
    /// ones are sent.
    pub(crate) fn suspect(&mut self, frontend: usize, worker: usize, until: Time) {
        self.frontends[frontend].links[worker].suspected_until = until;
        self.look_at_peers(frontend);
        let life = self.frontends[frontend].life;
        self.agenda.plan(until, Event::LinkUp { frontend, life, worker });
    }
}
