//! The table of all benchmark rows.

mod applications;
mod beside;
mod cases;
mod compare;
mod connections;
mod cost;
mod counts;
mod curve;
mod dead;
mod followers;
mod growth;
mod hand_over;
mod listing;
mod memory;
mod moving;
mod overload;
mod rest;
mod scaling;
mod search;
mod standby;
mod threads;
mod transfer;
mod upkeep;
mod volume;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Serialize;
use tercet_harness::progress::Progress;

use self::cases::Case;
use self::connections::Connections;
use self::cost::Workload;
use self::growth::Axis;
use self::listing::Listing;
use self::moving::Change;
use self::scaling::Limited;
use self::search::Search;
use self::standby::{Failover, Standby};
pub(crate) use self::upkeep::Size;
use self::volume::Volume;
use crate::cli::Args;
use crate::figure::{Figure, Ratio, Target};
use crate::load::open::Outcome;
use crate::load::work::{Command, VALUE_BYTES, Work};
use crate::load::{Seen, with_bystander};
use crate::sample::{Latency, Sample, Span};
use crate::systems::tercet::Tercet;
use crate::systems::usage::Cpu;
use crate::systems::{Kind, Place, System};

/// One line of the table.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) says: &'static str,
    pub(crate) does: Does,
}

#[derive(Debug)]
pub(crate) enum Does {
    /// The same work on several systems, in turn.
    Compare { work: Work, measure: Measure, of: &'static [Kind], to: &'static [Rival] },
    /// Workloads of applications and job queue libraries, with targets for each and for their mean.
    Applications(&'static [Kind], [Target; 2]),
    /// Rate and processor time, compared with Redis. The target is for the geometric mean.
    Cost(&'static [(&'static str, Workload)], Target),
    /// Instructions, allocations and system calls per operation.
    Counts,
    /// Messages and commits per command with many threads, to those with one.
    Threads(Target),
    /// Applications with a Redis follower, to without; and the lag of a second Tercet.
    Followers(Target),
    /// Processor use without clients, with the goal in percent of a core.
    Idle(f64),
    /// Throughput against the number of parts, each with a processor quota.
    Scaling(Limited, Target),
    /// The cost of idle parts against the number of their peers.
    Upkeep(Target),
    /// Commands on prepared data, each beside a bystander.
    Cases(&'static [Case]),
    /// Data that outgrows memory.
    Volume(Volume),
    /// SET before and after a worker dies.
    OneDead(Target),
    /// Keys a second of export and import.
    Transfer(Target),
    /// Keys a second of a restore from an archive, to those of an import.
    Restore(Target),
    /// Indexes and their queries.
    Search(Search),
    /// Two frontends.
    Standby(Standby),
    /// GET and PUT over REST, to GET and SET.
    Rest(Target),
    /// SET and GET before and during re-replication.
    Moving(Change, Target),
    /// Many connections, compared with Redis.
    Connections(Connections, Target),
    /// Memory for clients that never read: a late reading relative to an early one.
    Deaf(Target),
    /// The cost of listings for one client.
    Listing(Listing, Target),
    /// The cost of a command.
    Growth(Axis),
    /// The time from the answer to LPUSH to the answer to a waiting BLPOP, to that of SET.
    HandOver(Target),
    /// Throughput under overload, relative to the peak.
    Overload(Target),
    /// Latency of small commands beside a large value, to that without it.
    BesideLarge(Target),
    /// Latency of SET against load, in an open loop; p99 to the median at half of the peak.
    HalfPeak(Target),
}

/// The measure by which samples are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Measure {
    PerSecond,
    /// Counts only the bytes of values.
    BytesPerSecond,
    MedianLatency,
}

/// A system that Tercet is compared with.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rival {
    pub(crate) kind: Kind,
    /// Applies to the first of the compared systems. The others are shown for reference.
    pub(crate) target: Option<Target>,
}

const fn rival(kind: Kind, target: Target) -> Rival {
    Rival { kind, target: Some(target) }
}

