//! Checks of a running cluster, as its frontend sees it.

use tercet_common::UnixMillis;
use tercet_coordinator::status::{Breaker, ClusterStatus, Health, Role, WorkerStatus, shared_address};

use super::{archive, postgres};
use crate::datadir::DataDir;
use crate::findings::{Level, Report, machine};
use crate::frontend::{Frontend, FrontendAt};
use crate::up::preflight;

const SLOW_COMMIT_MICROS: u64 = 100_000;

pub(super) async fn check(report: &mut Report, at: &FrontendAt) {
    let local = DataDir::locate(at.place.data_dir.as_deref()).ok();
    let local = local.filter(|dir| at.rest.is_none() && dir.running().is_some());
    let asked = UnixMillis::now().0;
    match async { Frontend::find(at)?.cluster_status().await? }.await {
        Ok((status, _)) => {
            judge(report, &status);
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
            // The disks of a local cluster are checked with its databases.
            for worker in status.workers.iter().filter(|_| local.is_none()) {
                worker
                    .disk_free_bytes
                    .into_iter()
                    .for_each(|free| machine::disk(report, worker.id.as_str(), free));
            }
            // The keys here may have fewer rights than those of the frontends, whose own word counts.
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
    if let Some(dir) = local {
        for worker in preflight::workers(&dir) {
            postgres::check(report, &worker).await;
        }
        preflight::certificates(&dir).iter().for_each(|path| machine::certificate_file(report, path));
    }
}

fn judge(report: &mut Report, status: &ClusterStatus) {
    let advice = "bring back the workers named below; `tercet status` shows the progress of repairs";
    match status.partitions.under_replicated {
        _ if !status.ready => report.problem("cluster", "some keys cannot be read or written", advice),
        0 if status.damaged_workers().any(|(_, damage)| damage.is_unrepaired()) => {}
        0 => report.ok("cluster", format!("every key has {} replicas", status.replicas)),
        count => report.warning("cluster", format!("{count} partitions lack a replica"), advice),
    }
    for obstacle in &status.start_obstacles {
        report.problem("cluster", obstacle, "bring missing workers back, and restart no frontend meanwhile");
    }
    for worker in &status.refused_workers {
        report.problem("cluster", worker, "stop that process, and see the runbook under WorkerRefused");
    }
    for (part, finding) in status.wrong_clocks() {
        report.problem(&part, finding, "run NTP on every machine, and see the runbook under ClockSkew");
    }
    for stall in &status.stalls {
        report.problem(
            "cluster",
            stall,
            "look at the workers' disks, and see the runbook under ShardStalled",
        );
    }
    let advice = "give each its own `resp-advertise`, which several shards need";
    match shared_address(&status.frontends) {
        Some(shared) if status.is_sharded() => report.problem("frontends", shared, advice),
        Some(shared) => report.warning("frontends", shared, advice),
        None => {}
    }
    if status.damaged.count > 0 {
        report.problem(
            "data",
            &status.damaged,
            "save the stored bytes as the runbook says under DamagedKeys, then DEL or SET each key",
        );
    }
    judge_damage(report, status);
    match &status.archive {
        Some(archive) if archive.problem.is_some() => report.problem(
            "archive",
            archive,
            "run `tercet doctor frontend` with its settings, and see the runbook under ArchiveBehind; clients are not affected",
        ),
        Some(archive) if !archive.has_base => {
            report.warning("archive", archive, "wait for the base: new writes cannot be restored without it")
        }
        Some(archive) => report.ok("archive", archive),
        None => {}
    }
    if status.workers.len() == status.replicas {
        report.warning("cluster", "no spare worker can take over from one that fails", "add a worker");
    }
    let versions = status.versions();
    if versions.are_mixed() {
        report.warning("cluster", format!("versions are {versions}"), "finish the upgrade");
    }
    status.workers.iter().for_each(|worker| judge_worker(report, worker));
}

fn judge_damage(report: &mut Report, status: &ClusterStatus) {
    for obstacle in status.damage_obstacles() {
        report.problem(
            "data",
            obstacle,
            "bring missing workers back, or see the runbook under DamageUnrepaired",
        );
    }
    for (worker, damage) in status.damaged_workers() {
        if damage.is_unrepaired() {
            let advice = "keep all workers running; if it stays, see the runbook under DamageUnrepaired";
            report.problem(worker.as_str(), damage, advice);
        } else {
            report.warning(worker.as_str(), damage, "check its disk and memory, and run `tercet scrub`");
        }
    }
}

fn judge_worker(report: &mut Report, worker: &WorkerStatus) {
    let (id, address) = (worker.id.as_str(), worker.address.as_deref().unwrap_or("its address"));
    let examine = "read its log, and run `tercet doctor worker` with its settings";
    if worker.role == Role::Leaving && worker.partitions == 0 {
        report.ok(id, "drained");
    } else if worker.database_commits == Some(false) {
        report.problem(id, "its PostgreSQL does not commit", examine);
    } else if worker.health != Health::Alive && worker.partitions == 0 {
        report.warning(id, "it is gone, and the others hold its share", "start it, unless it was retired");
    } else if worker.health != Health::Alive {
        report.problem(id, "its heartbeats do not arrive", examine);
    } else if worker.breaker != Breaker::Closed && worker.partitions > 0 {
        let advice = "open that port, or correct the worker's setting `advertise`";
        report.problem(id, format!("the frontend gets no answers from {address}"), advice);
    } else if let Some(micros) = worker.commit_micros.filter(|micros| *micros > SLOW_COMMIT_MICROS) {
        report.warning(id, format!("a commit took {} ms", micros / 1000), "check the load on its disk");
    } else {
        report.ok(id, format!("alive at {address}"));
    }
}
