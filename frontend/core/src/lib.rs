//! The coordinator's rules, without sockets, tasks or a clock of their own.
//!
//! Events go in ([`Core::submit`], [`Core::reply`], [`Core::peer`], [`Core::tick`]), each after
//! [`Core::at`] has set the time. Requests and completions come out through [`Core::out`]. A core
//! serves a subset of the partitions and never talks to other cores.
//!
//! # What happens to a write
//!
//! ```text
//! submit ─▶ the key's queue ─────── ─┬─ blind ───────────────────────▶ put ─▶ two of three stored ─▶ answer
//!                                    ├─ base known from the last put ▶ put     (the third goes on)
//!                                    └─ else: base from a quorum of
//!                                       get-for-write ──────────────▶ put
//! ```
//!
//! Each key has at most one put in flight. Operations that arrive meanwhile wait in its key queue,
//! then share the next put and its outcome. Reads of a busy key join that queue. Other reads are
//! answered from the owner cache after a read-index check (`cache`, `read_index`) or under a `lease`, or
//! ask two replicas, which needs no ownership.
//!
//! # Being deposed
//!
//! A replica that has promised a higher term refuses a put. The operations then wait while the
//! partition is taken over again, and get-for-write reveals the put's fate. If its ballot is the
//! highest, it is put again and acknowledged. If the highest is below all that were sent, it never
//! happened and never will, so the operations are applied again. Otherwise the answer is UNCERTAIN.
//! See `docs/protocol/writes.md#bases`.
//!
//! # Ring changes
//!
//! A partition's replicas and epoch come and change from outside: see `reconfigure`.
//!
//! # Forgetting
//!
//! A key's last put serves as the base of writes only while more operations wait behind it, or once it has expired. After
//! an uncertain put the partition gets a new term, which makes the next base read safe.

mod arena;
mod base;
mod cache;
mod collection_cache;
mod damage;
mod deadlines;
mod empty_flush;
mod expired;
mod filter;
mod group;
mod in_doubt;
mod invariants;
mod key_queue;
mod lease;
pub mod op;
mod paging;
mod partition;
mod pins;
mod put;
pub mod rare;
mod read;
mod read_index;
mod reconfigure;
mod straggler;
#[cfg(test)]
mod tests;
mod timer;
pub mod transactions;
mod transfer;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
pub use tercet_common::WorkerIx;
use tercet_common::message::ReplicaVersion;
use tercet_common::pages::Pager;
use tercet_common::{
    Ballot, Body, Content, Epoch, Incarnation, Key, PartitionId, Refusal, ReplicaReply, ReplicaRequest, Row,
    UnixMillis, VectorClock, WorkerId,
};

use self::arena::{Arena, Id};
use self::cache::OwnerCache;
use self::collection_cache::CollectionCache;
use self::deadlines::Signs;
pub use self::deadlines::put_life;
use self::expired::ExpiredKeys;
pub use self::filter::FilterBudget;
use self::filter::Filters;
pub use self::group::{Group, Replicas};
use self::key_queue::{KeyQueue, Queued};
use self::lease::Lease;
pub use self::lease::LeaseClock;
pub use self::paging::{Packing, Waiter};
use self::partition::Partition;
use self::read::Read;
use self::read_index::ReadIndex;
use self::straggler::Straggler;
use self::timer::{Timer, Timers};
pub use self::transfer::{Lacking, Moved, Payload, Transfer, TransferId};
use crate::op::{Found, Op, OpError, ReadLevel, ReadOp, Update, Written};

/// The id of one request to one replica. Its top byte is zero, and free for the shell's use.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct CallId(u64);

impl CallId {
    /// The number of low bits of a call id that the core uses.
    pub const BITS: u32 = 56;

    pub fn raw(self) -> u64 {
        self.0
    }

    pub fn from_raw(raw: u64) -> Self {
        Self(raw)
    }
}

