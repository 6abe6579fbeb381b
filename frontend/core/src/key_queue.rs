//! Key queues, which serialize the operations on one key.
//!
//! A queue exists while its key has operations waiting or in flight. The waiting operations form a [`Batch`], which
//! reads its base if it needs one (`base`), is applied to it, and shares one put (`put`). Meanwhile the next batch
//! gathers. A queue also waits while its partition is not owned or has no quorum in reach.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use tercet_common::mutants::{self, Mutant};
use tercet_common::value::Open;
use tercet_common::{Ballot, Body, Key, PartitionId, Row, VectorClock};

use super::arena::Id;
use super::base::Base;
use super::put::Put;
use super::timer::Timer;
use super::transfer::Moving;
use super::{Answer, COMBINE_LEN_MAX, Completion, Core, FlushDone, Missed, Replicas, WorkerIx};
use crate::op::{Found, OpError, ReadOp, Update, WriteOp, Written};

/// An operation that waits in a key queue or travels with a put.
pub(super) struct Queued {
    pub(super) key: Key,
    pub(super) item: Item,
    pub(super) since: Duration,
    pub(super) deadline: Duration,
    /// Whether the operation's change has been sent in a put, so that the outcome of that put matters to it.
    pub(super) sent: bool,
    /// The error with which this operation fails even if the put that it shares succeeds.
    pub(super) error: Option<OpError>,
    /// The ballot and clock of the version that the operation wrote or saw. That differs from the put's if a later
    /// operation in the batch wrote again.
    pub(super) version: Option<(Ballot, VectorClock)>,
}

pub(super) enum Item {
    Write {
        update: Box<dyn Update>,
        blind: bool,
    },
    /// A read that needs the key's state confirmed by a put or by agreeing replicas.
    Confirm {
        op: ReadOp,
        seen: Option<Box<Row>>,
    },
    /// A request of healing to put the key's current version again, under a fresh ballot.
    Rewrite(FlushDone),
}

impl Queued {
    pub(super) fn write(op: WriteOp, since: Duration, deadline: Duration) -> Self {
        let item = Item::Write { update: op.update, blind: op.blind };
        Self::new(op.key, item, since, deadline)
    }

    pub(super) fn confirm(op: ReadOp, since: Duration, deadline: Duration) -> Self {
        Self::new(op.key.clone(), Item::Confirm { op, seen: None }, since, deadline)
    }

    pub(super) fn rewrite(key: Key, done: FlushDone, since: Duration, deadline: Duration) -> Self {
        Self::new(key, Item::Rewrite(done), since, deadline)
    }

    fn new(key: Key, item: Item, since: Duration, deadline: Duration) -> Self {
        Self { key, item, since, deadline, sent: false, error: None, version: None }
    }

    pub(super) fn is_blind(&self) -> bool {
        matches!(self.item, Item::Write { blind: true, .. })
    }

    pub(super) fn is_seal(&self) -> bool {
        matches!(&self.item, Item::Write { update, .. } if update.is_seal())
    }

    pub(super) fn is_replay(&self) -> bool {
        matches!(&self.item, Item::Write { update, .. } if update.is_replay())
    }

    pub(super) fn is_upkeep(&self) -> bool {
        matches!(&self.item, Item::Write { update, .. } if update.is_upkeep())
    }
}

/// The operations on one key, and the step that they are at. It exists only while some operation is queued or in
/// flight.
pub(super) struct KeyQueue {
    pub(super) key: Key,
    pub(super) partition: PartitionId,
    pub(super) waiting: VecDeque<Queued>,
    pub(super) phase: Phase,
    /// This owner's last acknowledged put of the key. It is no longer valid once the partition's generation changes.
    pub(super) last_put: Option<LastPut>,
    /// The version that the batch under way replaces, if it has an expiry and the batch has found it alive.
    pub(super) renewed: Option<Arc<Row>>,
    /// A counter that identifies the current phase. Answers and timers that carry an earlier round are ignored.
    pub(super) round: u32,
}

pub(super) struct LastPut {
    pub(super) generation: u64,
    pub(super) row: Row,
    /// A quorum of replicas that have stored the row.
    pub(super) holders: Replicas,
}

