//! Implements the coordinator's engine traits on a real [`Cluster`].
//!
//! These are the operations that gateways reach through the coordinator: reads, writes,
//! transactions, listings, flushes and administration. Most methods only hand the work to the cores
//! or to another module of this crate.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tercet_common::{Database, Databases, Key, KeyFilter, PARTITIONS, PartitionId, Row, UnixMillis};
use tercet_coordinator::api::{
    Accuracy, Busy, CurrentPage, DrainError, KeyCounts, KeyPage, Op, OpError, RowId, ScanFilter, ScanPage,
    WorkerReadError,
};
use tercet_coordinator::databases::numbering::CurrentNumbering;
use tercet_coordinator::engine::{
    Admin, ExpiryTimes, Fence, Flushes, Listings, Operations, Properties, Settling, Values,
};
use tercet_coordinator::scrub::ScrubState;
use tercet_coordinator::status::ClusterStatus;
use tercet_coordinator::transaction::{Intent, Locked, Need};
use tercet_core::op::ReadLevel;
use tercet_core::transactions::{Changes, Selection, Unapplied};
use tercet_hub::Hub;
use tokio::sync::oneshot;

use super::{Cluster, TICK, scan};

/// The implementation of the coordinator's engine traits that runs operations on a [`Cluster`] of
/// real workers.
pub struct ClusterEngine(pub Arc<Cluster>);

impl Operations for ClusterEngine {
    fn submit(&self, op: Op) {
        self.0.traffic.count(1);
        self.0.start(op);
    }

    fn begin(
        &self,
        keys: Vec<Key>,
        need: Need,
        intent: Intent,
    ) -> BoxFuture<'static, Result<Locked, OpError>> {
        self.0.traffic.count(1);
        let refusal = match self.0.serving(&keys) {
            Ok(_) if self.0.load() >= self.0.config.operations_max => OpError::Busy(Busy::Operations),
            Ok(_) => return self.0.begin(keys, need, intent),
            Err(error) => error,
        };
        Box::pin(async { Err(refusal) })
    }

    fn are_in_memory(&self, keys: &[Key]) -> Vec<bool> {
        self.0.are_in_memory(keys)
    }

    fn count_squashed(&self, commands: usize) {
        self.0.traffic.count(commands as u64);
    }

    fn pieces_moved(&self) -> u64 {
        self.0.bodies.pieces_moved() + self.0.pages.moved()
    }
}

impl Values for ClusterEngine {
    fn bytes(
        &self,
        row: Arc<Row>,
        range: Range<usize>,
    ) -> BoxFuture<'static, Result<Option<Bytes>, OpError>> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.bytes(&row, range).await })
    }

    fn remembers_absence(&self, key: &Key) -> bool {
        let cell = self.0.cell_of(key.partition());
        self.0
            .serving([key])
            .is_ok_and(|formed| formed.cells[cell].lock().is_some_and(|mut core| core.remembers_absence(key)))
    }

    fn reclaim_pages(&self, key: Key) {
        self.0.pages.sweep_soon(&key);
    }

    fn suspect(&self, key: Key) {
        self.0.pages.pager.suspect(&key);
    }
}

impl Listings for ClusterEngine {
    fn scan(&self, from: RowId, filter: ScanFilter) -> BoxFuture<'static, Result<ScanPage, OpError>> {
        let cluster = self.0.clone();
        Box::pin(async move {
            // The time comes first, so that the workers have every renewal up to it.
            let now = UnixMillis::now();
            // A search for expired keys need not wait: the next one finds the keys that only the
            // log holds.
            if filter.expired_by.is_none() {
                cluster.transactor.applied().await?;
            }
            scan::scan(&cluster, from, filter, now).await
        })
    }

    fn keys(
        &self,
        from: RowId,
        limit: usize,
        filter: KeyFilter,
    ) -> BoxFuture<'static, Result<KeyPage, OpError>> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::listing::page(&cluster, from, limit, &filter).await })
    }

    fn current_rows(
        &self,
        from: RowId,
        last: PartitionId,
        limit: usize,
        database: Database,
    ) -> BoxFuture<'static, Result<CurrentPage, OpError>> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::values::current_rows(&cluster, from, last, limit, database).await })
    }

    fn fence(&self) -> BoxFuture<'static, Result<Fence, OpError>> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::fence::fence(&cluster).await })
    }

    fn count(&self, accuracy: Accuracy) -> BoxFuture<'static, Result<KeyCounts, OpError>> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.count(accuracy).await })
    }

    fn observe_expiry(&self) -> ExpiryTimes {
        self.0.observe_expiry()
    }

    fn holder_times(&self, keys: &[Key]) -> Vec<Option<UnixMillis>> {
        self.0.holder_times(keys)
    }
}

