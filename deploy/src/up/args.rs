//! The options of `tercet up`.

use std::net::SocketAddr;
use std::path::PathBuf;

use tercet_cli::address;
use tercet_cli::args::{PasswordArgs, PlaceArgs};

use super::tls::TlsArgs;

#[derive(clap::Args, Debug, Clone)]
pub(crate) struct UpArgs {
    /// Workers, each with a PostgreSQL of its own; at least three. A data directory keeps its
    /// number
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(3..=64))]
    pub(crate) workers: Option<u16>,
    /// Frontends, on consecutive ports. Those without a shard stand by
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=16))]
    pub(crate) frontends: u16,
    /// Divide the hash slots among the frontends, for cluster clients. A data directory keeps its number
    #[arg(long, value_name = "N", value_parser = crate::settings::shard_count)]
    pub(crate) shards: Option<u16>,
    #[command(flatten)]
    pub(crate) place: PlaceArgs,
    /// Keep the data in a temporary directory and remove it at the end
    #[arg(long, conflicts_with = "data_dir")]
    pub(crate) ephemeral: bool,
    /// Where Redis clients connect; port 0 takes a free one
    #[arg(long, value_name = "HOST:PORT", env = "TERCET_RESP")]
    #[arg(default_value = "127.0.0.1:6379", value_parser = address::listen)]
    pub(crate) resp: SocketAddr,
    /// Where REST clients, metrics and health checks connect; port 0 takes a free one
    #[arg(long, value_name = "HOST:PORT", env = "TERCET_REST")]
    #[arg(default_value = "127.0.0.1:8080", value_parser = address::listen)]
    pub(crate) rest: SocketAddr,
    /// Keep a continuous archive in this directory, or at s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL", env = "TERCET_ARCHIVE", hide_env_values = true)]
    pub(crate) archive: Option<String>,

    #[command(flatten)]
    pub(crate) password: PasswordArgs,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// Directory with PostgreSQL's programs (initdb, postgres), instead of looking for it
    #[arg(long, value_name = "DIR", env = "TERCET_POSTGRES_BIN")]
    pub(crate) postgres_bin: Option<PathBuf>,
    /// First move the data to the newest PostgreSQL on this machine, or to that of --postgres-bin
    #[arg(long)]
    pub(crate) upgrade_postgres: bool,
    /// Directory with the programs of the PostgreSQL to upgrade from, instead of looking for it
    #[arg(long, value_name = "DIR", requires = "upgrade_postgres")]
    pub(crate) old_postgres_bin: Option<PathBuf>,
}
