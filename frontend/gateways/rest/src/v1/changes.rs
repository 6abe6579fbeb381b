//! `/v1/changes`: the change feed ([`tercet_coordinator::feed`]) as server-sent events.

use std::time::{Duration, Instant};

use axum::response::Response;
use axum::response::sse::Event as SseEvent;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Uri};
use serde::Deserialize;
use tercet_common::{KeyFilter, Row, UnixMillis};
use tercet_coordinator::feed::{Cursor, Event, Feed, VALUE_BYTES_MAX};
use tercet_runner::rows;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::sleep;
use utoipa::IntoParams;

use super::item::Document;
use crate::caller::Caller;
use crate::collection::Json;
use crate::json::{self, Text};
use crate::path::{self, Prefix, Selection};
use crate::problem::{Kind, Problem};
use crate::sse;

/// The maximum number of open change feeds. Each feed reads the values of its keys for itself.
pub(crate) const FEEDS_MAX: usize = 256;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest interval between two `checkpoint` events with no change between them. Such events advance the
/// resume point of a client whose keys do not change.
const QUIET_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ChangesQuery {
    /// The id of an event to resume after, if there is no `Last-Event-ID`. With `0`, the feed
    /// begins with all keys that exist.
    since: Option<String>,
}

/// Follow changes
///
/// After every acknowledged change, its key is reported at least once, as that change or a later
/// one has left it: `put` carries a document, `delete` the key. `checkpoint` carries the id to
/// resume from. After `reset`, all keys that exist are sent up to the next `checkpoint`.
#[utoipa::path(get, path = "/v1/changes", tag = "Keys",
    params(Prefix, ChangesQuery, Selection,
        ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "The last id that was received.")),
    responses((status = 200, description = "Server-sent events, without end", content_type = "text/event-stream"),
        (status = 429)))]
pub(crate) async fn follow_changes(
    mut caller: Caller,
    target: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let _admitted = caller.admit("scan", None, 0).await?;
    let app = caller.app.clone();
    let filter =
        KeyFilter { database: app.database(&target)?, prefix: Prefix::of(&target)?.prefix, data_type: None };
    if app.gateway.is_cache(filter.database) {
        let text =
            format!("database {} is a cache, which has no change feed; use keyspace events", filter.database);
        return Err(Problem::bad_request(text));
    }
    let resumed = headers.get("last-event-id").map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    let from = resumed.filter(|id| !id.is_empty()).or(path::query::<ChangesQuery>(&target)?.since);
    let from =
        from.map(|id| Cursor::parse(&id).ok_or_else(|| Problem::bad_request("this is no id of an event")));
    let from = from.transpose()?;
    let workers = caller.coordinator().engine().inspect();
    let workers = workers.ok_or_else(|| Problem::new(Kind::UnknownPath, "this store has no journals"))?;
    let permit = app.feeds.clone().try_acquire_owned();
    let _permit = permit
        .map_err(|_| Problem::new(Kind::TooManyFeeds, format!("{FEEDS_MAX} feeds are open already")))?;
    let feed = Feed::open(caller.coordinator().clone(), workers, filter, from).await?;

    let leaving = caller.drop_guard();
    let follower = Follower { caller, feed, quiet_since: None, _permit };
    let events = stream::unfold(follower, |mut follower| async move {
        // The feed ends when its user is deleted or loses the permission.
        follower.caller.may("scan", None).then_some(())?;
        Some((follower.next().await, follower))
    });
    Ok(sse::answer(&app, events.flat_map(stream::iter).take_until(leaving)))
}

struct Follower {
    caller: Caller,
    feed: Feed,
    /// The time at which the last event was sent, if that event was a checkpoint.
    quiet_since: Option<Instant>,
    _permit: OwnedSemaphorePermit,
}

impl Follower {
    async fn next(&mut self) -> Vec<SseEvent> {
        if self.feed.is_idle() {
            sleep(POLL_INTERVAL).await;
        }
        match self.feed.step().await {
            Ok(events) => events.into_iter().filter_map(|event| self.encode(event)).collect(),
            Err(error) => {
                sleep(RETRY_INTERVAL).await;
                vec![SseEvent::default().comment(format!("waiting: {error}"))]
            }
        }
    }

    /// Encodes a change as a server-sent event, or returns `None` if this client does not get it.
    fn encode(&mut self, event: Event) -> Option<SseEvent> {
        let named = |name| SseEvent::default().event(name);
        let encoded = match &event {
            Event::Put(row) => {
                self.caller.may_see(row).then_some(())?;
                named("put").data(document(row)?)
            }
            Event::Delete(key) => {
                self.caller.may("get", Some(key)).then_some(())?;
                named("delete").data(serde_json::json!({"key": Text(key.bytes())}).to_string())
            }
            // A client that is cut off before the next checkpoint has to start over.
            Event::Reset => named("reset").id(Cursor::default().to_string()).data("{}"),
            Event::Checkpoint(_)
                if self.quiet_since.is_some_and(|at| at.elapsed() < QUIET_CHECKPOINT_INTERVAL) =>
            {
                return None;
            }
            Event::Checkpoint(cursor) => named("checkpoint").id(cursor.to_string()).data("{}"),
        };
        self.quiet_since = matches!(event, Event::Checkpoint(_)).then(Instant::now);
        Some(encoded)
    }
}

fn document(row: &Row) -> Option<String> {
    let small = Some(row).filter(|row| row.content.data_len() <= VALUE_BYTES_MAX);
    let entry = rows::entry(small).ok().flatten();
    let mut document = Document::outline(&row.key, row.content.data_type()?, row.content.expires_at());
    document.value = entry.as_ref().map(|entry| Json(&entry.value, UnixMillis::now()));
    Some(json::to_string(&document))
}
