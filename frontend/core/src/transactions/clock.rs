//! The times by which transactions judge deadlines and expiry.

use std::time::Duration;

use tercet_common::UnixMillis;
use tercet_common::mutants::{self, Mutant};

use super::expiry::ExpiryTimes;
use crate::Tuning;

/// How often deadlines are checked and failed puts repeated, while anything is under way.
pub(super) const TICK: Duration = Duration::from_millis(20);

/// Knows the time, and says which timeouts have run out.
///
/// Invariant: [`Self::now`] never goes back, whatever the shell says. The other times may.
#[derive(Default)]
pub(super) struct Clock {
    /// The time of the present event, by which deadlines pass.
    now: Duration,
    /// When deadlines are next checked, and failed puts repeated.
    next_tick: Duration,
    /// [`crate::Core::overtime`] of the log's partition, as of the last tick.
    overtime: Duration,
    /// The time by which keys expire. It differs from `time_of_day` only while their expiry is suspended.
    wall: UnixMillis,
    /// The time for the archive, which goes on while expiry is suspended.
    time_of_day: UnixMillis,
    /// The value of `wall` when an observer without locks last judged expiry.
    observed_at: UnixMillis,
    /// See [`crate::Tuning::request_timeout`].
    request_timeout: Duration,
    /// See [`crate::Tuning::replica_timeout`].
    replica_timeout: Duration,
}

impl Clock {
    pub(super) fn new(&Tuning { request_timeout, replica_timeout, .. }: &Tuning) -> Self {
        Self { request_timeout, replica_timeout, ..Self::default() }
    }

    pub(super) fn set(&mut self, now: Duration, wall: UnixMillis) {
        self.now = self.now.max(now);
        self.wall = wall;
        self.time_of_day = wall;
    }

    /// Judges expiry by another time than the time of day, until the next call of [`Self::set`].
    pub(super) fn expire_by(&mut self, wall: UnixMillis) {
        self.wall = wall;
    }

    pub(super) fn now(&self) -> Duration {
        self.now
    }

    /// The time by which keys expire.
    pub(super) fn wall(&self) -> UnixMillis {
        self.wall
    }

    /// The time for the archive, which goes on while expiry is suspended.
    pub(super) fn time_of_day(&self) -> UnixMillis {
        self.time_of_day
    }

    pub(super) fn next_tick(&self) -> Duration {
        self.next_tick
    }

    /// Begins a tick, and notes the overtime that the log's partition gets until the next one.
    pub(super) fn tick(&mut self, overtime: Duration) {
        self.next_tick = self.now + TICK;
        self.overtime = overtime;
    }

    /// The deadline of a wait that begins at this moment.
    pub(super) fn deadline(&self) -> Duration {
        self.now + self.request_timeout
    }

    /// How long a wait may go on past its deadline, because the log's workers are merely slow.
    pub(super) fn overtime(&self) -> Duration {
        self.overtime
    }

    /// Like [`Self::overtime`], but never longer than the wait up to the deadline.
    pub(super) fn short_overtime(&self) -> Duration {
        self.overtime.min(self.request_timeout)
    }

    /// Whether work that last made progress at this time counts as stalled.
    pub(super) fn has_stalled(&self, progress_at: Duration) -> bool {
        self.now >= progress_at + self.replica_timeout
    }

    /// Notes that an observer without locks judges expiry at this moment, and returns its times. `running` are the
    /// times of the running transactions.
    pub(super) fn observe(&mut self, running: impl IntoIterator<Item = UnixMillis>) -> ExpiryTimes {
        self.observed_at = self.wall;
        let now = self.time_of_day;
        // A follower's keys are renewed only by its source.
        let is_suspended = self.wall != now;
        ExpiryTimes { now, horizon: running.into_iter().filter(|_| !is_suspended).fold(now, UnixMillis::min) }
    }

    /// The latest time by which an observer without locks may have treated keys as expired. No transaction
    /// may be shown such a key alive.
    pub(super) fn observed_until(&self) -> UnixMillis {
        // The clock may have gone back, or expiry may have been suspended.
        if mutants::on(Mutant::RevivedAfterListing) { UnixMillis(0) } else { self.observed_at.min(self.wall) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{TUNING, clock_at, millis};
    use super::*;

    #[test]
    fn deadlines_do_not_go_back_with_the_shells_time() {
        let mut clock = clock_at(700);
        clock.set(millis(300), UnixMillis(300));
        assert_eq!((clock.deadline(), clock.wall()), (millis(700) + TUNING.request_timeout, UnixMillis(300)));
    }

    #[test]
    fn the_oldest_running_transaction_sets_the_horizon_unless_expiry_is_suspended() {
        let (mut clock, running) = (clock_at(700), [UnixMillis(600), UnixMillis(500)]);
        assert_eq!(clock.observe(running), ExpiryTimes { now: UnixMillis(700), horizon: UnixMillis(500) });
        assert_eq!(clock.observed_until(), UnixMillis(700));
        clock.expire_by(UnixMillis(100));
        assert_eq!(clock.observed_until(), UnixMillis(100));
        assert_eq!(clock.observe(running), ExpiryTimes::at(UnixMillis(700)));
    }
}
