//! A client's socket, and the handling of clients that do not read their replies.
//!
//! | The client | Its [`Socket`] |
//! |---|---|
//! | sends a whole pipeline before it reads | reads ahead while the output is stalled, so that the client can finish |
//! | sends more than the budget for that allows | discards the input, and fails the next read |
//! | neither reads nor sends enough | fails the next write |
//! | has closed or reset the connection | discards the output, and still delivers the input that has arrived |
//! | has sent [stale](tercet_session::abandonment) input | reads ahead, to learn whether the client has closed |
//!
//! The socket belongs to the frontend that has accepted the client, and stays while the connection moves between
//! gateways. So input that was read ahead is unknown to all gateways, and a failover leaves no doubt about it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tercet_admission::PARTIAL_BYTES_FREE;
use tercet_admission::intake::FREE_BYTES;
use tercet_admission::{Budget, Reserved};
use tercet_common::memory::MemoryLimits;
use tercet_session::abandonment::{Ahead, GivenUp, StaleInput};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// The number of bytes that one read usually takes from a stream at most.
pub(crate) const READ_BYTES: usize = 32 * 1024;
/// That number for a client whose commands will not have to wait. One read then has room for a cached page.
pub(crate) const LONG_READ_BYTES: usize = 128 * 1024;
/// The last reply of a client that has exceeded the [`read_ahead_budget`].
pub const PIPELINE_TOO_LONG: &str = "BUSY too many commands were sent without reading their replies; \
     this command and all later ones were not run";

/// The time within which a client whose output is stalled must read or send [`PROGRESS_BYTES`], or be
/// disconnected. So a slow line may carry large values, but a client that takes a byte now and then may not
/// stay.
const SLOW_READER_TIMEOUT: Duration = Duration::from_mins(1);
const PROGRESS_BYTES: usize = 1024 * 1024;
/// The limit on the input that a socket reads ahead, in bytes for each second in which its client has read
/// nothing. So a client that does read, but more slowly than it sends, is slowed down by TCP and does not use
/// up the budget.
const READ_AHEAD_BYTES_PER_SECOND: f64 = 256.0 * 1024.0 * 1024.0;
/// How long a client must have read nothing before it is refused because the read-ahead budget is full. Until
/// then its socket waits for room in the budget.
const REFUSAL_DELAY: Duration = Duration::from_secs(2);
/// How often a socket that waits for room in the budget tries again.
const BUDGET_RETRY: Duration = Duration::from_millis(20);
/// The number of reads that a socket does in a row while it reads ahead, before it yields to other tasks.
const READS_PER_TURN: usize = 8;
/// The most input that is read ahead in search of its end, in bytes. A client that has closed can have left only as
/// much as the two machines' socket buffers hold.
const LOOK_AHEAD_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memory that a chunk of input takes beside its bytes.
const CHUNK_OVERHEAD_BYTES: usize = 2 * size_of::<BytesMut>();

thread_local! {
    static READ_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; LONG_READ_BYTES].into());
}

/// Creates the budget for the input that the sockets of one frontend have read ahead. The first
/// [`PARTIAL_BYTES_FREE`] of each socket do not count.
pub fn read_ahead_budget(limits: &MemoryLimits) -> Budget {
    Budget::within(limits.read_ahead_bytes, &limits.headroom)
}

/// The byte stream of one client, on which a connection runs: the client's [`Socket`], or its share of a
/// standby's relay stream.
///
/// A read fails only if the client has to be told [`PIPELINE_TOO_LONG`]. A write fails only if the client is
/// too slow, and has to be disconnected.
pub trait Transport: AsyncRead + AsyncWrite + Unpin {
    /// Whether the client is known to be gone, so that all output is discarded.
    fn is_abandoned(&self) -> bool;

    /// Is ready when commands may start, or when the client has closed and its [stale](StaleInput) input must be
    /// dropped. `unstarted` is the number of bytes that have been read, and whose commands still wait.
    fn poll_may_start(&mut self, cx: &mut Context<'_>, unstarted: usize) -> Poll<Result<(), GivenUp>>;

    /// Records that the input which has arrived so far waits through a failover.
    fn note_failover(&mut self);

    /// Tells the transport whether the client has logged in. Input is read ahead only for clients that have,
    /// so that others cannot take memory.
    fn set_logged_in(&mut self, _is_logged_in: bool) {}

    /// The memory that is taken by input which was read ahead, in bytes.
    fn read_ahead_bytes(&self) -> usize {
        0
    }
}

impl<T: Transport> Transport for &mut T {
    fn is_abandoned(&self) -> bool {
        T::is_abandoned(self)
    }

