//! The time and the timers of a core. Nearly all timers are the timeouts of calls to workers, which are set in
//! order, so a queue holds them. A heap holds the rest.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

use tercet_common::PartitionId;

use super::arena::Id;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Timer {
    /// A call times out.
    Call(Id),
    /// A read retries or gives up.
    Read(Id),
    /// The key queue with this id retries or gives up, if it is still in the round with this number.
    KeyQueue(Id, u32),
    /// A take-over or flush retries.
    Partition(PartitionId),
    /// A flush gives up.
    Flush(PartitionId),
    /// A round of read-index checks is late, or ends.
    ReadIndex(Id),
    /// The hold that a ring change has put on a partition's writes expires.
    Hold(PartitionId),
}

/// The time of the present event, and the timers that wait for a later one.
///
/// Invariant: `now` never goes back, and `calls` is sorted by time.
#[derive(Default)]
pub(super) struct Clock {
    /// The time of the present event.
    now: Duration,
    /// The timeouts of calls to workers. They are set in the order in which they are due, so they need no heap.
    calls: VecDeque<(Duration, Id)>,
    /// All other timers, with the earliest on top.
    others: BinaryHeap<Reverse<(Duration, Timer)>>,
}

impl Clock {
    pub(super) fn advance_to(&mut self, now: Duration) {
        self.now = self.now.max(now);
    }

    pub(super) fn now(&self) -> Duration {
        self.now
    }

    /// Sets a call's first deadline, which must not precede that of any earlier call.
    pub(super) fn watch_call(&mut self, timeout: Duration, id: Id) {
        let at = self.now + timeout;
        debug_assert!(self.calls.back().is_none_or(|(last, _)| *last <= at));
        self.calls.push_back((at, id));
    }

    pub(super) fn set(&mut self, delay: Duration, timer: Timer) {
        self.others.push(Reverse((self.now + delay, timer)));
    }

    pub(super) fn next(&self) -> Option<Duration> {
        let call = self.calls.front().map(|(at, _)| *at);
        let other = self.others.peek().map(|Reverse((at, _))| *at);
        call.into_iter().chain(other).min()
    }

    pub(super) fn pop_due(&mut self) -> Option<Timer> {
        if let Some((_, id)) = self.calls.pop_front_if(|(at, _)| *at <= self.now) {
            return Some(Timer::Call(id));
        }
        self.others.peek().filter(|Reverse((at, _))| *at <= self.now)?;
        self.others.pop().map(|Reverse((_, timer))| timer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::ms;

    #[test]
    fn timers_fire_once_they_are_due_and_time_never_goes_back() {
        let (mut clock, id) = (Clock::default(), Id::from_raw(7));
        clock.watch_call(ms(20), id);
        clock.set(ms(10), Timer::Read(id));
        assert_eq!((clock.next(), clock.pop_due()), (Some(ms(10)), None));
        clock.advance_to(ms(20));
        clock.advance_to(ms(5));
        let due: Vec<Timer> = std::iter::from_fn(|| clock.pop_due()).collect();
        assert_eq!((due, clock.next()), (vec![Timer::Call(id), Timer::Read(id)], None));
    }
}
