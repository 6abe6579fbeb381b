//! The sections and their fields. Fields are what monitoring tools and client libraries look for,
//! where there is a true answer; `tercet_*` fields are our own. The missing ones are listed in
//! `frontend/gateways/session/FIELDS.md#missing-fields`.

use std::fmt::{Display, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet_coordinator::KeyCounts;
use tercet_coordinator::replication::{AbsentSite, FollowerStatus};
use tercet_coordinator::status::ClusterStatus;
use tercet_followers::Overview;
use tercet_messaging::channels::Kind;

use super::super::config;
use super::process;
use crate::clients::Port;
use crate::command::server::module::{MODULES, Module};
use crate::gateway::Gateway;
use crate::roles::{Link, Roles, Upstream, split};

/// The state of the frontend and the cluster from which the sections of INFO are written.
pub(super) struct Facts<'a> {
    pub gateway: &'a Gateway,
    pub port: Port,
    pub status: Arc<ClusterStatus>,
    pub keys: Option<KeyCounts>,
    pub roles: Roles,
    /// The lines of the section `sentinel` that describe the masters. They are needed only at the Sentinel port.
    pub masters: Vec<String>,
}

pub(super) struct Section {
    pub name: &'static str,
    pub title: &'static str,
    /// Whether INFO shows this section when it is called without arguments.
    pub by_default: bool,
    pub write: fn(&Facts<'_>, &mut String),
}

const fn section(
    name: &'static str,
    title: &'static str,
    by_default: bool,
    write: fn(&Facts<'_>, &mut String),
) -> Section {
    Section { name, title, by_default, write }
}

const SERVER: Section = section("server", "Server", true, server);
const CLIENTS: Section = section("clients", "Clients", true, clients);
const STATS: Section = section("stats", "Stats", true, stats);
const CPU: Section = section("cpu", "CPU", true, cpu);
const SENTINEL: Section = section("sentinel", "Sentinel", true, sentinel);

pub(super) const SENTINEL_SECTIONS: &[Section] = &[SERVER, CLIENTS, STATS, CPU, SENTINEL];

/// The sections of INFO that are shown to a client that has not logged in. See [`crate::discovery`].
pub(super) const DISCOVERY_SECTIONS: &[Section] = &[Section { write: identity, ..SERVER }, SENTINEL];

/// The sections of INFO at the data port, in the order in which they are shown. `sentinel` is not among them,
/// because programs take a server with that section for one that has no keys.
pub(super) const SECTIONS: &[Section] = &[
    SERVER,
    CLIENTS,
    section("memory", "Memory", true, memory),
    section("persistence", "Persistence", true, persistence),
    STATS,
    section("replication", "Replication", true, replication),
    CPU,
    section("modules", "Modules", true, modules),
    section("commandstats", "Commandstats", false, command_stats),
    section("errorstats", "Errorstats", true, error_stats),
    section("latencystats", "Latencystats", false, latency_stats),
    section("cluster", "Cluster", true, cluster),
    section("keyspace", "Keyspace", true, keyspace),
];

fn modules(_: &Facts<'_>, out: &mut String) {
    for Module { name, version, .. } in MODULES {
        field(
            out,
            "module",
            format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"),
        );
    }
}

fn field(out: &mut String, name: &str, value: impl Display) {
    // Writing to a string does not fail.
    let _ = write!(out, "{name}:{value}\r\n");
}

/// Writes each of the INFO fields `names` with the value 0. They measure things that a frontend never does, such as
/// forking or defragmenting.
fn zeros(out: &mut String, names: &[&str]) {
    for name in names {
        field(out, name, 0);
    }
}

fn size(out: &mut String, name: &str, bytes: u64) {
    field(out, name, bytes);
    field(out, &format!("{name}_human"), human_bytes(bytes));
}

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

fn identity(facts: &Facts<'_>, out: &mut String) {
    field(out, "redis_version", &facts.gateway.config.redis_version);
    field(out, "redis_mode", facts.port.mode(facts.gateway.is_cluster()));
}

fn server(facts: &Facts<'_>, out: &mut String) {
    let gateway = facts.gateway;
    let uptime = gateway.identity.started_at.elapsed().as_secs();
    identity(facts, out);
    field(out, "tercet_version", env!("CARGO_PKG_VERSION"));
    if let Some(shards) = gateway.coordinator.shards() {
        field(out, "tercet_shards", shards.map().places.len());
    }
    field(out, "os", format_args!("{} {}", std::env::consts::OS, std::env::consts::ARCH));
    field(out, "arch_bits", usize::BITS);
    field(out, "multiplexing_api", "tokio");
    field(out, "process_id", std::process::id());
    field(out, "run_id", &gateway.identity.run_id);
    let sentinel = gateway.config.sentinel_listen.filter(|_| facts.port == Port::Sentinel);
    field(out, "tcp_port", sentinel.map_or(gateway.identity.port, |address| address.port()));
    field(out, "server_time_usec", tercet_common::UnixMillis::now().0 * 1000);
    field(out, "uptime_in_seconds", uptime);
    field(out, "uptime_in_days", uptime / 86_400);
    field(out, "tercet_incarnation", &facts.status.incarnation);
    if !gateway.hub().cache_databases().is_empty() {
        field(out, "tercet_cache_databases", gateway.hub().cache_databases());
    }
}

fn clients(facts: &Facts<'_>, out: &mut String) {
    field(out, "connected_clients", facts.gateway.clients.len());
    field(out, "cluster_connections", 0);
    field(out, "maxclients", facts.gateway.clients.len_max());
    field(out, "blocked_clients", facts.gateway.coordinator.waiters().len() + facts.gateway.clients.paused());
    field(out, "tracking_clients", facts.gateway.hub().tracking().totals().clients);
    field(out, "pubsub_clients", facts.gateway.clients.subscribed());
}

fn memory(facts: &Facts<'_>, out: &mut String) {
    let resident = process::resident_bytes();
    let hub = facts.gateway.hub();
    let (limited, settings) = (hub.limited_bytes(), hub.size_limit().settings());
    // Tools compare this with `maxmemory`. Without a limit they get the frontend's own memory.
    let used = limited.unwrap_or(resident);
    size(out, "used_memory", used);
    size(out, "used_memory_rss", resident);
    let peak = process::peak_bytes();
    size(out, "used_memory_peak", peak);
    field(out, "used_memory_peak_perc", format_args!("{:.2}%", 100.0 * ratio(resident, peak)));
    let counted = facts.keys.as_ref().map(|keys| keys.values().map(|count| count.bytes).sum());
    if let Some(bytes) = limited.or(counted) {
        field(out, "used_memory_dataset", bytes);
    }
    size(out, "total_system_memory", process::system_bytes());
    let (scripts, script_bytes) = facts.gateway.scripting.scripts().cached_len_and_bytes();
    field(out, "used_memory_scripts_eval", script_bytes);
    field(out, "number_of_cached_scripts", scripts);
    size(out, "maxmemory", settings.effective_max().cast_unsigned());
    field(out, "maxmemory_policy", settings.policy);
    field(out, "mem_fragmentation_ratio", format_args!("{:.2}", ratio(resident, used)));
    field(out, "mem_fragmentation_bytes", i128::from(resident) - i128::from(used));
    let backlog_bytes = facts.gateway.replication.source.overview().bytes;
    field(out, "mem_replication_backlog", backlog_bytes);
    field(out, "mem_total_replication_buffers", backlog_bytes);
    field(out, "mem_clients_normal", facts.gateway.hub().ledger().bytes());
    if let Some(cache) = facts.gateway.coordinator.cache_status() {
        field(out, "tercet_cache_keys", cache.keys);
        size(out, "tercet_cache_used_memory", cache.bytes);
        size(out, "tercet_cache_maxmemory", cache.bytes_max);
        field(out, "tercet_cache_maxmemory_policy", cache.policy);
    }
    zeros(out, &["mem_clients_slaves", "mem_cluster_links", "mem_aof_buffer", "active_defrag_running"]);
}

/// Returns `part / whole`, or 1 if `whole` is zero, since tools cannot parse an infinity.
fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 1.0 } else { part as f64 / whole as f64 }
}

