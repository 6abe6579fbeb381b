//! Declares the frontend's settings. The binary reads them from flags, the environment and a file.

mod earlier;
mod kept;
mod location;
mod outbox;
pub mod parse;
mod shared;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use tercet_commands::EventClasses;
pub use tercet_common::memory::{Headroom, MemoryLimits, PoolSizes};
use tercet_common::{Database, WorkerId};
pub use tercet_maxmemory::eviction::{EvictionOrder, EvictionPolicy};
pub use tercet_settings::Secret;
use tercet_settings::address::{self, listen};
use tercet_settings::parse::*;
use tercet_settings::security::*;
use tercet_settings::units::{bytes, duration};
use tercet_settings::{Setting, settings};
use tercet_tls::Tls;
pub use tercet_tls::{CertifiedNames, NameField};

pub use self::kept::{KeptValues, LeftOut, OFF};
use self::kept::{archive_or_off, directory_or_off};
pub use self::location::{Location, is_mistaken_path};
pub use self::outbox::OutboxPlace;
use self::outbox::{outbox_place, user_name};
use self::parse::*;
pub use self::shared::SharedSetting;
use self::shared::{
    as_location, as_numbers, as_seconds, as_text, as_yes_no, if_set, never, presence, unordered,
};

settings! {
    /// Everything that a frontend needs to know when it starts. [`settings!`] explains the attributes, and the module
    /// `shared` says which settings the frontends must compare.
    #[derive(Clone, Debug)]
    pub struct Config {
        /// The workers of the first ring, 3 to 256 of them, e.g. `w1,w2,w3` or `w1=128@a,w2=128@b,w3=256@c`
        #[setting("workers", "ID[=VNODES][@ZONE],…", parse = ring, compare = never)]
        /// The list counts only until the cluster is founded.
        pub workers: Vec<RingWorker> = Vec::new(),

        /// Let new workers share a PostgreSQL server, whose failure then takes several copies of a key at once
        #[setting("allow-shared-server", "YES|NO", default = "no", parse = yes_no, compare = as_yes_no)]
        pub allow_shared_server: bool,

        /// Where Redis clients connect
        #[setting("resp", "HOST:PORT", default = "127.0.0.1:6379", parse = listen, compare = never)]
        pub resp_listen: SocketAddr,

        /// A Unix socket at which Redis clients connect too, without TLS
        #[setting("unixsocket", "PATH", parse = socket_path, compare = never)]
        /// The path is absolute.
        pub unix_socket: Option<PathBuf> = None,

        /// The permissions of `unixsocket` in octal digits, e.g. `770`; 0 leaves them to the umask
        #[setting("unixsocketperm", "MODE", default = "0", parse = file_mode, compare = never)]
        pub unix_socket_mode: u32,

        /// Where Sentinel clients ask for the active frontend, if not at `resp`
        #[setting("sentinel", "HOST:PORT", parse = listen, compare = never)]
        /// This port answers only as a Redis Sentinel.
        pub sentinel_listen: Option<SocketAddr> = None,

        /// The master names that Sentinel lists
        #[setting("sentinel-names", "NAME,…", default = "tercet,mymaster", parse = names, compare = unordered)]
        pub sentinel_names: Vec<String>,

        /// Let clients without a password find the frontends at `sentinel`, and do nothing else
        #[setting("sentinel-open", "YES|NO", default = "no", parse = yes_no, compare = as_yes_no)]
        pub sentinel_open: bool,

        /// Where REST clients, metrics and health checks connect
        #[setting("rest", "HOST:PORT", default = "127.0.0.1:8080", parse = listen, compare = never)]
        pub rest_listen: SocketAddr,

        /// Where workers and other frontends connect (gRPC)
        #[setting("listen", "HOST:PORT", default = "127.0.0.1:7379", parse = listen, compare = never)]
        pub grpc_listen: SocketAddr,

        /// Where other frontends reach `listen`, if not at the address that workers reach
        #[setting("advertise", "HOST:PORT", parse = advertised, relative_to = grpc_listen, compare = never)]
        pub advertise: Option<String> = None,

        /// Where Sentinel and cluster clients reach `resp`, if not at the advertised host
        #[setting("resp-advertise", "HOST:PORT", parse = address::advertised, relative_to = resp_listen,
            compare = never)]
        pub resp_advertise: Option<String> = None,

        /// This frontend's name in the status, instead of its advertised address
        #[setting("frontend-name", "NAME", parse = name, compare = never)]
        pub name: Option<String> = None,

        /// The password that RESP clients send with AUTH or HELLO, and REST clients as a bearer token.
        #[read_by_binary(Setting::secret(
            "password",
            "The password that clients must send: with AUTH in Redis, and as `Authorization: Bearer` in REST"
        ))]
        pub password: Option<Secret> = None,

        /// Once, give the user `default` all permissions, and `password` as its password or else none
        #[setting("reset-default-user", "YES|NO", default = "no", parse = yes_no, compare = never)]
        /// It has its effect again only at a restart after a frontend has been active without it.
        pub reset_default_user: bool,

        /// Without a password, refuse other machines, and other Unix users except root
        #[setting("protected-mode", "YES|NO", default = "yes", parse = yes_no, compare = as_yes_no)]
        pub protected_mode: bool,

        /// Without a password, the DNS names that REST answers to, e.g. `kv.example.com,*.svc` or `*`
        #[setting("allowed-hosts", "NAME,…", parse = host_patterns, compare = unordered)]
        /// The names are in lower case, and a leading `*` matches any text.
        pub allowed_hosts: Vec<String> = Vec::new(),

        /// The cluster's name; workers refuse frontends that use a different one
        #[setting("cluster-id", "NAME", default = "tercet", parse = cluster_id, compare = never)]
        /// Frontends that disagree on it never get as far as comparing their settings.
        pub cluster_id: String,

        /// The secret that all parts of the cluster share. It must be set unless `grpc_listen` is a loopback address.
        #[read_by_binary(CLUSTER_SECRET)]
        pub cluster_secret: Option<Secret> = None,

        /// The certificates for RESP and REST, or `None` for plain connections.
        #[read_by_binary(TLS_CERT, TLS_KEY, TLS_CLIENT_CA, TLS_MODE)]
        pub tls: Option<Tls> = None,

        /// Log a client in as the user that this field of its certificate names; needs `tls-client-ca`
        #[setting("tls-auth-clients-user", "OFF|CN|URI", default = "off", parse = choice::<NameField>,
            compare = as_text)]
        pub certificate_user: NameField,

        /// The certificates for mutual TLS between frontends and workers, or `None` for plain connections.
        #[read_by_binary(CLUSTER_TLS_CERT, CLUSTER_TLS_KEY, CLUSTER_TLS_CA, CLUSTER_TLS_MODE)]
        pub cluster_tls: Option<Tls> = None,

        /// Maximum number of client connections
        #[setting("clients-max", "N", default = "10000", parse = count, compare = never)]
        pub clients_max: usize,

        /// Maximum commands in flight per connection
        #[setting("pipeline-max", "N", default = "1024", parse = count, compare = never)]
        pub pipeline_max: usize,

        /// Largest value, at most 512MiB
        #[setting("value-bytes-max", "SIZE", default = "64MiB", parse = value_bytes, compare = as_text)]
        pub value_bytes_max: usize,

        /// The number of databases that SELECT can choose from; at most 16384
        #[setting("databases", "N", default = "16", parse = databases, compare = as_text)]
        pub databases: u16,

        /// Size of the cache for reads; 0 turns it off [default: chosen from `memory-bytes`]
        #[setting("owner-cache-bytes", "SIZE", parse = bytes, compare = never)]
        /// The binary chooses the default from the memory. Tests and simulations get this constant.
        pub owner_cache_bytes: usize = 128 * 1024 * 1024,

        /// Maximum elements in a collection
        #[setting("collection-len-max", "N", default = "1000000000", parse = count, compare = as_text)]
        pub collection_len_max: usize,

        /// Largest collection
        #[setting("collection-bytes-max", "SIZE", default = "64GiB", parse = bytes, compare = as_text)]
        pub collection_bytes_max: usize,

        /// Memory for the collections and pages in use [default: chosen from `memory-bytes`]
        #[setting("collection-memory-bytes", "SIZE", parse = bytes, compare = never)]
        /// A single collection may exceed it. The binary chooses the default from the memory. Tests and simulations get
        /// this constant.
        pub collection_memory_bytes: usize = 512 * 1024 * 1024,

        /// Answer cached reads without asking a worker, under a lease this long, such as 100ms; relies on clocks. 0
        /// turns leases off
        #[setting("read-lease", "DURATION", default = "0", parse = duration, compare = never)]
        pub read_lease: Duration,

        /// Memory for search indexes [default: chosen from `memory-bytes`]
        #[setting("search-memory-bytes", "SIZE", parse = bytes, compare = earlier::as_index_limit)]
        /// [`Self::index_bytes_max`] gives the limit that applies.
        pub search_memory_bytes: Option<usize> = None,

        /// Delay before a read also asks the third replica
        #[setting("hedge-after", "DURATION", default = "50ms", parse = timeout, compare = never)]
        pub hedge_after: Duration,

        /// Deadline of a call to a replica, plus one second per 16 MiB
        #[setting("replica-timeout", "DURATION", default = "500ms", parse = timeout, compare = never)]
        pub replica_timeout: Duration,

        /// Deadline of a client's command
        #[setting("request-timeout", "DURATION", default = "2500ms", parse = timeout, compare = never)]
        /// It applies once the command's replicas have failed, and to a write while their disks are stalled.
        pub request_timeout: Duration,

        /// Deadline of a command while the workers are merely slow. If it is set, writes also wait this long for stalled
        /// disks. If only `request-timeout` is set, that applies instead
        #[setting("slow-timeout", "DURATION", default = "30s", parse = timeout, compare = never)]
        /// It is never below `request_timeout`.
        pub slow_timeout: Duration,

        /// Whether writes wait for stalled disks until `slow_timeout`, because the user has set that.
        pub waits_out_stalls: bool = false,

        /// Maximum commands in flight; further ones wait
        #[setting("operations-max", "N", default = "100000", parse = count, compare = never)]
        pub operations_max: usize,

        /// Maximum bytes of commands in flight; further ones wait [default: chosen from
        /// `memory-bytes`]
        #[setting("operation-bytes-max", "SIZE", parse = size, compare = never)]
        /// The limit is for both gateways together.
        pub operation_bytes_max: usize = 1024 * 1024 * 1024,

        /// Silence after which a worker counts as dead
        #[setting("heartbeat-timeout", "DURATION", default = "6s", parse = timeout, compare = as_seconds)]
        pub heartbeat_timeout: Duration,

        /// Time within which every stored byte is read, checked and repaired; 0 turns that off
        #[setting("scrub-interval", "DURATION", default = "7d", parse = duration, compare = as_seconds)]
        /// With zero, a partition is still scrubbed after damage, or when that is ordered.
        pub scrub_interval: Duration,

        /// Share of commands to trace, from 0 to 1 [default: 0.01 with `otlp-endpoint`, else off]
        #[setting("trace-sample", "SHARE", parse = share, compare = never)]
        /// With `None`, `traceparent` headers are ignored too.
        pub trace_sample: Option<f64> = None,

        /// How often to look for expired keys
        #[setting("sweep-interval", "DURATION", default = "1s", parse = timeout, compare = never)]
        pub sweep_interval: Duration,

        /// The keyspace events to publish, in Redis's letters, e.g. `Ex`
        #[setting("notify-keyspace-events", "CLASSES", parse = event_classes, compare = as_text)]
        /// CONFIG SET overrides this value.
        pub keyspace_events: EventClasses = EventClasses::default(),

        /// Which subcommands of DEBUG clients may use
        #[setting("debug-commands", "NONE|SLEEP|ALL", default = "sleep", parse = choice::<DebugCommands>,
            compare = as_text)]
        pub debug_commands: DebugCommands,

        /// Limit on the size of the stored data; 0 means no limit
        #[setting("maxmemory", "SIZE", default = "0", parse = bytes, compare = as_text)]
        /// CONFIG SET overrides this value.
        pub dataset_bytes_max: usize,

        /// Which keys are evicted at `maxmemory`, in Redis's words, e.g. `allkeys-lru`
        #[setting("maxmemory-policy", "POLICY", default = "noeviction", parse = EvictionPolicy::from_str,
            compare = as_text)]
        /// CONFIG SET overrides this value.
        pub eviction_policy: EvictionPolicy,
        /// The databases that are caches, e.g. `1,2`. Their keys are only in memory, and may vanish at any time
        #[setting("cache-databases", "N,…", parse = database_numbers, compare = as_numbers)]
        /// The numbers are in ascending order. A cluster does not keep this setting, so leaving it out makes them durable.
        pub cache_databases: Vec<Database> = Vec::new(),
        /// Memory for the keys of all `cache-databases` [default: chosen from `memory-bytes`]
        #[setting("cache-maxmemory", "SIZE", parse = size, compare = never)]
        pub cache_bytes_max: usize = 128 * 1024 * 1024,
        /// Which keys are evicted at `cache-maxmemory`, in Redis's words
        #[setting("cache-maxmemory-policy", "POLICY", default = "allkeys-lru", parse = EvictionPolicy::from_str,
            compare = as_text)]
        pub cache_policy: EvictionPolicy,

        /// Where SAVE and BGSAVE write `dump.rdb`
        #[setting("snapshot-dir", "DIR|off", parse = directory_or_off, compare = presence)]
        /// Without a directory, they fail.
        pub snapshot_dir: Option<PathBuf> = None,

        /// The continuous archive: a directory, or `s3://BUCKET/PREFIX`
        #[setting("archive", "URL|off", parse = archive_or_off, compare = as_location)]
        pub archive: Option<Location> = None,

        /// Once, take over the archive, outbox, `snapshot-dir` and identity of the store that this one replaces.
        /// That locks the original out, so never give it to a copy for tests
        #[setting("replace-original", "CODE", parse = replacement_code, compare = never)]
        /// The store names the code. It is valid for that store alone, and only once.
        pub replace_original: Option<u64> = None,

        /// How far back the archive can restore
        #[setting("archive-retention", "DURATION", default = "7d", parse = retention, compare = as_seconds)]
        pub archive_retention: Duration,

        /// How many bytes of changes the workers keep for the archive or a second site
        #[setting("archive-backlog-bytes", "SIZE", default = "1GiB", parse = size, compare = as_text)]
        pub archive_backlog_bytes: usize,

        /// How far a Redis follower may fall behind before it needs a new snapshot [default: chosen from
        /// `memory-bytes`]
        #[setting("follower-backlog-bytes", "SIZE", parse = size, compare = never)]
        /// This much of the replication stream is kept for each kind of follower.
        pub follower_backlog_bytes: usize = 256 * 1024 * 1024,

        /// Send JSON documents to Redis and Valkey followers, which then need a JSON module
        #[setting("follower-json", "YES|NO", default = "no", parse = yes_no, compare = as_yes_no)]
        /// A follower's handshake does not say whether it has such a module.
        pub follower_json: bool,

        /// Send the expiry of hash fields also to followers that are not recognised as Redis 8
        #[setting("follower-field-expiry", "YES|NO", default = "no", parse = yes_no, compare = as_yes_no)]
        pub follower_field_expiry: bool,
        /// Send the expiry of set members, and the marks of BLESS, to followers, which must all run Redis 8.12 or later
        #[setting("follower-member-expiry", "YES|NO", default = "no", parse = yes_no, compare = as_yes_no)]
        pub follower_member_expiry: bool,

        /// Run the commands that SQL transactions send: `yes` for the database of `tercet serve`, or a database's URL
        #[setting("outbox", "NO|YES|URL", default = "no", parse = outbox_place, compare = presence)]
        /// The binary connects to that database, and hands it to the frontend.
        pub outbox: Option<OutboxPlace>,

        /// The user with whose permissions the commands of `outbox` run
        #[setting("outbox-user", "NAME", default = "default", parse = user_name, compare = as_text)]
        pub outbox_user: String,

        /// The Redis version that INFO and HELLO announce
        #[setting("redis-version", "X.Y.Z", default = "7.2.4", parse = redis_version, compare = as_text)]
        /// No command depends on it.
        pub redis_version: String,

        /// Answer clients as a Redis Cluster while there is one shard [default: no, until there have been several]
        #[setting("cluster-enabled", "YES|NO", parse = yes_no, compare = if_set(as_yes_no))]
        /// A cluster that has had several shards goes on answering so, because its clients are cluster clients.
        pub cluster_enabled: Option<bool> = None,

        /// The role that standbys report; only replicas are listed to clients [default: replica in cluster mode, else
        /// master]
        #[setting("standby-role", "MASTER|REPLICA", parse = choice::<ReportedRole>, compare = if_set(as_text))]
        pub standby_role: Option<ReportedRole> = None,

        /// The role that a second site or a demoted cluster reports, except in cluster mode
        #[setting("read-only-role", "MASTER|REPLICA", default = "master", parse = choice::<ReportedRole>,
            compare = as_text)]
        pub read_only_role: ReportedRole,

        /// The number of shards, which frontends serve side by side. The cluster reshards when this setting changes
        #[setting("shards", "N", parse = shard_count, compare = if_set(as_text))]
        pub shards: Option<u16> = None,

        /// The names of the settings that the user has given, as opposed to left out. See [`Self::completed`].
        pub stated: BTreeSet<&'static str> = BTreeSet::new(),

        /// Whether this frontend is part of `tercet serve`. Its ring then has one worker for good, and another frontend
        /// can only succeed it.
        pub has_one_database: bool = false,

        /// The form of a command line that acts on this cluster, if `tercet up` runs it. Advice is written in that form.
        pub command_template: Option<String> = None,

        /// Whether `snapshot_dir` lies in the data directory of `tercet up`, so that a copy of the store has its own.
        pub is_snapshot_dir_private: bool = false,

        /// The version that the status shows for this frontend. The binary appends its commit hash.
        pub version: &'static str = env!("CARGO_PKG_VERSION"),

        pub pools: PoolSizes = PoolSizes::default(),

        pub memory: MemoryLimits = MemoryLimits::default(),

        /// The most keys that a copy for a second site locks at once. It is no setting: only simulations change it.
        pub copy_page_keys_max: usize = 1_024,

        /// The number of other commands in flight from which a lone write is left to share a transaction. With fewer, it
        /// seldom finds company, and the detour costs more than it saves. It is no setting either.
        pub sharing_commands_min: usize = 8,
    }
}

