//! The stages that a command passes before it runs. [`Dispatcher::decide`] lists them.
//!
//! A command that has had to wait begins at the first stage again, since anything may have changed.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use tercet_admission::{Demand, Need, Turn, Turns};
use tercet_commands::{CommandError, Flag, Property, Reply};
use tercet_coordinator::memory_line::LARGE_WRITE_BYTES;
use tercet_coordinator::{Busy, OpError};
use tercet_hub::ledger::Holding;
use tercet_runner::Failure;
use tercet_table::{Entry, unknown_command};
use tokio_util::task::AbortOnDropHandle;

use super::{Command, Dispatcher, Hooks, Replay, Waiting, uses_data};
use crate::freshness::{Cached, uses_functions};
use crate::gateway::Gateway;
use crate::pipeline::Footprint;
use crate::routing::{Route, ShardHold, Spread};
use crate::state::commands_of;

/// How often a command that waits for a budget or for background work tries again.
const BUDGET_RETRY: Duration = Duration::from_millis(10);

/// One try to start a command.
pub(super) struct Attempt<'a> {
    pub(super) entry: &'static Entry,
    pub(super) command: &'a mut Command,
    pub(super) replay: Option<&'a Replay>,
    /// The command's earlier wait, as returned by [`Command::resume`].
    pub(super) waited: Waiting,
    pub(super) now: Instant,
}

/// Why a stage does not pass a command on.
pub(super) enum Stop {
    Wait,
    /// The command is queued in MULTI, to run at EXEC.
    Queue,
    /// The command has already run at another frontend, and this is its reply.
    Answer(Reply),
    Refuse(Failure),
}

impl<E: Into<Failure>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Refuse(error.into())
    }
}

/// The resources that were granted to a command.
pub(super) struct Admitted {
    pub(super) turn: Option<Arc<Turn>>,
    pub(super) footprint: Footprint,
    pub(super) weight: usize,
    /// The room of a large write in the ledger.
    pub(super) room: Option<Holding>,
    pub(super) hold: Option<ShardHold>,
}

impl Dispatcher {
    /// Passes a command through all stages, and returns the resources that it was granted, or why it cannot start.
    /// The order of the stages decides which of several errors a client gets. They are inlined, because every
    /// command passes all of them.
    pub(super) fn decide(
        &mut self,
        mut attempt: Attempt<'_>,
        hooks: &impl Hooks,
        cx: &mut Context<'_>,
    ) -> Result<Admitted, Stop> {
        let attempt = &mut attempt;
        self.session.client.set_paused(false);

        self.check_port(attempt)?;
        self.check_replay(attempt)?;
        // A cache needs no disks, no room in the database and no turn at the workers.
        let is_durable = !(self.session.is_in_cache() && uses_data(attempt.entry));
        if is_durable {
            self.check_stall(attempt)?;
        }
        self.check_permissions(attempt, cx)?;
        let hold = self.route(attempt, hooks)?;
        self.await_users_and_functions(attempt, hold.as_ref(), cx)?;
        self.check_busy_script(attempt)?;
        self.check_subscribed_mode(attempt)?;
        self.check_role(attempt)?;
        self.await_unpause(attempt)?;
        if is_durable {
            self.await_background_work(attempt)?;
        } else {
            self.check_bulk_load(attempt)?;
        }
        self.queue_in_multi(attempt)?;
        self.fetch_code(attempt, cx)?;
        let weight = self.weigh(attempt);
        let spread = self.await_pipeline(attempt, hold.as_ref(), weight)?;
        if is_durable {
            self.await_turn(attempt, weight, cx)?;
        }
        let room = self.await_budgets(attempt, weight, cx)?;

        self.routing.spread = spread;
        let footprint = attempt.command.footprint.take().expect("the pipeline has admitted it");
        Ok(Admitted { turn: attempt.command.turn.take(), footprint, weight, room, hold })
    }

    #[inline]
    fn check_port(&self, Attempt { entry, command, .. }: &Attempt<'_>) -> Result<(), Stop> {
        match self.session.client.peer.port.offers(entry) {
            true => Ok(()),
            false => Err(unknown_command(&command.words).into()),
        }
    }

    #[inline]
    fn check_replay(&mut self, &Attempt { entry, replay, .. }: &Attempt<'_>) -> Result<(), Stop> {
        match replay {
            Some(Replay::Answer(reply)) => {
                self.session.end_multi(entry);
                Err(Stop::Answer(reply.clone()?))
            }
            // Its EXEC will write nothing, and may repeat a reply that a refusal here would contradict.
            Some(Replay::Repeat { is_passed: true, .. })
                if self.session.queues(entry) && !entry.has(Flag::NoMulti) =>
            {
                Err(Stop::Queue)
            }
            _ => Ok(()),
        }
    }

