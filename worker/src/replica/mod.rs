//! The rules of a replica: what a worker may accept, when it may answer, and what.
//!
//! This code never waits, reads a clock or touches a socket. A driver feeds in requests and the
//! results of database calls, asks which call to make next, and takes the answers. The simulation
//! drives exactly this code.
//!
//! ```text
//!   submit ──▶ ┌─────────┐ ──▶ next_commit    ─▶ database ─▶ on_commit
//!              │ Replica │ ──▶ next_read      ─▶ database ─▶ on_read
//!   answers ◀─ │         │ ──▶ next_promises  ─▶ database ─▶ on_promises
//!              │         │ ──▶ next_scan      ─▶ database ─▶ on_scan
//!              └─────────┘ ──▶ next_change    ─▶ database ─▶ on_change
//! ```
//!
//! The golden rule: *refused* means not applied, and never will be; *stored* means durable;
//! everything else is *unknown*. The rules in short; their reasons are in
//! `docs/protocol/writes.md#ballots-and-promises`:
//!
//! - A promise binds from its arrival. It is answered once it is durable **and** every earlier
//!   write has ended; otherwise a write that had passed its check could commit after the answer.
//! - A write raises the promise to its own term, in the same transaction.
//! - The cache changes only after COMMIT, and a read fills it only if no commit ended in its
//!   partition meanwhile.
//! - A partition is served only in the epoch that the current configuration gives it. Holding a
//!   configuration binds like a promise of that epoch.
//! - A joining replica shows nothing of its own from before its epoch until the copy has passed it.
//! - A commit with an unknown outcome closes the replica. Nothing is served until the store is
//!   reopened, which ends any leftover transaction.
//!
//! Example: `a@1.1.7` waits for its commit when `prepare(term 2)` arrives. From now on term 1 is
//! refused. When `a` is committed and the promise is durable, the prepare is answered with a vector
//! that includes `a`.
//!
//! [`Replica`] applies these rules, in one file for each kind of request. It keeps its queues in these parts:
//!
//! | Part | The question that it answers |
//! |---|---|
//! | `Membership` | Is this worker a replica of the partition, and in which epoch? |
//! | `Quota`, `DiskRoom` | Is there room for this request, in memory and on the disk? |
//! | `Barrier` | Have the partition's earlier writes ended? |
//! | `PromiseQueue` | Which promises are made durable next? |
//! | `Leases` | May another frontend still answer reads of this partition? |
//! | `WriteQueue`, `ReadQueue` | Which keys share the next commit, or the next read? |
//! | `Scans`, `Changes` | Which sync requests are ready, and which are running? |
//! | `RowCache` | What is known of a key without reading it? |
//! | `Conflicts` | Which contradictory versions have yet to be saved? |

mod barrier;
mod cache;
mod change;
mod commit;
mod conflict;
mod copying;
mod damage;
mod lease;
mod membership;
mod partition;
mod promise;
mod quota;
mod read;
mod reads;
mod room;
mod scan;
mod summary;
mod sync_job;
#[cfg(test)]
mod tests;
mod writes;

use hashbrown::HashMap;
use strum::{IntoStaticStr, VariantArray};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{
    Ballot, Content, DataType, Epoch, KeyHash, PARTITIONS, PartitionId, Promise, Refusal, ReplicaReply,
    ReplicaRequest, Row, RowId,
};

use self::cache::RowCache;
pub use self::change::ChangeId;
use self::change::Changes;
pub use self::commit::CommitId;
use self::conflict::Conflicts;
pub use self::damage::DamageReport;
use self::lease::Leases;
pub use self::membership::{Membership, PartitionRole, Role};
use self::partition::Partition;
use self::promise::PromiseQueue;
use self::quota::Quota;
pub use self::read::ReadId;
use self::reads::{LookUp, ReadQueue};
use self::room::{Cargo, DiskRoom};
use self::scan::Scans;
pub use self::scan::{ScanId, ScanJob, ScanResult};
pub use self::summary::SummaryFold;
use self::sync_job::SyncJob;
use self::writes::{WriteQueue, Writer};
use crate::store::{Conflict, PartitionRecord, Room, StoreError};

/// Bounds of a replica.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Limits on pending writes, and separately on pending sync requests. A single write may exceed
    /// the byte limit.
    pub queue_len_max: usize,
    pub queue_bytes_max: usize,
    pub cache_bytes: usize,
    pub value_bytes_max: usize,
    /// Rows of one transaction, and their bytes (one row alone may be larger).
    pub batch_rows_max: usize,
    pub batch_bytes_max: usize,
}

