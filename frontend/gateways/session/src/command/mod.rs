//! The commands: one file each (or one per family of thin variants), one row each in
//! [`table::TABLE`].
//!
//! Most data commands are functions of the crate `tercet_commands`; here are those that need more
//! than the values of their keys: the coordinator, the connection or the server.
//!
//! A row is the only place that describes a command: see [`tercet_commands::Spec`]. Arity checks,
//! permissions, routing, metric labels, COMMAND and the documentation derive from it.
//! The handler parses its arguments first and acts after, so a bad argument never has a side
//! effect.

pub mod connection;
pub mod generic;
mod help;
mod keyspace;
pub mod pubsub;
pub mod scripting;
pub mod search;
pub mod server;
pub mod table;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
pub mod transaction;

use std::sync::Arc;

use tercet_commands::{Args, CommandError, Parse};
use tercet_coordinator::Coordinator;
use tercet_runner::Pending;
use tercet_table::{DataHandler, ListingHandler};

use super::gateway::Gateway;
use super::state::Session;

/// A row of the command table: the description of a command, with its [`Handler`].
pub type Spec = tercet_commands::Spec<Handler>;

/// The handler that runs a command.
#[derive(Debug, Clone, Copy)]
pub enum Handler {
    /// The parser of a command that is a function of its keys' values. [`tercet_runner`] runs the call.
    Call(Parse),
    /// A handler for a data command that needs the coordinator itself, and not just the values of
    /// its keys.
    Data(DataHandler),
    /// A handler like [`Self::Data`] for a command that lists names of keys. It shows only those that the viewer sees.
    Listing(ListingHandler),
    /// A handler for a command that needs the client's session or the server's state.
    Session(SessionHandler),
}

/// The function that runs a command about the connection or the server. It returns the reply, or a
/// future of it.
pub type SessionHandler = fn(&mut SessionContext<'_>, Args) -> Result<Pending, CommandError>;

/// The state that a [`SessionHandler`] may touch.
///
/// Changes to the session hold from the next command on: every command of this kind runs alone in
/// its connection's pipeline.
pub struct SessionContext<'a> {
    pub gateway: &'a Arc<Gateway>,
    pub session: &'a mut Session,
    /// Whether the command may block or wait for the cluster. It is false inside a transaction or
    /// script.
    pub may_wait: bool,
    /// The coordinator through which this command reaches the keys. With several shards, it is that
    /// of the command's shard if it has one.
    pub coordinator: &'a Coordinator,
}
