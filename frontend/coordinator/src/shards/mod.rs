//! Where each shard is, as one frontend of a sharded cluster sees it. `lifecycle` keeps the map current.
//!
//! The map only routes. If it is outdated, the workers refuse the shard's previous frontend.

pub mod overview;
pub mod remote;
mod router;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tercet_common::{Incarnation, PartitionId, Partitions};
use tercet_proto::peer::Peer;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

pub use self::router::Router;
use super::{Coordinator, OpError};

/// A shard that this frontend serves, for one tenure.
pub struct OwnShard {
    pub coordinator: Coordinator,
    /// Its log was recovered by then.
    pub serving_since: Instant,
    guards: TaskTracker,
    /// Cancelled when the tenure begins to end. Whoever could hold a guard for ever must watch it.
    pub leaving: CancellationToken,
}

/// Held while work is under way in a shard. A planned move waits until it is dropped.
#[derive(Clone)]
pub struct ShardGuard {
    pub shard: Arc<OwnShard>,
    _token: TaskTrackerToken,
}

impl ShardGuard {
    pub fn coordinator(&self) -> &Coordinator {
        &self.shard.coordinator
    }
}

impl OwnShard {
    pub fn new(coordinator: Coordinator) -> Arc<Self> {
        Arc::new(Self {
            coordinator,
            serving_since: Instant::now(),
            guards: TaskTracker::new(),
            leaving: CancellationToken::new(),
        })
    }

    /// `None` once it is leaving.
    pub fn enter(self: &Arc<Self>) -> Option<ShardGuard> {
        let guard = ShardGuard { shard: self.clone(), _token: self.guards.token() };
        (!self.guards.is_closed()).then_some(guard)
    }

    /// Gives out no more guards. The future is ready once the last is dropped.
    pub fn leave(&self) -> impl Future<Output = ()> {
        self.guards.close();
        self.leaving.cancel();
        self.guards.wait()
    }
}

/// Another frontend.
pub struct Neighbour {
    pub incarnation: Incarnation,
    /// Where Redis clients reach it.
    pub resp_address: String,
    /// This frontend announces the same, so MOVED would send a client in a circle.
    pub shares_address: bool,
    pub peer: Peer,
}

#[derive(Clone)]
pub enum Place {
    Here(Arc<OwnShard>),
    /// That frontend has said that it serves the shard, so it sends no client back.
    There(Arc<Neighbour>),
    /// It is this frontend's, which has yet to recover it or has ended its tenure.
    Pending,
    /// It is another frontend's, which does not serve it.
    Moving,
}

impl PartialEq for Place {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Here(one), Self::Here(other)) => Arc::ptr_eq(one, other),
            (Self::There(one), Self::There(other)) => Arc::ptr_eq(one, other),
            (Self::Pending, Self::Pending) | (Self::Moving, Self::Moving) => true,
            _ => false,
        }
    }
}

/// Where work on a partition can be done at the moment.
pub enum Destination {
    Here(ShardGuard),
    There(Arc<Neighbour>),
}

#[derive(Clone, Default)]
pub struct ShardMap {
    /// Sorted, and covering all partitions. Empty once the cluster has one shard again.
    pub places: Vec<(Partitions, Place)>,
    /// The configuration that it shows.
    pub ring_epoch: u64,
    /// The last configuration that has placed a shard.
    pub placed_in: u64,
    /// All shards have been served since then.
    pub was_served: bool,
    /// All other frontends that the leader is in touch with, standbys included.
    pub neighbours: Vec<Arc<Neighbour>>,
    /// How many tenures this frontend has begun to serve.
    pub arrivals: u64,
    /// When clients could first learn where the slots are that this frontend has lost last.
    pub shrank_at: Option<Instant>,
    /// It has lost slots, and the map has not been served since.
    pub is_shrinking: bool,
}

impl ShardMap {
    /// `None` while the partition's shard is on its way.
    pub fn find(&self, id: PartitionId) -> Option<Destination> {
        match &self.places.get(self.places.partition_point(|(range, _)| range.last < id))?.1 {
            Place::Here(shard) => shard.enter().map(Destination::Here),
            Place::There(neighbour) => Some(Destination::There(neighbour.clone())),
            Place::Pending | Place::Moving => None,
        }
    }

    /// Whether another frontend serves a shard.
    pub fn leads_elsewhere(&self) -> bool {
        self.places.iter().any(|(_, place)| matches!(place, Place::There(_)))
    }

    /// Whether no shard is on its way.
    pub fn is_served(&self) -> bool {
        self.places.iter().all(|(_, place)| matches!(place, Place::Here(_) | Place::There(_)))
    }

