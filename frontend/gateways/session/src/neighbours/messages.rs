//! Carries PUBLISH to the subscribers of other frontends: in order, and at most once.

use std::sync::Arc;
use std::time::Duration;

use tercet_commands::Message;
use tercet_coordinator::shards::{Neighbour, Shards};
use tercet_messaging::outboxes::Outbox;
use tercet_proto::frontends::{PublishRequest, Published};
use tercet_users::Users;
use tokio_util::task::AbortOnDropHandle;

use crate::gateway::Gateway;

const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Forwards published messages to the other frontends, with one task for each, so that a dead one
/// holds no other up.
pub(super) async fn forward(gateway: &Gateway, shards: &Shards) {
    let mut tasks: Vec<(Arc<Neighbour>, AbortOnDropHandle<()>)> = Vec::new();
    while let Some(map) = Some(shards.map()).filter(|map| !map.places.is_empty()) {
        tasks.retain(|(known, _)| map.neighbours.iter().any(|other| Arc::ptr_eq(known, other)));
        for neighbour in &map.neighbours {
            if !tasks.iter().any(|(known, _)| Arc::ptr_eq(known, neighbour)) {
                let task = tokio::spawn(send(
                    gateway.hub().outboxes().open(),
                    neighbour.clone(),
                    gateway.users.clone(),
                ));
                tasks.push((neighbour.clone(), AbortOnDropHandle::new(task)));
            }
        }
        let _ = shards.wait_for(|next| (!std::ptr::eq(next, &raw const *map)).then_some(())).await;
    }
}

async fn send(outbox: Arc<Outbox>, neighbour: Arc<Neighbour>, users: Arc<Users>) {
    let (sender, peer) = (rand::random(), &neighbour.peer);
    for number in 1..=u64::MAX {
        let (batch, dropped) = outbox.take().await;
        if dropped > 0 {
            tracing::warn!(
                frontend = neighbour.resp_address,
                dropped,
                "a frontend is too slow for the published messages"
            );
        }
        let messages =
            batch.into_iter().map(|Message { channel, payload, .. }| Published { channel, payload });
        let request = PublishRequest { sender, number, messages: messages.collect(), users: users.digest() };
        while peer.client().publish(peer.request(request.clone())).await.is_err() {
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}
