//! A partition's replicas and quorums. The core counts replicas only through this module.

use smallvec::SmallVec;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Epoch, WorkerIx};
use tercet_ring::quorum::{QuorumTracker, majority};

/// A list of workers that hold a partition, in preference order.
pub type Replicas = SmallVec<WorkerIx, 3>;

/// A partition's replicas in one epoch. While they change the epoch is joint: a quorum is then a
/// majority of `replicas` and a majority of `next`. See `docs/protocol/ring-changes.md#ring-changes`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    /// The epoch of the ring configuration that names these replicas.
    pub epoch: Epoch,
    /// The replicas that hold the partition, in preference order.
    pub replicas: Replicas,
    /// The replicas that are to hold the partition after a joint epoch.
    pub next: Option<Replicas>,
}

impl Group {
    pub fn stable(epoch: Epoch, replicas: impl IntoIterator<Item = WorkerIx>) -> Self {
        Self { epoch, replicas: replicas.into_iter().collect(), next: None }
    }

    pub fn is_joint(&self) -> bool {
        self.next.is_some()
    }

    fn sets(&self) -> impl Iterator<Item = &Replicas> {
        let old = (self.next.is_none() || !mutants::on(Mutant::NoJointQuorums)).then_some(&self.replicas);
        old.into_iter().chain(&self.next)
    }

    pub fn contains(&self, worker: WorkerIx) -> bool {
        self.sets().any(|set| set.contains(&worker))
    }

    /// Whether the worker is a replica after the change, too.
    pub fn stays(&self, worker: WorkerIx) -> bool {
        self.next.as_ref().unwrap_or(&self.replicas).contains(&worker)
    }

    /// All replicas, in the best order to ask them: those in both sets, those that leave, then the
    /// joining replicas, which may still be copying.
    pub fn everyone(&self) -> Replicas {
        let Some(next) = &self.next else { return Replicas::from(&self.replicas[..]) };
        let both = next.iter().filter(|w| self.replicas.contains(w));
        let leaving = self.replicas.iter().filter(|w| !next.contains(w));
        let coming = next.iter().filter(|w| !self.replicas.contains(w));
        both.chain(leaving).chain(coming).copied().collect()
    }

    pub fn is_quorum(&self, of: impl Fn(WorkerIx) -> bool) -> bool {
        let is_majority = |set: &Replicas| set.iter().filter(|w| of(**w)).count() >= majority(set.len());
        if self.is_joint() { self.sets().all(is_majority) } else { is_majority(&self.replicas) }
    }

    /// Returns a minimal quorum among the replicas that can be asked. If these form no quorum, the result is
    /// as close to one as they allow, so the caller has to check it.
    pub fn smallest_quorum(&self, can_be_asked: impl Fn(WorkerIx) -> bool) -> Replicas {
        let mut picked = Replicas::new();
        for worker in self.everyone().into_iter().filter(|w| can_be_asked(*w)) {
            let lacks = |set: &Replicas| {
                set.contains(&worker)
                    && set.iter().filter(|w| picked.contains(w)).count() < majority(set.len())
            };
            if self.sets().any(lacks) {
                picked.push(worker);
            }
        }
        picked
    }

    pub fn tracker(&self) -> QuorumTracker {
        match &self.next {
            None => QuorumTracker::new(&self.replicas),
            Some(next) if mutants::on(Mutant::NoJointQuorums) => QuorumTracker::new(next),
            Some(next) => QuorumTracker::joint(&self.replicas, next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joint(old: &[WorkerIx], new: &[WorkerIx]) -> Group {
        Group { next: Some(new.iter().copied().collect()), ..Group::stable(Epoch(2), old.iter().copied()) }
    }

    #[test]
    fn members_of_both_sets_are_asked_first_and_joining_replicas_last() {
        assert_eq!(joint(&[1, 2, 3], &[4, 3, 2]).everyone().as_slice(), [3, 2, 1, 4]);
        assert_eq!(Group::stable(Epoch(1), [3, 1, 2]).everyone().as_slice(), [3, 1, 2]);
    }

    /// A test case: the old replicas, the new replicas, the unreachable workers, and the workers that should
    /// be picked.
    type Picked = (&'static [WorkerIx], &'static [WorkerIx], &'static [WorkerIx], &'static [WorkerIx]);

    #[test]
    fn the_smallest_quorum_has_a_majority_of_both_sets() {
        let cases: [Picked; 5] = [
            (&[1, 2, 3], &[2, 3, 4], &[], &[2, 3]),
            (&[1, 2, 3], &[2, 3, 4], &[3], &[2, 1, 4]),
            (&[1, 2, 3], &[3, 4, 5], &[], &[3, 1, 4]),
            (&[1, 2, 3], &[4, 5, 6], &[1], &[2, 3, 4, 5]),
            (&[1, 2, 3], &[2, 3, 4], &[2, 3], &[1, 4]),
        ];
        for (old, new, down, picked) in cases {
            let group = joint(old, new);
            let found = group.smallest_quorum(|w| !down.contains(&w));
            assert_eq!(found.as_slice(), picked);
            assert_eq!(group.is_quorum(|w| found.contains(&w)), picked != [1, 4]);
        }
    }

    #[test]
    fn no_replicas_are_no_quorum() {
        assert!(!Group::stable(Epoch(1), []).is_quorum(|_| true));
        assert!(!joint(&[1, 2, 3], &[]).is_quorum(|_| true));
    }
}
