//! Strings that commands edit in place, such as bitmaps.
//!
//! An element is a chunk: its name is its offset (8 bytes, big-endian). Bytes that no chunk holds
//! are zero. An edit has the same form, with any offset and length.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::elements::{Buffer, Trees, Visitor, numbered, split_number};
use super::{Collection, Damaged, Edits};
use crate::encoding::Record;
use crate::pages::{Tree, intact, spend};

/// The length of a rope's chunks, in bytes. Chunks are short because a changed bit is stored with its whole chunk.
pub(super) const CHUNK_BYTES: usize = 126;
/// The bytes of a chunk's record before its data: the name with its length, and the length of the data plus one.
const CHUNK_HEADER_BYTES: usize = 10;
const _: () = assert!(CHUNK_BYTES + 1 < 0x80, "the length of a chunk takes one byte");
/// The greatest length of a rope, in bytes. It is above any limit that can be set for a string.
const LEN_MAX: usize = 1 << 30;

/// A string in which reading or writing a range takes time in proportion to that range.
#[derive(Clone, Default, Debug)]
pub struct Rope {
    chunks: Tree,
    len: usize,
    edits: Edits,
}

fn name(offset: usize) -> [u8; 8] {
    (offset as u64).to_be_bytes()
}

pub(super) fn parse_offset(name: &[u8]) -> Result<usize, Damaged> {
    let offset = u64::from_be_bytes(name.try_into().map_err(|_| Damaged)?);
    usize::try_from(offset).ok().filter(|offset| *offset <= LEN_MAX).ok_or(Damaged)
}

impl Rope {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the string's bytes in `range`. Bytes past the end are left out.
    pub fn read(&self, range: Range<usize>) -> Bytes {
        let range = range.start.min(self.len)..range.end.min(self.len);
        spend(range.len() / CHUNK_BYTES);
        let mut out = Vec::with_capacity(range.len());
        self.visit(range.clone(), |offset, chunk| {
            out.resize(offset - range.start, 0);
            out.extend_from_slice(chunk);
            false
        });
        out.resize(range.len(), 0);
        out.into()
    }

    /// Calls `is_done` with the offset and bytes of each chunk, cut to `range`, in order, until it returns true.
    /// No chunk is empty. The bytes that are passed over are zero.
    pub fn visit(&self, range: Range<usize>, mut is_done: impl FnMut(usize, &[u8]) -> bool) {
        let first = self.chunks.search(&name(range.start - range.start % CHUNK_BYTES)).0;
        self.chunks.find(first..self.chunks.len(), |key, chunk| {
            let offset = split_number(key).0.min(LEN_MAX as u64) as usize;
            let (start, end) = (offset.max(range.start), (offset + chunk.len()).min(range.end));
            (start < end && is_done(start, &chunk[start - offset..end - offset]))
                || offset + CHUNK_BYTES >= range.end
        });
    }

    /// Returns the number of set bits in `range`, given a function that counts those of some bytes.
    ///
    /// Chunks are too short for vector instructions. So this counts whole blocks of them as they are encoded, and
    /// subtracts the bits of their names and lengths. Nodes that were counted earlier are not read again.
    pub fn count_ones(&self, range: Range<usize>, count: impl Fn(&[u8]) -> usize) -> usize {
        let start = range.start.next_multiple_of(CHUNK_BYTES).min(range.end);
        let end = (range.end - range.end % CHUNK_BYTES).max(start);
        let (rank_of, mut headers) = (|offset| self.chunks.search(&name(offset)).0, Vec::new());
        let within = self.chunks.sum(rank_of(start)..rank_of(end), |chunks| {
            // Counting comes first, because it brings the block into the processor's cache.
            let (ones, mut rest) = (count(chunks), chunks);
            headers.clear();
            while !rest.is_empty() {
                let header: &[u8; CHUNK_HEADER_BYTES] = intact(rest.first_chunk().ok_or(Damaged));
                headers.extend_from_slice(header);
                let len = usize::from(header[CHUNK_HEADER_BYTES - 1]).wrapping_sub(1);
                rest = intact(rest[CHUNK_HEADER_BYTES..].get(len..).ok_or(Damaged));
            }
            ones - count(&headers)
        });
        count(&self.read(range.start..start)) + within + count(&self.read(end..range.end))
    }

