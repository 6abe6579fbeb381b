//! `tercet frontend` and `tercet worker`: from checked settings to a running role. `tercet serve` shares
//! the setup of the process.

use std::pin::pin;
use std::sync::Arc;

use anyhow::Context;
use tercet_common::memory::Headroom;
use tercet_monitoring::metrics;
use tercet_worker::store::PostgresStore;
use tokio_util::sync::CancellationToken;

use crate::logging;
use crate::memory::Pages;
use crate::settings::process::{Process, RoleSettings};
use crate::settings::secrets::personal_cluster_secret;
use crate::settings::sizing::{self, Plan};
use crate::settings::{Flags, ProcessEnvironment, Role, frontend::FrontendRole, worker::WorkerRole};

pub(crate) type FrontendArgs = RoleArgs<FrontendRole>;
pub(crate) type WorkerArgs = RoleArgs<WorkerRole>;

#[derive(clap::Args, Debug)]
pub(crate) struct RoleArgs<R: Role> {
    #[command(flatten)]
    pub(crate) flags: Flags<R>,
    #[command(flatten)]
    launch: Launch,
}

// The options with which `tercet up` starts its parts. A doc comment here would become the commands' help.
#[derive(clap::Args, Debug)]
pub(crate) struct Launch {
    /// Exit when standard input closes (used by `tercet up`)
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
    /// The form of the commands in advice (used by `tercet up`)
    #[arg(long, hide = true)]
    command_template: Option<String>,
    /// `snapshot-dir` lies in the data directory (used by `tercet up`)
    #[arg(long, hide = true)]
    private_snapshot_dir: bool,
}

impl Launch {
    /// Adds the facts about this program and its start to a frontend's settings.
    pub(crate) fn describe_to(self, config: tercet_config::Config) -> tercet_config::Config {
        tercet_config::Config {
            version: VERSION,
            command_template: self.command_template,
            is_snapshot_dir_private: self.private_snapshot_dir,
            ..config
        }
    }
}

/// The release and, if the build knew it, the commit.
pub(crate) const VERSION: &str = env!("TERCET_VERSION");

/// The highest soft limit on open files that a process sets for itself. It is more than clients, listeners and
/// links ever take. A cap is needed because some systems have no hard limit and refuse an infinite soft one.
const OPEN_FILES_MAX: u64 = 1 << 20;

/// Runs a frontend until SIGTERM, SIGINT, or with `exit_with_parent` until standard input ends.
pub(crate) fn frontend(RoleArgs { flags, launch }: FrontendArgs) -> anyhow::Result<()> {
    let RoleSettings { config, process, plan } = crate::settings::frontend::read(flags, &ProcessEnvironment)?;
    let (plan, exit_with_parent) = (plan.as_ref(), launch.exit_with_parent);
    let mut config = launch.describe_to(config);
    config.cluster_secret = Some(config.cluster_secret.map_or_else(personal_cluster_secret, Ok)?);
    let sizes = sizing::report(plan, &frontend_sizes(&config));
    check_limit(plan, exit_with_parent)?;
    run("frontend", &process, exit_with_parent, async move |metrics, shutdown| {
        tracing::info!("{sizes}");
        keep_to(plan, config.memory.headroom.clone(), Pages::Huge)?;
        let outbox = crate::outbox::of(&config, None)?;
        Ok(tercet_frontend::run(config, outbox, metrics, shutdown).await?)
    })
}

/// Runs a worker until SIGTERM, SIGINT, or with `exit_with_parent` until standard input ends.
pub(crate) fn worker(RoleArgs { flags, launch }: WorkerArgs) -> anyhow::Result<()> {
    let RoleSettings { mut config, process, plan } =
        crate::settings::worker::read(flags, &ProcessEnvironment)?;
    let (plan, exit_with_parent) = (plan.as_ref(), launch.exit_with_parent);
    config.cluster_secret = Some(config.cluster_secret.map_or_else(personal_cluster_secret, Ok)?);
    config.version = VERSION;
    end_on_panic(None);
    let sizes = sizing::report(plan, &worker_sizes(&config));
    check_limit(plan, exit_with_parent)?;
    run("worker", &process, exit_with_parent, async move |metrics, shutdown| {
        tracing::info!("{sizes}");
        keep_to(plan, plan.map_or_default(|plan| Headroom::new(plan.ceiling())), Pages::Huge)?;
        let store = Arc::new(PostgresStore::new(&config)?);
        Ok(tercet_worker::run(config, store, metrics, shutdown).await?)
    })
}

/// The sizes of a frontend's caches and queues, each with its setting.
pub(crate) fn frontend_sizes(config: &tercet_config::Config) -> Vec<(&'static str, usize)> {
    let mut sizes = vec![
        ("owner-cache-bytes", config.owner_cache_bytes),
        ("collection-memory-bytes", config.collection_memory_bytes),
        ("search-memory-bytes", config.index_bytes_max()),
        ("operation-bytes-max", config.operation_bytes_max),
        ("follower-backlog-bytes", config.follower_backlog_bytes),
    ];
    sizes.extend((!config.cache_databases.is_empty()).then_some(("cache-maxmemory", config.cache_bytes_max)));
    sizes
}

