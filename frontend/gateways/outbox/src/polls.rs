//! Decides when the outbox is polled, and for which transactions.
//!
//! Suppose that a report holds a snapshot for ten minutes. No deleted row can be vacuumed meanwhile, so a poll of the
//! whole table would get ever slower. A poll therefore asks only for the transactions that have ended since the last one.
//! A *full* poll reads the whole table. It is needed when there is no last poll to build on, and is repeated now and then
//! for rows that were put there in other ways, such as by a restore of the data alone.

use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tokio::time::Instant;

use crate::Snapshot;

/// The time between the starts of two polls after recent work, and in an idle outbox.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_millis(200);
/// The time without work, divided by this, is the interval between those bounds.
const IDLE_DIVISOR: u32 = 20;
/// The least time between two full polls.
const FULL_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// A full poll is not repeated for this many times its duration, so that few commands ever wait behind one.
const FULL_PAUSE_FACTOR: u32 = 500;

/// The history of the polls on one connection.
pub(crate) struct Polls {
    /// Invariant: every transaction that had ended by this snapshot has been dealt with.
    done: Option<Snapshot>,
    full_poll_due_at: Instant,
    worked_at: Instant,
}

impl Polls {
    pub(crate) fn new(now: Instant) -> Self {
        Self { done: None, full_poll_due_at: now, worked_at: now }
    }

    /// Whether the database is known not to have changed its life since a listing was last dealt with completely.
    pub(crate) fn has_history(&self) -> bool {
        self.done.is_some()
    }

    /// Returns the snapshot on which a poll at this time builds, or `None` if it must be a full one.
    pub(crate) fn since(&self, asked_at: Instant) -> Option<&Snapshot> {
        self.done.as_ref().filter(|_| asked_at < self.full_poll_due_at)
    }

    /// Takes the snapshot of a poll's answer, and returns whether its listing can be used. It cannot if the database has
    /// gone back since the last poll, because new transactions may then have ids that were not asked for.
    pub(crate) fn answered(&mut self, snapshot: &Snapshot, asked_at: Instant, now: Instant) -> bool {
        if self.since(asked_at).is_none() {
            self.full_poll_due_at = now + FULL_INTERVAL_MIN.max((now - asked_at) * FULL_PAUSE_FACTOR);
        }
        let has_gone_back = |done: &mut Snapshot| snapshot.life != done.life || snapshot.xmax < done.xmax;
        mutants::on(Mutant::OutboxPastRestore) || self.done.take_if(has_gone_back).is_none()
    }

    /// Records that every transaction which had ended by `snapshot` has been dealt with.
    pub(crate) fn finished(&mut self, mut snapshot: Snapshot) {
        if mutants::on(Mutant::OutboxRunningForgotten) {
            snapshot.running.clear();
        }
        self.done = Some(snapshot);
    }

    pub(crate) fn worked(&mut self, now: Instant) {
        self.worked_at = now;
    }

    /// Returns the time of the poll after the one that began at `asked_at`.
    pub(crate) fn next_at(&self, asked_at: Instant) -> Instant {
        let idle = asked_at.saturating_duration_since(self.worked_at);
        asked_at + (idle / IDLE_DIVISOR).clamp(INTERVAL_MIN, INTERVAL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_slow_down_without_work() {
        let start = Instant::now();
        let polls = Polls::new(start);
        let interval = |idle_millis| {
            let asked_at = start + Duration::from_millis(idle_millis);
            (polls.next_at(asked_at) - asked_at).as_millis()
        };
        assert_eq!([0, 200, 1_000, 60_000].map(interval), [10, 10, 50, 200]);
    }

    #[test]
    fn a_slow_full_poll_is_seldom_repeated() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let (mut polls, snapshot) =
            (Polls::new(start), Snapshot { life: String::new(), xmax: 7, running: vec![3] });
        assert_eq!(polls.since(start), None);
        assert!(polls.answered(&snapshot, start, at(1)));
        polls.finished(snapshot.clone());
        assert_eq!(polls.since(at(500)), Some(&snapshot));
        assert_eq!((polls.since(at(501)), polls.has_history()), (None, true));
    }
}
