//! Tests of receipts: relayed commands have all run, their replies are lost, and a successor has to answer
//! them.

use tercet_admission::Budget;
use tercet_session::clients::Peer;
use tokio::io::DuplexStream;

use super::support::TestServer;
use crate::connection::Connection;
use crate::handover::{Handover, Relayed, ResumePoint};
use crate::socket::Socket;
use crate::testing::TestClient;

impl Relayed for Socket<DuplexStream> {
    fn send(&mut self, _: Option<ResumePoint>) {}
}

async fn relay(server: &TestServer, handover: &Handover) -> TestClient {
    let ((ours, theirs), arrival) = (tokio::io::duplex(64 * 1024), handover.arrival());
    let (socket, receipts) = (Socket::new(theirs, Budget::new(0)), arrival.receipts.clone());
    let connection =
        Connection::arrive(socket, server.gateway.clone(), Peer::default(), arrival).await.unwrap();
    let mut client = TestClient::over(ours, async { drop(connection.run_relayed(receipts).await) });
    client.send(&handover.input).await;
    client
}

/// Runs `commands` on a relayed connection, and lets another client set the key `k`. Then it simulates the
/// loss of the frontend twice, and asserts that each successor gives the same replies. Returns the client on
/// the last connection.
async fn lose_replies(server: &TestServer, commands: &[&str]) -> TestClient {
    let input = commands.join("\r\n") + "\r\n";
    let mut handover = Handover { input: input.as_str().into(), ..Handover::default() };
    let (mut client, mut replies) = (relay(server, &handover).await, Vec::new());
    for _ in commands {
        replies.push(client.next_answer().await);
    }
    server.connect().ok("SET k newer").await;
    for _ in 0..2 {
        handover.lose(input.len(), 0);
        let mut lost = std::mem::replace(&mut client, relay(server, &handover).await);
        for reply in &replies {
            assert_eq!(client.next_answer().await, *reply, "{commands:?}");
        }
        lost.play("SET k late => -ERR the connection has moved on").await;
    }
    client
}

#[tokio::test]
async fn no_write_runs_again_after_a_later_effect() {
    for commands in [
        &["SET k 1"][..],
        &["DEL k", "INCR n"],
        &["DEL k", "PUBLISH c m"],
        &["DEL k", "EVAL \"return redis.call('publish', 'c', 'm')\" 0"],
        &["MULTI", "PING", "DISCARD", "MULTI", "INCR k", "EXEC"],
        &["MULTI", "INCR n", "EXEC", "MULTI", "INCR k", "EXEC", "INCR n"],
        &["INCR n", "GET k", "DEL k", "LPOP n", "SET k 1", "GET k", "INCR n"],
        &["INCR n", "INCR n", "GET k", "DEL k", "PING", "INCR n"],
        &["SET a 1", "SET b 2", "SET k 3", "SET a 4", "INCR a"],
        &["SADD s a b c d e f", "SPOP s", "SPOP s", "RENAME s k"],
    ] {
        lose_replies(&TestServer::new(), commands).await.play("GET k => newer").await;
    }
}

#[tokio::test(start_paused = true)]
async fn lone_writes_that_share_a_transaction_each_have_their_receipt() {
    let server = TestServer::with_endless_turns();
    let _busy = server.keep_busy().await;
    let input = "INCR n\r\n";
    let mut handovers = [(); 4].map(|()| Handover { input: input.into(), ..Handover::default() });
    for is_first in [true, false] {
        let (mut clients, submitted) = (Vec::new(), server.engine.submitted());
        for handover in &mut handovers {
            clients.push(relay(&server, handover).await);
            handover.lose(input.len(), 0);
        }
        for (client, nth) in clients.iter_mut().zip(1..) {
            assert_eq!(client.next_answer().await, nth.to_string());
        }
        assert!(!is_first || server.engine.submitted() < submitted + clients.len(), "no write has shared");
    }
    server.connect().play("GET n => 4").await;
}

#[tokio::test]
async fn a_repeated_reply_cancels_a_watch() {
    let mut client = lose_replies(&TestServer::new(), &["WATCH k", "MGET k x", "INCR n"]).await;
    client.play("MULTI => OK\nSET k stale => QUEUED\nEXEC => nil").await;
}

#[tokio::test]
async fn a_successor_refuses_no_part_of_a_committed_transaction() {
    let (server, input) = (TestServer::new(), "MULTI\r\nINCR n\r\nEXEC\r\n");
    let (mut handover, mut replies) = (Handover { input: input.into(), ..Handover::default() }, Vec::new());
    for _ in 0..2 {
        let mut client = relay(&server, &handover).await;
        replies.push([client.next_answer().await, client.next_answer().await, client.next_answer().await]);
        server.connect().ok("ACL SETUSER default -incr").await;
        handover.lose(input.len(), 0);
    }
    assert_eq!(replies[0], replies[1]);
}
