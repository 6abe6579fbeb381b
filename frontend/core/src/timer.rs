//! The timers of a core. Nearly all are the timeouts of calls to workers, which are set in order, so a queue
//! holds them. A heap holds the rest.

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

#[derive(Default)]
pub(super) struct Timers {
    calls: VecDeque<(Duration, Id)>,
    others: BinaryHeap<Reverse<(Duration, Timer)>>,
}

impl Timers {
    /// Sets a call's first deadline, which must not precede that of any earlier call.
    pub(super) fn set_call(&mut self, at: Duration, id: Id) {
        debug_assert!(self.calls.back().is_none_or(|(last, _)| *last <= at));
        self.calls.push_back((at, id));
    }

    pub(super) fn set(&mut self, at: Duration, timer: Timer) {
        self.others.push(Reverse((at, timer)));
    }

    pub(super) fn next(&self) -> Option<Duration> {
        let call = self.calls.front().map(|(at, _)| *at);
        let other = self.others.peek().map(|Reverse((at, _))| *at);
        match (call, other) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    pub(super) fn pop_due(&mut self, now: Duration) -> Option<Timer> {
        if self.calls.front().is_some_and(|(at, _)| *at <= now) {
            return self.calls.pop_front().map(|(_, id)| Timer::Call(id));
        }
        if self.others.peek().is_some_and(|Reverse((at, _))| *at <= now) {
            return self.others.pop().map(|Reverse((_, timer))| timer);
        }
        None
    }
}
