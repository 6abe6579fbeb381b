//! A worker: one storage node over its own dedicated PostgreSQL, which it alone writes.
//!
//! ```text
//!   frontend ──Exchange──▶ service ──▶ engine ──▶ replica   the rules, pure
//!                                        └──────▶ store     PostgreSQL
//!   frontend ◀─Heartbeat── heartbeat ──▶ engine
//!   Prometheus ──────────▶ http
//! ```

pub mod config;
pub mod engine;
mod heartbeat;
mod http;
pub mod replica;
mod service;
pub mod sole;
pub mod store;
mod symptoms;
#[cfg(test)]
mod tests;
mod worker;

pub use config::{Config, SchemaName};
pub use worker::{RunError, Worker, run};
