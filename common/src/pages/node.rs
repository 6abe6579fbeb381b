//! The nodes of a tree. A shared node never changes its content, only where that content is:
//!
//! ```text
//! dirty ─written─▶ stored and in memory ◀─loaded / evicted─▶ stored
//! ```

use std::slice;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::block::Records;
use super::cache::Charge;
use super::pager::{Lengths, Pager, Pin};
use super::run::{Interrupt, interrupt, miss, misses};
use super::{Missed, format, read_ahead};

/// The estimated memory of a node in bytes, including its pin but neither its first key nor its children.
pub(super) const NODE_BYTES: usize = 512;

/// The children of a node or root. Either all are blocks, or all are nodes of one height. No child is empty.
pub(super) type Children = SmallVec<Child, 1>;

#[derive(Clone)]
pub(super) struct Child {
    /// The number of records in this child's subtree. `bytes` is their total length.
    pub(super) count: usize,
    pub(super) bytes: usize,
    pub(super) link: Link,
}

#[derive(Clone)]
pub(super) enum Link {
    Block(Bytes),
    Node(Arc<Node>),
}

pub(super) struct Node {
    /// The node's level in its tree: 0 for a segment, whose children are blocks, and 1 or more for an index.
    pub(super) height: u8,
    /// The lowest key in the node's subtree. It may be left empty at the left edge of a tree, where no search looks at
    /// it.
    first: SmallVec<u8, 32>,
    state: Mutex<State>,
    /// The [sum](super::Tree::sum) over the node's records, once it is known. It outlives an eviction, but no edit.
    pub(super) sum: OnceLock<usize>,
}

enum State {
    Dirty { children: Arc<Children>, base: SharedBase },
    Stored { pin: Arc<Pin>, loaded: Option<Arc<Loaded>>, is_used: bool },
}

/// The content of a stored node. It counts against the memory budget until it is dropped.
pub(super) struct Loaded {
    pub(super) children: Arc<Children>,
    /// The number of bytes that each of the node's pages holds, including records that are outdated.
    pub(super) lengths: Lengths,
    _charge: Charge,
}

/// The latest stored ancestor of a dirty segment, so that only the difference has to be written.
/// Versions of a segment share it, because one is being written while commands make the next.
type SharedBase = Option<Arc<Mutex<Option<Base>>>>;
pub(super) type Base = (Arc<Pin>, Arc<Loaded>);

/// Returns the height of a node that has these children: 0 above blocks, and otherwise one more than the children's.
pub(super) fn height_above(children: &[Child]) -> u8 {
    children.first().and_then(Child::node).map_or(0, |node| node.height + 1)
}

/// The bytes of these children, if they are blocks.
pub(super) fn blocks(children: &[Child]) -> impl Iterator<Item = &[u8]> {
    children.iter().map_while(|child| Some(&child.block()?[..]))
}

/// Returns the number of records below these children, and their total length in bytes.
pub(super) fn totals(children: &[Child]) -> (usize, usize) {
    children.iter().fold((0, 0), |(count, bytes), child| (count + child.count, bytes + child.bytes))
}

impl Child {
    pub(super) fn of_block(block: Bytes, count: usize) -> Self {
        Self { count, bytes: block.len(), link: Link::Block(block) }
    }

    /// Creates a new node above `children`. It is dirty, that is, not stored in pages yet.
    pub(super) fn above(children: Children) -> Self {
        let ((count, bytes), height) = (totals(&children), height_above(&children));
        let first = SmallVec::from(children[0].first());
        let state = State::Dirty { children: Arc::new(children), base: (height == 0).then(Arc::default) };
        Self { count, bytes, link: Node::link(height, first, state) }
    }

    pub(super) fn stored(first: &[u8], count: usize, bytes: usize, pin: Arc<Pin>) -> Self {
        let (height, first) = (pin.location.height, SmallVec::from(first));
        let state = State::Stored { pin, loaded: None, is_used: false };
        Self { count, bytes, link: Node::link(height, first, state) }
    }

    pub(super) fn first(&self) -> &[u8] {
        match &self.link {
            Link::Block(block) => Records(block).next().unwrap_or_default().0,
            Link::Node(node) => &node.first,
        }
    }

    pub(super) fn node(&self) -> Option<&Arc<Node>> {
        match &self.link {
            Link::Block(_) => None,
            Link::Node(node) => Some(node),
        }
    }

    /// Whether this child is a stored node that is not in memory, and so has to be read before use.
    pub(super) fn is_missing(&self) -> bool {
        self.node().is_some_and(|node| !node.is_in_memory())
    }

