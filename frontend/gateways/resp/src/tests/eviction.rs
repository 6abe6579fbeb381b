//! `maxmemory` and its policies.

use std::ops::Range;
use std::time::Duration;

use tercet_coordinator::{Busy, eviction};
use tercet_hub::disks::DiskState;
use tercet_monitoring::limit::{HeldWrites, LimitReport};

use super::support::TestServer;
use crate::testing::{TestClient, frame};

/// The size in bytes with which each key that [`fill`] writes counts against `maxmemory`.
const KEY_BYTES: usize = 1_000;
const OOM: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

fn server() -> TestServer {
    let server = TestServer::new();
    tokio::spawn(Box::pin(eviction::run(server.gateway.coordinator.clone())));
    server
}

/// Runs `command` once for each of `numbers`, with `KEY` replaced by a name such as `a00017`, made of
/// `prefix` and the number. Returns the replies.
async fn each(client: &mut TestClient, command: &str, prefix: char, numbers: Range<usize>) -> Vec<String> {
    let mut replies = Vec::new();
    for number in numbers {
        replies.push(client.answer(&command.replace("KEY", &format!("{prefix}{number:05}"))).await);
    }
    replies
}

async fn fill(client: &mut TestClient, prefix: char, numbers: Range<usize>, options: &str) {
    let command = format!("SET KEY {} {options}", "v".repeat(KEY_BYTES - 166));
    assert!(each(client, &command, prefix, numbers).await.iter().all(|reply| reply == "OK"));
}

async fn count(client: &mut TestClient, prefix: char) -> usize {
    client.answer(&format!("KEYS {prefix}*")).await.matches(prefix).count()
}

async fn info(client: &mut TestClient, field: &str) -> usize {
    let info = client.answer("INFO").await;
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap().parse().unwrap()
}

/// Sets `maxmemory` to the size of `keys` keys and the eviction policy to `policy`. Waits until the limit is
/// enforced, however slow the machine is.
async fn limit(server: &TestServer, client: &mut TestClient, policy: &str, keys: usize) {
    client.ok(&format!("CONFIG SET maxmemory {} maxmemory-policy {policy}", keys * KEY_BYTES)).await;
    server.gateway.hub().size_limit().until_enforced().await;
}

/// Sleeps until a further access counts as later than the previous ones. Access times come from the real
/// clock, in sixteenths of a second.
async fn next_tick() {
    tokio::time::sleep(Duration::from_millis(70)).await;
}

#[tokio::test]
async fn without_eviction_only_commands_that_may_add_data_are_refused() {
    let server = server();
    let (mut client, mut queued) = (server.connect(), server.connect());
    fill(&mut client, 'a', 0..10, "").await;
    assert_eq!(info(&mut client, "used_memory_dataset").await, 10 * KEY_BYTES);
    let library = r"#!lua name=l\nredis.register_function('f', function() return 1 end)";
    client.play(&format!("FUNCTION LOAD \"{library}\" => l")).await;
    queued.play("MULTI => OK\nDEL a00000 => QUEUED\nSET k v => QUEUED").await;
    limit(&server, &mut client, "noeviction", 5).await;
    queued.play(&format!("EXEC => -EXECABORT Transaction discarded because of: {}", &OOM[1..])).await;
    client
        .play(&format!(
            r##"SET k v => {OOM}
            RPUSH l v => {OOM}
            STRLEN a00000 => 834
            EXPIRE a00000 1000 => 1
            MULTI => OK
            FCALL f 0 => {OOM}
            EXEC => -EXECABORT…
            MULTI => OK
            DEL a00000 => QUEUED
            EXEC => [1]
            EVAL "return redis.call('exists', 'k')" 0 => 0
            EVAL "return redis.call('set', 'k', 'v')" 0 => {OOM}…
            EVAL "redis.call('del', 'k') return redis.call('set', 'k', 'v')" 0 => OK
            EVAL "#!lua\nreturn 1" 0 => {OOM}
            EVAL "#!lua flags=no-writes\nreturn 1" 0 => 1
            EVAL "#!lua flags=allow-oom\nreturn redis.call('set', 'k', 'v')" 0 => OK
            DEL a00001 a00002 a00003 a00004 a00005 => 5
            SET k v => OK"##
        ))
        .await;
    limit(&server, &mut client, "noeviction", 1).await;
    client.play(&format!("SET k v => {OOM}\nFLUSHALL => OK\nSET k v => OK")).await;
    assert_eq!(info(&mut client, "evicted_keys").await, 0);
}

