//! A search index through a crash of the active frontend, a backup and a resharding.

use serde_json::json;

use crate::support::cluster::directory;
use crate::support::resp::{Client, Reply};
use crate::support::{Cluster, eventually};

/// The command that creates the index. The slot of its prefix `{a}` is in the second of two shards, and the definitions
/// are in the first.
const CREATE: &str = "FT.CREATE notes PREFIX 1 {a} SCHEMA n NUMERIC text TEXT";
const SEARCH: &str = "FT.SEARCH notes needle SORTBY n DESC LIMIT 0 1 RETURN 1 n";

async fn change(client: &mut Client, line: &str) {
    let reply = client.routed(line).await;
    assert!(!matches!(reply, Reply::Error(_)), "{reply}");
}

/// Searches until the answer is no error, and asserts that this first answer is complete.
async fn assert_found(client: &mut Client, total: i64, highest: usize) {
    let reply = eventually("searches work", async || {
        Some(client.routed(SEARCH).await).filter(|reply| !matches!(reply, Reply::Error(_)))
    });
    let fields = Reply::Array(vec![Reply::bulk("n"), Reply::bulk(highest.to_string())]);
    assert_eq!(
        reply.await,
        Reply::Array(vec![Reply::Integer(total), Reply::bulk(format!("{{a}}{highest}")), fields])
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn searches_stay_complete_through_a_failover_a_resharding_and_a_restore() {
    let cluster = Cluster::start(&["--workers", "3", "--frontends", "2"]).await;
    cluster.wait_for_status("there is a standby", |status| status.frontends.len() == 2).await;
    let frontends = cluster.status().await.expect("a status").frontends;
    let (active, standby) = (&frontends[0].name, &frontends[1].name);
    let client = &mut Client::connect(frontends[1].address.parse().expect("an address")).await;
    let fill = "for n = 1, 300 do redis.call('HSET', '{a}' .. n, 'n', n, 'text', 'needle') end";
    client.call(&["EVAL", fill, "0"]).await;
    change(client, CREATE).await;
    // This one lies in pages.
    change(client, &format!("HSET {{a}}301 n 301 text needles padding {}", "x".repeat(100_000))).await;
    assert_eq!(cluster.rest().delete("/v1/kv/%7Ba%7D1").await.status, 204);
    assert_found(client, 300, 301).await;

    let metrics = cluster.rest_of(standby).await;
    let is_warm =
        async || metrics.get("/metrics").await.text().contains(r#"tercet_search_indexes{state="warm"} 1"#);
    eventually("the standby has a mirror", async || is_warm().await.then_some(())).await;
    change(client, "HSET {a}2 text hay").await;
    cluster.node("kill", active).await;
    assert_found(client, 299, 301).await;
    // The build is logged after the searches that waited for it are woken.
    let log = cluster.data_dir().join(format!("logs/{standby}.log"));
    let is_logged = async || std::fs::read_to_string(&log).ok()?.contains("mirror=true").then_some(());
    eventually("the index is built from the mirror", is_logged).await;
    cluster.node("start", active).await;
    cluster.wait_for_status("the standby is back", |status| status.frontends.len() == 2).await;
    assert_eq!(cluster.status().await.expect("a status").indexes[0].documents, 300);

    change(client, "FT.CREATE wide SCHEMA n NUMERIC").await;
    assert!(String::from_utf8_lossy(&cluster.tercet(&["shards", "2"]).await.stderr).contains("'wide'"));
    change(client, "FT.DROPINDEX wide").await;
    cluster.reshard("2").await;
    assert!(client.command("FT.CREATE wide SCHEMA n NUMERIC").await.expect_error().contains("hash tag"));
    change(client, "DEL {a}301").await;
    assert_found(client, 298, 300).await;
    for frontend in [active, standby] {
        let words = json!(Vec::from_iter(SEARCH.split(' '))).to_string();
        assert_eq!(cluster.rest_of(frontend).await.post("/", words).await.json()["result"][0], 298);
    }

    let backup = directory();
    let path = backup.path().to_str().expect("a plain path");
    assert!(cluster.tercet(&["backup", path]).await.status.success());
    assert_eq!(cluster.rest().post("/flushall", "").await.status, 200);
    assert_eq!(client.command("FT._LIST").await, Reply::Array(Vec::new()));
    assert!(cluster.tercet(&["restore", path]).await.status.success());
    assert_found(client, 298, 300).await;
    cluster.stop().await;
}
