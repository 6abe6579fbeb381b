//! One process of `tercet serve`, and its clients' view of it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use redis::{FromRedisValue, cmd};
use tercet_harness::binary::Binary;
use tercet_harness::client::library;
use tercet_harness::guest::Guest;
use tercet_harness::http;
use tercet_harness::ports::free_port;
use tercet_harness::wait::until;

use super::deployment::{DEADLINE, POLL};

const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Process {
    pub(super) guest: Guest,
    pub(super) resp: SocketAddr,
    pub(super) rest: SocketAddr,
    /// The arguments that stay the same in every run.
    args: Vec<String>,
    binary: Binary,
    log: PathBuf,
    http: reqwest::Client,
}

impl Process {
    pub(super) fn start(
        binary: &Binary,
        database: &str,
        options: &[String],
        log: PathBuf,
    ) -> anyhow::Result<Self> {
        let (resp, rest) = (free_port()?, free_port()?);
        let args =
            ["serve", database, &format!("--resp={resp}"), &format!("--rest={rest}"), "--exit-with-parent"];
        let args = Vec::from(args.map(str::to_owned));
        let mut guest = Guest::new(binary, [&args, options].concat(), log.clone());
        guest.start()?;
        // A standby decides by a connection's first request whether it forwards, so each request gets its own.
        let http = http::builder().timeout(HTTP_TIMEOUT).pool_max_idle_per_host(0).build()?;
        Ok(Self { guest, resp, rest, args, binary: binary.clone(), log, http })
    }

    /// Kills the process, and starts it with these options in the place of its earlier ones.
    pub(super) async fn restart_with(&mut self, options: &[String]) -> anyhow::Result<()> {
        self.guest.kill().await;
        self.guest = Guest::new(&self.binary, [&self.args, options].concat(), self.log.clone());
        self.guest.start()
    }

    pub(super) async fn get(&self, path: &str) -> anyhow::Result<String> {
        let url = format!("http://{}{path}", self.rest);
        Ok(self.http.get(url).send().await?.error_for_status()?.text().await?)
    }

    /// Whether the process is ready within `timeout`.
    pub(super) async fn becomes_ready(&self, timeout: Duration) -> bool {
        until(timeout, POLL, async || self.get("/readyz").await).await.is_ok()
    }

    /// Whether the process is ready, and serves by itself rather than forwarding.
    pub(super) async fn is_holder(&self) -> anyhow::Result<bool> {
        self.get("/readyz").await?;
        Ok(self.get("/metrics").await?.lines().any(|line| line == "tercet_frontend_active 1"))
    }

    /// Sends one command on a new connection.
    pub(super) async fn call<T: FromRedisValue>(&self, words: &[&str]) -> anyhow::Result<T> {
        let mut connection = library(self.resp, Some(DEADLINE)).await?;
        Ok(cmd(words[0]).arg(&words[1..]).query_async(&mut connection).await?)
    }

    /// Repeats a command until it succeeds.
    pub(super) async fn insist<T: FromRedisValue>(&self, words: &[&str]) -> anyhow::Result<T> {
        until(DEADLINE, POLL, async || self.call(words).await).await
    }
}
