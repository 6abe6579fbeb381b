//! Paces the collection of tombstones.
//!
//! The routine comparison has a partition's tombstones collected once an hour, by when a queue or a cache has many
//! times more of them than keys. But a collection reads the digests of its whole partition. So
//! partitions take turns, at a pace that follows the deletions: tombstones stay a share of the rows,
//! and each costs a constant number of digests.

use tercet_common::{PartitionId, Partitions};

/// All partitions have their turn while one part in this many of the rows is deleted.
const ROWS_SHARE: u64 = 2;
/// A collection takes milliseconds at each replica, so it waits for at least this many deletions.
const DELETIONS_MIN: u64 = 256;
/// Turns are this many times rarer while they find little, as when a lock is deleted over and over.
const SLOWDOWN: u64 = 16;
/// No turn is given while this many collections wait, so that they never come all at once.
const WAITING_MAX: usize = 16;

/// Keys are mostly spread evenly, so what was last seen in one partition stands for all.
pub struct CollectionPace {
    /// Deletions that no turn has been given for.
    deletions: u64,
    partitions: Partitions,
    next: usize,
    live_rows: u64,
    last_collected: u64,
}

impl CollectionPace {
    /// Choose the number of the `first` partition at random, so that failovers starve none.
    pub fn new(partitions: Partitions, first: usize) -> Self {
        Self { deletions: 0, partitions, next: first % partitions.count(), live_rows: 0, last_collected: 0 }
    }

    /// A comparison has counted the rows of a partition, without tombstones.
    pub fn counted(&mut self, live_rows: u64) {
        self.live_rows = live_rows;
    }

    /// A collection has ended.
    pub fn collected(&mut self, tombstones: u64) {
        self.last_collected = tombstones;
    }

    /// The partitions whose turn has come after these further deletions, while `waiting` collections
    /// have not begun.
    pub fn due(&mut self, deletions: u64, waiting: usize) -> Vec<PartitionId> {
        let wanted = DELETIONS_MIN.max(self.live_rows / ROWS_SHARE);
        let per_turn = if self.last_collected < wanted / 2 { wanted * SLOWDOWN } else { wanted };
        // One round collects everything, however much has piled up.
        self.deletions = (self.deletions + deletions).min(per_turn * self.partitions.count() as u64);
        let turns = WAITING_MAX.saturating_sub(waiting).min((self.deletions / per_turn) as usize);
        self.deletions -= turns as u64 * per_turn;
        let first = self.next;
        self.next = (first + turns) % self.partitions.count();
        self.partitions.iter().cycle().skip(first).take(turns).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RING: u64 = tercet_common::PARTITIONS as u64;

    /// Deletes a key in each partition, `times` times. Returns the number of collections, and the
    /// most tombstones that there ever were.
    fn churn(live_rows: u64, times: u64, keys_differ: bool) -> (u64, u64) {
        let (mut pace, mut tombstones) = (CollectionPace::new(Partitions::ALL, 700), vec![0; RING as usize]);
        pace.counted(live_rows);
        let (mut collections, mut most) = (0, 0);
        for _ in 0..times {
            tombstones.iter_mut().for_each(|held| *held = if keys_differ { *held + 1 } else { 1 });
            most = most.max(tombstones.iter().sum());
            for partition in pace.due(RING, 0) {
                pace.collected(std::mem::take(&mut tombstones[partition.index()]));
                collections += 1;
            }
        }
        (collections, most)
    }

    #[test]
    fn tombstones_stay_a_share_of_the_rows_and_each_costs_a_few_digests() {
        for live_rows in [0, 600, 1_500] {
            let (collections, most) = churn(live_rows, 2_000, true);
            assert!(most <= RING * DELETIONS_MIN.max(live_rows / 2), "{most} beside {live_rows}");
            assert!(collections * live_rows <= 2 * 2_000 * RING, "{collections} beside {live_rows}");
        }
    }

    #[test]
    fn deleting_the_same_keys_again_causes_few_collections() {
        assert_eq!(churn(0, 2_000, false).0, 2_000 * RING / DELETIONS_MIN / SLOWDOWN);
    }

    #[test]
    fn what_has_piled_up_gives_each_partition_one_turn_and_few_at_once() {
        let mut pace = CollectionPace::new(Partitions::ALL, 700);
        assert_eq!(pace.due(u32::MAX.into(), WAITING_MAX), []);
        let mut turns: Vec<_> = (0..RING).flat_map(|_| pace.due(0, WAITING_MAX - 3)).collect();
        assert_eq!(turns[0].index(), 700);
        turns.sort();
        assert_eq!(turns, PartitionId::all().collect::<Vec<_>>());
    }
}
