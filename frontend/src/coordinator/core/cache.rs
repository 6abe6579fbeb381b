//! The owner cache, and reads from it.
//!
//! ```text
//! read ─▶ remembered? ─▶ wait for the next round ─▶ promises of all workers ─▶ a quorum has none above ours ─▶ answer
//!             └── no, or not proven ─▶ ask the replicas (`read`)
//! ```
//!
//! An owner knows the last chosen version of each key that it has put or read in its term. But
//! another frontend may have taken over and written since. So a cached answer needs a proof
//! (`proof`) that the partition was still owned after the read arrived.
//! `docs/protocol.md#from-the-owners-cache` says what may be cached and when it becomes void.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::cache::{Cache, Footprint};
use tercet_common::message::Promises;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{
    Content, Key, PARTITIONS, PartitionId, Promise, ReplicaReply, ReplicaRequest, Row, WorkerId,
};

use super::super::api::{Found, ReadLevel, ReadOp};
use super::arena::{Arena, Id};
use super::spared::Spared;
use super::timer::Timer;
use super::{Answer, CallId, Core, Group, Replicas, Target, WorkerIx};

pub(super) struct OwnerCache {
    keys: Cache<Key, Cached>,
    /// By worker.
    standings: Vec<Standing>,
    /// Reads whose keys have not been looked up yet.
    arrived: Vec<Arrived>,
    /// Reads for the next round.
    waiting: Vec<CachedRead>,
    /// Flushes for the next round.
    spared: Vec<Spared>,
    rounds: Arena<Round>,
    /// The number of rounds so far, used to rotate the workers asked.
    turn: usize,
}

/// A key's last chosen version. Valid while the partition's generation is unchanged.
#[derive(Clone)]
struct Cached {
    generation: u64,
    /// `None`: there is none, or it is below a flush.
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

/// The promises that a worker has reported.
#[derive(Default)]
struct Standing {
    upto: u64,
    /// By partition, as far as any is known. Others are zero.
    promises: Vec<Promise>,
}

impl Standing {
    /// Applies a report. Returns `false` if it does not continue the previous one.
    fn update(&mut self, told: Promises) -> bool {
        if told.since > self.upto || told.upto < self.upto {
            return false;
        }
        self.upto = told.upto;
        for (id, promise) in told.raised {
            if self.promises.len() <= id.index() {
                self.promises.resize(id.index() + 1, Promise::ZERO);
            }
            self.promises[id.index()] = promise;
        }
        true
    }

    fn promise(&self, id: PartitionId) -> Promise {
        self.promises.get(id.index()).copied().unwrap_or(Promise::ZERO)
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
struct CachedRead {
    op: ReadOp,
    partition: PartitionId,
    since: Duration,
    deadline: Duration,
    promise: Promise,
    cached: Cached,
}

/// One round of asking workers for their promises.
struct Round {
    /// Those that are not proven yet.
    reads: Vec<CachedRead>,
    flushes: Vec<Spared>,
    answered: Replicas,
    asked: usize,
    ended: usize,
    /// Some worker is slow to answer.
    late: bool,
}

impl OwnerCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            keys: Cache::new(bytes_max),
            standings: Vec::new(),
            arrived: Vec::new(),
            waiting: Vec::new(),
            spared: Vec::new(),
            rounds: Arena::new(CallId::BITS),
            turn: 0,
        }
    }

    /// Reads under way.
    pub(super) fn reads(&self) -> usize {
        self.arrived.len()
            + self.waiting.len()
            + self.rounds.iter().map(|(_, round)| round.reads.len()).sum::<usize>()
    }

