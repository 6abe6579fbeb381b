//! Spaces writes out while background work is behind, and remembers what has held writers up. Pure.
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
/// Waits that are closer together than this belong to one slowdown, which is reported once it has lasted this long.
const SLOWDOWN_MIN: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Pacer {
    /// The pause for each kibibyte, and its cause. `None` while writes are not spaced out.
    pub(super) pause: Option<(Duration, &'static str)>,
    /// The end of the time that writers have booked.
    booked_until: Option<Instant>,
    /// The cost of recent bookings. It follows a larger one at once, and smaller ones slowly.
    usual_cost: usize,
    slowdown: Option<Slowdown>,
}

#[derive(Clone, Copy)]
struct Slowdown {
    first_wait: Instant,
    last_wait: Instant,
    cause: &'static str,
}

impl Pacer {
    /// Books the time for writes of this cost. Returns how long they have to wait: less if they are smaller than
    /// usual, and less the time for which their client has been `idle` since its last booking.
    pub(super) fn book(&mut self, cost: usize, idle: Duration, now: Instant) -> Duration {
        let Some((pause, cause)) = self.pause else { return Duration::ZERO };
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let start = self.booked_until.map_or(now, |until| until.max(earliest));
        let cost = cost.min(COST_MAX);
        self.usual_cost = cost.max(self.usual_cost - self.usual_cost / FORGETTING);
        let end = start + pause.mul_f64(cost as f64 / COST_PER_PAUSE);
        self.booked_until = Some(end.min(now + WAIT_MAX));
        let wait = start
            .saturating_duration_since(now)
            .mul_f64(cost as f64 / self.usual_cost as f64)
            .saturating_sub(idle);
        if !wait.is_zero() {
            self.note_wait(cause, now);
        }
        wait
    }

    /// Notes that a writer waits for background work.
    pub(super) fn note_wait(&mut self, cause: &'static str, now: Instant) {
        let first_wait = self.present_slowdown(now).map_or(now, |slowdown| slowdown.first_wait);
        self.slowdown = Some(Slowdown { first_wait, last_wait: now, cause });
    }

    /// The reason why writers have had to wait for some time, if they have.
    pub(super) fn lasting_cause(&self, now: Instant) -> Option<&'static str> {
        let slowdown = self.present_slowdown(now)?;
        (slowdown.last_wait >= slowdown.first_wait + SLOWDOWN_MIN).then_some(slowdown.cause)
    }

    fn present_slowdown(&self, now: Instant) -> Option<Slowdown> {
        self.slowdown.filter(|slowdown| now < slowdown.last_wait + SLOWDOWN_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pacer() -> Pacer {
        Pacer { pause: Some((Duration::from_millis(500), "a backlog")), ..Pacer::default() }
    }

    #[test]
    fn heavy_writers_do_the_waiting_and_the_rate_of_all_holds() {
        let mut pacer = Pacer { pause: Some((Duration::from_millis(2), "a backlog")), ..Pacer::default() };
        let (start, mut written) = (Instant::now(), 0);
        // Each client has its next time, its cost and its idle time.
        let mut clients = vec![(start, 16_384, Duration::from_millis(1)); 12];
        clients.push((start, 1_024, Duration::from_millis(100)));
        while let Some((now, cost, idle)) =
            clients.iter_mut().min().filter(|it| (it.0 - start).as_secs() < 100)
        {
            let wait = pacer.book(*cost, *idle, *now);
            assert!(*cost > 1_024 || wait.is_zero(), "{wait:?}");
            (*now, written) = (*now + wait + *idle, written + *cost / 1_024);
        }
        assert!((49_000..51_000).contains(&written), "{written} KiB");
    }

    #[test]
    fn writes_are_spaced_by_their_cost_and_none_waits_beyond_the_limit() {
        let (mut pacer, now) = (pacer(), Instant::now());
        let waits =
            [1_024, 2_048, 2_048, 2_048, 2_048].map(|cost| pacer.book(cost, Duration::ZERO, now).as_millis());
        assert_eq!(waits, [0, 500, 1_500, 2_000, 2_000]);
        pacer.pause = None;
        assert_eq!(pacer.book(1_024, Duration::ZERO, now), Duration::ZERO);
    }

    #[test]
    fn a_slowdown_is_reported_only_while_it_lasts() {
        let (mut pacer, start) = (pacer(), Instant::now());
        let causes =
            [(0, true), (3, true), (6, true), (9, false), (12, false), (13, true)].map(|(seconds, waits)| {
                let now = start + Duration::from_secs(seconds);
                (0..1 + usize::from(waits)).for_each(|_| _ = pacer.book(1_024, Duration::ZERO, now));
                pacer.lasting_cause(now).is_some()
            });
        assert_eq!(causes, [false, false, true, true, false, false]);
    }
}
