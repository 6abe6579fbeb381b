//! `tercet import`: copies data from Redis or Valkey.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use redis::cmd;
use tercet_cli::address;
use tercet_cli::exit::Unreached;
use tercet_common::UnixMillis;
use tercet_formats::{Dataset, Entry, Part};
use tercet_tls::{Files, Identity, Tls};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::dry_run::{Plan, plan};
use super::live::{self, Source};
use super::loader::{Loaded, Loader};
use super::verify::{Compared, verify};
use super::{VALUE_BYTES_MAX, bytes_bar, follow, key_name};
use crate::client::{Client, ClusterAt, Server};

/// The earliest plausible expiry time, in January 1970. A smaller number is more likely a time to live, or a sign for
/// "never".
const EXPIRY_MIN: UnixMillis = UnixMillis(1_000_000_000);
const NO_INDEXES: &str = "the source has search indexes, which are not copied; create them with FT.CREATE";

/// Copy keys and functions from a running Redis or Valkey, or from its files
///
/// Keys keep their database and expiry, and replace keys of the same name. Given one node of a
/// Redis Cluster, all of it is copied. To see what changes during the copy, keyspace notifications
/// are turned on at the source until the import ends; --follow uses replication instead if the
/// source allows it. From another Tercet, --follow makes an empty or demoted cluster a second site,
/// which takes no writes until `tercet promote`.
#[derive(clap::Args, Debug)]
pub struct ImportArgs {
    /// redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE] (rediss:// for TLS); an RDB, AOF or JSON lines
    /// file, which may be gzipped; an appendonlydir; or - for standard input
    #[arg(env = "TERCET_IMPORT_SOURCE", hide_env_values = true)]
    source: String,
    /// Keep copying changes until Ctrl-C
    #[arg(long)]
    follow: bool,
    /// Copy nothing, but compare the source with the cluster; with --follow, do so after the copy
    #[arg(long)]
    verify: bool,
    /// Copy nothing, but list the keys that would not fit and the source's commands that Tercet lacks
    #[arg(long, conflicts_with_all = ["follow", "verify"])]
    dry_run: bool,
    /// Copy the source's users too, except `default`
    #[arg(long)]
    users: bool,
    /// Copy only the named node of a Redis Cluster
    #[arg(long)]
    one_node: bool,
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

pub fn run(args: ImportArgs) -> anyhow::Result<ExitCode> {
    refuse_bare_address(&args.source)?;
    let target = args.cluster.server().context(Unreached)?;
    if let Some((source, mut cluster)) = args.second_site(&target) {
        follow_as_site(source, &mut cluster, &args.options()?)?;
        if !args.verify {
            return Ok(ExitCode::SUCCESS);
        }
        let mut cluster = target.connect_to_cluster()?;
        return verify(args.origin(&mut cluster)?, &mut cluster).map(Compared::report);
    }
    let mut cluster = target.connect_to_cluster()?;
    let origin = args.origin(&mut cluster)?;
    if args.dry_run {
        return plan(origin, &mut cluster).map(Plan::report);
    }
    if args.verify && !args.follow {
        return verify(origin, &mut cluster).map(Compared::report);
    }
    let Origin::Live(mut source) = origin else { return load(origin, &mut cluster).map(Loaded::report) };
    let options = args.options()?;
    let mut client = source.seed();
    let code = if args.follow && follow::is_chosen(&mut client, source.database, &mut cluster)? {
        follow_as_site(client, &mut cluster, &options).map(tercet_cli::exit::done)?
    } else {
        index_warning(&mut client).inspect(|warning| eprintln!("{warning}"));
        live::import(&mut source, &mut cluster, &options)?.report()
    };
    if !args.verify {
        return Ok(code);
    }
    let verified = verify(Origin::Live(source), &mut cluster)?.report();
    Ok(if code == ExitCode::SUCCESS { verified } else { code })
}

fn follow_as_site(source: Client, cluster: &mut Client, options: &live::Options) -> anyhow::Result<()> {
    let last_line = follow::run(source, cluster, options, &mut |event| eprintln!("{event}"))?;
    tercet_cli::output::message(&last_line);
    Ok(())
}

/// Fails for a source that is no file and looks like a server's address without `redis://`.
pub(super) fn refuse_bare_address(source: &str) -> anyhow::Result<()> {
    // The part before an @ may be a password, which the message must not repeat.
    let place = source.rsplit('@').next().unwrap_or(source);
    let host = place.split('/').next().unwrap_or(place);
    let is_address = address::dial(host).is_ok() || host == "localhost" || host.parse::<IpAddr>().is_ok();
    if is_address && !source.contains("://") && !Path::new(source).exists() {
        let host = address::dial(host).unwrap_or_else(|_| host.to_owned());
        bail!("there is no such file: to import from the server at {host}, write redis://{host}");
    }
    Ok(())
}

/// Returns a warning that names the source's search indexes, which are not imported, or `None` if it has none. A
/// source without search, or a user who may not ask, also gives `None`, since that is no reason to fail.
pub(super) fn index_warning(source: &mut Client) -> Option<String> {
    let names = source.attempt(|source| source.call::<Vec<String>>(&cmd("FT._LIST"))).ok()?;
    (!names.is_empty()).then(|| format!("{NO_INDEXES}: {}", names.join(", ").escape_debug()))
}

impl ImportArgs {
    /// Returns the options for a live import, and begins to catch the signals that stop it.
    fn options(&self) -> anyhow::Result<live::Options> {
        Ok(live::Options { follow: self.follow, users: self.users, stop: on_signal()? })
    }

