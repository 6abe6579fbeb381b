//! A worker under settings and changes of its schema that an administrator may make. `worker/SCHEMA.md` lists them.

use std::assert_matches;

use tercet_common::PartitionId;

use super::super::client;
use super::super::connect::Target;
use super::*;
use crate::store::{RingRegister, ScrubShare};

const ALL: ScrubShare = ScrubShare { partition: PartitionId::MIN, nth: 0, of: 1 };

async fn live_keys(store: &PostgresStore) -> u64 {
    let counts = store.count(PartitionId::all().collect(), [].into(), UnixMillis(0)).await.unwrap();
    counts.values().map(|count| count.live).sum()
}

async fn show(client: &client::Client, name: &str) -> String {
    client.query_one("SELECT current_setting($1)", &[&name]).await.unwrap().get(0)
}

#[tokio::test]
async fn settings_of_the_database_and_the_connection_string_are_overridden_on_every_connection() {
    let overridden = [
        ("search_path", "public", "pg_catalog"),
        ("statement_timeout", "19s", "20s"),
        ("idle_in_transaction_session_timeout", "19s", "20s"),
        ("default_transaction_isolation", "serializable", "read committed"),
        ("exit_on_error", "on", "off"),
        ("row_security", "on", "off"),
        ("standard_conforming_strings", "off", "on"),
        ("array_nulls", "off", "on"),
        ("transform_null_equals", "on", "off"),
        ("bytea_output", "escape", "hex"),
        ("enable_indexscan", "off", "on"),
        ("plpgsql.extra_errors", "all", "none"),
    ];
    for is_in_connection_string in [false, true] {
        let (mut database, admin) = database().await;
        if is_in_connection_string {
            let options = overridden.map(|(name, value, _)| format!("-c {name}={value}"));
            database += &format!(" options='{}'", options.join(" "));
        } else {
            for (name, value, _) in overridden {
                alter_database(&admin, &format!("SET {name} = '{value}'")).await;
            }
        }
        let store = opened(&database).await;
        put(&store, row("k", 1, "v")).await;
        assert_eq!(read_one(&store, "k").await, Some(row("k", 1, "v")));
        let session = store.session().unwrap();
        let (writer, reader) = (session.writers.get().await.unwrap(), session.readers.get().await.unwrap());
        for client in [&session.control, &*writer, &*reader] {
            for (name, _, fixed) in overridden {
                assert_eq!(show(client, name).await, fixed, "{name}");
            }
        }
    }
}

#[tokio::test]
async fn the_replication_role_changes_neither_checksums_nor_counters() {
    let (database, admin) = database().await;
    alter_database(&admin, "SET session_replication_role = replica").await;
    let store = store(&database);
    let uuid = store.open().await.unwrap().identity.worker_uuid;
    store.keep_promises(vec![(PartitionId::MIN, promise(1, 2, 3))]).await.unwrap();
    store.keep_register(RingRegister::default()).await.unwrap();
    put(&store, row("k", 1, "v")).await;
    assert_eq!(live_keys(&store).await, 1);
    assert_eq!(store.check_files(ALL).await, Ok(()));
    assert_eq!(store.open().await.unwrap().identity.worker_uuid, uuid);
}

#[tokio::test]
async fn triggers_that_are_disabled_or_dropped_spoil_no_record_and_come_back() {
    let (database, admin) = database().await;
    let store = store(&database);
    let uuid = store.open().await.unwrap().identity.worker_uuid;
    for (keys, change) in [
        (1, "ALTER TABLE tercet.partition DISABLE TRIGGER ALL; ALTER TABLE tercet.entry DISABLE TRIGGER ALL"),
        (2, "DROP TRIGGER keep_checksum ON tercet.partition; DROP TRIGGER count_inserted ON tercet.entry"),
    ] {
        let promises = vec![(PartitionId::MIN, promise(1, keys, 3))];
        admin.batch_execute(change).await.unwrap();
        put(&store, row(&keys.to_string(), 1, "uncounted")).await;
        let kept = store.keep_promises(promises.clone()).await;
        assert!(matches!(kept, Err(StoreError::Failed(_))), "{change}: {kept:?}");
        assert!(matches!(store.probe_commit().await, Err(StoreError::Unreachable(_))), "{change}");

        assert_eq!(store.open().await.unwrap().identity.worker_uuid, uuid);
        store.keep_promises(promises).await.unwrap();
        store.probe_commit().await.unwrap();
        assert_eq!(live_keys(&store).await, keys, "{change}");
    }
}

