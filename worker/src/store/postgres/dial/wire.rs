//! The stream between the driver and the server, above any TLS. It enforces `require_auth`, which the driver lacks.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};

use super::super::conninfo::{AllowedMethods, Method};

/// The bytes of the server's first message that tell the method: the message's type, its length, and a code.
const GREETING_BYTES: usize = 9;

pub(in super::super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(super) type Transport = Box<dyn Stream>;

pub(in super::super) struct Wire {
    transport: Transport,
    /// The hash of the server's certificate, until the driver has asked for it.
    binding: Cell<ChannelBinding>,
    /// The start of the server's first message, up to [`GREETING_BYTES`].
    greeting: Vec<u8>,
    methods: AllowedMethods,
}

impl Wire {
    pub(super) fn new(transport: Transport, binding: ChannelBinding, methods: AllowedMethods) -> Self {
        Self { transport, binding: Cell::new(binding), greeting: Vec::new(), methods }
    }

    /// Fails if these bytes complete a request for a forbidden method, so the driver never sees that request. The
    /// first message is enough, because the driver lets no server change the method, or cut SCRAM short.
    fn check_greeting(&mut self, read: &[u8]) -> io::Result<()> {
        self.greeting.extend(read.iter().take(GREETING_BYTES - self.greeting.len()));
        let method = match self.greeting[..] {
            [b'R', _, _, _, _, 0, 0, 0, 0] => Method::None,
            [b'R', _, _, _, _, 0, 0, 0, 3] => Method::Password,
            [b'R', _, _, _, _, 0, 0, 0, 5] => Method::Md5,
            // SCRAM is the driver's only mechanism of SASL.
            [b'R', _, _, _, _, 0, 0, 0, 10] => Method::Scram,
            // The driver gives up at anything else.
            _ => return Ok(()),
        };
        self.methods.contains(method).ok_or_else(|| {
            let reason = format!("`require_auth` (or PGREQUIREAUTH) forbids the server's method, `{method}`");
            io::Error::new(io::ErrorKind::PermissionDenied, reason)
        })
    }
}

impl AsyncRead for Wire {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), out.filled().len());
        ready!(Pin::new(&mut this.transport).poll_read(cx, out))?;
        if this.greeting.len() < GREETING_BYTES {
            this.check_greeting(&out.filled()[start..]).inspect_err(|_| out.set_filled(start))?;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.transport).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(cx)
    }
}

impl TlsStream for Wire {
    fn channel_binding(&self) -> ChannelBinding {
        self.binding.replace(ChannelBinding::none())
    }
}

/// Takes the place of the driver's own handshake, and leaves the stream as it is. Only in this way does the driver ask
/// a stream for its channel binding.
pub(super) struct Negotiated;

impl TlsConnect<Wire> for Negotiated {
    type Stream = Wire;
    type Error = Infallible;
    type Future = Ready<Result<Wire, Infallible>>;

    fn connect(self, wire: Wire) -> Self::Future {
        ready(Ok(wire))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_forbidden_request_is_held_back_however_it_is_split() {
        const REQUEST: &[u8] = b"R\0\0\0\x08\0\0\0\x03";
        for piece_bytes in 1..=REQUEST.len() {
            let (client, mut server) = tokio::io::duplex(piece_bytes);
            let mut wire = Wire::new(Box::new(client), ChannelBinding::none(), "!password".parse().unwrap());
            let mut received = Vec::new();
            let (_, read) = tokio::join!(server.write_all(REQUEST), wire.read_to_end(&mut received));
            assert!(read.is_err() && received.len() < REQUEST.len(), "{piece_bytes}");
        }
    }
}