fn human_bytes(bytes: u64) -> String {
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let mut value = bytes as f64 / 1024.0;
    for unit in ["K", "M", "G"] {
        if value < 1024.0 {
            return format!("{value:.2}{unit}");
        }
        value /= 1024.0;
    }
    format!("{value:.2}T")
}

fn persistence(facts: &Facts<'_>, out: &mut String) {
    // Clients that wait for the end of loading wait for the cluster to form. One with shards has formed.
    field(out, "loading", u8::from(facts.status.epoch == 0 && facts.gateway.coordinator.shards().is_none()));
    field(out, "async_loading", 0);
    field(out, "rdb_changes_since_last_save", facts.gateway.changes_since_save());
    let saves = facts.gateway.saving.history();
    let seconds = |time: Option<Duration>| time.map_or(-1, |time| time.as_secs().cast_signed());
    field(out, "rdb_bgsave_in_progress", u8::from(saves.running_since.is_some()));
    field(out, "rdb_last_save_time", facts.gateway.last_save());
    field(out, "rdb_last_bgsave_status", if saves.has_failed { "err" } else { "ok" });
    field(out, "rdb_last_bgsave_time_sec", seconds(saves.last_took));
    field(out, "rdb_current_bgsave_time_sec", seconds(saves.running_since.map(|since| since.elapsed())));
    field(out, "rdb_saves", saves.saves);
    field(out, "aof_enabled", 1);
    field(out, "aof_rewrite_in_progress", 0);
    field(out, "aof_rewrite_scheduled", 0);
    field(out, "aof_last_rewrite_time_sec", seconds((saves.rewrites > 0).then_some(Duration::ZERO)));
    field(out, "aof_current_rewrite_time_sec", seconds(None));
    field(out, "aof_last_bgrewrite_status", "ok");
    field(out, "aof_rewrites", saves.rewrites);
    field(out, "aof_last_write_status", "ok");
    zeros(
        out,
        &[
            "aof_rewrites_consecutive_failures",
            "aof_pending_rewrite",
            "aof_delayed_fsync",
            "current_cow_peak",
            "current_cow_size",
            "current_cow_size_age",
            "rdb_last_cow_size",
            "aof_last_cow_size",
            "module_fork_in_progress",
            "module_fork_last_cow_size",
        ],
    );
}

