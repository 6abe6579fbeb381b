//! Transactions and SWAPDB on a real cluster, across a crash of the frontend.

use std::assert_matches;

use crate::support::resp::{Client, Reply};
use crate::support::{Cluster, eventually};

const WRITERS: usize = 4;
const ROUNDS: usize = 25;

async fn exec(client: &mut Client, commands: &[String]) -> Vec<Reply> {
    client.send(format!("MULTI\r\n{}\r\nEXEC\r\n", commands.join("\r\n")).as_bytes()).await;
    for _ in 0..=commands.len() {
        client.reply().await;
    }
    match client.reply().await {
        Reply::Array(replies) => replies,
        other => panic!("EXEC answered {other:?}"),
    }
}

/// The number of elements, which has to be the same in all collections.
async fn common_length(client: &mut Client) -> Reply {
    let mut lengths =
        exec(client, &["HLEN h", "LLEN l", "SCARD s", "ZCARD z", "XLEN x"].map(str::to_owned)).await;
    lengths.dedup();
    assert_eq!(lengths.len(), 1, "{lengths:?}");
    lengths.remove(0)
}

/// Adds an element to every collection in one transaction, round after round. The elements are long enough for the
/// changes to be logged as edits.
async fn add_to_all(cluster: &Cluster, writer: usize) {
    let mut client = cluster.client().await;
    for round in 0..ROUNDS {
        let adds = ["HSET h # 1", "RPUSH l #", "SADD s #", "ZADD z 1 #", "XADD x * f #", "INCR n"];
        exec(&mut client, &adds.map(|add| add.replace('#', &format!("{writer}{round:0200}")))).await;
        assert_matches!(client.command("INCR n").await, Reply::Integer(_));
        common_length(&mut client).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn a_swap_needs_every_worker_only_until_a_successor_has_checked_them() {
    const SCRIPT: &[&[u8]] = &[b"EVAL", b"redis.call('INCR', 'n') return redis.call('SWAPDB', 0, 1)", b"0"];
    let cluster = Cluster::start(&["--workers", "3"]).await;
    cluster.wait_until_whole().await;
    cluster.node("kill", "w3").await;
    let mut client = cluster.client().await;
    assert_eq!(client.command("SET k v").await, Reply::ok());
    assert_eq!(client.command("SWAPDB 0 1").await, Reply::ok());

    cluster.node("kill", "frontend").await;
    cluster.node("start", "frontend").await;
    let mut client = cluster.client().await;
    eventually("the frontend serves", async || (client.command("GET k").await == Reply::Null).then_some(()))
        .await;
    for refusal in [client.command("SWAPDB 0 1").await, client.call(SCRIPT).await] {
        assert!(refusal.to_string().contains("NOREPLICAS the databases cannot be swapped"), "{refusal}");
    }
    assert_eq!(client.command("EXISTS k n").await, Reply::Integer(0));

    cluster.node("start", "w3").await;
    cluster.wait_until_whole().await;
    let swap =
        async || Some(client.call(SCRIPT).await).filter(|it| !it.to_string().contains("cannot be swapped"));
    assert_eq!(eventually("the replicas are checked", swap).await, Reply::ok());
    cluster.node("kill", "w1").await;
    let replies = exec(&mut client, &["GET k", "FLUSHDB", "SWAPDB 0 1", "GET n"].map(str::to_owned)).await;
    assert_eq!(replies, [Reply::bulk("v"), Reply::ok(), Reply::ok(), Reply::bulk("1")]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: starts a cluster of its own"]
async fn transactions_and_swaps_are_whole_for_readers_and_after_a_crash() {
    let cluster = Cluster::start(&[]).await;
    let [a, b, c, d]: [_; WRITERS] = std::array::from_fn(|writer| add_to_all(&cluster, writer));
    tokio::join!(a, b, c, d);

    let (mut client, mut waiting) = (cluster.client().await, cluster.client().await);
    assert_eq!(client.command("SELECT 1").await, Reply::ok());
    assert_eq!(client.command("RPUSH jobs first second").await, Reply::Integer(2));
    waiting.send(b"BLPOP jobs 0\r\n").await;
    assert_eq!(client.command("SWAPDB 0 1").await, Reply::ok());
    assert_eq!(waiting.reply().await, Reply::Array(vec![Reply::bulk("jobs"), Reply::bulk("first")]));

    // A large value takes a while to be applied, so the crash finds it in the log.
    let large: Vec<u8> = (0..6_000_000u32).map(|n| (n % 251) as u8).collect();
    assert_eq!(client.call(&[&b"SET"[..], b"from", &large]).await, Reply::ok());
    assert_eq!(client.command("RENAME from to").await, Reply::ok());
    cluster.crash_frontend().await;

    let mut client = cluster.client().await;
    assert_eq!(client.command("KEYS *").await, Reply::Array(vec![Reply::bulk("jobs")]));
    assert_eq!(client.command("FLUSHDB").await, Reply::ok());
    assert_eq!(client.command("DBSIZE").await, Reply::Integer(0));
    assert_eq!(client.command("SELECT 1").await, Reply::ok());
    assert!(client.command("MGET from to").await == Reply::Array(vec![Reply::Null, Reply::bulk(&large)]));
    assert_eq!(common_length(&mut client).await, Reply::Integer((WRITERS * ROUNDS) as i64));
    assert_eq!(client.command("GET n").await, Reply::bulk((2 * WRITERS * ROUNDS).to_string()));
    assert_eq!(client.command("DBSIZE").await, Reply::Integer(7));
    cluster.stop().await;
}
