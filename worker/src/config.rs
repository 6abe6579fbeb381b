//! Declares the worker's settings. The binary reads them from flags, the environment and a file.

mod schema_name;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tercet_common::WorkerId;
use tercet_settings::Secret;
use tercet_settings::address::{self, ListenError, listen};
use tercet_settings::parse::*;
use tercet_settings::security::*;
use tercet_settings::units::bytes;
use tercet_settings::{Setting, settings};
use tercet_tls::Tls;

pub use self::schema_name::SchemaName;

/// The most connections for commits, and for reads. More connections to one PostgreSQL make it slower, not faster.
const CONNECTIONS_MAX: usize = 64;

settings! {
    /// Everything that a worker needs to know when it starts. [`settings!`] explains the attributes.
    #[derive(Clone, Debug)]
    pub struct Config {
        /// The worker's name in the ring, such as `w1`
        #[setting("id", "NAME", parse = worker_id)]
        pub id: WorkerId = WorkerId::new("unnamed").expect("this name is valid"),

        /// The worker's own database: `host=/run/postgresql user=tercet dbname=tercet` or a postgresql:// URL. To verify
        /// the server, add `sslmode=verify-full sslrootcert=FILE`
        #[setting("postgres", "CONNECTION", parse = connection_string)]
        pub postgres: String = String::new(),

        /// A password that overrides the one in `postgres`, so that it can come from a secret file.
        #[read_by_binary(Setting::secret("postgres-password", "Overrides the password in `postgres`"))]
        pub postgres_password: Option<String> = None,

        /// The file that `postgres_password` came from. It is read again for each new connection.
        pub postgres_password_file: Option<PathBuf> = None,

        /// The schema that holds the store, and nothing else. Stores in different schemas can share a database
        #[setting("schema", "NAME", default = "tercet", parse = str::parse::<SchemaName>)]
        pub schema: SchemaName,

        /// Where the worker sees its PostgreSQL's data directory or one above it, to watch the disk; not needed with a socket file
        #[setting("postgres-data", "DIRECTORY", parse = path)]
        /// With `None`, PostgreSQL is asked for the directory if it runs on this machine.
        pub postgres_data: Option<PathBuf> = None,

        /// Frontends to send heartbeats to
        #[setting("frontends", "HOST:PORT,…", default = "127.0.0.1:7379", parse = dial_addresses)]
        pub frontends: Vec<String>,

        /// Where frontends connect (gRPC); port 0 takes a free one
        #[setting("listen", "HOST:PORT", default = "127.0.0.1:7380", parse = listen)]
        pub grpc_listen: SocketAddr,

        /// The address that frontends dial, if not `listen`
        #[setting("advertise", "HOST:PORT", parse = advertised, relative_to = grpc_listen)]
        pub advertise: Option<String> = None,

        /// Where /metrics, /healthz and /readyz are served
        #[setting("metrics-listen", "HOST:PORT|off", default = "127.0.0.1:9380", parse = listen_or_off)]
        pub metrics_listen: Option<SocketAddr>,

        /// The cluster's name; frontends that use a different one are refused
        #[setting("cluster-id", "NAME", default = "tercet", parse = cluster_id)]
        pub cluster_id: String,

        /// The secret that all parts of the cluster share. It must be set unless `grpc_listen` is a loopback address.
        #[read_by_binary(CLUSTER_SECRET)]
        pub cluster_secret: Option<Secret> = None,

        /// The certificates for mutual TLS between frontends and workers, or `None` for plain connections.
        #[read_by_binary(CLUSTER_TLS_CERT, CLUSTER_TLS_KEY, CLUSTER_TLS_CA, CLUSTER_TLS_MODE)]
        pub cluster_tls: Option<Tls> = None,

        /// Connections to PostgreSQL for commits; with several, commits overlap
        #[setting("writers", "N", default = "2", parse = connections)]
        pub writers: usize,

        /// Connections to PostgreSQL for reads and scans
        #[setting("readers", "N", default = "4", parse = connections)]
        pub readers: usize,

        /// Size of the cache of stored keys; 0 turns it off [default: chosen from `memory-bytes`]
        #[setting("cache-bytes", "SIZE", parse = bytes)]
        /// The binary chooses the default from the memory. Tests and simulations get this constant.
        pub cache_bytes: usize = 256 * 1024 * 1024,

        /// Free space at which the data stops growing; at most a quarter of the disk
        #[setting("disk-reserve-bytes", "SIZE", default = "1GiB", parse = bytes)]
        pub disk_reserve_bytes: usize,

        /// Index the keys' names, which makes scans by prefix faster and the creation of keys slower
        #[setting("prefix-index", "YES|NO", default = "yes", parse = yes_no)]
        /// Only a large table gets the index, after the first scan for a prefix.
        pub prefix_index: bool,

        /// Maximum bytes waiting for a commit; more get BUSY [default: chosen from `memory-bytes`]
        #[setting("queue-bytes-max", "SIZE", parse = size)]
        /// Rows that are copied from other workers have a queue of the same size.
        pub queue_bytes_max: usize = 256 * 1024 * 1024,

        /// The size of the answers that wait for one slow stream, in bytes, above which its requests are not read. It
        /// is no setting: the binary chooses it from the memory.
        pub reply_bytes_max: usize = 64 * 1024 * 1024,

        /// Maximum requests waiting for a commit; more get BUSY
        #[setting("queue-len-max", "N", default = "65536", parse = count)]
        pub queue_len_max: usize,

        /// Deadline of an SQL statement or commit
        #[setting("statement-timeout", "DURATION", default = "30s", parse = timeout)]
        /// It is given to PostgreSQL as `statement_timeout`.
        pub statement_timeout: Duration,

        /// Deadline for connecting to PostgreSQL
        #[setting("connect-timeout", "DURATION", default = "3s", parse = timeout)]
        pub connect_timeout: Duration,

        /// How often to test a commit and send a heartbeat
        #[setting("heartbeat-interval", "DURATION", default = "2s", parse = timeout)]
        pub heartbeat_interval: Duration,

        /// Largest value; never set it below that of the frontends
        #[setting("value-bytes-max", "SIZE", default = "512MiB", parse = value_bytes)]
        pub value_bytes_max: usize,

        /// The worker's weight in the ring
        #[setting("virtual-nodes", "N", default = "128", parse = virtual_nodes)]
        pub virtual_nodes: u32,

        /// Failure zone; copies are spread over zones
        #[setting("zone", "NAME", parse = name)]
        /// An empty text means that the worker has no zone.
        pub zone: String = String::new(),

        /// The version that the status shows for this worker. The binary appends its commit hash.
        pub version: &'static str = env!("CARGO_PKG_VERSION"),
    }
}

