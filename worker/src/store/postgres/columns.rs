//! Converts between Tercet's rows and PostgreSQL's columns.
//!
//! PostgreSQL has no unsigned numbers: everything that a ballot counts must fit 63 bits, which is
//! checked on the way in. Batches travel as one array per column; values are borrowed, not copied,
//! until the driver writes them out.

use bytes::{Bytes, BytesMut};
use tercet_common::body::INLINE_BYTES_MAX;
use tercet_common::{
    Ballot, Body, BodyId, Checksum, Content, DataType, Database, Epoch, Incarnation, Key, KeyHash,
    PartitionId, Promise, Row, Term, UnixMillis, VectorClock,
};
use tokio_postgres::Row as Stored;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

use super::super::codec::{decode_clock, encode_clock};
use super::super::size::outer_len;
use super::super::{CommitBatch, Damage, RowAddress, StoreError, place_of};
use super::bodies::id_column;

/// `entry.kind` of a tombstone; other numbers come from [`DataType::kind`].
pub(super) const TOMBSTONE: i16 = 0;
/// `entry.kind` of a placeholder, which only locks a row and is deleted in the same transaction.
pub(super) const PLACEHOLDER: i16 = -1;
/// The most bytes of rows in one statement. PostgreSQL takes messages below 1 GiB, and the difference is room for
/// overhead that the rows' weight does not count.
const BATCH_BYTES_MAX: usize = 960 * 1024 * 1024;

type DriverError = Box<dyn std::error::Error + Sync + Send>;

/// A key hash, or the name of a body, as a `bytea` of 16 bytes, without an allocation of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct HashColumn(pub(super) [u8; 16]);

impl ToSql for HashColumn {
    fn to_sql(&self, ty: &Type, out: &mut BytesMut) -> Result<IsNull, DriverError> {
        self.0.as_slice().to_sql(ty, out)
    }

    fn accepts(ty: &Type) -> bool {
        *ty == Type::BYTEA
    }

    to_sql_checked!();
}

impl<'a> FromSql<'a> for HashColumn {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, DriverError> {
        // A damaged hash may have any length. Its row then fails its checksum.
        Ok(Self(
            raw.try_into().unwrap_or_else(|_| std::array::from_fn(|at| raw.get(at).copied().unwrap_or(0))),
        ))
    }

    fn accepts(ty: &Type) -> bool {
        *ty == Type::BYTEA
    }
}

pub(super) fn signed(number: u64) -> Result<i64, StoreError> {
    i64::try_from(number).map_err(|_| StoreError::Failed(format!("{number} does not fit a stored number")))
}

pub(super) fn unsigned(number: i64) -> Result<u64, StoreError> {
    u64::try_from(number).map_err(|_| StoreError::Failed(format!("a stored number is negative: {number}")))
}

/// Reads a column that holds the size of a table's files. That is NULL if a restore has dropped the table while the
/// statement waited for its lock.
pub(super) fn size_at(row: Option<&Stored>, column: usize) -> Result<u64, StoreError> {
    let size: Option<i64> = row.and_then(|row| row.get(column));
    unsigned(
        size.ok_or_else(|| StoreError::Failed("a table of the schema has just been dropped".to_owned()))?,
    )
}

pub(super) fn smallint(partition: PartitionId) -> i16 {
    partition.get().cast_signed()
}

pub(super) fn partition_id(id: i16) -> Result<PartitionId, StoreError> {
    let out_of_range = || StoreError::Failed("a stored partition is out of range".to_owned());
    PartitionId::new(id.cast_unsigned()).ok_or_else(out_of_range)
}

pub(super) fn database_column(database: Database) -> i16 {
    database.get().cast_signed()
}

pub(super) fn database_at(row: &Stored, column: usize) -> Result<Database, StoreError> {
    let out_of_range = || StoreError::Failed("a stored database is out of range".to_owned());
    u16::try_from(row.get::<_, i16>(column)).ok().and_then(Database::new).ok_or_else(out_of_range)
}

