//! Remembers how much data the serving processes have kept, so that a standby with a wrong limit deletes nothing when it
//! takes over. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tercet_common::UnixMillis;
use tercet_frontend::{RETENTION_LIFETIME, Retention};

use super::note::Note;

/// The limits of the processes for which this one has stood by within [`RETENTION_LIFETIME`], by the ids of their notes.
/// Of several with the same limits, only the latest is listed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Predecessors(BTreeMap<u64, Limits>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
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
        let new =
            Limits { retention: settings.terms.retention, bytes_max: settings.bytes_max, heard_at: now };
        let differs = |old: &Limits| (old.retention, old.bytes_max) != (new.retention, new.bytes_max);
        self.0.retain(|_, old| differs(old) && old.remaining(now).is_some());
        self.0.insert(note.id, new);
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
    use crate::note::HolderSettings;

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
}
