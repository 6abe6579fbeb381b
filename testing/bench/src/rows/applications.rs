//! Workloads of applications, and published job queue libraries, on Tercet and on durable Redis.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;

use super::{Bench, Report};
use crate::figure::{Figure, Target};
use crate::load::work::Work;
use crate::load::{self, template};
use crate::sample::Sample;
use crate::systems::command::{command, finish};
use crate::systems::{Kind, System};

const KEYS: u64 = 10_000;
const SETUP: &str = "MSET *n key:{i} {v}; XGROUP CREATE events group $ MKSTREAM";

#[rustfmt::skip] // A table.
const WORKLOADS: &[(&str, Work)] = &[
    ("rate-limiter", Work::template("MULTI; ZREMRANGEBYSCORE rate:{k} 0 {ago}; ZADD rate:{k} {now} {u}; ZCARD rate:{k}; EXPIRE rate:{k} 3600; EXEC", 1_000)),
    ("watch", Work::template("WATCH key:{k} | GET key:{k} | MULTI; SET key:{k} {v}; EXEC", KEYS)),
    ("stream", Work::template("XADD events MAXLEN ~ 10000 * f {v} | XREADGROUP GROUP group c{k} COUNT 1 STREAMS events > | XACK events group {id}", 32)),
    ("capped-list", Work::template("LPUSH feed:{k} {v}; LTRIM feed:{k} 0 99; EXPIRE feed:{k} 3600", 1_000)),
    ("lock", Work::template(r#"SET lock:{k} {u} NX PX 30000 | EVALSHA "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])" 1 lock:{k} {u}"#, KEYS)),
    ("mget", Work::template("MGET *50 key:{r}", KEYS)),
    ("job-queue", Work::template("MULTI; SADD queues queue:{k}; LPUSH queue:{k} {v}; EXEC | BRPOP queue:0 queue:1 queue:2 2", 3)),
];

/// Name, number of jobs, and whether it counts towards the mean. The Python
/// libraries do not, because they mostly measure Python.
const LIBRARIES: [(&str, u64, bool); 3] =
    [("bullmq", 5_000, true), ("celery", 500, false), ("rq", 500, false)];
const PHASES: [&str; 2] = ["add", "work"];
const LIBRARY_RUNNER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/run");
const LIBRARY_DEADLINE: Duration = Duration::from_mins(10);

fn label(workload: &str, kind: Kind) -> String {
    format!("{workload}: {}", kind.name())
}

impl Bench<'_> {
    /// Compares the first of `systems` with each of the others. `targets` apply to its comparison with the second: see
    /// [`add_ratios`].
    pub(super) async fn applications(
        &mut self,
        systems: &[Kind],
        targets: [Target; 2],
        report: &mut Report,
    ) -> anyhow::Result<()> {
        report.wide = true;
        let mut kinds = Vec::new();
        for &kind in systems {
            let is_wanted = kind != Kind::RedisTrio || !self.args.no_redis_trio;
            if is_wanted && self.have(kind, report).await? {
                template::once(
                    self.running[&kind].resp(),
                    Work::template(SETUP, KEYS.min(self.settings.keys)),
                )
                .await?;
                kinds.push(kind);
            }
        }
        let turns = kinds.repeat(self.settings.rounds);
        let mut names = Vec::new();
        for (name, work) in WORKLOADS.iter().filter(|(name, _)| self.args.wants(name)) {
            for kind in &turns {
                let keys = work.keys.min(self.settings.keys);
                let work = Work { keys, waits_for_replica: *kind == Kind::RedisTrio, ..*work };
                let system = self.idle_system(*kind).await?;
                let pids = system.pids().await?;
                let (sample, [before, after]) =
                    load::watch(system.resp(), work, self.settings.span, async || pids.cpu()).await?;
                self.progress.say(&format!("{}: {:.0}/s", label(name, *kind), sample.per_second));
                report.costs(&label(name, *kind), sample, after.since(before));
            }
            names.push((name.to_string(), true));
        }
        for (library, jobs, in_mean) in LIBRARIES.into_iter().filter(|(name, ..)| self.args.wants(name)) {
            // The libraries do not send WAITAOF.
            for kind in turns.iter().filter(|kind| **kind != Kind::RedisTrio) {
                if let Err(error) = self.library(library, jobs, *kind, report).await {
                    report.failed.push(format!("{}: {error:#}", label(library, *kind)));
                }
            }
            names.extend(PHASES.map(|phase| (format!("{library} {phase}"), in_mean)));
        }
        for &peer in systems[1..].iter().filter(|peer| kinds.contains(peer)) {
            add_ratios(&names, [systems[0], peer], (peer == systems[1]).then_some(targets), report);
        }
        // Later rows must not find this data.
        self.end_all_but(&[]).await
    }

    /// Waits for Tercet's background work, which would slow down whichever system is next.
    async fn idle_system(&self, kind: Kind) -> anyhow::Result<&System> {
        for system in self.running.values() {
            if let System::Tercet(tercet) = system {
                tercet.rest().await?;
            }
        }
        self.running[&kind].check_durable().await?;
        Ok(&self.running[&kind])
    }

    async fn library(&self, library: &str, jobs: u64, kind: Kind, report: &mut Report) -> anyhow::Result<()> {
        let jobs = self.settings.scaled(jobs);
        for phase in PHASES {
            let (system, name) = (self.idle_system(kind).await?, label(&format!("{library} {phase}"), kind));
            let pids = system.pids().await?;
            let before = pids.cpu()?;
            let sample = Sample::of(jobs, run_library(library, phase, jobs, system.resp()).await?);
            self.progress.say(&format!("{name}: {:.0}/s", sample.per_second));
            report.costs(&name, sample, pids.cpu()?.since(before));
        }
        Ok(())
    }
}

/// Runs one of the [`PHASES`], and returns its time without the library's start.
async fn run_library(library: &str, phase: &str, jobs: u64, at: SocketAddr) -> anyhow::Result<Duration> {
    let mut run = command(LIBRARY_RUNNER);
    run.args(["--load", library, phase, &jobs.to_string()]).env("REDIS_URL", format!("redis://{at}"));
    let output = finish(&mut run, LIBRARY_DEADLINE).await?;
    let seconds: f64 = output.trim().parse().with_context(|| output.clone())?;
    Ok(Duration::try_from_secs_f64(seconds)?)
}

/// Installs the libraries for Node.js, unless they are there.
pub(super) async fn install_node_libraries() -> anyhow::Result<()> {
    finish(command(LIBRARY_RUNNER).arg("--install-node"), LIBRARY_DEADLINE).await.map(drop)
}

/// The ratio of two systems in each workload, and the geometric mean over those that both ran.
/// `targets` are for a workload and for the mean.
fn add_ratios(
    workloads: &[(String, bool)],
    both: [Kind; 2],
    targets: Option<[Target; 2]>,
    report: &mut Report,
) {
    let mut pairs = Vec::new();
    for (name, in_mean) in workloads {
        let [ours, theirs] = both.map(|kind| label(name, kind));
        report.compare(&ours, &theirs, "1/s", targets.map(|[each, _]| each));
        if let (true, Some(ours), Some(theirs)) =
            (in_mean, report.samples.get(&ours), report.samples.get(&theirs))
        {
            pairs.push([ours.clone(), theirs.clone()]);
        }
    }
    let rounds = pairs.iter().flatten().map(Vec::len).min().unwrap_or(0);
    let [ours, theirs] = [0, 1].map(|side| {
        let mean = |round: usize| {
            let logarithms = pairs.iter().map(|pair| pair[side][round].per_second.ln());
            (logarithms.sum::<f64>() / pairs.len() as f64).exp()
        };
        Figure::new(
            label(&format!("geometric mean of {}", pairs.len()), both[side]),
            "1/s",
            (0..rounds).map(mean).collect(),
        )
    });
    if rounds > 0 {
        report.ratio(&ours, &theirs, targets.map(|[_, mean]| mean));
    }
}
