//! Drives the put of a batch to its outcome.
//!
//! The row goes to all replicas, and is acknowledged once a quorum has stored it. Lost and temporarily refused
//! requests are sent again under the same ballot. If a higher term or epoch rules out a quorum of the available
//! replicas, the batch starts over after a take-over. A put that fails although some replica may hold it is uncertain.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tercet_common::mutants::{self, Mutant};
use tercet_common::value::Open;
use tercet_common::{Content, Refusal, ReplicaReply, ReplicaRequest, Row};
use tercet_ring::quorum::QuorumTracker;

use crate::batch::Batch;
use crate::calls::Answer;
use crate::key_queue::{Outcome, QueueStep};
use crate::op::{Busy, OpError, Written};
use crate::reach::Reach;
use crate::workers::Workers;
use crate::{Group, Missed, Outbox, Priority, Replicas, Tuning, WorkerIx};

/// A put in flight: the row, the batch of operations that waits for it, and its state at each replica.
///
/// Invariant: the put fails as not applied only while no replica [may hold it](Self::may_be_stored).
pub(super) struct Put {
    /// The operations whose outcome is that of this put.
    batch: Batch,
    /// The version that is being put. Its ballot is this frontend's, of the partition's present epoch, and the highest
    /// of the batch.
    row: Row,
    /// How far the row has got at each replica.
    replicas: SmallVec<(WorkerIx, Delivery), 3>,
    /// The replicas' answers, as far as they bear on the quorum.
    tracker: QuorumTracker,
    /// Whether some replica may hold the row although it has not acknowledged it.
    touched: bool,
    /// Whether all refusals so far were `Busy`; `None` before the first.
    only_busy: Option<bool>,
    /// The number of times that the timer for resending has fired, which sets the next delay.
    attempts: u32,
    /// Whether the timer for resending is running, so that no second one is set.
    timer_set: bool,
    /// When the row was first sent. The wait for a missing quorum counts from then.
    began: Duration,
    /// The replica whose request was marked as deferred, so that its link may delay it for batching.
    deferred: Option<WorkerIx>,
    /// Whether the batch is background work, whose first requests yield to those of clients.
    is_upkeep: bool,
}

/// How far the put has come at one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Delivery {
    Pending,
    Stored,
    /// The replica may lack the put, which is to be sent again under the same ballot.
    Again,
    /// The replica has refused the put because it knows a higher term or epoch.
    Deposed,
    /// The replica has refused the put for good, because the row is invalid or its hash collides with another key's.
    Never,
}

/// An acknowledged put, as the owner may remember it.
pub(super) struct Stored {
    /// The version as the replicas have it.
    pub(super) row: Row,
    /// A quorum of replicas that have stored the row.
    pub(super) holders: Replicas,
    /// The row with the bytes of its body, if these are at hand.
    pub(super) whole: Option<Row>,
    /// The decoded form of the row's collection.
    pub(super) open: Option<Arc<Open>>,
}

impl Put {
    /// Begins a put at all available replicas.
    pub(super) fn begin(mut batch: Batch, row: Row, reach: &Reach) -> (Box<Self>, QueueStep) {
        batch.put_began(row.ballot);
        let mut put = Box::new(Self {
            is_upkeep: batch.is_upkeep(),
            batch,
            row,
            replicas: reach.group().everyone().into_iter().map(|worker| (worker, Delivery::Again)).collect(),
            tracker: reach.group().tracker(),
            touched: false,
            only_busy: None,
            attempts: 0,
            timer_set: false,
            began: reach.clock.now(),
            deferred: reach.workers.spare(reach.group()),
        });
        let send = put.send(reach.workers);
        let step = QueueStep { send, ..put.judge(reach) };
        (put, step)
    }

    pub(super) fn batch(&self) -> &Batch {
        &self.batch
    }

    pub(super) fn row(&self) -> &Row {
        &self.row
    }