/// Shown without a target, because it keeps only one copy.
const REDIS: Rival = Rival { kind: Kind::Redis, target: None };
const BOTH: &[Kind] = &[Kind::Tercet4, Kind::Tercet3];
const CLIENTS: usize = 50;
/// The size of a cluster that a row starts for itself.
const WORKERS: u16 = 4;
const KIB: usize = 1 << 10;

use Command::{Get, Incr, Set};
use Measure::{BytesPerSecond, MedianLatency, PerSecond};
use Target::{AtLeast, AtMost};

/// Ordered so that each system starts as late and stops as early as possible.
#[rustfmt::skip] // A table.
pub(crate) const ROWS: &[Row] = &[
    Row { name: "applications", says: "common workloads, 32 clients", does: Does::Applications(&[Kind::Tercet4, Kind::Redis, Kind::RedisTrio, Kind::Leasing, Kind::Variant, Kind::Baseline], [AtLeast(0.3), AtLeast(0.5)]) },
    Row { name: "archive", says: "the same with an archive, to without", does: Does::Applications(&[Kind::Archiving, Kind::Tercet4], [AtLeast(0.85); 2]) },
    Row { name: "followers", says: "the same with a Redis follower, to without; the lag of a second Tercet", does: Does::Followers(AtLeast(0.85)) },
    Row { name: "cost", says: "plain commands and bulk loads", does: Does::Cost(cost::COMMANDS, AtLeast(0.5)) },
    Row { name: "loops", says: "writes and listings in turn, 1 client", does: Does::Cost(cost::LOOPS, AtLeast(0.3)) },
    Row { name: "counts", says: "instructions, allocations and system calls per operation", does: Does::Counts },
    Row { name: "threads", says: "messages and commits, 50 clients, with 16 threads to one", does: Does::Threads(AtMost(1.2)) },
    Row { name: "idle", says: "processor use without clients", does: Does::Idle(1.0) },
    Row { name: "transactions", says: "MULTI and scripts", does: Does::Cases(cases::TRANSACTIONS) },
    Row { name: "collections", says: "commands on collections", does: Does::Cases(cases::COLLECTIONS) },
    Row { name: "large", says: "large values and commands", does: Does::Cases(cases::LARGE) },
    Row { name: "first-command", says: "ten million elements after a failover", does: Does::Volume(Volume::FirstCommand) },
    Row { name: "filling", says: "ten million elements against 100,000", does: Does::Volume(Volume::Filling) },
    Row { name: "oversize", says: "2 GiB in one key, 256 MiB of memory", does: Does::Volume(Volume::Oversize) },
    Row { name: "many", says: "ten million keys against one million", does: Does::Volume(Volume::ManyKeys) },
    Row { name: "disk", says: "bytes written and space used, per copy", does: Does::Volume(Volume::Disk) },
    moving("add", "SET and GET while an added worker gets its share", Change::Add),
    moving("drain", "SET and GET while a worker is emptied", Change::Drain),
    moving("replace", "SET and GET while a dead worker's share is copied anew", Change::Kill),
    moving("return", "SET and GET while a worker that was away is given what it missed", Change::Return),
    Row { name: "dead", says: "SET after one of four workers has died", does: Does::OneDead(AtLeast(0.8)) },
    Row { name: "import", says: "keys of `tercet import FILE.rdb`, to 50,000 a second", does: Does::Transfer(AtLeast(1.0)) },
    Row { name: "restore", says: "keys of `tercet restore` from an archive, to an import", does: Does::Restore(AtLeast(1.0)) },
    Row { name: "standby", says: "SET, GET and pipelined MULTI through a standby", does: Does::Standby(Standby::Rate(AtLeast(0.8))) },
    Row { name: "failover-kill", says: "the pause when the active frontend is killed", does: Does::Standby(Standby::Pause(Failover::Kill, 2_000.0)) },
    Row { name: "failover-silence", says: "the pause when the active frontend falls silent", does: Does::Standby(Standby::Pause(Failover::Silence, 2_000.0)) },
    Row { name: "failover-planned", says: "the pause when the active frontend hands over", does: Does::Standby(Standby::Pause(Failover::Planned, 50.0)) },
    Row { name: "beside", says: "GET and SET while 60 MiB are written and read without a break", does: Does::BesideLarge(AtMost(3.0)) },
    Row { name: "rest", says: "GET and PUT over REST, 50 clients, to GET and SET", does: Does::Rest(AtLeast(0.6)) },
    Row { name: "connections", says: "memory for each of 10,000 idle connections, to Redis", does: Does::Connections(Connections::Idle, AtMost(2.0)) },
    Row { name: "publish", says: "messages delivered to 1,000 subscribers", does: Does::Connections(Connections::Subscribed { batch: 1 }, AtLeast(0.5)) },
    Row { name: "publish-16", says: "messages delivered to 1,000 subscribers, pipeline 16", does: Does::Connections(Connections::Subscribed { batch: 16 }, AtLeast(0.5)) },
    Row { name: "deaf", says: "memory for clients that never read", does: Does::Deaf(AtMost(1.1)) },
    Row { name: "scan", says: "keys of SCAN with the default COUNT, 1 client, to GET", does: Does::Listing(Listing::Pages, AtLeast(10.0)) },
    Row { name: "keys", says: "keys of KEYS and of SCAN COUNT 1000, 1 client, to 100,000 a second", does: Does::Listing(Listing::Whole, AtLeast(1.0)) },
    Row { name: "keys-deleted", says: "the same with ten deleted keys for each live one", does: Does::Listing(Listing::Deleted, AtLeast(1.0)) },
    Row { name: "flush", says: "time of FLUSHALL and FLUSHDB with few keys, 1 client, to SET", does: Does::Listing(Listing::Flush, AtMost(20.0)) },
    search("search-exact", "exact KNN on embeddings, to faiss", Search::Exact(AtLeast(1.0))),
    search("search-hnsw", "HNSW on embeddings, to hnswlib; recall with filters and after changes", Search::Hnsw(AtLeast(0.8))),
    search("search-queries", "10 documents by tag, range or words, 50 clients", Search::Queries { to_mget: AtLeast(0.5), to_postgres: AtLeast(1.0) }),
    search("search-writes", "HSET with an index, 50 clients, to without", Search::Writes(AtLeast(0.6))),
    search("search-prefix", "KEYS, SCAN and FT.CREATE for a rare prefix among three million keys", Search::Prefix),
    search("search-indexes", "processor time of a failover with 200 small indexes, to one index", Search::ManyIndexes),
    search("search-expiry", "the slowest search while 30,000 documents expire together", Search::Expiry),
    search("search-memory", "the frontend's peak memory with an index that does not fit", Search::Memory),
    search("search-failover", "searches of a million documents; workloads planned, alter, crash and vectors", Search::Failover),
    search("growth-documents", "queries, HSET and a failover, with more and more documents", Search::MoreDocuments),
    search("growth-vectors", "exact KNN and HNSW, with more and more generated vectors", Search::MoreVectors),
    growth("growth-workers", "SET and GET, 50 clients, pipeline 16, with more and more workers", Axis::Workers),
    growth("growth-keys", "SET and GET, 50 clients, pipeline 16, with more and more keys", Axis::Keys),
    growth("growth-values", "SET and GET, 50 clients, with larger and larger values", Axis::Values),
    growth("growth-clients", "SET and GET, with more and more clients", Axis::Clients),
    Row { name: "scale-shards", says: "scripts, each frontend with a processor quota", does: Does::Scaling(Limited::Frontends, AtLeast(3.4)) },
    Row { name: "scale-workers", says: "SET, each worker with a processor quota", does: Does::Scaling(Limited::Workers, AtLeast(1.7)) },
    Row { name: "scale-idle", says: "each part of idle clusters", does: Does::Upkeep(AtMost(1.0)) },
    compare("get-16", "GET, 50 clients, pipeline 16", Work::new(Get, CLIENTS, 16, VALUE_BYTES), PerSecond, &[rival(Kind::Postgres, AtLeast(8.0)), REDIS]),
    compare("get", "GET, 50 clients", Work::new(Get, CLIENTS, 1, VALUE_BYTES), PerSecond, &[rival(Kind::Postgres, AtLeast(1.3)), rival(Kind::Etcd, AtLeast(10.0)), REDIS]),
    compare("set", "SET, 50 clients", Work::new(Set, CLIENTS, 1, VALUE_BYTES), PerSecond, &[rival(Kind::Trio, AtLeast(2.0)), rival(Kind::Etcd, AtLeast(5.0)), REDIS]),
    compare("set-16", "SET, 50 clients, pipeline 16", Work::new(Set, CLIENTS, 16, VALUE_BYTES), PerSecond, &[rival(Kind::Trio, AtLeast(6.0)), REDIS]),
    compare("set-1", "SET, 1 client", Work::new(Set, 1, 1, VALUE_BYTES), MedianLatency, &[rival(Kind::Trio, AtMost(1.0))]),
    compare("incr", "INCR of one key, 50 clients", Work::new(Incr, CLIENTS, 1, VALUE_BYTES), PerSecond, &[rival(Kind::Trio, AtLeast(20.0))]),
    compare("1k", "SET of 1 KiB, 50 clients", Work::new(Set, CLIENTS, 1, KIB), BytesPerSecond, &[rival(Kind::Trio, AtLeast(1.0))]),
    compare("64k", "SET of 64 KiB, 50 clients", Work::new(Set, CLIENTS, 1, 64 * KIB), BytesPerSecond, &[rival(Kind::Trio, AtLeast(1.0))]),
    compare("1m", "SET of 1 MiB, 50 clients", Work::new(Set, CLIENTS, 1, 1024 * KIB), BytesPerSecond, &[rival(Kind::Trio, AtLeast(1.0))]),
    Row { name: "blpop", says: "time from LPUSH's answer to a waiting BLPOP's, to SET", does: Does::HandOver(AtMost(1.5)) },
    Row { name: "half-peak", says: "SET at half of the peak, open loop", does: Does::HalfPeak(AtMost(5.0)) },
    Row { name: "overload", says: "SET at a multiple of the peak, open loop", does: Does::Overload(AtLeast(0.8)) },
];

