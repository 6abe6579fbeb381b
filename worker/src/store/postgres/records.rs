//! Checks the worker's own records, and rereads the files of all tables.

use std::time::Duration;

use futures_util::{TryStreamExt, pin_mut};
use tokio_postgres::Client;

use super::super::{Share, StoreError};
use super::connect::within;
use super::read::query;
use super::{Session, journal, redo};

/// Each table with its number of blocks. PostgreSQL 13 would read a whole table for any range of them.
pub(super) const TABLES: &str = "SELECT c.relname::text, pg_relation_size(c.oid) / current_setting('block_size')::bigint \
    FROM unnest('{tercet.identity, tercet.partition, tercet.hole, tercet.peer_position, tercet.witness, tercet.proof, \
      tercet.entry, tercet.piece, tercet.tail, tercet.redo, tercet.journal, tercet.key_count, tercet.key_count_change, \
      tercet.conflict, tercet.schema_history}'::regclass[]) AS t (id) JOIN pg_class AS c ON c.oid = t.id \
    WHERE current_setting('server_version_num')::int >= 140000";

/// The condition for the rows in a range of blocks.
pub(super) fn in_blocks(first: u64, last: u64) -> String {
    format!("ctid >= '({first},0)' AND ctid <= '({last},65535)'")
}

/// The `ctid`s of the damaged rows among these. Of keys' rows and pieces, only those count that no repair can address.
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
    let rows = within(timeout, client.query_raw(&sql, std::iter::empty::<i64>())).await?;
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
        rows => Err(StoreError::Broken(format!("{rows} rows of tercet.{table} fail their checksums"))),
    }
}

/// Reads a share of the blocks of each table, also those that hold no live row.
pub(super) async fn check_files(session: &Session, Share { nth, of, .. }: Share) -> Result<(), StoreError> {
    for table in query(session, TABLES, &[]).await? {
        let [first, end] =
            [nth, nth + 1].map(|nth| table.get::<_, i64>(1).cast_unsigned() * nth as u64 / of as u64);
        if first < end {
            check(&*session.readers.get().await?, table.get(0), &in_blocks(first, end - 1), session.timeout)
                .await?;
        }
    }
    Ok(())
}
