//! The deliberate differences from Redis 8.8 and Valkey 9.1 that do not apply to older servers.

use tercet_harness::resp::Reply;

use super::{Difference, RADIX_TREE, has_error, nearly_same_number, nearly_same_scores, same_info_without};
use crate::comparison::Exchange;

pub const AFTER_7_2: &[Difference] = &[
    Difference {
        about: "XINFO STREAM: the fields about IDMP and XNACK",
        reason: "appear only once the stream uses these, because older clients fail on unknown fields",
        explains: |e| same_info_without(e, &[&RADIX_TREE[..], &unused_fields(e)].concat()),
    },
    Difference {
        about: "SET with NX or XX behind a comparison",
        reason: "is an error, as it is in the other order; Redis ignores the NX or XX",
        explains: |e| {
            e.name() == "set"
                && ["ifeq", "ifne", "ifdeq", "ifdne"].into_iter().any(|word| e.has(word))
                && (e.has("nx") || e.has("xx"))
                && has_error(e.tercet, "ERR syntax error")
        },
    },
    Difference {
        about: "XINFO: how many entries a group has read, and its lag",
        reason: "never count more than was added, as in Redis 8.12; each server estimates the rest in its own way",
        explains: |e| {
            let ignored = [&RADIX_TREE[..], &unused_fields(e), &["entries-read", "lag"]].concat();
            same_info_without(e, &ignored)
        },
    },
    Difference {
        about: "XADD with IDMP or IDMPAUTO and a complete id",
        reason: "is accepted from any client, so that an append-only file can be replayed",
        explains: |e| has_error(e.redis, "ERR syntax error, IDMP/IDMPAUTO can be used only"),
    },
    Difference {
        about: "INCREX BYFLOAT: the last digits",
        reason: "adds exactly in decimal, so that even a large number changes by the increment",
        explains: |e| match (e.redis, e.tercet) {
            (Reply::Array(a), Reply::Array(b)) if e.name() == "increx" => {
                a.first().zip(b.first()).is_some_and(|(a, b)| nearly_same_number(a, b))
            }
            _ => false,
        },
    },
    Difference {
        about: "Coordinates: how they are written",
        reason: "with 17 digits behind the point, as in Redis 7.2",
        explains: |e| e.name().starts_with("geo") && nearly_same_scores(e.redis, e.tercet),
    },
    Difference {
        about: "Empty or hexadecimal text in SORT and in a range of scores",
        reason: "is a number, as in Redis 7.2",
        explains: |e| {
            has_error(e.redis, "ERR One or more scores can't")
                || has_error(e.redis, "ERR min or max is not a float")
                    && ["", "(", "0x10", "(0x10", " 1", "( 1"].into_iter().any(|word| e.has(word))
        },
    },
    Difference {
        about: "Errors that later servers have reworded",
        reason: "keep the words of the release that introduced the command, or those of Redis 7.2",
        explains: |e| {
            let (Reply::Error(redis), Reply::Error(tercet)) = (e.redis, e.tercet) else { return false };
            let is_about_fields =
                e.name().starts_with('h') && (e.name().contains("expire") || e.name().ends_with("etex"));
            is_about_fields
                || redis.starts_with("ERR The + ID is meaningless")
                || [
                    "Unbalanced 'xread",
                    "could not decode requested",
                    "Redis command from script",
                    "Redis command called from",
                ]
                .iter()
                .any(|words| tercet.contains(words))
        },
    },
];

const IDMP_FIELDS: [&str; 6] =
    ["idmp-duration", "idmp-maxsize", "pids-tracked", "iids-tracked", "iids-added", "iids-duplicates"];

pub fn explanation(exchange: &Exchange<'_>) -> Option<&'static Difference> {
    AFTER_7_2.iter().find(|difference| (difference.explains)(exchange))
}

/// Returns the fields of XINFO STREAM that Tercet's reply leaves out and that count nothing in Redis's reply, so that
/// the comparison may ignore them.
fn unused_fields(e: &Exchange<'_>) -> Vec<&'static str> {
    // RESP2 has a flat list where RESP3 has a map.
    let [redis, tercet] = [e.redis, e.tercet].map(|reply| reply.to_string().replace(':', ","));
    let is_unused = |field: &str| {
        !tercet.contains(field)
            && redis.matches(field).count() == redis.matches(&format!("{field}\", 0")).count()
    };
    let idmp = IDMP_FIELDS.into_iter().filter(|_| is_unused("iids-added"));
    idmp.chain(["nacked-count"].into_iter().filter(|field| is_unused(field))).collect()
}