/// Converts a ballot to its four `bigint` columns: epoch, n, incarnation and seq. Fails if a number does not fit 63
/// bits.
pub(super) fn ballot_numbers(ballot: Ballot) -> Result<[i64; 4], StoreError> {
    let Ballot { epoch, term, seq } = ballot;
    Ok([signed(epoch.0)?, signed(term.n)?, signed(term.incarnation.0)?, signed(seq)?])
}

/// Reads a promise from the three columns that start at `column`: epoch, n and incarnation.
pub(super) fn promise_at(row: &Stored, column: usize) -> Result<Promise, StoreError> {
    let number = |offset: usize| unsigned(row.get(column + offset));
    let term = Term { n: number(1)?, incarnation: Incarnation(number(2)?) };
    Ok(Promise { epoch: Epoch(number(0)?), term })
}

/// Reads a ballot from the four columns that start at `column`: epoch, n, incarnation and seq.
pub(super) fn ballot_at(row: &Stored, column: usize) -> Result<Ballot, StoreError> {
    Ok(promise_at(row, column)?.ballot(unsigned(row.get(column + 3))?))
}

/// The SQL expression for the checksum that the header of the entry `e` should have.
pub(super) const HEADER_CHECKSUM: &str = "tercet.header_checksum(e.partition, e.key_hash, e.key, e.database, e.kind, \
    e.epoch, e.n, e.incarnation, e.seq, e.expires_at)";

/// Returns the SQL condition that the header of the entry `e` fails its checksum. No statement may decide anything by
/// such a header.
pub(super) fn has_damaged_header() -> String {
    format!("(e.header_checksum = {HEADER_CHECKSUM}) IS FALSE")
}

/// Checks the last column of a look-up, which says whether the index has led to a row that belongs there.
/// It may not once a key hash is damaged, or a zeroed block is used again.
pub(super) fn check_index(stored: &Stored) -> Result<(), StoreError> {
    match stored.get(stored.len() - 1) {
        Some(true) => Ok(()),
        _ => Err(wrong_index()),
    }
}

pub(super) fn wrong_index() -> StoreError {
    StoreError::Broken("the index of the table `entry` disagrees with its rows".into())
}

/// The columns of a whole row, in the order that [`row_at`] expects. `e` is the entry.
pub(super) fn row_columns() -> String {
    format!(
        "e.epoch, e.n, e.incarnation, e.seq, e.key, e.clock, e.kind, e.expires_at, e.body, octet_length(e.value), \
         e.database, e.checksum, e.header_checksum = {HEADER_CHECKSUM}"
    )
}

/// The index of the value's length in [`row_columns`].
pub(super) const VALUE_LEN_COLUMN: usize = 9;

/// The row at `place`, from the [`row_columns`] that begin at `column`. Its value is in the column `value`; without
/// that, it comes empty, and only its header is checked.
pub(super) fn row_at(
    stored: &Stored,
    place: RowAddress,
    column: usize,
    value: Option<usize>,
) -> Result<Row, Damage> {
    let is_header_intact: Option<bool> = stored.get(column + 12);
    let ballot =
        ballot_at(stored, column).ok().filter(|_| is_header_intact != Some(false)).ok_or(Damage::Header)?;
    let row = decode_row(stored, column, ballot, value).filter(|row| !row.is_damaged());
    match is_header_intact {
        Some(_) => row.ok_or(Damage::Value(ballot)),
        None => row.filter(|row| place_of(row) == place).ok_or(Damage::Header),
    }
}

