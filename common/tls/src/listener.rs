//! Accepts TCP connections and runs their TLS handshakes, each in its own task, so that a slow peer does not delay the
//! others.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use metrics::Counter;
use tercet_os::net::{TcpListener, TcpStream};
use tercet_os::owner;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;

use crate::{Mode, Stream, Tls};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of TLS handshakes in progress on one listener. Further connections wait in the kernel's backlog.
const HANDSHAKES_MAX: usize = 10_000;
/// How long a refused peer's input is discarded. Closing with unread input resets the connection,
/// and the peer might never see why it was refused.
const LINGER: Duration = Duration::from_secs(1);
/// The first byte that a TLS client sends. No RESP, HTTP or gRPC request starts with it.
pub const HANDSHAKE_RECORD: u8 = 0x16;

/// The most bytes of a plain peer's first line that are read to recognize a health check.
const PROBE_LINE_BYTES_MAX: usize = 64;

/// The answer to a health check, as it goes over the wire.
pub type ProbeAnswer = Pin<Box<dyn Future<Output = &'static [u8]> + Send>>;
type Probes = dyn Fn(&[u8]) -> Option<ProbeAnswer> + Send + Sync;

/// A TCP listener that yields connections after their handshake. Dropping it ends the handshakes in
/// progress.
#[derive(derive_new::new)]
pub struct Listener {
    tcp: TcpListener,
    tls: Option<Tls>,
    #[new(value = "Protocol::plain()")]
    protocol: Protocol,
    #[new(default)]
    gate: Option<watch::Receiver<bool>>,
    #[new(value = "Box::new(|_| true)")]
    admits: Box<dyn Fn(&TcpStream) -> bool + Send + Sync>,
    #[new(default)]
    handshakes: JoinSet<Option<Accepted>>,
}

/// A connection that has completed its handshake.
pub struct Accepted {
    pub stream: Stream,
    pub remote: SocketAddr,
    /// Whether the peer is [another Unix user](owner::is_other_user). That is looked up before the handshake, since a
    /// client may send its commands with the handshake's last message and leave, and then cannot be named any more.
    pub is_other_user: bool,
}

/// The settings that depend on the protocol above TLS.
#[derive(Clone)]
struct Protocol {
    alpn: Option<&'static [u8]>,
    tls_required: &'static [u8],
    refused: Counter,
    probes: Option<Arc<Probes>>,
}

impl Listener {
    /// Makes the listener send `tls_required` to peers that it refuses for not speaking TLS. `refused` counts those
    /// peers and failed handshakes.
    pub fn refusing(mut self, tls_required: &'static [u8], refused: Counter) -> Self {
        self.protocol = Protocol { tls_required, refused, ..self.protocol };
        self
    }

    /// Makes the listener answer health checks without TLS, even where it requires TLS, since many probes cannot present
    /// a certificate. `probes` gets the first bytes of each plain peer, and returns `None` to refuse it. Such a
    /// connection is closed after the answer, and never yielded.
    pub fn answering(
        mut self,
        probes: impl Fn(&[u8]) -> Option<ProbeAnswer> + Send + Sync + 'static,
    ) -> Self {
        self.protocol.probes = Some(Arc::new(probes));
        self
    }

    /// Makes the listener accept connections only while `gate` is true. This is for a socket that another listener
    /// serves at other times.
    pub fn gated(mut self, gate: watch::Receiver<bool>) -> Self {
        self.gate = Some(gate);
        self
    }

    /// Makes the listener close each connection for which `admits` returns false, before it spends time on a handshake.
    pub fn admitting(mut self, admits: impl Fn(&TcpStream) -> bool + Send + Sync + 'static) -> Self {
        self.admits = Box::new(admits);
        self
    }

    pub(crate) fn with_alpn(mut self, name: &'static [u8]) -> Self {
        self.protocol.alpn = Some(name);
        self
    }

