//! The plan that a seed fixes before anything happens: how large the cluster is, how fast things go, what
//! goes wrong.
//!
//! Schedules that do a bit of everything all look alike. So each seed leaves most kinds of trouble
//! out and turns the rest up ("swarm testing", Groce et al. 2012).

use std::time::Duration;

use tercet_common::DataType;
use tercet_common::pages::Sizes;
use tercet_core::Tuning;
use tercet_core::rare::Branch;

use crate::agenda::{MILLISECOND, SECOND, Time};
use crate::aim::Aim;
use crate::damage::Victims;
use crate::random::Random;

/// The kinds of schedules. Consecutive seeds take turns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// Several frontends write single keys at once
    Registers,
    /// Transactions, one active frontend at a time, and faults of all kinds
    Transactions,
    /// Transactions, and one failover after the other
    Recoveries,
    /// Flushes, swaps and blocked clients, through the real runner
    Databases,
}

impl Kind {
    /// The offset that turns a seed of any kind into one whose schedule also damages copies.
    pub const DAMAGE_FROM: u64 = 500_000_000_000;

    /// The offset that turns a seed of any kind into one whose schedule also uses read leases.
    pub const LEASES_FROM: u64 = Self::DAMAGE_FROM / 2;

    /// The length of the ranges of seeds that alternate between prompt and late puts. In every second range, the puts
    /// of logged steps reach their core some turns late.
    pub const LATE_PUTS_FROM: u64 = 10_000;

    pub fn of(seed: u64) -> Self {
        let turns = [Self::Registers, Self::Transactions, Self::Recoveries, Self::Databases];
        turns[(seed % turns.len() as u64) as usize]
    }
}

/// A kind of fault, which is injected at a random moment or when the core reaches a rare branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A worker process dies at once, and comes back with its disk.
    WorkerCrash,
    /// A frontend process dies with all it knows, and comes back under a new incarnation.
    FrontendCrash,
    /// The connection between a frontend and a worker breaks, and both ends know.
    LinkReset,
    /// A link silently drops all messages in one direction for a while.
    OneWayCut,
    /// A frontend considers a worker dead for a while, as when its breaker opens.
    Suspicion,
    /// A worker's disk has no room for a while.
    DiskFull,
    /// A worker loses its database connections; commits under way have no outcome, and may land.
    DatabaseLost,
    /// A worker is paused for a while, and then receives all the messages of that time at once.
    Pause,
    /// An operator requests a ring change.
    RingChange,
    /// A worker's data is lost, or an old backup takes its place.
    LostDisk,
    /// A worker's disk is copied away, for a later [`Self::LostDisk`].
    Backup,
    /// Another frontend claims the cluster, although the active one may be well.
    Claim,
    /// The active frontend dies, and another one starts at once.
    Failover,
    /// A partition's puts reach one replica only. See [`crate::aim`].
    InDoubtWrite,
    /// The active frontend loses the quorum of one partition.
    Outage,
    /// The active frontend takes a key out of the log with exit markers, as release 0.1 did. See [`crate::exit`].
    Exit,
    /// Disks pause for longer than a command's deadline. See [`crate::slow`].
    SlowDisks,
    /// A frontend is deposed without learning of it.
    Estrangement,
    /// A frontend stands still.
    FrontendPause,
    /// A frontend gives its lease back, and goes on serving.
    LeaseReturn,
}

impl Fault {
    pub(crate) const ALL: [Self; 11] = [
        Self::WorkerCrash,
        Self::FrontendCrash,
        Self::LinkReset,
        Self::OneWayCut,
        Self::Suspicion,
        Self::DiskFull,
        Self::DatabaseLost,
        Self::Pause,
        Self::RingChange,
        Self::LostDisk,
        Self::Backup,
    ];
}

