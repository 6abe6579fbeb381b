//! The faults `ForeignWorker` and `ForeignFrontend`. An earlier cluster with the same name, secret, settings and
//! addresses runs first. One of its workers or frontends is forgotten when the cluster is set up anew, and comes back
//! later. Neither cluster may then adopt the other's parts.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::{Row, WorkerId};
use tokio::time::sleep;

use super::{Fault, order};
use crate::clients::lifetimes::Lifetimes;
use crate::clients::recovery;
use crate::disk::Disk;
use crate::os::random::{chance, pick, within};
use crate::run::{Run, Violation};
use crate::trace::note;
use crate::world::{Action, Program};

/// The prefix of the uuids of the earlier cluster's workers, which tells them from those of the cluster under test.
const EARLIER: &str = "earlier";
const ORDERS_MAX: usize = 40;
const ORDER_INTERVAL: Duration = Duration::from_millis(150);

/// A worker of the earlier cluster whose disk was kept.
pub(crate) struct Foreigner {
    id: WorkerId,
    /// The machine that the foreign worker ran on, where a member of the later cluster runs.
    machine: usize,
    disk: Disk,
    /// The rows without an expiry that the earlier cluster's clients had stored on this disk.
    rows: Vec<Row>,
}

/// Runs the earlier cluster on the machines of the later one, with a further frontend. That frontend is left paused
/// under `Fault::ForeignFrontend`, and is otherwise switched off. Returns the worker whose disk is kept.
pub(crate) async fn run_earlier_cluster(run: &Arc<Run>) -> Result<Foreigner, String> {
    let scenario = &run.scenario;
    let (kept, forgotten) = (within(scenario.worker_machines()), scenario.foreign_frontend_machine());
    let (own_prefix, others_prefix) = pick(&[("", ""), ("old-", ""), ("old-", "old-")]);
    let id = |machine| {
        let prefix = if machine == kept { own_prefix } else { others_prefix };
        WorkerId::new(&format!("{prefix}{}", scenario.name(machine))).expect("a valid name")
    };
    let frontends: Vec<_> = (0..scenario.frontends).chain([forgotten]).collect();
    for &machine in &frontends {
        // It would claim the outbox, and so rightly keep the later cluster out.
        let mut config = tercet_config::Config { outbox: None, ..scenario.frontend_config(machine) };
        config.workers.iter_mut().zip(scenario.worker_machines()).for_each(|(it, at)| it.id = id(at));
        run.act(machine, Action::Install(Program::frontend(config)));
        run.act(machine, Action::Start);
    }
    let mut disks = Vec::new();
    for machine in scenario.worker_machines() {
        let (mut config, disk) = (scenario.worker_config(machine), Disk::new(&format!("{EARLIER}{machine}")));
        (config.id, config.frontends) = (id(machine), scenario.frontend_addresses(true));
        run.act(machine, Action::Install(Program::worker(config, &disk)));
        run.act(machine, Action::Start);
        disks.push(disk);
    }
    recovery::await_start(run, &disks).await?;
    Lifetimes::default().lay_down(run, &disks).await?;

    // Each order raises the number of the configuration. With several shards, there may be no standby.
    let disk = &disks[kept - scenario.frontends];
    let wanted = disk.records().number() + within(3..=8);
    for _ in (0..ORDERS_MAX).take_while(|_| disk.records().number() < wanted) {
        let path = match scenario.shards {
            1 => format!("/admin/failover?to={}", scenario.name(pick(&frontends))),
            _ => format!("/admin/shards?count={}", within(2..=4)),
        };
        order(run, "POST", &path).await;
        sleep(ORDER_INTERVAL).await;
    }
    run.act(forgotten, if scenario.has(Fault::ForeignFrontend) { Action::Pause } else { Action::SwitchOff });
    (0..scenario.client_machine()).for_each(|part| run.act(part, Action::SwitchOff));

    let (disk, has_identity) = (disk.copy(EARLIER), chance(0.6));
    if !has_identity {
        disk.strip_cluster_identity();
    }
    note!("the earlier cluster ends at number {}, identity kept: {has_identity}", disk.records().number());
    let mut rows = disk.rows();
    rows.retain(|row| !row.key.database().is_hidden() && row.content.expires_at().is_none());
    Ok(Foreigner { id: id(kept), machine: kept, disk, rows })
}

pub(super) async fn switch_worker_on(run: &Run) {
    let foreigner = run.foreigner.get().expect("the earlier cluster has run");
    let (machine, mut config) =
        (run.scenario.foreign_worker_machine(), run.scenario.worker_config(foreigner.machine));
    config.id = foreigner.id.clone();
    config.advertise = chance(0.3).then(|| config.grpc_listen.to_string());
    note!("FAULT ForeignWorker is {}, and advertises {:?}", config.id, config.advertise);
    run.act(machine, Action::SwitchOff);
    run.act(machine, Action::Install(Program::worker(config, &foreigner.disk)));
    visit(run, Fault::ForeignWorker, machine, [Action::Start, Action::SwitchOff]).await;
}

/// Whether the seed switches on a foreign worker that has the id `worker`.
pub(crate) fn has_namesake(run: &Run, worker: &str) -> bool {
    run.scenario.has(Fault::ForeignWorker) && run.foreigner.get().is_some_and(|it| it.id.as_str() == worker)
}

pub(super) async fn resume_frontend(run: &Run) {
    let machine = run.scenario.foreign_frontend_machine();
    visit(run, Fault::ForeignFrontend, machine, [Action::Resume, Action::Pause]).await;
}

/// Brings a part of the earlier cluster up on `machine` for a while. Sometimes it is never removed, and the cluster has
/// to work beside it to the end.
async fn visit(run: &Run, fault: Fault, machine: usize, [come, go]: [Action; 2]) {
    note!("FAULT {fault:?} begins");
    run.act(machine, come);
    sleep(fault.draw_length()).await;
    if chance(0.7) {
        note!("FAULT {fault:?} ends");
        run.act(machine, go);
    }
}

/// Checks that neither cluster has taken the other's configuration or workers, and that the foreign worker still has
/// its rows.
pub(crate) fn check_disks(run: &Run) {
    let Some(Foreigner { disk, rows, .. }) = run.foreigner.get() else { return };
    let members = run.scenario.worker_machines().map(|it| (run.scenario.name(it), run.disk(it), false));
    for (name, disk, is_earlier) in members.chain([("the foreign worker".to_owned(), disk, true)]) {
        if let Some(uuid) = disk.records().member_uuids().find(|it| it.starts_with(EARLIER) != is_earlier) {
            run.report(Violation::Adopted, format!("the ring of {name} has `{uuid}` of the other cluster"));
        }
    }
    if let gone @ 1.. = rows.iter().filter(|row| !disk.holds(&row.key)).count() {
        run.report(Violation::Deleted, format!("the foreign worker lost {gone} of {} rows", rows.len()));
    }
}
