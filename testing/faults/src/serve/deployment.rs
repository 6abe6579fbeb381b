//! Two processes of `tercet serve`, on a PostgreSQL with a streaming standby.
//!
//! ```text
//!   clients ─┬─▶ process 0 ─▶ switch 0 ─┬─▶ endpoint ─▶ primary ─▶ standby
//!            └─▶ process 1 ─▶ switch 1 ─┘
//! ```
//!
//! The endpoint follows the primary, as the address of a managed database does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use tercet_harness::binary::Binary;
use tercet_harness::postgres::{ROLE, TestPostgres, programs};
use tercet_harness::sql;
use tercet_harness::status::{Condition, Status};
use tercet_harness::wait::until;
use tokio::net::{TcpListener, UnixStream};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::process::Process;
use crate::proxy::{Direction, Proxies};

/// The time limit of every wait. It is far above the goals, since the clients' stalls measure the actual times.
pub(super) const DEADLINE: Duration = Duration::from_secs(90);
pub(super) const POLL: Duration = Duration::from_millis(100);
/// The primary keeps enough of its log for a standby that was away.
const SETTINGS: &[&str] = &["wal_keep_size=1GB"];
const SOCKET: &str = ".s.PGSQL.5432";

pub(super) struct Deployment {
    pub(super) processes: Vec<Process>,
    /// The switch of each process's connections to the database.
    pub(super) switches: [Direction; 2],
    pub(super) binary: Binary,
    /// The name of the database.
    database: String,
    /// The URL at which an application reaches the database, past the processes' switches.
    pub(super) url: String,
    pub(super) primary: TestPostgres,
    pub(super) standby: TestPostgres,
    logs: tempfile::TempDir,
    /// The directory of the archive, the snapshots and the dump.
    files: tempfile::TempDir,
    /// The socket to which the endpoint leads new connections.
    endpoint: watch::Sender<PathBuf>,
    _relays: JoinSet<()>,
    proxies: Proxies,
}

impl Deployment {
    /// Starts all parts. With `has_places`, the processes have an archive and a `snapshot-dir`, and otherwise an outbox.
    pub(super) async fn start(
        binary: &Binary,
        is_synchronous: bool,
        has_places: bool,
    ) -> anyhow::Result<Self> {
        let primary = TestPostgres::start(SETTINGS);
        let database = primary.create_database();
        let (_, database) = database.rsplit_once("dbname=").context("it names the database")?;
        if is_synchronous {
            // Standbys inherit this, so a promoted one commits nothing until it has a standby itself.
            execute(&primary, "ALTER SYSTEM SET synchronous_standby_names = '*'").await?;
            execute(&primary, "SELECT pg_reload_conf()").await?;
        }
        let standby = primary.start_standby();

        let (listener, endpoint) =
            (TcpListener::bind("127.0.0.1:0").await?, watch::Sender::new(primary.socket_dir().join(SOCKET)));
        let (address, mut relays) = (listener.local_addr()?, JoinSet::new());
        relays.spawn(relay(listener, endpoint.subscribe()));
        let mut deployment = Self {
            processes: Vec::new(),
            switches: [Direction::new(), Direction::new()],
            binary: binary.clone(),
            database: database.to_owned(),
            url: format!("postgres://{ROLE}@{address}/{database}"),
            primary,
            standby,
            logs: tempfile::tempdir()?,
            files: tempfile::tempdir()?,
            endpoint,
            _relays: relays,
            proxies: Proxies::default(),
        };
        let options = if has_places { deployment.places() } else { vec!["--outbox=yes".to_owned()] };
        for (nth, switch) in deployment.switches.iter().enumerate() {
            let ways = [switch.clone(), switch.clone()];
            let proxy = deployment.proxies.open(address, move |_| ways.clone()).await?;
            let log = deployment.logs.path().join(format!("serve-{nth}.log"));
            let url = format!("postgres://{ROLE}@{proxy}/{database}");
            deployment.processes.push(Process::start(binary, &url, &options, log)?);
        }
        Ok(deployment)
    }

    pub(super) fn archive(&self) -> PathBuf {
        self.files.path().join("archive")
    }

    pub(super) fn snapshot_dir(&self) -> PathBuf {
        self.files.path().join("snapshots")
    }

    /// Returns the options that give a process the archive and the `snapshot-dir`.
    pub(super) fn places(&self) -> Vec<String> {
        vec![
            format!("--archive={}", self.archive().display()),
            format!("--snapshot-dir={}", self.snapshot_dir().display()),
        ]
    }