fn decode_row(stored: &Stored, column: usize, ballot: Ballot, value: Option<usize>) -> Option<Row> {
    let kind: i16 = stored.get(column + 6);
    let content = if kind == TOMBSTONE {
        Content::Tombstone
    } else {
        let (data_type, is_blessed) = DataType::from_kind(kind)?;
        let expires_at = stored.get::<_, Option<i64>>(column + 7).map(UnixMillis);
        let len: Option<i32> = stored.get(column + VALUE_LEN_COLUMN);
        let len = u64::try_from(len.unwrap_or_default()).ok()?;
        match stored.get(column + 8) {
            Some(body) => Content::Large { data_type, body: decode_body(body)?, expires_at, is_blessed },
            None if len > INLINE_BYTES_MAX as u64 => Content::Large {
                data_type,
                body: Body::new(BodyId::in_row(ballot), len),
                expires_at,
                is_blessed,
            },
            None => {
                let data =
                    Bytes::copy_from_slice(value.and_then(|value| stored.get(value)).unwrap_or_default());
                Content::Value { data_type, data, expires_at, is_blessed }
            }
        }
    };
    let key = key_at(stored, column + 4, column + 10)?;
    let checksum = value.and(checksum_at(stored, column + 11));
    Some(Row { key, ballot, clock: decode_clock(stored.get(column + 5)).ok()?, content, checksum })
}

pub(super) fn key_at(stored: &Stored, bytes: usize, database: usize) -> Option<Key> {
    Key::new(database_at(stored, database).ok()?, Bytes::copy_from_slice(stored.get(bytes))).ok()
}

pub(super) fn checksum_at(stored: &Stored, column: usize) -> Option<Checksum> {
    stored.get::<_, Option<i64>>(column).map(|number| Checksum(number.cast_unsigned()))
}

pub(super) fn checksum_column(checksum: Checksum) -> i64 {
    checksum.0.cast_signed()
}

/// Reads a row's place from the two columns that start at `column`: partition and key hash.
pub(super) fn place_at(stored: &Stored, column: usize) -> Result<RowAddress, StoreError> {
    Ok((partition_id(stored.get(column))?, KeyHash(stored.get::<_, HashColumn>(column + 1).0)))
}

/// Encodes the column `entry.body`: the id of the body's file, the value's length and, if it differs from the file's,
/// the body's own id.
fn encode_body(body: Body) -> Vec<u8> {
    let id = id_column(body.id).0;
    let own = if body.id == body.root { &[][..] } else { &id };
    [&id_column(body.root).0[..], &body.len.to_be_bytes(), own].concat()
}

fn decode_body(bytes: &[u8]) -> Option<Body> {
    let (numbers, []) = bytes.as_chunks::<8>() else { return None };
    let id = |incarnation, seq| BodyId {
        incarnation: Incarnation(u64::from_be_bytes(incarnation)),
        seq: u64::from_be_bytes(seq),
    };
    let (root, len, id) = match *numbers {
        [incarnation, seq, len] => (id(incarnation, seq), len, id(incarnation, seq)),
        [incarnation, seq, len, own_incarnation, own_seq] => {
            (id(incarnation, seq), len, id(own_incarnation, own_seq))
        }
        _ => return None,
    };
    Some(Body { id, len: u64::from_be_bytes(len), root })
}

/// Ballots as arrays, one per column.
#[derive(Default)]
pub(super) struct Ballots {
    pub(super) epoch: Vec<i64>,
    pub(super) n: Vec<i64>,
    pub(super) incarnation: Vec<i64>,
    pub(super) seq: Vec<i64>,
}

impl Ballots {
    fn with_capacity(len: usize) -> Self {
        let column = || Vec::with_capacity(len);
        Self { epoch: column(), n: column(), incarnation: column(), seq: column() }
    }

    pub(super) fn push(&mut self, ballot: Ballot) -> Result<(), StoreError> {
        let [epoch, n, incarnation, seq] = ballot_numbers(ballot)?;
        self.epoch.push(epoch);
        self.n.push(n);
        self.incarnation.push(incarnation);
        self.seq.push(seq);
        Ok(())
    }
}

/// The rows of a batch as arrays, one per column of `tercet.entry`.
pub(super) struct RowColumns<'a> {
    pub(super) partition: Vec<i16>,
    pub(super) hash: Vec<HashColumn>,
    pub(super) key: Vec<&'a [u8]>,
    pub(super) ballot: Ballots,
    clock: Vec<Vec<u8>>,
    kind: Vec<i16>,
    value: Vec<Option<&'a [u8]>>,
    expires_at: Vec<Option<i64>>,
    pub(super) database: Vec<i16>,
    body: Vec<Option<Vec<u8>>>,
    outer_len: Vec<Option<i64>>,
    checksum: Vec<Option<i64>>,
    /// The key hashes of the rows that are to replace a stored row whose header is damaged or has no checksum, whatever
    /// its ballot.
    pub(super) replacing: Vec<HashColumn>,
    bytes: usize,
}

