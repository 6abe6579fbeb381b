//! Costs that must not grow with the wrong things. Each row measures at a tenth of its size, grows
//! the same cluster, and measures again. It does so once, whatever the number of rounds.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use rand::RngExt;
use rand::rngs::SmallRng;
use redis::Cmd;
use tercet_harness::{processes, wait};

use super::compare_with_goal;
use super::documents::{BUILD_DEADLINE, POLL, command, counting, wait_for_count};
use crate::figure::{Target, short};
use crate::load;
use crate::load::documents::{DEFINITION, Document, GROUP, INDEX};
use crate::rows::{Bench, Report, WORKERS};
use crate::systems::metrics::Metrics;
use crate::systems::tercet::{Tercet, until};

const WITHIN_GOAL: Target = Target::AtMost(1.0);
const SLOWEST: &str = "ms (slowest search)";
const PIPELINE: usize = 5_000;
/// The number of clients that search during an event, each with a pause between its searches.
const SEARCHERS: u32 = 16;
const PAUSE: Duration = Duration::from_millis(200);
/// The schema of a vector field whose graph is cheap to build.
const VECTOR_FIELD: &str =
    "vector VECTOR HNSW 10 TYPE FLOAT32 DIM 8 DISTANCE_METRIC L2 M 8 EF_CONSTRUCTION 32";

