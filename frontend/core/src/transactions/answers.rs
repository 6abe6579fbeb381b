//! Transactions that have executed, and whose answers are held.
//!
//! An answer leaves once everything that its transaction wrote or saw is durable, and once it is
//! proven that this frontend was still active. A batch that is sent afterwards proves that. So does
//! a *probe*: a read in the log's partition, which every successor fences before it serves. A lease on
//! that partition spares the probe.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use smallvec::SmallVec;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, PartitionId};

use super::log::BatchNumber;
use super::{Caller, Cores, Transactions};
use crate::op::{CommitError, OpError, Written};
use crate::rare::Branch;

/// A summary of the versions that a transaction has read, which decides what its answer has to wait for.
#[derive(Default)]
pub(super) struct Seen {
    /// The latest batch of the log that changed a version which the transaction has read. The answer waits
    /// until that batch is durable.
    pub(super) batch: BatchNumber,
    partitions: SmallVec<[PartitionId; 8]>,
}

impl Seen {
    pub(super) fn add(&mut self, partition: PartitionId, changed_in: BatchNumber) {
        self.partitions.push(partition);
        if !mutants::on(Mutant::ReadUncommitted) {
            self.batch = self.batch.max(changed_in);
        }
    }
}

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

    fn fail(self, cores: &mut impl Cores) {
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

#[derive(Default)]
pub(super) struct Answers {
    /// The transactions whose answers wait for a batch to become durable, sorted by that batch.
    awaiting_batch: VecDeque<Waiting>,
    /// The read-only transactions that wait for the next round of probes to begin.
    unproven: Vec<Waiting>,
    rounds: BTreeMap<u64, Round>,
}

impl Answers {
    /// The number of transactions whose answers are held. All reads in one round of probes count as one.
    pub(super) fn len(&self) -> usize {
        self.awaiting_batch.len() + self.unproven.len() + self.rounds.len()
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.awaiting_batch.iter().is_sorted_by_key(|waiting| waiting.seen.batch));
        assert!(self.rounds.values().all(|round| round.missing > 0));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.len() == 0
    }
}

impl Transactions {
    pub(super) fn await_batch(&mut self, waiting: Waiting) {
        let queue = &mut self.answers.awaiting_batch;
        queue.insert(queue.partition_point(|other| other.seen.batch <= waiting.seen.batch), waiting);
    }

    pub(super) fn await_read(&mut self, cores: &mut impl Cores, read: Waiting) {
        let log = self.names.partition();
        let is_proven_by_batch = read.seen.batch == self.log.open_position().batch;
        if is_proven_by_batch || read.seen.partitions.is_empty() || mutants::on(Mutant::MultiReadUnproven) {
            self.await_batch(read);
        } else if self.uses_leases && cores.with(log, |core| core.read_under_lease(log)) {
            self.await_batch(read);
            self.answer_durable(cores);
        } else {
            self.answers.unproven.push(read);
        }
    }

    pub(super) fn drive_answers(&mut self, cores: &mut impl Cores, is_tick: bool) {
        let reads = std::mem::take(&mut self.answers.unproven);
        if !reads.is_empty() && self.log.is_up(cores) {
            self.begin_round(
                cores,
                reads,
                [self.names.partition()].into(),
                Some(self.now + self.tuning.hedge_after * 2),
            );
        } else {
            self.probe_each(cores, reads);
        }
        self.answer_durable(cores);
        if !is_tick {
            return;
        }
        let now = self.now;
        let slow = self.answers.rounds.extract_if(.., |_, round| round.hedge_at.is_some_and(|at| now >= at));
        let slow = slow.flat_map(|(_, round)| round.reads).collect();
        self.probe_each(cores, slow);
        // A log that makes progress is only busy, and its backlog is bounded. An answer that comes
        // late is worth more than an uncertain one.
        if now < self.log.durable_at + self.tuning.replica_timeout {
            return;
        }
        let mut waiting = Vec::from(std::mem::take(&mut self.answers.awaiting_batch));
        waiting
            .extract_if(.., |waiting| now >= waiting.deadline + self.log_overtime)
            .for_each(|late| late.fail(cores));
        self.answers.awaiting_batch = waiting.into();
    }

