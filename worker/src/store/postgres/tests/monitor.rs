//! Tests of how a running worker reacts to the actions of administrators and other sessions on its database.

use std::assert_matches;
use std::time::Instant;

use tercet_monitoring::symptom::Name;

use super::super::Monitor;
use super::*;
use crate::store::RingRegister;

/// The symptoms if the database stays as it is for an hour.
async fn lasting(store: &PostgresStore) -> Vec<Name> {
    store.probe_commit().await.unwrap();
    let session = store.session().unwrap();
    let looked = session.control.query_one(&session.statements.as_ref().unwrap().look, &[]).await.unwrap();
    store.monitor.see(&looked, Instant::now() + Duration::from_hours(1));
    store.symptoms().iter().map(|symptom| symptom.name).collect()
}

#[tokio::test]
async fn locks_snapshots_and_settings_are_named_while_they_last() {
    let server = tokio::task::spawn_blocking(|| TestPostgres::start(&[])).await.unwrap();
    let database = server.create_database();
    let (store, admin) = (opened(&database).await, connect(&server.as_superuser(&database)).await);
    let run = async |sql| admin.batch_execute(sql).await.unwrap();
    assert_eq!(lasting(&store).await, []);

    run("BEGIN; LOCK tercet.entry IN SHARE MODE").await;
    store.probe_commit().await.unwrap();
    assert_eq!(store.symptoms(), []);
    assert_eq!(lasting(&store).await, [Name::TableLocked]);

    run("COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE tercet.entry").await;
    assert_eq!(lasting(&store).await, []);
    let commits = "DO 'BEGIN FOR n IN 0..1000 LOOP PERFORM txid_current(); COMMIT; END LOOP; END'";
    connect(&database).await.batch_execute(commits).await.unwrap();
    assert_eq!(lasting(&store).await, [Name::VacuumBlocked]);

    for sql in ["COMMIT", "ALTER SYSTEM SET full_page_writes = off", "SELECT pg_reload_conf()"] {
        run(sql).await;
    }
    until("the setting is noticed", async || lasting(&store).await == [Name::DurabilityOff]).await;
    assert!(store.usage().lacks_durability);
    assert!(store.keep_register(RingRegister::default()).await.is_err());
    assert!(store.keep_lease(Duration::from_secs(1)).await.is_err());
}

#[tokio::test]
async fn a_truncated_table_becomes_a_hole_and_a_vacuumed_one_does_not() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    put(&store, row("k", 1, "v")).await;
    until("the row is in the table", async || count(&admin, "entry").await == 1).await;
    admin.batch_execute("VACUUM FULL tercet.entry").await.unwrap();
    store.probe_commit().await.unwrap();

    admin.batch_execute("TRUNCATE tercet.entry").await.unwrap();
    until("the store is lost", async || store.probe_commit().await.is_err()).await;
    assert_matches!(store.open().await, Err(StoreError::Broken(_)));
    assert!(store.open().await.unwrap().partitions.iter().all(|partition| !partition.holes.is_empty()));
}

#[tokio::test]
async fn a_truncation_is_noticed_although_the_worker_was_not_running() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    put(&store, row("k", 1, "v")).await;
    until("the row is in the table", async || count(&admin, "entry").await == 1).await;
    store.close().await;
    admin.batch_execute("TRUNCATE tercet.entry").await.unwrap();

    let next = PostgresStore { monitor: Arc::new(Monitor::new(0)), ..store };
    assert_matches!(next.open().await, Err(StoreError::Broken(_)));
    assert!(next.open().await.unwrap().partitions.iter().all(|partition| !partition.holes.is_empty()));
}

#[tokio::test]
async fn a_read_only_session_is_not_ended_whatever_its_application_name() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    admin.batch_execute("CREATE ROLE analyst LOGIN").await.unwrap();
    let reader = connect(&format!("{database} user=analyst")).await;
    for name in ["tercet-dashboard", "tercet 0123456789abcdef w1"] {
        reader.batch_execute(&format!("SET application_name = '{name}'")).await.unwrap();
        store.open().await.unwrap();
        reader.batch_execute("SELECT 1").await.unwrap();
    }
}
