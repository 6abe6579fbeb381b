//! The life of a shard's caches: they open, their background work runs, and they end with the tenure.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tercet_common::{Database, KeyFilter, RowId};
use tokio::time::sleep;

use super::lines::Granted;
use super::listings::SLICE_KEYS;
use super::{CacheEngine, status};
use crate::transaction::{Intent, Order};
use crate::{Busy, Coordinator, Need, OpError, locking};

/// The time between two removals of expired keys.
const INTERVAL: Duration = Duration::from_millis(100);
/// The number of keys that the search for a stored key asks for at once. Most of a page may have been deleted.
const PAGE_KEYS: usize = 1_000;

/// Ends an engine when it is dropped.
struct Tenure<'a>(&'a CacheEngine);

impl Drop for Tenure<'_> {
    fn drop(&mut self) {
        let cache = self.0;
        cache.with(|state| {
            if std::mem::replace(&mut state.phase, Err(OpError::MOVING)).is_ok() {
                cache.open_engines.fetch_sub(1, Ordering::Relaxed);
            }
            state.held.drain(..).for_each(|answer| answer(Err(OpError::MOVING)));
            std::mem::take(&mut state.lines).into_waiting().for_each(|work| work.refuse(OpError::MOVING));
            cache.clear_table(state);
        });
    }
}

impl CacheEngine {
    /// Lets operations start, unless the engine has ended.
    pub(super) fn open(&self) {
        let phase = &mut self.state.lock().phase;
        if *phase == Err(OpError::STARTING) {
            *phase = Ok(());
            self.open_engines.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state.lock().phase.is_ok()
    }

    /// Refuses the operations that have waited for their keys for `slow-timeout`.
    fn refuse_late(&self) {
        self.with(|state| {
            for id in state.lines.late(|since| since.elapsed() >= self.settings.tuning.slow_timeout) {
                // The end of an earlier one may have granted it.
                if state.lines.is_waiting(id) {
                    let mut granted = Granted::new();
                    state
                        .lines
                        .end(id, &mut granted)
                        .into_iter()
                        .for_each(|work| work.refuse(OpError::Busy(Busy::Key)));
                    self.serve(state, granted);
                }
            }
        });
    }
}

impl Coordinator {
    /// Opens the shard's caches, unless one of their databases has stored keys. That one is returned then, and the caches
    /// stay closed: its keys would be hidden, and come back outdated once it is durable again.
    pub fn open_caches(&self) -> BoxFuture<'_, Result<Option<Database>, OpError>> {
        Box::pin(async move {
            let Some(cache) = &self.engine.cache else { return Ok(None) };
            let layout = self.engine.numbering.layout();
            // A follower shows the keys that it has staged once its copy is complete.
            let places = cache.settings.databases.as_slice().iter().flat_map(|&database| {
                let staged = layout.role.staging().get(usize::from(database.get()));
                let staged = staged.map(|stored| layout.numbering.shown(*stored));
                std::iter::once(database).chain(staged).map(move |place| (database, place))
            });
            for (database, place) in Vec::from_iter(places) {
                let mut from = Some(RowId::start_of(self.partitions().first));
                while let Some(at) = from {
                    let filter = KeyFilter { database: place, ..KeyFilter::default() };
                    let page = self.engine.stored_keys(at, PAGE_KEYS, filter).await?;
                    if !page.keys.is_empty() {
                        return Ok(Some(database));
                    }
                    from = page.next;
                }
            }
            let databases = &cache.settings.databases;
            tracing::info!(%databases, "these databases are caches, which backups, the archive and followers leave out");
            cache.open();
            Ok(None)
        })
    }

    /// Runs the background work of the shard's caches, and never returns. Dropping the future, once it has been polled,
    /// ends the caches for good.
    pub fn keep_caches(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut export = status::exporter();
            let Some(cache) = self.engine.cache.as_deref() else { return std::future::pending().await };
            let _tenure = Tenure(cache);
            let chores = async {
                let mut known_swaps = 0;
                loop {
                    // The limit shrinks when another shard arrives.
                    while cache.with(|state| {
                        cache.expire_due(state) || cache.evict(state, cache.bytes_max(), SLICE_KEYS)
                    }) {
                        tokio::task::yield_now().await;
                    }
                    cache.refuse_late();
                    let swaps = cache.numbering.changes();
                    if std::mem::replace(&mut known_swaps, swaps) != swaps {
                        cache.reschedule_elements().await;
                    }
                    export(cache.status());
                    sleep(INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = self.answer_held(cache) => {}
                () = chores => {}
            }
        })
    }

    /// Gives the answers that no lease has covered, each after a proof that began later. It never returns.
    async fn answer_held(&self, cache: &CacheEngine) {
        loop {
            cache.has_held.notified().await;
            let covered = cache.with(|state| state.held.len());
            if covered == 0 {
                continue;
            }
            // The durable read may need a table, which can be locked or slow for much longer than the lease is missing.
            let proof = tokio::select! {
                biased;
                () = cache.lease.until_held() => Ok(()),
                proof = self.prove_tenure() => proof,
            };
            cache.with(|state| {
                let (count, outcome) = match proof {
                    _ if cache.lease.holds() => (state.held.len(), Ok(())),
                    // The successors of a closed log need not fence its partition.
                    _ if cache.lease.is_given_back() => (state.held.len(), Err(OpError::MOVING)),
                    Ok(()) | Err(OpError::Loading(_)) => (covered, proof),
                    Err(_) => (covered, Err(OpError::ReadUnavailable)),
                };
                state.held.drain(..count).for_each(|answer| answer(outcome.clone()));
            });
        }
    }

    /// Proves that no successor had begun to serve the shard at the call, as every durable transaction does. The key that
    /// it reads is one that transactions hardly ever hold.
    async fn prove_tenure(&self) -> Result<(), OpError> {
        let key = self.engine.numbering.names().flushed();
        let locks = self.engine.stored.operations.begin(vec![key], Need::Whole, Intent::Read).await?.locks;
        let proof =
            locking::ask(OpError::MOVING.into(), |done| locks.commit(Vec::new(), Order::default(), done));
        proof.await.map_err(crate::CommitError::refusal)
    }
}