const fn compare(
    name: &'static str,
    says: &'static str,
    work: Work,
    measure: Measure,
    to: &'static [Rival],
) -> Row {
    Row { name, says, does: Does::Compare { work, measure, of: BOTH, to } }
}

const fn moving(name: &'static str, says: &'static str, change: Change) -> Row {
    Row { name, says, does: Does::Moving(change, AtLeast(0.7)) }
}

const fn search(name: &'static str, says: &'static str, row: Search) -> Row {
    Row { name, says, does: Does::Search(row) }
}

const fn growth(name: &'static str, says: &'static str, axis: Axis) -> Row {
    Row { name, says, does: Does::Growth(axis) }
}

/// The sizes and durations of a run.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Settings {
    pub(crate) rounds: usize,
    /// Of each measurement.
    #[serde(flatten)]
    pub(crate) span: Span,
    /// Stored before anything is measured; fewer if values are large.
    pub(crate) keys: u64,
    /// Multiplies the sizes of the rows with large data, and the libraries' numbers of jobs.
    pub(crate) scale: f64,
    /// Offered by the open loop, instead of half of the peak.
    pub(crate) rate: Option<f64>,
}

impl Settings {
    fn scaled(&self, count: u64) -> u64 {
        ((count as f64 * self.scale).round() as u64).max(1)
    }

