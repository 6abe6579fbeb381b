//! Applies a batch of operations to its base, and drives the resulting put to its outcome.
//!
//! The row goes to all replicas, and is acknowledged once a quorum has stored it. Lost and temporarily refused
//! requests are sent again under the same ballot. If a higher term or epoch rules out a quorum, the batch starts
//! over after a take-over. A put that fails although some replica may hold it is uncertain.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{
    Ballot, Content, Key, PartitionId, Refusal, ReplicaReply, ReplicaRequest, Row, VectorClock,
};
use tercet_ring::quorum::QuorumTracker;

use super::arena::Id;
use super::collection_cache::is_collection;
use super::key_queue::{Batch, Item, LastPut, Origin, Phase, Queued};
use super::partition::Partition;
use super::{Answer, COMBINE_BYTES_MAX, Core, Priority, Replicas, Target, WorkerIx};
use crate::op::{Busy, Change, OpError, Written};

/// A put in flight: the row, the batch of operations that waits for it, and its state at each replica.
pub(super) struct Put {
    pub(super) batch: Batch,
    /// The version that is being put. Its ballot is this frontend's, of the partition's present epoch, and the last
    /// of `batch.sent`.
    pub(super) row: Row,
    pub(super) replicas: SmallVec<[(WorkerIx, Delivery); 3]>,
    pub(super) tracker: QuorumTracker,
    /// Whether some replica may hold the row although it has not acknowledged it.
    pub(super) touched: bool,
    /// Whether all refusals so far were `Busy`; `None` before the first.
    pub(super) only_busy: Option<bool>,
    pub(super) attempts: u32,
    pub(super) timer_set: bool,
    pub(super) began: Duration,
    /// The replica whose request was marked as deferred, so that its link may delay it for batching.
    deferred: Option<WorkerIx>,
}

/// How far the put has come at one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Delivery {
    Pending,
    Stored,
    /// The replica may lack the put, which is to be sent again under the same ballot.
    Again,
    /// The replica has refused the put because it knows a higher term or epoch.
    Deposed,
    /// The replica has refused the put for good, because the row is invalid or its hash collides with another key's.
    Never,
}

impl Put {
    /// Whether some replica holds this put or an earlier one of its batch, or may still come to hold it.
    pub(super) fn may_be_stored(&self) -> bool {
        // A refusal covers only one copy of the message. A duplicate may have arrived before the
        // higher promise.
        let stored = |d: Delivery| matches!(d, Delivery::Stored | Delivery::Pending | Delivery::Deposed);
        if mutants::on(Mutant::UnansweredAsRefused) {
            return false;
        }
        self.touched || self.batch.touched || self.replicas.iter().any(|(_, d)| stored(*d))
    }
}

/// The result of running a batch's operations.
enum Applied {
    /// The operations have changed the key, and this is the version that the last write has made.
    Changed(Row),
    Unchanged,
    /// A blind write failed, so the operations after it need the real base.
    NeedsBase,
}

impl Core {
    /// Puts the content of an earlier put of the same batch again, under a fresh ballot.
    pub(super) fn put_again(&mut self, id: Id, mut batch: Batch, row: Row) {
        let Some((ballot, clock)) = self.next_version(id) else {
            return self.wait(id, Some(batch));
        };
        // This includes the ballots of attempts that no replica holds.
        let sent = batch.sent.clone();
        batch.restamp(ballot, &clock, |version| sent.contains(&version));
        self.start_put(id, batch, Row { ballot, clock, ..row });
    }

    /// The ballot and clock of the key queue's next put; `None` while the partition is not owned.
    pub(super) fn next_version(&mut self, id: Id) -> Option<(Ballot, VectorClock)> {
        let partition = self.queues.get(id)?.partition;
        let promise = self.partition(partition)?.promise()?;
        let seq = self.next_seq();
        let clock = self.partition(partition)?.put_clock(self.me, seq);
        Some((promise.ballot(seq), clock))
    }

