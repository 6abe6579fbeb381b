//! Buffers the encoded replies and pushes of one connection until the client takes them.
//!
//! A full buffer is the connection's signal to stop starting commands, so a client that reads
//! slowly is slowed down instead of using more memory. Many such clients can still fill a frontend, and
//! [`Output::check_memory`] then ends their connections.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tercet_commands::Reply;
use tercet_hub::ledger::{Holding, Kind, Ledger};
use tercet_os::net::STALLED_SOCKET_BYTES;
use tokio::time::{Instant, Sleep, sleep};

use crate::socket::Transport;

/// The size of a connection's unsent output, in bytes, from which no reply is added and no command
/// is started.
pub const OUTPUT_BYTES_MAX: usize = 1024 * 1024;
/// That size while over half of the frontend's memory is in use. A buffer fills before its client is seen to be slow, and
/// those of a few hundred such clients would take the rest.
const TIGHT_BYTES_MAX: usize = 64 * 1024;
/// How long output may wait for its client while the frontend [is near its ceiling](is_near_ceiling) of memory.
const STALL_AT_CEILING_MAX: Duration = Duration::from_secs(1);
/// That time while the frontend [is overdrawn](is_overdrawn). Even a prompt client needs a round trip to make room.
const STALL_OVERDRAWN_MAX: Duration = Duration::from_millis(100);
/// A client that takes this many bytes at once is reading, so its wait begins anew.
const PROGRESS_BYTES_MIN: usize = 8 * 1024;
/// The ceiling of memory, divided by this, is a quarter of the reserve above it.
const OVERDRAFT_DIVISOR: usize = 28;

/// Whether less than half as much memory is left as the reserve above the ceiling has. Slow clients must not keep a
/// frontend at its ceiling, because a standby that takes over needs room for the commands of all its clients at once.
fn is_near_ceiling(ledger: &Ledger) -> bool {
    ledger.ceiling().saturating_sub(ledger.used()) < 2 * (ledger.ceiling() / OVERDRAFT_DIVISOR)
}

/// Whether the frontend is so far above its ceiling of memory that it can hardly wait for any client to read.
pub(crate) fn is_overdrawn(ledger: &Ledger) -> bool {
    ledger.used().saturating_sub(ledger.ceiling()) > ledger.ceiling() / OVERDRAFT_DIVISOR
}

/// Returns `false` only if `reply` is longer than [`OUTPUT_BYTES_MAX`] in every version of RESP. A string of just that
/// size fits, since it is a common one.
pub(crate) fn can_fit(reply: &Reply) -> bool {
    /// The type and the line end, which every element has. A string has as much again, for its length and its end.
    const FRAME_BYTES_MIN: usize = 3;

    fn room_after(room: usize, reply: &Reply) -> Option<usize> {
        let room = room.checked_sub(FRAME_BYTES_MIN)?;
        match reply {
            Reply::Bulk(bytes) | Reply::Verbatim(bytes) => room.checked_sub(FRAME_BYTES_MIN + bytes.len()),
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
                items.iter().try_fold(room, room_after)
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::MapOrPairs(pairs) => pairs
                .iter()
                .try_fold(room, |room, (first, second)| room_after(room_after(room, first)?, second)),
            _ => Some(room),
        }
    }

    room_after(OUTPUT_BYTES_MAX + 2 * FRAME_BYTES_MIN, reply).is_some()
}

/// The encoded replies and pushes that wait to be sent to one client.
#[derive(Default)]
pub struct Output {
    pub buf: BytesMut,
    /// Whether a write has had to wait for the client since the output was last empty.
    is_stalled: bool,
    /// Whether over half of the frontend's memory was in use at the last call of [`Self::fit_to`].
    is_tight: bool,
    /// As much memory again as the output had at the last [check](Self::check_memory), if it was stalled then and has not
    /// been empty since. It stands for the replies that are in flight behind the output. The kernel's buffer is added.
    behind: Option<Holding>,
    /// Whether the stream still buffers bytes that it has accepted, as TLS does.
    is_flushing: bool,
    /// The timer for the next look at the frontend's memory, while the output is stalled.
    memory_check: Option<Pin<Box<Sleep>>>,
}

