//! Allocates journal seqs, and tracks each partition's highest ballot without updating its row in
//! every commit.
//!
//! A partition's `highest` ballot and its clock, the `vector`, must cover every row ever stored,
//! even after a restart. Updating partition rows in every commit would double the work. Instead
//! each journal row records its commit's *advances* beyond the durable values, and a periodic
//! journal checkpoint writes the totals to the partition rows. A restart reads those and replays
//! the later journal rows.
//!
//! Concurrent commits may end in any order. So advances are measured against what has certainly
//! committed, and a journal checkpoint covers only seqs below the oldest commit in flight.

use std::collections::BTreeSet;
use std::mem;

use tercet_common::{Ballot, PartitionId, VectorClock};

use super::codec::Advance;
use super::{CommitBatch, PartitionChange, Write};

/// The store's record in memory of its journal: the seqs that are allocated, in flight and durable, and each
/// partition's highest committed ballot with its clock.
#[derive(Debug)]
pub(super) struct JournalState {
    last_seq: u64,
    /// The highest journal seq that is known to have committed.
    durable_seq: u64,
    in_flight: BTreeSet<u64>,
    checkpoint_seq: u64,
    /// The number of advances that were committed since the last journal checkpoint.
    advances: u64,
    partitions: Vec<Seen>,
    /// One flag for each partition, which says whether its highest ballot changed since the last journal checkpoint.
    dirty: Vec<bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) vector: VectorClock,
    pub(super) highest: Ballot,
}

impl Seen {
    pub(super) fn follow(&mut self, ballot: Ballot, clock: &VectorClock) {
        self.vector.follow(&mut self.highest, ballot, clock);
    }

    /// Returns, for each partition that the batch writes to, the batch's highest ballot there and its clock.
    pub(super) fn sums_of(batch: &CommitBatch) -> Vec<(PartitionId, Self)> {
        let rows = batch.rows.iter().map(|Write { place, row, .. }| (place.0, row.ballot, &row.clock));
        let flushes = batch.flushes.iter().map(|(partition, ballot, clock)| (*partition, *ballot, clock));
        let mut versions: Vec<_> = rows.chain(flushes).collect();
        // Already sorted, unless the batch has both rows and flushes.
        versions.sort_by_key(|(partition, ..)| *partition);
        let sum = |of: &[(PartitionId, Ballot, &VectorClock)]| {
            let mut sum = Self::default();
            of.iter().for_each(|(_, ballot, clock)| sum.follow(*ballot, clock));
            (of[0].0, sum)
        };
        let mut sums = Vec::with_capacity(versions.len());
        sums.extend(versions.chunk_by(|a, b| a.0 == b.0).map(sum));
        sums
    }

    /// Returns the highest ballot that a change brings to its partition, and its clock. Evicted rows are ignored,
    /// because they were counted when they were stored.
    pub(super) fn sum_of(change: &PartitionChange) -> Vec<(PartitionId, Self)> {
        let mut sum = Self { vector: change.vector.clone(), highest: change.highest };
        change.rows.iter().for_each(|row| sum.follow(row.ballot, &row.clock));
        change.flush.iter().for_each(|(ballot, clock)| sum.follow(*ballot, clock));
        vec![(change.partition, sum)]
    }
}

/// The highest ballots and clocks to write to the partition rows in a journal checkpoint. They cover every commit up to
/// the journal seq `seq`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct JournalCheckpoint {
    pub(super) seq: u64,
    pub(super) partitions: Vec<(PartitionId, Seen)>,
}

impl JournalState {
    /// Creates the state from the records that [`super::Store::open`] read. `replayed` lists the partitions whose
    /// highest ballot the journal raised after the last journal checkpoint.
    pub(super) fn new(
        last_seq: u64,
        checkpoint_seq: u64,
        partitions: Vec<Seen>,
        replayed: BTreeSet<PartitionId>,
    ) -> Self {
        let (durable_seq, in_flight) = (last_seq, BTreeSet::new());
        let dirty = PartitionId::all().map(|p| replayed.contains(&p)).collect();
        Self { last_seq, durable_seq, in_flight, checkpoint_seq, advances: 0, partitions, dirty }
    }

    /// Allocates the journal seq for a transaction whose highest ballots, by partition, are `sums`. Returns the seq and
    /// the advances to record in its journal row.
    pub(super) fn begin(&mut self, sums: Vec<(PartitionId, Seen)>) -> (u64, Vec<Advance>) {
        let advances = sums.into_iter().filter_map(|(partition, sum)| {
            let seen = &self.partitions[partition.index()];
            let Seen { vector, highest } = sum;
            (highest > seen.highest).then_some(Advance { partition, highest, vector })
        });
        let advances = advances.collect();
        self.last_seq += 1;
        self.in_flight.insert(self.last_seq);
        (self.last_seq, advances)
    }

    pub(super) fn committed(&mut self, seq: u64, advances: &[Advance]) {
        self.in_flight.remove(&seq);
        self.durable_seq = self.durable_seq.max(seq);
        self.advances += advances.len() as u64;
        for advance in advances {
            self.partitions[advance.partition.index()].follow(advance.highest, &advance.vector);
            self.dirty[advance.partition.index()] = true;
        }
    }

