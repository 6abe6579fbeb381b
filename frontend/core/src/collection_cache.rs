//! A cache of decoded ("open") collections, so that commands need not decode a collection each time.
//!
//! Decoding takes time proportional to a collection's size, so the owner caches the decoded form beside the
//! stored rows. An entry belongs to one ballot or body, whose content never changes, so it never becomes
//! invalid. Callers must establish which version is current.

use std::sync::Arc;

use tercet_common::cache::{Cache, Footprint};
use tercet_common::pages::Pager;
use tercet_common::value::Open;
use tercet_common::{BodyId, Content, DataType, Key, Row};

/// The memory of a cached collection that no footprint counts: the reference counts of its key, row and blocks, and
/// the allocator's rounding.
const OVERHEAD_BYTES: usize = 160;

/// The cache of open collections.
pub(super) struct CollectionCache {
    /// The decoded collection of each cached key.
    keys: Cache<Key, Kept>,
    /// The one collection that is kept although it is too large for the cache. It was decoded from a body,
    /// and is needed until it has been moved into pages.
    huge: Option<Kept>,
    /// The source from which the collections load their pages.
    pub(super) pager: Arc<Pager>,
}

struct Kept {
    /// The cached version, with the decoded collection as its content.
    row: Arc<Row>,
    /// The id of the body in which the collection is stored, if it is stored apart from its row.
    body: Option<BodyId>,
    /// The bytes that this collection takes of the cache's capacity.
    footprint: usize,
}

impl Footprint for Kept {
    fn footprint(&self) -> usize {
        self.footprint
    }
}

impl Kept {
    /// Whether this cached collection is the content of `row`, which holds if the ballots or the bodies are
    /// the same.
    fn is_of(&self, row: &Row) -> bool {
        let body = row.content.body().map(|body| body.id);
        self.row.ballot == row.ballot || body.is_some() && body == self.body
    }
}

impl CollectionCache {
    pub(super) fn new(bytes_max: usize, pager: Arc<Pager>) -> Self {
        Self { keys: Cache::unshared(bytes_max), huge: None, pager }
    }

    /// The row with its collection decoded, if that is cached or quick to decode. `None` otherwise,
    /// and for other types.
    pub(super) fn open(&mut self, row: &Row) -> Option<Arc<Row>> {
        if !is_collection(row) {
            return None;
        }
        let huge = self.huge.as_ref().filter(|kept| kept.row.key == row.key);
        let known = huge.or_else(|| self.keys.get(&row.key)).filter(|kept| kept.is_of(row));
        if let Some(kept) = known {
            if kept.row.ballot == row.ballot {
                return Some(kept.row.clone());
            }
            let open = kept.row.content.open()?.clone();
            return Some(self.keep(row, open));
        }
        let Content::Value { data_type, data, .. } = &row.content else { return None };
        let open = match row.content.root() {
            Some(root) => Open::from_root(&self.pager, &row.key, *data_type, root),
            None => Open::decode(*data_type, data),
        };
        let open = open.inspect_err(|_| self.pager.suspect(&row.key)).ok()?;
        Some(self.keep(row, Arc::new(open)))
    }

    /// Returns the row with its collection decoded, if the `whole` value is wanted and [`Self::open`] can
    /// decode it. The root of a paged value is always opened, because that pins its pages.
    pub(super) fn show(&mut self, row: &Row, whole: bool) -> Option<Arc<Row>> {
        if whole || row.content.root().is_some() { self.open(row) } else { None }
    }

    /// Caches a row's collection, unless a newer version is cached, and returns the row with it.
    pub(super) fn keep(&mut self, row: &Row, open: Arc<Open>) -> Arc<Row> {
        let fixed = size_of::<Kept>() + size_of::<Row>() + OVERHEAD_BYTES;
        let footprint = fixed + row.key.as_bytes().len() + open.footprint();
        let content = Content::Open {
            open,
            expires_at: row.content.expires_at(),
            is_blessed: row.content.is_blessed(),
        };
        let key = row.key.detached();
        let shown = Arc::new(Row {
            key: key.clone(),
            ballot: row.ballot,
            clock: row.clock.clone(),
            content,
            checksum: None,
        });
        let kept = Kept { row: shown.clone(), body: row.content.body().map(|body| body.id), footprint };
        let is_newer = |held: &Kept| held.row.ballot > row.ballot;
        if self.huge.as_ref().is_some_and(|held| held.row.key == key && is_newer(held)) {
            return shown;
        }
        if self.keys.keeps(footprint) {
            self.huge.take_if(|held| held.row.key == key);
            self.keys.insert_over(key, kept, |held| !is_newer(held));
        } else {
            self.keys.remove(&key);
            self.huge = Some(kept);
        }
        shown
    }

