//! Reads the settings of `tercet frontend`, which [`Config`] declares, and checks them against each other.

use std::net::SocketAddr;

use tercet_common::message::LEASE_MAX;
use tercet_config::{Config, KeptValues, NameField, OutboxPlace, RingWorker};
use tercet_settings::{Secret, Setting, Settings};

use super::process::{Process, RoleSettings};
use super::sizing::{Plan, plan_frontend};
use super::{Environment, Flags, Problems, Reader, Role, overlap, tls};

/// The default share of commands to trace once a collector is configured.
const TRACE_SAMPLE: f64 = 0.01;

#[derive(Clone, Debug)]
pub(crate) struct FrontendRole;

impl Role for FrontendRole {
    const SETTINGS: &'static [Setting] = Config::SETTINGS;
}

/// Returns the frontend's configuration, or everything that is wrong with it.
pub(crate) fn read(
    flags: Flags<FrontendRole>,
    environment: &dyn Environment,
) -> Result<RoleSettings<Config>, Problems> {
    let mut r = Reader::new(flags, environment);
    tls::check_demands_for_clients(&mut r);
    tls::check_demands_for_cluster(&mut r);
    r.require("workers");
    let (mut config, process) = read_except(&mut r, &[]);
    r.require_cluster_secret(config.grpc_listen, config.cluster_secret.is_some());
    check_sentinel(&mut r, &config, config.sentinel_listen.is_some());
    if config.outbox == Some(OutboxPlace::OwnDatabase) {
        r.problem("`outbox` needs the URL of the application's database: `yes` is only for `tercet serve`");
    }
    check_ports(&mut r, &config, config.grpc_listen);
    let plan = process.memory(environment).map(|memory| plan_frontend(&r, &mut config, memory));
    r.finish(Some(RoleSettings { config, process, plan }))
}

/// The settings of a frontend in `tercet serve` and `tercet up`, which tie it to its workers themselves.
///
/// Invariant: nobody gets a [`Config`] from it without supplying those ties.
#[derive(Debug)]
pub(crate) struct UntiedFrontend(Config);

impl UntiedFrontend {
    /// Reads the settings, and leaves their problems with the reader.
    pub(super) fn read(r: &mut Reader<'_>) -> (Self, Process) {
        let (config, process) = read_except(r, &["workers", "listen", "advertise", "cluster-secret"]);
        (Self(config), process)
    }

    /// Returns the configuration of a frontend whose only worker is in the same process. The memory is not divided yet.
    pub(super) fn tie_to_one(self, worker: RingWorker, listen: SocketAddr, secret: Secret) -> Config {
        Config {
            workers: vec![worker],
            grpc_listen: listen,
            cluster_secret: Some(secret),
            has_one_database: true,
            ..self.0
        }
    }

    /// See [`check_sentinel`].
    pub(super) fn check_sentinel(&self, r: &mut Reader<'_>, has_port: bool) {
        check_sentinel(r, &self.0, has_port);
    }

    /// Returns how such a frontend would divide this many bytes of memory.
    pub(super) fn plan(mut self, r: &Reader<'_>, memory: u64) -> Plan {
        plan_frontend(r, &mut self.0, memory)
    }

    pub(crate) fn is_in_protected_mode(&self) -> bool {
        self.0.protected_mode
    }

    pub(crate) fn resets_default_user(&self) -> bool {
        self.0.reset_default_user
    }

    pub(crate) fn certificate_user(&self) -> NameField {
        self.0.certificate_user
    }

    /// See [`Config::states`].
    pub(crate) fn states(&self, key: &str) -> bool {
        self.0.states(key)
    }

    /// See [`Config::keep_in`].
    pub(crate) fn keep_in(&self, kept: &mut KeptValues) {
        self.0.keep_in(kept);
    }

    #[cfg(test)]
    pub(super) fn values(&self) -> &Config {
        &self.0
    }
}

