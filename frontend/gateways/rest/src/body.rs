//! HTTP bodies. Request bodies are received within limits of size, time and memory. Response bodies keep
//! their memory in the ledger until they are sent.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderValue, header};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tercet_admission::intake::{Intake, PASS_TIMEOUT};
use tercet_admission::{Budget, Reserved};
use tercet_coordinator::OpError;
use tercet_coordinator::ledger::{self, Holding};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use super::App;
use super::problem::{Kind, Problem};

/// The lowest rate at which a request body must arrive, in bytes per second, on top of its fixed time
/// allowance. A slow line still manages it.
const BYTES_PER_SECOND_MIN: u64 = 64 * 1024;

/// The most bytes of a response that the server is given at once. It drops the body when it has the last of them, and
/// the body's memory must count until the client has read most of it.
const FRAME_BYTES_MAX: usize = 256 * 1024;

pub(super) const OCTET_STREAM: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// A request body that was received completely, together with the reservation of its memory.
pub(super) struct Received {
    pub(super) value: Bytes,
    pub(super) reserved: Reserved,
    /// Holds the body's permit, if it needed one, until the body's memory is free again.
    _intake: Intake,
}

impl Received {
    /// Wraps a body whose memory is reserved elsewhere, and fails if it is longer than `max` bytes.
    pub(super) fn lent(value: Bytes, max: usize) -> Result<Self, Problem> {
        match value.len() {
            len if len > max => Err(OpError::ValueTooLarge { len, max }.into()),
            _ => Ok(Self { value, reserved: Reserved::default(), _intake: Intake::default() }),
        }
    }
}

/// Reads a body of at most `bytes_max`. A declared length above that is refused before the first
/// byte is read (and before `100 Continue` is sent); memory is reserved as bytes arrive, not as
/// they are promised.
pub(super) async fn receive(
    mut body: Body,
    bytes_max: usize,
    time: Duration,
    budget: &Budget,
    body_permits: &Arc<Semaphore>,
) -> Result<Received, Problem> {
    let mut started = Instant::now();
    let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let check = |len| match len > bytes_max {
        true => Err(Problem::from(OpError::ValueTooLarge { len, max: bytes_max })),
        false => Ok(()),
    };
    check(declared)?;
    let (mut reserved, mut intake) = (Reserved::default(), Intake::default());
    let mut value = Vec::new();
    loop {
        let earned = Duration::from_secs(value.len() as u64 / BYTES_PER_SECOND_MIN);
        let deadline = started + time + earned;
        let until = intake.check_pass().map_or(deadline, |pass_end| deadline.min(pass_end.into()));
        let frame = match timeout_at(until, body.frame()).await {
            Err(_) if until < deadline => continue,
            Err(_) => return Err(too_slow(value.len())),
            Ok(None) => break,
            Ok(Some(Err(e))) => return Err(Problem::bad_request(format!("the body broke off: {e}"))),
            Ok(Some(Ok(frame))) => frame,
        };
        // Trailers carry nothing that matters here.
        let Ok(data) = frame.into_data() else { continue };
        let len = value.len().saturating_add(data.len());
        check(len)?;
        let asked_at = Instant::now();
        intake.read(data.len());
        // Polls again periodically, because a request that blocks may keep its permit for longer than memory
        // is scarce.
        while timeout(PASS_TIMEOUT, poll_fn(|cx| intake.poll_read(cx, body_permits, budget.is_crowded())))
            .await
            .is_err()
        {}
        reserved.add_leaving_room(budget, data.len())?;
        // The time spent waiting for memory does not count against the client's deadline.
        started += asked_at.elapsed();
        value.extend_from_slice(&data);
    }
    Ok(Received { value: value.into_boxed_slice().into(), reserved, _intake: intake })
}

fn too_slow(received: usize) -> Problem {
    Problem::new(Kind::BodyTimeout, format!("only {received} bytes of the body arrived in time"))
}

impl App {
    /// Returns an empty holding for an answer, which counts until the client has read it.
    pub(super) fn answer_memory(&self) -> Holding {
        self.gateway.hub().ledger().holding(ledger::Kind::Replies)
    }

    /// Returns a holding for an answer of this size. Fails if the frontend cannot spare the memory.
    pub(super) fn hold_answer(&self, bytes: usize) -> Result<Holding, OpError> {
        self.gateway.hub().ledger().open(ledger::Kind::Replies, bytes)
    }
}

