//! SLOWLOG.

use tercet_commands::{
    Args, CommandError, Flag, Keys, Property, Reply, ResponsePolicy, Syntax, Tips, wrong_subcommand_arity,
};
use tercet_runner::Pending;

use super::ROW;
use crate::command::help::HELP;
use crate::command::{Handler, SessionContext, Spec};
use crate::slowlog::Entry;

const FLAGS: &[Flag] = &[Flag::Admin, Flag::Loading, Flag::Stale];
/// The number of entries that SLOWLOG GET returns by default.
const GET_DEFAULT: usize = 10;

pub(super) static SLOWLOG: Spec = Spec {
    name: "slowlog",
    arity: -2,
    syntax: Syntax::NONE,
    flags: &[],
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "A container for slow log commands.",
    since: "2.2.12",
    complexity: "Depends on subcommand.",
    subcommands: &[
        &Spec {
            name: "get",
            arity: -2,
            syntax: Syntax("[count]"),
            flags: FLAGS,
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::Concatenate),
            properties: &[Property::ShowsSlowlog],
            summary: "Returns the slow log's entries.",
            since: "2.2.12",
            complexity: "O(N) where N is the number of entries returned",
            notes: "A duration reaches from a command's start to its answer, with the network to the replicas and \
                    the wait for earlier commands of its pipeline. A transaction's commands share its time, and a \
                    script is one entry.",
            run: Some(Handler::Session(get)),
            ..ROW
        },
        &HELP,
        &Spec {
            name: "len",
            arity: 2,
            syntax: Syntax::NONE,
            flags: FLAGS,
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::Sum),
            properties: &[Property::ShowsSlowlog],
            summary: "Returns the number of entries in the slow log.",
            since: "2.2.12",
            run: Some(Handler::Session(len)),
            ..ROW
        },
        &Spec {
            name: "reset",
            arity: 2,
            syntax: Syntax::NONE,
            flags: FLAGS,
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::AllSucceeded),
            properties: &[Property::ClearsSlowlog],
            summary: "Clears all entries from the slow log.",
            since: "2.2.12",
            complexity: "O(N) where N is the number of entries in the slowlog",
            run: Some(Handler::Session(reset)),
            ..ROW
        },
    ],
    ..ROW
};

fn get(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let count = match args.len() {
        0 => GET_DEFAULT,
        1 => {
            let count = args.next_at_least(-1, "ERR count should be greater than or equal to -1")?;
            usize::try_from(count).unwrap_or(usize::MAX)
        }
        _ => return Err(wrong_subcommand_arity("SLOWLOG", "GET")),
    };
    let entries = context.gateway.stats.slowlog.newest(count, &context.session.viewer());
    Ok(Pending::Ready(Reply::array(entries.into_iter().map(describe))))
}

fn describe(entry: Entry) -> Reply {
    Reply::Array(vec![
        Reply::Integer(entry.id),
        Reply::Integer(entry.at.0 / 1000),
        Reply::Integer(i64::try_from(entry.took.as_micros()).unwrap_or(i64::MAX)),
        Reply::array(entry.words.into_iter().map(Reply::Bulk)),
        Reply::bulk(entry.client),
        Reply::bulk(entry.client_name),
    ])
}

fn len(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    Ok(Pending::Ready(Reply::length(context.gateway.stats.slowlog.len())))
}

fn reset(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    context.gateway.stats.slowlog.clear();
    Ok(Pending::Ready(Reply::OK))
}
