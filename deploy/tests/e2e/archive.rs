//! The continuous archive, in a directory.

use serde_json::Value;

use crate::support::cluster::{Cluster, directory, tercet};
use crate::support::eventually;
use crate::support::resp::Reply;

/// The lines that a command prints, if it succeeds.
async fn json(args: &[&str]) -> Option<Vec<Value>> {
    let output = tercet(&[args, &["--json"]].concat()).await;
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    output.status.success().then(|| lines.map(Result::unwrap).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_is_undone_although_the_frontend_has_crashed() {
    let dir = directory();
    let url = dir.path().to_str().unwrap();
    let cluster = Cluster::start(&["--workers", "3", "--archive", url]).await;
    eventually("there is a base", async || json(&["archive", "status", url]).await).await;

    let (mut client, large) = (cluster.client().await, "x".repeat(1_100_000));
    let library = "#!lua name=l\nredis.register_function('f', function() return 7 end)";
    for command in [
        &["FUNCTION", "LOAD", library][..],
        &["ACL", "SETUSER", "ann", "on"],
        &["EVAL", "for n = 1, 1100 do redis.call('SET', '{k}' .. n, n) end", "0"],
        &["XGROUP", "CREATE", "stream", "group", "0", "MKSTREAM"],
        &["SET", "plain", "v", "EX", "1000"],
        &["RPUSH", "list", &large],
        &["SET", "large", &large],
    ] {
        assert!(!matches!(client.call(command).await, Reply::Error(_)), "{}", command[0]);
    }
    cluster.node("kill", "frontend").await;
    cluster.node("start", "frontend").await;
    cluster.wait_until_whole().await;
    let mut client = cluster.client().await;
    assert_eq!(client.call(&["RPUSH", "list", &large]).await, Reply::Integer(2));
    for line in ["FLUSHALL", "FUNCTION FLUSH", "ACL DELUSER ann"] {
        client.command(line).await;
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
    json(&[&restore[..], &["--merge"]].concat()).await.unwrap();
    for (line, expected) in [
        ("DBSIZE", 1104),
        ("LLEN list", 2),
        ("STRLEN large", 1_100_000),
        ("PERSIST plain", 1),
        ("XGROUP DESTROY stream group", 1),
        ("FCALL f 0", 7),
        ("ACL DELUSER ann", 1),
    ] {
        assert_eq!(client.command(line).await, Reply::Integer(expected), "{line}");
    }
    cluster.stop().await;
    json(&["archive", "verify", url]).await.unwrap();
    assert_eq!(json(&["archive", "status", url]).await.unwrap()[0]["gaps"], serde_json::json!([]));
}
