//! The commands that store a record.

use bytes::Bytes;
use redis::{Cmd, cmd};
use tercet_commands::generic::bless::NO_EVICT;
use tercet_commands::{double, rdb};
use tercet_common::value::{Stream, StreamCounters, StreamId};
use tercet_common::{UnixMillis, Value};

use super::Record;

/// The highest assumed ratio of an unpacked value's size to its DUMP payload. It matters because RESTORE's size limit
/// applies to the unpacked value.
const UNPACKED_RATIO: usize = 16;
/// The size in bytes at which a command that adds to a large collection takes no more elements.
const PIECE_BYTES: usize = 256 * 1024;
/// RESP's approximate overhead per word.
const WORD_BYTES: usize = 16;

pub(super) type Commands<'a> = Box<dyn Iterator<Item = Cmd> + 'a>;

/// What a command does with a key that the cluster already has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Replace,
    Keep,
}

/// Returns a single SET or RESTORE that stores the record, or `None` for a value that is too large for one
/// command.
pub(super) fn whole(record: &Record, value_bytes_max: usize, existing: Existing) -> Option<Cmd> {
    let expires_at = record.expires_at.map(|at| at.0);
    if let Value::String(bytes) = &record.value
        && !record.is_blessed
    {
        return Some(on(
            "SET",
            &record.key,
            (&bytes[..], expires_at.map(|at| ("PXAT", at)), (existing == Existing::Keep).then_some("NX")),
        ));
    }
    let payload = rdb::dump(&record.value);
    let fits = payload.len() <= value_bytes_max / UNPACKED_RATIO;
    let replace = (existing == Existing::Replace).then_some("REPLACE");
    let blessing = record.is_blessed.then_some(NO_EVICT);
    fits.then(|| {
        on("RESTORE", &record.key, (expires_at.unwrap_or(0), &payload[..], replace, "ABSTTL", blessing))
    })
}

/// Returns the commands that build a value piece by piece under `key`, which must not exist.
pub(super) fn in_pieces<'a>(value: &'a Value, key: &'a [u8], now: UnixMillis) -> Commands<'a> {
    match value {
        Value::String(_) | Value::Rope(_) => batched("SET", key, std::iter::once([value.encode()])),
        Value::List(list) => batched("RPUSH", key, list.iter().map(|item| [item])),
        Value::Set(set) => {
            let expiries = set
                .with_expiries()
                .filter_map(|(member, at)| Some(on("SPEXPIREAT", key, (at?.0, "MEMBERS", 1, &member[..]))));
            Box::new(batched("SADD", key, set.as_of(now).iter().map(|member| [member])).chain(expiries))
        }
        Value::SortedSet(set) => {
            let members = set.iter().map(|(member, score)| [double::format(score.get()).into(), member]);
            batched("ZADD", key, members)
        }
        Value::Hash(hash) => {
            let fields = hash.iter(now).map(|(name, field)| [name, field.value]);
            let expiries = hash.iter(now).filter_map(|(name, field)| {
                Some(on("HPEXPIREAT", key, (field.expires_at?.0, "FIELDS", 1, &name[..])))
            });
            Box::new(batched("HSET", key, fields).chain(expiries))
        }
        Value::Stream(stream) => stream_pieces(key, stream),
        Value::Bloom(bloom) => {
            Box::new(bloom.pieces().map(move |(cursor, piece)| on("BF.LOADCHUNK", key, (cursor, &piece[..]))))
        }
        Value::Json(json) => Box::new(std::iter::once(on("JSON.SET", key, ("$", json.to_text().as_bytes())))),
    }
}

pub(super) fn delete(key: &[u8]) -> Cmd {
    on("DEL", key, None::<&str>)
}

/// Returns the commands that rebuild a stream. Its groups, consumers and pending entries go first, as a stream without
/// entries, because only RESTORE can recreate them exactly.
fn stream_pieces<'a>(key: &'a [u8], stream: &'a Stream) -> Commands<'a> {
    let StreamCounters { last_id, max_deleted_id, entries_added } = stream.counters();
    let mut groups = stream.clone();
    groups.trim(groups.len());
    // The count of added entries stays, because a payload limits each group's count to it.
    groups.set_counters(StreamCounters { entries_added, ..Stream::default().counters() });
    let groups = on("RESTORE", key, (0, &rdb::dump(&Value::Stream(groups.into()))[..]));
    let entries = stream.range(StreamId::MIN..=StreamId::MAX).map(|entry| {
        on("XADD", key, (entry.id.to_string(), entry.words().map(Vec::from).collect::<Vec<_>>()))
    });
    let counters =
        (last_id.to_string(), "ENTRIESADDED", entries_added, "MAXDELETEDID", max_deleted_id.to_string());
    Box::new(std::iter::once(groups).chain(entries).chain([on("XSETID", key, counters)]))
}

fn batched<'a, const N: usize>(
    name: &'static str,
    key: &'a [u8],
    elements: impl Iterator<Item = [Bytes; N]> + 'a,
) -> Commands<'a> {
    let mut elements = elements.fuse();
    Box::new(std::iter::from_fn(move || {
        let (mut command, mut bytes) = (cmd(name), 0);
        command.arg(key);
        while bytes < PIECE_BYTES
            && let Some(words) = elements.next()
        {
            for word in words {
                command.arg(&word[..]);
                bytes += word.len() + WORD_BYTES;
            }
        }
        (bytes > 0).then_some(command)
    }))
}

fn on(name: &str, key: &[u8], args: impl redis::ToRedisArgs) -> Cmd {
    let mut command = cmd(name);
    command.arg(key).arg(args);
    command
}