/// The timeouts and size limits with which a core works.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// A read or base read asks the next replica after this long.
    pub hedge_after: Duration,
    /// A call is lost if its worker answers nothing for this long, plus a second per 16 MiB of
    /// unanswered requests (four seconds at most).
    pub replica_timeout: Duration,
    /// An operation without an outcome for this long ends with an error.
    pub request_timeout: Duration,
    /// The timeout that applies instead of `request_timeout` while a quorum of the replicas is merely slow.
    pub slow_timeout: Duration,
    /// How long operations wait for a replica to come back while less than a quorum is in reach.
    pub quorum_grace: Duration,
    pub value_bytes_max: usize,
    /// The most elements that a collection may have. `collection_bytes_max` limits its size.
    pub collection_len_max: usize,
    pub collection_bytes_max: usize,
    /// The length of the longest value that is stored in its row, in bytes. Longer values are stored as bodies.
    pub inline_bytes_max: usize,
    /// The capacity of the owner cache, in bytes.
    pub cache_bytes: usize,
    /// The memory for decoded collections in bytes, not counting their pages.
    pub opened_bytes: usize,
}

impl Tuning {
    /// Checks a value against the size limits.
    fn check(&self, content: &Content) -> Result<(), OpError> {
        if content.is_quarantined() {
            return Err(OpError::Damaged);
        }
        if content.body().is_some() {
            // It was checked when its bytes were written.
            return Ok(());
        }
        let open = content.open().filter(|open| open.data_type() != tercet_common::DataType::String);
        if let Some(open) = open.filter(|open| open.count() > self.collection_len_max) {
            return Err(OpError::TooManyElements { len: open.count(), max: self.collection_len_max });
        }
        let max = if open.is_some() { self.collection_bytes_max } else { self.value_bytes_max };
        let len = content.data_len();
        if len > max { Err(OpError::ValueTooLarge { len, max }) } else { Ok(()) }
    }
}

/// How long lost or refused requests wait before they are sent again; doubles up to the replica
/// timeout.
const RESEND_AFTER: Duration = Duration::from_millis(20);
/// The most operations that share one put.
const COMBINE_LEN_MAX: usize = 1_024;
/// Bytes of values that combined operations may produce on the way; bounds the work of APPEND
/// storms.
const COMBINE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A finished operation, which the shell delivers outside its lock.
///
/// `since` is when the operation was submitted.
pub enum Completion {
    Read {
        done: ReadDone,
        result: Result<Option<Found>, OpError>,
        /// Whether the caller needs the value's bytes, even if they must be fetched.
        whole: bool,
        since: Duration,
    },
    Write {
        update: Box<dyn Update>,
        outcome: Result<Written, OpError>,
        blind: bool,
        since: Duration,
    },
    Flush {
        done: FlushDone,
        result: Result<(), OpError>,
        since: Duration,
    },
    /// The end of a [`Core::rewrite`] or of a probe. Metrics do not count these as operations of clients.
    Rewrite {
        done: FlushDone,
        result: Result<(), OpError>,
    },
}

impl Completion {
    pub fn deliver(self) {
        match self {
            Self::Read { done, result, .. } => done(result),
            Self::Write { update, outcome, .. } => update.finish(outcome),
            Self::Flush { done, result, .. } | Self::Rewrite { done, result } => done(result),
        }
    }
}

pub type ReadDone = Box<dyn FnOnce(Result<Option<Found>, OpError>) + Send>;
pub type FlushDone = Box<dyn FnOnce(Result<(), OpError>) + Send>;

/// The effects for the shell to perform.
#[derive(Default)]
pub struct Outbox {
    pub sends: Vec<Outgoing>,
    pub completions: Vec<Completion>,
    /// Calls that ended, for metrics and circuit breakers.
    pub ended: Vec<Ended>,
    pub counts: Counts,
    /// Writes that replicas may have missed, for the repair queue and healing.
    pub missed: Vec<(WorkerIx, Missed)>,
    /// The keys whose tombstones a quorum has acknowledged, for their collection.
    pub tombstones: Vec<Key>,
    /// Whether reads wait for a read-index check, which the shell must begin with [`Core::prove`].
    pub read_index_due: bool,
    pub transfers: Vec<Transfer>,
    pub packings: Vec<Packing>,
    pub lacking: Vec<Lacking>,
    pub side_effects: SideEffects,
    /// Keys whose base may be an in-doubt write. The shell must note them before it sends anything.
    pub in_doubt_bases: Vec<Key>,
    /// The number of operations that transactions or the sweeper have started. Each ends in a completion.
    pub internal_operations: usize,
    /// Pinned keys at which operations have been parked, for [`transactions::Event::Parked`].
    pub parked: Vec<Key>,
}

