//! `tercet up`: a whole cluster on this machine.
//!
//! ```text
//! tercet up ─┬─ w1-db … wN-db    PostgreSQL, one per worker (as another user, if we are root)
//!            ├─ w1 … wN          tercet worker
//!            └─ frontend …       tercet frontend
//! ```
//!
//! Everything runs on the main thread, in one event loop with a task per part. This is required,
//! because the kernel signals a child when the *thread* that spawned it exits (see [`death`]).
//!
//! Children are process groups of their own, so Ctrl-C on the terminal reaches the supervisor
//! alone, which then stops frontend, workers and databases in that order, each with a deadline. A
//! second Ctrl-C cuts the deadlines short.

mod access;
mod account;
mod cluster;
pub(crate) mod control;
pub(crate) mod databases;
mod death;
mod kept;
mod logs;
pub(crate) mod part;
mod ports;
mod postgres;
pub(crate) mod preflight;
mod tls;
pub(crate) mod welcome;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use indicatif::HumanBytes;
use nix::sys::signal::Signal;
use tercet_cli::datadir::{DataDir, Manifest, Running};
use tercet_coordinator::status::ChangeStatus;
use tercet_machine::postgres::{WAL_SEGMENT_MIB, find_or_fetch};
use tokio::signal::unix::SignalKind;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use self::access::{Access, Login};
use self::account::Account;
use self::cluster::{Cluster, Plan, node_of};
use self::kept::Kept;
use self::part::{Failure, Kind, PartEvent};
use self::ports::{Listeners, Ports};
use self::postgres::find::Installation;
use self::postgres::server::Server;
use self::postgres::{create, upgrade};
use self::tls::LocalTls;
use self::welcome::Call;
use crate::frontend::Frontend;
use crate::progress::Progress;
use crate::settings::ProcessEnvironment;
use crate::settings::sizing::LocalMemory;
use crate::settings::up::UpArgs;
use crate::{shards, signals};

/// The capacity of the queue of part events to print.
const NEWS: usize = 64;
/// How often the sizes of log files are checked.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// How often the frontend is polled for the ring's status: while the ring changes, and otherwise.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long a run that was killed may take to let go of the clients' ports.
const PORTS_TIMEOUT: Duration = Duration::from_secs(3);
const PORTS_POLL: Duration = Duration::from_millis(20);

/// Runs a cluster until SIGINT, SIGTERM or SIGHUP. A signal that `nohup` ignores stays ignored.
pub(crate) fn run(args: UpArgs) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let local = tokio::task::LocalSet::new();
    let progress = Progress::new();
    let result = runtime.block_on(local.run_until(Box::pin(up(args, &progress))));
    progress.finish();
    result.map(|()| ExitCode::SUCCESS)
}

/// The first signal starts a graceful shutdown, and the second forces it.
#[derive(Clone, Debug, Default)]
struct Interrupt {
    stop: CancellationToken,
    hurry: CancellationToken,
}

impl Interrupt {
    fn watch(&self) -> anyhow::Result<()> {
        let hangup = (!signals::is_ignored(Signal::SIGHUP)).then(SignalKind::hangup);
        let Self { stop, hurry } = self.clone();
        signals::on_stop(hangup, move || if stop.is_cancelled() { hurry.cancel() } else { stop.cancel() })
    }
}

