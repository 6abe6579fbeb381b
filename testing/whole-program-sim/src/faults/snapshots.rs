//! The faults `Clones` and `RestoredDisk`, in which an operator boots snapshots of the workers' disks beside the
//! originals, or in their place.

use std::collections::BTreeSet;
use std::time::Duration;

use tercet_common::Row;
use tercet_common::sync::HighWaterMark;
use tokio::time::sleep;

use super::{Fault, RECONNECT_TIME};
use crate::disk::{Disk, Records};
use crate::os::random::{chance, millis, pick, within};
use crate::run::{Run, Violation, eventually};
use crate::trace::note;
use crate::world::{Action, Program};

/// The time that a cloned worker needs to start and register, and each frontend to ask the original worker, so that the
/// clone is refused.
const REFUSAL_TIME: Duration = Duration::from_millis(1_500);
/// The time in which a high-water mark reaches the witnesses, unless other faults are in the way.
const WITNESS_TIME: Duration = Duration::from_secs(8);
/// The longest time for which other faults may delay the discovery of a rollback.
const DISCOVERY_TIME: Duration = Duration::from_mins(2);

/// Starts clones of some workers from snapshots of their disks. Only a live original tells a clone from a worker that
/// has moved, so the originals and the frontends are spared until the clones have registered.
pub(super) async fn boot_clones(run: &Run) {
    let scenario = &run.scenario;
    let (count, mut originals) = (pick(&[1, 2, scenario.stayers().len()]), BTreeSet::new());
    while originals.len() < count {
        originals.insert(within(scenario.stayers()));
    }
    let spared = (0..scenario.frontends).chain(originals.iter().copied()).collect();
    let shelter = run.shelters.shelter(&spared).await;
    run.shelters.await_recovery(&spared).await;
    // A fresh snapshot has lost nothing that a witness knows of.
    let (are_fresh, mut clones) = (chance(0.5), Vec::new());
    for original in originals {
        let disk = run.disk(original).copy(&format!("clone{}", run.unique()));
        clones.push((original, contents(&disk), disk));
        if !are_fresh {
            sleep(millis(10.0, 1_500.0)).await;
        }
    }
    let has_own_address = chance(0.5);
    for (original, _, disk) in &clones {
        note!("FAULT Clones of {} begins, own address: {has_own_address}", scenario.name(*original));
        let (machine, mut config) = (scenario.clone_machine(*original), scenario.worker_config(*original));
        config.advertise = (!has_own_address).then(|| config.grpc_listen.to_string());
        run.act(machine, Action::Install(Program::worker(config, disk)));
        run.act(machine, Action::Start);
    }
    sleep(REFUSAL_TIME).await;
    drop(shelter);
    run.end_staging(true);
    sleep(Fault::Clones.draw_length()).await;
    note!("FAULT Clones ends");
    for (original, before, disk) in clones {
        run.act(scenario.clone_machine(original), Action::SwitchOff);
        let name = scenario.name(original);
        if contents(&disk) != before {
            run.report(Violation::Adopted, format!("a frontend has written to a clone of {name}"));
        }
        if run.disk(original).records().uuid != before.uuid && !scenario.has(Fault::RestoredDisk) {
            run.report(Violation::Adopted, format!("{name} gave up its identity because of a clone"));
        }
    }
}

/// The parts of a disk that change only at a frontend's request.
#[derive(PartialEq)]
struct Contents {
    number: u64,
    uuid: String,
    marks: Vec<HighWaterMark>,
    rows: Vec<Row>,
}

fn contents(disk: &Disk) -> Contents {
    let records = disk.records();
    Contents { number: records.number(), uuid: records.uuid, marks: records.marks, rows: disk.rows() }
}

/// Sets a worker's disk back to an earlier snapshot, within the limits of `docs/protocol/repair.md#lost-data`. Every
/// other worker is a witness of the rollback, so any of them may be missing. The worker is not restarted again before
/// it is found out.
pub(super) async fn restore_disk(run: &Run) {
    let (scenario, workers) = (&run.scenario, run.scenario.worker_machines());
    // Only one copy may be lost, and damage goes to the first worker.
    let worker = if scenario.has(Fault::Damage) { workers.start } else { within(scenario.stayers()) };
    let (name, disk, spared) = (scenario.name(worker), run.disk(worker), BTreeSet::from([worker]));
    let (snapshot, then) = (disk.memory.snapshot(), disk.records());
    let others =
        || run.workers().into_iter().filter(|other| *other != worker).map(|other| run.disk(other).records());
    let is_later = |mark: &HighWaterMark| mark.uuid == then.uuid && mark.journal_seq > then.journal_seq;
    if !eventually(WITNESS_TIME, || others().all(|other| other.marks.iter().any(is_later))).await {
        run.end_staging(false);
        return note!("FAULT RestoredDisk of {name} is left out, for lack of witnesses");
    }
    let _shelter = run.shelters.shelter(&spared).await;
    note!("FAULT RestoredDisk of {name} begins, back to journal seq {}", then.journal_seq);
    run.end_staging(true);
    run.act(worker, Action::SwitchOff);
    sleep(millis(5.0, 4_000.0)).await;
    disk.memory.restore(&snapshot);
    run.act(worker, Action::Start);
    let is_member = |other: Records| other.member_uuids().any(|uuid| uuid == then.uuid);
    if !eventually(DISCOVERY_TIME, || disk.records().uuid != then.uuid || !others().any(is_member)).await {
        run.report(Violation::Adopted, format!("{name} kept its place, though its disk was rolled back"));
    }
    note!("FAULT RestoredDisk of {name} ends");
    run.shelters.allow_recovery(&spared, RECONNECT_TIME);
}
