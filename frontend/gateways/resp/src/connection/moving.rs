//! How a connection arrives from another gateway and leaves for the next: see
//! [`crate::handover`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use tercet_commands::{CommandError, Property, Reply};
use tercet_coordinator::OpError;
use tercet_coordinator::receipts::{CommandId, CommandOutcome, ReceiptLog};
use tercet_runner::Failure;
use tercet_session::clients::{Peer, Unblock};
use tercet_session::command::table::Entry;
use tercet_session::dispatch::{Hooks, Replay};
use tercet_session::gateway::Gateway;
use tercet_session::pipeline::{Call, Disposition};
use tercet_session::{ReplyMode, Session};

use super::{Connection, End, Input};
use crate::handover::{self, Arrival, Exposure, Handover, Progress, Relayed, ResumePoint, SavedSession};
use crate::output::Output;
use crate::scanner::write_command;
use crate::socket::Transport;

/// The last reply to a client that has only closed its sending side, and has so given up its stale input.
pub const GIVEN_UP: &str = "LOADING the connection was closed while its commands waited through a pause or a failover; \
     this command and all later ones were not run";

#[derive(smart_default::SmartDefault)]
pub(super) struct Moving<S> {
    /// Whether the connection can be handed over to another gateway. It is true if [`Connection::arrive`] has
    /// created the connection. Any other connection ends at the gateway where it began.
    is_movable: bool,
    exposures: VecDeque<(Exposure, Option<CommandOutcome>)>,
    /// The exposure of the command that was scanned last, with its outcome according to the
    /// receipts. It is `None` if no other frontend has seen that command.
    exposure: Option<(Exposure, Option<CommandOutcome>)>,
    /// The words of a command that was started here and failed without effect. The command runs
    /// again at the next gateway.
    taken_back: Option<Vec<Bytes>>,
    /// The hand-over with which a local connection arrived. It is kept while commands that another frontend
    /// may have run remain unanswered, so that they are still marked as such if the connection moves again.
    arrived_with: Option<Box<Handover>>,
    /// The state of the relay, if the client is connected to a standby that forwards its bytes.
    pub(super) relay: Option<Box<Relay<S>>>,
}

impl<S> Hooks for Moving<S> {
    fn replay(&self, session: &Session, entry: &Entry) -> Option<Replay> {
        let (exposure, outcome) = self.exposure.as_ref()?;
        Some(match exposure.reply(outcome.as_ref(), session, entry) {
            Some(reply) => Replay::Answer(reply),
            None => Replay::Repeat {
                is_passed: matches!(outcome, Some(CommandOutcome::Passed)),
                if_not_queued: Exposure::uncertain(),
            },
        })
    }

    fn id(&self, session: &Session, entry: &Entry) -> Option<CommandId> {
        let relay = self.relay.as_ref()?;
        handover::command_id(&relay.receipts, relay.progress.scanned, session, entry)
    }

    fn is_connection(&self) -> bool {
        true
    }

    fn is_movable(&self) -> bool {
        self.is_movable
    }

    fn is_relayed(&self) -> bool {
        self.relay.is_some()
    }

    fn before_run(&mut self, session: &Session, entry: &Entry, words: &[Bytes]) {
        if let Some(relay) = &mut self.relay {
            relay.progress.runs(session, entry, words);
        }
    }

    fn rejected(&mut self) {
        if let Some(relay) = &mut self.relay {
            relay.progress.session_changed();
        }
    }
}

/// Runs [`ReceiptLog::fence`], which makes the commands that were sent to an earlier frontend fail, so that
/// the connection's receipts are final. Returns its reply, or `None` if it fails. A failure makes the
/// client's writes uncertain, so transient errors are retried until the slow timeout.
async fn fence(receipts: &Arc<ReceiptLog>, gateway: &Gateway) -> Option<Reply> {
    const RETRY_AFTER: Duration = Duration::from_millis(20);
    let deadline = Instant::now() + gateway.config.slow_timeout;
    loop {
        match tercet_runner::start(&gateway.coordinator, receipts.fence()).ok()?.await {
            Err(Failure::Op(OpError::Busy(_) | OpError::NotTaken | OpError::Uncertain))
                if Instant::now() < deadline && !gateway.failover.is_leaving() =>
            {
                tokio::time::sleep(RETRY_AFTER).await
            }
            fenced => return fenced.ok(),
        }
    }
}

