//! Starts Tercet's RESP gateway over an in-memory engine in this process, for the comparisons that need no cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, ensure};
use tercet_common::Database;
use tercet_config::Config;
use tercet_coordinator::Coordinator;
use tercet_coordinator::memory::MemoryEngine;
use tercet_harness::peer::Peer;
use tercet_harness::resp::Reply;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The engine that has the keys of all databases.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
pub enum Engine {
    /// The stand-in for the workers, which keeps durable keys
    #[default]
    Durable,
    /// The engine of the databases that are caches
    Cache,
}

impl Engine {
    pub const ALL: [Self; 2] = [Self::Durable, Self::Cache];
}

pub struct Tercet {
    pub address: SocketAddr,
    _shutdown: DropGuard,
    _runtime: Runtime,
}

impl Tercet {
    pub fn start(engine: Engine, value_bytes_max: usize) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", 0)))?;
        let address = listener.local_addr()?;
        let mut config = Config::new(Vec::new());
        config.value_bytes_max = value_bytes_max;
        let mut coordinator = Coordinator::new(MemoryEngine::with_value_bytes_max(value_bytes_max));
        if let Engine::Cache = engine {
            config.cache_databases = (0..config.databases).filter_map(Database::new).collect();
            // Redis has no limit here, so nothing may be evicted.
            (coordinator, _) =
                coordinator.with_test_caches(&config.cache_databases, usize::MAX, config.cache_policy);
            let keeper = coordinator.clone();
            runtime.spawn(async move { keeper.keep_caches().await });
        }
        let shutdown = CancellationToken::new();
        runtime.spawn(tercet_resp::serve(listener, Arc::new(config), coordinator, shutdown.clone()));
        Ok(Self { address, _shutdown: shutdown.drop_guard(), _runtime: runtime })
    }
}

/// Connects to a Tercet that is about to be flushed. Refuses one that has keys in any database.
pub fn connect_to_empty(address: SocketAddr) -> anyhow::Result<Peer> {
    let mut peer = Peer::tcp(address).with_context(|| format!("connecting to {address}"))?;
    for next in 1_u32.. {
        let size = peer.call(&["DBSIZE"])?;
        ensure!(
            size == Reply::Integer(0),
            "this test deletes everything and needs an empty Tercet, but DBSIZE at {address} is {size}"
        );
        if let Reply::Error(_) = peer.call(&["SELECT", &next.to_string()])? {
            break;
        }
    }
    peer.call(&["SELECT", "0"])?;
    Ok(peer)
}
