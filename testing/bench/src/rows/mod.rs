//! The table of all benchmark rows.

mod applications;
mod caches;
mod cost;
mod counts;
mod faults;
mod followers;
mod lasting;
mod listings;
mod lone;
mod many_keys;
mod neighbour;
mod outbox;
mod scaling;
mod search;
mod soak;
mod standby;
mod upkeep;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tercet_harness::progress::Progress;

use self::lasting::Lasting;
pub(crate) use self::lasting::means;
use self::outbox::Outbox;
use self::search::Search;
use self::standby::{Failover, Standby};
use crate::cli::Args;
use crate::figure::{Figure, Ratio, Target};
use crate::load::work::Popularity::{Even, Zipfian};
use crate::sample::{Sample, Span};
use crate::systems::usage::Cpu;
use crate::systems::{Installation, Kind, System};

/// One line of the table.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) says: &'static str,
    pub(crate) does: Does,
}

#[derive(Debug)]
pub(crate) enum Does {
    /// A long load on all keys, compared with Redis.
    Lasting(Lasting, Option<Target>),
    /// A database that is only a cache, to a Redis without persistence.
    Caches(Target),
    /// The processor time of lone and of pipelined commands in `tercet serve`, to that in Redis.
    Lone,
    /// Workloads of applications and job queue libraries, with targets for each and for their mean.
    Applications(&'static [Kind], [Target; 2]),
    /// Applications with a Redis follower, to without; and the lag of a second Tercet.
    Followers(Target),
    /// Throughput against the number of shards, each with a processor quota.
    Scaling(Target),
    /// Rates and routine events with ten million keys, against one million.
    ManyKeys,
    /// SCAN, DBSIZE, an index build and a backup beside a bulk load, to the same on a quiet cluster.
    Listings(Target),
    /// The cost of one operation beside 10 N clients, users, feeds and so on, to that beside N.
    Counts(Target),
    /// Memory, disk space and latency of the production setup under a steady load and faults.
    Soak,
    /// The rate of pgbench on the PostgreSQL of a busy `tercet serve`, to that beside an idle one.
    Neighbour,
    /// The write-ahead log, the transaction ids and the traffic that `tercet serve` costs its PostgreSQL.
    Cost,
    /// Jobs that are enqueued in SQL transactions.
    Outbox(Outbox),
    /// Indexes and their queries.
    Search(Search),
    /// Two frontends.
    Standby(Standby),
}

const CLIENTS: usize = 50;
/// The size of a cluster that a row starts for itself.
const WORKERS: u16 = 4;
/// Steady clients send this many commands a second, unless `--rate` says otherwise.
const STEADY_RATE: f64 = 1_000.0;

use Target::{AtLeast, AtMost};

/// The lasting rows share their systems, so those that spoil a system come last among them.
#[rustfmt::skip] // A table.
pub(crate) const ROWS: &[Row] = &[
    lasting("load", "SET of new keys, 4 clients in pipelines of 200", Lasting::Load, Some(AtLeast(0.2))),
    lasting("ycsb-a", "50 % GET and 50 % SET, with Zipfian keys", Lasting::Mix(50, Zipfian), Some(AtLeast(0.35))),
    lasting("ycsb-b", "95 % GET and 5 % SET, with Zipfian keys", Lasting::Mix(95, Zipfian), None),
    lasting("ycsb-c", "GET, with Zipfian keys", Lasting::Mix(100, Zipfian), None),
    lasting("even", "95 % GET and 5 % SET, with keys drawn evenly", Lasting::Mix(95, Even), Some(AtLeast(0.35))),
    lasting("paced", "the p99 of 50 % GET and 50 % SET at a steady rate", Lasting::Paced, Some(AtMost(3.0))),
    lasting("counters", "HINCRBY, with keys drawn evenly", Lasting::Counters, Some(AtLeast(0.3))),
    lasting("queues", "RPUSH and then LPOP, on 1,000 lists", Lasting::Queues, Some(AtLeast(0.4))),
    lasting("sessions", "SETEX of new keys that live for 10 s", Lasting::Sessions, Some(AtLeast(0.33))),
    lasting("cache", "SET of new keys at maxmemory, with allkeys-lru", Lasting::Cache, None),
    lasting("bullmq", "BullMQ's jobs, which are removed on completion", Lasting::BullMq { batch: 100 }, None),
    lasting("jobs", "the same, but each job is added by itself", Lasting::BullMq { batch: 1 }, None),
    Row { name: "neighbour", says: "pgbench on the PostgreSQL of a busy tercet serve, to an idle one", does: Does::Neighbour },
    Row { name: "cost", says: "the log, transaction ids and traffic of tercet serve: idle, standby, jobs and sessions", does: Does::Cost },
    Row { name: "soak", says: "a steady mixed load and faults, in the production setup", does: Does::Soak },
    Row { name: "cache-database", says: "GET and SET in a database that is only a cache, to a Redis that saves nothing", does: Does::Caches(AtLeast(0.8)) },
    Row { name: "lone", says: "processor time alone and in pipelines, to Redis; workloads ping, get, set, hincrby, queue and script", does: Does::Lone },
    Row { name: "applications", says: "common workloads, 32 clients", does: Does::Applications(&[Kind::Tercet4, Kind::Redis, Kind::RedisTrio], [AtLeast(0.3), AtLeast(0.5)]) },
    Row { name: "archive", says: "the same with an archive, to without", does: Does::Applications(&[Kind::Archiving, Kind::Tercet4], [AtLeast(0.85); 2]) },
    Row { name: "followers", says: "the same with a Redis follower, to without; the lag of a second Tercet", does: Does::Followers(AtLeast(0.85)) },
    Row { name: "many", says: "ten million keys against one million; what clients feel of routine events", does: Does::ManyKeys },
    Row { name: "listings", says: "SCAN, DBSIZE, an index build and a backup beside a bulk load, to without", does: Does::Listings(AtLeast(0.25)) },
    Row { name: "counts", says: "one operation beside ten times as many clients, users, feeds and so on", does: Does::Counts(AtMost(2.0)) },
    Row { name: "standby", says: "SET, GET and pipelined MULTI through a standby", does: Does::Standby(Standby::Rate(AtLeast(0.8))) },
    Row { name: "failover-kill", says: "the pause when the active frontend is killed", does: Does::Standby(Standby::Pause(Failover::Kill, 2_000.0)) },
    Row { name: "failover-silence", says: "the pause when the active frontend falls silent", does: Does::Standby(Standby::Pause(Failover::Silence, 2_000.0)) },
    Row { name: "outbox-call", says: "transactions that call tercet_outbox.send, to those with an INSERT", does: Does::Outbox(Outbox::Call) },
    Row { name: "outbox-relay", says: "from the commit to a consumer; workloads latency and rate", does: Does::Outbox(Outbox::Relay) },
    Row { name: "outbox-open", says: "the same, and again beside a transaction that stays open", does: Does::Outbox(Outbox::Open) },
    Row { name: "outbox-jobs", says: "whole jobs; workloads none, pg-boss, graphile-worker, bullmq and stream", does: Does::Outbox(Outbox::Jobs) },
    search("search-exact", "exact KNN on embeddings, to faiss", Search::Exact(AtLeast(1.0))),
    search("search-hnsw", "HNSW on embeddings, to hnswlib; recall with filters and after changes", Search::Hnsw(AtLeast(0.8))),
    search("search-queries", "10 documents by tag, range or words, 50 clients", Search::Queries { to_mget: AtLeast(0.5), to_postgres: AtLeast(1.0) }),
    search("search-writes", "HSET with an index, 50 clients, to without", Search::Writes(AtLeast(0.6))),
    search("search-failover", "searches of a million documents; workloads planned, alter, crash and vectors", Search::Failover),
    Row { name: "scale-shards", says: "scripts, each frontend with a processor quota", does: Does::Scaling(AtLeast(3.4)) },
];

const fn lasting(name: &'static str, says: &'static str, row: Lasting, target: Option<Target>) -> Row {
    Row { name, says, does: Does::Lasting(row, target) }
}

const fn search(name: &'static str, says: &'static str, row: Search) -> Row {
    Row { name, says, does: Does::Search(row) }
}

/// The sizes and durations of a run.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Settings {
    pub(crate) rounds: usize,
    /// The time span of each measurement.
    #[serde(flatten)]
    pub(crate) span: Span,
    /// Stored before anything is measured.
    pub(crate) keys: u64,
    /// Multiplies the sizes of the rows with large data, and the libraries' numbers of jobs.
    pub(crate) scale: f64,
    /// The commands per second of an open loop, instead of its default.
    pub(crate) rate: Option<f64>,
}

