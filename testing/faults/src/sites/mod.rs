//! `tercet-faults sites`: checks that a large second site is copied once, and then follows through everything.
//!
//! ```text
//!   bulk load ──▶ first copy ──▶ failovers of the source ──▶ switch ──▶ switch back ──▶ equal exports?
//!             └──────────────────────── writers, at whichever site takes writes ───┘
//! ```
//!
//! Lags and rates are reported and never judged, because they depend on the machine.

mod comparison;
mod lag;
mod writers;

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use redis::{Cmd, FromRedisValue, cmd};
use tercet_harness::binary::Binary;
use tercet_harness::{client, wait};
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use self::writers::Writers;
use crate::VIOLATED;
use crate::cluster::Cluster;

const WORKERS: u16 = 3;
/// Any wait that takes longer counts as a hang. Only the first copy gets more time.
const TIMEOUT: Duration = Duration::from_mins(2);
/// A first copy counts as hung if it takes so many times as long as the bulk load, beyond [`TIMEOUT`].
const COPY_SLOWNESS_MAX: u32 = 10;
const POLL: Duration = Duration::from_millis(100);
/// The file in the evidence that has the output of all importers.
const IMPORTERS_LOG: &str = "importers.log";
/// An importer says this whenever a copy begins anew.
const COPY_BEGUN: &str = "loading a snapshot";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How many keys of 100 bytes the source has before the second site follows
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// How often the source's active frontend is killed, hands over or is stopped, in turn
    #[arg(long, value_name = "N", default_value_t = 5)]
    failovers: usize,
    /// Writes per second of all writers together, except while their highest rate is measured
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// For how long the writers' highest rate is measured, without the second site and with it
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Give each site its own cores, as if it had its own machine: two lists for taskset, such as `0-3 4-7`. The
    /// writers run beside the first site, and the importers beside the second
    #[arg(long, value_names = ["FIRST", "SECOND"], num_args = 2)]
    cores: Vec<String>,
}

/// Confines the main thread, and the processes and threads that it starts from here on, to a list of cores. Without a
/// list it does nothing.
fn confine_to(cores: Option<&String>) -> anyhow::Result<()> {
    let Some(cores) = cores else { return Ok(()) };
    let mut taskset = std::process::Command::new("taskset");
    let output = taskset.args(["-pc", cores, &std::process::id().to_string()]).output().context("taskset")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

pub(crate) async fn run(args: &Args, binary: &Binary) -> anyhow::Result<ExitCode> {
    let evidence = tempfile::Builder::new().prefix("tercet-sites-").tempdir()?;
    let start = || Cluster::start(binary, WORKERS, 1, true);
    confine_to(args.cores.get(1))?;
    let second = start().await?;
    confine_to(args.cores.first())?;
    let mut first = start().await?;
    let trial = Trial { args, binary, evidence: evidence.path(), began: Instant::now() };
    let Err(error) = Box::pin(trial.run(&mut first, &second)).await else {
        trial.say("passed");
        return Ok(ExitCode::SUCCESS);
    };
    trial.say(&format!("FAILED: {error:#}"));
    first.copy_logs(&evidence.path().join("first"))?;
    second.copy_logs(&evidence.path().join("second"))?;
    println!("evidence in {}", evidence.keep().display());
    Ok(VIOLATED.into())
}

struct Trial<'a> {
    args: &'a Args,
    binary: &'a Binary,
    /// The directory for the importers' output.
    evidence: &'a Path,
    began: Instant,
}

