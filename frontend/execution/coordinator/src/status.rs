//! The cluster status for `tercet status`, `/readyz` and INFO.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use tercet_changes::IndexStatus;
use tercet_common::WorkerId;
use tercet_common::key::SLOTS;
use tercet_hub::Hub;
use tercet_monitoring::jobs::JobStatus;
pub use tercet_monitoring::status::{ArchiveStatus, Health, RefusedWorker};
use tercet_monitoring::symptom::Symptom;

pub use crate::cache::CacheStatus;
use crate::health::Condition;
use crate::replication::ReplicationStatus;

/// The state of the whole cluster as one frontend sees it: workers, partitions, frontends and health.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ClusterStatus {
    pub cluster_id: String,
    /// The cluster's random identity, in hexadecimal. `None` until it has formed and has got one.
    #[serde(default)]
    pub identity: Option<String>,
    /// Whether every partition has a quorum of reachable replicas, and no shard is stalled.
    pub ready: bool,
    /// The ring's configuration number; 0 before the cluster has formed.
    pub epoch: u64,
    /// This frontend's incarnation, in hexadecimal.
    pub incarnation: String,
    pub uptime_seconds: u64,
    /// Keys that this frontend has found expired and removed since it started.
    #[serde(default)]
    pub expired_keys: u64,
    /// The number of copies that every key has, reachable or not. It is 0 before the cluster has formed.
    pub replicas: usize,
    /// Whether this is `tercet serve`, which is meant to keep one copy in one database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub one_database: bool,
    /// The other processes of `tercet serve` that stand by for this one. The gateway fills it in.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<StandbyStatus>,
    /// The limit on the size of the data, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<SizeLimitStatus>,
    /// The state of the databases that are caches, if there are any. No other count or size includes their keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<CacheStatus>,
    pub workers: Vec<WorkerStatus>,
    #[serde(default)]
    pub refused_workers: Vec<RefusedWorker>,
    pub partitions: PartitionStatus,
    #[serde(default)]
    pub ring: RingStatus,
    #[serde(default)]
    pub healing: HealingStatus,
    #[serde(default)]
    pub next_failure: NextFailure,
    /// The workers of each PostgreSQL server that holds several copies of some key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_servers: Vec<Vec<WorkerId>>,
    /// The active frontends, then the standbys that are in touch with them. The gateway fills it in.
    #[serde(default)]
    pub frontends: Vec<FrontendStatus>,
    /// The size and the rate of operations of each shard that is served, once its keys have been counted.
    #[serde(default)]
    pub loads: Vec<ShardLoad>,
    #[serde(default)]
    pub damaged: DamagedKeys,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub indexes: Vec<IndexStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveStatus>,
    /// The state of replication to followers and from a source cluster. The gateway fills it in.
    #[serde(default)]
    pub replication: ReplicationStatus,
    /// Why a frontend that starts or takes over answers LOADING, one sentence each.
    #[serde(default)]
    pub start_obstacles: Vec<String>,
    /// The shards on which commands have waited for `slow-timeout` while none has succeeded, one sentence each.
    #[serde(default)]
    pub stalls: Vec<String>,
    /// The state of admission for reads and for writes. The gateway fills it in.
    #[serde(default)]
    pub pressure: Vec<Pressure>,
    /// The jobs of the active frontends and of the workers.
    #[serde(default)]
    pub jobs: Vec<JobStatus>,
    /// The symptoms that frontends and workers have reported about themselves. [`Self::judged`] turns them into
    /// conditions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub symptoms: Vec<Symptom>,
    /// The cluster's health conditions, the worst first. It is `None` before [`Self::judged`] is called.
    #[serde(default)]
    pub conditions: Option<Vec<Condition>>,
}

impl ClusterStatus {
    pub fn is_sharded(&self) -> bool {
        self.frontends.iter().any(|frontend| !frontend.shards.is_empty())
    }

    pub fn load_of(&self, shard: &ShardStatus) -> Option<&ShardLoad> {
        self.loads.iter().find(|load| shard.served && load.first_slot == shard.first_slot)
    }