impl Limits {
    /// Whether the value is within the size limit. Only the owner can check large collections,
    /// because their logs include outdated elements.
    fn allow(&self, row: &Row) -> bool {
        match &row.content {
            Content::Large { data_type, .. } if *data_type != DataType::String => true,
            content if content.root().is_some() || row.key.database() == tercet_common::Database::PAGES => {
                true
            }
            // The transaction log holds many values.
            _ if row.key.database() == tercet_common::Database::TRANSACTIONS => true,
            content => content.data_len() <= self.value_bytes_max,
        }
    }
}

/// The kind of a request, used as a metric label.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum Op {
    Put,
    Get,
    GetForWrite,
    Prepare,
    Replicate,
    Flush,
    Promises,
    Sync,
}

impl Op {
    fn of(request: &ReplicaRequest) -> Self {
        match request {
            ReplicaRequest::Put { .. } => Self::Put,
            ReplicaRequest::Get { .. } => Self::Get,
            ReplicaRequest::GetForWrite { .. } => Self::GetForWrite,
            ReplicaRequest::Prepare { .. } => Self::Prepare,
            ReplicaRequest::Replicate { .. } => Self::Replicate,
            ReplicaRequest::Flush { .. } => Self::Flush,
            ReplicaRequest::Promises { .. } => Self::Promises,
            ReplicaRequest::Sync(_) => Self::Sync,
        }
    }
}

/// Identifies a request and is echoed with its answer. The replica only compares tickets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket {
    pub caller: u64,
    pub id: u64,
    pub op: Op,
    /// When it arrived, in microseconds on the driver's clock.
    pub arrived_us: u64,
    /// Whether no client waits for the request.
    pub is_upkeep: bool,
}

/// A request with its row id, computed before taking any lock.
#[derive(Debug)]
pub struct Arrival {
    ticket: Ticket,
    /// The request's partition and epoch.
    scope: Option<(PartitionId, Epoch)>,
    row_id: RowId,
    cargo: Option<Cargo>,
    body: Body,
}

#[derive(Debug)]
enum Body {
    /// Any but a sync request.
    Request(ReplicaRequest),
    /// A sync request, after the stateless checks.
    Sync(Result<SyncJob, Refusal>),
    /// A row was damaged on its way here. The sender tries again.
    Damaged,
}

impl Arrival {
    pub fn new(caller: u64, id: u64, arrived_us: u64, request: ReplicaRequest) -> Self {
        let ticket = Ticket { caller, id, op: Op::of(&request), arrived_us, is_upkeep: false };
        let scope = request.scope();
        let hash = match &request {
            ReplicaRequest::Put { row } | ReplicaRequest::Replicate { row, .. } => row.key.hash(),
            ReplicaRequest::Get { key, .. } | ReplicaRequest::GetForWrite { key, .. } => key.hash(),
            _ => KeyHash([0; 16]),
        };
        let partition = scope.map_or(PartitionId::MIN, |(partition, _)| partition);
        let cargo = Cargo::of(&request);
        let body = match request {
            _ if request.rows().iter().any(Row::is_damaged) => Body::Damaged,
            ReplicaRequest::Sync(request) => Body::Sync(SyncJob::parse(*request)),
            request => Body::Request(request),
        };
        Self { ticket, scope, row_id: RowId { partition, hash }, cargo, body }
    }

    /// Says whether no client waits for the request. Such writes are committed apart from the others.
    pub fn with_upkeep(mut self, is_upkeep: bool) -> Self {
        self.ticket.is_upkeep = is_upkeep;
        self
    }

    /// Whether its outcome depends on the [room on the disk](Replica::set_room).
    pub fn needs_room(&self) -> bool {
        self.cargo.is_some()
    }

    pub fn ticket(&self) -> Ticket {
        self.ticket
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    pub ticket: Ticket,
    pub reply: ReplicaReply,
}

/// The work that the driver may ask for now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Work {
    pub commit: bool,
    pub read: bool,
    pub promises: bool,
    pub lease_record: bool,
    pub lease_timer: bool,
    pub scan: bool,
    pub change: bool,
    pub conflict: bool,
    /// The store is lost: open it again once every call has ended.
    pub reopen: bool,
}

