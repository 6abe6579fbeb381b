//! The owner cache, and reads from it.
//!
//! ```text
//! read ─▶ remembered? ─▶ wait for the next round ─▶ promises of all workers ─▶ a quorum has none above ours ─▶ answer
//!             └── no, or not proven ─▶ ask the replicas (`read`)
//! ```
//!
//! An owner knows the last chosen version of each key that it has put or read in its term. But
//! another frontend may have taken over and written since. So a cached answer needs a read-index check
//! (`read_index`) that the partition was still owned after the read arrived.
//! `docs/protocol/reads.md#from-the-owners-cache` says what may be cached and when it becomes void.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::cache::{Cache, Footprint, allocated};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, DataType, Database, Key, PartitionId, Promise, Row, UnixMillis, WorkerId};

use super::arena::Id;
use super::key_queue::{Item, LastPut, Queued};
use super::{Core, Replicas, WorkerIx};
use crate::op::{Found, ReadLevel, ReadOp};

/// Caches up to this size are freed within a few milliseconds.
const LARGE_CACHES_BYTES: usize = 8 << 20;
/// The allocation in which the clones of a key count their references.
const KEY_COUNTER_BYTES: usize = 32;

pub(super) struct OwnerCache {
    keys: Cache<Key, Cached>,
    /// Reads whose keys have not been looked up yet.
    arrived: Vec<Arrived>,
}

/// A key's last chosen version. Valid while the partition's generation is unchanged.
#[derive(Clone)]
struct Cached {
    generation: u64,
    /// The key's row, or `None` if the key has no row or its row is older than a flush.
    row: Option<Arc<Row>>,
    /// A quorum that holds it.
    holders: Replicas,
    footprint: usize,
}

impl Footprint for Cached {
    fn footprint(&self) -> usize {
        self.footprint
    }
}

/// A read that has not been looked up yet. Lookups are batched so that their CPU cache misses
/// overlap.
struct Arrived {
    op: ReadOp,
    since: Duration,
    deadline: Duration,
}

/// A read whose answer is known and has to be proven.
pub(super) struct CachedRead {
    op: ReadOp,
    pub(super) partition: PartitionId,
    since: Duration,
    deadline: Duration,
    pub(super) promise: Promise,
    cached: Cached,
}

impl OwnerCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { keys: Cache::new(bytes_max), arrived: Vec::new() }
    }

    /// Reads that wait for their lookup.
    pub(super) fn reads(&self) -> usize {
        self.arrived.len()
    }

    /// Prefetches the cache entries of these keys into the processor's cache, which is faster than waiting for them one
    /// after the other. See [`Cache::warm`].
    pub(super) fn warm<'a>(&self, keys: impl Iterator<Item = &'a Key>) {
        self.keys.warm(keys, look);
    }

    fn get(&mut self, key: &Key, generation: u64) -> Option<&Cached> {
        let current = |held: &&Cached| held.generation == generation;
        self.keys.get(key).filter(|held| current(held) || mutants::on(Mutant::MemoryOverGenerations))
    }

    pub(super) fn keep(&mut self, key: &Key, generation: u64, row: Option<&Row>, holders: Replicas) {
        // The transaction log is read only by the next frontend.
        if key.database() == Database::TRANSACTIONS {
            return;
        }
        // A row shares its bytes with the key.
        let key_alone = || allocated(key.as_bytes().len()) + KEY_COUNTER_BYTES;
        let footprint = size_of::<Cached>() + row.map_or_else(key_alone, Footprint::footprint);
        // Pages have a cache of their own.
        if !self.keys.keeps(footprint) || key.database() == tercet_common::Database::PAGES {
            return self.forget(key);
        }
        // Copy it, so that the cache does not keep a large message buffer alive.
        let row = row.map(|row| Arc::new(row.detached()));
        let key = row.as_ref().map_or_else(|| key.detached(), |row| row.key.clone());
        self.keys.insert(key, Cached { generation, row, holders, footprint });
    }

    /// Whether the cached version of a key has an expiry that is not over. It is only a hint, since it ignores generations.
    pub(super) fn has_pending_expiry(&self, key: &Key, now: UnixMillis) -> bool {
        let expiry = self.keys.peek(key).and_then(|cached| cached.row.as_ref()?.content.expires_at());
        expiry.is_some_and(|at| !at.is_over(now))
    }

    pub(super) fn forget(&mut self, key: &Key) {
        self.keys.remove(key);
    }
}

impl Core {
    /// The bytes that the owner cache holds.
    pub fn cache_bytes(&self) -> usize {
        self.cache.keys.bytes()
    }

