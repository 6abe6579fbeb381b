//! A simulated process: a tokio runtime that runs only when it is stepped.
//!
//! A process that is not stepped is paused, and finds that the clock has jumped when it resumes. Dropping a process
//! simulates its crash.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use super::clock;

/// The simulated time that a runtime spends when it looks for events without waiting. It is above zero so that a loop
/// which spins until some time comes to an end.
const POLL_TIME: Duration = Duration::from_micros(1);

thread_local! {
    /// The waker that ends the running process's current step. It is woken when that process becomes idle.
    static STEP: Cell<Option<Waker>> = const { Cell::new(None) };
    /// The time of the running process's next timer. It is set when that process has become idle.
    static IDLE_UNTIL: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Ends the step of the running process, which has nothing to do for `timeout` unless a packet comes. A zero timeout
/// only advances the clock a little.
pub(super) fn wait(timeout: Option<Duration>) {
    if timeout == Some(Duration::ZERO) {
        return clock::advance_to(clock::now() + POLL_TIME);
    }
    IDLE_UNTIL.set(Some(timeout.map_or(Duration::MAX, |timeout| clock::now() + timeout)));
    STEP.take().expect("runtimes run only in steps").wake();
}

pub(crate) struct Process {
    runtime: Runtime,
    main: JoinHandle<()>,
    /// The time at which the process has to be stepped next.
    pub(crate) due: Duration,
}

impl Process {
    pub(crate) fn start(main: impl Future<Output = ()> + Send + 'static) -> Self {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .on_thread_start(|| panic!("a thread was started that did not come from tercet_os::thread"))
            .build()
            .expect("a runtime");
        Self { main: runtime.spawn(main), runtime, due: Duration::ZERO }
    }

    /// Runs the process's tasks until all of them wait, and notes when it is due again.
    pub(crate) fn step(&mut self) {
        self.due = self.runtime.block_on(poll_fn(|cx| match IDLE_UNTIL.take() {
            Some(time) => Poll::Ready(time),
            None => {
                STEP.set(Some(cx.waker().clone()));
                Poll::Pending
            }
        }));
    }

    pub(crate) fn has_exited(&self) -> bool {
        self.main.is_finished()
    }
}
