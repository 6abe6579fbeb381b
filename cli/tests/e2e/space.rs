//! What takes the space, on a real cluster.

use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::http::Rest;

const CARTS: usize = 40;

async fn command(rest: &Rest, words: Value) -> Value {
    let answer = rest.post("/", words.to_string()).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()["result"].take()
}

/// Changes every key by a transaction, and asks for their sizes at once, while only the log has the changes.
async fn assert_figures_follow_writes(rest: &Rest) {
    let mut keys = Vec::from_iter((0..CARTS).map(|n| format!("cart:{n}")));
    command(rest, json!(["RPUSH", "jobs:mail", "x".repeat(30_000), "y".repeat(30_000)])).await;
    for key in &keys {
        command(rest, json!(["APPEND", key, "item"])).await;
    }
    let space = rest.get("/admin/space").await.json();

    keys.push("jobs:mail".to_owned());
    let outlines = rest.post("/v1/outlines", json!({"keys": keys}).to_string()).await.json();
    let mut sizes = Vec::new();
    for (nth, key) in keys.iter().enumerate() {
        let usage = command(rest, json!(["MEMORY", "USAGE", key])).await;
        assert_eq!(outlines["outlines"][nth]["bytes"], usage, "{key}");
        sizes.extend(usage.as_u64());
    }
    let (carts, jobs) = (sizes[..CARTS].iter().sum::<u64>(), sizes[CARTS]);
    let prefixes = json!([{"prefix": "jobs:", "keys": 1, "bytes": jobs}, {"prefix": "cart:", "keys": CARTS, "bytes": carts}]);
    assert_eq!([&space["exact"], &space["prefixes"]], [&json!(true), &prefixes], "{space}");
    assert_eq!(space["largest"][0]["key"], "jobs:mail");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn each_key_counts_once_with_shards_and_without_a_worker() {
    let cluster = Cluster::start(&["--workers=3", "--frontends=2"]).await;
    assert_figures_follow_writes(cluster.rest()).await;
    cluster.reshard("2").await;
    assert_figures_follow_writes(&cluster.rest_of("frontend2").await).await;
    cluster.node("kill", "w1").await;
    assert_figures_follow_writes(cluster.rest()).await;

    let shown = String::from_utf8(cluster.tercet(&["space", "cart:"]).await.stdout).expect("text");
    assert!(
        shown.starts_with("40 keys take ") && shown.contains("cart:10") && !shown.contains("jobs:"),
        "{shown}"
    );
}
