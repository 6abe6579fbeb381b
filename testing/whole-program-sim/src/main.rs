//! Runs whole frontends and workers in one process, on simulated time and network, with faults and
//! clients that a seed decides. See docs/testing.md.
//!
//! Each seed gets a process of its own, because the product has statics, and aborts when a core panics.

// Elsewhere the program only says that it needs Linux, which leaves the simulated C library out.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

mod clients;
mod damage;
mod disk;
mod faults;
mod history;
mod model;
mod os;
mod remedies;
mod run;
mod scenario;
mod scenes;
mod shards;
mod sites;
mod sole;
mod trace;
mod world;

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use nix::sys::resource::{Resource, setrlimit};
use parking_lot::Mutex;
use tercet_common::mutants::{self, Mutant};

use crate::faults::Fault;
use crate::remedies::Remedy;
use crate::scenario::Choices;
use crate::scenes::ClusterScene;
use crate::shards::ShardStory;
use crate::sites::plan::Story;
use crate::sole::Scene;

/// The most seconds of processor time that one seed may take. A seed that takes more is assumed to be in a loop, and
/// its process is ended.
const PROCESSOR_SECONDS_MAX: u64 = if cfg!(debug_assertions) { 480 } else { 120 };
const STACK_BYTES: usize = 16 << 20;
/// The prefix of the output lines with which a seed's process reports violations to its parent.
const VIOLATION: &str = "violation ";

/// Runs whole frontends and workers under seeded faults, and judges what their clients saw.
#[derive(Parser)]
#[command(name = "tercet-whole-sim", version)]
struct Arguments {
    /// How many seeds
    #[arg(long, default_value_t = 300)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Begin no seed after this many seconds
    #[arg(long)]
    seconds: Option<u64>,
    /// Seeds at a time; as many as there are cores unless told
    #[arg(long)]
    jobs: Option<usize>,
    /// Leave the faults and the operators' orders out
    #[arg(long)]
    without_faults: bool,
    /// Give every seed these kinds of faults, and no others
    #[arg(long, value_name = "FAULT,...", value_delimiter = ',', conflicts_with = "without_faults")]
    only: Vec<Fault>,
    /// Give every seed a second site, and this story
    #[arg(long, value_name = "STORY")]
    sites: Option<Story>,
    /// Give every seed the trouble that this remedy is for, and try the remedy
    #[arg(long, value_name = "REMEDY", conflicts_with_all = ["only", "sites"])]
    remedy: Option<Remedy>,
    /// Give every seed shards, and this story in the place of its faults and clients
    #[arg(long, value_name = "STORY", conflicts_with_all = ["only", "sites", "remedy", "large_values", "serve"])]
    shards: Option<ShardStory>,
    /// Give every seed large values, and little memory for them
    #[arg(long, conflicts_with_all = ["sites", "remedy"])]
    large_values: bool,
    /// Give every seed an application that sends commands from its SQL transactions
    #[arg(long, conflicts_with_all = ["sites", "remedy", "shards", "cluster_scene"])]
    outbox: bool,
    /// Let every seed run `tercet serve` on one database
    #[arg(long, conflicts_with_all = ["only", "without_faults", "sites", "remedy", "large_values"])]
    serve: bool,
    /// Give every seed of `--serve` only this kind of scene
    #[arg(long, value_name = "SCENE", requires = "serve")]
    scene: Option<Scene>,
    /// Give every seed a cluster, and this scene in the place of its faults and clients
    #[arg(long, value_name = "SCENE", conflicts_with_all = ["only", "sites", "remedy", "shards", "large_values", "serve"])]
    cluster_scene: Option<ClusterScene>,
    /// Break this rule of docs/protocol.md, to see whether a seed notices
    #[arg(long, value_name = "NAME", value_parser = mutant_named)]
    mutant: Option<Mutant>,
    /// Show the logs, the faults and the clients' traffic of this seed
    #[arg(long, value_name = "SEED")]
    trace: Option<u64>,
    /// Which logs the trace has, as in RUST_LOG
    #[arg(long, default_value = "info", value_name = "FILTER")]
    log: String,
    /// Run only this seed, in this process
    #[arg(long, conflicts_with = "trace")]
    seed: Option<u64>,
}

impl Arguments {
    /// Returns the parts of the scenario that the command line fixes. The faults are put in a fixed order, so their
    /// order on the command line does not matter.
    fn choices(&self, seed: u64) -> Choices {
        let chosen = Fault::value_variants().iter().copied().filter(|fault| self.only.contains(fault));
        let faults = (self.without_faults || !self.only.is_empty()).then(|| chosen.collect());
        let is_free = faults.is_none()
            && self.sites.is_none()
            && self.remedy.is_none()
            && self.shards.is_none()
            && self.cluster_scene.is_none()
            && !self.large_values
            && !self.outbox
            && !self.serve;
        let serve = self.serve || is_free && sole::has_seed(seed);
        Choices {
            faults,
            story: self.sites,
            remedy: self.remedy,
            shard_story: self.shards,
            large_values: self.large_values,
            outbox: self.outbox || is_free && clients::outbox::has_seed(seed),
            serve,
            scene: self.scene,
            cluster_scene: self.cluster_scene.or(ClusterScene::of_seed(seed).filter(|_| is_free)),
        }
    }
}

