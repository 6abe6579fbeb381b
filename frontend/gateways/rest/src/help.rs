//! The routes for health, metrics, status and help.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use serde::{Deserialize, Serialize};
use strum::IntoEnumIterator;
use tercet_coordinator::status::ClusterStatus;
use utoipa::{IntoParams, ToSchema};

use super::caller::Caller;
use super::headers::accepts;
use super::problem::{Kind, Problem};
use super::{App, gauges, page, path};

const INDEX: &str = "\
Tercet: a distributed, fault-tolerant key-value store. Redis clients: port 6379. This is the REST gateway.

  POST   /api/kv/{key}         store the body (PUT does the same; ?ttl=SECONDS lets it expire)
  GET    /api/kv/{key}         read
  DELETE /api/kv/{key}         delete
  GET    /api/kv/workers       active workers
  GET    /api/kv/worker/{id}   every pair that a worker holds (?limit=, ?cursor=, ?format=ndjson)
         ?db=1 behind any of these paths names a numbered database, as SELECT does

  GET    /v1/kv/{key}          the value alone, with its Content-Type (also HEAD, PUT, DELETE)
  GET    /v1/kv?prefix=        list keys
  POST   /v1/batch             several operations, atomic on request
  GET    /v1/changes?prefix=   follow changes as server-sent events
  POST   /                     any Redis command as a JSON array, as Upstash's clients send it
  GET    /docs, /openapi.json  all routes, for people and for programs

  GET    /                     in a browser: the state of the cluster
  GET    /healthz              this process lives
  GET    /readyz               every key can be read and written (?scope=frontend: some can)
  GET    /metrics              for Prometheus
  GET    /admin/status         the cluster as JSON
  GET    /admin/space?prefix=  what takes the space: the bytes by prefix, and the largest keys
  POST   /admin/workers/{id}/drain   have a worker hand over what it holds (DELETE: let it stay)
  POST   /admin/failover       have the active frontend hand over to a standby
  GET    /problems             the errors, explained

  curl -X POST http://127.0.0.1:8080/api/kv/greeting -d 'Hello Distributed World'
  curl http://127.0.0.1:8080/api/kv/greeting
";

/// Show the status page
///
/// Clients that do not ask for HTML get a list of the routes.
#[utoipa::path(get, path = "/", tag = "Cluster",
    params(("key" = Option<String>, Query, description = "The key that the page opens"),
        ("match" = Option<String>, Query, description = "The pattern that the page searches for"),
        ("type" = Option<String>, Query, description = "The type of keys that it searches for"),
        ("page" = Option<String>, Query, description = "The number of the page of matches that it shows"),
        ("space" = Option<String>, Query, description = "The prefix for which it shows what takes the space"),
        path::Selection),
    responses((status = 200, description = "The page", content(("text/html"), ("text/plain")))))]
pub(super) async fn index(caller: Caller, target: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    // Malformed parameters are refused whichever answer the client asks for.
    path::database_of(&target, caller.app.coordinator.databases())?;
    path::parameter(&target, "key")?;
    let page = match accepts(&headers, "text/html") {
        true => page::status::serve(&caller, &target).await?,
        false => {
            INDEX.replace("http://127.0.0.1:8080", &page::docs::base_url(&caller, &headers)).into_response()
        }
    };
    Ok(([(header::VARY, "accept")], page).into_response())
}

pub(super) async fn problems() -> String {
    Kind::iter().map(explain).collect()
}

/// Serves `/problems/{name}`, the explanation that the `type` of a problem document points to.
pub(super) async fn problem(Path(name): Path<String>) -> Result<String, Problem> {
    let kind = name
        .parse::<Kind>()
        .map_err(|_| Problem::new(Kind::UnknownPath, "`GET /problems` lists the problems"))?;
    Ok(explain(kind))
}

fn explain(kind: Kind) -> String {
    let facts = kind.facts();
    format!("{kind} ({})\n{}\n{}\n\n", facts.status, facts.title, facts.meaning)
}

/// Check that the process lives
#[utoipa::path(get, path = "/healthz", tag = "Cluster",
    responses((status = 200, description = "It does", body = String),
        (status = 503, description = "Its command threads are stuck", body = String)))]
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ReadyQuery {
    /// With `frontend`, it is enough that this frontend can serve some keys. For load balancers.
    #[param(inline)]
    scope: Option<Scope>,
}

#[derive(Deserialize, ToSchema, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Scope {
    Cluster,
    Frontend,
}

/// Whether keys can be read and written.
#[derive(Serialize, ToSchema)]
struct Readiness {
    ready: bool,
    /// Why some keys are unavailable.
    reasons: Vec<String>,
    /// All that is wrong, if anything is. `/admin/status` has the causes, since this route needs no password.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    conditions: Vec<ShortCondition>,
}

#[derive(Serialize, ToSchema)]
struct ShortCondition {
    name: String,
    /// `critical`, `problem` or `warning`.
    severity: &'static str,
    part: String,
}

/// Check that every key can be read and written
#[utoipa::path(get, path = "/readyz", tag = "Cluster", params(ReadyQuery),
    responses((status = 200, description = "Ready", body = Readiness),
        (status = 503, description = "Not ready", body = Readiness)))]
