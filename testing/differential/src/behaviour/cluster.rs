//! The cluster against which client behaviours are tested: two whole frontends and three workers whose disks are in
//! memory, all in this process.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::{join_all, try_join_all};
use tempfile::TempDir;
use tercet_common::WorkerId;
use tercet_config::{Config, RingWorker};
use tercet_frontend::Frontend;
use tercet_harness::resp::Reply;
use tercet_harness::wait::until;
use tercet_tls::authority::Authority;
use tercet_tls::{Files, Mode, Tls};
use tercet_worker::store::memory::MemoryDisk;
use tercet_worker::{Config as WorkerConfig, Worker};
use tokio_util::sync::CancellationToken;

use super::client::{Client, HANG, Route};

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);
pub(super) const POLL: Duration = Duration::from_millis(20);

pub(super) struct Cluster {
    /// The routes to the first frontend without and with TLS, and then those to the second.
    pub(super) routes: Vec<Route>,
    frontends: Vec<Frontend>,
    worker_ids: Vec<WorkerId>,
    workers: Vec<Worker>,
    _certificates: TempDir,
}

impl Cluster {
    /// Starts the two frontends without any worker. They accept clients, but cannot serve until [`Self::start_workers`]
    /// is called.
    pub(super) async fn start_frontends() -> anyhow::Result<Self> {
        let certificates = tempfile::tempdir()?;
        let authority = Authority::open(certificates.path())?;
        let host = authority.issue_host("localhost", &["127.0.0.1".to_owned()], 1)?;
        let client = Tls::load(Files { identity: None, ca: Some(authority.ca()) })?;
        let worker_ids = ["w1", "w2", "w3"].map(WorkerId::new).into_iter().collect::<Result<Vec<_>, _>>()?;
        let member = |id: &WorkerId| RingWorker { id: id.clone(), virtual_nodes: 8, zone: String::new() };
        let config = Config {
            resp_listen: ANY_PORT,
            rest_listen: ANY_PORT,
            grpc_listen: ANY_PORT,
            request_timeout: HANG,
            slow_timeout: HANG,
            tls: Some(Tls::load(Files { ca: None, ..host })?.with_mode(Mode::Allow)),
            ..Config::new(worker_ids.iter().map(member).collect())
        };
        let (mut frontends, mut routes) = (Vec::new(), Vec::new());
        for _ in 0..2 {
            let frontend = Frontend::start(config.clone(), None, CancellationToken::new()).await?;
            for tls in [None, Some(client.clone())] {
                routes.push(route("to a starting frontend", frontend.addresses.resp, tls));
            }
            frontends.push(frontend);
        }
        Ok(Self { routes, frontends, worker_ids, workers: Vec::new(), _certificates: certificates })
    }

    pub(super) async fn start_workers(&mut self) -> anyhow::Result<()> {
        for id in &self.worker_ids {
            let store = Arc::new(MemoryDisk::new(format!("disk-of-{id}")).store());
            let config = WorkerConfig {
                grpc_listen: ANY_PORT,
                metrics_listen: None,
                frontends: self.frontends.iter().map(|it| it.addresses.grpc.to_string()).collect(),
                heartbeat_interval: HEARTBEAT_INTERVAL,
                ..WorkerConfig::new(id.clone(), "")
            };
            self.workers.push(Worker::start(config, store, None).await?);
        }
        Ok(())
    }

    /// Waits until one frontend is active and the other stands by, and names the routes accordingly.
    pub(super) async fn await_standby(&mut self) -> anyhow::Result<()> {
        let mut client = Client::connect(&self.routes[0]).await?;
        let active = until(HANG, POLL, async || {
            let quorum = client.ask("SENTINEL CKQUORUM tercet").await?.to_string();
            ensure!(quorum.starts_with("OK 2"), "no standby is ready: {quorum}");
            client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME tercet").await
        });
        let active = active.await.context("waiting for the standby")?;
        for Route { name, address, tls } in &mut self.routes {
            let own = [address.ip().to_string(), address.port().to_string()].map(Reply::bulk);
            let way = if active == Reply::Array(own.into()) { "directly" } else { "through a standby" };
            *name = route_name(way, tls.is_some());
        }
        Ok(())
    }

    /// Returns one route to each frontend, exactly one of them with TLS. The frontend that gets TLS alternates with
    /// `turn`.
    pub(super) fn pair_of_routes(&self, turn: u64) -> [Route; 2] {
        let places = if turn.is_multiple_of(2) { [0, 3] } else { [1, 2] };
        places.map(|place| self.routes[place].clone())
    }

    pub(super) async fn stop(self) -> anyhow::Result<()> {
        join_all(self.frontends.into_iter().map(Frontend::stop)).await;
        try_join_all(self.workers.into_iter().map(Worker::stop)).await?;
        Ok(())
    }
}

fn route(way: &str, address: SocketAddr, tls: Option<Tls>) -> Route {
    Route { name: route_name(way, tls.is_some()), address, tls }
}

fn route_name(way: &str, has_tls: bool) -> String {
    if has_tls { format!("{way} over TLS") } else { way.to_owned() }
}
