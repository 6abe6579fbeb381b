//! A sequence whose copies are cheap: the structure under every collection.
//!
//! A B+ tree that knows how many items each branch holds. Get, insert, remove and search take O(log
//! n); a clone takes O(1) and shares all nodes with the original until one of the two changes. So a
//! command can work on a copy of a collection of a million elements, and be undone by dropping that
//! copy.
//!
//! ```text
//!            ┌ 5 items from a ┬ 4 items from f ┐
//!   leaf  a b c d e        f g h i                 item 6 is `g`: 5 are in the first leaf
//! ```
//!
//! Kept sorted by its owner, it is an ordered map with ranks: [`Seq::search`] finds a place,
//! [`Seq::get`] what is there.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// Items of a leaf, and children of an inner node.
const NODE_LEN_MAX: usize = 64;
/// A node that falls below this is joined with its neighbour.
const NODE_LEN_MIN: usize = NODE_LEN_MAX / 4;
/// By how many places a leaf grows when it is full.
const LEAF_GROWTH: usize = NODE_LEN_MAX / 8;
/// How full nodes are when a whole sequence is built at once: room for the first changes.
const NODE_LEN_BUILT: usize = NODE_LEN_MAX / 4 * 3;

/// A persistent sequence with O(1) clones.
#[derive(Clone)]
pub struct Seq<T> {
    root: Arc<Node<T>>,
    len: usize,
}

#[derive(Clone)]
enum Node<T> {
    Leaf(Vec<T>),
    Inner(Vec<Child<T>>),
}

#[derive(Clone)]
struct Child<T> {
    len: usize,
    /// A copy of the first item below, so that a search looks at one node per level.
    first: T,
    /// The sum of the weights below, computed on demand: see [`Weighted`].
    weight: OnceLock<usize>,
    node: Arc<Node<T>>,
}

impl<T: Clone> Child<T> {
    /// `None` for a node without items.
    fn of(node: Arc<Node<T>>) -> Option<Self> {
        Some(Self { len: node.items(), first: node.first()?.clone(), weight: OnceLock::new(), node })
    }

    /// The node, to be changed. It is copied first if a clone shares it.
    fn node_mut(&mut self) -> &mut Node<T> {
        self.weight.take();
        Arc::make_mut(&mut self.node)
    }
}

impl<T: Clone> Node<T> {
    /// Items in the whole branch.
    fn items(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Inner(children) => children.iter().map(|child| child.len).sum(),
        }
    }

    fn first(&self) -> Option<&T> {
        match self {
            Self::Leaf(items) => items.first(),
            Self::Inner(children) => children.first().map(|child| &child.first),
        }
    }

    /// Items of a leaf, or children of an inner node.
    fn width(&self) -> usize {
        match self {
            Self::Leaf(items) => items.len(),
            Self::Inner(children) => children.len(),
        }
    }

    /// Inserts an item. If the node overflows, returns its new right sibling.
    fn insert(&mut self, at: usize, item: T) -> Option<Self> {
        match self {
            Self::Leaf(items) => {
                if items.len() == items.capacity() {
                    // Doubling would leave most leaves half empty.
                    items.reserve_exact(LEAF_GROWTH);
                }
                items.insert(at, item);
                split(items, at).map(Self::Leaf)
            }
            Self::Inner(children) => {
                let (nth, at) = child_at(children, at, true);
                let child = &mut children[nth];
                let Some(right) = child.node_mut().insert(at, item) else {
                    child.len += 1;
                    if at == 0 {
                        refresh_first(child);
                    }
                    return None;
                };
                refresh(child);
                let right = Child::of(Arc::new(right))?;
                children.insert(nth + 1, right);
                split(children, nth + 1).map(Self::Inner)
            }
        }
    }

    /// Removes the item at a place that exists.
    fn remove(&mut self, at: usize) -> T {
        match self {
            Self::Leaf(items) => items.remove(at),
            Self::Inner(children) => {
                let (nth, at) = child_at(children, at, false);
                let child = &mut children[nth];
                let removed = child.node_mut().remove(at);
                if child.len == 1 {
                    children.remove(nth);
                } else {
                    child.len -= 1;
                    if at == 0 {
                        refresh_first(child);
                    }
                    if child.node.width() < NODE_LEN_MIN && children.len() > 1 {
                        join(children, nth.min(children.len() - 2));
                    }
                }
                removed
            }
        }
    }

    fn replace(&mut self, at: usize, item: T) -> T {
        match self {
            Self::Leaf(items) => std::mem::replace(&mut items[at], item),
            Self::Inner(children) => {
                let (nth, at) = child_at(children, at, false);
                let child = &mut children[nth];
                let old = child.node_mut().replace(at, item);
                if at == 0 {
                    refresh_first(child);
                }
                old
            }
        }
    }

    /// Appends the contents of `right`, which has the same height.
    fn append(&mut self, right: &mut Self) {
        match (self, right) {
            (Self::Leaf(items), Self::Leaf(more)) => items.append(more),
            (Self::Inner(children), Self::Inner(more)) => children.append(more),
            _ => unreachable!("siblings are of one height"),
        }
    }

    fn split_off(&mut self, at: usize) -> Self {
        match self {
            Self::Leaf(items) => Self::Leaf(items.split_off(at)),
            Self::Inner(children) => Self::Inner(children.split_off(at)),
        }
    }
}