    pub(super) fn forget(&mut self, key: &Key) {
        self.huge.take_if(|held| held.row.key == *key);
        self.keys.remove(key);
    }

    /// Follows an acknowledged put, which comes with the decoded form of its collection if that is at hand.
    pub(super) fn note_put(&mut self, row: &Row, open: Option<Arc<Open>>) {
        match open {
            Some(open) if is_collection(row) => drop(self.keep(row, open)),
            // Only the expiry changed, so what is decoded still has this body.
            None if row.content.body().is_some() && is_collection(row) => {}
            _ => self.forget(&row.key),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.keys.bytes()
    }

    pub(super) fn resize(&mut self, bytes_max: usize) {
        self.keys.resize(bytes_max);
    }
}

/// Whether a row holds a collection in whatever form, or the root of a string.
pub(super) fn is_collection(row: &Row) -> bool {
    row.content.data_type().is_some_and(|data_type| data_type != DataType::String)
}

#[cfg(test)]
mod tests {
    use tercet_common::value::Set;
    use tercet_common::{Body, Database, Incarnation, Promise, UnixMillis, Value, VectorClock};

    use super::*;
    use crate::tests::pager;

    fn row(key: &str, seq: u64, members: &[&'static str]) -> Row {
        let set: Set = members.iter().map(|member| (*member).into()).collect();
        let content = Content::Value {
            data_type: DataType::Set,
            data: Value::Set(set).encode(),
            expires_at: None,
            is_blessed: false,
        };
        Row {
            key: Key::new(Database::ZERO, key.to_owned()).unwrap(),
            ballot: Promise::ZERO.ballot(seq),
            clock: VectorClock::new(),
            content,
            checksum: None,
        }
    }

    fn members(row: &Row) -> usize {
        let Content::Open { open, .. } = &row.content else { panic!("{row:?}") };
        open.count()
    }

    #[test]
    fn a_collection_is_decoded_once_for_each_version() {
        let mut opened = CollectionCache::new(100_000, pager(1));
        let first = opened.open(&row("k", 1, &["a"])).unwrap();
        assert!(Arc::ptr_eq(&first, &opened.open(&row("k", 1, &["a"])).unwrap()));
        assert_eq!(members(&opened.open(&row("k", 2, &["a", "b"])).unwrap()), 2);
        assert_eq!(members(&opened.open(&row("k", 1, &["a"])).unwrap()), 1);
        let newest = opened.open(&row("k", 2, &["a", "b"])).unwrap();
        assert!(
            Arc::ptr_eq(&newest, &opened.open(&row("k", 2, &["a", "b"])).unwrap()),
            "an older one takes no place"
        );
    }

    /// Changing a key's expiry makes a new version with the same body, so the decoded collection is reused.
    #[test]
    fn versions_with_the_same_body_share_the_decoded_collection() {
        let mut opened = CollectionCache::new(100_000, pager(1));
        let open = opened.open(&row("k", 1, &["a"])).unwrap();
        let Content::Open { open, .. } = &open.content else { panic!() };
        let body = |seq| Body::new(BodyId::new(Incarnation(1), seq), 9);
        let large = |ballot, seq, at| {
            let content = Content::Large {
                data_type: DataType::Set,
                body: body(seq),
                expires_at: Some(UnixMillis(at)),
                is_blessed: false,
            };
            Row { content, ..row("k", ballot, &[]) }
        };
        opened.keep(&large(2, 7, 10), open.clone());
        let later = opened.open(&large(3, 7, 20)).unwrap();
        assert_eq!(
            (members(&later), later.content.expires_at(), later.ballot.seq),
            (1, Some(UnixMillis(20)), 3)
        );
        assert!(opened.open(&large(4, 8, 20)).is_none());
    }

    #[test]
    fn the_latest_oversized_collection_is_kept() {
        let mut opened = CollectionCache::new(10, pager(1));
        for key in ["a", "b"] {
            let first = opened.open(&row(key, 1, &["m"])).unwrap();
            assert!(Arc::ptr_eq(&first, &opened.open(&row(key, 1, &["m"])).unwrap()));
        }
        opened.forget(&Key::new(Database::ZERO, "b").unwrap());
        assert!(opened.huge.is_none());
    }
}
