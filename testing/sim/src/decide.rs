//! Decides and spreads configurations: connects ring managers to workers over the simulated network.
//!
//! ```text
//!  pulse ─▶ beats ─┐
//!  answers ────────┴▶ attend: look ─▶ adopt what is in force ─▶ calls ─▶ network ─▶ worker ─▶ network ─▶ answer
//! ```
//!
//! A frontend acts on the configuration that its proposer has in force, and a worker on the newest
//! one that its register knows to be decided. Every decision is checked against all others: each
//! number must have only one configuration.

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet_core::{Core, WorkerIx};
use tercet_membership::beat::Beat;
use tercet_membership::ring_manager::{Call, Reply, WorkerCall};
use tercet_ring::RingConfig;

use crate::agenda::{MILLISECOND, Time};
use crate::calls::Envelope;
use crate::network::Stream;
use crate::ring::Configuration;
use crate::ring_manager::{RingManager, address, slot_of};
use crate::world::{Event, World};

/// Every ring configuration that any process considered decided, by number. Each allocation that was seen is kept, so
/// that it is recognised by its pointer the next time, because comparing two configurations is slow.
#[derive(Default)]
pub(crate) struct Decisions(BTreeMap<u64, Vec<Arc<RingConfig>>>);

impl Decisions {
    /// Records that a process considers this configuration decided. Returns false if a different configuration has the
    /// same number.
    fn note(&mut self, ring: &Arc<RingConfig>) -> bool {
        let copies = self.0.entry(ring.epoch.0).or_default();
        let is_known = copies.iter().any(|copy| Arc::ptr_eq(copy, ring));
        let is_same = is_known || copies.first().is_none_or(|first| first == ring);
        if is_same && !is_known {
            copies.push(ring.clone());
        }
        is_same
    }

    pub(crate) fn newest(&self) -> Option<&Arc<RingConfig>> {
        self.0.last_key_value().and_then(|(_, copies)| copies.first())
    }
}

impl World {
    /// Returns the newest ring configuration that any process knows to be decided. No simulated process has this global
    /// view.
    pub(crate) fn newest(&self) -> Option<Configuration> {
        self.decisions.newest().map(|ring| self.configuration(ring))
    }

    fn configuration(&self, ring: &Arc<RingConfig>) -> Configuration {
        let voters: Vec<_> = self.workers.iter().map(|worker| worker.voter.clone()).collect();
        Configuration::of(ring.clone(), &voters, self.plan.partitions)
    }

    fn note_decided(&mut self, ring: &Arc<RingConfig>) {
        if !self.decisions.note(ring) {
            self.violate(format!("two configurations of number {}", ring.epoch.0));
        }
    }

    /// Schedules the frontend's ring manager to run no later than `at`.
    pub(crate) fn plan_attend(&mut self, nth: usize, at: Time) {
        let frontend = &mut self.frontends[nth];
        if frontend.ring_manager.is_some() && frontend.attend_at.is_none_or(|planned| at < planned) {
            frontend.attend_at = Some(at);
            self.agenda.plan(at, Event::Attend { frontend: nth, life: frontend.life });
        }
    }

    pub(crate) fn attend(&mut self, nth: usize) {
        let frontend = &mut self.frontends[nth];
        if frontend.attend_at.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        let Some(ring_manager) = &mut frontend.ring_manager else { return };
        ring_manager.look(self.now);
        let (decided, in_force) = (ring_manager.decided().cloned(), ring_manager.in_force().cloned());
        decided.iter().chain(&in_force).for_each(|ring| self.note_decided(ring));
        if let Some(ring) = in_force {
            self.adopt(nth, &ring);
        }
        self.look_at_peers(nth);
        self.make_calls(nth);
        let wakes_at = self.frontends[nth].ring_manager.as_ref().and_then(RingManager::wakes_at);
        if let Some(at) = wakes_at {
            self.plan_attend(nth, at.max(self.now + 1));
        }
    }

