//! What sole workers do when a team empties, dumps or restores their database.

use super::*;

const ALL_TABLES: &str =
    "SELECT 'tercet.' || tablename FROM pg_tables WHERE schemaname = 'tercet' ORDER BY 1";

/// A database in which a process has stored the key `k`, with a dump from when that had the seq 1. It now has 2.
struct Dumped {
    database: String,
    dump: tempfile::NamedTempFile,
    process: Process,
}

impl Dumped {
    async fn with_life() -> (Self, Life) {
        let database = TestPostgres::shared().create_database();
        let mut process = Process::new(&database);
        let life = process.live().await;
        write(&life, "k", 1).await;
        let client = sql(&database, "").await;
        while client.query("TABLE tercet.entry", &[]).await.unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let dump = tempfile::NamedTempFile::new().unwrap();
        run("pg_dump", &["--format=custom", "--file", dump.path().to_str().unwrap(), &database]);
        write(&life, "k", 2).await;
        (Self { database, dump, process }, life)
    }

    /// Runs `pg_restore`, and returns whether it has met no error.
    async fn restore(&self, database: &str, options: &[&str]) -> bool {
        let mut command = tokio::process::Command::new(programs().join("pg_restore"));
        command.args(options).args(["--dbname", database]).arg(self.dump.path());
        command.output().await.unwrap().status.success()
    }
}

/// Returns the statement that `template` makes of each table, in which `TABLE_NAME` stands for its name.
async fn for_each_table(database: &str, template: &str) -> String {
    let tables = sql(database, "").await.query(ALL_TABLES, &[]).await.unwrap();
    Vec::from_iter(tables.iter().map(|table| template.replace("TABLE_NAME", table.get(0)))).join("; ")
}

/// Returns the text between backticks that begins with `start`.
fn command_in<'a>(message: &'a str, start: &str) -> &'a str {
    message.split('`').find(|part| part.starts_with(start)).expect(message)
}

/// Checks that a life answers neither from memory nor with an acknowledgement, and waits for its end.
async fn expect_end(process: &mut Process, life: Life, first: ReplicaRequest) {
    let mut exchange = Exchange::open(&life.worker).await;
    for request in [first, get("k"), put("k", 9)] {
        let reply = exchange.ask(request).await;
        assert!(matches!(reply, ReplicaReply::Refused(_) | ReplicaReply::Unknown));
    }
    process.outlive(life).await;
}

#[tokio::test]
async fn a_cleaner_ends_the_life_and_only_a_request_begins_a_new_store() {
    let database = TestPostgres::shared().create_database();
    let admin = TestPostgres::shared().as_superuser(&database);
    let (mut process, mut standby) = (Process::new(&database), Process::new(&database));
    let mut life = process.live().await;
    let unguarded = "ALTER TABLE TABLE_NAME DISABLE TRIGGER ALL; DELETE FROM TABLE_NAME; ALTER TABLE TABLE_NAME ENABLE TRIGGER ALL";
    for (cleaner, first, named) in [
        (for_each_table(&database, "TRUNCATE TABLE_NAME").await, put("new", 2), "gone or empty"),
        (for_each_table(&database, unguarded).await, get("k"), "gone or empty"),
        (
            "SET session_replication_role = replica; TRUNCATE tercet.journal".to_owned(),
            get("k"),
            "tercet.journal",
        ),
        ("DELETE FROM tercet.partition".to_owned(), put("new", 2), "emptied tercet.partition"),
        ("DROP SCHEMA tercet CASCADE".to_owned(), get("k"), "gone or empty"),
    ] {
        write(&life, "k", 1).await;
        assert!(matches!(standby.why_waiting().await, Waiting::Lock { .. }));
        assert_eq!((read(&life, "k").await, loss(&life).await), (Some(1), None), "{cleaner}");
        // The cleaner may lose a deadlock with the worker.
        while sql(&admin, "").await.batch_execute(&cleaner).await.is_err_and(|error| {
            assert_eq!(error.code(), Some(&SqlState::T_R_DEADLOCK_DETECTED), "{error:?}");
            true
        }) {}
        expect_end(&mut process, life, first).await;
        let why = process.why_unready().await;
        assert!(why.contains(named), "{cleaner}: {why}");

        sql(&database, command_in(&why, "DROP SCHEMA")).await;
        life = process.live().await;
        assert_eq!(read(&life, "k").await, None, "{cleaner}");
    }
}

