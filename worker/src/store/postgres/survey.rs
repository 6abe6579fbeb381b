//! Measures a schema for its [allowance](super::super::allowance): the files, the keys, and the space that the live rows
//! take.

use std::time::Duration;

use tokio_postgres::Row;

use super::super::StoreError;
use super::super::allowance::{Area, Counted, Files, Sizes, Survey};
use super::client::Client;
use super::columns::size_at;
use super::connect::within;
use super::read::query;
use super::vacuum::BULK_TIMEOUT;
use super::{Session, count, limit};

/// The query for the space that live rows take: in each [`Area`], and for the clients' keys. It ends with the number and
/// the size of those keys. It reads all rows of `tercet.entry`, but no value that is stored outside them.
///
/// PostgreSQL has no function for this, so the query follows its layout. A row takes 128 bytes beside its key, clock and
/// value. Rows fill a block of 8,192 bytes up to the fill factor, which is 6,940 bytes. If a row exceeds 2,032 bytes, its
/// value is stored outside it, in chunks of 1,996 bytes, each of which takes a quarter of a block and an index entry.
/// A short last chunk takes less only if the value has few chunks. Where the order of the writes decides, the query
/// assumes the worst, since space that it wrongly takes for free would make packing seem worthwhile.
///
/// Pages count for their key only while it exists, and only up to four times its length. The rest await their deletion.
const SURVEY: &str = "WITH placed AS NOT MATERIALIZED ( \
       SELECT partition, key, database, kind, kind > 0 AND database < 16384 AS is_counted, \
         tercet.size_of(key, value, outer_len) AS size, \
         8192 / (6940 / CASE WHEN head + len > 2032 THEN least(head + 18, 2032) ELSE head + len END) AS in_row, \
         CASE WHEN head + len <= 2032 THEN 0 \
           ELSE (len + CASE WHEN head > 2032 THEN head ELSE 0 END) / 1996 * 2080 \
             + CASE WHEN len % 1996 > 980 OR len > 3 * 1996 THEN 2080 WHEN len > 2 * 1996 THEN 1400 \
                 WHEN len % 1996 > 640 THEN 1040 ELSE 700 END END AS outside, \
         CASE WHEN body IS NULL THEN 0 ELSE coalesce(outer_len, 0) / 1996 * 2080 + 2080 END AS in_pieces \
       FROM (SELECT *, 128 + octet_length(key) + octet_length(clock) AS head, coalesce(octet_length(value), 0) AS len \
             FROM tercet.entry) AS e \
     ), owners AS ( \
       SELECT partition, substr(key, 7, 16) AS key_hash, sum(in_row + outside) AS bytes \
       FROM placed WHERE database = 16388 AND kind <> 0 GROUP BY 1, 2 \
     ) SELECT coalesce(sum(in_row), 0)::bigint, coalesce(sum(outside), 0)::bigint, \
       (SELECT coalesce(sum(octet_length(data) / 1996 * 2080 + 2080), 0) FROM tercet.piece)::bigint, \
       (coalesce(sum(in_row + outside + in_pieces) FILTER (WHERE is_counted), 0) + ( \
         SELECT coalesce(sum(least(o.bytes, 4 * coalesce((SELECT outer_len FROM tercet.entry AS e \
           WHERE e.partition = o.partition AND e.key_hash = o.key_hash AND e.kind > 0), 0))), 0) FROM owners AS o))::bigint, \
       count(*) FILTER (WHERE is_counted), coalesce(sum(size) FILTER (WHERE is_counted), 0)::bigint \
     FROM placed";

/// Returns the SQL expression for the size of an area's file, in bytes.
pub(super) fn file_bytes(area: Area) -> &'static str {
    match area {
        Area::Rows => "pg_relation_size('tercet.entry')",
        Area::Values => {
            "(SELECT pg_total_relation_size(reltoastrelid) FROM pg_class WHERE oid = 'tercet.entry'::regclass)"
        }
        Area::Pieces => "pg_total_relation_size('tercet.piece')",
    }
}

fn numbers<const N: usize>(row: Option<&Row>) -> Result<[u64; N], StoreError> {
    let mut numbers = [0; N];
    for (column, number) in numbers.iter_mut().enumerate() {
        *number = size_at(row, column)?;
    }
    Ok(numbers)
}

/// Returns the query for the size of each [`Area`], of the indexes, and of the other files.
fn file_sizes() -> String {
    format!(
        "SELECT {}, pg_indexes_size('tercet.entry'), coalesce(sum(pg_total_relation_size(name)), 0)::bigint \
         FROM unnest('{{tercet.tail, tercet.redo, tercet.journal, tercet.partition, tercet.key_count, \
           tercet.key_count_change, tercet.identity, tercet.proof, tercet.witness, tercet.conflict}}'::regclass[]) AS name",
        Area::ALL.map(file_bytes).join(", ")
    )
}

/// Measures a schema without a session. The keys that are only in the redo log are not counted.
pub(super) async fn from_outside(client: &Client, timeout: Duration) -> Result<Sizes, StoreError> {
    let ask = async |sql: String| within(timeout, client.query_opt(&sql, &[])).await;
    let [rows, values, pieces, indexes, rest] = numbers(ask(file_sizes()).await?.as_ref())?;
    let [keys, bytes] = numbers(ask(count::totals()).await?.as_ref())?;
    let files = Files { areas: [rows, values, pieces], indexes, rest };
    Ok(Sizes { files, counted: Counted { keys, bytes }, written: 0 })
}

/// Measures the schema's files. The redo log's rows count twice, since they will reach the table even after all writes
/// have stopped.
pub(super) async fn files(session: &Session) -> Result<Files, StoreError> {
    let [rows, values, pieces, indexes, rest] = numbers(query(session, &file_sizes(), &[]).await?.first())?;
    let logged = limit::logged_bytes(&session.redo.memtable());
    Ok(Files { areas: [rows, values, pieces], indexes, rest: rest + logged })
}

pub(super) async fn journal_bytes(session: &Session) -> Result<u64, StoreError> {
    let [bytes] =
        numbers(query(session, "SELECT pg_total_relation_size('tercet.journal')", &[]).await?.first())?;
    Ok(bytes)
}

/// Reads the totals of the key counters.
pub(super) async fn counted(session: &Session) -> Result<Counted, StoreError> {
    let [keys, bytes] = numbers(query(session, &count::totals(), &[]).await?.first())?;
    Ok(Counted { keys, bytes })
}

/// Reads the lengths of all live rows. `client` must have no time limit.
pub(super) async fn live_rows(client: &Client) -> Result<Survey, StoreError> {
    let row = within(BULK_TIMEOUT, client.query_one(SURVEY, &[])).await?;
    let [rows, values, pieces, key_bytes, keys, bytes] = numbers(Some(&row))?;
    Ok(Survey { areas: [rows, values, pieces], key_bytes, counted: Counted { keys, bytes } })
}
