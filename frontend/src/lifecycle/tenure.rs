//! One tenure of one shard at this frontend: it recovers, serves, and ends.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tercet_cluster::{Cluster, background};
use tercet_common::Databases;
use tercet_coordinator::Coordinator;
use tercet_coordinator::shards::OwnShard;
use tercet_membership::MembershipHandle;
use tercet_membership::reconciler::{CLOSE_TIMEOUT, Ending};
use tercet_os::fail_stop::vital;
use tercet_outbox::{Claimants, Progress, Relay};
use tercet_resp::server::drain_timeout;
use tercet_ring::shards::Shard;
use tercet_ring::shards::plan::Stage;
use tercet_ring::{Partitions, RingConfig};
use tercet_session::gateway::Gateway;
use tercet_session::resharding::check_databases;
use tercet_session::resharding::check_sites;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::election::Workers;
use super::gateways::{Gateways, Instance};
use super::watchdog::Watchdog;
use super::{RETRY, Shared};

/// How long an ending tenure waits for its last writes to reach their third replica. A later comparison of the
/// replicas repairs those that do not make it.
const LAST_COPIES_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that a new tenure's links to the workers get to connect. Until then their silence does not count
/// against this frontend, or on busy workers the shard would move from one frontend to the next for ever.
const LINK_GRACE: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct State {
    pub(super) stage: Stage,
    /// The handle through which commands use the shard. It is present from [`Stage::Serving`] on.
    pub(super) own: Option<Arc<OwnShard>>,
    /// The number of the ring configuration that the archive names as the last one of this shard's closed log. It
    /// is 0 until the log is closed, and without an archive.
    pub(super) closed_in: u64,
}

/// The driver's handle to a tenure of one shard that this frontend holds. Dropping it ends the tenure.
pub(super) struct TenureHandle {
    pub(super) shard: Shard,
    pub(super) cluster: Arc<Cluster>,
    pub(super) coordinator: Coordinator,
    /// The cluster's state as of the last [`Self::refresh`], so that all decisions of one step see the same state.
    pub(super) state: State,
    states: watch::Receiver<State>,
    pub(super) ending: watch::Sender<Option<Ending>>,
    /// Whether this tenure has owned all its partitions, so that the workers refuse its predecessors in each.
    pub(super) has_fenced: bool,
    pub(super) watchdog: Watchdog,
    /// The progress of the shard's relay of the outbox.
    pub(super) outbox: Arc<Progress>,
    steps_taken: u64,
    began: Instant,
}

impl TenureHandle {
    pub(super) fn begin(
        shard: Shard,
        ring: Arc<RingConfig>,
        instance: &Instance,
        membership: Arc<MembershipHandle>,
        shared: Arc<Shared>,
    ) -> Self {
        let (cluster, coordinator) = instance.engine_for(&shard, &ring, &membership);
        let state = State { stage: Stage::Recovering, own: None, closed_in: 0 };
        let (sender, states) = watch::channel(state.clone());
        let (ending, endings) = watch::channel(None);
        let outbox = Arc::<Progress>::default();
        let task = Task {
            cluster: cluster.clone(),
            coordinator: coordinator.clone(),
            gateways: instance.gateways.clone(),
            membership,
            shared: shared.clone(),
            states: sender,
            outbox: outbox.clone(),
        };
        shared.ending.spawn(vital(task.run(ring, endings)).boxed());
        let (watchdog, began) = (Watchdog::default(), Instant::now());
        Self {
            shard,
            cluster,
            coordinator,
            state,
            states,
            ending,
            has_fenced: false,
            watchdog,
            outbox,
            steps_taken: 0,
            began,
        }
    }

    pub(super) fn stage(&self) -> Stage {
        self.state.stage
    }

    pub(super) fn refresh(&mut self) {
        self.state = self.states.borrow().clone();
    }

    pub(super) fn is_linking(&self) -> bool {
        self.began.elapsed() < LINK_GRACE
    }

