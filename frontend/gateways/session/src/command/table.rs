//! Gathers the rows of all commands into the [table](tercet_table), and keeps the handlers that need a session.

use std::sync::LazyLock;

use tercet_commands::generic::bless::BLESS;
use tercet_commands::{Call, Category, Command, GROUPS};
pub use tercet_table::{CommandTable, Entry, Run};

use super::{
    Handler, SessionHandler, Spec, connection, generic, pubsub, scripting, search, server, transaction,
};

/// The rows of this crate's commands, with one slice for each family. The rows of the commands that are functions
/// of their keys' values are in [`GROUPS`].
static ROWS: [&[&Spec]; 7] = [
    generic::COMMANDS,
    connection::COMMANDS,
    pubsub::COMMANDS,
    scripting::COMMANDS,
    search::COMMANDS,
    server::COMMANDS,
    transaction::COMMANDS,
];

/// The HELP of BLESS. Only the table knows all its subcommands, since SCAN is added here.
static BLESS_HELP: Spec = Spec {
    categories: &[Category::Keyspace],
    group: "generic",
    since: "8.12.0",
    run: Some(Handler::Call(|_| {
        Ok(Call::new([], |_| Ok(TABLE.find(b"bless").expect("it has a row").spec.help())))
    })),
    ..Spec::HELP
};

/// The table of all commands, built on first use from the rows of this crate and of
/// `tercet_commands`.
pub static TABLE: LazyLock<CommandTable> = LazyLock::new(|| {
    let run = |handler| match handler {
        Handler::Call(parse) => Run::Call(parse),
        Handler::Data(run) => Run::Data(run),
        Handler::Listing(run) => Run::Listing(run),
        Handler::Session(_) => Run::Session,
    };
    let own = Vec::from_iter(ROWS.into_iter().flatten().map(|row| row.map(run)));
    let function = |row: &&'static Command| match std::ptr::eq(*row, &BLESS) {
        true => row.map_adding(Run::Call, &[generic::scan::BLESS_SCAN.map(run), BLESS_HELP.map(run)]),
        false => row.map(Run::Call),
    };
    let functions = Vec::from_iter(GROUPS.iter().copied().flatten().map(function));
    CommandTable::new(&[&own, &functions]).expect("the rows are tested to make a table")
});

/// The handlers of the commands that need a session, indexed by [`Entry::id`].
static SESSION_HANDLERS: LazyLock<Vec<Option<SessionHandler>>> = LazyLock::new(|| {
    let mut handlers = vec![None; TABLE.entries().len()];
    for row in ROWS.into_iter().flatten() {
        let command = TABLE.find(row.name.as_bytes()).expect("the table is made of these rows");
        let subcommands = command.subcommands(&TABLE).zip(row.subcommands);
        for (entry, row) in subcommands.chain([(command, row)]) {
            if let Some(Handler::Session(handler)) = row.run {
                handlers[entry.id] = Some(handler);
            }
        }
    }
    handlers
});

/// Returns the handler of a command of [`TABLE`] that runs as [`Run::Session`].
pub(crate) fn session_handler(entry: &Entry) -> SessionHandler {
    SESSION_HANDLERS[entry.id].expect("the command needs a session")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn words(words: &[&'static str]) -> Vec<Bytes> {
        words.iter().map(|w| Bytes::from_static(w.as_bytes())).collect()
    }

    fn refusal(line: &[&'static str]) -> String {
        TABLE.resolve(&words(line)).unwrap_err().to_string()
    }

    #[test]
    fn the_rows_make_a_table() {
        for entry in TABLE.entries() {
            assert!(!entry.spec.summary.is_empty() && !entry.spec.since.is_empty(), "{}", entry.name);
            let needs_session = matches!(entry.spec.run, Some(Run::Session));
            assert_eq!(SESSION_HANDLERS[entry.id].is_some(), needs_session, "{}", entry.name);
        }
    }

    #[test]
    fn commands_that_write_need_the_permission_to_write_and_others_do_not() {
        for entry in TABLE.entries().iter().filter(|entry| !entry.spec.keys.0.is_empty()) {
            // Redis lets a user who may only read run these two.
            let is_exempt = matches!(entry.name, "xreadgroup" | "pfdebug");
            let needs_write = entry.spec.keys.0.iter().any(|spec| spec.flags.needs_write());
            assert_eq!(needs_write, entry.may_write() && !is_exempt, "{}", entry.name);
        }
    }

    #[test]
    fn names_are_found_in_any_case() {
        assert_eq!(TABLE.resolve(&words(&["pInG"])).unwrap().name, "ping");
        assert_eq!(TABLE.resolve(&words(&["CLIENT", "Id"])).unwrap().name, "client|id");
        assert_eq!(TABLE.find(b"CLIENT|ID").unwrap().name, "client|id");
        assert!(TABLE.find(&[b'x'; 1_000]).is_none());
    }

    #[test]
    fn unknown_commands_get_the_errors_of_redis() {
        assert_eq!(
            refusal(&["NOPE", "a", "b"]),
            "ERR unknown command 'NOPE', with args beginning with: 'a' 'b' "
        );
        assert_eq!(refusal(&["NOPE"]), "ERR unknown command 'NOPE', with args beginning with: ");
        assert_eq!(refusal(&["client", "NOPE", "on"]), "ERR unknown subcommand 'NOPE'. Try CLIENT HELP.");
        assert_eq!(refusal(&["client"]), "ERR wrong number of arguments for 'client' command");
        assert_eq!(refusal(&["CLIENT", "ID", "x"]), "ERR wrong number of arguments for 'client|id' command");
        let long = refusal(&[
            "NOPE",
            "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
            "b",
        ]);
        assert!(long.len() < 220 && !long.contains("'b'"), "{long}");
    }
}
