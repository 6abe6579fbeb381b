//! `tercet import`: copies data from Redis or Valkey.

use std::net::IpAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use redis::cmd;
use tercet_cli::address;
use tercet_cli::args::ClientTlsArgs;
use tercet_cli::exit::Unreached;
use tercet_common::{UnixMillis, Value};
use tercet_formats::{Dataset, Entry, Part, Record};
use tercet_session::acl::DEFAULT_USER;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::dry_run::{Plan, plan};
use super::live::{self, Source};
use super::loader::{Loaded, Loader};
use super::protection::{self, Copying, Side};
use super::verify::{Compared, verify, verify_users};
use super::{VALUE_BYTES_MAX, bytes_bar, follow, key_name};
use crate::client::{Client, ClusterAt, Server, info_fields, is_url};

/// The earliest plausible expiry time, in January 1970. A smaller number is more likely a time to live, or a sign for
/// "never".
const EXPIRY_MIN: UnixMillis = UnixMillis(1_000_000_000);
const NO_INDEXES: &str = "the source has search indexes, which are not copied; create them with FT.CREATE";
const NO_MEMBER_EXPIRIES: &str = "the source has run EXPIREMEMBER, and a running KeyDB does not tell those expiries, so \
                                  the members would stay for good: import its RDB file instead";
/// How long a second site waits for each answer while it compares its protection with the source's.
const SITE_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Copy keys and functions from a running Redis or Valkey, or from its files
///
/// Keys keep their database and expiry, and replace keys of the same name. Given one node of a
/// Redis Cluster, all of it is copied. To see what changes during the copy, keyspace notifications
/// are turned on at the source until the import ends; --follow uses replication instead if the
/// source allows it. From another Tercet, --follow makes an empty or demoted cluster a second site,
/// which takes no writes until `tercet promote`.
#[derive(clap::Args, Debug)]
#[allow(rustdoc::broken_intra_doc_links)] // The comments are the text of --help.
pub struct ImportArgs {
    /// redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE] (rediss:// for TLS); a Unix socket, by its path
    /// or as unix://[USER:PASSWORD@]PATH[?db=DATABASE]; an RDB, AOF or JSON lines file, which may be
    /// gzipped; an appendonlydir; or - for standard input
    #[arg(env = "TERCET_IMPORT_SOURCE", hide_env_values = true)]
    source: String,
    /// Keep copying changes until Ctrl-C
    #[arg(long)]
    follow: bool,
    /// Copy nothing, but compare the source with the cluster; with --follow, do so after the copy
    #[arg(long)]
    verify: bool,
    /// Copy nothing, but report all that the import would, and the source's commands that Tercet lacks
    #[arg(long, conflicts_with_all = ["follow", "verify"])]
    dry_run: bool,
    /// Copy the source's users too, except `default`
    #[arg(long)]
    users: bool,
    /// At the end, give the cluster's `default` the password and rules of the source's
    #[arg(long, requires = "users")]
    default_user: bool,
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
    let server = args.source_server()?;
    let target = args.cluster.server().context(Unreached)?;
    if let Some((source, mut cluster)) = args.second_site(server.as_ref(), &target) {
        args.follow_as_site(source, &mut cluster)?;
        if !args.verify {
            return Ok(ExitCode::SUCCESS);
        }
        let mut cluster = target.connect_to_cluster()?;
        return args.compare(args.origin(server, &mut cluster)?, &mut cluster);
    }
    let mut cluster = target.connect_to_cluster()?;
    let origin = args.origin(server, &mut cluster)?;
    if args.dry_run {
        return plan(origin, &mut cluster, args.copying()).map(Plan::report);
    }
    if args.verify && !args.follow {
        ensure!(!args.default_user, "--verify alone writes nothing, so it does not go with --default-user");
        return args.compare(origin, &mut cluster);
    }
    let Origin::Live(mut source) = origin else { return load(origin, &mut cluster).map(Loaded::report) };
    let mut client = source.seed();
    let mut code = if args.follow && follow::is_chosen(&mut client, source.database, &mut cluster)? {
        args.follow_as_site(client, &mut cluster).map(tercet_cli::exit::done)?
    } else {
        let warnings = preflight(&mut source, &mut cluster, args.copying())?;
        protection::warn(&warnings);
        if args.default_user {
            eprintln!("the cluster's user `default` stays as it is until this import has ended");
        }
        Loaded { warnings, ..live::import(&mut source, &mut cluster, &args.options()?)? }.report()
    };
    let mut client = source.seed();
    if args.verify {
        let verified = args.compare(Origin::Live(source), &mut cluster)?;
        code = if code == ExitCode::SUCCESS { verified } else { code };
    }
    // This comes last, because it may end the import's own login.
    if args.default_user {
        let (theirs, ours) = (Side::of(&mut client)?, Side::of(&mut cluster)?);
        let copied = cluster.call::<()>(&theirs.default_for(&ours)?.command(DEFAULT_USER));
        copied.context("copying the user `default`")?;
        eprintln!(
            "the user `default` is copied; from now on, give Tercet's commands a login with --user and TERCET_PASSWORD"
        );
    }
    Ok(code)
}