impl Outbox {
    /// Whether there is anything to deliver, announce, repair or count.
    pub fn has_results(&self) -> bool {
        !self.completions.is_empty()
            || !self.ended.is_empty()
            || !self.missed.is_empty()
            || !self.tombstones.is_empty()
            || self.counts != Counts::default()
            || self.side_effects != SideEffects::default()
    }

    /// Whether the shell has to act before the core's next event.
    pub fn is_urgent(&self) -> bool {
        !self.sends.is_empty()
            || !self.completions.is_empty()
            || !self.transfers.is_empty()
            || !self.packings.is_empty()
            || self.read_index_due
            || self.internal_operations > 0
            || self.counts.lease_held > 0
    }
}

/// Changes of keys that no running command has asked for, so that none will announce them.
#[derive(Default, Debug, PartialEq, Eq)]
pub struct SideEffects {
    pub expired: Vec<Key>,
    /// Keys that may have changed: a version from an earlier term, perhaps that of an uncertain
    /// write, was made to stand, or the put that ends an expired version is uncertain.
    pub doubtful: Vec<Key>,
    /// Whether a partition was taken over from another frontend, which may have changed any of its keys.
    pub had_rival: bool,
}

/// A request to a worker.
pub struct Outgoing {
    pub worker: WorkerIx,
    pub call: CallId,
    pub request: ReplicaRequest,
    pub priority: Priority,
}

/// How urgently a request's reply is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Priority {
    /// Whether the quorum can do without this reply, so that the link may delay the request to batch it.
    pub is_deferred: bool,
    /// Whether no client waits for this put, so that it travels and commits apart from those of clients.
    pub is_upkeep: bool,
}

/// A write that one replica lacks, although other replicas hold it or may hold it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Missed {
    Key(Key),
    /// The replica lacks this flush, which is chosen and may be sent to it again.
    Flush {
        partition: PartitionId,
        ballot: Ballot,
        clock: VectorClock,
    },
    /// A flush with an unknown outcome, which must not be resent. A comparison resolves it.
    UncertainFlush(PartitionId),
    /// The replica lacks a write in this partition that a read cannot repair. A delta sync finds it.
    Unrepaired(PartitionId),
}

/// Counters of the core's events, for metrics. The shell adds them up and clears them.
#[derive(Default, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    pub combined: u64,
    pub repairs_replicated: u64,
    pub repairs_rewritten: u64,
    pub hedged_unequal: u64,
    pub hedged_slow: u64,
    pub hedged_failed: u64,
    pub takeovers: u64,
    pub takeovers_failed: u64,
    pub clock_conflicts: u64,
    pub expired: u64,
    /// Acknowledged puts that give a key an expiry. Renewals do not count, as far as the owner cache can tell.
    pub expiring: u64,
    /// The number of reads answered from the owner cache. `unproven` counts the hits whose read-index check failed.
    pub cached: u64,
    pub unproven: u64,
    /// The number of reads that were answered under a lease. `lease_missed` counts those for which no lease held.
    pub lease_held: u64,
    pub lease_missed: u64,
}

/// A replica call that ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    pub worker: WorkerIx,
    pub kind: CallKind,
    pub outcome: CallOutcome,
    pub took: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    Prepare,
    Put,
    Get,
    GetForWrite,
    Replicate,
    Flush,
    Promises,
    Sync,
}

impl CallKind {
    /// The metric labels of the kinds of calls, in the order of their discriminants.
    pub const NAMES: [&str; 8] =
        ["prepare", "put", "get", "get_for_write", "replicate", "flush", "promises", "sync"];

