//! From the redo log to the table.
//!
//! Known writes are committed to `tercet.redo`, one value per commit, and kept in the memtable.
//! This task moves them to `tercet.entry` when the store is idle, or when they are old or numerous,
//! and then trims the log. Opening a store applies the whole log before serving.
//!
//! Reads by key check the memtable first. A row leaves it only once the table has it, so a later
//! table read finds it. Scans merge the memtable in, and call [`RedoLog::keep_rows`] so that no
//! row leaves meanwhile. Operations that cannot merge call [`settle`] first.
//!
//! Applying a row twice or out of order is harmless, because only lower ballots are overwritten.
//! But an evicted row could come back that way. So a change records the seq up to which the log is
//! obsolete for its partition. It settles the partition first, or [logs its other rows again](super::relog).
//! Meanwhile no commit adds rows of that partition to the log ([`super::super::Write::known`]).

use std::collections::{BTreeSet, HashSet};
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{TryStreamExt, pin_mut};
use parking_lot::Mutex;
use smart_default::SmartDefault;
use tercet_common::{Ballot, Checksum, PARTITIONS, PartitionId, Row};
use tercet_scheduler::{Backlog, Job};
use tokio::sync::{MutexGuard, Notify, RwLock, RwLockReadGuard, oneshot};
use tokio_postgres::Statement;
use tokio_postgres::types::ToSql;

use super::super::codec::decode_rows;
use super::super::memtable::{Batch, Memtable, parts};
use super::super::{RowAddress, RowOutcome, StoreError, place_of};
use super::client::Client;
use super::columns::{HashColumn, RowColumns, checksum_column, signed, unsigned};
use super::commit::{UPSERT_ROWS, execute_or_reopen, outcomes};
use super::connect::within;
use super::fence::is_not_replaced;
use super::shared::Shared;
use super::{Session, earlier, new_keys};

/// The greatest weight, in bytes, of a batch of rows that is applied to the table.
const APPLY_BYTES: usize = 512 * 1024;
/// Rows per statement when whole partitions are applied.
const APPLY_ROWS: usize = 1_000;
/// The most rows that one statement applies to the table. A statement that ran for seconds would block commits of its
/// rows, and its timeout would close the store, on all replicas of a partition at once.
pub(super) const STATEMENT_ROWS_MAX: usize = 2 * APPLY_ROWS;
/// The weight, in bytes, at which a statement takes no further row, for the same reason.
const STATEMENT_BYTES: usize = 4 * 1024 * 1024;
/// The weight, in bytes, that one statement should apply beside interactive clients, whose commits may wait for its rows.
const SHORT_STATEMENT_BYTES: usize = 128 * 1024;
/// The most short statements that a batch is divided into. Each needs a commit, and a settle request has a deadline.
const SHORT_STATEMENTS_MAX: usize = 64;
/// The most log rows deleted per statement.
const TRIM_ROWS_MAX: i64 = 500;
/// The fewest log rows worth deleting, unless that empties the log.
const TRIM_ROWS_MIN: u64 = 64;
/// The pause before applying the redo log is retried after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The number of redo rows from which applying them at startup is logged.
const MANY_ROWS: usize = 10_000;

/// The statement that appends to the redo log. `$1` is the seq, `$2` the encoded rows, and `$3` their [`checksum`].
pub(super) const APPEND: &str =
    "INSERT INTO tercet.redo (seq, rows, checksum) VALUES ($1::bigint, $2::bytea, $3::bigint)";

/// The statement that deletes up to `$2` rows of the redo log from the seq `$3` to before `$1`. The lower bound spares
/// it the dead rows that a long transaction keeps. It uses an array and not `IN`: planned while the table is empty, a
/// join would run the subquery once for each row.
pub(super) const TRIM: &str = concat!(
    "DELETE FROM tercet.redo WHERE seq = ANY (ARRAY( \
     SELECT seq FROM tercet.redo WHERE seq >= $3::bigint AND seq < $1::bigint ORDER BY seq LIMIT $2::bigint)) AND ",
    is_not_replaced!()
);

/// The redo log's rows that are not in the table yet, and the requests to apply them.
///
/// Invariant: a row leaves the memtable only in its partition's [turn](Self::turn), and never while a scan
/// [keeps the rows](Self::keep_rows). The task that applies the log is woken whenever its work becomes due earlier.
#[derive(SmartDefault)]
pub(super) struct RedoLog {
    memtable: Mutex<Memtable>,
    due: Notify,
    /// Only changes and leftover deletions wait here, so there are few.
    settling: Mutex<Vec<Settle>>,
    /// Indexed by partition.
    #[default(PartitionId::all().map(|_| Default::default()).collect())]
    turns: Vec<tokio::sync::Mutex<()>>,
    /// A lock that scans hold shared, and a removal of rows exclusively. A removal takes it after its turns.
    removal: RwLock<()>,
}

