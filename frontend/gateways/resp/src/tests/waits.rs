//! Commands wait for threads, databases and keys in one order.

use std::time::Duration;

use tercet_config::PoolSizes;
use tercet_coordinator::Busy;
use tercet_hub::backpressure::Backlog;
use tercet_hub::ledger::Kind;

use super::support::TestServer;

#[tokio::test]
async fn a_transaction_holds_no_database_and_no_key_while_it_waits_for_a_thread() {
    let server =
        TestServer::with(|config| config.pools = PoolSizes { programs: 1, readers: 1, slow_calls: 1 });
    let mut bystander = server.connect();
    let thread = server.gateway.coordinator.pools().programs.enter().await;
    let mut waiting = Vec::new();
    for command in ["LCS k j", "FT.SEARCH index *", "FLUSHDB", "SWAPDB 0 1", "KEYS *", "FLUSHALL", "LCS j k"]
    {
        let mut client = server.connect();
        client.play(&format!("MULTI => OK \n SET k 1 => QUEUED \n {command} => QUEUED")).await;
        let submitted = server.engine.submitted();
        client.send("EXEC\r\n").await;
        server.engine.until_submitted(submitted + 1).await;
        bystander.play("DEL k => 0").await;
        waiting.push(client);
    }
    drop(thread);
    for mut client in waiting {
        let answer = client.next_answer().await;
        assert!(answer.starts_with("[OK"), "{answer}");
    }
}

#[tokio::test]
async fn a_write_that_gets_no_turn_or_no_room_is_refused_with_the_cause() {
    let server = TestServer::with(|config| {
        (config.request_timeout, config.slow_timeout) =
            (Duration::from_millis(100), Duration::from_millis(200));
    });
    let (mut client, gateway) = (server.connect(), &server.gateway);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n{}\r\n", "v".repeat(100_000));
    let mut refusal = async |cause| {
        client.send(set.clone()).await;
        let (answer, expected) = (client.next_answer().await, format!("{cause}"));
        assert!(answer.starts_with("-BUSY") && answer.contains(&expected), "{answer}");
        client.play("GET k => nil").await;
    };
    gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 1.0 }]);
    refusal(Busy::Checkpoint).await;
    gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 0.0 }]);
    let _all = gateway.hub().ledger().count(Kind::Written, gateway.config.memory.large_write_bytes);
    refusal(Busy::LargeWrites).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_write_keeps_its_room_until_it_has_ended_although_its_client_is_gone() {
    let server = TestServer::new();
    let written = || server.gateway.hub().ledger().total(Kind::Written);
    let (mut client, mut killer) = (server.connect(), server.connect());
    server.engine.hold();
    client.send(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000\r\n{}\r\n", "v".repeat(100_000))).await;
    server.engine.until_submitted(1).await;
    killer.play("CLIENT KILL TYPE normal => 1").await;
    until_idle().await;
    assert!(written() > 100_000);
    server.engine.release();
    until_idle().await;
    assert_eq!(written(), 0);
    killer.play("STRLEN k => 100000").await;
}

#[tokio::test(start_paused = true)]
async fn a_read_leaves_its_line_with_its_client_and_a_write_goes_on() {
    for (command, is_run) in [("LCS a b", false), ("MSET a 1 b 1", true)] {
        let server = TestServer::new();
        let coordinator = &server.gateway.coordinator;
        let flush = coordinator.excluding(vec![tercet_common::Databases::CLIENTS]).await.unwrap();
        let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
        let (mut other, before) = (server.connect(), tasks());
        let mut client = server.connect();
        // The reply to PING shows that the client is gone, and has not merely closed its sending side.
        client.send(format!("PING\r\n{command}\r\n")).await;
        drop(client);
        until_idle().await;
        assert_eq!(tasks() > before, is_run, "{command}");
        drop(flush);
        until_idle().await;
        other.play(&format!("EXISTS a => {}", u8::from(is_run))).await;
    }
}

/// Returns once all tasks wait, because only then does the paused time advance.
async fn until_idle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}
