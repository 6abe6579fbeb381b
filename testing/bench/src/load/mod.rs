//! Load for whatever speaks RESP: the closed loop of [`Load`], and the open loop of [`open`].
//!
//! All connections of a closed loop share one thread: on few cores, one busy thread costs less than
//! several that wake each other. Each connection keeps a fixed number of commands in flight, so a
//! slow server gets less load. Only the open loop shows how it copes with clients that do not wait.

pub(crate) mod bullmq;
mod client;
pub(crate) mod documents;
pub(crate) mod open;
pub(crate) mod outbox;
mod rest;
pub(crate) mod steady;
pub(crate) mod template;
pub(crate) mod traffic;
pub(crate) mod wire;
pub(crate) mod work;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use hdrhistogram::Histogram;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use self::work::{Command, Source, Work};
use crate::sample::{self, Latency, Sample, Series, Span};

/// How long to wait for the last replies.
const DRAIN_DEADLINE: Duration = Duration::from_mins(1);
/// The time allowed for storing every key once.
pub(crate) const FILL_DEADLINE: Duration = Duration::from_hours(3);
/// The length of the intervals of a [`Series`].
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
/// The text of the failure of a GET that has found no key.
pub(crate) const ABSENT: &str = "a key was absent";
const FILLING_CLIENTS: usize = 32;
const FILLING_PIPELINE: usize = 32;
/// The most bytes in flight, over all requests, while the store is filled.
const FILLING_BYTES_MAX: usize = 4 << 20;
/// Answers of section 0 are not counted: it warms up.
const WARM_UP: usize = 0;
/// The section in which nothing is sent.
const OVER: usize = usize::MAX;

/// State shared by the clients of a load.
struct Shared {
    at: SocketAddr,
    pipeline: usize,
    source: Source,
    section: AtomicUsize,
    done: AtomicU64,
    /// All clients record here, because a histogram for each client and section would take gigabytes in a long load.
    sections: Mutex<Sections>,
}

impl Shared {
    fn sections(&self) -> MutexGuard<'_, Sections> {
        self.sections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Client observations in one section.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    /// The histogram of latencies, in microseconds.
    pub(crate) latency: Histogram<u64>,
    pub(crate) failures: u64,
    /// The error text of one failure.
    pub(crate) failure: Option<String>,
}

impl Seen {
    fn new() -> Self {
        Self { latency: sample::histogram(), failures: 0, failure: None }
    }

    fn took(&mut self, latency: Duration) {
        sample::record(&mut self.latency, latency);
    }

    fn failed(&mut self, words: impl FnOnce() -> String) {
        self.failures += 1;
        self.failure.get_or_insert_with(words);
    }

    fn sample(&self, operations: u64, took: Duration) -> Sample {
        Sample {
            latency: Some(Latency::of(&self.latency)),
            failures: self.failures,
            failure: self.failure.clone(),
            ..Sample::of(operations, took)
        }
    }
}

/// Client observations in each section. Sections that were not reached are missing.
#[derive(Debug, Default)]
struct Sections(Vec<Seen>);

impl Sections {
    fn of(&mut self, section: usize) -> &mut Seen {
        while self.0.len() <= section {
            self.0.push(Seen::new());
        }
        &mut self.0[section]
    }

    /// Like [`Sections::of`], but returns the final section once the load is over.
    fn last(&mut self, section: usize) -> &mut Seen {
        let last = self.0.len().saturating_sub(1);
        self.of(if section == OVER { last } else { section })
    }

    /// The observations of all sections together.
    fn total(&self) -> Seen {
        let mut total = Seen::new();
        for seen in &self.0 {
            // All histograms have the same bounds.
            let _ = total.latency.add(&seen.latency);
            total.failures += seen.failures;
            total.failure = total.failure.take().or_else(|| seen.failure.clone());
        }
        total
    }
}

/// Clients that run until [`Load::finish`]. Dropping it stops them without waiting.
pub(crate) struct Load {
    shared: Arc<Shared>,
    ended: oneshot::Receiver<anyhow::Result<()>>,
    begun: Vec<(Instant, u64)>,
}

