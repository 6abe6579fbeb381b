//! Runs the commands of clients, whichever gateway they came through.
//!
//! ```text
//! words ─▶ table ─row─▶ permissions ─▶ MULTI queue, or handler ─▶ pipeline ─▶ replies, in order
//! ```
//!
//! `dispatch` takes one client's commands along this path, and `gateway` is the state that all
//! clients share. Commands live in `command` and know no wire format.

pub mod abandonment;
pub mod access;
pub mod blocked;
pub mod clients;
pub mod command;
pub mod discovery;
pub mod dispatch;
pub mod encode;
pub mod exchange;
pub mod failover;
pub mod freshness;
pub mod gateway;
mod growth;
mod health;
pub mod latency;
mod monitor;
pub mod multi;
pub mod neighbours;
pub mod pause;
pub mod pipeline;
pub mod rdb_writer;
mod replication;
pub mod replies;
pub mod resharding;
mod roles;
pub mod routing;
mod saving;
pub mod slowlog;
mod state;
pub mod stats;
mod traced;

pub use state::{ReplyMode, Session, SyncOptions, Version};
pub use tercet_scripting::check_library;
