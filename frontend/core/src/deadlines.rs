//! Tells slow workers from failed ones: `docs/protocol/repair.md#slow-is-not-dead`.
//!
//! A live stream loses no message. So giving up on a slow worker only helps if others can take its
//! place, and sending a request again only lengthens its queue.

use std::time::Duration;

use tercet_common::{Refusal, ReplicaReply};

use crate::Tuning;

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
#[derive(Default)]
pub(super) struct Signs {
    /// The time of the worker's last reply.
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

/// The facts about an unanswered call by which its timeout is judged.
pub(super) struct Unanswered {
    /// When the call's request was handed to the shell.
    pub(super) sent: Duration,
    /// The approximate bytes of all unanswered requests to the call's worker.
    pub(super) worker_bytes: usize,
    /// Whether the call's operation is still waiting for its quorum, and so may need the answer.
    pub(super) is_awaited: bool,
}

/// How much longer an unanswered call may take.
pub(super) struct Reprieve {
    /// The time until the call is judged again, or zero if it is lost.
    pub(super) delay: Duration,
    /// Whether the call is waited for because its worker is alive, and needed for a quorum.
    pub(super) is_needed: bool,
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

    pub(super) fn keepalive(&mut self, now: Duration) {
        self.alive_at = Some(now);
    }

    /// Whether the worker's requests have been failing for longer than the grace period.
    pub(super) fn has_failed(&self, now: Duration, tuning: &Tuning) -> bool {
        self.failing_since(now, tuning).is_some_and(|since| now >= since + tuning.quorum_grace)
    }

    /// Times a call out, unless its worker answers other calls, or is alive and needed for a quorum.
    pub(super) fn judge(&mut self, call: Unanswered, now: Duration, tuning: &Tuning) -> Reprieve {
        let at_work = Duration::from_millis((call.worker_bytes * 1_000 / STORED_BYTES_PER_SECOND) as u64);
        let timeout = tuning.replica_timeout + at_work.min(AT_WORK_MAX);
        let mut check_at = call.sent + tuning.slow_timeout.max(timeout * CALL_TIMEOUTS_MAX);
        let is_needed = call.is_awaited && self.alive_at.is_some_and(|at| now < at + timeout);
        if is_needed {
            self.needed_at = now;
            // The worker's other calls rely on `needed_at`, so it is renewed before they time out.
            check_at = check_at.min(now + tuning.replica_timeout / 2);
        }
        let since = call.sent.max(self.needed_at);
        check_at =
            check_at.min(since.max(self.replied_at) + timeout).min(since + timeout * CALL_TIMEOUTS_MAX);
        Reprieve { delay: check_at.saturating_sub(now), is_needed }
    }

    /// Returns when the worker's present series of failures began, or `None` if it is not failing. A series
    /// ends after a gap that is longer than any pause between two retries.
    fn failing_since(&self, now: Duration, tuning: &Tuning) -> Option<Duration> {
        self.failing.filter(|(_, last)| now < *last + tuning.replica_timeout * 3).map(|(first, _)| first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::parts::{TUNING, ms};

    fn delay(signs: &mut Signs, now: u64, is_awaited: bool) -> Duration {
        signs.judge(Unanswered { sent: ms(0), worker_bytes: 0, is_awaited }, ms(now), &TUNING).delay
    }

    #[test]
    fn a_call_outlasts_its_timeout_only_if_its_worker_answers_others_or_is_alive_and_needed() {
        assert_eq!(delay(&mut Signs::default(), 500, true), ms(0));
        let mut answering = Signs::default();
        answering.replied(&ReplicaReply::Stored, ms(400), &TUNING);
        assert_eq!(delay(&mut answering, 500, false), ms(400));
        let mut alive = Signs::default();
        alive.keepalive(ms(400));
        assert_eq!([delay(&mut alive, 500, false), delay(&mut alive, 500, true)], [ms(0), ms(250)]);
    }

    #[test]
    fn a_stored_write_ends_a_series_of_failures() {
        let mut signs = Signs::default();
        [0, 400].into_iter().for_each(|at| signs.replied(&ReplicaReply::Unknown, ms(at), &TUNING));
        assert_eq!([499, 500].map(|now| signs.has_failed(ms(now), &TUNING)), [false, true]);
        signs.replied(&ReplicaReply::Stored, ms(500), &TUNING);
        assert!(!signs.has_failed(ms(500), &TUNING));
    }
}
