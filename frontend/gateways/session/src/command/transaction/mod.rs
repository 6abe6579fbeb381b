//! MULTI, EXEC, DISCARD, WATCH, UNWATCH.

mod effect;
mod exec;
mod watch;

use tercet_commands::{Args, Category, CommandError, Flag, Keys, Property, Reply, Syntax, Tips};
use tercet_runner::Pending;

pub(crate) use self::exec::step_on_keys;
use super::{Handler, SessionContext, Spec};
use crate::multi::Queue;

pub static COMMANDS: &[&Spec] = &[&DISCARD, &exec::EXEC, &MULTI, &watch::UNWATCH, &watch::WATCH];

static MULTI: Spec = Spec {
    name: "multi",
    arity: 1,
    syntax: Syntax::NONE,
    flags: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::AllowBusy],
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[Category::Transaction],
    properties: &[Property::NeverQueued, Property::OpensQueue, Property::NeedsConnection],
    group: "transactions",
    summary: "Starts a transaction.",
    since: "1.2.0",
    complexity: "O(1)",
    notes: "",
    subcommands: &[],
    run: Some(Handler::Session(multi)),
};

static DISCARD: Spec = Spec {
    name: "discard",
    syntax: Syntax::NONE,
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::NeverQueued, Property::DiscardsQueue, Property::NeedsConnection],
    summary: "Discards a transaction.",
    since: "2.0.0",
    complexity: "O(N), when N is the number of queued commands",
    run: Some(Handler::Session(discard)),
    ..MULTI
};

fn multi(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    if context.session.multi.is_some() {
        return Err(CommandError::text("ERR MULTI calls can not be nested"));
    }
    context.session.multi = Some(Queue::default());
    Ok(Pending::Ready(Reply::OK))
}

fn discard(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    if context.session.multi.take().is_none() {
        return Err(CommandError::text("ERR DISCARD without MULTI"));
    }
    context.session.watching.take();
    Ok(Pending::Ready(Reply::OK))
}