async fn up(mut args: UpArgs, progress: &Progress) -> anyhow::Result<()> {
    let mut settings = args.read_settings(&ProcessEnvironment)?;
    let begun = Instant::now();
    let interrupt = Interrupt::default();
    interrupt.watch()?;

    // Validate everything before starting anything.
    let password = args.password.read()?;
    let ephemeral = match args.ephemeral {
        true => Some(
            tempfile::Builder::new().prefix("tercet-").tempdir().context("creating a temporary directory")?,
        ),
        false => None,
    };
    let dir = match &ephemeral {
        Some(temp) => DataDir::at(&temp.path().canonicalize()?)?,
        None => DataDir::locate(args.place.data_dir.as_deref())?,
    };
    // The running cluster probably has the same ports, and is the more useful thing to report.
    if dir.running().is_some() {
        return Err(dir.in_use());
    }
    let mut kept = Kept::complete(&dir, &mut args, &mut settings, password)?;
    let password = kept.password.clone();
    args.tls.check()?;
    outlast_a_killed_run(&dir, Listeners::of(&args)).await;
    let mut ports = Ports::default();
    let frontends = ports.for_frontends(Listeners::of(&args), args.frontend_count())?;
    let Listeners { resp, rest, .. } = frontends[0];
    let account = Account::choose(&dir.databases())?;
    let _lock = dir.take(account.passage_mode())?;
    account.check_passage(dir.root())?;
    if let Some(name) = account.lent_name() {
        progress.say(&format!("running as root: PostgreSQL, which refuses to, runs as the user `{name}`"));
    }
    let manifest = dir.manifest()?;
    let workers = dir.agree_on_workers(manifest.as_ref(), args.workers)?;
    if workers.len() == 1 && (frontends.len() > 1 || args.sentinel.is_some() || args.shards > Some(1)) {
        bail!("--frontends, --shards and --sentinel need at least three workers");
    }
    for warning in settings.check_memory(frontends.len(), workers.len(), crate::memory::is_confined())? {
        progress.say(&format!("warning: {warning}"));
    }
    dir.ensure_cluster_secret()?;
    kept.save(&dir)?;
    let tls = args.tls.prepare(&dir.tls(), frontends[0])?;
    let run_dir = RunDir::choose(&dir, &account, &workers)?;

    let prepared = tokio::select! {
        prepared = prepare(&args, &dir, &account, manifest, &workers, progress) => prepared?,
        () = interrupt.stop.cancelled() => bail!("interrupted"),
    };
    let (installation, manifest) = prepared;
    for id in &manifest.drained {
        let data = dir.databases().join(id);
        if data.exists() {
            let remove = Call::new(&dir).command(&format!("node remove {id}"));
            progress.say(&format!(
                "{id} was drained and is not started: {} can be removed, as by `{remove}`",
                data.display()
            ));
        }
    }

    let memory = LocalMemory::divide(settings.memory, frontends.len(), manifest.workers.len());
    if let (Some(frontend), Some(worker)) = (memory.per_frontend, memory.per_worker) {
        progress.say(&format!(
            "counting on {} of memory per frontend, and {} per worker with its PostgreSQL",
            HumanBytes(frontend),
            HumanBytes(worker)
        ));
    }

    let (news, mut told) = mpsc::channel(NEWS);
    let plan = Plan {
        archive: kept.archive.clone(),
        dir: dir.clone(),
        run_dir: run_dir.path.clone(),
        account,
        installation,
        manifest,
        ports,
        frontends: frontends.clone(),
        unix: args.unix.clone(),
        password: password.is_some(),
        settings: settings.parts,
        memory,
        tls: tls.clone(),
    };
    let cluster = Rc::new(Cluster::new(plan, &interrupt.hurry, news, progress.clone())?);
    let control = run_dir.path.join("control.sock");
    let listener = control::listen(&control)?;
    let server = tokio::task::spawn_local(control::serve(listener, Rc::clone(&cluster)));
    dir.set_running(&Running {
        pid: i32::try_from(std::process::id()).unwrap_or_default(),
        control,
        run_dir: run_dir.path.clone(),
        resp: welcome::dial(resp),
        rest: welcome::dial(rest),
        more_frontends: frontends[1..].iter().map(|it| [it.resp, it.rest].map(welcome::dial)).collect(),
        tls: tls.as_ref().map(|tls| tls.client.files().clone()),
    })?;

    let call = Call::new(&dir);
    let (mut is_sharded, mut login) = (false, Login::None);
    let start = async {
        cluster.start(&mut told, &call).await?;
        let first =
            Frontend::at(welcome::dial(rest), password.clone(), tls.as_ref().map(|tls| tls.client.clone()));
        let shards = shards::spread(&first, args.shards, frontends.len()).await?;
        is_sharded = shards.is_some();
        shards.inspect(|shards| progress.say(shards));
        login = Login::find(&first, password.as_ref().map(|_| dir.password_file())).await;
        Ok(())
    };
    let started = tokio::select! {
        started = start => started,
        () = interrupt.stop.cancelled() => Ok(()),
    };
    if started.is_ok() && !interrupt.stop.is_cancelled() {
        progress.finish();
        welcome::print_ready(begun.elapsed(), resp, rest, dir.root());
        let tls = tls.as_ref().map(LocalTls::client_options);
        let access = Access { resp, rest, login, protected_mode: settings.frontend.is_in_protected_mode() };
        progress.say(&welcome::welcome(
            &access,
            &call,
            &cluster.psql,
            tls.as_deref(),
            is_sharded,
            workers.len(),
        ));
        if is_sharded {
            progress.say(&welcome::shards_note(&call, args.shards.is_none()));
        }
        kept.note().inspect(|note| progress.say(&format!("NOTE: {note}")));
        for warning in access.refusals() {
            progress.say(&format!("WARNING: {warning}"));
        }
        progress.say(match args.ephemeral {
            true => "Ctrl-C stops the cluster and deletes its data.",
            false => "Ctrl-C stops the cluster; the next start finds the data again.",
        });
        watch_over(&cluster, &interrupt, &mut told, &call, progress).await;
    }
    progress.say("stopping");
    server.abort();
    cluster.stop().await;
    dir.clear_running();
    if started.is_ok() {
        progress.say("stopped");
    }
    started
}

