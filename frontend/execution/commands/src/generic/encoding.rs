//! Computes the encoding in which Redis 7.2 would store a value, for OBJECT ENCODING.

use tercet_common::value::{Hash, List, Set, SortedSet};
use tercet_common::{UnixMillis, Value};

use crate::parse_i64;
use crate::rdb::listpack;

/// The maximum length in bytes of a string whose encoding is `embstr`, which Redis stores in one allocation
/// with its header.
const EMBSTR_BYTES_MAX: usize = 44;
/// The maximum size in bytes of a list whose encoding is `listpack`, if `list-max-listpack-size` is given as
/// a number of items.
const LIST_BYTES_MAX: usize = 8 * 1024;

/// The sizes up to which Redis stores a collection in one packed piece: `hash-max-listpack-entries` and
/// similar settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, smart_default::SmartDefault)]
pub struct EncodingLimits {
    #[default(512)]
    pub hash_entries: i64,
    #[default(64)]
    pub hash_value: i64,
    /// The limit on a packed list: a number of items if positive, or -1 to -5 for 4 KiB to 64 KiB.
    #[default(-2)]
    pub list_size: i64,
    #[default(512)]
    pub intset_entries: i64,
    #[default(128)]
    pub set_entries: i64,
    #[default(64)]
    pub set_value: i64,
    #[default(128)]
    pub sorted_set_entries: i64,
    #[default(64)]
    pub sorted_set_value: i64,
    /// The maximum size of one node of a stream in bytes, or 0 for no limit.
    #[default(4_096)]
    pub stream_node_bytes: usize,
    #[default(100)]
    pub stream_node_entries: usize,
}

impl EncodingLimits {
    /// Returns the encoding that OBJECT ENCODING reports for `value`. It examines no more of a collection's
    /// elements than the limits allow.
    pub fn encoding_of(&self, value: &Value) -> &'static str {
        match value {
            Value::String(text) if parse_i64(text).is_some() => "int",
            Value::String(text) if text.len() <= EMBSTR_BYTES_MAX => "embstr",
            Value::String(_) | Value::Rope(_) | Value::Json(_) | Value::Bloom(_) => "raw",
            Value::Hash(hash) if self.is_small_hash(hash) => "listpack",
            Value::List(list) if self.is_small_list(list) => "listpack",
            Value::List(_) => "quicklist",
            Value::Set(set) if set.has_expiries() && self.is_small_set(set) => "listpackex",
            Value::Set(set) if !set.has_expiries() && self.is_set_of_integers(set) => "intset",
            Value::Set(set) if self.is_small_set(set) => "listpack",
            Value::Hash(_) | Value::Set(_) => "hashtable",
            Value::SortedSet(set) if self.is_small_sorted_set(set) => "listpack",
            Value::SortedSet(_) => "skiplist",
            Value::Stream(_) => "stream",
        }
    }

    pub(crate) fn is_small_hash(&self, hash: &Hash) -> bool {
        let ever = UnixMillis(i64::MIN);
        fits(hash.len(ever), self.hash_entries)
            && hash.iter(ever).all(|(name, field)| fits(name.len().max(field.value.len()), self.hash_value))
    }

    fn is_small_list(&self, list: &List) -> bool {
        let (items_max, bytes_max) = match self.list_size {
            ..0 => (i64::MAX, 2048 << self.list_size.unsigned_abs().min(5)),
            items => (items.max(1), LIST_BYTES_MAX),
        };
        let mut bytes = 0;
        fits(list.len(), items_max)
            && list.iter().all(|item| {
                bytes += listpack::item_bytes(&item);
                bytes <= bytes_max
            })
    }

    pub(crate) fn is_compact_set(&self, set: &Set) -> bool {
        self.is_small_set(set) || self.is_set_of_integers(set)
    }

    fn is_set_of_integers(&self, set: &Set) -> bool {
        fits(set.len(), self.intset_entries) && set.iter().all(|member| parse_i64(&member).is_some())
    }

    fn is_small_set(&self, set: &Set) -> bool {
        fits(set.len(), self.set_entries) && set.iter().all(|member| fits(member.len(), self.set_value))
    }

    pub(crate) fn is_small_sorted_set(&self, set: &SortedSet) -> bool {
        fits(set.len(), self.sorted_set_entries)
            && set.iter().all(|(member, _)| fits(member.len(), self.sorted_set_value))
    }
}

fn fits(len: usize, max: i64) -> bool {
    i64::try_from(len).is_ok_and(|len| len <= max)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use crate::Reply;
    use crate::testing::{Store, words};

    /// Returns the encoding of `k` after `command` with these members.
    fn after(command: &str, members: impl Iterator<Item = String>) -> Reply {
        let mut store = Store::default();
        let members = members.map(Bytes::from);
        store.run(&words(command).into_iter().chain(members).collect::<Vec<_>>());
        store.run(&words("object encoding k"))
    }

    #[test]
    fn collections_are_named_by_their_size_and_content() {
        let numbers = |count: usize| (0..count).map(|n| n.to_string());
        let names = |count: usize| (0..count).map(|n| format!("name{n}"));
        let long = |len: usize| std::iter::once("x".repeat(len));
        for (encoding, got) in [
            ("listpack", after("hset k", names(1_024))),
            ("hashtable", after("hset k", names(1_026))),
            ("hashtable", after("hset k f", long(65))),
            ("listpack", after("rpush k", long(8_180))),
            ("quicklist", after("rpush k", long(8_200))),
            ("quicklist", after("rpush k", names(1_000))),
            ("intset", after("sadd k", numbers(512))),
            ("hashtable", after("sadd k", numbers(513))),
            ("listpack", after("sadd k", names(128))),
            ("hashtable", after("sadd k", names(129))),
            ("listpack", after("zadd k 1", long(64))),
            ("skiplist", after("zadd k 1", long(65))),
            ("stream", after("xadd k * a", long(1))),
        ] {
            assert_eq!(got, Reply::bulk(encoding));
        }
    }
}
