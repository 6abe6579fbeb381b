//! The mailbox between the coordinator and `tercet_healing`, which the coordinator must not import.
//! Orders, missed writes and deletions go in; progress comes out.

mod deletions;
mod drain_orders;
mod own_copies;
mod progress;
mod scrub_orders;
pub(crate) mod shell;
mod suspects;
pub(crate) mod sweeper;

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_common::{Epoch, PartitionId, WorkerId};
use tercet_core::{CallKind, CallOutcome, Ended};
use tercet_healing::slowness::Slowness;
use tercet_ring::Partitions;

use self::deletions::Deletions;
use self::drain_orders::DrainOrders;
use self::own_copies::OwnCopies;
use self::progress::Progress;
use self::scrub_orders::ScrubOrders;
use self::suspects::Suspects;
use crate::roster::RingState;

/// The state of healing in some shards, as far as the leader needs it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct ShardHealing {
    /// The partitions that all joining replicas have copied, each with its joint epoch.
    pub copied: BTreeSet<(PartitionId, Epoch)>,
    /// The workers that may have missed a write in these shards.
    pub behind: BTreeSet<WorkerId>,
}

/// The interface of healing to the rest of the frontend. Its fields are independent of each other.
pub struct Healing {
    pub(crate) progress: Progress,
    pub(crate) drains: DrainOrders,
    pub(crate) suspects: Suspects,
    pub(crate) deletions: Deletions,
    scrubs: ScrubOrders,
    own_copies: Mutex<OwnCopies>,
    slowness: Mutex<Slowness>,
    /// This shard's state of healing, to be reported to the leader. It is `None` until it is known, and always in
    /// the first shard.
    pub own: Mutex<Option<ShardHealing>>,
    /// The combined state of healing that the other shards have reported. Only the first shard uses it.
    pub others: Mutex<ShardHealing>,
}

impl Healing {
    fn new(shard: Partitions) -> Self {
        let (progress, suspects, scrubs, own_copies, slowness, own, others) = Default::default();
        let (drains, deletions) = (DrainOrders::new(), Deletions::new(shard));
        Self { progress, drains, suspects, deletions, scrubs, own_copies, slowness, own, others }
    }

    /// Notes how long a worker took to commit, if these calls show it. They mostly come from one batch of replies.
    pub(crate) fn time_calls(&self, ended: &[Ended], now: Duration) {
        if let Some(put) =
            ended.iter().find(|call| call.kind == CallKind::Put && call.outcome == CallOutcome::Ok)
        {
            self.slowness.lock().put_ended(put.worker, put.took, now);
        }
    }

    /// Whether this frontend has itself filled every replica that the change from `before` to `after` promotes in
    /// these partitions.
    pub(crate) fn has_made_all_copies(
        &self,
        shard: Partitions,
        before: &RingState,
        after: &RingState,
    ) -> bool {
        let copies = self.own_copies.lock();
        shard.iter().all(|id| copies.cover(id, &before.group(id), &after.group(id)))
    }
}
