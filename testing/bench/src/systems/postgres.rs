//! One PostgreSQL: as people would use it for searches instead, or as an application's own server.
//!
//! Clients come over TCP, as to the other systems. It is driven by pgbench, with prepared statements and a thread per core.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use nix::sys::signal::Signal;
use tercet_harness::ports::free_port;
use tercet_harness::sql::connect;
use tercet_harness::up::directory;
use tercet_machine::postgres::user::ServerUser;
use tokio::process::{Child, Command};
use tokio_postgres::Client;

use super::command::{command, end, finish};
use super::{Installation, durable, pgbench};
use crate::load::FILL_DEADLINE;
use crate::load::work::{self, Work};
use crate::sample::{Sample, Span};

const USER: &str = "bench";
const START_DEADLINE: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(50);
/// On top of the time that it is told to run.
const PGBENCH_DEADLINE: Duration = Duration::from_mins(1);
/// The name of an ordinary role, and of its database.
const GUEST: &str = "guest";
/// The connections of the application that [`Postgres::transactions`] imitates.
const APPLICATION_CLIENTS: usize = 8;
/// Every server has these settings, whatever its others are.
const SETTINGS: [&str; 2] = ["max_connections=200", "shared_buffers=1GB"];

#[derive(Debug)]
pub(crate) struct Postgres {
    programs: PathBuf,
    password: String,
    user: ServerUser,
    pub(super) at: SocketAddr,
    /// The server's process, or `None` until it has been started.
    server: Option<Child>,
    dir: tempfile::TempDir,
}

impl Postgres {
    /// Starts a server with the settings of `tercet postgres-settings`.
    pub(crate) async fn start(place: &Installation) -> anyhow::Result<Self> {
        let tuning = place.tercet.call(&["postgres-settings", "--json"]).await?;
        Self::tuned(place, serde_json::from_str(&tuning)?).await
    }

    /// Starts a server with PostgreSQL's own defaults.
    pub(super) async fn ordinary(place: &Installation) -> anyhow::Result<Self> {
        Self::tuned(place, BTreeMap::new()).await
    }

    async fn tuned(place: &Installation, tuning: BTreeMap<String, String>) -> anyhow::Result<Self> {
        let mut postgres = Self {
            programs: place.postgres.clone(),
            password: String::from_utf8(work::random_text(&mut rand::rng(), 24))?,
            user: ServerUser::choose(None)?,
            at: free_port()?,
            server: None,
            dir: directory(&place.dir)?,
        };
        postgres.initdb().await.context("making a database")?;
        postgres.run(tuning).await?;
        postgres.check_durable().await?;
        Ok(postgres)
    }

    pub(super) async fn check_durable(&self) -> anyhow::Result<()> {
        durable::check_postgres("PostgreSQL", &self.config()).await
    }

    pub(super) fn pid(&self) -> Option<i32> {
        self.server.as_ref()?.id().map(u32::cast_signed)
    }