    #[inline]
    fn check_permissions(&mut self, attempt: &mut Attempt<'_>, cx: &mut Context<'_>) -> Result<(), Stop> {
        let (entry, Command { words, confirmation, .. }) = (attempt.entry, &mut *attempt.command);
        if matches!(attempt.replay, Some(Replay::Repeat { is_passed: true, .. }))
            && entry.is(Property::OpensQueue)
        {
            return Ok(());
        }
        match or_wait(self.session.poll_admit(cx, &self.gateway, (entry, words), confirmation))? {
            Err(error @ Failure::Op(_)) => Err(self.abort(entry, error)),
            admitted => Ok(admitted?),
        }
    }

    /// Finds the command's shard. `None` if it runs on the frontend as a whole.
    #[inline]
    fn route(&mut self, attempt: &mut Attempt<'_>, hooks: &impl Hooks) -> Result<Option<ShardHold>, Stop> {
        let Self { gateway, session, routing, .. } = self;
        let (entry, command) = (attempt.entry, &mut *attempt.command);
        let words = &command.words;
        let route = match gateway.coordinator.shards() {
            Some(shards) => routing.route(shards, session, (entry, words), &mut command.search, attempt.now),
            None => {
                session.check_merge(gateway, (entry, words), hooks.is_relayed()).map(|()| Route::Frontend)
            }
        };
        match route.map_err(|error| self.abort(entry, error))? {
            Route::Frontend => Ok(None),
            Route::Shard(hold) => Ok(Some(hold)),
            Route::Wait { .. } if self.gateway.failover.is_leaving() && !hooks.is_movable() => {
                Err(self.abort(entry, OpError::MOVING))
            }
            Route::Wait { until } => {
                command.awaits_shard = true;
                // The clients of other shards need the turns.
                (command.retry_at, command.turn, self.turns) = (Some(until), None, Turns::default());
                Err(Stop::Wait)
            }
        }
    }

    /// Makes a command wait until the cached users, and the cached functions if it uses any, have been confirmed
    /// since its shard came to this frontend.
    #[inline]
    fn await_users_and_functions(
        &self,
        attempt: &mut Attempt<'_>,
        hold: Option<&ShardHold>,
        cx: &mut Context<'_>,
    ) -> Result<(), Stop> {
        let Some(hold) = hold else { return Ok(()) };
        let Command { words, confirmation, .. } = &mut *attempt.command;
        let functions =
            commands_of(&self.session, attempt.entry, words).any(|(entry, _)| uses_functions(entry));
        for cached in [Cached::Users].into_iter().chain(functions.then_some(Cached::Functions)) {
            or_wait(confirmation.since(cx, &self.gateway, cached, hold.guard.shard.serving_since))?;
        }
        Ok(())
    }

    #[inline]
    fn check_busy_script(&mut self, Attempt { entry, command, .. }: &Attempt<'_>) -> Result<(), Stop> {
        let Self { gateway, session, .. } = self;
        match gateway.scripting.running().busy(|locked| session.meets_script(locked, entry, &command.words)) {
            Some(busy) => Err(session.refuse(entry, busy).into()),
            None => Ok(()),
        }
    }

    #[inline]
    fn check_subscribed_mode(&mut self, Attempt { entry, .. }: &Attempt<'_>) -> Result<(), Stop> {
        let checked = self.session.check_subscribed_mode(entry);
        checked.map_err(|error| self.session.refuse(entry, error).into())
    }

    #[inline]
    fn check_role(&mut self, Attempt { entry, command, .. }: &Attempt<'_>) -> Result<(), Stop> {
        if self.gateway.coordinator.is_read_only() {
            self.session.check_read_only(entry, &command.words)?;
        }
        Ok(())
    }

    #[inline]
    fn await_unpause(&self, Attempt { entry, command, now, .. }: &mut Attempt<'_>) -> Result<(), Stop> {
        let Self { gateway, session, .. } = self;
        let until = gateway.pause.holds(|| session.pauses_with_writes(gateway, entry, &command.words), *now);
        if until.is_none() || entry.is(Property::EndsPause) {
            return Ok(());
        }
        session.client.set_paused(true);
        (command.retry_at, command.waiting_since) = (until, None);
        Err(Stop::Wait)
    }

