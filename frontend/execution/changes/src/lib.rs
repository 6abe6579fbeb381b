//! The change queue: the writes in their serial order, each with its outcome, for search indexes and followers.
//! The rules: `docs/protocol/transactions.md#observers-of-writes`.
//!
//! ```text
//! commit hook ─▶ Changes::record ─┬─ filter ─▶ Reader ─▶ a search index
//!                                 └─ filter ─▶ Reader ─▶ the stream to followers
//! ```
//!
//! A reader holds only the events that pass its [`Filter`]. So it waits for no write that does not concern it, and a
//! slow reader keeps no values in memory but its own.

mod documents;
mod event;
mod log;
mod reader;
mod readers;
mod status;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use smallvec::SmallVec;
use tercet_common::memory::MemoryLimits;
use tercet_common::{Databases, Key, UnixMillis};
use tercet_ring::Partitions;

pub use self::documents::{Documents, Image, UndoLog};
pub use self::event::{Change, ChangeStep, Cut, Event, WriteOutcome, is_followed};
use self::log::Entry;
pub use self::log::{Excerpt, Position};
use self::reader::INDEX_BACKLOG_WEIGHT_MAX;
pub use self::reader::{Filter, Reader, Recorded};
use self::readers::Readers;
pub use self::status::IndexStatus;

/// The change queue of a frontend.
#[derive(Default)]
pub struct Changes {
    readers: RwLock<Readers>,
    /// The weight of the unconsumed changes of all indexes. While it is small, a writer need not look at each index.
    backlog_total: Arc<AtomicUsize>,
    /// Whether `readers` has a reader for a search index. Without any reader, a write looks only at the two flags.
    has_indexes: AtomicBool,
    /// Whether `readers` has a reader for followers.
    has_followers: AtomicBool,
    /// Held while an event is appended, so that all readers agree on the order.
    appending: Mutex<()>,
    /// The most bytes of events that are kept for one reader, if that is not the default.
    weight_max: OnceLock<usize>,
}

impl Changes {
    pub fn limit_weight(&self, bytes: usize) {
        self.weight_max.get_or_init(|| bytes);
    }

    /// Adds a reader, which may miss the writes that are under way: see `Coordinator::fence`.
    pub fn add_reader(&self, filter: Filter) -> Arc<Reader> {
        let weight_max = self.weight_max.get().copied().unwrap_or(MemoryLimits::default().kept_writes_bytes);
        let reader = Arc::new(Reader::new(filter, weight_max, self.backlog_total.clone()));
        self.edit_readers(|readers| readers.push(reader.clone()));
        reader
    }

    /// Closes a reader for this reason, unless it is closed already, and forgets it.
    pub fn remove_reader(&self, reader: &Arc<Reader>, reason: &'static str) {
        reader.close(reason);
        self.edit_readers(|readers| readers.retain(|other| !Arc::ptr_eq(other, reader)));
    }

    fn edit_readers(&self, edit: impl FnOnce(&mut Vec<Arc<Reader>>)) {
        let mut readers = self.readers.write();
        let mut all = readers.all().to_vec();
        edit(&mut all);
        let indexes = all.iter().filter(|reader| reader.documents().is_some()).count();
        self.has_indexes.store(indexes > 0, Ordering::SeqCst);
        self.has_followers.store(indexes < all.len(), Ordering::SeqCst);
        *readers = Readers::new(all);
    }

    #[inline]
    pub fn has_indexes(&self) -> bool {
        self.has_indexes.load(Ordering::SeqCst)
    }

    #[inline]
    pub fn has_followers(&self) -> bool {
        self.has_followers.load(Ordering::SeqCst)
    }