/// The default has no name and no database yet.
impl Default for Config {
    fn default() -> Self {
        Self::defaults()
    }
}

impl Config {
    /// The usual port of the Replica service, at which simulated workers listen.
    pub const GRPC_PORT: u16 = 7380;

    /// Creates the settings of worker `id` over the database at `postgres`, with the default for everything else.
    pub fn new(id: WorkerId, postgres: impl Into<String>) -> Self {
        Self { id, postgres: postgres.into(), ..Self::defaults() }
    }
}

fn worker_id(text: &str) -> Result<WorkerId, String> {
    WorkerId::new(text).map_err(|error| error.to_string())
}

fn connection_string(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("a connection string".to_owned()) } else { Ok(text.to_owned()) }
}

fn dial_addresses(text: &str) -> Result<Vec<String>, String> {
    list(text, address::dial)
}

fn listen_or_off(text: &str) -> Result<Option<SocketAddr>, ListenError> {
    (text != "off").then(|| listen(text)).transpose().map_err(|error| match error {
        ListenError::Malformed(expected) => ListenError::Malformed(format!("{expected}, or off")),
        unresolved @ ListenError::Unresolved { .. } => unresolved,
    })
}

fn connections(text: &str) -> Result<usize, String> {
    count(text)
        .and_then(|n| if n <= CONNECTIONS_MAX { Ok(n) } else { Err(format!("1 to {CONNECTIONS_MAX}")) })
}