    fn sized(&self, work: Work) -> Work {
        Work { keys: self.scaled(work.keys), ..work }
    }
}

impl Row {
    /// Systems that it shares with other rows, in the order in which they take their turns.
    pub(crate) fn systems(&self) -> Vec<Kind> {
        match &self.does {
            Does::Compare { of, to, .. } => {
                of.iter().copied().chain(to.iter().map(|rival| rival.kind)).collect()
            }
            Does::HalfPeak(_) | Does::Overload(_) => vec![Kind::Tercet4],
            Does::HandOver(_) => vec![Kind::Tercet4],
            _ => Vec::new(),
        }
    }

    /// About how long it takes, for the progress bar.
    pub(crate) fn estimate(&self, settings: &Settings) -> Duration {
        const START: Duration = Duration::from_secs(8);
        let one = settings.span.warm_up + settings.span.lasting;
        let (starts, measurements) = match &self.does {
            Does::Compare { .. } => (1, self.systems().len() * settings.rounds),
            Does::Standby(Standby::Rate(_)) => (1, 6 * settings.rounds),
            Does::Cost(all, _) => ((3 + all.len()) * settings.rounds, 2 * all.len() * settings.rounds),
            Does::Scaling(limited, _) => {
                (20 * limited.counts().len(), limited.counts().len() * settings.rounds)
            }
            Does::Upkeep(_) => (20, 4 * settings.rounds),
            Does::Counts => (15, 0),
            Does::Threads(_) => (2, 6 * settings.rounds),
            Does::Followers(_) => (8, 1 + 21 * settings.rounds),
            Does::Idle(_) => (3, settings.rounds),
            Does::Standby(Standby::Pause(..)) => (1, settings.rounds),
            Does::OneDead(_) | Does::BesideLarge(_) => (settings.rounds, 2 * settings.rounds),
            Does::Restore(_) => (1 + 2 * settings.rounds, 0),
            Does::Transfer(_) => (1 + settings.rounds, 0),
            Does::Applications(systems, _) => (6, 10 * systems.len() * settings.rounds),
            Does::Cases(cases) => (cases.len(), 2 * cases.len() * settings.rounds),
            Does::Volume(_) => (settings.scaled(75) as usize, 4),
            Does::Search(row) => (1, row.measurements() * settings.rounds),
            Does::Rest(_) => (1, 6 * settings.rounds),
            Does::Moving(..) => (2 * settings.rounds, 2 * settings.rounds),
            Does::HalfPeak(_) => (1, 2 * settings.rounds + curve::LOADS.len()),
            Does::Connections(..) | Does::Deaf(_) => (2 * settings.rounds, 2 * settings.rounds),
            Does::Listing(..) => (2, 2 * settings.rounds),
            Does::Growth(axis) => (axis.clusters(settings), axis.measurements(settings) * settings.rounds),
            Does::HandOver(_) => (1, settings.rounds),
            // One measurement of the peak, then for each flood a baseline and the flood itself.
            Does::Overload(_) => (1, (1 + 2 * overload::FLOODS.len()) * settings.rounds),
        };
        let times = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        START * times(starts) + one * times(measurements)
    }
}

