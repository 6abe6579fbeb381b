//! Spaces writes out while background work is behind. Pure.
//!
//! All writers book their time on one timeline. So together they get the same even rate, however many they are.
//! The waiting falls on those who write most: one who writes less than an even share does not wait.

use std::time::{Duration, Instant};

/// The cost of writes, in bytes, for which the pacer makes one pause.
const COST_PER_PAUSE: f64 = 1_024.0;
/// The most bytes that one booking counts for in the pacer, however large its write is. Backlogs consist of keys,
/// and one large value must not hold up all writers.
const COST_MAX: usize = 256 * 1024;
/// The usual cost of a booking loses one part in this many with each smaller one.
const FORGETTING: usize = 16;
/// How far into the past a writer may book unused time. This makes up for coarse timers.
const BURST: Duration = Duration::from_millis(5);
/// The longest time for which the pacer makes a write wait.
const WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Pacer {
    /// The end of the time that writers have booked.
    booked_until: Option<Instant>,
    /// The cost of recent bookings. It follows a larger one at once, and smaller ones slowly.
    usual_cost: usize,
}

impl Pacer {
    /// Books the time for writes of this cost, at a `pause` for each kibibyte. Returns how long they have to wait: less if
    /// they are smaller than usual, and less the time for which their client has been `idle` since its last booking.
    pub(super) fn book(&mut self, pause: Duration, cost: usize, idle: Duration, now: Instant) -> Duration {
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let start = self.booked_until.map_or(now, |until| until.max(earliest));
        let cost = cost.min(COST_MAX);
        self.usual_cost = cost.max(self.usual_cost - self.usual_cost / FORGETTING);
        let end = start + pause.mul_f64(cost as f64 / COST_PER_PAUSE);
        self.booked_until = Some(end.min(now + WAIT_MAX));
        start
            .saturating_duration_since(now)
            .mul_f64(cost as f64 / self.usual_cost as f64)
            .saturating_sub(idle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_writers_do_the_waiting_and_the_rate_of_all_holds() {
        let (mut pacer, pause) = (Pacer::default(), Duration::from_millis(2));
        let (start, mut written) = (Instant::now(), 0);
        // Each client has its next time, its cost and its idle time.
        let mut clients = vec![(start, 16_384, Duration::from_millis(1)); 12];
        clients.push((start, 1_024, Duration::from_millis(100)));
        while let Some((now, cost, idle)) =
            clients.iter_mut().min().filter(|it| (it.0 - start).as_secs() < 100)
        {
            let wait = pacer.book(pause, *cost, *idle, *now);
            assert!(*cost > 1_024 || wait.is_zero(), "{wait:?}");
            (*now, written) = (*now + wait + *idle, written + *cost / 1_024);
        }
        assert!((49_000..51_000).contains(&written), "{written} KiB");
    }

    #[test]
    fn writes_are_spaced_by_their_cost_and_none_waits_beyond_the_limit() {
        let (mut pacer, pause, now) = (Pacer::default(), Duration::from_millis(500), Instant::now());
        let waits = [1_024, 2_048, 2_048, 2_048, 2_048]
            .map(|cost| pacer.book(pause, cost, Duration::ZERO, now).as_millis());
        assert_eq!(waits, [0, 500, 1_500, 2_000, 2_000]);
    }
}
