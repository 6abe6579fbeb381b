//! The types and rules that Tercet's frontends and workers share: keys, values, ballots, quorums, checksums, the ring
//! and the protocol that changes it.
//!
//! Nothing here opens a socket or spawns a task. The rules take events and `now` as arguments and return decisions, and
//! the shells (`frontend`, `worker`) do the input and output.
//!
//! Two modules do read clocks, on behalf of the shells. [`time`] provides the time of day and the machine's uptime, and
//! [`symptom`] reads the monotonic clock to tell how long background work has been failing.

pub mod backoff;
pub mod ballot;
pub mod body;
pub mod breaker;
pub mod cache;
mod checksum;
pub mod clock;
mod cluster_identity;
pub mod damage;
pub mod detector;
mod encoding;
pub mod eviction;
pub mod jobs;
pub mod key;
pub mod listing;
pub mod memory;
pub mod message;
pub mod metrics;
pub mod mutants;
pub mod pages;
pub mod pools;
pub mod quorum;
pub mod release;
pub mod ring;
pub mod ring_change;
pub mod ring_config;
pub mod ring_proposer;
pub mod ring_register;
pub mod row;
mod row_id;
mod secret;
pub mod shards;
pub mod status;
pub mod symptom;
pub mod sync;
pub mod text;
pub mod time;
pub mod value;
pub mod worker_id;

pub use ballot::{Ballot, Epoch, Incarnation, Promise, Term};
pub use body::{Body, BodyId};
pub use checksum::{Checksum, Piece};
pub use clock::VectorClock;
pub use cluster_identity::ClusterIdentity;
pub use key::{Database, Databases, Key, KeyHash, PARTITIONS, PartitionId};
pub use listing::{KeyFilter, ListedKey};
pub use message::{Refusal, ReplicaReply, ReplicaRequest};
pub use quorum::QuorumTracker;
pub use ring::{REPLICAS, Ring};
pub use ring_config::{Assignment, Member, RingConfig, RingError};
pub use row::{Content, DataType, Row};
pub use row_id::RowId;
pub use secret::Secret;
pub use shards::Partitions;
pub use sync::{SyncReply, SyncRequest};
pub use time::UnixMillis;
pub use value::Value;
pub use worker_id::{WorkerId, WorkerIx};
