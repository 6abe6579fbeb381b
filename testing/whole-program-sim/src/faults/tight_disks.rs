//! The fault `TightDisks`: disks have little room while a worker is lost, is drained, or has writes to catch up on. The
//! copies and repairs that follow must leave each disk's reserve free.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tercet_ring::ring::REPLICAS;
use tokio::time::sleep;

use super::{RECONNECT_TIME, order};
use crate::clients::cold;
use crate::disk::{Capacity, ColdRows};
use crate::os::random::{chance, millis, pick, within};
use crate::run::{Run, Violation};
use crate::trace::note;
use crate::world::Action;

/// The choices for a tight disk's free space beyond 1.5 times its reserve, as shares of the size of the cold data. When
/// one of four workers is lost, each survivor needs about a quarter.
const ROOM_SHARES: [f64; 5] = [0.0, 0.05, 0.2, 0.3, 1.0];
/// The least free space, in bytes, that a tight disk must keep. It is below the reserve because a put that a frontend
/// sends again may bring a cold row too, so a few rows in the reserve prove nothing.
const FREE_BYTES_MIN: u64 = Capacity::RESERVE_BYTES * 3 / 4;
/// The time in which written keys reach the disks, unless other faults are in the way.
const SETTLING_TIME: Duration = Duration::from_secs(1);
/// The time after which the frontend has heard of every disk's size.
const REPORTING_TIME: Duration = Duration::from_millis(2_500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Loss,
    Drain,
    /// A worker is away while the cold keys are written, and then returns and has to catch up on them.
    Return,
}

pub(super) async fn happen(run: &Arc<Run>) {
    let (scenario, worker) = (&run.scenario, within(run.scenario.stayers()));
    let (name, victims) = (scenario.name(worker), BTreeSet::from([worker]));
    let event = pick(&[Event::Loss, Event::Loss, Event::Drain, Event::Return]);
    let _exposed = run.shelters.expose(&victims).await;
    if event == Event::Return {
        run.act(worker, Action::Kill);
    }
    cold::write(run).await;
    sleep(SETTLING_TIME).await;
    let cold = settled_cold_rows(run, REPLICAS - usize::from(event == Event::Return));
    // A disk may be filled up to its reserve by repairs. If two were, clients would rightly be refused.
    let only = (event == Event::Return).then_some(worker);
    for machine in scenario.worker_machines().filter(|machine| only.is_none_or(|only| only == *machine)) {
        let room = (pick(&ROOM_SHARES) * (cold::KEYS * cold::VALUE_BYTES) as f64) as u64;
        let (disk, free_bytes) = (run.disk(machine), Capacity::RESERVE_BYTES * 3 / 2 + room);
        note!("FAULT TightDisks leaves {free_bytes} bytes free on {}", scenario.name(machine));
        let capacity = Capacity::leaving(free_bytes, cold.clone(), disk);
        *disk.capacity.lock() = Some(capacity);
    }
    // Without this wait, a move may begin that does not fit, and the workers have to refuse it.
    if event != Event::Return && chance(0.6) {
        sleep(REPORTING_TIME).await;
    }
    note!("FAULT TightDisks begins with the {event:?} of {name}, and {} cold rows", cold.len());
    run.announce();
    let drain = format!("/admin/workers/{name}/drain");
    match event {
        Event::Loss => run.act(worker, Action::Kill),
        Event::Drain => order(run, "POST", &drain).await,
        Event::Return => run.act(worker, Action::Start),
    }
    sleep(millis(4_000.0, 15_000.0)).await;
    match event {
        Event::Loss => run.act(worker, Action::Start),
        Event::Drain => order(run, "DELETE", &drain).await,
        Event::Return => {}
    }
    sleep(millis(100.0, 4_000.0)).await;
    note!("FAULT TightDisks ends");
    run.shelters.allow_recovery(&victims, RECONNECT_TIME);
    for machine in scenario.worker_machines() {
        let disk = run.disk(machine);
        disk.usage();
        let least = disk.capacity.lock().take().map(|capacity| capacity.least_free_bytes);
        if let Some(least) = least.filter(|least| *least < FREE_BYTES_MIN) {
            let name = scenario.name(machine);
            run.report(Violation::Reserve, format!("copying has left only {least} bytes free on {name}"));
        }
    }
}

/// Returns the versions of cold keys that at least `replicas` workers hold. Only copies and repairs bring those to
/// further disks. A client's put of any other version may still wait behind a stalled disk.
fn settled_cold_rows(run: &Run, replicas: usize) -> ColdRows {
    let mut copies = BTreeMap::<_, usize>::new();
    let rows = run.workers().into_iter().flat_map(|worker| run.disk(worker).rows());
    for row in rows.filter(|row| cold::is_cold(&row.key)) {
        *copies.entry(((row.key.partition(), row.key.hash()), row.ballot)).or_default() += 1;
    }
    Arc::new(
        copies.into_iter().filter(|(_, copies)| *copies >= replicas).map(|(version, _)| version).collect(),
    )
}
