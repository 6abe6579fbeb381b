//! Small commands while one client writes and reads a large value without a break, against the same
//! without it.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::task::JoinHandle;

use super::{Bench, CLIENTS, Report, WORKERS};
use crate::figure::{Figure, Target};
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::load::{self, Load};
use crate::systems::tercet::Tercet;

const ALONE: &str = "small ones alone";
const BESIDE: &str = "beside a large value";
const LARGE_BYTES: usize = 60 << 20;
const MIB: f64 = (1 << 20) as f64;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Bench<'_> {
    pub(super) async fn beside_large(&mut self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        let work = Work::new(Command::Mixed, CLIENTS, 1, VALUE_BYTES).among(self.settings.keys);
        let (mut moved, mut frontend, mut worker) = (Vec::new(), Vec::new(), Vec::new());
        for n in 1..=self.settings.rounds {
            let mut tercet = Tercet::start(self.place, WORKERS).await?;
            load::fill(tercet.resp(), work).await?;
            let pids = tercet.pids().await?;
            let mut load = Load::start(tercet.resp(), work)?;
            tokio::time::sleep(self.settings.span.warm_up).await;
            load.section();
            tokio::time::sleep(self.settings.span.lasting).await;
            load.section();
            let large = Large::start(tercet.resp());
            let until = tokio::time::Instant::now() + self.settings.span.lasting;
            let (mut frontend_most, mut worker_most) = (0, 0);
            while tokio::time::Instant::now() < until {
                tokio::time::sleep(POLL_INTERVAL).await;
                frontend_most = frontend_most.max(pids.frontend_memory()?);
                worker_most = worker_most.max(pids.worker_memory()?);
            }
            let samples = load.finish().await?;
            let bytes = large.finish().await?;
            ensure!(samples.len() == 2, "two sections were begun");
            let (rate, memory) = (bytes as f64 / samples[1].seconds / MIB, frontend_most as f64 / MIB);
            self.progress
                .say(&format!("{} {n}: {rate:.0} MiB/s of large values, {memory:.0} MiB", report.row));
            moved.push(rate);
            frontend.push(memory);
            worker.push(worker_most as f64 / MIB);
            for (name, sample) in [ALONE, BESIDE].into_iter().zip(samples) {
                report.sample(name, sample);
            }
            tercet.end().await?;
        }
        let latency = |of: fn(&crate::sample::Latency) -> u64| {
            move |sample: &crate::sample::Sample| Some(of(sample.latency.as_ref()?) as f64 / 1e3)
        };
        let alone = report.figure(ALONE, "ms (p99)", latency(|l| l.p99_us));
        let beside = report.figure(BESIDE, "ms (p99)", latency(|l| l.p99_us));
        report.ratio(&beside, &alone, Some(target));
        report.figure(BESIDE, "ms (longest)", latency(|l| l.max_us));
        report.figures.push(Figure::new("large values", "MiB/s", moved));
        report.figures.push(Figure::new("frontend, at most", "MiB", frontend));
        report.figures.push(Figure::new("largest worker, at most", "MiB", worker));
        Ok(())
    }
}

/// One client that writes a large value and reads it, again and again.
struct Large {
    stop: tokio::sync::watch::Sender<bool>,
    client: JoinHandle<anyhow::Result<usize>>,
}

impl Large {
    fn start(at: SocketAddr) -> Self {
        let (stop, stopped) = tokio::sync::watch::channel(false);
        Self { stop, client: tokio::spawn(write_and_read(at, stopped)) }
    }

    /// How many bytes went either way.
    async fn finish(self) -> anyhow::Result<usize> {
        self.stop.send_replace(true);
        self.client.await.context("the large client failed")?
    }
}

async fn write_and_read(at: SocketAddr, stop: tokio::sync::watch::Receiver<bool>) -> anyhow::Result<usize> {
    let mut connection = load::connect(at).await?;
    let value: Vec<u8> = (0..LARGE_BYTES).map(|n| (n ^ (n >> 8) ^ (n >> 16)) as u8).collect();
    let mut bytes = 0;
    while !*stop.borrow() {
        let () = redis::cmd("SET").arg("large").arg(&value).query_async(&mut connection).await?;
        let read: Vec<u8> = redis::cmd("GET").arg("large").query_async(&mut connection).await?;
        ensure!(read == value, "another value came back");
        bytes += 2 * LARGE_BYTES;
    }
    Ok(bytes)
}
