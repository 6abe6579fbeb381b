//! Listings of live keys, in the order of (partition, hash).
//!
//! They walk the primary key, and deleted rows on the way are skipped by the database. The keys of a rare
//! prefix are found in [quicker ways](prefixes).

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tercet_common::{DataType, Database, KeyFilter, ListedKey, UnixMillis};
use tokio_postgres::Row as Stored;
use tokio_postgres::types::ToSql;

use super::super::{
    Damage, DamagedRow, ListOptions, Listed, Lister, Listing, RowAddress, RowId, StoreError, behind, merge,
};
use super::columns::{
    HashColumn, TOMBSTONE, ballot_at, database_column, has_damaged_header, key_at, place_at, smallint,
};
use super::prefixes::{self, Access, SCAN_ROWS, SCAN_TIME_MAX};
use super::read::{Reading, query};
use super::{Session, excerpts};

/// The most rows per statement.
const STEP_ROWS_MAX: usize = 10_000;
/// The most rows per statement of a listing while the size of its keys is unknown, or if they are long.
const STEP_ROWS_UNWEIGHED: usize = 1_000;
const SHORT_KEY_BYTES: usize = 512;
/// The most milestones per 256 unwanted rows. With more, the database would filter too little.
const MILESTONES_MAX: i32 = 64;
/// The time after which a listing returns the keys that it has found so far, and the place at which to continue.
const PAGE_TIMEOUT: Duration = Duration::from_millis(100);
/// That time for the pages of large values while there are interactive clients. Only background work lists those, and
/// its steps have to be short.
const BACKGROUND_PAGE_TIMEOUT: Duration = Duration::from_millis(5);

/// The query that lists keys of database 0, by walking the primary key.
pub(super) static LIST: LazyLock<String> = LazyLock::new(|| list_statement("tercet.entry", "true"));
/// The query that lists keys of a database other than 0, by an index that leaves out the rows of database 0.
pub(super) static LIST_NUMBERED: LazyLock<String> =
    LazyLock::new(|| list_statement("tercet.entry", "e.database <> 0"));

/// Returns the query that lists the keys with a rare prefix, finding them in the way that `access` says.
pub(super) fn list_by(access: Access) -> String {
    let rows = access.rows("$5::smallint", "$7::bytea");
    match access {
        Access::Index | Access::PageIndex => list_statement(&rows, "true"),
        Access::SequentialScan => {
            format!("SELECT * FROM ({} LIMIT $4) AS e ORDER BY 1, 2", selection(&rows, "true"))
        }
    }
}

/// Builds the query for one step of a listing. It begins at partition `$1` and hash `$2`, ends with partition `$3`, and
/// returns up to `$4` rows of database `$5`. `$6` is the wanted type and `$7` the wanted prefix, with NULL for any.
///
/// `$8` of every 256 unwanted rows are returned anyway, as **milestones**. They count towards the limit, so the
/// statement ends soon even if everything is deleted, and its last row shows where to continue.
fn list_statement(rows: &str, among: &str) -> String {
    format!("{} ORDER BY e.partition, e.key_hash LIMIT $4", selection(rows, among))
}

