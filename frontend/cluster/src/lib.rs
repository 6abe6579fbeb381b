//! Drives the cores: their locks, the links to the workers, and timers.
//!
//! Partitions are spread over a few cores, each behind its own lock. A task with an event (an
//! operation, a batch of replies, a tick) takes the lock, feeds the core, and queues its requests
//! on the links. It delivers completions after unlocking.
//!
//! `healing` plans new configurations and hands them to [`Cluster::apply`].

mod archive;
pub mod background;
mod bodies;
mod census;
mod configure;
mod cores;
mod damage;
mod engine;
mod events;
mod gather;
pub mod healing;
mod health;
mod inspect;
mod instruments;
mod lease;
mod pages;
mod pending_requests;
mod reach;
pub mod repair;
mod requests;
pub(crate) mod roster;
mod rounds;
mod scan;
mod shares;
mod transactor;
mod upkeep;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard, RwLock};
use tercet_common::{Incarnation, Key};
use tercet_config::Config;
use tercet_coordinator::databases::numbering::CurrentNumbering;
use tercet_coordinator::status::ClusterStatus;
use tercet_core::Core;
use tercet_core::transactions::names::Names;
use tercet_hub::Hub;
use tercet_membership::MembershipHandle;
use tercet_ring::Partitions;
use tokio::sync::Notify;

use self::bodies::Bodies;
use self::census::Census;
pub use self::engine::ClusterEngine;
use self::healing::Healing;
use self::instruments::Instruments;
use self::pending_requests::PendingRequests;
use self::repair::RepairQueue;
use self::roster::{RingState, Roster};
use self::transactor::Transactor;

/// Threads spend less than half of their time in a core, and each further core adds a request to every round of
/// read-index checks.
const THREADS_PER_CORE: usize = 2;
const CORES_MAX: usize = 8;

/// Small collections and roots get one part in this many of `collection-memory-bytes`. Pages get the
/// rest.
const OPENED_SHARE: usize = 4;
/// Timers are looked at this often while any is set.
const TICK: Duration = Duration::from_millis(5);

fn page_bytes(config: &Config) -> usize {
    config.collection_memory_bytes - config.collection_memory_bytes / OPENED_SHARE
}

struct CoreCell {
    /// The core, or `None` once the tenure has ended, so that no operation can wait in a core without timers.
    core: Mutex<Option<Core>>,
    /// Microseconds since the origin; `u64::MAX`: no timer.
    next_timer: AtomicU64,
}

impl CoreCell {
    fn lock(&self) -> Option<MappedMutexGuard<'_, Core>> {
        MutexGuard::try_map(self.core.lock(), Option::as_mut).ok()
    }
}

/// The state that exists once the cluster has a ring.
struct Formed {
    ring: RwLock<Arc<RingState>>,
    roster: Roster,
    cells: Vec<CoreCell>,
    repairs: RepairQueue,
}

impl Formed {
    /// Locks one after the other.
    fn cores(&self) -> impl Iterator<Item = MappedMutexGuard<'_, Core>> {
        self.cells.iter().filter_map(CoreCell::lock)
    }

    fn ring(&self) -> Arc<RingState> {
        self.ring.read().clone()
    }
}

