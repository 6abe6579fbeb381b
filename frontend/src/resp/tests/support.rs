//! A gateway over an engine in memory, whose operations can be held back, and a client of raw
//! bytes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tercet_common::Key;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::Config;
use crate::config::Secret;
use crate::coordinator::engine::{Engine, Operations};
use crate::coordinator::memory::MemoryEngine;
use crate::coordinator::transaction::{Intent, Locked, Need};
use crate::coordinator::{Coordinator, Op, OpError};
use crate::resp::connection::{Connection, End};
use crate::session::clients::Peer;
use crate::session::command::table::TABLE;
use crate::session::gateway::Gateway;

/// A wait that ends only when a test has failed.
pub(crate) const HANG: Duration = Duration::from_secs(30);

type Start = Box<dyn FnOnce(&MemoryEngine) + Send>;

/// An engine that can keep operations and transactions waiting.
pub(crate) struct GatedEngine {
    pub(crate) inner: Arc<MemoryEngine>,
    held: Mutex<Option<VecDeque<Start>>>,
    submitted: watch::Sender<usize>,
}

impl GatedEngine {
    pub(crate) fn coordinator(self: &Arc<Self>) -> Coordinator {
        Coordinator::new(self.engine())
    }

    pub(super) fn engine(self: &Arc<Self>) -> Engine {
        Engine { operations: self.clone(), ..self.inner.clone().into() }
    }

    pub(crate) fn hold(&self) {
        self.held.lock().get_or_insert_default();
    }

    /// Lets the oldest operation through.
    pub(super) fn release_one(&self) {
        let op = self.held.lock().as_mut().and_then(VecDeque::pop_front);
        op.expect("an operation is held")(&self.inner);
    }

    /// Opens the gate for later operations. Those that are held pass when the result is called.
    pub(crate) fn set_aside(&self) -> impl FnOnce() + use<> {
        let held = self.held.lock().take();
        let inner = self.inner.clone();
        move || held.into_iter().flatten().for_each(|op| op(&inner))
    }

    pub(crate) fn release(&self) {
        self.set_aside()();
    }

    pub(crate) fn submitted(&self) -> usize {
        *self.submitted.borrow()
    }

    /// Waits until this many operations have been submitted in all.
    pub(crate) async fn until_submitted(&self, count: usize) {
        let mut submitted = self.submitted.subscribe();
        let wait = submitted.wait_for(|n| *n >= count);
        tokio::time::timeout(HANG, wait).await.expect("operations are submitted").unwrap();
    }

    fn pass(&self, op: Start) {
        let mut held = self.held.lock();
        match &mut *held {
            Some(queue) => queue.push_back(op),
            None => op(&self.inner),
        }
        drop(held);
        self.submitted.send_modify(|n| *n += 1);
    }
}

impl Operations for GatedEngine {
    fn submit(&self, op: Op) {
        self.pass(Box::new(|engine| engine.submit(op)));
    }

    fn begin(
        &self,
        keys: Vec<Key>,
        need: Need,
        intent: Intent,
    ) -> BoxFuture<'static, Result<Locked, OpError>> {
        let (tell, told) = tokio::sync::oneshot::channel();
        self.pass(Box::new(move |engine| drop(tell.send(engine.begin(keys, need, intent)))));
        Box::pin(async { tokio::task::unconstrained(told).await.map_err(|_| OpError::MOVING)?.await })
    }

    fn pieces_moved(&self) -> u64 {
        self.inner.pieces_moved()
    }
}

/// A gateway to which clients connect by pipes.
pub(super) struct TestServer {
    pub(super) engine: Arc<GatedEngine>,
    pub(super) gateway: Arc<Gateway>,
}

impl TestServer {
    pub(super) fn new() -> Self {
        Self::with(|_| {})
    }

    pub(super) fn with_password(password: &str) -> Self {
        Self::with(|config| config.password = Some(Secret::new(password)))
    }

    pub(super) fn with(change: impl FnOnce(&mut Config)) -> Self {
        let (engine, coordinator) = engine();
        let mut config = Config::new(Vec::new());
        change(&mut config);
        let gateway = Arc::new(Gateway::new(Arc::new(config), coordinator, &TABLE, 6379));
        gateway.users.assume_none_are_stored();
        Self { engine, gateway }
    }

    pub(super) fn connect(&self) -> TestClient {
        let (connection, stream) = self.connection();
        TestClient { stream, task: tokio::spawn(connection.run()) }
    }

    pub(super) async fn connect_resp3(&self) -> TestClient {
        let mut client = self.connect();
        client.ask("CLIENT REPLY SKIP\r\nHELLO 3\r\nPING", "+PONG\r\n").await;
        client
    }

