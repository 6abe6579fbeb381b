//! Queries and writes of a cluster with an index of [generated documents](crate::load::documents).

use std::net::SocketAddr;
use std::time::Duration;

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
pub(super) const BUILD_DEADLINE: Duration = Duration::from_mins(15);
const POLL: Duration = Duration::from_millis(10);

impl Bench<'_> {
    pub(super) async fn queries(
        &self,
        count: u64,
        to_mget: Target,
        to_postgres: Target,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let mut tercet = self.with_documents(count).await?;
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
        let mut tercet = self.with_documents(count).await?;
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

    async fn with_documents(&self, count: u64) -> anyhow::Result<Tercet> {
        let tercet = Tercet::start(self.place, WORKERS).await?;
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

/// Creates the index, and waits until it has all `count` documents.
async fn create_index(tercet: &Tercet, count: u64) -> anyhow::Result<()> {
    let mut client = tercet.client().await?;
    command(&format!("FT.CREATE {INDEX} {DEFINITION}")).exec_async(&mut client).await?;
    wait_for_count(tercet.resp(), "*", count).await
}

/// A command whose arguments have no spaces.
pub(super) fn command(line: &str) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    command.arg(Vec::from_iter(line.split_whitespace()));
    command
}

/// A search that returns only its count.
pub(super) fn counting(query: &str) -> redis::Cmd {
    let mut search = redis::cmd("FT.SEARCH");
    search.arg(&[INDEX, query, "LIMIT", "0", "0"]);
    search
}

/// Waits until [`INDEX`] answers a search, and fails unless that first answer has `count` documents. A search waits for
/// the build of its index, but gets an error if that takes long.
pub(in crate::rows) async fn wait_for_count(at: SocketAddr, query: &str, count: u64) -> anyhow::Result<()> {
    let search = counting(query);
    let attempt = async || anyhow::Ok(search.query_async(&mut load::connect(at).await?).await?);
    let (found,): (u64,) = until(BUILD_DEADLINE, POLL, attempt).await?;
    ensure!(found == count, "`{query}` found {found} of {count} documents");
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
