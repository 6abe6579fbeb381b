//! The items of an RDB file. Reading and writing the file itself is up to the caller.
//!
//! ```text
//! REDIS0012 ┆ item ┆ item ┆ … ┆ end ┆ CRC-64 of all before, or 0; none before version 5
//! ```

use bytes::Bytes;
use crc::{Crc, Table};
use tercet_common::key::KEY_BYTES_MAX;
use tercet_common::{UnixMillis, Value};

use super::codec::{Reader, push_number, push_string};
use super::functions::{self, FUNCTION};
pub use super::templates::Templates;
use super::{
    CRC64, Foreign, RestoreError, Trailers, VERSION_VALKEY, foreign, forks, kind, read, templates, unseal,
    write,
};
use crate::{Entry, parse_i64};

pub static CHECKSUM: Crc<u64, Table<16>> = CRC64;
pub const HEADER_BYTES: usize = 9;
/// The lowest RDB version that Tercet writes into a file's header, which is that of Redis 5.
pub const VERSION_MIN: u16 = write::VERSION_9;
/// The first RDB version whose files end with a checksum.
pub const VERSION_CHECKSUM: u16 = 5;

/// The hint of Redis Enterprise about how long the next key has been in memory.
const ENTERPRISE_AGE: u8 = 107;
const ENTERPRISE_SLOT: u8 = 121;
/// The first opcode of Dragonfly's own snapshot format, whose files begin like RDB files.
const DRAGONFLY_FIRST: u8 = 200;
const DRAGONFLY_LAST: u8 = 240;
/// Dragonfly's flags of the next key, in four bytes.
const DRAGONFLY_FLAGS: u8 = 220;
/// The flag that announces four more bytes, with the key's flags for Memcached clients.
const DRAGONFLY_HAS_MEMCACHED_FLAGS: i64 = 2;
/// Redis's mark that BLESS protects the next key from eviction.
const BLESSED: u8 = 241;
const HASH_TEMPLATE: u8 = 242;
const VALKEY_SLOT_IMPORT: u8 = 243;
const SLOT_INFO: u8 = 244;
const MODULE_AUX: u8 = 247;
const IDLE: u8 = 248;
const FREQUENCY: u8 = 249;
const AUX: u8 = 250;
const RESIZE: u8 = 251;
const EXPIRY_MILLIS: u8 = 252;
const EXPIRY_SECONDS: u8 = 253;
const SELECT: u8 = 254;
pub const END: u8 = 255;

/// The name of the auxiliary field that carries a value's media type. Redis skips auxiliary fields that it
/// does not know.
const AUX_MEDIA_TYPE: &[u8] = b"tercet-media-type";
const AUX_STREAM_DATABASE: &[u8] = b"repl-stream-db";
const AUX_DRAGONFLY_VERSION: &[u8] = b"df-ver";
/// The first of the two auxiliary fields in which KeyDB stores the expiry of a member.
const AUX_MEMBER: &[u8] = b"keydb-subexpire-key";
const AUX_MEMBER_EXPIRY: &[u8] = b"keydb-subexpire-when";
/// The number of bytes that [`is_member_expiry`] needs.
pub const MEMBER_EXPIRY_START_BYTES: usize = 2 + AUX_MEMBER.len();

