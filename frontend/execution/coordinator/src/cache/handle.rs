//! The methods of a [`Coordinator`] that concern only caches.

use std::sync::Arc;
use std::time::Instant;

use futures_util::future::{BoxFuture, try_join_all};
use tercet_common::{Content, Database, Databases, Key, Row, UnixMillis};
use tercet_hub::Announcement;

use super::{CacheEngine, CacheLease, CacheSettings, CacheStatus};
use crate::commit_hook::{CommitHook, Effect};
use crate::databases::numbering::{Layout, Numbering};
use crate::{Coordinator, KeyCounts, OpError};

impl Coordinator {
    /// Gives the handle of a shard its caches, if the settings name any. They answer only after
    /// [`Self::open_caches`], and while [`Self::keep_caches`] runs.
    pub fn with_caches(self, settings: CacheSettings, lease: Arc<CacheLease>) -> Self {
        if settings.databases.is_empty() {
            return self;
        }
        self.hub().declare_caches(&settings.databases, settings.policy);
        let cache = CacheEngine::new(settings, self.hub().clone(), lease, self.open_cache_engines().clone());
        let mut engine = self.engine.with_exclusive(None);
        engine.cache = Some(Arc::new(cache));
        let mut this = self;
        this.engine = Arc::new(engine);
        this
    }

