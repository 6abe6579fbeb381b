//! Routine events with ten million keys, against one million. Storing the keys takes long, so it is done only once.

use std::net::SocketAddr;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, ensure};
use tercet_harness::status::Status;

use super::{Bench, Report, WORKERS};
use crate::figure::Target::{AtLeast, AtMost};
use crate::load::work::Work;
use crate::load::{self, template};
use crate::sample::Span;
use crate::systems::tercet::{Tercet, until};

const DEADLINE: Duration = Duration::from_secs(3_600);
const MILLION: u64 = 1_000_000;
/// The number of keys that one operation stores while the cluster is filled.
const BATCH: u64 = 100;
const SET: Work = Work::template("SET key:{k} {v}", MILLION);
const GET: Work = Work::template("GET key:{k}", MILLION);
/// Rates are measured only this long, because a longer load would warm the cache of the smaller cluster.
const COLD_SPAN: Span = Span { warm_up: Duration::from_secs(1), lasting: Duration::from_secs(5) };
/// The worker that is killed and replaced.
const LOST: &str = "w2";

impl Bench<'_> {
    pub(super) async fn many_keys(&self, report: &mut Report) -> anyhow::Result<()> {
        report.wide = true;
        let [few, many] = [MILLION, 10 * MILLION].map(|keys| self.settings.scaled(keys));
        let label = |job: &str, keys| format!("{job}, {keys} keys");
        let (info, span) = (Work::template("INFO", 1), COLD_SPAN);
        for keys in [few, many] {
            let begun = Instant::now();
            let mut tercet = Tercet::start_with(self.place, WORKERS, &["--frontends=2"], &[]).await?;
            self.progress.say(&format!("storing {keys} keys"));
            tercet.fill(Work::template("*100 SET key:{i} {v}", keys.div_ceil(BATCH))).await?;
            let storing_few = begun.elapsed().mul_f64(few as f64 / keys as f64);
            self.progress.say("measuring");
            report.add(
                &label("disk", keys),
                "bytes per copy",
                tercet.stored_bytes().await? / 3.0 / keys as f64,
            );
            let pause = fail_over(&tercet).await?;
            report.add(&label("failover", keys), "ms", pause.as_secs_f64() * 1e3);
            tercet.end().await?;
            report.add(
                &label("start", keys),
                "ms",
                timed(tercet.up.start_again(1)).await?.as_secs_f64() * 1e3,
            );
            let at = tercet.resp();
            report.time(&label("first INFO", keys), at, template::once(at, info)).await?;
            // The first GETs compete with the comparisons that follow a start; `measure` then waits for their end.
            // One client reads too few keys to warm the cache.
            for (job, work) in [("first GETs", GET.alone()), ("cold GET", GET.alone()), ("SET", SET)] {
                let sample = tercet.measure(Work { keys, ..work }, span).await?;
                report.add(&label(job, keys), "1/s", sample.per_second);
                report.sample(&label(job, keys), sample);
            }
            report.time(&label("INFO", keys), at, template::once(at, info)).await?;
            if self.args.wants("backup") {
                let backup = tercet.up.dir().join("backup").display().to_string();
                report
                    .time(&label("backup", keys), at, timed(tercet.up.tercet(&["backup", &backup])))
                    .await?;
            }
            if self.args.wants("re-replication") {
                tercet.up.node("kill", LOST).await?;
                let is_replaced = |status: &Status| status.holds(LOST) == 0 && status.is_replicated();
                // With little data, the whole change may fit between two polls.
                let has_begun = |status: &Status| status.is_changing() || is_replaced(status);
                tercet.wait(DEADLINE, "the ring changes", has_begun).await?;
                let replaced = timed(tercet.wait(DEADLINE, "the ring has changed", is_replaced));
                report.time(&label("re-replication", keys), at, replaced).await?;
            }
            if self.args.wants("expiry") {
                self.progress.say("setting an expiry");
                let expired_before = expired_keys(at).await?;
                expire_together(at, few, 2 * storing_few).await?;
                let deleted = timed(until_expired(at, expired_before + few / BATCH * BATCH));
                report.time(&label("expiry", keys), at, deleted).await?;
            }
        }
        for job in ["cold GET", "SET"] {
            report.compare(&label(job, many), &label(job, few), "1/s", Some(AtLeast(0.7)));
        }
        for (job, growth) in [
            ("failover", 2.0),
            ("start", 2.0),
            ("INFO", 2.0),
            ("expiry", 2.0),
            ("backup", 10.0),
            ("re-replication", 10.0),
        ] {
            report.compare(&label(job, many), &label(job, few), "ms", Some(AtMost(growth)));
        }
        Ok(())
    }
}

async fn timed<T>(action: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    Box::pin(action).await?;
    Ok(begun.elapsed())
}

/// Kills the active frontend. Returns the time until the standby took a write.
async fn fail_over(tercet: &Tercet) -> anyhow::Result<Duration> {
    let [active, standby] = tercet.up.active_and_standby().await?;
    let begun = Instant::now();
    tercet.up.node("kill", &active.name).await?;
    until(DEADLINE, "the standby takes over", async || {
        let written =
            redis::Cmd::set("bystander", 1).exec_async(&mut load::connect(standby.address).await?).await;
        Ok(written.map_err(|error| error.to_string()))
    })
    .await?;
    Ok(begun.elapsed())
}

/// The number of expired keys whose rows the frontend has deleted.
async fn expired_keys(at: SocketAddr) -> anyhow::Result<u64> {
    let text = load::info(at, "stats", "expired_keys").await?;
    text.and_then(|text| text.parse().ok()).context("INFO has no expired_keys")
}

async fn until_expired(at: SocketAddr, keys: u64) -> anyhow::Result<()> {
    until(DEADLINE, "the expired keys are deleted", async || {
        let left = keys.saturating_sub(expired_keys(at).await?);
        Ok(if left == 0 { Ok(()) } else { Err(format!("{left} keys are left")) })
    })
    .await
}

/// Stores so many keys again with the same expiry time, and returns at that time.
async fn expire_together(at: SocketAddr, keys: u64, ahead: Duration) -> anyhow::Result<()> {
    let due = tokio::time::Instant::now() + ahead;
    let text = format!("*100 SET key:{{i}} {{v}} PXAT {}", (UNIX_EPOCH.elapsed()? + ahead).as_millis());
    load::fill(at, Work::template(text.leak(), keys / BATCH)).await?;
    ensure!(tokio::time::Instant::now() < due, "keys expired while others were still being stored");
    tokio::time::sleep_until(due).await;
    Ok(())
}
