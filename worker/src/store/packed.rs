//! A compact form in which small rows are kept in memory.

use tercet_common::cache::{Footprint, allocated};
use tercet_common::{Content, Row};

use super::codec::{decode_rows, encode_rows};

/// The most bytes of key and value in a packed row. Packing a larger row would save little, and cost a long copy at
/// each use.
const BYTES_MAX: usize = 1024;

/// One row in the encoding of the redo log, in a single allocation. A [`Row`] takes some 200 bytes besides its key and
/// value, and this form about 30. It keeps the row's checksum, so damage in memory still shows.
pub(crate) struct PackedRow(Box<[u8]>);

impl PackedRow {
    /// Packs a tombstone or a small value. Returns `None` for any other row.
    pub(crate) fn new(row: &Row) -> Option<Self> {
        // The encoding leaves out the file in which a large value lies.
        let is_inline = matches!(row.content, Content::Tombstone | Content::Value { .. });
        let is_small = row.key.as_bytes().len() + row.content.inline_data().len() <= BYTES_MAX;
        // An allocator may keep a block that is only shrunk, so the bytes are copied into one of the right size.
        (is_inline && is_small).then(|| Self(encode_rows(std::iter::once(row)).as_slice().into()))
    }

    /// Returns the row, or `None` if its bytes are too damaged to decode.
    pub(crate) fn unpack(&self) -> Option<Row> {
        decode_rows(&self.0).ok()?.pop()
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl Footprint for PackedRow {
    fn footprint(&self) -> usize {
        allocated(self.0.len())
    }
}