    /// See [`Cache::warm`].
    pub(super) fn warm<'a>(&self, keys: impl Iterator<Item = &'a Key>) {
        self.keys.warm(keys, look);
    }

    fn get(&mut self, key: &Key, generation: u64) -> Option<&Cached> {
        let current = |held: &&Cached| held.generation == generation;
        self.keys.get(key).filter(|held| current(held) || mutants::on(Mutant::MemoryOverGenerations))
    }

    pub(super) fn keep(&mut self, key: &Key, generation: u64, row: Option<&Row>, holders: Replicas) {
        // A row shares its bytes with the key.
        let footprint = size_of::<Cached>() + row.map_or(key.as_bytes().len(), Footprint::footprint);
        if !self.keys.keeps(footprint) {
            return self.forget(key);
        }
        // Copy it, so that the cache does not keep a large message buffer alive.
        let row = row.map(|row| Arc::new(row.detached()));
        let key = row.as_ref().map_or_else(|| key.detached(), |row| row.key.clone());
        self.keys.insert(key, Cached { generation, row, holders, footprint });
    }

    pub(super) fn forget(&mut self, key: &Key) {
        self.keys.remove(key);
    }

    /// Adds a flush to the next round.
    pub(super) fn spare(&mut self, flush: Spared) {
        self.spared.push(flush);
    }

    fn has_waiting(&self) -> bool {
        !(self.waiting.is_empty() && self.spared.is_empty())
    }

    fn standing(&mut self, worker: WorkerIx) -> &mut Standing {
        let at = usize::from(worker);
        if self.standings.len() <= at {
            self.standings.resize_with(at + 1, Standing::default);
        }
        &mut self.standings[at]
    }

    /// Forgets a worker's reports and answers. The next stream may reach a restarted worker.
    pub(super) fn link_lost(&mut self, worker: WorkerIx) {
        *self.standing(worker) = Standing::default();
        for round in self.rounds.iter_mut() {
            round.answered.retain(|answered| *answered != worker);
        }
    }

    /// Whether a worker, as far as is known, has promised nothing higher.
    fn stands(&self, worker: WorkerIx, id: PartitionId, promise: Promise) -> bool {
        let standing = self.standings.get(usize::from(worker));
        standing.is_none_or(|standing| standing.promise(id) <= promise)
    }

    /// Whether so many replicas have reported a higher promise that no proof is possible.
    pub(super) fn is_outranked(&self, id: PartitionId, promise: Promise, group: &Group) -> bool {
        !group.is_quorum(|w| self.stands(w, id, promise))
    }
}

impl Core {
    /// Queues a read for the next batch of cache lookups, or returns it if it cannot use the cache.
    pub(super) fn defer(&mut self, op: ReadOp, deadline: Duration) -> Option<ReadOp> {
        if op.level != ReadLevel::Quorum || self.is_in_use(&op.key) {
            return Some(op);
        }
        self.cache.arrived.push(Arrived { op, since: self.now, deadline });
        self.out.proof_due = true;
        None
    }

    /// Looks up the queued reads. Misses go to the replicas.
    fn look_up(&mut self) {
        let arrived = std::mem::take(&mut self.cache.arrived);
        self.cache.warm(arrived.iter().map(|read| &read.op.key));
        for Arrived { op, since, deadline } in arrived {
            if let Some(op) = self.try_cache(op, since, deadline) {
                self.ask_replicas(op, since, deadline);
            }
        }
    }

    /// Queues a cache hit for the next proof, or returns the read on a miss.
    fn try_cache(&mut self, op: ReadOp, since: Duration, deadline: Duration) -> Option<ReadOp> {
        let partition = op.key.partition();
        if self.is_in_use(&op.key) {
            return Some(op);
        }
        let open = self.partition(partition).and_then(|p| Some((p.open_promise()?, p.generation())));
        let Some((promise, generation)) = open else { return Some(op) };
        let Some(held) = self.cache.get(&op.key, generation) else { return Some(op) };
        let cached = held.clone();
        let read = CachedRead { op, partition, since, deadline, promise, cached };
        if self.is_expired(&read) {
            // An expired key needs its tombstone first.
            return Some(read.op);
        }
        if mutants::on(Mutant::GetFromOwnerMemory) {
            let source = self.name(0);
            self.answer_cached(read, source);
            return None;
        }
        self.cache.waiting.push(read);
        None
    }

    /// The last chosen version of a key, if the owner cache has it. `Some(None)`: there is none.
    pub(super) fn cached(&mut self, key: &Key) -> Option<Option<Arc<Row>>> {
        let generation = self.partition(key.partition())?.generation();
        Some(self.cache.get(key, generation)?.row.clone())
    }

    fn is_expired(&self, read: &CachedRead) -> bool {
        read.cached.row.as_deref().is_some_and(|row| row.content.is_expired(self.wall))
    }

