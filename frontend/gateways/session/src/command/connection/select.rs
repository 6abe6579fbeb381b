//! SELECT.

use tercet_commands::{Args, CommandError, Flag, Keys, Limits, Property, Reply, Syntax, Tips, parse_i64};
use tercet_common::{Database, UnixMillis};
use tercet_runner::Pending;

use super::ROW;
use crate::command::{Handler, SessionContext, Spec};

pub(super) static SELECT: Spec = Spec {
    name: "select",
    arity: 2,
    syntax: Syntax("db"),
    flags: &[Flag::Loading, Flag::Stale, Flag::Fast],
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::SelectsDatabase],
    summary: "Changes the selected database.",
    since: "1.0.0",
    run: Some(Handler::Session(run)),
    ..ROW
};

fn run(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (word, limits) = (args.next_bytes()?, args.limits());
    let named = parse_i64(&word).and_then(|number| Database::new(number.try_into().ok()?));
    // Several shards have no durable database but 0. A cache needs nothing that they would have to share.
    let is_sharded = limits.is_sharded && !named.is_some_and(|database| context.gateway.is_cache(database));
    let mut args = Args::new(args.name(), args.database(), vec![word], UnixMillis::now)
        .within(Limits { is_sharded, ..limits });
    context.session.select(args.next_database("SELECT")?);
    Ok(Pending::Ready(Reply::OK))
}
