//! The frontend's validated settings. The binary reads them from flags, environment and file.

mod location;
mod shared;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tercet_commands::EventClasses;
pub use tercet_common::Secret;
pub use tercet_common::eviction::{EvictionOrder, EvictionPolicy};
pub use tercet_common::pools::PoolSizes;
use tercet_common::{Database, WorkerId};
use tercet_tls::Tls;

pub use self::location::{Location, is_mistaken_path};
pub use self::shared::SharedSetting;

/// Everything a frontend needs to know at start. Every bound has a documented default in
/// [`Config::new`].
#[derive(Clone, Debug)]
pub struct Config {
    /// Shown in the status. The binary adds its commit.
    pub version: &'static str,
    /// Workers keep it and refuse a frontend that names another.
    pub cluster_id: String,
    /// Shared by all parts of a cluster; demanded on listeners that are not loopback.
    pub cluster_secret: Option<Secret>,
    /// Mutual TLS with the other parts of the cluster.
    pub cluster_tls: Option<Tls>,
    /// TLS for RESP and REST.
    pub tls: Option<Tls>,
    /// The workers of the first ring configuration, with virtual nodes and failure zone.
    pub workers: Vec<RingWorker>,
    pub resp_listen: SocketAddr,
    /// A port that answers only as a Redis Sentinel. Without it, `resp_listen` does that too.
    pub sentinel_listen: Option<SocketAddr>,
    /// The names under which SENTINEL MASTERS lists the active frontend.
    pub sentinel_names: Vec<String>,
    /// Whether `sentinel_listen` tells clients that have not logged in where the frontends are.
    pub sentinel_open: bool,
    pub rest_listen: SocketAddr,
    /// Where workers send heartbeats.
    pub grpc_listen: SocketAddr,
    /// Where other frontends reach `grpc_listen`. By default, the address that workers reach.
    pub advertise: Option<String>,
    /// The address that SENTINEL and CLUSTER give clients for this frontend.
    pub resp_advertise: Option<String>,
    /// Tells the frontends apart in the status. By default, the advertised address.
    pub name: Option<String>,
    /// Demanded from RESP clients (AUTH, HELLO AUTH) and REST clients (Bearer).
    pub password: Option<Secret>,
    /// Without a password, refuses clients where others than this machine could reach the listener.
    pub protected_mode: bool,
    /// More names that REST answers to without a password, in lower case. A leading `*` matches
    /// any text.
    pub allowed_hosts: Vec<String>,
    pub clients_max: usize,
    /// Commands of one connection that may be in flight at once.
    pub pipeline_max: usize,
    pub value_bytes_max: usize,
    /// How many numbered databases clients have.
    pub databases: u16,
    /// The size of the owner cache; 0 turns it off.
    pub owner_cache_bytes: usize,
    /// The most elements of a collection, and their bytes.
    pub collection_len_max: usize,
    pub collection_bytes_max: usize,
    /// Memory for decoded collections. A single collection may exceed it.
    pub collection_memory_bytes: usize,
    /// The length of read leases. Zero: none are used.
    pub read_lease: Duration,
    /// Memory for search indexes.
    pub search_memory_bytes: usize,
    /// A read asks the third replica after this long without two answers.
    pub hedge_after: Duration,
    /// A call to a replica ends after this long, plus a second per 16 MiB of it.
    pub replica_timeout: Duration,
    /// The deadline of a client's command whose replicas have failed.
    pub request_timeout: Duration,
    /// Its deadline while they are merely slow. Not below `request_timeout`.
    pub slow_timeout: Duration,
    /// Commands and transactions that may be in flight; above it they wait.
    pub operations_max: usize,
    /// Bytes of commands and replies in flight in both gateways together; above it they wait.
    pub operation_bytes_max: usize,
    /// A worker without heartbeats for this long counts as dead.
    pub heartbeat_timeout: Duration,
    /// How often the sweeper looks for expired keys.
    pub sweep_interval: Duration,
    /// Every partition is scrubbed once within this time. Zero: only for damage, or when ordered.
    pub scrub_interval: Duration,
    /// The share of commands to trace, from 0 to 1. `None` also ignores `traceparent` headers.
    pub trace_sample: Option<f64>,
    /// `notify-keyspace-events`, until CONFIG SET changes it.
    pub keyspace_events: EventClasses,
    pub debug_commands: DebugCommands,
    /// `maxmemory` and its policy, until CONFIG SET changes them. 0: no limit.
    pub dataset_bytes_max: usize,
    pub eviction_policy: EvictionPolicy,
    /// Where SAVE and BGSAVE write. Without it they write nothing.
    pub snapshot_dir: Option<PathBuf>,
    pub archive: Option<Location>,
    pub archive_retention: Duration,
    /// Changes that may wait on the workers for the archive.
    pub archive_backlog_bytes: usize,
    /// How much of the replication stream is kept for each kind of follower.
    pub follower_backlog_bytes: usize,
    /// Whether followers of the Redis kind can load JSON documents, which their handshake does not say.
    pub follower_json: bool,
    /// The same for hash fields that expire, for followers that are not recognised as Redis 8.
    pub follower_field_expiry: bool,
    /// The Redis release that INFO and HELLO name. No command depends on it.
    pub redis_version: String,
    /// Whether a cluster of one shard answers as a Redis Cluster. If this is not set, it does so once it has had
    /// several shards, because its clients are then cluster clients.
    pub cluster_enabled: Option<bool>,
    /// The role that a standby reports to its clients. If this is not set, a standby is a replica only in cluster mode.
    pub standby_role: Option<ReportedRole>,
    /// The role that the frontends of a second site or of a demoted cluster report to their clients.
    pub read_only_role: ReportedRole,
    /// The number of shards. It is acted on when it changes.
    pub shards: Option<u16>,
    pub pools: PoolSizes,
    /// The most keys that a copy for a second site locks at once. It is no setting: only simulations change it.
    pub copy_page_keys_max: usize,
}

