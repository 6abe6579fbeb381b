//! The surface between the gateways and the engine below.
//!
//! A gateway holds a [`Coordinator`] and thinks in "read this key, compute, put this version". It
//! never sees ballots being made, quorums being counted or gRPC. The engine is the real one or, in
//! tests of the gateways, `MemoryEngine`.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tercet_common::memory::{Headroom, PoolSizes};
use tercet_common::{
    Content, DataType, Database, Databases, Key, KeyFilter, ListedKey, PartitionId, Row, UnixMillis,
};
pub use tercet_common::{KeyCount, KeyCounts, RowId};
pub use tercet_core::op::{
    Busy, Change, Found, Loading, Op, OpError, ReadLevel, ReadOp, Update, WriteOp, Written,
};
use tercet_core::op::{Reader, is_provisional};
use tercet_hub::{Caller, Hub};

use super::announced::ValueDetail;
use super::engine::{Engine, ExpiryTimes, Fence};
use super::read_ahead::ReadAhead;
use super::responder::{Answer, Responder};
use super::shards::{Router, Shards};
use super::status::ClusterStatus;
use crate::databases::locks::{Exclusive, Shares};
use crate::databases::numbering::{CurrentNumbering, Numbering};
use crate::databases::renumbered::Renumbered;
use crate::pools::Pools;
use crate::scrub::ScrubState;
use crate::snapshot::Snapshots;
use crate::waiters::Waiters;

/// Selects the keys of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanFilter {
    /// About how many keys a page holds. A page may be empty although more pages follow.
    pub limit: usize,
    /// Whether the scan returns values. If not, `Content::Value::data` of the rows is empty.
    pub with_data: bool,
    /// If set, the scan returns the rows that are at or past their expiry at this time, instead of the live ones.
    pub expired_by: Option<UnixMillis>,
    pub databases: Databases,
}

/// One page of a scan: live rows, or expired ones if the filter asks for those, in scan order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScanPage {
    pub rows: Vec<Row>,
    /// Where the next page starts; `None` at the end.
    pub next: Option<RowId>,
}

/// One page of [`Listings::current_rows`](super::engine::Listings::current_rows).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CurrentPage {
    /// The keys in scan order. A key without a row has to be read, and may turn out to have no value.
    pub keys: Vec<(Key, Option<Row>)>,
    /// Where the next page starts; `None` at the end.
    pub next: Option<RowId>,
}

/// One page of a listing: live keys without their values, in scan order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyPage {
    pub keys: Vec<ListedKey>,
    /// Where the next page starts; `None` at the end.
    pub next: Option<RowId>,
}

/// How accurate a count of keys has to be. The variants go from the cheapest to the most expensive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Accuracy {
    /// Any count will do: the last one, however old, or else an estimate.
    Any,
    /// A count from the last few seconds, which is ready at once. If there are few keys, it is as exact as
    /// [`Self::ExactKeys`].
    Recent,
    /// A count like [`Self::ExactKeysAndBytes`], in which the workers look at a bounded sample of their expired rows and
    /// of those that are not in their tables yet. It may be too high or too low.
    Sampled,
    /// The number of keys is exact, but their size may lack the changes since the last checkpoint.
    ExactKeys,
    /// Both the number of keys and their size are exact. Such a count waits for a checkpoint.
    ExactKeysAndBytes,
}

impl Accuracy {
    /// Whether the size must include every acknowledged write, and be stated by more than one replica.
    pub fn confirms_size(self) -> bool {
        matches!(self, Self::Sampled | Self::ExactKeysAndBytes)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WorkerReadError {
    #[error("there is no worker `{0}`, or it is offline")]
    Unknown(String),
    #[error("worker `{0}` did not answer: {1}")]
    Failed(String, String),
}

/// Why a drain could not be started or cancelled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DrainError {
    #[error("there is no worker `{0}` in the ring")]
    Unknown(String),
    /// The worker sends heartbeats from outside the ring, but has not been vetted, and is not dead yet.
    #[error(
        "worker `{0}` is not in the ring, and no frontend has reached it to check its cluster. Stop it, and drain it once the status shows it as dead"
    )]
    Unvetted(String),
    #[error("the other workers have no room for its share: {0}. Enlarge the disks or add a worker first")]
    NoRoom(tercet_ring::ring_change::Shortfall),
    /// The workers decided no configuration, for the given reason. The caller may ask again.
    #[error("the workers did not decide it in time: {0}")]
    Undecided(String),
}

