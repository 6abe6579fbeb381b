//! The operations on a whole cache: listing, counting, surveying and flushing its keys.

use std::sync::Arc;

use tercet_common::{Database, Key, KeyFilter, ListedKey, PartitionId, RowId, UnixMillis};

use super::table::Table;
use super::{CacheEngine, State};
use crate::engine::OpFuture;
use crate::space::{SizedKey, Survey};
use crate::{KeyCounts, KeyPage, OpError, locking};

/// The most keys that a flush, or the removal of expired or surplus keys, handles before others get the mutex.
pub(super) const SLICE_KEYS: usize = 500;
/// The number of keys that a page of a listing looks at, if it is to return fewer.
const EXAMINED_KEYS_MIN: usize = 1_000;
/// The number of slots that a walk over the whole table looks at before others get the mutex.
pub(super) const SLICE_SLOTS: usize = 8_192;
/// The most small keys that a survey adds up. It samples a cache that has more.
const SURVEYED_KEYS_MAX: usize = 200_000;

impl CacheEngine {
    /// Runs `work` at once. Its output is given under the same condition as the answer of any operation.
    fn confirmed<T: Send + 'static>(&self, work: impl FnOnce(&mut State) -> T) -> OpFuture<T> {
        locking::ask(OpError::MOVING, |done| {
            self.with(|state| match state.phase.clone() {
                Err(error) => done(Err(error)),
                Ok(()) => {
                    let output = work(state);
                    self.answer(state, move |proof| done(proof.map(|()| output)));
                }
            });
        })
    }

    /// Succeeds only if no successor had begun to serve when it was called.
    pub(crate) fn confirm(&self) -> OpFuture<()> {
        self.confirmed(|_| ())
    }

    /// Returns a page of a cache's keys, like [`Listings::keys`](crate::engine::Listings::keys).
    pub(crate) fn keys(&self, from: RowId, limit: usize, filter: KeyFilter) -> OpFuture<KeyPage> {
        self.confirmed(|State { table, .. }| {
            let (now, mut page) = (UnixMillis::now(), KeyPage::default());
            let stored = self.numbering.get().stored(filter.database);
            for (examined, (position, slot)) in table.list(stored, from).enumerate() {
                if page.keys.len() >= limit.max(1) || examined >= limit.max(EXAMINED_KEYS_MIN) {
                    page.next = Some(position);
                    break;
                }
                let listed = ListedKey::of(table.row(slot), (position.partition, position.hash));
                let shown = listed.map(|it| ListedKey { key: it.key.within(filter.database), ..it });
                page.keys.extend(shown.filter(|listed| listed.is_live(now) && filter.wants(listed)));
            }
            page
        })
    }

    /// Returns the names of up to `count_max` keys of a cache, whether or not they have expired.
    pub(crate) fn names(&self, database: Database, count_max: usize) -> OpFuture<Vec<Key>> {
        self.confirmed(|State { table, .. }| {
            let slots = table.list(self.numbering.get().stored(database), RowId::start_of(PartitionId::MIN));
            slots.take(count_max).map(|(_, slot)| table.row(slot).key.clone().within(database)).collect()
        })
    }

    /// Adds a cache's keys to a survey, with the memory that they take. A sample leaves no key out that is far larger
    /// than the mean.
    pub(crate) async fn survey(&self, database: Database, mut survey: Survey) -> Result<Survey, OpError> {
        let (stored, now) = (self.numbering.get().stored(database), UnixMillis::now());
        let (slots, count) = self.with(|State { table, .. }| {
            (table.slot_count(), table.counts().get(&stored).copied().unwrap_or_default())
        });
        let stride = count.live.div_ceil(SURVEYED_KEYS_MAX as u64).max(1);
        let large_bytes = stride * count.bytes / count.live.max(1);
        if stride > 1 {
            survey.note_sampling();
        }
        let weight_of = |bytes: usize, hash: u32| match bytes as u64 > large_bytes {
            true => Some(1),
            false => u64::from(hash).is_multiple_of(stride).then_some(stride),
        };
        for first in (0..slots).step_by(SLICE_SLOTS) {
            let drawn = self.with(|State { table, .. }| {
                let keys = table.in_slots(first, SLICE_SLOTS);
                Vec::from_iter(
                    keys.filter_map(|(row, bytes, hash)| Some((weight_of(bytes, hash)?, row.clone(), bytes))),
                )
            });
            for (weight, row, bytes) in drawn {
                let is_wanted = row.key.database() == stored && row.content.is_live(now);
                if let Some(data_type) = row.content.data_type().filter(|_| is_wanted) {
                    survey.add(&SizedKey::new(row.key.as_bytes(), data_type, bytes as u64), weight);
                }
            }
            tokio::task::yield_now().await;
        }
        self.confirm().await.map(|()| survey)
    }

    /// Counts the keys of each cache that has some.
    pub(super) fn count(&self) -> OpFuture<KeyCounts> {
        self.confirmed(|state| {
            self.expire_due(state);
            self.counts_in(state)
        })
    }

    /// Counts the keys like [`Self::count`], but only for display: this frontend may have been replaced.
    pub(super) fn counts_in(&self, state: &State) -> KeyCounts {
        let numbering = self.numbering.get();
        let of_clients = state.table.counts().iter().filter(|(stored, _)| !stored.is_hidden());
        of_clients.map(|(stored, count)| (numbering.shown(*stored), *count)).collect()
    }

    /// Removes some of the keys that have expired. Returns whether there may be more.
    pub(super) fn expire_due(&self, state: &mut State) -> bool {
        let State { table, lines, .. } = &*state;
        let expired = table.expired(UnixMillis::now());
        let due = Vec::from_iter(
            expired.filter(|slot| !self.is_locked(lines, &table.row(*slot).key)).take(SLICE_KEYS),
        );
        due.iter().for_each(|slot| self.expire(state, *slot));
        due.len() == SLICE_KEYS
    }

    /// Deletes all keys of one cache, which the caller must hold exclusively.
    pub(super) async fn flush(&self, database: Database) {
        let stored = self.numbering.get().stored(database);
        let remove_slice = |state: &mut State| {
            if state.table.counts().keys().all(|other| *other == stored) {
                self.clear_table(state);
                return false;
            }
            let slots = state.table.list(stored, RowId::start_of(PartitionId::MIN)).take(SLICE_KEYS);
            let slots = Vec::from_iter(slots.map(|(_, slot)| slot));
            let rows: Vec<Arc<_>> = slots.iter().map(|slot| state.table.remove(*slot)).collect();
            state.garbage.extend(rows);
            slots.len() == SLICE_KEYS
        };
        while self.with(remove_slice) {
            tokio::task::yield_now().await;
        }
    }

    /// Deletes the keys of all caches, which the caller must hold exclusively.
    pub(crate) fn clear(&self) {
        self.with(|state| self.clear_table(state));
    }

    pub(super) fn clear_table(&self, state: &mut State) {
        let old = std::mem::replace(&mut state.table, Table::new(self.settings.policy));
        // Freeing millions of keys would hold up the other clients of this thread.
        if old.len() > SLICE_KEYS && tokio::runtime::Handle::try_current().is_ok() {
            drop(tercet_os::thread::spawn_blocking(move || drop(old)));
        }
    }
}
