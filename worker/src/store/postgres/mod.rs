//! The store over PostgreSQL 13 or later. The schema is in `worker/migrations` and explained in
//! `worker/SCHEMA.md`.
//!
//! ```text
//! control   one connection: the advisory lock, promises, the register, test commits; its end is the store's end
//! writers   a pool: one statement and one round trip per batch, each its own transaction; repairs beside them
//! readers   a pool, read-only: rows by key, scans, counts, digests, the journal
//! ```
//!
//! **When the store is lost.** A commit whose answer never came may have happened, and may still
//! happen as long as a backend of ours lives. From then on every call answers `Unreachable`, until
//! [`Store::open`] has ended them all and read what is durable. The same when the control
//! connection ends, because the lock is gone with it. A reader's or an idle writer's connection
//! that ends is no loss: the pool makes another, which first checks that it has reached the same
//! server, and that the database is still this worker's.

mod bodies;
mod bulk;
pub(super) mod candidate;
mod change;
mod checks;
mod claim;
mod client;
mod columns;
mod commit;
mod conflict;
mod connect;
pub(super) mod connector;
pub(super) mod conninfo;
mod control;
mod count;
mod dial;
mod digest;
mod disk;
mod earlier;
pub(super) mod error;
pub(super) mod examine;
mod excerpts;
mod expired;
mod fence;
mod footprint;
mod history;
mod home;
pub(super) mod inspect;
mod journal;
mod leftovers;
mod limit;
mod list;
mod locks;
mod maintain;
mod metrics;
mod migrate;
mod monitor;
mod new_keys;
mod notice;
mod open;
mod pack;
mod peer_progress;
mod pieces;
mod polls;
mod pool;
mod prefixes;
mod purge;
mod read;
mod rebuild;
mod records;
mod redo;
mod relog;
mod sample;
pub(super) mod schema;
mod seal;
mod server;
mod service;
mod set_aside;
mod shared;
mod shortage;
pub(super) mod sole;
mod stranger;
mod survey;
#[cfg(test)]
mod tests;
mod triggers;
mod vacuum;
#[cfg(target_os = "linux")]
mod writeback;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tercet_common::sync::{Changes, DigestEntry, PeerProgress};
use tercet_common::{Body, KeyHash, PartitionId, Piece, Promise, Row, UnixMillis};
use tercet_monitoring::sample::{SamplePage, SampleRequest};
use tercet_monitoring::symptom::Symptom;
use tercet_scheduler::Scheduler;
use tokio::task::JoinHandle;

use self::bulk::{Bulk, ESSENTIAL};
use self::checks::DataOwner;
use self::client::Client;
use self::connect::{Lost, Role, Target, connect_within, set_up, within};
use self::control::ControlStatements;
use self::count::KeyCounters;
use self::error::statement_error;
use self::fence::{Binding, Fence, TABLES_CHANGED};
use self::journal::Journal;
use self::metrics::Metrics;
use self::monitor::Monitor;
use self::pieces::PieceQueue;
use self::polls::Polls;
use self::pool::{Connections, Readers, Tenancy, Writers};
use self::prefixes::CommonPrefixes;
use self::purge::{Purge, Purger};
use self::redo::RedoLog;
use self::schema::{Finding, Flaw, State};
use self::server::Server;
use super::journal_state::JournalState;
use super::memo::{Memo, Moment};
use super::{
    CommitBatch, CommitOutcome, Conflict, DigestRange, KeyCounts, ListOptions, Listing, Loaded, LooseBody,
    Page, PartitionChange, PieceOf, RingRegister, RowAddress, RowId, ScanOptions, ScrubShare, Store,
    StoreError, StoreFuture, Stretch, Usage,
};
use crate::Config;

/// How long [`Store::close`] waits for the control connection to end in order.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Concurrent repair transactions (changes, leftovers, peer progress). More would take connections
/// from commits.
const REPAIRS_MAX: usize = 2;

/// A [`Store`] in one PostgreSQL database.
pub struct PostgresStore {
    target: Target,
    owner: DataOwner,
    wants_prefix_index: bool,
    metrics: Arc<Metrics>,
    opened: RwLock<Option<Opened>>,
    /// The connection with which a sole worker has got the lock, until the store is opened on it.
    appointed: Mutex<Option<Control>>,
    /// Whether that connection has found a store. If the schema is vacant by the time it is opened, a restore has begun.
    expects_store: AtomicBool,
    /// Whether this process has migrated a store whose standbys read the holder's note from a comment.
    has_earlier_standbys: AtomicBool,
    breakage: Arc<Breakage>,
    monitor: Arc<Monitor>,
    scheduler: Scheduler,
}