/// The handle through which gateways read and write keys. It is cheap to clone. Its futures may be dropped at any
/// time: a write that was submitted goes on.
#[derive(Clone)]
pub struct Coordinator {
    pub(super) engine: Arc<Renumbered>,
    shared: Arc<Shared>,
    hub: Hub,
}

/// A read that is under way for a caller who holds its [`Answer`].
struct ClientRead {
    responder: Responder<Option<Found>>,
    hides_expired: bool,
    _shares: Shares,
}

impl Reader for ClientRead {
    fn answer(self: Box<Self>, mut result: Result<Option<Found>, OpError>) {
        if self.hides_expired
            && let Ok(found) = &mut result
        {
            found.take_if(|found| found.row.content.is_expired(UnixMillis::now()));
        }
        self.responder.respond(result);
    }

    fn has_left(&self) -> bool {
        self.responder.is_abandoned()
    }
}

/// The state that all handles of a frontend share. It lies behind one pointer, because every read clones the handle.
#[derive(Default)]
struct Shared {
    pools: Pools,
    snapshots: Snapshots,
    ahead: ReadAhead,
    waiters: Waiters,
    shards: Option<Arc<Shards>>,
    /// The number of shards whose caches are open, and divide the limit among them.
    open_cache_engines: Arc<AtomicUsize>,
}

impl Coordinator {
    pub fn new(engine: impl Into<Engine>) -> Self {
        let engine = engine.into();
        Self {
            hub: engine.properties.hub(),
            engine: Arc::new(Renumbered::new(engine.properties.numbering(), engine)),
            shared: Arc::default(),
        }
    }

    /// The handle of a frontend in a cluster of several shards: see [`Router`].
    pub fn sharded(router: Router) -> Self {
        let shared = Shared { shards: Some(router.shards.clone()), ..Shared::default() };
        Self { shared: Arc::new(shared), ..Self::new(Arc::new(router)) }
    }

    /// Sets the sizes of the handle's pools. Panics unless the handle is new and has no clones.
    pub fn with_pools(mut self, sizes: PoolSizes) -> Self {
        Arc::get_mut(&mut self.shared).expect("the handle is new").pools = Pools::new(sizes);
        self
    }

    /// Returns the handle for one of this frontend's shards, which uses `engine` and shares everything else with
    /// this handle.
    pub fn for_shard(&self, engine: impl Into<Engine>) -> Self {
        let (engine, locks) = (engine.into(), self.engine.locks.clone());
        let engine = Renumbered { locks, ..Renumbered::new(engine.properties.numbering(), engine) };
        Self { engine: Arc::new(engine), ..self.clone() }
    }

    /// Returns a handle that reaches single keys in any shard, even if this handle belongs to one shard.
    pub fn for_frontend(&self) -> Self {
        let Some(shards) = self.shards().cloned() else { return self.clone() };
        self.for_shard(Arc::new(Router { shards, hub: self.hub.clone(), idle: self.engine.stored.clone() }))
    }

    /// Returns the state of the cluster's shards, or `None` unless it has several.
    pub fn shards(&self) -> Option<&Arc<Shards>> {
        self.shared.shards.as_ref()
    }

    pub fn pools(&self) -> &Pools {
        &self.shared.pools
    }

    pub(crate) fn open_cache_engines(&self) -> &Arc<AtomicUsize> {
        &self.shared.open_cache_engines
    }

    pub fn snapshots(&self) -> &Snapshots {
        &self.shared.snapshots
    }

    /// The pages read ahead of scans.
    pub fn ahead(&self) -> &ReadAhead {
        &self.shared.ahead
    }

    /// Clients that wait for keys to be written.
    pub fn waiters(&self) -> &Waiters {
        &self.shared.waiters
    }

    /// Returns the frontend's hub, which holds subscribers, client-side caches, monitors and the other observers of
    /// writes.
    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    /// Returns this handle, set up to run one command on behalf of `caller`.
    pub fn for_caller(self, caller: Caller) -> Self {
        Self { hub: self.hub.for_caller(caller), ..self }
    }

