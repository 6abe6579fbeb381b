//! The row cache: recent committed rows, and keys known to have none, bounded in bytes. It is
//! coherent because the worker is the only writer of its database.

use std::sync::Arc;

use tercet_common::cache::{Cache, Footprint};
use tercet_common::{PartitionId, Row};

use super::Slot;

pub(super) struct RowCache(Cache<Slot, Option<Arc<Row>>>);

impl RowCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self(Cache::new(bytes_max))
    }

    /// `Some(None)`: the key is known to have no row. Counts as a use.
    pub(super) fn get(&mut self, slot: &Slot) -> Option<&Option<Arc<Row>>> {
        self.0.get(slot)
    }

    pub(super) fn peek(&self, slot: &Slot) -> Option<&Option<Arc<Row>>> {
        self.0.peek(slot)
    }

    /// Prefetches entries that are about to be replaced: see [`Cache::warm`].
    pub(super) fn warm<'a>(&self, slots: impl Iterator<Item = &'a Slot>) {
        let first = |row: &Arc<Row>| row.key.as_bytes().first().copied();
        self.0.warm(slots, |_, row| row.as_ref().and_then(first).map_or(0, usize::from));
    }

    /// Whether the row is small enough to be cached.
    pub(super) fn keeps(&self, row: &Row) -> bool {
        self.0.keeps(row.footprint())
    }

    /// Caches committed state. An older version never replaces a newer one.
    pub(super) fn insert(&mut self, slot: Slot, row: Option<Arc<Row>>) {
        let ballot = |row: &Option<Arc<Row>>| row.as_ref().map(|r| r.ballot);
        let new = ballot(&row);
        self.0.insert_over(slot, row, |held| ballot(held) <= new);
    }

    pub(super) fn remove(&mut self, slot: &Slot) {
        self.0.remove(slot);
    }

    pub(super) fn remove_partition(&mut self, partition: PartitionId) {
        self.remove_where(|slot| slot.partition == partition);
    }

    /// Visits every entry, so use it rarely.
    pub(super) fn remove_where(&mut self, goes: impl Fn(&Slot) -> bool) {
        self.0.remove_where(goes);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.bytes()
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Content, Key, Promise, VectorClock};

    use super::*;

    fn row(key: &'static str, seq: u64, len: usize) -> Row {
        Row {
            key: Key::new(key).unwrap(),
            ballot: Promise::ZERO.ballot(seq),
            clock: VectorClock::new(),
            content: Content::string(vec![b'v'; len], None),
        }
    }

    fn slot(key: &'static str) -> Slot {
        Slot::of(&Key::new(key).unwrap())
    }

    #[test]
    fn an_older_version_never_replaces_a_newer_one() {
        let mut cache = RowCache::new(8_000);
        cache.insert(slot("a"), Some(row("a", 2, 10).into()));
        cache.insert(slot("a"), Some(row("a", 1, 10).into()));
        cache.insert(slot("a"), None);
        assert_eq!(cache.peek(&slot("a")), Some(&Some(row("a", 2, 10).into())));
    }
}
