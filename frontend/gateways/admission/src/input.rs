//! Counts the input that all clients have sent, and that has not started: incomplete commands, and those that wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tercet_config::Config;
use tokio::sync::Semaphore;

/// The size, in bytes, up to which a client's incomplete command is accepted even if
/// [the input is full](Input::is_full).
pub const PARTIAL_BYTES_FREE: usize = 1024 * 1024;

/// A command of several values (MSET) may be this many times as long as the longest value, and at
/// most 1 GiB.
const VALUES_PER_COMMAND: usize = 4;

/// The incomplete and waiting commands of all Redis clients.
pub struct Input {
    /// The sum of the sizes that the connections have last reported through [`Self::change`].
    bytes: AtomicUsize,
    bytes_max: usize,
    command_bytes_max: usize,
    passes: Arc<Semaphore>,
}

impl Input {
    pub(crate) fn new(config: &Config) -> Self {
        let command_bytes = config.value_bytes_max.saturating_mul(VALUES_PER_COMMAND);
        Self {
            bytes: AtomicUsize::new(0),
            bytes_max: config.memory.input_bytes,
            command_bytes_max: command_bytes.min(2 * Config::VALUE_BYTES_CEILING),
            passes: Arc::new(Semaphore::new(config.memory.input_passes)),
        }
    }

    /// Returns the size of the largest command that a client may send.
    #[inline]
    pub fn command_bytes_max(&self) -> usize {
        self.command_bytes_max
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the [passes](crate::intake) that let a few clients go on reading large commands while the input is crowded.
    #[inline]
    pub fn passes(&self) -> &Arc<Semaphore> {
        &self.passes
    }

    /// Whether the input has reached its limit, for a client that holds `own` bytes of it. If so, that client is
    /// disconnected if it holds more than [`PARTIAL_BYTES_FREE`], and its command may not wait for room. One command of
    /// its own does not count, so that a command may be larger than the limit.
    pub fn is_full(&self, own: usize) -> bool {
        self.bytes().saturating_sub(own.min(self.command_bytes_max)) >= self.bytes_max
    }

    /// Whether the input takes so much memory that a client needs a pass to read a large command.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        self.bytes() > self.bytes_max / 8
    }

    /// Updates the total for one client, whose input took `before` bytes and takes `after` bytes.
    #[inline]
    pub fn change(&self, before: usize, after: usize) {
        // The addition wraps around, so it subtracts if `after` is the smaller.
        self.bytes.fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_command_of_a_client_does_not_fill_the_input_for_that_client() {
        let mut config = Config::new(Vec::new());
        config.value_bytes_max = 100;
        config.memory.input_bytes = 800;
        let input = Input::new(&config);
        input.change(0, 1_199);
        assert!(input.is_crowded() && input.is_full(0) && !input.is_full(1_199));
        input.change(1_199, 1_200);
        assert!(input.is_full(1_200));
        input.change(1_200, 100);
        assert!(!input.is_crowded() && !input.is_full(0));
    }
}
