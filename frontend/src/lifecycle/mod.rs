//! The life cycle of a frontend: which shards it serves, and where its clients go meanwhile. See
//! `docs/frontends.md` and `docs/shards.md`.
//!
//! ```text
//! configuration ─┐            ┌─▶ reconciler: tenures begin and end, proposals
//! peers' reports ┼─▶ driver ──┤
//! time ──────────┘            └─▶ clients: the route
//!
//! client ─▶ route ─┬─▶ gateways ─▶ tenures
//!                  └─▶ relay ══ gRPC ══▶ service of the only shard's frontend ─▶ its gateways
//! ```
//!
//! Nothing here is needed to keep data consistent. The workers decide every claim, and refuse a
//! frontend that has been replaced: see `docs/protocol/failover.md#the-active-frontend`.

mod clients;
mod contacts;
mod descriptors;
mod driver;
mod election;
mod gateways;
mod health;
mod hearsay;
mod keeping;
pub(crate) mod listeners;
mod liveness;
mod map;
mod mirrors;
mod orders;
mod peers;
mod relay;
mod report;
mod service;
mod settings;
mod tenure;
#[cfg(test)]
mod tests;
mod watchdog;
mod wire;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_common::{ClusterIdentity, Incarnation};
use tercet_config::Config;
use tercet_coordinator::shards::Shards;
use tercet_proto::frontends::{Placement, Report};
use tercet_resp::server::drain_timeout;
use tercet_resp::socket::READ_AHEAD_BYTES_MAX;
use tercet_session::budget::Budget;
use tercet_session::replies::Replies;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use self::descriptors::fit_clients;
pub(crate) use self::driver::Driver;
use self::gateways::Gateways;
use self::liveness::CommandThreads;
use self::relay::uplink::Uplink;
pub(crate) use self::service::routes;

/// Reports of other frontends that may wait for the driver. More are dropped; they are repeated.
const REPORTS_MAX: usize = 256;
const TICK: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(20);

/// 63 bits that no other incarnation has.
pub(crate) fn draw_incarnation() -> Incarnation {
    Incarnation(rand::random::<u64>() >> 1 | 1)
}

async fn or_never<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

/// Where commands go.
#[derive(Clone)]
enum Route {
    /// To this frontend, which has the only shard or knows where the shards are.
    Local(Arc<Gateways>),
    /// To the active frontend.
    Relay(Arc<Uplink>),
    /// They wait, because the active frontend is changing.
    Wait,
    /// No active frontend is in reach. These gateways answer diagnostics, and the rest with
    /// LOADING.
    Loading(Arc<Gateways>),
}

/// State that the driver shares with the listeners and the gRPC service.
pub(crate) struct Shared {
    config: Arc<Config>,
    pub(crate) commands: CommandThreads,
    route: watch::Sender<Route>,
    /// This process's own gateways, active or not.
    own: watch::Sender<Option<Arc<Gateways>>>,
    /// Without its placement, which is large and seldom sent. That is set first.
    report: watch::Sender<Report>,
    placement: Mutex<Option<Placement>>,
    heard: mpsc::Sender<Report>,
    /// See [`clients::Verdict::is_cut_off`].
    is_cut_off: watch::Sender<bool>,
    /// The process is stopping, and has handed over if it could.
    closing: CancellationToken,
    /// Wakes the driver.
    changed: Notify,
    /// The tasks of tenures and of retired gateways, for which a stopping process waits.
    ending: TaskTracker,
    /// The budget for the input that the sockets of Redis clients have read ahead.
    read_ahead: Budget,
}

impl Shared {
    /// The receiver is for [`Driver::new`].
    pub(crate) fn new(config: Arc<Config>) -> (Arc<Self>, mpsc::Receiver<Report>) {
        let (heard, reports) = mpsc::channel(REPORTS_MAX);
        let shared = Self {
            config,
            commands: CommandThreads::current(),
            route: watch::Sender::new(Route::Wait),
            own: watch::Sender::default(),
            report: watch::Sender::default(),
            placement: Mutex::default(),
            heard,
            is_cut_off: watch::Sender::new(false),
            closing: CancellationToken::new(),
            changed: Notify::new(),
            ending: TaskTracker::new(),
            read_ahead: Budget::new(READ_AHEAD_BYTES_MAX),
        };
        (Arc::new(shared), reports)
    }

    /// Waits while `is_busy`, for up to `limit`. A process that is stopping has less time.
    async fn linger(&self, limit: Duration, is_busy: impl Fn() -> bool) {
        let (began, short) = (Instant::now(), drain_timeout(&self.config));
        while is_busy()
            && began.elapsed() < if self.closing.is_cancelled() { short } else { limit.max(short) }
        {
            tokio::time::sleep(RETRY).await;
        }
    }

    /// The identity of the cluster that this frontend serves, once it knows one.
    fn identity(&self) -> Option<ClusterIdentity> {
        self.report.borrow().cluster_identity.map(ClusterIdentity)
    }

    /// Counts what a client is told without a gateway.
    fn count(&self, count: impl FnOnce(&Replies)) {
        if let Some(gateways) = &*self.own.borrow() {
            count(&gateways.resp.stats.replies);
        }
    }

    /// `None` unless the cluster has several shards.
    fn shards(&self) -> Option<Arc<Shards>> {
        self.own.borrow().as_ref()?.resp.coordinator.shards().cloned()
    }
}
