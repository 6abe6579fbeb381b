//! The repair queue: what workers missed, and its repair once they are back.
//!
//! A put that a quorum acknowledged while a replica was down, or whose third acknowledgement never
//! came, leaves its key here. When the worker can be asked again, each key is read from all
//! replicas, and the read repairs the one that lags: see `docs/protocol/repair.md#repair`. The queue saves
//! work but nothing relies on it: it is bounded, and it ends with the frontend. What it had no room
//! for is found by comparing replicas, and what a read cannot repair by reading the other workers'
//! journals. It counts both ([`Standing`]), and knows the partitions in which a worker is behind.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use metrics::{Counter, Gauge};
use parking_lot::{Mutex, RwLock};
use tercet_common::{Ballot, Key, PartitionId, VectorClock, WorkerId};
use tercet_coordinator::api::{Coordinator, OpError};
use tercet_core::{Missed, WorkerIx};
use tercet_healing::positions::Standing;
use tercet_monitoring::metrics as m;
use tercet_scheduler::{Job, Scheduler};

use crate::TICK;
use crate::cores::Cores;
use crate::workers::Workers;

/// The maximum number of missed keys that the repair queue holds for one worker. [`KEY_BYTES_MAX`]
/// limits their total size.
pub(crate) const KEYS_MAX: usize = 200_000;
const KEY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The interval at which the repair queues are checked for work.
const INTERVAL: Duration = Duration::from_millis(200);
/// The number of keys that one round of repair takes from a worker's queue. Each step of the
/// scheduler repairs [`AT_ONCE`] of them.
const ROUND: usize = 512;
const AT_ONCE: usize = 16;
/// The most steps of one round that are under way, which bounds the memory of the values that they read.
const STEPS_AT_ONCE: usize = 4;

#[derive(Default)]
struct Backlog {
    /// Whether the worker has left the ring. A closed backlog ignores further missed writes.
    is_closed: bool,
    keys: HashSet<Key>,
    key_bytes: usize,
    /// The number of `keys` in each partition that has any.
    key_counts: BTreeMap<PartitionId, usize>,
    flushes: BTreeMap<PartitionId, (Ballot, VectorClock)>,
    /// The partitions of the keys and flushes that were taken from this backlog, and are still being repaired.
    under_way: BTreeSet<PartitionId>,
    /// The partitions in which the worker may lack writes that this backlog cannot name. It is `None`, which stands for
    /// all partitions, until a delta sync has covered the time before this frontend's tenure.
    unnamed: Option<BTreeSet<PartitionId>>,
    /// The partitions in which the worker is known to lack a write whose repair this backlog has given up. Unlike those of
    /// `unnamed`, they stay while the worker has no room for the write.
    given_up: BTreeSet<PartitionId>,
    /// The running total of missed writes that only a comparison of replicas can find: keys that
    /// did not fit into the queue, and uncertain flushes. (`unrepaired` counts those that need a
    /// delta sync.)
    forgotten: u64,
    unrepaired: u64,
}

impl Backlog {
    fn len(&self) -> usize {
        self.keys.len() + self.flushes.len()
    }

    /// Queues a write that the worker has missed. Returns `false` if the queue has no room for it.
    fn add(&mut self, missed: Missed) -> bool {
        if self.is_closed {
            return true;
        }
        match missed {
            Missed::Key(key) => {
                let bytes = key.as_bytes().len();
                if self.keys.contains(&key) {
                    return true;
                }
                if self.keys.len() >= KEYS_MAX || self.key_bytes + bytes > KEY_BYTES_MAX {
                    self.forgotten += 1;
                    self.add_unnamed(key.partition());
                    self.given_up.insert(key.partition());
                    return false;
                }
                self.key_bytes += bytes;
                *self.key_counts.entry(key.partition()).or_default() += 1;
                // Copy the key, so that it does not keep its message buffer alive for hours.
                self.keys.insert(key.detached());
            }
            Missed::Flush { partition, ballot, clock } => {
                let held = self.flushes.entry(partition).or_default();
                if ballot > held.0 {
                    *held = (ballot, clock);
                }
            }
            // Only a comparison of the replicas can settle an uncertain flush.
            Missed::UncertainFlush(partition) => {
                self.forgotten += 1;
                self.add_unnamed(partition);
            }
            Missed::Doubtful(partition) => {
                self.unrepaired += 1;
                self.add_unnamed(partition);
            }
            Missed::Unrepaired(partition) => {
                self.unrepaired += 1;
                self.add_unnamed(partition);
                self.given_up.insert(partition);
            }
        }
        true
    }

