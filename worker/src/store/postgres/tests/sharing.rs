//! A worker that shares its role with an application, or its server with other workers.

use super::super::examine::examine;
use super::*;

#[tokio::test]
async fn an_application_with_the_workers_role_keeps_its_transaction() {
    let (database, _) = database().await;
    let application = connect(&database).await;
    let order =
        "BEGIN; CREATE SCHEMA shop; CREATE TABLE shop.orders AS SELECT 17; SELECT pg_advisory_lock(1)";
    application.batch_execute(order).await.unwrap();
    let store = opened(&database).await;
    application.batch_execute("SELECT FROM tercet.kv, tercet.journal").await.unwrap();
    store.open().await.unwrap();
    store.close().await;
    // This is how `tercet recover` takes a database over.
    examine(&config(&database)).await.unwrap().unwrap().store.open().await.unwrap();
    application.batch_execute("COMMIT; SELECT FROM shop.orders").await.unwrap();
}

#[tokio::test]
async fn a_predecessors_connections_are_ended_whatever_a_pooler_calls_them() {
    let (database, _) = migrated_database().await;
    let paused = opened(&database).await;
    let session = paused.session().unwrap();
    let pooled = [session.writers.get().await.unwrap(), session.readers.get().await.unwrap()];
    for client in &pooled {
        client.batch_execute("SET application_name = 'pooler'").await.unwrap();
    }
    session.control.batch_execute("SELECT pg_advisory_unlock_all()").await.unwrap();
    // A worker of release 0.7 takes no shared lock.
    let committing = connect(&format!("{database} application_name=pooler")).await;
    committing.batch_execute("BEGIN; DELETE FROM tercet.journal WHERE false").await.unwrap();

    let _successor = opened(&database).await;
    for client in &pooled {
        assert!(client.batch_execute("SELECT").await.is_err());
    }
    assert!(committing.batch_execute("SELECT").await.is_err());
}

#[tokio::test]
async fn stores_report_the_same_server_only_if_they_share_it() {
    let server_of = async |database: &str| opened(database).await.usage().server.unwrap();
    let shared = server_of(&migrated_database().await.0).await;
    assert_eq!(server_of(&migrated_database().await.0).await, shared);
    // Both servers are copies of one `initdb`, and so have the same system identifier.
    let other = tokio::task::spawn_blocking(|| TestPostgres::start(&[])).await.unwrap();
    assert_ne!(server_of(&other.create_database()).await, shared);
}

#[tokio::test]
async fn a_server_that_hides_its_system_identifier_is_used() {
    let (database, admin) = migrated_database().await;
    admin.batch_execute("REVOKE EXECUTE ON FUNCTION pg_control_system() FROM PUBLIC").await.unwrap();
    assert!(opened(&database).await.usage().server.is_some());
}

#[tokio::test]
async fn a_role_that_acts_as_its_group_ends_its_own_earlier_connections() {
    let (database, admin) = migrated_database().await;
    let member = "CREATE ROLE acting LOGIN NOINHERIT IN ROLE tercet; ALTER ROLE acting SET role = tercet";
    admin.batch_execute(member).await.unwrap();
    let database = format!("{database} user=acting");
    let paused = opened(&database).await;
    let session = paused.session().unwrap();
    let writer = session.writers.get().await.unwrap();
    session.control.batch_execute("SELECT pg_advisory_unlock_all()").await.unwrap();
    let _successor = opened(&database).await;
    assert!(writer.batch_execute("SELECT").await.is_err());
}

#[tokio::test]
async fn the_log_is_compressed_if_the_role_may_ask_for_it() {
    const SHOWN: &str =
        "SELECT setting, 'lz4' = ANY (enumvals) FROM pg_settings WHERE name = 'wal_compression'";
    let (database, admin) = migrated_database().await;
    let granted =
        "CREATE ROLE compressing LOGIN IN ROLE tercet; GRANT SET ON PARAMETER wal_compression TO compressing";
    admin.batch_execute(granted).await.unwrap();
    for (role, may) in [("tercet", false), ("compressing", true)] {
        let store = opened(&format!("{database} user={role}")).await;
        let shown =
            store.session().unwrap().writers.get().await.unwrap().query_one(SHOWN, &[]).await.unwrap();
        assert_eq!(shown.get::<_, &str>(0), if may && shown.get(1) { "lz4" } else { "off" });
        store.close().await;
        end_backends(&admin).await;
    }
}
