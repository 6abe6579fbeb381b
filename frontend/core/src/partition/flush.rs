//! Flushing a partition: hold new puts, wait for those in flight, then put one flush ballot.
//! Requests that arrive before it is sent share it. The rules: `docs/protocol/deletion.md#flushes`.

use std::time::Duration;

use tercet_common::{Ballot, PartitionId, Promise, Refusal, ReplicaReply, VectorClock};
use tercet_ring::quorum::QuorumTracker;

use super::Action;
use crate::calls::Answer;
use crate::op::OpError;
use crate::reach::Reach;
use crate::workers::Workers;
use crate::{Completion, FlushDone, Group, Missed, Outbox, Replicas, WorkerIx};

/// The flushes of one partition, of which one is under way at a time.
///
/// Invariant: a flush gets a second ballot only if no replica can hold the first, because the second would delete
/// what was written since.
#[derive(Default)]
pub(crate) struct Flusher {
    /// The flush that is under way.
    flush: Option<Flush>,
    /// The number of the current flush ballot's round, by which answers to earlier ones are recognized.
    round: u32,
}

/// A flush of one partition that is under way, with the callers that wait for it.
struct Flush {
    /// The callbacks of the requests that this flush answers.
    waiters: Vec<FlushDone>,
    /// The callbacks of flush requests that arrived after the flush ballot was sent. They get a flush of
    /// their own, which also covers the writes made in between.
    late: Vec<FlushDone>,
    /// When the flush was requested.
    since: Duration,
    /// When the flush fails, unless its replicas are merely slow.
    deadline: Duration,
    /// The flush ballot that the replicas have been sent, or `None` while the flush waits for its turn.
    sent: Option<FlushSent>,
    /// Whether some replica may have stored a ballot of this flush.
    touched: bool,
}

struct FlushSent {
    /// The ballot below which the partition's rows count as absent.
    ballot: Ballot,
    /// The vector clock that is stored with the ballot.
    clock: VectorClock,
    /// The replicas' answers, as far as they bear on the quorum.
    tracker: QuorumTracker,
    /// Replicas that must be sent the same ballot again.
    retry: Replicas,
    /// The number of requests with this flush ballot that have not been answered yet.
    pending: usize,
}

impl Flusher {
    pub(super) fn is_flushing(&self) -> bool {
        self.flush.is_some()
    }

    /// The ballot that has been sent for the flush under way, if any.
    pub(crate) fn ballot(&self) -> Option<Ballot> {
        Some(self.flush.as_ref()?.sent.as_ref()?.ballot)
    }

    pub(crate) fn awaits(&self, round: u32) -> bool {
        self.round == round && self.ballot().is_some()
    }

    /// Adds a request, and returns whether it begins a flush. One that arrives before the ballot is sent shares it.
    pub(crate) fn request(&mut self, done: FlushDone, since: Duration, timeout: Duration) -> bool {
        let Some(flush) = &mut self.flush else {
            let (waiters, late, deadline) = (vec![done], Vec::new(), since + timeout);
            self.flush = Some(Flush { waiters, late, since, deadline, sent: None, touched: false });
            return true;
        };
        let is_in_time = flush.sent.is_none() && !flush.touched;
        if is_in_time { &mut flush.waiters } else { &mut flush.late }.push(done);
        false
    }

    /// Gives the flush its ballot, which all replicas are to be sent.
    pub(super) fn begin(&mut self, (ballot, clock): (Ballot, VectorClock), group: &Group) {
        let flush = self.flush.as_mut().expect("only a requested flush gets a ballot");
        assert!(flush.sent.is_none() && !flush.touched, "a flush that may be stored gets no other ballot");
        self.round += 1;
        let (tracker, retry) = (group.tracker(), group.everyone());
        flush.sent = Some(FlushSent { ballot, clock, tracker, retry, pending: 0 });
    }

    /// Sends the flush's ballot to the available replicas that have not answered it.
    pub(super) fn send(&mut self, workers: &Workers) -> Option<Action> {
        let sent = self.flush.as_mut()?.sent.as_mut()?;
        let to: Replicas = sent.retry.iter().copied().filter(|w| workers.is_available(*w)).collect();
        sent.retry.retain(|w| !to.contains(w));
        sent.pending += to.len();
        let (version, is_complete) = ((sent.ballot, sent.clock.clone()), sent.retry.is_empty());
        Some(Action::SendFlush { to, round: self.round, version, is_complete })
    }