impl Config {
    pub const RESP_PORT: u16 = 6379;
    pub const REST_PORT: u16 = 8080;
    pub const GRPC_PORT: u16 = 7379;
    /// The weight in the ring of a worker for which `workers` names none.
    pub const VIRTUAL_NODES: u32 = 128;
    /// The highest `value_bytes_max` that may be set, which is the size of the largest string in Redis.
    pub const VALUE_BYTES_CEILING: usize = VALUE_BYTES_CEILING;

    /// Creates the settings of a frontend for these workers, with the default for everything else. The defaults do not
    /// depend on the machine: the binary derives the limits on memory from `memory-bytes`.
    pub fn new(workers: Vec<RingWorker>) -> Self {
        Self { workers, ..Self::defaults() }
    }

    /// The length of the read leases that the frontend asks for, or zero. Caches need one even without `read-lease`.
    pub fn lease_length(&self) -> Duration {
        if self.read_lease.is_zero() && !self.cache_databases.is_empty() {
            CACHE_LEASE
        } else {
            self.read_lease
        }
    }

    /// The size of all search indexes, in bytes, above which writes that add to them are refused.
    pub fn index_bytes_max(&self) -> usize {
        self.search_memory_bytes.unwrap_or(self.memory.index_bytes)
    }

    /// The bytes by which the indexes may exceed [`Self::index_bytes_max`] before one is given up.
    pub fn index_margin_bytes(&self) -> usize {
        self.memory.index_margin_bytes.max(self.index_bytes_max() / 4)
    }
}

