//! Limits the share of the time in which any scrub has a request under way, while clients are active.
//!
//! So clients lose at most that share of their throughput, whether processors or disks limit it.

use std::time::Duration;

/// Work and its pause together take this many times as long as the work.
const PERIOD_FACTOR: u32 = 16;
/// Pauses are put off until they add up to this, so that the replicas of a key are mostly read close together.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// A request that earns a longer pause has spent its time waiting rather than working.
const PAUSE_MAX: Duration = Duration::from_secs(20);

#[derive(Default)]
pub struct DutyCycle {
    under_way: usize,
    /// Work before this time is included in `resume_at`.
    counted_until: Duration,
    resume_at: Duration,
}

impl DutyCycle {
    /// How long the next request has to wait.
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
    fn work_takes_a_sixteenth_of_the_time_beside_clients_and_otherwise_all() {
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