impl Bench<'_> {
    pub(super) async fn prefix_listings(&self, report: &mut Report) -> anyhow::Result<()> {
        const HITS: u64 = 100;
        let mut tercet = Tercet::start(self.place, WORKERS).await?;
        let (at, mut client) = (tercet.resp(), tercet.client().await?);
        store(at, 0..HITS, |id| command(&format!("SET rare:{id} x"))).await?;
        send(at, "HSET doc:0 body word").await?;
        for ids in self.steps(3_000_000) {
            store(at, ids.clone(), plain_string).await?;
            tercet.rest().await?;
            let pids = tercet.pids().await?;
            for way in ["KEYS", "SCAN", "FT.CREATE"] {
                let (before, begun) = (pids.cpu()?, Instant::now());
                if way == "FT.CREATE" {
                    send(at, &format!("FT.CREATE {INDEX} {DEFINITION}")).await?;
                    wait_for_count(at, INDEX, "*", 1).await?;
                } else {
                    let keys: Vec<String> = match way {
                        "KEYS" => command("KEYS rare:*").query_async(&mut client).await?,
                        _ => scan(at, "rare:*").await?,
                    };
                    let found = BTreeSet::from_iter(keys).len() as u64;
                    ensure!(found == HITS, "{way} found {found} of {HITS} keys");
                }
                let (took, used) = (begun.elapsed(), pids.cpu()?.since(before));
                let name = format!("{} keys: {way}", ids.end);
                self.tell(report, &name, "ms", millis(took));
                self.tell(report, &name, "ms PostgreSQL", millis(used.databases));
            }
            send(at, &format!("FT.DROPINDEX {INDEX}")).await?;
        }
        compare_with_goal(report, "ms PostgreSQL", 200.0, WITHIN_GOAL);
        tercet.end().await
    }

    /// Compares one index per tenant with a single index for all. The processor time includes the copies that the new
    /// standby makes.
    pub(super) async fn many_indexes(&self, report: &mut Report) -> anyhow::Result<()> {
        let mut tercet = Tercet::start_with(self.place, WORKERS, &["--frontends=2"], &[]).await?;
        let at = tercet.resp();
        for (tenants, strings) in self.steps(200).into_iter().zip(self.steps(100_000)) {
            store(at, strings, plain_string).await?;
            let document = |id: u64| command(&format!("HSET tenant:{}:{id} body word", id / GROUP));
            store(at, tenants.start * GROUP..tenants.end * GROUP, document).await?;
            let names = ["an index each", "one index"].map(|name| format!("{} tenants: {name}", tenants.end));
            // An index is named after its prefix.
            let many = Vec::from_iter((0..tenants.end).map(|id| format!("tenant:{id}:")));
            for (name, indexes) in names.iter().zip([many, vec!["tenant:".to_owned()]]) {
                for index in &indexes {
                    send(at, &format!("FT.CREATE {index} PREFIX 1 {index} SCHEMA body TEXT")).await?;
                }
                let settle = async || {
                    for index in &indexes {
                        wait_for_count(at, index, "*", tenants.end * GROUP / indexes.len() as u64).await?;
                    }
                    wait_for_warm(&tercet, indexes.len()).await
                };
                Box::pin(settle()).await?;
                tercet.rest().await?;
                let pids = tercet.pids().await?;
                let before = pids.cpu()?;
                tercet.up.tercet(&["failover"]).await?;
                Box::pin(settle()).await?;
                self.tell(report, name, "s processor", pids.cpu()?.since(before).total().as_secs_f64());
                for index in &indexes {
                    send(at, &format!("FT.DROPINDEX {index}")).await?;
                }
                wait_for_warm(&tercet, 0).await?;
            }
            report.compare(&names[0], &names[1], "s processor", Some(Target::AtMost(2.0)));
        }
        tercet.end().await
    }

    pub(super) async fn mass_expiry(&self, report: &mut Report) -> anyhow::Result<()> {
        let mut tercet = Tercet::start(self.place, WORKERS).await?;
        let (at, mut rng) = (tercet.resp(), rand::make_rng());
        send(at, &format!("FT.CREATE {INDEX} {DEFINITION}")).await?;
        send(at, "HSET doc:lasting body lasting").await?;
        for count in self.steps(30_000).map(|ids| ids.end) {
            let begun = Instant::now();
            store(at, 0..count, |id| document(id, count, &mut rng)).await?;
            wait_for_count(at, INDEX, "*", count + 1).await?;
            // Setting the deadlines takes about as long as storing did.
            let deadline = SystemTime::now() + 2 * begun.elapsed() + Duration::from_secs(3);
            let unix_ms = deadline.duration_since(UNIX_EPOCH)?.as_millis();
            store(at, 0..count, |id| command(&format!("PEXPIREAT doc:{id} {unix_ms}"))).await?;
            let left =
                deadline.duration_since(SystemTime::now()).context("the documents expired too early")?;
            let expiry = Box::pin(async {
                tokio::time::sleep(left + self.settings.span.lasting).await;
                wait_for_count(at, INDEX, "*", 1).await
            });
            self.search_during(report, &format!("{count} documents"), at, ("lasting", 1), expiry).await?;
        }
        compare_with_goal(report, SLOWEST, 250.0, WITHIN_GOAL);
        tercet.end().await
    }

    pub(super) async fn oversize_index(&self, report: &mut Report) -> anyhow::Result<()> {
        /// The number of distinct words in a megabyte of text.
        const WORDS: u64 = 125_000;
        let env = [("TERCET_SEARCH_MEMORY_BYTES", "16MiB")];
        let mut tercet = Tercet::start_with(self.place, WORKERS, &[], &env).await?;
        let at = tercet.resp();
        for ids in self.steps(64) {
            let mut client = tercet.client().await?;
            for id in ids.clone() {
                let words = Vec::from_iter((id * WORDS..(id + 1) * WORDS).map(|word| format!("{word:07x}")));
                command(&format!("HSET doc:{id} body")).arg(words.join(" ")).exec_async(&mut client).await?;
            }
            // Only a new process forgets its peak.
            restart(&tercet).await?;
            let idle = peak_mib(&tercet).await?;
            for event in ["FT.CREATE", "restart"] {
                match event {
                    "restart" => restart(&tercet).await?,
                    _ => send(at, &format!("FT.CREATE {INDEX} {DEFINITION} NOSTEM")).await?,
                }
                let attempt = async || match counting(INDEX, "*")
                    .query_async::<(u64,)>(&mut load::connect(at).await?)
                    .await
                {
                    Err(error) if error.code() == Some("OOM") => anyhow::Ok(None),
                    reply => Ok(Some(reply?.0)),
                };
                let found = wait::until(BUILD_DEADLINE, POLL, attempt).await?;
                ensure!(
                    found.is_none_or(|found| found == ids.end),
                    "found {found:?} of {} documents",
                    ids.end
                );
                let outcome = if found.is_some() { "fits" } else { "does not fit" };
                let (name, peak) = (format!("{} MB: {event}, {outcome}", ids.end), peak_mib(&tercet).await?);
                self.tell(report, &name, "MiB (peak)", peak);
                self.tell(report, &name, "MiB above idle", peak - idle);
            }
            send(at, &format!("FT.DROPINDEX {INDEX}")).await?;
        }
        // The setting, and the margin that an index gets after a restart.
        compare_with_goal(report, "MiB above idle", 16.0 + 256.0, WITHIN_GOAL);
        tercet.end().await
    }

    /// Measures searches across failovers. The index exists before its documents, and the crash comes last, to save
    /// builds and copies.
    pub(super) async fn search_failover(&self, report: &mut Report) -> anyhow::Result<()> {
        let env = [("TERCET_SEARCH_MEMORY_BYTES", "8GiB")];
        let mut tercet = Tercet::start_with(self.place, WORKERS, &["--frontends=2"], &env).await?;
        let (steps, mut rng) = (self.steps(1_000_000), rand::make_rng());
        let (total, has_vectors) = (steps[1].end, self.args.wants("vectors"));
        let field = if has_vectors { VECTOR_FIELD } else { "" };
        send(tercet.resp(), &format!("FT.CREATE {INDEX} {DEFINITION} {field}")).await?;
        for (ids, added) in steps.into_iter().zip(["price", "stock"]) {
            let (count, at) = (ids.end, tercet.up.active_and_standby().await?[0].address);
            let label = |name: &str| format!("{count} documents: {name}");
            let hset = |id: u64| {
                let mut hset = document(id, total, &mut rng);
                hset.arg("price").arg(id).arg("stock").arg(id).arg("vector").arg(vector(&mut rng));
                hset
            };
            store(at, ids, hset).await?;
            wait_for_count(at, INDEX, "*", count).await?;
            tercet.rest().await?;
            self.progress.say(&label("stored"));
            let probe = ("@tag:{t0}", count.div_ceil(total.div_ceil(GROUP)));
            if self.args.wants("planned") {
                wait_for_warm(&tercet, 1).await?;
                let failover = Box::pin(async {
                    tercet.up.tercet(&["failover"]).await?;
                    tokio::time::sleep(self.settings.span.warm_up).await;
                    wait_for_count(at, INDEX, "*", count).await
                });
                self.search_during(report, &label("planned failover"), at, probe, failover).await?;
            }
            let [active, standby] = tercet.up.active_and_standby().await?;
            let at = active.address;
            if self.args.wants("alter") {
                let alter = Box::pin(async {
                    send(at, &format!("FT.ALTER {INDEX} SCHEMA ADD {added} NUMERIC")).await?;
                    wait_for_count(at, INDEX, &format!("@{added}:[0 +inf]"), count).await
                });
                self.search_during(report, &label("FT.ALTER"), at, probe, alter).await?;
            }
            if self.args.wants("crash") {
                wait_for_warm(&tercet, 1).await?;
                let name = label("crash");
                if has_vectors {
                    self.tell(report, &name, "ms (KNN before)", fastest_knn(at, &mut rng).await?);
                }
                let begun = Instant::now();
                tercet.up.node("kill", &active.name).await?;
                wait_for_count(standby.address, INDEX, "*", count).await?;
                self.tell(report, &name, "ms (first answer)", millis(begun.elapsed()));
                if has_vectors {
                    self.tell(report, &name, "ms (KNN after)", fastest_knn(standby.address, &mut rng).await?);
                }
                tercet.up.node("start", &active.name).await?;
            }
        }
        compare_with_goal(report, SLOWEST, 1_000.0, WITHIN_GOAL);
        compare_with_goal(report, "ms (first answer)", 5_000.0, WITHIN_GOAL);
        tercet.end().await
    }

    /// Repeats a query with a known count until `event` ends. An error or another count fails the row.
    async fn search_during(
        &self,
        report: &mut Report,
        name: &str,
        at: SocketAddr,
        (query, count): (&str, u64),
        event: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let (is_over, slowest) = (&Cell::new(false), &Cell::new(Duration::ZERO));
        let searchers = (0..SEARCHERS).map(|id| async move {
            let (mut client, mut errors) = (load::connect(at).await?, Vec::new());
            tokio::time::sleep(PAUSE * id / SEARCHERS).await;
            while !is_over.get() {
                let begun = Instant::now();
                match counting(INDEX, query).query_async::<(u64,)>(&mut client).await {
                    Ok((found,)) => ensure!(found == count, "{name}: found {found} of {count} documents"),
                    Err(error) => errors.push(error.to_string()),
                }
                slowest.set(slowest.get().max(begun.elapsed()));
                tokio::time::sleep(PAUSE).await;
            }
            anyhow::Ok(errors)
        });
        let event = async {
            tokio::time::sleep(PAUSE).await;
            event.await.map(|()| is_over.set(true))
        };
        let (errors, ()) = tokio::try_join!(try_join_all(searchers), event)?;
        let errors: Vec<String> = errors.concat();
        self.tell(report, name, SLOWEST, millis(slowest.get()));
        self.tell(report, name, "errors", errors.len() as f64);
        report.failed.extend(errors.first().map(|error| format!("{name}: a search got {error}")));
        Ok(())
    }

    /// The ids that make a tenth of the scaled size, and those that make the rest.
    fn steps(&self, size: u64) -> [Range<u64>; 2] {
        let large = self.settings.scaled(size).max(10);
        [0..large / 10, large / 10..large]
    }

    /// Adds a figure, and prints it at once.
    fn tell(&self, report: &mut Report, name: &str, unit: &'static str, value: f64) {
        self.progress.say(&format!("{name}: {} {unit}", short(value)));
        report.add(name, unit, value);
    }
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

