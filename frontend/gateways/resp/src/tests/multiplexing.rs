//! Tests of connections that many independent callers share, and of how they are told from pipelines.
//!
//! The clock is paused, and debt stops all turns. So a write is answered only if it needs no turn.

use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use tercet_hub::backpressure::Backlog;

use super::support::TestServer;
use crate::testing::TestClient;

const GAP: Duration = Duration::from_millis(2);
const BURST: usize = 100;

/// Returns a server, and a client whose [`BURST`] of writes waits for a turn.
async fn waiting_client() -> (TestServer, TestClient) {
    let server = TestServer::with_endless_turns();
    let mut client = server.connect();
    server.gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 1.0 }]);
    client.send("SET k 1\r\n".repeat(BURST)).await;
    sleep(GAP).await;
    assert_eq!(server.gateway.admission.pressure()[1].waiting_clients, 1);
    (server, client)
}

#[tokio::test(start_paused = true)]
async fn only_commands_that_trickle_in_end_the_wait_for_a_turn() {
    for (together, gap, is_multiplexed) in [(1, GAP, true), (1, Duration::ZERO, false), (2_000, GAP, false)] {
        let (_server, mut client) = waiting_client().await;
        for _ in 0..20 {
            // The pipe is full once the connection has stopped reading.
            _ = timeout(GAP, client.send("SET k 1\r\n".repeat(together))).await;
            if gap.is_zero() { tokio::task::yield_now().await } else { sleep(gap).await }
        }
        assert_eq!(timeout(GAP, client.line()).await.is_ok(), is_multiplexed, "{together} every {gap:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_only_in_answer_to_replies_takes_turns() {
    let server = TestServer::with_endless_turns();
    let mut client = server.connect();
    server.engine.obstacles.lock().commits = Some(Vec::new());
    // Each reply comes while the next command is unanswered.
    let mut unfinished = None;
    for nth in 0..20 {
        client.send(format!("INCR {nth}\r\n")).await;
        sleep(GAP).await;
        let (_, finish) = server.engine.obstacles.lock().commits.as_mut().unwrap().remove(0);
        if let Some(earlier) = unfinished.replace(finish) {
            earlier();
            client.expect(":1\r\n").await;
        }
    }
    server.engine.obstacles.lock().commits = None;
    unfinished.unwrap()();
    client.expect(":1\r\n").await;
    server.gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 1.0 }]);
    client.send("SET k 1\r\n".repeat(BURST)).await;
    assert!(timeout(GAP, client.line()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn the_input_of_a_client_that_closes_while_it_waits_for_a_turn_still_runs() {
    let (server, mut client) = waiting_client().await;
    client.send("INCR k\r\n").await;
    client.stream.shutdown().await.unwrap();
    sleep(GAP).await;
    server.gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 0.0 }]);
    assert_eq!(client.closed().await.0, "+OK\n".repeat(BURST) + ":2\n");
}

#[tokio::test(start_paused = true)]
async fn commands_keep_their_order_when_their_connection_is_recognized() {
    let (server, mut client) = waiting_client().await;
    let mut replies = "+OK\r\n".repeat(BURST - 1);
    for count in 2..50 {
        client.send("INCR k\r\n").await;
        replies += &format!(":{count}\r\n");
        sleep(GAP).await;
    }
    client.expect("+OK\r\n").await;
    // The time that a command computes is real time. On a busy machine, it can make the next command need a turn.
    server.gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 0.0 }]);
    client.expect(replies).await;
}
