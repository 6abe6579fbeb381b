//! The prefix index, with which a listing of few keys costs what it finds.
//!
//! Listings are in the order of hashes, so each page sorts all keys with its prefix. If those are many, the walk over
//! the primary key is cheaper. The index is no part of the stored format: everything works without it.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_common::{Database, KeyFilter, PartitionId};
use tokio::time::sleep;

use super::super::{Disk, Reserve, StoreError};
use super::bulk::Bulk;
use super::columns::{database_column, has_damaged_header, smallint, wrong_index};
use super::connect::within;
use super::migrate::event_triggers_path;
use super::pool::{Disposable, Readers, Writers};
use super::read::query;
use super::{Session, disk, vacuum};

/// The fewest rows for which the table gets a prefix index. A smaller table is quick to walk.
const TABLE_ROWS_MIN: u64 = 10_000;
/// A prefix is rare if it has fewer keys than this, and than an eighth of the table.
const RARE_KEYS_MAX: u64 = 20_000;
/// The most pages of large values that a listing takes from their index.
const RARE_PAGES_MAX: u64 = 4_000;
/// The most prefixes that are remembered as common, each for `COMMON_FOR`. That spares the further pages of a scan from
/// counting the prefix's keys again.
const COMMON_MAX: usize = 64;
const COMMON_FOR: Duration = Duration::from_secs(10);
/// The keys of one partition that a scrub looks up. A page of the index has keys of many partitions.
const CHECKED_KEYS_MAX: usize = 2_000;
/// A build writes at least this much for each row: the sorted keys, the index and its write-ahead log.
const BUILD_BYTES_PER_ROW: u64 = 100;
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_mins(5);
const BUILD_TIMEOUT: Duration = Duration::from_hours(24);
const BUILD_SETTINGS: &str = "SET statement_timeout = 0; SET lock_timeout = 0; \
    SET max_parallel_maintenance_workers = 0; SET client_min_messages = error";
/// The query that returns a row if the table is small enough for a sequential scan. Such a scan cannot be split into
/// steps, and other reads may have to wait for it.
const IS_SMALL: &str = "SELECT WHERE pg_relation_size('tercet.entry') < 1 << 30";
pub(super) const SCAN_TIME_MAX: Duration = Duration::from_secs(1);
/// A sequential scan gives up at this many keys. They come in no order, so it could not say where to continue.
pub(super) const SCAN_ROWS: usize = 1_000;

/// The number of leading bytes of each key that the prefix index holds.
const HEAD_BYTES: usize = 128;
/// The SQL condition for the rows in the prefix index: the live keys of clients. No other statement has this cast, so
/// the planner gives none of them this index.
const IS_INDEXED: &str = "kind::int::boolean AND database < 16384";
/// The SQL condition and order that make the planner use the index `entry_page`.
const INDEXED_PAGES: &str = "database = 16388 AND kind <> 0 ORDER BY substr(key, 7)";
const IS_BUILT: &str =
    "EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('tercet.entry_prefix') AND indisvalid)";

/// The prefixes that were recently found to have many keys, oldest first, each with the time at which it was counted
/// and its database. There are at most [`COMMON_MAX`].
#[derive(Default)]
pub(super) struct CommonPrefixes(Mutex<VecDeque<(Instant, Database, Bytes)>>);

impl CommonPrefixes {
    /// Whether `head`, or a longer prefix that begins with it, was recently found to be common.
    fn has(&self, database: Database, head: &[u8]) -> bool {
        let common = self.0.lock();
        common.iter().any(|(at, of, it)| *of == database && it.starts_with(head) && at.elapsed() < COMMON_FOR)
    }

    /// Lets the next listings of this prefix walk the primary key.
    pub(super) fn note(&self, KeyFilter { database, prefix, .. }: &KeyFilter) {
        let mut common = self.0.lock();
        if common.len() == COMMON_MAX {
            common.pop_front();
        }
        let head = Bytes::copy_from_slice(&prefix[..prefix.len().min(HEAD_BYTES)]);
        common.push_back((Instant::now(), *database, head));
    }
}

