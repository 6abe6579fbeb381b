//! Damage to rows, to the worker's own records, and to PostgreSQL's files.

use std::assert_matches;
use std::os::unix::fs::FileExt;

use tercet_common::damage::Condition;
use tercet_common::mutants::{Mutant, fails_without};
use tercet_common::sync::DigestEntry;
use tercet_common::{Ballot, Body, BodyId, Incarnation, KeyFilter, PartitionId, Piece, RowId};

use super::*;
use crate::engine::scans;
use crate::replica::{ScanJob, ScanResult};
use crate::store::postgres::error::statement_error;
use crate::store::postgres::{count, rebuild};
use crate::store::{Damage, DamagedRow, Loaded, PieceOf, ScrubShare};

const ALL: ScrubShare = ScrubShare { partition: PartitionId::MIN, nth: 0, of: 1 };

fn checked(key: &str, seq: u64) -> Row {
    row(key, seq, "value").with_checksum()
}

async fn condition(store: &PostgresStore, row: &Row) -> Condition {
    let job = ScanJob::Verify { partition: row.key.partition(), hashes: vec![row.key.hash()] };
    let Ok(ScanResult::Stretch(stretch)) = scans::run(store, job).await else { panic!("no answer") };
    stretch.entries[0].condition
}

/// Opens the store after it has found its database broken.
async fn rebuilt(store: &PostgresStore) -> Loaded {
    let loaded = store.open().await.unwrap();
    assert!(loaded.was_rebuilt);
    assert_eq!(store.check_files(ALL).await, Ok(()));
    loaded
}

/// Changes the file of a table or an index while the server is down.
async fn overwrite(server: &mut TestPostgres, admin: &Client, relation: &str, at: u64, bytes: &[u8]) {
    let path: String =
        admin.query_one(&format!("SELECT pg_relation_filepath({relation})"), &[]).await.unwrap().get(0);
    admin.batch_execute("CHECKPOINT").await.unwrap();
    server.kill();
    let file = std::fs::File::options().write(true).open(server.data().join(path)).unwrap();
    file.write_all_at(bytes, at).unwrap();
    server.resume();
}

#[tokio::test]
async fn a_damaged_value_is_not_returned_and_the_same_version_repairs_it() {
    let (database, admin) = migrated_database().await;
    let (store, row) = (opened(&database).await, checked("k", 5));
    for change in ["value = 'valve'", "value = NULL", "clock = 'x'", "body = 'x'", "checksum = checksum + 1"]
    {
        put(&store, row.clone()).await;
        assert_eq!(condition(&store, &row).await, Condition::Intact);
        admin.batch_execute(&format!("UPDATE tercet.entry SET {change}")).await.unwrap();
        let damaged = [(RowId::of(&row.key), Damage::Value(row.ballot))];
        assert_eq!(
            store.read(vec![place_of(&row)]).await,
            Err(StoreError::Damaged(damaged.into())),
            "{change}"
        );
    }
}

#[tokio::test]
async fn no_statement_decides_anything_by_a_damaged_header() {
    let (database, admin) = migrated_database().await;
    let (store, row) = (opened(&database).await, checked("k", 5));
    let (id, replacing) = (RowId::of(&row.key), Write { replaces_damage: true, ..row.clone().into() });
    let list = ListOptions {
        last_partition: PartitionId::MAX,
        limit: 10,
        bytes_max: 1 << 20,
        now: UnixMillis(9),
        filter: KeyFilter::default(),
    };
    for change in [
        "seq = 1",
        "seq = 99",
        "epoch = 0, n = 0",
        "incarnation = -1",
        "kind = 0",
        "kind = 77",
        "expires_at = 1",
        "key = 'x'",
        "database = 3",
    ] {
        store.commit(CommitBatch { rows: vec![replacing.clone()], ..CommitBatch::default() }).await;
        assert_eq!(read_one(&store, "k").await, Some(row.clone()));
        admin.batch_execute(&format!("UPDATE tercet.entry SET {change}")).await.unwrap();
        assert_eq!(
            store.read(vec![place_of(&row)]).await,
            Err(StoreError::Damaged([(id, Damage::Header)].into())),
            "{change}"
        );
        assert_eq!(store.look(id.partition, vec![id.hash]).await, Ok(vec![DigestEntry::damaged(id.hash)]));
        let key = (!change.starts_with("key") && !change.starts_with("database")).then(|| row.key.clone());
        let listing = store.list(RowId::start_of(PartitionId::MIN), list.clone()).await.unwrap();
        assert_eq!(
            (listing.keys, listing.damaged),
            (vec![], vec![DamagedRow { id, damage: Damage::Header, key }]),
            "{change}"
        );
        let late = store.commit(batch([checked("k", 3)])).await;
        assert!(
            matches!(&late, CommitOutcome::Committed { rows, .. } if rows == &[RowOutcome::Damaged]),
            "{late:?}"
        );
    }
    store
        .change(PartitionChange {
            evict: vec![(id.hash, Ballot::ZERO)],
            ..PartitionChange::none(id.partition)
        })
        .await;
    assert_eq!(read_one(&store, "k").await, None);
}

