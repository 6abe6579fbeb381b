//! Keeps the commands of one client in order without waiting for their replies.
//!
//! A command executes as soon as the one before it has executed, which is usually at once. While it
//! has to wait, its keys are fetched, so a pipeline's misses overlap.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use tercet_commands::{Access, Call, CommandError, Part, Reply};
use tercet_coordinator::receipts::CommandId;
use tercet_coordinator::{Coordinator, OpError};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::atomic::{self, Executed, Keys};
use super::program::Program;
use super::receipts::Output;
use super::{Failure, Pending, check_key_count};

/// Other clients have their turn after a waiting command that took this long to execute.
const LONG: Duration = Duration::from_micros(100);

/// See the module.
#[derive(Default)]
pub struct Sequence {
    /// Closes when the last command has executed.
    last: Option<oneshot::Receiver<()>>,
    /// Shared with each command that runs as a transaction, until it is answered.
    unanswered: Arc<()>,
    /// Of the command that is being started, if it needs a receipt.
    pub id: Option<CommandId>,
    written_bytes: Arc<AtomicUsize>,
}

/// Executes the program of one command.
pub struct Executor {
    coordinator: Coordinator,
    id: Option<CommandId>,
    written_bytes: Arc<AtomicUsize>,
}

impl Executor {
    /// See [`atomic::execute`].
    pub fn execute<T: Output>(
        self,
        program: Program<T>,
    ) -> impl Future<Output = Result<Executed<T>, Failure>> {
        let Self { coordinator, id, written_bytes } = self;
        let program = if let Some(id) = id { program.with_receipt(id) } else { program };
        atomic::execute(coordinator, program)
            .inspect_ok(move |executed| _ = written_bytes.fetch_max(executed.written_bytes(), Relaxed))
    }
}

impl Sequence {
    /// About the most bytes that a command has written as a transaction since the last call.
    pub fn take_written_bytes(&self) -> usize {
        self.written_bytes.swap(0, Relaxed)
    }

    pub fn executor(&mut self, coordinator: &Coordinator) -> Executor {
        Executor {
            coordinator: coordinator.clone(),
            id: self.id.take(),
            written_bytes: self.written_bytes.clone(),
        }
    }

    /// Starts a call. It keeps its place whether or not anybody polls the reply.
    ///
    /// A read or a blind write of one key goes straight to the key's replicas
    /// ([`Pending::is_direct`]), unless it would overtake a transaction or needs a receipt.
    pub fn start(&mut self, coordinator: &Coordinator, call: Call) -> Result<Pending, CommandError> {
        check_key_count(call.keys.len())?;
        let is_alone = Arc::strong_count(&self.unanswered) == 1;
        match &call.keys[..] {
            _ if self.id.as_ref().is_some_and(|id| id.key().is_some()) => {}
            [] if is_alone => return Ok(super::read(coordinator, call)),
            [used]
                if used.access == Access::Overwrite && is_alone && !coordinator.waiters().has(&used.key) =>
            {
                return Ok(super::overwrite(coordinator, call));
            }
            // Only a direct read can fetch a part of a large value.
            [used]
                if used.access == Access::Read
                    && (is_alone || matches!(used.part, Part::Slice { .. }) && !self.must_wait()) =>
            {
                return Ok(super::read(coordinator, call));
            }
            _ => {}
        }
        let program = Program::from(call);
        let keys = self.must_wait().then(|| program.keys.clone());
        let executed = self.executor(coordinator).execute(program);
        Ok(self.follow(
            coordinator,
            keys,
            executed.map(|executed| Ok(executed?.durable().map(|reply| Ok(reply??)))),
        ))
    }

    /// Whether an earlier command has yet to execute.
    pub fn must_wait(&mut self) -> bool {
        self.last.take_if(|last| last.try_recv() != Err(oneshot::error::TryRecvError::Empty));
        self.last.is_some()
    }

    /// Runs `execute` after all earlier commands have executed, and fetches `keys` until then.
    /// `execute` returns the future reply.
    pub fn follow<R>(
        &mut self,
        coordinator: &Coordinator,
        keys: Option<Keys>,
        execute: impl Future<Output = Result<R, Failure>> + Send + 'static,
    ) -> Pending
    where
        R: Future<Output = Result<Reply, Failure>> + Send + 'static,
    {
        let (mut execute, unanswered) = (Box::pin(execute), self.unanswered.clone());
        let answer = async move |executed: Result<R, Failure>| {
            let _unanswered = unanswered;
            executed?.await
        };
        // Unconstrained, or the runtime would make a long pipeline seem to wait for its locks.
        if !self.must_wait()
            && let Some(executed) = tokio::task::unconstrained(&mut execute).now_or_never()
        {
            return Pending::later(answer(executed));
        }
        let (is_executing, last) = oneshot::channel();
        let (before, coordinator) = (self.last.replace(last), coordinator.clone());
        atomic::spawn(Box::pin(async move {
            if let Some(mut before) = before
                && before.try_recv() == Err(oneshot::error::TryRecvError::Empty)
            {
                let fetched = keys.unwrap_or_default().fetch(&coordinator).await;
                let _ = before.await;
                // Trying again would add up the timeouts of a whole pipeline. But a busy key may have been
                // held by the earlier command.
                if !matches!(fetched, Err(Failure::Op(OpError::Busy(_)))) {
                    fetched?;
                }
            }
            let began_at = Instant::now();
            let executed = execute.await;
            if began_at.elapsed() > LONG {
                // The runtime would run dozens of the following commands before it looks at sockets.
                tokio::task::yield_now().await;
            }
            drop(is_executing);
            answer(executed).await
        }))
    }
}
