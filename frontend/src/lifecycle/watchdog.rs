//! Detects a shard on which commands make no progress.
//!
//! A shard is *stalled* if commands have waited for a timeout and none has succeeded. It is *stuck*, and its frontend
//! gives the tenure up, if the stall goes on without a known cause such as slow workers. The module is pure. Time is
//! counted in ticks, so that a pause of the whole process is not taken for a stall.

use std::time::Duration;

use super::TICK;

/// How long no command must be waiting before a stall counts as over. This outlasts the moment in which a client reads
/// its error and sends the next command.
const IDLE_MIN: Duration = Duration::from_secs(2);
/// How long a shard may be stalled without a known cause before it counts as stuck. It is longer than the 30 s for
/// which a flush may wait.
const UNEXPLAINED_MAX: Duration = Duration::from_secs(35);
const TYPICAL_CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Measures for how long commands on one shard have waited without any success.
#[derive(Default)]
pub(super) struct Watchdog {
    /// The total time for which commands have been waiting since one last succeeded.
    waited: Duration,
    idle: Duration,
    unexplained: Duration,
}

impl Watchdog {
    /// Advances by one tick, given whether any command is waiting and whether any has succeeded. Returns whether the
    /// shard is stalled: commands have waited for longer than `timeout`, and none has succeeded.
    pub(super) fn tick(&mut self, is_awaited: bool, has_succeeded: bool, timeout: Duration) -> bool {
        match is_awaited {
            true => (self.waited, self.idle) = (self.waited + TICK, Duration::ZERO),
            false => self.idle += TICK,
        }
        if has_succeeded || self.idle >= IDLE_MIN {
            *self = Self::default();
        }
        self.waited > timeout
    }

    /// Records whether the stall has a known cause, with which a new tenure would fare no better. Only time without one
    /// counts towards being stuck. Call it after each tick of a stall.
    pub(super) fn explain(&mut self, has_cause: bool) {
        self.unexplained = if has_cause { Duration::ZERO } else { self.unexplained + TICK };
    }

    /// Whether commands have waited for longer than most clients do, and none has succeeded.
    pub(super) fn is_slow(&self) -> bool {
        self.waited >= TYPICAL_CLIENT_TIMEOUT
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.unexplained >= UNEXPLAINED_MAX
    }
}
