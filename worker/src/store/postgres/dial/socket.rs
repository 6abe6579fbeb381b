//! A Unix socket that wakes the worker only when there is something to read.
//!
//! Tokio's sockets always listen for room to write as well. A Unix socket reports that whenever the server
//! takes a statement, so every statement would wake the worker twice.

use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

const READ_BYTES_MAX: usize = 64 * 1024;

pub(super) struct Socket {
    stream: AsyncFd<UnixStream>,
    /// A second handle of the socket, which listens for room to write. It exists only while a write waits.
    blocked: Option<AsyncFd<UnixStream>>,
    /// The buffer that reads go through. Safe code cannot read into the caller's uninitialized memory, and copying
    /// costs less than clearing that.
    buffer: Vec<u8>,
}

impl Socket {
    pub(super) fn new(stream: tokio::net::UnixStream) -> io::Result<Self> {
        let stream = register(stream.into_std()?, Interest::READABLE)?;
        Ok(Self { stream, blocked: None, buffer: vec![0; READ_BYTES_MAX] })
    }
}

#[allow(unsafe_code)] // Tokio has no safe way to choose the interest.
fn register(stream: UnixStream, interest: Interest) -> io::Result<AsyncFd<UnixStream>> {
    // SAFETY: the stream owns its descriptor, and is never replaced inside the result.
    Ok(unsafe { AsyncFd::register_with_interest(stream, interest) }?)
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, buffer, .. } = self.get_mut();
        let buffer = &mut buffer[..out.remaining().min(READ_BYTES_MAX)];
        loop {
            let mut readable = ready!(stream.poll_read_ready(cx))?;
            let Ok(read) = readable.try_io(|stream| stream.get_ref().read(buffer)) else { continue };
            let len = read?;
            // A short read has emptied the socket.
            if (1..buffer.len()).contains(&len) {
                readable.clear_ready();
            }
            out.put_slice(&buffer[..len]);
            return Poll::Ready(Ok(()));
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { stream, blocked, .. } = self.get_mut();
        loop {
            match (stream.get_ref().write(bytes), &*blocked) {
                (Err(error), None) if error.kind() == ErrorKind::WouldBlock => {
                    *blocked = Some(register(stream.get_ref().try_clone()?, Interest::WRITABLE)?);
                }
                (Err(error), Some(blocked)) if error.kind() == ErrorKind::WouldBlock => {
                    ready!(blocked.poll_write_ready(cx))?.clear_ready();
                }
                (written, _) => {
                    blocked.take_if(|_| written.as_ref().is_ok_and(|len| *len == bytes.len()));
                    return Poll::Ready(written);
                }
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.stream.get_ref().shutdown(Shutdown::Write))
    }
}
