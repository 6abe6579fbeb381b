//! Writes one shard's spool and its track, on that shard's active frontend. Five loops share the work:
//!
//! ```text
//! spool     the log's batches ─▶ frames in hidden keys, whole or thin
//! release   lets the log be trimmed once its thin frames are read, or else stores them whole
//! tidy      stores how far second sites have read; deletes the frames that all readers have passed
//! upload    those frames ─▶ log objects, and the head
//! upkeep    new bases; deleting what is past the retention
//! ```
//!
//! Checkpoints depend only on the first two loops. The last two run only if there is an archive. All state that a
//! successor needs is on the workers, which refuse a deposed frontend.

mod base;
mod claim;
mod gauges;
mod held;
mod pieces;
mod readers;
mod reading;
mod sites;
mod spool;
mod upkeep;
mod upload;

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all, join3};
use tercet_common::{Content, Key, RowId, UnixMillis};
use tercet_core::op::{OpError, ReadLevel};
use tercet_core::transactions::names::Names;
use tercet_core::transactions::record::Position;
use tercet_core::transactions::tap::Taken;
use tercet_home::{Claimant, Denial, Refusal};
use tercet_monitoring::status::ArchiveStatus;
use tercet_retry::backoff::BackoffPolicy;
use tercet_scheduler::{Scheduler, Step};
use tokio::sync::{Mutex, Notify, OnceCell, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub use self::gauges::export_metrics;
use self::held::HeldFrames;
use self::readers::Readers;
pub use self::readers::{Cursor, Fingerprint, Mark, ReaderStatus};
pub use self::reading::{Change, SpoolReader, Unreadable};
pub use self::sites::{OpenSpool, SpoolEnd};
use self::spool::Index;
use crate::objects::TrackId;
use crate::store::{Location, Store};

const UPLOAD_INTERVAL: Duration = Duration::from_secs(2);
const TIDY_INTERVAL: Duration = Duration::from_secs(2);
const UPKEEP_INTERVAL_MAX: Duration = Duration::from_hours(1);
const UPKEEP_RETRIES: BackoffPolicy = BackoffPolicy::new(UPLOAD_INTERVAL, Duration::from_mins(1), 0.0);
const GAUGES_INTERVAL: Duration = Duration::from_secs(1);
/// The time by which the archive may lag behind the cluster. The status reports a longer lag as a problem,
/// even if no upload has failed.
const LAG_MAX: Duration = Duration::from_secs(30);

pub type Answer<'a, T> = BoxFuture<'a, Result<T, OpError>>;

/// The shipper's access to its shard: the transaction log, the spool's hidden keys, and the clients' keys.
/// Databases are numbered as the workers store them.
pub trait Source: Send + Sync {
    /// Asks for the *tap*, which copies the transaction log's batches for the spool, to be opened or closed.
    /// Returns whether it is open. See `Transactions::want_tap`.
    fn want_tap(&self, is_wanted: bool) -> bool;

    /// Returns the batches of the transaction log that have become durable since the last call, or `None` if
    /// the log is not ready to be read. See `Transactions::take_tapped`.
    fn take(&self) -> Option<Taken>;

    /// Allows the transaction log to be trimmed up to the batch `upto`, because the spool no longer needs it.
    /// See `Transactions::release_tapped`.
    fn release(&self, upto: Position);

    /// Returns the longest retention period that any frontend is configured with. No younger history is
    /// deleted from the archive, whatever [`Settings::retention`] says.
    fn longest_retention(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the scheduler that paces base backups. The default one has no clients to yield to.
    fn scheduler(&self) -> Scheduler {
        Scheduler::default()
    }

    /// Returns how many bytes of frames may be held in memory while the workers have only their thin forms. It is 0
    /// unless each frontend that may succeed this one can fill thin frames.
    fn held_bytes_max(&self) -> usize;

    /// Whether the workers' disks are so full that the data must not grow.
    fn are_disks_short(&self) -> bool;

    /// Reads a key of the spool or the holder of a logged value, however busy clients keep the frontend. Success
    /// proves that the frontend was still active.
    fn get(&self, key: Key) -> Answer<'_, Option<Content>>;

    /// Reads a key of any shard's spool from its replicas, because that shard may be closed and wait for this
    /// one. Fails unless a quorum has the same version.
    fn get_anywhere(&self, key: Key) -> Answer<'_, Option<Content>>;

    /// Returns the store as it may claim the archive, or `None` if it keeps no record of its home.
    fn claimant(&self) -> BoxFuture<'_, Result<Option<Claimant>, Denial>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Writes one of the spool's hidden keys to the workers. A tombstone deletes the key.
    fn put(&self, key: Key, content: Content) -> Answer<'_, ()>;

    /// Waits for a checkpoint of the transaction log, after which every durable change is stored at the
    /// replicas of its own key.
    fn checkpoint(&self) -> Answer<'_, ()>;

    /// Lists as many of the shard's keys as suit `step`, from position `from` on, including keys that only one replica
    /// has a value for. Also returns the start of the next page, or `None` after the last.
    fn list(&self, from: RowId, step: &Step) -> Answer<'_, (Vec<Key>, Option<RowId>)>;

    /// Reads the live version of a key, or `None` if the key does not exist. Unless `whole` is set, a large
    /// value may come without its bytes. While a replica is away, every `level` reads from a quorum.
    fn read(&self, key: Key, level: ReadLevel, whole: bool) -> Answer<'_, Option<Content>>;
}

#[derive(Clone, Debug)]
pub struct Settings {
    /// The directory or bucket of the archive, or `None` if there is no archive. The spool is then written
    /// only while second sites read it.
    pub location: Option<Location>,
    pub retention: Duration,
    /// The most bytes of frames by which the archive or a second site may fall behind. Beyond that, the
    /// archive gets a gap, or the site is dropped.
    pub backlog_bytes_max: u64,
}

/// Describes the tenure that a shipper serves, which is one frontend's time as the active one of a shard.
#[derive(Clone, Copy, Default)]
pub struct Tenure {
    pub track: TrackId,
    /// Whether the resharding itself gave the shard to this frontend, so that its transaction log began
    /// empty.
    pub begins_period: bool,
}

/// The progress and the errors that the shipper's loops publish, for its status and for callers that wait.
#[derive(Default)]
struct Observed {
    /// The time up to which all changes are in the archive. `None` until the spool's index has been read.
    uploaded_until: Option<UnixMillis>,
    /// The time up to which the shard is known to have had no change since `uploaded_until`. It is set when
    /// an idle shard skips an upload.
    quiet_until: Option<UnixMillis>,
    backlog_bytes: u64,
    has_base: bool,
    /// Whether the archive has lost its base backup or a part of its log, and that gap has been counted in
    /// the metric already.
    has_counted_loss: bool,
    /// Whether new writes miss the archive, because the run has ended and its backlog is not uploaded yet.
    is_dropping: bool,
    /// The ring configuration that the uploaded head names as the one in which the log was closed. Once it is
    /// set, every change that was spooled before [`Shipper::close`] is in the archive.
    closed_in: Option<u64>,
    /// The weight of log objects, in bytes, that may still be uploaded before a new base backup is due.
    /// `None` if one is due, or the upkeep has not run yet.
    base_due_in: Option<u64>,
    /// Whether an upload of this shipper has found the archive to be its store's.
    was_permitted: bool,
    /// When this shipper last renewed the archive's claim.
    claimed_at: Option<UnixMillis>,
    /// The reason why the last upload was not permitted, if it was not.
    denial: Option<Denial>,
    /// The number of uploads that were not permitted.
    denials: u64,
    upload_error: Option<String>,
    upkeep_error: Option<String>,
}

/// Copies one shard's writes from the transaction log to the spool, and from there to the archive and to
/// second sites. A shipper serves one tenure of one frontend, and works while [`Self::run`] is polled.
#[derive(derive_new::new)]
pub struct Shipper {
    settings: Settings,
    tenure: Tenure,
    #[new(value = "tenure.track.names()")]
    names: Names,
    source: Arc<dyn Source>,
    /// The store of the whole archive, not only of this shard's track. It is opened at its first use.
    #[new(default)]
    pub(crate) store: OnceCell<Store>,
    #[new(default)]
    cluster_id: OnceCell<u64>,
    /// The time at which this tenure first found the archive without a claim, or that of the head if it was later.
    #[new(default)]
    first_unclaimed_head: OnceLock<UnixMillis>,
    /// The highest ring configuration that has been passed to [`Self::close`], or `None` before the first
    /// call.
    #[new(default)]
    closing_in: parking_lot::Mutex<Option<u64>>,
    /// The spool's index, loaded at its first use. Only the holder of this lock may take batches from the log
    /// or store the index.
    #[new(default)]
    index: OnceCell<Mutex<Index>>,
    /// The second sites that read the spool, loaded at their first use. Only the holder of the lock on
    /// `index` may store them.
    #[new(default)]
    readers: OnceCell<parking_lot::Mutex<Readers>>,
    #[new(default)]
    held: parking_lot::Mutex<HeldFrames>,
    /// Counts the calls of [`Self::refresh`].
    #[new(default)]
    refreshes: AtomicU64,
    /// The result of the spool loop's last round: the number of calls of [`Self::refresh`] that preceded the
    /// round, and the spool's end after it.
    #[new(default)]
    refreshed: watch::Sender<(u64, SpoolEnd)>,
    #[new(default)]
    observed: watch::Sender<Observed>,
    #[new(default)]
    spool_due: Notify,
    #[new(default)]
    release_due: Notify,
    #[new(default)]
    upload_due: Notify,
    #[new(default)]
    upkeep_due: Notify,
}

impl Shipper {
    /// Runs the shipper's loops for as long as the returned future is polled; it never completes. This
    /// frontend must have taken over the transaction log.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        let spool = async {
            loop {
                self.spool_due.notified().await;
                let asked = self.refreshes.load(Ordering::SeqCst);
                let end =
                    if self.adjust_tap().await { self.spool_for_sites().await } else { SpoolEnd::default() };
                self.refreshed.send_replace((asked, end));
            }
        };
        let release = async {
            loop {
                self.release_due.notified().await;
                self.release_awaited().await;
            }
        };
        let tidy = async {
            // The tap may be open only because the predecessor's was.
            self.spool_due.notify_one();
            loop {
                sleep(TIDY_INTERVAL).await;
                if self.readers().await.lock().needs_tidying() {
                    self.spool_due.notify_one();
                    self.trim().await;
                }
            }
        };
        if self.settings.location.is_none() {
            return join3(spool, release, tidy).map(drop).boxed();
        }
        let upload = async {
            let mut is_due = true;
            loop {
                let next = Instant::now() + UPLOAD_INTERVAL;
                let upload = if is_due { self.upload().boxed() } else { self.upload_unless_quiet().boxed() };
                let upload = upload.inspect(|outcome| self.note_denial(outcome)).boxed();
                let has_failed = !self.attempt(upload, |observed| &mut observed.upload_error).await;
                is_due = timeout_at(next, self.upload_due.notified()).await.is_ok() || has_failed;
            }
        };
        let upkeep = async {
            let mut retries = UPKEEP_RETRIES.start(0);
            loop {
                if self.attempt(self.upkeep().boxed(), |observed| &mut observed.upkeep_error).await {
                    retries.reset();
                    let interval = UPKEEP_INTERVAL_MAX.min(self.settings.retention / 4);
                    let _ = timeout(interval, self.upkeep_due.notified()).await;
                } else {
                    let _ = timeout(retries.next_wait(), self.upkeep_due.notified()).await;
                }
            }
        };
        let gauges = gauges::keep_showing(|| self.status());
        join_all([
            spool.boxed(),
            release.boxed(),
            tidy.boxed(),
            upload.boxed(),
            upkeep.boxed(),
            gauges.boxed(),
        ])
        .map(drop)
        .boxed()
    }

    /// Waits until the archive has all writes that were acknowledged so far, or an upload has failed or was denied.
    pub async fn catch_up(&self) {
        let now = UnixMillis::now();
        let denials = self.observed.borrow().denials;
        // A moment has only the changes of earlier milliseconds.
        sleep(Duration::from_millis(2)).await;
        self.upload_due.notify_one();
        let is_over = |seen: &Observed| {
            let has_failed = seen.upload_error.is_some() || seen.denials > denials;
            seen.uploaded_until > Some(now) || seen.closed_in.is_some() || has_failed
        };
        let _ = self.observed.subscribe().wait_for(is_over).await;
    }

    /// Ends the track for a resharding, and waits until the archive has all of it, or an upload has failed.
    /// The transaction log must be closed, and `configuration` is the number of a ring configuration that
    /// holds this tenure. Call it again for each later configuration: the next period continues only from
    /// heads that name the configuration just before the resharding.
    pub async fn close(&self, configuration: u64) -> Result<(), String> {
        // The loops do the work, because the caller may give up at any point.
        let configuration = Some(configuration);
        {
            let mut closing_in = self.closing_in.lock();
            *closing_in = configuration.max(*closing_in);
        }
        self.upload_due.notify_one();
        let is_over = |seen: &Observed| seen.closed_in >= configuration || seen.upload_error.is_some();
        let _ = self.observed.subscribe().wait_for(is_over).await;
        let seen = self.observed.borrow();
        seen.upload_error.clone().filter(|_| seen.closed_in < configuration).map_or(Ok(()), Err)
    }

    pub fn status(&self) -> ArchiveStatus {
        let seen = self.observed.borrow();
        let until = seen.quiet_until.max(seen.uploaded_until);
        let lag_ms = until.map_or(0, |until| (UnixMillis::now().0 - until.0).max(0) as u64);
        let problems = [
            seen.is_dropping.then_some("new writes are not archived until the backlog is uploaded"),
            seen.upload_error.as_deref().or(seen.upkeep_error.as_deref()),
        ];
        let problem =
            problems.into_iter().flatten().map(str::to_owned).reduce(|all, next| format!("{all}; {next}"));
        let is_late = Duration::from_millis(lag_ms) > LAG_MAX;
        ArchiveStatus {
            location: self.settings.location.as_ref().map_or_default(Location::to_string),
            lag_ms,
            backlog_bytes: seen.backlog_bytes,
            has_base: seen.has_base,
            problem: problem.or_else(|| is_late.then(|| "uploads are behind".to_owned())),
        }
    }

    /// Returns the refusal of the archive, if the last upload has met one.
    pub fn refusal(&self) -> Option<Refusal> {
        if let Some(Denial::Refused(refusal)) = self.observed.borrow().denial { Some(refusal) } else { None }
    }

    fn note_denial(&self, upload: &anyhow::Result<()>) {
        let denial = upload.as_ref().err().and_then(|error| error.downcast_ref().copied());
        self.observed.send_modify(|observed| {
            if observed.denial.is_some() && upload.is_ok() {
                self.upkeep_due.notify_one();
            }
            observed.denial = denial;
            observed.denials += u64::from(denial.is_some());
        });
    }

    /// Runs one round of uploading or upkeep, records or clears its error in the field that `slot` selects,
    /// and returns whether it succeeded. A panic counts as an error: not even a panic in the store's client
    /// may end the spool's loop, which clients depend on.
    async fn attempt(
        &self,
        work: BoxFuture<'_, anyhow::Result<()>>,
        slot: fn(&mut Observed) -> &mut Option<String>,
    ) -> bool {
        let outcome = AssertUnwindSafe(work).catch_unwind().await;
        let outcome = outcome.unwrap_or_else(|_| Err(anyhow!("a panic, which the frontend's log shows")));
        // Each restart of the databases brings a short wait, which is no problem unless the archive falls behind.
        let error = outcome.as_ref().err().filter(|error| error.downcast_ref() != Some(&Denial::Undecided));
        let error = error.map(|error| format!("{error:#}"));
        self.observed.send_modify(|observed| {
            match (slot(observed).is_some(), &error) {
                (false, Some(error)) => {
                    tracing::warn!(error, "the archive cannot be written; will try again")
                }
                (true, None) => {
                    tracing::info!("the archive can be written again");
                    self.upkeep_due.notify_one();
                }
                _ => {}
            }
            *slot(observed) = error;
        });
        outcome.is_ok()
    }

    async fn store(&self) -> anyhow::Result<&Store> {
        let location = self.settings.location.clone().context("there is no archive")?;
        let create = || async { tercet_os::thread::spawn_blocking(move || Store::create(&location)).await? };
        self.store.get_or_try_init(create).await
    }
}
