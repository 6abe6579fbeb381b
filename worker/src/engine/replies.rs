//! Answers on their way to one stream.
//!
//! The engine pushes whatever became ready; the stream's sender takes all that is there as one
//! batch. While the transport is busy, answers gather, so batches grow with the load. An empty
//! batch is a *keepalive*: it tells the frontend that its requests are slow, and not lost.

use std::collections::VecDeque;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tercet_common::{ReplicaReply, Row, SyncReply};
use tercet_proto::convert::reply_to_wire;
use tercet_proto::{BATCH_BYTES_TARGET, BATCH_LEN_MAX, v1};
use tokio::sync::Notify;

/// The most requests of one stream that may be unanswered. Further ones are answered BUSY.
pub(crate) const UNANSWERED_MAX: usize = 32_768;
/// The most answers that are queued for a slow stream. Above that its requests are not read.
const BACKLOG_LEN_MAX: usize = UNANSWERED_MAX;
/// The assumed size, in bytes, of a reply without a row.
const REPLY_WEIGHT: usize = 64;
/// The assumed size of an entry in a digest, a journal or peer progress.
const ENTRY_WEIGHT: usize = 64;

/// The interval between keepalives on a stream with unanswered requests. It is well below the frontend's
/// `replica-timeout`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
struct State {
    ready: VecDeque<(u64, ReplicaReply)>,
    bytes: usize,
    /// The value of `bytes` above which the stream's requests are not read.
    bytes_max: usize,
    /// The number of received requests whose answers have not been sent.
    unanswered: usize,
    /// Whether the stream has stopped receiving requests.
    finished: bool,
    is_sign_due: bool,
}

impl State {
    fn is_full(&self) -> bool {
        self.bytes > self.bytes_max || self.ready.len() > BACKLOG_LEN_MAX
    }
}

pub(crate) struct ReplyQueue {
    state: Mutex<State>,
    /// Wakes the task that sends the stream's answers, when there is something to send.
    ready: AtomicWaker,
    /// Wakes the task that receives the stream's requests, when a full queue has handed out answers.
    capacity: Notify,
    /// Wakes [`Self::send_keepalives`].
    asked: Notify,
}

impl ReplyQueue {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let (ready, capacity, asked) = Default::default();
        Self { state: Mutex::new(State { bytes_max, ..State::default() }), ready, capacity, asked }
    }

    /// Counts newly received requests as unanswered, and returns how many of them fit within [`UNANSWERED_MAX`]. The
    /// caller must answer the others too, as busy.
    pub(crate) fn expect(&self, requests: usize) -> usize {
        let mut state = self.state.lock();
        let capacity = UNANSWERED_MAX.saturating_sub(state.unanswered);
        state.unanswered += requests;
        self.asked.notify_one();
        capacity.min(requests)
    }

    /// Schedules keepalives while the stream has unanswered requests. The future never completes, and runs no timer
    /// while the stream is idle.
    pub(crate) async fn send_keepalives(&self) {
        loop {
            self.asked.notified().await;
            loop {
                tokio::time::sleep(KEEPALIVE_INTERVAL).await;
                let mut state = self.state.lock();
                if state.unanswered == 0 {
                    break;
                }
                state.is_sign_due = true;
                self.ready.wake();
            }
        }
    }

    pub(crate) fn push(&self, replies: impl Iterator<Item = (u64, ReplicaReply)>) {
        {
            let mut state = self.state.lock();
            for (id, reply) in replies {
                state.bytes += weight(&reply);
                state.ready.push_back((id, reply));
            }
        }
        self.ready.wake();
    }

    /// Records that no more requests will come. [`Self::poll_batch`] ends the stream once all requests are answered.
    pub(crate) fn finish(&self) {
        self.state.lock().finished = true;
        self.ready.wake();
    }

    /// Takes the ready replies, up to the limits of one batch. An empty batch is a keepalive, and `None` means that the
    /// stream is finished. Only one task may poll at a time.
    pub(crate) fn poll_batch(&self, cx: &mut Context<'_>) -> Poll<Option<Vec<v1::Reply>>> {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.is_sign_due) {
            return Poll::Ready(Some(Vec::new()));
        }
        let (mut n, mut bytes) = (0, 0);
        for (_, reply) in state.ready.iter().take(BATCH_LEN_MAX) {
            let weight = weight(reply);
            if n > 0 && bytes + weight > BATCH_BYTES_TARGET {
                break;
            }
            n += 1;
            bytes += weight;
        }
        if n == 0 {
            // Every change takes the lock before it wakes, so none is missed.
            self.ready.register(cx.waker());
            return if state.finished && state.unanswered == 0 { Poll::Ready(None) } else { Poll::Pending };
        }
        if state.is_full() {
            self.capacity.notify_one();
        }
        state.bytes -= bytes;
        state.unanswered -= n;
        Poll::Ready(Some(state.ready.drain(..n).map(|(id, reply)| reply_to_wire(id, reply)).collect()))
    }

    /// Waits until the backlog of unsent answers is within its limits, so that more requests may be read. Cancel-safe.
    /// Only one task may wait at a time.
    pub(crate) async fn wait_for_capacity(&self) {
        while self.state.lock().is_full() {
            self.capacity.notified().await;
        }
    }
}