    /// Makes a write wait while eviction, a vacuum or the indexes are too far behind, and refuses it if there is no room.
    #[inline]
    fn await_background_work(&mut self, attempt: &mut Attempt<'_>) -> Result<(), Stop> {
        let Self { gateway, session, pipeline, .. } = self;
        let (entry, words) = (attempt.entry, &attempt.command.words);
        let mut hold = session.hold_for_room(gateway, entry, words)?;
        if hold.is_none() && gateway.hub().changes().has_indexes() {
            hold = session.hold_for_indexes(gateway, entry, words, pipeline.bytes())?;
        }
        let Some(hold) = hold else { return Ok(()) };
        let cause = gateway.admission.hold(hold);
        Err(self.wait(attempt, cause, self.gateway.config.slow_timeout, Some(BUDGET_RETRY)))
    }

    /// Refuses the write of an import or a restore to a cache. The tool would count the key as saved, if its user may not
    /// ask which databases are caches.
    #[inline]
    fn check_bulk_load(&mut self, &Attempt { entry, .. }: &Attempt<'_>) -> Result<(), Stop> {
        if !self.session.sequence.is_unordered || !self.session.writes(entry) {
            return Ok(());
        }
        let text = format!("ERR database {} is a cache, which saves nothing", self.session.database());
        Err(self.session.refuse(entry, CommandError::text(text)).into())
    }

    #[inline]
    fn queue_in_multi(&self, &Attempt { entry, .. }: &Attempt<'_>) -> Result<(), Stop> {
        match self.session.queues(entry) {
            false => Ok(()),
            true if entry.has(Flag::NoMulti) => {
                Err(CommandError::text("ERR Command not allowed inside a transaction").into())
            }
            true => Err(Stop::Queue),
        }
    }

    /// Makes a command wait until the scripts and functions that it calls are fetched, since they may be stored in
    /// another shard.
    #[inline]
    fn fetch_code(&mut self, attempt: &mut Attempt<'_>, cx: &mut Context<'_>) -> Result<(), Stop> {
        let Self { gateway, session, .. } = self;
        if gateway.coordinator.shards().is_none() {
            return Ok(());
        }
        let (entry, Command { words, search, .. }) = (attempt.entry, &mut *attempt.command);
        or_wait(search.poll_code(cx, gateway, session, (entry, words)))?
            .map_err(|error| self.abort(entry, error))
    }

    /// Returns the memory that the command holds while it runs, in bytes. For an EXEC, that includes the queued
    /// commands.
    #[inline]
    fn weigh(&self, Attempt { entry, command, .. }: &Attempt<'_>) -> usize {
        let words = command.words.iter().map(|word| word.len() + size_of::<Bytes>()).sum::<usize>();
        words + self.session.queued_bytes(entry) + command.value_bytes
    }

    /// Makes a command wait for the client's earlier commands that it may not overlap. Returns the shards of them
    /// all.
    #[inline]
    fn await_pipeline(
        &mut self,
        attempt: &mut Attempt<'_>,
        hold: Option<&ShardHold>,
        weight: usize,
    ) -> Result<Spread, Stop> {
        let Self { session, pipeline, routing, .. } = self;
        let (entry, Command { words, footprint, .. }) = (attempt.entry, &mut *attempt.command);
        let footprint = *footprint.get_or_insert_with(|| pipeline.footprint(session, entry, words));
        let spread = if pipeline.is_empty() { Spread::Nowhere } else { routing.spread };
        let spread = if uses_data(entry) { spread.with(hold) } else { spread };
        // Only a common log keeps a message behind the client's earlier writes.
        let may_overtake = spread == Spread::Several && footprint == Footprint::Any;
        if !may_overtake && pipeline.admits(footprint, weight) { Ok(spread) } else { Err(Stop::Wait) }
    }

    /// Makes a data command wait for its turn in admission. A command that may block needs no turn: it says nothing
    /// about the cluster's delay, and is the only one of its client.
    #[inline]
    fn await_turn(
        &mut self,
        attempt: &mut Attempt<'_>,
        weight: usize,
        cx: &mut Context<'_>,
    ) -> Result<(), Stop> {
        let (entry, command) = (attempt.entry, &mut *attempt.command);
        if command.turn.is_some() || !uses_data(entry) || entry.has(Flag::Blocking) {
            return Ok(());
        }
        let queued = self.session.queued_commands(entry).len();
        let writes = self.session.writes(entry);
        let demand = Demand {
            writes,
            bytes: if writes { weight.max(self.session.sequence.take_written_bytes()) } else { weight },
            // The replies QUEUED are no work.
            ahead: self.pipeline.len().saturating_sub(queued),
            behind: command.behind,
            in_flight: self.gateway.budgets.in_flight(),
        };
        if let Poll::Ready(turn) = self.turns.poll_admit(cx, &self.gateway.admission, demand, attempt.now) {
            command.turn = turn;
            return Ok(());
        }
        command.waiting_bytes = weight;
        // By default a burst only gets slower. A user who has set `request-timeout` wants an answer by then.
        let Gateway { admission, config, .. } = &*self.gateway;
        if config.slow_timeout > config.request_timeout {
            let checked = self.turns.check_wait(admission, writes, config.slow_timeout, attempt.now);
            command.retry_at = checked.map_err(|cause| self.abort(entry, OpError::Busy(cause)))?;
            return Err(Stop::Wait);
        }
        let stop = self.wait(attempt, admission.cause_of_wait(writes), config.request_timeout, None);
        if matches!(stop, Stop::Refuse(_)) {
            self.turns = Turns::default();
        }
        Err(stop)
    }

