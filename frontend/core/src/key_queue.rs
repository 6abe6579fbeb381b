//! Key queues, which serialize the operations on one key.
//!
//! A queue exists while its key has operations waiting or in flight. The waiting operations form a [`Batch`], which
//! reads its base if it needs one (`base`), is applied to it, and shares one put (`put`). Meanwhile the next batch
//! gathers. A queue also waits while its partition is not owned or has no quorum in reach.

use std::collections::VecDeque;
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Key, PartitionId, Promise, ReplicaRequest, Row};

use crate::arena::{Arena, Id};
use crate::base::Base;
use crate::batch::{Batch, Next};
pub(super) use crate::batch::{Item, Queued};
use crate::cache::{CachedRead, OwnerCache};
use crate::calls::Answer;
use crate::collection_cache::CollectionCache;
use crate::expired::ExpiryClock;
use crate::op::{OpError, ReadLevel};
use crate::partition::{Partitions, Stamp};
use crate::put::Put;
use crate::reach::Reach;
use crate::read::ReadRequest;
use crate::transfer::Moving;
use crate::{Counts, Moved, Outbox, Priority, Replicas, Tuning, WorkerIx};

/// The most operations that share one put.
const COMBINE_LEN_MAX: usize = 1_024;

/// The decisions of a base read or a put after an event, in the order in which they take effect.
#[derive(Default, PartialEq, Debug)]
pub(super) struct QueueStep {
    /// A promise that a replica has shown, above which the next take-over has to bid.
    pub(super) saw: Option<Promise>,
    /// The replicas that are to be sent [the request](KeyQueue::request).
    pub(super) send: Replicas,
    /// The delay after which the queue's timer has to fire.
    pub(super) timer: Option<Duration>,
    /// How the base read or the put has ended, or `None` if it goes on.
    pub(super) outcome: Option<Outcome>,
}

/// How a base read or a put ends.
#[derive(PartialEq, Debug)]
pub(super) enum Outcome {
    /// A quorum has answered the base read, or stored the put.
    Done,
    /// All replicas have answered the base read, and too few can vouch for the key.
    Damaged,
    /// The batch starts over after a take-over above this promise.
    Deposed(Promise),
    /// The batch starts over, because its term, generation or epoch has ended.
    CutOff,
    Failed(OpError),
}

impl Outcome {
    /// The promise above which the partition has to be taken over again, if any.
    pub(super) fn fence(&self) -> Option<Promise> {
        if let Self::Deposed(promise) = self { Some(*promise) } else { None }
    }
}

impl From<Outcome> for QueueStep {
    fn from(outcome: Outcome) -> Self {
        Self { outcome: Some(outcome), ..Self::default() }
    }
}

/// The operations on one key, and the step that they are at. It exists only while some operation is queued or in
/// flight.
///
/// Invariant: at most one batch is under way, and all its operations arrived before those in `waiting`. Meanwhile
/// there is no `last_put`, so a put that fails leaves no base behind.
pub(super) struct KeyQueue {
    /// The key that all of the queue's operations have.
    key: Key,
    /// The operations that are in no batch yet, in the order of their arrival.
    waiting: VecDeque<Queued>,
    /// The step that is under way, with its batch.
    phase: Phase,
    /// This owner's last acknowledged put of the key. It is no longer valid once the partition's generation changes.
    last_put: Option<LastPut>,
    /// The version that the batch under way replaces, if it has an expiry and the batch has found it alive.
    renewed: Option<Arc<Row>>,
    /// A counter that identifies the current phase. Answers and timers that carry an earlier round are ignored.
    round: u32,
}

struct LastPut {
    /// The partition's generation at the time of the put.
    generation: u64,
    /// The version that was put, which is the base of the next batch.
    row: Row,
    /// A quorum of replicas that have stored the row.
    holders: Replicas,
}

