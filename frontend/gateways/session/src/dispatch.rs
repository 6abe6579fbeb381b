//! The one way from a client's words to their reply.
//!
//! A command is looked up, checked against the user's permissions and the state of the server, and
//! then queued for EXEC or started. One that cannot start yet is given back to the gateway, which
//! offers it again when its task is woken or [`Command::retry_at`] has passed.

mod stages;
mod stall;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use tercet_admission::{Share, Turn, Turns};
use tercet_commands::{Args, Awaited, CommandError, Flag, Property, Reply, Wait, wrong_arity};
use tercet_common::UnixMillis;
use tercet_common::memory::OUT_OF_MEMORY;
use tercet_coordinator::receipts::CommandId;
use tercet_coordinator::{Coordinator, OpError};
use tercet_hub::Caller;
use tercet_hub::ledger::{Holding, Kind};
use tercet_proto::trace;
use tercet_runner::{Failure, Pending};
use tercet_scheduler::Scheduler;
use tercet_table::{Entry, Overlap, Run};
use tokio_util::task::AbortOnDropHandle;

use self::stages::{Admitted, Attempt, Stop};
use super::access::guard;
use super::blocked::Blocked;
use super::command::SessionContext;
use super::command::pubsub::end_shard_subscription;
use super::command::table::session_handler;
use super::confirmation::Confirmation;
use super::failover::HOLD;
use super::gateway::{Gateway, size_limits, unix_seconds};
use super::monitor;
use super::pipeline::{Call, Disposition, Footprint, Pipeline, Slot};
use super::routing::following::Restart;
use super::routing::{Routing, Search, ShardHold};
use super::slowlog::Words;
use super::state::Session;
use super::stats::CommandResult;

/// The size of a command's arguments, in bytes, above which it runs on a thread of its own.
const INLINE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The memory for each key of a blocked command beside its word, in bytes: its places in the call, in the waiting
/// client and in the key's line. A reader of streams also keeps the key with its position.
const BLOCKED_KEY_BYTES: usize = 144;
const BLOCKED_STREAM_BYTES: usize = 256;

/// How long a subscription waits for a cluster that cannot serve it, unless `slow-timeout` is shorter.
const SUBSCRIPTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a subscription that waits for the cluster is tried again.
const SUBSCRIPTION_RETRY: Duration = Duration::from_millis(50);

/// A command that has not started yet.
#[derive(Default)]
pub struct Command {
    /// The command's name, followed by its arguments. Never empty.
    pub words: Vec<Bytes>,
    /// How the command may overlap with others in the pipeline, cached once it has been computed.
    footprint: Option<Footprint>,
    /// The time at which the gateway must offer this command again, even without a wake-up.
    pub retry_at: Option<Instant>,
    /// The size of the command in bytes while it waits for its turn or for memory, and otherwise 0.
    pub waiting_bytes: usize,
    /// Whether the command waits for a frontend to take its shard over.
    pub awaits_shard: bool,
    waiting: Waiting,
    /// When the command was first ready to start, apart from the stages.
    waiting_since: Option<Instant>,
    /// When the cluster first failed to serve the command. Set only for a subscription.
    first_failed_at: Option<Instant>,
    /// The size in bytes of a value that belongs to the command but is not among its words, such as
    /// an HTTP body.
    pub(super) value_bytes: usize,
    /// An estimate of how many further commands of the same client wait behind this one.
    pub behind: usize,
    /// Whether other commands of the same client were in flight before this one or waiting behind
    /// it. More are likely to follow then.
    is_pipelined: bool,
    /// The admission turn that the command has been granted, kept while it waits for memory.
    turn: Option<Arc<Turn>>,
    search: Search,
    confirmation: Confirmation,
}

/// What a command keeps from one try to the next, for as long as it waits for memory or eviction.
#[derive(Default)]
struct Waiting {
    /// The time at which the command is answered BUSY.
    deadline: Option<Instant>,
    /// The command's place in the line of large writes. It is a task, so that the line moves although the gateway is
    /// slow to offer the command again.
    place: Option<AbortOnDropHandle<Holding>>,
}

impl Command {
    pub fn new(words: Vec<Bytes>) -> Self {
        Self { words, ..Self::default() }
    }

