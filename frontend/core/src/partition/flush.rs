//! Flushing a partition: hold new puts, wait for those in flight, then put one flush ballot.
//! Requests that arrive before it is sent share it. The rules: `docs/protocol/deletion.md#flushes`.

use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, PartitionId, Refusal, ReplicaReply, ReplicaRequest, VectorClock};
use tercet_ring::quorum::QuorumTracker;

use super::super::timer::Timer;
use super::super::{Answer, Completion, Core, FlushDone, Missed, Target, WorkerIx};
use super::Partition;
use crate::op::OpError;

/// A flush of one partition that is under way, with the callers that wait for it.
pub(super) struct Flush {
    waiters: Vec<FlushDone>,
    /// The callbacks of flush requests that arrived after the flush ballot was sent. They get a flush of
    /// their own, which also covers the writes made in between.
    late: Vec<FlushDone>,
    since: Duration,
    deadline: Duration,
    sent: Option<FlushSent>,
    /// Whether some replica may have stored a ballot of this flush.
    touched: bool,
}

struct FlushSent {
    ballot: Ballot,
    clock: VectorClock,
    tracker: QuorumTracker,
    /// Replicas that must be sent the same ballot again.
    retry: Vec<WorkerIx>,
    /// The number of requests with this flush ballot that have not been answered yet.
    pending: usize,
}

impl Partition {
    pub(crate) fn flush_ballot(&self) -> Option<Ballot> {
        Some(self.flush.as_ref()?.sent.as_ref()?.ballot)
    }

    pub(crate) fn is_flush_sent(&self) -> bool {
        self.flush_ballot().is_some()
    }
}

impl Core {
    /// Starts to flush a partition: holds new puts, lets those under way end, and puts one flush ballot. A
    /// second flush that arrives before the ballot is sent shares it.
    pub(crate) fn start_flush(&mut self, id: PartitionId, done: FlushDone) {
        let since = self.now;
        let deadline = since + self.tuning.request_timeout;
        let Some(partition) = self.partition_mut(id) else {
            let (result, since) = (Err(OpError::STARTING), since);
            return self.out.completions.push(Completion::Flush { done, result, since });
        };
        match &mut partition.flush {
            Some(flush) if flush.sent.is_none() && !flush.touched => flush.waiters.push(done),
            Some(flush) => flush.late.push(done),
            None => {
                let waiters = vec![done];
                partition.flush =
                    Some(Flush { waiters, late: Vec::new(), since, deadline, sent: None, touched: false });
                self.timers.set(deadline, Timer::Flush(id));
                self.ensure_owned(id);
                self.drive_flush(id);
            }
        }
    }

    pub(super) fn drive_flush(&mut self, id: PartitionId) {
        let me = self.me;
        let Some(partition) = self.partition(id) else { return };
        let (Some(flush), Some(promise)) = (&partition.flush, partition.promise()) else { return };
        if partition.puts > 0 && !mutants::on(Mutant::FlushWithoutHold) {
            return;
        }
        if flush.sent.is_some() {
            return self.resend_flush(id);
        }
        if partition.held_until.is_some() {
            return;
        }
        let (tracker, retry) = (partition.group.tracker(), partition.group.everyone().to_vec());
        let seq = self.next_seq();
        let ballot = promise.ballot(seq);
        let Some(partition) = self.partition_mut(id) else { return };
        let clock = partition.put_clock(me, seq);
        partition.flush_round += 1;
        if let Some(flush) = &mut partition.flush {
            flush.sent = Some(FlushSent { ballot, clock, tracker, retry, pending: 0 });
        }
        self.resend_flush(id);
    }

    /// Sends the flush's ballot to the replicas that have not answered it.
    fn resend_flush(&mut self, id: PartitionId) {
        let Some(partition) = self.partition_mut(id) else { return };
        let round = partition.flush_round;
        let Some(sent) = partition.flush.as_mut().and_then(|f| f.sent.as_mut()) else { return };
        let request = ReplicaRequest::Flush {
            partition: id,
            ballot: sent.ballot,
            clock: sent.clock.clone(),
            chosen: None,
        };
        let targets = std::mem::take(&mut sent.retry);
        let asked = targets.len();
        let mut unsent = Vec::new();
        for worker in targets {
            if !self.call(worker, Target::Flush(id, round), request.clone()) {
                unsent.push(worker);
            }
        }
        let waits = !unsent.is_empty();
        let Some(flush) = self.partition_mut(id).and_then(|p| p.flush.as_mut()) else { return };
        if let Some(sent) = &mut flush.sent {
            sent.pending += asked - unsent.len();
            sent.retry = unsent;
        }
        if waits {
            self.retry_partition(id);
        }
    }

