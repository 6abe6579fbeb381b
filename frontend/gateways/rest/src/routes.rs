//! The routing table, which assigns a handler to each path, and the gate: the middleware that measures and
//! authenticates each request before its handler runs.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, delete, get, post, put};
use http::{HeaderValue, header};
use tercet_coordinator::shards::ShardGuard;
use tercet_coordinator::{Loading, OpError};
use tercet_session::confirmation::confirm;
use tercet_session::freshness::{CHECK_AGE_MAX, Cached};
use tercet_session::gateway::Gateway;
use tercet_users::DIAGNOSTIC_WAIT;

use super::access::is_diagnostic;
use super::observe::{Endpoint, RequestOutcome};
use super::page::refusal::Reader;
use super::problem::Problem;
use super::subrequest::{Forwarder, SubrequestContext};
use super::v1::elements::{documents, hashes, lists, sets, streams, zsets};
use super::v1::{batch, changes, keys, list, outlines};
use super::{
    App, fan_out, frontends, help, jobs, kv, listing, openapi, page, scrub, space, stated, upstash, workers,
};

#[rustfmt::skip] // A table.
fn routes() -> Vec<(&'static str, Endpoint, MethodRouter<Arc<App>>)> {
    use Endpoint as E;
    let mut routes = vec![
        ("/v1/kv", E::List, get(list::list_keys)),
        ("/v1/kv/{*key}", E::Get, get(keys::get_value)),
        ("/v1/kv/{*key}", E::Put, put(keys::put_value)),
        ("/v1/kv/{*key}", E::Delete, delete(keys::delete_value)),
        ("/v1/batch", E::Batch, post(batch::run_batch)),
        ("/v1/outlines", E::Outlines, post(outlines::read_outlines)),
        ("/v1/changes", E::Changes, get(changes::follow_changes)),

        ("/v1/hashes/{key}/fields", E::Elements, get(hashes::list_fields)),
        ("/v1/hashes/{key}/fields/{field}", E::Elements,
            get(hashes::get_field).put(hashes::put_field).delete(hashes::delete_field)),
        ("/v1/lists/{key}/items", E::Elements, get(lists::list_items).post(lists::push_items)),
        ("/v1/lists/{key}/items/{index}", E::Elements, get(lists::get_item).put(lists::put_item)),
        ("/v1/lists/{key}/pop", E::Elements, post(lists::pop_item)),
        ("/v1/sets/{key}/members", E::Elements, get(sets::list_members)),
        ("/v1/sets/{key}/members/{member}", E::Elements,
            get(sets::has_member).put(sets::put_member).delete(sets::delete_member)),
        ("/v1/zsets/{key}/members", E::Elements, get(zsets::list_scores)),
        ("/v1/zsets/{key}/members/{member}", E::Elements,
            get(zsets::get_score).put(zsets::put_score).delete(zsets::delete_score)),
        ("/v1/streams/{key}/entries", E::Elements, get(streams::list_entries).post(streams::add_entry)),
        ("/v1/streams/{key}/entries/{entry}", E::Elements,
            get(streams::get_entry).delete(streams::delete_entry)),
        ("/v1/json/{key}", E::Elements, get(documents::get_json).put(documents::put_json)
            .patch(documents::patch_json).delete(documents::delete_json)),

        ("/", E::Upstash, post(upstash::command)),
        ("/pipeline", E::Upstash, post(upstash::pipeline)),
        ("/multi-exec", E::Upstash, post(upstash::multi_exec)),

        ("/api/kv/{*key}", E::KvGet, get(kv::read)),
        ("/api/kv/workers", E::Workers, get(workers::list)),
        ("/api/kv/worker/{id}", E::Worker, get(listing::list)),

        ("/healthz", E::Healthz, get(help::healthz)),
        ("/readyz", E::Readyz, get(help::readyz)),
        ("/metrics", E::Metrics, get(help::metrics)),
        ("/admin/status", E::AdminStatus, get(help::admin_status)),
        ("/admin/failover", E::AdminFailover, post(frontends::failover)),
        ("/admin/jobs/{name}/pause", E::AdminJobs, post(jobs::pause).delete(jobs::resume)),
        ("/admin/scrub", E::AdminScrub, post(scrub::scrub)),
        ("/admin/shards", E::AdminShards, post(frontends::reshard)),
        ("/admin/space", E::AdminSpace, get(space::survey)),
        ("/admin/workers/{id}/drain", E::AdminDrain, post(workers::drain).delete(workers::stay)),

        ("/", E::Help, get(help::index)),
        ("/docs", E::Help, get(page::docs::serve)),
        ("/openapi.json", E::Help, get(openapi::serve)),
        ("/problems", E::Help, get(help::problems)),
        ("/problems/{name}", E::Help, get(help::problem)),
    ];
    // For all methods but GET, `workers` and `worker/…` are keys like any other.
    for path in ["/api/kv/{*key}", "/api/kv/workers", "/api/kv/worker/{id}"] {
        routes.push((path, E::KvPut, post(kv::write).put(kv::write)));
        routes.push((path, E::KvDelete, delete(kv::delete)));
    }
    routes
}

