//! An application that saves orders, and enqueues a job for each in the same SQL transaction. In the end, the queue must
//! hold exactly the orders that its database holds.
//!
//! Its sessions pause inside their transactions, which so commit in another order than they began.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use rand::RngExt;
use rand::rngs::StdRng;
use tercet_harness::binary::Binary;
use tercet_harness::client::{library, moved};
use tercet_harness::sql;
use tercet_harness::wait::until;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, Config};

use crate::seed::Seed;
use crate::violation::{Class, Violation};

const SESSIONS: usize = 4;
const QUEUE: &str = "outbox:jobs";
/// The time after which a session gives a transaction up, and connects again.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(100);

/// The orders whose commits were acknowledged, each with the time of that. An order's number is the time before it was sent.
type Acknowledged = BTreeMap<i64, i64>;

pub(crate) struct Application {
    database: Config,
    /// Dropping it tells the sessions to stop.
    running: watch::Sender<()>,
    sessions: JoinSet<Acknowledged>,
}

impl Application {
    /// Makes the outbox and the table of orders in this database, and starts the sessions.
    pub(crate) async fn start(binary: &Binary, database: &str, seed: &Seed) -> anyhow::Result<Self> {
        let (database, script) = (database.parse::<Config>()?, binary.call(&["outbox-sql"]).await?);
        sql::connect(&database)
            .await?
            .batch_execute(&format!("{script} CREATE TABLE orders (n bigint)"))
            .await?;
        let (running, clock) = (watch::Sender::new(()), Arc::new(AtomicI64::new(0)));
        let sessions = (0..SESSIONS).map(|nth| {
            work(database.clone(), clock.clone(), seed.rng(&format!("outbox {nth}")), running.subscribe())
        });
        Ok(Self { sessions: sessions.collect(), database, running })
    }

    /// Stops the sessions, waits until the outbox is empty, and compares the queue with the orders.
    pub(crate) async fn finish(self, resp: SocketAddr) -> anyhow::Result<Option<Violation>> {
        drop(self.running);
        let acknowledged = Acknowledged::from_iter(self.sessions.join_all().await.into_iter().flatten());
        let orders = until(DEADLINE, POLL, async || settled_orders(&self.database).await).await?;
        let jobs = until(DEADLINE, POLL, async || read_queue(resp).await).await?;
        ensure!(!orders.is_empty(), "no SQL transaction has committed");
        Ok(judge(&orders, &jobs, &acknowledged))
    }
}

async fn work(
    database: Config,
    clock: Arc<AtomicI64>,
    mut rng: StdRng,
    running: watch::Receiver<()>,
) -> Acknowledged {
    let (mut acknowledged, mut session) = (Acknowledged::new(), None::<Client>);
    let now = || clock.fetch_add(1, Ordering::SeqCst);
    while running.has_changed().is_ok() {
        let [rest, before, after] = [(); 3].map(|()| Duration::from_millis(rng.random_range(0..40)));
        let (commits, connected) = (rng.random_bool(0.85), session.take());
        sleep(rest).await;
        let transaction = async {
            let client = match connected {
                Some(client) => client,
                None => sql::connect(&database).await?,
            };
            client.batch_execute("BEGIN; SELECT pg_current_xact_id()").await?;
            sleep(before).await;
            let n = now();
            let save = format!(
                "INSERT INTO orders VALUES ({n}); SELECT tercet_outbox.send('RPUSH', '{QUEUE}', '{n}')"
            );
            client.batch_execute(&save).await?;
            sleep(after).await;
            client.batch_execute(if commits { "COMMIT" } else { "ROLLBACK" }).await?;
            anyhow::Ok((client, n))
        };
        if let Ok(Ok((client, n))) = timeout(TRANSACTION_TIMEOUT, transaction).await {
            acknowledged.extend(commits.then(|| (n, now())));
            session = Some(client);
        }
    }
    acknowledged
}

/// Returns the orders, provided that none of their commands waits or has failed.
async fn settled_orders(database: &Config) -> anyhow::Result<BTreeSet<i64>> {
    const STATE: &str = "SELECT ARRAY(SELECT n FROM orders), (SELECT count(*) FROM tercet_outbox.pending), \
        (SELECT min(reply) FROM tercet_outbox.failed)";
    let row = sql::connect(database).await?.query_one(STATE, &[]).await?;
    let (waiting, failure): (i64, Option<String>) = (row.get(1), row.get(2));
    ensure!(waiting == 0, "{waiting} commands stay in the outbox");
    ensure!(failure.is_none(), "a command of the outbox has failed: {failure:?}");
    Ok(row.get::<_, Vec<i64>>(0).into_iter().collect())
}

async fn read_queue(resp: SocketAddr) -> anyhow::Result<Vec<i64>> {
    let range = redis::cmd("LRANGE").arg((QUEUE, 0, -1)).take();
    let error = match range.query_async(&mut library(resp, Some(DEADLINE)).await?).await {
        Ok(jobs) => return Ok(jobs),
        Err(error) => error,
    };
    let owner = moved(&error).with_context(|| error.to_string())?.to;
    Ok(range.query_async(&mut library(owner, Some(DEADLINE)).await?).await?)
}

fn judge(orders: &BTreeSet<i64>, jobs: &[i64], acknowledged: &Acknowledged) -> Option<Violation> {
    let (mut without_job, mut latest) = (orders.clone(), i64::MIN);
    for job in jobs {
        if !without_job.remove(job) {
            return Some(Violation::new(Class::Wrong, format!("the job {job} ran twice, or has no order")));
        }
        if acknowledged.get(job).is_some_and(|committed_at| *committed_at < latest) {
            let text = format!("the job {job} is behind {latest}, which was sent after its commit");
            return Some(Violation::new(Class::Wrong, text));
        }
        latest = latest.max(*job);
    }
    without_job.first().map(|order| Violation::new(Class::Lost, format!("the order {order} has no job")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_that_is_lost_doubled_invented_or_overtaken_is_noticed() {
        let (orders, acknowledged) =
            (BTreeSet::from([1, 2, 5]), Acknowledged::from([(1, 4), (2, 3), (5, 6)]));
        let class = |jobs: &[i64]| judge(&orders, jobs, &acknowledged).map(|violation| violation.class);
        assert_eq!([class(&[1, 2, 5]), class(&[2, 1, 5]), class(&[1, 5])], [None, None, Some(Class::Lost)]);
        assert_eq!([class(&[1, 2, 2, 5]), class(&[1, 2, 5, 7]), class(&[2, 5, 1])], [Some(Class::Wrong); 3]);
    }
}
