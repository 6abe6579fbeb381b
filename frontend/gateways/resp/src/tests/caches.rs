//! Tests of the databases that are caches, beside durable ones. The differential tests cover the commands themselves.

use tercet_common::Database;
use tercet_config::Config;
use tercet_coordinator::eviction;

use super::blocking::until_blocked;
use super::support::TestServer;
use crate::handover::Handover;
use crate::testing::{TestClient, frame};

const MIXED: &str = "-ERR database 1 is a cache, so a command or transaction cannot use it together…";

/// Makes a server whose databases 1 and 2 are caches.
fn server_with(change: impl FnOnce(&mut Config)) -> TestServer {
    TestServer::with(|config| {
        config.cache_databases = [1, 2].into_iter().filter_map(Database::new).collect();
        change(config);
    })
}

/// Returns a client of database 0, and one of the cache 1.
async fn clients(server: &TestServer) -> (TestClient, TestClient) {
    let (durable, mut cached) = (server.connect(), server.connect());
    cached.ok("SELECT 1").await;
    (durable, cached)
}

async fn info(client: &mut TestClient, field: &str) -> String {
    let info = client.answer("INFO").await;
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).expect(field).to_owned()
}

#[tokio::test]
async fn no_command_of_a_cache_reaches_the_durable_engine() {
    let server = server_with(|_| {});
    let (_, mut client) = clients(&server).await;
    let script = r#""return redis.call('INCR', KEYS[1])""#;
    client.play("GET k => nil").await;
    let submitted = server.engine.submitted();
    server.engine.hold();
    client
        .play(&format!(
            "SET k 1 EX 100 => OK
            INCR k => 2
            MSET a 1 b 2 => OK
            MGET a b c => [1 2 nil]
            HSET h f v => 1
            RPUSH l x y => 2
            BLPOP l 0 => [l x]
            XADD s 1-1 f v => 1-1
            EVAL {script} 1 k => 3
            WATCH k => OK
            MULTI => OK
            INCR k => QUEUED
            EVAL {script} 1 a => QUEUED
            EXEC => [4 2]
            RENAME a z => OK
            COPY z z DB 2 => 1
            KEYS z* => [z]
            SCAN 0 MATCH z COUNT 100 => [0 [z]]
            DBSIZE => 6
            SWAPDB 1 2 => OK
            DBSIZE => 1
            FLUSHDB => OK
            DBSIZE => 0"
        ))
        .await;
    assert_eq!(server.engine.submitted(), submitted);
}

#[tokio::test]
async fn a_loaded_script_serves_a_cache_after_a_takeover_for_one_read() {
    let server = server_with(|_| {});
    let (_, mut client) = clients(&server).await;
    let sha = client.answer("SCRIPT LOAD \"return 7\"").await;
    let successor = server.restarted();
    let (_, mut client) = clients(&successor).await;
    client.play("GET k => nil").await;
    let submitted = successor.engine.submitted();
    for _ in 0..3 {
        client.play(&format!("EVALSHA {sha} 1 k => 7")).await;
    }
    assert_eq!(successor.engine.submitted(), submitted + 1);
}

#[tokio::test]
async fn a_pipeline_of_long_values_is_stored_and_returned_in_order() {
    let server = server_with(|_| {});
    let (_, mut client) = clients(&server).await;
    let values = Vec::from_iter(('a'..='x').map(|letter| letter.to_string().repeat(50_000)));
    let sets = values.iter().enumerate().map(|(nth, value)| frame('*', &format!("SET {nth} {value}")));
    let gets = (0..values.len()).map(|nth| format!("GET {nth}\r\n"));
    client.send(String::from_iter(sets.chain(gets))).await;
    client.expect("+OK\r\n".repeat(values.len())).await;
    client.expect(String::from_iter(values.iter().map(|value| format!("$50000\r\n{value}\r\n")))).await;
}

#[tokio::test]
async fn fields_and_members_expire_unread_after_a_swap() {
    for (write, swap) in [
        ("HSETEX k PX 300 FIELDS 1 f v => 1", "SWAPDB 1 2 => OK"),
        ("SADDEX k PX 300 MEMBERS 1 m => 1", "MULTI => OK\nSWAPDB 1 2 => QUEUED\nEXEC => [OK]"),
    ] {
        let server = server_with(|_| {});
        let (mut listener, mut writer) = clients(&server).await;
        writer.ok("CONFIG SET notify-keyspace-events KA").await;
        listener.answer("SUBSCRIBE __keyspace@2__:k").await;
        writer.play(write).await;
        writer.play(swap).await;
        tokio::spawn(Box::pin(tercet_runner::reaper::run(server.gateway.coordinator.clone())));
        assert!(listener.next_answer().await.ends_with("expired]"), "{write}");
        assert_eq!(listener.next_answer().await, "[message __keyspace@2__:k del]");
    }
}

