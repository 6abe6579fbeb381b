//! The worker's cache of its table saves statements, and changes no answer.

use rand::{RngExt, SeedableRng};
use tercet_common::{Databases, KeyFilter, PartitionId};

use super::super::super::memo::{EXCERPT_KEY_BYTES_MAX, EXCERPT_ROWS_MAX, Filter};
use super::super::super::{KeyCounts, Listed};
use super::*;

fn row_in(database: u16, name: &str, seq: u64) -> Row {
    Row { key: Key::new(Database::new(database).unwrap(), name.to_owned()).unwrap(), ..row("", seq, "v") }
}

fn flush(partitions: impl IntoIterator<Item = PartitionId>, seq: u64) -> CommitBatch {
    let flushes = partitions.into_iter().map(|id| (id, suite::ballot(seq), VectorClock::new())).collect();
    CommitBatch { flushes, ..CommitBatch::default() }
}

async fn settle(store: &PostgresStore) {
    redo::settle(&store.session().unwrap(), &Vec::from_iter(PartitionId::all())).await.unwrap();
}

/// The answers to the queries of DBSIZE, KEYS, FLUSHDB and the sweeper.
async fn answers(
    store: &dyn Store,
    database: u16,
    now: i64,
    limit: usize,
) -> (KeyCounts, Vec<Listed>, Vec<Row>, Vec<Row>) {
    let database = Database::new(database).unwrap();
    let filter = KeyFilter { database, ..KeyFilter::default() };
    let scan = ScanOptions { limit, with_data: false, databases: database.into(), ..suite::everything() };
    let expired = ScanOptions { expired_by: Some(UnixMillis(now)), databases: Databases::ALL, ..scan };
    (
        store.count(PartitionId::all().collect(), [].into(), UnixMillis(now)).await.unwrap(),
        suite::all_keys(store, ListOptions { limit, filter, ..suite::live_at(now) }).await,
        suite::all_pages(store, scan).await,
        suite::all_pages(store, expired).await,
    )
}

#[tokio::test]
async fn every_kind_of_change_shows_in_the_next_answer() {
    let (database, _) = migrated_database().await;
    let (store, disk) = (opened(&database).await, MemoryDisk::new("model"));
    let model = disk.store();
    model.open().await.unwrap();
    let (mut rng, mut now) = (rand::rngs::StdRng::seed_from_u64(3), 0);
    for seq in 1..400 {
        let (database, n) = (rng.random_range(0..2), rng.random_range(0..9));
        let mut new = row_in(database, &format!("{{{}}}{n}", n % 3), seq);
        match rng.random_range(0..4) {
            0 => new.content = Content::Tombstone,
            1 => new.content = Content::string("w", Some(UnixMillis(now + rng.random_range(0..5)))),
            _ => {}
        }
        let (id, hash) = place_of(&new);
        let evict = Vec::from_iter(
            model.read(vec![(id, hash)]).await.unwrap()[0].iter().map(|held| (hash, held.ballot)),
        );
        let action = rng.random_range(0..20);
        for each in [&store as &dyn Store, &model] {
            let (new, none) = (new.clone(), PartitionChange::none(id));
            match action {
                0..8 => drop(each.commit(known([new])).await),
                8..11 => drop(each.commit(batch([new])).await),
                11 => drop(each.change(PartitionChange { rows: vec![new], ..none }).await),
                12 => drop(each.change(PartitionChange { evict: evict.clone(), ..none }).await),
                13 => {
                    drop(each.change(PartitionChange { flush: Some((new.ballot, new.clock)), ..none }).await)
                }
                14 => drop(each.commit(flush([id], seq)).await),
                15 => drop(each.drop_leftovers(vec![id], 100).await),
                16 => settle(&store).await,
                _ => now += rng.random_range(-1..3),
            }
        }
        let limit = rng.random_range(1..9);
        let expected = answers(&model, database, now, limit).await;
        assert_eq!(answers(&store, database, now, limit).await, expected, "action {action} at {seq}");
    }
}