/// Splits an overfull node. Insertions at either end leave the other part full.
fn split<I>(items: &mut Vec<I>, inserted_at: usize) -> Option<Vec<I>> {
    if items.len() <= NODE_LEN_MAX {
        return None;
    }
    let right = items.split_off(match inserted_at {
        0 => 1,
        at if at == items.len() - 1 => at,
        _ => items.len() / 2,
    });
    items.shrink_to_fit();
    Some(right)
}

/// The child that holds the item at a place, and the place within it. `insert`: the place may be
/// one past its end.
fn child_at<T>(children: &[Child<T>], mut at: usize, insert: bool) -> (usize, usize) {
    for (nth, child) in children.iter().enumerate() {
        if at < child.len || insert && (at == child.len || nth + 1 == children.len()) {
            return (nth, at);
        }
        at -= child.len;
    }
    unreachable!("places are checked by the sequence")
}

fn refresh<T: Clone>(child: &mut Child<T>) {
    child.len = child.node.items();
    refresh_first(child);
}

fn refresh_first<T: Clone>(child: &mut Child<T>) {
    if let Some(first) = child.node.first() {
        child.first = first.clone();
    }
}

/// Joins two neighbours, or shares their items out evenly where they do not fit into one node.
fn join<T: Clone>(children: &mut Vec<Child<T>>, left: usize) {
    let mut right = children.remove(left + 1);
    let node = children[left].node_mut();
    node.append(right.node_mut());
    let rest = (node.width() > NODE_LEN_MAX).then(|| node.split_off(node.width() / 2));
    refresh(&mut children[left]);
    if let Some(right) = rest.and_then(|rest| Child::of(Arc::new(rest))) {
        children.insert(left + 1, right);
    }
}

impl<T> Default for Seq<T> {
    fn default() -> Self {
        Self { root: Arc::new(Node::Leaf(Vec::new())), len: 0 }
    }
}

