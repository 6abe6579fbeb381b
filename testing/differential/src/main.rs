//! The program `tercet-differential`, which compares Tercet with the installed Redis. The library's documentation
//! explains how.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use tercet_differential::run::VALUE_BYTES_MAX;
use tercet_differential::tercet::{Engine, Tercet};
use tercet_differential::{Options, behaviour, cases, run};
use tercet_harness::binary::Binary;
use tercet_harness::up::Up;

#[derive(Debug, Parser)]
#[command(
    about = "Sends the same random commands to a private redis-server and to Tercet; their replies must be equal",
    after_help = "The exit status is 0 if nothing differed but what differs on purpose, 1 otherwise."
)]
struct Arguments {
    /// Commands to compare
    #[arg(long, default_value_t = 100_000)]
    commands: u64,
    /// The same seed generates the same commands. Random if not given
    #[arg(long)]
    seed: Option<u64>,
    /// A running Tercet, without keys and without a password, instead of one over an engine in
    /// memory
    #[arg(long, value_name = "IP:PORT")]
    tercet: Option<SocketAddr>,
    /// Start a temporary cluster with this `tercet` binary instead
    #[arg(long, value_name = "BINARY", conflicts_with = "tercet")]
    cluster: Option<PathBuf>,
    /// The engine of the Tercet in this process
    #[arg(long, value_enum, default_value_t, conflicts_with_all = ["tercet", "cluster", "behaviours"])]
    engine: Engine,
    /// Run the recorded cases in this file instead, and print the share that passes per Redis
    /// version
    #[arg(long, value_name = "FILE", conflicts_with_all = ["commands", "seed"])]
    cases: Option<PathBuf>,
    /// Vary how clients send, read and close instead, in this many rounds. The cluster runs in this process
    #[arg(long, value_name = "ROUNDS", conflicts_with_all = ["commands", "tercet", "cluster", "cases"])]
    behaviours: Option<u64>,
}

fn main() -> anyhow::Result<ExitCode> {
    let Arguments { commands, seed, tercet, cluster, engine, cases, behaviours } = Arguments::parse();
    let runtime = tokio::runtime::Runtime::new()?;
    let cluster = cluster.map(|binary| runtime.block_on(start_cluster(binary))).transpose()?;
    let tercet = tercet.or(cluster.as_ref().map(Up::resp));
    if let Some(file) = cases {
        return run_cases(&file, tercet, engine);
    }
    let seed = seed.unwrap_or_else(rand::random);
    println!("seed                 {seed}");
    if let Some(rounds) = behaviours {
        let report = runtime.block_on(behaviour::run(seed, rounds))?;
        print!("{report}");
        return Ok(if report.differences.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let report = run(&Options { commands, seed, tercet, engine })?;
    print!("{report}");
    Ok(if report.differences.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn start_cluster(binary: PathBuf) -> anyhow::Result<Up> {
    Up::start(&Binary::locate(Some(binary)).await?, &[], &[], &std::env::temp_dir()).await
}

fn run_cases(file: &Path, tercet: Option<SocketAddr>, engine: Engine) -> anyhow::Result<ExitCode> {
    let json = std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
    let shares = match tercet {
        Some(address) => cases::run(&json, address)?,
        None => cases::run(&json, Tercet::start(engine, VALUE_BYTES_MAX)?.address)?,
    };
    print!("{shares}");
    Ok(if shares.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
