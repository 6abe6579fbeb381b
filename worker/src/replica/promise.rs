//! Handles the requests that raise a promise: prepare, get-for-write, and the first read in a new epoch.
//!
//! A promise binds as soon as its request arrives. The request then waits in its partition until the promise is durable
//! and all writes accepted earlier have ended. A prepare also waits for other frontends' read leases. The driver
//! persists the waiting promises in batches, through [`Replica::next_promises`] and [`Replica::on_promises`].

use tercet_common::message::{LeaseRequest, Promises};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Epoch, Key, PartitionId, Promise, Refusal, ReplicaReply};

use super::barrier::Mark;
use super::partition::{Continuation, Partition, PromiseWaiter};
use super::read::ReadRequest;
use super::{Replica, RowId, Ticket, fence};
use crate::store::StoreError;

/// The partitions whose promises are awaited and have yet to be made durable.
///
/// Invariant: a partition is queued at most once, and at most one batch is being written.
#[derive(Default)]
pub(super) struct PromiseQueue {
    unkept: Vec<PartitionId>,
    /// The batch that is being written, or nothing.
    keeping: Vec<(PartitionId, Promise)>,
}

impl PromiseQueue {
    pub(super) fn is_idle(&self) -> bool {
        self.keeping.is_empty()
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_idle() && !self.unkept.is_empty()
    }

    /// Begins a batch of up to `most` promises. Those for which a read waits go first, since a client waits for that.
    /// The others go in the order of their arrival.
    fn begin(&mut self, partitions: &[Partition], most: usize) -> Option<Vec<(PartitionId, Promise)>> {
        let is_read = |waiter: &PromiseWaiter| matches!(waiter.then, Continuation::Read { .. });
        self.unkept.sort_by_cached_key(|id| !partitions[id.index()].waiting.iter().any(is_read));
        let mut unkept = std::mem::take(&mut self.unkept).into_iter();
        let due =
            unkept.by_ref().filter(|id| partitions[id.index()].promise > partitions[id.index()].durable);
        self.keeping = due.take(most).map(|id| (id, partitions[id.index()].promise)).collect();
        self.keeping.sort_unstable();
        self.unkept = unkept.collect();
        (!self.is_idle()).then(|| self.keeping.clone())
    }
}

impl Replica {
    pub(super) fn prepare(
        &mut self,
        ticket: Ticket,
        partition: PartitionId,
        promise: Promise,
    ) -> Result<(), Refusal> {
        self.partitions[partition.index()].check_promise(promise)?;
        self.await_promise(ticket, partition, promise, Continuation::AnswerPrepared)
    }

    pub(super) fn get_for_write(
        &mut self,
        ticket: Ticket,
        row_id: RowId,
        promise: Promise,
        key: Key,
    ) -> Result<(), Refusal> {
        if mutants::on(Mutant::BaseWithoutPromise) {
            return self.get(ticket, row_id, promise.epoch, key, false);
        }
        self.partition(row_id).check_promise(promise)?;
        let wanted = ReadRequest { epoch: promise.epoch, key, digest: false };
        self.await_promise(ticket, row_id.partition, promise, Continuation::Read { row_id, wanted })
    }

    pub(super) fn get(
        &mut self,
        ticket: Ticket,
        row_id: RowId,
        epoch: Epoch,
        key: Key,
        digest: bool,
    ) -> Result<(), Refusal> {
        let wanted = ReadRequest { epoch, key, digest };
        // A new epoch is a fence. Before anything is answered in it, it must be durable and all
        // writes of older epochs must have ended.
        let fenced = mutants::on(Mutant::EpochWithoutFence);
        if fence(epoch) > self.partition(row_id).durable && !fenced {
            let then = Continuation::Read { row_id, wanted };
            return self.await_promise(ticket, row_id.partition, fence(epoch), then);
        }
        self.look_up(ticket, row_id, wanted);
        Ok(())
    }

    /// Raises the partition's promise to `need`, and queues the request to continue with `then` once the promise is
    /// durable and all writes accepted so far have ended. Refuses with `Busy` if too many requests wait.
    pub(super) fn await_promise(
        &mut self,
        ticket: Ticket,
        id: PartitionId,
        need: Promise,
        then: Continuation,
    ) -> Result<(), Refusal> {
        self.waiter_quota.check(&self.limits, 0)?;
        let behind = self.partition_mut(id).barrier.mark();
        self.wait(ticket, id, need, behind, then);
        Ok(())
    }

    pub(super) fn wait(
        &mut self,
        ticket: Ticket,
        id: PartitionId,
        need: Promise,
        behind: Mark,
        then: Continuation,
    ) {
        self.waiter_quota.add(0);
        let partition = &mut self.partitions[id.index()];
        partition.raise(need, &mut self.raised);
        partition.waiting.push(PromiseWaiter { ticket, need, behind, then });
        if partition.durable < need && !self.promises.unkept.contains(&id) {
            self.promises.unkept.push(id);
        }
        self.release(id);
    }