/// Waits for the parts of a killed run, which exit by themselves a moment after it.
async fn outlast_a_killed_run(dir: &DataDir, listeners: Listeners) {
    let was_killed = dir.last_run().is_some() && dir.running().is_none();
    let is_taken = |(_, address): &(&str, SocketAddr)| {
        let bound = std::net::TcpListener::bind(address);
        address.port() != 0 && bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
    };
    let begun = Instant::now();
    while was_killed && begun.elapsed() < PORTS_TIMEOUT && listeners.by_flag().iter().any(is_taken) {
        tokio::time::sleep(PORTS_POLL).await;
    }
}

/// Finds PostgreSQL and creates the missing databases.
async fn prepare(
    args: &UpArgs,
    dir: &DataDir,
    account: &Account,
    mut manifest: Option<Manifest>,
    workers: &[String],
    progress: &Progress,
) -> anyhow::Result<(Installation, Manifest)> {
    if let Some(manifest) = &mut manifest {
        upgrade::at_start(args, dir, account, manifest, progress).await?;
    }
    let mut missing = create::missing(dir, workers)?;
    let existing = workers.iter().filter(|id| !missing.contains(id));
    // Skip unreadable databases: they are damaged, and any other gives the version.
    let major = existing.clone().find_map(|id| create::major_of(&dir.databases().join(id)).ok());
    let major = major.or(manifest.as_ref().map(|manifest| manifest.postgres_major));
    if manifest.is_some() {
        // In an initialised directory, a missing database is lost. The cluster runs without it
        // until the user restores it or asks for an empty one with `tercet node replace`.
        missing.clear();
    }
    let announce = |text: &str| progress.step(text);
    let installation = find_or_fetch(args.postgres_bin.as_deref(), &dir.programs(), major, announce).await?;
    account.check_passage(&installation.bin)?;
    if !missing.is_empty() {
        progress.step(&format!(
            "making {} databases with PostgreSQL {}",
            missing.len(),
            installation.version
        ));
        create::create(dir, &installation, account, &missing, WAL_SEGMENT_MIB).await?;
    }
    let manifest = match manifest {
        Some(manifest) => manifest,
        None => {
            let manifest = Manifest::new(workers.to_vec(), installation.version.major);
            dir.set_manifest(&manifest)?;
            manifest
        }
    };
    Ok((installation, manifest))
}

