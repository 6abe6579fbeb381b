//! A sorted map with ranks: a counted B+ tree whose clones share their nodes.
//!
//! Look-ups, edits and the removal of a range take O(log n), and a clone O(1). So a command can
//! work on a clone of any collection, and be undone by dropping it.

use std::fmt;
use std::ops::Range;
use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::block::{Item, Pair, Records, offset, records_len};
use super::node::{Child, Children, Link, open, read, totals};
use super::splice::{fitting, group, overflows_root, shape_root, splice};
use super::{read_ahead, sizes, spend};
use crate::encoding::{put_record, record_len};

/// The cost of a search or an edit, in records visited.
const DESCENT_WORK: usize = 4;
/// Copying this many bytes costs as much as visiting a record.
const BYTES_PER_WORK: usize = 256;
/// A walk reads at most this many records ahead for each that it has visited, because its caller may stop at any time.
const AHEAD_PER_VISITED: usize = 16;

#[derive(Clone, Default)]
pub(crate) struct Tree {
    root: Option<Arc<Children>>,
    len: usize,
}

/// One of the two ends of a tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    Front,
    Back,
}

/// Walks down to a block. `pick` is given siblings and the rank of their first record, and returns
/// one's index and first rank. `found` is given the block and its first rank.
fn descend<T>(
    children: &[Child],
    first: usize,
    pick: impl Fn(&[Child], usize) -> (usize, usize),
    found: impl FnOnce(&Bytes, usize) -> T,
) -> T {
    let (nth, first) = pick(children, first);
    match &children[nth].link {
        Link::Block(block) => found(block, first),
        Link::Node(_) => descend(&open(children, nth), first, pick, found),
    }
}

/// Does the work of [`Tree::sum`] for some siblings, among whose records `ranks` count.
fn sum(children: &[Child], mut ranks: Range<usize>, measure: &mut impl FnMut(&[u8]) -> usize) -> usize {
    spend(DESCENT_WORK + children.len() / 8);
    let mut total = 0;
    for (nth, child) in children.iter().enumerate() {
        let own = ranks.start..ranks.end.min(child.count);
        ranks = ranks.start.saturating_sub(child.count)..ranks.end.saturating_sub(child.count);
        let is_whole = own.len() == child.count;
        total += match &child.link {
            _ if own.is_empty() => 0,
            Link::Block(block) => {
                spend_on_walk(block);
                measure(if is_whole {
                    block
                } else {
                    &block[offset(block, own.start)..offset(block, own.end)]
                })
            }
            Link::Node(_) if !is_whole => sum(&open(children, nth), own, measure),
            // The sum is made outside the cell, where it would block other threads while it waits for a page.
            Link::Node(node) => node.sum.get().copied().unwrap_or_else(|| {
                let below = sum(&open(children, nth), own, measure);
                *node.sum.get_or_init(|| below)
            }),
        };
    }
    total
}

/// Counts the work of going through all records of a block.
fn spend_on_walk(block: &[u8]) {
    spend(sizes().block_records_max / 4 + block.len() / BYTES_PER_WORK);
}

/// Finds the child that holds the record with this rank, or the last child if the rank is past the end. Returns the
/// child's index, and the rank of its first record.
pub(super) fn locate(children: &[Child], rank: usize) -> (usize, usize) {
    let (mut nth, mut first) = (0, 0);
    while nth + 1 < children.len() && rank >= first + children[nth].count {
        first += children[nth].count;
        nth += 1;
    }
    (nth, first)
}

impl Tree {
    pub(super) fn new(root: Children) -> Self {
        Self { len: totals(&root).0, root: (!root.is_empty()).then(|| Arc::new(root)) }
    }

    pub(super) fn root(&self) -> &[Child] {
        self.root.as_ref().map_or(&[], |root| root)
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the total length of the tree's records, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        totals(self.root()).1
    }

    /// Whether the tree is large enough to have nodes, which are stored in pages. A tree without nodes is always in
    /// memory.
    pub(crate) fn is_paged(&self) -> bool {
        self.root().first().is_some_and(|child| child.node().is_some())
    }

