//! The command line.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, Resettable, TypedValueParser};
use clap::error::ErrorKind;
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};
use tercet_cli::address::ListenError;
use tercet_settings::parse::path;

use crate::certs::CertsArgs;
use crate::drain::DrainArgs;
use crate::healthcheck::HealthcheckArgs;
use crate::node::NodeArgs;
use crate::role::{FrontendArgs, WorkerArgs};
use crate::settings::up::UpArgs;
use crate::settings::{Environment, ProcessEnvironment};
use crate::status::StatusArgs;
use crate::{doctor, failover, logs, manual, options, scrub, secrecy, settings, shards, tips, top};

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
  tercet                                 four workers and a frontend on this machine
  redis-cli -p 6379 SET greeting hello   … from another terminal
  curl http://127.0.0.1:8080/readyz
  tercet node kill w2                    a worker dies; clients notice nothing
  tercet status                          which workers are alive, and what is wrong
  tercet node start w2
  tercet logs w2

  tercet frontend --help                 a frontend on a machine of its own
  tercet worker --help                   a worker on a machine of its own"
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
                      Each is a process of its own, so that it can be killed: see `tercet node`.\n\nIt uses \
                      PostgreSQL 15 or newer from this machine. If there is none, it downloads one into the data \
                      directory. As root, PostgreSQL runs as the user `postgres` or `nobody`, because it refuses to \
                      run as root.\n\nThe settings of frontends and workers can be given as TERCET_… variables, or \
                      in the file of --config. `tercet frontend --help` and `tercet worker --help` list them. A flag \
                      overrides a variable, and a variable overrides the file.",
        after_long_help = "\
Examples:
  tercet up                                    data in the default directory
  tercet up --frontends 2                      with a standby on ports 6380 and 8081
  tercet up --workers 1                        one copy, as in `tercet serve`: the lightest way to develop
  tercet up --ephemeral                        data in a temporary directory, removed at the end
  tercet up --resp 127.0.0.1:6380 --rest 127.0.0.1:8081 --data-dir ./second
  TERCET_PASSWORD=secret tercet up --resp 0.0.0.0:6379
  tercet up --postgres-bin /opt/pg16/bin       with this PostgreSQL
  tercet up --config tercet.toml

  # tercet.toml
  frontends = 2
  password-file = \"/etc/tercet/password\"
  maxmemory = \"10GiB\""
    )]
    Up(Box<UpArgs>),
    Serve(crate::serve::ServeArgs),
    OutboxSql(crate::outbox::OutboxSqlArgs),
    /// List, stop, kill, start, add or remove the processes that `tercet up` runs
    #[command(after_long_help = "\
Their names are w1, w2, … (workers), w1-db, w2-db, … (the workers' PostgreSQLs) and frontend, frontend2, …

Examples:
  tercet node list
  tercet node kill w2        end the worker at once, as a crash would
  tercet node kill w3-db     end a PostgreSQL and all its processes at once
  tercet node stop frontend  shut the frontend down in order
  tercet node start w2       start it again with the same settings and data
  tercet node add            add a worker
  tercet node remove w3      move w3's data to the others, and delete its database
  tercet node replace w2     give w2 an empty database, if its own is lost or damaged")]
    Node(NodeArgs),
    Logs(logs::LogsArgs),
    /// Show the cluster's health, its keys and its workers
    #[command(after_long_help = "\
Exits with 0 if every key can be read and written, with 1 if not, and with 2 if no frontend answers.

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
Exits with 0 once the worker holds nothing (with --no-wait, once the drain has begun), with 1 if the drain is refused, and with 2 if no frontend answers.

Examples:
  tercet drain w3
  tercet drain w3 --no-wait
  tercet drain w3 --cancel       keep w3, and give it its share again"
    )]
    Drain(DrainArgs),
    Failover(failover::FailoverArgs),
    Shards(shards::ShardsArgs),
    Doctor(doctor::DoctorArgs),
    Jobs(crate::jobs::JobsArgs),
    Scrub(scrub::ScrubArgs),
    Space(crate::space::SpaceArgs),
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
    /// Run a frontend, which serves Redis and REST clients
    #[command(
        long_about = "Runs a frontend. It speaks RESP and REST to clients and gRPC to workers, and keeps \
                      no user data.\n\nEvery setting can be a flag, a TERCET_… variable or a line of the TOML file \
                      given by --config; a flag overrides a variable, and a variable overrides the file. All problems are reported together at startup.",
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
    /// Run a worker, which stores copies of keys in its own PostgreSQL
    #[command(
        long_about = "Runs a worker: one storage node, the only writer of its own PostgreSQL.\n\nEvery setting can be a \
                      flag, a TERCET_… variable or a line of the TOML file given by --config; a flag overrides a variable, \
                      and a variable overrides the file. All problems are reported together at startup. The worker refuses a PostgreSQL whose \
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
    PostgresSettings(crate::postgres_settings::PostgresSettingsArgs),
    /// Create a private authority and certificates for TLS
    Certs(CertsArgs),
    /// Exit with 0 if a frontend or worker is ready, and with 1 if not (for containers)
    Healthcheck(HealthcheckArgs),
    /// Print completions for a shell
    #[command(after_long_help = "\
