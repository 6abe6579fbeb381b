//! Counts keys and their sizes from the counters that triggers keep (`tercet.key_count`).
//!
//! The counters know nothing of time, flushes or the memtable. Expired rows are subtracted through
//! their index. Database 0 of a partition is counted row by row until its flushed rows are deleted.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use tercet_common::{Database, KeyHash, PartitionId, UnixMillis};
use tokio_postgres::Row as Stored;

use super::super::size::size;
use super::super::{Count, Counts, StoreError};
use super::columns::{HashColumn, database_at, smallint, unsigned};
use super::connect::within;
use super::read::{NOT_FLUSHED, query};
use super::{Session, redo};

/// About how many rows of the memtable an estimate looks up in the table.
const SAMPLE_ROWS: usize = 256;

const DELTAS: &str = "SELECT unnest(added) AS counter, 1::bigint AS keys, unnest(added_bytes) AS bytes \
     FROM changes UNION ALL SELECT unnest(removed), -1, -unnest(removed_bytes) FROM changes";
const SIZE: &str = "tercet.size_of(e.key, e.value, e.outer_len)";

/// `$1` the partitions whose database 0 is counted row by row, `$2` the latest expiry that is over,
/// `$3` a byte for each partition: 0 if it is not wanted, 2 if it may hold flushed rows, else 1.
static COUNT: LazyLock<String> = LazyLock::new(|| {
    format!(
        "WITH changes AS (SELECT * FROM tercet.key_count_change), \
         counted AS ( \
           SELECT counter, sum(keys) AS keys, sum(bytes) AS bytes \
           FROM (SELECT * FROM tercet.key_count UNION ALL {DELTAS}) AS c \
           WHERE get_byte($3::bytea, counter / 2 % 1024) IN (1, CASE WHEN counter >= 2048 THEN 2 END) \
           GROUP BY counter HAVING sum(keys) > 0 \
         ), expired AS ( \
           SELECT tercet.counter_of(e.database, e.partition, 0) AS counter, count(*) AS keys, sum(e.size) AS bytes \
           FROM (SELECT DISTINCT (counter / 2 % 1024)::smallint AS id FROM counted WHERE counter % 2 = 1) AS p, \
           LATERAL (SELECT database, partition, {SIZE} AS size FROM tercet.entry AS e \
                    WHERE partition = p.id AND expires_at <= $2::bigint AND kind > 0 OFFSET 0) AS e \
           GROUP BY 1 \
         ), live AS ( \
           SELECT counter, c.keys - coalesce(x.keys, 0) AS keys, c.bytes - coalesce(x.bytes, 0) AS bytes \
           FROM counted AS c FULL JOIN expired AS x USING (counter) \
           UNION ALL SELECT tercet.counter_of(e.database, e.partition, e.expires_at), count(*), sum({SIZE}) \
           FROM tercet.entry AS e JOIN tercet.partition AS p ON p.id = e.partition \
           WHERE cardinality($1::smallint[]) > 0 AND e.partition = ANY ($1) AND e.database = 0 AND e.kind > 0 \
             AND (e.expires_at IS NULL OR e.expires_at > $2) AND {NOT_FLUSHED} GROUP BY 1 \
         ) SELECT (counter / 2048)::smallint, sum(keys)::bigint, sum(keys * (counter % 2))::bigint, \
           sum(bytes)::bigint \
         FROM live GROUP BY 1 HAVING sum(keys) > 0"
    )
});

/// Counts the live rows among `$1` partitions and `$2` hashes. `$3` as `$2` above.
static COUNT_SAMPLE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT e.database, count(*), count(e.expires_at), sum({SIZE})::bigint \
         FROM unnest($1::smallint[], $2::bytea[]) AS k (partition, hash), \
         LATERAL (SELECT * FROM tercet.entry WHERE partition = k.partition AND key_hash = k.hash LIMIT 1) AS e, \
         LATERAL (SELECT flush FROM tercet.partition WHERE id = e.partition LIMIT 1) AS p \
         WHERE e.kind > 0 AND (e.expires_at IS NULL OR e.expires_at > $3) AND {NOT_FLUSHED} GROUP BY 1"
    )
});