/// The parameters of one schedule, drawn from its seed: the cluster's size, the clients' workload, the timing and the
/// faults.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub workers: usize,
    /// The number of additional workers that may join later.
    pub spares: usize,
    pub frontends: usize,
    pub partitions: usize,
    /// The number of keys, which are spread over the partitions round-robin.
    pub keys: usize,
    pub clients: usize,
    pub operations: usize,
    /// The longest time that a client waits between two of its operations.
    pub think_time: Time,
    /// The usual and the worst delay of a message, in this order.
    pub delay: (Time, Time),
    /// The number of messages per 1,000 that take longer than the usual delay.
    pub late: u64,
    pub lost: u64,
    /// The number of requests per 1,000 that are delivered twice. Puts and clients' flushes never are.
    pub doubled: u64,
    /// The most commits that one worker has under way at once.
    pub writers: usize,
    /// The longest time that a worker's commit takes.
    pub commit_time: Time,
    /// The number of commits per 1,000 that fail or end with an unknown outcome.
    pub failing_commits: u64,
    pub faults: Vec<Fault>,
    pub victims: Option<Victims>,
    /// The longest read lease that any frontend asks for, or `None` in a schedule without leases.
    pub lease: Option<Time>,
    /// The percentage of commands that are turned into reads.
    pub extra_reads: u64,
    /// Whether slow disks are the schedule's only fault. Commands may then fail only where transactions are in their
    /// way.
    pub is_only_slow: bool,
    /// The longest time between two random faults.
    pub fault_interval: Time,
    pub fault_duration: Time,
    /// How far the clock of a frontend may be from the true time.
    pub skew: Time,
    pub tuning: Tuning,
    /// Whether the first key is a counter that sees only INCR and GET.
    pub counter: bool,
    pub flushes: bool,
    pub swaps: bool,
    /// Whether the schedule tests database swaps amid in-doubt writes. Clients then mostly read and swap, and their few
    /// writes are plain SETs, which tend to reach only one replica.
    pub swaps_in_doubt_writes: bool,
    pub blocks: bool,
    /// Whether the schedule has transactions. One frontend is then active at a time, and it has a transaction log.
    pub transactions: bool,
    /// The percentage of clients' turns that begin a transaction.
    pub transacts: u64,
    pub transaction_keys: usize,
    pub aims: Vec<Aim>,
    /// The data types that new values may have.
    pub types: Vec<DataType>,
    pub padding: usize,
    pub page_sizes: Sizes,
    /// The number of a core's events per 1,000 after which a sweep of unused pages starts.
    pub sweeps: u64,
    /// The percentage of commands that overwrite their key.
    pub sets: u64,
    /// The percentage of commands that are directed to the last key, to make it contended. The others pick any key.
    pub hot_key: u64,
    /// Whether checkpoints come so late that most frontends leave their whole transaction log to their successor.
    pub lazy_checkpoints: bool,
    /// Whether the puts of logged steps reach their core some turns late. See [`crate::late_puts`].
    pub late_puts: bool,
    /// Whether healing runs at random times throughout the schedule: replicas are compared, tombstones collected and
    /// journals read.
    pub maintenance: bool,
    /// The percentage of commands that delete.
    pub deletes: u64,
    pub expiry: bool,
    /// Whether the real planner decides how the ring changes. Otherwise any replica may be replaced by any worker.
    pub planned: bool,
    /// The percentage of ring change requests that go to all frontends at once.
    pub rivals: u64,
    /// The interval between a worker's heartbeats.
    pub pulse: Time,
    /// The number of virtual nodes that each worker has on the real hash ring.
    pub virtual_nodes: u32,
    /// Whether clients go through the real runner and coordinator. See [`crate::gateway`].
    pub gateways: bool,
}

impl Plan {
    /// Returns roughly the longest time that a put takes without faults.
    pub(crate) fn round_trip(&self) -> Time {
        2 * self.delay.0 + self.commit_time
    }

    /// Turns the plan into one about healing, in which rings change, disks are lost and tombstones are collected all
    /// the time.
    fn heal(&mut self, random: &mut Random) {
        self.faults = vec![Fault::RingChange, Fault::RingChange, Fault::Backup, Fault::LostDisk];
        self.faults.extend([Fault::WorkerCrash].into_iter().filter(|_| random.percent(30)));
        (self.workers, self.spares) = (random.between(4, 5) as usize, 2);
        self.operations = random.between(30, 44) as usize;
        self.maintenance = true;
        self.deletes = 25;
        self.fault_interval = random.spread(10 * MILLISECOND, 80 * MILLISECOND);
        self.fault_duration = self.fault_duration.min(200 * MILLISECOND);
        self.think_time = random.spread(5 * MILLISECOND, 60 * MILLISECOND);
    }

    /// Turns the plan into one in which several frontends keep proposing rival ring changes, and little else happens.
    fn rival_ring_changes(&mut self, random: &mut Random) {
        self.faults = vec![Fault::RingChange; 4];
        let beside = [Fault::FrontendCrash, Fault::WorkerCrash, Fault::OneWayCut, Fault::Pause];
        self.faults.extend(beside.into_iter().filter(|_| random.percent(30)));
        if random.percent(40) {
            self.faults.extend([Fault::Backup, Fault::LostDisk]);
            self.spares = 2;
        }
        (self.workers, self.frontends) = (random.between(4, 5) as usize, random.between(2, 3) as usize);
        self.operations = random.between(8, 16) as usize;
        self.think_time = random.spread(5 * MILLISECOND, 60 * MILLISECOND);
        (self.late, self.lost) = (random.between(20, 150), random.below(60));
        self.delay.1 = random.spread(10 * MILLISECOND, 300 * MILLISECOND);
        self.fault_interval = random.spread(3 * MILLISECOND, 40 * MILLISECOND);
        self.fault_duration = self.fault_duration.min(100 * MILLISECOND);
        (self.planned, self.rivals) = (random.percent(10), 100);
    }