    fn poll_may_start(&mut self, cx: &mut Context<'_>, unstarted: usize) -> Poll<Result<(), GivenUp>> {
        T::poll_may_start(self, cx, unstarted)
    }

    fn note_failover(&mut self) {
        T::note_failover(self);
    }

    fn set_logged_in(&mut self, is_logged_in: bool) {
        T::set_logged_in(self, is_logged_in);
    }

    fn read_ahead_bytes(&self) -> usize {
        T::read_ahead_bytes(self)
    }
}

/// The [`Transport`] of a client that is connected to this frontend.
pub struct Socket<S> {
    stream: S,
    backlog: Backlog,
    stale: StaleInput,
    /// The number of bytes that have been read from this socket, without those in the backlog.
    delivered: u64,
    /// The deadline and progress of a client that is not reading its output. It is set from a write
    /// that has to wait until the next complete flush.
    stall: Option<Box<Stall>>,
    is_logged_in: bool,
    /// Whether the client has been refused for exceeding the read-ahead budget. If so, the backlog is empty,
    /// and further input is discarded.
    is_refused: bool,
    is_abandoned: bool,
}

/// The input that was read ahead, in the chunks in which it was read.
struct Backlog {
    /// The input that was read ahead, oldest first. No chunk is empty.
    chunks: VecDeque<BytesMut>,
    /// The memory that the chunks of input take, in bytes, including the overhead of each.
    bytes: usize,
    budget: Budget,
    /// This socket's share of the budget for reading ahead. It covers `bytes` beyond
    /// [`PARTIAL_BYTES_FREE`], except perhaps for the last chunk.
    reserved: Reserved,
}

/// The state of a period in which a socket's output waits for the client to read. It decides when a client
/// that is too slow is disconnected.
struct Stall {
    /// When the stream last accepted output.
    written_at: Instant,
    /// When the client is disconnected, unless it reads or sends `missing_bytes` first.
    deadline: Instant,
    missing_bytes: usize,
    timer: Pin<Box<Sleep>>,
}

impl Backlog {
    fn push(&mut self, chunk: BytesMut) {
        self.bytes += chunk.len() + CHUNK_OVERHEAD_BYTES;
        self.chunks.push_back(chunk);
    }

    /// Moves the oldest input into `buf`. Returns whether there was any.
    fn pop_into(&mut self, buf: &mut ReadBuf<'_>) -> bool {
        let Some(chunk) = self.chunks.front_mut() else { return false };
        let len = chunk.len().min(buf.remaining());
        buf.put_slice(&chunk[..len]);
        chunk.advance(len);
        self.bytes -= len;
        if self.chunks.pop_front_if(|chunk| chunk.is_empty()).is_some() {
            self.bytes -= CHUNK_OVERHEAD_BYTES;
        }
        match self.chunks.is_empty() {
            true => self.clear(),
            false => self.reserved.shrink_to(self.counted_bytes()),
        }
        true
    }

    fn clear(&mut self) {
        (self.chunks, self.bytes, self.reserved) = Default::default();
    }

    fn counted_bytes(&self) -> usize {
        self.bytes.saturating_sub(PARTIAL_BYTES_FREE)
    }

    /// Extends the backlog's reservation in the read-ahead budget to cover its chunks. Returns whether the
    /// budget had room.
    fn reserve(&mut self) -> bool {
        let missing = self.counted_bytes().saturating_sub(self.reserved.amount());
        self.reserved.add(&self.budget, missing).is_ok()
    }