    /// Dumps the database, in the place of any earlier dump.
    pub(super) async fn dump(&self) -> anyhow::Result<()> {
        self.run_on_dump("pg_dump", &["--format=custom", "--dbname", &self.database, "--file"]).await
    }

    /// Replaces the database's contents by those of the dump.
    pub(super) async fn restore(&self) -> anyhow::Result<()> {
        // Dropping the tables can deadlock with a process that still commits.
        let arguments = ["--clean", "--single-transaction", "--dbname", &self.database];
        until(DEADLINE, POLL, async || self.run_on_dump("pg_restore", &arguments).await).await
    }

    /// Restores the dump into a new database on the same server, and starts a process on that.
    pub(super) async fn start_copy(&self, options: &[String]) -> anyhow::Result<Process> {
        let copy = self.primary.create_database();
        self.run_on_dump("pg_restore", &["--exit-on-error", "--dbname", &copy]).await?;
        Process::start(&self.binary, &copy, options, self.logs.path().join("copy.log"))
    }

    /// Runs one of PostgreSQL's programs as the database's owner, with the dump's path as its last argument.
    async fn run_on_dump(&self, program: &str, arguments: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new(programs().join(program));
        command.args(["--username", ROLE, "--host"]).arg(self.primary.socket_dir());
        let output = command.args(arguments).arg(self.files.path().join("dump")).output().await?;
        ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Waits until the other process has taken over from `holder`.
    pub(super) async fn taken_over(&self, holder: usize) -> anyhow::Result<()> {
        let has_taken_over = async || {
            ensure!(self.processes[1 - holder].is_holder().await?, "the other process still stands by");
            Ok(())
        };
        until(DEADLINE, POLL, has_taken_over).await
    }

    /// Waits until the database's standby streams, one process serves, and the other forwards to it. Returns the one that
    /// serves.
    pub(super) async fn whole(&self) -> anyhow::Result<usize> {
        until(DEADLINE, POLL, async || {
            let streams = execute(&self.primary, "SELECT FROM pg_stat_replication WHERE state = 'streaming'");
            ensure!(streams.await? > 0, "the database has no standby");
            let holds = [self.processes[0].is_holder().await?, self.processes[1].is_holder().await?];
            ensure!(holds[0] != holds[1], "not exactly one process serves: {holds:?}");
            Ok(usize::from(holds[1]))
        })
        .await
    }

    pub(super) async fn conditions(&self, process: usize) -> anyhow::Result<Vec<Condition>> {
        Ok(serde_json::from_str::<Status>(&self.processes[process].get("/admin/status").await?)?.conditions)
    }

    /// Waits until the standby has all that the primary has committed so far.
    pub(super) async fn replicated(&self) -> anyhow::Result<()> {
        let session = session(&self.primary).await?;
        let now: String = session.query_one("SELECT pg_current_wal_flush_lsn()::text", &[]).await?.get(0);
        let has_it = format!("SELECT FROM pg_stat_replication WHERE flush_lsn >= '{now}'");
        until(DEADLINE, POLL, async || {
            ensure!(session.execute(&has_it, &[]).await? > 0, "the standby is behind");
            Ok(())
        })
        .await
    }

    /// Promotes the standby in place of a primary that was killed, and gives it a new standby.
    pub(super) async fn promote(&mut self) -> anyhow::Result<()> {
        self.endpoint.send_replace(self.standby.socket_dir().join(SOCKET));
        execute(&self.standby, "SELECT pg_promote()").await?;
        let next = self.standby.start_standby();
        self.primary = std::mem::replace(&mut self.standby, next);
        Ok(())
    }

    pub(super) fn copy_logs(&self, to: &Path) -> anyhow::Result<()> {
        crate::cluster::copy_files(self.logs.path(), to)
    }
}

async fn session(server: &TestPostgres) -> anyhow::Result<tokio_postgres::Client> {
    sql::connect(tokio_postgres::Config::new().host_path(server.socket_dir()).user("postgres")).await
}

/// Runs a statement as the superuser, and returns the number of its rows.
async fn execute(server: &TestPostgres, statement: &str) -> anyhow::Result<u64> {
    session(server).await?.execute(statement, &[]).await.context(statement.to_owned())
}

/// Leads each connection to the socket that `target` names at that moment.
async fn relay(listener: TcpListener, target: watch::Receiver<PathBuf>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let socket = target.borrow().clone();
        tokio::spawn(async move {
            client.set_nodelay(true)?;
            tokio::io::copy_bidirectional(&mut client, &mut UnixStream::connect(socket).await?).await
        });
    }
}
