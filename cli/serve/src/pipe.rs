//! Copies one client's bytes between its socket and the holder, and drops the input that the client has
//! [given up](tercet_session::abandonment).
//!
//! The holder cannot tell that input has waited here. So the pipe holds stale input back until it has looked for the end of
//! the connection behind it. That needs no knowledge of the protocol, and no decrypting.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tercet_os::net::TcpStream;
use tercet_resp::socket::{Socket, Transport, read_into};
use tokio::io::AsyncWrite;

/// The connection of one client with the holder.
pub(super) struct Pipe {
    client: Socket<TcpStream>,
    holder: TcpStream,
    /// The client's bytes that have been read, and not yet sent to the holder.
    input: BytesMut,
    /// The holder's bytes that have been read, and not yet sent to the client.
    output: BytesMut,
    /// Whether any more input is read from the client.
    takes_input: bool,
    /// Whether the holder has been sent the end of the input.
    has_sent_end: bool,
    /// Whether the holder has closed the connection.
    has_output_ended: bool,
    is_given_up: bool,
    /// The reply that follows the holder's last one if the client has given up.
    last_reply: BytesMut,
}

impl Pipe {
    pub(super) fn new(client: Socket<TcpStream>, holder: TcpStream, last_reply: &[u8]) -> Self {
        Self {
            client,
            holder,
            input: BytesMut::new(),
            output: BytesMut::new(),
            takes_input: true,
            has_sent_end: false,
            has_output_ended: false,
            is_given_up: false,
            last_reply: last_reply.into(),
        }
    }

    /// Forwards only the input that has been read already. The holder answers that, and then closes the connection.
    pub(super) fn end_input(&mut self) {
        self.takes_input = false;
    }

    /// Copies bytes both ways, and is ready when the connection is over. `is_silent` says that the holder does not answer
    /// at present. Poll it again when that changes, and after each pause.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, is_silent: bool) -> Poll<io::Result<()>> {
        if is_silent {
            self.client.note_failover();
        }
        if !self.has_sent_end && self.poll_input(cx).is_ready() {
            self.has_sent_end = true;
        }
        if is_silent && self.has_sent_end {
            // The system would go on trying to deliver the client's last bytes. A reset discards them.
            return Poll::Ready(self.holder.set_zero_linger());
        }
        self.poll_output(cx)
    }

    /// Is ready once the holder gets no more input. After an error, its last replies may still be there.
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.takes_input || !self.input.is_empty() {
            if ready!(self.client.poll_may_start(cx, self.input.len())).is_err() {
                (self.is_given_up, self.takes_input) = (true, false);
                self.input = BytesMut::new();
            } else if self.input.is_empty() {
                self.takes_input =
                    matches!(ready!(read_into(&mut self.client, &mut self.input, cx)), Ok(1..));
            } else {
                ready!(poll_send(&mut self.input, &mut self.holder, cx))?;
            }
        }
        Pin::new(&mut self.holder).poll_shutdown(cx)
    }

    fn poll_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if !self.output.is_empty() {
                ready!(poll_send(&mut self.output, &mut self.client, cx))?;
                continue;
            }
            ready!(Pin::new(&mut self.client).poll_flush(cx))?;
            if self.has_output_ended {
                return Poll::Ready(Ok(()));
            }
            self.has_output_ended = ready!(read_into(&mut self.holder, &mut self.output, cx))? == 0;
            if self.has_output_ended && self.is_given_up {
                self.output = std::mem::take(&mut self.last_reply);
            }
        }
    }
}

/// Writes some of `bytes`, and removes those.
fn poll_send(
    bytes: &mut BytesMut,
    to: &mut (impl AsyncWrite + Unpin),
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    let sent = ready!(Pin::new(to).poll_write(cx, bytes))?;
    bytes.advance(sent);
    Poll::Ready((sent > 0).ok_or_else(|| io::ErrorKind::WriteZero.into()))
}
