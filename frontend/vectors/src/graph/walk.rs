//! Best-first search in the layers of a graph.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::Graph;
use crate::Vector;
use crate::kernels::prefetch;
use crate::ranking::{Candidate, Ranking};

pub(crate) struct Walk<'a, E> {
    pub(crate) graph: &'a Graph,
    pub(crate) target: &'a Vector,
    /// Is told how many vectors are about to be compared. Its error ends the walk.
    pub(crate) spend: &'a mut dyn FnMut(usize) -> Result<(), E>,
}

/// One bit for each node.
struct Visited(Vec<u64>);

impl<E> Walk<'_, E> {
    /// Crosses the layers above this one, and returns where to enter it. Empty if the graph is.
    pub(crate) fn descend(&mut self, layer: usize) -> Result<Vec<Candidate>, E> {
        let Graph { space, layers, points, .. } = self.graph;
        let Some(id) = layers.last().and_then(|top| top.min()) else { return Ok(Vec::new()) };
        let mut entries = vec![Candidate { id, distance: space.distance(self.target, &points[id]) }];
        for above in (layer + 1..layers.len()).rev() {
            entries = self.explore(above, &entries, Ranking::new(1, None), &|_| true)?;
        }
        Ok(entries)
    }

    /// Follows links until no node is left that the ranking would admit. Nodes that do not pass are
    /// followed too, but not ranked.
    pub(crate) fn explore(
        &mut self,
        layer: usize,
        entries: &[Candidate],
        mut ranking: Ranking,
        passes: &dyn Fn(u32) -> bool,
    ) -> Result<Vec<Candidate>, E> {
        let graph = self.graph;
        let mut visited = Visited::new(graph.number_limit());
        let mut frontier = BinaryHeap::new();
        let mut unseen = Vec::with_capacity(graph.settings.max_links(layer));
        let mut met = entries.to_vec();
        met.retain(|entry| visited.insert(entry.id));
        loop {
            for candidate in met.drain(..) {
                if ranking.admits(candidate) {
                    frontier.push(Reverse(candidate));
                    if passes(candidate.id) {
                        ranking.offer(candidate);
                    }
                }
            }
            let Some(Reverse(nearest)) = frontier.pop().filter(|nearest| ranking.admits(nearest.0)) else {
                return Ok(ranking.finish());
            };
            let targets = graph.links(layer, nearest.id).outgoing.iter();
            unseen.clear();
            unseen.extend(targets.filter(|&&id| visited.insert(id)).map(|&id| (id, &graph.points[id])));
            (self.spend)(unseen.len())?;
            for (_, point) in &unseen {
                prefetch(&point.bytes[..1]);
            }
            for (position, &(id, point)) in unseen.iter().enumerate() {
                if let Some((_, next)) = unseen.get(position + 1) {
                    prefetch(&next.bytes);
                }
                met.push(Candidate { id, distance: graph.space.distance(self.target, point) });
            }
        }
    }
}

impl Visited {
    fn new(limit: u32) -> Self {
        Self(vec![0; limit.div_ceil(64) as usize])
    }

    /// Returns whether the node is new.
    fn insert(&mut self, node: u32) -> bool {
        let (word, bit) = (&mut self.0[node as usize / 64], 1 << (node % 64));
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}