    /// The shards that this frontend serves, in order.
    pub fn own(&self) -> impl Iterator<Item = (Partitions, &Arc<OwnShard>)> {
        self.places.iter().filter_map(|(range, place)| match place {
            Place::Here(shard) => Some((*range, shard)),
            _ => None,
        })
    }

    /// Whether `earlier` gives this frontend a partition that this map does not.
    fn has_lost_since(&self, earlier: &Self) -> bool {
        let is_own = |map: &Self, id| {
            map.places
                .iter()
                .any(|(range, at)| range.has(id) && matches!(at, Place::Here(_) | Place::Pending))
        };
        let mut starts = self.places.iter().chain(&earlier.places).map(|(range, _)| range.first);
        starts.any(|id| is_own(earlier, id) && !is_own(self, id))
    }

    /// Whether a flush may start: see [`Shards::enter_for_flush`].
    pub fn enter_for_flush(&self) -> Option<Vec<ShardGuard>> {
        self.enter_own().filter(|_| self.is_served())
    }

    /// Enters all shards of this frontend. `None` while one is arriving or leaving.
    pub fn enter_own(&self) -> Option<Vec<ShardGuard>> {
        let is_settled = !self.places.is_empty() && self.places.iter().all(|(_, at)| *at != Place::Pending);
        is_settled.then(|| self.own().map(|(_, shard)| shard.enter()).collect())?
    }
}

pub struct Shards {
    map: watch::Sender<Arc<ShardMap>>,
    /// How long work waits for a shard that is on its way.
    pub patience: Duration,
}

impl Shards {
    pub fn new(patience: Duration) -> Arc<Self> {
        let map = ShardMap { places: vec![(Partitions::ALL, Place::Pending)], ..ShardMap::default() };
        Arc::new(Self { map: watch::Sender::new(Arc::new(map)), patience })
    }

    pub fn map(&self) -> Arc<ShardMap> {
        self.map.borrow().clone()
    }

    pub fn set(&self, mut map: ShardMap) {
        let old = self.map();
        map.was_served = map.is_served() || old.was_served && old.placed_in == map.placed_in;
        let has_shrunk = old.is_shrinking || map.has_lost_since(&old);
        map.is_shrinking = has_shrunk && !map.is_served();
        map.shrank_at = has_shrunk.then(Instant::now).or(old.shrank_at);
        self.map.send_replace(Arc::new(map));
    }

    /// Waits for [`ShardMap::find`].
    pub async fn find(&self, id: PartitionId) -> Result<Destination, OpError> {
        self.wait_for(|map| map.find(id)).await
    }

    /// Waits for [`ShardMap::enter_own`].
    pub(crate) async fn enter_own(&self) -> Result<Vec<ShardGuard>, OpError> {
        self.wait_for(ShardMap::enter_own).await
    }

    /// Like [`Self::enter_own`]. Clients flush one frontend after the other, and would miss a shard that is
    /// on its way. So this waits for any such shard, and fails if one of this frontend's has left meanwhile.
    pub(super) async fn enter_for_flush(&self) -> Result<Vec<ShardGuard>, OpError> {
        let asked_at = Some(Instant::now());
        let (guards, shrank_at) = self.wait_for(|map| Some((map.enter_for_flush()?, map.shrank_at))).await?;
        if shrank_at > asked_at { Err(OpError::MOVING) } else { Ok(guards) }
    }

    pub async fn wait_for<T>(&self, look: impl Fn(&ShardMap) -> Option<T>) -> Result<T, OpError> {
        let (mut maps, mut found) = (self.map.subscribe(), None);
        let wait = maps.wait_for(|map| {
            found = look(map);
            found.is_some() || map.places.is_empty()
        });
        let _ = tokio::time::timeout(self.patience, wait).await;
        found.ok_or(OpError::MOVING)
    }
}

impl Coordinator {
    /// The partitions of a shard's handle.
    pub fn partitions(&self) -> Partitions {
        self.engine.numbering.names().partitions
    }

    /// Voids what depends on which shards this frontend has.
    pub fn shards_changed(&self) {
        self.snapshots().ticket().abort("a shard has moved");
        self.ahead().forget(std::time::Instant::now());
        self.hub().size_limit().flushed();
    }

    /// This frontend hears of no further write to these partitions.
    pub fn shard_left(&self, partitions: Partitions) {
        self.hub().watches().lose_sight_of(partitions);
        self.hub().tracking().invalidate_all();
        self.shards_changed();
    }
}
