//! The change feed: which keys have changed, from the workers' journals.
//!
//! ```text
//! journals of all workers ─hashes─▶ names ─keys─▶ linearizable reads ─▶ events ─▶ checkpoint
//! ```
//!
//! - **Nothing is missed.** An acknowledged write is in the journals of a quorum. The cursor passes
//!   a journal entry only after its key was read and reported.
//! - **Each key is reported in order**, and never with a value that was not committed, because an
//!   event is the result of an ordinary read. Journals hold no values, so changes to one key that
//!   follow each other closely become one event.
//! - **If the journals cannot tell** what has changed, the feed reports [`Event::Reset`] and then
//!   every key there is.
//!
//! Journals know nothing of shards. A feed reads them over the links of any one shard, and asks the others
//! for their keys.

pub mod bookmark;
mod cursor;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use tercet_common::sync::Changes;
use tercet_common::{Ballot, Database, Key, KeyFilter, KeyHash, PartitionId, Row};
use tercet_core::transactions::names::{self, Names};
use tercet_ring::quorum::majority;
use tercet_ring::{Member, Partitions, RingConfig};

pub use self::cursor::Cursor;
use super::inspect::Inspect;
use super::{Coordinator, OpError, RowId};

/// The most keys that a feed reads at once. Each read brings up to 1 MiB.
const READS_MAX: usize = 64;
/// The size in bytes of the largest value that an event of the feed carries. Larger values are left out.
pub const VALUE_BYTES_MAX: usize = 64 * 1024;
/// The most partitions in which the names behind key hashes are looked up at once.
const LOOKUPS_MAX: usize = 16;
const SNAPSHOT_PAGE_KEYS: usize = 1_000;
/// The number of reported versions that a feed remembers in order to leave out duplicates. Beyond it, all are
/// forgotten.
const REPORTED_MAX: usize = 16_384;

type Hashes = BTreeMap<PartitionId, BTreeSet<KeyHash>>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A key has changed, and this is its current version. A large value comes without its bytes.
    Put(Arc<Row>),
    Delete(Key),
    /// The feed starts over: every key that exists follows, up to the next checkpoint, and all other keys are
    /// gone.
    Reset,
    /// All changes up to this cursor have been reported.
    Checkpoint(Cursor),
}

/// The keys to which some journal entries refer. Journals hold only key hashes, so the names have to be
/// looked up.
#[derive(Default)]
pub struct Changed {
    pub keys: Vec<Key>,
    /// The hashes whose keys could not be named, because no replica has a row for them any more. They are
    /// hashes of keys as stored, in any database.
    pub nameless: BTreeSet<KeyHash>,
}

/// One client's feed.
pub struct Feed {
    coordinator: Coordinator,
    workers: Arc<dyn Inspect>,
    filter: KeyFilter,
    /// The position in the journals that the feed will have reached once `unread` and `snapshot` are done.
    cursor: Cursor,
    unread: Vec<Key>,
    /// The position at which the listing of all keys after a reset continues. `None` unless such a listing is
    /// under way.
    snapshot: Option<RowId>,
    checkpoint_due: bool,
    is_idle: bool,
    /// The ballot that was last reported for each recent key. It suppresses duplicates, since three journals
    /// name each write, often in different rounds.
    reported: HashMap<KeyHash, Ballot>,
}

impl Feed {
    /// Opens a feed of the changes after the cursor `from`, or without one, of the changes from this moment
    /// on.
    pub async fn open(
        coordinator: Coordinator,
        workers: Arc<dyn Inspect>,
        filter: KeyFilter,
        from: Option<Cursor>,
    ) -> Result<Self, OpError> {
        let ring = workers.ring().ok_or(OpError::STARTING)?;
        Ok(Self {
            checkpoint_due: from.is_none(),
            cursor: match from {
                Some(cursor) => cursor,
                None => present(&*workers, &ring).await?,
            },
            coordinator,
            workers,
            filter,
            unread: Vec::new(),
            snapshot: None,
            is_idle: false,
            reported: HashMap::new(),
        })
    }

    /// Whether the last step has reported all that the journals had, so that the caller may pause.
    pub fn is_idle(&self) -> bool {
        self.is_idle && !self.checkpoint_due
    }

