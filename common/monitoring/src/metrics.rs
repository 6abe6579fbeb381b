//! Every metric of Tercet, defined once: name with unit, kind, labels, help, buckets.
//!
//! Code asks for handles with [`Metric::counter`], [`Metric::gauge`], [`Metric::histogram`] and
//! keeps them: a look-up by name does not belong on the hot path. Label values come from closed
//! sets (commands, workers, reasons), never from clients, so the number of series is bounded. The
//! dashboards may only use what stands here; a test holds them to it.

use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Counter, Gauge, Histogram, Label};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    /// A distribution over buckets. [`Metric::buckets`] has their upper bounds, in the metric's unit.
    Histogram,
}

/// The definition of one metric family: its name, kind, label names, help text and, for a histogram, bucket bounds.
#[derive(Debug)]
pub struct Metric {
    pub name: &'static str,
    pub kind: Kind,
    pub labels: &'static [&'static str],
    pub help: &'static str,
    pub buckets: &'static [f64],
}

/// The histogram buckets for durations, in seconds. They reach from 100 µs, a cache hit on loopback, to 10 s, four
/// times a request's deadline.
const SECONDS: &[f64] =
    &[0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// The histogram buckets for numbers of items, such as the requests in a batch. They reach up to the largest batch.
const ITEMS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 4096.0];

