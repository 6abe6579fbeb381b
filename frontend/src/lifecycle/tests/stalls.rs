//! Tests of clients that await a write while the workers' disks are stalled.

use std::time::Duration;

use futures_util::future::join_all;
use tercet_config::Config;
use tercet_resp::testing::frame;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::relay::Whereabouts::{self, Here, There};
use super::relay::{Rig, config};
use super::roles::{connect, empty_disks, read_to_end, start_on, until};
use crate::lifecycle::Route;

const TIMEOUT: Duration = Duration::from_millis(20);

async fn rig(place: Whereabouts, waits_out_stalls: bool) -> Rig {
    Rig::with(Config { request_timeout: TIMEOUT, waits_out_stalls, ..config() }, place).await
}

/// Awaits `work`, and meanwhile tells the active frontend's gateway at each tick whether the disks are stalled.
async fn with_ticks<T>(rig: &Rig, is_stalled: bool, work: impl Future<Output = T>) -> T {
    let gateway = &rig.active.as_ref().unwrap().resp;
    let ticks = async {
        loop {
            gateway.stall().set(is_stalled);
            gateway.clients.wake_all();
            sleep(TIMEOUT / 4).await;
        }
    };
    let output = tokio::select! { output = work => output, never = ticks => never };
    gateway.stall().set(false);
    output
}

#[tokio::test]
async fn a_write_gets_an_error_in_a_stall_and_never_overwrites_a_later_one() {
    let long = "INCR n\r\n".repeat(300);
    let long_multi = format!("MULTI\r\n{}EXEC\r\n", "INCR n\r\n".repeat(10_001));
    let long_replies = [&["OK"][..], &["QUEUED"; 10_001], &["-UNCERTAIN"]].concat();
    let cases: [(&str, &[&str]); 10] = [
        ("INCR n\r\n", &["-UNCERTAIN"]),
        ("MULTI\r\nINCR n\r\nEXEC\r\n", &["OK", "QUEUED", "-UNCERTAIN"]),
        ("EVAL \"redis.call('incr', 'n')\" 1 n\r\n", &["-UNCERTAIN"]),
        ("GET r\r\nINCR m\r\nPING\r\nINCR n\r\n", &["-BUSY", "-UNCERTAIN", "PONG", "-BUSY"]),
        ("GET r\r\nMULTI\r\nINCR n\r\nEXEC\r\n", &["-BUSY", "OK", "QUEUED", "-"]),
        ("WATCH r\r\nMULTI\r\nINCR n\r\nEXEC\r\n", &["-", "OK", "QUEUED", "-"]),
        ("SCRIPT LOAD return\r\nSCRIPT LOAD return;\r\nINCR n\r\n", &["-UNCERTAIN", "-BUSY", "-BUSY"]),
        (&long, &["-"; 300]),
        ("MULTI\r\nINCR n\r\nCLIENT SETNAME a\r\nEXEC\r\n", &["OK", "QUEUED", "QUEUED", "-UNCERTAIN"]),
        (&long_multi, &long_replies),
    ];
    for place in [Here, There] {
        for (commands, replies) in cases {
            let rig = rig(place, false).await;
            let mut client = rig.connect();
            rig.stall(&mut client, commands, 1).await;
            let answers = async {
                for reply in replies {
                    let answer = client.next_answer().await;
                    assert!(answer.starts_with(reply), "{commands:.60}: {answer} instead of {reply}");
                }
            };
            with_ticks(&rig, true, answers).await;
            let late = rig.engine.set_aside();
            rig.connect().ok("SET n 7").await;
            late();
            client.play("INCR n => 8\nGET n => 8").await;
        }
    }
}

#[tokio::test]
async fn a_transaction_that_is_given_up_in_a_stall_does_not_change_the_database_of_later_commands() {
    for (queued, next, database) in
        [("PING", "SELECT 2", 2), ("SELECT 1", "SELECT 2", 2), ("SELECT 1", "PING", 0)]
    {
        let rig = rig(Here, false).await;
        let mut client = rig.connect();
        client.play(&format!("MULTI => OK\n{queued} => QUEUED\nINCR n => QUEUED")).await;
        rig.stall(&mut client, "EXEC\r\n", 1).await;
        assert!(with_ticks(&rig, true, client.next_answer()).await.starts_with("-UNCERTAIN"));
        client.answer(next).await;
        let selected = format!(" db={database} ");
        assert!(client.answer("CLIENT INFO").await.contains(&selected), "{queued}, {next}");
        rig.engine.release();
        // The flush waits for the end of the transaction.
        rig.connect().ok("FLUSHALL").await;
        assert!(client.answer("CLIENT INFO").await.contains(&selected), "{queued}, {next}: afterwards");
    }
}

