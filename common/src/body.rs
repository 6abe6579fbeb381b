//! The bytes of large values.
//!
//! A value above [`INLINE_BYTES_MAX`] is stored outside its row, as a **body**. The body is sent to
//! the replicas first, in pieces of [`PIECE_BYTES`], and the row then refers to it. So large values
//! never delay small ones, row operations cost the same for any size, and a new expiry or a repair
//! does not move the bytes.
//!
//! A body never changes. One that no row names any more is deleted after a while. The body of a value that is still
//! in the transaction log is named by its [`Holder`]. See `docs/protocol/large-values.md#large-values`.
//! Stored formats 1 and 2 have other layouts: see [`crate::earlier`].

use crate::{Database, Incarnation, Key, KeyHash, RowId, pages};

/// The maximum length, in bytes, of a value that is sent and stored inside its row. A longer value becomes a body.
pub const INLINE_BYTES_MAX: usize = 1024 * 1024;
/// The length, in bytes, of every piece of a body except the last, which may be shorter.
pub const PIECE_BYTES: usize = 512 * 1024;

/// Identifies a body, the separately stored bytes of a large value, among the bodies of its key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct BodyId {
    /// The incarnation of the frontend that uploaded the body.
    pub incarnation: Incarnation,
    pub seq: u64,
}

/// Flag in `seq`: the body is stored in pieces outside the row. Real counters never get this high. The
/// next two bits are flags too: see [`crate::earlier`].
pub(crate) const APART: u64 = 1 << 62;

impl BodyId {
    /// Creates the id of a body that is stored in pieces outside its row. The frontend `incarnation` must give `seq` to
    /// no other body.
    pub fn new(incarnation: Incarnation, seq: u64) -> Self {
        Self { incarnation, seq: seq | APART }
    }
}

/// A reference to the bytes of a large value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Body {
    pub id: BodyId,
    /// The length of the value, in bytes.
    pub len: u64,
    /// The first body in the file that holds this one, on the node that reported it. A body made by
    /// appending shares its predecessor's file. Equals `id` if it has its own.
    pub root: BodyId,
}

impl Body {
    /// Creates a reference to a body of `len` bytes that has a file of its own.
    pub fn new(id: BodyId, len: u64) -> Self {
        Self { id, len, root: id }
    }

    /// Whether both references name the same bytes (the same id and length), even if these lie in different files.
    pub fn is_same(self, other: Self) -> bool {
        (self.id, self.len) == (other.id, other.len)
    }

    /// Returns the number of pieces in which this body is sent and stored.
    pub fn pieces(self) -> u32 {
        u32::try_from(self.len.div_ceil(PIECE_BYTES as u64)).unwrap_or(u32::MAX)
    }

    /// Returns the range of the value's bytes that piece `nth` holds, counting from 0. The range is empty past the last
    /// piece.
    pub fn piece(self, nth: u32) -> std::ops::Range<u64> {
        let start = u64::from(nth) * PIECE_BYTES as u64;
        start.min(self.len)..(start + PIECE_BYTES as u64).min(self.len)
    }
}

/// The hidden row that keeps a body alive while only the transaction log has the value.
///
/// It lies in the partition of the value's key, and its body counts as one of that key's. So the key's own row can
/// later name the same pieces, and the bytes are written once. Its name is part of the stored format:
///
/// ```text
/// {a hash tag of the partition}body.KEY-HASH.INCARNATION.SEQ      all in hexadecimal
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holder {
    /// The row of the key that the value belongs to.
    pub owner: RowId,
    pub body: BodyId,
}

impl Holder {
    /// Returns `None` unless `key` is the name of a holder.
    pub fn parse(key: &Key) -> Option<Self> {
        if key.database() != Database::LOG_PARTS {
            return None;
        }
        let mut numbers = str::from_utf8(key.as_bytes()).ok()?.split_once("}body.")?.1.split('.');
        let mut number = || u128::from_str_radix(numbers.next()?, 16).ok();
        let owner = RowId { partition: key.partition(), hash: KeyHash(number()?.to_be_bytes()) };
        let incarnation = Incarnation(number()?.try_into().ok()?);
        Some(Self { owner, body: BodyId { incarnation, seq: number()?.try_into().ok()? } })
    }

    pub fn key(self) -> Key {
        let (hash, BodyId { incarnation, seq }) = (u128::from_be_bytes(self.owner.hash.0), self.body);
        let name = format!("body.{hash:032x}.{:x}.{seq:x}", incarnation.0);
        let name = [pages::hash_tag(self.owner.partition), name.as_bytes()].concat();
        Key::new(Database::LOG_PARTS, name).expect("a short name")
    }
}

/// Returns the row under which the bodies that `key` names are stored: its own, unless it is a [`Holder`].
pub fn owner_of(key: &Key) -> RowId {
    Holder::parse(key).map_or_else(|| RowId::of(key), |holder| holder.owner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Ballot, PartitionId};

    #[test]
    fn a_holder_lies_beside_its_key_and_keeps_its_stored_name() {
        let body = BodyId::new(Incarnation(0x71), 2);
        for partition in PartitionId::all() {
            let holder = Holder { owner: RowId { partition, hash: KeyHash([1; 16]) }, body };
            assert_eq!(Holder::parse(&holder.key()), Some(holder));
            assert_eq!(owner_of(&holder.key()), holder.owner);
            assert!(
                holder
                    .key()
                    .as_bytes()
                    .ends_with(b"}body.01010101010101010101010101010101.71.4000000000000002")
            );
        }
    }

    #[test]
    fn every_other_key_owns_its_bodies() {
        let name = |database, name: &'static str| Key::new(database, name).unwrap();
        let parts = ["{t10790}71.2", "{1}body.1.2", "{1}body.1.2.x", "{1}body.1.10000000000000000.3"];
        let parts = parts.map(|part| name(Database::LOG_PARTS, part));
        for key in parts.into_iter().chain([name(Database::ZERO, "{1}body.1.2.3")]) {
            assert_eq!(owner_of(&key), RowId::of(&key));
        }
    }

    #[test]
    fn pieces_cover_a_body_once() {
        let id = BodyId::new(Incarnation(1), 1);
        assert!(!id.is_in_row() && BodyId::in_row(Ballot::ZERO).is_in_row());
        for len in [1, PIECE_BYTES as u64, PIECE_BYTES as u64 + 1, 5 * PIECE_BYTES as u64] {
            let body = Body::new(id, len);
            let pieces: Vec<_> = (0..body.pieces()).map(|nth| body.piece(nth)).collect();
            assert_eq!((pieces[0].start, pieces[pieces.len() - 1].end), (0, len));
            assert!(pieces.iter().all(|piece| !piece.is_empty()));
            assert!(pieces.windows(2).all(|pair| pair[0].end == pair[1].start));
            assert!(body.piece(body.pieces()).is_empty());
        }
    }
}