    /// Returns each shard with its active frontend, in the order of slots. An unsharded cluster has one entry. The
    /// shards of a frontend that has failed are missing.
    pub fn shards(&self) -> Vec<(ShardStatus, &FrontendStatus)> {
        let only = [ShardStatus { first_slot: 0, last_slot: SLOTS - 1, served: true }];
        let mut all = Vec::new();
        for frontend in self.frontends.iter().filter(|frontend| frontend.active) {
            let shards = if frontend.shards.is_empty() { &only[..] } else { &frontend.shards };
            all.extend(shards.iter().map(|shard| (shard.clone(), frontend)));
        }
        all.sort_by_key(|(shard, _)| shard.first_slot);
        all
    }

    /// The number of shards, if every slot is served.
    pub fn served_shards(&self) -> Option<usize> {
        let shards = self.shards();
        let served = shards.iter().filter(|(shard, _)| shard.served);
        let slots: usize = served.map(|(shard, _)| (shard.first_slot..=shard.last_slot).len()).sum();
        (slots == usize::from(SLOTS)).then_some(shards.len())
    }

    /// The workers whose damage needs attention. The last report of one that is gone for good does not count.
    pub fn damaged_workers(&self) -> impl Iterator<Item = (&WorkerId, DamageStatus)> {
        let present =
            self.workers.iter().filter(|worker| worker.health != Health::Dead || worker.partitions > 0);
        present.filter_map(|worker| Some((&worker.id, worker.damage.filter(DamageStatus::needs_attention)?)))
    }

    pub fn versions(&self) -> Versions<'_> {
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        let running = self.workers.iter().filter(|worker| worker.health != Health::Dead);
        let frontends = self.frontends.iter().map(|frontend| (&frontend.version, &*frontend.name));
        for (version, name) in frontends.chain(running.map(|worker| (&worker.version, worker.id.as_str()))) {
            if let Some(version) = version {
                parts.entry(version.as_str()).or_default().push(name);
            }
        }
        Versions(parts)
    }
}

/// The names of the running frontends and workers, by version.
pub struct Versions<'a>(BTreeMap<&'a str, Vec<&'a str>>);

impl Versions<'_> {
    pub fn are_mixed(&self) -> bool {
        self.0.len() > 1
    }
}

impl std::fmt::Display for Versions<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if !self.are_mixed() {
            return f.write_str(self.0.keys().next().unwrap_or(&"unknown"));
        }
        let each = self.0.iter().map(|(version, parts)| format!("{version} on {}", parts.join(", ")));
        write!(f, "MIXED: {}", each.collect::<Vec<_>>().join("; "))
    }
}

/// A process of `tercet serve` that is in touch with the serving one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StandbyStatus {
    /// The address from which it reaches the serving process.
    pub host: IpAddr,
    /// Whether it can use the database, and so could take over.
    pub ready: bool,
}

/// The limit on the size of the data that is in effect. Sizes are in bytes, as `maxmemory` counts them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SizeLimitStatus {
    pub bytes: u64,
    pub bytes_max: u64,
    /// The setting from which `bytes_max` follows: `maxmemory` or `database-bytes-max`.
    pub set_by: String,
    /// The setting `maxmemory-policy`.
    pub policy: String,
}

impl SizeLimitStatus {
    pub fn of(hub: &Hub) -> Option<Self> {
        let settings = hub.size_limit().settings();
        Some(Self {
            bytes: hub.limited_bytes()?,
            bytes_max: settings.effective_max().cast_unsigned(),
            set_by: if settings.is_set_by_database() { "database-bytes-max" } else { "maxmemory" }.to_owned(),
            policy: settings.policy.to_string(),
        })
    }
}

/// The state of admission control for one kind of work: its limit, and the clients that wait.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pressure {
    /// The kind of work: `reads` or `writes`.
    pub work: String,
    pub limit_bytes: usize,
    pub waiting_clients: usize,
    /// How long the most recently admitted client waited for its turn, in milliseconds. It is 0 while no client
    /// waits.
    pub wait_ms: u64,
    /// The resource that makes clients wait, or `None` while no client waits.
    pub limited_by: Option<Resource>,
}

