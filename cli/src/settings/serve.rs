//! Reads the settings of `tercet serve`: those of a frontend and of a worker, except for the ones that tie a cluster
//! together.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use tercet_cli::datadir::random_secret;
use tercet_common::WorkerId;
use tercet_config::{NEEDS_A_CLUSTER, RingWorker};
use tercet_settings::parse::{path, size};
use tercet_settings::{Secret, Setting, address};
use tercet_worker::sole::BYTES_MAX_MIN;

use super::frontend::{self, FrontendRole, UntiedFrontend};
use super::process::Process;
use super::sizing::{Plan, plan_both};
use super::worker::{UntiedWorker, WorkerRole};
use super::{Environment, Flags, Problems, Reader, Role, tls};

/// The worker's name, unless `id` gives another.
const WORKER_ID: &str = "w1";
/// Where the frontend and the worker listen for each other.
const INTERNAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// The default of the setting `log`. The ring, the links and the two roles are internal to this process, so only their
/// warnings are of interest.
const LOG: &str = "info,refinery_core=warn,tercet_cluster=warn,tercet_links=warn,tercet_membership=warn,\
                   tercet_frontend::server=warn,tercet_frontend::lifecycle::driver=warn,\
                   tercet_frontend::lifecycle::tenure=warn,tercet_worker=warn,tercet_worker::sole=info";
const BYTES_MAX: &str = "database-bytes-max";
const URL_FILE: &str = "postgres-file";
/// The variable in which a process that replaces itself keeps the last URL from that file that it could use.
pub(crate) const CHECKED_URL: &str = "TERCET_CHECKED_URL";

#[derive(Clone, Debug)]
pub(crate) struct ServeRole;

impl Role for ServeRole {
    /// The settings that mean something else here than in the two roles.
    const SETTINGS: &'static [Setting] = &[
        Setting::new(
            "postgres",
            "URL",
            "",
            "The database, if it is not the argument [default: DATABASE_URL]",
        ),
        Setting::new(
            URL_FILE,
            "FILE",
            "",
            "Read the database's URL from this file. When it has a new one that works, the process begins again with that",
        ),
        Setting::new(
            BYTES_MAX,
            "SIZE",
            "4GiB",
            "The most that Tercet's tables take in the database; the data may fill about three quarters of it",
        ),
        Setting::new(
            "rest",
            "HOST:PORT",
            "127.0.0.1:8080",
            "Where REST clients, metrics and health checks connect. By default, the variable PORT replaces the port, \
             and with a `password` also opens it to other machines",
        ),
        Setting::new(
            "listen",
            "HOST:PORT",
            "",
            "Where a standby checks that this process serves [default: the host of `resp`, with a free port]",
        ),
        Setting::new(
            "id",
            "NAME",
            WORKER_ID,
            "The worker's name, which it keeps if the store grows into a cluster",
        ),
        Setting::new(
            "log",
            "FILTER",
            "",
            "The log level, or levels by module [default: `info`, without the lines on its ring and its two roles]",
        ),
    ];

    const INHERITED: &'static [&'static [Setting]] = &[FrontendRole::SETTINGS, WorkerRole::SETTINGS];

    const REFUSED: &'static [&'static str] = &[
        "advertise",
        "allow-shared-server",
        "cluster-secret",
        "cluster-secret-file",
        "cluster-tls-ca",
        "cluster-tls-cert",
        "cluster-tls-key",
        "cluster-tls-mode",
        "disk-reserve-bytes",
        "frontends",
        "metrics-listen",
        "postgres-data",
        "readers",
        "sentinel",
        "sentinel-open",
        "shards",
        "standby-role",
        "virtual-nodes",
        "workers",
        "writers",
        "zone",
    ];
}

/// The checked settings of `tercet serve`.
#[derive(Debug)]
pub(crate) struct ServeSettings {
    pub(crate) frontend: tercet_config::Config,
    /// The worker's settings. It has no `frontends`, since the frontend takes a free port in each life.
    pub(crate) worker: tercet_worker::Config,
    pub(crate) process: Process,
    /// The division of the memory among the parts of both roles, if the memory is known.
    pub(crate) plan: Option<Plan>,
    /// The limit on the bytes of Tercet's tables, unless it is left out.
    pub(crate) bytes_max: Option<u64>,
    /// Where standbys check that this process serves.
    pub(crate) beacon: SocketAddr,
    /// The file that the database's URL came from.
    pub(crate) url_file: Option<PathBuf>,
}

