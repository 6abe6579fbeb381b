//! Scans by expiry. They read each partition in the order of the expiry index, and no values.
//!
//! The tombstone of an expired key waits in the memtable for a while, and until then the table still has the expired row.
//! Such rows, and flushed ones, are *obsolete*. The [memo](super::super::memo::Memo::first_expiry) remembers where a
//! partition's obsolete rows end, so the sweeper reads each row about twice, however often it asks.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use tercet_common::message::EXPIRED_ROWS_MAX;
use tercet_common::{Databases, PartitionId, Row, UnixMillis};
use tokio_postgres::types::ToSql;

use super::super::memo::Moment;
use super::super::{DamagedRow, Page, RowAddress, RowId, ScanOptions, StoreError, merge, row_id};
use super::columns::{database_column, key_at, partition_id, place_at, row_at, row_columns, smallint};
use super::read::{Reading, query};
use super::{Session, redo};

/// The statement that reads the rows which expire first in each partition. Its parameters are: `$1` partitions, `$2`
/// the expiry at which to begin in each, `$3` the last expiry, `$4` and `$5` the first and the last database, `$6`
/// rows. The join keeps the order of the partitions, and stops at the limit.
pub(super) static OLDEST: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT p.id, e.key_hash, {} FROM unnest($1::smallint[], $2::bigint[]) AS p (id, first) \
         CROSS JOIN LATERAL (SELECT * FROM tercet.entry AS e \
           WHERE e.partition = p.id AND e.expires_at BETWEEN p.first AND $3::bigint \
             AND e.database BETWEEN $4::smallint AND $5::smallint \
           ORDER BY e.expires_at LIMIT {EXPIRED_ROWS_MAX}) AS e LIMIT $6::bigint",
        row_columns()
    )
});

/// The statement that finds the next expiry time in each partition. `$1` are the partitions, and `$2` the expiry at
/// which to begin in each.
pub(super) const FIRST_EXPIRY: &str = "SELECT p.id, (SELECT expires_at FROM tercet.entry \
       WHERE partition = p.id AND expires_at >= p.first ORDER BY expires_at LIMIT 1) \
     FROM unnest($1::smallint[], $2::bigint[]) AS p (id, first)";

/// Partitions, each with the expiry at which its search begins.
type Starts = BTreeMap<PartitionId, UnixMillis>;

/// A row of the table that expires by the time in question.
struct Found {
    place: RowAddress,
    expires_at: UnixMillis,
    row: Result<Row, DamagedRow>,
}

pub(super) async fn scan(
    session: &Session,
    from: RowId,
    options: ScanOptions,
    by: UnixMillis,
) -> Result<Page, StoreError> {
    let (page, clogged) = read_page(session, from, options, by).await?;
    // The index cannot step over obsolete rows that share one expiry, so their tombstones have to reach the table.
    if clogged.is_empty() || redo::settle(session, &clogged).await.is_err() {
        return Ok(page);
    }
    Ok(read_page(session, from, options, by).await?.0)
}