/// The step that a key queue is at. The large states are boxed, since copying them at each step would cost more than
/// an allocation.
pub(super) enum Phase {
    Idle,
    /// The queue waits for ownership of its partition, or for a reachable quorum. `batch` holds operations whose put
    /// was refused.
    Waiting {
        batch: Option<Box<Batch>>,
    },
    Base(Box<Base>),
    /// The queue waits while the shell uploads or downloads the bytes of a large value.
    Moving(Box<Moving>),
    Put(Box<Put>),
}

/// Operations that share one put and its outcome.
pub(super) struct Batch {
    pub(super) ops: Vec<Queued>,
    /// Ballots under which the operations' present results were sent.
    pub(super) sent: SmallVec<[Ballot; 1]>,
    /// The ballots of earlier attempts to apply the operations, whose puts were found not to have happened.
    pub(super) abandoned: SmallVec<[Ballot; 1]>,
    /// Whether a minority may hold one of the batch's puts, which a read could make chosen. So the operations cannot
    /// be reported as unapplied until a higher put is acknowledged.
    pub(super) touched: bool,
    /// Whether the batch's put replaces an expired version whose expiry has yet to be announced.
    pub(super) expires: bool,
    /// Whether the batch's put repeats a version from an earlier term.
    pub(super) adopts: bool,
    /// The bytes last transferred for this batch, and their body.
    pub(super) moved: Option<(Bytes, Body)>,
    /// The base with its collection decoded, if that had to be fetched.
    pub(super) opened: Option<Arc<Row>>,
    /// The decoded form of the collection that the batch puts.
    pub(super) open: Option<Arc<Open>>,
}

impl Batch {
    /// Updates the operations' versions when their content is put again under a fresh ballot.
    pub(super) fn restamp(&mut self, ballot: Ballot, clock: &VectorClock, old: impl Fn(Ballot) -> bool) {
        for op in &mut self.ops {
            if op.version.as_ref().is_none_or(|(version, _)| old(*version)) {
                op.version = Some((ballot, clock.clone()));
            }
        }
    }

    pub(super) fn deadline(&self) -> Duration {
        self.ops.first().map_or(Duration::ZERO, |op| op.deadline)
    }

    /// Returns the error for a failed batch: `unapplied` if none of its puts can take effect, and otherwise
    /// [`OpError::Uncertain`].
    pub(super) fn failure(&self, unapplied: OpError) -> OpError {
        if self.touched { OpError::Uncertain } else { unapplied }
    }
}

/// Where a batch's base comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// No base was read, because the batch's first operation is a blind write.
    Blind,
    /// The base is the owner's own last acknowledged put, or an expired version from its cache.
    LastPut,
    /// The base was read from a quorum with get-for-write. `chosen` says whether a majority holds that very version.
    Replicas { chosen: bool, ballot: Ballot, holder: WorkerIx },
}

impl Core {
    /// The versions that have expired while a put that replaces them is under way. Listings must still show them.
    pub fn replaced_past_expiry(&self) -> impl Iterator<Item = &Arc<Row>> {
        let renewed = self.queues.iter().filter_map(|(_, queue)| queue.renewed.as_ref());
        renewed.filter(|row| self.has_expired(row))
    }

    pub(super) fn enqueue(&mut self, queued: Queued) {
        match self.pins.get_mut(&queued.key) {
            Some(parked) => {
                if parked.is_empty() {
                    self.out.parked.push(queued.key.clone());
                }
                parked.push_back(queued);
            }
            None => self.enqueue_past_pin(queued),
        }
    }

    pub(super) fn enqueue_past_pin(&mut self, queued: Queued) {
        let id = match self.queue_of.get(&queued.key) {
            Some(id) => *id,
            None => {
                let key = queued.key.clone();
                // Most keys never have a second operation waiting.
                let (partition, waiting) = (key.partition(), VecDeque::with_capacity(1));
                let queue = KeyQueue {
                    key: key.clone(),
                    partition,
                    waiting,
                    phase: Phase::Idle,
                    last_put: None,
                    renewed: None,
                    round: 0,
                };
                let id = self.queues.insert(queue);
                self.queue_of.insert(key, id);
                id
            }
        };
        let Some(queue) = self.queues.get_mut(id) else { return };
        queue.waiting.push_back(queued);
        if matches!(queue.phase, Phase::Idle) {
            self.advance(id);
        }
    }

