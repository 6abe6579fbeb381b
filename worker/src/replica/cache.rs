//! The row cache: recent committed rows, and keys known to have none, bounded in bytes. It is
//! coherent because the worker is the only writer of its database.
//!
//! A read that needs the database costs several times as much as one that does not, and most of that is the fixed cost
//! of a statement. So small rows are kept packed, which lets many more of them fit.

use std::collections::BTreeSet;
use std::sync::Arc;

use tercet_common::cache::{Cache, Footprint};
use tercet_common::sync::DigestEntry;
use tercet_common::{KeyHash, PartitionId, Row};

use super::RowId;
use crate::store::{LOGGED_ROW_BYTES_MAX, PackedRow};

pub(super) struct RowCache {
    entries: Cache<RowId, Cached>,
    /// The generation of each partition. Raising it makes all the partition's entries void without visiting them,
    /// which would hold the replica's lock for too long. Void entries stay until they are replaced or evicted.
    generations: Vec<u64>,
}

struct Cached {
    /// The entry is valid while its partition has this generation.
    generation: u64,
    form: Form,
}

/// The form in which a cache entry holds its row.
enum Form {
    Packed(PackedRow),
    /// A row that cannot be packed. `None` caches the fact that the key has no row.
    Plain(Option<Arc<Row>>),
}

impl Cached {
    /// Returns the cached row, or `Some(None)` if the key has none. Returns `None` if the entry is not of this
    /// generation, or does not decode.
    fn row(&self, generation: u64) -> Option<Option<Arc<Row>>> {
        match &self.form {
            _ if self.generation != generation => None,
            Form::Packed(packed) => packed.unpack().map(|row| Some(Arc::new(row))),
            Form::Plain(row) => Some(row.clone()),
        }
    }
}

impl Footprint for Cached {
    fn footprint(&self) -> usize {
        match &self.form {
            Form::Packed(packed) => packed.footprint(),
            Form::Plain(row) => row.as_deref().map_or(0, Row::footprint),
        }
    }
}

