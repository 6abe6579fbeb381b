//! The lives of sole workers on a real PostgreSQL.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use prost::Message;
use tercet_common::message::LeaseRequest;
use tercet_harness::postgres::{TestPostgres, programs};
use tercet_monitoring::symptom::Name;
use tercet_ring::ring_register::RegisterState;
use tercet_ring::{Member, RingConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::sole::{BYTES_MAX_DEFAULT, Life, Sole, Waiting};
use crate::store::{PostgresStore, RingRegister, Schema, Store};

mod restores;

const SOCKET: &str = ".s.PGSQL.5432";

/// A process that plays the sole worker of a database.
struct Process {
    config: Config,
    sole: Sole,
}

impl Process {
    fn new(database: &str) -> Self {
        let config =
            Config { postgres: database.to_owned(), heartbeat_interval: Duration::from_secs(2), ..config() };
        Self { sole: Sole::new(&config, Some(BYTES_MAX_DEFAULT)).unwrap(), config }
    }

    async fn try_to_live(&mut self) -> Result<Life, RunError> {
        loop {
            self.sole.wait_for_lock(|_| {}).await?;
            if let Some(life) = self.sole.start(self.config.clone(), None).await? {
                return Ok(life);
            }
        }
    }

    async fn live(&mut self) -> Life {
        self.try_to_live().await.unwrap()
    }

    /// Returns the first reason for which this process has to wait.
    async fn why_waiting(&mut self) -> Waiting {
        let (sender, mut reasons) = mpsc::unbounded_channel();
        tokio::select! {
            locked = self.sole.wait_for_lock(|why| sender.send(why.clone()).unwrap()) => panic!("{locked:?}"),
            why = reasons.recv() => why.unwrap(),
        }
    }

    /// Returns the reason for which the database cannot be served. A process whose look at it has failed for a passing
    /// cause, such as a deadlock, looks again.
    async fn why_unready(&mut self) -> String {
        loop {
            let why = self.why_waiting().await.to_string();
            if why.contains("To begin without data") {
                return why;
            }
        }
    }

    async fn outlive(&mut self, life: Life) {
        life.ended().await;
        self.sole.stop(life).await.unwrap();
    }
}

/// A way to a server that counts what passes, and can fall silent without closing anything.
struct Relay {
    dir: tempfile::TempDir,
    silence: CancellationToken,
    sends: Arc<AtomicUsize>,
    received_bytes: Arc<AtomicUsize>,
}

impl Relay {
    fn to(server: &TestPostgres) -> Self {
        let relay = Self {
            dir: tempfile::tempdir().unwrap(),
            silence: Default::default(),
            sends: Arc::default(),
            received_bytes: Arc::default(),
        };
        let listener = UnixListener::bind(relay.dir.path().join(SOCKET)).unwrap();
        let (target, silence, sends) =
            (server.socket_dir().join(SOCKET), relay.silence.clone(), relay.sends.clone());
        let received_bytes = relay.received_bytes.clone();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut server = UnixStream::connect(&target).await.unwrap();
                let (silence, sends, received_bytes) =
                    (silence.clone(), sends.clone(), received_bytes.clone());
                tokio::spawn(async move {
                    let ((from_client, to_client), (from_server, to_server)) =
                        (client.split(), server.split());
                    tokio::select! {
                        biased;
                        () = silence.cancelled() => std::future::pending().await,
                        () = pass_on(from_client, to_server, |_| sends.fetch_add(1, Ordering::Relaxed)) => {}
                        () = pass_on(from_server, to_client, |len| received_bytes.fetch_add(len, Ordering::Relaxed)) => {}
                    }
                });
            }
        });
        relay
    }
}

async fn pass_on(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    count: impl Fn(usize) -> usize,
) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(len @ 1..) = from.read(&mut buffer).await {
        count(len);
        if to.write_all(&buffer[..len]).await.is_err() {
            return;
        }
    }
}

