//! The nodes at which an inline run has stopped, so that they can be read while the run's keys are free.

use std::sync::Arc;

use super::node::{Child, read};
use super::{Interrupt, blocking};

/// The most bytes of records that a run may need for its miss to be named. The reads of many runs may be under way at
/// once, so a run that needs more reads for itself, where its memory is watched.
const NEEDED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Tells the nodes in memory apart. An id may be used again once its node has been dropped.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct NodeId(usize);

impl NodeId {
    pub(super) fn of(child: &Child) -> Self {
        Self(child.node().map_or(0, |node| Arc::as_ptr(node).addr()))
    }
}

/// The stored nodes of one read that an inline run could not wait for. Holding them keeps their pages from being deleted.
///
/// The versions of a value share the nodes that no edit has touched, and a node's content never changes. So reading these
/// nodes serves later versions too, and cannot change what any command sees.
pub struct Missed {
    /// The nodes without which the run cannot go on.
    pub(super) needed: Vec<Child>,
    /// The nodes that are read ahead with them.
    pub(super) ahead: Vec<Child>,
}

impl Missed {
    /// Whether the nodes should be read apart from their run. While the cache is overdrawn, each such read would wait for
    /// memory, where a run that reads for itself waits only once.
    pub(super) fn may_be_read_apart(&self) -> bool {
        let segments = self.needed.iter().filter(|child| child.is_segment());
        segments.map(|segment| segment.bytes).sum::<usize>() <= NEEDED_BYTES_MAX
            && !self.needed[0].pager().cache.is_overdrawn()
    }

    pub fn needed(&self) -> impl Iterator<Item = NodeId> {
        self.needed.iter().map(NodeId::of)
    }

    /// Returns the needed nodes, and those that are read ahead.
    pub fn all(&self) -> impl Iterator<Item = NodeId> {
        self.needed().chain(self.ahead.iter().map(NodeId::of))
    }

    /// Leaves out the nodes that have come into memory since the miss, and those for which `is_coming` is true. Returns
    /// `None` if no needed node is left.
    pub fn rest(&self, is_coming: impl Fn(NodeId) -> bool) -> Option<Self> {
        let is_left = |child: &&Child| child.is_missing() && !is_coming(NodeId::of(child));
        let [needed, ahead] =
            [&self.needed, &self.ahead].map(|nodes| Vec::from_iter(nodes.iter().filter(is_left).cloned()));
        (!needed.is_empty()).then_some(Self { needed, ahead })
    }

    /// Reads the nodes into the page cache, in one request. It blocks the calling thread.
    pub fn read(&self) -> Result<(), Interrupt> {
        blocking(|| drop(read(&self.needed, &self.ahead)))
    }
}
