//! An engine as clients see it: translates database numbers on the way down and back, and gives the keys of caches to
//! their own engine.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use tercet_common::{Database, Key, KeyFilter, PartitionId, Row, UnixMillis};
use tercet_core::op::Reader;

use crate::api::{
    Accuracy, CurrentPage, Found, KeyCounts, KeyPage, Loading, Op, OpError, ReadOp, RowId, ScanFilter,
    ScanPage, WorkerReadError, WriteOp,
};
use crate::cache::CacheEngine;
use crate::databases::locks::{DatabaseLocks, Exclusive, Shares};
use crate::databases::numbering::{CurrentNumbering, Layout, Numbering};
use crate::engine::{Engine, OpFuture};
use crate::inspect::Inspect;
use crate::progress::{Progress, Waiting};
use crate::space::{Survey, SurveyError};
use crate::transaction::{CommitError, Committed, Intent, KeyChange, Locked, Locks, Need, Order, Versions};

/// Wraps an engine, and translates between the database numbers that clients use and those under which keys are
/// stored. The rows that updates and transactions are shown keep their stored keys.
pub struct Renumbered {
    pub(crate) stored: Engine,
    /// The engine of the databases that are caches, if this is the handle of a shard that has any.
    pub(crate) cache: Option<Arc<CacheEngine>>,
    pub numbering: CurrentNumbering,
    pub(crate) locks: Arc<DatabaseLocks>,
    pub progress: Arc<Progress>,
    /// The exclusive lock on databases, if this is the handle of a flush or a swap. Commands on such a handle take
    /// no shared locks.
    pub(crate) exclusive: Option<Exclusive>,
}

impl Renumbered {
    pub(crate) fn new(numbering: CurrentNumbering, stored: Engine) -> Self {
        Self {
            stored,
            cache: None,
            numbering,
            locks: Arc::default(),
            progress: Arc::default(),
            exclusive: None,
        }
    }

    /// Returns the same engine for the holder of another exclusive lock, or of none.
    pub(crate) fn with_exclusive(&self, exclusive: Option<Exclusive>) -> Self {
        Self {
            stored: self.stored.clone(),
            cache: self.cache.clone(),
            numbering: self.numbering.clone(),
            locks: self.locks.clone(),
            progress: self.progress.clone(),
            exclusive,
        }
    }

    /// Returns the engine of the caches, if this database is one.
    pub(crate) fn cache_of(&self, database: Database) -> Option<&Arc<CacheEngine>> {
        self.cache.as_ref().filter(|cache| cache.has(database))
    }

    /// Returns the engine of the caches and the lowest of these databases, if they are all caches. Fails if only some are.
    pub(crate) fn cache_among(
        &self,
        databases: impl Iterator<Item = Database> + Clone,
    ) -> Result<Option<(&Arc<CacheEngine>, Database)>, OpError> {
        let Some(cache) = &self.cache else { return Ok(None) };
        match databases.clone().filter(|database| cache.has(*database)).min() {
            None => Ok(None),
            Some(lowest) if databases.into_iter().all(|database| cache.has(database)) => {
                Ok(Some((cache, lowest)))
            }
            Some(lowest) => Err(OpError::MixesCache(lowest)),
        }
    }

    /// Registers an operation on these databases in the shard's [`Progress`]. One on a cache is left out, since its
    /// success would hide that durable keys are stuck.
    pub(crate) fn waiting(&self, databases: &[Database]) -> Waiting {
        let is_on_cache = databases.first().is_some_and(|database| self.cache_of(*database).is_some());
        if is_on_cache { Waiting::default() } else { self.progress.begin(databases) }
    }

    pub(crate) fn try_share(&self, databases: &[Database]) -> Option<Shares> {
        if self.exclusive.is_some() {
            Some(Shares::new())
        } else {
            self.locks.try_share(databases).filter(|_| !self.numbering.is_any_retired(databases))
        }
    }

