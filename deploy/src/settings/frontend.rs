//! The settings of `tercet frontend`.

use std::net::SocketAddr;

use tercet_cli::address;
use tercet_common::message::LEASE_MAX;
use tercet_common::ring::{ADDRESS_BYTES_MAX, MEMBERS_MAX, REPLICAS, VIRTUAL_NODES_MAX};
use tercet_common::{Database, WorkerId};
use tercet_config::{Config, RingWorker};

use super::process::Process;
use super::{
    Environment, Flags, Problems, Reader, Role, Setting, count, list, name, overlap, size, timeout, tls,
    yes_no,
};

/// The default share of commands to trace once a collector is configured.
const TRACE_SAMPLE: f64 = 0.01;

#[derive(Clone, Debug)]
pub(crate) struct FrontendRole;

impl Role for FrontendRole {
    const SETTINGS: &'static [Setting] = &[
        Setting::new(
            "workers",
            "ID[=VNODES][@ZONE],…",
            "",
            "The workers of the first ring, 3 to 256 of them, e.g. `w1,w2,w3` or `w1=128@a,w2=128@b,w3=256@c`",
        ),
        Setting::new("resp", "HOST:PORT", "127.0.0.1:6379", "Where Redis clients connect"),
        Setting::new(
            "sentinel",
            "HOST:PORT",
            "",
            "Where Sentinel clients ask for the active frontend, if not at `resp`",
        ),
        Setting::new("sentinel-names", "NAME,…", "tercet,mymaster", "The master names that Sentinel lists"),
        Setting::new(
            "sentinel-open",
            "YES|NO",
            "no",
            "Let clients without a password find the frontends at `sentinel`, and do nothing else",
        ),
        Setting::new(
            "rest",
            "HOST:PORT",
            "127.0.0.1:8080",
            "Where REST clients, metrics and health checks connect",
        ),
        Setting::new(
            "listen",
            "HOST:PORT",
            "127.0.0.1:7379",
            "Where workers and other frontends connect (gRPC)",
        ),
        Setting::new(
            "advertise",
            "HOST:PORT",
            "",
            "Where other frontends reach `listen`, if not at the address that workers reach",
        ),
        Setting::new(
            "resp-advertise",
            "HOST:PORT",
            "",
            "Where Sentinel and cluster clients reach `resp`, if not at the advertised host",
        ),
        Setting::new(
            "frontend-name",
            "NAME",
            "",
            "This frontend's name in the status, instead of its advertised address",
        ),
        Setting::secret(
            "password",
            "The password that clients must send: with AUTH in Redis, and as `Authorization: Bearer` in REST",
        ),
        Setting::new(
            "protected-mode",
            "YES|NO",
            "yes",
            "Without a password, refuse clients on an address that is not loopback",
        ),
        Setting::new(
            "allowed-hosts",
            "NAME,…",
            "",
            "Without a password, the DNS names that REST answers to, e.g. `kv.example.com,*.svc` or `*`",
        ),
        Setting::new(
            "cluster-id",
            "NAME",
            "tercet",
            "The cluster's name; workers refuse frontends that use a different one",
        ),
        Setting::secret(
            "cluster-secret",
            "The secret that all frontends and workers share; required unless `listen` is a loopback address. While you change it, further lines name other secrets to accept",
        ),
        tls::CERT,
        tls::KEY,
        tls::CLIENT_CA,
        tls::MODE,
        tls::CLUSTER_CERT,
        tls::CLUSTER_KEY,
        tls::CLUSTER_CA,
        tls::CLUSTER_MODE,
        Setting::new("clients-max", "N", "10000", "Maximum number of client connections"),
        Setting::new("pipeline-max", "N", "1024", "Maximum commands in flight per connection"),
        Setting::new("value-bytes-max", "SIZE", "64MiB", "Largest value, at most 512MiB"),
        Setting::new(
            "databases",
            "N",
            "16",
            "The number of databases that SELECT can choose from; at most 16384",
        ),
        Setting::new(
            "owner-cache-bytes",
            "SIZE",
            "",
            "Size of the cache for reads; 0 turns it off [default: chosen from `memory-bytes`]",
        ),
        Setting::new("collection-len-max", "N", "1000000000", "Maximum elements in a collection"),
        Setting::new("collection-bytes-max", "SIZE", "64GiB", "Largest collection"),
        Setting::new(
            "collection-memory-bytes",
            "SIZE",
            "",
            "Memory for the collections and pages in use [default: chosen from `memory-bytes`]",
        ),
        Setting::new(
            "read-lease",
            "DURATION",
            "0",
            "Answer cached reads without asking a worker, under a lease this long, such as 100ms; relies on clocks. 0 turns leases off",
        ),
        Setting::new("search-memory-bytes", "SIZE", "1GiB", "Memory for search indexes"),
        Setting::new("hedge-after", "DURATION", "50ms", "Delay before a read also asks the third replica"),
        Setting::new(
            "replica-timeout",
            "DURATION",
            "500ms",
            "Deadline of a call to a replica, plus one second per 16 MiB",
        ),
        Setting::new("request-timeout", "DURATION", "2500ms", "Deadline of a client's command"),
        Setting::new(
            "slow-timeout",
            "DURATION",
            "30s",
            "Deadline of a command while the workers are merely slow. If only `request-timeout` is set, that applies instead",
        ),
        Setting::new("operations-max", "N", "100000", "Maximum commands in flight; further ones wait"),
        Setting::new(
            "operation-bytes-max",
            "SIZE",
            "1GiB",
            "Maximum bytes of commands and long replies in flight; further ones wait",
        ),
        Setting::new("heartbeat-timeout", "DURATION", "6s", "Silence after which a worker counts as dead"),
        Setting::new(
            "scrub-interval",
            "DURATION",
            "7d",
            "Time within which every stored byte is read, checked and repaired; 0 turns that off",
        ),
        Setting::new(
            "trace-sample",
            "SHARE",
            "",
            "Share of commands to trace, from 0 to 1 [default: 0.01 with `otlp-endpoint`, else off]",
        ),
        Setting::new("sweep-interval", "DURATION", "1s", "How often to look for expired keys"),
        Setting::new(
            "notify-keyspace-events",
            "CLASSES",
            "",
            "The keyspace events to publish, in Redis's letters, e.g. `Ex`",
        ),
        Setting::new(
            "debug-commands",
            "NONE|SLEEP|ALL",
            "sleep",
            "Which subcommands of DEBUG clients may use",
        ),
        Setting::new("maxmemory", "SIZE", "0", "Limit on the size of the stored data; 0 means no limit"),
        Setting::new(
            "maxmemory-policy",
            "POLICY",
            "noeviction",
            "Which keys are evicted at `maxmemory`, in Redis's words, e.g. `allkeys-lru`",
        ),
        Setting::new("snapshot-dir", "DIR", "", "Where SAVE and BGSAVE write `dump.rdb`"),
        Setting::new("archive", "URL", "", "The continuous archive: a directory, or `s3://BUCKET/PREFIX`"),
        Setting::new("archive-retention", "DURATION", "7d", "How far back the archive can restore"),
        Setting::new(
            "archive-backlog-bytes",
            "SIZE",
            "1GiB",
            "How many bytes of changes the workers keep for the archive or a second site",
        ),
        Setting::new(
            "follower-backlog-bytes",
            "SIZE",
            "256MiB",
            "How far a Redis follower may fall behind before it needs a new snapshot",
        ),
        Setting::new(
            "follower-json",
            "YES|NO",
            "no",
            "Send JSON documents to Redis and Valkey followers, which then need a JSON module",
        ),
        Setting::new(
            "follower-field-expiry",
            "YES|NO",
            "no",
            "Send the expiry of hash fields also to followers that are not recognised as Redis 8",
        ),
        Setting::new("redis-version", "X.Y.Z", "7.2.4", "The Redis version that INFO and HELLO announce"),
        Setting::new(
            "cluster-enabled",
            "YES|NO",
            "",
            "Answer clients as a Redis Cluster while there is one shard [default: no, until there have been several]",
        ),
        Setting::new(
            "standby-role",
            "MASTER|REPLICA",
            "",
            "The role that standbys report; only replicas are listed to clients [default: replica in cluster mode, else master]",
        ),
        Setting::new(
            "read-only-role",
            "MASTER|REPLICA",
            "master",
            "The role that a second site or a demoted cluster reports, except in cluster mode",
        ),
        Setting::new(
            "shards",
            "N",
            "",
            "The number of shards, which frontends serve side by side. The cluster reshards when this setting changes",
        ),
    ];
}

