//! Read-index checks, as in Raft: they prove that this frontend still owns its partitions.
//!
//! One round asks a few workers for their promises, on behalf of all waiting cached reads and
//! flushes of empty partitions. A partition is proven if a quorum has promised nothing above the
//! owner's term. See `docs/protocol/reads.md#from-the-owners-cache`.
//!
//! The frontend remembers each worker's reported promises, and asks only for those raised since. Reads that a
//! round cannot prove go to the replicas instead, and such flushes put a flush ballot.

mod reports;

use std::time::Duration;

use tercet_common::message::Promises;
use tercet_common::round_trip::Distance;
use tercet_common::{PartitionId, Promise};

pub(super) use self::reports::Reports;
use crate::arena::{Arena, Id};
use crate::cache::CachedRead;
use crate::collection_cache::CollectionCache;
use crate::expired::ExpiryClock;
use crate::partition::{Partitions, Stamp};
use crate::workers::Workers;
use crate::{Completion, FlushDone, Outbox, Replicas, Tuning, WorkerIx};

/// A core's read-index checks: the workers' reported promises, the running rounds, and the work for the next round.
///
/// Invariant: a read or flush is proven only by a round that began after it arrived, and only by workers whose
/// answers to that round are still in `reports`.
#[derive(Default)]
pub(super) struct ReadIndex {
    /// The promises that the workers have last reported.
    reports: Reports,
    /// The reads and flushes that wait for the next round to begin.
    waiting: Unproven,
    /// The rounds that are under way, by the ids that calls and timers carry.
    rounds: Arena<Round>,
    /// The number of the last round, which rotates the workers asked.
    turn: usize,
    /// When the last round began, and the workers' distance then. It is `None` if they were too near for rounds to
    /// overlap.
    latest: Option<(Duration, Distance)>,
}

/// Cached reads and flushes of empty partitions whose partitions have not been proven.
#[derive(Default)]
pub(super) struct Unproven {
    /// The reads that have found their answers in the owner cache.
    pub(super) reads: Vec<CachedRead>,
    /// The flushes that have found their partitions empty.
    pub(super) flushes: Vec<EmptyFlush>,
}

impl Unproven {
    fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.flushes.is_empty()
    }
}

/// A flush of an empty partition that waits for a read-index check. It has nothing to delete, unless the
/// owner was deposed.
pub(super) struct EmptyFlush {
    /// The partition to flush.
    pub(super) partition: PartitionId,
    /// The stamp under which the partition was known to be empty.
    pub(super) stamp: Stamp,
    /// When the flush was requested.
    pub(super) since: Duration,
    /// The callback for the outcome.
    pub(super) done: FlushDone,
}

impl EmptyFlush {
    fn claim(&self) -> (PartitionId, Promise) {
        (self.partition, self.stamp.promise)
    }

    pub(super) fn answer(self, out: &mut Outbox) {
        out.completions.push(Completion::Flush { done: self.done, result: Ok(()), since: self.since });
    }
}

/// One round of asking workers for their promises.
struct Round {
    /// The reads and flushes that this round has yet to prove.
    unproven: Unproven,
    /// The workers whose answers to this round are still in the reports.
    answered: Replicas,
    /// The number of calls that the round has made.
    asked: usize,
    /// The number of those calls that have been answered or have failed.
    ended: usize,
    /// How far the round's timer has run.
    lateness: Lateness,
}

#[derive(PartialEq)]
enum Lateness {
    OnTime,
    /// The round has waited so long for a slow worker that it answers reads as soon as they are proven.
    Late,
    /// The round has waited for the whole hedge delay, and proves no more.
    Over,
}

impl ReadIndex {
    pub(super) fn reports(&self) -> &Reports {
        &self.reports
    }

    /// The number of cached reads that wait for a read-index check, in a running round or for the next one.
    pub(super) fn reads(&self) -> usize {
        self.waiting.reads.len() + self.rounds.values().map(|round| round.unproven.reads.len()).sum::<usize>()
    }

    /// Queues a cached read for the next round.
    pub(super) fn add_read(&mut self, read: CachedRead) {
        self.waiting.reads.push(read);
    }