    /// Whether two handles are interchangeable for a command: they have the same engine and caller.
    pub fn is_same_handle(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.engine, &other.engine) && self.hub.caller() == other.hub.caller()
    }

    pub fn numbering(&self) -> Numbering {
        self.engine.numbering.get()
    }

    /// A handle that names databases as the workers do, and waits for no flush or swap.
    pub fn as_stored(&self) -> Self {
        Self {
            engine: Arc::new(Renumbered::new(CurrentNumbering::default(), self.engine.stored.clone())),
            ..self.clone()
        }
    }

    /// A handle that holds these databases exclusively, until it and its transactions have ended.
    /// The caller must hold no transaction.
    pub fn excluding(&self, databases: Vec<Databases>) -> BoxFuture<'_, Result<Self, OpError>> {
        Box::pin(async move {
            let is_for_client = !databases.is_empty();
            let exclusive = self.engine.locks.exclude(databases).await?;
            if is_for_client && self.shows_retired() {
                return Err(OpError::Loading(Loading::Flushing));
            }
            Ok(self.with_exclusive(Some(exclusive)))
        })
    }

    pub fn with_exclusive(&self, exclusive: Option<Exclusive>) -> Self {
        Self { engine: Arc::new(self.engine.with_exclusive(exclusive)), ..self.clone() }
    }

    pub fn exclusive(&self) -> Option<&Exclusive> {
        self.engine.exclusive.as_ref()
    }

    pub fn engine(&self) -> &Renumbered {
        &self.engine
    }

    /// The live version of a key. The operation is submitted when this is called, not when the
    /// future is polled. A large value waits for memory, so the caller must not keep another one meanwhile.
    pub fn read(&self, key: Key, level: ReadLevel) -> Answer<Option<Found>> {
        self.submit_read(key, level, true)
    }

    /// Reads the live version of a key together with the ballot under which its replicas hold it, never a
    /// provisional one. Unless `whole` is set, a large value may come without its bytes.
    pub fn read_stored(
        &self,
        key: Key,
        whole: bool,
    ) -> impl Future<Output = Result<Option<Found>, OpError>> + Send + use<> {
        let (this, found) = (self.clone(), self.submit_read(key.clone(), ReadLevel::Quorum, whole));
        async move {
            let found = found.await?;
            let Some(Found { source, .. }) = found.clone().filter(|found| is_provisional(found.row.ballot))
            else {
                return Ok(found);
            };
            let value_detail = if whole { ValueDetail::Whole } else { ValueDetail::Outline };
            let stored = this.submit_write(key.clone(), value_detail, |row, _| {
                (Change::Keep, row.map(|row| row.content.clone()))
            });
            let (Written { ballot, clock, .. }, content) =
                stored.await.map_err(|_| OpError::ReadUnavailable)?;
            Ok(content.map(|content| Found {
                row: Arc::new(Row { key, ballot, clock, content, checksum: None }),
                source,
            }))
        }
    }

    fn submit_read(&self, key: Key, level: ReadLevel, whole: bool) -> Answer<Option<Found>> {
        let (responder, answer) = Answer::channel(self.engine.waiting(&[key.database()]));
        tercet_proto::trace::uses(&key);
        self.engine.share(&[key.database()], move |engine, shares| match shares {
            Ok(shares) => {
                let hides_expired = engine.numbering.keeps_expired();
                let done = Box::new(ClientRead { responder, hides_expired, _shares: shares });
                engine.submit(Op::Read(ReadOp { key, level, whole, done }));
            }
            Err(error) => responder.respond(Err(error)),
        });
        answer
    }

    /// The live version of a key; a large value may come without its bytes ([`Content::Large`]),
    /// which [`Self::bytes`] has. Submitted at once, as [`Self::read`].
    ///
    /// A value comes whole if a transaction has just fetched it. So an outline may hold memory of the ledger, and must not
    /// be kept while waiting for more.
    pub fn outline(&self, key: Key) -> Answer<Option<Found>> {
        self.submit_read(key, ReadLevel::Quorum, false)
    }

    /// Reads a key like [`Self::outline`], but from all replicas, which repairs those that lag. A replica that lacks a
    /// large value gets it from the others, piece by piece.
    pub fn repair(&self, key: Key) -> Answer<Option<Found>> {
        self.submit_read(key, ReadLevel::All, false)
    }

    /// Fetches a range of the bytes of a row's value. Returns `None` if the value has been replaced meanwhile. See
    /// [`super::engine::Values::bytes`].
    pub async fn bytes(&self, row: Arc<Row>, range: Range<usize>) -> Result<Option<Bytes>, OpError> {
        self.engine.bytes(row, range).await
    }

    /// Reads, modifies and writes a key like [`Self::write`], for a change that does not depend on the value's
    /// bytes. `f` may be shown a large value without them.
    pub fn update_outline<T, F>(&self, key: Key, f: F) -> Answer<(Written, T)>
    where
        T: Send + 'static,
        F: FnMut(Option<&Row>, UnixMillis) -> (Change, T) + Send + 'static,
    {
        self.submit_write(key, ValueDetail::Outline, f)
    }

    /// Reads the live row of a key from a quorum. Returns `None` if the key does not exist.
    pub fn get(&self, key: Key) -> impl Future<Output = Result<Option<Arc<Row>>, OpError>> + Send + use<> {
        let found = self.read(key, ReadLevel::Quorum);
        async move { Ok(found.await?.map(|f| f.row)) }
    }

    /// Overwrites a key without reading it. The write is submitted when this is called, not when the future is
    /// polled.
    pub fn set(
        &self,
        key: Key,
        content: Content,
    ) -> impl Future<Output = Result<Written, OpError>> + Send + use<> {
        let answer = self.write(key, true, move |_, _| (Change::Write(content.clone()), ()));
        async move { answer.await.map(|(written, ())| written) }
    }

    /// A linearizable read-modify-write for callers that need stored ballots; see [`Update::apply`] for
    /// the rules of `f`. Submitted at once.
    pub fn write<T, F>(&self, key: Key, blind: bool, f: F) -> Answer<(Written, T)>
    where
        T: Send + 'static,
        F: FnMut(Option<&Row>, UnixMillis) -> (Change, T) + Send + 'static,
    {
        self.submit_write(key, if blind { ValueDetail::Blind } else { ValueDetail::Whole }, f)
    }

    fn submit_write<T, F>(&self, key: Key, value_detail: ValueDetail, mut f: F) -> Answer<(Written, T)>
    where
        T: Send + 'static,
        F: FnMut(Option<&Row>, UnixMillis) -> (Change, T) + Send + 'static,
    {
        self.submit_announced(key.clone(), value_detail, true, move |current, now, announcement| {
            let (change, out) = f(current.filter(|_| value_detail != ValueDetail::Blind), now);
            if let Change::Write(content) = &change {
                announcement.replaced(&key, current.is_some(), content);
            }
            (change, out)
        })
    }

    pub fn value_bytes_max(&self) -> usize {
        self.engine.stored.properties.value_bytes_max()
    }

    pub fn databases(&self) -> u16 {
        self.engine.stored.properties.databases()
    }

    pub async fn scan(&self, from: RowId, filter: ScanFilter) -> Result<ScanPage, OpError> {
        self.engine.scan(from, filter).await
    }

    pub async fn keys(&self, from: RowId, limit: usize, filter: KeyFilter) -> Result<KeyPage, OpError> {
        // A client's cursor may lie behind the shard that runs its command.
        if from.partition > self.partitions().last {
            return Ok(KeyPage::default());
        }
        self.engine.keys(from, limit, filter).await
    }

    /// Each change of a key is shown by the listings and reads that are made while the fence holds, or else
    /// recorded for the readers that the change queue had at the call.
    pub async fn fence(&self) -> Result<Fence, OpError> {
        self.snapshots().drain().await;
        self.engine.stored.listings.fence().await
    }

    /// Returns the times by which a reader that takes no locks judges expiry. See
    /// [`super::engine::Listings::observe_expiry`].
    pub fn observe_expiry(&self) -> ExpiryTimes {
        self.engine.stored.listings.observe_expiry()
    }

    /// Returns, for each key, the time of the running transaction that holds it, if there is one. See
    /// [`super::engine::Listings::holder_times`].
    pub fn holder_times(&self, keys: &[Key]) -> Vec<Option<UnixMillis>> {
        self.engine.holder_times(keys.to_vec())
    }

    /// Whether both handles lead to the same tenure of the same shard.
    pub fn is_same_tenure(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.engine.stored.operations, &other.engine.stored.operations)
    }

    /// Counts the durable keys of each database. [`Self::count_cache`] counts those of a cache.
    pub async fn count(&self, accuracy: Accuracy) -> Result<KeyCounts, OpError> {
        self.engine.count(accuracy).await
    }

    pub async fn worker_page(
        &self,
        worker: &str,
        from: RowId,
        limit: usize,
        database: Database,
    ) -> Result<ScanPage, WorkerReadError> {
        self.engine.worker_page(worker, from, limit, database).await
    }

    /// Orders a scrub of a partition, and returns its state. See [`super::engine::Admin::scrub`].
    pub async fn scrub(&self, partition: PartitionId) -> ScrubState {
        self.engine.stored.admin.scrub(partition).await
    }

    pub async fn drain(&self, worker: &str, leaving: bool) -> Result<(), DrainError> {
        self.engine.stored.admin.drain(worker, leaving).await
    }

    /// Waits until every replica has all writes acknowledged so far. Returns `false` if `timeout` runs out first.
    /// See [`super::engine::Admin::copied`].
    pub async fn copied(&self, timeout: Option<Duration>) -> bool {
        self.engine.stored.admin.copied(timeout).await
    }

    pub fn status(&self) -> ClusterStatus {
        let mut status = self.engine.stored.admin.status();
        status.cache = self.engine.cache.as_ref().map(|cache| cache.status());
        // The caches open after the durable databases, which are first searched for their keys.
        status.ready &= self.engine.cache.as_ref().is_none_or(|cache| cache.is_open());
        status
    }
}