fn head_of(bytes: &str) -> String {
    format!("substr({bytes}, 1, {HEAD_BYTES})")
}

/// How the keys of a rare prefix are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Index,
    /// Scan the table in the order of its blocks, without verifying the checksums of keys that lack the prefix.
    SequentialScan,
    /// Use the index of the pages of large values. A walk would pass over the rows of all databases but 0.
    PageIndex,
}

impl Access {
    /// A subquery for the live rows whose keys may begin with `prefix`.
    pub(super) fn rows(self, database: &str, prefix: &str) -> String {
        let (head, low) = (head_of("key"), head_of(prefix));
        let condition = match self {
            Self::Index => format!(
                "{IS_INDEXED} AND {head} BETWEEN {low} AND {low} || decode(repeat('ff', {HEAD_BYTES}), 'hex') ORDER BY {head}"
            ),
            Self::SequentialScan => {
                format!("kind <> 0 AND key >= {prefix} AND position({prefix} IN key) = 1")
            }
            Self::PageIndex => INDEXED_PAGES.to_owned(),
        };
        format!("(SELECT * FROM tercet.entry WHERE database = {database} AND {condition} OFFSET 0)")
    }
}

/// Returns the query that says whether database `$1` has more than `$3` keys with the prefix `$2`. It returns no row if
/// the prefix index is not built.
pub(super) fn has_more() -> String {
    let rows = Access::Index.rows("$1::smallint", "$2::bytea");
    format!("SELECT EXISTS (SELECT FROM {rows} AS e OFFSET $3::bigint) WHERE {IS_BUILT}")
}

/// Chooses the way in which a listing finds the keys with the filter's prefix. Returns `None` if the listing should
/// walk the primary key, as for a common prefix.
pub(super) async fn access(
    session: &Session,
    filter @ KeyFilter { database, prefix, .. }: &KeyFilter,
) -> Result<Option<Access>, StoreError> {
    let (rows, prefix) = (session.rows.load(Ordering::Relaxed), &prefix[..prefix.len().min(HEAD_BYTES)]);
    let is_known_as_common = || session.common_prefixes.has(*database, prefix);
    if rows >= TABLE_ROWS_MIN && *database == Database::PAGES && !is_known_as_common() {
        let more = format!("SELECT FROM tercet.entry WHERE {INDEXED_PAGES} OFFSET {RARE_PAGES_MAX} LIMIT 1");
        if query(session, &more, &[]).await?.is_empty() {
            return Ok(Some(Access::PageIndex));
        }
        session.common_prefixes.note(filter);
    }
    if prefix.is_empty() || database.is_hidden() {
        return Ok(None);
    }
    session.are_prefixes_listed.store(true, Ordering::Relaxed);
    if rows < TABLE_ROWS_MIN || is_known_as_common() {
        return Ok(None);
    }
    let keys_max = RARE_KEYS_MAX.min(rows / 8) as i64;
    let is_common =
        match query(session, &has_more(), &[&database_column(*database), &prefix, &keys_max]).await {
            Err(StoreError::Timeout(_)) => Some(true),
            found => found?.first().map(|row| row.get(0)),
        };
    Ok(match is_common {
        Some(false) => Some(Access::Index),
        // The walk of any other database leaves out database 0 already.
        None if *database == Database::ZERO && !query(session, IS_SMALL, &[]).await?.is_empty() => {
            Some(Access::SequentialScan)
        }
        _ => {
            session.common_prefixes.note(filter);
            None
        }
    })
}

