//! Remembers how much data the serving processes have kept, so that a standby with a wrong limit deletes nothing when it
//! takes over. Pure.
//!
//! The process that then serves puts the higher limits into its note. So they outlast its crash, and reach standbys that
//! have never seen their processes.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tercet_common::UnixMillis;
use tercet_frontend::{RETENTION_LIFETIME, Retention};

use super::note::{HolderSettings, Note};

/// The limits of the processes that have served before this one within [`RETENTION_LIFETIME`], by the ids of their notes.
/// Of several with the same limits, only the latest is listed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Predecessors(BTreeMap<u64, Limits>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Limits {
    retention: Option<Retention>,
    /// The setting `database-bytes-max`.
    bytes_max: u64,
    /// When the process was last known to hold the database.
    heard_at: UnixMillis,
}

impl Limits {
    /// Returns the time for which these limits still count, unless that is over.
    fn remaining(&self, now: UnixMillis) -> Option<Duration> {
        let age = now.0.saturating_sub(self.heard_at.0).max(0).unsigned_abs();
        RETENTION_LIFETIME.checked_sub(Duration::from_millis(age))
    }
}

impl Predecessors {
    /// Records that the process of this note is serving. Its earlier limits, which CONFIG SET has changed, count no more.
    pub(super) fn hear(&mut self, note: &Note, now: UnixMillis) {
        let Some(settings) = &note.settings else { return };
        self.inherit(settings);
        let new =
            Limits { retention: settings.terms.retention, bytes_max: settings.bytes_max, heard_at: now };
        let differs = |old: &Limits| (old.retention, old.bytes_max) != (new.retention, new.bytes_max);
        self.0.retain(|_, old| differs(old) && old.remaining(now).is_some());
        self.0.insert(note.id, new);
    }

    /// Adds the predecessors whose limits a process with these `settings` has applied.
    pub(super) fn inherit(&mut self, settings: &HolderSettings) {
        for (id, theirs) in &settings.predecessors.0 {
            if self.0.get(id).is_none_or(|own| own.heard_at < theirs.heard_at) {
                self.0.insert(*id, *theirs);
            }
        }
    }

    /// Returns the predecessors that still count, and have kept data that these limits would delete. The others must not
    /// be handed on, or they would hold back a lower limit with which an operator restarts the only process.
    pub(super) fn above(&self, retention: Option<Retention>, bytes_max: u64, now: UnixMillis) -> Self {
        let is_above = |limits: &Limits| {
            limits.bytes_max > bytes_max
                || limits.retention.zip(retention).is_some_and(|(theirs, own)| theirs.exceeds(&own))
        };
        let mut above = self.clone();
        above.0.retain(|_, limits| is_above(limits) && limits.remaining(now).is_some());
        above
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the retention settings that still count, each with the time for which it does.
    pub(super) fn retentions(&self, now: UnixMillis) -> Vec<(Retention, Duration)> {
        self.0.values().filter_map(|limits| limits.retention.zip(limits.remaining(now))).collect()
    }

    /// Returns the highest `database-bytes-max` that still counts, or 0.
    pub(super) fn bytes_max(&self, now: UnixMillis) -> u64 {
        let current = self.0.values().filter(|limits| limits.remaining(now).is_some());
        current.map(|limits| limits.bytes_max).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::holder::tests::holder_at;

    fn note(id: u64, bytes_max: u64) -> Note {
        let settings = Some(HolderSettings { bytes_max, ..HolderSettings::default() });
        Note { id, settings, ..Note::clone(&holder_at(([127, 0, 0, 1], 1).into()).note) }
    }

    #[test]
    fn a_limit_counts_for_a_day_also_after_another_process_has_served() {
        let (mut heard, day) = (Predecessors::default(), RETENTION_LIFETIME.as_millis() as i64);
        heard.hear(&note(1, 100), UnixMillis(0));
        heard.hear(&note(1, 90), UnixMillis(0));
        heard.hear(&note(2, 10), UnixMillis(5));
        heard.hear(&note(3, 10), UnixMillis(9));
        assert_eq!([0, day, day + 9, day + 10].map(|now| heard.bytes_max(UnixMillis(now))), [90, 90, 10, 0]);
        assert_eq!(heard.0.len(), 2);
    }

    #[test]
    fn a_higher_limit_is_handed_on_for_the_rest_of_its_day() {
        let (mut wrong, day) = (Predecessors::default(), RETENTION_LIFETIME.as_millis() as i64);
        wrong.hear(&note(1, 100), UnixMillis(0));
        assert!(wrong.above(None, 100, UnixMillis(5)).is_empty());
        let mut told = note(2, 10);
        told.settings.as_mut().unwrap().predecessors = wrong.above(None, 10, UnixMillis(5));
        let mut later = Predecessors::default();
        later.hear(&told, UnixMillis(5));
        assert_eq!([day, day + 1].map(|now| later.bytes_max(UnixMillis(now))), [100, 10]);
    }
}