/// Builds a response that keeps the memory `held` until its body is sent.
pub(super) fn respond(content_type: HeaderValue, body: Bytes, held: impl Into<Option<Holding>>) -> Response {
    let mut response = Response::new(Body::new(Pieces::new([body], held.into())));
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// A response body that consists of several buffers and has a known total length. It lets a large value be
/// sent between a prefix and a suffix without being copied.
pub(super) struct Pieces {
    pieces: VecDeque<Bytes>,
    left: u64,
    _held: Option<Holding>,
}

impl Pieces {
    pub(super) fn new<const N: usize>(pieces: [Bytes; N], held: Option<Holding>) -> Self {
        let left = pieces.iter().map(|piece| piece.len() as u64).sum();
        Self { pieces: pieces.into_iter().filter(|p| !p.is_empty()).collect(), left, _held: held }
    }
}

impl HttpBody for Pieces {
    type Data = Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let piece = match self.pieces.front_mut() {
            Some(piece) if piece.len() > FRAME_BYTES_MAX => Some(piece.split_to(FRAME_BYTES_MAX)),
            _ => self.pieces.pop_front(),
        };
        self.left -= piece.as_ref().map_or(0, |piece| piece.len() as u64);
        Poll::Ready(piece.map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.pieces.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use tercet_common::memory::MemoryLimits;

    use super::*;

    const KIB: usize = 1024;
    const LONG: Duration = Duration::from_hours(1);

    fn chunked(chunks: &[&'static [u8]]) -> Body {
        let chunks: Vec<_> = chunks.iter().map(|c| Ok::<_, std::io::Error>(Bytes::from_static(c))).collect();
        Body::from_stream(stream::iter(chunks))
    }

    fn body_permits() -> Arc<Semaphore> {
        Arc::new(Semaphore::new(MemoryLimits::default().input_passes))
    }

    async fn kind_of(body: Body, bytes_max: usize, time: Duration, budget: &Budget) -> Option<Kind> {
        receive(body, bytes_max, time, budget, &body_permits()).await.err().map(|problem| problem.kind)
    }

    #[tokio::test]
    async fn body_chunks_are_joined_into_one_value() {
        let budget = Budget::new(1 << 20);
        let received =
            receive(chunked(&[b"ab", b"", b"c"]), 3, LONG, &budget, &body_permits()).await.ok().unwrap();
        assert_eq!(received.value, "abc");
        assert_eq!(received.reserved.amount(), 3);
        drop(received);
        assert!(budget.reserve(1 << 20).is_ok());
    }

    #[tokio::test]
    async fn a_value_over_the_limit_is_refused_declared_or_not() {
        let budget = Budget::new(1 << 20);
        assert_eq!(kind_of(Body::from("abcd"), 3, LONG, &budget).await, Some(Kind::ValueTooLarge));
        assert_eq!(kind_of(chunked(&[b"ab", b"cd"]), 3, LONG, &budget).await, Some(Kind::ValueTooLarge));
        assert_eq!(kind_of(Body::from("abc"), 3, LONG, &budget).await, None);
    }

    #[tokio::test]
    async fn bodies_beyond_the_memory_budget_are_shed() {
        let budget = Budget::new(4 * KIB);
        let held = budget.reserve(3 * KIB).unwrap();
        assert_eq!(kind_of(Body::from(vec![0; 2 * KIB]), 1 << 20, LONG, &budget).await, Some(Kind::Busy));
        drop(held);
        assert_eq!(kind_of(Body::from(vec![0; 2 * KIB]), 1 << 20, LONG, &budget).await, None);
    }

    #[tokio::test]
    async fn bodies_that_stay_leave_room_for_smaller_ones() {
        let (budget, passes, mut kept) = (Budget::new(64 << 20), Arc::new(Semaphore::new(100)), Vec::new());
        while let Ok(received) = receive(Body::from(vec![0; 1 << 20]), 1 << 20, LONG, &budget, &passes).await
        {
            kept.push(received);
        }
        assert_eq!(kind_of(Body::from(vec![0; 16 * KIB]), 1 << 20, LONG, &budget).await, None);
        assert!(budget.reserve(8 << 20).is_ok(), "commands have an eighth");
    }

    #[tokio::test]
    async fn a_burst_of_large_bodies_waits_for_memory() {
        let (budget, body_permits) = (Budget::new(8 << 20), body_permits());
        let burst = (0..50).map(|_| async {
            let received = receive(Body::from(vec![0; 1 << 20]), 1 << 20, LONG, &budget, &body_permits).await;
            tokio::task::yield_now().await;
            received.is_ok()
        });
        assert_eq!(futures_util::future::join_all(burst).await, [true; 50]);
    }

    #[tokio::test]
    async fn a_slow_upload_loses_its_permit() {
        let (budget, pass) = (Budget::new(8 << 20), Arc::new(Semaphore::new(1)));
        let _crowd = budget.reserve(4 << 20).unwrap();
        let start = stream::iter([Ok::<_, std::io::Error>(Bytes::from(vec![0; 100 * KIB]))]);
        let slow = Body::from_stream(futures_util::StreamExt::chain(start, stream::pending()));
        tokio::select! {
            biased;
            _ = receive(slow, 1 << 20, LONG, &budget, &pass) => panic!("the slow body has no end"),
            fast = receive(Body::from(vec![0; 1 << 20]), 1 << 20, LONG, &budget, &pass) => assert!(fast.is_ok()),
        }
    }

    #[tokio::test]
    async fn a_body_that_never_comes_ends_in_a_timeout() {
        let budget = Budget::new(1 << 20);
        let silent = Body::from_stream(stream::pending::<Result<Bytes, std::io::Error>>());
        assert_eq!(kind_of(silent, 3, Duration::ZERO, &budget).await, Some(Kind::BodyTimeout));
    }
}
