//! Values in the form of Redis's snapshots (RDB), and what DUMP answers and RESTORE takes: such a
//! value in an envelope.
//!
//! ```text
//! ┌──────┬────────────────┬───────────────┬────────────────┐
//! │ type │ value          │ RDB version   │ CRC-64 of all  │
//! │ u8   │ …              │ u16, little   │ before, little │
//! └──────┴────────────────┴───────────────┴────────────────┘
//! ```
//!
//! Redis has had many ways to write each type of value. All that Redis up to 8.12 and Valkey up
//! to 9.2 write are read ([`read`]), and those of KeyDB and Dragonfly ([`forks`]); the plainest is written
//! ([`mod@write`]), which the most versions read. The format is described in "RDB file format" (rdb.fnordig.de) and by Redis's `rdb.h`.

mod bloom;
mod cbor;
mod codec;
pub mod file;
mod foreign;
mod forks;
mod functions;
mod intset;
mod json;
mod kind;
pub(crate) mod listpack;
mod lzf;
mod read;
mod receipts;
mod stream;
mod templates;
mod write;
mod ziplist;
mod zipmap;

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};
use tercet_common::{UnixMillis, Value};

use self::codec::Reader;
use self::file::FileError;
pub use self::foreign::Foreign;
pub use self::functions::{dump_functions, restore_functions};
pub use self::listpack::Trailers;
pub use self::stream::disputed_entries;
use super::Limits;

const CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The newest RDB version that RESTORE accepts, which is that of Redis 8.12.
const VERSION_MAX: u16 = 17;
/// The RDB version of Valkey 9. From this version on, Valkey numbers new types in its own way.
const VERSION_VALKEY: u16 = 80;
/// The newest RDB version of Valkey that RESTORE accepts, which is that of 9.2.
const VERSION_VALKEY_MAX: u16 = 81;
const VERSION_BYTES: usize = 2;
const CRC_BYTES: usize = 8;
/// How many times `value-bytes-max` a collection may take once RESTORE has unpacked it.
const VALUES_PER_COLLECTION: usize = 4;

/// A time at which no hash field has expired yet. A payload holds all fields with their expiries, so hashes
/// are accessed as of this time.
const BEFORE_ALL: UnixMillis = UnixMillis(i64::MIN);

/// Why a payload was refused. Redis's own texts, where it has one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("DUMP payload version or checksum are wrong")]
    Envelope,
    #[error("Bad data format")]
    Format,
    #[error("the payload's value is larger than the limit of {max} bytes")]
    TooLarge { max: usize },
}

/// Serializes a value as the payload that DUMP returns and RESTORE takes.
pub fn dump(value: &Value) -> Bytes {
    dump_with(value, Trailers::Guarded)
}

/// Serializes a value like [`dump`], for a server that is known to expect these trailers.
pub fn dump_with(value: &Value, trailers: Trailers) -> Bytes {
    let form = write::form(value, trailers);
    let mut payload = vec![form.kind];
    write::value(value, form, &mut payload);
    seal(payload, form.version)
}

/// Whether a payload may hold the value of a module, such as a JSON document.
pub(crate) fn is_of_module(payload: &[u8]) -> bool {
    matches!(payload.first(), Some(&(kind::MODULE | kind::KEY_METADATA | forks::DRAGONFLY_JSON)))
}

fn seal(mut payload: Vec<u8>, version: u16) -> Bytes {
    payload.extend_from_slice(&version.to_le_bytes());
    let crc = CRC64.checksum(&payload);
    payload.extend_from_slice(&crc.to_le_bytes());
    payload.into()
}

/// Decodes the value in a DUMP payload, whichever server has made it.
pub fn restore(payload: &[u8], limits: &Limits) -> Result<Value, RestoreError> {
    let (body, version) = open(payload)?;
    let max = limits.value_bytes_max;
    let input = Reader::new(body, max);
    let is_string = body.first() == Some(&kind::STRING);
    let input = if is_string { input } else { input.with_total(max.saturating_mul(VALUES_PER_COLLECTION)) };
    match read::payload(input, version) {
        // Redis has no empty collections.
        Ok(value) if !value.is_gone(BEFORE_ALL) => Ok(value),
        Err(FileError::Value(error)) => Err(error),
        _ => Err(RestoreError::Format),
    }
}

/// Opens a payload like [`unseal`], but refuses an RDB version that RESTORE does not accept.
fn open(payload: &[u8]) -> Result<(&[u8], u16), RestoreError> {
    let (body, version) = unseal(payload)?;
    let is_known = version <= VERSION_MAX || (VERSION_VALKEY..=VERSION_VALKEY_MAX).contains(&version);
    if is_known { Ok((body, version)) } else { Err(RestoreError::Envelope) }
}

/// Verifies a payload's checksum, and returns its body and its RDB version.
fn unseal(payload: &[u8]) -> Result<(&[u8], u16), RestoreError> {
    let (checked, crc) = payload.split_last_chunk::<CRC_BYTES>().ok_or(RestoreError::Envelope)?;
    let (body, version) = checked.split_last_chunk::<VERSION_BYTES>().ok_or(RestoreError::Envelope)?;
    // Zero stands for a payload without a checksum.
    let crc = u64::from_le_bytes(*crc);
    let is_intact = crc == 0 || crc == CRC64.checksum(checked);
    if is_intact { Ok((body, u16::from_le_bytes(*version))) } else { Err(RestoreError::Envelope) }
}

#[cfg(test)]
mod tests;
