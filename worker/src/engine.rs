//! Drives the replica's rules: tasks that commit, read, keep promises, scan, change and reopen the
//! store.
//!
//! The replica sits behind one lock, which is held for microseconds and never across a database
//! call. A task that updates it also collects the ready answers and the next work before unlocking.
//!
//! ```text
//!   streams ─submit─▶ Mutex<Replica> ◀─next / outcome─ writers, readers, promise keeper ──▶ store
//!                          └──answers──▶ reply queue of each stream
//! ```
//!
//! Store calls hold the gate shared, and reopening holds it exclusively. So the store is reopened
//! only after every call has ended, and no stale outcome reaches the reloaded replica.

mod bodies;
mod calls;
mod fence;
mod health;
mod leases;
mod leftovers;
mod metrics;
mod pace;
mod register;
mod replacement;
mod replies;
mod room;
pub mod scans;
mod traces;
pub mod verify;
mod work;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use tercet_common::damage::Holes;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{PARTITIONS, PartitionId, RowId, WorkerId};
use tercet_monitoring::sample::{SamplePage, SampleRequest};
use tercet_proto::BATCH_BYTES_TARGET;
use tercet_retry::backoff::{Backoff, BackoffPolicy};
use tercet_ring::ring_register::RegisterState;
use tercet_ring::{ClusterIdentity, RingConfig};
use tercet_scheduler::Scheduler;
use tokio::sync::{Notify, RwLockReadGuard, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, error, info, warn};

use self::bodies::Bodies;
use self::calls::Calls;
use self::fence::Fence;
use self::metrics::EngineMetrics;
pub(crate) use self::register::{Refused, register_from_store};
pub(crate) use self::replies::ReplyQueue;
use crate::config::Config;
use crate::replica::{Answer, Arrival, DamageReport, Limits, Membership, Replica, Stats};
use crate::store::{
    CommitOutcome, DamagedRow, Identity, KeyCounts, Listing, Loaded, Page, RowAddress, Store, StoreError,
    Usage,
};

/// The most rows of one transaction.
const COMMIT_ROWS_MAX: usize = 4_096;

/// The number of tasks that run healing's scans. `CHANGERS` is that for its changes. Both are small, because these
/// calls can be long and share connections with client traffic.
const SCANNERS: usize = 2;
const CHANGERS: usize = 2;

/// The ranges of key hashes, by partition, in which a page of a scan or listing may lack keys because of damage.
pub(crate) type Gaps = BTreeMap<PartitionId, Holes>;

/// The driver of a worker's [`Replica`]: it feeds requests in, makes the store calls that the replica asks for, and
/// delivers the answers to the frontends' streams.
pub struct Engine {
    id: WorkerId,
    cluster_id: String,
    store: Arc<dyn Store>,
    pub(crate) scheduler: Scheduler,
    replica: Mutex<Replica>,
    /// The lock that keeps the store from being opened or closed during a call. Every store call holds it shared, and
    /// opening or closing holds it exclusively.
    gate: tokio::sync::RwLock<()>,
    commits: Calls,
    reads: Calls,
    wakeups: Wakeups,
    /// The answers that wait for a check of the database's lock. Only a [sole](crate::sole) worker has it.
    fence: Option<Fence>,
    callers: RwLock<HashMap<u64, Arc<ReplyQueue>>>,
    reply_bytes_max: usize,
    last_caller: AtomicU64,
    /// The identity of the worker's data. It is `None` until the store is first opened.
    identity: Mutex<Option<Identity>>,
    /// Whether a change of the worker's uuid is running or has an unknown outcome, which the next opening of the store
    /// reveals.
    renewing: AtomicBool,
    /// Cancelled when the reopened database has another identity than before, or has lost commits. The state in memory
    /// does not hold for such a database, so the worker has to start afresh. A sole worker has to whenever its store is
    /// lost.
    pub(crate) replaced: CancellationToken,
    journal_seq: AtomicU64,
    /// The [`Loaded::data_epoch`] of the last opening. It is set before `identity`.
    pub(crate) data_epoch: AtomicU64,
    open: watch::Sender<bool>,
    /// The stored ring register. Requests are applied one at a time, so that the membership stays
    /// in step.
    register: tokio::sync::Mutex<RegisterState>,
    /// A copy of the cluster identity in the ring register's decided configuration, for callers that cannot wait for
    /// the register's lock.
    cluster_identity: Mutex<Option<ClusterIdentity>>,
    /// Whether a frontend has found that this worker runs on a clone of another worker's disk. The worker then refuses
    /// calls.
    pub(crate) is_clone: AtomicBool,
    /// The latest time that a frontend has stated. The worker only passes it on, so that no other frontend goes by an
    /// earlier one.
    pub(crate) frontend_time: tercet_common::time::Floor,
    confirmation: Mutex<Option<leftovers::Confirmation>>,
    health: health::Health,
    metrics: EngineMetrics,
    bodies: Bodies,
    started: Instant,
    pub(crate) traces: traces::Traces,
}