    /// Records a write before anybody can see it, while its keys are locked. `database_steps` are its swaps and
    /// flushes, which come before its `changes`. `now` is the time by which it has decided.
    pub fn record<'a>(
        &self,
        database_steps: &[ChangeStep],
        changes: impl Iterator<Item = Change<'a>> + Clone,
        are_keys_read: bool,
        now: UnixMillis,
    ) -> Recorded {
        self.append(changes.clone().map(|change| change.key), |reader| {
            let changes = changes.clone().filter(|change| reader.covers(change.key));
            match &reader.filter {
                Filter::Index(documents) => documents.entry(changes, are_keys_read),
                Filter::Followers { .. } => {
                    let steps = changes.map(|change| ChangeStep::of(change, now));
                    let steps = Vec::from_iter(database_steps.iter().cloned().chain(steps));
                    (!steps.is_empty()).then(|| Entry::new(Event::Write(steps)))
                }
                Filter::Expiries { .. } => None,
            }
        })
    }

    /// Records a flush that is no part of a transaction, while its databases are locked.
    pub fn record_flush(&self, databases: Databases) -> Recorded {
        self.record(&[ChangeStep::Flush(databases)], std::iter::empty(), false, UnixMillis::now())
    }

    /// Records that an in-doubt write of this key may take effect. Call it before it can.
    pub fn record_doubt(&self, key: &Key) {
        drop(self.append([key], |reader| match &reader.filter {
            _ if !reader.covers(key) => None,
            Filter::Index(_) => Some(Documents::doubt(key)),
            Filter::Followers { .. } => Some(Entry::new(Event::Doubt(key.clone()))),
            Filter::Expiries { .. } => None,
        }));
    }

    /// Records keys whose expiry a quorum has committed.
    pub fn record_expired(&self, keys: &[Key]) {
        drop(self.append([], |reader| {
            let Filter::Expiries { .. } = reader.filter else { return None };
            let keys = Vec::from_iter(keys.iter().filter(|key| reader.covers(key)).map(Key::detached));
            (!keys.is_empty()).then(|| Entry::new(Event::Expired(keys)))
        }));
    }

    /// Gives each open reader the entry that `entry_for` makes for it, all at the same place in the order. An index is
    /// asked only if it may cover one of the `keys`.
    fn append<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a Key>,
        entry_for: impl Fn(&Reader) -> Option<Entry>,
    ) -> Recorded {
        let mut recorded = Recorded::default();
        if !self.has_indexes() && !self.has_followers() {
            return recorded;
        }
        let readers = self.readers.read();
        let entries: SmallVec<_, 2> =
            readers.of(keys).filter_map(|reader| Some((reader, entry_for(reader)?))).collect();
        if !entries.is_empty() {
            let _appending = self.appending.lock();
            entries.into_iter().for_each(|(reader, entry)| recorded.append(reader, entry));
        }
        recorded
    }

    /// Whether an index would be told of a write to one of these keys.
    pub fn is_any_indexed(&self, keys: &[Key]) -> bool {
        let covers =
            |reader: &Arc<Reader>| keys.iter().any(|key| reader.covers(key)) && is_open_index(reader);
        self.has_indexes() && self.readers.read().of(keys).any(covers)
    }

    /// Whether the writers of indexed keys have to wait, because the indexes together have yet to take in more than
    /// `weight_max` bytes of changes, or one has more than any index may. All indexes grow in the same memory.
    pub fn is_an_index_behind(&self, weight_max: usize) -> bool {
        if self.backlog_total.load(Ordering::Relaxed) <= weight_max.min(INDEX_BACKLOG_WEIGHT_MAX) {
            return false;
        }
        let readers = self.readers.read();
        let backlogs = || readers.all().iter().filter(|it| is_open_index(it)).map(|it| it.backlog_weight());
        backlogs().sum::<usize>() > weight_max || backlogs().any(|it| it > INDEX_BACKLOG_WEIGHT_MAX)
    }

    pub fn index_statuses(&self, partitions: Partitions) -> Vec<IndexStatus> {
        let readers = self.indexes_within(partitions);
        readers.iter().filter_map(|reader| Some(reader.documents()?.status.lock().clone())).collect()
    }

    /// Closes the readers of the indexes in these partitions. Call it before a change that cannot name its keys.
    pub fn close_indexes(&self, partitions: Partitions) {
        self.indexes_within(partitions).iter().for_each(|reader| reader.closed.cancel());
    }

    fn indexes_within(&self, partitions: Partitions) -> Vec<Arc<Reader>> {
        let is_within = |reader: &&Arc<Reader>| {
            reader.documents().is_some_and(|documents| partitions.has(documents.shard.first))
        };
        self.readers.read().all().iter().filter(is_within).cloned().collect()
    }

    /// Closes the readers for followers. Call it before a change that their stream cannot express.
    pub fn close_followers(&self, reason: &'static str) {
        let readers = self.readers.read();
        readers
            .all()
            .iter()
            .filter(|reader| reader.documents().is_none())
            .for_each(|reader| reader.close(reason));
    }
}