    /// Runs the batch's operations over the base, one after the other, and puts what comes out.
    pub(super) fn apply(&mut self, id: Id, batch: Batch, base: Option<Row>, origin: Origin) {
        let ready = match &base {
            Some(row) => self.fetch_base(id, batch, row, origin),
            None => Some(batch),
        };
        let Some(mut batch) = ready else { return };
        let Some(queue) = self.queues.get(id) else { return };
        let (key, partition) = (queue.key.clone(), queue.partition);
        if self.partition(partition).is_none_or(|p| p.promise().is_none()) {
            return self.wait(id, Some(batch));
        }
        let expired = self.is_base_expired(&batch, base.as_ref());
        if let Some(at) = base.as_ref().and_then(|row| row.content.expires_at()).filter(|_| expired) {
            self.expired.note(&key, at);
            batch.expires |= !self.expired.is_announced(&key);
        }
        let opened = batch.opened.take();
        let open = base.as_ref().and_then(|row| {
            opened
                .filter(|opened| opened.ballot == row.ballot)
                .or_else(|| self.opened.show(row, batch.looks_at_bytes()))
        });
        let mut must_put = batch.touched;
        if batch.ops.iter().any(Queued::is_seal) {
            if !matches!(origin, Origin::Replicas { .. }) {
                return self.start_base(id, batch);
            }
            if !base.as_ref().is_some_and(is_collection) {
                // A flushed value would otherwise pin its pages until it is evicted.
                self.opened.forget(&key);
            }
            let is_sealed = self.is_sealed(&key, origin);
            if !is_sealed && self.pins.contains_key(&key) {
                for seal in batch.ops.extract_if(.., |op| op.is_seal()) {
                    self.finish_op(seal, Err(OpError::Busy(Busy::Key)));
                }
                return if batch.ops.is_empty() {
                    self.advance(id)
                } else {
                    self.apply(id, batch, base, origin)
                };
            }
            must_put |= !is_sealed;
        }
        let shown = open.as_deref().or(base.as_ref());
        match self.run_operations(id, &key, &mut batch, shown, origin) {
            Applied::Changed(row) => {
                batch.open = row.content.open().cloned();
                if let Some(queue) = self.queues.get_mut(id) {
                    let is_alive = !expired && !batch.ops.iter().all(Queued::is_replay);
                    queue.renewed =
                        base.filter(|base| is_alive && base.content.expires_at().is_some()).map(Arc::new);
                }
                self.start_put(id, batch, row);
            }
            Applied::Unchanged => {
                batch.open = open.and_then(|row| row.content.open().cloned());
                // Put even if the quorum has no row: a tombstone supersedes the minority's version.
                must_put |= batch.ops.iter().any(|op| matches!(op.item, Item::Rewrite(_)));
                self.confirm_base(id, key, batch, base, origin, must_put);
            }
            Applied::NeedsBase => self.start_base(id, batch),
        }
    }

    /// Whether the batch must treat its base as expired. That is never so if it only replays transactions, since
    /// those judge expiry themselves.
    fn is_base_expired(&self, batch: &Batch, base: Option<&Row>) -> bool {
        !batch.ops.iter().all(Queued::is_replay) && base.is_some_and(|row| self.has_expired(row))
    }

