//! Schedules with several shards, which the real reconciler of `frontend/src/lifecycle` places.
//!
//! A process has several places in the list of frontends. Its [`host`] has the ring manager, and no core.
//! Each tenure that it has [`tenure`] has a place of its own with a core, a log and links, like the real
//! `Cluster`. Hosts know each other only from [`reports`].
//!
//! Shards divide the few partitions of a schedule among them, because tables of 1,024 rows are slow.

mod faults;
pub(crate) mod host;
pub(crate) mod milestones;
pub(crate) mod reports;
pub(crate) mod tenure;

use tercet_common::{Incarnation, PartitionId};
use tercet_ring::{Partitions, RingConfig};

use self::milestones::MilestoneLog;
use crate::ring_manager::RingManager;
use crate::world::World;

#[derive(Default)]
pub(crate) struct Sharding {
    /// A number of shards that the operator keeps asking for, until a leader takes the order.
    pub order: Option<usize>,
    pub milestone_log: MilestoneLog,
    /// The last incarnation number that was handed out to a host or a tenure. The numbers count up, so the higher of
    /// two is the present one. That stands in for the fresh poll by which a real frontend finds out.
    last_incarnation: u64,
}

impl Sharding {
    fn next_incarnation(&mut self) -> Incarnation {
        self.last_incarnation += 1;
        Incarnation(self.last_incarnation)
    }
}

impl World {
    /// Returns `ring` with the bounds of its shards moved so that they divide the schedule's few partitions evenly. The
    /// last shard also takes all partitions beyond those.
    fn narrowed(&self, mut ring: RingConfig) -> RingConfig {
        let count = ring.shards.len();
        let start = |nth| nth * self.plan.partitions / count;
        for (nth, shard) in ring.shards.iter_mut().enumerate() {
            let last =
                if nth + 1 == count { PartitionId::MAX } else { self.partition_id(start(nth + 1) - 1) };
            shard.partitions = Partitions { first: self.partition_id(start(nth)), last };
        }
        ring
    }

    /// Returns the indexes, in the list of frontends, of a process's tenures, including those that have ended but still
    /// run.
    pub(crate) fn tenures_of(&self, process: usize) -> Vec<usize> {
        let is_own =
            |nth: &usize| self.frontends[*nth].process == process && self.frontends[*nth].is_running();
        (self.plan.frontends..self.frontends.len()).filter(is_own).collect()
    }

    /// Returns the ring manager of the process that frontend `nth` runs in, or `None` if that process is down.
    pub(crate) fn ring_manager(&mut self, nth: usize) -> Option<&mut RingManager> {
        let process = self.frontends[nth].process;
        self.frontends[process].ring_manager.as_mut()
    }

    /// Returns the index of the first frontend that has a core for this partition, or 0 if none has. Once the shards
    /// have settled, there is only one.
    pub(crate) fn owner(&self, partition: PartitionId) -> usize {
        self.frontends
            .iter()
            .position(|frontend| frontend.core.is_some() && frontend.has(partition))
            .unwrap_or(0)
    }

    /// Picks a random tenure that would take a command for this key, even a deposed one. Returns its index in the list
    /// of frontends, or `None` if there is none.
    pub(crate) fn route(&mut self, key: usize) -> Option<usize> {
        let is_late = self.random.percent(30);
        let takes = |nth: &usize| {
            let frontend = &self.frontends[*nth];
            frontend.held.as_ref().is_some_and(|held| held.admits(is_late))
                && frontend.has(self.keys[key].partition)
                && frontend.serves()
                && self.frontends[frontend.process].paused_until <= self.now
        };
        let takers: Vec<_> = (0..self.frontends.len()).filter(takes).collect();
        let nth = *takers.get(self.random.index(takers.len()))?;
        self.note_command(nth);
        Some(nth)
    }

    /// Whether the shards have settled: each is served by one idle tenure, the load is even, and no host wants a
    /// change.
    pub(crate) fn are_shards_at_rest(&self) -> bool {
        let Some(ring) = self.ledger.newest() else { return false };
        let tenures =
            || self.frontends.iter().filter_map(|frontend| Some((frontend, frontend.held.as_ref()?)));
        let loads = || (0..self.plan.frontends).map(|process| self.tenures_of(process).len());
        tenures().all(|(frontend, held)| held.is_at_rest() && frontend.is_idle() && self.uses_all(frontend))
            && tenures().count() == ring.shards.len().max(1)
            && (0..self.plan.frontends).all(|nth| self.is_host_at_rest(nth, ring) && self.hears_all(nth))
            && loads().max() <= loads().min().map(|least| least + 1)
    }
}
