//! The life cycle of a frontend: which shards it serves, and where its clients go meanwhile. See
//! `docs/frontends.md` and `frontend/FAILOVER.md`.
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
mod earlier;
mod election;
mod gateways;
mod health;
mod kept;
pub(crate) mod listeners;
mod liveness;
mod map;
mod mirrors;
mod orders;
mod peers;
mod relay;
mod report;
mod reported_claims;
mod retention;
mod service;
mod settings;
mod strangers;
mod tenure;
mod terms;
#[cfg(test)]
mod tests;
mod watchdog;
mod wire;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_admission::Budget;
use tercet_common::Incarnation;
use tercet_config::{Config, LeftOut};
use tercet_coordinator::shards::Shards;
use tercet_coordinator::status::StandbyStatus;
use tercet_hub::ledger::Ledger;
use tercet_outbox::Outbox;
use tercet_proto::frontends::{Placement, Report};
use tercet_resp::server::drain_timeout;
use tercet_resp::socket::read_ahead_budget;
use tercet_ring::ClusterIdentity;
use tercet_session::abandonment::Pauses;
use tercet_session::replies::Replies;
use tercet_users::{SettingDates, Users};
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use self::descriptors::fit_clients;
pub(crate) use self::driver::Driver;
use self::gateways::Gateways;
use self::liveness::CommandThreads;
use self::relay::uplink::Uplink;
pub use self::retention::{RETENTION_LIFETIME, Retention};
pub(crate) use self::service::routes;
pub use self::terms::{Standing, Terms};

/// The maximum number of other frontends' reports that may wait for the driver. More are dropped, which is harmless
/// because they are repeated. It also bounds how many frontends are tracked by name.
const REPORTS_MAX: usize = 256;
const TICK: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(20);

/// Draws a random, nonzero incarnation of 63 bits. With that many bits, no two incarnations are expected to be equal.
pub(crate) fn draw_incarnation() -> Incarnation {
    Incarnation(rand::random::<u64>() >> 1 | 1)
}

/// Awaits `future` if there is one, and otherwise never completes. It serves optional branches of a `select!`.
async fn or_never<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}

/// The destination of this frontend's client commands.
#[derive(Clone)]
enum Route {
    /// Commands go to this frontend's own gateways, because it serves the only shard or knows where the shards are.
    Local(Arc<Gateways>),
    /// Commands are relayed over this uplink to the active frontend.
    Relay(Arc<Uplink>),
    /// Commands wait, because the active frontend is changing.
    Wait,
    /// No active frontend can be reached. These local gateways answer diagnostic commands, and all others with LOADING.
    Loading(Arc<Gateways>),
}

/// State that the driver shares with the listeners and the gRPC service.
pub(crate) struct Shared {
    /// The settings that the process was started with, without those that the cluster keeps.
    config: Arc<Config>,
    /// The dates of those settings.
    dates: SettingDates,
    /// The reason why this frontend must not serve, once it has found one. It then stops.
    pub(crate) refusal: OnceLock<LeftOut>,
    /// The outbox whose commands this frontend runs, if it has one. It is set before the driver starts.
    pub(crate) outbox: OnceLock<Arc<dyn Outbox>>,
    pub(crate) commands: CommandThreads,
    /// The pauses of this process. The liveness thread gives the pulses.
    pauses: Arc<Pauses>,
    route: watch::Sender<Route>,
    /// This process's own gateways, active or not.
    own: watch::Sender<Option<Arc<Gateways>>>,
    /// The report that this frontend gives to the others. It lacks the placement, which is large and seldom sent. The
    /// driver updates `placement` before this.
    report: watch::Sender<Report>,
    placement: Mutex<Option<Placement>>,
    heard: mpsc::Sender<Report>,
    /// Whether this frontend is isolated, so that it refuses clients and closes their connections. See
    /// [`clients::ClientPlan::is_cut_off`].
    is_cut_off: watch::Sender<bool>,
    /// Whether `tercet serve` has yet to store its settings and say that it is ready. `/readyz` waits for that.
    pub(crate) is_unannounced: watch::Sender<bool>,
    /// Cancelled when the listeners are to close: the process is stopping, and has handed over if it could.
    closing: CancellationToken,
    /// Wakes the driver, so that it takes a step before its next tick.
    changed: Notify,
    /// The tasks of tenures and of retired gateways, for which a stopping process waits.
    ending: TaskTracker,
    /// The budget for the input that the sockets of Redis clients have read ahead.
    read_ahead: Budget,
    /// Counts the output of the clients that this frontend relays, which belong to none of its gateways.
    relay_ledger: Ledger,
}

