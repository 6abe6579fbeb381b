//! Many connections, on Tercet and on Redis: the rate of messages to subscribers, and the memory
//! for idle clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tercet_harness::client::socket;
use tercet_harness::resp::encode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::memory::SETTLE;
use super::{Bench, KIB, Report};
use crate::figure::{Figure, Target};
use crate::load::work::VALUE_BYTES;
use crate::machine::allow_files;
use crate::sample::Span;
use crate::systems::{Kind, System};

/// The frontend's default client limit.
const IDLE: usize = 10_000;
const SUBSCRIBERS: u32 = 1_000;
const SUBSCRIBED: &[u8] = b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n";
/// For one batch of messages to reach all subscribers.
const BATCH_DEADLINE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Connections {
    /// One client publishes so many messages at a time, and waits until everybody has them.
    Subscribed {
        batch: usize,
    },
    Idle,
}

impl Bench<'_> {
    pub(super) async fn beside_redis(
        &mut self,
        connections: Connections,
        target: Target,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let (count, unit) = match connections {
            Connections::Subscribed { .. } => (SUBSCRIBERS as usize, "1/s"),
            Connections::Idle => (IDLE, "KiB"),
        };
        allow_files(count)?;
        let mut both = [(Kind::Redis, Vec::new()), (Kind::Tercet4, Vec::new())];
        for n in 1..=self.settings.rounds {
            for (kind, values) in &mut both {
                // A new server each time: freed memory would hide what connections cost.
                let Some(system) = System::start(*kind, self.place).await? else {
                    report.skipped.push(format!("{} is not installed", kind.name()));
                    return Ok(());
                };
                let value = match connections {
                    Connections::Subscribed { batch } => {
                        deliveries_per_second(system.resp()?, batch, self.settings.span).await?
                    }
                    Connections::Idle => kib_per_connection(&system).await?,
                };
                self.progress.say(&format!("{} {n}: {}: {value:.2} {unit}", report.row, kind.name()));
                values.push(value);
                system.end().await?;
            }
        }
        let [redis, tercet] = both.map(|(kind, values)| Figure::new(kind.name(), unit, values));
        report.ratio(&tercet, &redis, Some(target));
        report.figures.extend([tercet, redis]);
        Ok(())
    }
}

async fn kib_per_connection(system: &System) -> anyhow::Result<f64> {
    tokio::time::sleep(SETTLE).await;
    let before = system.pids().await?.frontend_memory()? as f64;
    let _held = connections(system.resp()?, IDLE).await?;
    // Redis shrinks the buffers of clients that have been idle for a few seconds.
    tokio::time::sleep(5 * SETTLE).await;
    Ok((system.pids().await?.frontend_memory()? as f64 - before) / (IDLE * KIB) as f64)
}

async fn deliveries_per_second(at: SocketAddr, batch: usize, span: Span) -> anyhow::Result<f64> {
    let batch_of = |kind: &[u8]| encode(&[kind, b"news", &[b'x'; VALUE_BYTES]]).repeat(batch);
    let (received, mut subscribers) = (Arc::new(Semaphore::new(0)), JoinSet::new());
    for mut stream in connections(at, SUBSCRIBERS as usize).await? {
        stream.write_all(b"SUBSCRIBE news\r\n").await?;
        expect(&mut stream, SUBSCRIBED).await?;
        let (received, messages) = (received.clone(), batch_of(b"message"));
        subscribers.spawn(async move {
            while expect(&mut stream, &messages).await.is_ok() {
                received.add_permits(1);
            }
            received.close();
        });
    }
    let mut publisher = socket(at).await?;
    let (commands, replies) = (batch_of(b"PUBLISH"), format!(":{SUBSCRIBERS}\r\n").repeat(batch));
    let mut publish_for = async |duration| {
        let (began, mut published) = (Instant::now(), 0);
        while began.elapsed() < duration {
            publisher.write_all(&commands).await?;
            expect(&mut publisher, replies.as_bytes()).await?;
            let all = tokio::time::timeout(BATCH_DEADLINE, received.acquire_many(SUBSCRIBERS)).await;
            all.ok().and_then(Result::ok).context("a subscriber did not get its messages")?.forget();
            published += batch;
        }
        anyhow::Ok(published as f64 * f64::from(SUBSCRIBERS) / began.elapsed().as_secs_f64())
    };
    publish_for(span.warm_up).await?;
    publish_for(span.lasting).await
}

/// Each of them has been served once.
async fn connections(at: SocketAddr, number: usize) -> anyhow::Result<Vec<TcpStream>> {
    let mut all = Vec::with_capacity(number);
    for n in 1..=number {
        let mut stream = socket(at).await?;
        stream.write_all(b"PING\r\n").await?;
        expect(&mut stream, b"+PONG\r\n").await.with_context(|| format!("connection {n} of {number}"))?;
        all.push(stream);
    }
    Ok(all)
}

/// The next bytes must be these.
pub(super) async fn expect(stream: &mut TcpStream, expected: &[u8]) -> anyhow::Result<()> {
    let mut got = vec![0; expected.len()];
    stream.read_exact(&mut got).await?;
    ensure!(got == expected, "the server sent {}", got.escape_ascii());
    Ok(())
}
