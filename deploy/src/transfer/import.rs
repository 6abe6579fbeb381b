//! `tercet import`: copies data from Redis or Valkey.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::ensure;
use tercet_tls::{Files, Identity, Tls};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::loader::{Loaded, Loader};
use super::rdb_reader::Reader;
use super::{bytes_bar, live};
use crate::client::{Client, ClusterAt, Server};

/// Copy keys and functions from a running Redis or Valkey, or from an RDB file
///
/// Keys keep their database and expiry, and replace keys of the same name. To see what changes
/// during the copy, keyspace notifications are turned on at the source until the import ends.
#[derive(clap::Args, Debug)]
pub(crate) struct ImportArgs {
    /// FILE.rdb, or redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]; rediss:// for TLS
    #[arg(env = "TERCET_IMPORT_SOURCE", hide_env_values = true)]
    source: String,
    /// Keep copying changes until Ctrl-C
    #[arg(long)]
    follow: bool,
    /// Copy the source's users too, except `default`
    #[arg(long)]
    users: bool,
    /// The authority that signed the source's certificate [default: the system's]
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// A client certificate for the source
    #[arg(long, value_name = "FILE", requires = "source_key")]
    source_cert: Option<PathBuf>,
    /// The private key of that certificate
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterAt,
}

pub(crate) fn run(args: ImportArgs) -> anyhow::Result<ExitCode> {
    let mut cluster = args.cluster.connect()?;
    if !args.source.contains("://") {
        ensure!(!args.follow && !args.users, "--follow and --users need a running server, not a file");
        return from_file(&mut cluster, Path::new(&args.source)).map(Loaded::report);
    }
    let identity = args.source_cert.zip(args.source_key).map(|(cert, key)| Identity { cert, key });
    let files = Files { identity, ca: args.source_ca };
    let tls = (files != Files::default()).then(|| Tls::load(files)).transpose()?;
    let server = Server::parse(&args.source, tls)?;
    let options = live::Options {
        database: server.database,
        follow: args.follow,
        users: args.users,
        stop: on_signal()?,
    };
    live::import(&mut Client::connect(server)?, &mut cluster, &options).map(Loaded::report)
}

pub(super) fn from_file(cluster: &mut Client, path: &Path) -> anyhow::Result<Loaded> {
    let mut reader = Reader::open(path)?;
    let (mut loader, bar) = (Loader::new(cluster), bytes_bar(reader.len));
    while let Some(entry) = reader.entry()? {
        loader.entry(entry)?;
        bar.set_position(reader.position);
    }
    loader.finish()
}

/// The first SIGINT or SIGTERM cancels the token; the second ends the process.
fn on_signal() -> anyhow::Result<CancellationToken> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (mut interrupt, mut terminate) = {
        let _entered = runtime.enter();
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?)
    };
    let token = CancellationToken::new();
    let stop = token.clone();
    std::thread::spawn(move || {
        for _ in 0..2 {
            runtime.block_on(async {
                tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            });
            stop.cancel();
        }
        std::process::exit(crate::FAILED.into());
    });
    Ok(token)
}
