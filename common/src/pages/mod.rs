//! Large values in pages. The rules are in `docs/protocol.md#pages`.
//!
//! Collections are made of trees: sorted maps with ranks, whose clones share their nodes. A small
//! tree is a few blocks. A large one has nodes, which are stored apart from the key and loaded on
//! demand:
//!
//! ```text
//! root       in the key's row
//! index      up to 32 children            stored as one page
//! segment    up to 64 KiB of records      stored as one page, and a few short ones with later changes
//! block      up to 32 records             in memory only: the unit that an edit copies
//! ```
//!
//! A **page** is an ordinary row in a hidden database. It belongs to one key and never changes.
//!
//! Trees do not return errors. Code that may meet a node which is not in memory runs inside
//! [`inline`] or [`blocking`], which report why it could not finish.

mod block;
mod cache;
mod delta;
mod format;
mod garbage;
mod name;
mod node;
mod pager;
mod prefetch;
mod run;
mod splice;
#[cfg(test)]
mod tests;
mod tree;
mod writer;

pub(crate) use self::block::Item;
pub(crate) use self::format::{is_root, parse_root};
pub use self::garbage::Sweep;
pub use self::name::{PageName, owner_of};
pub use self::pager::{MemorySource, Pager, SUSPECTS_MAX, Source};
pub use self::run::{Interrupt, blocking, catch_damage, inline, spend};
pub(crate) use self::run::{intact, leave_inline};
pub(crate) use self::tree::{Builder, Tree};
pub(crate) use self::writer::{Root, Writer};

/// Unit tests use smaller nodes, so that a few hundred records make a tree of several levels.
const fn size(real: usize, in_tests: usize) -> usize {
    if cfg!(test) { in_tests } else { real }
}

/// A larger record has a block of its own.
const BLOCK_BYTES_MAX: usize = size(4 * 1024, 128);
const BLOCK_RECORDS_MAX: usize = size(32, 8);
const SEGMENT_BYTES_MAX: usize = size(64 * 1024, 512);
const SEGMENT_BLOCKS_MAX: usize = size(64, 8);
const INDEX_CHILDREN_MAX: usize = size(32, 8);
/// A larger tree moves its records into nodes, and takes them back at half this size.
pub(crate) const ROOT_BYTES_MAX: usize = size(16 * 1024, 256);
/// A segment's newest pages are merged rather than let it have more than this.
const SEGMENT_PAGES_MAX: usize = size(10, 4);
/// The most nodes that a prefetch reads at once. Other clients' reads wait behind them.
const PREFETCH_NODES_MAX: usize = 32;
/// A longer node is cut into several pages, so that no page needs a body.
const PAGE_BYTES_MAX: usize = size(512 * 1024, 600);
