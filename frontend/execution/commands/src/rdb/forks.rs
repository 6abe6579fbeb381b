//! The types that KeyDB and Dragonfly add to RDB. Both write version 9, and a later version of Redis may give their
//! numbers another meaning, so they count in that version only.

use tercet_common::value::{Field, Hash, Set};
use tercet_common::{UnixMillis, Value};

use super::codec::Reader;
use super::foreign::Foreign;
use super::read::once;
use super::{BEFORE_ALL, RestoreError, json};
use crate::parse_i64;

pub(super) const VERSION: u16 = 9;

pub(super) const DRAGONFLY_JSON: u8 = 30;
const DRAGONFLY_EXPIRING_HASH: u8 = 31;
const DRAGONFLY_EXPIRING_SET: u8 = 32;
const DRAGONFLY_BLOOM: u8 = 33;
const DRAGONFLY_CHUNKED_BLOOM: u8 = 34;
const DRAGONFLY_COUNT_MIN: u8 = 35;
const DRAGONFLY_TOP_K: u8 = 36;
const DRAGONFLY_CUCKOO: u8 = 37;
const KEYDB_CRON: u8 = 64;

/// The start of February 2023, in Unix seconds. Dragonfly counts the expiries of members in seconds from there.
const DRAGONFLY_EPOCH: i64 = 1_675_209_600;

pub(super) fn has_kind(kind: u8, version: u16) -> bool {
    version == VERSION && matches!(kind, DRAGONFLY_JSON..=DRAGONFLY_CUCKOO | KEYDB_CRON)
}

/// Reads a value of one of these types, as [`super::read::value`] does.
pub(super) fn value(kind: u8, input: &mut Reader<'_>) -> Result<Result<Value, Foreign>, RestoreError> {
    let (skipped, name) = match kind {
        DRAGONFLY_JSON => return Ok(Ok(Value::Json(json::of_text(&input.blob()?, input.item_max())?))),
        DRAGONFLY_EXPIRING_HASH => return Ok(Ok(Value::Hash(expiring_hash(input)?))),
        DRAGONFLY_EXPIRING_SET => return Ok(Ok(Value::Set(expiring_set(input)?))),
        DRAGONFLY_BLOOM | DRAGONFLY_CHUNKED_BLOOM => (skip_bloom(kind, input), "a Bloom filter of Dragonfly"),
        DRAGONFLY_COUNT_MIN => (skip_count_min(input), "a count-min sketch"),
        DRAGONFLY_TOP_K => (skip_top_k(input), "a top-k sketch"),
        DRAGONFLY_CUCKOO => (skip_cuckoo(input), "a cuckoo filter"),
        KEYDB_CRON => (skip_cron(input), "a cron job of KeyDB"),
        _ => return Err(RestoreError::Format),
    };
    skipped.map(|()| Err(Foreign::Type(name)))
}

/// Reads the expiry that follows a member: a number in a string, which is negative if there is none.
fn expiry(input: &mut Reader<'_>) -> Result<Option<UnixMillis>, RestoreError> {
    let seconds = parse_i64(&input.blob()?).ok_or(RestoreError::Format)?;
    Ok((seconds >= 0).then(|| UnixMillis(seconds.saturating_add(DRAGONFLY_EPOCH).saturating_mul(1000))))
}

fn expiring_hash(input: &mut Reader<'_>) -> Result<Hash, RestoreError> {
    let mut hash = Hash::default();
    for _ in 0..input.number()? {
        let (name, value) = (input.element()?, input.element()?);
        once(hash.insert(name, Field { value, expires_at: expiry(input)? }, BEFORE_ALL))?;
    }
    Ok(hash)
}

fn expiring_set(input: &mut Reader<'_>) -> Result<Set, RestoreError> {
    let mut set = Set::default();
    for _ in 0..input.number()? {
        if !set.insert_until(input.element()?, expiry(input)?) {
            return Err(RestoreError::Format);
        }
    }
    Ok(set)
}

fn skip_bytes(input: &mut Reader<'_>, len: u64) -> Result<(), RestoreError> {
    input.bytes.take(len.try_into().map_err(|_| RestoreError::Format)?).map(drop)
}

/// Skips bytes that are stored as their total length, and then as chunks with a length each.
fn skip_chunks(input: &mut Reader<'_>) -> Result<(), RestoreError> {
    let mut left = input.number()?;
    while left > 0 {
        let len = input.number()?;
        left = left.checked_sub(len).ok_or(RestoreError::Format)?;
        skip_bytes(input, len)?;
    }
    Ok(())
}

/// Skips options, two doubles and three sizes, and then each filter's number of hash functions and its bits.
fn skip_bloom(kind: u8, input: &mut Reader<'_>) -> Result<(), RestoreError> {
    input.skip_numbers(1)?;
    skip_bytes(input, 16)?;
    input.skip_numbers(3)?;
    (0..input.number()?).try_for_each(|_| {
        input.skip_numbers(1)?;
        if kind == DRAGONFLY_BLOOM { input.blob().map(drop) } else { skip_chunks(input) }
    })
}

/// Skips a width, a depth and a total, and then a counter of eight bytes for each cell.
fn skip_count_min(input: &mut Reader<'_>) -> Result<(), RestoreError> {
    let cells = input.number()?.saturating_mul(input.number()?);
    input.skip_numbers(1)?;
    skip_bytes(input, cells.saturating_mul(8))
}

/// Skips options, three sizes and a double, then the items with their counts, and then the counters.
fn skip_top_k(input: &mut Reader<'_>) -> Result<(), RestoreError> {
    input.skip_numbers(4)?;
    skip_bytes(input, 8)?;
    for _ in 0..input.number()? {
        input.blob()?;
        input.skip_numbers(1)?;
    }
    let len = input.number()?;
    skip_bytes(input, len)
}

/// Skips six parameters and counts, and then the filters.
fn skip_cuckoo(input: &mut Reader<'_>) -> Result<(), RestoreError> {
    input.skip_numbers(6)?;
    (0..input.number()?).try_for_each(|_| skip_chunks(input))
}

/// Skips a script, its start and its interval, and then the lists of its keys and of its arguments.
fn skip_cron(input: &mut Reader<'_>) -> Result<(), RestoreError> {
    input.blob()?;
    skip_bytes(input, 16)?;
    (0..2).try_for_each(|_| (0..input.number()?).try_for_each(|_| input.blob().map(drop)))
}