impl Shared {
    /// Creates the shared state, and the receiver of other frontends' reports that must be passed to [`Driver::run`].
    /// It must be called on the command threads' runtime.
    pub(crate) fn dated(config: Arc<Config>, dates: SettingDates) -> (Arc<Self>, mpsc::Receiver<Report>) {
        let (heard, reports) = mpsc::channel(REPORTS_MAX);
        let read_ahead = read_ahead_budget(&config.memory);
        let relay_ledger = Ledger::default();
        relay_ledger.limit(&config.memory);
        let commands = CommandThreads::current();
        let shared = Self {
            config,
            dates,
            refusal: OnceLock::new(),
            outbox: OnceLock::new(),
            pauses: commands.pauses.clone(),
            commands,
            route: watch::Sender::new(Route::Wait),
            own: watch::Sender::default(),
            report: watch::Sender::default(),
            placement: Mutex::default(),
            heard,
            is_cut_off: watch::Sender::new(false),
            is_unannounced: watch::Sender::new(false),
            closing: CancellationToken::new(),
            changed: Notify::new(),
            ending: TaskTracker::new(),
            read_ahead,
            relay_ledger,
        };
        (Arc::new(shared), reports)
    }

    /// Creates the shared state like [`Self::dated`], for settings that are new.
    #[cfg(test)]
    fn new(config: Arc<Config>) -> (Arc<Self>, mpsc::Receiver<Report>) {
        Self::dated(config.clone(), SettingDates::now(&config))
    }

    /// Records that clients may have waited in the listeners' queues before this frontend started.
    pub(crate) fn note_vacancy(&self) {
        self.pauses.note_pause();
    }

    /// Returns the terms on which this frontend serves, as of its last report.
    pub(crate) fn terms(&self) -> Terms {
        Terms::of(&self.report.borrow(), self.config.tls.as_ref())
    }

    /// Returns the users of this frontend's own gateways.
    pub(crate) fn users(&self) -> Option<Arc<Users>> {
        Some(self.own.borrow().as_ref()?.resp.users.clone())
    }

    pub(crate) fn set_standbys(&self, standbys: Vec<StandbyStatus>) {
        if let Some(gateways) = &*self.own.borrow() {
            gateways.resp.failover.set_standbys(standbys);
        }
    }

    /// Waits until commands go to this frontend's own gateways.
    pub(crate) async fn active(self: Arc<Self>) {
        // Never an error: `self` holds the sender.
        let _ = self.route.subscribe().wait_for(|route| matches!(route, Route::Local(_))).await;
    }

    /// Waits until this process has been announced, or is closing.
    async fn announced(&self) {
        let mut is_unannounced = self.is_unannounced.subscribe();
        self.closing.run_until_cancelled(async { _ = is_unannounced.wait_for(|is_so| !is_so).await }).await;
    }

    /// Waits until `is_busy` returns false, for up to `limit` or the drain timeout, whichever is longer. Once the
    /// process is closing, only the drain timeout applies.
    async fn linger(&self, limit: Duration, is_busy: impl Fn() -> bool) {
        let (began, short) = (Instant::now(), drain_timeout(&self.config));
        while is_busy()
            && began.elapsed() < if self.closing.is_cancelled() { short } else { limit.max(short) }
        {
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Wakes the connections of all Redis clients, so that they notice a pause.
    fn wake_clients(&self) {
        if let Route::Relay(uplink) = &*self.route.borrow() {
            uplink.wake_clients();
        }
        self.own.borrow().iter().for_each(|gateways| gateways.resp.clients.wake_all());
    }

    /// The identity of the cluster that this frontend serves, once it knows one.
    fn identity(&self) -> Option<ClusterIdentity> {
        self.report.borrow().cluster_identity.map(ClusterIdentity)
    }

    /// Runs `count` on this frontend's reply statistics. It is for errors that a client gets without passing through a
    /// gateway.
    fn count(&self, count: impl FnOnce(&Replies)) {
        if let Some(gateways) = &*self.own.borrow() {
            count(&gateways.resp.stats.replies);
        }
    }

    /// Returns the routing table of the shards, or `None` unless the cluster has several.
    fn shards(&self) -> Option<Arc<Shards>> {
        self.own.borrow().as_ref()?.resp.coordinator.shards().cloned()
    }
}
