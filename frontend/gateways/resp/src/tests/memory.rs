//! Work that needs more memory than the frontend has: it waits, or is refused, and harms nothing else.

use std::assert_matches;
use std::time::Duration;

use tercet_common::memory::{Headroom, OUT_OF_MEMORY};

use super::blocking::until_blocked;
use super::support::TestServer;
use crate::connection::End;
use crate::output::is_overdrawn;

const MIB: usize = 1 << 20;

/// Returns a server with this much headroom, and the handle through which a test says how much of it is used.
fn with_headroom(bytes: usize) -> (TestServer, Headroom) {
    let headroom = Headroom::new(bytes);
    (TestServer::with(|config| config.memory.headroom = headroom.clone()), headroom)
}

/// The start of a SET of `len` bytes, with `sent` bytes of its value.
fn set(len: usize, sent: usize) -> String {
    format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${len}\r\n{}", "v".repeat(sent))
}

/// A value of `count` tags that no other `nth` has.
fn tags(nth: usize, count: usize) -> String {
    String::from_iter((0..count).map(|at| format!("{:x},", nth * count + at)))
}

#[tokio::test(start_paused = true)]
async fn a_large_command_waits_for_memory_and_is_refused_if_none_comes() {
    let (server, headroom) = with_headroom(64 * MIB);
    headroom.set_resident(64 * MIB);
    let mut refused = server.connect();
    refused.send(set(2 * MIB, MIB + 1)).await;
    server.connect().ok("SET small 1").await;
    refused.expect(&format!("-{OUT_OF_MEMORY}\r\n")).await;

    let mut patient = server.connect();
    let free = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(server.connect().answer("EXISTS k").await, "0");
        headroom.set_resident(0);
    };
    tokio::join!(patient.send(set(2 * MIB, 2 * MIB) + "\r\n"), free);
    patient.expect("+OK\r\n").await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_is_disconnected_once_the_frontend_is_at_its_ceiling() {
    let (server, headroom) = with_headroom(64 * MIB);
    let (mut slow, mut prompt) = (server.connect(), server.connect());
    prompt.ask("SETRANGE k 499999 v", ":500000\r\n").await;
    slow.send("GET k\r\n").await;
    assert!(tokio::time::timeout(Duration::from_secs(10), &mut slow.task).await.is_err());

    headroom.set_resident(64 * MIB);
    assert_eq!(prompt.ask_text("GET k").await.len(), 500_000);
    let end = tokio::time::timeout(Duration::from_secs(2), &mut slow.task).await;
    assert_matches!(end, Ok(Ok(End::SlowReader)));
    prompt.ok("SET small 1").await;
}

#[tokio::test(start_paused = true)]
async fn a_frontend_far_above_its_ceiling_keeps_no_long_reply_and_hardly_waits_for_a_reader() {
    let (server, headroom) = with_headroom(64 * MIB);
    let mut client = server.connect();
    client.ask("SETRANGE k 499999 v", ":500000\r\n").await;
    headroom.set_resident(70 * MIB);
    client.play("GET k => -OOM the command needs…\nSTRLEN k => 500000").await;

    // A write has taken effect, so no error may stand for its reply.
    client.send("GETDEL k\r\n").await;
    let end = tokio::time::timeout(Duration::from_millis(500), &mut client.task).await;
    assert_matches!(end, Ok(Ok(End::SlowReader)));
    client.expect("$500000\r\n").await;
}

#[tokio::test(start_paused = true)]
async fn replies_that_begin_at_once_are_refused_before_the_resident_size_shows_them() {
    let (server, _) = with_headroom(8 * MIB);
    server.connect().ask("SETRANGE k 1999999 v", ":2000000\r\n").await;
    let mut unread = Vec::new();
    while !is_overdrawn(server.gateway.hub().ledger()) {
        assert!(unread.len() < 9, "each reply counts for a full buffer");
        let mut client = server.connect();
        client.ask("GET k", "$2000000\r\n").await;
        unread.push(client);
    }
    server.connect().play("GET k => -OOM the command needs…\nSTRLEN k => 2000000").await;

    // Slow clients are disconnected until there is room for a prompt one.
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(server.connect().ask_text("GET k").await.len(), 2_000_000);
}

#[tokio::test(start_paused = true)]
async fn a_hand_over_keeps_an_unread_reply_only_if_there_is_memory_for_it() {
    for (ceiling, is_kept) in [(64 * MIB, true), (4 * MIB, false)] {
        let (server, _) = with_headroom(ceiling);
        server.connect().ask("SETRANGE k 999999 v", ":1000000\r\n").await;
        let mut client = server.connect_movable().await;
        client.ask("MGET k k k k k k k k", "*8\r\n").await;
        server.gateway.failover.begin_leaving();
        server.gateway.failover.leave();
        client.expect("$1000000\r\n").await;
        match (client.task.await.unwrap(), is_kept) {
            (End::Moved, true) | (End::SlowReader, false) => {}
            (end, _) => panic!("{end:?} with a ceiling of {ceiling}"),
        }
    }
}

