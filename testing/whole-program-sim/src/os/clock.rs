//! The simulated clock, which all machines share. It stands still while a process runs. Only the machines' wall clocks
//! can differ, each by an offset that a fault sets.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

static NANOS: AtomicU64 = AtomicU64::new(0);
static WALL_ERROR_MILLIS: AtomicI64 = AtomicI64::new(0);

/// Returns the simulated time since the simulation began.
pub(crate) fn now() -> Duration {
    Duration::from_nanos(NANOS.load(Ordering::Relaxed))
}

/// Sets how many milliseconds the running machine's wall clock is ahead, until the next call.
pub(crate) fn set_wall_error(millis: i64) {
    WALL_ERROR_MILLIS.store(millis, Ordering::Relaxed);
}

/// Returns the time that the running machine's wall clock shows at the true Unix time `time`.
pub(super) fn with_wall_error(time: Duration) -> Duration {
    let millis = WALL_ERROR_MILLIS.load(Ordering::Relaxed);
    let error = Duration::from_millis(millis.unsigned_abs());
    if millis < 0 { time - error } else { time + error }
}

pub(crate) fn advance_to(time: Duration) {
    NANOS.fetch_max(time.as_nanos() as u64, Ordering::Relaxed);
}
