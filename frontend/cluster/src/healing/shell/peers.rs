//! Implements healing's [`Peers`] trait over the real links.
//!
//! Every request has a deadline. If a worker
//! refuses a row because it lacks the body, it is sent the body and then the request again.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use tercet_common::{
    Body, Epoch, Key, PartitionId, Promise, Refusal, ReplicaReply, ReplicaRequest, Row, SyncReply,
    SyncRequest,
};
use tercet_coordinator::OpError;
use tercet_core::WorkerIx;
use tercet_healing::{ChosenFlush, OwnerView, Peers, Stable, Unanswered};

use crate::Cluster;

/// The deadline for one healing request. It is long, because the request may cover many large
/// values, or meet a database that is busy with clients.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);
/// The most bodies of one piece that are copied at once for a request.
const SHORT_BODIES_AT_ONCE: usize = 3;

impl Cluster {
    /// Sends a healing request to a worker, and returns its reply. If the worker lacks a body that
    /// the request names, it is sent the bodies and then the request once more.
    pub(super) async fn order(
        &self,
        worker: WorkerIx,
        request: ReplicaRequest,
    ) -> Result<ReplicaReply, Unanswered> {
        let bodies: Vec<(Key, Body)> =
            request.bodies().into_iter().map(|(key, body)| (key.clone(), body)).collect();
        let again = (!bodies.is_empty()).then(|| request.clone());
        let mut reply = self.ask(worker, request, SYNC_TIMEOUT).await;
        if let (Some(ReplicaReply::Refused(Refusal::NoBody)), Some(request)) = (&reply, again) {
            // Only a few pieces are under way at a time, to leave capacity for clients.
            let at_once =
                if bodies.iter().all(|(_, body)| body.pieces() == 1) { SHORT_BODIES_AT_ONCE } else { 1 };
            let provide =
                |(key, body): (Key, Body)| async move { _ = self.provide(worker, &key, body).await };
            stream::iter(bodies).for_each_concurrent(at_once, provide).await;
            reply = self.ask(worker, request, SYNC_TIMEOUT).await;
        }
        match reply {
            Some(ReplicaReply::Refused(refusal)) => Err(Unanswered::Refused(refusal)),
            Some(reply) => Ok(reply),
            None => Err(Unanswered::Lost),
        }
    }

    async fn store(&self, worker: WorkerIx, request: ReplicaRequest) -> Result<(), Unanswered> {
        match self.order(worker, request).await {
            // A higher version there is just as good.
            Ok(ReplicaReply::Stored) | Err(Unanswered::Refused(Refusal::Superseded { .. })) => Ok(()),
            Ok(_) => Err(Unanswered::Lost),
            Err(why) => Err(why),
        }
    }
}

impl Peers for Cluster {
    async fn ask(&self, worker: WorkerIx, request: SyncRequest) -> Result<SyncReply, Unanswered> {
        if let SyncRequest::Collect { partition, tombstones, .. } = &request {
            self.keep_names(worker, *partition, tombstones).await;
        }
        match self.order(worker, ReplicaRequest::Sync(Box::new(request))).await? {
            ReplicaReply::Synced(reply) => Ok(*reply),
            _ => Err(Unanswered::Lost),
        }
    }

    async fn replicate(&self, worker: WorkerIx, row: Row, epoch: Epoch) -> Result<(), Unanswered> {
        self.store(worker, ReplicaRequest::Replicate { row, chosen: true, epoch }).await
    }

    async fn replicate_flush(&self, worker: WorkerIx, flush: ChosenFlush) -> Result<(), Unanswered> {
        let ChosenFlush { partition, epoch, ballot, clock } = flush;
        self.store(worker, ReplicaRequest::Flush { partition, ballot, clock, chosen: Some(epoch) }).await
    }

    async fn rewrite(&self, key: Key) -> Result<(), OpError> {
        Cluster::rewrite(self, key).await
    }

    fn copies_in_doubt(&self, key: &Key) {
        self.doubt(key.clone());
    }

    fn owner_view(&self, partition: PartitionId) -> Option<OwnerView> {
        self.with_partition(partition, |core| {
            Some(OwnerView {
                promise: core.promise_of(partition)?,
                lowest_in_flight: core.lowest_in_flight(partition),
                reading: core.reading(partition),
            })
        })?
    }

    fn is_behind(&self, group: &Stable) -> bool {
        let Some(queue) = self.repairs() else { return true };
        let partition = group.partition;
        let is_queued =
            || group.replicas.iter().any(|worker| queue.is_behind(usize::from(*worker), partition));
        // The order follows a missed key: from the queue to its repair, and back if that fails. A delta sync makes a
        // partition a suspect before the queue hears of its end.
        is_queued()
            || self.with_partition(partition, |core| core.is_repairing_in(partition)).unwrap_or(true)
            || is_queued()
            || self.healing.suspects.lock().contains(&partition)
    }

    fn passed(&self, partition: PartitionId, promise: Promise) {
        self.with_partition(partition, |core| core.passed(partition, promise));
    }

    fn stable(&self, partition: PartitionId) -> Option<Stable> {
        let group = self.group(partition)?;
        let replicas = group.replicas.to_vec();
        group.next.is_none().then_some(Stable { partition, epoch: group.epoch, replicas })
    }
}
