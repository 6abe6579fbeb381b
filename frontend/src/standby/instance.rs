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

use super::runtime::{RETRY, ShardRuntime};
use crate::coordinator::cluster::{Cluster, ClusterEngine};
use crate::coordinator::databases::numbering::CurrentNumbering;
use crate::coordinator::{Coordinator, eviction};
use crate::hub::Hub;
use crate::membership::MembershipHandle;
use crate::rest::api::Api;
use crate::runner::{Failure, reaper};
use crate::session::command::server::{changed_parameters, restore_parameter};
use crate::session::command::table::TABLE;
use crate::session::gateway::Gateway;
use crate::{Config, resp};

const SETTLE_POLL: Duration = Duration::from_millis(1);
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

    pub(super) fn over(
        config: &Arc<Config>,
        coordinator: Coordinator,
        prometheus: Option<PrometheusHandle>,
    ) -> Arc<Self> {
        Self::new(
            Arc::new(Gateway::new(config.clone(), coordinator, &TABLE, config.resp_listen.port())),
            prometheus,
        )
    }

    /// Arriving sessions name their users. If those are damaged, clients are told so.
    pub(super) fn load_users(&self) -> impl Future<Output = ()> + use<> {
        let users = self.resp.users.clone();
        async move {
            while let Err(Failure::Op(_)) = users.load().await {
                sleep(RETRY).await;
            }
        }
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
    pub(super) runtime: ShardRuntime,
}

impl Instance {
    /// An instance without a ring, which answers LOADING.
    pub(super) fn new(
        config: &Arc<Config>,
        membership: &Arc<MembershipHandle>,
        prometheus: Option<PrometheusHandle>,
    ) -> Self {
        let cluster = Cluster::new(
            config.clone(),
            membership.clone(),
            draw_incarnation(),
            CurrentNumbering::default(),
            Hub::default(),
        );
        let coordinator = Coordinator::new(Arc::new(ClusterEngine(cluster.clone())));
        let runtime = ShardRuntime::new(cluster.clone(), coordinator.clone());
        Self { cluster, gateways: Gateways::over(config, coordinator, prometheus), runtime }
    }

    /// Starts work with a configuration that names this incarnation. The future is ready when
    /// clients can be served.
    pub(super) fn activate(
        &self,
        ring: Arc<RingConfig>,
        membership: Arc<MembershipHandle>,
    ) -> impl Future<Output = ()> + use<> {
        if ring.resharding.is_some_and(|merge| merge.epoch == ring.epoch) {
            self.gateways.resp.hub().channels().expect_arrivals();
        }
        if ring.resharding.is_some() {
            self.gateways.resp.failover.set_resharded();
        }
        let (recovered, users) = (self.runtime.activate(ring, membership), self.gateways.load_users());
        async {
            recovered.await;
            users.await;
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
    pub(super) fn start_chores(&self) {
        self.runtime.spawn(eviction::run(self.gateways.resp.coordinator.clone()));
        self.runtime.spawn(reaper::run(self.gateways.resp.coordinator.clone()));
    }

    /// Stops once the clients have moved on or closed, and cuts off those that take too long.
    pub(super) fn stop(self) -> impl Future<Output = ()> {
        self.runtime.stop(async move {
            let Gateways { resp, requests, .. } = &*self.gateways;
            let gone = async {
                while !(resp.clients.is_empty() && requests.is_empty()) {
                    sleep(RETRY).await;
                }
            };
            let _ = timeout(resp::server::drain_timeout(&resp.config), gone).await;
            resp.clients.kill_all();
        })
    }
}
