//! Reads the settings of `tercet worker`, which [`Config`] declares, and checks them against each other.

use std::net::SocketAddr;

use tercet_common::WorkerId;
use tercet_settings::{Secret, Setting, Settings};
use tercet_worker::Config;

use super::process::{Process, RoleSettings};
use super::sizing::{Plan, plan_worker};
use super::{Environment, Flags, Problems, Reader, Role, overlap, tls};

#[derive(Clone, Debug)]
pub(crate) struct WorkerRole;

impl Role for WorkerRole {
    const SETTINGS: &'static [Setting] = Config::SETTINGS;
}

/// Returns the worker's configuration, or everything that is wrong with it.
pub(crate) fn read(
    flags: Flags<WorkerRole>,
    environment: &dyn Environment,
) -> Result<RoleSettings<Config>, Problems> {
    let mut r = Reader::new(flags, environment);
    tls::check_demands_for_cluster(&mut r);
    r.require("id");
    r.require("postgres");
    let mut config = read_except(&mut r, &[]);
    let process = Process::read(&mut r);
    check_addresses(&mut r, &config);
    let plan = process.memory(environment).map(|memory| plan_worker(&r, &mut config, memory));
    r.finish(Some(RoleSettings { config, process, plan }))
}

/// The settings of a worker in `tercet serve` and `tercet up`, which name it and tie it to its frontends themselves.
///
/// Invariant: nobody gets a [`Config`] from it without supplying those ties.
pub(super) struct UntiedWorker(Config);

impl UntiedWorker {
    /// Reads the settings, and leaves their problems with the reader.
    pub(super) fn read(r: &mut Reader<'_>) -> Self {
        Self(read_except(r, &["id", "listen", "advertise", "cluster-secret"]))
    }

    /// Returns the configuration of a worker whose only frontend is in the same process, and has no port yet. The memory
    /// is not divided yet.
    pub(super) fn tie_to_one(self, id: WorkerId, listen: SocketAddr, secret: Secret) -> Config {
        Config {
            id,
            frontends: Vec::new(),
            grpc_listen: listen,
            metrics_listen: None,
            cluster_secret: Some(secret),
            // A frontend may take a higher limit from the stored settings, and its worker must not have a lower one.
            value_bytes_max: tercet_config::Config::VALUE_BYTES_CEILING,
            ..self.0
        }
    }

    /// Returns how such a worker would divide this many bytes of memory.
    pub(super) fn plan(mut self, r: &Reader<'_>, memory: u64) -> Plan {
        plan_worker(r, &mut self.0, memory)
    }
}

/// Reads all settings but the `skipped` ones, in the order of their declaration, since some build on earlier ones.
fn read_except(r: &mut Reader<'_>, skipped: &[&str]) -> Config {
    let mut c = Config::default();
    for setting in Config::SETTINGS.iter().filter(|setting| !skipped.contains(&setting.key)) {
        match setting.key {
            "cluster-secret" => c.cluster_secret = r.cluster_secret(),
            key @ "postgres-password" => {
                if let Some((password, file)) = r.secret_with_file(key) {
                    (c.postgres_password, c.postgres_password_file) = (Some(password), file);
                }
            }
            "cluster-tls-cert" => c.cluster_tls = tls::for_cluster(r),
            key => r.set(key, &mut c),
        }
    }
    c
}

