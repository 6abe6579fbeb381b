//! The [`Core`], which passes events between its parts and carries their decisions out.
//!
//! This file has the events of time, workers and calls. Its submodules have those of partitions, reads and writes,
//! and the methods for background work and for transactions.

/// Builds the [`Reach`](crate::reach::Reach) of a partition. Unlike a method, this leaves the core's other parts free
/// to be changed meanwhile.
macro_rules! reach {
    ($core:ident, $id:expr) => {
        &crate::reach::Reach {
            partition: &$core.partitions[$id],
            workers: &$core.workers,
            clock: &$core.clock,
            tuning: &$core.tuning,
        }
    };
}

mod partitions;
mod reads;
mod transactions;
mod upkeep;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use tercet_common::pages::Pager;
use tercet_common::round_trip::RoundTrip;
use tercet_common::{Incarnation, PartitionId, Refusal, ReplicaReply, ReplicaRequest, UnixMillis, WorkerId};

use crate::arena::Id;
use crate::cache::OwnerCache;
use crate::calls::{Answer, Calls, Target};
use crate::collection_cache::CollectionCache;
use crate::expired::{ExpiredKeys, ExpiryClock};
use crate::filter::Filters;
use crate::key_queue::{KeyQueue, KeyQueues, Queued};
use crate::lease::Lease;
use crate::op::{Op, ReadLevel};
use crate::partition::Partitions;
use crate::pins::Pins;
use crate::read::{ReadRequest, Reads};
use crate::read_index::ReadIndex;
use crate::sequence::Sequence;
use crate::timer::{Clock, Timer};
use crate::workers::Workers;
use crate::{CallId, CallOutcome, Group, Outbox, Outgoing, Priority, Replicas, Tuning, WorkerIx};

/// The coordinator's state for a subset of the partitions.
pub struct Core {
    /// This frontend's present life, which its terms and clocks name.
    pub(crate) me: Incarnation,
    /// The timeouts and size limits.
    pub(crate) tuning: Tuning,
    /// The time of the present event, and the timers.
    clock: Clock,
    /// The times by which keys expire during the present event.
    expiry: ExpiryClock,
    /// The source of the numbers in ballots and bodies.
    sequence: Sequence,
    /// The workers' names and health.
    workers: Workers,
    /// The requests that the workers have not answered yet.
    calls: Calls,
    /// The replicas and the ownership of each partition that this core serves.
    partitions: Partitions,
    /// The keys that belong to the transactions at present, with the operations that are parked at them.
    pub(crate) pins: Pins,
    /// The writes that are waiting or in flight, by key.
    queues: KeyQueues,
    /// The reads that are under way at the replicas.
    reads: Reads,
    /// The last chosen versions of keys.
    cache: OwnerCache,
    /// The decoded forms of recently used collections.
    pub(crate) opened: CollectionCache,
    /// The Bloom filters that tell which keys do not exist.
    filters: Filters,
    /// The checks that prove cached answers current.
    read_index: ReadIndex,
    /// The state of read leases, or `None` if they are off. Then no read depends on a clock.
    pub(crate) lease: Option<Lease>,
    /// The keys that have expired lately, so that each expiry is announced once.
    pub(crate) expired: ExpiredKeys,
    /// The effects that the shell has yet to perform.
    pub out: Outbox,
}

impl Core {
    /// A core for the given partitions, each with its replicas. `me` must never have been used
    /// before.
    pub fn new(
        me: Incarnation,
        tuning: Tuning,
        pager: Arc<Pager>,
        names: Vec<WorkerId>,
        partitions: impl IntoIterator<Item = (PartitionId, Group)>,
    ) -> Self {
        Self {
            me,
            clock: Clock::default(),
            expiry: ExpiryClock::default(),
            sequence: Sequence::new(me),
            workers: Workers::new(names),
            calls: Calls::default(),
            partitions: Partitions::new(me, partitions),
            pins: Pins::default(),
            queues: KeyQueues::default(),
            reads: Reads::default(),
            cache: OwnerCache::new(tuning.cache_bytes),
            opened: CollectionCache::new(tuning.opened_bytes, pager),
            filters: Filters::default(),
            read_index: ReadIndex::default(),
            lease: None,
            expired: ExpiredKeys::default(),
            out: Outbox::default(),
            tuning,
        }
    }

    /// Sets the time for the following events. `now` is on a clock that never goes back, and `wall` is the time of
    /// day, by which keys expire.
    pub fn at(&mut self, now: Duration, wall: UnixMillis) {
        self.clock.advance_to(now);
        self.expiry = ExpiryClock::at(wall);
    }

    /// Judges the expiry of clients' keys by another time than the time of day, until the next call of [`Self::at`].
    pub fn expire_by(&mut self, wall: UnixMillis) {
        self.expiry.suspend_at(wall);
    }