/// Reports events from the parts until a shutdown is requested.
async fn watch_over(
    cluster: &Cluster,
    interrupt: &Interrupt,
    told: &mut mpsc::Receiver<PartEvent>,
    call: &Call,
    progress: &Progress,
) {
    let mut tick = tokio::time::interval(LOG_INTERVAL);
    let mut look = tokio::time::interval(POLL_INTERVAL);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut changing = None;
    loop {
        tokio::select! {
            () = interrupt.stop.cancelled() => return,
            _ = look.tick() => if let Some(status) = cluster.poll_ring().await {
                show_change(status.ring.change, &mut changing, progress);
                if changing.is_none() {
                    look.reset_after(IDLE_POLL_INTERVAL);
                }
            },
            Some(news) = told.recv() => {
                progress.say(&call.tell(&news));
                look.reset();
            }
            _ = tick.tick() => {
                for log in cluster.logs() {
                    if let Err(error) = logs::bound(&log) {
                        progress.say(&format!("{} cannot be kept small: {error}", log.display()));
                    }
                }
            }
        }
    }
}

/// Prints the start and end of a ring change, and on a terminal its progress.
fn show_change(change: Option<ChangeStatus>, shown: &mut Option<String>, progress: &Progress) {
    match (change, shown.take()) {
        (Some(change), before) => {
            if before.as_ref() != Some(&change.what) {
                progress.say(&format!("{}: {} copies of partitions to be made", change.what, change.copies));
            }
            if progress.is_live() {
                progress.change(&change);
            }
            *shown = Some(change.what);
        }
        (None, Some(what)) => {
            progress.finish();
            progress.say(&format!("{what}: done"));
        }
        (None, None) => {}
    }
}

impl Call {
    /// Describes an event of a part, and the remedy.
    fn tell(&self, news: &PartEvent) -> String {
        let failure = match news {
            PartEvent::Recovered { text, .. } => return text.clone(),
            PartEvent::Failed(failure) => failure,
        };
        let mut text = failure.describe();
        let Failure { id, kind, goes_on, .. } = failure;
        let node = |action: &str, id: &str| self.command(&format!("node {action} {id}"));
        if *goes_on {
            text.push_str("\n  it is tried again after growing pauses, and the others go on without it");
        } else {
            text.push_str(&format!("\n  start it again: {}", node("start", id)));
        }
        if *kind == Kind::Database {
            text.push_str(&format!("\n  if its data is lost or damaged: {}", node("replace", node_of(id))));
        }
        text
    }
}

/// The socket directory: inside the data directory, or a private one under /tmp if that path is
/// unusable for sockets.
#[derive(Debug)]
struct RunDir {
    path: PathBuf,
    /// The private temporary directory for the sockets, if one was needed. It is removed when this is dropped.
    _short: Option<tempfile::TempDir>,
}

impl RunDir {
    fn choose(dir: &DataDir, account: &Account, workers: &[String]) -> anyhow::Result<Self> {
        // Remove the socket directory of a killed run.
        if let Some(last) = dir.last_run().filter(|last| last.run_dir != dir.run_dir()) {
            let ours = last.run_dir.parent() == Some(Path::new("/tmp"))
                && last
                    .run_dir
                    .file_name()
                    .is_some_and(|name| name.to_string_lossy().starts_with("tercet-run-"));
            if ours {
                let _ = std::fs::remove_dir_all(&last.run_dir);
            }
        }
        let fits = |run_dir: &Path| workers.iter().all(|id| Server::fits(run_dir, id));
        let (path, short) = match dir.run_dir() {
            path if fits(&path) => (path, None),
            _ => {
                let short = tempfile::Builder::new().prefix("tercet-run-").tempdir_in("/tmp")?;
                (short.path().to_owned(), Some(short))
            }
        };
        tercet_cli::datadir::create_dir(&path, account.passage_mode())?;
        Ok(Self { path, _short: short })
    }
}
