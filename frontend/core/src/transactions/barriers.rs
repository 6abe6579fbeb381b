//! Admits transactions, and lets other work wait for them.
//!
//! New transactions are held back during recovery and while checkpoints are far behind. Listings and flushes
//! bypass the locks, so they use two barriers instead: a *pause* keeps transactions out of database 0 and
//! waits until none of its keys is pinned, and the other barrier waits until all logged steps are applied.

use std::collections::VecDeque;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Database, Key};

use super::{Lock, TransactionId};
use crate::FlushDone;
use crate::op::{Busy, OpError};

/// A transaction that has not begun, with its deadline.
type Request = (Duration, Lock);

/// The transactions that wait for admission, and the callers that wait for transactions. Where a method takes `due`,
/// the waits whose deadline is not after it fail.
///
/// Invariant: no transaction is let into database 0 during a pause, and none overtakes one that is held back. Each
/// queue is sorted by deadline, which is the first member of its items.
#[derive(Default)]
pub(super) struct Barriers {
    /// Transactions that have not been admitted yet.
    held_back: VecDeque<Request>,
    /// Transactions with keys in database 0 that wait until no flush pauses that database any more.
    paused: VecDeque<Request>,
    /// Keys whose parked operations have not been admitted yet.
    parked: Vec<Key>,
    /// The number of pauses that have been requested and not yet resumed.
    pauses: usize,
    /// The callers that wait for a pause to take effect: each has a deadline and a callback.
    awaiting_pause: VecDeque<(Duration, FlushDone)>,
    /// The callers that wait for a checkpoint: each has a deadline, the segment before which all steps must
    /// be applied, and a callback.
    awaiting_applied: VecDeque<(Duration, u64, FlushDone)>,
}

impl Barriers {
    /// The number of transactions that wait to begin.
    pub(super) fn len(&self) -> usize {
        self.held_back.len() + self.paused.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.len() == 0 && self.parked.is_empty() && !self.want_checkpoint()
    }

    pub(super) fn want_checkpoint(&self) -> bool {
        !self.awaiting_pause.is_empty() || !self.awaiting_applied.is_empty()
    }

    /// Whether a flush waits for one of these keys, or is deleting it.
    pub(super) fn is_paused<'a>(&self, keys: impl IntoIterator<Item = &'a Key>) -> bool {
        self.pauses > 0 && keys.into_iter().any(|key| key.database() == Database::ZERO)
    }

    /// Returns a new transaction if it may begin at once, and keeps it otherwise. `is_open` says whether the log takes
    /// transactions.
    pub(super) fn admit(&mut self, request: Request, is_open: bool) -> Option<Request> {
        if is_open && self.held_back.is_empty() {
            return self.unless_paused(request);
        }
        self.held_back.push_back(request);
        None
    }

    fn unless_paused(&mut self, request: Request) -> Option<Request> {
        if !self.is_paused(&request.1.keys) {
            return Some(request);
        }
        self.paused.push_back(request);
        None
    }

    /// Returns the next transaction that has waited for a pause, if there is no pause any more.
    pub(super) fn next_resumed(&mut self, due: Option<Duration>) -> Option<Request> {
        next_of(&mut self.paused, self.pauses == 0, due, Busy::Database)
    }

    /// Returns the next transaction that was held back and may begin.
    pub(super) fn next_admitted(&mut self, is_open: bool, due: Option<Duration>) -> Option<Request> {
        loop {
            let request = next_of(&mut self.held_back, is_open, due, Busy::Checkpoint)?;
            if let Some(request) = self.unless_paused(request) {
                return Some(request);
            }
        }
    }

    /// Drops a transaction that has not begun.
    pub(super) fn abort(&mut self, id: TransactionId) {
        self.held_back.retain(|(_, lock)| lock.id != id);
        self.paused.retain(|(_, lock)| lock.id != id);
    }

    /// Remembers a key whose parked operations cannot be admitted yet, until [`Self::take_parked`].
    pub(super) fn park(&mut self, key: Key) {
        self.parked.push(key);
    }

    pub(super) fn take_parked(&mut self) -> Vec<Key> {
        std::mem::take(&mut self.parked)
    }

    pub(super) fn pause(&mut self, deadline: Duration, done: FlushDone) {
        self.pauses += 1;
        self.awaiting_pause.push_back((deadline, done));
    }

    pub(super) fn resume(&mut self) {
        self.pauses = self.pauses.saturating_sub(1);
    }

    /// Answers once the segments before `end` are applied, or at once if the log is empty and has no end.
    pub(super) fn await_applied(&mut self, deadline: Duration, end: Option<u64>, done: FlushDone) {
        match end {
            Some(end) => self.awaiting_applied.push_back((deadline, end, done)),
            None => done(Ok(())),
        }
    }

    /// Answers the callers that wait for the segments before `segment`. All steps of those segments must be
    /// applied and trimmed.
    pub(super) fn applied_before(&mut self, segment: u64) {
        while let Some((.., done)) = self.awaiting_applied.pop_front_if(|(_, end, _)| *end <= segment) {
            done(Ok(()));
        }
    }

    /// Answers the pauses once no key of database 0 is pinned, and fails the callers that are late.
    pub(super) fn answer(&mut self, has_flushable: bool, due: Option<Duration>) {
        let is_late = |deadline: &Duration| due >= Some(*deadline);
        let is_quiet = !has_flushable || mutants::on(Mutant::FlushAmidTransactions);
        while let Some((_, done)) = self.awaiting_pause.pop_front_if(|(at, _)| is_quiet || is_late(at)) {
            done(if is_quiet { Ok(()) } else { Err(OpError::Busy(Busy::EarlierCommands)) });
        }
        while let Some((.., done)) = self.awaiting_applied.pop_front_if(|(at, ..)| is_late(at)) {
            done(Err(OpError::ReadUnavailable));
        }
    }

    pub(super) fn check_invariants(&self) {
        assert!([&self.held_back, &self.paused].iter().all(|queue| queue.iter().is_sorted_by_key(|it| it.0)));
        assert!(self.awaiting_pause.iter().is_sorted_by_key(|it| it.0));
        assert!(self.awaiting_applied.iter().is_sorted_by_key(|it| it.0));
    }
}

