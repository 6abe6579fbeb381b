//! Large values in pages. The rules are in `docs/protocol/large-values.md#pages`.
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
mod missed;
mod name;
mod node;
mod pager;
mod prefetch;
mod read_ahead;
mod run;
mod sizes;
mod splice;
#[cfg(test)]
mod tests;
mod tree;
mod writer;

pub(crate) use self::block::{Item, Pair, records_len};
pub(crate) use self::format::{is_root, parse_root};
pub use self::garbage::Sweep;
pub use self::missed::{Missed, NodeId};
pub(crate) use self::name::hash_tag;
pub use self::name::{PageName, owner_of};
pub use self::pager::{MemorySource, Pager, SUSPECTS_MAX, Source};
pub use self::run::{
    Interrupt, blocking, blocking_within, catch_damage, inline, inline_naming_misses, spend,
};
pub(crate) use self::run::{intact, leave_inline};
pub use self::sizes::Sizes;
pub(crate) use self::sizes::sizes;
pub(crate) use self::tree::{Builder, End, Tree};
pub(crate) use self::writer::{Root, Writer};

/// The most nodes that are read at once. Other clients' reads wait behind them.
const PREFETCH_NODES_MAX: usize = 32;
