//! The rows of the journal, and reading from it which keys were written after a seq.

use std::collections::BTreeSet;

use tercet_common::Checksum;
use tercet_common::sync::Changes;
use tokio_postgres::Row as Stored;
use tokio_postgres::types::ToSql;

use super::super::StoreError;
use super::super::codec::{Advance, decode_advances, decode_places, encode_advances};
use super::Session;
use super::columns::{checksum_column, partition_id, signed, unsigned};
use super::flight::InFlight;
use super::read::query;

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

pub(super) struct JournalRow {
    seq: i64,
    places: Vec<u8>,
    flushed: Vec<i16>,
    advances: Vec<u8>,
    checksum: i64,
}

impl JournalRow {
    pub(super) fn new(flight: &InFlight<'_>, places: Vec<u8>, flushed: Vec<i16>) -> Self {
        let (seq, advances) = (flight.seq(), encode_advances(flight.advances()));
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
        _ => Err(StoreError::Broken("a row of tercet.journal fails its checksum".to_owned())),
    }
}

pub(super) async fn changes(session: &Session, since: u64, limit: usize) -> Result<Changes, StoreError> {
    // Commits that begin from now on have higher seqs, and all up to this one are there to be read.
    let settled = signed(session.ledger.lock().settled_seq())?;
    let mut changes = Changes { upto: since, ..Changes::default() };
    let (mut entries, mut flushed, mut rows) = (BTreeSet::new(), BTreeSet::new(), 0);
    'reading: loop {
        let step = query(session, CHANGES, &[&signed(changes.upto)?, &settled, &STEP_ROWS]).await?;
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