impl std::fmt::Display for Pressure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { work, limit_bytes, waiting_clients, wait_ms, limited_by } = self;
        write!(f, "{work}: limit {} KiB, ", limit_bytes / 1024)?;
        match limited_by.map(<&str>::from) {
            Some(resource) => write!(f, "set by the {resource}; {waiting_clients} waiting, for {wait_ms} ms"),
            None => f.write_str("nobody waits"),
        }
    }
}

/// The resource that sets the admission limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Resource {
    /// The frontend's processor is the bottleneck.
    Frontend,
    /// The workers' processors, disks or network are the bottleneck.
    Workers,
    /// Checkpoints are the bottleneck: the transaction log grows faster than its keys are put.
    Checkpoints,
}

impl Resource {
    pub const ALL: [Self; 3] = [Self::Frontend, Self::Workers, Self::Checkpoints];
}

/// The keys whose stored values are known to be unreadable.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct DamagedKeys {
    pub count: usize,
    /// The damaged keys, each formatted by [`describe_key`]. It is empty for a user who may not list keys.
    pub names: Vec<String>,
}

impl std::fmt::Display for DamagedKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        const NAMES_MAX: usize = 10;
        write!(f, "{} damaged {}", self.count, if self.count == 1 { "key" } else { "keys" })?;
        for (nth, name) in self.names.iter().take(NAMES_MAX).enumerate() {
            write!(f, "{} {name}", if nth == 0 { ':' } else { ',' })?;
        }
        f.write_str(if self.names.len() > NAMES_MAX { ", …" } else { "" })
    }
}

/// Names a key for people, quoted as redis-cli takes it. A very long one is cut.
pub fn describe_key(database: u64, key: &[u8]) -> String {
    const BYTES_MAX: usize = 512;
    let (shown, rest) = key.split_at(key.len().min(BYTES_MAX));
    format!("\"{}\"{} in database {database}", shown.escape_ascii(), if rest.is_empty() { "" } else { "…" })
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FrontendStatus {
    pub name: String,
    /// The address at which Redis clients reach the frontend.
    pub address: String,
    /// The address at which other frontends reach this one.
    #[serde(skip)]
    pub peer_address: String,
    /// The frontend's port for Sentinel clients, if it has a separate one. It is on the same host as `address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sentinel_port: Option<u16>,
    pub incarnation: String,
    pub active: bool,
    /// Whether the frontend is in touch with most workers, and is not stopping.
    pub ready: bool,
    /// How many seconds the frontend's clock is ahead of the workers' majority. It is 0 unless the skew is large.
    #[serde(default)]
    pub clock_skew_seconds: i64,
    /// The frontend's release. All releases that may run beside this one report it.
    pub version: Option<String>,
    /// The shards that the frontend holds. It is empty unless the cluster has several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<ShardStatus>,
}

/// Whether two addresses lead clients to the same frontend, judged by their spelling alone. Case is ignored, and
/// `localhost` equals `127.0.0.1`.
pub fn is_same_address(one: &str, other: &str) -> bool {
    let plain = |address: &str| address.to_ascii_lowercase().replace("localhost:", "127.0.0.1:");
    plain(one) == plain(other)
}

/// Returns a sentence that names two frontends which announce the same address, if there are any. Cluster clients
/// cannot tell those apart.
pub fn shared_address(frontends: &[FrontendStatus]) -> Option<String> {
    frontends.iter().find_map(|one| {
        let other =
            frontends.iter().find(|it| it.name != one.name && is_same_address(&it.address, &one.address))?;
        Some(format!("{} and {} both announce {}", one.name, other.name, one.address))
    })
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardStatus {
    pub first_slot: u16,
    pub last_slot: u16,
    /// Whether the frontend serves the shard, which is not so while the shard moves to or from it.
    pub served: bool,
}

impl std::fmt::Display for ShardStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&format!("{}-{}", self.first_slot, self.last_slot))
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ShardLoad {
    pub first_slot: u16,
    /// The number of live keys in the shard at the last count, a few seconds ago.
    pub keys: u64,
    pub bytes: u64,
    /// The shard's rate of transactions and operations on single keys.
    pub operations_per_second: u64,
}

/// The ring change that is under way, or the reason why a needed one waits.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct RingStatus {
    /// The ring change that is under way, if any.
    pub change: Option<ChangeStatus>,
    /// Why a needed change has not begun.
    pub waiting: Option<String>,
    /// Whether the reason in `waiting` is that some worker's disk has no room for the change.
    #[serde(default)]
    pub waits_for_room: bool,
    /// The losses of a worker or a zone for which the other disks have no room, one sentence each.
    #[serde(default)]
    pub unfit_losses: Vec<String>,
}

