//! An entry of a stream.

use bytes::Bytes;

use super::StreamId;
use super::codec::id_in;
use crate::encoding::{Damaged, put_part, take_part};
use crate::pages::Item;

/// One entry of a stream: its id, and its fields with their values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamEntry {
    pub id: StreamId,
    /// The stored form: each field and value prefixed with its length.
    pub(super) encoded: Bytes,
}

impl StreamEntry {
    /// Creates a stream entry from `words`, which alternate between a field and its value.
    pub fn new(id: StreamId, words: &[Bytes]) -> Self {
        let mut encoded = Vec::with_capacity(words.iter().map(|word| word.len() + 2).sum());
        for word in words {
            put_part(&mut encoded, word);
        }
        Self { id, encoded: encoded.into() }
    }

    pub(super) fn unpack(item: Item) -> Self {
        Self { id: id_in(item.key()), encoded: item.into_data() }
    }

    /// Checks stored bytes: there is at least one field, and a value for each.
    pub(super) fn check(encoded: &[u8]) -> Result<(), Damaged> {
        let (mut rest, mut words) = (encoded, 0_usize);
        while !rest.is_empty() {
            take_part(&mut rest)?;
            words += 1;
        }
        if words == 0 || words % 2 == 1 {
            return Err(Damaged);
        }
        Ok(())
    }

    /// Iterates over the entry's fields and values, alternating between a field and its value.
    pub fn words(&self) -> impl Iterator<Item = Bytes> {
        self.borrowed_words().map(|word| self.encoded.slice_ref(word))
    }

    /// Iterates over the entry's alternating fields and values as borrowed slices, which avoids the reference counting
    /// of [`Self::words`].
    pub fn borrowed_words(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || if rest.is_empty() { None } else { take_part(&mut rest).ok() })
    }
}
