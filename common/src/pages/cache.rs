//! The memory budget of stored nodes.
//!
//! Nodes hold their own content, so using one takes no shared lock, and dropping a value frees its
//! memory at once. The cache only knows which nodes can be asked to drop theirs.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::node::Node;
use crate::cache::clock::Clock;

pub(super) struct PageCache {
    bytes: Arc<AtomicUsize>,
    bytes_max: AtomicUsize,
    clock: Mutex<Clock<Weak<Node>>>,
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
        Self { bytes: Arc::default(), bytes_max: bytes_max.into(), clock: Mutex::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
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

    pub(super) fn charge(&self, bytes: usize) -> Charge {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        Charge(self.bytes.clone(), bytes)
    }

    /// Adds a node that has come into memory, and evicts others to make room.
    pub(super) fn admit(&self, node: &Arc<Node>) {
        let mut clock = self.clock.lock();
        // Each node in memory has a charge. Further places are free, or those of dropped nodes.
        if clock.places() > 2 * Arc::strong_count(&self.bytes) {
            clock.compact(|node| node.strong_count() > 0);
        }
        while self.bytes() > self.bytes_max()
            && let Some(at) = clock.choose(|node| node.upgrade().is_none_or(|node| node.evict()))
        {
            clock.remove(at);
        }
        clock.insert(Arc::downgrade(node));
    }
}
