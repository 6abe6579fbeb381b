//! Reads the *base* of a read-modify-write: the version of the key from which the change starts.
//!
//! The owner sends a get-for-write, which is a prepare and a read in one request, to a quorum, and takes the
//! highest version among the answers. After a put that was refused or went unanswered, the base also shows
//! what became of that put: it arrived, it can never be chosen, or its outcome is uncertain. The rules:
//! `docs/protocol/writes.md#bases`.

use smallvec::SmallVec;
use tercet_common::damage::{Flaw, Tally, Vote, is_unconfirmed};
use tercet_common::message::ReplicaVersion;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{PartitionId, Promise, Refusal, ReplicaReply, ReplicaRequest};

use super::arena::Id;
use super::key_queue::{Batch, Origin, Phase};
use super::{Answer, Core, Replicas, Target, WorkerIx};
use crate::op::OpError;
use crate::rare::Branch;

/// A read of a key's base that is under way, with the batch of operations that waits for it.
pub(super) struct Base {
    pub(super) batch: Batch,
    /// The promise and generation under which the replicas were asked. If either changes, the
    /// answers are void: another owner or a flush may have intervened.
    pub(super) promise: Promise,
    pub(super) generation: u64,
    pub(super) asked: SmallVec<[(WorkerIx, Asked); 3]>,
    pub(super) answers: SmallVec<[(WorkerIx, ReplicaVersion); 3]>,
    /// Each answering replica's vote, from which damaged copies are judged. There is one for each of the
    /// `answers`.
    pub(super) votes: SmallVec<[Vote; 3]>,
    pub(super) attempts: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Asked {
    Pending,
    Answered,
    Failed,
}

impl Base {
    fn add(&mut self, worker: WorkerIx, flaw: Option<Flaw>, held: ReplicaVersion) {
        self.votes.push(held.vote(worker, flaw));
        self.answers.push((worker, held));
    }
}

impl Core {
    /// Starts to read the base for a batch of operations on one key, or makes the batch wait if the partition
    /// takes no puts. Only a minimal quorum is asked at first; more replicas are asked when one is slow or
    /// fails.
    pub(super) fn start_base(&mut self, id: Id, batch: Batch) {
        let Some(partition) = self.queues.get(id).map(|queue| queue.partition) else { return };
        let open = self.partition(partition).and_then(|p| Some((p.open_promise()?, p.generation())));
        let Some((promise, generation)) = open else { return self.wait(id, Some(batch)) };
        let Some(queue) = self.queues.get_mut(id) else { return };
        queue.round += 1;
        let (asked, answers) = (SmallVec::new(), SmallVec::new());
        queue.phase = Phase::Base(Box::new(Base {
            batch,
            promise,
            generation,
            asked,
            answers,
            votes: SmallVec::new(),
            attempts: 0,
        }));
        let quorum = self.quorum_up_to_date(partition);
        self.send_base(id, &quorum);
        self.set_queue_timer(id, self.tuning.hedge_after);
    }

    /// Sends the get-for-write to one more available replica. In a joint epoch all remaining replicas are
    /// asked, since any of them may be needed for the quorum.
    fn ask_base_more(&mut self, id: Id) {
        let Some((partition, open)) = self.base_open(id, |state| state.is_none()) else { return };
        let joint = self.partition(partition).is_some_and(|p| p.group.is_joint());
        let open: Replicas = open.into_iter().filter(|w| self.is_available(*w)).collect();
        self.send_base(id, if joint { &open } else { open.get(..1).unwrap_or_default() });
    }

    /// Returns the partition of a queue that is reading its base, and the replicas whose request state
    /// satisfies `is`. The predicate gets `None` for a replica that has not been asked yet.
    fn base_open(&self, id: Id, is: impl Fn(Option<Asked>) -> bool) -> Option<(PartitionId, Replicas)> {
        let queue = self.queues.get(id)?;
        let Phase::Base(base) = &queue.phase else { return None };
        let state = |w: WorkerIx| base.asked.iter().find(|(asked, _)| *asked == w).map(|(_, state)| *state);
        let open = self.replicas(queue.partition).into_iter().filter(|w| is(state(*w))).collect();
        Some((queue.partition, open))
    }

    fn send_base(&mut self, id: Id, workers: &[WorkerIx]) {
        for worker in workers {
            let Some(queue) = self.queues.get(id) else { return };
            let Phase::Base(base) = &queue.phase else { return };
            let request = ReplicaRequest::GetForWrite { promise: base.promise, key: queue.key.clone() };
            if self.call(*worker, Target::KeyQueue(id, queue.round), request)
                && let Some(Phase::Base(base)) = self.queues.get_mut(id).map(|queue| &mut queue.phase)
            {
                base.asked.retain(|(asked, _)| asked != worker);
                base.asked.push((*worker, Asked::Pending));
            }
        }
    }

