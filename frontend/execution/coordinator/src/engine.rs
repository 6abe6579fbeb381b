//! The implementation behind a [`super::Coordinator`]: one trait for each kind of caller.
//!
//! Engines name databases by their stored numbers. No method has a default that succeeds, so an engine that
//! wraps another cannot forget one.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tercet_common::{Database, Databases, Key, KeyFilter, PartitionId, Row, UnixMillis};
use tercet_core::op::ReadLevel;
pub use tercet_core::transactions::ExpiryTimes;
use tercet_core::transactions::Unapplied;
use tercet_hub::Hub;

use super::api::{
    Accuracy, Busy, CurrentPage, DrainError, KeyCounts, KeyPage, Op, OpError, RowId, ScanFilter, ScanPage,
    WorkerReadError,
};
use super::databases::numbering::CurrentNumbering;
use super::inspect::Inspect;
use super::status::ClusterStatus;
use super::transaction::{Intent, Locked, Need};
use crate::scrub::ScrubState;
use crate::space::{Survey, SurveyError};

/// The outcome of a call of an engine, once the call has ended. The future does not borrow the engine.
pub type OpFuture<T> = BoxFuture<'static, Result<T, OpError>>;

/// A transaction's place at the front of a line for memory. The next one gets it when this is dropped.
pub type MemoryTurn = tokio::sync::OwnedMutexGuard<()>;

/// The storage engine behind a coordinator, with one trait object for each kind of caller. They are usually
/// all the same object, but a test may replace some of them.
#[derive(Clone)]
pub struct Engine {
    pub operations: Arc<dyn Operations>,
    pub values: Arc<dyn Values>,
    pub listings: Arc<dyn Listings>,
    pub flushes: Arc<dyn Flushes>,
    pub admin: Arc<dyn Admin>,
    pub properties: Arc<dyn Properties>,
}

impl<T: Operations + Values + Listings + Flushes + Admin + Properties + 'static> From<Arc<T>> for Engine {
    fn from(all: Arc<T>) -> Self {
        Self {
            operations: all.clone(),
            values: all.clone(),
            listings: all.clone(),
            flushes: all.clone(),
            admin: all.clone(),
            properties: all,
        }
    }
}

/// The part of an engine that runs the reads, writes and transactions of commands.
pub trait Operations: Send + Sync {
    /// Starts an operation. Within one frontend, operations on a key take effect in the order of
    /// submission, which pipelining relies on. The exception: a read may see a later write that is
    /// submitted before the read is answered. To rule that out, wait for the read first.
    fn submit(&self, op: Op);
    /// Locks keys, each named once, for a transaction, and reads what it needs of them. It never waits for memory, but
    /// fails with [`Busy::Memory`].
    fn begin(&self, keys: Vec<Key>, need: Need, intent: Intent) -> OpFuture<Locked>;
    /// Waits until there is memory to fetch values of this many bytes. The caller must hold no keys and no values, and
    /// keeps the turn until it has locked its keys.
    fn await_memory(&self, _bytes: usize) -> OpFuture<MemoryTurn> {
        Box::pin(std::future::ready(Err(OpError::Busy(Busy::Memory))))
    }
    /// Returns for each key whether a transaction that has its lock could read it without asking a worker.
    /// This is a hint, and `false` is always safe.
    fn are_in_memory(&self, keys: &[Key]) -> Vec<bool> {
        vec![false; keys.len()]
    }
    /// Adds to the statistics that this many further commands have shared another command's transaction.
    fn count_squashed(&self, _commands: usize) {}
    /// Returns a counter that rises while pieces of large values move to or from workers. Callers watch it to
    /// tell a slow transfer from a stalled one.
    fn pieces_moved(&self) -> u64;
}

/// Access to single values outside operations, for the runner, REST and eviction.
pub trait Values: Send + Sync {
    /// Fetches part of a value that was read without its bytes ([`super::ReadOp::whole`]). `None` if it
    /// has been replaced since.
    fn bytes(&self, row: Arc<Row>, range: Range<usize>) -> OpFuture<Option<Bytes>>;
    /// Whether this frontend remembers that there is no such key, and is not writing it. Unlike a
    /// read, this asks no worker, and so does not prove that the frontend is still the active one.
    fn remembers_absence(&self, key: &Key) -> bool;
    /// Schedules the removal of a deleted key's pages soon, without waiting for the slow sweep over all
    /// pages.
    fn reclaim_pages(&self, key: Key);
    /// Schedules a check of a key that seems damaged. If it is, the status shows it.
    fn suspect(&self, key: Key);
}

/// Says whether a [fence](Listings::fence) has held so far. It breaks when a replica that was out of reach returns.
pub type Fence = Arc<dyn Fn() -> bool + Send + Sync>;