    /// Reads all input that has arrived, as far as the budget allows. A client that has not logged in gets hardly any
    /// memory for free.
    fn look_ahead<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        is_logged_in: bool,
        cx: &mut Context<'_>,
    ) -> Ahead {
        let free_bytes = if is_logged_in { PARTIAL_BYTES_FREE } else { FREE_BYTES };
        let mut has_ended = false;
        while !has_ended && self.bytes < LOOK_AHEAD_BYTES_MAX {
            let missing = self.bytes.saturating_sub(free_bytes + self.reserved.amount());
            if self.reserved.add(&self.budget, missing).is_err() {
                break;
            }
            let mut chunk = BytesMut::new();
            match read_into(stream, &mut chunk, cx) {
                Poll::Pending => break,
                Poll::Ready(Ok(1..)) => self.push(chunk),
                Poll::Ready(_) => has_ended = true,
            }
        }
        Ahead { bytes: self.bytes - self.chunks.len() * CHUNK_OVERHEAD_BYTES, has_ended }
    }
}

impl Stall {
    fn new(now: Instant) -> Box<Self> {
        let deadline = now + SLOW_READER_TIMEOUT;
        let timer = Box::pin(tokio::time::sleep_until(deadline));
        Box::new(Self { written_at: now, deadline, missing_bytes: PROGRESS_BYTES, timer })
    }

