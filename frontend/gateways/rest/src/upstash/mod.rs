//! Upstash's REST protocol: any Redis command as a JSON array or as a path.

mod answer;
pub(super) mod sharded;
pub(super) mod subrequest;

use std::sync::LazyLock;

use axum::body::Body;
use axum::response::Response;
use axum::response::sse::Event;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Method, Uri};
use serde_json::value::RawValue;
use tercet_commands::{Property, Reply};
use tercet_common::Database;
use tercet_coordinator::OpError;
use tercet_coordinator::ledger::Holding;
use tercet_session::command::table::{Entry, TABLE};

pub(super) use self::answer::Failure;
use self::answer::{Answer, Format};
use super::access::TOKEN_PARAMETER;
use super::caller::Caller;
use super::channel::{Channel, Words, convert};
use super::problem::{Kind, Problem};
use super::{App, json, path, sse};

/// The names of the commands that answer with a stream of events when they are given as a path.
static STREAMING: LazyLock<Vec<&str>> = LazyLock::new(|| {
    TABLE.commands().filter(|entry| entry.is(Property::StartsStream)).map(|entry| entry.name).collect()
});

/// Run a Redis command
///
/// The command may also be given as a path: `/set/greeting/hello?EX=100`. The body of a `POST` to
/// such a path is one more argument. `/subscribe/{channel}` answers with server-sent events.
#[utoipa::path(post, path = "/", tag = "Upstash", params(Format),
    request_body(content = ref("#/components/schemas/Command"), content_type = "application/json", example = json!(["SET", "greeting", "hello", "EX", 100])),
    responses((status = 200, description = "The command's reply", body = Answer)))]
pub(super) async fn command(caller: Caller, headers: HeaderMap, body: Body) -> Result<Response, Failure> {
    let body = caller.receive_json(body).await?;
    run_one(&caller, &headers, words(json::parse(&body.value)?)?).await
}

/// Run commands in order
///
/// Not atomic. A command that fails does not stop the others.
#[utoipa::path(post, path = "/pipeline", tag = "Upstash", params(Format),
    request_body(content = ref("#/components/schemas/Commands"), content_type = "application/json", example = json!([["INCR", "visits"], ["GET", "greeting"]])),
    responses((status = 200, description = "A reply for each command", body = Vec<Answer>)))]
pub(super) async fn pipeline(caller: Caller, headers: HeaderMap, body: Body) -> Result<Response, Failure> {
    let format = Format::of(&headers)?;
    let body = caller.receive_json(body).await?;
    let (mut accepted, mut refusals) = (Vec::new(), Vec::new());
    for command in commands(&body.value)? {
        refusals.push(check(&caller.app, &command).map(|()| accepted.push(command)).err());
    }
    let mut channel = Channel::open(&caller, Database::ZERO);
    let mut replies = channel.pipeline(accepted).await?.into_iter();
    let reply = |refusal: Option<Problem>| match refusal {
        Some(problem) => Some(Reply::Error(problem.detail.into())),
        None => replies.next(),
    };
    let replies: Vec<_> = refusals.into_iter().filter_map(reply).collect();
    respond(channel, move |held| format.many(&replies, held)).await
}

/// Run commands as one transaction
///
/// As between `MULTI` and `EXEC`, over any keys. With several shards, they need one hash slot.
#[utoipa::path(post, path = "/multi-exec", tag = "Upstash", params(Format),
    request_body(content = ref("#/components/schemas/Commands"), content_type = "application/json", example = json!([["DECRBY", "ada", 5], ["INCRBY", "grace", 5]])),
    responses((status = 200, description = "A reply for each command", body = Vec<Answer>)))]
pub(super) async fn multi_exec(caller: Caller, headers: HeaderMap, body: Body) -> Result<Response, Failure> {
    let format = Format::of(&headers)?;
    let body = caller.receive_json(body).await?;
    let commands = commands(&body.value)?;
    commands.iter().try_for_each(|command| check(&caller.app, command))?;
    let mut channel = Channel::open(&caller, Database::ZERO);
    // Awaited on its own: if MULTI is refused, the commands must not run one by one.
    channel.call(vec!["multi".into()]).await?;
    for queued in channel.pipeline(commands).await? {
        if let Reply::Error(line) = queued {
            return Err(Problem::of_error_line(&line).into());
        }
    }
    match channel.call(vec!["exec".into()]).await? {
        Reply::Array(replies) => respond(channel, move |held| format.many(&replies, held)).await,
        other => Ok(format.one(&other, channel.close())),
    }
}