#[tokio::test]
async fn an_acknowledged_write_is_not_lost_to_a_damaged_header_beneath_it() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    put(&store, checked("k", 5)).await;
    for (seq, change) in [(6, "seq = 99"), (7, "seq = 99, checksum = NULL, header_checksum = NULL")] {
        admin.batch_execute(&format!("UPDATE tercet.entry SET {change}")).await.unwrap();
        let row = checked("k", seq);
        log(&store, [row.clone()]).await;
        redo::settle(&store.session().unwrap(), &[row.key.partition()]).await.unwrap();
        assert_eq!(read_one(&store, "k").await, Some(row), "{change}");
    }
    admin
        .batch_execute("UPDATE tercet.entry SET seq = 99, checksum = NULL, header_checksum = NULL")
        .await
        .unwrap();
    log(&store, [checked("k", 8)]).await;
    store.open().await.unwrap();
    assert_eq!(read_one(&store, "k").await, Some(checked("k", 8)), "after a replay");
}

#[tokio::test]
async fn the_checksum_of_the_majority_exposes_an_earlier_row_that_differs() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    for (key, value, expected) in [("a", "value", Condition::Intact), ("b", "valve", Condition::DamagedValue)]
    {
        let stored = row(key, 5, value);
        put(&store, stored.clone()).await;
        admin.batch_execute("UPDATE tercet.entry SET header_checksum = NULL").await.unwrap();
        assert_eq!(condition(&store, &stored).await, Condition::Unchecked(stored.sum()));
        let checksums = vec![(stored.key.hash(), stored.ballot, checked(key, 5).sum())];
        store.change(PartitionChange { checksums, ..PartitionChange::none(stored.key.partition()) }).await;
        assert_eq!(condition(&store, &stored).await, expected);
    }
}

#[tokio::test]
async fn pieces_that_are_changed_or_missing_are_found_and_replaced() {
    let (database, admin) = migrated_database().await;
    let (store, body) = (opened(&database).await, Body::new(BodyId::new(Incarnation(1), 1), 3));
    let row = suite::large("k", 5, body).with_checksum();
    let (at, piece) = (
        PieceOf { place: place_of(&row), body, nth: 0 },
        Piece::new(row.key.hash(), body.id, 0, "abc".into()),
    );
    put(&store, row.clone()).await;
    for change in [
        "UPDATE tercet.piece SET data = 'abd'",
        "DELETE FROM tercet.piece",
        "UPDATE tercet.piece SET nth = 1",
    ] {
        store.keep_piece(at, piece.clone()).await.unwrap();
        assert_eq!(condition(&store, &row).await, Condition::Intact);
        admin.batch_execute(change).await.unwrap();
        assert_eq!(condition(&store, &row).await, Condition::DamagedPieces, "{change}");
    }
    store.keep_piece(at, piece).await.unwrap();
    assert_eq!(store.find_body(at.place, body).await, Ok(Some(body)), "a stray piece is not in the way");
}

#[tokio::test]
#[ignore = "slow: rebuilds several databases"]
async fn damaged_promises_or_votes_cost_the_identity_and_no_row() {
    let (database, admin) = database().await;
    let (store, row) = (store(&database), checked("k", 5));
    let mut uuid = store.open().await.unwrap().identity.worker_uuid;
    put(&store, row.clone()).await;
    for change in [
        "UPDATE tercet.partition SET promised.n = 7",
        "UPDATE tercet.identity SET register_promised.n = 7",
        "UPDATE tercet.identity SET worker_id = 'x', format_version = 9",
        "DELETE FROM tercet.partition WHERE id = 9",
    ] {
        admin.batch_execute(change).await.unwrap();
        assert!(matches!(store.open().await, Err(StoreError::Broken(_))), "{change}");
        let loaded = rebuilt(&store).await;
        assert_ne!(std::mem::replace(&mut uuid, loaded.identity.worker_uuid), uuid);
        assert_eq!(loaded.partitions[row.key.partition().index()].highest, row.ballot);
        assert_eq!(read_one(&store, "k").await, Some(row.clone()));
    }
}

#[test]
fn a_worker_that_kept_its_identity_would_be_noticed() {
    assert!(fails_without(
        Mutant::DamagedPromisesKept,
        damaged_promises_or_votes_cost_the_identity_and_no_row
    ));
}

