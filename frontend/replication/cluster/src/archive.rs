//! Connects the shipper, which writes the spool and the archive, to the transaction log and the keys.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use tercet_archive::TrackId;
use tercet_archive::shipper::{self, Answer, Settings, Shipper, Source, Tenure};
use tercet_common::{Content, Database, Databases, Key, RowId};
use tercet_coordinator::api::{Found, OpError, ReadLevel, ReadOp};
use tercet_coordinator::locking::ask;
use tercet_core::transactions::record::Position;
use tercet_core::transactions::tap::{Awaited, Taken};
use tercet_home::{Claimant, Denial};
use tercet_monitoring::status::ArchiveStatus;
use tercet_ring::RingConfig;
use tercet_scheduler::{Scheduler, Step};

use crate::context::Context;
use crate::cores::Cores;
use crate::home::HomeKeeper;
use crate::scan::{self, Scans};
use crate::transactor::Transactor;
use crate::workers::Workers;

const PAGE_KEYS: usize = 2_000;
/// How long a frontend that stops waits for the archive. The rest is uploaded after the next start.
pub(super) const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a shard that moves to another frontend waits for its last upload to the archive. The wait is short, because
/// the shard's clients wait meanwhile.
pub(super) const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(500);

/// Starts and ends the shipper of one tenure.
///
/// Invariant: a tenure has at most one shipper. That refers back only weakly, because second sites may keep it longer.
pub(super) struct Archive {
    context: Arc<Context>,
    workers: Arc<Workers>,
    cores: Arc<Cores>,
    transactor: Arc<Transactor>,
    scans: Arc<Scans>,
    home: Arc<HomeKeeper>,
    /// Set when the tenure begins, whose configuration names the track.
    shipper: OnceLock<Arc<Shipper>>,
    /// The longest archive retention of any frontend. Nothing younger is deleted. See [`Source::longest_retention`].
    longest_retention: parking_lot::Mutex<Duration>,
}

impl Archive {
    pub(super) fn new(
        context: &Arc<Context>,
        workers: &Arc<Workers>,
        cores: &Arc<Cores>,
        transactor: &Arc<Transactor>,
        scans: &Arc<Scans>,
        home: &Arc<HomeKeeper>,
    ) -> Arc<Self> {
        shipper::export_metrics();
        if context.config.archive.is_some() {
            tercet_common::value::record_long_edits();
        }
        let (context, workers, cores) = (context.clone(), workers.clone(), cores.clone());
        let (transactor, scans, home) = (transactor.clone(), scans.clone(), home.clone());
        let (shipper, longest_retention) = (OnceLock::new(), Duration::MAX.into());
        Arc::new(Self { context, workers, cores, transactor, scans, home, shipper, longest_retention })
    }

    /// Tells the shipper, if there is one, that a checkpoint waits for the spool. See [`Shipper::hurry`].
    pub(super) fn hurry(&self, awaited: Awaited) {
        self.shipper.get().inspect(|shipper| shipper.hurry(awaited));
    }

    /// Returns the status of the archive, or `None` if no archive is configured.
    pub(super) fn status(&self) -> Option<ArchiveStatus> {
        let location = self.context.config.archive.as_ref()?;
        let idle = || ArchiveStatus { location: location.to_string(), ..ArchiveStatus::default() };
        Some(self.shipper.get().map_or_else(idle, |shipper| shipper.status()))
    }

    /// The shipper, if an archive is configured.
    fn shipper(&self) -> Option<Arc<Shipper>> {
        self.spool().filter(|_| self.context.config.archive.is_some())
    }

    /// The shipper, for second sites. It exists from the call of [`Self::run`] on.
    pub(super) fn spool(&self) -> Option<Arc<Shipper>> {
        self.shipper.get().cloned()
    }

    /// Sets [`Source::longest_retention`]. Until then the archive is not trimmed.
    pub(super) fn keep_for(&self, longest: Duration) {
        *self.longest_retention.lock() = longest;
    }