fn stats(facts: &Facts<'_>, out: &mut String) {
    let stats = &facts.gateway.stats;
    let rates = stats.rates();
    field(out, "total_connections_received", load(&stats.connections));
    field(out, "total_commands_processed", load(&stats.processed));
    field(out, "instantaneous_ops_per_sec", format_args!("{:.0}", rates.ops));
    field(out, "total_net_input_bytes", load(&stats.bytes_in));
    field(out, "total_net_output_bytes", load(&stats.bytes_out));
    field(out, "instantaneous_input_kbps", format_args!("{:.2}", rates.bytes_in / 1024.0));
    field(out, "instantaneous_output_kbps", format_args!("{:.2}", rates.bytes_out / 1024.0));
    field(out, "rejected_connections", load(&stats.connections_rejected));
    field(out, "expired_keys", facts.status.expired_keys);
    field(out, "evicted_keys", facts.gateway.hub().size_limit().evicted_keys());
    field(out, "keyspace_hits", load(&stats.hits));
    field(out, "keyspace_misses", load(&stats.misses));
    if let Some(cache) = facts.gateway.coordinator.cache_status() {
        field(out, "tercet_cache_hits", cache.hits);
        field(out, "tercet_cache_misses", cache.misses);
        field(out, "tercet_cache_hit_perc", format_args!("{:.2}%", cache.hit_percent().unwrap_or(0.0)));
        field(out, "tercet_cache_evicted_keys", cache.evicted_keys);
        field(out, "tercet_cache_expired_keys", cache.expired_keys);
    }
    let (channels, tracking) = (facts.gateway.hub().channels(), facts.gateway.hub().tracking().totals());
    field(out, "pubsub_channels", channels.count(Kind::Channel));
    field(out, "pubsub_patterns", channels.count(Kind::Pattern));
    field(out, "pubsubshard_channels", channels.count(Kind::Shard));
    field(out, "tracking_total_keys", tracking.keys);
    field(out, "tracking_total_items", tracking.items);
    field(out, "tracking_total_prefixes", tracking.prefixes);
    field(out, "total_error_replies", load(&stats.errors));
    for (name, reason) in [
        ("auth", "auth"),
        ("cmd", "command"),
        ("key", "key"),
        ("channel", "channel"),
        ("tls_cert", "tls-cert"),
        ("db", "database"),
    ] {
        field(out, &format!("acl_access_denied_{name}"), facts.gateway.users.log().total(reason));
    }
    let syncs = facts.gateway.replication.source.overview();
    field(out, "sync_full", syncs.snapshots);
    field(out, "sync_partial_ok", syncs.continuations);
    field(out, "sync_partial_err", syncs.refused_continuations);
    zeros(
        out,
        &[
            "total_net_repl_input_bytes",
            "latest_fork_usec",
            "total_forks",
            "migrate_cached_sockets",
            "slave_expires_tracked_keys",
            "active_defrag_hits",
            "active_defrag_misses",
            "active_defrag_key_hits",
            "active_defrag_key_misses",
            "total_active_defrag_time",
            "current_active_defrag_time",
        ],
    );
}