    /// Checks whether the shard makes progress, and updates its watchdog. Call it at every tick. It does not return
    /// while a core is stuck.
    pub(super) fn check(&mut self, gateway: &Gateway, workers: Workers) {
        let (cluster, engine) = (&self.cluster, self.coordinator.engine());
        cluster.check_cores();
        self.has_fenced = self.has_fenced || cluster.owns_all();
        let has_moved = std::mem::replace(&mut self.steps_taken, cluster.steps_taken()) != self.steps_taken;
        let is_awaited = engine.progress.is_awaited() || self.stage() == Stage::Recovering;
        let is_stalled = self.watchdog.tick(
            is_awaited,
            engine.progress.take_success() || has_moved,
            cluster.config.slow_timeout,
        );
        cluster.set_stalled(is_stalled);
        if is_stalled {
            let are_well = workers.are_alive && !workers.are_slow && cluster.unavailable_partitions() == 0;
            self.watchdog.explain(!are_well || gateway.scripting().running().busy(|_| true).is_some());
        }
    }
}

/// The task that runs a tenure. It outlives its [`TenureHandle`] until the last operation has its answer.
struct Task {
    cluster: Arc<Cluster>,
    coordinator: Coordinator,
    gateways: Arc<Gateways>,
    membership: Arc<MembershipHandle>,
    shared: Arc<Shared>,
    states: watch::Sender<State>,
    outbox: Arc<Progress>,
}

impl Task {
    async fn run(self, ring: Arc<RingConfig>, endings: watch::Receiver<Option<Ending>>) {
        let Self { cluster, coordinator, .. } = &self;
        // Links and timers, which operations need until they are answered.
        let (tasks, stopped) = (TaskTracker::new(), CancellationToken::new());
        let timers = cluster.clone();
        tasks.spawn(
            stopped.clone().run_until_cancelled_owned(vital(async move { timers.run_timers().await })),
        );
        let rounds = cluster.clone();
        tasks.spawn(
            stopped.clone().run_until_cancelled_owned(vital(async move { rounds.run_rounds().await })),
        );
        let (users, shard) = (self.gateways.resp.users.clone(), cluster.clone());
        let archive = cluster.clone().run_archive(&ring);
        let archive = tasks.spawn(vital(async move {
            shard.recovered().await;
            // With other settings, the shipper would drop changes that the archive or a second site still needs.
            users.kept().until_fit().await;
            archive.await;
        }));
        tokio::select! {
            () = background::run(cluster, coordinator, &self.membership, ring, &tasks, &stopped) => {}
            () = self.serve(endings) => self.enter(Stage::Released),
            () = cluster.recovered().then(|()| self.gateways.resp.indexes.serve(coordinator)) => {}
            () = cluster.recovered().then(|()| self.gateways.resp.replication().serve(cluster.spool())) => {}
            () = coordinator.keep_caches() => {}
            () = self.states.closed() => {}
        }
        archive.abort();
        self.states.borrow().own.iter().for_each(|own| drop(own.leave()));
        cluster.stop_serving();
        self.gateways.resp.clients.wake_all();
        if !self.is_only() {
            self.gateways.resp.coordinator.shard_left(cluster.partitions);
        }
        let (progress, began) = (&coordinator.engine().progress, Instant::now());
        // A deposed log puts its last batch for ever, though nobody may be waiting for it.
        let is_busy = || {
            progress.is_awaited() || cluster.load() > 0 && began.elapsed() < drain_timeout(&cluster.config)
        };
        tokio::join!(cluster.give_lease_back(), self.shared.linger(cluster.config.slow_timeout, is_busy));
        cluster.writes_answered(LAST_COPIES_TIMEOUT).await;
        stopped.cancel();
        tasks.close();
        tasks.wait().await;
        cluster.end();
    }

    fn is_only(&self) -> bool {
        self.cluster.partitions == Partitions::ALL
    }

