//! Checks of a running cluster, as its frontend sees it.

use tercet_common::UnixMillis;
use tercet_coordinator::health::{CLUSTER, Condition, Severity};
use tercet_coordinator::overview::{FailureCost, worker_state};
use tercet_coordinator::status::{ClusterStatus, WorkerStatus, counted, shared_address};
use tercet_ring::REPLICAS;

use super::{archive, postgres};
use crate::findings::{Level, Report, machine};
use crate::frontend::{Frontend, FrontendAt};
use crate::node::{self, Trouble};
use crate::settings::ProcessEnvironment;
use crate::settings::spelling::refuse_misspelt_variables;
use crate::up::preflight;

pub(super) async fn check(report: &mut Report, at: &FrontendAt) {
    let local = at.local_dir().filter(|dir| dir.running().is_some());
    if let Err(problems) = refuse_misspelt_variables(&ProcessEnvironment) {
        report.settings(Some(problems.into()));
    }
    let asked = UnixMillis::now().0;
    match async { Frontend::find(at)?.cluster_status().await? }.await {
        Ok((status, _)) => {
            show(report, &status);
            // The time of a heartbeat plus its age is the present of the active frontend, to which a standby relays.
            let clock = |w: &WorkerStatus| w.last_heartbeat_ms?.checked_add_unsigned(w.heartbeat_age_ms?);
            if let Some(clock) = status.workers.iter().find_map(clock) {
                machine::clock(
                    report,
                    if status.frontends.len() > 1 && !status.is_sharded() {
                        "active frontend"
                    } else {
                        "frontend"
                    },
                    clock.saturating_sub(clock.max(asked).min(UnixMillis::now().0)),
                );
            }
            // This process may have fewer rights to the archive than the frontends, whose own report is what
            // counts.
            if let Some(archive) = status.archive.filter(|archive| archive.location.starts_with("s3://"))
                && std::env::var_os("AWS_ACCESS_KEY_ID").is_some_and(|id| !id.is_empty())
            {
                archive::check(report, &archive.location, Level::Warning).await;
            }
        }
        Err(error) => {
            let advice = "name it with --rest; if it does not start, try `tercet doctor up` or `tercet doctor frontend`";
            report.problem("frontend", error, advice);
        }
    }
    for Trouble { id, state, remedies } in node::troubles(at) {
        report.warning(&id, state, &remedies.join("; "));
    }
    if let Some(dir) = local {
        for worker in preflight::workers(&dir) {
            postgres::check(report, &worker, None).await;
        }
        preflight::certificates(&dir).iter().for_each(|path| machine::certificate_file(report, path));
    }
}

/// Adds the cluster's status to the doctor's report: its health conditions, the parts that are well, and advice on
/// how it could be set up better.
fn show(report: &mut Report, status: &ClusterStatus) {
    let is_well = |part: &str| status.conditions().iter().all(|it| it.part != part);
    if status.worst().is_none() {
        report
            .ok(CLUSTER, format!("every key has {}", counted(status.replicas as u64, "replica", "replicas")));
    }
    for Condition { name, severity, part, cause, remedy } in status.conditions() {
        let level = if *severity == Severity::Warning { Level::Warning } else { Level::Problem };
        report.add(level, part, cause, &format!("{remedy} (runbook: {name})"));
    }
    if let Some(archive) = status.archive.as_ref().filter(|_| is_well("archive")) {
        report.ok("archive", archive);
    }
    for worker in status.workers.iter().filter(|worker| is_well(worker.id.as_str())) {
        let address = worker.address.as_ref().filter(|_| !worker.is_drained());
        let place = address.map_or_default(|address| format!(" at {address}"));
        report.ok(worker.id.as_str(), format!("{}{place}", worker_state(worker)));
    }
    let cost = FailureCost::of(status);
    if status.one_database {
        return report.ok(CLUSTER, &cost);
    }
    let advice =
        if cost.has_standby { "" } else { "start another frontend, as with `tercet up --frontends 2`" };
    report.add(if cost.is_least { Level::Ok } else { Level::Warning }, CLUSTER, &cost, advice);
    if status.workers.iter().filter(|worker| !worker.is_drained()).count() <= REPLICAS {
        report.warning(CLUSTER, "no spare worker can take over from one that fails", "add a worker");
    }
    if let Some(shared) = shared_address(&status.frontends).filter(|_| !status.is_sharded()) {
        report.warning("frontends", shared, "give each its own `resp-advertise`, which several shards need");
    }
}