    /// Queues the flush of an empty partition for the next round.
    pub(super) fn add_flush(&mut self, flush: EmptyFlush) {
        self.waiting.flushes.push(flush);
    }

    pub(super) fn next_turn(&self) -> usize {
        self.turn.wrapping_add(1)
    }

    /// Whether the next round has to wait for those that are not late and still lack most of their answers.
    pub(super) fn is_proving(&self, now: Duration) -> bool {
        let is_young = |round: &&Round| round.lateness == Lateness::OnTime && round.ended * 2 < round.asked;
        let young = self.rounds.values().filter(is_young).count();
        let overlap_at =
            self.latest.and_then(|(began_at, distance)| Some(began_at + distance.gap_behind(young)?));
        young > 0 && overlap_at.is_none_or(|at| now < at)
    }

    /// Begins a round for all that waits, unless one [is proving](Self::is_proving). Returns the workers to ask, of
    /// which `turn` rotates the choice.
    pub(super) fn begin(
        &mut self,
        turn: usize,
        partitions: &Partitions,
        workers: &Workers,
        now: Duration,
    ) -> Option<(Id, Replicas)> {
        if self.waiting.is_empty() || self.is_proving(now) {
            return None;
        }
        self.turn = turn;
        self.latest = workers.distance().map(|distance| (now, distance));
        let (unproven, mut available) = (std::mem::take(&mut self.waiting), workers.available());
        let first = turn % available.len().max(1);
        available.rotate_left(first);
        let claims = unproven
            .reads
            .iter()
            .map(CachedRead::claim)
            .chain(unproven.flushes.iter().map(EmptyFlush::claim));
        let provers = self.reports.provers(available, claims, partitions);
        let (answered, asked) = (Replicas::new(), provers.len());
        Some((
            self.rounds.insert(Round { unproven, answered, asked, ended: 0, lateness: Lateness::OnTime }),
            provers,
        ))
    }

    /// How long a round waits for all its answers before it counts as late, and answers the reads that it can.
    /// This is a fraction of the hedge delay.
    pub(super) fn late_after(tuning: &Tuning) -> Duration {
        tuning.hedge_after / 4
    }

    /// Records the end of a call for promises, with the worker's report and the end of its lease if it has answered.
    pub(super) fn call_ended(
        &mut self,
        round: Option<Id>,
        worker: WorkerIx,
        told: Option<(Promises, Duration)>,
    ) {
        let is_told = told.is_some_and(|(told, lease_end)| self.reports.update(worker, told, lease_end));
        if let Some(round) = round.and_then(|id| self.rounds.get_mut(id)) {
            round.ended += 1;
            round.answered.extend(is_told.then_some(worker));
        }
    }

    /// Marks a round as late, or as over if it already was. Returns whether its timer has to fire once more, or `None`
    /// if the round has ended.
    pub(super) fn timed_out(&mut self, id: Id) -> Option<bool> {
        let lateness = &mut self.rounds.get_mut(id)?.lateness;
        *lateness = if *lateness == Lateness::OnTime { Lateness::Late } else { Lateness::Over };
        Some(*lateness == Lateness::Late)
    }

