//! Encodes values for RDB, each in the plainest encoding that can hold it.

use tercet_common::value::Hash;
use tercet_common::{UnixMillis, Value};

use super::codec::{push_number, push_string};
use super::{BEFORE_ALL, Trailers, bloom, json, kind, stream};

/// The RDB version of Redis 5. The constants that follow are those of Redis 7.0, 7.4, 8.6, 8.8 and 8.12.
pub(super) const VERSION_9: u16 = 9;
const VERSION_10: u16 = 10;
const VERSION_12: u16 = 12;
const VERSION_13: u16 = 13;
const VERSION_14: u16 = 14;
pub(super) const VERSION_17: u16 = 17;

/// The way in which one value is written.
#[derive(Clone, Copy)]
pub(super) struct Form {
    pub kind: u8,
    /// The first RDB version that has this type, but at least 9.
    pub version: u16,
    pub trailers: Trailers,
}

pub(super) fn form(value: &Value, trailers: Trailers) -> Form {
    let (kind, version) = match value {
        Value::String(_) | Value::Rope(_) => (kind::STRING, VERSION_9),
        Value::List(_) => (kind::LIST, VERSION_9),
        Value::Set(set) if set.has_expiries() => (kind::SET_METADATA, VERSION_17),
        Value::Set(_) => (kind::SET, VERSION_9),
        Value::SortedSet(_) => (kind::ZSET_2, VERSION_9),
        Value::Hash(hash) if hash.next_expiry().is_some() => (kind::HASH_METADATA, VERSION_12),
        Value::Hash(_) => (kind::HASH, VERSION_9),
        Value::Stream(stream) => match stream::kind_of(stream, trailers) {
            kind::STREAM_5 => (kind::STREAM_5, VERSION_14),
            kind::STREAM_4 => (kind::STREAM_4, VERSION_13),
            kind => (kind, VERSION_10),
        },
        Value::Json(_) | Value::Bloom(_) => (kind::MODULE, VERSION_9),
    };
    // No server that expects long trailers has this type.
    Form { kind, version, trailers: if kind == kind::STREAM_5 { Trailers::Short } else { trailers } }
}

/// Appends the RDB encoding of a value, which follows the type byte in a payload.
pub(super) fn value(value: &Value, form: Form, out: &mut Vec<u8>) {
    match value {
        Value::String(bytes) => push_string(out, bytes),
        Value::Rope(rope) => push_string(out, &rope.to_bytes()),
        Value::List(list) => {
            push_number(out, list.len() as u64);
            list.iter().for_each(|item| push_string(out, &item));
        }
        Value::Set(set) => {
            let earliest = push_head(out, set.next_expiry(), set.len());
            for (member, expires_at) in set.with_expiries() {
                push_expiry(out, earliest, expires_at);
                push_string(out, &member);
            }
        }
        Value::SortedSet(set) => {
            push_number(out, set.len() as u64);
            for (member, score) in set.iter() {
                push_string(out, &member);
                out.extend_from_slice(&score.get().to_le_bytes());
            }
        }
        Value::Hash(hash) => push_hash(out, hash),
        Value::Stream(stream) => stream::write(stream, form, out),
        Value::Json(document) => json::write(document, out),
        Value::Bloom(filter) => bloom::write(filter, out),
    }
}

fn push_hash(out: &mut Vec<u8>, hash: &Hash) {
    let earliest = push_head(out, hash.next_expiry(), hash.len(BEFORE_ALL));
    for (name, field) in hash.iter(BEFORE_ALL) {
        push_expiry(out, earliest, field.expires_at);
        push_string(out, &name);
        push_string(out, &field.value);
    }
}

/// Limits an element's expiry to the times that Redis can load. It refuses a whole file for any other.
fn loadable(at: UnixMillis) -> UnixMillis {
    UnixMillis(at.0.clamp(0, (1 << 48) - 1))
}

/// Begins a hash or a set with the `earliest` expiry of its elements, if any, and their number. Returns that expiry.
fn push_head(out: &mut Vec<u8>, earliest: Option<UnixMillis>, len: usize) -> Option<UnixMillis> {
    let earliest = earliest.map(loadable);
    out.extend(earliest.iter().flat_map(|at| at.0.to_le_bytes()));
    push_number(out, len as u64);
    earliest
}

/// Appends the expiry of an element, unless no element of its collection has one.
fn push_expiry(out: &mut Vec<u8>, earliest: Option<UnixMillis>, expires_at: Option<UnixMillis>) {
    if let Some(earliest) = earliest {
        push_number(out, expires_at.map_or(0, |at| loadable(at).0.abs_diff(earliest.0).saturating_add(1)));
    }
}
