//! Decides how to answer commands that a lost frontend may already have run.
//!
//! Each such command gets an [`Exposure`] from its place in the input. Together with the connection's
//! receipts, that decides whether the command runs again, gets its stored reply, or fails with an
//! error that says whether it may have been applied.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tercet_commands::{CommandError, Flag, Property, Reply};
use tercet_coordinator::receipts::{CommandId, CommandOutcome, ReceiptLog};
use tercet_session::Session;
use tercet_session::command::table::{CommandTable, Entry};

use crate::scanner::{Limits, Scanner};

const UNCERTAIN: &str =
    "UNCERTAIN the write may or may not have been applied: the active frontend was lost before it answered";
const OVERTAKEN: CommandError = CommandError::ClusterDown(std::borrow::Cow::Borrowed(
    "the active frontend was lost, and a later write of this pipeline may have been applied",
));

const PASSED: &str = "NOREPLICAS the active frontend was lost; the write was not applied, but a later one of this pipeline was";

/// How far a command may have got at another frontend that has already seen it, which decides whether it
/// may run again. The numbers travel between frontends, and must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exposure {
    /// The command was answered with QUEUED, and goes back into the MULTI queue without a reply.
    Queued = 0,
    /// The command may have run. It runs again only if it changes nothing, or the receipts show
    /// that it was not applied.
    Doubtful = 1,
    /// The command is a read that may have run, and a later command may have written its keys. It
    /// fails unless the receipts rule that out, because it might see a write that was sent after
    /// it.
    Overtaken = 2,
}

impl Exposure {
    pub fn from_byte(byte: u8) -> Self {
        match byte {
            0 => Self::Queued,
            1 => Self::Doubtful,
            _ => Self::Overtaken,
        }
    }

    pub(crate) fn uncertain() -> CommandError {
        CommandError::text(UNCERTAIN)
    }

    /// Returns the reply that a command with this exposure gets instead of running, or `None` if it
    /// is to run. `command_outcome` is its outcome according to the receipts, if they can tell.
    pub(crate) fn reply(
        self,
        command_outcome: Option<&CommandOutcome>,
        session: &Session,
        entry: &Entry,
    ) -> Option<Result<Reply, CommandError>> {
        let error = match command_outcome {
            _ if session.queues(entry) => return None,
            Some(CommandOutcome::Answered(reply)) => return Some(Ok(reply.clone())),
            _ if (command_outcome.is_none() || !takes_receipt(session, entry))
                && parts(session, entry).any(has_effect) =>
            {
                UNCERTAIN
            }
            _ if lacks_commands(session, entry) => UNCERTAIN,
            Some(CommandOutcome::Unapplied) => return None,
            Some(CommandOutcome::Passed) if session.writes(entry) => PASSED,
            // The read would take effect after that later write, whatever their keys are.
            Some(CommandOutcome::Passed) if parts(session, entry).any(|part| part.has(Flag::ReadOnly)) => {
                return Some(Err(OVERTAKEN));
            }
            _ if self == Self::Overtaken => return Some(Err(OVERTAKEN)),
            _ => return None,
        };
        Some(Err(CommandError::text(error)))
    }
}

/// Returns whether `entry` is an EXEC whose queue is missing or broken by a refusal. The lost
/// frontend may have accepted the command that was refused here, and only the whole transaction
/// would tell whether it leaves a receipt.
fn lacks_commands(session: &Session, entry: &Entry) -> bool {
    entry.is(Property::RunsQueue) && session.multi.as_ref().is_none_or(|queue| queue.is_broken)
}

/// Iterates over the commands that running `entry` executes: the queued ones for an EXEC, and
/// otherwise the command itself.
fn parts<'a>(session: &'a Session, entry: &'a Entry) -> impl Iterator<Item = &'a Entry> {
    let itself = session.queue_of(entry).is_none().then_some(entry);
    session.queued_commands(entry).iter().map(|queued| queued.entry).chain(itself)
}

/// Returns whether the command cannot take effect without leaving a receipt. A successor of another
/// release relies on the same answer, so this rule must not change.
fn takes_receipt(session: &Session, entry: &Entry) -> bool {
    parts(session, entry).all(Entry::is_transactional)
        && (session.writes(entry) || !parts(session, entry).any(has_effect))
}

/// Returns the id under which a relayed command stores its receipt, or `None` if it stores none. `end` is the
/// offset in the connection's input at which the command ends.
pub(crate) fn command_id(
    receipts: &Arc<ReceiptLog>,
    end: usize,
    session: &Session,
    entry: &Entry,
) -> Option<CommandId> {
    // A published message needs a receipt only if an earlier write might otherwise run again after it.
    let publishes_behind_write =
        || parts(session, entry).all(Entry::is_transactional) && receipts.has_unconfirmed_write();
    match takes_receipt(session, entry) {
        // The standby knows that: see `Handover::may_use`.
        _ if session.is_in_cache() => None,
        true => receipts.command(end, session.writes(entry)),
        false if publishes_behind_write() => receipts.command(end, true),
        false => None,
    }
}