impl Trial<'_> {
    async fn run(&self, first: &mut Cluster, second: &Cluster) -> anyhow::Result<()> {
        let (keys, measured) = (self.args.keys, Duration::from_secs(self.args.seconds));
        let load_time = self.load(first).await?;
        let writers =
            Writers::start([first.resp().await?, second.resp().await?].concat(), keys, self.args.rate);
        let rate_alone = writers.highest_rate(measured).await;
        ensure!(rate_alone > 0.0, "no write has succeeded");

        let mut importer = self.follow(first, second)?;
        self.await_copy(second, &mut importer, load_time).await?;
        lag::catch_up(&writers, second).await?;
        let rate = writers.highest_rate(measured).await;
        self.say(&format!(
            "writers: {rate:.0} writes a second with the second site, which is {:.2} of the {rate_alone:.0} without it",
            rate / rate_alone
        ));

        for nth in 0..self.args.failovers {
            lag::catch_up(&writers, second).await?;
            let way = Failover::ALL[nth % Failover::ALL.len()];
            let lag = lag::longest_during(&writers, second, way.strike(first)).await?;
            self.say(&format!("failover {} ({way:?}): the lag reached {lag:.2?}", nth + 1));
            ensure_running(&mut importer)?;
        }

        let importer = self.switch(first, second, importer, &writers).await.context("switching")?;
        let _importer = self.switch(second, first, importer, &writers).await.context("switching back")?;

        let written = writers.stop().await?;
        let equal = comparison::compare(first, second).await?;
        let copies = std::fs::read_to_string(self.evidence.join(IMPORTERS_LOG))?.matches(COPY_BEGUN).count();
        ensure!(copies == 1, "the importers have said `{COPY_BEGUN}` {copies} times, and not once");
        ensure!(equal as u64 >= keys, "only {equal} of {keys} keys are left");
        self.say(&format!("after {written} writes and one copy, both sites have the same {equal} keys"));
        Ok(())
    }

    /// Returns how long the bulk load has taken, including its last checkpoint, which WAIT forces.
    async fn load(&self, cluster: &Cluster) -> anyhow::Result<Duration> {
        let [active, _] = cluster.up.active_and_standby().await?;
        let (keys, began) = (self.args.keys, Instant::now());
        writers::load(active.address, keys).await.context("the bulk load")?;
        // WAIT returns at once unless it is asked for more copies than a quorum has.
        ask::<u64>(active.address, cmd("WAIT").arg(WORKERS - 1).arg(0))
            .await
            .context("the last checkpoint")?;
        let time = began.elapsed();
        let stored: u64 = ask(active.address, &cmd("DBSIZE")).await?;
        ensure!(stored == keys, "the bulk load has left {stored} of {keys} keys");
        self.say(&format!(
            "bulk load: {keys} keys in {time:.1?}, {:.0} a second",
            keys as f64 / time.as_secs_f64()
        ));
        Ok(time)
    }

    /// Starts an importer, which is killed when it is dropped.
    fn follow(&self, source: &Cluster, site: &Cluster) -> anyhow::Result<Child> {
        let log =
            std::fs::File::options().create(true).append(true).open(self.evidence.join(IMPORTERS_LOG))?;
        let (source, site) = (format!("redis://{}", source.up.resp()), site.up.resp().to_string());
        let mut command = self.binary.command(&["import", &source, "--follow", "--resp", &site]);
        confine_to(self.args.cores.get(1))?;
        let importer = command.stdout(log.try_clone()?).stderr(log).spawn().context("starting the importer");
        confine_to(self.args.cores.first())?;
        importer
    }

    async fn await_copy(
        &self,
        site: &Cluster,
        importer: &mut Child,
        load_time: Duration,
    ) -> anyhow::Result<()> {
        let (keys, began) = (self.args.keys, Instant::now());
        while !has_copy(site).await? {
            ensure_running(importer)?;
            ensure!(began.elapsed() < TIMEOUT + load_time * COPY_SLOWNESS_MAX, "the first copy does not end");
            sleep(POLL).await;
        }
        let time = began.elapsed();
        self.say(&format!(
            "first copy: {keys} keys in {time:.1?}, {:.0} a second, which is {:.2} of the bulk load's rate",
            keys as f64 / time.as_secs_f64(),
            load_time.div_duration_f64(time)
        ));
        Ok(())
    }

    /// Makes a planned switch as the manual describes it, and returns the importer of the reverse direction.
    async fn switch(
        &self,
        from: &Cluster,
        to: &Cluster,
        mut importer: Child,
        writers: &Writers,
    ) -> anyhow::Result<Child> {
        let began = Instant::now();
        from.up.tercet(&["demote"]).await?;
        to.up.tercet(&["promote"]).await?;
        let promoted_after = began.elapsed();
        let status = timeout(TIMEOUT, importer.wait()).await.context("the importer does not end")??;
        ensure!(status.success(), "the importer has ended with {status}");
        let reverse = self.follow(to, from)?;
        lag::catch_up(writers, from).await?;
        self.say(&format!(
            "switch: the other site takes writes after {promoted_after:.2?}, and the demoted one has caught up after {:.2?}",
            began.elapsed()
        ));
        writers.await_counts().await?;
        Ok(reverse)
    }

    fn say(&self, text: &str) {
        println!("{:>6.1}s {text}", self.began.elapsed().as_secs_f64());
    }
}

/// How the source loses its active frontend.
#[derive(Clone, Copy, Debug)]
enum Failover {
    Kill,
    HandOver,
    Stop,
}

impl Failover {
    const ALL: [Self; 4] = [Self::Kill, Self::HandOver, Self::Kill, Self::Stop];

    /// Returns once the cluster has an active frontend and a standby again.
    async fn strike(self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let [active, _] = cluster.up.active_and_standby().await?;
        match self {
            Self::Kill => cluster.kill(&active.name).await?,
            Self::HandOver => drop(cluster.up.tercet(&["failover"]).await?),
            Self::Stop => cluster.stop(&active.name).await?,
        }
        // The importer knows only the first frontend's address, so that one must not stay away.
        cluster.revive(&active.name).await?;
        cluster.served_without(Some(&active)).await?;
        cluster.up.active_and_standby().await.map(drop)
    }
}

fn ensure_running(importer: &mut Child) -> anyhow::Result<()> {
    match importer.try_wait()? {
        Some(status) => bail!("the importer has ended with {status}"),
        None => Ok(()),
    }
}

/// Repeats a command on new connections until it succeeds.
async fn ask<T: FromRedisValue>(at: SocketAddr, command: &Cmd) -> anyhow::Result<T> {
    let attempt = async || Ok(command.query_async(&mut client::library(at, Some(TIMEOUT)).await?).await?);
    wait::until(TIMEOUT, POLL, attempt).await
}

/// Whether the site follows a source, and its first copy is complete.
async fn has_copy(site: &Cluster) -> anyhow::Result<bool> {
    let info: String = ask(site.up.resp(), cmd("INFO").arg("replication")).await?;
    Ok(info
        .lines()
        .find_map(|line| line.strip_prefix("tercet_source_lag_ms:"))
        .is_some_and(|lag| lag != "-1"))
}
