//! `tercet import`: copies data from Redis or Valkey.

use std::net::IpAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use redis::cmd;
use tercet_cli::address;
use tercet_cli::args::ClientTlsArgs;
use tercet_cli::exit::Unreached;
use tercet_common::UnixMillis;
use tercet_formats::{Dataset, Entry, Part, Record};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::dry_run::plan;
use super::live::{self, Source};
use super::loader::{Kinds, Loaded, Loader};
use super::progress::{Progress, Stability};
use super::protection::{self, Copying, Loss, Side};
use super::selection::Selection;
use super::terms::Terms;
use super::verify::{Compared, verify, verify_users};
use super::{VALUE_BYTES_MAX, bytes_bar, default_user, follow};
use crate::client::{Client, ClusterAt, Server, is_url};

/// The earliest plausible expiry time, in January 1970. A smaller number is more likely a time to live, or a sign for
/// "never".
const EXPIRY_MIN: UnixMillis = UnixMillis(1_000_000_000);
const INDEXES: &str = "the list of search indexes";
const CREATE_INDEXES: &str = "create them with FT.CREATE";
const NO_MEMBER_EXPIRIES: &str = "the source has run EXPIREMEMBER, and a running KeyDB does not tell those expiries, so \
                                  the members would stay for good: import its RDB file instead";

/// Something of the source that an import leaves out, apart from keys, and the reason.
pub(super) type Omission = (&'static str, String);

/// Copy keys and functions from a running Redis or Valkey, or from its files
///
/// Keys keep their database and expiry. Run it again to load what an interrupted copy lacks. Given one node of a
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
    #[command(flatten)]
    selection: Selection,
    /// Copy the source's users too, except `default`
    #[arg(long, conflicts_with = "pattern")]
    users: bool,
    #[command(flatten)]
    terms: Terms,
    /// If the source is flushed or restarts with other data, delete the keys that it has lost and go on
    #[arg(long)]
    allow_reset: bool,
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
    let terms = args.terms;
    ensure!(args.users || !terms.default_user, "--default-user needs --users");
    ensure!(
        !terms.functions || !args.selection.is_partial(),
        "--match copies no functions: leave out --functions"
    );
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
        return plan(origin, &mut cluster, args.copying(), terms)
            .map(|plan| plan.report(terms.allow_incomplete));
    }
    if args.verify && !args.follow {
        ensure!(!terms.default_user, "--verify alone writes nothing, so it does not go with --default-user");
        return args.compare(origin, &mut cluster);
    }
    let Origin::Live(mut source) = origin else {
        return Ok(load(origin, &mut cluster, terms)?.report(terms.allow_incomplete));
    };
    let (mut client, mut _stand_in) = (source.seed(), None);
    let code = if args.follow && follow::is_chosen(&mut client, source.limitation(), &mut cluster)? {
        args.follow_as_site(client, &mut cluster).map(tercet_cli::exit::done)?
    } else {
        // All that can refuse the import comes before its first change.
        live::check_direction(&mut source, &mut cluster)?;
        let progress = find_progress(&mut cluster, &source.name(), terms.merge)?;
        // Passwords may have been changed since the first run.
        let copies_default = terms.default_user && !progress.is_resumed();
        let copying = if terms.default_user && !copies_default { Copying::Users } else { args.copying() };
        let (losses, omissions) = preflight(&mut source, &mut cluster, copying)?;
        let (warnings, options) = (protection::accept(losses, terms.allow_unprotected)?, args.options()?);
        // The operator hears of these while there is time to act, and again at the end.
        omissions.iter().for_each(|(what, reason)| eprintln!("{what} will not be loaded: {reason}"));
        if copies_default {
            _stand_in = default_user::copy(&Side::of(&mut client)?, &mut cluster)?;
        }
        let mut loaded = Loaded { warnings, ..live::import(&mut source, &mut cluster, &options)? };
        omissions.iter().for_each(|(what, reason)| loaded.refuse(what, reason));
        loaded.report(terms.allow_incomplete)
    };
    let verified = if args.verify { args.compare(Origin::Live(source), &mut cluster)? } else { code };
    Ok(if code == ExitCode::SUCCESS { verified } else { code })
}

