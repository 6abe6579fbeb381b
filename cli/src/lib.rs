//! `tercet`: one binary for every part of the store.
//!
//! | Command | What it does |
//! |---|---|
//! | `tercet` or `tercet up` | a whole cluster on this machine: workers, their PostgreSQLs, a frontend |
//! | `tercet serve URL` | a worker and a frontend in one process, on one existing PostgreSQL |
//! | `tercet outbox-sql` | the SQL that lets transactions send commands |
//! | `tercet node list\|stop\|kill\|start\|add\|remove\|replace` | acts on the parts of the cluster that `up` runs |
//! | `tercet logs` | the logs of those parts |
//! | `tercet status` | workers, ring, epoch and health of any cluster |
//! | `tercet failover` | makes a standby the active frontend |
//! | `tercet jobs` | lists the background work, and pauses a job |
//! | `tercet space` | shows what takes the space |
//! | `tercet scrub` | checks every copy, and repairs the damaged ones |
//! | `tercet shards N` | changes the number of shards |
//! | `tercet frontend`, `tercet worker` | the two roles, for real deployments |
//! | `tercet postgres-settings` | the tuning of a worker's PostgreSQL |
//! | `tercet certs DIR` | a private authority and certificates for TLS |
//! | `tercet healthcheck` | asks `/readyz`, for containers |
//! | `tercet rollout` | replaces outdated pods, for the Helm chart |
//! | `tercet backup`, `restore`, `import`, `export` | move data in and out |
//! | `tercet demote`, `tercet promote` | switch from one site to another |
//! | `tercet recover` | founds a new cluster on the disks of one that has no quorum |
//! | `tercet archive status\|verify\|history` | looks into a continuous archive |
//! | `tercet doctor`, `tercet top` | checks with advice; a live view |
//! | `tercet completions SHELL`, `tercet man DIR` | completions, man pages |
//!
//! # What scripts may rely on
//!
//! - `tercet up` prints to standard output. Once clients can read and write it prints one line
//!   `ready in=SECONDS resp=IP:PORT rest=IP:PORT data-dir=DIR` (`data-dir` is last and takes the
//!   rest of the line), and runs until SIGINT or SIGTERM, then stops frontend, workers and
//!   databases in that order and exits with 0. With `--resp 127.0.0.1:0 --rest 127.0.0.1:0` it
//!   picks free ports. Workers that do not come up are told of and tried again while the others
//!   serve. It exits with 1 if the frontend does not come up, or no worker.
//! - However it exits, even by SIGKILL, its parts exit with it. On systems other than Linux a
//!   PostgreSQL may be left running; the next start stops it.
//! - `tercet serve` prints `ready resp=IP:PORT rest=IP:PORT` to standard output each time that it begins to serve, and
//!   `standby resp=IP:PORT rest=IP:PORT` when it first forwards clients to another process instead.
//! - `tercet node … ID` takes `w1`, `w2`, … (workers), `w1-db`, … (their PostgreSQLs) and
//!   `frontend`, `frontend2`, …; `stop` and `kill` return once the part is gone, `start` once it
//!   runs. `node list --json` prints
//!   `[{"id","kind","pid","state","address","since","log","detail","retry_at","restarts"}]`; states are `starting`, `running`, `stopping`, `stopped`, `killed` and `exited` (by itself; `retry_at`:
//!   when it is started again).
//! - `tercet status --json` prints the frontend's `/admin/status` as it is. Exit code 0: ready; 1:
//!   not; 2: not reached.
//! - With `--json` standard output holds only JSON. Errors stay text, on standard error.
//! - Logs are in `DATA/logs/ID.log`.
//! - Exit codes: 0 success, 1 failed or not ready, 2 bad usage, bad settings or unreachable, 3 damage repaired.
//!   A part that cannot start exits with 1 if the same settings may work later.