impl Output {
    pub fn is_empty(&self) -> bool {
        self.buf.is_empty() && !self.is_flushing
    }

    pub fn len(&self) -> usize {
        self.buf.len()
    }

    /// Sets the size at which the output is full by the memory that is left. A connection calls this only between its
    /// steps. If room appeared within one, it could read the end of its input while commands in it have not started.
    pub fn fit_to(&mut self, ledger: &Ledger) {
        self.is_tight = ledger.used() > ledger.ceiling() / 2;
    }

    pub fn is_full(&self) -> bool {
        self.buf.len() >= self.bytes_max()
    }

    fn bytes_max(&self) -> usize {
        if self.is_tight { TIGHT_BYTES_MAX } else { OUTPUT_BYTES_MAX }
    }

    /// Makes room for a reply of `bytes`. If the buffer has to grow for that, it also gets room for as many of `further`
    /// such replies as it may take, because each growth copies all that it has.
    pub fn make_room(&mut self, bytes: usize, further: usize) {
        if self.buf.capacity() - self.buf.len() < bytes {
            let allowed = self.bytes_max().saturating_sub(self.buf.len());
            self.buf.reserve(bytes + bytes.saturating_mul(further).min(allowed));
        }
    }

    /// Whether some of the output has had to wait for the client.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Sends as much as the client takes now, and returns the number of bytes. Fails if the client is too slow.
    pub fn poll_write(&mut self, stream: &mut impl Transport, cx: &mut Context<'_>) -> io::Result<usize> {
        if self.is_empty() {
            return Ok(0);
        }
        let mut taken = 0;
        if !self.buf.is_empty() {
            match Pin::new(&mut *stream).poll_write(cx, &self.buf)? {
                Poll::Pending => self.is_stalled = true,
                Poll::Ready(bytes) => taken = bytes,
            }
        }
        self.buf.advance(taken);
        if taken >= PROGRESS_BYTES_MIN {
            self.memory_check = None;
        }
        self.is_flushing = self.buf.is_empty() && Pin::new(stream).poll_flush(cx)?.is_pending();
        if self.buf.is_empty() {
            (self.is_stalled, self.behind) = (self.is_flushing, None);
        }
        Ok(taken)
    }

