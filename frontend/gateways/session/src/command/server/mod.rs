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

use tercet_commands::Flag;

pub use self::config::{apply_kept_parameters, changed_parameters, restore_parameter};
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
    flags: &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale],
    ..Spec::template("server", &[])
};
