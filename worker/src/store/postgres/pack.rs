//! Moves the live rows of an [area](Area) to the beginning of its file, since a vacuum can give back only a file's empty
//! end.
//!
//! `VACUUM FULL` would do that with a lock that stops every client and `pg_dump`, and with a second copy of the table.
//! These statements are ordinary updates that change no value. After a vacuum, PostgreSQL puts new versions into the first
//! free space of a file. The statements skip locked rows, so they cannot deadlock with a commit.

use tercet_scheduler::Job;
use tokio_postgres::types::ToSql;

use super::super::StoreError;
use super::super::allowance::{Area, Packing};
use super::Session;
use super::columns::{size_at, unsigned};
use super::commit::{Failure, committing};
use super::fence::is_not_replaced;
use super::read::query;
use super::records::in_blocks;
use super::survey::file_bytes;

const BLOCK_BYTES: u64 = 8_192;
/// The number of a table's blocks that one statement covers.
const STRETCH_BLOCKS: u64 = 32;
/// The bytes of values after which a statement takes no further one. Commits may have to wait for its rows.
const STATEMENT_BYTES: u64 = 2 << 20;
/// Packed rows are expected to need one part in this many more than their survey says.
const SLACK_PARTS: u64 = 16;

/// The progress of one [`Packing`].
pub(super) struct Packer {
    packing: Packing,
    /// The blocks of the table that have not been covered yet. They are taken from the end.
    blocks: std::ops::Range<u64>,
    /// The first transaction id after the start. Rows that were written since then are in their place.
    first_xid: String,
}

impl Packer {
    pub(super) async fn new(session: &Session, packing: Packing) -> Result<Self, StoreError> {
        let sql = format!(
            "SELECT pg_relation_size('{}'), pg_snapshot_xmax(pg_current_snapshot())::xid::text",
            table(packing.area)
        );
        let found = query(session, &sql, &[]).await?;
        let found = found.first().ok_or_else(|| StoreError::Failed("the table has no size".to_owned()))?;
        // Nothing tells where in their file the values outside the rows lie, so all of them are moved.
        let kept_bytes = match packing.area {
            Area::Rows => packing.live_bytes + packing.live_bytes / SLACK_PARTS,
            Area::Values | Area::Pieces => 0,
        };
        let blocks = kept_bytes / BLOCK_BYTES..size_at(Some(found), 0)? / BLOCK_BYTES;
        Ok(Self { packing, blocks, first_xid: found.get(1) })
    }

    /// Moves as many rows as fit into the free space. Returns whether more are to be moved after a vacuum.
    pub(super) async fn move_batch(&mut self, session: &Session) -> Result<bool, StoreError> {
        let mut moved = 0;
        while !self.blocks.is_empty() && moved < self.packing.batch_bytes {
            let first = self.blocks.end.saturating_sub(STRETCH_BLOCKS).max(self.blocks.start);
            let stretch = in_blocks(first, self.blocks.end - 1);
            let (bytes, is_done) = match self.packing.area {
                Area::Rows => {
                    run(session, &move_rows(&stretch), &[]).await?;
                    ((self.blocks.end - first) * BLOCK_BYTES, true)
                }
                Area::Values => self.move_values(session, "value", &stretch).await?,
                Area::Pieces => self.move_values(session, "data", &stretch).await?,
            };
            moved += bytes;
            if is_done {
                self.blocks.end = first;
            }
            if bytes > 0 && self.has_grown(session).await? {
                return Ok(false);
            }
        }
        Ok(!self.blocks.is_empty())
    }

    /// Writes some long values in `column` of the rows in `stretch` again. Returns their bytes, and whether they were the
    /// last. The concatenation makes a copy, without which PostgreSQL would keep the stored chunks.
    ///
    /// Values inside their rows must stay, or the other area's file would grow. Only their stored size includes a header.
    async fn move_values(
        &self,
        session: &Session,
        column: &str,
        stretch: &str,
    ) -> Result<(u64, bool), StoreError> {
        let (table, is_not_replaced) = (table(self.packing.area), is_not_replaced!());
        let sql = format!(
            "WITH long AS ( \
               SELECT ctid AS at, sum(octet_length({column})) OVER (ORDER BY ctid) - octet_length({column}) AS before \
               FROM {table} WHERE {stretch} AND pg_column_size({column}) <= octet_length({column}) \
                 AND age(xmin) NOT BETWEEN 0 AND age($1::text::xid) \
             ) UPDATE {table} SET {column} = {column} || ''::bytea WHERE ctid = ANY (ARRAY( \
                 SELECT ctid FROM {table} WHERE ctid = ANY (ARRAY(SELECT at FROM long WHERE before < {STATEMENT_BYTES})) \
                 FOR UPDATE SKIP LOCKED)) AND {is_not_replaced} \
             RETURNING octet_length({column})::bigint"
        );
        let moved = run(session, &sql, &[&self.first_xid]).await?;
        let bytes = unsigned(moved.iter().map(|row| row.get::<_, i64>(0)).sum())?;
        Ok((bytes, bytes < STATEMENT_BYTES))
    }

    async fn has_grown(&self, session: &Session) -> Result<bool, StoreError> {
        let found = query(session, &format!("SELECT {}", file_bytes(self.packing.area)), &[]).await?;
        Ok(size_at(found.first(), 0)? > self.packing.file_bytes_max)
    }
}

fn table(area: Area) -> &'static str {
    match area {
        Area::Rows | Area::Values => "tercet.entry",
        Area::Pieces => "tercet.piece",
    }
}

/// Returns the statement that moves the rows in `stretch` out of it. An update keeps a row in its block while that has
/// room, so it is repeated until the block is full of the transaction's own versions. No block holds 64 rows.
fn move_rows(stretch: &str) -> String {
    let is_not_replaced = is_not_replaced!();
    format!(
        "DO $$ DECLARE staying tid[] := ARRAY( \
           SELECT ctid FROM tercet.entry WHERE {stretch} AND {is_not_replaced} FOR UPDATE SKIP LOCKED); \
         BEGIN FOR attempt IN 1..64 LOOP \
           EXIT WHEN cardinality(staying) = 0; \
           WITH moved AS (UPDATE tercet.entry SET seq = seq WHERE ctid = ANY (staying) RETURNING ctid) \
           SELECT ARRAY(SELECT ctid FROM moved WHERE {stretch}) INTO staying; \
         END LOOP; END $$"
    )
}

/// Runs a statement that moves rows. Purges and changes find their rows by `ctid`, and would take one that has moved for
/// one that a client has overwritten. So none runs meanwhile, and the statement must not commit late.
async fn run(
    session: &Session,
    sql: &str,
    params: &[&(dyn ToSql + Sync)],
) -> Result<Vec<tokio_postgres::Row>, StoreError> {
    let _step = session.scheduler.step(Job::Vacuum).await;
    let _no_purge = session.purger.turn().await;
    let _no_change = session.monitor.row_addresses.write().await;
    let client = session.writers.get().await?;
    match committing(session, client.query(sql, params)).await {
        Ok(rows) => Ok(rows),
        Err(Failure::Aborted(error)) => Err(error),
        Err(Failure::Unknown(error)) => {
            drop(super::pool::Pooled::take(client));
            Err(error)
        }
    }
}