impl Settings {
    fn scaled(&self, count: u64) -> u64 {
        ((count as f64 * self.scale).round() as u64).max(1)
    }
}

impl Row {
    /// Whether the row runs by default. These rows share their systems.
    pub(crate) fn is_lasting(&self) -> bool {
        matches!(self.does, Does::Lasting(..))
    }

    /// About how long it takes, for the progress bar.
    pub(crate) fn estimate(&self, settings: &Settings) -> Duration {
        const START: Duration = Duration::from_secs(8);
        let one = settings.span.warm_up + settings.span.lasting;
        let (starts, measurements) = match &self.does {
            Does::Lasting(..) => (3, 3 * settings.rounds),
            Does::Caches(_) => (3, caches::MEASUREMENTS * settings.rounds),
            Does::Lone => (2, lone::MEASUREMENTS * settings.rounds),
            Does::Standby(Standby::Rate(_)) => (1, 6 * settings.rounds),
            Does::Scaling(_) => (20 * scaling::SHARDS.len(), scaling::SHARDS.len() * settings.rounds),
            Does::Followers(_) => (8, 1 + 21 * settings.rounds),
            Does::Standby(Standby::Pause(..)) => (1, settings.rounds),
            Does::Applications(systems, _) => (6, 10 * systems.len() * settings.rounds),
            Does::ManyKeys => (50 + settings.scaled(400) as usize, 0),
            Does::Listings(_) => (20, 0),
            Does::Counts(_) => (2 * counts::COUNTS.len(), 2 * counts::COUNTS.len() * settings.rounds),
            Does::Soak => (15, 1),
            Does::Cost => (12, settings.rounds),
            Does::Neighbour => (5, (1 + neighbour::RATES.len()) * settings.rounds),
            Does::Outbox(row) => (1, row.measurements() * settings.rounds),
            Does::Search(row) => (1, row.measurements() * settings.rounds),
        };
        let times = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        START * times(starts) + one * times(measurements)
    }
}

