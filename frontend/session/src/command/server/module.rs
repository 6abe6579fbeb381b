//! MODULE LIST. Tercet loads no modules. It names Redis's module for JSON, because clients look for it there.

use tercet_commands::{Args, CommandError, Flag, Reply, json};
use tercet_runner::Pending;

use super::{HELP, ROW};
use crate::command::help::help;
use crate::command::{Handler, SessionContext, Spec};

pub(super) const MODULE: Spec = Spec {
    name: "module",
    arity: -2,
    flags: &[],
    summary: "A container for module commands.",
    since: "4.0.0",
    complexity: "Depends on subcommand.",
    subcommands: &[
        Spec { run: Some(Handler::Session(module_help)), ..HELP },
        Spec {
            name: "list",
            arity: 2,
            flags: &[Flag::Admin, Flag::NoScript],
            summary: "Returns the modules of Redis whose commands are built in.",
            since: "4.0.0",
            run: Some(Handler::Session(module_list)),
            ..ROW
        },
    ],
    ..ROW
};

fn module_help(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    help(context, "module")
}

fn module_list(_: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let fields = [
        ("name", Reply::bulk(json::MODULE_NAME)),
        ("ver", Reply::Integer(json::MODULE_VERSION)),
        ("path", Reply::bulk("")),
        ("args", Reply::array([])),
    ];
    Ok(Pending::Ready(Reply::array([Reply::Map(
        fields.map(|(name, value)| (Reply::bulk(name), value)).into(),
    )])))
}
