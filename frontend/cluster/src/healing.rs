//! The mailbox between the coordinator and `tercet_healing`, which the coordinator must not import.
//! Orders, missed writes and deletions go in; progress comes out.

mod own_copies;
pub(crate) mod progress;
mod scrub_orders;
pub(crate) mod shell;
pub(crate) mod sweeper;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::{Epoch, Key, PartitionId, RowId, WorkerId};
use tercet_coordinator::engine::Settling;
use tercet_coordinator::status::{HealingStatus, RingStatus};
use tercet_coordinator::{DrainError, OpError};
use tercet_core::{CallKind, CallOutcome, Counts, Ended, WorkerIx};
use tercet_healing::slowness::Slowness;
use tercet_healing::throttle::Throttle;
use tercet_healing::tombstones::Tombstones;
use tercet_ring::Partitions;
use tercet_scheduler::{Backlog, Job};
use tokio::sync::{mpsc, oneshot};

use self::own_copies::OwnCopies;
use self::progress::Progress;
use self::scrub_orders::ScrubOrders;
use super::Cluster;

/// The most drain orders that may wait in the queue. Further ones are refused.
const ORDERS: usize = 16;

/// An operator's order to drain a worker, or to cancel that.
pub(crate) struct Order {
    pub(crate) worker: WorkerId,
    pub(crate) leaving: bool,
    pub(crate) decided: oneshot::Sender<Result<(), DrainError>>,
}

/// The state of healing in some shards, as far as the leader needs it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ShardHealing {
    /// The partitions that all joining replicas have copied, each with its joint epoch.
    pub copied: BTreeSet<(PartitionId, Epoch)>,
    /// The workers that may have missed a write in these shards.
    pub behind: BTreeSet<WorkerId>,
}

type Settle = fn(Arc<Cluster>, Settling) -> BoxFuture<'static, Result<(), OpError>>;

/// The interface of healing to the rest of the frontend.
pub struct Healing {
    pub(crate) progress: Progress,
    pub(crate) own_copies: Mutex<OwnCopies>,
    scrubs: ScrubOrders,
    /// The function that settles in-doubt writes. It is set before the cluster serves.
    pub(crate) settle: OnceLock<Settle>,
    /// This shard's state of healing, to be reported to the leader. It is `None` until it is known, and always in
    /// the first shard.
    pub own: Mutex<Option<ShardHealing>>,
    /// The combined state of healing that the other shards have reported. Only the first shard uses it.
    pub others: Mutex<ShardHealing>,
    orders: mpsc::Sender<Order>,
    /// The receiving end of the drain orders. It is `None` once the task that carries them out has taken it.
    pub(crate) queue: Mutex<Option<mpsc::Receiver<Order>>>,
    /// Workers that may have missed a write since healing last checked.
    missed: Mutex<BTreeSet<WorkerIx>>,
    /// The partitions in which a replica may lack writes that only the comparison which is scheduled for them can find.
    suspects: Mutex<BTreeSet<PartitionId>>,
    tombstones: Mutex<Tombstones>,
    /// The throttle for the backlog of tombstones.
    collection: Mutex<Throttle>,
    /// The throttle for the backlog of expired keys.
    expiry: Mutex<Throttle>,
    slowness: Mutex<Slowness>,
}

impl Cluster {
    /// Tells the scheduler what a job has left to do in this shard.
    pub(crate) fn report(&self, job: Job, backlog: Backlog) {
        self.hub.scheduler().report(job, self.partitions.first.get(), backlog);
    }

    /// The workers that commit much more slowly than the others.
    fn slow_workers(&self) -> Vec<WorkerIx> {
        self.healing.slowness.lock().slow_workers(self.origin.elapsed())
    }
}

impl Healing {
    pub(crate) fn new(shard: Partitions) -> Self {
        let (orders, queue) = mpsc::channel(ORDERS);
        Self {
            progress: Progress::new(),
            own_copies: Mutex::default(),
            scrubs: ScrubOrders::default(),
            settle: OnceLock::new(),
            own: Mutex::default(),
            others: Mutex::default(),
            orders,
            queue: Mutex::new(Some(queue)),
            missed: Mutex::default(),
            suspects: Mutex::default(),
            tombstones: Mutex::new(Tombstones::new(shard)),
            collection: Mutex::default(),
            expiry: Mutex::default(),
            slowness: Mutex::default(),
        }
    }

    /// Records that a write may not have reached these workers.
    pub(crate) fn missed(&self, workers: impl IntoIterator<Item = WorkerIx>) {
        self.missed.lock().extend(workers);
    }

    pub(crate) fn take_missed(&self) -> BTreeSet<WorkerIx> {
        std::mem::take(&mut self.missed.lock())
    }

    /// Records the keys whose tombstones a quorum has acknowledged.
    pub(crate) fn deleted(&self, keys: &[Key]) {
        self.collection.lock().added += keys.len() as u64;
        let mut tombstones = self.tombstones.lock();
        keys.iter().for_each(|key| tombstones.add(RowId::of(key)));
    }

    /// Feeds the expiry throttle with the number of keys that were given an expiry, and the number that were deleted
    /// because they had expired.
    pub(crate) fn count_expiries(&self, Counts { expiring, expired, .. }: &Counts) {
        if expiring + expired > 0 {
            let mut throttle = self.expiry.lock();
            throttle.added += expiring;
            throttle.removed += expired;
        }
    }

    /// Notes how long a worker took to commit, if these calls show it. They mostly come from one batch of replies.
    pub(crate) fn time_calls(&self, ended: &[Ended], now: Duration) {
        if let Some(put) =
            ended.iter().find(|call| call.kind == CallKind::Put && call.outcome == CallOutcome::Ok)
        {
            self.slowness.lock().put_ended(put.worker, put.took, now);
        }
    }

    /// Adjusts the throttles. Call it once a second.
    pub(crate) fn adjust_throttles(&self) {
        self.expiry.lock().adjust();
        self.collection.lock().adjust();
    }

    /// The pause that writers have to make for each kibibyte, and its cause. `None` while background work keeps up.
    pub fn write_pause(&self) -> Option<(Duration, &'static str)> {
        let expiry = (self.expiry.lock().pause(), "keys expire faster than they can be deleted");
        let collection = (
            self.collection.lock().pause(),
            "keys are deleted faster than their tombstones can be collected",
        );
        Some(expiry.max(collection)).filter(|(pause, _)| !pause.is_zero())
    }

    pub(crate) fn status(&self) -> (RingStatus, HealingStatus) {
        self.progress.status()
    }

    /// Starts or cancels draining a worker. Returns once the configuration is decided.
    pub(crate) async fn drain(&self, worker: String, leaving: bool) -> Result<(), DrainError> {
        let Ok(id) = WorkerId::new(&worker) else { return Err(DrainError::Unknown(worker)) };
        let (decided, decision) = oneshot::channel();
        let busy = || DrainError::Undecided("too many orders at once".to_owned());
        self.orders.try_send(Order { worker: id, leaving, decided }).map_err(|_| busy())?;
        decision.await.unwrap_or_else(|_| Err(DrainError::Undecided("the frontend is stopping".to_owned())))
    }
}