    /// Reserves the command's share of the gateway's budgets, and the room for a large write.
    #[inline]
    fn await_budgets(
        &mut self,
        attempt: &mut Attempt<'_>,
        weight: usize,
        cx: &mut Context<'_>,
    ) -> Result<Option<Holding>, Stop> {
        let retry = if self.reserve(attempt.entry, weight) {
            // The words of a command that may block are no values, and it would keep its room for as long as it waits.
            let is_large_write = weight >= LARGE_WRITE_BYTES
                && self.session.writes(attempt.entry)
                && !self.session.is_in_cache()
                && !attempt.entry.has(Flag::Blocking);
            if !is_large_write {
                return Ok(None);
            }
            if let Some(room) = self.poll_room(attempt, weight, cx) {
                return Ok(Some(room));
            }
            None
        } else if self.pipeline.is_empty() {
            Some(BUDGET_RETRY)
        } else {
            // A client with commands in flight waits for those instead of for the budgets.
            return Err(Stop::Wait);
        };
        self.release();
        attempt.command.waiting_bytes = weight;
        let cause = if retry.is_some() { self.gateway.budgets.cause_of_wait() } else { Busy::LargeWrites };
        if self.gateway.budgets.input().is_full(weight) {
            return Err(self.abort(attempt.entry, OpError::Busy(cause)));
        }
        Err(self.wait(attempt, cause, self.gateway.config.slow_timeout, retry))
    }

    /// Returns the room for a large write, or else keeps the command in the line for it.
    fn poll_room(&self, attempt: &mut Attempt<'_>, weight: usize, cx: &mut Context<'_>) -> Option<Holding> {
        let mut place = match attempt.waited.place.take() {
            Some(place) => place,
            None => {
                let mut room = Box::pin(self.gateway.coordinator.clone().room_for_write(weight));
                if let Some(room) = room.as_mut().now_or_never() {
                    return Some(room);
                }
                AbortOnDropHandle::new(tokio::spawn(room))
            }
        };
        if let Poll::Ready(room) = place.poll_unpin(cx) {
            return room.ok();
        }
        attempt.command.waiting.place = Some(place);
        None
    }

    /// Adds a command to this client's share of the budgets. Returns whether it fits.
    fn reserve(&mut self, entry: &Entry, weight: usize) -> bool {
        if !uses_data(entry) {
            return true;
        }
        let need = Need {
            // Blocked clients must not keep out the write that they wait for.
            commands: self.pipeline.len() + usize::from(!entry.has(Flag::Blocking)),
            bytes: (!self.is_memory_reserved).then(|| self.pipeline.bytes() + weight),
            is_first: self.pipeline.is_empty(),
        };
        self.share.grow(&self.gateway.budgets, need)
    }

    /// Lets a command wait, or refuses it as BUSY once it has waited for `timeout`. `retry` is for waits
    /// whose end wakes nobody.
    fn wait(
        &mut self,
        attempt: &mut Attempt<'_>,
        cause: Busy,
        timeout: Duration,
        retry: Option<Duration>,
    ) -> Stop {
        let deadline = attempt.waited.deadline.unwrap_or(attempt.now + timeout);
        if deadline <= attempt.now {
            return self.abort(attempt.entry, OpError::Busy(cause));
        }
        attempt.command.retry_at = Some(retry.map_or(deadline, |retry| attempt.now + retry));
        attempt.command.waiting.deadline = Some(deadline);
        Stop::Wait
    }

    /// Refuses a command. If it is an EXEC, its transaction ends.
    pub(super) fn abort(&mut self, entry: &Entry, error: impl Into<Failure>) -> Stop {
        self.session.end_multi(entry);
        Stop::Refuse(error.into())
    }
}

fn or_wait<T>(polled: Poll<T>) -> Result<T, Stop> {
    match polled {
        Poll::Ready(value) => Ok(value),
        Poll::Pending => Err(Stop::Wait),
    }
}