/// Whether a request that no route has taken is a command given as a path.
pub(super) fn is_path_command(app: &App, method: &Method, target: &Uri) -> bool {
    let name = target.path().split('/').nth(1).unwrap_or_default();
    [Method::GET, Method::POST, Method::PUT].contains(method)
        && app.gateway.table().find(name.as_bytes()).is_some()
}

pub(super) async fn path_command(
    caller: Caller,
    target: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Failure> {
    let body = caller.receive(body).await?;
    match path_words(&target, &body.value)? {
        words if is_streaming(&words) => subscribe(caller, words).await,
        words => run_one(&caller, &headers, words).await,
    }
}

/// Returns the words of a command that is given as a path: the path's segments, then the body, then the
/// query's names and values.
fn path_words(target: &Uri, body: &Bytes) -> Result<Words, Problem> {
    let mut words = target.path().split('/').skip(1).map(path::decode).collect::<Result<Words, _>>()?;
    if is_streaming(&words) {
        return Ok(words);
    }
    if !body.is_empty() {
        words.push(body.clone());
    }
    for (name, value) in path::parameters(target).filter(|(name, _)| name != TOKEN_PARAMETER) {
        words.push(name);
        words.extend(value);
    }
    Ok(words)
}

/// Whether a path names a command that streams its replies. Its query then gives no arguments.
pub(super) fn is_streaming_path(target: &Uri) -> bool {
    path::segment(target, 1).is_ok_and(|name| is_streaming(&vec![name]))
}

fn is_streaming(command: &Words) -> bool {
    STREAMING.iter().any(|name| command[0].eq_ignore_ascii_case(name.as_bytes()))
}

async fn run_one(caller: &Caller, headers: &HeaderMap, command: Words) -> Result<Response, Failure> {
    let format = Format::of(headers)?;
    check(&caller.app, &command)?;
    let mut channel = Channel::open(caller, Database::ZERO);
    let reply = channel.call(command).await?;
    respond(channel, move |held| format.one(&reply, held)).await
}

async fn respond(
    channel: Channel,
    encode: impl FnOnce(Holding) -> Response + Send + 'static,
) -> Result<Response, Failure> {
    let held = channel.close();
    Ok(convert(held.bytes(), || encode(held)).await?)
}

async fn subscribe(mut caller: Caller, command: Words) -> Result<Response, Failure> {
    let mut channel = Channel::open(&caller, Database::ZERO);
    let first = Some(channel.call(command).await?).filter(|reply| *reply != Reply::Null);
    let later = stream::unfold(channel.exchange.within(None), |mut exchange| async move {
        Some((answer::push_line(&*exchange.push().await?), exchange))
    });
    let lines = stream::iter([first.as_ref().map(answer::line)]).chain(later).flat_map(stream::iter);
    let events = lines.map(|line| Event::default().data(line)).take_until(caller.drop_guard());
    Ok(sse::answer(&caller.app, events))
}

fn commands(body: &[u8]) -> Result<Vec<Words>, Problem> {
    let commands: Vec<Vec<&RawValue>> = json::parse(body)?;
    if commands.is_empty() {
        return Err(Problem::bad_request("ERR empty list of commands"));
    }
    commands.into_iter().map(words).collect()
}

/// Converts a JSON array to the words of a command. A string stands for its text, and anything else for its
/// JSON, so a number keeps all its digits.
fn words(command: Vec<&RawValue>) -> Result<Words, Problem> {
    if command.is_empty() {
        return Err(Problem::bad_request("ERR empty command"));
    }
    let word = |raw: &RawValue| match raw.get().as_bytes() {
        quoted @ [b'"', ..] => json::parse::<String>(quoted).map(Bytes::from),
        other => Ok(Bytes::copy_from_slice(other)),
    };
    command.into_iter().map(word).collect()
}

/// Refuses a command that needs a connection of its own, such as one that would end it, or that would not get
/// exactly one reply.
fn check(app: &App, command: &Words) -> Result<(), Problem> {
    let entry @ Entry { name, .. } = app.gateway.table().resolve(command)?;
    if entry.is(Property::StartsStream) {
        return Err(Problem::bad_request(format!("ERR '{name}' streams its replies: request /{name}")));
    }
    if entry.is(Property::NeedsConnection) {
        return Err(Problem::bad_request(format!("ERR '{name}' is not available over REST")));
    }
    let max = app.coordinator.value_bytes_max();
    match command.iter().map(Bytes::len).find(|len| *len > max) {
        Some(len) => {
            Err(Problem::new(Kind::ValueTooLarge, format!("ERR {}", OpError::ValueTooLarge { len, max })))
        }
        None => Ok(()),
    }
}
