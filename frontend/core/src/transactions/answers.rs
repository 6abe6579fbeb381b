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

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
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
    /// The partitions of the keys that were read. They can prove the read if the log's partition is slow to.
    partitions: SmallVec<PartitionId, 8>,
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
    /// The receiver of the answer.
    caller: Caller,
    /// The versions that the answer depends on.
    seen: Seen,
    /// Whether the transaction has changed a key.
    wrote: bool,
    /// The keys that the transaction was shown as absent because they had expired.
    expired: Vec<Key>,
    /// When the answer becomes an error, unless the log's workers are merely slow.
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

/// Read-only transactions that wait for the same probe of the log's partition, which proves that this frontend is still
/// active.
struct Round {
    /// The transactions that arrived before the probe began.
    reads: Vec<Waiting>,
    /// The time at which to stop waiting for that probe, and probe the reads' own partitions instead.
    hedge_at: Duration,
}

/// A read-only transaction that waits for a probe of each partition that it has read.
struct Hedged {
    /// The transaction's answer.
    read: Waiting,
    /// The number of its partitions whose probes have not succeeded yet.
    missing: usize,
}

/// Starts the probe with this number at a partition. Its end must be told to [`Answers::probed`].
pub(super) type Probe<'a> = &'a mut dyn FnMut(PartitionId, u64);

/// Decides when the answer of an executed transaction may leave.
///
/// Invariant: the answers that await a batch are sorted by that batch, and every hedged read still misses a probe.
#[derive(Default)]
pub(super) struct Answers {
    /// How long reads wait for the probe of the log's partition.
    hedge_after: Duration,
    /// The answers that leave once a batch of the log is durable.
    awaiting_batch: VecDeque<Waiting>,
    /// The read-only transactions that wait for the next round of probes to begin.
    unproven: Vec<Waiting>,
    /// By the number of their probe.
    rounds: BTreeMap<u64, Round>,
    /// The reads that wait for probes of their own partitions, by their numbers.
    hedged: BTreeMap<u64, Hedged>,
    /// For each probe of another partition than the log's, the numbers of the hedged reads that it helps to prove. A
    /// read that has failed meanwhile is still listed.
    hedges: BTreeMap<u64, Vec<u64>>,
    /// The last number that a probe or a hedged read has got.
    last_number: u64,
}

impl Answers {
    pub(super) fn new(hedge_after: Duration) -> Self {
        Self { hedge_after, ..Self::default() }
    }

    /// The number of transactions whose answers are held. All reads in one round of probes count as one.
    pub(super) fn len(&self) -> usize {
        self.awaiting_batch.len() + self.unproven.len() + self.rounds.len() + self.hedged.len()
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
            Some(log) => {
                let number = self.next_number();
                self.rounds.insert(number, Round { reads, hedge_at: now + self.hedge_after });
                probe(log, number);
            }
            None => self.probe_each(reads, probe),
        }
    }

    /// Gives up the probes of the log's partition that are slow, and begins others for their reads.
    pub(super) fn hedge(&mut self, now: Duration, probe: Probe) {
        let slow = self.rounds.extract_if(.., |_, round| now >= round.hedge_at);
        let slow = slow.flat_map(|(_, round)| round.reads).collect();
        self.probe_each(slow, probe);
    }

    /// Probes the partitions of each read's own keys, instead of the log's partition. That is a proof too,
    /// because a successor fences a partition before it uses any of its keys.
    ///
    /// The reads share these probes. The log's probe is slow when the frontend is overloaded, and a probe for each key
    /// of each waiting read would multiply that load.
    fn probe_each(&mut self, reads: Vec<Waiting>, probe: Probe) {
        let mut readers = BTreeMap::<PartitionId, Vec<u64>>::new();
        for mut read in reads {
            Branch::ReadProvenWithoutLog.reached();
            let (number, mut partitions) = (self.next_number(), std::mem::take(&mut read.seen.partitions));
            partitions.sort_unstable();
            partitions.dedup();
            partitions.iter().for_each(|partition| readers.entry(*partition).or_default().push(number));
            self.hedged.insert(number, Hedged { read, missing: partitions.len() });
        }
        for (partition, reads) in readers {
            let number = self.next_number();
            self.hedges.insert(number, reads);
            probe(partition, number);
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Takes in the end of a probe. Returns the reads that cannot be proven, and must fail.
    pub(super) fn probed(&mut self, number: u64, succeeded: bool, probe: Probe) -> Vec<Waiting> {
        match self.rounds.remove(&number) {
            Some(round) if succeeded => round.reads.into_iter().for_each(|read| self.await_batch(read)),
            Some(round) => self.probe_each(round.reads, probe),
            None => {}
        }
        let mut unprovable = Vec::new();
        for reader in self.hedges.remove(&number).unwrap_or_default() {
            let Entry::Occupied(mut hedged) = self.hedged.entry(reader) else { continue };
            hedged.get_mut().missing -= 1;
            if !succeeded {
                unprovable.push(hedged.remove().read);
            } else if hedged.get().missing == 0 {
                let read = hedged.remove().read;
                self.await_batch(read);
            }
        }
        unprovable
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
        assert!(self.hedged.values().all(|hedged| hedged.missing > 0));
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
        for round in [1, 3, 4] {
            assert_eq!(outcomes.take(), []);
            assert!(answers.probed(round, true, probe).is_empty());
            answers.answer_durable(core, 1, &Written::default());
        }
        assert_eq!((rounds, outcomes.take()), (vec![1, 3, 4], vec![(0, Ok(()))]));
    }

    #[test]
    fn a_read_fails_only_if_a_probe_of_its_own_partitions_does() {
        let (outcomes, mut answers, probe) = (Outcomes::new(), Answers::default(), &mut |_, _| {});
        answers.await_read(read(&outcomes), 2, || false);
        answers.begin_probes(Some(PartitionId::MIN), millis(0), probe);
        assert_eq!([1, 3, 4].map(|round| answers.probed(round, false, probe).len()), [0, 1, 0]);
        assert_eq!(answers.len(), 0);
    }

    #[test]
    fn hedged_reads_share_one_probe_of_each_partition_and_fail_apart() {
        let (outcomes, mut answers, mut probes) = (Outcomes::new(), Answers::new(millis(10)), Vec::new());
        for nth in 0..1_000 {
            let mut seen = Seen::default();
            ["a", "a", "b"][..2 + nth % 2].iter().for_each(|name| seen.add(key(name).partition(), 1));
            let read = Waiting::read(Caller::Commit(outcomes.callback(0)), seen, millis(100));
            answers.await_read(read, 2, || false);
            answers.begin_probes(Some(PartitionId::MIN), millis(0), &mut |_, _| {});
        }
        answers.hedge(millis(10), &mut |partition, number| probes.push((partition, number)));
        assert_eq!(probes.len(), 2);
        let end =
            |(partition, number)| answers.probed(number, partition == key("a").partition(), &mut |_, _| {});
        assert_eq!(probes.into_iter().flat_map(end).count(), 500);
        answers.check_invariants();
        answers.answer_durable(&mut core(), 1, &Written::default());
        assert_eq!((outcomes.take(), answers.len()), (vec![(0, Ok(())); 500], 0));
    }
}