    /// Calls `start` once no flush or swap holds these databases, which is usually at once. Their
    /// numbers stay the same while the shares are held.
    pub(crate) fn share(
        self: &Arc<Self>,
        databases: &[Database],
        start: impl FnOnce(&Self, Result<Shares, OpError>) + Send + 'static,
    ) {
        if let Some(shares) = self.try_share(databases) {
            return start(self, Ok(shares));
        }
        let (this, wanted) = (self.clone(), databases.to_vec());
        let start = move |shares: Result<Shares, OpError>| {
            // A new frontend may find a flushed database that it has yet to empty.
            let is_retired = shares.is_ok() && this.numbering.is_any_retired(&wanted);
            start(&this, if is_retired { Err(OpError::Loading(Loading::Flushing)) } else { shares });
        };
        self.locks.share(databases, Box::new(start));
    }
}

/// A reader, and the database in which it expects its row.
struct RenumberedReader(Box<dyn Reader>, Database);

impl Reader for RenumberedReader {
    fn answer(self: Box<Self>, result: Result<Option<Found>, OpError>) {
        let Self(reader, database) = *self;
        let shown = |found: Found| Found { row: within(found.row, database), ..found };
        reader.answer(result.map(|found| found.map(shown)));
    }

    fn has_left(&self) -> bool {
        self.0.has_left()
    }
}

fn shown_counts(Layout { numbering, retired, role }: &Layout, counts: KeyCounts) -> KeyCounts {
    let counts = counts
        .into_iter()
        .filter(|(stored, _)| !retired.contains(stored) && !role.staging().contains(stored));
    counts.map(|(stored, count)| (numbering.shown(stored), count)).collect()
}

fn within(mut row: Arc<Row>, database: Database) -> Arc<Row> {
    if row.key.database() != database {
        Arc::make_mut(&mut row).key = row.key.clone().within(database);
    }
    row
}

fn shown_page(numbering: &Numbering, mut page: ScanPage) -> ScanPage {
    page.rows.iter_mut().for_each(|row| row.key = numbering.shown_key(row.key.clone()));
    page
}

fn stored_keys(numbering: &Numbering, keys: Vec<Key>) -> Vec<Key> {
    keys.into_iter().map(|key| numbering.stored_key(key)).collect()
}

/// The engine's operations, taking and returning the database numbers that clients use.
impl Renumbered {
    pub(crate) fn submit(&self, op: Op) {
        if let Some(cache) = self.cache_of(op.key().database()) {
            return cache.submit(op);
        }
        let numbering = self.numbering.get();
        self.stored.operations.submit(match op {
            op if numbering.is_identity() => op,
            Op::Write(op) => Op::Write(WriteOp { key: numbering.stored_key(op.key), ..op }),
            Op::Read(ReadOp { key, level, whole, done }) => {
                let done = Box::new(RenumberedReader(done, key.database()));
                Op::Read(ReadOp { key: numbering.stored_key(key), level, whole, done })
            }
        });
    }

    pub(crate) fn bytes(&self, row: Arc<Row>, range: Range<usize>) -> OpFuture<Option<Bytes>> {
        let database = self.numbering.get().stored(row.key.database());
        self.stored.values.bytes(within(row, database), range)
    }

    pub fn pieces_moved(&self) -> u64 {
        self.stored.operations.pieces_moved()
    }

    pub fn remembers_absence(&self, key: &Key) -> bool {
        self.cache_of(key.database()).is_none()
            && self.stored.values.remembers_absence(&self.numbering.get().stored_key(key.clone()))
    }

    pub fn are_in_memory(&self, keys: Vec<Key>) -> Vec<bool> {
        if keys.first().is_some_and(|key| self.cache_of(key.database()).is_some()) {
            return vec![true; keys.len()];
        }
        self.stored.operations.are_in_memory(&stored_keys(&self.numbering.get(), keys))
    }

    pub fn count_squashed(&self, commands: usize) {
        self.stored.operations.count_squashed(commands);
    }

