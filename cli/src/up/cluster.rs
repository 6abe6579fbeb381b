//! The parts of the local cluster: what each is started with, and in which order.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::FutureExt;
use nix::sys::signal::Signal;
use tercet_cli::datadir::{DataDir, Manifest};
use tercet_coordinator::status::{ClusterStatus, Role};
use tercet_machine::postgres::WAL_SEGMENT_MIB;
use tercet_retry::backoff::BackoffPolicy;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::account::Account;
use super::control::Supervised;
use super::part::{Action, Handle, Kind, PartEvent, Probe, Spec, until};
use super::ports::{Listeners, Ports};
use super::postgres::create;
use super::postgres::find::Installation;
use super::postgres::server::Server;
use super::tls::LocalTls;
use super::welcome::Call;
use super::{death, welcome};
use crate::http;
use crate::progress::Progress;
use crate::settings::Environment;
use crate::settings::local::PartSettings;
use crate::settings::sizing::LocalMemory;
use crate::settings::up::UnixArgs;

/// How long a database may take to start. It may have to replay much of its log after a crash.
const DATABASE_START: Duration = Duration::from_mins(5);
const ROLE_START: Duration = Duration::from_secs(30);
/// The signals that stop a database, each with its timeout. A fast shutdown writes a checkpoint; if that takes too
/// long, the next start can replay the log instead.
const DATABASE_STOP: &[(Signal, Duration)] =
    &[(Signal::SIGINT, Duration::from_secs(20)), (Signal::SIGQUIT, Duration::from_secs(5))];
const ROLE_STOP: &[(Signal, Duration)] = &[(Signal::SIGTERM, Duration::from_secs(10))];
const READY_POLL: Duration = Duration::from_millis(50);
const READY_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval at which `tercet up` prints what it is waiting for, while the cluster is not ready.
const WAITING_REPORT_INTERVAL: Duration = Duration::from_secs(20);
/// How long a ready cluster waits for parts that are still starting, such as a database that is
/// replaying its log.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial and maximum backoff between attempts to start a part.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(1));

/// Everything needed to create the parts.
pub(super) struct Plan {
    pub(super) dir: DataDir,
    pub(super) run_dir: PathBuf,
    pub(super) account: Account,
    pub(super) installation: Installation,
    pub(super) manifest: Manifest,
    pub(super) archive: Option<tercet_archive::Location>,
    /// Allocates further ports.
    pub(super) ports: Ports,
    /// Where each frontend listens for clients.
    pub(super) frontends: Vec<Listeners>,
    pub(super) unix: UnixArgs,
    pub(super) password: bool,
    pub(super) settings: PartSettings,
    /// The shares of memory for each frontend and each worker. A worker that is added later gets as much as the
    /// others, which the unused part of their shares makes up for.
    pub(super) memory: LocalMemory,
    pub(super) tls: Option<LocalTls>,
}

impl Plan {
    /// Whether there is one copy. The only frontend is then a `tercet serve`, which is the worker too.
    fn has_one_database(&self) -> bool {
        self.manifest.workers.len() == 1
    }
}

pub(super) struct Cluster {
    /// The workers' databases. Those of workers that are added later go at the end.
    databases: RefCell<Vec<Handle>>,
    workers: RefCell<Vec<Handle>>,
    frontends: Vec<Handle>,
    client: http::Client,
    dir: DataDir,
    /// The psql command line for the first worker's database.
    pub(super) psql: String,
    progress: Progress,
    factory: RefCell<PartFactory>,
    /// The lock that lets only one worker be added, replaced or removed at a time.
    adding: tokio::sync::Mutex<()>,
}

/// Creates parts, including those added later.
struct PartFactory {
    plan: Plan,
    exe: PathBuf,
    /// Where the frontends listen for workers.
    grpc: Vec<SocketAddr>,
    client: http::Client,
    hurry: CancellationToken,
    news: mpsc::Sender<PartEvent>,
}

impl PartFactory {
    fn part(&self, spec: Spec) -> Handle {
        Handle::new(spec, self.hurry.clone(), self.news.clone())
    }