    fn source_server(&self) -> anyhow::Result<Server> {
        let identity = self.source_cert.clone().zip(self.source_key.clone());
        let files = Files {
            identity: identity.map(|(cert, key)| Identity { cert, key }),
            ca: self.source_ca.clone(),
        };
        let tls = (files != Files::default()).then(|| Tls::load(files)).transpose()?;
        Server::parse(&self.source, tls)
    }

    /// Clients of the source and of the cluster, if the cluster is to follow as a second site. That needs fewer rights
    /// than any other import, so it is tried first. The other imports report all errors.
    fn second_site(&self, cluster: &Server) -> Option<(Client, Client)> {
        if !self.follow || !self.source.contains("://") {
            return None;
        }
        let source = Client::new(self.source_server().ok().filter(|server| server.database.is_none())?);
        let mut cluster = Client::new(cluster.clone());
        follow::can_read_spool(&source, &mut cluster).then_some((source, cluster))
    }

    fn origin(&self, cluster: &mut Client) -> anyhow::Result<Origin> {
        if !self.source.contains("://") {
            ensure!(!self.follow && !self.users, "--follow and --users need a running server, not a file");
            return Origin::files(Path::new(&self.source));
        }
        let server = self.source_server()?;
        let database = server.database;
        let mut client = Client::connect(server)?;
        let is_apart = client.find_shards()?.addresses().is_disjoint(&cluster.slots().addresses());
        ensure!(
            is_apart && client.info("server")?.get("run_id") != cluster.info("server")?.get("run_id"),
            "the source is also the target: name the cluster with --resp"
        );
        if self.dry_run
            && let Some(warning) = index_warning(&mut client)
        {
            eprintln!("{warning}");
        }
        let source =
            if self.one_node { Source::node(client, database) } else { Source::whole(client, database)? };
        Ok(Origin::Live(Box::new(source)))
    }
}

/// Where the keys come from.
pub(super) enum Origin {
    Files(Vec<Part>),
    Live(Box<Source>),
}

impl Origin {
    pub(super) fn files(path: &Path) -> anyhow::Result<Self> {
        Part::open_all(path).map(Self::Files)
    }

    /// Passes each entry of the files or the live source to `take`. Files are checked first, so a damaged one yields
    /// nothing. Returns a description of an AOF's unfinished end, if it has one.
    /// Times to live count from the time of `cluster`.
    pub(super) fn read(
        self,
        cluster: &mut Client,
        mut take: impl FnMut(Entry) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<String>> {
        let parts = match self {
            Self::Files(parts) => parts,
            Self::Live(mut source) => return source.read(cluster, &mut take).map(|()| None),
        };
        let len = Dataset::stored_len(&parts);
        let bar = bytes_bar(len);
        let dataset = Dataset::check(parts, VALUE_BYTES_MAX, &|bytes| bar.inc(bytes))?;
        let unfinished = dataset.unfinished().map(str::to_owned);
        if dataset.has_indexes() {
            bar.suspend(|| eprintln!("{NO_INDEXES}"));
        }
        bar.reset();
        let mut has_warned = false;
        let take = |entry: Entry| {
            if let Entry::Record(record) = &entry
                && let Some(at) = record.expires_at.filter(|at| *at < EXPIRY_MIN && !has_warned)
            {
                has_warned = true;
                let (key, rule) = (key_name(record.database, &record.key), "milliseconds since 1970");
                bar.suspend(|| {
                    eprintln!("{key} has expired: its expiry {} counts {rule}, not a time to live", at.0)
                });
            }
            take(entry)
        };
        dataset.read(cluster.now()?, &|bytes| bar.inc(bytes), take)?;
        Ok(unfinished)
    }
}

pub(super) fn load(origin: Origin, cluster: &mut Client) -> anyhow::Result<Loaded> {
    let mut loader = Loader::new(cluster);
    if let Some(unfinished) = origin.read(cluster, |entry| loader.entry(entry))? {
        // Shown even after many refused keys.
        eprintln!("the end of the AOF is not loaded: {unfinished}");
        return loader.finish().map(|loaded| Loaded { refused: loaded.refused + 1, ..loaded });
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
        std::process::exit(tercet_cli::exit::FAILED.into());
    });
    Ok(token)
}
