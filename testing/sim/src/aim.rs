//! Faults that are aimed instead of drawn evenly.
//!
//! The worst cases need several rare things in a row. So trouble strikes right at the rare branches
//! of the core, which lead to further rare branches. And quorums are chosen on purpose:
//!
//! ```text
//! a put reaches one replica ─▶ the next frontend hears the other two ─▶ the one after it hears that one
//! ```

use std::collections::{BTreeMap, VecDeque};

use tercet_common::{PartitionId, ReplicaRequest};
use tercet_core::rare::{self, Branch};

use crate::agenda::Time;
use crate::plan::Fault;
use crate::world::{Event, World};

/// The most aimed faults in one schedule. Without a limit, a fault that is aimed at recovery would repeat forever.
const STRIKES_MAX: u32 = 8;

/// An aimed fault: `fault` is injected in `percent` percent of the times that the core reaches the rare branch
/// `branch`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Aim {
    pub branch: Branch,
    pub fault: Fault,
    pub percent: u64,
}

/// The number of times that each rare branch of the core was reached.
pub type Reached = BTreeMap<Branch, u64>;

#[derive(Default)]
pub(crate) struct Aiming {
    pub reached: Reached,
    strikes: u32,
    /// The workers that the next active frontends will suspect, and so not use: one for each frontend, in order. This
    /// decides whether a frontend finds the last in-doubt write.
    unheard: VecDeque<usize>,
    /// A follow-up fault, with the number of client operations that must still end before it strikes.
    sequel: Option<(u64, Fault)>,
}

/// A staged in-doubt write: one frontend's puts to `partition` reach only the worker `keeper`.
#[derive(Clone, Copy)]
pub(crate) struct InDoubtWrite {
    partition: PartitionId,
    keeper: usize,
    /// A replica of the partition that does not get the in-doubt write.
    other: usize,
    /// The time until which the puts to the other replicas are dropped. It is `None` until the first put is sent.
    ends_at: Option<Time>,
}

impl World {
    /// Counts the rare branches that the core has just reached, and injects the faults that are aimed at them. Call it
    /// before the core's requests are sent, so that the faults can affect those.
    pub(crate) fn strike_at_branches(&mut self) {
        for branch in rare::take_reached() {
            *self.aiming.reached.entry(branch).or_default() += 1;
            self.trace.say(self.now, || format!("{branch:?}"));
            let Some(&aim) = self.plan.aims.iter().find(|aim| aim.branch == branch) else { continue };
            if self.calm || self.aiming.strikes == STRIKES_MAX || !self.random.percent(aim.percent) {
                continue;
            }
            self.strike_aimed(aim.fault);
        }
    }

    fn strike_aimed(&mut self, fault: Fault) {
        if self.aiming.strikes < STRIKES_MAX {
            self.aiming.strikes += 1;
            match fault {
                Fault::InDoubtWrite => self.leave_in_doubt_write(),
                fault => self.strike_within(8, fault),
            }
        }
    }

    fn strike_within(&mut self, round_trips: u64, fault: Fault) {
        let delay = self.random.below(round_trips * self.plan.round_trip());
        self.agenda.plan(self.now + delay, Event::Strike(fault));
    }

    /// Returns the index of the active frontend, which is the one with the latest claim.
    pub(crate) fn active(&self) -> Option<usize> {
        let formed = (0..self.frontends.len()).filter(|nth| self.frontends[*nth].core.is_some());
        formed.max_by_key(|nth| self.frontends[*nth].number())
    }

    /// Returns the indexes of the first partition, which holds the log, and of the last one.
    fn ends(&self) -> [usize; 2] {
        [0, self.plan.partitions - 1]
    }

    /// Returns the replicas of a partition as frontend `nth` knows them, rotated to start at a random one.
    fn replicas_at(&mut self, nth: usize, partition: usize) -> Vec<usize> {
        let groups = self.frontends[nth].configuration.iter().map(|known| &known.groups[partition]);
        let mut replicas: Vec<_> =
            groups.flat_map(|group| &group.replicas).map(|ix| usize::from(*ix)).collect();
        let first = self.random.index(replicas.len());
        replicas.rotate_left(first);
        replicas
    }

