//! Limits the share of the time in which any scrub has a request under way, while clients are active.
//!
//! So clients lose at most that share of their throughput, whether processors or disks limit it.

use std::time::Duration;

/// The ratio of elapsed time to working time for scrubs while clients are active: a request and its
/// pause together take this many times as long as the request.
const PERIOD_FACTOR: u32 = 16;
/// The shortest pause between scrub requests. Shorter ones are put off until they add up to this,
/// so that the replicas of a key are mostly read close together.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The longest pause between scrub requests. A request that would earn a longer one has spent its
/// time waiting rather than working.
const PAUSE_MAX: Duration = Duration::from_secs(20);

/// Computes the pauses that limit scrub requests to a fixed share of the time while clients are
/// active.
#[derive(Default)]
pub struct DutyCycle {
    under_way: usize,
    /// The time up to which the requests' work has been converted into pause, and is included in
    /// `resume_at`.
    counted_until: Duration,
    resume_at: Duration,
}

impl DutyCycle {
    /// Returns how long the next scrub request has to wait, or `None` if it may start at `now`.
    pub fn pause(&self, now: Duration) -> Option<Duration> {
        self.resume_at.checked_sub(now).filter(|pause| *pause >= PAUSE_MIN)
    }

    pub fn begin(&mut self, now: Duration) {
        if self.under_way == 0 {
            self.counted_until = now;
        }
        self.under_way += 1;
    }

    pub fn end(&mut self, now: Duration, has_clients: bool) {
        self.under_way -= 1;
        let since = std::mem::replace(&mut self.counted_until, now);
        if has_clients {
            let period = now.saturating_sub(since) * PERIOD_FACTOR;
            self.resume_at = (self.resume_at.max(since) + period).min(now + PAUSE_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_limited_to_a_sixteenth_of_the_time_only_while_clients_are_active() {
        for (millis, at_once, has_clients, percent) in
            [(1, 1, true, 6), (900, 3, true, 6), (5, 3, false, 100)]
        {
            let (mut cycle, mut now) = (DutyCycle::default(), Duration::ZERO);
            for _ in 0..1_000 {
                now += cycle.pause(now).unwrap_or_default();
                (0..at_once).for_each(|_| cycle.begin(now));
                now += Duration::from_millis(millis);
                (0..at_once).for_each(|_| cycle.end(now, has_clients));
            }
            assert_eq!(100 * 1_000 * millis / now.as_millis() as u64, percent);
        }
    }
}
