//! What goes wrong, and what operators order meanwhile. Each kind comes again and again, whatever
//! the other kinds do.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::clients::http;
use crate::damage;
use crate::os::clock;
use crate::os::random::{chance, millis, pick, within};
use crate::run::Run;
use crate::scenario::frontend_name;
use crate::trace::note;
use crate::world::Action;

/// How long an operator waits for the reply to an order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Crash,
    /// A crash of which the others hear nothing until the machine is back.
    PowerLoss,
    Sigterm,
    Pause,
    /// From the other parts, and sometimes from clients too.
    CutOff,
    /// Of some wires from or to one machine.
    OneWayCut,
    StalledDisk,
    AllDisksStalled,
    DatabaseRestart,
    Failover,
    Resharding,
    Drain,
    /// To some rows, always of the same worker.
    Damage,
}

impl Fault {
    pub(crate) const ALL: [Self; 13] = [
        Self::Crash,
        Self::PowerLoss,
        Self::Sigterm,
        Self::Pause,
        Self::CutOff,
        Self::OneWayCut,
        Self::StalledDisk,
        Self::AllDisksStalled,
        Self::DatabaseRestart,
        Self::Failover,
        Self::Resharding,
        Self::Drain,
        Self::Damage,
    ];

    /// How likely a seed is to have it, beside the others.
    pub(crate) fn weight(self) -> f64 {
        match self {
            Self::Failover | Self::Resharding => 1.6,
            Self::Crash | Self::Pause | Self::AllDisksStalled => 1.2,
            Self::Sigterm | Self::CutOff | Self::OneWayCut | Self::Damage => 0.8,
            Self::PowerLoss | Self::StalledDisk | Self::DatabaseRestart | Self::Drain => 0.5,
        }
    }

    /// Begins none after `until`, and returns when the last one has ended.
    pub(crate) async fn repeat(self, run: Arc<Run>, until: Duration) {
        loop {
            run.dawdle(run.scenario.length).await;
            if clock::now() >= until {
                return;
            }
            run.announce();
            self.happen(&run).await;
        }
    }

    async fn happen(self, run: &Run) {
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
                let others = parts.filter(|_| chance(share));
                (
                    Some(part),
                    others.map(|other| if is_inward { cut(other, part) } else { cut(part, other) }).collect(),
                )
            }
            Self::StalledDisk => (Some(worker), vec![stall(worker)]),
            Self::AllDisksStalled => (None, scenario.worker_machines().map(stall).collect()),
            Self::DatabaseRestart => {
                note!("FAULT {self:?} of {}", scenario.name(worker));
                return run.act(worker, Action::RestartDatabase);
            }
            Self::Damage => return damage::inflict(run),
            Self::Failover if chance(0.5) => return order(run, "POST", "/admin/failover").await,
            Self::Failover => {
                let successor = frontend_name(within(0..scenario.frontends));
                return order(run, "POST", &format!("/admin/failover?to={successor}")).await;
            }
            Self::Resharding => {
                return order(run, "POST", &format!("/admin/shards?count={}", pick(&[1, 1, 2, 3, 4]))).await;
            }
            Self::Drain => {
                let path = format!("/admin/workers/{}/drain", scenario.name(worker));
                order(run, "POST", &path).await;
                sleep(millis(10.0, 2_000.0)).await;
                return order(run, "DELETE", &path).await;
            }
        };
        let length = self.draw_length();
        if matches!(self, Self::Pause | Self::CutOff | Self::PowerLoss) {
            run.put_out_of_reach(part, length);
        }
        let victim = victim.map(|victim| format!(" of {}", scenario.name(victim))).unwrap_or_default();
        note!("FAULT {self:?}{victim} begins, for {length:.3?}");
        if self == Self::OneWayCut {
            note!("FAULT cuts {:?}", steps.iter().map(|(from, cut, _)| (from, cut)).collect::<Vec<_>>());
        }
        steps.iter().for_each(|(machine, begin, _)| run.act(*machine, *begin));
        sleep(length).await;
        note!("FAULT {self:?}{victim} ends");
        run.announce();
        steps.iter().for_each(|(machine, _, end)| run.act(*machine, *end));
    }

    /// Some outlast every timeout in the code.
    fn draw_length(self) -> Duration {
        match within(0.0..1.0) {
            ..0.02 => millis(15_000.0, 40_000.0),
            ..0.1 => millis(4_000.0, 15_000.0),
            ..0.5 if self == Self::AllDisksStalled => millis(4_000.0, 15_000.0),
            ..0.7 => millis(600.0, 4_000.0),
            _ => millis(5.0, 600.0),
        }
    }
}

async fn order(run: &Run, method: &str, path: &str) {
    _ = timeout(ORDER_TIMEOUT, http::request(within(0..run.scenario.frontends), method, path)).await;
}
