//! A simulated worker process, whose disk outlives it. Does the engine's work as scheduled events.
//!
//! Store calls have two moments, as with a real database: when they take effect and when the worker
//! hears of it.
//!
//! ```text
//!   commit    begun ──── durable (CommitEnds) ── told (CommitTold)      several at once, in any order
//!   change    the same
//!   read      begun ──── snapshot (Look) ─────── told (Looked)
//!   scan      begun ──── snapshot (Scan) ─────── told (Scanned)
//!   promises  begun ──── durable (Keep) ──────── told (Kept)            one at a time
//!   lease     the same (KeepLease, LeaseKept)
//!   register  the same, see `acceptor`
//! ```

mod identity;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tercet_common::{Incarnation, KeyHash, PartitionId, Promise, Row};
use tercet_ring::RingConfig;
use tercet_ring::ring_proposer::Voter;
use tercet_ring::ring_register::RegisterState;
use tercet_worker::engine::scans;
use tercet_worker::replica::{
    Answer, Arrival, ChangeId, CommitId, Limits, Membership, ReadId, Replica, ScanId, ScanJob, ScanResult,
};
use tercet_worker::store::memory::Fault;
use tercet_worker::store::{CommitOutcome, MemoryDisk, MemoryStore, Store, StoreError};

use crate::acceptor::{Acceptor, Archive};
use crate::agenda::{MILLISECOND, Time};
use crate::calls::Envelope;
use crate::leases::Rate;
use crate::random::Random;

/// The most reads, and also the most scans, that one worker has under way in its store at once.
const READERS: usize = 2;

const LIMITS: Limits = Limits {
    queue_len_max: 256,
    queue_bytes_max: 1024 * 1024,
    cache_bytes: 64 * 1024,
    value_bytes_max: 1_024,
    batch_rows_max: 8,
    batch_bytes_max: 16 * 1024,
};

/// A step of a simulated worker's own work, such as the end of a commit, which it schedules on the agenda.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WorkerEvent {
    CommitEnds(u64),
    CommitTold(u64),
    Look(u64),
    Looked(u64),
    Scan(u64),
    Scanned(u64),
    Keep,
    Kept,
    KeepRegister,
    RegisterKept,
    KeepLease(Duration),
    LeaseKept {
        has_failed: bool,
    },
    LeaseTimer,
    /// The worker notices a lost database connection while idle.
    NoticeLoss,
    Reopen,
    Probe,
}

impl WorkerEvent {
    /// Whether the step runs in the database, and so happens even while the worker is paused.
    pub(crate) fn is_of_database(self) -> bool {
        matches!(
            self,
            Self::CommitEnds(_)
                | Self::Look(_)
                | Self::Scan(_)
                | Self::Keep
                | Self::KeepRegister
                | Self::KeepLease(_)
        )
    }
}

/// The current speed and failure rate of a worker's simulated database.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub writers: usize,
    pub commit_time: Time,
    /// The number of writes to the database per 1,000 that fail or end with an unknown outcome.
    pub failing: u64,
}

struct Reading {
    id: ReadId,
    keys: Vec<(PartitionId, KeyHash)>,
    rows: Option<Result<Vec<Option<Row>>, StoreError>>,
}

struct Scanning {
    id: ScanId,
    job: Option<ScanJob>,
    outcome: Option<Result<ScanResult, StoreError>>,
}

/// The replica's work that a database transaction carries out, and that is told its outcome: a group commit, or a
/// change to a partition.
#[derive(Clone, Copy)]
enum Ending {
    Commit(CommitId),
    Change(ChangeId),
}

struct Keeping {
    promises: Vec<(PartitionId, Promise)>,
    outcome: Option<Result<(), StoreError>>,
}

