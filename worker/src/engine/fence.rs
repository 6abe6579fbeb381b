//! Holds a [sole](crate::sole) worker's answers to reads back until its database has confirmed the lock.
//!
//! The replica answers from memory, and no other replica would tell a frontend of a successor. So each such answer waits
//! for a check of the lock that began after its request arrived. One check serves all requests that wait, and begins at
//! their arrival, so that it overlaps a read of the table. If the database is distant, a few checks are under way at once.
//!
//! The grant of a read lease is such an answer. So the lease began before any successor got the lock, and a successor
//! waits it out as a restarted worker does.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tercet_common::mutants::{self, Mutant};
use tercet_common::round_trip::RoundTrip;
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
    /// The latest arrival among the requests that have asked for a further check, if there are any.
    due_after_us: Option<u64>,
    /// When the latest check began.
    begun_us: u64,
    /// The latest time at which a successful check began.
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

    fn want(&self, state: &mut State, tickets: impl Iterator<Item = Ticket>) {
        let arrivals = tickets.filter(is_read).map(|ticket| ticket.arrived_us);
        let latest_us = arrivals.max().filter(|arrived_us| *arrived_us >= state.begun_us);
        if state.due_after_us.is_none() && latest_us.is_some() {
            self.due.notify_one();
        }
        state.due_after_us = state.due_after_us.max(latest_us);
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

    /// Waits until a check is due and the time `from_us` has come, and returns the time at which the check begins.
    /// Cancel-safe.
    async fn begin(&self, from_us: u64, now_us: impl Fn() -> u64) -> u64 {
        while self.state.lock().due_after_us.is_none() {
            self.due.notified().await;
        }
        if let left_us @ 1.. = from_us.saturating_sub(now_us()) {
            tokio::time::sleep(Duration::from_micros(left_us)).await;
        }
        loop {
            if let Some(began_us) = self.try_begin(&now_us) {
                return began_us;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Begins the check that is due, unless the clock has not moved since the arrival of a request that needs it.
    fn try_begin(&self, now_us: impl Fn() -> u64) -> Option<u64> {
        let (mut state, now_us) = (self.state.lock(), now_us());
        state.due_after_us.take_if(|arrived_us| *arrived_us < now_us)?;
        state.begun_us = now_us;
        Some(now_us)
    }

    /// Records the outcome of a check, and returns the answers that it decides.
    fn end(&self, began_us: u64, holds_lock: bool) -> Vec<Answer> {
        let mut state = self.state.lock();
        if holds_lock {
            state.passed_us = state.passed_us.max(began_us);
            return state.held.extract_if(.., |it| it.ticket.arrived_us < began_us).collect();
        }
        // A failed check covers no request, so each later answer asks for another.
        state.begun_us = state.passed_us;
        let refused = |it: Answer| Answer { reply: ReplicaReply::Refused(Refusal::Unavailable), ..it };
        state.held.drain(..).map(refused).collect()
    }
}

impl Engine {
    /// Checks the lock whenever a read needs that, for as long as it is polled. The checks also measure the distance.
    pub(super) async fn fence_reads(&self, fence: &Fence) {
        let check = |began_us: u64| async move { (began_us, self.store.check_lock().await.is_ok()) };
        let (mut checks, mut round_trip, mut latest_us) = (FuturesUnordered::new(), RoundTrip::default(), 0);
        loop {
            let from_us = match checks.len() {
                0 => Some(0),
                under_way => round_trip
                    .distance()
                    .and_then(|distance| distance.gap_behind(under_way))
                    .map(|gap| latest_us + gap.as_micros() as u64),
            };
            tokio::select! {
                biased;
                Some((began_us, holds_lock)) = checks.next() => {
                    match holds_lock {
                        true => {
                            round_trip.record(Duration::from_micros(self.now_us() - began_us));
                            self.set_distance(round_trip.distance());
                        }
                        false => self.with(Replica::lose),
                    }
                    self.deliver(fence.end(began_us, holds_lock));
                }
                began_us = fence.begin(from_us.unwrap_or(0), || self.now_us()), if from_us.is_some() => {
                    latest_us = began_us;
                    checks.push(check(began_us));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn overlapping_checks_pass_only_the_reads_that_arrived_before_them() {
        let fence = Fence::default();
        let hold = |arrived_us| {
            let ticket = Ticket { caller: 1, id: arrived_us, op: Op::Get, arrived_us, is_upkeep: false };
            let mut answers = vec![Answer { ticket, reply: ReplicaReply::Stored }];
            fence.hold(&mut answers);
            answers.is_empty()
        };
        let end = |began_us| Vec::from_iter(fence.end(began_us, true).iter().map(|it| it.ticket.id));
        for now_us in [10, 20, 30] {
            assert!(hold(now_us - 5));
            assert_eq!(fence.begin(0, || now_us).now_or_never(), Some(now_us));
        }
        assert!(hold(35));
        assert_eq!([end(10), end(30), end(20)], [vec![5], vec![15, 25], vec![]]);
        assert!(!hold(25), "an earlier check that ends late takes nothing back");
        assert_eq!(fence.begin(0, || 40).now_or_never(), Some(40));
    }

    #[test]
    fn no_check_begins_at_the_time_of_the_arrival_that_it_has_to_follow() {
        for is_held_first in [true, false] {
            let fence = Fence::default();
            let ticket = Ticket { caller: 1, id: 1, op: Op::Get, arrived_us: 5, is_upkeep: false };
            let hold = || fence.hold(&mut vec![Answer { ticket, reply: ReplicaReply::Stored }]);
            fence.expect([ticket].into_iter());
            is_held_first.then(hold);
            assert_eq!([5, 6].map(|now_us| fence.try_begin(|| now_us)), [None, Some(6)]);
            (!is_held_first).then(hold);
            assert_eq!((fence.end(6, true).len(), fence.try_begin(|| 7)), (1, None));
        }
    }

    #[test]
    fn a_read_that_arrives_at_the_time_at_which_a_check_began_waits_for_the_next() {
        let fence = Fence::default();
        let ticket = |arrived_us| Ticket { caller: 1, id: 1, op: Op::Get, arrived_us, is_upkeep: false };
        fence.expect([ticket(4)].into_iter());
        assert_eq!(fence.try_begin(|| 5), Some(5));
        fence.hold(&mut vec![Answer { ticket: ticket(5), reply: ReplicaReply::Stored }]);
        assert_eq!(fence.end(5, true), [], "the check may have begun before the arrival");
        assert_eq!((fence.try_begin(|| 6), fence.end(6, true).len()), (Some(6), 1));
    }
}
