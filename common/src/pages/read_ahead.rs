//! Chooses the nodes that are read together with a missing one, because they will probably be needed soon.

use std::ops::Range;

use super::node::{Child, NODE_BYTES};
use super::run::misses;
use super::{NodeId, PREFETCH_NODES_MAX, sizes};

/// The most neighbours that are loaded along with a segment, outside a walk.
const NEIGHBOURS_MAX: usize = 16;
/// The number of segments to load ahead on a miss at either end of an index, where a queue is consumed.
const NEIGHBOURS_AT_END: usize = 3;
/// The number of reads from which a run is treated as a scan and reads ahead. A command on one element needs fewer.
const POINT_MISSES_MAX: usize = 8;
/// One read of a walk brings at most the page cache's budget divided by this number, and at most [`WALK_BYTES_MAX`].
const WALK_BUDGET_PARTS: usize = 8;
const WALK_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The indexes that one read brings along take at most the room for indexes divided by this number.
const INDEX_ROOM_PARTS: usize = 4;

/// Whether a segment is missing, and so small that it may be read in vain.
fn is_cheap(segment: &Child) -> bool {
    segment.bytes <= sizes().page_bytes_max && segment.is_missing()
}

/// Returns the neighbours to read with the segment `siblings[nth]`, on the side to which the run seems to move.
pub(super) fn neighbours(siblings: &[Child], nth: usize) -> Vec<Child> {
    let (is_first, is_last) = (nth == 0, nth + 1 == siblings.len());
    let count = match misses() {
        misses @ POINT_MISSES_MAX.. => (misses / 2).min(NEIGHBOURS_MAX),
        _ if is_first || is_last => NEIGHBOURS_AT_END,
        _ => 0,
    };
    let side = if is_first || !is_last && !siblings[nth - 1].is_missing() {
        nth + 1..siblings.len().min(nth + 1 + count)
    } else if is_last || !siblings[nth + 1].is_missing() {
        nth.saturating_sub(count)..nth
    } else {
        0..0
    };
    siblings[side].iter().filter(|segment| is_cheap(segment)).cloned().collect()
}

/// Returns the segments to read with the missing segment `siblings[nth]`, for a walk that is going to visit `ranks`.
/// `first` is the rank of the siblings' first record.
pub(super) fn along(siblings: &[Child], nth: usize, mut first: usize, ranks: &Range<usize>) -> Vec<Child> {
    let mut ahead = Vec::new();
    for (at, segment) in siblings.iter().enumerate() {
        if at != nth && first < ranks.end && ranks.start < first + segment.count && is_cheap(segment) {
            ahead.push((at.abs_diff(nth), segment));
        }
        first += segment.count;
    }
    ahead.sort_by_key(|(distance, _)| *distance);
    let mut room = WALK_BYTES_MAX.min(siblings[nth].pager().cache.bytes_max() / WALK_BUDGET_PARTS);
    let fitting = ahead.into_iter().map_while(|(_, segment)| {
        room = room.checked_sub(segment.bytes)?;
        Some(segment.clone())
    });
    fitting.take(PREFETCH_NODES_MAX - 1).collect()
}

/// Returns further indexes of the same level to read with the `needed` nodes, or nothing if those are segments. An index
/// is small, and each that is missing costs some command a round trip.
pub(super) fn indexes<'a>(level: impl IntoIterator<Item = &'a Child>, needed: &[Child]) -> Vec<Child> {
    if needed[0].is_segment() {
        return Vec::new();
    }
    let room = needed[0].pager().cache.room_for_indexes() / INDEX_ROOM_PARTS;
    let count = (room / (sizes().index_children_max * NODE_BYTES)).min(PREFETCH_NODES_MAX - needed.len());
    let is_other = |index: &Child| needed.iter().all(|other| NodeId::of(other) != NodeId::of(index));
    level.into_iter().filter(|index| index.is_missing() && is_other(index)).take(count).cloned().collect()
}
