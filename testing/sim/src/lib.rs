//! Deterministic simulation of Tercet: the real coordinator, replica and ring changes under a
//! seeded scheduler.
//!
//! ```text
//!   clients ─▶ frontends (coordinator core) ─▶ network ─▶ workers (replica over a store in memory)
//!              membership, planner            lose, double,    register of ring configurations
//!                 crash, clocks apart         delay, cut       crash, disk full, lost or set back, commits out of
//!                                                              order, unknown outcomes, orphans that land late
//! ```
//!
//! No process has a global view of the ring. A starting frontend learns it from the workers,
//! several frontends change it concurrently, and each acts on the configuration that it knows
//! (`ring_manager`, `decide`, `change`).
//!
//! No thread and no real time: the next event comes from an [agenda](agenda::Agenda) in simulated
//! microseconds, so each schedule replays from its seed. The cores' invariants are checked after every
//! step. Clients' histories go through the checker of `tercet-history-checker`; the disks are looked at too.

mod acceptor;
pub mod agenda;
mod aim;
mod archive;
mod bodies;
mod calls;
pub mod campaign;
mod change;
mod client;
mod clients;
mod damage;
mod decide;
mod driver;
mod exit;
mod fault;
mod frontend;
mod gateway;
mod history;
mod judge;
mod keys;
mod late_puts;
mod leases;
mod loss;
mod maintenance;
mod model;
mod network;
mod pages;
mod plan;
mod random;
mod repair;
mod ring;
mod ring_manager;
pub mod schedule;
mod slow;
mod tasks;
mod tenure;
pub mod trace;
mod transaction;
mod values;
mod worker;
mod world;

pub use aim::Reached;
pub use campaign::{Campaign, Totals};
pub use plan::Kind;
pub use schedule::{Report, run, run_traced};
pub use trace::Trace;