#[tokio::test]
async fn a_new_promise_does_not_cover_up_a_damaged_record() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    admin.batch_execute("UPDATE tercet.partition SET floor.seq = 7 WHERE id = 0").await.unwrap();
    let kept = store.keep_promises(vec![(PartitionId::MIN, promise(1, 2, 3))]).await;
    assert_matches!(kept, Err(StoreError::Broken(_)));
    store.lost().await;
}

#[tokio::test]
#[ignore = "slow: rebuilds several databases"]
async fn damaged_logs_begin_again_and_lost_redo_rows_leave_holes_everywhere() {
    let (database, admin) = database().await;
    let store = store(&database);
    let first = store.open().await.unwrap().identity;
    for (seq, change) in [
        (5, "UPDATE tercet.journal SET advances = ''"),
        (6, "INSERT INTO tercet.redo VALUES (1e15, '\\x00', 0)"),
    ] {
        let row = checked("k", seq);
        let id = row.key.partition();
        put(&store, row.clone()).await;
        let journal_seq = store.usage().journal_seq;
        admin.batch_execute(change).await.unwrap();
        assert!(matches!(store.check_files(ALL).await, Err(StoreError::Broken(_))), "{change}");
        let Loaded { identity, partitions, .. } = rebuilt(&store).await;
        assert!(identity.worker_uuid == first.worker_uuid && identity.journal_seq > journal_seq);
        assert!(
            partitions
                .iter()
                .all(|partition| partition.holes.contains(row.key.hash()) == change.contains("redo"))
        );
        assert!(partitions[id.index()].highest >= row.ballot);
        assert!(store.changes(0, 10).await.unwrap().pruned);
        store.change(PartitionChange { closes_holes: true, ..PartitionChange::none(id) }).await;
        assert!(store.open().await.unwrap().partitions[id.index()].holes.is_empty());
    }
}

#[tokio::test]
#[ignore = "slow: rebuilds several databases"]
async fn an_unreadable_block_costs_only_its_rows_and_each_lies_in_a_hole() {
    const TOAST: &str = "(SELECT reltoastrelid FROM pg_class WHERE relname = 'entry')";
    let mut server = TestPostgres::start(&[]);
    let rows = Vec::from_iter(
        (0..200)
            .map(|n| row(&format!("k{n}"), 5, &"v".repeat(if n < 9 { 9_000 } else { 900 })).with_checksum()),
    );
    let places = Vec::from_iter(rows.iter().map(place_of));
    for (relation, block, losses) in [
        ("'tercet.entry'", 1, 1..20),
        (TOAST, 1, 1..3),
        ("'tercet.entry_pkey'", 1, 0..1),
        ("'tercet.schema_history'", 0, 0..1),
    ] {
        let database = server.create_database();
        let (store, admin) = (store(&database), connect(&server.as_superuser(&database)).await);
        let uuid = store.open().await.unwrap().identity.worker_uuid;
        suite::put(&store, rows.clone()).await;
        store.close().await;
        overwrite(&mut server, &admin, relation, block * 8_192 + 8_000, b"damage").await;

        let read = async {
            store.open().await?;
            store.read(places.clone()).await
        };
        assert!(matches!(read.await, Err(StoreError::Broken(_))), "{relation}");
        let Loaded { identity, partitions, .. } = rebuilt(&store).await;
        assert_eq!(identity.worker_uuid, uuid);
        let found = store.read(places.clone()).await.unwrap();
        let lost = found.iter().filter(|row| row.is_none()).count();
        assert!(losses.contains(&lost), "{relation}: {lost}");
        for (row, found) in rows.iter().zip(found) {
            let is_in_hole = partitions[row.key.partition().index()].holes.contains(row.key.hash());
            assert_eq!(found, (!is_in_hole || lost == 0).then(|| row.clone()), "{relation}");
        }
        let counts =
            store.count(PartitionId::all().collect(), Default::default(), UnixMillis(0)).await.unwrap();
        assert_eq!(counts[&Database::ZERO].live as usize, rows.len() - lost);
    }
}

#[tokio::test]
async fn the_schema_knows_its_version() {
    let (database, admin) = migrated_database().await;
    opened(&database).await;
    let sql = "SELECT tercet.schema_version() = max(version) FROM tercet.schema_history";
    assert!(admin.query_one(sql, &[]).await.unwrap().get::<_, bool>(0));
}

#[tokio::test]
#[ignore = "slow: rebuilds several databases"]
async fn a_damaged_list_of_migrations_is_restored() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    for change in ["version = 67", "name = 'x'", "checksum = 'x'", "applied_on = '2026-92-01T00:00:00Z'"] {
        admin
            .batch_execute(&format!("UPDATE tercet.schema_history SET {change} WHERE version = 3"))
            .await
            .unwrap();
        assert!(matches!(store.open().await, Err(StoreError::Broken(_))), "{change}");
        rebuilt(&store).await;
    }
    assert!(!store.open().await.unwrap().was_rebuilt);
}

