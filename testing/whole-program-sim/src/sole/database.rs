//! The simulated database server, and the connections to it.
//!
//! A *statement* is a closure that runs on the server. Only its number travels over the simulated network, and comes back
//! when it has run. So cuts, pauses and crashes treat statements and their answers as they would treat real ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tercet_common::home::Home;
use tercet_os::net::{TcpListener, TcpStream};
use tercet_worker::store::{Flaw, SILENCE_MAX, StoreError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::notices::Notices;
use crate::disk::Disk;
use crate::os::network::{self, ip};
use crate::os::random::within;
use crate::scenario::Scenario;
use crate::scenes::copies::Method;
use crate::trace::note;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(6);

/// What a connection is for. Its value is the port that it goes to.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    /// The connection may hold the lock, and is ended if it is silent.
    Control = 5_432,
    /// The connection stands for a worker's pools. Its statements take time, and end in any order.
    Pool = 5_433,
}

type Statement = Box<dyn FnOnce(&Database, SocketAddr) + Send>;

/// The database, which outlives the runs of its server.
pub(crate) struct Database {
    pub(super) machine: usize,
    pub(super) disk: Disk,
    pub(super) state: Mutex<State>,
    commit_millis_max: u64,
    /// The statements that have been sent and have not run, by number.
    statements: Mutex<BTreeMap<u64, Statement>>,
    last_statement: AtomicU64,
}

pub(super) struct State {
    /// The client's address of the connection that holds the lock.
    pub(super) lock: Option<SocketAddr>,
    /// The database's home. The number of its oldest table stands for those of all tables, which a restore changes.
    pub(super) home: Home,
    /// A random name for the present run of the server.
    pub(super) server: u64,
    pub(super) notices: Notices,
    /// The state of the schema while a restore is under way.
    pub(super) flaw: Option<Flaw>,
}

impl State {
    fn new(home: Home, notices: Notices) -> Self {
        Self { lock: None, home, server: 0, notices, flaw: None }
    }
}

impl Database {
    pub(super) fn new(scenario: &Scenario, disk: &Disk) -> Self {
        Self {
            machine: scenario.worker_machines().start,
            disk: disk.clone(),
            state: Mutex::new(State::new(disk.home, Notices::default())),
            commit_millis_max: scenario.commit_millis_max,
            statements: Mutex::default(),
            last_statement: AtomicU64::new(0),
        }
    }

    /// Returns a copy of this database, whose server runs on `machine`.
    pub(super) fn copy(&self, method: Method, machine: usize, name: &str) -> Self {
        let state = self.state.lock();
        Self {
            machine,
            disk: self.disk.copy(name),
            state: Mutex::new(State::new(method.home_of_copy(state.home), state.notices.clone())),
            commit_millis_max: self.commit_millis_max,
            statements: Mutex::default(),
            last_statement: AtomicU64::new(0),
        }
    }

    /// Returns the machine of the process that holds the lock.
    pub(super) fn holder(&self) -> Option<usize> {
        self.state.lock().lock.map(|client| network::machine(client.ip()))
    }

    fn address(&self, role: Role) -> SocketAddr {
        SocketAddr::new(ip(self.machine), role as u16)
    }

    /// Runs the server until its process is killed. The lock of an earlier run is gone.
    pub(crate) async fn run(self: Arc<Self>) {
        self.disk.memory.lose();
        {
            let mut state = self.state.lock();
            (state.lock, state.server) = (None, within(0..u64::MAX));
        }
        tokio::join!(self.accept(Role::Control), self.accept(Role::Pool));
    }

    async fn accept(self: &Arc<Self>, role: Role) {
        let listener = TcpListener::bind(self.address(role)).await.expect("the port is free");
        loop {
            let (stream, client) = listener.accept().await;
            tokio::spawn(self.clone().attend(stream, client, role));
        }
    }

