//! The commands for Lua scripts and functions.

mod eval;
mod function;
mod host;
pub(super) mod invocation;
mod script;

use std::sync::Arc;

use tercet_commands::{Category, CommandError, Flag, Reply};
use tercet_runner::{Failure, Pending, atomic};
use tercet_scripting::Kind;

use super::{SessionContext, Spec};
use crate::gateway::Gateway;

pub static COMMANDS: &[&Spec] = &[
    &eval::EVAL,
    &eval::EVAL_RO,
    &eval::EVALSHA,
    &eval::EVALSHA_RO,
    &eval::FCALL,
    &eval::FCALL_RO,
    &function::FUNCTION,
    &script::SCRIPT,
];

/// The default fields for the table rows of scripting commands.
static ROW: Spec = Spec {
    arity: 2,
    flags: &[Flag::NoScript],
    since: "7.0.0",
    ..Spec::template("scripting", &[Category::Scripting])
};

/// Starts work that goes on even if its client leaves.
fn start<F>(
    context: &SessionContext<'_>,
    work: impl FnOnce(Arc<Gateway>) -> F,
) -> Result<Pending, CommandError>
where
    F: Future<Output = Result<Reply, Failure>> + Send + 'static,
{
    Ok(atomic::start(work(context.gateway.clone())))
}

fn kill(context: &SessionContext<'_>, kind: Kind) -> Result<Pending, CommandError> {
    start(context, |gateway| async move {
        gateway.scripting.running().kill(kind).await?;
        Ok(Reply::OK)
    })
}