struct Process {
    // Declared before `store` so that they are dropped first, which orphans their commits.
    commits: BTreeMap<u64, (Ending, BoxFuture<'static, CommitOutcome>)>,
    store: Arc<MemoryStore>,
    replica: Replica,
    reads: BTreeMap<u64, Reading>,
    scans: BTreeMap<u64, Scanning>,
    last_read: u64,
    keeping: Option<Keeping>,
    acceptor: Acceptor,
    is_keeping_lease: bool,
    /// The time on the worker's own clock for which the replica's lease timer is scheduled, if it is.
    lease_timer: Option<Duration>,
    reopening: bool,
    probing: bool,
}

/// A simulated worker in one slot: its disk, its identity, the faults that affect it, and its process while that runs.
pub(crate) struct Worker {
    pub disk: MemoryDisk,
    /// A counter of the worker's starts and deaths. Steps that were scheduled in an earlier life are ignored.
    pub life: u64,
    process: Option<Process>,
    /// The worker's id and the uuid of its data.
    pub voter: Voter,
    /// The store's boot generation when it was last opened.
    generation: u64,
    opened_seq: u64,
    /// The register states that the worker has stored. They count as a part of its disk.
    archive: Archive,
    /// Whether the worker's data is lost. A worker that returns with the same id is a new member, in another slot.
    pub is_gone: bool,
    /// Whether this unused slot is reserved for the new identity of a worker whose disk was rolled back.
    pub is_reserved: bool,
    /// The disk as it was before a rollback, and the slot reserved for the worker's new identity. It is `None` unless
    /// the worker runs on a rolled-back disk.
    pub set_back: Option<(MemoryDisk, usize)>,
    pub rate: Rate,
    pub knows_leases: bool,
    pub paused_until: Time,
    pub disk_paused_until: Time,
    /// Whether the worker's next keepalive is on the agenda.
    pub is_keepalive_scheduled: bool,
    pub database_down_until: Time,
    pub disk_full: bool,
    /// The steps that the worker wants put on the agenda, each with its delay.
    pub planned: Vec<(Time, WorkerEvent)>,
    /// The answers of the worker's ring register that are yet to be sent, each with the call that it answers.
    pub decided: Vec<(Envelope, RegisterState)>,
}

impl Worker {
    pub(crate) fn new(voter: Voter, partitions: usize) -> Self {
        Self {
            disk: new_disk(&voter.uuid, partitions),
            life: 0,
            process: None,
            voter,
            generation: 0,
            opened_seq: 0,
            archive: Archive::default(),
            is_gone: false,
            is_reserved: false,
            set_back: None,
            rate: Rate::TRUE,
            knows_leases: true,
            paused_until: 0,
            disk_paused_until: 0,
            is_keepalive_scheduled: false,
            database_down_until: 0,
            disk_full: false,
            planned: Vec::new(),
            decided: Vec::new(),
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Whether the worker runs, has opened its store, and has not lost its database connection.
    pub(crate) fn is_open(&self) -> bool {
        let open = |p: &Process| p.replica.is_open() && p.store.lost().now_or_never().is_none();
        self.process.as_ref().is_some_and(open)
    }

    /// Returns the worker's store while it is open.
    pub(crate) fn store(&self) -> Option<&MemoryStore> {
        self.process.as_ref().filter(|_| self.is_open()).map(|process| &*process.store)
    }

    pub(crate) fn replica(&mut self) -> Option<&mut Replica> {
        self.process.as_mut().map(|process| &mut process.replica)
    }

    /// Whether this worker would let another frontend take the partition from `holder` at once, without waiting for a
    /// lease to end.
    pub(crate) fn would_yield(&self, id: PartitionId, holder: Incarnation, now: Time) -> bool {
        let yields =
            |p: &Process| p.replica.is_open() && self.rate.time_of(p.replica.lease_end(id, holder)) <= now;
        self.set_back.is_none() && self.process.as_ref().is_some_and(yields)
    }

    /// Whether the worker has nothing under way and is open for writes. A worker that is gone or was never started
    /// counts as idle.
    pub(crate) fn is_idle(&self) -> bool {
        if self.is_gone || self.life == 0 {
            return true;
        }
        let idle = |p: &Process| {
            let replica = &p.replica;
            replica.is_open() && !replica.stats().read_only && !p.has_calls() && !replica.work().commit
        };
        self.process.as_ref().is_some_and(idle)
    }

    pub(crate) fn start(&mut self, partitions: usize) {
        self.life += 1;
        self.process = Some(Process {
            commits: BTreeMap::new(),
            store: Arc::new(self.disk.store()),
            replica: Replica::with_partitions(LIMITS, partitions),
            reads: BTreeMap::new(),
            scans: BTreeMap::new(),
            last_read: 0,
            keeping: None,
            acceptor: Acceptor::default(),
            is_keeping_lease: false,
            lease_timer: None,
            reopening: true,
            probing: false,
        });
        self.planned.push((0, WorkerEvent::Reopen));
    }

    /// Kills the worker's process. Its commits in flight may still reach the disk.
    pub(crate) fn kill(&mut self) {
        self.process = None;
        self.life += 1;
    }

    pub(crate) fn submit(&mut self, arrival: Arrival) {
        if let Some(process) = &mut self.process {
            process.replica.submit(arrival);
        }
    }

    /// Breaks the worker's database connections, and schedules when it notices.
    pub(crate) fn lose_database(&mut self) {
        self.disk.lose();
        let Some(process) = &self.process else { return };
        self.planned.push((MILLISECOND, WorkerEvent::NoticeLoss));
        self.planned
            .extend(process.commits.keys().map(|seq| (MILLISECOND / 2, WorkerEvent::CommitTold(*seq))));
    }

    pub(crate) fn step(&mut self, now: Time, step: WorkerEvent, pace: Pace, random: &mut Random) {
        let Some(process) = &mut self.process else { return };
        match step {
            WorkerEvent::CommitEnds(seq) => {
                let fails = !self.disk_full && random.permille(pace.failing);
                let fault = fails.then(|| match random.below(5) {
                    0 => Fault::Abort(StoreError::Failed("serialization".to_owned())),
                    1 => Fault::UnknownLost,
                    2 => Fault::UnknownApplied,
                    _ => Fault::Orphaned,
                });
                let told = random.spread(20, MILLISECOND);
                let lost = fault.as_ref().is_some_and(|fault| !matches!(fault, Fault::Abort(_)));
                fault.into_iter().for_each(|fault| self.disk.fail_next(fault));
                self.disk.release(seq);
                if lost {
                    // The concurrent commits have lost their connections too.
                    self.planned
                        .extend(process.commits.keys().map(|seq| (told, WorkerEvent::CommitTold(*seq))));
                } else {
                    self.planned.push((told, WorkerEvent::CommitTold(seq)));
                }
            }
            WorkerEvent::CommitTold(seq) => {
                if let Some((id, mut commit)) = process.commits.remove(&seq) {
                    match (&mut commit).now_or_never() {
                        Some(outcome) => process.ended(id, outcome),
                        None => _ = process.commits.insert(seq, (id, commit)),
                    }
                }
            }
            WorkerEvent::Look(nth) => {
                if let Some(reading) = process.reads.get_mut(&nth) {
                    reading.rows = process.store.read(std::mem::take(&mut reading.keys)).now_or_never();
                    self.planned.push((random.spread(20, MILLISECOND * 4), WorkerEvent::Looked(nth)));
                }
            }
            WorkerEvent::Looked(nth) => {
                if let Some(Reading { id, rows: Some(rows), .. }) = process.reads.remove(&nth) {
                    process.replica.on_read(id, rows);
                }
            }
            WorkerEvent::Scan(nth) => {
                if let Some(scanning) = process.scans.get_mut(&nth)
                    && let Some(job) = scanning.job.take()
                {
                    scanning.outcome = scans::run(&*process.store, job).now_or_never();
                    self.planned.push((random.spread(20, MILLISECOND * 4), WorkerEvent::Scanned(nth)));
                }
            }
            WorkerEvent::Scanned(nth) => {
                if let Some(Scanning { id, outcome: Some(outcome), .. }) = process.scans.remove(&nth) {
                    process.replica.on_scan(id, outcome);
                }
            }
            WorkerEvent::Keep => {
                let fails = random.permille(pace.failing);
                if let Some(keeping) = &mut process.keeping {
                    let promises = std::mem::take(&mut keeping.promises);
                    let timeout = Err(StoreError::Timeout("keeping promises".to_owned()));
                    // After an error they may be durable or not.
                    let kept = if fails && random.percent(50) {
                        None
                    } else {
                        process.store.keep_promises(promises).now_or_never()
                    };
                    keeping.outcome = Some(kept.filter(|_| !fails).unwrap_or(timeout));
                    self.planned.push((random.spread(20, MILLISECOND), WorkerEvent::Kept));
                }
            }
            WorkerEvent::Kept => {
                if let Some(Keeping { outcome: Some(outcome), .. }) = process.keeping.take() {
                    process.replica.on_promises(outcome);
                }
            }
            WorkerEvent::KeepRegister => {
                let fails = random.permille(pace.failing).then(|| random.percent(50));
                process.acceptor.keep(&process.store, &mut self.archive, fails);
                self.planned.push((random.spread(20, MILLISECOND), WorkerEvent::RegisterKept));
            }
            WorkerEvent::RegisterKept => {
                if let Some(ring) = process.acceptor.kept(&mut self.decided) {
                    process.replica.set_membership(membership(&ring, &self.voter));
                }
            }
            WorkerEvent::KeepLease(length) => {
                let fails = random.permille(pace.failing);
                // After an error it may be durable or not.
                let is_kept = !(fails && random.percent(50))
                    && process.store.keep_lease(length).now_or_never() == Some(Ok(()));
                self.planned.push((
                    random.spread(20, MILLISECOND),
                    WorkerEvent::LeaseKept { has_failed: fails || !is_kept },
                ));
            }
            WorkerEvent::LeaseKept { has_failed } => {
                process.is_keeping_lease = false;
                let timeout = Err(StoreError::Timeout("keeping the lease".to_owned()));
                process.replica.on_lease_record(if has_failed { timeout } else { Ok(()) });
            }
            WorkerEvent::LeaseTimer => process.replica.on_lease_timer(self.rate.shown_at(now)),
            WorkerEvent::NoticeLoss => {
                if process.store.lost().now_or_never().is_some() {
                    process.replica.lose();
                }
            }
            WorkerEvent::Reopen => {
                if now < self.database_down_until {
                    self.planned.push((self.database_down_until - now, WorkerEvent::Reopen));
                    return;
                }
                // No two starts happen at the same time, so a rolled-back disk never repeats a
                // generation.
                self.disk.skip_generations(now);
                if let Some(Ok(loaded)) = process.store.open().now_or_never() {
                    process.reopening = false;
                    self.generation = loaded.identity.boot_generation;
                    self.opened_seq = loaded.identity.journal_seq;
                    if let Some(ring) = process.acceptor.load(&self.archive, &loaded.identity.register) {
                        process.replica.set_membership(membership(&ring, &self.voter));
                    }
                    process.replica.inherit_leases(loaded.lease, self.rate.shown_at(now));
                    process.replica.open(loaded.partitions);
                } else {
                    self.planned.push((5 * MILLISECOND, WorkerEvent::Reopen));
                }
            }
            WorkerEvent::Probe => {
                process.probing = false;
                let outcome = process.store.probe_commit().now_or_never().unwrap_or(Ok(()));
                process.replica.on_probe(outcome.is_ok());
                if let Err(StoreError::Unreachable(_) | StoreError::Refused(_)) = outcome {
                    process.replica.lose();
                }
            }
        }
    }

    /// Starts all store calls that the replica is ready for, and returns the answers that it has produced.
    pub(crate) fn pump(&mut self, now: Time, pace: Pace, random: &mut Random) -> Vec<Answer> {
        let Some(process) = &mut self.process else { return Vec::new() };
        let changes = |process: &Process| {
            process.commits.values().filter(|(ending, _)| matches!(ending, Ending::Change(_))).count()
        };
        while process.commits.len() - changes(process) < pace.writers {
            let Some((id, batch)) = process.replica.next_commit() else { break };
            let store = process.store.clone();
            let mut commit: BoxFuture<'static, CommitOutcome> =
                Box::pin(async move { store.commit(batch).await });
            match (&mut commit).now_or_never() {
                Some(outcome) => process.replica.on_commit(id, outcome),
                None => {
                    let seq = self.disk.held().last().copied().unwrap_or_default();
                    process.commits.insert(seq, (Ending::Commit(id), commit));
                    let time = random.spread(100, pace.commit_time);
                    self.planned.push((time, WorkerEvent::CommitEnds(seq)));
                }
            }
        }
        while let Some((id, change)) = process.replica.next_change() {
            let store = process.store.clone();
            let mut work: BoxFuture<'static, CommitOutcome> =
                Box::pin(async move { store.change(change).await });
            match (&mut work).now_or_never() {
                Some(outcome) => process.replica.on_change(id, outcome),
                None => {
                    let seq = self.disk.held().last().copied().unwrap_or_default();
                    process.commits.insert(seq, (Ending::Change(id), work));
                    let time = random.spread(100, pace.commit_time);
                    self.planned.push((time, WorkerEvent::CommitEnds(seq)));
                }
            }
        }
        while process.scans.len() < READERS {
            let Some((id, job)) = process.replica.next_scan() else { break };
            process.last_read += 1;
            process.scans.insert(process.last_read, Scanning { id, job: Some(job), outcome: None });
            self.planned.push((random.spread(50, 4 * MILLISECOND), WorkerEvent::Scan(process.last_read)));
        }
        while process.reads.len() < READERS {
            let Some((id, keys)) = process.replica.next_read() else { break };
            process.last_read += 1;
            process.reads.insert(process.last_read, Reading { id, keys, rows: None });
            self.planned.push((random.spread(50, 4 * MILLISECOND), WorkerEvent::Look(process.last_read)));
        }
        if process.keeping.is_none()
            && let Some(promises) = process.replica.next_promises(usize::MAX)
        {
            process.keeping = Some(Keeping { promises, outcome: None });
            self.planned.push((random.spread(100, pace.commit_time), WorkerEvent::Keep));
        }
        if let Some(length) = process.replica.next_lease_record() {
            process.is_keeping_lease = true;
            self.planned.push((random.spread(100, pace.commit_time), WorkerEvent::KeepLease(length)));
        }
        let timer = process.replica.lease_timer();
        if std::mem::replace(&mut process.lease_timer, timer) != timer {
            self.planned
                .extend(timer.map(|at| (self.rate.time_of(at).saturating_sub(now), WorkerEvent::LeaseTimer)));
        }
        if !process.replica.is_open() {
            process.acceptor.refuse();
        } else if !process.acceptor.is_keeping() {
            process.acceptor.go_on(&self.voter.uuid, &mut self.decided);
            if process.acceptor.is_keeping() {
                self.planned.push((random.spread(100, pace.commit_time), WorkerEvent::KeepRegister));
            }
        }
        if process.replica.work().reopen && !process.reopening && !process.has_calls() {
            process.reopening = true;
            self.planned.push((random.spread(MILLISECOND, 100 * MILLISECOND), WorkerEvent::Reopen));
        }
        if !process.probing && process.replica.stats().read_only {
            process.probing = true;
            self.planned.push((random.spread(5 * MILLISECOND, 100 * MILLISECOND), WorkerEvent::Probe));
        }
        process.replica.take_answers()
    }
}

fn new_disk(name: &str, partitions: usize) -> MemoryDisk {
    let disk = MemoryDisk::with_partitions(name, partitions);
    disk.hold_commits(true);
    disk
}

/// Returns a worker's membership in a ring configuration, in the form that its replica needs.
fn membership(ring: &RingConfig, voter: &Voter) -> Membership {
    Membership::from_config(ring, &voter.id, &voter.uuid)
}

impl Process {
    fn ended(&mut self, ending: Ending, outcome: CommitOutcome) {
        match ending {
            Ending::Commit(id) => self.replica.on_commit(id, outcome),
            Ending::Change(id) => self.replica.on_change(id, outcome),
        }
    }

    /// Whether any call to the store is still under way.
    fn has_calls(&self) -> bool {
        let kept = self.keeping.is_some() || self.is_keeping_lease || self.acceptor.is_keeping();
        kept || !self.commits.is_empty() || !self.reads.is_empty() || !self.scans.is_empty()
    }
}