    /// Makes frontend `nth` act on a ring configuration that has come into force, unless it already has that one or may
    /// not use it.
    fn adopt(&mut self, nth: usize, ring: &Arc<RingConfig>) {
        if self.frontends[nth].number() >= ring.epoch.0 || !self.may_adopt(nth, ring) {
            return;
        }
        self.trace.say(self.now, || format!("f{} has {} in force", nth + 1, show(ring)));
        let configuration = Arc::new(self.configuration(ring));
        self.configure(nth, configuration);
    }

    /// Gives a ring configuration to the core of frontend `nth`. The first one creates the core and, with transactions,
    /// begins the frontend's tenure.
    fn configure(&mut self, nth: usize, configuration: Arc<Configuration>) {
        self.frontends[nth].configuration = Some(configuration.clone());
        let groups = configuration.groups.iter().enumerate();
        let groups = groups.map(|(p, group)| (self.partition_id(p), group.clone())).collect::<Vec<_>>();
        if self.frontends[nth].core.is_some() {
            for (id, group) in groups {
                self.with_core(nth, |core: &mut Core| core.reconfigure(id, group));
            }
            self.frontends[nth].forget_departed();
        } else {
            let (tuning, names) = (self.plan.tuning.clone(), self.names.clone());
            self.frontends[nth].form(tuning, self.pages.sent.clone(), names, groups);
            self.draw_lease(nth);
            if self.plan.transactions {
                self.begin_tenure(nth);
            }
        }
        let at = self.now + if self.calm { 1 } else { self.random.spread(50, 20 * MILLISECOND) };
        self.plan_drive(nth, at);
    }

    /// Updates which workers get data requests from frontend `nth`, and tells its core: the members with intact data
    /// whose link is up, and which it does not suspect.
    pub(crate) fn look_at_peers(&mut self, nth: usize) {
        for worker in 0..self.workers.len() {
            let now = self.now;
            // A new connection learns the worker's boot generation.
            let generation = self.workers[worker].generation();
            let ring_manager = self.frontends[nth].ring_manager.as_mut();
            let member =
                ring_manager.is_some_and(|ring_manager| ring_manager.is_member_since(worker, generation));
            let frontend = &mut self.frontends[nth];
            let link = &mut frontend.links[worker];
            let usable = link.up && link.suspected_until <= now && member && frontend.core.is_some();
            if std::mem::replace(&mut link.usable, usable) != usable {
                let shown = if usable { "uses" } else { "does not use" };
                self.trace.say(now, || format!("f{} {shown} w{}", nth + 1, worker + 1));
                self.with_core(nth, |core| core.peer(worker as WorkerIx, usable));
            }
        }
    }

    fn make_calls(&mut self, nth: usize) {
        let (now, life) = (self.now, self.frontends[nth].life);
        let timeout = self.plan.tuning.replica_timeout.as_micros() as Time * 4;
        let due =
            self.frontends[nth].ring_manager.as_mut().map_or_default(|ring_manager| ring_manager.due(now));
        for worker_call in due.into_iter().map(Arc::new) {
            let Some(worker) = slot_of(&worker_call.to.address) else { continue };
            let frontend = &mut self.frontends[nth];
            if let Some(ring_manager) = frontend.ring_manager.as_mut().filter(|_| !frontend.links[worker].up)
            {
                // The worker is unreachable.
                ring_manager.answered(&worker_call, None, now);
                continue;
            }
            let gives_up = Event::CallTimeout { frontend: nth, life, worker_call: worker_call.clone() };
            self.agenda.plan(now + timeout, gives_up);
            let stream = self.frontends[nth].stream(nth, worker);
            self.send_envelope(Envelope { stream, worker_call });
        }
    }

