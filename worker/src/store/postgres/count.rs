//! Counts keys and their sizes from the counters that triggers keep (`tercet.key_count`).
//!
//! The counters know nothing of time, flushes or the memtable. Expired rows are subtracted through
//! their index. Database 0 of a partition is counted row by row until its flushed rows are deleted.
//! Keys that are in the memtable are subtracted too, and counted there. The result for each partition is
//! [remembered](super::super::memo::Tally).
//!
//! An estimate reads a bounded number of rows, however many have expired or wait in the memtable.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tercet_common::{Database, Databases, KeyHash, PARTITIONS, PartitionId, RowId, UnixMillis};
use tokio::sync::{Mutex, Notify};
use tokio_postgres::SimpleQueryMessage;

use super::super::memo::{Sums, Tally};
use super::super::size::size;
use super::super::{KeyCount, KeyCounts, StoreError};
use super::Session;
use super::client::Client;
use super::columns::{HashColumn, database_at, partition_id, smallint, unsigned};
use super::connect::{first_text, within};
use super::pool::Readers;
use super::purge::Purge;
use super::read::{NOT_FLUSHED, query};

/// About how many rows of the memtable an estimate looks up in the table.
const SAMPLE_ROWS: usize = 256;
/// About how many expired rows an estimate counts. Each partition gets its share of them by its number of keys with an
/// expiry, and at least [`SAMPLE_ROWS_MIN`].
const EXPIRED_ROWS_COUNTED: i64 = 4_096;
const SAMPLE_ROWS_MIN: i64 = 4;
/// The number of applied rows after which the logged changes of the key counters are folded into them at once. Every
/// count has to read the changes that are not folded.
const UNFOLDED_MAX: u64 = 10_000;
/// How long a correction of the key counters may wait for its turn, and how long it may then run. Both together are
/// well below the timeout of a scrub's request.
const CORRECTION_TIMEOUT: Duration = Duration::from_secs(4);

const DELTAS: &str = "SELECT unnest(added) AS counter, 1::bigint AS keys, unnest(added_bytes) AS bytes \
     FROM changes UNION ALL SELECT unnest(removed), -1, -unnest(removed_bytes) FROM changes";
const ADD_UP: &str = "GROUP BY counter HAVING sum(keys) <> 0 OR sum(bytes) <> 0 \
     ON CONFLICT (counter) DO UPDATE SET keys = c.keys + excluded.keys, bytes = c.bytes + excluded.bytes";
const SIZE: &str = "tercet.size_of(e.key, e.value, e.outer_len)";

