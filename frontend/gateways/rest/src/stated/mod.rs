//! Refuses a request that states something which its route would ignore: a query parameter, a header, or a field of a
//! body.
//!
//! The OpenAPI document says what each route takes. Any other name is judged by its [`Meaning`]:
//!
//! | The name is | A read | A write |
//! |---|---|---|
//! | meant for Tercet, such as `database`, `ttl` or `match` | refused | refused |
//! | unknown | ignored | refused |
//! | foreign, such as a cache buster | ignored | ignored |

mod names;

use std::collections::HashMap;
use std::sync::LazyLock;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use http::request::Parts;
use http::{Method, Uri};
use serde::de::IgnoredAny;
use serde_json::Value;

use self::names::{Meaning, meaning};
use super::access::TOKEN_PARAMETER;
use super::headers::refuse_encoded;
use super::observe::Endpoint;
use super::openapi::DOCUMENT;
use super::problem::Problem;
use super::v1::value::Pairs;
use super::{App, api, body, json, path, upstash};

/// The longest name, in bytes, that a refusal quotes.
const QUOTED_BYTES_MAX: usize = 64;

/// The parameters and headers that one method of a route takes.
struct Operation {
    parameters: Vec<&'static str>,
    headers: Vec<&'static str>,
    takes_body: bool,
}

/// The operations of the OpenAPI document, by path and then by method in lower case.
static OPERATIONS: LazyLock<HashMap<&str, Vec<(&str, Operation)>>> = LazyLock::new(|| {
    let members = |object: &'static Value| object.as_object().into_iter().flatten();
    let methods = |item| members(item).map(|(method, it)| (method.as_str(), Operation::of(it))).collect();
    members(&DOCUMENT["paths"]).map(|(path, item)| (path.as_str(), methods(item))).collect()
});

/// The description of a command that is given as a path, whose query and body are its arguments.
static PATH_COMMAND: Operation = Operation { parameters: Vec::new(), headers: Vec::new(), takes_body: true };

impl Operation {
    fn of(described: &'static Value) -> Self {
        let named = |place: &str| {
            let all = described["parameters"].as_array().into_iter().flatten();
            all.filter(|it| it["in"] == place).filter_map(|it| it["name"].as_str()).collect()
        };
        Self {
            parameters: named("query"),
            headers: named("header"),
            takes_body: described.get("requestBody").is_some(),
        }
    }

    fn find(route: &str, method: &Method) -> Option<&'static Self> {
        let method = if method == Method::HEAD { "get" } else { method.as_str() };
        let found = OPERATIONS.get(route)?.iter().find(|(name, _)| name.eq_ignore_ascii_case(method));
        found.map(|(_, operation)| operation)
    }
}

/// A request under examination, together with the description of its route.
struct Examined<'a> {
    head: &'a Parts,
    endpoint: Endpoint,
    operation: &'static Operation,
    may_write: bool,
}

/// Returns the request if its route heeds all that it states. `route` is the route's path in the OpenAPI document, and
/// `None` for a command that is given as a path.
pub(super) async fn check(
    app: &App,
    endpoint: Endpoint,
    route: Option<&str>,
    request: Request,
) -> Result<Request, Problem> {
    use Endpoint as E;
    let operation = match (endpoint, route) {
        // These touch no data, and monitoring systems send them parameters of their own.
        (E::Healthz | E::Readyz | E::Metrics | E::AdminStatus | E::Unknown, _) => None,
        (_, Some(route)) => Operation::find(route, request.method()),
        (_, None) => Some(&PATH_COMMAND),
    };
    let Some(operation) = operation else { return Ok(request) };
    let (head, mut body) = request.into_parts();
    let examined = Examined { head: &head, endpoint, operation, may_write: !api::only_reads(&head) };
    match route.is_some() || upstash::is_streaming_path(&head.uri) {
        true => examined.check_query()?,
        false => check_arguments(&head.uri)?,
    }
    examined.check_headers()?;
    if !operation.takes_body && !body.is_end_stream() {
        let (bytes_max, memory) = (app.coordinator.value_bytes_max(), app.gateway.budgets().memory());
        let received =
            Box::pin(body::receive(body, bytes_max, app.body_time, memory, &app.body_permits)).await?;
        check_unused_body(&received.value)?;
        body = Body::empty();
    }
    Ok(Request::from_parts(head, body))
}

