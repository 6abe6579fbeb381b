//! What a cluster's worker does when somebody empties its tables, or makes its schema from a dump.

use std::assert_matches;

use super::super::examine::{examine, rebuild_records};
use super::super::{footprint, survey};
use super::*;

/// Opens a store whose table has the key `k`, and returns it with the uuid of its data.
async fn filled(database: &str) -> (PostgresStore, String) {
    let store = store(database);
    let uuid = store.open().await.unwrap().identity.worker_uuid;
    put(&store, row("k", 1, "v")).await;
    (store, uuid)
}

/// Opens a store as its worker would, which tries again after a finding.
async fn reopened(store: &PostgresStore) -> crate::store::Loaded {
    match store.open().await {
        Err(StoreError::Broken(_)) => store.open().await.unwrap(),
        opened => opened.unwrap(),
    }
}

#[tokio::test]
async fn after_a_cleaner_nothing_is_acknowledged_and_the_worker_vouches_only_for_what_is_left() {
    const ALL: &str =
        "TRUNCATE tercet.identity, tercet.partition, tercet.entry, tercet.journal, tercet.seal, tercet.proof";
    for (cleaner, keeps_identity, has_holes, keeps_key) in [
        ("DELETE FROM tercet.entry", true, true, false),
        ("TRUNCATE tercet.journal", true, false, true),
        ("TRUNCATE tercet.identity", false, false, true),
        (ALL, false, false, false),
    ] {
        let (database, admin) = migrated_database().await;
        let (store, uuid) = filled(&database).await;
        let journal_seq = store.usage().journal_seq;
        admin.batch_execute(cleaner).await.unwrap();
        let outcome = store.commit(batch([row("new", 2, "v")])).await;
        assert!(matches!(outcome, CommitOutcome::Aborted(_)), "{cleaner}: {outcome:?}");
        assert!(store.probe_commit().await.is_err(), "{cleaner}");

        let loaded = reopened(&store).await;
        assert_eq!(loaded.identity.worker_uuid == uuid, keeps_identity, "{cleaner}");
        assert!(!keeps_identity || loaded.identity.journal_seq >= journal_seq, "{cleaner}");
        assert!(loaded.partitions.iter().all(|it| it.holes.is_empty() != has_holes), "{cleaner}");
        assert_eq!(read_one(&store, "k").await.is_some(), keeps_key, "{cleaner}");
        put(&store, row("new", 2, "v")).await;
    }
}

#[tokio::test]
async fn a_truncation_is_noticed_although_the_worker_was_stopped_and_its_triggers_disabled() {
    let (database, admin) = migrated_database().await;
    filled(&database).await.0.close().await;
    admin
        .batch_execute("ALTER TABLE tercet.entry DISABLE TRIGGER ALL; DELETE FROM tercet.entry")
        .await
        .unwrap();
    assert!(reopened(&store(&database)).await.partitions.iter().all(|partition| !partition.holes.is_empty()));
}

#[tokio::test]
async fn deleting_one_of_several_keys_by_hand_leaves_the_seal_whole() {
    let (database, admin) = migrated_database().await;
    let (store, _) = filled(&database).await;
    put(&store, row("other", 2, "v")).await;
    admin
        .batch_execute("DELETE FROM tercet.entry WHERE key = 'other'; DELETE FROM tercet.redo")
        .await
        .unwrap();
    store.probe_commit().await.unwrap();
}

#[tokio::test]
async fn a_mixture_of_two_stores_is_refused() {
    // The second statement is all that is certain to succeed of an earlier release's dump.
    for load in ["INSERT INTO tercet.seal TABLE tercet.seal", "COPY tercet.conflict FROM '/dev/null'"] {
        let (database, admin) = migrated_database().await;
        let (store, _) = filled(&database).await;
        admin.batch_execute(load).await.unwrap();
        assert!(store.probe_commit().await.is_err(), "{load}");
        assert!(refusal(&store).await.contains("pg_restore --clean"), "{load}");
    }
}

