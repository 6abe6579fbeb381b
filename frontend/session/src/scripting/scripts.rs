//! Scripts by their SHA-1: the keys `script:<sha>` of [`Database::SCRIPTS`], and a cache of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tercet_commands::CommandError;
use tercet_common::cache::{Cache, Footprint};
use tercet_common::{Content, Database, Key, KeyFilter, PartitionId, UnixMillis};
use tercet_coordinator::api::data_of;
use tercet_coordinator::shards::Shards;
use tercet_coordinator::{Change, Coordinator, RowId};
use tercet_runner::Failure;
use tercet_scripts::{Pool, Script};
use tokio::sync::{RwLock, Semaphore};

use super::compile;
use super::pace::Pace;
use crate::document::Document;

const PREFIX: &str = "script:";
/// The name of a stored document to which each SCRIPT FLUSH in a sharded cluster gives a new value, so that other
/// frontends notice the flush.
pub(crate) const FLUSH_MARK: &str = "flushed";
const SHA_DIGITS: usize = 40;
/// The maximum memory, in bytes, of the scripts that are being stored in the background. Each counts with its text
/// and the approximate size of its task.
const STORING_BYTES_MAX: usize = 64 * 1024 * 1024;
const TASK_BYTES: usize = 16 * 1024;
const FLUSH_PAGE_KEYS: usize = 1_000;
/// How long a script is stored that was only ever sent with EVAL. Some applications generate a new
/// text for every call, and those must not fill the disks.
const EVAL_LIFETIME_MS: i64 = 24 * 60 * 60 * 1_000;

/// A script that compiles and has been stored, or with several shards is about to be.
pub(crate) struct Stored {
    pub(crate) script: Script,
    pub(super) pace: Pace,
    is_permanent: AtomicBool,
    is_becoming_permanent: AtomicBool,
}

struct Cached(Arc<Stored>);

impl Footprint for Cached {
    fn footprint(&self) -> usize {
        size_of::<Stored>() + 2 * SHA_DIGITS + self.0.script.text.len()
    }
}

pub(crate) struct Scripts {
    coordinator: Coordinator,
    sandboxes: Arc<Pool>,
    cache: Mutex<Cache<String, Cached>>,
    /// A lock that a flush holds exclusively, so that the cache never gains a script that the flush deletes. It
    /// holds the value of the [`FLUSH_MARK`], once that was read.
    flushing: RwLock<Option<Bytes>>,
    storing: Arc<Semaphore>,
}

fn empty_cache(coordinator: &Coordinator) -> Cache<String, Cached> {
    Cache::new(coordinator.hub().memory().script_cache_bytes)
}

impl Scripts {
    pub(super) fn new(coordinator: Coordinator, sandboxes: Arc<Pool>) -> Self {
        Self {
            cache: Mutex::new(empty_cache(&coordinator)),
            coordinator,
            sandboxes,
            flushing: RwLock::new(None),
            storing: Arc::new(Semaphore::new(STORING_BYTES_MAX)),
        }
    }

    pub(crate) fn cached_len_and_bytes(&self) -> (usize, usize) {
        let cache = self.cache.lock();
        (cache.len(), cache.bytes())
    }

    /// Compiles and stores a script, unless that has been done.
    pub(crate) async fn add(
        self: &Arc<Self>,
        text: Bytes,
        is_permanent: bool,
    ) -> Result<Arc<Stored>, Failure> {
        let mut script = Script::new(text).map_err(CommandError::text)?;
        if let Some(stored) = self.cached(&script.sha).filter(|stored| !is_permanent || stored.is_permanent())
        {
            return Ok(stored);
        }
        // The text may be a slice of a connection's buffer.
        script.text = Bytes::copy_from_slice(&script.text);
        let script = compile(&self.sandboxes, |sandbox| sandbox.compile(&script).map(|()| script)).await?;
        if !is_permanent && self.coordinator.shards().is_some() {
            let stored = self.remember(script.clone(), false);
            if self.cached(&script.sha).is_some() {
                self.store_later(&stored, false);
                return Ok(stored);
            }
        }
        let _no_flush = self.flushing.read().await;
        self.store(&script, is_permanent).await?;
        Ok(self.remember(script, is_permanent))
    }

    /// Finds a script by its SHA-1, in upper or lower case. A client relies on it, so it becomes permanent.
    pub(crate) async fn find(&self, sha: &[u8]) -> Result<Option<Arc<Stored>>, Failure> {
        if sha.len() != SHA_DIGITS {
            return Ok(None);
        }
        let sha = String::from_utf8_lossy(sha).to_ascii_lowercase();
        if let Some(stored) = self.cached(&sha).filter(|stored| stored.is_permanent()) {
            return Ok(Some(stored));
        }
        let _no_flush = self.flushing.read().await;
        let stored = match self.cached(&sha) {
            Some(stored) => stored,
            None => {
                let Some(row) = self.coordinator.get(key(&sha)?).await? else { return Ok(None) };
                let script = Script::new(data_of(&row)).map_err(CommandError::text)?;
                self.remember(script, row.content.expires_at().is_none())
            }
        };
        if !stored.is_permanent() {
            self.store(&stored.script, true).await?;
            stored.is_permanent.store(true, Ordering::Relaxed);
        }
        Ok(Some(stored))
    }