/// The length of the lease under which caches answer, unless `read-lease` is set. A takeover after a crash waits this long.
/// A shorter one would need more renewals, and would lapse if the workers or the database are far away.
const CACHE_LEASE: Duration = Duration::from_millis(500);

/// Completes the refusal of whatever needs a cluster, if [`Config::has_one_database`] is set.
pub const NEEDS_A_CLUSTER: &str =
    "needs separate workers and frontends, and `tercet serve` is one process on one database";

/// Which subcommands of DEBUG clients may use.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumString, strum::VariantNames,
)]
#[strum(serialize_all = "lowercase", ascii_case_insensitive)]
pub enum DebugCommands {
    None,
    /// Only SLEEP, which affects nobody but the caller.
    Sleep,
    All,
}

/// A role in Redis's replication, as ROLE, HELLO and INFO report it. It changes no other command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString, strum::VariantNames)]
#[strum(serialize_all = "lowercase", ascii_case_insensitive)]
pub enum ReportedRole {
    Master,
    Replica,
}

/// A worker of the ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingWorker {
    pub id: WorkerId,
    pub virtual_nodes: u32,
    /// The worker's failure zone, or an empty text if it has none.
    pub zone: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_constants_that_other_crates_use_agree_with_the_defaults() {
        let config = Config::new(Vec::new());
        assert_eq!(
            [config.resp_listen, config.rest_listen, config.grpc_listen].map(|address| address.port()),
            [Config::RESP_PORT, Config::REST_PORT, Config::GRPC_PORT]
        );
        assert_eq!(config.databases, tercet_common::Database::CLIENTS_DEFAULT);
    }
}
