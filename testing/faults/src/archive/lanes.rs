//! The commands that each client sends.
//!
//! A lane's keys, libraries and users have names that start with its own. Only the accounts are
//! shared, and additions commute, so the state depends only on how far each lane has come.

use std::time::Duration;

use rand::RngExt;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;

use super::history::{Write, now};

/// A time to live, in milliseconds, that is so short that such keys have expired before any restore.
pub(super) const SHORT_LIFE_MS: u64 = 500;
/// An expiry time in the year 2096.
const FAR_MS: u64 = 4_000_000_000_000;

pub(super) struct Lane {
    pub(super) name: &'static str,
    /// The pause between two writes of the lane. It is at least 2 ms, so that no moment falls into both.
    pub(super) pause: Duration,
    /// Draws the lane's next write from its number, which starts at 0 again after FLUSHALL.
    pub(super) draw: fn(&mut StdRng, u64) -> Write,
}

const fn lane(name: &'static str, pause_ms: u64, draw: fn(&mut StdRng, u64) -> Write) -> Lane {
    Lane { name, pause: Duration::from_millis(pause_ms), draw }
}

const LANES: &[Lane] = &[
    lane("teller1", 40, transfer),
    lane("teller2", 40, transfer),
    lane("teller3", 40, transfer),
    lane("queue", 40, queue),
    lane("stream", 60, stream),
    lane("plain", 20, plain),
    lane("small", 40, small),
    lane("paged", 150, paged),
    lane("big", 700, big),
    lane("databases", 700, databases),
    lane("admin", 700, admin),
];

/// Gives the keys in a lane's `text` a hash tag. The tellers share theirs, since they share the accounts.
pub(super) fn tagged(name: &str, text: &str) -> String {
    let tag = name.trim_end_matches(char::is_numeric);
    let mark = |text: &str, prefix| text.replace(&format!(" {prefix}:"), &format!(" {prefix}:{{{tag}}}"));
    mark(&mark(text, name), "account")
}

/// Returns the lanes for a cluster. One with several shards has only database 0, so it gets no lane `databases`.
pub(super) fn lanes(is_sharded: bool) -> impl Iterator<Item = &'static Lane> {
    LANES.iter().filter(move |lane| !is_sharded || lane.name != "databases")
}

fn text(rng: &mut StdRng, bytes: usize) -> String {
    // Large values repeat a block of prime length, so that a shifted piece still differs.
    // It is longer than the compressor's window.
    let block = Alphanumeric.sample_string(rng, bytes.min(70_001));
    block.repeat(bytes.div_ceil(block.len()))[..bytes].to_owned()
}

