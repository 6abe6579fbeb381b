//! COMMAND and its subcommands, which show the command table to clients.

mod docs;
mod get_keys;
mod info;
mod key_specs;
mod list;

use tercet_commands::{Args, Category, CommandError, Flag, Keys, Property, Reply, Syntax, Tips};
use tercet_runner::Pending;

use super::ROW;
use crate::command::help::HELP;
use crate::command::{Handler, SessionContext, Spec};

const FLAGS: &[Flag] = &[Flag::Loading, Flag::Stale];

pub(super) static COMMAND: Spec = Spec {
    name: "command",
    arity: -1,
    syntax: Syntax::NONE,
    flags: FLAGS,
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[Category::Connection],
    properties: &[
        Property::NeedsNoUserCheck,
        Property::Diagnostic,
        Property::OnSentinelPort,
        Property::HintsAtClusterClient,
    ],
    summary: "Returns detailed information about all commands.",
    since: "2.8.13",
    complexity: "O(N) where N is the total number of commands",
    subcommands: &[
        &Spec {
            name: "count",
            arity: 2,
            syntax: Syntax::NONE,
            flags: FLAGS,
            keys: Keys::NONE,
            tips: Tips::None,
            categories: &[Category::Connection],
            summary: "Returns a count of commands.",
            since: "2.8.13",
            run: Some(Handler::Session(count)),
            ..ROW
        },
        &docs::DOCS,
        &get_keys::GETKEYS,
        &get_keys::GETKEYSANDFLAGS,
        &Spec { categories: &[Category::Connection], ..HELP },
        &info::INFO,
        &list::LIST,
    ],
    run: Some(Handler::Session(info::all)),
    ..ROW
};

fn count(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    Ok(Pending::Ready(Reply::length(context.gateway.table.commands().count())))
}
