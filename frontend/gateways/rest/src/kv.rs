//! The routes of `/api/kv/{key}`, which read, write and delete one value.

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use tercet_common::{Content, UnixMillis};
use tercet_coordinator::{Change, OpError, Written};

use super::body::Pieces;
use super::caller::Caller;
use super::collection;
use super::condition::{Conditions, Precondition, describe};
use super::headers::describe_expiry;
use super::path::{KV, Selection, WriteQuery};
use super::problem::Problem;

pub(super) const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// Store a value
///
/// The body becomes the value, whatever its `Content-Type`.
#[utoipa::path(method(post, put), path = "/api/kv/{key}", tag = "Text",
    params(WriteQuery, Selection, Conditions), request_body(content_type = "application/octet-stream"),
    responses((status = 200, description = "`Stored successfully.` and the replicas", body = String),
        (status = 412), (status = 415)))]
pub(super) async fn write(caller: Caller, request: Request) -> Result<Response, Problem> {
    let app = &caller.app;
    let key = app.key(KV, request.uri())?;
    caller.permit("set", Some(&key))?;
    let ttl = WriteQuery::ttl_of(request.uri())?;
    let conditions = Conditions::of(request.headers())?;
    let mut body = caller.receive(request.into_body()).await?;
    let value = std::mem::take(&mut body.value);

    let blind = conditions.is_empty();
    let mut permit = caller.admit("set", Some(&key), value.len()).await?;
    app.coordinator.hub().accessed(&key);
    let written = permit.coordinator.write(key, blind, move |current, now| {
        match conditions.judge(current.map(|row| row.ballot)) {
            Precondition::Proceed => {
                let expires_at = ttl.map(|seconds| UnixMillis(now.0.saturating_add(seconds * 1_000)));
                (Change::Write(Content::string(value.clone(), expires_at)), true)
            }
            Precondition::Changed | Precondition::Same => (Change::Keep, false),
        }
    });
    match app.with_answer_timeout(permit.write(written), OpError::Uncertain).await? {
        (written, true) => Ok(acknowledge("Stored", &written)),
        (_, false) => Err(Problem::precondition_failed()),
    }
}

/// Read a value
#[utoipa::path(get, path = "/api/kv/{key}", tag = "Text", operation_id = "get_text", params(Selection, Conditions),
    responses((status = 200, description = "`Value: … (Source: w1)`", body = String),
        (status = 304, description = "`If-None-Match` names the current version"), (status = 404), (status = 412)))]
pub(super) async fn read(caller: Caller, target: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let app = &caller.app;
    let key = app.key(KV, &target)?;
    let _permit = caller.admit("get", Some(&key), 0).await?;
    app.coordinator.hub().accessed(&key);
    let conditions = Conditions::of(&headers)?;
    // The time comes first, because a field of the version that is read may be renewed just afterwards.
    let now = UnixMillis::now();
    let found = caller.coordinator().read_stored(key, true);
    let Some(found) = app.with_answer_timeout(found, OpError::ReadUnavailable).await? else {
        return Err(Problem::key_not_found());
    };
    let row = found.row;
    caller.permit_value(&row.key, row.content.data_type())?;
    let mut response = match conditions.judge(Some(row.ballot)) {
        Precondition::Changed => return Err(Problem::precondition_failed()),
        Precondition::Same => StatusCode::NOT_MODIFIED.into_response(),
        Precondition::Proceed => {
            let value = collection::fetch_shown(row.clone(), now, &app.coordinator).await?;
            let held = app.hold_answer(value.len())?;
            let source = format!(" (Source: {})", found.source);
            let text = Pieces::new([Bytes::from_static(b"Value: "), value, source.into()], Some(held));
            ([(header::CONTENT_TYPE, TEXT)], Body::new(text)).into_response()
        }
    };
    let headers = response.headers_mut();
    describe(headers, row.ballot, &row.clock);
    // A cache may keep the answer but must ask whether it still holds.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    describe_expiry(headers, row.content.expires_at());
    Ok(response)
}

/// Delete a key
#[utoipa::path(delete, path = "/api/kv/{key}", tag = "Text",
    params(Selection, Conditions),
    responses((status = 200, description = "`Deleted successfully.` and the replicas", body = String),
        (status = 404), (status = 412)))]
pub(super) async fn delete(caller: Caller, target: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let app = &caller.app;
    let key = app.key(KV, &target)?;
    let _permit = caller.admit("del", Some(&key), 0).await?;
    let conditions = Conditions::of(&headers)?;
    let written = caller.coordinator().update_outline(key, move |current, _| {
        match (conditions.judge(current.map(|row| row.ballot)), current) {
            (Precondition::Proceed, Some(_)) => (Change::Write(Content::Tombstone), Ok(())),
            (_, None) => (Change::Keep, Err(Problem::key_not_found())),
            (Precondition::Changed | Precondition::Same, Some(_)) => {
                (Change::Keep, Err(Problem::precondition_failed()))
            }
        }
    });
    let (written, outcome) = app.with_answer_timeout(written, OpError::Uncertain).await?;
    outcome.map(|()| acknowledge("Deleted", &written))
}

fn acknowledge(done: &str, written: &Written) -> Response {
    let mut response = ([(header::CONTENT_TYPE, TEXT)], acknowledgement(done, written)).into_response();
    if done == "Stored" {
        describe(response.headers_mut(), written.ballot, &written.clock);
    }
    response
}

/// Returns the text that acknowledges a write and names its replicas. Its wording must stay exactly that of
/// the older service whose API `/api/kv` replaces.
fn acknowledgement(done: &str, written: &Written) -> String {
    let synchronous = written.synchronous.iter().map(|id| id.as_str()).collect::<Vec<_>>().join(", ");
    let asynchronous = written.asynchronous.as_ref().map_or("None (Quorum fallback used)", |id| id.as_str());
    format!(
        "{done} successfully. {{Synchronous Replicas: [{synchronous}]}}, {{Asynchronous Replica: {asynchronous}}}"
    )
}

#[cfg(test)]
mod tests {
    use tercet_common::{Ballot, VectorClock, WorkerId};

    use super::*;

    #[test]
    fn the_acknowledgement_has_the_exact_original_wording() {
        let id = |id| WorkerId::new(id).unwrap();
        let mut written = Written {
            ballot: Ballot::ZERO,
            clock: VectorClock::new(),
            synchronous: vec![id("w1"), id("w2")],
            asynchronous: Some(id("w3")),
        };
        assert_eq!(
            acknowledgement("Stored", &written),
            "Stored successfully. {Synchronous Replicas: [w1, w2]}, {Asynchronous Replica: w3}"
        );
        written.asynchronous = None;
        assert_eq!(
            acknowledgement("Stored", &written),
            "Stored successfully. {Synchronous Replicas: [w1, w2]}, {Asynchronous Replica: None (Quorum fallback used)}"
        );
    }
}