/// Wakes each of the engine's other tasks when it has work.
#[derive(Default)]
struct Wakeups {
    promises: Notify,
    lease_timer: Notify,
    scans: Notify,
    changes: Notify,
    conflicts: Notify,
    lost: Notify,
}

impl Engine {
    pub fn new(config: &Config, store: Arc<dyn Store>) -> Self {
        let limits = Limits {
            queue_len_max: config.queue_len_max,
            queue_bytes_max: config.queue_bytes_max,
            cache_bytes: config.cache_bytes,
            value_bytes_max: config.value_bytes_max,
            batch_rows_max: COMMIT_ROWS_MAX,
            batch_bytes_max: BATCH_BYTES_TARGET,
        };
        Self {
            id: config.id.clone(),
            cluster_id: config.cluster_id.clone(),
            reply_bytes_max: config.reply_bytes_max,
            scheduler: store.scheduler().unwrap_or_default(),
            fence: store.is_sole().then(Fence::default),
            store,
            replica: Mutex::new(Replica::new(limits)),
            gate: tokio::sync::RwLock::new(()),
            commits: Calls::new(config.writers),
            reads: Calls::new(config.readers),
            wakeups: Wakeups::default(),
            callers: RwLock::new(HashMap::new()),
            last_caller: AtomicU64::new(0),
            identity: Mutex::new(None),
            renewing: AtomicBool::new(false),
            replaced: CancellationToken::new(),
            journal_seq: AtomicU64::new(0),
            data_epoch: AtomicU64::new(0),
            open: watch::Sender::new(false),
            register: tokio::sync::Mutex::new(RegisterState::default()),
            cluster_identity: Mutex::new(None),
            is_clone: AtomicBool::new(false),
            frontend_time: Default::default(),
            confirmation: Mutex::new(None),
            health: health::Health::default(),
            metrics: EngineMetrics::new(),
            bodies: Bodies::default(),
            started: Instant::now(),
            traces: traces::Traces::default(),
        }
    }

    /// Returns a receiver that tracks whether the store is open and may be used.
    pub fn watch_open(&self) -> watch::Receiver<bool> {
        self.open.subscribe()
    }

    pub fn is_open(&self) -> bool {
        *self.open.borrow()
    }

    /// Returns the identity of the worker's data, or `None` before the store is first opened.
    pub fn identity(&self) -> Option<Identity> {
        self.identity.lock().clone()
    }

    /// Returns the identity of the worker's cluster, or `None` until the worker has joined a cluster that has one.
    pub fn cluster_identity(&self) -> Option<ClusterIdentity> {
        *self.cluster_identity.lock()
    }

    /// The highest journal seq that is known to be durable.
    pub fn journal_seq(&self) -> u64 {
        self.journal_seq.load(Ordering::Relaxed)
    }

