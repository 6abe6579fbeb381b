//! An engine that keeps all keys in one map in memory, for tests of the gateways.
//!
//! It keeps the contract of [`super::engine`] (order per key, expiry, scans in hash order) without replicas.
//! Tests can set its time, and inject failures.

mod locks;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicI64, AtomicU16, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::{
    Ballot, Content, Database, Databases, Key, KeyFilter, KeyHash, ListedKey, PartitionId, Row, UnixMillis,
    VectorClock, WorkerId,
};
use tercet_core::op::ReadLevel;
use tercet_core::transactions::Unapplied;
use tercet_hub::Hub;

use self::locks::Waiting;
use super::api::{
    Accuracy, Change, CurrentPage, DrainError, Found, KeyCounts, KeyPage, Op, OpError, ReadOp, RowId,
    ScanFilter, ScanPage, Update, WorkerReadError, WriteOp, Written, data_within,
};
use super::databases::numbering::CurrentNumbering;
use super::engine::{
    Admin, ExpiryTimes, Fence, Flushes, Listings, OpFuture, Operations, Properties, Settling, Values,
};
use super::inspect::Inspect;
use super::status::{ClusterStatus, PartitionStatus};
use super::transaction::{Intent, Locked, Need};
use crate::CommitError;
use crate::scrub::{Findings, ScrubState};
use crate::space::{SizedKey, Survey, SurveyError};

/// An engine that keeps all keys in one map.
pub struct MemoryEngine {
    this: Weak<Self>,
    state: Mutex<State>,
    /// The time at which a test has stopped the engine's clock, in Unix milliseconds. Zero means that the
    /// machine's clock is used.
    frozen_now: AtomicI64,
    failure: Mutex<Option<OpError>>,
    value_bytes_max: usize,
    databases: AtomicU16,
}

#[derive(Default)]
struct State {
    rows: BTreeMap<(PartitionId, KeyHash), Row>,
    /// The seq of the latest version.
    seq: u64,
    flushes: u64,
    late_puts: u64,
    /// Whether the next commit is reported as uncertain, although it takes effect.
    loses_answer: bool,
    refusal: Option<CommitError>,
    damaged: Vec<Key>,
    fails_reads: bool,
    /// How many more writes, commits and flushes succeed, or `None` for no limit.
    writes_left: Option<usize>,
    /// Uncertain writes, which take effect when they are settled, each with the time that this takes.
    in_doubt: Vec<(Key, Content, Option<Duration>)>,
    /// The keys that transactions have locked, each with the operations that wait for it.
    locked: HashMap<Key, VecDeque<Waiting>>,
    /// The time at which each locked key was shown to its transaction.
    held_since: HashMap<Key, UnixMillis>,
}

impl State {
    fn admit_write(&mut self) -> Result<(), OpError> {
        if let Some(left) = &mut self.writes_left {
            *left = left.checked_sub(1).ok_or(OpError::NotTaken)?;
        }
        Ok(())
    }

    fn put(&mut self, key: Key, content: Content) -> Ballot {
        self.seq += 1;
        let ballot = Ballot { seq: self.seq, ..Ballot::ZERO };
        let place = place(&key);
        self.rows.insert(place, Row { key, ballot, clock: VectorClock::new(), content, checksum: None });
        ballot
    }

    fn live(&self, key: &Key, now: UnixMillis) -> Option<&Row> {
        self.rows.get(&place(key)).filter(|row| row.content.is_live(now))
    }
}

impl MemoryEngine {
    pub fn new() -> Arc<Self> {
        Self::with_value_bytes_max(64 * 1024 * 1024)
    }

