//! Runs the commands of clients, whichever gateway they came through.
//!
//! ```text
//! words ─▶ table ─row─▶ permissions ─▶ MULTI queue, or handler ─▶ pipeline ─▶ replies, in order
//! ```
//!
//! `dispatch` takes one client's commands along this path, and `gateway` is the state that all
//! clients share. Commands live in `command` and know no wire format.
//!
//! Imports point one way: from `dispatch` through `command` and `state` to `gateway`, and from there to its parts, which
//! know nothing of it.

pub mod abandonment;
mod access;
pub mod blocked;
pub mod client_hints;
pub mod clients;
pub mod command;
pub mod confirmation;
mod description;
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
pub mod orders;
pub mod outbox;
pub mod pause;
pub mod pipeline;
pub mod rdb_writer;
pub mod replication;
pub mod replies;
pub mod resharding;
pub mod revocation;
mod roles;
pub mod routing;
mod save_history;
mod saving;
mod senders;
pub mod slowlog;
mod state;
pub mod stats;
mod traced;

pub use encode::Version;
pub use state::{Provisional, ReplyMode, Session, SyncOptions};
pub use tercet_scripting::check_library;