    /// Starts a client's operation. Its completion comes out exactly once.
    pub fn submit(&mut self, op: Op) {
        let now = self.clock.now();
        match op {
            Op::Write(op) => self.enqueue(Queued::write(op, now, now + self.tuning.request_timeout)),
            Op::Read(op) if op.level != ReadLevel::Quorum || self.is_in_use(&op.key) => {
                self.ask_replicas(ReadRequest::new(op, now, &self.tuning));
            }
            // With leases a read is looked up at once, since it may need no round.
            Op::Read(op) if self.reads_under_lease() => {
                self.read_cached(ReadRequest::new(op, now, &self.tuning))
            }
            Op::Read(op) => {
                self.cache.defer(ReadRequest::new(op, now, &self.tuning));
                self.out.read_index_due = true;
            }
        }
    }

    /// Runs all timers that are due.
    pub fn tick(&mut self) {
        while let Some(timer) = self.clock.pop_due() {
            match timer {
                Timer::Call(id) => self.call_timer(id),
                Timer::Read(id) => {
                    self.on_read(id, |read, reach, _, out| read.timed_out(reach, &mut out.counts))
                }
                Timer::KeyQueue(id, round) => match self.queues.in_round(id, round).map(KeyQueue::is_busy) {
                    Some(true) => self.on_queue(id, KeyQueue::timed_out),
                    Some(false) => self.advance(id, None),
                    None => {}
                },
                Timer::Partition(id) => self.pause_timer(id),
                Timer::Flush(id) => {
                    self.follow_partition(id, self.partitions[id].flusher.timed_out(reach!(self, id)))
                }
                Timer::ReadIndex(id) => self.round_timer(id),
                Timer::Hold(id) => self.end_hold(id, self.clock.now()),
            }
        }
    }

    /// Returns the time at which [`Self::tick`] has to be called next, or `None` if no timer is set.
    pub fn next_timer(&self) -> Option<Duration> {
        self.clock.next()
    }

    /// Adds a worker, initially unavailable. Its index is never reused.
    pub fn add_worker(&mut self, name: WorkerId) -> WorkerIx {
        self.workers.add(name)
    }

    /// Sets whether a worker may be asked: its link is up and its breaker closed.
    pub fn peer(&mut self, worker: WorkerIx, available: bool) {
        if !self.workers.set_available(worker, available, self.clock.now()) {
            return;
        }
        for id in self.partitions.ids() {
            if !self.partitions[id].waiting().is_empty() && self.partitions[id].group.contains(worker) {
                self.on_partition(id, |partition, workers, _| partition.ensure_owned(workers));
                if self.partitions[id].open().is_some() {
                    self.wake_waiting(id);
                }
            }
        }
    }

    /// Handles a worker's keepalive: it has requests from this frontend, and is working on them.
    pub fn keepalive(&mut self, worker: WorkerIx) {
        if let Some(signs) = self.workers.signs(worker) {
            signs.keepalive(self.clock.now());
        }
    }

    /// Ends all calls to a worker whose link broke.
    pub fn link_lost(&mut self, worker: WorkerIx) {
        self.read_index.link_lost(worker);
        if let Some(round_trip) = self.workers.round_trip(worker) {
            *round_trip = RoundTrip::default();
        }
        for id in self.calls.to(worker) {
            self.end_call(id, Answer::Lost, CallOutcome::Unreachable);
        }
    }

    /// Prefetches the state that the replies to these calls will need.
    pub fn expect(&self, calls: impl Iterator<Item = CallId>) {
        let queues = calls.filter_map(|call| match self.calls.get(Id::from_raw(call.raw()))?.route() {
            (_, Target::KeyQueue(id, _)) => self.queues.get(id),
            _ => None,
        });
        self.cache.warm(queues.map(KeyQueue::key));
    }

    /// Handles a replica's reply.
    pub fn reply(&mut self, call: CallId, reply: ReplicaReply) {
        let id = Id::from_raw(call.raw());
        let Some(call) = self.calls.get(id) else { return };
        let signs = self.workers.signs(call.route().0).expect("only a known worker is called");
        signs.replied(&reply, self.clock.now(), &self.tuning);
        let (answer, outcome) = Answer::of(reply);
        self.end_call(id, answer, outcome);
    }

    /// Ends a call that did not fit its link's queue, and so had no effect.
    pub fn not_sent(&mut self, call: CallId) {
        let (answer, outcome) = Answer::of(ReplicaReply::Refused(Refusal::Busy));
        self.end_call(Id::from_raw(call.raw()), answer, outcome);
    }

    /// Returns the numbers of key queues, reads and replica calls that are under way, for tests and status.
    pub fn in_flight(&self) -> (usize, usize, usize) {
        (self.queues.len(), self.reads.len() + self.cache.reads() + self.read_index.reads(), self.calls.len())
    }

