//! Lets a task that sends batches wait until the other tasks have added to them.
//!
//! On one thread, a yield does that. With several, the other tasks may be running elsewhere, so the sender waits for
//! a *lull*: the moment at which all threads have run out of work.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Builder;
use tokio::sync::Notify;

/// How long a sender waits for all other threads to run out of work. After that, any one thread that runs out ends the
/// wait. If none does, a timer ends it, which may take 2 ms.
const WAIT_MAX: Duration = Duration::from_micros(250);
/// How long [`wait_for_idle_threads`] stops waiting after a wait that the timer had to end, unless all threads become
/// idle earlier. Some thread may be busy with long work, and other clients should not pay for that with each command.
const PAUSE: Duration = Duration::from_millis(20);

static THREADS: Threads = Threads::new(WAIT_MAX, PAUSE);

/// Installs hooks on a runtime with `threads` worker threads, so that [`wait_for_idle_threads`] can wait for them to
/// become idle. A process may call it only once.
pub fn watch(runtime: &mut Builder, threads: usize) {
    THREADS.awake.store(threads, Ordering::SeqCst);
    runtime.on_thread_unpark(|| _ = THREADS.awake.fetch_add(1, Ordering::SeqCst));
    runtime.on_thread_park(|| THREADS.park());
}

/// Waits until the other tasks that are ready have run, on all threads, or for a short time at most. A sender calls it
/// so that those tasks can add to its batch.
pub async fn wait_for_idle_threads() {
    tokio::task::yield_now().await;
    THREADS.others_parked().await;
}

struct Threads {
    /// The number of the runtime's threads that are not parked. It stays zero unless [`watch`] was called.
    awake: AtomicUsize,
    state: Mutex<State>,
    released: Notify,
    wait_max: Duration,
    pause: Duration,
}

#[derive(Clone, Copy)]
enum State {
    Unawaited,
    Awaited { until: Instant },
    Paused { until: Instant },
}

impl Threads {
    const fn new(wait_max: Duration, pause: Duration) -> Self {
        let (awake, state) = (AtomicUsize::new(0), Mutex::new(State::Unawaited));
        Self { awake, state, released: Notify::const_new(), wait_max, pause }
    }

    fn park(&self) {
        let is_last = self.awake.fetch_sub(1, Ordering::SeqCst) == 1;
        let mut state = self.state.lock();
        match *state {
            State::Awaited { until } if is_last || until <= Instant::now() => {
                self.release(state, State::Unawaited)
            }
            State::Paused { .. } if is_last => *state = State::Unawaited,
            _ => {}
        }
    }

    fn release(&self, mut state: MutexGuard<'_, State>, next: State) {
        *state = next;
        drop(state);
        self.released.notify_waiters();
    }

    async fn others_parked(&self) {
        if self.awake.load(Ordering::SeqCst) <= 1 {
            return;
        }
        // The caller's thread parks after this, so the last thread to park cannot be missed.
        let (released, now) = (self.released.notified(), Instant::now());
        match &mut *self.state.lock() {
            State::Paused { until } if now < *until => return,
            State::Awaited { .. } => {}
            state => *state = State::Awaited { until: now + self.wait_max },
        }
        if tokio::time::timeout(self.wait_max, released).await.is_err() {
            self.release(self.state.lock(), State::Paused { until: Instant::now() + self.pause });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Waker};

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    fn awake(count: usize) -> Threads {
        Threads { awake: count.into(), ..Threads::new(HOUR, HOUR) }
    }

    fn is_over(wait: Pin<&mut impl Future>) -> bool {
        wait.poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test]
    async fn the_last_thread_to_park_ends_the_wait() {
        assert!(is_over(pin!(awake(1).others_parked())), "a lone thread waits for nobody");
        let threads = awake(2);
        let mut wait = pin!(threads.others_parked());
        for _ in 0..2 {
            assert!(!is_over(wait.as_mut()));
            threads.park();
        }
        assert!(is_over(wait));
    }

    #[tokio::test]
    async fn any_thread_ends_a_wait_that_is_overdue() {
        let threads = awake(3);
        let mut wait = pin!(threads.others_parked());
        assert!(!is_over(wait.as_mut()));
        *threads.state.lock() = State::Awaited { until: Instant::now() };
        threads.park();
        assert!(is_over(wait));
    }

    #[tokio::test(start_paused = true)]
    async fn a_thread_that_stays_busy_is_awaited_once_in_each_pause() {
        let threads = awake(2);
        threads.others_parked().await;
        assert!(is_over(pin!(threads.others_parked())));
        *threads.state.lock() = State::Paused { until: Instant::now() };
        assert!(!is_over(pin!(threads.others_parked())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_early_only_when_all_threads_are_idle() {
        for (parked, waits_again) in [(1, false), (2, true)] {
            let threads = awake(2);
            threads.others_parked().await;
            (0..parked).for_each(|_| threads.park());
            threads.awake.store(2, Ordering::SeqCst);
            assert_eq!(!is_over(pin!(threads.others_parked())), waits_again);
        }
    }
}