impl Flushes for ClusterEngine {
    fn settle(&self, job: Settling) -> BoxFuture<'static, Result<(), OpError>> {
        let cluster = self.0.clone();
        Box::pin(async move {
            cluster.serving([])?;
            let settle = *cluster.healing.settle.get().ok_or(OpError::Unsettled)?;
            settle(cluster, job).await
        })
    }

    fn unapplied(&self, databases: Databases) -> BoxFuture<'static, Result<Unapplied, OpError>> {
        let cluster = self.0.clone();
        Box::pin(
            async move { cluster.transactor.unapplied(Selection::all(Changes::Unapplied, databases)).await },
        )
    }

    fn checkpoint(&self) -> BoxFuture<'static, Result<(), OpError>> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.transactor.applied().await })
    }

    fn flush(&self) -> BoxFuture<'static, Result<(), OpError>> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.flush_all().await })
    }

    fn emptied(&self, databases: Databases) {
        self.0.census.emptied(databases);
    }

    fn copies(
        &self,
        from: RowId,
        limit: usize,
        databases: Databases,
        level: ReadLevel,
    ) -> BoxFuture<'static, Result<ScanPage, OpError>> {
        let cluster = self.0.clone();
        Box::pin(async move { scan::copies(&cluster, from, limit, databases, level).await })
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
        Box::pin(async move { scan::worker_page(&cluster, worker, from, limit, database).await })
    }

    fn scrub(&self, partition: PartitionId) -> BoxFuture<'static, ScrubState> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.scrub(partition).await })
    }

    fn drain(&self, worker: &str, leaving: bool) -> BoxFuture<'static, Result<(), DrainError>> {
        let (cluster, worker) = (self.0.clone(), worker.to_owned());
        Box::pin(async move { cluster.healing.drain(worker, leaving).await })
    }

    fn status(&self) -> ClusterStatus {
        self.0.status()
    }

    fn inspect(&self) -> Option<Arc<dyn tercet_coordinator::inspect::Inspect>> {
        Some(self.0.clone())
    }

    fn copied(&self, timeout: Option<Duration>) -> BoxFuture<'static, bool> {
        let cluster = self.0.clone();
        Box::pin(async move { cluster.copied(timeout).await })
    }
}

impl Properties for ClusterEngine {
    fn hub(&self) -> Hub {
        self.0.hub.clone()
    }

    fn numbering(&self) -> CurrentNumbering {
        self.0.numbering.clone()
    }

    fn value_bytes_max(&self) -> usize {
        self.0.config.value_bytes_max
    }

    fn databases(&self) -> u16 {
        self.0.config.databases
    }
}

impl Cluster {
    /// Waits until every replica has all writes that were accepted before the call. Returns `false`
    /// if `timeout` passes first, or the cluster has not formed. Implements [`Admin::copied`].
    async fn copied(&self, timeout: Option<Duration>) -> bool {
        let Some(formed) = self.formed() else { return false };
        let copied = async {
            while self.transactor.applied().await.is_err() {
                tokio::time::sleep(TICK).await;
            }
            let mut behind = formed.behind();
            while !behind.is_empty() {
                tokio::time::sleep(TICK).await;
                // A replica that has caught up once has all the earlier writes.
                let still = formed.behind();
                behind.retain(|replica| still.contains(replica));
            }
        };
        match timeout {
            Some(timeout) => tokio::time::timeout(timeout, copied).await.is_ok(),
            None => {
                copied.await;
                true
            }
        }
    }

    /// Deletes all keys of database 0 by flushing every partition of the shard at once, with
    /// transactions paused. After an error, some partitions may still hold their keys.
    async fn flush_all(&self) -> Result<(), OpError> {
        let Some(formed) = self.formed() else { return Err(OpError::STARTING) };
        let paused = Arc::new(self.transactor.pause().await?);
        let mut answers = Vec::with_capacity(usize::from(PARTITIONS));
        for cell in 0..formed.cells.len() {
            self.with_core(formed, cell, |core| {
                for id in self.partitions_of(cell) {
                    let (tx, rx) = oneshot::channel();
                    answers.push(rx);
                    self.in_flight.fetch_add(1, Ordering::Relaxed);
                    // The pause lasts until the last partition is done, even if the caller has
                    // stopped waiting.
                    let paused = paused.clone();
                    core.flush(id, Box::new(move |result| drop((tx.send(result), paused))));
                }
            })
            .ok_or(OpError::Uncertain)?;
        }
        let mut outcome = Ok(());
        for answer in answers {
            let result = answer.await.unwrap_or(Err(OpError::Uncertain));
            outcome = outcome.and(result);
        }
        self.census.emptied(Database::ZERO.into());
        outcome
    }
}