fn replication(facts: &Facts<'_>, out: &mut String) {
    let (gateway, status) = (facts.gateway, facts.gateway.replication().status());
    let Overview { backlog, offset: end, .. } = gateway.replication.source.overview();
    match facts.roles.upstream() {
        Some(upstream) => replica(gateway, &upstream, end, out),
        None => field(out, "role", "master"),
    }
    field(out, "connected_slaves", status.followers.len() + facts.roles.own_replicas().count());
    for (nth, follower) in status.followers.iter().enumerate() {
        let FollowerStatus { host, port, offset, lag_ms, .. } = follower;
        let state = if follower.is_loading { "send_bulk" } else { "online" };
        field(
            out,
            &format!("slave{nth}"),
            format_args!("ip={host},port={port},state={state},offset={offset},lag={}", lag_ms / 1000),
        );
        let (name, has_all, lacks) = (follower.name(), u8::from(follower.has_all), follower.lacked());
        let id = follower.identity.as_ref().unwrap_or(&name);
        field(
            out,
            &format!("tercet_follower{nth}"),
            format_args!("name={name},lag_ms={lag_ms},has_all={has_all},id={id},lacks={lacks}"),
        );
    }
    for (standby, nth) in facts.roles.own_replicas().zip(status.followers.len()..) {
        let (host, port) = split(&standby.address);
        field(
            out,
            &format!("slave{nth}"),
            format_args!("ip={host},port={port},state=online,offset={end},lag=0"),
        );
    }
    let (history, len) =
        backlog.as_ref().map_or((&gateway.identity.run_id, 0), |(end, len)| (&end.history, *len));
    field(out, "master_failover_state", "no-failover");
    field(out, "master_replid", history);
    field(out, "master_replid2", format_args!("{:040}", 0));
    field(out, "master_repl_offset", end);
    field(out, "second_repl_offset", -1);
    field(out, "repl_backlog_active", u8::from(backlog.is_some()));
    field(out, "repl_backlog_size", gateway.config.follower_backlog_bytes);
    field(out, "repl_backlog_first_byte_offset", if backlog.is_some() { end - len + 1 } else { 0 });
    field(out, "repl_backlog_histlen", len);
    field(out, "tercet_role", gateway.coordinator.role().into_str());
    field(out, "tercet_identity", facts.status.identity.as_ref().unwrap_or(&facts.status.cluster_id));
    for (nth, AbsentSite { identity, host, absent_ms, is_dropped }) in status.absent_sites.iter().enumerate()
    {
        let dropped = u8::from(*is_dropped);
        field(
            out,
            &format!("tercet_absent_site{nth}"),
            format_args!("id={identity},name={host},absent_ms={absent_ms},dropped={dropped}"),
        );
    }
    if let Some(source) = status.source {
        field(out, "tercet_upstream", gateway.replication.site.upstream().join(","));
        field(out, "tercet_source", source.identity);
        field(out, "tercet_source_lag_ms", source.lag_ms.map_or(-1, u64::cast_signed));
        field(out, "tercet_source_snapshot_in_progress", u8::from(source.is_loading));
    }
    field(out, "tercet_replicas_per_key", facts.status.replicas);
}