    /// The request for a replica. Only the first attempt may be delayed.
    pub(super) fn request(&self, worker: WorkerIx) -> (ReplicaRequest, Priority) {
        let priority = Priority { is_deferred: self.deferred == Some(worker), is_upkeep: self.is_upkeep };
        (
            ReplicaRequest::Put { row: self.row.clone() },
            if self.attempts == 0 { priority } else { Priority::default() },
        )
    }

    /// Whether some replica holds this put or an earlier one of its batch, or may still come to hold it.
    pub(super) fn may_be_stored(&self) -> bool {
        // A refusal covers only one copy of the message. A duplicate may have arrived before the
        // higher promise.
        let stored = |d: Delivery| matches!(d, Delivery::Stored | Delivery::Pending | Delivery::Deposed);
        if mutants::on(Mutant::UnansweredAsRefused) {
            return false;
        }
        self.touched || self.batch.is_touched() || self.replicas.iter().any(|(_, d)| stored(*d))
    }

    fn in_state(&self, wanted: Delivery) -> impl Iterator<Item = WorkerIx> {
        self.replicas.iter().filter(move |(_, delivery)| *delivery == wanted).map(|(worker, _)| *worker)
    }

    /// Returns the available replicas that may lack the put, which are to be sent it.
    fn send(&mut self, workers: &Workers) -> Replicas {
        let mut send = Replicas::new();
        for (worker, delivery) in &mut self.replicas {
            if *delivery == Delivery::Again && workers.is_available(*worker) {
                *delivery = Delivery::Pending;
                send.push(*worker);
            }
        }
        send
    }

    pub(super) fn answered(&mut self, worker: WorkerIx, answer: Answer, reach: &Reach) -> QueueStep {
        let Some((_, delivery)) = self.replicas.iter_mut().find(|(w, _)| *w == worker) else {
            return QueueStep::default();
        };
        let mut saw = None;
        match answer {
            Answer::Reply(ReplicaReply::Stored) => {
                *delivery = Delivery::Stored;
                self.tracker.ack(worker);
            }
            Answer::Reply(ReplicaReply::Refused(refusal)) => {
                self.only_busy = Some(self.only_busy != Some(false) && refusal == Refusal::Busy);
                *delivery = match refusal {
                    Refusal::Busy
                    | Refusal::Unavailable
                    | Refusal::Damaged
                    | Refusal::NoBody
                    | Refusal::NoRoom => Delivery::Again,
                    Refusal::Promise { promised } => {
                        saw = Some(promised);
                        Delivery::Deposed
                    }
                    Refusal::Superseded { ballot } | Refusal::GcThreshold { gc_threshold: ballot } => {
                        saw = Some(ballot.promise());
                        Delivery::Deposed
                    }
                    Refusal::Epoch { .. } | Refusal::NotMember => Delivery::Deposed,
                    Refusal::KeyCollision | Refusal::Invalid => Delivery::Never,
                };
                if matches!(*delivery, Delivery::Deposed | Delivery::Never) {
                    self.tracker.fail(worker);
                }
            }
            Answer::Reply(_) | Answer::Lost => {
                self.touched = true;
                *delivery = Delivery::Again;
            }
        }
        QueueStep { saw, ..self.judge(reach) }
    }

    /// Ends the put if its outcome is known, or schedules its next step.
    fn judge(&mut self, reach: &Reach) -> QueueStep {
        let has = |wanted| self.in_state(wanted).next().is_some();
        if self.tracker.reached() {
            Outcome::Done.into()
        } else if !self.tracker.unreachable() {
            if has(Delivery::Again) { self.watch(reach.tuning) } else { QueueStep::default() }
        } else if has(Delivery::Deposed) {
            Outcome::Deposed(self.row.ballot.promise()).into()
        } else {
            self.failure(reach).into()
        }
    }

    fn failure(&self, reach: &Reach) -> Outcome {
        Outcome::Failed(if self.may_be_stored() { OpError::Uncertain } else { reach.no_quorum() })
    }

    /// Sets the timer of a put that is not going smoothly. Most puts never need one.
    pub(super) fn watch(&mut self, tuning: &Tuning) -> QueueStep {
        let was_set = std::mem::replace(&mut self.timer_set, true);
        QueueStep { timer: (!was_set).then(|| tuning.resend_delay(self.attempts)), ..QueueStep::default() }
    }