/// The progress of a ring change that is under way.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChangeStatus {
    /// A description of the change for operators, such as `w4 goes out`.
    pub what: String,
    /// The number of partition copies that the change needs. `copied` counts the finished ones.
    pub copies: usize,
    pub copied: usize,
    /// The number of partition copies that wait because some key has too few intact replicas.
    #[serde(default)]
    pub blocked: usize,
    /// The number of rows that the change's copies have sent so far.
    pub rows: u64,
    pub bytes: u64,
    pub since_seconds: u64,
}

impl ChangeStatus {
    /// Returns the reason why the ring change cannot finish, or `None` if nothing blocks it.
    pub fn obstacle(&self) -> Option<String> {
        (self.blocked > 0).then(|| {
            format!(
                "re-replication of {} waits, because too few replicas have an intact copy of some key",
                counted(self.blocked as u64, "partition", "partitions")
            )
        })
    }
}

/// Pending repairs and comparisons.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct HealingStatus {
    /// The number of keys that some worker has missed, and that wait to be sent to it.
    pub missed_keys: usize,
    /// The number of partitions that wait for a comparison of their replicas because of a fault.
    pub suspect_partitions: usize,
    /// The age of the least recent comparison among all partitions. It is `None` if some partition was not compared
    /// since this frontend or one of its replicas started.
    pub oldest_compare_seconds: Option<u64>,
}

/// The worst effect on the partitions that the death of one more worker, or of its PostgreSQL server, would have.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct NextFailure {
    /// The worker whose loss would cost most; `None` if any one can be lost.
    pub worker: Option<WorkerId>,
    /// All workers on that worker's PostgreSQL server, if the cost is that of losing them together.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sharers: Vec<WorkerId>,
    /// The number of partitions that have a quorum, and would lose it with that worker.
    pub partitions: usize,
    /// Partitions that would become [impaired](PartitionStatus::impaired).
    #[serde(default)]
    pub impaired: usize,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WorkerStatus {
    pub id: WorkerId,
    /// The address of the worker's Replica service, or `None` before it has registered.
    pub address: Option<String>,
    pub zone: String,
    pub health: Health,
    pub breaker: Breaker,
    /// The error that keeps the frontend from connecting to the worker, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link_error: Option<String>,
    /// An operator has drained the worker, and it holds nothing. The status omits it once it has stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_drained: bool,
    /// Milliseconds since the last heartbeat.
    pub heartbeat_age_ms: Option<u64>,
    /// The last heartbeat's Unix time in milliseconds (the original API shows it).
    pub last_heartbeat_ms: Option<i64>,
    /// Whether the worker's database takes commits, as reported in its last heartbeat.
    pub database_commits: Option<bool>,
    pub commit_micros: Option<u64>,
    pub write_backlog: Option<u64>,
    /// The free space on the disk of the worker's database. It is `None` without a heartbeat, or if the worker
    /// cannot see that disk.
    pub disk_free_bytes: Option<u64>,
    pub keys: Option<u64>,
    pub version: Option<String>,
    #[serde(default)]
    pub role: Role,
    /// The number of partitions that the worker replicates. `primary_partitions` counts those in which it is the
    /// first replica.
    pub partitions: usize,
    pub primary_partitions: usize,
    /// How many seconds the worker's clock is ahead of the workers' majority. It is 0 unless the skew is large.
    #[serde(default)]
    pub clock_skew_seconds: i64,
    /// The damage that the worker reports of its storage. It is `None` without a report.
    pub damage: Option<DamageStatus>,
}

impl WorkerStatus {
    /// Whether the worker has handed over all its partitions on an operator's order.
    pub fn is_drained(&self) -> bool {
        self.partitions == 0 && (self.was_drained || self.role == Role::Leaving)
    }
}

