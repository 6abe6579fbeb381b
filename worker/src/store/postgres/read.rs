//! Rows by key, and pages in the order of (partition, hash). All on read-only connections.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Instant;

use tercet_common::body::INLINE_BYTES_MAX;
use tercet_common::{Ballot, Database, Databases, KeyHash, PartitionId, Row};
use tokio::sync::RwLockReadGuard;
use tokio_postgres::Row as Stored;
use tokio_postgres::types::ToSql;

use super::super::memtable::{Since, View};
use super::super::{Damage, DamagedRow, Page, RowId, ScanOptions, StoreError, merge, row_id};
use super::columns::{
    HashColumn, VALUE_LEN_COLUMN, check_index, database_column, has_damaged_header, key_at, place_at, row_at,
    row_columns, smallint, unsigned,
};
use super::{Session, excerpts, expired};

/// The most keys that one statement reads.
const READ_KEYS_MAX: usize = 1_024;
/// Values up to this size always come with the batch. Larger ones may need a second statement.
const AT_ONCE_BYTES_MIN: usize = 32 * 1024;
/// The keys of a small batch share this many bytes, so that the pages of a collection need no second statement.
const AT_ONCE_BYTES_SHARED: usize = 8 * 1024 * 1024;
/// The most bytes of large values that one read returns. A single value may exceed it.
const LARGE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The most rows that one page of a scan returns.
const SCAN_ROWS_MAX: usize = 10_000;
/// The fewest rows that one page looks at. A page over a stretch of tombstones comes back short or empty, but soon, and
/// says where to go on. A higher number would make the short steps of a backup pay for rows that they do not get.
const EXAMINED_MIN: usize = 256;

/// The SQL condition that no flush of partition `p` has deleted the row `e`. It is the negation of
/// `Row::is_flushed_by`.
pub(super) const NOT_FLUSHED: &str = "(e.database <> 0 OR (e.epoch, e.n, e.incarnation, e.seq) \
     >= ((p.flush).epoch, (p.flush).n, (p.flush).incarnation, (p.flush).seq))";

/// The statement that reads rows by partition and key hash, with the values of at most `$3` bytes. The lateral join
/// with a limit leaves the planner one choice: one index look-up per key.
pub(super) static READ: LazyLock<String> = LazyLock::new(|| {
    let columns = row_columns();
    format!(
        "SELECT k.ord, CASE WHEN octet_length(e.value) <= $3::int THEN e.value END, {columns}, \
           (e.partition, e.key_hash) = (k.partition, k.hash) \
         FROM unnest($1::smallint[], $2::bytea[]) WITH ORDINALITY AS k (partition, hash, ord) \
         CROSS JOIN LATERAL (SELECT * FROM tercet.entry AS e \
           WHERE e.partition = k.partition AND e.key_hash = k.hash LIMIT 1) AS e"
    )
});

pub(super) static SCAN: LazyLock<String> = LazyLock::new(|| scan_statement(&walk("")));

/// The scan statement for databases other than 0. It uses the partial index that leaves out database 0.
pub(super) static SCAN_OTHERS: LazyLock<String> =
    LazyLock::new(|| scan_statement(&walk("AND e.database <> 0")));

fn walk(and: &str) -> String {
    format!(
        "SELECT * FROM tercet.entry AS e \
         WHERE (e.partition, e.key_hash) >= ($1::smallint, $2::bytea) AND e.partition <= $3::smallint \
         {and} ORDER BY e.partition, e.key_hash LIMIT $4"
    )
}

