//! A local cluster, run as a person would: `tercet up`, `tercet node`, `tercet status`.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;
use tercet_cli::datadir::{DataDir, WORKERS_DEFAULT};
use tercet_coordinator::status::{Breaker, ClusterStatus, Health, Role};
use tercet_harness::binary::{Binary, TEST_THREADS};
use tercet_harness::postgres::{self, Template};
use tercet_harness::up::{self, Part, Up};
use tercet_harness::{client, sql};

use super::http::Rest;
use super::resp::Client;
use super::{DEADLINE, eventually, processes, within};

/// The time limit for a ring change, which is slow in a test build on a busy machine.
const RING_DEADLINE: Duration = Duration::from_mins(7);
/// The interval between two polls of the status. A status request scans every partition. In a test build, faster
/// polling would starve the clients.
const STATUS_POLL: Duration = Duration::from_millis(200);

pub(crate) const FREE_PORTS: [&str; 2] = ["--resp=127.0.0.1:0", "--rest=127.0.0.1:0"];

/// Returns the program under test. `E2E_PROGRAM` can name another build, such as one for another processor.
fn binary() -> Binary {
    Binary::new(std::env::var_os("E2E_PROGRAM").unwrap_or(env!("CARGO_BIN_EXE_tercet").into()).into())
        .with_threads(TEST_THREADS)
        .with_postgres(postgres::programs())
}

/// A `tercet` command with these arguments, ignoring settings in the caller's environment.
pub(crate) fn command(args: &[&str]) -> Command {
    let mut command = binary().command(args).into_std();
    // A test build on a busy machine is slow, especially at flushing a thousand partitions.
    command.env("TERCET_REQUEST_TIMEOUT", "5s").env("TERCET_SLOW_TIMEOUT", "30s");
    command
}

/// Returns a command that runs `wrapper`, such as `nohup`, with `inner` as its further arguments and in the environment
/// of `inner`.
pub(crate) fn wrapped(wrapper: &[&str], inner: &Command) -> Command {
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(inner.get_program()).args(inner.get_args()).stdin(Stdio::null());
    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command
}

/// Runs `tercet` to completion, allowing enough time for a ring change.
pub(crate) async fn tercet(args: &[&str]) -> Output {
    let mut command = tokio::process::Command::from(command(args));
    command.kill_on_drop(true);
    let Ok(output) = tokio::time::timeout(RING_DEADLINE, command.output()).await else {
        panic!("waited {RING_DEADLINE:?} in vain: tercet {}", args.join(" "));
    };
    output.expect("tercet can be run")
}

/// A running `tercet up`. Dropping it stops it gracefully, and nothing may be left behind.
#[derive(Debug)]
pub(crate) struct Cluster {
    up: Up,
    rest_client: Rest,
}

/// A directory that a PostgreSQL of another user may pass through.
pub(crate) fn directory() -> tempfile::TempDir {
    up::directory(&std::env::temp_dir()).expect("temporary directories can be made")
}

/// Gives an empty data directory the databases that `tercet up` with these arguments would make, which spares it
/// initdb. Any other directory is left alone, so a test of the first start names one that does not exist.
fn copy_databases(dir: &Path, args: &[&str]) {
    let is_empty = std::fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none());
    // A file may name the number of workers.
    if !is_empty || args.iter().any(|arg| arg.starts_with("--config")) {
        return;
    }
    let mut words = args.iter().flat_map(|arg| arg.split('=')).skip_while(|word| *word != "--workers");
    let workers = words.nth(1).map_or(WORKERS_DEFAULT, |count| count.parse().expect("a number of workers"));
    let databases = DataDir::at(dir).expect("a valid path").databases();
    std::fs::create_dir(&databases).expect("the directory is ours");
    (1..=workers).for_each(|nth| Template::of_worker().copy_to(&databases.join(format!("w{nth}"))));
}

impl Cluster {
    /// A fresh cluster on free ports, in a directory of its own.
    pub(crate) async fn start(args: &[&str]) -> Self {
        Self::start_with_env(args, &[]).await
    }

    /// Starts a fresh cluster whose parts have one thread and one writer, as on a small machine. They then use another
    /// kind of runtime.
    pub(crate) async fn start_single_threaded(args: &[&str]) -> Self {
        Self::start_with_env(args, &[("TERCET_THREADS", "1"), ("TERCET_WRITERS", "1")]).await
    }

    /// Starts a fresh cluster with all the timeouts that users get. The other clusters give a command more time, so a
    /// test of this one must expect commands to fail on a busy machine.
    pub(crate) async fn start_with_shipped_timeouts(args: &[&str]) -> Self {
        let (dir, mut command) = (directory(), binary().command(&["up"]).into_std());
        command.args(FREE_PORTS).arg("--data-dir").arg(dir.path()).args(args);
        copy_databases(dir.path(), args);
        let mut cluster = Self::of_command(command).await.expect("the cluster comes up");
        cluster.up.own_dir = Some(dir);
        cluster
    }

