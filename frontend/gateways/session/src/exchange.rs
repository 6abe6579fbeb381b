//! A session that lasts for one request, for a gateway that awaits its replies.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use tercet_commands::Reply;
use tercet_common::Database;
use tercet_coordinator::OpError;
use tercet_coordinator::receipts::CommandId;
use tercet_coordinator::shards::ShardGuard;
use tercet_messaging::inbox::Push;
use tercet_runner::Failure;
use tercet_table::Entry;
use tercet_users::Account;
use tokio::time::Sleep;

use super::blocked::Interrupted;
use super::clients::{Peer, Registration, Unblock};
use super::dispatch::{Command, Dispatcher, Permit};
use super::encode::reply_bytes;
use super::gateway::Gateway;
use super::pipeline::Disposition;
use super::state::Session;

/// A session that runs the commands of one request, such as an HTTP request, through the
/// dispatcher. Dropping it ends the session, and with it a command that is blocked.
pub struct Exchange {
    dispatcher: Dispatcher,
    registration: Registration,
    unstarted: VecDeque<Command>,
    /// The id under which the exchange's only command stores its receipt, if it needs one.
    pub id: Option<CommandId>,
    /// Whether the last reply came from running the command, and was not a refusal. The text cannot
    /// tell, since a script's reply can look like a refusal.
    pub has_run: bool,
    /// Whether the last command was refused with LOADING, because this frontend cannot serve it at present.
    pub was_unserved: bool,
    /// The progress of a blocked command that has ended because its keys are moving, so that it can
    /// go on elsewhere.
    pub interrupted: Option<Interrupted>,
    /// The number of trailing commands that were answered LOADING without starting, because their
    /// shard is leaving.
    pub withheld: usize,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Exchange {
    /// Opens a session for one request as `account`, in `database`. The caller must have
    /// authenticated the account, and reserves the memory of commands and replies itself.
    pub fn new(gateway: &Arc<Gateway>, peer: Peer, account: Arc<Account>, database: Database) -> Self {
        let registration = gateway.clients.enter(peer);
        // A hand-over waits for whole requests, not for their sessions.
        registration.client.is_settled.store(true, Ordering::Release);
        let mut session = Session::new(registration.client.clone(), gateway);
        session.act_as(account, true);
        session.select(database);
        let mut dispatcher = Dispatcher::new(gateway.clone(), session);
        dispatcher.is_memory_reserved = true;
        Self {
            dispatcher,
            registration,
            unstarted: VecDeque::new(),
            id: None,
            has_run: false,
            was_unserved: false,
            interrupted: None,
            withheld: 0,
            timer: None,
        }
    }

    /// Runs all commands in the shard of this guard, so that none is redirected.
    pub fn within(mut self, guard: Option<ShardGuard>) -> Self {
        self.dispatcher.routing.within = guard;
        self
    }

    /// Lets the next command go on with a wait that began elsewhere.
    pub fn resume(&mut self, interrupted: Option<Interrupted>) {
        self.dispatcher.session.interrupted = interrupted;
    }

    /// Waits until a command could start, for a request that does its work in another way.
    pub async fn permit(
        mut self,
        entry: &'static Entry,
        words: Vec<Bytes>,
        value_bytes: usize,
    ) -> Result<Permit, Failure> {
        let mut command = Command::new(words);
        command.value_bytes = value_bytes;
        poll_fn(|cx| {
            if self.is_cut_off(cx) || self.is_shard_leaving() {
                return Poll::Ready(Err(OpError::MOVING.into()));
            }
            let permit = self.dispatcher.poll_permit(entry, &mut command, cx);
            self.wake_at(command.retry_at, cx);
            permit
        })
        .await
    }

    /// Queues commands. They run as a pipeline while [`Self::reply`] is awaited.
    pub fn send(&mut self, commands: Vec<Vec<Bytes>>) {
        self.unstarted.extend(commands.into_iter().map(Command::new));
    }

    /// The reply to the oldest command; `None` if the session has ended without it.
    pub async fn reply(&mut self) -> Option<Reply> {
        self.has_run = false;
        self.was_unserved = false;
        tokio::task::consume_budget().await;
        poll_fn(|cx| self.poll_reply(cx)).await
    }

    /// The next push to a subscriber or monitor; `None` once the session has ended.
    pub async fn push(&mut self) -> Option<Arc<Push>> {
        poll_fn(move |cx| {
            if self.is_cut_off(cx) {
                return Poll::Ready(None);
            }
            self.dispatcher.follow_channels();
            let push = self.registration.client.inbox.take(1, usize::MAX).pop();
            push.map_or(Poll::Pending, |push| Poll::Ready(Some(push)))
        })
        .await
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Option<Reply>> {
        if self.is_cut_off(cx) {
            return Poll::Ready(None);
        }
        let is_leaving = self.is_shard_leaving();
        if is_leaving && self.dispatcher.pipeline.is_empty() && self.unstarted.pop_front().is_some() {
            self.withheld += 1;
            return Poll::Ready(Some(Reply::Error(Failure::from(OpError::MOVING).line())));
        }
        while !is_leaving
            && !self.dispatcher.session.close
            && let Some(mut command) = self.unstarted.pop_front()
        {
            command.behind = self.unstarted.len();
            if let Some(held) = self.dispatcher.start(command, &mut self.id, cx) {
                self.wake_at(held.retry_at, cx);
                self.unstarted.push_front(held);
                break;
            }
        }
        self.dispatcher.pause();
        self.registration.client.buffers.lock().arguments = self.dispatcher.pipeline.bytes();
        let front = self.dispatcher.poll_answer(self.unstarted.front(), cx);
        let Dispatcher { gateway, session, .. } = &self.dispatcher;
        if gateway.failover.is_leaving() || gateway.is_draining() {
            session.client.unblock(Unblock::Moving);
        }
        let Some((call, answer)) = ready!(front) else {
            return if session.close || self.unstarted.is_empty() {
                Poll::Ready(None)
            } else {
                Poll::Pending
            };
        };
        if matches!(answer, Err(Failure::Op(OpError::MOVING)))
            && (self.dispatcher.gateway.failover.is_leaving() || self.is_shard_leaving())
        {
            self.interrupted =
                self.dispatcher.session.blocked.take().map(|blocked| blocked.interrupt(Instant::now()));
        }
        self.has_run = call.disposition == Disposition::Ran && !matches!(answer, Err(Failure::Op(_)));
        self.was_unserved = matches!(answer, Err(Failure::Op(OpError::Loading(_))));
        self.dispatcher.finish(&call, &answer);
        self.dispatcher.replied(answer.as_ref().map_or(0, reply_bytes));
        Poll::Ready(Some(match answer {
            // The command has answered with pushes instead.
            Ok(_) if call.muted => Reply::Null,
            answer => answer.unwrap_or_else(|failure| Reply::Error(failure.line())),
        }))
    }

    /// Returns whether the shard that this exchange is bound to is leaving. Its move waits for this
    /// session, so no command may then wait to start.
    fn is_shard_leaving(&self) -> bool {
        self.dispatcher.routing.within.as_ref().is_some_and(|guard| guard.shard.leaving.is_cancelled())
    }

    /// Returns whether the session was killed or its inbox closed. Also registers the task to be
    /// woken when that happens, or when a push arrives.
    fn is_cut_off(&self, cx: &Context<'_>) -> bool {
        let client = &self.registration.client;
        client.register(cx.waker());
        client.is_killed() || client.inbox.is_closed()
    }

    fn wake_at(&mut self, at: Option<Instant>, cx: &mut Context<'_>) {
        self.timer = at.map(|at| Box::pin(tokio::time::sleep_until(at.into())));
        if self.timer.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready()) {
            cx.waker().wake_by_ref();
        }
    }
}
