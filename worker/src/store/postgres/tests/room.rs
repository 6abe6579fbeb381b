//! Tests of how the store measures its disk, and how it behaves when space is short.

use std::assert_matches;

use super::super::bulk::Bulk;
use super::super::error::statement_error;
use super::super::{earlier, footprint, rebuild, shortage, vacuum};
use super::*;
use crate::store::Disk;

#[tokio::test]
async fn deleted_rows_count_as_room_and_not_as_data() {
    let (database, admin) = migrated_database().await;
    let (store, value) = (opened(&database).await, "v".repeat(20_000));
    let rows = (0..200).map(|n| row(&n.to_string(), 1, &value));
    assert_matches!(store.commit(batch(rows)).await, CommitOutcome::Committed { .. });
    until("the rows are in the table", async || count(&admin, "entry").await == 200).await;
    let session = store.session().unwrap();
    let measure = async || {
        let footprint = footprint::measure(&session.readers).await.unwrap();
        (footprint.partition_bytes.iter().sum::<u64>(), footprint.reusable_bytes)
    };
    let (stored, reusable) = measure().await;
    assert!((4_000_000..4_200_000).contains(&stored) && reusable < 200_000, "{stored}, {reusable}");

    admin.batch_execute("DELETE FROM tercet.entry WHERE key_hash < '\\x80'").await.unwrap();
    vacuum::without_time_limit(&session, async |client| vacuum::vacuum_all(&session, client).await)
        .await
        .unwrap();
    let (stored, reusable) = measure().await;
    assert!((1_500_000..2_600_000).contains(&stored) && reusable > 1_000_000, "{stored}, {reusable}");
}

#[tokio::test]
async fn a_search_in_several_steps_finds_each_unreferenced_body_once() {
    const PIECES: &str = "INSERT INTO tercet.piece (partition, key_hash, body, nth, data) \
         SELECT n % 7, decode(md5((n % 70)::text), 'hex'), decode(md5(n::text), 'hex'), nth, '' \
         FROM generate_series(1, 500) AS n, generate_series(0, 2) AS nth";
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    admin.batch_execute(PIECES).await.unwrap();
    store.scheduler.follow(1.0);
    let mut loose = store.loose_bodies().await.unwrap();
    assert_eq!(loose.len(), 500);
    loose.dedup();
    assert_eq!(loose.len(), 500);
    assert!(store.scheduler.jobs().iter().any(|state| state.job == Job::Purge));
}

/// A disk that is a little below the default reserve.
const FULL_DISK: Disk = Disk { free_bytes: 1_000 << 20, total_bytes: 1 << 40 };

/// Opens a store that does not watch a real disk, and tells it that its disk has filled.
async fn on_full_disk(database: &str) -> PostgresStore {
    let store = opened(database).await;
    for free_bytes in [FULL_DISK.total_bytes, FULL_DISK.free_bytes] {
        store.monitor.with_reserve(|reserve| reserve.see_disk(Disk { free_bytes, ..FULL_DISK }));
    }
    store
}

#[tokio::test]
async fn purges_and_vacuums_do_not_yield_to_clients_while_the_disk_is_short() {
    let (database, _admin) = migrated_database().await;
    let store = on_full_disk(&database).await;
    let are_urgent = || {
        store.scheduler.follow(0.0);
        shortage::report_urgency(&store.session().unwrap());
        [Job::Purge, Job::Vacuum].map(|job| store.scheduler.window(job).unwrap() > 15.0)
    };
    assert_eq!(are_urgent(), [true; 2]);
    let roomy = Disk { free_bytes: FULL_DISK.total_bytes, ..FULL_DISK };
    store.monitor.with_reserve(|reserve| reserve.see_disk(roomy));
    assert_eq!(are_urgent(), [false; 2]);
}

async fn stays_short(store: &PostgresStore) -> bool {
    shortage::make_room(&store.session().unwrap(), || Some(FULL_DISK)).await.unwrap();
    store.usage().is_short_of_disk
}