impl Load {
    /// Starts the clients; they warm up until the first [`Load::section`].
    pub(crate) fn start(at: SocketAddr, work: Work) -> anyhow::Result<Self> {
        Self::spawn(at, work.clients, work.pipeline, Source::endless(work))
    }

    /// Starts the clients like [`Load::start`], but only on the keys with these numbers.
    pub(crate) fn start_among(at: SocketAddr, work: Work, numbers: Vec<u64>) -> anyhow::Result<Self> {
        Self::spawn(at, work.clients, work.pipeline, Source::among(work, numbers))
    }

    /// Starts the clients like [`Load::start`], but on one key after another.
    pub(crate) fn start_in_order(at: SocketAddr, work: Work) -> anyhow::Result<Self> {
        Self::spawn(at, work.clients, work.pipeline, Source::filling(work))
    }

    fn spawn(at: SocketAddr, clients: usize, pipeline: usize, source: Source) -> anyhow::Result<Self> {
        let (section, done) = (AtomicUsize::new(WARM_UP), AtomicU64::new(0));
        let shared = Arc::new(Shared { at, pipeline, source, section, done, sections: Mutex::default() });
        let (tell, ended) = oneshot::channel();
        let of_thread = shared.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new()
            .name("load".to_owned())
            // The receiver may be gone.
            .spawn(move || drop(tell.send(runtime.block_on(run(of_thread, clients)))))
            .context("starting a thread")?;
        Ok(Self { shared, ended, begun: Vec::new() })
    }

    /// Starts a new section and returns its number.
    pub(crate) fn section(&mut self) -> usize {
        self.begun.push((Instant::now(), self.shared.done.load(Ordering::Relaxed)));
        self.shared.section.store(self.begun.len(), Ordering::Relaxed);
        self.begun.len()
    }

    /// Ends the last section and the clients; the samples of all sections, the first being
    /// section 1.
    pub(crate) async fn finish(mut self) -> anyhow::Result<Vec<Sample>> {
        self.stop();
        self.clients_ended(DRAIN_DEADLINE).await.context("the last answers did not come")??;
        Ok(self.samples())
    }

    /// Runs in sections of [`INTERVAL`] until `lasting` has passed, or until the clients have nothing left to send.
    pub(crate) async fn record(mut self, lasting: Duration) -> anyhow::Result<Series> {
        let (begun, mut planned, mut ended) = (Instant::now(), Duration::ZERO, None);
        while ended.is_none() && planned < lasting {
            self.section();
            planned = lasting.min(planned + INTERVAL);
            ended = self.clients_ended(planned.saturating_sub(begun.elapsed())).await;
        }
        self.stop();
        let (took, done) = (begun.elapsed(), self.shared.done.load(Ordering::Relaxed));
        match ended {
            Some(ended) => ended?,
            None => self.clients_ended(DRAIN_DEADLINE).await.context("the last answers did not come")??,
        }
        let whole = self.shared.sections().total().sample(done, took);
        Ok(Series { whole, intervals: self.samples() })
    }

    /// Ends the last section, and tells the clients to send nothing more.
    fn stop(&mut self) {
        self.begun.push((Instant::now(), self.shared.done.load(Ordering::Relaxed)));
        self.shared.section.store(OVER, Ordering::Relaxed);
    }

    /// Waits for all clients to end. Returns `None` after `timeout`, and only then may it be called again.
    async fn clients_ended(&mut self, timeout: Duration) -> Option<anyhow::Result<()>> {
        let ended = tokio::time::timeout(timeout, &mut self.ended).await.ok()?;
        Some(ended.context("the load failed").and_then(|ended| ended))
    }

    fn samples(&self) -> Vec<Sample> {
        let mut sections = self.shared.sections();
        let mut samples = Vec::new();
        for (n, ((from, before), (until, after))) in self.begun.iter().zip(&self.begun[1..]).enumerate() {
            samples.push(sections.of(n + 1).sample(after - before, until.duration_since(*from)));
        }
        if let Some(first) = samples.first_mut() {
            // Failures during the warm-up count too.
            let warm_up = sections.of(WARM_UP);
            first.failures += warm_up.failures;
            first.failure = first.failure.take().or_else(|| warm_up.failure.clone());
        }
        samples
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.section.store(OVER, Ordering::Relaxed);
    }
}

