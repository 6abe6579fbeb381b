//! Redis clients of a cluster whose number of shards changes under them.

use std::assert_matches;
use std::sync::mpsc::{Receiver, TryRecvError};

use redis::TypedCommands;
use redis::cluster::{ClusterClient, ClusterConnection};
use tercet_common::key::hash_slot;

use crate::support::resp::{Client, Reply};
use crate::support::{Cluster, DEADLINE};

/// A client of the frontend that serves this key.
pub(crate) async fn client_of(cluster: &Cluster, key: &str) -> Client {
    let mut client = cluster.client().await;
    assert_matches!(client.routed(&format!("EXISTS {key}")).await, Reply::Integer(_));
    client
}

/// Runs commands and checks their replies. Each line has the form `command => start of the reply`.
async fn check(client: &mut Client, lines: &str) {
    for (command, expected) in lines.lines().map(|line| line.trim().split_once(" => ").expect("a reply")) {
        let reply = client.command(command).await.to_string();
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
}

/// The test uses the key `b`, which is in the first quarter of the slots, and `a`, which is in the last.
#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn clients_see_a_redis_cluster() {
    let cluster = Cluster::start(&["--workers=3", "--frontends=2", "--shards=2"]).await;
    let (mut low, mut high) = (client_of(&cluster, "b").await, client_of(&cluster, "a").await);
    check(
        &mut low,
        "MSET b 1 {b}2 2 => OK
         GET a => (MOVED 15495 127.0.0.1:
         MGET a b => (CROSSSLOT
         EXISTS b 2 => (CROSSSLOT
         EXISTS b {b}2 => 2
         CLUSTER SLOTS => [[0, 8191,
         MULTI => OK
         INCR b => QUEUED
         INCR c => QUEUED
         EXEC => (CROSSSLOT
         WATCH b => OK
         MULTI => OK
         INCR b => QUEUED
         EXEC => [2]
         CLUSTER COUNTKEYSINSLOT 3300 => 2
         SELECT 1 => (ERR SELECT is not allowed
         COPY b {b}3 DB 1 => (ERR Copying to another database
         SORT {b}list BY {b}* GET # => []
         SORT {b}list BY {b*} => (ERR BY option
         EVAL return(redis.call('GET','c')) 1 b => nil
         EVAL return(redis.call('GET','a')) 1 b => (ERR Script attempted to access a non local key
         EVAL return(redis.call('FLUSHALL')) 0 => (ERR with several shards",
    )
    .await;
    check(&mut high, "DBSIZE => 0").await;
    users_and_code_are_shared(&cluster, &mut low, &mut high).await;

    let mut subscriber = client_of(&cluster, "a").await;
    check(&mut subscriber, "SSUBSCRIBE b => (MOVED\nSUBSCRIBE news => [").await;
    low.send(b"EVAL \"redis.call('PUBLISH','news',redis.call('INCR','b'))\" 1 b\r\nPUBLISH news 4\r\n").await;
    for payload in ["3", "4"] {
        low.reply().await;
        assert_eq!(
            subscriber.reply().await,
            Reply::Array(["message", "news", payload].map(Reply::bulk).into())
        );
    }

    let library = ClusterClient::builder([format!("redis://{}", cluster.resp())])
        .connection_timeout(DEADLINE)
        .response_timeout(DEADLINE);
    let (library, (running, stop)) =
        (library.build().unwrap().get_connection().unwrap(), std::sync::mpsc::channel());
    let counter = tokio::task::spawn_blocking(move || count(library, &stop));
    let mut aware = client_of(&cluster, "a").await;
    check(&mut aware, "CLIENT SETINFO LIB-NAME redis-py => OK").await;
    for key in (0..60).map(|n| n.to_string()).filter(|key| hash_slot(key.as_bytes()) >= 8192) {
        check(&mut aware, &format!("GET {key} => nil")).await;
    }
    let mut lister = client_of(&cluster, "a").await;
    check(&mut lister, "CLIENT SETINFO LIB-NAME redis-py => OK\nKEYS b => [").await;
    high.send(b"BLMOVE a {a}done LEFT LEFT 0\r\n").await;
    cluster.reshard("1").await;
    check(&mut low, "RPUSH a job => 1\nSELECT 1 => OK").await;
    assert_eq!(high.reply().await, Reply::bulk("job"));
    // Of the standby's clients, only those that have acted like cluster clients are told of the merge.
    check(&mut lister, "DBSIZE => (CLUSTERDOWN the shards have been merged\nEXISTS b => 1").await;
    check(&mut high, "EXISTS b => 1\nKEYS b => [").await;
    check(
        &mut aware,
        "KEYS b => (CLUSTERDOWN the shards have been merged
         KEYS b => [
         EXISTS b => (MOVED 3300
         READONLY => OK
         EXISTS b => 1
         DEL b => (MOVED 3300",
    )
    .await;

    check(&mut subscriber, "SSUBSCRIBE a => [\nSSUBSCRIBE b => [").await;
    cluster.reshard("2").await;
    let ended = subscriber.reply().await.to_string();
    assert!(ended.contains("sunsubscribe") && ended.ends_with(", 1]"), "{ended}");
    check(&mut low, "DBSIZE => (ERR database 1 is selected\nSELECT 0 => OK").await;
    assert_eq!(low.routed("GET b").await, Reply::bulk("3"));
    cluster.reshard("5").await;
    drop(running);
    counter.await.unwrap();
}

/// Increments counters through the cluster client of the `redis` crate until `stop` says so. The client must get no
/// error, and each increment must count once.
fn count(mut connection: ClusterConnection, stop: &Receiver<()>) {
    for round in (1..).take_while(|_| stop.try_recv() == Err(TryRecvError::Empty)) {
        for key in ["{a}n", "{b}n", "{c}n", "{d}n"] {
            assert_eq!(connection.incr(key, 1), Ok(round));
        }
    }
}

async fn users_and_code_are_shared(cluster: &Cluster, low: &mut Client, high: &mut Client) {
    let mut guest = client_of(cluster, "a").await;
    check(low, "ACL SETUSER guest on >secret => OK").await;
    check(&mut guest, "AUTH guest secret => OK").await;
    check(low, "ACL DELUSER guest => 1").await;
    guest.expect_closed().await;

    let load = ["FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() return 7 end)"];
    assert_eq!(low.call(&load).await, Reply::bulk("lib"));
    check(high, "FCALL f 1 a => 7").await;
    assert_eq!(high.call(&load).await, Reply::bulk("lib"));
    check(high, "FUNCTION DELETE lib => OK").await;
    check(low, "FCALL f 1 b => (ERR Function not found\nFUNCTION DELETE lib => OK").await;

    // Enough for both shards to store some.
    let mut shas = Vec::new();
    for number in 0..8 {
        let sha = low.command(&format!("SCRIPT LOAD return({number})")).await.expect_text();
        check(high, &format!("EVALSHA {sha} 1 a => {number}")).await;
        shas.push(sha);
    }
    check(low, "SCRIPT FLUSH => OK").await;
    check(high, &format!("SCRIPT EXISTS {} => {:?}", shas.join(" "), [0; 8])).await;
}
