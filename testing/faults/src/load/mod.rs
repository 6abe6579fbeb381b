//! The clients that run during faults. They record each command's call time, return time and
//! outcome.
//!
//! A normal reply means that the command took effect. NOREPLICAS, BUSY, OOM and LOADING (and CLUSTERDOWN
//! for an unserved slot or a command that may only read) mean that it did not and never will. After UNCERTAIN or a lost
//! connection it may have taken effect, or may do so later.

mod bank;
mod client;
mod collections;
mod keys;
mod line;
mod padding;
mod tally;
mod wire;

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tercet_history_checker::{Answer, Command, Counter, Operation};
use tokio::sync::{RwLock, RwLockWriteGuard};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::bank::Bank;
use self::client::{Client, Frontend, HitUntil, Memory, Shard, Shared, outcome};
use self::keys::{COUNTERS, Keys};
pub(crate) use self::keys::{Event, clients_min};
use self::line::Line;
pub(crate) use self::tally::Tally;
use self::wire::Ended;
use crate::seed::Seed;

/// The time within which every key must be readable after all faults have ended.
const READ_DEADLINE: Duration = Duration::from_secs(30);
const READERS: usize = 16;
const BACKOFF: Duration = Duration::from_millis(50);

/// Clients that work until [`Load::finish`].
pub(crate) struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<Memory>,
    tellers: JoinSet<()>,
}

/// The frontend and the shards whose clients may notice a fault.
pub(crate) struct Hit {
    pub(crate) frontend: Option<SocketAddr>,
    pub(crate) shards: Range<usize>,
}

/// A guard that keeps the clients waiting until it is dropped.
pub(crate) struct Pause<'a> {
    _turn: RwLockWriteGuard<'a, ()>,
}

/// The clients' operations and their replies.
pub(crate) struct Record {
    pub(crate) tally: Tally,
    pub(crate) counters: Vec<CounterRecord>,
    pub(crate) keys: Vec<KeyRecord>,
}

pub(crate) struct CounterRecord {
    pub(crate) name: String,
    pub(crate) counter: Counter,
    /// The counter's final value, or why that cannot be read.
    pub(crate) value: Result<i64, String>,
}

pub(crate) struct KeyRecord {
    pub(crate) name: String,
    /// The key's history, without the final read.
    pub(crate) history: Vec<Event>,
    /// The final read of the key, or why it failed.
    pub(crate) last: Result<Event, String>,
}

impl Load {
    /// Starts `clients` clients, which together send at most `rate` commands per second.
    pub(crate) fn start(
        resp: Vec<SocketAddr>,
        shards: usize,
        clients: usize,
        rate: u32,
        seed: &Seed,
    ) -> Self {
        padding::prepare();
        let shared = Arc::new(Shared {
            frontends: resp.into_iter().map(|resp| Frontend { resp, hit: HitUntil::default() }).collect(),
            shards: (0..shards)
                .map(|nth| Shard { bank: Bank::new(nth, shards), hit: HitUntil::default() })
                .collect(),
            connects: Default::default(),
            keys: Keys::new(shards, clients),
            begun: Instant::now(),
            gate: RwLock::new(()),
            stop: AtomicBool::new(false),
            acked: AtomicU64::new(0),
            served: (0..clients).map(|_| AtomicU64::new(0)).collect(),
            unexcused: Default::default(),
        });
        let interval = Duration::from_secs(1) * u32::try_from(clients).unwrap_or(u32::MAX) / rate.max(1);
        let mut tasks = JoinSet::new();
        for id in 0..clients {
            let rng = seed.rng(&format!("client {id}"));
            tasks.spawn(Client { id, shared: shared.clone(), rng, interval }.run());
        }
        let pause = interval / 2 * shards as u32;
        let teller = |id| bank::run_teller(shared.clone(), id, seed.rng(&format!("teller {id}")), pause);
        let tellers = (0..bank::TELLERS * shards).map(teller).collect();
        Self { shared, clients: tasks, tellers }
    }

    /// Commands acknowledged so far.
    pub(crate) fn acked(&self) -> u64 {
        self.shared.acked.load(Ordering::Relaxed)
    }

    /// Waits until every client has had another command answered, so that it knows where its shard is.
    pub(crate) async fn wait_until_served(&self) -> anyhow::Result<()> {
        let (begun, now) = (Instant::now(), self.shared.time());
        while self.shared.served.iter().any(|at| at.load(Ordering::Relaxed) < now) {
            ensure!(begun.elapsed() < READ_DEADLINE, "the cluster is whole, but a client is not served");
            tokio::time::sleep(BACKOFF).await;
        }
        Ok(())
    }