#[tokio::test]
async fn an_earlier_releases_schema_without_rows_gets_an_empty_store() {
    for (version, history) in
        [(18, "TRUNCATE tercet.schema_history"), (16, "TRUNCATE tercet.schema_history"), (14, "")]
    {
        let database = TestPostgres::shared().create_database();
        let mut client = connect(&database).await;
        client.batch_execute("CREATE SCHEMA tercet").await.unwrap();
        let mut runner =
            migrate::embedded::migrations::runner().set_target(refinery::Target::Version(version));
        runner.set_migration_table_name("tercet.schema_history").run_async(&mut client).await.unwrap();
        client.batch_execute(&format!("TRUNCATE tercet.partition, tercet.proof; {history}")).await.unwrap();
        let (store, uuid) = filled(&database).await;
        assert_eq!(store.open().await.unwrap().identity.worker_uuid, uuid);
        assert_eq!(count(&client, "schema_history").await, 21);
    }
}

#[tokio::test]
async fn the_workers_own_deletions_without_triggers_are_not_taken_for_a_cleaner() {
    let (database, admin) = migrated_database().await;
    let (store, _) = filled(&database).await;
    admin.batch_execute("ALTER TABLE tercet.entry DISABLE TRIGGER ALL").await.unwrap();
    put(&store, Row { content: Content::Tombstone, ..row("k", 2, "") }).await;
    assert!(!store.open().await.unwrap().was_rebuilt);
}

#[tokio::test]
async fn flushed_rows_are_deleted_only_once_the_triggers_are_back() {
    let (database, admin) = migrated_database().await;
    let (store, _) = filled(&database).await;
    let (session, newer) = (store.session().unwrap(), row("k", 2, ""));
    admin.batch_execute("ALTER TABLE tercet.entry DISABLE TRIGGER ALL").await.unwrap();
    let flushes = vec![(newer.key.partition(), newer.ballot, VectorClock::new())];
    store.commit(CommitBatch { flushes, ..CommitBatch::default() }).await;
    until("the session ends", async || session.lost.check().is_err()).await;
    assert!(!store.open().await.unwrap().was_rebuilt);
    until("flushed rows are deleted", async || count(&admin, "entry").await == 0).await;
}

#[tokio::test]
async fn a_recovery_takes_no_emptied_or_mixed_database_for_a_whole_copy() {
    let (database, admin) = migrated_database().await;
    let config = config(&database);
    assert!(examine(&config).await.unwrap().is_none());
    filled(&database).await.0.close().await;
    admin.batch_execute("TRUNCATE tercet.entry").await.unwrap();
    assert_matches!(examine(&config).await.err(), Some(StoreError::Broken(_)));

    rebuild_records(&config).await.unwrap();
    let examined = examine(&config).await.unwrap().unwrap();
    assert!(examined.loaded.partitions.iter().all(|partition| !partition.holes.is_empty()));
    examined.store.close().await;

    admin.batch_execute("INSERT INTO tercet.seal TABLE tercet.seal").await.unwrap();
    assert_matches!(examine(&config).await.err(), Some(StoreError::Refused(why)) if why.contains("mixed"));
}

#[tokio::test]
async fn leftovers_are_not_deleted_from_tables_that_a_restore_has_filled() {
    let (database, admin) = migrated_database().await;
    let (store, _) = filled(&database).await;
    admin.batch_execute("DELETE FROM tercet.seal; INSERT INTO tercet.seal DEFAULT VALUES").await.unwrap();
    let partitions = [row("k", 1, "v").key.partition()];
    assert_eq!(leftovers::drop_leftovers(&store.session().unwrap(), &partitions, 10).await, Ok(0));
    assert_eq!(count(&admin, "entry").await, 1);
}

