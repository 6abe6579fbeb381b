//! What the gateways of a sharded cluster tell each other.

pub(crate) mod documents;
pub(crate) mod messages;

use std::sync::Arc;

use super::gateway::Gateway;

/// Runs for as long as the cluster has several shards.
pub(crate) async fn run(gateway: Arc<Gateway>) {
    let Some(shards) = gateway.coordinator.shards() else { return };
    tokio::join!(messages::forward(gateway.hub(), shards), documents::keep_current(&gateway));
}