    pub(super) fn base_answer(&mut self, id: Id, worker: WorkerIx, answer: Answer) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let Phase::Base(base) = &mut queue.phase else { return };
        let Some((_, state)) = base.asked.iter_mut().find(|(asked, _)| *asked == worker) else { return };
        match answer {
            // Repair gave this replica a version from a higher term that it never promised. This
            // owner is deposed, and its put's clock would wrongly cover that version.
            Answer::Reply(ReplicaReply::Version(held) | ReplicaReply::Flawed(_, held))
                if held.ballot.promise() > base.promise =>
            {
                self.deposed_in_base(id, held.ballot.promise());
            }
            Answer::Reply(ReplicaReply::Version(held)) => {
                *state = Asked::Answered;
                base.add(worker, None, *held);
                self.judge_base(id);
            }
            Answer::Reply(ReplicaReply::Flawed(flaw, held)) => {
                *state = Asked::Answered;
                base.add(worker, Some(flaw), *held);
                self.judge_base(id);
            }
            Answer::Reply(ReplicaReply::Refused(Refusal::Promise { promised })) => {
                self.deposed_in_base(id, promised);
            }
            Answer::Reply(_) | Answer::Lost => {
                *state = Asked::Failed;
                self.out.counts.hedged_failed += 1;
                // Ask another replica now. The timer retries the failed one.
                self.ask_base_more(id);
                self.judge_base(id);
            }
        }
    }