    /// Creates an engine that refuses values longer than `value_bytes_max` bytes.
    pub fn with_value_bytes_max(value_bytes_max: usize) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            state: Mutex::default(),
            frozen_now: AtomicI64::new(0),
            failure: Mutex::default(),
            value_bytes_max,
            databases: Database::CLIENTS_DEFAULT.into(),
        })
    }

    /// Simulates an uncertain write of a stored key. Settling it `takes` this long, or fails if that is `None`.
    pub fn leave(&self, key: Key, content: Content, takes: Option<Duration>) {
        self.state.lock().in_doubt.push((key, content, takes));
    }

    /// Simulates a replica that returns, and gives a delayed put its quorum.
    pub fn put_late(&self, key: Key, content: Content) {
        let mut state = self.state.lock();
        state.late_puts += 1;
        state.put(key, content);
    }

    /// Changes the number of databases, as a restart with another setting `databases` does.
    pub fn set_databases(&self, count: u16) {
        self.databases.store(count, Ordering::SeqCst);
    }

    /// Stops the clock at `now`.
    pub fn set_now(&self, now: UnixMillis) {
        self.frozen_now.store(now.0, Ordering::SeqCst);
    }

    /// Makes all later operations fail with this error, or succeed again if it is `None`. As with real
    /// workers, [`OpError::Abstained`] does not affect a transaction that reads nothing.
    pub fn fail_with(&self, failure: Option<OpError>) {
        *self.failure.lock() = failure;
    }

    /// Makes all later transactions fail that read this stored key.
    pub fn damage(&self, key: Key) {
        self.state.lock().damaged.push(key);
    }

    /// Makes all later reads of single keys fail. Listings and writes go on.
    pub fn fail_reads(&self) {
        self.state.lock().fails_reads = true;
    }

    pub fn lose_next_commit_answer(&self) {
        self.state.lock().loses_answer = true;
    }

    pub fn refuse_next_commit(&self, error: CommitError) {
        self.state.lock().refusal = Some(error);
    }

    pub fn limit_writes(&self, count: Option<usize>) {
        self.state.lock().writes_left = count;
    }

    fn now(&self) -> UnixMillis {
        match self.frozen_now.load(Ordering::SeqCst) {
            0 => UnixMillis::now(),
            at => UnixMillis(at),
        }
    }

    fn workers() -> [WorkerId; 3] {
        ["w1", "w2", "w3"].map(|id| WorkerId::new(id).expect("a legal id"))
    }

    fn read(&self, op: ReadOp) {
        if let Some(failure) = self.failure.lock().clone() {
            return op.done.answer(Err(failure));
        }
        if self.state.lock().fails_reads {
            return op.done.answer(Err(OpError::ReadUnavailable));
        }
        let now = self.now();
        let found = self.state.lock().live(&op.key, now).cloned();
        let [source, ..] = Self::workers();
        op.done.answer(Ok(found.map(|row| Found { row: Arc::new(row), source })));
    }

    fn write(&self, op: WriteOp) {
        let mut state = self.state.lock();
        if let Some(queue) = state.locked.get_mut(&op.key) {
            return queue.push_back(Waiting::Write(op));
        }
        let (update, outcome) = self.apply(&mut state, op);
        drop(state);
        update.finish(outcome);
    }

    /// Applies a write. The caller finishes the update after unlocking the state.
    fn apply(&self, state: &mut State, mut op: WriteOp) -> (Box<dyn Update>, Result<Written, OpError>) {
        if let Some(failure) = self.failure.lock().clone() {
            return (op.update, Err(failure));
        }
        let now = self.now();
        let live = state.live(&op.key, now);
        let ballot = match op.update.apply(if op.blind { None } else { live }, now) {
            Change::Keep => live.map_or(Ballot::ZERO, |row| row.ballot),
            Change::Write(content) => {
                let content = content.packed();
                if let Err(error) = self.check(&content).and_then(|()| state.admit_write()) {
                    return (op.update, Err(error));
                }
                state.put(op.key, content)
            }
        };
        let [w1, w2, w3] = Self::workers();
        let clock = VectorClock::new();
        (op.update, Ok(Written { ballot, clock, synchronous: vec![w1, w2], asynchronous: Some(w3) }))
    }

    fn check(&self, content: &Content) -> Result<(), OpError> {
        let (len, max) = (content.data_len(), self.value_bytes_max);
        if len > max { Err(OpError::ValueTooLarge { len, max }) } else { Ok(()) }
    }

    fn page(&self, from: RowId, filter: ScanFilter) -> ScanPage {
        let now = self.now();
        let state = self.state.lock();
        let mut page = ScanPage::default();
        for ((partition, hash), row) in state.rows.range((from.partition, from.hash)..) {
            if page.rows.len() >= filter.limit.max(1) {
                page.next = Some(RowId { partition: *partition, hash: *hash });
                break;
            }
            let wanted = match filter.expired_by {
                None => row.content.is_live(now),
                Some(by) => row.content.expires_at().is_some_and(|at| at <= by),
            };
            if wanted && filter.databases.has(row.key.database()) {
                let mut row = row.clone();
                if let (false, Content::Value { data, .. }) = (filter.with_data, &mut row.content) {
                    *data = Bytes::new();
                }
                page.rows.push(row);
            }
        }
        page
    }

    fn key_page(&self, from: RowId, limit: usize, filter: &KeyFilter) -> KeyPage {
        let at = self.now();
        let state = self.state.lock();
        let keys = state.rows.range((from.partition, from.hash)..);
        let keys = keys.filter_map(|(place, row)| ListedKey::of(row, *place));
        let mut keys = keys.filter(|key| key.is_live(at) && filter.wants(key));
        let page = keys.by_ref().take(limit.max(1)).collect();
        let next = keys.next().map(|key| RowId { partition: key.place.0, hash: key.place.1 });
        KeyPage { keys: page, next }
    }
}

