//! The parameters of CONFIG GET and CONFIG SET.

use std::str::FromStr;
use std::sync::atomic::Ordering::Relaxed;

use tercet_commands::{EventClasses, Server};
use tercet_config::Config;

use super::syntax::Syntax::{Integer, Memory, OneOf, Other, YesNo};
use super::syntax::{self, Syntax};
use crate::gateway::Gateway;
use crate::{clients, save_history, slowlog};

pub(super) struct Parameter {
    pub name: &'static str,
    get: Get,
    pub set: Set,
}

type Read = fn(&Gateway) -> String;
/// The function that puts a new value of a CONFIG parameter into effect. The value has been checked and normalized.
type Apply = fn(&Gateway, &str);

enum Get {
    Live(Read),
    /// CONFIG GET returns the value that was set last, or this default if none was.
    Remembered(&'static str),
}

#[derive(Clone, Copy)]
pub(super) enum Set {
    Never,
    /// CONFIG SET refuses any value but the present one, with this reason.
    Refused(Syntax, &'static str),
    Accepted(Syntax, Apply),
}

impl Parameter {
    /// Looks up a CONFIG parameter by its name or alias, in any case.
    pub(super) fn find(name: &[u8]) -> Option<&'static Self> {
        PARAMETERS
            .iter()
            .find(|parameter| parameter.names().any(|known| name.eq_ignore_ascii_case(known.as_bytes())))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        let aliases = ALIASES.iter().filter(|(_, name)| *name == self.name).map(|(alias, _)| *alias);
        [self.name].into_iter().chain(aliases)
    }

    pub(super) fn value(&self, gateway: &Gateway) -> String {
        match self.get {
            Get::Live(read) => read(gateway),
            Get::Remembered(default) => stored_value(gateway, self.name, default),
        }
    }

