//! The registry of a frontend's search indexes. It caches the stored catalog, keeps one live index for each
//! definition in the shards that the frontend serves, and ends a live index when its definition changes or
//! its tenure ends.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::Ballot;
use tercet_config::Config;
use tercet_coordinator::api::data_of;
use tercet_coordinator::pools::Pool;
use tercet_coordinator::{Busy, Coordinator};
use tercet_core::transactions::names;
use tercet_runner::Failure;
use tercet_search::Definition;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::admission::{SizeClasses, size_classes};
use crate::catalog::{self, Catalog, is_within};
use crate::cursors::Cursors;
use crate::gauges::Gauges;
use crate::live::{LiveIndex, OUTDATED, Origin, Running};
use crate::memory::Memory;
use crate::mirror::Mirror;
use crate::shard::Shard;
use crate::work;

const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The search indexes of one frontend: the cached catalog, the live indexes or a standby's mirrors,
/// and their shared limits.
pub struct Indexes {
    pub(crate) config: Arc<Config>,
    /// The coordinator of the whole frontend, which reaches the catalog of indexes in any shard.
    pub(crate) coordinator: Coordinator,
    pub(crate) memory: Arc<Memory>,
    pub(crate) size_classes: SizeClasses,
    pub(crate) cursors: Arc<Cursors>,
    known: Mutex<Known>,
    /// The lock that is held while the catalog is read or changed, so that its versions reach `known` in the
    /// order in which they were stored.
    refreshing: Pool,
    /// Wakes the task of each shard's tenure to start missing indexes, after the catalog may have changed or
    /// an index has ended.
    changed: Arc<Notify>,
    /// The copies of the active frontend's indexes, by index name, while this frontend is a
    /// standby.
    pub(crate) mirrors: Mutex<BTreeMap<Bytes, Mirror>>,
    /// The lock held by the one task that updates `mirrors`.
    pub(crate) mirroring: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Known {
    /// The catalog of indexes as it was last read. It may be outdated, so every answer is confirmed
    /// against the stored one.
    catalog: Arc<Catalog>,
    /// The ballot of the catalog's key. It changes whenever the catalog does, and at times without.
    version: Option<Ballot>,
    /// The live indexes, by name. Each has its definition in `catalog`.
    live: BTreeMap<Bytes, Running>,
    /// The indexes that open transactions are about to define. Each moves to `live` once the catalog has its
    /// definition, or ends with its [`crate::Plan`].
    planned: Vec<Running>,
}

impl Known {
    fn place_of_planned(&self, definition: &Definition) -> Option<usize> {
        let fits = |live: &LiveIndex| live.definition == *definition && !live.capture.closed.is_cancelled();
        self.planned.iter().position(|Running(live)| fits(live))
    }
}

impl Indexes {
    pub fn new(config: Arc<Config>, coordinator: Coordinator) -> Arc<Self> {
        let (cursors, known, changed, mirrors, mirroring) = Default::default();
        // The metrics exist without an index, too.
        drop(Gauges::new());
        let memory = Memory::new(config.index_bytes_max(), config.index_margin_bytes());
        let size_classes = size_classes(config.memory.query_bytes);
        Arc::new(Self {
            config,
            coordinator,
            memory,
            size_classes,
            cursors,
            known,
            refreshing: Pool::new(1, Busy::Definitions),
            changed,
            mirrors,
            mirroring,
        })
    }

    /// Whether the search indexes exceed their memory limit, so that writes which add to an index must be
    /// refused.
    pub fn are_full(&self) -> bool {
        self.memory.is_full()
    }

    /// Whether a writer of indexed keys has to wait until the indexes have taken in earlier writes, of which they have
    /// not heard of `in_flight` bytes yet. The less memory is left, the fewer writes may be on their way. So those that
    /// are accepted fit into the margin above the limit.
    pub fn are_behind(&self, in_flight: usize) -> bool {
        let backlog_max = self.memory.safe_write_bytes().checked_sub(in_flight);
        backlog_max.is_none_or(|max| self.coordinator.hub().changes().is_an_index_behind(max))
    }