    /// Finds a script by its SHA-1 like [`Self::find`], for a command that has entered its shard and must not hold
    /// up the shard's move. It makes the script permanent in the background, and gives up a read if a shard leaves.
    pub(super) async fn find_fetched(
        self: &Arc<Self>,
        sha: &[u8],
        shards: &Shards,
    ) -> Result<Option<Arc<Stored>>, Failure> {
        let Some(stored) = self.cached_as(sha) else {
            // The script does not exist, or is too large for the cache.
            let mut leaving: FuturesUnordered<_> =
                shards.map().own().map(|(_, shard)| shard.leaving.clone().cancelled_owned()).collect();
            return tokio::select! {
                found = Box::pin(self.find(sha)) => found,
                Some(()) = leaving.next() => Ok(None),
            };
        };
        if !stored.is_permanent() {
            self.store_later(&stored, true);
        }
        Ok(Some(stored))
    }

    /// Stores a script in the background, unless too many are waiting for that. If it fails, other frontends answer
    /// NOSCRIPT, as the nodes of a Redis Cluster do.
    fn store_later(self: &Arc<Self>, stored: &Arc<Stored>, is_permanent: bool) {
        let bytes = (stored.script.text.len() + TASK_BYTES).min(STORING_BYTES_MAX);
        let Ok(room) = self.storing.clone().try_acquire_many_owned(bytes as u32) else { return };
        if is_permanent && stored.is_becoming_permanent.swap(true, Ordering::Relaxed) {
            return;
        }
        let (this, stored) = (self.clone(), stored.clone());
        tokio::spawn(async move {
            let _held = (room, this.flushing.read().await);
            let is_flushed = this.cached(&stored.script.sha).is_none();
            let is_stored = !is_flushed && this.store(&stored.script, is_permanent).await.is_ok();
            if is_permanent {
                stored.is_permanent.fetch_or(is_stored, Ordering::Relaxed);
                stored.is_becoming_permanent.store(false, Ordering::Relaxed);
            }
        });
    }

    /// Empties the cache of scripts if a flush `is_certain`, or if the stored [`FLUSH_MARK`] has changed since it
    /// was last read.
    pub(crate) async fn refresh(&self, is_certain: bool) -> Result<(), Failure> {
        let mut known = self.flushing.write().await;
        let mark =
            Document::read(&self.coordinator, Database::SCRIPTS, FLUSH_MARK).await?.bytes.unwrap_or_default();
        if known.replace(mark.clone()).is_some_and(|known| known != mark) || is_certain {
            *self.cache.lock() = empty_cache(&self.coordinator);
        }
        Ok(())
    }

    /// Gives the [`FLUSH_MARK`] a new value, so that frontends that were not told of a flush notice it, and empties
    /// the cache.
    pub(crate) async fn mark_flush(&self) -> Result<(), Failure> {
        let mark = Document::read(&self.coordinator, Database::SCRIPTS, FLUSH_MARK).await?;
        // If another flush comes first, its mark serves both.
        mark.replace(&self.coordinator, rand::random::<u128>().to_string().into()).await?;
        self.refresh(true).await
    }

    /// Empties the cache, and deletes the scripts that this frontend's shards store.
    pub(crate) async fn flush(&self) -> Result<(), Failure> {
        let _alone = self.flushing.write().await;
        *self.cache.lock() = empty_cache(&self.coordinator);
        let filter = KeyFilter { database: Database::SCRIPTS, prefix: PREFIX.into(), data_type: None };
        let mut next = PartitionId::new(0).map(RowId::start_of);
        while let Some(from) = next {
            let page = self.coordinator.keys(from, FLUSH_PAGE_KEYS, filter.clone()).await?;
            let keys = page.keys.into_iter().map(|listed| listed.key);
            try_join_all(keys.map(|key| self.coordinator.set(key, Content::Tombstone))).await?;
            next = page.next;
        }
        Ok(())
    }

    /// Looks a script up in the cache by a SHA-1 as a client has sent it, which may be in upper case or malformed.
    pub(super) fn cached_as(&self, sha: &[u8]) -> Option<Arc<Stored>> {
        self.cached(&str::from_utf8(sha).ok().filter(|sha| sha.len() == SHA_DIGITS)?.to_ascii_lowercase())
    }

    fn cached(&self, sha: &String) -> Option<Arc<Stored>> {
        self.cache.lock().get(sha).map(|cached| cached.0.clone())
    }

    fn remember(&self, script: Script, is_permanent: bool) -> Arc<Stored> {
        let stored = Arc::new(Stored {
            script,
            pace: Pace::default(),
            is_permanent: is_permanent.into(),
            is_becoming_permanent: false.into(),
        });
        self.cache.lock().insert(stored.script.sha.clone(), Cached(stored.clone()));
        stored
    }

    async fn store(&self, script: &Script, is_permanent: bool) -> Result<(), Failure> {
        let text = script.text.clone();
        let stored = self.coordinator.update_outline(key(&script.sha)?, move |row, now| {
            if row.is_some_and(|row| row.content.expires_at().is_none()) {
                return (Change::Keep, ());
            }
            let expires_at = (!is_permanent).then_some(UnixMillis(now.0 + EVAL_LIFETIME_MS));
            (Change::Write(Content::string(text.clone(), expires_at)), ())
        });
        stored.await?;
        Ok(())
    }
}

impl Stored {
    fn is_permanent(&self) -> bool {
        self.is_permanent.load(Ordering::Relaxed)
    }
}

fn key(sha: &str) -> Result<Key, CommandError> {
    tercet_commands::key(Database::SCRIPTS, format!("{PREFIX}{sha}").into())
}
