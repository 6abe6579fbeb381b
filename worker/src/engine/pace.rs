//! Decides when the next commit or read may begin. Pure: the distance and the time go in.

use std::time::Duration;

use tercet_common::round_trip::Distance;

/// The pace of one kind of call to the database.
///
/// As many calls may be under way as there are connections. A distant database is idle for most of their time, so further
/// calls follow them on the same connections, but no sooner than the database can take them.
pub(super) struct Pace {
    connections: usize,
    /// The distance to the database, or `None` if it is near.
    pub(super) distance: Option<Distance>,
    under_way: usize,
    /// When the latest call began.
    begun_at: Duration,
    /// How long the call took that has ended last.
    took: Duration,
}

impl Pace {
    pub(super) fn new(connections: usize) -> Self {
        let (distance, under_way, begun_at, took) = Default::default();
        Self { connections: connections.max(1), distance, under_way, begun_at, took }
    }

    pub(super) fn connections(&self) -> usize {
        self.connections
    }

    /// Returns the time from which the next call may begin, or `None` if one has to end first.
    pub(super) fn due_at(&self) -> Option<Duration> {
        if self.under_way < self.connections {
            return Some(Duration::ZERO);
        }
        let distance = self.distance?;
        // The time in the database includes any wait behind other calls, so a queue there slows the pace until it is gone.
        let in_database = self.took.saturating_sub(distance.0);
        Some(self.begun_at + distance.gap_behind(self.under_way)?.max(in_database / self.connections as u32))
    }

    pub(super) fn begin(&mut self, now: Duration) {
        (self.under_way, self.begun_at) = (self.under_way + 1, now);
    }

    pub(super) fn end(&mut self, took: Duration) {
        (self.under_way, self.took) = (self.under_way - 1, took);
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::round_trip::ROUNDS_MAX;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn busy(distance: Option<Distance>) -> Pace {
        let mut pace = Pace { distance, ..Pace::new(2) };
        for _ in 0..2 {
            assert_eq!(pace.due_at(), Some(Duration::ZERO));
            pace.begin(100 * MS);
        }
        pace
    }

    #[test]
    fn a_near_database_has_one_call_for_each_connection() {
        let mut pace = busy(None);
        assert_eq!(pace.due_at(), None);
        pace.end(MS);
        assert_eq!(pace.due_at(), Some(Duration::ZERO));
    }

    #[test]
    fn calls_to_a_distant_database_follow_at_its_gap() {
        let mut pace = busy(Some(Distance(8 * MS)));
        for nth in 1..=ROUNDS_MAX as u32 - 2 {
            assert_eq!(pace.due_at(), Some((100 + nth) * MS));
            pace.begin((100 + nth) * MS);
        }
        assert_eq!(pace.due_at(), None);
    }

    #[test]
    fn a_slow_database_gets_calls_only_as_fast_as_it_ends_them() {
        let mut pace = busy(Some(Distance(8 * MS)));
        pace.end(28 * MS);
        pace.begin(128 * MS);
        assert_eq!(pace.due_at(), Some(138 * MS));
    }
}