mod certs;
mod cli;
mod doctor;
mod drain;
mod earlier;
mod failover;
mod findings;
mod frontend;
mod healthcheck;
mod http;
mod jobs;
mod logging;
mod logs;
mod manual;
mod memory;
mod node;
mod options;
mod outbox;
mod postgres_settings;
mod progress;
mod recover;
mod role;
mod rollout;
mod scrub;
mod secrecy;
mod serve;
mod settings;
mod shards;
mod signals;
mod space;
mod status;
mod tips;
mod top;
mod traces;
mod up;

use std::process::ExitCode;

use clap::CommandFactory;
use tercet_cli::exit::{FAILED, UNUSABLE, Unreached, done};
use tercet_cli::output;

use crate::cli::{Cli, Command};
use crate::settings::{Problems, ProcessEnvironment};

const _: () =
    assert!(tercet_common::PARTITIONS == 1_024, "the feature few-partitions changes the stored format");

pub fn run() -> ExitCode {
    tercet_runtime::allocator::configure();
    let cli = cli::parse();
    output::set_json(cli.json);
    let command = cli.command.unwrap_or_else(|| Command::Up(Box::new(cli::default_up())));
    execute(command).unwrap_or_else(|error| {
        eprintln!("tercet: {}", secrecy::without_secrets(format!("{error:#}")));
        let is_refused = matches!(error.downcast_ref(), Some(tercet_frontend::StartError::LeftOut(_)))
            || error.is::<tercet_serve::Refusal>();
        let code = if error.is::<Unreached>() || is_refused { UNUSABLE } else { FAILED };
        ExitCode::from(error.downcast_ref().map_or(code, Problems::exit_code))
    })
}

fn execute(command: Command) -> anyhow::Result<ExitCode> {
    // These commands report the variables together with their other problems.
    if !matches!(
        command,
        Command::Up(_) | Command::Serve(_) | Command::Frontend(_) | Command::Worker(_) | Command::Doctor(_)
    ) {
        settings::spelling::refuse_misspelt_variables(&ProcessEnvironment)?;
    }
    match command {
        Command::Up(args) => up::run(*args),
        Command::Serve(args) => serve::run(args).map(done),
        Command::OutboxSql(args) => Ok(outbox::print(&args)),
        Command::Node(args) => node::run(args),
        Command::Logs(args) => logs::run(&args).map(done),
        Command::Status(args) => status::run(args),
        Command::Failover(args) => failover::run(&args).map(done),
        Command::Shards(args) => shards::run(&args).map(done),
        Command::Drain(args) => drain::run(&args).map(done),
        Command::Jobs(args) => jobs::run(&args).map(done),
        Command::Space(args) => space::run(&args).map(done),
        Command::Scrub(args) => scrub::run(&args),
        Command::Doctor(args) => doctor::run(args),
        Command::Top(args) => top::run(&args).map(done),
        Command::Backup(args) => tercet_transfer::backup::run(&args),
        Command::Restore(args) => tercet_transfer::restore::run(&args),
        Command::Recover(args) => recover::run(&args).map(done),
        Command::RelaySocket { path } => recover::remote::relay(&path).map(done),
        Command::Archive(command) => tercet_transfer::archive::run(&command),
        Command::Import(args) => tercet_transfer::import::run(args),
        Command::Export(args) => tercet_transfer::export::run(&args),
        Command::Demote(args) => tercet_transfer::sites::demote(&args).map(done),
        Command::Promote(args) => tercet_transfer::sites::promote(&args).map(done),
        Command::Frontend(args) => role::frontend(args).map(done),
        Command::Worker(args) => role::worker(args).map(done),
        Command::PostgresSettings(args) => Ok(output::report(args.settings())),
        Command::Certs(args) => certs::run(args),
        Command::Healthcheck(args) => healthcheck::run(&args),
        Command::Rollout(args) => rollout::run(&args).map(done),
        Command::Man(args) => manual::run(&args, Cli::command()).map(done),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "tercet", &mut script);
            output::message(String::from_utf8_lossy(&script).trim_end());
            Ok(ExitCode::SUCCESS)
        }
    }
}