    pub(super) fn answered(&mut self, round: u32, worker: WorkerIx, answer: Answer) -> Option<Action> {
        let flush = self.flush.as_mut().filter(|_| self.round == round)?;
        let sent = flush.sent.as_mut()?;
        sent.pending -= 1;
        match answer {
            Answer::Reply(ReplicaReply::Stored) => {
                flush.touched = true;
                sent.tracker.ack(worker);
            }
            Answer::Reply(ReplicaReply::Refused(
                Refusal::Promise { .. }
                | Refusal::Superseded { .. }
                | Refusal::Epoch { .. }
                | Refusal::NotMember,
            )) => sent.tracker.fail(worker),
            Answer::Reply(ReplicaReply::Refused(_)) => sent.retry.push(worker),
            Answer::Reply(_) | Answer::Lost => {
                flush.touched = true;
                sent.retry.push(worker);
            }
        }
        if sent.tracker.reached() {
            Some(Action::EndFlush(Ok(())))
        } else if !sent.tracker.unreachable() {
            Some(Action::Pause)
        } else if flush.touched {
            // Somebody may hold it, or have seen it: a second flush ballot would delete what
            // was written since. See `docs/protocol/deletion.md#flushes`.
            Some(Action::EndFlush(Err(OpError::Uncertain)))
        } else {
            // Once all have refused, no replica has the flush, so it is safe to retry under a higher term.
            flush.sent.take_if(|sent| sent.pending == 0).map(|sent| Action::Retake(sent.ballot.promise()))
        }
    }

    /// Ends a flush that is late. One that has overtime is looked at again later.
    pub(crate) fn timed_out(&self, reach: &Reach) -> Option<Action> {
        let flush = self.flush.as_ref().filter(|flush| reach.clock.now() >= flush.deadline)?;
        Some(match reach.is_late(flush.deadline) {
            true if flush.touched || flush.sent.is_some() => Action::EndFlush(Err(OpError::Uncertain)),
            true => Action::EndFlush(Err(reach.no_quorum())),
            false => Action::WatchFlush,
        })
    }

    /// Handles a flush whose epoch has ended. It is uncertain if any replica may hold it, because a
    /// second ballot could delete later writes.
    pub(crate) fn cut_off(&mut self) -> Option<Action> {
        let flush = self.flush.as_mut()?;
        let sent = flush.sent.take()?;
        (flush.touched || sent.pending > 0).then_some(Action::EndFlush(Err(OpError::Uncertain)))
    }

    /// Answers the flush's requests, and reports the replicas that may lack it. Returns the promise under which it
    /// is chosen, if it is, and the requests that came too late to share it.
    pub(super) fn end(
        &mut self,
        partition: PartitionId,
        group: &Group,
        result: &Result<(), OpError>,
        out: &mut Outbox,
    ) -> (Option<Promise>, Vec<FlushDone>) {
        let Flush { waiters, late, since, sent, .. } = self.flush.take().expect("a flush ends once");
        let chosen = sent.filter(|_| result.is_ok());
        for worker in group.everyone() {
            // Replicas that may still answer are included. Storing a flush twice is harmless.
            if let Some(FlushSent { ballot, clock, .. }) =
                chosen.as_ref().filter(|s| !s.tracker.has_acked(worker))
            {
                out.missed.push((worker, Missed::Flush { partition, ballot: *ballot, clock: clock.clone() }));
            } else if *result == Err(OpError::Uncertain) {
                // Any replica may or may not hold the flush ballot.
                out.missed.push((worker, Missed::UncertainFlush(partition)));
            }
        }
        let complete = |done| Completion::Flush { done, result: result.clone(), since };
        out.completions.extend(waiters.into_iter().map(complete));
        (chosen.map(|sent| sent.ballot.promise()), late)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::tests::parts::{group, key, ms, refused, row, stored, workers};

    /// A flush with two requests, whose ballot has been sent to all replicas in round 1.
    fn sent() -> Flusher {
        let mut flusher = Flusher::default();
        assert_eq!([(); 2].map(|()| flusher.request(Box::new(drop), ms(0), ms(100))), [true, false]);
        flusher.begin((row(1).ballot, VectorClock::new()), &group());
        assert_matches!(flusher.send(&workers()), Some(Action::SendFlush { to, .. }) if to.len() == 3);
        flusher
    }

    #[test]
    fn a_request_that_comes_after_the_ballot_does_not_share_it() {
        let (mut flusher, mut out) = (sent(), Outbox::default());
        assert!(!flusher.request(Box::new(drop), ms(1), ms(100)));
        flusher.answered(1, 0, stored());
        assert_eq!(flusher.answered(1, 1, stored()), Some(Action::EndFlush(Ok(()))));
        let (chosen, late) = flusher.end(key("k").partition(), &group(), &Ok(()), &mut out);
        assert_eq!((chosen, late.len(), out.completions.len()), (Some(row(1).ballot.promise()), 1, 2));
        assert_matches!(out.missed[..], [(2, Missed::Flush { .. })]);
    }

    #[test]
    fn a_refused_flush_is_tried_again_only_if_no_replica_can_hold_it() {
        let last = |answer| {
            let mut flusher = sent();
            flusher.answered(1, 0, refused(Refusal::NotMember));
            assert_eq!(flusher.answered(1, 1, refused(Refusal::NotMember)), None);
            flusher.answered(1, 2, answer)
        };
        assert_eq!(last(refused(Refusal::NotMember)), Some(Action::Retake(row(1).ballot.promise())));
        assert_eq!(last(Answer::Lost), Some(Action::EndFlush(Err(OpError::Uncertain))));
        assert_eq!(sent().cut_off(), Some(Action::EndFlush(Err(OpError::Uncertain))));
    }
}
