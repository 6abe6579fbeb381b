//! Replication between Tercet and other servers. The rules: `docs/protocol/followers.md`.
//!
//! ```text
//! source    changes   ─▶ sequencer ─▶ dialect ─▶ backlog ─▶ feed ─▶ Redis, or `tercet import --follow`
//!                                               snapshot ─┘                         │
//! follower                                       one transaction ◀─ apply ◀─ site ◀─┘
//! ```

mod apply;
mod backlog;
mod dialect;
mod encoder;
mod feed;
mod rdb;
mod sequencer;
mod site;
mod snapshot;
mod source;
mod stream;
#[cfg(test)]
mod tests;
mod wire;

pub use tercet_effects::Abilities;

pub use self::backlog::Position;
pub use self::dialect::Dialect;
pub use self::encoder::{Chunk, SnapshotEncoder};
pub use self::feed::{Follower, Request};
pub use self::rdb::MarkedFile;
pub use self::site::{Applied, Part, Site};
pub use self::source::{Overview, Source};
