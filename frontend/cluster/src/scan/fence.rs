//! Shuts earlier owners out of all replicas, so that no delayed put lands behind a listing.

use futures_util::future::join_all;
use tercet_common::ReplicaRequest;
use tercet_coordinator::api::OpError;

use crate::Cluster;

/// See [`tercet_coordinator::engine::Listings::fence`].
pub(crate) async fn fence(cluster: &Cluster) -> Result<(), OpError> {
    cluster.serving([])?;
    let (mut prepares, mut owns_all) = (Vec::new(), true);
    cluster.with_partitions(&Vec::from_iter(cluster.partitions.iter()), |core, partition| {
        let Some(promise) = core.promise_of(partition) else {
            owns_all = false;
            return core.take_over(partition);
        };
        let prepare = |worker| (worker, ReplicaRequest::Prepare { partition, promise });
        prepares.extend(core.unpromised(partition).map(prepare));
    });
    let ask = |(worker, prepare)| cluster.ask(worker, prepare, cluster.config.request_timeout);
    // A replica that refuses the prepare would refuse an older put, too.
    let is_fenced = owns_all && join_all(prepares.into_iter().map(ask)).await.iter().all(Option::is_some);
    if is_fenced { Ok(()) } else { Err(OpError::ReadUnavailable) }
}
