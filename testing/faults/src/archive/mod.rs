//! `tercet-faults archive`: checks that an archive gives back the exact state at any moment.
//!
//! ```text
//!   lanes ──▶ cluster under faults ──▶ archive ──▶ restore at T into another cluster ──┐
//!     └─────▶ history ──▶ Redis replays it up to T ────────────────────────────────────┴─▶ equal?
//! ```
//!
//! The lag is reported and never judged, because it depends on the machine.

mod history;
mod lanes;
mod record;
mod restore;
mod s3;
mod state;
mod store;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use tercet_harness::binary::Binary;
use tercet_harness::tools::is_installed;
use tercet_harness::up::Up;
use tercet_harness::wait;

use self::s3::S3;
use self::store::Store;
use crate::VIOLATED;
use crate::seed::Seed;

/// The time limit of every wait. One that takes longer counts as a hang.
const TIMEOUT: Duration = Duration::from_mins(4);
const POLL: Duration = Duration::from_millis(500);
/// The archive's retention in the row [`Row::Retention`], in milliseconds.
const RETENTION_MS: u64 = 20_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only these rows [default: all]
    #[arg(long, value_name = "ROW,…", value_delimiter = ',')]
    only: Vec<Row>,
    /// Random moments to restore, besides the ends of each span and both sides of each FLUSHALL
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(..=1000))]
    moments: u16,
    /// How often the series of faults is run
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: u16,
    /// Shards of the archived cluster, spread over its two frontends. The row `damage` always has one
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=8))]
    shards: u16,
    /// Decides the writes, the order of faults and the moments [default: a new one each time]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Row {
    /// Failovers, a ring change, a power cut and flushes, with the archive in a directory
    Directory,
    /// The same on a flaky S3 server, which also denies access, fills up and falls silent
    S3,
    /// On S3 with a retention of 20 s, so that bases are written and deleted amid the faults
    Retention,
    /// On S3 with an outage that outlasts the backlog
    Gap,
    /// On S3: a second cluster, damaged and missing objects, and a killed restore
    Damage,
}

impl Row {
    fn uses_s3(self) -> bool {
        self != Self::Directory
    }
}

struct Trial<'a> {
    args: &'a Args,
    row: Row,
    seed: Seed,
    store: Store,
}

pub(crate) async fn run(args: &Args, binary: &Binary) -> anyhow::Result<ExitCode> {
    let rows = if args.only.is_empty() { Row::value_variants() } else { &args.only };
    ensure!(is_installed(tercet_harness::redis::PROGRAM), "this needs redis-server");
    ensure!(
        is_installed(s3::PROGRAM) || !rows.iter().any(|row| row.uses_s3()),
        "the rows with S3 need `pip install 'moto[server]'`"
    );
    let seed = args.seed.unwrap_or_else(|| rand::random::<u32>().into());
    println!("seed {seed}");
    let mut code = ExitCode::SUCCESS;
    for &row in rows {
        let store = Store::new(binary, if row.uses_s3() { Some(S3::start().await?) } else { None })?;
        let mut trial = Trial { args, row, seed: Seed::new(seed, "archive"), store };
        let outcome = Box::pin(trial.run(binary)).await;
        if let Some(s3) = &trial.store.s3 {
            trial.say(&format!("the proxy counted {:?}", s3.counts()));
        }
        match outcome {
            Ok(()) => trial.say("passed"),
            Err(error) => {
                trial.say(&format!("FAILED: {error:#}\nevidence in {}", trial.evidence().display()));
                trial.store.keep().await?;
                code = VIOLATED.into();
            }
        }
    }
    Ok(code)
}

impl Trial<'_> {
    async fn run(&self, binary: &Binary) -> anyhow::Result<()> {
        let retention = format!("{RETENTION_MS}ms");
        let setting = match self.row {
            Row::Damage => return Box::pin(self.damage(binary)).await,
            Row::Retention => Some(("TERCET_ARCHIVE_RETENTION", retention.as_str())),
            Row::Gap => Some(("TERCET_ARCHIVE_BACKLOG_BYTES", "8MiB")),
            Row::Directory | Row::S3 => None,
        };
        let shards = format!("--shards={}", self.args.shards);
        let mut flags = vec!["--workers=4", "--frontends=2"];
        flags.extend(self.is_sharded().then_some(shards.as_str()));
        let mut source = self.store.cluster(&flags, setting.as_slice()).await?;
        let record = Box::pin(self.record(&mut source)).await;
        source.cut_power().await?;
        std::fs::rename(source.dir().join("logs"), self.evidence().join("logs"))?;
        drop(source);
        let record = record?;
        let lines =
            record.steps.iter().map(|step| format!("{} {} {:.200}\n", step.sent, step.answered, step.text));
        std::fs::write(self.evidence().join("writes.txt"), String::from_iter(lines))?;
        let target = Up::start(binary, &["--workers=3"], &[], &std::env::temp_dir()).await?;
        self.check_moments(&record, &target).await
    }

    async fn damage(&self, binary: &Binary) -> anyhow::Result<()> {
        let mut source = Up::start(binary, &["--workers=3"], &[], &std::env::temp_dir()).await?;
        let expected = self.fill(&mut source).await?;
        let mut second = self.store.cluster(&["--workers=3"], &[]).await?;
        self.check_second_cluster(&expected, &second).await?;
        source.end()?;
        second.cut_power().await?;
        second.env.clear();
        second.start_again(1).await?;
        self.check_damage(&expected, &second).await?;
        self.check_resuming(&expected, &second).await
    }

    fn is_sharded(&self) -> bool {
        self.args.shards > 1
    }

    fn evidence(&self) -> &Path {
        self.store.dir.path()
    }

    fn say(&self, text: &str) {
        println!("{:<10} {text}", format!("{:?}", self.row).to_lowercase());
    }
}

/// Repeats `attempt` until it succeeds.
async fn until<T>(wanted: &str, attempt: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    wait::until(TIMEOUT, POLL, attempt).await.with_context(|| format!("waiting until {wanted}"))
}