fn plain_string(id: u64) -> Cmd {
    command(&format!("SET plain:{id} x"))
}

fn document(id: u64, count: u64, rng: &mut SmallRng) -> Cmd {
    let Document { key, tag, number, body } = Document::new(id, count.next_multiple_of(GROUP), rng);
    let mut hset = command(&format!("HSET {key} tag {tag} number {number} body"));
    hset.arg(body);
    hset
}

/// A value for [`VECTOR_FIELD`].
fn vector(rng: &mut SmallRng) -> Vec<u8> {
    (0..8).flat_map(|_| rng.random::<f32>().to_le_bytes()).collect()
}

async fn send(at: SocketAddr, line: &str) -> anyhow::Result<()> {
    command(line).exec_async(&mut load::connect(at).await?).await.with_context(|| line.to_owned())
}

/// Sends a write for each id, in pipelines that need not keep their order.
async fn store(at: SocketAddr, ids: Range<u64>, mut write: impl FnMut(u64) -> Cmd) -> anyhow::Result<()> {
    let mut client = load::connect(at).await?;
    command("SNAPSHOT UNORDERED").exec_async(&mut client).await?;
    for first in ids.clone().step_by(PIPELINE) {
        let mut pipeline = redis::pipe();
        for id in (first..ids.end).take(PIPELINE) {
            pipeline.add_command(write(id)).ignore();
        }
        // The writes can be repeated, and an index that is behind refuses some.
        let attempt = async || pipeline.exec_async(&mut client).await.context("storing keys");
        wait::until(Duration::from_secs(60), PAUSE, attempt).await?;
    }
    Ok(())
}

