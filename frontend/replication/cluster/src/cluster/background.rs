//! Starts the background work that only a shard's active frontend may run: ring changes, healing, the sweeps for
//! expired keys and unused pages, the key census and upkeep. Work that is not urgent begins after a delay.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tercet_coordinator::Coordinator;
use tercet_core::transactions::LogLimits;
use tercet_membership::MembershipHandle;
use tercet_monitoring::limit::LimitReport;
use tercet_ring::RingConfig;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Cluster;
use crate::healing::shell::{HEAD_START, changes};
use crate::healing::sweeper;
use crate::health;

const CLEANUP_RETRY: Duration = Duration::from_secs(1);
/// A segment of the transaction log weighs at most one part in this many of the data that a single database has room for.
/// The log holds several segments, whose keys take three times as much in the tables, and count only once they are there.
const SEGMENT_PARTS: u64 = 128;

/// Runs the shard's background work until the returned future is dropped. The tasks that it spawns on `tasks` go on
/// until `stopped` is cancelled.
pub fn run<'a>(
    cluster: &'a Arc<Cluster>,
    coordinator: &'a Coordinator,
    membership: &'a Arc<MembershipHandle>,
    ring: Arc<RingConfig>,
    tasks: &'a TaskTracker,
    stopped: &'a CancellationToken,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let Cluster { context, workers, cores, transactor, pages, scans, healed, .. } = &**cluster;
        let later = async {
            sleep(HEAD_START).await;
            tokio::join!(
                sweeper::run(healed, scans, transactor, coordinator).boxed(),
                cluster.census.run(context, scans),
                coordinator.keep_reclaiming(),
                async {
                    let note = |outcome| context.hub.background().note("cleaning up an earlier log", outcome);
                    while note(transactor.delete_old_log_parts(coordinator).await).is_none() {
                        sleep(CLEANUP_RETRY).await;
                    }
                },
            )
        };
        tokio::join!(
            changes::run(cluster, healed, ring, membership, tasks, stopped),
            cluster.repairs.run(workers, cores, context.hub.scheduler(), coordinator),
            pages.run_sweeps(scans, &cluster.census),
            cluster.damaged.watch(context, pages.pager(), coordinator),
            later,
            cluster.run_upkeep(),
            cores.keep_cache_lease(),
            cores.build_filters(),
            cluster.home.run(),
            health::follow_disks(&cluster.membership, || cluster.refresh()),
        );
    })
}

impl Cluster {
    /// Recovers the transaction log and runs transactions, for as long as it is polled. The cluster
    /// must have formed.
    pub(crate) async fn run_transactions(&self) {
        let members = self.membership.members_now();
        let limits = log_limits(members.workers.iter().find_map(|worker| worker.seen.as_ref()?.report.limit));
        self.transactor.run(limits, |awaited| self.archive.hurry(awaited), self.home.settle()).await;
    }
}

/// Returns the limits of the transaction log. Its keys must fit into a database that has become full meanwhile.
fn log_limits(database: Option<LimitReport>) -> LogLimits {
    let usual = LogLimits::default();
    let part = |report: LimitReport| usize::try_from(report.data_bytes_max / SEGMENT_PARTS).ok();
    let segment_max =
        database.and_then(part).unwrap_or(usize::MAX).clamp(2 * usual.batch_max, usual.segment_max);
    LogLimits { segment_max, ..usual }
}