/// Returns the first transaction of a queue that is open. In a closed one, it refuses those that are late.
fn next_of(
    queue: &mut VecDeque<Request>,
    is_open: bool,
    due: Option<Duration>,
    why: Busy,
) -> Option<Request> {
    while let Some((_, lock)) = queue.pop_front_if(|(deadline, _)| !is_open && due >= Some(*deadline)) {
        (lock.granted)(Err(OpError::Busy(why).into()));
    }
    queue.pop_front_if(|_| is_open)
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Outcomes, millis};
    use super::*;

    fn id(request: Option<Request>) -> Option<TransactionId> {
        request.map(|(_, lock)| lock.id)
    }

    #[test]
    fn held_back_transactions_keep_their_order_and_fail_only_when_due() {
        let (outcomes, mut barriers) = (Outcomes::new(), Barriers::default());
        for (nth, is_open) in [(1, false), (2, false), (3, true), (4, true)] {
            assert_eq!(id(barriers.admit((millis(nth), outcomes.lock(nth, &["a"])), is_open)), None);
        }
        barriers.abort(3);
        barriers.check_invariants();
        assert_eq!((id(barriers.next_admitted(false, None)), barriers.len()), (None, 3));
        assert_eq!(id(barriers.next_admitted(false, Some(millis(1)))), None);
        assert_eq!(outcomes.take(), [(1, Err(OpError::Busy(Busy::Checkpoint).into()))]);
        assert_eq!(
            [(); 3].map(|()| id(barriers.next_admitted(true, Some(millis(9))))),
            [Some(2), Some(4), None]
        );
    }

    #[test]
    fn a_pause_keeps_transactions_out_until_it_is_resumed() {
        let (locks, flushes, mut barriers) = (Outcomes::new(), Outcomes::new(), Barriers::default());
        barriers.admit((millis(9), locks.lock(1, &["a"])), false);
        barriers.pause(millis(9), flushes.callback(0));
        assert_eq!((id(barriers.next_admitted(true, None)), id(barriers.next_resumed(None))), (None, None));
        barriers.answer(true, None);
        assert_eq!(flushes.take(), []);
        barriers.answer(false, None);
        assert_eq!(flushes.take(), [(0, Ok(()))]);
        barriers.resume();
        assert_eq!((id(barriers.next_resumed(None)), barriers.is_idle()), (Some(1), true));
    }

    #[test]
    fn a_caller_waits_for_the_segments_that_the_log_had_when_it_asked() {
        let (outcomes, mut barriers) = (Outcomes::new(), Barriers::default());
        for (caller, end) in [(0, None), (1, Some(1)), (2, Some(2))] {
            barriers.await_applied(millis(9), end, outcomes.callback(caller));
        }
        barriers.applied_before(1);
        assert_eq!((outcomes.take(), barriers.want_checkpoint()), (vec![(0, Ok(())), (1, Ok(()))], true));
        barriers.answer(false, Some(millis(9)));
        assert_eq!(outcomes.take(), [(2, Err(OpError::ReadUnavailable))]);
    }
}