    pub(super) fn apply(&self, gateway: &Gateway, value: String) {
        // From here on, the frontends' settings no longer overwrite it.
        gateway.parameters.lock().insert(self.name, value.clone());
        if let Set::Accepted(_, apply) = self.set {
            apply(gateway, &value);
        }
        let value = match self.get {
            Get::Live(read) => read(gateway),
            Get::Remembered(_) => value,
        };
        gateway.parameters.lock().insert(self.name, value);
    }
}

/// Declares a parameter that is decided when the frontend starts, and that CONFIG SET cannot
/// change.
const fn fixed(name: &'static str, read: Read) -> Parameter {
    Parameter { name, get: Get::Live(read), set: Set::Never }
}

/// Declares a parameter for which CONFIG SET accepts only the present value, and refuses others with `reason`.
/// Another value would promise something that Tercet does not do.
const fn pinned(name: &'static str, read: Read, syntax: Syntax, reason: &'static str) -> Parameter {
    Parameter { name, get: Get::Live(read), set: Set::Refused(syntax, reason) }
}

/// Declares a parameter that CONFIG SET accepts without any effect, except on what CONFIG GET and INFO show. Most
/// of these tune a mechanism that Tercet does not have, or ask for less durability than every write gets anyway.
const fn remembered(name: &'static str, default: &'static str, syntax: Syntax) -> Parameter {
    Parameter { name, get: Get::Remembered(default), set: Set::Accepted(syntax, |_, _| {}) }
}

/// Declares a parameter that CONFIG SET can change with effect: `syntax` checks a new value, and
/// `apply` puts it into force.
const fn live(name: &'static str, read: Read, syntax: Syntax, apply: Apply) -> Parameter {
    Parameter { name, get: Get::Live(read), set: Set::Accepted(syntax, apply) }
}

macro_rules! encoding_limit {
    ($name:literal, $field:ident, $syntax:expr) => {
        live(
            $name,
            |g| g.hub().encoding_limits().$field.to_string(),
            $syntax,
            |g, value| g.hub().change_encoding_limits(|limits| limits.$field = parsed(value)),
        )
    };
}

const COUNT: Syntax = Integer(0, i64::MAX);
const SMALL_COUNT: Syntax = Integer(0, i32::MAX as i64);

/// All parameters of CONFIG GET and CONFIG SET, sorted by name.
pub(super) const PARAMETERS: &[Parameter] = &[
    fixed("acl-pubsub-default", |_| "resetchannels".to_owned()),
    live(
        "acllog-max-len",
        |g| g.users.log().len_max().to_string(),
        Integer(0, 100_000),
        |g, value| g.users.log().set_len_max(parsed(value)),
    ),
    remembered("active-expire-effort", "1", Integer(1, 10)),
    remembered("activedefrag", "no", YesNo),
    remembered("activerehashing", "yes", YesNo),
    remembered("aof-use-rdb-preamble", "yes", YesNo),
    remembered("appendfsync", "always", OneOf(&["everysec", "always", "no"])),
    remembered("appendonly", "yes", YesNo),
    remembered("auto-aof-rewrite-min-size", "67108864", Memory),
    remembered("auto-aof-rewrite-percentage", "100", COUNT),
    fixed("bind", |g| g.config.resp_listen.ip().to_string()),
    live(
        "busy-reply-threshold",
        |g| g.scripting.running().threshold_ms().to_string(),
        COUNT,
        |g, value| g.scripting.running().set_threshold_ms(parsed(value)),
    ),
    fixed("cache-databases", |g| g.hub().cache_databases().to_string()),
    live("client-output-buffer-limit", buffer_limits, Other(syntax::buffer_limits), set_buffer_limits),
    pinned(
        "client-query-buffer-limit",
        |g| g.command_bytes_max().to_string(),
        Memory,
        "it follows from the size of values, a setting of the frontend",
    ),
    fixed("cluster-enabled", |g| yes_no(g.is_cluster())),
    fixed("databases", |g| g.config.databases.to_string()),
    fixed("dbfilename", |_| save_history::FILE_NAME.to_owned()),
    fixed("dir", |g| g.save_dir().map_or_default(|dir| dir.display().to_string())),
    remembered("dynamic-hz", "yes", YesNo),
    encoding_limit!("hash-max-listpack-entries", hash_entries, COUNT),
    encoding_limit!("hash-max-listpack-value", hash_value, Memory),
    remembered("hll-sparse-max-bytes", "3000", Memory),
    remembered("hz", "10", COUNT),
    live(
        "latency-monitor-threshold",
        |g| g.stats.latency.threshold_ms().to_string(),
        COUNT,
        |g, value| g.stats.latency.set_threshold_ms(parsed(value)),
    ),
    remembered("latency-tracking", "yes", YesNo),
    remembered("latency-tracking-info-percentiles", "50 99 99.9", Other(syntax::percentiles)),
    remembered("lazyfree-lazy-eviction", "no", YesNo),
    remembered("lazyfree-lazy-expire", "no", YesNo),
    remembered("lazyfree-lazy-server-del", "no", YesNo),
    remembered("lazyfree-lazy-user-del", "no", YesNo),
    remembered("lazyfree-lazy-user-flush", "no", YesNo),
    live(
        "lfu-decay-time",
        |g| g.hub().usage_table().decay_minutes.load(Relaxed).to_string(),
        SMALL_COUNT,
        |g, value| g.hub().usage_table().decay_minutes.store(parsed(value), Relaxed),
    ),
    live(
        "lfu-log-factor",
        |g| g.hub().usage_table().log_factor.load(Relaxed).to_string(),
        SMALL_COUNT,
        |g, value| g.hub().usage_table().log_factor.store(parsed(value), Relaxed),
    ),
    remembered("list-compress-depth", "0", COUNT),
    encoding_limit!("list-max-listpack-size", list_size, Integer(i32::MIN as i64, i32::MAX as i64)),
    live(
        "maxclients",
        |g| g.clients.len_max().to_string(),
        Integer(1, u32::MAX as i64),
        |g, value| g.clients.set_len_max(parsed(value)),
    ),
    live(
        "maxmemory",
        |g| g.hub().size_limit().settings().bytes_max.to_string(),
        Memory,
        |g, value| g.hub().change_size_limit(|limit| limit.bytes_max = parsed(value)),
    ),
    pinned(
        "maxmemory-clients",
        |_| "0".to_owned(),
        Memory,
        "clients are not evicted; their buffers have fixed limits",
    ),
    live(
        "maxmemory-policy",
        |g| g.hub().size_limit().settings().policy.to_string(),
        Other(syntax::eviction_policy),
        |g, value| g.hub().change_size_limit(|limit| limit.policy = parsed(value)),
    ),
    live(
        "maxmemory-samples",
        |g| g.hub().size_limit().samples().to_string(),
        SMALL_COUNT,
        |g, value| g.hub().size_limit().set_samples(parsed(value)),
    ),
    remembered("min-replicas-max-lag", "10", COUNT),
    pinned(
        "min-replicas-to-write",
        |_| "0".to_owned(),
        COUNT,
        "every write already waits for a majority of its copies",
    ),
    remembered("no-appendfsync-on-rewrite", "no", YesNo),
    live(
        "notify-keyspace-events",
        |g| g.hub().event_classes().to_string(),
        Other(|text| Ok(text.parse::<EventClasses>()?.to_string())),
        |g, value| g.hub().set_event_classes(parsed(value)),
    ),
    fixed("port", |g| g.identity.port.to_string()),
    fixed("protected-mode", |g| yes_no(g.config.protected_mode)),
    pinned(
        "proto-max-bulk-len",
        |g| g.config.value_bytes_max.min(Config::VALUE_BYTES_CEILING).to_string(),
        Memory,
        "the size of values is a setting of the frontend",
    ),
    remembered("rdbcompression", "yes", YesNo),
    remembered("repl-backlog-size", "1048576", Memory),
    remembered("repl-diskless-sync", "yes", YesNo),
    remembered("repl-diskless-sync-delay", "5", COUNT),
    remembered("repl-ping-replica-period", "10", COUNT),
    remembered("repl-timeout", "60", COUNT),
    remembered("replica-lazy-flush", "no", YesNo),
    remembered("replica-priority", "100", COUNT),
    remembered("replica-read-only", "yes", YesNo),
    remembered("replica-serve-stale-data", "yes", YesNo),
    fixed("requirepass", |_| String::new()),
    remembered("sanitize-dump-payload", "yes", OneOf(&["no", "yes", "clients"])),
    remembered("save", "", Other(syntax::save_points)),
    encoding_limit!("set-max-intset-entries", intset_entries, COUNT),
    encoding_limit!("set-max-listpack-entries", set_entries, COUNT),
    encoding_limit!("set-max-listpack-value", set_value, Memory),
    live(
        "slowlog-log-slower-than",
        |g| g.stats.slowlog.slower_than_us().to_string(),
        Integer(-1, i64::MAX),
        |g, value| g.stats.slowlog.set_slower_than_us(parsed(value)),
    ),
    live(
        "slowlog-max-len",
        |g| g.stats.slowlog.len_max().to_string(),
        Integer(0, slowlog::LEN_MAX),
        |g, value| g.stats.slowlog.set_len_max(parsed(value)),
    ),
    remembered("stop-writes-on-bgsave-error", "yes", YesNo),
    encoding_limit!("stream-node-max-bytes", stream_node_bytes, Memory),
    encoding_limit!("stream-node-max-entries", stream_node_entries, COUNT),
    pinned(
        "tcp-keepalive",
        |_| clients::KEEPALIVE.as_secs().to_string(),
        COUNT,
        "the interval of keepalive probes is fixed",
    ),
    live(
        "timeout",
        |g| g.clients.idle_seconds_max().to_string(),
        SMALL_COUNT,
        |g, value| g.clients.set_idle_seconds_max(parsed(value)),
    ),
    fixed("tls-auth-clients-user", |g| g.config.certificate_user.to_string()),
    live(
        "tracking-table-max-keys",
        |g| g.hub().tracking().keys_max().to_string(),
        COUNT,
        |g, value| g.hub().tracking().set_keys_max(parsed(value)),
    ),
    fixed("unixsocket", |g| g.config.unix_socket.as_ref().map_or_default(|it| it.display().to_string())),
    fixed("unixsocketperm", |g| format!("{:o}", g.config.unix_socket_mode)),
    encoding_limit!("zset-max-listpack-entries", sorted_set_entries, COUNT),
    encoding_limit!("zset-max-listpack-value", sorted_set_value, Memory),
];

/// Older names, and the parameters that they stand for.
const ALIASES: &[(&str, &str)] = &[
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", "busy-reply-threshold"),
    ("min-slaves-max-lag", "min-replicas-max-lag"),
    ("min-slaves-to-write", "min-replicas-to-write"),
    ("repl-ping-slave-period", "repl-ping-replica-period"),
    ("slave-lazy-flush", "replica-lazy-flush"),
    ("slave-priority", "replica-priority"),
    ("slave-read-only", "replica-read-only"),
    ("slave-serve-stale-data", "replica-serve-stale-data"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

/// The key under which the replicas' part of `client-output-buffer-limit` is remembered. It has no effect, since
/// followers go by `follower-backlog-bytes` instead.
const REPLICA_BUFFER_LIMITS: &str = "client-output-buffer-limit slave";

fn stored_value(gateway: &Gateway, name: &str, default: &str) -> String {
    gateway.parameters.lock().get(name).map_or(default, String::as_str).to_owned()
}

/// Parses a parameter's value whose syntax has already been checked, falling back to the type's
/// default.
fn parsed<T: FromStr + Default>(value: &str) -> T {
    value.parse().unwrap_or_default()
}

fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

fn buffer_limits(gateway: &Gateway) -> String {
    let replicas = stored_value(gateway, REPLICA_BUFFER_LIMITS, "slave 268435456 67108864 60");
    let limits = gateway.hub().inbox_limits();
    let (hard, soft) = (limits.hard_bytes.load(Relaxed), limits.soft_bytes.load(Relaxed));
    format!("normal 0 0 0 {replicas} pubsub {hard} {soft} {}", limits.soft_seconds.load(Relaxed))
}

fn set_buffer_limits(gateway: &Gateway, value: &str) {
    let limits = gateway.hub().inbox_limits();
    for group in value.split(' ').collect::<Vec<_>>().chunks(4) {
        match group {
            ["pubsub", hard, soft, seconds] => {
                limits.hard_bytes.store(parsed(hard), Relaxed);
                limits.soft_bytes.store(parsed(soft), Relaxed);
                limits.soft_seconds.store(parsed(seconds), Relaxed);
            }
            ["slave", ..] => drop(gateway.parameters.lock().insert(REPLICA_BUFFER_LIMITS, group.join(" "))),
            _ => {}
        }
    }
}