    /// Replies with the promises raised after `since`. That includes those not yet durable, because
    /// a put accepted under one may already be readable in the database.
    pub(super) fn tell_promises(&mut self, ticket: Ticket, since: u64, lease: Option<LeaseRequest>) {
        let lease = lease.map_or_default(|request| self.lease(request));
        let mut promises = Promises { since, upto: self.raised, raised: Vec::new(), lease };
        if since < self.raised {
            let partitions = PartitionId::all().zip(&self.partitions);
            let news = partitions.filter(|(_, partition)| partition.raised_at > since);
            promises.raised = news.map(|(id, partition)| (id, partition.promise)).collect();
        }
        self.answer(ticket, ReplicaReply::Promises(promises));
    }

    /// Answers the requests whose wait is over. Call it whenever a write or a lease ends, or a promise
    /// becomes durable.
    pub(super) fn release(&mut self, id: PartitionId) {
        // Loop, because refusing a change may release the requests behind it.
        loop {
            let partition = &mut self.partitions[id.index()];
            if partition.waiting.is_empty() {
                return;
            }
            let mut waiting = std::mem::take(&mut partition.waiting);
            let is_joint = self.membership.place(id).is_some_and(|place| place.joint);
            let mut is_leased = |waiter: &PromiseWaiter| {
                waiter.then.waits_for_leases(is_joint)
                    && self.leases.wait_for_others(id, partition.promise.term.incarnation)
            };
            let ready: Vec<_> =
                waiting.extract_if(.., |waiter| partition.is_ready(waiter) && !is_leased(waiter)).collect();
            partition.waiting = waiting;
            if ready.is_empty() {
                return;
            }
            for waiter in ready {
                match self.partitions[id.index()].outdated(waiter.need) {
                    Some(refusal) => self.refuse_waiter(waiter, refusal),
                    None => self.pass(id, waiter),
                }
            }
        }
    }

    fn pass(&mut self, id: PartitionId, PromiseWaiter { ticket, then, .. }: PromiseWaiter) {
        self.waiter_quota.remove(0);
        match then {
            Continuation::AnswerPrepared => {
                let partition = &self.partitions[id.index()];
                let (vector, highest) = (partition.vector.clone(), partition.highest);
                self.answer(ticket, ReplicaReply::Prepared { vector, highest });
            }
            Continuation::Read { row_id, wanted } => self.look_up(ticket, row_id, wanted),
            Continuation::Scan(scan) => self.scans.push(scan),
            Continuation::Change(change) => self.changes.push(*change),
        }
    }

    /// Takes up to `most` promises that the driver should make durable, sorted by partition. Returns `None` if there are
    /// none, or while an earlier batch is being written. Call [`Self::on_promises`] when the write has ended.
    pub fn next_promises(&mut self, most: usize) -> Option<Vec<(PartitionId, Promise)>> {
        if self.work().promises { self.promises.begin(&self.partitions, most) } else { None }
    }

    /// Records the outcome of persisting promises. After a failure the waiters are refused, but the
    /// promises still bind, since they may be durable.
    pub fn on_promises(&mut self, outcome: Result<(), StoreError>) {
        let kept = std::mem::take(&mut self.promises.keeping);
        self.lose_if_needed(&outcome);
        for (id, promise) in kept {
            if outcome.is_ok() {
                let partition = &mut self.partitions[id.index()];
                partition.durable = partition.durable.max(promise);
            } else {
                let durable = self.partitions[id.index()].durable;
                let failed = |w: &mut PromiseWaiter| durable < w.need && w.need <= promise;
                self.refuse_waiters(id, failed, &Refusal::Unavailable);
            }
            self.release(id);
        }
    }

    /// Refuses waiters from an epoch that has ended. Accepted writes finish as usual, and the new
    /// epoch waits for them.
    pub(super) fn refuse_older_epochs(&mut self, id: PartitionId) {
        let current = self.partitions[id.index()].promise.epoch;
        self.refuse_waiters(id, |waiter| waiter.need.epoch < current, &Refusal::Epoch { current });
        self.release(id);
    }

    /// Refuses the partition's waiting requests that `which` selects. The caller must then call [`Self::release`] for
    /// the requests behind them.
    fn refuse_waiters(
        &mut self,
        id: PartitionId,
        which: impl FnMut(&mut PromiseWaiter) -> bool,
        refusal: &Refusal,
    ) {
        let waiting = &mut self.partition_mut(id).waiting;
        if waiting.is_empty() {
            return;
        }
        let waiters: Vec<_> = waiting.extract_if(.., which).collect();
        for waiter in waiters {
            self.refuse_waiter(waiter, refusal.clone());
        }
    }

    fn refuse_waiter(&mut self, PromiseWaiter { ticket, then, .. }: PromiseWaiter, refusal: Refusal) {
        self.waiter_quota.remove(0);
        let reply = ReplicaReply::Refused(refusal);
        match then {
            Continuation::AnswerPrepared | Continuation::Read { .. } => self.answer(ticket, reply),
            Continuation::Scan(scan) => self.end_sync_job(ticket, scan.weight, reply),
            Continuation::Change(change) => self.end_change(change.end, reply),
        }
    }

    /// Refuses, as unavailable, every request that waits for a promise in any partition, and empties the queue of
    /// promises to persist.
    pub(super) fn refuse_waiting_promises(&mut self) {
        for id in PartitionId::all().take(self.partitions.len()) {
            self.refuse_waiters(id, |_| true, &Refusal::Unavailable);
        }
        self.promises.unkept.clear();
    }
}
