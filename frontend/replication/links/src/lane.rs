//! The send queue of one stream to a worker, and the rules for when to send.
//!
//! A worker commits all puts that arrive together in one transaction, and a commit is expensive
//! regardless of its size. So while a batch of puts is unanswered, later puts are held, and sent
//! together when the reply arrives:
//!
//! ```text
//! puts     a     b c d e         f g h
//! sent     a ┄┄┄┄┄┄┄┄┄┄┄ b c d e ┄┄┄┄┄ f g h
//! answers              a               b c d e
//! ```
//!
//! A lone put never waits, and commits grow with the load. Puts are held for at most [`HOLD_MAX`],
//! or until there are enough for a batch. If the worker is distant, a few batches follow each other at its
//! [gap](tercet_common::round_trip::Distance::gap), without waiting for the reply. *Deferred* puts, whose reply nobody awaits, are always
//! held, with higher limits, or go along with the next ordinary put. Reads are never held and may
//! overtake puts, as on any network. All other requests keep their order.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use tercet_common::ReplicaRequest;
use tercet_common::round_trip::{ROUNDS_MAX, RoundTrip};
use tercet_proto::{BATCH_BYTES_TARGET, BATCH_LEN_MAX};

/// The longest time for which a put is held back to join a batch. It is short for a client whose worker hangs, but
/// longer than a commit on a reasonable disk.
const HOLD_MAX: Duration = Duration::from_millis(5);
/// The longest time for which puts are held back if all of them are deferred, that is, nobody awaits their replies. A
/// client may come to need one after all, if another worker hangs.
const DEFERRED_HOLD_MAX: Duration = Duration::from_millis(10);
/// Held puts are sent as soon as there are this many. Further waiting would cost clients more than it saves in commits.
const PUTS_ENOUGH: usize = 16;
/// Held puts are sent as soon as they add up to this many bytes.
const PUT_BYTES_ENOUGH: usize = 64 * 1024;
/// The number of held puts at which they are sent if all are deferred. Larger commits save almost nothing more.
const DEFERRED_PUTS_ENOUGH: usize = 512;
/// The size of the held puts, in bytes, at which they are sent if all are deferred.
const DEFERRED_BYTES_ENOUGH: usize = 128 * 1024;
/// The time after which a read that measures the round trip is given up for a later one, since its reply may never come.
const TIMED_MAX: Duration = Duration::from_secs(1);
/// The maximum number of requests in one send queue. Further requests are refused as busy.
const LEN_MAX: usize = 262_144;

pub(super) type Batch = Vec<(u64, ReplicaRequest)>;

/// The error for a request that did not fit into the send queue to its worker. The request was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Full;

/// The time at which a send queue next has a batch to send.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    Now,
    /// The held puts are due at this time, unless a reply or another request releases them earlier.
    At(Instant),
    /// The queue is empty.
    #[default]
    Never,
}

/// The requests that wait to be sent on one stream to a worker. Puts are held back so that they share a commit, and
/// other requests are ready at once.
#[derive(Default)]
pub(super) struct SendQueue {
    /// Requests for the next batch.
    ready: Batch,
    /// When the oldest request in `ready` arrived that a client may await.
    ready_since: Option<Instant>,
    /// The puts that are held back so that the worker can commit more of them together.
    held: Batch,
    held_bytes: usize,
    /// When the oldest held put arrived.
    held_since: Option<Instant>,
    /// When the oldest held put arrived that is not deferred, so that somebody awaits its reply.
    wanted_since: Option<Instant>,
    /// The request id of the last put of each of the latest [`ROUNDS_MAX`] releases, until that put or a later one of
    /// these is answered. New puts are held meanwhile.
    unanswered: VecDeque<u64>,
    /// When puts were last released.
    released_at: Option<Instant>,
    /// The read that measures the round trip, and when it was pushed.
    timed: Option<(u64, Instant)>,
    round_trip: RoundTrip,
    bytes: usize,
    /// The maximum size of the requests, in bytes, if there is one. Further requests are refused as busy.
    pub(super) bytes_max: Option<usize>,
    /// The due time that [`Self::next`] last gave to the sending task.
    told: Due,
}