fn place(key: &Key) -> (PartitionId, KeyHash) {
    (key.partition(), key.hash())
}

impl Operations for MemoryEngine {
    fn submit(&self, op: Op) {
        match op {
            Op::Read(op) => self.read(op),
            Op::Write(op) => self.write(op),
        }
    }

    fn begin(&self, mut keys: Vec<Key>, need: Need, intent: Intent) -> OpFuture<Locked> {
        let this = self.this.upgrade();
        let optional = intent.split_optional(&mut keys).unwrap_or_default();
        Box::pin(async move { this.ok_or(OpError::MOVING)?.lock(keys, optional, need).await })
    }

    fn are_in_memory(&self, keys: &[Key]) -> Vec<bool> {
        vec![true; keys.len()]
    }

    fn pieces_moved(&self) -> u64 {
        0
    }
}

impl Values for MemoryEngine {
    fn bytes(&self, row: Arc<Row>, range: Range<usize>) -> OpFuture<Option<Bytes>> {
        let bytes = data_within(&row, range);
        Box::pin(async move { Ok(Some(bytes)) })
    }

    fn remembers_absence(&self, _: &Key) -> bool {
        false
    }

    fn reclaim_pages(&self, _: Key) {}

    fn suspect(&self, _: Key) {}
}

impl Listings for MemoryEngine {
    fn scan(&self, from: RowId, filter: ScanFilter) -> OpFuture<ScanPage> {
        let page = self.page(from, filter);
        Box::pin(async move { Ok(page) })
    }

    fn keys(&self, from: RowId, limit: usize, filter: KeyFilter) -> OpFuture<KeyPage> {
        let page = self.key_page(from, limit, &filter);
        Box::pin(async move { Ok(page) })
    }

    /// Leaves out the even partitions, as a worker does with those that it has no replica of.
    fn some_keys(&self, from: RowId, limit: usize, database: Database) -> OpFuture<KeyPage> {
        let mut page = self.key_page(from, limit, &KeyFilter { database, ..KeyFilter::default() });
        page.keys.retain(|listed| !listed.place.0.get().is_multiple_of(2));
        Box::pin(async move { Ok(page) })
    }

    /// Leaves out about half of the rows, so that tests reach both ways in which a snapshot gets its values.
    fn current_rows(
        &self,
        from: RowId,
        last: PartitionId,
        limit: usize,
        database: Database,
    ) -> OpFuture<CurrentPage> {
        let filter = ScanFilter { limit, with_data: true, expired_by: None, databases: database.into() };
        let ScanPage { mut rows, next } = self.page(from, filter);
        rows.retain(|row| row.key.partition() <= last);
        let is_given = |row: &Row| row.key.hash().0[15].is_multiple_of(2) && row.content.is_plain();
        let keys = rows.into_iter().map(|row| (row.key.clone(), Some(row).filter(is_given))).collect();
        let end = PartitionId::new(last.get() + 1).map(RowId::start_of);
        Box::pin(async move { Ok(CurrentPage { keys, next: next.into_iter().chain(end).min() }) })
    }

    fn fence(&self) -> OpFuture<Fence> {
        let (this, late_puts) =
            (self.this.upgrade().expect("the engine is in use"), self.state.lock().late_puts);
        let fence: Fence = Arc::new(move || this.state.lock().late_puts == late_puts);
        Box::pin(async { Ok(fence) })
    }

