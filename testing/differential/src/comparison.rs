//! Decides whether a reply of Redis and a reply of Tercet count as equal.

use tercet_harness::resp::Reply;

/// The most milliseconds by which times in two replies may differ. The stores read the clock one after the other, and a
/// busy machine may stall in between.
const MILLIS_APART_MAX: i64 = 3_000;

// The effects of a command on other clients are compared like replies, with one of these words in
// front of the command.
/// The label under which the reply to EXEC is compared, for a client that watched the command's keys.
pub const WATCHED: &str = "watched:";
/// The label under which the keys that a tracking client was told to forget are compared.
pub const INVALIDATED: &str = "invalidated:";
/// The label under which the keys are compared that a tracking client was told to forget before the reply to its own
/// command.
pub const INVALIDATED_BEFORE: &str = "invalidated before:";

/// A command, with the replies that Redis and Tercet gave to it.
#[derive(Clone, Copy)]
pub struct Exchange<'a> {
    pub command: &'a [Vec<u8>],
    pub redis: &'a Reply,
    pub tercet: &'a Reply,
}

impl Exchange<'_> {
    pub fn name(&self) -> String {
        self.word(0)
    }

    /// Returns word `at` of the command in lower case, or an empty string if there is no such word.
    pub fn word(&self, at: usize) -> String {
        self.command.get(at).map_or(String::new(), |word| String::from_utf8_lossy(word).to_ascii_lowercase())
    }

    /// Whether any word of the command equals `option`, ignoring the word's case. `option` must be in lower case.
    pub fn has(&self, option: &str) -> bool {
        (0..self.command.len()).any(|at| self.word(at) == option)
    }

    pub fn is_equal(&self) -> bool {
        use Reply::{Array, Bulk, Map, Set};
        match (self.name().as_str(), self.redis, self.tercet) {
            ("spop", Set(a), Set(b)) => a.len() == b.len(),
            (_, Set(a), Set(b))
            | ("keys" | "hkeys" | "hvals" | "sdiff" | "sinter" | "smembers" | "sunion", Array(a), Array(b)) => {
                same_members(a, b)
            }
            ("hgetall", Array(a), Array(b)) => same_members(a.chunks(2), b.chunks(2)),
            ("hgetall", Map(a), Map(b)) => same_members(a, b),
            ("ttl" | "expiretime" | "httl" | "hexpiretime" | "sttl" | "sexpiretime", a, b) => {
                same_times(a, b, MILLIS_APART_MAX / 1_000)
            }
            ("pttl" | "pexpiretime" | "hpttl" | "hpexpiretime" | "spttl" | "spexpiretime", a, b) => {
                same_times(a, b, MILLIS_APART_MAX)
            }
            ("xinfo" | "xpending", a, b) => timeless(a, &[]) == timeless(b, &[]),
            ("xreadgroup", a, b) if self.has("claim") => timeless(a, &[]) == timeless(b, &[]),
            // These choose at random. A payload is checked by restoring it.
            (
                "randomkey" | "dump" | "hrandfield" | "spop" | "srandmember" | "zrandmember",
                Bulk(_),
                Bulk(_),
            ) => true,
            ("hrandfield" | "spop" | "srandmember" | "zrandmember", Array(a), Array(b)) => a.len() == b.len(),
            (_, redis, tercet) => redis == tercet,
        }
    }
}

pub fn number(bytes: &[u8]) -> Option<f64> {
    str::from_utf8(bytes).ok()?.parse().ok()
}

/// Returns a reply of XINFO, XPENDING or XREADGROUP with CLAIM, with its clock readings removed or zeroed and without
/// the fields in `ignored`, so that it can be compared between servers.
pub fn timeless(reply: &Reply, ignored: &[&str]) -> Reply {
    const TIMES: &[&str] = &["idle", "inactive", "seen-time", "active-time"];
    let is_among = |name: &Reply, names: &[&str]| names.iter().any(|n| *name == Reply::Bulk((*n).into()));
    let field = |name: &Reply, value: &Reply| match value {
        _ if is_among(name, ignored) => None,
        Reply::Integer(0..) if is_among(name, TIMES) => Some((name.clone(), Reply::Integer(0))),
        _ => Some((timeless(name, ignored), timeless(value, ignored))),
    };
    match reply {
        Reply::Map(fields) => {
            Reply::Map(fields.iter().filter_map(|(name, value)| field(name, value)).collect())
        }
        Reply::Array(items) => Reply::Array(match &items[..] {
            // A pending entry ends with a time and a count of deliveries.
            [entry @ .., Reply::Integer(_), count @ Reply::Integer(_)] => {
                entry.iter().chain([count]).cloned().collect()
            }
            _ if items.len() % 2 == 0 => items
                .chunks(2)
                .filter_map(|pair| field(&pair[0], &pair[1]))
                .flat_map(<[Reply; 2]>::from)
                .collect(),
            _ => items.iter().map(|item| timeless(item, ignored)).collect(),
        }),
        _ => reply.clone(),
    }
}

fn same_times(a: &Reply, b: &Reply, apart_max: i64) -> bool {
    match (a, b) {
        (Reply::Integer(a), Reply::Integer(b)) => near(*a, *b, apart_max),
        (Reply::Array(a), Reply::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same_times(a, b, apart_max))
        }
        _ => a == b,
    }
}

/// Whether two replies about time differ by at most `apart_max`. Negative ones are status codes such as -1 and -2, so
/// they must match exactly.
fn near(a: i64, b: i64, apart_max: i64) -> bool {
    a == b || a >= 0 && b >= 0 && a.abs_diff(b) <= apart_max.unsigned_abs()
}

/// Whether two collections have the same members, each equally often, in any order.
pub fn same_members<I: IntoIterator<Item: Ord>>(a: I, b: I) -> bool {
    let sorted = |members: I| {
        let mut sorted = Vec::from_iter(members);
        sorted.sort();
        sorted
    };
    sorted(a) == sorted(b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replies_about_time_are_compared_with_a_tolerance() {
        let equal = |name: &str, a, b| {
            let command = [name.as_bytes().to_vec()];
            let exchange =
                Exchange { command: &command, redis: &Reply::Integer(a), tercet: &Reply::Integer(b) };
            exchange.is_equal()
        };
        assert!(equal("PTTL", 10_000, 9_000) && equal("ttl", 10, 9) && equal("GET", 5, 5));
        assert!(!equal("PTTL", -1, -2) && !equal("PTTL", 0, -1) && !equal("PTTL", 10_000, 5_000));
        assert!(!equal("STRLEN", 5, 6));
    }

    #[test]
    fn same_members_ignores_order_but_not_missing_members() {
        let (a, b) = (Reply::Bulk(b"a".to_vec()), Reply::Bulk(b"b".to_vec()));
        assert!(same_members(&[a.clone(), b.clone()], &[b.clone(), a.clone()]));
        assert!(!same_members(&[a.clone(), b.clone()], &[a.clone(), a]));
    }
}