    /// Creates the two parts for the worker `id`, its database and the worker itself, without starting them.
    fn node(&mut self, id: &str) -> anyhow::Result<(Handle, Handle)> {
        let server = Server::new(&self.plan.dir, &self.plan.run_dir, id);
        server.configure(&self.plan.dir, &self.plan.account, self.plan.memory.per_worker)?;
        let metrics = self.plan.ports.internal()?;
        let spec = worker(self, id, &server, metrics);
        let Plan { dir, installation, account, .. } = &self.plan;
        Ok((self.part(database(dir, installation, account, id, server)), self.part(spec)))
    }
}

impl Cluster {
    /// Creates the parts without starting them.
    pub(super) fn new(
        mut plan: Plan,
        hurry: &CancellationToken,
        news: mpsc::Sender<PartEvent>,
        progress: Progress,
    ) -> anyhow::Result<Self> {
        let client = http::Client::with_tls("http:", plan.tls.as_ref().map(|tls| tls.client.clone()))?;
        let exe = std::env::current_exe().context("finding this program")?;
        // Chosen once: workers are given these addresses, so a restarted frontend must reuse its
        // own.
        let grpc = plan.frontends.iter().map(|_| plan.ports.internal()).collect::<anyhow::Result<_>>()?;
        let ids = plan.manifest.workers.clone();
        let psql = ids.first().map(|id| Server::new(&plan.dir, &plan.run_dir, id).psql());
        let dir = plan.dir.clone();
        let mut factory = PartFactory { plan, exe, grpc, client: client.clone(), hurry: hurry.clone(), news };
        let nodes: Vec<_> = ids.iter().map(|id| factory.node(id)).collect::<anyhow::Result<_>>()?;
        let (databases, mut workers): (_, Vec<_>) = nodes.into_iter().unzip();
        workers.retain(|_| !factory.plan.has_one_database());
        let frontends =
            (0..factory.grpc.len()).map(|index| factory.part(frontend(&factory, index))).collect();
        Ok(Self {
            databases: RefCell::new(databases),
            workers: RefCell::new(workers),
            frontends,
            client,
            dir,
            psql: psql.unwrap_or_default(),
            progress,
            factory: RefCell::new(factory),
            adding: tokio::sync::Mutex::new(()),
        })
    }

    /// Adds and starts a worker with its own database. The frontend discovers it from its
    /// heartbeats and gives it a share of the ring.
    async fn add_node(&self) -> anyhow::Result<String> {
        let _one_at_a_time = self.adding.lock().await;
        self.require_cluster("adding a worker")?;
        let id = self.factory.borrow().plan.manifest.next_worker();
        // An addition that was cut short may have left the database behind.
        if !create::missing(&self.dir, std::slice::from_ref(&id))?.is_empty() {
            self.progress.step(&format!("making the database of {id}"));
            self.create_database(&id).await?;
        }
        let (database, worker) = {
            let mut factory = self.factory.borrow_mut();
            let node = factory.node(&id)?;
            let manifest = &mut factory.plan.manifest;
            manifest.workers.push(id.clone());
            self.dir.set_manifest(manifest)?;
            node
        };
        self.databases.borrow_mut().push(database.clone());
        self.workers.borrow_mut().push(worker.clone());
        for part in [database, worker] {
            part.act(Action::Start).await.map_err(|error| anyhow::anyhow!(error))?;
        }
        Ok(format!("{id} is added and started; it joins the ring and gets its share: see `tercet status`"))
    }

    fn require_cluster(&self, what: &str) -> anyhow::Result<()> {
        if self.factory.borrow().plan.has_one_database() {
            bail!("{what} needs a cluster: start one in another --data-dir, and restore a backup there");
        }
        Ok(())
    }

    /// Creates an empty database for the worker `id`, and returns the new path of anything that was in its place.
    async fn create_database(&self, id: &str) -> anyhow::Result<Vec<PathBuf>> {
        let installation = self.factory.borrow().plan.installation.clone();
        let account = self.factory.borrow().plan.account.clone();
        create::create(&self.dir, &installation, &account, &[id.to_owned()], WAL_SEGMENT_MIB).await
    }

