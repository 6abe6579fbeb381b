//! Carries PUBLISH to the subscribers of other frontends: in order, and at most once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_commands::Message;
use tercet_coordinator::shards::{Neighbour, Shards};
use tercet_hub::Hub;
use tercet_messaging::outboxes::Outbox;
use tercet_proto::frontends::{PublishRequest, Published};
use tercet_users::Users;
use tokio_util::task::AbortOnDropHandle;

use crate::gateway::Gateway;

const RETRY_AFTER: Duration = Duration::from_millis(50);
/// The maximum number of sending frontends whose last batch is remembered. It is far more than a
/// cluster has.
const SENDERS_MAX: usize = 1_024;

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

/// The number of each sender's last batch, the latest sender first.
#[derive(Default)]
pub struct Senders(Mutex<VecDeque<(u64, u64)>>);

impl Senders {
    /// Gives a batch to this frontend's subscribers, unless it has come before.
    pub fn receive(&self, hub: &Hub, PublishRequest { sender, number, messages, .. }: PublishRequest) {
        let mut senders = self.0.lock();
        let known = senders.iter().position(|(id, _)| *id == sender).and_then(|at| senders.remove(at));
        let last = known.map_or(0, |(_, last)| last);
        senders.push_front((sender, last.max(number)));
        senders.truncate(SENDERS_MAX);
        if number > last {
            for Published { channel, payload } in messages {
                hub.channels().publish(&Message { channel, payload, is_sharded: false });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_messaging::channels::Kind;
    use tercet_messaging::inbox::Inbox;

    use super::*;

    #[test]
    fn a_repeated_batch_is_delivered_once() {
        let (hub, senders) = (Hub::default(), Senders::default());
        let inbox = Arc::new(Inbox::new(1, hub.inbox_limits().clone()));
        hub.channels().subscribe(&inbox, Kind::Channel, b"c", || ());
        for (sender, number, delivered) in [(7, 1, 1), (7, 2, 2), (8, 1, 3), (7, 1, 3), (7, 2, 3)] {
            let messages = vec![Published { channel: "c".into(), payload: "m".into() }];
            senders.receive(&hub, PublishRequest { sender, number, messages, users: String::new() });
            assert_eq!(inbox.len(), delivered);
        }
    }
}
