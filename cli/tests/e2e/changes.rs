//! The change feed and the batches of `/v1`, on real workers.

use std::collections::BTreeMap;

use reqwest::Method;
use serde_json::{Value, json};

use crate::support::{Cluster, alone, shared};

/// A client that keeps a copy of the keys under `feed:`.
#[derive(Default)]
struct Mirror {
    values: BTreeMap<String, Value>,
    last_id: String,
    resets: usize,
    response: Option<reqwest::Response>,
    unread: String,
}

impl Mirror {
    async fn connect(&mut self, cluster: &Cluster) {
        let request = cluster.rest().request(Method::GET, "/v1/changes?prefix=feed:");
        let response = request.header("last-event-id", &self.last_id).send().await.expect("an answer");
        assert_eq!(response.status(), 200);
        (self.response, self.unread) = (Some(response), String::new());
    }

    /// Reads up to a checkpoint at which the copy is `expected`.
    async fn follow_until(&mut self, expected: Value) {
        loop {
            let Some(end) = self.unread.find("\n\n") else {
                let chunk = self.response.as_mut().expect("connected").chunk().await;
                let Ok(Some(chunk)) = chunk else { panic!("{chunk:?}: {:?} is not {expected}", self.values) };
                self.unread += &String::from_utf8_lossy(&chunk);
                continue;
            };
            let event: String = self.unread.drain(..end + 2).collect();
            let field = |name| event.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            let data: Value = serde_json::from_str(field("data: ")).unwrap_or_default();
            let key = data["key"].as_str().unwrap_or_default().to_owned();
            match field("event: ") {
                "put" => drop(self.values.insert(key, data["value"].clone())),
                "delete" => drop(self.values.remove(&key)),
                "reset" => (self.values, self.resets) = (BTreeMap::new(), self.resets + 1),
                "checkpoint" if json!(self.values) == expected => {
                    return field("id: ").clone_into(&mut self.last_id);
                }
                _ => {}
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: kills parts, and waits for their return"]
async fn a_feed_has_a_value_that_lies_in_a_body_and_is_not_cached() {
    // In a shared cluster, WAIT might wait for the repairs after an earlier test's faults.
    let (cluster, mut mirror, value) = (Cluster::start(&[]).await, Mirror::default(), "v".repeat(40_000));
    cluster.wait_until_whole().await;
    let mut client = cluster.client().await;
    mirror.connect(&cluster).await;
    mirror.follow_until(json!({})).await;
    mirror.response = None;
    client.call(&["MSET", "feed:large", &value, "unfed", "1"]).await;
    client.command("WAIT 2 0").await;
    cluster.crash_frontend().await;
    mirror.connect(&cluster).await;
    mirror.follow_until(json!({"feed:large": value})).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: kills parts, and waits for their return"]
async fn a_feed_outlives_a_worker_the_frontend_and_a_flush() {
    let cluster = alone().await;
    let run = async |commands: &[&str]| {
        let mut client = cluster.client().await;
        for command in commands {
            client.command(command).await;
        }
    };
    let mut mirror = Mirror::default();
    mirror.connect(&cluster).await;
    run(&["MSET feed:a 1 feed:b 2 unfed 3", "RPUSH feed:l x"]).await;
    mirror.follow_until(json!({"feed:a": "1", "feed:b": "2", "feed:l": ["x"]})).await;

    cluster.node("kill", "w2").await;
    run(&["INCR feed:a", "PEXPIRE feed:b 1"]).await;
    mirror.follow_until(json!({"feed:a": "2", "feed:l": ["x"]})).await;
    cluster.node("start", "w2").await;
    cluster.wait_until_whole().await;

    mirror.response = None;
    run(&["DEL feed:l", "INCR feed:a"]).await;
    cluster.crash_frontend().await;
    mirror.connect(&cluster).await;
    mirror.follow_until(json!({"feed:a": "3"})).await;

    let resets = mirror.resets;
    run(&["FLUSHALL", "SET feed:c 1"]).await;
    // A third journal that names `feed:a` late lets the copy be right even before the reset.
    while mirror.resets == resets {
        mirror.follow_until(json!({"feed:c": "1"})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_reader_sees_half_a_batch_or_a_value_with_anothers_type() {
    let cluster = shared().await;
    let batch = async |operation: &dyn Fn(&str) -> Value| {
        let body = json!({"atomic": true, "operations": [operation("batch:a"), operation("batch:b")]});
        let answer = cluster.rest().post("/v1/batch", body.to_string()).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.json()["results"].take()
    };
    let client = async |name: &str| {
        for n in 0..15 {
            let value = format!("{name}/{n}");
            batch(&|key| json!({"op": "put", "key": key, "value": value, "content_type": value})).await;
            let read = cluster.rest().get("/v1/kv/batch:a").await;
            assert_eq!(read.header("content-type"), Some(read.text()));
            let both = batch(&|key| json!({"op": "get", "key": key})).await;
            assert_eq!(both[0]["document"]["etag"].as_str().unwrap(), both[1]["document"]["etag"]);
        }
    };
    tokio::join!(client("a"), client("b"), client("c"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_feed_and_the_status_page_hide_types_that_the_user_may_not_read() {
    let cluster = shared().await;
    let rest = cluster.rest();
    let setup = json!([
        ["ACL", "SETUSER", "hashless", "on", ">pw", "~*", "+@all", "-@hash", "-slowlog"],
        ["HSET", "typed:hash", "f", "classified"],
        ["SET", "typed:string", "public"]
    ]);
    assert!(!rest.post("/pipeline", setup.to_string()).await.text().contains("error"));
    let get = |target| rest.request(Method::GET, target).bearer_auth("hashless:pw");
    let feed = get("/v1/changes?prefix=typed:&since=0").send().await.unwrap();
    Mirror { response: Some(feed), ..Mirror::default() }
        .follow_until(json!({"typed:string": "public"}))
        .await;
    let page =
        get("/?key=typed:hash").header("accept", "text/html").send().await.unwrap().text().await.unwrap();
    assert!(page.contains("hgetall") && !page.contains("classified"), "{page}");
    rest.get("/acl/deluser/hashless").await;
}
