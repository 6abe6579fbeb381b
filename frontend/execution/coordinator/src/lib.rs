//! The coordinator: what RESP and REST call to read and write keys.
//!
//! [`api::Coordinator`] is the gateways' handle, and [`engine`] defines what it needs from the cluster below. A
//! write is either a [`transaction`] or a write of one key without locks ([`announced`]). The crate also holds the
//! features that are built on these: numbered databases, shards, snapshots, eviction, blocked clients, and the
//! cluster's status and health.

pub mod announced;
pub mod api;
pub mod cache;
mod commit_hook;
pub mod databases;
pub mod document;
pub mod engine;
pub mod eviction;
pub mod feed;
#[cfg(any(test, feature = "testing"))]
pub mod gated;
pub mod health;
pub mod hedge;
pub mod inspect;
pub mod jobs;
pub mod locking;
#[cfg(any(test, feature = "testing"))]
pub mod memory;
pub mod memory_line;
pub mod one_process;
pub mod overview;
pub mod page_reads;
mod pages;
pub mod pools;
pub(crate) mod progress;
pub mod read_ahead;
pub mod receipts;
pub mod replication;
mod responder;
pub mod rounds;
pub mod scrub;
pub mod shards;
pub mod snapshot;
pub mod space;
pub mod stall;
pub mod status;
pub mod transaction;
pub mod waiters;

pub use tercet_hub::ledger;

pub use api::{
    Accuracy, Busy, Change, Coordinator, CurrentPage, DrainError, Found, KeyCount, KeyCounts, KeyPage,
    Loading, Op, OpError, ReadLevel, ReadOp, RowId, ScanFilter, ScanPage, Update, WorkerReadError, WriteOp,
    Written, check_loadable, loaded,
};
pub use pages::{with_pages, with_pages_within};
pub use responder::Answer;
pub use transaction::{CommitError, Need, Transaction};
