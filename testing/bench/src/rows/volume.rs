//! Data that outgrows memory. Storing it takes minutes, so these rows do that only once.

use std::net::SocketAddr;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::ensure;
use tercet_harness::status::Status;

use super::cases::{BATCH, GET, HASH, LIST, MILLION, SET, STREAM, STRINGS};
use super::moving::Change;
use super::{Bench, KIB, Report, WORKERS};
use crate::figure::Target::{AtLeast, AtMost};
use crate::load::work::Work;
use crate::load::{self, template};
use crate::sample::Span;
use crate::systems::tercet::{Tercet, until};

const DEADLINE: Duration = Duration::from_secs(600);
const MEMORY_POLL: Duration = Duration::from_millis(100);
const VACUUM_DELAY: Duration = Duration::from_secs(15);
const COPIES: f64 = 3.0;
/// Disk writes are measured this many times longer than a rate. The span ends with a checkpoint, so it
/// should be about as long as the time between two.
const DISK_SPANS: u32 = 12;
/// Filling a collection in random order is slow unless it fits in memory. A failover empties that.
const FILL_MEMORY: (&str, &str) = ("TERCET_COLLECTION_MEMORY_BYTES", "2147483648");

#[derive(Clone, Copy, Debug)]
pub(crate) enum Volume {
    FirstCommand,
    Filling,
    Oversize,
    ManyKeys,
    Disk,
}

