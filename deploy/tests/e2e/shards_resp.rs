//! Redis clients of a cluster whose number of shards changes under them.

use crate::support::resp::{Client, Reply};
use crate::support::{Cluster, tercet, turn};

async fn reshard(cluster: &Cluster, count: &str) {
    let output = tercet(&["shards", count, "--data-dir", &cluster.data_dir().display().to_string()]).await;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// A client of the frontend that serves this key.
async fn client_of(cluster: &Cluster, key: &str) -> Client {
    let mut client = cluster.client().await;
    assert!(matches!(client.routed(&format!("EXISTS {key}")).await, Reply::Integer(_)));
    client
}

/// Each line is `command => start of the reply`.
async fn check(client: &mut Client, lines: &str) {
    for (command, expected) in lines.lines().map(|line| line.trim().split_once(" => ").expect("a reply")) {
        let reply = client.command(command).await.to_string();
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
}

/// `b` is in the first quarter of the slots, and `a` in the last.
#[tokio::test]
async fn clients_see_a_redis_cluster() {
    let _turn = turn().await;
    let cluster = Cluster::start(&["--workers=3", "--frontends=2", "--shards=2"]).await;
    let (mut low, mut high) = (client_of(&cluster, "b").await, client_of(&cluster, "a").await);
    check(
        &mut low,
        "MSET b 1 {b}2 2 => OK
         GET a => (MOVED 15495 127.0.0.1:
         MGET a b => (CROSSSLOT
         CLUSTER SLOTS => [[0, 8191,
         MULTI => OK
         INCR b => QUEUED
         INCR c => QUEUED
         EXEC => (CROSSSLOT
         WATCH b => OK
         MULTI => OK
         INCR b => QUEUED
         EXEC => [2]",
    )
    .await;

    high.send(b"BLMOVE a {a}done LEFT LEFT 0\r\n").await;
    reshard(&cluster, "1").await;
    check(&mut low, "RPUSH a job => 1").await;
    assert_eq!(high.reply().await, Reply::bulk("job"));
}
