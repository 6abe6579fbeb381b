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

use tercet_common::cache::{Cache, Footprint, allocated};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, DataType, Database, Key, PartitionId, Promise, Row, WorkerId};

use crate::collection_cache::CollectionCache;
use crate::expired::ExpiryClock;
use crate::op::Found;
use crate::partition::{Partition, Stamp};
use crate::put::Stored;
use crate::read::ReadRequest;
use crate::read_index::Reports;
use crate::{Outbox, Replicas, Tuning, WorkerIx};

/// The allocation in which the clones of a key count their references.
const KEY_COUNTER_BYTES: usize = 32;

/// The last chosen versions of keys, as far as the owner knows them.
///
/// Invariant: a version is given out only in the generation in which it was kept, and a key's new version always
/// displaces the old one, even if it does not fit itself.
pub(super) struct OwnerCache {
    /// The version of each cached key.
    keys: Cache<Key, Cached>,
    /// Reads whose keys have not been looked up yet. Lookups are batched so that their CPU cache misses overlap.
    arrived: Vec<ReadRequest>,
}

/// A key's last chosen version. Valid while the partition's generation is unchanged.
#[derive(Clone)]
struct Cached {
    /// The partition's generation when the version was kept.
    generation: u64,
    /// The key's row, or `None` if the key has no row or its row is older than a flush.
    row: Option<Arc<Row>>,
    /// A quorum that holds it.
    holders: Replicas,
    /// The bytes that this version takes of the cache's capacity.
    footprint: usize,
}

impl Footprint for Cached {
    fn footprint(&self) -> usize {
        self.footprint
    }
}

/// A read whose answer is known and has to be proven.
pub(super) struct CachedRead {
    /// The read that waits for the proof.
    request: ReadRequest,
    /// The promise that a quorum must still hold for the answer to be current.
    promise: Promise,
    /// The version to answer with.
    cached: Cached,
}

impl CachedRead {
    /// Makes a read that is answered by a row which the owner has put under this stamp.
    pub(super) fn new(request: ReadRequest, stamp: Stamp, row: Arc<Row>, holders: Replicas) -> Self {
        let cached = Cached { generation: stamp.generation, row: Some(row), holders, footprint: 0 };
        Self { request, promise: stamp.promise, cached }
    }

    /// The read's partition, and the promise under which it has to be proven owned.
    pub(super) fn claim(&self) -> (PartitionId, Promise) {
        (self.request.op.key.partition(), self.promise)
    }

    pub(super) fn into_request(self) -> ReadRequest {
        self.request
    }

    /// Whether the read may ask for a lease. Frontends poll the users and the functions, which would keep an idle
    /// cluster's lease alive.
    pub(super) fn may_lease(&self) -> bool {
        ![Database::SHARED, Database::SCRIPTS].contains(&self.request.op.key.database())
    }

    pub(super) fn any_holder(&self) -> Option<WorkerIx> {
        self.cached.holders.first().copied()
    }

    /// A replica that holds the version and has helped to prove that it was the last when the read came.
    pub(super) fn proven_by(
        &self,
        partition: &Partition,
        reports: &Reports,
        answered: &[WorkerIx],
        clock: ExpiryClock,
    ) -> Option<WorkerIx> {
        let (claim, group) = (self.claim(), &partition.group);
        if partition.generation() != self.cached.generation
            || self.cached.has_expired(clock)
            || !reports.prove(claim, group, answered)
        {
            return None;
        }
        let stands = |w: &WorkerIx| answered.contains(w) && reports.stands(*w, claim);
        group.replicas.iter().copied().find(|w| self.cached.holders.contains(w) && stands(w))
    }

    pub(super) fn answer(
        self,
        source: WorkerId,
        clock: ExpiryClock,
        opened: &mut CollectionCache,
        out: &mut Outbox,
    ) {
        out.counts.cached += 1;
        let live = self.cached.row.filter(|row| row.content.is_live(clock.time_for(&row.key)));
        self.request.complete(Ok(live.map(|row| Found { row, source })), opened, out);
    }
}

impl Cached {
    fn has_expired(&self, clock: ExpiryClock) -> bool {
        self.row.as_deref().is_some_and(|row| clock.has_expired(row))
    }
}

