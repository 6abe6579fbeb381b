//! Tests of changes with many rows, as a copy sends them. New keys are inserted without a conflict check, so the others
//! must still be compared by their ballots.

use super::*;

const ROWS: usize = 300;

/// Returns a change of one partition whose rows all have the ballot `seq`.
fn copied(seq: u64) -> PartitionChange {
    let mut rows = Vec::from_iter((0..ROWS).map(|n| row(&format!("{{t}}{n}"), seq, "copied")));
    rows.sort_by_key(place_of);
    PartitionChange { rows: rows.clone(), ..PartitionChange::none(rows[0].key.partition()) }
}

/// Returns another version of one of the change's keys.
fn version_of(change: &PartitionChange, at: usize, seq: u64) -> Row {
    Row { key: change.rows[at].key.clone(), ..row("", seq, "written") }
}

fn seq_of(outcome: &CommitOutcome) -> u64 {
    let CommitOutcome::Committed { journal_seq, .. } = outcome else { panic!("{outcome:?}") };
    *journal_seq
}

/// Checks that the change has stored all rows except the first, which `higher` has superseded.
async fn check_first_is_superseded(
    store: &PostgresStore,
    admin: &Client,
    outcome: CommitOutcome,
    higher: Row,
) {
    let CommitOutcome::Committed { rows, .. } = outcome else { panic!("{outcome:?}") };
    assert_eq!(rows[0], RowOutcome::Superseded { ballot: higher.ballot });
    assert_eq!(rows[1..], vec![RowOutcome::Stored; ROWS - 1]);
    assert_eq!(count(admin, "entry WHERE value = 'copied'").await, ROWS as i64 - 1);
    assert_eq!(read_one(store, str::from_utf8(higher.key.as_bytes()).unwrap()).await, Some(higher));
}

#[tokio::test]
async fn a_copy_of_new_keys_is_stored_with_one_journal_row() {
    let (database, admin) = migrated_database().await;
    let store = opened(&database).await;
    let outcome = store.change(copied(5)).await;
    let CommitOutcome::Committed { rows, .. } = outcome else { panic!("{outcome:?}") };
    assert_eq!(rows, vec![RowOutcome::Stored; ROWS]);
    assert_eq!(count(&admin, "entry WHERE header_checksum IS NOT NULL").await, ROWS as i64);
    assert_eq!(count(&admin, &format!("journal WHERE length(places) = 18 * {ROWS}")).await, 1);
}

#[tokio::test]
async fn a_copy_replaces_lower_versions_and_keeps_higher_ones() {
    let (database, admin) = migrated_database().await;
    let (store, change) = (opened(&database).await, copied(5));
    let higher = version_of(&change, 0, 9);
    put(&store, higher.clone()).await;
    log(&store, [version_of(&change, ROWS - 1, 1)]).await;
    check_first_is_superseded(&store, &admin, store.change(change).await, higher).await;
}

#[tokio::test]
async fn a_copy_keeps_a_higher_version_that_is_committed_after_its_key_was_seen_to_be_new() {
    let (database, admin) = migrated_database().await;
    let (store, change) = (opened(&database).await, copied(5));
    let higher = version_of(&change, 0, 9);
    admin.batch_execute("BEGIN").await.unwrap();
    let columns = RowColumns::of_rows([&higher]).unwrap();
    admin.execute(&*commit::INSERT_ROWS, &columns.insert_params()).await.unwrap();
    let commit_late = async {
        wait_until_blocked(&admin).await;
        // The change has not locked its partition ahead of its entries, which could deadlock with a commit.
        admin.batch_execute("SELECT FROM tercet.partition FOR UPDATE NOWAIT").await.unwrap();
        admin.batch_execute("COMMIT").await.unwrap();
    };
    let seq_before = seq_of(&store.commit(batch([row("other", 1, "v")])).await);
    let (outcome, ()) = join(store.change(change), commit_late).await;
    assert_eq!(seq_of(&outcome), seq_before + 2, "the plain insert took a seq, and was aborted");
    check_first_is_superseded(&store, &admin, outcome, higher).await;
}
