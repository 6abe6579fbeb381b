//! Holds a [sole](crate::sole) worker's answers to reads back until its database has confirmed the lock.
//!
//! The replica answers from memory, and no other replica would tell a frontend of a successor. So each such answer waits
//! for a check of the lock that began after its request arrived. One check serves all requests that wait, and begins at
//! their arrival, so that it overlaps a read of the table.
//!
//! The grant of a read lease is such an answer. So the lease began before any successor got the lock, and a successor
//! waits it out as a restarted worker does.

use parking_lot::Mutex;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Refusal, ReplicaReply};
use tokio::sync::Notify;

use super::Engine;
use crate::replica::{Answer, Op, Replica, Ticket};

#[derive(Default)]
pub(super) struct Fence {
    state: Mutex<State>,
    due: Notify,
}

/// Times are on the clock of [`Ticket::arrived_us`].
///
/// Invariant: for each held answer, a check is due, or one that began after its request's arrival is running.
#[derive(Default)]
struct State {
    /// Whether a further check has been asked for.
    is_due: bool,
    /// When the latest check began.
    begun_us: u64,
    /// When the latest successful check began.
    passed_us: u64,
    held: Vec<Answer>,
}

/// Writes need no check: a successor ends this worker's connections before it reads anything.
fn is_read(ticket: &Ticket) -> bool {
    matches!(ticket.op, Op::Get | Op::GetForWrite | Op::Promises) && !mutants::on(Mutant::ReadUnfenced)
}

impl Fence {
    /// Has a check begin for these requests, if they need one.
    pub(super) fn expect(&self, tickets: impl Iterator<Item = Ticket>) {
        self.want(&mut self.state.lock(), tickets);
    }

    fn want(&self, state: &mut State, mut tickets: impl Iterator<Item = Ticket>) {
        if !state.is_due && tickets.any(|ticket| is_read(&ticket) && ticket.arrived_us >= state.begun_us) {
            state.is_due = true;
            self.due.notify_one();
        }
    }

    /// Takes out the answers that have to wait.
    pub(super) fn hold(&self, answers: &mut Vec<Answer>) {
        let state = &mut *self.state.lock();
        self.want(state, answers.iter().map(|answer| answer.ticket));
        let passed_us = state.passed_us;
        state
            .held
            .extend(answers.extract_if(.., |it| is_read(&it.ticket) && it.ticket.arrived_us >= passed_us));
    }

    /// Waits until a check is due, and returns the time at which it begins.
    async fn begin(&self, now_us: impl Fn() -> u64) -> u64 {
        self.due.notified().await;
        let mut state = self.state.lock();
        (state.is_due, state.begun_us) = (false, now_us());
        state.begun_us
    }

    /// Records the outcome of a check, and returns the answers that it decides.
    fn end(&self, began_us: u64, holds_lock: bool) -> Vec<Answer> {
        let mut state = self.state.lock();
        if holds_lock {
            state.passed_us = began_us;
            let passed = state.held.extract_if(.., |it| it.ticket.arrived_us < began_us).collect();
            // A request that has asked for this check is not covered by it if the clock has not moved in between.
            let left = state.held.last().map(|it| it.ticket);
            self.want(&mut state, left.into_iter());
            return passed;
        }
        // A failed check covers no request, so each later answer asks for another.
        state.begun_us = state.passed_us;
        let refused = |it: Answer| Answer { reply: ReplicaReply::Refused(Refusal::Unavailable), ..it };
        state.held.drain(..).map(refused).collect()
    }
}

impl Engine {
    /// Checks the lock whenever a read needs that, for as long as it is polled.
    pub(super) async fn fence_reads(&self, fence: &Fence) {
        loop {
            let began_us = fence.begin(|| self.now_us()).await;
            let holds_lock = self.store.check_lock().await.is_ok();
            if !holds_lock {
                self.with(Replica::lose);
            }
            self.deliver(fence.end(began_us, holds_lock));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_read_is_answered_even_if_its_check_begins_at_the_time_of_its_arrival() {
        for is_held_first in [true, false] {
            let fence = Fence::default();
            let ticket = Ticket { caller: 1, id: 1, op: Op::Get, arrived_us: 5, is_upkeep: false };
            let hold = || fence.hold(&mut vec![Answer { ticket, reply: ReplicaReply::Stored }]);
            let begin = |now_us| fence.begin(move || now_us).now_or_never().expect("a check is due");
            fence.expect([ticket].into_iter());
            is_held_first.then(hold);
            let began_us = begin(5);
            (!is_held_first).then(hold);
            assert_eq!(fence.end(began_us, true), [], "the check may have begun before the arrival");
            assert_eq!(fence.end(begin(6), true).len(), 1);
        }
    }
}