/// Makes the checks with which an import from a running server begins, and a dry run too. Fails if the users cannot be
/// copied as asked. Returns what will not arrive.
pub(super) fn preflight(
    source: &mut Source,
    cluster: &mut Client,
    copying: Copying,
) -> anyhow::Result<(Vec<Loss>, Vec<Omission>)> {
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
    let mut losses =
        theirs.losses(&ours, copying, (!source.selection.is_partial()).then_some("--users --default-user"));
    losses.retain(|loss| !source.selection.is_partial() || matches!(loss, Loss::Protection(_)));
    losses.extend(databases_warning(source).map(Loss::Other));
    losses.extend(limit_warning(&mut seed, cluster).map(Loss::Other));
    let mut omissions = Vec::new();
    if !source.selection.is_partial() {
        omissions.extend(missing_indexes(&mut seed, cluster));
    }
    // The statistics may be forbidden, which is no reason to fail.
    let calls = source.command_calls().unwrap_or_default();
    if calls.iter().any(|(name, calls)| name.contains("expiremember") && *calls > 0) {
        omissions.push(("the expiry of members", NO_MEMBER_EXPIRIES.to_owned()));
    }
    Ok((losses, omissions))
}

/// Returns a warning if the source's URL names one database, and others have keys too. Applications' URLs often end in
/// `/0`.
fn databases_warning(source: &mut Source) -> Option<String> {
    let named = |(database, keys): (u64, Option<u64>)| match keys {
        Some(keys) => format!("{database} (keys: {keys})"),
        None => database.to_string(),
    };
    let (only, others) = (source.database?, Vec::from_iter(source.other_databases().into_iter().map(named)));
    (!others.is_empty()).then(|| {
        format!(
            "the URL names database {only}, so these databases are left out: {}. To import all, name none",
            others.join(", ")
        )
    })
}

