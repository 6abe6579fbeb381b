//! Which workers hold a partition and which frontend serves it, and how a cluster agrees to change that.
//!
//! The crate is pure: its rules take events and `now` as arguments, and return decisions.

mod cluster_identity;
pub mod detector;
mod earlier;
pub mod quorum;
pub mod ring;
pub mod ring_change;
pub mod ring_config;
pub mod ring_proposer;
pub mod ring_register;
pub mod shards;

pub use cluster_identity::ClusterIdentity;
pub use quorum::QuorumTracker;
pub use ring::{REPLICAS, Ring};
pub use ring_config::{Assignment, Member, RingConfig, RingError};
pub use shards::Partitions;