Examples:
  tercet completions bash > /etc/bash_completion.d/tercet
  tercet completions zsh > ~/.zfunc/_tercet")]
    Completions {
        /// The shell that will load them
        shell: clap_complete::Shell,
    },
    Man(manual::ManArgs),
    #[command(hide = true)]
    Rollout(crate::rollout::RolloutArgs),
    /// The far end of `tercet recover --ssh` and `--pod`
    #[command(hide = true)]
    RelaySocket {
        path: std::path::PathBuf,
    },
}

/// Parses the command line and its environment variables. On an error, prints it and exits.
pub(crate) fn parse() -> Cli {
    parse_from(std::env::args_os()).unwrap_or_else(|error| exit_for(&error))
}

fn parse_from(args: impl IntoIterator<Item: Into<OsString>>) -> Result<Cli, clap::Error> {
    let config = ProcessEnvironment.set("TERCET_CONFIG").map(|text| path(&text)).transpose();
    let config = config.map_err(|expected| {
        clap::Error::raw(ErrorKind::InvalidValue, format!("TERCET_CONFIG: expected {expected}\n"))
    })?;
    parse_with(args, config.as_deref())
}

/// Parses a command line. If it names no cluster, it means the one that the file `config` describes.
fn parse_with(
    args: impl IntoIterator<Item: Into<OsString>>,
    config: Option<&Path>,
) -> Result<Cli, clap::Error> {
    let args: Vec<OsString> = args.into_iter().map(Into::into).collect();
    let parse = |overridden| {
        without_variables(with_paths(Cli::command()), overridden).try_get_matches_from(&args).map_err(
            |error| {
                let words =
                    Vec::from_iter(args.iter().skip(1).map(|word| word.to_string_lossy().into_owned()));
                tips::add(error, &Cli::command(), &words)
            },
        )
    };
    let mut matches = parse(None)?;
    if let Some(variable) = options::overridden_variable(&matches) {
        matches = parse(Some(variable))?;
    }
    if let Some(explanation) = options::ignored(&matches) {
        return Err(clap::Error::raw(ErrorKind::ArgumentConflict, format!("{explanation}\n")));
    }
    if let Some(path) = config
        && let Some(client) = options::client_without_cluster(&Cli::command(), &matches)
    {
        let defaults = settings::client::defaults(path, &client).map_err(|problems| {
            clap::Error::raw(ErrorKind::InvalidValue, format!("TERCET_CONFIG: {problems}\n"))
        })?;
        let command = without_variables(with_paths(Cli::command()), None);
        matches = with_defaults(command, &defaults).try_get_matches_from(&args)?;
    }
    Cli::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut Cli::command()))
}

/// Reads the paths of all subcommands like those of settings, so that `~` means the same everywhere.
fn with_paths(command: clap::Command) -> clap::Command {
    let parse = |given: PathBuf| match given.to_str() {
        Some(text) => path(text).map_err(|expected| format!("expected {expected}")),
        None => Ok(given),
    };
    let with = |arg: Arg| {
        // The path of a socket has a stricter parser of its own.
        let is_plain =
            arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() && arg.get_id() != "unixsocket";
        if is_plain { arg.value_parser(PathBufValueParser::new().try_map(parse)) } else { arg }
    };
    command.mut_args(with).mut_subcommands(with_paths)
}

/// Gives the options with these ids a default, in all subcommands.
fn with_defaults(command: clap::Command, defaults: &BTreeMap<&str, String>) -> clap::Command {
    let with = |arg: Arg| match defaults.get(arg.get_id().as_str()).cloned() {
        Some(value) => arg.default_value(value),
        None => arg,
    };
    command.mut_args(with).mut_subcommands(|command| with_defaults(command, defaults))
}

/// Prints an error of the command line, and exits. A host name that does not resolve gets the exit code of a
/// failure instead of a usage error, so that a supervisor starts `tercet up` again.
fn exit_for(error: &clap::Error) -> ! {
    let (text, shown) = (error.to_string(), secrecy::without_secrets(error.to_string()));
    if error.use_stderr() && shown != text {
        eprint!("{shown}");
        std::process::exit(error.exit_code());
    }
    if let Some(ListenError::Unresolved { .. }) =
        std::error::Error::source(error).and_then(|it| it.downcast_ref())
    {
        let _ = error.print();
        std::process::exit(tercet_cli::exit::FAILED.into());
    }
    error.exit()
}