    pub(super) fn is_segment(&self) -> bool {
        self.node().is_some_and(|node| node.height == 0)
    }

    /// Returns the pager of this child, which must be a stored node.
    pub(super) fn pager(&self) -> Arc<Pager> {
        self.node().and_then(|node| node.pin()).expect("a missing node is a stored one").owner.pager.clone()
    }

    pub(super) fn block(&self) -> Option<&Bytes> {
        match &self.link {
            Link::Block(block) => Some(block),
            Link::Node(_) => None,
        }
    }

    /// Returns the bytes of memory in this child's subtree that eviction cannot free, because they are not stored in
    /// pages.
    pub(super) fn dirty_bytes(&self) -> usize {
        let Some(node) = self.node() else { return size_of::<Self>() + self.bytes };
        let below = match &*node.state.lock() {
            State::Stored { .. } => 0,
            State::Dirty { .. } if node.height == 0 => self.bytes,
            State::Dirty { children, .. } => children.iter().map(Self::dirty_bytes).sum(),
        };
        node.own_bytes() + below
    }
}

impl Node {
    fn link(height: u8, first: SmallVec<u8, 32>, state: State) -> Link {
        Link::Node(Arc::new(Self { height, first, state: state.into(), sum: OnceLock::new() }))
    }

    /// Estimates the node's memory in bytes, including its pin but not its children.
    fn own_bytes(&self) -> usize {
        NODE_BYTES + self.first.len()
    }

    /// Returns the pin on the node's stored pages, or `None` if the node is dirty.
    pub(super) fn pin(&self) -> Option<Arc<Pin>> {
        match &*self.state.lock() {
            State::Dirty { .. } => None,
            State::Stored { pin, .. } => Some(pin.clone()),
        }
    }

    pub(super) fn base(&self) -> Option<Base> {
        match &*self.state.lock() {
            State::Dirty { base, .. } => base.as_ref()?.lock().clone(),
            State::Stored { .. } => None,
        }
    }

    fn is_in_memory(&self) -> bool {
        !matches!(*self.state.lock(), State::Stored { loaded: None, .. })
    }

    /// Makes a dirty node evictable, once its pages are durable.
    pub(super) fn set_stored(self: &Arc<Self>, pin: Arc<Pin>, lengths: Lengths) {
        let mut state = self.state.lock();
        let State::Dirty { children, base } = &*state else { return };
        let loaded = Loaded::new(&pin, children.clone(), lengths);
        if let Some(base) = base {
            *base.lock() = Some((pin.clone(), loaded.clone()));
        }
        *state = State::Stored { pin: pin.clone(), loaded: Some(loaded), is_used: false };
        drop(state);
        pin.owner.pager.cache.admit(self);
    }

    /// Installs content that was read from the node's pages, unless another thread has already done so. Returns the
    /// content that is in place.
    fn set_loaded(self: &Arc<Self>, pin: &Pin, read: Arc<Loaded>) -> Arc<Loaded> {
        if let State::Stored { loaded, is_used, .. } = &mut *self.state.lock() {
            if let Some(loaded) = loaded {
                return loaded.clone();
            }
            (*loaded, *is_used) = (Some(read.clone()), true);
        }
        pin.owner.pager.cache.admit(self);
        read
    }

    /// Drops the node's content from memory, unless the node was used since the last call or has children in memory.
    /// Returns `false` if the content was kept for one of these reasons.
    pub(super) fn evict(&self) -> bool {
        let State::Stored { loaded, is_used, .. } = &mut *self.state.lock() else { return true };
        let mut below = loaded.iter().flat_map(|loaded| loaded.children.iter().map_while(Child::node));
        if std::mem::take(is_used) || below.any(|node| node.is_in_memory()) {
            return false;
        }
        *loaded = None;
        true
    }
}

impl Loaded {
    fn new(pin: &Pin, children: Arc<Children>, lengths: Lengths) -> Arc<Self> {
        /// The memory, in bytes, that a block takes beyond its records: its entry, its reference count and the
        /// allocator's rounding.
        const BLOCK_OVERHEAD: usize = 256;
        let bytes =
            |child: &Child| child.node().map_or(child.bytes + BLOCK_OVERHEAD, |node| node.own_bytes());
        let _charge = pin.owner.pager.cache.charge(pin.location.height, children.iter().map(bytes).sum());
        Arc::new(Self { children, lengths, _charge })
    }
}

pub(super) fn node_at(siblings: &[Child], nth: usize) -> &Arc<Node> {
    siblings[nth].node().expect("the siblings are nodes")
}