impl<'a> RowColumns<'a> {
    pub(super) fn new(rows: impl IntoIterator<Item = (RowAddress, &'a Row)>) -> Result<Self, StoreError> {
        let rows = rows.into_iter();
        let mut columns = Self::with_capacity(rows.size_hint().0);
        rows.into_iter().try_for_each(|(place, row)| columns.push(place, row))?;
        columns.weighed()
    }

    /// Builds the column arrays for these rows, computing each row's place from its key.
    pub(super) fn of_rows(rows: impl IntoIterator<Item = &'a Row>) -> Result<Self, StoreError> {
        Self::new(rows.into_iter().map(|row| (place_of(row), row)))
    }

    pub(super) fn len(&self) -> usize {
        self.partition.len()
    }

    /// The ballot of a row, as [`ballot_numbers`].
    pub(super) fn ballot(&self, at: usize) -> [i64; 4] {
        let Ballots { epoch, n, incarnation, seq } = &self.ballot;
        [epoch[at], n[at], incarnation[at], seq[at]]
    }

    /// One partition's rows, plus a placeholder for each evicted hash that has no row. Sorted by
    /// hash if both inputs are.
    pub(super) fn with_placeholders(
        partition: PartitionId,
        rows: &'a [Row],
        evict: &[(KeyHash, Ballot)],
    ) -> Result<Self, StoreError> {
        let mut columns = Self::with_capacity(rows.len() + evict.len());
        let mut evict = evict.iter().map(|evicted| evicted.0).peekable();
        for row in rows {
            let hash = row.key.hash();
            while let Some(evicted) = evict.next_if(|evicted| *evicted < hash) {
                columns.push_placeholder(partition, evicted)?;
            }
            evict.next_if_eq(&hash);
            columns.push((partition, hash), row)?;
        }
        evict.try_for_each(|evicted| columns.push_placeholder(partition, evicted))?;
        columns.weighed()
    }

    fn with_capacity(len: usize) -> Self {
        Self {
            partition: Vec::with_capacity(len),
            hash: Vec::with_capacity(len),
            key: Vec::with_capacity(len),
            ballot: Ballots::with_capacity(len),
            clock: Vec::with_capacity(len),
            kind: Vec::with_capacity(len),
            value: Vec::with_capacity(len),
            expires_at: Vec::with_capacity(len),
            database: Vec::with_capacity(len),
            body: Vec::with_capacity(len),
            outer_len: Vec::with_capacity(len),
            checksum: Vec::with_capacity(len),
            replacing: Vec::new(),
            bytes: 0,
        }
    }

    fn push(&mut self, place: RowAddress, row: &'a Row) -> Result<(), StoreError> {
        let kind = i16::from(row.content.kind());
        let value = match &row.content {
            Content::Value { data, .. } => Some(data.as_ref()),
            Content::Tombstone | Content::Large { .. } | Content::Open { .. } => None,
        };
        let expires_at = row.content.expires_at().map(|at| at.0);
        self.bytes += row.weight();
        self.ballot.push(row.ballot)?;
        self.partition.push(smallint(place.0));
        self.hash.push(HashColumn(place.1.0));
        self.key.push(row.key.as_bytes());
        self.clock.push(encode_clock(&row.clock));
        self.kind.push(kind);
        self.value.push(value);
        self.expires_at.push(expires_at);
        self.database.push(database_column(row.key.database()));
        self.body.push(row.content.body().map(encode_body));
        self.outer_len.push(outer_len(row).map(signed).transpose()?);
        self.checksum.push(row.checksum.map(checksum_column));
        Ok(())
    }

    fn push_placeholder(&mut self, partition: PartitionId, hash: KeyHash) -> Result<(), StoreError> {
        self.ballot.push(Ballot::ZERO)?;
        self.partition.push(smallint(partition));
        self.hash.push(HashColumn(hash.0));
        self.key.push(b"");
        self.clock.push(Vec::new());
        self.kind.push(PLACEHOLDER);
        self.value.push(None);
        self.expires_at.push(None);
        self.database.push(0);
        self.body.push(None);
        self.outer_len.push(None);
        self.checksum.push(None);
        Ok(())
    }

    fn weighed(self) -> Result<Self, StoreError> {
        if self.bytes > BATCH_BYTES_MAX {
            let bytes = self.bytes;
            return Err(StoreError::Failed(format!("{bytes} bytes are too many for one transaction")));
        }
        Ok(self)
    }

    /// Returns the parameters of an upsert: [`Self::insert_params`], and `replacing` as `$16`.
    pub(super) fn params(&self) -> Vec<&(dyn ToSql + Sync)> {
        let mut params = self.insert_params();
        params.push(&self.replacing);
        params
    }

    /// Returns the arrays as statement parameters. `$1` to `$15` are partition, key_hash, key, epoch, n, incarnation,
    /// seq, clock, kind, value, expires_at, database, body, outer_len and checksum.
    pub(super) fn insert_params(&self) -> Vec<&(dyn ToSql + Sync)> {
        let Ballots { epoch, n, incarnation, seq } = &self.ballot;
        vec![
            &self.partition,
            &self.hash,
            &self.key,
            epoch,
            n,
            incarnation,
            seq,
            &self.clock,
            &self.kind,
            &self.value,
            &self.expires_at,
            &self.database,
            &self.body,
            &self.outer_len,
            &self.checksum,
        ]
    }
}

/// The promises and flush ballots that a batch raises, as one array per column. Each partition occurs once, in
/// ascending order. Zeros raise nothing.
pub(super) struct PartitionColumns {
    pub(super) id: Vec<i16>,
    promise: Ballots,
    flush: Ballots,
    flush_clock: Vec<Vec<u8>>,
}

impl PartitionColumns {
    pub(super) fn new(
        promises: &[(PartitionId, Promise)],
        flushes: &[(PartitionId, Ballot, VectorClock)],
    ) -> Result<Self, StoreError> {
        let mut raised: std::collections::BTreeMap<PartitionId, (Promise, Ballot, Option<&VectorClock>)> =
            std::collections::BTreeMap::new();
        for (partition, promise) in promises {
            let entry = raised.entry(*partition).or_default();
            entry.0 = entry.0.max(*promise);
        }
        for (partition, ballot, clock) in flushes {
            let entry = raised.entry(*partition).or_default();
            if *ballot > entry.1 {
                (entry.1, entry.2) = (*ballot, Some(clock));
            }
        }
        let mut columns = Self {
            id: raised.keys().copied().map(smallint).collect(),
            promise: Ballots::with_capacity(raised.len()),
            flush: Ballots::with_capacity(raised.len()),
            flush_clock: Vec::with_capacity(raised.len()),
        };
        for (promise, flush, clock) in raised.into_values() {
            columns.promise.push(promise.ballot(0))?;
            columns.flush.push(flush)?;
            columns.flush_clock.push(clock.map_or_default(encode_clock));
        }
        Ok(columns)
    }

    /// Returns the arrays as statement parameters, in this order: the partition id; the promise's epoch, n and
    /// incarnation; the flush ballot's epoch, n, incarnation and seq; the flush's clock.
    pub(super) fn params(&self) -> Vec<&(dyn ToSql + Sync)> {
        let (promise, flush) = (&self.promise, &self.flush);
        vec![
            &self.id,
            &promise.epoch,
            &promise.n,
            &promise.incarnation,
            &flush.epoch,
            &flush.n,
            &flush.incarnation,
            &flush.seq,
            &self.flush_clock,
        ]
    }
}

/// The partitions that a batch flushes.
pub(super) fn flushed(batch: &CommitBatch) -> Vec<i16> {
    batch.flushes.iter().map(|flush| smallint(flush.0)).collect()
}
