//! Paces the collection of tombstones while there is a limit.
//!
//! Comparisons have a partition's tombstones collected once an hour, by when a busy cache has many
//! times more of them than keys. But a collection reads the digests of its whole partition. So
//! partitions take turns, at a pace that follows the deletions: tombstones stay a share of the rows,
//! and each costs a constant number of digests.

use tercet_common::{PARTITIONS, PartitionId};

/// All partitions have their turn while one part in this many of the rows is deleted.
const ROWS_SHARE: u64 = 2;
/// A collection takes a commit at each replica, so it waits for at least this many deletions.
const DELETIONS_MIN: u64 = 64;
/// For a guess at the number of pages.
const PAGE_BYTES: u64 = 32 * 1024;

#[derive(Default)]
pub(super) struct CollectionPace {
    /// Those that no turn has been given for.
    deletions: u64,
    turns: u64,
}

impl CollectionPace {
    /// The partitions whose turn has come after these further deletions, in data of this size.
    pub(super) fn due(&mut self, deletions: u64, keys: u64, bytes: u64) -> Vec<PartitionId> {
        let partitions = u64::from(PARTITIONS);
        let per_turn = DELETIONS_MIN.max(keys.max(bytes / PAGE_BYTES) / ROWS_SHARE / partitions);
        self.deletions += deletions;
        let first = self.turns;
        self.turns += partitions.min(self.deletions / per_turn);
        self.deletions %= per_turn;
        (first..self.turns).filter_map(|turn| PartitionId::new((turn % partitions) as u16)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_partition_has_one_turn_while_half_of_the_keys_are_deleted() {
        let (mut pace, keys) = (CollectionPace::default(), 1 << 20);
        let turns: Vec<_> = (0..keys / 2 / 32).flat_map(|_| pace.due(32, keys, 0)).collect();
        assert_eq!(turns, PartitionId::all().collect::<Vec<_>>());
        assert_eq!(pace.due(DELETIONS_MIN - 1, 10, 0), []);
        assert_eq!(pace.due(1, 10, 0), [PartitionId::MIN]);
        assert_eq!(pace.due(u32::MAX.into(), 10, 0).len(), usize::from(PARTITIONS));
    }
}
