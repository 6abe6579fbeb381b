//! The REST gateway without a listener, for a frontend that decides where each request is served.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use metrics_exporter_prometheus::PrometheusHandle;
use tercet_session::command::table::{Entry, TABLE};
use tercet_session::gateway::Gateway;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::observe::RequestOutcome;
pub use super::page::refusal::outage_page;
use super::problem::{Kind, Problem};
use super::routes::commands_router;
use super::subrequest::{MISDIRECTED, SubrequestContext};
use super::{App, help, router, upstash};

/// A request extension that marks an HTTP request as forwarded by another frontend. It describes the listener
/// at which the client's request arrived, because the access rules depend on that listener.
#[derive(Clone, Copy)]
pub struct Forwarded {
    pub is_listener_loopback: bool,
}

/// A request extension with the names of users in the client's verified certificate. It travels beside the request's
/// head, so that no client can forge it.
#[derive(Clone)]
pub struct Certified(pub tercet_config::CertifiedNames);

/// A request extension for a local client that is not known to be root or the user of the frontend that has its socket.
/// See [`tercet_os::owner`].
#[derive(Clone, Copy)]
pub struct OtherUser;

/// The HTTP API without a listener. Its owner passes it the clients' requests and the shards' subrequests
/// that this frontend is to serve.
pub struct Api {
    app: Arc<App>,
    router: Router,
    commands: Router,
}

impl Api {
    /// Starts the HTTP API on a gateway. Its event streams and background work end when `shutdown` is
    /// cancelled.
    pub fn start(
        gateway: Arc<Gateway>,
        prometheus: Option<PrometheusHandle>,
        shutdown: CancellationToken,
    ) -> Self {
        let app = App::start(gateway, prometheus, shutdown);
        Self { router: router(app.clone()), commands: commands_router(app.clone()), app }
    }

    pub async fn call(&self, request: Request) -> Response {
        let Ok(response) = self.router.clone().oneshot(request).await;
        response
    }

    /// Runs a subrequest that has arrived at this frontend. If it was refused before it ran because its shard
    /// is moving to another frontend, the response has the status [`MISDIRECTED`], so that the sender tries
    /// again.
    pub async fn run_subrequest(&self, mut request: Request, arrival: SubrequestContext) -> Response {
        let router = if arrival.subrequest.has_commands { &self.commands } else { &self.router };
        let leaving = arrival.guard.as_ref().map(|guard| guard.shard.leaving.clone());
        let arrival = Arc::new(arrival);
        request.extensions_mut().insert(arrival.clone());
        let Ok(response) = router.clone().oneshot(request).await;
        let is_leaving =
            leaving.map_or_else(|| self.app.gateway.failover.is_leaving(), |leaving| leaving.is_cancelled());
        match response.extensions().get::<RequestOutcome>() {
            Some(RequestOutcome::Loading | RequestOutcome::NoQuorum | RequestOutcome::Unavailable)
                if is_leaving && !arrival.has_run.load(Ordering::Relaxed) =>
            {
                MISDIRECTED.into_response()
            }
            _ => response,
        }
    }

    /// Renders the response of `/metrics`, for a client that has been admitted already.
    pub fn metrics(&self) -> Response {
        help::render_metrics(&self.app).into_response()
    }
}

/// Returns the command table's entry for the Redis command that the first segment of the path names, as in
/// Upstash's `/get/key`. Returns `None` if there is no such command.
pub(super) fn path_command(request: &Parts) -> Option<&'static Entry> {
    TABLE.find(request.uri.path().split('/').nth(1)?.as_bytes())
}

/// Returns whether an HTTP request certainly changes nothing: its method is safe, and its path names no Redis
/// command other than a repeatable read.
pub fn only_reads(request: &Parts) -> bool {
    request.method.is_safe() && path_command(request).is_none_or(Entry::is_repeatable_read)
}

/// Returns the error response for a forwarded request that the active frontend had not answered when the
/// connection to it was lost. A read is reported as unavailable, and any other request as uncertain.
pub fn lost(request: &Parts) -> Response {
    let kind = if only_reads(request) { Kind::ReadUnavailable } else { Kind::Uncertain };
    refuse(request, Problem::new(kind, "the active frontend was lost before it answered"))
}

/// Returns the error response for a write that has waited in vain for an active frontend, which needs the workers'
/// stalled disks.
pub fn stalled(request: &Parts) -> Response {
    refuse(request, Problem::new(Kind::Busy, "the workers' disks do not answer; nothing was done"))
}

fn refuse(request: &Parts, problem: Problem) -> Response {
    match matches!(request.uri.path(), "/" | "/pipeline" | "/multi-exec") || path_command(request).is_some() {
        true => upstash::Failure::from(problem).into_response(),
        false => problem.into_response(),
    }
}
