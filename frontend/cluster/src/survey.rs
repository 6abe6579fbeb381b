//! Counts the partitions that have a quorum, and those that one more failure would cost it.

use tercet_common::{PARTITIONS, PartitionId};
use tercet_coordinator::status::{NextFailure, PartitionStatus};
use tercet_ring::RingConfig;
use tercet_ring::quorum::majority;

use crate::cores::Cores;
use crate::roster::RingState;

/// How many partitions are reachable, now and after one more failure.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) partitions: PartitionStatus,
    pub(super) next_failure: NextFailure,
}

impl Survey {
    pub(super) fn of(ring: &RingState, cores: &Cores) -> Self {
        let mut survey = Self::count(&ring.config, &ring.up());
        survey.partitions.owned = cores.owned();
        survey
    }

    /// `up`: which members can be asked.
    pub(super) fn count(config: &RingConfig, up: &[bool]) -> Self {
        let mut status = PartitionStatus { total: usize::from(PARTITIONS), ..PartitionStatus::default() };
        let mut lost = vec![0; config.members.len()];
        let reaches = |ix: &u16| up[usize::from(*ix)];
        let reached = |set: &[u16]| set.iter().filter(|ix| reaches(ix)).count();
        for row in &config.partitions {
            let (old, new) = (row.replicas.as_slice(), row.next.as_deref());
            status.moving += usize::from(row.is_joint());
            let copies = reached(old);
            status.under_replicated += usize::from(copies < config.replicas.min(config.members.len()));
            // How many more replicas each set can lose; `None` if it has no majority.
            let old_margin = copies.checked_sub(majority(old.len()));
            let new_margin = new.map_or(old_margin, |new| reached(new).checked_sub(majority(new.len())));
            if old_margin.is_none() || new_margin.is_none() {
                status.unavailable += 1;
            } else if old_margin == Some(0) || new_margin == Some(0) {
                for ix in row.everyone().into_iter().filter(reaches) {
                    let is_needed = (old_margin == Some(0) && old.contains(&ix))
                        || (new_margin == Some(0) && new.is_some_and(|new| new.contains(&ix)));
                    lost[usize::from(ix)] += usize::from(is_needed);
                }
            }
        }
        let worst = (0..lost.len()).max_by_key(|ix| (lost[*ix], std::cmp::Reverse(*ix)));
        let next_failure = match worst.filter(|ix| lost[*ix] > 0) {
            Some(ix) => {
                NextFailure { worker: Some(config.members[ix].id.clone()), partitions: lost[ix], impaired: 0 }
            }
            None => NextFailure::default(),
        };
        Self { partitions: status, next_failure }
    }

    /// Takes a survey without the workers that are asked although their work fails.
    pub(super) fn add_failed_writes(&mut self, writing: Self) {
        self.partitions.unwritable =
            writing.partitions.unavailable.saturating_sub(self.partitions.unavailable);
        self.partitions.under_replicated = writing.partitions.under_replicated;
        self.next_failure = writing.next_failure;
    }

