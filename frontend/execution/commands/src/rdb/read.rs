//! Decodes values from all the RDB encodings in which Redis and Valkey write them.

use bytes::Bytes;
use tercet_common::value::{Field, Hash, List, Score, Set, SortedSet};
use tercet_common::{UnixMillis, Value};

use super::codec::Reader;
use super::file::FileError;
use super::foreign::{self, Foreign};
use super::templates::{self, Templates};
use super::{
    BEFORE_ALL, RestoreError, VERSION_VALKEY, bloom, forks, intset, json, kind, listpack, stream, ziplist,
    zipmap,
};
use crate::{double, parse_i64};

/// The first RDB version after that of Redis 8.10. Compressed bitmaps and sets whose members expire come no earlier.
const VERSION_BITMAPS: u16 = 16;

/// The tag of a node of [`kind::LIST_QUICKLIST_2`] that holds one item on its own, rather than many in a
/// listpack.
const NODE_PLAIN: u64 = 1;
const NODE_PACKED: u64 = 2;

/// The length byte that stands for the score NaN in [`kind::ZSET`], where a few special lengths replace the
/// score's text.
const SCORE_NAN: u8 = 253;
const SCORE_INFINITE: u8 = 254;
const SCORE_MINUS_INFINITE: u8 = 255;

/// Decodes the value in `input`, which reads a DUMP payload without its trailing version and checksum. As in Redis,
/// bytes behind the value are ignored: KeyDB puts a timestamp there.
pub(super) fn payload(mut input: Reader<'_>, version: u16) -> Result<Value, FileError> {
    let mut kind = input.bytes.byte()?;
    if kind == kind::KEY_METADATA && version < VERSION_VALKEY {
        foreign::skip_key_metadata(&mut input)?;
        kind = input.bytes.byte()?;
    }
    check_kind(kind, version)?;
    Ok(value(kind, version, &Templates::new(), &mut input)??)
}

pub(super) fn check_kind(kind: u8, version: u16) -> Result<(), FileError> {
    let last = match version {
        VERSION_VALKEY.. => kind::VALKEY_PATH_HASH,
        VERSION_BITMAPS.. => kind::SET_METADATA,
        _ => kind::ARRAY,
    };
    let is_known = kind <= kind::ZSET_2 || kind == kind::MODULE || (kind::HASH_ZIPMAP..=last).contains(&kind);
    if is_known || forks::has_kind(kind, version) || templates::has_kind(kind, version) {
        Ok(())
    } else {
        Err(FileError::UnknownType(kind))
    }
}

/// Reads a value of the RDB type `kind`, from the bytes that follow the type byte. A value of a type that
/// Tercet does not have is skipped, and returned as the inner error.
pub(super) fn value(
    kind: u8,
    version: u16,
    templates: &Templates,
    input: &mut Reader<'_>,
) -> Result<Result<Value, Foreign>, RestoreError> {
    Ok(Ok(match kind {
        kind::STRING => Value::String(input.string()?),
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => {
            Value::List(list(items(kind, input)?))
        }
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => Value::Set(set(items(kind, input)?)?),
        kind::ZSET | kind::ZSET_2 => Value::SortedSet(plain_sorted_set(kind, input)?),
        kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => Value::SortedSet(sorted_set(items(kind, input)?)?),
        kind::HASH | kind::HASH_ZIPMAP | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => {
            Value::Hash(hash(items(kind, input)?)?)
        }
        kind::VALKEY_HASH_2 if version >= VERSION_VALKEY => Value::Hash(valkey_expiring_hash(input)?),
        kind::VALKEY_PATH_HASH if version >= VERSION_VALKEY => {
            return foreign::skip_path_hash(input).map(|()| Err(Foreign::Type("a path hash")));
        }
        kind::HASH_METADATA => Value::Hash(plain_expiring_hash(input.bytes.integer::<8>()?, input)?),
        kind::HASH_METADATA_RC => Value::Hash(plain_expiring_hash(1, input)?),
        kind::HASH_LISTPACK_EX => {
            let _earliest = input.bytes.integer::<8>()?;
            Value::Hash(expiring_hash(input)?)
        }
        kind::HASH_LISTPACK_EX_RC => Value::Hash(expiring_hash(input)?),
        kind::STREAM | kind::STREAM_2 | kind::STREAM_3 | kind::STREAM_4 | kind::STREAM_5 => {
            Value::Stream(stream::read(kind, input)?.into())
        }
        kind::MODULE => return module_value(input),
        kind::ARRAY => return foreign::skip_array(input).map(|()| Err(Foreign::Type("an array"))),
        kind::BITMAP if version >= VERSION_BITMAPS => {
            return foreign::skip_bitmap(input).map(|()| Err(Foreign::Type("a compressed bitmap")));
        }
        kind::SET_LISTPACK_EX | kind::SET_METADATA if version >= VERSION_BITMAPS => {
            Value::Set(expiring_set(kind, input)?)
        }
        _ if templates::has_kind(kind, version) => Value::Hash(templates::hash(kind, templates, input)?),
        _ => return forks::value(kind, input),
    }))
}