    /// Gives the put up, or resends it under the same ballot to replicas that lack it.
    pub(super) fn timed_out(&mut self, reach: &Reach) -> QueueStep {
        self.timer_set = false;
        self.attempts += 1;
        // If no replica has the put or is likely to take it, it has certainly failed. Refusals
        // other than `Busy` are retried, since they may be brief, as during a ring change.
        if !self.may_be_stored() && reach.is_late(self.began + reach.tuning.quorum_grace) {
            if !reach.has_quorum() {
                return self.failure(reach).into();
            } else if self.only_busy == Some(true) {
                return Outcome::Failed(OpError::Busy(Busy::Workers)).into();
            }
        }
        if reach.is_late(self.batch.deadline()) {
            return self.failure(reach).into();
        }
        if self.needs_take_over(reach) {
            return Outcome::Deposed(self.row.ballot.promise()).into();
        }
        // The timer is set even if all calls are pending, to enforce the deadline.
        QueueStep { send: self.send(reach.workers), ..self.watch(reach.tuning) }
    }

    /// Whether a quorum needs a replica that has deposed this put, because another is absent or has not stored it at the
    /// second attempt either. After a higher term, a take-over gets further than waiting for that one.
    fn needs_take_over(&self, reach: &Reach) -> bool {
        let may_count = |&(worker, delivery): &(WorkerIx, Delivery)| match delivery {
            Delivery::Stored | Delivery::Pending => true,
            Delivery::Again => self.attempts == 1 && reach.workers.is_available(worker),
            Delivery::Deposed | Delivery::Never => false,
        };
        let counts = |worker| self.replicas.iter().any(|replica| replica.0 == worker && may_count(replica));
        self.in_state(Delivery::Deposed).next().is_some()
            && reach.is_reachable()
            && !reach.group().is_quorum(counts)
    }

    /// Ends the put without an acknowledgement, and returns its batch.
    pub(super) fn abandon(mut self) -> Batch {
        self.batch.put_abandoned(self.may_be_stored());
        self.batch
    }

    /// Answers the operations of a put that a quorum has stored, and reports the replicas that have missed it or
    /// were late.
    pub(super) fn acknowledge(
        mut self: Box<Self>,
        group: &Group,
        workers: &mut Workers,
        now: Duration,
        out: &mut Outbox,
    ) -> Stored {
        let key = &self.row.key;
        for (worker, _) in
            self.replicas.iter().filter(|(_, d)| matches!(d, Delivery::Again | Delivery::Deposed))
        {
            out.report_missed(group, *worker, Missed::Key(key.clone()));
        }
        if let Some(late) = self.in_state(Delivery::Pending).find(|w| self.deferred != Some(*w)) {
            workers.was_late(late, now);
        }
        if matches!(self.row.content, Content::Tombstone) {
            out.tombstones.push(key.clone());
        }
        self.batch.announce(key, true, &mut out.side_effects);
        let (holders, written) = (self.in_state(Delivery::Stored).collect(), self.written(group, workers));
        let (whole, open) = (self.batch.with_bytes(&self.row), self.batch.take_open());
        self.batch.succeed(written, out);
        Stored { row: self.row, holders, whole, open }
    }

