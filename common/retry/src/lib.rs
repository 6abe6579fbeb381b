//! Decides when to try again after a failure. The crate is pure: callers pass the time and a seed, and do the waiting.

pub mod backoff;
pub mod breaker;