/// The statement that counts the live keys in the table, by partition and database. Its parameters are: `$1` the
/// partitions whose database 0 is counted row by row, `$2` the latest expiry that is over, `$3` a byte for each
/// partition: 0 if it is not wanted, 2 if it may hold flushed rows, else 1. The rows of `$4` partitions and `$5`
/// hashes are subtracted `$6` times. A result without a database has a partition's next expiry.
///
/// `$7` limits the expired rows that are counted; NULL means all. A partition that has more than its share of them is
/// *sampled*: its first rows by hash show what part of its keys has expired. Its next expiry is given as `$2`, so that
/// the result is never reused. A sample never makes a database with live keys look empty, since flushes choose their
/// spares by such counts.
static COUNT: LazyLock<String> = LazyLock::new(|| {
    format!(
        "WITH changes AS (SELECT * FROM tercet.key_count_change), \
         counted AS ( \
           SELECT counter, sum(keys) AS keys, sum(bytes) AS bytes \
           FROM (SELECT * FROM tercet.key_count UNION ALL {DELTAS}) AS c \
           WHERE get_byte($3::bytea, counter / 2 % 1024) IN (1, CASE WHEN counter >= 2048 THEN 2 END) \
           GROUP BY counter HAVING sum(keys) > 0 \
         ), expiring AS ( \
           SELECT (counter / 2 % 1024)::smallint AS id, \
             {SAMPLE_ROWS_MIN} + ($7::bigint * sum(keys) / sum(sum(keys)) OVER ())::bigint AS quota \
           FROM counted WHERE counter % 2 = 1 GROUP BY 1 \
         ), expired AS ( \
           SELECT p.id, p.quota, tercet.counter_of(e.database, p.id, 0) AS counter, count(*) AS keys, sum(e.size) AS bytes \
           FROM expiring AS p, \
           LATERAL (SELECT database, {SIZE} AS size FROM tercet.entry AS e \
                    WHERE partition = p.id AND expires_at <= $2::bigint AND kind > 0 \
                    ORDER BY expires_at LIMIT p.quota) AS e \
           GROUP BY 1, 2, 3 \
         ), sampled AS ( \
           SELECT id, quota, (SELECT expires_at FROM tercet.entry WHERE partition = id AND expires_at > $2 \
                              ORDER BY expires_at LIMIT 1) IS NOT NULL AS has_live \
           FROM expired GROUP BY 1, 2 HAVING sum(keys) = quota \
         ), shares AS ( \
           SELECT tercet.counter_of(e.database, p.id, 0) AS counter, avg((e.expires_at <= $2)::int) AS expired, \
             max(p.has_live::int) AS live_min \
           FROM sampled AS p, \
           LATERAL (SELECT database, expires_at FROM tercet.entry \
                    WHERE partition = p.id ORDER BY key_hash LIMIT 2 * p.quota) AS e \
           WHERE e.expires_at IS NOT NULL GROUP BY 1 \
         ), live AS ( \
           SELECT counter, c.keys - greatest(x.keys, least(round(c.keys * s.expired), c.keys - s.live_min), 0) AS keys, \
             c.bytes - greatest(x.bytes, round(c.bytes * s.expired), 0) AS bytes \
           FROM counted AS c FULL JOIN expired AS x USING (counter) FULL JOIN shares AS s USING (counter) \
           UNION ALL SELECT tercet.counter_of(e.database, e.partition, e.expires_at), count(*), sum({SIZE}) \
           FROM tercet.entry AS e JOIN tercet.partition AS p ON p.id = e.partition \
           WHERE cardinality($1::smallint[]) > 0 AND e.partition = ANY ($1) AND e.database = 0 AND e.kind > 0 \
             AND (e.expires_at IS NULL OR e.expires_at > $2) AND {NOT_FLUSHED} GROUP BY 1 \
           UNION ALL SELECT tercet.counter_of(e.database, e.partition, e.expires_at), -$6::bigint, -$6 * {SIZE} \
           FROM (SELECT unnest($4::smallint[]), unnest($5::bytea[])) AS k (partition, hash), \
           LATERAL (SELECT * FROM tercet.entry WHERE partition = k.partition AND key_hash = k.hash LIMIT 1) AS e \
           WHERE e.kind > 0 AND (e.expires_at IS NULL OR e.expires_at > $2) \
             AND (e.database <> 0 OR get_byte($3, e.partition) = 1 OR e.partition = ANY ($1) \
               AND (SELECT {NOT_FLUSHED} FROM tercet.partition AS p WHERE p.id = e.partition)) \
         ) SELECT (counter / 2 % 1024)::smallint, (counter / 2048)::smallint, sum(keys)::bigint, \
           sum(keys * (counter % 2))::bigint, sum(bytes)::bigint \
         FROM live WHERE keys IS NOT NULL GROUP BY 1, 2 \
         UNION ALL SELECT id, NULL, $2, NULL, NULL FROM sampled \
         UNION ALL SELECT p.id, NULL, e.expires_at, NULL, NULL \
         FROM (SELECT id FROM expiring UNION SELECT unnest($1) EXCEPT SELECT id FROM sampled) AS p, \
         LATERAL (SELECT expires_at FROM tercet.entry \
                  WHERE partition = p.id AND expires_at > $2 ORDER BY expires_at LIMIT 1) AS e"
    )
});

static FOLD: LazyLock<String> = LazyLock::new(|| {
    format!(
        "WITH changes AS (DELETE FROM tercet.key_count_change RETURNING *) \
         INSERT INTO tercet.key_count AS c SELECT counter, sum(keys), sum(bytes) FROM ({DELTAS}) AS d {ADD_UP}; \
         DELETE FROM tercet.key_count WHERE keys = 0"
    )
});

