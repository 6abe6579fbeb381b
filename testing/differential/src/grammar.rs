//! The grammar of commands, and its parser.
//!
//! ```text
//! SET <key> <value> [NX|XX] {…}
//!
//! <slot>       a random argument of that kind, see the generator
//! [a|b c]      none of them or one
//! (a|b)        one of them
//! {a b}        one to four times
//! #{a b}       the same, after the number of times
//! ```

/// The grammar of all commands on keys, in one group of lines for each data type. A line or a group that is listed
/// twice is drawn twice as often.
pub const GROUPS: &[&[&str]] =
    &[STRINGS, STRINGS, HASHES, LISTS, SETS, SORTED_SETS, SORTED_SETS, STREAMS, STREAMS, GEO, SKETCHES];

/// The lines of grammar that only newer servers understand. Each entry has a command by which to recognise such a
/// server, the group that the lines join, and the lines.
const NEWER: &[(&str, &[&str], &[&str])] = &[
    ("increx", STRINGS, REDIS_8_8_STRINGS),
    (
        "increx",
        HASHES,
        &[
            "(HGETEX <hash> FIELDS #{<member>} [EX <seconds>|PERSIST]|HEXPIRE <hash> <seconds> FIELDS #{<member>} (NX|GT))",
            "HSETEX <hash> [FNX] FIELDS #{<member> <value>} (FXX|PX <millis>|KEEPTTL)",
        ],
    ),
    (
        "increx",
        SORTED_SETS,
        &["(ZINTER|ZUNION) 2 <zset> (<zset>|<set>) [WEIGHTS <score> <score>] AGGREGATE COUNT WITHSCORES"],
    ),
    ("increx", STREAMS, REDIS_8_8_STREAMS),
    (
        "lmovem",
        LISTS,
        &[
            "LMOVEM <list> <list> (LEFT|RIGHT) (LEFT|RIGHT) [(COUNT|EXACTLY) <count> (OBO|BULK)]",
            "BLMOVEM <list> <list> (LEFT|RIGHT) (LEFT|RIGHT) <timeout> [(COUNT|EXACTLY) <count> (OBO|BULK)]",
        ],
    ),
    (
        "saddex",
        SETS,
        &[
            "SADDEX <set> [MNX|MXX] [EX <seconds>|PX <millis>|EXAT <second>|PXAT <milli>|KEEPTTL] MEMBERS #{<member>} [MNX]",
            "(SEXPIRE <set> <seconds>|SPEXPIRE <set> <millis>|SEXPIREAT <set> <second>|SPEXPIREAT <set> <milli>) \
             [NX|XX|GT|LT] MEMBERS #{<member>}",
            "(SPERSIST|STTL|SPTTL|SEXPIRETIME|SPEXPIRETIME) <set> MEMBERS #{<member>}",
        ],
    ),
    (
        "zmove",
        SORTED_SETS,
        &[
            "ZMOVE <zset> <zset> (MIN|MAX|BYSCORE <score> <score>) [COUNT <count>]",
            "BZMOVE <zset> <zset> (MIN|MAX) <timeout> [COUNT <count>]",
            "ZMOVEMEMBER <zset> <zset> [NX|XX] MEMBERS #{<member>} [XX]",
        ],
    ),
    ("bless", STRINGS, &["BLESS (SET|SET|CLEAR) <key> NO-EVICT", "BLESS GET <key>"]),
    ("sunioncard", SETS, &["(SUNIONCARD|SDIFFCARD) #{<set>} [LIMIT <count>]"]),
    (
        "delifeq",
        STRINGS,
        &["BITCOUNT <key> <index>", "DELIFEQ <key> <member>", "SET <key> <member> [IFEQ <member>] [GET]"],
    ),
    ("delifeq", HASHES, &["HSETEX <hash> (NX|XX) [FNX|FXX] FIELDS #{<member> <value>}"]),
    ("delifeq", SORTED_SETS, &["ZSCAN <zset> 0 [MATCH <pattern>] NOSCORES"]),
    (
        "delifeq",
        GEO,
        &[
            "GEOSEARCH <geo> BYPOLYGON (3|4 <longitude> <latitude>) <longitude> <latitude> <longitude> <latitude> \
        <longitude> <latitude> [ASC|DESC] [WITHDIST]",
        ],
    ),
];

