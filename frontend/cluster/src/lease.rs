//! The clock of read leases, and giving them back.

use std::time::Duration;

use futures_util::future::join_all;
use nix::time::ClockId;

use super::Cluster;

/// Unlike the clock of `Instant`, it runs while the machine is suspended.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::CLOCK_BOOTTIME;
/// On macOS, this one does.
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

/// How long a worker that hangs may hold up the exit of a frontend.
const RETURN_TIMEOUT: Duration = Duration::from_secs(2);

/// See [`tercet_core::LeaseClock`].
pub(super) fn now() -> Duration {
    CLOCK.now().expect("every supported kernel has this clock").into()
}

impl Cluster {
    /// Stops using read leases for good, and tells the workers, so that a successor need not wait. At a worker
    /// that misses this, the lease runs out. So the links have to stay up until it returns.
    pub async fn give_lease_back(&self) {
        let mut request = None;
        self.each_core(|core| request = core.stop_leases());
        let (Some(request), Some(formed)) = (request, self.formed()) else { return };
        let (ring, timeout) = (formed.ring(), self.config.read_lease.min(RETURN_TIMEOUT));
        join_all(ring.workers.iter().map(|worker| self.ask(*worker, request.clone(), timeout))).await;
    }
}
