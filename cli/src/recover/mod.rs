//! `tercet recover`: founds a new cluster on the databases of stopped workers. The rules and their reasons:
//! `cli/src/recover/DECISIONS.md`.
//!
//! ```text
//! disk ─▶ survivors    whose disks they are, and what each can vouch for; `ringless` does without their records
//!         versions     which version of a key stays; `values` checks its pieces and pages
//!         log          which logged steps the next frontend may replay
//!         layout       under which numbers clients find the databases; `metadata` is what else one partition holds
//!         doubtful     the files with the values that are dropped, although that may be wrong
//!         plan         the order of the steps; `merge` walks a partition, `space` guards the disks, and `report` tells of it
//! ```

mod disk;
mod doubtful;
mod layout;
mod log;
mod merge;
mod metadata;
mod plan;
pub(crate) mod remote;
mod report;
mod ringless;
mod space;
mod survivors;
#[cfg(test)]
mod tests;
mod values;
mod versions;

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tercet_cli::args::PlaceArgs;
use tercet_cli::datadir::DataDir;
use tercet_cli::output;
use tercet_cli::text_file::read_text;
use tercet_common::{PARTITIONS, UnixMillis, WorkerId};
use tercet_ring::ClusterIdentity;
use tercet_worker::SchemaName;
use tercet_worker::store::{StoreError, examine, rebuild_records};

use self::disk::Disk;
use self::plan::{Phase, Plan};
use self::space::Gauge;
use self::survivors::Founding;
use crate::progress::Progress;
use crate::up::databases::with_databases;

/// The time limit for connecting to a database. It is long because a login may go through ssh, and a restored volume
/// may have to fetch each block first.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const STATEMENT_TIMEOUT: Duration = Duration::from_mins(10);
/// The number of partitions between two lines of progress when the output is not a terminal.
const PROGRESS_STEP: usize = 256;

/// Found a new cluster on the disks of one whose quorum will not come back
///
/// Use it for restored snapshots, lost disks and staging copies. Stop all workers and frontends, and name every
/// database that is left. It prints what it finds and what may be lost, and asks before it changes anything.
/// If it is interrupted, run it again.
#[derive(clap::Args, Debug)]
#[command(after_long_help = "\
Exits with 0 if the cluster is recovered (with --dry-run, if it can be), and with 1 if the recovery is refused, is not confirmed, or fails.

Examples:
  tercet recover                                 the data directory of `tercet up`
  tercet recover --ssh kv1 --ssh kv2 --ssh kv3   machines with the Debian package
  tercet recover --pod kv-tercet-worker-0        a pod of the Helm chart, with its value `recovery`
  tercet recover --postgres 'host=db1 user=tercet dbname=tercet' --dry-run")]
pub(crate) struct RecoverArgs {
    /// A worker's database, as in its setting `postgres`; once for each
    #[arg(long, value_name = "CONNECTION")]
    postgres: Vec<String>,
    /// The workers' setting `schema`: once for all databases, or once for each, in the order --ssh, --pod, --postgres
    #[arg(long = "schema", value_name = "NAME", env = "TERCET_SCHEMA", default_value = "tercet")]
    #[arg(value_parser = schema_name)]
    schemas: Vec<SchemaName>,
    /// A file that holds the password of the databases
    #[arg(long, value_name = "FILE", env = "TERCET_POSTGRES_PASSWORD_FILE")]
    postgres_password_file: Option<PathBuf>,
    #[command(flatten)]
    remote: remote::RemoteArgs,
    #[command(flatten)]
    place: PlaceArgs,
    /// The directory with PostgreSQL's programs for the data directory, instead of looking for it
    #[arg(long, value_name = "DIR", env = "TERCET_POSTGRES_BIN")]
    postgres_bin: Option<PathBuf>,
    /// A worker's zone in the new cluster, instead of its old one; once for each
    #[arg(long = "zone", value_name = "WORKER=ZONE", value_parser = worker_and_zone)]
    zones: Vec<(WorkerId, String)>,
    /// Stop copying when only this much of a disk is free, or a quarter of a small disk; 0 checks nothing
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = tercet_cli::units::bytes)]
    disk_reserve_bytes: usize,
    /// Where to save the values that are dropped in doubt [default: the data directory if that is recovered, and
    /// otherwise the current directory]
    #[arg(long, value_name = "DIR")]
    save_in: Option<PathBuf>,
    /// How many keys to name for each kind of doubt
    #[arg(long, value_name = "N", default_value_t = 10)]
    keys: usize,
    /// Only print what it finds
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

fn worker_and_zone(text: &str) -> anyhow::Result<(WorkerId, String)> {
    let (worker, zone) = text.split_once('=').context("expected WORKER=ZONE, such as kv1=a")?;
    Ok((WorkerId::new(worker)?, zone.to_owned()))
}

fn schema_name(text: &str) -> Result<SchemaName, String> {
    text.parse().map_err(|expected| format!("expected {expected}"))
}

/// The connection details of one worker's database.
struct Source {
    /// The name of the database in messages. The connection string is never shown, because it may hold a password.
    name: String,
    connection: String,
    /// Measures the free space of the database's disk. It is present only if the database is reached through a relay.
    gauge: Option<Gauge>,
}