pub(super) fn router(app: Arc<App>) -> Router {
    let gated = |endpoint, route| from_fn_with_state(Gate { app: app.clone(), endpoint, route }, gate);
    let mut router = Router::new();
    for (path, endpoint, methods) in routes() {
        router = router.route(path, methods.route_layer(gated(endpoint, Some(path.replace('*', "").into()))));
    }
    let command = upstash::path_command.layer(gated(Endpoint::Upstash, None));
    let unknown = help::unknown_path.layer(gated(Endpoint::Unknown, None));
    let fallback = |State(app): State<Arc<App>>, request: Request| async move {
        match upstash::is_path_command(&app, request.method(), request.uri()) {
            true => command.call(request, app).await,
            false => unknown.call(request, app).await,
        }
    };
    router
        .fallback(fallback)
        .method_not_allowed_fallback(help::method_not_allowed.layer(gated(Endpoint::Unknown, None)))
        .with_state(app)
}

/// Builds the router for subrequests whose body holds Redis commands. It ignores the path.
pub(super) fn commands_router(app: Arc<App>) -> Router {
    let gated = from_fn_with_state(Gate { app: app.clone(), endpoint: Endpoint::Upstash, route: None }, gate);
    Router::new().fallback(upstash::subrequest::run.layer(gated)).with_state(app)
}

/// The state of the gate in front of one route.
#[derive(Clone)]
struct Gate {
    app: Arc<App>,
    endpoint: Endpoint,
    /// The route's path as the OpenAPI document writes it. The fallbacks have none.
    route: Option<Arc<str>>,
}

