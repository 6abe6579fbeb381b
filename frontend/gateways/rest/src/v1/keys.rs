//! The routes of `/v1/kv/{key}`, which read, write and delete one whole value.

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use serde::Deserialize;
use tercet_common::{Key, UnixMillis, Value};
use utoipa::ToSchema;

use super::done::Done;
use super::heads::Head;
use super::item::{Document, Item, JSON_TAG_SUFFIX, quoted};
use super::store::{self, Expiry, Operation};
use super::value::{AnyValue, NewValue, Type};
use crate::body::{OCTET_STREAM, respond};
use crate::caller::Caller;
use crate::condition::{Conditions, Precondition};
use crate::headers::{accepts, describe_expiry, is_media_type};
use crate::json::{self, JSON};
use crate::path::{Selection, WriteQuery, check_ttl};
use crate::problem::Problem;
use crate::stated::check_fields;

pub(crate) const PREFIX: &str = "/v1/kv/";
/// The media type that marks a body as a [`TypedValue`], rather than the value's own bytes.
const TYPED: &str = "application/vnd.tercet+json";

/// A value of any type. A document that `GET` has returned will do.
#[derive(Deserialize, ToSchema)]
struct TypedValue {
    r#type: Type,
    value: AnyValue,
    /// The `Content-Type` to keep with a string.
    content_type: Option<String>,
    /// Seconds until the key expires, like the parameter `ttl`.
    #[schema(minimum = 1, maximum = 10_000_000_000_i64)]
    ttl: Option<i64>,
    /// When the key expires, in milliseconds since 1970, unless a `ttl` is given.
    expires_at_ms: Option<i64>,
}

impl TypedValue {
    /// The fields of this struct, followed by those with which `GET` describes where a document came from.
    const FIELDS: [&str; 7] = ["type", "value", "content_type", "ttl", "expires_at_ms", "key", "etag"];

    /// Returns the expiry that the body and the parameter `ttl` ask for.
    fn expiry(&self, parameter: Option<i64>) -> Result<Option<Expiry>, Problem> {
        match (parameter, check_ttl(self.ttl)?, self.expires_at_ms) {
            (Some(one), Some(other), _) if one != other => {
                Err(Problem::bad_request("the query and the body give different values of `ttl`"))
            }
            (Some(seconds), ..) | (_, Some(seconds), _) => Ok(Some(Expiry::Seconds(seconds))),
            (None, None, Some(at)) => {
                let seconds = at.saturating_sub(UnixMillis::now().0).saturating_add(999) / 1_000;
                let detail =
                    "`expires_at_ms` has passed, or is centuries away: leave it out, or give a `ttl`";
                check_ttl(Some(seconds)).map_err(|_| Problem::bad_request(detail))?;
                Ok(Some(Expiry::At(UnixMillis(at))))
            }
            (None, None, None) => Ok(None),
        }
    }
}

/// Read a value
///
/// A string comes as its bytes, with the `Content-Type` it was stored with. A collection, and with
/// `Accept: application/json` a string too, comes as a document. `HEAD` gives the headers alone.
#[utoipa::path(get, path = "/v1/kv/{key}", tag = "Keys", params(Selection, Conditions), responses(
    (status = 200, description = "The value", content((Document = "application/json"), ("*/*")), headers(
        ("ETag" = String, description = "Changes with the value, its type and its expiry"),
        ("X-Tercet-Type" = String, description = "The type of the value"),
        ("X-Tercet-TTL" = u64, description = "Seconds until the key expires, if it does"))),
    (status = 304, description = "`If-None-Match` names the current value"),
    (status = 404), (status = 412)))]
pub(crate) async fn get_value(caller: Caller, request: Request) -> Result<Response, Problem> {
    let (request, _) = request.into_parts();
    let key = caller.app.key(PREFIX, &request.uri)?;
    let conditions = Conditions::of(&request.headers)?;
    let get = Operation::get(&caller, key.clone(), Conditions::default())?;
    let (is_head, accepts_json) = (request.method == Method::HEAD, accepts(&request.headers, JSON));
    let judge = |head: &Head| conditions.judge_tags(std::slice::from_ref(&head.tag));
    if (is_head || !conditions.is_empty())
        && let Some((version, head)) = caller.app.heads.recall(&key, accepts_json)
        && (is_head || judge(&head) != Precondition::Proceed)
        && Box::pin(store::has_version(&caller, &key, version)).await?
    {
        let content = [
            (header::CONTENT_TYPE, head.content_type.clone()),
            (header::CONTENT_LENGTH, head.content_length.into()),
        ];
        return answer(&head, judge(&head), || Ok(content.into_response()));
    }

    // The time comes first, because a field of the version that is read may be renewed just afterwards.
    let now = UnixMillis::now();
    let Done::Found(item) = store::one(&caller, get, None).await? else {
        return Err(Problem::key_not_found());
    };
    let (head, body) = represent(&key, &item, accepts_json, now);
    if let Some(version) = item.version {
        caller.app.heads.remember(&key, accepts_json, version, &head);
    }
    let held = || caller.app.hold_answer(head.content_length);
    answer(&head, judge(&head), || Ok(respond(head.content_type.clone(), body, held()?)))
}

