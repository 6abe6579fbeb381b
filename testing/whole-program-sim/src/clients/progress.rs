//! Checks progress after the faults: every command and job must end, and all memory must come back.
//!
//! Every wait in a frontend has a deadline, so a deadlock shows as a late error, and a second try often succeeds. That is
//! why a settled cluster may refuse a command at once, but must never let one wait in vain.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::archive;
use super::connection::{Reply, call_once, call_owner};
use super::large::{self, KEYS};
use super::recovery::{self, RECOVERY_TIME};
use crate::os::clock;
use crate::os::random::within;
use crate::run::{Run, Violation};
use crate::scenario::frontend_name;
use crate::trace::note;
use crate::world::Action;

/// The memory that the subscribers, which stay connected, may still hold at the end.
const SUBSCRIBED_BYTES_MAX: usize = 4096;

/// The state of the check of progress.
#[derive(Default)]
pub(crate) struct Progress {
    /// The simulated time from which the cluster has recovered for good, so that nobody may wait in vain.
    settled_at: OnceLock<Duration>,
    /// Cancelled once a command has waited in vain, which ends the check.
    stalled: CancellationToken,
}

/// Reports a deadlock if a command that was `sent` to a settled cluster has waited for `slow-timeout`, only to get this
/// `error`.
pub(super) fn judge_error(run: &Run, command: &str, sent: Duration, error: &str) {
    let waited = clock::now() - sent;
    if run.progress.settled_at.get().is_some_and(|at| *at <= sent) && waited >= run.scenario.slow_timeout {
        let text = format!("`{command}` waited from {sent:.4?} for {waited:.1?}, and got -{error}");
        run.report(Violation::Deadlock, text);
        run.progress.stalled.cancel();
    }
}

/// Checks that the faults have left no memory behind. With large values, it then checks the progress of cold frontends,
/// and their memory.
pub(crate) async fn check(run: &Arc<Run>) {
    check_memory(run).await;
    if run.scenario.clients.read_large_values {
        match run.progress.stalled.run_until_cancelled(compete_at_cold_frontends(run)).await {
            Some(Ok(())) => check_memory(run).await,
            Some(Err(why)) => run.report(Violation::Deadlock, why),
            None => {}
        }
    }
}

/// Repeats `attempt` until it succeeds, for as long as the cluster may take to recover.
async fn finish<F: Future<Output = Result<(), String>>>(
    run: &Run,
    attempt: impl FnMut() -> F,
) -> Result<(), String> {
    recovery::retry(Instant::now() + run.scenario.slow_timeout + RECOVERY_TIME, attempt).await
}

/// Stores the large values, and kills all frontends, whose successors have to fetch them for clients and for the archive.
/// Then all kinds of clients ask at once.
async fn compete_at_cold_frontends(run: &Arc<Run>) -> Result<(), String> {
    finish(run, || large::write_widest(run.clone())).await?;
    let began = clock::now();
    finish(run, || archive::has_caught_up(run, began)).await?;
    let gaps = archive::gaps(run);
    finish(run, || large::write_paged(run.clone())).await?;
    try_join_all((0..KEYS).map(|key| finish(run, move || large::write(run.clone(), key)))).await?;
    // The archive may get no time for the values, enough for thin frames, or enough for their upload.
    sleep(Duration::from_secs(1).mul_f64(within(0.0..1.0))).await;
    note!("all frontends are killed");
    for frontend in 0..run.scenario.frontends {
        run.act(frontend, Action::Kill);
        run.act(frontend, Action::Start);
    }
    finish(run, || write_small(run)).await?;
    finish(run, || recovery::all_are_ready(run)).await?;
    note!("the cluster has settled");
    let settled_at = *run.progress.settled_at.get_or_init(clock::now);
    // All values together do not fit, so this command may be refused for good.
    let greedy = || large::read(run.clone(), 0, KEYS, Duration::ZERO).map(|_| Ok(()));
    let (reads, scripts, snapshot, greedy, ()) = tokio::join!(
        finish(run, || large::read(run.clone(), within(0..KEYS), 2, large::draw_pause())),
        try_join_all([0, 2].map(|first| finish(run, move || large::read_in_script(run.clone(), first)))),
        finish(run, || large::read_snapshot(run.clone(), usize::MAX)),
        finish(run, greedy),
        large::vanish(run.clone()),
    );
    reads.and(scripts).and(snapshot).and(greedy)?;
    finish(run, || write_small(run)).await?;
    finish(run, || archive::has_caught_up(run, settled_at)).await?;
    if archive::gaps(run) > gaps { Err("the archive has given up, and has a gap".to_owned()) } else { Ok(()) }
}

/// Writes a key that expires at once. One that stayed could part two large values in a snapshot.
async fn write_small(run: &Arc<Run>) -> Result<(), String> {
    let reply = call_owner(run.clone(), "SET {big}small 1 PX 1".to_owned()).await;
    reply.numbers().map(drop).ok_or_else(|| format!("a small write gave {reply:?}"))
}

async fn check_memory(run: &Arc<Run>) {
    if let Err(why) = finish(run, || holds_nothing(run)).await {
        run.report(Violation::Memory, why);
    }
}

async fn holds_nothing(run: &Arc<Run>) -> Result<(), String> {
    run.open_snapshots.close(run).await;
    for frontend in 0..run.scenario.frontends {
        let reply = call_once(run.clone(), frontend, "INFO memory".to_owned()).await;
        let Reply::Text(info) = &reply else { return Err(format!("INFO gave {reply:?}")) };
        let bytes = info.lines().find_map(|line| line.strip_prefix("mem_clients_normal:")?.parse().ok());
        if !matches!(bytes, Some(0..=SUBSCRIBED_BYTES_MAX)) {
            return Err(format!("{} still holds {bytes:?} bytes for its clients", frontend_name(frontend)));
        }
    }
    Ok(())
}
