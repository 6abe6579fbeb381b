//! Tells slow workers from failed ones: `docs/protocol/repair.md#slow-is-not-dead`.
//!
//! A live stream loses no message. So giving up on a slow worker only helps if others can take its
//! place, and sending a request again only lengthens its queue.

use std::time::Duration;

use tercet_common::{PartitionId, Refusal, ReplicaReply, WorkerIx};

use crate::arena::Id;
use crate::timer::Timer;
use crate::{CallOutcome, Core, Target, Tuning};

/// The slowest rate at which a worker is expected to store data. A worker's timeout is extended by the time
/// that its unanswered bytes take at this rate.
const STORED_BYTES_PER_SECOND: usize = 16 * 1024 * 1024;
/// The most by which unanswered bytes extend a worker's timeout. The cap is needed because unanswered bytes
/// also pile up at a worker that hangs.
const AT_WORK_MAX: Duration = Duration::from_secs(4);
/// How many replica timeouts a call may wait while its worker answers other calls.
const CALL_TIMEOUTS_MAX: u32 = 4;

/// The longest time from the start of a put until each replica has committed it or is known to have
/// missed it.
pub fn put_life(replica_timeout: Duration, slow_timeout: Duration) -> Duration {
    let call = (replica_timeout + AT_WORK_MAX) * CALL_TIMEOUTS_MAX;
    // A worker may still commit a call that timed out.
    call.max(slow_timeout) + replica_timeout * CALL_TIMEOUTS_MAX
}

/// One worker's recent signs of life: its replies, keepalives and failures. They tell a slow worker from a
/// failed one.
#[derive(Clone, Default)]
pub(super) struct Signs {
    replied_at: Duration,
    /// The time of the worker's last keepalive, if it has sent one.
    alive_at: Option<Duration>,
    /// The last time at which an operation was found to need one of this worker's overdue calls for its
    /// quorum.
    needed_at: Duration,
    /// The times of the first and the last failure in the worker's latest series of failures. A successful
    /// write ends the series.
    failing: Option<(Duration, Duration)>,
}

impl Signs {
    pub(super) fn replied(&mut self, reply: &ReplicaReply, now: Duration, tuning: &Tuning) {
        self.replied_at = now;
        match reply {
            ReplicaReply::Stored => self.failing = None,
            ReplicaReply::Unknown
            | ReplicaReply::Refused(Refusal::Unavailable | Refusal::Epoch { .. } | Refusal::NotMember) => {
                self.failing = Some((self.failing_since(now, tuning).unwrap_or(now), now));
            }
            _ => {}
        }
    }

    /// Returns when the worker's present series of failures began, or `None` if it is not failing. A series
    /// ends after a gap that is longer than any pause between two retries.
    fn failing_since(&self, now: Duration, tuning: &Tuning) -> Option<Duration> {
        self.failing.filter(|(_, last)| now < *last + tuning.replica_timeout * 3).map(|(first, _)| first)
    }
}

impl Tuning {
    /// How much later than its deadline an operation fails if its replicas are merely slow.
    pub(super) fn overtime(&self) -> Duration {
        self.slow_timeout.saturating_sub(self.request_timeout)
    }
}

impl Core {
    /// Handles a worker's keepalive: it has requests from this frontend, and is working on them.
    pub fn keepalive(&mut self, worker: WorkerIx) {
        if let Some(signs) = self.signs.get_mut(usize::from(worker)) {
            signs.alive_at = Some(self.now);
        }
    }

    /// Whether an operation with this deadline has to fail. While a quorum of the partition's replicas is
    /// merely slow, the operation gets overtime beyond its deadline.
    pub(super) fn is_late(&self, partition: PartitionId, deadline: Duration) -> bool {
        self.now >= deadline && self.now >= deadline + self.overtime(partition)
    }

    /// Returns how long past their deadlines the partition's operations may wait: [`Tuning::overtime`], or
    /// zero if the workers that have not failed form no quorum.
    pub(super) fn overtime(&self, partition: PartitionId) -> Duration {
        let (now, grace) = (self.now, self.tuning.quorum_grace);
        let works = |worker: WorkerIx| {
            let failing_since = self.signs[usize::from(worker)].failing_since(now, &self.tuning);
            self.was_available(worker) && failing_since.is_none_or(|since| now < since + grace)
        };
        if self.is_quorum(partition, works) { self.tuning.overtime() } else { Duration::ZERO }
    }

    /// Times a call out, unless its worker answers other calls, or is alive and needed for a quorum.
    pub(super) fn call_timer(&mut self, id: Id) {
        let Some(call) = self.calls.get(id) else { return };
        let (worker, target, sent) = (usize::from(call.worker), call.target, call.sent);
        let at_work =
            Duration::from_millis((self.bytes_in_flight[worker] * 1_000 / STORED_BYTES_PER_SECOND) as u64);
        let timeout = self.tuning.replica_timeout + at_work.min(AT_WORK_MAX);
        let mut check_at = sent + self.tuning.slow_timeout.max(timeout * CALL_TIMEOUTS_MAX);
        if self.signs[worker].alive_at.is_some_and(|at| self.now < at + timeout) && self.is_awaited(target) {
            self.signs[worker].needed_at = self.now;
            // The worker's other calls rely on `needed_at`, so it is renewed before they time out.
            check_at = check_at.min(self.now + self.tuning.replica_timeout / 2);
            if let Target::KeyQueue(queue, _) = target {
                self.watch_put(queue);
            }
        }
        let Signs { replied_at, needed_at, .. } = self.signs[worker];
        let since = sent.max(needed_at);
        let check_at = check_at.min(since.max(replied_at) + timeout).min(since + timeout * CALL_TIMEOUTS_MAX);
        if check_at > self.now {
            self.timers.set(check_at, Timer::Call(id));
        } else {
            self.lose(id, CallOutcome::Timeout);
        }
    }

    /// Whether the operation for which a call was sent is still waiting for its quorum, and so may need the
    /// call's answer.
    fn is_awaited(&self, target: Target) -> bool {
        match target {
            Target::Read(id, round) => self.reads.get(id).is_some_and(|read| read.awaits_quorum(round)),
            Target::KeyQueue(id, round) => self.awaits(id, round),
            Target::Prepare(id, round) => self.partition(id).is_some_and(|p| p.awaits_prepare(round)),
            Target::Flush(id, round) => self.partition(id).is_some_and(|p| p.awaits_flush(round)),
            Target::Filter(..) | Target::Promises { .. } | Target::Repair(_) => false,
        }
    }
}
