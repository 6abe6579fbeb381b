//! COMMAND, COMMAND INFO: ten fields per command.

use tercet_commands::{Args, CommandError, Flag, Keys, Reply};
use tercet_runner::Pending;

use super::key_specs::{self, status_set};
use super::{FLAGS, ROW, tips};
use crate::command::table::Entry;
use crate::command::{Handler, SessionContext, Spec};
use crate::gateway::Gateway;

pub(super) const INFO: Spec = Spec {
    name: "info",
    arity: -2,
    flags: FLAGS,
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

fn describe(entry: &Entry, gateway: &Gateway) -> Reply {
    // They let clients split commands that are atomic while there has only ever been one shard.
    let has_tips = gateway.failover.was_resharded() && gateway.is_cluster();
    let tips = if has_tips { tips::of(entry.name) } else { Vec::new() };
    let spec = entry.spec;
    let Keys { first, last, step } = key_specs::routed_by(entry);
    Reply::Array(vec![
        Reply::bulk(entry.name),
        Reply::Integer(spec.arity.into()),
        status_set(spec.flags.iter().map(|flag| flag_name(*flag).to_owned())),
        Reply::Integer(first.into()),
        Reply::Integer(last.into()),
        Reply::Integer(step.into()),
        status_set(categories(entry).into_iter().map(|category| format!("@{category}"))),
        Reply::Set(tips.into_iter().map(Reply::bulk).collect()),
        key_specs::describe(entry),
        Reply::Set(entry.subcommands(gateway.table).map(|sub| describe(sub, gateway)).collect()),
    ])
}

/// Returns the name under which COMMAND INFO lists a flag.
fn flag_name(flag: Flag) -> &'static str {
    match flag {
        Flag::Write => "write",
        Flag::ReadOnly => "readonly",
        Flag::DenyOom => "denyoom",
        Flag::Admin => "admin",
        Flag::PubSub => "pubsub",
        Flag::NoScript => "noscript",
        Flag::Loading => "loading",
        Flag::Stale => "stale",
        Flag::Fast => "fast",
        Flag::NoAuth => "no_auth",
        Flag::AllowBusy => "allow_busy",
        Flag::MovableKeys => "movablekeys",
        Flag::Blocking => "blocking",
        Flag::NoAsyncLoading => "no_async_loading",
        Flag::NoMulti => "no_multi",
        Flag::SkipSlowlog => "skip_slowlog",
        Flag::SkipMonitor => "skip_monitor",
        Flag::NoMandatoryKeys => "no_mandatory_keys",
        Flag::Asking => "asking",
    }
}

/// The names of all ACL categories that [`categories`] can return.
pub(crate) const CATEGORIES: &[&str] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "json",
    "search",
    "bloom",
];

/// ACL categories, without their `@`, in the order in which Redis names them.
pub(crate) fn categories(entry: &Entry) -> Vec<&'static str> {
    let spec = entry.spec;
    let has = |flag| spec.flags.contains(&flag);
    let command = entry.name.split('|').next().unwrap_or_default();
    // Does nothing itself, its subcommands do.
    let is_container = spec.run.is_none();
    let sorts = matches!(entry.name, "sort" | "sort_ro");
    // COMMAND, WAIT and the modes of cluster clients are about the connection too.
    let connection = spec.group == "connection" && !is_container
        || matches!(command, "command" | "wait" | "waitaof" | "asking" | "readonly" | "readwrite");
    [
        (
            "keyspace",
            spec.group == "generic"
                && !matches!(command, "memory" | "wait" | "waitaof")
                && !is_container
                && !sorts
                || WHOLE_KEYSPACE.contains(&entry.name),
        ),
        ("read", has(Flag::ReadOnly) && spec.group != "scripting"),
        ("write", has(Flag::Write)),
        ("set", spec.group == "set" || sorts),
        ("sortedset", spec.group == "sorted-set" || sorts),
        ("list", spec.group == "list" || sorts),
        ("hash", spec.group == "hash"),
        ("string", spec.group == "string"),
        ("bitmap", spec.group == "bitmap"),
        ("hyperloglog", spec.group == "hyperloglog"),
        ("geo", spec.group == "geo"),
        ("stream", spec.group == "stream" && !is_container),
        ("pubsub", has(Flag::PubSub)),
        ("admin", has(Flag::Admin) || matches!(entry.name, "role" | "lastsave")),
        ("fast", has(Flag::Fast)),
        ("slow", !has(Flag::Fast)),
        ("blocking", has(Flag::Blocking)),
        ("dangerous", has(Flag::Admin) || sorts || DANGEROUS.contains(&entry.name)),
        ("connection", connection),
        ("transaction", spec.group == "transactions"),
        ("scripting", spec.group == "scripting" && !is_container),
        ("json", spec.group == "json" && !is_container),
        ("search", spec.group == "search"),
        ("bloom", spec.group == "bf"),
    ]
    .into_iter()
    .filter_map(|(category, is_one)| is_one.then_some(category))
    .collect()
}

/// Commands on all keys that are not of the group `generic`.
const WHOLE_KEYSPACE: &[&str] = &["dbsize", "flushall", "flushdb", "swapdb"];
/// Commands that may do harm or tell too much, beside administration.
const DANGEROUS: &[&str] =
    &["flushall", "flushdb", "info", "keys", "lastsave", "restore", "restore-asking", "role", "swapdb"];
