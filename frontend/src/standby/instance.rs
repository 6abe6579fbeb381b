//! Everything that belongs to one incarnation. A process builds a new instance whenever it has
//! left service, so nothing that it has cached outlives a time in which another one was active.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusHandle;
use tercet_common::{Incarnation, RingConfig};
use tercet_proto::frontends::Inheritance;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::coordinator::cluster::{Cluster, ClusterEngine, repair};
use crate::coordinator::{Coordinator, eviction, sweeper};
use crate::healing::shell::{HEAD_START, changes};
use crate::membership::MembershipHandle;
use crate::rest::api::Api;
use crate::runner::{Failure, reaper};
use crate::session::command::server::{changed_parameters, restore_parameter};
use crate::session::command::table::TABLE;
use crate::session::gateway::Gateway;
use crate::{Config, resp};

const UPKEEP: Duration = Duration::from_secs(1);
/// How long the third copies of the last writes may take. A comparison finds those that don't make
/// it.
const LAST_COPIES_TIMEOUT: Duration = Duration::from_secs(1);
const SETTLE_POLL: Duration = Duration::from_millis(1);
const RETRY: Duration = Duration::from_millis(20);
/// More client ids than the previous frontend can have given out since its last report.
const CLIENT_ID_GAP: u64 = 1_000_000;

/// 63 bits that no other incarnation has.
pub(crate) fn draw_incarnation() -> Incarnation {
    Incarnation(rand::random::<u64>() >> 1 | 1)
}

/// The two gateways over one coordinator.
pub(super) struct Gateways {
    pub(super) resp: Arc<Gateway>,
    pub(super) rest: Api,
    /// HTTP requests without an answer. Once it is closed, no more may begin.
    pub(super) requests: TaskTracker,
    /// Ends event streams and background work.
    ended: CancellationToken,
}

impl Gateways {
    pub(super) fn new(resp: Arc<Gateway>, prometheus: Option<PrometheusHandle>) -> Arc<Self> {
        let ended = CancellationToken::new();
        tokio::spawn(ended.clone().run_until_cancelled_owned(resp::server::sample(resp.clone())));
        let rest = Api::start(resp.clone(), prometheus, ended.clone());
        Arc::new(Self { resp, rest, requests: TaskTracker::new(), ended })
    }

    /// Starts nothing new, and waits a bounded time for what has been started.
    pub(super) async fn settle(&self) {
        let (clients, limit) = (&self.resp.clients, resp::server::drain_timeout(&self.resp.config));
        // HTTP goes first, so that Redis clients do not wait for a slow upload.
        self.requests.close();
        let _ = timeout(limit, self.requests.wait()).await;
        self.resp.failover.begin_leaving();
        clients.wake_all();
        let settled = async {
            while !clients.all().iter().all(|client| client.is_settled.load(Ordering::Acquire)) {
                sleep(SETTLE_POLL).await;
            }
        };
        if timeout(limit, settled).await.is_err() {
            tracing::warn!("handing over although some commands have not ended");
        }
    }

    /// Sends the connections on to the next route.
    pub(super) fn leave(&self) {
        self.requests.close();
        self.resp.failover.trust_until(None);
        self.resp.failover.leave();
        self.resp.clients.wake_all();
        self.ended.cancel();
    }

    /// Closes each connection once its commands are answered.
    pub(super) fn close(&self) {
        self.resp.drain();
        self.ended.cancel();
    }

    /// How many subscribers and monitors would follow to the next frontend.
    pub(super) fn listeners(&self) -> usize {
        let clients = self.resp.clients.all();
        let movable = clients.iter().filter(|client| client.peer.ip().is_some());
        movable
            .filter(|client| client.is_subscribed() || self.resp.hub().monitors().contains(client.id))
            .count()
    }

    pub(super) fn inheritance(&self, resp_address: String) -> Inheritance {
        Inheritance {
            last_client_id: self.resp.clients.last_id(),
            parameters: changed_parameters(&self.resp).collect(),
            resp_address,
            master_names: self.resp.failover.master_names(),
            ..Inheritance::default()
        }
    }

    pub(super) fn inherit(&self, inheritance: &Inheritance) {
        self.resp.clients.skip_ids(inheritance.last_client_id.saturating_add(CLIENT_ID_GAP));
        self.resp.failover.await_listeners(inheritance.listeners as usize);
        self.resp.failover.set_last_peer(&inheritance.resp_address);
        inheritance.master_names.iter().for_each(|name| self.resp.failover.remember_master_name(name));
        for (name, value) in &inheritance.parameters {
            restore_parameter(&self.resp, name, value);
        }
    }
}

