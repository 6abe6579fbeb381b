//! Several frontends for one cluster: one is active, and the standbys relay their clients to it.
//! See `docs/frontends.md`, and [`sharded`] for several active ones.
//!
//! ```text
//!            ┌─ role: polls the active frontend, asks the election, claims, hands over
//!            ▼
//! client ─▶ route ─┬─▶ instance (cluster, coordinator, gateways)
//!                  └─▶ relay ══ gRPC ══▶ service of the active frontend ─▶ its instance
//! ```
//!
//! Nothing here is needed to keep data consistent. The workers decide every claim, and refuse a
//! frontend that has been replaced: see `docs/protocol.md#the-active-frontend`.

mod election;
mod instance;
mod isolation;
pub(crate) mod listeners;
mod liveness;
mod relay;
mod reports;
mod role;
mod runtime;
mod service;
mod sharded;
mod splitting;
#[cfg(test)]
mod tests;
mod vigil;
mod watcher;

use std::sync::Arc;

use parking_lot::Mutex;
use tercet_proto::frontends::{Placement, Report};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::instance::Gateways;
pub(crate) use self::instance::draw_incarnation;
use self::liveness::CommandThreads;
use self::relay::uplink::Uplink;
pub(crate) use self::role::Role;
pub(crate) use self::service::routes;
use crate::Config;
use crate::coordinator::shards::Shards;

/// Reports of other frontends that may wait for the role. More are dropped; they are repeated.
const REPORTS_MAX: usize = 256;

/// Where commands go.
#[derive(Clone)]
enum Route {
    /// To this frontend, which is active.
    Local(Arc<Gateways>),
    /// To the active frontend.
    Relay(Arc<Uplink>),
    /// They wait, because the active frontend is changing.
    Wait,
    /// No active frontend is in reach. These gateways answer diagnostics, and the rest with
    /// LOADING.
    Loading(Arc<Gateways>),
}

/// State that the role shares with the listeners and the gRPC service.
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
    /// See [`isolation`].
    is_cut_off: watch::Sender<bool>,
    /// The process is stopping, and has handed over if it could.
    closing: CancellationToken,
}

impl Shared {
    /// The receiver is for [`Role::new`].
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
        };
        (Arc::new(shared), reports)
    }

    /// `None` unless the cluster has several shards.
    fn shards(&self) -> Option<Arc<Shards>> {
        self.own.borrow().as_ref()?.resp.coordinator.shards().cloned()
    }
}
