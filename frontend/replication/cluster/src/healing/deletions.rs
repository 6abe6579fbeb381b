//! Keeps the two backlogs that deletions leave, and slows writers down while one of them outgrows its limit. See
//! `docs/protocol/deletion.md#backlogs`.

use std::time::Duration;

use parking_lot::Mutex;
use tercet_common::{Key, RowId};
use tercet_core::Counts;
use tercet_healing::throttle::Throttle;
use tercet_healing::tombstones::Tombstones;
use tercet_hub::backpressure::Backlog;
use tercet_ring::Partitions;

/// The lag of the sweeper at which writers are throttled. The sweeper has its largest share by then.
const LAG_MAX: Duration = Duration::from_secs(15);
/// Writers are throttled once this many tombstones are overdue.
const OVERDUE_TOMBSTONES_MAX: usize = 200_000;

/// The tombstones that await their collection, and a throttle each for those and for the expired keys.
///
/// Invariant: every acknowledged tombstone counts in its throttle, and no two of the locks are held together.
pub(crate) struct Deletions {
    tombstones: Mutex<Tombstones>,
    collection: Mutex<Throttle>,
    expiry: Mutex<Throttle>,
}

impl Deletions {
    pub(super) fn new(shard: Partitions) -> Self {
        let (collection, expiry) = Default::default();
        Self { tombstones: Mutex::new(Tombstones::new(shard)), collection, expiry }
    }

    /// Records the keys whose tombstones a quorum has acknowledged.
    pub(crate) fn deleted(&self, keys: &[Key]) {
        self.collection.lock().added += keys.len() as u64;
        self.with_tombstones(|tombstones| keys.iter().for_each(|key| tombstones.add(RowId::of(key))));
    }

    /// Lends the backlog to the healing tasks, which take partitions out and put back what they could not collect.
    /// `work` runs under its lock, so it must not call this type.
    pub(super) fn with_tombstones<T>(&self, work: impl FnOnce(&mut Tombstones) -> T) -> T {
        work(&mut self.tombstones.lock())
    }

    pub(super) fn collected(&self, tombstones: u64) {
        self.collection.lock().removed += tombstones;
    }

    /// Records how many tombstones are overdue, and whether a slow worker hinders their collection. Returns whether
    /// that keeps the backlog above its limit.
    pub(super) fn note_overdue(&self, overdue: usize, is_hindered: bool) -> bool {
        let mut throttle = self.collection.lock();
        throttle.is_hindered = is_hindered;
        throttle.backlog = overdue as f64 / OVERDUE_TOMBSTONES_MAX as f64;
        is_hindered && overdue > OVERDUE_TOMBSTONES_MAX
    }

    pub(super) fn collection_urgency(&self) -> f64 {
        self.collection.lock().urgency()
    }

    /// Feeds the expiry throttle with the number of keys that were given an expiry, and the number that were deleted
    /// because they had expired.
    pub(crate) fn count_expiries(&self, Counts { expiring, expired, .. }: &Counts) {
        if expiring + expired > 0 {
            let mut throttle = self.expiry.lock();
            throttle.added += expiring;
            throttle.removed += expired;
        }
    }

    /// Records how far the sweeper is behind.
    pub(super) fn note_expiry_lag(&self, lag: Duration) {
        self.expiry.lock().backlog = lag.div_duration_f64(LAG_MAX);
    }

    /// Returns how urgent it is to delete a page of keys that have been expired for `lag`.
    pub(super) fn expiry_urgency(&self, lag: Duration) -> f64 {
        self.expiry.lock().urgency().max(lag.div_duration_f64(LAG_MAX))
    }

    /// Adjusts the throttles. Call it once a second.
    pub(crate) fn adjust_throttles(&self) {
        self.expiry.lock().adjust();
        self.collection.lock().adjust();
    }

    /// Returns the backlogs of expiry and of collection.
    pub(crate) fn backlogs(&self) -> [Backlog; 2] {
        let expiry = Backlog::Expiry { pause: self.expiry.lock().pause() };
        [expiry, Backlog::Collection { pause: self.collection.lock().pause() }]
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::Database;

    use super::*;

    #[test]
    fn writers_pause_only_once_the_sweeper_lags_beyond_its_limit() {
        for (lag, is_paused) in [(LAG_MAX / 2, false), (LAG_MAX * 2, true)] {
            let deletions = Deletions::new(Partitions::ALL);
            deletions.count_expiries(&Counts { expiring: 2_000, expired: 1_000, ..Counts::default() });
            deletions.note_expiry_lag(lag);
            deletions.adjust_throttles();
            assert_eq!(deletions.backlogs()[0] != Backlog::Expiry { pause: Duration::ZERO }, is_paused);
        }
    }

    #[test]
    fn a_collection_that_a_slow_worker_hinders_is_urgent_but_slows_no_writer() {
        for is_hindered in [false, true] {
            let deletions = Deletions::new(Partitions::ALL);
            deletions.deleted(&vec![Key::new(Database::ZERO, "k").unwrap(); 2_000]);
            deletions.collected(1_000);
            assert_eq!(deletions.note_overdue(2 * OVERDUE_TOMBSTONES_MAX, is_hindered), is_hindered);
            deletions.adjust_throttles();
            assert_eq!(
                (
                    deletions.collection_urgency(),
                    deletions.backlogs()[1] == Backlog::Collection { pause: Duration::ZERO }
                ),
                (1.0, is_hindered)
            );
        }
    }
}
