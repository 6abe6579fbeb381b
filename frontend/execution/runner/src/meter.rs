//! Measures the processor time that a client's commands use on other threads, so that admission can charge it.
//!
//! The client's [`Meter`] is entered while its commands are started or polled, and follows them into the tasks and
//! threads that this crate starts for them. So no route has to pass it on.

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::FutureExt;
use nix::time::ClockId;

thread_local! {
    static CURRENT: RefCell<Option<Meter>> = const { RefCell::new(None) };
}

/// The processor time that one client's commands have used on other threads, in microseconds. Waits for locks, pages
/// and commits are no part of it.
#[derive(Clone, Default)]
pub struct Meter(Arc<AtomicU64>);

impl Meter {
    /// Charges this meter for the work that the present thread hands to other threads, until the guard is dropped.
    /// The guard must not be held across an `await`.
    #[inline]
    pub fn enter(&self) -> impl Drop + use<> {
        DropGuard::new(CURRENT.replace(Some(self.clone())), |earlier| CURRENT.set(earlier))
    }

    /// Returns the time of the work that has ended since the last call.
    #[inline]
    pub fn take(&self) -> Duration {
        match self.0.load(Relaxed) {
            0 => Duration::ZERO,
            _ => Duration::from_micros(self.0.swap(0, Relaxed)),
        }
    }
}

/// Returns the meter that the present thread has entered.
pub(crate) fn current() -> Option<Meter> {
    CURRENT.with_borrow(Option::clone)
}

/// Wraps a future so that it keeps the present meter in another task.
pub(crate) fn carry<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> {
    let meter = current();
    poll_fn(move |cx| {
        let _metered = meter.as_ref().map(Meter::enter);
        future.poll_unpin(cx)
    })
}

/// Wraps work for another thread, so that its processor time is added to the present meter.
pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let meter = current();
    move || {
        let Some(meter) = meter else { return work() };
        let (_metered, before) = (meter.enter(), thread_time());
        let output = work();
        meter.0.fetch_add(thread_time().saturating_sub(before).as_micros() as u64, Relaxed);
        output
    }
}

/// The processor time that the present thread has used.
pub(crate) fn thread_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map_or(Duration::ZERO, Duration::from)
}