impl SendQueue {
    pub(super) fn push(
        &mut self,
        id: u64,
        request: ReplicaRequest,
        deferred: bool,
        now: Instant,
    ) -> Result<(), Full> {
        let weight = request.weight();
        let is_full = self.bytes_max.is_some_and(|max| self.bytes + weight > max);
        if is_full || self.ready.len() + self.held.len() >= LEN_MAX {
            return Err(Full);
        }
        self.bytes += weight;
        if !matches!(request, ReplicaRequest::Put { .. } | ReplicaRequest::Sync(_)) {
            self.ready_since.get_or_insert(now);
        }
        match request {
            ReplicaRequest::Put { .. } => {
                self.held_since.get_or_insert(now);
                self.wanted_since = self.wanted_since.or((!deferred).then_some(now));
                self.held_bytes += weight;
                self.held.push((id, request));
            }
            ReplicaRequest::Get { .. } | ReplicaRequest::Promises { .. } => {
                self.timed = self.timed.filter(|(_, since)| now < *since + TIMED_MAX).or(Some((id, now)));
                self.ready.push((id, request));
            }
            // If a promise overtook an older put, the worker would refuse that put.
            _ => {
                self.release(now);
                self.ready.push((id, request));
            }
        }
        Ok(())
    }

    fn release(&mut self, now: Instant) {
        let Some((last, _)) = self.held.last() else { return };
        if self.unanswered.len() == ROUNDS_MAX {
            self.unanswered.pop_front();
        }
        self.unanswered.push_back(*last);
        self.released_at = Some(now);
        match self.ready.is_empty() {
            true => self.ready = std::mem::take(&mut self.held),
            false => self.ready.append(&mut self.held),
        }
        self.ready_since = self.ready_since.into_iter().chain(self.wanted_since).min();
        (self.held_bytes, self.held_since, self.wanted_since) = (0, None, None);
    }

    /// Returns how long the oldest awaited request has waited, if there is one. Call it after [`Self::take`].
    pub(super) fn take_wait(&mut self, now: Instant) -> Option<Duration> {
        self.ready_since.take().map(|since| now.saturating_duration_since(since))
    }

    /// Returns when the sending task must check the queue again, and remembers the result for [`Self::is_due_earlier`].
    pub(super) fn next(&mut self, now: Instant) -> Due {
        self.told = self.due(now);
        self.told
    }

    /// Whether a batch is due earlier than [`Self::next`] has told the sending task, so that the task must be
    /// woken.
    pub(super) fn is_due_earlier(&self, now: Instant) -> bool {
        match self.due(now) {
            Due::Now => true,
            Due::At(at) => match self.told {
                Due::At(told) => at < told,
                told => told == Due::Never,
            },
            Due::Never => false,
        }
    }

    fn due(&self, now: Instant) -> Due {
        match self.held_since {
            _ if !self.ready.is_empty() => Due::Now,
            None => Due::Never,
            Some(_) if self.may_go(now) => Due::Now,
            Some(since) => Due::At(self.hold_end(since)),
        }
    }

    /// Returns the time at which the puts that have been held `since` then have waited long enough.
    fn hold_end(&self, since: Instant) -> Instant {
        if self.wanted_since.is_none() {
            return since + DEFERRED_HOLD_MAX;
        }
        let gap = self.round_trip.distance().and_then(|distance| distance.gap_behind(self.unanswered.len()));
        self.released_at.zip(gap).map_or(since + HOLD_MAX, |(at, gap)| (since + HOLD_MAX).min(at + gap))
    }

