//! `/v1/outlines` gives the type, the expiry and the size of some keys, without their values. The page keeps its list of
//! keys up to date with it.

use axum::body::Body;
use axum::response::Response;
use futures_util::future::try_join_all;
use http::Uri;
use serde::{Deserialize, Serialize};
use tercet_common::{Key, Row};
use tercet_coordinator::OpError;
use utoipa::ToSchema;

use super::value::Type;
use crate::caller::Caller;
use crate::fan_out::{ShardedRequest, lost};
use crate::json::{self, Text};
use crate::path::Selection;
use crate::problem::Problem;

const KEYS_MAX: usize = 1_000;
/// The most keys that are read at the same time. A read brings a value of up to a mebibyte along.
const CONCURRENT_MAX: usize = 16;

/// The keys that are asked about.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct OutlinedKeys {
    #[schema(max_items = 1_000)]
    keys: Vec<Text>,
}

/// The facts about each key, in their order.
#[derive(Serialize, Deserialize, ToSchema)]
struct Outlines {
    outlines: Vec<Outline>,
}

/// The facts about one key. There are none if it does not exist, or the user may not read it.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
struct Outline {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Type, required = false)]
    r#type: Option<String>,
    /// When the key expires, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<i64>,
    /// The key's size, if the user may run MEMORY USAGE.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<usize>,
}

/// Read the type, expiry and size of keys
///
/// This does not count as a use of the keys, so it changes nothing about their eviction.
#[utoipa::path(post, path = "/v1/outlines", tag = "Keys", params(Selection),
    request_body(content = OutlinedKeys, example = json!({"keys": ["user:7", "cart:7"]})),
    responses((status = 200, description = "The facts", body = Outlines)))]
pub(crate) async fn read_outlines(caller: Caller, target: Uri, body: Body) -> Result<Response, Problem> {
    let body = caller.receive_json(body).await?;
    let keys = parse(&caller, &target, &body.value)?;
    let _admitted = caller.admit("scan", None, 0).await?;
    let mut outlines = Vec::new();
    for keys in keys.chunks(CONCURRENT_MAX) {
        outlines.extend(try_join_all(keys.iter().map(|key| read(&caller, key))).await?);
    }
    Ok(json::answer(&Outlines { outlines }, None))
}

/// Asks each shard about its own keys.
pub(crate) async fn serve_sharded(sharded: &ShardedRequest) -> Result<Response, Problem> {
    sharded.caller.permit("scan", None)?;
    let keys = parse(&sharded.caller, &sharded.whole.head.uri, &sharded.whole.body)?;
    let mut outlines = vec![Outline::default(); keys.len()];
    let ask = |group: Vec<(usize, Key)>| async move {
        let mut envelope = sharded.envelope(Some(group[0].1.partition()));
        envelope.only_reads = true;
        let keys = group.iter().map(|(_, key)| Text(key.bytes())).collect();
        envelope.body = json::to_string(&OutlinedKeys { keys }).into();
        let answer =
            json::parse::<Outlines>(&sharded.fetch_new(&envelope).await?).map_err(|_| lost(&envelope))?;
        Ok::<_, Problem>(group.into_iter().zip(answer.outlines))
    };
    let groups = sharded.by_shard(keys.into_iter().enumerate(), |(_, key)| key.partition());
    for ((place, _), outline) in try_join_all(groups.into_iter().map(ask)).await?.into_iter().flatten() {
        outlines[place] = outline;
    }
    Ok(json::answer(&Outlines { outlines }, None))
}

fn parse(caller: &Caller, target: &Uri, body: &[u8]) -> Result<Vec<Key>, Problem> {
    let (database, OutlinedKeys { keys }) = (caller.app.database(target)?, json::parse_object(body)?);
    if keys.len() > KEYS_MAX {
        return Err(Problem::bad_request(format!("a request names at most {KEYS_MAX} keys")));
    }
    keys.into_iter()
        .map(|name| Key::new(database, name.0).map_err(|e| Problem::bad_request(e.to_string())))
        .collect()
}

async fn read(caller: &Caller, key: &Key) -> Result<Outline, OpError> {
    if !caller.coordinator().partitions().has(key.partition()) {
        return Err(OpError::MOVING);
    }
    if !caller.viewer().within(key.database()).sees(key.as_bytes()) {
        return Ok(Outline::default());
    }
    let Some(found) = caller.coordinator().outline(key.clone()).await? else { return Ok(Outline::default()) };
    let (content, may) = (&found.row.content, |command| caller.may(command, Some(key)));
    Ok(Outline {
        r#type: content.data_type().map(|data_type| data_type.name().to_owned()),
        expires_at_ms: content.expires_at().filter(|_| may("get") || may("pttl")).map(|at| at.0),
        bytes: may("memory|usage").then(|| Row::weight_of(key, content.data_len())),
    })
}