    /// `ring` is a configuration of this tenure. The future works for as long as it is polled, and also renews
    /// the claim of `snapshot-dir`.
    pub(super) fn run(self: &Arc<Self>, ring: &RingConfig) -> impl Future<Output = ()> + use<> {
        let shipper = self.shipper.get_or_init(|| {
            let tenure = ring.resharding.map_or_else(Tenure::default, |resharding| {
                let nth = ring.shards.partition_point(|shard| shard.partitions < self.context.partitions);
                Tenure {
                    track: TrackId { period: resharding.epoch.0, count: ring.shards.len(), nth },
                    begins_period: [ring.epoch, ring.shards[nth].since].contains(&resharding.epoch),
                }
            });
            let config = &self.context.config;
            let settings = Settings {
                location: config.archive.clone(),
                retention: config.archive_retention,
                backlog_bytes_max: config.archive_backlog_bytes as u64,
            };
            Arc::new(Shipper::new(settings, tenure, Arc::new(ShardSource(Arc::downgrade(self)))))
        });
        let (archive, shipper) = (self.clone(), shipper.clone());
        async move {
            archive.context.readiness.recovered().await;
            join(shipper.run(), archive.home.keep_snapshot_dir()).await;
        }
    }

    /// Waits up to `timeout` until the archive has all durable writes.
    pub(super) async fn catch_up(&self, timeout: Duration) {
        if let Some(shipper) = self.shipper().filter(|_| self.context.readiness.is_serving()) {
            let _ = tokio::time::timeout(timeout, shipper.catch_up()).await;
        }
    }

    /// Empties the spool of a closed log: see [`Shipper::close`]. `newest` returns the latest decided configuration.
    pub(super) async fn close(&self, newest: impl FnOnce() -> Option<Arc<RingConfig>>) -> Result<(), String> {
        let Some((shipper, ring)) = self.shipper().zip(self.workers.ring()) else { return Ok(()) };
        // The cores get a configuration a little later than the caller.
        let (applied, newest) = (ring.config.clone(), newest());
        let shard = applied.shards.iter().find(|shard| shard.partitions == self.context.partitions);
        let newest = newest.filter(|newest| shard.is_some_and(|shard| newest.holds(shard)));
        let closed = shipper.close(newest.unwrap_or(applied).epoch.0).await;
        closed.map_err(|error| format!("the archive cannot be written: {error}"))
    }
}

/// The shipper's way to the shard's log and keys.
struct ShardSource(Weak<Archive>);

impl ShardSource {
    fn archive(&self) -> Result<Arc<Archive>, OpError> {
        self.0.upgrade().ok_or(OpError::MOVING)
    }
}

fn content(found: Option<Found>) -> Option<Content> {
    found.map(|found| found.row.content.clone())
}

impl Source for ShardSource {
    fn want_tap(&self, is_wanted: bool) -> bool {
        if is_wanted {
            tercet_common::value::record_long_edits();
        }
        self.0.upgrade().is_some_and(|archive| archive.transactor.want_tap(is_wanted))
    }

    fn take(&self) -> Option<Taken> {
        self.0.upgrade()?.transactor.take_tapped()
    }

    fn longest_retention(&self) -> Duration {
        self.0.upgrade().map_or(Duration::MAX, |archive| *archive.longest_retention.lock())
    }

    fn held_bytes_max(&self) -> usize {
        self.0.upgrade().map_or(0, |archive| archive.context.config.memory.headroom.left() / 2)
    }

    fn are_disks_short(&self) -> bool {
        self.0.upgrade().is_some_and(|archive| archive.context.are_disks_short())
    }

    fn release(&self, upto: Position) {
        self.0.upgrade().inspect(|archive| archive.transactor.release_tapped(upto));
    }

