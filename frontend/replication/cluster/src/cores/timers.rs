//! Wakes each core when its next timer is due.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

use crate::TICK;

/// If a timer tick is late by more than this, the process is taken to have been stalled.
const HELD_UP: Duration = Duration::from_millis(50);
const SLEEP_MAX: Duration = Duration::from_mins(1);
const UNSET: u64 = u64::MAX;

/// The time of a core's next timer in microseconds since the origin, or [`UNSET`]. It has a cache line of its own,
/// because every event of the core writes it.
#[repr(align(64))]
struct Deadline(AtomicU64);

/// The next timer of each core, which can be read without the core's lock.
///
/// Invariant: a deadline changes only under its core's lock, and [`Self::run`] is woken whenever one moves
/// forward.
pub(super) struct Timers {
    deadlines: Vec<Deadline>,
    was_set: Notify,
}

fn micros(at: Option<Duration>) -> u64 {
    at.map_or(UNSET, |at| at.as_micros() as u64)
}

impl Timers {
    pub(super) fn new(cores: usize) -> Self {
        Self { deadlines: (0..cores).map(|_| Deadline(UNSET.into())).collect(), was_set: Notify::new() }
    }

    /// Records the next timer of the core at index `cell`.
    pub(super) fn note(&self, cell: usize, next: Option<Duration>) {
        let next = micros(next);
        if self.deadlines[cell].0.swap(next, Ordering::Relaxed) > next {
            self.was_set.notify_one();
        }
    }

    /// Whether `next` comes before the recorded timer of the core at index `cell`.
    pub(super) fn is_earlier(&self, cell: usize, next: Option<Duration>) -> bool {
        micros(next) < self.deadlines[cell].0.load(Ordering::Relaxed)
    }

    fn earliest(&self) -> u64 {
        self.deadlines.iter().map(|Deadline(next)| next.load(Ordering::Relaxed)).min().unwrap_or(UNSET)
    }

    /// Calls `tick` with the index of each core whose timer is due, for as long as it is polled.
    ///
    /// Timers that are late because this process was held up wait until the replies that came
    /// meanwhile have had their turn: otherwise an overload here would look like dead workers. A long sleep could hide
    /// that, so it is treated alike.
    pub(super) async fn run(&self, origin: Instant, tick: impl Fn(usize)) {
        let mut due = Instant::now() + TICK;
        let lateness = tercet_monitoring::metrics::WAIT_SECONDS.histogram(&["thread"]);
        loop {
            if due.elapsed() > HELD_UP {
                tokio::time::sleep(TICK).await;
            }
            due = Instant::now() + TICK;
            let now = micros(Some(origin.elapsed()));
            for (cell, Deadline(next)) in self.deadlines.iter().enumerate() {
                if next.load(Ordering::Relaxed) <= now {
                    tick(cell);
                }
            }
            if self.earliest() == UNSET {
                self.was_set.notified().await;
                continue;
            }
            tokio::time::sleep(TICK).await;
            lateness.record(due.elapsed());
            // An operation that has ended leaves its timeout behind, which is not worth a hundred ticks.
            let left = Duration::from_micros(self.earliest()).saturating_sub(origin.elapsed());
            if left > 2 * HELD_UP {
                _ = tokio::time::timeout(left.min(SLEEP_MAX) - TICK, self.was_set.notified()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    #[test]
    fn only_a_timer_before_the_recorded_one_is_earlier() {
        let timers = Timers::new(1);
        assert!(timers.is_earlier(0, Some(HOUR)) && !timers.is_earlier(0, None));
        timers.note(0, Some(HOUR));
        assert!(timers.is_earlier(0, Some(TICK)) && !timers.is_earlier(0, Some(HOUR)));
    }

    #[tokio::test]
    async fn a_new_timer_wakes_the_idle_task_which_ticks_only_the_cores_that_are_due() {
        let (timers, (tell, mut ticked)) = (Timers::new(3), tokio::sync::mpsc::unbounded_channel());
        let mut run = Box::pin(timers.run(Instant::now(), |cell| tell.send(cell).unwrap()));
        assert_eq!(run.as_mut().now_or_never(), None);
        timers.note(0, Some(HOUR));
        timers.note(2, Some(Duration::ZERO));
        tokio::select! {
            () = run => unreachable!("the timers run for ever"),
            cell = ticked.recv() => assert_eq!(cell, Some(2)),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_timer_is_awaited_without_ticks_until_an_earlier_one_is_set() {
        let (timers, (polls, ticks)) = (Timers::new(1), <(Cell<u32>, Cell<u32>)>::default());
        timers.note(0, Some(HOUR));
        let mut run = Box::pin(timers.run(Instant::now(), |_| ticks.set(ticks.get() + 1)));
        let mut counted = std::future::poll_fn(|cx| {
            polls.set(polls.get() + 1);
            run.as_mut().poll(cx)
        });
        tokio::time::timeout(1_000 * TICK, &mut counted).await.unwrap_err();
        assert!(polls.get() < 10 && ticks.get() == 0, "{polls:?}");
        timers.note(0, Some(Duration::ZERO));
        tokio::time::timeout(3 * TICK, &mut counted).await.unwrap_err();
        assert!(ticks.get() > 0);
    }
}
