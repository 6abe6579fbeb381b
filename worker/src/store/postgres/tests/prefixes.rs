//! Listings through the prefix index.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use tercet_common::{KeyFilter, PartitionId, RowId};

use super::super::prefixes::{self, Access};
use super::*;

fn filter(prefix: &[u8]) -> KeyFilter {
    KeyFilter { prefix: prefix.to_vec().into(), ..KeyFilter::default() }
}

async fn listed(store: &PostgresStore, prefix: &[u8], limit: usize) -> BTreeSet<Vec<u8>> {
    listed_by(store, filter(prefix), limit).await
}

async fn listed_by(store: &PostgresStore, filter: KeyFilter, limit: usize) -> BTreeSet<Vec<u8>> {
    let options = ListOptions {
        last_partition: PartitionId::MAX,
        limit,
        bytes_max: 1 << 20,
        now: UnixMillis(0),
        filter,
    };
    let (mut keys, mut next) = (BTreeSet::new(), Some(RowId::start_of(PartitionId::MIN)));
    while let Some(from) = next {
        let page = store.list(from, options.clone()).await.unwrap();
        keys.extend(page.keys.iter().map(|listed| listed.key.key.as_bytes().to_vec()));
        next = page.next.map(|(partition, hash)| RowId { partition, hash });
    }
    keys
}

#[tokio::test]
#[ignore = "slow: fills and scrubs a large table"]
async fn a_large_table_gets_an_index_that_finds_rare_prefixes_and_is_scrubbed() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let (session, long) = (store.session().unwrap(), [b'r'; 5_000]);
    let rare: [&[u8]; 8] = [b"r", b"r\0", b"r:1", b"r\xff\xff", b"s", &[0xff; 200], &long[..129], &long];
    let named =
        |name: &[u8]| Row { key: Key::new(Database::ZERO, name.to_vec()).unwrap(), ..row("", 1, "v") };
    let rows = (0..12_000).map(|n| row(&format!("common:{n}"), 1, "v")).chain(rare.map(named));
    // A listing of pages must not have to pass over these.
    let elsewhere = |row: Row| Row { key: row.key.clone().within(Database::new(1).unwrap()), ..row };
    let rows = rows.chain((0..1_000).map(|n| elsewhere(row(&format!("other:{n}"), 1, "v"))));
    assert_matches!(store.commit(batch(rows)).await, CommitOutcome::Committed { .. });
    put(&store, Row { content: Content::Tombstone, ..row("r:deleted", 1, "") }).await;
    until("the rows are in the table", async || count(&admin, "entry").await == 13_009).await;
    admin.batch_execute("ANALYZE tercet.entry").await.unwrap();
    let finds_rare_keys_by = async |store: &PostgresStore, way| {
        let access = async |prefix: &[u8]| prefixes::access(&store.session().unwrap(), &filter(prefix)).await;
        until("the setting is followed", async || access(b"r").await == Ok(Some(way))).await;
        assert_eq!(listed(store, b"common:", 5_000).await.len(), 12_000);
        assert_eq!(access(b"common:").await, Ok(None));
        for prefix in rare.into_iter().chain([&b"\xff"[..], b"q", &long[..130]]) {
            let expected = rare.iter().filter(|key| key.starts_with(prefix)).map(|key| key.to_vec());
            assert_eq!(listed(store, prefix, 2).await, expected.collect());
        }
    };
    // Listings without a prefix, and those of Tercet's own keys, do not ask for the index.
    assert_eq!(listed(&store, b"", 5_000).await.len(), 12_008);
    assert!(listed_by(&store, KeyFilter { database: Database::SCRIPTS, ..filter(b"r") }, 9).await.is_empty());
    assert!(!session.are_prefixes_listed.load(Ordering::Relaxed));
    finds_rare_keys_by(&store, Access::Index).await;
    let reader = session.readers.get().await.unwrap();
    for (name, sql, arguments) in [
        ("has_more", prefixes::has_more(), "0, 'r', 9"),
        ("list", list::list_by(Access::Index), "0, '', 1023, 9, 0, NULL, 'r', 1"),
        ("pages", list::list_by(Access::PageIndex), "0, '', 1023, 9, 16388, NULL, NULL, 1"),
    ] {
        reader.batch_execute(&format!("PREPARE {name} AS {sql}")).await.unwrap();
        let plan = reader.query(&format!("EXPLAIN EXECUTE {name} ({arguments})"), &[]).await.unwrap();
        let plan: String = plan.iter().map(|line| line.get::<_, &str>(0).to_owned() + "\n").collect();
        let index = if name == "pages" { "entry_page" } else { "entry_prefix" };
        assert!(plan.contains(&format!("Index Scan using {index}")), "{plan}");
    }
    drop(reader);

    let lost = row("lost", 1, "v");
    let partition = lost.key.partition();
    assert_eq!(prefixes::check(&session.readers, partition).await, Ok(()));
    let takes_rows = "UPDATE pg_index SET indisready = $1 WHERE indexrelid = 'tercet.entry_prefix'::regclass";
    admin.execute(takes_rows, &[&false]).await.unwrap();
    put(&store, lost).await;
    until("the row is in the table", async || count(&admin, "entry").await == 13_010).await;
    admin.execute(takes_rows, &[&true]).await.unwrap();
    assert_matches!(prefixes::check(&session.readers, partition).await, Err(StoreError::Broken(_)));

    let pages = KeyFilter { database: Database::PAGES, ..KeyFilter::default() };
    for (names, access) in [(0..50, Some(Access::PageIndex)), (50..4_100, None)] {
        let page =
            |n| Row { key: Key::new(Database::PAGES, format!("page:{n}")).unwrap(), ..row("", 1, "v") };
        assert_matches!(store.commit(batch(names.clone().map(page))).await, CommitOutcome::Committed { .. });
        until("the pages are in the table", async || count(&admin, "entry").await == 13_010 + names.end)
            .await;
        assert_eq!(prefixes::access(&session, &pages).await, Ok(access));
        assert_eq!(listed_by(&store, pages.clone(), 40).await.len() as i64, names.end);
        session.scheduler.follow(1.0);
        assert_eq!(listed_by(&store, pages.clone(), 1_000).await.len() as i64, names.end, "beside clients");
    }

    // A build that was interrupted is finished after a restart, without a further listing.
    let is_valid = "pg_index WHERE indexrelid = to_regclass('tercet.entry_prefix') AND indisvalid";
    let interrupt =
        "UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'tercet.entry_prefix'::regclass";
    admin.batch_execute(interrupt).await.unwrap();
    drop((session, store));
    let store = opened(&database).await;
    let is_built = async || !admin.query(&format!("SELECT FROM {is_valid}"), &[]).await.unwrap().is_empty();
    until("the index is built again", is_built).await;

    let store = PostgresStore { wants_prefix_index: false, ..store };
    store.open().await.unwrap();
    finds_rare_keys_by(&store, Access::SequentialScan).await;
}
