//! Skips the flush of a partition that is empty already.
//!
//! If the owner has put nothing since its last flush, another flush has nothing to delete, and needs no flush
//! ballot. It only waits for a read-index check, which proves that no other frontend has written there. If
//! that check fails, an ordinary flush runs. The rules: `docs/protocol/deletion.md#flushes`.

use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{PartitionId, Promise};

use super::partition::Partition;
use super::{Completion, Core, FlushDone, WorkerIx};

/// Records when a partition was empty: the promise of its last chosen flush, and the count of puts
/// then.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Emptied {
    promise: Promise,
    puts_begun: u64,
}

/// A flush of an empty partition that waits for a read-index check. It has nothing to delete, unless the
/// owner was deposed.
pub(super) struct EmptyFlush {
    pub(super) partition: PartitionId,
    pub(super) promise: Promise,
    generation: u64,
    since: Duration,
    done: FlushDone,
}

impl Partition {
    /// Records that the flush sent under this promise is chosen.
    pub(super) fn flushed(&mut self, under: Promise) {
        // If the partition was taken over meanwhile, another owner may have written after the
        // flush.
        let is_owned = self.promise() == Some(under);
        self.emptied = is_owned.then_some(Emptied { promise: under, puts_begun: self.puts_begun });
    }

    /// The owner's promise, if this owner has written nothing since its last flush.
    fn empty_under(&self) -> Option<Promise> {
        let promise = self.open_promise()?;
        let emptied = self.emptied.filter(|emptied| emptied.promise == promise)?;
        let unchanged = emptied.puts_begun == self.puts_begun || mutants::on(Mutant::FlushSparedAfterPut);
        unchanged.then_some(promise)
    }
}

impl Core {
    /// Queues the flush of an empty partition for a read-index check, or returns it if the partition may hold
    /// keys.
    pub(super) fn spare_flush(&mut self, id: PartitionId, done: FlushDone) -> Option<FlushDone> {
        let Some(partition) = self.partition(id) else { return Some(done) };
        let Some(promise) = partition.empty_under() else { return Some(done) };
        let spared =
            EmptyFlush { partition: id, promise, generation: partition.generation(), since: self.now, done };
        if mutants::on(Mutant::FlushSparedUnproven) {
            self.answer_spared(spared);
        } else {
            self.read_index.spare(spared);
            self.out.read_index_due = true;
        }
        None
    }

    /// Completes the flushes of empty partitions for which the workers that have `answered` prove that the
    /// owner is not deposed. Returns the other flushes.
    pub(super) fn judge_spared(
        &mut self,
        flushes: Vec<EmptyFlush>,
        answered: &[WorkerIx],
    ) -> Vec<EmptyFlush> {
        let is_proven = |flush: &EmptyFlush| {
            let same = self.partition(flush.partition).is_some_and(|p| p.generation() == flush.generation);
            same && self.is_proven(flush.partition, flush.promise, answered)
        };
        let (proven, left): (Vec<_>, Vec<_>) = flushes.into_iter().partition(is_proven);
        proven.into_iter().for_each(|flush| self.answer_spared(flush));
        left
    }

    fn answer_spared(&mut self, EmptyFlush { done, since, .. }: EmptyFlush) {
        self.out.completions.push(Completion::Flush { done, result: Ok(()), since });
    }

    /// Starts ordinary flushes, with flush ballots, in place of skipped ones whose read-index check has
    /// failed.
    pub(super) fn spare_no_more(&mut self, flushes: Vec<EmptyFlush>) {
        flushes.into_iter().for_each(|flush| self.start_flush(flush.partition, flush.done));
    }
}
