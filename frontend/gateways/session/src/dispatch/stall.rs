//! Answers the clients that await a write while the workers' disks are stalled.
//!
//! The engine would wait until `slow-timeout` for the write's true outcome. But most client libraries give up after a few
//! seconds and send the write again, so that it is applied twice. None repeats it after an error. So a client gets
//! `-BUSY` or `-UNCERTAIN` within `request-timeout`. A burst, or a slow disk that keeps answering, is no stall.

use std::task::{Context, Poll};

use tercet_commands::{CommandError, Flag, Property, Reply};
use tercet_coordinator::OpError;
use tercet_runner::Failure;
use tercet_table::Entry;

use super::stages::{Attempt, Stop};
use super::{Command, Dispatcher, uses_data};
use crate::multi::Watching;
use crate::pipeline::{Call, Disposition};

const STALLED: &str = "BUSY the workers' disks do not answer; nothing was done";

fn is_watch(entry: &Entry) -> bool {
    entry.is(Property::GuardsTransaction)
}

/// Whether a stall can hold a command up, and with it the writes that follow it in a pipeline.
fn needs_disks(entry: &Entry) -> bool {
    uses_data(entry) || is_watch(entry) || entry.is(Property::StoresScript)
}

impl Dispatcher {
    /// Returns the oldest command and its answer, like [`crate::pipeline::Pipeline::poll_front`]. In a stall, all
    /// commands in flight get errors once the client has awaited a write for too long. `next` is the client's first
    /// command that has not started.
    #[inline]
    pub fn poll_answer(
        &mut self,
        next: Option<&Command>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<(Call, Result<Reply, Failure>)>> {
        match self.pipeline.poll_front(cx) {
            Poll::Pending if self.gateway.stall.is_on() && self.has_waited_too_long(next) => {
                self.give_up();
                self.is_pipeline_late = next.is_some();
                self.pipeline.poll_front(cx)
            }
            polled => polled,
        }
    }

    fn has_waited_too_long(&self, next: Option<&Command>) -> bool {
        let Some(front) = self.pipeline.slots().next() else { return false };
        let writes = |next: &Command| {
            next.behind > 0 || self.gateway.table.resolve(&next.words).is_ok_and(|it| self.session.writes(it))
        };
        // An import repeats nothing by itself, and its writes cannot be withdrawn.
        !self.session.sequence.is_unordered
            && front.call.disposition == Disposition::Ran
            && (front.writes || front.call.entry.is_some_and(needs_disks))
            && self.gateway.stall.has_outlasted(front.waiting_since)
            && (self.pipeline.slots().any(|slot| slot.writes) || next.is_some_and(writes))
    }

    /// Answers all commands in flight with errors. Those that have not been committed never will be, so none can
    /// overwrite a later write. They keep their turns and budgets until they have ended.
    fn give_up(&mut self) {
        self.session.sequence.withdraw();
        if self.pipeline.slots().any(|slot| slot.call.entry.is_some_and(is_watch)) {
            self.give_up_watch();
        }
        let detached =
            self.pipeline.detach(|call| match call.entry.is_some_and(|it| it.has(Flag::ReadOnly)) {
                true => CommandError::text(STALLED).into(),
                false => OpError::Uncertain.into(),
            });
        let share = std::mem::take(&mut self.share);
        tokio::spawn(async move {
            for (pending, _turn) in detached {
                let _ = pending.await;
            }
            drop(share);
        });
    }

    /// Fails the next EXEC, which the client may have sent with its WATCH. A WATCH that is still running keeps the old
    /// set of keys, so that it cannot fail a later transaction.
    fn give_up_watch(&mut self) {
        self.session.watching = Watching::default();
        self.session.watching.assume_changed();
    }

    /// The stage that refuses a write which has waited too long for its start, and with it the rest of its pipeline.
    #[inline]
    pub(super) fn check_stall(&mut self, attempt: &mut Attempt<'_>) -> Result<(), Stop> {
        let (entry, command) = (attempt.entry, &mut *attempt.command);
        let since = *command.waiting_since.get_or_insert(attempt.now);
        if !self.gateway.stall.is_on() {
            self.is_pipeline_late = false;
            return Ok(());
        }
        let is_late = self.is_pipeline_late
            || self.gateway.stall.has_outlasted(since) && (self.session.writes(entry) || command.behind > 0);
        self.is_pipeline_late = is_late && command.behind > 0;
        if !is_late || !needs_disks(entry) || self.session.queues(entry) || self.session.sequence.is_unordered
        {
            return Ok(());
        }
        if is_watch(entry) {
            self.give_up_watch();
        }
        self.turns = Default::default();
        Err(self.abort(entry, CommandError::text(STALLED)))
    }
}