#[tokio::test]
async fn a_watch_that_is_given_up_in_a_stall_fails_only_the_next_transaction() {
    let rig = rig(Here, false).await;
    let mut client = rig.connect();
    rig.stall(&mut client, "WATCH r\r\nINCR n\r\n", 1).await;
    for _ in 0..2 {
        assert!(with_ticks(&rig, true, client.next_answer()).await.starts_with('-'));
    }
    rig.active.as_ref().unwrap().resp.stall().set(false);
    client.ok("UNWATCH").await;
    rig.engine.release();
    // The flush waits for the end of the WATCH.
    rig.connect().play("FLUSHALL => OK\nSET r 1 => OK").await;
    client.play("MULTI => OK\nINCR n => QUEUED\nEXEC => [1]").await;
}

#[tokio::test]
async fn a_command_goes_on_waiting_for_slow_disks_for_an_explicit_timeout_and_if_it_only_reads() {
    for (is_stalled, is_explicit, command, reply) in [
        (false, false, "INCR n", "1"),
        (true, true, "INCR n", "1"),
        (true, false, "GET n", "nil"),
        (true, false, "BLPOP q 0.001", "nil"),
    ] {
        let rig = rig(There, is_explicit).await;
        let mut client = rig.connect();
        rig.stall(&mut client, &format!("{command}\r\n"), 1).await;
        with_ticks(&rig, is_stalled, sleep(5 * TIMEOUT)).await;
        rig.engine.release();
        assert_eq!(client.next_answer().await, reply, "{command}");
    }
}

#[tokio::test]
async fn every_kind_of_http_write_gets_an_error_in_a_stall() {
    for place in [Here, There] {
        let rig = rig(place, false).await;
        rig.engine.hold();
        let requests = [
            ("PUT", "/v1/kv/k", ""),
            ("DELETE", "/v1/kv/k", ""),
            ("POST", "/api/kv/k", ""),
            ("PUT", "/v1/sets/s/members/m", ""),
            ("POST", "/incr/n", ""),
            ("POST", "/multi-exec", r#"[["incr", "n"]]"#),
        ];
        let answers =
            join_all(requests.map(|(method, target, body)| rig.http(method, target, body.as_bytes())));
        for ((status, _), request) in with_ticks(&rig, true, answers).await.into_iter().zip(requests) {
            assert_eq!(status, 504, "{request:?}");
        }
    }
}

#[tokio::test]
async fn a_write_gets_an_error_while_the_successor_waits_for_stalled_disks() {
    let rig = rig(There, false).await;
    let [mut doubtful, mut unsent, mut reader] = [(); 3].map(|()| rig.connect());
    reader.expect_nothing().await;
    rig.stall(&mut doubtful, "INCR n\r\n", 1).await;
    rig.crash();
    rig.engine.release();
    let own = rig.gateways();
    own.resp.stall().set(true);
    rig.front.own.send_replace(Some(own.clone()));
    reader.send("GET r\r\n").await;
    unsent.send("INCR m\r\n").await;
    assert!(doubtful.closed().await.0.starts_with("-UNCERTAIN"));
    assert!(unsent.closed().await.0.starts_with("-LOADING"));
    assert_eq!(rig.http("POST", "/incr/m", b"").await.0, 503);
    own.resp.users.load().await.unwrap();
    rig.front.route.send_replace(Route::Local(own));
    assert_eq!(reader.next_answer().await, "nil");
    reader.play("GET m => nil").await;
}

/// The engine would wait for an hour, so only the notice of the stall can answer these writes.
#[tokio::test]
#[ignore = "slow: starts a cluster of its own"]
async fn a_stall_of_real_workers_is_noticed_on_every_route() {
    let (disks, hour) = (empty_disks(), Duration::from_hours(1));
    let configure =
        |config: &mut Config| (config.request_timeout, config.slow_timeout) = (Duration::from_secs(1), hour);
    let (frontends, _workers) = start_on(&disks, 2, configure, |_| {}).await;
    let large = frame('*', &format!("SET large {}", "v".repeat(1_200_000)));
    let mut clients = Vec::new();
    for frontend in &frontends {
        for commands in ["SET k v\r\n", "INCR n\r\n", &large] {
            until(async || connect(frontend).await.answer("SET k v").await == "OK").await;
            clients.push((connect(frontend).await, commands));
        }
    }
    disks[1..].iter().for_each(|disk| disk.hold_commits(true));
    let writes = clients.into_iter().map(async |(mut client, commands)| {
        client.send(commands).await;
        let reply = client.line().await;
        assert!(reply.starts_with("-UNCERTAIN") || reply.starts_with("-BUSY"), "{commands:.20}: {reply}");
    });
    join_all(writes).await;
    let mut socket = TcpStream::connect(frontends[0].addresses.rest).await.unwrap();
    socket.write_all(b"DELETE /v1/kv/k HTTP/1.0\r\n\r\n").await.unwrap();
    let response = timeout(hour / 100, read_to_end(socket)).await.unwrap();
    assert!(response.contains(" 504 ") || response.contains(" 503 "), "{response}");

    for disk in &disks {
        disk.hold_commits(false);
        disk.release_all();
    }
    until(async || connect(&frontends[0]).await.answer("SET k w").await == "OK").await;
}
