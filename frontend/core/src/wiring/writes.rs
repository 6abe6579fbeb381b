//! The way of a write: from its key's queue through a base read and a transfer to its put.
//!
//! Suppose that this frontend owns the partition of the idle key `k`. A conditional write A arrives, and then the writes
//! B and C. A needs the key's present version, its *base*:
//!
//! ```text
//! event                      functions                               effect
//! A arrives                  enqueue, advance, follow_batch          the batch [A] asks the replicas for its base
//! B and C arrive             enqueue                                 they wait, because the queue is busy
//! a quorum shows the base    follow_queue, base_found, apply,        A makes a version of the base, which is put
//!                            start_put
//! a quorum has stored it     follow_queue, put_stored                A is answered
//!                            advance, apply, start_put               the batch [B, C] shares one put. Its base is A's
//!                                                                    version, so nothing is read
//! a quorum has stored that   follow_queue, put_stored, advance       B and C are answered, and the queue is removed
//! ```
//!
//! Now suppose that the replicas refuse A's put, because they have promised a higher term. One of them may have stored
//! it before, so A can neither fail nor simply run again. `put_abandoned` has the partition taken over again, and the
//! batch sleeps in `wait`. Then it starts over from its base read, which shows whether the put has happened.
//!
//! A large value adds a transfer before `apply` or before the put: `await_shell` begins it, and [`Core::moved`] goes on.
//!
//! So two functions connect the parts. `follow_batch` carries out a batch's [`Next`], and `follow_queue` carries out the
//! [`QueueStep`] of a base read or a put.

use std::sync::Arc;

use tercet_common::{Content, PartitionId, Row};

use super::Core;
use crate::arena::Id;
use crate::base::Base;
use crate::batch::{Batch, Next, Origin};
use crate::calls::Target;
use crate::key_queue::{Item, KeyQueue, Outcome, Phase, QueueStep, Queued};
use crate::op::{OpError, Written};
use crate::partition::Action::Retake;
use crate::put::Put;
use crate::rare::Branch;
use crate::reach::Reach;
use crate::timer::Timer;
use crate::transfer::{Moving, TransferJob};
use crate::{Moved, Outbox, TransferId};

