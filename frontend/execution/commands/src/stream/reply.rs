//! Builds the parts of replies that show stream ids and entries.

use tercet_common::value::{Pending, Stream, StreamEntry, StreamId};

use crate::Reply;

pub(super) fn id(id: StreamId) -> Reply {
    Reply::bulk(id.to_string())
}

/// Formats a stream entry as the reply `[id, [field, value, …]]`.
pub(super) fn entry(entry: StreamEntry) -> Reply {
    Reply::array([id(entry.id), Reply::array(entry.words().map(Reply::Bulk))])
}

/// Formats an entry as `[id, [field, value, …], idle, deliveries]`, as XREADGROUP answers with CLAIM.
pub(super) fn claimed(entry: StreamEntry, idle_ms: i64, deliveries: u64) -> Reply {
    let words = Reply::array(entry.words().map(Reply::Bulk));
    Reply::array([id(entry.id), words, Reply::Integer(idle_ms), Reply::unsigned(deliveries)])
}

/// Returns the name of the consumer that holds a pending entry, as a reply. It is empty for an entry that
/// XNACK has given back to its group.
pub(super) fn holder(stream: &Stream, pending: &Pending) -> Reply {
    Reply::Bulk(stream.holder(pending).map_or_default(|consumer| consumer.name))
}