    /// Over a pipe like all others, but labelled with this address.
    pub(super) fn connect_from(&self, remote: &str) -> TestClient {
        let (stream, theirs) = tokio::io::duplex(64 * 1024);
        let registration = self.gateway.clients.enter(Peer { remote: remote.into(), ..Peer::default() });
        TestClient {
            stream,
            task: tokio::spawn(Connection::new(theirs, self.gateway.clone(), registration).run()),
        }
    }

    pub(super) fn connection(&self) -> (Connection<DuplexStream>, DuplexStream) {
        let (ours, theirs) = tokio::io::duplex(64 * 1024);
        let peer = Peer {
            remote: "127.0.0.1:5000".into(),
            local: "127.0.0.1:6379".into(),
            fd: 8,
            ..Peer::default()
        };
        let registration = self.gateway.clients.enter(peer);
        (Connection::new(theirs, self.gateway.clone(), registration), ours)
    }
}

pub(crate) fn engine() -> (Arc<GatedEngine>, Coordinator) {
    let engine = Arc::new(GatedEngine {
        inner: MemoryEngine::new(),
        held: Mutex::default(),
        submitted: watch::Sender::new(0),
    });
    (engine.clone(), engine.coordinator())
}

/// An array (`*`) or push (`>`) of bulk strings. A word that starts with `:` is an integer.
pub(crate) fn frame(kind: char, words: &str) -> String {
    let item = |word: &str| match word.starts_with(':') {
        true => format!("{word}\r\n"),
        false => format!("${}\r\n{word}\r\n", word.len()),
    };
    let items: Vec<String> = words.split(' ').map(item).collect();
    format!("{kind}{}\r\n{}", items.len(), items.concat())
}

/// A client of raw bytes.
pub(crate) struct TestClient {
    pub(super) stream: DuplexStream,
    task: JoinHandle<End>,
}

impl TestClient {
    /// A client whose other end is served by `server`.
    pub(crate) fn over(stream: DuplexStream, server: impl Future<Output = ()> + Send + 'static) -> Self {
        Self {
            stream,
            task: tokio::spawn(async {
                server.await;
                End::Closed
            }),
        }
    }

    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).await.unwrap();
    }

    /// The next bytes must be these.
    pub(crate) async fn expect(&mut self, reply: impl AsRef<[u8]>) {
        let mut got = vec![0; reply.as_ref().len()];
        let read = tokio::time::timeout(HANG, self.stream.read_exact(&mut got)).await;
        let ended = read.unwrap_or_else(|_| panic!("no reply; expected {}", reply.as_ref().escape_ascii()));
        assert!(ended.is_ok(), "the connection ended; expected {}", reply.as_ref().escape_ascii());
        assert_eq!(got.escape_ascii().to_string(), reply.as_ref().escape_ascii().to_string());
    }

    /// Sends a line and expects `OK`.
    pub(crate) async fn ok(&mut self, line: &str) {
        self.ask(line, "+OK\r\n").await;
    }

    /// No push may be waiting.
    pub(crate) async fn expect_nothing(&mut self) {
        self.ask("PING", "+PONG\r\n").await;
    }

    /// The next line, without its end.
    pub(crate) async fn line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let byte = tokio::time::timeout(HANG, self.stream.read_u8()).await.expect("a reply");
            line.push(byte.unwrap());
        }
        String::from_utf8(line).unwrap().trim_end().to_owned()
    }

    /// Sends a line and expects a reply.
    pub(crate) async fn ask(&mut self, line: &str, reply: &str) {
        self.send(format!("{line}\r\n")).await;
        self.expect(reply).await;
    }

    /// Sends a line; the bulk string or verbatim text that comes back.
    pub(super) async fn ask_text(&mut self, line: &str) -> String {
        self.send(format!("{line}\r\n")).await;
        let header = self.line().await;
        let len: usize = header[1..].trim().parse().unwrap_or_else(|_| panic!("{header}"));
        let mut body = vec![0; len + 2];
        self.stream.read_exact(&mut body).await.unwrap();
        String::from_utf8(body).unwrap().trim_end_matches("\r\n").to_owned()
    }

    /// Closes the sending half and reads all that still comes.
    pub(crate) async fn finish(mut self) -> (String, End) {
        self.stream.shutdown().await.unwrap();
        self.closed().await
    }

    /// Reads all until the server closes.
    pub(crate) async fn closed(mut self) -> (String, End) {
        let mut rest = Vec::new();
        let read = tokio::time::timeout(HANG, self.stream.read_to_end(&mut rest)).await;
        read.expect("the connection ends").unwrap();
        drop(self.stream);
        (String::from_utf8_lossy(&rest).replace("\r\n", "\n"), self.task.await.unwrap())
    }
}