    /// Runs the batch's operations in order. The first sees `shown`, the base, and each later one sees the result of
    /// those before. Operations beyond the work limit go back to the key's queue.
    fn run_operations(
        &mut self,
        id: Id,
        key: &Key,
        batch: &mut Batch,
        shown: Option<&Row>,
        origin: Origin,
    ) -> Applied {
        let wall = self.wall_of(key);
        let mut next: Option<Row> = None;
        let mut bytes = 0;
        let mut applied = 0;
        for op in &mut batch.ops {
            if bytes > COMBINE_BYTES_MAX && batch.abandoned.is_empty() {
                break;
            }
            applied += 1;
            op.error = None;
            let before = next.as_ref().or(shown);
            op.version = before.map(|row| (row.ballot, row.clock.clone()));
            let is_replay = op.is_replay();
            let counts = |content: &Content| content.is_live(wall) || is_replay && content.is_expired(wall);
            let live = before.filter(|row| counts(&row.content));
            match &mut op.item {
                Item::Confirm { seen, .. } => *seen = live.cloned().map(Box::new),
                Item::Rewrite(_) => {}
                Item::Write { update, blind, .. } => {
                    let mut change = update.apply(if *blind { None } else { live }, wall);
                    let made = match &mut change {
                        Change::Write(content) => content.settle(live.map(|row| &row.content)),
                        Change::Keep => None,
                    };
                    let refused = match &change {
                        Change::Write(content) if !is_replay => self.tuning.check(content).err(),
                        _ => None,
                    };
                    match change {
                        Change::Keep => {}
                        Change::Write(_) if refused.is_some() => op.error = refused,
                        Change::Write(content) => {
                            bytes += made.as_ref().map_or(content.data_len(), Vec::len);
                            // Store an already expired value as a tombstone, so that no slower
                            // clock can see it.
                            let over = !counts(&content) && !mutants::on(Mutant::ExpiryWithoutTombstone);
                            let content = if over { Content::Tombstone } else { content };
                            // Each write gets its own version although only the last is put, so
                            // that earlier ETags no longer match.
                            let Some((ballot, clock)) = self.next_version(id) else { break };
                            op.version = Some((ballot, clock.clone()));
                            next = Some(Row { key: key.clone(), ballot, clock, content, checksum: None });
                            op.sent = true;
                        }
                    }
                }
            }
            if origin == Origin::Blind && next.is_none() {
                return Applied::NeedsBase;
            }
        }
        if let Some(queue) = self.queues.get_mut(id) {
            // Operations beyond the work limit go back to the front of the queue.
            for op in batch.ops.drain(applied..).rev() {
                queue.waiting.push_front(op);
            }
        }
        next.map_or(Applied::Unchanged, Applied::Changed)
    }

    /// Answers a batch that has changed nothing, once its base is known to be chosen.
    fn confirm_base(
        &mut self,
        id: Id,
        key: Key,
        mut batch: Batch,
        base: Option<Row>,
        origin: Origin,
        must_put: bool,
    ) {
        let is_internal = batch.ops.iter().all(Queued::is_replay);
        let expired = self.is_base_expired(&batch, base.as_ref());
        match origin {
            // Nothing changed, and a quorum holds this very version: it is the answer, as for a
            // read (`docs/protocol/writes.md#puts`). Not after an earlier attempt that did change
            // something: only a put above that one keeps it from coming back.
            Origin::Replicas { chosen: true, ballot, holder }
                if !must_put && (!expired || mutants::on(Mutant::ExpiryWithoutTombstone)) =>
            {
                let clock = base.as_ref().map(|row| row.clock.clone()).unwrap_or_default();
                let synchronous = vec![self.name(holder)];
                let written = Written { ballot, clock, synchronous, asynchronous: None };
                self.finish_ok(batch, written);
                self.advance(id);
            }
            // Nothing changed, but the base is only this owner's last put, and the owner may have
            // been deposed. A transaction that loads a key gets its own read-index check later.
            Origin::LastPut if is_internal || mutants::on(Mutant::GetFromOwnerMemory) => {
                let (ballot, clock) = base.map(|row| (row.ballot, row.clock)).unwrap_or_default();
                let synchronous = vec![self.name(0)];
                self.finish_ok(batch, Written { ballot, clock, synchronous, asynchronous: None });
                self.advance(id);
            }
            Origin::LastPut | Origin::Blind if !expired => self.start_base(id, batch),
            // The put proves that the owner is not deposed.
            Origin::LastPut | Origin::Blind | Origin::Replicas { .. } => {
                self.out.counts.expired += u64::from(expired && batch.expires);
                self.out.counts.repairs_rewritten += u64::from(!expired);
                let promise = self.partition(key.partition()).and_then(Partition::promise);
                batch.adopts |= base.as_ref().is_some_and(|row| Some(row.ballot.promise()) != promise);
                let content = base.filter(|_| !expired).map_or(Content::Tombstone, |row| row.content);
                let Some((ballot, clock)) = self.next_version(id) else {
                    return self.wait(id, Some(batch));
                };
                batch.restamp(ballot, &clock, |_| true);
                self.start_put(id, batch, Row { key, ballot, clock, content, checksum: None });
            }
        }
    }

