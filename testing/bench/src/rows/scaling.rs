//! Throughput against the number of shards. A processor quota for each frontend stands in for a
//! machine of its own, and the clients and keys grow with their number.
//!
//! The rounds of one size are sections of one load, so work that is put off is paid for in later rounds.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tercet_harness::cgroup::Cgroup;
use tercet_harness::layout::slot_of;

use super::{Bench, CLIENTS, Report, WORKERS};
use crate::figure::Target;
use crate::load::Load;
use crate::load::work::Work;
use crate::machine;
use crate::sample::Sample;
use crate::systems::metrics::Metrics;
use crate::systems::tercet::Tercet;
use crate::systems::usage::Pids;

/// A part that has used up its quota stands still for the rest of this. It is below `hedge-after`, and
/// far below the silence that causes a failover.
const PERIOD: Duration = Duration::from_millis(40);
/// The template of a rate limiter that runs as a script, on a sorted set for each key.
const LIMITER: &str = r#"EVALSHA "redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, ARGV[1]) redis.call('ZADD', KEYS[1], ARGV[2], ARGV[3]) redis.call('EXPIRE', KEYS[1], 3600) return redis.call('ZCARD', KEYS[1])" 1 rate:{k} {ago} {now} {u}"#;
const PER_SHARD: Work = Work { clients: CLIENTS, ..Work::template(LIMITER, 1_000) };
/// The numbers of shards that are compared. Each shard has a frontend of its own.
pub(super) const SHARDS: [u16; 3] = [1, 2, 4];
/// How long a new cluster gets to compare its partitions, before it is measured all the same.
const COMPARED_DEADLINE: Duration = Duration::from_secs(400);
const POLL: Duration = Duration::from_secs(1);

fn label(shards: u16) -> String {
    if shards == 1 { "1 shard".to_owned() } else { format!("{shards} shards") }
}

fn quota(percent: u16) -> anyhow::Result<Cgroup> {
    let (period, quota) = (PERIOD.as_micros(), PERIOD.as_micros() * u128::from(percent) / 100);
    let v1 = [("cpu.cfs_period_us", period.to_string()), ("cpu.cfs_quota_us", quota.to_string())];
    Cgroup::create("cpu", &v1, &[("cpu.max", format!("{quota} {period}"))])
}

impl Bench<'_> {
    /// `target` is for the largest size, to the smallest.
    pub(super) async fn scaling(&self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        if let Err(error) = quota(self.args.quota) {
            report.skipped.push(format!("no cgroup can limit processor time here: {error:#}"));
            return Ok(());
        }
        report.wide = true;
        for count in SHARDS {
            self.progress.say(&format!("{}, each with {} % of a core", label(count), self.args.quota));
            let (mut tercet, loads) = self.loaded_shards(count).await?;
            self.under_quota(&label(count), &tercet, loads, report).await?;
            tercet.check_durable().await?;
            tercet.end().await?;
        }
        for count in &SHARDS[1..] {
            let target = (Some(count) == SHARDS.last()).then_some(target);
            report.compare(&label(*count), &label(SHARDS[0]), "1/s", target);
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

    async fn wait_until_compared(&self, tercet: &Tercet) -> anyhow::Result<()> {
        let (parts, begun) = (tercet.up.parts().await?, Instant::now());
        loop {
            let left = tercet.sum_of(&parts, Metrics::uncompared).await?;
            let checks = tercet.sum_of(&parts, Metrics::unchecked).await?;
            if checks + left == 0.0 || begun.elapsed() >= COMPARED_DEADLINE {
                let took = begun.elapsed();
                self.progress
                    .say(&format!("{checks} checks and {left} partitions are left after {took:.0?}"));
                return Ok(());
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn under_quota(
        &self,
        name: &str,
        tercet: &Tercet,
        mut loads: Vec<Load>,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let (parts, epoch) = (tercet.up.parts().await?, tercet.status().await?.epoch);
        let mut quotas = Vec::new();
        for frontend in parts.iter().filter(|part| part.kind == "frontend") {
            let quota = quota(self.args.quota)?;
            quota.admit(frontend.pid.as_slice())?;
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
        let cores = quotas.len() as f64 * f64::from(self.args.quota) / 100.0;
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
            let allowed = sample.seconds * cores;
            report.costs(name, sample, used);
            report.add(name, "% of quota used", 100.0 * used.frontend.as_secs_f64() / allowed);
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
        footprint: None,
        probe_ms: None,
        seconds: one.seconds,
        per_second: one.per_second + other.per_second,
        latency: one.latency.into_iter().chain(other.latency).max_by_key(|latency| latency.p50_us),
        failures: one.failures + other.failures,
        failure: one.failure.or(other.failure),
    }
}
