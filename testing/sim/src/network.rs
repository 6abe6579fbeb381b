//! The simulated network between frontends and workers, which delays, loses and duplicates messages. This module also
//! hands requests to the workers, advances them, and sends their answers back.

use tercet_common::{ReplicaReply, ReplicaRequest};
use tercet_core::{CallId, WorkerIx};
use tercet_worker::replica::Arrival;

use crate::agenda::Time;
use crate::tasks::is_ask;
use crate::trace::{show_reply, show_request};
use crate::worker::{Pace, WorkerEvent};
use crate::world::{Event, World};

/// Identifies one connection from an incarnation of a frontend to a worker. A reply is delivered only if that
/// connection still exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stream {
    pub(crate) frontend: usize,
    pub(crate) life: u64,
    pub(crate) worker: usize,
    pub(crate) generation: u32,
}

impl Stream {
    /// Packs the stream into the caller id that the worker echoes.
    fn pack(self) -> u64 {
        ((self.frontend as u64) << 56) | (self.life << 32) | u64::from(self.generation)
    }

    fn unpack(caller: u64, worker: usize) -> Self {
        let (frontend, life) = ((caller >> 56) as usize, (caller >> 32) & 0xff_ffff);
        Self { frontend, life, worker, generation: caller as u32 }
    }
}

impl World {
    /// Draws the delay of one message. Each message has its own, so messages can overtake each other.
    pub(crate) fn delay(&mut self) -> Time {
        let (usual, worst) = self.plan.delay;
        if !self.calm && self.random.permille(self.plan.late) {
            self.random.between(usual, worst)
        } else {
            self.random.between(usual / 4, usual)
        }
    }

    pub(crate) fn send(&mut self, frontend: usize, worker: WorkerIx, call: CallId, request: ReplicaRequest) {
        let worker = usize::from(worker);
        if let ReplicaRequest::Put { row } = &request
            && !row.key.database().is_hidden()
        {
            self.stored_keys.insert(row.key.clone());
            if row.content.is_quarantined() {
                self.violate("logged edits do not fit the stored value");
            }
        }
        let link = self.frontends[frontend].links[worker];
        let (stream, worker_life) = (self.frontends[frontend].stream(frontend, worker), link.worker_life);
        let lost = self.is_held_back(frontend, worker, &request) || self.is_lost(link.cut_to > self.now);
        self.trace.say(self.now, || {
            let lost = if lost { "  LOST" } else { "" };
            format!("f{}→w{} {} {}{lost}", frontend + 1, worker + 1, call.raw(), show_request(&request))
        });
        if lost {
            return;
        }
        // Real streams never duplicate, and client writes rely on that: if one copy were refused
        // and the other stored, the client would be told "not applied". Other requests may be
        // duplicated, since frontends resend them when no answer comes.
        let once = matches!(request, ReplicaRequest::Put { .. } | ReplicaRequest::Flush { chosen: None, .. });
        if !self.calm && self.random.permille(self.plan.doubled) && !once {
            let at = self.now + self.delay() * 2;
            self.agenda.plan(at, Event::Request { stream, worker_life, call, request: request.clone() });
        }
        let at = self.now + self.delay();
        self.agenda.plan(at, Event::Request { stream, worker_life, call, request });
    }

    /// Delivers a request to a worker. A connection ends with the process that it was made to, so the request is valid
    /// only for `worker_life`.
    pub(crate) fn deliver_request(
        &mut self,
        stream: Stream,
        worker_life: u64,
        call: CallId,
        mut request: ReplicaRequest,
    ) {
        let worker = &mut self.workers[stream.worker];
        if worker.paused_until > self.now {
            return self
                .agenda
                .plan(worker.paused_until, Event::Request { stream, worker_life, call, request });
        }
        if worker.is_running() && worker.life == worker_life {
            self.trace.say(self.now, || {
                format!("  w{} takes {} of f{}", stream.worker + 1, call.raw(), stream.frontend + 1)
            });
            if let Err(refusal) = self.find_bodies(stream.worker, &mut request) {
                return self.reply(stream, call, ReplicaReply::Refused(refusal));
            }
            let worker = &mut self.workers[stream.worker];
            if let ReplicaRequest::Promises { lease, .. } = &mut request
                && !worker.knows_leases
            {
                *lease = None;
            }
            // No guarantee may depend on a request's class, so any request can get either.
            let arrival = Arrival::new(stream.pack(), call.raw(), worker.rate.shown_at(self.now), request);
            worker.submit(arrival.with_upkeep(call.raw().is_multiple_of(3)));
            self.pump(stream.worker);
        }
    }

