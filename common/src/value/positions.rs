//! Positions: numbers that keep the items of a list or of a JSON array in order. They leave gaps, so
//! that a new item changes no other:
//!
//! ```text
//! rpush a b c              a: M    b: M + D    c: M + 2 D         M = 2^63 (`MIDDLE`), D = 2^20 (`DISTANCE`)
//! linsert after a x        a: M    x: M + D/2    b: M + D …
//! ```
//!
//! Where two neighbours have no gap left, the items around them are spread out again ([`Window`]).

use std::ops::Range;

/// The position of the first item that is added to an empty list or array: the middle of all positions.
pub(super) const MIDDLE: u64 = 1 << 63;
/// How far a new item at an end is from its neighbour. The positions last for 2^43 pushes at one
/// end of a list that never gets empty, and for many more in smaller steps.
pub(super) const DISTANCE: u64 = 1 << 20;

/// Chooses a free position between two neighbouring items, where `None` stands for an end of the list. Returns
/// `None` if no position is free there.
pub(super) fn gap(before: Option<u64>, after: Option<u64>) -> Option<u64> {
    // At an end, at least half of the free positions are left for later items.
    match (before, after) {
        (None, None) => Some(MIDDLE),
        (Some(before), None) => {
            let free = u64::MAX - before;
            (free > 0).then(|| before + free.div_ceil(2).min(DISTANCE))
        }
        (None, Some(after)) => (after > 0).then(|| after - after.div_ceil(2).min(DISTANCE)),
        (Some(before), Some(after)) => {
            (after.saturating_sub(before) > 1).then(|| before + (after - before) / 2)
        }
    }
}

/// Items that are to be spread out evenly, to make room for one more.
pub(super) struct Window {
    pub(super) ranks: Range<usize>,
    first: u64,
    distance: u64,
}

impl Window {
    /// Chooses the items around the position `near` that are spread out to make room for one more. `ranks_of` gives the
    /// ranks of the items from one position to another.
    ///
    /// The result is the smallest window of 4^k positions whose items can be 2^k apart. Windows begin at multiples of
    /// their width, so that they nest. Some 2^k items must then be inserted before this window is full again, so an
    /// insertion moves O(log n) items on average, wherever items are inserted.
    pub(super) fn around(near: u64, ranks_of: impl Fn(u64, u64) -> Range<usize>) -> Self {
        let mut bits = 2;
        loop {
            let width = u64::MAX >> (u64::BITS - bits);
            let (first, last) = (near & !width, near | width);
            let ranks = ranks_of(first, last);
            let count = ranks.len() as u64 + 1;
            if count < 1 << (bits / 2) || bits == u64::BITS {
                return Self { ranks, first, distance: width / (count + 1) };
            }
            bits += 2;
        }
    }

    /// Returns the new position of the item that has this rank after the insertion, with the window's items spread
    /// out evenly.
    pub(super) fn position(&self, rank: usize) -> u64 {
        self.first + self.distance * (rank - self.ranks.start + 1) as u64
    }
}
