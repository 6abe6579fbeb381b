//! TCP sockets that are real, or simulated if a simulator is installed. Methods without a comment behave like those in
//! [`tokio::net`].

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;

use crate::dns;
#[cfg(feature = "simulation")]
use crate::simulation;

const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The unsent bytes at which the kernel takes no more output for a client. It is enough to keep a fast line busy until
/// the writer has been woken.
const UNSENT_BYTES_MAX: usize = 64 * 1024;
/// The memory that the kernel holds for a client that has stopped reading: [`UNSENT_BYTES_MAX`], and the segment that
/// crosses that mark.
pub const STALLED_SOCKET_BYTES: usize = UNSENT_BYTES_MAX + 64 * 1024;

/// Evaluates the first expression for a real socket, and the last one for a simulated one.
macro_rules! either {
    ($value:expr, $real:pat => $if_real:expr, $simulated:pat => $if_simulated:expr) => {
        match $value {
            Self::Real($real) => $if_real,
            #[cfg(feature = "simulation")]
            Self::Simulated($simulated) => $if_simulated,
        }
    };
    ($value:expr, $socket:pat => $both:expr) => {
        either!($value, $socket => $both, $socket => $both)
    };
}
pub(crate) use either;

/// A socket that is bound but does not listen yet.
pub enum TcpSocket {
    Real(tokio::net::TcpSocket),
    #[cfg(feature = "simulation")]
    Simulated((&'static dyn simulation::Simulator, SocketAddr)),
}

impl TcpSocket {
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        #[cfg(feature = "simulation")]
        if let Some(simulator) = simulation::installed() {
            return Ok(Self::Simulated((simulator, address)));
        }
        let socket = match address {
            SocketAddr::V4(_) => tokio::net::TcpSocket::new_v4()?,
            SocketAddr::V6(_) => tokio::net::TcpSocket::new_v6()?,
        };
        // Do not wait for the previous process's connections to time out.
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        Ok(Self::Real(socket))
    }

    pub fn listen(self, backlog: u32) -> io::Result<TcpListener> {
        either!(self,
            socket => socket.listen(backlog).map(TcpListener::Real),
            (simulator, address) => simulator.listen(address).map(TcpListener::Simulated))
    }
}

#[derive(derive_more::From)]
pub enum TcpListener {
    #[from]
    Real(tokio::net::TcpListener),
    #[cfg(feature = "simulation")]
    Simulated(std::sync::Arc<dyn simulation::Listener>),
}

impl TcpListener {
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        #[cfg(feature = "simulation")]
        if let Some(simulator) = simulation::installed() {
            return simulator.listen(address).map(Self::Simulated);
        }
        tokio::net::TcpListener::bind(address).await.map(Self::Real)
    }

    /// Limits the output that the kernel queues for each connection that is accepted from now on. Without that, it takes
    /// megabytes for a client that does not read, which a container's limit counts but the resident size does not show.
    /// Bytes that are on their way do not count, so a distant client is not slowed down. Only Linux has this option.
    pub fn limit_unsent_bytes(&self) -> io::Result<()> {
        #[cfg(target_os = "linux")]
        either!(self, listener => SockRef::from(listener).set_tcp_notsent_lowat(UNSENT_BYTES_MAX as u32)?, _ => ());
        Ok(())
    }

    /// Waits for the next connection, and outlasts failures as [`keep_accepting`] does.
    pub async fn accept(&self) -> (TcpStream, SocketAddr) {
        keep_accepting(|| self.try_accept()).await
    }

    async fn try_accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        either!(self,
            listener => listener.accept().await.map(|(stream, remote)| (TcpStream::Real(stream), remote)),
            listener => {
                let (stream, remote) = poll_fn(|cx| listener.poll_accept(cx)).await?;
                Ok((TcpStream::Simulated(stream), remote))
            }
        )
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        either!(self, listener => listener.local_addr())
    }

    /// Returns a second listener on the same socket, registered with `runtime`, so that either runtime can accept its
    /// connections.
    pub fn duplicate(&self, runtime: &Handle) -> io::Result<Self> {
        let _entered = runtime.enter();
        either!(self,
            listener => {
                let socket = listener.as_fd().try_clone_to_owned()?;
                tokio::net::TcpListener::from_std(socket.into()).map(Self::Real)
            },
            listener => Ok(Self::Simulated(listener.clone())))
    }
}