/// The frontend's configuration, or everything that is wrong with it.
pub(crate) fn read(
    flags: Flags<FrontendRole>,
    environment: &dyn Environment,
) -> Result<(Config, Process), Problems> {
    check(Reader::new(flags, environment))
}

/// Builds the frontend's configuration from the settings that a reader has.
pub(super) fn check(mut r: Reader<'_>) -> Result<(Config, Process), Problems> {
    let workers = r.required("workers", ring);
    let missing = workers.is_none();
    let mut c = Config::new(workers.unwrap_or_default());
    r.apply_listen("resp", &mut c.resp_listen, address::listen);
    r.apply_listen("sentinel", &mut c.sentinel_listen, |text| address::listen(text).map(Some));
    r.apply("sentinel-names", &mut c.sentinel_names, |text| list(text, name));
    r.apply("sentinel-open", &mut c.sentinel_open, yes_no);
    r.apply_listen("rest", &mut c.rest_listen, address::listen);
    r.apply_listen("listen", &mut c.grpc_listen, address::listen);
    c.advertise = r.get("advertise", |text| advertised(text, c.grpc_listen));
    c.resp_advertise = r.get("resp-advertise", |text| address::advertised(text, c.resp_listen));
    c.name = r.get("frontend-name", name);
    c.password = r.password();
    r.apply("protected-mode", &mut c.protected_mode, yes_no);
    r.apply("allowed-hosts", &mut c.allowed_hosts, |text| list(text, host_pattern));
    r.apply("cluster-id", &mut c.cluster_id, cluster_id);
    c.cluster_secret = r.cluster_secret();
    c.tls = tls::for_clients(&mut r);
    c.cluster_tls = tls::for_cluster(&mut r);
    r.apply("clients-max", &mut c.clients_max, count);
    r.apply("pipeline-max", &mut c.pipeline_max, count);
    r.apply("value-bytes-max", &mut c.value_bytes_max, value_bytes);
    r.apply("databases", &mut c.databases, databases);
    r.apply("collection-len-max", &mut c.collection_len_max, count);
    r.apply("collection-bytes-max", &mut c.collection_bytes_max, tercet_cli::units::bytes);
    r.apply("read-lease", &mut c.read_lease, tercet_cli::units::duration);
    r.apply("search-memory-bytes", &mut c.search_memory_bytes, tercet_cli::units::bytes);
    r.apply("hedge-after", &mut c.hedge_after, timeout);
    r.apply("replica-timeout", &mut c.replica_timeout, timeout);
    if let Some(deadline) = r.get("request-timeout", timeout) {
        (c.request_timeout, c.slow_timeout) = (deadline, deadline);
    }
    r.apply("slow-timeout", &mut c.slow_timeout, timeout);
    c.slow_timeout = c.slow_timeout.max(c.request_timeout);
    r.apply("operations-max", &mut c.operations_max, count);
    r.apply("operation-bytes-max", &mut c.operation_bytes_max, size);
    r.apply("heartbeat-timeout", &mut c.heartbeat_timeout, timeout);
    r.apply("scrub-interval", &mut c.scrub_interval, tercet_cli::units::duration);
    r.apply("sweep-interval", &mut c.sweep_interval, timeout);
    r.apply("notify-keyspace-events", &mut c.keyspace_events, |text| text.parse().map_err(str::to_owned));
    r.apply("debug-commands", &mut c.debug_commands, str::parse);
    r.apply("maxmemory", &mut c.dataset_bytes_max, tercet_cli::units::bytes);
    r.apply("maxmemory-policy", &mut c.eviction_policy, str::parse);
    c.snapshot_dir = r.get("snapshot-dir", |text| std::path::absolute(text).map_err(|_| "a path".to_owned()));
    // The usual message would quote a password in the URL.
    let archive =
        r.get("archive", |text| Ok(Some(text).filter(|text| !text.is_empty()).map(str::parse))).flatten();
    c.archive =
        archive.and_then(|parsed| parsed.map_err(|error| r.problem(format!("`archive`: {error}"))).ok());
    r.apply("archive-retention", &mut c.archive_retention, retention);
    r.apply("archive-backlog-bytes", &mut c.archive_backlog_bytes, size);
    r.apply("follower-backlog-bytes", &mut c.follower_backlog_bytes, size);
    r.apply("follower-json", &mut c.follower_json, yes_no);
    r.apply("follower-field-expiry", &mut c.follower_field_expiry, yes_no);
    r.apply("redis-version", &mut c.redis_version, redis_version);
    c.cluster_enabled = r.get("cluster-enabled", yes_no);
    c.standby_role = r.get("standby-role", str::parse);
    r.apply("read-only-role", &mut c.read_only_role, str::parse);
    c.shards = r.get("shards", super::shard_count);
    let process = Process::read(&mut r);
    super::sizing::read_frontend(&mut r, &mut c, process.memory);
    c.trace_sample = r.get("trace-sample", share).or(process.otlp_endpoint.as_ref().map(|_| TRACE_SAMPLE));
    relations(&mut r, &c);
    r.finish((!missing).then_some((c, process)))
}