/// The sizes of a worker's cache and queue, each with its setting.
pub(crate) fn worker_sizes(config: &tercet_worker::Config) -> Vec<(&'static str, usize)> {
    vec![("cache-bytes", config.cache_bytes), ("queue-bytes-max", config.queue_bytes_max)]
}

/// Refuses a limit on memory that the process could not keep. For its own parts, `tercet up` has decided that.
pub(crate) fn check_limit(plan: Option<&Plan>, is_part_of_up: bool) -> anyhow::Result<()> {
    match plan
        .filter(|plan| !is_part_of_up && plan.breaks_limit(crate::memory::is_confined()))
        .and_then(Plan::excess)
    {
        Some((finding, advice)) => anyhow::bail!("the limit on memory cannot be kept: {finding}; {advice}"),
        None => Ok(()),
    }
}

/// Warns if the process may outgrow its memory, and starts to measure its `headroom`. Does nothing if the memory is
/// unknown.
pub(crate) fn keep_to(plan: Option<&Plan>, headroom: Headroom, pages: Pages) -> anyhow::Result<()> {
    let Some(plan) = plan else { return Ok(()) };
    if let Some((finding, advice)) = plan.excess() {
        tracing::warn!("{finding}: {advice}");
    }
    crate::memory::watch(headroom, pages).context("watching the memory")
}

/// Exits the process when a task of the worker panics. Otherwise the worker could leave writes unanswered or
/// answer from broken state, whereas the cluster knows how to handle a dead worker. `thread` is the name of the worker's
/// threads, if the process has others too.
pub(crate) fn end_on_panic(thread: Option<&'static str>) {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        if thread.is_none() || std::thread::current().name() == thread {
            std::process::abort();
        }
    }));
}

pub(crate) type Metrics = Option<metrics_exporter_prometheus::PrometheusHandle>;

/// The setup that both roles share: logs, metrics, threads, signals.
pub(crate) fn run<F>(
    role: &'static str,
    process: &Process,
    exit_with_parent: bool,
    body: F,
) -> anyhow::Result<()>
where
    F: AsyncFnOnce(Metrics, CancellationToken) -> anyhow::Result<()>,
{
    logging::install(process)?;
    let _traces =
        crate::traces::install(role, process.otlp_endpoint.as_deref()).context("setting up traces")?;
    raise_file_limit();
    let handle = metrics::install().context("installing the metrics recorder")?;
    metrics::BUILD_INFO.gauge(&[env!("CARGO_PKG_VERSION"), role]).set(1.0);
    let runtime = runtime(process.threads).context("starting the runtime")?;
    let shutdown = CancellationToken::new();
    if exit_with_parent {
        cancel_at_end_of_input(shutdown.clone())?;
    }
    let main = async {
        let stop = shutdown.clone();
        crate::signals::on_stop(None, move || stop.cancel())?;
        tracing::info!(role, version = VERSION, threads = process.threads, "starting");
        Box::pin(body(Some(handle), shutdown)).await
    };
    let mut ended = Ok(());
    tercet_runtime::block_on(&runtime, pin!(async { ended = main.await }));
    // Do not wait for tasks that have outlived their shutdown deadline.
    runtime.shutdown_background();
    match &ended {
        Ok(()) => tracing::info!(role, "stopped"),
        Err(error) => tracing::error!(role, error = format!("{error:#}"), "stopped"),
    }
    ended
}

/// Uses the current-thread runtime for one thread: the multi-threaded scheduler's work sharing
/// takes a tenth of a command's cost.
fn runtime(threads: usize) -> std::io::Result<tokio::runtime::Runtime> {
    use tokio::runtime::Builder;
    let mut builder = if threads > 1 { Builder::new_multi_thread() } else { Builder::new_current_thread() };
    if threads > 1 {
        tercet_os::idle::watch(&mut builder, threads);
    }
    // The current-thread runtime ignores `worker_threads`.
    builder.worker_threads(threads).enable_all().build()
}

/// Raises the soft limit on open files towards the hard limit, as Redis does. Every client takes a
/// descriptor, and the usual soft limit of 1024 is far below `clients-max`.
fn raise_file_limit() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard.min(OPEN_FILES_MAX), hard));
    if let Err(error) = raised {
        tracing::warn!(%error, "cannot raise the limit on open files; it may allow fewer clients than configured");
    }
}

/// Shuts down at EOF on standard input. `tercet up` holds the pipe open and never writes, so EOF
/// means that it has exited. Uses a thread, because a blocked read would keep the runtime from
/// shutting down.
fn cancel_at_end_of_input(shutdown: CancellationToken) -> anyhow::Result<()> {
    std::thread::Builder::new()
        .name("parent-watch".to_owned())
        .spawn(move || {
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            shutdown.cancel();
        })
        .map(drop)
        .context("watching the parent")
}