/// Reads a module's value: the id of its type, then its fields. A type that Tercet does not have is returned
/// as [`Foreign`].
fn module_value(input: &mut Reader<'_>) -> Result<Result<Value, Foreign>, RestoreError> {
    let id = input.number()?;
    let name = foreign::module_type_name(id);
    if id == bloom::MODULE_ID {
        return Ok(Ok(Value::Bloom(bloom::read(input)?)));
    }
    if json::is_known(id) {
        return Ok(Ok(Value::Json(json::read(id, input)?)));
    }
    foreign::skip_module_fields(input)?;
    Ok(Err(Foreign::Module(name)))
}

/// Reads a collection's elements: items, members, or names with their data in turn.
fn items(kind: u8, input: &mut Reader<'_>) -> Result<Vec<Bytes>, RestoreError> {
    // The counts are untrusted, so no memory is reserved for them.
    let mut items = Vec::new();
    match kind {
        kind::LIST | kind::SET | kind::HASH => {
            for _ in 0..input.number()? {
                items.push(input.element()?);
                if kind == kind::HASH {
                    items.push(input.element()?);
                }
            }
        }
        kind::LIST_QUICKLIST => {
            for _ in 0..input.number()? {
                items.append(&mut packed(kind, input)?);
            }
        }
        kind::LIST_QUICKLIST_2 => {
            for _ in 0..input.number()? {
                match input.number()? {
                    NODE_PLAIN => items.push(input.element()?),
                    NODE_PACKED => items.append(&mut packed(kind, input)?),
                    _ => return Err(RestoreError::Format),
                }
            }
        }
        _ => return packed(kind, input),
    }
    Ok(items)
}

/// Reads the items of a collection that is packed into one string, in the encoding that `kind` names.
pub(super) fn packed(kind: u8, input: &mut Reader<'_>) -> Result<Vec<Bytes>, RestoreError> {
    let blob = input.blob()?;
    match kind {
        kind::SET_INTSET => input.elements(intset::members(&blob)?),
        kind::HASH_ZIPMAP => input.elements(zipmap::items(&blob)?),
        kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::ZSET_ZIPLIST | kind::HASH_ZIPLIST => {
            input.elements(ziplist::items(&blob)?)
        }
        _ => input.elements(listpack::items(&blob)?),
    }
}

/// Splits the items into groups of `N`, and fails if any are left over.
fn grouped<const N: usize>(items: &[Bytes]) -> Result<&[[Bytes; N]], RestoreError> {
    match items.as_chunks() {
        (groups, []) => Ok(groups),
        _ => Err(RestoreError::Format),
    }
}

/// Rejects a payload that names a member twice. `earlier` is the previous entry that inserting the member has
/// returned.
pub(super) fn once<T>(earlier: Option<T>) -> Result<(), RestoreError> {
    if earlier.is_none() { Ok(()) } else { Err(RestoreError::Format) }
}

fn list(items: Vec<Bytes>) -> List {
    /// The list copies its items, so those of each run are freed before the next is added.
    const RUN_ITEMS: usize = 256;
    let (mut list, mut items) = (List::default(), items.into_iter());
    while items.len() > 0 {
        list.push_back(&Vec::from_iter(items.by_ref().take(RUN_ITEMS)));
    }
    list
}

fn set(members: Vec<Bytes>) -> Result<Set, RestoreError> {
    let mut set = Set::default();
    let are_new = members.into_iter().all(|member| set.insert(member));
    if are_new { Ok(set) } else { Err(RestoreError::Format) }
}

