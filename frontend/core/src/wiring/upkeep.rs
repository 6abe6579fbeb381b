//! The methods for background work: healing, expiry, pages and the sizes of the caches.

use std::sync::Arc;

use tercet_common::mutants::{self, Mutant};
use tercet_common::value::Open;
use tercet_common::{
    Ballot, Content, Database, Key, KeyHash, PartitionId, Promise, ReplicaRequest, Row, UnixMillis,
    VectorClock,
};

use super::Core;
use crate::calls::Target;
use crate::key_queue::Queued;
use crate::op::{Op, OpError, ReadLevel, ReadOp, Reader};
use crate::paging::{self, Kind};
use crate::partition::Action;
use crate::read::ReadRequest;
use crate::transactions::names;
use crate::{Completion, FlushDone, Missed, Moved, Waiter, WorkerIx};

/// Caches up to this size are freed within a few milliseconds.
const LARGE_CACHES_BYTES: usize = 8 << 20;

impl Core {
    /// The (partition, worker) pairs with unanswered writes or repairs.
    pub fn being_written(&self) -> impl Iterator<Item = (PartitionId, WorkerIx)> {
        self.calls.being_written()
    }

    /// Whether repairs of a worker are under way.
    pub fn is_repairing(&self, worker: WorkerIx) -> bool {
        self.calls.is_repairing(worker)
    }

    /// Whether a repair of one of the partition's replicas is under way.
    pub fn is_repairing_in(&self, id: PartitionId) -> bool {
        self.calls.is_repairing_in(id)
    }

    /// Resends a chosen flush to a replica that missed it. A failure is reported as missed again.
    pub fn repair_flush(
        &mut self,
        worker: WorkerIx,
        partition: PartitionId,
        ballot: Ballot,
        clock: VectorClock,
    ) {
        let Some(epoch) = self.partitions.get(partition).map(|p| p.group.epoch) else { return };
        let request = ReplicaRequest::Flush { partition, ballot, clock: clock.clone(), chosen: Some(epoch) };
        if !self.call_each(&[worker], Target::Repair(partition), request) {
            self.out.report_missed(
                &self.partitions[partition].group,
                worker,
                Missed::Flush { partition, ballot, clock },
            );
        }
    }

    /// Puts the highest version of a key again under a fresh ballot, even if it is a tombstone. Healing needs
    /// this for rows that a replica refuses because of its GC threshold. `done` gets `Ok` once a quorum has
    /// the version, or if there is no version at all.
    pub fn rewrite(&mut self, key: Key, done: FlushDone) {
        self.enqueue(Queued::rewrite(
            key,
            done,
            self.clock.now(),
            self.clock.now() + self.tuning.request_timeout,
        ));
    }

    /// The lowest ballot that may still reach a replica, or whose outcome an operation still has to
    /// learn. Tombstones may be collected only below it.
    pub fn lowest_in_flight(&self, id: PartitionId) -> Option<Ballot> {
        let flush = self.partitions[id].flusher.ballot();
        [self.queues.lowest_ballot(id), self.calls.lowest_put(id), flush].into_iter().flatten().min()
    }

    /// The hashes of the partition's keys whose bases are being read, or whose large values are being
    /// transferred.
    pub fn reading(&self, id: PartitionId) -> Vec<KeyHash> {
        self.queues.being_read(id).map(Key::hash).collect()
    }