fn retention(text: &str) -> Result<std::time::Duration, String> {
    let retention = tercet_cli::units::duration(text).ok().filter(|retention| retention.as_secs() > 0);
    retention.ok_or_else(|| "a duration of at least 1s, such as 12h or 30d".to_owned())
}

fn host_pattern(text: &str) -> Result<String, String> {
    let name = text.strip_prefix("*.").unwrap_or(text);
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    match text == "*" || name.split('.').all(is_label) {
        true => Ok(text.to_ascii_lowercase()),
        false => Err("a host name without a port, `*.` and a domain, or `*`".to_owned()),
    }
}

/// Checks constraints that involve several settings.
fn relations(r: &mut Reader<'_>, c: &Config) {
    if !c.grpc_listen.ip().is_loopback() && c.cluster_secret.is_none() {
        r.problem(format!(
            "`listen` is {}, which other machines can reach: set `cluster-secret` (--cluster-secret-file, \
             TERCET_CLUSTER_SECRET_FILE) to the same text on every part",
            c.grpc_listen
        ));
    }
    if c.sentinel_open && c.sentinel_listen.is_none() {
        r.problem("`sentinel-open` needs a separate port: set `sentinel` too");
    }
    if c.read_lease > LEASE_MAX {
        r.problem(format!("`read-lease` must be at most {LEASE_MAX:?}, since a failover waits for it"));
    }
    if c.hedge_after >= c.replica_timeout {
        r.problem("`hedge-after` must be below `replica-timeout`, or the third replica is never asked");
    }
    if c.replica_timeout >= c.request_timeout {
        r.problem(
            "`replica-timeout` must be below `request-timeout`, or a hung replica costs clients an error",
        );
    }
    if c.operation_bytes_max < c.value_bytes_max {
        r.problem(
            "`operation-bytes-max` must be at least `value-bytes-max`, or the largest values are always BUSY",
        );
    }
    let mut listens = vec![("resp", c.resp_listen), ("rest", c.rest_listen), ("listen", c.grpc_listen)];
    listens.extend(c.sentinel_listen.map(|address| ("sentinel", address)));
    for (i, (a, address)) in listens.iter().enumerate() {
        for (b, other) in &listens[i + 1..] {
            if overlap(*address, *other) {
                r.problem(format!("`{a}` and `{b}` are both {address}"));
            }
        }
    }
}