/// Replaces the host of a connection string.
fn through(hosts: &[&Path], database: &str) -> String {
    let hosts = Vec::from_iter(hosts.iter().map(|host| host.display().to_string())).join(",");
    format!("host={hosts} {}", database.split_once(' ').unwrap().1)
}

async fn sql(database: &str, statements: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(database, tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    client.batch_execute(statements).await.unwrap();
    client
}

async fn write(life: &Life, name: &str, seq: u64) {
    assert_eq!(Exchange::open(&life.worker).await.ask(put(name, seq)).await, ReplicaReply::Stored);
}

/// Returns the seq of the key's version.
async fn read(life: &Life, name: &str) -> Option<u64> {
    match Exchange::open(&life.worker).await.ask(get(name)).await {
        ReplicaReply::Version(version) => version.row.map(|row| row.ballot.seq),
        other => panic!("{other:?}"),
    }
}

/// Returns the cause of the loss of writes that a life reports after its next test commit.
async fn loss(life: &Life) -> Option<String> {
    let engine = life.worker.engine();
    engine.probe_commit().await.unwrap();
    engine
        .examine()
        .0
        .into_iter()
        .find(|symptom| symptom.name == Name::WritesLost)
        .map(|symptom| symptom.cause)
}

const END_HOLDER: &str = "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' \
     AND mode = 'ExclusiveLock' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";
const CHECK: ReplicaRequest = ReplicaRequest::Promises { since: 0, lease: None };

#[tokio::test]
async fn a_standby_takes_over_when_the_holders_connection_ends() {
    let database = TestPostgres::shared().create_database();
    let (mut first, mut second) = (Process::new(&database), Process::new(&database));
    let life = first.live().await;
    write(&life, "k", 1).await;
    first.sole.publish("it's at 10.0.0.1").await.unwrap();
    let Waiting::Lock { note, .. } = second.why_waiting().await else { panic!("the lock is held") };
    assert_eq!(note.as_deref(), Some("it's at 10.0.0.1"));

    sql(&database, END_HOLDER).await;
    let successor = second.live().await;
    assert_eq!((read(&successor, "k").await, loss(&successor).await), (Some(1), None));
    write(&successor, "k", 2).await;
    let mut former = Exchange::open(&life.worker).await;
    former.send([get("k"), CHECK, put("k", 3)]).await;
    assert_eq!(former.receive(3).await, vec![refused(Refusal::Unavailable); 3]);
    first.outlive(life).await;

    second.sole.stop(successor).await.unwrap();
    let life = first.live().await;
    assert_eq!((read(&life, "k").await, loss(&life).await), (Some(2), None));
}

#[tokio::test]
async fn a_standby_of_another_role_waits_while_it_may_not_end_a_paused_holders_connections() {
    const ROLES: &str = "CREATE ROLE blue LOGIN NOINHERIT IN ROLE tercet; ALTER ROLE blue SET role = tercet; \
         CREATE ROLE green LOGIN NOINHERIT IN ROLE tercet; ALTER ROLE green SET role = tercet";
    const END_LOCK: &str = "SELECT pg_terminate_backend(pid, 60000) FROM pg_locks JOIN pg_stat_activity USING (pid) \
         WHERE locktype = 'advisory' AND mode = 'ExclusiveLock' AND usename = 'blue'";
    const END_POOLS: &str = "SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid) \
         WHERE locktype = 'advisory' AND usename = 'blue'";
    let server = TestPostgres::shared();
    let (relay, database) = (Relay::to(server), server.create_database());
    let admin = sql(&server.as_superuser(&database), ROLES).await;
    let [blue, green] = ["blue", "green"].map(|role| format!("{database} user={role}"));
    let (mut first, mut second) = (Process::new(&through(&[relay.dir.path()], &blue)), Process::new(&green));
    let life = first.live().await;
    write(&life, "k", 1).await;
    relay.silence.cancel();
    admin.batch_execute(END_LOCK).await.unwrap();

    // A further standby has a connection of the old role too, which must not stand in the way.
    let third = PostgresStore::sole(&Process::new(&blue).config, None).unwrap();
    let third = third.candidate().await.unwrap();
    let why = second.why_waiting().await.to_string();
    assert!(why.contains("as the role blue") && why.contains("pg_signal_backend"), "{why}");
    admin.batch_execute(END_POOLS).await.unwrap();
    let successor = second.live().await;
    assert_eq!((read(&successor, "k").await, loss(&successor).await), (Some(1), None));
    assert!(!third.try_lock().await.unwrap().0);
}

#[tokio::test]
async fn a_holder_that_is_cut_off_answers_nothing_from_memory_and_loses_the_lock() {
    let (relay, database) = (Relay::to(TestPostgres::shared()), TestPostgres::shared().create_database());
    let (mut first, mut second) =
        (Process::new(&through(&[relay.dir.path()], &database)), Process::new(&database));
    let life = first.live().await;
    write(&life, "k", 1).await;
    assert_eq!(read(&life, "k").await, Some(1));
    let mut former = Exchange::open(&life.worker).await;

    relay.silence.cancel();
    let began = Instant::now();
    let for_write = ReplicaRequest::GetForWrite { promise: promise(1), key: key("k") };
    former.send([get("k"), CHECK, for_write, put("other", 2)]).await;
    second.sole.wait_for_lock(|_| {}).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(15));
    let replies = former.receive(4).await;
    assert_eq!(replies[..3], vec![refused(Refusal::Unavailable); 3]);
    assert!(matches!(replies[3], ReplicaReply::Unknown | ReplicaReply::Refused(Refusal::Unavailable)));
    first.outlive(life).await;
    assert!(began.elapsed() < Duration::from_secs(20), "no statement's timeout was awaited");
}