/// Returns the groups of [`GROUPS`], each extended by the newer lines that a server understands. `knows` says whether
/// the server has a command.
pub fn groups_for(knows: impl Fn(&str) -> bool) -> Vec<Vec<&'static str>> {
    let lines = |group: &&[&'static str]| {
        let newer = NEWER.iter().filter(|(command, joined, _)| joined == group && knows(command));
        group.iter().chain(newer.flat_map(|(.., lines)| *lines)).copied().collect()
    };
    GROUPS.iter().map(lines).collect()
}

/// The grammar of the commands on strings, and of those on keys of any type.
const STRINGS: &[&str] = &[
    "APPEND <key> <value>",
    "BITCOUNT <key>",
    "BITCOUNT <key> <index> <index> [BYTE|BIT]",
    "BITFIELD <key> {(GET <field> <place>|SET <field> <place> <integer>|INCRBY <field> <place> <integer>|\
     OVERFLOW (WRAP|SAT|FAIL))}",
    "BITFIELD_RO <key> {GET <field> <place>}",
    "BITOP (AND|OR|XOR) <key> {<key>}",
    "BITOP NOT <key> <key>",
    "BITPOS <key> <bit> [<index>|<index> <index>|<index> <index> BYTE|<index> <index> BIT]",
    "COPY <key> <key> [DB 0|DB 1] [REPLACE]",
    "DBSIZE",
    "DECR <key>",
    "DECRBY <key> <integer>",
    "DEL {<key>}",
    "DUMP <key>",
    "EXISTS {<key>}",
    "EXPIRE <key> <seconds> [NX|XX|GT|LT|XX GT|XX LT|NX GT|GT LT]",
    "EXPIREAT <key> <second> [NX|XX|GT|LT]",
    "EXPIRETIME <key>",
    "GET <key>",
    "GET <key>",
    "GET <key>",
    "GETBIT <key> <bit-offset>",
    "GETDEL <key>",
    "GETEX <key> [EX <seconds>|PX <millis>|EXAT <second>|PXAT <milli>|PERSIST|KEEPTTL] [PERSIST]",
    "GETRANGE <key> <index> <index>",
    "GETSET <key> <value>",
    "INCR <key>",
    "INCRBY <key> <integer>",
    "INCRBYFLOAT <key> <float>",
    "KEYS <pattern>",
    "LCS <key> <key> [LEN] [IDX] [MINMATCHLEN <index>] [WITHMATCHLEN]",
    "MEMORY USAGE <key> [SAMPLES <index>]",
    "MGET {<key>}",
    "MOVE <key> (1|0|99)",
    "MSET {<key> <value>}",
    "MSETNX <key> <value> [<key> <value>]",
    "OBJECT (ENCODING|FREQ|IDLETIME|REFCOUNT|NONSENSE) <key>",
    "PERSIST <key>",
    "PEXPIRE <key> <millis> [NX|XX|GT|LT]",
    "PEXPIREAT <key> <milli> [NX|XX|GT|LT|XX GT|XX LT]",
    "PEXPIRETIME <key>",
    "PSETEX <key> <millis> <value>",
    "PTTL <key>",
    "RANDOMKEY",
    "RENAME <key> <key>",
    "RENAMENX <key> <key>",
    "RESTORE <key> <millis> <payload> [REPLACE] [ABSTTL] [IDLETIME <index>|FREQ <index>]",
    "SCAN 0 [MATCH <pattern>] [COUNT <count>] [TYPE (string|hash|list|set|zset|stream)]",
    "SET <key> <value>",
    "SET <key> <value>",
    "SET <key> <value> [NX|XX] [GET] [EX <seconds>|PX <millis>|EXAT <second>|PXAT <milli>|KEEPTTL] [GET]",
    "SETBIT <key> <bit-offset> <bit>",
    "SETEX <key> <seconds> <value>",
    "SETNX <key> <value>",
    "SETRANGE <key> <offset> <value>",
    "SORT <key> [ALPHA|DESC]",
    "SORT_RO <key> [ALPHA|DESC|LIMIT <index> <index>]",
    "STRLEN <key>",
    "SUBSTR <key> <index> <index>",
    "SWAPDB 0 (0|99|x)",
    "TOUCH {<key>}",
    "TTL <key>",
    "TYPE <key>",
    "UNLINK {<key>}",
];