#[tokio::test]
async fn a_reply_that_fits_the_output_is_encoded_whole_and_a_longer_one_as_it_is_read() {
    // The last reply takes over 1 MiB of memory, but far less on the wire.
    for (count, len) in [(1, 2 * MIB), (2_000, 1_000), (1, MIB - 100), (30_000, 1)] {
        let server = TestServer::new();
        let mut client = server.connect();
        let script =
            format!("local t = {{}} for n = 1, {count} do t[n] = string.rep('v', {len}) end return t");
        let (head, items) =
            (format!("*{count}\r\n"), format!("${len}\r\n{}\r\n", "v".repeat(len)).repeat(count));
        client.ask(&format!("EVAL \"{script}\" 0"), &head).await;
        client.expect(&items).await;
        let peak = server.gateway.clients.all()[0].buffers.lock().output_peak;
        if items.len() > MIB {
            assert!(peak < MIB / 4, "{count} items: {peak}");
        } else {
            assert_eq!(peak, head.len() + items.len());
        }
    }
}

/// Returns the memory that the ledger counts, as INFO shows it.
async fn held_bytes(server: &TestServer) -> usize {
    let info = server.connect().ask_text("INFO memory").await;
    info.lines().find_map(|line| line.strip_prefix("mem_clients_normal:")?.parse().ok()).unwrap()
}

fn names(client: usize, count: usize) -> String {
    String::from_iter((0..count).map(|nth| format!(" {client}:{nth}")))
}

#[tokio::test]
async fn unread_replies_keep_out_only_further_long_ones() {
    let server = TestServer::with(|config| {
        (config.operation_bytes_max, config.memory.transit_bytes) = (8 * MIB, 8 * MIB);
        config.memory.headroom = Headroom::new(64 * MIB);
    });
    let (mut prompt, mut unread) = (server.connect(), Vec::new());
    prompt.play("SETRANGE film 9999999 v => 10000000 \n SETRANGE logo 499999 v => 500000").await;
    for _ in 0..5 {
        let mut client = server.connect();
        client.ask("GET film", "$10000000\r\n").await;
        unread.push(client);
    }
    prompt.play("GET film => -OOM the command needs… \n SET small 1 => OK \n GET small => 1").await;
    assert_eq!(prompt.ask_text("GET logo").await.len(), 500_000);
    for client in unread {
        client.leave().await;
    }
    assert_eq!(held_bytes(&server).await, 0);
}

#[tokio::test]
async fn blocked_commands_have_a_limit_of_their_own_and_keep_no_write_out() {
    let server = TestServer::with(|config| {
        (config.operation_bytes_max, config.memory.large_write_bytes) = (MIB / 4, MIB / 4);
        config.memory.headroom = Headroom::new(16 * MIB);
    });
    let (blpop, mut blocked) = (format!("BLPOP{} 0", names(0, 2_000)), Vec::new());
    for count in 1..=9 {
        let mut client = server.connect();
        client.send(format!("*2002\r\n{}", bulks(&blpop))).await;
        until_blocked(&server, count).await;
        blocked.push(client);
    }
    let mut refused = server.connect();
    refused.send(format!("*2002\r\n{}", bulks(&blpop))).await;
    refused.expect(&format!("-{OUT_OF_MEMORY}\r\n")).await;
    refused.play("BLPOP other 0.001 => nil").await;
    for mut client in blocked {
        refused.send(format!("*3\r\n{}", bulks(&format!("RPUSH 0:0 {}", "v".repeat(100_000))))).await;
        refused.expect(":1\r\n").await;
        assert!(client.next_answer().await.starts_with("[0:0 v"));
    }
    assert_eq!(held_bytes(&server).await, 0);
}

fn bulks(words: &str) -> String {
    String::from_iter(words.split(' ').map(|word| format!("${}\r\n{word}\r\n", word.len())))
}

#[tokio::test]
async fn the_watches_of_all_clients_together_have_a_limit_and_a_refused_one_fails_its_transaction() {
    let ((server, _), mut clients) = (with_headroom(16 * MIB), Vec::new());
    let mut refused = loop {
        let mut client = server.connect();
        client.send(format!("WATCH{}\r\n", names(clients.len(), 1_000))).await;
        match &*client.next_answer().await {
            "OK" => clients.push(client),
            error => break error.starts_with("-OOM").then_some(client).expect(error),
        }
        assert!(held_bytes(&server).await <= 4 * MIB);
    };
    refused.play("MULTI => OK \n SET k 1 => QUEUED").await;
    refused.ask("EXEC", "*-1\r\n").await;
    refused.play("WATCH k => OK \n MULTI => OK \n SET k 1 => QUEUED \n EXEC => [OK]").await;
    for client in &mut clients {
        client.ok("UNWATCH").await;
    }
    assert!(clients.len() > 3 && held_bytes(&server).await == 0);
}

