//! Loads the nodes for many keys together.
//!
//! Members lie scattered over a large tree. A command that loaded their nodes as it came to them
//! would pay a round trip for each member, while it holds its key's lock.

use std::slice;

use super::node::{Child, open, read};
use super::run::{is_inline, miss};
use super::{PREFETCH_NODES_MAX, Tree};

/// A prefetch may fill at most the page cache's budget divided by this number, because the loaded pages must stay in
/// memory until they are used.
const BUDGET_PARTS: usize = 4;

impl Tree {
    /// Brings the records of these keys into memory. It is only a hint: an inline run ignores it,
    /// since its first miss ends it anyway. Returns whether all of them were reached.
    pub(crate) fn prefetch<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> bool {
        if !self.is_paged() || is_inline() {
            return false;
        }
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable_by(|a, b| a.as_ref().cmp(b.as_ref()));
        let (mut level, mut bytes) = (route(self.root(), &keys), 0);
        while !level.is_empty() {
            let missing: Vec<_> = level.iter().map(|(child, _)| child).filter(|c| c.is_missing()).collect();
            for nodes in missing.chunks(PREFETCH_NODES_MAX) {
                bytes += nodes.iter().filter(|child| is_segment(child)).map(|c| c.bytes).sum::<usize>();
                let pin = nodes[0].node().and_then(|node| node.pin());
                if pin.is_some_and(|pin| bytes > pin.owner.pager.cache.bytes_max() / BUDGET_PARTS) {
                    return false;
                }
                read(nodes, miss());
            }
            let indexes = level.iter().filter(|(child, _)| !is_segment(child));
            level = indexes.flat_map(|(index, keys)| route(&open(slice::from_ref(index), 0), keys)).collect();
        }
        true
    }
}

fn is_segment(child: &Child) -> bool {
    child.node().is_some_and(|node| node.height == 0)
}

/// Groups sorted keys by the child whose subtree covers them. Returns only the children that cover some key, each
/// with its keys.
fn route<'k, K: AsRef<[u8]>>(children: &[Child], mut keys: &'k [K]) -> Vec<(Child, &'k [K])> {
    let mut routes = Vec::new();
    for (nth, child) in children.iter().enumerate() {
        let before = |next: &Child| keys.partition_point(|key| key.as_ref() < next.first());
        let (own, rest) = keys.split_at(children.get(nth + 1).map_or(keys.len(), before));
        routes.extend((!own.is_empty()).then(|| (child.clone(), own)));
        keys = rest;
    }
    routes
}