    /// The durable journal seq, or 0 if the store was reopened after this boot generation. Streams
    /// survive a reopening. If they reported the new generation's commits as the old one's, the
    /// worker would seem to have lost data.
    pub(crate) fn journal_seq_in(&self, boot_generation: u64) -> u64 {
        // Read the seq first: a new generation sets its identity before it commits anything.
        let journal_seq = self.journal_seq();
        let is_current = |identity: &Identity| identity.boot_generation == boot_generation;
        if self.identity.lock().as_ref().is_some_and(is_current) { journal_seq } else { 0 }
    }

    /// Returns the time that this worker tells the frontends.
    pub(crate) fn time(&self) -> tercet_common::UnixMillis {
        self.store.time().unwrap_or_else(tercet_common::UnixMillis::of_machine)
    }

    pub fn stats(&self) -> Stats {
        self.replica.lock().stats()
    }

    pub fn damage(&self) -> DamageReport {
        self.replica.lock().damage()
    }

    /// The store's resource usage. Also refreshes the journal seq.
    pub fn usage(&self) -> Usage {
        let usage = self.store.usage();
        self.journal_seq.fetch_max(usage.journal_seq, Ordering::Relaxed);
        usage
    }

    /// Tries once to open the store, after all calls to it have ended.
    pub async fn open(&self) -> Result<(), StoreError> {
        let _alone = self.gate.write().await;
        let loaded = self.store.open().await?;
        let register = self.check(&loaded)?;
        self.check_continuity(&loaded).await?;
        self.data_epoch.store(loaded.data_epoch().0, Ordering::Relaxed);
        let Loaded { identity, partitions, lease, .. } = loaded;
        let member =
            |config: &Arc<RingConfig>| Membership::from_config(config, &self.id, &identity.worker_uuid);
        let membership = register.decided.as_ref().map(member);
        self.note_identity(&register);
        *self.register.lock().await = register;
        self.journal_seq.fetch_max(identity.journal_seq, Ordering::Relaxed);
        info!(
            uuid = identity.worker_uuid,
            generation = identity.boot_generation,
            journal = identity.journal_seq,
            "the store is open"
        );
        *self.identity.lock() = Some(identity);
        self.renewing.store(false, Ordering::Relaxed);
        self.with(|replica| {
            if let Some(membership) = membership {
                replica.set_membership(membership);
            }
            replica.inherit_leases(lease, self.now_us());
            replica.open(partitions);
            self.open.send_replace(true);
        });
        Ok(())
    }

    /// Checks that the data is whole and belongs to this worker's cluster.
    fn check(&self, loaded: &Loaded) -> Result<RegisterState, StoreError> {
        if loaded.partitions.len() != usize::from(PARTITIONS) {
            let n = loaded.partitions.len();
            return Err(StoreError::Refused(format!("the database has {n} partitions, not {PARTITIONS}")));
        }
        let register = register::register_from_store(&loaded.identity.register);
        let register = register.map_err(|error| StoreError::Refused(error.to_string()))?;
        if let Some(config) = register.decided.as_ref().filter(|config| config.cluster_id != self.cluster_id)
        {
            let (held, ours) = (&config.cluster_id, &self.cluster_id);
            return Err(StoreError::Refused(format!(
                "the data belongs to cluster `{held}`, not to `{ours}`"
            )));
        }
        Ok(register)
    }

