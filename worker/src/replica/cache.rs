//! The row cache: recent committed rows, and keys known to have none, bounded in bytes. It is
//! coherent because the worker is the only writer of its database.

use std::sync::Arc;

use tercet_common::cache::{Cache, Footprint};
use tercet_common::{PartitionId, Row};

use super::RowId;

pub(super) struct RowCache {
    entries: Cache<RowId, Cached>,
    /// The generation of each partition. Raising it makes all the partition's entries void without visiting them,
    /// which would hold the replica's lock for too long. Void entries stay until they are replaced or evicted.
    generations: Vec<u64>,
}

struct Cached {
    /// The entry is valid while its partition has this generation.
    generation: u64,
    /// `None` caches the fact that the key has no row.
    row: Option<Arc<Row>>,
}

impl Footprint for Cached {
    fn footprint(&self) -> usize {
        self.row.as_deref().map_or(0, Row::footprint)
    }
}

impl RowCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { entries: Cache::new(bytes_max), generations: PartitionId::all().map(|_| 0).collect() }
    }

    /// `Some(None)`: the key is known to have no row. Counts as a use.
    pub(super) fn get(&mut self, row_id: &RowId) -> Option<&Option<Arc<Row>>> {
        let generation = self.generations[row_id.partition.index()];
        self.entries.get(row_id).filter(|held| held.generation == generation).map(|held| &held.row)
    }

    pub(super) fn peek(&self, row_id: &RowId) -> Option<&Option<Arc<Row>>> {
        let generation = self.generations[row_id.partition.index()];
        self.entries.peek(row_id).filter(|held| held.generation == generation).map(|held| &held.row)
    }

    /// Prefetches entries that are about to be replaced: see [`Cache::warm`].
    pub(super) fn warm<'a>(&self, row_ids: impl Iterator<Item = &'a RowId>) {
        let first = |row: &Arc<Row>| row.key.as_bytes().first().copied();
        self.entries.warm(row_ids, |_, held| held.row.as_ref().and_then(first).map_or(0, usize::from));
    }

    /// Prepares a row for [`Self::insert`]. A row that is small enough to be cached is copied into a buffer of its
    /// own, so that it keeps no more memory alive than the cache counts.
    pub(super) fn prepare(&self, row: Row) -> Arc<Row> {
        Arc::new(if self.entries.keeps(row.footprint()) { row.detached() } else { row })
    }

    /// Caches committed state. An older version never replaces a newer one that is valid.
    pub(super) fn insert(&mut self, row_id: RowId, row: Option<Arc<Row>>) {
        let ballot = |row: &Option<Arc<Row>>| row.as_ref().map(|r| r.ballot);
        let (generation, new) = (self.generations[row_id.partition.index()], ballot(&row));
        let yields = |held: &Cached| held.generation != generation || ballot(&held.row) <= new;
        self.entries.insert_over(row_id, Cached { generation, row }, yields);
    }

    pub(super) fn remove(&mut self, row_id: &RowId) {
        self.entries.remove(row_id);
    }

    pub(super) fn remove_partition(&mut self, partition: PartitionId) {
        self.generations[partition.index()] += 1;
    }

    pub(super) fn clear(&mut self) {
        self.generations.iter_mut().for_each(|generation| *generation += 1);
    }

    /// The bytes that the entries take, including the void ones.
    pub(super) fn bytes(&self) -> usize {
        self.entries.bytes()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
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

    #[test]
    fn the_entries_of_a_removed_partition_are_void_and_yield_to_any_version() {
        let mut cache = RowCache::new(8_000);
        assert_ne!(row_id("a").partition, row_id("b").partition);
        cache.insert(row_id("a"), Some(row("a", 2, 10).into()));
        cache.insert(row_id("b"), None);
        cache.remove_partition(row_id("a").partition);
        assert!(cache.peek(&row_id("a")).is_none() && cache.get(&row_id("a")).is_none());
        assert_eq!(cache.get(&row_id("b")), Some(&None));

        cache.insert(row_id("a"), Some(row("a", 1, 10).into()));
        assert_eq!(cache.get(&row_id("a")), Some(&Some(row("a", 1, 10).into())));
        cache.clear();
        assert!(cache.peek(&row_id("a")).is_none() && cache.peek(&row_id("b")).is_none());
    }

    #[test]
    fn a_row_counts_with_its_whole_buffer() {
        let bytes = |len| {
            let mut cache = RowCache::new(80_000);
            cache.insert(row_id("a"), Some(cache.prepare(row("a", 1, len))));
            cache.bytes()
        };
        assert!(bytes(0) > size_of::<Row>() + 64);
        assert_eq!([55, 56, 120, 1_024].map(|len| bytes(len) - bytes(0)), [0, 64, 192, 1_248]);
    }
}