pub(super) struct Instance {
    pub(super) cluster: Arc<Cluster>,
    pub(super) gateways: Arc<Gateways>,
    tasks: TaskTracker,
    /// Ends ring changes, healing and the sweeper, which only the active frontend may run.
    deposed: CancellationToken,
    /// Ends links and timers, which commands need until they are answered.
    stopped: CancellationToken,
}

impl Instance {
    /// An instance without a ring, which answers LOADING.
    pub(super) fn new(
        config: &Arc<Config>,
        membership: &Arc<MembershipHandle>,
        prometheus: Option<PrometheusHandle>,
    ) -> Self {
        let cluster = Cluster::new(config.clone(), membership.clone(), draw_incarnation());
        let coordinator = Coordinator::new(Arc::new(ClusterEngine(cluster.clone())));
        let gateway = Gateway::new(config.clone(), coordinator, &TABLE, config.resp_listen.port());
        let (gateways, stopped) = (Gateways::new(Arc::new(gateway), prometheus), CancellationToken::new());
        Self { cluster, gateways, tasks: TaskTracker::new(), deposed: stopped.child_token(), stopped }
    }

    /// Starts work with a configuration that names this incarnation. The future is ready when
    /// clients can be served.
    pub(super) fn activate(
        &self,
        ring: Arc<RingConfig>,
        membership: Arc<MembershipHandle>,
    ) -> impl Future<Output = ()> + use<> {
        let (cluster, coordinator) = (self.cluster.clone(), self.gateways.resp.coordinator.clone());
        let (tasks, stopped) = (self.tasks.clone(), self.stopped.clone());
        self.tasks.spawn(self.deposed.clone().run_until_cancelled_owned(Box::pin(async move {
            let chores = async {
                sleep(HEAD_START).await;
                tokio::join!(
                    sweeper::run(coordinator.clone(), cluster.config.sweep_interval),
                    cluster.run_census(),
                    coordinator.keep_reclaiming(),
                    reaper::run(coordinator.clone()),
                    async {
                        while cluster.delete_old_attachments(&coordinator).await.is_err() {
                            sleep(UPKEEP).await;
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
                async {
                    loop {
                        cluster.refresh();
                        sleep(UPKEEP).await;
                    }
                },
            )
        })));
        self.tasks.spawn(self.deposed.clone().run_until_cancelled_owned(self.cluster.clone().run_archive()));
        let timers = self.cluster.clone();
        self.tasks
            .spawn(self.stopped.clone().run_until_cancelled_owned(async move { timers.run_timers().await }));
        for core in self.cluster.core_tasks() {
            self.tasks.spawn(self.stopped.clone().run_until_cancelled_owned(core));
        }
        let (cluster, users) = (self.cluster.clone(), self.gateways.resp.users.clone());
        let coordinator = self.gateways.resp.coordinator.clone();
        async move {
            cluster.recovered().await;
            while coordinator.shows_retired() {
                sleep(RETRY).await;
            }
            // Arriving sessions name their users. If those are damaged, clients are told so.
            while let Err(Failure::Op(_)) = users.load().await {
                sleep(RETRY).await;
            }
        }
    }

    pub(super) fn inheritance(&self, resp_address: String) -> Inheritance {
        Inheritance { key_counts: self.cluster.count_to_inherit(), ..self.gateways.inheritance(resp_address) }
    }

    pub(super) fn inherit(&self, inheritance: &Inheritance) {
        self.cluster.inherit_count(&inheritance.key_counts);
        self.gateways.inherit(inheritance);
    }

    /// Call it once the parameters are inherited: until then, `maxmemory` may be one that CONFIG SET
    /// has raised or lifted.
    pub(super) fn start_eviction(&self) {
        let eviction = Box::pin(eviction::run(self.gateways.resp.coordinator.clone()));
        self.tasks.spawn(self.deposed.clone().run_until_cancelled_owned(eviction));
    }

    /// Stops once the clients have moved on or closed, and cuts off those that take too long.
    pub(super) fn stop(self) -> impl Future<Output = ()> {
        self.deposed.cancel();
        async move {
            let Gateways { resp, requests, .. } = &*self.gateways;
            let gone = async {
                while !(resp.clients.is_empty() && requests.is_empty()) {
                    sleep(RETRY).await;
                }
            };
            let _ = timeout(resp::server::drain_timeout(&resp.config), gone).await;
            resp.clients.kill_all();
            self.cluster.writes_answered(LAST_COPIES_TIMEOUT).await;
            self.stopped.cancel();
            self.tasks.close();
            self.tasks.wait().await;
        }
    }
}
