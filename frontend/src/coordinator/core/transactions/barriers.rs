//! Waiting for transactions as a whole, for commands that bypass the locks: listings and flushes.

use std::collections::VecDeque;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};

use super::super::FlushDone;
use super::{CommitSeq, Cores, Lock, Transactions};
use crate::coordinator::api::OpError;

/// Each queue is in the order of the deadlines, which come first in its items.
#[derive(Default)]
pub(super) struct Barriers {
    /// Transactions that have not been admitted yet.
    pub(super) held_back: VecDeque<(Duration, Lock)>,
    /// Pauses that have not been resumed.
    pauses: usize,
    awaiting_pause: VecDeque<(Duration, FlushDone)>,
    awaiting_applied: VecDeque<(Duration, CommitSeq, FlushDone)>,
}

impl Barriers {
    pub(super) fn is_idle(&self) -> bool {
        self.held_back.is_empty() && self.awaiting_pause.is_empty() && self.awaiting_applied.is_empty()
    }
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
        self.barriers.awaiting_applied.push_back((self.deadline(), self.log.durable, done));
    }

    /// Begins the waiting transactions, unless there is a pause or the log is full.
    pub(super) fn admit(&mut self, cores: &mut impl Cores) {
        let is_open =
            self.is_ready() && self.barriers.pauses == 0 && self.log.bytes <= self.limits.backlog_max;
        let now = self.now;
        while let Some((deadline, lock)) =
            self.barriers.held_back.pop_front_if(|(deadline, _)| is_open || now >= *deadline)
        {
            match is_open {
                true => self.begin(cores, lock, deadline),
                false => (lock.granted)(Err(OpError::Busy.into())),
            }
        }
    }

    pub(super) fn answer_barriers(&mut self) {
        let now = self.now;
        let is_quiet = self.entries.is_empty() || mutants::on(Mutant::FlushAmidTransactions);
        while let Some((_, done)) =
            self.barriers.awaiting_pause.pop_front_if(|(deadline, _)| is_quiet || now >= *deadline)
        {
            done(if is_quiet { Ok(()) } else { Err(OpError::Busy) });
        }
        if self.barriers.awaiting_applied.is_empty() {
            return;
        }
        let applied = self.applied_upto();
        while let Some((_, seq, done)) = self
            .barriers
            .awaiting_applied
            .pop_front_if(|(deadline, seq, _)| *seq <= applied || now >= *deadline)
        {
            done(if seq <= applied { Ok(()) } else { Err(OpError::ReadUnavailable) });
        }
    }
}
