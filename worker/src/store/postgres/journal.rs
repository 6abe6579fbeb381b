//! The journal: its transactions in flight, its rows, and reading from it which keys were written after a seq.

pub(super) mod checkpoint;

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use parking_lot::Mutex;
use tercet_common::sync::Changes;
use tercet_common::{Checksum, PartitionId};
use tokio::sync::Notify;
use tokio_postgres::Row as Stored;
use tokio_postgres::types::ToSql;

use self::checkpoint::{ADVANCES_MAX, CHECKPOINT_EVERY};
use super::super::StoreError;
use super::super::codec::{Advance, decode_advances, decode_places, encode_advances};
use super::super::journal_state::{JournalState, Seen};
use super::columns::{checksum_column, partition_id, signed, unsigned};
use super::connect::Lost;
use super::metrics::Metrics;
use super::pool::Readers;

/// The most journal rows that one statement reads. Each may name thousands of keys.
const STEP_ROWS: i64 = 64;
/// The most journal rows per call, even if they list no keys.
const ROWS_MAX: u64 = 8_192;

/// The query for up to `$3` journal rows after the seq `$1`, up to the seq `$2`. The pruned seq is read in the same
/// snapshot. If there are no such journal rows, it returns one row with nulls for them.
const CHANGES: &str = "SELECT i.pruned_seq, j.seq, j.places, j.flushed, j.advances, j.checksum \
     FROM tercet.identity AS i LEFT JOIN LATERAL (SELECT * FROM tercet.journal AS j \
       WHERE j.seq > $1::bigint AND j.seq <= $2::bigint ORDER BY j.seq LIMIT $3::bigint) AS j ON true \
     ORDER BY j.seq";

/// The columns that [`check`] expects.
pub(super) const COLUMNS: &str = "seq, places, flushed, advances, checksum";

/// Shares a [`JournalState`] between the transactions that write journal rows and the task that makes checkpoints.
///
/// Invariant: each seq that it gives out ends as committed or aborted, or else the store is lost.
pub(super) struct Journal {
    state: Mutex<JournalState>,
    checkpoint_due: Notify,
    /// Keeps an older journal checkpoint from being written over a newer one. It is taken before all other locks, and
    /// holds a seq below which this session has pruned the journal.
    checkpointing: tokio::sync::Mutex<i64>,
    lost: Lost,
    metrics: Arc<Metrics>,
}

impl Journal {
    pub(super) fn new(state: JournalState, lost: Lost, metrics: Arc<Metrics>) -> Self {
        let (checkpoint_due, checkpointing) = Default::default();
        Self { state: Mutex::new(state), checkpoint_due, checkpointing, lost, metrics }
    }

    /// Locks the journal state for reading.
    pub(super) fn state(&self) -> impl Deref<Target = JournalState> {
        self.state.lock()
    }

    /// Allocates the journal seq for a new transaction. `sums` has the transaction's highest ballot and clock for each
    /// partition that it writes to.
    pub(super) fn begin(&self, sums: Vec<(PartitionId, Seen)>) -> Result<InFlight<'_>, StoreError> {
        let (number, advances) = self.state.lock().begin(sums);
        Ok(InFlight { journal: self, seq: signed(number)?, number, advances, ended: false })
    }
}

/// A journaled transaction that has its seq and has not ended. Dropping it without reporting an outcome counts as an
/// unknown outcome, which loses the store.
pub(super) struct InFlight<'a> {
    journal: &'a Journal,
    seq: i64,
    number: u64,
    advances: Vec<Advance>,
    ended: bool,
}

