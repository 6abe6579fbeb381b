//! Scripts over many keys that they do not declare, and that are not in memory.

use tercet_common::Key;
use tercet_coordinator::{CommitError, OpError};

use super::support::TestServer;

/// Runs the Lua code `lua`, which adds to the variable `n`, as a script on a new server. Returns the script's
/// reply, which is `n`, and the number of fetches from the engine. The list `ids` has the numbers 1 to 500,
/// and the key `k:N` holds N + 1. `refusal` gives the error, if any, with which the engine refuses a key.
async fn run(lua: &str, refusal: fn(&Key) -> Option<CommitError>) -> (String, usize) {
    let server = TestServer::new();
    let mut client = server.connect();
    let ids = String::from_iter((1..=500).map(|id| format!(" {id}")));
    client.answer(&format!("RPUSH ids{ids}")).await;
    client.ok(&(1..=500).fold("MSET".to_owned(), |line, id| line + &format!(" k:{id} {}", id + 1))).await;
    server.engine.obstacles.lock().fetches = Some(0);
    server.engine.obstacles.lock().refusal = Some(refusal);
    // LCS moves the script to a thread at once, so the speed of the machine does not matter.
    let start = "local n, call = 0, redis.call call('INCR', 'runs') call('LCS', 'runs', 'runs')";
    let args = if lua.contains("ARGV") { &ids[..] } else { "" };
    let answer = client.answer(&format!("EVAL \"{start} {lua} return n\" 2 ids runs{args}")).await;
    assert_eq!(client.answer("GET runs").await, if answer.starts_with('-') { "nil" } else { "1" });
    (answer, server.engine.obstacles.lock().fetches.unwrap())
}

#[tokio::test]
async fn keys_are_fetched_together_wherever_their_names_come_from() {
    for lua in [
        "for i = 1, 500 do n = n + call('DEL', 'k:' .. i) end",
        "while call('LLEN', 'ids') > 0 do n = n + call('DEL', 'k:' .. call('RPOP', 'ids')) end",
        "for i = 1, 500 do local v = call('GET', 'k:' .. i) if v then n = n + call('INCR', 'to:' .. v) end end",
        // These scripts fail at the first key that is not loaded.
        "for _, id in ipairs(call('LRANGE', 'ids', 0, -1)) do n = n + call('GET', 'k:' .. id) - id end",
        "for _, id in ipairs(ARGV) do n = n + call('GET', 'k:' .. id) - id end",
        "for _, k in ipairs(call('KEYS', 'k:*')) do n = n + call('GET', k) - k:sub(3) end",
    ] {
        let (answer, fetches) = run(lua, |_| None).await;
        assert!(answer == "500" && fetches < 60, "{lua}: {answer} after {fetches} fetches");
    }
}

#[tokio::test]
async fn a_script_ends_although_its_dry_runs_would_not() {
    for lua in [
        "n = 1 while n < 500 do n = tonumber(call('GET', 'k:' .. n) or n) end",
        "for i = 1, 500 do local v = call('GET', 'k:' .. i) while not v do end n = i end",
        "n = 600 while call('EXISTS', 'k:' .. n) == 0 do n = n - 1 end",
    ] {
        assert_eq!(run(lua, |_| None).await.0, "500", "{lua}");
    }
}

#[tokio::test]
async fn a_key_that_cannot_be_read_fails_only_a_script_that_needs_it() {
    let refusal = |key: &Key| (key.as_bytes() == b"k:101").then_some(OpError::NotTaken.into());
    for each in ["for id = 1, 500", "for _, id in ipairs(ARGV)"] {
        for (last, answer) in [(100, "100"), (101, "-NOREPLICAS")] {
            let lua =
                format!("{each} do n = n + call('EXISTS', 'k:' .. id) if n == {last} then break end end");
            assert!(run(&lua, refusal).await.0.starts_with(answer), "{lua}");
        }
    }
}

/// Checks that a script whose keys are refused with `CommitError::Again` needs only one fetch, because it
/// starts again with all of them. The real engine refuses a key like this if others have seen it expire since
/// the transaction began.
#[tokio::test]
async fn a_script_that_has_to_start_again_brings_all_its_keys() {
    let lua = "for i = 1, 1000 do n = n + call('EXISTS', 'k:' .. i) end";
    assert_eq!(run(lua, |_| Some(CommitError::Again)).await, ("500".to_owned(), 1));
}

#[tokio::test]
async fn a_kill_reaches_a_script_across_its_dry_runs() {
    let server = TestServer::new();
    server.gateway.scripting().running().set_threshold_ms(500);
    server.engine.obstacles.lock().fetches = Some(0);
    let (mut looping, mut other) = (server.connect(), server.connect());
    let lua = "redis.call('LCS', 'a', 'a') for i = 1, 1e9 do redis.call('GET', 'k:' .. i) end";
    looping.send(format!("EVAL \"{lua}\" 1 a\r\n")).await;
    while server.engine.obstacles.lock().fetches < Some(10) {
        tokio::task::yield_now().await;
    }
    other.ok("SCRIPT KILL").await;
    looping.expect("-ERR Script killed by user").await;
}
