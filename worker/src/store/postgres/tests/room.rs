//! Tests of how the store measures its disk, and how it behaves when space is short.

use super::super::bulk::Bulk;
use super::super::error::statement_error;
use super::super::{footprint, open, rebuild, vacuum};
use super::*;

#[tokio::test]
async fn deleted_rows_count_as_room_and_not_as_data() {
    let (database, admin) = database().await;
    let (store, value) = (opened(&database).await, "v".repeat(20_000));
    let rows = (0..200).map(|n| row(&n.to_string(), 1, &value));
    assert!(matches!(store.commit(batch(rows)).await, CommitOutcome::Committed { .. }));
    until("the rows are in the table", async || count(&admin, "entry").await == 200).await;
    let session = store.session().unwrap();
    let measure = async || {
        let footprint = footprint::measure(&session).await.unwrap();
        (footprint.partition_bytes.iter().sum::<u64>(), footprint.reusable_bytes)
    };
    let (stored, reusable) = measure().await;
    assert!((4_000_000..4_200_000).contains(&stored) && reusable < 200_000, "{stored}, {reusable}");

    admin.batch_execute("DELETE FROM tercet.entry WHERE key_hash < '\\x80'").await.unwrap();
    vacuum::vacuum_all(&session).await.unwrap();
    let (stored, reusable) = measure().await;
    assert!((1_500_000..2_600_000).contains(&stored) && reusable > 1_000_000, "{stored}, {reusable}");
}

#[tokio::test]
async fn bulk_work_is_ended_at_its_floor_and_not_begun_again() {
    let (database, _admin) = database().await;
    let config = Config { postgres_data: Some(std::env::temp_dir()), ..config(&database) };
    let (store, client) = (PostgresStore::new(&config).unwrap(), connect(&database).await);
    let bulk = Bulk::on(&client, &store.target, &store.monitor).await.unwrap();
    let sleep = async |seconds: u32| {
        client.batch_execute(&format!("SELECT pg_sleep({seconds})")).await.map_err(|it| statement_error(&it))
    };
    assert_eq!(bulk.run("sleeping", |_, _| 0, sleep(0)).await, Ok(()));
    let stopped = bulk.run("sleeping", |_, _| u64::MAX, sleep(600)).await;
    assert!(matches!(stopped, Err(StoreError::DiskFull(_))), "{stopped:?}");
    until("the backend has ended", async || client.is_closed()).await;
    assert_eq!(bulk.run("sleeping", |_, _| 0, async { Ok(()) }).await, stopped);
}

#[tokio::test]
async fn only_the_migrations_of_an_existing_table_up_to_number_13_need_room() {
    let mut client = connect(&TestPostgres::shared().create_database()).await;
    let timeout = std::time::Duration::from_secs(60);
    assert_eq!(open::has_bulk_migrations(&client, timeout).await, Ok(false));
    client.batch_execute("CREATE SCHEMA tercet").await.unwrap();
    for (version, are_due) in [(5, true), (12, true), (13, false)] {
        let mut runner =
            open::migrations::migrations::runner().set_target(refinery::Target::Version(version));
        runner.set_migration_table_name("tercet.schema_history");
        runner.run_async(&mut client).await.unwrap();
        assert_eq!(open::has_bulk_migrations(&client, timeout).await, Ok(are_due), "{version}");
    }
}

#[tokio::test]
async fn a_full_disk_or_a_quota_is_not_taken_for_damage() {
    let (database, admin) = database().await;
    let target = store(&database).target;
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
