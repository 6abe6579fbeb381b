//! Attends to the clients of a process that does not hold the database.
//!
//! While the [holder](super::holder) answers and admits nobody whom this process would keep out, their connections are
//! [forwarded](super::pipe) to it byte for byte, TLS included. So a standby is ready: a load balancer may send it clients,
//! and a rolling deployment may wait for it before it stops the old process. A standby knows no key and no user, so it
//! cannot give a stale answer.

use std::future::poll_fn;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit};
use tercet_admission::Budget;
use tercet_config::Config;
use tercet_frontend::{ClientListeners, Terms};
use tercet_os::net::{TcpListener, TcpStream};
use tercet_os::owner;
use tercet_resp::connection::GIVEN_UP;
use tercet_resp::socket::{Socket, read_ahead_budget};
use tercet_session::abandonment::{AcceptQueue, Pauses, StaleInput};
use tercet_tls::{HANDSHAKE_RECORD, Tls};
use tokio::io::{self, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::holder::View;
use super::note::Note;
use super::outage::{self, Outage};
use super::pipe::Pipe;

/// How long new Redis clients stay in the kernel's queue while no process serves. Those that are still there when this
/// process takes over notice only the delay.
const VACANCY_MAX: Duration = Duration::from_secs(5);
/// The deadline for connecting to the holder, and for a client that is answered here.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a standby that stops waits for the replies to the commands that it has forwarded.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// The interval of the pulses by which a standby notices that it was paused.
const PULSE_INTERVAL: Duration = Duration::from_millis(200);
const KEEPALIVE: Duration = Duration::from_mins(1);
/// The most bytes of an HTTP request that are looked at. They hold the longest path that is answered here.
const START_BYTES: usize = 16;
/// The most bytes of a request for the page in which the wish for HTML is looked for.
const HEAD_BYTES_MAX: u64 = 16 * 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Resp,
    Rest,
}

impl Protocol {
    fn listener(self, note: &Note) -> SocketAddr {
        if self == Self::Resp { note.resp } else { note.rest }
    }
}

/// The clients of a standby. Dropping it closes their connections.
pub(super) struct Standby {
    shared: Arc<Shared>,
    clients: TaskTracker,
    clients_max: usize,
    closed: CancellationToken,
}

struct Shared {
    view: watch::Receiver<View>,
    pauses: Arc<Pauses>,
    /// The budget for the input that is read ahead in search of its end.
    read_ahead: Budget,
    tls: Option<Tls>,
    /// When cancelled, no more input is forwarded.
    draining: CancellationToken,
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

impl Standby {
    pub(super) fn new(config: &Config, view: watch::Receiver<View>, pauses: Arc<Pauses>) -> Self {
        // A client takes two descriptors, there are two ports, and the database needs a few.
        let possible = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft / 5);
        let (read_ahead, tls) = (read_ahead_budget(&config.memory), config.tls.clone());
        Self {
            shared: Arc::new(Shared { view, pauses, read_ahead, tls, draining: CancellationToken::new() }),
            clients: TaskTracker::new(),
            clients_max: config.clients_max.min(possible as usize).min(Semaphore::MAX_PERMITS),
            closed: CancellationToken::new(),
        }
    }

    /// Accepts clients until the future is dropped.
    pub(super) async fn attend(&self, listeners: &ClientListeners) {
        tokio::join!(
            self.pulse(),
            self.accept(&listeners.resp, Protocol::Resp),
            self.accept(&listeners.rest, Protocol::Rest)
        );
    }

    /// Forwards no more input, and waits briefly until the holder has answered the rest.
    pub(super) async fn drain(self) {
        self.shared.draining.cancel();
        self.clients.close();
        let _ = timeout(DRAIN_MAX, self.clients.wait()).await;
    }

    async fn pulse(&self) {
        let pauses = DropGuard::new(&self.shared.pauses, |pauses| pauses.end_pulses());
        loop {
            pauses.pulse();
            tercet_os::beat::sleep(PULSE_INTERVAL).await;
        }
    }

