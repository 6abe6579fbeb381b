//! Loads the nodes for many keys together.
//!
//! Members lie scattered over a large tree. A command that loaded their nodes as it came to them
//! would pay a round trip for each member, while it holds its key's lock.

use std::slice;
use std::sync::Arc;

use super::node::{Child, Children, open, read};
use super::run::takes_hints;
use super::{PREFETCH_NODES_MAX, Tree, read_ahead, spend};

/// A prefetch may fill at most the page cache's budget divided by this number, because the loaded pages must stay in
/// memory until they are used.
const BUDGET_PARTS: usize = 4;

impl Tree {
    /// Brings the records of these keys into memory, a level at a time. It is only a hint, which an inline run ignores
    /// unless it [takes hints](super::inline_naming_misses). Returns whether all of them were reached.
    pub(crate) fn prefetch<K: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = K>) -> bool {
        if !self.is_paged() || !takes_hints() {
            return false;
        }
        let mut keys = Vec::from_iter(keys.into_iter().inspect(|_| spend(1)));
        keys.sort_unstable_by(|a, b| a.as_ref().cmp(b.as_ref()));
        let root: Arc<Children> = Arc::new(self.root().iter().cloned().collect());
        let (mut level, mut bytes) = (vec![(root, &keys[..])], 0);
        while !level.is_empty() {
            let routes = Vec::from_iter(level.iter().flat_map(|(siblings, keys)| route(siblings, keys)));
            let missing =
                Vec::from_iter(routes.iter().map(|(child, _)| child).filter(|c| c.is_missing()).cloned());
            for nodes in missing.chunks(PREFETCH_NODES_MAX) {
                bytes += nodes.iter().filter(|child| child.is_segment()).map(|c| c.bytes).sum::<usize>();
                if bytes > nodes[0].pager().cache.bytes_max() / BUDGET_PARTS {
                    return false;
                }
                read(
                    nodes,
                    &read_ahead::indexes(level.iter().flat_map(|(siblings, _)| siblings.iter()), nodes),
                );
            }
            let indexes = routes.into_iter().filter(|(child, _)| !child.is_segment());
            level = indexes.map(|(index, keys)| (open(slice::from_ref(&index), 0), keys)).collect();
        }
        true
    }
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
