//! A restore that is repeated while an application uses the cluster.

use crate::archive::json;
use crate::shards_resp::client_of;
use crate::support::cluster::{Cluster, directory};
use crate::support::eventually;
use crate::support::resp::Reply;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_restore_that_is_repeated_after_the_shards_have_changed_loads_only_what_is_missing() {
    let dir = directory();
    let archive = dir.path().to_str().unwrap();
    let cluster = Cluster::start(&["--workers", "3", "--frontends", "2", "--archive", archive]).await;
    eventually("there is a base", async || json(&["archive", "status", archive]).await).await;
    let mut client = cluster.client().await;
    // The list is too large for one command.
    let element = "x".repeat(1_100_000);
    client.call(&["RPUSH", "list", &element, &element, &element, &element]).await;
    for line in ["MSET a 100 b 1 c 1", "SELECT 3", "SET rare 1", "FLUSHALL"] {
        assert_eq!(client.command(line).await, Reply::ok(), "{line}");
    }
    let events = eventually("the flush is archived", async || {
        json(&["archive", "history", archive, "rare", "--db", "3"]).await.filter(|events| events.len() > 1)
    })
    .await;
    let (data_dir, moment) = (cluster.data_dir().to_str().unwrap(), events[1]["at"].as_str().unwrap());
    let restore = ["restore", archive, "--at", moment, "--data-dir", data_dir];

    cluster.reshard("2").await;
    assert_eq!(json(&restore).await, None, "shards have no database 3");
    for (line, key, expected) in [("DECRBY a 70", "a", 30), ("DEL b", "b", 1), ("DEL list", "list", 1)] {
        assert_eq!(client_of(&cluster, key).await.command(line).await, Reply::Integer(expected));
    }
    cluster.reshard("1").await;
    let report = json(&restore).await.unwrap().remove(0);
    assert_eq!((&report["keys"], &report["earlier"]), (&1.into(), &4.into()));
    let mut client = cluster.client().await;
    for (line, expected) in [("INCRBY a 0", "30"), ("DBSIZE", "2"), ("SELECT 3", "OK"), ("EXISTS rare", "1")]
    {
        assert_eq!(client.command(line).await.to_string(), expected, "{line}");
    }
}