/// Records that the database was found [broken](StoreError::Broken) or had an I/O error. It outlives the session, so
/// that the next [`Store::open`] can rebuild the database.
#[derive(Default)]
struct Breakage {
    /// Whether the database has the only copy. It is then never rebuilt, since nothing could refill it.
    is_sole: bool,
    /// The error that has shown such a database to be broken.
    fatal: Mutex<Option<String>>,
    /// Whether the database is known to be broken. It stays set until the store is open again, or the rebuild has
    /// failed for a reason that waiting does not cure.
    is_found: AtomicBool,
    count: AtomicU64,
    /// Whether an [I/O error](StoreError::Io) has occurred, and the disk has not been tested since.
    has_io_error: AtomicBool,
    /// Whether the disk has taken a write since an I/O error, so that another such error means damage and not an
    /// outage.
    is_disk_tested: AtomicBool,
}

impl Breakage {
    /// Records an error if it shows damage or a failing disk. Returns whether the error ends the session.
    fn note(&self, error: &StoreError) -> bool {
        let is_broken = match error {
            StoreError::Broken(_) | StoreError::Io(_) if self.is_sole => {
                match error.clone().for_sole() {
                    StoreError::Broken(cause) => _ = self.fatal.lock().get_or_insert(cause.text),
                    error => tracing::error!(%error, "giving the database up"),
                }
                false
            }
            StoreError::Broken(_) => true,
            StoreError::Io(_) => {
                self.has_io_error.store(true, Ordering::SeqCst);
                self.is_disk_tested.swap(false, Ordering::SeqCst)
            }
            _ => return false,
        };
        if is_broken && !self.is_found.swap(true, Ordering::SeqCst) {
            self.count.fetch_add(1, Ordering::Relaxed);
            tracing::error!(%error, "rebuilding the database from what can be read: check this worker's disk");
        }
        true
    }
}

/// A new control connection with its session settings. Its end loses the store.
struct Control {
    client: Client,
    driver: JoinHandle<()>,
    lost: Lost,
}

/// An open session together with its background tasks. Dropping it stops the maintenance task and closes the pools.
struct Opened {
    session: Arc<Session>,
    control_driver: JoinHandle<()>,
    maintenance: JoinHandle<()>,
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.session.lost.close();
        self.maintenance.abort();
        self.session.writers.close();
        self.session.readers.close();
    }
}

/// The connections and in-memory state of the store, from one [`Store::open`] to the next. State that belongs
/// together has an owner, such as [`RedoLog`], whose type states its invariant. Only work that needs several owners gets
/// the session.
///
/// Invariant: a task takes locks in the order of these lines, and may skip any. It never awaits while it holds a mutex
/// of the second line.
///
/// ```text
/// the counters' turn ─▶ a repair's turn ─▶ the purger's turn, or partitions' turns in the redo log ─▶ a connection
/// the memtable ─▶ the purger's state ─▶ `memo`
/// ```
struct Session {
    control: Client,
    /// `None` if the database is only [examined](examine), since its schema may be too old for them.
    statements: Option<ControlStatements>,
    /// `None` unless this is a sole worker.
    fence: Option<Fence>,
    writers: Writers,
    readers: Readers,
    journal: Journal,
    redo: RedoLog,
    purger: Purger,
    counters: KeyCounters,
    memo: Mutex<Memo>,
    pieces: PieceQueue,
    common_prefixes: CommonPrefixes,
    /// Whether clients have listed keys by a prefix, so that the prefix index is worth what it costs each new key.
    are_prefixes_listed: AtomicBool,
    /// An estimate of the number of rows in the table, for heartbeats.
    rows: AtomicU64,
    lost: Lost,
    breakage: Arc<Breakage>,
    monitor: Arc<Monitor>,
    scheduler: Scheduler,
    /// How long one statement may take, its answer included.
    timeout: Duration,
    /// The database's connection settings, for work that needs a connection outside the pools.
    target: Target,
    /// The database's directory, if the worker can see it.
    data_directory: Option<PathBuf>,
    /// See [`Server::fingerprint`].
    server_fingerprint: u64,
    home: tercet_common::home::Home,
    metrics: Arc<Metrics>,
}

