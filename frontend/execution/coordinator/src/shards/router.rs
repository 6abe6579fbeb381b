//! The engine of a whole frontend in a sharded cluster. Commands on keys use their shard's coordinator
//! instead.
//!
//! Listings, counts and transactions see this frontend's shards, as on a node of Redis Cluster. Operations
//! on single keys reach every shard. Databases have the numbers of clients here: each shard translates them.

use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all, try_join_all};
use tercet_common::{Database, Databases, Key, KeyFilter, PartitionId, Row, UnixMillis};
use tercet_core::op::Versions;
use tercet_core::transactions::{Committed, KeyChange, Order, Unapplied};
use tercet_hub::Hub;

use super::{Destination, Shards, remote};
use crate::databases::numbering::CurrentNumbering;
use crate::databases::renumbered::Renumbered;
use crate::engine::{
    Admin, Engine, ExpiryTimes, Fence, Flushes, Listings, OpFuture, Operations, Properties, Settling, Values,
};
use crate::inspect::Inspect;
use crate::scrub::ScrubState;
use crate::status::ClusterStatus;
use crate::transaction::{Intent, Locked, Locks};
use crate::{
    Accuracy, CommitError, CurrentPage, DrainError, KeyCounts, KeyPage, Need, Op, OpError, ReadLevel, RowId,
    ScanFilter, ScanPage, WorkerReadError,
};

/// An engine that passes each request on to the shard that it concerns, or to all shards of this frontend.
pub struct Router {
    pub shards: Arc<Shards>,
    pub hub: Hub,
    /// An engine that serves nothing. It answers for a frontend without a shard.
    pub idle: Engine,
}

impl Router {
    fn own(&self) -> Vec<Arc<Renumbered>> {
        self.shards.map().own().map(|(_, shard)| shard.coordinator.engine.clone()).collect()
    }

    fn engine_of(&self, key: &Key) -> Option<Arc<Renumbered>> {
        let map = self.shards.map();
        map.own()
            .find(|(range, _)| range.has(key.partition()))
            .map(|(_, shard)| shard.coordinator.engine.clone())
    }

    fn admin(&self) -> Arc<dyn Admin> {
        self.own().first().map_or(&self.idle, |engine| &engine.stored).admin.clone()
    }

    /// Gets a page from the first of this frontend's shards at or after `from`. That shard's last page points
    /// to the start of this frontend's next shard.
    fn page<P: Default + Send + 'static>(
        &self,
        from: RowId,
        ask: impl FnOnce(&Renumbered) -> OpFuture<P> + Send + 'static,
        next: fn(&mut P) -> &mut Option<RowId>,
    ) -> OpFuture<P> {
        let shards = self.shards.clone();
        Box::pin(async move {
            let mut guards = shards.enter_own().await?;
            guards.retain(|guard| from.partition <= guard.coordinator().partitions().last);
            let Some(first) = guards.first() else { return Ok(P::default()) };
            let mut page = ask(first.coordinator().engine()).await?;
            let following =
                guards.get(1).map(|guard| RowId::start_of(guard.coordinator().partitions().first));
            *next(&mut page) = next(&mut page).or(following);
            Ok(page)
        })
    }
}

fn sum(all: Vec<KeyCounts>) -> KeyCounts {
    let mut total = KeyCounts::new();
    all.into_iter().flatten().for_each(|(database, count)| *total.entry(database).or_default() += count);
    total
}

fn refused<T: Send + 'static>() -> OpFuture<T> {
    Box::pin(ready(Err(OpError::OtherShard)))
}

impl Operations for Router {
    fn submit(&self, op: Op) {
        match self.shards.map().find(op.key().partition()) {
            Some(Destination::Here(guard)) => guard.coordinator().engine.submit(op),
            _ => drop(tokio::spawn(remote::submit(self.shards.clone(), op))),
        }
    }

    fn begin(&self, keys: Vec<Key>, need: Need, intent: Intent) -> OpFuture<Locked> {
        let Some(first) = keys.first() else {
            let versions = Versions { now: UnixMillis::now(), rows: Vec::new() };
            return Box::pin(ready(Ok(Locked { versions, locks: Box::new(NoKeys) })));
        };
        self.engine_of(first).map_or_else(refused, |engine| engine.begin(keys, need, intent))
    }

    fn pieces_moved(&self) -> u64 {
        self.own().iter().map(|engine| engine.pieces_moved()).sum()
    }
}

/// A transaction that has begun without a key, and so in no shard.
struct NoKeys;

impl Locks for NoKeys {
    fn extend(&mut self, _: Vec<Key>) -> BoxFuture<'static, Result<Versions, CommitError>> {
        Box::pin(ready(Err(OpError::OtherShard.into())))
    }

    fn commit(self: Box<Self>, _: Vec<KeyChange>, _: Order, done: Committed) {
        done(Ok(()));
    }
}

impl Values for Router {
    fn bytes(&self, row: Arc<Row>, range: Range<usize>) -> OpFuture<Option<Bytes>> {
        self.engine_of(&row.key).map_or_else(refused, |engine| engine.bytes(row, range))
    }

    fn remembers_absence(&self, key: &Key) -> bool {
        self.engine_of(key).is_some_and(|engine| engine.remembers_absence(key))
    }

    fn reclaim_pages(&self, key: Key) {
        self.engine_of(&key).inspect(|engine| engine.reclaim_pages(key));
    }

