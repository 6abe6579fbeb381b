//! The RESP gateway: Redis's protocol over the coordinator.
//!
//! ```text
//! socket ─bytes─▶ scanner ─words─▶ table ─row─▶ handler ─▶ coordinator
//!    ▲                                             │
//!    └─bytes── encode ◀─reply, in order── pipeline ◀┘
//! ```
//!
//! `server` accepts, `connection` runs one client, `gateway` is what they share. Commands live in
//! `command`, a file each or a file per family, and see no bytes of the protocol.

mod access;
pub mod acl;
pub mod clients;
pub mod command;
pub mod connection;
pub mod encode;
pub mod failover;
pub mod gateway;
pub(crate) mod handover;
mod inline;
mod keyspace;
pub mod latency;
mod monitor;
mod multi;
pub mod output;
pub mod pause;
pub mod pipeline;
mod push;
pub mod scanner;
pub(crate) mod scripting;
pub mod server;
pub mod session;
pub mod slowlog;
pub mod stats;
#[cfg(test)]
pub(crate) mod tests;
mod traced;

pub use server::serve;