/// One measurement of one system, interval by interval.
#[derive(Debug, Serialize)]
pub(crate) struct Timeline {
    pub(crate) system: &'static str,
    pub(crate) round: usize,
    pub(crate) intervals: Vec<Sample>,
}

impl Timeline {
    /// The intervals before the first sessions expire, in which no backlog has built up.
    const EARLY_INTERVALS: usize = 3;

    /// The rate in the last tenth of the intervals, divided by that in the second tenth. The first tenth, and at least
    /// [`Self::EARLY_INTERVALS`], are left out, and so is a short last interval. `None` if too few are left.
    fn trend(&self) -> Option<f64> {
        let is_cut_short = self.intervals.last()?.seconds < self.intervals[0].seconds / 2.0;
        let whole = &self.intervals[..self.intervals.len() - usize::from(is_cut_short)];
        let tenth = (whole.len() / 10).max(1);
        let rate = |samples: &[Sample]| {
            let operations: f64 = samples.iter().map(|sample| sample.per_second * sample.seconds).sum();
            operations / samples.iter().map(|sample| sample.seconds).sum::<f64>()
        };
        let (second, later) = whole.get(tenth.max(Self::EARLY_INTERVALS)..)?.split_at_checked(tenth)?;
        Some(rate(later.rchunks_exact(tenth).next()?) / rate(second))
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
    /// The course of each lasting measurement.
    pub(crate) timelines: Vec<Timeline>,
    /// Whether the row has so many kinds of figures that each gets a column.
    #[serde(skip)]
    pub(crate) wide: bool,
    /// If this is set, each figure is printed here as soon as it is known.
    #[serde(skip)]
    pub(crate) progress: Option<Progress>,
    /// Systems that are not installed.
    pub(crate) skipped: Vec<String>,
    /// The measurements that went wrong.
    pub(crate) failed: Vec<String>,
}

impl Report {
    fn say(&self, text: &str) {
        if let Some(progress) = &self.progress {
            progress.say(&format!("{}: {text}", self.row));
        }
    }