async fn scan(at: SocketAddr, pattern: &str) -> anyhow::Result<Vec<String>> {
    let (mut client, mut cursor, mut keys) = (load::connect(at).await?, 0, Vec::new());
    loop {
        let (next, page): (u64, Vec<String>) =
            command(&format!("SCAN {cursor} MATCH {pattern} COUNT 1000")).query_async(&mut client).await?;
        keys.extend(page);
        if next == 0 {
            return Ok(keys);
        }
        cursor = next;
    }
}

/// Returns the time of the fastest of five KNN searches, in milliseconds. The fastest is telling because without a
/// graph even that one looks at every vector.
async fn fastest_knn(at: SocketAddr, rng: &mut SmallRng) -> anyhow::Result<f64> {
    let (mut client, mut fastest) = (load::connect(at).await?, Duration::MAX);
    for _ in 0..5 {
        let mut search = counting(INDEX, "*=>[KNN 10 @vector $v]");
        search.arg("PARAMS").arg(2).arg("v").arg(vector(rng)).arg("DIALECT").arg(2);
        let begun = Instant::now();
        let (found,): (u64,) = search.query_async(&mut client).await?;
        ensure!(found == 10, "KNN found {found} of 10 documents");
        fastest = fastest.min(begun.elapsed());
    }
    Ok(millis(fastest))
}

/// Waits until the standby has complete copies of exactly so many indexes.
async fn wait_for_warm(tercet: &Tercet, indexes: usize) -> anyhow::Result<()> {
    let [_, standby] = tercet.up.active_and_standby().await?;
    let parts = [tercet.up.part(&standby.name).await?];
    until(BUILD_DEADLINE, "the standby is warm", async || {
        let warm = tercet.sum_of(&parts, Metrics::warm_indexes).await?;
        Ok(if warm == indexes as f64 { Ok(()) } else { Err(format!("it has {warm} of {indexes} indexes")) })
    })
    .await
}

async fn restart(tercet: &Tercet) -> anyhow::Result<()> {
    tercet.up.node("kill", "frontend").await?;
    tercet.up.node("start", "frontend").await?;
    wait::until(BUILD_DEADLINE, POLL, async || send(tercet.resp(), "GET absent").await).await
}

async fn peak_mib(tercet: &Tercet) -> anyhow::Result<f64> {
    let peak = tercet.up.part("frontend").await?.pid.and_then(processes::peak_resident_bytes);
    Ok((peak.context("the frontend has ended")? >> 20) as f64)
}
