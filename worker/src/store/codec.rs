//! The binary formats inside `bytea` columns, format version 1. `SCHEMA.md` describes them for
//! people.
//!
//! A clock is 16 bytes per entry, incarnation and counter, big-endian. The advances of a commit,
//! one record per partition, sit in every journal row and are packed tighter: a table of
//! incarnations, then numbers of one to ten bytes each (LEB128) that point into it. So are the rows
//! of the redo log.

use bytes::Bytes;
use tercet_common::encoding::{put_number, put_part, take_number, take_part};
use tercet_common::{
    Ballot, Body, BodyId, Checksum, Content, DataType, Database, Epoch, Incarnation, Key, KeyHash,
    PartitionId, Promise, Row, Term, UnixMillis, VectorClock,
};

use super::{RowAddress, StoreError};

/// The version of the binary formats in the worker's `bytea` columns. It is stored in `tercet.identity`.
pub(super) const FORMAT_VERSION: i32 = 1;

/// The type byte of a tombstone.
const TOMBSTONE: u8 = 0;
/// The flag in an encoded row's type byte that says that its value lies in a body.
const APART: u8 = 0x80;
/// The flag in an encoded row's type byte that says that its key is not in database 0. The database's number follows.
const IN_DATABASE: u8 = 0x40;
/// The flag in an encoded row's type byte that says that it has a checksum, which follows the database number.
const CHECKED: u8 = 0x20;
const CLOCK_ENTRY_BYTES: usize = 16;
const PLACE_BYTES: usize = 18;

/// The highest ballot that one commit wrote to one partition, with its clock. The commit's journal row records it if it
/// is above the state that was durable when the commit was sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Advance {
    pub(super) partition: PartitionId,
    /// The highest ballot of the commit, whether or not it is the partition's highest.
    pub(super) highest: Ballot,
    pub(super) vector: VectorClock,
}

pub(super) fn encode_clock(clock: &VectorClock) -> Vec<u8> {
    let mut out = Vec::with_capacity(clock.entries().len() * CLOCK_ENTRY_BYTES);
    for (incarnation, counter) in clock.entries() {
        out.extend_from_slice(&incarnation.0.to_be_bytes());
        out.extend_from_slice(&counter.to_be_bytes());
    }
    out
}

pub(super) fn decode_clock(bytes: &[u8]) -> Result<VectorClock, StoreError> {
    let mut clock = VectorClock::new();
    let (entries, rest) = bytes.as_chunks::<CLOCK_ENTRY_BYTES>();
    for entry in entries {
        let (incarnation, counter) = entry.split_at(8);
        clock.observe(Incarnation(be_u64(incarnation)), be_u64(counter));
    }
    // Entries are written sorted, unique and above zero. Anything else is damage.
    let sorted = entries.is_sorted_by(|a, b| a[..8] < b[..8]);
    if !rest.is_empty() || !sorted || clock.entries().len() != entries.len() {
        return Err(StoreError::Failed("a stored clock is damaged".to_owned()));
    }
    Ok(clock)
}

fn be_u64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Encodes the places of rows in 18 bytes each: the partition, then the key hash.
pub(super) fn encode_places(places: impl IntoIterator<Item = RowAddress>) -> Vec<u8> {
    let places = places.into_iter();
    let mut out = Vec::with_capacity(places.size_hint().0 * PLACE_BYTES);
    for (partition, hash) in places {
        out.extend_from_slice(&partition.get().to_be_bytes());
        out.extend_from_slice(&hash.0);
    }
    out
}

pub(super) fn decode_places(bytes: &[u8]) -> Result<Vec<RowAddress>, StoreError> {
    let (places, rest) = bytes.as_chunks::<PLACE_BYTES>();
    let place = |bytes: &[u8; PLACE_BYTES]| {
        let (partition, hash) = bytes.split_first_chunk::<2>()?;
        Some((PartitionId::new(u16::from_be_bytes(*partition))?, KeyHash(hash.try_into().ok()?)))
    };
    let places = places.iter().map(place).collect::<Option<_>>();
    places.filter(|_| rest.is_empty()).ok_or_else(damaged_journal)
}

fn damaged_journal() -> StoreError {
    StoreError::Broken("a journal row does not decode".into())
}

