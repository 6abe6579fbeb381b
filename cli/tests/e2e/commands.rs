//! Commands on a real cluster, as scripts under `commands/`. The arguments and the arithmetic of data
//! commands are tested beside their code, and against Redis.
//!
//! # Notation
//!
//! ```text
//! == SET with conditions           a section; it starts on an empty store and a connection of its own
//! SET k v NX => OK                 a command, and its reply
//! SET "a\x00b" v => OK             quotes as redis-cli has them
//! eventually GET k => nil          asked until it is so
//! ```
//!
//! Replies: `OK` a simple string, `(ERR …)` an error, `1` an integer, `"…"` a bulk string, `nil`,
//! `nil-array`, `[…]`, and in RESP3 `{…: …}`, `set[…]`, `double …`, `true`. In them `<any>` stands
//! for anything, `<1..9>` for a number in that range. A section's title may end in `(RESP3)`;
//! `(not Redis)` marks where Tercet differs from Redis on purpose.
//!
//! Every section is run twice: command by command, and sent in one piece, which must give the same
//! replies in the same order. The replies are those of a Redis 7. `TERCET_TEST_REDIS=IP:PORT` runs
//! the scripts, all but what is marked, against the Redis there instead, so that they can be held
//! against the real thing.

use std::assert_matches;
use std::fmt::Write as _;
use std::net::SocketAddr;

use bytes::Bytes;
use tercet_commands::testing::words;

use crate::support::resp::{Client, Reply, encode};
use crate::support::{alone, eventually, shared};

const SCRIPTS: &[(&str, &str)] = &[
    ("strings", include_str!("commands/strings.txt")),
    ("keys", include_str!("commands/keys.txt")),
    ("connection", include_str!("commands/connection.txt")),
    ("server", include_str!("commands/server.txt")),
];

struct Section<'a> {
    title: &'a str,
    steps: Vec<ScriptLine<'a>>,
}

struct ScriptLine<'a> {
    line: &'a str,
    args: Vec<Bytes>,
    expected: &'a str,
    /// Repeat the command until the reply matches.
    eventually: bool,
}

fn parse(script: &str) -> Vec<Section<'_>> {
    let mut sections: Vec<Section<'_>> = Vec::new();
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(title) = line.strip_prefix("== ") {
            sections.push(Section { title, steps: Vec::new() });
            continue;
        }
        let (command, expected) = line.split_once(" => ").unwrap_or_else(|| panic!("no reply: {line}"));
        let (eventually, command) = match command.strip_prefix("eventually ") {
            Some(command) => (true, command),
            None => (false, command),
        };
        let step = ScriptLine { line, args: words(command), expected, eventually };
        sections.last_mut().expect("a script begins with a section").steps.push(step);
    }
    sections
}

/// Whether a reply is the expected one, with its `<any>` and `<a..b>`.
fn matches(expected: &str, actual: &str) -> bool {
    let Some((plain, hole, rest)) = first_hole(expected) else { return expected == actual };
    let Some(actual) = actual.strip_prefix(plain) else { return false };
    match hole {
        Hole::Any => (0..=actual.len())
            .filter(|at| actual.is_char_boundary(*at))
            .any(|at| matches(rest, &actual[at..])),
        Hole::Number(low, high) => {
            let digits = actual.len() - actual.trim_start_matches(|c: char| c.is_ascii_digit()).len();
            let within = |n: u64| (low..=high).contains(&n);
            actual[..digits].parse().is_ok_and(within) && matches(rest, &actual[digits..])
        }
    }
}

enum Hole {
    Any,
    Number(u64, u64),
}

/// Splits at the first placeholder: the text before it, the placeholder, and the text after it.
fn first_hole(expected: &str) -> Option<(&str, Hole, &str)> {
    expected.match_indices('<').find_map(|(at, _)| {
        let (name, rest) = expected[at + 1..].split_once('>')?;
        let hole = match name.split_once("..") {
            None if name == "any" => Hole::Any,
            Some((low, high)) => Hole::Number(low.parse().ok()?, high.parse().ok()?),
            None => return None,
        };
        Some((&expected[..at], hole, rest))
    })
}

/// Connects as the section wants it, on an empty store.
async fn begin(address: SocketAddr, section: &Section<'_>) -> Client {
    let mut client = Client::connect(address).await;
    empty(&mut client).await;
    if section.title.ends_with("(RESP3)") {
        client.command("HELLO 3").await;
    }
    client
}

/// Empties the store by deleting key by key, which takes a fraction of the time of FLUSHALL. That command has
/// scripts of its own.
async fn empty(client: &mut Client) {
    let Reply::Array(keys) = client.command("KEYS *").await else { panic!("KEYS lists") };
    let keys = keys.into_iter().map(|key| match key {
        Reply::Bulk(key) => key,
        other => panic!("not a key: {other}"),
    });
    let del: Vec<Vec<u8>> = std::iter::once(b"DEL".to_vec()).chain(keys).collect();
    if del.len() > 1 {
        client.call(&del).await;
    }
}

