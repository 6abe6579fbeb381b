//! Gives routine scrubs a throttled view of the cluster.
//!
//! [`Paced`] implements healing's `Peers` and `Owner` traits by forwarding to the cluster. All
//! calls that reach a worker share one [`DutyCycle`], which limits their share of the time while
//! clients are active.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tercet_common::{
    Body, Epoch, Key, PartitionId, Promise, ReplicaReply, ReplicaRequest, Row, SyncReply, SyncRequest,
};
use tercet_coordinator::OpError;
use tercet_core::{Core, WorkerIx};
use tercet_healing::duty_cycle::DutyCycle;
use tercet_healing::in_doubt::Owner;
use tercet_healing::{ChosenFlush, OwnerView, Peers, Stable, Unanswered};

use crate::Cluster;

/// A view of the cluster for routine scrubs, whose requests to workers are throttled by one duty
/// cycle.
pub(super) struct Paced {
    cluster: Arc<Cluster>,
    cycle: Mutex<DutyCycle>,
    origin: Instant,
}

/// A guard for one throttled call. Dropping it reports the end of the call to the duty cycle.
struct Call<'a>(&'a Paced);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        let Paced { cluster, cycle, origin } = self.0;
        cycle.lock().end(origin.elapsed(), cluster.has_clients());
    }
}

impl Paced {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster, cycle: Mutex::default(), origin: Instant::now() }
    }

    async fn run<F: Future>(&self, call: F) -> F::Output {
        let pause = || self.cycle.lock().pause(self.origin.elapsed());
        while let Some(pause) = pause() {
            tokio::time::sleep(pause).await;
        }
        self.cycle.lock().begin(self.origin.elapsed());
        let _call = Call(self);
        call.await
    }
}

impl Peers for Paced {
    async fn ask(&self, worker: WorkerIx, request: SyncRequest) -> Result<SyncReply, Unanswered> {
        match self.request(worker, ReplicaRequest::Sync(Box::new(request))).await? {
            ReplicaReply::Synced(reply) => Ok(*reply),
            _ => Err(Unanswered::Lost),
        }
    }

    async fn replicate(&self, worker: WorkerIx, row: Row, epoch: Epoch) -> Result<(), Unanswered> {
        self.run(self.cluster.replicate(worker, row, epoch)).await
    }

    async fn replicate_flush(&self, worker: WorkerIx, flush: ChosenFlush) -> Result<(), Unanswered> {
        self.run(self.cluster.replicate_flush(worker, flush)).await
    }

    async fn rewrite(&self, key: Key) -> Result<(), OpError> {
        self.run(self.cluster.rewrite(key)).await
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
}

impl Owner for Paced {
    async fn in_core<T: Send + 'static>(
        &self,
        partition: PartitionId,
        event: impl FnOnce(&mut Core) -> T + Send + 'static,
    ) -> Result<T, OpError> {
        self.cluster.in_core(partition, event).await
    }

    async fn request(&self, worker: WorkerIx, request: ReplicaRequest) -> Result<ReplicaReply, Unanswered> {
        self.run(self.cluster.order_without_pause(worker, request)).await
    }

    async fn provide(&self, worker: WorkerIx, key: &Key, body: Body) -> bool {
        self.run(self.cluster.provide(worker, key, body)).await
    }
}