/// One item of an RDB file: a key with its value, or a record about the keys or the file.
#[derive(Debug)]
pub enum Item {
    /// Selects the database, by its number, to which the following keys of the file belong.
    Select(u64),
    /// The next key in the file expires at this time.
    Expiry(UnixMillis),
    /// BLESS protects the next key in the file from eviction.
    Blessing,
    Key(Bytes, Value),
    /// This member of the key that came last expires at this time. Only KeyDB writes it.
    MemberExpiry(Bytes, UnixMillis),
    /// A key whose value was skipped because Tercet does not have its type, with the name of the key and that
    /// type.
    ForeignKey(Bytes, Foreign),
    /// The id of a template and its names of fields, which the reader must add to its [`Templates`].
    HashTemplate(u64, Vec<Bytes>),
    /// The source text of a function library.
    Library(Bytes),
    /// A record of the `Content-Type` of a value, which only Tercet writes.
    MediaType(Bytes),
    /// The number of the database that is selected at the start of the replication stream which follows this
    /// file.
    StreamDatabase(u64),
    /// Definitions of search indexes, in the format of a module.
    SearchIndexes,
    /// The file was written by Dragonfly, which may fill up its last block with arbitrary bytes.
    Padded,
    /// Statistics and the like, which say nothing about the data.
    Hint,
    End,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    #[error("it has the RDB type {0}, which Tercet does not know")]
    UnknownType(u8),
    #[error("it is in Dragonfly's own format: run `SAVE RDB` there, or import from the running server")]
    Dragonfly,
    #[error("it ends at least {missing} bytes too early")]
    Short { missing: usize },
    #[error(transparent)]
    Foreign(#[from] Foreign),
    #[error(transparent)]
    Value(#[from] RestoreError),
}

/// The types under which the search modules of Redis and Valkey save their indexes.
const SEARCH_TYPES: [&str; 2] = ["ft_index0", "Vk-Search"];

pub fn header(version: u16) -> String {
    format!("REDIS{version:04}")
}

/// Returns the version in a header. A newer version than we know is fine as long as its items are known.
pub fn version(header: &[u8; HEADER_BYTES]) -> Option<u16> {
    let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))?;
    str::from_utf8(digits).ok()?.parse().ok().filter(|version| *version > 0)
}

/// Reads the item at the start of `bytes`, and returns it with its encoded length. The unpacked item may take
/// at most `bytes_max` bytes.
pub fn read_item(
    bytes: &[u8],
    version: u16,
    templates: &Templates,
    bytes_max: usize,
) -> Result<(Item, usize), FileError> {
    let mut input = Reader::new(bytes, bytes_max);
    match (item(&mut input, version, templates), input.bytes.missing) {
        (Ok(item), _) => Ok((item, bytes.len() - input.bytes.len())),
        (Err(error), 0) => Err(error),
        (Err(_), missing) => Err(FileError::Short { missing }),
    }
}

/// Returns the name of the key at the start of `bytes`, whatever its value is like.
pub fn key_of_item(bytes: &[u8]) -> Option<Bytes> {
    let (_, rest) = bytes.split_first().filter(|(kind, _)| **kind < ENTERPRISE_AGE)?;
    Reader::new(rest, KEY_BYTES_MAX).string().ok()
}

/// Whether the item at the start of `bytes` is an [`Item::MemberExpiry`], so that the key before it is not complete.
pub fn is_member_expiry(bytes: &[u8]) -> bool {
    bytes.strip_prefix(&[AUX, AUX_MEMBER.len() as u8]).is_some_and(|name| name.starts_with(AUX_MEMBER))
}

fn item(input: &mut Reader<'_>, version: u16, templates: &Templates) -> Result<Item, FileError> {
    Ok(match input.bytes.byte()? {
        END => Item::End,
        SELECT => Item::Select(input.number()?),
        EXPIRY_SECONDS => Item::Expiry(UnixMillis(input.bytes.integer::<4>()? * 1000)),
        EXPIRY_MILLIS => Item::Expiry(UnixMillis(input.bytes.integer::<8>()?)),
        FUNCTION => Item::Library(input.string()?),
        IDLE | ENTERPRISE_AGE | ENTERPRISE_SLOT => skip_numbers(input, 1)?,
        RESIZE => skip_numbers(input, 2)?,
        SLOT_INFO => skip_numbers(input, 3)?,
        BLESSED if version < VERSION_VALKEY => Item::Blessing,
        FREQUENCY => input.bytes.byte().map(|_| Item::Hint)?,
        AUX => match (input.blob()?, input.string()?) {
            (name, member) if *name == *AUX_MEMBER => Item::MemberExpiry(member, member_expiry(input)?),
            (name, value) => auxiliary(&name, value),
        },
        DRAGONFLY_FLAGS if version == forks::VERSION => {
            if input.bytes.integer::<4>()? & DRAGONFLY_HAS_MEMCACHED_FLAGS != 0 {
                input.bytes.take(4)?;
            }
            Item::Hint
        }
        DRAGONFLY_FIRST..=DRAGONFLY_LAST if version == forks::VERSION => return Err(FileError::Dragonfly),
        MODULE_AUX => {
            let is_search = SEARCH_TYPES.contains(&&*foreign::module_type_name(input.number()?));
            // Without an index, the module's data is at most a count, and has no strings.
            let has_names = foreign::skip_module_fields(input)?;
            if is_search && has_names { Item::SearchIndexes } else { Item::Hint }
        }
        VALKEY_SLOT_IMPORT if version >= VERSION_VALKEY => {
            let (_job, ranges) = (input.blob()?, input.number()?);
            skip_numbers(input, ranges.saturating_mul(2))?
        }
        HASH_TEMPLATE if templates::exist_in(version) => {
            Item::HashTemplate(input.number()?, templates::plain_names(input)?)
        }
        kind::KEY_METADATA => foreign::skip_key_metadata(input).map(|()| Item::Hint)?,
        kind => {
            read::check_kind(kind, version)?;
            let key = input.string()?;
            match read::value(kind, version, templates, input)? {
                Ok(value) => Item::Key(key, value),
                Err(foreign) => Item::ForeignKey(key, foreign),
            }
        }
    })
}