const HASHES: &[&str] = &[
    "HDEL <hash> {<member>}",
    "(HEXISTS|HGET|HSTRLEN) <hash> <member>",
    "(HGETALL|HKEYS|HLEN|HVALS) <hash>",
    "HINCRBY <hash> <member> <integer>",
    "HINCRBYFLOAT <hash> <member> <float>",
    "HMGET <hash> {<member>}",
    "HMSET <hash> {<member> <value>}",
    "HRANDFIELD <hash> [<few>|<few> WITHVALUES]",
    "HSCAN <hash> 0 [MATCH <pattern>] [COUNT <count>]",
    "HSET <hash> {<member> <value>}",
    "HSET <hash> <many>",
    "HSETNX <hash> <member> <value>",
    "(HEXPIRE <hash> <seconds>|HPEXPIRE <hash> <millis>) [NX|XX|GT|LT] FIELDS #{<member>}",
    "(HEXPIREAT <hash> <second>|HPEXPIREAT <hash> <milli>) [NX|XX|GT|LT] FIELDS #{<member>}",
    "(HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME|HPERSIST|HGETDEL) <hash> FIELDS #{<member>}",
    "HGETEX <hash> [EX <seconds>|PXAT <milli>|PERSIST] FIELDS #{<member>}",
    "HSETEX <hash> [FNX|FXX] [PX <millis>|EXAT <second>|KEEPTTL] FIELDS #{<member> <value>}",
];

const LISTS: &[&str] = &[
    "(BLPOP|BRPOP) {<list>} <timeout>",
    "(BLMOVE <list> <list> (LEFT|RIGHT) (LEFT|RIGHT)|BRPOPLPUSH <list> <list>) <timeout>",
    "LINDEX <list> <index>",
    "LINSERT <list> (BEFORE|AFTER) <member> <member>",
    "LLEN <list>",
    "LMOVE <list> <list> (LEFT|RIGHT) (LEFT|RIGHT)",
    "(LMPOP|BLMPOP <timeout>) #{<list>} (LEFT|RIGHT) [COUNT <count>]",
    "(LPOP|RPOP) <list> [<few>]",
    "LPOS <list> <member> [RANK <few>] [COUNT <count>] [MAXLEN <count>]",
    "(LPUSH|RPUSH) <list> {<member>}",
    "(LPUSH|RPUSH) <list> <many>",
    "(LPUSHX|RPUSHX) <list> {<value>}",
    "LRANGE <list> <index> <index>",
    "LREM <list> <few> <member>",
    "LSET <list> <index> <value>",
    "LTRIM <list> <index> <index>",
    "RPOPLPUSH <list> <list>",
    "SORT <list> [BY nosort|BY hash:*->a] [LIMIT <few> <few>] [GET #] [GET *] [DESC] [STORE <list>]",
    "SORT_RO (<list>|<set>|<zset>) [LIMIT <few> <few>] [GET hash:*->b] [ASC|DESC] [ALPHA]",
];

const SETS: &[&str] = &[
    "SADD <set> {<member>}",
    "SADD <set> ({<member>}|<many>)",
    "(SCARD|SMEMBERS) <set>",
    "(SDIFF|SINTER|SUNION) {<set>}",
    "(SDIFFSTORE|SINTERSTORE|SUNIONSTORE) <set> {<set>}",
    "SINTERCARD #{<set>} [LIMIT <count>]",
    "SISMEMBER <set> <member>",
    "(SMISMEMBER|SREM) <set> {<member>}",
    "SMOVE <set> <set> <member>",
    "(SPOP|SRANDMEMBER) <set> [<few>]",
    "SSCAN <set> 0 [MATCH <pattern>] [COUNT <count>]",
];

