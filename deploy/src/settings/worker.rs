//! The settings of `tercet worker`.

use std::path::PathBuf;

use tercet_cli::address::{self, ListenError};
use tercet_common::WorkerId;
use tercet_worker::Config;

use super::frontend::{advertised, cluster_id, value_bytes, virtual_nodes};
use super::process::Process;
use super::{
    Environment, Flags, Problems, Reader, Role, Setting, count, list, name, overlap, size, timeout, tls,
    yes_no,
};

/// More connections than this to one PostgreSQL make it slower, not faster.
const CONNECTIONS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub(crate) struct WorkerRole;

impl Role for WorkerRole {
    const SETTINGS: &'static [Setting] = &[
        Setting::new("id", "NAME", "", "The worker's name in the ring, such as `w1`"),
        Setting::new(
            "postgres",
            "CONNECTION",
            "",
            "The worker's own database: `host=/run/postgresql user=tercet dbname=tercet` or a \
             postgresql:// URL. For TLS add `sslmode=verify-full sslrootcert=FILE`",
        ),
        Setting::secret("postgres-password", "Overrides the password in `postgres`"),
        Setting::new(
            "postgres-data",
            "DIRECTORY",
            "",
            "Where the worker sees its PostgreSQL's data directory, to watch the disk; not needed with a socket file",
        ),
        Setting::new("frontends", "HOST:PORT,…", "127.0.0.1:7379", "Frontends to send heartbeats to"),
        Setting::new(
            "listen",
            "HOST:PORT",
            "127.0.0.1:7380",
            "Where frontends connect (gRPC); port 0 takes a free one",
        ),
        Setting::new("advertise", "HOST:PORT", "", "The address that frontends dial, if not `listen`"),
        Setting::new(
            "metrics-listen",
            "HOST:PORT|off",
            "127.0.0.1:9380",
            "Where /metrics, /healthz and /readyz are served",
        ),
        Setting::new(
            "cluster-id",
            "NAME",
            "tercet",
            "The cluster's name; frontends that use a different one are refused",
        ),
        Setting::secret(
            "cluster-secret",
            "The secret that all frontends and workers share; required unless `listen` is a loopback address. While you change it, further lines name other secrets to accept",
        ),
        tls::CLUSTER_CERT,
        tls::CLUSTER_KEY,
        tls::CLUSTER_CA,
        tls::CLUSTER_MODE,
        Setting::new(
            "writers",
            "N",
            "2",
            "Connections to PostgreSQL for commits; with several, commits overlap",
        ),
        Setting::new("readers", "N", "4", "Connections to PostgreSQL for reads and scans"),
        Setting::new(
            "cache-bytes",
            "SIZE",
            "",
            "Size of the row cache; 0 turns it off [default: chosen from `memory-bytes`]",
        ),
        Setting::new(
            "disk-reserve-bytes",
            "SIZE",
            "1GiB",
            "Free space at which the data stops growing; at most a quarter of the disk",
        ),
        Setting::new(
            "prefix-index",
            "YES|NO",
            "yes",
            "Index the keys' names, which makes scans by prefix faster and the creation of keys slower",
        ),
        Setting::new(
            "queue-bytes-max",
            "SIZE",
            "256MiB",
            "Maximum bytes waiting for a commit; more get BUSY",
        ),
        Setting::new("queue-len-max", "N", "65536", "Maximum requests waiting for a commit; more get BUSY"),
        Setting::new("statement-timeout", "DURATION", "30s", "Deadline of an SQL statement or commit"),
        Setting::new("connect-timeout", "DURATION", "3s", "Deadline for connecting to PostgreSQL"),
        Setting::new(
            "heartbeat-interval",
            "DURATION",
            "2s",
            "How often to test a commit and send a heartbeat",
        ),
        Setting::new(
            "value-bytes-max",
            "SIZE",
            "64MiB",
            "Largest value, at most 512MiB; give the frontends the same",
        ),
        Setting::new("virtual-nodes", "N", "128", "The worker's weight in the ring"),
        Setting::new("zone", "NAME", "", "Failure zone; copies are spread over zones"),
    ];
}

/// The worker's configuration, or everything that is wrong with it.
pub(crate) fn read(
    flags: Flags<WorkerRole>,
    environment: &dyn Environment,
) -> Result<(Config, Process), Problems> {
    check(Reader::new(flags, environment))
}

