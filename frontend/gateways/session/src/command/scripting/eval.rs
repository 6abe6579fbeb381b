//! EVAL, EVALSHA, FCALL, and their read-only forms.

use tercet_commands::{
    Args, CodeSource, CommandError, Flag, KeyFlags, KeySpec, Keys, Property, Syntax, Tips,
};
use tercet_runner::Pending;
use tercet_table::Form;

use super::ROW;
use crate::command::scripting::invocation::Invocation;
use crate::command::{Handler, SessionContext, Spec};

const READ_ONLY: &[Flag] = &[
    Flag::ReadOnly,
    Flag::NoScript,
    Flag::Stale,
    Flag::SkipMonitor,
    Flag::NoMandatoryKeys,
    Flag::MovableKeys,
];

const MAY_WRITE: &str = "We cannot tell how the keys will be used so we assume the worst, RW and UPDATE";
const MAY_READ: &str = "We cannot tell how the keys will be used so we assume the worst, RO and ACCESS";

/// The default fields for the rows of the commands that run code.
static RUNS_CODE: Spec = Spec {
    arity: -3,
    syntax: Syntax::NONE,
    flags: &[Flag::NoScript, Flag::Stale, Flag::SkipMonitor, Flag::NoMandatoryKeys, Flag::MovableKeys],
    keys: Keys::NONE,
    tips: Tips::None,
    complexity: "Depends on the code that runs.",
    ..ROW
};

pub(super) static EVAL: Spec = Spec {
    name: "eval",
    syntax: Syntax("script numkeys [key ...] [arg ...]"),
    keys: Keys(&[KeySpec::counted(2, KeyFlags::READ_CHANGE).noting(MAY_WRITE)]),
    tips: Tips::None,
    properties: &[Property::Runs(CodeSource::Text)],
    summary: "Runs a Lua script.",
    since: "2.6.0",
    run: Some(Handler::Session(|context, args| run(context, &EVAL, args))),
    ..RUNS_CODE
};

pub(super) static EVAL_RO: Spec = Spec {
    name: "eval_ro",
    syntax: Syntax("script numkeys [key ...] [arg ...]"),
    flags: READ_ONLY,
    keys: Keys(&[KeySpec::counted(2, KeyFlags::READ).noting(MAY_READ)]),
    tips: Tips::None,
    properties: &[Property::Runs(CodeSource::Text)],
    summary: "Runs a Lua script, without letting it write.",
    run: Some(Handler::Session(|context, args| run(context, &EVAL_RO, args))),
    ..RUNS_CODE
};

pub(super) static EVALSHA: Spec = Spec {
    name: "evalsha",
    syntax: Syntax("sha1 numkeys [key ...] [arg ...]"),
    keys: Keys(&[KeySpec::counted(2, KeyFlags::READ_CHANGE)]),
    tips: Tips::None,
    properties: &[Property::Runs(CodeSource::Sha)],
    summary: "Runs the Lua script with a given SHA-1.",
    since: "2.6.0",
    run: Some(Handler::Session(|context, args| run(context, &EVALSHA, args))),
    ..RUNS_CODE
};

pub(super) static EVALSHA_RO: Spec = Spec {
    name: "evalsha_ro",
    syntax: Syntax("sha1 numkeys [key ...] [arg ...]"),
    flags: READ_ONLY,
    keys: Keys(&[KeySpec::counted(2, KeyFlags::READ)]),
    tips: Tips::None,
    properties: &[Property::Runs(CodeSource::Sha)],
    summary: "Runs the Lua script with a given SHA-1, without letting it write.",
    run: Some(Handler::Session(|context, args| run(context, &EVALSHA_RO, args))),
    ..RUNS_CODE
};

pub(super) static FCALL: Spec = Spec {
    name: "fcall",
    syntax: Syntax("function numkeys [key ...] [arg ...]"),
    keys: Keys(&[KeySpec::counted(2, KeyFlags::READ_CHANGE).noting(MAY_WRITE)]),
    tips: Tips::None,
    properties: &[Property::Runs(CodeSource::Function)],
    summary: "Calls a function.",
    notes: "Variables of a library do not keep their values from one call to the next.",
    run: Some(Handler::Session(|context, args| run(context, &FCALL, args))),
    ..RUNS_CODE
};

pub(super) static FCALL_RO: Spec = Spec {
    name: "fcall_ro",
    syntax: Syntax("function numkeys [key ...] [arg ...]"),
    flags: READ_ONLY,
    keys: Keys(&[KeySpec::counted(2, KeyFlags::READ).noting(MAY_READ)]),
    tips: Tips::None,
    properties: &[Property::Runs(CodeSource::Function)],
    summary: "Calls a function, without letting it write.",
    run: Some(Handler::Session(|context, args| run(context, &FCALL_RO, args))),
    ..RUNS_CODE
};

fn run(context: &mut SessionContext<'_>, row: &Spec, args: Args) -> Result<Pending, CommandError> {
    let invocation = Invocation::new(context, Form::of(row).ok_or(CommandError::SYNTAX)?, args);
    let executor = context.session.sequence.executor(context.coordinator);
    let keys = if context.session.sequence.must_wait() { invocation.keys().ok() } else { None };
    Ok(context.session.sequence.follow(context.coordinator, keys, async move {
        let (program, storing) = invocation.prepare().await?;
        let executed = executor.execute(program).await?;
        Ok(async move {
            storing.await;
            executed.durable().await
        })
    }))
}