/// The cluster id is kept by workers, so it must be a name they accept.
pub(crate) fn cluster_id(text: &str) -> Result<String, String> {
    if text.is_empty() { Err("a name".to_owned()) } else { name(text) }
}

pub(crate) fn value_bytes(text: &str) -> Result<usize, String> {
    size(text)
        .and_then(|n| if n <= Config::VALUE_BYTES_CEILING { Ok(n) } else { Err("at most 512MiB".to_owned()) })
}

fn share(text: &str) -> Result<f64, String> {
    text.parse::<f64>()
        .ok()
        .filter(|share| (0.0..=1.0).contains(share))
        .ok_or_else(|| "a number from 0 to 1".to_owned())
}

/// Parses an advertised address, for which the ring configuration has limited room.
pub(super) fn advertised(text: &str, listen: SocketAddr) -> Result<String, String> {
    let address = address::advertised(text, listen)?;
    if address.len() <= ADDRESS_BYTES_MAX {
        Ok(address)
    } else {
        Err(format!("at most {ADDRESS_BYTES_MAX} bytes"))
    }
}

fn databases(text: &str) -> Result<u16, String> {
    let number = text.parse().ok().filter(|n| (1..=Database::CLIENTS_MAX).contains(n));
    number.ok_or_else(|| format!("1 to {}", Database::CLIENTS_MAX))
}

