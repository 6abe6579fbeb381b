use std::assert_matches;
use std::collections::BTreeMap;
use std::pin::pin;

use bytes::Bytes;
use futures_util::poll;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Body, BodyId, Content, DataType, Database, Databases, Incarnation, Key, Row};

use super::*;
use crate::api::data_of;
use crate::engine::{Engine, OpFuture, Operations};
use crate::memory::MemoryEngine;
use crate::transaction::{Intent, Locked};
use crate::{Change, Coordinator, Found, Need, Op, ReadOp};

fn key(number: u16) -> Key {
    Key::new(Database::new(number % 16).unwrap(), number.to_string()).unwrap()
}

/// Sets or deletes random keys, alone or in transactions, and does the same to `model`.
async fn write(coordinator: &Coordinator, random: &mut StdRng, model: &mut BTreeMap<Key, Bytes>) {
    for _ in 0..30 {
        let keys: Vec<Key> =
            (0..random.random_range(1..3)).map(|_| key(random.random_range(0..64))).collect();
        let value = random.random_bool(0.7).then(|| Bytes::from(random.random::<u32>().to_string()));
        for key in &keys {
            model.remove(key);
            model.extend(value.clone().map(|value| (key.clone(), value)));
        }
        let content = value.map_or(Content::Tombstone, |value| Content::string(value, None));
        if let [key] = &keys[..] {
            coordinator.set(key.clone(), content).await.unwrap();
        } else {
            let changes = keys.iter().map(|key| (key.clone(), Change::Write(content.clone()))).collect();
            coordinator
                .lock(keys, crate::Need::Outline, crate::transaction::Intent::Write)
                .await
                .unwrap()
                .commit(changes)
                .await
                .unwrap();
        }
    }
}

#[tokio::test]
async fn overlapping_snapshots_each_show_their_own_moment() {
    for seed in 0..10 {
        let coordinator = Coordinator::new(MemoryEngine::new());
        let (mut random, mut model, mut open) = (StdRng::seed_from_u64(seed), BTreeMap::new(), Vec::new());
        for _ in 0..2 {
            write(&coordinator, &mut random, &mut model).await;
            open.push((coordinator.begin_snapshot().await.unwrap().0, model.clone()));
        }
        for (id, expected) in open {
            let mut seen = Vec::new();
            for number in 0.. {
                write(&coordinator, &mut random, &mut model).await;
                let page = coordinator.snapshot_page(&id, number).await.unwrap();
                assert_eq!(coordinator.snapshot_page(&id, number).await.unwrap().rows, page.rows);
                seen.extend(page.rows.iter().map(|row| (row.key.clone(), data_of(row))));
                if page.is_last {
                    break;
                }
            }
            seen.sort();
            assert_eq!(seen, Vec::from_iter(expected), "seed {seed}");
        }
    }
}

#[tokio::test]
async fn keys_that_were_written_after_the_cut_are_not_read() {
    let (engine, value) = (MemoryEngine::new(), |text| Content::string(text, None));
    let coordinator = Coordinator::new(engine.clone());
    coordinator.set(key(0), value("old")).await.unwrap();
    let (id, ..) = coordinator.begin_snapshot().await.unwrap();
    for number in 0..100 {
        coordinator.set(key(16 * number), value("new")).await.unwrap();
    }
    engine.fail_reads();
    let page = coordinator.snapshot_page(&id, 0).await.unwrap();
    assert_eq!(Vec::from_iter(page.rows.iter().map(|row| data_of(row))), ["old"]);
}

fn earlier() -> super::Scope {
    super::Scope::All { incarnation: "earlier".to_owned() }
}

