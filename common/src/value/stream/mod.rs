//! Streams: entries by id, and groups of consumers who share them out.
//!
//! Everything lies in flat sorted sequences, so a command on a huge stream reads and changes a few
//! items only, and touches as few elements (see [`codec`] for their form).

mod codec;
mod entry;
mod groups;
mod id;
mod roster;

use std::ops::RangeInclusive;

use self::codec::ElementName;
pub use self::entry::StreamEntry;
pub use self::groups::{Consumer, Group, Pending};
pub use self::id::StreamId;
use self::roster::Roster;
use super::Touched;
use super::packed::{Id, Packed};
use crate::seq::Seq;

#[derive(Clone, Default, PartialEq, Debug)]
pub struct Stream {
    /// Sorted by id.
    entries: Packed,
    counters: StreamCounters,
    /// How many groups and consumers were ever made: the number of the latest.
    numbered: u64,
    groups: Roster<Group>,
    consumers: Roster<Consumer>,
    /// Sorted by group and id.
    pending: Seq<Pending>,
    /// The same once more, by consumer: the consumer's number and the entry's id.
    held: Seq<(u64, StreamId)>,
    touched: Touched,
}

/// What a stream remembers of entries that are gone.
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

    /// Whether it has no entries. It may have groups.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn counters(&self) -> StreamCounters {
        self.counters
    }

    pub fn set_counters(&mut self, counters: StreamCounters) {
        self.counters = counters;
        self.touch(ElementName::Counters);
    }

    pub fn first(&self) -> Option<StreamEntry> {
        self.entries.get(0).map(StreamEntry::unpack)
    }

    pub fn last(&self) -> Option<StreamEntry> {
        self.entries.get(self.len().checked_sub(1)?).map(StreamEntry::unpack)
    }

    pub fn get(&self, id: StreamId) -> Option<StreamEntry> {
        self.entries.find(packed(id)).map(StreamEntry::unpack)
    }

    /// How many entries have a lower id.
    pub fn count_before(&self, id: StreamId) -> usize {
        self.entries.partition_point(|other| other < packed(id))
    }

    /// The entries of a range, which may be empty or reversed; from either end.
    pub fn range(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = StreamEntry> + ExactSizeIterator {
        let end = self.entries.partition_point(|id| id <= packed(*ids.end()));
        self.entries.range(self.count_before(*ids.start())..end).map(StreamEntry::unpack)
    }

    /// Adds an entry at the end. `false`, and nothing changes, if its id is not higher than all
    /// before.
    pub fn add(&mut self, entry: StreamEntry) -> bool {
        let is_next = entry.id > self.counters.last_id;
        if is_next {
            self.touch(ElementName::Entry(entry.id));
            let entries_added = self.counters.entries_added.saturating_add(1);
            self.set_counters(StreamCounters { last_id: entry.id, entries_added, ..self.counters });
            self.entries.insert(self.len(), (packed(entry.id), &entry.encoded));
        }
        is_next
    }

    /// Deletes one entry; it stays pending where it is.
    pub fn remove(&mut self, id: StreamId) -> bool {
        if !self.entries.remove(packed(id)) {
            return false;
        }
        self.touch(ElementName::Entry(id));
        let max_deleted_id = self.counters.max_deleted_id.max(id);
        self.set_counters(StreamCounters { max_deleted_id, ..self.counters });
        true
    }

    /// Deletes the first entries.
    pub fn trim(&mut self, count: usize) {
        let names = self.entries.range(0..count).map(|entry| ElementName::Entry(unpacked(entry.id)).encode());
        names.for_each(|name| self.touched.note(name));
        self.entries.remove_range(0..count);
    }

    fn touch(&mut self, name: ElementName) {
        self.touched.note(name.encode());
    }
}

fn packed(id: StreamId) -> Id {
    (id.ms, id.seq)
}

fn unpacked((ms, seq): Id) -> StreamId {
    StreamId { ms, seq }
}

#[cfg(test)]
mod tests;
