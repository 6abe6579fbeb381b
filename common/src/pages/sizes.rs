//! The sizes at which nodes split. Readers accept nodes of any size, so tests can shrink them.

use std::cell::Cell;

use crate::mutants;

#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The most bytes in a block of several records. A larger record has a block of its own.
    pub(super) block_bytes_max: usize,
    pub(super) block_records_max: usize,
    pub(super) segment_bytes_max: usize,
    pub(super) segment_blocks_max: usize,
    pub(super) index_children_max: usize,
    /// The most bytes of records that a tree keeps in its root. A larger tree moves its records into nodes, and takes
    /// them back at half this size.
    pub root_bytes_max: usize,
    /// The most pages in which a segment's changes accumulate. Beyond that, its newest pages are merged.
    pub(super) segment_pages_max: usize,
    /// The most bytes of a node in one page. A longer node is cut into several pages, so that no page needs a body.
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

    /// Sizes for tests, with which a few hundred records make a tree of several levels.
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

    /// Sizes for tests, with which even three records are stored in pages, each in a block of its own.
    pub const TINY: Self = Self {
        block_records_max: 1,
        segment_blocks_max: 2,
        index_children_max: 4,
        root_bytes_max: 48,
        segment_pages_max: 2,
        ..Self::SMALL
    };

    /// Makes trees use these sizes on the current thread. Has no effect in a build without [`mutants`].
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
