//! The standbys that have recently called the serving process's [beacon](super::beacon). Pure.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tercet_coordinator::status::StandbyStatus;

/// A standby calls five times a second, and counts as gone after this long a silence.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The standbys by their ids, each with the time of its last call.
#[derive(Default)]
pub(super) struct Roll(BTreeMap<u64, (StandbyStatus, Instant)>);

impl Roll {
    pub(super) fn hear(&mut self, id: u64, standby: StandbyStatus, now: Instant) {
        self.0.insert(id, (standby, now));
    }

    /// Forgets the standbys that have fallen silent, and returns the others.
    pub(super) fn present(&mut self, now: Instant) -> Vec<StandbyStatus> {
        self.0.retain(|_, (_, heard)| now < *heard + SILENCE_MAX);
        self.0.values().map(|(standby, _)| standby.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_counts_once_and_until_it_falls_silent() {
        let (mut roll, start) = (Roll::default(), Instant::now());
        let standby = |ready| StandbyStatus { host: [127, 0, 0, 1].into(), ready };
        roll.hear(1, standby(true), start);
        roll.hear(2, standby(true), start);
        roll.hear(2, standby(false), start + SILENCE_MAX / 2);
        assert_eq!(roll.present(start + SILENCE_MAX / 2), [standby(true), standby(false)]);
        assert_eq!(roll.present(start + SILENCE_MAX), [standby(false)]);
    }
}
