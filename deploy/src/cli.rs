//! The command line.

use clap::builder::Resettable;
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::certs::CertsArgs;
use crate::drain::DrainArgs;
use crate::healthcheck::HealthcheckArgs;
use crate::node::NodeArgs;
use crate::role::{FrontendArgs, WorkerArgs};
use crate::status::StatusArgs;
use crate::up::args::UpArgs;
use crate::{doctor, failover, manual, scrub, shards, top};

#[derive(Debug, Parser)]
#[command(
    name = "tercet",
    version = crate::role::VERSION,
    about = "A distributed, fault-tolerant key-value store: the Redis protocol and REST in front, PostgreSQL behind, \
             three copies of every key in between.",
    long_about = "A distributed, fault-tolerant key-value store: the Redis protocol and REST in front, PostgreSQL \
                  behind, three copies of every key in between.\n\nWithout a command, `tercet` is `tercet up`: a whole \
                  cluster on this machine.",
    after_long_help = "\
Examples:
  tercet                                 four workers, four PostgreSQLs, one frontend, on this machine
  redis-cli -p 6379 SET greeting hello   … from another terminal
  curl http://127.0.0.1:8080/readyz
  tercet node kill w2                    a worker dies; clients notice nothing
  tercet status                          who is alive, what the ring looks like
  tercet node start w2

  tercet frontend --help                 the controller, for real deployments
  tercet worker --help                   a storage node over its own PostgreSQL",
    disable_help_subcommand = true
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    /// Print JSON, for scripts
    #[arg(long, global = true, display_order = 900)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a whole cluster on this machine (the default)
    #[command(
        long_about = "Runs a whole cluster on this machine: workers, a private PostgreSQL for each, and a frontend. \
                      Every part is a process of its own, so that it can be killed: see `tercet node`.\n\nPostgreSQL \
                      15 or newer is looked for on the machine; where there is none it is fetched once into the data \
                      directory. As root, PostgreSQL runs as the user `postgres` or `nobody`, because it refuses to \
                      run as root.\n\nSettings of the parts can be given as TERCET_… variables: see `tercet frontend \
                      --help` and `tercet worker --help`.",
        after_long_help = "\
Examples:
  tercet up                                    data in ~/.local/share/tercet (as root: /var/lib/tercet)
  tercet up --frontends 2                      with a standby on ports 6380 and 8081
  tercet up --ephemeral                        data in a temporary directory, removed at the end
  tercet up --resp 127.0.0.1:6380 --rest 127.0.0.1:8081 --data-dir ./second
  TERCET_PASSWORD=secret tercet up --resp 0.0.0.0:6379
  tercet up --postgres-bin /opt/pg16/bin       with this PostgreSQL"
    )]
    Up(Box<UpArgs>),
    /// List, stop, kill, start or add parts of the cluster that `tercet up` runs
    #[command(after_long_help = "\
