//! Gives back the space of what was flushed.
//!
//! A flush writes just one ballot, below which every row counts as deleted. This task removes those
//! rows in the background, a range at a time. That is invisible to readers, who get a tombstone at
//! the flush ballot either way.
//!
//! Partitions are skipped where the table has no row of database 0.
//! Progress is kept in memory only, so after opening, the store walks every partition that was ever
//! flushed.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tercet_common::{Ballot, Database, PartitionId, Row};
use tercet_scheduler::{Backlog, Job};
use tokio::sync::{MutexGuard, Notify};
use tokio_postgres::types::ToSql;

use super::super::{PartitionRecord, StoreError};
use super::columns::{HashColumn, has_damaged_header, partition_id, smallint};
use super::connect::within;
use super::{Session, triggers};

/// The most rows that one purge statement examines. The time that this takes depends on their values, so the number
/// adapts below this limit.
const STRETCH_ROWS_MAX: i64 = 2_000;
const STRETCH_ROWS_AT_FIRST: i64 = 50;
/// The duration above which a purge statement counts as slow, and the next takes fewer rows. A commit may have to wait
/// for a statement that deletes its key.
const SLOW: Duration = Duration::from_millis(200);
/// The delay between a flush and the start of its purge. Clients wait until the other partitions are flushed too, so
/// those flushes go first.
const START_AFTER: Duration = Duration::from_millis(250);
/// The pause before a failed purge is retried.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The statement that deletes the flushed rows among the next `$3` rows of the partitions `$1`, starting after the hash
/// `$2` in the first. It uses the durable flush ballot, since that may have been lowered. It returns the partitions
/// that lost rows, the last place examined if more may follow, and whether triggers are disabled. It deletes nothing then,
/// since rows that vanish uncounted would be taken for the work of [a cleaner](super::seal::break_if_keys_are_missing).
///
/// Rows are locked in the same order as in commits. A row that a commit overwrites meanwhile has another `ctid`, and
/// stays.
pub(super) static PURGE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "WITH stretch AS MATERIALIZED ( \
       SELECT e.ctid AS at, e.partition, e.key_hash, \
         e.database = 0 AND (e.epoch, e.n, e.incarnation, e.seq) < (p.epoch, p.n, p.incarnation, p.seq) \
        AND p.is_intact AND NOT {} AS dead \
       FROM unnest($1::smallint[]) AS u (id), \
       LATERAL (SELECT id, (flush).*, checksum = tercet.checksum_of(p) AS is_intact \
        FROM tercet.partition AS p WHERE id = u.id LIMIT 1) AS p, \
       LATERAL (SELECT ctid, * FROM tercet.entry WHERE partition = p.id \
         AND key_hash > CASE WHEN p.id = $1[1] THEN $2::bytea ELSE '' END ORDER BY key_hash LIMIT $3::bigint) AS e \
       LIMIT $3 \
     ), gone AS ( \
       DELETE FROM tercet.entry WHERE ctid = ANY (ARRAY(SELECT s.at FROM stretch AS s, \
         LATERAL (SELECT ctid FROM tercet.entry WHERE ctid = s.at FOR UPDATE) AS e WHERE s.dead AND e.ctid = s.at)) \
         AND NOT {lacks_triggers} \
       RETURNING partition \
     ) SELECT ARRAY(SELECT DISTINCT partition FROM gone), last.partition, last.key_hash, {lacks_triggers} \
     FROM (SELECT) AS one LEFT JOIN (SELECT * FROM stretch OFFSET $3 - 1) AS last ON true",
        has_damaged_header(),
        lacks_triggers = triggers::are_incomplete(true)
    )
});

/// Shares a [`Purge`] between the commits and the task that deletes flushed rows.
///
/// Invariant: that task is woken whenever a partition is due, and deletes rows only in its [turn](Self::turn).
pub(super) struct Purger {
    state: Mutex<Purge>,
    due: Notify,
    turn: tokio::sync::Mutex<()>,
}

impl Purger {
    pub(super) fn new(partitions: &[PartitionRecord]) -> Self {
        Self { state: Mutex::new(Purge::new(partitions)), due: Notify::new(), turn: Default::default() }
    }

    /// Locks the state for reading.
    pub(super) fn state(&self) -> impl Deref<Target = Purge> {
        self.state.lock()
    }

    /// Lets `report` record flushes and written rows.
    pub(super) fn update(&self, report: impl FnOnce(&mut Purge)) {
        let mut state = self.state.lock();
        report(&mut state);
        if !state.due.is_empty() {
            self.due.notify_one();
        }
    }

    /// Waits for the right to delete flushed rows, or to lower a flush ballot. Hold it for one transaction at most.
    pub(super) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }
}

#[cfg(test)]
impl Purger {
    pub(super) fn is_turn_taken(&self) -> bool {
        self.turn.try_lock().is_err()
    }
}

/// Tracks the partitions that may have flushed rows left in the table, and the progress of deleting these.
#[derive(Debug)]
pub(super) struct Purge {
    /// The durable flush ballots, by partition index.
    flush: Vec<Ballot>,
    /// An upper bound on the ballots of database 0's rows in the table, by partition index. Zero means that the
    /// partition has no such row.
    newest: Vec<Ballot>,
    /// Partitions for the next walk.
    due: BTreeSet<PartitionId>,
    /// Partitions that this walk has not finished.
    walking: BTreeSet<PartitionId>,
}

