//! `/admin/space` tells what takes the space, from a [survey](tercet_coordinator::space) of the keys.

use axum::response::Response;
use bytes::Bytes;
use futures_util::future::try_join_all;
use http::Uri;
use serde::{Deserialize, Serialize};
use tercet_common::{Database, Key, PARTITIONS, PartitionId};
use tercet_coordinator::pools::{Pool, PoolPermit};
use tercet_coordinator::space::{PREFIX_BYTES_MAX, Rights, Space, Survey, SurveyError};
use tercet_coordinator::{Busy, OpError};
use utoipa::ToSchema;

use super::caller::Caller;
use super::fan_out::{ShardedRequest, lost};
use super::json::{self, Text};
use super::path::{Prefix, Selection};
use super::problem::{Kind, Problem};
use super::v1::value::Type;

/// The most surveys that run at once, which bounds their memory. Each shard's part counts as one.
const RUNNING_MAX: usize = 4;
/// The most surveys that wait for those. It has room for the parts of all shards.
const WAITING_MAX: usize = 64;
const PREFIXES_SHOWN: usize = 30;

/// The surveys of one frontend that run, and those that wait for their turn.
pub(super) struct SurveyLine {
    admitted: Pool,
    running: Pool,
}

impl SurveyLine {
    pub(super) fn new() -> Self {
        let pool = |places| Pool::new(places, Busy::Listings);
        Self { admitted: pool(RUNNING_MAX + WAITING_MAX), running: pool(RUNNING_MAX) }
    }

    /// Waits for a turn, which lasts until the result is dropped. Fails if the line is full, or stands still.
    async fn enter(&self) -> Result<[PoolPermit; 2], OpError> {
        let admission = self.admitted.try_enter().ok_or(OpError::Busy(Busy::Listings))?;
        Ok([admission, self.running.enter_in_time().await?])
    }
}

/// The number and the size of the keys with a prefix. A key's size is what MEMORY USAGE and `maxmemory` count.
#[derive(Serialize, ToSchema)]
struct SpaceReport {
    /// Whether all keys were counted. Otherwise the figures are estimates, and keys may be missing from `largest`.
    exact: bool,
    /// The number of keys that were looked at.
    sampled_keys: u64,
    keys: u64,
    bytes: u64,
    /// The longer prefixes that take the most space, largest first. They have no key in common.
    prefixes: Vec<PrefixSpace>,
    /// The largest keys, largest first.
    largest: Vec<KeySpace>,
}

/// The keys that begin with one prefix.
#[derive(Serialize, ToSchema)]
struct PrefixSpace {
    prefix: Text,
    keys: u64,
    bytes: u64,
}

/// One large key.
#[derive(Serialize, ToSchema)]
struct KeySpace {
    key: Text,
    /// Whether `key` is only the beginning of a very long name.
    truncated: bool,
    #[schema(value_type = Type)]
    r#type: String,
    bytes: u64,
}

/// The answer to a subrequest.
#[derive(Serialize, Deserialize)]
struct ShardSpace {
    first_partition: u16,
    last_partition: u16,
    space: Space,
}

/// Find out what takes the space
///
/// Gives the bytes and the keys by prefix, and the largest keys. Only the keys that the user may read are counted. A large
/// store is sampled, as a background job, which takes a few seconds.
#[utoipa::path(get, path = "/admin/space", tag = "Keys", operation_id = "survey_space", params(Prefix, Selection),
    responses((status = 200, description = "The figures", body = SpaceReport)))]
pub(super) async fn survey(caller: Caller, target: Uri) -> Result<Response, Problem> {
    let (prefix, database) = (permitted_prefix(&caller, &target)?, caller.app.database(&target)?);
    let rights = rights(&caller, database);
    let surveyed = async {
        let _turn = caller.app.surveys.enter().await?;
        Ok(caller.coordinator().engine().survey(database, Survey::new(&prefix, rights)).await)
    };
    let space = caller.elsewhere(surveyed).await??.finish();
    if caller.arrival.is_none() {
        return Ok(json::answer(&SpaceReport::of(space), None));
    }
    let partitions = caller.coordinator().partitions();
    let (first_partition, last_partition) = (partitions.first.get(), partitions.last.get());
    Ok(json::answer(&ShardSpace { first_partition, last_partition, space }, None))
}

