//! The distance to a worker or a database, and the pace of requests that suits it.
//!
//! Work that arrives while a *round* of requests is under way gathers for the next round. Over a long distance it would
//! wait for half a round trip on average, so there the next round begins before the last one has ended.

use std::time::Duration;

/// The most rounds that are under way because of the distance.
pub const ROUNDS_MAX: usize = 8;
/// The shortest round trip at which rounds overlap. Below it, full rounds save more than early ones.
const DISTANT: Duration = Duration::from_millis(1);
/// The least time between the beginnings of two rounds that overlap.
const GAP_MIN: Duration = Duration::from_micros(500);
/// The number of reads from which the quickest one counts. The first few may all be slow, since caches are cold.
pub const SAMPLES_MIN: usize = 8;

/// The shortest time that a read has taken on one connection. Load and slow disks only add to a read's time, so neither
/// is taken for distance.
#[derive(Clone, Copy, Default, Debug)]
pub struct RoundTrip {
    shortest: Option<Duration>,
    samples: usize,
}

impl RoundTrip {
    pub fn record(&mut self, took: Duration) {
        self.shortest = Some(self.shortest.map_or(took, |shortest| shortest.min(took)));
        self.samples = SAMPLES_MIN.min(self.samples + 1);
    }

    /// Returns the distance, or `None` if rounds should not overlap.
    pub fn distance(self) -> Option<Distance> {
        self.shortest.filter(|shortest| *shortest >= DISTANT && self.samples == SAMPLES_MIN).map(Distance)
    }
}

/// A round trip that is long enough for rounds to overlap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Distance(pub Duration);

impl Distance {
    /// Returns how long after the beginning of a round the next one may begin.
    pub fn gap(self) -> Duration {
        (self.0 / ROUNDS_MAX as u32).max(GAP_MIN)
    }

    /// Returns the [gap](Self::gap), unless the rounds that are `under_way` fill a round trip already. More of them
    /// would only queue at the other end, where they can no longer be merged.
    pub fn gap_behind(self, under_way: usize) -> Option<Duration> {
        (under_way < ROUNDS_MAX && self.gap() * (under_way as u32) < self.0).then(|| self.gap())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_overlap_only_if_even_the_quickest_read_was_slow() {
        let mut trip = RoundTrip::default();
        (1..SAMPLES_MIN).for_each(|_| trip.record(Duration::from_millis(400)));
        assert_eq!(trip.distance(), None);
        for (took, gap) in
            [(20_000, Some(2_500)), (90_000, Some(2_500)), (1_200, Some(500)), (200, None), (90_000, None)]
        {
            trip.record(Duration::from_micros(took));
            assert_eq!(trip.distance().map(Distance::gap), gap.map(Duration::from_micros));
        }
    }

    #[test]
    fn no_more_rounds_overlap_than_fit_into_a_round_trip() {
        for (micros, rounds) in [(1_000, 2), (1_200, 3), (4_000, ROUNDS_MAX), (20_001, ROUNDS_MAX)] {
            let distance = Distance(Duration::from_micros(micros));
            assert_eq!((0..99).filter_map(|under_way| distance.gap_behind(under_way)).count(), rounds);
        }
    }
}
