//! `tercet import --verify`: compares every key of a source with the cluster, and writes nothing.

use std::collections::HashSet;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::process::ExitCode;

use anyhow::ensure;
use bytes::Bytes;
use serde::Serialize;
use tercet_cli::output;
use tercet_common::value::{Field, Stream, StreamId};
use tercet_common::{UnixMillis, Value};
use tercet_formats::{Entry, shown};

use super::fit::Fit;
use super::import::Origin;
use super::live::Source;
use super::protection::Side;
use super::{KEYS_SHOWN_MAX, Record, key_name};
use crate::client::Client;

const BATCH_KEYS: usize = 1000;
const BATCH_BYTES: usize = 16 * 1024 * 1024;
/// The most milliseconds by which two expiries may differ if they are not [copied exactly](Source::has_exact_expiries).
const INEXACT_EXPIRY_MILLIS: u64 = 5_000;

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Compared {
    pub(super) equal: u64,
    pub(super) different: u64,
    /// The number of keys, function libraries and users that only the source has.
    pub(super) missing: u64,
    /// The number of keys that only the cluster has.
    pub(super) extra: u64,
}

impl Compared {
    fn differences(&self) -> u64 {
        self.different + self.missing + self.extra
    }

    pub(super) fn report(self) -> ExitCode {
        output::print(&self);
        tercet_cli::exit::of(self.differences() == 0)
    }
}

impl fmt::Display for Compared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys are equal", self.equal)?;
        let others =
            [("DIFFERENT", self.different), ("MISSING", self.missing), ("ONLY IN THE CLUSTER", self.extra)];
        super::write_counts(f, &others)
    }
}

pub(super) fn verify(mut origin: Origin, cluster: &mut Client) -> anyhow::Result<Compared> {
    let (only_database, is_exact) = match &mut origin {
        Origin::Live(source) => (source.database, source.has_exact_expiries(cluster)?),
        Origin::Files(..) => (None, true),
    };
    let mut comparison = Comparison {
        fit: Fit::of(cluster),
        libraries: cluster.libraries()?,
        target: Source::node(cluster.another(), only_database),
        cluster: cluster.another(),
        expiry_tolerance: if is_exact { 0 } else { INEXACT_EXPIRY_MILLIS },
        batch: Vec::new(),
        batch_bytes: 0,
        hasher: RandomState::new(),
        seen: HashSet::new(),
        compared: Compared::default(),
    };
    comparison.target.selection = origin.selection().clone();
    if let Some(unfinished) = origin.read(cluster, |entry| comparison.entry(entry))?.unfinished {
        comparison.compared.missing += 1;
        comparison.tell(format_args!("the end of the AOF cannot be compared: {unfinished}"));
    }
    comparison.flush()?;
    comparison.find_extra_keys(cluster)?;
    Ok(comparison.compared)
}

/// Compares those of the source's users that `--users` would copy.
pub(super) fn verify_users(source: &mut Source, cluster: &mut Client) -> anyhow::Result<Compared> {
    let (theirs, ours) = (source.users()?, Side::of(cluster)?);
    ensure!(ours.users.is_some(), "--users: the cluster's user may not run ACL LIST");
    let mut compared = Compared::default();
    for user in theirs.iter().filter(|user| !user.is_default() && !ours.is_own(user)) {
        match ours.listed(&user.name) {
            Some(found) if found.user() == user.user() => {}
            Some(_) => {
                compared.different += 1;
                eprintln!("{} differs in its passwords or rules", user.label());
            }
            None => {
                compared.missing += 1;
                eprintln!("{} is missing: the cluster does not have it", user.label());
            }
        }
    }
    Ok(compared)
}

struct Comparison {
    fit: Fit,
    libraries: Vec<Vec<u8>>,
    target: Source,
    /// A client of the target, for its time.
    cluster: Client,
    expiry_tolerance: u64,
    /// The source's records that wait to be compared. All are of one database.
    batch: Vec<Record>,
    batch_bytes: usize,
    hasher: RandomState,
    /// A hash of the database and name of each key that has been compared or reported.
    seen: HashSet<u64>,
    compared: Compared,
}

impl Comparison {
    fn entry(&mut self, entry: Entry) -> anyhow::Result<()> {
        match entry {
            Entry::Record(record) => return self.record(*record),
            Entry::Skipped { database, key, reason } if self.is_new(database, &key) => {
                self.miss(&key_name(database, &key), reason);
            }
            Entry::Library(text) if !self.libraries.iter().any(|own| *own == text) => {
                let first_line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
                self.miss(&format!("the function library {}", shown(first_line)), "none has the same code");
            }
            Entry::Skipped { .. } | Entry::Library(_) | Entry::MediaType(_) => {}
        }
        Ok(())
    }