    pub(crate) fn begin(&self, keys: Vec<Key>, need: Need, intent: Intent) -> OpFuture<Locked> {
        let (locked, side) = match self.cache_among(keys.iter().map(Key::database)) {
            Err(error) => return Box::pin(std::future::ready(Err(error))),
            Ok(Some((cache, database))) => (cache.begin(keys, need, intent), Side::Cache(database)),
            Ok(None) => {
                let (current, has_keys) = (self.numbering.clone(), !keys.is_empty());
                let locked = self.stored.operations.begin(stored_keys(&current.get(), keys), need, intent);
                (locked, Side::Durable { current, has_keys })
            }
        };
        let cache = self.cache.clone();
        Box::pin(locked.map_ok(|Locked { versions, locks }| Locked {
            versions,
            locks: Box::new(RenumberedLocks { locks, side, cache }),
        }))
    }

    pub(crate) fn scan(&self, from: RowId, filter: ScanFilter) -> OpFuture<ScanPage> {
        let Layout { numbering, retired, .. } = self.numbering.layout();
        let filter = ScanFilter { databases: numbering.stored_range(filter.databases), ..filter };
        Box::pin(self.stored.listings.scan(from, filter).map_ok(move |mut page| {
            page.rows.retain(|row| !retired.contains(&row.key.database()));
            shown_page(&numbering, page)
        }))
    }

    pub(crate) fn keys(&self, from: RowId, limit: usize, filter: KeyFilter) -> OpFuture<KeyPage> {
        match self.cache_of(filter.database) {
            Some(cache) => cache.keys(from, limit, filter),
            None => self.stored_keys(from, limit, filter),
        }
    }

    /// Lists the keys that the workers have in a database, even if it is a cache.
    pub(crate) fn stored_keys(&self, from: RowId, limit: usize, filter: KeyFilter) -> OpFuture<KeyPage> {
        self.list(filter.database, |database| {
            self.stored.listings.keys(from, limit, KeyFilter { database, ..filter })
        })
    }

    /// See [`crate::engine::Listings::some_keys`].
    pub(crate) fn some_keys(&self, from: RowId, limit: usize, database: Database) -> OpFuture<KeyPage> {
        self.list(database, |database| self.stored.listings.some_keys(from, limit, database))
    }