pub(super) struct Relay<S> {
    pub(super) progress: Progress,
    receipts: Arc<ReceiptLog>,
    send: fn(&mut S, Option<ResumePoint>),
}

impl<S: Transport> Connection<S> {
    /// Creates a connection that can be handed over ([`End::Moved`]), continuing the session in
    /// `arrival` if there is one. It looks up the receipts of commands that a lost frontend may
    /// have run. Returns `None` if the session cannot be continued.
    pub async fn arrive(stream: S, gateway: Arc<Gateway>, peer: Peer, arrival: Arrival) -> Option<Self> {
        let mut this = match arrival.session {
            None => Self::new(stream, gateway.clone(), gateway.clients.enter(peer)),
            Some(saved) => {
                let saved = SavedSession::from_bytes(&saved)?;
                let mut this = Self::new(stream, gateway.clone(), gateway.clients.reenter(peer, saved.id));
                saved.restore(&mut this.dispatcher.session, arrival.subscriptions, &gateway).await?;
                this
            }
        };
        let mut exposures: VecDeque<_> =
            arrival.exposures.into_iter().map(|exposure| (exposure, None)).collect();
        if !arrival.ends.is_empty() {
            let fenced = tokio::select! {
                biased;
                fenced = fence(&arrival.receipts, &gateway) => fenced,
                () = gateway.stall().outlasts() => None,
            };
            let outcomes = fenced.and_then(|fenced| arrival.receipts.command_outcomes(fenced, &arrival.ends));
            for ((_, slot), outcome) in exposures.iter_mut().rev().zip(outcomes.into_iter().flatten().rev()) {
                *slot = Some(outcome);
            }
        }
        this.moving = Moving { is_movable: true, exposures, ..Moving::default() };
        Some(this)
    }

    /// Serves a client that is connected to this frontend itself, beginning with the input in
    /// `handover` and the unsent `output`. After [`End::Moved`], both arguments hold the state with
    /// which the next gateway has to begin.
    pub fn run_local(mut self, handover: &mut Handover, output: &mut Output) -> impl Future<Output = End> {
        self.moving.arrived_with = (!self.moving.exposures.is_empty()).then(|| Box::new(handover.clone()));
        self.dispatcher.routing.sent_since.take_if(|_| handover.has_unanswered_input());
        self.unstarted_bytes = handover.unanswered_bytes();
        self.input = std::mem::take(handover).input;
        std::mem::swap(&mut self.output, output);
        // An async function would hold two copies of the connection.
        std::future::poll_fn(move |cx| {
            self.poll(cx).map(|end| {
                if let End::Moved = end {
                    *handover = self.handover();
                    std::mem::swap(&mut self.output, output);
                }
                end
            })
        })
    }

    /// Serves a client of a standby. After [`End::Moved`], the returned output and resume point are
    /// still to be sent.
    pub async fn run_relayed(mut self, receipts: Arc<ReceiptLog>) -> (End, Bytes, Option<ResumePoint>)
    where
        S: Relayed,
    {
        self.moving.relay = Some(Box::new(Relay {
            progress: Progress::new(&self.dispatcher.session),
            receipts,
            send: S::send,
        }));
        let end = std::future::poll_fn(|cx| self.poll(cx)).await;
        let output = self.output.buf.split().freeze();
        let resume_point = self.moving.relay.as_mut().and_then(|relay| relay.progress.wrote(output.len()));
        (end, output, resume_point)
    }

