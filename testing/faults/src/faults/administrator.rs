//! What administrators and other sessions do to a PostgreSQL that keeps running.

use anyhow::Context;
use async_trait::async_trait;
use rand::rngs::StdRng;

use super::{Fault, any_worker};
use crate::cluster::Cluster;

const RELOAD: &str = "SELECT pg_reload_conf()";
const FAIL_WRITES: &str = "CREATE FUNCTION public.fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END'; \
     CREATE TRIGGER fail BEFORE INSERT ON tercet.journal EXECUTE FUNCTION public.fail()";

type Statements = &'static [&'static str];

/// Statements of one session, which stays open until the fault is undone.
struct Session {
    worker: String,
    condition: &'static str,
    does: Statements,
    undoes: Statements,
    client: Option<tokio_postgres::Client>,
}

fn session(worker: String, condition: &'static str, does: Statements, undoes: Statements) -> Box<dyn Fault> {
    Box::new(Session { worker, condition, does, undoes, client: None })
}

pub(super) fn lock_table(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    session(any_worker(rng, workers), "TableLocked", &["BEGIN; LOCK tercet.entry"], &[])
}

pub(super) fn fsync_off(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    let undoes = &["ALTER SYSTEM RESET fsync", RELOAD];
    session(any_worker(rng, workers), "DurabilityOff", &["ALTER SYSTEM SET fsync = off", RELOAD], undoes)
}

pub(super) fn fail_writes(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    session(
        any_worker(rng, workers),
        "DatabaseFailing",
        &[FAIL_WRITES],
        &["DROP FUNCTION public.fail CASCADE"],
    )
}

pub(super) fn open_snapshot(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    session(
        any_worker(rng, workers),
        "VacuumBlocked",
        &["BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"],
        &[],
    )
}

pub(super) fn truncate(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    // An empty table would lose nothing.
    const AWAIT_ROWS: &str = "DO 'BEGIN WHILE (SELECT count(*) FROM tercet.entry WHERE kind > 0 AND database = 0) < 5 \
         LOOP PERFORM pg_sleep(0.1); END LOOP; END'";
    session(any_worker(rng, workers), "DamageFound", &[AWAIT_ROWS, "TRUNCATE tercet.entry"], &[])
}

#[async_trait(?Send)]
impl Fault for Session {
    fn says(&self) -> String {
        format!("on {}: {}", self.worker, self.does.join("; "))
    }

    fn condition(&self) -> Option<(&'static str, String)> {
        Some((self.condition, self.worker.clone()))
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        run(self.client.insert(cluster.database(&self.worker)?.connect().await?), self.does).await
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        self.client = None;
        run(&cluster.database(&self.worker)?.connect().await?, self.undoes).await
    }
}

async fn run(client: &tokio_postgres::Client, statements: Statements) -> anyhow::Result<()> {
    for statement in statements {
        client.batch_execute(statement).await.context(*statement)?;
    }
    Ok(())
}