/// Returns the statement for one page of a scan. It examines the bounded range of rows that `stretch` selects,
/// weighs the wanted ones, and sends values for those that fit. The weights come from lengths alone, which
/// PostgreSQL knows without reading a large value. The last row that it answers may be one too many: it tells where
/// the next page begins.
///
/// `$1` partition and `$2` hash to begin at, `$3` last partition, `$4` rows to examine, `$5` limit,
/// `$6` bytes, `$7` with data, `$8` with tombstones, `$9` and `$10` first and last database.
fn scan_statement(stretch: &str) -> String {
    const WANTED: &str = "(e.kind <> 0 OR $8::boolean) AND e.database BETWEEN $9::smallint AND $10::smallint";
    // As `Row::weight`.
    const WEIGHT: &str = "160 + octet_length(e.key) + coalesce(octet_length(e.value), 0)";
    // The last row that may be examined begins the next page, or the scan would seem to be at its end.
    const FITS: &str = "wanted AND nth <= $5 AND (total <= $6 OR nth = 1) AND examined < $4";
    let (columns, damaged) = (row_columns(), has_damaged_header());
    format!(
        "SELECT {FITS}, e.partition, e.key_hash, \
           CASE WHEN {FITS} AND $7::boolean AND octet_length(e.value) <= {INLINE_BYTES_MAX} THEN e.value END, {columns} \
         FROM (SELECT e.*, row_number() OVER stretch AS examined, \
             count(*) FILTER (WHERE wanted) OVER stretch AS nth, \
             sum(weight) FILTER (WHERE wanted) OVER stretch AS total \
           FROM (SELECT e.*, {WANTED} AND {NOT_FLUSHED} OR {damaged} AS wanted, {WEIGHT} AS weight \
             FROM ({stretch}) AS e JOIN tercet.partition AS p ON p.id = e.partition) AS e \
           WINDOW stretch AS (ORDER BY e.partition, e.key_hash ROWS UNBOUNDED PRECEDING)) AS e \
         WHERE (wanted AND nth <= $5 + 1) OR examined = $4 \
         ORDER BY e.partition, e.key_hash"
    )
}

pub(super) async fn read(
    session: &Session,
    keys: &[(PartitionId, KeyHash)],
) -> Result<Vec<Option<Row>>, StoreError> {
    let started = Instant::now();
    let mut found: Vec<Option<Row>> = {
        let memtable = session.redo.memtable();
        keys.iter().map(|key| memtable.get(key).cloned()).collect()
    };
    let missing: Vec<usize> = (0..keys.len()).filter(|at| found[*at].is_none()).collect();
    let mut large: Vec<(usize, usize)> = Vec::new();
    let mut damaged = BTreeMap::new();
    let mut checked = |place, stored: &Stored| {
        row_at(stored, place, 2, Some(1)).map_err(|damage| damaged.insert(row_id(place), damage)).ok()
    };
    let at_once = (AT_ONCE_BYTES_SHARED / missing.len().max(1)).clamp(AT_ONCE_BYTES_MIN, INLINE_BYTES_MAX);
    for (at, stored) in read_rows(session, keys, &missing, at_once as i32).await? {
        match stored.get::<_, Option<i32>>(2 + VALUE_LEN_COLUMN).map(|bytes| bytes as usize) {
            Some(bytes) if (at_once + 1..=INLINE_BYTES_MAX).contains(&bytes) => large.push((at, bytes)),
            _ => found[at] = checked(keys[at], &stored),
        }
    }
    large.sort_unstable();
    let (mut fitting, mut bytes_left) = (Vec::new(), LARGE_BYTES_MAX);
    for (at, bytes) in large {
        if !fitting.is_empty() && bytes > bytes_left {
            found.truncate(at);
            break;
        }
        bytes_left = bytes_left.saturating_sub(bytes);
        fitting.push(at);
    }
    for (at, stored) in read_rows(session, keys, &fitting, i32::MAX).await? {
        found[at] = checked(keys[at], &stored);
    }
    session.metrics.read_seconds.record(started.elapsed());
    // Rows of the memtable are checked too.
    for (place, row) in keys.iter().zip(&found).filter(|_| missing.len() < keys.len()) {
        damaged.extend(row.as_ref().filter(|row| row.is_damaged()).map(|_| (row_id(*place), Damage::Header)));
    }
    if damaged.is_empty() { Ok(found) } else { Err(StoreError::Damaged(damaged)) }
}