    pub(crate) fn fail_over(&mut self) {
        if let Some(nth) = self.active() {
            self.crash_frontend(nth, self.now + 1);
        }
    }

    /// Makes the active frontend lose the quorum of one partition, by suspecting two of its replicas until `until`. The
    /// quorum of another partition is spared if possible.
    pub(crate) fn cut_quorum(&mut self, until: Time) {
        let Some(nth) = self.active() else { return };
        let (ends, cut) = (self.ends(), usize::from(self.random.percent(30)));
        let (mut replicas, spared) = (self.replicas_at(nth, ends[cut]), self.replicas_at(nth, ends[1 - cut]));
        replicas.sort_by_key(|worker| spared.contains(worker));
        replicas.into_iter().take(2).for_each(|worker| self.suspect(nth, worker, until));
        let sequel = *self.random.pick(&self.plan.faults);
        self.follow_with(sequel);
    }

    pub(crate) fn leave_in_doubt_write(&mut self) {
        let Some(nth) = self.active().filter(|_| self.aiming.unheard.is_empty()) else { return };
        let partition = self.ends()[usize::from(self.random.percent(70) || self.plan.swaps_in_doubt_writes)];
        let mut replicas = self.replicas_at(nth, partition);
        replicas.sort_by_key(|worker| !self.frontends[nth].links[*worker].usable);
        let (partition, keeper, other) = (self.partition_id(partition), replicas[0], replicas[1]);
        self.frontends[nth].in_doubt = Some(InDoubtWrite { partition, keeper, other, ends_at: None });
    }

    /// Decides whether a request from frontend `nth` to `worker` is dropped, so that a staged in-doubt write reaches
    /// only one replica. The first such put usually also schedules a failover.
    pub(crate) fn is_held_back(&mut self, nth: usize, worker: usize, request: &ReplicaRequest) -> bool {
        let (Some(in_doubt), ReplicaRequest::Put { row }) = (&mut self.frontends[nth].in_doubt, request)
        else {
            return false;
        };
        let InDoubtWrite { partition, keeper, other, ends_at } = *in_doubt;
        if self.calm || row.key.partition() != partition || ends_at.is_some_and(|at| at <= self.now) {
            return false;
        }
        if ends_at.is_none() {
            in_doubt.ends_at = Some(self.now + self.plan.fault_duration);
            self.aiming.unheard =
                [keeper, other].into_iter().skip(usize::from(self.random.percent(20))).collect();
            if self.random.percent(if self.plan.swaps_in_doubt_writes { 50 } else { 80 }) {
                self.strike_within(4, Fault::Failover);
            }
        }
        worker != keeper
    }

    /// Ends a frontend's staged in-doubt write, so that its puts get through again. The frontend then suspects the one
    /// replica that has the write, and so misses it for a while.
    pub(crate) fn hide_in_doubt_write(&mut self, nth: usize) {
        if let Some(InDoubtWrite { keeper, .. }) = self.frontends[nth].in_doubt.take() {
            self.suspect(nth, keeper, self.now + self.plan.fault_duration);
        }
    }

    /// Makes the new active frontend `nth` suspect one chosen worker, so that its quorums either miss the last in-doubt
    /// write or find it.
    pub(crate) fn choose_quorum(&mut self, nth: usize) {
        let Some(worker) = self.aiming.unheard.pop_front().filter(|_| !self.calm) else { return };
        self.suspect(nth, worker, self.now + self.plan.fault_duration);
        if self.plan.swaps_in_doubt_writes {
            self.aiming.unheard.clear();
        } else if !self.aiming.unheard.is_empty() {
            self.follow_with(Fault::Failover);
        }
    }

    /// Usually plans `fault` as a follow-up within the next few client operations, when clients have just built on the
    /// effects of the previous fault.
    fn follow_with(&mut self, fault: Fault) {
        let sequel = (self.random.below(4), fault);
        self.aiming.sequel = self.random.percent(80).then_some(sequel);
    }

    /// Counts one finished client operation towards the planned follow-up fault, and injects that fault when its count
    /// has run out.
    pub(crate) fn approach_sequel(&mut self) {
        match self.aiming.sequel.take() {
            Some((0, fault)) => self.strike_within(0, fault),
            later => self.aiming.sequel = later.map(|(left, fault)| (left - 1, fault)),
        }
    }
}
