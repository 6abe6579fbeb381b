//! The coordinator: what RESP and REST call to read and write keys.

pub mod ahead;
pub mod announced;
pub mod api;
mod asks;
mod bodies;
pub mod cluster;

pub mod core;

pub mod feed;
mod flush;
mod gather;
pub(crate) mod healing;
pub mod inspect;
mod instruments;
mod listing;
pub mod memory;
pub mod numbering;
mod pace;
mod pages;
mod renumbered;
pub mod repair;
pub mod room;
pub(crate) mod roster;
mod scan;
pub mod stall;
mod swap;

pub mod status;
pub mod sweeper;
pub mod transaction;
mod transactor;

pub use api::{
    Answer, Change, Coordinator, DrainError, Engine, Found, KeyCount, KeyCounts, KeyPage, Op, OpError,
    ReadLevel, ReadOp, RowId, ScanFilter, ScanPage, Update, WorkerReadError, WriteOp, Written,
};
pub use transaction::{CommitError, Need, Transaction};