#[tokio::test]
async fn a_small_database_beside_a_large_one_needs_no_statement() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let many = |database| batch((0..EXCERPT_ROWS_MAX + 9).map(|n| row_in(database, &n.to_string(), 1)));
    for database in [0, 1] {
        store.commit(many(database)).await;
    }
    put(&store, row_in(2, &"k".repeat(EXCERPT_KEY_BYTES_MAX + 1), 1)).await;
    assert_eq!(answers(&store, 0, 0, 1_000).await.1.len(), EXCERPT_ROWS_MAX + 9);
    assert_eq!(answers(&store, 2, 0, 1_000).await.1.len(), 1);

    let session = store.session().unwrap();
    let is_purged = || !PartitionId::all().any(|id| session.purger.state().is_due(id));
    store.commit(flush(PartitionId::all(), 2)).await;
    until("flushed rows are deleted", async || is_purged()).await;
    assert_eq!(count(&admin, "entry").await, EXCERPT_ROWS_MAX as i64 + 10);
    store.commit(flush(PartitionId::all(), 3)).await;
    assert!(is_purged(), "there is nothing to delete");

    put(&store, row("stored", 4, "v")).await;
    admin.batch_execute(HOLD_THE_TABLE_BACK).await.unwrap();
    log(&store, [row("logged", 5, "v")]).await;
    answers(&store, 0, 0, 10).await;
    session.readers.close();
    log(&store, [Row { content: Content::Tombstone, ..row("logged", 6, "") }]).await;
    let (counts, keys, rows, expired) = answers(&store, 0, 1, 10).await;
    assert_eq!((counts[&Database::ZERO].live, keys.len(), rows.len(), expired.len()), (1, 1, 2, 0));
}

#[tokio::test]
async fn keys_that_are_wrongly_taken_for_new_are_written_all_the_same() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let (session, id) = (store.session().unwrap(), row("{t}", 0, "").key.partition());
    for seq in 1..=3 {
        if seq == 3 {
            let right = session.memo.lock().filter(id).replace(Filter::of(&[])).unwrap();
            assert!(!right.excludes(row("{t}0", 0, "").key.hash()));
        }
        log(&store, (0..200 * seq).map(|n| row(&format!("{{t}}{n}"), seq, "v"))).await;
        settle(&store).await;
        assert_eq!(count(&admin, &format!("entry WHERE seq = {seq}")).await, 200 * seq as i64);
    }
    assert_eq!(store.count(vec![id], [].into(), UnixMillis(0)).await.unwrap()[&Database::ZERO].live, 600);
}

#[tokio::test]
async fn a_row_that_is_overwritten_while_a_collection_waits_for_it_stays() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let mut rows = [row("{t}a", 1, "v"), row("{t}b", 1, "v")];
    rows.sort_by_key(place_of);
    store.commit(batch(rows.clone())).await;
    let overwrite = "BEGIN; UPDATE tercet.entry SET seq = 9, header_checksum = NULL WHERE key = '{t}a'";
    admin.batch_execute(overwrite).await.unwrap();
    let evict = rows.iter().map(|row| (row.key.hash(), row.ballot)).collect();
    let collection =
        store.change(PartitionChange { evict, ..PartitionChange::none(rows[0].key.partition()) });
    let commit = async {
        wait_until_blocked(&admin).await;
        admin.batch_execute("COMMIT").await.unwrap();
    };
    join(collection, commit).await;
    assert_eq!([count(&admin, "entry").await, count(&admin, "entry WHERE seq = 9").await], [1, 1]);
}

#[tokio::test]
async fn a_row_that_is_overwritten_while_the_purge_waits_for_it_stays() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    store.commit(batch([row("a", 1, "v"), row("b", 1, "v")])).await;
    admin.batch_execute("BEGIN; UPDATE tercet.entry SET seq = 9 WHERE key = 'a'").await.unwrap();
    store.commit(flush(PartitionId::all(), 5)).await;
    wait_until_blocked(&admin).await;
    admin.batch_execute("COMMIT").await.unwrap();
    until("flushed rows are deleted", async || count(&admin, "entry").await < 2).await;
    assert_eq!(count(&admin, "entry WHERE key = 'a'").await, 1);
}