    fn record(&mut self, record: Record) -> anyhow::Result<()> {
        // SCAN may list a key twice.
        if record.has_expired(self.cluster.now()?) || !self.is_new(record.database, &record.key) {
            return Ok(());
        }
        if let Err(fit_error) = self.fit.check_name(record.database, &record.key) {
            self.miss(&key_name(record.database, &record.key), fit_error);
            return Ok(());
        }
        let is_full = self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES;
        if is_full || self.batch.last().is_some_and(|last| last.database != record.database) {
            self.flush()?;
        }
        self.batch_bytes += record.value.stored_len();
        self.batch.push(record);
        Ok(())
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let Some(database) = batch.first().map(|record| record.database) else { return Ok(()) };
        let keys = Vec::from_iter(batch.iter().map(|record| record.key.clone()));
        let found = self.target.fetch_untranslated(database, &keys, &mut self.cluster)?;
        // A key that has expired during the fetch has expired by this time.
        let now = self.cluster.read_clock()?.time;
        for (wanted, found) in batch.iter().zip(found).filter(|(wanted, _)| !wanted.has_expired(now)) {
            let name = || key_name(database, &wanted.key);
            let Some(Entry::Record(found)) = found else {
                self.miss(&name(), "the cluster does not have it");
                continue;
            };
            match difference(wanted, &found, self.expiry_tolerance, now) {
                None => self.compared.equal += 1,
                Some(part) => {
                    self.compared.different += 1;
                    self.tell(format_args!("{} differs in its {part}", name()));
                }
            }
        }
        Ok(())
    }

    fn find_extra_keys(&mut self, cluster: &mut Client) -> anyhow::Result<()> {
        for database in self.target.database.map_or_else(|| cluster.databases(), |only| Ok(vec![only]))? {
            for keys in cluster.scan_shards(database) {
                for key in keys? {
                    if self.target.selection.has(&key) && self.is_new(database, &key) {
                        self.compared.extra += 1;
                        self.tell(format_args!("{} is only in the cluster", key_name(database, &key)));
                    }
                }
            }
        }
        Ok(())
    }

    fn is_new(&mut self, database: u64, key: &[u8]) -> bool {
        self.seen.insert(self.hasher.hash_one((database, key)))
    }

    fn miss(&mut self, what: &str, reason: impl fmt::Display) {
        self.compared.missing += 1;
        self.tell(format_args!("{what} is missing: {reason}"));
    }

    fn tell(&self, line: fmt::Arguments<'_>) {
        if self.compared.differences() <= KEYS_SHOWN_MAX {
            eprintln!("{line}");
        }
    }
}

/// Returns the first aspect in which two records differ, such as "type", "value" or "expiry", or `None` if they are
/// equal.
fn difference(a: &Record, b: &Record, expiry_tolerance: u64, now: UnixMillis) -> Option<&'static str> {
    let is_same_expiry = |a: Option<UnixMillis>, b: Option<UnixMillis>| match (a, b) {
        (Some(a), Some(b)) => a.0.abs_diff(b.0) <= expiry_tolerance,
        (a, b) => a == b,
    };
    let has_same_value = match (&a.value, &b.value) {
        (a, b) if a.data_type().name() != b.data_type().name() => return Some("type"),
        (Value::String(a), Value::String(b)) => without_cached_count(a) == without_cached_count(b),
        (Value::List(a), Value::List(b)) => a.iter().eq(b.iter()),
        (Value::Set(a), Value::Set(b)) => {
            let (a, b) = (a.as_of(now), b.as_of(now));
            let is_in_b = |member: Bytes| {
                a.expiry(&member).zip(b.expiry(&member)).is_some_and(|(a, b)| is_same_expiry(a, b))
            };
            a.len() == b.len() && a.iter().all(is_in_b)
        }
        (Value::SortedSet(a), Value::SortedSet(b)) => a.iter().eq(b.iter()),
        (Value::Hash(a), Value::Hash(b)) => {
            let is_in_b = |(name, field): (Bytes, Field)| {
                b.get(&name, now).is_some_and(|it| {
                    it.value == field.value && is_same_expiry(it.expires_at, field.expires_at)
                })
            };
            a.len(now) == b.len(now) && a.iter(now).all(is_in_b)
        }
        (Value::Stream(a), Value::Stream(b)) => {
            let entries = |stream: &'_ Stream| Vec::from_iter(stream.range(StreamId::MIN..=StreamId::MAX));
            let is_same = a.counters() == b.counters() && entries(a) == entries(b);
            if is_same && !groups(a).eq(groups(b)) {
                return Some("consumer groups");
            }
            is_same
        }
        (Value::Json(a), Value::Json(b)) => tercet_commands::json::are_equal(a, b),
        (a, b) => a.encode() == b.encode(),
    };
    [
        (has_same_value, "value"),
        (is_same_expiry(a.expires_at, b.expires_at), "expiry"),
        (a.is_blessed == b.is_blessed, "blessing"),
    ]
    .into_iter()
    .find(|(same, _)| !same)
    .map(|(_, part)| part)
}

/// Returns the parts of a string that are compared. For a HyperLogLog, these omit bytes 8 to 15, the cached count,
/// which Redis's PFCOUNT updates and Tercet's does not.
fn without_cached_count(string: &[u8]) -> [&[u8]; 2] {
    match string.get(16..) {
        Some(registers) if string.starts_with(b"HYLL") => [&string[..8], registers],
        _ => [string, &[]],
    }
}

/// Returns the name, last delivered id and pending entries of each consumer group, for comparing streams. Times are
/// left out, because even a read changes them.
fn groups(stream: &Stream) -> impl Iterator<Item = impl PartialEq + use<>> {
    stream.groups().map(|group| {
        let pending = stream.pending_from(group.number, StreamId::MIN).map(|pending| {
            (pending.id, pending.deliveries, stream.holder(&pending).map(|consumer| consumer.name))
        });
        (Vec::from_iter(pending), group.name, group.last_delivered_id)
    })
}
