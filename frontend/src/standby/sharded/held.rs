//! One tenure of one shard at this frontend: it recovers, serves, and ends.

use std::sync::Arc;
use std::time::Instant;

use tercet_common::RingConfig;
use tercet_common::shards::plan::Stage;
use tercet_common::shards::{Resharding, Shard};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::coordinator::cluster::{Cluster, ClusterEngine};
use crate::coordinator::databases::numbering::CurrentNumbering;
use crate::coordinator::shards::OwnShard;
use crate::resp::server::drain_timeout;
use crate::session::gateway::Gateway;
use crate::standby::runtime::{RETRY, ShardRuntime};
use crate::standby::{Role, draw_incarnation};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Release,
    Close,
}

/// Dropping it ends the tenure at once.
pub(super) struct Held {
    pub(super) shard: Shard,
    pub(super) cluster: Arc<Cluster>,
    pub(super) own: Arc<OwnShard>,
    pub(super) began: Instant,
    stage: watch::Receiver<Stage>,
    ending: watch::Sender<Option<Ending>>,
}

impl Held {
    /// `changed` is told of each new stage.
    pub(super) fn begin(
        role: &Role,
        gateway: &Arc<Gateway>,
        (ring, resharding): (&Arc<RingConfig>, Resharding),
        shard: &Shard,
        changed: Arc<Notify>,
    ) -> Self {
        let numbering = CurrentNumbering::of_shard(shard.partitions, resharding);
        let (config, hub) = (gateway.config.clone(), gateway.hub().clone());
        let cluster = Cluster::new(config, role.membership.clone(), draw_incarnation(), numbering, hub);
        let coordinator = gateway.coordinator.for_shard(Arc::new(ClusterEngine(cluster.clone())));
        let (own, runtime) =
            (OwnShard::new(coordinator.clone()), ShardRuntime::new(cluster.clone(), coordinator));
        let recovered = runtime.activate(ring.clone(), role.membership.clone());
        let ((stages, stage), (ending, endings)) = (watch::channel(Stage::Recovering), watch::channel(None));
        let life = Life { runtime, own: own.clone(), gateway: gateway.clone(), stages, changed };
        role.retired.spawn(life.run(recovered, endings));
        Self { shard: shard.clone(), cluster, own, began: Instant::now(), stage, ending }
    }

    pub(super) fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// Has the tenure end once its commands have. The last order before then counts.
    pub(super) fn end(&self, ending: Ending) {
        self.ending.send_replace(Some(ending));
    }
}

struct Life {
    runtime: ShardRuntime,
    own: Arc<OwnShard>,
    gateway: Arc<Gateway>,
    stages: watch::Sender<Stage>,
    changed: Arc<Notify>,
}

impl Life {
    async fn run(self, recovered: impl Future<Output = ()>, endings: watch::Receiver<Option<Ending>>) {
        tokio::select! {
            () = self.serve(recovered, endings) => {}
            () = self.stages.closed() => {}
        }
        let (cluster, visits_ended) = (self.runtime.cluster.clone(), self.own.leave());
        self.gateway.clients.wake_all();
        cluster.stop_serving();
        self.gateway.coordinator.shard_left(cluster.partitions);
        // Clients stay connected, so each operation has to get its answer while there are timers.
        let answered = async {
            visits_ended.await;
            while cluster.load() > 0 {
                sleep(RETRY).await;
            }
        };
        self.runtime.stop(timeout(2 * drain_timeout(&cluster.config), answered)).await;
    }

    async fn serve(&self, recovered: impl Future<Output = ()>, mut endings: watch::Receiver<Option<Ending>>) {
        tokio::select! {
            () = recovered => self.enter(Stage::Serving),
            _ = endings.wait_for(|ending| *ending == Some(Ending::Release)) => return self.enter(Stage::Released),
        }
        if endings.wait_for(Option::is_some).await.is_err() {
            return;
        }
        let visits_ended = self.own.leave();
        self.enter(Stage::Leaving);
        self.gateway.clients.wake_all();
        let slots = self.runtime.cluster.partitions;
        if timeout(drain_timeout(&self.gateway.config), visits_ended).await.is_err() {
            tracing::warn!(%slots, "handing a shard over although some commands have not ended");
        }
        if *endings.borrow() == Some(Ending::Close) {
            match self.runtime.close().await {
                Ok(_) => return self.enter(Stage::Closed),
                Err(reason) => tracing::warn!(%slots, reason, "the log of a shard cannot be closed"),
            }
        }
        self.runtime.cluster.hand_archive_over().await;
        self.enter(Stage::Released);
    }

    fn enter(&self, stage: Stage) {
        tracing::info!(slots = %self.runtime.cluster.partitions, ?stage, "shard");
        self.stages.send_replace(stage);
        self.changed.notify_one();
    }
}
