//! The cost of listings for one client: SCAN against GET, whole listings in keys a second, and FLUSHALL
//! against SET.

use std::time::{Duration, Instant};

use anyhow::ensure;
use redis::aio::MultiplexedConnection;
use redis::cmd;

use super::{Bench, CLIENTS, Report, WORKERS};
use crate::figure::{Figure, Target};
use crate::load;
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::sample::{Sample, Span};
use crate::systems::tercet::Tercet;

/// Of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listing {
    /// Keys a second of SCAN with the default COUNT, to GETs a second.
    Pages,
    /// Keys a second of KEYS and of SCAN COUNT 1000, to [`WHOLE_KEYS_PER_SECOND`].
    Whole,
    /// The same after ten of eleven keys were deleted.
    Deleted,
    /// Milliseconds of FLUSHALL and FLUSHDB with a few keys stored, to those of SET.
    Flush,
}

const WHOLE_KEYS_PER_SECOND: f64 = 100_000.0;
/// The name of the figure, the command, and the database that it is sent to.
const FLUSHES: [(&str, &str, u8); 3] =
    [("FLUSHDB of database 1", "FLUSHDB", 1), ("FLUSHDB", "FLUSHDB", 0), ("FLUSHALL", "FLUSHALL", 0)];
/// Keys that are written between two flushes.
const FEW: usize = 10;
/// Deleted in one pipeline.
const PIPELINE: usize = 1_000;

impl Bench<'_> {
    pub(super) async fn listing(
        &mut self,
        listing: Listing,
        target: Target,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let mut tercet = Tercet::start(self.place, WORKERS).await?;
        let mut keys = self.settings.keys;
        if listing != Listing::Flush {
            self.progress.say(&format!("{}: storing {keys} keys", report.row));
            load::fill(tercet.resp(), Work::new(Command::Set, CLIENTS, 1, VALUE_BYTES).among(keys)).await?;
        }
        let mut client = tercet.client().await?;
        if listing == Listing::Deleted {
            keys = delete_most(&mut client, keys).await?;
        }
        tercet.rest().await?;
        let key = |n: usize| format!("{}{n}", Work::prefix(VALUE_BYTES));
        for n in 1..=self.settings.rounds {
            let span = self.settings.span;
            match listing {
                Listing::Pages => {
                    let get = async |client: &mut MultiplexedConnection, n: usize| {
                        let found: Option<Vec<u8>> =
                            cmd("GET").arg(key(n % keys as usize)).query_async(client).await?;
                        Ok(usize::from(found.is_some()))
                    };
                    report.sample("GET", sample(&mut client, span, get).await?);
                    report.sample("keys of SCAN", scans(&mut client, span, &[]).await?);
                }
                Listing::Whole | Listing::Deleted => {
                    let list = async |client: &mut MultiplexedConnection, _| {
                        let found: Vec<Vec<u8>> = cmd("KEYS").arg("*").query_async(client).await?;
                        ensure!(found.len() as u64 == keys, "KEYS found {} of {keys} keys", found.len());
                        Ok(found.len())
                    };
                    report.sample("keys of KEYS", sample(&mut client, span, list).await?);
                    report.sample(
                        "keys of SCAN COUNT 1000",
                        scans(&mut client, span, &["COUNT", "1000"]).await?,
                    );
                }
                Listing::Flush => {
                    let set = async |client: &mut MultiplexedConnection, n: usize| {
                        cmd("SET").arg(key(n % FEW)).arg("v").exec_async(client).await?;
                        Ok(1)
                    };
                    report.sample("SET", sample(&mut client, span, set).await?);
                    for (name, flush, database) in FLUSHES {
                        cmd("SELECT").arg(database).exec_async(&mut client).await?;
                        report.sample(name, flushes(&mut client, flush, span, key).await?);
                    }
                }
            }
            self.progress.say(&format!("{} {n}", report.row));
        }
        tercet.check_durable().await?;
        tercet.end().await?;
        let mut figure = |name: &str| report.figure(name, "1/s", |sample| Some(sample.per_second));
        match listing {
            Listing::Pages => {
                let (of, to) = (figure("keys of SCAN"), figure("GET"));
                report.ratio(&of, &to, Some(target));
            }
            Listing::Flush => {
                // The figures are rates, so invert them to get a ratio of times.
                let of = figure("SET");
                for to in FLUSHES.map(|(name, ..)| figure(name)) {
                    report.ratio(&of, &to, Some(target));
                }
            }
            Listing::Whole | Listing::Deleted => {
                for name in ["keys of KEYS", "keys of SCAN COUNT 1000"] {
                    let of = report.figure(name, "1/s", |sample| Some(sample.per_second));
                    let wanted = vec![WHOLE_KEYS_PER_SECOND; of.values.len()];
                    report.ratio(&of, &Figure::new("wanted", "1/s", wanted), Some(target));
                }
            }
        }
        Ok(())
    }
}

/// Measures an action in a loop. The action returns how many items it processed.
async fn sample(
    client: &mut MultiplexedConnection,
    span: Span,
    mut once: impl AsyncFnMut(&mut MultiplexedConnection, usize) -> anyhow::Result<usize>,
) -> anyhow::Result<Sample> {
    let (began, mut n) = (Instant::now(), 0);
    while began.elapsed() < span.warm_up {
        once(client, n).await?;
        n += 1;
    }
    let (began, mut done) = (Instant::now(), 0);
    while began.elapsed() < span.lasting {
        done += once(client, n).await?;
        n += 1;
    }
    Ok(Sample::of(done as u64, began.elapsed()))
}

/// Measures a scan that begins again where it has ended.
async fn scans(client: &mut MultiplexedConnection, span: Span, options: &[&str]) -> anyhow::Result<Sample> {
    let mut cursor = 0;
    let page = async |client: &mut MultiplexedConnection, _| {
        let (next, keys): (u64, Vec<Vec<u8>>) =
            cmd("SCAN").arg(cursor).arg(options).query_async(client).await?;
        cursor = next;
        Ok(keys.len())
    };
    sample(client, span, page).await
}

/// Flushes again and again, with a few keys written before each; only flushing counts.
async fn flushes(
    client: &mut MultiplexedConnection,
    flush: &str,
    span: Span,
    key: impl Fn(usize) -> String,
) -> anyhow::Result<Sample> {
    let (mut took, mut done) = (Duration::ZERO, 0);
    // The first one after a start flushes all partitions.
    cmd(flush).exec_async(client).await?;
    while took < span.lasting {
        for n in 0..FEW {
            cmd("SET").arg(key(n)).arg("v").exec_async(client).await?;
        }
        let began = Instant::now();
        cmd(flush).exec_async(client).await?;
        took += began.elapsed();
        done += 1;
    }
    Ok(Sample::of(done, took))
}

/// Deletes ten of eleven keys, and says how many are left.
async fn delete_most(client: &mut MultiplexedConnection, keys: u64) -> anyhow::Result<u64> {
    let doomed: Vec<u64> = (0..keys).filter(|n| n % 11 != 0).collect();
    for some in doomed.chunks(PIPELINE) {
        let mut pipeline = redis::pipe();
        for n in some {
            pipeline.cmd("DEL").arg(format!("{}{n}", Work::prefix(VALUE_BYTES))).ignore();
        }
        pipeline.exec_async(client).await?;
    }
    Ok(keys - doomed.len() as u64)
}
