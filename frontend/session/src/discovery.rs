//! What the setting `sentinel-open` allows without a login: to find the frontends, and to hear of a failover.
//!
//! Such a client stays unauthenticated, so whatever is not listed here is refused as on any other port.

use bytes::Bytes;
use tercet_hub::channels::Kind;

use crate::clients::{Client, Port};
use crate::command::table::Entry;
use crate::gateway::Gateway;

/// The questions, and what libraries send when they connect. INFO shortens its own reply.
const COMMANDS: &[&str] = &[
    "client|getname",
    "client|id",
    "client|setinfo",
    "client|setname",
    "info",
    "ping",
    "punsubscribe",
    "role",
    "sentinel|ckquorum",
    "sentinel|get-master-addr-by-name",
    "sentinel|help",
    "sentinel|master",
    "sentinel|masters",
    "sentinel|myid",
    "sentinel|replicas",
    "sentinel|sentinels",
    "sentinel|slaves",
    "unsubscribe",
];

/// Sentinel's events. Tercet publishes only the first, but libraries name others in the same SUBSCRIBE.
const CHANNELS: &[&str] = &[
    "+switch-master",
    "+reboot",
    "+replica-reconf-done",
    "+sdown",
    "-sdown",
    "+sentinel",
    "+slave",
    "+slave-reconf-done",
];

pub(crate) fn is_open(gateway: &Gateway, client: &Client) -> bool {
    gateway.config.sentinel_open && client.peer.port == Port::Sentinel
}

pub(crate) fn allows_command(gateway: &Gateway, client: &Client, entry: &Entry, words: &[Bytes]) -> bool {
    is_open(gateway, client)
        && match entry.name {
            "subscribe" => words[1..].iter().all(|name| is_event(name)),
            name => COMMANDS.contains(&name),
        }
}

/// No pattern is allowed, because it could match the channels of applications.
pub(crate) fn allows_subscription(gateway: &Gateway, client: &Client, kind: Kind, name: &[u8]) -> bool {
    is_open(gateway, client) && kind == Kind::Channel && is_event(name)
}

fn is_event(channel: &[u8]) -> bool {
    CHANNELS.iter().any(|event| event.as_bytes() == channel)
}