    pub(crate) async fn start_with_env(args: &[&str], env: &[(&str, &str)]) -> Self {
        let dir = directory();
        let mut cluster = Self::launch(dir.path(), args, env).await;
        cluster.up.own_dir = Some(dir);
        cluster
    }

    /// Starts the cluster of the data directory `dir`, on free ports.
    pub(crate) async fn start_in(dir: &Path, args: &[&str]) -> Self {
        Self::launch(dir, args, &[]).await
    }

    /// Starts the cluster of the data directory `dir` on free ports, with `env` as settings for its parts. Panics if it
    /// does not come up.
    pub(crate) async fn launch(dir: &Path, args: &[&str], env: &[(&str, &str)]) -> Self {
        copy_databases(dir, args);
        let dir = format!("--data-dir={}", dir.display());
        let args: Vec<&str> = FREE_PORTS.iter().chain([&dir.as_str()]).chain(args).copied().collect();
        match Self::try_start(&args, env).await {
            Ok(cluster) => cluster,
            Err(error) => panic!("the cluster did not come up: {error}"),
        }
    }

    /// `tercet up` with exactly these arguments and variables, up to its `ready` line. The error is
    /// what it printed.
    pub(crate) async fn try_start(args: &[&str], env: &[(&str, &str)]) -> Result<Self, String> {
        let mut command = command(&["up"]);
        command.args(args).envs(env.iter().copied());
        Self::of_command(command).await
    }

    /// Like [`Self::try_start`], for any command that runs `tercet up`.
    pub(crate) async fn of_command(command: Command) -> Result<Self, String> {
        let up = Up::of_command(&binary(), command).await.map_err(|error| format!("{error:#}"))?;
        Ok(Self { rest_client: Rest::new(up.rest()), up })
    }

    pub(crate) fn resp(&self) -> SocketAddr {
        self.up.resp()
    }

    pub(crate) fn rest(&self) -> &Rest {
        &self.rest_client
    }

    pub(crate) fn rest_address(&self) -> SocketAddr {
        self.up.rest()
    }

    pub(crate) fn data_dir(&self) -> &Path {
        self.up.dir()
    }

    /// The pid of `tercet up` itself.
    pub(crate) fn pid(&self) -> i32 {
        self.up.pid()
    }

    /// A raw RESP connection.
    pub(crate) async fn client(&self) -> Client {
        Client::connect(self.up.resp()).await
    }

    /// A connection of the redis crate, which does not connect again by itself.
    pub(crate) async fn redis(&self) -> redis::aio::MultiplexedConnection {
        client::library(self.resp(), Some(DEADLINE)).await.expect("the frontend lets clients in")
    }

    /// `tercet node ACTION ID`, which must succeed.
    pub(crate) async fn node(&self, action: &str, id: &str) {
        self.up.node(action, id).await.expect("tercet node succeeds");
    }

    /// Runs `tercet` against this cluster.
    pub(crate) async fn tercet(&self, args: &[&str]) -> Output {
        self.up.output(args).await.expect("tercet can be run")
    }

    /// Changes the number of shards. If there are then several, this waits until each running frontend has its share.
    pub(crate) async fn reshard(&self, count: &str) {
        let reshard = async || {
            let output = self.tercet(&["shards", count]).await;
            let why = String::from_utf8_lossy(&output.stderr);
            let is_too_early =
                ["try again", "catch up first", "have no quorum"].iter().any(|it| why.contains(it));
            assert!(output.status.success() || is_too_early, "{why}");
            output.status.success().then_some(())
        };
        super::eventually("the cluster reshards", reshard).await;
        let shards: usize = count.parse().expect("a number of shards");
        if shards > 1 {
            // A frontend that has yet to hear from every worker gets its shards only later, by a move.
            let parts = self.parts().await;
            let frontends = parts.iter().filter(|part| part.kind == "frontend" && part.pid.is_some()).count();
            self.up.even_layout(shards, frontends).await.expect("the shards are spread");
        }
    }

    /// Kills the frontend, starts it again, and waits until the cluster is whole.
    pub(crate) async fn crash_frontend(&self) {
        self.node("kill", "frontend").await;
        self.node("start", "frontend").await;
        self.wait_until_whole().await;
    }

    /// The HTTP side of a frontend or a worker.
    pub(crate) async fn rest_of(&self, id: &str) -> Rest {
        Rest::new(self.part(id).await.address.trim_start_matches("http://").parse().expect("an address"))
    }

    /// A session in a worker's database. The worker ends it when it starts.
    pub(crate) async fn sql(&self, worker: &str) -> tokio_postgres::Client {
        let sockets = self.part(&format!("{worker}-db")).await.address;
        sql::connect(&sql::of_worker(sockets)).await.expect("its database runs")
    }

