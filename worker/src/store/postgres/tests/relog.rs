//! Evictions of rows that are still in the memtable.

use std::assert_matches;

use tercet_common::PartitionId;

use super::*;

/// Returns a row of a partition before that of the hash tag `t`. While a test holds that partition's turn, a batch with
/// this row waits, and has not taken the turn of the later partition.
fn blocker() -> Row {
    let later = row("{t}", 0, "").key.partition();
    (0..1_000).map(|n| row(&n.to_string(), 5, "v")).find(|row| row.key.partition() < later).unwrap()
}

fn eviction(versions: &[(&str, u64)]) -> PartitionChange {
    let mut evict =
        Vec::from_iter(versions.iter().map(|(key, seq)| (row(key, 0, "").key.hash(), suite::ballot(*seq))));
    evict.sort_unstable();
    PartitionChange { evict, ..PartitionChange::none(row("{t}", 0, "").key.partition()) }
}

async fn evict(store: &PostgresStore, versions: &[(&str, u64)]) {
    let outcome = store.change(eviction(versions)).await;
    assert_matches!(outcome, CommitOutcome::Committed { .. });
}

async fn stored(store: &PostgresStore) -> Vec<Row> {
    by_place(suite::all_pages(store, suite::everything()).await)
}

fn by_place(mut rows: Vec<Row>) -> Vec<Row> {
    rows.sort_by_key(place_of);
    rows
}

#[tokio::test]
async fn an_eviction_writes_no_row_to_the_table_and_a_crash_undoes_none_of_it() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let session = store.session().unwrap();
    let _turn = session.redo.turn(blocker().key.partition()).await;
    put(&store, row("{t}overwritten", 1, "v")).await;
    put(&store, row("{t}damaged", 1, "v")).await;
    admin.batch_execute("UPDATE tercet.entry SET seq = 99 WHERE key = '{t}damaged'").await.unwrap();
    let survivors = by_place(vec![blocker(), row("{t}lives", 5, "v"), row("{t}renewed", 6, "v")]);
    let doomed = ["{t}new", "{t}overwritten", "{t}damaged", "{t}outdated", "{t}later"];
    log(&store, doomed.map(|key| row(key, 5, "v")).into_iter().chain(survivors.clone())).await;
    put(&store, row("{t}outdated", 7, "v")).await;

    let first =
        [("{t}new", 5), ("{t}overwritten", 5), ("{t}damaged", 5), ("{t}outdated", 7), ("{t}renewed", 5)];
    evict(&store, &first).await;
    // The first eviction has logged this row again.
    evict(&store, &[("{t}later", 5)]).await;
    assert_eq!((count(&admin, "entry").await, count(&admin, "redo").await), (0, 3));
    assert_eq!(stored(&store).await, survivors);

    drop(store);
    end_backends(&admin).await;
    assert_eq!(stored(&opened(&database).await).await, survivors);
}

#[tokio::test]
async fn a_batch_that_was_chosen_before_an_eviction_does_not_bring_the_row_back() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let session = store.session().unwrap();
    let turn = session.redo.turn(blocker().key.partition()).await;
    let survivors = by_place(vec![blocker(), row("{t}lives", 5, "v")]);
    log(&store, survivors.iter().cloned().chain([row("{t}dead", 5, "v")])).await;
    let evicting = async {
        until("the batch is chosen", async || !session.redo.has_settle_requests()).await;
        evict(&store, &[("{t}dead", 5)]).await;
        drop(turn);
    };
    let (settled, ()) = join(redo::settle(&session, &Vec::from_iter(PartitionId::all())), evicting).await;
    assert_eq!((settled, stored(&store).await), (Ok(()), survivors));
    until("the log is emptied", async || count(&admin, "redo").await == 0).await;
}

#[tokio::test]
async fn an_eviction_that_cannot_log_the_other_rows_has_no_effect() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let session = store.session().unwrap();
    let _turn = session.redo.turn(blocker().key.partition()).await;
    put(&store, row("{t}dead", 1, "v")).await;
    let rows = by_place(vec![blocker(), row("{t}dead", 5, "v"), row("{t}lives", 5, "v")]);
    log(&store, rows.clone()).await;
    admin.batch_execute("ALTER TABLE tercet.redo ADD CHECK (false) NOT VALID").await.unwrap();
    let outcome = store.change(eviction(&[("{t}dead", 5)])).await;
    assert_matches!(outcome, CommitOutcome::Aborted(_));
    assert_eq!((count(&admin, "entry").await, stored(&store).await), (1, rows.clone()));
    drop(store);
    end_backends(&admin).await;
    assert_eq!(stored(&opened(&database).await).await, rows);
}

#[tokio::test]
async fn a_scan_under_way_keeps_an_evicted_row_in_the_memtable_and_does_not_hold_the_journal_back() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let session = store.session().unwrap();
    let _turn = session.redo.turn(blocker().key.partition()).await;
    put(&store, row("{t}dead", 1, "v")).await;
    let dead = row("{t}dead", 5, "v");
    log(&store, [blocker(), dead.clone()]).await;
    let reading = read::Reading::begin(&session).await;
    let scanning = async {
        until("the eviction waits for the scan", async || session.redo.is_removal_waiting()).await;
        assert_eq!((count(&admin, "entry").await, store.changes(0, 10).await.unwrap().upto), (0, 3));
        reading.with(|memtable, _| memtable.newest(&place_of(&dead)).cloned())
    };
    let ((), seen) = join(evict(&store, &[("{t}dead", 5)]), scanning).await;
    assert_eq!((seen, read_one(&store, "{t}dead").await), (Some(dead), None));
}

#[tokio::test]
async fn an_eviction_that_is_abandoned_after_its_commit_loses_the_store() {
    let (database, _) = migrated_database().await;
    let store = opened(&database).await;
    let session = store.session().unwrap();
    let _turn = session.redo.turn(blocker().key.partition()).await;
    log(&store, [blocker(), row("{t}dead", 5, "v")]).await;
    let _reading = read::Reading::begin(&session).await;
    tokio::select! {
        () = evict(&store, &[("{t}dead", 5)]) => panic!("the eviction has not waited for the scan"),
        () = until("the eviction waits for the scan", async || session.redo.is_removal_waiting()) => {}
    }
    assert_matches!(store.probe_commit().await, Err(StoreError::Unreachable(_)));
}

#[tokio::test]
async fn an_eviction_that_waits_for_a_batch_leaves_the_permits_to_other_repairs() {
    let (database, _) = migrated_database().await;
    let store = opened(&database).await;
    let (session, change) = (store.session().unwrap(), eviction(&[("{t}dead", 5)]));
    let turn = session.redo.turn(change.partition).await;
    let mut evicting = store.change(change);
    assert!((&mut evicting).now_or_never().is_none());
    let permits = [(); super::super::REPAIRS_MAX].map(|()| session.writers.repair_turn().now_or_never());
    assert!(permits.into_iter().all(|permit| permit.is_some()));
    drop(turn);
    assert_matches!(evicting.await, CommitOutcome::Committed { .. });
}
