//! Checks that commands cause the same keyspace events as in Redis, with the same names, keys and order.

use tercet_differential::examples::{BLOCKING, DATA, words};
use tercet_harness::peer::Peer;

use super::{Both, items, text};

/// Commands that change nothing, empty a key, or replace one. `;` separates commands.
pub(super) const EDGES: &str = "
    SET text v EX 100; SET text w KEEPTTL GET; SET text x NX; SET new v XX GET; SET new v
    EXPIRE text 100; PERSIST text; PERSIST text; EXPIRE text -1; EXPIRE text 1
    GETEX text PERSIST; GETEX text EX 100; GETEX text PERSIST; GETEX text EXAT 1
    MSET new 1 new 2 text 3; MSETNX a 1 a 2; DEL new new missing text
    RENAME text number; RENAME number number; COPY number list REPLACE; MOVE list 1; COPY set set DB 2
    SETBIT text 0 0; SETBIT text 0 1; BITOP OR text missing; BITOP OR text missing
    HDEL hash missing; HSETNX hash c 1; HDEL hash a b c
    LPOP list 0; LREM list 0 x; LINSERT list BEFORE x y; LTRIM list 0 -1; LTRIM list 1 0
    RPOP list 2; RPOPLPUSH list list; LMOVE list new LEFT RIGHT; LREM new 0 a
    RPUSH list d; LMPOP 2 list list LEFT; LLEN list; LMPOP 2 missing list RIGHT COUNT 9
    SADD set a; SREM set x; SMOVE set set2 b; SMOVE set new a; SMOVE set new c; SPOP new 0; SPOP new 9
    SADD set x; SDIFFSTORE set set set; EXISTS set; SINTERSTORE set set set2; SORT missing STORE list
    ZADD zset 1 a; ZADD zset 5 a; ZADD zset INCR 1 a; ZINCRBY zset 0 a; ZPOPMIN zset 0; ZPOPMAX zset 9
    ZREMRANGEBYSCORE zset 8 9; ZREMRANGEBYRANK zset 0 -1; ZRANGESTORE zset2 zset 0 -1
    GEOADD geo 1 1 a; GEOADD geo 1 1 a; GEORADIUS geo 50 50 1 m STORE zset
    XADD stream MAXLEN 1 3-1 a 1; XTRIM stream MAXLEN 1; XDEL stream 9-9; XDEL stream 3-1
    XREADGROUP GROUP group bob STREAMS stream >; XGROUP DELCONSUMER stream group nobody
    PFADD sketch a; PFADD new; PFMERGE other sketch missing
";

/// Commands whose `keymiss` events differ: Redis also sends them for some commands that write or
/// fail, and looks the keys of XREAD up twice.
const OTHER_MISSES: &[&str] =
    &["PFMERGE", "SMOVE set set ", "XACK", "XAUTOCLAIM", "XCLAIM", "XINFO", "XPENDING", "XREAD"];

/// Returns the keyspace events that the subscriber has received since the last call, each as its channel and payload.
/// Events of the kind `keymiss` are left out unless `with_misses` is set.
fn events(subscriber: &mut Peer, with_misses: bool) -> Vec<String> {
    subscriber.send(&["PING"]).unwrap();
    let next = || match items(&subscriber.reply().unwrap()) {
        [_, _, channel, payload] => Some(format!("{} {}", text(channel), text(payload))),
        _ => None,
    };
    std::iter::from_fn(next).filter(|event| with_misses || !event.contains("keymiss")).collect()
}

type Commands = Vec<Vec<Vec<u8>>>;

fn compare(prepare: fn(&mut Both), wrap: fn(Commands) -> Commands) {
    Both::over_each_engine().for_each(|both| compare_at(both, prepare, wrap));
}

fn compare_at(mut both: Both, prepare: fn(&mut Both), wrap: fn(Commands) -> Commands) {
    both.ask(&words("CONFIG SET notify-keyspace-events KEAnm"));
    let (redis, tercet) = &both.servers;
    let mut subscribers = [redis.connect().unwrap(), Peer::tcp(tercet.address).unwrap()];
    for subscriber in &mut subscribers {
        subscriber.call(&["PSUBSCRIBE", "*"]).unwrap();
    }
    let mut wrong = Vec::new();
    let examples = DATA.iter().chain(BLOCKING).copied();
    for line in examples.chain(EDGES.trim().lines().map(str::trim)) {
        let with_misses = !OTHER_MISSES.iter().any(|name| line.contains(name));
        let mut take_events = || subscribers.each_mut().map(|subscriber| events(subscriber, with_misses));
        prepare(&mut both);
        take_events();
        for command in wrap(line.split("; ").map(words).collect()) {
            both.ask(&command);
        }
        let [redis, tercet] = take_events();
        if redis != tercet {
            wrong.push(format!("{line}\n  Redis:  {redis:?}\n  Tercet: {tercet:?}"));
        }
    }
    assert!(wrong.is_empty(), "{} differences\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn commands_on_missing_keys_send_the_events_of_redis() {
    compare(|both| drop(both.ask(&words("FLUSHALL"))), |commands| commands);
}

#[test]
#[ignore = "slow: sends thousands of commands to Tercet and to Redis"]
fn commands_on_existing_keys_send_the_events_of_redis() {
    compare(Both::refill, |commands| commands);
}

#[test]
#[ignore = "slow: sends thousands of commands to Tercet and to Redis"]
fn transactions_send_the_events_of_redis() {
    compare(Both::refill, |commands| [vec![words("MULTI")], commands, vec![words("EXEC")]].concat());
}

#[test]
#[ignore = "slow: sends thousands of commands to Tercet and to Redis"]
fn scripts_send_the_events_of_redis() {
    compare(Both::refill, |commands| {
        let eval = words("EVAL redis.call('PUBLISH','before','');redis.call(unpack(ARGV)) 0");
        // Redis 7.0 refuses commands that may block.
        let may_run = |command: &Vec<Vec<u8>>| !BLOCKING.iter().any(|line| words(line) == *command);
        commands.into_iter().filter(may_run).map(|command| [eval.clone(), command].concat()).collect()
    });
}
