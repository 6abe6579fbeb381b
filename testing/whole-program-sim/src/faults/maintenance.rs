//! The faults `Removal` and `FullRestart`, in which an operator removes workers for good, or restarts the whole cluster
//! at once.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{EXIT_TIME, Fault, RECONNECT_TIME, order};
use crate::clients::{health, recovery};
use crate::os::random::{chance, millis, within};
use crate::run::Run;
use crate::trace::note;
use crate::world::Action;

/// How long the simulated operator waits for drains that other faults delay, before giving up.
const DRAIN_TIME: Duration = Duration::from_secs(30);
/// How long a worker may wait for a missing witness after a full restart. It is the longest heartbeat timeout.
const WITNESS_WAIT: Duration = Duration::from_secs(6);

/// Drains the [leavers](crate::scenario::Scenario::leavers), and switches them off for good when they hold nothing.
/// Often everything restarts before the ring has dropped them.
pub(super) async fn remove_workers(run: &Run) {
    note!("FAULT Removal begins");
    if let Err(why) = recovery::retry(Instant::now() + DRAIN_TIME, || drain_leavers(run)).await {
        run.end_staging(false);
        return note!("FAULT Removal is given up: {why}");
    }
    for worker in run.scenario.leavers() {
        note!("FAULT Removal switches {} off", run.scenario.name(worker));
        run.act(worker, Action::Remove);
        run.removed.lock().insert(worker);
    }
    run.end_staging(true);
    if chance(0.6) {
        sleep(millis(1.0, 2_000.0)).await;
        restart_everything(run).await;
    }
}

/// Orders a drain of each worker that is to be removed, unless the cluster already drains it. Succeeds only if a single
/// status shows all those drains finished, since a drained worker that crashes for long joins again.
async fn drain_leavers(run: &Run) -> Result<(), String> {
    let status = health::status(within(0..run.scenario.frontends)).await.ok_or("there is no status")?;
    let names: Vec<_> = run.scenario.leavers().map(|worker| run.scenario.name(worker)).collect();
    for worker in names.iter().filter(|worker| !status.is_leaving(worker)) {
        order(run, "POST", &format!("/admin/workers/{worker}/drain")).await;
    }
    let is_drained = |worker: &String| status.is_leaving(worker) && status.holds(worker) == 0;
    match status.is_replicated() && names.iter().all(is_drained) {
        true => Ok(()),
        false => Err("the drains have not ended".to_owned()),
    }
}

/// Stops all frontends and workers, by SIGTERM or by a crash, and starts them again. They come back in any order, and
/// one may be far behind the others.
pub(super) async fn restart_everything(run: &Run) {
    let parts: BTreeSet<_> = (0..run.scenario.client_machine()).collect();
    let _exposed = run.shelters.expose(&parts).await;
    let (is_orderly, length) = (chance(0.4), Fault::FullRestart.draw_length());
    let (straggler, lateness) = (within(0..parts.len()), millis(1.0, 12_000.0));
    let spread = Duration::from_secs(1);
    let absence = (length + lateness + spread).max(EXIT_TIME);
    run.shelters.allow_recovery(&parts, absence + WITNESS_WAIT + RECONNECT_TIME);
    note!("FAULT FullRestart begins, for {length:.3?}, orderly: {is_orderly}");
    parts.iter().for_each(|part| run.act(*part, if is_orderly { Action::Terminate } else { Action::Kill }));
    sleep(length).await;
    run.announce();
    let start = async |part: usize| {
        sleep(if part == straggler { lateness } else { spread.mul_f64(within(0.0..1.0)) }).await;
        run.act(part, Action::Start);
    };
    join_all(parts.iter().copied().map(start)).await;
    note!("FAULT FullRestart ends");
}
