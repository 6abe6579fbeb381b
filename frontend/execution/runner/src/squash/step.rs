//! Runs one command on a draft that it shares with others, and derives its answer from the outcome of their commit.

use tercet_commands::{Call, CommandError, Reply};
use tercet_common::Value;
use tercet_coordinator::receipts::{CommandId, Finished};
use tercet_coordinator::{CommitError, Coordinator, OpError};

use super::SizeLimits;
use crate::Failure;
use crate::atomic;
use crate::draft::Draft;
use crate::receipts::Output;

/// The [weight](CommandResult::weight) of a changed collection, of which usually only the edits are written.
const EDITS_WEIGHT: usize = 128;

/// The result of one command in a shared transaction, kept until the commit's outcome is known.
pub(super) struct CommandResult {
    reply: Result<Reply, CommandError>,
    only_reads: bool,
    has_effect: bool,
    /// A rough size of what the command writes, in bytes, by which the bytes of the commit can be divided.
    pub(super) weight: usize,
}

impl CommandResult {
    /// Returns what the receipts need to know of the command, which has this id.
    pub(super) fn finished<'a>(&'a self, id: &'a CommandId) -> Finished<'a> {
        Finished { id, reply: self.reply.to_reply(), has_effect: self.has_effect }
    }

    pub(super) fn answer(self, commit: &Result<(), CommitError>) -> Result<Reply, Failure> {
        match commit.clone().map_err(atomic::commit_error) {
            Ok(()) => self.reply.map_err(Failure::from),
            Err(OpError::Uncertain) if !self.has_effect => Err(OpError::ReadUnavailable.into()),
            Err(error) => Err(atomic::failure(error, self.only_reads)),
        }
    }
}

/// The reason why a command cannot join a shared transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Excluded {
    /// The transaction lacks one of its keys, or a blocked client waits for one. It has not run.
    Unready,
    /// It has missed a page or taken too long, and has left no trace on the draft.
    Interrupted,
    /// It has made the draft unusable, so the commands before it have to run again.
    Spoiled,
}

/// Runs a call on a shared draft.
pub(super) fn run(
    draft: &mut Draft,
    coordinator: &Coordinator,
    limits: SizeLimits,
    call: &mut Call,
) -> Result<CommandResult, Excluded> {
    let places = draft.places_of(call);
    // Clients block while they hold the key's lock, so only this check under the lock is reliable.
    if places.contains(&None) || is_awaited(coordinator, call) {
        return Err(Excluded::Unready);
    }
    let changes_before = draft.change_count;
    let reply = draft.run_at(call, &places);
    let (has_effect, is_interrupted) =
        (draft.change_count > changes_before, draft.interrupt.take().is_some());
    let values = places.iter().filter_map(|at| draft.changed_value((*at)?));
    if !(draft.is_committable() && values.clone().all(|value| limits.allow(value))) {
        return Err(Excluded::Spoiled);
    }
    if is_interrupted {
        return Err(Excluded::Interrupted);
    }
    let weigh = |value: &Value| if let Value::String(bytes) = value { bytes.len() } else { EDITS_WEIGHT };
    let weight = 1 + if has_effect { values.map(weigh).sum() } else { 0 };
    draft.hub().track(call);
    Ok(CommandResult { reply, only_reads: call.only_reads(), has_effect, weight })
}

/// Adds the receipts of one connection's commands to the draft. Returns the commands that have to be
/// [remembered](Finished::remember) unless the commit is refused, or `None` if the draft has become unusable.
pub(super) fn record<'a, 'b>(draft: &mut Draft, finished: &'a [Finished<'b>]) -> Option<&'a [Finished<'b>]> {
    let (record, unrecorded) = Finished::record_all(finished);
    if let Some(mut record) = record {
        draft.run_sparing(&mut record, 0).ok().filter(|_| draft.is_committable())?;
    }
    Some(unrecorded)
}

/// Whether a blocked client waits for one of the call's keys. Such a call is not squashed, because the client
/// is served right after it, and may need other keys.
pub(crate) fn is_awaited(coordinator: &Coordinator, call: &Call) -> bool {
    call.keys.iter().any(|used| coordinator.waiters().has(&used.key))
}
