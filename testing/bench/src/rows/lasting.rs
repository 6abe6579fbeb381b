//! Long loads on a large data set. They show what short rounds hide: rows that must reach their tables, keys that
//! expire, and caches that overflow.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tercet_harness::tools::is_installed;

use super::applications::install_node_libraries;
use super::{Bench, CLIENTS, Report, Timeline};
use crate::disk;
use crate::figure::{Figure, Target};
use crate::load::bullmq::{self, Adding};
use crate::load::open::{self, Offer};
use crate::load::work::{Command, Popularity, Work};
use crate::load::{self, FILL_DEADLINE, Load};
use crate::sample::{Series, Span};
use crate::systems::usage::Pids;
use crate::systems::{Kind, System};

const VALUE_BYTES: usize = 100;
const QUEUES: u64 = 1_000;
/// The commands per second of [`Lasting::Paced`], unless `--rate` says otherwise.
const PACED_RATE: f64 = 2_000.0;
/// A system counts as idle once it uses fewer cores than this for [`IDLE_SPAN`].
const IDLE_CORES: f64 = 0.15;
const IDLE_SPAN: Duration = Duration::from_secs(3);
/// The longest wait for a system to become idle after a load. Tercet finishes some work slowly on purpose: it
/// compares each partition once after a start, and collects the last tombstones of four partitions a second. The
/// latter alone takes over four minutes if every partition has some.
const IDLE_DEADLINE: Duration = Duration::from_mins(6);
/// The longest wait for a system to become idle before a measurement.
const SETTLE_DEADLINE: Duration = Duration::from_secs(30);
const RATE: &str = "1/s";
const P99: &str = "ms (p99)";

/// A comparison of systems by the geometric mean of their rates in several rows.
struct Mean {
    says: &'static str,
    rows: &'static [&'static str],
    ours: &'static [Kind],
    peers: &'static [(Kind, Option<Target>)],
}

const MEANS: [Mean; 2] = [
    Mean {
        says: "the geometric mean of load, even, ycsb-a, counters, queues and sessions",
        rows: &["load", "even", "ycsb-a", "counters", "queues", "sessions"],
        ours: &[Kind::Tercet4, Kind::Archiving, Kind::Production],
        peers: &[(Kind::RedisTrio, Some(Target::AtLeast(0.8)))],
    },
    Mean {
        says: "the geometric mean of even, ycsb-a, counters, queues and sessions",
        rows: &["even", "ycsb-a", "counters", "queues", "sessions"],
        ours: &[Kind::Serve, Kind::ServeRest],
        peers: &[(Kind::Kvrocks, None), (Kind::Redis, None)],
    },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lasting {
    /// Stores every key once in an empty system, however long that takes.
    Load,
    /// GET and SET of the stored keys, with this percentage of GETs.
    Mix(u8, Popularity),
    /// Half GET and half SET, sent on a schedule.
    Paced,
    Counters,
    /// One operation pushes a job and pops the oldest.
    Queues,
    Sessions,
    /// SET of new keys, after `maxmemory` has been set to the size of the stored keys.
    Cache,
    /// The real BullMQ adds jobs and works them off. The row stores no keys beforehand.
    BullMq {
        /// The number of jobs that are added in one call.
        batch: u8,
    },
}

impl Lasting {
    /// Returns the commands of the row, on this number of stored keys.
    ///
    /// # Panics
    /// Panics for [`Self::BullMq`], whose commands come from the library.
    pub(super) fn work(self, keys: u64) -> Work {
        let mix = |reads_percent, popularity| Command::Mix { reads_percent, popularity };
        let (command, keys) = match self {
            Self::Load => return Work { keys, ..Work::new(Command::Set, 4, 200, VALUE_BYTES) },
            Self::Mix(reads_percent, popularity) => (mix(reads_percent, popularity), keys),
            Self::Paced => (mix(50, Popularity::Even), keys),
            Self::Counters => (Command::Template("HINCRBY counter:{k} n 1"), keys),
            Self::Queues => (Command::Template("RPUSH queue:{k} {v} | LPOP queue:{k}"), QUEUES),
            Self::Sessions => (Command::Template("SETEX session:{u} 10 {v}"), keys),
            Self::Cache => (Command::Template("SET cache:{u} {v}"), keys),
            Self::BullMq { .. } => unreachable!("BullMQ makes its own commands"),
        };
        Work { keys, ..Work::new(command, CLIENTS, 1, VALUE_BYTES) }
    }

    /// Whether the workload leaves a system with work or settings that would distort later measurements.
    fn spoils_system(self) -> bool {
        matches!(self, Self::Sessions | Self::Cache) || self.is_bullmq()
    }

    fn is_bullmq(self) -> bool {
        matches!(self, Self::BullMq { .. })
    }

    /// Returns why a system of this kind cannot run the row, if it cannot.
    fn obstacle(self, kind: Kind) -> Option<&'static str> {
        match kind {
            Kind::RedisTrio if self.is_bullmq() => Some("BullMQ does not send WAITAOF"),
            Kind::Postgres if !self.is_bullmq() => Some("it runs only BullMQ"),
            Kind::ServeRest if self.is_bullmq() || matches!(self, Self::Load | Self::Paced) => {
                Some("the row has no form for REST")
            }
            Kind::Kvrocks if self == Self::Cache => Some("it has no maxmemory"),
            _ => None,
        }
    }
}

