//! Connects the shipper, which writes the spool and the archive, to the transaction log and the keys.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tercet_archive::TrackId;
use tercet_archive::shipper::{self, Answer, Settings, Shipper, Source, Tenure};
use tercet_common::message::KNOWS_THIN_FRAMES;
use tercet_common::{Content, Database, Databases, Key, ReplicaReply, ReplicaRequest, RowId};
use tercet_config::Config;
use tercet_coordinator::api::{Found, Op, OpError, ReadLevel, ReadOp};
use tercet_coordinator::locking::ask;
use tercet_core::transactions::record::Position;
use tercet_core::transactions::tap::{Awaited, Taken};
use tercet_monitoring::status::ArchiveStatus;
use tercet_ring::RingConfig;
use tercet_scheduler::{Scheduler, Step};

use super::{Cluster, scan};

const PAGE_KEYS: usize = 2_000;
/// How long a frontend that stops waits for the archive. The rest is uploaded after the next start.
const LAST_UPLOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a shard that moves to another frontend waits for its last upload to the archive. The wait is short, because
/// the shard's clients wait meanwhile.
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Archive {
    settings: Settings,
    /// Set when the tenure begins, whose configuration names the track.
    shipper: OnceLock<Arc<Shipper>>,
    /// The longest archive retention of any frontend. Nothing younger is deleted. See [`Source::longest_retention`].
    longest_retention: parking_lot::Mutex<Duration>,
}

impl Archive {
    pub(super) fn new(config: &Config) -> Self {
        shipper::export_metrics();
        let settings = Settings {
            location: config.archive.clone(),
            retention: config.archive_retention,
            backlog_bytes_max: config.archive_backlog_bytes as u64,
        };
        if settings.location.is_some() {
            tercet_common::value::record_long_edits();
        }
        Self { settings, shipper: OnceLock::new(), longest_retention: Duration::MAX.into() }
    }

    /// Tells the shipper, if there is one, that a checkpoint waits for the spool. See [`Shipper::hurry`].
    pub(super) fn hurry(&self, awaited: Awaited) {
        self.shipper.get().inspect(|shipper| shipper.hurry(awaited));
    }

    /// Returns the status of the archive, or `None` if no archive is configured.
    pub(super) fn status(&self) -> Option<ArchiveStatus> {
        let location = self.settings.location.as_ref()?;
        let idle = || ArchiveStatus { location: location.to_string(), ..ArchiveStatus::default() };
        Some(self.shipper.get().map_or_else(idle, |shipper| shipper.status()))
    }
}

impl Cluster {
    /// The shipper, if an archive is configured.
    fn shipper(&self) -> Option<Arc<Shipper>> {
        self.spool().filter(|_| self.config.archive.is_some())
    }

    /// The shipper, for second sites. It exists from the call of [`Self::run_archive`] on.
    pub fn spool(&self) -> Option<Arc<Shipper>> {
        self.archive.shipper.get().cloned()
    }

    /// Sets [`Source::longest_retention`]. Until then the archive is not trimmed.
    pub fn keep_archive_for(&self, longest: Duration) {
        *self.archive.longest_retention.lock() = longest;
    }

    /// `ring` is a configuration of this tenure. The future works for as long as it is polled.
    pub fn run_archive(self: Arc<Self>, ring: &RingConfig) -> impl Future<Output = ()> + use<> {
        let shipper = self.archive.shipper.get_or_init(|| {
            let tenure = ring.resharding.map_or_else(Tenure::default, |resharding| {
                let nth = ring.shards.partition_point(|shard| shard.partitions < self.partitions);
                Tenure {
                    track: TrackId { period: resharding.epoch.0, count: ring.shards.len(), nth },
                    begins_period: [ring.epoch, ring.shards[nth].since].contains(&resharding.epoch),
                }
            });
            let source = Arc::new(ClusterSource { cluster: Arc::downgrade(&self) });
            Arc::new(Shipper::new(self.archive.settings.clone(), tenure, source))
        });
        let shipper = shipper.clone();
        async move {
            self.recovered().await;
            shipper.run().await;
        }
    }

    pub async fn finish_archive(&self) {
        if let Some(shipper) = self.shipper().filter(|_| self.is_recovered()) {
            let _ = tokio::time::timeout(LAST_UPLOAD_TIMEOUT, shipper.catch_up()).await;
        }
    }

    /// The successor uploads what is left, but it may be stopping too.
    pub async fn hand_archive_over(&self) {
        let _ = tokio::time::timeout(HAND_OVER_TIMEOUT, self.finish_archive()).await;
    }