Parts are w1, w2, … (workers), w1-db, w2-db, … (the workers' PostgreSQLs) and frontend, frontend2, …

Examples:
  tercet node list
  tercet node kill w2        SIGKILL: the worker is gone without a word
  tercet node kill w3-db     SIGKILL to a PostgreSQL and everything under it
  tercet node stop frontend  SIGTERM: an orderly end
  tercet node start w2       the same settings, the same data
  tercet node add            one worker more
  tercet node replace w2     an empty database in place of one that is lost or damaged")]
    Node(NodeArgs),
    /// Show workers, ring, epoch and health
    #[command(after_long_help = "\
Exit code 0: every key can be read and written; 1: not; 2: the frontend was not reached.

Examples:
  tercet status
  tercet status --json | jq .partitions
  TERCET_PASSWORD=secret tercet status --rest https://kv.example.org")]
    Status(StatusArgs),
    /// Move a worker's data to the others, so that it can be removed
    #[command(
        long_about = "Moves a worker's data to the other workers and waits until that is done, so that it can be \
                      stopped. Clients notice nothing. The drain waits while too few workers would be left \
                      for all copies; `tercet status` says so.",
        after_long_help = "\
Exit code 0: it holds nothing any more (with --no-wait: the drain has begun); 1: refused; 2: the frontend was not reached.

Examples:
  tercet drain w3
  tercet drain w3 --no-wait
  tercet drain w3 --cancel       it may stay, and gets its share again"
    )]
    Drain(DrainArgs),
    Failover(failover::FailoverArgs),
    Shards(shards::ShardsArgs),
    Doctor(doctor::DoctorArgs),
    Scrub(scrub::ScrubArgs),
    Top(top::TopArgs),
    Backup(tercet_transfer::backup::BackupArgs),
    Restore(tercet_transfer::restore::RestoreArgs),
    Recover(crate::recover::RecoverArgs),
    #[command(subcommand)]
    Archive(tercet_transfer::archive::ArchiveCommand),
    Import(tercet_transfer::import::ImportArgs),
    Export(tercet_transfer::export::ExportArgs),
    Demote(tercet_transfer::sites::DemoteArgs),
    Promote(tercet_transfer::sites::PromoteArgs),
    /// Run a frontend: RESP and REST over the ring
    #[command(
        long_about = "Runs a frontend (the controller): it speaks RESP and REST to clients, gRPC to workers, and keeps \
                      no user data.\n\nEvery setting can be a flag, a TERCET_… variable or a line of the TOML file \
                      given by --config; flags beat variables beat the file. All problems are reported together at startup.",
        after_long_help = "\
Examples:
  tercet frontend --workers w1,w2,w3
  tercet frontend --config /etc/tercet/frontend.toml

  # frontend.toml
  workers = [\"w1=128@rack-a\", \"w2=128@rack-b\", \"w3=128@rack-c\"]
  resp = \"0.0.0.0:6379\"
  listen = \"0.0.0.0:7379\"
  password-file = \"/run/secrets/password\"
  cluster-secret-file = \"/run/secrets/cluster-secret\"
  request-timeout = \"2s\""
    )]
    Frontend(FrontendArgs),
    /// Run a worker: one storage node over its own PostgreSQL
    #[command(
        long_about = "Runs a worker: one storage node, the only writer of its own PostgreSQL.\n\nEvery setting can be a \
                      flag, a TERCET_… variable or a line of the TOML file given by --config; flags beat variables \
                      beat the file. All problems are reported together at startup. The worker refuses a PostgreSQL whose \
                      fsync, synchronous_commit or full_page_writes is off.",
        after_long_help = "\
Examples:
  tercet worker --id w1 --postgres 'host=/run/postgresql user=tercet dbname=tercet'
  tercet worker --config /etc/tercet/worker.toml

  # worker.toml
  id = \"w1\"
  postgres = \"host=db1 user=tercet dbname=tercet\"
  postgres-password-file = \"/run/secrets/postgres\"
  listen = \"0.0.0.0:7380\"
  advertise = \"w1.internal:7380\"
  frontends = [\"kv-controller:7379\"]
  cluster-secret-file = \"/run/secrets/cluster-secret\"
  cache-bytes = \"1GiB\""
    )]
    Worker(WorkerArgs),
    /// Create a private authority and certificates for TLS
    Certs(CertsArgs),
    /// Ask a part's /readyz and exit with 0 or 1 (for containers)
    Healthcheck(HealthcheckArgs),
    /// Print completions for a shell
    #[command(after_long_help = "\
Examples:
  tercet completions bash > /etc/bash_completion.d/tercet
  tercet completions zsh > ~/.zfunc/_tercet")]
    Completions {
        shell: clap_complete::Shell,
    },
    Man(manual::ManArgs),
    #[command(hide = true)]
    Rollout(crate::rollout::RolloutArgs),
    /// The far end of `tercet recover --ssh`
    #[command(hide = true)]
    RelaySocket {
        path: std::path::PathBuf,
    },
}

/// Parses the command line and its environment variables. On an error, prints it and exits.
pub(crate) fn parse() -> Cli {
    parse_from(std::env::args_os())
}

fn parse_from<A: Into<std::ffi::OsString> + Clone>(args: impl IntoIterator<Item = A>) -> Cli {
    let mut matches = without_empty_variables(Cli::command()).get_matches_from(args);
    Cli::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| error.format(&mut Cli::command()).exit())
}

/// Treats empty variables as unset, because Compose and Helm pass unset variables as empty ones.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |arg: &Arg| arg.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty());
    let without = |arg: Arg| if is_empty(&arg) { arg.env(Resettable::Reset) } else { arg };
    command.mut_args(without).mut_subcommands(without_empty_variables)
}

/// `tercet` alone: `tercet up` with its defaults and variables.
pub(crate) fn default_up() -> UpArgs {
    match parse_from(["tercet", "up"]).command {
        Some(Command::Up(args)) => *args,
        _ => unreachable!("`tercet up` parses as up"),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definitions_are_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn what_the_help_shows_parses() {
        for line in [
            "tercet",
            "tercet up --workers 4 --ephemeral --resp 127.0.0.1:0 --rest 127.0.0.1:0",
            "tercet up --data-dir x --password-file y",
            "tercet node list --json",
            "tercet node kill w2 --data-dir x",
            "tercet node add",
            "tercet node replace w2 --data-dir x",
            "tercet drain w3 --no-wait --rest http://x:1",
            "tercet drain w3 --cancel",
            "tercet status --json --rest http://x:1",
            "tercet frontend --workers w1,w2,w3 --password-file x --hedge-after 10ms",
            "tercet worker --id w1 --postgres host=/x --config y --exit-with-parent",
            "tercet healthcheck http://127.0.0.1:9380/readyz",
            "tercet completions zsh",
        ] {
            Cli::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
        for line in [
            "tercet up --workers 2",
            "tercet up --ephemeral --data-dir x",
            "tercet node",
            "tercet up --resp x",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }
}
