//! The status of all shards together. It is gathered when somebody asks, so an idle cluster sends none.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tercet_maxmemory::size_limit::Holding;
use tercet_proto::frontends::{StatusReply, StatusRequest};
use tonic::Status;

use super::{Neighbour, Shards};
use crate::status::ClusterStatus;
use crate::{Coordinator, health};

/// How long another frontend has to answer a request for its status. One that takes longer is left out.
const TIMEOUT: Duration = Duration::from_secs(1);

impl Coordinator {
    /// Returns the merged status of all shards that this frontend serves, or else that of [`Self::status`].
    pub fn frontend_status(&self) -> ClusterStatus {
        self.shards().and_then(|shards| shards.own_status()).unwrap_or_else(|| self.status())
    }

    /// Returns the merged status of the shards of all frontends, for which the other frontends are asked.
    pub async fn cluster_status(&self) -> ClusterStatus {
        let Some(shards) = self.shards() else { return self.status() };
        let all = shards.own_status().into_iter().chain(shards.others_status().await);
        let mut status = all.reduce(merge).unwrap_or_else(|| self.status());
        if !shards.map().is_served() {
            status.ready = false;
            status.start_obstacles.push("a shard is on its way to a frontend".to_owned());
        }
        status.loads.sort_by_key(|load| load.first_slot);
        status
    }
}

impl Shards {
    fn own_status(&self) -> Option<ClusterStatus> {
        self.map().own().map(|(_, shard)| shard.coordinator.status()).reduce(merge)
    }

    /// Fetches the status of each other frontend that has a shard and answers in time. These statuses list no
    /// workers.
    async fn others_status(&self) -> Vec<ClusterStatus> {
        let map = self.map();
        let answers = join_all(map.neighbours.iter().map(|neighbour| ask(neighbour))).await;
        answers.into_iter().flatten().map(|answer| answer.status).collect()
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Answer {
    #[serde(flatten)]
    pub(crate) status: ClusterStatus,
    /// The size of the frontend's shards for `maxmemory`, if it has been counted.
    pub(crate) holding: Option<Holding>,
}

pub(crate) fn ask(Neighbour { peer, .. }: &Neighbour) -> BoxFuture<'_, Option<Answer>> {
    Box::pin(async move {
        let reply = tokio::time::timeout(TIMEOUT, peer.client().status(peer.request(StatusRequest {}))).await;
        serde_json::from_slice(&reply.ok()?.ok()?.into_inner().json).ok()
    })
}

/// Answers another frontend's request for the status of this frontend's shards, which [`ask`] sends.
pub async fn serve(shards: Option<Arc<Shards>>) -> Result<StatusReply, Status> {
    let holding = shards
        .as_ref()
        .and_then(|shards| shards.map().own().next()?.1.coordinator.hub().size_limit().holding());
    let own = shards.and_then(|shards| shards.own_status());
    let own = own.ok_or_else(|| Status::not_found("this frontend has no shard"))?;
    // The caller hears the workers itself, but cannot know which of them this frontend does not reach.
    let symptoms = own.workers.iter().filter_map(health::unreachable).collect();
    let status = ClusterStatus { workers: Vec::new(), symptoms, ..own };
    let json = serde_json::to_vec(&Answer { status, holding });
    Ok(StatusReply { json: json.map_err(|error| Status::internal(error.to_string()))?.into() })
}

/// Merges the status of a further shard or frontend into `all`. The workers and the ring are shown as `all`
/// sees them.
fn merge(mut all: ClusterStatus, more: ClusterStatus) -> ClusterStatus {
    all.ready &= more.ready;
    all.expired_keys += more.expired_keys;
    all.cache = all.cache.into_iter().chain(more.cache).reduce(crate::status::CacheStatus::plus);
    all.loads.extend(more.loads);
    all.partitions.owned += more.partitions.owned;
    all.partitions.unavailable = all.partitions.unavailable.max(more.partitions.unavailable);
    all.partitions.under_replicated = all.partitions.under_replicated.max(more.partitions.under_replicated);
    all.partitions.short_of_workers = all.partitions.short_of_workers.min(more.partitions.short_of_workers);
    all.partitions.unwritable = all.partitions.unwritable.max(more.partitions.unwritable);
    all.partitions.impaired = all.partitions.impaired.max(more.partitions.impaired);
    if let (Some(change), Some(more)) = (&mut all.ring.change, more.ring.change) {
        change.copies += more.copies;
        change.copied += more.copied;
        change.blocked += more.blocked;
        change.rows += more.rows;
        change.bytes += more.bytes;
    }
    // Only the first shard plans ring changes.
    all.ring.waiting = all.ring.waiting.or(more.ring.waiting);
    all.ring.waits_for_room |= more.ring.waits_for_room;
    all.ring.unfit_losses.extend(more.ring.unfit_losses);
    all.healing.missed_keys += more.healing.missed_keys;
    all.healing.suspect_partitions += more.healing.suspect_partitions;
    let ages = all.healing.oldest_compare_seconds.zip(more.healing.oldest_compare_seconds);
    all.healing.oldest_compare_seconds = ages.map(|(one, other)| one.max(other));
    all.damaged.count += more.damaged.count;
    all.damaged.names.extend(more.damaged.names);
    all.archive = all.archive.into_iter().chain(more.archive).reduce(crate::status::ArchiveStatus::worst);
    all.indexes.extend(more.indexes);
    all.symptoms.extend(more.symptoms);
    // A frontend's shards have one scheduler, and all shards hear the same workers.
    all.jobs.extend(more.jobs);
    all.jobs.sort_by(|one, other| (&one.part, &one.name).cmp(&(&other.part, &other.name)));
    all.jobs.dedup_by(|one, other| one.part == other.part && one.name == other.name);
    all.stalls.extend(more.stalls);
    all.start_obstacles.extend(more.start_obstacles);
    all.start_obstacles.sort();
    all.start_obstacles.dedup();
    all
}