/// Returns the children of the node `siblings[nth]`, loading them from its pages if necessary. A load interrupts an
/// inline run.
pub(super) fn open(siblings: &[Child], nth: usize) -> Arc<Children> {
    match &mut *node_at(siblings, nth).state.lock() {
        State::Dirty { children, .. } => return children.clone(),
        State::Stored { loaded: Some(loaded), is_used, .. } => {
            *is_used = true;
            return loaded.children.clone();
        }
        State::Stored { loaded: None, .. } => {}
    }
    load(siblings, nth).children.clone()
}

/// Applies `change` to the children of the node `siblings[nth]`, and updates its totals. A node that is shared or
/// stored is first replaced by a dirty copy.
pub(super) fn edit<T>(siblings: &mut [Child], nth: usize, change: impl FnOnce(&mut Children) -> T) -> T {
    if let Child { count, bytes, link: Link::Node(node) } = &mut siblings[nth]
        && let Some(Node { first, state, sum, .. }) = Arc::get_mut(node)
        && let State::Dirty { children, .. } = state.get_mut()
    {
        sum.take();
        let result = change(Arc::make_mut(children));
        (*count, *bytes) = totals(children);
        *first = SmallVec::from(children[0].first());
        return result;
    }
    let node = node_at(siblings, nth);
    let height = node.height;
    let dirty = match &*node.state.lock() {
        State::Dirty { children, base } => Ok((children.clone(), base.clone())),
        State::Stored { pin, loaded, .. } => Err((pin.clone(), loaded.clone())),
    };
    let (mut children, base) = dirty.unwrap_or_else(|(pin, loaded)| {
        let loaded = loaded.unwrap_or_else(|| load(siblings, nth));
        (loaded.children.clone(), (height == 0).then(|| Arc::new(Mutex::new(Some((pin, loaded))))))
    });
    // Drop the old node first. If nothing shares it, its children are then changed in place.
    siblings[nth].link = Link::Block(Bytes::new());
    let result = change(Arc::make_mut(&mut children));
    let ((count, bytes), first) = (totals(&children), SmallVec::from(children[0].first()));
    siblings[nth] = Child { count, bytes, link: Node::link(height, first, State::Dirty { children, base }) };
    result
}

/// Reads the `nth` of these nodes, along with the siblings that are likely to be needed next.
#[cold]
fn load(siblings: &[Child], nth: usize) -> Arc<Loaded> {
    let needed = slice::from_ref(&siblings[nth]);
    let ahead = match siblings[nth].is_segment() {
        true => read_ahead::neighbours(siblings, nth),
        false => read_ahead::indexes(siblings, needed),
    };
    read(needed, &ahead)
}

/// Loads stored nodes in one read, and returns the content of the last `needed` one. There must be at least one. The
/// nodes `ahead` come along, unless one of them is damaged. An inline run is interrupted instead.
pub(super) fn read(needed: &[Child], ahead: &[Child]) -> Arc<Loaded> {
    let is_first = misses() == 0;
    miss(|| Missed { needed: needed.to_vec(), ahead: ahead.to_vec() });
    let pager = needed[0].pager();
    if is_first && pager.cache.is_overdrawn() {
        pager.source.free_memory();
    }
    let loaded = match try_read(&pager, ahead.iter().chain(needed)) {
        Err(Interrupt::Damaged(_)) if !ahead.is_empty() => try_read(&pager, needed.iter()),
        loaded => loaded,
    };
    loaded.unwrap_or_else(|reason| interrupt(reason))
}

fn try_read<'a>(pager: &Pager, nodes: impl Iterator<Item = &'a Child>) -> Result<Arc<Loaded>, Interrupt> {
    let stored = |child: &Child| child.node().and_then(|node| Some((node.clone(), node.pin()?)));
    let wanted: Vec<_> = nodes.filter_map(|child| Some((child, stored(child)?))).collect();
    let pins = wanted.iter().map(|(_, (_, pin))| pin);
    let read = || {
        let contents = pager.read(pins.clone().map(|pin| (&*pin.owner, &*pin.location)))?;
        let mut last = Err(Interrupt::Unavailable);
        for ((child, (node, pin)), (content, lengths)) in wanted.iter().zip(contents) {
            let children = format::parse_node(&pin.owner, pin.location.height, &content)?;
            if totals(&children) != (child.count, child.bytes) {
                return Err(crate::value::Damaged.into());
            }
            last = Ok(node.set_loaded(pin, Loaded::new(pin, Arc::new(children), lengths)));
        }
        last
    };
    read().inspect_err(|reason| {
        if let Interrupt::Damaged(_) = reason {
            pins.for_each(|pin| pager.suspect(&pin.owner.key));
        }
    })
}