    /// Turns the plan into one about transactions, in which clients use several keys at once while frontends take the
    /// cluster from each other.
    fn transact(&mut self, random: &mut Random) {
        (self.transactions, self.counter) = (true, false);
        // With more than three workers, the log can lose its quorum while other keys keep theirs. A
        // frontend that starts while a disk is lost needs five to check the others.
        let loses_disks = self.faults.contains(&Fault::LostDisk);
        self.workers = if loses_disks { 5 } else { random.between(3, 5) as usize };
        self.faults.extend(vec![Fault::Claim; random.between(1, 3) as usize]);
        self.faults.extend(
            [Fault::Failover, Fault::InDoubtWrite, Fault::Outage].into_iter().filter(|_| random.percent(25)),
        );
        (self.frontends, self.partitions, self.keys) = (3, 2, random.between(2, 3) as usize);
        self.operations = random.between(24, 48) as usize;
        // Long enough for most claims to succeed.
        self.fault_interval = self.fault_interval.max(10 * (self.commit_time + self.delay.0));
    }

    /// Turns the plan into one about log recovery, in which frontends follow each other faster than checkpoints empty
    /// the log, over a network that is otherwise quick. Few clients write, so that few outcomes are unknown.
    fn recover(&mut self, random: &mut Random) {
        self.faults = vec![Fault::Failover, Fault::InDoubtWrite, Fault::Outage];
        self.faults.extend(
            [Fault::Outage, Fault::Claim, Fault::WorkerCrash].into_iter().filter(|_| random.percent(25)),
        );
        self.faults.extend(vec![Fault::Exit; *random.pick(&[0, 0, 4])]);
        (self.workers, self.spares, self.keys) = (5, 0, 2);
        (self.late, self.lost, self.doubled, self.failing_commits) = (0, 0, 0, 0);
        (self.planned, self.maintenance, self.flushes) = (false, random.percent(5), false);
        self.lazy_checkpoints = random.percent(60);
        if random.percent(60) {
            (self.sets, self.transacts, self.transaction_keys, self.hot_key) = (4, 90, 1, 80);
        }
        self.expiry &= random.percent(40);
        (self.delay, self.commit_time) = ((400, 10 * MILLISECOND), MILLISECOND);
        self.clients = random.between(1, 3) as usize;
        self.think_time = random.spread(2 * MILLISECOND, 30 * MILLISECOND);
        self.fault_interval = self.think_time * random.between(2, 10) + 40 * MILLISECOND;
        self.fault_duration = random.spread(200 * MILLISECOND, SECOND);
        self.types.extend([*random.pick(&[DataType::Hash, DataType::List]); 4]);
    }

    /// Turns the plan into one whose clients flush, swap and block through the real runner. Values are small lists,
    /// because the runner would move work on pages to other threads. Some schedules are slow enough for a flushed
    /// database to be emptied and used again.
    fn use_databases(&mut self, random: &mut Random) {
        self.gateways = true;
        self.faults.retain(|fault| *fault != Fault::Exit);
        (self.flushes, self.swaps, self.blocks) =
            (random.percent(70), random.percent(50), random.percent(60));
        (self.keys, self.expiry, self.clients) = (2, false, self.clients.max(2));
        (self.types, self.padding, self.page_sizes) = (vec![DataType::List], 0, Sizes::REAL);
        self.tuning.inline_bytes_max = usize::MAX;
        let slowdown = *random.pick(&[1, 2, 10]);
        (self.think_time, self.fault_interval) = (self.think_time * slowdown, self.fault_interval * slowdown);
    }

    /// Turns the plan into one in which in-doubt writes last through reads and database swaps, because few writes
    /// replace them.
    fn swap_in_doubt_writes(&mut self, random: &mut Random) {
        self.recover(random);
        self.faults = vec![*random.pick(&[Fault::Suspicion, Fault::WorkerCrash, Fault::RingChange])];
        (self.swaps_in_doubt_writes, self.types) = (true, vec![DataType::List]);
        (self.sets, self.hot_key, self.fault_interval) = (25, 80, SECOND);
        // A put is given up before the fault ends.
        let tuning = &mut self.tuning;
        [tuning.hedge_after, tuning.replica_timeout, tuning.quorum_grace, tuning.request_timeout] =
            [5, 50, 50, 150].map(Duration::from_millis);
    }

    /// Picks a few of the core's rare branches at random, and for each the fault to inject when it is reached.
    fn aim(&mut self, random: &mut Random) {
        let share = *random.pick(&[0, 10, 20, 30]);
        for &branch in Branch::ALL {
            if !self.faults.is_empty() && random.percent(share) {
                let (fault, percent) = (*random.pick(&self.faults), *random.pick(&[10, 30, 80]));
                self.aims.push(Aim { branch, fault, percent });
            }
        }
    }

