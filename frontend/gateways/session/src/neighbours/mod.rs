//! The messages between the gateways of a sharded cluster: published messages, and news of changed users, functions
//! and scripts.

pub mod documents;
pub(crate) mod messages;

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::gateway::Gateway;

/// Runs the gateway's background exchange with the other frontends, for as long as it is polled:
/// keeps the users current, and with several shards also forwards messages and keeps scripts and
/// functions current. `apply_parameters` puts the values of CONFIG SET into force that other frontends have stored.
pub fn run(gateway: Arc<Gateway>, apply_parameters: fn(&Gateway)) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let with_shards = async {
            if let Some(shards) = gateway.coordinator.shards() {
                tokio::join!(messages::forward(&gateway, shards), documents::keep_code_current(&gateway));
            }
        };
        tokio::join!(documents::keep_users_current(&gateway, apply_parameters), with_shards);
    })
}
