//! Records that a rebuild sets aside, and taking them back.

use std::assert_matches;

use tercet_common::{Epoch, PartitionId};

use super::*;
use crate::store::{Loaded, RingRegister};

const TAKE_BACK: &str = "SELECT tercet.take_back_records()";
const SPOIL_CHECKSUMS: &str =
    "UPDATE tercet.identity SET checksum = 0; UPDATE tercet.partition SET checksum = 0";

/// A register whose configuration has members with these uuids.
fn ring_of(uuids: &[&str]) -> RingRegister {
    RingRegister { ring: Some((Epoch(3), uuids.concat().into_bytes())), ..RingRegister::default() }
}

/// Makes the store that of a member with a promise, a GC threshold and a row, and returns its records.
async fn member(store: &PostgresStore) -> Loaded {
    let uuid = store.open().await.unwrap().identity.worker_uuid;
    store.keep_register(ring_of(&[&uuid])).await.unwrap();
    store.keep_promises(vec![(PartitionId::MIN, promise(3, 2, 1))]).await.unwrap();
    store
        .change(PartitionChange { gc_threshold: suite::ballot(4), ..PartitionChange::none(PartitionId::MIN) })
        .await;
    put(store, row("k", 5, "v")).await;
    store.open().await.unwrap()
}

/// Runs statements that make the worker give up its identity, and returns the uuid that it draws.
async fn give_up(store: &PostgresStore, admin: &Client, damage: &str) -> String {
    admin.batch_execute(damage).await.unwrap();
    assert!(matches!(store.open().await, Err(StoreError::Broken(_))), "{damage}");
    let identity = store.open().await.unwrap().identity;
    assert_eq!(identity.register, RingRegister::default());
    identity.worker_uuid
}

async fn refusal_to_take_back(admin: &Client) -> String {
    admin.batch_execute(TAKE_BACK).await.unwrap_err().as_db_error().unwrap().message().to_owned()
}

async fn assert_is_back(store: &PostgresStore, then: &Loaded, now: &Loaded) {
    assert_eq!(now.identity.worker_uuid, then.identity.worker_uuid);
    assert_eq!(now.identity.register, then.identity.register);
    assert_eq!(now.identity.journal_seq, then.identity.journal_seq);
    assert!(now.identity.boot_generation > then.identity.boot_generation);
    for (now, then) in now.partitions.iter().zip(&then.partitions) {
        assert_eq!((now.promise, now.gc_threshold, now.flush), (then.promise, then.gc_threshold, then.flush));
        assert!(now.highest >= then.highest);
    }
    assert_eq!(read_one(store, "k").await, Some(row("k", 5, "v")));
}

#[tokio::test]
async fn records_that_fail_their_checksums_are_kept_and_can_be_taken_back() {
    let (database, admin) = database().await;
    let store = store(&database);
    let then = member(&store).await;
    let hole = "SET tercet.is_worker = on; \
        INSERT INTO tercet.hole VALUES (7, decode(repeat('00', 16), 'hex'), decode(repeat('ff', 16), 'hex')); \
        RESET tercet.is_worker";
    admin.batch_execute(hole).await.unwrap();
    // The cause strikes twice, and a frontend tells each new identity of the configuration.
    for _ in 0..2 {
        assert_ne!(give_up(&store, &admin, SPOIL_CHECKSUMS).await, then.identity.worker_uuid);
        store.keep_register(then.identity.register.clone()).await.unwrap();
    }
    assert!(refusal_to_take_back(&admin).await.contains("stop it first"));

    end_backends(&admin).await;
    connect(&database).await.batch_execute(TAKE_BACK).await.unwrap();
    let now = store.open().await.unwrap();
    assert_is_back(&store, &then, &now).await;
    assert!(!now.partitions[7].holes.is_empty() && now.partitions[8].holes.is_empty());
    assert_eq!(count(&admin, "set_aside").await, 0);
}

