//! A simulated process: a tokio runtime that runs only when it is stepped.
//!
//! One that is not stepped is paused, and finds that the clock has jumped when it goes on. One that
//! is dropped has crashed.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use super::clock;

/// What it costs a runtime to look for events without waiting. So a loop that spins until some
/// time comes to an end.
const POLL_TIME: Duration = Duration::from_micros(1);

thread_local! {
    /// Ends the step that is under way.
    static STEP: Cell<Option<Waker>> = const { Cell::new(None) };
    /// Set when the running process has become idle: the time of its next timer.
    static IDLE_UNTIL: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// The running process has nothing to do for so long, unless a packet comes.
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
    /// When it has to be stepped next.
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

    /// Runs its tasks until all of them wait.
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