    pub(crate) fn draw(kind: Kind, random: &mut Random) -> Self {
        let mut plan = Self::draw_registers(random);
        if kind != Kind::Registers {
            plan.transact(random);
        }
        if kind == Kind::Recoveries || kind == Kind::Databases && random.percent(70) {
            plan.recover(random);
        }
        if kind == Kind::Databases {
            plan.use_databases(random);
            if plan.swaps && random.percent(40) {
                plan.swap_in_doubt_writes(random);
            }
        }
        plan.aim(random);
        plan
    }

    fn draw_registers(random: &mut Random) -> Self {
        let page_sizes = *random.pick(&[Sizes::REAL, Sizes::REAL, Sizes::SMALL, Sizes::TINY]);
        let types = [DataType::String, DataType::String, DataType::Hash, DataType::List];
        let fault = random.percent(85);
        let mut faults = Vec::new();
        if fault {
            faults.extend(Fault::ALL.into_iter().filter(|_| random.percent(35)));
        }
        let changes = faults.contains(&Fault::RingChange);
        let delay = random.spread(200, 5 * MILLISECOND);
        let scale = *random.pick(&[10, 50, 100]);
        let milliseconds = |n: u64| Duration::from_millis(n);
        let partitions = 1 + usize::from(random.percent(20));
        let keys = partitions.max(random.between(1, 3) as usize);
        let mut plan = Self {
            workers: random.between(3, if changes || partitions > 1 { 5 } else { 3 }) as usize,
            spares: usize::from(faults.contains(&Fault::LostDisk)) * 2,
            frontends: random.between(1, 3) as usize,
            partitions,
            keys,
            clients: random.between(3, 6) as usize,
            operations: random.between(12, 36) as usize,
            think_time: random.spread(MILLISECOND, 60 * MILLISECOND),
            delay: (delay, random.spread(10 * MILLISECOND, SECOND)),
            late: if random.percent(60) { random.below(60) } else { 0 },
            lost: if random.percent(50) { random.below(80) } else { 0 },
            doubled: if random.percent(40) { random.below(80) } else { 0 },
            writers: random.between(1, 3) as usize,
            commit_time: random.spread(500, 40 * MILLISECOND),
            failing_commits: if random.percent(30) { random.below(60) } else { 0 },
            faults,
            victims: None,
            lease: None,
            extra_reads: 0,
            is_only_slow: false,
            fault_interval: random.spread(10 * MILLISECOND, 400 * MILLISECOND),
            fault_duration: random.spread(10 * MILLISECOND, 2 * SECOND),
            skew: random.below(8) * MILLISECOND,
            tuning: Tuning {
                hedge_after: milliseconds(scale / 2),
                replica_timeout: milliseconds(scale * 5),
                request_timeout: milliseconds(scale * random.between(10, 50)),
                slow_timeout: Duration::ZERO,
                quorum_grace: milliseconds(scale * 5),
                value_bytes_max: 1_024,
                collection_len_max: 1_024,
                collection_bytes_max: 64 * 1024,
                inline_bytes_max: 1_024,
                cache_bytes: 1024 * 1024,
                opened_bytes: 1024 * 1024,
            },
            counter: random.percent(25),
            flushes: random.percent(40),
            swaps: false,
            swaps_in_doubt_writes: false,
            blocks: false,
            maintenance: random.percent(40),
            deletes: *random.pick(&[0, 9, 9]),
            transactions: false,
            transacts: *random.pick(&[30, 55, 90]),
            transaction_keys: random.between(1, 3) as usize,
            aims: Vec::new(),
            types: (0..random.between(1, 2)).map(|_| *random.pick(&types)).collect(),
            padding: *random.pick(&[0, 0, 150, 150, page_sizes.root_bytes_max]),
            page_sizes,
            sweeps: *random.pick(&[0, 5, 50]),
            hot_key: *random.pick(&[0, 80]),
            lazy_checkpoints: false,
            late_puts: false,
            sets: *random.pick(&[4, 24, 24]),
            expiry: random.percent(50),
            planned: changes && random.percent(20),
            rivals: *random.pick(&[0, 50, 100]),
            pulse: random.between(60, 300) * MILLISECOND,
            virtual_nodes: {
                // The known seeds of the mutants count on this draw.
                random.spread(20 * MILLISECOND, 500 * MILLISECOND);
                random.between(1, 6) as u32
            },
            gateways: false,
        };
        if plan.operations == 17 {
            // Store every value as a body, outside its row.
            plan.tuning.inline_bytes_max = 0;
        }
        match random.below(100) {
            0..15 => plan.heal(random),
            15..25 => plan.rival_ring_changes(random),
            _ => {}
        }
        plan
    }
}
