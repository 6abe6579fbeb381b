//! The store of a sole worker, in a database that belongs to an application or on a managed service.

use std::assert_matches;

use futures_util::future::join_all;
use tercet_monitoring::limit::HeldWrites;

use super::super::{bodies, fence, limit, vacuum};
use super::*;
use crate::sole::BYTES_MAX_MIN;

pub(super) async fn open_as_guest(database: &str) -> Result<PostgresStore, StoreError> {
    open_with(&config(database)).await
}

pub(super) async fn open_with(config: &Config) -> Result<PostgresStore, StoreError> {
    let store = PostgresStore::sole(config, Some(BYTES_MAX_MIN))?;
    let candidate = store.candidate().await?;
    until("the lock is free", async || candidate.try_lock().await.unwrap().0).await;
    store.appoint(candidate).await?;
    store.open().await?;
    Ok(store)
}

pub(super) async fn opened_as_guest(database: &str) -> PostgresStore {
    open_as_guest(database).await.unwrap()
}

pub(super) async fn number(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.unwrap().get(0)
}

/// Begins a transaction with the snapshot and the locks of `pg_dump`.
pub(super) async fn begin_dump(database: &str) -> Client {
    let dump = connect(database).await;
    let tables = "SELECT string_agg('tercet.' || tablename, ', ') FROM pg_tables WHERE schemaname = 'tercet'";
    let tables: String = dump.query_one(tables, &[]).await.unwrap().get(0);
    let begin = format!("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT; LOCK {tables} IN ACCESS SHARE MODE");
    dump.batch_execute(&begin).await.unwrap();
    dump
}

const SCHEMA_BYTES: &str = "SELECT sum(pg_total_relation_size(oid))::bigint FROM pg_class \
     WHERE relnamespace = 'tercet'::regnamespace AND relkind = 'r'";

/// Returns a value that PostgreSQL cannot compress.
pub(super) fn noise(len: usize) -> String {
    (0..len).map(|_| char::from(rand::random_range(b'!'..=b'~'))).collect()
}

/// Commits rows once the allowance has been told of all earlier ones, so that the outcome does not depend on timing.
async fn commit_measured(store: &PostgresStore, batch: CommitBatch) -> CommitOutcome {
    let session = store.session().unwrap();
    let sizes = limit::measure(&session).await.unwrap();
    session.monitor.change_allowance(|allowance, _| allowance.see(sizes));
    store.commit(batch).await
}

#[tokio::test]
async fn a_role_that_may_only_create_a_schema_changes_nothing_else() {
    const OUTSIDE: &str = "SELECT (SELECT count(*) FROM pg_depend WHERE refclassid = 'pg_namespace'::regclass \
           AND refobjid <> coalesce(to_regnamespace('tercet'), 0)) \
         + (SELECT count(*) FROM pg_extension) + (SELECT count(*) FROM pg_default_acl) \
         + (SELECT count(*) FROM pg_db_role_setting JOIN pg_database AS d ON d.oid = setdatabase \
            WHERE datname = current_database())";
    let (database, admin) = database().await;
    let name: String = admin.query_one("SELECT current_database()", &[]).await.unwrap().get(0);
    let mut setup = format!(
        "ALTER DATABASE {name} OWNER TO postgres; REVOKE ALL ON DATABASE {name} FROM PUBLIC; \
         GRANT CONNECT, CREATE ON DATABASE {name} TO tercet; REVOKE ALL ON SCHEMA public FROM PUBLIC; \
         CREATE TABLE public.entry (id integer)"
    );
    for setting in [
        "statement_timeout = '2s'",
        "idle_session_timeout = '2s'",
        "synchronous_commit = off",
        "default_transaction_isolation = serializable",
        "search_path = public",
    ] {
        setup += &format!("; ALTER ROLE tercet IN DATABASE {name} SET {setting}");
    }
    admin.batch_execute(&setup).await.unwrap();
    let before = number(&admin, OUTSIDE).await;

    let store = opened_as_guest(&database).await;
    put(&store, row("k", 1, "v")).await;
    store.probe_commit().await.unwrap();
    store.publish("it's here").await.unwrap();
    let session = store.session().unwrap();
    limit::make_room(&session, BYTES_MAX_MIN).await.unwrap();
    let writer = session.writers.get().await.unwrap();
    let shown = writer.query_one("SHOW synchronous_commit", &[]).await.unwrap();
    assert_eq!(shown.get::<_, &str>(0), "on");
    assert_eq!((store.symptoms(), number(&admin, OUTSIDE).await), (vec![], before));
}