impl PostgresStore {
    /// Checks the connection string and loads the certificates that it names. Does not connect.
    pub fn new(config: &Config) -> Result<Self, StoreError> {
        Ok(Self {
            target: Target::new(config)?,
            owner: DataOwner::of(config),
            wants_prefix_index: config.prefix_index,
            metrics: Arc::default(),
            opened: RwLock::new(None),
            appointed: Mutex::new(None),
            expects_store: AtomicBool::new(false),
            has_earlier_standbys: AtomicBool::new(false),
            breakage: Arc::default(),
            monitor: Arc::new(Monitor::new(config.disk_reserve_bytes as u64)),
            scheduler: Scheduler::default(),
        })
    }

    /// Creates the store of a [sole](crate::sole) worker, whose schema may have a limit on its bytes.
    pub(crate) fn sole(config: &Config, bytes_max: Option<u64>) -> Result<Self, StoreError> {
        let mut store = Self::new(config)?;
        store.target.make_sole(bytes_max);
        store.breakage = Arc::new(Breakage { is_sole: true, ..Breakage::default() });
        Ok(store)
    }

    /// Adapts a sole worker's settings to the connections and the limit of this store.
    pub(crate) fn fit(&self, config: Config) -> Config {
        // No reserve exceeds a quarter of its disk, which is that of a limit.
        let disk_reserve_bytes = self.target.bytes_max.map_or(config.disk_reserve_bytes, |_| usize::MAX);
        Config {
            writers: self.target.writers - 1,
            readers: self.target.readers,
            disk_reserve_bytes,
            ..config
        }
    }

    /// Returns the OID of a sole store's journal, once it has been opened.
    pub(crate) fn journal_table(&self) -> Option<u32> {
        Some(self.opened.read().as_ref()?.session.fence.as_ref()?.journal)
    }

    fn session(&self) -> Result<Arc<Session>, StoreError> {
        match &*self.opened.read() {
            Some(opened) => opened.session.lost.check().map(|()| opened.session.clone()),
            None => Err(StoreError::Unreachable("the store is not open".into())),
        }
    }

    fn call<'a, T, Call>(&'a self, call: impl FnOnce(Arc<Session>) -> Call + Send + 'a) -> StoreFuture<'a, T>
    where
        Call: Future<Output = Result<T, StoreError>> + Send,
    {
        Box::pin(async move {
            let session = self.session()?;
            session.watch(call(session.clone()).await)
        })
    }

    async fn connect(&self) -> Result<Control, StoreError> {
        checks::address(&self.target)?;
        let lost = Lost::new(self.metrics.connected.clone());
        let on_end = {
            let lost = lost.clone();
            move |reason: Option<tokio_postgres::Error>| match reason {
                Some(error) => lost.lose(&statement_error(&error).to_string()),
                None => drop(lost.close()),
            }
        };
        let (client, driver) = connect_within(&self.target.until(&lost), on_end).await?;
        checks::own_backend(&client, &self.target).await?;
        within(self.target.timeout(), set_up(&client, Role::Control, &self.target)).await?;
        Ok(Control { client, driver, lost })
    }