/// Reads a set whose members may expire. Both forms begin with the earliest expiry, and give 0 for a member that has
/// none.
fn expiring_set(kind: u8, input: &mut Reader<'_>) -> Result<Set, RestoreError> {
    let (earliest, mut set) = (input.bytes.integer::<8>()?, Set::default());
    let mut add = |member, expires_at| set.insert_until(member, expires_at).ok_or(RestoreError::Format);
    if kind == kind::SET_LISTPACK_EX {
        for [member, expires_at] in grouped(&packed(kind, input)?)? {
            let at = parse_i64(expires_at).filter(|at| *at >= 0).ok_or(RestoreError::Format)?;
            add(member.clone(), (at > 0).then_some(UnixMillis(at)))?;
        }
    } else {
        for _ in 0..input.number()? {
            let expires_at = expiry_after(earliest, input)?;
            add(input.element()?, expires_at)?;
        }
    }
    Ok(set)
}

/// Reads the expiry of a field or a member, which is stored as its distance from the `earliest` one plus one, or as 0 if
/// there is none.
fn expiry_after(earliest: i64, input: &mut Reader<'_>) -> Result<Option<UnixMillis>, RestoreError> {
    let Some(distance) = input.number()?.checked_sub(1) else { return Ok(None) };
    earliest.checked_add_unsigned(distance).map(|at| Some(UnixMillis(at))).ok_or(RestoreError::Format)
}

fn sorted_set(items: Vec<Bytes>) -> Result<SortedSet, RestoreError> {
    let mut set = SortedSet::default();
    for [member, score] in grouped(&items)? {
        once(set.insert(member.clone(), parse_score(score)?))?;
    }
    Ok(set)
}

fn parse_score(text: &[u8]) -> Result<Score, RestoreError> {
    double::parse_clamped(text).and_then(Score::new).ok_or(RestoreError::Format)
}

fn plain_sorted_set(kind: u8, input: &mut Reader<'_>) -> Result<SortedSet, RestoreError> {
    let mut set = SortedSet::default();
    for _ in 0..input.number()? {
        let member = input.element()?;
        let score = if kind == kind::ZSET_2 {
            Score::new(f64::from_le_bytes(input.bytes.array()?)).ok_or(RestoreError::Format)?
        } else {
            let text = match input.bytes.byte()? {
                SCORE_NAN => return Err(RestoreError::Format),
                SCORE_INFINITE => &b"inf"[..],
                SCORE_MINUS_INFINITE => b"-inf",
                len => input.bytes.take(len.into())?,
            };
            parse_score(text)?
        };
        once(set.insert(member, score))?;
    }
    Ok(set)
}

fn hash(items: Vec<Bytes>) -> Result<Hash, RestoreError> {
    let mut hash = Hash::default();
    for [name, value] in grouped(&items)? {
        once(hash.insert(name.clone(), Field { value: value.clone(), expires_at: None }, BEFORE_ALL))?;
    }
    Ok(hash)
}

/// Reads a hash whose fields may expire.
fn plain_expiring_hash(earliest: i64, input: &mut Reader<'_>) -> Result<Hash, RestoreError> {
    let mut hash = Hash::default();
    for _ in 0..input.number()? {
        let expires_at = expiry_after(earliest, input)?;
        let (name, value) = (input.element()?, input.element()?);
        once(hash.insert(name, Field { value, expires_at }, BEFORE_ALL))?;
    }
    Ok(hash)
}

/// Reads a hash from a listpack of names, values and expiries. The expiry is 0 for a field that does not
/// expire.
fn expiring_hash(input: &mut Reader<'_>) -> Result<Hash, RestoreError> {
    let mut hash = Hash::default();
    for [name, value, expires_at] in grouped(&packed(kind::HASH_LISTPACK_EX, input)?)? {
        let expires_at = match parse_i64(expires_at).ok_or(RestoreError::Format)? {
            0 => None,
            at => Some(UnixMillis(at)),
        };
        once(hash.insert(name.clone(), Field { value: value.clone(), expires_at }, BEFORE_ALL))?;
    }
    Ok(hash)
}

/// Reads a hash in Valkey's form, which has the name, value and expiry of each field. The expiry is negative
/// if there is none.
fn valkey_expiring_hash(input: &mut Reader<'_>) -> Result<Hash, RestoreError> {
    let mut hash = Hash::default();
    for _ in 0..input.number()? {
        let (name, value, at) = (input.element()?, input.element()?, input.bytes.integer::<8>()?);
        let expires_at = (at >= 0).then_some(UnixMillis(at));
        once(hash.insert(name, Field { value, expires_at }, BEFORE_ALL))?;
    }
    Ok(hash)
}
