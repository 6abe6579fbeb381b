//! Starts healing procedures at random times and frontends during a simulation. After the faults have ended, it
//! compares the replicas until they are equal.

use std::time::Duration;

use tercet_core::WorkerIx;
use tercet_healing::Stable;
use tercet_healing::delta::{DeltaJob, Peer};
use tercet_healing::expired::Clocks;
use tercet_healing::tombstones::Selection;
use tercet_ring::Partitions;

use crate::agenda::{MILLISECOND, Time};
use crate::client::wall;
use crate::tasks::HealingJob;
use crate::world::{Event, World};

/// The most rounds of comparison that the replicas may need to become equal after the faults.
const COMPARISONS_MAX: u32 = 8;

impl World {
    pub(crate) fn plan_maintenance(&mut self) {
        let at = self.now + self.random.spread(5 * MILLISECOND, 200 * MILLISECOND);
        self.agenda.plan(at, Event::Maintenance);
    }

    pub(crate) fn maintenance_job(&mut self) {
        if self.calm {
            return;
        }
        let frontend = self.random.index(self.frontends.len());
        let partition = self.random.index(self.plan.partitions);
        if let Some(group) = self.stable(frontend, partition) {
            let job = match self.random.below(10) {
                0..2 if self.plan.swaps => HealingJob::SettleUnknown(group.partition),
                0..3 => HealingJob::Compare(group),
                3..5 => HealingJob::Collect(group, Selection::All),
                5..7 => HealingJob::Collect(group, self.names_in(partition)),
                _ => HealingJob::Delta(self.delta(&group)),
            };
            self.start_task(frontend, job);
        }
        self.plan_maintenance();
    }

    /// Schedules several collections of a partition's expired keys around the time at which `expiry` becomes final. If
    /// they came only at random times, clients would mostly find the key first.
    pub(crate) fn plan_sweeps(&mut self, partition: usize, expiry: Time) {
        for skews in 0..4 {
            let at = expiry.max(self.now) + skews * self.plan.skew + 2 * MILLISECOND;
            self.agenda.plan(at, Event::Sweep(partition));
        }
    }

    pub(crate) fn sweep_everywhere(&mut self, partition: usize) {
        for frontend in 0..self.frontends.len() {
            if let Some(group) = self.stable(frontend, partition).filter(|_| !self.calm) {
                self.sweep(frontend, &group);
            }
        }
    }

    /// Has a frontend collect the versions that look expired to it at the partition's first replica.
    fn sweep(&mut self, nth: usize, group: &Stable) {
        let (frontend, disk) = (&mut self.frontends[nth], &self.workers[usize::from(group.replicas[0])].disk);
        let mut now = wall(self.now, frontend.skew);
        let keys = self.keys.iter().filter(|key| key.partition == group.partition);
        let rows = keys.filter_map(|key| disk.peek(key.partition, key.hash).row);
        let rows = Vec::from_iter(rows.filter(|row| row.content.is_expired(now)));
        if rows.is_empty() || !frontend.serves() {
            return;
        }
        if let Some(tenure) = &mut frontend.tenure {
            tenure.transactions.at(Duration::from_micros(self.now), now);
            now = tenure.transactions.observe_expiry().now;
        }
        let clocks = Clocks { now, spread: Duration::from_micros(2 * self.plan.skew) };
        self.start_task(nth, HealingJob::CollectExpired(group.clone(), rows, clocks));
    }

    /// Returns a selection of all the clients' keys in a partition, whether they are deleted or not, for a collection
    /// of tombstones.
    fn names_in(&self, partition: usize) -> Selection {
        let keys = self.keys.iter().filter(|key| key.partition.index() == partition);
        let mut hashes = Vec::from_iter(keys.map(|key| key.hash));
        hashes.sort_unstable();
        Selection::Named(hashes)
    }

    /// Returns the partition's epoch and replicas as the frontend knows them. Returns `None` during a ring change,
    /// or if the frontend is not running.
    pub(crate) fn stable(&self, frontend: usize, partition: usize) -> Option<Stable> {
        let frontend = &self.frontends[frontend];
        frontend.core.as_ref()?;
        let group = &frontend.configuration.as_ref()?.groups[partition];
        let id = self.partition_id(partition);
        (!group.is_joint()).then(|| Stable {
            partition: id,
            epoch: group.epoch,
            replicas: group.replicas.to_vec(),
        })
    }

    fn delta(&mut self, group: &Stable) -> DeltaJob {
        let target = *self.random.pick(&group.replicas);
        // All replicas are targets after a failover.
        let targets = if target == group.replicas[0] { group.replicas.clone() } else { vec![target] };
        let peer = |worker: &WorkerIx| {
            let of = &self.workers[usize::from(*worker)];
            Peer { worker: *worker, uuid: of.voter.uuid.clone(), journal_seq: of.disk.journal_seq() }
        };
        DeltaJob {
            partitions: Partitions::ALL,
            left_out: [].into(),
            targets,
            peers: group.replicas.iter().map(peer).collect(),
        }
    }

    /// Returns the index of the first frontend that has a core, or 0 if none has.
    fn owner(&self) -> usize {
        self.frontends.iter().position(|frontend| frontend.core.is_some()).unwrap_or(0)
    }

    /// Compares or scrubs every partition, after the faults have ended, until all replicas are found equal.
    pub(crate) fn make_equal(&mut self) {
        for _ in 0..COMPARISONS_MAX {
            self.found_equal = 0;
            for partition in 0..self.plan.partitions {
                let owner = self.owner();
                match self.stable(owner, partition) {
                    Some(group) if self.plan.victims.is_some() => {
                        self.start_task(owner, HealingJob::Scrub(group))
                    }
                    Some(group) => self.start_task(owner, HealingJob::Compare(group)),
                    None => return self.violate(format!("partition {partition} is still changing hands")),
                }
            }
            self.settle("while comparing");
            // A comparison never ends if a late claim deposes its frontend.
            if self.found_equal >= self.plan.partitions || self.violation.is_some() {
                return;
            }
        }
        self.violate(format!("replicas differ after {COMPARISONS_MAX} comparisons"));
    }

    pub(crate) fn collect_all(&mut self) {
        for partition in 0..self.plan.partitions {
            let owner = self.owner();
            if let Some(group) = self.stable(owner, partition) {
                self.start_task(owner, HealingJob::Collect(group, Selection::All));
            }
        }
        self.settle("while collecting");
    }
}