    /// Answers the reads and flushes that a round has proven. Once the round has ended, returns those that it could
    /// not prove, which have to go to the replicas.
    pub(super) fn judge(
        &mut self,
        id: Id,
        partitions: &Partitions,
        workers: &Workers,
        clock: ExpiryClock,
        opened: &mut CollectionCache,
        out: &mut Outbox,
    ) -> Option<Unproven> {
        let Round { unproven, answered, asked, ended, lateness } = self.rounds.get_mut(id)?;
        // Wait for all answers unless the round is late. Answering some reads early would cost a
        // second pass and smaller reply batches.
        if ended < asked && *lateness == Lateness::OnTime {
            return None;
        }
        if *lateness != Lateness::Over {
            out.completions.reserve(unproven.reads.len());
            for read in std::mem::take(&mut unproven.reads) {
                match read.proven_by(&partitions[read.claim().0], &self.reports, answered, clock) {
                    Some(source) => read.answer(workers.name(source), clock, opened, out),
                    None => unproven.reads.push(read),
                }
            }
            let is_proven = |flush: &mut EmptyFlush| {
                let partition = &partitions[flush.partition];
                partition.generation() == flush.stamp.generation
                    && self.reports.prove(flush.claim(), &partition.group, answered)
            };
            unproven.flushes.extract_if(.., is_proven).for_each(|flush| flush.answer(out));
            if ended < asked && !unproven.is_empty() {
                return None;
            }
        }
        self.rounds.remove(id).map(|round| round.unproven)
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Forgets a worker's reports and answers. The next stream may reach a restarted worker.
    pub(super) fn link_lost(&mut self, worker: WorkerIx) {
        self.reports.forget(worker);
        self.rounds.iter_mut().for_each(|round| round.answered.retain(|answered| *answered != worker));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::tests::pager;
    use crate::tests::parts::{Parts, ms, promise, read_request, report, row};

    /// Begins a round for one read, which both asked workers answer, and runs `meanwhile` before it is judged.
    /// Returns the numbers of reads that were answered and that were left unproven.
    fn round(meanwhile: impl FnOnce(&mut ReadIndex, Id)) -> (usize, usize) {
        let (parts, mut index, mut out) = (Parts::owned(), ReadIndex::default(), Outbox::default());
        let read = || CachedRead::new(read_request(), parts.stamp(), Arc::new(row(1)), (0..3).collect());
        index.add_read(read());
        let (id, asked) = index.begin(0, &parts.partitions, &parts.workers, ms(0)).unwrap();
        assert_eq!(asked.as_slice(), [1, 2]);
        index.add_read(read());
        assert!(index.begin(1, &parts.partitions, &parts.workers, ms(9)).is_none(), "one round at a time");
        asked
            .into_iter()
            .for_each(|worker| index.call_ended(Some(id), worker, Some((report(promise()), ms(0)))));
        meanwhile(&mut index, id);
        let (clock, mut opened) = (ExpiryClock::default(), CollectionCache::new(0, pager(1)));
        let left = index.judge(id, &parts.partitions, &parts.workers, clock, &mut opened, &mut out).unwrap();
        assert_eq!(index.reads(), 1, "the later read waits for a round of its own");
        (out.completions.len(), left.reads.len())
    }

    #[test]
    fn rounds_to_distant_workers_overlap_and_each_proves_only_the_reads_before_it() {
        let (mut parts, mut index, mut out) = (Parts::owned(), ReadIndex::default(), Outbox::default());
        for worker in [1, 2].repeat(tercet_common::round_trip::SAMPLES_MIN) {
            parts.workers.round_trip(worker).unwrap().record(ms(16));
        }
        let mut begin = |now| {
            index.add_read(CachedRead::new(
                read_request(),
                parts.stamp(),
                Arc::new(row(1)),
                (0..3).collect(),
            ));
            index.begin(0, &parts.partitions, &parts.workers, ms(now))
        };
        let begun = [0, 1, 2, 4, 6, 8, 10, 12, 14, 16].map(&mut begin);
        let waited = (0..begun.len()).filter(|nth| begun[*nth].is_none());
        assert_eq!(Vec::from_iter(waited), [1, 9]);
        let (id, asked) = begun[0].clone().unwrap();
        for worker in asked {
            index.call_ended(Some(id), worker, Some((report(promise()), ms(0))));
        }
        let (clock, mut opened) = (ExpiryClock::default(), CollectionCache::new(0, pager(1)));
        index.judge(id, &parts.partitions, &parts.workers, clock, &mut opened, &mut out).unwrap();
        assert_eq!((out.completions.len(), index.reads(), index.is_proving(ms(16))), (1, 9, false));
    }

    #[test]
    fn a_round_proves_its_own_reads_unless_it_is_over_or_a_link_has_broken() {
        assert_eq!(round(|_, _| {}), (1, 0));
        assert_eq!(round(|index, _| index.link_lost(1)), (0, 1));
        let time_out = |index: &mut ReadIndex, id| {
            assert_eq!([id; 2].map(|id| index.timed_out(id)), [Some(true), Some(false)])
        };
        assert_eq!(round(time_out), (0, 1));
    }
}