    pub(crate) fn flush_answer(&mut self, id: PartitionId, round: u32, worker: WorkerIx, answer: Answer) {
        let Some(partition) = self.partition_mut(id) else { return };
        if let Answer::Reply(ReplicaReply::Refused(refusal)) = &answer {
            match refusal {
                Refusal::Promise { promised } => partition.saw(*promised),
                Refusal::Superseded { ballot } => partition.saw(ballot.promise()),
                _ => {}
            }
        }
        if partition.flush_round != round {
            return;
        }
        let Some(flush) = &mut partition.flush else { return };
        let Some(sent) = &mut flush.sent else { return };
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
            self.end_flush(id, Ok(()));
        } else if sent.tracker.unreachable() {
            let over = sent.ballot.promise();
            if flush.touched {
                // Somebody may hold it, or have seen it: a second flush ballot would delete what
                // was written since. See `docs/protocol/deletion.md#flushes`.
                return self.end_flush(id, Err(OpError::Uncertain));
            }
            if sent.pending > 0 {
                return;
            }
            // Deposed, and no replica has the flush, so it is safe to retry under a higher term.
            flush.sent = None;
            self.retake(id, over);
        } else {
            self.retry_partition(id);
        }
    }

    pub(crate) fn flush_timer(&mut self, id: PartitionId) {
        let Some(deadline) = self.partition(id).and_then(|p| Some(p.flush.as_ref()?.deadline)) else {
            return;
        };
        if self.is_late(id, deadline) {
            let error = if self.flush_touched(id) { OpError::Uncertain } else { self.no_quorum(id) };
            self.end_flush(id, Err(error));
        } else if self.now >= deadline {
            self.timers.set(self.now + self.tuning.replica_timeout, Timer::Flush(id));
        }
    }

    /// Handles a flush whose epoch has ended. It is uncertain if any replica may hold it, because a
    /// second ballot could delete later writes.
    pub(crate) fn cut_off_flush(&mut self, id: PartitionId) {
        let Some(flush) = self.partition_mut(id).and_then(|p| p.flush.as_mut()) else { return };
        let Some(sent) = flush.sent.take() else { return };
        if flush.touched || sent.pending > 0 {
            self.end_flush(id, Err(OpError::Uncertain));
        }
    }

    fn flush_touched(&self, id: PartitionId) -> bool {
        self.partition(id).and_then(|p| p.flush.as_ref()).is_some_and(|f| f.touched || f.sent.is_some())
    }

    fn end_flush(&mut self, id: PartitionId, result: Result<(), OpError>) {
        let Some(partition) = self.partition_mut(id) else { return };
        let Some(flush) = partition.flush.take() else { return };
        partition.generation += 1;
        let seen = partition.highest_promise();
        let everyone = partition.group.everyone().into_iter();
        match (&result, &flush.sent) {
            (Ok(()), Some(sent)) => {
                partition.flushed(sent.ballot.promise());
                partition.filter.flushed();
                // Include replicas that may still answer. Storing a flush twice is harmless.
                let (ballot, clock) = (sent.ballot, &sent.clock);
                let missed = || Missed::Flush { partition: id, ballot, clock: clock.clone() };
                let lacking = everyone.filter(|worker| !sent.tracker.has_acked(*worker));
                self.out.missed.extend(lacking.map(|worker| (worker, missed())));
            }
            // Any replica may or may not hold the flush ballot.
            (Err(OpError::Uncertain), _) => {
                self.out.missed.extend(everyone.map(|worker| (worker, Missed::UncertainFlush(id))));
            }
            _ => {}
        }
        for done in flush.waiters {
            self.out.completions.push(Completion::Flush { done, result: result.clone(), since: flush.since });
        }
        if result.is_err() {
            // The flush ballot may still land, so a new term fences it before the next base is read.
            self.retake(id, seen);
        }
        for done in flush.late {
            self.start_flush(id, done);
        }
        self.wake_waiting(id);
        self.leave_unwanted(id);
    }
}
