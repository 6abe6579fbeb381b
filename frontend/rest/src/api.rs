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
use super::problem::{Kind, Problem};
use super::routes::commands_router;
use super::subrequest::{Arrival, MISDIRECTED};
use super::{App, help, router, upstash};

/// An extension of requests that another frontend has received.
#[derive(Clone, Copy)]
pub struct Forwarded {
    pub is_listener_loopback: bool,
}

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
        let listener = gateway.config.rest_listen.ip();
        let app = App::start(gateway, Some(listener), prometheus, shutdown);
        Self { router: router(app.clone()), commands: commands_router(app.clone()), app }
    }

    pub async fn call(&self, request: Request) -> Response {
        let Ok(response) = self.router.clone().oneshot(request).await;
        response
    }

    /// Runs a subrequest that has arrived at this frontend. One that was refused because its shard is leaving
    /// is answered as misdirected.
    pub async fn run_subrequest(&self, mut request: Request, arrival: Arrival) -> Response {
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

/// Returns the command that the path names, in Upstash's protocol.
pub(super) fn path_command(request: &Parts) -> Option<&'static Entry> {
    TABLE.find(request.uri.path().split('/').nth(1)?.as_bytes())
}

/// Whether a request surely changes nothing.
pub fn only_reads(request: &Parts) -> bool {
    request.method.is_safe() && path_command(request).is_none_or(Entry::is_repeatable_read)
}

/// Returns the answer to a request that was with the active frontend when that was lost.
pub fn lost(request: &Parts) -> Response {
    let kind = if only_reads(request) { Kind::ReadUnavailable } else { Kind::Uncertain };
    let problem = Problem::new(kind, "the active frontend was lost before it answered");
    match matches!(request.uri.path(), "/" | "/pipeline" | "/multi-exec") || path_command(request).is_some() {
        true => upstash::Failure::from(problem).into_response(),
        false => problem.into_response(),
    }
}
