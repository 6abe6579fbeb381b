//! The core against modelled replicas: directed cases, and random schedules whose histories are
//! checked.

mod cached;
mod contended;
mod damaged;
mod directed;
mod expiry;
mod filtered;
mod in_doubt;
mod large;
mod leased;
mod linearizable;
mod lives;
mod mutants;
mod overtaken;
mod paged;
pub(crate) mod parts;
mod random;
mod reconfigured;
mod replica;
mod ring;
mod scenarios;
mod transactions;
mod waiting;
mod world;

pub(crate) use self::world::pager;