#[tokio::test]
async fn an_idle_holder_keeps_the_lock_with_few_statements() {
    let (relay, database) = (Relay::to(TestPostgres::shared()), TestPostgres::shared().create_database());
    let mut process = Process::new(&through(&[relay.dir.path()], &database));
    let life = process.live().await;
    let before = relay.sends.load(Ordering::Relaxed);
    tokio::time::timeout(Duration::from_secs(12), life.ended()).await.unwrap_err();
    let sends = relay.sends.load(Ordering::Relaxed) - before;
    assert!(sends < 100, "{sends}");
}

#[tokio::test]
async fn a_successor_waits_a_read_lease_out() {
    const LENGTH: Duration = Duration::from_secs(2);
    let database = TestPostgres::shared().create_database();
    let (mut first, mut second) = (Process::new(&database), Process::new(&database));
    let life = first.live().await;
    let mut exchange = Exchange::open(&life.worker).await;
    let lease = Some(LeaseRequest { holder: Incarnation(1), length: LENGTH });
    // The lease is granted only once its length is on record.
    let asked_at = loop {
        let asked_at = std::time::Instant::now();
        let reply = exchange.ask(ReplicaRequest::Promises { since: 0, lease }).await;
        if matches!(&reply, ReplicaReply::Promises(told) if told.lease == LENGTH) {
            break asked_at;
        }
    };

    sql(&database, END_HOLDER).await;
    let successor = second.live().await;
    let renewal = exchange.ask(ReplicaRequest::Promises { since: 0, lease }).await;
    assert_eq!(renewal, refused(Refusal::Unavailable));
    let prepare = ReplicaRequest::Prepare { partition: key("k").partition(), promise: promise(1) };
    let reply = Exchange::open(&successor.worker).await.ask(prepare).await;
    assert!(!matches!(reply, ReplicaReply::Refused(_)) && asked_at.elapsed() >= LENGTH, "{reply:?}");
}

