//! Injects the faults of a seed, and the orders that operators give meanwhile. Each kind of fault repeats at random
//! times, independently of the other kinds, except where a [shelter] holds it back.

pub(crate) mod clocks;
pub(crate) mod foreign;
mod maintenance;
pub(crate) mod shelter;
mod snapshots;
mod tight_disks;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use tokio::time::{sleep, timeout};

use crate::clients::http;
use crate::damage;
use crate::os::random::{chance, millis, pick, within};
use crate::run::Run;
use crate::scenario::frontend_name;
use crate::trace::note;
use crate::world::Action;

/// How long an operator waits for the reply to an order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time within which a frontend or worker, after a fault, has opened its database and is in touch with all others.
const RECONNECT_TIME: Duration = Duration::from_secs(5);
/// How long a frontend or worker may take to exit after SIGTERM.
const EXIT_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Fault {
    Crash,
    /// A crash of which the others hear nothing until the machine is back.
    PowerLoss,
    Sigterm,
    Pause,
    /// One machine is cut off from the other parts, and sometimes from clients too.
    CutOff,
    /// Some wires from or to one machine are cut in one direction.
    OneWayCut,
    StalledDisk,
    AllDisksStalled,
    /// Rows and promises do not fit on one or two disks, though the test commit does.
    FullDisks,
    /// The stored rows nearly fill the disks, and a worker is lost, is drained or returns.
    TightDisks,
    DatabaseRestart,
    Failover,
    Resharding,
    /// A drain that is cancelled a little later.
    Drain,
    /// Up to three of six workers are drained, and switched off for good.
    Removal,
    /// All frontends and workers stop at once, and start again.
    FullRestart,
    /// Some stored rows are damaged, always at the same worker.
    Damage,
    /// A worker of an earlier cluster is switched on.
    ForeignWorker,
    /// A paused frontend of an earlier cluster goes on.
    ForeignFrontend,
    /// Snapshots of some workers' disks are booted beside the originals.
    Clones,
    /// A worker restarts at another address.
    Move,
    /// One worker goes back to a snapshot.
    RestoredDisk,
    /// One machine's wall clock jumps, and is put right later.
    ClockStep,
}

impl Fault {
    pub(crate) fn is_foreign(self) -> bool {
        matches!(self, Self::ForeignWorker | Self::ForeignFrontend)
    }

    /// Whether this fault is one of the operators' mistakes that could lead the cluster to delete data.
    pub(crate) fn is_mistake(self) -> bool {
        self.is_foreign() || matches!(self, Self::Clones | Self::RestoredDisk | Self::ClockStep)
    }

    /// Whether this fault is *staged*: it waits for its preconditions, which may take longer than the other faults
    /// last. When it begins, the other faults get another round beside it. A staged fault happens only once, because a
    /// second restored disk could lose a second copy.
    pub(crate) fn is_staged(self) -> bool {
        matches!(self, Self::Clones | Self::RestoredDisk | Self::Removal)
    }

    /// Returns the relative weight of this kind of fault: the higher it is, the more seeds have the fault.
    pub(crate) fn weight(self) -> f64 {
        match self {
            Self::Failover | Self::Resharding => 1.6,
            Self::Crash | Self::Pause | Self::AllDisksStalled => 1.2,
            Self::Sigterm | Self::CutOff | Self::OneWayCut | Self::Damage => 0.8,
            Self::PowerLoss | Self::StalledDisk | Self::FullDisks | Self::DatabaseRestart | Self::Drain => {
                0.5
            }
            Self::ForeignWorker | Self::Clones | Self::ClockStep | Self::FullRestart | Self::TightDisks => {
                0.4
            }
            Self::ForeignFrontend | Self::Move | Self::RestoredDisk | Self::Removal => 0.25,
        }
    }

    /// Injects this kind of fault again and again, at random times. Returns when its last occurrence has ended, and no
    /// staged fault can start another round. A staged fault is injected only once.
    pub(crate) async fn repeat(self, run: Arc<Run>) {
        loop {
            run.sleep_until_event(run.scenario.length).await;
            if !self.is_staged() && !run.await_round().await {
                return;
            }
            run.announce();
            self.happen(&run).await;
            if self.is_staged() {
                return;
            }
        }
    }

