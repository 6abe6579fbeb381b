//! The items of an RDB file. Reading and writing the file itself is up to the caller.
//!
//! ```text
//! REDIS0012 ┆ item ┆ item ┆ … ┆ end ┆ CRC-64 of all before, or 0
//! ```

use bytes::Bytes;
use crc::{Crc, Table};
use tercet_common::value::{Field, Hash};
use tercet_common::{UnixMillis, Value};

use super::codec::{Reader, push_number, push_string};
use super::functions::{self, FUNCTION};
use super::{BEFORE_ALL, CRC_BYTES, CRC64, RestoreError, VERSION_BYTES, kind, read, write};

pub static CHECKSUM: Crc<u64, Table<16>> = CRC64;
pub const HEADER_BYTES: usize = 9;
/// The oldest version that is written: that of Redis 5.
pub const VERSION_MIN: u16 = write::VERSION_9;
/// From this version on Valkey numbers new types in its own way.
const VERSION_VALKEY: u16 = 80;
/// Older files have no checksum.
const VERSION_CHECKSUM: u16 = 5;

const MODULE_VALUE: u8 = 7;
const VALKEY_EXPIRING_HASH: u8 = 22;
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

/// Redis skips auxiliary fields that it does not know.
const AUX_MEDIA_TYPE: &[u8] = b"tercet-media-type";

#[derive(Debug)]
pub enum Item {
    /// The following keys are in this database.
    Select(u64),
    /// The next key expires.
    Expiry(UnixMillis),
    Key(Bytes, Value),
    /// A key whose value only a Redis module can read.
    ModuleKey(Bytes),
    /// The source text of a function library.
    Library(Bytes),
    /// A record of the `Content-Type` of a value, which only Tercet writes.
    MediaType(Bytes),
    /// Statistics and the like, which say nothing about the data.
    Hint,
    End,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    #[error("it has the RDB type {0}, which Tercet does not know")]
    UnknownType(u8),
    /// Input that ends too early is [`RestoreError::Format`], too.
    #[error(transparent)]
    Value(#[from] RestoreError),
}

pub fn header(version: u16) -> String {
    format!("REDIS{version:04}")
}

/// The version in a header. A newer version than we know is fine as long as its items are known.
pub fn version(header: &[u8; HEADER_BYTES]) -> Option<u16> {
    let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))?;
    str::from_utf8(digits).ok()?.parse().ok().filter(|version| *version >= VERSION_CHECKSUM)
}

/// The item at the start of `bytes`, and its length. Unpacked it takes at most `bytes_max`.
pub fn read_item(bytes: &[u8], version: u16, bytes_max: usize) -> Result<(Item, usize), FileError> {
    let mut input = Reader::new(bytes, bytes_max);
    let item = match input.bytes.byte()? {
        END => Item::End,
        SELECT => Item::Select(input.number()?),
        EXPIRY_SECONDS => Item::Expiry(UnixMillis(input.bytes.integer::<4>()? * 1000)),
        EXPIRY_MILLIS => Item::Expiry(UnixMillis(input.bytes.integer::<8>()?)),
        FUNCTION => Item::Library(input.string()?),
        IDLE => skip_numbers(&mut input, 1)?,
        RESIZE => skip_numbers(&mut input, 2)?,
        SLOT_INFO => skip_numbers(&mut input, 3)?,
        FREQUENCY => input.bytes.byte().map(|_| Item::Hint)?,
        AUX => match (input.blob()?, input.string()?) {
            (name, record) if *name == *AUX_MEDIA_TYPE => Item::MediaType(record),
            _ => Item::Hint,
        },
        MODULE_AUX => skip_module_data(&mut input).map(|()| Item::Hint)?,
        MODULE_VALUE => {
            let key = input.string()?;
            skip_module_data(&mut input)?;
            Item::ModuleKey(key)
        }
        kind => {
            let read = value_reader(kind, version)?;
            Item::Key(input.string()?, read(kind, &mut input)?)
        }
    };
    Ok((item, bytes.len() - input.bytes.0.len()))
}

/// The value in a reply to DUMP. Unlike RESTORE this takes every version, as [`version`] does.
pub fn read_dump(payload: &[u8], bytes_max: usize) -> Result<Value, FileError> {
    let (checked, crc) = payload.split_last_chunk::<CRC_BYTES>().ok_or(RestoreError::Envelope)?;
    let (body, version) = checked.split_last_chunk::<VERSION_BYTES>().ok_or(RestoreError::Envelope)?;
    if CHECKSUM.checksum(checked) != u64::from_le_bytes(*crc) {
        return Err(RestoreError::Envelope.into());
    }
    let mut input = Reader::new(body, bytes_max);
    let kind = input.bytes.byte()?;
    let value = value_reader(kind, u16::from_le_bytes(*version))?(kind, &mut input)?;
    if input.bytes.is_empty() { Ok(value) } else { Err(RestoreError::Format.into()) }
}

type ReadValue = fn(u8, &mut Reader<'_>) -> Result<Value, RestoreError>;

fn value_reader(kind: u8, version: u16) -> Result<ReadValue, FileError> {
    match (kind, version >= VERSION_VALKEY) {
        (kind::STRING..=kind::ZSET_2 | kind::HASH_ZIPMAP..=kind::STREAM_3, _)
        | (kind::HASH_METADATA | kind::HASH_LISTPACK_EX, false) => Ok(read::value),
        (VALKEY_EXPIRING_HASH, true) => Ok(valkey_expiring_hash),
        _ => Err(FileError::UnknownType(kind)),
    }
}

/// Name, value and expiry of each field; the expiry is negative if there is none.
fn valkey_expiring_hash(_: u8, input: &mut Reader<'_>) -> Result<Value, RestoreError> {
    let mut hash = Hash::default();
    for _ in 0..input.number()? {
        let (name, value, at) = (input.element()?, input.element()?, input.bytes.integer::<8>()?);
        hash.insert(name, Field { value, expires_at: (at >= 0).then_some(UnixMillis(at)) }, BEFORE_ALL);
    }
    Ok(Value::Hash(hash))
}

fn skip_numbers(input: &mut Reader<'_>, count: usize) -> Result<Item, RestoreError> {
    (0..count).try_for_each(|_| input.number().map(drop)).map(|()| Item::Hint)
}

/// The module's id, then tagged fields: integers (1, 2), floats (3, 4), strings (5), the end (0).
fn skip_module_data(input: &mut Reader<'_>) -> Result<(), RestoreError> {
    input.number()?;
    loop {
        match input.number()? {
            0 => return Ok(()),
            1 | 2 => _ = input.number()?,
            3 => _ = input.bytes.take(size_of::<f32>())?,
            4 => _ = input.bytes.take(size_of::<f64>())?,
            5 => _ = input.blob()?,
            _ => return Err(RestoreError::Format),
        }
    }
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

/// Returns the oldest version of a file that may hold the key.
pub fn push_key(out: &mut Vec<u8>, key: &[u8], value: &Value, expires_at: Option<UnixMillis>) -> u16 {
    if let Some(at) = expires_at {
        out.push(EXPIRY_MILLIS);
        out.extend_from_slice(&at.0.to_le_bytes());
    }
    let (kind, version) = write::form(value);
    out.push(kind);
    push_string(out, key);
    write::value(value, out);
    version
}

/// Returns the oldest version of a file that may hold the library.
pub fn push_library(out: &mut Vec<u8>, text: &[u8]) -> u16 {
    out.push(FUNCTION);
    push_string(out, text);
    functions::VERSION
}