    /// Returns the memory, in bytes, that the tree takes outside the page cache.
    pub(crate) fn footprint(&self) -> usize {
        self.root().iter().map(Child::dirty_bytes).sum()
    }

    /// Calls `found` with the block of an existing rank, and the block's first rank.
    fn block_at<T>(&self, rank: usize, found: impl FnOnce(&Bytes, usize) -> T) -> T {
        self.walk_to(rank, rank..rank, found)
    }

    /// Like [`Self::block_at`], for a walk that is going to visit the ranks `ahead`. If the block's segment is missing,
    /// theirs are read with it.
    fn walk_to<T>(&self, rank: usize, ahead: Range<usize>, found: impl FnOnce(&Bytes, usize) -> T) -> T {
        spend(DESCENT_WORK);
        let pick = |children: &[Child], first| {
            let (nth, skipped) = locate(children, rank - first);
            if !ahead.is_empty() && children[nth].is_segment() && children[nth].is_missing() {
                let along = read_ahead::along(children, nth, first, &ahead);
                if !along.is_empty() {
                    read(slice::from_ref(&children[nth]), &along);
                }
            }
            (nth, first + skipped)
        };
        descend(self.root(), 0, pick, found)
    }

    /// Calls `found` with the last block whose first key satisfies `is_before`, or else with the first block, and with
    /// the rank of that block's first record.
    fn block_by<T>(&self, is_before: impl Fn(&[u8]) -> bool, found: impl FnOnce(&Bytes, usize) -> T) -> T {
        spend(DESCENT_WORK);
        let pick = |children: &[Child], first| {
            let nth = children[1..].partition_point(|child| is_before(child.first()));
            (nth, first + totals(&children[..nth]).0)
        };
        if self.is_empty() { found(&Bytes::new(), 0) } else { descend(self.root(), 0, pick, found) }
    }

    pub(crate) fn at(&self, rank: usize) -> Option<Item> {
        let item = |block: &Bytes, first| Some(Item::new(block, Records(block).nth(rank - first)?));
        if rank < self.len { self.block_at(rank, item) } else { None }
    }

    pub(crate) fn last(&self) -> Option<Item> {
        self.at(self.len.checked_sub(1)?)
    }

    /// Returns the first and the last record among these ranks, or `None` if the range holds no record.
    pub(crate) fn ends(&self, ranks: Range<usize>) -> Option<(Item, Item)> {
        let last = (ranks.start..ranks.end.min(self.len)).next_back()?;
        self.at(ranks.start).zip(self.at(last))
    }

