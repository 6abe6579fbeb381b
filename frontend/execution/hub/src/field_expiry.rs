//! A schedule of the hashes whose expired fields have to be removed, ordered by time. Sets whose members expire are
//! treated in the same way.
//!
//! Workers do not look into values, so the sweeper cannot find these keys. Every command that meets such a
//! hash reports it here, for `tercet_runner::reaper`. A hash is due when its last field expires, or with each
//! field while clients may be waiting for an event or an invalidation.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use hashbrown::HashMap;
use parking_lot::Mutex;
use tercet_common::{Key, UnixMillis};
use tokio::sync::Notify;

#[derive(Default)]
pub struct FieldExpirySchedule(Mutex<Schedule>, Notify, AtomicBool);

#[derive(Default)]
struct Schedule {
    by_key: HashMap<Key, UnixMillis>,
    by_time: BTreeSet<(UnixMillis, Key)>,
    bytes: usize,
}

fn weight(key: &Key) -> usize {
    200 + key.as_bytes().len()
}

impl FieldExpirySchedule {
    /// Schedules the removal of a hash's expired fields at `end`, and returns `false` if the schedule takes
    /// `bytes_max` already. Such a hash is deleted only once a command meets it again. The earliest time for a key
    /// counts, because the write that set a later one may yet fail.
    pub fn note(&self, key: &Key, end: UnixMillis, bytes_max: usize) -> bool {
        let mut schedule = self.0.lock();
        match schedule.by_key.get(key).copied() {
            Some(noted) if noted <= end => return true,
            Some(noted) => drop(schedule.by_time.remove(&(noted, key.clone()))),
            None if schedule.bytes >= bytes_max => return false,
            None => schedule.bytes += weight(key),
        }
        if schedule.by_time.is_empty() {
            self.1.notify_waiters();
        }
        let key = key.detached();
        schedule.by_key.insert(key.clone(), end);
        schedule.by_time.insert((end, key));
        true
    }

    /// Records that a hash outside the caches is about to be scheduled.
    pub(crate) fn note_durable(&self) {
        self.2.store(true, Ordering::Relaxed);
    }

    /// Whether any hash outside the caches has been scheduled. A successor has to look only for those.
    pub fn has_had_durable(&self) -> bool {
        self.2.load(Ordering::Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().by_key.is_empty()
    }

    /// Waits until a hash is scheduled. Cancel-safe.
    pub async fn until_used(&self) {
        let noted = self.1.notified();
        if self.is_empty() {
            noted.await;
        }
    }

    /// Removes and returns the hash that is due first, if its time is over at `now`.
    pub fn pop_due(&self, now: UnixMillis) -> Option<Key> {
        let mut schedule = self.0.lock();
        schedule.by_time.first().filter(|(end, _)| end.is_over(now))?;
        let (_, key) = schedule.by_time.pop_first()?;
        schedule.by_key.remove(&key);
        schedule.bytes -= weight(&key);
        Some(key)
    }
}