/// Returns the settings, or everything that is wrong with them. `words` are the command's arguments.
pub(crate) fn read(
    words: Vec<String>,
    flags: Flags<ServeRole>,
    environment: &dyn Environment,
) -> Result<ServeSettings, Problems> {
    let mut r = Reader::new(flags, environment);
    for key in ServeRole::REFUSED {
        if r.is_set(key) {
            r.problem(format!("`{key}` {NEEDS_A_CLUSTER} ({})", r.forms(key)));
        }
    }
    if !r.problems.is_empty() {
        return r.finish(None);
    }
    refuse_pipes(&mut r);
    let url_file = r.get(URL_FILE, path);
    choose_database(&mut r, words, url_file.as_deref());
    tls::check_demands_for_clients(&mut r);
    let beacon = r.get("listen", address::listen);
    let bytes_max = r.get(BYTES_MAX, bytes_max);
    let (frontend, process) = UntiedFrontend::read(&mut r);
    let process = if r.is_set("log") { process } else { Process { log: LOG.to_owned(), ..process } };
    let worker = UntiedWorker::read(&mut r);
    let id = r.get("id", |text| WorkerId::new(text).map_err(|error| error.to_string()));
    let id = id.unwrap_or_else(|| WorkerId::new(WORKER_ID).expect("this name is valid"));

    let secret = Secret::new(random_secret());
    let mut worker = worker.tie_to_one(id.clone(), INTERNAL, secret.clone());
    let member = RingWorker { id, virtual_nodes: worker.virtual_nodes, zone: String::new() };
    let mut frontend = frontend.tie_to_one(member, INTERNAL, secret);
    take_hosted_port(&mut r, &mut frontend);
    let plan = process.memory(environment).map(|memory| plan_both(&r, &mut frontend, &mut worker, memory));
    let beacon = beacon.unwrap_or(SocketAddr::new(frontend.resp_listen.ip(), 0));
    frontend::check_ports(&mut r, &frontend, beacon);
    r.finish(Some(ServeSettings { frontend, worker, process, plan, bytes_max, beacon, url_file }))
}

fn bytes_max(text: &str) -> Result<u64, String> {
    let bytes = size(text).ok().map(|bytes| bytes as u64).filter(|bytes| *bytes >= BYTES_MAX_MIN);
    bytes.ok_or_else(|| format!("a size of at least {}MiB", BYTES_MAX_MIN >> 20))
}

/// Puts the database into the setting `postgres`. Hosts set `DATABASE_URL` unasked, so every other source beats it.
fn choose_database(r: &mut Reader<'_>, mut words: Vec<String>, file: Option<&Path>) {
    let url = words.pop();
    if !words.is_empty() {
        r.problem("the database is one argument: put a connection string with spaces in quotes");
    }
    if url.is_some() && r.flags.contains_key("postgres") {
        r.problem("the database is given twice: as the argument, and with --postgres");
    }
    if let Some(file) = file {
        if url.is_some() || r.is_set("postgres") {
            r.problem(format!("the database is given twice: directly, and in `{URL_FILE}`"));
        } else if let Some(text) = r.environment.set(CHECKED_URL).or_else(|| r.secret_in(URL_FILE, file)) {
            r.flags.insert("postgres".to_owned(), text.trim().to_owned());
        }
        return;
    }
    let hosted = r.environment.set("DATABASE_URL").filter(|_| !r.is_set("postgres"));
    if let Some(url) = url.or(hosted) {
        r.flags.insert("postgres".to_owned(), url);
    } else if !r.is_set("postgres") {
        r.problem(
            "the database is missing: run `tercet serve postgres://USER@HOST/DATABASE`, or set DATABASE_URL",
        );
    }
}

