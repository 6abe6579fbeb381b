//! A frontend's RESP and HTTP gateways, and the [`Instance`] that ties them to a coordinator.
//!
//! With one shard, the gateways last for one tenure, so that nothing which they have cached outlives a time in which
//! another frontend was active. With several shards, they last until a merge. State that clients can see, such as
//! client ids and the values of CONFIG SET, passes to the next gateways in a hand-over state.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use metrics_exporter_prometheus::PrometheusHandle;
use tercet_cluster::{Cluster, ClusterEngine};
use tercet_common::Incarnation;
use tercet_config::Config;
use tercet_coordinator::databases::numbering::CurrentNumbering;
use tercet_coordinator::shards::{Router, ShardMap, Shards};
use tercet_coordinator::{Coordinator, eviction};
use tercet_hub::Hub;
use tercet_membership::MembershipHandle;
use tercet_os::fail_stop::vital;
use tercet_proto::frontends::HandoverState;
use tercet_rest::api::Api;
use tercet_ring::RingConfig;
use tercet_ring::shards::Shard;
use tercet_runner::{Failure, blessings, reaper};
use tercet_session::command::server::{
    announce_switch, apply_kept_parameters, changed_parameters, restore_parameter,
};
use tercet_session::command::table::TABLE;
use tercet_session::gateway::Gateway;
use tercet_session::neighbours;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::clients::WAIT_MAX;
use super::{RETRY, Shared, draw_incarnation};

const SETTLE_POLL: Duration = Duration::from_millis(1);
/// How long commands on a newly active frontend wait for the subscribers of the previous one to move here.
const LISTENERS_TIMEOUT: Duration = Duration::from_millis(200);
/// The number of client ids that a new active frontend skips. It is more than the previous frontend can have given out
/// since its last report.
const CLIENT_ID_GAP: u64 = 1_000_000;
/// The margin by which the replication offset is raised for the next active frontend. It is more than the offset can
/// have risen since the last report.
const OFFSET_GAP: u64 = 1_000_000_000;
/// The pause before background work that has panicked starts again.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Starts endless work again whenever it panics. Such work runs commands as a client does, so a panic leaves no broken
/// state behind. Ending the process would be worse, since the next frontend would meet the same key.
async fn keep_running<F: Future<Output = ()>>(
    what: &'static str,
    coordinator: Coordinator,
    work: impl Fn(Coordinator) -> F,
) {
    while AssertUnwindSafe(work(coordinator.clone())).catch_unwind().await.is_err() {
        coordinator.hub().background().note(what, Err::<(), _>("a panic, which the frontend's log shows"));
        sleep(RESTART_DELAY).await;
    }
}

/// The RESP gateway and the HTTP gateway, which share one coordinator.
pub(super) struct Gateways {
    pub(super) resp: Arc<Gateway>,
    pub(super) rest: Api,
    /// Tracks the HTTP requests that are not answered yet. Once it is closed, no more may begin.
    pub(super) requests: TaskTracker,
    /// Cancelled when the gateways leave or close, which ends their event streams and background work.
    ended: CancellationToken,
}

impl Gateways {
    pub(super) fn new(resp: Arc<Gateway>, prometheus: Option<PrometheusHandle>) -> Arc<Self> {
        let ended = CancellationToken::new();
        tokio::spawn(
            ended.clone().run_until_cancelled_owned(tercet_resp::server::sample(resp.clone()).boxed()),
        );
        let rest = Api::start(resp.clone(), prometheus, ended.clone());
        Arc::new(Self { resp, rest, requests: TaskTracker::new(), ended })
    }

