//! A sequence of byte strings with ids, packed into blocks: the memory layout of lists and streams.
//!
//! An allocation for each item would take many times the size of a short item. In a block, an item
//! takes about five bytes beside its data:
//!
//! ```text
//! id.0 minus that of the item before ┆ id.1 ┆ length ┆ data        numbers in LEB128
//! ```
//!
//! Blocks are small and never change; an edit builds a new one. Clones share them, as with [`Seq`].

use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use super::elements::{put_length, put_number, take_number, take_part};
use crate::seq::{Seq, Weighted};

/// An edit takes time in proportion to these. A larger item has a block of its own.
const BLOCK_ITEMS_MAX: usize = 32;
const BLOCK_BYTES_MAX: usize = 2_048;

/// Searches require that ids ascend along the sequence.
pub(super) type Id = (u64, u64);
pub(super) type Item<'a> = (Id, &'a [u8]);

#[derive(Clone, Default)]
pub(super) struct Packed {
    blocks: Seq<Block>,
    len: usize,
}

/// Never empty.
#[derive(Clone)]
struct Block {
    first: Id,
    len: usize,
    bytes: Bytes,
}

impl Weighted for Block {
    fn weight(&self) -> usize {
        self.len
    }
}

impl Block {
    fn new(items: &[Item<'_>]) -> Self {
        let first = items[0].0;
        let mut bytes = Vec::with_capacity(items.iter().map(|(_, data)| data.len() + 8).sum());
        let mut before = first.0;
        for (id, data) in items {
            put_number(&mut bytes, id.0.wrapping_sub(before));
            put_number(&mut bytes, id.1);
            put_length(&mut bytes, data.len());
            bytes.extend_from_slice(data);
            before = id.0;
        }
        // A copy has no spare capacity.
        Self { first, len: items.len(), bytes: Bytes::copy_from_slice(&bytes) }
    }

    fn items(&self) -> impl Iterator<Item = Item<'_>> {
        let (mut rest, mut major) = (&self.bytes[..], self.first.0);
        (0..self.len).map(move |_| {
            const SOUND: &str = "written by Block::new";
            major = major.wrapping_add(take_number(&mut rest).expect(SOUND));
            ((major, take_number(&mut rest).expect(SOUND)), take_part(&mut rest).expect(SOUND))
        })
    }

    fn has_room(&self, data: &[u8]) -> bool {
        self.len < BLOCK_ITEMS_MAX && self.bytes.len() + data.len() <= BLOCK_BYTES_MAX
    }
}

/// Packs items into as few blocks as possible, of at most `items_max` each.
fn pack<'a>(mut items: &'a [Item<'_>], items_max: usize) -> impl Iterator<Item = Block> + 'a {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = items.iter().take(items_max).take_while(|(_, data)| {
            bytes += data.len();
            bytes <= BLOCK_BYTES_MAX
        });
        items.split_off(..fitting.count().max(1)).map(Block::new)
    })
}

/// An item in its block.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) id: Id,
    pub(super) data: &'a [u8],
    block: &'a Block,
}

impl Entry<'_> {
    /// The data, without copying it.
    pub(super) fn bytes(self) -> Bytes {
        self.block.bytes.slice_ref(self.data)
    }
}

impl Packed {
    /// What is left after these puts and removals (`None`), sorted by id.
    pub(super) fn replay(mut edits: Vec<(Id, Option<&[u8]>)>) -> Self {
        // The sort is stable, so the last edit of an id stays the last.
        edits.sort_by_key(|(id, _)| *id);
        let last_edits = edits.chunk_by(|a, b| a.0 == b.0).filter_map(<[_]>::last);
        let items: Vec<_> = last_edits.filter_map(|(id, data)| Some((*id, (*data)?))).collect();
        Self { blocks: pack(&items, BLOCK_ITEMS_MAX).collect(), len: items.len() }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn get(&self, at: usize) -> Option<Entry<'_>> {
        let (_, block, within) = self.blocks.locate(at)?;
        block.items().nth(within).map(|(id, data)| Entry { id, data, block })
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = Entry<'_>> + ExactSizeIterator {
        self.range(0..self.len)
    }

    /// The items in a range of indexes. Indexes past the end are ignored.
    pub(super) fn range(
        &self,
        range: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Entry<'_>> + ExactSizeIterator {
        // The block that was unpacked last, and the index of its first item.
        let (mut unpacked, mut first) = (Vec::new(), 0);
        (range.start..range.end.min(self.len)).map(move |at| {
            if !(first..first + unpacked.len()).contains(&at) {
                let (_, block, within) = self.blocks.locate(at).expect("the range was clamped");
                unpacked.clear();
                unpacked.extend(block.items().map(|(id, data)| Entry { id, data, block }));
                first = at - within;
            }
            unpacked[at - first]
        })
    }

    /// As [`slice::partition_point`], over the ids.
    pub(super) fn partition_point(&self, is_before: impl Fn(Id) -> bool) -> usize {
        let nth = self.blocks.partition_point(|block| is_before(block.first)).saturating_sub(1);
        let items = self.blocks.get(nth).into_iter().flat_map(Block::items);
        self.blocks.weight_before(nth) + items.take_while(|(id, _)| is_before(*id)).count()
    }