/// Damage to one worker's storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DamageStatus {
    /// The number of partitions with damaged copies or holes that are not repaired yet. `copies` counts the damaged
    /// copies in them.
    pub partitions: usize,
    pub copies: u64,
    /// The number of damaged copies that the worker has found since its start. `rebuilds` counts how often it has
    /// rebuilt its tables.
    pub found: u64,
    pub rebuilds: u64,
    /// The seconds since the worker last found a damaged copy or rebuilt its tables.
    pub last_found_seconds: Option<u64>,
    /// Whether the worker's database takes no commits, as while a rebuild runs or waits for space. The worker cannot
    /// tell then what is still damaged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_database_down: bool,
}

impl DamageStatus {
    pub fn is_unrepaired(&self) -> bool {
        self.partitions > 0
    }

    /// Whether the damage is unrepaired, or some was found within the last day.
    pub fn needs_attention(&self) -> bool {
        self.is_unrepaired() || self.last_found_seconds.is_some_and(|seconds| seconds < 24 * 3_600)
    }
}

impl std::fmt::Display for DamageStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.found > 0 {
            write!(f, "{} found, ", counted(self.found, "damaged copy", "damaged copies"))?;
        }
        if self.rebuilds > 0 {
            write!(f, "{} of damaged tables, ", counted(self.rebuilds, "rebuild", "rebuilds"))?;
        }
        match self.partitions as u64 {
            0 if self.is_database_down => f.write_str("repair unconfirmed until its database is back"),
            0 => f.write_str("all repaired"),
            count => write!(f, "{} still damaged", counted(count, "partition", "partitions")),
        }
    }
}

/// Names the server of several workers, as in `the PostgreSQL server of w1 and w2`.
pub(crate) fn server_of(workers: &[WorkerId]) -> String {
    format!("the PostgreSQL server of {}", Vec::from_iter(workers.iter().map(WorkerId::as_str)).join(" and "))
}

pub fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

/// A worker's role in the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The worker holds partitions and votes.
    #[default]
    Member,
    /// A member that may not vote yet: its data is not verified, or it lacks the configuration.
    Joining,
    /// The worker is being drained, or has been.
    Leaving,
    /// The worker is in no configuration, and waits for a ring change to add it.
    Spare,
    /// The worker has different data than the ring expects, or has lost some, and must not vote.
    Replaced,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Breaker {
    /// The circuit breaker lets requests through to the worker.
    Closed,
    /// The circuit breaker keeps requests from the worker, because it keeps failing.
    Open,
    /// The circuit breaker has let one probe through, to test whether the worker has recovered.
    HalfOpen,
    /// The frontend has no connection to the worker.
    Disconnected,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PartitionStatus {
    pub total: usize,
    /// The number of partitions that the active frontends have taken over.
    pub owned: usize,
    /// The number of partitions with fewer reachable replicas than they should have.
    pub under_replicated: usize,
    /// The number of under-replicated partitions whose replicas are all reachable, but too few.
    #[serde(default)]
    pub short_of_workers: usize,
    /// The number of partitions that are in a ring change.
    #[serde(default)]
    pub moving: usize,
    /// The number of partitions without a reachable quorum. Their keys cannot be read or written.
    pub unavailable: usize,
    /// The number of partitions whose quorum needs a worker that stores no writes.
    #[serde(default)]
    pub unwritable: usize,
    /// The number of partitions that lack a replica, and whose quorum needs one with damage. Some of their keys
    /// cannot be read.
    #[serde(default)]
    pub impaired: usize,
}

impl PartitionStatus {
    /// Returns the counts to show. With `has_one_database`, no replica is missing for lack of workers.
    #[must_use]
    pub fn shown(self, has_one_database: bool) -> Self {
        if !has_one_database {
            return self;
        }
        let under_replicated = self.under_replicated.saturating_sub(self.short_of_workers);
        Self { under_replicated, short_of_workers: 0, ..self }
    }

    /// Whether every replica that exists is reachable.
    pub fn are_all_replicas_reachable(&self) -> bool {
        self.under_replicated <= self.short_of_workers
    }
}
