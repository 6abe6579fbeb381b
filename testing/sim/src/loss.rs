//! Lost disks and old backups.
//!
//! A worker that loses its disk returns with the same id and an empty disk, as a new member in
//! another slot. A worker whose disk is *set back* to a backup returns with its old identity,
//! having forgotten promises and votes. A frontend detects that from the high-water marks that other
//! workers keep, and tells it to take a new identity. See `docs/protocol/repair.md#lost-data`.
//!
//! **Assumptions.** Only one disk is lost at a time, and only when every process knows the newest
//! configuration, because some writes have just two copies. A rollback always goes back beyond the
//! high-water mark that the witnesses hold; a shorter one is undetectable by design. So the worker does
//! not crash again once its journal has grown. A frontend that has verified the other workers stays
//! alive until the lost one is replaced: with three workers, a restarted frontend could not verify a
//! restarted worker. Members without partitions count like any other here.

use std::collections::BTreeSet;

use tercet_ring::quorum::majority;
use tercet_worker::store::memory::Snapshot;

use crate::agenda::Time;
use crate::damage::Victims;
use crate::ring::Configuration;
use crate::worker::Worker;
use crate::world::World;

/// A snapshot of a worker's disk, with the configuration number, boot generation and journal seq that the worker had at
/// the time.
#[derive(Clone)]
pub(crate) struct Backup {
    snapshot: Snapshot,
    number: u64,
    generation: u64,
    seq: u64,
}

impl World {
    pub(crate) fn back_up(&mut self, slot: usize) {
        let worker = &self.workers[slot];
        if !worker.is_open() || worker.set_back.is_some() {
            return;
        }
        let number = worker.register().map_or(0, |register| register.number().0);
        let snapshot = worker.disk.snapshot();
        self.backups[slot] = Some(Backup {
            snapshot,
            number,
            generation: worker.generation(),
            seq: worker.disk.journal_seq(),
        });
    }

    /// Crashes a worker and makes it lose its data, if the assumptions of this module allow that. Its disk is emptied
    /// or set back to a backup or, in a schedule with damage, loses its promises.
    pub(crate) fn lose_disk(&mut self, slot: usize, until: Time) {
        // A lost disk beside another worker's damaged rows would be a second lost copy.
        let slot = match self.plan.victims {
            Some(Victims::ByKey) => return,
            Some(Victims::One(victim)) => victim,
            None => slot,
        };
        let Some(newest) = self.newest() else { return };
        let Some(spare) = self.workers.iter().position(|w| w.life == 0 && !w.is_reserved) else { return };
        if !self.can_lose(slot, &newest) {
            return;
        }
        let backup = self.backups[slot].take();
        let recognised = backup.filter(|backup| self.is_recognised(slot, backup, &newest));
        self.crash_worker(slot, until);
        if self.plan.victims.is_some() {
            self.damage_promises(slot, spare);
        } else if let Some(Backup { snapshot, .. }) = recognised {
            let name = self.workers[spare].voter.uuid.clone();
            self.trace.say(self.now, || format!("the disk of w{} is set back", slot + 1));
            self.workers[slot].restore(&snapshot, spare, &name, self.plan.partitions);
            self.workers[spare].is_reserved = true;
        } else {
            self.workers[slot].is_gone = true;
            self.workers[spare].voter.id = self.workers[slot].voter.id.clone();
            self.start_worker(spare);
        }
    }

    fn can_lose(&self, slot: usize, newest: &Configuration) -> bool {
        let worker = &self.workers[slot];
        let is_lost = |w: &Worker| w.is_gone && w.voter.is_member(&newest.ring) || w.set_back.is_some();
        let knows = |slot: usize| {
            let register = self.workers[slot].register();
            register.is_some_and(|register| register.number() == newest.ring.epoch)
        };
        worker.is_running()
            && !newest.is_joint()
            && !newest.is_nameless()
            && !self.workers.iter().any(is_lost)
            && self.frontends.iter().all(|frontend| frontend.driver.deciding.is_none())
            && self.members(newest).into_iter().all(knows)
            && (0..self.frontends.len()).any(|nth| self.knows_others(nth, slot, newest))
    }

    /// Returns the slots of the configuration's members whose data is not lost.
    fn members(&self, configuration: &Configuration) -> Vec<usize> {
        let member = |slot: &usize| {
            let worker = &self.workers[*slot];
            worker.life > 0 && !worker.is_gone && worker.voter.is_member(&configuration.ring)
        };
        (0..self.workers.len()).filter(member).collect()
    }

    /// Whether the frontend has admitted all members but `slot` as voters. It then knows that their
    /// data is intact for as long as it runs.
    fn knows_others(&self, nth: usize, slot: usize, newest: &Configuration) -> bool {
        let Some(ring_manager) = &self.frontends[nth].ring_manager else { return false };
        self.members(newest).into_iter().all(|other| other == slot || ring_manager.is_member(other))
    }

    /// Whether frontend `nth` may crash. While a member's disk is lost, some other frontend that has verified the
    /// remaining workers must stay alive.
    pub(crate) fn can_spare(&self, nth: usize) -> bool {
        let Some(newest) = self.newest() else { return true };
        let lost = self
            .workers
            .iter()
            .position(|w| (w.is_gone || w.set_back.is_some()) && w.voter.is_member(&newest.ring));
        let Some(lost) = lost else { return true };
        (0..self.frontends.len()).any(|other| other != nth && self.knows_others(other, lost, &newest))
    }

    /// Whether a rollback to `backup` would be detected: a majority of the other members hold a
    /// high-water mark beyond what the worker can reach before it is checked. Learning the
    /// configurations that it missed may advance its journal first.
    fn is_recognised(&self, slot: usize, backup: &Backup, newest: &Configuration) -> bool {
        let worker = &self.workers[slot].voter;
        let told = newest.ring.epoch.0.saturating_sub(backup.number) + 2;
        let remembers = |other: &usize| {
            let memory = self.workers[*other].recall().unwrap_or_default();
            memory.iter().any(|then| {
                let same = then.worker == worker.id && then.uuid == worker.uuid;
                same && then.boot_generation >= backup.generation && then.journal_seq > backup.seq + told
            })
        };
        let others: BTreeSet<usize> =
            self.members(newest).into_iter().filter(|other| *other != slot).collect();
        others.iter().filter(|other| remembers(other)).count() >= majority(others.len())
    }

    /// Makes the worker in `slot` take a new identity, as a frontend orders when it finds its data rolled back. The
    /// worker restarts in its successor's slot. Returns the new uuid, and reports a violation if there was no rollback.
    pub(crate) fn renew(&mut self, slot: usize) -> Option<String> {
        let Some(successor) = self.workers[slot].set_back.as_ref().map(|(_, successor)| *successor) else {
            self.violate(format!("w{} is told to be another one, but has lost nothing", slot + 1));
            return None;
        };
        let uuid = self.workers[slot].renew()?;
        self.trace.say(self.now, || format!("w{} becomes w{} over {uuid}", slot + 1, successor + 1));
        if let Ok([old, new]) = self.workers.get_disjoint_mut([slot, successor]) {
            new.succeed(old, uuid.clone());
        }
        self.tell_of_death(slot);
        self.start_worker(successor);
        Some(uuid)
    }
}
