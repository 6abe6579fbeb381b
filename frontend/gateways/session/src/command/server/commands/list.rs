//! COMMAND LIST.

use bytes::Bytes;
use tercet_commands::glob::glob_match;
use tercet_commands::{Args, Category, CommandError, Keys, Reply, Syntax, Tips};
use tercet_runner::Pending;
use tercet_table::Entry;

use super::{FLAGS, ROW};
use crate::command::server::module::MODULES;
use crate::command::{Handler, SessionContext, Spec};

pub(super) static LIST: Spec = Spec {
    name: "list",
    arity: -2,
    syntax: Syntax("[FILTERBY <MODULE module | ACLCAT category | PATTERN pattern>]"),
    flags: FLAGS,
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[Category::Connection],
    summary: "Returns a list of command names.",
    since: "7.0.0",
    complexity: "O(N) where N is the total number of commands",
    run: Some(Handler::Session(run)),
    ..ROW
};

enum Filter {
    Module(Bytes),
    Category(Bytes),
    Pattern(Bytes),
}

fn run(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let filter = (!args.is_empty()).then(|| parse(&mut args)).transpose()?;
    let entries = context.gateway.table.entries().iter();
    let listed = entries.filter(|entry| filter.as_ref().is_none_or(|filter| filter.fits(entry)));
    Ok(Pending::Ready(Reply::array(listed.map(|entry| Reply::bulk(entry.name)))))
}

fn parse(args: &mut Args) -> Result<Filter, CommandError> {
    if args.len() != 3 || !args.take_keyword("FILTERBY") {
        return Err(CommandError::SYNTAX);
    }
    if args.take_keyword("MODULE") {
        Ok(Filter::Module(args.next_bytes()?))
    } else if args.take_keyword("ACLCAT") {
        Ok(Filter::Category(args.next_bytes()?))
    } else if args.take_keyword("PATTERN") {
        Ok(Filter::Pattern(args.next_bytes()?))
    } else {
        Err(CommandError::SYNTAX)
    }
}

impl Filter {
    fn fits(&self, entry: &Entry) -> bool {
        match self {
            Self::Module(name) => {
                MODULES.iter().any(|module| name == module.name && entry.spec.group == module.group)
            }
            Self::Category(name) => Category::named(name).is_some_and(|category| entry.spec.is_in(category)),
            Self::Pattern(pattern) => glob_match(pattern, entry.name.as_bytes(), true),
        }
    }
}