    fn of(request: &ReplicaRequest) -> Self {
        match request {
            ReplicaRequest::Prepare { .. } => Self::Prepare,
            ReplicaRequest::Put { .. } => Self::Put,
            ReplicaRequest::Get { .. } => Self::Get,
            ReplicaRequest::GetForWrite { .. } => Self::GetForWrite,
            ReplicaRequest::Replicate { .. } => Self::Replicate,
            ReplicaRequest::Flush { .. } => Self::Flush,
            ReplicaRequest::Promises { .. } => Self::Promises,
            ReplicaRequest::Sync(_) => Self::Sync,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    Ok,
    Refused,
    Unknown,
    Timeout,
    Unreachable,
}

impl CallOutcome {
    /// The metric labels of the outcomes of calls, in the order of their discriminants.
    pub const NAMES: [&str; 5] = ["ok", "refused", "unknown", "timeout", "unreachable"];
}

/// The operation that a call to a replica belongs to, and that gets its answer.
#[derive(Clone, Copy, Debug)]
enum Target {
    /// The call belongs to this read, in this round. Answers to earlier rounds are stale.
    Read(Id, u32),
    /// The call belongs to this key queue, in this round.
    KeyQueue(Id, u32),
    Prepare(PartitionId, u32),
    Flush(PartitionId, u32),
    /// The call reads a range of a partition's key hashes, to fill its Bloom filter.
    Filter(PartitionId, u32),
    /// A round of read-index checks, or else the renewal of a lease. `asked_at` is on the [`LeaseClock`].
    Promises {
        round: Option<Id>,
        asked_at: Duration,
    },
    /// A repair of a row or a flush. No client waits for it.
    Repair(PartitionId),
}

/// A request to a replica that has not been answered yet.
struct Call {
    worker: WorkerIx,
    target: Target,
    kind: CallKind,
    sent: Duration,
    /// The request's approximate size in bytes, which counts towards its worker's bytes in flight.
    weight: usize,
    /// The version that a put or repair carries. The call may outlive its key queue.
    row: Option<(Key, Ballot)>,
    /// The key and body of the large value that the request's row refers to, if any.
    body: Option<Box<(Key, Body)>>,
}

impl Call {
    /// Returns the key and ballot that the call writes, if it is a put.
    fn put(&self) -> Option<&(Key, Ballot)> {
        self.row.as_ref().filter(|_| self.kind == CallKind::Put)
    }
}

/// How a call ended.
enum Answer {
    Reply(ReplicaReply),
    /// No answer will come, because the call timed out or the link broke. The request may still have taken effect.
    Lost,
}

/// The coordinator's state for a subset of the partitions.
pub struct Core {
    me: Incarnation,
    tuning: Tuning,
    /// The last sequence number that this core has given to a ballot or body. It never restarts: see [`Ballot`].
    seq: u64,
    now: Duration,
    /// The time by which clients' keys expire. It differs from `time_of_day` only while their expiry is suspended.
    wall: UnixMillis,
    time_of_day: UnixMillis,
    names: Vec<WorkerId>,
    available: Vec<bool>,
    /// When each unavailable worker was last available.
    left_at: Vec<Option<Duration>>,
    /// The signs of life in each worker's replies, by worker index.
    signs: Vec<Signs>,
    /// The approximate bytes of unanswered requests, by worker index.
    bytes_in_flight: Vec<usize>,
    /// Repairs in flight, by worker.
    repairs: Vec<usize>,
    partitions: Vec<Option<Partition>>,
    /// The queues of the keys that have operations waiting or in flight. None is idle between two events.
    queues: Arena<KeyQueue>,
    /// The id of each key's queue. It has exactly one entry for each queue in `queues`.
    queue_of: HashMap<Key, Id>,
    /// Pinned keys, and the operations that are parked at each.
    pins: HashMap<Key, VecDeque<Queued>>,
    reads: Arena<Read>,
    /// The read of each key whose answer may be cached. A put of the key removes the entry.
    cacheable: HashMap<Key, Id>,
    cache: OwnerCache,
    expired: ExpiredKeys,
    filters: Filters,
    read_index: ReadIndex,
    /// The state of read leases, or `None` if they are off. Then no read depends on a clock.
    lease: Option<Lease>,
    opened: CollectionCache,

    straggler: Straggler,
    calls: Arena<Call>,
    timers: Timers,
    /// The state of the pseudo-random generator that spreads the retries of take-overs.
    jitter: u64,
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
        let mut table: Vec<Option<Partition>> = Vec::new();
        for (id, group) in partitions {
            // No longer than needed, because the simulation creates thousands of cores per second.
            if table.len() <= id.index() {
                table.resize_with(id.index() + 1, || None);
            }
            table[id.index()] = Some(Partition::new(group));
        }
        let (available, signs) = (vec![false; names.len()], vec![Signs::default(); names.len()]);
        let (bytes_in_flight, repairs) = (vec![0; names.len()], vec![0; names.len()]);
        let left_at = vec![None; names.len()];
        let cache = OwnerCache::new(tuning.cache_bytes);
        let opened = CollectionCache::new(tuning.opened_bytes, pager);
        // An arbitrary choice, until some worker turns out to be slow.
        let straggler = Straggler::new(names.len().saturating_sub(1) as WorkerIx);
        Self {
            me,
            tuning,
            seq: 0,
            now: Duration::ZERO,
            wall: UnixMillis(0),
            time_of_day: UnixMillis(0),
            names,
            available,
            left_at,
            signs,
            bytes_in_flight,
            repairs,
            partitions: table,
            queues: Arena::new(CallId::BITS),
            queue_of: HashMap::new(),
            pins: HashMap::new(),
            reads: Arena::new(CallId::BITS),
            cacheable: HashMap::new(),
            cache,
            expired: ExpiredKeys::default(),
            filters: Filters::default(),
            read_index: ReadIndex::new(),
            lease: None,
            opened,

            straggler,
            calls: Arena::new(CallId::BITS),
            timers: Timers::default(),
            jitter: me.0 | 1,
            out: Outbox::default(),
        }
    }

    /// Sets the time for the following events. `now` is on a clock that never goes back, and `wall` is the time of
    /// day, by which keys expire.
    pub fn at(&mut self, now: Duration, wall: UnixMillis) {
        self.now = self.now.max(now);
        (self.wall, self.time_of_day) = (wall, wall);
    }

    /// Judges the expiry of clients' keys by another time than the time of day, until the next call of [`Self::at`].
    pub fn expire_by(&mut self, wall: UnixMillis) {
        self.wall = wall;
    }

    /// The time by which this key expires. A follower leaves clients' keys to its source, but the hidden keys that
    /// expire, such as cached scripts, are its own.
    fn wall_of(&self, key: &Key) -> UnixMillis {
        if key.database().is_hidden() { self.time_of_day } else { self.wall }
    }

    /// Whether this version has expired by the [time for its key](Self::wall_of).
    fn has_expired(&self, row: &Row) -> bool {
        row.content.is_expired(self.wall_of(&row.key))
    }

    /// Starts a client's operation. Its completion comes out exactly once.
    pub fn submit(&mut self, op: Op) {
        let deadline = self.now + self.tuning.request_timeout;
        match op {
            Op::Write(op) => {
                let queued = Queued::write(op, self.now, deadline);
                self.enqueue(queued);
            }
            Op::Read(op) => {
                if let Some(op) = self.defer(op, deadline) {
                    self.ask_replicas(op, self.now, deadline);
                }
            }
        }
    }

    fn ask_replicas(&mut self, op: ReadOp, since: Duration, deadline: Duration) {
        if op.level == ReadLevel::Quorum && self.is_in_use(&op.key) {
            // The key has a write under way or waiting: the read takes its place behind it.
            self.enqueue(Queued::confirm(op, since, deadline));
        } else {
            self.start_read(op, since, deadline);
        }
    }

    /// Deletes all keys of a partition.
    pub fn flush(&mut self, partition: PartitionId, done: FlushDone) {
        if let Some(done) = self.spare_flush(partition, done) {
            self.start_flush(partition, done);
        }
    }

    /// Prefetches the state that the replies to these calls will need.
    pub fn expect(&self, calls: impl Iterator<Item = CallId>) {
        let calls = calls.filter_map(|call| self.calls.get(Id::from_raw(call.0)));
        let queues = calls.filter_map(|call| match call.target {
            Target::KeyQueue(id, _) => self.queues.get(id),
            _ => None,
        });
        self.cache.warm(queues.map(|queue| &queue.key));
    }

    /// Handles a replica's reply.
    pub fn reply(&mut self, call: CallId, reply: ReplicaReply) {
        if let Some(call) = self.calls.remove(Id::from_raw(call.0)) {
            self.signs[usize::from(call.worker)].replied(&reply, self.now, &self.tuning);
            let outcome = match &reply {
                ReplicaReply::Refused(_) => CallOutcome::Refused,
                ReplicaReply::Unknown => CallOutcome::Unknown,
                ReplicaReply::Prepared { .. }
                | ReplicaReply::Stored
                | ReplicaReply::Version(_)
                | ReplicaReply::Flawed(..)
                | ReplicaReply::Promises(_)
                | ReplicaReply::Synced(_) => CallOutcome::Ok,
            };
            self.answer(call, Answer::Reply(damage::verified(reply)), outcome);
        }
    }

    /// Sets whether a worker may be asked: its link is up and its breaker closed.
    pub fn peer(&mut self, worker: WorkerIx, available: bool) {
        let Some(flag) = self.available.get_mut(usize::from(worker)) else { return };
        let came_back = available && !*flag;
        let left = std::mem::replace(flag, available) && !available;
        if left {
            self.left_at[usize::from(worker)] = Some(self.now);
        }
        if came_back {
            self.wake_partitions_of(worker);
        }
    }

    /// Ends all calls to a worker whose link broke.
    pub fn link_lost(&mut self, worker: WorkerIx) {
        self.read_index.link_lost(worker);
        let lost: Vec<Id> =
            self.calls.iter().filter(|(_, call)| call.worker == worker).map(|(id, _)| id).collect();
        for id in lost {
            self.lose(id, CallOutcome::Unreachable);
        }
    }

    /// Ends a call that did not fit its link's queue, and so had no effect.
    pub fn not_sent(&mut self, call: CallId) {
        if let Some(call) = self.calls.remove(Id::from_raw(call.0)) {
            self.answer(call, Answer::Reply(ReplicaReply::Refused(Refusal::Busy)), CallOutcome::Refused);
        }
    }

    /// Runs all timers that are due.
    pub fn tick(&mut self) {
        while let Some(timer) = self.timers.pop_due(self.now) {
            match timer {
                Timer::Call(id) => self.call_timer(id),
                Timer::Read(id) => self.read_timer(id),
                Timer::KeyQueue(id, round) => self.queue_timer(id, round),
                Timer::Partition(id) => self.partition_timer(id),
                Timer::Flush(id) => self.flush_timer(id),
                Timer::ReadIndex(id) => self.read_index_timer(id),
                Timer::Hold(id) => self.hold_timer(id),
            }
        }
    }

    /// Returns the time at which [`Self::tick`] has to be called next, or `None` if no timer is set.
    pub fn next_timer(&self) -> Option<Duration> {
        self.timers.next()
    }

    /// Returns the number of partitions that this core owns.
    pub fn owned(&self) -> usize {
        self.partitions.iter().flatten().filter(|p| p.promise().is_some()).count()
    }

    /// Returns the numbers of key queues, reads and replica calls that are under way, for tests and status.
    pub fn in_flight(&self) -> (usize, usize, usize) {
        (self.queues.len(), self.reads.len() + self.cache.reads() + self.read_index.reads(), self.calls.len())
    }

    /// The (partition, worker) pairs with unanswered writes or repairs.
    pub fn being_written(&self) -> impl Iterator<Item = (PartitionId, WorkerIx)> {
        let partition = |call: &Call| match (call.put(), call.target) {
            (Some((key, _)), _) => Some(key.partition()),
            (None, Target::Flush(id, _) | Target::Repair(id)) => Some(id),
            _ => None,
        };
        self.calls.iter().filter_map(move |(_, call)| Some((partition(call)?, call.worker)))
    }

    /// Returns the number of key queues that wait for their partition to be owned or reachable.
    pub fn waiting(&self) -> usize {
        self.partitions.iter().flatten().map(Partition::waiting).sum()
    }

    fn lose(&mut self, id: Id, outcome: CallOutcome) {
        if let Some(call) = self.calls.remove(id) {
            self.answer(call, Answer::Lost, outcome);
        }
    }

    fn answer(&mut self, call: Call, answer: Answer, outcome: CallOutcome) {
        self.bytes_in_flight[usize::from(call.worker)] -= call.weight;
        if let (Answer::Reply(ReplicaReply::Refused(Refusal::NoBody)), Some((key, body))) =
            (&answer, call.body.as_deref())
        {
            self.out.lacking.push(Lacking { worker: call.worker, key: key.clone(), body: *body });
        }
        let took = self.now.saturating_sub(call.sent);
        self.out.ended.push(Ended { worker: call.worker, kind: call.kind, outcome, took });
        match call.target {
            Target::Read(id, round) => self.read_answer(id, round, call.worker, answer),
            Target::KeyQueue(id, round) if self.awaits(id, round) => {
                self.queue_answer(id, call.worker, answer)
            }
            Target::KeyQueue(..) => self.late_put(call, &answer),
            Target::Prepare(id, round) => self.prepare_answer(id, round, call.worker, answer),
            Target::Flush(id, round) => self.flush_answer(id, round, call.worker, answer),
            Target::Filter(id, round) => self.filter_answer(id, round, answer),
            Target::Promises { round, asked_at } => {
                self.promises_answer(round, asked_at, call.worker, answer)
            }
            Target::Repair(partition) => self.repair_answer(partition, call, &answer),
        }
    }

    /// Handles the reply to a put that has already ended. A failure counts as missed, unless the
    /// replica has a newer version or has left.
    fn late_put(&mut self, call: Call, answer: &Answer) {
        let missed = match answer {
            Answer::Lost | Answer::Reply(ReplicaReply::Unknown) => true,
            Answer::Reply(ReplicaReply::Refused(refusal)) => match refusal {
                Refusal::Busy
                | Refusal::Unavailable
                | Refusal::Promise { .. }
                | Refusal::GcThreshold { .. }
                | Refusal::Epoch { .. }
                | Refusal::NotMember
                | Refusal::NoRoom
                | Refusal::NoBody => true,
                Refusal::Superseded { .. } | Refusal::KeyCollision | Refusal::Invalid | Refusal::Damaged => {
                    false
                }
            },
            Answer::Reply(_) => false,
        };
        if let (true, Some((key, _))) = (missed, call.row) {
            self.missed(call.worker, &key);
        }
    }

    /// Whether repairs of a worker are under way.
    pub fn is_repairing(&self, worker: WorkerIx) -> bool {
        self.repairs.get(usize::from(worker)).is_some_and(|repairs| *repairs > 0)
    }

    /// Whether a repair of one of the partition's replicas is under way.
    pub fn is_repairing_in(&self, id: PartitionId) -> bool {
        self.repairs.iter().any(|repairs| *repairs > 0)
            && self.calls.iter().any(|(_, call)| matches!(call.target, Target::Repair(of) if of == id))
    }

    /// Handles the reply to a repair. Temporary failures are retried; permanent refusals are not.
    fn repair_answer(&mut self, partition: PartitionId, call: Call, answer: &Answer) {
        self.repairs[usize::from(call.worker)] -= 1;
        let is_replica = self.partition(partition).is_some_and(|p| p.group.replicas.contains(&call.worker));
        let again = match answer {
            Answer::Lost | Answer::Reply(ReplicaReply::Unknown) => true,
            Answer::Reply(ReplicaReply::Refused(refusal)) => match refusal {
                // A missing body is being sent meanwhile.
                Refusal::Busy | Refusal::NoBody => true,
                // A joining replica gets the key through its copy.
                _ if !is_replica => return,
                Refusal::Unavailable
                | Refusal::NoRoom
                | Refusal::Promise { .. }
                | Refusal::GcThreshold { .. }
                | Refusal::Epoch { .. }
                | Refusal::NotMember => false,
                Refusal::Superseded { .. } | Refusal::KeyCollision | Refusal::Invalid | Refusal::Damaged => {
                    return;
                }
            },
            Answer::Reply(_) => return,
        };
        match (call.kind, call.row) {
            (CallKind::Flush, _) => self.lacks(call.worker, partition, || Missed::UncertainFlush(partition)),
            (_, Some((key, _))) if again => self.missed(call.worker, &key),
            (_, Some(_)) => self.lacks(call.worker, partition, || Missed::Unrepaired(partition)),
            // A version that is not known to be chosen.
            (_, None) => {}
        }
    }

    /// Reports that a replica may have missed a version of this key.
    fn missed(&mut self, worker: WorkerIx, key: &Key) {
        self.lacks(worker, key.partition(), || Missed::Key(key.clone()));
    }

    fn lacks(&mut self, worker: WorkerIx, partition: PartitionId, missed: impl FnOnce() -> Missed) {
        if self.partition(partition).is_some_and(|p| p.group.contains(worker)) {
            self.out.missed.push((worker, missed()));
        }
    }

    /// Resends a chosen flush to a replica that missed it. A failure is reported as missed again.
    pub fn repair_flush(
        &mut self,
        worker: WorkerIx,
        partition: PartitionId,
        ballot: Ballot,
        clock: VectorClock,
    ) {
        let Some(epoch) = self.partition(partition).map(|p| p.group.epoch) else { return };
        let request = ReplicaRequest::Flush { partition, ballot, clock: clock.clone(), chosen: Some(epoch) };
        if !self.call(worker, Target::Repair(partition), request) {
            self.lacks(worker, partition, || Missed::Flush { partition, ballot, clock });
        }
    }

    /// Sends a request if the worker is available, and returns whether it did.
    fn call(&mut self, worker: WorkerIx, target: Target, request: ReplicaRequest) -> bool {
        self.call_with(worker, target, request, Priority::default())
    }

    fn call_with(
        &mut self,
        worker: WorkerIx,
        target: Target,
        request: ReplicaRequest,
        priority: Priority,
    ) -> bool {
        if !self.is_available(worker) {
            return false;
        }
        let weight = request.weight();
        let kind = CallKind::of(&request);
        let row = match &request {
            ReplicaRequest::Put { row } | ReplicaRequest::Replicate { row, chosen: true, .. } => {
                Some((row.key.clone(), row.ballot))
            }
            _ => None,
        };
        let body = request.bodies().first().map(|&(key, body)| Box::new((key.clone(), body)));
        self.bytes_in_flight[usize::from(worker)] += weight;
        self.repairs[usize::from(worker)] += usize::from(matches!(target, Target::Repair(_)));
        let id = self.calls.insert(Call { worker, target, kind, sent: self.now, weight, row, body });
        self.out.sends.push(Outgoing { worker, call: CallId(id.raw()), request, priority });
        self.timers.set_call(self.now + self.tuning.replica_timeout, id);
        true
    }

    fn is_available(&self, worker: WorkerIx) -> bool {
        self.available.get(usize::from(worker)).copied().unwrap_or(false)
    }

    fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.partitions.get(id.index())?.as_ref()
    }