    /// Starts a key queue's next step, unless one is running.
    pub(super) fn advance(&mut self, id: Id) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let mut batch = match std::mem::replace(&mut queue.phase, Phase::Idle) {
            Phase::Idle => None,
            Phase::Waiting { batch } => batch,
            busy => {
                queue.phase = busy;
                return;
            }
        };
        let partition = queue.partition;
        self.stop_waiting(partition, id);
        if let Some(waited) = batch.take_if(|b| self.is_late(partition, b.deadline())) {
            let error = waited.failure(self.no_quorum(partition));
            self.fail_batch(id, *waited, error);
        }
        self.expire_queue(id);
        if batch.is_none() {
            self.read_last_put(id);
        }
        let Some(queue) = self.queues.get_mut(id) else { return };
        if batch.is_none() && queue.waiting.is_empty() {
            self.queue_of.remove(&queue.key);
            self.queues.remove(id);
            return self.leave_unwanted(partition);
        }
        let open = self.partition(partition).and_then(|p| p.open_promise().map(|_| p.generation()));
        let Some(generation) = open.filter(|_| self.is_reachable(partition)) else {
            return self.wait(id, batch.map(|batch| *batch));
        };
        if let Some(batch) = batch {
            return self.start_base(id, *batch);
        }
        let Some(queue) = self.queues.get_mut(id) else { return };
        queue.renewed = None;
        let known = queue
            .last_put
            .take()
            .filter(|k| k.generation == generation || mutants::on(Mutant::MemoryOverGenerations));
        let batch = form_batch(&mut queue.waiting);
        if batch.ops.len() > 1 {
            self.out.counts.combined += batch.ops.len() as u64 - 1;
        }
        let known = known.map(|known| known.row).or_else(|| self.expired_in_cache(&batch));
        match (known, batch.ops.first().is_some_and(Queued::is_blind)) {
            (Some(known), _) => self.apply(id, batch, Some(known), Origin::LastPut),
            (None, true) => self.apply(id, batch, None, Origin::Blind),
            (None, false) => self.start_base(id, batch),
        }
    }

    /// Fails operations that are past their deadline, or have had no quorum for the grace period.
    pub(super) fn expire_queue(&mut self, id: Id) {
        let (now, grace) = (self.now, self.tuning.quorum_grace);
        let Some(queue) = self.queues.get(id) else { return };
        let partition = queue.partition;
        let late = |op: &&Queued| {
            self.is_late(partition, op.deadline) || now >= op.since + grace && !self.has_quorum(partition)
        };
        // In order of arrival, so the late ones come first.
        let count = queue.waiting.iter().take_while(late).count();
        let Some(queue) = self.queues.get_mut(id).filter(|_| count > 0) else { return };
        let expired: Vec<Queued> = queue.waiting.drain(..count).collect();
        let error = self.no_quorum(partition);
        for op in expired {
            self.finish_op(op, Err(error.clone()));
        }
    }

    /// Restarts a batch from its base read, as soon as the partition is ready.
    pub(super) fn resume(&mut self, id: Id, batch: Batch) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        queue.phase = Phase::Waiting { batch: Some(Box::new(batch)) };
        self.advance(id);
    }

    pub(super) fn wait(&mut self, id: Id, batch: Option<Batch>) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        queue.phase = Phase::Waiting { batch: batch.map(Box::new) };
        queue.round += 1;
        let (round, partition) = (queue.round, queue.partition);
        let delay = self.tuning.quorum_grace.min(self.tuning.replica_timeout);
        self.timers.set(self.now + delay, Timer::KeyQueue(id, round));
        self.wait_for_partition(partition, id);
    }

    pub(super) fn set_queue_timer(&mut self, id: Id, delay: Duration) {
        if let Some(queue) = self.queues.get(id) {
            self.timers.set(self.now + delay, Timer::KeyQueue(id, queue.round));
        }
    }

    pub(super) fn queue_timer(&mut self, id: Id, round: u32) {
        let Some(queue) = self.queues.get(id).filter(|queue| queue.round == round) else { return };
        match &queue.phase {
            Phase::Idle | Phase::Moving(_) => {}
            Phase::Waiting { .. } => self.advance(id),
            Phase::Base(_) => self.base_timer(id),
            Phase::Put(_) => self.put_timer(id),
        }
    }

    /// Whether the key queue is still in this round.
    pub(super) fn awaits(&self, id: Id, round: u32) -> bool {
        self.queues.get(id).is_some_and(|queue| queue.round == round && !matches!(queue.phase, Phase::Idle))
    }

    pub(super) fn queue_answer(&mut self, id: Id, worker: WorkerIx, answer: Answer) {
        let Some(queue) = self.queues.get(id) else { return };
        match &queue.phase {
            Phase::Base(_) => self.base_answer(id, worker, answer),
            Phase::Put(_) => self.put_answer(id, worker, answer),
            Phase::Idle | Phase::Waiting { .. } | Phase::Moving(_) => {}
        }
    }

    pub(super) fn finish_ok(&mut self, batch: Batch, written: Written) {
        if let Some(partition) = batch.ops.first().and_then(|op| self.partition_mut(op.key.partition())) {
            partition.outbid = 0;
        }
        let each = std::iter::repeat_n(written, batch.ops.len());
        for (op, written) in batch.ops.into_iter().zip(each) {
            self.finish_op(op, Ok(written));
        }
    }

    pub(super) fn finish_err(&mut self, batch: Batch, error: OpError) {
        for op in batch.ops {
            self.finish_op(op, Err(error.clone()));
        }
    }

    /// Fails all operations of a batch with `error`. After an uncertain outcome it also reports the key for repair,
    /// since the replicas may differ now or later.
    pub(super) fn fail_batch(&mut self, id: Id, batch: Batch, error: OpError) {
        if error == OpError::Uncertain
            && let Some(queue) = self.queues.get(id)
        {
            let key = queue.key.clone();
            for worker in self.replicas(queue.partition) {
                self.missed(worker, &key);
                self.lacks(worker, key.partition(), || Missed::Unrepaired(key.partition()));
            }
        }
        self.finish_err(batch, error);
    }

    pub(super) fn finish_op(&mut self, op: Queued, outcome: Result<Written, OpError>) {
        let outcome = outcome.and_then(|mut written| {
            if let Some(version) = op.version {
                (written.ballot, written.clock) = version;
            }
            op.error.map_or(Ok(written), Err)
        });
        let completion = match op.item {
            Item::Write { update, blind, .. } => {
                Completion::Write { update, outcome, blind, since: op.since }
            }
            Item::Confirm { op: read, seen } => {
                let result = match outcome {
                    Ok(written) => Ok(found(seen, &written)),
                    Err(error @ (OpError::Busy(_) | OpError::Damaged | OpError::Abstained)) => Err(error),
                    Err(_) => Err(OpError::ReadUnavailable),
                };
                Completion::Read { done: read.done, result, whole: read.whole, since: op.since }
            }
            Item::Rewrite(done) => Completion::Rewrite { done, result: outcome.map(|_| ()) },
        };
        self.out.completions.push(completion);
    }
}

/// Makes the answer for a read that shared a put: the row that it saw, under the ballot and clock in `written`.
fn found(seen: Option<Box<Row>>, written: &Written) -> Option<Found> {
    let row = Row { ballot: written.ballot, clock: written.clock.clone(), ..*seen? };
    let source = written.synchronous.first()?.clone();
    Some(Found { row: Arc::new(row), source })
}

/// Takes the waiting operations that share the next put, up to the limit.
fn form_batch(queue: &mut VecDeque<Queued>) -> Batch {
    let going = queue.len().min(COMBINE_LEN_MAX);
    // Usually all of them go, and the buffer is reused.
    let all = going == queue.len();
    let ops = if all { Vec::from(std::mem::take(queue)) } else { queue.drain(..going).collect() };
    Batch {
        ops,
        sent: SmallVec::new(),
        abandoned: SmallVec::new(),
        touched: false,
        expires: false,
        adopts: false,
        moved: None,
        opened: None,
        open: None,
    }
}