    /// Fails if the client has to be disconnected, because its output waits and the frontend is out of memory. Only
    /// that frees its buffers and the replies behind them, whose size is unknown. Call it after [`Self::poll_write`].
    pub fn check_memory(&mut self, ledger: &Ledger, cx: &mut Context<'_>) -> io::Result<()> {
        self.behind =
            self.is_stalled.then(|| ledger.count(Kind::Unsent, self.buf.len() + STALLED_SOCKET_BYTES));
        if !self.is_stalled {
            self.memory_check = None;
            return Ok(());
        }
        let patience = if is_overdrawn(ledger) { STALL_OVERDRAWN_MAX } else { STALL_AT_CEILING_MAX };
        let timer = self.memory_check.get_or_insert_with(|| Box::pin(sleep(patience)));
        if timer.deadline() > Instant::now() + patience {
            timer.set(sleep(patience));
        }
        while timer.as_mut().poll(cx).is_ready() {
            if is_near_ceiling(ledger) {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
            timer.set(sleep(patience));
        }
        Ok(())
    }

    /// Frees the buffer's memory if no output is waiting.
    pub fn shrink(&mut self) {
        if self.buf.is_empty() {
            self.buf = BytesMut::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_admission::Budget;
    use tercet_common::memory::{Headroom, MemoryLimits};
    use tokio::io::{AsyncReadExt, BufWriter, duplex};

    use super::*;
    use crate::socket::Socket;

    fn ledger_within(headroom: &Headroom) -> Ledger {
        let ledger = Ledger::default();
        ledger.limit(&MemoryLimits { headroom: headroom.clone(), ..MemoryLimits::default() });
        ledger
    }

    #[tokio::test(start_paused = true)]
    async fn a_frontend_without_memory_keeps_a_client_for_as_long_as_that_reads() {
        for (resident, patience) in [(950, STALL_AT_CEILING_MAX), (2_000, STALL_OVERDRAWN_MAX)] {
            let resident = resident << 20;
            let (headroom, (server, mut client)) = (Headroom::new(1_000 << 20), duplex(PROGRESS_BYTES_MIN));
            headroom.set_resident(resident);
            let (mut server, mut output) = (Socket::new(server, Budget::new(0)), Output::default());
            output.buf.resize(OUTPUT_BYTES_MAX, 0);
            let mut send = || {
                let cx = &mut Context::from_waker(std::task::Waker::noop());
                while output.poll_write(&mut server, cx)? > 0 {}
                output.check_memory(&ledger_within(&headroom), cx)
            };
            for _ in 0..10 {
                send().unwrap();
                sleep(patience / 2).await;
                client.read_exact(&mut [0; PROGRESS_BYTES_MIN]).await.unwrap();
            }
            headroom.set_resident(0);
            send().unwrap();
            headroom.set_resident(resident);
            send().unwrap();
            sleep(2 * patience).await;
            assert_eq!(send().unwrap_err().kind(), io::ErrorKind::OutOfMemory);
        }
    }

    #[test]
    fn buffers_are_small_once_half_of_the_memory_is_used() {
        let (headroom, mut output) = (Headroom::new(1_000), Output::default());
        output.buf.resize(TIGHT_BYTES_MAX, 0);
        for (resident, is_full) in [(400, false), (600, true)] {
            headroom.set_resident(resident);
            output.fit_to(&ledger_within(&headroom));
            assert_eq!(output.is_full(), is_full);
        }
    }

    #[test]
    fn the_buffer_grows_once_for_a_pipeline_of_long_replies_and_stays_within_its_limit() {
        const BYTES: usize = 50_000;
        for count in [1, 16, 1_000] {
            let (mut output, mut capacities) = (Output::default(), Vec::new());
            for further in (0..count).rev() {
                if !output.is_full() {
                    output.make_room(BYTES, further);
                    output.buf.extend_from_slice(&vec![0; BYTES]);
                    capacities.push(output.buf.capacity());
                }
            }
            capacities.dedup();
            assert_eq!(capacities, [(count * BYTES).min(OUTPUT_BYTES_MAX + BYTES)]);
        }
    }

    #[tokio::test]
    async fn output_and_the_kernels_buffer_count_in_the_ledger_for_as_long_as_they_wait() {
        let (ledger, (server, mut client)) = (Ledger::default(), duplex(100));
        let (mut server, mut output) = (Socket::new(server, Budget::new(0)), Output::default());
        let cx = &mut Context::from_waker(std::task::Waker::noop());
        output.buf.resize(300, 0);
        for waiting in [200, 100, 0] {
            while output.poll_write(&mut server, cx).unwrap() > 0 {}
            if waiting > 0 {
                output.check_memory(&ledger, cx).unwrap();
            }
            assert_eq!(ledger.used(), if waiting > 0 { waiting + STALLED_SOCKET_BYTES } else { 0 });
            client.read_exact(&mut [0; 100]).await.unwrap();
        }
    }

    #[tokio::test]
    async fn bytes_that_the_stream_buffers_count_as_output_until_they_are_flushed() {
        let (server, mut client) = duplex(4);
        let (mut server, mut output) =
            (Socket::new(BufWriter::new(server), Budget::new(0)), Output::default());
        let cx = &mut Context::from_waker(std::task::Waker::noop());
        output.buf.extend_from_slice(b"+PONG\r\n");
        assert_eq!(output.poll_write(&mut server, cx).unwrap(), 7);
        assert!(!output.is_empty() && output.is_stalled());
        client.read_u32().await.unwrap();
        output.poll_write(&mut server, cx).unwrap();
        assert!(output.is_empty() && !output.is_stalled());
    }
}
