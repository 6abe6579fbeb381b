//! When a shard counts as stalled, and when its frontend gives it up. Pure. Time is counted in ticks, so that
//! a pause of the whole process is not taken for a stall.

use std::time::Duration;

use super::TICK;

/// A stall outlasts the moment in which a client reads its error and sends the next command.
const IDLE_MIN: Duration = Duration::from_secs(2);
/// How long a shard may be stalled without a known cause. A flush may wait for 30 s.
const UNEXPLAINED_MAX: Duration = Duration::from_secs(35);
const CLIENT_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Watchdog {
    /// For how long commands have waited since one has succeeded.
    waited: Duration,
    idle: Duration,
    unexplained: Duration,
}

impl Watchdog {
    /// Returns whether the shard is stalled: commands have waited for `timeout`, and none has succeeded.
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

    /// Call it after each tick of a stall. `has_cause`: a new tenure would fare no better.
    pub(super) fn explain(&mut self, has_cause: bool) {
        self.unexplained = if has_cause { Duration::ZERO } else { self.unexplained + TICK };
    }

    /// Whether commands have waited for longer than most clients do, and none has succeeded.
    pub(super) fn is_slow(&self) -> bool {
        self.waited >= CLIENT_PATIENCE
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.unexplained >= UNEXPLAINED_MAX
    }
}