    fn survey(
        &self,
        database: Database,
        mut survey: Survey,
    ) -> BoxFuture<'static, Result<Survey, SurveyError>> {
        let now = self.now();
        for Row { key, content, .. } in self.state.lock().rows.values() {
            if let Some(data_type) =
                content.data_type().filter(|_| key.database() == database && content.is_live(now))
            {
                let bytes = Row::weight_of(key, content.data_len()) as u64;
                survey.add(&SizedKey::new(key.as_bytes(), data_type, bytes), 1);
            }
        }
        Box::pin(async move { Ok(survey) })
    }

    fn count(&self, _: Accuracy) -> OpFuture<KeyCounts> {
        let now = self.now();
        let state = self.state.lock();
        let is_counted = |row: &&Row| row.content.is_live(now) && Databases::CLIENTS.has(row.key.database());
        let mut counts = KeyCounts::new();
        for row in state.rows.values().filter(is_counted) {
            let count = counts.entry(row.key.database()).or_default();
            count.live += 1;
            count.bytes += row.weight() as u64;
            count.expiring += u64::from(row.content.expires_at().is_some());
        }
        Box::pin(async move { Ok(counts) })
    }

    fn observe_expiry(&self) -> ExpiryTimes {
        let now = self.now();
        ExpiryTimes {
            now,
            horizon: self.state.lock().held_since.values().copied().fold(now, UnixMillis::min),
        }
    }

    fn holder_times(&self, keys: &[Key]) -> Vec<Option<UnixMillis>> {
        let state = self.state.lock();
        keys.iter().map(|key| state.held_since.get(key).copied()).collect()
    }
}

impl Flushes for MemoryEngine {
    fn settle(&self, job: Settling) -> OpFuture<()> {
        let this = self.this.upgrade().expect("the engine is in use");
        let mut in_doubt = self.state.lock().in_doubt.clone();
        in_doubt.retain(|(key, ..)| job.databases.iter().any(|range| range.has(key.database())));
        Box::pin(async move {
            for (key, content, takes) in in_doubt {
                tokio::time::sleep(takes.ok_or(OpError::Unsettled)?).await;
                let mut state = this.state.lock();
                state.in_doubt.retain(|(other, ..)| *other != key);
                state.put(key, content);
            }
            Ok(())
        })
    }

    fn unapplied(&self, _: Databases) -> OpFuture<Unapplied> {
        Box::pin(async { Ok(Unapplied::default()) })
    }

    fn checkpoint(&self) -> OpFuture<()> {
        Box::pin(async { Ok(()) })
    }

    fn flush(&self) -> OpFuture<()> {
        let mut state = self.state.lock();
        let outcome = state.admit_write();
        // A flush that fails has reached some partitions.
        let is_missed = |key: &Key| outcome.is_err() && key.partition().get().is_multiple_of(2);
        state.rows.retain(|_, row| row.key.database() != Database::ZERO || is_missed(&row.key));
        state.flushes += 1;
        Box::pin(async { outcome })
    }

    fn emptied(&self, _: Databases) {}

    fn copies(&self, from: RowId, limit: usize, databases: Databases, _: ReadLevel) -> OpFuture<ScanPage> {
        self.scan(from, ScanFilter { limit, with_data: false, expired_by: None, databases })
    }
}

impl Admin for MemoryEngine {
    fn worker_page(
        &self,
        worker: &str,
        from: RowId,
        limit: usize,
        database: Database,
    ) -> BoxFuture<'static, Result<ScanPage, WorkerReadError>> {
        let known = Self::workers().iter().any(|id| id.as_str() == worker);
        let databases = database.into();
        let page = self.page(from, ScanFilter { limit, with_data: true, expired_by: None, databases });
        let worker = worker.to_owned();
        Box::pin(async move { if known { Ok(page) } else { Err(WorkerReadError::Unknown(worker)) } })
    }

    fn scrub(&self, _: PartitionId) -> BoxFuture<'static, ScrubState> {
        Box::pin(async { ScrubState::Done(Findings::default()) })
    }

    fn drain(&self, worker: &str, _leaving: bool) -> BoxFuture<'static, Result<(), DrainError>> {
        let unknown = DrainError::Unknown(worker.to_owned());
        let known = Self::workers().iter().any(|id| id.as_str() == worker);
        Box::pin(async move { if known { Ok(()) } else { Err(unknown) } })
    }

    fn status(&self) -> ClusterStatus {
        ClusterStatus {
            cluster_id: "memory".to_owned(),
            ready: self.failure.lock().is_none(),
            epoch: 1,
            incarnation: "1".to_owned(),
            uptime_seconds: 1,
            replicas: 3,
            partitions: PartitionStatus { total: 1024, owned: 1024, ..PartitionStatus::default() },
            ..ClusterStatus::default()
        }
    }

    fn inspect(&self) -> Option<Arc<dyn Inspect>> {
        None
    }

    fn copied(&self, _: Option<Duration>) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(true))
    }
}

impl Properties for MemoryEngine {
    fn hub(&self) -> Hub {
        Hub::default()
    }

    fn numbering(&self) -> CurrentNumbering {
        CurrentNumbering::default()
    }

    fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    fn databases(&self) -> u16 {
        self.databases.load(Ordering::SeqCst)
    }
}