#[tokio::test]
async fn six_connections_serve_beside_long_work_and_a_dump() {
    const CONNECTIONS: &str =
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND usename = 'tercet'";
    let (database, admin) = migrated_database().await;
    let _dump = begin_dump(&TestPostgres::shared().as_superuser(&database)).await;
    let store = opened_as_guest(&database).await;
    let session = store.session().unwrap();
    let _long =
        [session.writers.get_for_good().await.unwrap(), session.writers.get_for_good().await.unwrap()];
    let work = async |n: u64| {
        let key = n.to_string();
        log(&store, [row(&key, 1, "v")]).await;
        put(&store, row(&key, 2, "v")).await;
        assert_eq!(read_one(&store, &key).await, Some(row(&key, 2, "v")));
    };
    join_all((0..40).map(work)).await;
    until("the redo log is empty", async || count(&admin, "redo").await == 0).await;
    assert!(number(&admin, CONNECTIONS).await <= 6);
}

#[tokio::test]
async fn the_data_stops_growing_below_the_limit_and_deleting_ends_that() {
    let (database, admin) = migrated_database().await;
    let (store, value) = (opened_as_guest(&database).await, noise(500_000));
    let (mut keys, mut was_warned) = (0, false);
    while !store.usage().is_short_of_disk {
        was_warned =
            crate::symptoms::of_disk(store.usage()).is_some_and(|it| it.cause.contains("limit of 64 MiB"));
        let outcome = commit_measured(&store, batch([row(&keys.to_string(), 1, &value)])).await;
        assert_matches!(outcome, CommitOutcome::Committed { .. });
        keys += 1;
    }
    let bytes = number(&admin, SCHEMA_BYTES).await;
    assert!(was_warned && (45 << 20..56 << 20).contains(&bytes), "{was_warned}, {bytes}");
    // The last keys stay, so the files cannot shrink.
    for key in 0..keys / 2 {
        put(&store, Row { content: Content::Tombstone, ..row(&key.to_string(), 2, "") }).await;
    }
    until("the data may grow", async || !store.usage().is_short_of_disk).await;
}

#[tokio::test]
async fn dead_rows_beside_a_long_transaction_stay_within_the_limit() {
    for (len, is_logged) in [(500_000, false), (1_000, true)] {
        let (database, admin) = migrated_database().await;
        let (store, value) = (opened_as_guest(&database).await, noise(len));
        let dump = begin_dump(&database).await;
        let mut seq = 0;
        let mut overwrite = async || {
            seq += 1;
            let rows = (0..500_000 / len).map(|key| row(&key.to_string(), seq, &value));
            commit_measured(&store, if is_logged { known(rows) } else { batch(rows) }).await
        };
        let limit = || store.usage().limit.unwrap();
        let mut holds = Vec::new();
        let refused = loop {
            match overwrite().await {
                CommitOutcome::Committed { .. } => holds.push(limit().held),
                outcome => break outcome,
            }
        };
        assert_matches!(refused, CommitOutcome::Aborted(StoreError::DiskFull(_)));
        // Each reserve is 4 MiB, of which one commit takes up to 2 with its logged rows.
        assert!(holds.contains(&HeldWrites::Growing), "deletions have a reserve: {holds:?}");
        assert!(holds.contains(&HeldWrites::All), "writes that were accepted have a reserve: {holds:?}");
        until("the snapshot is known to last", async || limit().refused() == HeldWrites::All).await;
        assert!(number(&admin, SCHEMA_BYTES).await <= BYTES_MAX_MIN.cast_signed());
        assert!(read_one(&store, "0").await.is_some() && store.probe_commit().await.is_ok());

        drop(dump);
        until("the data may grow", async || limit().held == HeldWrites::None).await;
        assert!(!store.usage().is_short_of_disk);
        assert_matches!(overwrite().await, CommitOutcome::Committed { .. });
    }
}

