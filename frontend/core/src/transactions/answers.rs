//! Transactions that have executed, and whose answers are held.
//!
//! An answer leaves once everything that its transaction wrote or saw is durable, and once it is
//! proven that this frontend was still active. A batch that is sent afterwards proves that. So does
//! a *probe*: a read in the log's partition, which every successor fences before it serves. A lease on
//! that partition spares the probe.
//!
//! ```text
//! reads  ─▶ unproven ─▶ a round of probes ─▶ awaiting a batch ─▶ answered
//! writes ──────────────────────────────────▶
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use smallvec::SmallVec;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, PartitionId};

use super::Cores;
use super::caller::Caller;
use super::clock::Clock;
use super::log::BatchNumber;
use crate::op::{OpError, Written};
use crate::rare::Branch;

/// A summary of the versions that a transaction has read, which decides what its answer has to wait for.
#[derive(Default)]
pub(super) struct Seen {
    /// The latest batch of the log that changed a version which the transaction has read. The answer waits
    /// until that batch is durable.
    batch: BatchNumber,
    partitions: SmallVec<[PartitionId; 8]>,
}

impl Seen {
    pub(super) fn add(&mut self, partition: PartitionId, changed_in: BatchNumber) {
        self.partitions.push(partition);
        if !mutants::on(Mutant::ReadUncommitted) {
            self.wait_for(changed_in);
        }
    }

    /// Makes the answer wait until this batch is durable.
    pub(super) fn wait_for(&mut self, batch: BatchNumber) {
        self.batch = self.batch.max(batch);
    }
}

/// The held answer of one transaction.
pub(super) struct Waiting {
    caller: Caller,
    seen: Seen,
    wrote: bool,
    expired: Vec<Key>,
    deadline: Duration,
}

impl Waiting {
    pub(super) fn read(caller: Caller, seen: Seen, deadline: Duration) -> Self {
        Self { caller, seen, wrote: false, expired: Vec::new(), deadline }
    }

    pub(super) fn write(caller: Caller, batch: BatchNumber, expired: Vec<Key>, deadline: Duration) -> Self {
        Self { caller, seen: Seen { batch, ..Seen::default() }, wrote: true, expired, deadline }
    }

    pub(super) fn fail(self, cores: &mut impl Cores) {
        let error = if self.wrote { OpError::Uncertain } else { OpError::ReadUnavailable };
        self.caller.answer(cores, self.expired, Err(error.into()));
    }
}

/// Read-only transactions that wait for the same probes, which prove that this frontend is still active.
struct Round {
    reads: Vec<Waiting>,
    missing: usize,
    /// The time at which to stop waiting for the probe of the log's partition, and probe each read's own
    /// partitions instead. `None` if the round probes those already.
    hedge_at: Option<Duration>,
}

/// Starts a probe of a partition, for the round with this number. Its end must be told to [`Answers::probed`].
pub(super) type Probe<'a> = &'a mut dyn FnMut(PartitionId, u64);

/// Decides when the answer of an executed transaction may leave.
///
/// Invariant: the answers that await a batch are sorted by that batch, and every round still misses a probe.
#[derive(Default)]
pub(super) struct Answers {
    /// How long reads wait for the probe of the log's partition.
    hedge_after: Duration,
    awaiting_batch: VecDeque<Waiting>,
    /// The read-only transactions that wait for the next round of probes to begin.
    unproven: Vec<Waiting>,
    rounds: BTreeMap<u64, Round>,
    last_round: u64,
}

impl Answers {
    pub(super) fn new(hedge_after: Duration) -> Self {
        Self { hedge_after, ..Self::default() }
    }

    /// The number of transactions whose answers are held. All reads in one round of probes count as one.
    pub(super) fn len(&self) -> usize {
        self.awaiting_batch.len() + self.unproven.len() + self.rounds.len()
    }

