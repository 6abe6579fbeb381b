//! Samples of the keys.

use std::collections::{BTreeMap, HashSet};

use tercet_common::{Body, BodyId, Incarnation, PartitionId};
use tercet_monitoring::sample::{SamplePosition, SampleRequest};

use super::*;
use crate::store::size::size;

fn request(blocks_max: u32) -> SampleRequest {
    SampleRequest {
        partitions: PartitionId::all().collect(),
        database: Database::ZERO,
        prefix: Vec::new(),
        now: UnixMillis(1_000),
        blocks_max,
        page_blocks: 7,
        from: SamplePosition::START,
    }
}

/// Takes a whole sample as a frontend does, and returns the size and the weight of each key in it.
async fn sampled(store: &PostgresStore, mut request: SampleRequest) -> BTreeMap<String, (u64, u32)> {
    let (mut keys, mut seen) = (BTreeMap::new(), HashSet::new());
    loop {
        let page = store.sample(request.clone()).await.unwrap();
        seen.extend(page.deleted);
        for (_, key) in page.keys.into_iter().filter(|(hash, _)| seen.insert(*hash)) {
            keys.insert(String::from_utf8(key.name).unwrap(), (key.bytes, request.from.weight()));
        }
        let Some(next) = page.next else { return keys };
        request.from = next;
    }
}

fn exactly(rows: &[Row]) -> BTreeMap<String, (u64, u32)> {
    rows.iter().map(|row| (String::from_utf8(row.key.as_bytes().to_vec()).unwrap(), (size(row), 1))).collect()
}

fn elsewhere(row: Row) -> Row {
    Row { key: row.key.clone().within(Database::new(1).unwrap()), ..row }
}

#[tokio::test]
async fn a_small_store_gives_exactly_its_live_keys_wherever_they_are() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let expired = Row { content: Content::string("v", Some(UnixMillis(5))), ..row("expired", 5, "") };
    let stored = [
        row("kept", 5, "v"),
        row("changed", 5, "v"),
        row("deleted", 5, "v"),
        row("flushed", 1, "v"),
        expired,
    ];
    store.commit(batch(stored.into_iter().chain([elsewhere(row("other", 5, "v"))]))).await;
    let flush = (row("flushed", 1, "").key.partition(), suite::ballot(2), VectorClock::new());
    store.commit(CommitBatch { flushes: vec![flush], ..CommitBatch::default() }).await;

    // The lock keeps the logged rows in the memtable. They share a partition, and are too many for one page.
    admin.batch_execute("BEGIN; LOCK tercet.entry IN SHARE MODE").await.unwrap();
    let mut live = Vec::from_iter((0..9_000).map(|n| row(&format!("{{queue}}{n}"), 6, "job")));
    live.push(row("changed", 6, "a longer value"));
    let deleted = Row { content: Content::Tombstone, ..row("deleted", 6, "") };
    log(&store, live.iter().cloned().chain([deleted])).await;
    live.push(row("kept", 5, "v"));
    assert_eq!(sampled(&store, request(100)).await, exactly(&live));

    let (changed, kept) = live[9_000..].split_at(1);
    assert_eq!(
        sampled(&store, SampleRequest { prefix: b"ke".to_vec(), ..request(100) }).await,
        exactly(kept)
    );
    let partitions = vec![changed[0].key.partition()];
    assert_eq!(sampled(&store, SampleRequest { partitions, ..request(100) }).await, exactly(changed));
}

#[tokio::test]
async fn a_sample_weighs_all_partitions_alike_and_misses_no_large_key() {
    const BLOCKS_MAX: u32 = 64;
    let (database, _admin) = migrated_database().await;
    let store = without_upkeep(opened(&database).await);
    let value = "v".repeat(500);
    let spread = (0..6_000).map(|n| row(&format!("spread:{n}"), 1, &value));
    let tagged = (0..2_000).map(|n| row(&format!("{{queue}}:{n}"), 1, &value));
    let body = Body::new(BodyId::new(Incarnation(1), 1), 1 << 30);
    let large = [row("inline", 1, &"v".repeat(20_000)), suite::large("pieces", 1, body)];
    let few = [elsewhere(row("a", 1, "v")), elsewhere(row("b", 1, "v"))];
    store.commit(batch(spread.chain(tagged).chain(large.clone()).chain(few.clone()))).await;

    let keys = sampled(&store, request(BLOCKS_MAX)).await;
    assert!(keys.len() < 20 * BLOCKS_MAX as usize, "{} keys were read", keys.len());
    for (prefix, real) in [("spread:", 6_000), ("{queue}:", 2_000)] {
        let estimate: u32 =
            keys.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(_, it)| it.1).sum();
        assert!(estimate.abs_diff(real) < real / 5, "{prefix} {estimate}");
    }
    assert!(exactly(&large).iter().all(|(name, expected)| keys.get(name) == Some(expected)));
    let small_database = SampleRequest { database: few[0].key.database(), ..request(BLOCKS_MAX) };
    assert_eq!(sampled(&store, small_database).await, exactly(&few));

    let session = store.session().unwrap();
    session.rows.store(u64::from(u16::MAX), std::sync::atomic::Ordering::Relaxed);
    assert!(session.are_prefixes_listed.load(std::sync::atomic::Ordering::Relaxed));
    super::super::prefixes::follow_setting(&session, true).await;
    let rare = sampled(&store, SampleRequest { prefix: b"{queue}:".to_vec(), ..request(BLOCKS_MAX) }).await;
    assert!(
        rare.len() == 2_000 && rare.values().all(|(_, weight)| *weight == 1),
        "the prefix index has them all"
    );
}
