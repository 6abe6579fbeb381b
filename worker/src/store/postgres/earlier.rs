//! Code that only earlier releases and their stored formats need. [`tercet_common::earlier`] explains their bodies.

use std::time::Duration;

use bytes::Bytes;
use tercet_common::body::PIECE_BYTES;
use tercet_common::{Body, Piece};
use tokio_postgres::types::ToSql;

use super::super::{PieceOf, RowAddress, StoreError};
use super::bodies::{id_column, id_of};
use super::client::Client;
use super::columns::{HashColumn, RowColumns, signed, smallint};
use super::connect::within;
use super::migrate::event_triggers_path;
use super::pool::Readers;
use crate::config::SchemaName;

/// Reads from a large value of format 1, which lies inside its row: `$3` incarnation and `$4` seq of its ballot, `$5`
/// its length, `$6` the first byte, from 1, and `$7` how many.
const READ_INLINE: &str = "SELECT substr(value, $6::integer, $7::integer) FROM tercet.entry \
     WHERE partition = $1::smallint AND key_hash = $2::bytea AND incarnation = $3::bigint AND seq = $4::bigint \
       AND octet_length(value) = $5::integer";

/// Reads from a body of format 2 that was made by appending: `$3` its file, `$4` the first byte and `$5` the end, both
/// within one piece, `$6` the body's length. Returns the offset of the bytes found, the bytes, and
/// the id of the append that ends at that length.
const READ_GROWN: &str = "SELECT min(b.start), string_agg(b.data, '' ORDER BY b.start), \
       (SELECT t.body FROM tercet.tail AS t WHERE t.partition = $1 AND t.key_hash = $2 AND t.root = $3 \
          AND t.start < $6::bigint ORDER BY t.start DESC LIMIT 1) \
     FROM (SELECT p.nth * 524288::bigint AS start, p.data FROM tercet.piece AS p \
         WHERE p.partition = $1::smallint AND p.key_hash = $2::bytea AND p.body = $3::bytea \
           AND p.nth = ($4::bigint / 524288)::integer AND p.nth * 524288::bigint + octet_length(p.data) > $4 \
       UNION ALL SELECT t.start, t.data FROM tercet.tail AS t \
         WHERE t.partition = $1 AND t.key_hash = $2 AND t.root = $3 AND t.start < $5::bigint AND t.start >= coalesce( \
           (SELECT max(f.start) FROM tercet.tail AS f \
            WHERE f.partition = $1 AND f.key_hash = $2 AND f.root = $3 AND f.start <= $4), 0)) AS b";

/// The query for a file of the key that holds a whole body of format 2. It passes all files of the key. `$3` is the
/// body's name, `$4` the name of its copy, and `$5` its length. The file that the key's row names comes first, because
/// it is not about to be deleted.
const FILE: &str = "SELECT f.root FROM (SELECT body AS root, \
         sum(octet_length(data)) FILTER (WHERE nth >= 0 AND nth * 524288::bigint < $5::bigint) AS len \
       FROM tercet.piece WHERE partition = $1::smallint AND key_hash = $2::bytea GROUP BY body) AS f \
     WHERE f.root IN ($3::bytea, $4::bytea) AND f.len = $5::bigint \
       OR (SELECT t.body = $3 AND t.start + octet_length(t.data) = $5 FROM tercet.tail AS t \
           WHERE t.partition = $1 AND t.key_hash = $2 AND t.root = f.root AND t.start < $5 \
           ORDER BY t.start DESC LIMIT 1) \
     ORDER BY f.root = (SELECT substr(e.body, 1, 16) FROM tercet.entry AS e \
       WHERE e.partition = $1 AND e.key_hash = $2) DESC LIMIT 1";

/// The condition that `tercet serve` has last run on this data in another database than the row `d` of `pg_database`.
/// Release 0.8.0 records no home, but its note to the standbys begins with the OID of its database.
pub(super) const IS_KNOWN_COPY: &str = "coalesce(substring(obj_description(to_regclass('tercet.proof_pkey'), 'pg_class') \
     FROM '^[0-9]+(?=/)') <> d.oid::text, false)";

/// Returns the condition that a row of `pg_stat_activity` is a connection of a worker of release 0.7 or earlier, which
/// takes no lock to mark it. Such a connection has a worker's name or, if a pooler has replaced that, is writing the
/// journal. It may outlive its process, and must not commit after an upgraded worker has read the database.
///
/// Those releases knew only the default schema, whose workers still have such names. So no other store may end them.
pub(super) fn is_unmarked_worker(schema: &SchemaName) -> &'static str {
    const IN_DEFAULT_SCHEMA: &str = "application_name ~ '^tercet [0-9a-f]{16} ' \
         OR usename = current_user AND pid IN (SELECT pid FROM pg_locks \
           WHERE relation = to_regclass('tercet.journal') AND mode = 'RowExclusiveLock')";
    if schema.is_default() { IN_DEFAULT_SCHEMA } else { "false" }
}

/// The statement that deletes those of the given rows that have no header checksum. Such a row is from before release
/// 0.4, and so older than any logged row that has a checksum, whatever ballot it claims.
const DELETE_UNCHECKED: &str = "DELETE FROM tercet.entry WHERE header_checksum IS NULL \
     AND (partition, key_hash) IN (SELECT * FROM unnest($1::smallint[], $2::bytea[]))";

