//! The number and the size of keys, as workers count them and frontends add them up.

use std::collections::BTreeMap;

use crate::Database;

/// The counts of each client database that has keys. They are approximate while clients write.
pub type KeyCounts = BTreeMap<Database, KeyCount>;

/// The count of one database, or of some of its partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, derive_more::AddAssign)]
pub struct KeyCount {
    /// The number of keys that have a value which has not expired.
    pub live: u64,
    /// The number of live keys that have an expiry.
    pub expiring: u64,
    /// The size of the live keys, as `maxmemory` counts it.
    pub bytes: u64,
}