    fn answer_cached(&mut self, read: CachedRead, source: WorkerId) {
        self.out.counts.cached += 1;
        let wall = self.wall;
        let live = read.cached.row.filter(|row| row.content.is_live(wall));
        let found = live.map(|row| Found { row, source });
        self.complete_read(read.op, read.since, Ok(found));
    }

    /// Looks up new reads and starts a round of proofs, unless a round that is not late still lacks
    /// most of its answers. Call it soon after [`super::Outbox::proof_due`] is set; reads that
    /// arrive until then join the round.
    pub fn prove(&mut self) {
        self.look_up();
        let is_open = |round: &Round| !round.late && round.ended * 2 < round.asked;
        if !self.cache.has_waiting() || self.cache.rounds.iter().any(|(_, round)| is_open(round)) {
            return;
        }
        let reads = std::mem::take(&mut self.cache.waiting);
        let flushes = std::mem::take(&mut self.cache.spared);
        let workers = self.provers(&reads, &flushes);
        let id = self.cache.rounds.insert(Round {
            reads,
            flushes,
            answered: Replicas::new(),
            asked: 0,
            ended: 0,
            late: false,
        });
        let mut asked = 0;
        for worker in workers {
            let since = self.cache.standing(worker).upto;
            asked += usize::from(self.call(worker, Target::Proof(id), ReplicaRequest::Promises { since }));
        }
        if let Some(round) = self.cache.rounds.get_mut(id) {
            round.asked = asked;
        }
        self.timers.set(self.now + self.late_after(), Timer::Proof(id));
        self.judge_round(id);
    }

    /// A minimal set of reachable workers that gives each provable partition a quorum. The choice
    /// rotates between rounds.
    fn provers(&mut self, reads: &[CachedRead], flushes: &[Spared]) -> Replicas {
        let mut workers: Replicas =
            (0..self.names.len() as WorkerIx).filter(|w| self.is_available(*w)).collect();
        self.cache.turn = self.cache.turn.wrapping_add(1);
        let first = self.cache.turn % workers.len().max(1);
        workers.rotate_left(first);
        // Consider each partition once.
        let mut seen = [false; PARTITIONS as usize];
        let first = |(id, _): &(PartitionId, Promise)| !std::mem::replace(&mut seen[id.index()], true);
        let group_of = |(id, promise)| Some((&self.partition(id)?.group, id, promise));
        let reads = reads.iter().map(|read| (read.partition, read.promise));
        let flushes = flushes.iter().map(|flush| (flush.partition, flush.promise));
        let groups: Vec<_> = reads.chain(flushes).filter(first).filter_map(group_of).collect();
        let mut at = 0;
        while at < workers.len() {
            let spared = workers[at];
            let others = |w: WorkerIx| w != spared && workers.contains(&w);
            // A partition that has no quorum anyway does not need this worker.
            let lost = |(group, id, promise): &(&Group, PartitionId, Promise)| {
                let stands = |w: WorkerIx| self.cache.stands(w, *id, *promise);
                group.is_quorum(|w| workers.contains(&w) && stands(w))
                    && !group.is_quorum(|w| others(w) && stands(w))
            };
            if groups.iter().any(lost) {
                at += 1;
            } else {
                workers.remove(at);
            }
        }
        workers
    }

    pub(super) fn proof_answer(&mut self, id: Id, worker: WorkerIx, answer: Answer) {
        let told = match answer {
            Answer::Reply(ReplicaReply::Promises(told)) => self.cache.standing(worker).update(told),
            Answer::Reply(_) | Answer::Lost => false,
        };
        if let Some(round) = self.cache.rounds.get_mut(id) {
            round.ended += 1;
            if told {
                round.answered.push(worker);
            }
            self.judge_round(id);
        }
        self.out.proof_due |= self.cache.has_waiting();
    }

