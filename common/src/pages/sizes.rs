//! The sizes at which nodes split. Readers accept nodes of any size, so tests can shrink them.

use std::cell::Cell;

use crate::mutants;

#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// A larger record has a block of its own.
    pub(super) block_bytes_max: usize,
    pub(super) block_records_max: usize,
    pub(super) segment_bytes_max: usize,
    pub(super) segment_blocks_max: usize,
    pub(super) index_children_max: usize,
    /// A larger tree moves its records into nodes, and takes them back at half this size.
    pub root_bytes_max: usize,
    /// A segment's newest pages are merged rather than let it have more than this.
    pub(super) segment_pages_max: usize,
    /// A longer node is cut into several pages, so that no page needs a body.
    pub(super) page_bytes_max: usize,
}

impl Sizes {
    pub const REAL: Self = Self {
        block_bytes_max: 4 * 1024,
        block_records_max: 32,
        segment_bytes_max: 64 * 1024,
        segment_blocks_max: 64,
        index_children_max: 32,
        root_bytes_max: 16 * 1024,
        segment_pages_max: 10,
        page_bytes_max: 512 * 1024,
    };

    /// A few hundred records make a tree of several levels.
    pub const SMALL: Self = Self {
        block_bytes_max: 128,
        block_records_max: 8,
        segment_bytes_max: 512,
        segment_blocks_max: 8,
        index_children_max: 8,
        root_bytes_max: 256,
        segment_pages_max: 4,
        page_bytes_max: 600,
    };

    /// Three records lie in pages, each in a block of its own.
    pub const TINY: Self = Self {
        block_records_max: 1,
        segment_blocks_max: 2,
        index_children_max: 4,
        root_bytes_max: 48,
        segment_pages_max: 2,
        ..Self::SMALL
    };

    /// Has no effect in a build without [`mutants`].
    pub fn use_on_this_thread(self) {
        CHOSEN.set(self);
    }
}

thread_local! {
    static CHOSEN: Cell<Sizes> = const { Cell::new(if cfg!(test) { Sizes::SMALL } else { Sizes::REAL }) };
}

#[inline]
pub(crate) fn sizes() -> Sizes {
    if mutants::ARE_BUILT { CHOSEN.get() } else { Sizes::REAL }
}
