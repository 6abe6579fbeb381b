//! `tercet-faults`: breaks a real cluster and checks that it keeps its promises.
//!
//! ```text
//!            ┌─ load: clients on hot and cold keys ──────▶ record ──▶ judge: linearizable? nothing lost?
//!   seed ──▶ │                                 tercet up
//!            └─ faults: one kind, round by round ────────▶ heal ────▶ replicas: equal in SQL?
//! ```
//!
//! Each kind of fault ([`faults::kinds`]) gets a fresh cluster and the same time. A seed decides
//! what clients send and which fault comes when; the machine decides the rest, so a run cannot be
//! replayed to the letter.
//!
//! `tercet-faults --workers 1` breaks `tercet serve` and its database: see [`serve`].
//! `tercet-faults pressure` overloads the cluster instead: see [`pressure`].
//! `tercet-faults archive` restores moments of a cluster's past: see [`archive`].
//! `tercet-faults sites` takes a large second site through failovers and switches: see [`sites`].
//! `tercet-faults memory` checks that no process outgrows its memory: see [`memory`].

mod archive;
mod cli;
mod cluster;
mod faults;
mod health;
mod judge;
mod load;
mod memory;
mod outbox;
mod pressure;
mod proxy;
mod replicas;
mod report;
mod run;
mod seed;
mod serve;
mod sites;
mod violation;

use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use comfy_table::{Table, presets};
use futures_util::FutureExt;
use tercet_harness::exit;
use tercet_harness::progress::Progress;

use self::cli::{Args, Command};
use self::faults::Kind;
use self::report::Report;
use self::run::Settings;

const VIOLATED: u8 = 1;
const NOT_TRIED: u8 = 2;
/// The time per kind for startup, healing and checks. Used by the progress bar.
const OVERHEAD_SECONDS: u64 = 20;

#[tokio::main]
async fn main() -> ExitCode {
    exit::code("tercet-faults", NOT_TRIED, Box::pin(try_all(&Args::parse())).await)
}

async fn try_all(args: &Args) -> anyhow::Result<ExitCode> {
    let mut interruption = exit::interruption()?;
    if let Some(command) = &args.command {
        let binary = args.binary().await?;
        let run = match command {
            Command::Pressure(wanted) => pressure::run(wanted, &binary).boxed_local(),
            Command::Archive(wanted) => archive::run(wanted, &binary).boxed_local(),
            Command::Memory(wanted) => memory::run(wanted, &binary).boxed_local(),
            Command::Sites(wanted) => sites::run(wanted, &binary).boxed_local(),
        };
        return tokio::select! {
            code = run => code,
            () = interruption => Ok(NOT_TRIED.into()),
        };
    }
    if args.list {
        println!("{}", list(args.all_kinds()));
        return Ok(ExitCode::SUCCESS);
    }
    let kinds = args.kinds()?;
    let clients_min = load::clients_min(args.shards.into());
    anyhow::ensure!(usize::from(args.clients) >= clients_min, "so many shards need --clients {clients_min}");
    let settings = Settings {
        each: args.minutes_per_fault,
        seed: args.seed.unwrap_or_else(|| rand::random::<u32>().into()),
        workers: args.workers,
        shards: args.shards,
        clients: args.clients.into(),
        rate: args.rate,
        evidence: args.evidence.clone().unwrap_or_else(|| std::env::temp_dir().join("tercet-faults")),
    };
    let binary = args.binary().await?;
    let seconds = (settings.each.as_secs() + OVERHEAD_SECONDS) * kinds.len() as u64;
    let progress = Progress::new(seconds);
    progress.say(&format!(
        "{} kinds of fault, seed {}, {}",
        kinds.len(),
        settings.seed,
        binary.path().display()
    ));
    let (mut reports, mut whole) = (Vec::new(), true);
    for kind in kinds {
        tokio::select! {
            report = run::run(kind, &settings, &binary, &progress) => {
                report::summary(&report).iter().for_each(|line| progress.say(line));
                reports.push(report);
            }
            () = &mut interruption => {
                progress.say("interrupted");
                whole = false;
                break;
            }
        }
    }
    progress.finish();
    show(&reports, settings.seed);
    if let Some(path) = &args.json {
        write_json(path, settings.seed, &reports).with_context(|| format!("--json {}", path.display()))?;
    }
    let violated = reports.iter().any(|report| !report.violations.is_empty());
    Ok(match (violated, whole) {
        (true, _) => ExitCode::from(VIOLATED),
        (false, false) => ExitCode::from(NOT_TRIED),
        (false, true) => ExitCode::SUCCESS,
    })
}

fn show(reports: &[Report], seed: u64) {
    println!("{}", report::table(reports));
    let of_shards = report::table_of_shards(reports);
    if !of_shards.is_empty() {
        println!("{of_shards}");
    }
    println!("seed {seed}");
    for report in reports {
        report::summary(report).iter().for_each(|line| println!("{line}"));
        if let Some(evidence) = &report.evidence {
            println!("{}: evidence in {}", report.fault, evidence.display());
        }
    }
}

fn write_json(path: &std::path::Path, seed: u64, reports: &[Report]) -> anyhow::Result<()> {
    let document = serde_json::json!({ "seed": seed, "faults": reports });
    std::fs::write(path, serde_json::to_vec_pretty(&document)?)?;
    Ok(())
}

fn list(kinds: Vec<&Kind>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_header(["fault", "what it does", "how it is undone"]);
    for Kind { name, does, undone, .. } in kinds {
        table.add_row([name, does, undone]);
    }
    table
}
