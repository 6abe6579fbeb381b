//! The calls of a sole worker share connections when all of them are in use.

use futures_util::future::join_all;

use super::super::pool::Pooled;
use super::guest::{open_with, opened_as_guest};
use super::*;

fn commits(store: &PostgresStore) -> impl Future<Output = Vec<CommitOutcome>> {
    join_all((1..=8).map(|nth| store.commit(batch([row(&format!("k{nth}"), nth, "v")]))))
}

#[tokio::test]
async fn commits_and_reads_go_on_together_on_the_one_connection_that_is_left() {
    let store = without_upkeep(opened_as_guest(&database().await.0).await);
    let session = store.session().unwrap();
    let (writers, readers) = (&session.writers, &session.readers);
    let _taken = [writers.get().await, writers.get().await, readers.get().await].map(Result::unwrap);
    let _shared = [writers.share().await, readers.share().await].map(Result::unwrap);
    assert!(commits(&store).await.iter().all(|outcome| matches!(outcome, CommitOutcome::Committed { .. })));
    let keys = ["k1", "k8", "k9"];
    let found = join_all(keys.map(|key| read_one(&store, key))).await;
    assert_eq!(found, [Some(row("k1", 1, "v")), Some(row("k8", 8, "v")), None]);
}

#[tokio::test]
async fn steady_reads_give_a_connection_back_to_a_call_that_needs_its_own() {
    let store = without_upkeep(opened_as_guest(&database().await.0).await);
    let session = store.session().unwrap();
    let readers = &session.readers;
    let mut reads = Vec::from_iter([readers.share().await, readers.share().await].map(Result::unwrap));
    let mut own = std::pin::pin!(readers.get());
    assert!(own.as_mut().now_or_never().is_none());
    // Each read begins before the oldest one ends, so only one that is turned away can free a connection.
    for _ in 0..8 {
        reads.push(readers.share().await.unwrap());
        reads.remove(0);
    }
    let own = own.await.unwrap();
    assert!(reads.iter().all(|read| Pooled::id(read) != Pooled::id(&own)));
}

#[tokio::test]
async fn no_call_joins_a_connection_that_is_discarded() {
    let store = without_upkeep(opened_as_guest(&database().await.0).await);
    let session = store.session().unwrap();
    let readers = &session.readers;
    let _taken = readers.get().await.unwrap();
    let [failed, running] = [readers.share().await, readers.share().await].map(Result::unwrap);
    let id = Pooled::id(&running);
    failed.discard();
    let mut next = std::pin::pin!(readers.share());
    assert!(next.as_mut().now_or_never().is_none());
    running.batch_execute("SELECT").await.unwrap();
    drop(running);
    assert_ne!(Pooled::id(&next.await.unwrap()), id);
}

#[tokio::test]
async fn commits_that_queue_behind_a_locked_table_abort_and_the_store_stays_open() {
    let (database, admin) = database().await;
    // Creating the tables is slow, so it happens before the short timeout is set.
    opened_as_guest(&database).await.close().await;
    let config = Config { statement_timeout: Duration::from_secs(1), ..config(&database) };
    let store = std::sync::OnceLock::new();
    until("the store opens", async || {
        open_with(&config).await.is_ok_and(|it| store.set(without_upkeep(it)).is_ok())
    })
    .await;
    let store = store.into_inner().unwrap();
    let session = store.session().unwrap();
    let writers = &session.writers;
    let _taken = [writers.get().await, writers.get().await].map(Result::unwrap);
    let _shared = writers.share().await.unwrap();
    put(&store, row("k", 1, "v")).await;
    admin.batch_execute("BEGIN; LOCK tercet.entry").await.unwrap();
    let commits = (2..=4).map(|nth| store.commit(batch([row(&format!("k{nth}"), nth, "v")])));
    let outcomes = join_all(commits).await;
    assert!(outcomes.iter().all(|outcome| matches!(outcome, CommitOutcome::Aborted(_))), "{outcomes:?}");
    assert!(session.lost.check().is_ok());
}
