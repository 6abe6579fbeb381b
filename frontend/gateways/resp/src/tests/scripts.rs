//! EVAL, SCRIPT, FUNCTION and FCALL. The language itself is tested in `tercet-scripts`.

use futures_util::future::join_all;

use super::support::TestServer;
use crate::testing::frame;

/// The SHA-1 digest of the script `return 1`.
const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
const LIBRARY: &str =
    r##""#!lua name=lib\nredis.register_function('bump', function(k) return redis.call('incr', k[1]) end)""##;

#[tokio::test]
async fn scripts_read_and_write_any_keys() {
    let dialogue = r#"
        EVAL "return {KEYS[1], ARGV[1], 3.9}" 1 k a => [k a 3]
        EVAL "return redis.call('incr', KEYS[1])" 1 a => 1
        EVAL "redis.call('incr', KEYS[1]) return redis.call('copy', KEYS[1], KEYS[2])" 2 a b => 1
        EVAL "return redis.call('incr', 'job' .. redis.call('incr', KEYS[1]))" 1 a => 1
        EVAL "redis.call('select', 1) return redis.call('incr', 'a')" 0 => 1
        MGET a b job3 => [3 2 1]
        EVAL "redis.call('incr', KEYS[1]) return #string.rep('x', 2e6)" 1 a => 2000000
        EVAL "redis.call('incr', KEYS[1]) for i = 1, 1e6 do end" 1 a => nil
        EVAL "redis.call('incr', KEYS[1]) redis.call('lpop', KEYS[1])" 1 a => -WRONGTYPE …
        GET a => 6
        EVAL "return {redis.call('ping'), #redis.call('time'), redis.call('blpop', 'l', 0)}" 0 => [PONG 2 nil]
        EVAL "return redis.call('info'):sub(1, 8)" 1 a => # Server
    "#;
    TestServer::new().connect().play(dialogue).await;
}

#[tokio::test]
async fn mistakes_get_the_errors_of_redis() {
    let dialogue = r##"
        EVAL "return 1" 1 => -ERR Number of keys can't be greater than number of args
        EVAL "return 1" -1 => -ERR Number of keys can't be negative
        EVAL "return (" 0 => -ERR Error compiling script …
        EVALSHA nothing 0 => -NOSCRIPT No matching script. Please use EVAL.
        EVAL "return redis.pcall('nope')" 0 => -ERR Unknown Redis command called from script
        EVAL "return redis.pcall('get')" 0 => -ERR Wrong number of args calling Redis command from script
        EVAL "return redis.pcall('multi')" 0 => -ERR This Redis command is not allowed from script
        EVAL_RO "redis.call('del', 'k')" 0 => -ERR Write commands are not allowed …
        EVAL "#!lua flags=no-writes\nredis.call('del', 'k')" 0 => -ERR Write commands are not allowed …
        EVAL_RO "#!lua\nreturn 1" 0 => -ERR Can not execute a script with write flag using *_ro command.
        SCRIPT KILL => -NOTBUSY No scripts in execution right now.
    "##;
    TestServer::new().connect().play(dialogue).await;
}

#[tokio::test]
async fn listings_and_flushes_see_the_changes_of_their_script() {
    let dialogue = r#"
        SET a 1 => OK
        EVAL "redis.call('rename', 'a', 'b') return redis.call('keys', '*')" 0 => [b]
        EVAL "redis.call('rename', 'b', 'c') return redis.call('scan', 0, 'match', '?')" 0 => [0 [c]]
        EVAL "redis.call('rename', 'c', 'd') return redis.call('randomkey')" 0 => d
        EVAL "redis.call('mset', 'd', 1, 'e', 1) return redis.call('dbsize')" 0 => 2
        EVAL "redis.call('incr', 'f') redis.call('flushall') return redis.call('incr', 'd')" 0 => 1
        KEYS * => [d]
    "#;
    TestServer::new().connect().play(dialogue).await;
}

#[tokio::test]
async fn scripts_and_functions_outlive_the_gateway_and_flushall() {
    let server = TestServer::new();
    let before = format!(
        r#"
        SCRIPT LOAD "return 1" => {SHA}
        FUNCTION LOAD {LIBRARY} => lib
        DBSIZE => 0
        FLUSHALL => OK
    "#
    );
    server.connect().play(&before).await;
    let after = format!(
        "
        EVALSHA {SHA} 0 => 1
        FUNCTION LOAD {LIBRARY} => -ERR Library 'lib' already exists
        FUNCTION LOAD REPLACE {LIBRARY} => lib
        FCALL_RO bump 1 n => -ERR Can not execute …
        SCRIPT FLUSH => OK
        SCRIPT EXISTS {SHA} => [0]
    "
    );
    server.restarted().connect().play(&after).await;
    let last = format!(
        "
        SCRIPT EXISTS {SHA} => [0]
        FCALL BUMP 1 n => 1
        FUNCTION DELETE lib => OK
        FCALL bump 1 n => -ERR Function not found
    "
    );
    server.restarted().connect().play(&last).await;
}

#[tokio::test]
async fn scripts_are_part_of_a_transaction() {
    let dialogue = format!(
        r#"
        FUNCTION LOAD {LIBRARY} => lib
        MULTI => OK
        SET n 5 => QUEUED
        FCALL bump 1 n => QUEUED
        EVAL "return redis.call('incrby', 'other', redis.call('get', 'n'))" 0 => QUEUED
        SCRIPT LOAD "return 1" => QUEUED
        EVALSHA {SHA} 0 => QUEUED
        FCALL nope 0 => QUEUED
        GET other => QUEUED
        EXEC => [OK 6 6 {SHA} 1 -ERR Function not found 6]
    "#
    );
    TestServer::new().connect().play(&dialogue).await;
}

