//! Listings of live keys, in the order of (partition, hash).
//!
//! They walk the primary key, and deleted rows on the way are skipped by the database. An index of
//! live rows alone would spare that, but every new key and every deletion would have to pay for it.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tercet_common::{DataType, Database, Key, KeyFilter, KeyHash, ListedKey, UnixMillis};
use tokio_postgres::Row as Stored;
use tokio_postgres::types::ToSql;

use super::super::{ListOptions, Listed, Lister, Listing, Place, RowId, StoreError, behind, merge};
use super::columns::{
    HashColumn, TOMBSTONE, ballot_at, database_at, database_column, partition_id, smallint,
};
use super::read::{Reading, query};
use super::{Session, excerpts};

/// The most rows per statement.
const STEP_ROWS_MAX: usize = 10_000;
/// The limit while the keys' size is unknown, or if they are long.
const STEP_ROWS_UNWEIGHED: usize = 1_000;
const SHORT_KEY_BYTES: usize = 512;
/// After this long, a listing returns what it has and where to continue.
const PAGE_TIMEOUT: Duration = Duration::from_millis(100);

/// In database 0: by the primary key.
pub(super) static LIST: LazyLock<String> = LazyLock::new(|| list_statement("true"));
/// In any other one: by an index that has none of database 0.
pub(super) static LIST_NUMBERED: LazyLock<String> = LazyLock::new(|| list_statement("e.database <> 0"));

/// `$1` partition and `$2` hash to begin at, `$3` last partition, `$4` rows, `$5` database, `$6`
/// type and `$7` how the key begins (NULL: any), `$8` milestones.
///
/// `$8` of every 256 unwanted rows are returned anyway, as **milestones**. They count towards the
/// limit, so the statement ends soon even if everything is deleted, and its last row shows where to
/// continue.
fn list_statement(among: &str) -> String {
    format!(
        "SELECT e.partition, e.key_hash, e.key, e.kind, e.expires_at, e.epoch, e.n, e.incarnation, e.seq, \
           e.database \
         FROM tercet.entry AS e \
         WHERE (e.partition, e.key_hash) >= ($1::smallint, $2::bytea) AND e.partition <= $3::smallint AND {among} \
           AND (e.kind <> 0 AND e.database = $5::smallint AND ($6::smallint IS NULL OR e.kind = $6 OR (e.kind, $6) = (7, 1)) \
               AND ($7::bytea IS NULL OR substring(e.key FROM 1 FOR octet_length($7)) = $7) \
             OR get_byte(e.key_hash, 15) < $8::int) \
         ORDER BY e.partition, e.key_hash LIMIT $4"
    )
}

pub(super) async fn list(
    session: &Session,
    from: RowId,
    options: ListOptions,
) -> Result<Listing, StoreError> {
    if let Some(listing) = excerpts::list(session, from, &options).await? {
        return Ok(listing);
    }
    let began = Instant::now();
    let mut lister = Lister::new(options);
    let (mut at, mut seen) = ((from.partition, from.hash), Seen::default());
    loop {
        let limit = seen.next_step(lister.missing());
        let reading = Reading::begin(session).await;
        let stored = query_step(session, at, &lister.options, limit).await?;
        let last = stored.last().filter(|_| stored.len() == limit).map(place).transpose()?;
        let next = last.and_then(behind);
        let live = stored.iter().filter(|row| row.get::<_, i16>(3) != TOMBSTONE);
        let table = live.map(listed_at).collect::<Result<Vec<_>, _>>()?;
        seen.add(stored.len(), &table);
        let has_capacity =
            reading.with(|memtable, flush| merge::listing(table, (at, next), memtable, flush, &mut lister));
        match next {
            _ if !has_capacity => return Ok(lister.listing),
            Some(next) if began.elapsed() < PAGE_TIMEOUT && lister.missing() > 0 => at = next,
            next => return Ok(Listing { next, ..lister.listing }),
        }
    }
}

async fn query_step(
    session: &Session,
    (partition, hash): Place,
    options: &ListOptions,
    limit: usize,
) -> Result<Vec<Stored>, StoreError> {
    let KeyFilter { database, prefix, data_type } = &options.filter;
    let sql = if *database == Database::ZERO { &LIST } else { &LIST_NUMBERED };
    let (partition, hash) = (smallint(partition), HashColumn(hash.0));
    let last = smallint(options.last_partition);
    let kind = data_type.map(|data_type| i16::from(data_type.code()));
    let prefix = Some(&prefix[..]).filter(|prefix| !prefix.is_empty());
    let (database, limit, milestones) = (database_column(*database), limit as i64, milestones(limit));
    let params: [&(dyn ToSql + Sync); 8] =
        [&partition, &hash, &last, &limit, &database, &kind, &prefix, &milestones];
    query(session, sql, &params).await
}

/// Milestones per 256 unwanted rows: few enough to cost little, and enough to stop a statement
/// after a few hundred thousand rows.
fn milestones(limit: usize) -> i32 {
    1 + limit as i32 / 1_000
}

/// A listing's progress.
#[derive(Default)]
struct Seen {
    rows: usize,
    live: usize,
    bytes: usize,
}

impl Seen {
    fn add(&mut self, rows: usize, live: &[Listed]) {
        self.rows += rows;
        self.live += live.len();
        self.bytes += live.iter().map(|listed| listed.key.weight()).sum::<usize>();
    }

    /// The next statement's limit: the missing rows, plus extra if many so far were unwanted.
    fn next_step(&self, missing: usize) -> usize {
        let short = self.live > 0 && self.bytes / self.live <= SHORT_KEY_BYTES;
        let max = if short { STEP_ROWS_MAX } else { STEP_ROWS_UNWEIGHED };
        missing.max(self.rows - self.live).clamp(1, max)
    }
}

fn place(row: &Stored) -> Result<Place, StoreError> {
    Ok((partition_id(row.get(0))?, KeyHash(row.get::<_, HashColumn>(1).0)))
}

fn listed_at(row: &Stored) -> Result<Listed, StoreError> {
    let damaged = |what: &str| StoreError::Failed(format!("a stored row is damaged: {what}"));
    let data_type =
        u8::try_from(row.get::<_, i16>(3)).ok().and_then(DataType::from_code).map(DataType::shown);
    let key = Key::new(database_at(row, 9)?, Bytes::copy_from_slice(row.get(2)))
        .map_err(|_| damaged("its key is too long"))?;
    let key = ListedKey {
        place: place(row)?,
        key,
        data_type: data_type.ok_or_else(|| damaged("its type is unknown"))?,
        expires_at: row.get::<_, Option<i64>>(4).map(UnixMillis),
    };
    Ok(Listed { key, ballot: ballot_at(row, 5)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_grows_with_what_was_read_in_vain_but_not_with_long_keys() {
        let step = |rows, live, bytes, missing| Seen { rows, live, bytes }.next_step(missing);
        assert_eq!(step(0, 0, 0, 10), 10);
        assert_eq!(step(0, 0, 0, 10_000), STEP_ROWS_UNWEIGHED);
        assert_eq!(step(1_000, 1_000, 100_000, 9_000), 9_000);
        assert_eq!(step(1_000, 1_000, 1_000 * 60_000, 9_000), STEP_ROWS_UNWEIGHED);
        assert_eq!(step(640, 40, 4_000, 10), 600);
        assert_eq!(step(0, 0, 0, 0), 1);
    }
}
