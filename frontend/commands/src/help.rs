//! The HELP subcommand of a container, made from its rows.

use super::{Args, Call, Command, CommandError, Flag, Keys, Syntax, Tips};

/// The template for the command table's rows of all HELP subcommands. Unlike other rows it is a constant
/// rather than a static, so that those rows can also inherit its `syntax`, `keys` and `tips`, which are empty.
pub(super) const HELP: Command = Command {
    name: "help",
    arity: 2,
    syntax: Syntax::NONE,
    flags: &[Flag::Loading, Flag::Stale],
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[],
    properties: &[],
    group: "",
    summary: "Returns helpful text about the different subcommands.",
    since: "5.0.0",
    complexity: "O(1)",
    notes: "",
    subcommands: &[],
    run: None,
};

/// Builds the HELP call of a command with subcommands.
pub(super) fn help(args: Args, container: &'static Command) -> Result<Call, CommandError> {
    args.finish()?;
    Ok(Call::new([], |_| Ok(container.help())))
}