    fn handover(&self) -> Handover {
        let mut input = BytesMut::new();
        for queued in self.dispatcher.session.multi.iter().flat_map(|queue| &queue.commands) {
            write_command(&queued.words, &mut input);
        }
        let mut next = Handover {
            session: Some(SavedSession::of(&self.dispatcher.session, &self.dispatcher.gateway).to_bytes()),
            subscriptions: handover::subscriptions(&self.dispatcher.session),
            queued: input.len(),
            input,
            front_since: Some(Instant::now()),
            ..Handover::default()
        };
        let Moving { taken_back, exposures, exposure, arrived_with, .. } = &self.moving;
        let scanned = taken_back.iter().chain(self.held.as_ref().map(|held| &held.words));
        let has_doubt = !exposures.is_empty() || self.held.is_some() && exposure.is_some();
        match arrived_with.as_ref().filter(|_| has_doubt) {
            Some(earlier) => next.carry_over_doubtful(earlier, scanned.count(), exposures.len()),
            None => scanned.for_each(|words| write_command(words, &mut next.input)),
        }
        self.scanner.write_unfinished(&mut next.input);
        next.input.extend_from_slice(&self.input);
        next
    }

    /// Returns whether the client still wants the commands that wait to start. While that is unknown, none may start.
    /// If it has given them up, they are dropped: see [`tercet_session::abandonment`].
    pub(super) fn is_input_wanted(&mut self, cx: &mut Context<'_>) -> bool {
        if self.input_state != Input::Open || self.has_follower() {
            return true;
        }
        match &self.held {
            Some(held) if held.awaits_shard => self.stream.note_failover(),
            // Empty lines belong to no command.
            None if self.input.is_empty() && self.scanner.is_between_commands() => self.unstarted_bytes = 0,
            _ => {}
        }
        let polled = self.stream.poll_may_start(cx, self.unstarted_bytes);
        if let Poll::Ready(Err(_)) = polled {
            let is_doubtful = self.moving.exposure.is_some() || !self.moving.exposures.is_empty();
            let error = if is_doubtful { Exposure::uncertain() } else { CommandError::text(GIVEN_UP) };
            self.refuse_input(error, Input::Closed);
        }
        polled == Poll::Ready(Ok(()))
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.moving.is_movable && self.dispatcher.gateway.failover.is_leaving()
            || self.moving.taken_back.is_some()
    }

    /// Takes one step towards leaving a gateway that is going out of service: interrupts a blocked
    /// command, waits for the replies, and then sends the remaining pushes. Returns the
    /// connection's end once it can move or must be killed.
    pub(super) fn leave(&mut self) -> Option<End> {
        if self.dispatcher.session.download.is_some() {
            return Some(End::Killed);
        }
        if !self.dispatcher.pipeline.is_empty() || self.long_reply.is_some() {
            self.registration.client.unblock(Unblock::Moving);
            return None;
        }
        self.registration.client.is_settled.store(true, Ordering::Release);
        // Subscribers stay until the others have finished, which may still publish.
        if !(self.moving.is_movable
            && self.dispatcher.gateway.failover.has_left()
            && self.input_state == Input::Open)
        {
            return None;
        }
        while !self.registration.client.inbox.is_empty() {
            let mut pushes = BytesMut::new();
            self.pusher.send(&self.dispatcher.session, false, &mut pushes);
            self.output.buf.unsplit(pushes);
        }
        self.mark_resume_point(true);
        Some(End::Moved)
    }