    /// Answers the proven reads. Those that can no longer be proven go to the replicas.
    fn judge_round(&mut self, id: Id) {
        let Some(round) = self.cache.rounds.get_mut(id) else { return };
        let over = round.ended == round.asked;
        // Wait for all answers unless the round is late. Answering some reads early would cost a
        // second pass and smaller reply batches.
        if !over && !round.late {
            return;
        }
        let (reads, answered) = (std::mem::take(&mut round.reads), round.answered.clone());
        let flushes = std::mem::take(&mut round.flushes);
        let mut left = Vec::new();
        self.out.completions.reserve(reads.len());
        for read in reads {
            match self.proof(&read, &answered) {
                Some(source) => self.answer_cached(read, source),
                None => left.push(read),
            }
        }
        let flushes = self.judge_spared(flushes, &answered);
        if over || left.is_empty() && flushes.is_empty() {
            self.cache.rounds.remove(id);
            self.reread(left);
            self.spare_no_more(flushes);
        } else if let Some(round) = self.cache.rounds.get_mut(id) {
            (round.reads, round.flushes) = (left, flushes);
        }
    }

    /// Whether these workers prove that nothing was chosen above a promise when their round began.
    pub(super) fn is_proven(&self, id: PartitionId, promise: Promise, answered: &[WorkerIx]) -> bool {
        let Some(partition) = self.partition(id) else { return false };
        let stands = |w: WorkerIx| answered.contains(&w) && self.cache.stands(w, id, promise);
        match mutants::on(Mutant::ProofOfOne) {
            true => partition.group.everyone().into_iter().any(stands),
            false => partition.group.is_quorum(stands),
        }
    }

    /// A replica that holds the version and has helped to prove that it was the last when the read came.
    fn proof(&self, read: &CachedRead, answered: &[WorkerIx]) -> Option<WorkerId> {
        let partition = self.partition(read.partition)?;
        if partition.generation() != read.cached.generation
            || self.is_expired(read)
            || !self.is_proven(read.partition, read.promise, answered)
        {
            return None;
        }
        let stands =
            |w: WorkerIx| answered.contains(&w) && self.cache.stands(w, read.partition, read.promise);
        let replicas = &partition.group.replicas;
        let source = replicas.iter().find(|w| read.cached.holders.contains(w) && stands(**w))?;
        Some(self.name(*source))
    }

    /// When a round counts as late and answers what it can: a fraction of the hedge delay.
    fn late_after(&self) -> Duration {
        self.tuning.hedge_after / 4
    }

    /// Marks a round as late, or ends it if it already was.
    pub(super) fn proof_timer(&mut self, id: Id) {
        let late_after = self.late_after();
        let Some(round) = self.cache.rounds.get_mut(id) else { return };
        if !std::mem::replace(&mut round.late, true) {
            self.timers.set(self.now + self.tuning.hedge_after - late_after, Timer::Proof(id));
            self.judge_round(id);
        } else if let Some(round) = self.cache.rounds.remove(id) {
            self.reread(round.reads);
            self.spare_no_more(round.flushes);
        }
        self.out.proof_due |= self.cache.has_waiting();
    }

    fn reread(&mut self, reads: Vec<CachedRead>) {
        for CachedRead { op, partition, promise, since, deadline, .. } in reads {
            self.out.counts.unproven += 1;
            let group = self.partition(partition).map(|p| &p.group);
            if group.is_some_and(|group| self.cache.is_outranked(partition, promise, group)) {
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
    use tercet_common::{Ballot, VectorClock};

    use super::*;

    #[test]
    fn that_there_is_nothing_weighs_as_much_as_the_key() {
        let mut cache = OwnerCache::new(100_000);
        for n in 0..1_000 {
            let key = Key::new(format!("{n:01000}")).unwrap();
            cache.keep(&key, 1, None, Replicas::new());
        }
        assert!((10..100).contains(&cache.keys.len()), "{}", cache.keys.len());
    }

    #[test]
    fn what_is_too_large_takes_the_place_of_what_was_remembered() {
        let mut cache = OwnerCache::new(100_000);
        let key = Key::new("k").unwrap();
        let row = |len: usize| Row {
            key: key.clone(),
            ballot: Ballot::ZERO,
            clock: VectorClock::new(),
            content: Content::string(vec![b'v'; len], None),
        };
        cache.keep(&key, 1, Some(&row(100)), Replicas::new());
        assert!(cache.get(&key, 1).is_some() && cache.get(&key, 2).is_none());
        cache.keep(&key, 1, Some(&row(90_000)), Replicas::new());
        assert!(cache.get(&key, 1).is_none());
    }
}
