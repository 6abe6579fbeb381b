//! The worker's validated settings. The binary reads them from flags, environment and file.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tercet_common::{Secret, WorkerId};
use tercet_tls::Tls;

/// Everything a worker needs to know at start. Defaults are in [`Config::new`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The version that the status shows for this worker. The binary appends its commit hash.
    pub version: &'static str,
    pub id: WorkerId,
    pub cluster_id: String,
    /// The secret that callers must present, if any. It must be set unless `grpc_listen` is a loopback address.
    pub cluster_secret: Option<Secret>,
    /// The certificates for mutual TLS with frontends, or `None` for plain connections.
    pub cluster_tls: Option<Tls>,
    /// Where the Replica service listens. Port 0 picks a free one.
    pub grpc_listen: SocketAddr,
    /// The address that frontends are told to dial, `host:port`. `None`: the address it listens on.
    pub advertise: Option<String>,
    /// The addresses of the frontends to send heartbeats to, each as `host:port`.
    pub frontends: Vec<String>,
    /// The address at which `/metrics`, `/healthz` and `/readyz` are served, or `None` to not serve them.
    pub metrics_listen: Option<SocketAddr>,
    /// libpq-style connection string or URL of the worker's own PostgreSQL.
    pub postgres: String,
    /// Overrides the password in `postgres`, so that it can come from a secret file.
    pub postgres_password: Option<String>,
    /// The file that `postgres_password` came from. It is read again for each new connection.
    pub postgres_password_file: Option<PathBuf>,
    /// Where this worker sees the directory that PostgreSQL keeps its data in, to watch its disk.
    /// `None`: PostgreSQL is asked, if it is on this machine.
    pub postgres_data: Option<PathBuf>,
    /// The number of database connections that run group commits. With several, one batch's fsync overlaps the next
    /// batch.
    pub writers: usize,
    /// The number of database connections for reads and scans.
    pub readers: usize,
    pub cache_bytes: usize,
    /// The most bytes of writes that may wait for a commit. `queue_len_max` limits their number. Above either limit the
    /// worker answers BUSY.
    pub queue_bytes_max: usize,
    pub queue_len_max: usize,
    /// PostgreSQL's `statement_timeout`, which also limits how long the worker waits for a commit.
    pub statement_timeout: Duration,
    pub connect_timeout: Duration,
    pub heartbeat_interval: Duration,
    /// The number of bytes to keep free on the database's disk, or a quarter of a small disk. The data stops growing
    /// when only this much is left.
    pub disk_reserve_bytes: usize,
    /// Whether a large table gets an index for listings by prefix.
    pub prefix_index: bool,
    pub value_bytes_max: usize,
    pub virtual_nodes: u32,
    pub zone: String,
}

impl Config {
    pub const GRPC_PORT: u16 = 7380;
    pub const METRICS_PORT: u16 = 9380;

    /// Creates the settings of worker `id` over the database at `postgres`, with the documented default for everything
    /// else.
    pub fn new(id: WorkerId, postgres: impl Into<String>) -> Self {
        Self {
            id,
            version: env!("CARGO_PKG_VERSION"),
            cluster_id: "tercet".to_owned(),
            cluster_secret: None,
            cluster_tls: None,
            grpc_listen: SocketAddr::from(([127, 0, 0, 1], Self::GRPC_PORT)),
            advertise: None,
            frontends: vec!["127.0.0.1:7379".to_owned()],
            metrics_listen: Some(SocketAddr::from(([127, 0, 0, 1], Self::METRICS_PORT))),
            postgres: postgres.into(),
            postgres_password: None,
            postgres_password_file: None,
            postgres_data: None,
            writers: 2,
            readers: 4,
            cache_bytes: 256 * 1024 * 1024,
            queue_bytes_max: 256 * 1024 * 1024,
            queue_len_max: 65_536,
            statement_timeout: Duration::from_secs(30),
            connect_timeout: Duration::from_secs(3),
            heartbeat_interval: Duration::from_secs(2),
            disk_reserve_bytes: 1 << 30,
            prefix_index: true,
            value_bytes_max: 64 * 1024 * 1024,
            virtual_nodes: 128,
            zone: String::new(),
        }
    }
}
