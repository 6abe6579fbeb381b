//! The continuous archive. `docs/archive.md` describes its use and its format, and
//! `docs/protocol/archive.md#the-archive` its rules.
//!
//! ```text
//! transaction log ─▶ spool on the workers ─▶ log objects ─┐
//! scan of all keys ────────────────────────▶ a base ──────┴─▶ replay ─▶ the keys at one moment
//! ```
//!
//! With several shards, each does this for its own keys, in a *track*. Second sites read the same spool, also where
//! there is no archive.

mod catalog;
mod frame;
mod history;
mod objects;
mod reader;
mod record;
mod replay;
pub mod shipper;
mod store;
#[cfg(test)]
mod tests;
mod track;

pub use self::catalog::Catalog;
pub use self::history::{Event, EventKind};
pub use self::objects::{RunId, TrackId, is_archive};
pub use self::replay::{BUCKETS, Replay, Restored};
pub use self::store::{Location, Store, Trial, is_mistaken_path};
pub use self::track::{Overlap, Span};