/// Returns the statement that corrects a partition's key counters by their difference from its rows. Both are read
/// in one snapshot, so writes may go on.
fn correction(partition: u16) -> String {
    format!(
        "WITH changes AS (SELECT * FROM tercet.key_count_change) \
         INSERT INTO tercet.key_count AS c SELECT counter, -sum(keys), -sum(bytes) FROM ( \
           SELECT * FROM tercet.key_count UNION ALL {DELTAS} \
           UNION ALL SELECT tercet.counter_of(e.database, e.partition, e.expires_at), -1, -{SIZE} \
           FROM tercet.entry AS e WHERE e.partition = {partition} AND e.kind > 0 AND e.database < 16384 \
         ) AS d WHERE (counter >> 1) & 1023 = {partition} {ADD_UP}"
    )
}

pub(super) async fn count(
    session: &Session,
    partitions: &[PartitionId],
    except: &BTreeSet<RowId>,
    now: UnixMillis,
) -> Result<KeyCounts, StoreError> {
    count_sample(session, partitions, except, Recount::new(now, 1, None)).await
}

pub(super) async fn estimate(
    session: &Session,
    partitions: &[PartitionId],
    now: UnixMillis,
) -> Result<KeyCounts, StoreError> {
    let logged: usize = {
        let memtable = session.redo.memtable();
        partitions.iter().map(|id| memtable.len_of(*id)).sum()
    };
    let recount = Recount::new(now, logged / SAMPLE_ROWS + 1, Some(EXPIRED_ROWS_COUNTED));
    count_sample(session, partitions, &BTreeSet::new(), recount).await
}

/// Counts the table, and one in `recount.step` of the memtable's rows.
async fn count_sample(
    session: &Session,
    partitions: &[PartitionId],
    except: &BTreeSet<RowId>,
    mut recount: Recount,
) -> Result<KeyCounts, StoreError> {
    let mut total = Total::default();
    let (now, over, step) = (recount.now, UnixMillis::latest_over(recount.now), recount.step as usize);
    let read_at = {
        let (memtable, purge, memo) = (session.redo.memtable(), session.purger.state(), session.memo.lock());
        let (view, mut passed) = (memtable.since(memtable.now()), 0);
        for &id in partitions {
            let excepted = except.range(RowId::start_of(id)..).take_while(|row| row.partition == id);
            let mut without: Vec<_> = excepted.map(|row| row.hash).collect();
            if view.has_any(id, Databases::CLIENTS) {
                // A partition's rows come in no order, so its first ones are as good as any.
                let share = (passed + memtable.len_of(id)) / step - passed / step;
                passed += memtable.len_of(id);
                let rows = view.newest_from((id, KeyHash([0; 16]))).take(share);
                let rows = rows.filter(|&(hash, _)| !except.contains(&RowId { partition: id, hash }));
                for (hash, row) in rows.filter(|(_, row)| !row.key.database().is_hidden()) {
                    without.push(hash);
                    if row.content.is_live(now) && !row.is_flushed_by(purge.flush_of(id)) {
                        let sums = [1, row.content.expires_at().is_some().into(), size(row).cast_signed()];
                        total.add(&[(row.key.database(), sums.map(|sum| sum * recount.step))]);
                    }
                }
            }
            // The tally still fits when an excepted key has reached the memtable.
            without.sort_unstable();
            let fits = |tally: &&Tally| tally.without == without && tally.valid.contains(&over);
            match memo.tally(id).filter(fits) {
                Some(tally) if step == 1 || without.is_empty() => total.add(&tally.sums),
                _ => recount.push(id, without, &purge),
            }
        }
        memo.now()
    };
    for (id, tally) in recount.run(session).await? {
        total.add(&tally.sums);
        if step == 1 {
            session.memo.lock().keep_tally(id, tally, read_at);
        }
    }
    Ok(total.counts())
}

#[derive(Default)]
struct Total(BTreeMap<Database, Sums>);

impl Total {
    fn add(&mut self, sums: &[(Database, Sums)]) {
        for (database, sums) in sums {
            self.0.entry(*database).or_default().iter_mut().zip(sums).for_each(|(total, sum)| *total += sum);
        }
    }