/// The incarnations that a record names, each once; numbers point into it.
struct Incarnations(Vec<Incarnation>);

impl Incarnations {
    fn new<'a>(named: impl Iterator<Item = (&'a VectorClock, Ballot)>) -> Self {
        let mut table: Vec<Incarnation> = Vec::new();
        for (clock, ballot) in named {
            for incarnation in clock.entries().iter().map(|e| e.0).chain([ballot.term.incarnation]) {
                // Nearly all rows have the same incarnation as the one before.
                if table.last() != Some(&incarnation) {
                    table.push(incarnation);
                }
            }
        }
        table.sort_unstable();
        table.dedup();
        Self(table)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, self.0.len() as u64);
        for incarnation in &self.0 {
            out.extend_from_slice(&incarnation.0.to_be_bytes());
        }
    }

    fn index(&self, incarnation: Incarnation) -> u64 {
        self.0.partition_point(|i| *i < incarnation) as u64
    }

    fn put_ballot(&self, out: &mut Vec<u8>, Ballot { epoch, term, seq }: Ballot) {
        for number in [epoch.0, term.n, self.index(term.incarnation), seq] {
            put_number(out, number);
        }
    }

    fn put_clock(&self, out: &mut Vec<u8>, clock: &VectorClock) {
        put_number(out, clock.entries().len() as u64);
        for (incarnation, counter) in clock.entries() {
            put_number(out, self.index(*incarnation));
            put_number(out, *counter);
        }
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let len = usize::try_from(take(input)?).ok()?;
        let (table, rest) = input.split_at_checked(len.checked_mul(8)?)?;
        *input = rest;
        Some(Self(table.as_chunks::<8>().0.iter().map(|n| Incarnation(u64::from_be_bytes(*n))).collect()))
    }

    fn at(&self, index: u64) -> Option<Incarnation> {
        self.0.get(usize::try_from(index).ok()?).copied()
    }

    fn take_ballot(&self, input: &mut &[u8]) -> Option<Ballot> {
        let epoch = Epoch(take(input)?);
        let term = Term { n: take(input)?, incarnation: self.at(take(input)?)? };
        Some(Promise { epoch, term }.ballot(take(input)?))
    }

    fn take_clock(&self, input: &mut &[u8]) -> Option<VectorClock> {
        let mut clock = VectorClock::new();
        for _ in 0..take(input)? {
            clock.observe(self.at(take(input)?)?, take(input)?);
        }
        Some(clock)
    }
}

pub(super) fn encode_advances(advances: &[Advance]) -> Vec<u8> {
    if advances.is_empty() {
        return Vec::new();
    }
    let incarnations = Incarnations::new(advances.iter().map(|a| (&a.vector, a.highest)));
    let mut out = Vec::with_capacity(16 + advances.len() * 16);
    incarnations.put(&mut out);
    for advance in advances {
        put_number(&mut out, u64::from(advance.partition.get()));
        incarnations.put_ballot(&mut out, advance.highest);
        incarnations.put_clock(&mut out, &advance.vector);
    }
    out
}

pub(super) fn decode_advances(bytes: &[u8]) -> Result<Vec<Advance>, StoreError> {
    take_advances(bytes).ok_or_else(damaged_journal)
}

fn take_advances(mut bytes: &[u8]) -> Option<Vec<Advance>> {
    let mut advances = Vec::new();
    if bytes.is_empty() {
        return Some(advances);
    }
    let input = &mut bytes;
    let incarnations = Incarnations::take(input)?;
    while !input.is_empty() {
        let partition = PartitionId::new(u16::try_from(take(input)?).ok()?)?;
        let highest = incarnations.take_ballot(input)?;
        advances.push(Advance { partition, highest, vector: incarnations.take_clock(input)? });
    }
    Some(advances)
}