/// The result of a row.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    pub(crate) row: &'static str,
    pub(crate) says: &'static str,
    pub(crate) figures: Vec<Figure>,
    pub(crate) ratios: Vec<Ratio>,
    /// Everything that was measured, by figure.
    pub(crate) samples: BTreeMap<String, Vec<Sample>>,
    /// Throughput and latency against load.
    pub(crate) curve: Vec<Outcome>,
    /// Whether the row has so many kinds of figures that each gets a column.
    #[serde(skip)]
    pub(crate) wide: bool,
    /// Systems that are not installed.
    pub(crate) skipped: Vec<String>,
    /// The measurements that went wrong.
    pub(crate) failed: Vec<String>,
}

impl Report {
    fn sample(&mut self, name: &str, sample: Sample) {
        if sample.failures > 0 {
            let words = sample.failure.as_deref().unwrap_or_default();
            self.failed.push(format!("{name}: {} commands failed, for example: {words}", sample.failures));
        }
        self.samples.entry(name.to_owned()).or_default().push(sample);
    }

    /// Adds one round's value to a figure.
    fn add(&mut self, name: &str, unit: &'static str, value: f64) {
        match self.figures.iter_mut().find(|figure| figure.name == name && figure.unit == unit) {
            Some(figure) => *figure = Figure::new(name, unit, [&figure.values[..], &[value]].concat()),
            None => self.figures.push(Figure::new(name, unit, vec![value])),
        }
    }

    /// Adds the ratio of two figures, if both were measured.
    fn compare(&mut self, of: &str, to: &str, unit: &str, target: Option<Target>) {
        let find =
            |name| self.figures.iter().find(|figure| figure.name == name && figure.unit == unit).cloned();
        if let (Some(of), Some(to)) = (find(of), find(to)) {
            self.ratio(&of, &to, target);
        }
    }