    /// Marks the frontend and shards of `hit` as hit. Until [`Self::end_hit`], the stalls and errors of their clients
    /// are put down to the fault.
    pub(crate) fn begin_hit(&self, hit: Hit) {
        self.shared.frontends.iter().filter(|it| Some(it.resp) == hit.frontend).for_each(|it| it.hit.begin());
        self.shared.shards[hit.shards].iter().for_each(|it| it.hit.begin());
    }

    pub(crate) fn end_hit(&self) {
        self.shared.frontends.iter().for_each(|it| it.hit.end(self.shared.time()));
        self.shared.shards.iter().for_each(|it| it.hit.end(self.shared.time()));
    }

    /// Lets every client finish its command, and none begin another.
    pub(crate) async fn pause(&self) -> Pause<'_> {
        Pause { _turn: self.shared.gate.write().await }
    }

    /// Stops the clients. Use [`Finished::read`] to read the final values.
    pub(crate) async fn finish(mut self) -> anyhow::Result<Finished> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.tellers.join_all().await;
        let mut tally = Tally::default();
        let mut counters = vec![Counter::default(); COUNTERS * self.shared.shards.len()];
        while let Some(ended) = self.clients.join_next().await {
            let memory = ended.context("a client failed")?;
            tally.merge(memory.tally);
            for (sum, counter) in counters.iter_mut().zip(memory.counters) {
                sum.merge(counter);
            }
        }
        Ok(Finished { shared: self.shared, tally, counters })
    }
}

/// Clients that have ended.
pub(crate) struct Finished {
    shared: Arc<Shared>,
    tally: Tally,
    counters: Vec<Counter>,
}

impl Finished {
    /// Checks what the transactions have left. With `may_lose`, only the audits count, since the counts can go back.
    pub(crate) async fn books(&self, may_lose: bool) -> anyhow::Result<bank::Books> {
        bank::close(&self.shared, may_lose).await
    }

    /// Describes the failures of commands that no [`Hit`] explains, if there were any.
    pub(crate) fn unexcused(&self) -> Option<String> {
        let (count, first) = self.shared.unexcused.lock().clone()?;
        Some(format!("{count} commands failed that no fault had hit; the first: {first}"))
    }

    /// Reads every key once more.
    pub(crate) async fn read(self) -> anyhow::Result<Record> {
        let mut counters = Vec::new();
        for (n, counter) in self.counters.into_iter().enumerate() {
            let name = self.shared.keys.counter(n).to_owned();
            let value = read(&self.shared, &mut Line::new(&self.shared, false), &name)
                .await
                .and_then(|event| as_count(&event));
            counters.push(CounterRecord { name, counter, value });
        }
        let all = self.shared.keys.all();
        let mut readers = JoinSet::new();
        for some in all.chunks(all.len().div_ceil(READERS).max(1)) {
            let (some, shared) = (some.to_vec(), self.shared.clone());
            readers.spawn(async move {
                let mut records = Vec::with_capacity(some.len());
                let mut line = Line::new(&shared, false);
                for key in some {
                    let history = key.history();
                    // One that nobody ever touched is read too: it must be absent.
                    let last = read(&shared, &mut line, &key.name).await;
                    records.push(KeyRecord { name: key.name.clone(), history, last });
                }
                records
            });
        }
        let mut keys = Vec::with_capacity(all.len());
        while let Some(records) = readers.join_next().await {
            keys.extend(records.context("a reader failed")?);
        }
        keys.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Record { tally: self.tally, counters, keys })
    }
}

/// Reads a key, with retries.
async fn read(shared: &Shared, line: &mut Line<'_>, key: &str) -> Result<Event, String> {
    let begun = Instant::now();
    loop {
        line.open().await;
        let called = shared.time();
        let ended = line.ask(key, &Command::Get).await;
        if matches!(ended, Ended::Answered(_)) {
            return Ok(Operation { command: Command::Get, called, outcome: outcome(ended, shared.time()) });
        }
        if begun.elapsed() > READ_DEADLINE {
            return Err(format!("cannot be read: {ended:?}"));
        }
        tokio::time::sleep(BACKOFF).await;
    }
}

fn as_count(event: &Event) -> Result<i64, String> {
    let count = || match event.answer() {
        Some(Answer::Value(None)) => Ok(0),
        Some(Answer::Value(Some(value))) => Ok(std::str::from_utf8(value)?.parse()?),
        other => bail!("{other:?}"),
    };
    count().map_err(|error: anyhow::Error| format!("is no number: {error}"))
}
