//! Runs the commands of clients, whichever gateway they came through.
//!
//! ```text
//! words ─▶ table ─row─▶ permissions ─▶ MULTI queue, or handler ─▶ pipeline ─▶ replies, in order
//! ```
//!
//! `dispatch` takes one client's commands along this path, and `gateway` is the state that all
//! clients share. Commands live in `command` and know no wire format.

pub(crate) mod access;
pub mod acl;
mod admission;
pub(crate) mod blocked;
pub(crate) mod budget;
pub mod clients;
pub mod command;
pub(crate) mod dispatch;
pub(crate) mod exchange;
pub mod failover;
pub(crate) mod freshness;
pub mod gateway;
mod growth;
pub(crate) mod intake;
mod keyspace;
pub mod latency;
mod monitor;
pub(crate) mod multi;
pub(crate) mod neighbours;
pub mod pause;
pub mod pipeline;
pub(crate) mod resharding;
pub(crate) mod routing;
mod saving;
pub(crate) mod scripting;
pub mod slowlog;
mod state;
pub mod stats;
mod traced;

pub use state::{ReplyMode, Session, SyncOptions, Version};
