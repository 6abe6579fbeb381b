//! The life cycle of one shard's tenure in the simulation: it recovers, serves, drains, and closes or releases its log,
//! as the reconciler asks. Tenures often skip the waits between these phases, so that the core's own rules must keep
//! them safe.

use tercet_common::{Database, Incarnation};
use tercet_membership::reconciler::Ending;
use tercet_ring::shards::Shard;
use tercet_ring::shards::plan::Stage;

use super::milestones::Milestone;
use crate::agenda::{SECOND, Time};
use crate::frontend::Frontend;
use crate::tasks::Tasks;
use crate::tenure::Mail;
use crate::world::{Event, World};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Recovering,
    Serving,
    /// The tenure waits for its running commands, at most until this deadline, before it closes or releases its log.
    Draining(Time),
    Closing(Time),
    /// The tenure has ended at this stage. Its core and log run on for a while, without news of the ring.
    Ended(Stage),
}

#[derive(Debug)]
pub(crate) struct SimulatedTenure {
    pub shard: Shard,
    pub(super) phase: Phase,
    pub(super) ending: Option<Ending>,
    /// Whether the tenure leaves safety to the core: it closes without waiting for recovery or commands, and commands
    /// that were admitted long ago may begin for as long as it runs.
    is_hasty: bool,
    /// Whether a run of the tenure's host, which will advance the tenure, is already scheduled.
    is_due: bool,
}

impl SimulatedTenure {
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended(_))
    }

    pub(super) fn admits(&self, is_late: bool) -> bool {
        self.phase == Phase::Serving || self.is_hasty && is_late
    }

    pub(super) fn is_at_rest(&self) -> bool {
        self.phase == Phase::Serving && self.ending.is_none()
    }

    pub(super) fn stage(&self) -> Stage {
        match self.phase {
            Phase::Recovering => Stage::Recovering,
            Phase::Serving => Stage::Serving,
            Phase::Draining(_) | Phase::Closing(_) => Stage::Leaving,
            Phase::Ended(stage) => stage,
        }
    }
}

impl World {
    pub(super) fn held(&mut self, nth: usize) -> &mut SimulatedTenure {
        self.frontends[nth].held.as_mut().expect("the place has a tenure")
    }

    /// Creates a tenure of `process` for `shard`, in a free place of the list of frontends. The tenure gets its core
    /// with its first configuration.
    pub(super) fn hold(&mut self, process: usize, shard: Shard) {
        let free = (self.plan.frontends..self.frontends.len()).find(|nth| !self.frontends[*nth].is_running());
        let nth = free.unwrap_or(self.frontends.len());
        self.trace.say(self.now, || format!("f{} is the tenure of f{} for {shard:?}", nth + 1, process + 1));
        let is_hasty = self.random.percent(self.plan.hasty);
        let frontend = Frontend {
            held: Some(SimulatedTenure {
                shard,
                phase: Phase::Recovering,
                ending: None,
                is_hasty,
                is_due: false,
            }),
            incarnation: Incarnation(self.random.below(16) << 16 | self.sharding.next_incarnation().0),
            life: free.map_or(0, |nth| self.frontends[nth].life) + 1,
            began: self.now,
            ..Frontend::new(process, self.workers.len(), self.frontends[process].skew)
        };
        match free {
            Some(nth) => self.frontends[nth] = frontend,
            None => self.frontends.push(frontend),
        }
        self.plan_links(nth);
    }

    /// Draws a deadline, which is usually a second away but sometimes too short for the work to finish.
    pub(super) fn patience(&mut self) -> Time {
        let is_short = !self.calm && self.random.percent(15);
        self.now + if is_short { self.random.below(20 * self.plan.round_trip()) } else { SECOND }
    }

    fn can_advance(&self, nth: usize) -> bool {
        let frontend = &self.frontends[nth];
        let (Some(held), Some(tenure)) = (&frontend.held, &frontend.tenure) else { return false };
        match held.phase {
            Phase::Recovering => {
                // A gateway has to read its layout first, which may show an unfinished flush.
                let may_close = held.is_hasty && tenure.gateway.is_none();
                tenure.serves() || held.ending.is_some_and(|ending| ending == Ending::Release || may_close)
            }
            Phase::Serving => held.ending.is_some(),
            Phase::Draining(until) => {
                held.is_hasty || self.now >= until || self.record.open_at(nth, frontend.life).is_empty()
            }
            Phase::Closing(until) => self.now >= until || tenure.transactions.is_closed(),
            Phase::Ended(_) => false,
        }
    }

