//! The HELP subcommand of every container, made from its rows.

use tercet_commands::CommandError;
use tercet_runner::Pending;

use super::SessionContext;

/// Builds the reply to the HELP subcommand of `container`.
pub(super) fn help(context: &SessionContext<'_>, container: &str) -> Result<Pending, CommandError> {
    let entry = context.gateway.table.find(container.as_bytes()).ok_or(CommandError::SYNTAX)?;
    Ok(Pending::Ready(entry.spec.help()))
}
