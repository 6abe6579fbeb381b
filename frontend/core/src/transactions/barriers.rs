//! Admits transactions, and lets other work wait for them.
//!
//! New transactions are held back during recovery and while checkpoints are far behind. Listings and flushes
//! bypass the locks, so they use two barriers instead: a *pause* keeps transactions out of database 0 and
//! waits until none of its keys is pinned, and the other barrier waits until all logged steps are applied.

use std::collections::VecDeque;
use std::time::Duration;

use tercet_common::Key;
use tercet_common::mutants::{self, Mutant};

use super::checkpoint::Checkpoint;
use super::{Cores, Lock, Transactions};
use crate::FlushDone;
use crate::op::{Busy, OpError};

/// The weight of the open segment, in multiples of the weight that starts a checkpoint, above which new
/// transactions wait.
const BACKLOG_SEGMENTS_MAX: usize = 3;

/// The transactions that wait for admission, and the callers that wait for transactions. Each queue is sorted
/// by deadline, which is the first member of its items.
#[derive(Default)]
pub(super) struct Barriers {
    /// Transactions that have not been admitted yet.
    pub(super) held_back: VecDeque<(Duration, Lock)>,
    /// Transactions with keys in database 0 that wait until no flush pauses that database any more.
    pub(super) paused: VecDeque<(Duration, Lock)>,
    /// Keys whose parked operations have not been admitted yet.
    parked: Vec<Key>,
    /// The number of pauses that have been requested and not yet resumed. While there is one, no transaction
    /// begins in database 0.
    pauses: usize,
    awaiting_pause: VecDeque<(Duration, FlushDone)>,
    /// The callers that wait for a checkpoint: each has a deadline, the segment before which all steps must
    /// be applied, and a callback.
    awaiting_applied: VecDeque<(Duration, u64, FlushDone)>,
}

impl Barriers {
    pub(super) fn is_idle(&self) -> bool {
        self.held_back.is_empty()
            && self.paused.is_empty()
            && self.parked.is_empty()
            && !self.want_checkpoint()
    }

    pub(super) fn want_checkpoint(&self) -> bool {
        !self.awaiting_pause.is_empty() || !self.awaiting_applied.is_empty()
    }

    /// Answers the callers that wait for the segments before `segment`. All steps of those segments must be
    /// applied and trimmed.
    pub(super) fn applied_before(&mut self, segment: u64) {
        while let Some((.., done)) = self.awaiting_applied.pop_front_if(|(_, end, _)| *end <= segment) {
            done(Ok(()));
        }
    }
}

/// Returns the [debt](Transactions::debt) for an open segment that weighs `segments` times its limit, while the
/// checkpoint has made this `progress`. Bulk writers may fill one segment at once, and a second one as the checkpoint
/// advances. With a fixed bound, they would reach it early and then stand still until the checkpoint ends.
fn debt_of(segments: f64, progress: f64) -> f64 {
    (2.0 * (segments - progress) - 1.0).clamp(0.0, 1.0)
}

impl Transactions {
    pub(super) fn pause(&mut self, done: FlushDone) {
        self.barriers.pauses += 1;
        self.barriers.awaiting_pause.push_back((self.deadline(), done));
    }

    pub(super) fn resume(&mut self) {
        self.barriers.pauses = self.barriers.pauses.saturating_sub(1);
    }

    pub(super) fn await_applied(&mut self, done: FlushDone) {
        if self.segment.is_empty() && self.checkpoint.is_none() {
            return done(Ok(()));
        }
        let end = self.segment.number + u64::from(!self.segment.is_empty());
        self.barriers.awaiting_applied.push_back((self.deadline(), end, done));
    }

    /// How far checkpoints are behind, from 0 to 1. Bulk writers should have stopped at 1, which leaves
    /// room for the others before [`BACKLOG_SEGMENTS_MAX`] stops everybody.
    pub fn debt(&self) -> f64 {
        let segments = self.segment.weight as f64 / self.limits.segment_max as f64;
        let progress = self.checkpoint.as_ref().map_or(1.0, Checkpoint::progress);
        if self.log.has_failed { 0.0 } else { debt_of(segments, progress) }
    }