#[tokio::test]
async fn a_script_that_never_ends_is_killed_and_changes_nothing() {
    let server = TestServer::new();
    server.gateway.scripting().running().set_threshold_ms(1);
    let (mut looping, mut other) = (server.connect(), server.connect());
    looping.send("EVAL \"redis.call('set', KEYS[1], 1) while true do end\" 1 k\r\n").await;
    while other.answer("PING").await == "PONG" {}
    other
        .play(
            "
        GET k => -BUSY Redis is busy running a script. …
        MSET other 1 k 2 => -BUSY …
        EVAL \"return 1\" 1 k => -BUSY …
        FLUSHDB => -BUSY …
        INCR other => 1
        EVAL \"return redis.call('incr', KEYS[1])\" 1 other => 2
        SELECT 1 => OK
        INCR k => 1
        FLUSHDB => OK
        SELECT 0 => OK
        FUNCTION KILL => -BUSY …
        SCRIPT KILL => OK
        INCR k => 1
    ",
        )
        .await;
    looping.expect("-ERR Script killed by user").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_that_find_the_same_keys_in_opposite_order_all_finish() {
    let server = TestServer::new();
    let transfer =
        "redis.call('decr', KEYS[1]) return redis.call('incr', ARGV[1]) + redis.call('get', KEYS[1])";
    let clients = ["a b", "b a"].repeat(25).into_iter().map(|keys| {
        let (mut client, line) = (server.connect(), format!("EVAL \"{transfer}\" 1 {keys} => 0\n"));
        async move { client.play(&line.repeat(4)).await }
    });
    join_all(clients).await;
    server.connect().play("MGET a b => [0 0]").await;
}

#[tokio::test]
async fn data_in_keys_may_be_longer_than_a_key() {
    let long = "x".repeat(70_000);
    let server = TestServer::new();
    let mut client = server.connect();
    client.play(&format!("FUNCTION LOAD {LIBRARY} => lib")).await;
    let count = "return(redis.call('incr',KEYS[1])+#KEYS[2])";
    let pipeline = [
        format!("EVAL {count} 2 a {long}"),
        format!("EVAL_RO return(#KEYS[1]) 1 {long}"),
        format!("FCALL bump 2 a {long}"),
        "MULTI".to_owned(),
        format!("EVAL {count} 2 a {long}"),
        "EXEC".to_owned(),
        format!("EVAL return(redis.pcall('get',KEYS[1]).err) 1 {long}"),
    ];
    client.send(pipeline.map(|line| frame('*', &line)).concat()).await;
    for reply in ["70001", "70000", "2", "OK", "QUEUED", "[70003]"] {
        assert_eq!(client.next_answer().await, reply);
    }
    assert_eq!(client.next_answer().await, "-ERR key of 70000 bytes is longer than 65536 bytes");
}

#[tokio::test]
async fn cursors_survive_as_lua_numbers() {
    let mut client = TestServer::new().connect();
    let fill = "for n = 1, 600 do redis.call('set', 'k' .. n, 1) redis.call('hset', 'h', n, n) \
        redis.call('sadd', 's', 'm' .. n) redis.call('zadd', 'z', n, n) end";
    client.play(&format!("EVAL \"{fill}\" 0 => nil")).await;
    for (scan, found) in
        [("'scan'", 603), ("'hscan', 'h'", 1_200), ("'sscan', 's'", 600), ("'zscan', 'z'", 1_200)]
    {
        let script = format!(
            "local at, found = 0, 0 repeat local page = redis.call({scan}, tostring(at), 'count', 20) \
             at, found = tonumber(page[1]), found + #page[2] assert(tostring(at) == page[1]) until at == 0 \
             return found"
        );
        client.play(&format!("EVAL \"{script}\" 0 => {found}")).await;
    }
}

#[tokio::test]
async fn a_pipeline_runs_on_while_a_new_script_is_stored_and_only_the_reply_waits() {
    use futures_util::FutureExt;
    use tercet_common::{Database, Key};
    let server = TestServer::new();
    let (mut client, mut other) = (server.connect(), server.connect());
    other.ask("SUBSCRIBE ran", "*3\r\n$9\r\nsubscribe\r\n$3\r\nran\r\n:1\r\n").await;
    let key = Key::new(Database::SCRIPTS, format!("script:{SHA}")).unwrap();
    let lock = server.gateway.coordinator.begin(vec![key]).await.unwrap();
    client.send("EVAL \"return 1\" 0\r\nEVAL \"return redis.call('PUBLISH', 'ran', '')\" 0\r\n").await;
    other.expect("*3\r\n$7\r\nmessage\r\n").await;
    assert_eq!(client.line().now_or_never(), None);
    drop(lock);
    client.expect(":1\r\n:1\r\n").await;
    let submitted = server.engine.submitted();
    client.ask("EVAL \"return 1\" 0", ":1\r\n").await;
    assert_eq!(server.engine.submitted(), submitted + 1, "a known script is not stored again");
    server.restarted().connect().play(&format!("EVALSHA {SHA} 0 => 1")).await;
}

#[tokio::test]
async fn a_flush_is_not_undone_by_the_storing_of_an_earlier_script() {
    let server = TestServer::new();
    server.connect().ask("EVAL \"return 1\" 0\r\nSCRIPT FLUSH", ":1\r\n+OK\r\n").await;
    server.restarted().connect().play(&format!("SCRIPT EXISTS {SHA} => [0]")).await;
}