/// Builds the worker's configuration from the settings that a reader has.
pub(super) fn check(mut r: Reader<'_>) -> Result<(Config, Process), Problems> {
    let id = r.required("id", |text| WorkerId::new(text).map_err(|e| e.to_string()));
    let postgres = r.required("postgres", not_empty);
    // Keep reading even if one of these is missing, to report all problems at once.
    let missing = id.is_none() || postgres.is_none();
    let stand_in = || WorkerId::new("w").map_err(|error| error.to_string());
    let Ok(id) = id.map_or_else(stand_in, Ok) else { return r.finish(None) };
    let mut c = Config::new(id, postgres.unwrap_or_default());
    if let Some((password, file)) = r.secret_with_file("postgres-password") {
        (c.postgres_password, c.postgres_password_file) = (Some(password), file);
    }
    c.postgres_data = r.get("postgres-data", |text| Ok(PathBuf::from(text)));
    r.apply("frontends", &mut c.frontends, |text| list(text, address::dial));
    r.apply_listen("listen", &mut c.grpc_listen, address::listen);
    c.advertise = r.get("advertise", |text| advertised(text, c.grpc_listen));
    r.apply_listen("metrics-listen", &mut c.metrics_listen, |text| match text {
        "off" => Ok(None),
        text => address::listen(text).map(Some).map_err(|error| match error {
            ListenError::Malformed(expected) => ListenError::Malformed(format!("{expected}, or off")),
            unresolved @ ListenError::Unresolved { .. } => unresolved,
        }),
    });
    r.apply("cluster-id", &mut c.cluster_id, cluster_id);
    c.cluster_secret = r.cluster_secret();
    c.cluster_tls = tls::for_cluster(&mut r);
    r.apply("writers", &mut c.writers, connections);
    r.apply("readers", &mut c.readers, connections);
    r.apply("disk-reserve-bytes", &mut c.disk_reserve_bytes, tercet_cli::units::bytes);
    r.apply("prefix-index", &mut c.prefix_index, yes_no);
    r.apply("queue-bytes-max", &mut c.queue_bytes_max, size);
    r.apply("queue-len-max", &mut c.queue_len_max, count);
    r.apply("statement-timeout", &mut c.statement_timeout, timeout);
    r.apply("connect-timeout", &mut c.connect_timeout, timeout);
    r.apply("heartbeat-interval", &mut c.heartbeat_interval, timeout);
    r.apply("value-bytes-max", &mut c.value_bytes_max, value_bytes);
    r.apply("virtual-nodes", &mut c.virtual_nodes, virtual_nodes);
    r.apply("zone", &mut c.zone, name);
    let process = Process::read(&mut r);
    super::sizing::read_worker(&mut r, &mut c, process.memory);
    relations(&mut r, &c);
    r.finish((!missing).then_some((c, process)))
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
    if c.queue_bytes_max < c.value_bytes_max {
        r.problem(
            "`queue-bytes-max` must be at least `value-bytes-max`, or the largest values are always BUSY",
        );
    }
}

fn not_empty(text: &str) -> Result<String, String> {
    if text.trim().is_empty() { Err("a connection string".to_owned()) } else { Ok(text.to_owned()) }
}

fn connections(text: &str) -> Result<usize, String> {
    count(text)
        .and_then(|n| if n <= CONNECTIONS_MAX { Ok(n) } else { Err(format!("1 to {CONNECTIONS_MAX}")) })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::tests::flags;
    use super::*;

    const LEAST: [(&str, &str); 2] = [("id", "w1"), ("postgres", "host=/x")];

    fn parse(pairs: &[(&str, &str)]) -> Result<Config, String> {
        read(flags(pairs), &BTreeMap::new()).map(|(config, _)| config).map_err(|e| e.to_string())
    }

    #[test]
    fn the_defaults_in_the_help_are_the_library_s() {
        let mut pairs = LEAST.to_vec();
        pairs.extend(
            WorkerRole::SETTINGS.iter().filter(|s| !s.default.is_empty()).map(|s| (s.key, s.default)),
        );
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
            assert_ne!(parse(&rest).map(|c| format!("{c:?}")).unwrap_or_default(), text, "{pair:?}");
        }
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
    fn what_does_not_fit_is_told_all_at_once() {
        let text =
            parse(&[("id", "ü"), ("listen", "0.0.0.0:1"), ("writers", "65"), ("queue-bytes-max", "1")])
                .unwrap_err();
        for part in [
            "6 problems",
            "`id`",
            "`postgres` is missing",
            "cluster-secret",
            "advertise",
            "writers",
            "queue-bytes-max",
        ] {
            assert!(text.contains(part), "{part} is not in: {text}");
        }
    }
}
