//! `/admin/failover` and `/admin/shards`: planned changes of the active frontends.

use axum::response::{IntoResponse, Response};
use http::{StatusCode, Uri, header};
use tercet_config::NEEDS_A_CLUSTER;
use tercet_session::resharding;

use super::caller::Caller;
use super::kv::TEXT;
use super::path;
use super::problem::{Kind, Problem};

/// Have the active frontend hand over to a standby
#[utoipa::path(post, path = "/admin/failover", tag = "Cluster",
    params(("to" = Option<String>, Query, description = "The name of the standby; any if absent")),
    responses((status = 202, description = "Begun; `/admin/status` shows who is active", body = String),
        (status = 409)))]
pub(super) async fn failover(caller: Caller, target: Uri) -> Result<Response, Problem> {
    caller.permit("sentinel|failover", None)?;
    if caller.app.gateway.config.has_one_database {
        let detail = format!("a failover {NEEDS_A_CLUSTER}; stop this process, and a standby takes over");
        return Err(Problem::new(Kind::NoStandby, detail));
    }
    let to = path::parameter(&target, "to")?;
    let to = to.as_deref().map(String::from_utf8_lossy);
    let Some(successor) = caller.app.gateway.failover.order(to.as_deref()) else {
        let which = if to.is_some() { "no standby of this name" } else { "no standby" };
        return Err(Problem::new(Kind::NoStandby, format!("{which} is ready to take over")));
    };
    Ok((StatusCode::ACCEPTED, [(header::CONTENT_TYPE, TEXT)], format!("{successor} takes over.\n"))
        .into_response())
}

/// Change the number of shards
#[utoipa::path(post, path = "/admin/shards", tag = "Cluster",
    params(("count" = u16, Query, description = "The new number of shards", minimum = 1, maximum = 64)),
    responses((status = 202, description = "Begun; `/admin/status` shows the shards", body = String),
        (status = 409)))]
pub(super) async fn reshard(caller: Caller, target: Uri) -> Result<Response, Problem> {
    caller.permit("sentinel|failover", None)?;
    let count =
        path::parameter(&target, "count")?.and_then(|count| str::from_utf8(&count).ok()?.parse().ok());
    let count = count.ok_or_else(|| Problem::bad_request("the parameter `count` has to be a number"))?;
    resharding::reshard(&caller.app.gateway, count)
        .await
        .map_err(|reason| Problem::new(Kind::ReshardingRefused, reason))?;
    Ok((StatusCode::ACCEPTED, [(header::CONTENT_TYPE, TEXT)], "The change has begun.\n").into_response())
}