    /// Records the error of a step, if the step has failed, so that the row can go on.
    fn note(&mut self, step: &str, outcome: anyhow::Result<()>) {
        if let Err(error) = outcome {
            self.say(&format!("FAILED: {step}: {error:#}"));
            self.failed.push(format!("{step}: {error:#}"));
        }
    }

    fn sample(&mut self, name: &str, sample: Sample) {
        if sample.failures > 0 {
            let words = sample.failure.as_deref().unwrap_or_default();
            self.failed.push(format!("{name}: {} commands failed, for example: {words}", sample.failures));
        }
        self.samples.entry(name.to_owned()).or_default().push(sample);
    }

    /// Adds one round's value to a figure.
    fn add(&mut self, name: &str, unit: &'static str, value: f64) {
        self.say(&format!("{name}: {value:.2} {unit}"));
        match self.figures.iter_mut().find(|figure| figure.name == name && figure.unit == unit) {
            Some(figure) => *figure = Figure::new(name, unit, [&figure.values[..], &[value]].concat()),
            None => self.figures.push(Figure::new(name, unit, vec![value])),
        }
    }

    /// Returns a copy of a figure, if it was measured.
    fn find(&self, name: &str, unit: &str) -> Option<Figure> {
        self.figures.iter().find(|figure| figure.name == name && figure.unit == unit).cloned()
    }

