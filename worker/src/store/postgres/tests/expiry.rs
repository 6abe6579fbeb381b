//! A backlog of expired rows makes neither the sweeper's pages nor the periodic count dearer.

use tercet_common::PartitionId;

use super::*;

fn expiring(key: &str, seq: u64, at: i64) -> Row {
    Row { content: Content::string("v", Some(UnixMillis(at))), ..row(key, seq, "") }
}

#[tokio::test]
async fn an_estimate_samples_a_backlog_and_leaves_later_counts_exact() {
    let (database, _) = database().await;
    let store = opened(&database).await;
    store.commit(batch((0..10_000).map(|n| expiring(&format!("{{t}}{n}"), 1, n)))).await;
    let all = || PartitionId::all().collect();
    let live = |counts: super::super::Counts| counts.values().map(|count| count.live).sum::<u64>();
    for (now, error_max) in [(100, 0), (7_000, 200), (10_000, 0)] {
        let expected = 10_000 - now as u64;
        let estimate = live(store.estimate_count(all(), UnixMillis(now)).await.unwrap());
        assert!(estimate.abs_diff(expected) <= error_max, "{estimate} at {now}");
        assert_eq!(store.count(all(), [].into(), UnixMillis(now)).await.map(live), Ok(expected));
    }
}

#[tokio::test]
async fn an_estimate_shows_a_database_whose_only_live_key_the_sample_misses() {
    let (database, _) = database().await;
    let store = opened(&database).await;
    let mut rows = Vec::from_iter((0..10_000).map(|n| expiring(&format!("{{t}}{n}"), 1, 5)));
    let last = rows.iter_mut().max_by_key(|row| row.key.hash()).unwrap();
    last.content = Content::string("v", Some(UnixMillis(100)));
    store.commit(batch(rows)).await;
    let counts = store.estimate_count(PartitionId::all().collect(), UnixMillis(50)).await.unwrap();
    assert_eq!(counts[&Database::ZERO].live, 1);
}
