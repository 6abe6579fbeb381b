//! Remembers the tombstones that the owner has put, and decides when a partition's are collected.
//!
//! A collection by name reads no other rows, so its cost does not depend on the size of the partition. But it takes a
//! transaction at each replica, so tombstones are gathered into batches. The fullest partition goes first. That keeps the
//! total level and the collections evenly spaced, although all partitions fill at the same rate. The further collection
//! is behind, the larger its batches get, and the less each tombstone costs.
//!
//! Nothing depends on these names. The routine comparison finds the tombstones that a failover has left.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use tercet_common::{KeyHash, PartitionId, RowId};
use tercet_ring::Partitions;

/// The mean number of tombstones that wait in a partition under steady deletions. The fullest has twice as many.
/// More would make a batch cheaper, but tombstones that wait for long reach the workers' tables, which costs more. The
/// cost of deletions would also arrive only minutes after they began.
const WAITING_PER_PARTITION: usize = 48;
/// The number of tombstones at which a partition's collection is due, however few the other partitions have.
const BATCH_FULL: usize = 1_024;
/// The fewest tombstones for which a partition gets a collection. Fewer are left to the routine comparison.
const BATCH_MIN: usize = 32;
/// The most key hashes of tombstones that are remembered for all partitions together. A partition that would exceed
/// this is searched whole.
const NAMES_MAX: usize = 1_000_000;

/// The rows that a collection looks at.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Selection {
    All,
    /// The rows of these hashes, which are sorted.
    Named(Vec<KeyHash>),
}

/// The tombstones of one shard that wait for their collection.
pub struct Tombstones {
    /// The waiting tombstones of each partition, by the partition's index.
    partitions: Vec<Waiting>,
    /// The sum of the lengths of all `names`. Never above [`NAMES_MAX`].
    names: usize,
    /// The number of tombstones that may wait without a collection being due.
    level: usize,
}

#[derive(Default)]
struct Waiting {
    names: BTreeSet<KeyHash>,
    /// The number of tombstones whose names are not known. Unless it is zero, the whole partition is searched.
    nameless: usize,
    /// The tombstones that the last collection has put back. They get no third attempt.
    put_back: Vec<KeyHash>,
    /// Whether a tombstone was forgotten after its second attempt, and the partition has not been searched since.
    has_strays: bool,
    /// Whether [`Tombstones::due`] has returned the partition, and its collection has not begun.
    is_due: bool,
}

impl Waiting {
    fn len(&self) -> usize {
        self.names.len() + self.nameless
    }
}

impl Tombstones {
    pub fn new(shard: Partitions) -> Self {
        let partitions = PartitionId::all().map(|_| Waiting::default()).collect();
        Self { partitions, names: 0, level: WAITING_PER_PARTITION * shard.count() }
    }

    /// Notes a tombstone that a quorum has acknowledged.
    pub fn add(&mut self, RowId { partition, hash }: RowId) {
        let waiting = &mut self.partitions[partition.index()];
        match self.names < NAMES_MAX {
            true => self.names += usize::from(waiting.names.insert(hash)),
            false => waiting.nameless += 1,
        }
    }

    /// Notes that the partition may have tombstones whose names are not known.
    pub fn add_nameless(&mut self, partition: PartitionId) {
        self.partitions[partition.index()].nameless += 1;
    }

    /// Notes that a comparison has found `tombstones` in the partition. Only if the names cannot account for them all is
    /// the whole partition searched. Names of keys that were written again may hide as many other tombstones,
    /// for as long as those keys are deleted and written again.
    pub fn counted(&mut self, partition: PartitionId, tombstones: u64) {
        if tombstones > self.partitions[partition.index()].names.len() as u64 {
            self.add_nameless(partition);
        }
    }

    /// Stands in for [a count](Self::counted) where the partition is not read. Returns whether it needs a collection.
    pub fn review(&mut self, partition: PartitionId) -> bool {
        let waiting = &mut self.partitions[partition.index()];
        waiting.nameless += usize::from(waiting.has_strays);
        waiting.len() > 0
    }

    /// The partitions whose collection has become due. Each call also returns the fullest other one, unless that is
    /// nearly empty, so that tombstones do not stay when deletions end.
    pub fn due(&mut self) -> Vec<PartitionId> {
        let mut others = Vec::from_iter(PartitionId::all().zip(&mut self.partitions));
        others.retain(|(_, waiting)| !waiting.is_due);
        let mut total: usize = others.iter().map(|(_, waiting)| waiting.len()).sum();
        others.retain(|(_, waiting)| waiting.len() >= BATCH_MIN);
        others.sort_by_key(|(_, waiting)| Reverse(waiting.len()));
        let mut due = Vec::new();
        for (id, waiting) in others {
            if !due.is_empty() && total <= self.level && waiting.len() < BATCH_FULL {
                break;
            }
            total -= waiting.len();
            waiting.is_due = true;
            due.push(id);
        }
        due
    }

    /// Like [`Self::due`], for when writers wait for room. No tombstone is then left to fill a batch.
    pub fn all_due(&mut self) -> Vec<PartitionId> {
        let mut due = Vec::new();
        for (id, waiting) in PartitionId::all().zip(&mut self.partitions) {
            if !waiting.is_due && waiting.len() > 0 {
                waiting.is_due = true;
                due.push(id);
            }
        }
        due
    }

    /// The number of tombstones whose collection is due and has not begun, in the partitions where it `can_run`.
    pub fn overdue(&self, can_run: impl Fn(PartitionId) -> bool) -> usize {
        let due =
            PartitionId::all().zip(&self.partitions).filter(|(id, waiting)| waiting.is_due && can_run(*id));
        due.map(|(_, waiting)| waiting.len()).sum()
    }