impl RedoLog {
    /// Locks the memtable for reading.
    pub(super) fn memtable(&self) -> impl Deref<Target = Memtable> {
        self.memtable.lock()
    }

    /// Adds the rows of the commit `seq`, which takes `bytes` in the log.
    pub(super) fn logged(
        &self,
        seq: u64,
        rows: impl IntoIterator<Item = (RowAddress, Arc<Row>)>,
        bytes: usize,
    ) {
        if self.memtable.lock().insert(seq, rows, bytes, Instant::now()) {
            self.due.notify_one();
        }
    }

    /// Records that a commit has written these versions to the table, over older ones in the memtable.
    pub(super) fn outdate(&self, versions: &[(RowAddress, Ballot)]) {
        let mut memtable = self.memtable.lock();
        versions.iter().for_each(|(place, ballot)| memtable.outdate(*place, *ballot));
    }

    /// Waits for the right to apply or [evict](Self::evict) a partition's rows. Take several turns in ascending order.
    pub(super) async fn turn(&self, partition: PartitionId) -> MutexGuard<'_, ()> {
        self.turns[partition.index()].lock().await
    }

    /// Keeps all rows in the memtable until the guard is dropped, so that a scan can read the table and then merge them.
    pub(super) async fn keep_rows(&self) -> RwLockReadGuard<'_, ()> {
        self.removal.read().await
    }

    /// Removes evicted rows without applying them, once no scan keeps them. The caller must have their partition's turn.
    pub(super) async fn evict(&self, rows: &Batch) {
        let _alone = self.removal.write().await;
        let mut memtable = self.memtable.lock();
        memtable.applied(rows);
        if memtable.is_empty() {
            // The log can be emptied.
            self.due.notify_one();
        }
    }
}

#[cfg(test)]
impl RedoLog {
    pub(super) fn has_settle_requests(&self) -> bool {
        !self.settling.lock().is_empty()
    }

    pub(super) fn is_removal_waiting(&self) -> bool {
        self.removal.try_read().is_err()
    }
}

/// A request to apply all rows of these partitions.
struct Settle {
    partitions: Vec<PartitionId>,
    settled: oneshot::Sender<Result<(), StoreError>>,
}

/// Waits until the table has every committed row of these partitions, and no older version is still being applied.
/// Cancel-safe.
pub(super) async fn settle(session: &Session, partitions: &[PartitionId]) -> Result<(), StoreError> {
    let unsettled: Vec<_> = {
        let memtable = session.redo.memtable();
        partitions.iter().copied().filter(|id| !memtable.is_settled(*id)).collect()
    };
    if unsettled.is_empty() {
        return Ok(());
    }
    let (sender, settled) = oneshot::channel();
    session.redo.settling.lock().push(Settle { partitions: unsettled, settled: sender });
    session.redo.due.notify_one();
    let settled = tokio::select! {
        settled = tokio::time::timeout(session.timeout, settled) => settled,
        () = session.lost.wait() => return Err(session.lost.check().err().unwrap_or_else(gone)),
    };
    match settled {
        Ok(settled) => settled.unwrap_or_else(|_| Err(gone())),
        Err(_) => Err(StoreError::Timeout("the table does not follow the log".to_owned())),
    }
}

fn gone() -> StoreError {
    StoreError::Unreachable("the connection was lost".into())
}

