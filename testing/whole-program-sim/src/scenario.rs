//! The scenario, which a seed draws first: the cluster, its settings, and which faults and clients there are.
//!
//! Each seed leaves out most kinds of faults and some clients, so that the others meet more often.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use clap::ValueEnum;
use tercet_common::{Database, PARTITIONS, WorkerId};
use tercet_config::{Config, OutboxPlace, PoolSizes, RingWorker, Secret};
use tercet_worker::Config as WorkerConfig;

use crate::clients::{archive, caches, large};
use crate::faults::Fault;
use crate::os::network::{LATENCY_UNIT, ip};
use crate::os::random::{chance, millis, pick, within};
use crate::remedies::Remedy;
use crate::scenes::{ClusterScene, round_trips};
use crate::shards::ShardStory;
use crate::sites::plan::{Layout, Plan, Story};
use crate::sole::Scene;

const CLUSTER_SECRET: &str = "simulated";
const VIRTUAL_NODES: u32 = 8;
/// The share of the suitable seeds that have large values. Moving their bytes makes a seed slow.
const LARGE_VALUES_CHANCE: f64 = 0.3;

/// The parts of a scenario that the command line fixes, and that the seed would otherwise decide.
pub(crate) struct Choices {
    pub(crate) faults: Option<Vec<Fault>>,
    pub(crate) story: Option<Story>,
    pub(crate) remedy: Option<Remedy>,
    pub(crate) shard_story: Option<ShardStory>,
    pub(crate) large_values: bool,
    pub(crate) outbox: bool,
    pub(crate) serve: bool,
    pub(crate) scene: Option<Scene>,
    pub(crate) cluster_scene: Option<ClusterScene>,
}

/// The cluster, settings, faults and clients of one seed.
///
/// The scenario also numbers the machines: the frontends, then the workers, then the one machine of all clients. Those
/// of the foreign frontend, the foreign worker and the clones follow, if the seed needs them, and then those of further
/// sites. If the seed may serve a copy of the databases, its frontends and workers follow instead.
#[derive(Debug)]
pub(crate) struct Scenario {
    pub(crate) frontends: usize,
    pub(crate) workers: usize,
    /// How many of the workers [`Fault::Removal`] takes away. At least three stay.
    leavers: usize,
    pub(crate) shards: u16,
    /// The number of frontends that serve a copy of the databases, or 0 if the seed makes none.
    frontends_of_copy: usize,
    pub(crate) faults: Vec<Fault>,
    /// The length of the period in which faults may begin.
    pub(crate) length: Duration,
    /// Whether the run waits after the faults until the workers have had the time to drop their leftovers.
    pub(crate) has_long_rest: bool,
    pub(crate) wrong_clock: WrongClock,
    /// Whether the workers' settings still have the address of the foreign frontend, which is left from an earlier
    /// cluster.
    lists_foreign_frontend: bool,
    pub(crate) latency_units_max: u32,
    /// The time that a packet takes in addition, between a worker's machine and a machine that is no worker's.
    pub(crate) distance_of_workers: Duration,
    pub(crate) commit_millis_max: u64,
    pub(crate) statement_timeout: Duration,
    pub(crate) slow_timeout: Duration,
    request_timeout: Duration,
    replica_timeout: Duration,
    heartbeat_interval: Duration,
    scrub_interval: Duration,
    has_owner_cache: bool,
    /// The `read-lease` setting of each frontend, indexed by frontend. The foreign frontend and those of further sites
    /// reuse these entries.
    read_leases: Vec<Duration>,
    pub(crate) clients: Clients,
    /// Whether a simulated follower reads the replication stream. It is set only if the cluster begins with one shard,
    /// and the seed has no further sites.
    pub(crate) has_follower: bool,
    /// Whether an application sends commands from its SQL transactions.
    pub(crate) has_outbox: bool,
    /// Whether the seed runs `tercet serve`.
    pub(crate) has_one_database: bool,
    /// Whether the store has an archive. A cluster has one only in a scene or a story, or with large values and without
    /// operators' mistakes. `tercet serve` then has a `snapshot-dir` too.
    pub(crate) has_archive: bool,
    /// Whether one database is a cache. A cluster has one only in its scene.
    pub(crate) has_cache: bool,
    /// The plan for further sites, if the seed has any. In such a seed, each site has one shard.
    pub(crate) sites: Option<Plan>,
    /// The scarce limits that replace the frontends' default settings, or `None` to keep the defaults.
    scarcity: Option<Scarcity>,
}

