//! The methods by which [transactions](crate::transactions) use a core.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::{BodyId, Content, Key, PartitionId, Row, WorkerId};

use super::Core;
use crate::key_queue::Queued;
use crate::op::{OpError, WriteOp};
use crate::partition::Partition;
use crate::{Replicas, WorkerIx};

impl Core {
    /// Unpins a key, and starts the operations that were parked at it, in the order of their arrival.
    pub(crate) fn unpin(&mut self, key: &Key) {
        for mut op in self.pins.unpin(key) {
            // An operation that waited behind a long transfer still gets the time for one attempt.
            op.deadline = op.deadline.max(self.clock.now() + self.tuning.replica_timeout);
            self.enqueue(op);
        }
    }

    /// Starts a write on behalf of the transactions. Unlike other operations, it is not parked if its key is
    /// pinned.
    pub fn submit_past_pin(&mut self, op: WriteOp) {
        self.out.internal_operations += 1;
        self.enqueue_past_pin(Queued::write(
            op,
            self.clock.now(),
            self.clock.now() + self.tuning.request_timeout,
        ));
    }

    /// Whether the key's partition is owned and in reach, and no operation on the key is under way.
    pub(crate) fn is_settled(&self, key: &Key) -> bool {
        let id = key.partition();
        self.partitions[id].open().is_some() && self.is_reachable(id) && !self.queues.contains(key)
    }

    /// Returns a key's version from the owner cache, without a read-index check. The outer `None` means that
    /// the key has to be read, and the inner one that it does not exist.
    ///
    /// No operation on the key may be under way. The version may have expired. With `whole`, a collection
    /// comes decoded if that is cheap.
    pub(crate) fn peek(&mut self, key: &Key, whole: bool) -> Option<Option<Arc<Row>>> {
        match self.cached(key)? {
            Some(row) if matches!(row.content, Content::Tombstone) => Some(None),
            Some(row) => Some(self.opened.show(&row, whole).or(Some(row))),
            None => Some(None),
        }
    }

    /// Prefetches the memory that [`Self::peek`] will read for those keys that this core serves.
    pub(crate) fn prefetch(&self, keys: &[Key]) {
        self.cache.warm(keys.iter().filter(|key| self.partitions[key.partition()].open().is_some()));
    }

    /// Whether the owner cache says that there is no such key, and nothing is under way for it.
    pub fn remembers_absence(&mut self, key: &Key) -> bool {
        !self.is_in_use(key) && self.peek(key, false) == Some(None)
    }

    pub(crate) fn provisional_row(&mut self, key: Key, content: Content) -> Row {
        self.sequence.provisional_row(key, content)
    }

    pub(crate) fn next_body_id(&mut self) -> BodyId {
        self.sequence.next_body_id()
    }

    pub(crate) fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.partitions.get(id)
    }

    pub(crate) fn name(&self, worker: WorkerIx) -> WorkerId {
        self.workers.name(worker)
    }

    /// Returns all replicas of the partition, old and new, or none if this core does not serve the partition.
    pub(crate) fn replicas(&self, id: PartitionId) -> Replicas {
        self.partitions[id].group.everyone()
    }

    /// Returns a minimal quorum among the partition's reachable replicas, or fewer replicas if no quorum is
    /// reachable.
    pub(crate) fn quorum_in_reach(&self, id: PartitionId) -> Replicas {
        reach!(self, id).quorum(|_| true)
    }

    pub(crate) fn is_reachable(&self, id: PartitionId) -> bool {
        reach!(self, id).is_reachable()
    }

    pub(crate) fn has_quorum(&self, id: PartitionId) -> bool {
        reach!(self, id).has_quorum()
    }

    pub(crate) fn no_quorum(&self, id: PartitionId) -> OpError {
        reach!(self, id).no_quorum()
    }

    pub(crate) fn overtime(&self, id: PartitionId) -> Duration {
        reach!(self, id).overtime()
    }
}