#[tokio::test]
async fn a_measurement_that_has_waited_for_a_dropped_table_fails_without_a_panic() {
    const WAITING: &str = "SELECT FROM pg_stat_activity WHERE datname = current_database() \
         AND wait_event_type = 'Lock' AND query LIKE '%pg_total_relation_size(''tercet.piece'')%'";
    let (database, admin) = migrated_database().await;
    let (store, restorer) = (opened(&database).await, connect(&database).await);
    let session = store.session().unwrap();
    restorer.batch_execute("BEGIN; DROP TABLE tercet.piece CASCADE").await.unwrap();
    let finish = async {
        until("both wait", async || admin.query(WAITING, &[]).await.unwrap().len() >= 2).await;
        restorer.batch_execute("COMMIT").await.unwrap();
    };
    let (files, footprint, ()) =
        tokio::join!(survey::files(&session), footprint::measure(&session.readers), finish);
    assert!(files.is_err() && footprint.is_err());
}

#[tokio::test]
async fn a_commit_reads_the_seal_once_for_all_its_rows() {
    let (database, _) = migrated_database().await;
    let store = opened(&database).await;
    let writer = store.session().unwrap().writers.get().await.unwrap();
    let arguments = ["NULL"; 21].join(", ");
    writer.batch_execute(&format!("PREPARE committing AS {}", *commit::COMMIT_ROWS)).await.unwrap();
    let plan = writer.query(&format!("EXPLAIN EXECUTE committing ({arguments})"), &[]).await.unwrap();
    let plan = Vec::from_iter(plan.iter().map(|line| line.get::<_, &str>(0)));
    let before_scans = plan.windows(2).filter(|lines| lines[1].contains("on seal")).map(|lines| lines[0]);
    let are_initial = Vec::from_iter(before_scans.map(|line| line.contains("InitPlan")));
    assert_eq!(are_initial, [true; 2], "one for the journal, and one for the rows: {plan:#?}");
}

#[tokio::test]
#[ignore = "slow: starts a server of its own"]
async fn a_logical_replica_is_served_although_the_worker_has_truncated_tables_of_the_original() {
    let server = TestPostgres::start(&["wal_level=logical"]);
    let [original, replica] = [(); 2].map(|()| server.create_database());
    let publishing = server.as_superuser(&original);
    let (publisher, subscriber) = (connect(&publishing).await, connect(&server.as_superuser(&replica)).await);
    let (worker, mut uuid) = filled(&original).await;
    opened(&replica).await.close().await;
    publisher.batch_execute("CREATE PUBLICATION everything FOR ALL TABLES").await.unwrap();
    publisher
        .batch_execute("SELECT pg_create_logical_replication_slot('replica', 'pgoutput')")
        .await
        .unwrap();
    let subscribe = format!(
        "DO $$ BEGIN EXECUTE (SELECT 'TRUNCATE ' || string_agg('tercet.' || tablename, ', ') \
           FROM pg_tables WHERE schemaname = 'tercet'); END $$; \
         CREATE SUBSCRIPTION replica CONNECTION '{publishing}' PUBLICATION everything WITH (create_slot = false)"
    );
    subscriber.batch_execute(&subscribe).await.unwrap();
    let copying = "SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r'";
    until("the tables are copied", async || subscriber.query(copying, &[]).await.unwrap().is_empty()).await;

    // The first makes the worker count its keys again, and the second makes it rebuild its tables.
    for change in
        ["ALTER TABLE tercet.entry DISABLE TRIGGER ALL", "UPDATE tercet.partition SET promised.n = 7"]
    {
        publisher.batch_execute(change).await.unwrap();
        put(&worker, row(change, 2, "v")).await;
        uuid = reopened(&worker).await.identity.worker_uuid;
    }
    put(&worker, row("last", 3, "v")).await;
    until("the replica has caught up", async || count(&subscriber, "entry").await == 4).await;
    subscriber.batch_execute("ALTER SUBSCRIPTION replica DISABLE").await.unwrap();
    let loaded = store(&replica).open().await.unwrap();
    assert_eq!((loaded.identity.worker_uuid, loaded.was_rebuilt), (uuid, false));
}
