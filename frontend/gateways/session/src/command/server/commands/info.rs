//! COMMAND, COMMAND INFO: ten fields per command.

use strum::VariantArray;
use tercet_commands::{Args, Category, CommandError, Flag, Keys, Positions, Reply, Syntax, Tips};
use tercet_runner::Pending;
use tercet_table::Entry;

use super::key_specs::{self, status_set};
use super::{FLAGS, ROW};
use crate::command::{Handler, SessionContext, Spec};
use crate::gateway::Gateway;

pub(super) static INFO: Spec = Spec {
    name: "info",
    arity: -2,
    syntax: Syntax("[command ...]"),
    flags: FLAGS,
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[Category::Connection],
    summary: "Returns information about one, multiple or all commands.",
    since: "2.8.13",
    complexity: "O(N) where N is the number of commands to look up",
    run: Some(Handler::Session(run)),
    ..ROW
};

pub(super) fn all(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let table = context.gateway.table;
    Ok(Pending::Ready(Reply::Array(table.commands().map(|entry| describe(entry, context.gateway)).collect())))
}

fn run(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    if args.is_empty() {
        return all(context, args);
    }
    let table = context.gateway.table;
    let rows = args
        .rest()
        .into_iter()
        .map(|name| table.find(&name).map_or(Reply::Null, |entry| describe(entry, context.gateway)));
    Ok(Pending::Ready(Reply::Array(rows.collect())))
}

/// Returns the ten fields that COMMAND INFO shows for a command.
fn describe(entry: &Entry, gateway: &Gateway) -> Reply {
    // Tips let clients split commands that are atomic while there has only ever been one shard.
    let has_tips = gateway.failover.was_resharded() && gateway.is_cluster();
    let spec = entry.spec;
    let Positions { first, last, step } = spec.keys.routed_positions();
    let categories = Category::VARIANTS.iter().filter(|category| spec.is_in(**category));
    Reply::Array(vec![
        Reply::bulk(entry.name),
        Reply::Integer(spec.arity.into()),
        status_set(spec.flags.iter().map(Flag::to_string)),
        Reply::Integer(first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(step.into()),
        status_set(categories.map(|category| format!("@{category}"))),
        Reply::Set(spec.tips.names().filter(|_| has_tips).map(Reply::bulk).collect()),
        key_specs::describe(&spec.keys),
        Reply::Set(entry.subcommands(gateway.table).map(|sub| describe(sub, gateway)).collect()),
    ])
}