    /// Keeps a command for the next gateway if it has failed without effect and nothing was
    /// started after it. Returns whether it did.
    pub(super) fn take_back(&mut self, call: &Call, answer: &Result<Reply, Failure>) -> bool {
        let blocked = self.dispatcher.session.blocked.take_if(|_| call.disposition == Disposition::Waited);
        if let Some(relay) = self.moving.relay.as_mut().filter(|_| blocked.is_some()) {
            // The saved session gains an interrupted wait, or may lose one.
            relay.progress.session_changed();
        }
        if !answer.as_ref().is_err_and(Failure::is_unserved) {
            return false;
        }
        // EXEC cannot run again, because it has used up its queue.
        let is_whole = call.entry.is_some_and(|entry| !entry.is(Property::RunsQueue));
        let is_repeatable =
            call.disposition == Disposition::Waited || call.disposition == Disposition::Ran && is_whole;
        if !(is_repeatable
            && self.is_leaving()
            && self.dispatcher.pipeline.is_empty()
            && self.input_state == Input::Open)
        {
            return false;
        }
        let Some(words) = call.words.whole() else { return false };
        if self.dispatcher.session.reply_mode == ReplyMode::Skip {
            self.dispatcher.session.reply_mode = ReplyMode::SkipNext;
        }
        self.moving.taken_back = Some(words.to_vec());
        self.dispatcher.session.interrupted = blocked.map(|blocked| blocked.interrupt(Instant::now()));
        true
    }

    /// Records that a command has been scanned, and takes its exposure. Returns its words for
    /// execution, or `None` if an earlier frontend had answered QUEUED and it only had to be queued
    /// again.
    pub(super) fn scanned(&mut self, words: Vec<Bytes>) -> Option<Vec<Bytes>> {
        if let Some(relay) = &mut self.moving.relay {
            relay.progress.scanned(self.input.len());
        }
        self.moving.exposure = self.moving.exposures.pop_front();
        self.moving.arrived_with.take_if(|_| self.moving.exposure.is_none());
        if !matches!(self.moving.exposure, Some((Exposure::Queued, _))) {
            return Some(words);
        }
        let entry = self.dispatcher.gateway.table().resolve(&words).ok();
        let queues = entry.is_some_and(|entry| self.dispatcher.session.queues(entry));
        match (&mut self.dispatcher.session.multi, entry) {
            (Some(queue), Some(entry)) if queues => queue.push(entry, words),
            (Some(queue), None) => queue.is_broken = true,
            _ => {}
        }
        if let Some(relay) = &mut self.moving.relay {
            relay.progress.answered();
        }
        None
    }

    /// Notes that the command which was scanned last has entered the pipeline.
    pub(super) fn started(&mut self) {
        if let Some(relay) = &mut self.moving.relay {
            relay.progress.started(&self.dispatcher.session);
        }
    }

    /// Advances the resume point of a relayed connection. Must be called whenever replies or pushes
    /// were added to the output. `has_pushed_all` says that no push is left that could be the
    /// answer to a command.
    pub(super) fn mark_resume_point(&mut self, has_pushed_all: bool) {
        let Some(Relay { progress, .. }) = self.moving.relay.as_deref_mut() else { return };
        if self.input_state != Input::Open || self.dispatcher.session.download.is_some() {
            return;
        }
        if self.input.is_empty() && self.scanner.is_between_commands() {
            progress.scanned_all();
        }
        progress.follow_login(&self.dispatcher.session, &self.dispatcher.gateway);
        if progress.is_dirty() && has_pushed_all && self.dispatcher.pipeline.is_empty() {
            progress.save(&self.dispatcher.session, &self.dispatcher.gateway);
        }
        if let Some(blocked) = &self.dispatcher.session.blocked {
            progress.follow_wait(blocked);
        }
        // The saved session still holds for the replies before that of the command which changes it.
        if !progress.is_dirty() || !self.dispatcher.pipeline.is_empty() {
            progress.mark(self.output.len());
        }
    }

    pub(super) fn awaits_resume_point(&self) -> bool {
        self.moving.relay.as_ref().is_some_and(|relay| relay.progress.is_dirty())
    }

    pub(super) fn relay_written(&mut self, bytes: usize) {
        if let Some(relay) = &mut self.moving.relay {
            (relay.send)(&mut self.stream, relay.progress.wrote(bytes));
        }
    }
}
