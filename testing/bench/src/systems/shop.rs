//! An application's PostgreSQL, with its orders and an outbox. See docs/outbox.md.

use std::time::Duration;

use anyhow::{Context, ensure};
use tercet_harness::sql::connect;
use tokio_postgres::Client;

use super::Installation;
use super::postgres::Postgres;
use super::single::Single;
use super::usage::Pids;

/// The table `jobs` is the least that a queue in PostgreSQL needs.
const TABLES: &str = "
    CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, customer text);
    CREATE TABLE jobs (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, queue text, payload text)";
/// The first statement of each of the application's transactions.
pub(crate) const ORDER: &str = "INSERT INTO orders (customer) VALUES ('ada')";
pub(crate) const PAYLOAD_BYTES: usize = 100;
/// This many connections of pgbench share their commits, so that the processors limit them even on a slow disk.
const CLIENTS: usize = 32;

/// The statement with which a transaction of pgbench enqueues its job.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Enqueue {
    Nothing,
    Insert,
    Send,
}

impl Enqueue {
    fn statement(self) -> &'static str {
        match self {
            Self::Nothing => "",
            Self::Insert => "INSERT INTO jobs (queue, payload) VALUES (:queue, :payload);",
            Self::Send => "SELECT tercet_outbox.send('LPUSH', :queue, :payload);",
        }
    }
}

#[derive(Debug)]
pub(crate) struct Shop {
    /// The URL of the database, for the ordinary role that owns it.
    pub(crate) url: String,
    postgres: Postgres,
}

impl Shop {
    /// Starts a server with PostgreSQL's own defaults. Nothing runs its outbox before [`Self::serve`].
    pub(crate) async fn start(place: &Installation) -> anyhow::Result<Self> {
        let postgres = Postgres::ordinary(place).await?;
        let shop = Self { url: postgres.create_database().await?, postgres };
        let sql = shop.connect().await?;
        sql.batch_execute(&place.tercet.call(&["outbox-sql"]).await?).await.context("creating the outbox")?;
        sql.batch_execute(TABLES).await?;
        Ok(shop)
    }

    /// Starts `tercet serve` on this database and its outbox.
    pub(crate) async fn serve(&self, place: &Installation) -> anyhow::Result<Single> {
        Single::serve_at(place, &self.url, &["--outbox=yes"], None).await
    }

    pub(crate) async fn connect(&self) -> anyhow::Result<Client> {
        connect(&self.url.parse()?).await
    }

    pub(crate) fn pids(&self) -> Pids {
        Pids { databases: self.postgres.pid().into_iter().collect(), ..Pids::default() }
    }

    /// Has pgbench commit orders as fast as it can, each with a job for `queue`. Returns their number per second.
    pub(crate) async fn commit_orders(
        &self,
        enqueue: Enqueue,
        queue: &str,
        lasting: Duration,
    ) -> anyhow::Result<f64> {
        let script = tempfile::NamedTempFile::new()?;
        std::fs::write(&script, format!("BEGIN;\n{ORDER};\n{}\nCOMMIT;\n", enqueue.statement()))?;
        let args = [
            format!("--file={}", script.path().display()),
            format!("--define=queue={queue}"),
            format!("--define=payload={}", "x".repeat(PAYLOAD_BYTES)),
        ];
        self.postgres.rate_in(&self.url, &args, CLIENTS, lasting).await
    }

    /// Returns the number of committed orders.
    pub(crate) async fn orders(&self) -> anyhow::Result<u64> {
        let row = self.connect().await?.query_one("SELECT count(*) FROM orders", &[]).await?;
        Ok(row.get::<_, i64>(0).try_into()?)
    }

    /// Fails if a command of the outbox has failed, or if the server is not durable.
    pub(crate) async fn check(&self) -> anyhow::Result<()> {
        let failed =
            self.connect().await?.query("SELECT reply FROM tercet_outbox.failed LIMIT 1", &[]).await?;
        ensure!(failed.is_empty(), "a command of the outbox has failed: {}", failed[0].get::<_, &str>(0));
        self.postgres.check_durable().await
    }
}