    /// Whether the cache takes this row, which has the bytes of its body, in place of the stored one. It takes the
    /// strings that would fit into their rows, so that their way through the transaction log does not slow their reads.
    pub(super) fn is_cached_whole(&self, row: &Row) -> bool {
        row.content.data_type() == Some(DataType::String)
            && row.content.data_len() <= self.tuning.inline_bytes_max
            && row.key.database() != Database::LOG_PARTS
            && self.cache.keys.keeps(size_of::<Cached>() + row.footprint())
    }

    /// Offers the cache a row into which a read has fetched the bytes of its body.
    pub fn keep_fetched(&mut self, row: &Row) {
        let is_same = |cached: &&Cached| cached.row.as_ref().is_some_and(|held| held.ballot == row.ballot);
        let cached = self.cache.keys.peek(&row.key).filter(is_same).filter(|_| self.is_cached_whole(row));
        if let Some(Cached { generation, holders, .. }) = cached.cloned() {
            self.cache.keep(&row.key, generation, Some(row), holders);
        }
    }

    pub fn resize_cache(&mut self, bytes_max: usize) {
        self.cache.keys.resize(bytes_max);
    }

    /// Drops the core. If its caches are large, this returns them, for the caller to drop on another thread: freeing
    /// millions of entries takes seconds.
    pub fn into_large_caches(self) -> Option<Box<dyn Send>> {
        let is_large = self.cache_bytes() + self.opened_bytes() > LARGE_CACHES_BYTES;
        if is_large { Some(Box::new((self.cache.keys, self.opened))) } else { None }
    }

    /// Queues a read for the next batch of cache lookups, or returns it if it cannot use the cache.
    /// With leases it is looked up at once, since it may need no round.
    pub(super) fn defer(&mut self, op: ReadOp, deadline: Duration) -> Option<ReadOp> {
        if op.level != ReadLevel::Quorum || self.is_in_use(&op.key) {
            return Some(op);
        }
        if self.lease.is_some() {
            return self.try_cache(op, self.now, deadline);
        }
        self.cache.arrived.push(Arrived { op, since: self.now, deadline });
        self.out.read_index_due = true;
        None
    }

    /// Looks up the queued reads. Misses go to the replicas.
    pub fn look_up(&mut self) {
        let arrived = std::mem::take(&mut self.cache.arrived);
        self.cache.warm(arrived.iter().map(|read| &read.op.key));
        for Arrived { op, since, deadline } in arrived {
            if let Some(op) = self.try_cache(op, since, deadline) {
                self.ask_replicas(op, since, deadline);
            }
        }
    }

    /// Takes a cache hit on, or returns the read on a miss.
    fn try_cache(&mut self, op: ReadOp, since: Duration, deadline: Duration) -> Option<ReadOp> {
        let partition = op.key.partition();
        if self.is_in_use(&op.key) {
            return Some(op);
        }
        let open = self.partition(partition).and_then(|p| Some((p.open_promise()?, p.generation())));
        let Some((promise, generation)) = open else { return Some(op) };
        let Some(cached) = self.known(partition, &op.key, generation) else { return Some(op) };
        let read = CachedRead { op, partition, since, deadline, promise, cached };
        if self.is_expired(&read) {
            // An expired key needs its tombstone first.
            return Some(read.op);
        }
        self.await_read_index(read);
        None
    }

    fn await_read_index(&mut self, read: CachedRead) {
        if mutants::on(Mutant::GetFromOwnerMemory) {
            return self.answer_cached(read, self.name(0));
        }
        // Frontends poll the users and the functions, which would keep an idle cluster's lease alive.
        if ![Database::SHARED, Database::SCRIPTS].contains(&read.op.key.database())
            && self.read_under_lease(read.partition)
            && let Some(&holder) = read.cached.holders.first()
        {
            return self.answer_cached(read, self.name(holder));
        }
        self.read_index.add_read(read);
        // Without leases, the caller is beginning a round or has asked for one.
        self.out.read_index_due |= self.lease.is_some();
    }

    /// Serves a key queue from its last put, if only reads wait in it.
    pub(super) fn read_last_put(&mut self, id: Id) {
        let last_put = self.queues.get(id).and_then(|queue| queue.last_put.as_ref());
        let has_expired = last_put.is_some_and(|last| self.has_expired(&last.row));
        let Some(queue) = self.queues.get_mut(id).filter(|queue| !queue.waiting.is_empty()) else { return };
        let partition = queue.partition;
        let (Some(last), Some(Some(owned))) = (&queue.last_put, self.partitions.get(partition.index()))
        else {
            return;
        };
        let Some(promise) = owned.open_promise() else { return };
        let is_read = |queued: &Queued| matches!(&queued.item, Item::Confirm { op, .. } if op.level == ReadLevel::Quorum);
        if last.generation != owned.generation() || has_expired || !queue.waiting.iter().all(is_read) {
            return;
        }
        let Some(LastPut { generation, row, holders }) = queue.last_put.take() else { return };
        let cached = Cached { generation, row: Some(Arc::new(row)), holders, footprint: 0 };
        for Queued { item, since, deadline, .. } in std::mem::take(&mut queue.waiting) {
            let Item::Confirm { op, .. } = item else { continue };
            let read = CachedRead { op, partition, since, deadline, promise, cached: cached.clone() };
            self.await_read_index(read);
        }
        self.out.read_index_due = true;
    }

