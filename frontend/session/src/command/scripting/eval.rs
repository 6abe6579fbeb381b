//! `EVAL script numkeys [key …] [arg …]`, EVALSHA, FCALL, and their read-only forms.

use tercet_commands::{Args, CommandError, Flag};
use tercet_runner::Pending;

use super::ROW;
use crate::command::{Handler, SessionContext, Spec};
use crate::scripting::invocation::{Form, Invocation};

const READ_ONLY: &[Flag] = &[
    Flag::ReadOnly,
    Flag::NoScript,
    Flag::Stale,
    Flag::SkipMonitor,
    Flag::NoMandatoryKeys,
    Flag::MovableKeys,
];

const RUNS_CODE: Spec = Spec {
    arity: -3,
    flags: &[Flag::NoScript, Flag::Stale, Flag::SkipMonitor, Flag::NoMandatoryKeys, Flag::MovableKeys],
    complexity: "Depends on the code that runs.",
    ..ROW
};

pub(super) const EVAL: Spec = Spec {
    name: "eval",
    summary: "Runs a Lua script.",
    since: "2.6.0",
    run: Some(Handler::Session(|context, args| run(context, "eval", args))),
    ..RUNS_CODE
};

pub(super) const EVAL_RO: Spec = Spec {
    name: "eval_ro",
    flags: READ_ONLY,
    summary: "Runs a Lua script, without letting it write.",
    run: Some(Handler::Session(|context, args| run(context, "eval_ro", args))),
    ..RUNS_CODE
};

pub(super) const EVALSHA: Spec = Spec {
    name: "evalsha",
    summary: "Runs the Lua script with a given SHA-1.",
    since: "2.6.0",
    run: Some(Handler::Session(|context, args| run(context, "evalsha", args))),
    ..RUNS_CODE
};

pub(super) const EVALSHA_RO: Spec = Spec {
    name: "evalsha_ro",
    flags: READ_ONLY,
    summary: "Runs the Lua script with a given SHA-1, without letting it write.",
    run: Some(Handler::Session(|context, args| run(context, "evalsha_ro", args))),
    ..RUNS_CODE
};

pub(super) const FCALL: Spec = Spec {
    name: "fcall",
    summary: "Calls a function.",
    notes: "Variables of a library do not keep their values from one call to the next.",
    run: Some(Handler::Session(|context, args| run(context, "fcall", args))),
    ..RUNS_CODE
};

pub(super) const FCALL_RO: Spec = Spec {
    name: "fcall_ro",
    flags: READ_ONLY,
    summary: "Calls a function, without letting it write.",
    run: Some(Handler::Session(|context, args| run(context, "fcall_ro", args))),
    ..RUNS_CODE
};

fn run(context: &mut SessionContext<'_>, name: &'static str, args: Args) -> Result<Pending, CommandError> {
    let invocation = Invocation::new(context, Form::of(name).ok_or(CommandError::SYNTAX)?, args);
    let executor = context.session.sequence.executor(context.coordinator);
    let keys = if context.session.sequence.must_wait() { invocation.keys().ok() } else { None };
    Ok(context.session.sequence.follow(context.coordinator, keys, async move {
        Ok(executor.execute(invocation.into_program().await?).await?.durable())
    }))
}