    fn add_unnamed(&mut self, partition: PartitionId) {
        if let Some(unnamed) = &mut self.unnamed {
            unnamed.insert(partition);
        }
    }

    /// Whether `standing` counts all the missed writes that this backlog cannot name.
    fn is_covered_by(&self, standing: Standing) -> bool {
        (self.forgotten, self.unrepaired) == (standing.forgotten, standing.unrepaired)
    }

    /// The partitions with queued keys or flushes.
    fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.key_counts.keys().chain(self.flushes.keys()).copied()
    }

    fn is_behind(&self, partition: PartitionId) -> bool {
        self.key_counts.contains_key(&partition)
            || self.flushes.contains_key(&partition)
            || self.under_way.contains(&partition)
            || self.unnamed.as_ref().is_none_or(|unnamed| unnamed.contains(&partition))
    }

    fn take_keys(&mut self, count: usize) -> Vec<Key> {
        let keys: Vec<Key> = self.keys.iter().take(count).cloned().collect();
        for key in &keys {
            self.keys.remove(key);
            self.key_bytes -= key.as_bytes().len();
            if let Entry::Occupied(mut count) = self.key_counts.entry(key.partition()) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
        keys
    }
}

struct Queue {
    backlog: Mutex<Backlog>,
    depth: Gauge,
    overflows: Counter,
}

/// The writes that workers have missed and that await repair, in one bounded backlog for each
/// worker index.
#[derive(Default)]
pub struct RepairQueue(RwLock<Vec<Queue>>);

impl RepairQueue {
    /// Adds an empty backlog for a worker. Workers must be added in the order of their indexes.
    pub fn add_worker(&self, id: &WorkerId) {
        self.0.write().push(Queue {
            backlog: Mutex::default(),
            depth: m::REPAIR_QUEUE.gauge(&[id.as_str()]),
            overflows: m::REPAIR_OVERFLOWS.counter(&[id.as_str()]),
        });
    }

    pub fn add(&self, missed: Vec<(WorkerIx, Missed)>) {
        let queues = self.0.read();
        for (worker, missed) in missed {
            let Some(queue) = queues.get(usize::from(worker)) else { continue };
            let mut backlog = queue.backlog.lock();
            if !backlog.add(missed) {
                queue.overflows.increment(1);
            }
            queue.depth.set(backlog.len() as f64);
        }
    }

    /// Empties and closes the backlogs of the workers that `is_member` rejects, since a ring change
    /// has copied their data to others. Reopens the backlogs of all members.
    pub fn retain(&self, is_member: impl Fn(WorkerIx) -> bool) {
        for (worker, queue) in self.0.read().iter().enumerate() {
            let mut backlog = queue.backlog.lock();
            if is_member(worker as WorkerIx) {
                // It may have left and rejoined with the same data.
                backlog.is_closed = false;
            } else {
                *backlog = Backlog { is_closed: true, ..Backlog::default() };
                queue.depth.set(0.0);
            }
        }
    }