#[tokio::test]
async fn a_restart_loses_nothing_and_a_failover_to_a_lagging_standby_is_reported() {
    let mut primary = tokio::task::spawn_blocking(|| TestPostgres::start(&[])).await.unwrap();
    let database = primary.create_database();
    let mut founder = Process::new(&database);
    let life = founder.live().await;
    write(&life, "k", 1).await;
    let standby = primary.start_standby();
    founder.sole.stop(life).await.unwrap();
    let promoted = through(&[standby.socket_dir()], &primary.as_superuser(&database));
    sql(&promoted, "SELECT pg_promote()").await;

    let mut process = Process::new(&through(&[primary.socket_dir(), standby.socket_dir()], &database));
    let life = process.live().await;
    write(&life, "k", 2).await;
    write(&life, "later", 3).await;
    primary.kill();
    process.outlive(life).await;
    primary.resume();
    let life = process.live().await;
    assert_eq!((read(&life, "k").await, loss(&life).await), (Some(2), None));

    primary.kill();
    life.ended().await;
    let position = process.sole.position(Some(&life)).unwrap().to_string();
    let mut process = Process::new(&process.config.postgres);
    process.sole.resume(position.parse().unwrap());
    let life = process.live().await;
    assert_eq!((read(&life, "k").await, read(&life, "later").await), (Some(1), None));
    assert!(loss(&life).await.is_some_and(|cause| cause.contains("gone back")));
}

fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(programs().join(program)).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn a_commit_that_was_only_seen_is_no_loss_where_commits_wait_for_a_standby() {
    let server = tokio::task::spawn_blocking(|| TestPostgres::start(&[])).await.unwrap();
    let database = server.create_database();
    let (mut holder, mut standby) = (Process::new(&database), Process::new(&database));
    let life = holder.live().await;
    write(&life, "k", 1).await;
    standby.why_waiting().await;
    let confirmed = standby.sole.position(None);
    write(&life, "k", 2).await;

    let admin = server.as_superuser(&database);
    sql(&admin, "ALTER SYSTEM SET synchronous_standby_names = 'absent'").await;
    let client = sql(&admin, "SELECT pg_reload_conf()").await;
    let shown = async || client.query_one("SHOW synchronous_standby_names", &[]).await.unwrap();
    while shown().await.get::<_, &str>(0).is_empty() {}
    standby.why_waiting().await;
    assert_eq!(standby.sole.position(None), confirmed);
    assert_ne!(holder.sole.position(Some(&life)), confirmed);
}

#[tokio::test]
async fn a_loss_that_only_a_standby_knows_of_is_reported_although_the_holder_has_written_past_it() {
    let (server, dir) = (TestPostgres::shared(), tempfile::tempdir().unwrap());
    let (database, dump) = (server.create_database(), dir.path().join("dump").display().to_string());
    let mut first = Process::new(&database);
    let life = first.live().await;
    write(&life, "k", 1).await;
    let kept = first.sole.position(Some(&life)).unwrap();
    run("pg_dump", &["--format=custom", "--file", &dump, &database]);
    write(&life, "k", 2).await;
    let lost = first.sole.position(Some(&life)).unwrap();

    let copy = server.create_database();
    run("pg_restore", &["--exit-on-error", "--dbname", &copy, &dump]);
    let mut successor = Process::new(&copy);
    let life = successor.live().await;
    for seq in 3..8 {
        write(&life, "k", seq).await;
    }
    for (position, has_loss) in [(kept, false), (lost, true)] {
        let mut standby = Process::new(&copy);
        standby.sole.resume(position);
        assert!(matches!(standby.why_waiting().await, Waiting::Lock { .. }));
        assert_eq!(loss(&life).await.is_some(), has_loss);
    }
    successor.sole.stop(life).await.unwrap();
    let life = Process::new(&copy).live().await;
    assert!(loss(&life).await.is_some(), "a process that never saw the lost writes reports them too");
    sql(&copy, "UPDATE tercet.notice SET posted_at = now() - interval '61 minutes'").await;
    assert_eq!(loss(&life).await, None);
}

