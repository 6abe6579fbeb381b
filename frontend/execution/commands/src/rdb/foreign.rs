//! Values of types that Tercet does not have. They are read only to find their end.

use super::RestoreError;
use super::codec::Reader;

/// The characters of a module type's name. Its id holds nine of them, then a version of 10 bits.
const NAME_ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const NAME_CHARACTERS: usize = 9;
const VERSION_BITS: usize = 10;

/// An RDB value type that Tercet does not have, so that a value of it is skipped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Foreign {
    #[error("its type {0} belongs to a Redis module")]
    Module(String),
    #[error("it is {0}, a type that Tercet does not have")]
    Type(&'static str),
    /// A sorted set of KeyDB. Without their expiries, its members would stay for good.
    #[error("some of its members expire, which in Tercet only those of a hash or a set can")]
    ExpiringMembers,
}

pub(super) fn module_type_name(id: u64) -> String {
    let character = |nth| NAME_ALPHABET[(id >> (VERSION_BITS + 6 * nth)) as usize & 0x3f];
    (0..NAME_CHARACTERS).rev().map(character).map(char::from).collect()
}

/// Skips the tagged fields of a module's value, and returns whether one was a string. The tags are 1 and 2
/// for integers, 3 and 4 for floats, 5 for strings, and 0 for the end.
pub(super) fn skip_module_fields(input: &mut Reader<'_>) -> Result<bool, RestoreError> {
    let mut has_string = false;
    loop {
        match input.number()? {
            0 => return Ok(has_string),
            1 | 2 => _ = input.number()?,
            3 => _ = input.bytes.take(size_of::<f32>())?,
            4 => _ = input.bytes.take(size_of::<f64>())?,
            5 => has_string = input.blob().map(|_| true)?,
            _ => return Err(RestoreError::Format),
        }
    }
}

/// Skips the module metadata of a key: for each class four bytes that name it, and fields.
pub(super) fn skip_key_metadata(input: &mut Reader<'_>) -> Result<(), RestoreError> {
    for _ in 0..input.number()? {
        input.bytes.take(4)?;
        skip_module_fields(input)?;
    }
    Ok(())
}

/// Skips a value of Redis's array type: a count, an optional index of the last insertion, then each element's
/// index, tag and data. The data is a string (tags 0 and 3), an integer (1) or a double (2).
pub(super) fn skip_array(input: &mut Reader<'_>) -> Result<(), RestoreError> {
    let count = input.number()?;
    if input.number()? != 0 {
        input.number()?;
    }
    for _ in 0..count {
        input.number()?;
        match input.number()? {
            0 | 3 => _ = input.blob()?,
            1 | 2 => _ = input.bytes.take(8)?,
            _ => return Err(RestoreError::Format),
        }
    }
    Ok(())
}

/// Skips a compressed bitmap: its length in bytes, and then its containers in one string.
pub(super) fn skip_bitmap(input: &mut Reader<'_>) -> Result<(), RestoreError> {
    input.number()?;
    input.blob().map(drop)
}

/// Skips a path hash of Valkey: a count, then each path with the count of its fields, and their names and values.
pub(super) fn skip_path_hash(input: &mut Reader<'_>) -> Result<(), RestoreError> {
    for _ in 0..input.number()? {
        input.blob()?;
        for _ in 0..input.number()? {
            input.blob()?;
            input.blob()?;
        }
    }
    Ok(())
}
