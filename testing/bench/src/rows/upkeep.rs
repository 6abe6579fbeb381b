//! The routine events that the row `many` times. Each function that causes an event returns how long the event took.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tercet_harness::status::Status;
use tercet_harness::wait;

use crate::load::work::Work;
use crate::load::{self, template};
use crate::systems::command::finish;
use crate::systems::tercet::Tercet;

/// The time limit of an event that copies data.
const COPY_DEADLINE: Duration = Duration::from_hours(2);
/// The time limit for a frontend to answer after a failover or a start.
const SERVE_DEADLINE: Duration = Duration::from_mins(5);
const WRITE_POLL: Duration = Duration::from_millis(10);
/// The status is polled rarely, so that polling does not slow the cluster down.
const STATUS_POLL: Duration = Duration::from_millis(500);
/// A bulk load sends this many commands at once, which is more than a frontend admits at a time.
const BULK_PIPELINE: usize = 2_000;
/// The worker that is killed and replaced.
const LOST: &str = "w2";

/// Runs `tercet backup` or `tercet restore` with this directory.
pub(super) async fn transfer(tercet: &Tercet, verb: &str, backup: &Path) -> anyhow::Result<Duration> {
    let (mut command, begun) = (tercet.up.binary.command(&[verb]), Instant::now());
    finish(command.arg(backup).arg("--data-dir").arg(tercet.up.dir()), COPY_DEADLINE).await?;
    Ok(begun.elapsed())
}

/// Stores this many keys in database 1, in long pipelines on one connection.
pub(super) async fn load_other_database(at: SocketAddr, keys: u64) -> anyhow::Result<Duration> {
    let (mut connection, begun, value) = (other_database(at).await?, Instant::now(), "v".repeat(100));
    for first in (0..keys).step_by(BULK_PIPELINE) {
        let mut pipeline = redis::pipe();
        for n in (first..keys).take(BULK_PIPELINE) {
            pipeline.cmd("SET").arg(format!("bulk:{n}")).arg(&value);
        }
        pipeline.exec_async(&mut connection).await?;
    }
    Ok(begun.elapsed())
}

/// Flushes database 1. The time is that of the command, after which the keys are deleted in the background.
pub(super) async fn flush_other_database(at: SocketAddr) -> anyhow::Result<Duration> {
    let (mut connection, begun) = (other_database(at).await?, Instant::now());
    redis::cmd("FLUSHDB").exec_async(&mut connection).await?;
    Ok(begun.elapsed())
}

async fn other_database(at: SocketAddr) -> anyhow::Result<redis::aio::MultiplexedConnection> {
    let mut connection = load::connect(at).await?;
    redis::cmd("SELECT").arg(1).exec_async(&mut connection).await?;
    Ok(connection)
}

/// Sends DBSIZE, and fails unless the answer is `keys`.
pub(super) async fn count_keys(at: SocketAddr, keys: u64) -> anyhow::Result<Duration> {
    let (mut connection, begun) = (load::connect(at).await?, Instant::now());
    let found: u64 = redis::cmd("DBSIZE").query_async(&mut connection).await?;
    ensure!(found == keys, "DBSIZE is {found} instead of {keys}, after {:?}", begun.elapsed());
    Ok(begun.elapsed())
}

/// Kills the active frontend, which has this name. The failover ends when the standby has taken a write.
pub(super) async fn fail_over(
    tercet: &Tercet,
    active: &str,
    standby: SocketAddr,
) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    tercet.up.node("kill", active).await?;
    until_written(standby).await?;
    Ok(begun.elapsed())
}

/// Starts a stopped cluster again, after killing any of its processes that are left. The time counts from the start
/// until the cluster has taken a write.
pub(super) async fn restart(tercet: &mut Tercet, frontends: u16) -> anyhow::Result<Duration> {
    tercet.up.cut_power().await?;
    let begun = Instant::now();
    tercet.up.start_again(frontends.into()).await?;
    until_written(tercet.resp()).await?;
    Ok(begun.elapsed())
}

/// Kills a worker. The replacement ends when the other workers hold three copies of every key.
pub(super) async fn replace_worker(tercet: &Tercet) -> anyhow::Result<Duration> {
    let begun = Instant::now();
    tercet.up.node("kill", LOST).await?;
    until_status(tercet, COPY_DEADLINE, |status| status.holds(LOST) == 0 && status.is_replicated()).await?;
    Ok(begun.elapsed())
}

/// Waits until every key has three copies.
pub(super) async fn until_whole(tercet: &Tercet) -> anyhow::Result<()> {
    until_status(tercet, SERVE_DEADLINE, Status::is_replicated).await
}

/// Polls the status until the condition holds. A busy frontend may fail to answer some of the polls.
async fn until_status(tercet: &Tercet, timeout: Duration, is: fn(&Status) -> bool) -> anyhow::Result<()> {
    wait::until(timeout, STATUS_POLL, async || {
        let status = tercet.status().await?;
        ensure!(is(&status), "{status:?}");
        Ok(())
    })
    .await
}

/// Waits until the frontend takes a write. The write goes to a stored key, so that the number of keys stays the same.
async fn until_written(at: SocketAddr) -> anyhow::Result<()> {
    let write = async || template::once(at, Work::template("SET v100:0 {v}", 1)).await.map(drop);
    let written = tokio::time::timeout(2 * SERVE_DEADLINE, wait::until(SERVE_DEADLINE, WRITE_POLL, write));
    written.await.context("a write was never answered")?
}
