//! `/v1/batch`: several operations in one request.

use std::collections::HashSet;

use axum::body::Body;
use axum::response::Response;
use futures_util::future::join_all;
use http::Uri;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tercet_common::{Database, Key, UnixMillis};
use utoipa::ToSchema;

use super::done::Done;
use super::item::{Document, quoted};
use super::keys::status;
use super::store::{self, Operation};
use super::value::{AnyValue, NewValue, Type};
use crate::rest::caller::Caller;
use crate::rest::condition::Conditions;
use crate::rest::json::{self, Text};
use crate::rest::path::{self, Selection};
use crate::rest::problem::{Problem, ProblemDocument};
use crate::session::budget::Reserved;

const OPERATIONS_MAX: usize = 10_000;
/// Operations of a batch that is not atomic which run at the same time.
const CONCURRENT_MAX: usize = 128;

/// Operations to run in order.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Batch {
    /// Run all operations at one moment, or none.
    #[serde(default)]
    atomic: bool,
    #[schema(max_items = 10_000)]
    operations: Vec<BatchOperation>,
}

/// One operation, like a request to `/v1/kv/{key}`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct BatchOperation {
    #[schema(inline)]
    op: Verb,
    key: Text,
    /// Required for `put`.
    value: Option<AnyValue>,
    /// For `put`; `string` by default.
    r#type: Option<Type>,
    /// For `put` of a string.
    content_type: Option<String>,
    /// For `put`: seconds until the key expires.
    #[schema(minimum = 1, maximum = 10_000_000_000_i64)]
    ttl: Option<i64>,
    /// As the header `If-Match`.
    if_match: Option<String>,
    /// As the header `If-None-Match`.
    if_none_match: Option<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Verb {
    Get,
    Put,
    Delete,
}

/// A result for each operation, in their order.
#[derive(Default, Serialize, ToSchema)]
struct BatchResults {
    results: Vec<BatchResult>,
}

/// The outcome of one operation.
#[derive(Default, Serialize, ToSchema)]
struct BatchResult {
    /// The status that a request of its own would have got.
    status: u16,
    /// The result of `get`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Document, required = false)]
    document: Option<Box<RawValue>>,
    /// Of the value that `put` has stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<ProblemDocument>,
}

/// Run several operations
///
/// Each operation succeeds or fails on its own, and those on one key run in order. An atomic batch
/// is a transaction over any keys: all conditions are judged first, and if one fails, nothing is
/// done. A batch with a malformed operation is refused as a whole.
#[utoipa::path(post, path = "/v1/batch", tag = "Keys", params(Selection),
    request_body(content = Batch, example = json!({"atomic": true, "operations": [
        {"op": "put", "key": "user:7", "value": "Ada", "if_none_match": "*"},
        {"op": "delete", "key": "invitation:7"}]})),
    responses((status = 200, description = "The results", body = BatchResults), (status = 412)))]
pub(in crate::rest) async fn run_batch(caller: Caller, target: Uri, body: Body) -> Result<Response, Problem> {
    let database = caller.app.database(&target)?;
    let body = caller.app.receive_json(body).await?;
    let batch: Batch = json::parse_object(&body.value)?;
    if batch.operations.len() > OPERATIONS_MAX {
        return Err(Problem::bad_request(format!("a batch has at most {OPERATIONS_MAX} operations")));
    }
    let parse = |(index, operation): (usize, BatchOperation)| {
        let numbered =
            |problem: Problem| Problem::new(problem.kind, format!("operation {index}: {}", problem.detail));
        operation.parse(&caller, database).map_err(numbered)
    };
    let operations: Vec<_> = batch.operations.into_iter().enumerate().map(parse).collect::<Result<_, _>>()?;

    let idempotency = caller.idempotency.map(|request| request.with(std::slice::from_ref(&body.value)));
    let id = |nth| idempotency.map(|request| request.id(nth));
    if let Some(id) = id(0).filter(|_| !batch.atomic && !operations.is_empty()) {
        store::bind(&caller.app, id).await?;
    }
    let (mut answer, mut held) = (BatchResults::default(), Reserved::default());
    let mut operations = operations.into_iter().peekable();
    while operations.peek().is_some() {
        let mut seen = HashSet::new();
        let mut fits = |next: &Operation| {
            batch.atomic || (seen.len() < CONCURRENT_MAX && seen.insert(next.key().clone()))
        };
        let group: Vec<_> = std::iter::from_fn(|| operations.next_if(&mut fits)).collect();
        let keys: Vec<_> = group.iter().map(|operation| operation.key().clone()).collect();
        let outcomes: Vec<_> = match batch.atomic {
            true => store::all(&caller, group, id(0)).await?.into_iter().map(Ok).collect(),
            false => {
                let numbered = group.into_iter().zip(answer.results.len() + 1..);
                join_all(numbered.map(|(operation, nth)| store::one(&caller, operation, id(nth)))).await
            }
        };
        for (key, outcome) in keys.iter().zip(outcomes) {
            let result = outcome.and_then(|done| BatchResult::of(&caller, key, &done, &mut held));
            answer.results.push(result.unwrap_or_else(BatchResult::from));
        }
    }
    Ok(json::answer(&answer, held))
}

impl BatchOperation {
    fn parse(self, caller: &Caller, database: Database) -> Result<Operation, Problem> {
        let key = Key::new(database, self.key.0).map_err(|e| Problem::bad_request(e.to_string()))?;
        let conditions = Conditions::of_lines(self.if_match.as_deref(), self.if_none_match.as_deref())?;
        let is_bare = self.r#type.is_none() && self.content_type.is_none() && self.ttl.is_none();
        match (self.op, self.value) {
            (Verb::Put, Some(value)) => {
                let value =
                    NewValue::parse(self.r#type.unwrap_or_default(), &value, self.content_type.as_deref())?;
                Operation::put(caller, key, conditions, value, path::check_ttl(self.ttl)?)
            }
            (Verb::Put, None) => Err(Problem::bad_request("`put` needs a `value`")),
            (Verb::Get, None) if is_bare => Operation::get(caller, key, conditions),
            (Verb::Delete, None) if is_bare => Operation::delete(caller, key, conditions),
            _ => Err(Problem::bad_request("only `put` takes `value`, `type`, `content_type` and `ttl`")),
        }
    }
}

impl BatchResult {
    fn of(caller: &Caller, key: &Key, done: &Done, held: &mut Reserved) -> Result<Self, Problem> {
        let (mut result, now) =
            (Self { status: status(done)?.as_u16(), ..Self::default() }, UnixMillis::now());
        match done {
            Done::Found(item) => {
                result.document = to_raw_value(&item.document(key, &item.tag(now), now)).ok();
                held.add(
                    &caller.app.gateway.memory,
                    result.document.as_ref().map_or(0, |json| json.get().len()),
                )?;
            }
            Done::Created(tag) | Done::Replaced(tag) => result.etag = Some(quoted(tag)),
            Done::Deleted | Done::Absent => {}
        }
        Ok(result)
    }
}

impl From<Problem> for BatchResult {
    fn from(problem: Problem) -> Self {
        Self {
            status: problem.kind.facts().status.as_u16(),
            problem: Some(problem.into()),
            ..Self::default()
        }
    }
}
