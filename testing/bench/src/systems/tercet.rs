//! A Tercet cluster of this machine.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use tercet_harness::guest::{Guest, replaced};
use tercet_harness::ports::free_port;
use tercet_harness::redis::{PROGRAM as REDIS, Redis};
use tercet_harness::status::Status;
use tercet_harness::tools::is_installed;
use tercet_harness::up::{Part, Up};
use tercet_harness::{http, processes, sql, wait};
use tokio::time::Instant;

use super::durable;
use super::metrics::Metrics;
use super::usage::Pids;
use super::{Installation, delay};
use crate::load;
use crate::load::work::Work;
use crate::sample::{Sample, Span};

const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
const LONG_HTTP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long [`Tercet::rest`] waits for each kind of background work. A million new keys leave minutes of it.
const REST_DEADLINE: Duration = Duration::from_mins(10);
/// The environment variables that lengthen the cluster's timeouts when `--patient` is given.
const LONG_DEADLINES: &[(&str, &str)] = &[
    ("TERCET_REPLICA_TIMEOUT", "10s"),
    ("TERCET_REQUEST_TIMEOUT", "20s"),
    ("TERCET_HEARTBEAT_TIMEOUT", "30s"),
];
/// The variables and the flags that name the certificate, the key and the authority for TLS between the parts.
const CLUSTER_TLS: [(&str, &str); 3] = [
    ("TERCET_CLUSTER_TLS_CERT", "--cluster-tls-cert"),
    ("TERCET_CLUSTER_TLS_KEY", "--cluster-tls-key"),
    ("TERCET_CLUSTER_TLS_CA", "--cluster-tls-ca"),
];
/// The poll interval, which limits how precisely ring changes are timed.
const POLL: Duration = Duration::from_millis(25);
/// How long a cluster may take to be healthy after a start.
const WHOLE_DEADLINE: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(crate) struct Tercet {
    pub(crate) up: Up,
    http: reqwest::Client,
    /// Workers behind a proxy.
    guests: Vec<Guest>,
    follower: Option<Box<Redis>>,
    /// Declared after `up`, so that it is removed after the cluster has ended.
    pub(super) archive: Option<tempfile::TempDir>,
    /// Whether the keys that rows share are stored.
    pub(super) is_filled: bool,
}

impl Tercet {
    pub(crate) async fn start(place: &Installation, workers: u16) -> anyhow::Result<Self> {
        Self::start_with(place, workers, &[], &[]).await
    }

    /// With a frontend for each shard. A part has the same threads whatever the cluster's size.
    /// Returns while the frontends are still checking the replicas.
    pub(crate) async fn sharded(place: &Installation, shards: u16, workers: u16) -> anyhow::Result<Self> {
        let flags = [format!("--frontends={shards}"), format!("--shards={shards}")];
        let flags: &[&str] = if shards > 1 { &[&flags[0], &flags[1]] } else { &[] };
        let env = [("TERCET_THREADS", "1"), ("TERCET_WRITERS", "1")];
        let tercet = Self::launch(place, workers, flags, &env).await?;
        let is_even = |status: &Status| status.frontends.is_even(shards.into(), shards.into());
        tercet.wait(WHOLE_DEADLINE, "each frontend has a shard", is_even).await?;
        Ok(tercet)
    }

    /// Starts a cluster with an archive on the same disk, and with these further flags for `tercet up`.
    pub(crate) async fn archiving(
        place: &Installation,
        workers: u16,
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        let archive = tempfile::tempdir_in(&place.dir)?;
        let path = archive.path().display().to_string();
        let flag = format!("--archive={path}");
        let mut tercet = Self::start_with(place, workers, &[flags, &[&flag]].concat(), &[]).await?;
        // A restart repeats the variables, but not the flags.
        tercet.up.env.push(("TERCET_ARCHIVE".to_owned(), path));
        Ok(Self { archive: Some(archive), ..tercet })
    }

