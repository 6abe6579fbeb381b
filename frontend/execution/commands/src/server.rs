//! A command's view of its server, and its output for other clients.

use bytes::Bytes;
use tercet_common::{Database, Key, UnixMillis};

use crate::{EncodingLimits, Event, EventClasses, Lookup};

/// The interface through which a running command asks about its server, and reports its use of keys. The
/// default methods describe a server without other clients.
pub trait Server {
    /// Returns the setting `notify-keyspace-events`, which selects the keyspace events that a command has to
    /// record.
    fn event_classes(&self) -> EventClasses {
        EventClasses::default()
    }

    /// How many subscriptions would receive the message right now.
    fn receivers(&self, _message: &Message) -> usize {
        0
    }

    fn encoding_limits(&self) -> EncodingLimits {
        EncodingLimits::default()
    }

    /// Records that a command has looked the key up.
    fn touch(&self, _key: &Key, _lookup: Lookup, _now: UnixMillis) {}

    /// Whether a frontend or a worker of release 0.8.0 runs in the cluster.
    fn has_earlier_release(&self) -> bool {
        false
    }

    /// Reports when the next element expires in a hash or a set that a command has used, and the time by which
    /// expired ones have to be removed even if nobody waits for that.
    fn fields_expire(&self, _key: &Key, _next: UnixMillis, _last: Option<UnixMillis>) {}

    fn usage(&self, _key: &Key, _now: UnixMillis) -> Usage {
        Usage::IdleSeconds(0)
    }

    fn set_usage(&self, _key: &Key, _usage: Usage, _now: UnixMillis) {}

    /// Whether the key's string was last edited in place, which Redis calls the `raw` encoding.
    fn is_raw(&self, _key: &Key) -> bool {
        false
    }

    fn set_raw(&self, _key: &Key, _is_raw: bool) {}
}

/// A [`Server`] with only the default methods. A view uses it if it was given no server.
pub(crate) struct NoServer;

impl Server for NoServer {}

/// How much a key is used. As in Redis, `maxmemory-policy` decides which measure is shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Usage {
    IdleSeconds(u32),
    /// A logarithmic count of accesses.
    Frequency(u8),
}

/// A message of PUBLISH or SPUBLISH.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    pub channel: Bytes,
    pub payload: Bytes,
    /// Whether the message is for a shard channel. Shard channels are a namespace of their own, which
    /// patterns do not match.
    pub is_sharded: bool,
}

/// A keyspace event, published message or MONITOR line that a command has recorded. It is sent to other
/// clients once the command's changes are durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    Event(Key, Event),
    Message(Message),
    /// A command that a script has called, to be shown by MONITOR. A script may be run several times, and
    /// only the last run is shown.
    ScriptCommand(Database, Vec<Bytes>),
}