/// The cores of one shard, and their links to the workers.
pub struct Cluster {
    pub config: Arc<Config>,
    membership: Arc<MembershipHandle>,
    formed: OnceLock<Formed>,
    pub(crate) me: Incarnation,
    /// The cores have these partitions and no others.
    pub partitions: Partitions,
    /// The number of shards that divide this process's caches between them. Not 0.
    shards_here: AtomicUsize,
    origin: Instant,
    in_flight: AtomicUsize,
    expired_keys: AtomicU64,
    hub: Hub,
    numbering: CurrentNumbering,
    /// How many cores.
    cores: usize,
    timers_set: Notify,
    rounds: rounds::Rounds,
    census: Census,
    large_counts: scan::exact::LargeCounts,
    /// Whether the workers hold an exit marker of this shard. It is set when a listing first meets a recovered key.
    has_exit_markers: tokio::sync::OnceCell<bool>,
    traffic: upkeep::Traffic,
    /// By their stored names: see [`damage`].
    damaged: Mutex<BTreeSet<Key>>,
    instruments: Instruments,
    asks: PendingRequests,
    key_names: tercet_coordinator::inspect::KeyNames,
    /// When a change feed last looked at the workers' journals.
    feed_polled_at: parking_lot::Mutex<Option<std::time::Instant>>,
    bodies: Bodies,
    pages: pages::Pages,
    transactor: Transactor,
    archive: archive::Archive,
    /// The features that all members understand: `HeartbeatRequest.features`.
    features: AtomicU32,
    /// The same, but zero while a member has not been heard from.
    proven_features: AtomicU32,
    is_epoch_refused: AtomicBool,
    pub healing: Healing,
}

impl Cluster {
    /// `numbering` says which partitions it serves.
    pub fn new(
        config: Arc<Config>,
        membership: Arc<MembershipHandle>,
        me: Incarnation,
        numbering: CurrentNumbering,
        hub: Hub,
    ) -> Arc<Self> {
        let threads =
            tokio::runtime::Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        let partitions = numbering.names().partitions;
        let cores = threads.div_ceil(THREADS_PER_CORE).clamp(1, CORES_MAX.min(partitions.count()));
        let transit_bytes = config.memory.transit_bytes;
        Arc::new_cyclic(|this| Self {
            archive: archive::Archive::new(&config),
            pages: pages::Pages::new(this.clone(), me, page_bytes(&config)),
            config,
            membership,
            formed: OnceLock::new(),
            me,
            partitions,
            shards_here: AtomicUsize::new(1),
            origin: Instant::now(),
            in_flight: AtomicUsize::new(0),
            expired_keys: AtomicU64::new(0),
            hub,
            numbering,
            cores,
            timers_set: Notify::new(),
            rounds: rounds::Rounds::default(),
            census: Census::default(),
            large_counts: scan::exact::LargeCounts::default(),
            has_exit_markers: tokio::sync::OnceCell::new(),
            traffic: upkeep::Traffic::default(),
            damaged: Mutex::default(),
            instruments: Instruments::new(),
            asks: PendingRequests::default(),
            key_names: tercet_coordinator::inspect::KeyNames::default(),
            feed_polled_at: parking_lot::Mutex::default(),
            bodies: Bodies::new(this.clone(), transit_bytes),
            transactor: Transactor::new(),
            features: AtomicU32::new(u32::MAX),
            proven_features: AtomicU32::new(0),
            is_epoch_refused: AtomicBool::new(false),
            healing: Healing::new(partitions),
        })
    }

    fn names(&self) -> Names {
        self.numbering.names()
    }

    /// Whether it has the first shard, whose frontend changes the ring.
    pub(crate) fn leads(&self) -> bool {
        self.partitions.first == Partitions::ALL.first
    }

    pub fn set_shards_here(&self, count: usize) {
        self.shards_here.store(count.max(1), Ordering::Relaxed);
    }

    fn formed(&self) -> Option<&Formed> {
        self.formed.get()
    }

    /// The features that all members understand: `HeartbeatRequest.features`.
    fn features(&self) -> u32 {
        self.features.load(Ordering::Relaxed)
    }

    /// Whether every member has reported this feature level. One that has not been heard from may run any release.
    fn all_workers_know(&self, level: u32) -> bool {
        self.proven_features.load(Ordering::Relaxed) >= level
    }

    /// Returns whether the transactor is ready for transactions, without waiting for that as [`Self::recovered`] does.
    pub(crate) fn is_recovered(&self) -> bool {
        self.transactor.check_ready().is_ok()
    }

    pub fn status(&self) -> ClusterStatus {
        gather::status(self)
    }

    fn expired_keys(&self) -> u64 {
        self.expired_keys.load(Ordering::Relaxed)
    }
}