#[tokio::test]
async fn vacuums_pause_while_a_snapshot_makes_them_futile() {
    const VACUUMS: &str = "SELECT pg_stat_get_vacuum_count('tercet.redo'::regclass)";
    let (database, admin) = migrated_database().await;
    let store = opened_as_guest(&database).await;
    let (session, dump) = (store.session().unwrap(), begin_dump(&database).await);
    let commits = "DO $$ BEGIN FOR n IN 1..1100 LOOP SET LOCAL synchronous_commit = off; PERFORM txid_current(); COMMIT; \
         END LOOP; END $$";
    admin.batch_execute(commits).await.unwrap();
    let is_futile = async || store.probe_commit().await.is_ok() && session.monitor.is_vacuum_futile();
    until("the snapshot has lasted", is_futile).await;
    admin
        .batch_execute(
            "INSERT INTO tercet.redo (seq, rows) SELECT -n, '' FROM generate_series(1, 10000) AS n",
        )
        .await
        .unwrap();
    admin.batch_execute("SELECT pg_stat_force_next_flush()").await.unwrap();
    let before = number(&admin, VACUUMS).await;
    vacuum::vacuum(&session, Duration::ZERO).await.unwrap();
    assert_eq!(number(&admin, VACUUMS).await, before);

    drop(dump);
    until("the snapshot is gone", async || !is_futile().await).await;
    vacuum::vacuum(&session, Duration::ZERO).await.unwrap();
    assert!(number(&admin, VACUUMS).await > before);
}

#[tokio::test]
async fn a_commit_that_is_cancelled_before_the_standby_has_it_is_unknown() {
    const CANCEL: &str = "SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep' \
         AND query LIKE '%INSERT INTO tercet.journal%'";
    // This setting would hide the warning that tells of the cancellation.
    let server = tokio::task::spawn_blocking(|| TestPostgres::start(&["client_min_messages=error"]));
    let server = server.await.unwrap();
    let databases = [server.create_database(), server.create_database()];
    let stores = [opened(&databases[0]).await, opened_as_guest(&databases[1]).await];
    let admin = connect(&server.as_superuser(&databases[0])).await;
    admin.batch_execute("ALTER SYSTEM SET synchronous_standby_names = 'absent'").await.unwrap();
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    // Commits wait only once the checkpointer has read the setting, which it does before it serves a request.
    until("the setting is read", async || {
        let setting = admin.query_one("SHOW synchronous_standby_names", &[]).await.unwrap();
        setting.get::<_, &str>(0) == "absent"
    })
    .await;
    admin.batch_execute("CHECKPOINT; CHECKPOINT").await.unwrap();
    for store in stores {
        let cancel = until("the commit waits", async || number(&admin, CANCEL).await > 0);
        let (outcome, ()) = join(store.commit(batch([row("k", 1, "v")])), cancel).await;
        assert_matches!(outcome, CommitOutcome::Unknown(StoreError::Unreachable(_)));
        store.lost().await;
    }
}

#[tokio::test]
async fn fsync_may_be_off_only_where_the_storage_makes_commits_durable() {
    let server = tokio::task::spawn_blocking(|| TestPostgres::start(&["fsync=off", "full_page_writes=off"]));
    let server = server.await.unwrap();
    let neon = "DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET neon.safekeepers = ''a:5454''', current_database()); END $$";
    let aurora = "CREATE FUNCTION pg_catalog.aurora_version() RETURNS text RETURN '16.4.0'";
    for service in [neon, aurora] {
        let database = server.create_database();
        assert!(
            open_as_guest(&database).await.is_err_and(|error| error.to_string().contains("fsync is off"))
        );
        connect(&server.as_superuser(&database)).await.batch_execute(service).await.unwrap();
        assert!(refusal(&store(&database)).await.contains("fsync is off"));
        let store = opened_as_guest(&database).await;
        put(&store, row("k", 1, "v")).await;
        store.probe_commit().await.unwrap();
        assert!(!store.usage().lacks_durability);
    }
}

/// What a sole worker sees of a restore into its database.
const REPLACE: &str =
    "ALTER TABLE tercet.journal RENAME TO former; CREATE TABLE tercet.journal (LIKE tercet.former)";

#[tokio::test]
async fn logged_rows_that_have_waited_for_a_restore_stay_out_of_its_tables() {
    const WRITERS: &str = "SELECT count(*) FROM pg_locks WHERE relation = 'tercet.entry'::regclass AND mode = 'RowExclusiveLock' \
         AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";
    let (database, admin) = migrated_database().await;
    let (store, restore) = (opened_as_guest(&database).await, connect(&database).await);
    let (session, later) = (store.session().unwrap(), row("k", 1, "v"));
    let partitions = [later.key.partition()];
    restore.batch_execute("BEGIN; LOCK tercet.entry").await.unwrap();
    log(&store, [later]).await;
    let restored = async {
        until("the row waits for the table", async || number(&admin, WRITERS).await > 0).await;
        restore.batch_execute(&format!("{REPLACE}; COMMIT")).await.unwrap();
        until("its statement has ended", async || number(&admin, WRITERS).await == 0).await;
    };
    let _ = join(redo::settle(&session, &partitions), restored).await;
    assert_eq!(count(&admin, "entry").await, 0);
}