    /// Creates a role without privileges and a database that it owns, and returns their URL.
    pub(super) async fn create_database(&self) -> anyhow::Result<String> {
        let (client, password) = (self.connect().await?, &self.password);
        client.batch_execute(&format!("CREATE ROLE {GUEST} LOGIN PASSWORD '{password}'")).await?;
        client.batch_execute(&format!("CREATE DATABASE {GUEST} OWNER {GUEST}")).await?;
        Ok(format!("postgres://{GUEST}:{password}@{}/{GUEST}", self.at))
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn program(&self, name: &str) -> Command {
        let mut command = command(self.programs.join(name));
        command.env("PGPASSWORD", &self.password);
        command
    }

    async fn initdb(&self) -> anyhow::Result<()> {
        let data = self.data();
        std::fs::create_dir(&data)?;
        let secret = self.dir.path().join("password");
        std::fs::write(&secret, &self.password)?;
        for (path, mode) in [(&data, 0o700), (&secret, 0o600)] {
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
            self.user.hand_over(path)?;
        }
        let mut initdb = self.program("initdb");
        initdb.arg("--pgdata").arg(data).arg("--pwfile").arg(&secret).arg(format!("--username={USER}"));
        // The same options as `tercet up`, except for authentication. That must be cheap, because
        // pgbench reconnects for each measurement.
        initdb.args(["--encoding=UTF8", "--locale=C", "--data-checksums", "--auth=md5"]);
        self.user.run(initdb.as_std_mut());
        finish(&mut initdb, START_DEADLINE).await?;
        Ok(std::fs::remove_file(&secret)?)
    }

    /// Starts the server, and waits until it answers.
    async fn run(&mut self, tuning: BTreeMap<String, String>) -> anyhow::Result<()> {
        let mut postgres = self.program("postgres");
        postgres.arg("-D").arg(self.data());
        let own = [
            format!("listen_addresses={}", self.at.ip()),
            format!("port={}", self.at.port()),
            "unix_socket_directories=".to_owned(),
        ];
        // Of two values for one setting, the later one counts.
        let tuning = tuning.iter().map(|(name, value)| format!("{name}={value}"));
        for setting in tuning.chain(own).chain(SETTINGS.map(str::to_owned)) {
            postgres.arg("-c").arg(setting);
        }
        let log = self.dir.path().join("postgres.log");
        let file = std::fs::File::create(&log)?;
        postgres.stdout(file.try_clone()?).stderr(file);
        self.user.run(postgres.as_std_mut());
        let (config, begun) = (self.config(), Instant::now());
        let server = self.server.insert(postgres.spawn().context("starting PostgreSQL")?);
        while let Err(error) = connect(&config).await {
            if server.try_wait()?.is_some() || begun.elapsed() > START_DEADLINE {
                let log = std::fs::read_to_string(&log).unwrap_or_default();
                return Err(error.context(format!("PostgreSQL does not start:\n{log}")));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    fn config(&self) -> tokio_postgres::Config {
        let mut config = tokio_postgres::Config::new();
        config.host(self.at.ip().to_string()).port(self.at.port());
        config.user(USER).password(&self.password).dbname("postgres");
        config
    }

    pub(crate) async fn connect(&self) -> anyhow::Result<Client> {
        connect(&self.config()).await
    }

    /// Measures the SQL form of a query on documents.
    pub(crate) async fn measure(&self, work: Work, span: Span) -> anyhow::Result<Sample> {
        let work::Command::Documents(operation) = work.command else { bail!("it runs only searches") };
        let script = tempfile::NamedTempFile::new()?;
        std::fs::write(&script, operation.script().context("only queries have a script")?)?;
        let args = [format!("--file={}", script.path().display()), format!("--define=keys={}", work.keys)];
        self.rate(&args, work.clients, span.warm_up).await?;
        let per_second = self.rate(&args, work.clients, span.lasting).await?;
        Ok(Sample { seconds: span.lasting.as_secs_f64(), per_second, ..Sample::default() })
    }

    /// Creates the tables for [`Self::transactions`], at this scale of pgbench.
    pub(crate) async fn create_accounts(&self, scale: u64) -> anyhow::Result<()> {
        let mut pgbench = self.pgbench();
        finish(pgbench.args(["--initialize", &format!("--scale={scale}"), "postgres"]), FILL_DEADLINE)
            .await?;
        Ok(())
    }

    /// Runs pgbench's own transactions as fast as they go, and returns their number per second.
    pub(crate) async fn transactions(&self, lasting: Duration) -> anyhow::Result<f64> {
        self.rate(&[], APPLICATION_CLIENTS, lasting).await
    }

    /// Runs pgbench with these further arguments, and returns its transactions per second.
    async fn rate(&self, args: &[String], clients: usize, lasting: Duration) -> anyhow::Result<f64> {
        self.rate_in("postgres", args, clients, lasting).await
    }

    /// Like [`Self::rate`], in the database that has this name or URL.
    pub(super) async fn rate_in(
        &self,
        database: &str,
        args: &[String],
        clients: usize,
        lasting: Duration,
    ) -> anyhow::Result<f64> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let seconds = lasting.as_secs_f64().ceil().max(1.0) as u64;
        let mut pgbench = self.pgbench();
        pgbench.args(["--no-vacuum", "--protocol=prepared", &format!("--time={seconds}")]);
        pgbench.arg(format!("--client={clients}")).arg(format!("--jobs={}", cores.min(clients)));
        pgbench::per_second(&finish(pgbench.args(args).arg(database), lasting + PGBENCH_DEADLINE).await?)
    }

    fn pgbench(&self) -> Command {
        let mut pgbench = self.program("pgbench");
        pgbench.arg(format!("--host={}", self.at.ip())).arg(format!("--port={}", self.at.port()));
        pgbench.arg(format!("--username={USER}")).stdout(Stdio::piped());
        pgbench
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Some(server) = &mut self.server {
            // An immediate shutdown, of all its processes: nobody needs the data any more.
            end(server, Signal::SIGQUIT);
        }
    }
}