impl<T: Clone> Seq<T> {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, at: usize) -> Option<&T> {
        let (items, at) = self.leaf(at)?;
        items.get(at)
    }

    pub fn first(&self) -> Option<&T> {
        self.get(0)
    }

    pub fn last(&self) -> Option<&T> {
        self.get(self.len.checked_sub(1)?)
    }

    /// The leaf that holds a place, and the place within it.
    fn leaf(&self, mut at: usize) -> Option<(&[T], usize)> {
        if at >= self.len {
            return None;
        }
        let mut node = &*self.root;
        loop {
            match node {
                Node::Leaf(items) => return Some((items, at)),
                Node::Inner(children) => {
                    let (nth, inner) = child_at(children, at, false);
                    (node, at) = (&children[nth].node, inner);
                }
            }
        }
    }

    /// Inserts before the item at `at`, or at the end.
    ///
    /// # Panics
    /// If `at` is past the end.
    pub fn insert(&mut self, at: usize, item: T) {
        assert!(at <= self.len, "no place {at} among {} items", self.len);
        let right = Arc::make_mut(&mut self.root).insert(at, item);
        self.len += 1;
        if let Some(right) = right {
            let left = std::mem::replace(&mut self.root, Arc::new(Node::Leaf(Vec::new())));
            let children = [left, Arc::new(right)].into_iter().filter_map(Child::of).collect();
            self.root = Arc::new(Node::Inner(children));
        }
    }

    pub fn push(&mut self, item: T) {
        self.insert(self.len, item);
    }

    /// Removes and returns an item; `None` if `at` is out of bounds.
    pub fn remove(&mut self, at: usize) -> Option<T> {
        if at >= self.len {
            return None;
        }
        let removed = Arc::make_mut(&mut self.root).remove(at);
        self.len -= 1;
        // A root with one child is one level too many.
        while let Node::Inner(children) = &*self.root
            && children.len() <= 1
        {
            let only = children.first().map(|child| child.node.clone());
            self.root = only.unwrap_or_else(|| Arc::new(Node::Leaf(Vec::new())));
        }
        Some(removed)
    }

    /// Replaces an item and returns the old one; `None` if `at` is out of bounds.
    pub fn replace(&mut self, at: usize, item: T) -> Option<T> {
        (at < self.len).then(|| Arc::make_mut(&mut self.root).replace(at, item))
    }

    /// Removes a range, in time proportional to the removed or the remaining items, whichever are
    /// fewer.
    pub fn remove_range(&mut self, range: Range<usize>) {
        let range = range.start.min(self.len)..range.end.min(self.len);
        if range.len() > self.len / 2 {
            *self = self.range(0..range.start).chain(self.range(range.end..self.len)).cloned().collect();
        } else {
            for _ in range.clone() {
                self.remove(range.start);
            }
        }
    }

    /// Like [`slice::partition_point`].
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let (mut node, mut before) = (&*self.root, 0);
        loop {
            match node {
                Node::Leaf(items) => return before + items.partition_point(&is_before),
                Node::Inner(children) => {
                    let nth = children.partition_point(|child| is_before(&child.first));
                    let Some(nth) = nth.checked_sub(1) else { return before };
                    before += children[..nth].iter().map(|child| child.len).sum::<usize>();
                    node = &children[nth].node;
                }
            }
        }
    }

    /// The place of an item in a sorted sequence, or where it would have to be inserted. `order`
    /// compares an item with the one that is looked for.
    pub fn search(&self, order: impl Fn(&T) -> Ordering) -> Result<usize, usize> {
        let at = self.partition_point(|item| order(item) == Ordering::Less);
        match self.get(at).map(order) {
            Some(Ordering::Equal) => Ok(at),
            _ => Err(at),
        }
    }

    pub fn iter(&self) -> Iter<'_, T> {
        self.range(0..self.len)
    }

    /// A double-ended iterator over a range, clamped to the length.
    pub fn range(&self, range: Range<usize>) -> Iter<'_, T> {
        let end = range.end.min(self.len);
        Iter { seq: self, front: range.start.min(end), back: end, leaf: (&[], 0) }
    }
}

/// An item that stands for several units, such as a block of elements. A sequence of such items
/// finds a unit by its index in O(log n).
pub trait Weighted: Clone {
    fn weight(&self) -> usize;
}

impl<T: Weighted> Weighted for Child<T> {
    fn weight(&self) -> usize {
        *self.weight.get_or_init(|| match &*self.node {
            Node::Leaf(items) => total(items),
            Node::Inner(children) => total(children),
        })
    }
}

fn total(items: &[impl Weighted]) -> usize {
    items.iter().map(Weighted::weight).sum()
}

/// The index of the item that holds a unit, and the index of the unit within it.
fn holder(items: &[impl Weighted], mut unit: usize) -> Option<(usize, usize)> {
    for (nth, item) in items.iter().enumerate() {
        let Some(rest) = unit.checked_sub(item.weight()) else { return Some((nth, unit)) };
        unit = rest;
    }
    None
}

