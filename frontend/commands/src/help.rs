//! The HELP subcommand of a container, made from its rows.

use super::{Args, Call, Command, CommandError, Flag, Keys, Reply, Tips};

/// The template for the command table's rows of all HELP subcommands. Unlike other rows it is a constant
/// rather than a static, so that those rows can also inherit its `keys` and `tips`, which are empty.
pub(super) const HELP: Command = Command {
    name: "help",
    arity: 2,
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

/// Builds the HELP call of a command with subcommands. The reply has Redis's layout: a line of usage, then
/// the name and explanation of each subcommand.
pub(super) fn help(args: Args, container: &'static Command) -> Result<Call, CommandError> {
    args.finish()?;
    let name = container.name.to_ascii_uppercase();
    let usage = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let rows = container.subcommands.iter();
    let rows = rows.flat_map(|row| [row.name.to_ascii_uppercase(), format!("    {}", row.summary)]);
    let lines = Reply::array([usage].into_iter().chain(rows).map(|line| Reply::Simple(line.into())));
    Ok(Call::new([], move |_| Ok(lines.clone())))
}