    pub(super) fn start_put(&mut self, id: Id, batch: Batch, row: Row) {
        let Ok((mut batch, row)) = self.apart(id, batch, row) else { return };
        let row = row.with_checksum();
        let Some(queue) = self.queues.get_mut(id) else { return };
        queue.round += 1;
        let (round, partition) = (queue.round, queue.partition);
        assert!(row.ballot.term.incarnation == self.me, "a frontend puts only under its own terms");
        assert!(batch.sent.last().is_none_or(|last| *last < row.ballot), "each put has a higher ballot");
        batch.sent.push(row.ballot);
        let Some(tracker) = self.partition(partition).map(|p| p.group.tracker()) else { return };
        let deferred = self.spare(partition);
        // A client's operation that shares the put lends it its class.
        let is_upkeep = batch.ops.iter().all(Queued::is_upkeep);
        let mut deliveries = SmallVec::new();
        for worker in self.replicas(partition) {
            let request = ReplicaRequest::Put { row: row.clone() };
            let priority = Priority { is_deferred: deferred == Some(worker), is_upkeep };
            let sent = self.call_with(worker, Target::KeyQueue(id, round), request, priority);
            deliveries.push((worker, if sent { Delivery::Pending } else { Delivery::Again }));
        }
        let put = Box::new(Put {
            batch,
            row,
            replicas: deliveries,
            tracker,
            touched: false,
            only_busy: None,
            attempts: 0,
            timer_set: false,
            began: self.now,
            deferred,
        });
        self.cacheable.remove(&put.row.key);
        self.put_began(partition);
        if let Some(queue) = self.queues.get_mut(id) {
            queue.phase = Phase::Put(put);
        }
        self.judge_put(id);
    }

