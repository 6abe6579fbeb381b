//! A gateway over an engine in memory, whose operations can be held back, and a client of raw
//! bytes.

use std::sync::Arc;
use std::time::Duration;

use tercet_admission::Budget;
use tercet_common::{Database, Key};
use tercet_config::{Config, Secret};
use tercet_coordinator::gated::{GatedEngine, engine_over};
use tercet_coordinator::memory::MemoryEngine;
use tercet_session::clients::{Peer, Port};
use tercet_session::command::table::TABLE;
use tercet_session::gateway::Gateway;

use crate::connection::{Connection, TURN_MAX};
use crate::handover::Handover;
use crate::socket::{Socket, read_ahead_budget};
use crate::testing::TestClient;

/// A RESP gateway for tests, over an in-memory engine. Clients connect to it through in-memory pipes.
pub(super) struct TestServer {
    pub(super) engine: Arc<GatedEngine>,
    pub(super) gateway: Arc<Gateway>,
    /// How long each connection's commands may compute before it yields, by the real clock.
    pub(super) turn_max: Duration,
}

impl TestServer {
    pub(super) fn new() -> Self {
        Self::with(|_| {})
    }

    /// A server whose connections yield after `turn_max`.
    pub(super) fn with_turns_of(turn_max: Duration) -> Self {
        Self { turn_max, ..Self::new() }
    }

    /// A server whose connections never run out of time. Pausing tokio's clock does not stop a
    /// connection's turn from ending, so a test needs this if it depends on where a pipeline is split.
    pub(super) fn with_endless_turns() -> Self {
        Self::with_turns_of(Duration::from_hours(24))
    }

    pub(super) fn with_password(password: &str) -> Self {
        Self::with(|config| config.password = Some(Secret::new(password)))
    }

    pub(super) fn with(change: impl FnOnce(&mut Config)) -> Self {
        Self::over(MemoryEngine::new(), change)
    }

    /// Creates a server on which both strings and collections are limited to `max` bytes.
    pub(super) fn with_value_bytes_max(max: usize) -> Self {
        Self::over(MemoryEngine::with_value_bytes_max(max), |config| {
            (config.value_bytes_max, config.collection_bytes_max) = (max, max)
        })
    }

    fn over(inner: Arc<MemoryEngine>, change: impl FnOnce(&mut Config)) -> Self {
        let (engine, coordinator) = engine_over(inner);
        let mut config = Config::new(Vec::new());
        change(&mut config);
        let (coordinator, _) = coordinator.with_pools(config.pools).with_test_caches(
            &config.cache_databases,
            config.cache_bytes_max,
            config.cache_policy,
        );
        if !config.cache_databases.is_empty() {
            let keeper = coordinator.clone();
            tokio::spawn(async move { keeper.keep_caches().await });
        }
        let gateway = Arc::new(Gateway::new(Arc::new(config), coordinator, &TABLE, 6379));
        gateway.users.assume_none_are_stored();
        Self { engine, gateway, turn_max: TURN_MAX }
    }

    pub(super) fn connect(&self) -> TestClient {
        self.connect_within(read_ahead_budget(&self.gateway.config.memory))
    }

    /// Connects a client whose socket reads ahead within this budget.
    pub(super) fn connect_within(&self, read_ahead: Budget) -> TestClient {
        let peer = Peer {
            remote: "127.0.0.1:5000".into(),
            local: "127.0.0.1:6379".into(),
            fd: 8,
            ..Peer::default()
        };
        self.serve(peer, read_ahead)
    }

    pub(super) async fn connect_resp3(&self) -> TestClient {
        let mut client = self.connect();
        client.ask("CLIENT REPLY SKIP\r\nHELLO 3\r\nPING", "+PONG\r\n").await;
        client
    }

    /// Connects a client that the server takes to come from the address `remote`. Like every test client, it
    /// uses an in-memory pipe.
    pub(super) fn connect_from(&self, remote: &str) -> TestClient {
        self.connect_as(Peer { remote: remote.into(), ..Peer::default() })
    }

    pub(super) fn connect_to(&self, port: Port) -> TestClient {
        self.connect_as(Peer { port, ..Peer::default() })
    }

    pub(super) fn connect_as(&self, peer: Peer) -> TestClient {
        self.serve(peer, read_ahead_budget(&self.gateway.config.memory))
    }

    /// Connects a client that is handed over when the gateway leaves.
    pub(super) async fn connect_movable(&self) -> TestClient {
        let (stream, theirs) = tokio::io::duplex(64 * 1024);
        let socket = Socket::new(theirs, read_ahead_budget(&self.gateway.config.memory));
        let arrival = Handover::default().arrival();
        let connection =
            Connection::arrive(socket, self.gateway.clone(), Peer::default(), arrival).await.unwrap();
        TestClient { stream, task: tokio::spawn(connection.run()) }
    }

    fn serve(&self, peer: Peer, read_ahead: Budget) -> TestClient {
        let (stream, theirs) = tokio::io::duplex(64 * 1024);
        let (socket, registration) = (Socket::new(theirs, read_ahead), self.gateway.clients.enter(peer));
        let connection = Connection::new(socket, self.gateway.clone(), registration);
        TestClient { stream, task: tokio::spawn(connection.with_turn_max(self.turn_max).run()) }
    }

    /// Keeps another client's commands in flight until the result is dropped, so that lone writes expect company.
    pub(super) async fn keep_busy(&self) -> impl Sized + use<> {
        let key = Key::new(Database::ZERO, "kept-busy").expect("this key is valid");
        let held = self.gateway.coordinator.begin(vec![key]).await.expect("the key is free");
        let (mut client, submitted) = (self.connect(), self.engine.submitted());
        client.send("INCR kept-busy\r\n".repeat(8)).await;
        self.engine.until_submitted(submitted + 1).await;
        (held, client)
    }

    /// Returns a server with a new gateway over the same engine and data, as after a restart of the frontend.
    pub(super) fn restarted(&self) -> Self {
        let old = &self.gateway;
        let gateway = Gateway::new(old.config.clone(), old.coordinator.clone(), old.table(), 6379);
        Self { engine: self.engine.clone(), gateway: Arc::new(gateway), turn_max: self.turn_max }
    }
}