    pub fn to_bytes(&self) -> Bytes {
        self.read(0..self.len)
    }

    /// Overwrites bytes from `offset` on. The string grows as needed, and a gap reads as zeros.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.edits.put(&name(offset), bytes);
        self.store(offset, bytes);
    }

    fn store(&mut self, mut offset: usize, mut bytes: &[u8]) {
        self.len = self.len.max(offset + bytes.len());
        while !bytes.is_empty() {
            let within = offset % CHUNK_BYTES;
            let (part, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - within));
            let key = name(offset - within);
            let (rank, old) = self.chunks.search(&key);
            let mut chunk = old.as_ref().map_or_default(|old| Buffer::from(old.data()));
            chunk.resize(chunk.len().max(within + part.len()), 0);
            chunk[within..within + part.len()].copy_from_slice(part);
            match old {
                Some(_) => self.chunks.replace_at(rank, &key, &chunk),
                None => self.chunks.insert_at(rank, &key, &chunk),
            }
            (offset, bytes) = (offset + part.len(), rest);
        }
    }
}

impl From<&[u8]> for Rope {
    fn from(bytes: &[u8]) -> Self {
        let chunks = (0..).step_by(CHUNK_BYTES).map(name).zip(bytes.chunks(CHUNK_BYTES)).collect();
        Self { chunks, len: bytes.len(), edits: Edits::default() }
    }
}

impl PartialEq for Rope {
    fn eq(&self, other: &Self) -> bool {
        self.to_bytes() == other.to_bytes()
    }
}

impl Collection for Rope {
    fn replay(records: Vec<Record<'_>>) -> Result<Self, Damaged> {
        let mut rope = Self::default();
        records.into_iter().try_for_each(|(name, data)| rope.put(name, data.ok_or(Damaged)?))?;
        Ok(rope)
    }

    fn from_root(header: &[u8], trees: Vec<Tree>) -> Result<Self, Damaged> {
        let [chunks] = trees.try_into().map_err(|_| Damaged)?;
        Ok(Self { chunks, len: parse_offset(header)?, edits: Edits::default() })
    }

    fn header(&self) -> Buffer {
        numbered(self.len as u64, &[])
    }

    fn trees(&self) -> Trees<'_> {
        SmallVec::from([&self.chunks])
    }

    fn visit(&self, from: usize, visitor: Visitor<'_>) {
        self.chunks.find(from..usize::MAX, visitor);
    }

    fn stored_len(&self) -> usize {
        self.len
    }

    fn put(&mut self, name: &[u8], data: &[u8]) -> Result<(), Damaged> {
        let offset = Some(parse_offset(name)?).filter(|offset| data.len() <= LEN_MAX - offset);
        self.store(offset.ok_or(Damaged)?, data);
        Ok(())
    }

    fn drop(&mut self, name: &[u8]) {
        self.chunks.remove(name);
    }

    fn edits(&mut self) -> &mut Edits {
        &mut self.edits
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::elements::tests::{check_elements, take_edits};
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_rope_behaves_like_a_byte_string(
            mut model in vec(any::<u8>(), 0..500),
            steps in vec((0..5_000_usize, vec(any::<u8>(), 1..300), 0..5_000_usize, 0..600_usize), 0..30),
        ) {
            let mut rope = Rope::from(&model[..]);
            take_edits(&mut rope);
            let before = rope.clone();
            for (offset, bytes, start, len) in steps {
                rope.write(offset, &bytes);
                model.resize(model.len().max(offset + bytes.len()), 0);
                model[offset..offset + bytes.len()].copy_from_slice(&bytes);
                prop_assert!(rope.read(start..start + len).iter().eq(model.iter().skip(start).take(len)));
                let count = |bytes: &[u8]| bytes.iter().map(|byte| byte.count_ones() as usize).sum();
                // The whole range leaves sums in all nodes, which the next edit must not find there.
                for range in [start..start + len, len..start.max(len), 0..model.len()] {
                    prop_assert_eq!(rope.count_ones(range.clone(), count), count(&rope.read(range)));
                }
            }
            prop_assert_eq!(rope.to_bytes(), model);
            check_elements(&before, &mut rope);
        }
    }
}
