//! The table of the ways in which Tercet departs from Redis on purpose. Each entry gives its reason, and recognises the
//! replies that it excuses. Nothing else may differ.

pub mod newer;

use tercet_harness::resp::Reply;

use crate::comparison::{Exchange, INVALIDATED, WATCHED, number, same_members, timeless};

/// A deliberate difference from Redis: what it concerns, its reason, and a test for the exchanges that it excuses.
pub struct Difference {
    pub about: &'static str,
    pub reason: &'static str,
    pub explains: fn(&Exchange<'_>) -> bool,
}

pub const DELIBERATE: &[Difference] = &[
    Difference {
        about: "MEMORY USAGE: the number",
        reason: "counts what a copy takes in a worker, not in Redis's heap",
        explains: |e| e.name() == "memory" && both_integers(e),
    },
    Difference {
        about: "MEMORY USAGE of an expired key",
        reason: "is null; Redis goes on counting until it meets the key",
        explains: |e| e.name() == "memory" && matches!((e.redis, e.tercet), (Reply::Integer(_), Reply::Null)),
    },
    Difference {
        about: "BITCOUNT and BITPOS: wrong arguments for a key that is missing or no string",
        reason: "are an error, as in Redis 7.4; earlier ones look at the key first",
        explains: |e| {
            matches!(&*e.name(), "bitcount" | "bitpos")
                && ["ERR syntax error", "ERR value is not an integer"]
                    .iter()
                    .any(|text| has_error(e.tercet, text))
                && (matches!(e.redis, Reply::Integer(0 | -1)) || has_error(e.redis, "WRONGTYPE"))
        },
    },
    Difference {
        about: "BITCOUNT with a start and no end",
        reason: "counts to the last byte, as in Valkey",
        explains: |e| {
            e.name() == "bitcount" && e.command.len() == 3 && has_error(e.redis, "ERR syntax error")
        },
    },
    Difference {
        about: "SCAN and its kin: a cursor that is no number",
        reason: "is an error; Redis takes what C's strtoul makes of it, a negative number or nothing at all too",
        explains: |e| {
            let cursor = if e.name() == "scan" { e.word(1) } else { e.word(2) };
            let digits = cursor.bytes().all(|byte| byte.is_ascii_digit());
            matches!(&*e.name(), "scan" | "hscan" | "sscan" | "zscan")
                && (!digits || cursor.is_empty())
                && has_error(e.tercet, "ERR invalid cursor")
        },
    },
    Difference {
        about: "OBJECT ENCODING",
        reason: "told from the value; Redis's depends on how the value came about",
        explains: |e| e.name() == "object" && e.word(1) == "encoding" && both_bulk(e),
    },
    Difference {
        about: "OBJECT REFCOUNT and IDLETIME: the number",
        reason: "always 1 and 0: values are not shared between keys, access times not kept",
        explains: |e| {
            e.name() == "object" && matches!(&*e.word(1), "refcount" | "idletime") && both_integers(e)
        },
    },
    Difference {
        about: "RESTORE: a time to live beyond the end of time",
        reason: "is an error, as it is for all other commands; Redis's sum wraps round to the past",
        explains: |e| {
            e.name() == "restore" && has_error(e.tercet, "ERR invalid expire time in 'restore' command")
        },
    },
    Difference {
        about: "INCRBYFLOAT and HINCRBYFLOAT: the last digits",
        reason: "adds exactly in decimal; Redis's binary sums show their rounding",
        explains: |e| {
            e.name().ends_with("incrbyfloat") && both_bulk(e) && nearly_same_number(e.redis, e.tercet)
        },
    },
    Difference {
        about: "The bytes of a HyperLogLog: the cached count",
        reason: "is not kept, so that PFCOUNT is a read",
        explains: |e| match (e.redis, e.tercet) {
            (Reply::Bulk(a), Reply::Bulk(b)) => {
                a.starts_with(b"HYLL") && a.get(..8) == b.get(..8) && a.get(16..) == b.get(16..)
            }
            _ => false,
        },
    },
    Difference {
        about: "XADD with an automatic id",
        reason: "each server reads its own clock",
        explains: |e| e.name() == "xadd" && e.command.iter().any(|word| word == b"*") && both_bulk(e),
    },
    Difference {
        about: "XINFO STREAM: the size of the radix tree",
        reason: "is an estimate, because there is no such tree",
        explains: |e| same_info_without(e, &RADIX_TREE),
    },
    Difference {
        about: "A subcommand that an error quotes",
        reason: "is in capitals, not as the client wrote it",
        explains: |e| {
            has_error(e.redis, "ERR unknown subcommand or")
                && e.redis.to_string().eq_ignore_ascii_case(&e.tercet.to_string())
        },
    },
    Difference {
        about: "LSET at the lowest or highest 64-bit index",
        reason: "is out of range; Redis 7.2 cuts the index to 32 bits",
        explains: |e| {
            e.name() == "lset" && e.word(2).parse::<i32>().is_err() && has_error(e.tercet, "ERR index out")
        },
    },
    Difference {
        about: "A score of -0",
        reason: "is 0; in Redis that depends on the size of the set",
        explains: |e| {
            e.redis.to_string().replace("-0", "0") == e.tercet.to_string().replace("-0", "0")
                && nearly_same_scores(e.redis, e.tercet)
        },
    },
    Difference {
        about: "XREAD and XREADGROUP with the id +",
        reason: "know it as the last entry, as in Redis 7.4",
        explains: |e| {
            e.name().starts_with("xread")
                && e.command.iter().any(|word| word == b"+")
                && has_error(e.redis, "ERR Invalid stream ID")
        },
    },
    Difference {
        about: "Geo searches without ASC or DESC: the order",
        reason: "is unspecified, and differs where Redis looks in larger cells than it needs",
        explains: |e| {
            let (Reply::Array(a), Reply::Array(b)) = (e.redis, e.tercet) else { return false };
            let is_unsorted =
                !["asc", "desc", "count"].into_iter().any(|option| e.has(option)) && same_members(a, b);
            ["georadius", "geosearch"].iter().any(|name| e.name().starts_with(name))
                && (is_unsorted || e.has("any") && a.len() == b.len())
        },
    },
    Difference {
        about: "ZINCRBY with an option of ZADD for its increment",
        reason: "is an invalid number; Redis parses both commands alike and sees a syntax error",
        explains: |e| {
            e.name() == "zincrby"
                && has_error(e.redis, "ERR syntax")
                && has_error(e.tercet, "ERR value is not")
        },
    },
    Difference {
        about: "XGROUP CREATE with an option twice",
        reason: "is accepted; Redis accepts it only up to eight words",
        explains: |e| {
            e.word(1) == "create" && e.command.len() > 8 && has_error(e.redis, "ERR unknown subcommand or")
        },
    },
    Difference {
        about: "ZSCAN of a large sorted set: how scores are written",
        reason: "with the fewest digits, as everywhere else; Redis writes 17 here",
        explains: |e| e.name() == "zscan" && nearly_same_scores(e.redis, e.tercet),
    },
    Difference {
        about: "SORT ALPHA of elements with a zero byte",
        reason: "looks at all bytes; Redis stops at the zero",
        explains: |e| {
            let Reply::Array(sorted) = e.redis else { return false };
            e.name().starts_with("sort")
                && sorted.iter().any(|element| matches!(element, Reply::Bulk(bytes) if bytes.contains(&0)))
                && matches!(e.tercet, Reply::Array(ours) if same_members(sorted, ours))
        },
    },
    Difference {
        about: "XINFO after Redis has restored Tercet's DUMP: consumers that were never active",
        reason: "count as active there; the payload is one that Redis 7.0 reads, which lacks this time",
        explains: |e| {
            let fields = ["inactive", "active-time"];
            // RESP2 has a flat list where RESP3 has a map.
            let shown = e.tercet.to_string().replace(':', ",");
            fields.iter().any(|field| shown.contains(&format!("{field}\", -1")))
                && same_info_without(e, &[RADIX_TREE, fields].concat())
        },
    },
    Difference {
        about: "WATCH and tracking: PFCOUNT",
        reason: "is a read; Redis writes the count into the value",
        explains: |e| {
            matches!(&*e.name(), WATCHED | INVALIDATED) && e.word(1) == "pfcount" && is_empty(e.tercet)
        },
    },
    Difference {
        about: "WATCH and tracking: SET of a missing key, with a time in the past",
        reason: "may not count as a write, because the key never exists",
        explains: |e| {
            let is_past = ["1", "1000000000", "1000000000000"].into_iter().any(|time| e.has(time));
            matches!(&*e.name(), WATCHED | INVALIDATED)
                && e.word(1) == "set"
                && (e.has("exat") || e.has("pxat"))
                && is_past
                && is_empty(e.tercet)
        },
    },
    Difference {
        about: "WATCH: XGROUP CREATE with MKSTREAM of a missing key",
        reason: "counts as a write, because it creates the key",
        explains: |e| e.name() == WATCHED && e.word(1) == "xgroup" && e.has("mkstream") && is_empty(e.redis),
    },
    Difference {
        about: "Tracking: changes to consumer groups, and XSETID",
        reason: "invalidate the stream, because they change the replies of XINFO and XPENDING",
        explains: |e| {
            e.name() == INVALIDATED
                && matches!(
                    &*e.word(1),
                    "xack"
                        | "xackdel"
                        | "xadd"
                        | "xautoclaim"
                        | "xcfgset"
                        | "xclaim"
                        | "xdelex"
                        | "xgroup"
                        | "xidmprecord"
                        | "xnack"
                        | "xreadgroup"
                        | "xsetid"
                )
                && (e.word(1) != "xadd" || e.has("idmp") || e.has("idmpauto"))
                && is_empty(e.redis)
        },
    },
    Difference {
        about: "WATCH and tracking: RESTORE REPLACE of a missing key, with a time in the past",
        reason: "counts as a write, because the key is deleted without being read",
        explains: |e| {
            matches!(&*e.name(), WATCHED | INVALIDATED)
                && e.word(1) == "restore"
                && e.has("replace")
                && e.has("absttl")
                && is_empty(e.redis)
        },
    },
];

const RADIX_TREE: [&str; 2] = ["radix-tree-keys", "radix-tree-nodes"];

/// The behaviours in which Tercet follows Redis 7.2. They excuse a difference only from Redis 7.0.
pub const SINCE_7_2: &[Difference] = &[
    Difference {
        about: "ZRANK and ZREVRANK with a third argument",
        reason: "have the option WITHSCORE since Redis 7.2",
        explains: |e| {
            matches!(&*e.name(), "zrank" | "zrevrank")
                && e.redis.to_string().to_lowercase().contains("wrong number of arg")
                && e.command.len() > 3
        },
    },
    Difference {
        about: "XREAD and XREADGROUP: streams and IDs that do not go together",
        reason: "are told in the words of Redis 7.2",
        explains: |e| {
            has_error(e.redis, "ERR Unbalanced XREAD") && has_error(e.tercet, "ERR Unbalanced 'xread")
        },
    },
    Difference {
        about: "Scores: how they are written",
        reason: "as by Redis 7.2, with the fewest digits that give the same number",
        explains: |e| {
            e.name().trim_start_matches('b').starts_with('z') && nearly_same_scores(e.redis, e.tercet)
        },
    },
    Difference {
        about: "XINFO: when a consumer was last active",
        reason: "is shown since Redis 7.2",
        explains: |e| same_info_without(e, &[RADIX_TREE, ["inactive", "active-time"]].concat()),
    },
    Difference {
        about: "XINFO and XGROUP: which consumers exist, and how many entries a group has read",
        reason: "since Redis 7.2 a read that finds nothing creates its consumer, and the count is corrected",
        explains: |e| {
            same_info_without(e, &[&RADIX_TREE[..], &["consumers", "entries-read", "lag"]].concat())
                || e.word(1) == "consumers"
                    && matches!((e.redis, e.tercet), (Reply::Array(a), Reply::Array(b)) if a.len() < b.len())
                || e.word(1) == "createconsumer"
                    && (e.redis, e.tercet) == (&Reply::Integer(1), &Reply::Integer(0))
        },
    },
    Difference {
        about: "XSETID below the highest deleted id",
        reason: "is refused since Redis 7.2",
        explains: |e| has_error(e.tercet, "ERR The ID specified in XSETID is smaller than current max"),
    },
    Difference {
        about: "Blocking pops in scripts",
        reason: "are allowed since Redis 7.2",
        explains: |e| {
            e.name().starts_with('b') && has_error(e.redis, "ERR This Redis command is not allowed")
        },
    },
];

/// Returns the known difference that excuses this exchange in a comparison with Redis 7.0, if there is one.
pub fn explanation(exchange: &Exchange<'_>) -> Option<&'static Difference> {
    deliberate(exchange).or_else(|| SINCE_7_2.iter().find(|difference| (difference.explains)(exchange)))
}

/// Returns the deliberate difference that excuses this exchange in a comparison with Redis 7.2, if there is one.
pub fn deliberate(exchange: &Exchange<'_>) -> Option<&'static Difference> {
    DELIBERATE.iter().find(|difference| (difference.explains)(exchange))
}

fn both_integers(e: &Exchange<'_>) -> bool {
    matches!((e.redis, e.tercet), (Reply::Integer(_), Reply::Integer(_)))
}

fn is_empty(reply: &Reply) -> bool {
    *reply == Reply::Array(Vec::new())
}

fn both_bulk(e: &Exchange<'_>) -> bool {
    matches!((e.redis, e.tercet), (Reply::Bulk(_), Reply::Bulk(_)))
}

fn has_error(reply: &Reply, start: &str) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(start))
}

fn same_info_without(e: &Exchange<'_>, fields: &[&str]) -> bool {
    e.name() == "xinfo" && timeless(e.redis, fields) == timeless(e.tercet, fields)
}

/// Whether two replies are equal apart from the way in which their doubles are written.
fn nearly_same_scores(redis: &Reply, tercet: &Reply) -> bool {
    match (redis, tercet) {
        (Reply::Array(a), Reply::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| nearly_same_scores(a, b))
        }
        (Reply::Bulk(a), Reply::Bulk(b)) => a == b || number(a).is_some_and(|score| number(b) == Some(score)),
        (Reply::Double(a), Reply::Double(b)) => number(a.as_bytes()) == number(b.as_bytes()),
        (a, b) => a == b,
    }
}

/// Whether two replies are numbers that agree to 15 digits.
fn nearly_same_number(redis: &Reply, tercet: &Reply) -> bool {
    let (redis, tercet) = match (redis, tercet) {
        (Reply::Bulk(a), Reply::Bulk(b)) => (&a[..], &b[..]),
        (Reply::Double(a), Reply::Double(b)) => (a.as_bytes(), b.as_bytes()),
        _ => return false,
    };
    match (number(redis), number(tercet)) {
        (Some(a), Some(b)) if a.is_finite() && b.is_finite() => (a - b).abs() <= 1e-15 * a.abs().max(1.0),
        // Out of a double's range, but not of a long double's: hundreds of digits.
        (Some(a), Some(b)) => a == b && places(redis) == places(tercet) && redis[..15] == tercet[..15],
        _ => false,
    }
}

/// Returns the number of characters before the decimal point of a number.
fn places(number: &[u8]) -> usize {
    number.iter().position(|byte| *byte == b'.').unwrap_or(number.len())
}