#[tokio::test]
async fn rewriting_the_tables_or_emptying_those_without_keys_loses_nothing() {
    const REWRITES: [&str; 3] = [
        "VACUUM (FULL, FREEZE) tercet.seal, tercet.entry, tercet.redo, tercet.journal, tercet.identity",
        "CLUSTER tercet.entry USING entry_pkey",
        "TRUNCATE tercet.proof, tercet.notice, tercet.witness, tercet.piece, tercet.schema_history",
    ];
    let (Dumped { database, mut process, .. }, life) = Dumped::with_life().await;
    for (seq, rewrite) in (3..).zip(REWRITES) {
        sql(&database, rewrite).await;
        write(&life, "k", seq).await;
        assert_eq!((read(&life, "k").await, loss(&life).await), (Some(seq), None), "{rewrite}");
    }
    sql(&database, "TRUNCATE tercet.key_count, tercet.key_count_change").await;
    process.outlive(life).await;
    let life = process.live().await;
    assert_eq!((read(&life, "k").await, loss(&life).await), (Some(5), None));
    assert_eq!(counted_keys(&database).await, 1);
}

async fn counted_keys(database: &str) -> i64 {
    let sum = "SELECT coalesce(sum(keys), 0)::bigint FROM tercet.key_count";
    sql(database, "").await.query_one(sum, &[]).await.unwrap().get(0)
}

#[tokio::test]
async fn a_schema_without_rows_gets_an_empty_store_unless_rows_are_being_restored() {
    let (dumped, _life) = Dumped::with_life().await;
    let [empty, restored] = [(); 2].map(|()| TestPostgres::shared().create_database());
    for database in [&empty, &restored] {
        assert!(dumped.restore(database, &["--schema-only"]).await);
    }
    let life = Process::new(&empty).live().await;
    assert_eq!(read(&life, "k").await, None);
    write(&life, "k", 1).await;

    let mut process = Process::new(&restored);
    let loading = sql(&restored, "BEGIN; LOCK tercet.entry IN ROW EXCLUSIVE MODE").await;
    assert!(process.why_unready().await.contains("has not finished"));
    loading.batch_execute("COMMIT").await.unwrap();
    let tables = loading.query(ALL_TABLES, &[]).await.unwrap();
    let tables =
        Vec::from_iter(tables.iter().map(|row| row.get::<_, &str>(0).replace("tercet.", "--table=")));
    let (early, late) = tables.split_at(tables.iter().position(|table| table == "--table=seal").unwrap());
    for part in [early, late] {
        let options = Vec::from_iter(part.iter().map(String::as_str).chain(["--data-only"]));
        assert!(dumped.restore(&restored, &options).await);
        if part == early {
            assert!(process.why_unready().await.contains("has not finished"));
        }
    }
    assert_eq!((read(&process.live().await, "k").await, counted_keys(&restored).await), (Some(1), 1));
}

#[tokio::test]
async fn a_restore_into_a_started_store_is_refused_with_the_command_that_mends_it() {
    let (dumped, _life) = Dumped::with_life().await;
    let database = TestPostgres::shared().create_database();
    let mut process = Process::new(&database);
    let life = process.live().await;
    assert!(!dumped.restore(&database, &[]).await);
    expect_end(&mut process, life, put("new", 1)).await;
    let Err(RunError::Store(refusal)) = Process::new(&database).try_to_live().await else {
        panic!("it is refused")
    };
    let why = process.why_unready().await;
    assert!(why.contains("mixed") && why.ends_with(&refusal.to_string()), "{why}");

    let options = command_in(&why, "pg_restore")
        .split(' ')
        .filter(|word| word.starts_with("--") && !word.contains("URL"));
    assert!(dumped.restore(&database, &Vec::from_iter(options)).await);
    let life = process.live().await;
    assert_eq!(read(&life, "k").await, Some(1));
    assert!(loss(&life).await.is_some_and(|cause| cause.contains("other data")));
}