fn selection(rows: &str, among: &str) -> String {
    let damaged = has_damaged_header();
    format!(
        "SELECT e.partition, e.key_hash, e.key, e.kind, e.expires_at, e.epoch, e.n, e.incarnation, e.seq, \
           e.database, {damaged} \
         FROM {rows} AS e \
         WHERE (e.partition, e.key_hash) >= ($1::smallint, $2::bytea) AND e.partition <= $3::smallint AND {among} \
           AND (e.kind <> 0 AND e.database = $5::smallint AND ($6::smallint IS NULL OR e.kind % 16 = $6 OR (e.kind % 16, $6) = (7, 1)) \
               AND ($7::bytea IS NULL OR substring(e.key FROM 1 FOR octet_length($7)) = $7) \
             OR get_byte(e.key_hash, 15) < $8::int OR {damaged})"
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
    let mut access = prefixes::access(session, &options.filter).await?;
    let walk = if options.filter.database == Database::ZERO { &LIST } else { &LIST_NUMBERED };
    let is_background = options.filter.database == Database::PAGES && session.scheduler.share().is_some();
    let timeout = if is_background { BACKGROUND_PAGE_TIMEOUT } else { PAGE_TIMEOUT };
    let began = Instant::now();
    let mut lister = Lister::new(options);
    let (mut at, mut seen) = ((from.partition, from.hash), Seen::default());
    loop {
        let (rare, is_scan) = (access.map(list_by), access == Some(Access::SequentialScan));
        let limit = if is_scan { SCAN_ROWS } else { seen.next_step(lister.missing()) };
        let reading = Reading::begin(session).await;
        let stored = query_step(session, rare.as_ref().unwrap_or(walk), at, &lister.options, limit).await;
        if is_scan {
            let has_given_up = stored
                .as_ref()
                .map_or_else(|error| matches!(error, StoreError::Timeout(_)), |rows| rows.len() == limit);
            if has_given_up || began.elapsed() > SCAN_TIME_MAX {
                session.common_prefixes.note(&lister.options.filter);
            }
            if has_given_up {
                access = None;
                continue;
            }
        }
        let stored = stored?;
        let last = stored.last().filter(|_| stored.len() == limit).map(|row| place_at(row, 0)).transpose()?;
        let next = last.and_then(behind);
        let mut table = Vec::with_capacity(stored.len());
        for row in stored.iter().filter(|row| row.get::<_, i16>(3) != TOMBSTONE || row.get(10)) {
            let place = place_at(row, 0)?;
            match listed_at(row, place) {
                Some(listed) => table.push(listed),
                None => {
                    lister.listing.damaged.push(DamagedRow::new(place, Damage::Header, key_at(row, 2, 9)))
                }
            }
        }
        seen.add(stored.len(), &table);
        let has_capacity =
            reading.with(|memtable, flush| merge::listing(table, (at, next), memtable, flush, &mut lister));
        match next {
            _ if !has_capacity => return Ok(lister.listing),
            Some(next) if began.elapsed() < timeout && lister.missing() > 0 => at = next,
            next => return Ok(Listing { next, ..lister.listing }),
        }
    }
}

async fn query_step(
    session: &Session,
    sql: &str,
    (partition, hash): RowAddress,
    options: &ListOptions,
    limit: usize,
) -> Result<Vec<Stored>, StoreError> {
    let KeyFilter { database, prefix, data_type } = &options.filter;
    let (partition, hash) = (smallint(partition), HashColumn(hash.0));
    let last = smallint(options.last_partition);
    let kind = data_type.map(|data_type| i16::from(data_type.code()));
    let prefix = Some(&prefix[..]).filter(|prefix| !prefix.is_empty());
    let (database, limit, milestones) =
        (database_column(*database), limit as i64, milestones(limit, session.scheduler.share().is_some()));
    let params: [&(dyn ToSql + Sync); 8] =
        [&partition, &hash, &last, &limit, &database, &kind, &prefix, &milestones];
    query(session, sql, &params).await
}

/// Milestones per 256 unwanted rows: few enough to cost little, and enough to stop a statement
/// after a few hundred thousand rows. Beside interactive clients it stops after several thousand, or four times its limit.
fn milestones(limit: usize, has_clients: bool) -> i32 {
    (1 + limit as i32 / if has_clients { 32 } else { 1_000 }).min(MILESTONES_MAX)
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

/// Converts a result row to a listed key with its ballot, or returns `None` if the row is damaged.
fn listed_at(row: &Stored, place: RowAddress) -> Option<Listed> {
    let ballot = ballot_at(row, 5).ok().filter(|_| !row.get::<_, bool>(10))?;
    let (data_type, is_blessed) = DataType::from_kind(row.get::<_, i16>(3))?;
    let key = key_at(row, 2, 9)?;
    let expires_at = row.get::<_, Option<i64>>(4).map(UnixMillis);
    Some(Listed {
        key: ListedKey { place, key, data_type: data_type.shown(), expires_at, is_blessed },
        ballot,
    })
}