/// Returns whether running a command twice could differ from running it once.
fn has_effect(entry: &Entry) -> bool {
    entry.may_write() || entry.is(Property::NotRepeatable)
}

/// Iterates over the complete commands in `input`, each with the offset at which it ends.
pub(super) fn commands(input: &[u8]) -> impl Iterator<Item = (Vec<Bytes>, usize)> {
    let limits = Limits { authenticated: true, bulk_bytes_max: input.len(), command_bytes_max: usize::MAX };
    let (mut scanner, mut rest) = (Scanner::default(), BytesMut::from(input));
    std::iter::from_fn(move || Some((scanner.next(&mut rest, &limits).ok()??, input.len() - rest.len())))
}

/// Returns an exposure for each complete command in `input`, of which the first `queued` bytes wait
/// for EXEC.
///
/// Also returns the end offsets of the last commands, whose outcomes the receipts can tell. These
/// follow the first `waived` bytes and every write without a receipt, which they would overtake if
/// they ran again. Reads alone leave no receipts, so they need not wait for a look at those, while other clients write.
pub(super) fn judge(
    table: &CommandTable,
    input: &[u8],
    queued: usize,
    waived: usize,
) -> (Vec<Exposure>, Vec<usize>) {
    let (mut exposures, mut doubtful) = (Vec::new(), Vec::new());
    // The input may begin inside a MULTI. `is_mixed` says that the commands since the MULTI are not one
    // transaction.
    let (mut ends, mut in_multi, mut is_mixed) = (Vec::new(), false, false);
    for (words, end) in commands(input) {
        let mut lacks_receipt = false;
        match table.resolve(&words) {
            Ok(entry) if entry.is(Property::OpensQueue) => {
                (in_multi, is_mixed) = (true, is_mixed && in_multi)
            }
            Ok(entry) if entry.is(Property::RunsQueue) => (in_multi, lacks_receipt) = (false, is_mixed),
            Ok(entry) if entry.is(Property::DiscardsQueue) => in_multi = false,
            Ok(entry) if !entry.is_transactional() => (is_mixed, lacks_receipt) = (true, entry.may_write()),
            _ => {}
        }
        if lacks_receipt || end <= waived {
            ends.clear()
        } else {
            ends.push(end)
        }
        match end <= queued {
            true => exposures.push(Exposure::Queued),
            false => doubtful.push(words),
        }
    }
    let only_reads = |words: &Vec<Bytes>| {
        table.resolve(words).is_ok_and(|entry| entry.has(Flag::ReadOnly) && !has_effect(entry))
    };
    if doubtful.iter().all(only_reads) && queued == 0 {
        ends.clear();
    }
    let mut later = Writes::default();
    let backwards: Vec<_> = doubtful.iter().rev().map(|words| later.judge(table, words)).collect();
    exposures.extend(backwards.into_iter().rev());
    (exposures, ends)
}

/// The keys that the later commands of a pipeline may have written, gathered while its commands are
/// judged from last to first.
#[derive(Default)]
struct Writes<'a> {
    keys: HashSet<&'a Bytes>,
    any_key: bool,
}

impl<'a> Writes<'a> {
    fn judge(&mut self, table: &CommandTable, words: &'a [Bytes]) -> Exposure {
        let Ok(entry) = table.resolve(words) else { return Exposure::Doubtful };
        let mut keys = entry.key_places(words.len()).map(|at| &words[at]).peekable();
        let any_key = keys.peek().is_none() || entry.has(Flag::MovableKeys);
        if entry.may_write() {
            self.any_key |= any_key;
            self.keys.extend(keys);
            return Exposure::Doubtful;
        }
        let reads = entry.has(Flag::ReadOnly) || entry.is(Property::RunsQueue);
        let meets =
            self.any_key || any_key && !self.keys.is_empty() || keys.any(|key| self.keys.contains(key));
        if reads && meets { Exposure::Overtaken } else { Exposure::Doubtful }
    }
}

#[cfg(test)]
mod tests {
    use tercet_session::command::table::TABLE;
    use tercet_session::gateway::Gateway;

    use super::*;

    #[tokio::test]
    async fn a_read_does_not_run_again_after_a_later_write() {
        let config = Arc::new(tercet_config::Config::new(Vec::new()));
        let gateway = Gateway::new(config, tercet_coordinator::gated::engine().1, &TABLE, 0);
        let session = Session::new(gateway.clients.enter(Default::default()).client.clone(), &gateway);
        let runs = |name: &[u8], outcome| {
            Exposure::Doubtful.reply(Some(&outcome), &session, TABLE.find(name).unwrap()).is_none()
        };
        assert!(runs(b"get", CommandOutcome::Unapplied) && runs(b"ping", CommandOutcome::Passed));
        assert!(!runs(b"get", CommandOutcome::Passed) && !runs(b"ft.search", CommandOutcome::Passed));
    }

    #[test]
    fn a_search_may_run_again_but_not_the_read_of_a_cursor() {
        assert!(!has_effect(TABLE.find(b"ft.search").unwrap()));
        assert!(has_effect(TABLE.find(b"ft.cursor").unwrap()));
    }
}
