//! One frontend incarnation's view of workers and configurations. Uses the real registry and rules,
//! and reimplements the glue that `embedded` puts between them.
//!
//! ```text
//!  beats ─▶ registry ─▶ rules ─▶ due(): decide, recall, renew, remember ─▶ network ─▶ workers
//!           (Members) (RingManager) ◀─────────────────────────────── answers
//!               └──────────┴──▶ is_member(slot), in_force() ─▶ the core, and its links
//! ```
//!
//! The real code identifies a worker by id and the simulation by slot, so the slot is encoded in
//! the worker's advertised address.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::{Epoch, Incarnation, UnixMillis};
use tercet_membership::beat::Beat;
use tercet_membership::members::{Members, MembersView, Registered, Session, Standing};
use tercet_membership::ring_manager::{CALLS_MAX, Reply, RingManager as Rules, Taken, Waits, WorkerCall};
use tercet_retry::backoff::BackoffPolicy;
use tercet_ring::RingConfig;
use tercet_ring::detector::DetectorConfig;
use tercet_ring::ring_proposer::StaleProposal;

use crate::agenda::Time;

/// Returns the advertised address of the worker in a slot. The slot can be parsed back from it.
pub(crate) fn address(slot: usize) -> String {
    format!("slot-{slot}.example:1")
}

pub(crate) fn slot_of(address: &str) -> Option<usize> {
    address.strip_prefix("slot-")?.split('.').next()?.parse().ok()
}

/// Identifies a heartbeat stream by the connection's generation and the worker's life.
pub(crate) type BeatStream = (u32, u64);

#[derive(Debug)]
pub(crate) struct RingManager {
    rules: Rules,
    members: Members,
    /// The number of the ring configuration that the registry of workers was last given.
    number: Epoch,
    /// The registered workers, as of the last refresh.
    workers: Vec<Registered>,
    /// The index in `workers` of the worker in each slot, or `None` if that worker is not registered.
    places: Vec<Option<usize>>,
    /// Whether the registry of workers has changed since `workers` was last copied from it.
    stale: bool,
    /// The current heartbeat stream of each worker and its session in the registry, indexed by slot.
    streams: Vec<Option<(BeatStream, Session)>>,
}

impl RingManager {
    /// Creates the ring manager of the frontend `me`. `pulse` is the heartbeat interval. The other timeouts scale with
    /// it, in their real proportions.
    pub(crate) fn new(me: Incarnation, first: Arc<RingConfig>, pulse: Time, slots: usize) -> Self {
        let pulse = Duration::from_micros(pulse);
        let detector = DetectorConfig::new(pulse, pulse * 3).expect("three beats fit");
        let retry = BackoffPolicy::new(pulse / 10, pulse * 5 / 2, 0.3);
        let waits = Waits { witness: pulse * 3, retry };
        let members = Members::new(detector, first.clone());
        Self {
            rules: Rules::new(me, first, waits),
            members,
            number: Epoch(0),
            workers: Vec::new(),
            places: vec![None; slots],
            stale: false,
            streams: vec![None; slots],
        }
    }

    /// Handles a heartbeat. The first one on a stream registers the worker. A refused worker opens
    /// a new stream with its next heartbeat.
    pub(crate) fn hear(&mut self, slot: usize, stream: BeatStream, beat: Beat, now: Time) {
        let (at, wall) = (Duration::from_micros(now), UnixMillis((now / 1_000).cast_signed()));
        self.stale = true;
        let known = self.streams[slot].filter(|(known, _)| *known == stream);
        let session = match known {
            Some((_, session)) => self.members.beat(session, beat, at, wall).map(|()| session),
            None => {
                self.streams[slot].iter().for_each(|(_, last)| self.members.hung_up(*last));
                self.members.register(beat, at, wall)
            }
        };
        known.iter().filter(|_| session.is_err()).for_each(|(_, last)| self.members.hung_up(*last));
        self.streams[slot] = session.ok().map(|session| (stream, session));
        if known.is_none() {
            // Links follow the registry at once.
            self.refresh();
        }
    }