    /// Builds a shard's indexes before any search asks for them, and ends them when the future is dropped.
    pub fn serve<'a>(&'a self, shard: &'a Coordinator) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let _known = DropGuard::new((), |()| {
                let mut known = self.known.lock();
                known.live.retain(|_, Running(live)| !live.coordinator.is_same_tenure(shard));
                known.planned.retain(|Running(live)| !live.coordinator.is_same_tenure(shard));
            });
            loop {
                let changed = self.changed.notified();
                if self.start_all(shard).await.is_ok() {
                    changed.await;
                }
                sleep(RETRY_AFTER).await;
            }
        })
    }

    async fn start_all(&self, shard: &Coordinator) -> Result<(), Failure> {
        for definition in self.confirm().await?.definitions.values() {
            if is_within(definition, shard.partitions()) {
                self.live(definition, shard).await?;
            }
        }
        std::mem::take(&mut *self.mirrors.lock()).into_values().for_each(work::drop_on_thread);
        Ok(())
    }

    pub(crate) fn all_live(&self) -> Vec<Arc<LiveIndex>> {
        self.known.lock().live.values().map(|Running(live)| live.clone()).collect()
    }

    /// Asks for the catalog of indexes to be read again. A second site calls this after it has stored its
    /// source's catalog.
    pub fn reread(&self) {
        self.changed.notify_waiters();
    }

    /// Returns the catalog of indexes as it was last read, which may be outdated.
    pub(crate) fn cached(&self) -> Arc<Catalog> {
        self.known.lock().catalog.clone()
    }

    /// Returns the current catalog of indexes, after checking the cached one by a linearizable read. In a
    /// cluster of one shard, success also proves that this frontend is active.
    pub(crate) async fn confirm(&self) -> Result<Arc<Catalog>, Failure> {
        let version = self.coordinator.outline(names::indexes()).await?.map(|found| found.row.ballot);
        let current = || {
            Some(self.known.lock())
                .filter(|known| known.version == version)
                .map(|known| known.catalog.clone())
        };
        if let Some(catalog) = current() {
            return Ok(catalog);
        }
        let _alone = self.refreshing.enter_in_time().await?;
        match current() {
            Some(catalog) => Ok(catalog),
            None => self.refresh(|_| ()).await,
        }
    }

    /// Reads the stored catalog into the cache, and ends the live indexes and cursors whose definitions are
    /// gone. `then` runs on the updated cache before anybody else sees it. The caller must hold `refreshing`.
    async fn refresh(&self, then: impl FnOnce(&mut Known)) -> Result<Arc<Catalog>, Failure> {
        let row = self.coordinator.get(names::indexes()).await?;
        let catalog = Arc::new(Catalog::decode(&row.as_deref().map_or_default(data_of))?);
        let is_current = |definition: &Definition| catalog.find(definition.name()) == Some(definition);
        self.cursors.retain(is_current);
        let mut known = self.known.lock();
        (known.catalog, known.version) = (catalog.clone(), row.map(|row| row.ballot));
        then(&mut known);
        known.live.retain(|_, Running(live)| is_current(&live.definition));
        self.changed.notify_waiters();
        Ok(catalog)
    }

    /// Applies `edit` to the stored catalog, and refreshes the cache. If the edit defines an index, `created`
    /// gives its definition, shard and origin, and its build is started.
    pub(crate) async fn change(
        &self,
        created: Option<(&Definition, &Shard<'_>, Origin)>,
        edit: impl Fn(&mut Catalog) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        // In an outage, clients fail here together, and not one by one behind the lock.
        self.confirm().await?;
        let _alone = self.refreshing.enter_in_time().await?;
        // An uncertain change may have been stored.
        catalog::change(&self.coordinator, edit).await.inspect_err(|_| self.changed.notify_waiters())?;
        let start = |known: &mut Known| {
            if let Some((definition, shard, origin)) = created
                && !shard.is_leaving()
            {
                self.start(known, definition, shard.coordinator(), origin);
            }
        };
        // The change is stored, whether or not it can be read back.
        if self.refresh(start).await.is_err() {
            self.changed.notify_waiters();
        }
        Ok(())
    }

    /// Starts the live index for a definition in `shard`, from the standby's mirror of it if there
    /// is one. Returns `None` if the catalog no longer has that definition.
    fn start(
        &self,
        known: &mut Known,
        definition: &Definition,
        shard: &Coordinator,
        origin: Origin,
    ) -> Option<Arc<LiveIndex>> {
        let definition = known.catalog.definitions.get(definition.name()).filter(|it| *it == definition)?;
        if let Some(at) = known.place_of_planned(definition) {
            let Running(live) = &known.planned[at];
            let live = live.clone();
            known.live.insert(definition.name().clone(), known.planned.remove(at));
            return Some(live);
        }
        let mirror = self.mirrors.lock().remove(definition.name()).filter(|it| it.definition == *definition);
        let is_altered = |Running(old): &Running| {
            definition.extends(&old.definition) && old.coordinator.is_same_tenure(shard)
        };
        let altered = known.live.remove(definition.name()).filter(is_altered);
        let live = LiveIndex::start(
            definition.clone(),
            shard.clone(),
            origin,
            mirror,
            altered.map(Running::into_predecessor),
            self.memory.clone(),
            self.changed.clone(),
        );
        known.live.insert(definition.name().clone(), Running(live.clone()));
        Some(live)
    }

    /// Returns the live index for `definition` in the tenure of `shard`, and starts one if there is none or
    /// it has ended. An index that was just given up for lack of memory is returned as it is. Fails with
    /// [`OUTDATED`] if the catalog does not have the definition, and no transaction is about to add it.
    pub(crate) async fn live(
        &self,
        definition: &Definition,
        shard: &Coordinator,
    ) -> Result<Arc<LiveIndex>, Failure> {
        let find = |known: &Known| {
            let Running(live) = known.live.get(definition.name())?;
            (live.definition == *definition && live.coordinator.is_same_tenure(shard)).then(|| live.clone())
        };
        let found = find(&self.known.lock());
        let origin = match &found {
            Some(live) => match live.successor().await {
                Some(origin) => origin,
                None => return Ok(live.clone()),
            },
            None => Origin::Catalog,
        };
        let mut known = self.known.lock();
        let newer = find(&known).filter(|live| found.as_ref().is_none_or(|found| !Arc::ptr_eq(live, found)));
        let live = newer.or_else(|| self.start(&mut known, definition, shard, origin));
        live.or_else(|| Some(known.planned[known.place_of_planned(definition)?].0.clone())).ok_or(OUTDATED)
    }

    /// Starts an index that a transaction is about to define, in a cluster of one shard. It runs until
    /// [`Self::end_planned`] is called for it, or longer if the catalog has its definition by then.
    pub(crate) fn start_planned(&self, definition: Definition, origin: Origin) -> Arc<LiveIndex> {
        let (shard, memory, ended) = (self.coordinator.clone(), self.memory.clone(), self.changed.clone());
        let live = LiveIndex::start(definition, shard, origin, None, None, memory, ended);
        self.known.lock().planned.push(Running(live.clone()));
        live
    }

    /// Ends those of these planned indexes that have not become live, and has the catalog read again.
    pub(crate) fn end_planned(&self, ended: &[Arc<LiveIndex>]) {
        self.known.lock().planned.retain(|Running(live)| !ended.iter().any(|it| Arc::ptr_eq(it, live)));
        self.changed.notify_waiters();
    }

    /// Reads the catalog that a transaction has stored, and makes the indexes live that it has `defined`. Returns
    /// those that were not live yet.
    pub(crate) async fn install(
        &self,
        defined: &[(Definition, Origin)],
    ) -> Result<Vec<Arc<LiveIndex>>, Failure> {
        let (_alone, mut started) = (self.refreshing.enter().await, Vec::new());
        let start = |known: &mut Known| {
            for (definition, origin) in defined {
                if known
                    .live
                    .get(definition.name())
                    .is_none_or(|Running(live)| live.definition != *definition)
                {
                    started.extend(self.start(known, definition, &self.coordinator, *origin));
                }
            }
        };
        self.refresh(start).await?;
        Ok(started)
    }

    /// Adds the search indexes from a backup's [`catalog::dump`] to the catalog, replacing those with the
    /// same names. Returns the number of indexes in the dump.
    pub async fn restore(&self, dump: &[u8]) -> Result<usize, Failure> {
        let restored = Catalog::decode(dump)?;
        if self.coordinator.shards().is_some() {
            restored.check_slots()?;
        }
        let merge = |catalog: &mut Catalog| {
            catalog.merge(restored.clone());
            Ok(())
        };
        self.change(None, merge).await.map(|()| restored.definitions.len())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_change_is_refused_behind_one_that_does_not_end() {
        let indexes = Indexes::new(
            Arc::new(Config::new(Vec::new())),
            Coordinator::new(tercet_coordinator::memory::MemoryEngine::new()),
        );
        let _endless = indexes.refreshing.enter().await;
        assert_matches!(
            indexes.change(None, |_| Ok(())).await,
            Err(Failure::Op(tercet_coordinator::OpError::Busy(Busy::Definitions)))
        );
    }
}