#[tokio::test]
async fn each_policy_keeps_the_keys_that_it_should() {
    for (policy, kept) in
        [("allkeys-lru", 'r'), ("allkeys-lfu", 'f'), ("allkeys-lrm", 'm'), ("volatile-ttl", 't')]
    {
        let server = server();
        let mut client = server.connect();
        limit(&server, &mut client, policy, 1_000).await;
        for prefix in ['r', 'f', 'm'] {
            fill(&mut client, prefix, 0..50, "EX 1000").await;
        }
        fill(&mut client, 't', 0..50, "EX 2000").await;
        client.ok("CONFIG SET lfu-log-factor 0 lfu-decay-time 0").await;
        for _ in 0..3 {
            each(&mut client, "STRLEN KEY", 'f', 0..50).await;
        }
        next_tick().await;
        fill(&mut client, 'm', 0..50, "EX 1000").await;
        next_tick().await;
        each(&mut client, "STRLEN KEY", 'r', 0..50).await;
        limit(&server, &mut client, policy, 52).await;
        assert_eq!(count(&mut client, kept).await, 50, "{policy}");
        assert_eq!(client.answer("DBSIZE").await, "51", "{policy}");
    }
}

#[tokio::test]
async fn volatile_policies_evict_no_key_without_an_expiry() {
    // Few keys with an expiry are listed in another way than many.
    for (order, volatile) in [("lru", 5), ("lfu", 100), ("lrm", 100), ("random", 5), ("ttl", 100)] {
        let server = server();
        let (mut client, mut listener) = (server.connect(), server.connect());
        client.ok("CONFIG SET notify-keyspace-events Ee").await;
        listener.play("SUBSCRIBE __keyevent@3__:evicted => [subscribe…").await;
        fill(&mut client, 'a', 0..100, "").await;
        fill(&mut client, 'b', 0..volatile, "EX 1000").await;
        client.ok("SELECT 3").await;
        fill(&mut client, 'c', 0..1, "EX 1000").await;
        limit(&server, &mut client, &format!("volatile-{order}"), 50).await;
        client.play(&format!("SET k v EX 9 => {OOM}\nDBSIZE => 0\nSELECT 0 => OK\nDBSIZE => 100")).await;
        assert_eq!(count(&mut client, 'a').await, 100);
        assert_eq!(info(&mut client, "evicted_keys").await, volatile + 1);
        listener.expect(frame('*', "message __keyevent@3__:evicted c00000")).await;
    }
}

#[tokio::test]
async fn endless_writes_stay_near_the_limit_and_overwrites_evict_nothing() {
    let server = server();
    let mut client = server.connect();
    limit(&server, &mut client, "allkeys-random", 200).await;
    for _ in 0..5 {
        fill(&mut client, 'a', 0..190, "").await;
    }
    assert_eq!(info(&mut client, "evicted_keys").await, 0);
    for start in (0..2_000).step_by(100) {
        fill(&mut client, 'b', start..start + 100, "").await;
        let keys: usize = client.answer("DBSIZE").await.parse().unwrap();
        assert!((190..=200 + 264).contains(&keys), "{keys}");
    }
}

#[tokio::test]
async fn evicting_one_large_key_saves_the_small_ones() {
    let server = server();
    let mut client = server.connect();
    client.play("SETRANGE large 199000 v => 199001\nEXPIRE large 10 => 1").await;
    fill(&mut client, 'a', 0..100, "EX 1000").await;
    limit(&server, &mut client, "volatile-ttl", 150).await;
    client.play("EXISTS large => 0\nDBSIZE => 100").await;
}

/// Tells the frontend what the worker of `tercet serve` would.
fn report_limit(server: &TestServer, report: LimitReport) {
    let state = DiskState { is_short: report.is_short(), limit: Some(report), ..DiskState::default() };
    server.gateway.hub().set_disks(state);
}

