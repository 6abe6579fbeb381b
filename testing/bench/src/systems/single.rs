//! The stores that keep one copy, other than Redis: `tercet serve`, Kvrocks, and a plain PostgreSQL for BullMQ.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nix::sys::signal::Signal;
use tercet_harness::peer::Peer;
use tercet_harness::ports::free_port;
use tercet_harness::resp::Reply;
use tercet_harness::tools::is_installed;
use tercet_harness::wait::until;
use tokio::process::{Child, Command};

use super::command::{command, end};
use super::durable::refusal;
use super::postgres::Postgres;
use super::usage::Pids;
use super::{Installation, delay};

pub(crate) const KVROCKS: &str = "kvrocks";
/// The settings with which Kvrocks syncs its log before it answers a write.
const KVROCKS_DURABLE: [[&str; 2]; 2] =
    [["rocksdb.write_options.sync", "yes"], ["rocksdb.write_options.disable_wal", "no"]];
const START_DEADLINE: Duration = Duration::from_mins(1);
const POLL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Single {
    /// The address for clients. That of a plain PostgreSQL does not speak RESP.
    pub(crate) at: SocketAddr,
    /// The address of the REST gateway, which only Tercet has.
    pub(super) rest: Option<SocketAddr>,
    pub(super) url: String,
    /// The process that speaks RESP, with the directory of its files.
    server: Option<(Child, tempfile::TempDir)>,
    pub(crate) postgres: Option<Postgres>,
    /// Whether the keys that rows share are stored.
    pub(super) is_filled: bool,
}

impl Single {
    pub(super) async fn postgres(place: &Installation) -> anyhow::Result<Self> {
        let postgres = Postgres::ordinary(place).await?;
        let url = postgres.create_database().await?;
        Ok(Self {
            at: postgres.at,
            rest: None,
            url,
            server: None,
            postgres: Some(postgres),
            is_filled: false,
        })
    }

    pub(crate) async fn serve(place: &Installation) -> anyhow::Result<Self> {
        Self::serve_with(place, &[]).await
    }

    pub(crate) async fn serve_with(place: &Installation, flags: &[&str]) -> anyhow::Result<Self> {
        let postgres = Postgres::ordinary(place).await?;
        let distant = delay::proxy(postgres.at, place.delay)?;
        let url = postgres.create_database().await?.replace(&postgres.at.to_string(), &distant.to_string());
        Self::serve_at(place, &url, flags, Some(postgres)).await
    }

    /// Starts `tercet serve` on the database at `url`. It takes over `postgres`, which ends with it.
    pub(super) async fn serve_at(
        place: &Installation,
        url: &str,
        flags: &[&str],
        postgres: Option<Postgres>,
    ) -> anyhow::Result<Self> {
        let (mut serve, at, rest) = (command(place.tercet.path()), free_port()?, free_port()?);
        serve.args(["serve", &format!("--rest={rest}"), &format!("--resp={at}")]).args(flags);
        serve.env("DATABASE_URL", url);
        serve.args(place.has_long_deadlines.then_some("--slow-timeout=30s"));
        Self::launch(serve, (at, Some(rest)), tempfile::tempdir_in(&place.dir)?, postgres).await
    }

    /// Returns `None` if Kvrocks is not installed.
    pub(super) async fn kvrocks(place: &Installation) -> anyhow::Result<Option<Self>> {
        if !is_installed(KVROCKS) {
            return Ok(None);
        }
        let (mut kvrocks, at, dir) = (command(KVROCKS), free_port()?, tempfile::tempdir_in(&place.dir)?);
        kvrocks.args(["--bind", "127.0.0.1", "--port", &at.port().to_string(), "--dir"]).arg(dir.path());
        kvrocks.args(["--workers", &place.kvrocks_threads.to_string()]);
        for [name, value] in KVROCKS_DURABLE {
            kvrocks.args([&format!("--{name}"), value]);
        }
        Self::launch(kvrocks, (at, None), dir, None).await.map(Some)
    }

    /// Starts a server, and waits until it answers a read.
    async fn launch(
        mut server: Command,
        (at, rest): (SocketAddr, Option<SocketAddr>),
        dir: tempfile::TempDir,
        postgres: Option<Postgres>,
    ) -> anyhow::Result<Self> {
        let log = dir.path().join("output");
        let file = std::fs::File::create(&log)?;
        let server = Some((server.stdout(file.try_clone()?).stderr(file).spawn()?, dir));
        let single = Self { at, rest, url: format!("redis://{at}"), server, postgres, is_filled: false };
        let answers = async || match Peer::tcp(at)?.call(&["EXISTS", "key"])? {
            Reply::Error(error) => bail!(error),
            _ => Ok(()),
        };
        let started = until(START_DEADLINE, POLL, answers).await;
        started.with_context(|| std::fs::read_to_string(&log).unwrap_or_default())?;
        Ok(single)
    }

    pub(crate) fn pids(&self) -> Pids {
        let server = self.server.iter().filter_map(|(server, _)| server.id());
        Pids {
            frontend: server.map(u32::cast_signed).collect(),
            workers: Vec::new(),
            databases: self.postgres.iter().filter_map(Postgres::pid).collect(),
        }
    }

    pub(crate) async fn check_durable(&self) -> anyhow::Result<()> {
        if let Some(postgres) = &self.postgres {
            return postgres.check_durable().await;
        }
        for setting in KVROCKS_DURABLE {
            let found = Peer::tcp(self.at)?.call(&["CONFIG", "GET", setting[0]])?;
            let wanted = Reply::Array(setting.map(Reply::bulk).into());
            ensure!(found == wanted, refusal("Kvrocks", &found.to_string()));
        }
        Ok(())
    }
}

impl Drop for Single {
    fn drop(&mut self) {
        if let Some((server, _)) = &mut self.server {
            end(server, Signal::SIGKILL);
        }
    }
}
