//! The continuous archive, in a directory.

use std::time::Duration;

use serde_json::Value;

use crate::support::cluster::{Cluster, directory, tercet};
use crate::support::resp::Reply;
use crate::support::{eventually, within};

/// The lines that a command prints, if it succeeds.
pub(crate) async fn json(args: &[&str]) -> Option<Vec<Value>> {
    let output = tercet(&[args, &["--json"]].concat()).await;
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    output.status.success().then(|| lines.map(Result::unwrap).collect())
}

/// Stores a value with a content type over REST. The key must not exist.
pub(crate) async fn put_typed(cluster: &Cluster, content_type: &str) {
    let put = cluster.rest().request(reqwest::Method::PUT, "/v1/kv/typed");
    assert_eq!(
        put.header("content-type", content_type).body("a,b").send().await.expect("an answer").status(),
        201
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_flush_is_undone_although_the_frontend_has_crashed() {
    let dir = directory();
    let url = dir.path().to_str().unwrap();
    let cluster = Cluster::start(&["--workers", "3", "--archive", url]).await;
    eventually("there is a base", async || json(&["archive", "status", url]).await).await;

    let (mut client, large) = (cluster.client().await, "x".repeat(1_100_000));
    let library = "#!lua name=l\nredis.register_function('f', function() return 7 end)";
    // Changes to a short hash or document would be archived as whole values, not as edits.
    let padding = &large[..1_000];
    let document = serde_json::json!({ "padding": padding, "n": 1, "list": [1], "gone": true }).to_string();
    put_typed(&cluster, "text/csv").await;
    for command in [
        &["FUNCTION", "LOAD", library][..],
        &["ACL", "SETUSER", "ann", "on"],
        &["FT.CREATE", "index", "SCHEMA", "b", "TAG"],
        &["EVAL", "for n = 1, 1100 do redis.call('SET', '{k}' .. n, n) end", "0"],
        &["XGROUP", "CREATE", "stream", "group", "0", "MKSTREAM"],
        &["SET", "plain", "v", "EX", "1000"],
        &["RPUSH", "list", &large],
        &["SET", "large", &large],
        &["HSET", "hash", "a", padding, "b", "v", "c", "v"],
        &["HEXPIREAT", "hash", "4000000000", "FIELDS", "2", "a", "b"],
        &["JSON.SET", "document", "$", &document],
        &["JSON.NUMINCRBY", "document", "$.n", "2"],
        &["BF.RESERVE", "filter", "0.01", "70000000"],
        &["EVAL", "for n = 1, 200 do redis.call('BF.ADD', 'filter', n) end", "0"],
    ] {
        assert!(!matches!(client.call(command).await, Reply::Error(_)), "{}", command[0]);
    }
    cluster.crash_frontend().await;
    let mut client = cluster.client().await;
    assert_eq!(client.call(&["RPUSH", "list", &large]).await, Reply::Integer(2));
    for line in [
        "HPERSIST hash FIELDS 1 b",
        "HEXPIREAT hash 4000000001 FIELDS 1 c",
        "JSON.ARRAPPEND document $.list 2",
        "JSON.DEL document $.gone",
        "BF.ADD filter last",
        "FLUSHALL",
        "FUNCTION FLUSH",
        "ACL DELUSER ann",
    ] {
        assert!(!matches!(client.command(line).await, Reply::Error(_)), "{line}");
    }

    let events = eventually("the flush is archived", async || {
        json(&["archive", "history", url, "list"]).await.filter(|events| events.len() > 2)
    })
    .await;
    assert_eq!(Vec::from_iter(events.iter().map(|event| &event["event"])), ["set", "edit", "flush"]);
    let resp = cluster.resp().to_string();
    let restore = ["restore", url, "--resp", &resp, "--at", events[2]["at"].as_str().unwrap()];
    assert_eq!(json(&[&restore[..], &["--match", "pl*"]].concat()).await.unwrap()[0]["keys"], 1);
    assert!(client.command("FCALL f 0").await.expect_error().contains("not found"));
    assert_eq!(json(&restore).await, None, "the cluster is not empty");
    // A flush leaves the record of a content type behind, so this replaces it.
    put_typed(&cluster, "text/plain").await;
    client.call(&["FUNCTION", "LOAD", &library.replace("=l", "=later").replace("'f'", "'g'")]).await;
    client.command("ACL SETUSER bob").await;
    let report = json(&[&restore[..], &["--merge"]].concat()).await.unwrap();
    assert_eq!(report[0]["not_merged"], serde_json::json!(["functions", "indexes", "users"]));
    assert_eq!(client.command("ACL DELUSER ann").await, Reply::Integer(0));
    let report =
        json(&[&restore[..], &["--merge", "--users", "--functions", "--indexes"]].concat()).await.unwrap();
    assert_eq!(report[0]["extras"], serde_json::json!(["function library later", "user bob"]));
    for (line, expected) in [
        ("DBSIZE", 1108),
        ("BF.CARD filter", 201),
        ("BF.EXISTS filter 1", 1),
        ("BF.EXISTS filter last", 1),
        ("LLEN list", 2),
        ("STRLEN large", 1_100_000),
        ("PERSIST plain", 1),
        ("XGROUP DESTROY stream group", 1),
        ("FCALL f 0", 7),
        ("ACL DELUSER ann", 1),
    ] {
        assert_eq!(client.command(line).await, Reply::Integer(expected), "{line}");
    }
    assert_eq!(client.command("FT.SEARCH index @b:{v} LIMIT 0 0").await.to_string(), "[1]");
    let expiries = client.command("HEXPIRETIME hash FIELDS 3 a b c").await;
    assert_eq!(expiries.to_string(), "[4000000000, -1, 4000000001]");
    let document: Value =
        serde_json::from_str(&client.command("JSON.GET document").await.expect_text()).unwrap();
    assert_eq!(document, serde_json::json!({ "padding": padding, "n": 3, "list": [1, 2] }));
    assert_eq!(cluster.rest().get("/v1/kv/typed").await.header("content-type"), Some("text/csv"));
    cluster.stop().await;
    json(&["archive", "verify", url]).await.unwrap();
    assert_eq!(json(&["archive", "status", url]).await.unwrap()[0]["gaps"], serde_json::json!([]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_large_string_is_stored_once_and_outlives_a_crash_of_the_frontend() {
    let dir = directory();
    let cluster = Cluster::start(&["--workers", "3", "--archive", dir.path().to_str().unwrap()]).await;
    let (mut client, sql) = (cluster.client().await, cluster.sql("w1").await);
    let value = |seed: u32| String::from_iter((0..20_000).map(|n| format!("{:05}", n + seed)));
    let count = async |query| sql.query_one(query, &[]).await.unwrap().get::<_, i64>(0);
    let holders = "SELECT count(*) FROM tercet.entry WHERE database = 16387 AND kind <> 0";
    let shown = "SELECT count(*) FROM tercet.kv WHERE database = 0 AND length(value) = 100000";

    client.call(&["SET", "first", &value(1)]).await;
    eventually("the key has its row", async || (count(shown).await == 1).then_some(())).await;
    assert_eq!(count("SELECT count(*) FROM tercet.piece").await, 1);
    assert_eq!(count("SELECT count(*) FROM tercet.entry WHERE length(value) >= 100000").await, 0);

    client.call(&["SET", "second", &value(2)]).await;
    cluster.crash_frontend().await;
    eventually("all holders are deleted", async || (count(holders).await == 0).then_some(())).await;
    let mut client = cluster.client().await;
    for (key, seed) in [("first", 1), ("second", 2), ("first", 1)] {
        assert!(client.call(&["GET", key]).await.expect_text() == value(seed), "{key}");
    }
    client.command("DEL first second").await;
    let is_empty = async || (count("SELECT count(*) FROM tercet.piece").await == 0).then_some(());
    within(Duration::from_secs(90), Duration::from_millis(500), || "all pieces are deleted", is_empty).await;
    cluster.stop().await;
}

#[tokio::test]
async fn a_mistyped_url_is_not_taken_for_a_directory() {
    let dir = directory();
    let at = ["--data-dir", dir.path().to_str().unwrap()];
    for command in [&["up", "--archive"][..], &["restore", "--check"], &["backup"]] {
        let output = tercet(&[command, &["s3:/bucket/p"], &at].concat()).await;
        assert!(String::from_utf8_lossy(&output.stderr).contains("begin it with ./"), "{output:?}");
    }
}

#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_local_cluster_saves_into_its_data_directory_and_its_archive_knows_its_password() {
    let _turn = crate::support::turn().await;
    let dir = directory();
    let archive = dir.path().to_str().unwrap();
    let cluster = Cluster::start(&["--workers=3", "--archive", archive]).await;
    let mut client = cluster.client().await;
    for line in ["CONFIG SET requirepass sesame", "SET card 4111", "SAVE"] {
        assert_eq!(client.command(line).await, Reply::ok(), "{line}");
    }
    let saved = cluster.data_dir().join("snapshots/dump.rdb");
    let is_archived = async || {
        let report = json(&["restore", archive, "--check"]).await?;
        (report[0]["keys"] == 1).then_some(())
    };
    eventually("the key is archived", is_archived).await;

    let open = Cluster::start(&["--workers=3"]).await;
    open.wait_until_whole().await;
    let refused = open.tercet(&["restore", archive]).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("lets anybody in: add"), "{refused:?}");
    assert_eq!(open.client().await.command("DBSIZE").await, Reply::Integer(0));
    crate::operating::json(&open, &["restore", archive, "--default-user"]).await;
    assert!(open.client().await.command("GET card").await.expect_error().starts_with("NOAUTH"));
    let verified =
        crate::operating::json(&open, &["import", saved.to_str().unwrap(), "--verify", "--password=sesame"])
            .await;
    assert_eq!(verified["equal"], 1);
}
