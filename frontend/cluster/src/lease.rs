//! Returns a frontend's read leases to the workers when it stops serving, so that its successor can
//! take over without waiting for them to expire.

use std::time::Duration;

use futures_util::future::join_all;

use super::Cluster;

/// The longest wait for a worker to confirm the return of a read lease. It bounds how long a
/// hanging worker delays the exit of a frontend.
const RETURN_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Stops using read leases for good, and tells the workers, so that a successor need not wait.
    /// If a worker misses the message, its lease has to expire, so keep the links up until this
    /// returns.
    pub async fn give_lease_back(&self) {
        let mut request = None;
        self.each_core(|core| request = core.stop_leases());
        let (Some(request), Some(formed)) = (request, self.formed()) else { return };
        let (ring, timeout) = (formed.ring(), self.config.read_lease.min(RETURN_TIMEOUT));
        join_all(ring.workers.iter().map(|worker| self.ask(*worker, request.clone(), timeout))).await;
    }
}
