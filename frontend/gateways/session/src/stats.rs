//! The counters of INFO. Metrics for Prometheus are kept beside it, with one handle per command.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_commands::{Flag, Property, Reply};
use tercet_monitoring::metrics;
use tercet_table::{CommandTable, Entry};

use super::latency::{Histogram, Monitor};
use super::replies::Replies;
use super::slowlog::Slowlog;

/// The label of commands that are in no table.
const UNKNOWN: &str = "unknown";
/// The values of the metrics' label for a command's outcome: the prefixes of error texts, in lower case. The first
/// also stands for every error that is not listed.
const OUTCOMES: [&str; 16] = [
    "err",
    "ok",
    "wrongtype",
    "noauth",
    "wrongpass",
    "noproto",
    "noperm",
    "noreplicas",
    "uncertain",
    "busy",
    "busykey",
    "clusterdown",
    "loading",
    "oom",
    "misconf",
    "readonly",
];
const OK: usize = 1;
/// The maximum number of different error prefixes that the section `errorstats` of INFO lists.
const ERROR_PREFIXES_MAX: usize = 128;

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandResult<'a> {
    Ok,
    /// The command's handler ran and failed with this error line.
    Failed(&'a str),
    /// The command was refused with this error line before its handler ran.
    Rejected(&'a str),
}

impl CommandResult<'_> {
    fn label(self) -> usize {
        match self {
            Self::Ok => OK,
            Self::Failed(line) | Self::Rejected(line) => {
                let prefix = prefix(line);
                OUTCOMES.iter().position(|o| o.eq_ignore_ascii_case(prefix)).unwrap_or(0)
            }
        }
    }
}

fn prefix(line: &str) -> &str {
    line.split(' ').next().unwrap_or_default()
}

/// The counters and latency histogram of one command, for INFO and the metrics.
#[derive(Default)]
pub struct CommandStats {
    pub calls: AtomicU64,
    pub micros: AtomicU64,
    pub failed: AtomicU64,
    pub rejected: AtomicU64,
    histogram: OnceLock<Box<Histogram>>,
    counters: [OnceLock<::metrics::Counter>; OUTCOMES.len()],
    seconds: OnceLock<::metrics::Histogram>,
}

impl CommandStats {
    pub fn histogram(&self) -> Option<&Histogram> {
        self.histogram.get().map(|h| &**h)
    }

    fn record(&self, name: &str, took: Duration, outcome: CommandResult<'_>) {
        let counter = || metrics::COMMANDS.counter(&["resp", name, OUTCOMES[outcome.label()]]);
        self.counters[outcome.label()].get_or_init(counter).increment(1);
        match outcome {
            CommandResult::Rejected(_) => {
                self.rejected.fetch_add(1, Ordering::Relaxed);
                return;
            }
            CommandResult::Failed(_) => {
                self.failed.fetch_add(1, Ordering::Relaxed);
            }
            CommandResult::Ok => {}
        }
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.calls.fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(micros, Ordering::Relaxed);
        self.histogram.get_or_init(Box::default).record(took);
        self.seconds.get_or_init(|| metrics::COMMAND_SECONDS.histogram(&["resp", name])).record(took);
    }

    fn clear(&self) {
        for counter in [&self.calls, &self.micros, &self.failed, &self.rejected] {
            counter.store(0, Ordering::Relaxed);
        }
        if let Some(histogram) = self.histogram.get() {
            histogram.clear();
        }
    }
}

/// A gateway's statistics of commands, connections and traffic since its start, or the last CONFIG
/// RESETSTAT.
#[derive(smart_default::SmartDefault)]
pub struct Stats {
    commands: Box<[CommandStats]>,
    unknown: CommandStats,
    pub replies: Replies,
    pub slowlog: Slowlog,
    pub(crate) latency: Monitor,
    pub connections: AtomicU64,
    pub connections_rejected: AtomicU64,
    pub processed: AtomicU64,
    pub bytes_in: AtomicU64,
    pub bytes_out: AtomicU64,
    pub hits: AtomicU64,
    pub misses: AtomicU64,
    pub errors: AtomicU64,
    by_prefix: Mutex<BTreeMap<String, u64>>,
    #[default(Mutex::new(Rate { at: Instant::now(), totals: [0; 3], rates: Rates::default() }))]
    rate: Mutex<Rate>,
    #[default(metrics::CLIENT_BYTES.counter(&["resp", "in"]))]
    client_bytes_in: ::metrics::Counter,
    #[default(metrics::CLIENT_BYTES.counter(&["resp", "out"]))]
    client_bytes_out: ::metrics::Counter,
}

/// The counts of commands and bytes at the last sample, and the rates that were computed from them and the sample
/// before.
struct Rate {
    at: Instant,
    /// The commands processed, the bytes read and the bytes written until then.
    totals: [u64; 3],
    rates: Rates,
}

/// The numbers of operations, bytes received and bytes sent per second.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rates {
    pub ops: f64,
    pub bytes_in: f64,
    pub bytes_out: f64,
}

impl Stats {
    pub fn new(table: &CommandTable) -> Self {
        Self {
            commands: table.entries().iter().map(|_| CommandStats::default()).collect(),
            ..Self::default()
        }
    }

    /// Returns the statistics of the command whose index in the command table is `id`.
    pub fn command(&self, id: usize) -> &CommandStats {
        &self.commands[id]
    }

