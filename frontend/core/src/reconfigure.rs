//! Ring changes, as the owner of a partition sees them. See `docs/protocol/ring-changes.md#ring-changes`.
//!
//! ```text
//! hold ─▶ is_drained ─▶ reconfigure(joint) ─▶ promise_of ─▶ … copies … ─▶ hold ─▶ reconfigure(new)
//! ```
//!
//! Holding and draining are only optimisations: [`Core::reconfigure`] is safe at any moment. A new
//! epoch voids terms and cached versions, and answers never count across epochs. So
//!
//! - a put that is caught under way is as good as deposed: get-for-write in the new epoch tells
//!   what became of it;
//! - bases and reads under way begin again;
//! - a flush that may have reached somebody is uncertain; one that has not goes under a ballot of
//!   the new epoch;
//! - queues wait, each operation until its deadline;
//! - calls of the old epoch run to their end and count for no quorum, but a failed put is still
//!   reported as missed.
//!
//! A worker that learns of the epoch first refuses with `Epoch`. Such refusals end puts and
//! take-overs as a higher promise would; take-overs are then tried again until `reconfigure` comes.

use std::time::Duration;

use tercet_common::{Ballot, Key, KeyHash, PartitionId, Promise, WorkerId};

use super::arena::Id;
use super::group::Group;
use super::key_queue::{Batch, KeyQueue, Phase, Queued};
use super::timer::Timer;
use super::{Core, FlushDone, WorkerIx};
use crate::rare::Branch;

/// The longest time for which a ring change holds a partition's puts back. The hold then ends by itself, so
/// that a change that is given up cannot stop writes for good.
const HOLD_MAX: Duration = Duration::from_secs(1);

impl Core {
    /// Adds a worker, initially unavailable. Its index is never reused.
    pub fn add_worker(&mut self, name: WorkerId) -> WorkerIx {
        self.names.push(name);
        self.available.push(false);
        self.left_at.push(None);
        self.signs.push(Default::default());
        self.bytes_in_flight.push(0);
        self.repairs.push(0);
        (self.names.len() - 1) as WorkerIx
    }

    /// Blocks new puts to the partition until [`Self::release`] or [`Self::reconfigure`], for a
    /// second at most.
    pub fn hold(&mut self, id: PartitionId) {
        let until = self.now + HOLD_MAX;
        let Some(partition) = self.partition_mut(id) else { return };
        partition.held_until = Some(until);
        self.timers.set(until, Timer::Hold(id));
    }

    pub fn release(&mut self, id: PartitionId) {
        let Some(partition) = self.partition_mut(id) else { return };
        if partition.held_until.take().is_some() {
            self.go_on(id);
        }
    }

    pub(super) fn hold_timer(&mut self, id: PartitionId) {
        let now = self.now;
        if self.partition(id).and_then(|p| p.held_until).is_some_and(|until| now >= until) {
            self.release(id);
        }
    }

    /// Whether no put and no flush of the partition is under way. A put that a quorum has acknowledged counts
    /// as ended, even if the last replica's answer is outstanding.
    pub fn is_drained(&self, id: PartitionId) -> bool {
        self.partition(id).is_none_or(|p| p.puts == 0 && !p.is_flush_sent())
    }

    /// The promise under which this core owns the partition, or `None` if it does not. A promise of a joint
    /// epoch shows that the epoch's fence is in place.
    pub fn promise_of(&self, id: PartitionId) -> Option<Promise> {
        self.partition(id).and_then(|p| p.promise())
    }

    /// The lowest ballot that may still reach a replica, or whose outcome an operation still has to
    /// learn. Tombstones may be collected only below it.
    pub fn lowest_in_flight(&self, id: PartitionId) -> Option<Ballot> {
        let of_batch = |batch: &Batch| batch.sent.iter().chain(&batch.abandoned).copied().min();
        let of_queue = |phase: &Phase| match phase {
            Phase::Put(put) => Some(put.row.ballot).into_iter().chain(of_batch(&put.batch)).min(),
            Phase::Waiting { batch } => batch.as_deref().and_then(of_batch),
            Phase::Base(base) => of_batch(&base.batch),
            Phase::Moving(moving) => of_batch(&moving.batch),
            Phase::Idle => None,
        };
        let queues = self.queues.iter().filter(|(_, queue)| queue.partition == id);
        let puts = queues.filter_map(|(_, queue)| of_queue(&queue.phase));
        let calls = self.calls.iter().filter_map(|(_, call)| call.put());
        let calls = calls.filter(|(key, _)| key.partition() == id).map(|(_, ballot)| *ballot);
        let flush = self.partition(id).and_then(|p| p.flush_ballot());
        puts.chain(calls).chain(flush).min()
    }

    /// The hashes of the partition's keys whose bases are being read, or whose large values are being
    /// transferred.
    pub fn reading(&self, id: PartitionId) -> Vec<KeyHash> {
        let reads = |queue: &&KeyQueue| {
            queue.partition == id && matches!(queue.phase, Phase::Base(_) | Phase::Moving(_))
        };
        self.queues.iter().map(|(_, queue)| queue).filter(reads).map(|queue| queue.key.hash()).collect()
    }

    /// Puts the highest version of a key again under a fresh ballot, even if it is a tombstone. Healing needs
    /// this for rows that a replica refuses because of its GC threshold. `done` gets `Ok` once a quorum has
    /// the version, or if there is no version at all.
    pub fn rewrite(&mut self, key: Key, done: FlushDone) {
        let deadline = self.now + self.tuning.request_timeout;
        self.enqueue(Queued::rewrite(key, done, self.now, deadline));
    }

    /// Moves the partition to a new epoch with the replicas of `group`, and restarts its operations there.
    /// Does nothing unless the epoch is higher than the present one. The partition is taken over at once if
    /// it was owned, or if an operation waits for it.
    pub fn reconfigure(&mut self, id: PartitionId, group: Group) {
        if let Some(lease) = &mut self.lease {
            lease.reconfigure(id, &group);
        }
        let Some(partition) = self.partition_mut(id) else { return };
        if group.epoch <= partition.group.epoch {
            return;
        }
        let wanted = partition.enter(group);
        self.cut_off_flush(id);
        let queues = self.queues.iter().filter(|(_, queue)| queue.partition == id);
        let queues: Vec<Id> = queues.map(|(queue, _)| queue).collect();
        for queue in &queues {
            self.cut_off(*queue);
        }
        if wanted || !queues.is_empty() {
            self.take_over(id);
        }
        self.restart_reads(id);
    }

    /// Interrupts a key queue's work in an epoch that has ended. Its operations wait for the new
    /// one.
    fn cut_off(&mut self, id: Id) {
        let Some(queue) = self.queues.get(id) else { return };
        let partition = queue.partition;
        match &queue.phase {
            Phase::Put(_) => {
                let Some(mut put) = self.abandon_put(id) else { return };
                Branch::PutCutOffByEpoch.reached();
                put.batch.touched |= put.may_be_stored();
                self.resume(id, put.batch);
                self.put_ended(partition);
            }
            Phase::Base(_) => {
                let Some(base) = self.take_base(id) else { return };
                self.resume(id, base.batch);
            }
            // A transfer's result is judged when it ends.
            Phase::Idle | Phase::Waiting { .. } | Phase::Moving(_) => {}
        }
    }
}
