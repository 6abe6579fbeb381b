//! What a seed draws first: the cluster, its settings, and which faults and clients there are.
//!
//! Each seed leaves out most kinds of faults and some clients, so that the others meet more often.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use tercet_common::{PARTITIONS, WorkerId};
use tercet_config::{Config, RingWorker, Secret};
use tercet_worker::Config as WorkerConfig;

use crate::faults::Fault;
use crate::os::network::ip;
use crate::os::random::{chance, millis, pick, within};

const CLUSTER_SECRET: &str = "simulated";
const VIRTUAL_NODES: u32 = 8;

/// Machines are numbered: the frontends, then the workers, then the one of all clients.
#[derive(Debug)]
pub(crate) struct Scenario {
    pub(crate) frontends: usize,
    pub(crate) workers: usize,
    pub(crate) shards: u16,
    pub(crate) faults: Vec<Fault>,
    /// For how long faults begin.
    pub(crate) length: Duration,
    pub(crate) latency_units_max: u32,
    pub(crate) commit_millis_max: u64,
    pub(crate) statement_timeout: Duration,
    pub(crate) slow_timeout: Duration,
    request_timeout: Duration,
    replica_timeout: Duration,
    heartbeat_interval: Duration,
    scrub_interval: Duration,
    has_owner_cache: bool,
    /// By frontend.
    read_leases: Vec<Duration>,
    pub(crate) clients: Clients,
}

#[derive(Debug)]
pub(crate) struct Clients {
    /// How many use strings, and how many use lists as queues of jobs.
    pub(crate) of_strings: usize,
    pub(crate) of_queues: usize,
    /// How many write and search documents.
    pub(crate) of_documents: usize,
    /// A further queue has one producer and one consumer.
    pub(crate) hand_jobs_over: bool,
    pub(crate) flush: bool,
    /// There are so many keys that a flush does not delete them one by one.
    pub(crate) fill: bool,
    /// They use two databases, and swap them. Never with several shards.
    pub(crate) swap: bool,
    pub(crate) change_users: bool,
    pub(crate) change_functions: bool,
    pub(crate) publish: bool,
}

impl Scenario {
    pub(crate) fn draw() -> Self {
        let (frontends, workers, shards) =
            (pick(&[1, 2, 2, 3, 3]), pick(&[3, 3, 4]), pick(&[1, 1, 1, 2, 2, 3]));
        let mut faults = Fault::ALL.to_vec();
        let share = pick(&[0.15, 0.25, 0.4]);
        faults.retain(|fault| chance(share * fault.weight()));
        let request_timeout = pick(&[500, 500, 1_000, 2_500].map(Duration::from_millis));
        let flush = chance(0.5);
        let lease_millis: &[u64] = if chance(0.5) { &[0] } else { &[0, 100, 1_000, 3_000] };
        Self {
            frontends,
            workers,
            shards,
            length: millis(600.0, 4_000.0),
            latency_units_max: pick(&[1, 2, 8]),
            commit_millis_max: pick(&[2, 6, 20]),
            statement_timeout: pick(&[3, 30, 30].map(Duration::from_secs)),
            slow_timeout: pick(&[request_timeout, Duration::from_secs(6), Duration::from_secs(30)]),
            request_timeout,
            replica_timeout: pick(&[150, 500].map(Duration::from_millis)),
            heartbeat_interval: pick(&[500, 2_000].map(Duration::from_millis)),
            scrub_interval: pick(&[0, 0, 100].map(Duration::from_millis)) * u32::from(PARTITIONS),
            has_owner_cache: chance(0.8),
            read_leases: (0..frontends).map(|_| Duration::from_millis(pick(lease_millis))).collect(),
            clients: Clients {
                of_strings: within(1..=3),
                of_queues: pick(&[0, 2, 3]),
                hand_jobs_over: chance(0.4),
                flush,
                fill: flush && chance(0.3),
                swap: shards == 1 && !faults.contains(&Fault::Resharding) && chance(0.4),
                change_users: chance(0.35),
                change_functions: chance(0.25),
                publish: chance(0.25),
                of_documents: pick(&[0, 0, 2, 3]),
            },
            faults,
        }
    }

    pub(crate) fn worker_machines(&self) -> Range<usize> {
        self.frontends..self.client_machine()
    }

    pub(crate) fn client_machine(&self) -> usize {
        self.frontends + self.workers
    }

    pub(crate) fn name(&self, machine: usize) -> String {
        match machine.checked_sub(self.frontends) {
            None => frontend_name(machine),
            Some(worker) if worker < self.workers => format!("w{}", worker + 1),
            Some(_) => "clients".to_owned(),
        }
    }

    fn worker_id(&self, machine: usize) -> WorkerId {
        WorkerId::new(&self.name(machine)).expect("a valid name")
    }

    pub(crate) fn frontend_config(&self, machine: usize) -> Config {
        let worker = |machine| RingWorker {
            id: self.worker_id(machine),
            virtual_nodes: VIRTUAL_NODES,
            zone: String::new(),
        };
        let defaults = Config::new(self.worker_machines().map(worker).collect());
        Config {
            name: Some(self.name(machine)),
            cluster_secret: Some(Secret::new(CLUSTER_SECRET)),
            protected_mode: false,
            resp_listen: SocketAddr::new(ip(machine), Config::RESP_PORT),
            rest_listen: SocketAddr::new(ip(machine), Config::REST_PORT),
            grpc_listen: SocketAddr::new(ip(machine), Config::GRPC_PORT),
            shards: (self.shards > 1).then_some(self.shards),
            replica_timeout: self.replica_timeout,
            request_timeout: self.request_timeout,
            slow_timeout: self.slow_timeout,
            heartbeat_timeout: 3 * self.heartbeat_interval,
            scrub_interval: self.scrub_interval,
            owner_cache_bytes: if self.has_owner_cache { defaults.owner_cache_bytes } else { 0 },
            read_lease: self.read_leases[machine],
            ..defaults
        }
    }

    pub(crate) fn worker_config(&self, machine: usize) -> WorkerConfig {
        let frontend = |machine| SocketAddr::new(ip(machine), Config::GRPC_PORT).to_string();
        WorkerConfig {
            cluster_secret: Some(CLUSTER_SECRET.to_owned()),
            grpc_listen: SocketAddr::new(ip(machine), WorkerConfig::GRPC_PORT),
            metrics_listen: None,
            frontends: (0..self.frontends).map(frontend).collect(),
            heartbeat_interval: self.heartbeat_interval,
            statement_timeout: self.statement_timeout,
            virtual_nodes: VIRTUAL_NODES,
            ..WorkerConfig::new(self.worker_id(machine), "")
        }
    }
}

pub(crate) fn frontend_name(frontend: usize) -> String {
    format!("f{}", frontend + 1)
}