    /// See [`crate::engine::Listings::survey`].
    pub fn survey(&self, shown: Database, survey: Survey) -> BoxFuture<'static, Result<Survey, SurveyError>> {
        if let Some(cache) = self.cache_of(shown).cloned() {
            return Box::pin(async move { Ok(cache.survey(shown, survey).await?) });
        }
        let Layout { numbering, retired, .. } = self.numbering.layout();
        match numbering.stored(shown) {
            database if retired.contains(&database) => Box::pin(std::future::ready(Ok(survey))),
            database => self.stored.listings.survey(database, survey),
        }
    }

    /// Lists keys of the clients' database `shown` by `ask`, which gets its stored number.
    fn list(&self, shown: Database, ask: impl FnOnce(Database) -> OpFuture<KeyPage>) -> OpFuture<KeyPage> {
        let Layout { numbering, retired, .. } = self.numbering.layout();
        let database = numbering.stored(shown);
        if retired.contains(&database) {
            return Box::pin(std::future::ready(Ok(KeyPage::default())));
        }
        Box::pin(ask(database).map_ok(move |mut page| {
            if shown != database {
                page.keys.iter_mut().for_each(|listed| listed.key = listed.key.clone().within(shown));
            }
            page
        }))
    }

    /// See [`crate::engine::Listings::current_rows`].
    pub(crate) fn current_rows(
        &self,
        from: RowId,
        last: PartitionId,
        limit: usize,
        database: Database,
    ) -> OpFuture<CurrentPage> {
        let Layout { numbering, retired, .. } = self.numbering.layout();
        let (shown, database) = (database, numbering.stored(database));
        if retired.contains(&database) {
            return Box::pin(std::future::ready(Ok(CurrentPage::default())));
        }
        Box::pin(self.stored.listings.current_rows(from, last, limit, database).map_ok(move |mut page| {
            for (key, row) in page.keys.iter_mut().filter(|_| shown != database) {
                *key = key.clone().within(shown);
                row.iter_mut().for_each(|row| row.key = key.clone());
            }
            page
        }))
    }

    pub fn count(&self, accuracy: Accuracy) -> OpFuture<KeyCounts> {
        let layout = self.numbering.layout();
        Box::pin(self.stored.listings.count(accuracy).map_ok(move |counts| shown_counts(&layout, counts)))
    }

    pub(crate) fn holder_times(&self, keys: Vec<Key>) -> Vec<Option<UnixMillis>> {
        self.stored.listings.holder_times(&stored_keys(&self.numbering.get(), keys))
    }

    pub(crate) fn reclaim_pages(&self, key: Key) {
        if self.cache_of(key.database()).is_none() {
            self.stored.values.reclaim_pages(self.numbering.get().stored_key(key));
        }
    }

    pub fn suspect(&self, key: Key) {
        self.stored.values.suspect(self.numbering.get().stored_key(key));
    }

    pub(crate) fn worker_page(
        &self,
        worker: &str,
        from: RowId,
        limit: usize,
        database: Database,
    ) -> BoxFuture<'static, Result<ScanPage, WorkerReadError>> {
        let numbering = self.numbering.get();
        let page = self.stored.admin.worker_page(worker, from, limit, numbering.stored(database));
        Box::pin(page.map_ok(move |page| shown_page(&numbering, page)))
    }

    pub fn inspect(&self) -> Option<Arc<dyn Inspect>> {
        self.stored.admin.inspect()
    }

    /// See [`Admin::claim_snapshot_dir`](crate::engine::Admin::claim_snapshot_dir).
    pub async fn claim_snapshot_dir(&self) -> std::io::Result<()> {
        self.stored.admin.claim_snapshot_dir().await
    }
}

/// The engine in which a transaction has begun, and to which all its keys have to belong.
enum Side {
    /// A transaction without keys is on this side too, until it names one.
    Durable { current: CurrentNumbering, has_keys: bool },
    /// The transaction has begun with keys of this cache, and perhaps of others.
    Cache(Database),
}

struct RenumberedLocks {
    locks: Box<dyn Locks>,
    side: Side,
    cache: Option<Arc<CacheEngine>>,
}

impl Locks for RenumberedLocks {
    fn extend(&mut self, keys: Vec<Key>) -> BoxFuture<'static, Result<Versions, CommitError>> {
        let is_cache = |database: &Database| self.cache.as_ref().is_some_and(|cache| cache.has(*database));
        let mut databases = keys.iter().map(Key::database);
        let refusal = match &mut self.side {
            Side::Cache(own) if databases.any(|database| !is_cache(&database)) => {
                OpError::MixesCache(*own).into()
            }
            Side::Cache(_) => return self.locks.extend(keys),
            Side::Durable { current, has_keys } => match databases.find(is_cache) {
                Some(cache) if *has_keys => OpError::MixesCache(cache).into(),
                // It begins again with these keys, and so in their engine.
                Some(_) => CommitError::Again,
                None => {
                    *has_keys = true;
                    return self.locks.extend(stored_keys(&current.get(), keys));
                }
            },
        };
        Box::pin(std::future::ready(Err(refusal)))
    }

    fn commit(self: Box<Self>, mut changes: Vec<KeyChange>, order: Order, done: Committed) {
        if let Side::Durable { current, .. } = &self.side
            && let numbering = current.get()
            && !numbering.is_identity()
        {
            changes.iter_mut().for_each(|change| change.key = numbering.stored_key(change.key.clone()));
        }
        self.locks.commit(changes, order, done);
    }
}