/// Encodes the rows of one commit as a single value for the redo log.
pub(super) fn encode_rows<'a>(rows: impl Iterator<Item = &'a Row> + Clone) -> Vec<u8> {
    const AROUND: usize = 56;
    let incarnations = Incarnations::new(rows.clone().map(|row| (&row.clock, row.ballot)));
    let bytes = |row: &Row| AROUND + row.key.as_bytes().len() + row.content.inline_data().len();
    let mut out = Vec::with_capacity(AROUND + rows.clone().map(bytes).sum::<usize>());
    incarnations.put(&mut out);
    for row in rows {
        put_part(&mut out, row.key.as_bytes());
        incarnations.put_ballot(&mut out, row.ballot);
        incarnations.put_clock(&mut out, &row.clock);
        let (body, expires_at) = (row.content.body(), row.content.expires_at());
        let code = row.content.kind();
        let database = row.key.database();
        let is_numbered = database != Database::ZERO;
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        out.push(
            code | flag(body.is_some(), APART)
                | flag(is_numbered, IN_DATABASE)
                | flag(row.checksum.is_some(), CHECKED),
        );
        if is_numbered {
            out.extend_from_slice(&database.get().to_be_bytes());
        }
        row.checksum.iter().for_each(|checksum| out.extend_from_slice(&checksum.0.to_be_bytes()));
        if code == TOMBSTONE {
            continue;
        }
        out.push(u8::from(expires_at.is_some()));
        expires_at.iter().for_each(|at| out.extend_from_slice(&at.0.to_be_bytes()));
        match body {
            None => put_part(&mut out, row.content.inline_data()),
            Some(Body { id, len, .. }) => {
                for number in [id.incarnation.0, id.seq, len] {
                    out.extend_from_slice(&number.to_be_bytes());
                }
            }
        }
    }
    out
}

pub(super) fn decode_rows(bytes: &[u8]) -> Result<Vec<Row>, StoreError> {
    take_rows(bytes).ok_or_else(|| StoreError::Broken("a row of the redo log does not decode".into()))
}

fn take_rows(mut bytes: &[u8]) -> Option<Vec<Row>> {
    let input = &mut bytes;
    let incarnations = Incarnations::take(input)?;
    let mut rows = Vec::new();
    while !input.is_empty() {
        let name = take_bytes(input)?;
        let ballot = incarnations.take_ballot(input)?;
        let clock = incarnations.take_clock(input)?;
        let code = take_byte(input)?;
        let number = if code & IN_DATABASE == 0 { 0 } else { u16::from_be_bytes(*take_chunk(input)?) };
        let key = Key::new(Database::new(number)?, name).ok()?;
        let checksum =
            if code & CHECKED == 0 { None } else { Some(Checksum(u64::from_be_bytes(*take_chunk(input)?))) };
        let content = match code & !(IN_DATABASE | CHECKED) {
            TOMBSTONE => Content::Tombstone,
            code => {
                let (data_type, is_blessed) = DataType::from_kind(code & !APART)?;
                let expires_at = match take_byte(input)? {
                    0 => None,
                    _ => Some(UnixMillis(i64::from_be_bytes(*take_chunk(input)?))),
                };
                if code & APART == 0 {
                    Content::Value { data_type, data: take_bytes(input)?, expires_at, is_blessed }
                } else {
                    let mut number = || take_chunk(input).map(|chunk| u64::from_be_bytes(*chunk));
                    let id = BodyId { incarnation: Incarnation(number()?), seq: number()? };
                    Content::Large { data_type, body: Body::new(id, number()?), expires_at, is_blessed }
                }
            }
        };
        rows.push(Row { key, ballot, clock, content, checksum });
    }
    Some(rows)
}

fn take_byte(input: &mut &[u8]) -> Option<u8> {
    take_chunk::<1>(input).map(|chunk| chunk[0])
}

fn take_chunk<'a, const N: usize>(input: &mut &'a [u8]) -> Option<&'a [u8; N]> {
    let (chunk, rest) = input.split_first_chunk::<N>()?;
    *input = rest;
    Some(chunk)
}

fn take(input: &mut &[u8]) -> Option<u64> {
    take_number(input).ok()
}

