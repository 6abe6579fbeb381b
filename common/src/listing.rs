//! Keys as listings show them: without values, ballots and clocks.

use bytes::Bytes;

use crate::{DataType, Database, Key, KeyHash, PartitionId, Row, UnixMillis};

/// A key that holds a value, as a listing shows it: with its type and expiry time, but without the value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedKey {
    /// The partition and key hash of the key's row. Listings are sorted by this pair.
    pub place: (PartitionId, KeyHash),
    pub key: Key,
    pub data_type: DataType,
    pub expires_at: Option<UnixMillis>,
    pub is_blessed: bool,
}

impl ListedKey {
    /// Builds the listing's entry for the row stored at `place`. Returns `None` if the row is a tombstone.
    pub fn of(row: &Row, place: (PartitionId, KeyHash)) -> Option<Self> {
        let data_type = row.content.data_type()?.shown();
        let (expires_at, is_blessed) = (row.content.expires_at(), row.content.is_blessed());
        Some(Self { place, key: row.key.clone(), data_type, expires_at, is_blessed })
    }

    pub fn is_live(&self, now: UnixMillis) -> bool {
        self.expires_at.is_none_or(|at| !at.is_over(now))
    }

    /// Estimates the size of this entry in memory and on the wire, in bytes.
    pub fn weight(&self) -> usize {
        const FIXED: usize = 96;
        FIXED + self.key.as_bytes().len()
    }
}

/// Selects the keys that a listing returns, by database, prefix and data type.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyFilter {
    pub database: Database,
    /// The bytes that a listed key must start with. An empty prefix matches every key.
    pub prefix: Bytes,
    /// The data type that a listed key must have, or `None` for any type.
    pub data_type: Option<DataType>,
}

impl KeyFilter {
    pub fn wants(&self, key: &ListedKey) -> bool {
        key.key.database() == self.database
            && self.data_type.is_none_or(|wanted| wanted == key.data_type)
            && key.key.as_bytes().starts_with(&self.prefix)
    }
}
