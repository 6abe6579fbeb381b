//! `tercet-faults pressure`: checks that a busy cluster gets slower, and nothing else.
//!
//! Each [`Row`] gets a fresh cluster with two frontends and default settings. Times are reported and
//! never judged, because they depend on the machine.

mod burst;
mod bystander;
mod counting;
mod outcome;
mod rows;
mod slow_disk;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::ValueEnum;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use self::outcome::PressureOutcome;
use self::rows::{Row, Trial};
use crate::VIOLATED;
use crate::cluster::Cluster;
use crate::cluster::binary::Binary;

const WORKERS: u16 = 4;
/// The length of silence after which a connection counts as lost.
const TIMEOUT: Duration = Duration::from_mins(2);
/// The line a frontend logs when it has taken the cluster. Unlike a metric, it outlives the process.
const ACTIVATION: &str = "this frontend is active";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only these rows [default: all]
    #[arg(long, value_name = "ROW,…", value_delimiter = ',')]
    only: Vec<Row>,
    /// Several shards are all served by one frontend, and the rows that need a standby are skipped
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=8))]
    shards: u16,
    /// How long the clients of a burst keep sending
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// How often the row `kills` kills the active frontend
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    kills: u64,
    /// About how many keys of 1 kB a used or loaded cluster holds
    #[arg(long, value_name = "N", default_value_t = 200_000)]
    keys: u32,
    /// The numbered database of the bystander; all other clients use 0
    #[arg(long, value_name = "N", default_value_t = 0)]
    bystander_database: u16,
    /// Keep the cluster's logs, in a directory for each row under this one
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
}

pub(crate) async fn run(args: &Args, binary: &Binary) -> anyhow::Result<ExitCode> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most).context("raising the limit on open files")?;
    let mut code = ExitCode::SUCCESS;
    for &row in if args.only.is_empty() { Row::value_variants() } else { &args.only } {
        let name = row.name();
        if row == Row::SlowDisk
            && let Err(error) = slow_disk::create()
        {
            println!("{name:<12} skipped: no cgroup can limit the disk here (it takes root): {error:#}");
            continue;
        }
        if args.shards > 1 && row.needs_one_shard() {
            println!("{name:<12} skipped: it needs one shard");
            continue;
        }
        let mut outcome = PressureOutcome::default();
        outcome.broken = Box::pin(try_row(row, args, binary, &mut outcome)).await.err();
        println!("{name:<12} {outcome}");
        if !outcome.passes() {
            code = VIOLATED.into();
        }
    }
    Ok(code)
}

async fn try_row(
    row: Row,
    args: &Args,
    binary: &Binary,
    outcome: &mut PressureOutcome,
) -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(binary, WORKERS, 1, args.shards == 1, row.settings()).await?;
    let result = async {
        cluster.wait_until_whole(TIMEOUT).await?;
        if args.shards > 1 {
            cluster.reshard(args.shards.into()).await?;
        }
        let before = History::of(&cluster).await?;
        Trial { args, cluster: &mut cluster, outcome }.run(row).await?;
        let after = History::of(&cluster).await?;
        outcome.failovers = after.activations.saturating_sub(before.activations);
        // Each failover takes one configuration.
        outcome.ring_changes = after.configuration.saturating_sub(before.configuration + outcome.failovers);
        anyhow::Ok(())
    }
    .await;
    if let Some(logs) = &args.logs {
        cluster.copy_logs(&logs.join(row.name())).context("--logs")?;
    }
    result
}

/// The events in a cluster since it started.
struct History {
    activations: u64,
    configuration: u64,
}

impl History {
    async fn of(cluster: &Cluster) -> anyhow::Result<Self> {
        // Waits for a frontend that is starting.
        cluster.resp().await?;
        let mut activations = 0;
        for part in cluster.frontend_parts().await? {
            activations +=
                String::from_utf8_lossy(&std::fs::read(&part.log)?).matches(ACTIVATION).count() as u64;
        }
        anyhow::ensure!(activations > 0, "no frontend has logged `{ACTIVATION}`");
        Ok(Self { activations, configuration: cluster.up.status().await?.epoch })
    }
}