impl Examined<'_> {
    fn check_query(&self) -> Result<(), Problem> {
        let taken = &self.operation.parameters;
        // An unknown name may be meant to narrow these answers, which are otherwise a whole document or worker.
        let is_strict = self.may_write || self.endpoint == Endpoint::Worker || taken.contains(&"path");
        for (name, value) in path::parameters(&self.head.uri) {
            // A form sends its empty fields too.
            let is_blank = !self.may_write && value.is_some_and(|value| value.is_empty());
            if is_blank || name == TOKEN_PARAMETER || taken.iter().any(|taken| name == *taken) {
                continue;
            }
            match meaning(&name) {
                Meaning::Foreign => {}
                Meaning::Unknown if !is_strict => {}
                meaning => return Err(self.refusal("parameter", &name, meaning)),
            }
        }
        Ok(())
    }

    fn check_headers(&self) -> Result<(), Problem> {
        let Self { head, may_write, operation, .. } = *self;
        if may_write && operation.takes_body {
            refuse_encoded(&head.headers)?;
        }
        for (name, value) in &head.headers {
            let name = name.as_str();
            let reason = match name {
                "if-match" => "only whole values have ETags, under /v1/kv/{key} and /api/kv/{key}",
                "if-none-match" if may_write => {
                    "only whole values have ETags, under /v1/kv/{key} and /api/kv/{key}"
                }
                "if-unmodified-since" if may_write => "values have no dates, so use `If-Match` with an ETag",
                "idempotency-key" if may_write => "only the routes under /v1 recognize a repeated request",
                "range" | "content-range" if may_write => "a write cannot be limited to a range of bytes",
                "x-http-method-override" | "x-http-method" | "x-method-override"
                    if !value.as_bytes().eq_ignore_ascii_case(head.method.as_str().as_bytes()) =>
                {
                    "send the request with that method"
                }
                _ => {
                    let own = ["x-tercet-", "tercet-", "upstash-", "x-"]
                        .iter()
                        .find_map(|it| name.strip_prefix(it));
                    let meaning = match own.unwrap_or(name) {
                        "db" | "database" => Meaning::Database,
                        "ttl" | "expire" | "expiry" | "expires-in" | "expires-at" | "expires-at-ms"
                            if may_write =>
                        {
                            Meaning::Expiry
                        }
                        _ => continue,
                    };
                    return Err(self.refusal("header", name.as_bytes(), meaning));
                }
            };
            if !operation.headers.iter().any(|taken| taken.eq_ignore_ascii_case(name)) {
                return Err(Problem::bad_request(format!(
                    "this route does not take the header `{name}`: {reason}"
                )));
            }
        }
        Ok(())
    }

    /// Builds the refusal of a name, with the way to get what it probably means. `kind` says where the name stood.
    fn refusal(&self, kind: &str, name: &[u8], meaning: Meaning) -> Problem {
        let taken = &self.operation.parameters;
        let advice = match (meaning, self.endpoint) {
            (Meaning::Database, Endpoint::Upstash) => SELECT_ADVICE.to_owned(),
            (Meaning::Database, _) if taken.contains(&"db") => "name the database with `?db=`".to_owned(),
            (Meaning::Expiry, _) if taken.contains(&"ttl") => "give the seconds as `?ttl=`".to_owned(),
            (Meaning::Expiry, Endpoint::Batch) => "give each `put` its own `ttl`".to_owned(),
            (Meaning::Expiry, Endpoint::Elements | Endpoint::Upstash) => EXPIRE_ADVICE.to_owned(),
            _ if taken.is_empty() => "it takes no parameters".to_owned(),
            _ => format!("its parameters are `{}`", taken.join("`, `")),
        };
        Problem::bad_request(format!("this route does not take the {kind} `{}`: {advice}", quoted(name)))
    }
}

