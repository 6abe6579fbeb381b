//! Reads the *base* of a read-modify-write: the version of the key from which the change starts.
//!
//! The owner sends a get-for-write, which is a prepare and a read in one request, to a quorum, and takes the
//! highest version among the answers. After a put that was refused or went unanswered, the base also shows
//! what became of that put: it arrived, it can never be chosen, or its outcome is uncertain. The rules:
//! `docs/protocol/writes.md#bases`.
//!
//! If too few replicas can vouch for a version to form a quorum, `docs/protocol/damage.md#damaged-copies` applies.

use smallvec::SmallVec;
use tercet_common::damage::{Flaw, Tally, Vote, is_unconfirmed};
use tercet_common::message::ReplicaVersion;
use tercet_common::pages::Pager;
use tercet_common::{Content, Key, Refusal, ReplicaReply, ReplicaRequest, Row};

use crate::batch::{Batch, Next, Origin};
use crate::calls::Answer;
use crate::key_queue::{Outcome, QueueStep};
use crate::op::OpError;
use crate::partition::Stamp;
use crate::partition::ownership::Ownership;
use crate::rare::Branch;
use crate::reach::Reach;
use crate::sequence::Sequence;
use crate::{Counts, Group, Outbox, Replicas, WorkerIx};

/// A read of a key's base that is under way, with the batch of operations that waits for it.
///
/// Invariant: the read ends with [`Outcome::Done`] or [`Outcome::Damaged`] only while the partition still has its
/// `stamp`. After the former, `answers` has only those that may be used, with the highest ballot first.
pub(super) struct Base {
    /// The operations that are applied to the base once it is known.
    batch: Batch,
    /// The stamp under which the replicas were asked.
    stamp: Stamp,
    /// The replicas that have been asked, and whether each one's request has failed.
    asked: SmallVec<(WorkerIx, bool), 3>,
    /// The version that each replica has answered with.
    answers: SmallVec<(WorkerIx, ReplicaVersion), 3>,
    /// Each answering replica's vote, from which damaged copies are judged.
    votes: SmallVec<Vote, 3>,
    /// The number of times that the read's timer has fired, which sets the next delay.
    attempts: u32,
}

impl Base {
    /// Begins the read. Only a minimal quorum is asked at first; more replicas are asked when one is slow or fails.
    pub(super) fn begin(batch: Batch, stamp: Stamp, reach: &Reach) -> (Box<Self>, QueueStep) {
        // The replica that gets deferred puts is avoided, because it may be behind.
        let spare = reach.workers.spare(reach.group());
        let send = reach.quorum(|w| Some(w) != spare);
        let (asked, answers) = (send.iter().map(|w| (*w, false)).collect(), SmallVec::new());
        let base = Box::new(Self { batch, stamp, asked, answers, votes: SmallVec::new(), attempts: 0 });
        (base, QueueStep { send, timer: Some(reach.tuning.hedge_after), ..QueueStep::default() })
    }

    pub(super) fn batch(&self) -> &Batch {
        &self.batch
    }

    pub(super) fn into_batch(self) -> Batch {
        self.batch
    }

    pub(super) fn request(&self, key: &Key) -> ReplicaRequest {
        ReplicaRequest::GetForWrite { promise: self.stamp.promise, key: key.clone() }
    }

    /// Whether a replica's request has failed, or `None` if it has not been asked.
    fn has_failed(&self, worker: WorkerIx) -> Option<bool> {
        self.asked.iter().find(|(asked, _)| *asked == worker).map(|(_, has_failed)| *has_failed)
    }

    fn has_voted(&self, worker: WorkerIx) -> bool {
        self.votes.iter().any(|vote| vote.worker == worker)
    }

    fn mark(&mut self, worker: WorkerIx, has_failed: bool) {
        self.asked.retain(|(asked, _)| *asked != worker);
        self.asked.push((worker, has_failed));
    }

    /// Asks one more available replica. In a joint epoch all remaining replicas are asked, since any of them may be
    /// needed for the quorum.
    fn ask_more(&mut self, reach: &Reach, send: &mut Replicas) {
        for worker in reach.group().everyone() {
            if self.has_failed(worker).is_none() && reach.workers.is_available(worker) {
                self.mark(worker, false);
                send.push(worker);
                if !reach.group().is_joint() {
                    return;
                }
            }
        }
    }