    /// Returns the database of the worker `id` and the worker itself, or `None` if there is no such worker.
    fn node(&self, id: &str) -> Option<[Handle; 2]> {
        let worker = self.workers.borrow().iter().find(|worker| worker.id() == id).cloned()?;
        let database_id = format!("{id}-db");
        let database = self.databases.borrow().iter().find(|part| part.id() == database_id).cloned()?;
        Some([database, worker])
    }

    /// Moves a worker's lost or damaged database aside and gives it an empty one. The worker joins
    /// the ring as a new member and gets its share.
    async fn replace_database(&self, id: &str) -> anyhow::Result<String> {
        let _one_at_a_time = self.adding.lock().await;
        self.require_cluster("replacing a database")?;
        let parts = self.node(id).with_context(|| format!("there is no worker {id:?}"))?;
        // A typo must not discard a working database.
        if parts[0].status().pid.is_some() {
            bail!(
                "{id}-db runs: if its data is to be replaced all the same, stop it first with `tercet node stop {id}-db`"
            );
        }
        for part in parts.iter().rev() {
            part.act(Action::Stop).await.map_err(anyhow::Error::msg)?;
        }
        self.progress.step(&format!("making an empty database for {id}"));
        let aside = self.create_database(id).await?;
        for part in &parts {
            part.act(Action::Start).await.map_err(anyhow::Error::msg)?;
        }
        let aside = aside.first().map(|aside| format!("; what was there is in {}", aside.display()));
        Ok(format!(
            "{id} has an empty database and gets its share of the ring: see `tercet status`{}",
            aside.unwrap_or_default()
        ))
    }

    pub(super) fn logs(&self) -> Vec<PathBuf> {
        self.parts().iter().map(|part| part.status().log).collect()
    }

    /// Starts all parts, each worker after its database, and waits until clients can read and
    /// write. Parts that fail are reported and retried (see [`super::part`]) while the others
    /// serve. Fails if the frontend or all workers fail to start.
    pub(super) async fn start(
        &self,
        news: &mut mpsc::Receiver<PartEvent>,
        call: &Call,
    ) -> anyhow::Result<()> {
        let (databases, workers) = (self.databases.borrow().clone(), self.workers.borrow().clone());
        let (n, version) = (databases.len(), self.factory.borrow().plan.installation.version.to_string());
        let mut starts = JoinSet::new();
        let frontend = self.frontends[0].clone();
        if let [database] = &databases[..] {
            self.progress.step(&format!("starting PostgreSQL {version} and `tercet serve`"));
            starts.spawn_local(start_node(database.clone(), frontend));
        } else {
            self.progress.step(&format!("starting {n} PostgreSQL {version}, {n} workers and the frontend"));
            starts.spawn_local(async move { frontend.act(Action::Start).await.into_iter().collect() });
        }
        for (database, worker) in databases.into_iter().zip(workers) {
            starts.spawn_local(start_node(database, worker));
        }
        let mut failed = BTreeSet::new();
        let mut ready = pin!(self.wait_until_ready(&self.frontends[0]));
        // The deadline for stragglers, set once the cluster is ready.
        let mut deadline = None;
        while deadline.is_none() || !starts.is_empty() {
            tokio::select! {
                biased;
                Some(news) = news.recv() => {
                    match &news {
                        PartEvent::Failed(failure) if failure.kind == Kind::Frontend => bail!(failure.describe()),
                        PartEvent::Failed(failure) => {
                            failed.insert(node_of(&failure.id).to_owned());
                            if failed.len() == n {
                                bail!("no worker has come up; {}", failure.describe());
                            }
                        }
                        PartEvent::Recovered { id, .. } => _ = failed.remove(node_of(id)),
                    }
                    self.progress.say(&call.tell(&news));
                }
                Some(outcome) = starts.join_next() => {
                    let texts: Vec<String> = outcome.context("starting a process")?;
                    // Print only the unusual starts.
                    texts.iter().filter(|text| text.contains('(')).for_each(|text| self.progress.say(text));
                    if starts.is_empty() && deadline.is_none() {
                        self.progress.step("waiting until every key has a quorum");
                    }
                }
                () = &mut ready, if deadline.is_none() => {
                    deadline = Some(tokio::time::Instant::now() + STRAGGLER_TIMEOUT);
                }
                () = until(deadline) => {
                    // The remaining starts continue in the background.
                    starts.detach_all();
                }
            }
        }
        // The standbys start last, so that `frontend` is the active one.
        for (index, standby) in self.frontends.iter().enumerate().skip(1) {
            standby.act(Action::Start).await.map_err(anyhow::Error::msg)?;
            self.wait_until_ready(standby).await;
            let listeners = self.factory.borrow().plan.frontends[index];
            self.progress.say(&format!("{} is ready: {listeners}", standby.id()));
        }
        Ok(())
    }

