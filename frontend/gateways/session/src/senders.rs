//! Delivers each batch of messages that another frontend has published at most once.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tercet_commands::Message;
use tercet_hub::Hub;
use tercet_proto::frontends::{PublishRequest, Published};

/// The maximum number of sending frontends whose last batch is remembered. It is far more than a
/// cluster has.
const SENDERS_MAX: usize = 1_024;

/// The number of each sender's last batch, the latest sender first.
#[derive(Default)]
pub(crate) struct Senders(Mutex<VecDeque<(u64, u64)>>);

impl Senders {
    /// Gives a batch to this frontend's subscribers, unless it has come before.
    pub(crate) fn receive(&self, hub: &Hub, PublishRequest { sender, number, messages, .. }: PublishRequest) {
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
    use std::sync::Arc;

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
