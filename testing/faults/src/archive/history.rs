//! Clients that apply each write exactly once, and record when they sent it and got its answer.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use redis::aio::MultiplexedConnection;
use tercet_harness::client;
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::TIMEOUT;
use super::lanes::{Lane, lanes, tagged};
use crate::seed::Seed;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns the current Unix time in milliseconds.
pub(super) fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

pub(super) async fn connect(at: SocketAddr) -> redis::RedisResult<MultiplexedConnection> {
    client::library(at, Some(TIMEOUT)).await
}

/// Parses a pipeline from text in which commands are separated by `; `, and arguments by a space.
pub(super) fn pipeline(text: &str) -> redis::Pipeline {
    let mut pipeline = redis::pipe();
    for command in text.split("; ") {
        pipeline.add_command(redis::Cmd::new()).arg(Vec::from_iter(command.split(' ')));
    }
    pipeline
}

/// One atomic change, in the notation of [`pipeline`].
pub(super) struct Write {
    pub(super) text: String,
    is_transaction: bool,
}

impl Write {
    /// A single command that has the same effect if it runs twice.
    pub(super) fn repeatable(database: u8, command: &str) -> Self {
        Self { text: format!("SELECT {database}; {command}"), is_transaction: false }
    }

    /// Creates a write that runs `commands` as one transaction, starting in database 0.
    pub(super) fn transaction(commands: &str) -> Self {
        Self { text: commands.to_owned(), is_transaction: true }
    }

    fn leaves_database_0(&self) -> bool {
        let words = || self.text.split([' ', ';']);
        words().zip(words().skip(1)).any(|(word, next)| matches!(word, "SELECT" | "DB") && next != "0")
    }
}

/// A write that took effect between two times.
pub(super) struct TimedWrite {
    /// The name of the lane that sent the write. It is empty for FLUSHALL, which concerns all lanes.
    pub(super) lane: &'static str,
    pub(super) text: String,
    pub(super) sent: u64,
    pub(super) answered: u64,
    /// The last error, if it took several attempts.
    pub(super) error: Option<String>,
}

struct Client {
    lane: &'static str,
    shared: Arc<Shared>,
    /// An index into [`Shared::frontends`].
    frontend: usize,
    connection: Option<MultiplexedConnection>,
}

impl Client {
    async fn apply(&mut self, write: Write) -> anyhow::Result<TimedWrite> {
        let (lane, sent, begun) = (self.lane, now(), Instant::now());
        let text = match write.is_transaction {
            true => format!("SELECT 0; MULTI; {}; SELECT 0; SET {lane}:last {sent}; EXEC", write.text),
            false => write.text,
        };
        let text = self.for_cluster(text);
        let mut error = None;
        while let Err(failure) =
            self.attempt(&text, (write.is_transaction && error.is_some()).then_some(sent)).await
        {
            ensure!(begun.elapsed() < TIMEOUT, "{text:.100}: {failure}");
            // MOVED means that nothing was applied, so a write that runs twice after it shows.
            if client::moved(&failure).is_none() {
                error = Some(failure.to_string());
            }
            self.frontend ^= 1;
            sleep(RETRY_PAUSE).await;
        }
        Ok(TimedWrite { lane, text, sent, answered: now(), error })
    }

    fn for_cluster(&self, text: String) -> String {
        if self.shared.is_sharded { tagged(self.lane, &text) } else { text }
    }

    /// Tries once to send a write. If the key `LANE:last` holds `mark`, an earlier attempt was applied, and the write
    /// is not sent again.
    async fn attempt(&mut self, text: &str, mark: Option<u64>) -> redis::RedisResult<()> {
        let address = self.shared.frontends[self.frontend];
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => connect(address).await?,
        };
        let last = pipeline(&self.for_cluster(format!("GET {}:last", self.lane)));
        if mark.is_none() || last.query_async::<(Option<u64>,)>(&mut connection).await? != (mark,) {
            pipeline(text).exec_async(&mut connection).await?;
        }
        self.connection = Some(connection);
        Ok(())
    }
}

struct Shared {
    is_sharded: bool,
    frontends: [SocketAddr; 2],
    /// The number of FLUSHALLs so far, or `None` to end the clients. Each holds a read lock during a write, so that the
    /// order of a write and a FLUSHALL is known.
    flushes: RwLock<Option<u32>>,
    steps: Mutex<Vec<TimedWrite>>,
}

/// One client for each lane. Half of them start at the standby.
pub(super) struct Clients {
    shared: Arc<Shared>,
    tasks: JoinSet<anyhow::Result<()>>,
}

impl Clients {
    pub(super) fn start(frontends: [SocketAddr; 2], is_sharded: bool, seed: &Seed) -> Self {
        let shared = Arc::new(Shared {
            is_sharded,
            frontends,
            flushes: RwLock::new(Some(0)),
            steps: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        for (nth, lane) in lanes(is_sharded).enumerate() {
            let client =
                Client { lane: lane.name, shared: shared.clone(), frontend: nth % 2, connection: None };
            tasks.spawn(run(client, lane, seed.rng(lane.name)));
        }
        Self { shared, tasks }
    }

    pub(super) async fn flush_all(&self) -> anyhow::Result<()> {
        const APART: Duration = Duration::from_millis(2);
        let mut flushes = self.shared.flushes.write().await;
        sleep(APART).await;
        let flush = async |frontend| {
            let mut client = Client { lane: "", shared: self.shared.clone(), frontend, connection: None };
            client.apply(Write::repeatable(0, "FLUSHALL")).await
        };
        let mut step = flush(0).await?;
        if self.shared.is_sharded {
            step.answered = flush(1).await?.answered;
        }
        self.shared.steps.lock().push(step);
        *flushes = flushes.map(|count| count + 1);
        sleep(APART).await;
        Ok(())
    }

    /// Waits until every lane has completed a write that it sent from here on.
    pub(super) async fn progress(&mut self) -> anyhow::Result<()> {
        let since = now();
        for lane in lanes(self.shared.is_sharded) {
            while !self.shared.steps.lock().iter().any(|step| step.sent > since && step.lane == lane.name) {
                if let Some(ended) = self.tasks.try_join_next() {
                    ended??;
                }
                sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    }

    /// An error of a write that was sent since that time.
    pub(super) fn error_since(&self, since: u64) -> Option<String> {
        self.shared.steps.lock().iter().filter(|step| step.sent > since).find_map(|step| step.error.clone())
    }

    /// Returns the steps in the order of their answers.
    pub(super) async fn finish(self) -> anyhow::Result<Vec<TimedWrite>> {
        *self.shared.flushes.write().await = None;
        self.tasks.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
        Ok(std::mem::take(&mut self.shared.steps.lock()))
    }
}

async fn run(mut client: Client, lane: &Lane, mut rng: StdRng) -> anyhow::Result<()> {
    let shared = client.shared.clone();
    let (mut seen, mut number) = (0, 0);
    loop {
        sleep(lane.pause).await;
        let guard = shared.flushes.read().await;
        let Some(flushes) = *guard else { return Ok(()) };
        if flushes != seen {
            (seen, number) = (flushes, 0);
        }
        let write = (lane.draw)(&mut rng, number);
        if shared.is_sharded && write.leaves_database_0() {
            continue;
        }
        let step = client.apply(write).await.context(lane.name)?;
        shared.steps.lock().push(step);
        number += 1;
    }
}