    /// Records that this seq will never be in the journal.
    pub(super) fn aborted(&mut self, seq: u64) {
        self.in_flight.remove(&seq);
    }

    /// The highest seq that is in the journal for certain.
    pub(super) fn durable_seq(&self) -> u64 {
        self.durable_seq
    }

    /// Returns the highest journal seq up to which every commit has ended, by committing or aborting.
    pub(super) fn settled_seq(&self) -> u64 {
        self.in_flight.first().map_or(self.last_seq, |oldest| oldest - 1)
    }

    /// How many settled commits the last journal checkpoint does not cover.
    pub(super) fn since_checkpoint(&self) -> u64 {
        self.settled_seq().saturating_sub(self.checkpoint_seq)
    }

    /// Roughly how many advances a restart would replay.
    pub(super) fn advances_since_checkpoint(&self) -> u64 {
        self.advances
    }

    /// Starts a journal checkpoint. Call [`Self::checkpointed`] once it is durable, or else
    /// [`Self::not_checkpointed`].
    pub(super) fn checkpoint(&mut self) -> JournalCheckpoint {
        let dirty = PartitionId::all().filter(|p| mem::take(&mut self.dirty[p.index()]));
        let partitions = dirty.map(|p| (p, self.partitions[p.index()].clone())).collect();
        JournalCheckpoint { seq: self.settled_seq(), partitions }
    }

    pub(super) fn checkpointed(&mut self, checkpoint: &JournalCheckpoint) {
        self.checkpoint_seq = checkpoint.seq;
        self.advances = 0;
    }

    pub(super) fn not_checkpointed(&mut self, checkpoint: JournalCheckpoint) {
        checkpoint.partitions.iter().for_each(|(p, _)| self.dirty[p.index()] = true);
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Content, Database, Epoch, Incarnation, Key, PARTITIONS, Promise, Row, Term};

    use super::*;

    const OWNER: Incarnation = Incarnation(7);

    fn batch(seqs: impl IntoIterator<Item = u64>) -> CommitBatch {
        let promise = Promise { epoch: Epoch(1), term: Term { n: 1, incarnation: OWNER } };
        let row = |seq| Row {
            key: Key::new(Database::ZERO, format!("{{tag}}{seq}")).unwrap(),
            ballot: promise.ballot(seq),
            clock: VectorClock::new().with_dot(OWNER, seq),
            content: Content::string("v", None),
            checksum: None,
        };
        CommitBatch { rows: seqs.into_iter().map(|seq| row(seq).into()).collect(), ..CommitBatch::default() }
    }

    fn state() -> JournalState {
        JournalState::new(0, 0, vec![Seen::default(); usize::from(PARTITIONS)], BTreeSet::new())
    }

    fn counter(advances: &[Advance]) -> u64 {
        advances[0].vector.get(OWNER)
    }

    #[test]
    fn an_advance_is_the_highest_of_a_partitions_rows() {
        let (seq, advances) = state().begin(Seen::sums_of(&batch([3, 9, 5])));
        assert_eq!((seq, advances.len(), counter(&advances)), (1, 1, 9));
    }

    #[test]
    fn committed_advances_are_not_recorded_again() {
        let mut state = state();
        let (seq, advances) = state.begin(Seen::sums_of(&batch([5])));
        state.committed(seq, &advances);
        assert_eq!(state.begin(Seen::sums_of(&batch([5]))).1, []);
        assert_eq!(counter(&state.begin(Seen::sums_of(&batch([6]))).1), 6);
    }

    #[test]
    fn a_commit_relies_on_no_other_that_may_still_abort() {
        let mut state = state();
        let (first, _) = state.begin(Seen::sums_of(&batch([5])));
        let (_, advances) = state.begin(Seen::sums_of(&batch([4])));
        assert_eq!(counter(&advances), 4, "5 is not durable yet");
        state.aborted(first);
    }

    #[test]
    fn a_checkpoint_stops_below_the_oldest_commit_under_way() {
        let mut state = state();
        let (first, first_advances) = state.begin(Seen::sums_of(&batch([1])));
        let (second, second_advances) = state.begin(Seen::sums_of(&batch([2])));
        state.committed(second, &second_advances);
        let checkpoint = state.checkpoint();
        assert_eq!(
            (checkpoint.seq, checkpoint.partitions.len()),
            (0, 1),
            "more than it stands for does no harm"
        );
        state.checkpointed(&checkpoint);
        assert_eq!(state.since_checkpoint(), 0);
        state.committed(first, &first_advances);
        assert_eq!((state.since_checkpoint(), state.checkpoint().seq), (2, 2));
        assert_eq!(state.advances_since_checkpoint(), 1);
    }

    #[test]
    fn a_checkpoint_that_failed_is_made_again() {
        let mut state = state();
        let (seq, advances) = state.begin(Seen::sums_of(&batch([1])));
        state.committed(seq, &advances);
        let checkpoint = state.checkpoint();
        state.not_checkpointed(checkpoint);
        assert_eq!(state.checkpoint().partitions.len(), 1);
    }
}
