//! Where a key's row is stored.

use crate::{Key, KeyHash, PartitionId};

/// Identifies a key's row. Its order, by partition and then by hash, is that of scans and commits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct RowId {
    pub partition: PartitionId,
    pub hash: KeyHash,
}

impl RowId {
    pub fn of(key: &Key) -> Self {
        Self { partition: key.partition(), hash: key.hash() }
    }

    pub fn start_of(partition: PartitionId) -> Self {
        Self { partition, hash: KeyHash([0; 16]) }
    }

    /// The first row id after `hash` in `partition`; `None` past the last one of all.
    pub fn after(partition: PartitionId, hash: KeyHash) -> Option<Self> {
        match u128::from_be_bytes(hash.0).checked_add(1) {
            Some(next) => Some(Self { partition, hash: KeyHash(next.to_be_bytes()) }),
            None => PartitionId::new(partition.get() + 1).map(Self::start_of),
        }
    }
}
