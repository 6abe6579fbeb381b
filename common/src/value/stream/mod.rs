//! Streams: entries by id, and groups of consumers who share them out.
//!
//! Everything lies in sorted trees, so a command on a huge stream reads and changes a few
//! items only, and touches as few elements (see [`codec`] for their form).

mod changes;
mod codec;
mod entry;
mod groups;
mod id;
mod idle;
mod receipts;

use std::ops::{Range, RangeInclusive};

pub use self::changes::StreamChanges;
use self::codec::ElementName;
pub use self::entry::StreamEntry;
pub use self::groups::{Consumer, Group, Pending};
pub use self::id::StreamId;
pub use self::receipts::{Idempotence, Receipt};
use super::elements::Buffer;
use super::{Collection, Edits};
use crate::pages::Tree;

/// A Redis stream: entries sorted by id, with consumer groups and their pending entries. The keys of the trees
/// `entries`, `roster` and `pending` are the names of elements, and the other trees are indexes.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Stream {
    entries: Tree,
    /// The tree of the stream's consumer groups, its consumers, and its rarer elements, such as receipts.
    roster: Tree,
    pending: Tree,
    /// The number of each group and consumer, by its scope and name. A consumer's scope is the
    /// number of its group, and a group's is 0.
    names: Tree,
    /// An index of the pending entries by consumer and id.
    held: Tree,
    /// The optional indexes of pending entries and receipts: see [`codec::IndexKey`]. Most streams have nothing here,
    /// and are stored without this tree.
    indexes: Tree,
    counters: StreamCounters,
    /// The latest number that a group, a consumer or a nacked entry has got.
    numbered: u64,
    edits: Edits,
}

/// A stream's counters, which also cover entries that are gone.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct StreamCounters {
    /// The highest id that an entry ever had; the next one is higher.
    pub last_id: StreamId,
    /// The highest id that was deleted on its own, rather than trimmed; zero if none was.
    pub max_deleted_id: StreamId,
    pub entries_added: u64,
}

impl Stream {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the stream has no entries. It may still have consumer groups.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn counters(&self) -> StreamCounters {
        self.counters
    }

    pub fn set_counters(&mut self, counters: StreamCounters) {
        self.counters = counters;
        self.edits.put(&ElementName::Counters.encode(), &self.header());
    }

    pub fn first(&self) -> Option<StreamEntry> {
        self.entries.at(0).map(StreamEntry::unpack)
    }

    pub fn last(&self) -> Option<StreamEntry> {
        self.entries.last().map(StreamEntry::unpack)
    }

    pub fn get(&self, id: StreamId) -> Option<StreamEntry> {
        self.entries.get(&key(id)).map(StreamEntry::unpack)
    }

    /// Returns the number of entries whose id is lower than `id`.
    pub fn count_before(&self, id: StreamId) -> usize {
        self.entries.search(&key(id)).0
    }

    /// Iterates, in either direction, over the entries whose ids lie in `ids`. The range may be empty or reversed.
    pub fn range(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = StreamEntry> + ExactSizeIterator {
        self.entries.range(self.entries.ranks(&key(*ids.start()), &key(*ids.end()))).map(StreamEntry::unpack)
    }

    /// Appends an entry. Returns `false`, and changes nothing, unless its id is higher than every id that the stream
    /// has had.
    pub fn add(&mut self, entry: StreamEntry) -> bool {
        let is_next = entry.id > self.counters.last_id;
        if is_next {
            let entries_added = self.counters.entries_added.saturating_add(1);
            self.set_counters(StreamCounters { last_id: entry.id, entries_added, ..self.counters });
            let key = key(entry.id);
            self.edits.put(&key, &entry.encoded);
            self.entries.insert_at(self.len(), &key, &entry.encoded);
        }
        is_next
    }

    /// Deletes the entry with this id, and returns whether it existed. Groups in which it is pending keep it pending.
    pub fn remove(&mut self, id: StreamId) -> bool {
        if self.entries.remove(&key(id)).is_none() {
            return false;
        }
        self.edits.remove(&key(id));
        let max_deleted_id = self.counters.max_deleted_id.max(id);
        self.set_counters(StreamCounters { max_deleted_id, ..self.counters });
        true
    }

    /// Deletes the first entries.
    pub fn trim(&mut self, count: usize) {
        self.trim_ranks(0..count);
    }

    /// Deletes entries by their ranks. Unlike [`Self::remove`], it leaves the counters alone.
    pub fn trim_ranks(&mut self, ranks: Range<usize>) {
        if let Some((first, last)) = self.entries.ends(ranks.clone()) {
            self.edits.remove_range(first.key(), last.key());
            self.entries.remove_range(ranks);
        }
    }
}

fn key(id: StreamId) -> Buffer {
    ElementName::Entry(id).encode()
}

#[cfg(test)]
mod tests;
