//! Checks the worker's own records, and rereads the files of all tables.

use std::time::Duration;

use futures_util::{TryStreamExt, pin_mut};

use super::super::{ScrubShare, StoreError};
use super::client::Client;
use super::connect::within;
use super::pool::Readers;
use super::{journal, redo};

/// The names of the worker's tables, as an array in SQL. `set_aside` comes first, because a rebuild writes to it while
/// it repairs the others.
pub(super) const NAMES: &str = "'{set_aside, identity, partition, hole, peer_position, witness, proof, entry, piece, \
    tail, redo, journal, key_count, key_count_change, conflict, schema_history, seal, notice}'::name[]";

/// The query for each table with its number of blocks. PostgreSQL 13 would read a whole table for any range of them.
pub(super) fn tables() -> String {
    format!(
        "SELECT name::text, coalesce(pg_relation_size('tercet.' || name), 0) / current_setting('block_size')::bigint \
         FROM unnest({NAMES}) WITH ORDINALITY AS t (name, nth) \
         WHERE current_setting('server_version_num')::int >= 140000 ORDER BY nth"
    )
}

/// Refuses a database in which every record would fail its checksum, because somebody has changed the columns of its
/// table or the function. That is no damage, and the records are right again once the change is undone.
pub(super) async fn check_definitions(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    for (table, columns) in
        [("identity", 14), ("partition", 10), ("hole", 4), ("peer_position", 3), ("witness", 5)]
    {
        let sql = format!(
            "SELECT WHERE tercet.checksum_of(jsonb_populate_record(NULL::tercet.{table}, '{{}}')) \
               = hashtextextended('({})' COLLATE \"C\", 0)",
            ",".repeat(columns - 1)
        );
        if within(timeout, client.query_opt(&sql, &[])).await?.is_none() {
            return Err(StoreError::Refused(format!(
                "the database must not be used: the columns of {schema}.{table} or the function {schema}.checksum_of \
                 have been changed. Undo that",
                schema = client.schema()
            )));
        }
    }
    Ok(())
}

/// The condition for the rows in a range of blocks.
pub(super) fn in_blocks(first: u64, last: u64) -> String {
    format!("ctid >= '({first},0)' AND ctid <= '({last},65535)'")
}

/// Returns the `ctid`s of the damaged rows of `table` that match the SQL condition `among`. In the tables of keys and
/// pieces, only damage that no repair can address counts.
pub(super) async fn damaged(
    client: &Client,
    table: &str,
    among: &str,
    timeout: Duration,
) -> Result<Vec<String>, StoreError> {
    let (columns, suspect) = match table {
        "journal" => (journal::COLUMNS, "true"),
        "redo" => ("seq, rows, checksum", "true"),
        "entry" | "piece" => ("0", "octet_length(key_hash) <> 16 OR partition NOT BETWEEN 0 AND 1023"),
        "identity" | "partition" | "hole" | "peer_position" | "witness" => {
            ("0", "checksum IS DISTINCT FROM tercet.checksum_of(t)")
        }
        // Never true, but the blocks have to be read.
        _ => ("0", "tableoid = 0"),
    };
    let sql = format!("SELECT {columns}, ctid::text FROM tercet.{table} AS t WHERE {among} AND ({suspect})");
    let rows = within(timeout, client.query_raw(&sql, [])).await?;
    pin_mut!(rows);
    let mut damaged = Vec::new();
    while let Some(row) = within(timeout, rows.try_next()).await? {
        if !(table == "journal" && journal::check(&row, 0).is_ok()
            || table == "redo" && redo::check(&row).is_ok())
        {
            damaged.push(row.get(row.len() - 1));
        }
    }
    Ok(damaged)
}

pub(super) async fn check(
    client: &Client,
    table: &str,
    among: &str,
    timeout: Duration,
) -> Result<(), StoreError> {
    match damaged(client, table, among, timeout).await?.len() {
        0 => Ok(()),
        rows => Err(StoreError::Broken(
            format!("{rows} rows of {}.{table} fail their checksums", client.schema()).into(),
        )),
    }
}

/// Reads a share of the blocks of each table, also those that hold no live row.
pub(super) async fn check_files(readers: &Readers, share: ScrubShare) -> Result<(), StoreError> {
    let ScrubShare { nth, of, .. } = share;
    for table in readers.query(&tables(), &[]).await? {
        let [first, end] =
            [nth, nth + 1].map(|nth| table.get::<_, i64>(1).cast_unsigned() * nth as u64 / of as u64);
        if first < end {
            check(&*readers.get().await?, table.get(0), &in_blocks(first, end - 1), readers.timeout).await?;
        }
    }
    Ok(())
}