/// Treats the variable `overridden` as unset, and the empty ones too, because Compose and Helm pass unset variables as
/// empty ones.
fn without_variables(command: clap::Command, overridden: Option<&str>) -> clap::Command {
    let is_unset = |name: &OsStr| {
        overridden.is_some_and(|it| name == it)
            || std::env::var_os(name).is_some_and(|value| value.is_empty())
    };
    let without =
        |arg: Arg| if arg.get_env().is_some_and(is_unset) { arg.env(Resettable::Reset) } else { arg };
    command.mut_args(without).mut_subcommands(|command| without_variables(command, overridden))
}

/// Returns the options for `tercet` without a subcommand, which runs `tercet up` with its defaults and environment
/// variables.
pub(crate) fn default_up() -> UpArgs {
    match parse_from(["tercet", "up"]).unwrap_or_else(|error| exit_for(&error)).command {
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
    fn mistaken_arguments_get_a_suggestion() {
        for (line, expected) in [
            ("tercet help", "Commands:"),
            ("tercet help node kill", "SIGKILL"),
            ("tercet statsu", "'status'"),
            ("tercet --workers 5", "`tercet up --workers`"),
            ("tercet up --port 6380", "did you mean --resp?"),
            ("tercet up --maxmemory=1gb", "set TERCET_MAXMEMORY"),
            ("tercet doctor up --maxmemory 1gb", "set TERCET_MAXMEMORY"),
            ("tercet frontend --requirepass x", "did you mean --password?"),
        ] {
            let text = parse_from(line.split(' ')).unwrap_err().to_string();
            assert!(text.contains(expected), "{line}: {text}");
        }
    }

    #[test]
    fn a_tilde_that_no_shell_has_expanded_is_the_home_directory() {
        let config = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&config, "data-dir = '~/kv'").unwrap();
        let expanded = format!("{:?}", std::env::home_dir().unwrap().join("kv"));
        for line in
            ["tercet up --data-dir=~/kv", "tercet worker --config=~/kv", "tercet certs ~/kv", "tercet logs"]
        {
            let cli = parse_with(line.split(' '), Some(config.path())).unwrap();
            assert!(format!("{cli:?}").contains(&expanded), "{line}");
        }
        assert!(parse_from(["tercet", "up", "--data-dir=$HOME/kv"]).is_err());
        assert!(parse_from(["tercet", "up", "--unixsocket=/a-directory/"]).is_err());
    }

    #[test]
    fn a_flag_that_would_be_ignored_is_refused() {
        for (line, flag) in [
            ("tercet doctor --data-dir d up", "--data-dir"),
            ("tercet drain w3 --data-dir /nonexistent --rest 127.0.0.1:1", "--data-dir"),
            ("tercet status --rest http://127.0.0.1:1 --cacert c", "--cacert"),
            ("tercet healthcheck --cert c --key k", "--cert"),
            ("tercet recover --data-dir d --postgres host=/x", "--data-dir"),
            ("tercet recover --ssh-role r", "--ssh-role"),
            ("tercet jobs resume scrub --for 1h", "--for"),
        ] {
            let error = parse_from(line.split(' ')).unwrap_err();
            assert!(
                error.kind() == ErrorKind::ArgumentConflict && error.to_string().contains(flag),
                "{error}"
            );
        }
        for line in [
            "tercet doctor --json up --data-dir d --rest 127.0.0.1:1",
            "tercet status --rest 127.0.0.1:1 --cacert c",
            "tercet recover --ssh kv1 --ssh-role r",
            "tercet recover --data-dir d --postgres-bin b",
            "tercet logs w1 w1-db -f -n 5 --data-dir d",
            "tercet node remove w3 --data-dir d",
        ] {
            parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn documented_command_lines_parse_and_invalid_ones_do_not() {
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
            "tercet doctor serve postgres://shop@db/shop --database-bytes-max 1GiB",
            "tercet postgres-settings --memory-bytes 50%",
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

    #[test]
    fn a_command_that_names_no_cluster_means_that_of_the_settings_file() {
        let config = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&config, "data-dir = '/of-the-file'").unwrap();
        for (line, is_heeded) in [
            ("tercet status", true),
            ("tercet doctor", true),
            ("tercet node kill w2", true),
            ("tercet logs", true),
            ("tercet restore b", true),
            ("tercet recover", true),
            ("tercet status --data-dir d", false),
            ("tercet status --rest 127.0.0.1:1", false),
            ("tercet restore b --resp 127.0.0.1:1", false),
            ("tercet recover --ssh kv1", false),
            ("tercet doctor up --config other", false),
        ] {
            let cli = parse_with(line.split(' '), Some(config.path())).unwrap();
            assert_eq!(format!("{cli:?}").contains("/of-the-file"), is_heeded, "{line}");
        }
        let missing = Some(Path::new("/nonexistent"));
        assert!(parse_with(["tercet", "status"], missing).is_err());
        assert!(parse_with(["tercet", "healthcheck"], missing).is_ok());
    }
}