    pub(super) fn answered(
        &mut self,
        worker: WorkerIx,
        answer: Answer,
        reach: &Reach,
        counts: &mut Counts,
    ) -> QueueStep {
        let (own, mut step) = (self.stamp.promise, QueueStep::default());
        let deposed = |by| QueueStep { saw: Some(by), ..Outcome::Deposed(own).into() };
        match answer {
            // Repair gave this replica a version from a higher term that it never promised. This
            // owner is deposed, and its put's clock would wrongly cover that version.
            Answer::Reply(ReplicaReply::Version(held) | ReplicaReply::Flawed(_, held))
                if held.ballot.promise() > own =>
            {
                return deposed(held.ballot.promise());
            }
            Answer::Reply(ReplicaReply::Refused(Refusal::Promise { promised })) => return deposed(promised),
            Answer::Reply(ReplicaReply::Version(held)) => self.add(worker, None, *held),
            Answer::Reply(ReplicaReply::Flawed(flaw, held)) => self.add(worker, Some(flaw), *held),
            Answer::Reply(_) | Answer::Lost => {
                self.mark(worker, true);
                counts.hedged_failed += 1;
                // Another replica is asked at once. The timer retries the failed one.
                self.ask_more(reach, &mut step.send);
            }
        }
        let is_current = reach.partition.open() == Some(self.stamp);
        step.outcome =
            self.judge(reach, &mut step.send).map(|end| if is_current { end } else { Outcome::CutOff });
        step
    }

    fn add(&mut self, worker: WorkerIx, flaw: Option<Flaw>, held: ReplicaVersion) {
        self.votes.push(held.vote(worker, flaw));
        self.answers.push((worker, held));
    }

    /// Ends the base read if the replicas that can vouch for the key form a quorum, or if all have answered.
    /// Asks another replica if a damaged or unconfirmed copy makes that necessary.
    fn judge(&mut self, reach: &Reach, send: &mut Replicas) -> Option<Outcome> {
        let everyone = reach.group().everyone();
        let is_complete = self.votes.len() == everyone.len();
        let Tally { voters, sources } = Tally::of(&self.votes, is_complete);
        if reach.group().is_quorum(|worker| voters.contains(&worker)) {
            // Another replica may have that version with other bytes.
            let may_answer = |worker| match self.has_failed(worker) {
                Some(has_failed) => !has_failed && !self.has_voted(worker),
                None => reach.workers.is_available(worker),
            };
            if !is_unconfirmed(&self.votes) || !everyone.into_iter().any(may_answer) {
                self.answers.retain(|(worker, _)| sources.contains(worker));
                self.answers.sort_by_key(|(_, held)| std::cmp::Reverse(held.ballot));
                return Some(Outcome::Done);
            }
        } else if is_complete {
            return Some(Outcome::Damaged);
        } else if sources.len() == self.votes.len() {
            return None;
        }
        self.ask_more(reach, send);
        None
    }

    /// Gives the read up, or asks all replicas whose answers are not on their way.
    pub(super) fn timed_out(&mut self, reach: &Reach, counts: &mut Counts) -> QueueStep {
        self.attempts += 1;
        let mut send = reach.group().everyone();
        // Only replicas that are out of reach could make up for those that abstain.
        let is_away = |worker| !reach.workers.was_available(worker, reach.clock.now(), reach.tuning);
        if reach.group().is_quorum(|worker| self.has_voted(worker))
            && send.iter().all(|worker| self.has_voted(*worker) || is_away(*worker))
            && !is_unconfirmed(&self.votes)
        {
            return Outcome::Failed(OpError::Abstained).into();
        } else if reach.is_late(self.batch.deadline()) {
            return Outcome::Failed(reach.no_quorum()).into();
        } else if reach.partition.open() != Some(self.stamp) {
            // The partition is taken over again, or flushed; the base is read again after that.
            return Outcome::CutOff.into();
        }
        counts.hedged_slow += u64::from(self.attempts == 1);
        send.retain(|worker| self.has_failed(*worker) != Some(false) && reach.workers.is_available(*worker));
        send.iter().for_each(|worker| self.mark(*worker, false));
        QueueStep { send, timer: Some(reach.tuning.resend_delay(self.attempts)), ..QueueStep::default() }
    }

    /// The key and its highest row, once the read is done. Also returns the row's holders if they are a quorum, so
    /// that it is chosen.
    pub(super) fn found(&self, group: &Group) -> Option<(&Key, Option<&Row>, Option<Replicas>)> {
        let (op, (_, highest)) = (self.batch.ops().first()?, self.answers.first()?);
        let holders = self.answers.iter().filter(|(_, held)| held.ballot == highest.ballot);
        let holders: Replicas = holders.map(|(worker, _)| *worker).collect();
        Some((&op.key, highest.row.as_ref(), group.is_quorum(|w| holders.contains(&w)).then_some(holders)))
    }