    /// Does a bounded piece of the feed's work, and returns its events, which may be none. An error loses
    /// nothing: call it again later.
    pub async fn step(&mut self) -> Result<Vec<Event>, OpError> {
        self.workers.note_feed();
        if !self.unread.is_empty() {
            return self.read_keys().await;
        }
        if let Some(from) = self.snapshot {
            let page = self.coordinator.keys_anywhere(from, SNAPSHOT_PAGE_KEYS, &self.filter).await?;
            self.unread = page.keys.into_iter().map(|listed| listed.key).collect();
            self.snapshot = page.next;
            return Ok(Vec::new());
        }
        if std::mem::take(&mut self.checkpoint_due) {
            return Ok(vec![Event::Checkpoint(self.cursor.clone())]);
        }
        let ring = self.workers.ring().ok_or(OpError::STARTING)?;
        if self.cursor.is_covered_by(&ring) && self.read_journals(&ring).await? {
            return Ok(Vec::new());
        }
        self.cursor = present(&*self.workers, &ring).await?;
        self.snapshot = Some(RowId::start_of(PartitionId::MIN));
        (self.checkpoint_due, self.is_idle) = (true, true);
        self.reported.clear();
        Ok(vec![Event::Reset])
    }

    async fn read_keys(&mut self) -> Result<Vec<Event>, OpError> {
        let first = self.unread.len().saturating_sub(READS_MAX);
        // A read takes effect after the writes of its key that are under way, so it cannot miss
        // the one that a journal has named.
        let reads =
            self.unread[first..].iter().map(|key| self.coordinator.read_anywhere(key, VALUE_BYTES_MAX));
        let found = try_join_all(reads).await?;
        if self.reported.len() > REPORTED_MAX {
            self.reported.clear();
        }
        let events = self.unread.drain(first..).zip(found).filter_map(|(key, found)| {
            let Some(found) = found else { return Some(Event::Delete(key)) };
            let is_new = self.reported.insert(key.hash(), found.row.ballot) != Some(found.row.ballot);
            is_new.then_some(Event::Put(found.row))
        });
        Ok(events.collect())
    }

    /// Takes a page of each journal into `unread`. Returns `false` if the journals cannot tell
    /// which keys have changed.
    async fn read_journals(&mut self, ring: &RingConfig) -> Result<bool, OpError> {
        let pages = join_all(ring.members.iter().map(|worker| self.page(worker))).await;
        let mut cursor = self.cursor.clone();
        let mut named = Hashes::new();
        let (mut silent, mut more) = (0, false);
        for (worker, page) in ring.members.iter().zip(pages) {
            // Its position stays. Meanwhile the other replicas' journals name the same writes.
            let Some(page) = page else {
                silent += 1;
                continue;
            };
            if page.pruned
                || (!page.flushed.is_empty()
                    && self.coordinator.numbering().stored(self.filter.database) == Database::ZERO)
            {
                return Ok(false);
            }
            for (partition, hash) in page.entries {
                named.entry(partition).or_default().insert(hash);
            }
            more |= page.more;
            cursor.advance(worker, page.upto);
        }
        if !more && silent < majority(ring.replicas) {
            cursor.caught_up(ring);
        }
        let changed = self.all_names(ring, named).await?.filter(|changed| changed.nameless.is_empty());
        let Some(Changed { keys, .. }) = changed else { return Ok(false) };
        self.unread = keys;
        (self.checkpoint_due, self.is_idle) = (cursor != self.cursor, !more);
        self.cursor = cursor;
        Ok(true)
    }

    async fn page(&self, worker: &Member) -> Option<Changes> {
        let since = self.cursor.position(worker).unwrap_or(0);
        // The writes of other shards only move the known end with the next heartbeat.
        match self.workers.journal_end(worker)? > since || self.coordinator.is_of_shard() {
            true => self.workers.journal(worker, since).await,
            false => Some(Changes { upto: since, ..Changes::default() }),
        }
    }

    /// Looks up the keys behind hashes in several partitions with [`Self::names`], and merges the results.
    /// Returns `None` if it does so for any partition.
    async fn all_names(&self, ring: &RingConfig, hashes: Hashes) -> Result<Option<Changed>, OpError> {
        let lookups =
            Vec::from_iter(hashes.into_iter().map(|(partition, hashes)| self.names(ring, partition, hashes)));
        let parts: Vec<_> = stream::iter(lookups).buffer_unordered(LOOKUPS_MAX).try_collect().await?;
        Ok(parts.into_iter().try_fold(Changed::default(), |mut all, part| {
            let Changed { keys, nameless } = part?;
            all.keys.extend(keys);
            all.nameless.extend(nameless);
            Some(all)
        }))
    }