    pub(super) fn put_answer(&mut self, id: Id, worker: WorkerIx, answer: Answer) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let partition = queue.partition;
        let Phase::Put(put) = &mut queue.phase else { return };
        let Some((_, delivery)) = put.replicas.iter_mut().find(|(w, _)| *w == worker) else { return };
        let mut saw = None;
        match answer {
            Answer::Reply(ReplicaReply::Stored) => {
                *delivery = Delivery::Stored;
                put.tracker.ack(worker);
            }
            Answer::Reply(ReplicaReply::Refused(refusal)) => {
                put.only_busy = Some(put.only_busy != Some(false) && refusal == Refusal::Busy);
                *delivery = match refusal {
                    Refusal::Busy
                    | Refusal::Unavailable
                    | Refusal::Damaged
                    | Refusal::NoBody
                    | Refusal::NoRoom => Delivery::Again,
                    Refusal::Promise { promised } => {
                        saw = Some(promised);
                        Delivery::Deposed
                    }
                    Refusal::Superseded { ballot } | Refusal::GcThreshold { gc_threshold: ballot } => {
                        saw = Some(ballot.promise());
                        Delivery::Deposed
                    }
                    Refusal::Epoch { .. } | Refusal::NotMember => Delivery::Deposed,
                    Refusal::KeyCollision | Refusal::Invalid => Delivery::Never,
                };
                if matches!(*delivery, Delivery::Deposed | Delivery::Never) {
                    put.tracker.fail(worker);
                }
            }
            Answer::Reply(_) | Answer::Lost => {
                put.touched = true;
                *delivery = Delivery::Again;
            }
        }
        if let (Some(promise), Some(p)) = (saw, self.partition_mut(partition)) {
            p.saw(promise);
        }
        self.judge_put(id);
    }

    /// Ends the put if its outcome is known, or schedules its next step.
    pub(super) fn judge_put(&mut self, id: Id) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let partition = queue.partition;
        let Phase::Put(put) = &mut queue.phase else { return };
        let has = |wanted: Delivery| put.replicas.iter().any(|(_, d)| *d == wanted);
        if put.tracker.reached() {
            self.end_put(id)
        } else if put.tracker.unreachable() {
            if has(Delivery::Deposed) {
                let Some(mut put) = self.abandon_put(id) else { return };
                put.batch.touched |= put.may_be_stored();
                self.retake(partition, put.row.ballot.promise());
                self.resume(id, put.batch);
                return self.put_ended(partition);
            }
            let error = if put.may_be_stored() { OpError::Uncertain } else { self.no_quorum(partition) };
            self.fail_put(id, error)
        } else if has(Delivery::Again) {
            self.watch_put(id);
        }
    }

    /// Sets the timer of a put that is not going smoothly. Most puts never need one.
    pub(super) fn watch_put(&mut self, id: Id) {
        if let Some(Phase::Put(put)) = self.queues.get_mut(id).map(|queue| &mut queue.phase)
            && !std::mem::replace(&mut put.timer_set, true)
        {
            let attempts = put.attempts;
            self.set_queue_timer(id, self.resend_delay(attempts));
        }
    }

    /// Resends the put, under the same ballot, to replicas that lack it.
    pub(super) fn put_timer(&mut self, id: Id) {
        let grace = self.tuning.quorum_grace;
        let Some(queue) = self.queues.get_mut(id) else { return };
        let (partition, round) = (queue.partition, queue.round);
        let Phase::Put(put) = &mut queue.phase else { return };
        put.timer_set = false;
        put.attempts += 1;
        let untouched = !put.may_be_stored();
        let (busy, began, deadline) = (put.only_busy == Some(true), put.began, put.batch.deadline());
        let hopeless = !self.has_quorum(partition);
        if untouched && self.is_late(partition, began + grace) && (busy || hopeless) {
            // No replica has the put or is likely to take it, so it certainly failed. Refusals
            // other than `Busy` are retried, since they may be brief, as during a ring change.
            let error = if hopeless { self.no_quorum(partition) } else { OpError::Busy(Busy::Workers) };
            return self.fail_put(id, error);
        }
        if self.is_late(partition, deadline) {
            let error = if untouched { self.no_quorum(partition) } else { OpError::Uncertain };
            return self.fail_put(id, error);
        }
        let Some(Phase::Put(put)) = self.queues.get_mut(id).map(|queue| &mut queue.phase) else { return };
        let again = put.replicas.iter().filter(|(_, d)| *d == Delivery::Again);
        let again: SmallVec<[_; 3]> =
            again.map(|(w, _)| (*w, ReplicaRequest::Put { row: put.row.clone() })).collect();
        let mut sent = SmallVec::<[WorkerIx; 3]>::new();
        for (worker, request) in again {
            if self.call(worker, Target::KeyQueue(id, round), request) {
                sent.push(worker);
            }
        }
        let Some(Phase::Put(put)) = self.queues.get_mut(id).map(|queue| &mut queue.phase) else { return };
        for (worker, delivery) in &mut put.replicas {
            if sent.contains(worker) {
                *delivery = Delivery::Pending;
            }
        }
        // Set the timer even if all calls are pending, to enforce the deadline.
        put.timer_set = true;
        let attempts = put.attempts;
        self.set_queue_timer(id, self.resend_delay(attempts));
        self.expire_queue(id);
    }

    fn take_put(&mut self, id: Id) -> Option<Box<Put>> {
        let queue = self.queues.get_mut(id)?;
        match std::mem::replace(&mut queue.phase, Phase::Idle) {
            Phase::Put(put) => {
                let partition = queue.partition;
                self.add_to_filter(partition, &put.row.key);
                Some(put)
            }
            other => {
                queue.phase = other;
                None
            }
        }
    }

    /// Removes an unacknowledged put from its key queue and drops the key from the owner cache. No
    /// read used that entry meanwhile, because the key was busy.
    pub(super) fn abandon_put(&mut self, id: Id) -> Option<Box<Put>> {
        let put = self.take_put(id)?;
        self.cache.forget(&put.row.key);
        if let Some(partition) = self.partition_mut(put.row.key.partition()).filter(|_| put.may_be_stored()) {
            partition.in_doubt.abandoned(&put.row.key, partition.highest_promise());
        }
        Some(put)
    }

    /// The put failed. If it may still land, the partition gets a new term before anything else is
    /// read or written.
    pub(super) fn fail_put(&mut self, id: Id, error: OpError) {
        let Some(put) = self.abandon_put(id) else { return };
        let Some(queue) = self.queues.get_mut(id) else { return };
        queue.last_put = None;
        let partition = queue.partition;
        if error == OpError::Uncertain {
            self.retake(partition, put.row.ballot.promise());
            if put.batch.expires || put.batch.adopts {
                self.out.side_effects.doubtful.push(put.row.key.clone());
            }
        }
        self.fail_batch(id, put.batch, error);
        self.put_ended(partition);
        self.advance(id);
    }

    /// The result to report for a put. In a joint epoch it lists the staying replicas first, and no
    /// more workers than there are copies.
    fn written(&self, partition: PartitionId, put: &Put) -> Written {
        let group = self.partition(partition).map(|p| &p.group);
        let stays = |w: WorkerIx| group.is_some_and(|g| g.stays(w));
        let in_state = |state: Delivery| {
            let of = |wanted: bool| {
                put.replicas.iter().filter(move |(w, d)| *d == state && stays(*w) == wanted).map(|(w, _)| *w)
            };
            of(true).chain(of(false))
        };
        let copies = group.map_or(0, |g| g.replicas.len());
        Written {
            ballot: put.row.ballot,
            clock: put.row.clock.clone(),
            synchronous: in_state(Delivery::Stored).take(copies).map(|w| self.name(w)).collect(),
            asynchronous: in_state(Delivery::Pending).next().map(|w| self.name(w)),
        }
    }

    /// Acknowledges a put that a quorum has stored.
    pub(super) fn end_put(&mut self, id: Id) {
        let Some(put) = self.take_put(id) else { return };
        let Some(partition) = self.queues.get(id).map(|queue| queue.partition) else { return };
        for (worker, _) in
            put.replicas.iter().filter(|(_, d)| matches!(d, Delivery::Again | Delivery::Deposed))
        {
            self.missed(*worker, &put.row.key);
        }
        if let Some((late, _)) =
            put.replicas.iter().find(|(w, d)| *d == Delivery::Pending && put.deferred != Some(*w))
        {
            self.straggler.late(*late, self.now);
        }
        let now = self.now;
        if let Some(partition) = self.partition_mut(partition) {
            partition.in_doubt.acknowledged(&put.row.key);
            if matches!(put.row.content, Content::Tombstone) {
                partition.filter.key_deleted(&put.row.key, now);
            }
        }
        let written = self.written(partition, &put);
        let generation = self.partition(partition).filter(|p| p.promise() == Some(put.row.ballot.promise()));
        let generation = generation.map(Partition::generation);
        let open = put.batch.open.clone();
        let whole = put.batch.with_bytes(&put.row).filter(|row| self.is_cached_whole(row));
        if put.row.content.expires_at().is_some() && !self.cache.has_pending_expiry(&put.row.key, self.wall) {
            self.out.counts.expiring += 1;
        }
        if matches!(put.row.content, Content::Tombstone) {
            self.out.tombstones.push(put.row.key.clone());
        }
        self.expired.note_put(&put.row.key);
        if put.batch.expires {
            self.out.side_effects.expired.push(put.row.key.clone());
        } else if put.batch.adopts {
            self.out.side_effects.doubtful.push(put.row.key.clone());
        }
        self.finish_ok(put.batch, written);
        let holders = put.replicas.iter().filter(|(_, d)| *d == Delivery::Stored).map(|(w, _)| *w);
        let holders: Replicas = holders.collect();
        match generation {
            Some(generation) => {
                let cached = whole.as_ref().unwrap_or(&put.row);
                self.cache.keep(&put.row.key, generation, Some(cached), Replicas::from_slice(&holders));
                match open {
                    Some(open) if is_collection(&put.row) => drop(self.opened.keep(&put.row, open)),
                    // Only the expiry changed, so what is decoded still has this body.
                    None if put.row.content.body().is_some() && is_collection(&put.row) => {}
                    _ => self.opened.forget(&put.row.key),
                }
            }
            None => self.cache.forget(&put.row.key),
        }
        if let (Some(queue), Some(generation)) = (self.queues.get_mut(id), generation) {
            queue.last_put = Some(LastPut { generation, row: put.row, holders });
        }
        self.put_ended(partition);
        self.advance(id);
    }
}
