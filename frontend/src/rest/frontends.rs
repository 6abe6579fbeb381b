//! `/admin/failover`: a planned change of the active frontend.

use axum::response::{IntoResponse, Response};
use http::{StatusCode, Uri, header};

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
    let to = path::parameter(&target, "to")?;
    let to = to.as_deref().map(String::from_utf8_lossy);
    let Some(successor) = caller.app.gateway.failover.order(to.as_deref()) else {
        let which = if to.is_some() { "no standby of this name" } else { "no standby" };
        return Err(Problem::new(Kind::NoStandby, format!("{which} is ready to take over")));
    };
    Ok((StatusCode::ACCEPTED, [(header::CONTENT_TYPE, TEXT)], format!("{successor} takes over.\n"))
        .into_response())
}