/// Reads a piece of a large value of format 1, which lies inside its row.
pub(super) async fn read_in_row(readers: &Readers, at: PieceOf) -> Result<Option<Piece>, StoreError> {
    let PieceOf { place, body, nth } = at;
    let (partition, hash) = (smallint(place.0), HashColumn(place.1.0));
    let number = |n: u64| i32::try_from(n).unwrap_or(i32::MAX);
    let (first, len, whole) = (number(body.piece(nth).start + 1), PIECE_BYTES as i32, number(body.len));
    let (incarnation, seq) = (signed(body.id.incarnation.0)?, signed(body.id.seq)?);
    let params: [&(dyn ToSql + Sync); 7] = [&partition, &hash, &incarnation, &seq, &whole, &first, &len];
    let found = readers.query(READ_INLINE, &params).await?;
    Ok(found.first().map(|value| Bytes::copy_from_slice(value.get(0)).into()))
}

/// Reads a piece of a body of format 2 that was made by appending.
pub(super) async fn read_grown(
    readers: &Readers,
    PieceOf { place, body, nth }: PieceOf,
) -> Result<Option<Piece>, StoreError> {
    let (partition, hash, root) = (smallint(place.0), HashColumn(place.1.0), id_column(body.root));
    let piece = body.piece(nth);
    let (first, end, len) = (signed(piece.start)?, signed(piece.end)?, signed(body.len)?);
    let params: [&(dyn ToSql + Sync); 6] = [&partition, &hash, &root, &first, &end, &len];
    let found = readers.query(READ_GROWN, &params).await?;
    let Some(found) = found.first() else { return Ok(None) };
    let (start, bytes): (Option<i64>, Option<&[u8]>) = (found.get(0), found.get(1));
    let is_it = found.get::<_, Option<HashColumn>>(2) == Some(id_column(body.id));
    let wanted = start.filter(|start| is_it && *start <= first).map(|start| (first - start) as usize);
    let wanted = wanted.and_then(|offset| bytes?.get(offset..offset + (end - first) as usize));
    Ok(wanted.map(|bytes| Bytes::copy_from_slice(bytes).into()))
}

/// Looks for a file that holds all of `body`, a log of format 2. Returns the body with that file as its root.
pub(super) async fn find_log(
    readers: &Readers,
    place: RowAddress,
    body: Body,
) -> Result<Option<Body>, StoreError> {
    let (partition, hash, id) = (smallint(place.0), HashColumn(place.1.0), id_column(body.id));
    let (copy, len) = (id_column(body.id.copy()), signed(body.len)?);
    let found = readers.query(FILE, &[&partition, &hash, &id, &copy, &len]).await?;
    Ok(found.first().map(|file| Body { root: id_of(file.get(0)), ..body }))
}

/// Deletes the stored versions of these rows' keys that are from before release 0.4.0. Returns whether there were any.
pub(super) async fn delete_unchecked(
    client: &Client,
    rows: &RowColumns<'_>,
    timeout: Duration,
) -> Result<bool, StoreError> {
    Ok(within(timeout, client.execute(DELETE_UNCHECKED, &[&rows.partition, &rows.hash])).await? > 0)
}

/// Whether migrations are due that write in proportion to the data, as for the formats 1 to 3. The last such migration
/// is number 13, which creates `tercet.size_of`. The later ones need almost no space, so they may run on a disk
/// that is nearly full.
pub(super) async fn has_bulk_migrations(client: &Client, timeout: Duration) -> Result<bool, StoreError> {
    const ARE_DUE: &str = "SELECT to_regclass('tercet.entry') IS NOT NULL \
        AND to_regprocedure('tercet.size_of(bytea, bytea, bigint)') IS NULL";
    Ok(within(timeout, client.query_one(ARE_DUE, &[])).await?.get(0))
}

/// The object in whose comment release 0.8.0 keeps the note of a sole worker, for the processes that stand by.
const NOTE_PLACE: &str = "tercet.proof_pkey";
/// The expression for the first word of that comment, which names the database and the run of its server.
const NOTE_ORIGIN: &str = "(SELECT format('%s/%s ', oid, extract(epoch FROM pg_postmaster_start_time())) \
     FROM pg_database WHERE datname = current_database())";

/// Returns the expression for the note of a holder of release 0.8.0. It is NULL in a copy of the database.
pub(super) fn note() -> String {
    format!(
        "(SELECT substr(comment, strpos(comment, ' ') + 1) \
         FROM obj_description(to_regclass('{NOTE_PLACE}'), 'pg_class') AS comment WHERE starts_with(comment, {NOTE_ORIGIN}))"
    )
}

/// Leaves a note for standbys of release 0.8.0, so that they forward their clients until they are replaced.
pub(super) async fn publish(client: &Client, note: &str, timeout: Duration) -> Result<(), StoreError> {
    let origin: String =
        within(timeout, client.query_one(&format!("SELECT {NOTE_ORIGIN}"), &[])).await?.get(0);
    let comment = format!("COMMENT ON INDEX {NOTE_PLACE} IS '{origin}{}'", note.replace('\'', "''"));
    within(timeout, client.batch_execute(&format!("{}; {comment}", event_triggers_path!(local)))).await
}
