//! Readers of the formats that `tercet import` takes. They know no cluster and no socket.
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
pub mod media_type;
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
pub use self::jsonl::{StreamState, Text};
pub use self::part::Part;

const KEY_BYTES_SHOWN: usize = 200;
/// A time before all expiry times. Passing it as the present time keeps every field of a hash.
const BEFORE_ALL: UnixMillis = UnixMillis(i64::MIN);

/// A key that was read from a source, with its database, value and expiry.
#[derive(Clone, Debug)]
pub struct Record {
    pub database: u64,
    pub key: Bytes,
    pub value: Value,
    pub expires_at: Option<UnixMillis>,
    /// Whether BLESS protects the key from eviction.
    pub is_blessed: bool,
}

impl Record {
    pub fn new(database: u64, key: Bytes, entry: tercet_commands::Entry) -> Self {
        Self { database, key, value: entry.value, expires_at: entry.expires_at, is_blessed: entry.is_blessed }
    }

    /// Returns the value with its expiry and its blessing. The copy is cheap.
    pub fn to_entry(&self) -> tercet_commands::Entry {
        tercet_commands::Entry {
            value: self.value.clone(),
            expires_at: self.expires_at,
            is_blessed: self.is_blessed,
        }
    }

    /// Whether the key, or every element of it, has expired.
    pub fn has_expired(&self, now: UnixMillis) -> bool {
        self.expires_at.is_some_and(|at| at.has_come(now)) || self.value.is_gone(now)
    }
}

/// One item of a source: a key, a function library, or the media type of a key.
#[derive(Debug)]
pub enum Entry {
    Record(Box<Record>),
    /// The source text of a function library.
    Library(Bytes),
    /// Tercet's record of the `Content-Type` of a value that was stored over REST.
    MediaType(Bytes),
    /// A key whose value cannot be imported, with the reason for the user.
    Skipped {
        database: u64,
        key: Bytes,
        reason: String,
    },
}

/// Formats untrusted bytes for a message: quoted, escaped, and truncated if they are long.
pub fn shown(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes[..bytes.len().min(KEY_BYTES_SHOWN)].escape_ascii())
}