/// Makes the checks with which an import from a running server begins, and a dry run too. Fails if the users cannot be
/// copied as asked. Returns the warnings about what will not arrive.
pub(super) fn preflight(
    source: &mut Source,
    cluster: &mut Client,
    copying: Copying,
) -> anyhow::Result<Vec<String>> {
    let mut seed = source.seed();
    if copying != Copying::NoUsers {
        seed.users().context("--users: listing the source's users")?;
        cluster.call::<()>(cmd("ACL").arg("WHOAMI")).context("--users")?;
        // No user can have this name.
        if let Some(refusal) = cluster.obstacle(cmd("ACL").arg("SETUSER").arg(" "))? {
            bail!("--users: {refusal}");
        }
    }
    let (theirs, ours) = (Side::of(&mut seed)?, Side::of(cluster)?);
    if copying == Copying::UsersAndDefault {
        theirs.default_for(&ours)?;
    }
    let mut warnings = theirs.losses(&ours, copying, true);
    warnings.extend(limit_warning(&mut seed, cluster));
    warnings.extend(index_warning(&mut seed));
    // The statistics may be forbidden, which is no reason to fail.
    let calls = source.command_calls().unwrap_or_default();
    if calls.iter().any(|(name, calls)| name.contains("expiremember") && *calls > 0) {
        warnings.push(NO_MEMBER_EXPIRIES.to_owned());
    }
    Ok(warnings)
}