fn is_open_index(reader: &Reader) -> bool {
    reader.documents().is_some() && !reader.closed.is_cancelled()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tercet_common::{Content, DataType, Database};
    use tercet_core::op::OpError;

    use super::*;

    const DURABLE: Result<(), OpError> = Ok(());

    fn key(name: &'static str) -> Key {
        Key::new(Database::ZERO, name).unwrap()
    }

    fn set(changes: &Changes, name: &'static str, after: &Content) -> Recorded {
        let change = Change { key: &key(name), before: None, after, edits: None };
        changes.record(&[], std::iter::once(change), true, UnixMillis(0))
    }

    /// An index of the strings under `d:`.
    fn add_index(changes: &Changes) -> Arc<Reader> {
        changes.add_reader(Filter::Index(Documents::new(
            Partitions::ALL,
            vec!["d:".into()],
            DataType::String,
        )))
    }

    fn ended(reader: &Reader) -> Option<Excerpt> {
        reader.ended(0).now_or_never()
    }

    #[test]
    fn a_reader_waits_only_for_the_writes_that_pass_its_filter() {
        let (changes, value) = (Changes::default(), Content::string("v", None));
        let (index, followers) =
            (add_index(&changes), changes.add_reader(Filter::Followers { databases: 1 }));
        let other = set(&changes, "other", &value);
        set(&changes, "d:a", &value).end(&DURABLE);
        assert_eq!(ended(&index).unwrap().after_images(), [(key("d:a"), Some(value))]);
        assert!(ended(&followers).is_none());
        drop(other);
        let outcomes = Vec::from_iter(ended(&followers).unwrap().events().map(|(_, outcome)| outcome));
        assert!(outcomes == [WriteOutcome::Uncertain, WriteOutcome::Durable]);
    }

    #[test]
    fn a_write_visits_only_the_indexes_of_its_prefixes_and_each_once() {
        let (changes, value) = (Changes::default(), Content::string("v", None));
        let add = |prefixes| {
            changes.add_reader(Filter::Index(Documents::new(Partitions::ALL, prefixes, DataType::String)))
        };
        (0..300).for_each(|nth| drop(add(vec![format!("{nth}:").into()])));
        let index = add(vec!["d".into(), "d:".into()]);
        let visits = |names: &[&'static str]| {
            changes.readers.read().of(&Vec::from_iter(names.iter().copied().map(key))).count()
        };
        assert_eq!([visits(&["other"]), visits(&["d:a", "d:b"]), visits(&["d:a", "17:a"])], [0, 1, 2]);
        set(&changes, "d:a", &value).end(&DURABLE);
        assert_eq!(ended(&index).unwrap().events().count(), 1);
        assert!(changes.is_an_index_behind(0));
        changes.remove_reader(&index, "dropped");
        drop(index);
        assert_eq!(changes.backlog_total.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn the_backlogs_of_open_indexes_add_up() {
        let changes = Changes::default();
        let indexes = [(); 3].map(|()| add_index(&changes));
        set(&changes, "d:a", &Content::string("v", None)).end(&DURABLE);
        let two = 2 * indexes[0].backlog_weight();
        assert!(changes.is_an_index_behind(two));
        indexes[0].closed.cancel();
        assert!(!changes.is_an_index_behind(two));
    }

    #[test]
    fn an_index_takes_only_durable_writes_in_their_order() {
        let (changes, value) = (Changes::default(), |text: &'static str| Content::string(text, None));
        let index = add_index(&changes);
        let [first, refused, durable, uncertain, _under_way] =
            [("d:a", "1"), ("d:a", "2"), ("d:b", "3"), ("d:b", "4"), ("d:a", "5")]
                .map(|(name, text)| set(&changes, name, &value(text)));
        refused.end(&Err::<(), _>(OpError::NotTaken));
        durable.end(&DURABLE);
        drop(uncertain);
        assert!(ended(&index).is_none());
        first.end(&DURABLE);
        assert_eq!(
            ended(&index).unwrap().after_images(),
            [(key("d:a"), Some(value("1"))), (key("d:b"), None)]
        );
    }

    #[test]
    fn at_the_limit_writers_wait_for_an_index_and_followers_are_cut_off() {
        let (changes, value) = (Changes::default(), Content::string(vec![0; 1 << 20], None));
        let (index, followers) =
            (add_index(&changes), changes.add_reader(Filter::Followers { databases: 1 }));
        (0..1_000).for_each(|_| set(&changes, "d:a", &value).end(&DURABLE));
        assert!(changes.is_an_index_behind(usize::MAX) && followers.check_open().is_ok());
        (0..100).for_each(|_| set(&changes, "d:a", &value).end(&DURABLE));
        assert!(followers.check_open().is_err() && index.check_open().is_ok());
        index.consume(index.end());
        assert!(!changes.is_an_index_behind(usize::MAX));
    }

    #[test]
    fn indexes_and_followers_are_closed_separately() {
        let changes = Changes::default();
        let (index, followers) =
            (add_index(&changes), changes.add_reader(Filter::Followers { databases: 1 }));
        changes.close_indexes(Partitions::ALL);
        assert!(index.check_open().is_err() && followers.check_open().is_ok());
        let index = add_index(&changes);
        changes.close_followers("a reason");
        assert_eq!((index.check_open(), followers.check_open()), (Ok(()), Err("a reason")));
        changes.remove_reader(&followers, "another reason");
        assert!(changes.has_indexes() && !changes.has_followers());
    }
}