    async fn accept(&self, listener: &TcpListener, protocol: Protocol) {
        let (places, mut view) = (Arc::new(Semaphore::new(self.clients_max)), self.shared.view.clone());
        let queue = AcceptQueue::new(self.shared.pauses.clone());
        let mut following = std::pin::pin!(queue.follow());
        let mut is_overdue = false;
        loop {
            let is_held = view.borrow_and_update().holder.is_some();
            is_overdue &= !is_held;
            if protocol == Protocol::Resp && !is_held && !is_overdue {
                is_overdue = timeout(VACANCY_MAX, view.wait_for(|view| view.holder.is_some())).await.is_err();
                continue;
            }
            let (client, remote) = tokio::select! {
                biased;
                Ok(_) = view.wait_for(|view| view.holder.is_some() != is_held) => continue,
                accepted = listener.accept() => accepted,
                () = &mut following => return,
            };
            let Ok(place) = places.clone().try_acquire_owned() else { continue };
            let (shared, stale) = (self.shared.clone(), queue.accepted());
            self.clients.spawn(self.closed.clone().run_until_cancelled_owned(async move {
                // The errors are those of a client or a holder that has left.
                let _ = shared.serve(client, remote, protocol, stale).await;
                drop(place);
            }));
        }
    }
}

impl Shared {
    async fn serve(
        &self,
        client: TcpStream,
        remote: SocketAddr,
        protocol: Protocol,
        stale: StaleInput,
    ) -> io::Result<()> {
        let mut start = [0; START_BYTES];
        if protocol == Protocol::Rest || self.must_keep_plain_out(&self.view.borrow()) {
            timeout(TIMEOUT, client.peek(&mut start)).await??;
        }
        let (view, reached) = (self.view.borrow().clone(), client.local_addr()?.ip());
        let target = |protocol: Protocol| {
            let holder = view.holder.as_ref()?;
            Some((holder.target(protocol.listener(&holder.note), reached)?, holder.note.id))
        };
        let lacks_tls = self.must_keep_plain_out(&view) && start[0] != HANDSHAKE_RECORD;
        let is_for_standby = is_about_process(&start) || view.outage.is_some() && is_get(&start, "/readyz");
        if let Some((target, id)) = target(protocol).filter(|_| !is_for_standby && !lacks_tls)
            && let Ok(Ok(holder)) = timeout(TIMEOUT, owner::connect_for(&client, target)).await
        {
            return self.forward(self.pipe(client, holder, protocol, stale)?, id).await;
        }
        // The holder's REST port may be closed to this machine, or to this client, while its Redis port is open.
        let is_ready = view.outage.is_none()
            && target(Protocol::Resp).is_some()
            && (lacks_tls || target(Protocol::Rest).is_none());
        // Like a frontend, a standby answers health checks that come without TLS.
        let tls = self.tls.clone().filter(|_| !start.starts_with(b"GET "));
        let answered = async {
            let Some(stream) = tercet_tls::handshake(client, remote, tls).await else { return Ok(()) };
            answer(stream, protocol, is_ready, view.outage).await
        };
        timeout(TIMEOUT, answered).await?
    }

    /// Whether this process requires TLS, and the holder is not known to.
    fn must_keep_plain_out(&self, view: &View) -> bool {
        let terms = view.holder.as_ref().and_then(|holder| holder.note.terms());
        self.tls.as_ref().is_some_and(Tls::is_required) && !terms.is_some_and(Terms::requires_tls)
    }

    fn pipe(
        &self,
        client: TcpStream,
        holder: TcpStream,
        protocol: Protocol,
        stale: StaleInput,
    ) -> io::Result<Pipe> {
        for stream in [&client, &holder] {
            stream.set_nodelay(true)?;
            stream.set_keepalive(KEEPALIVE)?;
        }
        // No reply can be added to a connection that may be encrypted.
        let is_plain_resp = protocol == Protocol::Resp && self.tls.is_none();
        let last_reply = if is_plain_resp { format!("-{GIVEN_UP}\r\n") } else { String::new() };
        let client = Socket::new(client, self.read_ahead.clone()).with_stale_input(stale);
        Ok(Pipe::new(client, holder, last_reply.as_bytes()))
    }

    /// Runs a pipe until it is over, or another process serves than the one whose note has this `id`.
    async fn forward(&self, mut pipe: Pipe, id: u64) -> io::Result<()> {
        let (mut view, mut resumed) = (self.view.clone(), self.pauses.subscribe());
        let mut is_draining = false;
        loop {
            let View { holder, is_silent, .. } = view.borrow_and_update().clone();
            if holder.is_some_and(|holder| holder.note.id != id) {
                return Ok(());
            }
            tokio::select! {
                biased;
                ended = poll_fn(|cx| pipe.poll(cx, is_silent)) => return ended,
                Ok(()) = view.changed() => {}
                Ok(()) = resumed.changed() => {}
                () = self.draining.cancelled(), if !is_draining => {
                    is_draining = true;
                    pipe.end_input();
                }
            }
        }
    }
}

/// Whether an HTTP request that begins with `start` asks about this process, and must not be forwarded.
fn is_about_process(start: &[u8]) -> bool {
    is_get(start, "/healthz") || is_get(start, "/metrics")
}