    pub(crate) fn deliver_reply(&mut self, stream: Stream, call: CallId, reply: ReplicaReply) {
        let frontend = &self.frontends[stream.frontend];
        if frontend.life == stream.life && frontend.links[stream.worker].generation == stream.generation {
            self.trace.say(self.now, || format!("  f{} hears {}", stream.frontend + 1, call.raw()));
            if is_ask(call) {
                self.ask_answered(stream.frontend, call, reply);
            } else {
                self.with_core(stream.frontend, |core| core.reply(call, reply));
            }
        }
    }

    pub(crate) fn worker_step(&mut self, nth: usize, life: u64, step: WorkerEvent) {
        let (now, pace) = (self.now, self.pace());
        let worker = &mut self.workers[nth];
        if worker.life != life {
            return;
        }
        if worker.paused_until > now && !step.is_of_database() {
            return self.agenda.plan(worker.paused_until, Event::Worker { worker: nth, life, step });
        }
        if worker.disk_paused_until > now && step.is_of_database() {
            return self.agenda.plan(worker.disk_paused_until, Event::Worker { worker: nth, life, step });
        }
        worker.step(now, step, pace, &mut self.random);
        let opens = step == WorkerEvent::Reopen && worker.is_open();
        self.trace.say(now, || format!("  w{} {step:?}", nth + 1));
        self.pump(nth);
        if matches!(step, WorkerEvent::CommitEnds(_)) {
            self.check_bodies(nth);
        }
        if opens {
            self.opened(nth);
        }
    }

    fn pace(&self) -> Pace {
        Pace {
            writers: self.plan.writers,
            commit_time: self.plan.commit_time,
            failing: if self.calm { 0 } else { self.plan.failing_commits },
        }
    }

    /// Advances a worker, sends its answers and schedules its next steps.
    pub(crate) fn pump(&mut self, nth: usize) {
        let pace = self.pace();
        let worker = &mut self.workers[nth];
        let answers = worker.pump(self.now, pace, &mut self.random);
        let life = worker.life;
        for (after, step) in std::mem::take(&mut worker.planned) {
            self.agenda.plan(self.now + after, Event::Worker { worker: nth, life, step });
        }
        for answer in answers {
            let stream = Stream::unpack(answer.ticket.caller, nth);
            self.reply(stream, CallId::from_raw(answer.ticket.id), answer.reply);
        }
        self.send_decided(nth);
    }

    fn reply(&mut self, stream: Stream, call: CallId, reply: ReplicaReply) {
        let lost = self.is_lost(self.frontends[stream.frontend].links[stream.worker].cut_from > self.now);
        self.trace.say(self.now, || {
            let (frontend, lost) = (stream.frontend + 1, if lost { "  LOST" } else { "" });
            format!("w{}→f{frontend} {} {}{lost}", stream.worker + 1, call.raw(), show_reply(&reply))
        });
        if !lost {
            let at = self.now + self.delay();
            self.agenda.plan(at, Event::Reply { stream, call, reply });
        }
    }

    /// Decides whether a message is dropped: always if its link is `cut`, and otherwise at the plan's rate of loss,
    /// until the faults end.
    pub(crate) fn is_lost(&mut self, cut: bool) -> bool {
        cut || !self.calm && self.random.permille(self.plan.lost)
    }
}
