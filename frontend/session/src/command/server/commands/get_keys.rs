//! COMMAND GETKEYS, GETKEYSANDFLAGS: the keys of a whole command.

use bytes::Bytes;
use tercet_commands::{Access, Args, CommandError, Flag, Reply};
use tercet_runner::Pending;

use super::key_specs::{Flags, flag_set, flags_in, flags_of_script, flags_of_use};
use super::{FLAGS, ROW};
use crate::command::table::Entry;
use crate::command::{Handler, SessionContext, Spec};
use crate::scripting::invocation::Form;

pub(super) const GETKEYS: Spec = Spec {
    name: "getkeys",
    arity: -3,
    flags: FLAGS,
    summary: "Extracts the key names from an arbitrary command.",
    since: "2.8.13",
    complexity: "O(N) where N is the number of arguments to the command",
    run: Some(Handler::Session(keys)),
    ..ROW
};

pub(super) const GETKEYSANDFLAGS: Spec = Spec {
    name: "getkeysandflags",
    arity: -3,
    flags: FLAGS,
    summary: "Extracts the key names and access flags for an arbitrary command.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of arguments to the command",
    run: Some(Handler::Session(keys_and_flags)),
    ..ROW
};

fn keys(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let keys = find(context, &args.rest())?;
    Ok(Pending::Ready(Reply::array(keys.into_iter().map(|(key, _)| Reply::Bulk(key)))))
}

fn keys_and_flags(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let keys = find(context, &args.rest())?;
    let pairs = keys.into_iter().map(|(key, flags)| Reply::array([Reply::Bulk(key), flag_set(flags)]));
    Ok(Pending::Ready(Reply::array(pairs)))
}

/// The keys among a command's words, and what becomes of them.
fn find(context: &SessionContext<'_>, words: &[Bytes]) -> Result<Vec<(Bytes, Flags)>, CommandError> {
    let table = context.gateway.table;
    if words.first().is_none_or(|name| table.find(name).is_none()) {
        return Err(CommandError::text("ERR Invalid command specified"));
    }
    let entry = table.resolve(words).map_err(|error| {
        if error.line().contains("unknown subcommand") {
            CommandError::text("ERR Invalid command specified")
        } else {
            CommandError::text("ERR Invalid number of arguments specified for command")
        }
    })?;
    let keys = keys_of(entry, words)?;
    if keys.is_empty() && !entry.has(Flag::NoMandatoryKeys) {
        return Err(CommandError::text("ERR The command has no key arguments"));
    }
    Ok(keys)
}

/// Permissions are checked by this, so it must find every key that the words name.
pub(crate) fn keys_of(entry: &Entry, words: &[Bytes]) -> Result<Vec<(Bytes, Flags)>, CommandError> {
    if let Some(form) = Form::of(entry.name) {
        let (keys, _) = form.split(words).unwrap_or_default();
        return Ok(keys.iter().map(|key| (key.clone(), flags_of_script(form.is_read_only))).collect());
    }
    let keys: Vec<_> = if entry.has(Flag::MovableKeys) {
        let wrong = |_| CommandError::text("ERR Invalid arguments specified for command");
        let keys = entry.parsed_keys(words).map_err(wrong)?;
        let access = |access| match entry.name {
            // Redis counts reading from a consumer group as a read, although it changes the group.
            "xreadgroup" => Access::Read,
            // Its options look at no value.
            "msetex" => Access::Overwrite,
            _ => access,
        };
        keys.into_iter().map(|used| (used.key.bytes(), flags_of_use(access(used.access)))).collect()
    } else {
        let places = entry.key_places(words.len());
        places.map(|place| words[place].clone()).zip(flags_in(entry, words)).collect()
    };
    Ok(keys)
}
