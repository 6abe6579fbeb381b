//! The one clock of all simulated machines. It stands still while a process runs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

static NANOS: AtomicU64 = AtomicU64::new(0);

/// The time since the simulation began.
pub(crate) fn now() -> Duration {
    Duration::from_nanos(NANOS.load(Ordering::Relaxed))
}

pub(crate) fn advance_to(time: Duration) {
    NANOS.fetch_max(time.as_nanos() as u64, Ordering::Relaxed);
}