    /// Looks up the keys behind these hashes of one partition, and returns those that match the feed's
    /// filter. Returns `None` if other keys may have changed too, as after a flush, or if a silent replica
    /// may know a missing name.
    async fn names(
        &self,
        ring: &RingConfig,
        partition: PartitionId,
        mut unknown: BTreeSet<KeyHash>,
    ) -> Result<Option<Changed>, OpError> {
        let (names, mut keys) = (self.workers.names(), Vec::new());
        unknown.retain(|hash| names.get(*hash).map(|key| keys.push(key)).is_none());
        let mut silent = 0;
        for replica in ring.assignment(partition).everyone() {
            let worker = &ring.members[usize::from(replica)];
            let mut hashes: Vec<_> = unknown.iter().copied().collect();
            while !hashes.is_empty() {
                let Some(rows) = self.workers.rows(worker, partition, &hashes).await else {
                    silent += 1;
                    break;
                };
                for (hash, row) in hashes.drain(..rows.len()).zip(rows) {
                    if let Some(key) = row.map(|row| names.keep(&row.key)).or_else(|| names.get(hash)) {
                        unknown.remove(&hash);
                        keys.push(key);
                    }
                }
            }
        }
        if !unknown.is_empty() && !self.coordinator.partitions().has(partition) {
            let hashes: Vec<_> = unknown.iter().copied().collect();
            let kept = self.coordinator.names_anywhere(partition, &hashes).await?;
            keys.extend(kept.iter().filter(|key| unknown.remove(&key.hash())).map(|key| names.keep(key)));
        }
        if !unknown.is_empty() && silent >= majority(ring.replicas) {
            return Err(OpError::ReadUnavailable);
        }
        let numbering = self.coordinator.numbering();
        let is_zero = numbering.stored(self.filter.database) == Database::ZERO;
        // A shard of any earlier division may have begun at this partition.
        let shard = Names { partitions: Partitions { first: partition, last: partition } };
        let has_changed = |key: Key| keys.contains(&key) || unknown.contains(&key.hash());
        if has_changed(Names::UNSHARDED.numbering())
            || is_zero && [Names::UNSHARDED, shard].iter().any(|names| has_changed(names.flushed()))
        {
            // Databases were swapped or flushed.
            return Ok(None);
        }
        let mut keys: Vec<Key> = keys.into_iter().map(|key| numbering.shown_key(key)).collect();
        let KeyFilter { database, prefix, .. } = &self.filter;
        keys.retain(|key| key.database() == *database && key.as_bytes().starts_with(prefix));
        // A probe may leave a tombstone, which no client has caused.
        keys.retain(|key| !names::is_probe(key));
        Ok((unknown.is_empty() || silent == 0).then_some(Changed { keys, nameless: unknown }))
    }
}

/// The seq up to which all commits of a worker have ended. Commits end out of order, so one that
/// is still under way may lie a little before the journal's end; reading stops in front of it.
async fn settled_end(workers: &dyn Inspect, worker: &Member) -> Option<u64> {
    const LOOK_BACK: u64 = 256;
    let end = workers.journal_end(worker)?;
    let mut since = end.saturating_sub(LOOK_BACK);
    while let Some(page) = workers.journal(worker, since).await.filter(|page| !page.pruned) {
        if !page.more || page.upto >= end {
            return Some(page.upto);
        }
        since = page.upto;
    }
    Some(end)
}

/// Returns a cursor for the present moment, which lies before all writes that have not ended yet.
async fn present(workers: &dyn Inspect, ring: &RingConfig) -> Result<Cursor, OpError> {
    let mut cursor = Cursor::default();
    for worker in &ring.members {
        if let Some(end) = settled_end(workers, worker).await {
            cursor.advance(worker, end);
        }
    }
    cursor.caught_up(ring);
    if cursor.is_covered_by(ring) { Ok(cursor) } else { Err(OpError::ReadUnavailable) }
}