    fn partition_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.partitions.get_mut(id.index())?.as_mut()
    }

    fn next_seq(&mut self) -> u64 {
        self.seq += 1;
        self.seq
    }

    /// Returns a pseudo-random duration below `span`. It comes from a xorshift generator, and serves only to spread
    /// retries.
    fn jitter(&mut self, span: Duration) -> Duration {
        self.jitter ^= self.jitter << 13;
        self.jitter ^= self.jitter >> 7;
        self.jitter ^= self.jitter << 17;
        span.mul_f64((self.jitter >> 40) as f64 / (1u64 << 24) as f64)
    }

    fn resend_delay(&self, attempt: u32) -> Duration {
        (RESEND_AFTER * (1 << attempt.min(8))).min(self.tuning.replica_timeout)
    }

    fn name(&self, worker: WorkerIx) -> WorkerId {
        self.names[usize::from(worker)].clone()
    }

    /// Returns the row with its collection decoded, if that is cached or quick to decode. Returns `None` otherwise,
    /// and for other types.
    pub fn opened(&mut self, row: &Row) -> Option<Arc<Row>> {
        self.opened.open(row)
    }

    fn complete_read(&mut self, op: ReadOp, since: Duration, mut result: Result<Option<Found>, OpError>) {
        if !op.whole && matches!(result, Ok(None)) && transactions::names::is_probe(&op.key) {
            let done = Box::new(move |_| (op.done)(Ok(None)));
            return self.out.completions.push(Completion::Rewrite { done, result: Ok(()) });
        }
        if let Ok(Some(found)) = &mut result
            && let Some(open) = self.opened.show(&found.row, op.whole)
        {
            found.row = open;
        }
        self.out.completions.push(Completion::Read { done: op.done, result, whole: op.whole, since });
    }

    /// Checks that the ballots and vector clocks in the replicas' answers do not contradict each other
    /// (`docs/protocol/writes.md#vector-clocks`). Where they do, the worker with the lower version is sent the
    /// higher one as it is, and keeps both for people to look at.
    fn check_clocks(&mut self, epoch: Epoch, answers: &[(WorkerIx, ReplicaVersion)]) {
        let rows = || answers.iter().filter_map(|(worker, held)| Some((*worker, held.row.as_ref()?)));
        let pairs = rows().flat_map(|(_, higher)| rows().map(move |(worker, lower)| (worker, lower, higher)));
        let wrong =
            pairs.filter(|(_, lower, higher)| lower.ballot < higher.ballot && lower.contradicts(higher));
        let wrong: Vec<(WorkerIx, Row)> = wrong.map(|(worker, _, higher)| (worker, higher.clone())).collect();
        for (worker, row) in wrong {
            self.out.counts.clock_conflicts += 1;
            let target = Target::Repair(row.key.partition());
            self.call(worker, target, ReplicaRequest::Replicate { row, chosen: false, epoch });
        }
    }
}
