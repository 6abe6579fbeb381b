//! The difference between two versions of a stream.

use super::super::{Splice, Touched};
use super::codec::ElementName;
use super::{Consumer, Group, Pending, Stream, StreamEntry};

/// The differences between two versions of a stream. Each pair holds a group, consumer or pending entry before and
/// after its change, with `None` where it did not exist.
#[derive(Default)]
pub struct StreamChanges {
    pub entries: Vec<Splice>,
    pub groups: Vec<[Option<Group>; 2]>,
    pub consumers: Vec<[Option<Consumer>; 2]>,
    pub pending: Vec<[Option<Pending>; 2]>,
}

impl Stream {
    /// Compares this stream with its earlier version `before`, looking only at the elements that the edits touched.
    /// Changes of the counters and the receipts are left out.
    pub fn changes_since(&self, before: &Self, touched: &Touched<'_>) -> StreamChanges {
        fn note<T: PartialEq>(changes: &mut Vec<[T; 2]>, pair: [T; 2]) {
            changes.extend((pair[0] != pair[1]).then_some(pair));
        }
        let entries = touched.splices(&before.entries, &self.entries, &[]);
        let (mut changes, both) = (StreamChanges { entries, ..StreamChanges::default() }, [before, self]);
        for name in touched.names().flat_map(ElementName::decode) {
            match name {
                ElementName::Group(number) => {
                    note(&mut changes.groups, both.map(|stream| stream.group_by_number(number)));
                }
                ElementName::Consumer(number) => {
                    note(&mut changes.consumers, both.map(|stream| stream.consumer_by_number(number)));
                }
                ElementName::Pending(group, id) => {
                    note(&mut changes.pending, both.map(|stream| stream.pending(group, id)));
                }
                _ => {}
            }
        }
        changes
    }

    /// The entries of these ranks.
    pub fn entries_at(&self, ranks: std::ops::Range<usize>) -> impl Iterator<Item = StreamEntry> {
        self.entries.range(ranks).map(StreamEntry::unpack)
    }
}
