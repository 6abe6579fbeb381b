//! Short rounds of plain commands: their rate, and their processor time including the work that trails a load.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::future::try_join_all;

use super::applications::{add_ratios, label};
use super::{Bench, CLIENTS, Report};
use crate::figure::Target;
use crate::load::work::Command::{self, Get, Set};
use crate::load::work::Work;
use crate::load::{self, Load};
use crate::sample::{Sample, Span};
use crate::systems::usage::{Cpu, Pids};
use crate::systems::{Kind, System};

const BYTES: usize = 100;
/// Commands in each pipeline of a bulk load.
const PIPELINE: u64 = 200;
/// Cores that a quiet system may use beyond its use before any load.
const QUIET_MARGIN: f64 = 0.05;
const TRAIL_MAX: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Workload {
    /// Runs for the time of a measurement.
    Timed(Work),
    /// A template of one pipeline. The first system loads for the time of a measurement. The others get as
    /// many pipelines as it has taken, so all end with equal data.
    Bulk(&'static str),
}

use Workload::{Bulk, Timed};

pub(super) const LIMITER: &str = r#"EVALSHA "redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, ARGV[1]) redis.call('ZADD', KEYS[1], ARGV[2], ARGV[3]) redis.call('EXPIRE', KEYS[1], 3600) return redis.call('ZCARD', KEYS[1])" 1 rate:{k} {ago} {now} {u}"#;

pub(super) const COMMANDS: &[(&str, Workload)] = &[
    ("set-1", Timed(Work::new(Set, 1, 1, BYTES))),
    ("get-1", Timed(Work::new(Get, 1, 1, BYTES))),
    ("set-50", Timed(Work::new(Set, CLIENTS, 1, BYTES))),
    ("get-50", Timed(Work::new(Get, CLIENTS, 1, BYTES))),
    ("get-16", Timed(Work::new(Get, CLIENTS, 16, BYTES))),
    ("limiter-script", Timed(Work { clients: CLIENTS, ..Work::template(LIMITER, 1_000) })),
    ("load-strings", Bulk("*200 SET string:{i} {v}")),
    ("load-hashes", Bulk("*200 HSET hash:{i} field {v}")),
    ("load-zset", Bulk("*200 ZADD zset {r1000}.{r1000} member:{i}")),
    ("load-list", Bulk("*200 RPUSH list {v}")),
    ("load-counters", Bulk("*200 INCR counter:{r1000}")),
];

impl Bench<'_> {
    /// `mean` is the target for the geometric mean.
    pub(super) async fn cost(&self, mean: Target, report: &mut Report) -> anyhow::Result<()> {
        report.wide = true;
        let wanted: Vec<_> = COMMANDS.iter().filter(|(name, _)| self.args.wants(name)).collect();
        let variant = self.place.variant.as_ref().map(|_| Kind::Variant);
        let ours = [Some(Kind::Tercet4), self.place.read_lease.as_ref().map(|_| Kind::Leasing), variant]
            .into_iter()
            .flatten();
        let baseline = self.place.baseline.as_ref().map(|_| Kind::Baseline);
        // Each round starts its own systems, so that loaded keys are new.
        for _ in 0..if wanted.is_empty() { 0 } else { self.settings.rounds } {
            let kinds = Vec::from_iter(ours.clone().chain(baseline).chain([Kind::Redis]));
            let started = try_join_all(kinds.iter().map(|kind| System::start(*kind, self.place))).await?;
            let mut systems = Vec::new();
            for (kind, system) in kinds.into_iter().zip(started) {
                systems.push((
                    kind,
                    Metered::new(system.context("Redis is not installed")?, self.args.quiet_for).await?,
                ));
            }
            for (name, workload) in &wanted {
                let mut pipelines = None;
                for (kind, metered) in &mut systems {
                    if let Timed(work @ Work { command: Set | Get, .. }) = workload {
                        metered.fill(work.among(self.settings.keys)).await?;
                    }
                    let (name, before) = (label(name, *kind), metered.pids.cpu()?);
                    let sample = self.apply(*workload, metered.system.resp(), &mut pipelines).await?;
                    let (after, trail) = metered.settle().await?;
                    self.progress.say(&format!("{name}: {:.0}/s", sample.per_second));
                    report.costs(&name, sample, after.since(before).since(metered.idle.times(trail)));
                    report.add(&name, "s until idle", trail);
                }
            }
            for (_, Metered { system, .. }) in systems {
                system.check_durable().await?;
                system.end().await?;
            }
        }
        let names: Vec<_> = wanted.iter().map(|(name, _)| (name.to_string(), true)).collect();
        for kind in ours {
            add_ratios(&names, [kind, Kind::Redis], Some([Target::AtLeast(0.3), mean]), report);
            if let Some(baseline) = baseline {
                add_ratios(&names, [kind, baseline], None, report);
            }
        }
        Ok(())
    }

    /// `pipelines` is the size of a bulk load, once the first system has set it.
    async fn apply(
        &self,
        workload: Workload,
        at: SocketAddr,
        pipelines: &mut Option<u64>,
    ) -> anyhow::Result<Sample> {
        match workload {
            Timed(work) => {
                let is_template = matches!(work.command, Command::Template(_));
                let work = if is_template { work } else { work.among(self.settings.keys) };
                // The work that trails a warm-up would be charged to the measured commands.
                load::measure(at, work, Span { warm_up: Duration::ZERO, ..self.settings.span }).await
            }
            Bulk(text) => {
                let work = Work { clients: 4, ..Work::template(text, pipelines.unwrap_or(u64::MAX)) };
                if pipelines.is_some() {
                    let begun = Instant::now();
                    load::fill(at, work).await?;
                    return Ok(Sample::of(work.keys * PIPELINE, begun.elapsed()));
                }
                let mut load = Load::start_in_order(at, work)?;
                load.section();
                tokio::time::sleep(self.settings.span.lasting).await;
                let sample = load.finish().await?.pop().context("one section was begun")?;
                *pipelines = Some((sample.per_second * sample.seconds).ceil() as u64);
                Ok(Sample { per_second: sample.per_second * PIPELINE as f64, latency: None, ..sample })
            }
        }
    }
}