impl Bench<'_> {
    /// `target` is for a cluster's ratio to one Redis: that of the p99 for [`Lasting::Paced`], and otherwise that of the rate.
    pub(super) async fn lasting(
        &mut self,
        row: Lasting,
        target: Option<Target>,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        report.wide = true;
        if row.is_bullmq() {
            if !is_installed(bullmq::NODE) {
                report.skipped.push("Node.js is not installed".to_owned());
                return Ok(());
            }
            install_node_libraries().await?;
        }
        let mut kinds = self.args.lasting_systems();
        kinds.retain(|kind| {
            let obstacle = row.obstacle(*kind);
            report.skipped.extend(obstacle.map(|why| format!("{}: {why}", kind.name())));
            obstacle.is_none()
        });
        for round in 1..=self.settings.rounds {
            if row == Lasting::Load {
                self.end_all_but(&[]).await?;
            }
            for &kind in &kinds {
                let turn = async {
                    if self.have(kind, report).await? {
                        // A system that fails is dropped, so that the next row starts a new one.
                        let system = self.running.remove(&kind).context("it was just started")?;
                        let system = self.take_turn(row, kind, round, system, report).await?;
                        self.running.extend(system.map(|system| (kind, system)));
                    }
                    Ok(())
                };
                let outcome = Box::pin(turn).await;
                report.note(kind.name(), outcome);
            }
        }
        let unit = if row == Lasting::Paced { P99 } else { RATE };
        let (peers, ours): (Vec<Kind>, Vec<Kind>) = kinds.into_iter().partition(|kind| kind.is_peer());
        for kind in ours {
            for &peer in &peers {
                let target = target.filter(|_| peer == Kind::Redis && !kind.is_serve());
                report.compare(kind.name(), peer.name(), unit, target);
            }
        }
        Ok(())
    }

    /// Measures one system, and returns it if later rows can use it.
    async fn take_turn(
        &self,
        row: Lasting,
        kind: Kind,
        round: usize,
        mut system: System,
        report: &mut Report,
    ) -> anyhow::Result<Option<System>> {
        let (name, at, pids) = (kind.name(), system.resp(), system.pids().await?);
        let writers = pids.writers();
        let is_slow = !self.place.has_slow_syncs || writers.iter().copied().all(disk::is_slowed_down);
        ensure!(is_slow, "--sync-ms has no effect on it");
        let batches = |text| Work::template(text, self.settings.keys.div_ceil(100));
        let (strings, counters) = match kind {
            // Kvrocks syncs each command of a pipeline by itself, but a transaction only once.
            Kind::Kvrocks => (
                batches("MULTI; *100 SET v100:{i} {v}; EXEC"),
                batches("MULTI; *100 HSET counter:{i} n 0; EXEC"),
            ),
            _ => (Lasting::Load.work(self.settings.keys), batches("*100 HSET counter:{i} n 0")),
        };
        if row != Lasting::Load && !row.is_bullmq() {
            system.fill(strings).await?;
        }
        match row {
            Lasting::Counters => load::fill(at, counters).await?,
            Lasting::Queues => load::fill(at, Work::template("RPUSH queue:{k} *10 {v}", QUEUES)).await?,
            Lasting::Cache => limit_to_present_size(&system, kind).await?,
            _ => {}
        }
        settle(&pids).await?;
        system.check_durable().await?;

        let rest = system.rest().filter(|_| kind == Kind::ServeRest);
        let (waits_for_replica, is_rest) = (kind == Kind::RedisTrio, rest.is_some());
        let work = || Work { waits_for_replica, is_rest, ..row.work(self.settings.keys) };
        let (lasting, before) = (self.settings.span.lasting, pids.cpu()?);
        let written_before = disk::written(&self.place.dir);
        let series = match row {
            Lasting::Load => Load::start_in_order(at, work())?.record(FILL_DEADLINE).await?,
            Lasting::Paced => {
                let span = Span { warm_up: Duration::ZERO, lasting };
                open::measure(at, work(), Offer { rate: self.settings.rate.unwrap_or(PACED_RATE), span })
                    .await?
            }
            Lasting::BullMq { batch } => {
                bullmq::record(&system.url(), Adding::Batches(batch), lasting).await?
            }
            _ => Load::start(rest.unwrap_or(at), work())?.record(lasting).await?,
        };
        let (after, ended) = (pids.cpu(), Instant::now());
        let (Series { whole, intervals }, written) = (series, disk::written(&self.place.dir));
        let disk_seconds = whole.seconds * writers.len() as f64;
        let longest_us = whole.latency.map_or(0, |latency| latency.max_us);
        // If a process has died, its processor time is unknown, but the clients' figures still count.
        report.costs(name, whole, after.as_ref().map_or_default(|after| after.since(before)));
        report.add(name, "ms (longest)", longest_us as f64 / 1e3);
        if let (Some(before), Some(after)) = (written_before, written) {
            report.add(name, "writes/s a disk", (after[0] - before[0]) / disk_seconds);
            report.add(name, "MB/s a disk", (after[1] - before[1]) / 1e6 / disk_seconds);
        }
        let timeline = Timeline { system: name, round, intervals };
        if let Some(trend) = timeline.trend() {
            report.add(name, "last tenth / second", trend);
        }
        report.timelines.push(timeline);
        after?;
        if let System::Tercet(tercet) = &system {
            let backlog = tercet.backlog().await;
            let added =
                backlog.map(|all| all.into_iter().for_each(|(unit, left)| report.add(name, unit, left)));
            report.note(&format!("{name}: the backlog"), added);
        }
        if row == Lasting::Cache {
            let [size, limit] = [memory(&system, "used_memory").await?, memory(&system, "maxmemory").await?];
            report.add(name, "% of maxmemory", 100.0 * size as f64 / limit as f64);
        }
        let is_idle = until_idle(&pids, IDLE_DEADLINE).await?;
        report.add(name, "s until idle", ended.elapsed().saturating_sub(IDLE_SPAN).as_secs_f64());
        if !is_idle {
            report.failed.push(format!("{name} is still busy {IDLE_DEADLINE:?} after the load"));
        }
        system.check_durable().await?;
        if row.spoils_system() || !is_idle {
            system.end().await?;
            return Ok(None);
        }
        system.note_filled();
        Ok(Some(system))
    }
}