    /// Starts a cluster with an archive, and with TLS between the parts. Clients use neither TLS nor a password.
    pub(crate) async fn production(
        place: &Installation,
        workers: u16,
        frontends: u16,
    ) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir_in(&place.dir)?;
        let path = |name: &str| dir.path().join(name).display().to_string();
        place.tercet.call(&["certs", &path("tls"), "--host=localhost,127.0.0.1"]).await?;
        let files = ["tls/localhost.crt", "tls/localhost.key", "tls/ca.crt"].map(path);
        let env =
            Vec::from_iter(CLUSTER_TLS.iter().zip(&files).map(|((name, _), file)| (*name, file.as_str())));
        let flags = [format!("--frontends={frontends}"), format!("--archive={}", path("archive"))];
        let mut tercet = Self::start_with(place, workers, &[&flags[0], &flags[1]], &env).await?;
        // A restart repeats the variables, but not the flags.
        tercet.up.env.push(("TERCET_ARCHIVE".to_owned(), path("archive")));
        Ok(Self { archive: Some(dir), ..tercet })
    }

    /// With a Redis replica. `None`: Redis is not installed.
    pub(super) async fn followed(place: &Installation, workers: u16) -> anyhow::Result<Option<Self>> {
        if !is_installed(REDIS) {
            return Ok(None);
        }
        let mut tercet = Self::start(place, workers).await?.delayed(place).await?;
        let port = tercet.resp().port().to_string();
        tercet.follower = Some(Box::new(Redis::start_in(&place.dir, &["--replicaof", "127.0.0.1", &port])?));
        tercet.follower_attached().await?;
        Ok(Some(tercet))
    }

    /// Waits until the follower, if there is one, receives the stream of writes.
    async fn follower_attached(&self) -> anyhow::Result<()> {
        let Some(follower) = &self.follower else { return Ok(()) };
        until(REST_DEADLINE, "Redis follows", async || {
            let link = load::info(follower.address, "replication", "master_link_status").await?;
            Ok(if link.as_deref() == Some("up") { Ok(()) } else { Err("its link is down".to_owned()) })
        })
        .await
    }

    /// Waits until the archive, if there is one, holds every write so far. Fails if it has a gap.
    async fn archived(&self) -> anyhow::Result<()> {
        let begun = Instant::now();
        if self.archive.is_none() {
            return Ok(());
        }
        until(REST_DEADLINE, "the archive catches up", async || {
            let waited_ms = begun.elapsed().as_millis() as u64;
            let archive =
                &serde_json::from_str::<serde_json::Value>(&self.get("/admin/status").await?)?["archive"];
            let is_current =
                archive["has_base"] == true && archive["lag_ms"].as_u64().is_some_and(|lag| lag < waited_ms);
            Ok(if is_current { Ok(()) } else { Err(archive.to_string()) })
        })
        .await?;
        ensure!(self.metrics().await?.archive_gaps() == 0.0, "the archive has a gap");
        Ok(())
    }

    /// With more flags and variables for `tercet up`.
    pub(crate) async fn start_with(
        place: &Installation,
        workers: u16,
        flags: &[&str],
        env: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let tercet = Self::launch(place, workers, flags, env).await?;
        // A new frontend does not know what the workers have missed, so it checks all their data.
        // It would check concurrent writes too, and that cost would be charged to the clients.
        let rests = |metrics: &Metrics| metrics.delta_syncs() >= 1.0 && metrics.is_at_rest();
        tercet.wait_for_metrics(REST_DEADLINE, "it has looked at all replicas", rests).await?;
        Ok(tercet)
    }

    async fn launch(
        place: &Installation,
        workers: u16,
        flags: &[&str],
        env: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let count = format!("--workers={workers}");
        let env = [env, if place.has_long_deadlines { LONG_DEADLINES } else { &[] }].concat();
        let up = Up::start(&place.tercet, &[flags, &[&count]].concat(), &env, &place.dir).await?;
        let timeout = if place.has_long_deadlines { LONG_HTTP_TIMEOUT } else { HTTP_TIMEOUT };
        let http = http::builder().timeout(timeout).build()?;
        let tercet = Self { up, http, guests: Vec::new(), follower: None, archive: None, is_filled: false };
        tercet.wait(WHOLE_DEADLINE, "it is whole", Status::is_replicated).await?;
        tercet.check_durable().await?;
        Ok(tercet)
    }

    pub(crate) fn resp(&self) -> SocketAddr {
        self.up.resp()
    }

    /// A connection that waits for replies however long they take.
    pub(crate) async fn client(&self) -> anyhow::Result<redis::aio::MultiplexedConnection> {
        load::connect(self.resp()).await
    }

    /// Puts every worker behind a proxy that adds [`Installation::delay`].
    pub(super) async fn delayed(mut self, place: &Installation) -> anyhow::Result<Self> {
        let parts = self.up.parts().await?;
        for part in parts.iter().filter(|part| part.kind == "worker" && !place.delay.is_zero()) {
            let (args, listen) =
                (processes::arguments(part.pid.context("a worker has ended")?), free_port()?);
            let mut flags = vec![
                ("--listen", listen.to_string()),
                ("--advertise", delay::proxy(listen, place.delay)?.to_string()),
            ];
            // A guest does not inherit the variables of `tercet up`.
            for (variable, flag) in CLUSTER_TLS {
                let set = self.up.env.iter().find(|(name, _)| name == variable);
                flags.extend(set.map(|(_, path)| (flag, path.clone())));
            }
            self.up.node("stop", &part.id).await?;
            let mut guest = Guest::new(&place.tercet, replaced(&args[1..], &flags), part.log.clone());
            guest.start()?;
            self.guests.push(guest);
            self.wait_for_metrics(WHOLE_DEADLINE, "the worker is back", |now| now.is_connected(&part.id))
                .await?;
        }
        self.wait(WHOLE_DEADLINE, "it is whole", Status::is_replicated).await?;
        Ok(self)
    }

    /// The size of all workers' databases together, without their write-ahead logs.
    pub(crate) async fn stored_bytes(&self) -> anyhow::Result<f64> {
        self.sum_in_databases("SELECT pg_database_size(current_database())").await
    }

    /// The background work that is left to do, as pairs of a unit and an amount. Rows count once for each copy.
    pub(crate) async fn backlog(&self) -> anyhow::Result<Vec<(&'static str, f64)>> {
        const EXPIRED: &str = "SELECT count(*) FROM tercet.entry \
            WHERE kind <> 0 AND expires_at <= (extract(epoch FROM now()) * 1000)::bigint";
        const TOMBSTONES: &str = "SELECT count(*) FROM tercet.entry WHERE kind = 0";
        let (parts, metrics) = (self.up.parts().await?, self.metrics().await?);
        Ok(vec![
            ("redo rows", self.sum_over("worker", &parts, Metrics::redo_rows).await?),
            ("expired rows", self.sum_in_databases(EXPIRED).await?),
            ("tombstones", self.sum_in_databases(TOMBSTONES).await?),
            ("missed copies", metrics.missed()),
            ("MiB to archive", metrics.archive_backlog_bytes() / f64::from(1 << 20)),
        ])
    }

    /// Lists keys by a prefix until every worker with a large table has built the prefix index, so that no later
    /// measurement pays for the build.
    pub(crate) async fn build_prefix_indexes(&self) -> anyhow::Result<()> {
        const LACKS_INDEX: &str = "SELECT count(*) FROM (SELECT FROM tercet.entry OFFSET 20000 LIMIT 1) AS large \
            WHERE NOT EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('tercet.entry_prefix') AND indisvalid)";
        self.rest().await?;
        until(REST_DEADLINE, "the prefix indexes are built", async || {
            redis::cmd("KEYS").arg("absent:*").exec_async(&mut self.client().await?).await?;
            let lacking = self.sum_in_databases(LACKS_INDEX).await?;
            Ok(if lacking == 0.0 { Ok(()) } else { Err(format!("{lacking} workers have none")) })
        })
        .await
    }

    /// The sum over all workers' databases of a query that gives one bigint.
    async fn sum_in_databases(&self, query: &str) -> anyhow::Result<f64> {
        let ask = async |(id, config): (String, tokio_postgres::Config)| {
            let client = sql::connect(&config).await.with_context(|| format!("asking {id}"))?;
            anyhow::Ok(client.query_one(query, &[]).await?.get::<_, i64>(0) as f64)
        };
        Ok(try_join_all(self.databases().await?.into_iter().map(ask)).await?.into_iter().sum())
    }

    pub(crate) async fn status(&self) -> anyhow::Result<Status> {
        serde_json::from_str(&self.get("/admin/status").await?).context("reading /admin/status")
    }

    /// The parts' current process ids.
    pub(crate) async fn pids(&self) -> anyhow::Result<Pids> {
        let mut pids = Pids::of(&self.up.parts().await?);
        pids.workers.extend(self.guests.iter().filter_map(Guest::pid));
        Ok(pids)
    }

    async fn metrics(&self) -> anyhow::Result<Metrics> {
        Ok(Metrics(self.get("/metrics").await?))
    }

    /// The sum of a figure over the frontends among these parts.
    pub(crate) async fn sum_of(&self, parts: &[Part], figure: fn(&Metrics) -> f64) -> anyhow::Result<f64> {
        self.sum_over("frontend", parts, figure).await
    }

    /// Returns the sum of a figure from `/metrics` over those of `parts` that are of this kind.
    async fn sum_over(&self, kind: &str, parts: &[Part], figure: fn(&Metrics) -> f64) -> anyhow::Result<f64> {
        let mut sum = 0.0;
        for part in parts.iter().filter(|part| part.kind == kind) {
            let answer = self.http.get(format!("{}/metrics", part.address)).send().await?;
            sum += figure(&Metrics(answer.error_for_status()?.text().await?));
        }
        Ok(sum)
    }

    async fn get(&self, path: &str) -> anyhow::Result<String> {
        let answer = self.http.get(format!("http://{}{path}", self.up.rest())).send().await?;
        ensure!(answer.status().is_success(), "{path} answered {}", answer.status());
        Ok(answer.text().await?)
    }

    /// Polls the status until the condition holds.
    pub(crate) async fn wait(
        &self,
        timeout: Duration,
        wanted: &str,
        is: impl Fn(&Status) -> bool,
    ) -> anyhow::Result<()> {
        until(timeout, wanted, async || {
            let status = self.status().await?;
            Ok(if is(&status) { Ok(()) } else { Err(format!("{status:?}")) })
        })
        .await
    }

    /// Polls the metrics until the condition holds.
    pub(crate) async fn wait_for_metrics(
        &self,
        timeout: Duration,
        wanted: &str,
        are: impl Fn(&Metrics) -> bool,
    ) -> anyhow::Result<()> {
        until(timeout, wanted, async || {
            let metrics = self.metrics().await?;
            let says = || {
                let (missed, waiting, deltas) = (metrics.missed(), metrics.waiting(), metrics.delta_syncs());
                format!("{missed} keys are missed, {waiting} tasks wait, {deltas} delta syncs have ended")
            };
            Ok(if are(&metrics) { Ok(()) } else { Err(says()) })
        })
        .await
    }

    /// Every worker's PostgreSQL. A worker ends foreign connections when it starts, so it must have
    /// started.
    async fn databases(&self) -> anyhow::Result<Vec<(String, tokio_postgres::Config)>> {
        let parts = self.up.parts().await?.into_iter();
        let running = parts.filter(|part| part.kind == "database" && part.pid.is_some());
        Ok(running.map(|part| (part.id, sql::of_worker(part.address))).collect())
    }

    pub(crate) async fn check_durable(&self) -> anyhow::Result<()> {
        for (id, config) in self.databases().await? {
            durable::check_postgres(&id, &config).await?;
        }
        Ok(())
    }

    /// Waits until all writes have reached the tables and pending comparisons are done. Workers
    /// defer that work under load, and it would slow down the next measurement.
    pub(crate) async fn rest(&self) -> anyhow::Result<()> {
        self.archived().await?;
        Box::pin(self.follower_attached()).await?;
        self.wait_for_metrics(REST_DEADLINE, "nothing left to compare", Metrics::is_at_rest).await?;
        self.in_tables().await
    }

    /// Waits until all writes have reached the tables.
    async fn in_tables(&self) -> anyhow::Result<()> {
        for (id, config) in self.databases().await? {
            let client = sql::connect(&config).await.with_context(|| format!("asking {id}"))?;
            until(REST_DEADLINE, "no commits in the redo log", async || {
                let left: i64 = client.query_one("SELECT count(*) FROM tercet.redo", &[]).await?.get(0);
                Ok(if left == 0 { Ok(()) } else { Err(format!("{id} has {left}")) })
            })
            .await?;
        }
        Ok(())
    }

    /// Stores all keys of the work.
    pub(crate) async fn fill(&self, work: Work) -> anyhow::Result<()> {
        load::fill(self.resp(), work).await?;
        self.rest().await
    }

    /// Runs one closed loop, then waits for background work so that the machine is idle again.
    pub(crate) async fn measure(&self, work: Work, span: Span) -> anyhow::Result<Sample> {
        Ok(self.watch(work, span, async || Ok(())).await?.0)
    }

    /// Like [`Self::measure`], and also calls `look` at the start and end of the measured time.
    pub(crate) async fn watch<T>(
        &self,
        work: Work,
        span: Span,
        look: impl AsyncFn() -> anyhow::Result<T>,
    ) -> anyhow::Result<(Sample, [T; 2])> {
        let seen = load::watch(self.resp(), work, span, look).await?;
        self.rest().await?;
        Ok(seen)
    }

    pub(crate) async fn end(&mut self) -> anyhow::Result<()> {
        for guest in &mut self.guests {
            guest.kill().await;
        }
        self.up.end()
    }
}

/// Polls until `look` is satisfied. On a timeout, the error includes the last state seen.
pub(crate) async fn until(
    timeout: Duration,
    wanted: &str,
    look: impl AsyncFn() -> anyhow::Result<Result<(), String>>,
) -> anyhow::Result<()> {
    // A look that fails ends the wait at once.
    let attempt = async || match look().await {
        Ok(Err(state)) => anyhow::bail!("{wanted}: {state}"),
        seen => Ok(seen.map(drop)),
    };
    wait::until(timeout, POLL, attempt).await?
}
