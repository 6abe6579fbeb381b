//! The tasks of one shard for one tenure, be it the only shard or one of several.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::{Database, Databases, Partitions, RingConfig};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::coordinator::cluster::{Cluster, repair};
use crate::coordinator::{Coordinator, sweeper};
use crate::healing::shell::{HEAD_START, changes};
use crate::membership::MembershipHandle;
use crate::session::resharding::check_databases;

const CLEANUP_RETRY: Duration = Duration::from_secs(1);
/// How long the third copies of the last writes may take. A comparison finds those that don't make
/// it.
const LAST_COPIES_TIMEOUT: Duration = Duration::from_secs(1);
/// Clients wait while a log closes, so the change is given up after this long.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RETRY: Duration = Duration::from_millis(20);

pub(super) struct ShardRuntime {
    pub(super) cluster: Arc<Cluster>,
    coordinator: Coordinator,
    tasks: TaskTracker,
    /// Ends ring changes, healing and the sweeper, which only the active frontend may run.
    deposed: CancellationToken,
    /// Ends links and timers, which commands need until they are answered.
    stopped: CancellationToken,
}

impl ShardRuntime {
    pub(super) fn new(cluster: Arc<Cluster>, coordinator: Coordinator) -> Self {
        let stopped = CancellationToken::new();
        Self { cluster, coordinator, tasks: TaskTracker::new(), deposed: stopped.child_token(), stopped }
    }

    /// Runs background work until the tenure ends.
    pub(super) fn spawn(&self, work: impl Future<Output: Send> + Send + 'static) {
        self.tasks.spawn(self.deposed.clone().run_until_cancelled_owned(Box::pin(work)));
    }

    /// Starts work with a configuration of this tenure. The future is ready when clients can be served.
    pub(super) fn activate(
        &self,
        ring: Arc<RingConfig>,
        membership: Arc<MembershipHandle>,
    ) -> impl Future<Output = ()> + use<> {
        let (cluster, coordinator) = (self.cluster.clone(), self.coordinator.clone());
        let (tasks, stopped) = (self.tasks.clone(), self.stopped.clone());
        self.spawn(self.cluster.clone().run_archive(&ring, &coordinator));
        self.spawn(async move {
            let chores = async {
                sleep(HEAD_START).await;
                tokio::join!(
                    sweeper::run(coordinator.clone(), cluster.config.sweep_interval),
                    cluster.run_census(),
                    coordinator.keep_reclaiming(),
                    async {
                        while cluster.delete_old_attachments(&coordinator).await.is_err() {
                            sleep(CLEANUP_RETRY).await;
                        }
                    },
                )
            };
            tokio::join!(
                changes::run(&cluster, ring, &membership, &tasks, &stopped),
                repair::run(&cluster, coordinator.clone()),
                cluster.run_sweeps(),
                cluster.watch_damage(&coordinator),
                chores,
                cluster.run_upkeep(),
            )
        });
        let timers = self.cluster.clone();
        self.tasks
            .spawn(self.stopped.clone().run_until_cancelled_owned(async move { timers.run_timers().await }));
        for core in self.cluster.core_tasks() {
            self.tasks.spawn(self.stopped.clone().run_until_cancelled_owned(core));
        }
        let (cluster, coordinator) = (self.cluster.clone(), self.coordinator.clone());
        async move {
            cluster.recovered().await;
            while coordinator.shows_retired() {
                sleep(RETRY).await;
            }
        }
    }

    /// Empties the log for good: `docs/protocol.md#resharding`. Returns the number under which database 0
    /// is stored. Whatever the outcome, the tenure has to end.
    pub(super) fn close(&self) -> impl Future<Output = Result<Database, String>> + use<> {
        let (cluster, coordinator) = (self.cluster.clone(), self.coordinator.clone());
        let close = async move {
            // Waits for flushes, swaps and writes to other databases. None can begin once the log is closing.
            let turn =
                coordinator.excluding(vec![Databases::OTHERS]).await.map_err(|error| error.to_string())?;
            if coordinator.shows_retired() {
                return Err("a flush has not ended".to_owned());
            }
            if cluster.partitions == Partitions::ALL {
                check_databases(&coordinator).await?;
            }
            let closed = cluster.close_log();
            drop(turn);
            closed.await;
            cluster.close_archive().await?;
            Ok(coordinator.numbering().stored(Database::ZERO))
        };
        async {
            timeout(CLOSE_TIMEOUT, close).await.map_err(|_| "the log was not emptied in time".to_owned())?
        }
    }

    /// Ends the background work at once, and the rest after `clients_gone`.
    pub(super) fn stop(self, clients_gone: impl Future) -> impl Future<Output = ()> {
        self.deposed.cancel();
        async move {
            clients_gone.await;
            self.cluster.writes_answered(LAST_COPIES_TIMEOUT).await;
            self.stopped.cancel();
            self.tasks.close();
            self.tasks.wait().await;
            self.cluster.stop_serving();
            self.cluster.end();
        }
    }
}