    async fn attend(self: Arc<Self>, stream: TcpStream, client: SocketAddr, role: Role) {
        let ((mut input, mut output), (answer, mut answers)) =
            (tokio::io::split(stream), mpsc::unbounded_channel());
        let silence_max = if role == Role::Control { SILENCE_MAX } else { Duration::from_hours(1) };
        let reading = async {
            while let Ok(Ok(number)) = timeout(silence_max, input.read_u64()).await {
                let (database, answer) = (self.clone(), answer.clone());
                let statement = self.statements.lock().remove(&number).expect("each is sent once");
                if role == Role::Control {
                    statement(&database, client);
                    _ = answer.send(number);
                    continue;
                }
                // The statement runs even if its client has left meanwhile.
                tokio::spawn(async move {
                    let half = async || {
                        if let millis @ 1.. = within(0..=database.commit_millis_max / 2) {
                            sleep(Duration::from_millis(millis)).await;
                        }
                    };
                    half().await;
                    statement(&database, client);
                    half().await;
                    _ = answer.send(number);
                });
            }
        };
        let writing = async {
            while let Some(number) = answers.recv().await
                && output.write_u64(number).await.is_ok()
            {}
        };
        tokio::select! {
            () = reading => {}
            () = writing => {}
        }
        if self.state.lock().lock.take_if(|holder| *holder == client).is_some() {
            note!("the lock of {client} is released");
        }
    }
}

/// A process's connection to the database.
pub(super) struct Connection {
    database: Arc<Database>,
    sent: mpsc::UnboundedSender<(u64, oneshot::Sender<()>)>,
    /// Cancelled when the connection has ended. Cancelling it ends the connection, and all that share the token.
    pub(super) lost: CancellationToken,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.lost.cancel();
    }
}

pub(super) fn unreachable(why: &str) -> StoreError {
    StoreError::Unreachable(why.into())
}

impl Connection {
    pub(super) async fn open(
        database: &Arc<Database>,
        role: Role,
        lost: CancellationToken,
    ) -> Result<Self, StoreError> {
        let connected =
            timeout(CONNECT_TIMEOUT, TcpStream::connect(&database.address(role).to_string())).await;
        let Ok(Ok(stream)) = connected else { return Err(unreachable("no connection")) };
        let (sent, mut to_send) = mpsc::unbounded_channel::<(u64, oneshot::Sender<()>)>();
        let guard = lost.clone().drop_guard();
        tokio::spawn(lost.clone().run_until_cancelled_owned(async move {
            let ((mut input, mut output), waiting) = (tokio::io::split(stream), Mutex::new(BTreeMap::new()));
            let writing = async {
                while let Some((number, answer)) = to_send.recv().await {
                    waiting.lock().insert(number, answer);
                    _ = output.write_u64(number).await;
                }
            };
            let reading = async {
                while let Ok(number) = input.read_u64().await {
                    _ = waiting.lock().remove(&number).expect("each is answered once").send(());
                }
            };
            tokio::select! {
                () = writing => {}
                () = reading => {}
            }
            drop(guard);
        }));
        Ok(Self { database: database.clone(), sent, lost })
    }

    /// Runs `statement` on the server, which gives it the client's address. If no answer comes within `patience`, the
    /// connection is lost.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        patience: Duration,
        statement: impl FnOnce(&Database, SocketAddr) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let ((keep, mut result), (answer, answered)) = (oneshot::channel(), oneshot::channel());
        let number = self.database.last_statement.fetch_add(1, Ordering::Relaxed);
        let statement: Statement =
            Box::new(move |database, client| _ = keep.send(statement(database, client)));
        self.database.statements.lock().insert(number, statement);
        _ = self.sent.send((number, answer));
        if let Ok(Ok(())) = timeout(patience, answered).await {
            return Ok(result.try_recv().expect("a statement runs before it is answered"));
        }
        self.lost.cancel();
        Err(unreachable("the connection has ended, or has fallen silent"))
    }
}
