//! The events of partitions: take-overs, flushes and ring changes.

use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{PartitionId, Promise, ReplicaRequest};

use super::Core;
use crate::calls::Target;
use crate::op::{OpError, ReadLevel};
use crate::partition::{Action, Partition};
use crate::read_index::EmptyFlush;
use crate::timer::Timer;
use crate::workers::Workers;
use crate::{Completion, FlushDone, Group, Outbox, WorkerIx, read};

/// The longest time for which a ring change holds a partition's puts back. The hold then ends by itself, so
/// that a change that is given up cannot stop writes for good.
const HOLD_MAX: Duration = Duration::from_secs(1);

impl Core {
    /// Starts a take-over at once, unless the partition is owned or being taken over. The pause after a
    /// failed attempt is not waited for.
    pub fn take_over(&mut self, id: PartitionId) {
        self.on_partition(id, |partition, workers, _| partition.take_over(workers));
    }

    /// The promise under which this core owns the partition, or `None` if it does not. A promise of a joint
    /// epoch shows that the epoch's fence is in place.
    pub fn promise_of(&self, id: PartitionId) -> Option<Promise> {
        self.partitions[id].ownership.promise()
    }

    /// The replicas that have not answered the present term's prepare.
    pub fn unpromised(&self, id: PartitionId) -> impl Iterator<Item = WorkerIx> {
        self.replicas(id)
            .into_iter()
            .filter(move |worker| !self.partitions[id].ownership.has_promised(*worker))
    }

    /// Returns the number of partitions that this core owns.
    pub fn owned(&self) -> usize {
        self.partitions.ids().filter_map(|id| self.promise_of(id)).count()
    }

    /// Returns the number of key queues that wait for their partition to be owned or reachable.
    pub fn waiting(&self) -> usize {
        self.partitions.ids().map(|id| self.partitions[id].waiting().len()).sum()
    }

    /// Deletes all keys of a partition.
    pub fn flush(&mut self, partition: PartitionId, done: FlushDone) {
        let Some(stamp) = self.partitions[partition].empty_under() else {
            return self.start_flush(partition, done);
        };
        let flush = EmptyFlush { partition, stamp, since: self.clock.now(), done };
        if mutants::on(Mutant::FlushSparedUnproven) {
            return flush.answer(&mut self.out);
        }
        self.read_index.add_flush(flush);
        self.out.read_index_due = true;
    }

