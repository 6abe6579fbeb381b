//! Simulates a frontend's repair queue, which sends replicas the writes and flushes that they missed.

use tercet_coordinator::ReadLevel;
use tercet_core::WorkerIx;

use crate::agenda::{MILLISECOND, Time};
use crate::history::Purpose;
use crate::model::Command;
use crate::world::{Event, World};

/// The interval between two rounds of a frontend's repair queue.
const REPAIR_EVERY: Time = 200 * MILLISECOND;
/// The most repair reads in one round of the repair queue.
const REPAIR_ROUND: usize = 16;

impl World {
    pub(crate) fn plan_repair(&mut self, nth: usize) {
        let frontend = &mut self.frontends[nth];
        if !std::mem::replace(&mut frontend.repair_planned, true) {
            self.agenda.plan(self.now + REPAIR_EVERY, Event::Repair { frontend: nth, life: frontend.life });
        }
    }

    /// Runs one round of a frontend's repair queue, as the real frontend does: missed flushes are sent again, and
    /// missed keys are read from all replicas, which repairs them.
    pub(crate) fn repair(&mut self, nth: usize) {
        let frontend = &mut self.frontends[nth];
        frontend.repair_planned = false;
        let is_gone = |worker: WorkerIx| self.workers[usize::from(worker)].is_gone;
        frontend.missed_keys.retain(|(worker, _)| !is_gone(*worker));
        frontend.missed_flushes.retain(|(worker, _), _| !is_gone(*worker));
        let is_up = |worker: WorkerIx| frontend.links[usize::from(worker)].usable;
        let flushes: Vec<_> =
            frontend.missed_flushes.extract_if(.., |(worker, _), _| is_up(*worker)).collect();
        let keys: Vec<_> = frontend
            .missed_keys
            .iter()
            .filter(|(worker, _)| is_up(*worker))
            .take(REPAIR_ROUND)
            .cloned()
            .collect();
        for missed in &keys {
            frontend.missed_keys.remove(missed);
        }
        for ((worker, partition), (ballot, clock)) in flushes {
            self.with_core(nth, |core| core.repair_flush(worker, partition, ballot, clock));
        }
        for (worker, key) in keys {
            if let Some(key) = self.keys.iter().position(|known| known.key == key) {
                self.issue(nth, Purpose::Repair(worker), key, Command::Get, ReadLevel::All);
            }
        }
        let frontend = &self.frontends[nth];
        if !(frontend.missed_flushes.is_empty() && frontend.missed_keys.is_empty()) {
            self.plan_repair(nth);
        }
    }
}