impl OwnerCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { keys: Cache::new(bytes_max), arrived: Vec::new() }
    }

    /// Reads that wait for their lookup.
    pub(super) fn reads(&self) -> usize {
        self.arrived.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.keys.bytes()
    }

    pub(super) fn resize(&mut self, bytes_max: usize) {
        self.keys.resize(bytes_max);
    }

    /// Drops the reads that wait, and returns the entries for the caller to drop.
    pub(super) fn into_entries(self) -> impl Send {
        self.keys
    }

    /// Queues a read for the next batch of lookups.
    pub(super) fn defer(&mut self, request: ReadRequest) {
        self.arrived.push(request);
    }

    /// Takes the reads that wait for their lookup, and prefetches their entries.
    pub(super) fn take_deferred(&mut self) -> Vec<ReadRequest> {
        self.warm(self.arrived.iter().map(|read| &read.op.key));
        std::mem::take(&mut self.arrived)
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

    /// The last chosen version of a key that is not being put, if it is cached. `Some(None)`: there is none.
    pub(super) fn version(&mut self, key: &Key, generation: u64) -> Option<Option<Arc<Row>>> {
        self.get(key, generation).map(|cached| cached.row.clone())
    }

    /// Finds the answer for a read of a key that is not in use, or returns the read on a miss. `is_absent` asks the
    /// Bloom filter.
    pub(super) fn look_up(
        &mut self,
        request: ReadRequest,
        partition: &Partition,
        clock: ExpiryClock,
        is_absent: impl FnOnce(&Key) -> bool,
    ) -> Result<CachedRead, ReadRequest> {
        let (Some(Stamp { promise, generation }), key) = (partition.open(), &request.op.key) else {
            return Err(request);
        };
        let absent = || Cached { generation, row: None, holders: partition.group.everyone(), footprint: 0 };
        match self.get(key, generation).cloned().or_else(|| is_absent(key).then(absent)) {
            // An expired key needs its tombstone first.
            Some(cached) if !cached.has_expired(clock) => Ok(CachedRead { request, promise, cached }),
            _ => Err(request),
        }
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
        if !self.keys.keeps(footprint) || key.database() == Database::PAGES {
            return self.forget(key);
        }
        // Copy it, so that the cache does not keep a large message buffer alive.
        let row = row.map(|row| Arc::new(row.detached()));
        let key = row.as_ref().map_or_else(|| key.detached(), |row| row.key.clone());
        self.keys.insert(key, Cached { generation, row, holders, footprint });
    }

    /// Whether a row gives its key an expiry, rather than renewing a cached one that is not over. It is only a hint,
    /// since it ignores generations.
    pub(super) fn is_new_expiry(&self, row: &Row, clock: ExpiryClock) -> bool {
        let cached = || self.keys.peek(&row.key).and_then(|cached| cached.row.as_ref()?.content.expires_at());
        row.content.expires_at().is_some() && cached().is_none_or(|at| at.is_over(clock.for_clients()))
    }

    /// Keeps an acknowledged put, with the bytes of its body if the cache takes those.
    pub(super) fn keep_put(&mut self, put: &Stored, generation: u64, tuning: &Tuning) {
        let row = put.whole.as_ref().filter(|whole| self.takes_whole(whole, tuning)).unwrap_or(&put.row);
        self.keep(&row.key, generation, Some(row), Replicas::from(&put.holders[..]));
    }

    pub(super) fn forget(&mut self, key: &Key) {
        self.keys.remove(key);
    }

    /// Whether the cache takes this row, which has the bytes of its body, in place of the stored one. It takes the
    /// strings that would fit into their rows, so that their way through the transaction log does not slow their reads.
    fn takes_whole(&self, row: &Row, tuning: &Tuning) -> bool {
        row.content.data_type() == Some(DataType::String)
            && row.content.data_len() <= tuning.inline_bytes_max
            && row.key.database() != Database::LOG_PARTS
            && self.keys.keeps(size_of::<Cached>() + row.footprint())
    }

    /// Offers the cache a row into which the bytes of its body have been fetched.
    pub(super) fn keep_fetched(&mut self, row: &Row, tuning: &Tuning) {
        let is_same = |cached: &&Cached| cached.row.as_ref().is_some_and(|held| held.ballot == row.ballot);
        let cached = self.keys.peek(&row.key).filter(is_same).filter(|_| self.takes_whole(row, tuning));
        if let Some(Cached { generation, holders, .. }) = cached.cloned() {
            self.keep(&row.key, generation, Some(row), holders);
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
    use crate::tests::parts::{self, Parts, read_request};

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
    fn a_read_is_served_from_the_cache_or_the_filter_only_while_its_partition_takes_puts() {
        let (mut parts, mut cache) = (Parts::owned(), OwnerCache::new(100_000));
        let hits = |cache: &mut OwnerCache, parts: &Parts, is_absent| {
            let partition = parts.reach().partition;
            cache.look_up(read_request(), partition, ExpiryClock::default(), |_| is_absent).is_ok()
        };
        assert_eq!([false, true].map(|is_absent| hits(&mut cache, &parts, is_absent)), [false, true]);
        cache.keep(&parts::key("k"), parts.stamp().generation, Some(&parts::row(1)), Replicas::new());
        assert!(hits(&mut cache, &parts, false));
        parts.partition_mut().hold(parts::ms(10));
        assert!(!hits(&mut cache, &parts, true));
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