fn auxiliary(name: &[u8], value: Bytes) -> Item {
    match name {
        AUX_MEDIA_TYPE => Item::MediaType(value),
        AUX_DRAGONFLY_VERSION => Item::Padded,
        AUX_STREAM_DATABASE => parse_i64(&value)
            .and_then(|number| number.try_into().ok())
            .map_or(Item::Hint, Item::StreamDatabase),
        _ => Item::Hint,
    }
}

/// Reads the auxiliary field with a member's expiry, which must follow the one with its name.
fn member_expiry(input: &mut Reader<'_>) -> Result<UnixMillis, RestoreError> {
    if input.bytes.byte()? != AUX || *input.blob()? != *AUX_MEMBER_EXPIRY {
        return Err(RestoreError::Format);
    }
    parse_i64(&input.blob()?).map(UnixMillis).ok_or(RestoreError::Format)
}

fn skip_numbers(input: &mut Reader<'_>, count: u64) -> Result<Item, RestoreError> {
    input.skip_numbers(count).map(|()| Item::Hint)
}

/// Returns the value in a reply to DUMP. Unlike RESTORE this takes every version, as [`version`] does.
pub fn read_dump(payload: &[u8], bytes_max: usize) -> Result<Value, FileError> {
    let (body, version) = unseal(payload)?;
    read::payload(Reader::new(body, bytes_max), version)
}

pub fn push_media_type(out: &mut Vec<u8>, record: &[u8]) {
    out.push(AUX);
    push_string(out, AUX_MEDIA_TYPE);
    push_string(out, record);
}

pub fn push_select(out: &mut Vec<u8>, database: u64) {
    out.push(SELECT);
    push_number(out, database);
}

/// Appends a key with its expiry, blessing and value to `out`, as items of an RDB file. Returns the lowest RDB version
/// that a file with this key can have.
pub fn push_key(out: &mut Vec<u8>, key: &[u8], entry: &Entry) -> u16 {
    push_key_with(out, key, entry, Trailers::Guarded)
}

/// Appends a key like [`push_key`], for a server that is known to expect these trailers.
pub fn push_key_with(
    out: &mut Vec<u8>,
    key: &[u8],
    Entry { value, expires_at, is_blessed }: &Entry,
    trailers: Trailers,
) -> u16 {
    if let Some(at) = expires_at {
        out.push(EXPIRY_MILLIS);
        out.extend_from_slice(&at.0.to_le_bytes());
    }
    out.extend(is_blessed.then_some(BLESSED));
    let form = write::form(value, trailers);
    out.push(form.kind);
    push_string(out, key);
    write::value(value, form, out);
    if *is_blessed { form.version.max(write::VERSION_17) } else { form.version }
}

/// Appends a function library's source text to `out`, as an item of an RDB file. Returns the lowest RDB
/// version that a file with a library can have.
pub fn push_library(out: &mut Vec<u8>, text: &[u8]) -> u16 {
    out.push(FUNCTION);
    push_string(out, text);
    functions::VERSION
}