    /// Runs background work until the gateways leave or close.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.ended.clone().run_until_cancelled_owned(work.boxed()));
    }

    /// Returns a future that loads the ACL users, and retries while the read fails. Sessions that arrive from another
    /// frontend need them. If the stored users are damaged, the future ends, and clients are told so.
    pub(super) fn load_users(&self) -> impl Future<Output = ()> + use<> {
        let users = self.resp.users.clone();
        async move {
            while let Err(Failure::Op(_)) = users.load().await {
                sleep(RETRY).await;
            }
        }
    }

    /// Stops the gateways from starting commands, and waits a bounded time for running ones. Returns whether all Redis
    /// clients' commands have ended.
    pub(super) async fn settle(&self) -> bool {
        let (clients, limit) = (&self.resp.clients, tercet_resp::server::drain_timeout(&self.resp.config));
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
        timeout(limit, settled).await.is_ok()
    }

    /// Makes the connections leave these gateways for the next route, and ends the background work.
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

    /// Returns the number of subscribers and monitors that would follow to the next frontend.
    pub(super) fn listeners(&self) -> usize {
        let clients = self.resp.clients.all();
        let movable = clients.iter().filter(|client| client.peer.ip().is_some());
        movable
            .filter(|client| client.is_subscribed() || self.resp.hub().monitors().contains(client.id))
            .count()
    }

    pub(super) fn handover_state(&self, resp_address: String) -> HandoverState {
        HandoverState {
            last_client_id: self.resp.clients.last_id(),
            parameters: changed_parameters(&self.resp).collect(),
            resp_address,
            master_names: self.resp.failover.master_names(),
            // The offset is rounded, so that the report does not change with every write.
            next_offset: (self.resp.replication().offset() / OFFSET_GAP + 2) * OFFSET_GAP,
            ..HandoverState::default()
        }
    }

    pub(super) fn inherit(&self, handover_state: &HandoverState) {
        self.resp.clients.skip_ids(handover_state.last_client_id.saturating_add(CLIENT_ID_GAP));
        self.resp.hub().replication_offset().raise_to(handover_state.next_offset);
        self.resp.failover.await_listeners(handover_state.listeners as usize);
        self.resp.failover.set_last_peer(&handover_state.resp_address);
        handover_state.master_names.iter().for_each(|name| self.resp.failover.remember_master_name(name));
        // With several shards, clients may have been here first.
        let own: Vec<_> = changed_parameters(&self.resp).map(|(name, _)| name).collect();
        let is_newer = |name: &String| {
            !self.resp.users.kept().decides(name)
                && (self.resp.coordinator.shards().is_none() || !own.contains(name))
        };
        for (name, value) in handover_state.parameters.iter().filter(|(name, _)| is_newer(name)) {
            restore_parameter(&self.resp, name, value);
        }
    }
}

/// A pair of gateways together with the engine that they run on. The driver replaces the instance when the frontend's
/// incarnation changes, or the cluster goes between one shard and several.
pub(super) struct Instance {
    pub(super) gateways: Arc<Gateways>,
    /// The engine of the only shard, which answers LOADING until its tenure begins. With several shards it stays idle.
    cluster: Arc<Cluster>,
    /// Whether [`Self::open`] has been called.
    pub(super) is_open: bool,
    pub(super) began: Instant,
    /// The task that mirrors the active frontend's search indexes. It runs while this frontend is a standby with an
    /// uplink.
    pub(super) mirroring: Option<AbortOnDropHandle<()>>,
    /// The task that keeps the users current and, with several shards, also the scripts and functions, and forwards
    /// published messages to the other frontends. It goes on while the gateways close, because their last commands may
    /// still publish.
    _neighbours: AbortOnDropHandle<()>,
}

impl Instance {
    /// Creates the gateways and their engine, for one shard or for several. `me` is the incarnation in the engine's
    /// writes, so no other instance may have written with it.
    pub(super) fn new(
        is_sharded: bool,
        me: Incarnation,
        config: &Arc<Config>,
        shared: &Arc<Shared>,
        membership: &Arc<MembershipHandle>,
        prometheus: Option<PrometheusHandle>,
    ) -> Self {
        let cluster =
            Cluster::new(config.clone(), membership.clone(), me, CurrentNumbering::default(), Hub::default());
        let engine = Arc::new(ClusterEngine(cluster.clone()));
        let coordinator = match is_sharded {
            true => {
                let shards = Shards::new(config.slow_timeout.clamp(WAIT_MAX, 2 * WAIT_MAX));
                Coordinator::sharded(Router { shards, hub: Hub::default(), idle: engine.into() })
            }
            false => cluster.add_caches(Coordinator::new(engine)),
        };
        let coordinator = coordinator.with_pools(config.pools);
        coordinator.hub().blessings().doubt(|| ());
        let gateway = Arc::new(Gateway::new(config.clone(), coordinator, &TABLE, config.resp_listen.port()));
        gateway.users.begin(shared.config.clone(), shared.dates.clone());
        let _neighbours = AbortOnDropHandle::new(tokio::spawn(vital(neighbours::run(
            gateway.clone(),
            apply_kept_parameters,
        ))));
        let gateways = Gateways::new(gateway, prometheus);
        gateways.spawn(gateways.resp.users.clone().follow_password());
        shared.own.send_replace(Some(gateways.clone()));
        if is_sharded {
            let shared = shared.clone();
            gateways.spawn(gateways.load_users().map(move |()| shared.changed.notify_one()));
        }
        Self { gateways, cluster, is_open: false, began: Instant::now(), mirroring: None, _neighbours }
    }