/// Pages and counts of keys, for SCAN, DBSIZE, snapshots and background sweeps.
pub trait Listings: Send + Sync {
    /// Returns a page of the rows at or after `from` that match the filter. A scan is no snapshot: it only
    /// guarantees that a key which lives through the whole scan is seen at least once.
    fn scan(&self, from: RowId, filter: ScanFilter) -> OpFuture<ScanPage>;
    /// Returns a page of about `limit` live keys at or after `from`. The page may be short, or even empty,
    /// although more follow. A key that lives through the whole listing is seen at least once, even if it is
    /// renewed just before it expires.
    fn keys(&self, from: RowId, limit: usize, filter: KeyFilter) -> OpFuture<KeyPage>;
    /// Returns a page of about `limit` keys at or after `from`, as one replica has them. That is cheaper than [`Self::keys`],
    /// but guarantees nothing: it may skip whole partitions, and show keys that are gone.
    fn some_keys(&self, from: RowId, limit: usize, database: Database) -> OpFuture<KeyPage>;
    /// Returns a page of about `limit` keys from `from` to the end of the partition `last`, among which is every key that
    /// [`Self::keys`] has to list. Most come with the row that a linearizable read would return, which is much cheaper
    /// than those reads.
    fn current_rows(
        &self,
        from: RowId,
        last: PartitionId,
        limit: usize,
        database: Database,
    ) -> OpFuture<CurrentPage>;
    /// Makes sure that no put which has ended, of any frontend, can still land on a replica that is in reach.
    fn fence(&self) -> OpFuture<Fence>;
    fn count(&self, accuracy: Accuracy) -> OpFuture<KeyCounts>;
    /// Adds the live keys of a database to a survey, or a sample of them if they are many. It sees every write that was
    /// acknowledged before, but is no snapshot. Only the engine of one shard can do it.
    fn survey(
        &self,
        _database: Database,
        _survey: Survey,
    ) -> BoxFuture<'static, Result<Survey, SurveyError>> {
        Box::pin(std::future::ready(Err(OpError::OtherShard.into())))
    }
    /// Returns the times by which a search judges expiry. A key that has expired by that moment can be
    /// renewed only by a transaction that holds it already.
    fn observe_expiry(&self) -> ExpiryTimes;
    /// Returns for each key the time of the running transaction that holds it, or `None` if there is none.
    fn holder_times(&self, keys: &[Key]) -> Vec<Option<UnixMillis>>;
}

/// A request to settle the in-doubt writes of some databases, so that each has taken effect or never will.
/// See [`Flushes::settle`].
#[derive(Clone, Debug)]
pub struct Settling {
    pub databases: Vec<Databases>,
    /// Whether settling may compare the replicas itself. If not, it fails where a comparison is needed, and
    /// leaves that to the background.
    pub may_compare: bool,
}

/// The steps of a flush or a swap, for [`super::databases`].
pub trait Flushes: Send + Sync {
    /// Makes sure that each put to these databases that has ended has taken effect, or never will. After
    /// [`OpError::Unsettled`], a later call continues the work. Only the engine of one shard can do it.
    fn settle(&self, job: Settling) -> OpFuture<()>;

    /// The keys whose latest versions [`Self::copies`] may not show, because only the transaction log
    /// holds them. Ask for these first.
    fn unapplied(&self, databases: Databases) -> OpFuture<Unapplied>;

    /// Waits until the replicas hold every change that has been acknowledged so far.
    fn checkpoint(&self) -> OpFuture<()>;

    /// Deletes all keys of database 0 by flush ballots. After an error some partitions may still hold
    /// theirs, so [`super::Coordinator::flush`] retires the database first.
    fn flush(&self) -> OpFuture<()>;
    /// Takes these stored databases out of the last count, because they were flushed.
    fn emptied(&self, databases: Databases);
    /// Returns a page of rows without their data, with every key that [may have a
    /// value](super::databases::copies) on the workers, even an outdated or expired one. `level` says how
    /// many replicas must answer.
    fn copies(&self, from: RowId, limit: usize, databases: Databases, level: ReadLevel)
    -> OpFuture<ScanPage>;
}

/// The state of the workers, for operators and WAIT.
pub trait Admin: Send + Sync {
    /// A page of what one worker itself holds of a database, whether current or not: live rows with
    /// data.
    fn worker_page(
        &self,
        worker: &str,
        from: RowId,
        limit: usize,
        database: Database,
    ) -> BoxFuture<'static, Result<ScanPage, WorkerReadError>>;
    /// Orders a scrub of the partition, or joins the one that is ordered, and waits a moment for its result.
    /// Once a finished scrub's result has been returned, the next call orders another.
    fn scrub(&self, partition: PartitionId) -> BoxFuture<'static, ScrubState>;
    /// Starts (`leaving`) or cancels draining a worker. Returns once that is decided;
    /// [`ClusterStatus`] shows the progress.
    fn drain(&self, worker: &str, leaving: bool) -> BoxFuture<'static, Result<(), DrainError>>;
    fn status(&self) -> ClusterStatus;
    /// Read-only access to single workers. `None` if the engine has no workers.
    fn inspect(&self) -> Option<Arc<dyn Inspect>>;
    /// Makes sure that `snapshot-dir` is this store's, and not that of the store which it was copied from. That can take
    /// a few seconds after a restart of the databases.
    fn claim_snapshot_dir(&self) -> BoxFuture<'static, std::io::Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Waits until every replica has all writes acknowledged so far. Returns `false` if `timeout`
    /// runs out first.
    fn copied(&self, timeout: Option<Duration>) -> BoxFuture<'static, bool>;
}

/// The limits of an engine, and the state that it shares with its coordinator.
pub trait Properties: Send + Sync {
    /// Returns the hub to which the engine reports changes that no command has made, such as expiry.
    fn hub(&self) -> Hub;
    /// Returns the shared mapping from clients' database numbers to stored ones, which swaps change. The
    /// engine itself knows only stored numbers.
    fn numbering(&self) -> CurrentNumbering;
    fn value_bytes_max(&self) -> usize;
    /// How many numbered databases clients have.
    fn databases(&self) -> u16;
}