const SELECT_ADVICE: &str = "begin a /pipeline or /multi-exec with SELECT";
const EXPIRE_ADVICE: &str = "use the command's own option, or send EXPIRE or HEXPIRE with it to /multi-exec";

/// Checks the query of a command that is given as a path. Its names and values become arguments, so `/del/cart?db=1`
/// would delete the keys `cart`, `db` and `1` of database 0.
fn check_arguments(target: &Uri) -> Result<(), Problem> {
    let is_copy = path::segment(target, 1)?.eq_ignore_ascii_case(b"copy");
    for (name, _) in path::parameters(target) {
        let advice = match &name.to_ascii_lowercase()[..] {
            b"db" if is_copy => continue,
            b"db" | b"database" => SELECT_ADVICE,
            // Other guesses, such as `namespace`, may well be the fields of a hash.
            b"dbindex" | b"db_index" | b"dbnum" | b"db_num" | b"dbnumber" | b"db_number" => SELECT_ADVICE,
            b"ttl" => EXPIRE_ADVICE,
            _ => continue,
        };
        return Err(Problem::bad_request(format!(
            "ERR the parameter `{}` would become an argument of the command: {advice}; if it is an argument, put \
             it into the path",
            quoted(&name)
        )));
    }
    Ok(())
}

/// Checks the body of a request to a route that takes none. Some clients always send one, so it is refused only if it
/// is a JSON object or a form with a name that is meant for Tercet.
fn check_unused_body(body: &[u8]) -> Result<(), Problem> {
    /// Options are short, so only this many bytes are examined.
    const EXAMINED_BYTES_MAX: usize = 64 * 1024;
    let body = &body[..body.len().min(EXAMINED_BYTES_MAX)];
    let object = json::parse::<Pairs<IgnoredAny>>(body);
    let names: Vec<&[u8]> = match &object {
        Ok(fields) => fields.keys().map(|name| &name.0[..]).collect(),
        Err(_) => {
            let pairs = body.split(|byte| *byte == b'&');
            pairs.filter_map(|pair| Some(&pair[..memchr::memchr(b'=', pair)?])).collect()
        }
    };
    // A client may repeat in the body what the path says.
    let is_meant = |name: &&[u8]| {
        !matches!(*name, b"key" | b"member" | b"field" | b"id")
            && !matches!(meaning(name), Meaning::Foreign | Meaning::Unknown)
    };
    match names.into_iter().find(is_meant) {
        Some(name) => Err(Problem::bad_request(format!(
            "this route takes no body, so it would ignore `{}`: parameters belong in the query",
            quoted(name)
        ))),
        None => Ok(()),
    }
}

/// Refuses a JSON object that has a field other than those `taken`, unless it is a foreign one such as `_comment`.
pub(super) fn check_fields(object: &[u8], taken: &[&str]) -> Result<(), Problem> {
    let fields = json::parse::<Pairs<IgnoredAny>>(object)?;
    let mut others = fields.keys().map(|name| &name.0).filter(|name| taken.iter().all(|it| *name != it));
    match others.find(|name| meaning(name) != Meaning::Foreign) {
        Some(name) => Err(Problem::bad_request(format!(
            "there is no field `{}`: the fields are `{}`",
            quoted(name),
            taken.join("`, `")
        ))),
        None => Ok(()),
    }
}

fn quoted(name: &[u8]) -> impl std::fmt::Display {
    name[..name.len().min(QUOTED_BYTES_MAX)].escape_ascii()
}