/// The step that a key queue is at. The large states are boxed, since copying them at each step would cost more than
/// an allocation.
pub(super) enum Phase {
    Idle,
    /// The queue waits for ownership of its partition, or for a reachable quorum. It may hold a batch whose put was
    /// refused.
    Waiting(Option<Box<Batch>>),
    Base(Box<Base>),
    /// The queue waits while the shell uploads or downloads the bytes of a large value.
    Moving(Box<Moving>),
    Put(Box<Put>),
}

impl KeyQueue {
    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    pub(super) fn round(&self) -> u32 {
        self.round
    }

    /// Whether a base read, a transfer or a put is under way.
    pub(super) fn is_busy(&self) -> bool {
        !matches!(self.phase, Phase::Idle | Phase::Waiting(_))
    }

    /// Begins a new round in this phase, and returns its number.
    pub(super) fn enter(&mut self, phase: Phase) -> u32 {
        assert!(!self.is_busy(), "a key has one batch under way at a time");
        self.phase = phase;
        self.round += 1;
        self.round
    }

    /// Ends the present phase, and returns it.
    pub(super) fn leave(&mut self) -> Phase {
        std::mem::replace(&mut self.phase, Phase::Idle)
    }

    fn batch(&self) -> Option<&Batch> {
        match &self.phase {
            Phase::Idle => None,
            Phase::Waiting(batch) => batch.as_deref(),
            Phase::Base(base) => Some(base.batch()),
            Phase::Moving(moving) => Some(moving.batch()),
            Phase::Put(put) => Some(put.batch()),
        }
    }

    /// Stops waiting, and fails the operations that are late. Returns the batch that has to start over, if there is
    /// one: the one that has waited, or else `restarted`.
    pub(super) fn wake(
        &mut self,
        restarted: Option<Box<Batch>>,
        reach: &Reach,
        out: &mut Outbox,
    ) -> Option<Box<Batch>> {
        let waited = if let Phase::Waiting(waited) = self.leave() { waited } else { None };
        debug_assert!(waited.is_none() || restarted.is_none(), "a key has one batch");
        let mut batch = waited.or(restarted);
        if let Some(late) = batch.take_if(|batch| reach.is_late(batch.deadline())) {
            late.fail(reach.no_quorum(), reach.group(), out);
        }
        self.expire(reach, out);
        batch
    }

    /// Fails operations that are past their deadline, or have had no quorum for the grace period. They wait in the
    /// order of their arrival, so the late ones come first.
    fn expire(&mut self, reach: &Reach, out: &mut Outbox) {
        while let Some(op) =
            self.waiting.pop_front_if(|op| reach.is_late(op.deadline) || reach.is_hopeless(op.since))
        {
            op.finish(Err(reach.no_quorum()), out);
        }
    }

    /// Takes all waiting operations if they are reads that the last put answers, once that is proven.
    pub(super) fn read_last_put(
        &mut self,
        stamp: Stamp,
        clock: ExpiryClock,
    ) -> Option<impl Iterator<Item = CachedRead> + use<>> {
        let is_read = |queued: &Queued| matches!(&queued.item, Item::Confirm { op, .. } if op.level == ReadLevel::Quorum);
        let only_reads = || !self.waiting.is_empty() && self.waiting.iter().all(is_read);
        let serves = |last: &mut LastPut| {
            last.generation == stamp.generation && only_reads() && !clock.has_expired(&last.row)
        };
        let LastPut { row, holders, .. } = self.last_put.take_if(serves)?;
        let row = Arc::new(row);
        Some(std::mem::take(&mut self.waiting).into_iter().filter_map(
            move |Queued { item, since, deadline, .. }| {
                let Item::Confirm { op, .. } = item else { return None };
                Some(CachedRead::new(
                    ReadRequest { op, since, deadline },
                    stamp,
                    row.clone(),
                    holders.clone(),
                ))
            },
        ))
    }

