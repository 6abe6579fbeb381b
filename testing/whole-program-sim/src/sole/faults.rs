//! The faults of `tercet serve` and of its database.

use std::time::Duration;

use tercet_worker::store::Flaw;
use tokio::time::sleep;

use super::Stage;
use super::rollbacks::Rollback;
use crate::os::clock;
use crate::os::random::{chance, millis, pick};
use crate::trace::note;
use crate::world::Action;

/// A fault of one process.
#[derive(Clone, Copy, Debug)]
pub(super) enum Mishap {
    Crash,
    Sigterm,
    Pause,
    /// The process is cut off from the database, and sometimes from the other processes. Clients still reach it.
    CutOff,
    /// The process crashes, and nobody hears of that.
    PowerLoss,
}

impl Mishap {
    pub(super) const ALL: [Self; 5] =
        [Self::Crash, Self::Sigterm, Self::Pause, Self::CutOff, Self::PowerLoss];

    /// Returns the time within which the manual promises a takeover.
    pub(super) fn takeover_time(self) -> Duration {
        Duration::from_secs(if matches!(self, Self::Crash | Self::Sigterm) { 3 } else { 15 })
    }
}

/// The end of the database's server, after which it has all commits or, in a rollback, only those of a snapshot.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outage {
    /// The server closes its connections.
    Restart,
    /// Another server takes the address. A client learns of that only when it sends something.
    Failover,
}

impl Stage {
    /// Lets a process have a fault for as long as `meanwhile` takes.
    pub(super) async fn strike(&self, machine: usize, mishap: Mishap, meanwhile: impl Future<Output = ()>) {
        use Action::{Pause, Resume, Start, SwitchOff, Terminate};
        note!("FAULT {mishap:?} of {}", self.run.scenario.name(machine));
        self.run.announce();
        let (begin, end): (&[Action], &[Action]) = match mishap {
            Mishap::Crash | Mishap::PowerLoss => (&[SwitchOff], &[Start]),
            Mishap::Sigterm => (&[Terminate], &[Start]),
            Mishap::Pause => (&[Pause], &[Resume]),
            Mishap::CutOff => (&[], &[]),
        };
        let unreached = match mishap {
            Mishap::CutOff if chance(0.5) => self.database.machine..self.database.machine + 1,
            Mishap::CutOff => 0..self.database.machine + 1,
            Mishap::PowerLoss => 0..self.run.scenario.machines(),
            _ => 0..0,
        };
        let change_wires = |change: fn(usize) -> Action| {
            for other in unreached.clone().filter(|other| *other != machine) {
                self.run.act(machine, change(other));
                self.run.act(other, change(machine));
            }
        };
        change_wires(Action::CutWireTo);
        begin.iter().for_each(|action| self.run.act(machine, action.clone()));
        meanwhile.await;
        note!("{mishap:?} of {} ends", self.run.scenario.name(machine));
        change_wires(Action::MendWireTo);
        end.iter().for_each(|action| self.run.act(machine, action.clone()));
    }

    pub(super) async fn interrupt(&self, outage: Outage) {
        note!("FAULT {outage:?} of the database");
        self.run.announce();
        if matches!(outage, Outage::Failover) {
            self.run.act(self.database.machine, Action::ResetConnections);
        }
        self.run.act(self.database.machine, Action::SwitchOff);
        sleep(millis(10.0, 3_000.0)).await;
        self.run.act(self.database.machine, Action::Start);
    }

    /// Runs `meanwhile`, and then sets the database back to its state from before: by a failover to a standby that has
    /// lagged, or by a restore, which leaves the connections and the lock alone.
    pub(super) async fn roll_back(&self, meanwhile: impl Future<Output = ()>) {
        let (disk, nanos) = (&self.database.disk.memory, || clock::now().as_nanos() as u64);
        let state = &self.database.state;
        let (snapshot, notices, kept) = (disk.snapshot(), state.lock().notices.clone(), nanos());
        let outbox = self.run.application.as_ref().map(|it| (it, it.back_up(&self.run)));
        note!("the database's state is kept, at commit {}", disk.journal_seq());
        meanwhile.await;
        note!("FAULT the database goes back from commit {}", disk.journal_seq());
        disk.restore(&snapshot);
        if let Some((application, backup)) = outbox {
            application.restore(backup);
        }
        state.lock().notices = notices;
        self.rollbacks.lock().push(Rollback { kept, happened: nanos() });
        if chance(0.7) {
            return self.interrupt(Outage::Failover).await;
        }
        self.run.announce();
        state.lock().home.table += 1;
        state.lock().flaw = Some(pick(&[Flaw::Unfinished, Flaw::Emptied(vec!["entry".to_owned()])]));
        sleep(millis(10.0, 3_000.0)).await;
        state.lock().flaw = None;
    }
}