#[tokio::test]
async fn records_that_pass_their_checksums_after_all_come_back_by_themselves() {
    const DEFINITION: &str = "SELECT pg_get_functiondef('tercet.checksum_of'::regproc)";
    let (database, admin) = database().await;
    let store = store(&database);
    let then = member(&store).await;
    let right: String = admin.query_one(DEFINITION, &[]).await.unwrap().get(0);
    let misjudge =
        format!("BEGIN IF stored::text LIKE '%{}%' THEN RETURN 0; END IF;", then.identity.worker_uuid);
    give_up(&store, &admin, &right.replacen("BEGIN", &misjudge, 1)).await;

    admin.batch_execute(&right).await.unwrap();
    let now = store.open().await.unwrap();
    assert_is_back(&store, &then, &now).await;
}

#[tokio::test]
async fn a_row_that_was_evicted_does_not_return_from_the_redo_log_with_the_records() {
    let (database, admin) = database().await;
    let store = store(&database);
    let (then, gone) = (member(&store).await, row("gone", 6, "v"));
    admin.batch_execute(HOLD_THE_TABLE_BACK).await.unwrap();
    log(&store, [gone.clone()]).await;
    admin.batch_execute("CREATE TEMPORARY TABLE untrimmed AS TABLE tercet.redo; COMMIT").await.unwrap();
    let evict = vec![(gone.key.hash(), gone.ballot)];
    store.change(PartitionChange { evict, ..PartitionChange::none(gone.key.partition()) }).await;
    end_backends(&admin).await;
    admin.batch_execute("INSERT INTO tercet.redo TABLE untrimmed ON CONFLICT DO NOTHING").await.unwrap();
    assert_eq!(count(&admin, "redo").await, 1);

    give_up(&store, &admin, SPOIL_CHECKSUMS).await;
    end_backends(&admin).await;
    admin.batch_execute(TAKE_BACK).await.unwrap();
    assert_eq!(store.open().await.unwrap().identity.worker_uuid, then.identity.worker_uuid);
    assert_eq!(read_one(&store, "gone").await, None);
}

#[tokio::test]
#[ignore = "slow: migrates three databases, and rebuilds each twice"]
async fn records_stay_aside_once_the_cluster_has_gone_on_without_them() {
    for step in ["joins the ring", "learns a ring without the former identity", "changes rows"] {
        let (database, admin) = database().await;
        let store = store(&database);
        let former = member(&store).await.identity.worker_uuid;
        let present = give_up(&store, &admin, SPOIL_CHECKSUMS).await;
        match step {
            "joins the ring" => store.keep_register(ring_of(&[&former, &present])).await.unwrap(),
            "changes rows" => drop(store.change(PartitionChange::none(PartitionId::MIN)).await),
            _ => store.keep_register(ring_of(&["another"])).await.unwrap(),
        }
        end_backends(&admin).await;
        assert!(refusal_to_take_back(&admin).await.contains("has gone on"), "{step}");

        // Another rebuild does not make the worker forget that.
        give_up(&store, &admin, SPOIL_CHECKSUMS).await;
        end_backends(&admin).await;
        let _ = admin.batch_execute(TAKE_BACK).await;
        assert_ne!(store.open().await.unwrap().identity.worker_uuid, former, "{step}");
    }
}

#[tokio::test]
async fn an_identity_that_lacks_a_promise_cannot_be_taken_back() {
    let (database, admin) = database().await;
    let store = store(&database);
    member(&store).await;
    give_up(&store, &admin, "DELETE FROM tercet.partition WHERE id = 9").await;
    end_backends(&admin).await;
    assert!(refusal_to_take_back(&admin).await.contains("some partitions are lost"));
}

#[tokio::test]
async fn a_damaged_row_of_a_log_is_set_aside_too() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    admin.batch_execute("INSERT INTO tercet.redo VALUES (1e15, '\\x00', 0)").await.unwrap();
    assert_matches!(store.open().await, Err(StoreError::Broken(_)));
    store.open().await.unwrap();
    assert_eq!(count(&admin, "set_aside WHERE source = 'redo' AND record->>'rows' = '\\x00'").await, 1);
}