#[tokio::test]
async fn a_shortage_ends_once_the_pages_pieces_and_tombstones_of_deleted_keys_are_gone() {
    const LARGE: &str = "UPDATE tercet.entry SET outer_len = 20000";
    const PAGES: &str = "INSERT INTO tercet.entry (partition, key_hash, key, database, epoch, n, incarnation, seq, clock, kind, value) \
         SELECT partition, decode(md5(key), 'hex'), 'prefix' || key_hash, 16388, epoch, n, incarnation, seq, clock, 1, \
           repeat('v', 20000)::bytea FROM tercet.entry";
    const PIECES: &str = "INSERT INTO tercet.piece (partition, key_hash, body, nth, data) \
         SELECT partition, key_hash, key_hash, 0, repeat('v', 20000)::bytea FROM tercet.entry";
    for (enlarge, collect) in [
        (format!("{LARGE}; {PAGES}"), "DELETE FROM tercet.entry WHERE database = 16388"),
        (format!("{LARGE}; {PIECES}"), "DELETE FROM tercet.piece"),
        (String::new(), "DELETE FROM tercet.entry"),
    ] {
        let (database, admin) = database().await;
        let store = on_full_disk(&database).await;
        let rows = || (0..100).map(|n| row(&n.to_string(), 1, "v"));
        assert_matches!(store.commit(batch(rows())).await, CommitOutcome::Committed { .. });
        until("the rows are in the table", async || count(&admin, "entry").await == 100).await;
        admin.batch_execute(&enlarge).await.unwrap();
        assert!(stays_short(&store).await);

        let delete = "UPDATE tercet.entry SET kind = 0, value = NULL, outer_len = NULL WHERE database = 0";
        admin.batch_execute(delete).await.unwrap();
        assert!(stays_short(&store).await, "there is no room before `{collect}`");
        admin.batch_execute(collect).await.unwrap();
        assert!(!stays_short(&store).await, "there is room after `{collect}`");
    }
}

#[tokio::test]
async fn a_shortage_ends_when_the_snapshot_that_has_blocked_its_vacuum_ends() {
    let (database, admin) = database().await;
    let (store, reader) = (on_full_disk(&database).await, connect(&database).await);
    put(&store, row("k", 1, "v")).await;
    until("the row is in the table", async || count(&admin, "entry").await == 1).await;
    assert!(stays_short(&store).await);
    reader.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE tercet.entry").await.unwrap();
    admin.batch_execute("DELETE FROM tercet.entry").await.unwrap();

    let end_snapshot = async {
        let polls = "SELECT FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle' \
             AND query LIKE '%FROM snapshots WHERE age(xid) > age(%'";
        until("the worker waits", async || !admin.query(polls, &[]).await.unwrap().is_empty()).await;
        assert!(store.usage().is_short_of_disk);
        reader.batch_execute("COMMIT").await.unwrap();
    };
    assert!(!join(stays_short(&store), end_snapshot).await.0);
}

#[tokio::test]
async fn bulk_work_is_ended_at_its_floor_and_not_begun_again() {
    let (database, _admin) = database().await;
    let config = Config { postgres_data: Some(std::env::temp_dir()), ..config(&database) };
    let (store, client) = (PostgresStore::new(&config).unwrap(), for_store(connect(&database).await));
    let bulk = Bulk::on(&client, &store.target, &store.monitor).await.unwrap();
    let sleep = async |seconds: u32| {
        client.batch_execute(&format!("SELECT pg_sleep({seconds})")).await.map_err(|it| statement_error(&it))
    };
    assert_eq!(bulk.run("sleeping", |_, _| 0, sleep(0)).await, Ok(()));
    let stopped = bulk.run("sleeping", |_, _| u64::MAX, sleep(600)).await;
    assert_matches!(stopped, Err(StoreError::DiskFull(_)));
    until("the backend has ended", async || client.is_closed()).await;
    assert_eq!(bulk.run("sleeping", |_, _| 0, async { Ok(()) }).await, stopped);
}

#[tokio::test]
async fn only_the_migrations_of_an_existing_table_up_to_number_13_need_room() {
    let database = TestPostgres::shared().create_database();
    let (mut client, control) = (connect(&database).await, store(&database).connect().await.unwrap());
    let timeout = std::time::Duration::from_mins(1);
    assert_eq!(earlier::has_bulk_migrations(&control.client, timeout).await, Ok(false));
    client.batch_execute("CREATE SCHEMA tercet").await.unwrap();
    for (version, are_due) in [(5, true), (12, true), (13, false)] {
        let mut runner =
            migrate::embedded::migrations::runner().set_target(refinery::Target::Version(version));
        runner.set_migration_table_name("tercet.schema_history");
        runner.run_async(&mut client).await.unwrap();
        assert_eq!(earlier::has_bulk_migrations(&control.client, timeout).await, Ok(are_due), "{version}");
    }
}

#[tokio::test]
async fn a_full_disk_or_a_quota_is_not_taken_for_damage() {
    let (database, admin) = database().await;
    let (admin, target) = (for_store(admin), store(&database).target);
    for (code, cause) in
        [("53100", "No space left on device"), ("XX000", "Disk quota exceeded"), ("XX000", "File too large")]
    {
        let fail =
            format!("DO $$ BEGIN RAISE 'could not extend file: {cause}' USING ERRCODE = '{code}'; END $$");
        admin.batch_execute("BEGIN").await.unwrap();
        let outcome = rebuild::succeeds(&admin, &target, &fail).await;
        assert!(matches!(outcome, Err(StoreError::DiskFull(_))), "{cause}: {outcome:?}");
        admin.batch_execute("ROLLBACK").await.unwrap();
    }
}
