//! The controller: two gateways (RESP and REST) over one coordinator, the ring, and membership. It
//! keeps no user data.
//!
//! ```text
//! resp ─┐                                    ┌─ links (one per worker: batches over gRPC streams)
//!       ├─▶ session ─▶ runner ─▶ coordinator ┤
//! rest ─┘                                    └─ membership (heartbeats in, ring out)
//! ```

mod activity;
pub mod config;
pub mod coordinator;
mod document;
pub mod encode;
pub mod healing;
pub mod hub;
pub mod lifecycle;
pub mod links;
pub mod membership;
mod peer;
pub mod rdb_writer;
pub mod receipts;
pub mod resp;
pub mod rest;
pub mod runner;
pub mod server;
pub mod session;
mod trace;
pub mod waiters;

pub use config::Config;
pub use server::{Frontend, StartError, run};