    /// Checks that the ballots and vector clocks in the replicas' answers do not contradict each other
    /// (`docs/protocol/writes.md#vector-clocks`). Where they do, the worker with the lower version is sent the
    /// higher one as it is, and keeps both for people to look at.
    pub(super) fn clock_conflicts(&self) -> impl Iterator<Item = (WorkerIx, ReplicaRequest)> {
        let rows = || self.answers.iter().filter_map(|(worker, held)| Some((*worker, held.row.as_ref()?)));
        let pairs =
            rows().flat_map(move |(_, higher)| rows().map(move |(worker, lower)| (worker, lower, higher)));
        let wrong =
            pairs.filter(|(_, lower, higher)| lower.ballot < higher.ballot && lower.contradicts(higher));
        let epoch = self.stamp.promise.epoch;
        wrong.map(move |(worker, _, row)| {
            (worker, ReplicaRequest::Replicate { row: row.clone(), chosen: false, epoch })
        })
    }

    /// Gives the batch the base that was [found](Self::found), and returns its next step.
    pub(super) fn conclude(
        mut self,
        chosen: bool,
        ownership: &mut Ownership,
        out: &mut Outbox,
    ) -> (Batch, Next) {
        Branch::MinorityBase.reached_if(!chosen);
        if !chosen {
            // The take-over saw all chosen versions, but may have missed this minority version.
            self.answers
                .iter()
                .filter_map(|(_, held)| held.row.as_ref())
                .for_each(|row| ownership.met(&row.clock));
        }
        let collected = self.answers.iter().map(|(_, held)| held.gc_threshold).max().unwrap_or_default();
        let (holder, ReplicaVersion { ballot, row, .. }) = self.answers.swap_remove(0);
        // An owner takes a new term after an uncertain put, so in this term a replica is merely behind.
        if !chosen && ballot.promise() != self.stamp.promise {
            out.in_doubt_bases.extend(self.batch.ops().first().map(|op| op.key.clone()));
        }
        let next = self.batch.judge_puts(ballot, row, collected, Origin::Replicas { chosen, ballot, holder });
        (self.batch, next)
    }

    /// Ends a read that all replicas have answered, of which too few can vouch for the key.
    ///
    /// A client's key is shown as a quarantined value, so that it can be deleted, and the log trimmed. The
    /// stored copies stay as they are unless somebody writes.
    pub(super) fn quarantine(
        mut self,
        key: &Key,
        pager: &Pager,
        sequence: &mut Sequence,
        out: &mut Outbox,
    ) -> (Batch, Next) {
        // A key in a hole may not exist at all.
        let has_row = |vote: &Vote| vote.flaw.map_or(vote.unchecked.is_some(), |flaw| flaw != Flaw::Hole);
        let is_clients = self.votes.iter().any(has_row) && !key.database().is_hidden();
        if is_clients {
            pager.suspect(key);
        }
        if !self.batch.refuse_damaged(is_clients, out) {
            return (self.batch, Next::Fail(OpError::Damaged));
        }
        let row = sequence.provisional_row(key.clone(), Content::unreadable());
        let origin = Origin::Replicas { chosen: true, ballot: row.ballot, holder: self.votes[0].worker };
        (self.batch, Next::Apply(Some(row), origin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{Parts, get, group, key, ms, row, version};

    fn begin(parts: &Parts) -> Box<Base> {
        let (base, step) = Base::begin(Batch::new(vec![get()]), parts.stamp(), &parts.reach());
        assert_eq!(step.send.as_slice(), [0, 1], "the straggler is spared");
        base
    }

    fn answer(base: &mut Base, parts: &Parts, worker: WorkerIx, answer: Answer) -> QueueStep {
        base.answered(worker, answer, &parts.reach(), &mut Counts::default())
    }

    #[test]
    fn another_replica_stands_in_for_a_failed_one_and_the_highest_version_is_the_base() {
        let parts = Parts::owned();
        let mut base = begin(&parts);
        assert_eq!(answer(&mut base, &parts, 0, Answer::Lost).send.as_slice(), [2]);
        assert_eq!(answer(&mut base, &parts, 1, version(3)), QueueStep::default());
        assert_eq!(base.timed_out(&parts.reach(), &mut Counts::default()).send.as_slice(), [0]);
        assert_eq!(answer(&mut base, &parts, 2, version(4)), Outcome::Done.into());
        assert_eq!(base.found(&group()), Some((&key("k"), Some(&row(4)), None)));
    }

    #[test]
    fn answers_are_void_once_the_partition_takes_no_puts() {
        let mut parts = Parts::owned();
        let mut base = begin(&parts);
        answer(&mut base, &parts, 0, version(3));
        parts.partition_mut().hold(ms(10));
        assert_eq!(answer(&mut base, &parts, 1, version(3)), Outcome::CutOff.into());
    }
}