pub(crate) fn virtual_nodes(text: &str) -> Result<u32, String> {
    text.parse()
        .ok()
        .filter(|n| (1..=VIRTUAL_NODES_MAX).contains(n))
        .ok_or_else(|| format!("1 to {VIRTUAL_NODES_MAX} virtual nodes"))
}

fn ring(text: &str) -> Result<Vec<RingWorker>, String> {
    let workers = list(text, ring_worker)?;
    let distinct: std::collections::HashSet<_> = workers.iter().map(|w| &w.id).collect();
    if distinct.len() != workers.len() {
        return Err("every worker once".to_owned());
    }
    if !(REPLICAS..=MEMBERS_MAX).contains(&workers.len()) {
        return Err(format!(
            "{REPLICAS} to {MEMBERS_MAX} workers: every key has three copies on different ones"
        ));
    }
    Ok(workers)
}

fn ring_worker(text: &str) -> Result<RingWorker, String> {
    let (text, zone) = match text.split_once('@') {
        Some((text, zone)) => (text, name(zone)?),
        None => (text, String::new()),
    };
    let (id, virtual_nodes) = match text.split_once('=') {
        Some((id, number)) => (id, virtual_nodes(number)?),
        None => (text, Config::VIRTUAL_NODES),
    };
    let id = WorkerId::new(id).map_err(|error| error.to_string())?;
    Ok(RingWorker { id, virtual_nodes, zone })
}

