//! Closing the log, so that its keys can go to other logs: `docs/protocol/shards.md#resharding`.

use std::time::Duration;

use tercet_common::Key;
use tercet_common::mutants::{self, Mutant};
use tercet_ring::Partitions;

use super::caller::refuse;
use super::{Cores, Event};
use crate::key_queue::Queued;
use crate::op::{CommitError, OpError};

/// Decides which keys may enter the log.
///
/// Invariant: every key that is locked or logged lies in the log's partitions. A log that is closing never opens again.
pub(super) struct Gate {
    /// The partitions of the log's shard.
    partitions: Partitions,
    /// Whether the log is being closed.
    is_closing: bool,
}

impl Gate {
    pub(super) fn new(partitions: Partitions) -> Self {
        Self { partitions, is_closing: false }
    }

    pub(super) fn close(&mut self) {
        self.is_closing = true;
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Whether the key belongs to this log's shard.
    pub(super) fn covers(&self, key: &Key) -> bool {
        self.partitions.has(key.partition())
    }

    /// Refuses an event that would begin a transaction while the log is closing, or lock a key of another
    /// shard. Returns the event that is left to handle: the same one if it is allowed, or the abort of a
    /// refused transaction.
    pub(super) fn screen(&self, cores: &mut impl Cores, event: Event, now: Duration) -> Option<Event> {
        let is_closing = self.is_closing && !mutants::on(Mutant::BeginAfterClose);
        match event {
            Event::Begin(lock) | Event::BeginRead(lock) if is_closing => {
                (lock.granted)(Err(OpError::MOVING.into()))
            }
            Event::Write(op) if is_closing => refuse(cores, Queued::write(op, now, now), OpError::MOVING),
            Event::Begin(lock) | Event::BeginRead(lock) | Event::Extend(lock)
                if !lock.keys.iter().all(|key| self.covers(key)) =>
            {
                (lock.granted)(Err(CommitError::Failed(OpError::OtherShard)));
                return Some(Event::Abort(lock.id));
            }
            event => return Some(event),
        }
        None
    }
}

#[cfg(test)]
mod tests {

    use super::super::testing::{Outcomes, core, key, millis};
    use super::*;

    #[test]
    fn a_closing_log_lets_only_running_transactions_go_on() {
        let (core, outcomes, mut gate) = (&mut core(), Outcomes::new(), Gate::new(Partitions::ALL));
        gate.close();
        assert!(gate.screen(core, Event::Begin(outcomes.lock(1, &["a"])), millis(0)).is_none());
        assert!(matches!(
            gate.screen(core, Event::Extend(outcomes.lock(2, &["a"])), millis(0)),
            Some(Event::Extend(_))
        ));
        assert_eq!(outcomes.take(), [(1, Err(OpError::MOVING.into()))]);
    }

    #[test]
    fn a_key_of_another_shard_aborts_its_transaction() {
        let other = Partitions::split(2).into_iter().find(|shard| !shard.has(key("a").partition())).unwrap();
        let outcomes = Outcomes::new();
        let left = Gate::new(other).screen(&mut core(), Event::Extend(outcomes.lock(1, &["a"])), millis(0));
        assert!(matches!(left, Some(Event::Abort(1))));
        assert_eq!(outcomes.take(), [(1, Err(OpError::OtherShard.into()))]);
    }
}