const SORTED_SETS: &[&str] = &[
    "(BZPOPMAX|BZPOPMIN) {<zset>} <timeout>",
    "ZADD <zset> {<score> <member>}",
    "ZADD <zset> ({<score> <member>}|<many>)",
    "ZADD <zset> [NX|XX] [GT|LT] [CH] ({<score> <member>}|INCR <score> <member>)",
    "ZCARD <zset>",
    "(ZCOUNT|ZREMRANGEBYSCORE) <zset> <bound> <bound>",
    "(ZDIFF #{<zset>} [WITHSCORES]|ZDIFFSTORE <zset> #{<zset>})",
    "ZINCRBY <zset> <score> <member>",
    "(ZINTER|ZUNION) #{(<zset>|<zset>|<set>)} [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]",
    "(ZINTERSTORE|ZUNIONSTORE) <zset> 2 <zset> <zset> [WEIGHTS <score> <score>] [AGGREGATE (MIN|MAX)]",
    "ZINTERCARD #{<zset>} [LIMIT <count>]",
    "(ZMPOP|BZMPOP <timeout>) #{<zset>} (MIN|MAX) [COUNT <count>]",
    "(ZMSCORE|ZREM) <zset> {<member>}",
    "(ZPOPMAX|ZPOPMIN) <zset> [<few>]",
    "ZRANDMEMBER <zset> [<few>|<few> WITHSCORES]",
    "ZRANGE <zset> (<index> <index>|<bound> <bound> BYSCORE [LIMIT <few> <few>]) [REV] [WITHSCORES]",
    "(ZRANGEBYSCORE|ZREVRANGEBYSCORE) <zset> <bound> <bound> [WITHSCORES] [LIMIT <few> <few>]",
    "ZRANGESTORE <zset> <zset> (<index> <index> [LIMIT 0 <few>]|<bound> <bound> BYSCORE [LIMIT <few> <few>]) [REV]",
    "(ZRANK|ZREVRANK) <zset> <member> [WITHSCORE]",
    "ZREMRANGEBYRANK <zset> <index> <index>",
    "ZREVRANGE <zset> <index> <index> [WITHSCORES]",
    "ZSCAN <zset> 0 [MATCH <pattern>] [COUNT <count>]",
    "ZSCORE <zset> <member>",
    // Ranges of names are defined only where all scores are equal.
    "ZADD <names> {0 <member>}",
    "(ZLEXCOUNT|ZREMRANGEBYLEX) <names> <name-bound> <name-bound>",
    "ZRANGE <names> <name-bound> <name-bound> BYLEX [REV] [LIMIT <few> <few>]",
    "(ZRANGEBYLEX|ZREVRANGEBYLEX) <names> <name-bound> <name-bound> [LIMIT <few> <few>]",
];

const STREAMS: &[&str] = &[
    "XACK <stream> <group> {<id>}",
    "XADD <stream> <next-id> {<member> <value>}",
    "XADD <stream> <next-id> <member> <member>",
    "XADD <stream> [NOMKSTREAM] [MAXLEN [=] <count>|MINID <id>] (<next-id>|<id>) <member> <member>",
    "XAUTOCLAIM <stream> <group> <consumer> <idle> <id> [COUNT <count>] [JUSTID]",
    "XCLAIM <stream> <group> <consumer> <idle> {<id>} [RETRYCOUNT <few>] [FORCE] [JUSTID] [LASTID <id>]",
    "XDEL <stream> {<id>}",
    "XGROUP CREATE <stream> <group> (0|$|<id>) [MKSTREAM] [ENTRIESREAD <few>]",
    "XGROUP (CREATECONSUMER|DELCONSUMER) <stream> <group> <consumer>",
    "XGROUP (CREATE <stream> <group> 0|DESTROY <stream> <group>|SETID <stream> <group> ($|<id>))",
    "XINFO (CONSUMERS <stream> <group>|GROUPS <stream>|STREAM <stream> [FULL|FULL COUNT <few>])",
    "XLEN <stream>",
    "XPENDING <stream> <group> [[IDLE <idle>] (-|<id>) (+|<id>) <count> [<consumer>]]",
    "(XRANGE <stream> (-|<id>) (+|<id>)|XREVRANGE <stream> (+|<id>) (-|<id>)) [COUNT <count>]",
    "XREAD [COUNT <count>] STREAMS (<stream> <id>|<stream> <stream> ($|<id>) <id>)",
    "XREADGROUP GROUP <group> <consumer> [COUNT <count>] STREAMS <stream> (>|>|<id>)",
    "XREADGROUP GROUP <group> <consumer> [NOACK] STREAMS <stream> <stream> > (>|<id>)",
    "XSETID <stream> <id> [ENTRIESADDED <few>] [MAXDELETEDID <id>]",
    "XTRIM <stream> (MAXLEN [=] <count>|MINID [=] <id>|MAXLEN ~ 1000 LIMIT <count>)",
];

