//! Readers of what `tercet import` takes. They know no cluster and no socket.
//!
//! ```text
//! file, directory, ─▶ gzip? ─┬─▶ RDB ─────────────────┬─▶ entries
//! standard input             ├─▶ AOF ─▶ replay ───────┤
//!                            └─▶ JSON lines ──────────┘
//! replication stream ─▶ commands ─▶ the keys that they change
//! ```
//!
//! All input is hostile. Errors are for people: they name the cause and the position.

mod aof;
mod command;
mod dataset;
pub mod effect;
mod input;
mod jsonl;
mod part;
pub mod rdb;
pub mod replication;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use tercet_common::{UnixMillis, Value};

pub use self::aof::manifest::file_names as manifest_file_names;
pub use self::dataset::Dataset;
pub use self::input::Input;
pub use self::jsonl::StreamState;
pub use self::part::Part;

const KEY_BYTES_SHOWN: usize = 200;

/// A key and what it holds.
#[derive(Clone, Debug)]
pub struct Record {
    pub database: u64,
    pub key: Bytes,
    pub value: Value,
    pub expires_at: Option<UnixMillis>,
}

impl Record {
    /// Whether the key, or every field of it, has expired.
    pub fn has_expired(&self, now: UnixMillis) -> bool {
        self.expires_at.is_some_and(|at| at.has_come(now)) || self.value.is_gone(now)
    }
}

/// One thing that a source holds.
#[derive(Debug)]
pub enum Entry {
    Record(Box<Record>),
    /// The source text of a function library.
    Library(Bytes),
    /// Tercet's record of a `Content-Type`.
    MediaType(Bytes),
    /// A key whose value cannot be had.
    Skipped {
        database: u64,
        key: Bytes,
        reason: String,
    },
}

/// Bytes from outside as they are shown in messages: quoted, escaped and not too long.
pub fn shown(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes[..bytes.len().min(KEY_BYTES_SHOWN)].escape_ascii())
}
