//! Shared code for tests and benchmarks: a local cluster, a private Redis, and clients for both.
//!
//! It drives Tercet through the command line, as a user would, and does not link against it.

pub mod binary;
pub mod cgroup;
pub mod client;
pub mod exit;
pub mod guest;
pub mod http;
pub mod layout;
pub mod peer;
pub mod ports;
pub mod processes;
pub mod progress;
pub mod redis;
pub mod resp;
pub mod sql;
pub mod status;
pub mod tools;
pub mod up;
pub mod wait;