/// The middleware that every request goes through. It measures the request, and admits or refuses it.
async fn gate(State(Gate { app, endpoint, route }): State<Gate>, request: Request, next: Next) -> Response {
    let mut observation = app.requests.start(endpoint);
    app.access.prepare(endpoint).await;
    let guard =
        request.extensions().get::<Arc<SubrequestContext>>().and_then(|arrival| arrival.guard.clone());
    let is_passed_on = request.extensions().get::<Arc<dyn Forwarder>>().is_some();
    let confirmed = match confirm_users(&app.gateway, endpoint, guard).await {
        // The shards have been merged, and their successor admits the request's subrequests.
        Err(_) if is_passed_on && app.gateway.failover.is_leaving() => Ok(()),
        confirmed => confirmed.map_err(Problem::from),
    };
    let is_subrequest = request.extensions().get::<Arc<SubrequestContext>>().is_some();
    let reader = (endpoint == Endpoint::Help && !is_subrequest).then(|| Reader::of(request.headers()));
    let admitted = match confirmed.and_then(|()| app.access.admit(endpoint, &request)) {
        // The frontend that has made the subrequest has checked the client's request.
        Ok(identity) if is_subrequest => Ok((identity, request)),
        Ok(identity) => {
            stated::check(&app, endpoint, route.as_deref(), request).await.map(|it| (identity, it))
        }
        Err(problem) => Err(problem),
    };
    let mut response = match admitted {
        Ok((identity, mut request)) => {
            request.extensions_mut().insert(identity);
            match request.extensions_mut().remove::<Arc<dyn Forwarder>>() {
                Some(forwarder) if fan_out::takes(endpoint, &request) => {
                    let served = Box::pin(fan_out::serve(&app, forwarder, endpoint, request, next)).await;
                    // Subrequests are counted where they run.
                    observation.is_counted = served.is_err();
                    served.unwrap_or_else(|problem| refuse(endpoint, problem))
                }
                _ => run(&app, endpoint, request, next).await,
            }
        }
        Err(problem) => refuse(endpoint, problem),
    };
    if let Some(reader) = reader {
        response = Box::pin(reader.adapt(response)).await;
    }
    // Values are whatever clients stored, so browsers must not guess that one is a page.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    if observation.is_counted && endpoint.handles_whole_values() {
        match response.status().canonical_reason().filter(|_| response.status().is_server_error()) {
            Some(reason) => app.gateway.stats.replies.failed(reason),
            None => app.gateway.stats.replies.served(),
        }
    }
    observation.finish(response.extensions().get::<RequestOutcome>().copied().unwrap_or(RequestOutcome::Ok));
    response
}

/// Runs a request's handler. A write of whole values gets an error if it waits too long for stalled disks. The
/// dispatcher sees to that for the routes that run commands.
async fn run(app: &App, endpoint: Endpoint, request: Request, next: Next) -> Response {
    let writes = endpoint.handles_whole_values() && !request.method().is_safe();
    tokio::select! {
        biased;
        response = super::traced::run(app.gateway.config.trace_sample, endpoint, request, next) => response,
        () = app.gateway.stall().outlasts(), if writes => refuse(endpoint, OpError::Uncertain.into()),
    }
}

/// Confirms that this frontend's cached users are current, because each request logs in anew. See
/// [`tercet_session::freshness`].
async fn confirm_users(
    gateway: &Arc<Gateway>,
    endpoint: Endpoint,
    guard: Option<ShardGuard>,
) -> Result<(), OpError> {
    use Endpoint as E;
    if !gateway.freshness().is_shared() || !gateway.users.is_loaded() || endpoint.is_open() {
        return Ok(());
    }
    let confirm = |since| confirm(gateway, Cached::Users, since);
    let confirmed = match (endpoint, guard) {
        _ if is_diagnostic(endpoint) => {
            let _ = tokio::time::timeout(DIAGNOSTIC_WAIT, confirm(Instant::now() - CHECK_AGE_MAX)).await;
            return Ok(());
        }
        (_, Some(guard)) => guard
            .shard
            .leaving
            .run_until_cancelled(confirm(guard.shard.serving_since))
            .await
            .ok_or(OpError::MOVING)?,
        (E::Get | E::Put | E::Delete | E::Batch | E::Elements | E::KvGet | E::KvPut | E::KvDelete, None) => {
            return Ok(());
        }
        (_, None) => confirm(Instant::now() - CHECK_AGE_MAX).await,
    };
    confirmed.map(drop).map_err(|_| OpError::Loading(Loading::Users))
}

fn refuse(endpoint: Endpoint, problem: Problem) -> Response {
    match endpoint {
        Endpoint::Upstash => upstash::Failure::from(problem).into_response(),
        _ => problem.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_openapi_document_has_every_route_but_the_pages() {
        let routes = routes().into_iter().filter(|(_, endpoint, _)| *endpoint != Endpoint::Help);
        let served: BTreeSet<_> = routes.map(|(path, ..)| path.replace('*', "")).collect();
        assert_eq!(served, openapi::DOCUMENT["paths"].as_object().unwrap().keys().cloned().collect());
    }
}