    /// Waits for the next connection that has completed its handshake. Failed handshakes are logged and skipped.
    /// Cancel-safe.
    pub async fn accept(&mut self) -> Accepted {
        loop {
            let has_capacity = self.handshakes.len() < HANDSHAKES_MAX;
            let (tcp, remote) = tokio::select! {
                biased;
                Some(done) = self.handshakes.join_next() => match done {
                    Ok(Some(accepted)) => return accepted,
                    _ => continue,
                },
                accepted = accept(&self.tcp, self.gate.as_mut()), if has_capacity => accepted,
            };
            if !(self.admits)(&tcp) {
                continue;
            }
            let remote = canonical(remote);
            // Fails only if the peer is already gone, which the first read reports.
            let _ = tcp.set_nodelay(true);
            let is_other_user = owner::is_other_user(&tcp);
            let accepted = move |stream| Accepted { stream, remote, is_other_user };
            let Some(tls) = self.tls.clone() else { return accepted(Stream::Plain(tcp)) };
            let handshake = self.protocol.clone().handshake(tcp, remote, tls);
            self.handshakes.spawn(async move { handshake.await.map(accepted) });
        }
    }
}

/// Converts an IPv4-mapped address to plain IPv4, and leaves others unchanged. A socket on `[::]` reports IPv4 peers as
/// `::ffff:a.b.c.d`.
pub fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

async fn accept(tcp: &TcpListener, gate: Option<&mut watch::Receiver<bool>>) -> (TcpStream, SocketAddr) {
    let Some(gate) = gate else { return tcp.accept().await };
    loop {
        let is_open = *gate.borrow_and_update();
        tokio::select! {
            biased;
            // A gate that nobody holds any more is closed for good.
            changed = gate.changed() => if changed.is_err() {
                return std::future::pending().await;
            },
            accepted = tcp.accept(), if is_open => return accepted,
        }
    }
}

/// Runs the handshake of one connection that was accepted elsewhere, as a [`Listener`] would. Returns `None` if the peer
/// is refused.
pub async fn handshake(tcp: TcpStream, remote: SocketAddr, tls: Option<Tls>) -> Option<Stream> {
    let Some(tls) = tls else { return Some(Stream::Plain(tcp)) };
    Protocol::plain().handshake(tcp, remote, tls).await
}

impl Protocol {
    fn plain() -> Self {
        Self { alpn: None, tls_required: b"", refused: Counter::noop(), probes: None }
    }

    /// Reads a plain peer's first line, and returns the answer if that is a health check.
    async fn answer_probe(&self, tcp: &mut TcpStream) -> Option<&'static [u8]> {
        let probes = self.probes.as_ref()?;
        let (mut line, mut len) = ([0; PROBE_LINE_BYTES_MAX], 0);
        while len < line.len() && !line[..len].contains(&b'\n') {
            len += tcp.read(&mut line[len..]).await.ok().filter(|read| *read > 0)?;
        }
        Some(probes(&line[..len])?.await)
    }

    async fn handshake(self, mut tcp: TcpStream, remote: SocketAddr, tls: Tls) -> Option<Stream> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let refuse = |reason: &str| {
            self.refused.increment(1);
            tls.log_failure(remote, reason);
        };
        let mut first = [0];
        if let Ok(Ok(0) | Err(_)) = timeout_at(deadline, tcp.peek(&mut first)).await {
            // This is a load balancer checking that the port is open.
            return None;
        }
        // A peer that stays silent is plain too: a TLS client speaks first.
        if first != [HANDSHAKE_RECORD] {
            if tls.mode != Mode::Require {
                return Some(Stream::Plain(tcp));
            }
            let answer = timeout_at(deadline, self.answer_probe(&mut tcp)).await.ok().flatten();
            if answer.is_none() {
                refuse("the peer does not speak TLS");
            }
            close(tcp, answer.unwrap_or(self.tls_required)).await;
            return None;
        }
        let mut config = tls.server_config()?;
        if let Some(name) = self.alpn {
            Arc::make_mut(&mut config).alpn_protocols = vec![name.to_vec()];
        }
        match timeout_at(deadline, TlsAcceptor::from(config).accept(tcp).into_fallible()).await {
            Ok(Ok(stream)) => return Some(Stream::Tls(Box::new(stream.into()))),
            Ok(Err((error, tcp))) => {
                refuse(&error.to_string());
                close(tcp, b"").await;
            }
            Err(_) => refuse("timed out"),
        }
        None
    }
}

async fn close(mut tcp: TcpStream, message: &[u8]) {
    let closing = async {
        tcp.write_all(message).await?;
        tcp.shutdown().await?;
        tokio::io::copy(&mut tcp, &mut tokio::io::sink()).await
    };
    let _ = timeout(LINGER, closing).await;
}