impl InFlight<'_> {
    pub(super) fn seq(&self) -> i64 {
        self.seq
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Records that the transaction certainly aborted.
    pub(super) fn aborted(mut self) {
        self.ended = true;
        self.journal.state.lock().aborted(self.number);
    }

    /// Records the commit and returns its seq.
    pub(super) fn committed(mut self) -> u64 {
        self.ended = true;
        let mut state = self.journal.state.lock();
        state.committed(self.number, &self.advances);
        if state.since_checkpoint() >= CHECKPOINT_EVERY || state.advances_since_checkpoint() >= ADVANCES_MAX {
            self.journal.checkpoint_due.notify_one();
        }
        self.journal.metrics.journal_seq.set(self.number as f64);
        self.number
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if !self.ended {
            self.journal.lost.lose("a commit ended without an outcome");
        }
    }
}

pub(super) struct JournalRow {
    seq: i64,
    places: Vec<u8>,
    flushed: Vec<i16>,
    advances: Vec<u8>,
    checksum: i64,
}

impl JournalRow {
    pub(super) fn new(flight: &InFlight<'_>, places: Vec<u8>, flushed: Vec<i16>) -> Self {
        let (seq, advances) = (flight.seq, encode_advances(&flight.advances));
        Self { checksum: checksum(seq, &places, &flushed, &advances), seq, places, flushed, advances }
    }

    /// Returns the journal row's values as statement parameters, in the order of [`COLUMNS`].
    pub(super) fn params(&self) -> Vec<&(dyn ToSql + Sync)> {
        vec![&self.seq, &self.places, &self.flushed, &self.advances, &self.checksum]
    }
}

fn checksum(seq: i64, places: &[u8], flushed: &[i16], advances: &[u8]) -> i64 {
    let sum = Checksum(seq.cast_unsigned()).and(places).and(advances);
    checksum_column(flushed.iter().fold(sum, |sum, id| sum.and(&id.to_le_bytes())))
}

/// Checks the row whose [`COLUMNS`] begin at `at`, and returns its advances.
pub(super) fn check(stored: &Stored, at: usize) -> Result<Vec<Advance>, StoreError> {
    let (places, advances) = (stored.get(at + 1), stored.get(at + 3));
    let sum =
        stored.try_get(at + 2).map(|flushed: Vec<i16>| checksum(stored.get(at), places, &flushed, advances));
    match (sum, stored.get::<_, Option<i64>>(at + 4)) {
        (Ok(sum), Some(expected)) if sum == expected => decode_advances(advances),
        (Ok(_), None) => decode_places(places).and(decode_advances(advances)),
        _ => Err(StoreError::Broken("a row of the table `journal` fails its checksum".into())),
    }
}

pub(super) async fn changes(
    journal: &Journal,
    readers: &Readers,
    since: u64,
    limit: usize,
) -> Result<Changes, StoreError> {
    // Commits that begin from now on have higher seqs, and all up to this one are there to be read.
    let settled = signed(journal.state().settled_seq())?;
    let mut changes = Changes { upto: since, ..Changes::default() };
    let (mut entries, mut flushed, mut rows) = (BTreeSet::new(), BTreeSet::new(), 0);
    'reading: loop {
        let step = readers.query(CHANGES, &[&signed(changes.upto)?, &settled, &STEP_ROWS]).await?;
        for stored in &step {
            if unsigned(stored.get(0))? > changes.upto {
                changes.pruned = true;
                break 'reading;
            }
            let Some(seq) = stored.get::<_, Option<i64>>(1) else { break 'reading };
            check(stored, 1)?;
            let places = decode_places(stored.get(2))?;
            if rows > 0 && (entries.len() + places.len() > limit || rows == ROWS_MAX) {
                changes.more = true;
                break 'reading;
            }
            entries.extend(places);
            for partition in stored.get::<_, Vec<i16>>(3) {
                flushed.insert(partition_id(partition)?);
            }
            changes.upto = unsigned(seq)?;
            rows += 1;
        }
        if step.len() < STEP_ROWS as usize {
            break;
        }
    }
    if changes.pruned {
        // The entries gathered so far are incomplete.
        return Ok(Changes { upto: since, pruned: true, ..Changes::default() });
    }
    changes.entries = entries.into_iter().collect();
    changes.flushed = flushed.into_iter().collect();
    Ok(changes)
}
