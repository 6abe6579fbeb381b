//! The way of a read: through the owner cache and a read-index check or a lease, or else to the replicas.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::message::LeaseRequest;
use tercet_common::mutants::{self, Mutant};
use tercet_common::round_trip::Distance;
use tercet_common::{Key, PartitionId, ReplicaReply, ReplicaRequest, Row};

use super::Core;
use crate::arena::Id;
use crate::cache::CachedRead;
use crate::calls::{Answer, Target};
use crate::key_queue::{KeyQueues, Queued};
use crate::lease::Lease;
use crate::op::{Found, OpError, ReadLevel};
use crate::reach::Reach;
use crate::read::{Agreed, Outcome, Read, ReadRequest, ReadStep};
use crate::read_index::ReadIndex;
use crate::timer::Timer;
use crate::{FilterBudget, Group, LeaseClock, Missed, Outbox, Priority, WorkerIx};

impl Core {
    /// Turns Bloom filters on for this core's partitions. Their memory comes from `budget`.
    pub fn keep_filters(&mut self, budget: FilterBudget) {
        self.filters.enable(budget, self.partitions.ids().count());
    }

    /// Returns the time from which [`Self::build_filters`] has work, or `None` if no filter is to be built. It moves forward
    /// only with [`Outbox::filters_changed`].
    pub fn filters_due_at(&self) -> Option<Duration> {
        self.filters.due_at()
    }

    /// Begins a step of building the Bloom filters that are due, which fetches about this many key hashes from each
    /// replica of a quorum. It does nothing while a step [is under way](Self::is_building_filters).
    pub fn build_filters(&mut self, rows: usize) {
        for id in self.filters.next_step(rows, self.clock.now()) {
            if let Some((sources, target, request)) = self.filters.begin_stretch(id, reach!(self, id)) {
                self.call_each(&sources, target, request);
            }
        }
    }

    pub fn is_building_filters(&self) -> bool {
        self.filters.is_building()
    }

    /// Makes this core ask for read leases of this length, unless it is zero. Call it before the first event.
    /// [`Self::reconfigure`] must be told of the log's partition, even if another core serves it.
    pub fn use_leases(&mut self, length: Duration, clock: LeaseClock, log: Option<(PartitionId, Group)>) {
        self.lease = Lease::new(self.me, length, clock, log);
    }

    /// Keeps this core's reads from relying on its leases, which then serve only the caller of [`Self::renew_lease`].
    pub fn read_without_leases(&mut self) {
        self.lease.iter_mut().for_each(|lease| lease.covers_reads = false);
    }