    /// Counts bytes that the stalled client has read or sent, and renews its deadline once they add up to
    /// [`PROGRESS_BYTES`].
    fn count_progress(&mut self, bytes: usize, now: Instant) {
        self.missing_bytes = self.missing_bytes.saturating_sub(bytes);
        if self.missing_bytes == 0 {
            (self.deadline, self.missing_bytes) = (now + SLOW_READER_TIMEOUT, PROGRESS_BYTES);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Socket<S> {
    /// Wraps a client's stream. All sockets of a frontend must share one [`read_ahead_budget`].
    pub fn new(stream: S, budget: Budget) -> Self {
        let backlog = Backlog { chunks: VecDeque::new(), bytes: 0, budget, reserved: Reserved::default() };
        let stale = StaleInput::default();
        Self {
            stream,
            backlog,
            stale,
            delivered: 0,
            stall: None,
            is_logged_in: false,
            is_refused: false,
            is_abandoned: false,
        }
    }

    /// Makes the socket notice the pauses of its frontend.
    pub fn with_stale_input(self, stale: StaleInput) -> Self {
        Self { stale, ..self }
    }

    fn abandon(&mut self) {
        (self.is_abandoned, self.stall) = (true, None);
    }

    /// Waits while the output is stalled, and reads the client's input ahead meanwhile. It is ready, with a
    /// timeout error, only once the client has missed its deadline.
    fn poll_stalled<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        let now = Instant::now();
        let mut stall = self.stall.take().unwrap_or_else(|| Stall::new(now));
        let retry_at = if self.is_logged_in { self.read_ahead(&mut stall, now, cx) } else { None };
        if stall.deadline <= now {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let wake_at = retry_at.map_or(stall.deadline, |at| at.min(stall.deadline));
        if stall.timer.deadline() != wake_at {
            stall.timer.as_mut().reset(wake_at);
        }
        if stall.timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        self.stall = Some(stall);
        Poll::Pending
    }

    /// Reads input from the stream into the backlog while the output is stalled. If the rate limit or a full
    /// budget stops it, it returns the time at which to call it again.
    fn read_ahead(&mut self, stall: &mut Stall, now: Instant, cx: &mut Context<'_>) -> Option<Instant> {
        for _ in 0..READS_PER_TURN {
            let seconds = self.backlog.counted_bytes() as f64 / READ_AHEAD_BYTES_PER_SECOND;
            let allowed_at = stall.written_at + Duration::from_secs_f64(seconds);
            if now < allowed_at {
                return Some(allowed_at);
            }
            if !self.backlog.reserve() {
                if now < stall.written_at + REFUSAL_DELAY {
                    return Some(now + BUDGET_RETRY);
                }
                self.is_refused = true;
                self.backlog.clear();
            }
            let mut chunk = BytesMut::new();
            // The end of the input is found again by the read that follows the backlog.
            let Poll::Ready(Ok(bytes @ 1..)) = read_into(&mut self.stream, &mut chunk, cx) else { break };
            // A refused client has to finish sending too, or it would never read the reason.
            if !self.is_refused {
                stall.count_progress(bytes, now);
                self.backlog.push(chunk);
            }
            // The stream will not announce this input again, and may have more.
            cx.waker().wake_by_ref();
        }
        None
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Transport for Socket<S> {
    fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    fn poll_may_start(&mut self, cx: &mut Context<'_>, unstarted: usize) -> Poll<Result<(), GivenUp>> {
        let unstarted = self.delivered.saturating_sub(unstarted as u64)..self.delivered;
        self.stale.poll(cx, unstarted, |cx| {
            let ahead = match self.is_refused {
                true => Ahead::default(),
                false => self.backlog.look_ahead(&mut self.stream, self.is_logged_in, cx),
            };
            Ahead { has_ended: ahead.has_ended || self.is_abandoned, ..ahead }
        })
    }

    fn note_failover(&mut self) {
        self.stale.note_failover();
    }

    fn set_logged_in(&mut self, is_logged_in: bool) {
        self.is_logged_in = is_logged_in;
    }

    fn read_ahead_bytes(&self) -> usize {
        self.backlog.bytes
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Socket<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.is_refused {
            return Poll::Ready(Err(io::ErrorKind::QuotaExceeded.into()));
        }
        let before = buf.filled().len();
        if !this.backlog.pop_into(buf) {
            if ready!(Pin::new(&mut this.stream).poll_read(cx, buf)).is_err() {
                this.abandon();
            } else if let Some(stall) = &mut this.stall {
                stall.count_progress(buf.filled().len() - before, Instant::now());
            }
        }
        this.delivered += (buf.filled().len() - before) as u64;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if !this.is_abandoned && !buf.is_empty() {
            match Pin::new(&mut this.stream).poll_write(cx, buf) {
                Poll::Pending => return this.poll_stalled(cx),
                Poll::Ready(Ok(0) | Err(_)) => this.abandon(),
                Poll::Ready(Ok(bytes)) => {
                    if let Some(stall) = &mut this.stall {
                        stall.written_at = Instant::now();
                        stall.count_progress(bytes, stall.written_at);
                    }
                    return Poll::Ready(Ok(bytes));
                }
            }
        }
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if !this.is_abandoned {
            match Pin::new(&mut this.stream).poll_flush(cx) {
                Poll::Pending => return this.poll_stalled(cx),
                Poll::Ready(Err(_)) => this.abandon(),
                Poll::Ready(Ok(())) => this.stall = None,
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Flushes the output and closes the writing side. Also drops the backlog and the refusal, so
    /// that a caller that lingers reads from the stream itself.
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        let this = self.get_mut();
        this.backlog.clear();
        this.is_refused = false;
        if !this.is_abandoned && ready!(Pin::new(&mut this.stream).poll_shutdown(cx)).is_err() {
            this.abandon();
        }
        Poll::Ready(Ok(()))
    }
}

/// Reads once from `stream`, and appends the bytes to `input` without leaving spare capacity there. Returns
/// the number of bytes read.
pub fn read_into<S: AsyncRead + Unpin>(
    stream: &mut S,
    input: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    read_up_to(READ_BYTES, stream, input, cx)
}

/// Reads like [`read_into`], but up to `bytes_max`, which must not exceed [`LONG_READ_BYTES`].
pub(crate) fn read_up_to<S: AsyncRead + Unpin>(
    bytes_max: usize,
    stream: &mut S,
    input: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    READ_BUFFER.with_borrow_mut(|scratch| {
        let mut buf = ReadBuf::new(&mut scratch[..bytes_max]);
        let polled = Pin::new(stream).poll_read(cx, &mut buf);
        input.extend_from_slice(buf.filled());
        polled.map_ok(|()| buf.filled().len())
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream, duplex};
    use tokio::time::{sleep, timeout};

    use super::*;

    const PIPE_BYTES: usize = 64 * 1024;
    const MIB: usize = 1024 * 1024;

    /// Creates a socket over an in-memory pipe, marked as logged in, and returns it with the client's end of
    /// the pipe.
    fn connect(budget: &Budget) -> (Socket<DuplexStream>, DuplexStream) {
        let (server, client) = duplex(PIPE_BYTES);
        let mut socket = Socket::new(server, budget.clone());
        socket.set_logged_in(true);
        (socket, client)
    }

    /// Writes until that fails, and returns how many whole seconds it took.
    async fn write_until_cut_off(socket: &mut (impl AsyncWrite + Unpin)) -> u64 {
        let began = Instant::now();
        while socket.write_all(&[0; PIPE_BYTES]).await.is_ok() {}
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_client_stays_while_it_reads_or_sends_a_mebibyte_each_minute() {
        for (reads, bytes, seconds) in [(true, MIB, 210), (false, MIB, 210), (true, 9, 60), (false, 9, 60)] {
            let (mut socket, mut client) = connect(&read_ahead_budget(&MemoryLimits::default()));
            let _client = tokio::spawn(async move {
                let mut buffer = vec![0; bytes];
                for _ in 0..3 {
                    sleep(Duration::from_secs(50)).await;
                    match reads {
                        true => client.read_exact(&mut buffer).await.map(drop)?,
                        false => client.write_all(&buffer).await?,
                    }
                }
                io::Result::Ok(client)
            });
            assert_eq!(write_until_cut_off(&mut socket).await, seconds, "{reads}, {bytes}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn input_counts_as_progress_also_if_the_connection_reads_it_at_once() {
        let (mut socket, mut client) = connect(&read_ahead_budget(&MemoryLimits::default()));
        socket.write_all(&[0; PIPE_BYTES]).await.unwrap();
        let mut buffer = vec![0; MIB];
        for _ in 0..3 {
            let waited = timeout(Duration::from_secs(50), socket.write(b"+OK\r\n")).await;
            assert!(waited.is_err(), "the write still waits: {waited:?}");
            let input = vec![0; MIB];
            tokio::try_join!(client.write_all(&input), socket.read_exact(&mut buffer)).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn output_that_the_stream_buffers_is_under_the_deadline_until_it_is_flushed() {
        let (server, mut client) = duplex(4);
        let mut socket = Socket::new(BufWriter::new(server), Budget::new(0));
        socket.write_all(b"12345678").await.unwrap();
        let (flushed, _) = tokio::join!(socket.flush(), client.read_u64());
        flushed.unwrap();
        sleep(2 * SLOW_READER_TIMEOUT).await;
        socket.write_all(b"12345678").await.unwrap();
        let began = Instant::now();
        assert_eq!(socket.flush().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(began.elapsed().as_secs(), SLOW_READER_TIMEOUT.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_reads_slowly_is_slowed_down_and_never_refused() {
        // With the small budget it waits for room, and with the large one it is held back by the rate.
        for (budget, pause_ms, held_max) in [(MIB, 1_000, 3 * MIB), (1_024 * MIB, 10, 5 * MIB)] {
            let (mut socket, client) = connect(&Budget::new(budget));
            let (mut replies, mut commands) = tokio::io::split(client);
            tokio::spawn(async move { while commands.write_all(&[0; PIPE_BYTES]).await.is_ok() {} });
            tokio::spawn(async move {
                while replies.read_exact(&mut vec![0; PIPE_BYTES]).await.is_ok() {
                    sleep(Duration::from_millis(pause_ms)).await;
                }
            });
            socket.write_all(&vec![0; 20 * PIPE_BYTES]).await.unwrap();
            assert!(
                (2 * MIB..held_max).contains(&socket.read_ahead_bytes()),
                "{}",
                socket.read_ahead_bytes()
            );
            socket.read_u8().await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn consumed_input_frees_the_budget_and_short_pipelines_need_none() {
        let budget = Budget::new(4 * MIB);
        for (taken_by_others, sent) in [(0, 4 * MIB), (4 * MIB, MIB / 2)] {
            let (mut socket, mut client) = connect(&budget);
            let others = budget.reserve(taken_by_others).unwrap();
            let input: Vec<u8> = (0..251).collect::<Vec<_>>().repeat(sent / 251);
            let stalled = timeout(2 * REFUSAL_DELAY, socket.write_all(&[0; 2 * PIPE_BYTES]));
            let (stalled, has_sent) = tokio::join!(stalled, client.write_all(&input));
            assert!(stalled.is_err() && has_sent.is_ok());
            let mut received = vec![0; input.len()];
            socket.read_exact(&mut received).await.unwrap();
            assert!(received == input);
            drop(others);
            assert!(budget.reserve(4 * MIB).is_ok() && socket.read_ahead_bytes() == 0);
        }
    }
}