impl Core {
    /// Continues after a transfer has ended.
    pub fn moved(&mut self, TransferId { queue: id, round }: TransferId, moved: Moved) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let reach = reach!(self, queue.key().partition());
        let ended = queue.end_transfer(round, moved, reach, &mut self.cache, &mut self.opened);
        let Some((batch, next)) = ended else { return };
        self.follow_batch(id, batch, next);
    }

    pub(crate) fn enqueue(&mut self, op: Queued) {
        if let Some(op) = self.pins.park(op, &mut self.out) {
            self.enqueue_past_pin(op);
        }
    }

    pub(super) fn enqueue_past_pin(&mut self, op: Queued) {
        if let Some(id) = self.queues.push(op) {
            self.advance(id, None);
        }
    }

    /// Starts a key queue's next step, unless one is running. A `restarted` batch goes first, from its base read.
    pub(super) fn advance(&mut self, id: Id, restarted: Option<Box<Batch>>) {
        let Some(queue) = self.queues.get_mut(id).filter(|queue| !queue.is_busy()) else {
            return debug_assert!(restarted.is_none(), "a batch starts over only in its own, idle queue");
        };
        let partition = queue.key().partition();
        if let Some(partition) = self.partitions.get_mut(partition) {
            partition.stop_waiting(id);
        }
        let batch = queue.wake(restarted, reach!(self, partition), &mut self.out);
        let stamp = self.partitions[partition].open();
        if let Some(reads) = stamp.and_then(|stamp| queue.read_last_put(stamp, self.expiry)) {
            reads.for_each(|read| self.prove_read(read));
            self.out.read_index_due = true;
        }
        if batch.is_none() && self.queues.remove_if_empty(id) {
            if let Some(partition) = self.partitions.get_mut(partition) {
                partition.leave_unwanted();
            }
            return;
        }
        let Some(stamp) = stamp.filter(|_| self.is_reachable(partition)) else { return self.wait(id, batch) };
        if let Some(batch) = batch {
            return self.follow_batch(id, *batch, Next::ReadBase);
        }
        let queue = &mut self.queues[id];
        let (batch, last_put) = queue.next_batch(stamp.generation, &mut self.out.counts);
        let next = batch.start(last_put.or_else(|| self.expired_in_cache(&batch)));
        self.follow_batch(id, batch, next);
    }

    /// The cached version of the key, if it has expired and the batch begins with a read. Its tombstone needs no base
    /// read.
    fn expired_in_cache(&mut self, batch: &Batch) -> Option<Row> {
        let is_read =
            |op: &&Queued| matches!(op.item, Item::Confirm { .. }) && !self.pins.contains_key(&op.key);
        let key = &batch.ops().first().filter(is_read)?.key;
        self.cached(key)?.filter(|row| self.expiry.has_expired(row)).map(Arc::unwrap_or_clone)
    }

    /// Puts a key queue to sleep until its partition takes puts and has a quorum in reach.
    fn wait(&mut self, id: Id, batch: Option<Box<Batch>>) {
        let queue = &mut self.queues[id];
        let (partition, round) = (queue.key().partition(), queue.enter(Phase::Waiting(batch)));
        self.clock.set(self.tuning.quorum_grace.min(self.tuning.replica_timeout), Timer::KeyQueue(id, round));
        self.on_partition(partition, |partition, workers, _| partition.wait(id, workers));
    }

    /// Takes a batch to its next step. If the batch ends there, the queue goes on with the next one.
    fn follow_batch(&mut self, id: Id, mut batch: Batch, next: Next) {
        let queue = &mut self.queues[id];
        let at = queue.key().partition();
        let partition = &self.partitions[at];
        match next {
            Next::Restart => return self.advance(id, Some(batch.into())),
            Next::ReadBase => {
                let Some(stamp) = partition.open() else { return self.wait(id, Some(batch.into())) };
                let (base, step) = Base::begin(batch, stamp, reach!(self, at));
                queue.enter(Phase::Base(base));
                return self.follow_queue(id, step);
            }
            Next::Apply(base, origin) => return self.apply(id, batch, base, origin),
            Next::Put(row) => return self.start_put(id, batch, row),
            Next::PutAgain(row, outdated) => {
                let Some(promise) = partition.ownership.promise() else {
                    return self.wait(id, Some(batch.into()));
                };
                let row =
                    batch.restamp(row, partition.ownership.version(promise, self.sequence.next()), outdated);
                return self.start_put(id, batch, row);
            }
            Next::Answer(ballot, clock, holder) => {
                if let Some(partition) = self.partitions.get_mut(at) {
                    partition.ownership.succeeded();
                }
                let synchronous = vec![self.workers.name(holder)];
                batch.succeed(Written { ballot, clock, synchronous, asynchronous: None }, &mut self.out);
            }
            Next::Fail(error) => batch.fail(error, &partition.group, &mut self.out),
            Next::FailSent => queue.put_back(batch.fail_sent(&partition.group, &mut self.out)),
        }
        self.advance(id, None);
    }

    /// Runs the batch's operations over the base, once the bytes that they need are at hand.
    fn apply(&mut self, id: Id, mut batch: Batch, base: Option<Row>, origin: Origin) {
        if let Some(row) = &base
            && let Some(job) = batch.download(row, self.expiry, &mut self.opened)
        {
            return self.await_shell(id, batch, row.clone(), job, Some(origin));
        }
        let queue = &mut self.queues[id];
        let (key, ownership) = (queue.key(), &self.partitions[queue.key().partition()].ownership);
        let Some(promise) = ownership.promise() else { return self.wait(id, Some(batch.into())) };
        let is_expired =
            base.as_ref().is_some_and(|row| batch.meet_expiry(key, row, self.expiry, &mut self.expired));
        let open = batch.open_base(base.as_ref(), &mut self.opened);
        if let Some(next) =
            batch.screen_seals(base.as_ref(), origin, promise, &self.pins, &mut self.opened, &mut self.out)
        {
            return self.follow_batch(id, batch, next);
        }
        let make_row = |content| {
            let (ballot, clock) = ownership.version(promise, self.sequence.next());
            Row { key: key.clone(), ballot, clock, content, checksum: None }
        };
        let wall = self.expiry.time_for(key);
        let (next, rest) = batch.run(base.as_ref(), open.as_deref(), origin, wall, &self.tuning, make_row);
        queue.put_back(rest);
        if let Some(Next::Put(row)) = next {
            queue.replaces(base.filter(|_| !is_expired && !batch.is_replay()));
            return self.start_put(id, batch, row);
        }
        let counts = &mut self.out.counts;
        let next =
            next.unwrap_or_else(|| batch.confirm(queue.key(), base, origin, is_expired, promise, counts));
        self.follow_batch(id, batch, next);
    }

    /// Gives the shell a job, and makes the key queue wait for [`Self::moved`]. After that, `row` is put, or with
    /// `apply` is the batch's base.
    fn await_shell(&mut self, id: Id, batch: Batch, row: Row, job: TransferJob, apply: Option<Origin>) {
        let queue = &mut self.queues[id];
        let partition = &self.partitions[queue.key().partition()];
        let Some(stamp) = partition.owned() else { return self.wait(id, Some(batch.into())) };
        let is_essential = batch.is_essential();
        let round = queue.enter(Phase::Moving(Box::new(Moving::new(batch, row, &job, apply, stamp))));
        let id = TransferId { queue: id, round };
        job.start(id, queue.key().clone(), &partition.group, is_essential, &mut self.out);
    }

    fn start_put(&mut self, id: Id, mut batch: Batch, mut row: Row) {
        if let Some(job) = batch.prepare_row(&mut row, &self.tuning, &mut self.sequence, &self.opened) {
            return self.await_shell(id, batch, row, job, None);
        }
        assert!(row.ballot.term.incarnation == self.me, "a frontend puts only under its own terms");
        let queue = &mut self.queues[id];
        let partition = queue.key().partition();
        self.reads.put_began(queue.key());
        if let Some(partition) = self.partitions.get_mut(partition) {
            partition.put_began();
        }
        let (put, step) = Put::begin(batch, row.with_checksum(), reach!(self, partition));
        queue.enter(Phase::Put(put));
        self.follow_queue(id, step);
    }

    /// Gives an event to a key queue, if it still exists, and carries its decisions out.
    pub(super) fn on_queue(
        &mut self,
        id: Id,
        event: impl FnOnce(&mut KeyQueue, &Reach, &mut Outbox) -> QueueStep,
    ) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let reach = reach!(self, queue.key().partition());
        let step = event(queue, reach, &mut self.out);
        self.follow_queue(id, step);
    }

    fn follow_queue(&mut self, id: Id, QueueStep { saw, send, timer, outcome }: QueueStep) {
        let queue = &self.queues[id];
        let (at, round) = (queue.key().partition(), queue.round());
        if let (Some(promise), Some(partition)) = (saw, self.partitions.get_mut(at)) {
            partition.ownership.saw(promise);
        }
        for worker in send {
            if let Some((request, priority)) = self.queues[id].request(worker) {
                self.call(worker, Target::KeyQueue(id, round), request, priority);
            }
        }
        if let Some(delay) = timer {
            self.clock.set(delay, Timer::KeyQueue(id, round));
        }
        let Some(outcome) = outcome else { return };
        let queue = &mut self.queues[id];
        match (queue.leave(), outcome) {
            (Phase::Base(base), Outcome::Done) => self.base_found(id, *base),
            (Phase::Base(base), Outcome::Damaged) => {
                let (batch, next) =
                    base.quarantine(queue.key(), &self.opened.pager, &mut self.sequence, &mut self.out);
                self.follow_batch(id, batch, next);
            }
            (Phase::Base(base), outcome) => {
                self.follow_partition(at, outcome.fence().map(Retake));
                let next =
                    if let Outcome::Failed(error) = outcome { Next::Fail(error) } else { Next::Restart };
                self.follow_batch(id, base.into_batch(), next);
            }
            (Phase::Put(put), outcome) => {
                self.out.filters_changed |= self.filters.put_ended(queue.key());
                // A batch that starts over keeps its turn.
                let has_ended = matches!(outcome, Outcome::Done | Outcome::Failed(_));
                match outcome {
                    Outcome::Done => self.put_stored(id, at, put),
                    outcome => self.put_abandoned(id, at, *put, outcome),
                }
                let step =
                    self.partitions.get_mut(at).and_then(|p| p.put_ended(&mut self.sequence, &self.workers));
                self.follow_partition(at, step);
                if has_ended {
                    self.advance(id, None);
                }
            }
            (Phase::Idle | Phase::Waiting(_) | Phase::Moving(_), _) => {
                unreachable!("only base reads and puts have outcomes")
            }
        }
    }

    /// Passes the base that a quorum has shown to the owner cache, the Bloom filter and the batch.
    fn base_found(&mut self, id: Id, base: Base) {
        let at = self.queues[id].key().partition();
        let found = base.found(&self.partitions[at].group);
        let (key, row, holders) = found.expect("a base is found for some operation, and by some answer");
        for (worker, request) in base.clock_conflicts() {
            self.out.counts.clock_conflicts += 1;
            self.call_each(&[worker], Target::Repair(at), request);
        }
        let (is_chosen, is_pinned) = (holders.is_some(), self.pins.contains_key(key));
        // The next transaction need not read it again. Get-for-write has made the holders promise.
        if let Some(holders) = holders.filter(|_| is_pinned) {
            self.cache.keep(key, self.partitions[at].generation(), row, holders);
        }
        // Only transactions take their bases from the Bloom filter, so other writes to a deleted key ask for no rebuild.
        if row.is_none() || is_pinned {
            self.note_read(key, row);
        }
        let partition = self.partitions.get_mut(at).expect("only a served partition is owned");
        let (batch, next) = base.conclude(is_chosen, &mut partition.ownership, &mut self.out);
        self.follow_batch(id, batch, next);
    }

    /// Acknowledges a put that a quorum has stored, and tells the parts that remember versions.
    fn put_stored(&mut self, id: Id, at: PartitionId, put: Box<Put>) {
        let partition = self.partitions.get_mut(at).expect("only a served partition is owned");
        let now = self.clock.now();
        let stored = put.acknowledge(&partition.group, &mut self.workers, now, &mut self.out);
        let row = &stored.row;
        partition.in_doubt.acknowledged(&row.key);
        partition.ownership.succeeded();
        self.expired.note_put(&row.key);
        if matches!(row.content, Content::Tombstone) {
            self.filters.key_deleted(&row.key, now);
        }
        self.out.counts.expiring += u64::from(self.cache.is_new_expiry(row, self.expiry));
        let stamp = partition.owned().filter(|stamp| stamp.promise == row.ballot.promise());
        let Some(stamp) = stamp else { return self.cache.forget(&row.key) };
        self.cache.keep_put(&stored, stamp.generation, &self.tuning);
        self.opened.note_put(row, stored.open);
        self.queues[id].remember(stamp.generation, stored.row, stored.holders);
    }

    /// Fails the batch of an unacknowledged put, or starts it over. If a failed put may still land, the partition gets
    /// a new term before anything else is read or written.
    fn put_abandoned(&mut self, id: Id, at: PartitionId, put: Put, outcome: Outcome) {
        let (key, promise) = (&put.row().key, put.row().ballot.promise());
        // No read has used the cached version meanwhile, because the key was busy.
        self.cache.forget(key);
        if let Some(partition) = self.partitions.get_mut(at).filter(|_| put.may_be_stored()) {
            partition.put_abandoned(key);
        }
        let is_uncertain = outcome == Outcome::Failed(OpError::Uncertain);
        if is_uncertain {
            put.batch().announce(key, false, &mut self.out.side_effects);
        }
        Branch::PutCutOffByEpoch.reached_if(outcome == Outcome::CutOff);
        self.follow_partition(at, outcome.fence().or(is_uncertain.then_some(promise)).map(Retake));
        match outcome {
            Outcome::Failed(error) => put.abandon().fail(error, &self.partitions[at].group, &mut self.out),
            _ => self.advance(id, Some(put.abandon().into())),
        }
    }
}
