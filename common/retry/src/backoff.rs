//! Exponential backoff: how long to wait before the next try.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

/// The settings of an exponential backoff: its shortest and longest wait, and its jitter.
#[derive(Clone, Copy, Debug)]
pub struct BackoffPolicy {
    waits: ExponentialBuilder,
    jitter: f64,
}

impl BackoffPolicy {
    /// Waits start at `min` and double up to `max`. A wait of `d` lasts a random time from `d * (1 - jitter)` to `d`,
    /// so that callers that failed together do not retry together. The jitter of `backon` would exceed `max`.
    pub const fn new(min: Duration, max: Duration, jitter: f64) -> Self {
        assert!(!min.is_zero() && 0.0 <= jitter && jitter <= 1.0);
        let waits = ExponentialBuilder::new().with_min_delay(min).with_max_delay(max).without_max_times();
        Self { waits, jitter }
    }

    /// Creates a backoff that starts at the shortest wait. `seed` determines the jitter, so equal seeds give equal
    /// waits.
    pub fn start(self, seed: u64) -> Backoff {
        Backoff { policy: self, waits: self.waits.build(), random: fastrand::Rng::with_seed(seed) }
    }
}

/// One sequence of retries.
#[derive(Debug)]
pub struct Backoff {
    policy: BackoffPolicy,
    waits: ExponentialBackoff,
    random: fastrand::Rng,
}

impl Backoff {
    /// Returns the time to wait before the next try, in whole microseconds.
    pub fn next_wait(&mut self) -> Duration {
        let wait = self.waits.next().expect("the number of waits has no limit");
        Duration::from_micros(
            (wait.as_micros() as f64 * (1.0 - self.policy.jitter * self.random.f64())) as u64,
        )
    }

    /// Returns to the shortest wait. Call it after a success.
    pub fn reset(&mut self) {
        self.waits = self.policy.waits.build();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn waits_double_up_to_the_bound_and_start_over() {
        let mut backoff = BackoffPolicy::new(ms(100), ms(1_000), 0.0).start(1);
        let waits: Vec<_> = (0..6).map(|_| backoff.next_wait()).collect();
        assert_eq!(waits, [ms(100), ms(200), ms(400), ms(800), ms(1_000), ms(1_000)]);
        backoff.reset();
        assert_eq!(backoff.next_wait(), ms(100));
    }

    #[test]
    fn the_seed_decides_the_jitter() {
        let policy = BackoffPolicy::new(ms(100), ms(10_000), 0.5);
        let waits = |seed| {
            let mut backoff = policy.start(seed);
            (0..8).map(|_| backoff.next_wait()).collect::<Vec<_>>()
        };
        assert_eq!(waits(7), waits(7));
        assert_ne!(waits(7), waits(8));
    }

    proptest! {
        #[test]
        fn waits_stay_within_their_bounds(
            min in 1_u64..10_000, more in 0_u64..100_000, jitter in 0.0..=1.0, seed: u64, tries in 1_usize..80,
        ) {
            let (min, max) = (ms(min), ms(min + more));
            let mut backoff = BackoffPolicy::new(min, max, jitter).start(seed);
            for attempt in 0..tries {
                let full = min.saturating_mul(1 << attempt.min(31)).min(max);
                let wait = backoff.next_wait();
                // The library doubles in single precision, but never beyond the maximum.
                prop_assert!(wait <= max && wait <= full + ms(1));
                prop_assert!(wait + ms(1) >= full.mul_f64(1.0 - jitter));
            }
        }
    }
}