    /// Adds a sample's rate, latency and processor time per operation.
    fn costs(&mut self, name: &str, sample: Sample, used: Cpu) {
        self.add(name, "1/s", sample.per_second);
        if let Some(latency) = sample.latency {
            self.add(name, "ms (median)", latency.p50_us as f64 / 1e3);
            self.add(name, "ms (p99)", latency.p99_us as f64 / 1e3);
        }
        for (unit, time) in
            [("µs frontend", used.frontend), ("µs workers", used.workers), ("µs PostgreSQL", used.databases)]
        {
            self.add(name, unit, time.as_secs_f64() * 1e6 / (sample.per_second * sample.seconds));
        }
        self.sample(name, sample);
    }

    /// Runs `action` beside a bystander, and adds the time that it returns.
    async fn time(
        &mut self,
        name: &str,
        at: SocketAddr,
        action: impl Future<Output = anyhow::Result<Duration>>,
    ) -> anyhow::Result<()> {
        let (took, seen) = Box::pin(with_bystander(at, action)).await.with_context(|| name.to_owned())?;
        self.add(name, "ms", took.as_secs_f64() * 1e3);
        self.bystander(name, seen);
        Ok(())
    }

    fn bystander(&mut self, name: &str, seen: Seen) {
        let latency = Latency::of(&seen.latency);
        self.add(name, "bystander ms (p99)", latency.p99_us as f64 / 1e3);
        self.add(name, "bystander ms (longest)", latency.max_us as f64 / 1e3);
        self.failed.extend(seen.failure.map(|error| format!("{name}: the bystander got {error}")));
    }

    /// A figure of all samples of that name.
    fn figure(&mut self, name: &str, unit: &'static str, of: impl Fn(&Sample) -> Option<f64>) -> Figure {
        let samples = self.samples.get(name).map(Vec::as_slice).unwrap_or_default();
        let figure = Figure::new(name, unit, samples.iter().filter_map(of).collect());
        self.figures.push(figure.clone());
        figure
    }

    /// Throughput and latency of two samples, and what the second keeps of the first's throughput.
    fn kept(&mut self, before: &str, during: &str, target: Target) {
        let per_second = |sample: &Sample| Some(sample.per_second);
        let p99 = |sample: &Sample| Some(sample.latency?.p99_us as f64 / 1e3);
        let whole = self.figure(before, "1/s", per_second);
        let left = self.figure(during, "1/s", per_second);
        self.ratio(&left, &whole, Some(target));
        self.figure(before, "ms (p99)", p99);
        self.figure(during, "ms (p99)", p99);
    }

    fn ratio(&mut self, of: &Figure, to: &Figure, target: Option<Target>) {
        match Ratio::of_pairs(of, to, target) {
            Some(ratio) => self.ratios.push(ratio),
            None => self.failed.push(format!("no ratio of {} to {}", of.name, to.name)),
        }
    }
}

/// Runs rows, and keeps what they share.
pub(crate) struct Bench<'a> {
    pub(crate) args: &'a Args,
    pub(crate) place: &'a Place,
    pub(crate) settings: Settings,
    pub(crate) progress: &'a Progress,
    pub(crate) running: BTreeMap<Kind, System>,
    /// Systems that this machine does not have.
    pub(crate) missing: Vec<Kind>,
}