    async fn connect_and_load(&self) -> Result<(Opened, Loaded), StoreError> {
        const MIGRATING: &str = "migrating the database";
        const REBUILDING: &str = "rebuilding the damaged database";
        let target = &self.target;
        let timeout = target.timeout();
        let Control { client: control, driver: control_driver, lost } = match target.is_sole {
            true => self
                .appointed
                .lock()
                .take()
                .ok_or_else(|| StoreError::Unreachable("the lock is gone".into()))?,
            false => self.connect().await?,
        };
        let is_broken = self.breakage.is_found.load(Ordering::SeqCst);
        if self.breakage.has_io_error.swap(false, Ordering::SeqCst) && !is_broken {
            within(timeout, control.batch_execute(rebuild::WRITE_TO_DISK)).await?;
            self.breakage.is_disk_tested.store(true, Ordering::SeqCst);
        }
        match checks::database(&control, &self.owner, timeout).await {
            Err(StoreError::Broken(_) | StoreError::Io(_)) if is_broken => {}
            checked => checked?,
        }
        open::lock(&control, target).await?;
        open::end_other_backends(&control, timeout).await?;
        let found = self.admit_schema(&control, is_broken).await?;
        if is_broken {
            history::restore(&control, timeout).await?;
        }
        let bulk = Bulk::on(&control, target, &self.monitor).await?;
        if earlier::has_bulk_migrations(&control, timeout).await? {
            bulk.check_room(MIGRATING)?;
        }
        let migrating = Box::pin(migrate::migrate(&control, timeout));
        bulk.run(MIGRATING, ESSENTIAL, migrating).await.map_err(|error| match error {
            // A rebuild needs the current schema.
            StoreError::Broken(why) if is_broken => StoreError::Refused(format!(
                "the database is too damaged to be migrated: give this worker an empty one: {why}"
            )),
            error => error,
        })?;
        if found.state == State::Vacant {
            schema::begin(&control, found.is_requested, timeout).await?;
        } else if found.is_requested {
            schema::withdraw_request(&control, timeout).await;
        }
        if found.state != State::Vacant && found.version < seal::VERSION && target.schema.is_default() {
            self.has_earlier_standbys.store(true, Ordering::Relaxed);
        }
        if is_broken {
            bulk.check_room(REBUILDING)?;
            let rebuilding = Box::pin(rebuild::rebuild(&control, target));
            bulk.run(REBUILDING, ESSENTIAL, rebuilding).await?;
        }
        if seal::break_if_keys_are_missing(&control, timeout).await? {
            self.admit_schema(&control, false).await?;
        }
        triggers::restore(&control, timeout).await?;
        seal::renew(&control, timeout).await?;
        let binding = Binding::begin(&control, timeout).await?;
        set_aside::take_back_if_intact(&control, timeout).await?;
        open::start_generation(&control, &self.owner, timeout).await?;
        open::end_other_backends(&control, timeout).await?;
        let (loaded, journal_state, applied) = open::load(&control, timeout).await?;
        redo::replay(&control, &applied, timeout).await?;
        let session = self.begin_session(control, lost, &loaded, journal_state, Some(binding)).await?;
        limit::begin(&session).await.inspect_err(|_| _ = session.lost.close())?;
        self.metrics.journal_seq.set(loaded.identity.journal_seq as f64);
        let loaded = Loaded { was_rebuilt: self.breakage.is_found.swap(false, Ordering::SeqCst), ..loaded };
        let maintenance = tokio::spawn(maintain::run(session.clone(), self.wants_prefix_index));
        Ok((Opened { session, control_driver, maintenance }, loaded))
    }

    /// Finds the state of the schema, and fails unless the store may be opened in it. The caller is the only worker that
    /// writes.
    async fn admit_schema(&self, control: &Client, is_broken: bool) -> Result<Finding, StoreError> {
        let found = match schema::inspect(control, &Polls::default(), self.target.timeout()).await {
            Err(StoreError::Broken(_) | StoreError::Io(_)) if is_broken => {
                Finding { state: State::Whole, version: 0, is_requested: false }
            }
            found => found?,
        };
        match &found.state {
            State::Whole => Ok(found),
            State::Vacant if !self.expects_store.load(Ordering::Relaxed) => Ok(found),
            State::Unfit(Flaw::Emptied(_)) if is_broken => Ok(found),
            State::Unfit(flaw) if !self.target.is_sole => {
                Err(flaw.in_cluster(control, self.target.timeout()).await)
            }
            // A sole worker has judged the schema when it got the lock, and will do so again.
            State::Vacant | State::Unfit(_) => Err(StoreError::Unreachable(TABLES_CHANGED.into())),
        }
    }

