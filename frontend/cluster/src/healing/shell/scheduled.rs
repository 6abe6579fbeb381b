//! Lets a healing task run in the steps that the scheduler gives to its job.
//!
//! [`Scheduled`] implements healing's `Peers` and `Owner` traits by forwarding to the cluster. To the procedures, the
//! wait for a step is just a slow network.

use std::sync::{Arc, Weak};

use tercet_common::{
    Body, Epoch, Key, PartitionId, Promise, ReplicaReply, ReplicaRequest, Row, SyncReply, SyncRequest,
};
use tercet_coordinator::OpError;
use tercet_core::{Core, WorkerIx};
use tercet_healing::in_doubt::Owner;
use tercet_healing::{ChosenFlush, OwnerView, Peers, Stable, Unanswered};
use tercet_scheduler::{Job, Step};
use tokio::sync::Mutex;

use crate::Cluster;

/// The most entries of a digest beside clients. A digest's size also bounds the rows that a task then verifies, fetches
/// and installs, so it sizes all of the task's steps.
const DIGEST_ENTRIES_MAX: usize = 1_024;
/// The fewest entries that a digest is cut down to. A step that is still too long then waits for a distant replica or a
/// slow commit, and a smaller one would take no less time.
const DIGEST_ENTRIES_MIN: usize = 256;

/// One task's view of the cluster.
pub(super) struct Scheduled {
    pub(super) cluster: Arc<Cluster>,
    job: Job,
    /// The step of the task's requests that are under way. Requests that are made together share it, so that the
    /// replicas of a key are read at about the same time.
    step: Mutex<Weak<Step>>,
}

impl Scheduled {
    pub(super) fn new(cluster: Arc<Cluster>, job: Job) -> Self {
        Self { cluster, job, step: Mutex::default() }
    }

    /// Returns a step for a request of this job. What a routine task finds to repair counts as [`Job::Repair`], since
    /// other tasks may wait for its partition.
    async fn step(&self, job: Job) -> Arc<Step> {
        let mut shared = self.step.lock().await;
        if let Some(step) = shared.upgrade().filter(|step| !step.is_over()) {
            return step;
        }
        let step = Arc::new(self.cluster.hub.scheduler().step(job).await);
        *shared = Arc::downgrade(&step);
        step
    }
}

/// Whether the request reads or writes many rows. The others cost less than the wait for a step.
fn needs_step(request: &SyncRequest) -> bool {
    match request {
        SyncRequest::Look { hashes, .. } => !hashes.is_empty(),
        SyncRequest::Begin { .. }
        | SyncRequest::Finish { .. }
        | SyncRequest::Remember { .. }
        | SyncRequest::Recall => false,
        _ => true,
    }
}

impl Peers for Scheduled {
    async fn ask(&self, worker: WorkerIx, mut request: SyncRequest) -> Result<SyncReply, Unanswered> {
        let step = if needs_step(&request) { Some(self.step(self.job).await) } else { None };
        if let (SyncRequest::Digest { limit, .. }, Some(step)) = (&mut request, &step)
            && self.needs_short_requests()
        {
            *limit = (step.size(DIGEST_ENTRIES_MAX).max(DIGEST_ENTRIES_MIN) as u32).min(*limit);
        }
        Peers::ask(&*self.cluster, worker, request).await
    }

    async fn replicate(&self, worker: WorkerIx, row: Row, epoch: Epoch) -> Result<(), Unanswered> {
        let _step = self.step(Job::Repair).await;
        self.cluster.replicate(worker, row, epoch).await
    }

    async fn replicate_flush(&self, worker: WorkerIx, flush: ChosenFlush) -> Result<(), Unanswered> {
        self.cluster.replicate_flush(worker, flush).await
    }

    async fn rewrite(&self, key: Key) -> Result<(), OpError> {
        let _step = self.step(Job::Repair).await;
        self.cluster.rewrite(key).await
    }

    fn copies_in_doubt(&self, key: &Key) {
        self.cluster.copies_in_doubt(key);
    }

    fn owner_view(&self, partition: PartitionId) -> Option<OwnerView> {
        self.cluster.owner_view(partition)
    }

    fn is_behind(&self, group: &Stable) -> bool {
        self.cluster.is_behind(group)
    }

    fn passed(&self, partition: PartitionId, promise: Promise) {
        self.cluster.passed(partition, promise);
    }

    fn stable(&self, partition: PartitionId) -> Option<Stable> {
        self.cluster.stable(partition)
    }

    fn needs_short_requests(&self) -> bool {
        self.cluster.hub.scheduler().share().is_some()
    }
}

impl Owner for Scheduled {
    async fn in_core<T: Send + 'static>(
        &self,
        partition: PartitionId,
        event: impl FnOnce(&mut Core) -> T + Send + 'static,
    ) -> Result<T, OpError> {
        self.cluster.in_core(partition, event).await
    }

    async fn request(&self, worker: WorkerIx, request: ReplicaRequest) -> Result<ReplicaReply, Unanswered> {
        self.cluster.order(worker, request).await
    }

    async fn provide(&self, worker: WorkerIx, key: &Key, body: Body) -> bool {
        let _step = self.step(Job::Repair).await;
        self.cluster.provide(worker, key, body).await
    }
}
