//! The asynchronous shell around a [lane](super::lane)'s send queue.
//!
//! Any task may push requests into an [`Outbox`]. The task that writes the gRPC stream takes them out through
//! [`Batches`], and is woken when a batch becomes due.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream};
use metrics::Histogram;
use parking_lot::{Mutex, MutexGuard};
use tercet_common::ReplicaRequest;
use tercet_monitoring::metrics as m;
use tokio::time::Sleep;

use super::lane::{Batch, Due, Full, SendQueue};

/// A hint whether other tasks are about to add requests to the batch that is being sent to a worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MoreRequests {
    /// More requests are likely, so the batch waits until the other ready tasks have run.
    Likely,
    /// No more requests are expected, so the batch is sent at once. Waiting would only cost a system call.
    Unlikely,
}

/// The send queue of one lane to a worker, shared between the tasks that push requests and the one that sends them.
#[derive(Default)]
pub(super) struct Outbox(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: SendQueue,
    /// The number of the current stream. Only the [`Batches`] with this number may take requests, and older ones end.
    stream: u64,
    sender: Option<Waker>,
    /// Whether the next batch should wait for other tasks to add requests: see [`MoreRequests`].
    expects_more_requests: bool,
}

impl Outbox {
    /// Drops all requests, and ends the stream.
    pub(super) fn close(&self) {
        let mut state = self.0.lock();
        state.waiting.bytes_max = std::mem::take(&mut state.waiting).bytes_max;
        state.stream += 1;
        wake(state, MoreRequests::Unlikely);
    }

    pub(super) fn limit(&self, bytes_max: usize) {
        self.0.lock().waiting.bytes_max = Some(bytes_max);
    }

    /// Begins a stream of the requests that are pushed from here on.
    pub(super) fn open(self: &Arc<Self>) -> Batches {
        self.close();
        let timer = Box::pin(tokio::time::sleep_until(Instant::now().into()));
        let wait_seconds = m::WAIT_SECONDS.histogram(&["send_queue"]);
        Batches { outbox: self.clone(), number: self.0.lock().stream, timer, idle_wait: None, wait_seconds }
    }

    pub(super) fn push(
        &self,
        id: u64,
        request: ReplicaRequest,
        deferred: bool,
        now: Instant,
    ) -> Result<(), Full> {
        self.0.lock().waiting.push(id, request, deferred, now)
    }

    /// Wakes the sender if a push has made something due earlier.
    pub(super) fn flush(&self, more_requests: MoreRequests, now: Instant) {
        let state = self.0.lock();
        if state.waiting.is_due_earlier(now) {
            wake(state, more_requests);
        }
    }

    pub(super) fn answered(&self, ids: impl Iterator<Item = u64>) {
        let mut state = self.0.lock();
        if state.waiting.answered(ids, Instant::now()) {
            wake(state, MoreRequests::Likely);
        }
    }
}

fn wake(mut state: MutexGuard<'_, State>, more_requests: MoreRequests) {
    state.expects_more_requests |= more_requests == MoreRequests::Likely;
    let sender = state.sender.take();
    drop(state);
    if let Some(sender) = sender {
        sender.wake();
    }
}

/// The stream of request batches of one connection. It yields each batch once that is due. While the transport does not
/// poll it, requests gather into a larger batch.
pub(super) struct Batches {
    outbox: Arc<Outbox>,
    number: u64,
    timer: Pin<Box<Sleep>>,
    /// The wait for other tasks to add their requests, while a batch that is due is delayed for that.
    idle_wait: Option<BoxFuture<'static, ()>>,
    wait_seconds: Histogram,
}

impl Stream for Batches {
    type Item = Batch;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Batch>> {
        let Self { outbox, number, timer, idle_wait, wait_seconds } = self.get_mut();
        loop {
            if let Some(idle_wait) = idle_wait {
                ready!(idle_wait.poll_unpin(cx));
            }
            let has_waited = idle_wait.take().is_some();
            let (mut state, now) = (outbox.0.lock(), Instant::now());
            if state.stream != *number {
                return Poll::Ready(None);
            }
            let due = state.waiting.next(now);
            if due != Due::Now {
                state.sender = Some(cx.waker().clone());
            }
            let waits = std::mem::take(&mut state.expects_more_requests) && !has_waited;
            match due {
                Due::Now if waits => *idle_wait = Some(Box::pin(tercet_os::idle::wait_for_idle_threads())),
                Due::Now => {
                    let batch = state.waiting.take(now);
                    if let Some(wait) = state.waiting.take_wait(now) {
                        wait_seconds.record(wait);
                    }
                    return Poll::Ready(Some(batch));
                }
                Due::Never => return Poll::Pending,
                Due::At(at) => {
                    drop(state);
                    if timer.deadline() != at.into() {
                        timer.as_mut().reset(at.into());
                    }
                    ready!(timer.poll_unpin(cx));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt;
    use tercet_common::{Content, Database, Key, Promise, Row, VectorClock};

    use super::*;

    fn put(outbox: &Outbox, id: u64, deferred: bool, more_requests: MoreRequests) {
        let (key, ballot) = (Key::new(Database::ZERO, "k").unwrap(), Promise::ZERO.ballot(1));
        let row = Row { key, ballot, clock: VectorClock::new(), content: Content::Tombstone, checksum: None };
        outbox.push(id, ReplicaRequest::Put { row }, deferred, Instant::now()).unwrap();
        outbox.flush(more_requests, Instant::now());
    }

    async fn next(batches: &mut Batches) -> Option<Vec<u64>> {
        Some(batches.next().await?.into_iter().map(|(id, _)| id).collect())
    }

    #[tokio::test]
    async fn a_batch_waits_for_other_tasks_only_if_company_is_likely() {
        let outbox = Arc::<Outbox>::default();
        let mut batches = outbox.open();
        put(&outbox, 1, false, MoreRequests::Unlikely);
        assert_eq!(next(&mut batches).now_or_never(), Some(Some(vec![1])));
        outbox.answered([1].into_iter());
        put(&outbox, 2, false, MoreRequests::Likely);
        assert_eq!(next(&mut batches).now_or_never(), None);
        put(&outbox, 3, false, MoreRequests::Likely);
        assert_eq!(next(&mut batches).await, Some(vec![2, 3]));
    }

    #[tokio::test]
    async fn a_deferred_put_is_sent_when_its_time_is_over() {
        let outbox = Arc::<Outbox>::default();
        let mut batches = outbox.open();
        for id in 1..3 {
            put(&outbox, id, true, MoreRequests::Unlikely);
            assert_eq!(next(&mut batches).await, Some(vec![id]));
        }
    }

    #[tokio::test]
    async fn an_earlier_stream_ends_and_takes_no_request_of_the_next() {
        let outbox = Arc::<Outbox>::default();
        let mut earlier = outbox.open();
        let earlier = tokio::spawn(async move { next(&mut earlier).await });
        tokio::task::yield_now().await;
        let mut later = outbox.open();
        put(&outbox, 1, false, MoreRequests::Unlikely);
        assert_eq!(earlier.await.unwrap(), None);
        assert_eq!(next(&mut later).await, Some(vec![1]));
    }
}