    fn send_envelope(&mut self, envelope: Envelope) {
        let Stream { frontend, worker, .. } = envelope.stream;
        let cut = self.frontends[frontend].links[worker].cut_to > self.now;
        let lost = self.is_lost(cut);
        self.trace.say(self.now, || {
            let lost = if lost { "  LOST" } else { "" };
            format!(
                "f{}→w{} !{} {}{lost}",
                frontend + 1,
                worker + 1,
                envelope.nr(),
                show_call(envelope.call())
            )
        });
        if lost {
            return;
        }
        if !self.calm && self.random.permille(self.plan.doubled) {
            let at = self.now + self.delay() * 2;
            self.agenda.plan(at, Event::Call(envelope.clone()));
        }
        let at = self.now + self.delay();
        self.agenda.plan(at, Event::Call(envelope));
    }

    /// Delivers a ring manager's call to the process at the worker's address. The call is dropped if it is meant for
    /// another uuid or boot generation, or if the worker's store is not open.
    pub(crate) fn deliver_call(&mut self, envelope: Envelope) {
        let slot = envelope.stream.worker;
        let worker = &mut self.workers[slot];
        if worker.paused_until > self.now {
            return self.agenda.plan(worker.paused_until, Event::Call(envelope));
        }
        if !worker.is_open() || envelope.life() != worker.life_of_data() {
            return;
        }
        let reply = match envelope.call() {
            Call::Decide(_) => {
                worker.decide(envelope);
                return self.pump(slot);
            }
            Call::Recall => worker.recall().map(Reply::Marks),
            Call::Remember(witnesses) => worker.remember(witnesses.clone()).map(|()| Reply::Remembered),
            Call::Renew => self.renew(slot).map(Reply::NewUuid),
        };
        if let Some(reply) = reply {
            self.send_answer(envelope, reply);
        }
    }

    pub(crate) fn send_answer(&mut self, envelope: Envelope, reply: Reply) {
        let Stream { frontend, worker, .. } = envelope.stream;
        let cut = self.frontends[frontend].links[worker].cut_from > self.now;
        let lost = self.is_lost(cut);
        self.trace.say(self.now, || {
            let lost = if lost { "  LOST" } else { "" };
            format!("w{}→f{} !{} {}{lost}", worker + 1, frontend + 1, envelope.nr(), show_reply(&reply))
        });
        if !lost {
            let at = self.now + self.delay();
            self.agenda.plan(at, Event::Answer(Box::new((envelope, reply))));
        }
    }

    /// Tells the ring manager of frontend `nth` that one of its calls to a worker has timed out.
    pub(crate) fn call_failed(&mut self, nth: usize, worker_call: &WorkerCall) {
        let now = self.now;
        let ring_manager = self.frontends[nth].ring_manager.as_mut();
        if ring_manager.is_some_and(|ring_manager| ring_manager.answered(worker_call, None, now)) {
            self.plan_attend(nth, now);
        }
    }

    pub(crate) fn call_answered(&mut self, envelope: &Envelope, reply: Reply) {
        let Stream { frontend: nth, life, .. } = envelope.stream;
        let now = self.now;
        let frontend = &mut self.frontends[nth];
        let Some(ring_manager) = frontend.ring_manager.as_mut().filter(|_| frontend.life == life) else {
            return;
        };
        if !ring_manager.answered(&envelope.worker_call, Some(reply), now) {
            return;
        }
        if let Some(ring) = ring_manager.decided().cloned() {
            self.note_decided(&ring);
        }
        self.plan_attend(nth, now);
    }

    /// Sends the pending answers of a worker's ring register, and records the decided configurations that they name.
    pub(crate) fn send_decided(&mut self, slot: usize) {
        for (envelope, state) in std::mem::take(&mut self.workers[slot].decided) {
            if let Some(ring) = &state.decided {
                self.note_decided(ring);
            }
            self.send_answer(envelope, Reply::State(state));
        }
    }

