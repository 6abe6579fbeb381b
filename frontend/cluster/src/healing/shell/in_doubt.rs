//! Settles in-doubt writes over the real links, so that databases can be swapped.
//!
//! This happens on demand. A background task also searches the replicas ahead of time for in-doubt
//! writes whose keys the owner does not know, because that search is possible only while all
//! replicas answer.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use tercet_common::{Body, Key, PartitionId, ReplicaReply, ReplicaRequest};
use tercet_coordinator::OpError;
use tercet_coordinator::engine::Settling;
use tercet_core::{Core, WorkerIx};
use tercet_healing::Unanswered;
use tercet_healing::compare::Compared;
use tercet_healing::in_doubt::{self, Owner};
use tercet_healing::instruments::Instruments;
use tercet_ring::Partitions;
use tercet_scheduler::{Backlog, Job};
use tokio::task::JoinSet;

use super::scheduled::Scheduled;
use crate::Cluster;

/// How many partitions the background search for in-doubt writes compares concurrently.
const PARTITIONS_AT_ONCE: usize = 8;
const ROUND_PAUSE: Duration = Duration::from_secs(2);

impl Owner for Cluster {
    async fn provide(&self, worker: WorkerIx, key: &Key, body: Body) -> bool {
        Cluster::provide(self, worker, key, body).await
    }

    async fn in_core<T: Send + 'static>(
        &self,
        partition: PartitionId,
        event: impl FnOnce(&mut Core) -> T + Send + 'static,
    ) -> Result<T, OpError> {
        self.with_partition(partition, event).ok_or(OpError::MOVING)
    }

    async fn request(&self, worker: WorkerIx, request: ReplicaRequest) -> Result<ReplicaReply, Unanswered> {
        self.order(worker, request).await
    }
}

/// Installs the function by which the cluster settles in-doubt writes, and starts the background
/// search for them if there is only one shard. Dropping the returned set stops the search.
pub(super) fn start(cluster: &Arc<Cluster>) -> JoinSet<()> {
    cluster.healing.settle.get_or_init(|| settle);
    let mut background = JoinSet::new();
    if compares_ahead(cluster) {
        background.spawn(keep_comparing(cluster.clone()));
    }
    background
}

/// Returns whether to search for in-doubt writes in the background. That prepares for swaps of
/// databases, which exist only in a cluster with one shard.
fn compares_ahead(cluster: &Cluster) -> bool {
    cluster.partitions == Partitions::ALL
}

fn settle(cluster: Arc<Cluster>, mut job: Settling) -> BoxFuture<'static, Result<(), OpError>> {
    job.may_compare |= !compares_ahead(&cluster);
    Box::pin(async move { in_doubt::settle(&*cluster, cluster.partitions.iter().collect(), &job).await })
}

async fn keep_comparing(cluster: Arc<Cluster>) {
    let (cluster, instruments) = (&cluster, &Instruments::default());
    let all: Vec<_> = cluster.partitions.iter().collect();
    let compare = |(later, partition): (usize, PartitionId)| async move {
        cluster.report(Job::UncertainWrites, Backlog::of(later));
        let owner = Scheduled::new(cluster.clone(), Job::UncertainWrites);
        let mut done = Compared::default();
        // The next round tries again.
        let settled = in_doubt::settle_unknown(&owner, partition, &mut done).await;
        cluster.hub.background().note("searching the replicas for uncertain writes", settled);
        instruments.repaired(&done);
    };
    cluster.recovered().await;
    tokio::time::sleep(super::HEAD_START).await;
    loop {
        let mut unknown = Vec::new();
        cluster.with_partitions(&all, |core, id| unknown.extend(core.in_doubt(id).is_none().then_some(id)));
        stream::iter((0..unknown.len()).rev().zip(unknown))
            .for_each_concurrent(PARTITIONS_AT_ONCE, compare)
            .await;
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}