/// Builds the index beside the writes, once the table is large, a listing could have used the index, and the disk has
/// room. Drops one that is not wanted.
pub(super) async fn follow_setting(session: &Session, is_wanted: bool) {
    // An interrupted build leaves an index that costs every new key, and has to be finished.
    let begun = query(session, "SELECT WHERE to_regclass('tercet.entry_prefix') IS NOT NULL", &[]).await;
    session.are_prefixes_listed.fetch_or(begun.is_ok_and(|found| !found.is_empty()), Ordering::Relaxed);
    let has_to_wait = || {
        let rows = session.rows.load(Ordering::Relaxed);
        let lacks_room = |disk: Disk| {
            let floor = session.monitor.with_reserve(|reserve| reserve.copy_floor(disk));
            disk.free_bytes.saturating_sub(floor) < rows.saturating_mul(BUILD_BYTES_PER_ROW)
        };
        let allowed = session.monitor.read_allowance(|allowance| allowance.room());
        rows < TABLE_ROWS_MIN
            || !session.are_prefixes_listed.load(Ordering::Relaxed)
            || allowed.is_some_and(|room| room < rows.saturating_mul(BUILD_BYTES_PER_ROW))
            || session.data_directory.as_deref().and_then(disk::space).is_some_and(lacks_room)
    };
    loop {
        if is_wanted && has_to_wait() {
            tercet_os::beat::sleep(LOOK_INTERVAL).await;
        } else if session
            .note("building or dropping the prefix index", change(session, is_wanted).await)
            .is_none()
        {
            sleep(RETRY_AFTER).await;
        } else {
            return;
        }
    }
}

async fn change(session: &Session, is_wanted: bool) -> Result<(), StoreError> {
    let is_done = if is_wanted { IS_BUILT } else { "to_regclass('tercet.entry_prefix') IS NULL" };
    if !query(session, &format!("SELECT WHERE {is_done}"), &[]).await?.is_empty() {
        return Ok(());
    }
    if is_wanted && session.target.is_sole {
        // The build would wait for an application's long transaction too, and occupy one of few connections meanwhile.
        vacuum::await_older_snapshots(session).await?;
    }
    // An interrupted build leaves one that is not valid.
    let client = drop_index(&session.writers).await?;
    if is_wanted {
        let columns = format!("database, {}, (partition::int)", head_of("key"));
        let create =
            format!("CREATE INDEX CONCURRENTLY entry_prefix ON tercet.entry ({columns}) WHERE {IS_INDEXED}");
        let bulk = Bulk::on(&client, &session.target, &session.monitor).await?;
        let building = within(BUILD_TIMEOUT, client.batch_execute(&create));
        let built = bulk.run("building the prefix index", Reserve::copy_floor, building).await;
        if matches!(built, Err(StoreError::DiskFull(_))) {
            // The unfinished index keeps its file.
            drop_index(&session.writers).await?;
        }
        built?;
        tracing::info!("built the prefix index");
    }
    Ok(())
}

/// Drops the index if there is one, and returns a connection with the settings for a build.
async fn drop_index(writers: &Writers) -> Result<Disposable, StoreError> {
    let client = writers.get_for_good().await?;
    within(writers.timeout, client.batch_execute(BUILD_SETTINGS)).await?;
    within(writers.timeout, client.batch_execute(event_triggers_path!(session))).await?;
    within(BUILD_TIMEOUT, client.batch_execute("DROP INDEX CONCURRENTLY IF EXISTS tercet.entry_prefix"))
        .await?;
    Ok(client)
}

/// Fails if the index lacks keys of this partition, so that it is rebuilt before another replica's loses them too.
pub(super) async fn check(readers: &Readers, partition: PartitionId) -> Result<(), StoreError> {
    let (head, damaged) = (head_of("key"), has_damaged_header());
    let sql = format!(
        "SELECT FROM (SELECT database, {head} AS head, count(*) AS keys \
           FROM (SELECT * FROM tercet.entry WHERE partition = $1::smallint LIMIT {CHECKED_KEYS_MAX}) AS e \
           WHERE {IS_INDEXED} AND NOT {damaged} GROUP BY 1, 2) AS g \
         WHERE {IS_BUILT} AND keys > (SELECT count(*) FROM tercet.entry \
           WHERE {IS_INDEXED} AND database = g.database AND {head} = g.head AND partition::int = $1::int) LIMIT 1"
    );
    if readers.query(&sql, &[&smallint(partition)]).await?.is_empty() { Ok(()) } else { Err(wrong_index()) }
}
