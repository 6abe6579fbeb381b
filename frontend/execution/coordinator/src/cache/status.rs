//! What INFO, the status and the metrics show of the caches.

use serde::{Deserialize, Serialize};
use tercet_monitoring::metrics as m;

use super::CacheEngine;

/// The events of one engine since its tenure began.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) hits: u64,
    pub(super) misses: u64,
    pub(super) evicted: u64,
    pub(super) expired: u64,
}

/// The state of the databases that are caches. Sizes are in bytes of memory, and counts begin with each takeover.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct CacheStatus {
    /// The setting `cache-databases`.
    pub databases: String,
    /// The setting `cache-maxmemory-policy`.
    pub policy: String,
    pub keys: u64,
    pub bytes: u64,
    pub bytes_max: u64,
    /// The number of times that a reading command has found its key.
    pub hits: u64,
    pub misses: u64,
    pub evicted_keys: u64,
    pub expired_keys: u64,
}

impl CacheStatus {
    /// Returns the share of the reads that have found their keys, in percent, or `None` if there was no read.
    pub fn hit_percent(&self) -> Option<f64> {
        let reads = self.hits + self.misses;
        (reads > 0).then(|| 100.0 * self.hits as f64 / reads as f64)
    }

    /// Adds the status of another shard to this one.
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            bytes_max: self.bytes_max + other.bytes_max,
            hits: self.hits + other.hits,
            misses: self.misses + other.misses,
            evicted_keys: self.evicted_keys + other.evicted_keys,
            expired_keys: self.expired_keys + other.expired_keys,
            ..self
        }
    }
}

impl CacheEngine {
    pub(crate) fn status(&self) -> CacheStatus {
        let (counts, bytes, Totals { hits, misses, evicted, expired }) =
            self.with(|state| (self.counts_in(state), state.table.bytes(), state.totals));
        CacheStatus {
            databases: self.settings.databases.to_string(),
            policy: self.settings.policy.to_string(),
            keys: counts.values().map(|count| count.live).sum(),
            bytes: bytes as u64,
            bytes_max: self.bytes_max() as u64,
            hits,
            misses,
            evicted_keys: evicted,
            expired_keys: expired,
        }
    }
}

/// Registers the metrics of the caches, and returns the function that sets them from one shard's status. The gauges lose
/// that shard's part when the function is dropped.
pub(super) fn exporter() -> impl FnMut(CacheStatus) + Send {
    let gauges = [m::CACHE_DATABASE_KEYS, m::CACHE_DATABASE_BYTES, m::CACHE_DATABASE_LIMIT_BYTES];
    let gauges = gauges.map(|metric| metric.share(&[]));
    let counters = [
        m::CACHE_DATABASE_READS.counter(&["hit"]),
        m::CACHE_DATABASE_READS.counter(&["miss"]),
        m::CACHE_DATABASE_REMOVALS.counter(&["evicted"]),
        m::CACHE_DATABASE_REMOVALS.counter(&["expired"]),
    ];
    let mut exported = [0; 4];
    move |status| {
        for (gauge, value) in gauges.iter().zip([status.keys, status.bytes, status.bytes_max]) {
            gauge.set(value);
        }
        let totals = [status.hits, status.misses, status.evicted_keys, status.expired_keys];
        for ((counter, total), before) in counters.iter().zip(totals).zip(exported) {
            counter.increment(total - before);
        }
        exported = totals;
    }
}
