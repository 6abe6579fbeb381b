//! Looks for a command's receipt before it runs, and stores one with its changes.

use std::borrow::Cow;
use std::sync::Arc;

use tercet_commands::{CommandError, Notice, Reply};
use tercet_coordinator::receipts::CommandId;

use super::draft::Draft;
use super::program::{Halt, Program, Scope};

/// The output of a program, if it is what the client is answered.
pub trait Output: Send + 'static {
    fn to_reply(&self) -> Cow<'_, Reply>;
    fn from_reply(reply: Reply) -> Self;
}

impl Output for Reply {
    fn to_reply(&self) -> Cow<'_, Reply> {
        Cow::Borrowed(self)
    }

    fn from_reply(reply: Reply) -> Self {
        reply
    }
}

impl Output for Result<Reply, CommandError> {
    fn to_reply(&self) -> Cow<'_, Reply> {
        self.as_ref().map_or_else(|error| Cow::Owned(Reply::Error(error.line())), Cow::Borrowed)
    }

    fn from_reply(reply: Reply) -> Self {
        Ok(reply)
    }
}

impl<T: Output> Program<T> {
    /// The same program, which takes effect at most once for this id.
    pub(super) fn with_receipt(self, id: CommandId) -> Self {
        let Self { mut keys, mut run } = self;
        if let Some(key) = id.key() {
            keys.only_reads = false;
            // Otherwise it is locked later, so that the other keys need not be read whole.
            keys.names.extend((keys.whole && !keys.is_blind).then(|| key.clone()));
        }
        let run = move |scope: &Arc<Scope>| -> Result<T, Halt> {
            if let Some(reply) = scope.draft().find_receipt(&id)? {
                return Ok(T::from_reply(reply));
            }
            let output = run(scope)?;
            scope.draft().record(&id, &output.to_reply())?;
            Ok(output)
        };
        Self { keys, run: Box::new(run) }
    }
}

impl Draft {
    /// Locks the command's receipts. See [`CommandId::find_receipt`].
    pub fn find_receipt(&mut self, id: &CommandId) -> Result<Option<Reply>, CommandError> {
        let Some(key) = id.key() else { return Ok(None) };
        self.lock_if(true, [key])?;
        self.with_pages(|draft| id.find_receipt(draft.look_at(key)?.as_ref()))
    }

    /// Call it after [`Self::find_receipt`] and the command.
    pub fn record(&mut self, id: &CommandId, reply: &Reply) -> Result<(), CommandError> {
        if !self.counts() {
            // Its reply must not be remembered.
            return Ok(());
        }
        let has_effect = self.changed().len() > 0
            || self.transaction.renaming.is_some()
            || self.notices.iter().any(|notice| matches!(notice, Notice::Message(_)));
        id.record(reply, has_effect).map_or(Ok(()), |mut call| self.run_sparing(&mut call, 0).map(drop))
    }
}