/// Frontend settings for thread pools and budgets that are so small that a few commands exhaust them.
#[derive(Debug)]
struct Scarcity {
    pools: PoolSizes,
    pipeline_max: usize,
    operation_bytes_max: usize,
    collection_memory_bytes: usize,
}

impl Scarcity {
    fn draw() -> Self {
        let few = || pick(&[1, 1, 2]);
        Self {
            pools: PoolSizes { programs: few(), readers: few(), slow_calls: few() },
            pipeline_max: pick(&[1, 3, 1_024, 1_024]),
            operation_bytes_max: pick(&[8 << 10, 256 << 10, 1 << 30, 1 << 30]),
            collection_memory_bytes: pick(&[32 << 10, 1 << 20]),
        }
    }

    fn apply(&self, mut config: Config) -> Config {
        config.memory.large_write_bytes = 1;
        let &Self { pools, pipeline_max, operation_bytes_max, collection_memory_bytes } = self;
        Config { pools, pipeline_max, operation_bytes_max, collection_memory_bytes, ..config }
    }
}

/// The details of [`Fault::ClockStep`], if the seed has it: which machine gets the wrong clock, and under which
/// circumstances.
#[derive(Debug)]
pub(crate) struct WrongClock {
    pub(crate) machine: usize,
    pub(crate) is_wrong_at_founding: bool,
    pub(crate) comes_with_restart: bool,
    /// Whether the clock is wrong by so little that it is believed.
    pub(crate) is_slight: bool,
}

/// The numbers and kinds of clients that a scenario has.
#[derive(Debug)]
pub(crate) struct Clients {
    /// The number of clients that read and write strings.
    pub(crate) of_strings: usize,
    /// The number of clients that use lists as queues of jobs.
    pub(crate) of_queues: usize,
    /// The number of clients that write and search documents.
    pub(crate) of_documents: usize,
    /// Whether one producer and one consumer pass jobs through a queue of their own.
    pub(crate) hand_jobs_over: bool,
    pub(crate) flush: bool,
    /// Whether the flushing client first writes so many keys that its flush does not delete them one by one.
    pub(crate) fill: bool,
    /// Whether the clients use two databases, and swap them. Never set with several shards.
    pub(crate) swap: bool,
    pub(crate) change_users: bool,
    pub(crate) change_functions: bool,
    pub(crate) publish: bool,
    /// Whether a client checks that its keys expire at the right time. Never set together with flushes or swaps.
    pub(crate) watch_lifetimes: bool,
    /// Whether a client that exhausts the frontends' pools with bursts of commands takes the place of one client of
    /// strings.
    pub(crate) crowd: bool,
    /// Whether clients read large values, for which the frontends have little memory. Never set with a follower or
    /// further sites, whose models do not know these values.
    pub(crate) read_large_values: bool,
}