    /// Prunes earlier owners from the vector clocks of the partition's future puts. Call it when a comparison
    /// that ran entirely under `promise` has found the replicas equal.
    pub fn passed(&mut self, id: PartitionId, promise: Promise) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        partition.ownership.prune(promise);
    }

    /// Takes the partition over again under a new term, which fences off earlier puts. Once `done` is called,
    /// any term in which this frontend owns the partition has made no put before this call.
    pub fn renew_term(&mut self, id: PartitionId, done: impl FnOnce() + Send + 'static) {
        let promise = self.promise_of(id).filter(|_| !mutants::on(Mutant::HoleClosedUnfenced));
        self.follow_partition(id, promise.map(Action::Retake));
        // A base read waits for the take-over.
        let (key, done) = (names::probe(id, 0), Box::new(|_| done()));
        let op = ReadOp { key, level: ReadLevel::Quorum, whole: false, done };
        self.out.internal_operations += 1;
        self.enqueue_past_pin(Queued::confirm(ReadRequest::new(op, self.clock.now(), &self.tuning)));
    }

    /// The keys that may have an in-doubt write. `None` if the replicas have to be compared first.
    pub fn in_doubt(&self, id: PartitionId) -> Option<Vec<Key>> {
        self.partitions.get(id)?.in_doubt.keys()
    }

    /// Reports again the keys whose bases were in-doubt writes and are still being written back, for a search
    /// index that has missed the first report.
    pub fn repeat_in_doubt_bases(&mut self) {
        self.out.in_doubt_bases.extend(self.queues.adopting().cloned());
    }

    /// Prepares the comparison of replicas that finds a partition's unknown in-doubt writes, and returns the
    /// promise that all replicas must give before it. That promise is above all those writes, and so are the
    /// puts in flight.
    ///
    /// Takes the partition over again if need be. Returns `None` if no comparison is needed, while there is
    /// no such promise, or while a replica is unreachable.
    pub fn fence_in_doubt_writes(&mut self, id: PartitionId) -> Option<Promise> {
        let upto = self.partitions[id].in_doubt.needs_fence_above()?;
        self.follow_partition(id, Some(Action::Retake(upto)));
        let is_ready = self.replicas(id).into_iter().all(|worker| self.workers.is_available(worker))
            && self.lowest_in_flight(id).is_none_or(|lowest| lowest.promise() > upto);
        self.promise_of(id).filter(|_| is_ready)
    }

    /// Reports that all replicas were compared and repaired after they had promised `fence`.
    pub fn in_doubt_writes_compared(&mut self, id: PartitionId, fence: Promise) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        // A comparison skips the keys that are being put.
        partition.in_doubt.compared(fence, self.queues.being_put(id));
    }

    /// The versions that have expired while a put that replaces them is under way. Listings must still show them.
    pub fn replaced_past_expiry(&self) -> impl Iterator<Item = &Arc<Row>> {
        self.queues.being_replaced().filter(|row| self.expiry.has_expired(row))
    }

    /// Reads a key that the sweeper takes for expired, which deletes the key if it is. At [`ReadLevel::Quorum`] it goes
    /// straight to the key's queue, where any read of an expired key ends. [`ReadLevel::All`] also repairs a replica that
    /// has an outdated version.
    pub fn expire(&mut self, key: Key, level: ReadLevel, done: impl Reader + 'static) {
        let request = ReadRequest::new(
            ReadOp { key, level, whole: false, done: Box::new(done) },
            self.clock.now(),
            &self.tuning,
        );
        self.out.internal_operations += 1;
        match level {
            ReadLevel::Quorum => self.enqueue(Queued::confirm(request)),
            ReadLevel::All => self.ask_replicas(request),
        }
    }

    /// Begins collecting an expired version without a tombstone. Call it before the replicas are asked whether they
    /// all hold the version. Returns `false` if it has not expired, or if a put or the transaction log may have a
    /// later version.
    pub fn begin_collecting(&mut self, row: &Row) -> bool {
        self.idle_expiry(row).is_some_and(|at| self.expired.begin_collecting(&row.key, at))
    }

    /// Announces the expiry of a version that all replicas hold, after they have given `promise`. Returns whether they may
    /// delete it. They may not if an operation has met the key since [`Self::begin_collecting`].
    pub fn finish_collecting(&mut self, row: &Row, promise: Promise) -> bool {
        let at = self.idle_expiry(row).filter(|_| self.promise_of(row.key.partition()) == Some(promise));
        let announces = at.and_then(|at| self.expired.finish_collecting(&row.key, at));
        if announces == Some(true) {
            self.cache.forget(&row.key);
            // A decoded collection would keep its pages from being deleted.
            self.opened.forget(&row.key);
            self.filters.key_deleted(&row.key, self.clock.now());
            self.out.counts.expired += 1;
            self.out.side_effects.expired.push(row.key.clone());
        }
        announces.is_some()
    }

    /// Returns the expiry time of a version, if it has expired and its key is neither pinned nor being read or put.
    fn idle_expiry(&self, row: &Row) -> Option<UnixMillis> {
        let is_idle = !self.is_in_use(&row.key) || mutants::on(Mutant::ExpiredCollectedInUse);
        row.content.expires_at().filter(|_| is_idle && self.expiry.has_expired(row))
    }

    /// Reports the result of a [`crate::Packing`], and resumes its waiter.
    ///
    /// `packed` is the open value with its root, whose expiry is ignored, or `None` after a transient
    /// failure. Quarantined content says that the value is damaged: a put stores that content, and a commit
    /// fails.
    pub fn packed(&mut self, waiter: Waiter, packed: Option<Content>) {
        match waiter {
            Waiter::Put(id) => self.moved(id, packed.map_or(Moved::Stalled, Moved::Packed)),
            Waiter::Commit(done) => {
                self.out.internal_operations += 1;
                let done = Box::new(move |_| done(packed));
                self.out.completions.push(Completion::Rewrite { done, result: Ok(()) });
            }
        }
    }

    pub fn read_page(&mut self, key: Key, done: impl Reader + 'static) {
        self.out.internal_operations += 1;
        let op = ReadOp { key, level: ReadLevel::Quorum, whole: true, done: Box::new(done) };
        self.ask_replicas(ReadRequest::new(op, self.clock.now(), &self.tuning));
    }

    /// Stores a page, or deletes it with a tombstone.
    pub fn put_page(&mut self, key: Key, content: Content, done: FlushDone) {
        self.out.internal_operations += 1;
        self.submit(Op::Write(paging::write(key, Kind::Put(content), |result| done(result.map(drop)))));
    }

    /// Finds the key's stored version, expired or not, and makes sure that no version from before this call
    /// can outrank it. Success also proves that this frontend still owns the partition.
    ///
    /// The call fails with [`OpError::Busy`] rather than put a pinned key, whose ballots matter to the
    /// transactions.
    pub fn seal(&mut self, key: Key, done: impl FnOnce(Result<Content, OpError>) + Send + 'static) {
        self.submit_past_pin(paging::write(key, Kind::Seal, done));
    }

    /// Caches a collection that was decoded from a body for a read, and returns the row with it. Unless the
    /// key is in use or belongs to the log, this also starts to move the collection into pages.
    pub fn keep_open(&mut self, row: &Row, open: Arc<Open>) -> Arc<Row> {
        let kept = self.opened.keep(row, open);
        if !self.is_in_use(&row.key) && row.key.database() != Database::LOG_PARTS {
            self.out.internal_operations += 1;
            self.submit(Op::Write(paging::write(row.key.clone(), Kind::Convert, drop)));
        }
        kept
    }

    /// Returns the row with its collection decoded, if that is cached or quick to decode. Returns `None` otherwise,
    /// and for other types.
    pub fn opened(&mut self, row: &Row) -> Option<Arc<Row>> {
        self.opened.open(row)
    }

    /// Offers the cache a row into which a read has fetched the bytes of its body.
    pub fn keep_fetched(&mut self, row: &Row) {
        self.cache.keep_fetched(row, &self.tuning);
    }

    /// The bytes that the owner cache holds.
    pub fn cache_bytes(&self) -> usize {
        self.cache.bytes()
    }

    pub fn resize_cache(&mut self, bytes_max: usize) {
        self.cache.resize(bytes_max);
    }

    /// The memory that the cached decoded collections take, in bytes, without their pages.
    pub fn opened_bytes(&self) -> usize {
        self.opened.bytes()
    }

    pub fn resize_opened(&mut self, bytes_max: usize) {
        self.opened.resize(bytes_max);
    }

    /// Drops the core. If its caches are large, this returns them, for the caller to drop on another thread: freeing
    /// millions of entries takes seconds.
    pub fn into_large_caches(self) -> Option<Box<dyn Send>> {
        let is_large = self.cache_bytes() + self.opened_bytes() > LARGE_CACHES_BYTES;
        if is_large { Some(Box::new((self.cache.into_entries(), self.opened))) } else { None }
    }
}