#[tokio::test]
async fn rows_that_are_replaced_in_one_transaction_end_the_life_and_are_served() {
    const COPY: &str = "CREATE TEMPORARY TABLE \"TABLE_NAME\" AS TABLE TABLE_NAME";
    const COPY_BACK: &str = "INSERT INTO TABLE_NAME OVERRIDING SYSTEM VALUE TABLE \"TABLE_NAME\"";
    let (Dumped { database, mut process, .. }, life) = Dumped::with_life().await;
    let copies = for_each_table(&database, COPY).await;
    let restorer = sql(&database, &format!("BEGIN ISOLATION LEVEL REPEATABLE READ; {copies}; COMMIT")).await;
    write(&life, "k", 3).await;
    let deletions = for_each_table(&database, "DELETE FROM TABLE_NAME").await;
    let restore = format!(
        "{}; {deletions}; {}",
        for_each_table(&database, "LOCK TABLE_NAME IN EXCLUSIVE MODE NOWAIT").await,
        for_each_table(&database, COPY_BACK).await
    );
    while restorer.batch_execute(&restore).await.is_err_and(|error| {
        assert_eq!(error.code(), Some(&SqlState::LOCK_NOT_AVAILABLE), "{error:?}");
        true
    }) {}
    expect_end(&mut process, life, get("k")).await;
    let life = process.live().await;
    assert_eq!(read(&life, "k").await, Some(2));
    assert!(loss(&life).await.is_some_and(|cause| cause.contains("gone back")));
}

#[tokio::test]
async fn an_idle_standby_is_sent_only_what_has_changed() {
    /// The most bytes for one try of the lock. At four tries a second, that is 0.7 GB a month.
    const BYTES_PER_POLL_MAX: usize = 64;
    let (relay, database) = (Relay::to(TestPostgres::shared()), TestPostgres::shared().create_database());
    let mut holder = Process::new(&database);
    let _life = holder.live().await;
    holder.sole.publish(&"long".repeat(1_000)).await.unwrap();
    let store =
        PostgresStore::sole(&Process::new(&through(&[relay.dir.path()], &database)).config, None).unwrap();
    let candidate = store.candidate().await.unwrap();
    let received = async || {
        for _ in 0..8 {
            assert_eq!(candidate.try_lock().await.unwrap().1.unwrap().len(), 4_000);
        }
        assert!(matches!(candidate.schema().await.unwrap(), Schema::Used(_)));
        relay.received_bytes.load(Ordering::Relaxed)
    };
    let (first, second) = (received().await, received().await);
    assert!(second - first < 8 * BYTES_PER_POLL_MAX, "{}", second - first);
}

#[tokio::test]
async fn the_note_passes_between_this_release_and_the_last_one() {
    const GO_BACK: &str = "DROP TABLE tercet.seal, tercet.notice; DROP FUNCTION tercet.break_seal CASCADE; \
         DROP VIEW tercet.kv CASCADE; DELETE FROM tercet.schema_history WHERE version >= 19; \
         CREATE OR REPLACE FUNCTION tercet.schema_version() RETURNS integer LANGUAGE sql AS 'SELECT 18'";
    const PUBLISH: &str = "SELECT pg_advisory_lock(x'746572636574'::bigint); DO $$ BEGIN EXECUTE format( \
         'COMMENT ON INDEX tercet.proof_pkey IS ''%s/%s old''', \
         (SELECT oid FROM pg_database WHERE datname = current_database()), \
         extract(epoch FROM pg_postmaster_start_time())); END $$";
    const COMMENT: &str = "SELECT obj_description('tercet.proof_pkey'::regclass, 'pg_class')";
    let (Dumped { database, mut process, .. }, life) = Dumped::with_life().await;
    process.sole.stop(life).await.unwrap();
    let old = sql(&database, &format!("{PUBLISH}; {GO_BACK}")).await;
    let comment = async || old.query_one(COMMENT, &[]).await.unwrap().get::<_, String>(0);
    let (mut new, before) = (Process::new(&database), comment().await);
    assert!(matches!(new.why_waiting().await, Waiting::Lock { note: Some(note), .. } if note == "old"));

    old.batch_execute("SELECT pg_advisory_unlock_all()").await.unwrap();
    let life = new.live().await;
    assert_eq!((read(&life, "k").await, new.sole.last_note()), (Some(2), Some("old")));
    new.sole.publish("new").await.unwrap();
    assert_eq!(comment().await, before.replace("old", "new"));
}