    /// Looks up a key in the owner cache and the Bloom filter.
    fn known(&mut self, id: PartitionId, key: &Key, generation: u64) -> Option<Cached> {
        if let Some(cached) = self.cache.get(key, generation) {
            return Some(cached.clone());
        }
        self.is_absent(id, key).then(|| Cached {
            generation,
            row: None,
            holders: self.replicas(id),
            footprint: 0,
        })
    }

    /// The last chosen version of a key that is not being put, if the owner knows it. `Some(None)`:
    /// there is none.
    pub(super) fn cached(&mut self, key: &Key) -> Option<Option<Arc<Row>>> {
        let id = key.partition();
        match self.cache.get(key, self.partition(id)?.generation()) {
            Some(cached) => Some(cached.row.clone()),
            None => self.is_absent(id, key).then_some(None),
        }
    }

    fn is_expired(&self, read: &CachedRead) -> bool {
        read.cached.row.as_deref().is_some_and(|row| self.has_expired(row))
    }

    pub(super) fn answer_cached(&mut self, read: CachedRead, source: WorkerId) {
        self.out.counts.cached += 1;
        let wall = self.wall_of(&read.op.key);
        let live = read.cached.row.filter(|row| row.content.is_live(wall));
        let found = live.map(|row| Found { row, source });
        self.complete_read(read.op, read.since, Ok(found));
    }

    /// A replica that holds the version and has helped to prove that it was the last when the read
    /// came.
    pub(super) fn proven_by(&self, read: &CachedRead, answered: &[WorkerIx]) -> Option<WorkerId> {
        let partition = self.partition(read.partition)?;
        if partition.generation() != read.cached.generation
            || self.is_expired(read)
            || !self.is_proven(read.partition, read.promise, answered)
        {
            return None;
        }
        let stands =
            |w: WorkerIx| answered.contains(&w) && self.read_index.stands(w, read.partition, read.promise);
        let replicas = &partition.group.replicas;
        let source = replicas.iter().find(|w| read.cached.holders.contains(w) && stands(**w))?;
        Some(self.name(*source))
    }

    pub(super) fn reread(&mut self, reads: Vec<CachedRead>) {
        for CachedRead { op, partition, promise, since, deadline, .. } in reads {
            self.out.counts.unproven += 1;
            let group = self.partition(partition).map(|p| &p.group);
            if group.is_some_and(|group| self.read_index.is_outranked(partition, promise, group)) {
                self.cache.forget(&op.key);
            }
            self.ask_replicas(op, since, deadline);
        }
    }
}

/// Touches the memory that an answer will need, including reference counts, to prefetch it.
fn look(key: &Key, held: &Cached) -> usize {
    let first = |bytes: &[u8]| bytes.first().map_or(0, |byte| usize::from(*byte));
    let row = held.row.as_ref().map_or(0, |row| match &row.content {
        Content::Tombstone | Content::Large { .. } | Content::Open { .. } => 0,
        Content::Value { data, .. } => Arc::strong_count(row) + usize::from(data.is_unique()) + first(data),
    });
    first(key.as_bytes()).wrapping_add(row)
}

#[cfg(test)]
mod tests {
    use tercet_common::{Ballot, Database, VectorClock};

    use super::*;

    #[test]
    fn that_there_is_nothing_weighs_as_much_as_the_key() {
        let mut cache = OwnerCache::new(100_000);
        for n in 0..1_000 {
            let key = Key::new(Database::ZERO, format!("{n:01000}")).unwrap();
            cache.keep(&key, 1, None, Replicas::new());
        }
        assert!((10..100).contains(&cache.keys.len()), "{}", cache.keys.len());
    }

    #[test]
    fn what_is_too_large_takes_the_place_of_what_was_remembered() {
        let mut cache = OwnerCache::new(100_000);
        let key = Key::new(Database::ZERO, "k").unwrap();
        let row = |len: usize| Row {
            key: key.clone(),
            ballot: Ballot::ZERO,
            clock: VectorClock::new(),
            content: Content::string(vec![b'v'; len], None),
            checksum: None,
        };
        cache.keep(&key, 1, Some(&row(100)), Replicas::new());
        assert!(cache.get(&key, 1).is_some() && cache.get(&key, 2).is_none());
        cache.keep(&key, 1, Some(&row(90_000)), Replicas::new());
        assert!(cache.get(&key, 1).is_none());
    }
}