#[tokio::test]
async fn a_publication_of_all_tables_fails_no_migration_and_no_statement() {
    const WITHOUT_IDENTITY: &str = "SELECT string_agg(relname, ' ') FROM pg_class AS c \
         WHERE relnamespace = 'tercet'::regnamespace AND relkind = 'r' AND relreplident <> 'f' \
           AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary)";
    let (database, admin) = database().await;
    admin.batch_execute("CREATE PUBLICATION everything FOR ALL TABLES").await.unwrap();
    alter_database(&admin, "SET tercet.allow_publication = on").await;
    let store = opened(&database).await;
    assert_eq!(admin.query_one(WITHOUT_IDENTITY, &[]).await.unwrap().get::<_, Option<&str>>(0), None);
    put(&store, row("k", 1, "v")).await;
    super::super::count::fold(&store.session().unwrap()).await.unwrap();
    assert_eq!(count(&admin, "key_count_change").await, 0);
    let closed =
        store.change(PartitionChange { closes_holes: true, ..PartitionChange::none(PartitionId::MIN) }).await;
    assert_matches!(closed, CommitOutcome::Committed { .. });

    admin.batch_execute("UPDATE tercet.partition SET promised.n = 7").await.unwrap();
    assert_matches!(store.open().await, Err(StoreError::Broken(_)));
    assert!(store.open().await.unwrap().was_rebuilt);
}

#[tokio::test]
async fn a_change_that_could_hide_rows_or_discard_writes_is_refused_until_it_is_undone() {
    let (database, admin) = database().await;
    let store = store(&database);
    let uuid = store.open().await.unwrap().identity.worker_uuid;
    for (change, named, undo) in [
        (
            "ALTER TABLE tercet.redo SET UNLOGGED",
            "tercet.redo is unlogged",
            "ALTER TABLE tercet.redo SET LOGGED",
        ),
        (
            "ALTER TABLE tercet.entry ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
            "row security on tercet.entry",
            // It does not apply to the table's owner any more.
            "ALTER TABLE tercet.entry NO FORCE ROW LEVEL SECURITY",
        ),
        (
            "CREATE RULE ignore AS ON DELETE TO tercet.hole DO INSTEAD NOTHING",
            "the rule ignore",
            "DROP RULE ignore ON tercet.hole",
        ),
        (
            "CREATE TRIGGER skip BEFORE UPDATE ON tercet.entry FOR EACH ROW \
             EXECUTE FUNCTION suppress_redundant_updates_trigger()",
            "the trigger skip",
            "DROP TRIGGER skip ON tercet.entry",
        ),
    ] {
        admin.batch_execute(change).await.unwrap();
        assert!(matches!(store.probe_commit().await, Err(StoreError::Unreachable(_))), "{change}");
        let reason = refusal(&store).await;
        assert!(reason.contains(named), "{reason}");
        assert_eq!(inspect(&config(&database)).await.unwrap().refusal, Some(reason));
        admin.batch_execute(undo).await.unwrap();
        assert_eq!(store.open().await.unwrap().identity.worker_uuid, uuid);
    }
}

#[tokio::test]
async fn a_setting_that_hides_damage_is_noticed_by_the_first_connection_that_gets_it() {
    let (database, admin) = database().await;
    let store = store(&database);
    for name in ["zero_damaged_pages", "ignore_checksum_failure"] {
        store.open().await.unwrap();
        let (session, mut earlier) = (store.session().unwrap(), Vec::new());
        alter_database(&admin, &format!("SET {name} = on")).await;
        while let Ok(client) = session.readers.get().await {
            assert_eq!(show(&client, name).await, "off");
            earlier.push(client);
        }
        store.lost().await;
        drop((session, earlier));
        assert!(refusal(&store).await.contains(name));
        alter_database(&admin, &format!("RESET {name}")).await;
    }
}

#[tokio::test]
async fn a_column_that_is_added_to_the_records_is_not_taken_for_damage() {
    let (database, admin) = database().await;
    let store = store(&database);
    let uuid = store.open().await.unwrap().identity.worker_uuid;
    admin.batch_execute("ALTER TABLE tercet.partition ADD COLUMN note text").await.unwrap();
    assert!(store.keep_promises(vec![(PartitionId::MIN, promise(1, 2, 3))]).await.is_err());
    assert!(refusal(&store).await.contains("the columns of tercet.partition"));
    admin.batch_execute("ALTER TABLE tercet.partition DROP COLUMN note").await.unwrap();
    let loaded = store.open().await.unwrap();
    assert_eq!((loaded.identity.worker_uuid, loaded.was_rebuilt), (uuid, false));
}

