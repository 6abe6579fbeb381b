//! Keeps the commands of one client in order without waiting for their replies.
//!
//! A command executes as soon as the one before it has executed, which is usually at once. While it
//! has to wait, its keys are fetched, so a pipeline's misses overlap.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tercet_commands::{Access, Call, CommandError, Part, Reply};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::atomic::{self, Keys};
use super::program::Program;
use super::{Failure, Pending, check_key_count};
use crate::coordinator::{Coordinator, OpError};

/// Other clients have their turn after a waiting command that took this long to execute.
const LONG: Duration = Duration::from_micros(100);

/// See the module.
#[derive(Default)]
pub struct Sequence {
    /// Closes when the last command has executed.
    last: Option<oneshot::Receiver<()>>,
    /// Shared with each command that runs as a transaction, until it is answered.
    unanswered: Arc<()>,
}

impl Sequence {
    /// Starts a call. It keeps its place whether or not anybody polls the reply.
    ///
    /// A read or a blind write of one key goes straight to the key's replicas
    /// ([`Pending::is_direct`]), unless it would overtake a transaction.
    pub fn start(&mut self, coordinator: &Coordinator, call: Call) -> Result<Pending, CommandError> {
        check_key_count(call.keys.len())?;
        let is_alone = Arc::strong_count(&self.unanswered) == 1;
        match &call.keys[..] {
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
        let executed = atomic::execute(coordinator.clone(), program);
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
                if fetched != Err(OpError::Busy.into()) {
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
