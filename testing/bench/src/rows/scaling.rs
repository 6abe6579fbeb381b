//! Throughput against the number of frontends or workers. A processor quota for each stands in for a
//! machine of its own, and the clients and keys grow with their number.
//!
//! The rounds of one size are sections of one load, so work that is put off is paid for in later rounds.

use std::time::Duration;

use anyhow::{Context, ensure};
use tercet_harness::cgroup::Cgroup;
use tercet_harness::layout::slot_of;
use tercet_harness::processes;
use tercet_harness::up::Part;

use super::cost::LIMITER;
use super::{Bench, CLIENTS, Report, WORKERS};
use crate::figure::Target;
use crate::load::Load;
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::machine;
use crate::sample::Sample;
use crate::systems::metrics::Metrics;
use crate::systems::tercet::Tercet;
use crate::systems::usage::Pids;

/// A part that has used up its quota stands still for the rest of this. It is below `hedge-after`, and
/// far below the silence that causes a failover.
const PERIOD: Duration = Duration::from_millis(40);
const PER_SHARD: Work = Work { clients: CLIENTS, ..Work::template(LIMITER, 1_000) };
const PER_WORKER: Work = Work::new(Command::Set, 8, 16, VALUE_BYTES);

/// The parts that have a quota, and whose number grows.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limited {
    /// Each with a shard.
    Frontends,
    /// Each together with its PostgreSQL.
    Workers,
}

impl Limited {
    pub(super) fn counts(self) -> &'static [u16] {
        match self {
            Self::Frontends => &[1, 2, 4],
            Self::Workers => &[4, 8],
        }
    }

    fn label(self, count: u16) -> String {
        match self {
            Self::Frontends if count == 1 => "1 shard".to_owned(),
            Self::Frontends => format!("{count} shards"),
            Self::Workers => format!("{count} workers"),
        }
    }

    /// The parts of each quota.
    fn groups(self, parts: &[Part]) -> Vec<Vec<Part>> {
        let kind = if matches!(self, Self::Frontends) { "frontend" } else { "worker" };
        let with_database = |part: &Part| {
            parts.iter().filter(|it| it.id.trim_end_matches("-db") == part.id).cloned().collect()
        };
        parts.iter().filter(|part| part.kind == kind).map(with_database).collect()
    }
}

fn quota(percent: u16) -> anyhow::Result<Cgroup> {
    let (period, quota) = (PERIOD.as_micros(), PERIOD.as_micros() * u128::from(percent) / 100);
    let v1 = [("cpu.cfs_period_us", period.to_string()), ("cpu.cfs_quota_us", quota.to_string())];
    Cgroup::create("cpu", &v1, &[("cpu.max", format!("{quota} {period}"))])
}