/// Lets REST listen at the port in `PORT`, to which hosts send their HTTP requests. They set it unasked, so `rest` beats
/// it, and it opens nothing to other machines without a password.
fn take_hosted_port(r: &mut Reader<'_>, frontend: &mut tercet_config::Config) {
    let Some(text) = r.environment.set("PORT").filter(|_| !r.is_set("rest")) else { return };
    let Ok(port) = text.parse::<u16>() else {
        return r
            .problem(format!("PORT is no port's number: correct it, or set `rest` ({})", r.forms("rest")));
    };
    // A host may also be told to send its connections to the port for Redis clients.
    if port != frontend.resp_listen.port() {
        let host = if frontend.password.is_some() { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        frontend.rest_listen = SocketAddr::from((host, port));
    }
}

/// Notes a problem for each secret that could be read only once, and would be missing after a restart of the database.
fn refuse_pipes(r: &mut Reader<'_>) {
    for key in ["password-file", "postgres-password-file", URL_FILE] {
        if r.find(key).is_some_and(|(_, path)| std::fs::metadata(path).is_ok_and(|file| !file.is_file())) {
            r.problem(format!(
                "`{key}` must be a regular file, because it is read again whenever the database was away"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tercet_worker::sole::BYTES_MAX_DEFAULT;

    use super::super::keys;
    use super::super::tests::flags;
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<ServeSettings, String> {
        read(vec!["host=/x".to_owned()], flags(pairs), &BTreeMap::new()).map_err(|error| error.to_string())
    }

    #[test]
    fn the_database_comes_from_the_nearest_source() {
        let database = |url: Option<&str>, variables: &[(&'static str, &'static str)]| {
            let environment = BTreeMap::from_iter(variables.iter().copied());
            let settings = read(Vec::from_iter(url.map(str::to_owned)), flags(&[]), &environment);
            settings.map_or_else(|problems| problems.to_string(), |settings| settings.worker.postgres)
        };
        let both = [("DATABASE_URL", "host=/hosted"), ("TERCET_POSTGRES", "host=/own")];
        assert_eq!(database(Some("host=/argument"), &both), "host=/argument");
        assert_eq!(database(None, &both), "host=/own");
        assert_eq!(database(None, &both[..1]), "host=/hosted");
        assert!(database(None, &[("DATABASE_URL", "")]).contains("a problem:\n  - the database is missing"));
        assert!(parse(&[("postgres", "host=/y")]).unwrap_err().contains("twice"));
        assert!(parse(&[(URL_FILE, "/url")]).unwrap_err().contains("twice"));
        assert!(
            database(None, &[("TERCET_POSTGRES_FILE", "/nonexistent"), both[0]]).contains("/nonexistent")
        );
        let unquoted = ["host=db", "password=Zebra"].map(str::to_owned).to_vec();
        let text = read(unquoted, flags(&[]), &BTreeMap::new()).unwrap_err().to_string();
        assert!(text.contains("in quotes") && !text.contains("Zebra"), "{text}");
    }

    #[test]
    fn the_port_of_a_host_is_for_rest_and_opens_only_with_a_password() {
        let rest = |port: &'static str, pairs: &[(&str, &str)]| {
            let settings = read(vec!["host=/x".to_owned()], flags(pairs), &BTreeMap::from([("PORT", port)]));
            settings.map_or_else(|problems| problems.to_string(), |it| it.frontend.rest_listen.to_string())
        };
        let password = ("password", "secret");
        assert_eq!(rest("5000", &[password]), "0.0.0.0:5000");
        assert_eq!(rest("5000", &[("protected-mode", "no")]), "127.0.0.1:5000");
        assert_eq!(rest("5000", &[password, ("rest", "127.0.0.1:1")]), "127.0.0.1:1");
        assert_eq!([rest("", &[password]), rest("6379", &[password])], ["127.0.0.1:8080"; 2]);
        assert!(rest("http", &[]).contains("PORT is no port's number"));
    }

    #[test]
    fn what_needs_a_cluster_is_refused_by_name() {
        for key in ServeRole::REFUSED {
            assert!(keys::<ServeRole>().any(|known| known == *key), "{key} is no setting");
            assert!(parse(&[(key, "1")]).unwrap_err().contains(&format!("`{key}` needs separate workers")));
        }
    }

    #[test]
    fn the_limit_on_bytes_has_the_default_that_the_help_shows() {
        let shown = ServeRole::SETTINGS.iter().find(|row| row.key == BYTES_MAX).unwrap().default;
        assert_eq!(parse(&[(BYTES_MAX, shown)]).unwrap().bytes_max, Some(BYTES_MAX_DEFAULT));
        assert_eq!(parse(&[]).unwrap().bytes_max, None);
        assert!(parse(&[(BYTES_MAX, "1MiB")]).unwrap_err().contains("at least"));
    }

    #[test]
    fn the_name_and_the_ports_are_checked() {
        assert_eq!(
            [&[][..], &[("id", "main")]].map(|it| parse(it).unwrap().worker.id.to_string()),
            ["w1", "main"]
        );
        assert!(parse(&[("listen", "127.0.0.1:6379")]).unwrap_err().contains("`resp` and `listen` are both"));
    }

    #[test]
    fn each_problem_is_reported_once() {
        let text =
            parse(&[("threads", "0"), ("cluster-id", "ü"), ("password-file", "/dev/null")]).unwrap_err();
        assert_eq!(
            ["`threads` is", "`cluster-id` is", "regular file"].map(|it| text.matches(it).count()),
            [1; 3]
        );
    }

    #[test]
    fn the_roles_meet_on_loopback_with_a_secret_of_this_process() {
        let [one, other] =
            [(); 2].map(|()| parse(&[("resp", "0.0.0.0:1"), ("listen", "0.0.0.0:2")]).unwrap());
        assert!(one.frontend.grpc_listen.ip().is_loopback() && one.worker.grpc_listen.ip().is_loopback());
        assert_eq!(one.beacon.port(), 2);
        let secret = |settings: &ServeSettings| settings.frontend.cluster_secret.as_ref().unwrap().expose();
        assert_eq!(secret(&one), one.worker.cluster_secret.as_ref().unwrap().expose());
        assert_ne!(secret(&one), secret(&other));
    }

    #[test]
    fn the_page_shows_the_sizes_for_the_least_memory() {
        let page = include_str!("../../../docs/settings.md");
        let ServeSettings { frontend, worker, .. } = parse(&[("memory-bytes", "512MiB")]).unwrap();
        let memory = &frontend.memory;
        for (row, bytes) in [
            ("`search-memory-bytes`", frontend.index_bytes_max()),
            ("the [margin]", frontend.index_margin_bytes()),
            ("`owner-cache-bytes`", frontend.owner_cache_bytes),
            ("`collection-memory-bytes`", frontend.collection_memory_bytes),
            ("`follower-backlog-bytes`", frontend.follower_backlog_bytes),
            ("tracked keys", memory.table_bytes),
            ("a worker's `cache-bytes`", worker.cache_bytes),
            ("a worker's `queue-bytes-max`", worker.queue_bytes_max),
            ("`operation-bytes-max`", frontend.operation_bytes_max),
            ("incomplete commands", memory.input_bytes),
            ("pipelines that", memory.read_ahead_bytes),
            ("the Lua memory", memory.lua_bytes),
            ("all running scripts", memory.scripts_bytes),
            ("one search query", memory.query_bytes),
            ("large values that", memory.transit_bytes),
            ("writes that are kept", memory.kept_writes_bytes),
            ("one transaction for", memory.site_frame_bytes),
        ] {
            let line = page.lines().find(|line| line.starts_with(&format!("| {row}"))).unwrap();
            let expected = format!("{} MiB", (bytes + (1 << 19)) >> 20);
            assert_eq!(line.split('|').nth(6).unwrap().trim(), expected, "{row}");
        }
    }

    #[test]
    fn both_roles_together_keep_to_the_memory() {
        for (memory, fits) in [("300MiB", false), ("512MiB", true), ("1GiB", true), ("64GiB", true)] {
            let ServeSettings { frontend, plan, .. } = parse(&[("memory-bytes", memory)]).unwrap();
            let plan = plan.unwrap();
            assert_eq!(plan.excess().is_none(), fits, "{memory}");
            assert_eq!(frontend.memory.headroom.ceiling(), plan.ceiling());
        }
    }
}