pub(crate) fn run(args: &RecoverArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let progress = Progress::new();
    let result = tokio::task::LocalSet::new().block_on(&runtime, async {
        let direct = |(name, connection)| Source { name, connection, gauge: None };
        let (_sockets, mut sources) = args.remote.open()?;
        let names = (1..).map(|nth| format!("--postgres number {nth}"));
        sources.extend(names.zip(args.postgres.clone()).map(direct));
        if !sources.is_empty() {
            return Box::pin(recover(args, &sources, Path::new("."), &progress)).await;
        }
        let dir = DataDir::locate(args.place.data_dir.as_deref())?;
        let recover = async |databases: Vec<_>| {
            let sources = Vec::from_iter(databases.into_iter().map(direct));
            Box::pin(recover(args, &sources, dir.root(), &progress)).await
        };
        Box::pin(with_databases(&dir, args.postgres_bin.as_deref(), &progress, recover)).await
    });
    progress.finish();
    // After an error, a thread may still wait for a page.
    runtime.shutdown_background();
    result
}

/// Recovers the cluster of these databases. The doubtful keys are saved in `home`, unless `args` names another place.
async fn recover(
    args: &RecoverArgs,
    sources: &[Source],
    home: &Path,
    progress: &Progress,
) -> anyhow::Result<()> {
    let show = |phase: Phase, done: usize| {
        if progress.is_live() || done.is_multiple_of(PROGRESS_STEP) && !output::is_json() {
            progress.advance(format!("{done} of {PARTITIONS} partitions {phase}"), done, PARTITIONS.into());
        }
    };
    let mut rebuilt = Vec::new();
    let (plan, mut report) = loop {
        let disks = open_all(args, sources, progress).await?;
        let first_home = disks.first().and_then(|disk| disk.store.usage().home);
        let identity = ClusterIdentity::recovered(rand::random(), first_home);
        let plan = Plan::new(disks.clone(), &Founding { identity, zones: args.zones.clone() }).await?;
        let error = match plan.survey(args.keys, &show).await {
            Ok(report) => break (plan, report),
            Err(error) => error,
        };
        let is_broken = |disk: &&Disk| disk.store.usage().rebuilds > 0 && !rebuilt.contains(&disk.worker);
        let Some(broken) = disks.iter().find(is_broken).filter(|_| !args.dry_run) else { return Err(error) };
        progress.finish();
        progress.say(&format!("{error:#}"));
        confirm(args, &format!("Rebuild the tables of {} from what can be read?", broken.worker))?;
        broken.named(broken.store.open().await)?;
        rebuilt.push(broken.worker.clone());
        plan.close().await;
    };
    progress.finish();
    // Each run has a directory of its own, because a second run no longer finds what the first has deleted.
    let name = format!("doubtful-keys-{}", output::timestamp(UnixMillis::now()).replace(':', ""));
    report.save_doubtful_keys_in(&std::path::absolute(args.save_in.as_deref().unwrap_or(home))?.join(name));
    output::print(&report);
    report.check_space()?;
    if !args.dry_run {
        confirm(args, "Recover? This cannot be undone.")?;
        let saved = plan.save_doubtful_keys(&report).await;
        let saved = saved.context("nothing is changed; name another place with --save-in")?;
        saved.iter().for_each(|file| progress.say(&file.to_string()));
        plan.carry_out(&show).await.context("the recovery is not finished; run the command again")?;
        progress.finish();
        progress.say("Recovered. Start these workers, and then every frontend afresh.");
        if !saved.is_empty() {
            progress.say(doubtful::ADVICE);
        }
    }
    plan.close().await;
    Ok(())
}

async fn open_all(
    args: &RecoverArgs,
    sources: &[Source],
    progress: &Progress,
) -> anyhow::Result<Arc<[Disk]>> {
    let password = args
        .postgres_password_file
        .as_deref()
        .map(read_text)
        .transpose()
        .context("--postgres-password-file")?;
    ensure!(
        [1, sources.len()].contains(&args.schemas.len()),
        "give --schema once for all databases, or once for each of the {}",
        sources.len()
    );
    let mut disks = Vec::new();
    for (Source { name, connection, gauge }, schema) in sources.iter().zip(args.schemas.iter().cycle()) {
        let config = tercet_worker::Config {
            schema: schema.clone(),
            postgres_password: password.as_ref().map(|text| text.trim_end_matches(['\r', '\n']).to_owned()),
            connect_timeout: CONNECT_TIMEOUT,
            statement_timeout: STATEMENT_TIMEOUT,
            disk_reserve_bytes: args.disk_reserve_bytes,
            ..tercet_worker::Config::new(WorkerId::new("recover")?, connection)
        };
        let mut examined = examine(&config).await;
        if let Err(error @ StoreError::Broken(_)) = &examined
            && !args.dry_run
        {
            progress.say(&format!("{name}: {error}"));
            confirm(args, &format!("Rebuild the tables of {name} from what can be read?"))?;
            examined = async {
                Box::pin(rebuild_records(&config)).await?;
                examine(&config).await
            }
            .await;
        }
        match examined {
            Ok(Some(examined)) => {
                let disk = Disk::new(examined, gauge.clone(), args.disk_reserve_bytes as u64).await;
                disks.push(disk.with_context(|| name.clone())?);
            }
            Ok(None) => {
                bail!(
                    "{name}: no worker has used the schema {schema} of this database. If its worker has another one, \
                     name that with --schema. Otherwise leave it out: an empty worker joins later"
                )
            }
            Err(error @ StoreError::Broken(_)) => {
                bail!(
                    "{name}: {error}. Start its worker once without frontends, which rebuilds it, or leave it out"
                )
            }
            Err(error) => bail!("{name}: {error}"),
        }
    }
    disks.sort_by(|a, b| a.worker.cmp(&b.worker));
    Ok(disks.into())
}

fn confirm(args: &RecoverArgs, question: &str) -> anyhow::Result<()> {
    if args.yes {
        return Ok(());
    }
    eprint!("{question} Type `yes`: ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    if !std::io::stdin().is_terminal() {
        eprintln!();
    }
    ensure!(answer.trim() == "yes", "not confirmed: answer `yes`, or add --yes");
    Ok(())
}