impl Bench<'_> {
    /// Whatever goes wrong is in the report.
    pub(crate) async fn run(&mut self, row: &Row) -> Report {
        let mut report = Report { row: row.name, says: row.says, ..Report::default() };
        let outcome = match &row.does {
            Does::Compare { work, measure, of, to } => {
                self.compare(*work, *measure, of, to, &mut report).await
            }
            Does::Applications(systems, targets) => self.applications(systems, *targets, &mut report).await,
            Does::Cost(workloads, mean) => self.cost(workloads, *mean, &mut report).await,
            Does::Scaling(limited, target) => self.scaling(*limited, *target, &mut report).await,
            Does::Upkeep(target) => self.upkeep(*target, &mut report).await,
            Does::Counts => self.counts(&mut report).await,
            Does::Threads(target) => Box::pin(self.threads(*target, &mut report)).await,
            Does::Followers(target) => self.followers(*target, &mut report).await,
            Does::Idle(goal) => self.idle(*goal, &mut report).await,
            Does::Cases(cases) => self.cases(cases, &mut report).await,
            Does::Volume(row) => self.volume(*row, &mut report).await,
            Does::Rest(target) => self.rest(*target, &mut report).await,
            Does::Restore(target) => self.restore(*target, &mut report).await,
            Does::Transfer(target) => self.transfer(*target, &mut report).await,
            Does::Standby(row) => self.standby(*row, &mut report).await,
            Does::Search(row) => Box::pin(self.search(*row, &mut report)).await,
            Does::OneDead(target) => self.one_dead(*target, &mut report).await,
            Does::BesideLarge(target) => self.beside_large(*target, &mut report).await,
            Does::Moving(change, target) => self.moving(*change, *target, &mut report).await,
            Does::HalfPeak(target) => self.half_peak(*target, &mut report).await,
            Does::Connections(connections, target) => {
                self.beside_redis(*connections, *target, &mut report).await
            }
            Does::Deaf(target) => self.deaf(*target, &mut report).await,
            Does::Listing(listing, target) => self.listing(*listing, *target, &mut report).await,
            Does::Growth(axis) => self.growth(*axis, &mut report).await,
            Does::HandOver(target) => self.hand_over(*target, &mut report).await,
            Does::Overload(target) => self.overload(*target, &mut report).await,
        };
        if let Err(error) = outcome {
            report.failed.push(format!("{error:#}"));
        }
        if report.figures.is_empty() && report.failed.is_empty() && report.skipped.is_empty() {
            report.skipped.push("it has none of the chosen workloads".to_owned());
        }
        report
    }

    /// Starts a system unless it is running. Returns false if it is not installed.
    async fn have(&mut self, kind: Kind, report: &mut Report) -> anyhow::Result<bool> {
        if !self.running.contains_key(&kind) && !self.missing.contains(&kind) {
            self.progress.say(&format!("starting {}", kind.name()));
            match System::start(kind, self.place).await? {
                Some(system) => drop(self.running.insert(kind, system)),
                None => self.missing.push(kind),
            }
        }
        let there = self.running.contains_key(&kind);
        if !there {
            report.skipped.push(format!("{} is not installed", kind.name()));
        }
        Ok(there)
    }

    /// A Tercet that rows share, with all keys of the work stored.
    async fn tercet(&mut self, kind: Kind, work: Work, report: &mut Report) -> anyhow::Result<&Tercet> {
        self.have(kind, report).await?;
        let system = self.running.get_mut(&kind).context("it was just started")?;
        system.check_durable().await?;
        system.fill(work).await?;
        let System::Tercet(tercet) = system else { bail!("this row is about Tercet") };
        Ok(tercet)
    }

    /// Stops the systems that no remaining row needs.
    pub(crate) async fn end_all_but(&mut self, needed: &[Kind]) -> anyhow::Result<()> {
        let over: Vec<Kind> = self.running.keys().copied().filter(|kind| !needed.contains(kind)).collect();
        for kind in over {
            if let Some(system) = self.running.remove(&kind) {
                system.end().await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_have_names_of_their_own() {
        let names: std::collections::HashSet<_> = ROWS.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), ROWS.len());
    }

    #[test]
    fn a_failed_command_fails_its_row_and_is_told() {
        let mut report = Report::default();
        report.sample("x", Sample { per_second: 7.0, ..Sample::default() });
        assert!(report.failed.is_empty());
        let failure = Some("NOREPLICAS".to_owned());
        report.sample("x", Sample { per_second: 9.0, failures: 2, failure, ..Sample::default() });
        assert_eq!(report.failed, ["x: 2 commands failed, for example: NOREPLICAS"]);
        let figure = report.figure("x", "1/s", |sample| Some(sample.per_second));
        assert_eq!(figure.values, [7.0, 9.0]);
    }
}