#[tokio::test]
#[ignore = "slow: rebuilds several databases"]
async fn an_index_that_leads_to_another_row_leaves_a_hole() {
    let mut server = TestPostgres::start(&[]);
    let lost = checked("lost", 5);
    let (partition, hash) = place_of(&lost);
    for (way, other) in [("read", "{lost}beside"), ("look", "elsewhere"), ("digest", "elsewhere")] {
        let database = server.create_database();
        let (store, admin) = (opened(&database).await, connect(&server.as_superuser(&database)).await);
        put(&store, lost.clone()).await;
        store.close().await;
        overwrite(&mut server, &admin, "'tercet.entry'", 0, &[0; 8_192]).await;
        store.open().await.unwrap();
        put(&store, checked(other, 5)).await;
        let error = match way {
            "read" => store.read(vec![(partition, hash)]).await.err(),
            "look" => store.look(partition, vec![hash]).await.err(),
            _ => store.digest(partition, hash, 10).await.err(),
        };
        assert!(matches!(error, Some(StoreError::Broken(_))), "{way}: {error:?}");
        assert!(rebuilt(&store).await.partitions[partition.index()].holes.contains(hash));
        assert_eq!(read_one(&store, other).await, Some(checked(other, 5)));
    }
}

#[tokio::test]
async fn only_a_read_error_that_repeats_counts_as_damage() {
    let (database, _) = migrated_database().await;
    let (store, client) = (opened(&database).await, for_store(connect(&database).await));
    client.batch_execute("BEGIN; CREATE TEMPORARY SEQUENCE reads").await.unwrap();
    for (fails, is_readable) in [("nextval('reads') = 1", true), ("true", false)] {
        let read = format!("DO $$ BEGIN IF {fails} THEN RAISE io_error; END IF; END $$");
        assert_eq!(rebuild::succeeds(&client, &store.target, &read).await, Ok(is_readable));
    }
}

#[tokio::test]
async fn a_scrub_corrects_the_key_counters() {
    let (database, admin) = migrated_database().await;
    let (store, row) = (opened(&database).await, checked("k", 5));
    let share = ScrubShare { partition: row.key.partition(), ..ALL };
    put(&store, row).await;
    let counts =
        async || store.count(vec![share.partition], Default::default(), UnixMillis(0)).await.unwrap();
    let right = counts().await;
    store.check_files(share).await.unwrap();
    count::fold(&store.session().unwrap()).await.unwrap();
    assert_eq!(counts().await, right, "changes that are not folded are no damage");
    for change in ["keys = 9", "bytes = 1e12", "counter = counter + 2048"] {
        admin.batch_execute(&format!("UPDATE tercet.key_count SET {change}")).await.unwrap();
        store.open().await.unwrap();
        assert_ne!(counts().await, right, "{change}");
        store.check_files(share).await.unwrap();
        assert_eq!(counts().await, right, "{change}");
    }
}

#[tokio::test]
#[ignore = "slow: waits for a timeout on a real database"]
async fn a_slow_correction_does_not_fail_the_scrub() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    admin.batch_execute("BEGIN; LOCK tercet.key_count IN SHARE MODE").await.unwrap();
    let outcomes = tokio::join!(store.check_files(ALL), store.check_files(ALL), store.check_files(ALL));
    assert_eq!(outcomes, (Ok(()), Ok(()), Ok(())));
}

#[tokio::test]
async fn a_rebuild_that_cannot_be_done_does_not_keep_the_worker_out() {
    const FORBID: &str = "CREATE FUNCTION forbid() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE raise_exception; END'; \
         CREATE TRIGGER forbid BEFORE TRUNCATE ON tercet.key_count EXECUTE FUNCTION forbid()";
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    admin.batch_execute(FORBID).await.unwrap();
    store.session().unwrap().failed(&StoreError::Broken("an internal error that does not repeat".into()));
    assert_matches!(store.open().await, Err(StoreError::Failed(_)));
    assert!(!store.open().await.unwrap().was_rebuilt);
}

#[tokio::test]
async fn one_outage_of_the_disk_causes_no_rebuild() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let error = admin.batch_execute("DO $$ BEGIN RAISE io_error; END $$").await.unwrap_err();
    for is_rebuilt in [false, true, false] {
        let session = store.session().unwrap();
        (0..2).for_each(|_| session.failed(&statement_error(&error)));
        store.lost().await;
        assert_eq!(store.open().await.unwrap().was_rebuilt, is_rebuilt);
    }
}