/// Returns a page, and the partitions in which obsolete rows have crowded out others.
async fn read_page(
    session: &Session,
    from: RowId,
    options: ScanOptions,
    by: UnixMillis,
) -> Result<(Page, Vec<PartitionId>), StoreError> {
    let reading = Reading::begin(session).await;
    let (read_at, mut starts) = {
        let memo = session.memo.lock();
        let ids = PartitionId::all().filter(|id| (from.partition..=options.last_partition).contains(id));
        let starts = ids.map(|id| (id, memo.first_expiry(id)));
        (memo.now(), Starts::from_iter(starts.filter(|(_, first)| *first <= by)))
    };
    let (found, next) = oldest(session, &starts, options, by).await?;
    starts.retain(|id, _| next.is_none_or(|next| *id < next));
    for run in found.chunk_by(is_same_partition) {
        starts.remove(&run[0].place.0);
    }
    remember_next_expiries(session, &starts, read_at).await?;

    Ok(reading.with(|memtable, flush| {
        // A row of the same ballot is being applied, and will leave the memtable.
        let is_obsolete = |found: &Found| {
            found.row.as_ref().is_ok_and(|row| {
                row.is_flushed_by(flush(found.place.0))
                    || memtable.newest(&found.place).is_some_and(|held| held.ballot > row.ballot)
            })
        };
        let mut clogged = Vec::new();
        for run in found.chunk_by(is_same_partition) {
            let (id, last) = (run[0].place.0, run.get(EXPIRED_ROWS_MAX - 1));
            if last.is_some() && run.iter().filter(|found| is_obsolete(found)).count() >= run.len() / 2 {
                clogged.push(id);
            }
            if options.databases == Databases::ALL {
                let first = run.iter().find(|found| !is_obsolete(found)).or(last);
                let first = first.map_or(UnixMillis(by.0.saturating_add(1)), |found| found.expires_at);
                session.memo.lock().keep_first_expiry(id, first, read_at);
            }
        }
        let is_wanted = |found: &Found| row_id(found.place) >= from && !is_obsolete(found);
        let mut wanted = Vec::from_iter(found.into_iter().filter(is_wanted));
        wanted.sort_unstable_by_key(|found| found.place);
        let next = next.map(RowId::start_of).map(|next| (next.partition, next.hash));
        let mut table = Page { next, ..Page::default() };
        for found in wanted {
            match found.row {
                Ok(row) => table.rows.push(row),
                Err(damaged) => table.damaged.push(damaged),
            }
        }
        (merge::page(table, from, options, memtable, flush), clogged)
    }))
}

fn is_same_partition(one: &Found, other: &Found) -> bool {
    one.place.0 == other.place.0
}

/// Reads the rows that expire first in as many of the partitions as fill a page, and in at least one. Also returns the
/// first partition that is left out.
async fn oldest(
    session: &Session,
    starts: &Starts,
    options: ScanOptions,
    by: UnixMillis,
) -> Result<(Vec<Found>, Option<PartitionId>), StoreError> {
    if starts.is_empty() {
        return Ok((Vec::new(), None));
    }
    let (ids, firsts) = columns(starts);
    let [first, last] = [options.databases.first, options.databases.last].map(database_column);
    let rows_max = options.limit.clamp(EXPIRED_ROWS_MAX, 4 * EXPIRED_ROWS_MAX);
    // One more row tells in which partition the next page begins.
    let params: [&(dyn ToSql + Sync); 6] = [&ids, &firsts, &by.0, &first, &last, &(rows_max as i64 + 1)];
    let stored = query(session, &OLDEST, &params).await?;
    let next = stored.get(rows_max).map(|stored| partition_id(stored.get(0))).transpose()?;
    let mut found = Vec::with_capacity(stored.len());
    for stored in &stored {
        let place = place_at(stored, 0)?;
        if Some(place.0) == next {
            break;
        }
        let row = row_at(stored, place, 2, None)
            .map_err(|damage| DamagedRow::new(place, damage, key_at(stored, 6, 12)));
        let expires_at = UnixMillis(stored.get::<_, Option<i64>>(9).unwrap_or(i64::MIN));
        found.push(Found { place, expires_at, row });
    }
    Ok((found, next))
}

/// Looks up the next expiry of partitions in which nothing was found, so that they need no statement until then.
async fn remember_next_expiries(
    session: &Session,
    starts: &Starts,
    read_at: Moment,
) -> Result<(), StoreError> {
    if starts.is_empty() {
        return Ok(());
    }
    let (ids, firsts) = columns(starts);
    for stored in query(session, FIRST_EXPIRY, &[&ids, &firsts]).await? {
        let at = UnixMillis(stored.get::<_, Option<i64>>(1).unwrap_or(i64::MAX));
        session.memo.lock().keep_first_expiry(partition_id(stored.get(0))?, at, read_at);
    }
    Ok(())
}

fn columns(starts: &Starts) -> (Vec<i16>, Vec<i64>) {
    starts.iter().map(|(id, first)| (smallint(*id), first.0)).unzip()
}