const GEO: &[&str] = &[
    "GEOADD <geo> {<longitude> <latitude> <member>}",
    "GEOADD <geo> [NX|XX] [CH] {<longitude> <latitude> <member>}",
    "GEODIST <geo> <member> <member> [<unit>]",
    "(GEOHASH|GEOPOS) <geo> {<member>}",
    "(GEORADIUS|GEORADIUS_RO) <geo> <longitude> <latitude> <length> <unit> [WITHDIST] [ASC|DESC]",
    "GEORADIUS <geo> <longitude> <latitude> <length> <unit> STORE <geo>",
    "(GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO) <geo> <member> <length> <unit> [WITHHASH|STORE <geo>]",
    "GEOSEARCH <geo> FROMMEMBER <member> BYRADIUS <length> <unit> [DESC] [COUNT <count> [ANY]]",
    "GEOSEARCH <geo> FROMLONLAT <longitude> <latitude> BYBOX <length> <length> <unit> [WITHCOORD]",
    "GEOSEARCHSTORE <geo> <geo> FROMMEMBER <member> BYBOX <length> <length> <unit> [COUNT <count>]",
];

const SKETCHES: &[&str] = &[
    "PFADD <sketch> [{<value>}|<many>]",
    "PFCOUNT {<sketch>}",
    "PFDEBUG (ENCODING|DECODE) <sketch>",
    "PFMERGE <sketch> [{<sketch>}]",
];

/// The grammar of the string commands that Redis 8.8 adds. No line has both GET and a digest, because Redis answers
/// twice if that digest is malformed.
const REDIS_8_8_STRINGS: &[&str] = &[
    "BITOP (DIFF|DIFF1|ANDOR|ONE) <key> {<key>}",
    "DELEX <key> [(IFEQ|IFNE) <member>|(IFDEQ|IFDNE) <digest>]",
    "DIGEST <key>",
    "INCREX <key> [BYINT <integer>] [LBOUND <integer>] [UBOUND <integer>] [SATURATE]",
    "INCREX <key> [LBOUND <float>] BYFLOAT <float> [SATURATE] [UBOUND <float>]",
    "INCREX <key> [UBOUND <few>] [EX <seconds>|PX <millis>|EXAT <second>|PXAT <milli>|PERSIST] [ENX]",
    "MSETEX #{<key> <member>} [NX|XX] [EX <seconds>|PXAT <milli>|KEEPTTL]",
    "SET <key> <member> [(IFEQ|IFNE) <member>] [GET] [EX <seconds>|KEEPTTL]",
    "SET <key> <member> [(IFDEQ|IFDNE) <digest>]",
];

const REDIS_8_8_STREAMS: &[&str] = &[
    "XACKDEL <stream> <group> [KEEPREF|DELREF|ACKED] IDS #{<id>}",
    "XADD <stream> (KEEPREF|DELREF|ACKED) (MAXLEN [~] <few>|MINID <id>) <next-id> <member> <member>",
    "XDELEX <stream> [KEEPREF|DELREF|ACKED] IDS #{<id>}",
    "XGROUP CREATE <stream> <group> 0 MKSTREAM",
    "XNACK <stream> <group> (SILENT|FAIL|FATAL) IDS #{<id>} [RETRYCOUNT <few>] [FORCE]",
    "XNACK <stream> <group> (SILENT|FAIL) IDS #{<id>} [FORCE]",
    "XREADGROUP GROUP <group> <consumer> CLAIM 100000000 [COUNT <few>] [NOACK] STREAMS <stream> >",
    "XREADGROUP GROUP <group> <consumer> [CLAIM <idle>] STREAMS <stream> (>|<id>)",
    "XTRIM <stream> (MAXLEN [~] <few>|MINID [~] <id>) (DELREF|ACKED)",
    // Behind an id in the future, automatic ids do not depend on the clock.
    "XADD <future> 9000000000000-* <member> <member>",
    "XADD <future> NOMKSTREAM IDMP <consumer> <member> * <member> <member>",
    "XADD <future> NOMKSTREAM IDMPAUTO <consumer> * {(a|b) 1}",
    "(XCFGSET <future> [IDMP-DURATION <count>] [IDMP-MAXSIZE <few>]|XINFO STREAM <future>|\
     XIDMPRECORD <future> <consumer> <member> (9000000000000-0|<id>))",
];