/// Has every shard survey its own keys, and adds the results up.
pub(super) async fn serve_sharded(sharded: &ShardedRequest) -> Result<Response, Problem> {
    let mut survey = Survey::new(&permitted_prefix(&sharded.caller, &sharded.whole.head.uri)?, None);
    let ask = |ids: Vec<PartitionId>| async move {
        let envelope = sharded.envelope(Some(ids[0]));
        let answer = sharded.fetch_new(&envelope).await?;
        json::parse::<ShardSpace>(&answer).map_err(|_| lost(&envelope))
    };
    let shards = try_join_all(sharded.by_shard(PartitionId::all(), |id| *id).into_iter().map(ask)).await?;
    // A resharding meanwhile would leave keys out, or have them counted twice.
    let follow = |next, it: &ShardSpace| (it.first_partition == next).then_some(it.last_partition + 1);
    if shards.iter().try_fold(0, follow) != Some(PARTITIONS) {
        return Err(OpError::MOVING.into());
    }
    shards.into_iter().for_each(|shard| survey.merge(shard.space));
    Ok(json::answer(&SpaceReport::of(survey.finish()), None))
}

/// Checks that the caller may learn the names and the sizes of keys, and returns the prefix that is asked about.
fn permitted_prefix(caller: &Caller, target: &Uri) -> Result<Bytes, Problem> {
    caller.permit("scan", None)?;
    caller.permit("memory|usage", None)?;
    let prefix = Some(Prefix::of(target)?.prefix).filter(|prefix| prefix.len() <= PREFIX_BYTES_MAX);
    prefix.ok_or_else(|| Problem::bad_request(format!("`prefix` has at most {PREFIX_BYTES_MAX} bytes")))
}

/// Returns the test for the keys that the caller may read and may measure. A selector may allow only one of the two.
fn rights(caller: &Caller, database: Database) -> Option<Rights> {
    if caller.identity.account.is_unrestricted() {
        return None;
    }
    let (viewer, caller) = (caller.viewer().within(database), caller.clone());
    Some(Box::new(move |name| {
        viewer.sees(name)
            && Key::new(database, name.to_vec()).is_ok_and(|key| caller.may("memory|usage", Some(&key)))
    }))
}

impl SpaceReport {
    fn of(space: Space) -> Self {
        let prefixes = space.groups().take(PREFIXES_SHOWN).map(|group| PrefixSpace {
            prefix: Text(group.prefix.clone().into()),
            keys: group.tally.keys,
            bytes: group.tally.bytes,
        });
        let prefixes = prefixes.collect();
        let largest = space.largest.into_iter().map(|key| KeySpace {
            key: Text(key.name.into()),
            truncated: key.is_cut,
            r#type: key.data_type,
            bytes: key.bytes,
        });
        Self {
            exact: !space.is_estimate,
            sampled_keys: space.total.seen,
            keys: space.total.keys,
            bytes: space.total.bytes,
            prefixes,
            largest: largest.collect(),
        }
    }
}

impl From<SurveyError> for Problem {
    fn from(error: SurveyError) -> Self {
        match error {
            SurveyError::Unserved(error) => error.into(),
            SurveyError::Worker { .. } => Self::new(Kind::WorkerFailed, error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_survey_is_refused_while_too_many_wait() {
        let line = SurveyLine::new();
        let mut running = try_join_all([(); RUNNING_MAX].map(|()| line.enter())).await.unwrap();
        let mut waiting = Vec::from_iter((0..WAITING_MAX).map(|_| line.enter().boxed()));
        assert!(waiting.iter_mut().all(|survey| survey.now_or_never().is_none()));
        assert_eq!(line.enter().await.err(), Some(OpError::Busy(Busy::Listings)));

        running.pop();
        let _turn = waiting.remove(0).await.unwrap();
        assert!(line.enter().now_or_never().is_none());
    }
}