/// Numbers for metrics and heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    pub waiting_writes: usize,
    pub waiting_reads: usize,
    /// Sync requests that are accepted and not ended.
    pub sync_jobs: usize,
    pub cache_hits: u64,
    pub cache_misses: u64,
    pub cache_bytes: usize,
    pub cache_rows: usize,
    pub read_only: bool,
    /// A copy for a ring change has just been refused, and the disk still has no room for it.
    pub refuses_copies: bool,
    /// A repair has just been refused, and the disk still has no room for it.
    pub refuses_repairs: bool,
    /// Incoming rows whose clocks contradicted their ballots.
    pub conflicts: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Not opened yet, or closed for good.
    Closed,
    Open,
    Lost,
}

/// The state of all partitions on one worker.
pub struct Replica {
    limits: Limits,
    phase: Phase,
    /// The disk is full, or commits are not durable: writes are refused until a probe commits.
    read_only: bool,
    disk: DiskRoom,
    membership: Membership,
    partitions: Vec<Partition>,
    writes: WriteQueue,
    /// Counts the accepted writes, whether they wait or are being committed.
    write_quota: Quota,
    commits: HashMap<CommitId, commit::InFlight>,
    reads: ReadQueue,
    looking_up: HashMap<ReadId, Vec<LookUp>>,
    scans: Scans,
    changes: Changes,
    /// Counts the accepted scans and changes.
    sync_quota: Quota,
    promises: PromiseQueue,
    /// Counts the requests that wait for a promise. They have no weight.
    waiter_quota: Quota,
    /// How many times a promise was raised.
    raised: u64,
    leases: Leases,
    conflicts: Conflicts,
    /// How many damaged copies were found.
    damage_found: u64,
    cache: RowCache,
    cache_hits: u64,
    cache_misses: u64,
    last_id: u64,
    answers: Vec<Answer>,
}

impl Replica {
    /// Creates a closed replica, which refuses everything until [`Self::open`].
    pub fn new(limits: Limits) -> Self {
        Self::with_partitions(limits, usize::from(PARTITIONS))
    }

    /// A replica with only the first few partitions, for the simulation, which creates thousands
    /// per second.
    pub fn with_partitions(limits: Limits, partitions: usize) -> Self {
        Self {
            limits,
            phase: Phase::Closed,
            read_only: false,
            disk: DiskRoom::default(),
            membership: Membership::default(),
            partitions: (0..partitions).map(|_| Partition::default()).collect(),
            writes: WriteQueue::default(),
            write_quota: Quota::default(),
            commits: HashMap::new(),
            reads: ReadQueue::default(),
            looking_up: HashMap::new(),
            scans: Scans::default(),
            changes: Changes::default(),
            sync_quota: Quota::default(),
            promises: PromiseQueue::default(),
            waiter_quota: Quota::default(),
            raised: 0,
            leases: Leases::default(),
            conflicts: Conflicts::default(),
            damage_found: 0,
            cache: RowCache::new(limits.cache_bytes),
            cache_hits: 0,
            cache_misses: 0,
            last_id: 0,
            answers: Vec::new(),
        }
    }

    /// Starts serving with the records that the store loaded, by partition index. No store call may
    /// be in flight. Promises in memory are never lowered.
    pub fn open(&mut self, loaded: Vec<PartitionRecord>) {
        debug_assert!(self.commits.is_empty() && self.looking_up.is_empty() && self.promises.is_idle());
        debug_assert_eq!(self.sync_quota.len(), 0);
        debug_assert!(self.partitions.iter().all(|p| p.barrier.is_idle() && p.waiting.is_empty()));
        debug_assert_eq!(loaded.len(), self.partitions.len());
        for (partition, record) in self.partitions.iter_mut().zip(loaded) {
            partition.load(record, &mut self.raised);
        }
        self.cache.clear();
        self.read_only = false;
        self.phase = Phase::Open;
    }