    /// Makes the session of a store that has been loaded. Without a `binding`, the database is only examined.
    async fn begin_session(
        &self,
        control: Client,
        lost: Lost,
        loaded: &Loaded,
        journal_state: JournalState,
        binding: Option<Binding>,
    ) -> Result<Arc<Session>, StoreError> {
        let (target, timeout) = (&self.target.until(&lost), self.target.timeout());
        let fence = match binding.filter(|_| target.is_sole) {
            Some(binding) => Some(within(timeout, Fence::on(&control, binding)).await?),
            None => None,
        };
        let statements = match binding {
            Some(_) => Some(within(timeout, ControlStatements::prepare(&control)).await?),
            None => None,
        };
        let tenancy = Tenancy {
            binding,
            server: within(timeout, Server::of(&control)).await?,
            boot_generation: columns::signed(loaded.identity.boot_generation)?,
        };
        let data_directory = disk::data_directory(&control, target, timeout).await?;
        let server_fingerprint = within(timeout, tenancy.server.fingerprint(&control)).await?;
        let home = within(timeout, home::read(&control, &target.conninfo().endpoints)).await?;

        let (writers, readers) = Connections::pair(target, tenancy, &lost, &self.metrics)?;
        Ok(Arc::new(Session {
            statements,
            control,
            fence,
            writers,
            readers,
            journal: Journal::new(journal_state, lost.clone(), self.metrics.clone()),
            redo: RedoLog::default(),
            purger: Purger::new(&loaded.partitions),
            counters: KeyCounters::default(),
            memo: Mutex::default(),
            pieces: PieceQueue::new(),
            common_prefixes: CommonPrefixes::default(),
            are_prefixes_listed: AtomicBool::new(false),
            rows: AtomicU64::new(0),
            lost,
            breakage: self.breakage.clone(),
            monitor: self.monitor.clone(),
            scheduler: self.scheduler.clone(),
            timeout,
            target: target.clone(),
            data_directory,
            server_fingerprint,
            home,
            metrics: self.metrics.clone(),
        }))
    }
}

impl Session {
    /// Passes a result on. If it shows that the database is broken, the store is lost.
    fn watch<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        result.inspect_err(|error| self.failed(error))
    }

    /// Records the result of an attempt at the background work `what`, and returns its value if it succeeded. As in
    /// [`Self::watch`], a broken database loses the store.
    fn note<T>(&self, what: &'static str, result: Result<T, StoreError>) -> Option<T> {
        let result = self.watch(result);
        // A lost store is a condition of its own.
        self.lost.check().ok()?;
        if let Err(error) = &result {
            tracing::warn!(%error, "{what} has failed; will try again");
        }
        self.monitor.background.note(what, result)
    }

    fn failed(&self, error: &StoreError) {
        if self.breakage.note(error) {
            self.lost.close();
        }
    }

    /// Counts the outcome of a commit or a change, and passes it on like [`Self::watch`]. An error counts as an abort.
    fn watch_commit(&self, result: Result<CommitOutcome, StoreError>) -> CommitOutcome {
        let outcome = result.unwrap_or_else(CommitOutcome::Aborted);
        let (counter, error) = match &outcome {
            CommitOutcome::Committed { .. } => (&self.metrics.committed, None),
            CommitOutcome::Aborted(error) => (&self.metrics.aborted, Some(error)),
            CommitOutcome::Unknown(error) => (&self.metrics.unknown, Some(error)),
        };
        counter.increment(1);
        error.inspect(|error| self.failed(error));
        outcome
    }

    /// Reports a change of the table, [in time](super::memo): the rows that may have been written, and in
    /// `rest` any flushes and deletions.
    fn table_changed<'a>(
        &self,
        rows: impl Iterator<Item = (RowAddress, &'a Row)>,
        rest: impl FnOnce(&mut Purge, &mut Memo),
    ) {
        let mut written = 0;
        self.purger.update(|purge| {
            let mut memo = self.memo.lock();
            rest(purge, &mut memo);
            for (place, row) in rows {
                purge.wrote(place.0, row);
                memo.wrote(place, row);
                written += limit::stored_bytes(row.weight());
            }
        });
        self.monitor.wrote(written);
    }

    /// Returns a value that changes with every write.
    fn activity(&self) -> (u64, Moment) {
        let seq = self.journal.state().durable_seq();
        (seq, self.memo.lock().now())
    }

    fn usage(&self) -> Usage {
        let (writing, idle_writers) = self.writers.occupancy();
        let (reading, idle_readers) = self.readers.occupancy();
        let (in_use, idle) = (writing + reading, idle_writers + idle_readers);
        self.metrics.pool_in_use.set(in_use as f64);
        self.metrics.pool_idle.set(idle as f64);
        let disk = self.data_directory.as_deref().and_then(disk::space);
        let room = disk.map(|disk| {
            self.metrics.observe_disk(disk);
            let reusable = self.monitor.with_footprint(|it| it.reusable_bytes);
            self.monitor.with_reserve(|reserve| reserve.room(disk, reusable))
        });
        let keys = self.rows.load(Ordering::Relaxed);
        let journal_seq = self.journal.state().durable_seq();
        let limit = self.monitor.read_allowance(|allowance| allowance.as_disk());
        limit.inspect(|limit| self.metrics.observe_disk(*limit));
        Usage {
            disk: limit.or(disk),
            is_disk_a_limit: limit.is_some(),
            room,
            pool_in_use: in_use,
            pool_size: in_use + idle,
            keys,
            journal_seq,
            server: Some(self.server_fingerprint),
            home: Some(self.home),
            ..Usage::default()
        }
    }
}

