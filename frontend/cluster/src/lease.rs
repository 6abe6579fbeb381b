//! Giving read leases back.

use std::time::Duration;

use futures_util::future::join_all;

use super::Cluster;

/// How long a worker that hangs may hold up the exit of a frontend.
const RETURN_TIMEOUT: Duration = Duration::from_secs(2);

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