    /// Counts a command that has been answered, with its duration and outcome. `entry` is its id and name in the
    /// command table, or `None` for an unknown command.
    pub fn record(&self, entry: Option<(usize, &str)>, took: Duration, outcome: CommandResult<'_>) {
        let (stats, name) = entry.map_or((&self.unknown, UNKNOWN), |(id, name)| (&self.commands[id], name));
        stats.record(name, took, outcome);
        if let CommandResult::Failed(line) | CommandResult::Rejected(line) = outcome {
            self.count_error(line);
        }
        if !matches!(outcome, CommandResult::Rejected(_)) {
            self.processed.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn count_error(&self, line: &str) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        let prefix = prefix(line);
        let mut by_prefix = self.by_prefix.lock();
        if let Some(count) = by_prefix.get_mut(prefix) {
            *count += 1;
        } else if by_prefix.len() < ERROR_PREFIXES_MAX {
            by_prefix.insert(prefix.to_owned(), 1);
        }
    }

    /// Counts `keyspace_hits` and `keyspace_misses` of a read that succeeded, as far as its answer
    /// tells them.
    pub fn count_lookups(&self, entry: &Entry, reply: &Reply, keys: usize) {
        if keys == 0 || !entry.has(Flag::ReadOnly) {
            return;
        }
        let misses = match reply {
            Reply::Null | Reply::NullArray => 1,
            Reply::Array(values) if entry.is(Property::RepliesPerKey) => {
                values.iter().filter(|value| **value == Reply::Null).count()
            }
            Reply::Integer(found) if entry.is(Property::CountsExistingKeys) => {
                keys.saturating_sub(usize::try_from(*found).unwrap_or(0))
            }
            _ => 0,
        };
        self.hits.fetch_add(keys.saturating_sub(misses) as u64, Ordering::Relaxed);
        self.misses.fetch_add(misses as u64, Ordering::Relaxed);
    }

    pub fn errors_by_prefix(&self) -> Vec<(String, u64)> {
        self.by_prefix.lock().iter().map(|(prefix, count)| (prefix.clone(), *count)).collect()
    }

    pub fn count_read(&self, bytes: usize) {
        self.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
        self.client_bytes_in.increment(bytes as u64);
    }

    pub fn count_written(&self, bytes: usize) {
        self.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
        self.client_bytes_out.increment(bytes as u64);
    }

    /// Takes a sample of the counters, and must be called about once a second. INFO's fields `instantaneous_*` are
    /// the rates between the last two samples.
    pub fn sample(&self, now: Instant) {
        self.replies.sample();
        let mut last = self.rate.lock();
        let seconds = now.saturating_duration_since(last.at).as_secs_f64().max(0.001);
        let totals =
            [&self.processed, &self.bytes_in, &self.bytes_out].map(|total| total.load(Ordering::Relaxed));
        let [ops, bytes_in, bytes_out] =
            std::array::from_fn(|at| totals[at].saturating_sub(last.totals[at]) as f64 / seconds);
        *last = Rate { at: now, totals, rates: Rates { ops, bytes_in, bytes_out } };
    }

    pub fn rates(&self) -> Rates {
        self.rate.lock().rates
    }

    /// Resets the statistics that INFO shows, as CONFIG RESETSTAT does. The Prometheus counters go on, since they
    /// must not fall.
    pub fn clear(&self) {
        for counter in [
            &self.connections,
            &self.connections_rejected,
            &self.processed,
            &self.bytes_in,
            &self.bytes_out,
            &self.hits,
            &self.misses,
            &self.errors,
        ] {
            counter.store(0, Ordering::Relaxed);
        }
        self.by_prefix.lock().clear();
        for command in &self.commands {
            command.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table::TABLE;

    #[test]
    fn outcomes_have_labels_from_a_closed_set() {
        for (line, label) in
            [("WRONGTYPE x", "wrongtype"), ("ERR x", "err"), ("NEWKIND x", "err"), ("", "err")]
        {
            assert_eq!(OUTCOMES[CommandResult::Failed(line).label()], label);
        }
        assert_eq!(OUTCOMES[CommandResult::Ok.label()], "ok");
    }

    #[test]
    fn calls_failures_and_refusals_are_counted_apart() {
        let stats = Stats::new(&TABLE);
        let ping = TABLE.find(b"ping").unwrap();
        let entry = Some((ping.id, ping.name));
        stats.record(entry, Duration::from_micros(5), CommandResult::Ok);
        stats.record(entry, Duration::from_micros(7), CommandResult::Failed("ERR x"));
        stats.record(entry, Duration::ZERO, CommandResult::Rejected("NOAUTH x"));
        stats.record(None, Duration::ZERO, CommandResult::Rejected("ERR x"));
        let command = stats.command(ping.id);
        let load = |n: &AtomicU64| n.load(Ordering::Relaxed);
        assert_eq!((load(&command.calls), load(&command.micros)), (2, 12));
        assert_eq!((load(&command.failed), load(&command.rejected)), (1, 1));
        assert_eq!(stats.errors_by_prefix(), [("ERR".to_owned(), 2), ("NOAUTH".to_owned(), 1)]);
        stats.clear();
        assert_eq!((load(&command.calls), load(&stats.errors)), (0, 0));
    }
}