#[tokio::test]
async fn the_subscriptions_of_all_clients_together_have_a_limit() {
    let ((server, _), mut clients) = (with_headroom(4 * MIB), Vec::new());
    let mut refused = loop {
        let mut client = server.connect();
        client.send(format!("SUBSCRIBE{}\r\n", names(clients.len(), 200))).await;
        if client.next_answer().await.starts_with("-OOM") {
            break client;
        }
        for _ in 1..200 {
            client.next_answer().await;
        }
        clients.push(client);
        assert!(held_bytes(&server).await <= MIB);
    };
    refused.play("SUBSCRIBE one => [subscribe one 1] \n UNSUBSCRIBE one => [unsubscribe one 0]").await;
    for client in &mut clients {
        client.play("RESET => RESET").await;
    }
    assert!(clients.len() > 3 && held_bytes(&server).await == 0);
}

#[tokio::test]
async fn one_command_may_be_larger_than_the_limit_on_all_input() {
    let server = TestServer::with(|config| config.memory.input_bytes = MIB);
    let mut client = server.connect();
    client.send(set(3 * MIB, 3 * MIB) + "\r\n").await;
    client.expect("+OK\r\n").await;
}

#[tokio::test]
async fn a_frontend_without_headroom_still_runs_small_pipelines_but_no_large_transaction() {
    let (server, headroom) = with_headroom(MIB);
    headroom.set_resident(MIB);
    let mut client = server.connect();
    client.ask("INCR n\r\nINCR n\r\nGET n", ":1\r\n:2\r\n$1\r\n2\r\n").await;
    let pairs = String::from_iter((0..2_000).map(|nth| format!(" k{nth} v")));
    client.play(&format!("MSET{pairs} => -OOM the command needs…\nEXISTS k0 => 0")).await;
    for first in (0..2_000).step_by(100) {
        let piece = String::from_iter((first..first + 100).map(|nth| format!(" k{nth} v")));
        client.ok(&format!("MSET{piece}")).await;
    }
    client.play("EXISTS k0 k1999 => 2").await;
}

#[tokio::test]
async fn a_script_that_outgrows_the_memory_for_scripts_changes_nothing_and_gives_it_back() {
    let server = TestServer::with(|config| config.memory.scripts_bytes = 4 * MIB);
    let mut client = server.connect();
    for growth in [
        "string.rep('x', 8e6)",
        "local t = {} for n = 1, 1e6 do t[n] = n end",
        "local v = string.rep('x', 1e4) for n = 1, 1e3 do redis.call('set', 'k', v) end",
        "for n = 1, 1e4 do redis.call('set', n, 1) end",
    ] {
        let dialogue = format!(
            "EVAL \"redis.call('set', 'k', 1) pcall(function() {growth} end)\" 0 => -OOM the running scripts…
            EXISTS k => 0
            EVAL \"return #string.rep('x', 15e5)\" 0 => 1500000"
        );
        client.play(&dialogue).await;
    }
}

#[tokio::test]
async fn the_documents_that_a_pipeline_got_accepted_fit_into_the_index_after_a_restart() {
    let server = TestServer::with(|config| {
        (config.memory.index_bytes, config.memory.index_margin_bytes) = (MIB, MIB / 4);
    });
    let mut client = server.connect();
    client.play("FT.CREATE i PREFIX 1 d: SCHEMA t TAG => OK\nFT.SEARCH i * => [0]").await;
    // A window that has widened lets all documents start at once.
    client.ask(&["DEL other"; 200].join("\r\n"), &":0\r\n".repeat(200)).await;
    client
        .send(String::from_iter((0..100).map(|nth| format!("HSET d:{nth} t {}\r\n", tags(nth, 200)))))
        .await;
    let mut accepted = 0;
    for _ in 0..100 {
        let answer = client.next_answer().await;
        assert!(answer == "1" || answer.starts_with("-OOM"), "{answer}");
        accepted += usize::from(answer == "1");
    }
    assert!((10..100).contains(&accepted), "{accepted}");
    let count = format!("FT.SEARCH i * LIMIT 0 0 => [{accepted}]");
    client.play(&count).await;
    server.restarted().connect().play(&count).await;
}

#[tokio::test]
async fn a_document_that_does_not_fit_fails_only_its_index() {
    // The first count exceeds the memory for all indexes, and the second only what the other index leaves.
    for count in [30_000, 9_000] {
        let server = TestServer::with(|config| {
            (config.memory.index_bytes, config.memory.index_margin_bytes) = (3 * MIB / 2, 0);
        });
        let mut client = server.connect();
        let dialogue = format!(
            "FT.CREATE large PREFIX 1 l: SCHEMA t TAG => OK
            FT.CREATE small PREFIX 1 s: SCHEMA t TAG => OK
            HSET s:a t {} => 1
            FT.SEARCH small * NOCONTENT => [1 s:a]
            FT.SEARCH large * => [0]",
            tags(0, 4_000)
        );
        client.play(&dialogue).await;
        let value = tags(0, count);
        client
            .send(format!("*4\r\n$4\r\nHSET\r\n$3\r\nl:a\r\n$1\r\nt\r\n${}\r\n{value}\r\n", value.len()))
            .await;
        client.expect(":1\r\n").await;
        let dialogue = "FT.SEARCH large * => -OOM the index does not fit…
            HSET s:b t x => 1
            FT.SEARCH small * LIMIT 0 0 => [2]";
        client.play(dialogue).await;
    }
}
