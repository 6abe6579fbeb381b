//! `tercet serve` on a PostgreSQL that belongs to somebody else: see docs/serve.md.

mod caches;
mod cleaners;
mod copies;
mod doctor;
mod other_users;
mod outbox;
mod rotation;
mod schemas;
mod standby;

use std::assert_matches;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tercet_coordinator::status::ClusterStatus;
use tercet_harness::ports::free_port;
use tercet_harness::postgres::{self, ROLE, TestPostgres};
use tercet_harness::sql;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::{Child, ChildStdout, Command};
use tokio_util::sync::CancellationToken;

use crate::support::cluster::{FREE_PORTS, command, directory};
use crate::support::http::{Rest, send};
use crate::support::load::{Load, Values};
use crate::support::resp::{Client, Reply, encode, flatten};
use crate::support::{Cluster, eventually, in_time, processes, tercet, within};

mod size;

/// The password in the database's URL. The tests' servers trust every local client, and ignore it.
const DATABASE_PASSWORD: &str = "Zebra4711";

/// A database in which [`ROLE`] may create a schema, and nothing else.
struct Database {
    name: String,
    url: String,
}

impl Database {
    async fn create(server: &TestPostgres) -> Self {
        let name =
            server.create_database().rsplit('=').next().expect("the string ends with the name").to_owned();
        execute(server, &format!("ALTER DATABASE {name} OWNER TO postgres")).await;
        execute(server, &format!("GRANT CREATE ON DATABASE {name} TO {ROLE}")).await;
        Self { url: url(&[server], &name), name }
    }
}

/// Returns a URL that leads to whichever of the servers takes writes.
fn url(servers: &[&TestPostgres], database: &str) -> String {
    let hosts = Vec::from_iter(
        servers.iter().map(|it| it.socket_dir().to_str().expect("a plain path").replace('/', "%2F")),
    );
    format!(
        "postgres://{ROLE}:{DATABASE_PASSWORD}@{}/{database}?target_session_attrs=read-write",
        hosts.join(",")
    )
}

/// Runs a statement as the superuser, and returns the number of its rows.
async fn execute(server: &TestPostgres, statement: &str) -> u64 {
    let session =
        sql::connect(tokio_postgres::Config::new().host_path(server.socket_dir()).user("postgres")).await;
    session.expect("the server runs").execute(statement, &[]).await.expect(statement)
}

async fn configure(server: &TestPostgres, setting: &str, until_there_is_a_row: &str) {
    execute(server, &format!("ALTER SYSTEM SET {setting}")).await;
    execute(server, "SELECT pg_reload_conf()").await;
    eventually(setting, async || (execute(server, until_there_is_a_row).await > 0).then_some(())).await;
}

/// A running `tercet serve`. Dropping it kills it.
struct Serve {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// Its home and working directory, in which it must leave nothing.
    home: tempfile::TempDir,
    log: tempfile::NamedTempFile,
    printed: String,
    resp: SocketAddr,
    rest: SocketAddr,
}

impl Serve {
    fn spawn(url: &str, args: &[&str]) -> Self {
        Self::spawn_on(url, &[args, &FREE_PORTS].concat())
    }

    /// Starts a process whose `args` name its ports.
    fn spawn_on(url: &str, args: &[&str]) -> Self {
        let (home, log) =
            (tempfile::tempdir().expect("a directory"), tempfile::NamedTempFile::new().expect("a file"));

        let mut command = Command::from(command(&[&["serve"], args].concat()));
        command
            .env_remove("TERCET_WRITERS")
            .env("DATABASE_URL", url)
            .env("HOME", home.path())
            .current_dir(&home);
        command.stdout(Stdio::piped()).stderr(log.reopen().expect("the file exists")).kill_on_drop(true);
        let mut child = command.spawn().expect("the program starts");
        let (lines, unknown) =
            (BufReader::new(child.stdout.take().expect("it is piped")).lines(), ([0; 4], 0).into());
        Self { child, lines, home, log, printed: String::new(), resp: unknown, rest: unknown }
    }

    /// Starts a process, and waits until it says that it is in this `state`.
    async fn start(url: &str, state: &str) -> Self {
        let mut serve = Self::spawn(url, &[]);
        serve.until(state).await;
        serve
    }