fn mutant_named(name: &str) -> Result<Mutant, &'static str> {
    Mutant::ALL.iter().copied().find(|mutant| mutant.name() == name).ok_or("there is no such mutant")
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if !cfg!(target_os = "linux") {
        eprintln!("tercet-whole-sim needs Linux, because it replaces functions of its C library");
        return ExitCode::FAILURE;
    }
    #[cfg(target_os = "linux")]
    if let Err(error) = os::fix_addresses() {
        eprintln!("seeds may not repeat exactly, because addresses stay random: {error}");
    }
    if arguments.trace.is_some() {
        trace::switch_on(&arguments.log);
    }
    let has_passed = match arguments.trace.or(arguments.seed) {
        Some(seed) => run_here(seed, arguments.choices(seed), arguments.mutant),
        None => run_many(&arguments),
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_here(seed: u64, choices: Choices, mutant: Option<Mutant>) -> bool {
    // A lower limit that is in force already serves as well.
    _ = setrlimit(Resource::RLIMIT_CPU, PROCESSOR_SECONDS_MAX, PROCESSOR_SECONDS_MAX);
    // tokio would catch the panic of a task, and go on.
    let show_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        show_panic(panic);
        println!("{VIOLATION}Panic: at {:.4?}, {}", os::clock::now(), panic.to_string().replace('\n', " "));
        std::process::exit(1);
    }));
    // A new thread has drawn no keys for hash maps yet, and its stack does not depend on the arguments.
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let simulate = move || {
        mutants::switch(mutant);
        run::simulate(seed, choices)
    };
    let thread = thread.spawn(simulate).expect("a thread");
    let outcome = thread.join().expect("a panic ends the process");
    for (violation, text) in &outcome.violations {
        println!("{VIOLATION}{violation:?}: {text}");
    }
    println!("{} operations in {:.1?}, digest {:016x}", outcome.operations, os::clock::now(), outcome.digest);
    outcome.violations.is_empty()
}

/// Returns the argument that gives an option this value, if there is one.
fn option(name: &str, value: Option<impl ValueEnum>) -> Option<String> {
    Some(format!("--{name}={}", value?.to_possible_value()?.get_name()))
}

/// Runs one seed in a child process, and returns its violations, each as its kind, a colon and a description.
fn run_in_child(seed: u64, arguments: &Arguments) -> Vec<String> {
    // Unlike the program's path, this link stays valid if the program is rebuilt meanwhile.
    let mut child = Command::new("/proc/self/exe");
    child.args(["--seed", &seed.to_string()]).args(arguments.without_faults.then_some("--without-faults"));
    child.args(arguments.only.iter().filter_map(|fault| option("only", Some(*fault))));
    child.args(option("sites", arguments.sites));
    child.args(option("remedy", arguments.remedy));
    child.args(option("shards", arguments.shards));
    child.args(option("scene", arguments.scene));
    child.args(option("cluster-scene", arguments.cluster_scene));
    child.args(arguments.large_values.then_some("--large-values"));
    child.args(arguments.outbox.then_some("--outbox"));
    child.args(arguments.serve.then_some("--serve"));
    child.args(arguments.mutant.map(|mutant| format!("--mutant={}", mutant.name())));
    let output = child.output().expect("this program can be started");
    let report = String::from_utf8_lossy(&output.stdout);
    let mut violations: Vec<_> =
        report.lines().filter_map(|line| line.strip_prefix(VIOLATION)).map(String::from).collect();
    if violations.is_empty() && !output.status.success() {
        violations.push(format!(
            "Abort: {} {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        ));
    }
    violations
}

fn run_many(arguments: &Arguments) -> bool {
    let (began, time_max) = (Instant::now(), arguments.seconds.map_or(Duration::MAX, Duration::from_secs));
    let (taken, counts) = (AtomicU64::new(0), Mutex::new(BTreeMap::<String, u64>::new()));
    let work = || {
        while began.elapsed() < time_max
            && let number = taken.fetch_add(1, Ordering::Relaxed)
            && number < arguments.seeds
        {
            let seed = arguments.from + number;
            for violation in run_in_child(seed, arguments) {
                println!("seed {seed}: {violation}");
                *counts
                    .lock()
                    .entry(violation.split(':').next().unwrap_or_default().to_owned())
                    .or_default() += 1;
            }
        }
    };
    let jobs = arguments.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
    let (seeds, counts) = (taken.into_inner().min(arguments.seeds), counts.into_inner());
    match counts.is_empty() {
        true => println!("{seeds} seeds in {:.0?}: no violation", began.elapsed()),
        false => println!("{seeds} seeds in {:.0?}: {counts:?}; `--trace SEED` shows one", began.elapsed()),
    }
    counts.is_empty()
}