    /// The number of queued repairs for all workers.
    pub fn len(&self) -> usize {
        self.0.read().iter().map(|queue| queue.backlog.lock().len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of queued repairs for one worker.
    pub fn depth(&self, worker: usize) -> usize {
        self.0.read().get(worker).map_or(0, |queue| queue.backlog.lock().len())
    }

    /// The (partition, worker) pairs with queued repairs.
    pub fn missed(&self) -> Vec<(PartitionId, WorkerIx)> {
        self.pairs(|backlog| backlog.partitions().collect())
    }

    /// The (partition, worker) pairs with a missed write that is queued, is being repaired, or is left to a delta sync.
    fn lacking(&self) -> Vec<(PartitionId, WorkerIx)> {
        self.pairs(|it| it.partitions().chain(it.under_way.union(&it.given_up).copied()).collect())
    }

    fn pairs(&self, partitions: impl Fn(&Backlog) -> BTreeSet<PartitionId>) -> Vec<(PartitionId, WorkerIx)> {
        let queues = self.0.read();
        let of = |(worker, queue): (usize, &Queue)| {
            partitions(&queue.backlog.lock()).into_iter().map(move |id| (id, worker as WorkerIx))
        };
        queues.iter().enumerate().flat_map(of).collect()
    }

    pub fn standing(&self, worker: usize) -> Standing {
        let queues = self.0.read();
        let Some(queue) = queues.get(worker) else { return Standing::default() };
        let backlog = queue.backlog.lock();
        let Backlog { forgotten, unrepaired, .. } = *backlog;
        Standing { is_done: backlog.len() == 0 && backlog.under_way.is_empty(), forgotten, unrepaired }
    }

    /// Whether the worker may lack a write to the partition, be it one that the queue can name or not.
    pub fn is_behind(&self, worker: usize, partition: PartitionId) -> bool {
        self.0.read().get(worker).is_none_or(|queue| queue.backlog.lock().is_behind(partition))
    }

    /// Records that delta syncs have covered all the writes that `covered` counts, and those of earlier frontends, except
    /// in the partitions that they have left out. It has no effect if the worker has missed further writes since.
    pub fn synced(&self, worker: usize, covered: Standing, is_left_out: impl Fn(PartitionId) -> bool) {
        let queues = self.0.read();
        let Some(mut backlog) = queues.get(worker).map(|queue| queue.backlog.lock()) else { return };
        if backlog.is_covered_by(covered) {
            backlog.unnamed.get_or_insert_with(|| PartitionId::all().collect()).retain(|id| is_left_out(*id));
        }
    }

    /// Records that delta syncs have stored all the writes that `covered` counts, except in the partitions that they have
    /// left open. It has no effect if the worker has missed further writes since.
    pub fn restored(&self, worker: usize, covered: Standing, is_open: impl Fn(PartitionId) -> bool) {
        let queues = self.0.read();
        let Some(mut backlog) = queues.get(worker).map(|queue| queue.backlog.lock()) else { return };
        if backlog.is_covered_by(covered) {
            backlog.given_up.retain(|id| is_open(*id));
        }
    }

    /// Takes the work for one round of repair from a worker's backlog: all its flushes, and up to
    /// [`ROUND`] keys. The round counts as under way until [`Self::repaired`].
    fn take(&self, worker: usize) -> (BTreeMap<PartitionId, (Ballot, VectorClock)>, Vec<Key>) {
        let queues = self.0.read();
        let Some(queue) = queues.get(worker) else { return Default::default() };
        let mut backlog = queue.backlog.lock();
        let taken = (std::mem::take(&mut backlog.flushes), backlog.take_keys(ROUND));
        backlog.under_way = taken.0.keys().copied().chain(taken.1.iter().map(Key::partition)).collect();
        queue.depth.set(backlog.len() as f64);
        taken
    }

    /// Ends a worker's round of repair, and queues the keys in `failed` again.
    fn repaired(&self, worker: usize, failed: Vec<(WorkerIx, Missed)>) {
        self.add(failed);
        if let Some(queue) = self.0.read().get(worker) {
            queue.backlog.lock().under_way.clear();
        }
    }

    /// Returns each pair of a partition and a replica that may lack a write to it, because the
    /// write is unanswered in one of the cores or waits in this queue.
    pub(crate) fn behind(&self, cores: &Cores) -> HashSet<(PartitionId, WorkerIx)> {
        // Read the cores first, because a failed write moves from them to the repair queue.
        let mut behind = cores.being_written();
        behind.extend(self.missed());
        behind
    }

    /// Waits until every replica has all the writes that this frontend has put before the call.
    pub(crate) async fn caught_up(&self, cores: &Cores, workers: &Workers) {
        // A failed write moves from the cores to this queue, and its repair moves it back. So the cores are read twice.
        let lacking = || {
            let mut lacking = cores.being_written();
            lacking.extend(self.lacking());
            lacking.extend(cores.being_written());
            // No sync reaches a worker that has lost the partition since.
            lacking.retain(|(id, worker)| workers.group(*id).is_none_or(|group| group.contains(*worker)));
            lacking
        };
        let mut behind = lacking();
        while !behind.is_empty() {
            tokio::time::sleep(TICK).await;
            // A replica that has caught up once has all the earlier writes.
            let still = lacking();
            behind.retain(|replica| still.contains(replica));
        }
    }

    /// Like [`Self::standing`], but a worker is not done while one of the cores repairs it.
    pub(crate) fn standing_with(&self, cores: &Cores, worker: WorkerIx) -> Standing {
        // In this order: a key leaves the queue once its repair is under way.
        let mut standing = self.standing(usize::from(worker));
        standing.is_done &= !cores.iter().any(|core| core.is_repairing(worker));
        standing
    }

    /// Works off the backlogs of the reachable workers, for as long as the future is polled. A
    /// missed flush is sent again. A missed key is read from all replicas, which triggers read repair.
    pub(crate) async fn run(
        &self,
        workers: &Workers,
        cores: &Cores,
        scheduler: &Scheduler,
        coordinator: &Coordinator,
    ) {
        let coordinator = coordinator.as_stored();
        loop {
            tercet_os::beat::sleep(INTERVAL).await;
            let mut peers = workers.roster.all();
            peers.retain(|peer| self.depth(peer.ix.into()) > 0 && peer.link.is_available());
            for worker in peers.into_iter().map(|peer| peer.ix) {
                let (flushes, keys) = self.take(worker.into());
                for (partition, (ballot, clock)) in flushes {
                    cores.with_partition(partition, |core| {
                        core.repair_flush(worker, partition, ballot, clock)
                    });
                }
                let steps = Vec::from_iter(
                    keys.chunks(AT_ONCE).map(|keys| repair_keys(scheduler, &coordinator, keys)),
                );
                let failed = stream::iter(steps).buffer_unordered(STEPS_AT_ONCE).concat().await.into_iter();
                self.repaired(worker.into(), failed.map(|key| (worker, Missed::Key(key))).collect());
            }
        }
    }
}

/// Repairs keys in one step, and returns those to be tried again. A damaged key is not among them, because only a scrub
/// can repair it.
///
/// The step fetches no large value. It would keep some of them while it waits for the memory of the others.
async fn repair_keys(scheduler: &Scheduler, coordinator: &Coordinator, keys: &[Key]) -> Vec<Key> {
    let _step = scheduler.step(Job::Repair).await;
    let reads = Vec::from_iter(keys.iter().map(|key| coordinator.repair(key.clone())));
    let outcomes = keys.iter().zip(join_all(reads).await);
    outcomes
        .filter(|(_, read)| !matches!(read, Ok(_) | Err(OpError::Damaged)))
        .map(|(key, _)| key.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tercet_common::Database;
    use tercet_coordinator::api::{Busy, Op, ReadLevel};
    use tercet_coordinator::engine::{Engine, OpFuture, Operations};
    use tercet_coordinator::memory::MemoryEngine;
    use tercet_coordinator::transaction::{Intent, Locked, Need};

    use super::*;

    /// An engine whose values are all large, and which has no memory for them. It notes the level of each read.
    #[derive(Default)]
    struct WithoutMemory(Mutex<Vec<ReadLevel>>);

    impl Operations for WithoutMemory {
        fn submit(&self, op: Op) {
            let Op::Read(read) = op else { panic!("a repair only reads") };
            self.0.lock().push(read.level);
            read.done.answer(if read.whole { Err(OpError::Busy(Busy::Memory)) } else { Ok(None) });
        }

        fn begin(&self, _: Vec<Key>, _: Need, _: Intent) -> OpFuture<Locked> {
            panic!("a repair locks no key")
        }

        fn pieces_moved(&self) -> u64 {
            0
        }
    }

    #[tokio::test]
    async fn a_repair_asks_all_replicas_and_needs_no_memory_for_large_values() {
        let engine = Arc::<WithoutMemory>::default();
        let coordinator =
            Coordinator::new(Engine { operations: engine.clone(), ..MemoryEngine::new().into() });
        let keys = ["a", "b", "c"].map(|name| Key::new(Database::ZERO, name).unwrap());
        assert_eq!(repair_keys(&Scheduler::default(), &coordinator, &keys).await, []);
        assert_eq!(*engine.0.lock(), [ReadLevel::All; 3]);
    }

    fn queue() -> RepairQueue {
        let queue = RepairQueue::default();
        queue.add_worker(&WorkerId::new("w1").unwrap());
        queue
    }

    fn missed(key: &str) -> (WorkerIx, Missed) {
        (0, Missed::Key(Key::new(Database::ZERO, key.to_owned()).unwrap()))
    }

    #[test]
    fn a_key_waits_once_and_is_taken_once() {
        let queue = queue();
        queue.add(vec![missed("a"), missed("b"), missed("a")]);
        assert_eq!(queue.depth(0), 2);
        assert_eq!(queue.take(0).1.len(), 2);
        assert_eq!((queue.depth(0), queue.0.read()[0].backlog.lock().key_bytes), (0, 0));
    }

    #[test]
    fn partitions_with_queued_repairs_are_reported() {
        let queue = queue();
        let (worker, key) = missed("a");
        let of_key = Key::new(Database::ZERO, "a").unwrap().partition();
        let flushed = PartitionId::all().find(|id| *id != of_key).unwrap();
        let ballot = Ballot { seq: 1, ..Ballot::ZERO };
        let flush = Missed::Flush { partition: flushed, ballot, clock: VectorClock::new() };
        queue.add(vec![(worker, key), (worker, flush)]);
        assert_eq!(HashSet::from_iter(queue.missed()), HashSet::from([(of_key, worker), (flushed, worker)]));
    }

    #[test]
    fn a_backlog_does_not_grow_past_its_limit() {
        let queue = queue();
        let key = "k".repeat(60_000);
        queue.add((0..2_000).map(|n| missed(&format!("{n}{key}"))).collect());
        assert_eq!(queue.standing(0).forgotten, 2_000 - queue.depth(0) as u64);
        assert!(queue.lacking().len() > queue.missed().len(), "the forgotten keys are lacking too");
        let queues = queue.0.read();
        let backlog = queues[0].backlog.lock();
        assert!(backlog.key_bytes <= KEY_BYTES_MAX && backlog.keys.len() > 1_000);
    }

    #[test]
    fn a_backlog_is_done_only_when_its_round_has_ended() {
        let queue = queue();
        let is_done = || queue.standing(0).is_done;
        assert!(is_done());
        queue.add(vec![missed("a")]);
        assert!(!is_done());
        queue.take(0);
        assert!(!is_done(), "it is being read");
        queue.repaired(0, vec![missed("a")]);
        assert!(!is_done(), "a replica did not answer");
        queue.take(0);
        queue.repaired(0, Vec::new());
        assert!(is_done());
    }

    #[test]
    fn a_worker_is_behind_in_a_partition_until_its_missed_keys_there_are_repaired() {
        let (queue, of_key) = (queue(), Key::new(Database::ZERO, "a").unwrap().partition());
        let behind = || Vec::from_iter(PartitionId::all().filter(|id| queue.is_behind(0, *id)));
        assert_eq!(behind().len(), PartitionId::all().count(), "earlier frontends' misses are unknown");
        queue.synced(0, queue.standing(0), |_| false);
        assert_eq!(behind(), []);
        queue.add(vec![missed("{a}1"), missed("{a}2"), missed("{a}1")]);
        queue.synced(0, queue.standing(0), |_| false);
        assert_eq!(behind(), [of_key]);
        queue.take(0);
        assert_eq!(behind(), [of_key], "the keys are being read");
        queue.repaired(0, vec![missed("{a}2")]);
        assert_eq!(behind(), [of_key], "one has failed");
        queue.take(0);
        queue.repaired(0, Vec::new());
        assert_eq!(behind(), []);
    }

    #[test]
    fn a_worker_is_behind_after_an_unnamed_miss_until_a_sync_has_covered_it() {
        let partition = PartitionId::new(7).unwrap();
        for miss in [Missed::Unrepaired, Missed::Doubtful, Missed::UncertainFlush] {
            let queue = queue();
            let before = queue.standing(0);
            queue.synced(0, before, |_| false);
            queue.add(vec![(0, miss(partition))]);
            queue.synced(0, before, |_| false);
            assert!(queue.is_behind(0, partition) && !queue.is_behind(0, PartitionId::MIN));
            queue.synced(0, queue.standing(0), |_| false);
            assert!(!queue.is_behind(0, partition));
        }
    }

    /// WAIT relies on this.
    #[test]
    fn a_worker_lacks_a_missed_write_at_every_stage_until_it_is_stored() {
        let (queue, partition) = (queue(), Key::new(Database::ZERO, "a").unwrap().partition());
        let lacks = || queue.lacking() == [(partition, 0)];
        queue.add(vec![(0, Missed::Doubtful(partition))]);
        assert_eq!(queue.lacking(), [], "no acknowledged write is known to be missing");
        queue.add(vec![missed("a")]);
        assert!(lacks());
        queue.take(0);
        assert!(lacks(), "it is being repaired");
        let before = queue.standing(0);
        queue.repaired(0, vec![(0, Missed::Unrepaired(partition))]);
        assert!(lacks(), "it is left to a sync");
        queue.restored(0, before, |_| false);
        assert!(lacks(), "that sync was too early");
        queue.synced(0, queue.standing(0), |_| false);
        assert!(lacks(), "the worker may have had no room");
        queue.restored(0, queue.standing(0), |id| id == partition);
        assert!(lacks(), "the sync has skipped the partition");
        queue.restored(0, queue.standing(0), |_| false);
        assert_eq!(queue.lacking(), []);
    }

    #[test]
    fn a_worker_stays_behind_only_in_the_partitions_that_its_sync_has_left_out() {
        let queue = queue();
        queue.synced(0, queue.standing(0), |id| id == PartitionId::MAX);
        assert!(queue.is_behind(0, PartitionId::MAX) && !queue.is_behind(0, PartitionId::MIN));
    }

    #[test]
    fn the_backlog_of_a_worker_that_left_is_dropped() {
        let queue = queue();
        queue.add(vec![missed("a")]);
        queue.retain(|worker| worker == 0);
        assert_eq!(queue.len(), 1);
        queue.retain(|_| false);
        assert!(queue.is_empty());
        queue.add(vec![missed("b")]);
        assert!(queue.is_empty(), "its repair was under way, and failed");
        queue.retain(|worker| worker == 0);
        queue.add(vec![missed("c")]);
        assert_eq!(queue.len(), 1, "it has come back");
    }

    #[test]
    fn of_two_flushes_the_later_is_kept() {
        let queue = queue();
        let flush = |seq| {
            let ballot = Ballot { seq, ..Ballot::ZERO };
            let partition = PartitionId::new(7).unwrap();
            (0, Missed::Flush { partition, ballot, clock: VectorClock::new() })
        };
        queue.add(vec![flush(5), flush(3)]);
        let kept: Vec<u64> = queue.take(0).0.values().map(|(ballot, _)| ballot.seq).collect();
        assert_eq!(kept, [5]);
    }
}