    fn counts(self) -> KeyCounts {
        let count = |(database, sums): (Database, Sums)| {
            let [live, expiring, bytes] = sums.map(|sum| sum.max(0).cast_unsigned());
            (live > 0).then_some((database, KeyCount { live, expiring: expiring.min(live), bytes }))
        };
        self.0.into_iter().filter_map(count).collect()
    }
}

/// The partitions that the table has to be asked about: the parameters of [`COUNT`].
struct Recount {
    row_by_row: Vec<i16>,
    now: UnixMillis,
    wanted: Vec<u8>,
    tallies: BTreeMap<PartitionId, Tally>,
    step: i64,
    /// The limit on the expired rows that are counted. `None` for an exact count.
    expired_max: Option<i64>,
}

impl Recount {
    fn new(now: UnixMillis, step: usize, expired_max: Option<i64>) -> Self {
        Self {
            row_by_row: Vec::new(),
            now,
            wanted: vec![0; PARTITIONS.into()],
            tallies: BTreeMap::new(),
            step: step as i64,
            expired_max,
        }
    }

    fn push(&mut self, id: PartitionId, without: Vec<KeyHash>, purge: &Purge) {
        self.wanted[id.index()] = 1 + u8::from(purge.is_due(id));
        if purge.is_due(id) && purge.has_survivors(id) {
            self.row_by_row.push(smallint(id));
        }
        let valid = UnixMillis::latest_over(self.now)..UnixMillis(i64::MAX);
        self.tallies.insert(id, Tally { without, valid, sums: Vec::new() });
    }

    async fn run(self, session: &Session) -> Result<BTreeMap<PartitionId, Tally>, StoreError> {
        let Self { row_by_row, now, wanted, mut tallies, step, expired_max } = self;
        if tallies.is_empty() {
            return Ok(tallies);
        }
        let (mut ids, mut hashes) = (Vec::new(), Vec::new());
        for (id, tally) in &tallies {
            hashes.extend(tally.without.iter().map(|hash| HashColumn(hash.0)));
            ids.resize(hashes.len(), smallint(*id));
        }
        let over = UnixMillis::latest_over(now).0;
        for row in
            query(session, &COUNT, &[&row_by_row, &over, &wanted, &ids, &hashes, &step, &expired_max]).await?
        {
            let Some(tally) = tallies.get_mut(&partition_id(row.get(0))?) else { continue };
            match row.get::<_, Option<i16>>(1) {
                Some(_) => tally.sums.push((database_at(&row, 1)?, [2, 3, 4].map(|column| row.get(column)))),
                None => tally.valid.end = UnixMillis(row.get(2)),
            }
        }
        Ok(tallies)
    }
}

/// Returns the query for the size of the keys in the table, with those that are expired or flushed and not deleted yet.
pub(super) fn stored_bytes() -> String {
    format!(
        "WITH changes AS (TABLE tercet.key_count_change) \
         SELECT greatest(sum(bytes), 0) FROM (TABLE tercet.key_count UNION ALL {DELTAS}) AS c"
    )
}

/// Returns the number and the size in bytes of the keys that [`stored_bytes`] adds up, for each partition by its
/// index.
pub(super) async fn by_partition(readers: &Readers) -> Result<Vec<(u64, u64)>, StoreError> {
    let sql = format!(
        "WITH changes AS (TABLE tercet.key_count_change) \
         SELECT ((counter >> 1) & 1023)::smallint, greatest(sum(keys), 0)::bigint, greatest(sum(bytes), 0)::bigint \
         FROM (TABLE tercet.key_count UNION ALL {DELTAS}) AS c GROUP BY 1"
    );
    let mut all = vec![(0, 0); PARTITIONS.into()];
    for row in readers.query(&sql, &[]).await? {
        all[partition_id(row.get(0))?.index()] = (unsigned(row.get(1))?, unsigned(row.get(2))?);
    }
    Ok(all)
}

/// Returns the query for the number and the size of the clients' keys in the table.
pub(super) fn totals() -> String {
    format!(
        "WITH changes AS (TABLE tercet.key_count_change) \
         SELECT greatest(sum(keys), 0)::bigint, greatest(sum(bytes), 0)::bigint \
         FROM (TABLE tercet.key_count UNION ALL {DELTAS}) AS c"
    )
}

