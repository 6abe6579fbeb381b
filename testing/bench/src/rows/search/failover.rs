//! The row `search-failover` times searches during failovers and FT.ALTER. It measures at a tenth of its size, grows
//! the same cluster, and measures again. It does so once, whatever the number of rounds.

use std::cell::Cell;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use rand::RngExt;
use rand::rngs::SmallRng;
use redis::Cmd;
use tercet_harness::wait;

use super::compare_with_goal;
use super::documents::{BUILD_DEADLINE, command, counting, wait_for_count};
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
            wait_for_count(at, "*", count).await?;
            tercet.rest().await?;
            self.progress.say(&label("stored"));
            let probe = ("@tag:{t0}", count.div_ceil(total.div_ceil(GROUP)));
            if self.args.wants("planned") {
                wait_for_warm(&tercet).await?;
                let failover = Box::pin(async {
                    tercet.up.tercet(&["failover"]).await?;
                    tokio::time::sleep(self.settings.span.warm_up).await;
                    wait_for_count(at, "*", count).await
                });
                self.search_during(report, &label("planned failover"), at, probe, failover).await?;
            }
            let [active, standby] = tercet.up.active_and_standby().await?;
            let at = active.address;
            if self.args.wants("alter") {
                let alter = Box::pin(async {
                    send(at, &format!("FT.ALTER {INDEX} SCHEMA ADD {added} NUMERIC")).await?;
                    wait_for_count(at, &format!("@{added}:[0 +inf]"), count).await
                });
                self.search_during(report, &label("FT.ALTER"), at, probe, alter).await?;
            }
            if self.args.wants("crash") {
                wait_for_warm(&tercet).await?;
                let name = label("crash");
                if has_vectors {
                    self.tell(report, &name, "ms (KNN before)", fastest_knn(at, &mut rng).await?);
                }
                let begun = Instant::now();
                tercet.up.node("kill", &active.name).await?;
                wait_for_count(standby.address, "*", count).await?;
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
                match counting(query).query_async::<(u64,)>(&mut client).await {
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
        wait::until(Duration::from_mins(1), PAUSE, attempt).await?;
    }
    Ok(())
}

/// Returns the time of the fastest of five KNN searches, in milliseconds. The fastest is telling because without a
/// graph even that one looks at every vector.
async fn fastest_knn(at: SocketAddr, rng: &mut SmallRng) -> anyhow::Result<f64> {
    let (mut client, mut fastest) = (load::connect(at).await?, Duration::MAX);
    for _ in 0..5 {
        let mut search = counting("*=>[KNN 10 @vector $v]");
        search.arg("PARAMS").arg(2).arg("v").arg(vector(rng)).arg("DIALECT").arg(2);
        let begun = Instant::now();
        let (found,): (u64,) = search.query_async(&mut client).await?;
        ensure!(found == 10, "KNN found {found} of 10 documents");
        fastest = fastest.min(begun.elapsed());
    }
    Ok(millis(fastest))
}

/// Waits until the standby has a complete copy of the index.
async fn wait_for_warm(tercet: &Tercet) -> anyhow::Result<()> {
    let [_, standby] = tercet.up.active_and_standby().await?;
    let parts = [tercet.up.part(&standby.name).await?];
    until(BUILD_DEADLINE, "the standby is warm", async || {
        let warm = tercet.sum_of(&parts, Metrics::warm_indexes).await?;
        Ok(if warm == 1.0 { Ok(()) } else { Err(format!("it has {warm} warm indexes")) })
    })
    .await
}
