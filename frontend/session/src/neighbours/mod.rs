//! What the gateways of a sharded cluster tell each other.

pub mod documents;
pub(crate) mod messages;

use std::sync::Arc;

use super::gateway::Gateway;

/// Works for as long as it is polled.
pub async fn run(gateway: Arc<Gateway>) {
    let with_shards = async {
        if let Some(shards) = gateway.coordinator.shards() {
            tokio::join!(messages::forward(&gateway, shards), documents::keep_code_current(&gateway));
        }
    };
    tokio::join!(documents::keep_users_current(&gateway), with_shards);
}
