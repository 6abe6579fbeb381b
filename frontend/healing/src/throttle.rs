//! Decides how much to slow the writers down while background work falls behind them, as an LSM store does when
//! compaction lags. See `docs/protocol/deletion.md#backlogs`.
//!
//! The result is a *pause*: the time between two kibibytes that are admitted for writing. It follows the rates at which the
//! backlog grows and shrinks, and not its size. So writers that add fewer keys than the work removes are not slowed down,
//! even beside the backlog of a long outage.

use std::time::Duration;

/// While the work is behind, writers may add this many keys for each one that it removes.
const ADDED_PER_REMOVED: f64 = 0.8;
/// The shortest pause per kibibyte written. Throttling begins with this pause, and ends when the pause falls below
/// it.
const PAUSE_MIN: Duration = Duration::from_micros(10);
const PAUSE_MAX: Duration = Duration::from_millis(10);
/// Caps the pause, so that writers may always write a kibibyte for this many keys that the background work removes.
/// They may not be the backlog's cause.
const REMOVED_PER_PAUSE_MAX: f64 = 8.0;
/// The pause changes by at most this factor in a second, so that the writers' rate stays even.
const CHANGE_MAX: f64 = 1.25;
/// The pause shrinks by this factor in each second in which the work is not behind.
const RELEASE: f64 = 0.95;
/// The weight of the last second in the mean rates. Checkpoints and pages make single seconds uneven.
const SMOOTHING: f64 = 0.25;

/// The throttle for one backlog.
#[derive(Default)]
pub struct Throttle {
    /// The keys that writers have added to the backlog since the last adjustment.
    pub added: u64,
    /// The keys that the background work has removed since the last adjustment.
    pub removed: u64,
    /// Whether the background work is further behind than it should be, and slower writers would help it.
    pub is_behind: bool,
    added_per_second: f64,
    removed_per_second: f64,
    /// The current pause per kibibyte written. It is zero, or between [`PAUSE_MIN`] and [`PAUSE_MAX`].
    pause: Duration,
}

impl Throttle {
    /// The pause for each kibibyte; zero if writers are not slowed down.
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// Adjusts the pause. Call it once a second.
    pub fn adjust(&mut self) {
        let (added, removed) = (std::mem::take(&mut self.added), std::mem::take(&mut self.removed));
        self.added_per_second += SMOOTHING * (added as f64 - self.added_per_second);
        self.removed_per_second += SMOOTHING * (removed as f64 - self.removed_per_second);
        // Slower writers do not help work that has stalled.
        let pause = if self.is_behind && removed > 0 {
            let excess = self.added_per_second / (ADDED_PER_REMOVED * self.removed_per_second);
            let change = excess.powf(SMOOTHING).clamp(1.0 / CHANGE_MAX, CHANGE_MAX);
            let longest =
                Duration::from_secs_f64(REMOVED_PER_PAUSE_MAX / self.removed_per_second).min(PAUSE_MAX);
            self.pause.max(PAUSE_MIN).mul_f64(change).min(longest)
        } else {
            self.pause.mul_f64(RELEASE)
        };
        self.pause = if pause < PAUSE_MIN { Duration::ZERO } else { pause };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a machine that handles `capacity` keys a second, of which unhindered writers take three quarters.
    /// Returns the writers' rate and the backlog in each second of ten minutes.
    fn run(capacity: f64, mut backlog: f64, adding_share: f64) -> Vec<(f64, f64)> {
        let mut throttle = Throttle::default();
        let second = |_| {
            let written = (0.75 * capacity).min(1.0 / throttle.pause().as_secs_f64());
            let removed = (capacity - written).min(backlog + written * adding_share);
            backlog += written * adding_share - removed;
            (throttle.added, throttle.removed) = ((written * adding_share) as u64, removed as u64);
            throttle.is_behind = backlog > 10.0 * capacity;
            throttle.adjust();
            (written, backlog)
        };
        (0..600).map(second).collect()
    }

    #[test]
    fn writers_that_outrun_the_work_settle_at_the_rate_that_it_can_follow() {
        for capacity in [1_000.0, 15_000.0, 100_000.0] {
            let seconds = run(capacity, 0.0, 1.0);
            assert!(seconds.iter().all(|(_, backlog)| *backlog < 25.0 * capacity), "{capacity}");
            for minute in seconds[360..].chunks(60) {
                let share = minute.iter().map(|(written, _)| written).sum::<f64>() / 60.0 / capacity;
                assert!((0.45..0.55).contains(&share), "{share} of {capacity}");
            }
        }
    }

    #[test]
    fn writers_that_add_little_are_not_slowed_down_by_an_old_backlog() {
        assert!(run(10_000.0, 1e9, 0.1).iter().all(|(written, _)| *written == 7_500.0));
    }

    #[test]
    fn writers_are_not_stopped_for_a_backlog_that_grows_without_them_and_are_released_when_the_work_stalls() {
        let mut throttle = Throttle { is_behind: true, ..Throttle::default() };
        let mut run = |removed| {
            for _ in 0..200 {
                (throttle.added, throttle.removed) = (20_000, removed);
                throttle.adjust();
            }
            throttle.pause().as_secs_f64()
        };
        assert!((run(8_000) - 0.001).abs() < 1e-6);
        assert_eq!(run(0), 0.0);
    }
}