impl<T: Weighted> Seq<T> {
    /// The index of the item that holds a unit, that item, and the index of the unit within it.
    pub fn locate(&self, mut unit: usize) -> Option<(usize, &T, usize)> {
        let (mut node, mut before) = (&*self.root, 0);
        loop {
            match node {
                Node::Leaf(items) => {
                    return holder(items, unit).map(|(nth, within)| (before + nth, &items[nth], within));
                }
                Node::Inner(children) => {
                    let (nth, within) = holder(children, unit)?;
                    before += children[..nth].iter().map(|child| child.len).sum::<usize>();
                    (node, unit) = (&children[nth].node, within);
                }
            }
        }
    }

    /// The weight of the first `count` items, or of all if there are fewer.
    pub fn weight_before(&self, count: usize) -> usize {
        let (mut node, mut count, mut weight) = (&*self.root, count.min(self.len), 0);
        loop {
            match node {
                Node::Leaf(items) => return weight + total(&items[..count]),
                Node::Inner(children) => {
                    let (nth, within) = child_at(children, count, true);
                    weight += total(&children[..nth]);
                    (node, count) = (&children[nth].node, within);
                }
            }
        }
    }
}

impl<T: Clone> FromIterator<T> for Seq<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut items = items.into_iter().peekable();
        let mut level: Vec<Child<T>> = Vec::new();
        while items.peek().is_some() {
            let mut leaf = Vec::with_capacity(NODE_LEN_BUILT);
            leaf.extend(items.by_ref().take(NODE_LEN_BUILT));
            leaf.shrink_to_fit();
            level.extend(Child::of(Arc::new(Node::Leaf(leaf))));
        }
        let len = level.iter().map(|child| child.len).sum();
        while level.len() > 1 {
            let mut children = level.into_iter().peekable();
            level = Vec::new();
            while children.peek().is_some() {
                let inner = Node::Inner(children.by_ref().take(NODE_LEN_BUILT).collect());
                level.extend(Child::of(Arc::new(inner)));
            }
        }
        level.pop().map_or_else(Self::default, |root| Self { root: root.node, len })
    }
}

impl<'a, T: Clone> IntoIterator for &'a Seq<T> {
    type Item = &'a T;
    type IntoIter = Iter<'a, T>;

    fn into_iter(self) -> Iter<'a, T> {
        self.iter()
    }
}

impl<T: Clone + PartialEq> PartialEq for Seq<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && (Arc::ptr_eq(&self.root, &other.root) || self.iter().eq(other))
    }
}

impl<T: Clone + Eq> Eq for Seq<T> {}

impl<T: Clone + fmt::Debug> fmt::Debug for Seq<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}

/// The iterator of [`Seq::range`].
#[derive(Clone)]
pub struct Iter<'a, T> {
    seq: &'a Seq<T>,
    front: usize,
    back: usize,
    /// The leaf that was looked at last, and the place of its first item.
    leaf: (&'a [T], usize),
}

impl<'a, T: Clone> Iter<'a, T> {
    fn at(&mut self, at: usize) -> Option<&'a T> {
        let (items, first) = self.leaf;
        if !(first..first + items.len()).contains(&at) {
            let (items, inner) = self.seq.leaf(at)?;
            self.leaf = (items, at - inner);
        }
        self.leaf.0.get(at - self.leaf.1)
    }
}

impl<'a, T: Clone> Iterator for Iter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        if self.front >= self.back {
            return None;
        }
        self.front += 1;
        self.at(self.front - 1)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let len = self.back - self.front;
        (len, Some(len))
    }

    fn nth(&mut self, n: usize) -> Option<&'a T> {
        self.front = self.front.saturating_add(n).min(self.back);
        self.next()
    }
}

impl<T: Clone> ExactSizeIterator for Iter<'_, T> {}

impl<'a, T: Clone> DoubleEndedIterator for Iter<'a, T> {
    fn next_back(&mut self) -> Option<&'a T> {
        if self.front >= self.back {
            return None;
        }
        self.back -= 1;
        self.at(self.back)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Step {
        Insert(prop::sample::Index, u16),
        Push(u16),
        Unshift(u16),
        Remove(prop::sample::Index),
        Replace(prop::sample::Index, u16),
        RemoveRange(prop::sample::Index, prop::sample::Index),
        Snapshot,
    }

