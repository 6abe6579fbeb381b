//! The sample of a worker's keys, from which a frontend tells what takes the space.
//!
//! A sample has three stages, and the first one to name a key decides about it:
//!
//! 1. The memtable gives all its keys, also the deleted ones, since the table's rows of those are outdated.
//! 2. An index gives the largest keys, of which a sample would have too few. If only few keys are asked about, an index
//!    may give them all, which ends the sample.
//! 3. One in every `stride` blocks of the table gives its keys, each of which stands for `stride` keys. So every row has
//!    the same chance, however the keys are spread over the partitions. A small table is read whole.

use tercet_common::{DataType, Database, KeyHash, PartitionId, RowId, UnixMillis};

/// The most bytes of a key's name that a sample has.
pub const NAME_BYTES_MAX: usize = 1_024;

/// The place at which a sample goes on. It means something only to the worker that has given it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SamplePosition {
    Memtable(RowId),
    Index,
    /// The blocks from `next` up to before `end` are left. `next` is a multiple of `stride`, which is not 0.
    Blocks {
        next: u32,
        end: u32,
        stride: u32,
    },
}

impl SamplePosition {
    pub const START: Self = Self::Memtable(RowId { partition: PartitionId::MIN, hash: KeyHash([0; 16]) });

    /// The number of keys for which each key stands that is found from this position.
    pub fn weight(self) -> u32 {
        if let Self::Blocks { stride, .. } = self { stride } else { 1 }
    }
}

/// A request for one page of a sample.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SampleRequest {
    pub partitions: Vec<PartitionId>,
    pub database: Database,
    /// The bytes with which the keys must begin.
    pub prefix: Vec<u8>,
    /// Keys that have expired at this time count as deleted.
    pub now: UnixMillis,
    /// The most blocks of the table that the whole sample reads.
    pub blocks_max: u32,
    /// The most blocks that this page reads.
    pub page_blocks: u32,
    pub from: SamplePosition,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SamplePage {
    /// The live keys with their hashes.
    pub keys: Vec<(KeyHash, SizedKey)>,
    /// The hashes of deleted keys, which later pages may still show as live.
    pub deleted: Vec<KeyHash>,
    /// `None` at the end of the sample.
    pub next: Option<SamplePosition>,
}

/// A live key with its size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SizedKey {
    /// The key's name, or its first [`NAME_BYTES_MAX`] bytes if it `is_cut`.
    pub name: Vec<u8>,
    pub is_cut: bool,
    pub data_type: DataType,
    /// The size of the key and its value, as `maxmemory` counts it.
    pub bytes: u64,
}

impl SizedKey {
    pub fn new(name: &[u8], data_type: DataType, bytes: u64) -> Self {
        let kept = &name[..name.len().min(NAME_BYTES_MAX)];
        Self { name: kept.to_vec(), is_cut: kept.len() < name.len(), data_type: data_type.shown(), bytes }
    }
}