impl Scenario {
    pub(crate) fn draw(choices: Choices) -> Self {
        let large_values = choices.large_values;
        let sites = if large_values || choices.outbox { None } else { Plan::draw(&choices) };
        let (frontends, workers, shards) =
            (pick(&[1, 2, 2, 3, 3]), pick(&[3, 3, 4]), pick(&[1, 1, 1, 2, 2, 3]));
        let mut faults = Fault::value_variants().to_vec();
        let share = pick(&[0.15, 0.25, 0.4]);
        faults.retain(|fault| chance(share * fault.weight()));
        let mut faults = choices.faults.unwrap_or(faults);
        faults.retain(|fault| sites.as_ref().is_none_or(|plan| plan.allows(*fault)));
        let shards = if sites.is_some() { 1 } else { shards };
        let leavers = if faults.contains(&Fault::Removal) { pick(&[1, 2, 3, 3]) } else { 0 };
        let workers = (workers + leavers).min(6);
        let has_mistakes = faults.iter().any(|fault| fault.is_mistake());
        let watch_lifetimes = !large_values && chance(if has_mistakes { 0.75 } else { 0.05 });
        let has_foreigners = faults.iter().any(|fault| fault.is_foreign());
        let request_timeout = pick(&[500, 500, 1_000, 2_500].map(Duration::from_millis));
        let flush = !watch_lifetimes && chance(0.6);
        let lease_millis: &[u64] = if chance(0.5) { &[0] } else { &[0, 100, 1_000, 3_000] };
        // The client that watches lifetimes takes BUSY for a violation.
        let is_scarce = large_values || !watch_lifetimes && chance(0.5);
        let has_follower = !large_values && shards == 1 && sites.is_none() && chance(1.0 / 3.0);
        let read_large_values =
            large_values || is_scarce && !has_follower && sites.is_none() && chance(LARGE_VALUES_CHANCE);
        let least_slow_timeout = if read_large_values { large::SLOW_TIMEOUT_MIN } else { request_timeout };
        Self {
            frontends,
            workers,
            leavers,
            shards,
            frontends_of_copy: 0,
            length: millis(600.0, 4_000.0),
            has_long_rest: watch_lifetimes && chance(if has_foreigners { 0.1 } else { 0.015 }),
            wrong_clock: WrongClock {
                machine: if chance(0.7) { within(0..frontends) } else { frontends + within(0..workers) },
                is_wrong_at_founding: chance(0.2),
                comes_with_restart: chance(0.3),
                is_slight: chance(0.4),
            },
            lists_foreign_frontend: faults.contains(&Fault::ForeignFrontend) && chance(0.7),
            latency_units_max: pick(&[1, 2, 8]),
            distance_of_workers: Duration::ZERO,
            commit_millis_max: pick(&[2, 6, 20]),
            statement_timeout: pick(&[3, 30, 30].map(Duration::from_secs)),
            slow_timeout: pick(&[least_slow_timeout, Duration::from_secs(6), Duration::from_secs(30)]),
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
                swap: !watch_lifetimes && shards == 1 && !faults.contains(&Fault::Resharding) && chance(0.4),
                change_users: chance(0.35),
                change_functions: chance(0.25),
                publish: chance(0.25),
                of_documents: pick(&[0, 0, 2, 3]),
                watch_lifetimes,
                crowd: is_scarce && chance(0.7),
                read_large_values,
            },
            scarcity: is_scarce.then(Scarcity::draw),
            has_follower,
            has_outbox: false,
            has_one_database: false,
            has_archive: read_large_values && !has_mistakes && chance(0.75),
            has_cache: false,
            sites,
            faults,
        }
    }

    /// Turns this into the cluster of a remedy's drill, which has two frontends and the default timeouts. The seed still
    /// decides the delays of the network and the disks.
    pub(crate) fn for_remedy(self, remedy: Remedy) -> Self {
        Self {
            // No fault is injected, but this one provides spare machines.
            faults: vec![Fault::Clones],
            // Reads must show what the workers hold.
            has_owner_cache: false,
            ..self.with_defaults(2, remedy.workers(), remedy.shards())
        }
    }

    /// Turns this into the cluster of a story of shards. All wires are equally fast, so that a request reaches its
    /// replicas at one moment.
    pub(crate) fn for_shard_story(self, story: ShardStory) -> Self {
        let has_archive = story == ShardStory::GivenUp;
        Self { latency_units_max: 1, has_archive, ..self.with_defaults(story.frontends(), 3, story.shards()) }
    }

    /// Turns this into the cluster of a scene.
    pub(crate) fn for_cluster_scene(self, scene: ClusterScene) -> Self {
        let frontends = pick(&[2, 2, 3]);
        match scene {
            ClusterScene::Copy => Self {
                frontends_of_copy: pick(&[1, 2, 2]),
                has_archive: true,
                ..self.with_defaults(frontends, 3, pick(&[1, 1, 3]))
            },
            ClusterScene::OtherSettings => {
                Self { has_archive: chance(0.4), ..self.with_defaults(frontends, 3, 1) }
            }
            ClusterScene::RoundTrips => self.for_round_trips(3),
            ClusterScene::Caches => Self {
                has_cache: true,
                read_leases: (0..frontends)
                    .map(|_| Duration::from_millis(pick(&[0, 0, 100, 3_000])))
                    .collect(),
                ..self.with_defaults(frontends, 3, pick(&[1, 1, 2]))
            },
        }
    }

    /// Turns this into one frontend whose workers are far away, and whose commits take no time.
    fn for_round_trips(self, workers: usize) -> Self {
        Self {
            latency_units_max: 1,
            distance_of_workers: round_trips::ROUND_TRIP / 2 - LATENCY_UNIT,
            commit_millis_max: 0,
            has_follower: false,
            ..self.with_defaults(1, workers, 1)
        }
    }

    /// Turns this into a cluster with the default settings, and without faults.
    fn with_defaults(self, frontends: usize, workers: usize, shards: u16) -> Self {
        let (frontend, worker) = (Config::new(Vec::new()), WorkerConfig::new(self.worker_id(0), ""));
        Self {
            frontends,
            workers,
            leavers: 0,
            shards,
            faults: Vec::new(),
            lists_foreign_frontend: false,
            statement_timeout: worker.statement_timeout,
            slow_timeout: frontend.slow_timeout,
            request_timeout: frontend.request_timeout,
            replica_timeout: frontend.replica_timeout,
            heartbeat_interval: worker.heartbeat_interval,
            scrub_interval: frontend.scrub_interval,
            has_owner_cache: true,
            read_leases: vec![frontend.read_lease; frontends],
            clients: Clients { watch_lifetimes: false, read_large_values: false, ..self.clients },
            has_archive: false,
            sites: None,
            scarcity: None,
            ..self
        }
    }

    /// Turns this into a scenario of [`tercet serve`](crate::sole). Its processes have the frontends' machines, and its
    /// database has that of the only worker.
    pub(crate) fn for_serve(self, only: Option<Scene>) -> Self {
        if only == Some(Scene::RoundTrips) {
            return Self { has_one_database: true, ..self.for_round_trips(1) };
        }
        let frontends = pick(&[2, 2, 3]);
        let keeps_writes = !only.is_some_and(Scene::loses_writes);
        Self {
            frontends,
            workers: 1,
            leavers: 0,
            shards: 1,
            frontends_of_copy: 1,
            // These only tell the clients what to expect.
            faults: vec![Fault::Crash, Fault::Pause, Fault::CutOff, Fault::DatabaseRestart],
            length: millis(6_000.0, 20_000.0),
            lists_foreign_frontend: false,
            read_leases: vec![Duration::ZERO; frontends],
            clients: Clients {
                watch_lifetimes: false,
                read_large_values: false,
                change_users: keeps_writes && self.clients.change_users,
                change_functions: keeps_writes && self.clients.change_functions,
                ..self.clients
            },
            has_follower: false,
            has_one_database: true,
            has_archive: chance(0.4) || only == Some(Scene::Copy),
            has_cache: only.map_or_else(|| chance(0.25), |scene| scene == Scene::Caches),
            sites: None,
            ..self
        }
    }

    /// Adds an application with an outbox. Its lists must stay to the end, and no follower's model knows them.
    pub(crate) fn with_outbox(self) -> Self {
        let clients = Clients { flush: false, fill: false, swap: false, ..self.clients };
        Self { has_outbox: true, has_follower: false, clients, ..self }
    }

    /// Returns how long clients work before the first fault. A standby needs that time to mirror their indexes.
    pub(crate) fn lead_time(&self) -> Duration {
        let fails_over =
            [Fault::Failover, Fault::Crash, Fault::Pause].into_iter().any(|fault| self.has(fault));
        let has_mirrors = self.frontends > 1 && self.shards == 1 && self.clients.of_documents > 0;
        Duration::from_millis(if fails_over && has_mirrors { 1_200 } else { 0 })
    }

    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    /// Whether the cluster's time never goes back. With a wrong clock it may: if that is far off, if several workers
    /// forget the time in a restart, or if it jumps while its frontend answers under a read lease.
    pub(crate) fn has_steady_time(&self) -> bool {
        let restarts = [Fault::FullRestart, Fault::Crash, Fault::PowerLoss, Fault::Sigterm];
        !self.has(Fault::ClockStep)
            || self.wrong_clock.is_slight
                && !restarts.into_iter().any(|fault| self.has(fault))
                && self.read_leases.iter().all(Duration::is_zero)
    }

    pub(crate) fn has_snapshot_dir(&self) -> bool {
        self.has_archive && self.has_one_database
    }

    pub(crate) fn has_foreigners(&self) -> bool {
        self.faults.iter().any(|fault| fault.is_foreign())
    }

    /// Whether the seed's faults leave the cluster's own frontends and workers running and in touch. If so, clients
    /// must not get any error.
    pub(crate) fn is_harmless(&self) -> bool {
        self.faults.iter().all(|fault| match fault {
            Fault::ClockStep => !self.wrong_clock.comes_with_restart,
            _ => fault.is_foreign() || *fault == Fault::Clones,
        })
    }

    pub(crate) fn worker_machines(&self) -> Range<usize> {
        self.frontends..self.client_machine()
    }

    /// The machines of the workers that are never removed.
    pub(crate) fn stayers(&self) -> Range<usize> {
        self.frontends..self.leavers().start
    }

    /// The machines of the workers that [`Fault::Removal`] drains.
    pub(crate) fn leavers(&self) -> Range<usize> {
        self.client_machine() - self.leavers..self.client_machine()
    }

    pub(crate) fn client_machine(&self) -> usize {
        self.frontends + self.workers
    }

    pub(crate) fn foreign_frontend_machine(&self) -> usize {
        self.client_machine() + 1
    }

    pub(crate) fn foreign_worker_machine(&self) -> usize {
        self.client_machine() + 2
    }

    pub(crate) fn clone_machine(&self, original: usize) -> usize {
        self.client_machine() + 3 + (original - self.frontends)
    }

    pub(crate) fn copy_frontends(&self) -> Range<usize> {
        let first = self.client_machine() + 1;
        first..first + self.frontends_of_copy
    }

    /// The machines of the copy's databases, if the seed has a copy.
    pub(crate) fn copy_workers(&self) -> Range<usize> {
        let first = self.copy_frontends().end;
        first..first + self.workers
    }

    /// The first machine after those of the cluster, its clients, the foreigners, the clones and the copy.
    pub(crate) fn first_site_machine(&self) -> usize {
        if self.frontends_of_copy > 0 {
            return self.copy_workers().end;
        }
        match self.has_foreigners() || self.has(Fault::Clones) {
            true => self.clone_machine(self.worker_machines().end),
            false => self.client_machine() + 1,
        }
    }

    /// Returns the machines of each site. The first site is the cluster that every seed has.
    pub(crate) fn layouts(&self) -> Vec<Layout> {
        let first = Layout { frontends: 0..self.frontends, workers: self.worker_machines() };
        let further = self.sites.iter().flat_map(|plan| plan.layouts(self.first_site_machine()));
        std::iter::once(first).chain(further).collect()
    }

    /// Returns the number and the machines of the further site to which `machine` belongs, or `None` if it belongs to
    /// none. The first cluster counts as site 0.
    fn further_site_of(&self, machine: usize) -> Option<(usize, Layout)> {
        self.layouts().into_iter().enumerate().skip(1).find(|(_, layout)| layout.parts().contains(&machine))
    }

    pub(crate) fn importer_machines(&self) -> Range<usize> {
        self.machines() - self.sites.as_ref().map_or(0, Plan::importers)..self.machines()
    }

    pub(crate) fn machines(&self) -> usize {
        self.first_site_machine() + self.sites.as_ref().map_or(0, Plan::machines)
    }

    /// How many addresses the network has: one for each machine, and a second for each worker that may move.
    pub(crate) fn hosts(&self) -> usize {
        self.machines() + if self.has(Fault::Move) { self.workers } else { 0 }
    }

    pub(crate) fn hosts_of(&self, machine: usize) -> impl Iterator<Item = usize> {
        let may_move = self.has(Fault::Move) && self.worker_machines().contains(&machine);
        std::iter::once(machine).chain(may_move.then(|| self.machines() + (machine - self.frontends)))
    }

    pub(crate) fn name(&self, machine: usize) -> String {
        if let Some((site, layout)) = self.further_site_of(machine) {
            return layout.name(site, machine);
        }
        match machine.checked_sub(self.frontends) {
            None => frontend_name(machine),
            Some(worker) if worker < self.workers => format!("w{}", worker + 1),
            _ if machine == self.client_machine() => "clients".to_owned(),
            _ if self.copy_frontends().contains(&machine) => {
                format!("copy-f{}", machine - self.client_machine())
            }
            _ if self.frontends_of_copy > 0 => format!("copy-w{}", machine - self.copy_workers().start + 1),
            _ if machine >= self.first_site_machine() => {
                format!("import{}", machine - self.importer_machines().start + 1)
            }
            _ if machine == self.foreign_frontend_machine() => "old-f".to_owned(),
            _ if machine == self.foreign_worker_machine() => "old-w".to_owned(),
            _ => format!("clone{}", machine - self.foreign_worker_machine()),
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
        let workers = self.further_site_of(machine).map_or(self.worker_machines(), |(_, site)| site.workers);
        let defaults = Config::new(workers.map(worker).collect());
        let defaults = match &self.scarcity {
            Some(scarcity) => scarcity.apply(defaults),
            None => defaults,
        };
        Config {
            name: Some(self.name(machine)),
            cluster_secret: Some(Secret::new(CLUSTER_SECRET)),
            protected_mode: false,
            // There are too few clients for the default.
            sharing_commands_min: if machine.is_multiple_of(2) { 0 } else { defaults.sharing_commands_min },
            memory: if self.clients.read_large_values {
                large::memory_limits()
            } else {
                defaults.memory.clone()
            },
            archive: self.has_archive.then(archive::location),
            snapshot_dir: self.has_snapshot_dir().then(archive::snapshot_dir),
            outbox: self.has_outbox.then(|| match self.has_one_database {
                true => OutboxPlace::OwnDatabase,
                false => OutboxPlace::Url("postgres://application".to_owned()),
            }),
            resp_listen: SocketAddr::new(ip(machine), Config::RESP_PORT),
            rest_listen: SocketAddr::new(ip(machine), Config::REST_PORT),
            grpc_listen: SocketAddr::new(ip(machine), Config::GRPC_PORT),
            shards: (self.shards > 1).then_some(self.shards),
            replica_timeout: self.replica_timeout,
            request_timeout: self.request_timeout,
            slow_timeout: self.slow_timeout,
            waits_out_stalls: self.slow_timeout != defaults.slow_timeout,
            heartbeat_timeout: 3 * self.heartbeat_interval,
            scrub_interval: self.scrub_interval,
            owner_cache_bytes: if self.has_owner_cache { defaults.owner_cache_bytes } else { 0 },
            read_lease: self.read_leases[machine % self.frontends],
            cache_databases: Vec::from_iter(Database::new(caches::DATABASE).filter(|_| self.has_cache)),
            copy_page_keys_max: self
                .sites
                .as_ref()
                .map_or(defaults.copy_page_keys_max, |it| it.copy_page_keys),
            ..defaults
        }
    }

    pub(crate) fn frontend_addresses(&self, with_foreign: bool) -> Vec<String> {
        let machines = (0..self.frontends).chain(with_foreign.then(|| self.foreign_frontend_machine()));
        machines.map(grpc_address).collect()
    }

    pub(crate) fn worker_config(&self, machine: usize) -> WorkerConfig {
        WorkerConfig {
            cluster_secret: Some(Secret::new(CLUSTER_SECRET)),
            grpc_listen: SocketAddr::new(ip(machine), WorkerConfig::GRPC_PORT),
            metrics_listen: None,
            frontends: match self.further_site_of(machine) {
                Some((_, site)) => site.frontends.map(grpc_address).collect(),
                None => self.frontend_addresses(self.lists_foreign_frontend),
            },
            heartbeat_interval: self.heartbeat_interval,
            statement_timeout: self.statement_timeout,
            virtual_nodes: VIRTUAL_NODES,
            ..WorkerConfig::new(self.worker_id(machine), "")
        }
    }
}

pub(crate) fn grpc_address(frontend: usize) -> String {
    SocketAddr::new(ip(frontend), Config::GRPC_PORT).to_string()
}

pub(crate) fn frontend_name(frontend: usize) -> String {
    format!("f{}", frontend + 1)
}