    fn any_step() -> impl Strategy<Value = Step> {
        use prop::sample::Index;
        prop_oneof![
            6 => (any::<Index>(), any::<u16>()).prop_map(|(at, n)| Step::Insert(at, n)),
            6 => any::<u16>().prop_map(Step::Push),
            3 => any::<u16>().prop_map(Step::Unshift),
            8 => any::<Index>().prop_map(Step::Remove),
            2 => (any::<Index>(), any::<u16>()).prop_map(|(at, n)| Step::Replace(at, n)),
            1 => (any::<Index>(), any::<Index>()).prop_map(|(a, b)| Step::RemoveRange(a, b)),
            1 => Just(Step::Snapshot),
        ]
    }

    /// Widths and counts hold, and every leaf is at one depth.
    fn check(node: &Node<u16>, is_root: bool) -> usize {
        assert!(node.width() <= NODE_LEN_MAX && (is_root || node.width() > 0));
        match node {
            Node::Leaf(_) => 0,
            Node::Inner(children) => {
                let depths = children.iter().map(|child| {
                    assert_eq!(child.len, child.node.items());
                    assert_eq!(Some(&child.first), child.node.first());
                    check(&child.node, false)
                });
                let depths: Vec<usize> = depths.collect();
                assert!(depths.iter().all(|depth| *depth == depths[0]));
                depths[0] + 1
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// Against a vector, from a sequence of several levels on; copies stay what they were.
        #[test]
        fn it_is_a_vector(start in 0_usize..9_000, steps in prop::collection::vec(any_step(), 0..400)) {
            let mut model: Vec<u16> = (0..start).map(|n| n as u16).collect();
            let mut seq: Seq<u16> = model.iter().copied().collect();
            let mut copies = Vec::new();
            for step in steps {
                match step {
                    Step::Insert(at, n) => {
                        let at = at.index(model.len() + 1);
                        model.insert(at, n);
                        seq.insert(at, n);
                    }
                    Step::Push(n) => {
                        model.push(n);
                        seq.push(n);
                    }
                    Step::Unshift(n) => {
                        model.insert(0, n);
                        seq.insert(0, n);
                    }
                    Step::Remove(_) if model.is_empty() => prop_assert_eq!(seq.remove(0), None),
                    Step::Remove(at) => {
                        let at = at.index(model.len());
                        prop_assert_eq!(seq.remove(at), Some(model.remove(at)));
                    }
                    Step::Replace(at, n) => {
                        if !model.is_empty() {
                            let at = at.index(model.len());
                            prop_assert_eq!(seq.replace(at, n), Some(std::mem::replace(&mut model[at], n)));
                        }
                    }
                    Step::RemoveRange(a, b) => {
                        let (a, b) = (a.index(model.len() + 1), b.index(model.len() + 1));
                        let range = a.min(b)..a.max(b);
                        model.drain(range.clone());
                        seq.remove_range(range);
                    }
                    Step::Snapshot => copies.push((model.clone(), seq.clone())),
                }
            }
            check(&seq.root, true);
            prop_assert_eq!(seq.len(), model.len());
            prop_assert!(seq.iter().eq(&model));
            prop_assert!(seq.iter().rev().eq(model.iter().rev()));
            for (model, copy) in copies {
                prop_assert!(copy.iter().eq(&model));
            }
        }

        #[test]
        fn a_sorted_one_is_searched(mut items in prop::collection::vec(0_u16..2_000, 0..3_000), wanted in 0_u16..2_000) {
            items.sort_unstable();
            items.dedup();
            let seq: Seq<u16> = items.iter().copied().collect();
            prop_assert_eq!(seq.search(|item| item.cmp(&wanted)), items.binary_search(&wanted));
        }
    }

    #[test]
    fn items_that_come_at_one_end_fill_their_nodes() {
        let (mut back, mut front) = (Seq::new(), Seq::new());
        for n in 0..10_000_u16 {
            back.push(n);
            front.insert(0, n);
        }
        for seq in [&back, &front] {
            let Node::Inner(children) = &*seq.root else { panic!("more than a leaf") };
            assert!(children.iter().filter(|child| child.len >= NODE_LEN_MAX).count() + 2 >= children.len());
        }
        assert!(back.iter().eq(front.iter().rev()));
    }
}