    /// Takes the tenure through its stages: recovers the shard, serves it until `endings` orders an end, and lets
    /// the running commands finish. Returns once the tenure is released. One whose log is closed goes on until it
    /// is dropped.
    async fn serve(&self, mut endings: watch::Receiver<Option<Ending>>) {
        tokio::select! {
            () = self.recover() => {}
            _ = endings.wait_for(|ending| *ending == Some(Ending::Release)) => return,
        }
        let own = OwnShard::new(self.coordinator.clone());
        // The relay holds demotions off from its creation on, so that comes before any client is served.
        let relay = self.shared.outbox.get().map(|outbox| {
            let cluster = self.cluster.clone();
            let claimants: Claimants = Box::new(move || {
                let cluster = cluster.clone();
                Box::pin(async move { cluster.claimant().await })
            });
            Relay::new(
                self.gateways.resp.clone(),
                own.clone(),
                outbox.clone(),
                claimants,
                self.outbox.clone(),
            )
        });
        self.states.send_modify(|state| state.own = Some(own.clone()));
        self.enter(Stage::Serving);
        let relay = relay.map(|relay| AbortOnDropHandle::new(tokio::spawn(vital(relay.run()))));
        if endings.wait_for(Option::is_some).await.is_err() {
            return;
        }
        let (slots, guards_dropped) = (self.cluster.partitions, own.leave());
        self.enter(Stage::Leaving);
        self.gateways.resp.clients.wake_all();
        let have_ended = match self.is_only() {
            true => self.gateways.settle().await,
            false => timeout(drain_timeout(&self.cluster.config), guards_dropped).await.is_ok(),
        };
        if !have_ended {
            tracing::warn!(%slots, "handing over although some commands have not ended");
        }
        drop(relay);
        if *endings.borrow() == Some(Ending::Close)
            && let ((), Err(reason)) = tokio::join!(biased; self.cluster.give_lease_back(), self.close())
        {
            tracing::warn!(%slots, reason, "the log cannot be closed");
        }
        self.cluster.hand_archive_over().await;
    }

    async fn recover(&self) {
        self.cluster.recovered().await;
        while self.coordinator.shows_retired() {
            sleep(RETRY).await;
        }
        self.open_caches().await;
        if self.is_only() {
            self.gateways.load_users().await;
        }
    }

    /// Opens the shard's caches. If one of them has stored keys, this makes the process end, and never returns.
    async fn open_caches(&self) {
        let database = loop {
            match self.coordinator.open_caches().await {
                Ok(None) => return,
                Ok(Some(database)) => break database,
                Err(_) => sleep(RETRY).await,
            }
        };
        self.shared.refusal.get_or_init(|| super::terms::stored_keys_in_cache(database));
        self.shared.changed.notify_one();
        std::future::pending().await
    }

    /// Empties the shard's transaction log for good, so that its keys may move to other logs: see
    /// `docs/protocol/shards.md#resharding`. It returns only with an error.
    async fn close(&self) -> Result<(), String> {
        let Self { cluster, coordinator, .. } = self;
        let close_log = async {
            // Waits for flushes, swaps and writes to other databases. None can begin once the log is closing.
            let turn =
                coordinator.excluding(vec![Databases::OTHERS]).await.map_err(|error| error.to_string())?;
            if self.is_only() {
                check_sites(&self.gateways.resp).await?;
                check_databases(coordinator).await?;
            }
            let closed = cluster.close_log();
            drop(turn);
            closed.await;
            Ok::<_, String>(())
        };
        timeout(CLOSE_TIMEOUT, close_log).await.map_err(|_| "it was not emptied in time")??;
        // The archive has to name the configuration just before the resharding, whichever that will be.
        let mut ring = self.membership.ring();
        loop {
            let epoch = ring.borrow_and_update().as_ref().map_or(0, |ring| ring.epoch.0);
            timeout(CLOSE_TIMEOUT, cluster.close_archive())
                .await
                .map_err(|_| "it was not archived in time")??;
            self.states
                .send_modify(|state| state.closed_in = cluster.config.archive.as_ref().map_or(0, |_| epoch));
            self.enter(Stage::Closed);
            ring.changed().await.map_err(|_| "the frontend is stopping")?;
        }
    }

    fn enter(&self, stage: Stage) {
        tracing::info!(slots = %self.cluster.partitions, ?stage, "shard");
        self.states.send_modify(|state| state.stage = stage);
        self.shared.changed.notify_one();
    }
}
