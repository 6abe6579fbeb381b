//! A database of `tercet serve` that is only a cache, beside a Redis that saves nothing and has the same limit.

use std::net::SocketAddr;

use anyhow::ensure;
use tercet_harness::peer::Peer;
use tercet_harness::redis::{PROGRAM, Redis};
use tercet_harness::resp::Reply;
use tercet_harness::tools::is_installed;

use super::{Bench, CLIENTS, Report};
use crate::figure::Target;
use crate::load;
use crate::load::work::{Command, Work};
use crate::systems::Kind;
use crate::systems::single::Single;

/// The sizes of the values in bytes. Each has the name by which `--workloads` chooses it, and the limit on the caches'
/// memory in bytes before `--scale` is applied.
const SIZES: [(&str, usize, u64); 2] = [("100B", 100, 64 << 20), ("50kB", 50_000, 256 << 20)];
const LIMIT_BYTES_MIN: u64 = 6 << 20;
const PIPELINE: usize = 16;
const PIPELINES: [(&str, usize); 2] = [("alone", 1), ("in pipelines", PIPELINE)];
/// The bytes that a key takes beside its value are between these, in either system.
const OVERHEAD_BYTES: [u64; 2] = [50, 500];
const SYSTEMS: [&str; 2] = ["Tercet", "Redis"];
/// The number of measurements in a round: GET and SET, in a cache with room and in a full one.
pub(super) const MEASUREMENTS: usize = 2 * 2 * SIZES.len() * PIPELINES.len() * SYSTEMS.len();

impl Bench<'_> {
    pub(super) async fn caches(&self, target: Target, report: &mut Report) -> anyhow::Result<()> {
        if !is_installed(PROGRAM) {
            report.skipped.push(Kind::Redis.absence());
            return Ok(());
        }
        report.wide = true;
        for (size, value_bytes, limit) in SIZES.into_iter().filter(|(size, ..)| self.args.wants(size)) {
            // Redis counts its clients' buffers against its limit.
            let in_flight = (CLIENTS * PIPELINE * value_bytes) as u64;
            let limit = self.settings.scaled(limit).max(LIMIT_BYTES_MIN + 4 * in_flight);
            let flags = ["--cache-databases=0", &format!("--cache-maxmemory={limit}")];
            let serve = Single::serve_with(self.place, &flags).await?;
            let flags = ["--maxmemory", &limit.to_string(), "--maxmemory-policy", "allkeys-lru"];
            let redis = Redis::start_in(&self.place.dir, &flags)?;
            let addresses = [serve.at, redis.address];
            let [most, least] = OVERHEAD_BYTES.map(|overhead| limit / (value_bytes as u64 + overhead));
            let read = Work { keys: (least / 4).max(1), ..Work::new(Command::Get, CLIENTS, 1, value_bytes) };
            for (state, is_full) in [("with room", false), ("full", true)] {
                // In a full cache, at least every second write evicts a key.
                let keys = if is_full { 2 * most } else { read.keys };
                let write = Work { command: Command::Set, keys, ..read };
                for at in addresses {
                    prepare(at, [write, read], is_full).await?;
                }
                // The writes come last, since they evict what is read.
                for work in [read, write] {
                    for (manner, pipeline) in PIPELINES {
                        let name = format!("{} of {size} {manner}, {state}", work.command.name());
                        let names = SYSTEMS.map(|system| format!("{system}: {name}"));
                        self.take_turns(&names, addresses, Work { pipeline, ..work }, report).await?;
                        report.compare(&names[0], &names[1], "1/s", Some(target));
                    }
                }
            }
        }
        Ok(())
    }

    async fn take_turns(
        &self,
        names: &[String; 2],
        addresses: [SocketAddr; 2],
        work: Work,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        for _ in 0..self.settings.rounds {
            for (name, at) in names.iter().zip(addresses) {
                let mut sample = load::measure(at, work, self.settings.span).await?;
                report.add(name, "1/s", sample.per_second);
                report.waits(name, &sample);
                // Redis evicts by samples, and for its clients' buffers too. So a read may miss, and does not count then.
                if work.command == Command::Get && sample.failure.as_deref() == Some(load::ABSENT) {
                    report.add(name, "misses", std::mem::take(&mut sample.failures) as f64);
                }
                report.sample(name, sample);
            }
        }
        Ok(())
    }
}

/// Empties a cache, and stores the keys of `works` in turn. Checks that it has evicted keys just if it `is_full`.
async fn prepare(at: SocketAddr, works: [Work; 2], is_full: bool) -> anyhow::Result<()> {
    let flushed = Peer::tcp(at)?.call(&["FLUSHDB"])?;
    ensure!(flushed == Reply::ok(), "FLUSHDB got {flushed}");
    for work in works {
        load::fill(at, work).await?;
    }
    let size = Peer::tcp(at)?.call(&["DBSIZE"])?;
    let has_all = size == Reply::Integer(works[0].keys.cast_signed());
    ensure!(has_all != is_full, "the cache at {at} has {size} of {} keys", works[0].keys);
    Ok(())
}
