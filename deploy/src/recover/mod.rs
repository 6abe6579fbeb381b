//! `tercet recover`: founds a new cluster on the databases of stopped workers. The rules and their reasons:
//! `docs/recovery.md#how-it-decides`.
//!
//! ```text
//! disk ─▶ survivors    whose disks they are, and what each can vouch for
//!         versions     which version of a key stays; `values` checks its pieces and pages
//!         log          which logged steps the next frontend may replay
//!         plan         the order of the steps; `merge` walks a partition, and `report` tells of it
//! ```

mod disk;
mod log;
mod merge;
mod plan;
mod report;
pub(crate) mod ssh;
mod survivors;
#[cfg(test)]
mod tests;
mod values;
mod versions;

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tercet_cli::args::PlaceArgs;
use tercet_cli::datadir::DataDir;
use tercet_cli::output;
use tercet_cli::text_file::read_text;
use tercet_common::{ClusterIdentity, PARTITIONS, WorkerId};
use tercet_worker::store::{StoreError, examine};

use self::disk::Disk;
use self::plan::Plan;
use crate::progress::Progress;
use crate::up::databases::with_databases;

/// A login may go through ssh, and a restored volume may have to fetch each block first.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(600);
/// The partitions between two lines of progress, where there is no terminal.
const PROGRESS_STEP: usize = 256;

/// Found a new cluster on the disks of one whose quorum will not come back
///
/// For restored snapshots, lost disks and staging copies. Stop all workers and frontends, and name every
/// database that is left. It prints what it finds and what may be lost, and asks before it changes anything.
/// If it is interrupted, run it again.
#[derive(clap::Args, Debug)]
#[command(after_long_help = "\
Exit code 0: recovered (with --dry-run: it can be); 1: refused, not confirmed, or failed.

Examples:
  tercet recover                                 the data directory of `tercet up`
  tercet recover --ssh kv1 --ssh kv2 --ssh kv3   machines with the Debian package
  tercet recover --postgres 'host=db1 user=tercet dbname=tercet' --dry-run")]
pub(crate) struct RecoverArgs {
    /// A worker's database, as in its setting `postgres`; once for each
    #[arg(long, value_name = "CONNECTION")]
    postgres: Vec<String>,
    /// File that holds the password of the databases
    #[arg(long, value_name = "FILE", env = "TERCET_POSTGRES_PASSWORD_FILE")]
    postgres_password_file: Option<PathBuf>,
    #[command(flatten)]
    ssh: ssh::SshArgs,
    #[command(flatten)]
    place: PlaceArgs,
    /// Directory with PostgreSQL's programs for the data directory, instead of looking for it
    #[arg(long, value_name = "DIR", env = "TERCET_POSTGRES_BIN")]
    postgres_bin: Option<PathBuf>,
    /// How many keys to name for each kind of doubt
    #[arg(long, value_name = "N", default_value_t = 10)]
    keys: usize,
    /// Only print what it finds
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask
    #[arg(long)]
    yes: bool,
}

pub(crate) fn run(args: &RecoverArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let progress = Progress::new();
    let result = tokio::task::LocalSet::new().block_on(&runtime, async {
        let recover = async |databases: Vec<_>| Box::pin(recover(args, &databases, &progress)).await;
        let (_sockets, mut databases) = args.ssh.open()?;
        // A connection string may hold a password, so it is never shown.
        databases.extend((1..).map(|nth| format!("--postgres number {nth}")).zip(args.postgres.clone()));
        if !databases.is_empty() {
            return recover(databases).await;
        }
        let dir = DataDir::locate(args.place.data_dir.as_deref())?;
        Box::pin(with_databases(&dir, args.postgres_bin.as_deref(), &progress, recover)).await
    });
    progress.finish();
    // After an error, a thread may still wait for a page.
    runtime.shutdown_background();
    result
}

/// `databases` has a name for people and a connection string for each.
async fn recover(
    args: &RecoverArgs,
    databases: &[(String, String)],
    progress: &Progress,
) -> anyhow::Result<()> {
    let show = |what: &'static str| {
        move |done: usize| {
            if progress.is_live() || done.is_multiple_of(PROGRESS_STEP) && !output::is_json() {
                progress.advance(
                    format!("{done} of {PARTITIONS} partitions {what}"),
                    done,
                    PARTITIONS.into(),
                );
            }
        }
    };
    let mut rebuilt = Vec::new();
    let (plan, report) = loop {
        let disks = open_all(args, databases).await?;
        let plan = Plan::new(disks.clone(), ClusterIdentity(rand::random()))?;
        let error = match plan.survey(args.keys, &show("read")).await {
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
    output::print(&report);
    if !args.dry_run {
        confirm(args, "Recover? This cannot be undone.")?;
        plan.carry_out(&show("merged"))
            .await
            .context("the recovery is not finished; run the command again")?;
        progress.finish();
        progress.say("Recovered. Start these workers, and then every frontend afresh.");
    }
    plan.close().await;
    Ok(())
}

async fn open_all(args: &RecoverArgs, databases: &[(String, String)]) -> anyhow::Result<Arc<[Disk]>> {
    let password = args
        .postgres_password_file
        .as_deref()
        .map(read_text)
        .transpose()
        .context("--postgres-password-file")?;
    let mut disks = Vec::new();
    for (name, connection) in databases {
        let config = tercet_worker::Config {
            postgres_password: password.as_ref().map(|text| text.trim_end_matches(['\r', '\n']).to_owned()),
            connect_timeout: CONNECT_TIMEOUT,
            statement_timeout: STATEMENT_TIMEOUT,
            ..tercet_worker::Config::new(WorkerId::new("recover")?, connection)
        };
        match examine(&config).await {
            Ok(Some(examined)) => disks.push(Disk::new(examined).await.with_context(|| name.clone())?),
            Ok(None) => {
                bail!("{name}: no worker has used this database. Leave it out: an empty worker joins later")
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