    fn suspect(&self, key: Key) {
        self.engine_of(&key).inspect(|engine| engine.suspect(key));
    }
}

impl Listings for Router {
    fn scan(&self, from: RowId, filter: ScanFilter) -> OpFuture<ScanPage> {
        self.page(from, move |engine| engine.scan(from, filter), |page| &mut page.next)
    }

    fn keys(&self, from: RowId, limit: usize, filter: KeyFilter) -> OpFuture<KeyPage> {
        self.page(from, move |engine| engine.keys(from, limit, filter), |page| &mut page.next)
    }

    fn some_keys(&self, from: RowId, limit: usize, database: Database) -> OpFuture<KeyPage> {
        self.page(from, move |engine| engine.some_keys(from, limit, database), |page| &mut page.next)
    }

    fn current_rows(
        &self,
        from: RowId,
        last: PartitionId,
        limit: usize,
        database: Database,
    ) -> OpFuture<CurrentPage> {
        self.page(from, move |engine| engine.current_rows(from, last, limit, database), |page| &mut page.next)
    }

    fn fence(&self) -> OpFuture<Fence> {
        refused()
    }

    fn count(&self, accuracy: Accuracy) -> OpFuture<KeyCounts> {
        if accuracy == Accuracy::Recent {
            // A recent count must not wait for a shard that is moving.
            let counts = try_join_all(self.own().iter().map(|engine| engine.count(accuracy)));
            return Box::pin(async { counts.await.map(sum) });
        }
        let shards = self.shards.clone();
        Box::pin(async move {
            let guards = shards.enter_own().await?;
            try_join_all(guards.iter().map(|guard| guard.coordinator().count(accuracy))).await.map(sum)
        })
    }

    fn observe_expiry(&self) -> ExpiryTimes {
        let now = UnixMillis::now();
        let horizons = self.own().into_iter().map(|engine| engine.stored.listings.observe_expiry().horizon);
        ExpiryTimes { now, horizon: horizons.fold(now, UnixMillis::min) }
    }

    fn holder_times(&self, keys: &[Key]) -> Vec<Option<UnixMillis>> {
        keys.iter().map(|key| self.engine_of(key)?.holder_times(vec![key.clone()]).pop()?).collect()
    }
}

/// The router refuses the steps of a flush. One shard's log decides a flush, so [`crate::Coordinator::flush`]
/// takes these steps in each shard.
impl Flushes for Router {
    fn settle(&self, _: Settling) -> OpFuture<()> {
        refused()
    }

    fn unapplied(&self, _: Databases) -> OpFuture<Unapplied> {
        refused()
    }

    fn checkpoint(&self) -> OpFuture<()> {
        refused()
    }

    fn flush(&self) -> OpFuture<()> {
        refused()
    }

    fn emptied(&self, _: Databases) {}

    fn copies(&self, _: RowId, _: usize, _: Databases, _: ReadLevel) -> OpFuture<ScanPage> {
        refused()
    }
}

impl Admin for Router {
    fn worker_page(
        &self,
        worker: &str,
        from: RowId,
        limit: usize,
        database: Database,
    ) -> BoxFuture<'static, Result<ScanPage, WorkerReadError>> {
        match self.shards.map().own().find(|(range, _)| range.has(from.partition)) {
            Some((_, shard)) => shard.coordinator.engine.worker_page(worker, from, limit, database),
            None => self.idle.admin.worker_page(worker, from, limit, database),
        }
    }

    fn scrub(&self, partition: PartitionId) -> BoxFuture<'static, ScrubState> {
        match self.shards.map().own().find(|(range, _)| range.has(partition)) {
            Some((_, shard)) => shard.coordinator.engine.stored.admin.scrub(partition),
            None => self.idle.admin.scrub(partition),
        }
    }

    fn drain(&self, worker: &str, leaving: bool) -> BoxFuture<'static, Result<(), DrainError>> {
        match self.own().first() {
            Some(engine) => engine.stored.admin.drain(worker, leaving),
            None => Box::pin(ready(Err(DrainError::Undecided("this frontend has no shard".to_owned())))),
        }
    }

    fn status(&self) -> ClusterStatus {
        self.admin().status()
    }

    fn inspect(&self) -> Option<Arc<dyn Inspect>> {
        self.admin().inspect()
    }

    fn claim_snapshot_dir(&self) -> BoxFuture<'static, std::io::Result<()>> {
        self.admin().claim_snapshot_dir()
    }

    fn copied(&self, timeout: Option<Duration>) -> BoxFuture<'static, bool> {
        let map = self.shards.map();
        let each = join_all(map.own().map(|(_, shard)| {
            let copied = shard.coordinator.engine.stored.admin.copied(timeout);
            shard.leaving.clone().run_until_cancelled_owned(copied)
        }));
        Box::pin(async { each.await.into_iter().all(|is_copied| is_copied == Some(true)) })
    }
}

impl Properties for Router {
    fn hub(&self) -> Hub {
        self.hub.clone()
    }

    fn numbering(&self) -> CurrentNumbering {
        CurrentNumbering::default()
    }

    fn value_bytes_max(&self) -> usize {
        self.idle.properties.value_bytes_max()
    }

    fn databases(&self) -> u16 {
        self.idle.properties.databases()
    }
}