    /// Whether new transactions may begin: the log is recovered, and its open segment is not too long. A log
    /// that has failed takes no more steps, so its length is then no reason to wait.
    pub(super) fn is_admitting(&self) -> bool {
        let has_capacity =
            self.segment.weight <= BACKLOG_SEGMENTS_MAX * self.limits.segment_max || self.log.has_failed;
        self.is_ready() && has_capacity
    }

    /// Whether a flush waits for one of these keys, or is deleting it.
    pub(super) fn is_paused<'a>(&self, keys: impl IntoIterator<Item = &'a Key>) -> bool {
        self.barriers.pauses > 0
            && keys.into_iter().any(|key| key.database() == tercet_common::Database::ZERO)
    }

    pub(super) fn admit(&mut self, cores: &mut impl Cores, lock: Lock) {
        if self.is_admitting() && self.barriers.held_back.is_empty() {
            self.begin(cores, lock, self.deadline());
        } else {
            self.barriers.held_back.push_back((self.deadline(), lock));
        }
    }

    pub(super) fn admit_parked(&mut self, cores: &mut impl Cores, keys: Vec<Key>) {
        for key in keys {
            let Some(at) = self.entries.find(&key) else { continue };
            // It may be pinned only for writes that have expired since.
            self.due.extend(self.tap.is_some().then_some(at));
            if self.is_admitting() && !self.is_paused([&key]) {
                self.adopt_parked(cores, at);
                continue;
            }
            if let Some(due) = self.overdue_by() {
                cores.with(key.partition(), |core| core.expire_parked(&key, due));
            }
            self.barriers.parked.push(key);
        }
    }

    pub(super) fn admit_held_back(&mut self, cores: &mut impl Cores, is_tick: bool) {
        let (is_open, due) = (self.is_admitting(), self.overdue_by());
        if is_open || is_tick {
            let parked = std::mem::take(&mut self.barriers.parked);
            self.admit_parked(cores, parked);
        }
        let is_resumed = self.barriers.pauses == 0;
        while let Some((deadline, lock)) =
            self.barriers.paused.pop_front_if(|(deadline, _)| is_resumed || due >= Some(*deadline))
        {
            if is_resumed {
                self.begin(cores, lock, deadline)
            } else {
                (lock.granted)(Err(OpError::Busy(Busy::Database).into()))
            }
        }
        while let Some((deadline, lock)) =
            self.barriers.held_back.pop_front_if(|(deadline, _)| is_open || due >= Some(*deadline))
        {
            if is_open {
                self.begin(cores, lock, deadline)
            } else {
                (lock.granted)(Err(OpError::Busy(Busy::Checkpoint).into()))
            }
        }
    }

    pub(super) fn answer_barriers(&mut self) {
        let due = self.overdue_by();
        let is_late = |deadline: &Duration| due >= Some(*deadline);
        let is_quiet = self.entries.flushable == 0 || mutants::on(Mutant::FlushAmidTransactions);
        while let Some((_, done)) =
            self.barriers.awaiting_pause.pop_front_if(|(deadline, _)| is_quiet || is_late(deadline))
        {
            done(if is_quiet { Ok(()) } else { Err(OpError::Busy(Busy::EarlierCommands)) });
        }
        while let Some((.., done)) =
            self.barriers.awaiting_applied.pop_front_if(|(deadline, ..)| is_late(deadline))
        {
            done(Err(OpError::ReadUnavailable));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopped_writers_go_on_as_the_checkpoint_advances() {
        assert_eq!([0.0, 0.5, 1.0].map(|progress| debt_of(1.25, progress)), [1.0, 0.5, 0.0]);
        assert_eq!([debt_of(0.5, 0.0), debt_of(2.0, 1.0)], [0.0, 1.0]);
    }
}