static FOLD: LazyLock<String> = LazyLock::new(|| {
    format!(
        "WITH changes AS (DELETE FROM tercet.key_count_change RETURNING *) \
         INSERT INTO tercet.key_count AS c SELECT counter, sum(keys), sum(bytes) FROM ({DELTAS}) AS d \
         GROUP BY counter HAVING sum(keys) <> 0 OR sum(bytes) <> 0 \
         ON CONFLICT (counter) DO UPDATE SET keys = c.keys + excluded.keys, bytes = c.bytes + excluded.bytes; \
         DELETE FROM tercet.key_count WHERE keys = 0"
    )
});

pub(super) async fn count(
    session: &Session,
    partitions: &[PartitionId],
    now: UnixMillis,
) -> Result<Counts, StoreError> {
    redo::settle(session, partitions).await?;
    count_table(session, partitions, now).await
}

async fn count_table(
    session: &Session,
    partitions: &[PartitionId],
    now: UnixMillis,
) -> Result<Counts, StoreError> {
    let (mut wanted, mut row_by_row) = (vec![0u8; PartitionId::all().count()], Vec::new());
    for id in partitions {
        let flush = session.purge.lock().unpurged(*id);
        wanted[id.index()] = 1 + u8::from(flush.is_some());
        // No put has the ballot of a flush, so nothing is left where the flush is the highest.
        if flush.is_some_and(|flush| session.ledger.lock().highest(*id) > flush) {
            row_by_row.push(smallint(*id));
        }
    }
    counts(&query(session, &COUNT, &[&row_by_row, &UnixMillis::latest_over(now).0, &wanted]).await?)
}

fn counts(rows: &[Stored]) -> Result<Counts, StoreError> {
    let count = |row: &Stored| {
        let [live, expiring, bytes] = [1, 2, 3].map(|column| unsigned(row.get(column)));
        Ok((database_at(row, 0)?, Count { live: live?, expiring: expiring?, bytes: bytes? }))
    };
    rows.iter().map(count).collect()
}

/// The table's count, corrected by what a sample of the memtable's rows will change.
pub(super) async fn estimate(
    session: &Session,
    partitions: &[PartitionId],
    now: UnixMillis,
) -> Result<Counts, StoreError> {
    let (mut ids, mut hashes) = (Vec::new(), Vec::new());
    let mut added = BTreeMap::<Database, Count>::new();
    let step = {
        let (memtable, purge) = (session.memtable.lock(), session.purge.lock());
        let step = partitions.iter().map(|id| memtable.len_of(*id)).sum::<usize>() / SAMPLE_ROWS + 1;
        let mut passed = 0;
        for id in partitions {
            // A partition's rows come in no order, so its first ones are as good as any.
            let share = (passed + memtable.len_of(*id)) / step - passed / step;
            passed += memtable.len_of(*id);
            let rows = memtable.since(memtable.now()).newest_from((*id, KeyHash([0; 16]))).take(share);
            for (hash, row) in rows.filter(|(_, row)| !row.key.database().is_hidden()) {
                ids.push(smallint(*id));
                hashes.push(HashColumn(hash.0));
                let count = added.entry(row.key.database()).or_default();
                if row.content.is_live(now) && !row.is_flushed_by(purge.flush_of(*id)) {
                    count.live += 1;
                    count.bytes += size(row);
                    count.expiring += u64::from(row.content.expires_at().is_some());
                }
            }
        }
        step as u64
    };
    let replaced =
        counts(&query(session, &COUNT_SAMPLE, &[&ids, &hashes, &UnixMillis::latest_over(now).0]).await?)?;
    let mut total = count_table(session, partitions, now).await?;
    for (database, added) in added {
        let (count, replaced) =
            (total.entry(database).or_default(), replaced.get(&database).copied().unwrap_or_default());
        count.live = (count.live + added.live * step).saturating_sub(replaced.live * step);
        count.bytes = (count.bytes + added.bytes * step).saturating_sub(replaced.bytes * step);
        count.expiring =
            (count.expiring + added.expiring * step).saturating_sub(replaced.expiring * step).min(count.live);
    }
    total.retain(|_, count| count.live > 0);
    Ok(total)
}

/// Moves the logged changes into the counters. The sum stays the same whatever the outcome is.
pub(super) async fn fold(session: &Session) -> Result<(), StoreError> {
    if query(session, "SELECT FROM tercet.key_count_change LIMIT 1", &[]).await?.is_empty() {
        return Ok(());
    }
    let _repair = session.repairs.acquire().await;
    let client = session.writers.get().await?;
    within(session.timeout, client.batch_execute(&FOLD)).await
}