/// Writes the fields of INFO's replication section that only a replica has. A standby reads through the active
/// frontend, so it is never shown as behind.
fn replica(gateway: &Gateway, upstream: &Upstream, offset: u64, out: &mut String) {
    let ((host, port), is_up) = (split(&upstream.address), upstream.link == Link::Up);
    field(out, "role", "slave");
    field(out, "master_host", host);
    field(out, "master_port", port);
    field(out, "master_link_status", if is_up { "up" } else { "down" });
    field(out, "master_last_io_seconds_ago", if is_up { 0 } else { -1 });
    field(out, "master_sync_in_progress", u8::from(upstream.link == Link::Loading));
    field(out, "slave_read_repl_offset", offset);
    field(out, "slave_repl_offset", offset);
    field(out, "slave_priority", 100);
    field(out, "slave_read_only", u8::from(gateway.coordinator.is_read_only()));
    field(out, "replica_announced", 1);
}

fn cpu(_: &Facts<'_>, out: &mut String) {
    let (system, user) = process::cpu_times();
    field(out, "used_cpu_sys", format_args!("{:.6}", system.as_secs_f64()));
    field(out, "used_cpu_user", format_args!("{:.6}", user.as_secs_f64()));
    field(out, "used_cpu_sys_children", "0.000000");
    field(out, "used_cpu_user_children", "0.000000");
}

fn sentinel(facts: &Facts<'_>, out: &mut String) {
    field(out, "sentinel_masters", facts.masters.len());
    field(out, "sentinel_tilt", 0);
    field(out, "sentinel_tilt_since_seconds", -1);
    zeros(
        out,
        &[
            "sentinel_total_tilt",
            "sentinel_running_scripts",
            "sentinel_scripts_queue_length",
            "sentinel_simulate_failure_flags",
        ],
    );
    for (index, master) in facts.masters.iter().enumerate() {
        field(out, &format!("master{index}"), master);
    }
}

fn cluster(facts: &Facts<'_>, out: &mut String) {
    let ClusterStatus { ready, epoch, workers, partitions, .. } = &*facts.status;
    field(out, "cluster_enabled", u8::from(facts.gateway.is_cluster()));
    field(out, "tercet_ready", u8::from(*ready));
    field(out, "tercet_ring_epoch", epoch);
    field(out, "tercet_workers", workers.len());
    field(out, "tercet_partitions_under_replicated", partitions.under_replicated);
    field(out, "tercet_partitions_unavailable", partitions.unavailable);
}

fn keyspace(facts: &Facts<'_>, out: &mut String) {
    let mut counts = facts.keys.clone().unwrap_or_default();
    counts.extend(facts.gateway.coordinator.cache_counts());
    for (database, keys) in counts {
        let numbers = format_args!("keys={},expires={},avg_ttl=0", keys.live, keys.expiring).to_string();
        field(out, &format!("db{database}"), numbers);
    }
}

fn command_stats(facts: &Facts<'_>, out: &mut String) {
    for entry in facts.gateway.table.entries() {
        let stats = facts.gateway.stats.command(entry.id);
        let (calls, micros) = (load(&stats.calls), load(&stats.micros));
        let (rejected, failed) = (load(&stats.rejected), load(&stats.failed));
        if calls + rejected + failed == 0 {
            continue;
        }
        let per_call = if calls == 0 { 0.0 } else { micros as f64 / calls as f64 };
        let numbers = format_args!(
            "calls={calls},usec={micros},usec_per_call={per_call:.2},rejected_calls={rejected},failed_calls={failed}"
        )
        .to_string();
        field(out, &format!("cmdstat_{}", entry.name), numbers);
    }
}

fn error_stats(facts: &Facts<'_>, out: &mut String) {
    for (prefix, count) in facts.gateway.stats.errors_by_prefix() {
        field(out, &format!("errorstat_{prefix}"), format_args!("count={count}"));
    }
}

fn latency_stats(facts: &Facts<'_>, out: &mut String) {
    let wanted = config::value(facts.gateway, "latency-tracking-info-percentiles");
    let wanted: Vec<f64> = wanted.split(' ').filter_map(|percent| percent.parse().ok()).collect();
    if wanted.is_empty() || config::value(facts.gateway, "latency-tracking") == "no" {
        return;
    }
    for entry in facts.gateway.table.entries() {
        let stats = facts.gateway.stats.command(entry.id);
        let Some(percentile) = stats.histogram().and_then(|it| it.percentiles()) else { continue };
        let show = |percent: &f64| format!("p{percent}={:.3}", percentile(percent / 100.0) as f64);
        let percentiles = wanted.iter().map(show).collect::<Vec<_>>().join(",");
        field(out, &format!("latency_percentiles_usec_{}", entry.name), percentiles);
    }
}
