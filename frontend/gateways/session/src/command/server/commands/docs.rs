//! COMMAND DOCS. redis-cli asks for it at start and asserts its shape: names and texts are bulk
//! strings, the documents maps (flat arrays in RESP2).

use tercet_commands::{
    Args, Argument, Category, CommandError, Keys, Repetition, Reply, Shape, Syntax, Tips, ValueType,
};
use tercet_runner::Pending;
use tercet_table::{CommandTable, Entry};

use super::key_specs::status_set;
use super::{FLAGS, ROW};
use crate::command::{Handler, SessionContext, Spec};

pub(super) static DOCS: Spec = Spec {
    name: "docs",
    arity: -2,
    syntax: Syntax("[command ...]"),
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
    // `notes` and `syntax` are Tercet's own. The status page shows them.
    let texts = [
        ("summary", spec.summary),
        ("since", spec.since),
        ("group", spec.group),
        ("complexity", spec.complexity),
        ("notes", spec.notes),
    ];
    let said = texts.into_iter().filter(|(_, text)| !text.is_empty());
    let mut fields: Vec<_> = said.map(|(name, text)| (Reply::bulk(name), Reply::bulk(text))).collect();
    fields.push((Reply::bulk("syntax"), Reply::bulk(spec.syntax.to_string())));
    // Without this field, even if it is empty, redis-cli shows `(null)` for the arguments.
    fields.push((Reply::bulk("arguments"), Arguments::new(entry).describe_all(&entry.arguments)));
    let subcommands: Vec<_> =
        entry.subcommands(table).map(|sub| (Reply::bulk(sub.name), document(sub, table))).collect();
    if !subcommands.is_empty() {
        fields.push((Reply::bulk("subcommands"), Reply::Map(subcommands)));
    }
    Reply::Map(fields)
}

/// Describes the arguments of one command, and matches those that are keys with its key specifications.
struct Arguments {
    specs: usize,
    keys: usize,
    described_keys: usize,
}

impl Arguments {
    fn new(entry: &Entry) -> Self {
        Self { specs: entry.spec.keys.0.len(), keys: count_keys(&entry.arguments), described_keys: 0 }
    }

    fn describe_all(&mut self, arguments: &[Argument]) -> Reply {
        Reply::Array(arguments.iter().map(|argument| self.describe(argument)).collect())
    }

    fn describe(&mut self, argument: &Argument) -> Reply {
        let type_name = match argument.shape {
            Shape::Keyword => "pure-token",
            Shape::Value { value_type, .. } => value_type.into(),
            Shape::Block(_) => "block",
            Shape::OneOf(_) => "oneof",
        };
        let mut fields = vec![("name", Reply::bulk(name_of(argument))), ("type", Reply::bulk(type_name))];
        if argument.parts().is_empty() {
            fields.push(("display_text", Reply::bulk(name_of(argument))));
        }
        if is_key(argument) {
            fields.push(("key_spec_index", Reply::length(self.next_spec())));
        }
        fields.extend(argument.keyword.map(|keyword| ("token", Reply::bulk(keyword))));
        let flags = [
            ("optional", argument.is_optional),
            ("multiple", argument.repetition != Repetition::Once),
            ("multiple_token", argument.repetition == Repetition::MultipleWithKeyword),
        ];
        if flags.iter().any(|(_, is_set)| *is_set) {
            let set = flags.into_iter().filter(|(_, is_set)| *is_set);
            fields.push(("flags", status_set(set.map(|(flag, _)| flag.to_owned()))));
        }
        if !argument.parts().is_empty() {
            fields.push(("arguments", self.describe_all(argument.parts())));
        }
        Reply::fields(fields)
    }

    /// Returns the index of the specification for the next key argument. The first key has the first one. The
    /// others are counted from the end, because SORT has a specification for its patterns in between.
    fn next_spec(&mut self) -> usize {
        let nth = self.described_keys;
        self.described_keys += 1;
        if nth == 0 { 0 } else { self.specs.saturating_sub(self.keys - nth) }
    }
}

fn is_key(argument: &Argument) -> bool {
    matches!(argument.shape, Shape::Value { value_type: ValueType::Key, .. })
}

fn count_keys(arguments: &[Argument]) -> usize {
    arguments.iter().map(|argument| usize::from(is_key(argument)) + count_keys(argument.parts())).sum()
}

/// Returns the name of an argument. A keyword or a group has none in the syntax, so it is named after its first
/// word.
fn name_of(argument: &Argument) -> String {
    match (&argument.shape, argument.keyword) {
        (Shape::Value { name, .. }, _) => (*name).to_owned(),
        (_, Some(keyword)) => keyword.to_ascii_lowercase(),
        (shape, None) => {
            let first = argument.parts().first().map_or_default(name_of);
            first + if matches!(shape, Shape::OneOf(_)) { "-choice" } else { "-block" }
        }
    }
}
