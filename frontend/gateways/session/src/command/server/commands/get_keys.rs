//! COMMAND GETKEYS, GETKEYSANDFLAGS: the keys of a whole command.

use bytes::Bytes;
use tercet_commands::{Args, Category, CommandError, Flag, KeyFlags, Keys, Reply, Syntax, Tips};
use tercet_runner::Pending;
use tercet_table::{Unresolved, keys_of};

use super::key_specs::flag_set;
use super::{FLAGS, ROW};
use crate::command::{Handler, SessionContext, Spec};

pub(super) static GETKEYS: Spec = Spec {
    name: "getkeys",
    arity: -3,
    syntax: Syntax("command [arg ...]"),
    flags: FLAGS,
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[Category::Connection],
    summary: "Extracts the key names from an arbitrary command.",
    since: "2.8.13",
    complexity: "O(N) where N is the number of arguments to the command",
    run: Some(Handler::Session(keys)),
    ..ROW
};

pub(super) static GETKEYSANDFLAGS: Spec = Spec {
    name: "getkeysandflags",
    arity: -3,
    syntax: Syntax("command [arg ...]"),
    flags: FLAGS,
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[Category::Connection],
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

/// Looks up the command that `words` name, and returns its keys with their flags. The errors are those of Redis's
/// COMMAND GETKEYS.
fn find(context: &SessionContext<'_>, words: &[Bytes]) -> Result<Vec<(Bytes, KeyFlags)>, CommandError> {
    let entry = context.gateway.table.try_resolve(words).map_err(|error| match error {
        Unresolved::Command | Unresolved::Subcommand(_) => {
            CommandError::text("ERR Invalid command specified")
        }
        Unresolved::Arity(_) => CommandError::text("ERR Invalid number of arguments specified for command"),
    })?;
    let keys = keys_of(entry, words)?;
    if keys.is_empty() && !entry.has(Flag::NoMandatoryKeys) {
        return Err(CommandError::text("ERR The command has no key arguments"));
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use tercet_commands::testing::words;

    use super::*;
    use crate::command::table::TABLE;

    fn flags(line: &str) -> Vec<String> {
        let words = words(line);
        let keys = keys_of(TABLE.resolve(&words).unwrap(), &words).unwrap();
        keys.into_iter().map(|(_, flags)| flags.names().join(" ")).collect()
    }

    #[test]
    fn key_flags_follow_the_command_and_its_options() {
        assert_eq!(flags("SET a 1"), ["OW update"]);
        assert_eq!(flags("SET get 1"), ["OW update"], "a key is no option");
        assert_eq!(flags("SET a 1 get"), ["RW access update"]);
        assert_eq!(flags("SET a 1 IFEQ 0"), ["RW update"]);
        assert_eq!(flags("DELEX a"), ["RM delete"]);
        assert_eq!(flags("DELEX a IFNE 0"), ["RW delete"]);
        assert_eq!(flags("BITFIELD a GET u8 0"), ["RO access"]);
        assert_eq!(flags("BITFIELD a INCRBY u8 0 1"), ["RW access update"]);
        assert_eq!(flags("BITOP AND d a b"), ["OW update", "RO access", "RO access"]);
        assert_eq!(flags("COPY a b"), ["RO access", "OW update"]);
        assert_eq!(flags("DEL a b"), ["RM delete", "RM delete"]);
        assert_eq!(flags("OBJECT ENCODING a"), ["RO"]);
        assert!(flags("SPUBLISH channel message").is_empty());
    }

    #[test]
    fn movable_keys_get_the_flags_of_their_specification() {
        assert_eq!(flags("LMPOP 2 a b LEFT"), ["RW access delete", "RW access delete"]);
        assert_eq!(flags("ZUNIONSTORE d 1 a"), ["OW update", "RO access"]);
        assert_eq!(flags("GEORADIUS a 0 0 1 km STORE d"), ["RO access", "OW update"]);
        assert_eq!(flags("MSETEX 1 a 1 NX"), ["OW update"]);
        assert_eq!(flags("XREADGROUP GROUP g c STREAMS a >"), ["RO access"]);
        assert_eq!(flags("SORT a STORE d"), ["RO access", "OW update"]);
        assert_eq!(flags("SORT a STORE a"), ["RW access delete"]);
        assert_eq!(flags("EVAL code 1 a"), ["RW access update"]);
        assert_eq!(flags("FCALL_RO name 1 a"), ["RO access"]);
    }
}