fn room_for(keys: usize, used_by: usize) -> LimitReport {
    let [data_bytes_max, data_bytes] = [keys, used_by].map(|keys| (keys * KEY_BYTES) as u64);
    LimitReport {
        data_bytes,
        data_bytes_max,
        cache_bytes_max: data_bytes_max * 3 / 4,
        ..LimitReport::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_database_refuses_writes_unless_the_store_may_evict() {
    for maxmemory in [0, 1_000] {
        let server = server();
        let mut client = server.connect();
        fill(&mut client, 'a', 0..100, "").await;
        report_limit(&server, room_for(100, 100));
        limit(&server, &mut client, "noeviction", maxmemory).await;
        let shown = [info(&mut client, "maxmemory").await, info(&mut client, "used_memory").await];
        assert_eq!(shown, [100 * KEY_BYTES; 2]);
        let refusal = client.answer("SET k v").await;
        assert!(refusal.starts_with("-OOM") && refusal.contains("'database-bytes-max'"), "{refusal}");

        // The worker has not seen the evictions yet, and still reports a full database.
        limit(&server, &mut client, "allkeys-lru", maxmemory).await;
        assert_eq!(info(&mut client, "maxmemory").await, 75 * KEY_BYTES);
        assert!((70..=75).contains(&count(&mut client, 'a').await));
        fill(&mut client, 'b', 0..100, "").await;
        assert_eq!(server.gateway.own_symptoms(), []);
        assert!(client.answer("CONFIG GET maxmemory").await.contains(&(maxmemory * KEY_BYTES).to_string()));
    }
}

#[tokio::test]
async fn writes_wait_for_a_vacuum_and_are_refused_only_if_that_is_futile() {
    let server = TestServer::with(|config| {
        config.request_timeout = Duration::from_millis(20);
        config.slow_timeout = Duration::from_millis(50);
    });
    let (mut client, in_vain) = (server.connect(), Busy::Vacuum.to_string());
    for (held, is_blocked, set, del) in [
        (HeldWrites::Growing, false, &*in_vain, "0"),
        (HeldWrites::All, false, &in_vain, &in_vain),
        (HeldWrites::Growing, true, "-OOM command not allowed", "0"),
        (HeldWrites::All, true, "-OOM no write", "-OOM no write"),
        (HeldWrites::None, true, "OK", "1"),
    ] {
        report_limit(&server, LimitReport { held, is_blocked, ..room_for(100, 0) });
        for (command, expected) in [("GET k", "nil"), ("SET k v", set), ("DEL k", del)] {
            let answer = client.answer(command).await;
            assert!(answer.contains(expected), "{held:?}, {is_blocked}, {command}: {answer}");
        }
    }
}

#[tokio::test]
async fn a_script_that_only_deletes_does_not_wait_for_a_vacuum_of_a_full_database() {
    let server = TestServer::with(|config| config.slow_timeout = Duration::from_secs(10));
    let mut client = server.connect();
    client.play("SET lock held => OK").await;
    report_limit(&server, LimitReport { held: HeldWrites::Growing, ..room_for(100, 100) });
    client.play(r#"EVAL "return redis.call('del', KEYS[1])" 1 lock => 1"#).await;
    let refusal = client.answer(r#"EVAL "return redis.call('set', KEYS[1], 1)" 1 lock"#).await;
    assert!(refusal.starts_with("-OOM"), "{refusal}");
}

#[tokio::test]
async fn blessed_keys_are_never_evicted_and_refuse_writes_when_only_they_are_left() {
    for (policy, options) in [("allkeys-lru", ""), ("allkeys-random", ""), ("volatile-ttl", "EX 1000")] {
        let server = server();
        let mut client = server.connect();
        fill(&mut client, 'a', 0..10, options).await;
        each(&mut client, "BLESS SET KEY NO-EVICT", 'a', 0..10).await;
        fill(&mut client, 'a', 0..10, options).await;
        fill(&mut client, 'b', 0..10, options).await;
        limit(&server, &mut client, policy, 5).await;
        assert_eq!((count(&mut client, 'a').await, count(&mut client, 'b').await), (10, 0), "{policy}");
        client.play(&format!("SET k v => {OOM}")).await;
        each(&mut client, "BLESS CLEAR KEY NO-EVICT", 'a', 0..10).await;
        limit(&server, &mut client, policy, 4).await;
        assert!(count(&mut client, 'a').await <= 4, "{policy}");
    }
}

#[tokio::test]
async fn bless_scan_in_a_transaction_follows_its_changes() {
    let server = server();
    let script = r#"MSET a 1 b 2 => OK
        BLESS SET a NO-EVICT => 1
        MULTI => OK
        SET plain 1 => QUEUED
        BLESS CLEAR a NO-EVICT => QUEUED
        BLESS SET b NO-EVICT => QUEUED
        BLESS SCAN 0 NO-EVICT => QUEUED
        EXEC => [OK 1 1 [0 [b]]]"#;
    server.connect().play(script).await;
}
