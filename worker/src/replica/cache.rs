//! The row cache: recent committed rows, and keys known to have none, bounded in bytes. It is
//! coherent because the worker is the only writer of its database.

use std::sync::Arc;

use tercet_common::cache::{Cache, Footprint};
use tercet_common::{PartitionId, Row};

use super::RowId;

pub(super) struct RowCache(Cache<RowId, Option<Arc<Row>>>);

impl RowCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self(Cache::new(bytes_max))
    }

    /// `Some(None)`: the key is known to have no row. Counts as a use.
    pub(super) fn get(&mut self, row_id: &RowId) -> Option<&Option<Arc<Row>>> {
        self.0.get(row_id)
    }

    pub(super) fn peek(&self, row_id: &RowId) -> Option<&Option<Arc<Row>>> {
        self.0.peek(row_id)
    }

    /// Prefetches entries that are about to be replaced: see [`Cache::warm`].
    pub(super) fn warm<'a>(&self, row_ids: impl Iterator<Item = &'a RowId>) {
        let first = |row: &Arc<Row>| row.key.as_bytes().first().copied();
        self.0.warm(row_ids, |_, row| row.as_ref().and_then(first).map_or(0, usize::from));
    }

    /// Whether the row is small enough to be cached.
    pub(super) fn keeps(&self, row: &Row) -> bool {
        self.0.keeps(row.footprint())
    }

    /// Caches committed state. An older version never replaces a newer one.
    pub(super) fn insert(&mut self, row_id: RowId, row: Option<Arc<Row>>) {
        let ballot = |row: &Option<Arc<Row>>| row.as_ref().map(|r| r.ballot);
        let new = ballot(&row);
        self.0.insert_over(row_id, row, |held| ballot(held) <= new);
    }

    pub(super) fn remove(&mut self, row_id: &RowId) {
        self.0.remove(row_id);
    }

    pub(super) fn remove_partition(&mut self, partition: PartitionId) {
        self.remove_where(|row_id| row_id.partition == partition);
    }

    /// Visits every entry, so use it rarely.
    pub(super) fn remove_where(&mut self, goes: impl Fn(&RowId) -> bool) {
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
    use tercet_common::{Content, Database, Key, Promise, VectorClock};

    use super::*;

    fn row(key: &'static str, seq: u64, len: usize) -> Row {
        Row {
            key: Key::new(Database::ZERO, key).unwrap(),
            ballot: Promise::ZERO.ballot(seq),
            clock: VectorClock::new(),
            content: Content::string(vec![b'v'; len], None),
            checksum: None,
        }
    }

    fn row_id(key: &'static str) -> RowId {
        RowId::of(&Key::new(Database::ZERO, key).unwrap())
    }

    #[test]
    fn an_older_version_never_replaces_a_newer_one() {
        let mut cache = RowCache::new(8_000);
        cache.insert(row_id("a"), Some(row("a", 2, 10).into()));
        cache.insert(row_id("a"), Some(row("a", 1, 10).into()));
        cache.insert(row_id("a"), None);
        assert_eq!(cache.peek(&row_id("a")), Some(&Some(row("a", 2, 10).into())));
    }
}
