//! Reading a stopped worker's database.

use std::assert_matches;

use super::super::examine::examine;
use super::*;

#[tokio::test]
async fn an_examination_sees_the_redo_log_and_changes_nothing() {
    const EVERYTHING: &str = "SELECT schema_to_xml('tercet', true, false, '')::text";
    let (database, admin) = database().await;
    assert!(examine(&config(&database)).await.unwrap().is_none());
    let worker = opened(&database).await;
    put(&worker, row("{t}overtaken", 3, "table")).await;
    admin.batch_execute(HOLD_THE_TABLE_BACK).await.unwrap();
    log(&worker, [row("{t}logged", 1, "log"), row("{t}overtaken", 2, "log")]).await;
    end_backends(&admin).await;
    admin.batch_execute("ROLLBACK").await.unwrap();
    let dump = async || admin.query_one(EVERYTHING, &[]).await.unwrap().get::<_, String>(0);
    let before = dump().await;

    let examined = examine(&Config::new(WorkerId::new("other").unwrap(), &database)).await.unwrap().unwrap();
    assert_eq!(examined.worker.as_str(), "w1");
    let mut rows = [row("{t}logged", 1, "log"), row("{t}overtaken", 3, "table")];
    assert_eq!(read_one(&*examined.store, "{t}overtaken").await.as_ref(), Some(&rows[1]));
    rows.sort_by_key(place_of);
    assert_eq!(suite::all_pages(&*examined.store, suite::everything()).await, rows);
    assert_matches!(examined.store.commit(batch([row("k", 4, "v")])).await, CommitOutcome::Aborted(_));
    assert!(refusal(&store(&database)).await.contains("another worker"));
    examined.store.renew_identity().await.unwrap_err();
    assert!(dump().await == before);

    examined.store.open().await.unwrap();
    assert_eq!(count(&admin, "entry").await, 2);
}
