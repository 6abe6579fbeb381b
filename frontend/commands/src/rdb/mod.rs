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
//! Redis has had many ways to write each type of value. All that Redis 4 to 7.4 write are read
//! ([`read`]); the plainest is written ([`write`]), which the most versions read. The format is
//! described in "RDB file format" (rdb.fnordig.de) and by Redis's `rdb.h`.

mod codec;
pub mod file;
mod functions;
mod intset;
mod kind;
mod listpack;
mod lzf;
mod read;
mod stream;
mod write;
mod ziplist;
mod zipmap;

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};
use tercet_common::{UnixMillis, Value};

use self::codec::Reader;
pub use self::functions::{dump_functions, restore_functions};
use super::Limits;

const CRC64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Read: Redis 7.4.
const VERSION_MAX: u16 = 12;
const VERSION_BYTES: usize = 2;
const CRC_BYTES: usize = 8;

/// When no field of a hash has expired: a payload has them all, with their expiries.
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

/// What DUMP answers.
pub fn dump(value: &Value) -> Bytes {
    let (kind, version) = write::form(value);
    let mut payload = vec![kind];
    write::value(value, &mut payload);
    seal(payload, version)
}

fn seal(mut payload: Vec<u8>, version: u16) -> Bytes {
    payload.extend_from_slice(&version.to_le_bytes());
    let crc = CRC64.checksum(&payload);
    payload.extend_from_slice(&crc.to_le_bytes());
    payload.into()
}

/// The value in such a payload, from whatever server.
pub fn restore(payload: &[u8], limits: &Limits) -> Result<Value, RestoreError> {
    let mut input = Reader::new(open(payload)?, limits.value_bytes_max);
    let kind = input.bytes.byte()?;
    let value = read::value(kind, &mut input)?;
    // Redis has no empty collections.
    if input.bytes.is_empty() && !value.is_gone(BEFORE_ALL) { Ok(value) } else { Err(RestoreError::Format) }
}

/// The payload without its envelope, once that is found to be in order.
fn open(payload: &[u8]) -> Result<&[u8], RestoreError> {
    let (checked, crc) = payload.split_last_chunk::<CRC_BYTES>().ok_or(RestoreError::Envelope)?;
    let (body, version) = checked.split_last_chunk::<VERSION_BYTES>().ok_or(RestoreError::Envelope)?;
    let is_known = u16::from_le_bytes(*version) <= VERSION_MAX;
    if is_known && CRC64.checksum(checked) == u64::from_le_bytes(*crc) {
        Ok(body)
    } else {
        Err(RestoreError::Envelope)
    }
}

#[cfg(test)]
mod tests;