/// Clients expect three numbers.
fn redis_version(text: &str) -> Result<String, String> {
    match Result::<Vec<u8>, _>::from_iter(text.split('.').map(str::parse)).as_deref() {
        Ok([major, minor, patch]) => Ok(format!("{major}.{minor}.{patch}")),
        _ => Err("a version such as 7.4.0".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::tests::flags;
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<Config, String> {
        read(flags(pairs), &BTreeMap::new()).map(|(config, _)| config).map_err(|e| e.to_string())
    }

    #[test]
    fn the_defaults_in_the_help_are_the_library_s() {
        let mut pairs = vec![("workers", "w1,w2,w3")];
        let texts =
            FrontendRole::SETTINGS.iter().filter(|s| !s.default.is_empty()).map(|s| (s.key, s.default));
        pairs.extend(texts);
        let library = parse(&[("workers", "w1,w2,w3")]).unwrap();
        assert_eq!(format!("{:?}", parse(&pairs).unwrap()), format!("{library:?}"));
        assert_eq!(format!("{library:?}"), format!("{:?}", Config::new(library.workers.clone())));
    }

    #[test]
    fn every_setting_reaches_the_configuration() {
        let (_dir, [cert, key, ca]) = tls::tests::certificates();
        let other = [
            ("workers", "a=7@x,b,c"),
            ("resp", "[::1]:1"),
            ("rest", "[::1]:2"),
            ("sentinel", "[::1]:5"),
            ("sentinel-names", "orders,jobs"),
            ("sentinel-open", "yes"),
            ("listen", "[::1]:3"),
            ("advertise", "f1"),
            ("resp-advertise", "kv:4"),
            ("frontend-name", "f1"),
            ("password", "p"),
            ("protected-mode", "no"),
            ("allowed-hosts", "kv.example,*.svc"),
            ("cluster-id", "c1"),
            ("cluster-secret", "s\nt"),
            ("tls-cert", &cert),
            ("tls-key", &key),
            ("tls-client-ca", &ca),
            ("tls-mode", "require"),
            ("cluster-tls-cert", &cert),
            ("cluster-tls-key", &key),
            ("cluster-tls-ca", &ca),
            ("cluster-tls-mode", "allow"),
            ("clients-max", "4"),
            ("pipeline-max", "5"),
            ("value-bytes-max", "6kB"),
            ("databases", "1"),
            ("owner-cache-bytes", "0"),
            ("collection-len-max", "7"),
            ("collection-bytes-max", "7kB"),
            ("collection-memory-bytes", "7kB"),
            ("read-lease", "100ms"),
            ("search-memory-bytes", "7kB"),
            ("hedge-after", "7ms"),
            ("replica-timeout", "8ms"),
            ("request-timeout", "9ms"),
            ("slow-timeout", "9s"),
            ("operations-max", "10"),
            ("operation-bytes-max", "11kB"),
            ("heartbeat-timeout", "12s"),
            ("scrub-interval", "0"),
            ("sweep-interval", "13s"),
            ("trace-sample", "0.5"),
            ("notify-keyspace-events", "Ex"),
            ("debug-commands", "all"),
            ("maxmemory", "14GiB"),
            ("maxmemory-policy", "volatile-ttl"),
            ("snapshot-dir", "saves"),
            ("archive", "archived"),
            ("archive-retention", "2d"),
            ("archive-backlog-bytes", "15MiB"),
            ("follower-backlog-bytes", "16MiB"),
            ("follower-json", "yes"),
            ("follower-field-expiry", "yes"),
            ("redis-version", "8.0.0"),
            ("cluster-enabled", "yes"),
            ("standby-role", "replica"),
            ("read-only-role", "replica"),
            ("shards", "3"),
        ];
        assert_eq!(other.len(), FrontendRole::SETTINGS.len());
        let before = format!("{:#?}", parse(&[("workers", "w1,w2,w3")]).unwrap());
        let config = parse(&other).unwrap();
        assert_eq!(config.workers[0].virtual_nodes, 7);
        assert_eq!(config.workers[0].zone, "x");
        let defaults = Config::new(Vec::new()).shared_settings();
        for shared in config.shared_settings() {
            assert!(
                FrontendRole::SETTINGS
                    .iter()
                    .any(|row| row.key == shared.name && row.secret == shared.is_secret)
            );
            // `tls-client-ca` demands the default of `tls-mode`.
            assert!(!defaults.contains(&shared) || shared.name == "tls-mode", "{shared:?}");
        }
        let after = format!("{config:#?}");
        // Every top-level field of the pretty-printed configuration must have changed.
        let fields = |text: &str| -> Vec<String> {
            // Nested lines belong to their field.
            let text = text.replace("\n     ", "");
            text.split("\n    ").filter(|l| !l.starts_with([' ', ']', ')', '}'])).map(str::to_owned).collect()
        };
        for (b, a) in fields(&before).iter().zip(&fields(&after)).skip(1) {
            // The workers are checked above, and the other three fields have no setting.
            let is_exempt =
                ["workers", "version", "pools", "copy_page_keys_max"].iter().any(|name| b.starts_with(name));
            assert!(b != a || is_exempt, "unchanged: {b}");
        }
    }

    #[test]
    fn a_redis_version_is_three_numbers() {
        for wrong in ["8", "7.4", "7.4.0.1", "v7.4.0", "7.4.0\r\nrole:slave"] {
            assert!(redis_version(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn what_does_not_fit_is_told_all_at_once() {
        let text = parse(&[
            ("listen", "0.0.0.0:7379"),
            ("hedge-after", "2s"),
            ("replica-timeout", "1s"),
            ("request-timeout", "1s"),
            ("value-bytes-max", "2GiB"),
            ("rest", "127.0.0.1:6379"),
            ("clients-max", "0"),
            ("sentinel-open", "yes"),
        ])
        .unwrap_err();
        for part in [
            "8 problems",
            "separate port",
            "`workers` is missing",
            "cluster-secret",
            "third replica",
            "hung replica",
            "512MiB",
            "both 127.0.0.1:6379",
            "clients-max",
        ] {
            assert!(text.contains(part), "{part} is not in: {text}");
        }
    }

    #[test]
    fn settings_that_a_frontend_would_refuse_are_not_valid() {
        let workers = |count: usize| Vec::from_iter((0..count).map(|n| format!("w{n}"))).join(",");
        assert!(ring(&workers(MEMBERS_MAX)).is_ok());
        assert!(ring(&workers(MEMBERS_MAX + 1)).unwrap_err().starts_with("3 to 256 workers"));
        let text = parse(&[("workers", "a,b,c"), ("resp", "7000"), ("rest", "127.0.0.1:7000")]).unwrap_err();
        assert!(text.contains("`resp` and `rest` are both"), "{text}");
    }

    #[test]
    fn rings() {
        assert_eq!(ring("w1, w2 ,w3").unwrap().len(), 3);
        for text in
            ["w1,w2", "w1,w2,w2", "w1,w2,w2=5", "w1,w2,-x", "w1,w2,w3=0", "w1,w2,w3=9999", "w1,w2,w3@ü", ""]
        {
            assert!(ring(text).is_err(), "{text}");
        }
    }
}