impl Store for PostgresStore {
    fn open(&self) -> StoreFuture<'_, Loaded> {
        Box::pin(async {
            // First our own old connections, so that they do not stand in the way.
            let former = self.opened.write().take();
            let reconnect = former.is_some();
            drop(former);
            match self.connect_and_load().await {
                Ok((opened, loaded)) => {
                    *self.opened.write() = Some(opened);
                    if reconnect {
                        self.metrics.reconnects.increment(1);
                    }
                    Ok(loaded)
                }
                Err(error) => {
                    self.breakage.note(&error);
                    // A rebuild that cannot be done must not keep the worker out for longer than a restart would. Real
                    // damage is found again.
                    if matches!(error, StoreError::Refused(_) | StoreError::Failed(_)) {
                        self.breakage.is_found.store(false, Ordering::SeqCst);
                    }
                    self.metrics.connected.set(0.0);
                    Err(error)
                }
            }
        })
    }

    fn commit(&self, batch: CommitBatch) -> BoxFuture<'_, CommitOutcome> {
        Box::pin(async move {
            match self.session() {
                Ok(session) => session.watch_commit(commit::commit(&session, &batch).await),
                Err(error) => CommitOutcome::Aborted(error),
            }
        })
    }

    fn read(&self, keys: Vec<(PartitionId, KeyHash)>) -> StoreFuture<'_, Vec<Option<Row>>> {
        self.call(move |session| async move { read::read(&session, &keys).await })
    }

    fn scan(&self, from: RowId, options: ScanOptions) -> StoreFuture<'_, Page> {
        self.call(move |session| async move { read::scan(&session, from, options).await })
    }

    fn list(&self, from: RowId, options: ListOptions) -> StoreFuture<'_, Listing> {
        self.call(move |session| async move { list::list(&session, from, options).await })
    }

    fn count(
        &self,
        partitions: Vec<PartitionId>,
        except: BTreeSet<RowId>,
        now: UnixMillis,
    ) -> StoreFuture<'_, KeyCounts> {
        self.call(move |session| async move { count::count(&session, &partitions, &except, now).await })
    }

    fn estimate_count(&self, partitions: Vec<PartitionId>, now: UnixMillis) -> StoreFuture<'_, KeyCounts> {
        self.call(move |session| async move { count::estimate(&session, &partitions, now).await })
    }

    fn sample(&self, request: SampleRequest) -> StoreFuture<'_, SamplePage> {
        self.call(move |session| async move { sample::page(&session, &request).await })
    }

    fn change(&self, change: PartitionChange) -> BoxFuture<'_, CommitOutcome> {
        Box::pin(async move {
            match self.session() {
                Ok(session) => session.watch_commit(change::change(&session, &change).await),
                Err(error) => CommitOutcome::Aborted(error),
            }
        })
    }

    fn digest(&self, partition: PartitionId, from: KeyHash, limit: usize) -> StoreFuture<'_, Stretch> {
        Box::pin(
            async move { Ok(self.digests(vec![DigestRange { partition, from, limit }]).await?.remove(0)) },
        )
    }

    fn digests(&self, ranges: Vec<DigestRange>) -> StoreFuture<'_, Vec<Stretch>> {
        self.call(move |session| async move { digest::digests(&session, &ranges).await })
    }

    fn look(&self, partition: PartitionId, hashes: Vec<KeyHash>) -> StoreFuture<'_, Vec<DigestEntry>> {
        self.call(move |session| async move { digest::look(&session, partition, &hashes).await })
    }

    fn changes(&self, since: u64, limit: usize) -> StoreFuture<'_, Changes> {
        self.call(move |session| async move {
            journal::changes(&session.journal, &session.readers, since, limit).await
        })
    }

    fn remember(&self, memory: PeerProgress) -> StoreFuture<'_, ()> {
        self.call(move |session| async move { peer_progress::remember(&session.writers, &memory).await })
    }

    fn recall(&self) -> StoreFuture<'_, PeerProgress> {
        self.call(move |session| async move { peer_progress::recall(&session.readers).await })
    }

    fn keep_register(&self, register: RingRegister) -> StoreFuture<'_, ()> {
        self.call(move |session| async move { control::keep_register(&session, &register).await })
    }

    fn keep_lease(&self, length: Duration) -> StoreFuture<'_, ()> {
        self.call(move |session| async move { control::keep_lease(&session, length).await })
    }

    fn renew_identity(&self) -> StoreFuture<'_, String> {
        self.call(move |session| async move { control::renew_identity(&session).await })
    }

    fn drop_leftovers(&self, partitions: Vec<PartitionId>, limit: usize) -> StoreFuture<'_, u64> {
        self.call(move |session| async move { leftovers::drop_leftovers(&session, &partitions, limit).await })
    }

    fn keep_piece(&self, at: PieceOf, piece: Piece) -> StoreFuture<'_, ()> {
        self.call(move |session| async move {
            limit::check(&session.monitor)?;
            session.monitor.wrote(limit::stored_bytes(piece.data.len()));
            pieces::keep(session, at, piece).await
        })
    }

    fn read_piece(&self, at: PieceOf) -> StoreFuture<'_, Option<Piece>> {
        self.call(move |session| async move { bodies::read(&session.readers, at).await })
    }

    fn check_files(&self, share: ScrubShare) -> StoreFuture<'_, ()> {
        self.call(move |session| async move {
            records::check_files(&session.readers, share).await?;
            prefixes::check(&session.readers, share.partition).await?;
            count::correct(&session, share.partition).await
        })
    }

    fn find_body(&self, place: RowAddress, body: Body) -> StoreFuture<'_, Option<Body>> {
        self.call(move |session| async move { bodies::find(&session.readers, place, body).await })
    }

    fn loose_bodies(&self) -> StoreFuture<'_, Vec<LooseBody>> {
        self.call(move |session| async move { bodies::loose(&session).await })
    }

    fn drop_bodies(&self, loose: Vec<LooseBody>) -> StoreFuture<'_, ()> {
        self.call(move |session| async move { bodies::delete(&session, &loose).await })
    }

    fn keep_conflict(&self, conflict: Conflict) -> StoreFuture<'_, bool> {
        self.call(move |session| async move { conflict::keep(&session.writers, &conflict).await })
    }

    fn probe_commit(&self) -> StoreFuture<'_, ()> {
        self.call(move |session| async move { control::probe_commit(&session).await })
    }

    fn keep_promises(&self, promises: Vec<(PartitionId, Promise)>) -> StoreFuture<'_, ()> {
        self.call(move |session| async move { control::keep_promises(&session, &promises).await })
    }

    fn lost(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Ok(session) = self.session() {
                let lost = session.lost.clone();
                // Holding the session would keep its connections open.
                drop(session);
                lost.wait().await;
            }
        })
    }

    fn usage(&self) -> Usage {
        let usage = self.session().map_or_default(|session| session.usage());
        Usage {
            rebuilds: self.breakage.count.load(Ordering::Relaxed),
            is_short_of_disk: self.monitor.is_short(),
            limit: self.monitor.limit_report(),
            lacks_durability: self.monitor.lacks_durability(),
            ..usage
        }
    }

    fn is_sole(&self) -> bool {
        self.target.is_sole
    }

    fn check_lock(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { if self.target.is_sole { fence::check(&*self.session()?).await } else { Ok(()) } })
    }

    fn time(&self) -> Option<UnixMillis> {
        Some(self.opened.read().as_ref()?.session.fence.as_ref()?.time())
    }

    fn scheduler(&self) -> Option<Scheduler> {
        Some(self.scheduler.clone())
    }

    fn partition_bytes(&self) -> Vec<u64> {
        self.monitor.with_footprint(|it| it.partition_bytes.clone())
    }

    fn symptoms(&self) -> Vec<Symptom> {
        self.monitor.symptoms().into_iter().chain(self.target.dialer.symptom()).collect()
    }

    fn ran_short(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.monitor.ran_short.notified())
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let Some(mut opened) = self.opened.write().take() else { return };
            let driver = std::mem::replace(&mut opened.control_driver, tokio::spawn(async {}));
            drop(opened);
            // It ends once calls that are still under way have let go of the session.
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, driver).await;
        })
    }
}
