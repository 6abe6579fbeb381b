//! Tests of pipelines: the order of replies, commands that overlap, and the limits on commands in flight.

use std::time::Duration;

use tokio::io::AsyncReadExt;

use tercet_hub::backpressure::Backlog;

use super::support::TestServer;
use crate::testing::frame;

#[tokio::test]
async fn replies_keep_the_order_of_commands() {
    let server = TestServer::new();
    let mut client = server.connect();
    client.send("SET k 1\r\nGET k\r\nSET k 2\r\nPING\r\nGET k\r\nNOPE\r\nMGET k x\r\n").await;
    client.expect("+OK\r\n$1\r\n1\r\n+OK\r\n+PONG\r\n$1\r\n2\r\n").await;
    client.expect("-ERR unknown command 'NOPE', with args beginning with: \r\n").await;
    client.expect("*2\r\n$1\r\n2\r\n$-1\r\n").await;
}

#[tokio::test]
async fn the_number_in_flight_is_bounded() {
    let server = TestServer::with(|config| config.pipeline_max = 3);
    let mut client = server.connect();
    server.engine.hold();
    client.send("GETDEL k\r\n".repeat(10)).await;
    server.engine.until_submitted(3).await;
    server.connect().ask("PING", "+PONG\r\n").await;
    assert_eq!(server.engine.submitted(), 3);
    server.engine.release();
    client.expect("$-1\r\n".repeat(10)).await;
}

#[tokio::test]
async fn commands_before_the_end_of_input_are_answered() {
    let server = TestServer::new();
    let mut client = server.connect();
    server.engine.hold();
    client.send("GET a\r\nGET b\r\n*1\r\n$4\r\nPI").await;
    server.engine.until_submitted(2).await;
    let engine = server.engine.clone();
    let ((rest, _), ()) = tokio::join!(client.finish(), async move { engine.release() });
    assert_eq!(rest, "$-1\n$-1\n");
}

#[tokio::test]
async fn large_values_pass_whole() {
    let server = TestServer::new();
    let mut client = server.connect();
    let value = "v".repeat(3_000_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len());
    client.send(set).await;
    client.expect("+OK\r\n").await;
    client.send("GET k\r\nGET k\r\n").await;
    let reply = format!("${}\r\n{value}\r\n", value.len());
    client.expect(&reply).await;
    client.expect(&reply).await;
}

/// Checks that only a limited amount of large values is in flight, while small commands go on. If all large
/// values were passed on at once, they would wait in the workers' queues until their calls time out.
#[tokio::test]
async fn large_values_wait_for_each_other_and_small_ones_pass_them() {
    let server = TestServer::new();
    let (mut first, mut second) = (server.connect(), server.connect());
    server.engine.hold();
    let mut other = server.connect();
    first.send(set("a")).await;
    other.send(set("d")).await;
    server.engine.until_submitted(2).await;
    second.send(set("b")).await;
    second.send("PING\r\n").await;
    let mut third = server.connect();
    third.send("SET c 1\r\n").await;
    server.engine.until_submitted(3).await;
    server.connect().ask("PING", "+PONG\r\n").await;
    assert_eq!(server.engine.submitted(), 3, "there is no room for b");
    // A client that does not read its replies keeps nobody waiting.
    server.engine.release_one();
    server.engine.until_submitted(4).await;
    server.engine.release();
    second.expect("+OK\r\n+PONG\r\n").await;
    first.expect("+OK\r\n").await;
    other.expect("+OK\r\n").await;
    third.expect("+OK\r\n").await;
}

#[tokio::test]
async fn a_large_value_that_has_waited_too_long_is_refused_in_its_place() {
    let server = TestServer::with(|config| config.slow_timeout = Duration::from_millis(50));
    let (mut first, mut second) = (server.connect(), server.connect());
    server.engine.hold();
    let mut other = server.connect();
    first.send(set("a")).await;
    other.send(set("d")).await;
    server.engine.until_submitted(2).await;
    second.send(set("b") + "PING\r\n").await;
    second
        .expect(
            "-BUSY the workers have not stored earlier large values in time; nothing was done\r\n+PONG\r\n",
        )
        .await;
    assert_eq!(server.engine.submitted(), 2);
    server.engine.release();
    first.expect("+OK\r\n").await;
    other.expect("+OK\r\n").await;
    second.send(set("b")).await;
    second.expect("+OK\r\n").await;
}

/// Encodes a SET of `key` to a value of 20 MB. It takes half of the budget for large values, which is the
/// most that one command ever gets.
fn set(key: &str) -> String {
    let value = "v".repeat(20_000_000);
    format!("*3\r\n$3\r\nSET\r\n$1\r\n{key}\r\n${}\r\n{value}\r\n", value.len())
}

#[tokio::test]

