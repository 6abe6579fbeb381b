//! A command table for the tests of this crate.

use std::sync::LazyLock;

use tercet_commands::{GROUPS, Property};
use tercet_table::{CommandTable, Run, Spec};

const ROW: Spec = Spec { arity: -2, run: Some(Run::Session), ..Spec::template("server", &[]) };
static SELECT: Spec = Spec { name: "select", properties: &[Property::SelectsDatabase], ..ROW };
static CONFIG: Spec = Spec { name: "config", subcommands: &[&Spec { name: "get", ..ROW }], ..ROW };

/// The data commands, with a command that rules may limit to one argument, and one that has a subcommand.
pub(crate) static TABLE: LazyLock<CommandTable> = LazyLock::new(|| {
    let data = Vec::from_iter(GROUPS.iter().copied().flatten().map(|row| row.map(Run::Call)));
    CommandTable::new(&[&data, &[&SELECT, &CONFIG]]).unwrap()
});
