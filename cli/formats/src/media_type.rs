//! Reads the record of a `Content-Type` in the form that files hold: the hash of a key, followed by JSON.

use bytes::Bytes;
use serde::Deserialize;
use tercet_common::KeyHash;

use crate::jsonl::UrlText;

/// The value to which the record of a `Content-Type` applies.
pub struct Described {
    pub database: u64,
    pub key: Bytes,
    /// The BLAKE3 hash of the value, in hexadecimal.
    hash: String,
}

impl Described {
    pub fn has_value(&self, value: &[u8]) -> bool {
        self.hash == blake3::hash(value).to_hex().as_str()
    }
}

/// Returns `None` if the record is malformed.
pub fn described(record: &[u8]) -> Option<Described> {
    #[derive(Deserialize)]
    struct Members {
        db: u64,
        key: UrlText,
        hash: String,
    }
    let Members { db, key, hash } = serde_json::from_slice(record.get(size_of::<KeyHash>()..)?).ok()?;
    Some(Described { database: db, key: key.0, hash })
}