    /// Blocks new puts to the partition until [`Self::release`] or [`Self::reconfigure`], for a
    /// second at most.
    pub fn hold(&mut self, id: PartitionId) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        partition.hold(self.clock.now() + HOLD_MAX);
        self.clock.set(HOLD_MAX, Timer::Hold(id));
    }

    pub fn release(&mut self, id: PartitionId) {
        self.end_hold(id, Duration::MAX);
    }

    /// Whether no put and no flush of the partition is under way. A put that a quorum has acknowledged counts
    /// as ended, even if the last replica's answer is outstanding.
    pub fn is_drained(&self, id: PartitionId) -> bool {
        self.partitions[id].is_drained()
    }

    /// Moves the partition to a new epoch with the replicas of `group`, and restarts its operations there.
    /// Does nothing unless the epoch is higher than the present one. The partition is taken over at once if
    /// it was owned, or if an operation waits for it.
    ///
    /// A ring change (`docs/protocol/ring-changes.md#ring-changes`) takes these steps at the owner:
    ///
    /// ```text
    /// hold ─▶ is_drained ─▶ reconfigure(joint) ─▶ promise_of ─▶ … copies … ─▶ hold ─▶ reconfigure(new)
    /// ```
    ///
    /// Holding and draining are only optimisations: this call is safe at any moment. A new
    /// epoch voids terms and cached versions, and answers never count across epochs. So
    ///
    /// - a put that is caught under way is as good as deposed: get-for-write in the new epoch tells
    ///   what became of it;
    /// - bases and reads under way begin again;
    /// - a flush that may have reached somebody is uncertain; one that has not goes under a ballot of
    ///   the new epoch;
    /// - queues wait, each operation until its deadline;
    /// - calls of the old epoch run to their end and count for no quorum, but a failed put is still
    ///   reported as missed.
    ///
    /// A worker that learns of the epoch first refuses with `Epoch`. Such refusals end puts and
    /// take-overs as a higher promise would; take-overs are then tried again until `reconfigure` comes.
    pub fn reconfigure(&mut self, id: PartitionId, group: Group) {
        if let Some(lease) = &mut self.lease {
            lease.reconfigure(id, &group);
        }
        let Some(partition) = self.partitions.get_mut(id).filter(|p| group.epoch > p.group.epoch) else {
            return;
        };
        let is_wanted = partition.enter(group);
        self.on_partition(id, |partition, _, _| partition.flusher.cut_off());
        let queues = self.queues.ids_in(id);
        queues.iter().for_each(|queue| self.on_queue(*queue, |queue, _, _| queue.cut_off()));
        if is_wanted || !queues.is_empty() {
            self.take_over(id);
        }
        for id in self.reads.ids_in(id) {
            let read = &mut self.reads[id];
            read.restart();
            // The copy of a ring change may have spread a version that a transaction did not see.
            match read.op().level == ReadLevel::Quorum && self.pins.contains_key(&read.op().key) {
                true => self.follow_read(id, read::Outcome::Confirm.into()),
                false => self.begin_read(id),
            }
        }
    }

    /// Gives an event to a partition, if this core serves it, and carries its decision out.
    pub(super) fn on_partition(
        &mut self,
        id: PartitionId,
        event: impl FnOnce(&mut Partition, &Workers, &mut Outbox) -> Option<Action>,
    ) {
        let action =
            self.partitions.get_mut(id).and_then(|partition| event(partition, &self.workers, &mut self.out));
        self.follow_partition(id, action);
    }

    pub(super) fn follow_partition(&mut self, id: PartitionId, action: Option<Action>) {
        let Some(action) = action else { return };
        match action {
            Action::Prepare { promise, round } => {
                let request = ReplicaRequest::Prepare { partition: id, promise };
                self.call_each(&self.replicas(id), Target::Prepare(id, round), request);
            }
            Action::Pause => {
                if let Some(pause) = self.partitions.pause(id, self.clock.now(), &self.tuning) {
                    self.clock.set(pause, Timer::Partition(id));
                }
            }
            Action::Retake(over) => {
                self.on_partition(id, |partition, workers, _| partition.retake(over, workers))
            }
            Action::Owned { is_blank } => {
                self.filters.reset(id, is_blank);
                self.out.filters_changed |= !is_blank;
                self.drive_flush(id);
                self.wake_waiting(id);
            }
            Action::SendFlush { to, round, version: (ballot, clock), is_complete } => {
                let request = ReplicaRequest::Flush { partition: id, ballot, clock, chosen: None };
                self.call_each(&to, Target::Flush(id, round), request);
                self.follow_partition(id, (!is_complete).then_some(Action::Pause));
            }
            Action::WatchFlush => self.clock.set(self.tuning.replica_timeout, Timer::Flush(id)),
            Action::EndFlush(result) => {
                let partition = self.partitions.get_mut(id).expect("only a served partition is flushed");
                let (fence, late) = partition.end_flush(id, &result, &mut self.out);
                if result.is_ok() {
                    self.filters.flushed(id);
                }
                self.follow_partition(id, fence);
                late.into_iter().for_each(|done| self.start_flush(id, done));
                self.wake_waiting(id);
                if let Some(partition) = self.partitions.get_mut(id) {
                    partition.leave_unwanted();
                }
            }
        }
    }

    /// Starts a flush with a flush ballot, or lets the request share one.
    pub(super) fn start_flush(&mut self, id: PartitionId, done: FlushDone) {
        let (since, timeout) = (self.clock.now(), self.tuning.request_timeout);
        let Some(partition) = self.partitions.get_mut(id) else {
            return self.out.completions.push(Completion::Flush {
                done,
                result: Err(OpError::STARTING),
                since,
            });
        };
        if partition.flusher.request(done, since, timeout) {
            self.clock.set(timeout, Timer::Flush(id));
            self.on_partition(id, |partition, workers, _| partition.ensure_owned(workers));
            self.drive_flush(id);
        }
    }

    fn drive_flush(&mut self, id: PartitionId) {
        let action =
            self.partitions.get_mut(id).and_then(|p| p.drive_flush(&mut self.sequence, &self.workers));
        self.follow_partition(id, action);
    }

    pub(super) fn wake_waiting(&mut self, id: PartitionId) {
        for queue in self.partitions.get_mut(id).map_or_default(Partition::wake_all) {
            self.advance(queue, None);
        }
    }

    /// Ends a hold that does not last beyond `by`, and resumes the flush and the key queues that have waited.
    pub(super) fn end_hold(&mut self, id: PartitionId, by: Duration) {
        if self.partitions.get_mut(id).is_some_and(|partition| partition.release(by)) {
            self.drive_flush(id);
            self.wake_waiting(id);
        }
    }

    pub(super) fn pause_timer(&mut self, id: PartitionId) {
        let has_ended = self.partitions.get_mut(id).is_some_and(|p| p.ownership.end_pause(self.clock.now()));
        if has_ended && (self.partitions[id].is_wanted() || self.is_reachable(id)) {
            self.take_over(id);
            self.drive_flush(id);
        }
    }
}
