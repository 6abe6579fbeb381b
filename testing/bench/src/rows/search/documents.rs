//! Queries, writes and failovers of a cluster with an index of [generated documents](crate::load::documents).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tercet_harness::client::socket;
use tercet_harness::resp::{Decoder, Reply};
use tercet_harness::wait::until;
use tokio::io::AsyncWriteExt;

use crate::figure::Target;
use crate::load;
use crate::load::documents::{DEFINITION, DOCUMENT_BYTES, Document, GROUP, INDEX, Operation};
use crate::load::work::{Command, Work};
use crate::rows::{Bench, CLIENTS, Report, WORKERS};
use crate::systems::postgres::Postgres;
use crate::systems::tercet::Tercet;

const QUERIES: [Operation; 4] = [Operation::Tag, Operation::Range, Operation::Words, Operation::Ranked];
pub(super) const BUILD_DEADLINE: Duration = Duration::from_secs(900);
pub(super) const POLL: Duration = Duration::from_millis(10);

impl Bench<'_> {
    pub(super) async fn queries(
        &self,
        count: u64,
        to_mget: Target,
        to_postgres: Target,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let mut tercet = self.with_documents(count, &[]).await?;
        tercet.fill(work(Operation::Set, count)).await?;
        create_index(&tercet, count).await?;
        let postgres = Postgres::start(self.place).await?;
        create_table(&postgres, count).await?;
        let queries = Vec::from_iter(QUERIES.into_iter().filter(|query| self.args.wants(query.name())));
        let rival = |query: Operation| format!("{}: one PostgreSQL", query.name());
        for _ in 0..self.settings.rounds {
            self.sample_documents(&tercet, "MGET", work(Operation::Mget, count), report).await?;
            for &query in &queries {
                check_answer(&tercet, query, count).await?;
                self.sample_documents(&tercet, query.name(), work(query, count), report).await?;
                let sample = postgres.measure(work(query, count), self.settings.span).await?;
                report.add(&rival(query), "1/s", sample.per_second);
            }
        }
        for query in queries {
            // A ranked query looks at far more documents than it returns.
            report.compare(query.name(), "MGET", "1/s", (query != Operation::Ranked).then_some(to_mget));
            report.compare(query.name(), &rival(query), "1/s", Some(to_postgres));
        }
        tercet.end().await
    }

    pub(super) async fn indexed_writes(
        &self,
        count: u64,
        target: Target,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let mut tercet = self.with_documents(count, &[]).await?;
        let (writes, with, without) = (work(Operation::Replace, count), "with an index", "without");
        for _ in 0..self.settings.rounds {
            self.sample_documents(&tercet, without, writes, report).await?;
            create_index(&tercet, count).await?;
            self.sample_documents(&tercet, with, writes, report).await?;
            redis::cmd("FT.DROPINDEX").arg(INDEX).exec_async(&mut tercet.client().await?).await?;
        }
        report.compare(with, without, "1/s", Some(target));
        tercet.end().await
    }

    pub(super) async fn more_documents(&self, sizes: [u64; 3], report: &mut Report) -> anyhow::Result<()> {
        for count in sizes {
            let label = |name: &str| format!("{count} documents: {name}");
            let mut tercet = self.with_documents(count, &["--frontends=2"]).await?;
            report.add(&label("FT.CREATE"), "s", create_index(&tercet, count).await?.as_secs_f64());
            // Writes come last, because they mix up the groups.
            for operation in QUERIES.into_iter().chain([Operation::Replace]) {
                for _ in 0..self.settings.rounds {
                    self.sample_documents(&tercet, &label(operation.name()), work(operation, count), report)
                        .await?;
                }
            }
            report.add(&label("failover"), "s", fail_over(&tercet, count).await?.as_secs_f64());
            tercet.end().await?;
        }
        Ok(())
    }

    async fn with_documents(&self, count: u64, flags: &[&str]) -> anyhow::Result<Tercet> {
        let tercet = Tercet::start_with(self.place, WORKERS, flags, &[]).await?;
        tercet.fill(work(Operation::Store, count)).await?;
        Ok(tercet)
    }

    async fn sample_documents(
        &self,
        tercet: &Tercet,
        name: &str,
        work: Work,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let pids = tercet.pids().await?;
        let (sample, [before, after]) = tercet.watch(work, self.settings.span, async || pids.cpu()).await?;
        report.costs(name, sample, after.since(before));
        Ok(())
    }
}

