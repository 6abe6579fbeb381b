//! How replies show ids and entries.

use tercet_common::value::{StreamEntry, StreamId};

use crate::Reply;

pub(super) fn id(id: StreamId) -> Reply {
    Reply::bulk(id.to_string())
}

/// `[id, [field, value, …]]`
pub(super) fn entry(entry: StreamEntry) -> Reply {
    Reply::array([id(entry.id), Reply::array(entry.words().map(Reply::Bulk))])
}