#[tokio::test]
async fn what_would_mix_a_cache_and_a_durable_database_is_refused_whole() {
    let server = server_with(|_| {});
    let (mut durable, mut cached) = clients(&server).await;
    durable.ok("SET job 1").await;
    cached.ok("SET page 1").await;
    let script = "\"redis.call('SET', KEYS[1], 2) redis.call('SELECT', ARGV[1]) redis.call('SET', 'x', 2)\"";
    for (client, key, own, other) in [(&mut durable, "job", 0, 1), (&mut cached, "page", 1, 0)] {
        client
            .play(&format!(
                "MOVE {key} {other} => {MIXED}
                COPY {key} x DB {other} => {MIXED}
                SWAPDB {own} {other} => {MIXED}
                EVAL {script} 1 {key} {other} => {MIXED}
                EVAL \"redis.pcall('SELECT', {other}) redis.call('SET', 'x', 2)\" 0 => {MIXED}
                MULTI => OK
                SET {key} 2 => QUEUED
                SELECT {other} => QUEUED
                SET x 2 => QUEUED
                EXEC => {MIXED}
                SELECT {own} => OK
                WATCH {key} => OK
                SELECT {other} => OK
                MULTI => OK
                SET x 2 => QUEUED
                EXEC => {MIXED}
                EXISTS x => 0
                SELECT {own} => OK
                GET {key} => 1"
            ))
            .await;
    }
    cached
        .play("FT.CREATE pages SCHEMA title TEXT => -ERR database 1 is a cache, which cannot have search…")
        .await;
}

#[tokio::test]
async fn flushdb_empties_one_database_and_flushall_both_kinds() {
    let server = server_with(|_| {});
    let (mut durable, mut cached) = clients(&server).await;
    for (is_at_cache, flush, job, page) in [
        (false, "FLUSHDB => OK", "nil", "1"),
        (true, "FLUSHDB => OK", "1", "nil"),
        (false, "FLUSHALL => OK", "nil", "nil"),
        (true, "FLUSHALL => OK", "nil", "nil"),
        (false, "MULTI => OK\nFLUSHALL => QUEUED\nEXEC => [OK]", "nil", "nil"),
        (true, "MULTI => OK\nFLUSHDB => QUEUED\nEXEC => [OK]", "1", "nil"),
    ] {
        durable.ok("SET k 1").await;
        cached.ok("SET k 1").await;
        let client = if is_at_cache { &mut cached } else { &mut durable };
        client.play(flush).await;
        assert_eq!([durable.answer("GET k").await, cached.answer("GET k").await], [job, page], "{flush}");
    }
}

#[tokio::test]
async fn each_kind_has_its_own_limit() {
    let server = server_with(|config| config.cache_bytes_max = 100_000);
    tokio::spawn(Box::pin(eviction::run(server.gateway.coordinator.clone())));
    let (mut durable, mut cached) = clients(&server).await;
    let value = "v".repeat(1_000);
    durable.ok(&format!("SET job {value}")).await;
    let used = info(&mut durable, "used_memory_dataset").await;
    durable.ok("CONFIG SET maxmemory 500 maxmemory-policy noeviction").await;
    server.gateway.hub().size_limit().until_enforced().await;
    durable.play("SET other 1 => -OOM command not allowed when used memory > 'maxmemory'.").await;

    cached.ok("SET read 1").await;
    for nth in 0..300 {
        cached.play(&format!("SET page{nth} {value} => OK\nGET read => 1")).await;
    }
    cached.play("EXISTS page0 => 0\nEXISTS page299 => 1").await;
    let too_large = frame('*', &format!("SET page299 {}", value.repeat(100)));
    cached.send(too_large).await;
    assert!(cached.next_answer().await.starts_with("-OOM command not allowed when the caches would exceed"));
    assert!(info(&mut cached, "tercet_cache_used_memory").await.parse::<usize>().unwrap() <= 100_000);
    assert!(info(&mut cached, "tercet_cache_evicted_keys").await.parse::<usize>().unwrap() >= 200);
    assert_eq!(info(&mut cached, "evicted_keys").await, "0");
    assert_eq!(info(&mut cached, "used_memory_dataset").await, used);
    durable.play("EXISTS job => 1").await;
}