/// Returns a warning if the source has a `maxmemory` and the cluster has none. It asks with INFO, because managed
/// servers forbid CONFIG. A server that does not tell gives `None`.
fn limit_warning(source: &mut Client, cluster: &mut Client) -> Option<String> {
    let memory = |server: &mut Client| {
        server.ask::<String>(cmd("INFO").arg("memory")).ok().flatten().map(|text| info_fields(&text))
    };
    let theirs = memory(source)?;
    let limit = theirs.get("maxmemory").filter(|limit| limit.as_str() != "0")?;
    let policy = theirs.get("maxmemory_policy").map_or("noeviction", String::as_str);
    (memory(cluster)?.get("maxmemory")?.as_str() == "0").then(|| {
        format!(
            "the source limits the size of its data, but the cluster does not: to do so, give it the settings \
             `maxmemory` and `maxmemory-policy`, which are {} and {} at {}",
            limit.escape_debug(),
            policy.escape_debug(),
            source.address()
        )
    })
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

    fn copying(&self) -> Copying {
        match (self.users, self.default_user) {
            (false, _) => Copying::NoUsers,
            (true, false) => Copying::Users,
            (true, true) => Copying::UsersAndDefault,
        }
    }

    /// The source's server, or `None` if the source is a file. Fails for a file if an option needs a server.
    fn source_server(&self) -> anyhow::Result<Option<Server>> {
        let path = Path::new(&self.source);
        let address = if is_url(&self.source) {
            self.source.clone()
        } else if self.source != "-" && path.metadata().is_ok_and(|meta| meta.file_type().is_socket()) {
            std::path::absolute(path)?.to_string_lossy().into_owned()
        } else {
            refuse_bare_address(&self.source)?;
            let options = [
                ("--follow", self.follow),
                ("--users", self.users),
                ("--one-node", self.one_node),
                ("--source-ca", self.source_ca.is_some()),
                ("--source-cert", self.source_cert.is_some()),
            ];
            return match options.iter().find(|(_, is_given)| *is_given) {
                Some((option, _)) => bail!("{option} needs a running server, not a file"),
                None => Ok(None),
            };
        };
        let (cert, key) = (self.source_cert.clone(), self.source_key.clone());
        let tls = ClientTlsArgs { cacert: self.source_ca.clone(), cert, key }.load(None)?;
        Server::parse(&address, tls).map(Some)
    }

    /// Clients of the source and of the cluster, if the cluster is to follow as a second site. That needs fewer rights
    /// than any other import, so it is tried first. The other imports report all errors.
    fn second_site(&self, source: Option<&Server>, cluster: &Server) -> Option<(Client, Client)> {
        let source = Client::new(source.filter(|server| self.follow && server.database.is_none())?.clone());
        let mut cluster = Client::new(cluster.clone());
        follow::can_read_spool(&source, &mut cluster).then_some((source, cluster))
    }

    fn follow_as_site(&self, source: Client, cluster: &mut Client) -> anyhow::Result<()> {
        ensure!(!self.default_user, "a second site keeps its own `default`: leave out --default-user");
        // A second site waits for a source that is away, so it must not depend on this.
        let side = |server: &Client| Side::ask(&mut server.with_short_timeout(SITE_CHECK_TIMEOUT));
        match side(&source).and_then(|theirs| Ok(theirs.losses(&side(cluster)?, self.copying(), false))) {
            Ok(warnings) => protection::warn(&warnings),
            Err(error) => {
                eprintln!("warning: the passwords and TLS of the two sites cannot be compared: {error:#}")
            }
        }
        let last_line = follow::run(source, cluster, &self.options()?, &mut |event| eprintln!("{event}"))?;
        tercet_cli::output::message(&last_line);
        Ok(())
    }

    fn compare(&self, mut origin: Origin, cluster: &mut Client) -> anyhow::Result<ExitCode> {
        let of_users = match &mut origin {
            Origin::Live(source) if self.users => verify_users(source, cluster)?,
            _ => Compared::default(),
        };
        let of_keys = verify(origin, cluster)?;
        let (different, missing) =
            (of_keys.different + of_users.different, of_keys.missing + of_users.missing);
        Ok(Compared { different, missing, ..of_keys }.report())
    }

    fn origin(&self, server: Option<Server>, cluster: &mut Client) -> anyhow::Result<Origin> {
        let Some(server) = server else { return Origin::files(Path::new(&self.source)) };
        let database = server.database;
        let mut client = Client::connect(server)?;
        let is_apart = client.find_shards()?.addresses().is_disjoint(&cluster.slots().addresses());
        ensure!(
            is_apart && client.info("server")?.get("run_id") != cluster.info("server")?.get("run_id"),
            "the source is also the target: name the cluster with --resp"
        );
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
                && let Some((part, at)) = implausible_expiry(record).filter(|_| !has_warned)
            {
                has_warned = true;
                let (key, rule) = (key_name(record.database, &record.key), "milliseconds since 1970");
                bar.suspend(|| {
                    eprintln!(
                        "{part}{key} has expired: its expiry {} counts {rule}, not a time to live",
                        at.0
                    )
                });
            }
            take(entry)
        };
        dataset.read(cluster.now()?, &|bytes| bar.inc(bytes), take)?;
        Ok(unfinished)
    }
}

/// Returns an expiry of a key or of one of its fields that is below [`EXPIRY_MIN`], with the words that tell which.
fn implausible_expiry(record: &Record) -> Option<(&'static str, UnixMillis)> {
    let of_field = if let Value::Hash(hash) = &record.value { hash.next_expiry() } else { None };
    let expiries = [("", record.expires_at), ("a field of ", of_field)];
    expiries.into_iter().find_map(|(part, at)| Some((part, at.filter(|at| *at < EXPIRY_MIN)?)))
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