impl RowCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { entries: Cache::new(bytes_max), generations: PartitionId::all().map(|_| 0).collect() }
    }

    /// `Some(None)`: the key is known to have no row. Counts as a use.
    pub(super) fn get(&mut self, row_id: &RowId) -> Option<Option<Arc<Row>>> {
        let generation = self.generations[row_id.partition.index()];
        self.entries.get(row_id)?.row(generation)
    }

    pub(super) fn peek(&self, row_id: &RowId) -> Option<Option<Arc<Row>>> {
        let generation = self.generations[row_id.partition.index()];
        self.entries.peek(row_id)?.row(generation)
    }

    /// Prefetches entries that are about to be replaced: see [`Cache::warm`].
    pub(super) fn warm<'a>(&self, row_ids: impl Iterator<Item = &'a RowId>) {
        let first = |bytes: &[u8]| bytes.first().map_or(0, |byte| usize::from(*byte));
        self.entries.warm(row_ids, |_, held| match &held.form {
            Form::Packed(packed) => first(packed.bytes()),
            Form::Plain(row) => row.as_ref().map_or(0, |row| first(row.key.as_bytes())),
        });
    }

    /// Prepares a row for [`Self::insert`]. A row that is small enough for the cache or the store's memtable is copied
    /// into a buffer of its own, so that it keeps no more memory alive than those count.
    pub(super) fn prepare(&self, row: Row) -> Arc<Row> {
        let may_stay = row.weight() <= LOGGED_ROW_BYTES_MAX || self.entries.keeps(row.footprint());
        Arc::new(if may_stay { row.detached() } else { row })
    }

    /// Caches committed state. An older version never replaces a newer one that is valid.
    pub(super) fn insert(&mut self, row_id: RowId, row: Option<Arc<Row>>) {
        let ballot = |row: &Option<Arc<Row>>| row.as_ref().map(|r| r.ballot);
        let (generation, new) = (self.generations[row_id.partition.index()], ballot(&row));
        let yields = |held: &Cached| held.row(generation).is_none_or(|held| ballot(&held) <= new);
        let form = row.as_deref().and_then(PackedRow::new).map_or(Form::Plain(row), Form::Packed);
        self.entries.insert_over(row_id, Cached { generation, form }, yields);
    }

    pub(super) fn remove(&mut self, row_id: &RowId) {
        self.entries.remove(row_id);
    }

    /// Drops cached rows that the store does not have, as after a DELETE by hand. Their repair would otherwise be
    /// answered from the cache, and never be written.
    pub(super) fn remove_vanished(
        &mut self,
        partition: PartitionId,
        asked: &[KeyHash],
        stored: &[DigestEntry],
    ) {
        let stored: BTreeSet<_> = stored.iter().map(|entry| (entry.hash, entry.ballot)).collect();
        for &hash in asked {
            let row_id = RowId { partition, hash };
            if matches!(self.peek(&row_id), Some(Some(row)) if !stored.contains(&(hash, row.ballot))) {
                self.remove(&row_id);
            }
        }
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
    use tercet_common::{
        Body, BodyId, Content, DataType, Database, Incarnation, Key, Promise, UnixMillis, VectorClock,
    };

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
        assert_eq!(cache.peek(&row_id("a")), Some(Some(row("a", 2, 10).into())));
    }

    #[test]
    fn the_entries_of_a_removed_partition_are_void_and_yield_to_any_version() {
        let mut cache = RowCache::new(8_000);
        assert_ne!(row_id("a").partition, row_id("b").partition);
        cache.insert(row_id("a"), Some(row("a", 2, 10).into()));
        cache.insert(row_id("b"), None);
        cache.remove_partition(row_id("a").partition);
        assert!(cache.peek(&row_id("a")).is_none() && cache.get(&row_id("a")).is_none());
        assert_eq!(cache.get(&row_id("b")), Some(None));

        cache.insert(row_id("a"), Some(row("a", 1, 10).into()));
        assert_eq!(cache.get(&row_id("a")), Some(Some(row("a", 1, 10).into())));
        cache.clear();
        assert!(cache.peek(&row_id("a")).is_none() && cache.peek(&row_id("b")).is_none());
    }

    #[test]
    fn a_small_row_takes_little_more_than_its_bytes() {
        let bytes = |len| {
            let mut cache = RowCache::new(80_000);
            cache.insert(row_id("a"), Some(cache.prepare(row("a", 1, len))));
            cache.bytes()
        };
        assert_eq!([0, 100, 1_000].map(bytes), [96, 192, 1_088]);
        assert!(bytes(1_024) > size_of::<Row>() + 1_280, "a larger row is not packed");
    }

    #[test]
    fn every_kind_of_row_comes_back_as_it_was_cached() {
        let body_id = |seq| BodyId { incarnation: Incarnation(7), seq };
        let body = Body { id: body_id(2), len: 1 << 21, root: body_id(1) };
        let contents = [
            Content::Tombstone,
            Content::string("", None),
            Content::string("value", Some(UnixMillis(1_700_000_000_000))),
            Content::string(vec![b'v'; 2_000], None),
            Content::Large { data_type: DataType::String, body, expires_at: None, is_blessed: false },
        ];
        let clock = (1..=3).fold(VectorClock::new(), |clock, n| clock.with_dot(Incarnation(n << 60), n));
        for (content, database) in
            contents.iter().flat_map(|it| [(it, Database::ZERO), (it, Database::PAGES)])
        {
            let key = Key::new(database, "a").unwrap();
            let unchecked = Row { key, clock: clock.clone(), content: content.clone(), ..row("a", 9, 0) };
            let checked = unchecked.clone().with_checksum();
            let damaged = Row { ballot: Promise::ZERO.ballot(8), ..checked.clone() };
            for row in [unchecked, checked, damaged] {
                let (mut cache, row_id) = (RowCache::new(80_000), RowId::of(&row.key));
                cache.insert(row_id, Some(row.clone().into()));
                let cached = cache.get(&row_id).flatten().unwrap();
                assert_eq!((&*cached, cached.is_damaged()), (&row, row.is_damaged()));
                assert_eq!(cached.content.body().map(|it| it.root), row.content.body().map(|it| it.root));
            }
        }
    }
}