    /// Returns the rank of the first key for which `is_before` is false, like [`slice::partition_point`]. `is_before`
    /// must be true for a prefix of the keys only.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        self.block_by(&is_before, |block, first| {
            first + Records(block).take_while(|(key, _)| is_before(key)).count()
        })
    }

    /// Returns the range of ranks of the keys from `first` to `last`, both included.
    pub(crate) fn ranks(&self, first: &[u8], last: &[u8]) -> Range<usize> {
        let start = self.partition_point(|key| key < first);
        start..self.partition_point(|key| key <= last).max(start)
    }

    /// Returns the rank that the key has or would have, and its record if the key exists.
    pub(crate) fn search(&self, wanted: &[u8]) -> (usize, Option<Item>) {
        let find = |block: &Bytes, mut rank| {
            for record in Records(block) {
                if record.0 >= wanted {
                    return (rank, (record.0 == wanted).then(|| Item::new(block, record)));
                }
                rank += 1;
            }
            (rank, None)
        };
        self.block_by(|key| key <= wanted, find)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Item> {
        self.search(key).1
    }

    /// Visits the records of some ranks in order, and returns the first that `is_wanted`, with its
    /// rank.
    pub(crate) fn find(
        &self,
        ranks: Range<usize>,
        mut is_wanted: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Option<(usize, Item)> {
        let (mut rank, end, mut found) = (ranks.start, ranks.end.min(self.len), None);
        while rank < end && found.is_none() {
            let ahead = rank..end.min(rank + AHEAD_PER_VISITED * (rank - ranks.start));
            found = self.walk_to(rank, ahead, |block, first| {
                spend_on_walk(block);
                for record in Records(block).skip(rank - first).take(end - rank) {
                    if is_wanted(record.0, record.1) {
                        return Some((rank, Item::new(block, record)));
                    }
                    rank += 1;
                }
                None
            });
        }
        found
    }

    /// Adds up `measure` over the records of these ranks, which it is lent in encoded runs. Each node remembers its own
    /// sum, so a tree must always be given the same measure, and a further sum visits only what was edited since.
    pub(crate) fn sum(&self, ranks: Range<usize>, mut measure: impl FnMut(&[u8]) -> usize) -> usize {
        sum(self.root(), ranks, &mut measure)
    }

    /// Visits all records in order. Quicker than [`Self::iter`].
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&[u8], &[u8])) {
        self.find(0..self.len, |key, data| {
            visit(key, data);
            false
        });
    }

    pub(crate) fn iter(&self) -> Iter<'_> {
        self.range(0..self.len)
    }

    /// Iterates over the records with these ranks, in key order. Ranks past the end are ignored.
    pub(crate) fn range(&self, ranks: Range<usize>) -> Iter<'_> {
        let ranks = ranks.start..ranks.end.min(self.len);
        Iter {
            tree: self,
            whole_len: ranks.len(),
            ranks,
            block: Bytes::new(),
            first: 0,
            offsets: SmallVec::new(),
        }
    }

    /// Adds or replaces a record, and returns the old one.
    pub(crate) fn insert(&mut self, key: &[u8], data: &[u8]) -> Option<Item> {
        let (rank, old) = self.search(key);
        self.splice(rank..rank + usize::from(old.is_some()), &[(key, data)]);
        old
    }

    /// Inserts a record at the rank where its key belongs.
    pub(crate) fn insert_at(&mut self, rank: usize, key: &[u8], data: &[u8]) {
        self.splice(rank..rank, &[(key, data)]);
    }

    /// Inserts sorted records whose keys all lie beyond one end of the tree. They fill the blocks as if they came one by
    /// one, but each block is built only once.
    pub(crate) fn extend(&mut self, end: End, mut records: &[Pair<'_>]) {
        while !records.is_empty() {
            let room = |count, bytes| match end {
                End::Front => fitting(count, bytes, records.iter().rev()),
                End::Back => fitting(count, bytes, records.iter()),
            };
            let rank = if end == End::Front { 0 } else { self.len };
            let outer_room = match records.len() == 1 || self.is_empty() {
                true => 0,
                false => self
                    .block_at(rank.saturating_sub(1), |block, _| room(Records(block).count(), block.len())),
            };
            let count = if outer_room > 0 { outer_room } else { room(0, 0) };
            let (front, back) =
                records.split_at(if end == End::Front { records.len() - count } else { count });
            let (run, rest) = if end == End::Front { (back, front) } else { (front, back) };
            self.splice(rank..rank, run);
            records = rest;
        }
    }

    /// Replaces the record of an existing rank. The keys must stay in order.
    pub(crate) fn replace_at(&mut self, rank: usize, key: &[u8], data: &[u8]) {
        self.splice(rank..rank + 1, &[(key, data)]);
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        let (rank, old) = self.search(key);
        old.inspect(|_| self.splice(rank..rank + 1, &[]))
    }

    /// Removes the records with these ranks. Ranks past the end are ignored, and nodes that lie wholly in the range are
    /// not loaded.
    pub(crate) fn remove_range(&mut self, ranks: Range<usize>) {
        let ranks = ranks.start..ranks.end.min(self.len);
        if ranks.len() == self.len {
            *self = Self::default();
        } else if !ranks.is_empty() {
            self.splice(ranks, &[]);
        }
    }

    fn splice(&mut self, ranks: Range<usize>, records: &[Pair<'_>]) {
        spend(DESCENT_WORK + records.len().saturating_sub(1) + records_len(records) / BYTES_PER_WORK);
        let root = Arc::make_mut(self.root.get_or_insert_default());
        let len = self.len - ranks.len() + records.len();
        splice(root, self.len, ranks, records);
        shape_root(root);
        self.len = len;
    }
}

impl PartialEq for Tree {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len
            && self.iter().zip(other.iter()).all(|(a, b)| a.key() == b.key() && a.data() == b.data())
    }
}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_paged() {
            return write!(f, "{} records in pages", self.len);
        }
        f.debug_map().entries(self.iter().map(|item| (item.share(item.key()), item.into_data()))).finish()
    }
}

