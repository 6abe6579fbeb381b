//! Checks the health conditions that frontends report: one must name the fault while clients' writes fail, and none may
//! stay after the faults have ended.

use std::sync::Arc;
use std::time::Duration;

use tercet_harness::status::{Condition, Status};
use tokio::time::{Instant, sleep, timeout};

use super::connection::{Reply, call_once, spawn_with_timeout};
use super::{http, recovery};
use crate::faults::{self, Fault, foreign};
use crate::run::{Run, Violation};
use crate::scenario::frontend_name;

const INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const FAILING_MAX: Duration = Duration::from_secs(10);
/// How long writes may go on failing after their cause has gone, until links and take-overs are tried again.
const AFTERMATH: Duration = Duration::from_secs(5);
/// How long health conditions may take to clear after the faults. It is long because a worker that has flapped waits
/// before it gets its share of the ring again.
const FADING_TIME: Duration = Duration::from_secs(150);

/// Fetches a frontend's `/admin/status`. Returns `None` if the frontend does not answer, which monitoring notices by
/// itself.
pub(crate) async fn status(frontend: usize) -> Option<Status> {
    let (_, body) = timeout(PROBE_TIMEOUT, http::request(frontend, "GET", "/admin/status")).await.ok()??;
    serde_json::from_str(&body).ok()
}

async fn conditions(frontend: usize) -> Option<Vec<Condition>> {
    Some(status(frontend).await?.conditions)
}

/// Sends a probing write to a frontend, following at most one MOVED, and returns whether it succeeded. Returns `None`
/// if a frontend does not accept the connection.
async fn write(run: Arc<Run>, mut frontend: usize) -> Option<bool> {
    for _ in 0..2 {
        match call_once(run.clone(), frontend, "INCR canary".to_owned()).await {
            reply if reply.moved_to().is_some() => frontend = reply.moved_to()?,
            Reply::Refused(why) if why == "no connection" => return None,
            reply => return Some(reply.numbers().is_some()),
        }
    }
    Some(false)
}

/// Writes at one frontend until the faults end. Once the writes have failed for [`FAILING_MAX`], it reads that
/// frontend's health conditions, and reports a violation if they do not explain the failure.
pub(super) async fn watch(run: Arc<Run>, frontend: usize) {
    let (mut served_at, mut silent_since) = (Instant::now(), None);
    while run.calm.run_until_cancelled(sleep(INTERVAL)).await.is_some() {
        if spawn_with_timeout(PROBE_TIMEOUT, write(run.clone(), frontend))
            .await
            .is_some_and(|it| it != Some(false))
        {
            (served_at, silent_since) = (Instant::now(), None);
        } else if served_at.elapsed() >= FAILING_MAX {
            let told =
                conditions(frontend).await.map(without_readers).filter(|told| !names_culprit(&run, told));
            silent_since = told.as_ref().map(|_| silent_since.unwrap_or_else(Instant::now));
            let grace = if told.as_ref().is_some_and(Vec::is_empty) { INTERVAL } else { AFTERMATH };
            if silent_since.is_some_and(|since| since.elapsed() >= grace) {
                run.report(
                    Violation::Health,
                    format!("writes at {} fail, and it says {told:?}", frontend_name(frontend)),
                );
            }
        }
    }
}

/// Returns the health conditions without those about followers, the archive and the outbox. These may well be behind while writes
/// fail, but that does not explain the failure.
fn without_readers(mut told: Vec<Condition>) -> Vec<Condition> {
    told.retain(|condition| {
        !matches!(
            &*condition.name,
            "FollowerBehind"
                | "FollowerGone"
                | "ArchiveBehind"
                | "ArchiveWithoutBase"
                | "OutboxBehind"
                | "OutboxFailures"
        )
    });
    told
}

/// Whether the health conditions in `told` explain why writes fail. If faults have struck only workers, a condition
/// must name one of those. Otherwise any condition will do, because a failed frontend cannot report, and the others
/// know only its address.
fn names_culprit(run: &Run, told: &[Condition]) -> bool {
    let struck = run.struck.lock();
    let workers_only = !struck.is_empty() && struck.iter().all(|machine| *machine >= run.scenario.frontends);
    told.iter().any(|it| !workers_only || struck.iter().any(|machine| run.scenario.name(*machine) == it.part))
}

/// Waits, after the faults, until every frontend has cleared its health conditions and no longer lists a removed
/// worker. Conditions whose cause is still there may stay. Reports a violation if that takes longer than
/// [`FADING_TIME`].
pub(crate) async fn check_calm(run: &Run) {
    let scenario = &run.scenario;
    let is_true = |condition: &Condition| match &*condition.name {
        "DamageFound" => scenario.has(Fault::Damage),
        "WorkerRefused" => scenario.has_foreigners(),
        // These machines of the earlier cluster have been seen, and have been switched off since.
        "WorkerGone" => condition.part.starts_with("old-"),
        "FrontendDown" => {
            scenario.frontend_addresses(true).pop().is_some_and(|it| condition.part.ends_with(&it))
        }
        _ => false,
    };
    let removed: Vec<_> = run.removed.lock().iter().map(|machine| scenario.name(*machine)).collect();
    // A foreign worker may call under the id of a removed one. If it advertises that one's address, no frontend can
    // reach it to find that it is foreign, so it is rightly listed for as long as it runs.
    let is_left = |status: &Status, worker: &str| {
        status.lists(worker) && !(foreign::has_namesake(run, worker) && status.hears(worker))
    };
    let none_is_left = || async {
        for frontend in 0..scenario.frontends {
            let status = status(frontend).await;
            if let Some(worker) =
                removed.iter().find(|it| status.as_ref().is_some_and(|all| is_left(all, it.as_str())))
            {
                // A frontend that was out of touch throughout the drain takes the worker for lost. So does one that
                // has heard its foreign namesake since.
                let was_out_of_touch = run.struck.lock().iter().any(|machine| *machine < scenario.frontends);
                if was_out_of_touch || foreign::has_namesake(run, worker) {
                    faults::order(run, "POST", &format!("/admin/workers/{worker}/drain")).await;
                }
                return Err(format!("{worker} was removed, but {} still lists it", frontend_name(frontend)));
            }
            let told = status.map(|status| status.conditions);
            if !told.as_ref().is_some_and(|told| told.iter().all(is_true)) {
                return Err(format!("the faults have ended, but {} says {told:?}", frontend_name(frontend)));
            }
        }
        Ok(())
    };
    if let Err(why) = recovery::retry(Instant::now() + FADING_TIME, none_is_left).await {
        run.report(Violation::Health, why);
    }
}