    pub(crate) async fn parts(&self) -> Vec<Part> {
        self.up.parts().await.expect("the parts can be listed")
    }

    pub(crate) async fn part(&self, id: &str) -> Part {
        self.up.part(id).await.expect("the part is listed")
    }

    /// The process id of a part that runs.
    pub(crate) async fn part_pid(&self, id: &str) -> i32 {
        self.part(id).await.pid.unwrap_or_else(|| panic!("{id} does not run"))
    }

    /// The frontend's view of the cluster; `None` while it does not answer.
    pub(crate) async fn status(&self) -> Option<ClusterStatus> {
        let request = self.rest_client.request(reqwest::Method::GET, "/admin/status");
        let answer = super::http::send(request).await.ok()?;
        serde_json::from_slice(&answer.body).ok()
    }

    pub(crate) async fn wait_for_status(&self, what: &str, is_so: impl Fn(&ClusterStatus) -> bool) {
        let last = RefCell::new(None);
        let is_so = async || {
            let status = self.status().await;
            last.replace(status);
            let status = last.borrow();
            status.as_ref().is_some_and(&is_so).then_some(())
        };
        within(RING_DEADLINE, STATUS_POLL, || format!("{what}; {:#?}", last.borrow()), is_so).await;
    }

    /// Waits until every worker is alive and gets requests, and every key has all its replicas.
    pub(crate) async fn wait_until_whole(&self) {
        self.wait_for_status("every worker is back", |status| {
            let flows = |worker: &tercet_coordinator::status::WorkerStatus| {
                let asked = worker.health == Health::Alive && worker.breaker == Breaker::Closed;
                asked && worker.role == Role::Member && worker.partitions > 0
            };
            let settled = status.ring.change.is_none() && status.ring.waiting.is_none();
            let whole = status.ready && status.partitions.under_replicated == 0;
            whole && settled && status.workers.iter().all(flows)
        })
        .await;
    }

    /// Waits until the ring is stable with these members, none is missing, and every partition has all
    /// its replicas.
    pub(crate) async fn wait_for_ring(&self, members: &[&str]) {
        self.wait_for_status(&format!("the ring is {members:?}"), |status| {
            let holders: Vec<&str> =
                status.workers.iter().filter(|w| w.partitions > 0).map(|w| w.id.as_str()).collect();
            let settled = status.ring.change.is_none() && status.partitions.under_replicated == 0;
            settled && status.ready && holders == members
        })
        .await;
    }

    /// Waits until neither the status, with its conditions, nor a metric names the worker.
    pub(crate) async fn wait_until_forgotten(&self, worker: &str) {
        self.wait_for_status(&format!("{worker} is forgotten"), |status| {
            status.workers.iter().all(|it| it.id.as_str() != worker)
                && status.conditions().iter().all(|it| it.part != worker)
        })
        .await;
        let metrics = self.rest().get("/metrics").await;
        assert!(metrics.text().contains("tercet_worker_health{"), "{}", metrics.text());
        assert_eq!(metrics.text().lines().find(|line| line.contains(&format!("\"{worker}\""))), None);
    }

    /// Ends `tercet up` with a signal and waits; its exit code, `None` if the signal ended it.
    pub(crate) fn signal_and_wait(&mut self, signal: Signal) -> Option<i32> {
        self.up.signal_and_wait(signal).expect("tercet up ends").code()
    }

    /// Stops the cluster gracefully, so that its directory can be reused.
    pub(crate) async fn stop(mut self) {
        assert_eq!(self.signal_and_wait(Signal::SIGTERM), Some(0));
        self.wait_until_gone().await;
    }

    /// Waits until no process of the cluster is left.
    pub(crate) async fn wait_until_gone(&self) {
        let gone = async || processes::of_directory(self.up.dir()).is_empty().then_some(());
        eventually("no process is left", gone).await;
    }

    /// Prints the parts' last log lines, for a test that failed.
    fn print_logs(&self) {
        let logs = std::fs::read_dir(self.up.dir().join("logs")).into_iter().flatten().flatten();
        for log in logs {
            let text = std::fs::read(log.path()).unwrap_or_default();
            let text = String::from_utf8_lossy(&text);
            let lines: Vec<&str> = text.lines().filter(|line| !line.contains("checkpoint")).collect();
            eprintln!("== the end of {}", log.path().display());
            for line in &lines[lines.len().saturating_sub(15)..] {
                eprintln!("{line}");
            }
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
        // Some tests have killed it already.
        let _ = self.up.end();
        let left = processes::of_directory(self.up.dir());
        if !left.is_empty() && !std::thread::panicking() {
            panic!("processes are left: {left:#?}");
        }
    }
}

pub(crate) async fn sql(connection: &str) -> tokio_postgres::Client {
    sql::connect(&connection.parse().expect("a connection string")).await.expect("its database runs")
}
