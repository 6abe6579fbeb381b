//! Counts the work that is under way in a shard, which limits admission and decides whether batches are worth a wait.

use std::sync::atomic::{AtomicUsize, Ordering};

use tercet_coordinator::api::{Busy, OpError};
use tercet_links::link::MoreRequests;

/// The operations and transactions under way.
///
/// Invariant: each operation is counted once before it starts in a core, and taken off once by its completion.
#[derive(Default)]
pub(crate) struct Load {
    operations: AtomicUsize,
    /// Roughly the number of transactions that have not been answered.
    transactions: AtomicUsize,
}

impl Load {
    /// Counts a client's operation, or refuses it if `operations_max` are under way.
    pub(super) fn admit(&self, operations_max: usize) -> Result<(), OpError> {
        if self.operations.fetch_add(1, Ordering::Relaxed) >= operations_max {
            self.operations.fetch_sub(1, Ordering::Relaxed);
            return Err(OpError::Busy(Busy::Operations));
        }
        Ok(())
    }

    /// Counts operations to which no limit applies.
    pub(super) fn started(&self, operations: usize) {
        self.operations.fetch_add(operations, Ordering::Relaxed);
    }

    /// Takes completed operations off, and returns how many are left.
    pub(super) fn completed(&self, operations: usize) -> usize {
        let before = self.operations.fetch_sub(operations, Ordering::Relaxed);
        debug_assert!(before >= operations, "every completion belongs to a counted operation");
        before - operations
    }

    /// Takes the latest [`tercet_core::transactions::Transactions::in_flight`].
    pub(crate) fn note_transactions(&self, transactions: usize) {
        self.transactions.store(transactions, Ordering::Relaxed);
    }

    pub(crate) fn total(&self) -> usize {
        self.operations.load(Ordering::Relaxed) + self.transactions.load(Ordering::Relaxed)
    }

    /// Returns whether other operations may soon add requests to a batch that is being flushed.
    pub(super) fn more_requests(&self) -> MoreRequests {
        let is_alone = self.operations.load(Ordering::Relaxed) <= 1;
        if is_alone { MoreRequests::Unlikely } else { MoreRequests::Likely }
    }

    /// Lets the other clients that are ready add their commands to a batch. The clients of a shared batch tend to
    /// come back together, so a lone client skips the wait only if it `was_alone` in the caller's previous batch too.
    pub(crate) async fn await_other_clients(&self, was_alone: &mut bool) {
        if !*was_alone || self.total() > 1 {
            tercet_os::idle::wait_for_idle_threads().await;
        }
        *was_alone = self.total() <= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_refused_operation_is_not_counted() {
        let load = Load::default();
        assert_eq!([(); 3].map(|()| load.admit(2).is_ok()), [true, true, false]);
        assert_eq!((load.total(), load.completed(1)), (2, 1));
        assert_eq!(load.admit(2), Ok(()));
    }

    #[test]
    fn transactions_add_to_the_total_but_not_to_the_limit_on_operations() {
        let load = Load::default();
        load.note_transactions(5);
        assert_eq!((load.admit(1), load.total()), (Ok(()), 6));
        assert_matches!(load.more_requests(), MoreRequests::Unlikely);
        load.started(1);
        assert_matches!(load.more_requests(), MoreRequests::Likely);
    }
}