fn is_get(start: &[u8], path: &str) -> bool {
    let rest = start.strip_prefix(b"GET ").and_then(|rest| rest.strip_prefix(path.as_bytes()));
    matches!(rest, Some([b' ' | b'?', ..]))
}

/// Gives a client that is not forwarded its one answer, and closes the connection.
async fn answer<S>(
    mut stream: S,
    protocol: Protocol,
    is_ready: bool,
    outage: Option<Outage>,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let (mut start, reason) = ([0; START_BYTES], outage::line(outage));
    let text = match protocol {
        Protocol::Resp => format!("-LOADING {reason}\r\n"),
        Protocol::Rest => {
            stream.read_exact(&mut start).await?;
            match is_get(&start, "/") && accepts_html(AsyncReadExt::chain(&start[..], &mut stream)).await? {
                true => page(outage),
                false => response(&start, is_ready, reason),
            }
        }
    };
    stream.write_all(text.as_bytes()).await?;
    stream.shutdown().await?;
    // Closing with unread input would reset the connection, and the client might never see the answer.
    io::copy(&mut stream, &mut io::sink()).await.map(drop)
}

/// Reads a request's head, and returns whether a browser has sent it.
async fn accepts_html(stream: impl AsyncRead + Unpin) -> io::Result<bool> {
    let mut lines = BufReader::new(stream.take(HEAD_BYTES_MAX)).split(b'\n');
    while let Some(line) = lines.next_segment().await?.filter(|line| !line.trim_ascii().is_empty()) {
        let line = String::from_utf8_lossy(&line).to_ascii_lowercase();
        if line.starts_with("accept:") && line.contains("text/html") {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the response with the page that explains the outage, and gives way to the status page when that is over.
fn page(outage: Option<Outage>) -> String {
    let (headers, page) = tercet_rest::api::outage_page(outage::explanation(outage));
    let headers = String::from_iter(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
    let length = page.len();
    format!(
        "HTTP/1.1 503 Service Unavailable\r\n{headers}content-length: {length}\r\nconnection: close\r\n\r\n{page}"
    )
}

fn response(start: &[u8], is_ready: bool, reason: &str) -> String {
    let (status, body) = if is_get(start, "/healthz") || is_ready && is_get(start, "/readyz") {
        ("200 OK", "ok")
    } else if is_get(start, "/metrics") {
        ("200 OK", "tercet_frontend_active 0")
    } else {
        ("503 Service Unavailable", reason)
    };
    let length = body.len() + 1;
    format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::holder::tests::holder_at;
    use crate::outage::{LOGIN_REFUSED, WAITING};

    #[test]
    fn a_standby_without_a_holder_is_alive_and_serves_nothing() {
        let status = |start: &str, is_ready| response(start.as_bytes(), is_ready, WAITING)[9..12].to_owned();
        assert_eq!([status("GET /healthz HTT", false), status("GET /readyz?scop", true)], ["200", "200"]);
        for start in ["GET /readyz HTTP", "GET /healthz/x H", "POST /healthz HT", "GET /v1/kv/a HTT", ""] {
            assert_eq!(status(start, false), "503", "{start}");
        }
    }

    /// A standby without a holder, and the listener of the holder that it may get.
    struct Rig {
        config: Config,
        view: watch::Sender<View>,
        pauses: Arc<Pauses>,
        holder: tokio::net::TcpListener,
    }

    impl Rig {
        async fn start() -> Self {
            let mut config = Config::new(Vec::new());
            (config.resp_listen, config.rest_listen) =
                (([127, 0, 0, 1], 0).into(), ([127, 0, 0, 1], 0).into());
            let listeners = ClientListeners::open(&mut config).await.unwrap();
            let (view, pauses) = (watch::Sender::default(), Arc::<Pauses>::default());
            let standby = Standby::new(&config, view.subscribe(), pauses.clone());
            tokio::spawn(async move { standby.attend(&listeners).await });
            Self { config, view, pauses, holder: tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap() }
        }

        fn end_vacancy(&self) {
            self.pauses.note_pause();
            self.view.send_modify(|view| view.holder = Some(holder_at(self.holder.local_addr().unwrap())));
        }

        /// Connects a client, and returns it with the holder's end of its pipe, once its first bytes have passed.
        async fn connect(&self, address: SocketAddr) -> [tokio::net::TcpStream; 2] {
            let client = send(address, "first").await;
            let (mut forwarded, _) = self.holder.accept().await.unwrap();
            forwarded.read_exact(&mut [0; 5]).await.unwrap();
            [client, forwarded]
        }
    }

    async fn send(address: SocketAddr, text: &str) -> tokio::net::TcpStream {
        let mut client = tokio::net::TcpStream::connect(address).await.unwrap();
        client.write_all(text.as_bytes()).await.unwrap();
        client
    }

    async fn read_to_end(mut stream: tokio::net::TcpStream) -> String {
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test(start_paused = true)]
    async fn a_redis_client_is_told_to_retry_only_after_a_vacancy_has_lasted() {
        let (rig, began) = (Rig::start().await, tokio::time::Instant::now());
        let reply = read_to_end(send(rig.config.resp_listen, "").await).await;
        assert!(reply == format!("-LOADING {WAITING}\r\n") && began.elapsed() >= VACANCY_MAX, "{reply}");
    }

    #[tokio::test(start_paused = true)]
    async fn clients_are_told_that_the_login_at_the_database_is_refused() {
        let rig = Rig::start().await;
        rig.view.send_modify(|view| view.outage = Some(Outage::LoginRefused));
        let reply = read_to_end(send(rig.config.resp_listen, "").await).await;
        assert_eq!(reply, format!("-LOADING {LOGIN_REFUSED}\r\n"));
        tokio::time::resume();
        let reply =
            read_to_end(send(rig.config.rest_listen, "GET /admin/status HTTP/1.1\r\n\r\n").await).await;
        assert!(reply.starts_with("HTTP/1.1 503") && reply.contains(LOGIN_REFUSED), "{reply}");
    }

    #[tokio::test]
    async fn only_a_browser_gets_the_page_that_explains_an_outage() {
        let rig = Rig::start().await;
        rig.view.send_modify(|view| view.outage = Some(Outage::Unreachable));
        for (target, headers, expected) in [
            ("/", "Host: a\r\nAccept: text/html,*/*\r\n", "cannot reach its PostgreSQL"),
            ("/", "Accept: text/html\r\n", "cannot reach its PostgreSQL"),
            ("/?", "accept: text/html\r\n", "cannot reach its PostgreSQL"),
            ("/?key=a&db=3", "accept: text/html\r\n", "cannot reach its PostgreSQL"),
            ("/", "Accept: */*\r\n", WAITING),
            ("/", "", WAITING),
            ("/v1/kv/a", "Accept: text/html\r\n", WAITING),
        ] {
            let request = format!("GET {target} HTTP/1.1\r\n{headers}\r\n");
            let reply = read_to_end(send(rig.config.rest_listen, &request).await).await;
            assert!(reply.starts_with("HTTP/1.1 503") && reply.contains(expected), "{request}");
        }
    }

    #[tokio::test]
    async fn input_that_has_waited_through_a_vacancy_is_forwarded_only_if_its_client_has_stayed() {
        let rig = Rig::start().await;
        let mut gone = send(rig.config.resp_listen, &"old".repeat(20_000)).await;
        gone.shutdown().await.unwrap();
        rig.end_vacancy();
        assert_eq!(read_to_end(rig.holder.accept().await.unwrap().0).await, "");
        assert_eq!(read_to_end(gone).await, format!("-{GIVEN_UP}\r\n"));

        rig.view.send_modify(|view| view.holder = None);
        let _stayed = send(rig.config.resp_listen, "new").await;
        rig.end_vacancy();
        assert_eq!(rig.holder.accept().await.unwrap().0.read_u8().await.unwrap(), b'n');
    }

    #[tokio::test]
    async fn input_that_has_waited_through_a_pause_is_dropped_in_every_protocol() {
        let rig = Rig::start().await;
        rig.end_vacancy();
        for address in [rig.config.resp_listen, rig.config.rest_listen] {
            let [client, forwarded] = rig.connect(address).await;
            // The standby shares this thread, so it does not run until the next wait.
            let mut client = client.into_std().unwrap();
            std::io::Write::write_all(&mut client, b"old").unwrap();
            drop(client);
            rig.pauses.note_pause();
            assert_eq!(read_to_end(forwarded).await, "");
        }
    }

    #[tokio::test]
    async fn the_connection_to_a_silent_holder_is_reset_once_its_client_has_closed() {
        let rig = Rig::start().await;
        rig.end_vacancy();
        let [mut client, forwarded] = rig.connect(rig.config.resp_listen).await;
        rig.view.send_modify(|view| view.is_silent = true);
        client.shutdown().await.unwrap();
        assert_eq!(read_to_end(client).await, "");
        forwarded.ready(io::Interest::ERROR).await.unwrap();
    }
}
