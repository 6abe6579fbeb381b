//! Runs data commands over the coordinator, for every gateway. A parsed command arrives as a *call*: its
//! keys, and a function of their values. This crate fetches and locks the keys, runs the function, commits
//! its changes, and returns the reply as a [`Pending`] future.
//!
//! Every call enters through a [`Sequence`], which chooses its route. Each route has one module:
//!
//! ```text
//! read        one key that is only read     read ─▶ function ─▶ reply
//! overwrite   one key that is overwritten   function ─▶ put ─▶ reply
//! cached      either of these in a cache    function ─▶ reply
//! atomic      anything else                 lock ─▶ function ─▶ commit ─▶ reply
//! squash      neighbours in a pipeline,     one read or one transaction for all of them
//!             or lone writes that coincide
//! blocking    a call that may wait          a transaction of its own, or the one that gives it something
//! ```

pub mod atomic;
pub mod batch;
pub mod blessings;
pub mod blocking;
mod cached;
pub mod draft;
mod meter;
mod offload;
mod overwrite;
mod pending;
pub mod program;
mod read;
pub mod reaper;
mod receipts;
pub mod rows;
mod scout;
mod sequence;
mod squash;
#[cfg(test)]
mod tests;
mod thread;
pub mod watch;

use std::cell::RefCell;

use tercet_commands::{Call, CommandError, Limits, Random};
use tercet_coordinator::Coordinator;

pub use self::meter::Meter;
pub use self::offload::{offload, offload_patiently};
pub use self::pending::{Failure, Pending};
pub use self::sequence::Sequence;
pub use self::squash::lone::LoneWrites;
pub use self::squash::{SizeLimits, Ticket};

/// The most keys that one command or transaction may name. All of them are in memory while it runs. This
/// crate's tests have a lower limit, so that they can reach it.
pub const KEYS_MAX: usize = if cfg!(test) { 1 << 13 } else { 1 << 20 };

thread_local! {
    /// The random generator for the commands that run on this thread. It is seeded once, and each command continues
    /// where the one before has stopped.
    static RANDOM: RefCell<Random> = RefCell::new(Random::new(rand::random()));
}

/// Starts a call by itself, without ordering it after any other call of its client.
pub fn start(coordinator: &Coordinator, call: Call) -> Result<Pending, CommandError> {
    Sequence::default().start(coordinator, call)
}

pub fn check_key_count(count: usize) -> Result<(), CommandError> {
    if count <= KEYS_MAX {
        return Ok(());
    }
    Err(CommandError::fatal(format!("ERR a command may name at most {KEYS_MAX} keys")))
}

/// Returns the cluster's limits on a call's arguments and result, such as the largest value and the number of
/// databases.
pub fn limits(coordinator: &Coordinator) -> Limits {
    Limits {
        value_bytes_max: coordinator.value_bytes_max(),
        databases: coordinator.databases(),
        is_sharded: coordinator.shards().is_some(),
    }
}