    /// Begins the collection of a partition: removes its waiting tombstones, and returns the rows that the
    /// collection must look at.
    pub fn take(&mut self, partition: PartitionId) -> Selection {
        let waiting = &mut self.partitions[partition.index()];
        let names = std::mem::take(&mut waiting.names);
        self.names -= names.len();
        waiting.is_due = false;
        waiting.has_strays &= waiting.nameless == 0;
        match std::mem::take(&mut waiting.nameless) {
            0 => Selection::Named(names.into_iter().collect()),
            _ => Selection::All,
        }
    }

    /// Takes back the tombstones that a collection could not delete, for one more attempt. `left` must be sorted.
    /// Most of them had yet to reach the third replica.
    pub fn put_back(&mut self, partition: PartitionId, mut left: Vec<KeyHash>) {
        let (waiting, count) = (&mut self.partitions[partition.index()], left.len());
        left.retain(|hash| waiting.put_back.binary_search(hash).is_err());
        waiting.has_strays |= left.len() < count;
        left.iter().for_each(|&hash| self.add(RowId { partition, hash }));
        self.partitions[partition.index()].put_back = left;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row_id(partition: usize, n: usize) -> RowId {
        RowId {
            partition: PartitionId::new(partition as u16).unwrap(),
            hash: KeyHash((n as u128).to_be_bytes()),
        }
    }

    fn named(tombstones: &mut Tombstones, partition: PartitionId) -> Vec<KeyHash> {
        match tombstones.take(partition) {
            Selection::Named(hashes) => hashes,
            Selection::All => panic!("the whole partition is searched"),
        }
    }

    #[test]
    fn steady_deletions_are_collected_evenly_and_in_large_batches() {
        const PER_CALL: usize = 32 * WAITING_PER_PARTITION;
        let mut tombstones = Tombstones::new(Partitions::ALL);
        for call in 0..200 {
            (call * PER_CALL..(call + 1) * PER_CALL).for_each(|n| tombstones.add(row_id(n % 1_024, n)));
            let due = tombstones.due();
            let batches = Vec::from_iter(due.into_iter().map(|id| named(&mut tombstones, id).len()));
            assert!(tombstones.names <= tombstones.level && batches.len() <= 33, "{batches:?} at {call}");
            let is_large = |len: &usize| *len >= WAITING_PER_PARTITION * 3 / 2 - 2;
            assert!(call < 100 || batches.iter().all(is_large), "{batches:?} at {call}");
        }
    }

    #[test]
    fn a_key_that_is_deleted_over_and_over_causes_no_collection() {
        let mut tombstones = Tombstones::new(Partitions::ALL);
        (0..10_000).for_each(|_| tombstones.add(row_id(7, 1)));
        assert_eq!(tombstones.due(), []);
    }

    #[test]
    fn tombstones_go_when_the_deletions_have_ended() {
        let mut tombstones = Tombstones::new(Partitions::ALL);
        (0..3 * BATCH_MIN).for_each(|n| tombstones.add(row_id(n % 3, n)));
        assert_eq!([(); 4].map(|()| tombstones.due().len()), [1, 1, 1, 0]);
        assert_eq!(tombstones.overdue(|_| true), 3 * BATCH_MIN);
        assert_eq!(tombstones.overdue(|partition| partition.index() != 1), 2 * BATCH_MIN);
    }

    #[test]
    fn a_tombstone_that_is_left_gets_one_more_attempt() {
        let (mut tombstones, row) = (Tombstones::new(Partitions::ALL), row_id(7, 1));
        tombstones.add(row);
        let attempts = [(); 3].map(|()| {
            let hashes = named(&mut tombstones, row.partition);
            tombstones.put_back(row.partition, hashes.clone());
            hashes.len()
        });
        assert_eq!(attempts, [1, 1, 0]);
    }

    #[test]
    fn a_partition_is_searched_whole_only_if_a_comparison_counts_more_tombstones_than_have_names() {
        let (mut tombstones, row) = (Tombstones::new(Partitions::ALL), row_id(7, 1));
        for (counted, expected) in [(1, Selection::Named(vec![row.hash])), (2, Selection::All)] {
            tombstones.add(row);
            tombstones.counted(row.partition, counted);
            assert_eq!(tombstones.take(row.partition), expected);
        }
    }

    #[test]
    fn beyond_the_limit_on_names_a_partition_is_searched_whole() {
        let (mut tombstones, row) = (Tombstones::new(Partitions::ALL), row_id(7, 1));
        tombstones.names = NAMES_MAX;
        tombstones.add(row);
        assert_eq!((tombstones.take(row.partition), tombstones.names), (Selection::All, NAMES_MAX));
        assert_eq!(tombstones.take(row.partition), Selection::Named(Vec::new()));
    }

    #[test]
    fn a_review_finds_a_single_tombstone_and_one_that_was_given_up() {
        let (mut tombstones, row) = (Tombstones::new(Partitions::ALL), row_id(7, 0));
        tombstones.add(row);
        for _ in 0..2 {
            assert!(tombstones.review(row.partition));
            assert_eq!(named(&mut tombstones, row.partition), [row.hash]);
            tombstones.put_back(row.partition, vec![row.hash]);
        }
        assert!(tombstones.review(row.partition));
        assert_eq!(tombstones.take(row.partition), Selection::All);
        assert!(!tombstones.review(row.partition));
    }

    #[test]
    fn for_lack_of_room_even_a_single_tombstone_is_due_once() {
        let mut tombstones = Tombstones::new(Partitions::ALL);
        tombstones.add(row_id(7, 0));
        assert_eq!(tombstones.due(), []);
        assert_eq!(tombstones.all_due(), [row_id(7, 0).partition]);
        assert_eq!(tombstones.all_due(), []);
    }
}