/// Reads all settings but the `skipped` ones, in the order of their declaration, since some build on earlier ones.
fn read_except(r: &mut Reader<'_>, skipped: &[&str]) -> (Config, Process) {
    let mut c = Config::new(Vec::new());
    for setting in Config::SETTINGS.iter().filter(|setting| !skipped.contains(&setting.key)) {
        match setting.key {
            "password" => c.password = r.password(),
            "cluster-secret" => c.cluster_secret = r.cluster_secret(),
            "tls-cert" => c.tls = tls::for_clients(r),
            "cluster-tls-cert" => c.cluster_tls = tls::for_cluster(r),
            // This one is read below, because its default depends on the settings of the process.
            "trace-sample" => {}
            key => r.set(key, &mut c),
        }
    }
    // An empty `archive` comes from a script's unset variable, and takes nothing away.
    let is_stated = |key: &&str| r.find(key).is_some_and(|(_, text)| !text.is_empty() || *key != "archive");
    c.stated = Config::SETTINGS.iter().map(|setting| setting.key).filter(is_stated).collect();
    c.stated.extend(tls::is_off(r, "tls-cert").then_some("tls-client-ca"));
    if r.is_set("request-timeout") && !r.is_set("slow-timeout") {
        c.slow_timeout = c.request_timeout;
    }
    c.slow_timeout = c.slow_timeout.max(c.request_timeout);
    c.waits_out_stalls = r.is_set("slow-timeout");
    let process = Process::read(r);
    c.trace_sample = process.otlp_endpoint.as_ref().map(|_| TRACE_SAMPLE);
    r.set("trace-sample", &mut c);
    relations(r, &c);
    (c, process)
}