    /// Waits for the next line that announces `state`, and notes its addresses.
    async fn until(&mut self, state: &str) {
        loop {
            let line = in_time(state, self.lines.next_line()).await.expect("text").expect("the process runs");
            self.printed += &format!("{line}\n");
            if let Some(addresses) = line.strip_prefix(&format!("{state} resp=")) {
                let (resp, rest) = addresses.split_once(" rest=").expect("two addresses");
                let addresses = (resp.parse().expect("an address"), rest.parse().expect("an address"));
                assert!(
                    self.resp.port() == 0 || addresses == (self.resp, self.rest),
                    "the ports have changed"
                );
                return (self.resp, self.rest) = addresses;
            }
        }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).expect("the log is text")
    }

    fn signal(&self, signal: Signal) {
        processes::signal(&[self.child.id().expect("the process runs") as i32], signal);
    }

    /// Waits for the exit, checks that the process has kept nothing and told no secret, and returns its exit code.
    async fn exit(&mut self) -> Option<i32> {
        let code = in_time("the exit", self.child.wait()).await.expect("it is our child").code();
        assert!(!(self.log() + &self.printed).contains(DATABASE_PASSWORD));
        assert_eq!(self.home.path().read_dir().expect("the directory exists").count(), 0);
        code
    }

    async fn stop(mut self) {
        self.signal(Signal::SIGTERM);
        assert_eq!(self.exit().await, Some(0));
    }

    async fn ask(&self, line: &str) -> String {
        flatten(&Client::connect(self.resp).await.command(line).await).join(" ")
    }

    async fn http_status(&self, path: &str) -> u16 {
        Rest::new(self.rest).get(path).await.status.as_u16()
    }

    async fn conditions(&self) -> Vec<String> {
        Vec::from_iter(
            status(self.rest).await.expect("a status").conditions().iter().map(|it| it.name.clone()),
        )
    }

    /// Runs a command that takes `--rest`, and returns whether it has succeeded, with all that it has printed.
    async fn tercet(&self, args: &[&str]) -> (bool, String) {
        let output = tercet(&[args, &[&format!("--rest={}", self.rest)]].concat()).await;
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).expect("text"))
    }
}

impl Drop for Serve {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}{}", self.printed, self.log());
        }
    }
}

async fn status(rest: SocketAddr) -> Option<ClusterStatus> {
    let answer = send(Rest::new(rest).request(reqwest::Method::GET, "/admin/status")).await;
    serde_json::from_slice(&answer.ok()?.body).ok()
}

