//! Implements the coordinator's engine traits on a real [`Cluster`].
//!
//! These are the operations that gateways reach through the coordinator: reads, writes,
//! transactions, listings, flushes and administration. Most methods only hand the work to the cores
//! or to another module of this crate.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tercet_common::{Database, Databases, Key, KeyFilter, PartitionId, Row, UnixMillis};
use tercet_coordinator::api::{
    Accuracy, CurrentPage, DrainError, KeyCounts, KeyPage, Op, OpError, RowId, ScanFilter, ScanPage,
    WorkerReadError,
};
use tercet_coordinator::databases::numbering::CurrentNumbering;
use tercet_coordinator::engine::{
    Admin, ExpiryTimes, Fence, Flushes, Listings, MemoryTurn, Operations, Properties, Settling, Values,
};
use tercet_coordinator::scrub::ScrubState;
use tercet_coordinator::space::{Survey, SurveyError};
use tercet_coordinator::status::ClusterStatus;
use tercet_coordinator::transaction::{Intent, Locked, Need};
use tercet_core::op::ReadLevel;
use tercet_core::transactions::{Changes, Selection, Unapplied};
use tercet_hub::Hub;

use super::Cluster;
use crate::healing::shell::in_doubt;
use crate::{TICK, scan};

type Answer<T> = BoxFuture<'static, Result<T, OpError>>;

/// The implementation of the coordinator's engine traits that runs operations on a [`Cluster`] of
/// real workers.
pub struct ClusterEngine(pub Arc<Cluster>);

impl Operations for ClusterEngine {
    fn submit(&self, op: Op) {
        self.0.traffic.count(1);
        self.0.transactor.submit(op);
    }

    fn begin(&self, keys: Vec<Key>, need: Need, intent: Intent) -> Answer<Locked> {
        self.0.traffic.count(1);
        self.0.transactor.begin(keys, need, intent)
    }

    fn await_memory(&self, bytes: usize) -> Answer<MemoryTurn> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.bodies.await_memory(bytes).await })
    }

    fn are_in_memory(&self, keys: &[Key]) -> Vec<bool> {
        self.0.transactor.are_in_memory(keys)
    }

    fn count_squashed(&self, commands: usize) {
        self.0.traffic.count(commands as u64);
    }

    fn pieces_moved(&self) -> u64 {
        self.0.bodies.pieces_moved() + self.0.pages.moved()
    }
}

impl Values for ClusterEngine {
    fn bytes(&self, row: Arc<Row>, range: Range<usize>) -> Answer<Option<Bytes>> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.bodies.bytes(&row, range).await })
    }

    fn remembers_absence(&self, key: &Key) -> bool {
        self.0.cores.remembers_absence(key)
    }

    fn reclaim_pages(&self, key: Key) {
        self.0.pages.sweep_soon(&key);
    }

    fn suspect(&self, key: Key) {
        self.0.pages.pager().suspect(&key);
    }
}

impl Listings for ClusterEngine {
    fn scan(&self, from: RowId, filter: ScanFilter) -> Answer<ScanPage> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::scan(&cluster.scans, from, filter).await })
    }

    fn keys(&self, from: RowId, limit: usize, filter: KeyFilter) -> Answer<KeyPage> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::listing::page(&cluster.scans, from, limit, &filter).await })
    }

    fn some_keys(&self, from: RowId, limit: usize, database: Database) -> Answer<KeyPage> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::listing::of_one_replica(&cluster.scans, from, limit, database).await })
    }

    fn current_rows(
        &self,
        from: RowId,
        last: PartitionId,
        limit: usize,
        database: Database,
    ) -> Answer<CurrentPage> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::values::current_rows(&cluster.scans, from, last, limit, database).await })
    }

    fn fence(&self) -> Answer<Fence> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::fence::fence(&cluster.context, &cluster.workers, &cluster.cores).await })
    }

    fn count(&self, accuracy: Accuracy) -> Answer<KeyCounts> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.census.count(&cluster.context, &cluster.scans, accuracy).await })
    }

    fn survey(&self, database: Database, survey: Survey) -> BoxFuture<'static, Result<Survey, SurveyError>> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::sample::survey(&cluster.scans, database, survey).await })
    }

    fn observe_expiry(&self) -> ExpiryTimes {
        self.0.transactor.observe_expiry()
    }

    fn holder_times(&self, keys: &[Key]) -> Vec<Option<UnixMillis>> {
        self.0.transactor.holder_times(keys)
    }
}