/// Runs [`READ`] for the keys at the indexes `wanted`, and returns each row that exists with the index of its key.
async fn read_rows(
    session: &Session,
    keys: &[(PartitionId, KeyHash)],
    wanted: &[usize],
    value_bytes_max: i32,
) -> Result<Vec<(usize, Stored)>, StoreError> {
    let mut rows = Vec::with_capacity(wanted.len());
    for chunk in wanted.chunks(READ_KEYS_MAX) {
        let partitions: Vec<i16> = chunk.iter().map(|at| smallint(keys[*at].0)).collect();
        let hashes: Vec<HashColumn> = chunk.iter().map(|at| HashColumn(keys[*at].1.0)).collect();
        for stored in session.readers.look_up(&READ, &[&partitions, &hashes, &value_bytes_max]).await? {
            check_index(&stored)?;
            let nth = unsigned(stored.get(0))?.saturating_sub(1) as usize;
            rows.extend(chunk.get(nth).map(|at| (*at, stored)));
        }
    }
    Ok(rows)
}

pub(super) async fn scan(session: &Session, from: RowId, options: ScanOptions) -> Result<Page, StoreError> {
    if let Some(by) = options.expired_by {
        return expired::scan(session, from, options, by).await;
    }
    if let Some(page) = excerpts::scan(session, from, options).await? {
        return Ok(page);
    }
    let reading = Reading::begin(session).await;
    let page = scan_table(session, from, options).await?;
    Ok(reading.merged(page, |page, memtable, flush| merge::page(page, from, options, memtable, flush)))
}

async fn scan_table(session: &Session, from: RowId, options: ScanOptions) -> Result<Page, StoreError> {
    let limit = options.limit.clamp(1, SCAN_ROWS_MAX);
    // The statement weighs every row that it examines, even after the page is full, so it gets few spare ones.
    let examine = (limit + limit / 8).max(EXAMINED_MIN) as i64;
    let limit = limit as i64;
    let (first, last) = (smallint(from.partition), smallint(options.last_partition));
    let hash = HashColumn(from.hash.0);
    let bytes_max = i64::try_from(options.bytes_max).unwrap_or(i64::MAX);
    let Databases { first: first_database, last: last_database } = options.databases;
    let params: [&(dyn ToSql + Sync); 10] = [
        &first,
        &hash,
        &last,
        &examine,
        &limit,
        &bytes_max,
        &options.with_data,
        &options.with_tombstones,
        &database_column(first_database),
        &database_column(last_database),
    ];
    let sql: &str = if options.databases.has(Database::ZERO) { &SCAN } else { &SCAN_OTHERS };
    let mut page = Page::default();
    for stored in query(session, sql, &params).await? {
        let place = place_at(&stored, 1)?;
        if !stored.get::<_, bool>(0) {
            page.next = Some(place);
            break;
        }
        match row_at(&stored, place, 4, options.with_data.then_some(3)) {
            Ok(row) => page.rows.push(row),
            Err(damage) => page.damaged.push(DamagedRow::new(place, damage, key_at(&stored, 8, 14))),
        }
    }
    Ok(page)
}

/// A table read that will be merged with the memtable. No row leaves the memtable until it ends.
pub(super) struct Reading<'a> {
    session: &'a Session,
    since: Since,
    _no_row_leaves: RwLockReadGuard<'a, ()>,
}

impl<'a> Reading<'a> {
    pub(super) async fn begin(session: &'a Session) -> Self {
        let guard = session.redo.keep_rows().await;
        Self { session, since: session.redo.memtable().now(), _no_row_leaves: guard }
    }

    /// Merges what was read with the memtable. `merge` also gets each partition's flush ballot.
    pub(super) fn merged<T>(
        self,
        read: T,
        merge: impl FnOnce(T, View<'_>, &dyn Fn(PartitionId) -> Ballot) -> T,
    ) -> T {
        self.with(|memtable, flush| if memtable.is_empty() { read } else { merge(read, memtable, flush) })
    }

    /// Calls `see` with the memtable and each partition's flush ballot.
    pub(super) fn with<T>(self, see: impl FnOnce(View<'_>, &dyn Fn(PartitionId) -> Ballot) -> T) -> T {
        let memtable = self.session.redo.memtable();
        let purge = self.session.purger.state();
        see(memtable.since(self.since), &|partition| purge.flush_of(partition))
    }
}

/// Runs a query on the session's [readers](super::pool::Readers::query).
pub(super) async fn query(
    session: &Session,
    sql: &str,
    params: &[&(dyn ToSql + Sync)],
) -> Result<Vec<Stored>, StoreError> {
    session.readers.query(sql, params).await
}