#[tokio::test]
async fn nothing_is_acknowledged_from_the_moment_that_a_reload_turns_fsync_off() {
    let server = tokio::task::spawn_blocking(|| TestPostgres::start(&[])).await.unwrap();
    let database = server.create_database();
    let admin = for_store(connect(&server.as_superuser(&database)).await);
    let reload = async |change: &str| {
        admin.batch_execute(&format!("ALTER SYSTEM {change}")).await.unwrap();
        admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
    };
    reload("SET synchronous_commit = remote_apply").await;
    until("the server has reloaded", async || show(&admin, "synchronous_commit").await == "remote_apply")
        .await;
    let store = opened(&database).await;
    let session = store.session().unwrap();

    reload("SET synchronous_commit = off").await;
    reload("SET fsync = off").await;
    until("the backend has reloaded", async || show(&session.control, "fsync").await == "off").await;
    assert_eq!(show(&session.control, "synchronous_commit").await, "remote_apply");
    let refused = Err(StoreError::Failed("fsync or full_page_writes is off in PostgreSQL".to_owned()));
    let promises = vec![(PartitionId::MIN, promise(1, 2, 3))];
    assert_eq!(store.keep_promises(promises.clone()).await, refused);
    assert_eq!(store.keep_register(RingRegister::default()).await, refused);
    assert_eq!(store.keep_lease(Duration::from_secs(1)).await, refused);
    until("the writers have reloaded", async || {
        let change = store.change(PartitionChange::none(PartitionId::MIN)).await;
        let commit = store.commit(batch([row("k", 1, "v")])).await;
        [change, commit].iter().all(|outcome| matches!(outcome, CommitOutcome::Aborted(_)))
    })
    .await;

    reload("RESET fsync").await;
    until("promises are kept again", async || store.keep_promises(promises.clone()).await.is_ok()).await;
}

#[tokio::test]
async fn a_standby_serves_no_read_wherever_the_address_leads() {
    let primary = tokio::task::spawn_blocking(|| TestPostgres::start(&[])).await.unwrap();
    let database = primary.create_database();
    opened(&database).await.close().await;
    let standby = primary.start_standby();
    let at = |hosts: String| database.replace(primary.socket_dir().to_str().unwrap(), &hosts);
    let listed =
        opened(&at(format!("{},{}", standby.socket_dir().display(), primary.socket_dir().display()))).await;
    put(&listed, row("k", 1, "v")).await;
    listed.close().await;

    // The link stands for a name in DNS, or a proxy.
    let dir = primary.private_dir();
    let link = dir.path().join("link");
    let lead_to = |server: &TestPostgres| {
        let _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink(server.socket_dir(), &link).unwrap();
    };
    lead_to(&primary);
    let config =
        Config { statement_timeout: Duration::from_secs(1), ..config(&at(link.display().to_string())) };
    let store = PostgresStore::new(&config).unwrap();
    until("the store opens", async || store.open().await.is_ok()).await;
    let replayed = connect(&at(standby.socket_dir().display().to_string())).await;
    let generation = async |client: &Client| -> i64 {
        client.query_one("SELECT boot_generation FROM tercet.identity", &[]).await.unwrap().get(0)
    };
    let admin = connect(&primary.as_superuser(&database)).await;
    until("the standby looks like the primary", async || {
        generation(&replayed).await == generation(&admin).await
    })
    .await;

    lead_to(&standby);
    let end_pools = "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = 'tercet' \
         AND pid NOT IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ExclusiveLock')";
    until("the store gives up waiting for a connection", async || {
        admin.query(end_pools, &[]).await.unwrap();
        let Ok(session) = store.session() else { return true };
        if let Ok(reader) = session.readers.get().await {
            let is_standby = reader.query_one("SELECT pg_is_in_recovery()", &[]).await;
            assert!(!is_standby.is_ok_and(|row| row.get(0)));
        }
        false
    })
    .await;
    lead_to(&primary);
    until("the store opens again", async || store.open().await.is_ok()).await;
    assert_eq!(read_one(&store, "k").await, Some(row("k", 1, "v")));
}

#[tokio::test]
async fn a_backend_that_has_lost_its_lock_or_its_statements_ends_the_session() {
    let (database, _) = database().await;
    let store = store(&database);
    for reset in ["SELECT pg_advisory_unlock_all()", "DEALLOCATE ALL"] {
        store.open().await.unwrap();
        store.session().unwrap().control.batch_execute(reset).await.unwrap();
        assert!(matches!(store.probe_commit().await, Err(StoreError::Unreachable(_))), "{reset}");
    }
}

#[tokio::test]
async fn a_server_on_macos_whose_commits_stay_in_the_drives_cache_is_refused() {
    const BECOME_A_MAC: &str = "ALTER FUNCTION pg_catalog.version() RENAME TO real_version; \
        CREATE FUNCTION pg_catalog.version() RETURNS text LANGUAGE sql AS $$ SELECT 'on aarch64-apple-darwin23' $$";
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    admin.batch_execute(BECOME_A_MAC).await.unwrap();
    if show(&for_store(admin), "wal_sync_method").await != "fsync_writethrough" {
        let reason = refusal(&store).await;
        assert!(reason.contains("wal_sync_method must be fsync_writethrough"), "{reason}");
        assert_eq!(inspect(&config(&database)).await.unwrap().refusal, Some(reason));
    }
}

#[test]
fn each_login_takes_the_password_that_its_file_holds() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let target = Target::new(&Config {
        postgres_password: Some("first".to_owned()),
        postgres_password_file: Some(file.path().to_owned()),
        ..config("host=/nowhere")
    })
    .unwrap();
    for (text, password) in [("second\r\n", "second"), ("", "first")] {
        std::fs::write(&file, text).unwrap();
        assert_eq!(target.dialer.password(&target.conninfo().endpoints[0]), Some(password.into()));
    }
}
