//! The memory budget of stored nodes.
//!
//! Nodes hold their own content, so using one takes no shared lock, and dropping a value frees its
//! memory at once. The cache only knows which nodes can be asked to drop theirs.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::node::Node;
use crate::cache::clock::Clock;

/// Indexes are evicted before segments only if they take more than the budget divided by this number.
const INDEX_PARTS: usize = 2;

/// The stored nodes in memory. Segments are evicted first, since an index lies on the way to many of them.
pub(super) struct PageCache {
    segments: Shelf,
    indexes: Shelf,
    bytes_max: AtomicUsize,
}

/// The nodes of one kind.
#[derive(Default)]
struct Shelf {
    bytes: Arc<AtomicUsize>,
    clock: Mutex<Clock<Weak<Node>>>,
}

impl Shelf {
    fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Evicts one node, and returns whether there was one that could go.
    fn evict(&self) -> bool {
        let mut clock = self.clock.lock();
        let chosen = clock.choose(|node| node.upgrade().is_none_or(|node| node.evict()));
        chosen.and_then(|at| clock.remove(at)).is_some()
    }

    fn insert(&self, node: &Arc<Node>) {
        let mut clock = self.clock.lock();
        // Each node in memory has a charge. Further places are free, or those of dropped nodes.
        if clock.places() > 2 * Arc::strong_count(&self.bytes) {
            clock.compact(|node| node.strong_count() > 0);
        }
        clock.insert(Arc::downgrade(node));
    }
}

/// A number of bytes that count against the page cache's memory budget until this value is dropped.
pub(super) struct Charge(Arc<AtomicUsize>, usize);

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl PageCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { segments: Shelf::default(), indexes: Shelf::default(), bytes_max: bytes_max.into() }
    }

    fn shelf(&self, height: u8) -> &Shelf {
        if height == 0 { &self.segments } else { &self.indexes }
    }

    pub(super) fn bytes(&self) -> usize {
        self.segments.bytes() + self.indexes.bytes()
    }

    /// Returns the bytes that further indexes may take at the cost of segments.
    pub(super) fn room_for_indexes(&self) -> usize {
        (self.bytes_max() / INDEX_PARTS).saturating_sub(self.indexes.bytes())
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }

    pub(super) fn resize(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Whether eviction has failed to keep the budget, because edited segments fill it.
    pub(super) fn is_overdrawn(&self) -> bool {
        self.bytes() > self.bytes_max().saturating_add(self.bytes_max() / 16)
    }

    /// Counts the memory of a node of this height.
    pub(super) fn charge(&self, height: u8, bytes: usize) -> Charge {
        let counter = &self.shelf(height).bytes;
        counter.fetch_add(bytes, Ordering::Relaxed);
        Charge(counter.clone(), bytes)
    }

    /// Adds a node that has come into memory, and evicts others to make room.
    pub(super) fn admit(&self, node: &Arc<Node>) {
        while self.bytes() > self.bytes_max() {
            let order = match self.room_for_indexes() {
                0 => [&self.indexes, &self.segments],
                _ => [&self.segments, &self.indexes],
            };
            if !order.into_iter().any(Shelf::evict) {
                break;
            }
        }
        self.shelf(node.height).insert(node);
    }
}