    /// Panics if an invariant of the core is broken. The check visits every operation under way, so it is
    /// meant for tests.
    pub fn check_invariants(&self) {
        self.queues.check_invariants(&self.partitions);
        self.calls.check_invariants();
    }

    /// Sends a request to a worker, which must be available.
    fn call(&mut self, worker: WorkerIx, target: Target, request: ReplicaRequest, priority: Priority) {
        debug_assert!(self.workers.is_available(worker));
        let id = self.calls.begin(worker, target, &request, self.clock.now());
        self.out.sends.push(Outgoing { worker, call: CallId::from_raw(id.raw()), request, priority });
        self.clock.watch_call(self.tuning.replica_timeout, id);
    }

    /// Sends a request to those of the workers that are available, and returns whether all were.
    fn call_each(&mut self, workers: &[WorkerIx], target: Target, request: ReplicaRequest) -> bool {
        let available: Replicas = workers.iter().copied().filter(|w| self.workers.is_available(*w)).collect();
        for (worker, request) in available.iter().zip(std::iter::repeat_n(request, available.len())) {
            self.call(*worker, target, request, Priority::default());
        }
        available.len() == workers.len()
    }

    /// Ends a call, and passes its answer to the operation that it belongs to.
    fn end_call(&mut self, id: Id, answer: Answer, outcome: CallOutcome) {
        let Some(call) = self.calls.end(id) else { return };
        call.report(&answer, outcome, self.clock.now(), &mut self.out);
        let (worker, target) = call.route();
        let took = call.read_time(self.clock.now()).filter(|_| outcome == CallOutcome::Ok);
        if let Some((took, round_trip)) = took.zip(self.workers.round_trip(worker)) {
            round_trip.record(took);
        }
        match target {
            Target::Read(id, round) if self.reads.get(id).is_some_and(|read| read.round() == round) => {
                self.on_read(id, |read, reach, queues, out| {
                    read.answered(worker, answer, reach, |key| queues.contains(key), &mut out.counts)
                });
            }
            Target::KeyQueue(id, round) if self.queues.in_round(id, round).is_some() => {
                self.on_queue(id, |queue, reach, out| queue.answered(worker, answer, reach, out));
            }
            Target::Prepare(id, round) => self.on_partition(id, |partition, workers, out| {
                partition.prepare_answered(round, worker, answer, workers, out)
            }),
            Target::Flush(id, round) => {
                self.on_partition(id, |partition, _, _| partition.flush_answered(round, worker, answer))
            }
            Target::Filter(id, round) => {
                self.filters.answered(id, round, answer, &self.partitions[id], self.clock.now());
                self.out.filters_changed |= !self.filters.is_building();
            }
            Target::Promises { round, asked_at } => self.promises_answered(round, asked_at, worker, answer),
            // No operation waits for this answer, but it may show that the replica has missed a write.
            Target::Read(..) | Target::KeyQueue(..) | Target::Repair(_) => {
                let Some(group) = call.written_partition().map(|id| &self.partitions[id].group) else {
                    return;
                };
                if let Some(missed) = call.missed(&answer, group) {
                    self.out.report_missed(group, worker, missed);
                }
            }
        }
    }

    /// Times a call out, or gives it more time if its worker is merely slow.
    fn call_timer(&mut self, id: Id) {
        let Some(call) = self.calls.get(id) else { return };
        let (worker, target) = call.route();
        let is_awaited = match target {
            Target::Read(id, round) => self
                .reads
                .get(id)
                .is_some_and(|read| read.round() == round && read.op().level == ReadLevel::Quorum),
            Target::KeyQueue(id, round) => self.queues.in_round(id, round).is_some(),
            Target::Prepare(id, round) => self.partitions[id].ownership.awaits(round),
            Target::Flush(id, round) => self.partitions[id].flusher.awaits(round),
            Target::Filter(..) | Target::Promises { .. } | Target::Repair(_) => false,
        };
        let signs = self.workers.signs(worker).expect("only a known worker is called");
        let reprieve = signs.judge(self.calls.unanswered(call, is_awaited), self.clock.now(), &self.tuning);
        if let (true, Target::KeyQueue(queue, _)) = (reprieve.is_needed, target) {
            self.on_queue(queue, |queue, reach, _| queue.watch_put(reach.tuning));
        }
        match reprieve.delay.is_zero() {
            true => self.end_call(id, Answer::Lost, CallOutcome::Timeout),
            false => self.clock.set(reprieve.delay, Timer::Call(id)),
        }
    }
}

/// Ways into a core that only tests need.
#[cfg(test)]
mod testing {
    use tercet_common::{Key, PartitionId};

    impl super::Core {
        pub(crate) fn next_seq(&mut self) -> u64 {
            self.sequence.next()
        }

        pub(crate) fn is_absent(&mut self, id: PartitionId, key: &Key) -> bool {
            self.filters.is_absent(key, &self.partitions[id], self.read_index.reports(), self.clock.now())
        }
    }
}