macro_rules! metrics {
    ($( $(#[$doc:meta])* $ident:ident = $kind:ident $name:literal [$($label:literal),*] $help:literal $(, $buckets:ident)? ;)*) => {
        $( $(#[$doc])* pub const $ident: Metric = Metric {
            name: $name,
            kind: Kind::$kind,
            labels: &[$($label),*],
            help: $help,
            buckets: metrics!(@buckets $($buckets)?),
        }; )*
        /// Every metric in the table.
        pub const ALL: &[&Metric] = &[$(&$ident),*];
    };
    (@buckets) => { &[] };
    (@buckets $buckets:ident) => { $buckets };
}

metrics! {
    // Frontend: health.
    CONDITION = Gauge "tercet_condition" ["condition", "severity", "part"]
        "1 while the condition holds, and absent otherwise. The severity is critical, problem or warning.";
    REPLIES = Counter "tercet_replies_total" ["result"]
        "Clients' commands and requests, by result: served (their own mistakes included), failed.";

    // Frontend: clients.
    COMMANDS = Counter "tercet_commands_total" ["protocol", "command", "outcome"]
        "Commands answered, by protocol (resp, rest), command and outcome (ok, or the error's class).";
    COMMAND_SECONDS = Histogram "tercet_command_duration_seconds" ["protocol", "command"]
        "Time from a command's arrival to its answer.", SECONDS;
    ADMISSION_WAIT = Histogram "tercet_admission_wait_seconds" ["work"]
        "Time that a pipeline or a large command waited for its turn, by work (reads, writes).", SECONDS;
    ADMISSION_LIMIT = Gauge "tercet_admission_limit_bytes" ["work"]
        "Work that may be in flight; a command counts as its bytes and 512 more.";
    ADMISSION_WAITING = Gauge "tercet_admission_waiting_clients" ["work"] "Clients that wait for a turn.";
    ADMISSION_LIMITED = Gauge "tercet_admission_limited" ["work", "resource"]
        "1 while clients wait because of this resource (frontend, workers, checkpoints).";
    CLIENTS = Gauge "tercet_clients" ["protocol"] "Connected clients.";
    CLIENTS_ACCEPTED = Counter "tercet_clients_accepted_total" ["protocol"] "Connections accepted.";
    CLIENTS_REFUSED = Counter "tercet_clients_refused_total" ["reason"]
        "Connections closed by Tercet, by reason (cut_off, limit, protocol, protected, slow_reader, tls).";
    CLIENT_BYTES = Counter "tercet_client_bytes_total" ["protocol", "direction"] "Bytes from (in) and to (out) clients.";

    // Frontend: what clients use.
    COMMAND_INFO = Gauge "tercet_command_info" ["command", "family"]
        "Always 1; the family (string, hash, scripting and so on) of each command that has been used.";
    TRANSACTIONS = Counter "tercet_transactions_total" ["outcome"]
        "Commits of transactions, including those that only read, by outcome (committed, restarted, failed).";
    TRANSACTION_KEYS = Histogram "tercet_transaction_keys" [] "Keys locked by one transaction.", ITEMS;
    SCRIPT_RUNS = Counter "tercet_script_runs_total" ["place"]
        "Runs of scripts, functions and EXEC, including repeated ones, by place (inline, thread).";
    PUBSUB_CHANNELS = Gauge "tercet_pubsub_channels" ["kind"] "Names with a subscriber, by kind (channel, pattern, shard).";
    PUBSUB_DELIVERIES = Counter "tercet_pubsub_deliveries_total" [] "Messages handed to subscribers.";
    TRACKED_KEYS = Gauge "tercet_tracked_keys" [] "Keys tracked for client-side caching.";
    BLOCKED_CLIENTS = Gauge "tercet_blocked_clients" [] "Clients that wait in a blocking command.";
    SEARCH_INDEXES = Gauge "tercet_search_indexes" ["state"] "Search indexes, by state (ready, building, failed; on a standby, copying and warm).";
    SEARCH_DOCUMENTS = Gauge "tercet_search_documents" [] "Documents in all search indexes.";
    SEARCH_BYTES = Gauge "tercet_search_bytes" [] "Memory that search indexes take.";
    SEARCH_LIMIT_BYTES = Gauge "tercet_search_limit_bytes" [] "The setting search-memory-bytes.";
    CHANGE_FEEDS = Gauge "tercet_change_feeds" [] "Open change feeds.";

    // Frontend: coordinator.
    OPERATIONS = Counter "tercet_operations_total" ["kind", "outcome"]
        "Coordinator operations by kind (read, blind, update, flush) and outcome (ok, no_quorum, uncertain, busy, unavailable, refused).";
    OPERATION_SECONDS = Histogram "tercet_operation_duration_seconds" ["kind"]
        "Time from an operation's submission to its outcome.", SECONDS;
    OPERATIONS_IN_FLIGHT = Gauge "tercet_operations_in_flight" [] "Operations submitted and not answered.";
    COMBINED = Counter "tercet_combined_operations_total" []
        "Operations that shared another operation's put of the same key.";
    READ_REPAIRS = Counter "tercet_read_repairs_total" ["result"]
        "Stale replicas found by reads: replicated (a quorum held the version), rewritten (none did).";
    REPAIR_QUEUE = Gauge "tercet_repair_queue" ["worker"]
        "Keys and flushes that the worker missed, waiting for repair.";
    REPAIR_OVERFLOWS = Counter "tercet_repair_overflows_total" ["worker"]
        "Missed keys that the repair queue had no room for: they are repaired when they are read.";
    HEDGED_READS = Counter "tercet_hedged_reads_total" ["reason"]
        "Reads that asked the third replica, by reason (unequal, slow, failed).";
    REMEMBERED_READS = Counter "tercet_remembered_reads_total" ["result"]
        "Reads that hit the frontend's cache, by result: proven (answered from it), unproven (sent to the replicas anyway).";
    LEASE_CHECKS = Counter "tercet_lease_checks_total" ["result"]
        "Reads from memory while `read-lease` is set, by result: held (no worker was asked), missed (the workers were asked).";
    PAGES = Counter "tercet_pages_total" ["event"] "Pages of large values, by event (read, written, deleted).";
    DAMAGED_KEYS = Gauge "tercet_damaged_keys" [] "Keys whose stored value is known to be unreadable.";
    FOLLOWERS = Gauge "tercet_followers" [] "Followers that are connected to this cluster.";
    REPLICATION_LAG = Gauge "tercet_replication_lag_seconds" ["of"]
        "How far a copy is behind its source: the slowest of this cluster's followers, or the cluster itself (followers, cluster).";
    ARCHIVE_LAG = Gauge "tercet_archive_lag_seconds" [] "Age of the latest moment that the archive has.";
    ARCHIVE_BACKLOG = Gauge "tercet_archive_backlog_bytes" [] "Changes that wait on the workers for the archive.";
    ARCHIVE_FAILING = Gauge "tercet_archive_failing" [] "1 while the archive's last upload, base or clean-up has failed.";
    ARCHIVE_UPLOADED = Counter "tercet_archive_uploaded_bytes_total" [] "Bytes of log and bases written to the archive.";
    ARCHIVE_GAPS = Counter "tercet_archive_gaps_total" [] "Times that the archive has missed changes.";
    OUTBOX_LAG = Gauge "tercet_outbox_lag_seconds" [] "The longest time for which a committed transaction may have waited in the outbox.";
    OUTBOX_FAILED = Gauge "tercet_outbox_failed_commands" [] "Rows in the table tercet_outbox.failed, counted up to 10,000.";
    OUTBOX_TRANSACTIONS = Counter "tercet_outbox_transactions_total" ["outcome"]
        "SQL transactions taken from the outbox, by outcome: ran, or failed if any of its commands did.";
    PAGE_CACHE_BYTES = Gauge "tercet_page_cache_bytes" [] "Memory that cached pages take.";
    TAKEOVERS = Counter "tercet_partition_takeovers_total" ["outcome"] "Partition take-overs that ended, by outcome (owned, failed).";
    PARTITIONS_OWNED = Gauge "tercet_partitions_owned" [] "Partitions that this frontend owns.";
    PARTITIONS_UNDER_REPLICATED = Gauge "tercet_partitions_under_replicated" [] "Partitions with fewer than three reachable replicas.";
    PARTITIONS_UNAVAILABLE = Gauge "tercet_partitions_unavailable" [] "Partitions without a reachable quorum.";
    CLOCK_CONFLICTS = Counter "tercet_clock_conflicts_total" []
        "Versions whose clock order contradicts their ballot order. Anything above zero is an alarm.";
    EXPIRED_KEYS = Counter "tercet_expired_keys_total" [] "Keys deleted because they had expired.";
    EVICTED_KEYS = Counter "tercet_evicted_keys_total" [] "Keys deleted to keep the data within maxmemory.";
    DATASET_BYTES = Gauge "tercet_dataset_bytes" [] "Size of the data as maxmemory counts it; 0 while there is no limit.";
    MAXMEMORY_BYTES = Gauge "tercet_maxmemory_bytes" [] "The limit on the size of the data: maxmemory, or the room in database-bytes-max if that is lower; 0: none.";
    CACHE_DATABASE_KEYS = Gauge "tercet_cache_database_keys" [] "Keys in the databases that are caches.";
    CACHE_DATABASE_BYTES = Gauge "tercet_cache_database_bytes" [] "Memory that the databases that are caches take.";
    CACHE_DATABASE_LIMIT_BYTES = Gauge "tercet_cache_database_limit_bytes" [] "The setting cache-maxmemory; 0 if no database is a cache.";
    CACHE_DATABASE_READS = Counter "tercet_cache_database_reads_total" ["result"]
        "Keys that reading commands have looked for in the databases that are caches, by result (hit, miss).";
    CACHE_DATABASE_REMOVALS = Counter "tercet_cache_database_removals_total" ["reason"]
        "Keys that the databases that are caches have removed by themselves, by reason (evicted, expired).";
    READ_RESULTS = Counter "tercet_read_results_total" ["result"] "Reads by result (hit, miss).";

    // Frontend: replicas.
    REPLICA_CALLS = Counter "tercet_replica_calls_total" ["worker", "call", "outcome"]
        "Calls to replicas, by call (put, get, get_for_write, prepare, replicate, flush) and outcome (ok, refused, timeout, unreachable, unknown).";
    REPLICA_CALL_SECONDS = Histogram "tercet_replica_call_duration_seconds" ["worker", "call"]
        "Time from a replica call's submission to its reply.", SECONDS;
    REPLICA_BATCH = Histogram "tercet_replica_batch_requests" ["worker"] "Requests per batch sent to a replica.", ITEMS;
    REPLICA_CONNECTED = Gauge "tercet_replica_connected" ["worker"] "1 while the stream to the worker is up.";
    BREAKER_OPEN = Gauge "tercet_breaker_open" ["worker"] "1 while the circuit breaker keeps requests from the worker, 0.5 while it probes.";
    WORKERS_REFUSED = Gauge "tercet_workers_refused" [] "Running workers that this frontend refuses, such as clones and workers of another cluster.";
    WORKER_HEALTH = Gauge "tercet_worker_health" ["worker"] "Failure detector's verdict: 3 alive, 2 suspect, 1 dead, 0 never seen.";
    WORKER_HEARTBEAT_AGE = Gauge "tercet_worker_heartbeat_age_seconds" ["worker"] "Time since the worker's last heartbeat.";
    RING_EPOCH = Gauge "tercet_ring_epoch" [] "Configuration number of the ring.";
    RING_OWNERSHIP = Gauge "tercet_ring_ownership_ratio" ["worker"] "Share of all replicas assigned to the worker.";

    // Frontend: standbys.
    FRONTEND_ACTIVE = Gauge "tercet_frontend_active" [] "1 on an active frontend, 0 on a standby.";
    FRONTEND_TAKEOVERS = Counter "tercet_frontend_takeovers_total" [] "Times this frontend became the active one of a shard.";
    STANDBYS = Gauge "tercet_frontend_standbys" [] "Standbys that are ready to take over from this frontend.";

    // Frontend: shards.
    CLOCK_SKEW = Gauge "tercet_clock_skew_seconds" [] "How far this frontend's clock is ahead of the workers' majority; 0 while it is within 5 s.";
    SLOTS_SERVED = Gauge "tercet_slots_served" [] "Hash slots that this frontend serves; 0 on a standby. A cluster has 16384.";
    SHARD_OPERATIONS = Counter "tercet_shard_operations_total" ["slots"]
        "Transactions and operations on single keys, by the hash slots of their shard.";
    SHARD_STALLED = Gauge "tercet_shard_stalled" ["slots"] "1 while commands have waited for `slow-timeout`, and none has succeeded.";
    SHARD_KEYS = Gauge "tercet_shard_keys" ["slots"] "Keys at the last count; 0 once the shard has left this frontend.";
    SHARD_BYTES = Gauge "tercet_shard_bytes" ["slots"] "Size of the data at the last count; 0 once the shard has left this frontend.";

    // Frontend: healing.
    HEALING_TASKS = Counter "tercet_healing_tasks_total" ["kind", "outcome"]
        "Healing tasks that ended, by kind (copy, damage, touched, delta, collect, verify, scrub) and outcome (done, failed, obsolete). Scrubs count as damage or verify; scrub is the hourly comparison.";
    HEALING_BACKLOG = Gauge "tercet_healing_backlog" ["kind"]
        "Waiting healing tasks by kind. For scrub: partitions not compared since a replica restarted.";
    HEALING_UNDER_WAY = Gauge "tercet_healing_tasks_under_way" [] "Healing tasks under way.";
    HEALING_OLDEST_COMPARE = Gauge "tercet_healing_oldest_compare_age_seconds" []
        "Age of the least recent comparison among all partitions.";
    COPIED_ROWS = Counter "tercet_copied_rows_total" ["result"]
        "Keys and pages in copies to new replicas, by result: sent, kept (already there), evicted (stale and deleted).";
    COPIED_BYTES = Counter "tercet_copied_bytes_total" [] "Bytes sent to new replicas.";
    COMPARED_PARTITIONS = Counter "tercet_compared_partitions_total" ["result"]
        "Comparisons of all replicas of a partition, by result: equal, repaired.";
    COMPARED_ROWS = Counter "tercet_compared_rows_total" [] "Keys and pages in compared partitions.";
    COMPARED_STRETCHES = Counter "tercet_compared_stretches_total" []
        "Key ranges read key by key because their checksums differed.";
    REPAIRED_ROWS = Counter "tercet_repaired_rows_total" ["result"]
        "Repaired keys and pages, by result: replicated (copied from a quorum), rewritten (no quorum had the version).";
    REPAIRED_BYTES = Counter "tercet_repaired_bytes_total" [] "Bytes sent to replicas that missed them.";
    REPAIRED_FLUSHES = Counter "tercet_repaired_flushes_total" [] "Flushes sent to replicas that missed them.";
    JOURNAL_KEYS = Counter "tercet_journal_keys_total" [] "Keys that delta syncs found in the journals of peers.";
    COLLECTED_TOMBSTONES = Counter "tercet_collected_tombstones_total" [] "Tombstones deleted from all replicas.";

    // Worker.
    WORKER_REQUESTS = Counter "tercet_worker_requests_total" ["op", "outcome"]
        "Requests of frontends, by op (put, get, get_for_write, prepare, replicate, flush) and outcome (ok, refused, unknown).";
    WORKER_REQUEST_SECONDS = Histogram "tercet_worker_request_duration_seconds" ["op"]
        "Time from a request's arrival to its reply.", SECONDS;
    WORKER_QUEUE = Gauge "tercet_worker_queued_requests" ["queue"] "Requests that wait for a commit or a read.";
    COMMIT_SECONDS = Histogram "tercet_postgres_commit_duration_seconds" [] "Time of one group commit.", SECONDS;
    COMMIT_ROWS = Histogram "tercet_postgres_commit_rows" [] "Keys and pages per group commit.", ITEMS;
    COMMITS = Counter "tercet_postgres_commits_total" ["outcome"] "Group commits by outcome (committed, aborted, unknown).";
    REDO_ROWS = Gauge "tercet_postgres_redo_rows" [] "Keys and pages in the redo log that are not in the table yet.";
    REDO_BYTES = Gauge "tercet_postgres_redo_bytes" [] "Length of the redo log that a restart would apply.";
    REDO_APPLIED_ROWS = Counter "tercet_postgres_redo_applied_rows_total" [] "Keys and pages moved from the redo log to the table.";
    POSTGRES_READ_SECONDS = Histogram "tercet_postgres_read_duration_seconds" [] "Time of one batch of cache misses.", SECONDS;
    POSTGRES_CONNECTED = Gauge "tercet_postgres_connected" [] "1 while the worker is connected to its database.";
    POSTGRES_RECONNECTS = Counter "tercet_postgres_reconnects_total" [] "Times the worker lost its database and connected again.";
    POOL_CONNECTIONS = Gauge "tercet_postgres_pool_connections" ["state"] "Connections of the pool, by state (idle, in_use).";
    POOL_WAIT_SECONDS = Histogram "tercet_postgres_pool_wait_seconds" [] "Time spent waiting for a pooled connection.", SECONDS;
    CACHE_READS = Counter "tercet_worker_cache_reads_total" ["result"] "Look-ups in the cache by result (hit, miss).";
    CACHE_BYTES = Gauge "tercet_worker_cache_bytes" [] "Bytes in the cache.";
    CACHE_ROWS = Gauge "tercet_worker_cache_rows" [] "Keys and pages in the cache.";
    JOURNAL_SEQ = Gauge "tercet_worker_journal_seq" [] "Last durable journal seq.";
    DISK_FREE_BYTES = Gauge "tercet_worker_disk_free_bytes" [] "Free bytes where PostgreSQL keeps its data or its write-ahead log, whichever has less, if the worker can see it.";
    DAMAGE_FOUND = Counter "tercet_worker_damage_found_total" ["kind"]
        "Damage to the worker's storage, by kind: copy (it failed its checksum), rebuild (of tables that could not be read).";
    DAMAGED_PARTITIONS = Gauge "tercet_worker_damaged_partitions" [] "Partitions in which the worker has damage that is not repaired yet.";
    READ_ONLY = Gauge "tercet_worker_read_only" [] "1 while the worker refuses writes, because its disk is full or its commits are not durable.";

    // Both.
    WAIT_SECONDS = Histogram "tercet_wait_seconds" ["stage"]
        "The longest wait in each batch, by stage (log, send_queue, writer). For the stage thread, the lateness of a frontend's timer.", SECONDS;
    SCHEDULER_SHARE = Gauge "tercet_scheduler_share" []
        "The share that interactive clients leave to jobs; 0 while there are no such clients, and so no limit.";
    SCHEDULER_TARGET = Gauge "tercet_scheduler_target_seconds" [] "The delay within which a frontend tries to keep interactive commands.";
    // Prometheus keeps the label `job` for itself.
    JOB_STATE = Gauge "tercet_job_state" ["name", "state"] "1 while the job is in this state (running, waiting, urgent, paused).";
    JOB_PROGRESS = Gauge "tercet_job_progress_ratio" ["name"] "The part of the job's work that is done; 0 if it is idle or has no end.";
    JOB_TIME_LEFT = Gauge "tercet_job_time_left_seconds" ["name"] "The time that the rest of the job's work takes; 0 if there is no estimate.";
    BUILD_INFO = Gauge "tercet_build_info" ["version", "role"] "Always 1; the labels give the version and role.";
}

/// One shard's part of a gauge that sums up the shards of a process. Dropping it takes the part away.
pub struct GaugeShare {
    gauge: Gauge,
    value: AtomicU64,
}

impl GaugeShare {
    pub fn set(&self, value: u64) {
        self.gauge.increment(value as f64 - self.value.swap(value, Ordering::Relaxed) as f64);
    }
}

impl Drop for GaugeShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Metric {
    fn key(&self, kind: Kind, values: &[&str]) -> metrics::Key {
        debug_assert_eq!(self.kind, kind, "{}", self.name);
        debug_assert_eq!(self.labels.len(), values.len(), "{}", self.name);
        let labels = self.labels.iter().zip(values).map(|(k, v)| Label::new(*k, (*v).to_owned()));
        metrics::Key::from_parts(self.name, labels.collect::<Vec<_>>())
    }

    /// Returns the handle of this counter's series with the given label values, which are in the order of
    /// [`Metric::labels`].
    pub fn counter(&self, values: &[&str]) -> Counter {
        metrics::with_recorder(|r| r.register_counter(&self.key(Kind::Counter, values), &METADATA))
    }

    pub fn gauge(&self, values: &[&str]) -> Gauge {
        metrics::with_recorder(|r| r.register_gauge(&self.key(Kind::Gauge, values), &METADATA))
    }

    pub fn share(&self, values: &[&str]) -> GaugeShare {
        GaugeShare { gauge: self.gauge(values), value: AtomicU64::new(0) }
    }

    pub fn histogram(&self, values: &[&str]) -> Histogram {
        metrics::with_recorder(|r| r.register_histogram(&self.key(Kind::Histogram, values), &METADATA))
    }
}

const METADATA: metrics::Metadata<'static> =
    metrics::Metadata::new("tercet", metrics::Level::INFO, Some(module_path!()));

/// Installs the process's recorder and describes every metric. The caller runs
/// [`PrometheusHandle::run_upkeep`] every few seconds and renders the handle at `/metrics`. A
/// second call in one process fails.
pub fn install() -> Result<PrometheusHandle, BuildError> {
    let mut builder = PrometheusBuilder::new();
    for metric in ALL.iter().filter(|m| m.kind == Kind::Histogram) {
        builder = builder.set_buckets_for_metric(Matcher::Full(metric.name.to_owned()), metric.buckets)?;
    }
    let handle = builder.install_recorder()?;
    for metric in ALL {
        metrics::with_recorder(|r| {
            let (name, help) = (metric.name.into(), metric.help.into());
            match metric.kind {
                Kind::Counter => r.describe_counter(name, None, help),
                Kind::Gauge => r.describe_gauge(name, None, help),
                Kind::Histogram => r.describe_histogram(name, None, help),
            }
        });
    }
    Ok(handle)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn names_are_unique_and_say_their_unit() {
        let names: HashSet<_> = ALL.iter().map(|m| m.name).collect();
        assert_eq!(names.len(), ALL.len());
        for metric in ALL {
            assert_eq!(metric.kind == Kind::Counter, metric.name.ends_with("_total"), "{}", metric.name);
            assert_eq!(metric.kind == Kind::Histogram, !metric.buckets.is_empty(), "{}", metric.name);
            assert!(metric.buckets.is_sorted(), "{}", metric.name);
            assert!(metric.help.ends_with('.') && metric.name.starts_with("tercet_"), "{}", metric.name);
        }
    }
}