/// Returns a report for each of the [`MEANS`], with the ratios of those systems that have a rate in all its rows.
pub(crate) fn means(reports: &[Report]) -> Vec<Report> {
    let compare = |Mean { says, rows, ours, peers }: &Mean| {
        let mut report = Report { row: "mean", says, ..Report::default() };
        for ours in ours.iter().filter_map(|kind| mean(reports, rows, *kind)) {
            for &(peer, target) in *peers {
                mean(reports, rows, peer).inspect(|theirs| report.ratio(&ours, theirs, target));
            }
        }
        report
    };
    MEANS.iter().map(compare).filter(|report| !report.ratios.is_empty()).collect()
}

fn mean(reports: &[Report], rows: &[&str], kind: Kind) -> Option<Figure> {
    let mut rates = Vec::new();
    for row in rows {
        rates.push(reports.iter().find(|report| report.row == *row)?.find(kind.name(), RATE)?.values);
    }
    let rounds = rates.iter().map(Vec::len).min()?;
    let of_round = |round: usize| {
        (rates.iter().map(|values| values[round].ln()).sum::<f64>() / rates.len() as f64).exp()
    };
    Some(Figure::new(kind.name(), RATE, (0..rounds).map(of_round).collect()))
}

/// A number from `INFO memory`.
async fn memory(system: &System, field: &str) -> anyhow::Result<u64> {
    let text = load::info(system.resp(), "memory", field).await?;
    text.and_then(|text| text.parse().ok()).with_context(|| format!("INFO has no {field}"))
}

/// Makes the system a full cache, in which every new key evicts an old one.
async fn limit_to_present_size(system: &System, kind: Kind) -> anyhow::Result<()> {
    // Tercet's limit is on the stored data, and Redis's is on its memory.
    let field = if kind.is_peer() { "used_memory" } else { "used_memory_dataset" };
    let bytes = memory(system, field).await?;
    let mut set = redis::cmd("CONFIG");
    set.arg(&["SET", "maxmemory-policy", "allkeys-lru", "maxmemory"]).arg(bytes);
    Ok(set.exec_async(&mut load::connect(system.resp()).await?).await?)
}

/// Waits for the background work of a system to end, but no longer than [`SETTLE_DEADLINE`].
pub(super) async fn settle(pids: &Pids) -> anyhow::Result<()> {
    until_idle(pids, SETTLE_DEADLINE).await.map(drop)
}

/// Waits for the background work of a system to end. Returns false if it has not within `deadline`.
async fn until_idle(pids: &Pids, deadline: Duration) -> anyhow::Result<bool> {
    let begun = Instant::now();
    while begun.elapsed() < deadline {
        if pids.per_second(IDLE_SPAN).await?.total().as_secs_f64() < IDLE_CORES {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mean_to_the_trio_is_geometric_and_needs_all_its_rows() {
        let reports = Vec::from_iter(MEANS[0].rows.iter().map(|&row| {
            let mut report = Report { row, ..Report::default() };
            report.add(Kind::Tercet4.name(), RATE, if row == "load" { 1.0 } else { 64.0 });
            report.add(Kind::RedisTrio.name(), RATE, 64.0);
            report
        }));
        let ratios = Vec::from_iter(means(&reports).into_iter().flat_map(|report| report.ratios));
        let [mean] = &ratios[..] else { panic!("{ratios:?}") };
        assert!((mean.ratio.median - 0.5).abs() < 1e-9 && mean.reached == Some(false), "{mean:?}");
        assert!(means(&reports[1..]).is_empty());
    }
}