    /// Fetches the cluster status; `None` if the frontend does not answer or does not know the
    /// ring. Records drained workers, so that the next start does not need them.
    pub(super) async fn poll_ring(&self) -> Option<ClusterStatus> {
        let frontend = self.frontends.iter().map(Handle::status).find(|frontend| frontend.pid.is_some())?;
        let (url, password) = (frontend.address + "/admin/status", self.dir.password());
        let (code, body) = self.client.get(&url, password.as_deref(), READY_TIMEOUT).await.ok()?;
        let status: ClusterStatus = serde_json::from_slice(&body).ok().filter(|_| code == 200)?;
        if status.epoch == 0 {
            return None;
        }
        self.update_manifest(|manifest| note_drained(manifest, &status));
        Some(status)
    }

    /// Changes the manifest's list of drained workers, and saves it if `change` returns true.
    fn update_manifest(&self, change: impl FnOnce(&mut Manifest) -> bool) {
        let mut factory = self.factory.borrow_mut();
        let manifest = &mut factory.plan.manifest;
        if change(manifest)
            && let Err(error) = self.dir.set_manifest(manifest)
        {
            self.progress.say(&format!("the list of drained workers cannot be saved: {error:#}"));
        }
    }

    async fn wait_until_ready(&self, frontend: &Handle) {
        let url = frontend.status().address + "/readyz";
        let mut deadline = tokio::time::Instant::now() + WAITING_REPORT_INTERVAL;
        loop {
            let answer = self.client.get(&url, None, READY_TIMEOUT).await;
            if matches!(answer, Ok((200, _))) {
                return;
            }
            if tokio::time::Instant::now() >= deadline {
                let text = match answer {
                    Ok((status, body)) => {
                        format!("{status} {}", String::from_utf8_lossy(&body[..body.len().min(300)]))
                    }
                    Err(error) => error.to_string(),
                };
                self.progress.say(&format!("not ready yet; {url} answers: {}", text.trim()));
                deadline += WAITING_REPORT_INTERVAL;
            }
            tokio::time::sleep(READY_POLL).await;
        }
    }

    /// Stops the frontends first and the databases last.
    pub(super) async fn stop(&self) {
        let (databases, workers) = (self.databases.borrow().clone(), self.workers.borrow().clone());
        for group in [self.frontends.clone(), workers, databases] {
            let mut stops = JoinSet::new();
            for part in group {
                stops.spawn_local(
                    async move { (part.act(Action::Stop).await, part.status().was_stop_forced) },
                );
            }
            while let Some(outcome) = stops.join_next().await {
                if let Ok((Ok(text), true)) = outcome {
                    self.progress.say(&text);
                }
            }
        }
    }
}

/// Starts a worker's database, then the worker as soon as the database runs. Returns once the first
/// outcome is known, with a message for each part that is running.
async fn start_node(database: Handle, worker: Handle) -> Vec<String> {
    let first = database.act(Action::Start).await;
    let before = worker.status();
    match first {
        Ok(text) => std::iter::once(text).chain(worker.act(Action::Start).await).collect(),
        Err(_) => {
            tokio::task::spawn_local(async move {
                database.until_it_runs().await;
                // Skip it if the user has started or stopped the worker meanwhile.
                if worker.status().since == before.since {
                    // The part reports its own failure.
                    let _ = worker.act(Action::Start).await;
                }
            });
            Vec::new()
        }
    }
}

