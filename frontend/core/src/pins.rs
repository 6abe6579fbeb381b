//! Pinned keys: those that [transactions](super::transactions) are working on.
//!
//! The replicas may hold an outdated version of a pinned key. Operations on it are therefore parked
//! until the transactions take them over, or the key is unpinned.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Content, Key, Row, VectorClock};

use super::Core;
use super::key_queue::{Item, Queued};
use crate::op::{Busy, OpError, WriteOp};

impl Core {
    pub(super) fn pin(&mut self, key: Key) {
        self.pins.insert(key, VecDeque::new());
    }

    /// Unpins a key, and starts the operations that were parked at it, in the order of their arrival.
    pub(super) fn unpin(&mut self, key: &Key) {
        for mut op in self.pins.remove(key).unwrap_or_default() {
            // An operation that waited behind a long transfer still gets the time for one attempt.
            op.deadline = op.deadline.max(self.now + self.tuning.replica_timeout);
            self.enqueue(op);
        }
    }

    /// Whether a read has to queue behind a write or a transaction.
    pub(super) fn is_in_use(&self, key: &Key) -> bool {
        self.queue_of.contains_key(key) || self.pins.contains_key(key) && !mutants::on(Mutant::ReadPastPin)
    }

    pub(super) fn has_parked(&self, key: &Key) -> bool {
        self.pins.get(key).is_some_and(|parked| !parked.is_empty())
    }

    pub(super) fn has_parked_write(&self, key: &Key) -> bool {
        self.pins.get(key).into_iter().flatten().any(|op| matches!(op.item, Item::Write { .. }))
    }

    pub(super) fn take_parked(&mut self, key: &Key) -> VecDeque<Queued> {
        self.pins.get_mut(key).map(std::mem::take).unwrap_or_default()
    }

    /// Fails the key's parked operations whose deadline is not after `due`, with [`Busy::Key`].
    pub(super) fn expire_parked(&mut self, key: &Key, due: Duration) {
        while let Some(op) = self.pins.get_mut(key).and_then(|ops| ops.pop_front_if(|op| due >= op.deadline))
        {
            self.finish_op(op, Err(OpError::Busy(Busy::Key)));
        }
    }

    /// Starts a write on behalf of the transactions. Unlike other operations, it is not parked if its key is
    /// pinned.
    pub fn submit_past_pin(&mut self, op: WriteOp) {
        let (since, deadline) = (self.now, self.now + self.tuning.request_timeout);
        self.out.internal_operations += 1;
        self.enqueue_past_pin(Queued::write(op, since, deadline));
    }

    /// Whether the key's partition is owned and in reach, and no operation on the key is under way.
    pub(super) fn is_settled(&self, key: &Key) -> bool {
        let id = key.partition();
        self.partition(id).is_some_and(|partition| partition.open_promise().is_some())
            && self.is_reachable(id)
            && !self.queue_of.contains_key(key)
    }

    /// Returns a key's version from the owner cache, without a read-index check. The outer `None` means that
    /// the key has to be read, and the inner one that it does not exist.
    ///
    /// No operation on the key may be under way. The version may have expired. With `whole`, a collection
    /// comes decoded if that is cheap.
    pub(super) fn peek(&mut self, key: &Key, whole: bool) -> Option<Option<Arc<Row>>> {
        match self.cached(key)? {
            Some(row) if matches!(row.content, Content::Tombstone) => Some(None),
            Some(row) => Some(self.opened.show(&row, whole).or(Some(row))),
            None => Some(None),
        }
    }

    /// Prefetches the memory that [`Self::peek`] will read for those keys that this core serves.
    pub(super) fn prefetch(&self, keys: &[Key]) {
        let is_owned =
            |key: &&Key| self.partition(key.partition()).is_some_and(|p| p.open_promise().is_some());
        self.cache.warm(keys.iter().filter(is_owned));
    }

    /// Whether the owner cache says that there is no such key, and nothing is under way for it.
    pub fn remembers_absence(&mut self, key: &Key) -> bool {
        !self.is_in_use(key) && self.peek(key, false) == Some(None)
    }

    /// Builds a row for content that has not been put to the key's replicas yet. Its provisional ballot is
    /// one that no put will have.
    pub(super) fn provisional_row(&mut self, key: Key, content: Content) -> Row {
        let mut ballot = Ballot { seq: self.next_seq(), ..Ballot::ZERO };
        ballot.term.incarnation = self.me;
        Row { key, ballot, clock: VectorClock::new(), content, checksum: None }
    }
}
