//! Sockets and threads for frontends and workers, which take neither from tokio directly.
//!
//! These are tokio's own, unless the program has installed a simulator. That is possible only with
//! the feature `simulation`; without it the wrappers compile to nothing.

pub mod beat;
pub mod blocking;
pub mod dns;
pub mod fail_stop;
pub mod file;
pub mod idle;
pub mod net;
pub mod owner;
#[cfg(feature = "simulation")]
pub mod simulation;
pub mod statistics;
pub mod thread;
