//! The commands of a pipeline share transactions, as do the lone writes of different clients, and clients cannot tell.
//!
//! The clock is paused, so that no transaction ends because the machine is slow.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tercet_common::{Content, DataType, Database, Key, UnixMillis};

use super::support::TestServer;
use crate::testing::TestClient;

fn key(name: &'static str) -> Key {
    Key::new(Database::ZERO, name).unwrap()
}

async fn answers(client: &mut TestClient, count: usize) -> Vec<String> {
    let mut answers = Vec::new();
    for _ in 0..count {
        answers.push(client.next_answer().await);
    }
    answers
}

/// Sends `commands`, which are separated by `; `, as one pipeline. Returns their replies joined in the same
/// way, with errors shortened to their codes.
async fn pipeline(client: &mut TestClient, commands: &str) -> String {
    client.send(commands.replace("; ", "\r\n") + "\r\n").await;
    let answers = answers(client, commands.split("; ").count()).await;
    let short = answers.iter().map(|it| if it.starts_with('-') { it.split(' ').next().unwrap() } else { it });
    short.collect::<Vec<_>>().join("; ")
}

#[tokio::test(start_paused = true)]
async fn each_command_of_a_pipeline_fails_alone() {
    let server = TestServer::new();
    let mut client = server.connect();
    client.ok("ACL SETUSER default -decr").await;
    for (commands, replies) in [
        (
            "INCR a; RPUSH a x; DECR a; INCRBY a x; RPUSH l x; SET b 7; MGET a b",
            "1; -WRONGTYPE; -NOPERM; -ERR; 1; OK; [1 7]",
        ),
        ("GET a; GET l; GET none; LLEN l; GET a", "1; -WRONGTYPE; nil; 1; 1"),
    ] {
        assert_eq!(pipeline(&mut client, commands).await, replies);
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_does_not_wait_for_the_rest_of_the_next_one() {
    let mut client = TestServer::new().connect();
    client.send(format!("INCR a\r\nINCR {}", "b".repeat(100))).await;
    client.expect(":1\r\n").await;
}

#[tokio::test(start_paused = true)]
async fn a_blocked_client_is_served_between_two_commands() {
    let server = TestServer::new();
    let (mut blocked, mut client) = (server.connect(), server.connect());
    blocked.send("BLPOP k 0\r\n").await;
    while server.gateway.coordinator.waiters().is_empty() {
        tokio::task::yield_now().await;
    }
    let replies = pipeline(&mut client, "INCR n; INCR n; RPUSH k a; LPOP k; RPUSH k b; LPOP k").await;
    assert_eq!(replies, "1; 2; 1; nil; 1; b");
    assert_eq!(blocked.next_answer().await, "[k a]");
}

#[tokio::test(start_paused = true)]
async fn a_busy_key_holds_up_neither_earlier_commands_nor_the_keys_of_later_ones() {
    let server = TestServer::new();
    let (mut client, mut bystander) = (server.connect(), server.connect());
    let held = server.gateway.coordinator.begin(vec![key("busy")]).await.unwrap();
    client.send("INCR a\r\nINCR a\r\nINCR busy\r\nINCR b\r\nINCR a\r\n").await;
    client.expect(":1\r\n:2\r\n").await;
    bystander.play("INCR a => 3 \n INCR b => 1").await;
    drop(held);
    client.expect(":1\r\n:2\r\n:4\r\n").await;
}

/// Checks how many requests for old versions pipelined SETs send at once, depending on which observers need
/// those versions. While the engine holds operations back, no key is in memory.
#[tokio::test(start_paused = true)]
async fn pipelined_sets_fetch_the_old_versions_that_others_need_side_by_side() {
    // The first command takes its own lock.
    for (setup, command, requests) in [
        ("PING", "SET KEY v", 1),
        ("CONFIG SET notify-keyspace-events Ex", "SET KEY v", 6),
        ("SNAPSHOT BEGIN", "SET KEY v", 6),
        ("FT.CREATE i SCHEMA n NUMERIC", "SET KEY v", 6),
        ("FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC", "SET KEY v", 4),
        ("SNAPSHOT BEGIN", "MSET KEY v KEY:other v", 6),
        ("SNAPSHOT BEGIN", "MULTI\r\nSET KEY v\r\nEXEC", 6),
    ] {
        let server = TestServer::with_endless_turns();
        let mut client = server.connect();
        client.answer(setup).await;
        // Small replies widen the connection's window, so that all commands can start.
        pipeline(&mut client, &["PING"; 16].join("; ")).await;
        let commands =
            ["k:1", "d:1", "k:2", "d:2", "k:3", "d:3"].map(|key| command.replace("KEY", key) + "\r\n");
        let before = server.engine.submitted();
        server.engine.hold();
        client.send(commands.concat()).await;
        // The paused clock moves once all tasks are waiting.
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        assert_eq!(server.engine.submitted() - before, requests, "{setup}; {command}");
        server.engine.release();
        let replies = answers(&mut client, commands.concat().lines().count()).await;
        assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_key_fails_only_its_own_commands() {
    let server = TestServer::new();
    let damaged = Content::quarantined(DataType::List, b"", b"");
    server.gateway.coordinator.set(key("bad"), damaged).await.unwrap();
    let mut client = server.connect();
    assert_eq!(pipeline(&mut client, "INCR a; RPUSH bad x; INCR a; GET a").await, "1; -ERR; 2; 2");
    assert_eq!(pipeline(&mut client, "GET a; LLEN bad; GET a; GET a").await, "2; -ERR; 2; 2");
}

#[tokio::test(start_paused = true)]
async fn a_value_may_not_be_too_large_even_between_two_commands() {
    let server = TestServer::with_value_bytes_max(100);
    let push = format!("RPUSH l {}", "x".repeat(60));
    let replies = pipeline(&mut server.connect(), &format!("INCR n; {push}; {push}; DEL l; INCR n")).await;
    assert_eq!(replies, "1; 1; -ERR; 1; 2");
}

#[tokio::test(start_paused = true)]
async fn changes_that_cancel_out_reach_watchers_and_caches() {
    let server = TestServer::new();
    let (mut watcher, mut cache) = (server.connect(), server.connect_resp3().await);
    watcher.ok("WATCH k").await;
    cache.ok("CLIENT TRACKING ON").await;
    cache.ask("LLEN a\r\nLLEN b\r\nLLEN k\r\nLLEN c", &":0\r\n".repeat(4)).await;
    assert_eq!(pipeline(&mut server.connect(), "INCR n; RPUSH k a; LPOP k; INCR n").await, "1; 1; a; 2");
    watcher.play("MULTI => OK \n EXEC => nil").await;
    cache.expect(">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n").await;
}

/// The templates of the read commands from which random pipelines are drawn. Each `K` stands for a key, and
/// each `N` for a digit.
const READS: &str = "get K, strlen K, getrange K 0 N, exists K, type K, pexpiretime K, lrange K 0 -1, hgetall K, \
    zrange K 0 -1, scard K, xlen K, object encoding K, bitcount K";
const OTHERS: &str = "set K N, set K N nx get, set K N px 10N, incr K, incrby K x, append K N, getdel K, del K K, \
    mset K N K N, msetnx K N K N, mget K K, rename K K, copy K K replace, pexpire K N, persist K, setbit K N 1, \
    rpush K N N, lpop K, lmove K K left right, ltrim K 1 -1, hset K N N, hdel K N, sadd K N, smove K K N, \
    sunionstore K K K, zadd K N N, zpopmin K, xadd K N-N f v, move K 1, sort K, decr K, nonsense, dbsize";

fn draw_commands(random: &mut SmallRng) -> Vec<String> {
    let mut commands = Vec::new();
    for _ in 0..15 {
        let forms: Vec<_> = if random.random_bool(0.3) { READS } else { OTHERS }.split(", ").collect();
        for _ in 0..random.random_range(1..12) {
            let form = forms.choose(random).unwrap().chars().map(|letter| match letter {
                'K' => random.random_range('a'..='e'),
                'N' => random.random_range('0'..='9'),
                other => other,
            });
            commands.push(form.collect());
        }
    }
    commands
}

/// Sends `commands` to a new server, `depth` at a time and spread over `clients` connections. Returns everything that clients can see
/// of them, such as replies, events and MONITOR lines, and the number of operations that the engine got.
async fn observe(commands: &[String], depth: usize, clients: usize) -> (Vec<String>, usize) {
    let server = TestServer::with_endless_turns();
    server.engine.inner.set_now(UnixMillis(4_000_000_000_000));
    let [mut client, mut subscriber, mut monitor] = [(); 3].map(|()| server.connect());
    client.ok("ACL SETUSER default -decr").await;
    client.ok("CONFIG SET notify-keyspace-events KAn slowlog-log-slower-than 0 slowlog-max-len 999").await;
    client.ok("SLOWLOG RESET").await;
    subscriber.answer("PSUBSCRIBE *").await;
    monitor.ok("MONITOR").await;
    let (mut seen, mut clients) = (Vec::new(), Vec::from_iter((0..clients).map(|_| server.connect())));
    let _busy = server.keep_busy().await;
    for commands in commands.chunks(depth) {
        let shares = commands.chunks(depth / clients.len());
        for (client, commands) in clients.iter_mut().zip(shares.clone()) {
            client.send(commands.join("\r\n") + "\r\n").await;
        }
        for (client, commands) in clients.iter_mut().zip(shares) {
            let answers = answers(client, commands.len()).await;
            seen.extend(
                commands.iter().zip(answers).map(|(command, answer)| format!("{command} => {answer}")),
            );
        }
    }
    client.answer("PUBLISH the finish").await;
    for listener in [&mut subscriber, &mut monitor] {
        while let line = listener.next_answer().await
            && !line.contains("finish")
        {
            // A monitor's line begins with the time.
            seen.push(line.split_once(' ').unwrap().1.to_owned());
        }
    }
    seen.push(client.answer("SLOWLOG LEN").await);
    let info = client.answer("INFO stats commandstats errorstats").await;
    let is_count = |field: &&str| ["calls=", "count=", "keyspace_"].iter().any(|name| field.contains(name));
    seen.extend(info.split([',', '\n']).filter(is_count).map(str::to_owned));
    (seen, server.engine.submitted())
}

async fn assert_only_work_is_saved(commands: &[String], depth: usize, clients: usize, seed: u64) {
    let (singly, operations) = observe(commands, 1, 1).await;
    let (together, fewer_operations) = observe(commands, depth, clients).await;
    assert_eq!(singly.iter().zip(&together).find(|(one, other)| one != other), None, "seed {seed}");
    assert_eq!(singly.len(), together.len(), "seed {seed}");
    assert!(fewer_operations < operations, "seed {seed}: no commands were squashed");
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_looks_like_its_commands_sent_singly() {
    for seed in 0..20 {
        let mut random = SmallRng::seed_from_u64(seed);
        assert_only_work_is_saved(&draw_commands(&mut random), random.random_range(6..50), 1, seed).await;
    }
}

#[tokio::test(start_paused = true)]
async fn lone_writes_that_coincide_look_like_the_same_writes_one_after_another() {
    // Commands that take other routes may pass the shared ones, since no client has sent both.
    const SHARED: &str = "incr append getdel msetnx pexpire persist setbit lmove ltrim hset hdel sadd smove zadd \
        zpopmin xadd";
    let is_shared = |command: &String| SHARED.split(' ').any(|name| command.split(' ').next() == Some(name));
    for seed in 0..20 {
        let mut random = SmallRng::seed_from_u64(seed);
        let commands = Vec::from_iter(draw_commands(&mut random).into_iter().filter(is_shared));
        let clients = random.random_range(4..12);
        assert_only_work_is_saved(&commands, clients, clients, seed).await;
    }
}