    /// Schedules a run of the host of tenure `nth` if the tenure is ready for its next phase.
    pub(crate) fn watch_tenure(&mut self, nth: usize) {
        if self.can_advance(nth) && !std::mem::replace(&mut self.held(nth).is_due, true) {
            let at = self.now + self.random.spread(1, self.plan.round_trip());
            self.plan_look(nth, at);
        }
    }

    /// Moves tenure `nth` through the phases of its life cycle until it has to wait or has ended.
    pub(super) fn advance(&mut self, nth: usize) {
        self.held(nth).is_due = false;
        while self.can_advance(nth) {
            let is_closed =
                self.frontends[nth].tenure.as_ref().is_some_and(|own| own.transactions.is_closed());
            let SimulatedTenure { phase, ending, .. } = *self.held(nth);
            let next = match (phase, ending) {
                (Phase::Recovering, None) => Phase::Serving,
                (Phase::Recovering | Phase::Serving, _) => Phase::Draining(self.patience()),
                (Phase::Draining(_), Some(Ending::Close)) => Phase::Closing(self.patience()),
                (Phase::Closing(_), _) if is_closed => Phase::Ended(Stage::Closed),
                _ => Phase::Ended(Stage::Released),
            };
            self.note_phase(nth, next);
            self.enter(nth, next);
        }
    }

    pub(super) fn enter(&mut self, nth: usize, phase: Phase) {
        self.trace.say(self.now, || format!("f{} is {phase:?}", nth + 1));
        self.held(nth).phase = phase;
        match phase {
            Phase::Recovering | Phase::Serving => {}
            Phase::Draining(until) => self.plan_look(nth, until),
            Phase::Closing(until) => {
                self.plan_look(nth, until);
                self.give_lease_back(nth);
                self.close_between_flushes(nth);
            }
            Phase::Ended(_) => {
                self.give_lease_back(nth);
                self.end_chores(nth);
            }
        }
    }

    fn close_between_flushes(&mut self, nth: usize) {
        let Some(tenure) = &mut self.frontends[nth].tenure else { return };
        let close = move |world: &mut Self| world.close_log(nth);
        match &mut tenure.gateway {
            Some(gateway) => gateway.between_flushes(close),
            None => tenure.mailbox.post(Mail::later(close)),
        }
        self.with_core(nth, |_| ());
    }

    fn close_log(&mut self, nth: usize) {
        let Some(tenure) = &mut self.frontends[nth].tenure else { return };
        let log = &mut tenure.transactions;
        log.close();
        let (is_ready, is_busy, is_closed) = (log.is_ready(), log.in_flight() > 0, log.is_closed());
        self.pass_if(!is_ready, Milestone::ClosingUnrecovered);
        self.pass_if(is_busy, Milestone::ClosingAmidTransactions);
        self.pass_if(is_ready && !is_closed, Milestone::ClosingFullLog);
    }

    fn end_chores(&mut self, nth: usize) {
        let at = self.now + self.random.spread(self.plan.round_trip(), 40 * self.plan.round_trip());
        let frontend = &mut self.frontends[nth];
        self.agenda.plan(at, Event::DropTenure { frontend: nth, life: frontend.life });
        frontend.tasks = Tasks::default();
        let deciding = std::mem::take(&mut frontend.driver).deciding;
        if let (Some(deciding), Some(ring_manager)) = (deciding, self.ring_manager(nth)) {
            ring_manager.withdraw(&deciding.next);
        }
    }

    /// Returns the stored database in which tenure `nth` keeps the clients' database 0. A flush may have changed its
    /// number.
    pub(super) fn stored_database(&self, nth: usize) -> Database {
        let gateway = self.frontends[nth].tenure.as_ref().and_then(|tenure| tenure.gateway.as_ref());
        gateway.map_or(Database::ZERO, |gateway| gateway.stored(Database::ZERO))
    }
}