    /// Takes the waiting operations that share the next put, up to the limit. Also returns the last put's row, if that
    /// is still valid in this `generation`.
    pub(super) fn next_batch(&mut self, generation: u64, counts: &mut Counts) -> (Batch, Option<Row>) {
        self.renewed = None;
        let is_valid =
            |last: &LastPut| last.generation == generation || mutants::on(Mutant::MemoryOverGenerations);
        // Usually all of them go, and the buffer is reused.
        let ops: Vec<Queued> = match self.waiting.len() <= COMBINE_LEN_MAX {
            true => std::mem::take(&mut self.waiting).into(),
            false => self.waiting.drain(..COMBINE_LEN_MAX).collect(),
        };
        counts.combined += ops.len().saturating_sub(1) as u64;
        (Batch::new(ops), self.last_put.take().filter(is_valid).map(|last| last.row))
    }

    /// Returns operations of the batch under way to the front of the queue.
    pub(super) fn put_back(&mut self, ops: Vec<Queued>) {
        ops.into_iter().rev().for_each(|op| self.waiting.push_front(op));
    }

    /// Records the live version that the batch under way replaces, if any.
    pub(super) fn replaces(&mut self, live: Option<Row>) {
        self.renewed = live.filter(|row| row.content.expires_at().is_some()).map(Arc::new);
    }

    /// Keeps an acknowledged put as the base of the next batch.
    pub(super) fn remember(&mut self, generation: u64, row: Row, holders: Replicas) {
        self.last_put = Some(LastPut { generation, row, holders });
    }

    /// The request that the base read or put under way has for a replica.
    pub(super) fn request(&self, worker: WorkerIx) -> Option<(ReplicaRequest, Priority)> {
        match &self.phase {
            Phase::Base(base) => Some((base.request(&self.key), Priority::default())),
            Phase::Put(put) => Some(put.request(worker)),
            Phase::Idle | Phase::Waiting(_) | Phase::Moving(_) => None,
        }
    }

    pub(super) fn answered(
        &mut self,
        worker: WorkerIx,
        answer: Answer,
        reach: &Reach,
        out: &mut Outbox,
    ) -> QueueStep {
        match &mut self.phase {
            Phase::Base(base) => base.answered(worker, answer, reach, &mut out.counts),
            Phase::Put(put) => put.answered(worker, answer, reach),
            Phase::Idle | Phase::Waiting(_) | Phase::Moving(_) => QueueStep::default(),
        }
    }

    pub(super) fn timed_out(&mut self, reach: &Reach, out: &mut Outbox) -> QueueStep {
        match &mut self.phase {
            Phase::Base(base) => base.timed_out(reach, &mut out.counts),
            Phase::Put(put) => {
                let step = put.timed_out(reach);
                if step.outcome.is_none() {
                    self.expire(reach, out);
                }
                step
            }
            Phase::Idle | Phase::Waiting(_) | Phase::Moving(_) => QueueStep::default(),
        }
    }

    /// Makes sure that a put which waits for a slow worker has its deadline enforced.
    pub(super) fn watch_put(&mut self, tuning: &Tuning) -> QueueStep {
        if let Phase::Put(put) = &mut self.phase { put.watch(tuning) } else { QueueStep::default() }
    }

    /// Interrupts a base read or put whose epoch has ended. A transfer's result is judged when it ends.
    pub(super) fn cut_off(&self) -> QueueStep {
        if let Phase::Base(_) | Phase::Put(_) = self.phase {
            Outcome::CutOff.into()
        } else {
            QueueStep::default()
        }
    }

    /// Ends the transfer of this round, and returns its batch with the next step.
    pub(super) fn end_transfer(
        &mut self,
        round: u32,
        moved: Moved,
        reach: &Reach,
        cache: &mut OwnerCache,
        opened: &mut CollectionCache,
    ) -> Option<(Batch, Next)> {
        let is_awaited = self.round == round && matches!(self.phase, Phase::Moving(_));
        let Phase::Moving(moving) = is_awaited.then(|| self.leave())? else { return None };
        if let Moved::Done(_) | Moved::Opened(_) | Moved::Packed(_) = moved {
            // Time spent on a transfer that made progress does not count against the deadlines.
            let deadline = reach.clock.now() + reach.tuning.request_timeout;
            self.waiting.iter_mut().for_each(|op| op.deadline = op.deadline.max(deadline));
        }
        Some(moving.end(moved, reach, cache, opened))
    }
}