fn work(operation: Operation, count: u64) -> Work {
    Work { keys: count, ..Work::new(Command::Documents(operation), CLIENTS, 1, DOCUMENT_BYTES) }
}

/// Returns the time until it answers.
async fn create_index(tercet: &Tercet, count: u64) -> anyhow::Result<Duration> {
    let (mut client, begun) = (tercet.client().await?, Instant::now());
    command(&format!("FT.CREATE {INDEX} {DEFINITION}")).exec_async(&mut client).await?;
    wait_for_count(tercet.resp(), INDEX, "*", count).await?;
    Ok(begun.elapsed())
}

/// Kills the active frontend, and returns the time until the other one answers a search.
async fn fail_over(tercet: &Tercet, count: u64) -> anyhow::Result<Duration> {
    let [active, standby] = tercet.up.active_and_standby().await?;
    let begun = Instant::now();
    tercet.up.node("kill", &active.name).await?;
    wait_for_count(standby.address, INDEX, "*", count).await?;
    let pause = begun.elapsed();
    tercet.up.node("start", &active.name).await?;
    Ok(pause)
}

/// A command whose arguments have no spaces.
pub(super) fn command(line: &str) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    command.arg(Vec::from_iter(line.split_whitespace()));
    command
}

/// A search that returns only its count.
pub(super) fn counting(index: &str, query: &str) -> redis::Cmd {
    let mut search = redis::cmd("FT.SEARCH");
    search.arg(&[index, query, "LIMIT", "0", "0"]);
    search
}

/// Repeats a search that fails. The first answer must be complete.
pub(super) async fn wait_for_count(
    at: SocketAddr,
    index: &str,
    query: &str,
    count: u64,
) -> anyhow::Result<()> {
    let search = counting(index, query);
    let attempt = async || anyhow::Ok(search.query_async(&mut load::connect(at).await?).await?);
    let (found,): (u64,) = until(BUILD_DEADLINE, POLL, attempt).await?;
    ensure!(found == count, "`{query}` in {index} found {found} of {count} documents");
    Ok(())
}

/// The load's clients do not look into replies, and a query that finds nothing would be fast.
async fn check_answer(tercet: &Tercet, query: Operation, count: u64) -> anyhow::Result<()> {
    let (mut stream, mut command) = (socket(tercet.resp()).await?, Vec::new());
    query.encode(&mut command, 0, count, &mut rand::make_rng());
    stream.write_all(&command).await?;
    let reply = Decoder::default().read(&mut stream).await?;
    let is_full = matches!(&reply, Some(Reply::Array(items)) if items.len() as u64 == 1 + 2 * GROUP);
    ensure!(is_full, "the query `{}` got {reply:?}", query.name());
    Ok(())
}

/// With GIN indexes for tags and words, and a B-tree for numbers. Checks that each query finds its rows.
async fn create_table(postgres: &Postgres, count: u64) -> anyhow::Result<()> {
    let (mut keys, mut tags, mut numbers, mut bodies) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let mut rng = rand::make_rng();
    for id in 0..count {
        let document = Document::new(id, count, &mut rng);
        keys.push(document.key);
        tags.push(document.tag);
        numbers.push(document.number as i64);
        bodies.push(String::from_utf8(document.body)?);
    }
    let client = postgres.connect().await?;
    let create = "CREATE TABLE documents AS
        SELECT key, ARRAY[tag] AS tags, number, body, to_tsvector('english', body) AS words
        FROM unnest($1::text[], $2::text[], $3::bigint[], $4::text[]) AS given (key, tag, number, body)";
    client.execute(create, &[&keys, &tags, &numbers, &bodies]).await?;
    for statement in [
        "CREATE INDEX ON documents USING gin (tags)",
        "CREATE INDEX ON documents USING gin (words)",
        "CREATE INDEX ON documents (number)",
        "VACUUM (ANALYZE) documents",
        "CHECKPOINT",
        // Its best case: always through an index, and planned only once.
        "ALTER DATABASE postgres SET enable_seqscan = off",
        "ALTER DATABASE postgres SET plan_cache_mode = force_generic_plan",
    ] {
        client.batch_execute(statement).await?;
    }
    for sql in QUERIES.into_iter().filter_map(Operation::sql) {
        let rows = client.execute(&sql.replace(":g", "0"), &[]).await.with_context(|| sql.clone())?;
        ensure!(rows == GROUP, "{sql} found {rows} rows");
    }
    Ok(())
}