#[tokio::test]
async fn a_snapshot_waits_for_writes_in_flight_before_and_after_its_cut() {
    let snapshots = Snapshots::default();
    let (other, _) = snapshots.begin(earlier(), None, &Default::default(), Default::default).await.unwrap();
    let first = snapshots.ticket();
    snapshots.end(&other);
    let hub = Hub::default();
    let mut begin = pin!(snapshots.begin(earlier(), None, &hub, Default::default));
    assert!(poll!(&mut begin).is_pending());
    let second = snapshots.ticket();
    assert!(!second.snapshots()[0].coverage.lock().is_cut());
    drop(first);
    assert!(poll!(&mut begin).is_pending());
    let _third = snapshots.ticket();
    drop(second);
    begin.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn wrong_pages_aborted_snapshots_and_too_many_snapshots_are_refused() {
    let coordinator = Coordinator::new(MemoryEngine::new());
    let snapshots = coordinator.snapshots();
    let (id, ..) = coordinator.begin_snapshot().await.unwrap();
    assert_eq!(coordinator.snapshot_page(&id, 1).await.unwrap_err(), SnapshotError::WrongPage { next: 0 });
    coordinator.flush(Databases::CLIENTS).await.unwrap();
    assert_matches!(coordinator.snapshot_page(&id, 0).await, Err(SnapshotError::Gone(_)));
    for _ in 1..SNAPSHOTS_MAX {
        coordinator.begin_snapshot().await.unwrap();
    }
    assert_eq!(coordinator.begin_snapshot().await, Err(SnapshotError::TooMany));
    tokio::time::sleep(2 * IDLE_MAX).await;
    assert!(snapshots.ticket().snapshots().is_empty());
}

#[tokio::test]
async fn a_failed_transaction_before_the_cut_or_a_takeover_aborts_the_snapshot() {
    let engine = MemoryEngine::new();
    let coordinator = Coordinator::new(engine.clone());
    let older_write = coordinator.snapshots().ticket();
    let mut begin = pin!(coordinator.begin_snapshot());
    assert!(poll!(&mut begin).is_pending());
    let transaction = coordinator.begin(vec![key(1)]).await.unwrap();
    engine.fail_with(Some(OpError::Uncertain));
    transaction.commit(vec![(key(1), Change::Write(Content::Tombstone))]).await.unwrap_err();
    engine.fail_with(None);
    drop(older_write);
    for begun in [
        begin.await.map(|(id, moment, _)| (id, moment)),
        coordinator.snapshots().begin(earlier(), None, &Default::default(), Default::default).await,
    ] {
        assert_matches!(coordinator.snapshot_page(&begun.unwrap().0, 0).await, Err(SnapshotError::Gone(_)));
    }
}

#[tokio::test]
async fn a_failed_write_of_a_key_outside_the_snapshot_does_not_abort_it() {
    let (engine, script) = (MemoryEngine::new(), key(1).within(Database::SCRIPTS));
    let coordinator = Coordinator::new(engine.clone());
    let older_write = coordinator.snapshots().ticket();
    let mut begin = pin!(coordinator.begin_snapshot());
    assert!(poll!(&mut begin).is_pending());
    let transaction = coordinator.begin(vec![script.clone()]).await.unwrap();
    engine.lose_next_commit_answer();
    transaction.commit(vec![(script, Change::Write(Content::string("", None)))]).await.unwrap_err();
    drop(older_write);
    coordinator.snapshot_page(&begin.await.unwrap().0, 0).await.unwrap();
}

#[tokio::test]
async fn full_partitions_are_scanned_without_losing_or_repeating_a_key() {
    let coordinator = Coordinator::new(MemoryEngine::new());
    let key = |number: usize| {
        let tag = if number.is_multiple_of(100) { number } else { 0 };
        Key::new(Database::new(u16::from(number % 7 == 1)).unwrap(), format!("{{{tag}}}{number}")).unwrap()
    };
    // One partition has several pages of keys, and many others have a few.
    let mut expected = Vec::from_iter((0..24_000).map(key));
    for key in &expected {
        coordinator.set(key.clone(), Content::string("old", None)).await.unwrap();
    }
    let (id, ..) = coordinator.begin_snapshot().await.unwrap();
    let snapshot = coordinator.snapshots().find(&id).unwrap();
    let (mut seen, mut scans, mut random) = (Vec::new(), 0, StdRng::seed_from_u64(1));
    for number in 0.. {
        for content in [Content::Tombstone, Content::string("new", None)] {
            coordinator.set(key(random.random_range(0..32_000)), content).await.unwrap();
        }
        scans += usize::from(snapshot.is_dense.load(std::sync::atomic::Ordering::Relaxed));
        let page = coordinator.snapshot_page(&id, number).await.unwrap();
        assert!(page.rows.iter().all(|row| data_of(row) == "old"));
        seen.extend(page.rows.iter().map(|row| row.key.clone()));
        if page.is_last {
            break;
        }
    }
    assert!(scans >= 3, "{scans} pages were scanned");
    seen.sort();
    expected.sort();
    assert!(seen == expected, "{} keys instead of {}", seen.len(), expected.len());
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_snapshot_stays_open_until_its_place_or_its_memory_is_needed() {
    let (coordinator, connected) = (Coordinator::new(MemoryEngine::new()), Arc::new(()));
    let (snapshots, ledger) = (coordinator.snapshots(), coordinator.hub().ledger());
    coordinator.hub().limit_memory(&Default::default());
    let mut ids = Vec::new();
    for nth in 0..SNAPSHOTS_MAX {
        let (id, ..) = coordinator.begin_snapshot().await.unwrap();
        let client = if nth < 3 { Arc::new(()) } else { connected.clone() };
        snapshots.used_by(&id, Arc::<()>::downgrade(&client));
        ids.push(id);
        tokio::time::sleep(10 * IDLE_CHECK).await;
    }
    let closed = || Vec::from_iter((0..SNAPSHOTS_MAX).filter(|nth| snapshots.find(&ids[*nth]).is_none()));
    assert!(closed().is_empty());
    // The first client comes back.
    snapshots.used_by(&ids[0], Arc::<()>::downgrade(&connected));
    coordinator.begin_snapshot().await.unwrap();
    assert_eq!(closed(), [1]);
    tokio::time::sleep(IDLE_CHECK / 2).await;
    assert!(ledger.open(tercet_hub::ledger::Kind::Lasting, usize::MAX / 2).is_err());
    tokio::time::sleep(2 * IDLE_CHECK).await;
    assert_eq!(closed(), [1, 2]);
    coordinator.begin_snapshot().await.unwrap();
    assert_eq!(coordinator.begin_snapshot().await, Err(SnapshotError::TooMany));
}

#[tokio::test]
async fn a_snapshot_holds_one_large_value_at_a_time() {
    let engine = MemoryEngine::new();
    let (coordinator, value) = (Coordinator::new(engine.clone()), Bytes::from(vec![0; 50 << 20]));
    for (number, mib) in [(0, 20), (16, 50), (32, 20), (48, 50)] {
        engine.put_late(key(number), Content::string(value.slice(..mib << 20), None));
    }
    let (id, ..) = coordinator.begin_snapshot().await.unwrap();
    let mut last = Weak::new();
    for number in 0..3 {
        let page = coordinator.snapshot_page(&id, number).await.unwrap();
        assert_eq!(page.rows.len(), 1);
        last = Arc::downgrade(&page);
    }
    assert_eq!(last.strong_count(), 1);
    coordinator.flush(Databases::CLIENTS).await.unwrap();
    assert!(coordinator.snapshot_page(&id, 3).await.is_err());
    assert_eq!(last.strong_count(), 0, "the last page is dropped before the next one is read");
}

/// An engine that has memory for one value at a time. Transactions have fetched all values but that of the key `cold`,
/// so that their outlines come whole.
struct FetchedByOthers {
    inner: Arc<MemoryEngine>,
    cold: Key,
    /// The bytes of every value. Each row that holds them has a clone.
    bytes: Arc<[u8]>,
}

impl Operations for FetchedByOthers {
    fn submit(&self, op: Op) {
        let Op::Read(ReadOp { key, level, whole, done }) = op else { return self.inner.submit(op) };
        if whole && Arc::strong_count(&self.bytes) > 1 {
            return done.answer(Err(OpError::Busy(crate::Busy::Memory)));
        }
        let bytes = (whole || key != self.cold).then(|| Bytes::from_owner(self.bytes.clone()));
        let answer = move |mut found: Result<Option<Found>, OpError>| {
            if let (Ok(Some(Found { row, .. })), Some(bytes)) = (&mut found, bytes) {
                *row = Arc::new(Row { content: row.content.with_bytes(bytes), ..Row::clone(row) });
            }
            // The answer takes a while, so that the reads overlap.
            tokio::spawn(async move { done.answer(found) });
        };
        self.inner.submit(Op::Read(ReadOp { key, level, whole, done: Box::new(answer) }));
    }

    fn begin(&self, keys: Vec<Key>, need: Need, intent: Intent) -> OpFuture<Locked> {
        self.inner.begin(keys, need, intent)
    }

    fn pieces_moved(&self) -> u64 {
        0
    }
}

#[tokio::test]
async fn a_snapshot_holds_no_value_of_a_later_page_while_it_waits_for_memory() {
    const LEN: usize = 2 << 20;
    let keys = [0, 16, 32, 48].map(key);
    for cold in keys.clone() {
        let (inner, body) = (MemoryEngine::new(), Body::new(BodyId::new(Incarnation(1), 1), LEN as u64));
        let large = Content::Large { data_type: DataType::String, body, expires_at: None, is_blessed: false };
        keys.iter().for_each(|key| inner.put_late(key.clone(), large.clone()));
        let operations = Arc::new(FetchedByOthers { inner: inner.clone(), cold, bytes: vec![0; LEN].into() });
        let coordinator = Coordinator::new(Engine { operations, ..inner.into() });
        let limits = tercet_common::memory::MemoryLimits { transit_bytes: LEN, ..Default::default() };
        coordinator.hub().limit_memory(&limits);
        let (id, ..) = coordinator.begin_snapshot().await.unwrap();
        for number in 0..keys.len() as u64 {
            let page = coordinator.snapshot_page(&id, number).await.unwrap();
            assert_eq!(Vec::from_iter(page.rows.iter().map(|row| data_of(row).len())), [LEN]);
        }
    }
}

#[tokio::test]
async fn empty_databases_take_no_page_and_no_key_of_the_others_is_missed() {
    let engine = MemoryEngine::new();
    engine.set_databases(16_000);
    let coordinator = Coordinator::new(engine);
    let key =
        |database, number: usize| Key::new(Database::new(database).unwrap(), number.to_string()).unwrap();
    // The keys of database 5 fill the survey's first page.
    let mut expected = Vec::from_iter((0..12_000).map(|number| key(5, number)));
    expected.extend([0, 1, 4, 6, 700, 701, 9_000, 15_999].map(|database| key(database, database.into())));
    for key in &expected {
        coordinator.set(key.clone(), Content::string("old", None)).await.unwrap();
    }
    let (id, ..) = coordinator.begin_snapshot().await.unwrap();
    coordinator.set(key(9_000, 9_000), Content::Tombstone).await.unwrap();
    coordinator.set(key(9_001, 0), Content::string("new", None)).await.unwrap();
    let mut seen = Vec::new();
    for number in 0.. {
        assert!(number < 30, "too many pages");
        let page = coordinator.snapshot_page(&id, number).await.unwrap();
        seen.extend(page.rows.iter().map(|row| row.key.clone()));
        if page.is_last {
            break;
        }
    }
    seen.sort();
    expected.sort();
    assert!(seen == expected, "{} keys instead of {}", seen.len(), expected.len());
}

#[test]
fn a_snapshot_that_keeps_its_last_page_is_noticed() {
    assert!(mutants::fails_without(Mutant::SnapshotKeepsPage, a_snapshot_holds_one_large_value_at_a_time));
}

#[tokio::test]
async fn the_pages_of_all_snapshots_fit_into_the_assured_memory_together() {
    let engine = MemoryEngine::new();
    let (coordinator, value) = (Coordinator::new(engine.clone()), Bytes::from(vec![0; 4 << 20]));
    (0..20).for_each(|nth| engine.put_late(key(16 * nth), Content::string(value.clone(), None)));
    let (mut ids, mut bytes) = (Vec::new(), 0);
    for _ in 0..SNAPSHOTS_MAX {
        ids.push(coordinator.begin_snapshot().await.unwrap().0);
    }
    for id in ids {
        bytes += coordinator.snapshot_page(&id, 0).await.unwrap().rows.len() * value.len();
    }
    assert!((1..=coordinator.hub().memory().transit_bytes / 2).contains(&bytes), "{bytes} bytes");
}

#[tokio::test(start_paused = true)]
async fn a_closed_snapshot_frees_its_page_while_older_transactions_go_on() {
    let coordinator = Coordinator::new(MemoryEngine::new());
    let (id, ..) = coordinator.begin_snapshot().await.unwrap();
    let page = Arc::downgrade(&coordinator.snapshot_page(&id, 0).await.unwrap());
    let _transaction = coordinator.begin(vec![key(0)]).await.unwrap();
    assert_eq!(page.strong_count(), 1);
    coordinator.snapshots().end(&id);
    tokio::time::sleep(IDLE_CHECK / 2).await;
    assert_eq!(page.strong_count(), 0);
}