    fn answer_durable(&mut self, cores: &mut impl Cores) {
        let durable = if mutants::on(Mutant::AnswerBeforeLog) { BatchNumber::MAX } else { self.log.durable };
        while let Some(waiting) =
            self.answers.awaiting_batch.pop_front_if(|waiting| waiting.seen.batch <= durable)
        {
            waiting.caller.answer(cores, waiting.expired, Ok(waiting.wrote.then_some(&self.log.written)));
        }
    }

    /// Probes the partitions of each read's own keys, instead of the log's partition. That is a proof too,
    /// because a successor fences a partition before it uses any of its keys.
    fn probe_each(&mut self, cores: &mut impl Cores, reads: Vec<Waiting>) {
        for read in reads {
            Branch::ReadProvenWithoutLog.reached();
            let partitions = read.seen.partitions.iter().copied().collect();
            self.begin_round(cores, vec![read], partitions, None);
        }
    }

    fn begin_round(
        &mut self,
        cores: &mut impl Cores,
        reads: Vec<Waiting>,
        partitions: BTreeSet<PartitionId>,
        hedge_at: Option<Duration>,
    ) {
        let id = self.next_own_id();
        self.answers.rounds.insert(id, Round { reads, missing: partitions.len(), hedge_at });
        partitions.into_iter().for_each(|partition| self.probe(cores, partition, id));
    }

    pub(super) fn probed(&mut self, cores: &mut impl Cores, id: u64, succeeded: bool) {
        let Some(mut round) = self.answers.rounds.remove(&id) else { return };
        round.missing -= 1;
        match succeeded {
            true if round.missing > 0 => _ = self.answers.rounds.insert(id, round),
            true => round.reads.into_iter().for_each(|read| self.await_batch(read)),
            false if round.hedge_at.is_some() => self.probe_each(cores, round.reads),
            false => round.reads.into_iter().for_each(|read| read.fail(cores)),
        }
    }
}

impl Caller {
    /// Announces the keys that the transaction found expired, then answers. A transaction that
    /// wrote comes with the put that made it durable.
    pub(super) fn answer(
        self,
        cores: &mut impl Cores,
        expired: Vec<Key>,
        outcome: Result<Option<&Written>, CommitError>,
    ) {
        for key in expired {
            cores.announce(key.partition(), |core| match outcome {
                Ok(_) if core.expired.is_announced(&key) => {}
                Ok(_) => {
                    core.out.counts.expired += 1;
                    core.out.side_effects.expired.push(key);
                }
                Err(CommitError::Failed(OpError::Uncertain)) => core.out.side_effects.doubtful.push(key),
                Err(_) => {}
            });
        }
        match (self, outcome) {
            (Self::Commit(done), outcome) => done(outcome.map(drop)),
            (Self::Lock(granted), Err(error)) => granted(Err(error)),
            (Self::Single(op), outcome) => {
                let partition = op.key.partition();
                cores.announce(partition, |core| {
                    let outcome = match outcome {
                        Ok(Some(written)) => Ok(written.clone()),
                        Ok(None) => {
                            let synchronous =
                                core.quorum_in_reach(partition).into_iter().chain(core.replicas(partition));
                            Ok(Written {
                                synchronous: synchronous.take(1).map(|worker| core.name(worker)).collect(),
                                ..Written::default()
                            })
                        }
                        Err(CommitError::Again) => Err(OpError::NotTaken),
                        Err(CommitError::Failed(error)) => Err(error),
                    };
                    core.finish_op(*op, outcome);
                });
            }
            (Self::Nobody, _) | (Self::Lock(_), Ok(_)) => {}
        }
    }
}