#[tokio::test]
async fn background_statements_change_only_the_tables_that_their_connection_is_bound_to() {
    const ROWS: &str = "INSERT INTO tercet.redo (seq, rows) VALUES (1, ''); \
         INSERT INTO tercet.piece (partition, key_hash, body, nth, data) VALUES (0, 'sixteen_bytes___', 'sixteen_bytes___', 0, 'v')";
    const ONE: &str = "'{1}', '{1}', '{1}', '{1}'";
    const ID: &str = "'{sixteen_bytes___}'";
    let (database, admin) = migrated_database().await;
    opened(&database).await.close().await;
    admin.batch_execute(ROWS).await.unwrap();
    let journal = number(&admin, "SELECT 'tercet.journal'::regclass::bigint").await as u32;
    let seal = number(&admin, "SELECT xmin::text::bigint FROM tercet.seal").await;
    let entry = format!(
        "'{{0}}', {ID}, '{{k}}', {ONE}, '{{c}}', '{{1}}', '{{v}}', '{{NULL}}', '{{0}}', '{{NULL}}', '{{NULL}}', '{{NULL}}'"
    );
    for (sql, arguments) in [
        (commit::INSERT_ROWS.as_str(), entry.clone()),
        (commit::UPSERT_ROWS.as_str(), format!("{entry}, '{{}}'")),
        (redo::TRIM, "2, 1, 0".to_owned()),
        (checkpoint::CHECKPOINT, format!("1, '{{0}}', '{{c}}', {ONE}")),
        (bodies::DROP, format!("'{{0}}', {ID}, {ID}, {ID}")),
    ] {
        admin.batch_execute(&format!("DEALLOCATE ALL; PREPARE it AS {sql}")).await.unwrap();
        for bound in [(journal, seal), (journal + 1, seal), (journal, seal + 1)] {
            let binding = fence::Binding { journal: bound.0, seal: bound.1 };
            let run = format!("BEGIN; {}; EXECUTE it ({arguments})", binding.statement());
            admin.batch_execute(&run).await.unwrap();
            let has_written = number(&admin, "SELECT count(pg_current_xact_id_if_assigned())").await > 0;
            assert_eq!(has_written, bound == (journal, seal), "{sql}");
            admin.batch_execute("ROLLBACK").await.unwrap();
        }
    }
}

#[tokio::test]
async fn nothing_is_committed_to_a_journal_that_a_restore_has_replaced() {
    let (database, admin) = migrated_database().await;
    let store = opened_as_guest(&database).await;
    put(&store, row("k", 1, "v")).await;
    connect(&database).await.batch_execute(REPLACE).await.unwrap();
    let outcome = store.commit(batch([row("k", 2, "v")])).await;
    assert_matches!(outcome, CommitOutcome::Aborted(StoreError::Unreachable(_)));
    assert_eq!(count(&admin, "journal").await, 0);
    assert!(store.check_lock().await.is_err());
    assert!(matches!(store.open().await, Err(StoreError::Unreachable(_))), "one lock has one life");
}

#[tokio::test]
async fn a_few_dead_rows_at_the_end_of_a_log_do_not_keep_its_file_long() {
    const APPEND: &str = "INSERT INTO tercet.redo (seq, rows) SELECT -n, repeat('v', 1000)::bytea FROM generate_series(1, 7000) AS n";
    let (database, admin) = migrated_database().await;
    let store = opened_as_guest(&database).await;
    let session = store.session().unwrap();
    admin.batch_execute(APPEND).await.unwrap();
    for deleted in ["seq > -7000", "true"] {
        admin.batch_execute(&format!("DELETE FROM tercet.redo WHERE {deleted}")).await.unwrap();
        limit::make_room(&session, BYTES_MAX_MIN).await.unwrap();
    }
    // Another test's transaction on the same server can keep a row from one vacuum.
    until("the file is empty", async || {
        limit::make_room(&session, BYTES_MAX_MIN).await.unwrap();
        number(&admin, "SELECT pg_relation_size('tercet.redo')").await == 0
    })
    .await;
}

#[tokio::test]
async fn a_burst_of_writes_fills_the_redo_log_only_to_a_part_of_the_limit() {
    let (database, _admin) = migrated_database().await;
    let (store, value) = (opened_as_guest(&database).await, noise(1_000));
    for seq in 1..20 {
        log(&store, (0..500).map(|key| row(&key.to_string(), seq, &value))).await;
        assert!(store.session().unwrap().redo.memtable().log_bytes() < 5 << 20);
    }
    assert_eq!(read_one(&store, "0").await, Some(row("0", 19, &value)));
}