    /// Opens the store for the first time. Retries an unreachable database for up to `timeout`,
    /// but fails at once on an unusable one. A sole worker tries only once, because a failure costs it the lock.
    pub async fn open_within(&self, timeout: Duration) -> Result<(), StoreError> {
        let deadline = Instant::now() + timeout;
        let mut backoff = reopen_backoff();
        loop {
            match self.open().await {
                Ok(()) => return Ok(()),
                Err(refused @ StoreError::Refused(_)) => return Err(refused),
                Err(error) if Instant::now() >= deadline || self.store.is_sole() => return Err(error),
                Err(error) => warn!(%error, "waiting for the database"),
            }
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }

    /// Starts the engine's tasks. After `stop`, each finishes its current call and ends.
    pub fn spawn(self: &Arc<Self>, tasks: &TaskTracker, stop: &CancellationToken) {
        // Only a fence measures the distance.
        let may_be_distant = self.fence.is_some();
        for _ in 0..self.commits.tasks(may_be_distant) {
            let (engine, stop) = (self.clone(), stop.clone());
            tasks.spawn(async move { engine.commit_until(&stop).await });
        }
        for _ in 0..self.reads.tasks(may_be_distant) {
            let (engine, stop) = (self.clone(), stop.clone());
            tasks.spawn(async move { engine.read_until(&stop).await });
        }
        for _ in 0..SCANNERS {
            let (engine, stop) = (self.clone(), stop.clone());
            tasks.spawn(async move { engine.scan_until(&stop).await }.boxed());
        }
        for _ in 0..CHANGERS {
            let (engine, stop) = (self.clone(), stop.clone());
            tasks.spawn(async move { engine.change_until(&stop).await }.boxed());
        }
        let (engine, token) = (self.clone(), stop.clone());
        tasks.spawn(async move { engine.keep_promises_until(&token).await }.boxed());
        let (engine, token) = (self.clone(), stop.clone());
        tasks.spawn(async move { engine.keep_conflicts_until(&token).await }.boxed());
        let (engine, token) = (self.clone(), stop.clone());
        tasks.spawn(async move { engine.drop_leftovers_until(&token).await }.boxed());
        let (engine, token) = (self.clone(), stop.clone());
        tasks.spawn(async move { engine.drop_bodies_until(&token).await }.boxed());
        let (engine, token) = (self.clone(), stop.clone());
        tasks.spawn(async move {
            tokio::select! {
                () = token.cancelled() => {}
                () = engine.reopen_when_lost() => {}
                () = engine.end_leases() => {}
            }
        });
        let (engine, token) = (self.clone(), stop.clone());
        tasks.spawn(async move {
            if let Some(fence) = &engine.fence {
                token.run_until_cancelled(engine.fence_reads(fence)).await;
            }
        });
    }

    /// Refuses all requests, waits for store calls to end, and closes the store.
    pub async fn close(&self) {
        self.with(Replica::close);
        self.open.send_replace(false);
        let _alone = self.gate.write().await;
        self.store.close().await;
    }

    /// Runs `f` under the replica's lock, then delivers the answers that became ready and wakes the tasks that have
    /// work.
    fn with<R>(&self, f: impl FnOnce(&mut Replica) -> R) -> R {
        let (result, mut answers, work) = {
            let mut replica = self.replica.lock();
            let result = f(&mut replica);
            let (answers, work) = (replica.take_answers(), replica.work());
            // Outside the lock, a delayed thread could close a store that has been reopened meanwhile.
            if work.reopen && self.open.send_if_modified(std::mem::take) {
                self.wakeups.lost.notify_one();
            }
            (result, answers, work)
        };
        // A needless wake-up costs only one check under the lock.
        for (has_work, calls) in [(work.commit, &self.commits), (work.read, &self.reads)] {
            if has_work {
                calls.wake();
            }
        }
        let tasks = [
            (work.lease_timer, &self.wakeups.lease_timer),
            (work.promises || work.lease_record, &self.wakeups.promises),
            (work.scan, &self.wakeups.scans),
            (work.change, &self.wakeups.changes),
            (work.conflict, &self.wakeups.conflicts),
        ];
        for (has_work, task) in tasks {
            if has_work {
                task.notify_one();
            }
        }
        if let Some(fence) = self.fence.as_ref().filter(|_| !answers.is_empty()) {
            fence.hold(&mut answers);
        }
        self.deliver(answers);
        result
    }

    fn deliver(&self, mut answers: Vec<Answer>) {
        if answers.is_empty() {
            return;
        }
        self.metrics.answered(&answers, self.now_us());
        self.bodies.answered(&answers);
        self.traces.answered(answers.iter().map(|a| ((a.ticket.caller, a.ticket.id), &a.reply)));
        if !answers.is_sorted_by_key(|answer| answer.ticket.caller) {
            answers.sort_unstable_by_key(|answer| answer.ticket.caller);
        }
        let callers = self.callers.read();
        let mut answers = answers.into_iter().map(|a| (a.ticket, a.reply)).peekable();
        while let Some(caller) = answers.peek().map(|(ticket, _)| ticket.caller) {
            let theirs = std::iter::from_fn(|| answers.next_if(|(ticket, _)| ticket.caller == caller));
            match callers.get(&caller) {
                Some(queue) => queue.push(theirs.map(|(ticket, reply)| (ticket.id, reply))),
                // The stream has closed.
                None => theirs.for_each(drop),
            }
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    /// Registers a stream of requests until the result is dropped.
    pub(crate) fn register(self: &Arc<Self>) -> Registration {
        let caller = self.last_caller.fetch_add(1, Ordering::Relaxed) + 1;
        let replies = Arc::new(ReplyQueue::new(self.reply_bytes_max));
        self.callers.write().insert(caller, replies.clone());
        Registration { engine: self.clone(), caller, replies }
    }

    /// Submits requests under one lock. Each is answered exactly once, through its caller's reply
    /// queue.
    pub(crate) fn submit(&self, arrivals: Vec<Arrival>) {
        if let Some(fence) = &self.fence {
            fence.expect(arrivals.iter().map(Arrival::ticket));
        }
        if arrivals.iter().any(Arrival::needs_room) {
            self.measure_room();
        }
        self.with(|replica| arrivals.into_iter().for_each(|arrival| replica.submit(arrival)));
    }

    fn note(&self, what: &'static str, outcome: &CommitOutcome) {
        match outcome {
            CommitOutcome::Committed { journal_seq, .. } => {
                self.journal_seq.fetch_max(*journal_seq, Ordering::Relaxed);
            }
            // The loss of the store is already logged, and nothing was sent.
            CommitOutcome::Aborted(error @ StoreError::Unreachable(_)) => {
                debug!(%error, what, "a transaction was not begun");
            }
            CommitOutcome::Aborted(error) => warn!(%error, what, "a transaction was aborted"),
            CommitOutcome::Unknown(error) => {
                error!(%error, what, "the outcome of a transaction is unknown");
            }
        }
    }

    async fn scan_until(&self, stop: &CancellationToken) {
        let mut stopped = pin!(stop.cancelled());
        loop {
            let gate = self.gate.read().await;
            while let Some(next) = self.with(scans::Next::take) {
                let outcomes = next.run(&*self.store).await;
                if let Some(error) = outcomes.iter().find_map(|(_, outcome)| failure(outcome)) {
                    warn!(%error, "a scan failed");
                }
                self.with(|replica| {
                    outcomes.into_iter().for_each(|(id, outcome)| replica.on_scan(id, outcome))
                });
            }
            drop(gate);
            tokio::select! {
                biased;
                () = self.wakeups.scans.notified() => {}
                () = &mut stopped => return,
            }
        }
    }

    async fn change_until(&self, stop: &CancellationToken) {
        loop {
            let gate = self.gate.read().await;
            let mut next = self.with(Replica::next_change);
            while let Some((id, change)) = next {
                let outcome = self.store.change(change).await;
                self.note("change of a partition", &outcome);
                next = self.with(|replica| {
                    replica.on_change(id, outcome);
                    replica.next_change()
                });
            }
            drop(gate);
            tokio::select! {
                () = self.wakeups.changes.notified() => {}
                () = stop.cancelled() => return,
            }
        }
    }

    /// Makes promises durable. A ring change raises those of most partitions at once, and one statement for them all
    /// would hold up every client. So they are written in slices, unless the disk is too slow for so many commits.
    async fn keep_promises_until(&self, stop: &CancellationToken) {
        const SLICE: usize = 48;
        const SLICING_TIME_MAX: Duration = Duration::from_millis(200);
        loop {
            let gate = self.gate.read().await;
            let began = Instant::now();
            let most = || if began.elapsed() < SLICING_TIME_MAX { SLICE } else { usize::MAX };
            while let Some(promises) = self.with(|replica| replica.next_promises(most())) {
                let outcome = self.watched(&self.health.writes, self.store.keep_promises(promises)).await;
                match &outcome {
                    // Promises have a journal row, so refresh the seq that replies carry.
                    Ok(()) => {
                        self.usage();
                    }
                    Err(error) => warn!(%error, "cannot store promises"),
                }
                self.with(|replica| replica.on_promises(outcome));
            }
            self.record_lease().await;
            drop(gate);
            tokio::select! {
                () = self.wakeups.promises.notified() => {}
                () = stop.cancelled() => return,
            }
        }
    }

    async fn keep_conflicts_until(&self, stop: &CancellationToken) {
        loop {
            let gate = self.gate.read().await;
            while let Some(conflict) = self.with(Replica::next_conflict) {
                self.metrics.clock_conflicts.increment(1);
                let (key, higher, lower) =
                    (conflict.higher.key.hash(), conflict.higher.ballot, conflict.lower.ballot);
                match self.store.keep_conflict(conflict).await {
                    // Logged once per pair.
                    Ok(true) => error!(
                        key_hash = format_args!("{:032x}", u128::from_be_bytes(key.0)),
                        %higher,
                        %lower,
                        "clocks of two versions contradict their ballots; both are in the table `conflict`"
                    ),
                    Ok(false) => {}
                    Err(error) => warn!(%error, %higher, %lower, "cannot save a clock conflict"),
                }
            }
            drop(gate);
            tokio::select! {
                () = self.wakeups.conflicts.notified() => {}
                () = stop.cancelled() => return,
            }
        }
    }

    /// Reopens a lost store, retrying forever. A refusal is logged and retried too, since an
    /// operator may fix it. A sole worker's life ends instead.
    async fn reopen_when_lost(&self) {
        loop {
            tokio::select! {
                () = self.wakeups.lost.notified() => {}
                // Even if no call has failed yet, stop serving cached rows.
                () = self.store.lost() => {
                    self.with(Replica::lose);
                    self.wakeups.lost.notified().await;
                }
            }
            if self.store.is_sole() && !mutants::on(Mutant::LifeOutlivesLock) {
                return self.replaced.cancel();
            }
            warn!("refusing requests until the database is reopened");
            let mut backoff = reopen_backoff();
            while let Err(error) = self.open().await {
                if self.health.reopening.lock().replace(error.clone()).as_ref() == Some(&error) {
                    debug!(%error, "the store cannot be opened yet");
                } else {
                    warn!(%error, "the store cannot be opened");
                }
                tokio::time::sleep(backoff.next_wait()).await;
            }
            *self.health.reopening.lock() = None;
        }
    }

    /// Takes the gate for a call outside the queues. Fails at once while the store is closed or
    /// reopening.
    fn pass(&self) -> Result<RwLockReadGuard<'_, ()>, StoreError> {
        let gate = self.gate.try_read().ok().filter(|_| self.is_open());
        gate.ok_or_else(|| StoreError::Unreachable("the store is being opened".into()))
    }

    /// Runs a test commit and returns its duration. Not cancel-safe: dropping it leaves the
    /// store's reserved connection in the middle of a commit.
    pub async fn probe_commit(&self) -> Result<Duration, StoreError> {
        let _gate = self.pass()?;
        let began = Instant::now();
        let outcome = self.store.probe_commit().await;
        let (took, lacks_durability) = (began.elapsed(), self.store.usage().lacks_durability);
        self.with(|replica| {
            replica.on_probe(outcome.is_ok());
            if lacks_durability {
                replica.stop_writing();
            }
            replica.lose_if_needed(&outcome);
        });
        outcome.map(|()| took)
    }

    pub(crate) async fn scan(
        &self,
        from: RowId,
        options: crate::store::ScanOptions,
    ) -> Result<(Page, Gaps), StoreError> {
        let _gate = self.pass()?;
        let holes = self.holes(from.partition..=options.last_partition);
        let mut page = self.store.scan(from, options).await?;
        self.store.check_lock().await?;
        // Hide leftovers of former partitions: those keys may have been deleted since.
        let replica = self.replica.lock();
        page.rows.retain(|row| replica.shows(row.key.partition(), row.key.hash(), row.ballot));
        drop(replica);
        let gaps = self.gaps(holes, page.next, &page.damaged);
        Ok((page, gaps))
    }

    pub(crate) async fn list(
        &self,
        from: RowId,
        options: crate::store::ListOptions,
    ) -> Result<(Listing, Gaps), StoreError> {
        let _gate = self.pass()?;
        let holes = self.holes(from.partition..=options.last_partition);
        let mut listing = self.store.list(from, options).await?;
        self.store.check_lock().await?;
        // Hide leftovers of former partitions: those keys may have been deleted since.
        let replica = self.replica.lock();
        listing.keys.retain(|listed| replica.shows(listed.key.place.0, listed.key.place.1, listed.ballot));
        drop(replica);
        let gaps = self.gaps(holes, listing.next, &listing.damaged);
        Ok((listing, gaps))
    }

    /// Returns the present holes of these partitions. Call it before reading a page, since the holes may be filled and
    /// closed while the page is read.
    fn holes(&self, partitions: RangeInclusive<PartitionId>) -> Gaps {
        let replica = self.replica.lock();
        let holed = PartitionId::all().filter(|id| partitions.contains(id) && !replica.holes(*id).is_empty());
        holed.map(|id| (id, replica.holes(id).clone())).collect()
    }

    /// Returns the ranges in which a page that ends before `next` may lack keys: the holes in `gaps` that it reached,
    /// and the hashes of damaged rows whose key is unreadable. Also records all the damaged rows with the replica.
    fn gaps(&self, mut gaps: Gaps, next: Option<RowAddress>, damaged: &[DamagedRow]) -> Gaps {
        gaps.retain(|id, _| next.is_none_or(|next| *id <= next.0));
        for DamagedRow { id, damage, key } in damaged {
            self.replica.lock().found(*id, *damage);
            if key.is_none() {
                gaps.entry(id.partition).or_default().ranges.push(id.hash..=id.hash);
            }
        }
        gaps
    }

    pub(crate) async fn count(
        &self,
        partitions: Vec<PartitionId>,
        except: std::collections::BTreeSet<RowId>,
        now: tercet_common::UnixMillis,
        is_estimate: bool,
    ) -> Result<KeyCounts, StoreError> {
        let _gate = self.pass()?;
        self.store.check_lock().await?;
        match is_estimate {
            true => self.store.estimate_count(partitions, now).await,
            false => self.store.count(partitions, except, now).await,
        }
    }

    pub(crate) async fn sample(&self, request: SampleRequest) -> Result<SamplePage, StoreError> {
        let _gate = self.pass()?;
        self.store.check_lock().await?;
        self.store.sample(request).await
    }
}

/// A stream's registration with the engine.
pub(crate) struct Registration {
    pub(crate) engine: Arc<Engine>,
    pub(crate) caller: u64,
    pub(crate) replies: Arc<ReplyQueue>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.engine.callers.write().remove(&self.caller);
    }
}

/// Returns the error of a store call, if it should be logged. Damage is left out, because it is summed up once per
/// heartbeat instead.
fn failure<T>(outcome: &Result<T, StoreError>) -> Option<&StoreError> {
    outcome.as_ref().err().filter(|error| !matches!(error, StoreError::Damaged(_)))
}

/// Creates the backoff between attempts to open the store. It starts short, since most outages are restarts, and grows
/// to spare a struggling database.
fn reopen_backoff() -> Backoff {
    let policy = BackoffPolicy::new(Duration::from_millis(50), Duration::from_secs(5), 0.5);
    policy.start(rand::random())
}