impl Flushes for ClusterEngine {
    fn settle(&self, job: Settling) -> Answer<()> {
        in_doubt::settle(self.0.healed.clone(), job)
    }

    fn unapplied(&self, databases: Databases) -> Answer<Unapplied> {
        let cluster = self.0.clone();
        let selection = Selection::all(Changes::Unapplied, databases);
        Box::pin(async move { cluster.transactor.unapplied(selection).await })
    }

    fn checkpoint(&self) -> Answer<()> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.transactor.applied().await })
    }

    /// Deletes all keys of database 0 by flushing every partition of the shard at once, with
    /// transactions paused. After an error, some partitions may still hold their keys.
    fn flush(&self) -> Answer<()> {
        let cluster = self.0.clone();
        Box::pin(async move {
            cluster.cores.serving([])?;
            let paused = Arc::new(cluster.transactor.pause().await?);
            let outcome = cluster.cores.flush_all(&paused)?.await;
            cluster.census.emptied(Database::ZERO.into());
            outcome
        })
    }

    fn emptied(&self, databases: Databases) {
        self.0.census.emptied(databases);
    }

    fn copies(&self, from: RowId, limit: usize, databases: Databases, level: ReadLevel) -> Answer<ScanPage> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::copies(&cluster.scans, from, limit, databases, level).await })
    }
}

impl Admin for ClusterEngine {
    fn worker_page(
        &self,
        worker: &str,
        from: RowId,
        limit: usize,
        database: Database,
    ) -> BoxFuture<'static, Result<ScanPage, WorkerReadError>> {
        let (cluster, worker) = (self.0.clone(), worker.to_owned());
        Box::pin(async move {
            let page = scan::worker_page(&cluster.scans, &worker, from, limit, database).await?;
            let failed = |error: OpError| WorkerReadError::Failed(worker, error.to_string());
            cluster.bodies.fill(page).await.map_err(failed)
        })
    }

    fn scrub(&self, partition: PartitionId) -> BoxFuture<'static, ScrubState> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.healed.scrub(partition).await })
    }

    fn drain(&self, worker: &str, leaving: bool) -> BoxFuture<'static, Result<(), DrainError>> {
        let (cluster, worker) = (self.0.clone(), worker.to_owned());
        Box::pin(async move { cluster.healing.drains.place(worker, leaving).await })
    }

    fn status(&self) -> ClusterStatus {
        self.0.status()
    }

    fn inspect(&self) -> Option<Arc<dyn tercet_coordinator::inspect::Inspect>> {
        Some(self.0.inspector.clone())
    }

    fn claim_snapshot_dir(&self) -> BoxFuture<'static, std::io::Result<()>> {
        let home = self.0.home.clone();
        Box::pin(async move { home.claim_snapshot_dir().await })
    }

    /// Waits until every replica has all writes that were accepted before the call. Returns `false`
    /// if `timeout` passes first, or the cluster has not formed.
    fn copied(&self, timeout: Option<Duration>) -> BoxFuture<'static, bool> {
        let cluster = self.0.clone();
        Box::pin(async move {
            let has_lost_replica = || {
                let members = cluster.membership.members_now();
                cluster.workers.ring().is_some_and(|ring| members.has_lost_replica(&ring.config))
            };
            let copied = async {
                while has_lost_replica() || cluster.transactor.applied().await.is_err() {
                    tokio::time::sleep(TICK).await;
                }
                cluster.repairs.caught_up(&cluster.cores, &cluster.workers).await;
            };
            match timeout {
                _ if !cluster.workers.is_formed() => false,
                Some(timeout) => tokio::time::timeout(timeout, copied).await.is_ok(),
                None => copied.map(|()| true).await,
            }
        })
    }
}

impl Properties for ClusterEngine {
    fn hub(&self) -> Hub {
        self.0.context.hub.clone()
    }

    fn numbering(&self) -> CurrentNumbering {
        self.0.context.numbering.clone()
    }

    fn value_bytes_max(&self) -> usize {
        self.0.config.value_bytes_max
    }

    fn databases(&self) -> u16 {
        self.0.config.databases
    }
}