/// Whether the table lacks most of the rows that its counters say. This may read half of the table.
///
/// Tombstones count as rows, because the counters miss the worker's own deletions while the triggers are disabled.
pub(super) async fn lacks_rows(client: &Client, timeout: Duration) -> Result<bool, StoreError> {
    let sql = format!(
        "SET LOCAL statement_timeout = 0; SELECT keys FROM ({}) AS counted (keys, bytes) WHERE keys > 0 \
           AND NOT EXISTS (SELECT FROM tercet.entry WHERE database < 16384 OFFSET (keys - 1) / 2)",
        totals()
    );
    Ok(first_text(client, &sql, timeout).await?.is_some())
}

/// Decides when the logged changes of the key counters are folded into them.
///
/// Invariant: only [`fold`], [`correct`] and [`pack`] change `tercet.key_count`, one at a time.
#[derive(Default)]
pub(super) struct KeyCounters {
    /// The number of rows that were applied since the last fold began.
    unfolded: AtomicU64,
    due: Notify,
    turn: Mutex<()>,
}

impl KeyCounters {
    /// Counts rows that were applied from the redo log to the table.
    pub(super) fn applied(&self, rows: usize) {
        if self.unfolded.fetch_add(rows as u64, Ordering::Relaxed) >= UNFOLDED_MAX {
            self.due.notify_one();
        }
    }

    /// Waits until so many rows were applied that a fold should begin at once.
    pub(super) async fn fold_due(&self) {
        self.due.notified().await;
    }
}

/// Moves the logged changes into the counters. The sum stays the same whatever the outcome is.
pub(super) async fn fold(session: &Session) -> Result<(), StoreError> {
    session.counters.unfolded.store(0, Ordering::Relaxed);
    if query(session, "SELECT FROM tercet.key_count_change LIMIT 1", &[]).await?.is_empty() {
        return Ok(());
    }
    let _turn = session.counters.turn.lock().await;
    let _repair = session.writers.repair_turn().await;
    let client = session.writers.get().await?;
    within(session.timeout, client.batch_execute(&FOLD)).await
}

/// Writes the counters to the beginning of their file, if that has over `free_bytes_min` of free space, as after a long
/// transaction. Returns whether it did. The next vacuum can then shorten the file.
pub(super) async fn pack(session: &Session, free_bytes_min: u64) -> Result<bool, StoreError> {
    const PACK: &str = "WITH gone AS (DELETE FROM tercet.key_count \
         WHERE (SELECT pg_relation_size('tercet.key_count') - 200 * count(*) FROM tercet.key_count) > $1::bigint \
         RETURNING *) INSERT INTO tercet.key_count TABLE gone";
    let _turn = session.counters.turn.lock().await;
    Ok(session.writers.execute(PACK, &[&free_bytes_min.cast_signed()]).await? > 0)
}

/// Corrects a partition's key counters by counting its rows anew. The counters have no checksums, and damage to rows
/// skews them too. It gives up if that takes long, because the rest of the scrub matters more.
pub(super) async fn correct(session: &Session, partition: PartitionId) -> Result<(), StoreError> {
    let turn = async { (session.counters.turn.lock().await, session.writers.repair_turn().await) };
    let Ok(_turn) = tokio::time::timeout(CORRECTION_TIMEOUT, turn).await else { return Ok(()) };
    let sql = format!(
        "SET LOCAL statement_timeout = {}; {}",
        CORRECTION_TIMEOUT.as_millis(),
        correction(partition.get())
    );
    let client = session.writers.get().await?;
    match within(session.timeout, client.simple_query(&sql)).await {
        Ok(answers) if matches!(answers.last(), Some(SimpleQueryMessage::CommandComplete(0))) => {
            return Ok(());
        }
        Ok(_) => tracing::warn!(partition = partition.get(), "corrected wrong key counters"),
        Err(StoreError::Timeout(_)) => drop(super::pool::Pooled::take(client)),
        Err(error) => return Err(error),
    }
    session.memo.lock().recount(partition);
    Ok(())
}