    /// Ends the base read if the replicas that can vouch for the key form a quorum, or if all have answered.
    /// Asks another replica if a damaged or unconfirmed copy makes that necessary.
    fn judge_base(&mut self, id: Id) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let (Phase::Base(base), Some(partition)) =
            (&mut queue.phase, &self.partitions[queue.partition.index()])
        else {
            return;
        };
        let is_complete = base.votes.len() == partition.group.everyone().len();
        let Tally { voters, sources } = Tally::of(&base.votes, is_complete);
        if partition.group.is_quorum(|worker| voters.contains(&worker)) {
            // Another replica may have that version with other bytes.
            let may_answer = |worker: WorkerIx| match base.asked.iter().find(|(asked, _)| *asked == worker) {
                Some((_, state)) => *state == Asked::Pending,
                None => self.available[usize::from(worker)],
            };
            if is_unconfirmed(&base.votes) && partition.group.everyone().into_iter().any(may_answer) {
                return self.ask_base_more(id);
            }
            base.answers.retain(|(worker, _)| sources.contains(worker));
            self.base_done(id);
        } else if is_complete {
            self.base_damaged(id);
        } else if sources.len() < base.votes.len() {
            self.ask_base_more(id);
        }
    }

    pub(super) fn deposed_in_base(&mut self, id: Id, promised: Promise) {
        let Some(base) = self.take_base(id) else { return };
        let Some(partition) = self.queues.get(id).map(|queue| queue.partition) else { return };
        if let Some(p) = self.partition_mut(partition) {
            p.saw(promised);
        }
        self.retake(partition, base.promise);
        self.resume(id, base.batch);
    }

    /// Whether the partition still has the promise and the generation under which this base read began.
    pub(super) fn is_current(&self, partition: PartitionId, base: &Base) -> bool {
        let now = self.partition(partition).map(|p| (p.open_promise(), p.generation()));
        now == Some((Some(base.promise), base.generation))
    }

    pub(super) fn take_base(&mut self, id: Id) -> Option<Base> {
        let queue = self.queues.get_mut(id)?;
        match std::mem::replace(&mut queue.phase, Phase::Idle) {
            Phase::Base(base) => Some(*base),
            other => {
                queue.phase = other;
                None
            }
        }
    }

    pub(super) fn base_timer(&mut self, id: Id) {
        let Some(queue) = self.queues.get_mut(id) else { return };
        let partition = queue.partition;
        let Phase::Base(base) = &mut queue.phase else { return };
        let attempts = base.attempts;
        base.attempts += 1;
        let Some(Phase::Base(base)) = self.queues.get(id).map(|queue| &queue.phase) else { return };
        let cut_off = !self.is_current(partition, base);
        // Only replicas that are out of reach could make up for those that abstain.
        let has_voted = |worker| base.votes.iter().any(|vote| vote.worker == worker);
        let is_stuck = self.is_quorum(partition, has_voted)
            && self
                .replicas(partition)
                .into_iter()
                .all(|worker| has_voted(worker) || !self.was_available(worker))
            && !is_unconfirmed(&base.votes);
        if is_stuck || self.is_late(partition, base.batch.deadline()) {
            let Some(base) = self.take_base(id) else { return };
            let error =
                base.batch.failure(if is_stuck { OpError::Abstained } else { self.no_quorum(partition) });
            self.fail_batch(id, base.batch, error);
            self.advance(id);
        } else if cut_off {
            // The partition is taken over again, or flushed; the base is read again after that.
            let Some(base) = self.take_base(id) else { return };
            self.resume(id, base.batch);
        } else {
            if attempts == 0 {
                self.out.counts.hedged_slow += 1;
            }
            let open = self.base_open(id, |state| state.is_none_or(|state| state == Asked::Failed));
            self.send_base(id, &open.map(|(_, open)| open).unwrap_or_default());
            self.set_queue_timer(id, self.resend_delay(attempts + 1));
        }
    }

    /// Goes on with a batch whose base has been read. If the batch has sent a put before, the base decides
    /// whether that put is completed, applied afresh, or reported as uncertain.
    pub(super) fn base_done(&mut self, id: Id) {
        let Some(mut base) = self.take_base(id) else { return };
        let Some(partition) = self.queues.get(id).map(|queue| queue.partition) else { return };
        if !self.is_current(partition, &base) {
            return self.resume(id, base.batch);
        }
        base.answers.sort_by_key(|(_, held)| std::cmp::Reverse(held.ballot));
        let Some((holder, highest)) = base.answers.first().cloned() else { return };
        let holders = base.answers.iter().filter(|(_, held)| held.ballot == highest.ballot);
        let holders: Replicas = holders.map(|(worker, _)| *worker).collect();
        let chosen = self.is_quorum(partition, |w| holders.contains(&w));
        Branch::MinorityBase.reached_if(!chosen);
        // The take-over saw all chosen versions, but may have missed this minority version.
        if let Some(p) = self.partition_mut(partition).filter(|_| !chosen) {
            let rows = base.answers.iter().filter_map(|(_, held)| held.row.as_ref());
            rows.for_each(|row| p.context.join(&row.clock));
        }
        // An owner takes a new term after an uncertain put, so in this term a replica is merely behind.
        if !chosen && highest.ballot.promise() != base.promise {
            self.out.in_doubt_bases.extend(self.queues.get(id).map(|queue| queue.key.clone()));
        }
        self.check_clocks(base.promise.epoch, &base.answers);
        // The next transaction need not read it again. Get-for-write has made the holders promise.
        if let Some(queue) = self.queues.get(id).filter(|queue| chosen && self.pins.contains_key(&queue.key))
        {
            self.cache.keep(&queue.key, base.generation, highest.row.as_ref(), holders);
        }
        // Only transactions take their bases from the Bloom filter, so other writes to a deleted key ask for no rebuild.
        if let Some(op) = base.batch.ops.first()
            && (highest.row.is_none() || self.pins.contains_key(&op.key))
        {
            self.note_read(partition, &op.key, highest.row.as_ref());
        }
        let mut batch = base.batch;
        let sent = || batch.sent.iter().chain(&batch.abandoned);
        if batch.sent.contains(&highest.ballot) {
            // The put did arrive somewhere and nothing came after it: make it chosen, and
            // acknowledge.
            let Some(row) = highest.row else {
                self.fail_batch(id, batch, OpError::Uncertain);
                return self.advance(id);
            };
            Branch::PutFound.reached();
            return self.put_again(id, batch, row);
        }
        // If no row is found, the put may have been applied, deleted and collected.
        let collected = base.answers.iter().map(|(_, held)| held.gc_threshold).max().unwrap_or_default();
        let again = mutants::on(Mutant::RetryOverCollected);
        if !again && sent().any(|ballot| collected >= *ballot) {
            Branch::PutBelowGcThreshold.reached();
            return self.judge_uncertain(id, batch);
        }
        let again = mutants::on(Mutant::RetryUncertain);
        if !again && sent().next().is_some() && sent().any(|ballot| highest.ballot >= *ballot) {
            Branch::PutOverwritten.reached();
            return self.judge_uncertain(id, batch);
        }
        // The base is below every ballot that was sent. A quorum has promised a higher term, so those puts
        // can never be chosen as they are.
        let unsent = std::mem::take(&mut batch.sent);
        batch.abandoned.extend(unsent);
        self.apply(id, batch, highest.row, Origin::Replicas { chosen, ballot: highest.ballot, holder });
    }

    /// Handles a batch whose puts have an unknown outcome. Operations whose changes were sent fail
    /// as uncertain. Reads and no-ops start over, since a write-back has no effect of its own.
    fn judge_uncertain(&mut self, id: Id, mut batch: Batch) {
        let uncertain = batch.ops.extract_if(.., |op| op.sent).collect();
        let fresh = std::mem::replace(&mut batch.ops, uncertain);
        if !batch.ops.is_empty() {
            self.fail_batch(id, batch, OpError::Uncertain);
        }
        if let Some(queue) = self.queues.get_mut(id) {
            fresh.into_iter().rev().for_each(|op| queue.waiting.push_front(op));
        }
        self.advance(id);
    }
}