/// Checks constraints that involve several settings.
fn relations(r: &mut Reader<'_>, c: &Config) {
    if c.unix_socket_mode != 0 && c.unix_socket.is_none() {
        r.problem("`unixsocketperm` needs a socket: set `unixsocket` too");
    }
    if c.read_lease > LEASE_MAX {
        r.problem(format!("`read-lease` must be at most {LEASE_MAX:?}, since a failover waits for it"));
    }
    if c.cache_databases.last().is_some_and(|last| last.get() >= c.databases) {
        r.problem("the numbers in `cache-databases` must be below `databases`");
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
}

/// Checks `sentinel-open`. `has_port` says whether the frontend will have a separate port for Sentinel.
fn check_sentinel(r: &mut Reader<'_>, c: &Config, has_port: bool) {
    if c.sentinel_open && !has_port {
        r.problem("`sentinel-open` needs a separate port: set `sentinel` too");
    }
}

/// Checks that no two listeners have the same port. `listen` is the value of that setting.
pub(super) fn check_ports(r: &mut Reader<'_>, c: &Config, listen: SocketAddr) {
    let mut listens = vec![("resp", c.resp_listen), ("rest", c.rest_listen), ("listen", listen)];
    listens.extend(c.sentinel_listen.map(|address| ("sentinel", address)));
    for (i, (a, address)) in listens.iter().enumerate() {
        for (b, other) in &listens[i + 1..] {
            if overlap(*address, *other) {
                r.problem(format!("`{a}` and `{b}` are both {address}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tercet_config::parse::{redis_version, ring};
    use tercet_ring::ring::MEMBERS_MAX;

    use super::super::tests::flags;
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<Config, String> {
        let config = read(flags(pairs), &BTreeMap::new()).map_err(|e| e.to_string())?.config;
        assert!(config.stated.iter().eq(BTreeMap::from_iter(pairs.iter().copied()).keys()));
        Ok(Config { stated: Default::default(), ..config })
    }

    #[test]
    fn the_defaults_in_the_help_match_those_of_the_library() {
        let mut pairs = vec![("workers", "w1,w2,w3")];
        let texts =
            FrontendRole::SETTINGS.iter().filter(|s| !s.default.is_empty()).map(|s| (s.key, s.default));
        // A mode of TLS that is stated needs certificates, and a stated `slow-timeout` has a further effect.
        pairs.extend(texts.filter(|(key, _)| !tls::MODES.contains(key)));
        let stated = Config { waits_out_stalls: false, ..parse(&pairs).unwrap() };
        let library = parse(&[("workers", "w1,w2,w3")]).unwrap();
        assert_eq!(format!("{stated:?}"), format!("{library:?}"));
        assert_eq!(format!("{library:?}"), format!("{:?}", Config::new(library.workers.clone())));
    }

    #[test]
    fn every_setting_reaches_the_configuration() {
        let (_dir, [cert, key, ca]) = tls::tests::certificates();
        let other = [
            ("workers", "a=7@x,b,c"),
            ("allow-shared-server", "yes"),
            ("resp", "[::1]:1"),
            ("rest", "[::1]:2"),
            ("unixsocket", "/run/tercet.sock"),
            ("unixsocketperm", "770"),
            ("sentinel", "[::1]:5"),
            ("sentinel-names", "orders,jobs"),
            ("sentinel-open", "yes"),
            ("listen", "[::1]:3"),
            ("advertise", "f1"),
            ("resp-advertise", "kv:4"),
            ("frontend-name", "f1"),
            ("password", "p"),
            ("reset-default-user", "yes"),
            ("protected-mode", "no"),
            ("allowed-hosts", "kv.example,*.svc"),
            ("cluster-id", "c1"),
            ("cluster-secret", "s\nt"),
            ("tls-cert", &cert),
            ("tls-key", &key),
            ("tls-client-ca", &ca),
            ("tls-mode", "require"),
            ("tls-auth-clients-user", "CN"),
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
            ("cache-databases", "0"),
            ("cache-maxmemory", "15MiB"),
            ("cache-maxmemory-policy", "allkeys-lfu"),
            ("snapshot-dir", "saves"),
            ("archive", "archived"),
            ("replace-original", "0123456789abcdef"),
            ("archive-retention", "2d"),
            ("archive-backlog-bytes", "15MiB"),
            ("follower-backlog-bytes", "16MiB"),
            ("follower-json", "yes"),
            ("follower-field-expiry", "yes"),
            ("follower-member-expiry", "yes"),
            ("outbox", "postgres://shop@db/shop"),
            ("outbox-user", "jobs"),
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
            // The workers are checked above, and the other fields have no setting.
            let is_exempt = [
                "workers",
                "stated",
                "version",
                "pools",
                "memory",
                "copy_page_keys_max",
                "sharing_commands_min",
                "has_one_database",
                "command_template",
                "is_snapshot_dir_private",
            ]
            .iter()
            .any(|name| b.starts_with(name));
            assert!(b != a || is_exempt, "unchanged: {b}");
        }
    }

    #[test]
    fn slow_timeout_follows_request_timeout_unless_it_is_set_higher() {
        let slow = |pairs: &[(&str, &str)]| {
            parse(&[pairs, &[("workers", "a,b,c")]].concat()).unwrap().slow_timeout.as_secs()
        };
        assert_eq!(slow(&[]), 30);
        assert_eq!(slow(&[("request-timeout", "5s")]), 5);
        assert_eq!(slow(&[("request-timeout", "5s"), ("slow-timeout", "9s")]), 9);
        assert_eq!(slow(&[("request-timeout", "5s"), ("slow-timeout", "1s")]), 5);
        let waits = |key| parse(&[(key, "30s"), ("workers", "a,b,c")]).unwrap().waits_out_stalls;
        assert!(waits("slow-timeout") && !waits("request-timeout"));
    }

    #[test]
    fn a_unix_socket_needs_a_usable_path_and_octal_permissions() {
        let parse = |pairs: &[(&str, &str)]| parse(&[pairs, &[("workers", "a,b,c")]].concat());
        let config = parse(&[("unixsocket", "/s"), ("unixsocketperm", "0660")]).unwrap();
        assert_eq!((config.unix_socket.unwrap().to_str(), config.unix_socket_mode), (Some("/s"), 0o660));
        for (path, mode) in
            [("/s", "778"), ("/s", "1777"), ("/dir/", "0"), ("/a\nb", "0"), (&"/s".repeat(60), "0")]
        {
            assert!(parse(&[("unixsocket", path), ("unixsocketperm", mode)]).is_err(), "{path} {mode}");
        }
        assert!(parse(&[("unixsocketperm", "700")]).unwrap_err().contains("set `unixsocket` too"));
    }

    #[test]
    fn an_advertised_host_has_the_port_of_listen() {
        let config = parse(&[("workers", "a,b,c"), ("listen", "127.0.0.1:7400"), ("advertise", "f1")]);
        assert_eq!(config.unwrap().advertise.unwrap(), "f1:7400");
    }

    #[test]
    fn a_redis_version_is_three_numbers() {
        for wrong in ["8", "7.4", "7.4.0.1", "v7.4.0", "7.4.0\r\nrole:slave"] {
            assert!(redis_version(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn all_invalid_and_conflicting_settings_are_reported_at_once() {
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
    fn invalid_lists_of_workers_are_refused() {
        assert_eq!(ring("w1, w2 ,w3").unwrap().len(), 3);
        for text in
            ["w1,w2", "w1,w2,w2", "w1,w2,w2=5", "w1,w2,-x", "w1,w2,w3=0", "w1,w2,w3=9999", "w1,w2,w3@ü", ""]
        {
            assert!(ring(text).is_err(), "{text}");
        }
    }
}