/// Checks that frontends can reach the worker, and that nobody else can.
fn check_addresses(r: &mut Reader<'_>, c: &Config) {
    r.require_cluster_secret(c.grpc_listen, c.cluster_secret.is_some());
    if c.grpc_listen.ip().is_unspecified() && c.advertise.is_none() {
        r.problem(format!(
            "`listen` is {}, which nobody can dial: set `advertise` (--advertise, TERCET_ADVERTISE) to the host:port \
             that frontends reach this worker by",
            c.grpc_listen
        ));
    }
    if c.metrics_listen.is_some_and(|metrics| overlap(metrics, c.grpc_listen)) {
        r.problem(format!("`listen` and `metrics-listen` are both {}", c.grpc_listen));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::tests::flags;
    use super::*;

    const LEAST: [(&str, &str); 2] = [("id", "w1"), ("postgres", "host=/x")];

    fn parse(pairs: &[(&str, &str)]) -> Result<Config, String> {
        read(flags(pairs), &BTreeMap::new()).map(|settings| settings.config).map_err(|e| e.to_string())
    }

    #[test]
    fn the_defaults_in_the_help_match_those_of_the_library() {
        let mut pairs = LEAST.to_vec();
        pairs.extend(
            WorkerRole::SETTINGS.iter().filter(|s| !s.default.is_empty()).map(|s| (s.key, s.default)),
        );
        // A mode of TLS that is stated needs certificates.
        pairs.retain(|(key, _)| !tls::MODES.contains(key));
        let library = Config::new(WorkerId::new("w1").unwrap(), "host=/x");
        assert_eq!(format!("{:?}", parse(&pairs).unwrap()), format!("{library:?}"));
        assert_eq!(format!("{:?}", parse(&LEAST).unwrap()), format!("{library:?}"));
    }

    #[test]
    fn every_setting_reaches_the_configuration() {
        let (_dir, [cert, key, ca]) = tls::tests::certificates();
        let other = [
            ("id", "w9"),
            ("postgres", "host=/y"),
            ("postgres-password", "p"),
            ("schema", "jobs"),
            ("postgres-data", "/data"),
            ("frontends", "a:1,b:2"),
            ("listen", "0.0.0.0:1"),
            ("advertise", "w9:1"),
            ("metrics-listen", "off"),
            ("cluster-id", "c1"),
            ("cluster-secret", "s"),
            ("cluster-tls-cert", &cert),
            ("cluster-tls-key", &key),
            ("cluster-tls-ca", &ca),
            ("cluster-tls-mode", "allow"),
            ("writers", "3"),
            ("readers", "5"),
            ("cache-bytes", "0"),
            ("disk-reserve-bytes", "0"),
            ("prefix-index", "no"),
            ("queue-bytes-max", "1GiB"),
            ("queue-len-max", "9"),
            ("statement-timeout", "1s"),
            ("connect-timeout", "1s"),
            ("heartbeat-interval", "1s"),
            ("value-bytes-max", "1kB"),
            ("virtual-nodes", "64"),
            ("zone", "z"),
        ];
        assert_eq!(other.len(), WorkerRole::SETTINGS.len());
        let text = format!("{:?}", parse(&other).unwrap());
        for (i, pair) in other.iter().enumerate() {
            // Without `pair` the outcome differs, or the two that are required are missing.
            let rest: Vec<_> = other.iter().enumerate().filter(|(j, _)| *j != i).map(|(_, p)| *p).collect();
            assert_ne!(parse(&rest).map_or_default(|c| format!("{c:?}")), text, "{pair:?}");
        }
    }

    #[test]
    fn by_default_a_worker_stores_the_largest_value_that_a_frontend_can_allow() {
        let largest = parse(&LEAST).unwrap().value_bytes_max;
        let is_allowed = |bytes: usize| tercet_settings::parse::value_bytes(&bytes.to_string()).is_ok();
        assert!(is_allowed(largest) && !is_allowed(largest + 1));
    }

    #[test]
    fn an_advertised_host_has_the_port_of_listen() {
        let config = parse(&[LEAST[0], LEAST[1], ("listen", "127.0.0.1:7400"), ("advertise", "w1")]);
        assert_eq!(config.unwrap().advertise.unwrap(), "w1:7400");
    }

    #[test]
    fn each_line_of_the_cluster_secret_is_a_secret() {
        let config = parse(&[LEAST[0], LEAST[1], ("cluster-secret", "old\r\nnew\n")]).unwrap();
        let secret = config.cluster_secret.unwrap();
        assert!(secret.bearer() == "Bearer old" && secret.accepts(b"Bearer new"));
        for wrong in ["\n", "x1y2\n\nnew", "x1y2\n# a comment", "x1y2 new"] {
            let text = parse(&[LEAST[0], LEAST[1], ("cluster-secret", wrong)]).unwrap_err();
            assert!(text.contains("each line") && !text.contains("x1y2"), "{text}");
        }
    }

    #[test]
    fn all_invalid_and_conflicting_settings_are_reported_at_once() {
        let text = parse(&[("id", "ü"), ("listen", "0.0.0.0:1"), ("writers", "65")]).unwrap_err();
        for part in ["5 problems", "`id`", "`postgres` is missing", "cluster-secret", "advertise", "writers"]
        {
            assert!(text.contains(part), "{part} is not in: {text}");
        }
    }
}
