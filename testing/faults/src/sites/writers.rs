//! The bulk load, and the applications that write from then on. They run on threads and spend little time on a command,
//! so that a test build of this program can load an optimized cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tercet_harness::peer::Peer;
use tercet_harness::resp::{Reply, append};
use tercet_harness::wait;

use super::{POLL, TIMEOUT};

/// The key in which a writer stores [`Writers::now`] again and again, in milliseconds.
pub(super) const CLOCK_KEY: &str = "clock";
const CLOCK_INTERVAL: Duration = Duration::from_millis(20);
const LOADERS: u64 = 4;
const PIPELINE: u64 = 200;
const WRITERS: usize = 16;
/// Each writer creates and deletes keys under so many names, and its hash has as many fields.
const OWN_KEYS: u64 = 100;
const RETRY_PAUSE: Duration = Duration::from_millis(20);

fn loaded_key(number: u64) -> String {
    format!("key:{number}")
}

/// A value of 100 bytes.
fn value(number: u64) -> String {
    format!("{:020}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).repeat(5)
}

/// Writes so many new keys, from a few clients in pipelines.
pub(super) async fn load(at: SocketAddr, keys: u64) -> anyhow::Result<()> {
    let load_share = move |loader: u64| {
        let mut peer = Peer::with_timeout(at, TIMEOUT)?;
        for first in (loader * PIPELINE..keys).step_by((LOADERS * PIPELINE) as usize) {
            let (numbers, mut bytes) = (first..keys.min(first + PIPELINE), Vec::new());
            numbers
                .clone()
                .for_each(|number| append(&mut bytes, &["SET", &loaded_key(number), &value(number)]));
            peer.send_bytes(&bytes)?;
            for _ in numbers {
                let reply = peer.reply()?;
                ensure!(matches!(reply, Reply::Simple(_)), "SET got {reply}");
            }
        }
        anyhow::Ok(())
    };
    let loaders = (0..LOADERS).map(|loader| tokio::task::spawn_blocking(move || load_share(loader)));
    try_join_all(loaders).await?.into_iter().collect()
}

/// Clients that send one write at a time to whichever frontend takes it. They end when this is dropped.
pub(super) struct Writers(Arc<Shared>);

struct Shared {
    /// The frontends of both sites.
    addresses: Vec<SocketAddr>,
    began: Instant,
    /// The time from one write of a writer to its next, while they are paced.
    interval: Duration,
    is_paced: AtomicBool,
    is_stopped: AtomicBool,
    acknowledged: AtomicU64,
    /// The last acknowledged value of each writer's counter.
    counts: Mutex<[i64; WRITERS]>,
    /// The first reply which shows that a write was lost or applied twice.
    wrong_reply: Mutex<Option<String>>,
}

impl Writers {
    /// The writers overwrite the keys of the [`load`], among others, at `rate` writes a second in all.
    pub(super) fn start(addresses: Vec<SocketAddr>, keys: u64, rate: u32) -> Self {
        let shared = Arc::new(Shared {
            addresses,
            began: Instant::now(),
            interval: Duration::from_secs(WRITERS as u64) / rate,
            is_paced: AtomicBool::new(true),
            is_stopped: AtomicBool::new(false),
            acknowledged: AtomicU64::new(0),
            counts: Mutex::default(),
            wrong_reply: Mutex::default(),
        });
        let client = || Client { shared: shared.clone(), frontend: 0, peer: None };
        for writer in 0..WRITERS {
            let client = client();
            thread::spawn(move || client.write(writer, keys));
        }
        let client = client();
        thread::spawn(move || client.store_times());
        Self(shared)
    }

    /// The time since the writers were started.
    pub(super) fn now(&self) -> Duration {
        self.0.began.elapsed()
    }

    /// Lets the writers go as fast as they can for a while, and returns their acknowledged writes per second.
    pub(super) async fn highest_rate(&self, time: Duration) -> f64 {
        let (before, began) = (self.0.acknowledged.load(Ordering::Relaxed), Instant::now());
        self.0.is_paced.store(false, Ordering::Relaxed);
        tokio::time::sleep(time).await;
        self.0.is_paced.store(true, Ordering::Relaxed);
        (self.0.acknowledged.load(Ordering::Relaxed) - before) as f64 / began.elapsed().as_secs_f64()
    }

    /// Waits until every writer has raised its counter again, and fails if one has ever found it wrong.
    pub(super) async fn await_counts(&self) -> anyhow::Result<()> {
        let before = *self.0.counts.lock();
        let find_wrong_reply = async || {
            let wrong_reply = self.0.wrong_reply.lock().take();
            let is_stuck = before.iter().zip(*self.0.counts.lock()).any(|(before, now)| *before == now);
            ensure!(wrong_reply.is_some() || !is_stuck, "a writer finds no site that takes its writes");
            Ok(wrong_reply)
        };
        wait::until(TIMEOUT, POLL, find_wrong_reply).await?.map_or(Ok(()), |text| Err(anyhow!(text)))
    }

    /// Checks the counters, and waits for the writers to end. Returns how many writes were acknowledged.
    pub(super) async fn stop(&self) -> anyhow::Result<u64> {
        self.await_counts().await?;
        self.0.is_stopped.store(true, Ordering::Relaxed);
        let have_ended = async || {
            ensure!(Arc::strong_count(&self.0) == 1, "a writer gets no reply");
            Ok(())
        };
        wait::until(TIMEOUT, POLL, have_ended).await?;
        Ok(self.0.acknowledged.load(Ordering::Relaxed))
    }
}

impl Drop for Writers {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

/// Why a write was not acknowledged.
#[derive(Clone, Copy)]
enum Failure {
    NotApplied,
    Uncertain,
}

struct Client {
    shared: Arc<Shared>,
    /// The index of the address that it uses.
    frontend: usize,
    peer: Option<Peer>,
}

impl Client {
    /// Sends a command once. After a failure, the next command goes to another frontend.
    fn call(&mut self, command: &[&str]) -> Result<Reply, Failure> {
        let address = self.shared.addresses[self.frontend];
        let failure = match self.peer.take().map_or_else(|| Peer::tcp(address), Ok) {
            Err(_) => Failure::NotApplied,
            Ok(mut peer) => match peer.call(command) {
                Ok(Reply::Error(text)) if !text.starts_with("UNCERTAIN") => Failure::NotApplied,
                Ok(Reply::Error(_)) | Err(_) => Failure::Uncertain,
                Ok(reply) => {
                    self.peer = Some(peer);
                    return Ok(reply);
                }
            },
        };
        self.frontend = (self.frontend + 1) % self.shared.addresses.len();
        thread::sleep(RETRY_PAUSE);
        Err(failure)
    }

    fn store_times(mut self) {
        while !self.shared.is_stopped.load(Ordering::Relaxed) {
            let now = self.shared.began.elapsed().as_millis().to_string();
            if self.call(&["SET", CLOCK_KEY, &now]).is_ok() {
                thread::sleep(CLOCK_INTERVAL);
            }
        }
    }

    fn write(mut self, writer: usize, keys: u64) {
        let (name, mut counter) = (|kind: &str| format!("{kind}:{writer}"), Counter::default());
        while !self.shared.is_stopped.load(Ordering::Relaxed) {
            let (began, number) = (Instant::now(), rand::random::<u64>());
            let (own_key, value) = (format!("own:{writer}:{}", number % OWN_KEYS), value(number));
            let written = match rand::random_range(0..10) {
                0 | 1 => self.count(writer, &name("count"), &mut counter),
                2 => self.call(&["SET", &own_key, &value]),
                3 => self.call(&["DEL", &own_key]),
                4 => self.call(&["HSET", &name("hash"), &own_key, &value]),
                5 => self.call(&["RPUSH", &name("list"), &number.to_string()]),
                _ => self.call(&["SET", &loaded_key(number % keys), &value]),
            };
            self.shared.acknowledged.fetch_add(written.is_ok().into(), Ordering::Relaxed);
            if self.shared.is_paced.load(Ordering::Relaxed) {
                thread::sleep(self.shared.interval.saturating_sub(began.elapsed()));
            }
        }
    }

    fn count(&mut self, writer: usize, key: &str, counter: &mut Counter) -> Result<Reply, Failure> {
        let counted = self.call(&["INCR", key]);
        if let Err(text) = counter.note(&counted) {
            self.shared.wrong_reply.lock().get_or_insert(format!("INCR {key} {text}"));
        }
        self.shared.counts.lock()[writer] = counter.acknowledged;
        counted
    }
}

/// A writer's knowledge of a counter that nobody else raises.
#[derive(Default)]
struct Counter {
    acknowledged: i64,
    /// How many uncertain increments have not been seen. Each may still take effect.
    unseen: i64,
}

impl Counter {
    /// Takes the result of an INCR. Fails if an increment was lost, or applied twice.
    fn note(&mut self, result: &Result<Reply, Failure>) -> Result<(), String> {
        let possible = self.acknowledged + 1..=self.acknowledged + 1 + self.unseen;
        match result {
            Err(Failure::NotApplied) => {}
            Err(Failure::Uncertain) => self.unseen += 1,
            Ok(Reply::Integer(count)) if possible.contains(count) => {
                *self = Self { acknowledged: *count, unseen: possible.end() - count };
            }
            Ok(reply) => return Err(format!("got {reply}, and not one of {possible:?}")),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_may_skip_only_uncertain_increments_and_never_goes_back() {
        let is_accepted = |failure, count| {
            let mut counter = Counter::default();
            [Ok(Reply::Integer(1)), Err(failure), Ok(Reply::Integer(count))]
                .iter()
                .all(|it| counter.note(it).is_ok())
        };
        assert_eq!(
            [1, 2, 3, 4].map(|count| is_accepted(Failure::Uncertain, count)),
            [false, true, true, false]
        );
        assert_eq!([1, 2, 3].map(|count| is_accepted(Failure::NotApplied, count)), [false, true, false]);
    }
}