    /// Holds an answer that needs no probe.
    pub(super) fn await_batch(&mut self, waiting: Waiting) {
        let queue = &mut self.awaiting_batch;
        queue.insert(queue.partition_point(|other| other.seen.batch <= waiting.seen.batch), waiting);
    }

    /// Holds the answer of a read. Returns whether a lease has proven it, so that it may be due at once.
    pub(super) fn await_read(
        &mut self,
        read: Waiting,
        open: BatchNumber,
        has_lease: impl FnOnce() -> bool,
    ) -> bool {
        let needs_proof = read.seen.batch != open
            && !read.seen.partitions.is_empty()
            && !mutants::on(Mutant::MultiReadUnproven);
        let is_leased = needs_proof && has_lease();
        if needs_proof && !is_leased {
            self.unproven.push(read)
        } else {
            self.await_batch(read)
        }
        is_leased
    }

    /// Whether reads wait for [`Self::begin_probes`].
    pub(super) fn has_unproven(&self) -> bool {
        !self.unproven.is_empty()
    }

    /// Begins the probes for the unproven reads. `log` is the log's partition, unless that is down.
    pub(super) fn begin_probes(&mut self, log: Option<PartitionId>, now: Duration, probe: Probe) {
        let reads = std::mem::take(&mut self.unproven);
        match log {
            Some(log) => self.begin_round(reads, [log].into(), Some(now + self.hedge_after), probe),
            None => self.probe_each(reads, probe),
        }
    }

    /// Gives up the probes of the log's partition that are slow, and begins others for their reads.
    pub(super) fn hedge(&mut self, now: Duration, probe: Probe) {
        let slow = self.rounds.extract_if(.., |_, round| round.hedge_at.is_some_and(|at| now >= at));
        let slow = slow.flat_map(|(_, round)| round.reads).collect();
        self.probe_each(slow, probe);
    }

    /// Probes the partitions of each read's own keys, instead of the log's partition. That is a proof too,
    /// because a successor fences a partition before it uses any of its keys.
    fn probe_each(&mut self, reads: Vec<Waiting>, probe: Probe) {
        for read in reads {
            Branch::ReadProvenWithoutLog.reached();
            let partitions = read.seen.partitions.iter().copied().collect();
            self.begin_round(vec![read], partitions, None, probe);
        }
    }

    fn begin_round(
        &mut self,
        reads: Vec<Waiting>,
        of: BTreeSet<PartitionId>,
        hedge_at: Option<Duration>,
        probe: Probe,
    ) {
        self.last_round += 1;
        self.rounds.insert(self.last_round, Round { reads, missing: of.len(), hedge_at });
        of.into_iter().for_each(|partition| probe(partition, self.last_round));
    }

    /// Takes in the end of a probe. Returns the reads that cannot be proven, and must fail.
    pub(super) fn probed(&mut self, id: u64, succeeded: bool, probe: Probe) -> Vec<Waiting> {
        let Some(mut round) = self.rounds.remove(&id) else { return Vec::new() };
        round.missing -= 1;
        match succeeded {
            true if round.missing > 0 => _ = self.rounds.insert(id, round),
            true => round.reads.into_iter().for_each(|read| self.await_batch(read)),
            false if round.hedge_at.is_some() => self.probe_each(round.reads, probe),
            false => return round.reads,
        }
        Vec::new()
    }

    /// Gives the answers that wait for no later batch than `durable`. Writes are told of the put `written`.
    pub(super) fn answer_durable(&mut self, cores: &mut impl Cores, durable: BatchNumber, written: &Written) {
        let durable = if mutants::on(Mutant::AnswerBeforeLog) { BatchNumber::MAX } else { durable };
        while let Some(waiting) = self.awaiting_batch.pop_front_if(|waiting| waiting.seen.batch <= durable) {
            waiting.caller.answer(cores, waiting.expired, Ok(waiting.wrote.then_some(written)));
        }
    }