    /// Adds the ratio of two figures, if both were measured.
    fn compare(&mut self, of: &str, to: &str, unit: &str, target: Option<Target>) {
        if let (Some(of), Some(to)) = (self.find(of, unit), self.find(to, unit)) {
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

    /// Adds the time that an event took.
    fn took(&mut self, name: &str, took: Duration) {
        self.add(name, "ms", took.as_secs_f64() * 1e3);
    }

    /// Adds a sample's p99 and its longest latency.
    fn waits(&mut self, name: &str, sample: &Sample) {
        let latency = sample.latency.unwrap_or_default();
        self.add(name, "ms (p99)", latency.p99_us as f64 / 1e3);
        self.add(name, "ms (longest)", latency.max_us as f64 / 1e3);
    }

    /// Adds what steady clients saw. Their rate shows whether they kept their schedule. Their errors are a figure, and
    /// do not fail the row.
    fn clients(&mut self, name: &str, sample: Sample) {
        self.add(name, "1/s", sample.per_second);
        self.waits(name, &sample);
        self.add(name, "errors", sample.failures as f64);
        if let Some(words) = &sample.failure {
            self.say(&format!("{name}: the first error was: {words}"));
        }
        self.samples.entry(name.to_owned()).or_default().push(sample);
    }

    /// A figure of all samples of that name.
    fn figure(&mut self, name: &str, unit: &'static str, of: impl Fn(&Sample) -> Option<f64>) -> Figure {
        let samples = self.samples.get(name).map_or_default(Vec::as_slice);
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
    pub(crate) place: &'a Installation,
    pub(crate) settings: Settings,
    pub(crate) progress: &'a Progress,
    pub(crate) running: BTreeMap<Kind, System>,
    /// Systems that this machine does not have.
    pub(crate) missing: Vec<Kind>,
}

impl Bench<'_> {
    /// Whatever goes wrong is in the report.
    pub(crate) async fn run(&mut self, row: &Row) -> Report {
        let is_long = matches!(
            row.does,
            Does::Lasting(..)
                | Does::Caches(_)
                | Does::Lone
                | Does::ManyKeys
                | Does::Listings(_)
                | Does::Counts(_)
                | Does::Soak
                | Does::Neighbour
                | Does::Cost
        );
        let progress = is_long.then(|| self.progress.clone());
        let mut report = Report { row: row.name, says: row.says, progress, ..Report::default() };
        let outcome = match &row.does {
            Does::Lasting(row, target) => Box::pin(self.lasting(*row, *target, &mut report)).await,
            Does::Caches(target) => Box::pin(self.caches(*target, &mut report)).await,
            Does::Applications(systems, targets) => self.applications(systems, *targets, &mut report).await,
            Does::Lone => Box::pin(self.lone(&mut report)).await,
            Does::Scaling(target) => self.scaling(*target, &mut report).await,
            Does::Followers(target) => self.followers(*target, &mut report).await,
            Does::ManyKeys => Box::pin(self.many_keys(&mut report)).await,
            Does::Listings(target) => Box::pin(self.listings(*target, &mut report)).await,
            Does::Counts(target) => Box::pin(self.counts(*target, &mut report)).await,
            Does::Soak => Box::pin(self.soak(&mut report)).await,
            Does::Neighbour => Box::pin(self.neighbour(&mut report)).await,
            Does::Cost => Box::pin(self.cost(&mut report)).await,
            Does::Standby(row) => self.standby(*row, &mut report).await,
            Does::Outbox(row) => Box::pin(self.outbox(*row, &mut report)).await,
            Does::Search(row) => Box::pin(self.search(*row, &mut report)).await,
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
            report.skipped.push(kind.absence());
        }
        Ok(there)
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
    use crate::sample::Latency;

    #[test]
    fn rows_have_names_of_their_own() {
        let names: std::collections::HashSet<_> = ROWS.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), ROWS.len());
    }

    #[test]
    fn the_trend_compares_the_last_tenth_with_the_second() {
        let trend = |rates: &[u64]| {
            let whole = rates.iter().map(|rate| Sample::of(*rate, Duration::from_secs(1)));
            let intervals = whole.chain([Sample::of(9, Duration::from_millis(1))]).collect();
            Timeline { system: "x", round: 1, intervals }.trend()
        };
        assert_eq!(
            trend(&[&[900; 4][..], &[30, 50, 40, 40], &[7; 28], &[15, 5, 10, 10]].concat()),
            Some(0.25)
        );
        assert_eq!([trend(&[9, 9, 9, 4, 2]), trend(&[9, 9, 9, 4]), trend(&[])], [Some(0.5), None, None]);
    }

    #[test]
    fn the_trend_of_ten_minutes_is_the_last_minute_divided_by_the_second() {
        let interval = crate::load::INTERVAL;
        let minute = |nth: u32| (interval * nth).as_secs() / 60 + 1;
        let intervals = (0..120).map(|nth| Sample::of(5 * minute(nth), interval)).collect();
        assert_eq!(Timeline { system: "x", round: 1, intervals }.trend(), Some(10.0 / 2.0));
    }

    #[test]
    fn costs_are_for_one_command() {
        let latency = Some(Latency { p50_us: 1500, p99_us: 9000, ..Latency::default() });
        let sample = Sample { seconds: 2.0, per_second: 500.0, latency, ..Sample::default() };
        let [frontend, workers, databases] = [20, 30, 60].map(Duration::from_millis);
        let mut report = Report::default();
        report.costs("x", sample, Cpu { frontend, workers, databases });
        let values = Vec::from_iter(report.figures.iter().flat_map(|figure| figure.values.clone()));
        assert_eq!(values, [500.0, 1.5, 9.0, 20.0, 30.0, 60.0]);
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
