//! Commands on prepared data, compared with a plain command or with Redis, beside a bystander.
//!
//! The cluster has a standby. A command that makes it take over fails its row.

use std::net::SocketAddr;

use anyhow::{Context, ensure};

use super::{Bench, Report, WORKERS};
use crate::figure::Target::{self, AtLeast, AtMost};
use crate::load::work::Work;
use crate::load::{self, template, with_bystander};
use crate::systems::redis::Redis;
use crate::systems::tercet::Tercet;

#[derive(Debug)]
pub(crate) struct Case {
    name: &'static str,
    /// Run on an empty store, once for each key number.
    setup: &'static [Work],
    work: Work,
    /// The workload whose rate it is compared with. `None`: it runs once, and its time is compared
    /// with Redis's.
    baseline: Option<Work>,
    target: Option<Target>,
}

const fn rate(name: &'static str, setup: &'static [Work], work: Work, baseline: Work, share: f64) -> Case {
    Case { name, setup, work, baseline: Some(baseline), target: Some(AtLeast(share)) }
}

const fn once(name: &'static str, setup: &'static [Work], work: Work, target: Option<Target>) -> Case {
    Case { name, setup, work, baseline: None, target }
}

const fn t(text: &'static str, keys: u64) -> Work {
    Work::template(text, keys)
}

pub(super) const MILLION: u64 = 1_000_000;
pub(super) const SET: Work = t("SET key:{k} {v}", 100_000);
pub(super) const GET: Work = t("GET key:{k}", 100_000);
/// Each of the templates below stores this many keys or elements at a time.
pub(super) const BATCH: u64 = 100;
pub(super) const STRINGS: Work = t("*100 SET key:{i} {v}", SET.keys / BATCH);
pub(super) const HASH: Work = t("HSET hash *100 {i} {v}", MILLION / BATCH);
const ZSET: Work = t("ZADD zset *100 {i} {i}", MILLION / BATCH);
pub(super) const LIST: Work = t("RPUSH list *100 {v}", MILLION / BATCH);
const MEMBERS: Work = t("SADD set *100 {i}", MILLION / BATCH);
pub(super) const STREAM: Work = t("*100 XADD stream * f {v}", MILLION / BATCH);