/// Lets clients write for a while, and returns what they were promised.
async fn write(resp: SocketAddr, prefix: &'static str) -> Values {
    let mut load = Load::start(resp, prefix, 4);
    load.proceed(300).await;
    load.finish().await
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn an_ordinary_role_gets_a_whole_store_that_calls_one_copy_healthy() {
    let server = TestPostgres::start(&[]);
    let serve = Serve::start(&Database::create(&server).await.url, "ready").await;
    assert!(serve.printed.contains("committed") && serve.printed.contains("4.00 GiB"), "{}", serve.printed);
    // A busy machine may add warnings.
    assert!(serve.log().lines().filter(|line| line.contains("INFO")).count() <= 2, "{}", serve.log());

    let mut blocked = Client::connect(serve.resp).await;
    blocked.send(&encode(&["BLPOP", "jobs", "0"])).await;
    for (line, expected) in [
        ("RPUSH jobs first", "1"),
        ("XADD events 1-1 kind paid", "1-1"),
        ("EVAL return(redis.call('INCRBY',KEYS[1],7)) 1 visits", "7"),
        ("FT.CREATE books PREFIX 1 book: SCHEMA title TEXT", "OK"),
        ("HSET book:1 title machines", "1"),
        ("FT.SEARCH books machine NOCONTENT", "1 book:1"),
        ("ACL SETUSER shop on >secret ~* +@all", "OK"),
        ("AUTH shop secret", "OK"),
    ] {
        assert_eq!(serve.ask(line).await.trim_start_matches(':'), expected, "{line}");
    }
    assert_eq!(flatten(&blocked.reply().await), ["jobs", "first"]);
    let rest = Rest::new(serve.rest);
    assert_eq!(rest.get("/v1/kv/visits").await.text(), "7");
    let page = send(rest.request(reqwest::Method::GET, "/").header("accept", "text/html")).await.unwrap();
    assert!(page.text().contains("One copy of every key, in PostgreSQL"));
    // This gauge follows the heartbeats.
    let missing = async || rest.counter("tercet_partitions_under_replicated").await;
    eventually("no copy is missed", async || (missing().await == 0).then_some(())).await;
    eventually("the worker's metrics are there too", async || {
        rest.get("/metrics").await.text().contains("\ntercet_postgres_connected 1").then_some(())
    })
    .await;

    assert_eq!((serve.http_status("/readyz").await, serve.conditions().await), (200, vec![]));
    for look in ["status", "doctor"] {
        let (is_well, text) = serve.tercet(&[look]).await;
        assert!(is_well && text.contains("one copy") && !text.contains("\nwarning"), "{text}");
    }
    for order in [&["shards", "2"][..], &["failover"], &["drain", "w1"]] {
        let (is_done, text) = serve.tercet(order).await;
        assert!(!is_done && text.contains("`tercet serve` is one process"), "{text}");
    }

    let (dir, other) =
        (tempfile::tempdir().unwrap(), Serve::start(&Database::create(&server).await.url, "ready").await);
    for (verb, at) in [("backup", serve.resp), ("restore", other.resp)] {
        let output = tercet(&[verb, dir.path().to_str().unwrap(), &format!("--resp={at}")]).await;
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(other.ask("GET visits").await, "7");
    serve.stop().await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn nothing_is_lost_when_the_process_or_the_database_is_killed() {
    let mut server = TestPostgres::start(&[]);
    let database = Database::create(&server).await;
    let mut first = Serve::spawn(&database.url, &["--password=secret"]);
    first.until("ready").await;
    assert_eq!(first.ask("AUTH secret").await, "OK");
    first.stop().await;

    // The password is kept, until it is taken away on purpose.
    let mut forgetful = Serve::start(&database.url, "ready").await;
    assert!(forgetful.ask("GET a").await.starts_with("-NOAUTH"));
    forgetful.signal(Signal::SIGKILL);
    forgetful.exit().await;
    let mut second = Serve::spawn(&database.url, &["--reset-default-user=yes"]);
    second.until("ready").await;
    let before = write(second.resp, "before").await;
    drop(second);

    let mut third = Serve::start(&database.url, "ready").await;
    before.verify(third.resp).await;
    let (after, mut session) = (write(third.resp, "after").await, Client::connect(third.resp).await);
    assert_eq!(session.command("PING").await, Reply::Simple("PONG".into()));
    server.kill();
    session.expect_closed().await;
    let probe = async |path| {
        let answer = send(Rest::new(third.rest).request(reqwest::Method::GET, path)).await;
        answer.ok().map(|answer| answer.status.as_u16())
    };
    eventually("it is alive", async || probe("/healthz").await.filter(|status| *status == 200)).await;
    eventually("it is not ready", async || probe("/readyz").await.filter(|status| *status == 503)).await;
    server.resume();
    third.until("ready").await;
    before.verify(third.resp).await;
    after.verify(third.resp).await;
    assert!(!third.log().contains("gone back"));
    third.stop().await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_standby_serves_through_the_holder_and_succeeds_it() {
    let server = TestPostgres::start(&[]);
    let url = Database::create(&server).await.url;
    let first = Serve::start(&url, "ready").await;

    // A rolling deployment stops the old process once the new one is ready.
    let mut second = Serve::start(&url, "standby").await;
    assert_eq!([second.http_status("/readyz").await, second.http_status("/healthz").await], [200, 200]);
    assert_eq!(Rest::new(second.rest).counter("tercet_frontend_active").await, 0);
    let forwarded = write(second.resp, "forwarded").await;
    forwarded.verify(first.resp).await;
    first.stop().await;
    second.until("ready").await;
    forwarded.verify(second.resp).await;

    let mut third = Serve::start(&url, "standby").await;
    assert_eq!(second.ask("SET owner second").await, "OK");
    let killed_at = Instant::now();
    second.signal(Signal::SIGKILL);
    third.until("ready").await;
    assert_eq!(third.ask("GET owner").await, "second");
    eprintln!("took over {:?} after a crash", killed_at.elapsed());

    // The reads that wait in the paused process's sockets must not be answered from its cache.
    let mut fourth = Serve::start(&url, "standby").await;
    let mut readers = Vec::new();
    for _ in 0..8 {
        readers.push(Client::connect(third.resp).await);
        assert_eq!(readers.last_mut().unwrap().command("GET owner").await, Reply::bulk("second"));
    }
    let paused_at = Instant::now();
    third.signal(Signal::SIGSTOP);
    assert_eq!(fourth.http_status("/healthz").await, 200);
    fourth.until("ready").await;
    assert_eq!(fourth.ask("SET owner fourth").await, "OK");
    eprintln!("took over after {:?} of silence", paused_at.elapsed());
    for reader in &mut readers {
        reader.send(&encode(&["GET", "owner"])).await;
    }
    third.signal(Signal::SIGCONT);
    for reader in &mut readers {
        let reply = reader.next_or_reset().await;
        assert_matches!(reply, None | Some(Reply::Error(_)));
    }
    third.until("standby").await;
    assert_eq!(third.ask("GET owner").await, "fourth");
    third.stop().await;
    fourth.stop().await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_dump_of_the_database_brings_the_data_back() {
    let (server, dir) = (TestPostgres::start(&[]), tempfile::tempdir().unwrap());
    let (original, copy) = (Database::create(&server).await, Database::create(&server).await);
    let serve = Serve::start(&original.url, "ready").await;
    let values = write(serve.resp, "dumped").await;
    let mut meanwhile = Load::start(serve.resp, "meanwhile", 2);
    meanwhile.proceed(10).await;
    let dump = dir.path().join("dump");
    run_on(&server, "pg_dump", &["--format=custom", "--dbname", &original.name, "--file"], &dump).await;
    meanwhile.finish().await;
    run_on(&server, "pg_restore", &["--exit-on-error", "--dbname", &copy.name], &dump).await;
    let restored = Serve::start(&copy.url, "ready").await;
    values.verify(restored.resp).await;
    write(restored.resp, "later").await;
}

async fn run_on(server: &TestPostgres, program: &str, args: &[&str], file: &Path) {
    let mut command = Command::new(postgres::programs().join(program));
    command.args(["--username=postgres", "--host"]).arg(server.socket_dir()).args(args).arg(file);
    let output = in_time(program, command.output()).await.expect(program);
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test]
#[ignore = "slow: starts servers of its own"]
async fn a_failover_to_a_synchronous_standby_loses_nothing() {
    let mut primary = TestPostgres::start(&[]);
    let (database, standby) = (Database::create(&primary).await, primary.start_standby());
    let is_synchronous = "SELECT FROM pg_stat_replication WHERE sync_state = 'sync'";
    configure(&primary, "synchronous_standby_names = '*'", is_synchronous).await;
    let mut serve = Serve::start(&url(&[&primary, &standby], &database.name), "ready").await;
    let values = write(serve.resp, "kept").await;
    primary.kill();
    execute(&standby, "SELECT pg_promote()").await;
    serve.until("ready").await;
    values.verify(serve.resp).await;
    write(serve.resp, "later").await;
    assert!(!serve.log().contains("gone back"));
    serve.stop().await;
    primary.resume();
}

#[tokio::test]
#[ignore = "slow: starts servers of its own"]
async fn after_a_failover_to_a_standby_that_is_behind_the_earlier_state_is_served_and_the_loss_reported() {
    let mut primary = TestPostgres::start(&[]);
    let (database, standby) = (Database::create(&primary).await, primary.start_standby());
    let mut serve = Serve::start(&url(&[&primary, &standby], &database.name), "ready").await;
    assert_eq!(serve.ask("MSET a early b early").await, "OK");
    let values = write(serve.resp, "early").await;
    let has_all = "SELECT FROM pg_stat_replication WHERE flush_lsn >= pg_current_wal_flush_lsn()";
    eventually("the standby has it", async || (execute(&primary, has_all).await > 0).then_some(())).await;
    configure(
        &standby,
        "primary_conninfo = ''",
        "SELECT WHERE NOT EXISTS (SELECT FROM pg_stat_wal_receiver)",
    )
    .await;
    for line in ["MSET a late b late", "SET c late", "ACL SETUSER late on nopass"] {
        assert_eq!(serve.ask(line).await, "OK");
    }
    assert_eq!(serve.ask("MGET a b c").await, "late late late");

    primary.kill();
    execute(&standby, "SELECT pg_promote()").await;
    serve.until("ready").await;
    assert_eq!([serve.ask("MGET a b").await, serve.ask("ACL USERS").await], ["early early", "default"]);
    assert_eq!(Client::connect(serve.resp).await.command("GET c").await, Reply::Null);
    values.verify(serve.resp).await;
    eventually("the loss is a condition", async || {
        (serve.conditions().await == ["WritesLost"]).then_some(())
    })
    .await;
    assert!(serve.log().contains("gone back"));
    write(serve.resp, "later").await;
    serve.stop().await;
    primary.resume();
}

#[tokio::test]
#[ignore = "slow: starts servers of its own"]
async fn the_store_grows_to_three_copies_while_clients_write() {
    let _turn = crate::support::turn().await;
    let servers = [(); 3].map(|()| TestPostgres::start(&[]));
    let url = Database::create(&servers[0]).await.url;
    let (serve, application) = outbox::serve_with_a_row_left(&url).await;
    let before = write(serve.resp, "before").await;
    serve.stop().await;

    let [resp, rest, listen] = [(); 3].map(|()| free_port().unwrap());
    let role = |line: String| {
        let mut command = Command::from(command(&Vec::from_iter(line.split('|'))));
        command
            .env("TERCET_CLUSTER_SECRET", "secret")
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    };
    let worker = |id: &str, url: &str| {
        role(format!(
            "worker|--id={id}|--postgres={url}|--frontends={listen}|--listen=127.0.0.1:0|--metrics-listen=off"
        ))
    };
    let until = async |what: &str, is_so: fn(&ClusterStatus) -> bool| {
        let is_so = async || status(rest).await.filter(is_so);
        within(Duration::from_mins(7), Duration::from_millis(200), || what, is_so).await;
    };
    // A joining worker that a busy machine keeps silent must not count as dead, or the other would join alone.
    let ports = format!("--resp={resp}|--rest={rest}|--listen={listen}");
    let mut frontend =
        role(format!("frontend|--workers=w1,w2,w3|--heartbeat-timeout=60s|--outbox={url}|{ports}"));
    let mut first = worker("w1", &url);
    until("one worker is not believed", |status| {
        assert!(!status.ready);
        status.start_obstacles.iter().any(|it| it.contains("start the other workers"))
    })
    .await;
    let _second = worker("w2", &servers[1].create_database());
    until("the first worker serves", |status| status.ready).await;
    outbox::check_that_the_row_has_run_once(&application, resp).await;
    let mut load = Load::start(resp, "growing", 2);
    load.proceed(100).await;
    until("the second worker waits", |status| format!("{:?}", status.ring).contains("for a third worker"))
        .await;
    let _third = worker("w3", &servers[2].create_database());
    until("there are three copies", |status| {
        assert_ne!(status.replicas, 2);
        status.replicas == 3 && status.ring.change.is_none()
    })
    .await;
    first.kill().await.unwrap();
    load.proceed(100).await;
    load.finish().await.verify(resp).await;
    before.verify(resp).await;

    // One of three copies is not the store.
    frontend.kill().await.unwrap();
    let mut late = Serve::spawn(&url, &[]);
    assert_ne!(late.exit().await, Some(0));
    assert!(late.log().contains("w1, w2, w3"), "{}", late.log());
}

/// Makes certificates in `dir`, and starts a process and its standby with TLS and the further flags in `more`.
async fn start_two_with_tls(server: &TestPostgres, dir: &str, more: &[&str]) -> [Serve; 2] {
    let url = Database::create(server).await.url;
    assert!(tercet(&["certs", dir]).await.status.success());
    let (cert, key) = (format!("--tls-cert={dir}/localhost.crt"), format!("--tls-key={dir}/localhost.key"));
    let flags = [&[cert.as_str(), &key], more].concat();
    let mut first = Serve::spawn(&url, &flags);
    first.until("ready").await;
    let mut second = Serve::spawn(&url, &flags);
    second.until("standby").await;
    [first, second]
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_standby_passes_tls_through_and_answers_health_checks_without_it() {
    let (server, dir) = (TestPostgres::start(&[]), tempfile::tempdir().unwrap());
    let dir = dir.path().to_str().unwrap();
    let [first, second] = start_two_with_tls(&server, dir, &[]).await;
    let is_fine = async |path: &str| {
        let url = format!("https://{}{path}", second.rest);
        tercet(&["healthcheck", &url, &format!("--cacert={dir}/ca.crt")]).await.status.success()
    };
    assert!(is_fine("/admin/status").await);
    assert_eq!([second.http_status("/readyz").await, second.http_status("/healthz").await], [200, 200]);
    assert_ne!(second.http_status("/admin/status").await, 200);

    first.signal(Signal::SIGSTOP);
    eventually("the holder is missed", async || second.log().contains("cannot be reached").then_some(()))
        .await;
    assert!(is_fine("/healthz").await);
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_certificate_logs_its_client_in_through_a_standby() {
    let (server, certificates) = (TestPostgres::start(&[]), tempfile::tempdir().unwrap());
    let dir = certificates.path().to_str().unwrap();
    let flags =
        [&format!("--tls-client-ca={dir}/client-ca.crt"), "--tls-auth-clients-user=CN", "--password=root"];
    let [first, second] = start_two_with_tls(&server, dir, &flags).await;
    crate::tls::check_logins(certificates.path(), &[[second.resp, second.rest], [first.resp, first.rest]])
        .await;
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_local_cluster_of_one_worker_is_one_process_beside_its_database() {
    let dir = directory();
    let start = async |args: &[&str]| {
        let mut up =
            command(&[&["up", "--data-dir", dir.path().to_str().unwrap()], &FREE_PORTS[..], args].concat());
        up.env_remove("TERCET_WRITERS");
        Cluster::of_command(up).await
    };
    assert!(start(&["--workers=1", "--frontends=2"]).await.err().unwrap().contains("three workers"));
    let cluster = start(&["--workers=1"]).await.unwrap();
    let values = write(cluster.resp(), "local").await;
    let parts: serde_json::Value =
        serde_json::from_slice(&cluster.tercet(&["node", "list", "--json"]).await.stdout).unwrap();
    assert_eq!(
        Vec::from_iter(parts.as_array().unwrap().iter().map(|part| &part["id"])),
        ["frontend", "w1-db"]
    );
    assert!(cluster.tercet(&["doctor"]).await.status.success());
    assert!(
        String::from_utf8_lossy(&cluster.tercet(&["node", "add"]).await.stderr).contains("needs a cluster")
    );
    cluster.stop().await;
    let cluster = start(&[]).await.unwrap();
    values.verify(cluster.resp()).await;
    cluster.stop().await;
}

/// Returns a URL that leads to the database through a relay in `dir`. Once `cut` is cancelled, the relay passes nothing
/// on and closes nothing, like a network that has failed.
fn relayed(server: &TestPostgres, database: &Database, dir: &Path, cut: CancellationToken) -> String {
    const SOCKET: &str = ".s.PGSQL.5432";
    let (listener, target) =
        (UnixListener::bind(dir.join(SOCKET)).expect("a socket"), server.socket_dir().join(SOCKET));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let (mut server, cut) =
                (UnixStream::connect(&target).await.expect("the server runs"), cut.clone());
            tokio::spawn(async move {
                if cut
                    .run_until_cancelled(tokio::io::copy_bidirectional(&mut client, &mut server))
                    .await
                    .is_none()
                {
                    std::future::pending().await
                }
            });
        }
    });
    format!("host={} user={ROLE} dbname={}", dir.display(), database.name)
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_process_that_is_cut_off_from_the_database_answers_no_read_from_its_cache() {
    let (server, dir, cut) =
        (TestPostgres::start(&[]), tempfile::tempdir().unwrap(), CancellationToken::new());
    let database = Database::create(&server).await;
    let first = Serve::start(&relayed(&server, &database, dir.path(), cut.clone()), "ready").await;
    let mut second = Serve::start(&database.url, "standby").await;
    for line in ["FT.CREATE owners PREFIX 1 hash SCHEMA owner TAG", "SET owner first"] {
        assert_eq!(first.ask(line).await, "OK");
    }
    first.ask("HSET hash owner first").await;
    let reads =
        ["GET owner", "EVAL_RO return(redis.call('GET',KEYS[1])) 1 owner", "FT.SEARCH owners *", "KEYS own*"];
    let mut readers = Vec::new();
    for read in reads {
        readers.push(Client::connect(first.resp).await);
        assert!(
            flatten(&readers.last_mut().unwrap().command(read).await)
                .iter()
                .any(|it| it == "first" || it == "owner")
        );
    }

    // A successor may get the lock at any moment from here on, so no read may succeed.
    cut.cancel();
    for (reader, read) in readers.iter_mut().zip(reads) {
        reader.send(&encode(&Vec::from_iter(read.split(' ')))).await;
    }
    for (reader, read) in readers.iter_mut().zip(reads) {
        let reply = reader.next_or_reset().await;
        assert!(matches!(reply, None | Some(Reply::Error(_))), "{read}: {reply:?}");
    }
    second.until("ready").await;
    assert_eq!(second.ask("GETSET owner second").await, "first");
    eventually("the first one gives up", async || {
        first.log().contains("waiting for the database").then_some(())
    })
    .await;
    first.stop().await;
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn the_limit_on_bytes_refuses_growth_and_names_its_setting() {
    let server = TestPostgres::start(&[]);
    let mut serve = Serve::spawn(&Database::create(&server).await.url, &["--database-bytes-max=64MiB"]);
    serve.until("ready").await;
    let (mut client, mut value) = (Client::connect(serve.resp).await, vec![0; 1 << 20]);
    let mut count = 0;
    let refusal = loop {
        rand::fill(&mut value[..]);
        match client.call(&[b"SET".as_slice(), format!("key{count}").as_bytes(), &value]).await {
            Reply::Error(refusal) => break refusal,
            _ => count += 1,
        }
        assert!(count < 64, "the limit is exceeded");
    };
    assert!(refusal.starts_with("OOM") && refusal.contains("database-bytes-max"), "{refusal}");
    eventually("the status names the setting", async || {
        let (is_ready, text) = serve.tercet(&["status"]).await;
        (is_ready && text.contains("GrowthRefused") && text.contains("`database-bytes-max`")).then_some(())
    })
    .await;
    assert_eq!(client.command("STRLEN key0").await, Reply::Integer(1 << 20));
    assert_eq!(client.command("DEL key0").await, Reply::Integer(1));
}

#[tokio::test]
#[ignore = "long: fills a database"]
async fn long_beside_an_open_transaction_every_write_is_refused_definitely_until_it_ends() {
    const TAKE_ALL: &str = "redis.call('DEL',KEYS[1])";
    let server = TestPostgres::start(&[]);
    let database = Database::create(&server).await;
    let mut serve = Serve::spawn(&database.url, &["--database-bytes-max=64MiB"]);
    serve.until("ready").await;
    assert_eq!(serve.ask("MSET kept 1 other 2").await, "OK");
    let mut login = tokio_postgres::Config::new();
    login.host_path(server.socket_dir()).user(ROLE).dbname(&database.name).application_name("report");
    let application = sql::connect(&login).await.unwrap();
    application.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT").await.unwrap();

    // A script that begins with a deletion may go on to add data, so it leads past the first refusal.
    let script = format!("{TAKE_ALL} return redis.call('SET',KEYS[1],ARGV[1])");
    let (mut client, mut value) = (Client::connect(serve.resp).await, vec![0; 20_000]);
    let refusal = loop {
        rand::fill(&mut value[..]);
        if let Reply::Error(refusal) =
            client.call(&[b"EVAL".as_slice(), script.as_bytes(), b"1", b"hot", &value]).await
        {
            break refusal;
        }
    };
    assert!(refusal.starts_with("OOM no write") && refusal.contains("long transaction"), "{refusal}");
    for line in ["SET kept 3", "DEL kept", "EXPIRE kept 1", "BLPOP jobs 0", "FLUSHALL"] {
        assert!(serve.ask(line).await.starts_with("-OOM no write"), "{line}");
    }
    let lenient = format!("#!lua flags=allow-oom\n{TAKE_ALL}");
    let reply = client.call(&[b"EVAL".as_slice(), lenient.as_bytes(), b"1", b"kept"]).await;
    assert_matches!(&reply, Reply::Error(error) if error.contains("OOM no write"));
    let deleted = send(Rest::new(serve.rest).request(reqwest::Method::DELETE, "/api/kv/kept")).await.unwrap();
    assert_eq!(deleted.status.as_u16(), 507, "{}", deleted.text());
    assert_eq!([serve.ask("GET kept").await, serve.ask("DBSIZE").await], ["1", "3"]);
    eventually("the status names the transaction", async || {
        let (is_ready, text) = serve.tercet(&["status"]).await;
        (is_ready && text.contains("dead rows fill") && text.contains("(report)")).then_some(())
    })
    .await;

    application.batch_execute("COMMIT").await.unwrap();
    eventually("writes resume", async || (serve.ask("SET kept 3").await == "OK").then_some(())).await;
}
