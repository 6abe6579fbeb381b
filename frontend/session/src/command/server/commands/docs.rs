//! COMMAND DOCS. redis-cli asks for it at start and asserts its shape: names and texts are bulk
//! strings, the documents maps (flat arrays in RESP2).

use tercet_commands::{Args, Category, CommandError, Keys, Reply, Tips};
use tercet_runner::Pending;

use super::{FLAGS, ROW};
use crate::command::table::{CommandTable, Entry};
use crate::command::{Handler, SessionContext, Spec};

pub(super) static DOCS: Spec = Spec {
    name: "docs",
    arity: -2,
    flags: FLAGS,
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[Category::Connection],
    summary: "Returns documentary information about one, multiple or all commands.",
    since: "7.0.0",
    complexity: "O(N) where N is the number of commands to look up",
    run: Some(Handler::Session(run)),
    ..ROW
};

fn run(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let table = context.gateway.table;
    let document = |entry: &Entry| (Reply::bulk(entry.name), document(entry, table));
    let documents = if args.is_empty() {
        table.commands().map(document).collect()
    } else {
        args.rest().iter().filter_map(|name| table.find(name)).map(document).collect()
    };
    Ok(Pending::Ready(Reply::Map(documents)))
}

fn document(entry: &Entry, table: &CommandTable) -> Reply {
    let spec = entry.spec;
    // `notes` is Tercet's own: where the command departs from Redis.
    let texts = [
        ("summary", spec.summary),
        ("since", spec.since),
        ("group", spec.group),
        ("complexity", spec.complexity),
        ("notes", spec.notes),
    ];
    let said = texts.into_iter().filter(|(_, text)| !text.is_empty());
    let mut fields: Vec<_> = said.map(|(name, text)| (Reply::bulk(name), Reply::bulk(text))).collect();
    let subcommands: Vec<_> =
        entry.subcommands(table).map(|sub| (Reply::bulk(sub.name), document(sub, table))).collect();
    if !subcommands.is_empty() {
        fields.push((Reply::bulk("subcommands"), Reply::Map(subcommands)));
    }
    Reply::Map(fields)
}