/// Which subcommands of DEBUG clients may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DebugCommands {
    None,
    /// Only SLEEP, which affects nobody but the caller.
    Sleep,
    All,
}

impl std::str::FromStr for DebugCommands {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match &*text.to_ascii_lowercase() {
            "none" => Ok(Self::None),
            "sleep" => Ok(Self::Sleep),
            "all" => Ok(Self::All),
            _ => Err("expected `none`, `sleep` or `all`".to_owned()),
        }
    }
}

/// A role in Redis's replication, as ROLE, HELLO and INFO report it. It changes no other command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedRole {
    Master,
    Replica,
}

impl std::str::FromStr for ReportedRole {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match &*text.to_ascii_lowercase() {
            "master" => Ok(Self::Master),
            "replica" => Ok(Self::Replica),
            _ => Err("expected `master` or `replica`".to_owned()),
        }
    }
}

/// A worker of the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingWorker {
    pub id: WorkerId,
    pub virtual_nodes: u32,
    /// Empty: none.
    pub zone: String,
}

impl Config {
    pub const RESP_PORT: u16 = 6379;
    pub const REST_PORT: u16 = 8080;
    pub const GRPC_PORT: u16 = 7379;
    pub const VIRTUAL_NODES: u32 = 128;
    /// Redis's own ceiling for `value_bytes_max`.
    pub const VALUE_BYTES_CEILING: usize = 512 * 1024 * 1024;

    /// The documented defaults. They do not depend on the machine: the binary sizes the caches from its memory.
    pub fn new(workers: Vec<RingWorker>) -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION"),
            cluster_id: "tercet".to_owned(),
            cluster_secret: None,
            cluster_tls: None,
            tls: None,
            workers,
            resp_listen: SocketAddr::from(([127, 0, 0, 1], Self::RESP_PORT)),
            sentinel_listen: None,
            sentinel_names: vec!["tercet".to_owned(), "mymaster".to_owned()],
            sentinel_open: false,
            rest_listen: SocketAddr::from(([127, 0, 0, 1], Self::REST_PORT)),
            grpc_listen: SocketAddr::from(([127, 0, 0, 1], Self::GRPC_PORT)),
            advertise: None,
            resp_advertise: None,
            name: None,
            password: None,
            protected_mode: true,
            allowed_hosts: Vec::new(),
            clients_max: 10_000,
            pipeline_max: 1_024,
            value_bytes_max: 64 * 1024 * 1024,
            databases: Database::CLIENTS_DEFAULT,
            owner_cache_bytes: 128 * 1024 * 1024,
            collection_len_max: 1_000_000_000,
            collection_bytes_max: 64 * 1024 * 1024 * 1024,
            collection_memory_bytes: 512 * 1024 * 1024,
            read_lease: Duration::ZERO,
            search_memory_bytes: 1024 * 1024 * 1024,
            hedge_after: Duration::from_millis(50),
            replica_timeout: Duration::from_millis(500),
            request_timeout: Duration::from_millis(2_500),
            slow_timeout: Duration::from_secs(30),
            operations_max: 100_000,
            operation_bytes_max: 1024 * 1024 * 1024,
            heartbeat_timeout: Duration::from_secs(6),
            sweep_interval: Duration::from_secs(1),
            scrub_interval: Duration::from_secs(7 * 24 * 3_600),
            trace_sample: None,
            keyspace_events: EventClasses::default(),
            debug_commands: DebugCommands::Sleep,
            dataset_bytes_max: 0,
            eviction_policy: EvictionPolicy::NoEviction,
            snapshot_dir: None,
            archive: None,
            archive_retention: Duration::from_secs(7 * 86_400),
            archive_backlog_bytes: 1024 * 1024 * 1024,
            follower_backlog_bytes: 256 * 1024 * 1024,
            follower_json: false,
            follower_field_expiry: false,
            redis_version: "7.2.4".to_owned(),
            cluster_enabled: None,
            standby_role: None,
            read_only_role: ReportedRole::Master,
            shards: None,
            pools: PoolSizes::default(),
            copy_page_keys_max: 1_024,
        }
    }
}