/// Calls a listener's `accept` until it succeeds. A failure usually means that the process has no file descriptors left,
/// so the next call follows a pause, and only the first failure is logged. Cancel-safe if `accept` is.
pub async fn keep_accepting<T, F: Future<Output = io::Result<T>>>(accept: impl Fn() -> F) -> T {
    let mut is_failing = false;
    loop {
        match accept().await {
            Ok(accepted) => return accepted,
            // One client has left, which must not delay the others.
            Err(error)
                if matches!(error.kind(), ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset) => {}
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(%error, "cannot accept clients; trying again until it works");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// A real or simulated TCP connection. A simulated one has no socket options, so setting them does nothing.
pub enum TcpStream {
    Real(tokio::net::TcpStream),
    #[cfg(feature = "simulation")]
    Simulated(Box<dyn simulation::Stream>),
}

impl TcpStream {
    pub async fn connect(address: &str) -> io::Result<Self> {
        #[cfg(feature = "simulation")]
        if let Some(simulator) = simulation::installed() {
            return simulator.connect(address).await.map(Self::Simulated);
        }
        tokio::net::TcpStream::connect(&dns::resolve(address).await?[..]).await.map(Self::Real)
    }

    pub async fn peek(&self, buf: &mut [u8]) -> io::Result<usize> {
        let mut buf = ReadBuf::new(buf);
        poll_fn(|cx| either!(self, stream => stream.poll_peek(cx, &mut buf))).await
    }

    /// Writes as much of `buf` as the socket takes without waiting. Unlike tokio's method, it also writes to a socket
    /// that has just been accepted and never polled.
    pub fn try_write(&self, buf: &[u8]) -> io::Result<usize> {
        either!(self, stream => SockRef::from(stream).send(buf), stream => stream.try_write(buf))
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        either!(self, stream => stream.local_addr())
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        either!(self, stream => stream.peer_addr())
    }

    /// Returns the socket's file descriptor, or -1 for a simulated connection.
    pub fn descriptor(&self) -> RawFd {
        either!(self, stream => stream.as_raw_fd(), _ => -1)
    }

    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        either!(self, stream => stream.set_nodelay(nodelay), _ => Ok(()))
    }

    pub fn set_zero_linger(&self) -> io::Result<()> {
        either!(self, stream => stream.set_zero_linger(), _ => Ok(()))
    }

    /// Enables TCP keepalive: a peer that has been silent for `idle` is probed, and the connection fails after as long
    /// again without an answer.
    pub fn set_keepalive(&self, idle: Duration) -> io::Result<()> {
        let keepalive = TcpKeepalive::new().with_time(idle).with_interval(idle / 3).with_retries(3);
        either!(self, stream => SockRef::from(stream).set_tcp_keepalive(&keepalive), _ => Ok(()))
    }
}

impl AsyncRead for TcpStream {
    #[inline]
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_read(cx, buf))
    }
}

impl AsyncWrite for TcpStream {
    #[inline]
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_write(cx, buf))
    }

    #[inline]
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        either!(self, stream => stream.is_write_vectored())
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self.get_mut(), stream => Pin::new(stream).poll_shutdown(cx))
    }
}

/// Resolves `host:port` to one IP address, and prefers IPv4. Returns `None` if that fails, and always under a
/// simulator.
pub async fn resolve(address: &str) -> Option<std::net::IpAddr> {
    #[cfg(feature = "simulation")]
    if simulation::installed().is_some() {
        return None;
    }
    dns::resolve(address).await.ok()?.into_iter().min_by_key(SocketAddr::is_ipv6).map(|found| found.ip())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_kernel_takes_little_output_for_a_client_that_does_not_read() {
        let listener = TcpListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
        listener.limit_unsent_bytes().unwrap();
        let client = tokio::net::TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(4_096).unwrap();
        let client_bytes = client.recv_buffer_size().unwrap() as usize;
        let _client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let (server, _) = listener.accept().await;
        // A connection that has been fast has a buffer of this size or more.
        match &server {
            TcpStream::Real(stream) => SockRef::from(stream).set_send_buffer_size(1 << 20).unwrap(),
            #[cfg(feature = "simulation")]
            TcpStream::Simulated(_) => unreachable!("no simulation runs"),
        }
        let taken: usize = std::iter::from_fn(|| server.try_write(&[0; 10_000]).ok()).sum();
        assert!((1..=STALLED_SOCKET_BYTES + client_bytes).contains(&taken), "{taken}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_accept_is_repeated_after_a_pause_unless_only_its_client_has_left() {
        let outcomes =
            [Err(ErrorKind::Other), Err(ErrorKind::ConnectionAborted), Err(ErrorKind::Other), Ok(7)];
        let (outcomes, began) = (RefCell::new(outcomes.into_iter()), tokio::time::Instant::now());
        let accept = || std::future::ready(outcomes.borrow_mut().next().unwrap().map_err(io::Error::from));
        assert_eq!(keep_accepting(accept).await, 7);
        assert_eq!(began.elapsed(), 2 * ACCEPT_PAUSE);
    }
}