#[tokio::test]
async fn a_dump_brings_the_data_back_and_a_restore_is_not_disturbed() {
    let (server, dir) = (TestPostgres::shared(), tempfile::tempdir().unwrap());
    let (database, dump) = (server.create_database(), dir.path().join("dump").display().to_string());
    let mut process = Process::new(&database);
    let life = process.live().await;
    write(&life, "k", 1).await;
    run("pg_dump", &["--format=custom", "--file", &dump, &database]);
    write(&life, "k", 2).await;
    write(&life, "later", 3).await;

    let copy = server.create_database();
    run("pg_restore", &["--exit-on-error", "--dbname", &copy, &dump]);
    assert_eq!(read(&Process::new(&copy).live().await, "k").await, Some(1));

    sql(&database, "DROP SCHEMA tercet CASCADE").await;
    process.outlive(life).await;
    assert!(process.why_waiting().await.to_string().contains("the schema tercet is gone"));
    for section in ["pre-data", "data"] {
        run("pg_restore", &["--exit-on-error", "--section", section, "--dbname", &database, &dump]);
        for process in [&mut process, &mut Process::new(&database)] {
            assert!(process.why_waiting().await.to_string().contains("has not finished"));
        }
    }
    run("pg_restore", &["--exit-on-error", "--section=post-data", "--dbname", &database, &dump]);
    let life = process.live().await;
    assert_eq!((read(&life, "k").await, read(&life, "later").await), (Some(1), None));
    assert!(loss(&life).await.is_some_and(|cause| cause.contains("gone back")));
    write(&life, "k", 4).await;
}

#[tokio::test]
async fn damage_stops_the_process_and_nothing_is_rebuilt() {
    let database = TestPostgres::shared().create_database();
    let mut process = Process::new(&database);
    let life = process.live().await;
    write(&life, "k", 1).await;
    let damage = "CREATE FUNCTION tercet.fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE data_corrupted; END $$; \
         CREATE TRIGGER fail AFTER INSERT ON tercet.journal EXECUTE FUNCTION tercet.fail(); \
         UPDATE tercet.journal SET checksum = 17";
    let client = sql(&database, damage).await;
    assert_ne!(Exchange::open(&life.worker).await.ask(put("k", 2)).await, ReplicaReply::Stored);
    life.ended().await;
    let error = process.sole.stop(life).await.unwrap_err().to_string();
    assert!(error.contains("Restore the database"), "{error}");

    assert!(matches!(Process::new(&database).try_to_live().await, Err(RunError::Damaged { .. })));
    let untouched =
        "SELECT FROM tercet.journal WHERE checksum = 17 AND NOT EXISTS (SELECT FROM tercet.set_aside)";
    assert!(!client.query(untouched, &[]).await.unwrap().is_empty());
}

#[tokio::test]
async fn an_internal_error_ends_a_life_and_is_waited_out() {
    const FAIL: &str = "CREATE FUNCTION tercet.fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE internal_error; END $$; \
         CREATE TRIGGER fail AFTER INSERT ON tercet.journal EXECUTE FUNCTION tercet.fail(); \
         CREATE TRIGGER fail AFTER INSERT ON tercet.identity EXECUTE FUNCTION tercet.fail()";
    // The planner evaluates an index's condition, so every query of the journal fails.
    const FAIL_TO_LOOK: &str = "CREATE FUNCTION f() RETURNS bool IMMUTABLE RETURN true; \
         CREATE INDEX ON tercet.journal (seq) WHERE f(); \
         CREATE OR REPLACE FUNCTION f() RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN RAISE internal_error; END $$";
    const RECOVER: &str = "DROP FUNCTION f, tercet.fail CASCADE";
    let database = TestPostgres::shared().create_database();
    let mut process = Process::new(&database);
    let life = process.live().await;
    write(&life, "k", 1).await;
    sql(&database, FAIL).await;
    assert_ne!(Exchange::open(&life.worker).await.ask(put("k", 2)).await, ReplicaReply::Stored);
    process.outlive(life).await;

    process.sole.wait_for_lock(|_| {}).await.unwrap();
    assert!(process.sole.start(process.config.clone(), None).await.unwrap().is_none());
    sql(&database, FAIL_TO_LOOK).await;
    assert!(process.why_waiting().await.to_string().contains("XX000"));

    sql(&database, RECOVER).await;
    let life = process.live().await;
    assert_eq!((read(&life, "k").await, loss(&life).await), (Some(1), None));
    process.sole.stop(life).await.unwrap();
}