    pub(crate) fn reads_under_lease(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.covers_reads)
    }

    /// Renews the lease if that is due. Returns the time on the lease's clock until which the grants so far cover this
    /// partition, or zero. That time holds only until the next [`Self::reconfigure`] or [`Self::stop_leases`].
    pub fn renew_lease(&mut self, id: PartitionId) -> Duration {
        let Some(lease) = &mut self.lease else { return Duration::ZERO };
        let end = lease.covered_until(id, &self.partitions[id], self.read_index.reports());
        if lease.renews(lease.now()) {
            self.ask_promises(&self.workers.available(), None);
        }
        end
    }

    /// Stops using leases for good. Returns the request that gives them back, which may go to the workers
    /// once all cores of this incarnation have stopped.
    pub fn stop_leases(&mut self) -> Option<ReplicaRequest> {
        let lease = self.lease.as_ref().map(|_| LeaseRequest { holder: self.me, length: Duration::ZERO })?;
        if !mutants::on(Mutant::LeaseAfterReturn) {
            self.lease = None;
        }
        Some(ReplicaRequest::Promises { since: 0, lease: Some(lease) })
    }

    /// Whether a lease proves that no other frontend has taken the partition or the log over.
    pub fn is_leased(&self, id: PartitionId) -> bool {
        let (partition, reports) = (&self.partitions[id], self.read_index.reports());
        self.lease.as_ref().is_some_and(|lease| lease.covers(id, partition, reports, lease.now()))
    }

    /// Whether a lease covers a read in this partition, like [`Self::is_leased`]. Call it after the read has
    /// taken its value. It also renews the lease if that is due, and counts the result for the metrics.
    pub(crate) fn read_under_lease(&mut self, id: PartitionId) -> bool {
        let Some(lease) = self.lease.as_mut().filter(|lease| lease.covers_reads) else { return false };
        let now = lease.now();
        let is_leased = lease.covers(id, &self.partitions[id], self.read_index.reports(), now);
        if lease.renews(now) {
            self.ask_promises(&self.workers.available(), None);
        }
        self.out.counts.lease_held += u64::from(is_leased);
        self.out.counts.lease_missed += u64::from(!is_leased);
        is_leased
    }

    /// Looks up the queued reads. Misses go to the replicas.
    pub fn look_up(&mut self) {
        self.cache.take_deferred().into_iter().for_each(|request| self.read_cached(request));
    }

    /// Whether the next round of read-index checks has to wait for those that are under way. That may end without an event,
    /// once the [gap](Distance::gap) since the last round has passed.
    pub fn is_proving(&self) -> bool {
        self.read_index.is_proving(self.clock.now())
    }

    /// Returns the distance to the workers, or `None` if they are so near that rounds of requests do not overlap.
    pub fn distance(&self) -> Option<Distance> {
        self.workers.distance()
    }

    /// Looks up new reads and starts a round of read-index checks, unless it [is proving](Self::is_proving). Call it
    /// soon after [`Outbox::read_index_due`] is set; reads that arrive until then join the round.
    pub fn prove(&mut self) {
        self.prove_in_round(self.read_index.next_turn());
    }

    /// Starts a round of read-index checks like [`Self::prove`], and returns whether one began. `number`
    /// selects the workers to ask, so cores that are given the same number prefer the same workers.
    pub fn prove_in_round(&mut self, number: usize) -> bool {
        self.look_up();
        let Some((id, workers)) =
            self.read_index.begin(number, &self.partitions, &self.workers, self.clock.now())
        else {
            return false;
        };
        self.ask_promises(&workers, Some(id));
        self.clock.set(ReadIndex::late_after(&self.tuning), Timer::ReadIndex(id));
        self.judge_round(id);
        true
    }

    /// Whether a read has to queue behind a write or a transaction.
    pub(super) fn is_in_use(&self, key: &Key) -> bool {
        self.queues.contains(key) || self.pins.contains_key(key) && !mutants::on(Mutant::ReadPastPin)
    }

    /// The last chosen version of a key that is not being put, if the owner knows it. `Some(None)`:
    /// there is none.
    pub(crate) fn cached(&mut self, key: &Key) -> Option<Option<Arc<Row>>> {
        let (partition, reports) = (self.partitions.get(key.partition())?, self.read_index.reports());
        let cached = self.cache.version(key, partition.generation());
        cached.or_else(|| self.filters.is_absent(key, partition, reports, self.clock.now()).then_some(None))
    }

    /// Serves a read from the owner cache or the Bloom filter, or on a miss from the replicas.
    pub(super) fn read_cached(&mut self, request: ReadRequest) {
        if self.is_in_use(&request.op.key) {
            return self.ask_replicas(request);
        }
        let (partition, reports) = (&self.partitions[request.op.key.partition()], self.read_index.reports());
        let is_absent = |key: &Key| self.filters.is_absent(key, partition, reports, self.clock.now());
        match self.cache.look_up(request, partition, self.expiry, is_absent) {
            Ok(read) => self.prove_read(read),
            Err(request) => self.ask_replicas(request),
        }
    }

    /// Answers a cached read under a lease, or else queues it for a read-index check.
    pub(super) fn prove_read(&mut self, read: CachedRead) {
        let is_unproven = mutants::on(Mutant::GetFromOwnerMemory);
        let is_leased = !is_unproven && read.may_lease() && self.read_under_lease(read.claim().0);
        let source = if is_unproven { Some(0) } else { read.any_holder().filter(|_| is_leased) };
        if let Some(source) = source {
            return read.answer(self.workers.name(source), self.expiry, &mut self.opened, &mut self.out);
        }
        self.read_index.add_read(read);
        // Without leases, the caller is beginning a round or has asked for one.
        self.out.read_index_due |= self.reads_under_lease();
    }

    /// Asks available workers for the promises that they have raised since their last reports, and for a lease if
    /// one is wanted.
    fn ask_promises(&mut self, workers: &[WorkerIx], round: Option<Id>) {
        for worker in workers {
            let since = self.read_index.reports().upto(*worker);
            let asked_at = self.lease.as_ref().map_or(Duration::ZERO, Lease::now);
            let lease = self.lease.as_ref().and_then(|lease| lease.request(asked_at));
            let target = Target::Promises { round, asked_at };
            self.call(*worker, target, ReplicaRequest::Promises { since, lease }, Priority::default());
        }
    }

    pub(super) fn promises_answered(
        &mut self,
        round: Option<Id>,
        asked_at: Duration,
        worker: WorkerIx,
        answer: Answer,
    ) {
        let told = if let Answer::Reply(ReplicaReply::Promises(told)) = answer { Some(told) } else { None };
        let lease_end =
            self.lease.as_ref().zip(told.as_ref()).map(|(lease, told)| lease.end(asked_at, told.lease));
        self.read_index.call_ended(round, worker, told.map(|told| (told, lease_end.unwrap_or_default())));
        if let Some(id) = round {
            self.judge_round(id);
        }
    }

    pub(super) fn round_timer(&mut self, id: Id) {
        let Some(goes_on) = self.read_index.timed_out(id) else { return };
        if goes_on {
            self.clock
                .set(self.tuning.hedge_after - ReadIndex::late_after(&self.tuning), Timer::ReadIndex(id));
        }
        self.judge_round(id);
    }

    /// Answers the reads and flushes that a round has proven. Reads that it can no longer prove go to the replicas,
    /// and such flushes put a flush ballot.
    fn judge_round(&mut self, id: Id) {
        let (partitions, opened, out) = (&self.partitions, &mut self.opened, &mut self.out);
        let left = self
            .read_index
            .judge(id, partitions, &self.workers, self.expiry, opened, out)
            .unwrap_or_default();
        for read in left.reads {
            self.out.counts.unproven += 1;
            let (claim, request) = (read.claim(), read.into_request());
            if self.read_index.reports().outrank(claim, &self.partitions[claim.0].group) {
                self.cache.forget(&request.op.key);
            }
            self.ask_replicas(request);
        }
        left.flushes.into_iter().for_each(|flush| self.start_flush(flush.partition, flush.done));
        self.out.read_index_due |= self.read_index.has_waiting();
    }

    pub(super) fn ask_replicas(&mut self, request: ReadRequest) {
        if request.op.level == ReadLevel::Quorum && self.is_in_use(&request.op.key) {
            // The key has a write under way or waiting: the read takes its place behind it.
            return self.enqueue(Queued::confirm(request));
        }
        let id = self.reads.insert(request);
        self.begin_read(id);
        self.clock.set(self.tuning.hedge_after, Timer::Read(id));
    }

    pub(super) fn begin_read(&mut self, id: Id) {
        let key = &self.reads[id].op().key;
        let (owned, reach) = (self.cacheable_in(key), reach!(self, key.partition()));
        let step = self.reads.begin(id, owned, reach);
        self.follow_read(id, step);
    }

    /// The generation in which a read of the key may be cached; `None` if its partition is not owned or the key is busy.
    fn cacheable_in(&self, key: &Key) -> Option<u64> {
        let (id, partition) = (key.partition(), &self.partitions[key.partition()]);
        let stamp = partition.open().filter(|_| !self.queues.contains(key))?;
        (!self.read_index.reports().outrank((id, stamp.promise), &partition.group))
            .then_some(stamp.generation)
    }

    /// Gives an event to a read, if it is still under way, and carries its decisions out.
    pub(super) fn on_read(
        &mut self,
        id: Id,
        event: impl FnOnce(&mut Read, &Reach, &KeyQueues, &mut Outbox) -> ReadStep,
    ) {
        let Some(read) = self.reads.get_mut(id) else { return };
        let at = read.op().key.partition();
        let reach = reach!(self, at);
        let step = event(read, reach, &self.queues, &mut self.out);
        if let Some((row, stale)) = read.unchosen_repair(reach.group()) {
            self.repair(at, &row, &stale);
        }
        self.follow_read(id, step);
    }

    pub(super) fn follow_read(&mut self, id: Id, ReadStep { asks, timer, outcome }: ReadStep) {
        for (worker, digest) in asks {
            let read = &self.reads[id];
            let (key, target) = (read.op().key.clone(), Target::Read(id, read.round()));
            let epoch = self.partitions[key.partition()].group.epoch;
            self.call(worker, target, ReplicaRequest::Get { epoch, key, digest }, Priority::default());
        }
        if let Some(delay) = timer {
            self.clock.set(delay, Timer::Read(id));
        }
        let Some(outcome) = outcome else { return };
        let read = self.reads.remove(id).expect("a read has one outcome");
        let result = match outcome {
            Outcome::Agreed(agreed) if !agreed.needs_tombstone(self.expiry) => Ok(self.agreed(&read, agreed)),
            Outcome::Agreed(_) | Outcome::Confirm => {
                return self.enqueue(Queued::confirm(read.into_request()));
            }
            Outcome::Unavailable => Err(OpError::ReadUnavailable),
        };
        read.into_request().complete(result, &mut self.opened, &mut self.out);
    }

    /// Passes the version on which a read has ended to the owner cache, the stale replicas and the Bloom filter.
    /// Returns the read's answer.
    fn agreed(&mut self, read: &Read, Agreed { row, source, stale }: Agreed) -> Option<Found> {
        let key = &read.op().key;
        if let Some((generation, holders)) = read.cacheable(&self.partitions[key.partition()].group)
            && self.cacheable_in(key) == Some(generation)
        {
            self.cache.keep(key, generation, row.as_ref(), holders);
        }
        row.iter().for_each(|row| self.repair(key.partition(), row, &stale));
        if read.op().level == ReadLevel::Quorum {
            self.note_read(key, row.as_ref());
        }
        let live = row.filter(|row| row.content.is_live(self.expiry.time_for(key)))?;
        Some(Found { row: Arc::new(live), source: self.workers.name(source) })
    }

    /// Tells the Bloom filter of a read that it could have saved.
    pub(super) fn note_read(&mut self, key: &Key, found: Option<&Row>) {
        self.out.filters_changed |= self.filters.note_read(key, found);
    }

    /// Read repair: re-sends the chosen version to replicas that were seen to lack it.
    fn repair(&mut self, id: PartitionId, row: &Row, stale: &[WorkerIx]) {
        for worker in stale {
            let epoch = self.partitions[id].group.epoch;
            let request = ReplicaRequest::Replicate { row: row.clone(), chosen: true, epoch };
            match self.call_each(&[*worker], Target::Repair(id), request) {
                true => self.out.counts.repairs_replicated += 1,
                false => {
                    self.out.report_missed(&self.partitions[id].group, *worker, Missed::Key(row.key.clone()))
                }
            }
        }
    }
}
