//! Tercet's data, as frontends and workers both know it: keys, values and their pages, the rows that store them with
//! their ballots and checksums, and the messages that carry those rows.
//!
//! Nothing here opens a socket or spawns a task. Only [`time`] reads clocks, on behalf of the shells.

pub mod ballot;
pub mod body;
pub mod cache;
mod checksum;
pub mod clock;
pub mod damage;
pub mod earlier;
pub mod encoding;
pub mod home;
pub mod key;
mod key_count;
pub mod listing;
pub mod memory;
pub mod message;
pub mod mutants;
pub mod pages;
pub mod prefixes;
pub mod release;
pub mod round_trip;
pub mod row;
mod row_id;
pub mod strptime;
pub mod sync;
pub mod time;
pub mod value;
pub mod worker_id;

pub use ballot::{Ballot, Epoch, Incarnation, Promise, Term};
pub use body::{Body, BodyId};
pub use checksum::{Checksum, Piece};
pub use clock::VectorClock;
pub use key::{Database, Databases, Key, KeyHash, PARTITIONS, PartitionId};
pub use key_count::{KeyCount, KeyCounts};
pub use listing::{KeyFilter, ListedKey};
pub use message::{Refusal, ReplicaReply, ReplicaRequest};
pub use row::{Content, DataType, Row};
pub use row_id::RowId;
pub use sync::{SyncReply, SyncRequest};
pub use time::UnixMillis;
pub use value::Value;
pub use worker_id::{WorkerId, WorkerIx};
