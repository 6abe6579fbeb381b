//! CLIENT REPLY, NO-EVICT, NO-TOUCH.

use std::sync::atomic::Ordering;

use tercet_commands::{Args, CommandError, Keys, Property, Reply, Syntax, Tips};
use tercet_runner::Pending;

use super::super::ROW;
use super::ADMIN;
use crate::command::{Handler, SessionContext, Spec};
use crate::state::ReplyMode;

pub(super) static REPLY: Spec = Spec {
    name: "reply",
    arity: 3,
    syntax: Syntax("<ON | OFF | SKIP>"),
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::SetsReplyMode, Property::NeedsConnection],
    summary: "Instructs the server whether to reply to commands.",
    since: "3.2.0",
    run: Some(Handler::Session(reply)),
    ..ROW
};

pub(super) static NO_EVICT: Spec = Spec {
    name: "no-evict",
    arity: 3,
    syntax: Syntax("<ON | OFF>"),
    flags: ADMIN,
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "Sets the client eviction mode of the connection.",
    since: "7.0.0",
    notes: "Clients are not evicted; the mode is only shown.",
    run: Some(Handler::Session(no_evict)),
    ..ROW
};

pub(super) static NO_TOUCH: Spec = Spec {
    name: "no-touch",
    arity: 3,
    syntax: Syntax("<ON | OFF>"),
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "Controls whether commands sent by the client affect the LRU/LFU of accessed keys.",
    since: "7.2.0",
    run: Some(Handler::Session(no_touch)),
    ..ROW
};

fn reply(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let choices = [("ON", ReplyMode::On), ("OFF", ReplyMode::Off), ("SKIP", ReplyMode::SkipNext)];
    match (args.take_choice(&choices).ok_or(CommandError::SYNTAX)?, context.session.reply_mode) {
        (ReplyMode::SkipNext, ReplyMode::Off) => {}
        (mode, _) => context.session.reply_mode = mode,
    }
    // This reply is sent only for ON, because the connection checks the mode afterwards.
    Ok(Pending::Ready(Reply::OK))
}

fn no_evict(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let on = on_or_off(&mut args)?;
    context.session.client.no_evict.store(on, Ordering::Relaxed);
    Ok(Pending::Ready(Reply::OK))
}

fn no_touch(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let on = on_or_off(&mut args)?;
    context.session.client.no_touch.store(on, Ordering::Relaxed);
    Ok(Pending::Ready(Reply::OK))
}

fn on_or_off(args: &mut Args) -> Result<bool, CommandError> {
    args.take_choice(&[("ON", true), ("OFF", false)]).ok_or(CommandError::SYNTAX)
}