#[tokio::test]
async fn a_key_that_vanishes_is_announced_and_invalidated() {
    let server = server_with(|config| config.cache_bytes_max = 3_000);
    let ((mut listener, mut writer), mut reader) = (clients(&server).await, server.connect_resp3().await);
    writer.ok("CONFIG SET notify-keyspace-events Exe").await;
    listener.answer("PSUBSCRIBE __keyevent@1__:*").await;
    reader.ok("SELECT 1").await;
    reader.ok("CLIENT TRACKING ON").await;
    let value = "v".repeat(2_000);
    for (cause, event) in [("PEXPIRE k 20".to_owned(), "expired"), (format!("SET other {value}"), "evicted")]
    {
        writer.ok(&format!("SET k {value}")).await;
        reader.ask("EXISTS k", ":1\r\n").await;
        writer.answer(&cause).await;
        reader.expect(format!(">2\r\n$10\r\ninvalidate\r\n{}", frame('*', "k"))).await;
        let message = format!("[pmessage __keyevent@1__:* __keyevent@1__:{event} k]");
        assert_eq!(listener.next_answer().await, message);
    }
}

#[tokio::test]
async fn a_blocked_client_is_woken_by_a_write_to_its_own_database() {
    let server = server_with(|_| {});
    let ((mut durable, mut cached), (_, mut blocked)) = (clients(&server).await, clients(&server).await);
    blocked.send("BLPOP l 0\r\n").await;
    until_blocked(&server, 1).await;
    durable.play("RPUSH l job => 1").await;
    cached.play("RPUSH l page => 1").await;
    assert_eq!(blocked.next_answer().await, "[l page]");
    durable.play("LLEN l => 1").await;
}

#[tokio::test]
async fn a_cache_is_shown_apart_and_never_as_saved() {
    let server = server_with(|_| {});
    let (mut durable, mut cached) = clients(&server).await;
    durable.play("GET k => nil\nCONFIG GET cache-databases => [cache-databases 1,2]").await;
    cached.play("GET k => nil\nSET k 1 EX 100 => OK\nMGET k => [1]\nGET k => 1\nGET k => 1").await;
    cached.play("WAIT 1 0 => 0\nWAITAOF 1 0 0 => [0 0]").await;
    for (field, value) in [
        ("tercet_cache_databases", "1,2"),
        ("tercet_cache_keys", "1"),
        ("tercet_cache_maxmemory_policy", "allkeys-lru"),
        ("tercet_cache_hit_perc", "75.00%"),
        ("db1", "keys=1,expires=1,avg_ttl=0"),
    ] {
        assert_eq!(info(&mut durable, field).await, value);
    }
    assert!(!TestServer::new().connect().answer("INFO").await.contains("tercet_cache_"));
}

#[test]
fn relayed_input_that_may_use_a_cache_is_recognized() {
    let [first, cache] = [0, 1].map(|number| Database::new(number).unwrap());
    let may_use = |input: &str, database| {
        Handover { input: input.into(), ..Handover::default() }.may_use(input.len(), &[database])
    };
    assert!(may_use("SET a 1\r\nSELECT 1\r\nPUBLISH c m\r\n", cache) && may_use("SET k 1\r\n", first));
    assert!(!may_use("SELECT 2\r\nSET k 1\r\nGET 1\r\n", cache));
}

#[tokio::test]
async fn a_blessed_key_outlasts_overwrites_and_eviction_under_each_order() {
    for policy in ["allkeys-lru", "allkeys-random", "volatile-ttl"] {
        let server = server_with(|config| {
            (config.cache_bytes_max, config.cache_policy) = (100_000, policy.parse().unwrap());
        });
        let (_, mut client) = clients(&server).await;
        client
            .play("SET kept 1 => OK\nBLESS SET kept NO-EVICT => 1\nSWAPDB 1 2 => OK\nSELECT 2 => OK\nSET kept 2 => OK\nSETEX kept 500 3 => OK")
            .await;
        for n in 0..50 {
            client.ok(&format!("SET {n} {} EX 1000", "v".repeat(10_000))).await;
        }
        client.play("GET kept => 3\nBLESS SCAN 0 NO-EVICT => [0 [kept]]").await;
        assert_ne!(info(&mut client, "tercet_cache_evicted_keys").await, "0");
    }
}