    /// Ends the command's wait, and gives up its place in a line. A gateway calls this while it cannot offer the command.
    pub fn stop_waiting(&mut self) {
        self.resume();
    }

    /// Clears the command's waiting state. Returns the part that applies again if it goes on waiting for memory.
    fn resume(&mut self) -> Waiting {
        (self.retry_at, self.waiting_bytes, self.awaits_shard) = (None, 0, false);
        std::mem::take(&mut self.waiting)
    }
}

/// The handling of a command that a lost frontend may already have run.
pub enum Replay {
    /// The command does not run again, and gets this answer.
    Answer(Result<Reply, CommandError>),
    Repeat {
        /// Whether a later command of the same client has taken effect at the lost frontend.
        is_passed: bool,
        /// The error to give if the command cannot be queued for EXEC, since its transaction may
        /// have run.
        if_not_queued: CommandError,
    },
}

/// Lets a gateway follow the dispatch of its commands.
pub trait Hooks {
    /// Returns how to handle the command if it was also sent to a frontend that is lost, and
    /// otherwise `None`.
    fn replay(&self, _: &Session, _: &Entry) -> Option<Replay> {
        None
    }

    /// The id of the command that is about to run, if it needs a receipt.
    fn id(&self, _: &Session, _: &Entry) -> Option<CommandId> {
        None
    }

    /// Whether the client keeps its session after an error, unlike an HTTP request.
    fn is_connection(&self) -> bool {
        false
    }

    /// Whether a command that waits goes on at the next gateway.
    fn is_movable(&self) -> bool {
        false
    }

    /// Whether the client is connected to a standby.
    fn is_relayed(&self) -> bool {
        false
    }

    fn before_run(&mut self, _: &Session, _: &Entry, _words: &[Bytes]) {}

    fn rejected(&mut self) {}
}

impl Hooks for () {}

/// The hooks of a session that runs a single command: they only supply that command's id for its
/// receipt.
impl Hooks for Option<CommandId> {
    fn id(&self, _: &Session, _: &Entry) -> Option<CommandId> {
        self.clone()
    }
}

/// Runs one client's commands. Their answers are taken from `pipeline` and passed to
/// [`Self::finish`].
pub struct Dispatcher {
    pub gateway: Arc<Gateway>,
    pub session: Session,
    pub pipeline: Pipeline,
    /// When the latest command was started, queued or refused.
    pub started_at: Instant,
    turns: Turns,
    pub routing: Routing,
    share: Share,
    /// Whether the gateway has already reserved the commands' memory while it received them, so
    /// that the dispatcher need not.
    pub(super) is_memory_reserved: bool,
    /// Whether a command has waited too long in a stall, and the client had sent further ones with it.
    is_pipeline_late: bool,
}

/// The permission for a gateway to do a command's work itself, after the dispatcher's checks. The
/// command counts as in flight until this is dropped.
pub struct Permit {
    pub coordinator: Coordinator,
    room: Option<Holding>,
    _hold: Option<ShardHold>,
    _share: Share,
    _turn: Option<Arc<Turn>>,
    _timer: Option<DelayTimer>,
}