async fn commands_transactions_and_scripts_of_all_clients_share_the_budgets() {
    for (operations, bytes) in [(2, usize::MAX), (usize::MAX, 1_000)] {
        let server = TestServer::with(|config| {
            (config.operations_max, config.operation_bytes_max) = (operations, bytes);
            config.slow_timeout = Duration::from_millis(30);
        });
        let [mut first, mut second, mut late] = [(); 3].map(|()| server.connect());
        server.engine.hold();
        for client in [&mut first, &mut second] {
            client.send(format!("SET k {}\r\n", "v".repeat(2_000))).await;
        }
        server.engine.until_submitted(2).await;
        late.play("GET k => -BUSY … \n MSET a 1 b 2 => -BUSY … \n EVAL return 0 => -BUSY …").await;
        late.play("MULTI => OK \n INCR a => QUEUED \n EXEC => -BUSY … \n PING => PONG").await;
        server.engine.release();
        first.expect("+OK\r\n").await;
        second.expect("+OK\r\n").await;
        // Neither a command nor a pipeline has to fit into the budgets.
        late.ask(&format!("DEL {}", "a ".repeat(2_000)), ":0\r\n").await;
        late.send("SET a 1\r\n".repeat(100)).await;
        late.expect("+OK\r\n".repeat(100)).await;
    }
}

#[tokio::test]
async fn a_long_reply_is_encoded_as_it_is_read_and_nothing_interleaves_with_it() {
    const LEN: usize = 4 << 20;
    let server = TestServer::new();
    let (mut reader, mut other) = (server.connect_resp3().await, server.connect());
    other.ask(&format!("SETRANGE k {} x", LEN - 1), &format!(":{LEN}\r\n")).await;
    reader.ask("SUBSCRIBE news", &frame('>', "subscribe news :1")).await;
    reader.ask("GET k\r\nPING", &format!("${LEN}\r\n")).await;
    other.ask("PUBLISH news hello", ":1\r\n").await;
    reader.stream.read_exact(&mut vec![0; LEN - 1]).await.unwrap();
    reader.expect(format!("x\r\n{}+PONG\r\n", frame('>', "message news hello"))).await;
    assert!(server.gateway.clients.all()[0].buffers.lock().output_peak < LEN / 2);
}

#[tokio::test]
async fn a_pipeline_fetches_its_keys_together_and_executes_in_order() {
    let server = TestServer::new();
    let mut client = server.connect();
    server.engine.hold();
    client.send("INCR a\r\nMULTI\r\nRENAME a b\r\nEXEC\r\nGET b\r\nSET b 7\r\nINCR b\r\n").await;
    server.engine.until_submitted(4).await;
    server.engine.release();
    client.expect(":1\r\n+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n$1\r\n1\r\n+OK\r\n:8\r\n").await;
}

#[tokio::test]
async fn a_burst_waits_for_its_turns_while_short_commands_pass() {
    let server = TestServer::new();
    let (mut burst, mut other) = (server.connect(), server.connect());
    server.gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 1.0 }]);
    burst.send("SET k 1\r\n".repeat(100)).await;
    while server.gateway.admission.pressure().iter().all(|pressure| pressure.waiting_clients == 0) {
        tokio::task::yield_now().await;
    }
    other.play("GET k => nil\nINCR n => 1").await;
    let pressure = server.gateway.admission.pressure()[1].to_string();
    assert!(pressure.starts_with("writes: limit 0 KiB, set by the checkpoints; 1 waiting"), "{pressure}");
    server.gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 0.0 }]);
    burst.expect("+OK\r\n".repeat(100)).await;
}

#[tokio::test]
async fn a_request_timeout_that_is_set_also_ends_the_wait_for_a_turn() {
    let timeout = std::time::Duration::from_millis(20);
    let server =
        TestServer::with(|config| (config.request_timeout, config.slow_timeout) = (timeout, timeout));
    server.gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 1.0 }]);
    let script = format!("SET k {} => -BUSY … \n GET k => nil", "v".repeat(20_000));
    server.connect().play(&script).await;
}

#[tokio::test]
async fn the_bytes_that_a_transaction_wrote_count_for_the_next_one() {
    let server = TestServer::new();
    let mut client = server.connect();
    client.play("MULTI => OK \n SETRANGE k 100000 x => QUEUED \n EXEC => [100001]").await;
    client.play("MULTI => OK \n INCR n => QUEUED").await;
    server.gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 1.0 }]);
    client.send("EXEC\r\n").await;
    let waits = async {
        while server.gateway.admission.pressure()[1].waiting_clients == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(tercet_coordinator::gated::HANG, waits).await.unwrap();
    server.gateway.admission.report_backlogs([Backlog::Checkpoints { debt: 0.0 }]);
    client.expect("*1\r\n:1\r\n").await;
}

#[tokio::test]
async fn large_commands_stay_in_their_sockets_under_load_but_do_not_wait_for_stalled_clients() {
    use tercet_admission::intake::FREE_BYTES;

    let server = TestServer::new();
    server.gateway.budgets().input().change(0, server.gateway.config.memory.input_bytes / 2);
    let head = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", 40 * FREE_BYTES);
    let mut stalled = Vec::new();
    for _ in 0..server.gateway.config.memory.input_passes {
        let mut client = server.connect();
        client.send(head.clone() + &"v".repeat(3 * FREE_BYTES / 2)).await;
        stalled.push(client);
    }
    let taken = async {
        while server.gateway.budgets().input().passes().available_permits() > 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(tercet_coordinator::gated::HANG, taken).await.unwrap();
    server.connect().ok("SET small 1").await;
    let mut large = server.connect();
    large.send(head + &"v".repeat(40 * FREE_BYTES) + "\r\n").await;
    large.expect("+OK\r\n").await;
}