    /// Returns the routing table of the shards, or `None` if this instance is for a cluster with one shard.
    pub(super) fn shards(&self) -> Option<&Arc<Shards>> {
        self.gateways.resp.coordinator.shards()
    }

    /// Returns the engine and the coordinator on which a new tenure of `shard` runs: this instance's own for the only
    /// shard, and new ones for one of several.
    pub(super) fn engine_for(
        &self,
        shard: &Shard,
        ring: &RingConfig,
        membership: &Arc<MembershipHandle>,
    ) -> (Arc<Cluster>, Coordinator) {
        let Gateway { config, coordinator, .. } = &*self.gateways.resp;
        let Some(resharding) = ring.resharding.filter(|_| ring.is_sharded()) else {
            if ring.resharding.is_some_and(|merge| merge.epoch == ring.epoch) {
                coordinator.hub().channels().expect_arrivals();
            }
            return (self.cluster.clone(), coordinator.clone());
        };
        let numbering = CurrentNumbering::of_shard(shard.partitions, resharding);
        let cluster = Cluster::new(
            config.clone(),
            membership.clone(),
            draw_incarnation(),
            numbering,
            coordinator.hub().clone(),
        );
        (cluster.clone(), cluster.add_caches(coordinator.for_shard(Arc::new(ClusterEngine(cluster.clone())))))
    }

    /// Applies the hand-over state of the previous gateways, and only then starts eviction and the deletion of expired
    /// fields. The order matters, because CONFIG SET may have raised or lifted `maxmemory`.
    pub(super) fn open(&mut self, handover_state: Option<HandoverState>, resp_address: String) {
        let gateway = self.gateways.resp.clone();
        self.is_open = true;
        // Lettuce takes a replica at offset 0 for one that has no data yet.
        gateway.hub().replication_offset().raise_to(1);
        handover_state.iter().for_each(|handover_state| self.gateways.inherit(handover_state));
        apply_kept_parameters(&gateway);
        self.gateways.spawn(keep_running("evicting keys", gateway.coordinator.clone(), eviction::run));
        self.gateways.spawn(keep_running(
            "finding blessed keys",
            gateway.coordinator.clone(),
            blessings::run,
        ));
        self.gateways.spawn(keep_running(
            "deleting expired fields",
            gateway.coordinator.clone(),
            reaper::run,
        ));
        let Some(handover_state) = handover_state.filter(|_| self.shards().is_none()) else {
            return gateway.failover.await_listeners(0);
        };
        self.cluster.inherit_count(&handover_state.key_counts);
        tokio::spawn(async move {
            sleep(LISTENERS_TIMEOUT).await;
            gateway.failover.await_listeners(0);
            announce_switch(&gateway, &handover_state.resp_address, &resp_address);
        });
    }

    pub(super) fn handover_state(&self, resp_address: String) -> HandoverState {
        HandoverState {
            key_counts: self.cluster.count_to_inherit(),
            ..self.gateways.handover_state(resp_address)
        }
    }

    /// Waits until the clients have moved on or closed, and cuts off those that take too long.
    pub(super) fn retire(mut self, shared: Arc<Shared>) -> impl Future<Output = ()> {
        self.mirroring = None;
        // The map and the coordinators of its shards hold each other.
        self.shards().inspect(|shards| shards.set(ShardMap::default()));
        async move {
            let Gateways { resp, requests, .. } = &*self.gateways;
            // Their tenure has answered all their operations by then.
            let limit = resp.config.slow_timeout + tercet_resp::server::drain_timeout(&resp.config);
            shared.linger(limit, || !(resp.clients.is_empty() && requests.is_empty())).await;
            resp.clients.kill_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tercet_coordinator::memory::MemoryEngine;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn background_work_starts_again_after_each_panic() {
        let starts = &Cell::new(0);
        let work = |_| async move {
            starts.set(starts.get() + 1);
            assert!(starts.get() > 2, "the test asks for this panic");
        };
        keep_running("testing", Coordinator::new(MemoryEngine::new()), work).await;
        assert_eq!(starts.get(), 3);
    }
}