#[rustfmt::skip] // A table.
pub(super) const TRANSACTIONS: &[Case] = &[
    rate("multi-10", &[STRINGS], t("MULTI; *10 SET key:{r} {v}; EXEC", SET.keys), SET, 0.2),
    rate("eval", &[STRINGS], t(r#"EVALSHA "return redis.call('SET', KEYS[1], (redis.call('GET', KEYS[1]) or 0) + 1)" 1 hot"#, 1), t("INCR hot", 1), 0.5),
    rate("eval-2", &[STRINGS], t(r#"EVALSHA "return redis.call('MSET', KEYS[2], redis.call('GET', KEYS[1]), KEYS[1], ARGV[1])" 2 key:{r} key:{r} {v}"#, SET.keys), SET, 0.4),
];

#[rustfmt::skip] // A table.
pub(super) const COLLECTIONS: &[Case] = &[
    rate("hget", &[STRINGS, HASH], t("HGET hash {k}", MILLION), GET, 0.8),
    rate("hset", &[STRINGS, HASH], t("HSET hash {k} {v}", MILLION), SET, 0.5),
    rate("zscore", &[STRINGS, ZSET], t("ZSCORE zset {k}", MILLION), GET, 0.8),
    rate("zrank", &[STRINGS, ZSET], t("ZRANK zset {k}", MILLION), GET, 0.8),
    rate("zadd", &[STRINGS, ZSET], t("ZADD zset {r} {k}", MILLION), SET, 0.5),
    rate("lindex", &[STRINGS, LIST], t("LINDEX list {k}", MILLION), GET, 0.8),
    rate("lpush", &[STRINGS, LIST], t("LPUSH list {v}", 1), SET, 0.5),
    rate("sismember", &[STRINGS, MEMBERS], t("SISMEMBER set {k}", MILLION), GET, 0.8),
    rate("sadd", &[STRINGS, MEMBERS], t("SADD set {u}", 1), SET, 0.5),
    rate("xadd", &[STRINGS, STREAM], t("XADD stream * f {v}", 1), SET, 0.5),
    rate("hset-small", &[STRINGS, t("HSET h{k} *4 {i} {v}", SET.keys)], t("HSET h{k} f {v}", SET.keys), SET, 0.8),
    rate("zadd-small", &[STRINGS, t("ZADD z{k} *4 {i} {i}", SET.keys)], t("ZADD z{k} {r} m", SET.keys), SET, 0.8),
    rate("lpush-small", &[STRINGS, t("LPUSH l{k} *4 {v}", SET.keys)], t("LPUSH l{k} {v}", SET.keys), SET, 0.8),
    rate("sadd-small", &[STRINGS, t("SADD s{k} *4 {i}", SET.keys)], t("SADD s{k} {u}", SET.keys), SET, 0.8),
    rate("xadd-small", &[STRINGS, t("*4 XADD x{k} * f {v}", SET.keys)], t("XADD x{k} * f {v}", SET.keys), SET, 0.8),
];

#[rustfmt::skip] // A table.
pub(super) const LARGE: &[Case] = &[
    // Each pop comes with a push, so that the lists keep their length.
    rate("two-queues",
        &[t("RPUSH a *100 {v}", 3_000).values(1_000), t("RPUSH b *100 {v}", 3_000).values(1_000), t("RPUSH c *5 {v}; RPUSH d *5 {v}", 1).values(1_000)],
        t("RPUSH a {v}; LPOP a | RPUSH b {v}; LPOP b", 1).values(1_000).alone(),
        t("RPUSH c {v}; LPOP c | RPUSH d {v}; LPOP d", 1).values(1_000).alone(), 0.5),
    rate("setbit", &[t("APPEND bitmap {v}", 100).values(120_000)], t("SETBIT bitmap {k} 1", 96 * MILLION), SET, 0.5),
    rate("append", &[t("APPEND text {v}", 100).values(20_000)], t("APPEND text {v}", 1), SET, 0.5),
    rate("pfadd", &[t("PFADD counter:{k} *5000 {i}", 100)], t("PFADD counter:{k} {u}", 100), SET, 0.5),
    once("zremrange", &[ZSET], t("ZREMRANGEBYSCORE zset 0 ({n}", 700_000), Some(AtMost(2.0))),
    once("zunionstore", &[ZSET], t("ZUNIONSTORE union 2 zset zset", 1), Some(AtMost(2.0))),
    once("zremrange-3m", &[Work { keys: 30_000, ..ZSET }], t("ZREMRANGEBYSCORE zset 0 ({n}", 2_100_000), None),
    once("zunionstore-3m", &[Work { keys: 30_000, ..ZSET }], t("ZUNIONSTORE union 2 zset zset", 1), None),
    once("multi-100k", &[], t("MULTI; *n SET key:{i} {v}; EXEC", 100_000), None),
    once("del-100k", &[STRINGS], t("DEL *n key:{i}", 100_000), None),
    once("mget-50k", &[STRINGS], t("MGET *n key:{i}", 50_000), None),
    once("mset-100mb", &[], t("MSET *n key:{i} {v}", 2_000).values(50_000), None),
    once("info", &[Work { keys: 3_000, ..STRINGS }], t("INFO; DBSIZE", 1), None),
    once("dbsize", &[Work { keys: 3_000, ..STRINGS }], t("DBSIZE", 1), None),
    // A template must not end with a nil reply.
    once("randomkey", &[Work { keys: 3_000, ..STRINGS }], t("SELECT 1; RANDOMKEY; PING", 1), None),
    once("flushdb-1", &[t("SELECT 1; *100 SET key:{i} {v}", 3_000)], t("SELECT 1; FLUSHDB", 1), None),
];

impl Bench<'_> {
    pub(super) async fn cases(&self, cases: &[Case], report: &mut Report) -> anyhow::Result<()> {
        report.wide = true;
        let mut tercet = Tercet::start_with(self.place, WORKERS, &["--frontends=2"], &[]).await?;
        for case in cases.iter().filter(|case| self.args.wants(case.name)) {
            self.progress.say(&format!("{}: {}", case.name, case.work.command.name()));
            let known = report.figures.len();
            if let Err(error) = self.case(case, &tercet, report).await {
                report.failed.push(format!("{}: {error:#}", case.name));
            }
            for figure in &report.figures[known..] {
                self.progress.say(&format!("{}: {:.1?} {}", figure.name, figure.values, figure.unit));
            }
        }
        tercet.end().await
    }

    async fn case(&self, case: &Case, tercet: &Tercet, report: &mut Report) -> anyhow::Result<()> {
        let active = async || anyhow::Ok(tercet.up.active_and_standby().await?[0].address);
        let (at, work) = (active().await?, self.settings.sized(case.work));
        let (other, unit) = match case.baseline {
            Some(_) => (format!("{}: baseline", case.name), "1/s"),
            None => (format!("{}: Redis", case.name), "ms"),
        };
        for _ in 0..self.settings.rounds {
            self.prepare(case, at).await?;
            if let Some(baseline) = case.baseline {
                for (name, work) in [(case.name, work), (&other, self.settings.sized(baseline))] {
                    tercet.rest().await?;
                    let (sample, seen) =
                        with_bystander(at, load::measure(at, work, self.settings.span)).await?;
                    report.add(name, unit, sample.per_second);
                    report.bystander(name, seen);
                    report.sample(name, sample);
                }
            } else {
                report.time(case.name, at, template::once(at, work)).await?;
                tercet.rest().await?;
                let redis = Redis::start(self.place, 0)?.context("Redis is not installed")?;
                self.prepare(case, redis.resp()).await?;
                report.time(&other, redis.resp(), template::once(redis.resp(), work)).await?;
            }
        }
        report.compare(case.name, &other, unit, case.target);
        ensure!(active().await? == at, "the standby took over");
        Ok(())
    }

    async fn prepare(&self, case: &Case, at: SocketAddr) -> anyhow::Result<()> {
        template::once(at, t("FLUSHALL", 1)).await?;
        for work in case.setup {
            load::fill(at, self.settings.sized(*work)).await?;
        }
        Ok(())
    }
}