/// A system whose processor time is watched.
struct Metered {
    system: System,
    pids: Pids,
    /// Use per second before any load.
    idle: Cpu,
    quiet_seconds: usize,
    is_filled: bool,
}

impl Metered {
    async fn new(system: System, quiet_for: u16) -> anyhow::Result<Self> {
        system.check_durable().await?;
        let pids = system.pids().await?;
        let quiet_seconds = if matches!(system, System::Tercet(_)) { quiet_for.into() } else { 1 };
        let idle = pids.per_second(Duration::from_secs(quiet_seconds as u64)).await?;
        Ok(Self { system, pids, idle, quiet_seconds, is_filled: false })
    }

    async fn fill(&mut self, work: Work) -> anyhow::Result<()> {
        if !std::mem::replace(&mut self.is_filled, true) {
            self.system.fill(work).await?;
            self.settle().await?;
        }
        Ok(())
    }

    /// Waits until the system is idle. Returns its use up to the start of the quiet, and the seconds
    /// until then. Reads only /proc, because asking the servers would cost them time.
    async fn settle(&self) -> anyhow::Result<(Cpu, f64)> {
        let (begun, mut readings) = (Instant::now(), VecDeque::new());
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            let (used, now) = (self.pids.cpu()?, begun.elapsed().as_secs_f64());
            readings.push_back((used, now));
            if readings.len() > self.quiet_seconds
                && let Some((earlier, then)) = readings.pop_front()
            {
                let cores = used.since(earlier).total().as_secs_f64() / (now - then);
                if cores <= self.idle.total().as_secs_f64() + QUIET_MARGIN {
                    return Ok((earlier, then));
                }
                anyhow::ensure!(
                    begun.elapsed() < TRAIL_MAX,
                    "{cores:.2} cores are busy {now:.0} s after the load"
                );
            }
        }
    }
}