    fn refresh(&mut self) {
        self.workers = self.members.registered();
        self.places.fill(None);
        for (place, worker) in self.workers.iter().enumerate() {
            if let Some(slot) = slot_of(&worker.address) {
                self.places[slot] = Some(place);
            }
        }
        self.stale = false;
    }

    /// Applies the membership rules to the registered workers until nothing changes any more.
    pub(crate) fn look(&mut self, now: Time) {
        loop {
            if self.stale {
                self.refresh();
            }
            for (worker, findings) in self.rules.step(&self.workers, Duration::from_micros(now)) {
                self.stale |= self.members.found(&worker.mark, findings, Duration::from_micros(now));
            }
            if let Some(ring) = self.rules.in_force().filter(|ring| ring.epoch > self.number) {
                self.number = ring.epoch;
                self.members.set_ring(ring.clone());
                self.stale = true;
            }
            if !self.stale {
                return;
            }
        }
    }

    fn worker(&self, slot: usize) -> Option<&Registered> {
        self.places[slot].map(|place| &self.workers[place])
    }

    /// Whether the worker in a slot has the standing of a member, the only one in which it counts as a replica.
    pub(crate) fn is_member(&self, slot: usize) -> bool {
        self.worker(slot).is_some_and(|worker| worker.standing == Standing::Member)
    }

    /// Whether the worker in a slot has the standing of a member, and is registered with this boot generation.
    pub(crate) fn is_member_since(&self, slot: usize, generation: u64) -> bool {
        let is_it = |worker: &Registered| worker.mark.boot_generation == generation;
        self.worker(slot).is_some_and(is_it) && self.is_member(slot)
    }

    /// Returns the registry's view of all workers at the time `now`.
    pub(crate) fn view(&self, now: Time) -> MembersView {
        self.members.view(Duration::from_micros(now))
    }

    /// Schedules a reminder for every member, which tells it the other workers' high-water marks. A real frontend does
    /// this periodically.
    pub(crate) fn remind(&mut self) {
        self.rules.remind();
    }

    /// Returns the calls to workers that the ring manager wants to make at the time `now`.
    pub(crate) fn due(&mut self, now: Time) -> Vec<WorkerCall> {
        self.rules.due(&self.workers, CALLS_MAX, Duration::from_micros(now))
    }

    /// Returns the time at which the ring manager must run next if no message arrives, or `None` if it has no timer.
    pub(crate) fn wakes_at(&self) -> Option<Time> {
        self.rules.wakes_at(true).map(|at| at.as_micros() as Time)
    }

    /// Handles the end of a call to a worker, with `reply` being `None` if the call failed. Returns true if the ring
    /// manager may have new work.
    pub(crate) fn answered(&mut self, worker_call: &WorkerCall, reply: Option<Reply>, now: Time) -> bool {
        let taken = self.rules.answered(worker_call, reply, Duration::from_micros(now));
        if let Taken::Renewed(_) = taken {
            self.members.renewed(&worker_call.to.mark);
            self.stale = true;
        }
        taken != Taken::Void
    }

    pub(crate) fn propose(&mut self, next: Arc<RingConfig>, now: Time) -> Result<(), StaleProposal> {
        self.rules.propose(next, Duration::from_micros(now))
    }

    pub(crate) fn withdraw(&mut self, config: &Arc<RingConfig>) {
        self.rules.withdraw(config);
    }

    pub(crate) fn in_force(&self) -> Option<&Arc<RingConfig>> {
        self.rules.in_force()
    }

    pub(crate) fn decided(&self) -> Option<&Arc<RingConfig>> {
        self.rules.decided()
    }

    /// Whether no proposal is pending and all reachable workers know the last decision.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.rules.is_at_rest()
    }
}