    /// Counts the impaired partitions. A failure that costs whole partitions remains the worst one.
    pub(super) fn add_damage(
        &mut self,
        config: &RingConfig,
        up: &[bool],
        is_damaged: impl Fn(usize, PartitionId) -> bool,
    ) {
        let mut impaired = vec![0; config.members.len()];
        for id in PartitionId::all() {
            let replicas = || config.assignment(id).replicas.iter().map(|ix| usize::from(*ix));
            let (all, quorum) = (replicas().count(), majority(replicas().count()));
            let is_impaired = |failed: Option<usize>| {
                let left = || replicas().filter(|ix| up[*ix] && Some(*ix) != failed);
                (quorum..all).contains(&left().count())
                    && left().filter(|ix| !is_damaged(*ix, id)).count() < quorum
            };
            match is_impaired(None) {
                true => self.partitions.impaired += 1,
                false => replicas().for_each(|ix| impaired[ix] += usize::from(is_impaired(Some(ix)))),
            }
        }
        let worst = match &self.next_failure.worker {
            Some(worker) => config.index_of(worker),
            None => (0..impaired.len()).rev().filter(|ix| impaired[*ix] > 0).max_by_key(|ix| impaired[*ix]),
        };
        if let Some(ix) = worst {
            self.next_failure.worker = Some(config.members[ix].id.clone());
            self.next_failure.impaired = impaired[ix];
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Epoch, WorkerId};
    use tercet_core::Group;
    use tercet_ring::Assignment;

    use super::*;

    fn config() -> RingConfig {
        let member = |n: usize| tercet_ring::Member::named(WorkerId::new(&format!("w{n}")).unwrap(), 32, "");
        RingConfig::new("c", Epoch(1), 3, (1..=4).map(member).collect()).unwrap()
    }

    #[test]
    fn the_cost_of_the_next_failure_is_told() {
        let config = config();
        let well = Survey::count(&config, &[true; 4]);
        assert_eq!((well.partitions.under_replicated, well.next_failure), (0, NextFailure::default()));

        let one_gone = Survey::count(&config, &[true, true, true, false]);
        let of_w4 = config.ownership()[3].replicas;
        assert_eq!((one_gone.partitions.under_replicated, one_gone.partitions.unavailable), (of_w4, 0));
        assert!(one_gone.next_failure.worker.is_some() && one_gone.next_failure.partitions > 0);

        let two_gone = Survey::count(&config, &[true, true, false, false]);
        assert!(two_gone.partitions.unavailable > 0);
    }

    #[test]
    fn a_joint_partition_needs_both_of_its_sets() {
        let mut config = config();
        config.partitions[0].replicas = [0, 1, 2].into_iter().collect();
        config.partitions[0].next = Some([0, 1, 3].into_iter().collect());
        let survey = Survey::count(&config, &[true, true, false, false]);
        let alone = |up: &[bool]| {
            let mut config = config.clone();
            config.partitions.iter_mut().skip(1).for_each(|row| row.replicas = [0].into_iter().collect());
            Survey::count(&config, up).partitions.unavailable
        };
        assert_eq!(survey.partitions.moving, 1);
        assert_eq!(alone(&[true, true, false, false]), 0);
        assert_eq!(alone(&[true, false, true, false]), 1, "one of the new set is not enough");
    }

    #[test]
    fn the_survey_agrees_with_the_quorums_of_the_core() {
        let set = |bits: u16| (0..4u16).filter(move |ix| bits & (1 << *ix) != 0);
        let mut config = config();
        for (old, new) in (1..16).flat_map(|old| (0..16).map(move |new| (old, new))) {
            let group = Group {
                epoch: Epoch(1),
                replicas: set(old).collect(),
                next: (new > 0).then(|| set(new).collect()),
            };
            let Group { epoch, replicas, next } = group.clone();
            config.partitions = vec![Assignment { epoch, replicas, next }];
            for up in 0..16 {
                let is_up = |ix: u16| set(up).any(|other| other == ix);
                let survey = Survey::count(&config, &[0, 1, 2, 3].map(is_up));
                let has_quorum = group.is_quorum(is_up);
                let needed =
                    set(up).find(|lost| has_quorum && !group.is_quorum(|ix| ix != *lost && is_up(ix)));
                let worker = needed.map(|ix| config.members[usize::from(ix)].id.clone());
                let expected = NextFailure { worker, partitions: usize::from(needed.is_some()), impaired: 0 };
                assert_eq!(survey.partitions.unavailable, usize::from(!has_quorum), "{group:?}, {up:04b}");
                assert_eq!(survey.next_failure, expected, "{group:?}, {up:04b}");
            }
        }
    }

    #[test]
    fn a_damaged_replica_is_not_a_full_copy() {
        let mut config = config();
        config.partitions[0].replicas = [0, 1, 2].into_iter().collect();
        let survey = |up: [bool; 4]| {
            let mut survey = Survey::count(&config, &up);
            survey.add_damage(&config, &up, |ix, id| ix == 0 && id == PartitionId::MIN);
            survey
        };
        let (all_up, worker) = (survey([true; 4]), WorkerId::new("w2").ok());
        assert_eq!(all_up.partitions.impaired, 0);
        assert_eq!(all_up.next_failure, NextFailure { worker, partitions: 0, impaired: 1 });
        assert_eq!(survey([true, false, true, true]).partitions.impaired, 1);
        assert_eq!(survey([false, true, true, true]).partitions.impaired, 0);
    }
}