    /// Delivers a worker's heartbeat to a frontend, if it can get through.
    pub(crate) fn beat(&mut self, nth: usize, worker: usize) {
        let Some(beat) = self.heartbeat(nth, worker) else { return };
        let now = self.now;
        let stream = (self.frontends[nth].links[worker].generation, self.workers[worker].life);
        if let Some(ring_manager) = &mut self.frontends[nth].ring_manager {
            ring_manager.hear(worker, stream, beat, now);
            self.plan_attend(nth, now);
        }
    }

    fn heartbeat(&mut self, nth: usize, worker: usize) -> Option<Beat> {
        let frontends = self.plan.frontends as u32;
        let link = &self.frontends[nth].links[worker];
        let through = link.up && link.cut_from <= self.now && self.workers[worker].paused_until <= self.now;
        if !through || nth >= self.plan.frontends {
            return None;
        }
        let beat = self.workers[worker].beat(address(worker), frontends, self.plan.virtual_nodes)?;
        (!self.is_lost(false)).then_some(beat)
    }

    /// Runs one heartbeat interval at frontend `nth`: delivers a heartbeat from each worker, triggers the frontend's
    /// periodic work, and schedules the next interval.
    pub(crate) fn pulse(&mut self, nth: usize) {
        for worker in 0..self.workers.len() {
            self.beat(nth, worker);
        }
        // Fresh high-water marks matter only where a disk may be rolled back, and they cost many events.
        let reminds = !self.calm && self.backups.iter().any(Option::is_some) || self.random.percent(10);
        // A real frontend always reminds, and so learns of a newer ring. Chance must not keep that from it for long.
        let reminds = reminds || self.calm && self.now > self.quiet_at + self.settling_time() / 2;
        if let Some(ring_manager) = self.frontends[nth].ring_manager.as_mut().filter(|_| reminds) {
            ring_manager.remind();
        }
        self.plan_attend(nth, self.now);
        let looks = if self.calm { self.now <= self.steady_at } else { self.random.percent(10) };
        if self.plan.planned && looks {
            self.plan_drive(nth, self.now);
        }
        self.plan_pulse(nth);
        if self.runtime.is_some() {
            // The gateway's tasks may have timers that are due.
            self.with_core(nth, |_| ());
        }
    }

    pub(crate) fn plan_pulse(&mut self, nth: usize) {
        let life = self.frontends[nth].life;
        self.agenda.plan(self.now + self.plan.pulse, Event::Pulse { frontend: nth, life });
    }

    /// Schedules a heartbeat to every frontend from a worker that has just opened its data.
    pub(crate) fn opened(&mut self, worker: usize) {
        for frontend in 0..self.plan.frontends {
            let life = self.frontends[frontend].life;
            let at = self.now + self.random.spread(50, 5 * MILLISECOND);
            self.agenda.plan(at, Event::Beat { frontend, life, worker });
        }
    }
}

fn show(ring: &RingConfig) -> String {
    let joint = ring.joint_partitions().count();
    format!("#{} of {}{}", ring.epoch.0, ring.member_list(), if joint > 0 { ", joint" } else { "" })
}

fn show_call(call: &Call) -> String {
    match call {
        Call::Decide(ask) => {
            let term = format!("t{}.{}", ask.term.n, ask.term.incarnation.0);
            let known = ask.known.as_ref().map(|ring| format!(" knows {}", show(ring)));
            let accept = ask.accept.as_ref().map(|ring| format!(" accept {}", show(ring)));
            format!("decide {term}{}{}", known.unwrap_or_default(), accept.unwrap_or_default())
        }
        call => format!("{call:?}"),
    }
}

fn show_reply(reply: &Reply) -> String {
    match reply {
        Reply::State(state) => {
            let vote = state.vote.as_ref().map(|vote| {
                format!(", votes t{}.{} {}", vote.term.n, vote.term.incarnation.0, show(&vote.config))
            });
            let promised = format!("t{}.{}", state.promised.n, state.promised.incarnation.0);
            format!("promised {promised}, knows #{}{}", state.number().0, vote.unwrap_or_default())
        }
        reply => format!("{reply:?}"),
    }
}
