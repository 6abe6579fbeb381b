//! The copies that this tenure has seen end, and whose in-doubt rows its indexes therefore know. Pure.
//! See `docs/protocol/search.md#keys-in-doubt`.

use std::collections::BTreeMap;

use tercet_common::{Epoch, PartitionId};
use tercet_core::{Group, WorkerIx};

/// The joint epoch of the last such copy to each replica.
#[derive(Default)]
pub(crate) struct OwnCopies(BTreeMap<(PartitionId, WorkerIx), Epoch>);

impl OwnCopies {
    pub(crate) fn insert(&mut self, id: PartitionId, joining: WorkerIx, epoch: Epoch) {
        self.0.insert((id, joining), epoch);
    }

    /// Whether they have filled every worker that this change makes a full replica.
    pub(crate) fn cover(&self, id: PartitionId, before: &Group, after: &Group) -> bool {
        let mut promoted = after.replicas.iter().filter(|worker| !before.replicas.contains(worker));
        promoted.all(|worker| self.0.get(&(id, *worker)) == Some(&before.epoch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_promotion_needs_a_copy_and_only_one_of_its_joint_epoch_counts() {
        let (id, mut copies) = (PartitionId::of_slot(0), OwnCopies::default());
        let old = |epoch| Group::stable(Epoch(epoch), [0, 1, 2]);
        let new = Group::stable(Epoch(5), [0, 1, 3]);
        let joint = Group { next: Some(new.replicas.clone()), ..old(4) };
        assert!(copies.cover(id, &old(3), &joint));
        assert!(copies.cover(id, &joint, &old(5)));
        assert!(!copies.cover(id, &joint, &new));
        copies.insert(id, 3, Epoch(2));
        assert!(!copies.cover(id, &joint, &new));
        copies.insert(id, 3, Epoch(4));
        assert!(copies.cover(id, &joint, &new));
    }
}
