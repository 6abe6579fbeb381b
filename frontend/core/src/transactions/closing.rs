//! Closing the log, so that its keys can go to other logs: `docs/protocol/shards.md#resharding`.

use tercet_common::mutants::{self, Mutant};

use super::{Cores, Event, Transactions};
use crate::key_queue::Queued;
use crate::op::{CommitError, OpError};

impl Transactions {
    /// Starts to close the log: no more transactions begin, and checkpoints empty it. The caller must run a
    /// turn of the transactions soon afterwards.
    pub fn close(&mut self) {
        self.is_closing = true;
    }

    /// Whether closing has finished: the stored log names no key, and this frontend will never add one.
    pub fn is_closed(&self) -> bool {
        // A key stays pinned until the head that trims its last segment is on a quorum.
        let is_empty = self.entries.is_empty() && self.checkpoint.is_none() && self.segment.is_empty()
            || mutants::on(Mutant::CloseUntrimmed)
                && self.entries.iter().all(|(_, key)| key.steps.is_empty())
            || mutants::on(Mutant::CloseUnapplied);
        let is_recovered = self.log.is_stored || mutants::on(Mutant::CloseUnrecovered);
        self.is_closing && is_recovered && is_empty && self.in_flight() == 0
    }

    /// Refuses an event that would begin a transaction while the log is closing, or lock a key of another
    /// shard. Returns the event that is left to handle: the same one if it is allowed, or the abort of a
    /// refused transaction.
    pub(super) fn screen(&self, cores: &mut impl Cores, event: Event) -> Option<Event> {
        let is_closing = self.is_closing && !mutants::on(Mutant::BeginAfterClose);
        match event {
            Event::Begin(lock) | Event::BeginRead(lock) if is_closing => {
                (lock.granted)(Err(OpError::MOVING.into()))
            }
            Event::Write(op) if is_closing => cores.with(op.key.partition(), |core| {
                core.finish_op(Queued::write(op, self.now, self.now), Err(OpError::MOVING))
            }),
            Event::Begin(lock) | Event::BeginRead(lock) | Event::Extend(lock)
                if !lock.keys.iter().all(|key| self.names.partitions.has(key.partition())) =>
            {
                (lock.granted)(Err(CommitError::Failed(OpError::OtherShard)));
                return Some(Event::Abort(lock.id));
            }
            event => return Some(event),
        }
        None
    }
}