/// The worker that a part belongs to.
pub(super) fn node_of(part: &str) -> &str {
    part.trim_end_matches("-db")
}

/// Updates the manifest's drained workers from the ring. Returns whether anything changed.
fn note_drained(manifest: &mut Manifest, status: &ClusterStatus) -> bool {
    let mut news = false;
    for worker in &status.workers {
        news |= match (worker.role, worker.partitions) {
            (Role::Leaving, 0) => status.ring.change.is_none() && manifest.drained(worker.id.as_str()),
            (Role::Member, _) | (_, 1..) => manifest.stays(worker.id.as_str()),
            (Role::Joining | Role::Spare | Role::Replaced, 0) => false,
        };
    }
    news
}

impl Supervised for Cluster {
    /// All parts, as `tercet node list` shows them.
    fn parts(&self) -> Vec<Handle> {
        let (workers, databases) = (self.workers.borrow(), self.databases.borrow());
        self.frontends.iter().chain(workers.iter()).chain(databases.iter()).cloned().collect()
    }

    async fn add_worker(&self) -> anyhow::Result<String> {
        self.add_node().inspect(|_| self.progress.finish()).await
    }

    async fn replace(&self, id: &str) -> anyhow::Result<String> {
        self.replace_database(id).inspect(|_| self.progress.finish()).await
    }

    /// Stops a drained worker and its database, forgets both parts, and deletes the database. The manifest keeps the
    /// worker's name, so that no later worker gets it.
    async fn remove(&self, id: &str) -> anyhow::Result<String> {
        let _one_at_a_time = self.adding.lock().await;
        // Someone may have cancelled the drain.
        let holds_data = |status: ClusterStatus| {
            status.workers.iter().any(|worker| worker.id.as_str() == id && worker.partitions > 0)
        };
        let is_in_use = self.poll_ring().await.is_some_and(holds_data);
        if is_in_use || !self.factory.borrow().plan.manifest.drained.iter().any(|drained| drained == id) {
            bail!("{id:?} is not drained, so its data stays");
        }
        for part in self.node(id).iter().flatten().rev() {
            part.act(Action::Stop).await.map_err(anyhow::Error::msg)?;
        }
        for parts in [&self.workers, &self.databases] {
            parts.borrow_mut().retain(|part| node_of(part.id()) != id);
        }
        let database = self.dir.databases().join(id);
        if database.exists() {
            let shown = database.display().to_string();
            let deleted = tokio::task::spawn_blocking(move || std::fs::remove_dir_all(database)).await?;
            deleted.with_context(|| format!("{id} is stopped, but {shown} cannot be deleted"))?;
        }
        Ok(format!("{id} is removed and its database deleted; the other workers hold its keys"))
    }

    async fn look(&self, drained: Option<String>) {
        if let Some(worker) = drained {
            self.update_manifest(|manifest| manifest.drained(&worker));
        }
        self.poll_ring().await;
    }

    fn print_result(&self, text: &str) {
        self.progress.say(text);
    }
}

pub(super) fn database(
    dir: &DataDir,
    installation: &Installation,
    account: &Account,
    id: &str,
    server: Server,
) -> Spec {
    let (installation, account) = (installation.clone(), account.clone());
    Spec {
        id: format!("{id}-db"),
        kind: Kind::Database,
        address: server.socket_dir.display().to_string(),
        log: dir.logs().join(format!("{id}-db.log")),
        probe: Probe::Database(server.place()),
        command: Box::new(move || server.command(&installation, &account)),
        start_deadline: DATABASE_START,
        stop: DATABASE_STOP,
        pauses: pauses(),
    }
}

