//! The ways in which clients send their commands: before they read, without reading at all, muted, and to a
//! frontend that is starting.

use std::assert_matches;
use std::time::Duration;

use tercet_admission::Budget;
use tercet_coordinator::OpError;
use tercet_coordinator::gated::HANG;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::blocking::until_blocked;
use super::support::TestServer;
use crate::connection::End;
use crate::socket::PIPELINE_TOO_LONG;
use crate::testing::{counting_pipeline, frame};

#[tokio::test]
async fn a_pipeline_that_is_sent_before_reading_is_answered_whole() {
    let value = "v".repeat(3 << 20);
    // A long reply stops the connection's own reading in another way than many short ones do.
    let long = (frame('*', &format!("ECHO {value}")), format!("${}\r\n{value}\r\n", value.len()));
    for (first, first_reply) in [Default::default(), long] {
        for half_closes in [false, true] {
            let (mut client, (commands, replies)) = (TestServer::new().connect(), counting_pipeline(50));
            timeout(HANG, client.send(first.clone() + &commands)).await.expect("the server keeps reading");
            if half_closes {
                client.stream.shutdown().await.unwrap();
            }
            client.expect(first_reply.clone() + &replies).await;
            assert_eq!(client.finish().await.0, "");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_beyond_the_budget_is_answered_up_to_a_command_and_refused_from_there() {
    let server = TestServer::new();
    let mut client = server.connect_within(Budget::new(0));
    client.send(counting_pipeline(50).0).await;
    let (output, end) = client.closed().await;
    let count = server.connect().answer("GET n").await.parse().unwrap();
    let (replies, refusal) = output.split_once('-').unwrap();
    // The input ends at any byte, so the last INCR may or may not be followed by its ECHO.
    assert!(count < 50 && counting_pipeline(count).1.replace("\r\n", "\n").starts_with(replies));
    assert_eq!((replies.matches(':').count(), refusal), (count, &*format!("{PIPELINE_TOO_LONG}\n")));
    assert_matches!(end, End::SlowReader);

    // The rest is served in shorter pipelines, within the same budget.
    let (mut client, (commands, replies)) = (server.connect_within(Budget::new(0)), counting_pipeline(1));
    for n in count + 1..=50 {
        client.send(commands.clone()).await;
        client.expect(replies.replacen(":1", &format!(":{n}"), 1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_read_ahead_for_a_client_that_has_not_logged_in() {
    let mut client = TestServer::with_password("secret").connect();
    let commands = frame('*', &format!("NOPE {}", "x".repeat(120))).repeat(20_000);
    client.stream.write_all(commands.as_bytes()).await.unwrap_err();
    assert_matches!(client.task.await.unwrap(), End::SlowReader);
}

#[tokio::test]
async fn a_client_can_finish_sending_behind_a_blocked_command_and_is_noticed_when_it_leaves() {
    let server = TestServer::new();
    let (commands, replies) = counting_pipeline(5);
    let [mut gone, mut staying] = [(); 2].map(|()| server.connect());
    for client in [&mut gone, &mut staying] {
        timeout(HANG, client.send(format!("BLPOP q 0\r\n{commands}"))).await.expect("the server reads");
    }
    until_blocked(&server, 2).await;
    assert_eq!(gone.finish().await.0, "");
    server.connect().play("RPUSH q x => 1").await;
    staying.expect(frame('*', "q x") + &replies).await;
}

#[tokio::test]
async fn all_whole_commands_run_although_their_client_has_left() {
    for commands in ["INCR n\r\n".repeat(200), counting_pipeline(200).0] {
        let server = TestServer::new();
        let mut client = server.connect();
        timeout(HANG, client.send(commands + "MULTI\r\nINCR n\r\nEXEC\r\nINCR n")).await.unwrap();
        client.leave().await;
        server.connect().play("GET n => 201").await;
    }
}

#[tokio::test]
async fn a_muted_load_has_as_many_commands_in_flight_as_the_limit_allows() {
    const LIMIT: usize = 64;
    // CLIENT REPLY SKIP takes a place in the pipeline too, and has more bytes than INCR.
    for (first, each) in [("CLIENT REPLY OFF\r\n", ""), ("", "CLIENT REPLY SKIP\r\n")] {
        let server = TestServer::with(|config| config.pipeline_max = LIMIT);
        let (mut client, load) = (server.connect(), format!("{each}INCR n\r\n").repeat(LIMIT));
        client.ok(&format!("{first}{load}CLIENT REPLY ON")).await;
        client.send(first).await;
        server.engine.hold();
        client.send(load).await;
        let increment_bytes = "INCRn".len() + 2 * size_of::<bytes::Bytes>();
        let is_full = || server.gateway.clients.all()[0].buffers.lock().arguments >= LIMIT * increment_bytes;
        let filled = async {
            while !is_full() {
                tokio::task::yield_now().await;
            }
        };
        timeout(HANG, filled).await.expect("the pipeline fills");
        server.engine.release();
        client.play(&format!("CLIENT REPLY ON => OK\nGET n => {}", 2 * LIMIT)).await;
    }
}

#[tokio::test]
async fn a_subscription_waits_for_a_starting_frontend() {
    for command in ["subscribe", "psubscribe", "ssubscribe"] {
        let server = TestServer::new().restarted();
        server.engine.inner.fail_with(Some(OpError::STARTING));
        let mut client = server.connect();
        client.send(format!("{command} news\r\nPING\r\n")).await;
        // The second read of the users shows that the first has failed.
        server.engine.until_submitted(2).await;
        server.engine.inner.fail_with(None);
        client.expect(frame('*', &format!("{command} news :1")) + &frame('*', "pong ")).await;
    }
}

#[tokio::test]
async fn a_subscription_that_has_waited_in_vain_ends_its_connection() {
    let server = TestServer::with(|config| config.slow_timeout = Duration::from_millis(20)).restarted();
    server.engine.inner.fail_with(Some(OpError::STARTING));
    let mut client = server.connect();
    client.send("SUBSCRIBE news\r\nPING\r\n").await;
    assert_eq!(client.closed().await.0, "-LOADING the users cannot be read from the workers yet\n");
}

#[tokio::test]
async fn an_exec_that_is_refused_says_that_its_transaction_is_discarded() {
    const ABORTED: &str = "-EXECABORT Transaction discarded because of:";
    let mut client = TestServer::with_password("secret").connect();
    client.play(&format!("EXEC => {ABORTED} NOAUTH Authentication required.\nAUTH secret => OK")).await;
    client
        .play(&format!("SUBSCRIBE a => [subscribe a 1]\nEXEC => {ABORTED} Can't execute 'exec': only…"))
        .await;
}
