//! The order in which transactions get the lock of one key.

use std::collections::VecDeque;

use super::TransactionId;

/// A transaction's priority in the lock queues of keys: lower ranks go first, and equal ones in order of
/// arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Rank {
    /// An operation on one key. It goes first because it takes no time, and its client relies on its order
    /// among the key's operations.
    Single,
    /// A transaction that is running and needs more keys.
    Extending,
    /// A transaction that joins its queues slice by slice, so its arrival cannot order it.
    Large(TransactionId),
    Ordinary,
}

/// The transaction that holds a key's lock or is next to get it, and then those that wait for it.
///
/// Invariant: only the first transaction can hold the lock, so an empty queue has no holder.
#[derive(Default)]
pub(super) struct LockQueue {
    /// The transactions, in the order in which they get the lock.
    queue: VecDeque<(Rank, TransactionId)>,
    /// Whether the first transaction has counted the key as ready.
    is_granted: bool,
}

impl LockQueue {
    pub(super) fn first(&self) -> Option<TransactionId> {
        self.queue.front().map(|(_, id)| *id)
    }

    pub(super) fn holder(&self) -> Option<TransactionId> {
        self.first().filter(|_| self.is_granted)
    }

    /// The transactions that a newcomer of this rank could have to wait for. For [`Rank::Ordinary`] that is all.
    pub(super) fn ahead_of(&self, rank: Rank) -> impl Iterator<Item = TransactionId> {
        let ahead = self.queue.iter().enumerate().take_while(move |(nth, it)| *nth == 0 || it.0 <= rank);
        ahead.map(|(_, (_, id))| *id)
    }

    /// Adds a transaction that is not in the queue yet. If it outranks the first one, `gives_way` is called with
    /// that one and with whether it holds the lock, and decides whether it lets the newcomer pass.
    pub(super) fn join(
        &mut self,
        rank: Rank,
        id: TransactionId,
        gives_way: impl FnOnce(TransactionId, bool) -> bool,
    ) {
        let mut place = self.queue.len();
        if rank != Rank::Ordinary
            && let Some(&(first_rank, first)) = self.queue.front()
        {
            // All but the first are sorted.
            place = self.queue.partition_point(|(other, id)| *other <= rank || *id == first);
            if first_rank > rank && gives_way(first, self.is_granted) {
                (place, self.is_granted) = (0, false);
            }
        }
        self.queue.insert(place, (rank, id));
    }

    /// Gives the lock to the first transaction.
    pub(super) fn grant(&mut self) {
        assert!(!self.queue.is_empty(), "a lock is granted to the first transaction in its queue");
        self.is_granted = true;
    }

    /// Removes a transaction, and returns whether it was the first, so that the lock can pass on.
    pub(super) fn leave(&mut self, id: TransactionId) -> bool {
        let was_first = self.queue.pop_front_if(|(_, first)| *first == id).is_some();
        if was_first {
            self.is_granted = false;
        } else if let Some(place) = self.queue.iter().position(|(_, other)| *other == id) {
            self.queue.remove(place);
        }
        was_first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a queue whose lock is held by transaction 1.
    fn held() -> LockQueue {
        let mut queue = LockQueue::default();
        queue.join(Rank::Ordinary, 1, |_, _| false);
        queue.grant();
        queue
    }

    fn order(queue: &LockQueue) -> Vec<TransactionId> {
        queue.ahead_of(Rank::Ordinary).collect()
    }

    #[test]
    fn waiters_are_ordered_by_rank_and_then_by_arrival() {
        let mut queue = held();
        let ranks = [Rank::Ordinary, Rank::Large(3), Rank::Single, Rank::Extending, Rank::Single];
        ranks.into_iter().zip(2..).for_each(|(rank, id)| queue.join(rank, id, |_, _| false));
        assert_eq!((order(&queue), queue.holder()), (vec![1, 4, 6, 5, 3, 2], Some(1)));
        assert_eq!(queue.ahead_of(Rank::Extending).collect::<Vec<_>>(), [1, 4, 6, 5]);
    }

    #[test]
    fn a_holder_that_gives_way_loses_the_lock() {
        let mut queue = held();
        queue.join(Rank::Single, 2, |first, is_holder| first == 1 && is_holder);
        assert_eq!((order(&queue), queue.holder()), (vec![2, 1], None));
    }

    #[test]
    fn the_lock_passes_on_only_when_the_first_leaves() {
        let mut queue = held();
        (2..4).for_each(|id| queue.join(Rank::Ordinary, id, |_, _| true));
        assert_eq!((queue.leave(2), queue.holder()), (false, Some(1)));
        assert_eq!((queue.leave(1), queue.holder(), queue.first()), (true, None, Some(3)));
    }
}