fn weight(reply: &ReplicaReply) -> usize {
    match reply {
        ReplicaReply::Version(held) => REPLY_WEIGHT + held.row.as_ref().map_or(0, Row::weight),
        ReplicaReply::Promises(told) => REPLY_WEIGHT + told.raised.len() * ENTRY_WEIGHT,
        ReplicaReply::Synced(reply) => REPLY_WEIGHT + sync_weight(reply),
        _ => REPLY_WEIGHT,
    }
}

fn sync_weight(reply: &SyncReply) -> usize {
    match reply {
        SyncReply::Digested(digest) => digest.entries.len() * ENTRY_WEIGHT,
        SyncReply::Rows(rows) => rows.iter().map(|row| row.as_ref().map_or(1, Row::weight)).sum(),
        SyncReply::Changed(changes) => (changes.entries.len() + changes.flushed.len()) * ENTRY_WEIGHT,
        SyncReply::Remembered(memory) => (memory.positions.len() + memory.witnesses.len()) * 2 * ENTRY_WEIGHT,
        SyncReply::Summed(_) | SyncReply::Done | SyncReply::Whole => 0,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tercet_common::message::ReplicaVersion;
    use tercet_common::{Content, Database, Key, Promise, VectorClock};

    use super::*;

    const BACKLOG_BYTES_MAX: usize = 64 * 1024 * 1024;

    fn large(bytes: usize) -> ReplicaReply {
        let row = Row {
            key: Key::new(Database::ZERO, "k").unwrap(),
            ballot: Promise::ZERO.ballot(1),
            clock: VectorClock::new(),
            content: Content::string(vec![0; bytes], None),
            checksum: None,
        };
        ReplicaReply::Version(Box::new(ReplicaVersion {
            ballot: row.ballot,
            row: Some(row),
            gc_threshold: tercet_common::Ballot::ZERO,
        }))
    }

    fn next(queue: &ReplyQueue) -> Option<Option<usize>> {
        std::future::poll_fn(|cx| queue.poll_batch(cx))
            .now_or_never()
            .map(|batch| batch.map(|batch| batch.len()))
    }

    #[test]
    fn a_batch_takes_all_ready_replies_within_its_limits() {
        let queue = ReplyQueue::new(BACKLOG_BYTES_MAX);
        let n = BATCH_LEN_MAX + 3;
        assert_eq!(queue.expect(n + 3), n + 3);
        assert_eq!(next(&queue), None);
        queue.push((0..n as u64).map(|id| (id, ReplicaReply::Stored)));
        assert_eq!(next(&queue), Some(Some(BATCH_LEN_MAX)));
        assert_eq!(next(&queue), Some(Some(3)));
        queue.push([BATCH_BYTES_TARGET * 2, BATCH_BYTES_TARGET / 2, 100].into_iter().map(|b| (1, large(b))));
        assert_eq!(next(&queue), Some(Some(1)), "one alone may be larger");
        assert_eq!(next(&queue), Some(Some(2)));
    }

    #[test]
    fn a_finished_stream_ends_only_when_all_is_answered() {
        let queue = ReplyQueue::new(BACKLOG_BYTES_MAX);
        queue.expect(1);
        queue.finish();
        assert_eq!(next(&queue), None);
        queue.push([(1, ReplicaReply::Stored)].into_iter());
        assert_eq!(next(&queue), Some(Some(1)));
        assert_eq!(next(&queue), Some(None));
    }

    #[test]
    fn unanswered_requests_of_a_stream_are_limited() {
        let queue = ReplyQueue::new(BACKLOG_BYTES_MAX);
        assert_eq!(queue.expect(UNANSWERED_MAX - 1), UNANSWERED_MAX - 1);
        assert_eq!(queue.expect(3), 1);
        assert_eq!(queue.expect(1), 0);
    }

    /// A refusal costs the caller nothing, so a caller that takes no answers could pile them up
    /// without end.
    #[test]
    fn refusals_that_nobody_takes_fill_the_queue_too() {
        let queue = ReplyQueue::new(BACKLOG_BYTES_MAX);
        let n = BACKLOG_LEN_MAX + 1;
        queue.expect(n);
        queue.push((0..n as u64).map(|id| (id, ReplicaReply::Unknown)));
        assert_eq!(queue.wait_for_capacity().now_or_never(), None);
        assert!(next(&queue).is_some());
        assert_eq!(queue.wait_for_capacity().now_or_never(), Some(()));
    }

    #[test]
    fn a_slow_stream_is_not_read_from_until_its_answers_have_left() {
        let queue = ReplyQueue::new(BACKLOG_BYTES_MAX);
        queue.expect(2);
        queue.push([(1, large(BACKLOG_BYTES_MAX)), (2, large(10))].into_iter());
        assert_eq!(queue.wait_for_capacity().now_or_never(), None);
        assert_eq!(next(&queue), Some(Some(1)));
        assert_eq!(queue.wait_for_capacity().now_or_never(), Some(()));
    }
}