    /// The result to report for the put. In a joint epoch it lists the staying replicas first, and no
    /// more workers than there are copies.
    fn written(&self, group: &Group, workers: &Workers) -> Written {
        let names = |state: Delivery| {
            let of = |stays: bool| self.in_state(state).filter(move |w| group.stays(*w) == stays);
            of(true).chain(of(false)).map(|w| workers.name(w))
        };
        Written {
            ballot: self.row.ballot,
            clock: self.row.clock.clone(),
            synchronous: names(Delivery::Stored).take(group.replicas.len()).collect(),
            asynchronous: names(Delivery::Pending).next(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{Parts, errors, key, ms, promise, refused, rival, row, set, stored};

    fn begin(parts: &Parts) -> (Box<Put>, QueueStep) {
        Put::begin(Batch::new(vec![set()]), row(1), &parts.reach())
    }

    #[test]
    fn a_quorum_acknowledges_a_put_and_the_absent_replica_is_reported() {
        let (mut parts, mut out) = (Parts::owned(), Outbox::default());
        parts.lose(&[1]);
        let (mut put, step) = begin(&parts);
        assert_eq!((step.send.as_slice(), step.timer), (&[0, 2][..], Some(ms(20))));
        assert_eq!(put.answered(0, stored(), &parts.reach()), QueueStep::default());
        assert_eq!(put.answered(2, stored(), &parts.reach()), Outcome::Done.into());
        let group = parts.reach().group().clone();
        let stored = put.acknowledge(&group, &mut parts.workers, ms(0), &mut out);
        assert_eq!((stored.holders.as_slice(), errors(&out)), (&[0, 2][..], vec![None]));
        assert_eq!(out.missed, [(1, Missed::Key(key("k")))]);
    }

    #[test]
    fn a_put_that_all_refuse_fails_for_certain_and_a_lost_one_is_sent_again() {
        let after_the_grace_period = |last: Answer| {
            let mut parts = Parts::owned();
            let (mut put, _) = begin(&parts);
            for (worker, answer) in [(0, refused(Refusal::Busy)), (1, refused(Refusal::Busy)), (2, last)] {
                assert_eq!(put.answered(worker, answer, &parts.reach()).outcome, None);
            }
            parts.clock.advance_to(parts.tuning.quorum_grace);
            put.timed_out(&parts.reach())
        };
        let busy = Outcome::Failed(OpError::Busy(Busy::Workers));
        assert_eq!(after_the_grace_period(refused(Refusal::Busy)), busy.into());
        assert_eq!(after_the_grace_period(Answer::Lost).send.as_slice(), [0, 1, 2]);
    }

    #[test]
    fn a_put_that_one_replica_has_deposed_does_not_wait_for_an_absent_one() {
        let newer_term = || refused(Refusal::Promise { promised: rival(7) });
        for (refusal, absent, starts_over) in [
            (newer_term(), &[1][..], true),
            (refused(Refusal::NotMember), &[1], true),
            (newer_term(), &[], false),
            (refused(Refusal::Busy), &[1], false),
        ] {
            let mut parts = Parts::owned();
            let (mut put, _) = begin(&parts);
            parts.lose(absent);
            for (worker, answer) in [(0, stored()), (1, Answer::Lost), (2, refusal)] {
                assert_eq!(put.answered(worker, answer, &parts.reach()).outcome, None);
            }
            assert_eq!(
                put.timed_out(&parts.reach()).outcome,
                starts_over.then(|| Outcome::Deposed(promise()))
            );
            assert!(put.abandon().is_touched());
        }
    }

    #[test]
    fn a_put_that_one_replica_has_deposed_asks_a_full_one_only_once_more() {
        let parts = Parts::owned();
        let (mut put, _) = begin(&parts);
        put.answered(0, stored(), &parts.reach());
        put.answered(2, refused(Refusal::Promise { promised: rival(7) }), &parts.reach());
        let outcomes = [(); 2].map(|()| {
            put.answered(1, refused(Refusal::NoRoom), &parts.reach());
            put.timed_out(&parts.reach()).outcome
        });
        assert_eq!(outcomes, [None, Some(Outcome::Deposed(promise()))]);
    }

    #[test]
    fn a_deposed_put_may_still_be_stored() {
        let parts = Parts::owned();
        let (mut put, _) = begin(&parts);
        let mut refuse =
            |worker| put.answered(worker, refused(Refusal::Promise { promised: rival(7) }), &parts.reach());
        assert_eq!(refuse(0), QueueStep { saw: Some(rival(7)), ..QueueStep::default() });
        assert_eq!(refuse(1).outcome, Some(Outcome::Deposed(promise())));
        assert!(put.abandon().is_touched());
    }
}
