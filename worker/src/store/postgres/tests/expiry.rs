//! A backlog of expired rows makes neither the sweeper's pages nor the periodic count dearer.

use tercet_common::PartitionId;
use tercet_common::message::EXPIRED_ROWS_MAX;

use super::*;

fn expiring(key: &str, seq: u64, at: i64) -> Row {
    Row { content: Content::string("v", Some(UnixMillis(at))), ..row(key, seq, "") }
}

/// One round of the sweeper: it lists expired rows, and commits their tombstones to the redo log.
async fn sweep(store: &PostgresStore, by: i64) -> Vec<Row> {
    let options = ScanOptions { expired_by: Some(UnixMillis(by)), limit: 4_096, ..suite::everything() };
    let found = suite::all_pages(store, options).await;
    let tombstone = |old: &Row| Row { key: old.key.clone(), content: Content::Tombstone, ..row("", 9, "") };
    if !found.is_empty() {
        log(store, found.iter().map(tombstone)).await;
    }
    found
}

#[tokio::test]
async fn each_round_takes_the_oldest_rows_of_a_backlog_until_none_is_left() {
    const ROWS: usize = 2 * EXPIRED_ROWS_MAX + 10;
    for step in [1, 0] {
        let (database, _) = migrated_database().await;
        let store = opened(&database).await;
        store.commit(batch((0..ROWS as i64).map(|n| expiring(&format!("{{t}}{n}"), 1, n * step)))).await;
        let first = sweep(&store, 100_000).await;
        let latest = first.iter().filter_map(|row| row.content.expires_at()).max();
        assert_eq!(latest, Some(UnixMillis((EXPIRED_ROWS_MAX as i64 - 1) * step)));
        let mut rounds = vec![first.len()];
        for _ in 0..3 {
            rounds.push(sweep(&store, 100_000).await.len());
        }
        assert_eq!(rounds, [EXPIRED_ROWS_MAX, EXPIRED_ROWS_MAX, 10, 0], "expiries {step} ms apart");
    }
}

#[tokio::test]
async fn rows_whose_tombstones_wait_in_the_memtable_are_not_read_over_and_over() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    store.commit(batch((0..100).map(|n| expiring(&format!("k{n}"), 1, n)))).await;
    admin.batch_execute(HOLD_THE_TABLE_BACK).await.unwrap();
    assert_eq!(sweep(&store, 1_000).await.len(), 100);
    assert_eq!(sweep(&store, 1_000).await, []);
    store.session().unwrap().readers.close();
    assert_eq!(sweep(&store, 1_000).await, [], "it needs no statement");
}

#[tokio::test]
async fn a_row_that_arrives_after_its_expiry_is_found() {
    let (database, _) = migrated_database().await;
    let store = opened(&database).await;
    for (key, at) in [("{t}later", 900), ("{t}earlier", 5)] {
        put(&store, expiring(key, 1, at)).await;
        assert_eq!([sweep(&store, 1_000).await.len(), sweep(&store, 1_000).await.len()], [1, 0], "{key}");
    }
}

#[tokio::test]
async fn an_estimate_samples_a_backlog_and_leaves_later_counts_exact() {
    let (database, _) = migrated_database().await;
    let store = opened(&database).await;
    store.commit(batch((0..10_000).map(|n| expiring(&format!("{{t}}{n}"), 1, n)))).await;
    let all = || PartitionId::all().collect();
    let live = |counts: super::super::KeyCounts| counts.values().map(|count| count.live).sum::<u64>();
    for (now, error_max) in [(100, 0), (7_000, 200), (10_000, 0)] {
        let expected = 10_000 - now as u64;
        let estimate = live(store.estimate_count(all(), UnixMillis(now)).await.unwrap());
        assert!(estimate.abs_diff(expected) <= error_max, "{estimate} at {now}");
        assert_eq!(store.count(all(), [].into(), UnixMillis(now)).await.map(live), Ok(expected));
    }
}

#[tokio::test]
async fn an_estimate_shows_a_database_whose_only_live_key_the_sample_misses() {
    let (database, _) = migrated_database().await;
    let store = opened(&database).await;
    let mut rows = Vec::from_iter((0..10_000).map(|n| expiring(&format!("{{t}}{n}"), 1, 5)));
    let last = rows.iter_mut().max_by_key(|row| row.key.hash()).unwrap();
    last.content = Content::string("v", Some(UnixMillis(100)));
    store.commit(batch(rows)).await;
    let counts = store.estimate_count(PartitionId::all().collect(), UnixMillis(50)).await.unwrap();
    assert_eq!(counts[&Database::ZERO].live, 1);
}