async fn run(shared: Arc<Shared>, clients: usize) -> anyhow::Result<()> {
    let mut all = JoinSet::new();
    for _ in 0..clients {
        match shared.source.work.command {
            _ if shared.source.work.is_rest => all.spawn(rest::run(shared.clone())),
            Command::Template(_) => all.spawn(template::run(shared.clone())),
            _ => all.spawn(client::run(shared.clone())),
        };
    }
    while let Some(ended) = all.join_next().await {
        ended.context("a client failed")??;
    }
    Ok(())
}

/// One closed loop, from its warm-up to its end.
pub(crate) async fn measure(at: SocketAddr, work: Work, span: Span) -> anyhow::Result<Sample> {
    Ok(watch(at, work, span, async || Ok(())).await?.0)
}

/// Like [`measure`], and also calls `look` at the start and end of the measured time.
pub(crate) async fn watch<T>(
    at: SocketAddr,
    work: Work,
    span: Span,
    look: impl AsyncFn() -> anyhow::Result<T>,
) -> anyhow::Result<(Sample, [T; 2])> {
    let mut load = Load::start(at, work)?;
    tokio::time::sleep(span.warm_up).await;
    let before = look().await?;
    load.section();
    tokio::time::sleep(span.lasting).await;
    let after = look().await?;
    let sample = load.finish().await?.pop().context("one section was begun")?;
    Ok((sample, [before, after]))
}

/// A connection that waits for replies however long they take.
pub(crate) async fn connect(at: SocketAddr) -> anyhow::Result<redis::aio::MultiplexedConnection> {
    Ok(tercet_harness::client::library(at, None).await?)
}

/// A field of INFO, if the server has it.
pub(crate) async fn info(at: SocketAddr, section: &str, field: &str) -> anyhow::Result<Option<String>> {
    let text: String = redis::cmd("INFO").arg(section).query_async(&mut connect(at).await?).await?;
    Ok(text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).map(str::to_owned))
}

/// Sets every key of `work` once, or runs its template once for each key number.
pub(crate) async fn fill(at: SocketAddr, work: Work) -> anyhow::Result<()> {
    let under_way = (FILLING_BYTES_MAX / work.value_bytes).clamp(1, FILLING_CLIENTS * FILLING_PIPELINE);
    let is_template = matches!(work.command, Command::Template(_));
    let clients = under_way.min(if is_template { work.clients } else { FILLING_CLIENTS });
    let mut load = Load::spawn(at, clients, under_way / clients, Source::filling(work))?;
    load.clients_ended(FILL_DEADLINE).await.context("filling took too long")??;
    let seen = load.shared.sections().total();
    ensure!(seen.failures == 0, "filling failed: {}", seen.failure.as_deref().unwrap_or_default());
    let done = load.shared.done.load(Ordering::Relaxed);
    ensure!(done == work.keys, "{done} of {} keys were stored", work.keys);
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    use super::*;

    #[tokio::test]
    async fn a_recorded_load_ends_with_its_keys_and_counts_every_reply() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let (reader, mut writer) = listener.accept().await.unwrap().0.into_split();
            let mut lines = BufReader::new(reader).lines();
            while let Some(line) = lines.next_line().await.unwrap() {
                match line.strip_prefix("v8:") {
                    Some("7") => writer.write_all(b"-OOM\r\n").await.unwrap(),
                    Some(_) => writer.write_all(b"+OK\r\n").await.unwrap(),
                    None => {}
                }
            }
        });
        let load = Load::start_in_order(at, Work::new(Command::Set, 1, 4, 8).among(100)).unwrap();
        let Series { whole, intervals } = load.record(FILL_DEADLINE).await.unwrap();
        assert_eq!((whole.per_second * whole.seconds).round(), 99.0);
        assert_eq!((whole.failures, whole.failure.as_deref()), (1, Some("OOM")));
        assert_eq!(intervals.iter().map(|sample| sample.failures).sum::<u64>(), 1);
    }
}