    /// Whether the held puts may be sent: one is awaited and no earlier put is unanswered, or they fill a batch, or
    /// they have waited long enough.
    fn may_go(&self, now: Instant) -> bool {
        let is_over = self.held_since.is_some_and(|since| now >= self.hold_end(since));
        let (puts, bytes) = match self.wanted_since.is_some() {
            true => (PUTS_ENOUGH, PUT_BYTES_ENOUGH),
            false => (DEFERRED_PUTS_ENOUGH, DEFERRED_BYTES_ENOUGH),
        };
        let is_enough = self.held.len() >= puts || self.held_bytes >= bytes;
        self.wanted_since.is_some() && self.unanswered.is_empty() || is_enough || is_over
    }

    /// Takes all requests that may be sent, up to the limits of one message.
    pub(super) fn take(&mut self, now: Instant) -> Batch {
        if self.may_go(now) {
            self.release(now);
        }
        let (mut len, mut bytes) = (0, 0);
        for (_, request) in self.ready.iter().take(BATCH_LEN_MAX) {
            let weight = request.weight();
            if len > 0 && bytes + weight > BATCH_BYTES_TARGET {
                break;
            }
            (len, bytes) = (len + 1, bytes + weight);
        }
        self.bytes -= bytes;
        match len == self.ready.len() {
            true => std::mem::take(&mut self.ready),
            false => self.ready.drain(..len).collect(),
        }
    }

    /// Records that the requests `ids` have been answered. Returns whether that releases held puts, so that the sending
    /// task must be woken.
    pub(super) fn answered(&mut self, ids: impl Iterator<Item = u64>, now: Instant) -> bool {
        let before = self.unanswered.len();
        for id in ids {
            if let Some((_, since)) = self.timed.take_if(|(timed, _)| *timed == id) {
                self.round_trip.record(now.saturating_duration_since(since));
            }
            if let Some(at) = self.unanswered.iter().position(|last| *last == id) {
                self.unanswered.drain(..=at);
            }
        }
        self.unanswered.len() < before && self.wanted_since.is_some() && self.is_due_earlier(now)
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Content, Database, Epoch, Key, PartitionId, Promise, Row, VectorClock};

    use super::*;

    fn put(len: usize) -> ReplicaRequest {
        let (key, ballot) = (Key::new(Database::ZERO, "k").unwrap(), Promise::ZERO.ballot(1));
        let content = Content::string(vec![0; len], None);
        ReplicaRequest::Put { row: Row { key, ballot, clock: VectorClock::new(), content, checksum: None } }
    }

    fn get() -> ReplicaRequest {
        ReplicaRequest::Get { epoch: Epoch(1), key: Key::new(Database::ZERO, "k").unwrap(), digest: false }
    }

    fn prepare() -> ReplicaRequest {
        let partition = PartitionId::all().next().unwrap();
        ReplicaRequest::Prepare { partition, promise: Promise::ZERO }
    }

    /// Returns a queue whose put 0 is sent and unanswered.
    fn busy(now: Instant) -> SendQueue {
        let mut waiting = SendQueue::default();
        waiting.push(0, put(1), false, now).unwrap();
        assert_eq!(waiting.due(now), Due::Now, "a lone put never waits");
        assert_eq!(taken(&mut waiting, now), [0]);
        waiting
    }

    fn taken(waiting: &mut SendQueue, now: Instant) -> Vec<u64> {
        waiting.take(now).into_iter().map(|(id, _)| id).collect()
    }