/// Runs a section command by command, and appends each wrong reply to `wrong`.
async fn run_by_steps(address: SocketAddr, section: &Section<'_>, wrong: &mut String) {
    let mut client = begin(address, section).await;
    for step in &section.steps {
        if step.eventually {
            eventually(step.line, async || {
                let reply = client.call(&step.args).await.to_string();
                matches(step.expected, &reply).then_some(())
            })
            .await;
        } else {
            let reply = client.call(&step.args).await;
            check(step, &reply, wrong);
        }
    }
}

/// Sends all commands as one pipeline.
async fn run_in_one_piece(address: SocketAddr, section: &Section<'_>, wrong: &mut String) {
    let mut client = begin(address, section).await;
    let bytes: Vec<u8> = section.steps.iter().flat_map(|step| encode(&step.args)).collect();
    client.send(&bytes).await;
    for step in &section.steps {
        check(step, &client.reply().await, wrong);
    }
}

fn check(step: &ScriptLine<'_>, reply: &Reply, wrong: &mut String) {
    let reply = reply.to_string();
    if !matches(step.expected, &reply) {
        let _ = writeln!(wrong, "    {}\n        came: {reply}", step.line);
    }
}

async fn run_script(name: &str) {
    let script = SCRIPTS.iter().find(|(known, _)| *known == name).expect("the script exists").1;
    let redis: Option<SocketAddr> =
        std::env::var("TERCET_TEST_REDIS").ok().and_then(|text| text.parse().ok());
    let cluster = if redis.is_some() { None } else { Some(alone().await) };
    let address = redis.or(cluster.as_ref().map(|cluster| cluster.resp())).expect("one of them");
    let mut report = String::new();
    for section in parse(script) {
        if redis.is_some() && section.title.contains("not Redis") {
            continue;
        }
        let mut wrong = String::new();
        run_by_steps(address, &section, &mut wrong).await;
        if !section.steps.iter().any(|step| step.eventually) {
            let mut pipelined = String::new();
            run_in_one_piece(address, &section, &mut pipelined).await;
            if wrong.is_empty() && !pipelined.is_empty() {
                let _ = write!(wrong, "  sent in one piece:\n{pipelined}");
            }
        }
        if !wrong.is_empty() {
            let _ = write!(report, "{name}, {}:\n{wrong}", section.title);
        }
    }
    assert!(report.is_empty(), "replies differ from the scripts:\n{report}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: sends hundreds of commands one by one"]
async fn string_commands_answer_as_redis_does() {
    run_script("strings").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: sends hundreds of commands one by one"]
async fn key_commands_answer_as_redis_does() {
    run_script("keys").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_commands_answer_as_redis_does() {
    run_script("connection").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn server_commands_answer_as_redis_does() {
    run_script("server").await;
}

/// The command table must match the list of released commands exactly.
#[tokio::test(flavor = "multi_thread")]
async fn the_command_table_is_the_promised_one() {
    const PROMISED: &str = "\
        append bitcount bitfield bitfield_ro bitop bitpos copy dbsize decr decrby del dump exists expire expireat \
        expiretime flushall flushdb get getbit getdel getex getrange getset incr incrby incrbyfloat keys lcs mget move mset \
        msetnx object persist pexpire pexpireat pexpiretime psetex pttl randomkey rename renamenx restore scan set \
        setbit setex setnx setrange strlen substr swapdb touch ttl type unlink \
        auth client cluster command config debug echo hello info latency lolwut memory ping quit reset role select \
        shutdown slowlog time wait \
        hdel hexists hexpire hexpireat hexpiretime hget hgetall hgetdel hgetex hincrby hincrbyfloat hkeys hlen hmget hmset \
        hpersist hpexpire hpexpireat hpexpiretime hpttl hrandfield hscan hset hsetex hsetnx hstrlen httl hvals \
        lindex linsert llen lmove lmpop lpop lpos lpush lpushx lrange lrem lset ltrim rpop rpoplpush rpush rpushx \
        sadd scard sdiff sdiffstore sinter sintercard sinterstore sismember smembers smismember smove spop srandmember \
        srem sscan sunion sunionstore sort sort_ro \
        zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore zlexcount zmpop zmscore zpopmax zpopmin \
        zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem zremrangebylex zremrangebyrank \
        zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion zunionstore \
        geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch \
        geosearchstore pfadd pfcount pfmerge \
        xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim \
        delex delifeq digest increx msetex xackdel xcfgset xdelex xidmprecord xnack lmovem blmovem sunioncard sdiffcard \
        multi exec discard watch unwatch waitaof eval eval_ro evalsha evalsha_ro fcall fcall_ro function script \
        subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe publish spublish pubsub monitor \
        blpop brpop blmove blmpop brpoplpush bzpopmin bzpopmax bzmpop";
    let cluster = shared().await;
    let Reply::Array(listed) = cluster.client().await.command("COMMAND LIST").await else { panic!("a list") };
    let listed: Vec<String> = listed.iter().map(Reply::expect_text).collect();
    let missing: Vec<&str> =
        PROMISED.split(' ').filter(|name| !listed.iter().any(|known| known == name)).collect();
    assert!(missing.is_empty(), "not listed by COMMAND: {missing:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: sends thousands of commands"]
async fn a_deep_pipeline_keeps_its_order() {
    const COMMANDS: usize = 5_000;
    let cluster = shared().await;
    let mut client = cluster.client().await;
    let bytes: Vec<u8> = (0..COMMANDS)
        .flat_map(|i| match i % 4 {
            0 => encode(&["SET", "pipe:a", &i.to_string()]),
            1 => encode(&["GET", "pipe:a"]),
            2 => encode(&["INCR", "pipe:n"]),
            _ => encode(&["MGET", "pipe:a", "pipe:n"]),
        })
        .collect();
    client.send(&bytes).await;
    for i in 0..COMMANDS {
        let expected = match i % 4 {
            0 => "OK".to_owned(),
            1 => format!("\"{}\"", i - 1),
            2 => (i / 4 + 1).to_string(),
            _ => format!("[\"{}\", \"{}\"]", i - 3, i / 4 + 1),
        };
        assert_eq!(client.reply().await.to_string(), expected, "reply {i}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_and_hello_change_the_protocol_of_one_connection() {
    let cluster = shared().await;
    let (mut three, mut two) = (cluster.client().await, cluster.client().await);
    assert_matches!(three.command("HELLO 3").await, Reply::Map(_));
    assert_eq!(three.command("GET versions:absent").await, Reply::Null);
    assert_matches!(two.command("CONFIG GET databases").await, Reply::Array(_));
    assert_matches!(three.command("CONFIG GET databases").await, Reply::Map(_));
    assert_matches!(three.command("HELLO 2").await, Reply::Array(_));
    assert_matches!(three.command("CONFIG GET databases").await, Reply::Array(_));
    three.command("HELLO 3").await;
    assert_eq!(three.command("RESET").await.to_string(), "RESET");
    assert_matches!(three.command("CONFIG GET databases").await, Reply::Array(_));
}

#[tokio::test(flavor = "multi_thread")]
async fn dump_of_any_bytes_can_be_restored() {
    let cluster = shared().await;
    let mut client = cluster.client().await;
    let compressible = vec![b'x'; 100_000];
    let bytes: Vec<u8> = (0..=255).cycle().take(3_000).collect();
    for value in [b"".to_vec(), b"12345".to_vec(), b"-1".to_vec(), compressible, bytes] {
        assert_eq!(client.call(&[&b"SET"[..], b"dump:a", &value]).await, Reply::ok());
        let Reply::Bulk(payload) = client.command("DUMP dump:a").await else { panic!("a payload") };
        let restored = client.call(&[&b"RESTORE"[..], b"dump:b", b"0", &payload, b"REPLACE"]).await;
        assert_eq!(restored, Reply::ok());
        assert_eq!(client.command("GET dump:b").await, Reply::Bulk(value));
    }
}

#[test]
fn the_notation_is_read_as_written() {
    assert!(matches("a<any>c<1..9>", "abbbc7"));
    assert!(matches("<password> <any>", "<password> x"));
    assert!(!matches("a<1..9>", "a10") && !matches("a<any>c", "ab") && !matches("ab", "abc"));
    for (_, script) in SCRIPTS {
        assert!(parse(script).iter().all(|section| !section.steps.is_empty()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_each_command_of_a_pipeline() {
    let cluster = alone().await;
    let (mut client, rest) = (cluster.client().await, cluster.rest());
    let operations = async || rest.counter("tercet_shard_operations_total{slots=\"0-16383\"}").await;
    let transactions = async || rest.counter("tercet_transactions_total{outcome=\"committed\"}").await;
    client.command("MSET counted:a 0 counted:b 0").await;
    let (operations_before, transactions_before) = (operations().await, transactions().await);
    client.send("INCR counted:a\r\nMSET counted:a 0 counted:b 0\r\n".repeat(200).as_bytes()).await;
    for _ in 0..400 {
        client.reply().await;
    }
    assert_eq!(transactions().await - transactions_before, 200);
    eventually("all are counted", async || (operations().await >= operations_before + 400).then_some(()))
        .await;
}
