//! A lasting load from the real BullMQ, which runs in Node.js. An operation is a job, from its creation to its
//! completion.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::{Instant, timeout, timeout_at};

use super::{INTERVAL, Sections};
use crate::sample::Series;
use crate::systems::command::command;

pub(crate) const NODE: &str = "node";
const SCRIPT: &str = include_str!("bullmq.mjs");
/// The script runs in this directory, where the tests of client libraries install BullMQ.
const LIBRARIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients");
const START_DEADLINE: Duration = Duration::from_mins(1);

/// How jobs are added.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Adding {
    /// This many in each call, as fast as the workers take them.
    Batches(u8),
    /// One by one, at this steady rate.
    PerSecond(f64),
}

/// Runs jobs on the Redis or PostgreSQL at `url` for the time `lasting`.
/// BullMQ must be installed. If Node.js ends early, that counts as a failed
/// operation, and the intervals up to then are returned.
pub(crate) async fn record(url: &str, adding: Adding, lasting: Duration) -> anyhow::Result<Series> {
    let mut node = command(NODE);
    node.args(["--input-type=module", "--eval", SCRIPT]).env("STORE_URL", url);
    let (batch, rate) = match adding {
        Adding::Batches(batch) => (batch, 0.0),
        Adding::PerSecond(rate) => (1, rate),
    };
    node.env("BATCH", batch.to_string()).env("RATE", rate.to_string());
    follow(node, Duration::ZERO, lasting).await
}

/// Starts a script that reports jobs as `bullmq.mjs` does, and records them for the time `lasting`. The script may
/// take `warm_up` longer to say that it is ready.
pub(super) async fn follow(
    mut node: Command,
    warm_up: Duration,
    lasting: Duration,
) -> anyhow::Result<Series> {
    let mut node = node.current_dir(LIBRARIES).stdout(Stdio::piped()).spawn().context("starting Node.js")?;
    let mut lines = BufReader::new(node.stdout.take().context("Node.js has no output")?).lines();
    let first = timeout(START_DEADLINE + warm_up, lines.next_line()).await;
    let first =
        first.context("the queue did not connect")??.unwrap_or_else(|| "Node.js has ended".to_owned());
    ensure!(first == "ready", "the queue did not start: {first}");

    let (begun, mut planned, mut has_ended) = (Instant::now(), Duration::ZERO, false);
    let (mut sections, mut intervals) = (Sections::default(), Vec::new());
    while planned < lasting && !has_ended {
        let length = INTERVAL.min(lasting - planned);
        planned += length;
        let seen = sections.of(intervals.len());
        while !has_ended && let Ok(line) = timeout_at(begun + planned, lines.next_line()).await {
            let line = line?;
            has_ended = line.is_none();
            let line = line.unwrap_or_else(|| "Node.js has ended".to_owned());
            match line.parse() {
                Ok(ms) => seen.took(Duration::from_millis(ms)),
                Err(_) => seen.failed(|| line),
            }
        }
        intervals.push(seen.sample(seen.latency.len(), length));
    }
    let total = sections.total();
    Ok(Series { whole: total.sample(total.latency.len(), planned), intervals })
}