impl Bench<'_> {
    /// `target` is for the largest size, to the smallest.
    pub(super) async fn scaling(
        &self,
        limited: Limited,
        target: Target,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        if let Err(error) = quota(self.args.quota) {
            report.skipped.push(format!("no cgroup can limit processor time here: {error:#}"));
            return Ok(());
        }
        report.wide = true;
        let counts = limited.counts();
        for count in counts {
            self.progress.say(&format!(
                "{}, each with {} % of a core",
                limited.label(*count),
                self.args.quota
            ));
            let (mut tercet, loads) = match limited {
                Limited::Frontends => self.loaded_shards(*count).await?,
                Limited::Workers => self.loaded_workers(*count).await?,
            };
            self.under_quota(limited, &limited.label(*count), &tercet, loads, report).await?;
            tercet.check_durable().await?;
            tercet.end().await?;
        }
        for count in &counts[1..] {
            let target = (Some(count) == counts.last()).then_some(target);
            report.compare(&limited.label(*count), &limited.label(counts[0]), "1/s", target);
        }
        Ok(())
    }

    async fn loaded_shards(&self, count: u16) -> anyhow::Result<(Tercet, Vec<Load>)> {
        let tercet = Tercet::sharded(self.place, count, WORKERS).await?;
        self.wait_until_compared(&tercet).await?;
        let mut loads = Vec::new();
        for (slots, frontend) in tercet.status().await?.frontends.shards().context("a shard is not served")? {
            let own = (0..).filter(|number| slots.contains(&slot_of(format!("rate:{number}").as_bytes())));
            loads.push(Load::start_among(
                frontend.address,
                PER_SHARD,
                own.take(PER_SHARD.keys as usize).collect(),
            )?);
        }
        // The frontends fetch the keys before they have a quota.
        tokio::time::sleep(self.settings.span.warm_up).await;
        Ok((tercet, loads))
    }

    async fn loaded_workers(&self, count: u16) -> anyhow::Result<(Tercet, Vec<Load>)> {
        let tercet = Tercet::sharded(self.place, 1, count).await?;
        self.wait_until_compared(&tercet).await?;
        let keys = self.settings.keys * u64::from(count / WORKERS);
        let work = Work { clients: PER_WORKER.clients * usize::from(count), ..PER_WORKER }.among(keys);
        tercet.fill(work).await?;
        let load = Load::start(tercet.resp(), work)?;
        Ok((tercet, vec![load]))
    }

    async fn under_quota(
        &self,
        limited: Limited,
        name: &str,
        tercet: &Tercet,
        mut loads: Vec<Load>,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let (parts, epoch) = (tercet.up.parts().await?, tercet.status().await?.epoch);
        let (groups, mut quotas) = (limited.groups(&parts), Vec::new());
        for group in &groups {
            let quota = quota(self.args.quota)?;
            // The postmaster goes first, so that no new backend stays outside.
            quota.admit(&Vec::from_iter(group.iter().filter_map(|part| part.pid)))?;
            quota.admit(&processes::of_database(&tercet.up.dir().join("databases").join(&group[0].id)))?;
            quotas.push(quota);
        }
        tokio::time::sleep(self.settings.span.warm_up).await;
        let pids = Pids::of(&parts);
        let read = || anyhow::Ok((pids.cpu()?, machine::idle_and_all_ticks()?));
        let mut readings = vec![read()?];
        for _ in 0..self.settings.rounds {
            loads.iter_mut().for_each(|load| _ = load.section());
            tokio::time::sleep(self.settings.span.lasting).await;
            readings.push(read()?);
        }
        // Ends the last round of all loads at once.
        loads.iter_mut().for_each(|load| _ = load.section());
        let missed = tercet.sum_of(&parts, Metrics::missed).await?;
        drop(quotas);
        let mut samples = Vec::new();
        for load in loads {
            samples.push(load.finish().await?);
        }
        for (round, pair) in readings.windows(2).enumerate() {
            let (used, [idle, all]) =
                (pair[1].0.since(pair[0].0), [0, 1].map(|nth| pair[1].1[nth] - pair[0].1[nth]));
            let sample =
                samples.iter().map(|load| load[round].clone()).reduce(together).context("no load")?;
            let allowed = sample.seconds * groups.len() as f64 * f64::from(self.args.quota) / 100.0;
            let of_quota = if matches!(limited, Limited::Frontends) {
                used.frontend
            } else {
                used.workers + used.databases
            };
            report.costs(name, sample, used);
            report.add(name, "% of quota used", 100.0 * of_quota.as_secs_f64() / allowed);
            report.add(name, "% of machine idle", 100.0 * idle / all);
        }
        // A worker that skips its copies would flatter the rate.
        report.add(name, "missed copies", missed);
        ensure!(tercet.status().await?.epoch == epoch, "{name}: a part was taken for dead; raise --quota");
        Ok(())
    }
}

/// Two loads of the same time, with the latency of the slower.
fn together(one: Sample, other: Sample) -> Sample {
    Sample {
        seconds: one.seconds,
        per_second: one.per_second + other.per_second,
        latency: one.latency.into_iter().chain(other.latency).max_by_key(|latency| latency.p50_us),
        failures: one.failures + other.failures,
        failure: one.failure.or(other.failure),
    }
}