fn words(count: u64, word: impl FnMut(u64) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

fn transfer(rng: &mut StdRng, _: u64) -> Write {
    let [from, to, amount] = [10, 10, 100].map(|bound| rng.random_range(0..bound));
    Write::transaction(&match rng.random() {
        true => format!("DECRBY account:{from} {amount}; INCRBY account:{to} {amount}"),
        false => format!(
            "EVAL redis.call('DECRBY',KEYS[1],ARGV[1])redis.call('INCRBY',KEYS[2],ARGV[1]) 2 account:{from} account:{to} {amount}"
        ),
    })
}

fn queue(rng: &mut StdRng, n: u64) -> Write {
    Write::transaction(&match rng.random_range(0..10) {
        0..5 => format!("LPUSH queue:waiting {n}:{}", text(rng, 400)),
        5..8 => "LMOVE queue:waiting queue:active RIGHT LEFT".to_owned(),
        _ => "RPOP queue:active; INCR queue:done".to_owned(),
    })
}

fn stream(rng: &mut StdRng, n: u64) -> Write {
    let (group, consumer, id) = (rng.random_range(0..2), rng.random_range(0..3), rng.random_range(0..=n));
    let add = format!("XADD stream:s {n}-1 job {}", text(rng, 300));
    Write::transaction(&match rng.random_range(0..12) {
        _ if n == 0 => "XGROUP CREATE stream:s g0 0 MKSTREAM; XGROUP CREATE stream:s g1 0".to_owned(),
        0..4 => add,
        4..8 => format!("{add}; XREADGROUP GROUP g{group} c{consumer} COUNT 2 STREAMS stream:s >"),
        8 => format!("XACK stream:s g{group} {}", words(5, |i| format!("{}-1", id + i))),
        9 => format!(
            "XGROUP CREATECONSUMER stream:s g{group} c{consumer}; XCLAIM stream:s g{group} c{consumer} 0 {id}-1"
        ),
        10 => format!("XDEL stream:s {id}-1"),
        _ => "XTRIM stream:s MAXLEN 300".to_owned(),
    })
}

/// Commands outside transactions, some of which need no log while there is no archive.
fn plain(rng: &mut StdRng, n: u64) -> Write {
    let (database, key) = (rng.random_range(0..3), rng.random_range(0..30));
    let command = match rng.random_range(0..10) {
        0..4 => format!("SET plain:{key} {n}"),
        4 => format!("SET plain:{key} {n} PXAT {}", FAR_MS + n),
        5 => format!("SET plain:{key} {n} PXAT {}", now() + SHORT_LIFE_MS),
        6 => format!("MSET plain:{key} {n} plain:{} {n}", key + 1),
        7 => format!("JSON.SET plain:json{} $ {{\"n\":[{n},null]}}", key % 3),
        8 => format!("HSET plain:hash {key} {n}"),
        _ => format!("DEL plain:{key}"),
    };
    Write::repeatable(database, &command)
}

fn small(rng: &mut StdRng, n: u64) -> Write {
    let (key, member) = (rng.random_range(0..4), rng.random_range(0..8));
    Write::transaction(&match rng.random_range(0..12) {
        0 => format!("HINCRBY small:h{key} {member} {n}"),
        1 => format!("HDEL small:h{key} {member}; SREM small:s{key} {member}; ZPOPMIN small:z{key}"),
        2 => format!("SADD small:s{key} {member}; SUNIONSTORE small:union small:s0 small:s1"),
        3 => format!("ZINCRBY small:z{key} 1.5 {member}"),
        4 => format!("SETBIT small:b{key} {n} 1"),
        5 => format!("GEOADD small:geo {member} {key} place{member}"),
        6 => format!("PEXPIREAT small:h{key} {}", FAR_MS + n),
        7 => format!("PERSIST small:h{key}"),
        8 => format!("COPY small:z{key} small:copy DB 3 REPLACE"),
        9 => format!("SELECT 3; DEL small:s{key}; SELECT 0; MOVE small:s{key} 3"),
        10 => format!("DEL small:any; RPUSH small:any {n}"),
        _ => format!("SET small:any {n}"),
    })
}

/// Collections above 16 KiB, which are stored as pages.
fn paged(rng: &mut StdRng, n: u64) -> Write {
    const ELEMENTS: u64 = 1_500;
    let (at, value) = (rng.random_range(0..ELEMENTS), text(rng, 60));
    let key = ["list", "hash", "set", "zset"][rng.random_range(0..4)];
    Write::transaction(&match rng.random_range(0..16) {
        _ if n == 0 => {
            let items = words(ELEMENTS, |i| format!("{i}{value}"));
            let pairs = words(ELEMENTS, |i| format!("{i} {i}{value}"));
            format!(
                "RPUSH paged:list {items}; SADD paged:set {items}; HSET paged:hash {pairs}; ZADD paged:zset {pairs}"
            )
        }
        0..3 => format!("LPUSH paged:list {value}; LSET paged:list {at} {n}; RPOP paged:list"),
        3 => format!(
            "LSET paged:list {at} pivot; LINSERT paged:list AFTER pivot {value}; LREM paged:list 1 pivot"
        ),
        4..7 => format!("HSET paged:hash {at} {value}; HDEL paged:hash {}", at + 1),
        7..9 => format!("SADD paged:set {at}; SREM paged:set {}", words(50, |i| (at + i + 1).to_string())),
        9..11 => format!("ZREMRANGEBYSCORE paged:zset {at} {}; ZADD paged:zset {at} {value}", at + 2),
        11 => format!("RENAME paged:{key} paged:renamed; COPY paged:renamed paged:{key}"),
        12 => format!("RENAME paged:{key} paged:away; RENAME paged:away paged:{key}"),
        13 => format!("PEXPIREAT paged:{key} {}", FAR_MS + n),
        14 => format!("ZRANGESTORE paged:range paged:zset 0 {at}; ZADD paged:range 0 {n}"),
        _ => "DEL paged:renamed; ZPOPMAX paged:range".to_owned(),
    })
}

/// Values and changes on both sides of the limits for values in the log (32 KiB) and in rows (1 MiB).
fn big(rng: &mut StdRng, n: u64) -> Write {
    let (key, bytes) = (rng.random_range(0..2), [20_000, 200_000, 1_200_000][rng.random_range(0..3)]);
    Write::transaction(&match rng.random_range(0..9) {
        0..2 => return Write::repeatable(0, &format!("SET big:{key} {}", text(rng, bytes))),
        2 => format!("SET big:{key} {}", text(rng, bytes)),
        3 => format!("APPEND big:{key} {n}"),
        4 => format!("SETRANGE big:{key} {} {n}", rng.random_range(0..bytes)),
        5 => format!("PEXPIREAT big:{key} {}", FAR_MS + n),
        6 => format!("SETNX big:{key} {n}; RENAME big:{key} big:{}", 1 - key),
        7 => format!("MSET {}", words(20, |i| format!("big:many{i} {}", text(rng, 10_000)))),
        _ => {
            let value = text(rng, bytes / 100);
            format!("RPUSH big:list {}; LTRIM big:list -150 -1", words(100, |i| format!("{i}{value}")))
        }
    })
}

/// Draws a write of the lane that flushes and swaps databases 8 and 9, which it has to itself. Above 1,000 keys, a
/// flush retires the database.
fn databases(rng: &mut StdRng, n: u64) -> Write {
    let database = rng.random_range(8..10);
    match rng.random_range(0..12) {
        0 => Write::repeatable(database, &format!("MSET {}", words(1_100, |i| format!("databases:{i} {n}")))),
        1..3 => Write::repeatable(database, "FLUSHDB"),
        3 => Write::transaction(&format!(
            "SELECT {database}; SET databases:a {n}; FLUSHDB; SET databases:b {n}"
        )),
        4..6 => {
            Write::transaction(&format!("SELECT 8; INCR databases:c; SWAPDB 8 9; RPUSH databases:list {n}"))
        }
        _ => Write::transaction(&format!("SELECT {database}; RPUSH databases:list {}", text(rng, 9_000))),
    }
}

fn admin(rng: &mut StdRng, n: u64) -> Write {
    let name = format!("admin{}", rng.random_range(0..3));
    let command = match rng.random_range(0..8) {
        // Only spaces separate arguments, so the library has tabs.
        0..3 => format!(
            "FUNCTION LOAD REPLACE #!lua\tname={name}\nredis.register_function('{name}',function()return({n})end)"
        ),
        3 => "FUNCTION FLUSH".to_owned(),
        4..7 => format!("ACL SETUSER {name} reset on >password{n} ~key{n} +get"),
        _ => format!("ACL DELUSER {name}"),
    };
    Write::repeatable(0, &command)
}
