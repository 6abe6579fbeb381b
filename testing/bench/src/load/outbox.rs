//! Loads of jobs that are enqueued in SQL transactions, and reach their consumers through the outbox.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::bullmq::{NODE, follow};
use super::{DRAIN_DEADLINE, Seen, connect};
use crate::sample::{Sample, Span};
use crate::systems::command::command;
use crate::systems::shop::{Enqueue, ORDER, PAYLOAD_BYTES, Shop};

/// The producers and the consumers of a steady load.
const STEADY_CLIENTS: u64 = 8;
/// The most jobs that the consumer of a flood takes at once. It must not be what limits the rate.
const FLOOD_BATCH: usize = 1_000;
/// The script of the row `outbox-jobs`, among the tests of client libraries.
const JOBS_SCRIPT: &str = "outbox_load.mjs";

/// Jobs that a consumer has taken together, and the time when it got them.
type Delivery = (Instant, Vec<String>);

/// Clients that block on a list, and take its jobs. Dropping this ends them.
pub(crate) struct Consumers {
    deliveries: mpsc::UnboundedReceiver<anyhow::Result<Delivery>>,
    _tasks: JoinSet<()>,
}

impl Consumers {
    pub(crate) async fn start(at: SocketAddr, queue: &str, count: u64, batch: usize) -> anyhow::Result<Self> {
        let (deliver, deliveries) = mpsc::unbounded_channel();
        let mut pop = redis::cmd("BLMPOP");
        pop.arg(0).arg(1).arg(queue).arg("RIGHT").arg("COUNT").arg(batch);
        let mut tasks = JoinSet::new();
        for _ in 0..count {
            let (mut connection, pop, deliver) = (connect(at).await?, pop.clone(), deliver.clone());
            tasks.spawn(async move {
                loop {
                    let popped = pop.query_async::<(String, Vec<String>)>(&mut connection).await;
                    let has_failed = popped.is_err();
                    let delivery = popped.map(|(_, jobs)| (Instant::now(), jobs)).context("taking jobs");
                    if deliver.send(delivery).is_err() || has_failed {
                        break;
                    }
                }
            });
        }
        Ok(Self { deliveries, _tasks: tasks })
    }

    pub(crate) async fn next(&mut self) -> anyhow::Result<Delivery> {
        let delivery = timeout(DRAIN_DEADLINE, self.deliveries.recv()).await;
        delivery.context("a committed job has not arrived")?.context("the consumers have ended")?
    }
}

/// How the outbox has coped with pgbench at full speed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flood {
    pub(crate) committed_per_second: f64,
    /// The same jobs, divided by the time until the last one had arrived.
    pub(crate) delivered_per_second: f64,
    /// The time from the end of pgbench to the arrival of the last job.
    pub(crate) lag: Duration,
}

/// Has pgbench commit jobs for the list `queue` as fast as it can, and waits until a consumer has them all.
pub(crate) async fn flood(
    shop: &Shop,
    at: SocketAddr,
    queue: &str,
    lasting: Duration,
) -> anyhow::Result<Flood> {
    let mut consumer = Consumers::start(at, queue, 1, FLOOD_BATCH).await?;
    let earlier = shop.orders().await?;
    let committed_per_second = shop.commit_orders(Enqueue::Send, queue, lasting).await?;
    let ended = Instant::now();
    let committed = shop.orders().await? - earlier;
    let (mut delivered, mut last) = (0, ended);
    while delivered < committed {
        let (arrived, jobs) = consumer.next().await?;
        delivered += jobs.len() as u64;
        last = arrived;
    }
    ensure!(delivered == committed, "{committed} jobs were committed, but {delivered} have arrived");
    let lag = last.saturating_duration_since(ended);
    let seconds = committed as f64 / committed_per_second + lag.as_secs_f64();
    Ok(Flood { committed_per_second, delivered_per_second: committed as f64 / seconds, lag })
}

/// Commits jobs for the list `queue` at a steady rate. A job's latency runs from the sending of its COMMIT to its
/// arrival at a blocked consumer. The sample's rate is lower than `rate` if the producers fall behind their schedule.
pub(crate) async fn steady(
    shop: &Shop,
    at: SocketAddr,
    queue: &str,
    rate: f64,
    span: Span,
) -> anyhow::Result<Sample> {
    let mut consumers = Consumers::start(at, queue, STEADY_CLIENTS, 1).await?;
    let producers = try_join_all((0..STEADY_CLIENTS).map(|_| shop.connect())).await?;
    let count = |time: Duration| (time.as_secs_f64() * rate).ceil() as u64;
    let (first, total) = (count(span.warm_up), count(span.warm_up) + count(span.lasting));
    let commits = Mutex::new(HashMap::new());
    let commits = || commits.lock().unwrap_or_else(PoisonError::into_inner);
    let begun = Instant::now();
    let producing = (0..).zip(&producers).map(async |(offset, sql)| {
        let send = sql.prepare("SELECT tercet_outbox.send('LPUSH', $1, $2)").await?;
        for number in (offset..total).step_by(producers.len()) {
            sleep_until(begun + Duration::from_secs_f64(number as f64 / rate)).await;
            sql.batch_execute(&format!("BEGIN; {ORDER}")).await?;
            sql.execute(&send, &[&queue, &format!("{number:0PAYLOAD_BYTES$}")]).await?;
            commits().insert(number, Instant::now());
            sql.batch_execute("COMMIT").await?;
        }
        anyhow::Ok(())
    });
    let consuming = async {
        let mut seen = Seen::new();
        for _ in 0..total {
            let (arrived, jobs) = consumers.next().await?;
            let number: u64 = jobs.concat().parse()?;
            let committed =
                commits().remove(&number).context("a job has arrived twice, or before its commit")?;
            if number >= first {
                seen.took(arrived - committed);
            }
        }
        anyhow::Ok(seen)
    };
    let (_, seen) = tokio::try_join!(try_join_all(producing), consuming)?;
    Ok(seen.sample(total - first, begun.elapsed().saturating_sub(span.warm_up)))
}

/// Runs whole jobs of the queue that [`JOBS_SCRIPT`] knows by this name. `tercet` is the address of the Tercet that
/// runs the outbox, if the queue needs one.
pub(crate) async fn jobs(
    shop: &Shop,
    tercet: Option<SocketAddr>,
    queue: &str,
    span: Span,
) -> anyhow::Result<Sample> {
    let mut node = command(NODE);
    node.args([JOBS_SCRIPT, queue, &span.warm_up.as_secs().to_string()]).env("DATABASE_URL", &shop.url);
    node.envs(tercet.map(|at| ("REDIS_URL", format!("redis://{at}"))));
    Ok(follow(node, span.warm_up, span.lasting).await?.whole)
}