    /// Fails the answers that have waited for their batch past their deadline. Call it only while the log is stalled.
    /// A log that makes progress is only busy, and its backlog is bounded. An answer that comes late is worth more than
    /// an uncertain one.
    pub(super) fn fail_late(&mut self, cores: &mut impl Cores, clock: &Clock) {
        let mut waiting = Vec::from(std::mem::take(&mut self.awaiting_batch));
        let late = waiting.extract_if(.., |waiting| clock.now() >= waiting.deadline + clock.overtime());
        late.for_each(|late| late.fail(cores));
        self.awaiting_batch = waiting.into();
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.awaiting_batch.iter().is_sorted_by_key(|waiting| waiting.seen.batch));
        assert!(self.rounds.values().all(|round| round.missing > 0));
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Outcomes, clock_at, core, key, millis};
    use super::*;
    use crate::op::CommitError;

    /// Returns the answer for caller 0, which has read the keys `a` and `b` as batch 1 left them.
    fn read(outcomes: &Outcomes<CommitError>) -> Waiting {
        let mut seen = Seen::default();
        ["a", "b"].into_iter().for_each(|name| seen.add(key(name).partition(), 1));
        Waiting::read(Caller::Commit(outcomes.callback(0)), seen, millis(100))
    }

    #[test]
    fn answers_leave_in_the_order_of_their_batches_or_fail_when_late() {
        let (core, outcomes, mut answers) = (&mut core(), Outcomes::new(), Answers::default());
        for batch in [3, 1, 2] {
            let caller = Caller::Commit(outcomes.callback(batch));
            answers.await_batch(Waiting::write(caller, batch, Vec::new(), millis(100)));
        }
        answers.check_invariants();
        answers.answer_durable(core, 2, &Written::default());
        answers.fail_late(core, &clock_at(99));
        assert_eq!(outcomes.take(), [(1, Ok(())), (2, Ok(()))]);
        answers.fail_late(core, &clock_at(100));
        assert_eq!(outcomes.take(), [(3, Err(OpError::Uncertain.into()))]);
    }

    #[test]
    fn the_open_batch_or_a_lease_spares_the_probe() {
        let (outcomes, mut answers) = (Outcomes::new(), Answers::default());
        assert!(!answers.await_read(read(&outcomes), 1, || true));
        assert!(answers.await_read(read(&outcomes), 2, || true));
        assert!(!answers.has_unproven());
        assert!(!answers.await_read(read(&outcomes), 2, || false));
        assert!(answers.has_unproven());
    }

    #[test]
    fn a_slow_probe_of_the_log_is_replaced_by_probes_of_all_partitions_that_were_read() {
        let (core, outcomes, mut answers) = (&mut core(), Outcomes::new(), Answers::new(millis(10)));
        let mut rounds = Vec::new();
        let probe = &mut |_, round| rounds.push(round);
        answers.await_read(read(&outcomes), 2, || false);
        answers.begin_probes(Some(PartitionId::MIN), millis(0), probe);
        answers.hedge(millis(10), probe);
        for round in [1, 2, 2] {
            assert_eq!(outcomes.take(), []);
            assert!(answers.probed(round, true, probe).is_empty());
            answers.answer_durable(core, 1, &Written::default());
        }
        assert_eq!((rounds, outcomes.take()), (vec![1, 2, 2], vec![(0, Ok(()))]));
    }

    #[test]
    fn a_read_fails_only_if_a_probe_of_its_own_partitions_does() {
        let (outcomes, mut answers, probe) = (Outcomes::new(), Answers::default(), &mut |_, _| {});
        answers.await_read(read(&outcomes), 2, || false);
        answers.begin_probes(Some(PartitionId::MIN), millis(0), probe);
        assert_eq!([1, 2].map(|round| answers.probed(round, false, probe).len()), [0, 1]);
        assert_eq!(answers.len(), 0);
    }
}
