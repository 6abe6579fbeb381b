//! Checksums from end to end: the frontend computes them, and they stay with the bytes on the wire, in
//! caches and on disk. They cover identity as well as content, so intact bytes in the wrong place fail too.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::mutants::{self, Mutant};
use crate::{Ballot, BodyId, KeyHash, Row};

/// The checksum of a row or a piece: a chain of XXH3 hashes, each the seed of the next. Checksums are stored, so the
/// way in which they are computed must never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Checksum(pub u64);

impl Checksum {
    /// Extends this checksum so that it also covers `bytes`, after the data that it covers already.
    pub fn and(self, bytes: &[u8]) -> Self {
        Self(xxh3_64_with_seed(bytes, self.0))
    }

    fn and_numbers<const N: usize>(self, numbers: [u64; N]) -> Self {
        self.and(numbers.map(u64::to_le_bytes).as_flattened())
    }
}

impl Row {
    /// Computes the checksum of the row's present key, ballot, content and clock. The row must be in its stored form.
    /// The file that holds its body is left out, because that differs between workers.
    pub fn sum(&self) -> Checksum {
        let (Ballot { epoch, term, seq }, content) = (self.ballot, &self.content);
        let kind = content.kind().into();
        let expiry = content.expires_at().map(|at| at.0.cast_unsigned());
        let header = Checksum::default().and_numbers([
            self.key.database().get().into(),
            epoch.0,
            term.n,
            term.incarnation.0,
            seq,
            kind,
            expiry.is_some().into(),
            expiry.unwrap_or(0),
        ]);
        let sum = header.and(self.key.as_bytes()).and(content.inline_data());
        let sum = content
            .body()
            .map_or(sum, |body| sum.and_numbers([body.id.incarnation.0, body.id.seq, body.len]));
        self.clock.entries().iter().fold(sum, |sum, (writer, counter)| sum.and_numbers([writer.0, *counter]))
    }

    pub fn with_checksum(self) -> Self {
        Self { checksum: Some(self.sum()), ..self }
    }

    /// Whether the row fails its checksum. A row without a checksum never counts as damaged.
    pub fn is_damaged(&self) -> bool {
        self.checksum.is_some_and(|checksum| checksum != self.sum()) && !mutants::on(Mutant::RowUnverified)
    }
}

/// The bytes of one piece of a [body](crate::body).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Piece {
    pub data: Bytes,
    /// The checksum over the piece's bytes and identity, or `None` if a release before 0.4 stored the piece.
    pub checksum: Option<Checksum>,
}

impl Piece {
    /// Creates piece number `nth` of a key's body from `data`, and computes its checksum, which also covers the
    /// key, the body and the number.
    pub fn new(key: KeyHash, body: BodyId, nth: u32, data: Bytes) -> Self {
        let name = Checksum::default().and(&key.0).and_numbers([body.incarnation.0, body.seq, nth.into()]);
        Self { checksum: Some(name.and(&data)), data }
    }

    /// Whether this piece fails its checksum when taken as piece `nth` of that key's body. A piece without a checksum
    /// never counts as damaged.
    pub fn is_damaged(&self, key: KeyHash, body: BodyId, nth: u32) -> bool {
        self.checksum.is_some()
            && self.checksum != Self::new(key, body, nth, self.data.clone()).checksum
            && !mutants::on(Mutant::PieceUnverified)
    }
}

/// Wraps bytes as a piece that has no checksum.
impl From<Bytes> for Piece {
    fn from(data: Bytes) -> Self {
        Self { data, checksum: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Body, Content, DataType, Database, Incarnation, Key, UnixMillis, VectorClock};

    fn row() -> Row {
        let key = Key::new(Database::ZERO, "ab").unwrap();
        let (ballot, clock) =
            (Ballot { seq: 3, ..Ballot::ZERO }, VectorClock::new().with_dot(Incarnation(7), 3));
        Row { key, ballot, clock, content: Content::string("c", None), checksum: None }.with_checksum()
    }

    fn body(seq: u64) -> BodyId {
        BodyId::new(Incarnation(7), seq)
    }

    #[test]
    fn stored_checksums_never_change() {
        let piece = Piece::new(row().key.hash(), body(1), 2, "c".into());
        assert_eq!(
            [row().checksum, piece.checksum].map(|sum| sum.unwrap().0),
            [3031323387724859009, 4393718620247682729]
        );
    }

    #[test]
    fn a_change_to_any_part_of_a_row_is_noticed() {
        let changes: [fn(&mut Row); 13] = [
            |row| row.key = row.key.clone().within(Database::PAGES),
            |row| {
                (row.key, row.content) = (Key::new(Database::ZERO, "a").unwrap(), Content::string("bc", None))
            },
            |row| row.ballot.epoch.0 += 1,
            |row| row.ballot.term.n += 1,
            |row| row.ballot.term.incarnation.0 += 1,
            |row| row.ballot.seq += 1,
            |row| row.clock = VectorClock::new(),
            |row| row.content = Content::Tombstone,
            |row| row.content = Content::string("d", None),
            |row| row.content = row.content.expiring(Some(UnixMillis(0))),
            |row| row.content = row.content.clone().blessed(true),
            |row| {
                row.content = Content::Value {
                    data_type: DataType::Set,
                    data: "c".into(),
                    expires_at: None,
                    is_blessed: false,
                }
            },
            |row| {
                row.content = Content::Large {
                    data_type: DataType::String,
                    body: Body::new(body(1), 1),
                    expires_at: None,
                    is_blessed: false,
                }
            },
        ];
        assert!(!row().is_damaged() && !row().detached().is_damaged());
        for change in changes {
            let mut row = row();
            change(&mut row);
            assert!(row.is_damaged(), "{row:?}");
        }
    }

    #[test]
    fn a_piece_is_intact_only_in_its_own_place() {
        let key = row().key.hash();
        let piece = Piece::new(key, body(1), 2, "c".into());
        assert!(!piece.is_damaged(key, body(1), 2));
        assert!(piece.is_damaged(KeyHash([0; 16]), body(1), 2));
        assert!(piece.is_damaged(key, body(2), 2) && piece.is_damaged(key, body(1), 3));
        assert!(Piece { data: "d".into(), ..piece }.is_damaged(key, body(1), 2));
    }
}