    fn get(&self, key: Key) -> Answer<'_, Option<Content>> {
        Box::pin(async {
            self.archive()?.cores.run(key, |core, key, done| core.read_page(key, done)).await.map(content)
        })
    }

    fn get_anywhere(&self, key: Key) -> Answer<'_, Option<Content>> {
        Box::pin(async move {
            let archive = self.archive()?;
            archive.workers.read_agreed(key, archive.context.config.replica_timeout).await
        })
    }

    fn claimant(&self) -> BoxFuture<'_, Result<Option<Claimant>, Denial>> {
        Box::pin(async { self.0.upgrade().ok_or(Denial::Undecided)?.home.claimant().await })
    }

    fn put(&self, key: Key, content: Content) -> Answer<'_, ()> {
        Box::pin(async {
            self.archive()?.cores.run(key, |core, key, done| core.put_page(key, content, done)).await
        })
    }

    fn checkpoint(&self) -> Answer<'_, ()> {
        Box::pin(async { self.archive()?.transactor.applied().await })
    }

    fn scheduler(&self) -> Scheduler {
        self.0.upgrade().map_or_default(|archive| archive.context.hub.scheduler().clone())
    }

    fn list(&self, from: RowId, step: &Step) -> Answer<'_, (Vec<Key>, Option<RowId>)> {
        let limit = step.size(PAGE_KEYS);
        Box::pin(async move {
            let databases = Databases { first: Database::ZERO, last: Database::MEDIA_TYPES };
            let archive = self.archive()?;
            let page = scan::copies(&archive.scans, from, limit, databases, ReadLevel::Quorum).await?;
            Ok((page.rows.into_iter().map(|row| row.key).collect(), page.next))
        })
    }

    fn read(&self, key: Key, level: ReadLevel, whole: bool) -> Answer<'_, Option<Content>> {
        Box::pin(async move {
            let archive = self.archive()?;
            let replicas = archive.workers.group(key.partition()).ok_or(OpError::MOVING)?.everyone();
            let are_up = replicas.iter().all(|worker| archive.workers.is_available(*worker));
            let level = if are_up { level } else { ReadLevel::Quorum };
            ask(OpError::MOVING, |done| {
                archive.cores.read(ReadOp { key, level, whole, done: Box::new(done) })
            })
            .await
            .map(content)
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tercet_common::Incarnation;
    use tercet_config::Config;

    use super::*;
    use crate::cores::tests::{Stored, Unconnected, key};
    use crate::inspect::tests::membership;
    use crate::workers::tests::config;

    /// Nothing is written to `location`, because no test lets the shipper run.
    async fn archive(location: Option<&str>) -> (Unconnected, Arc<Archive>) {
        let settings = Config { archive: location.map(|it| it.parse().unwrap()), ..Config::new(Vec::new()) };
        let context =
            Context::new(Arc::new(settings), Incarnation(1), Default::default(), Default::default());
        let shard = Unconnected::with(Arc::new(context));
        shard.form();
        let Unconnected { context, workers, cores, .. } = &shard;
        let transactor = Transactor::new(context, cores);
        let scans = Scans::new(context, workers, cores, &transactor, &Arc::default(), Box::new(|| None));
        let home = HomeKeeper::new(context, &membership(context).await, workers, cores);
        let archive = Archive::new(context, workers, cores, &transactor, &scans, &home);
        (shard, archive)
    }

    #[tokio::test]
    async fn a_tenure_has_one_shipper_which_does_not_keep_it_alive() {
        let (_shard, archive) = archive(None).await;
        assert!(archive.spool().is_none());
        let [first, second] = [1, 2].map(|epoch| {
            drop(archive.run(&config(epoch, 0..3)));
            archive.spool().unwrap()
        });
        assert!(Arc::ptr_eq(&first, &second));
        let source = ShardSource(Arc::downgrade(&archive));
        drop(archive);
        assert_eq!(source.get(key()).now_or_never(), Some(Err(OpError::MOVING)));
    }

    #[tokio::test]
    async fn only_a_configured_archive_has_a_status_and_is_waited_for() {
        for location in [None, Some("/archive")] {
            let (shard, archive) = archive(location).await;
            let shown = || archive.status().map(|status| status.location);
            let would_wait = || archive.catch_up(LAST_UPLOAD_TIMEOUT).now_or_never().is_none();
            assert_eq!(shown().as_deref(), location);
            drop(archive.run(&config(1, 0..3)));
            assert_eq!(shown().as_deref(), location);
            assert!(!would_wait(), "a tenure that has not recovered uploads nothing");
            shard.context.readiness.open();
            assert_eq!(would_wait(), location.is_some());
            assert_eq!(archive.close(|| None).now_or_never(), location.is_none().then_some(Ok(())));
        }
    }

    #[tokio::test]
    async fn nothing_may_be_trimmed_before_the_retention_is_known_or_after_the_tenure() {
        let ((_shard, archive), hour) = (archive(None).await, Duration::from_hours(1));
        let source = ShardSource(Arc::downgrade(&archive));
        assert_eq!(source.longest_retention(), Duration::MAX);
        archive.keep_for(hour);
        assert_eq!(source.longest_retention(), hour);
        drop(archive);
        assert_eq!(source.longest_retention(), Duration::MAX);
    }

    #[tokio::test]
    async fn the_spool_can_be_written_and_read_while_clients_are_refused() {
        let ((shard, archive), stored) = (archive(None).await, &mut Stored::default());
        let (source, frame) = (ShardSource(Arc::downgrade(&archive)), Content::string("frame", None));
        shard.context.readiness.stop();
        assert_eq!(shard.serve(stored, source.put(key(), frame.clone())).await, Ok(()));
        assert_eq!(shard.serve(stored, source.get(key())).await, Ok(Some(frame)));
        assert_eq!(source.read(key(), ReadLevel::Quorum, true).await, Err(OpError::MOVING));
    }
}