impl Bench<'_> {
    pub(super) async fn volume(&self, row: Volume, report: &mut Report) -> anyhow::Result<()> {
        report.wide = !matches!(row, Volume::FirstCommand | Volume::Disk);
        match row {
            Volume::FirstCommand => self.first_command(report).await,
            Volume::Filling => self.filling(report).await,
            Volume::Oversize => Box::pin(self.oversize(report)).await,
            Volume::ManyKeys => self.many_keys(report).await,
            Volume::Disk => self.disk(report).await,
        }
    }

    /// A new cluster with a standby, in which `work` has stored `count` keys or elements, `batch` at a time.
    async fn filled(&self, work: Work, count: u64, batch: u64) -> anyhow::Result<Tercet> {
        let tercet = Tercet::start_with(self.place, WORKERS, &["--frontends=2"], &[FILL_MEMORY]).await?;
        self.progress.say(&format!("storing {count}: {}", work.command.name()));
        tercet.fill(Work { keys: count.div_ceil(batch), ..work }).await?;
        Ok(tercet)
    }

    async fn first_command(&self, report: &mut Report) -> anyhow::Result<()> {
        /// Long commands fill a collection sooner. They take turns at its key, so one client will do.
        const WIDE: u64 = 10_000;
        let wide = |text| Work::template(text, 1).alone();
        let types = [
            ("hash", wide("HSET hash *10000 {i} {v}"), WIDE, "HGET hash {r}"),
            ("zset", wide("ZADD zset *10000 {i} {i}"), WIDE, "ZRANK zset {r}"),
            ("list", LIST, BATCH, "LINDEX list {r}"),
            ("set", wide("SADD set *10000 {i}"), WIDE, "SISMEMBER set {r}"),
            ("stream", STREAM, BATCH, "XRANGE stream - + COUNT 1"),
        ];
        let elements = self.settings.scaled(10 * MILLION);
        for (name, fill, batch, read) in types.into_iter().filter(|(name, ..)| self.args.wants(name)) {
            let tercet = self.filled(fill.values(16), elements, batch).await?;
            let read = Work::template(read, elements);
            for _ in 0..self.settings.rounds {
                let [active, _] = tercet.up.active_and_standby().await?;
                let (at, _) = fail_over(&tercet).await?;
                report.time(name, at, template::once(at, read)).await?;
                if name == "hash" {
                    let many = Work::template("HMGET hash *100 {r}", elements);
                    report.time("hash, 100 fields", at, template::once(at, many)).await?;
                }
                tercet.up.node("start", &active.name).await?;
            }
            if name != "hash" {
                continue;
            }
            // The successor has to replay the logged edits first.
            let at = tercet.up.active_and_standby().await?[0].address;
            let span = self.settings.span;
            let write = Work::template("HSET hash {r} {v}", elements).values(16);
            let amid_writes = async {
                tokio::time::sleep(span.warm_up + span.lasting / 2).await;
                let (at, _) = fail_over(&tercet).await?;
                report.time("hash, amid writes", at, template::once(at, read)).await
            };
            // The writers lose their connections.
            tokio::join!(load::watch(at, write, span, async || Ok(())), amid_writes).1?;
        }
        Ok(())
    }

    /// Fills a small and a large collection with the default memory, and renames each.
    async fn filling(&self, report: &mut Report) -> anyhow::Result<()> {
        const WIDE: u64 = 1_000;
        const UNIT: &str = "µs per element";
        let types = [
            ("zset", "ZADD filled *1000 {r}.{r} member:{i}"),
            ("hash", "HSET filled *1000 field:{i} {v}"),
            ("set", "SADD filled *1000 member:{i}"),
            ("list", "RPUSH filled *1000 {v}"),
        ];
        let sizes = [MILLION / 10, self.settings.scaled(10 * MILLION).max(MILLION / 5)];
        for (name, text) in types.into_iter().filter(|(name, _)| self.args.wants(name)) {
            let label = |job: &str, elements| format!("{name} of {elements}: {job}");
            let tercet = Tercet::start(self.place, WORKERS).await?;
            for elements in sizes {
                self.progress.say(&label("fill", elements));
                let (at, work) = (tercet.resp(), Work::template(text, elements / WIDE).values(16).alone());
                let took = timed(load::fill(at, work)).await?;
                report.add(&label("fill", elements), UNIT, took.as_secs_f64() * 1e6 / elements as f64);
                tercet.rest().await?;
                let rename = template::once(at, Work::template("RENAME filled renamed:{u}", 1));
                report.time(&label("RENAME", elements), at, rename).await?;
                tercet.rest().await?;
            }
            for (job, unit, growth) in [("fill", UNIT, 1.25), ("RENAME", "ms", 2.0)] {
                report.compare(&label(job, sizes[1]), &label(job, sizes[0]), unit, Some(AtMost(growth)));
            }
        }
        Ok(())
    }

    /// Fills and drains one key. A worker is replaced during each of the two.
    async fn oversize(&self, report: &mut Report) -> anyhow::Result<()> {
        const CONSUME: &str =
            "XREADGROUP GROUP g c COUNT 100 NOACK STREAMS stream > | XTRIM stream MINID {id}";
        let budget = self.settings.scaled(256 << 20).to_string();
        let batches = self.settings.scaled((2_u64 << 30).div_ceil(BATCH * KIB as u64));
        let types = [("list", LIST, "LPOP list 100", "LLEN", 0), ("stream", STREAM, CONSUME, "XLEN", BATCH)];
        for (key, fill, drain, length, left) in types.into_iter().filter(|(name, ..)| self.args.wants(name)) {
            let env = [("TERCET_COLLECTION_MEMORY_BYTES", budget.as_str())];
            let tercet = Tercet::start_with(self.place, WORKERS, &[], &env).await?;
            let (at, pids) = (tercet.resp(), tercet.pids().await?);
            template::once(at, Work::template("XGROUP CREATE stream g $ MKSTREAM", 1)).await?;
            let (fill, drain) = (Work { keys: batches, ..fill.values(KIB) }, Work::template(drain, batches));
            for (phase, work, worker, expected) in
                [("fill", fill, "w1", batches * BATCH), ("drain", drain, "w2", left)]
            {
                let (name, mut peak) = (format!("{key}: {phase}"), 0);
                self.progress.say(&name);
                let replace = async {
                    tercet.up.node("kill", &format!("{worker}-db")).await?;
                    tercet.wait(DEADLINE, "the loss is noticed", |status| !status.is_replicated()).await?;
                    tercet.up.node("replace", worker).await?;
                    tercet.wait(DEADLINE, "it is whole", Status::is_replicated).await
                };
                let mut both =
                    Box::pin(async { Ok(tokio::try_join!(timed(load::fill(at, work)), replace)?.0) });
                let watched = async {
                    loop {
                        peak = peak.max(pids.frontend_memory()?);
                        if let Ok(took) = tokio::time::timeout(MEMORY_POLL, &mut both).await {
                            return took;
                        }
                    }
                };
                report.time(&name, at, watched).await?;
                report.add(&name, "MiB frontend (peak)", (peak >> 20) as f64);
                let found: u64 = redis::cmd(length).arg(key).query_async(&mut tercet.client().await?).await?;
                ensure!(found == expected, "{name} left {found} elements instead of {expected}");
            }
        }
        Ok(())
    }

    async fn many_keys(&self, report: &mut Report) -> anyhow::Result<()> {
        let [few, many] = [MILLION, 10 * MILLION].map(|keys| self.settings.scaled(keys));
        let label = |job: &str, keys| format!("{job}, {keys} keys");
        let (info, span) = (Work::template("INFO", 1), self.settings.span);
        for keys in [few, many] {
            let begun = Instant::now();
            let mut tercet = self.filled(STRINGS, keys, BATCH).await?;
            let storing_few = begun.elapsed().mul_f64(few as f64 / keys as f64);
            self.progress.say("measuring");
            let (_, pause) = fail_over(&tercet).await?;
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
                Change::Kill.order(&tercet).await?;
                Change::Kill.begins(&tercet).await?;
                report.time(&label("re-replication", keys), at, timed(Change::Kill.ends(&tercet))).await?;
            }
            if self.args.wants("expiry") {
                self.progress.say("setting an expiry");
                expire_together(at, few, 2 * storing_few).await?;
                // One key is the bystander's.
                let gone = timed(until_at_most(&tercet, keys - few + 1));
                // Their rows are removed in the background, so the bystander stays a while longer.
                let expiry = async { tokio::join!(gone, tokio::time::sleep(span.lasting)).0 };
                report.time(&label("expiry", keys), at, expiry).await?;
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

    async fn disk(&self, report: &mut Report) -> anyhow::Result<()> {
        let elements = self.settings.scaled(MILLION);
        let span = Span { warm_up: Duration::ZERO, lasting: self.settings.span.lasting * DISK_SPANS };
        let element_bytes = ((elements - 1).to_string().len() + HASH.value_bytes) as f64;
        let per_byte = |bytes: f64, elements: f64| bytes / COPIES / elements / element_bytes;
        let tercet = Tercet::start(self.place, WORKERS).await?;
        let mut store = async |name, work, space_before| {
            tercet.fill(Work { keys: elements / BATCH, ..work }).await?;
            let [written, space] = tercet.written_and_stored().await?;
            report.add(name, "space per byte", per_byte(space - space_before, elements as f64));
            anyhow::Ok([written, space])
        };
        let [_, empty] = tercet.written_and_stored().await?;
        let [_, with_strings] = store("strings", STRINGS, empty).await?;
        store("hash", HASH, with_strings).await?;
        template::once(tercet.resp(), Work::template("DEL hash", 1)).await?;
        let swept = timed(tercet.pages_deleted()).await?;
        // Vacuum has to come by.
        tokio::time::sleep(VACUUM_DELAY).await;
        let [before, _] = store("hash, deleted and stored again", HASH, with_strings).await?;
        report.add("hash, pages deleted", "ms", swept.as_secs_f64() * 1e3);
        let sample = tercet.measure(Work::template("HSET hash {k} {v}", elements), span).await?;
        let [after, _] = tercet.written_and_stored().await?;
        report.add(
            "HSET",
            "bytes written per byte",
            per_byte(after - before, sample.per_second * sample.seconds),
        );
        report.add("HSET", "1/s", sample.per_second);
        report.sample("HSET", sample);
        Ok(())
    }
}

async fn timed<T>(action: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    Box::pin(action).await?;
    Ok(begun.elapsed())
}

/// Kills the active frontend. Returns the standby's address, and the time until it took a write.
async fn fail_over(tercet: &Tercet) -> anyhow::Result<(SocketAddr, Duration)> {
    let [active, standby] = tercet.up.active_and_standby().await?;
    let begun = Instant::now();
    tercet.up.node("kill", &active.name).await?;
    until(DEADLINE, "the standby takes over", async || {
        let written =
            redis::Cmd::set("bystander", 1).exec_async(&mut load::connect(standby.address).await?).await;
        Ok(written.map_err(|error| error.to_string()))
    })
    .await?;
    Ok((standby.address, begun.elapsed()))
}

async fn until_at_most(tercet: &Tercet, keys: u64) -> anyhow::Result<()> {
    until(DEADLINE, "the keys have expired", async || {
        let left: u64 = redis::cmd("DBSIZE").query_async(&mut tercet.client().await?).await?;
        Ok(if left <= keys { Ok(()) } else { Err(format!("{left} keys are left")) })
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