impl Purge {
    fn new(partitions: &[PartitionRecord]) -> Self {
        let flush: Vec<_> = partitions.iter().map(|record| record.flush).collect();
        let due = PartitionId::all().zip(&flush).filter(|(_, flush)| **flush > Ballot::ZERO);
        Self {
            due: due.map(|(id, _)| id).collect(),
            newest: partitions.iter().map(|record| record.highest).collect(),
            flush,
            walking: BTreeSet::new(),
        }
    }

    /// Takes note of a durable flush, which may be lower than the last.
    pub(super) fn flushed(&mut self, id: PartitionId, ballot: Ballot) {
        self.flush[id.index()] = ballot;
        if ballot > Ballot::ZERO && self.newest[id.index()] > Ballot::ZERO {
            self.due.insert(id);
        }
    }

    /// Records that a row was written to the table, and schedules a purge if it is already flushed. It may have been
    /// accepted before a flush and committed after it.
    pub(super) fn wrote(&mut self, id: PartitionId, row: &Row) {
        if row.key.database() == Database::ZERO {
            self.newest[id.index()] = row.ballot.max(self.newest[id.index()]);
        }
        if row.is_flushed_by(self.flush_of(id)) {
            self.due.insert(id);
        }
    }

    /// The durable flush of a partition.
    pub(super) fn flush_of(&self, id: PartitionId) -> Ballot {
        self.flush[id.index()]
    }

    /// Whether the table may still hold rows below the flush.
    pub(super) fn is_due(&self, id: PartitionId) -> bool {
        self.walking.contains(&id) || self.due.contains(&id)
    }

    /// Whether the table may hold rows of database 0 above the flush. No put has the ballot of a flush.
    pub(super) fn has_survivors(&self, id: PartitionId) -> bool {
        self.newest[id.index()] > self.flush_of(id)
    }

    /// Begins a walk over the partitions that are due, and those that a failed walk has left. Returns whether there are
    /// any.
    fn begin_walk(&mut self) -> bool {
        self.walking.append(&mut self.due);
        !self.walking.is_empty()
    }

    /// Finishes the partitions before `next`, or all.
    fn walked(&mut self, next: Option<PartitionId>) {
        while let Some(id) = self.walking.first().copied().filter(|id| Some(*id) != next) {
            self.walking.remove(&id);
            if !self.is_due(id) && !self.has_survivors(id) {
                self.newest[id.index()] = Ballot::ZERO;
            }
        }
    }
}

/// Purges flushed rows whenever some are due, until the session ends.
pub(super) async fn run(session: &Session) {
    loop {
        if !session.purger.state.lock().begin_walk() {
            session.purger.due.notified().await;
            tokio::time::sleep(START_AFTER).await;
            continue;
        }
        match session.note("deleting flushed rows", walk(session).await) {
            Some(()) => tracing::debug!("deleted flushed rows"),
            None if session.lost.check().is_err() => return,
            None => tokio::time::sleep(RETRY_AFTER).await,
        }
    }
}

/// Deletes the rows below their flushes. One statement covers as many partitions as its rows allow.
async fn walk(session: &Session) -> Result<(), StoreError> {
    let (mut behind, mut rows_max) = (Vec::<u8>::new(), STRETCH_ROWS_AT_FIRST);
    loop {
        let backlog = Backlog::of(session.purger.state().walking.len());
        let step = session.scheduler.next_step(Job::Purge, 0, || backlog).await;
        rows_max = rows_max.min(step.size(STRETCH_ROWS_MAX as usize) as i64);
        let ids = Vec::from_iter(session.purger.state().walking.iter().copied().map(smallint));
        let params: [&(dyn ToSql + Sync); 3] = [&ids, &behind, &rows_max];
        // A statement that began before the flush was lowered must have ended before rows below it
        // come in.
        let turn = session.purger.turn().await;
        let client = session.writers.get().await?;
        let began = Instant::now();
        // Plan it afresh each time, because the table may shrink drastically.
        let answer = within(session.timeout, client.query_one(&*PURGE, &params)).await;
        drop(client);
        drop(turn);
        let took = began.elapsed();
        match answer {
            Ok(row) if row.get(3) => {
                session.lost.lose("the worker's triggers are disabled or missing");
                return session.lost.check();
            }
            Ok(row) => {
                for id in row.get::<_, Vec<i16>>(0) {
                    let (id, mut memo) = (partition_id(id)?, session.memo.lock());
                    memo.deleted(id, Database::ZERO.into());
                    *memo.filter(id) = None;
                }
                let next = row.get::<_, Option<i16>>(1).map(partition_id).transpose()?;
                session.purger.state.lock().walked(next);
                let Some(HashColumn(end)) = row.get(2) else { return Ok(()) };
                behind = end.to_vec();
            }
            // Large values are slow to delete. Retry with fewer rows.
            Err(StoreError::Timeout(_)) if rows_max > 1 => {}
            Err(error) => return Err(error),
        }
        rows_max = if took > SLOW { (rows_max / 4).max(1) } else { rows_max * 2 };
    }
}
