//! Scripts by their SHA-1: the keys `script:<sha>` of [`Database::SCRIPTS`], and a cache of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{OptionFuture, try_join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tercet_commands::CommandError;
use tercet_common::cache::{Cache, Footprint};
use tercet_common::{Content, Database, Key, KeyFilter, PartitionId, UnixMillis};
use tercet_coordinator::api::data_of;
use tercet_coordinator::document::Document;
use tercet_coordinator::pools::lock_in_time;
use tercet_coordinator::shards::Shards;
use tercet_coordinator::{Busy, Change, Coordinator, RowId};
use tercet_runner::Failure;
use tercet_scripts::{Pool, Script};
use tokio::sync::{RwLock, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::compile;
use super::pace::Pace;

const PREFIX: &str = "script:";
/// The name of a stored document to which each SCRIPT FLUSH in a sharded cluster gives a new value, so that other
/// frontends notice the flush.
pub const FLUSH_MARK: &str = "flushed";
const SHA_DIGITS: usize = 40;
/// The maximum memory, in bytes, of the scripts that are being stored in the background. Each counts with its text
/// and the approximate size of its task.
const STORING_BYTES_MAX: usize = 64 * 1024 * 1024;
const TASK_BYTES: usize = 16 * 1024;
const FLUSH_PAGE_KEYS: usize = 1_000;
/// How long a script is stored that was only ever sent with EVAL. Some applications generate a new
/// text for every call, and those must not fill the disks.
const EVAL_LIFETIME: Duration = Duration::from_hours(24);
/// How many scripts of EVAL a frontend stores in each [`EVAL_LIFETIME`]. Further ones run all the same, and stay only in
/// the cache, as in Redis.
const EVALS_MAX: usize = 100_000;
/// How many scripts a frontend makes permanent, from its start or the last flush on.
const PERMANENT_MAX: usize = 1_000_000;
const TOO_MANY: &str =
    "ERR too many scripts are loaded; SCRIPT FLUSH removes them, and EVAL needs no loading";

/// The task that stores an EVAL's script, if the reply has to wait for one.
pub type Storing = OptionFuture<JoinHandle<()>>;

/// A script that compiles, and has been stored or is about to be.
pub struct Stored {
    pub(crate) script: Script,
    pub(crate) pace: Pace,
    /// The value of [`Scripts::flushes`] when the script entered the cache.
    flushes: u64,
    /// Whether the next EVAL need not store the script.
    is_kept: AtomicBool,
    /// Whether the script has counted against [`EVALS_MAX`], so that a further attempt to store it does not.
    is_counted: AtomicBool,
    is_permanent: AtomicBool,
    is_becoming_permanent: AtomicBool,
}

struct Cached(Arc<Stored>);

impl Footprint for Cached {
    fn footprint(&self) -> usize {
        size_of::<Stored>() + 2 * SHA_DIGITS + self.0.script.text.len()
    }
}

pub struct Scripts {
    coordinator: Coordinator,
    sandboxes: Arc<Pool>,
    trial_sandboxes: Arc<Pool>,
    cache: Mutex<Cache<String, Cached>>,
    /// How often the cache was emptied. It changes only under the cache's lock.
    flushes: AtomicU64,
    /// A lock that a flush holds exclusively, so that the cache never gains a script that the flush deletes. It
    /// holds the value of the [`FLUSH_MARK`], once that was read.
    flushing: RwLock<Option<Bytes>>,
    storing: Arc<Semaphore>,
    /// When the present period of [`EVALS_MAX`] began, and how many scripts of EVAL were to be stored in it.
    evals: Mutex<(Instant, usize)>,
    /// The number of scripts that count against [`PERMANENT_MAX`].
    permanent: AtomicUsize,
}

fn empty_cache(coordinator: &Coordinator) -> Cache<String, Cached> {
    Cache::new(coordinator.hub().memory().script_cache_bytes)
}

impl Scripts {
    pub(crate) fn new(coordinator: Coordinator, sandboxes: Arc<Pool>, trial_sandboxes: Arc<Pool>) -> Self {
        Self {
            cache: Mutex::new(empty_cache(&coordinator)),
            coordinator,
            sandboxes,
            trial_sandboxes,
            flushes: 0.into(),
            flushing: RwLock::new(None),
            storing: Arc::new(Semaphore::new(STORING_BYTES_MAX)),
            evals: Mutex::new((Instant::now(), 0)),
            permanent: 0.into(),
        }
    }

    pub fn cached_len_and_bytes(&self) -> (usize, usize) {
        let cache = self.cache.lock();
        (cache.len(), cache.bytes())
    }

    /// Compiles a script and puts it into the cache, unless it is there. A permanent one is stored first. Any other must
    /// be passed to [`Self::keep`].
    pub async fn add(self: &Arc<Self>, text: Bytes, is_permanent: bool) -> Result<Arc<Stored>, Failure> {
        let mut script = Script::new(text).map_err(CommandError::text)?;
        if let Some(stored) = self.cached(&script.sha).filter(|stored| !is_permanent || stored.is_permanent())
        {
            return Ok(stored);
        }
        // The text may be a slice of a connection's buffer.
        script.text = Bytes::copy_from_slice(&script.text);
        // A short script compiles faster than it gets to another thread, and its trial run then finds it compiled.
        if is_permanent
            || !matches!(self.trial_sandboxes.lend(|sandbox| sandbox.compile(&script)), Ok(Ok(())))
        {
            script = compile(&self.sandboxes, |sandbox| sandbox.compile(&script).map(|()| script)).await?;
        }
        if !is_permanent {
            return Ok(self.remember(script, false, false));
        }
        let _no_flush = lock_in_time(self.flushing.read(), Busy::Definitions).await?;
        if self.is_full()
            && self
                .coordinator
                .get(key(&script.sha)?)
                .await?
                .is_none_or(|row| row.content.expires_at().is_some())
        {
            return Err(CommandError::fatal(TOO_MANY).into());
        }
        self.store(&script, true).await?;
        Ok(self.remember(script, true, true))
    }

    /// Begins to store the script of an EVAL, unless that has been done. The script runs meanwhile, so that a pipeline
    /// of new scripts shares its commits. If storing fails, the script still runs, and its next EVAL tries again.
    pub(crate) async fn keep(self: &Arc<Self>, stored: &Arc<Stored>) -> Storing {
        if stored.is_kept.load(Ordering::Relaxed) || !self.count_eval(stored) {
            return None.into();
        }
        // The script may belong to another shard, for which a command must not wait if the cache can serve instead.
        if self.coordinator.shards().is_some() && self.cached(&stored.script.sha).is_some() {
            stored.is_kept.store(true, Ordering::Relaxed);
            self.store_later(stored, false);
            return None.into();
        }
        let task = self.store_later(stored, false);
        if task.is_none() {
            Box::pin(self.store_cached(stored, false)).await;
        }
        task.into()
    }

    /// Counts a new script of EVAL, and returns whether it may be stored.
    fn count_eval(&self, stored: &Stored) -> bool {
        let (since, count) = &mut *self.evals.lock();
        if stored.is_counted.load(Ordering::Relaxed) {
            return true;
        }
        if since.elapsed() >= EVAL_LIFETIME {
            (*since, *count) = (Instant::now(), 0);
        }
        *count += 1;
        stored.is_counted.store(*count <= EVALS_MAX, Ordering::Relaxed);
        *count <= EVALS_MAX
    }

    /// Whether no further script may become permanent.
    fn is_full(&self) -> bool {
        self.permanent.load(Ordering::Relaxed) >= PERMANENT_MAX
    }

    /// Finds a script by its SHA-1, in upper or lower case. A client relies on it, so it becomes permanent if it may.
    pub async fn find(&self, sha: &[u8]) -> Result<Option<Arc<Stored>>, Failure> {
        self.look_up(sha, true).await
    }

    /// Finds a script like [`Self::find`], but writes nothing unless it `may_store` the script.
    pub(crate) async fn look_up(&self, sha: &[u8], may_store: bool) -> Result<Option<Arc<Stored>>, Failure> {
        if sha.len() != SHA_DIGITS {
            return Ok(None);
        }
        let sha = String::from_utf8_lossy(sha).to_ascii_lowercase();
        if let Some(stored) = self.cached(&sha).filter(|stored| stored.is_permanent()) {
            return Ok(Some(stored));
        }
        let _no_flush = lock_in_time(self.flushing.read(), Busy::Definitions).await?;
        let stored = match self.cached(&sha) {
            Some(stored) => stored,
            None => {
                let Some(row) = self.coordinator.get(key(&sha)?).await? else { return Ok(None) };
                let script = Script::new(data_of(&row)).map_err(CommandError::text)?;
                self.remember(script, true, row.content.expires_at().is_none())
            }
        };
        if may_store && !stored.is_permanent() && !self.is_full() {
            self.store(&stored.script, true).await?;
            stored.is_permanent.store(true, Ordering::Relaxed);
        }
        Ok(Some(stored))
    }

    /// Finds a script by its SHA-1 like [`Self::find`], for a command that has entered its shard and must not hold
    /// up the shard's move. It makes the script permanent in the background, and gives up a read if a shard leaves.
    pub(crate) async fn find_fetched(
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
        if !stored.is_permanent()
            && !self.is_full()
            && !stored.is_becoming_permanent.swap(true, Ordering::Relaxed)
            && self.store_later(&stored, true).is_none()
        {
            stored.is_becoming_permanent.store(false, Ordering::Relaxed);
        }
        Ok(Some(stored))
    }

    /// Stores a script in a task of its own, unless too many are waiting for that. If it fails, other frontends answer
    /// NOSCRIPT, as the nodes of a Redis Cluster do.
    fn store_later(self: &Arc<Self>, stored: &Arc<Stored>, is_permanent: bool) -> Option<JoinHandle<()>> {
        let bytes = (stored.script.text.len() + TASK_BYTES).min(STORING_BYTES_MAX);
        let room = self.storing.clone().try_acquire_many_owned(bytes as u32).ok()?;
        let (this, stored) = (self.clone(), stored.clone());
        Some(tokio::spawn(async move {
            let _room = room;
            this.store_cached(&stored, is_permanent).await;
        }))
    }

    /// Stores a script that has been in the cache, unless a flush has come since, and notes the success in it.
    async fn store_cached(&self, stored: &Stored, is_permanent: bool) {
        let no_flush = lock_in_time(self.flushing.read(), Busy::Definitions).await;
        let is_flushed = no_flush.is_err() || stored.flushes != self.flushes.load(Ordering::Relaxed);
        let is_stored = !is_flushed && self.store(&stored.script, is_permanent).await.is_ok();
        stored.is_kept.fetch_or(is_stored, Ordering::Relaxed);
        if is_permanent {
            stored.is_permanent.fetch_or(is_stored, Ordering::Relaxed);
            stored.is_becoming_permanent.store(false, Ordering::Relaxed);
        }
    }

    /// Empties the cache of scripts if a flush `is_certain`, or if the stored [`FLUSH_MARK`] has changed since it
    /// was last read.
    pub async fn refresh(&self, is_certain: bool) -> Result<(), Failure> {
        let mut known = lock_in_time(self.flushing.write(), Busy::Definitions).await?;
        let mark =
            Document::read(&self.coordinator, Database::SCRIPTS, FLUSH_MARK).await?.bytes.unwrap_or_default();
        if known.replace(mark.clone()).is_some_and(|known| known != mark) || is_certain {
            self.forget_all();
        }
        Ok(())
    }

    /// Gives the [`FLUSH_MARK`] a new value, so that frontends that were not told of a flush notice it, and empties
    /// the cache.
    pub async fn mark_flush(&self) -> Result<(), Failure> {
        let mark = Document::read(&self.coordinator, Database::SCRIPTS, FLUSH_MARK).await?;
        // If another flush comes first, its mark serves both.
        mark.replace(&self.coordinator, rand::random::<u128>().to_string().into()).await?;
        self.refresh(true).await
    }

    /// Empties the cache, and deletes the scripts that this frontend's shards store.
    pub async fn flush(&self) -> Result<(), Failure> {
        let _alone = lock_in_time(self.flushing.write(), Busy::Definitions).await?;
        self.forget_all();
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
    pub(crate) fn cached_as(&self, sha: &[u8]) -> Option<Arc<Stored>> {
        self.cached(&str::from_utf8(sha).ok().filter(|sha| sha.len() == SHA_DIGITS)?.to_ascii_lowercase())
    }

    fn cached(&self, sha: &String) -> Option<Arc<Stored>> {
        self.cache.lock().get(sha).map(|cached| cached.0.clone())
    }

    fn forget_all(&self) {
        let mut cache = self.cache.lock();
        *cache = empty_cache(&self.coordinator);
        self.flushes.fetch_add(1, Ordering::Relaxed);
        self.permanent.store(0, Ordering::Relaxed);
        self.evals.lock().1 = 0;
    }

    fn remember(&self, script: Script, is_kept: bool, is_permanent: bool) -> Arc<Stored> {
        let mut cache = self.cache.lock();
        let stored = Arc::new(Stored {
            script,
            pace: Pace::default(),
            flushes: self.flushes.load(Ordering::Relaxed),
            is_kept: is_kept.into(),
            is_permanent: is_permanent.into(),
            is_counted: false.into(),
            is_becoming_permanent: false.into(),
        });
        cache.insert(stored.script.sha.clone(), Cached(stored.clone()));
        stored
    }

    async fn store(&self, script: &Script, is_permanent: bool) -> Result<(), Failure> {
        let text = script.text.clone();
        let stored = self.coordinator.update_outline(key(&script.sha)?, move |row, now| {
            if row.is_some_and(|row| row.content.expires_at().is_none()) {
                return (Change::Keep, false);
            }
            let expires_at = (!is_permanent).then_some(UnixMillis(now.0 + EVAL_LIFETIME.as_millis() as i64));
            (Change::Write(Content::string(text.clone(), expires_at)), is_permanent)
        });
        let (_, has_become_permanent) = stored.await?;
        self.permanent.fetch_add(has_become_permanent.into(), Ordering::Relaxed);
        Ok(())
    }
}

impl Stored {
    pub fn sha(&self) -> &str {
        &self.script.sha
    }

    fn is_permanent(&self) -> bool {
        self.is_permanent.load(Ordering::Relaxed)
    }
}

fn key(sha: &str) -> Result<Key, CommandError> {
    tercet_commands::key(Database::SCRIPTS, format!("{PREFIX}{sha}").into())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn new_scripts() -> Arc<Scripts> {
        let sandboxes = Arc::new(Pool::new(tercet_scripts::Limits::TRIAL));
        let coordinator = Coordinator::new(tercet_coordinator::memory::MemoryEngine::new());
        Arc::new(Scripts::new(coordinator, sandboxes.clone(), sandboxes))
    }

    /// Sends a script as EVAL does, and returns its SHA-1 and whether the workers have it then.
    async fn eval(scripts: &Arc<Scripts>, text: &'static str) -> (String, bool) {
        let stored = scripts.add(text.into(), false).await.unwrap();
        scripts.keep(&stored).await.await;
        let row = scripts.coordinator.get(key(&stored.script.sha).unwrap()).await.unwrap();
        (stored.script.sha.clone(), row.is_some())
    }

    #[tokio::test(start_paused = true)]
    async fn scripts_of_eval_beyond_the_limit_of_a_day_are_only_cached() {
        let scripts = new_scripts();
        scripts.evals.lock().1 = EVALS_MAX - 1;
        assert!(eval(&scripts, "return 1").await.1);
        let (sha, is_stored) = eval(&scripts, "return 2").await;
        assert!(!is_stored && scripts.find(sha.as_bytes()).await.unwrap().is_some());
        assert!(!eval(&scripts, "return 3").await.1);
        tokio::time::advance(EVAL_LIFETIME).await;
        assert!(eval(&scripts, "return 3").await.1);
    }

    #[tokio::test]
    async fn a_script_of_eval_counts_once_however_often_it_comes_before_it_is_stored() {
        let scripts = new_scripts();
        let stored = scripts.add("return 1".into(), false).await.unwrap();
        let _no_storing = scripts.flushing.write().await;
        let _tasks = [scripts.keep(&stored).await, scripts.keep(&stored).await];
        assert_eq!(scripts.evals.lock().1, 1);
    }

    #[tokio::test]
    async fn only_the_loading_of_a_new_script_is_refused_beyond_the_limit_and_until_a_flush() {
        let scripts = new_scripts();
        let load = async |text: &'static str| scripts.add(text.into(), true).await.map(drop);
        scripts.permanent.store(PERMANENT_MAX - 1, Ordering::Relaxed);
        assert_eq!(load("return 1").await, Ok(()));
        assert_eq!(load("return 2").await, Err(CommandError::fatal(TOO_MANY).into()));
        *scripts.cache.lock() = empty_cache(&scripts.coordinator);
        assert_eq!(load("return 1").await, Ok(()));
        let (sha, _) = eval(&scripts, "return 3").await;
        assert!(!scripts.find(sha.as_bytes()).await.unwrap().unwrap().is_permanent());
        scripts.flush().await.unwrap();
        assert_eq!(load("return 2").await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn commands_are_refused_behind_a_flush_that_does_not_end() {
        let scripts = new_scripts();
        let _endless = scripts.flushing.write().await;
        for refused in [
            scripts.find(&[b'0'; SHA_DIGITS]).await.map(drop),
            scripts.flush().await,
            scripts.refresh(false).await,
        ] {
            assert_matches!(refused, Err(Failure::Op(tercet_coordinator::OpError::Busy(Busy::Definitions))));
        }
    }
}
