//! Says which partition's turn it is to be scrubbed. That follows from the wall clock, so a new frontend goes on
//! where the last one has stopped, and nothing is stored.

use std::time::Duration;

use tercet_common::{PARTITIONS, PartitionId, UnixMillis};

/// The fraction of the scrub interval that one round over all partitions takes. It is below 1, so
/// that a cluster that is off every night or weekend does not always miss the same partitions.
const ROUND_SHARE: f64 = 0.9;

/// The schedule of routine scrubs, which gives each partition a turn in order, going by the wall
/// clock.
pub struct Rotation {
    turn_millis: i64,
    /// How long a new frontend waits before its first scrub: a tenth of one partition's turn. It
    /// then repeats the present turn, which its predecessor may have left unfinished.
    start_delay: Duration,
    last_turn: Option<i64>,
}

impl Rotation {
    /// Creates a rotation that scrubs every partition once within `interval`. Returns `None` if the
    /// interval is zero, which turns routine scrubs off.
    pub fn new(interval: Duration) -> Option<Self> {
        let turn = (interval / u32::from(PARTITIONS)).mul_f64(ROUND_SHARE);
        let turn_millis = turn.as_millis().max(1) as i64;
        (!interval.is_zero()).then_some(Self { turn_millis, start_delay: turn / 10, last_turn: None })
    }

    /// Returns the partitions whose turn to be scrubbed has come since the last call. After a jump
    /// of the wall clock, that is one whole round at most.
    pub fn due(&mut self, uptime: Duration, wall: UnixMillis) -> Vec<PartitionId> {
        if uptime < self.start_delay {
            return Vec::new();
        }
        let turn = wall.0 / self.turn_millis;
        let first = self.last_turn.replace(turn).map_or(turn, |last| last + 1);
        let turns = (first..=turn).take(PARTITIONS.into());
        turns.filter_map(|turn| PartitionId::new(turn.rem_euclid(PARTITIONS.into()) as u16)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const DAY_MINUTES: u64 = 24 * 60;

    /// Returns the partitions that get scrubbed by frontends which start at the minutes in
    /// `starts`, and each run for `minutes`.
    fn scrubbed(starts: impl Iterator<Item = u64>, minutes: u64) -> BTreeSet<PartitionId> {
        let life = |start: u64| {
            let mut rotation = Rotation::new(Duration::from_secs(7 * DAY_MINUTES * 60)).unwrap();
            (0..minutes).flat_map(move |n| {
                rotation.due(Duration::from_secs(n * 60), UnixMillis((start + n) as i64 * 60_000))
            })
        };
        starts.flat_map(life).collect()
    }

    #[test]
    fn restarts_and_regular_downtime_starve_no_partition() {
        let all = BTreeSet::from_iter(PartitionId::all());
        assert_eq!(scrubbed((0..7 * DAY_MINUTES).step_by(3), 3), all);
        assert_eq!(scrubbed((0..28).map(|day| day * DAY_MINUTES), DAY_MINUTES / 2), all);
    }

    #[test]
    fn a_step_of_the_clock_causes_one_round_at_most() {
        let mut rotation = Rotation::new(Duration::from_hours(1)).unwrap();
        let due = [0, 1, 1 << 40, 0, 4_000].map(|wall| rotation.due(Duration::MAX, UnixMillis(wall)).len());
        assert_eq!(due, [1, 0, 1_024, 0, 1]);
        assert!(Rotation::new(Duration::ZERO).is_none());
    }
}