#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    Word(&'static str),
    Slot(&'static str),
    Optional(Vec<Vec<Item>>),
    Choice(Vec<Vec<Item>>),
    Repeated(Vec<Item>),
    Counted(Vec<Item>),
}

/// A line of [`GROUPS`], parsed.
///
/// # Panics
///
/// If it is not in the notation; the lines are constants, and a test reads them all.
pub fn parse(line: &'static str) -> Vec<Item> {
    let (mut alternatives, rest) = alternatives(line);
    assert!(rest.is_empty() && alternatives.len() == 1, "a bracket too many: {line}");
    alternatives.remove(0)
}

/// Parses alternatives up to the closing bracket of the current group, or the end of the line. Returns them with the
/// unparsed rest.
fn alternatives(mut rest: &'static str) -> (Vec<Vec<Item>>, &'static str) {
    let mut alternatives = vec![Vec::new()];
    loop {
        rest = rest.trim_start();
        let Some(first) = rest.chars().next() else { return (alternatives, rest) };
        let item = match first {
            '|' => {
                alternatives.push(Vec::new());
                rest = &rest[1..];
                continue;
            }
            ']' | ')' | '}' => return (alternatives, rest),
            '[' | '(' | '{' => {
                let (mut inner, tail) = self::alternatives(&rest[1..]);
                rest = &tail[1..];
                match first {
                    '[' => Item::Optional(inner),
                    '(' => Item::Choice(inner),
                    _ => Item::Repeated(inner.remove(0)),
                }
            }
            '#' if rest.starts_with("#{") => {
                let (mut inner, tail) = self::alternatives(&rest[2..]);
                rest = &tail[1..];
                Item::Counted(inner.remove(0))
            }
            '<' => {
                let (name, tail) = rest[1..].split_once('>').expect("a slot is closed");
                rest = tail;
                Item::Slot(name)
            }
            _ => {
                let end = rest.find([' ', '|', ']', ')', '}']).unwrap_or(rest.len());
                let (word, tail) = rest.split_at(end);
                rest = tail;
                Item::Word(word)
            }
        };
        alternatives.last_mut().expect("there is one from the start").push(item);
    }
}

#[cfg(test)]
mod tests {
    use super::Item::{Choice, Optional, Repeated, Slot, Word};
    use super::*;

    #[test]
    fn the_notation_is_read() {
        let read = parse("A <x> [B|C <y>] {(D|E)}");
        let repeated = Repeated(vec![Choice(vec![vec![Word("D")], vec![Word("E")]])]);
        let optional = Optional(vec![vec![Word("B")], vec![Word("C"), Slot("y")]]);
        assert_eq!(read, [Word("A"), Slot("x"), optional, repeated]);
    }

    #[test]
    fn every_data_command_is_there() {
        use tercet_session::command::table::TABLE;
        let lines = groups_for(|_| true).concat();
        lines.iter().for_each(|line| drop(parse(line)));
        let words: Vec<_> = lines.iter().flat_map(|line| line.split([' ', '(', '|', ')'])).collect();
        // A run sends transactions, scripts and flushes itself. PFSELFTEST takes seconds. Redis 7
        // has no JSON, search or Bloom filters. RESTORE-ASKING is another name of RESTORE, and has an example.
        let drawn = TABLE.commands().filter(|entry| {
            entry.is_data()
                && !matches!(
                    entry.spec.group,
                    "transactions" | "scripting" | "pubsub" | "json" | "search" | "bf"
                )
                && !matches!(entry.name, "flushall" | "flushdb" | "pfselftest" | "restore-asking")
        });
        let names = drawn.map(|entry| entry.name.to_uppercase());
        let missing: Vec<_> = names.filter(|name| !words.contains(&name.as_str())).collect();
        assert!(missing.is_empty(), "never drawn: {missing:?}");
    }
}