    /// Gives the handle open caches under a lease that never ends, for tests over an engine in memory. Returns that lease
    /// too.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_test_caches(
        self,
        databases: &[Database],
        bytes_max: usize,
        policy: tercet_maxmemory::eviction::EvictionPolicy,
    ) -> (Self, Arc<CacheLease>) {
        let (timeout, value_bytes_max) = (std::time::Duration::from_secs(30), self.value_bytes_max());
        let tuning = tercet_core::Tuning {
            hedge_after: timeout,
            replica_timeout: timeout,
            request_timeout: timeout,
            slow_timeout: timeout,
            quorum_grace: timeout,
            value_bytes_max,
            collection_len_max: usize::MAX,
            collection_bytes_max: usize::MAX,
            inline_bytes_max: value_bytes_max,
            cache_bytes: 0,
            opened_bytes: 0,
        };
        let lease = Arc::new(CacheLease::default());
        lease.set_end(std::time::Duration::MAX);
        let databases = super::CacheDatabases::new(databases);
        let this = self.with_caches(CacheSettings { databases, bytes_max, policy, tuning }, lease.clone());
        this.engine.cache.iter().for_each(|cache| cache.open());
        (this, lease)
    }

    /// Whether the database that clients know by this number is a cache.
    #[inline]
    pub fn is_cache(&self, database: Database) -> bool {
        self.hub().is_cache(database)
    }

    /// Returns the live version of a cache's key at `now`, or `None` if the caller has to use [`Self::read`] instead,
    /// because the read would wait.
    pub fn try_read_cache(&self, key: &Key, now: UnixMillis) -> Option<Option<Arc<Row>>> {
        let (cache, _shares) = (self.engine.cache.as_ref()?, self.engine.try_share(&[key.database()])?);
        cache.try_read(key, now)
    }

    /// Replaces a cache's key unseen, with the content that `decide` returns beside its output. If that is `None`, or the
    /// write would wait, nothing is done, and the caller has to use [`Self::write_announced`] instead.
    pub fn try_write_cache<T>(
        &self,
        key: &Key,
        decide: impl FnOnce(UnixMillis, &mut Announcement) -> Option<(Content, T)>,
    ) -> Option<Result<T, OpError>> {
        let (cache, _shares) = (self.engine.cache.as_ref()?, self.engine.try_share(&[key.database()])?);
        if self.is_read_only() {
            return None;
        }
        let (mut hook, now) = (CommitHook::new(self), UnixMillis::now());
        let (mut content, output) = decide(now, &mut hook.announcement)?;
        content.settle(None);
        let written = cache.try_write(key, content, move || {
            // No observer of a cache needs the values.
            let effect = Effect { key, before: None, after: None, edits: None, alerts_watchers: true };
            hook.executed(&[], std::iter::once(effect), false, now);
            self.waiters().ring(key);
            hook.end(&Ok(()));
        });
        Some(written?.map(|()| output))
    }

    /// Returns the engines of the caches that this handle reaches: one for each of its shards.
    fn cache_engines(&self) -> Vec<Arc<CacheEngine>> {
        match (&self.engine.cache, self.shards()) {
            (None, Some(shards)) => {
                shards.map().own().filter_map(|(_, shard)| shard.coordinator.engine.cache.clone()).collect()
            }
            (own, _) => own.iter().cloned().collect(),
        }
    }

    /// Returns the number of keys in a cache.
    pub fn count_cache(&self, database: Database) -> BoxFuture<'_, Result<u64, OpError>> {
        Box::pin(async move {
            let _guards = match self.shards().filter(|_| !self.is_of_shard()) {
                Some(shards) => shards.enter_own().await?,
                None => Vec::new(),
            };
            let counts = try_join_all(Vec::from_iter(self.cache_engines().iter().map(|cache| cache.count())));
            Ok(counts.await?.iter().filter_map(|counts| counts.get(&database)).map(|count| count.live).sum())
        })
    }

    /// Returns the counts of the caches that have keys, for display. [`Self::count`] has only durable keys.
    pub fn cache_counts(&self) -> KeyCounts {
        let mut total = KeyCounts::new();
        for cache in self.cache_engines() {
            for (database, count) in cache.with(|state| cache.counts_in(state)) {
                *total.entry(database).or_default() += count;
            }
        }
        total
    }

    /// Returns the state of the caches that this handle reaches, or `None` if there are none.
    pub fn cache_status(&self) -> Option<CacheStatus> {
        self.cache_engines().iter().map(|cache| cache.status()).reduce(CacheStatus::plus)
    }

    /// Returns the databases of this range that clients can select, if they are all caches.
    pub(crate) fn only_caches(&self, range: Databases) -> Option<Vec<Database>> {
        let selectable =
            (range.first.get()..=range.last.get()).take_while(|number| *number < self.databases());
        let caches = selectable.map(|number| Database::new(number).filter(|it| self.is_cache(*it)));
        caches.collect::<Option<Vec<_>>>().filter(|caches| !caches.is_empty())
    }

    /// Returns the engine that swaps these pairs of databases, or `None` if they are durable. Fails if they are of both
    /// kinds.
    pub(crate) fn cache_for_swap(
        &self,
        pairs: &[(Database, Database)],
    ) -> Result<Option<Arc<CacheEngine>>, OpError> {
        let databases = pairs.iter().flat_map(|(one, other)| [*one, *other]);
        Ok(self.engine.cache_among(databases)?.map(|(cache, _)| cache.clone()))
    }

    /// Deletes all keys that this handle's shard has in one cache.
    pub(crate) async fn flush_cache(&self, cache: &CacheEngine, database: Database) -> Result<(), OpError> {
        let this = self.hold_caches(cache, vec![database.into()]).await?;
        cache.flush(database).await;
        this.caches_changed();
        Ok(())
    }

    pub(crate) async fn swap_caches(
        &self,
        cache: &CacheEngine,
        pair: (Database, Database),
    ) -> Result<(), OpError> {
        let this = self.hold_caches(cache, vec![pair.0.into(), pair.1.into()]).await?;
        this.renumber_caches(cache.numbering.get().swapped(&[pair]));
        Ok(())
    }

    /// Returns a handle that holds these caches exclusively, once this frontend has proved to be active. No command uses
    /// them until the handle is dropped, so a change meanwhile takes effect at the moment of that proof.
    async fn hold_caches(&self, cache: &CacheEngine, databases: Vec<Databases>) -> Result<Self, OpError> {
        let this = self.excluding(databases).await?;
        if this.is_read_only() {
            return Err(OpError::ReadOnly);
        }
        cache.confirm().await.map(|()| this)
    }

    pub(crate) fn renumber_caches(&self, numbering: Numbering) {
        if let Some(cache) = &self.engine.cache {
            cache.numbering.set(Layout { numbering, ..Layout::default() });
            self.caches_changed();
        }
    }

    /// Deletes the keys of all caches of this handle's shard, which it must hold exclusively. The caller has to tell
    /// client-side caches and blocked clients.
    pub(crate) fn clear_caches(&self) {
        if let Some(cache) = &self.engine.cache {
            cache.clear();
            self.ahead().forget(Instant::now());
        }
    }

    /// Tells scans, client-side caches and blocked clients that any key of a cache may have changed.
    fn caches_changed(&self) {
        self.ahead().forget(Instant::now());
        self.hub().tracking().invalidate_all();
        self.waiters().recheck_all();
    }
}
