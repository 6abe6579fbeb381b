//! Pub/Sub, and when keyspace events are sent. `testing/differential` compares their names with
//! Redis.

use std::assert_matches;

use tercet_coordinator::OpError;

use super::support::TestServer;
use crate::connection::End;
use crate::testing::{TestClient, frame};

async fn subscriber(server: &TestServer, channel: &str) -> TestClient {
    let mut client = server.connect_resp3().await;
    client.ask(&format!("SUBSCRIBE {channel}"), &frame('>', &format!("subscribe {channel} :1"))).await;
    client
}

#[tokio::test]
async fn channels_patterns_and_shard_channels_are_separate() {
    let server = TestServer::new();
    let (mut reader, mut writer) = (server.connect(), server.connect());
    reader.send("SUBSCRIBE a b a\r\nPSUBSCRIBE a*\r\nSSUBSCRIBE a\r\n").await;
    for words in ["subscribe a :1", "subscribe b :2", "subscribe a :2", "psubscribe a* :3", "ssubscribe a :1"]
    {
        reader.expect(frame('*', words)).await;
    }
    writer.ask("PUBLISH a 1\r\nSPUBLISH a 2\r\nPUBLISH c 3", ":2\r\n:1\r\n:0\r\n").await;
    for words in ["message a 1", "pmessage a* a 1", "smessage a 2"] {
        reader.expect(frame('*', words)).await;
    }
    writer.ask("PUBSUB CHANNELS", &frame('*', "a b")).await;
    writer.ask("PUBSUB CHANNELS [^a]", &frame('*', "b")).await;
    writer.ask("PUBSUB SHARDNUMSUB a b", &frame('*', "a :1 b :0")).await;
    let listed = writer.ask_text("CLIENT LIST TYPE pubsub").await;
    assert!(listed.lines().count() == 1 && listed.contains("flags=P db=0 sub=2 psub=1 ssub=1"), "{listed}");
    writer.ask("CLIENT KILL TYPE pubsub\r\nPUBSUB NUMPAT\r\nPUBLISH a 4", ":1\r\n:0\r\n:0\r\n").await;
    reader.closed().await;
}

#[tokio::test]
async fn a_resp2_subscriber_is_limited_until_it_leaves() {
    let mut client = TestServer::new().connect();
    client.ask("SUBSCRIBE a\r\nGET k\r\nPING x\r\nUNSUBSCRIBE\r\nGET k", &frame('*', "subscribe a :1")).await;
    assert!(client.line().await.starts_with("-ERR Can't execute 'get': only"));
    client.expect(frame('*', "pong x") + &frame('*', "unsubscribe a :0") + "$-1\r\n").await;
    client.ask("UNSUBSCRIBE", "*3\r\n$11\r\nunsubscribe\r\n$-1\r\n:0\r\n").await;
    client
        .ask("SUBSCRIBE a\r\nRESET\r\nPUBLISH a 1", &(frame('*', "subscribe a :1") + "+RESET\r\n:0\r\n"))
        .await;
}

#[tokio::test]
async fn resp3_gets_messages_between_replies_and_while_blocked() {
    let server = TestServer::new();
    let mut client = subscriber(&server, "a").await;
    client.ask("PUBLISH a 1\r\nGET k", &format!(":1\r\n{}_\r\n", frame('>', "message a 1"))).await;
    client.send("BLPOP list 0\r\n").await;
    server.engine.until_submitted(2).await;
    server.connect().ask("PUBLISH a 2", ":1\r\n").await;
    client.expect(frame('>', "message a 2")).await;
}

#[tokio::test]
async fn a_transaction_publishes_only_if_it_commits() {
    let server = TestServer::new();
    let (mut reader, mut writer) = (subscriber(&server, "a").await, server.connect());
    const QUEUED: &str = "+OK\r\n+QUEUED\r\n+QUEUED\r\n";
    for command in ["SELECT 0", "SET k 1", "MSET k 1 l 2"] {
        let transaction = format!("MULTI\r\nPUBLISH a 1\r\n{command}\r\nEXEC");
        writer.ask(&transaction, &format!("{QUEUED}*2\r\n:1\r\n+OK\r\n")).await;
        reader.expect(frame('>', "message a 1")).await;
        writer.ok("WATCH k").await;
        reader.ok("SET k 0").await;
        writer.ask(&transaction, &format!("{QUEUED}*-1\r\n")).await;
        reader.expect_nothing().await;
    }
}

#[tokio::test]
async fn an_event_needs_an_acknowledged_write_but_no_waiting_writer() {
    let server = TestServer::new();
    let (mut reader, mut writer) = (subscriber(&server, "__keyspace@0__:k").await, server.connect());
    reader.ok("CONFIG SET notify-keyspace-events KA").await;
    server.engine.inner.fail_with(Some(OpError::Uncertain));
    writer.send("SET k 1\r\n").await;
    assert!(writer.line().await.starts_with("-UNCERTAIN"));
    server.engine.inner.fail_with(None);
    server.engine.hold();
    writer.send("INCR k\r\n").await;
    server.engine.until_submitted(2).await;
    reader.ask("CLIENT KILL TYPE normal", ":1\r\n").await;
    writer.closed().await;
    server.engine.release();
    reader.expect(frame('>', "message __keyspace@0__:k incrby")).await;
}

#[tokio::test]
async fn a_slow_subscriber_is_cut_off_and_the_others_get_everything_in_order() {
    let server = TestServer::new();
    let (slow, mut fast) = (subscriber(&server, "a").await, subscriber(&server, "a").await);
    let mut writer = server.connect();
    writer.ok("CONFIG SET client-output-buffer-limit \"pubsub 100kb 0 0\"\r\nCLIENT REPLY OFF").await;
    for n in 0..100 {
        writer.send(format!("PUBLISH a {n:04000}\r\n")).await;
        fast.expect(frame('>', &format!("message a {n:04000}"))).await;
    }
    assert_matches!(slow.closed().await.1, End::SlowReader);
}

#[tokio::test]
async fn no_reply_is_written_after_a_push_was_dropped() {
    // A connection whose turn is over would write nothing anyway.
    let server = TestServer::with_endless_turns();
    server.connect().ok("CONFIG SET client-output-buffer-limit \"pubsub 1 0 0\"").await;
    let mut client = subscriber(&server, "a").await;
    client.ask("PSUBSCRIBE a*", &frame('>', "psubscribe a* :2")).await;
    // The second of its two pushes closes the inbox, in the same step that has the reply.
    client.send("PUBLISH a 1\r\n").await;
    let (rest, end) = client.closed().await;
    assert_eq!(rest, "");
    assert_matches!(end, End::SlowReader);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_message_arrives_outside_its_subscription() {
    let server = TestServer::new();
    let (mut reader, mut writer) = (server.connect(), server.connect());
    let flood = tokio::spawn(async move {
        loop {
            writer.send("PUBLISH a x\r\n").await;
            writer.line().await;
        }
    });
    for _ in 0..200 {
        reader.ask("SUBSCRIBE a", &frame('*', "subscribe a :1")).await;
        reader.send("UNSUBSCRIBE\r\n").await;
        while reader.line().await != ":0" {}
        reader.expect_nothing().await;
    }
    flood.abort();
}
