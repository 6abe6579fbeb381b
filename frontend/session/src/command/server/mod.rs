//! Commands about the server.

mod acl;
mod cluster;
pub(crate) mod commands;
mod config;
mod debug;
pub(crate) mod follow;
mod info;
mod latency;
mod lolwut;
mod memory;
mod module;
mod monitor;
mod role;
mod save;
mod sentinel;
mod shutdown;
mod slowlog;
mod snapshot;
mod sync;
mod time;
mod wait;

use tercet_commands::{Flag, Keys, Syntax, Tips};

pub(crate) use self::config::value as parameter_value;
pub use self::config::{changed_parameters, restore_parameter};
pub use self::sentinel::events::{announce_switch, update_frontends};
use super::Spec;

pub static COMMANDS: &[&Spec] = &[
    &acl::ACL,
    &cluster::ASKING,
    &save::BGREWRITEAOF,
    &save::BGSAVE,
    &cluster::CLUSTER,
    &commands::COMMAND,
    &config::CONFIG,
    &debug::DEBUG,
    &follow::FOLLOW,
    &info::INFO,
    &save::LASTSAVE,
    &latency::LATENCY,
    &lolwut::LOLWUT,
    &memory::MEMORY,
    &module::MODULE,
    &monitor::MONITOR,
    &sync::PSYNC,
    &cluster::READONLY,
    &cluster::READWRITE,
    &sync::REPLCONF,
    &role::REPLICAOF,
    &role::ROLE,
    &save::SAVE,
    &sentinel::SENTINEL,
    &shutdown::SHUTDOWN,
    &role::SLAVEOF,
    &slowlog::SLOWLOG,
    &snapshot::SNAPSHOT,
    &sync::SYNC,
    &time::TIME,
    &wait::WAIT,
    &wait::WAITAOF,
];

/// The default fields for the table rows of server commands.
static ROW: Spec = Spec {
    name: "",
    arity: 1,
    syntax: Syntax::NONE,
    flags: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    keys: Keys::NONE,
    tips: Tips::None,
    categories: &[],
    properties: &[],
    group: "server",
    summary: "",
    since: "",
    complexity: "O(1)",
    notes: "",
    subcommands: &[],
    run: None,
};

/// The defaults for the rows of all HELP subcommands. Unlike other rows it is a constant, so that they also
/// inherit that they have no arguments, no keys and no tips.
const HELP: Spec = Spec {
    name: "help",
    arity: 2,
    syntax: Syntax::NONE,
    flags: &[Flag::Loading, Flag::Stale],
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "Returns helpful text about the different subcommands.",
    since: "5.0.0",
    ..ROW
};
