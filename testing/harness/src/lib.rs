//! Shared code for tests and benchmarks: a local cluster, a private Redis or PostgreSQL, and clients for them.
//!
//! It drives Tercet through the command line, as a user would, and links only against its search for PostgreSQL.

pub mod binary;
pub mod cgroup;
pub mod client;
pub mod exit;
pub mod feed;
pub mod guest;
pub mod http;
pub mod janitor;
pub mod layout;
pub mod peer;
pub mod ports;
pub mod postgres;
pub mod processes;
pub mod progress;
pub mod redis;
pub mod resp;
pub mod sql;
pub mod status;
pub mod tools;
pub mod up;
pub mod wait;