/// Fails if a value of `len` bytes is above 1 GiB. Loading it into memory whole could exhaust the frontend's memory.
pub fn check_loadable(len: usize) -> Result<(), OpError> {
    let max = 1024 * 1024 * 1024;
    if len > max { Err(OpError::ValueTooLarge { len, max }) } else { Ok(()) }
}

/// Returns the row with its whole value in memory, fetching its pages if it has any. Fails if the value is too large
/// for [`check_loadable`], or takes more memory than `headroom` allows.
pub async fn loaded(row: Arc<Row>, headroom: &Headroom) -> Result<Arc<Row>, OpError> {
    if !row.content.is_paged() {
        return Ok(row);
    }
    check_loadable(row.content.data_len())?;
    let load = move || Arc::new(Row { content: row.content.clone().packed(), ..Row::clone(&row) });
    super::with_pages_within(headroom.clone(), load).await
}

/// Returns the row with its whole value in memory, for a listing. Unlike in [`loaded`], a damaged page is no error:
/// the value then comes without its bytes.
pub async fn loaded_if_intact(row: Arc<Row>, headroom: &Headroom) -> Result<Arc<Row>, OpError> {
    match (loaded(row.clone(), headroom).await, row.content.data_type()) {
        (Err(OpError::Damaged), Some(data_type)) => {
            // It must not pass for an empty string.
            let data_type = if data_type == DataType::String { DataType::PagedString } else { data_type };
            let content =
                Content::Value { data_type, data: Bytes::new(), expires_at: None, is_blessed: false }
                    .in_place_of(&row.content);
            Ok(Arc::new(Row { content, ..Row::clone(&row) }))
        }
        (result, _) => result,
    }
}

/// Returns the encoded value of a row. It is empty for a tombstone, and for a large value whose bytes were not
/// fetched.
pub fn data_of(row: &Row) -> Bytes {
    match &row.content {
        Content::Tombstone | Content::Large { .. } => Bytes::new(),
        Content::Value { data, .. } => data.clone(),
        Content::Open { open, .. } => open.value().encode(),
    }
}

/// The part of [`data_of`] in a range, which may reach past the end.
pub fn data_within(row: &Row, range: Range<usize>) -> Bytes {
    let bytes = data_of(row);
    bytes.slice(range.start.min(bytes.len())..range.end.min(bytes.len()))
}
