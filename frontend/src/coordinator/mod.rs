//! The coordinator: what RESP and REST call to read and write keys.

pub mod ahead;
pub mod announced;
pub mod api;
pub mod cluster;
pub mod databases;
pub mod engine;
pub mod eviction;
pub mod feed;
pub mod hedge;
pub mod inspect;
pub mod locking;
#[cfg(feature = "testing")]
pub mod memory;
pub mod memory_budget;
pub(crate) mod progress;
mod responder;
pub(crate) mod shards;
pub mod snapshot;
pub mod stall;
pub mod status;
pub mod sweeper;
pub mod transaction;

pub use api::{
    Accuracy, Busy, Change, Coordinator, DrainError, Found, KeyCount, KeyCounts, KeyPage, Loading, Op,
    OpError, ReadLevel, ReadOp, RowId, ScanFilter, ScanPage, Update, WorkerReadError, WriteOp, Written,
    check_loadable, loaded,
};
pub use responder::Answer;
pub use transaction::{CommitError, Need, Transaction};

pub(crate) use self::cluster::with_pages;