impl Permit {
    /// Awaits the command's write. A large one keeps its room until it has ended, even if this future is dropped.
    pub async fn write<T: Send + 'static, E: From<OpError> + Send + 'static>(
        &mut self,
        write: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<T, E> {
        let Some(room) = self.room.take() else { return write.await };
        tokio::spawn(write.inspect(move |_| drop(room))).await.unwrap_or(Err(OpError::Uncertain.into()))
    }
}

/// Tells the scheduler, when it is dropped, the delay of an interactive request that began at this time.
struct DelayTimer(Scheduler, &'static Entry, Instant);

impl Drop for DelayTimer {
    fn drop(&mut self) {
        report_delay(&self.0, self.1, self.2.elapsed());
    }
}

/// Tells the scheduler the delay of an interactive command. A script or transaction counts as a write.
fn report_delay(scheduler: &Scheduler, entry: &Entry, delay: Duration) {
    if entry.has(Flag::ReadOnly) { scheduler.answered_read(delay) } else { scheduler.answered(delay) }
}

impl Dispatcher {
    pub fn new(gateway: Arc<Gateway>, session: Session) -> Self {
        let pipeline = Pipeline::new(gateway.config.pipeline_max);
        Self {
            gateway,
            session,
            pipeline,
            started_at: Instant::now(),
            turns: Turns::default(),
            routing: Routing::new(),
            share: Share::default(),
            is_memory_reserved: false,
            is_pipeline_late: false,
        }
    }

    /// Puts a command into the pipeline, or gives it back if it must wait.
    pub fn start(
        &mut self,
        mut command: Command,
        hooks: &mut impl Hooks,
        cx: &mut Context<'_>,
    ) -> Option<Command> {
        let waited = command.resume();
        command.is_pipelined |= command.behind > 0 || !self.pipeline.is_empty();
        // Not even a refusal may follow a barrier early: the barrier may answer with a push, or be
        // taken back.
        if !self.pipeline.has_capacity() || self.pipeline.has_barrier() {
            return Some(command);
        }
        let now = Instant::now();
        if self.gateway.failover.holds(now) {
            return Some(Command { retry_at: Some(now + HOLD), ..command });
        }
        let entry = match self.gateway.table.resolve(&command.words) {
            Ok(entry) => entry,
            Err(error) => {
                // An EXEC with arguments still ends its transaction.
                let error = match self.gateway.table.find(&command.words[0]) {
                    Some(named) => self.session.refuse(named, error),
                    None => error,
                };
                self.reject(None, hooks, error);
                return None;
            }
        };
        let replay = hooks.replay(&self.session, entry);
        let attempt = Attempt { entry, command: &mut command, replay: replay.as_ref(), waited, now };
        match self.decide(attempt, hooks, cx) {
            Ok(admitted) => {
                hooks.before_run(&self.session, entry, &command.words);
                self.session.sequence.id = hooks.id(&self.session, entry);
                self.session.sequence.is_pipelined = command.is_pipelined;
                self.launch(entry, command, admitted, now);
            }
            Err(Stop::Wait) => return Some(command),
            Err(Stop::Queue) => self.queue(entry, command.words, now),
            Err(Stop::Answer(reply)) => {
                hooks.before_run(&self.session, entry, &command.words);
                self.session.distrust_reads(&self.gateway);
                self.answer(Some(entry), now, Disposition::Ran, Ok(Pending::Ready(reply)));
            }
            Err(Stop::Refuse(error))
                if hooks.is_connection()
                    && self.session.multi.is_none()
                    && loses_subscription(entry, &error) =>
            {
                let timeout = SUBSCRIPTION_TIMEOUT.min(self.gateway.config.slow_timeout);
                let deadline = *command.first_failed_at.get_or_insert(now) + timeout;
                // A command that has found no shard has already waited for one.
                if now < deadline && matches!(error, Failure::Op(_)) {
                    return Some(Command { retry_at: Some(now + SUBSCRIPTION_RETRY), ..command });
                }
                self.session.close = true;
                self.reject(Some(entry), hooks, error);
            }
            Err(Stop::Refuse(error)) => match replay {
                Some(Replay::Repeat { if_not_queued, .. }) if self.session.queues(entry) => {
                    self.reject(Some(entry), hooks, if_not_queued)
                }
                _ => self.reject(Some(entry), hooks, error),
            },
        }
        None
    }

    /// Takes a command through the same checks as [`Self::start`], without running it.
    pub(super) fn poll_permit(
        &mut self,
        entry: &'static Entry,
        command: &mut Command,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Permit, Failure>> {
        let (waited, now) = (command.resume(), Instant::now());
        let keys = entry.key_places(command.words.len()).count();
        let attempt = Attempt { entry, command, replay: None, waited, now };
        let admitted = match self.decide(attempt, &(), cx) {
            Ok(admitted) => admitted,
            Err(Stop::Refuse(error)) => return Poll::Ready(Err(error)),
            Err(Stop::Wait | Stop::Queue | Stop::Answer(_)) => return Poll::Pending,
        };
        Poll::Ready(Ok(Permit {
            coordinator: coordinator_of(&self.gateway, admitted.hold.as_ref()).clone(),
            room: admitted.room,
            _share: std::mem::take(&mut self.share),
            _turn: admitted.turn,
            _hold: admitted.hold,
            _timer: self
                .is_interactive(entry, keys, now)
                .then(|| DelayTimer(self.gateway.hub().scheduler().clone(), entry, now)),
        }))
    }

    /// Ends the client's subscriptions to shard channels that have gone to another frontend. Must
    /// be called whenever the client is woken.
    pub fn follow_channels(&mut self) {
        if !self.session.is_subscribed {
            return;
        }
        for name in self.routing.departed_channels(&self.gateway, &self.session) {
            end_shard_subscription(self.gateway.hub(), &self.session.client.inbox, name);
            self.session.is_subscribed = self.session.client.is_subscribed();
        }
    }

    /// Starts the commands that were gathered to run together, and pauses the client's admission
    /// turns. The gateway must call this when it has started all the commands that it can for the
    /// moment, before it waits.
    pub fn pause(&mut self) {
        if self.session.sequence.has_gathered() {
            let _metered = self.pipeline.meter.enter();
            self.session.sequence.start_gathered();
        }
        self.turns.pause();
    }

    /// Reports the size of a reply in bytes, by which the pipeline's window and the client's
    /// admission turns are adjusted.
    pub fn replied(&mut self, bytes: usize) {
        self.pipeline.replied(bytes);
        self.turns.replied(bytes);
    }

    /// Reports that input has arrived, by whose timing admission recognizes a multiplexed connection. `has_held` says
    /// that an earlier command has yet to start.
    pub fn received(&mut self, has_held: bool) {
        self.turns.received(has_held || !self.pipeline.is_empty(), tokio::time::Instant::now().into_std());
    }

    /// Reports that the time of the next input will not show an independent caller: the client has been sent something
    /// to which it may react, or the gateway has stopped reading.
    pub fn discount_next_input(&mut self) {
        self.turns.discount_next_input();
    }

    /// Whether the client's next command waits for a turn in admission.
    pub fn awaits_turn(&self) -> bool {
        self.turns.is_waiting()
    }

    /// Shrinks this client's reservations in the gateway's budgets for memory and for commands to what its pipeline
    /// still needs. A blocked command counts in the ledger instead, or it could keep out the write that it waits for.
    fn release(&mut self) {
        let bytes = if self.pipeline.is_blocked() { 0 } else { self.pipeline.bytes() };
        self.share.shrink(self.pipeline.len(), bytes);
    }

    fn launch(
        &mut self,
        entry: &'static Entry,
        Command { mut words, behind, waiting_since, .. }: Command,
        Admitted { turn, footprint, weight, room, hold }: Admitted,
        now: Instant,
    ) {
        let _metered = self.pipeline.meter.enter();
        self.started_at = now;
        self.session.client.started(entry.id, now);
        let writes = self.session.writes(entry);
        if entry.is(Property::ShowsBuffers) {
            self.session.client.buffers.lock().arguments = weight;
        }
        monitor::show(&self.gateway, &self.session, entry, &words);

        let kept = if let Some(redacted) = tercet_table::redacted(entry, &words) {
            Words::of_redacted(&redacted, &words)
        } else if let Some(queue) = self.session.queue_of(entry) {
            Words::of_transaction(queue)
        } else if entry.has(Flag::Blocking) {
            Words::all(&words)
        } else {
            Words::of(&words)
        };
        let mut keys = entry.key_places(words.len()).count();
        let blocking_words = if entry.has(Flag::Blocking) { words.clone() } else { Vec::new() };
        words.drain(..entry.words);
        self.session.reply_mode.next_command();
        let caller = self.session.caller(entry);
        let is_conditional =
            hold.is_some() && entry.is(Property::RunsQueue) && self.session.watching.is_active();
        let coordinator = coordinator_of(&self.gateway, hold.as_ref());
        let handle = (caller != Caller::default()).then(|| coordinator.clone().for_caller(caller));
        let coordinator = handle.as_ref().unwrap_or(coordinator);
        let args = Args::new(entry.name, self.session.database(), words, UnixMillis::now)
            .within(tercet_runner::limits(coordinator))
            .in_resp3(self.session.is_resp3());
        let mut disposition = Disposition::Ran;
        let traced = self
            .gateway
            .config
            .trace_sample
            .and_then(|share| trace::Command::sample(share, entry.name, None));
        let may_squash = is_squashable(entry) && self.turns.is_cheap() && traced.is_none();
        let may_gather = may_squash && (behind > 0 || self.session.sequence.has_gathered());
        let may_share = may_squash
            && !self.session.sequence.is_pipelined
            && handle.is_none()
            && self.gateway.budgets.in_flight() > self.gateway.config.sharing_commands_min;
        if !may_gather && !entry.is(Property::SetsReplyMode) {
            self.session.sequence.start_gathered();
        }
        let _entered = traced.as_ref().map(trace::Command::enter);
        let mut restart = None;
        let mut answer = match entry.spec.run {
            Some(Run::Call(parse)) => parse(args).and_then(|mut call| {
                keys = call.keys.len();
                call.is_slow |= weight > INLINE_BYTES_MAX;
                if let Some(wait) = call.wait.take() {
                    let memory = hold_blocked(&self.gateway, weight, &wait)?;
                    let (place, command) = ((coordinator, hold.as_ref()), (entry, blocking_words));
                    let (pending, again) = block(&mut self.session, place, command, (call, *wait), now);
                    (disposition, restart) = (Disposition::Waited, again);
                    return Ok(Pending::later(pending.inspect(move |_| drop(memory))));
                }
                if is_squashable(entry) {
                    match self.session.sequence.try_in_cache(coordinator, call) {
                        ControlFlow::Break(pending) => return Ok(pending),
                        ControlFlow::Continue(unstarted) => call = unstarted,
                    }
                }
                let sequence = &mut self.session.sequence;
                if may_gather {
                    sequence.gather(coordinator, call, weight, size_limits(&self.gateway.config))
                } else if may_share {
                    sequence.share(&self.gateway.lone_writes, coordinator, call, weight)
                } else {
                    sequence.start(coordinator, call)
                }
            }),
            Some(Run::Data(run)) => run(coordinator, args),
            Some(Run::Listing(run)) => run(coordinator, self.session.viewer().within(args.database()), args),
            Some(Run::Session) => {
                if entry.is(Property::WaitsForReplicas) {
                    disposition = Disposition::Waited;
                }
                let (gateway, session) = (&self.gateway, &mut self.session);
                session_handler(entry)(
                    &mut SessionContext { gateway, session, may_wait: true, coordinator },
                    args,
                )
            }
            None => Err(wrong_arity(entry.name)),
        };
        let holds_up = answer.as_ref().is_ok_and(|pending| self.session.sequence.is_held_up_by(pending));
        let squashed_time =
            answer.as_ref().ok().and_then(|pending| self.session.sequence.squashed_time(pending));
        let footprint = if holds_up { Footprint::Barrier } else { footprint };
        if let Some(room) = room {
            // The room is free once the write has ended, whether its client is slow to read or has left.
            answer = answer.map(|pending| match pending {
                Pending::Ready(_) => pending,
                _ => tercet_runner::atomic::start(pending.inspect(move |_| drop(room))),
            });
        }
        if let Some(hold) = hold {
            answer = answer.map(|pending| match restart {
                Some(restart) => hold.while_blocked(pending, restart, self.gateway.clone()),
                None => hold.until_answered(&self.session, entry, is_conditional, pending),
            });
        }
        if let Some(command) = traced {
            answer = Ok(super::traced::follow(command, &self.session, answer));
        }
        let muted = self.session.end_command(Some(entry));
        let call = Call { entry: Some(entry), started_at: now, words: kept, keys, disposition, muted };
        self.pipeline.push(Slot {
            call,
            answer: answer.map_err(Failure::from),
            footprint,
            weight,
            writes,
            waiting_since: waiting_since.unwrap_or(now),
            turn,
        });
        if disposition == Disposition::Waited {
            self.release();
        }
        if uses_data(entry) {
            self.turns.computed(squashed_time.unwrap_or_else(|| now.elapsed()));
        }
    }

    /// Adds a command to the session's MULTI queue, and answers it with QUEUED.
    fn queue(&mut self, entry: &'static Entry, words: Vec<Bytes>, now: Instant) {
        self.session.client.started(entry.id, now);
        if let Some(queue) = &mut self.session.multi {
            queue.push(entry, words);
        }
        let queued = Pending::Ready(Reply::Simple("QUEUED".into()));
        self.answer(Some(entry), now, Disposition::Queued, Ok(queued));
    }

    pub fn reject(
        &mut self,
        entry: Option<&'static Entry>,
        hooks: &mut impl Hooks,
        error: impl Into<Failure>,
    ) {
        if let Some(queue) = &mut self.session.multi {
            queue.is_broken = true;
        }
        hooks.rejected();
        self.answer(entry, Instant::now(), Disposition::Rejected, Err(error.into()));
    }

    /// Queues the reply of a command that does not run.
    fn answer(
        &mut self,
        entry: Option<&'static Entry>,
        now: Instant,
        disposition: Disposition,
        answer: Result<Pending, Failure>,
    ) {
        self.started_at = now;
        self.session.reply_mode.next_command();
        let muted = self.session.end_command(entry);
        let call = Call { entry, started_at: now, words: Words::default(), keys: 0, disposition, muted };
        let footprint = Footprint::Named;
        self.pipeline.push(Slot {
            call,
            answer,
            footprint,
            weight: 0,
            writes: false,
            waiting_since: now,
            turn: None,
        });
    }

    /// Counts a command that has left the pipeline, and takes back the SELECT of an EXEC that has failed. The EXEC
    /// cannot do that itself: in a stall it ends long after its client has been answered.
    pub fn finish(&mut self, call: &Call, answer: &Result<Reply, Failure>) {
        self.release();
        if let Some(database) = self.session.database_before_exec.take()
            && !matches!(answer, Ok(Reply::Array(_)))
        {
            self.session.select(database);
        }
        // A read that was merely too slow gets the same error, and more work would not help it.
        if let Err(Failure::Op(error @ (OpError::NoQuorum { .. } | OpError::ReadUnavailable))) = answer
            && (*error != OpError::ReadUnavailable
                || call.started_at.elapsed() < self.gateway.config.slow_timeout)
        {
            self.gateway.admission.open();
        }
        let took = match call.disposition {
            Disposition::Waited => {
                self.session.client.was_active(Instant::now());
                Duration::ZERO
            }
            _ => call.started_at.elapsed(),
        };
        let (thread_time, written_bytes) =
            (self.pipeline.meter.take(), self.session.sequence.take_written_bytes());
        self.turns.finished(thread_time, written_bytes, call.started_at + took);
        if call.disposition == Disposition::Ran
            && !matches!(answer, Err(Failure::Op(_)))
            && let Some(entry) = call.entry
            && self.is_interactive(entry, call.keys, call.started_at)
        {
            report_delay(self.gateway.hub().scheduler(), entry, took);
        }
        match answer {
            _ if call.disposition == Disposition::Queued => {}
            Ok(reply) => self.count(call, reply, took),
            Err(failure) => self.count(call, &Reply::Error(failure.line()), took),
        }
    }

    /// Whether the delay of a command with this many keys steers the scheduler. Commands over all keys, such as SCAN, take
    /// long by themselves, and those of a cache are quick however busy the workers are.
    fn is_interactive(&self, entry: &Entry, keys: usize, started_at: Instant) -> bool {
        uses_data(entry)
            && !self.session.is_in_cache()
            && (keys > 0 || !entry.is_data())
            && self.turns.is_interactive(started_at)
    }

    fn count(&self, call: &Call, reply: &Reply, took: Duration) {
        let outcome = match reply {
            Reply::Error(line) if call.disposition == Disposition::Rejected => CommandResult::Rejected(line),
            Reply::Error(line) => CommandResult::Failed(line),
            _ => CommandResult::Ok,
        };
        let decisive = match reply {
            Reply::Array(each) if call.runs_queue() => each.iter().find(|it| matches!(it, Reply::Error(_))),
            _ => Some(reply),
        };
        match decisive {
            Some(Reply::Error(line)) => self.gateway.stats.replies.error(line),
            _ => self.gateway.stats.replies.served(),
        }
        self.gateway.stats.record(call.entry.map(|e| (e.id, e.name)), took, outcome);
        if let (Some(entry), CommandResult::Ok) = (call.entry, outcome) {
            self.gateway.stats.count_lookups(entry, reply, call.keys);
        }
        if call.disposition != Disposition::Rejected {
            self.note_slowness(call, reply, took);
        }
    }

    fn note_slowness(&self, call: &Call, reply: &Reply, took: Duration) {
        let gateway = &self.gateway;
        if gateway.stats.latency.threshold_ms() > 0 {
            let fast = call.entry.is_some_and(|entry| entry.has(Flag::Fast));
            gateway.stats.latency.record(if fast { "fast-command" } else { "command" }, took, unix_seconds());
        }
        if gateway.stats.slowlog.is_slow(took) {
            let name = self.session.client.labels.lock().name.clone();
            // As in Redis, a transaction is logged as its commands. They share its time.
            let (commands, took) = match (call.runs_queue(), reply) {
                (false, _) => (std::slice::from_ref(&call.words), took),
                (true, Reply::Array(replies)) => (&*call.words.queued, took / replies.len().max(1) as u32),
                (true, _) => return,
            };
            for words in commands.iter().filter(|_| gateway.stats.slowlog.is_slow(took)) {
                gateway.stats.slowlog.push(
                    took,
                    words,
                    self.session.client.peer.address().to_owned(),
                    name.clone(),
                );
            }
        }
    }
}

/// Whether a subscription is refused for a reason that will pass. Libraries subscribe once on each new
/// connection, and some ignore an error, so their connection must not outlive such a refusal.
fn loses_subscription(entry: &Entry, error: &Failure) -> bool {
    entry.subscribes() && matches!(error, Failure::Op(_) | Failure::Command(CommandError::ClusterDown(_)))
}

/// Whether the command is a call that names all its keys and never blocks.
fn is_squashable(entry: &Entry) -> bool {
    entry.is_data() && matches!(entry.overlap, Overlap::OneKey | Overlap::Independent)
}

fn coordinator_of<'a>(gateway: &'a Gateway, hold: Option<&'a ShardHold>) -> &'a Coordinator {
    hold.map_or(&gateway.coordinator, |hold| hold.guard.coordinator())
}

/// Gets the memory that a command takes while it is blocked. `weight` is that of its words.
fn hold_blocked(gateway: &Gateway, weight: usize, wait: &Wait) -> Result<Holding, CommandError> {
    let is_pop = matches!(wait.awaited, Awaited::Items | Awaited::Members);
    let bytes = weight + wait.keys * if is_pop { BLOCKED_KEY_BYTES } else { BLOCKED_STREAM_BYTES };
    gateway.hub().ledger().open(Kind::Lasting, bytes).map_err(|_| CommandError::text(OUT_OF_MEMORY))
}

/// Starts a call that may block. In a sharded cluster it also returns the means to start the call
/// again, in case its shard leaves.
fn block(
    session: &mut Session,
    (coordinator, hold): (&Coordinator, Option<&ShardHold>),
    (entry, words): (&'static Entry, Vec<Bytes>),
    (call, mut wait): (tercet_commands::Call, Wait),
    now: Instant,
) -> (Pending, Option<Restart>) {
    let blocked = session.blocked.insert(Blocked::begin(&mut wait, session.interrupted.take(), now));
    let (account, client) = (session.account.clone(), session.client.clone());
    let id = session.sequence.id.take().filter(|id| id.key().is_some());
    let (Some(hold), Some(Run::Call(parse))) = (hold, entry.spec.run) else {
        let call = guard(account, entry, words, call);
        return (tercet_runner::blocking::start(coordinator, call, id, wait, client.unblocked()), None);
    };
    let (blocked, call) = (blocked.clone(), guard(account.clone(), entry, words.clone(), call));
    let pending =
        tercet_runner::blocking::start(coordinator, call, id.clone(), wait, hold.unblocked(client.clone()));
    let args = Args::new(entry.name, session.database(), words[entry.words..].to_vec(), UnixMillis::now)
        .within(tercet_runner::limits(coordinator))
        .in_resp3(session.is_resp3());
    let parse = Box::new(move || Ok(guard(account.clone(), entry, words.clone(), parse(args.clone())?)));
    (pending, Some(Restart { parse, blocked, id, client, caller: coordinator.hub().caller() }))
}

/// Returns whether a command works on keys, and so has to wait for its admission turn and for the
/// budgets. Other commands skip both, because operators need PING, INFO and CLIENT KILL most under
/// overload.
fn uses_data(entry: &Entry) -> bool {
    entry.is_data() || entry.has(Flag::NoMandatoryKeys) || entry.is(Property::RunsQueue)
}