    #[test]
    fn a_batch_has_waited_as_long_as_its_oldest_awaited_request() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut waiting = busy(start);
        assert_eq!(waiting.take_wait(start), Some(ms(0)));
        waiting.push(1, put(1), true, start).unwrap();
        waiting.push(2, put(1), false, start + ms(1)).unwrap();
        waiting.push(3, get(), false, start + ms(2)).unwrap();
        for (at, ids, wait) in [(3, &[3][..], Some(1)), (9, &[1, 2], Some(8)), (9, &[], None)] {
            assert_eq!(taken(&mut waiting, start + ms(at)), ids);
            assert_eq!(waiting.take_wait(start + ms(at)), wait.map(ms));
        }
    }

    #[test]
    fn puts_gather_while_those_before_them_are_unanswered() {
        let now = Instant::now();
        let mut waiting = busy(now);
        for id in 1..4 {
            waiting.push(id, put(1), false, now).unwrap();
        }
        assert_eq!(waiting.due(now), Due::At(now + HOLD_MAX));
        assert!(taken(&mut waiting, now).is_empty());
        assert!(!waiting.answered([7].into_iter(), now), "the answer to something else");
        assert!(waiting.answered([7, 0].into_iter(), now));
        assert_eq!(waiting.due(now), Due::Now);
        assert_eq!(taken(&mut waiting, now), [1, 2, 3]);
        assert_eq!(waiting.due(now), Due::Never);
        waiting.push(4, put(1), false, now).unwrap();
        assert!(!waiting.answered([1, 2].into_iter(), now), "the batch is answered with its last");
        assert!(waiting.answered([3].into_iter(), now));
    }

    #[test]
    fn no_put_waits_for_long() {
        let now = Instant::now();
        let mut waiting = busy(now);
        waiting.push(1, put(1), false, now).unwrap();
        waiting.push(2, put(1), false, now + HOLD_MAX / 2).unwrap();
        let late = now + HOLD_MAX;
        assert_eq!(waiting.due(late), Due::Now);
        assert_eq!(taken(&mut waiting, late), [1, 2]);
        waiting.push(3, put(1), false, late).unwrap();
        assert_eq!(waiting.next(late), Due::At(late + HOLD_MAX));
        assert!(!waiting.answered([0].into_iter(), late), "what counts is the latest batch");
        assert_eq!(waiting.due(late), Due::At(late + HOLD_MAX));
    }

    #[test]
    fn a_few_batches_to_a_distant_worker_wait_only_for_its_gap() {
        let (start, mut waiting) = (Instant::now(), SendQueue::default());
        let at = |millis: u64| start + Duration::from_millis(millis);
        waiting.push(8, get(), false, at(0).checked_sub(TIMED_MAX).unwrap()).unwrap();
        for _ in 0..tercet_common::round_trip::SAMPLES_MIN {
            waiting.push(9, get(), false, at(0)).unwrap();
            taken(&mut waiting, at(0));
            waiting.answered([9].into_iter(), at(8));
        }
        for id in 0..ROUNDS_MAX as u64 {
            waiting.push(id, put(1), false, at(8 + id.saturating_sub(1))).unwrap();
            assert!(id == 0 || waiting.due(at(7 + id)) == Due::At(at(8 + id)));
            assert_eq!(taken(&mut waiting, at(8 + id)), [id]);
        }
        waiting.push(10, put(1), false, at(16)).unwrap();
        assert_eq!(waiting.next(at(16)), Due::At(at(16) + HOLD_MAX));
        assert!(waiting.answered([0].into_iter(), at(16)));
        assert_eq!(taken(&mut waiting, at(16)), [10]);
    }

    #[test]
    fn the_sender_is_woken_for_the_first_held_put() {
        let now = Instant::now();
        let mut waiting = busy(now);
        assert_eq!(waiting.next(now), Due::Never);
        waiting.push(1, put(1), false, now).unwrap();
        assert!(waiting.is_due_earlier(now), "or nobody would come when its time is over");
        assert_eq!(waiting.next(now), Due::At(now + HOLD_MAX));
        waiting.push(2, put(1), false, now).unwrap();
        assert!(!waiting.is_due_earlier(now));
        waiting.push(3, get(), false, now).unwrap();
        assert!(waiting.is_due_earlier(now));
    }

    #[test]
    fn a_deferred_put_leaves_with_the_next_that_is_not() {
        let now = Instant::now();
        let mut waiting = SendQueue::default();
        waiting.push(1, put(1), true, now).unwrap();
        assert_eq!(waiting.next(now), Due::At(now + DEFERRED_HOLD_MAX));
        waiting.push(2, get(), false, now).unwrap();
        assert_eq!(taken(&mut waiting, now), [2]);
        waiting.push(3, put(1), false, now).unwrap();
        assert_eq!(taken(&mut waiting, now), [1, 3]);
        waiting.push(4, put(1), true, now).unwrap();
        assert!(!waiting.answered([3].into_iter(), now), "it has time");
        assert_eq!(taken(&mut waiting, now + DEFERRED_HOLD_MAX), [4]);
    }

    #[test]
    fn deferred_puts_make_large_batches() {
        let now = Instant::now();
        let mut waiting = SendQueue::default();
        for id in 1..DEFERRED_PUTS_ENOUGH as u64 {
            waiting.push(id, put(1), true, now).unwrap();
        }
        assert!(taken(&mut waiting, now).is_empty());
        waiting.push(0, put(1), true, now).unwrap();
        assert_eq!(waiting.take(now).len(), DEFERRED_PUTS_ENOUGH);
    }

    #[test]
    fn the_sender_is_woken_for_a_put_that_is_due_sooner() {
        let now = Instant::now();
        let mut waiting = busy(now);
        waiting.push(1, put(1), true, now).unwrap();
        assert_eq!(waiting.next(now), Due::At(now + DEFERRED_HOLD_MAX));
        waiting.push(2, put(1), false, now).unwrap();
        assert!(waiting.is_due_earlier(now));
        assert_eq!(waiting.next(now), Due::At(now + HOLD_MAX));
        assert!(!waiting.is_due_earlier(now));
    }

    #[test]
    fn enough_puts_go_at_once() {
        let now = Instant::now();
        let mut waiting = busy(now);
        for id in 1..PUTS_ENOUGH as u64 {
            waiting.push(id, put(1), false, now).unwrap();
        }
        assert!(taken(&mut waiting, now).is_empty());
        waiting.push(999, put(1), false, now).unwrap();
        assert_eq!(waiting.due(now), Due::Now);
        assert_eq!(waiting.take(now).len(), PUTS_ENOUGH);
        waiting.push(1, put(PUT_BYTES_ENOUGH), false, now).unwrap();
        assert_eq!(taken(&mut waiting, now), [1]);
    }

    #[test]
    fn reads_overtake_puts_and_promises_do_not() {
        let now = Instant::now();
        let mut waiting = busy(now);
        waiting.push(1, put(1), false, now).unwrap();
        waiting.push(2, get(), false, now).unwrap();
        assert_eq!(waiting.due(now), Due::Now);
        assert_eq!(taken(&mut waiting, now), [2]);
        waiting.push(3, prepare(), false, now).unwrap();
        assert_eq!(taken(&mut waiting, now), [1, 3]);
    }

    #[test]
    fn a_batch_has_the_bounds_of_a_message() {
        let now = Instant::now();
        let mut waiting = SendQueue::default();
        for id in 0..BATCH_LEN_MAX as u64 + 3 {
            waiting.push(id, get(), false, now).unwrap();
        }
        assert_eq!(waiting.take(now).len(), BATCH_LEN_MAX);
        assert_eq!(waiting.take(now).len(), 3);
        for id in 0..3 {
            waiting.push(id, put(BATCH_BYTES_TARGET * 2 / 3), false, now).unwrap();
        }
        assert_eq!(taken(&mut waiting, now), [0]);
        assert_eq!(waiting.due(now), Due::Now, "the rest of what was let go");
        assert_eq!(taken(&mut waiting, now), [1]);
        assert_eq!(taken(&mut waiting, now), [2]);
        assert_eq!(waiting.bytes, 0);
    }

    #[test]
    fn a_full_queue_refuses() {
        let now = Instant::now();
        let mut waiting = SendQueue::default();
        for id in 0..LEN_MAX as u64 {
            waiting.push(id, get(), false, now).unwrap();
        }
        assert_eq!(waiting.push(0, get(), false, now), Err(Full));
        let mut waiting = SendQueue { bytes_max: Some(10_000), ..SendQueue::default() };
        waiting.push(0, put(5_000), false, now).unwrap();
        assert_eq!(waiting.push(1, put(5_000), false, now), Err(Full));
    }
}