#[tokio::test]
async fn event_triggers_keep_their_search_path_and_hear_nothing_of_a_later_start() {
    const LOG: &str = "CREATE TABLE ddl_log (tag text); GRANT ALL ON ddl_log TO public; \
         CREATE FUNCTION log_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO ddl_log VALUES (tg_tag); END'; \
         CREATE EVENT TRIGGER log_ddl ON ddl_command_start EXECUTE FUNCTION log_ddl()";
    let database = TestPostgres::shared().create_database();
    let admin = sql(&TestPostgres::shared().as_superuser(&database), LOG).await;
    for (change, sends_ddl) in
        [("", true), ("ALTER TABLE tercet.redo DISABLE TRIGGER USER", true), ("", false)]
    {
        admin.batch_execute(&format!("{change}; TRUNCATE ddl_log")).await.unwrap();
        let mut process = Process::new(&database);
        let life = process.live().await;
        process.sole.publish("here").await.unwrap();
        process.sole.stop(life).await.unwrap();
        assert_eq!(!admin.query("TABLE ddl_log", &[]).await.unwrap().is_empty(), sends_ddl, "{change}");
    }
}

#[tokio::test]
async fn nothing_is_created_under_a_publication_of_new_tables_without_consent() {
    for (preparation, scope) in
        [("", "FOR ALL TABLES"), ("CREATE SCHEMA tercet", "FOR TABLES IN SCHEMA tercet")]
    {
        let database = TestPostgres::shared().create_database();
        sql(&database, preparation).await;
        let publication = format!("CREATE PUBLICATION everything {scope}");
        let admin = sql(&TestPostgres::shared().as_superuser(&database), &publication).await;
        let Err(RunError::Store(refusal)) = Process::new(&database).try_to_live().await else {
            panic!("it is refused")
        };
        assert!(refusal.to_string().contains(scope), "{refusal}");
        assert_eq!(
            PostgresStore::new(&Process::new(&database).config).unwrap().open().await.err(),
            Some(refusal.clone())
        );
        let schemas = admin.query("SELECT FROM pg_namespace WHERE nspname = 'tercet'", &[]).await.unwrap();
        assert_eq!(schemas.is_empty(), preparation.is_empty());
        assert!(admin.query(ALL_TABLES, &[]).await.unwrap().is_empty());
        admin.batch_execute(command_in(&refusal.to_string(), "ALTER DATABASE")).await.unwrap();
        write(&Process::new(&database).live().await, "k", 1).await;
    }
}

#[tokio::test]
async fn a_restore_is_awaited_until_its_last_trigger_and_ends_an_unused_request() {
    const REQUEST: &str =
        "DROP SCHEMA tercet CASCADE; CREATE SCHEMA tercet; COMMENT ON SCHEMA tercet IS 'begin afresh'";
    const COMMENT: &str = "SELECT obj_description('tercet'::regnamespace, 'pg_namespace')";
    let (mut dumped, life) = Dumped::with_life().await;
    dumped.process.sole.stop(life).await.unwrap();
    let client = sql(&dumped.database, REQUEST).await;
    assert!(dumped.restore(&dumped.database, &["--schema=tercet"]).await);
    client.batch_execute("DROP TRIGGER seal_truncated ON tercet.tail").await.unwrap();
    assert!(dumped.process.why_unready().await.contains("has not finished"));

    client.batch_execute("SELECT tercet.restore_triggers()").await.unwrap();
    assert_eq!(read(&dumped.process.live().await, "k").await, Some(1));
    assert_eq!(client.query_one(COMMENT, &[]).await.unwrap().get::<_, Option<&str>>(0), None);
}