fn worker(factory: &PartFactory, id: &str, server: &Server, metrics: SocketAddr) -> Spec {
    let PartFactory { plan, grpc, .. } = factory;
    let mut args = vec![
        "worker".to_owned(),
        flag("id", id),
        flag("cluster-id", &plan.manifest.cluster_id),
        flag("cluster-secret-file", plan.dir.cluster_secret_file().display()),
        flag("postgres", server.connection()),
        // The frontend learns the port from heartbeats.
        flag("listen", "127.0.0.1:0"),
        flag("metrics-listen", metrics),
        flag("frontends", grpc.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",")),
    ];
    args.extend(plan.memory.per_worker.map(|bytes| flag("memory-bytes", bytes)));
    // Where all workers share few cores, fewer and larger commits are worth more than commits that
    // overlap: on two cores one writer each was measured 15 to 25 % faster than two (SET, 50
    // clients, no pipeline).
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if cores <= plan.manifest.workers.len() && plan.settings.set("TERCET_WRITERS").is_none() {
        args.push(flag("writers", 1));
    }
    role(factory, id.to_owned(), Kind::Worker, args, metrics)
}

fn frontend(factory: &PartFactory, index: usize) -> Spec {
    let PartFactory { plan, grpc, .. } = factory;
    let Listeners { resp, rest, sentinel } = plan.frontends[index];
    let id = if index == 0 { "frontend".to_owned() } else { format!("frontend{}", index + 1) };
    let mut args = match &plan.manifest.workers[..] {
        [only] => {
            let database = Server::new(&plan.dir, &plan.run_dir, only).connection();
            vec![
                "serve".to_owned(),
                flag("id", only),
                flag("postgres", database),
                flag("listen", "127.0.0.1:0"),
            ]
        }
        workers => vec![
            "frontend".to_owned(),
            flag("cluster-secret-file", plan.dir.cluster_secret_file().display()),
            flag("workers", workers.join(",")),
            flag("listen", grpc[index]),
        ],
    };
    args.extend([
        flag("cluster-id", &plan.manifest.cluster_id),
        flag("resp", resp),
        flag("rest", rest),
        flag("frontend-name", &id),
        flag("command-template", Call::from_anywhere(&plan.dir).command(tercet_coordinator::health::WORDS)),
    ]);
    args.extend(plan.memory.per_frontend.map(|bytes| flag("memory-bytes", bytes)));
    args.extend(plan.unix.flags(index));
    args.extend(sentinel.map(|address| flag("sentinel", address)));
    args.extend(plan.archive.iter().map(|archive| flag("archive", archive)));
    if plan.settings.set("TERCET_SNAPSHOT_DIR").is_none() {
        args.push(flag("snapshot-dir", plan.dir.snapshots().display()));
        args.push("--private-snapshot-dir".to_owned());
    }
    if plan.password {
        args.push(flag("password-file", plan.dir.password_file().display()));
    }
    role(factory, id, Kind::Frontend, args, welcome::dial(rest))
}

fn pauses() -> BackoffPolicy {
    BackoffPolicy::new(PAUSES.0, PAUSES.1, 0.2)
}

fn flag(key: &str, value: impl std::fmt::Display) -> String {
    format!("--{key}={value}")
}

/// A part that runs this same binary. It gets the user's other settings as TERCET_… variables.
fn role(factory: &PartFactory, id: String, kind: Kind, mut args: Vec<String>, address: SocketAddr) -> Spec {
    let PartFactory { plan, exe, client, .. } = factory;
    let (exe, settings) = (exe.clone(), plan.settings.clone());
    args.extend(plan.tls.iter().flat_map(|tls| match plan.has_one_database() {
        true => tls.client_port_flags(),
        false => tls.flags(kind),
    }));
    if settings.set("TERCET_THREADS").is_none() {
        args.push(flag("threads", crate::settings::threads::for_local_part()));
    }
    let url = http::base_url(&address.to_string(), kind == Kind::Frontend && plan.tls.is_some());
    Spec {
        kind,
        address: url.clone(),
        log: plan.dir.logs().join(format!("{id}.log")),
        id,
        command: Box::new(move || {
            let mut command = Command::new(&exe);
            command.args(&args).arg("--exit-with-parent");
            settings.pass_to(command.as_std_mut());
            command.stdin(Stdio::piped());
            death::in_own_session(&mut command);
            death::with_parent(&mut command, Signal::SIGKILL);
            command
        }),
        probe: Probe::Http(client.clone(), format!("{url}/healthz")),
        start_deadline: ROLE_START,
        stop: ROLE_STOP,
        pauses: pauses(),
    }
}