/// Returns the head and the body of the answer that shows `item`.
fn represent(key: &Key, item: &Item, accepts_json: bool, now: UnixMillis) -> (Head, Bytes) {
    let mut tag = item.tag(now);
    let (content_type, body) = match &item.entry.value {
        Value::String(bytes) if !accepts_json => {
            let media_type = item.media_type.as_ref().and_then(|name| name.parse().ok());
            (media_type.unwrap_or(OCTET_STREAM), bytes.clone())
        }
        value => {
            if let Value::String(_) = value {
                tag.push_str(JSON_TAG_SUFFIX);
            }
            (HeaderValue::from_static(JSON), json::to_string(&item.document(key, &tag, now)).into())
        }
    };
    let head = Head {
        tag,
        content_type,
        content_length: body.len(),
        data_type: item.entry.value.data_type(),
        expires_at: item.entry.expires_at,
        has_media_type: item.media_type.is_some(),
    };
    (head, body)
}

/// Answers a read whose conditions have the result `precondition`. `proceed` builds the response if they ask for the value.
fn answer(
    head: &Head,
    precondition: Precondition,
    proceed: impl FnOnce() -> Result<Response, Problem>,
) -> Result<Response, Problem> {
    let mut response = match precondition {
        Precondition::Changed => return Err(Problem::precondition_failed()),
        Precondition::Same => StatusCode::NOT_MODIFIED.into_response(),
        Precondition::Proceed => proceed()?,
    };
    let headers = response.headers_mut();
    set_tag(headers, &head.tag);
    describe_expiry(headers, head.expires_at);
    headers.insert("x-tercet-type", HeaderValue::from_static(head.data_type.name()));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(header::VARY, HeaderValue::from_static("accept"));
    if head.has_media_type {
        // A stored page must not run as one of ours, nor a stored script in another site's page.
        headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
        headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-site"));
    }
    Ok(response)
}

/// Store a value
///
/// The body becomes a string, whatever the key held before, and its `Content-Type` is kept. A body
/// of type `application/vnd.tercet+json` describes a value of any type instead.
#[utoipa::path(put, path = "/v1/kv/{key}", tag = "Keys", params(WriteQuery, Selection, Conditions),
    request_body(content(("application/octet-stream"),
        (TypedValue = "application/vnd.tercet+json", example = json!({"type": "hash", "value": {"name": "Ada"}})))),
    responses(
        (status = 201, description = "The key was created", headers(("ETag" = String))),
        (status = 204, description = "The value was replaced", headers(("ETag" = String))),
        (status = 412), (status = 415)))]
pub(crate) async fn put_value(caller: Caller, request: Request) -> Result<Response, Problem> {
    let (request, body) = request.into_parts();
    let key = caller.app.key(PREFIX, &request.uri)?;
    let ttl = WriteQuery::ttl_of(&request.uri)?;
    let conditions = Conditions::of(&request.headers)?;
    let media_type = request.headers.get(header::CONTENT_TYPE);
    let (value, expiry, body) = if is_typed(&request.headers) {
        let body = caller.receive_json(body).await?;
        let typed: TypedValue = json::parse_object(&body.value)?;
        check_fields(&body.value, &TypedValue::FIELDS)?;
        (
            NewValue::parse(typed.r#type, &typed.value, typed.content_type.as_deref())?,
            typed.expiry(ttl)?,
            body,
        )
    } else {
        let body = caller.receive(body).await?;
        (
            NewValue::string(body.value.clone(), media_type.map(HeaderValue::as_bytes))?,
            ttl.map(Expiry::Seconds),
            body,
        )
    };
    let put = Operation::put(&caller, key, conditions, value, expiry)?;
    let id = caller.command_id(put.key(), std::slice::from_ref(&body.value)).await?;
    acknowledge(store::one(&caller, put, id).await?)
}

/// Delete a key
#[utoipa::path(delete, path = "/v1/kv/{key}", tag = "Keys", params(Selection, Conditions),
    responses((status = 204, description = "The key was deleted"), (status = 404), (status = 412)))]
pub(crate) async fn delete_value(caller: Caller, request: Request) -> Result<Response, Problem> {
    let (request, _) = request.into_parts();
    let key = caller.app.key(PREFIX, &request.uri)?;
    let delete = Operation::delete(&caller, key, Conditions::of(&request.headers)?)?;
    let id = caller.command_id(delete.key(), &[]).await?;
    acknowledge(store::one(&caller, delete, id).await?)
}

pub(crate) fn is_typed(headers: &HeaderMap) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|sent| is_media_type(sent.to_str().unwrap_or_default(), TYPED))
}

pub(super) fn status(done: &Done) -> Result<StatusCode, Problem> {
    match done {
        Done::Found(_) => Ok(StatusCode::OK),
        Done::Created(_) => Ok(StatusCode::CREATED),
        Done::Replaced(_) | Done::Deleted => Ok(StatusCode::NO_CONTENT),
        Done::Absent => Err(Problem::key_not_found()),
    }
}

fn acknowledge(done: Done) -> Result<Response, Problem> {
    let mut response = status(&done)?.into_response();
    if let Done::Created(tag) | Done::Replaced(tag) = done {
        set_tag(response.headers_mut(), &tag);
    }
    Ok(response)
}

fn set_tag(headers: &mut HeaderMap, tag: &str) {
    headers.insert(header::ETAG, quoted(tag).try_into().expect("a tag is ASCII"));
}
