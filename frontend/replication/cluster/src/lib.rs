//! Drives the cores of one shard over the links to the workers.
//!
//! [`Cluster`] builds the parts below and passes events between them. Each part keeps its state private, and uses only
//! parts in the lines above its own. The cores reach the later parts through the `Cluster`. So does `healing`, which
//! hands it each new ring configuration.
//!
//! ```text
//! context      the shard's settings and identity, and whether it may serve (`readiness`)
//! workers      the ring in force, the links, and requests that belong to no core
//! cores        the cores with their locks, timers and rounds of read-index checks
//! transactor   the transactions and their log
//! home         the record that tells the store from its copies
//! bodies       transfers of large values; `repair` has the writes that workers have missed
//! scan         listings and counts; `inspect` reads journals for change feeds
//! pages        paged values; `census`, `damage`, `archive` and `healing` do the other background work
//! ```

mod archive;
mod bodies;
mod census;
mod cluster;
mod context;
mod cores;
mod damage;
pub mod healing;
mod health;
mod home;
mod inspect;
mod instruments;
mod pages;
mod pending_requests;
mod readiness;
pub mod repair;
mod roster;
mod scan;
mod shares;
mod survey;
mod traffic;
mod transactor;
mod workers;

pub use self::cluster::{Cluster, ClusterEngine, background};

/// The interval at which timers are checked while any is set, and at which short waits poll.
const TICK: std::time::Duration = std::time::Duration::from_millis(5);