    pub(super) fn find(&self, wanted: Id) -> Option<Entry<'_>> {
        let nth = self.blocks.partition_point(|block| block.first <= wanted).checked_sub(1)?;
        let block = self.blocks.get(nth)?;
        block.items().find(|(id, _)| *id == wanted).map(|(id, data)| Entry { id, data, block })
    }

    /// Adds an item where its id belongs, or replaces the one with that id.
    pub(super) fn put(&mut self, item: Item<'_>) {
        let at = self.partition_point(|id| id < item.0);
        if self.find(item.0).is_some() { self.replace(at, item) } else { self.insert(at, item) }
    }

    /// Removes the item with this id, and says whether there was one.
    pub(super) fn remove(&mut self, unwanted: Id) -> bool {
        let is_there = self.find(unwanted).is_some();
        if is_there {
            let at = self.partition_point(|id| id < unwanted);
            self.remove_range(at..at + 1);
        }
        is_there
    }

    /// Inserts before the item at `at`, which may be the length.
    pub(super) fn insert(&mut self, at: usize, item: Item<'_>) {
        let before = at.checked_sub(1).and_then(|before| self.blocks.locate(before));
        let (nth, within) = match (before, self.blocks.locate(at)) {
            (_, Some((nth, block, within))) if within > 0 || block.has_room(item.1) => (nth, within),
            (Some((nth, block, _)), _) if block.has_room(item.1) => (nth, block.len),
            // Between full blocks, or at an end: those blocks stay full.
            (before, _) => {
                self.len += 1;
                return self.blocks.insert(before.map_or(0, |(nth, ..)| nth + 1), Block::new(&[item]));
            }
        };
        self.splice(nth, within..within, Some(item));
    }

    /// Does nothing if there is no item at `at`.
    pub(super) fn replace(&mut self, at: usize, item: Item<'_>) {
        if let Some((nth, _, within)) = self.blocks.locate(at) {
            self.splice(nth, within..within + 1, Some(item));
        }
    }

    /// Indexes past the end are ignored.
    pub(super) fn remove_range(&mut self, range: Range<usize>) {
        let mut left = range.len();
        while left > 0
            && let Some((nth, block, within)) = self.blocks.locate(range.start)
        {
            let count = left.min(block.len - within);
            self.splice(nth, within..within + count, None);
            left -= count;
        }
    }

    /// Replaces some items of the `nth` block.
    fn splice(&mut self, nth: usize, old: Range<usize>, new: Option<Item<'_>>) {
        let Some(block) = self.blocks.get(nth).cloned() else { return };
        let mut items: Vec<_> = block.items().collect();
        items.splice(old, new);
        self.len = self.len - block.len + items.len();
        // A block that overflows is halved, so that both halves have room.
        let overflows = items.len() > block.len && new.is_some_and(|(_, data)| !block.has_room(data));
        let mut blocks = pack(&items, if overflows { items.len().div_ceil(2) } else { items.len() });
        match blocks.next() {
            Some(first) => self.blocks.replace(nth, first),
            None => self.blocks.remove(nth),
        };
        (nth + 1..).zip(blocks).for_each(|(nth, block)| self.blocks.insert(nth, block));
    }

    fn items(&self) -> impl Iterator<Item = Item<'_>> {
        self.blocks.iter().flat_map(Block::items)
    }
}

impl PartialEq for Packed {
    fn eq(&self, other: &Self) -> bool {
        self.items().eq(other.items())
    }
}

impl fmt::Debug for Packed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|entry| (entry.id, entry.bytes()))).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    static DATA: [u8; 3_000] = [7; 3_000];

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn it_is_an_ordered_map_and_its_clones_do_not_change(
            start in prop_oneof![0..50_u64, 2_000..4_000_u64],
            steps in prop::collection::vec(
                (any::<u64>(), 0..2_u64, prop::option::of(prop_oneof![4 => 0..9_usize, 1 => 0..DATA.len()])),
                0..300,
            ),
            cut in (0..3_000_usize, 0..2_000_usize),
        ) {
            let mut edits: Vec<_> = (0..start).map(|n| ((n, 0), Some(&DATA[..3]))).collect();
            let mut model: BTreeMap<Id, &[u8]> = (0..start).map(|n| ((n, 0), &DATA[..3])).collect();
            let mut packed = Packed::replay(edits.clone());
            let (clone, model_of_clone) = (packed.clone(), model.clone());
            for (major, minor, len) in steps {
                let (id, data) = ((major % (start + 9), minor * u64::MAX), len.map(|len| &DATA[..len]));
                edits.push((id, data));
                if let Some(data) = data {
                    packed.put((id, data));
                    model.insert(id, data);
                } else {
                    prop_assert_eq!(packed.remove(id), model.remove(&id).is_some());
                }
                prop_assert_eq!(packed.find(id).map(|entry| entry.data), data);
            }
            prop_assert!(packed == Packed::replay(edits));
            let cut = cut.0..cut.0 + cut.1;
            packed.remove_range(cut.clone());
            let left = model.into_iter().enumerate().filter(|(at, _)| !cut.contains(at)).map(|(_, item)| item);
            prop_assert!(packed.iter().rev().map(|entry| (entry.id, entry.data)).eq(left.rev()));
            prop_assert!(clone.iter().map(|entry| (entry.id, entry.data)).eq(model_of_clone));
        }
    }

    #[test]
    fn short_items_take_little_more_than_their_bytes_wherever_they_are_inserted() {
        let places: [fn(usize) -> usize; 4] = [|_| 0, |len| len, |len| len / 2, |len| len.min(1)];
        for place in places {
            let mut packed = Packed::default();
            (0..2_000).for_each(|len| packed.insert(place(len), ((0, 0), b"12345678")));
            let bytes: usize = packed.blocks.iter().map(|block| size_of::<Block>() + block.bytes.len()).sum();
            assert!(bytes < 2_000 * 16, "{bytes}");
        }
    }
}