pub(super) async fn readyz(State(app): State<Arc<App>>, target: Uri) -> Response {
    let is_about_frontend = match path::query::<ReadyQuery>(&target) {
        Ok(query) => query.scope == Some(Scope::Frontend),
        Err(problem) => return problem.into_response(),
    };
    // A probe of this frontend must not wait for another one.
    let cluster = if is_about_frontend {
        app.coordinator.frontend_status()
    } else {
        app.coordinator.cluster_status().await
    };
    let cluster = app.gateway.judge(cluster);
    let mut readiness = Readiness::of(&cluster);
    if is_about_frontend {
        // If some partitions have no quorum, a stall may only mean that clients have not asked for keys of
        // the other partitions.
        let is_stalled = !cluster.stalls.is_empty() && cluster.partitions.unavailable == 0;
        let reaches_keys =
            cluster.epoch > 0 && cluster.partitions.unavailable < cluster.partitions.total && !is_stalled;
        let redirects = app.gateway.failover.is_standby()
            && app.coordinator.shards().is_some_and(|shards| shards.map().leads_elsewhere());
        readiness.ready |= (reaches_keys || redirects) && app.gateway.users.is_loaded();
        readiness.reasons.retain(|_| !(redirects && readiness.ready));
    }
    if readiness.ready && !app.gateway.users.kept().fit() {
        readiness.ready = false;
        readiness.reasons.push("the frontend has yet to compare its settings with the cluster's".to_owned());
    }
    let status = if readiness.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(readiness)).into_response()
}

impl Readiness {
    fn of(status: &ClusterStatus) -> Self {
        let reasons = status.conditions().iter().filter(|it| it.ends_readiness()).map(|it| it.cause.clone());
        let conditions = status.conditions().iter().map(|it| ShortCondition {
            name: it.name.clone(),
            severity: it.severity.into_str(),
            part: it.part.clone(),
        });
        Self { ready: status.ready, reasons: reasons.collect(), conditions: conditions.collect() }
    }
}

/// Read the metrics
#[utoipa::path(get, path = "/metrics", tag = "Cluster",
    responses((status = 200, description = "In Prometheus's text format", body = String)))]
pub(super) async fn metrics(caller: Caller) -> Result<Response, Problem> {
    caller.permit("info", None)?;
    render_metrics(&caller.app)
}

pub(super) fn render_metrics(app: &App) -> Result<Response, Problem> {
    const EXPOSITION: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    let Some(prometheus) = &app.prometheus else {
        return Err(Problem::new(Kind::UnknownPath, "this process exports no metrics"));
    };
    gauges::collect(app);
    let (all, status) = (prometheus.render(), app.gateway.own_status());
    let mut text = match &status {
        Some(status) => {
            let known = Vec::from_iter(status.workers.iter().map(|worker| worker.id.as_str()));
            gauges::without_other_workers(&all, &known)
        }
        None => without_cluster_gauges(&all),
    };
    text += &gauges::conditions(&app.gateway.conditions_in(status));
    Ok(([(header::CONTENT_TYPE, EXPOSITION)], text).into_response())
}

/// Removes the gauges about the cluster from a standby's metrics. They would repeat those of the active
/// frontend, or be left over from when the standby was active itself.
fn without_cluster_gauges(text: &str) -> String {
    const OWN: [&str; 7] = [
        "tercet_build_info",
        "tercet_clients",
        "tercet_clock_skew",
        "tercet_frontend_active",
        "tercet_search_bytes",
        "tercet_search_indexes",
        "tercet_slots_served",
    ];
    let is_about_cluster = |line: &str| {
        let gauge = line.strip_prefix("# TYPE ").and_then(|rest| rest.strip_suffix(" gauge"));
        gauge.is_some_and(|name| name.starts_with("tercet_") && !OWN.iter().any(|own| name.starts_with(own)))
    };
    text.split_inclusive("\n\n").filter(|family| !family.lines().any(is_about_cluster)).collect()
}

/// Read the state of the cluster
#[utoipa::path(get, path = "/admin/status", tag = "Cluster",
    responses((status = 200, description = "What `tercet status` shows", body = Object)))]
pub(super) async fn admin_status(caller: Caller) -> Result<Response, Problem> {
    caller.permit("info", None)?;
    let status = caller.app.coordinator.cluster_status().await;
    Ok(Json(shown_to(&caller, status)).into_response())
}

/// Prepares the cluster's status for a caller: judges its health, and leaves out the names of keys unless the
/// caller may list all keys. The state of search indexes also needs FT.INFO.
pub(super) fn shown_to(caller: &Caller, mut status: ClusterStatus) -> ClusterStatus {
    let may_list = !caller.identity.is_provisional && caller.may("scan", None) && caller.viewer().sees_all();
    status.damaged.names.retain(|_| may_list);
    let mut status = caller.app.gateway.judge(status);
    status.indexes.retain(|_| may_list && caller.may("ft.info", None));
    status
}

pub(super) async fn unknown_path() -> Problem {
    Problem::new(Kind::UnknownPath, "`GET /` lists what there is")
}

/// Answers a request whose method the resource does not support. The router adds the `Allow` header.
pub(super) async fn method_not_allowed() -> Problem {
    Problem::new(Kind::MethodNotAllowed, "the `Allow` header lists the methods that this resource knows")
}