fn take_bytes(input: &mut &[u8]) -> Option<Bytes> {
    take_part(input).ok().map(Bytes::copy_from_slice)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tercet_common::PARTITIONS;

    use super::*;

    fn clock() -> impl Strategy<Value = VectorClock> {
        proptest::collection::vec((0..=u64::MAX >> 1, 1..=u64::MAX), 0..5).prop_map(|entries| {
            let mut clock = VectorClock::new();
            entries.into_iter().for_each(|(i, c)| clock.observe(Incarnation(i), c));
            clock
        })
    }

    fn advance() -> impl Strategy<Value = Advance> {
        (0..PARTITIONS, any::<[u64; 4]>(), clock()).prop_map(|(p, [epoch, n, i, seq], vector)| {
            let promise = Promise { epoch: Epoch(epoch), term: Term { n, incarnation: Incarnation(i) } };
            Advance { partition: PartitionId::new(p).unwrap(), highest: promise.ballot(seq), vector }
        })
    }

    fn row() -> impl Strategy<Value = Row> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..40);
        let content = proptest::option::of((bytes(), proptest::option::of(any::<i64>())));
        let database = prop_oneof![Just(0), 0..=Database::MAX.get()];
        (bytes(), database, any::<[u64; 4]>(), clock(), content).prop_map(
            |(key, database, [epoch, n, i, seq], clock, content)| {
                let promise = Promise { epoch: Epoch(epoch), term: Term { n, incarnation: Incarnation(i) } };
                let content = content.map(|(data, at)| Content::string(data, at.map(UnixMillis)));
                let key = Key::new(Database::new(database).unwrap(), key).unwrap();
                Row {
                    key,
                    ballot: promise.ballot(seq),
                    clock,
                    content: content.unwrap_or(Content::Tombstone),
                    checksum: None,
                }
            },
        )
    }

    proptest! {
        #[test]
        fn clocks_survive(clock in clock()) {
            prop_assert_eq!(decode_clock(&encode_clock(&clock)), Ok(clock));
        }

        #[test]
        fn advances_survive(advances in proptest::collection::vec(advance(), 0..8)) {
            prop_assert_eq!(decode_advances(&encode_advances(&advances)), Ok(advances));
        }

        #[test]
        fn rows_survive(rows in proptest::collection::vec(row(), 0..8)) {
            prop_assert_eq!(decode_rows(&encode_rows(rows.iter())), Ok(rows));
        }

        #[test]
        fn places_survive(places in proptest::collection::vec((0..PARTITIONS, any::<[u8; 16]>()), 0..8)) {
            let place = |(p, hash)| (PartitionId::new(p).unwrap(), KeyHash(hash));
            let places: Vec<_> = places.into_iter().map(place).collect();
            prop_assert_eq!(decode_places(&encode_places(places.iter().copied())), Ok(places));
        }

        #[test]
        fn damaged_bytes_are_an_error_or_harmless(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = decode_advances(&bytes);
            let _ = decode_clock(&bytes);
            let _ = decode_rows(&bytes);
            let _ = decode_places(&bytes);
        }

        #[test]
        fn a_row_that_ends_early_is_damaged(row in row()) {
            let bytes = encode_rows([&row].into_iter());
            prop_assert!((1..bytes.len()).all(|len| decode_rows(&bytes[..len]) != Ok(vec![row.clone()])));
        }
    }

    #[test]
    fn a_usual_advance_is_small() {
        let incarnation = Incarnation(0x7bcd_ef01_2345_6789);
        let promise = Promise { epoch: Epoch(3), term: Term { n: 12, incarnation } };
        let advances: Vec<_> = (0..50)
            .map(|p| Advance {
                partition: PartitionId::new(p * 20).unwrap(),
                highest: promise.ballot(1_000_000),
                vector: VectorClock::new().with_dot(incarnation, 1_000_000),
            })
            .collect();
        assert!(encode_advances(&advances).len() <= 9 + 50 * 13);
    }

    #[test]
    fn a_clock_with_an_entry_twice_or_in_part_is_damaged() {
        let mut bytes = encode_clock(&VectorClock::new().with_dot(Incarnation(1), 1));
        bytes.extend_from_slice(&bytes.clone());
        assert!(decode_clock(&bytes).is_err());
        assert!(decode_clock(&bytes[..20]).is_err());
    }

    #[test]
    fn a_clock_in_another_order_is_damaged() {
        let entry = |incarnation| encode_clock(&VectorClock::new().with_dot(Incarnation(incarnation), 1));
        assert!(decode_clock(&[entry(1), entry(2)].concat()).is_ok());
        assert!(decode_clock(&[entry(2), entry(1)].concat()).is_err());
    }
}