    /// Empties the spool of a closed log, which nobody would read after a resharding. Call it again if another
    /// configuration comes before the resharding: see [`Shipper::close`].
    pub async fn close_archive(&self) -> Result<(), String> {
        let Some((shipper, formed)) = self.shipper().zip(self.formed()) else { return Ok(()) };
        // The cores get a configuration a little later than the caller.
        let (applied, newest) = (formed.ring().config.clone(), self.membership.ring().borrow().clone());
        let shard = applied.shards.iter().find(|shard| shard.partitions == self.partitions);
        let newest = newest.filter(|newest| shard.is_some_and(|shard| newest.holds(shard)));
        let closed = shipper.close(newest.unwrap_or(applied).epoch.0).await;
        closed.map_err(|error| format!("the archive cannot be written: {error}"))
    }
}

struct ClusterSource {
    cluster: Weak<Cluster>,
}

impl ClusterSource {
    fn cluster(&self) -> Result<Arc<Cluster>, OpError> {
        self.cluster.upgrade().ok_or(OpError::MOVING)
    }
}

fn content(found: Option<Found>) -> Option<Content> {
    found.map(|found| found.row.content.clone())
}

impl Source for ClusterSource {
    fn want_tap(&self, is_wanted: bool) -> bool {
        if is_wanted {
            tercet_common::value::record_long_edits();
        }
        self.cluster.upgrade().is_some_and(|cluster| cluster.want_tap(is_wanted))
    }

    fn take(&self) -> Option<Taken> {
        self.cluster.upgrade()?.take_tapped()
    }

    fn longest_retention(&self) -> Duration {
        self.cluster.upgrade().map_or(Duration::MAX, |cluster| *cluster.archive.longest_retention.lock())
    }

    fn held_bytes_max(&self) -> usize {
        let cluster = self.cluster.upgrade().filter(|cluster| cluster.all_workers_know(KNOWS_THIN_FRAMES));
        cluster.map_or(0, |cluster| cluster.config.memory.headroom.left() / 2)
    }

    fn are_disks_short(&self) -> bool {
        let cluster = self.cluster.upgrade();
        cluster.is_some_and(|cluster| cluster.hub.size_limit().are_disks_short.load(Ordering::Relaxed))
    }

    fn release(&self, upto: Position) {
        self.cluster.upgrade().inspect(|cluster| cluster.release_tapped(upto));
    }

    fn get(&self, key: Key) -> Answer<'_, Option<Content>> {
        Box::pin(async {
            self.cluster()?.on_core(key, |core, key, done| core.read_page(key, done)).await.map(content)
        })
    }

    fn get_anywhere(&self, key: Key) -> Answer<'_, Option<Content>> {
        Box::pin(async move {
            let cluster = &self.cluster()?;
            let group = cluster.group(key.partition()).ok_or(OpError::MOVING)?;
            let get = &ReplicaRequest::Get { epoch: group.epoch, key, digest: false };
            let ask = |worker| async move {
                (worker, cluster.ask(worker, get.clone(), cluster.config.replica_timeout).await)
            };
            let mut replies = FuturesUnordered::from_iter(group.everyone().into_iter().map(ask));
            let mut ballots = Vec::new();
            while let Some((worker, reply)) = replies.next().await {
                let Some(ReplicaReply::Version(held)) = reply else { continue };
                ballots.push((worker, held.ballot));
                if group.is_quorum(|worker| ballots.contains(&(worker, held.ballot))) {
                    return Ok(held
                        .row
                        .map(|row| row.content)
                        .filter(|content| content.data_type().is_some()));
                }
            }
            Err(OpError::ReadUnavailable)
        })
    }

    fn put(&self, key: Key, content: Content) -> Answer<'_, ()> {
        Box::pin(async {
            self.cluster()?.on_core(key, |core, key, done| core.put_page(key, content, done)).await
        })
    }

    fn checkpoint(&self) -> Answer<'_, ()> {
        Box::pin(async { self.cluster()?.transactor.applied().await })
    }

    fn scheduler(&self) -> Scheduler {
        self.cluster.upgrade().map(|cluster| cluster.hub.scheduler().clone()).unwrap_or_default()
    }

    fn list(&self, from: RowId, step: &Step) -> Answer<'_, (Vec<Key>, Option<RowId>)> {
        let limit = step.size(PAGE_KEYS);
        Box::pin(async move {
            let databases = Databases { first: Database::ZERO, last: Database::MEDIA_TYPES };
            let page = scan::copies(&*self.cluster()?, from, limit, databases, ReadLevel::Quorum).await?;
            Ok((page.rows.into_iter().map(|row| row.key).collect(), page.next))
        })
    }

    fn read(&self, key: Key, level: ReadLevel, whole: bool) -> Answer<'_, Option<Content>> {
        Box::pin(async move {
            let cluster = self.cluster()?;
            let replicas = cluster.group(key.partition()).ok_or(OpError::MOVING)?.everyone();
            let level = if replicas.iter().all(|worker| cluster.is_available(*worker)) {
                level
            } else {
                ReadLevel::Quorum
            };
            ask(OpError::MOVING, |done| cluster.start(Op::Read(ReadOp { key, level, whole, done })))
                .await
                .map(content)
        })
    }
}
