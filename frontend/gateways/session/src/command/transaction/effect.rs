//! Sorts the commands of a MULTI by their effects, and refuses a queue that could not take effect as a whole.

use tercet_commands::{CommandError, Flag, Property};
use tercet_table::Entry;

use crate::command::search;
use crate::multi::Queued;

/// What a queued command acts on, which decides when it runs, and what may share its MULTI.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    /// The command works on keys or search indexes, as a part of the transaction.
    Keys,
    /// The command caches a script, as EVAL does. It runs before the transaction, which may call that script.
    ScriptCache,
    /// The command runs at once. EXEC takes it back if the transaction fails, or has done the same already.
    Revocable,
    /// The command changes the session, which only the connection's task can do. So it runs at once, and cannot
    /// depend on a write or on WATCH.
    Session,
    /// The command stores a change in a commit of its own, so it must be the only one with an effect.
    Stored,
    /// The command only shows the state of the server, so it may run before the transaction.
    Nothing,
    /// The command shows or steers the running server. It runs once the transaction has committed.
    Server,
}

impl Effect {
    pub(super) fn of(entry: &Entry, is_sharded: bool) -> Self {
        let is_of_connection = entry.spec.group == "connection";
        if entry.is_transactional()
            || entry.database_operation().is_some()
            || search::is_query(entry)
            // With several shards, the definitions of the indexes may lie in another shard.
            || search::changes_index(entry) && !is_sharded
        {
            Self::Keys
        } else if entry.is(Property::StoresScript) {
            Self::ScriptCache
        } else if entry.is(Property::SelectsDatabase) || entry.spec.group == "transactions" {
            Self::Revocable
        } else if entry.is(Property::NeedsConnection)
            || entry.is(Property::StartsStream)
            || entry.is(Property::ChangesTracking)
            // CLIENT KILL may close its own connection.
            || is_of_connection && entry.is(Property::NotRepeatable)
        {
            Self::Session
        } else if entry.has(Flag::Write)
            || entry.is(Property::DeletesScripts)
            || entry.is(Property::GrantsAccess)
        {
            Self::Stored
        } else if entry.is_repeatable_read()
            || entry.is(Property::Diagnostic)
            || entry.is(Property::NeverWaits)
        {
            Self::Nothing
        } else {
            Self::Server
        }
    }
}

/// Fails if some of the queued commands could take effect without the others, or in spite of a watched key.
pub(super) fn check_atomic(
    queue: &[Queued],
    is_watching: bool,
    is_sharded: bool,
) -> Result<(), CommandError> {
    let effect = |queued: &Queued| Effect::of(queued.entry, is_sharded);
    let first = |wanted| queue.iter().find(|queued| effect(queued) == wanted);
    let refuse = |Queued { entry, .. }: &Queued, reason| {
        let name = entry.name;
        Err(CommandError::text(format!(
            "EXECABORT Transaction discarded because '{name}' cannot be atomic {reason}; send it outside MULTI"
        )))
    };
    if let Some(stored) = first(Effect::Stored) {
        let has_effect = |queued: &&Queued| {
            !matches!(effect(queued), Effect::Revocable | Effect::Nothing | Effect::Server)
        };
        if is_watching || queue.iter().filter(has_effect).count() > 1 {
            return refuse(stored, "with WATCH, commands on keys or other changes");
        }
        if search::deletes_documents(stored.entry, &stored.words) {
            return refuse(stored, "with DD in a cluster of several shards");
        }
    }
    match first(Effect::Session) {
        Some(queued) if is_watching || queue.iter().any(|queued| queued.entry.may_write()) => {
            refuse(queued, "with WATCH or writes")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table::TABLE;

    /// The effects follow from properties that serve other purposes too, so a row can change its effect unnoticed.
    #[test]
    fn the_intended_commands_have_each_special_effect() {
        for (effect, expected) in [
            (Effect::ScriptCache, "script|exists script|load"),
            (Effect::Revocable, "select unwatch"),
            (
                Effect::Session,
                "auth client|caching client|kill client|reply client|tracking hello monitor psubscribe punsubscribe \
                 ssubscribe subscribe sunsubscribe unsubscribe",
            ),
            (
                Effect::Stored,
                "acl|deluser acl|setuser config|set function|delete function|flush function|load function|restore \
                 script|flush snapshot|setindexes snapshot|settypes",
            ),
        ] {
            let queued =
                TABLE.entries().iter().filter(|it| !it.is(Property::NeverQueued) && !it.has(Flag::NoMulti));
            let mut names =
                Vec::from_iter(queued.filter(|it| Effect::of(it, false) == effect).map(|it| it.name));
            names.sort_unstable();
            assert_eq!(names.join(" "), expected, "{effect:?}");
        }
    }
}