pub(crate) struct Iter<'a> {
    tree: &'a Tree,
    /// The ranks that are left. There were `whole_len` at the start.
    ranks: Range<usize>,
    whole_len: usize,
    /// The block that the iterator used last. `first` is the rank of its first record, and `offsets` says where its
    /// records start.
    block: Bytes,
    first: usize,
    offsets: SmallVec<u32, { super::Sizes::REAL.block_records_max }>,
}

impl Iter<'_> {
    fn at(&mut self, rank: usize) -> Option<Item> {
        if !(self.first..self.first + self.offsets.len()).contains(&rank) {
            let reach = AHEAD_PER_VISITED * (self.whole_len - self.ranks.len() - 1);
            let ahead = self.ranks.start.max(rank.saturating_sub(reach))..self.ranks.end.min(rank + reach);
            (self.block, self.first) = self.tree.walk_to(rank, ahead, |block, first| (block.clone(), first));
            spend(self.block.len() / BYTES_PER_WORK);
            self.offsets.clear();
            let mut rest = Records(&self.block);
            while !rest.0.is_empty() {
                self.offsets.push((self.block.len() - rest.0.len()) as u32);
                rest.next();
            }
        }
        spend(1);
        let offset = self.offsets[rank - self.first] as usize;
        Some(Item::new(&self.block, Records(&self.block[offset..]).next()?))
    }
}

impl Iterator for Iter<'_> {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        self.ranks.next().and_then(|rank| self.at(rank))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Item> {
        self.ranks.next_back().and_then(|rank| self.at(rank))
    }
}

impl ExactSizeIterator for Iter<'_> {}

/// Builds a tree from records in the order of their keys, much quicker than by insertion.
#[derive(Default)]
pub(crate) struct Builder {
    blocks: Children,
    block: Vec<u8>,
    count: usize,
}

impl Builder {
    pub(crate) fn push(&mut self, key: &[u8], data: &[u8]) {
        if self.count == sizes().block_records_max
            || self.block.len() + record_len(key, data) > sizes().block_bytes_max
        {
            self.end_block();
        }
        put_record(&mut self.block, key, Some(data));
        self.count += 1;
    }

    fn end_block(&mut self) {
        if self.count > 0 {
            spend(self.count + self.block.len() / BYTES_PER_WORK);
            self.blocks.push(Child::of_block(Bytes::copy_from_slice(&self.block), self.count));
            self.block.clear();
            self.count = 0;
        }
    }

    pub(super) fn into_blocks(mut self) -> Children {
        self.end_block();
        self.blocks
    }

    pub(crate) fn finish(self) -> Tree {
        let mut root = self.into_blocks();
        while overflows_root(&root) {
            root = group(root);
        }
        Tree::new(root)
    }
}

/// Builds a tree from pairs of key and data. The keys must be in ascending order.
impl<K: AsRef<[u8]>, D: AsRef<[u8]>> FromIterator<(K, D)> for Tree {
    fn from_iter<I: IntoIterator<Item = (K, D)>>(records: I) -> Self {
        let mut builder = Builder::default();
        records.into_iter().for_each(|(key, data)| builder.push(key.as_ref(), data.as_ref()));
        builder.finish()
    }
}
