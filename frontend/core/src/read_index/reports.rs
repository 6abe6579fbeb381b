//! The promises that the workers have reported.

use std::time::Duration;

use tercet_common::message::Promises;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{PARTITIONS, PartitionId, Promise};

use crate::partition::Partitions;
use crate::{Group, Replicas, WorkerIx};

/// A partition, and the promise under which this frontend believes that it owns it.
type Claim = (PartitionId, Promise);

/// Each worker's reported promises, indexed by worker.
///
/// Invariant: a worker's entry has every promise that it had raised when its counter was at `upto`, because only a
/// report that continues the previous one is merged.
#[derive(Default)]
pub(crate) struct Reports(Vec<Reported>);

/// The promises that a worker has reported.
#[derive(Default)]
struct Reported {
    /// The worker's counter of raised promises at its last report. The next request asks only for later ones.
    upto: u64,
    /// The worker's promise for each partition, indexed by partition. A partition without a report has the
    /// zero promise.
    promises: Vec<Promise>,
    /// The time on the lease clock at which the lease ends that the worker granted with its last report.
    lease_end: Duration,
}

impl Reports {
    /// The counter of a worker's last report, after which the next one has to begin.
    pub(crate) fn upto(&self, worker: WorkerIx) -> u64 {
        self.0.get(usize::from(worker)).map_or(0, |reported| reported.upto)
    }

    /// Merges a worker's report of raised promises. Returns `false`, and changes nothing, if the report does
    /// not continue the previous one.
    pub(crate) fn update(&mut self, worker: WorkerIx, told: Promises, lease_end: Duration) -> bool {
        if told.since > self.upto(worker) || told.upto < self.upto(worker) {
            return false;
        }
        self.0.resize_with(self.0.len().max(usize::from(worker) + 1), Reported::default);
        let reported = &mut self.0[usize::from(worker)];
        reported.upto = told.upto;
        reported.lease_end = lease_end;
        for (id, promise) in told.raised {
            reported.promises.resize(reported.promises.len().max(id.index() + 1), Promise::ZERO);
            reported.promises[id.index()] = promise;
        }
        true
    }

    pub(super) fn forget(&mut self, worker: WorkerIx) {
        if let Some(reported) = self.0.get_mut(usize::from(worker)) {
            *reported = Reported::default();
        }
    }

    /// The promise in a worker's last report, and the end of the lease that came with it.
    pub(crate) fn grant(&self, worker: WorkerIx, id: PartitionId) -> Option<(Promise, Duration)> {
        let reported = self.0.get(usize::from(worker))?;
        Some((reported.promises.get(id.index()).copied().unwrap_or(Promise::ZERO), reported.lease_end))
    }

    /// Whether the worker has reported no promise above the claim's. A worker without any report counts as such.
    pub(crate) fn stands(&self, worker: WorkerIx, (id, promise): Claim) -> bool {
        self.grant(worker, id).is_none_or(|(reported, _)| reported <= promise)
    }

    /// Whether so many replicas have reported a higher promise that no read-index check can pass.
    pub(crate) fn outrank(&self, claim: Claim, group: &Group) -> bool {
        !group.is_quorum(|w| self.stands(w, claim))
    }

    /// Whether the workers that have `answered` prove that nothing was chosen in the partition above the claim's
    /// promise when their round began.
    pub(crate) fn prove(&self, claim: Claim, group: &Group, answered: &[WorkerIx]) -> bool {
        let stands = |w: WorkerIx| answered.contains(&w) && self.stands(w, claim);
        match mutants::on(Mutant::ProofOfOne) {
            true => group.everyone().into_iter().any(stands),
            false => group.is_quorum(stands),
        }
    }

    /// Reduces `workers` to a minimal set that gives each provable claim a quorum. Earlier ones are spared first.
    pub(super) fn provers(
        &self,
        mut workers: Replicas,
        claims: impl Iterator<Item = Claim>,
        partitions: &Partitions,
    ) -> Replicas {
        // Consider each partition once.
        let mut seen = [false; PARTITIONS as usize];
        let firsts = claims.filter(|(id, _)| !std::mem::replace(&mut seen[id.index()], true));
        let groups: smallvec::SmallVec<_, 2> =
            firsts.map(|claim| (&partitions[claim.0].group, claim)).collect();
        let mut at = 0;
        while at < workers.len() {
            let spared = workers[at];
            let others = |w: WorkerIx| w != spared && workers.contains(&w);
            // A partition that has no quorum anyway does not need this worker.
            let lost = |(group, claim): &(&Group, Claim)| {
                let stands = |w: WorkerIx| self.stands(w, *claim);
                !group.is_quorum(|w| others(w) && stands(w))
                    && group.is_quorum(|w| workers.contains(&w) && stands(w))
            };
            if groups.iter().any(lost) {
                at += 1;
            } else {
                workers.remove(at);
            }
        }
        workers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{group, key, ms, promise, report, rival};

    #[test]
    fn only_reports_without_a_gap_count_and_a_quorum_of_higher_ones_outranks() {
        let (mut reports, claim) = (Reports::default(), (key("k").partition(), promise()));
        assert!(!reports.update(0, Promises { since: 1, ..report(rival(2)) }, ms(0)));
        assert!(reports.prove(claim, &group(), &[0, 1]) && !reports.prove(claim, &group(), &[1]));
        assert!(reports.update(0, report(rival(2)), ms(0)));
        assert!(!reports.prove(claim, &group(), &[0, 1]) && !reports.outrank(claim, &group()));
        reports.update(2, report(rival(2)), ms(0));
        assert!(reports.outrank(claim, &group()));
        reports.forget(2);
        assert_eq!((reports.upto(0), reports.upto(2)), (1, 0));
    }
}