    pub fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Marks the store as lost. Waiting requests are refused; those in flight get their own
    /// outcome.
    pub fn lose(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Lost;
            self.refuse_all_waiting();
        }
    }

    /// Marks the store as lost if a call has failed in a way that only reopening cures.
    pub(crate) fn lose_if_needed<T>(&mut self, outcome: &Result<T, StoreError>) {
        if outcome.as_ref().is_err_and(StoreError::needs_reopening) {
            self.lose();
        }
    }

    /// Refuses all waiting and future requests.
    pub fn close(&mut self) {
        self.phase = Phase::Closed;
        self.refuse_all_waiting();
    }

    /// Refuses promises first, so that refusing the writes they wait for does not release them.
    fn refuse_all_waiting(&mut self) {
        self.refuse_waiting_promises();
        self.refuse_waiting_writes();
        self.refuse_waiting_changes();
        self.refuse_waiting_scans();
        for asker in self.reads.drain() {
            self.refuse_asker(asker, Refusal::Unavailable);
        }
    }

    /// Adopts a configuration unless it has a newer one. Its epochs bind at once, and the first
    /// request in each makes it durable.
    pub fn set_membership(&mut self, membership: Membership) {
        if membership.number() < self.membership.number() {
            return;
        }
        self.membership = membership;
        for id in PartitionId::all().take(self.partitions.len()) {
            if let Some(place) = self.membership.place(id) {
                if self.partitions[id.index()].hold(place, &mut self.raised) {
                    // The cached rows of a regained partition may be stale.
                    self.cache.remove_partition(id);
                    self.partition_mut(id).commits_ended += 1;
                }
                self.refuse_older_epochs(id);
            }
        }
    }

    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Whether the worker may show this row: as a full replica, or as a joining replica whose copy has
    /// passed it.
    pub fn shows(&self, id: PartitionId, hash: KeyHash, ballot: Ballot) -> bool {
        self.membership.contains(id) && !self.partitions[id.index()].hides(hash, ballot)
    }

    /// Records that the rows of these former partitions were deleted directly in the store.
    pub fn dropped(&mut self, partitions: &[PartitionId]) {
        self.cache.clear();
        for id in partitions {
            self.partition_mut(*id).commits_ended += 1;
        }
    }

    /// Records the outcome of a test commit. Success ends read-only mode.
    pub fn on_probe(&mut self, committed: bool) {
        self.read_only &= !committed;
    }

    /// Refuses writes until the next test commit.
    pub fn stop_writing(&mut self) {
        self.read_only = true;
        self.refuse_waiting_writes();
    }

    /// Records a new measurement of the free disk space.
    pub fn set_room(&mut self, room: Option<Room>, now_us: u64) {
        // A copy that the ring has called off is not paused. The frontend remembers the refusal, and says if it matters.
        let joins = |(id, it): (_, &Partition)| it.copying.is_some() && self.membership.place(id).is_some();
        self.disk.measured(room, now_us, || PartitionId::all().zip(&self.partitions).any(joins));
    }

    /// Checks that the disk has room for `bytes` bytes copied from other replicas into partition `id`. Refuses with
    /// `NoRoom` if it has not, and with `Busy` if they would fit but for the running writes, which the last measurement
    /// may not include.
    pub fn check_room(&mut self, id: PartitionId, bytes: u64) -> Result<(), Refusal> {
        let under_way = (self.write_quota.bytes() + self.sync_quota.bytes()) as u64;
        self.disk.check(self.partitions[id.index()].copying.is_some(), bytes, under_way)
    }

    /// Takes the next pair of conflicting versions for the driver to save for inspection. No request waits for the
    /// save. While the store is not open, the pair is dropped and `None` is returned.
    pub fn next_conflict(&mut self) -> Option<Conflict> {
        self.conflicts.take().filter(|_| self.is_open())
    }

    /// Takes the answers that are ready, in no particular order.
    pub fn take_answers(&mut self) -> Vec<Answer> {
        std::mem::take(&mut self.answers)
    }

    pub fn work(&self) -> Work {
        let open = self.is_open();
        Work {
            commit: open && self.writes.is_ready(),
            read: open && self.reads.len() > 0,
            promises: open && self.promises.is_ready(),
            lease_record: open && self.leases.is_record_due(),
            lease_timer: self.lease_timer().is_some(),
            scan: open && self.scans.is_ready(),
            change: open && self.changes.is_ready(),
            conflict: open && self.conflicts.is_waiting(),
            reopen: self.phase == Phase::Lost,
        }
    }

    pub fn stats(&self) -> Stats {
        Stats {
            waiting_writes: self.write_quota.len(),
            waiting_reads: self.reads.len(),
            sync_jobs: self.sync_quota.len(),
            cache_hits: self.cache_hits,
            cache_misses: self.cache_misses,
            cache_bytes: self.cache.bytes(),
            cache_rows: self.cache.len(),
            read_only: self.read_only,
            refuses_copies: self.disk.refused_copy.is_some(),
            refuses_repairs: self.disk.refused_repair.is_some(),
            conflicts: self.conflicts.met(),
        }
    }

    /// Decides a request at once or queues it. Every request gets exactly one answer.
    pub fn submit(&mut self, arrival: Arrival) {
        let ticket = arrival.ticket;
        self.leases.at(ticket.arrived_us);
        if let Err(refusal) = self.admit(arrival) {
            self.answer(ticket, ReplicaReply::Refused(refusal));
        }
    }

    /// On `Err` the caller sends the refusal. On `Ok` the request has been or will be answered.
    fn admit(&mut self, Arrival { ticket, scope, row_id, cargo, body }: Arrival) -> Result<(), Refusal> {
        if !self.is_open() {
            return Err(Refusal::Unavailable);
        }
        if let Some((id, epoch)) = scope {
            self.check_epoch(id, epoch)?;
        }
        // A full replica always takes a request with only tombstones, since these free space.
        if let Some(cargo) = cargo.filter(|it| it.has_values || self.partition(row_id).copying.is_some()) {
            self.check_room(row_id.partition, cargo.bytes)?;
        }
        let request = match body {
            Body::Sync(sync_job) => return self.sync_job(ticket, sync_job?),
            Body::Request(request) => request,
            Body::Damaged => return Err(Refusal::Unavailable),
        };
        match request {
            ReplicaRequest::Prepare { promise, .. } => self.prepare(ticket, row_id.partition, promise),
            ReplicaRequest::GetForWrite { promise, key } => self.get_for_write(ticket, row_id, promise, key),
            ReplicaRequest::Get { epoch, key, digest } => self.get(ticket, row_id, epoch, key, digest),
            ReplicaRequest::Put { row } => {
                self.conflicts.meet_put(
                    &self.partitions[row_id.partition.index()],
                    &self.cache,
                    &row_id,
                    &row,
                );
                self.put(ticket, row_id, row)
            }
            ReplicaRequest::Replicate { row, epoch, .. } if row.ballot.epoch > epoch => Err(Refusal::Invalid),
            ReplicaRequest::Replicate { row, chosen, epoch } => {
                self.conflicts.meet(&self.cache, &row_id, &row);
                if chosen {
                    self.write(ticket, row_id, row, fence(epoch))
                } else {
                    self.put(ticket, row_id, row)
                }
            }
            ReplicaRequest::Flush { ballot, clock, chosen, .. } => {
                self.flush(ticket, row_id.partition, ballot, clock, chosen)
            }
            ReplicaRequest::Promises { since, lease } => {
                self.tell_promises(ticket, since, lease);
                Ok(())
            }
            // Sync requests were turned into sync jobs on arrival.
            ReplicaRequest::Sync(_) => Err(Refusal::Invalid),
        }
    }

    /// Checks that `epoch` is the partition's current one and that this worker is a replica in it.
    fn check_epoch(&self, id: PartitionId, epoch: Epoch) -> Result<(), Refusal> {
        let current = self.partitions[id.index()].promise.epoch;
        if epoch < current {
            return Err(Refusal::Epoch { current });
        }
        match self.membership.place(id) {
            // This worker does not know that configuration yet.
            Some(place) if epoch > place.epoch => Err(Refusal::Unavailable),
            Some(place) if place.role == Role::Stranger => Err(Refusal::NotMember),
            _ => Ok(()),
        }
    }

    fn partition(&self, row_id: RowId) -> &Partition {
        &self.partitions[row_id.partition.index()]
    }

    fn partition_mut(&mut self, partition: PartitionId) -> &mut Partition {
        &mut self.partitions[partition.index()]
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn answer(&mut self, ticket: Ticket, reply: ReplicaReply) {
        self.answers.push(Answer { ticket, reply });
    }

    /// Answers an accepted write and removes it from the barrier.
    fn end_write(&mut self, writer: Writer, reply: ReplicaReply) {
        self.write_quota.remove(writer.weight);
        self.partition_mut(writer.partition).barrier.leave(writer.generation);
        if !(mutants::on(Mutant::AnswerBeforeCommit) && reply == ReplicaReply::Stored) {
            self.answer(writer.ticket, reply);
        }
    }
}

/// The lowest promise of an epoch: below all its terms and above all earlier epochs. Requests
/// without a term raise the promise to this.
fn fence(epoch: Epoch) -> Promise {
    Promise { epoch, ..Promise::ZERO }
}

/// The reply to a write at `ballot`, given that `winner`, at or above it, is durable.
fn settled(ballot: Ballot, winner: Ballot) -> ReplicaReply {
    if ballot.promise() == winner.promise() {
        ReplicaReply::Stored
    } else {
        ReplicaReply::Refused(Refusal::Superseded { ballot: winner })
    }
}
