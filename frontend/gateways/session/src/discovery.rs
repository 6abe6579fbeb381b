//! Defines what the setting `sentinel-open` allows a client without a login: to find the frontends, and to hear of
//! a failover.
//!
//! Such a client stays unauthenticated, so a command without [`Property::OpenToDiscovery`] is refused as on any other
//! port. Of those that have it, INFO shortens its own reply, and CLIENT TRACKING does nothing.

use bytes::Bytes;
use tercet_commands::Property;
use tercet_messaging::channels::{Kind, is_sentinel_event};
use tercet_table::Entry;

use crate::clients::{Client, Port};
use crate::gateway::Gateway;

/// The most patterns that a client without a login may subscribe to. `PATTERN_BYTES_MAX` limits the length of each.
/// Libraries subscribe to a few short ones.
const PATTERNS_MAX: usize = 32;
const PATTERN_BYTES_MAX: usize = 64;

/// Whether the client has come to a Sentinel port that needs no login.
pub fn is_open(gateway: &Gateway, client: &Client) -> bool {
    gateway.config.sentinel_open && client.peer.port == Port::Sentinel
}

pub(crate) fn allows_command(gateway: &Gateway, client: &Client, entry: &Entry, words: &[Bytes]) -> bool {
    let names = words.get(1..).unwrap_or_default();
    if !is_open(gateway, client) || !entry.is(Property::OpenToDiscovery) {
        return false;
    }
    if entry.is(Property::SubscribesToPatterns) {
        return client.inbox.subscriptions.count(Kind::Pattern) + names.len() <= PATTERNS_MAX
            && names.iter().all(|pattern| pattern.len() <= PATTERN_BYTES_MAX);
    }
    !entry.is(Property::Subscribes) || names.iter().all(|name| is_sentinel_event(name))
}

/// Whether a subscription needs no permission. At the Sentinel port, a pattern matches only Sentinel's events.
pub(crate) fn allows_subscription(gateway: &Gateway, client: &Client, kind: Kind, name: &[u8]) -> bool {
    is_open(gateway, client)
        && match kind {
            Kind::Channel => is_sentinel_event(name),
            Kind::Pattern => true,
            Kind::Shard => false,
        }
}
