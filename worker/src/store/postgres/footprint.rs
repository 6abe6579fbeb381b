//! Estimates how much of the tables' files the rows take, and how much is room that deletions have left.
//!
//! PostgreSQL can tell that only through extensions or by reading every block. So the clients' keys are taken from the
//! key counters, and all other rows from a sample of blocks.

use tercet_common::PARTITIONS;
use tokio_postgres::SimpleQueryMessage;

use super::super::StoreError;
use super::super::allowance::ROW_EXTRA_BYTES;
use super::columns::size_at;
use super::connect::within;
use super::count;
use super::pool::{Readers, Writers};
use super::vacuum::BULK_TIMEOUT;

/// The number of bytes of the table that are read for the sample. The same blocks are drawn each time, so they stay
/// cached.
const SAMPLE_BYTES: f64 = 2.0 * 1024.0 * 1024.0;
/// Rows never fill their blocks. One part in this many of their size is taken to be lost that way.
const SLACK_PARTS: u64 = 8;

const FILES: &str = "SELECT pg_relation_size('tercet.entry'), pg_total_relation_size('tercet.entry') \
     + pg_total_relation_size('tercet.piece') + pg_total_relation_size('tercet.tail')";
/// The tombstones and hidden keys in `$1` percent of the blocks: their number and their size.
const UNCOUNTED: &str = "SELECT count(*), coalesce(sum(160 + octet_length(key) \
       + coalesce(octet_length(value), 0) + coalesce(nullif(outer_len, octet_length(value)), 0)::float8), 0) \
     FROM tercet.entry TABLESAMPLE SYSTEM ($1::real) REPEATABLE (0) WHERE kind = 0 OR database >= 16384";

/// The bytes of pages and pieces beyond the length that their keys count with. Most of them wait for their deletion.
const UNUSED_PARTS: &str = "SELECT coalesce(sum(greatest(p.bytes - coalesce((SELECT outer_len FROM tercet.entry AS e \
         WHERE e.partition = p.partition AND e.key_hash = p.key_hash AND e.kind > 0), 0), 0)), 0) \
     FROM (SELECT partition, key_hash, sum(bytes) AS bytes FROM ( \
         SELECT partition, key_hash, octet_length(data) AS bytes FROM tercet.piece \
         UNION ALL SELECT partition, substr(key, 7, 16), octet_length(value) FROM tercet.entry \
         WHERE database = 16388 AND kind <> 0) AS parts GROUP BY 1, 2) AS p";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Footprint {
    /// The space that each partition's rows take, by its index. Empty until it has been measured.
    pub(super) partition_bytes: Vec<u64>,
    /// The room inside the files that new rows can take.
    pub(super) reusable_bytes: u64,
}

impl Footprint {
    /// Estimates each partition's size and the reusable space. `counted` has the bytes of the clients' keys in each
    /// partition, and `uncounted` those of all other rows together. Both are scaled down if they exceed `files`, the
    /// size of the tables' files.
    fn new(counted: &[u64], uncounted: u64, files: u64) -> Self {
        let each = counted.iter().map(|bytes| bytes.saturating_add(uncounted / u64::from(PARTITIONS)));
        let total = each.clone().fold(0, u64::saturating_add);
        let scale = if total > files { files as f64 / total as f64 } else { 1.0 };
        Self {
            partition_bytes: each.map(|bytes| (bytes as f64 * scale) as u64).collect(),
            reusable_bytes: files.saturating_sub(total.saturating_add(total / SLACK_PARTS)),
        }
    }
}

pub(super) async fn measure(readers: &Readers) -> Result<Footprint, StoreError> {
    let counted = count::by_partition(readers).await?;
    let with_extra = |(rows, bytes): (u64, u64)| bytes.saturating_add(rows.saturating_mul(ROW_EXTRA_BYTES));
    let sizes = readers.query(FILES, &[]).await?;
    let (table, files) = (size_at(sizes.first(), 0)?, size_at(sizes.first(), 1)?);
    let share = (SAMPLE_BYTES / table as f64).min(1.0);
    let sample = readers.query(UNCOUNTED, &[&(100.0 * share as f32)]).await?;
    let sampled =
        sample.first().map_or((0, 0), |row| (row.get::<_, i64>(0) as u64, row.get::<_, f64>(1) as u64));
    let uncounted = (with_extra(sampled) as f64 / share) as u64;
    Ok(Footprint::new(&Vec::from_iter(counted.into_iter().map(with_extra)), uncounted, files))
}

/// The size of the keys together with what their deletion leaves behind for a while: tombstones, pages and pieces. So it
/// falls only when a vacuum can make room. The time that this takes grows with the number of pages.
pub(super) async fn occupied_bytes(writers: &Writers) -> Result<u64, StoreError> {
    let share = format!("least(1, {SAMPLE_BYTES}::float8 / greatest(pg_relation_size('tercet.entry'), 1))");
    let sql = format!(
        "SET LOCAL statement_timeout = 0; SELECT (({}) + ({UNUSED_PARTS}) + ( \
           SELECT coalesce(sum(tercet.size_of(key, value, outer_len)), 0) / {share} \
           FROM tercet.entry TABLESAMPLE SYSTEM (100 * {share}) REPEATABLE (0) WHERE kind = 0))::bigint",
        count::stored_bytes()
    );
    let _repair = writers.repair_turn().await;
    let client = writers.get().await?;
    let size = |answer: &SimpleQueryMessage| match answer {
        SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
        _ => None,
    };
    let answers = within(BULK_TIMEOUT, client.simple_query(&sql)).await?;
    answers.iter().find_map(size).ok_or_else(|| StoreError::Failed("the data has no size".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_take_no_more_than_their_files_and_the_rest_is_reusable() {
        let footprint = |files| {
            let Footprint { partition_bytes, reusable_bytes } = Footprint::new(&[590, 190], 10 * 1024, files);
            (partition_bytes, reusable_bytes)
        };
        assert_eq!(footprint(400), (vec![300, 100], 0));
        assert_eq!(footprint(900), (vec![600, 200], 0));
        assert_eq!(footprint(2_000), (vec![600, 200], 1_100));
    }
}