/// Returns a warning if the source has a `maxmemory` and the cluster has none. A server that does not tell gives `None`.
fn limit_warning(source: &mut Client, cluster: &mut Client) -> Option<String> {
    // Managed servers forbid CONFIG. INFO is only the second choice, because `tercet serve` shows its database's room
    // there.
    let setting = |server: &mut Client, name: &str| {
        server
            .setting::<String>(name)
            .ok()
            .or_else(|| server.info("memory").ok()?.remove(&name.replace('-', "_")))
    };
    let limit = setting(source, "maxmemory").filter(|limit| limit != "0")?;
    let policy = setting(source, "maxmemory-policy").unwrap_or_else(|| "noeviction".to_owned());
    (setting(cluster, "maxmemory")? == "0").then(|| {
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

/// Names the source's search indexes that the cluster lacks, since none is imported. A source without search, or a user
/// who may not ask, gives `None`.
pub(super) fn missing_indexes(source: &mut Client, cluster: &mut Client) -> Option<Omission> {
    let list = |server: &mut Client| server.call::<Vec<String>>(&cmd("FT._LIST")).unwrap_or_default();
    let (mut names, present) = (list(source), list(cluster));
    names.retain(|name| !present.contains(name));
    (!names.is_empty()).then(|| (INDEXES, format!("{CREATE_INDEXES}: {}", names.join(", ").escape_debug())))
}

impl ImportArgs {
    /// Returns the options for a live import, and begins to catch the signals that stop it.
    fn options(&self) -> anyhow::Result<live::Options> {
        let Self { follow, users, allow_reset, terms, .. } = *self;
        Ok(live::Options { follow, users, terms, allow_reset, stop: on_signal()? })
    }

    fn copying(&self) -> Copying {
        match (self.users, self.terms.default_user) {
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
                ("--allow-reset", self.allow_reset),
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
        let follows_all = self.follow && !self.selection.is_partial();
        let source = Client::new(source.filter(|server| follows_all && server.database.is_none())?.clone());
        let mut cluster = Client::new(cluster.clone());
        follow::can_read_spool(&source, &mut cluster).then_some((source, cluster))
    }

    fn follow_as_site(&self, source: Client, cluster: &mut Client) -> anyhow::Result<()> {
        ensure!(!self.terms.default_user, "a second site keeps its own `default`: leave out --default-user");
        let admit = |source: &mut Client, cluster: &mut Client| {
            let losses = Side::ask(source)?.losses(&Side::ask(cluster)?, self.copying(), None);
            protection::accept(losses, self.terms.allow_unprotected).map(drop)
        };
        let last_line =
            follow::run(source, cluster, &self.options()?, admit, &mut |event| eprintln!("{event}"))?;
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
        let Some(server) = server else {
            let path = Path::new(&self.source);
            return Ok(Origin::Files(path.to_owned(), Part::open_all(path)?, self.selection.clone()));
        };
        let database = server.database;
        let mut client = Client::connect(server)?;
        let is_apart = client.find_shards()?.addresses().is_disjoint(&cluster.slots().addresses());
        ensure!(
            is_apart && client.info("server")?.get("run_id") != cluster.info("server")?.get("run_id"),
            "the source is also the target: name the cluster with --resp"
        );
        let mut source =
            if self.one_node { Source::node(client, database) } else { Source::whole(client, database)? };
        source.selection = self.selection.clone();
        Ok(Origin::Live(Box::new(source)))
    }
}

/// Where the keys come from.
pub(super) enum Origin {
    /// The path that the user has given, the files there, and the keys to take from them.
    Files(PathBuf, Vec<Part>, Selection),
    Live(Box<Source>),
}

impl Origin {
    #[cfg(test)]
    pub(super) fn files(path: &Path) -> anyhow::Result<Self> {
        Ok(Self::Files(path.to_owned(), Part::open_all(path)?, Selection::default()))
    }

    pub(super) fn selection(&self) -> &Selection {
        match self {
            Self::Files(.., selection) => selection,
            Self::Live(source) => &source.selection,
        }
    }

    /// Returns a text that is the same for two runs of one import.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Files(path, parts, selection) => {
                format!("{} {} {:?}", path.display(), Dataset::stored_len(parts), selection.pattern)
            }
            Self::Live(source) => source.name(),
        }
    }

    /// Passes each entry of the files or the live source to `take`. Files are checked first, so a damaged one yields
    /// nothing. Times to live count from the time of `cluster`.
    pub(super) fn read(
        self,
        cluster: &mut Client,
        mut take: impl FnMut(Entry) -> anyhow::Result<()>,
    ) -> anyhow::Result<Unread> {
        let (parts, selection) = match self {
            Self::Files(_, parts, selection) => (parts, selection),
            Self::Live(mut source) => return source.read(cluster, &mut take).map(|()| Unread::default()),
        };
        let len = Dataset::stored_len(&parts);
        let bar = bytes_bar(len);
        let dataset = Dataset::check(parts, VALUE_BYTES_MAX, &|bytes| bar.inc(bytes))?;
        let unread = Unread {
            unfinished: dataset.unfinished().map(str::to_owned),
            has_indexes: dataset.has_indexes() && !selection.is_partial(),
        };
        bar.reset();
        let take = |entry: Entry| {
            if !selection.has_entry(&entry) {
                return Ok(());
            }
            if let Entry::Record(record) = &entry
                && let Some((part, at)) = implausible_expiry(record)
            {
                let reason =
                    format!("{part} expiry {} counts milliseconds since 1970, not a time to live", at.0);
                return take(Entry::Skipped { database: record.database, key: record.key.clone(), reason });
            }
            take(entry)
        };
        dataset.read(cluster.now()?, &|bytes| bar.inc(bytes), take)?;
        Ok(unread)
    }
}

/// What files hold beside the entries that were read from them.
#[derive(Default)]
pub(super) struct Unread {
    /// A description of an AOF's unfinished end, if it has one.
    pub(super) unfinished: Option<String>,
    has_indexes: bool,
}

impl Unread {
    pub(super) fn omissions(self) -> impl Iterator<Item = Omission> {
        let indexes = self.has_indexes.then(|| (INDEXES, CREATE_INDEXES.to_owned()));
        self.unfinished.map(|reason| ("the end of the AOF", reason)).into_iter().chain(indexes)
    }
}

/// Returns an expiry of a key or of one of its elements that is below [`EXPIRY_MIN`], with the words that tell which.
fn implausible_expiry(record: &Record) -> Option<(&'static str, UnixMillis)> {
    let element = if record.value.has_expiring_members() { "a member's" } else { "a field's" };
    let expiries = [("its", record.expires_at), (element, record.value.next_expiry())];
    expiries.into_iter().find_map(|(part, at)| Some((part, at.filter(|at| *at < EXPIRY_MIN)?)))
}

/// Looks for earlier runs of the import from the source of this name, as [`Progress::find`] does.
pub(super) fn find_progress(cluster: &mut Client, name: &str, merge: bool) -> anyhow::Result<Progress> {
    Progress::find(cluster, &format!("import {name}"), Stability::Changing, merge)
}

pub(super) fn loader(cluster: &mut Client, name: &str, terms: Terms) -> anyhow::Result<Loader> {
    let progress = find_progress(cluster, name, terms.merge)?;
    let kinds = Kinds { functions: terms.loads_functions(), ..Kinds::ALL };
    Ok(Loader::for_run(cluster, progress, kinds, Vec::new()))
}

pub(super) fn load(origin: Origin, cluster: &mut Client, terms: Terms) -> anyhow::Result<Loaded> {
    let mut loader = loader(cluster, &origin.name(), terms)?;
    let unread = origin.read(cluster, |entry| loader.entry(entry))?;
    let mut loaded = loader.finish(terms.allow_incomplete)?;
    unread.omissions().for_each(|(what, reason)| loaded.refuse(what, reason));
    Ok(loaded)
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