    async fn happen(self, run: &Arc<Run>) {
        let scenario = &run.scenario;
        let (parts, worker) = (0..scenario.client_machine(), within(scenario.worker_machines()));
        let part = if chance(0.7) { within(0..scenario.frontends) } else { worker };
        let cut = |from, to| (from, Action::CutWireTo(to), Action::MendWireTo(to));
        let cut_off = |others: usize| (0..others).flat_map(move |other| [cut(part, other), cut(other, part)]);
        let stall = |worker| (worker, Action::StallDisk, Action::ResumeDisk);
        let crash = (part, Action::Kill, Action::Start);
        let (victim, steps): (_, Vec<_>) = match self {
            Self::Crash => (Some(part), vec![crash]),
            Self::PowerLoss => (Some(part), cut_off(parts.end + 1).chain([crash]).collect()),
            Self::Sigterm => (Some(part), vec![(part, Action::Terminate, Action::Start)]),
            Self::Pause => (Some(part), vec![(part, Action::Pause, Action::Resume)]),
            Self::CutOff => (Some(part), cut_off(parts.end + usize::from(chance(0.3))).collect()),
            Self::OneWayCut => {
                let (is_inward, share) = (chance(0.5), pick(&[0.4, 1.0]));
                let others: Vec<_> = parts.filter(|_| chance(share)).collect();
                note!("FAULT {self:?} will cut the wires with machines {others:?}, inward: {is_inward}");
                (
                    Some(part),
                    others
                        .into_iter()
                        .map(|other| if is_inward { cut(other, part) } else { cut(part, other) })
                        .collect(),
                )
            }
            Self::StalledDisk => (Some(worker), vec![stall(worker)]),
            Self::AllDisksStalled => (None, scenario.worker_machines().map(stall).collect()),
            Self::FullDisks => {
                let fill = |worker| (worker, Action::FillDisk, Action::FreeDisk);
                match chance(0.7) {
                    true => (Some(worker), vec![fill(worker)]),
                    false => (None, vec![fill(worker), fill(within(scenario.worker_machines()))]),
                }
            }
            Self::Move => {
                (Some(worker), vec![(worker, Action::Move { is_silent: chance(0.5) }, Action::Start)])
            }
            Self::DatabaseRestart => {
                run.shelters.strike(worker).await;
                note!("FAULT {self:?} of {}", scenario.name(worker));
                return run.act(worker, Action::RestartDatabase);
            }
            Self::Damage => {
                run.shelters.strike(scenario.worker_machines().start).await;
                return damage::inflict(run);
            }
            Self::TightDisks => return tight_disks::happen(run).await,
            Self::ForeignWorker => return foreign::switch_worker_on(run).await,
            Self::ForeignFrontend => return foreign::resume_frontend(run).await,
            Self::Clones => return snapshots::boot_clones(run).await,
            Self::RestoredDisk => return snapshots::restore_disk(run).await,
            Self::ClockStep => return clocks::step(run).await,
            Self::Removal => return maintenance::remove_workers(run).await,
            Self::FullRestart => return maintenance::restart_everything(run).await,
            Self::Failover if chance(0.5) => return order(run, "POST", "/admin/failover").await,
            Self::Failover => {
                let successor = frontend_name(within(0..scenario.frontends));
                return order(run, "POST", &format!("/admin/failover?to={successor}")).await;
            }
            Self::Resharding => {
                return order(run, "POST", &format!("/admin/shards?count={}", pick(&[1, 1, 2, 3, 4]))).await;
            }
            Self::Drain => {
                let path = format!("/admin/workers/{}/drain", scenario.name(within(scenario.stayers())));
                order(run, "POST", &path).await;
                sleep(millis(10.0, 2_000.0)).await;
                return order(run, "DELETE", &path).await;
            }
        };
        let victims = victim.map_or_else(|| scenario.worker_machines().collect(), |it| BTreeSet::from([it]));
        let _exposed = run.shelters.expose(&victims).await;
        let length = self.draw_length();
        let absence = if self == Self::Sigterm { length.max(EXIT_TIME) } else { length };
        run.shelters.allow_recovery(&victims, absence + RECONNECT_TIME);
        if matches!(self, Self::Pause | Self::CutOff | Self::PowerLoss) {
            run.put_out_of_reach(part, length);
        }
        let victim = victim.map_or_default(|victim| format!(" of {}", scenario.name(victim)));
        note!("FAULT {self:?}{victim} begins, for {length:.3?}");
        steps.iter().for_each(|(machine, begin, _)| run.act(*machine, begin.clone()));
        sleep(length).await;
        note!("FAULT {self:?}{victim} ends");
        run.announce();
        steps.iter().for_each(|(machine, _, end)| run.act(*machine, end.clone()));
    }

    /// Draws how long one occurrence of this fault lasts. A few of the lengths outlast every timeout in the product.
    pub(crate) fn draw_length(self) -> Duration {
        match within(0.0..1.0) {
            ..0.02 => millis(15_000.0, 40_000.0),
            ..0.1 => millis(4_000.0, 15_000.0),
            ..0.5 if matches!(self, Self::AllDisksStalled | Self::FullDisks) => millis(4_000.0, 15_000.0),
            // Clones stay long enough for other faults to happen meanwhile.
            _ if self == Self::Clones => millis(600.0, 8_000.0),
            ..0.7 => millis(600.0, 4_000.0),
            _ => millis(5.0, 600.0),
        }
    }
}

pub(crate) async fn order(run: &Run, method: &str, path: &str) {
    order_at(within(0..run.scenario.frontends), method, path).await;
}

pub(crate) async fn order_at(frontend: usize, method: &str, path: &str) {
    _ = timeout(ORDER_TIMEOUT, http::request(frontend, method, path)).await;
}