/// Applies the redo log to the table and trims it, until the session ends.
pub(super) async fn run(session: &Session) {
    let mut trimmed = 0;
    loop {
        let outcome = session.note("applying the redo log", step(session, &mut trimmed).await);
        if session.lost.check().is_err() {
            return;
        }
        if outcome.is_none() {
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

/// Does one step of the redo log's work: serves a settle request, applies a batch that is due, or trims the log and
/// waits for more work.
async fn step(session: &Session, trimmed: &mut u64) -> Result<(), StoreError> {
    if settle_some(session).await? {
        return Ok(());
    }
    let due = session.redo.memtable().due_at();
    if due.is_none_or(|due| due > Instant::now()) {
        trim(session, trimmed).await?;
        let due = async {
            match due {
                Some(due) => tokio::time::sleep_until(due.into()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = session.redo.due.notified() => {}
            () = due => {}
        }
        return Ok(());
    }
    let backlog = || Backlog::urgent(session.redo.memtable().urgency());
    let step = tokio::select! {
        biased;
        step = session.scheduler.next_step(Job::RedoLog, 0, backlog) => step,
        // Somebody waits for a settle request, so that needs no step.
        () = session.redo.due.notified() => return Ok(()),
    };
    let batch = session.redo.memtable.lock().next_batch(step.size(APPLY_BYTES), Instant::now());
    apply(session, batch).await?;
    trim(session, trimmed).await
}

/// Works on the smallest settle request, so that small ones do not wait behind a large one.
/// Returns `false` if there is none.
async fn settle_some(session: &Session) -> Result<bool, StoreError> {
    let next = {
        let mut settling = session.redo.settling.lock();
        // Drop requests whose caller has gone.
        settling.retain(|settle| !settle.settled.is_closed());
        let fewest = (0..settling.len()).min_by_key(|at| settling[*at].partitions.len());
        fewest.map(|at| settling.swap_remove(at))
    };
    let Some(Settle { mut partitions, settled }) = next else { return Ok(false) };
    let batch = {
        let memtable = session.redo.memtable();
        let (mut some, mut rows) = (Vec::new(), 0);
        while rows < APPLY_ROWS
            && let Some(partition) = partitions.pop()
        {
            rows += memtable.len_of(partition);
            some.push(partition);
        }
        memtable.all_of(&some)
    };
    let outcome = apply(session, batch).await;
    if outcome.is_ok() && !partitions.is_empty() {
        session.redo.settling.lock().push(Settle { partitions, settled });
    } else {
        let _ = settled.send(outcome.clone());
    }
    outcome.map(|()| true)
}

/// Moves rows from the memtable to the table, except flushed ones. After an error they all stay in the memtable.
/// If a statement may still run, the store is lost, because it must not land after a change.
async fn apply(session: &Session, mut batch: Batch) -> Result<(), StoreError> {
    let partitions = BTreeSet::from_iter(batch.iter().map(|(place, _)| place.0));
    let mut turns = Vec::with_capacity(partitions.len());
    for id in partitions {
        turns.push(session.redo.turn(id).await);
    }
    {
        // Rows may have been evicted since the batch was chosen.
        let memtable = session.redo.memtable();
        batch.retain(|(place, row)| memtable.holds(place, row.ballot));
    }
    let statements = session.scheduler.share().map_or(1, |_| {
        let bytes: usize = batch.iter().map(|(_, row)| row.weight()).sum();
        (bytes / SHORT_STATEMENT_BYTES).clamp(1, SHORT_STATEMENTS_MAX)
    });
    let rows_max = batch.len().div_ceil(statements).clamp(1, STATEMENT_ROWS_MAX);
    for part in parts(&batch, rows_max, STATEMENT_BYTES) {
        let mut rows = Vec::from_iter(part.iter().map(|(place, row)| (*place, &**row)));
        {
            let purge = session.purger.state();
            rows.retain(|(place, row)| !row.is_flushed_by(purge.flush_of(place.0)));
        }
        let written = write(session, &rows).await;
        session.table_changed(rows.into_iter(), |_, _| {});
        written?;
        session.counters.applied(part.len());
        session.metrics.applied_rows.increment(part.len() as u64);
    }
    let _alone = session.redo.removal.write().await;
    session.redo.memtable.lock().applied(&batch);
    Ok(())
}

async fn write(session: &Session, batch: &[(RowAddress, &Row)]) -> Result<(), StoreError> {
    let batch = &new_keys::insert(session, batch).await?;
    if batch.is_empty() {
        return Ok(());
    }
    let rows = RowColumns::new(batch.iter().copied())?;
    let (client, statement) = session.writers.prepared(&UPSERT_ROWS).await?;
    let (written, client) = execute_or_reopen(session, client, &statement, &rows.params()).await?;
    if written < batch.len() as u64 {
        write_blocked(session, client, &statement, rows, batch).await?;
    }
    Ok(())
}

/// Deals with the rows that the table rejected. Most are superseded. One that is still its key's newest replaces a
/// damaged header, or one from before release 0.4 whatever ballot that claims. A hash collision, which has
/// never been observed, is logged.
async fn write_blocked(
    session: &Session,
    client: Shared,
    upsert: &Statement,
    mut rows: RowColumns<'_>,
    batch: &[(RowAddress, &Row)],
) -> Result<(), StoreError> {
    for ((place, row), outcome) in
        batch.iter().zip(outcomes(&client, || session.timeout, &rows, HashSet::new()).await?)
    {
        let key_hash = || format!("{:032x}", u128::from_be_bytes(place.1.0));
        if outcome == RowOutcome::KeyCollision {
            tracing::error!(key = ?row.key, key_hash = key_hash(), "key hash collision: the value was not stored");
        } else if outcome != RowOutcome::Stored
            && session.redo.memtable().get(place).is_some_and(|newest| newest.ballot == row.ballot)
        {
            if outcome == RowOutcome::Damaged {
                tracing::warn!(key_hash = key_hash(), "a write replaces a damaged row");
            }
            rows.replacing.push(HashColumn(place.1.0));
        }
    }
    if !rows.replacing.is_empty() {
        execute_or_reopen(session, client, upsert, &rows.params()).await.map(drop)?;
    }
    Ok(())
}

/// Deletes the log rows of fully applied commits.
async fn trim(session: &Session, trimmed: &mut u64) -> Result<(), StoreError> {
    // Read the journal state first: a commit enters the memtable before it stops being in flight.
    let open = session.journal.state().settled_seq() + 1;
    let (oldest, empty) = {
        let memtable = session.redo.memtable();
        session.metrics.redo_rows.set(memtable.len() as f64);
        session.metrics.redo_bytes.set(memtable.log_bytes() as f64);
        (memtable.oldest_seq(), memtable.is_empty())
    };
    let below = oldest.map_or(open, |oldest| oldest.min(open));
    if below < *trimmed + if empty { 1 } else { TRIM_ROWS_MIN } {
        return Ok(());
    }
    let params: [&(dyn ToSql + Sync); 3] = [&signed(below)?, &TRIM_ROWS_MAX, &signed(*trimmed)?];
    loop {
        let client = session.writers.get().await?;
        let statement = within(session.timeout, client.prepare_cached(TRIM)).await?;
        let deleted = client.execute(&statement, &params);
        if within(session.timeout, deleted).await? < TRIM_ROWS_MAX as u64 {
            *trimmed = below;
            return Ok(());
        }
    }
}

pub(super) fn checksum(seq: i64, rows: &[u8]) -> i64 {
    checksum_column(Checksum(seq.cast_unsigned()).and(rows))
}

/// Checks a row of the log, given as seq, rows and checksum, and returns its rows.
pub(super) fn check(stored: &tokio_postgres::Row) -> Result<Vec<Row>, StoreError> {
    if stored
        .get::<_, Option<i64>>(2)
        .is_some_and(|expected| expected != checksum(stored.get(0), stored.get(1)))
    {
        return Err(StoreError::Broken("a row of the table `redo` fails its checksum".into()));
    }
    decode_rows(stored.get(1))
}

/// The log's newest row of each key. `applied` gives, per partition, the seq up to which the log is obsolete.
pub(super) async fn read(
    client: &Client,
    applied: &[u64],
    timeout: Duration,
) -> Result<Memtable, StoreError> {
    debug_assert_eq!(applied.len(), usize::from(PARTITIONS));
    const LOG: &str = "SELECT seq, rows, checksum FROM tercet.redo ORDER BY seq";
    let (mut memtable, now) = (Memtable::default(), Instant::now());
    let log = within(timeout, client.query_raw(LOG, [])).await?;
    pin_mut!(log);
    while let Some(stored) = within(timeout, log.try_next()).await? {
        let (seq, bytes): (i64, &[u8]) = (stored.get(0), stored.get(1));
        let seq = unsigned(seq)?;
        let rows = check(&stored)?.into_iter().map(|row| (place_of(&row), Arc::new(row)));
        let rows = rows.filter(|(place, _)| seq > applied[place.0.index()]);
        memtable.insert(seq, rows, bytes.len(), now);
    }
    Ok(memtable)
}

/// Applies all that [`read`] finds. Must run before any table read.
pub(super) async fn replay(client: &Client, applied: &[u64], timeout: Duration) -> Result<(), StoreError> {
    let now = Instant::now();
    let memtable = read(client, applied, timeout).await?;
    let rows = memtable.len();
    if rows == 0 {
        return Ok(());
    }
    if rows >= MANY_ROWS {
        tracing::info!(rows, "applying the redo log");
    }
    let statement = within(timeout, client.prepare(&UPSERT_ROWS)).await?;
    let all: Vec<_> = PartitionId::all().collect();
    for part in parts(&memtable.all_of(&all), APPLY_ROWS, STATEMENT_BYTES) {
        let rows = RowColumns::new(part.iter().map(|(place, row)| (*place, &**row)))?;
        if within(timeout, client.execute(&statement, &rows.params())).await? < part.len() as u64 {
            let checked = part.iter().filter(|(_, row)| row.checksum.is_some());
            let checked = RowColumns::new(checked.map(|(place, row)| (*place, &**row)))?;
            if earlier::delete_unchecked(client, &checked, timeout).await? {
                within(timeout, client.execute(&statement, &checked.params())).await?;
            }
        }
    }
    tracing::debug!(rows, took = ?now.elapsed(), "applied the redo log");
    Ok(())
}