#[tokio::test]
async fn a_standby_on_a_copy_of_the_database_is_not_led_to_the_originals_holder() {
    let (server, dir) = (TestPostgres::shared(), tempfile::tempdir().unwrap());
    let (original, dump) = (server.create_database(), dir.path().join("dump").display().to_string());
    let mut process = Process::new(&original);
    let _life = process.live().await;
    process.sole.publish("production").await.unwrap();
    run("pg_dump", &["--format=custom", "--file", &dump, &original]);
    let copy = server.create_database();
    run("pg_restore", &["--exit-on-error", "--dbname", &copy, &dump]);

    let (mut holder, mut standby) = (Process::new(&copy), Process::new(&copy));
    let _life = holder.live().await;
    assert!(matches!(standby.why_waiting().await, Waiting::Lock { note: None, .. }));
    holder.sole.publish("staging").await.unwrap();
    assert!(
        matches!(standby.why_waiting().await, Waiting::Lock { note: Some(note), .. } if note == "staging")
    );
}

#[tokio::test]
async fn a_member_of_a_larger_ring_is_refused_and_left_running() {
    let database = TestPostgres::shared().create_database();
    let mut process = Process::new(&database);
    let worker = PostgresStore::new(&process.config).unwrap();
    worker.open().await.unwrap();
    let members = ["w1", "w2", "w3"].map(|id| Member::named(WorkerId::new(id).unwrap(), 8, ""));
    let ring = Arc::new(RingConfig::new("tercet", Epoch(1), 3, members.to_vec()).unwrap());
    let record = v1::RegisterRecord::from(&RegisterState { decided: Some(ring), ..Default::default() });
    worker
        .keep_register(RingRegister { ring: Some((Epoch(1), record.encode_to_vec())), ..Default::default() })
        .await
        .unwrap();
    assert!(matches!(process.try_to_live().await, Err(RunError::SeveralWorkers(_))));
    assert_eq!(worker.lost().now_or_never(), None);
    worker.close().await;
    assert!(matches!(process.try_to_live().await, Err(RunError::SeveralWorkers(_))));
}

#[tokio::test]
async fn only_the_first_refusal_is_fatal() {
    const READ_ONLY: &str = "DO $$ BEGIN \
         EXECUTE format('ALTER DATABASE %I SET default_transaction_read_only = on', current_database()); END $$";
    let database = TestPostgres::shared().create_database();
    let mut process = Process::new(&database);
    let life = process.live().await;
    process.sole.stop(life).await.unwrap();
    sql(&database, READ_ONLY).await;
    assert!(process.why_waiting().await.to_string().contains("default_transaction_read_only is on"));
    assert!(matches!(
        Process::new(&database).try_to_live().await,
        Err(RunError::Store(StoreError::Refused(_)))
    ));
}

#[tokio::test]
async fn a_proxys_internal_error_at_the_login_is_waited_out() {
    let dir = tempfile::tempdir().unwrap();
    let listener = UnixListener::bind(dir.path().join(SOCKET)).unwrap();
    tokio::spawn(async move {
        const FIELDS: &[u8] = b"SFATAL\0CXX000\0Mthe proxy is full\0\0";
        while let Ok((mut client, _)) = listener.accept().await {
            let len = client.read_u32().await.unwrap();
            client.read_exact(&mut vec![0; len as usize - 4]).await.unwrap();
            let error = [b"E", &(FIELDS.len() as u32 + 4).to_be_bytes()[..], FIELDS].concat();
            client.write_all(&error).await.unwrap();
        }
    });
    let mut process = Process::new(&format!("host={} user=shop", dir.path().display()));
    assert!(process.why_waiting().await.to_string().contains("the proxy is full"));
}