/// The queues of the keys that have operations waiting or in flight.
///
/// Invariant: `ids` has exactly one entry for each queue, and no queue is idle between two events.
#[derive(Default)]
pub(super) struct KeyQueues {
    /// The queues, by the ids that calls and timers carry.
    queues: Arena<KeyQueue>,
    /// The id of each key's queue.
    ids: HashMap<Key, Id>,
}

/// Indexing is for the steps that a queue has begun itself. A late answer or timer uses [`KeyQueues::get`].
impl Index<Id> for KeyQueues {
    type Output = KeyQueue;

    #[track_caller]
    fn index(&self, id: Id) -> &KeyQueue {
        self.get(id).expect("a queue is removed only when it is idle and empty")
    }
}

impl IndexMut<Id> for KeyQueues {
    #[track_caller]
    fn index_mut(&mut self, id: Id) -> &mut KeyQueue {
        self.get_mut(id).expect("a queue is removed only when it is idle and empty")
    }
}

impl KeyQueues {
    pub(super) fn len(&self) -> usize {
        self.queues.len()
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.ids.contains_key(key)
    }

    pub(super) fn get(&self, id: Id) -> Option<&KeyQueue> {
        self.queues.get(id)
    }

    pub(super) fn get_mut(&mut self, id: Id) -> Option<&mut KeyQueue> {
        self.queues.get_mut(id)
    }

    /// Returns a key queue if it is still in this round.
    pub(super) fn in_round(&self, id: Id, round: u32) -> Option<&KeyQueue> {
        self.queues.get(id).filter(|queue| queue.round == round && !matches!(queue.phase, Phase::Idle))
    }

    /// Adds an operation to its key's queue. Returns the queue's id if it is idle, and so has to be started.
    pub(super) fn push(&mut self, op: Queued) -> Option<Id> {
        let id = self.ids.get(&op.key).copied().unwrap_or_else(|| {
            // Most keys never have a second operation waiting.
            let (key, waiting) = (op.key.clone(), VecDeque::with_capacity(1));
            let queue =
                KeyQueue { key, waiting, phase: Phase::Idle, last_put: None, renewed: None, round: 0 };
            let id = self.queues.insert(queue);
            self.ids.insert(op.key.clone(), id);
            id
        });
        let queue = &mut self[id];
        queue.waiting.push_back(op);
        matches!(queue.phase, Phase::Idle).then_some(id)
    }

    /// Removes an idle queue in which nothing waits, and returns whether it did.
    pub(super) fn remove_if_empty(&mut self, id: Id) -> bool {
        let Some(queue) = self.queues.get(id).filter(|queue| queue.waiting.is_empty()) else { return false };
        self.ids.remove(&queue.key);
        self.queues.remove(id).is_some()
    }

    pub(super) fn ids_in(&self, partition: PartitionId) -> Vec<Id> {
        self.queues.ids_where(|queue| queue.key.partition() == partition)
    }

    fn of(&self, partition: PartitionId) -> impl Iterator<Item = &KeyQueue> {
        self.queues.values().filter(move |queue| queue.key.partition() == partition)
    }

    /// The partition's keys that have a put under way.
    pub(super) fn being_put(&self, partition: PartitionId) -> impl Iterator<Item = &Key> {
        self.of(partition).filter(|queue| matches!(queue.phase, Phase::Put(_))).map(KeyQueue::key)
    }

    /// The partition's keys whose bases are being read, or whose large values are being transferred.
    pub(super) fn being_read(&self, partition: PartitionId) -> impl Iterator<Item = &Key> {
        self.of(partition)
            .filter(|queue| matches!(queue.phase, Phase::Base(_) | Phase::Moving(_)))
            .map(KeyQueue::key)
    }

