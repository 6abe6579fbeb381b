//! The faults of schedules with shards: operators order reshardings and stops, and frontend processes crash, pause, lag
//! or lose touch with each other.

use super::milestones::Milestone;
use crate::agenda::Time;
use crate::plan::Fault;
use crate::world::{Event, World};

impl World {
    /// Makes the operator order a random number of shards that differs from the present one.
    pub(crate) fn order_shards(&mut self) {
        let (most, count) =
            (self.plan.partitions, self.ledger.newest().map_or(1, |ring| ring.shards.len().max(1)));
        self.sharding.order = Some((count + self.random.index(most - 1)) % most + 1);
        (0..self.plan.frontends).for_each(|nth| self.plan_look(nth, self.now));
    }

    pub(crate) fn order_stop(&mut self, process: usize) {
        let until = self.patience();
        self.frontends[process].host.iter_mut().for_each(|host| host.stops_at = Some(until));
        self.plan_look(process, self.now);
    }

    /// Makes the other hosts soon consider `process` failed, and ignore its reports until `until`.
    pub(crate) fn silence_host(&mut self, process: usize, until: Time) {
        for other in (0..self.plan.frontends).filter(|other| *other != process) {
            let at = self.now + self.random.spread(100, 10 * self.plan.round_trip());
            let Some(host) = &mut self.frontends[other].host else { continue };
            let contact = &mut host.contacts[process];
            (contact.fails_at, contact.hears_from) = (contact.fails_at.min(at), until);
            self.plan_look(other, at);
        }
    }

    /// Makes the others consider a process failed, and keeps new configurations from it until `until`, while its
    /// tenures still reach the workers. It is heard again before that ends, so it may get a shard back that it never
    /// knew it had lost.
    pub(crate) fn estrange(&mut self, process: usize, until: Time) {
        self.frontends[process].unaware_until = until;
        let heard_at = self.random.between(self.now, until);
        self.silence_host(process, heard_at);
    }

    pub(crate) fn pause_host(&mut self, process: usize, until: Time) {
        self.note_trouble(Milestone::PauseAmidMove, Milestone::PauseAmidResharding);
        let paused_until = &mut self.frontends[process].paused_until;
        *paused_until = until.max(*paused_until);
        if self.random.percent(70) {
            self.silence_host(process, self.now);
        }
    }

    pub(crate) fn lag(&mut self, process: usize, until: Time) {
        self.frontends[process].host.iter_mut().for_each(|host| host.lags_until = until);
        self.plan_look(process, until);
    }

    /// Sometimes makes a host keep repeating its report that all its logs are closed, and schedules another resharding
    /// meanwhile. The report then outlives the tenures that it describes.
    pub(super) fn maybe_lag_as_closed(&mut self, process: usize) {
        if !self.calm && self.plan.faults.contains(&Fault::Lag) && self.random.percent(25) {
            let at = self.now + self.random.between(5, 30) * self.plan.round_trip();
            self.agenda.plan(at, Event::Strike(Fault::Reshard));
            self.lag(process, at + 10 * self.plan.round_trip());
        }
    }

    /// Simulates the crash of a process: stops each frontend that it runs for a shard, and usually silences its host.
    pub(crate) fn crash_host(&mut self, process: usize) {
        let tenures = self.tenures_of(process);
        if !self.running_tenures(process).is_empty() {
            self.note_trouble(Milestone::CrashAmidMove, Milestone::CrashAmidResharding);
        }
        tenures.into_iter().for_each(|tenure| self.stop_frontend(tenure));
        if self.random.percent(90) {
            self.silence_host(process, self.now);
        }
    }

    /// Ends the faults between hosts. Pauses that have begun, and orders that a leader has taken, still run their
    /// course.
    pub(crate) fn calm_hosts(&mut self) {
        self.sharding.order = None;
        for frontend in &mut self.frontends {
            self.quiet_at = self.quiet_at.max(frontend.paused_until);
            let Some(host) = &mut frontend.host else { continue };
            (host.stops_at, host.lags_until, frontend.unaware_until) = (None, 0, 0);
            host.contacts
                .iter_mut()
                .for_each(|contact| contact.hears_from = contact.hears_from.min(self.now));
        }
        (0..self.plan.frontends).for_each(|nth| self.plan_look(nth, self.now));
    }
}