    /// The keys for which a version from an earlier term is being written back. Queues in the other phases have yet
    /// to read their base.
    pub(super) fn adopting(&self) -> impl Iterator<Item = &Key> {
        let writing =
            self.queues.values().filter(|queue| matches!(queue.phase, Phase::Put(_) | Phase::Moving(_)));
        writing.filter(|queue| queue.batch().is_some_and(Batch::adopts)).map(KeyQueue::key)
    }

    /// The versions with an expiry that are being replaced.
    pub(super) fn being_replaced(&self) -> impl Iterator<Item = &Arc<Row>> {
        self.queues.values().filter_map(|queue| queue.renewed.as_ref())
    }

    /// The lowest ballot in the partition whose outcome a batch still has to learn.
    pub(super) fn lowest_ballot(&self, partition: PartitionId) -> Option<Ballot> {
        self.of(partition).filter_map(KeyQueue::batch).flat_map(Batch::ballots).min()
    }

    /// Checks the invariants, also those between the queues and their partitions.
    pub(super) fn check_invariants(&self, partitions: &Partitions) {
        assert_eq!(self.queues.len(), self.ids.len());
        for (id, queue) in self.queues.iter() {
            assert_eq!(self.ids.get(&queue.key), Some(&id));
            assert!(!matches!(queue.phase, Phase::Idle), "nothing would wake an idle queue");
            assert!(queue.batch().is_none() || queue.last_put.is_none());
            if let Phase::Put(put) = &queue.phase {
                assert_eq!(put.batch().ballots().max(), Some(put.row().ballot));
                assert_eq!(partitions[queue.key.partition()].group.epoch, put.row().ballot.epoch);
            }
        }
        for (id, partition) in partitions.ids().filter_map(|id| Some((id, partitions.get(id)?))) {
            partition.check_invariants(self.being_put(id).count());
            let waits = |id: &Id| self.get(*id).is_some_and(|queue| matches!(queue.phase, Phase::Waiting(_)));
            assert!(partition.waiting().iter().all(waits));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{Parts, errors, get, key, ms, row, set};

    #[test]
    fn operations_gather_behind_a_batch_and_take_the_last_put_as_their_base() {
        let (parts, mut queues, mut counts) = (Parts::owned(), KeyQueues::default(), Counts::default());
        let id = queues.push(set()).unwrap();
        let (batch, _) = queues.get_mut(id).unwrap().next_batch(1, &mut counts);
        let round =
            queues.get_mut(id).unwrap().enter(Phase::Put(Put::begin(batch, row(1), &parts.reach()).0));
        assert_eq!([queues.push(set()), queues.push(get())], [None, None]);
        assert_eq!(queues.lowest_ballot(key("k").partition()), Some(row(1).ballot));

        let queue = queues.get_mut(id).unwrap();
        queue.leave();
        queue.remember(1, row(1), Replicas::new());
        assert!(queue.read_last_put(parts.stamp(), ExpiryClock::default()).is_none(), "a write waits too");
        let (batch, base) = queue.next_batch(1, &mut counts);
        assert_eq!((batch.ops().len(), base, counts.combined), (2, Some(row(1)), 1));
        queue.remember(1, row(2), Replicas::new());
        assert_eq!(queue.next_batch(2, &mut counts).1, None, "the generation has changed");
        assert!(
            queues.in_round(id, round).is_none() && queues.remove_if_empty(id) && !queues.contains(&key("k"))
        );
    }

    #[test]
    fn waiting_operations_fail_after_the_grace_period_without_a_quorum() {
        let (mut parts, mut queues, mut out) = (Parts::owned(), KeyQueues::default(), Outbox::default());
        let id = queues.push(set()).unwrap();
        parts.lose(&[0, 1]);
        for (now, failed) in [(499, 0), (500, 1)] {
            parts.clock.advance_to(ms(now));
            queues.get_mut(id).unwrap().wake(None, &parts.reach(), &mut out);
            assert_eq!(errors(&out), vec![Some(OpError::NoQuorum { needed: 2, available: 1 }); failed]);
        }
    }
}
