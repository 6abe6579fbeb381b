//! Writes journal checkpoints, and prunes the journal before them.

use tercet_scheduler::{Backlog, Job};
use tokio_postgres::types::ToSql;

use super::super::columns::{Ballots, signed, smallint};
use super::super::connect::within;
use super::super::fence::is_not_replaced;
use super::super::pool::{Readers, Writers};
use super::super::{Session, limit};
use crate::store::StoreError;
use crate::store::codec::encode_clock;
use crate::store::journal_state::JournalCheckpoint;

/// The number of commits after which a journal checkpoint is due. A restart replays at most about this many journal
/// rows. It is not lower because a journal checkpoint writes to most partitions, and commits wait for a processor
/// meanwhile.
pub(super) const CHECKPOINT_EVERY: u64 = 16_384;
/// The number of advances after which a journal checkpoint is due. A commit has one advance per partition that it wrote
/// to, so large commits have hundreds.
pub(super) const ADVANCES_MAX: u64 = 262_144;
/// The journal history kept from before the journal checkpoint, for peers that need a delta sync.
const RETENTION: Retention = Retention { rows: 100_000, bytes: 128 << 20 };
/// The journal's size is estimated from one row in this many.
const SAMPLE_EVERY: i64 = 64;
/// The most journal rows that one statement deletes.
const PRUNE_ROWS_MAX: usize = 1_000;

/// The statement that writes a journal checkpoint: the partitions' highest ballots and clocks, and the seq that they
/// cover. Its insert always turns into the update. As in `RAISE_PARTITIONS`, it is an upsert because that locks rows in
/// array order.
pub(crate) const CHECKPOINT: &str = concat!(
    "WITH sums AS ( \
       INSERT INTO tercet.partition AS p (id, vector, highest) \
       SELECT u.id, u.vector, ROW(u.e, u.n, u.i, u.s)::tercet.ballot \
       FROM unnest($2::smallint[], $3::bytea[], $4::bigint[], $5::bigint[], $6::bigint[], $7::bigint[]) \
         AS u (id, vector, e, n, i, s) WHERE ",
    is_not_replaced!(),
    " ON CONFLICT (id) DO UPDATE SET vector = excluded.vector, highest = excluded.highest \
     ) UPDATE tercet.identity SET checkpoint_seq = $1 WHERE ",
    is_not_replaced!()
);
/// The last seq between `$1` and `$2` from which on the journal has more than `$4` bytes, judging by
/// the rows that are `$3` apart.
const OVERSIZE: &str = "SELECT seq FROM ( \
       SELECT s.seq, sum((SELECT octet_length(j.places) + octet_length(j.advances) \
                          FROM tercet.journal AS j WHERE j.seq = s.seq)) OVER (ORDER BY s.seq DESC) AS bytes \
       FROM generate_series($2::bigint, $1::bigint, -$3::bigint) AS s (seq) \
     ) AS sample WHERE bytes * $3::bigint > $4::bigint ORDER BY seq DESC LIMIT 1";
/// The statement that deletes up to `$2` of the oldest journal rows, up to the seq `$1`. It never prunes past the
/// journal checkpoint, whatever the parameters, and records the pruned seq in the same transaction. It begins at the
/// seq `$3`, so that it does not pass the dead rows which a long transaction keeps.
pub(crate) const PRUNE: &str = "WITH gone AS ( \
       DELETE FROM tercet.journal WHERE seq = ANY (ARRAY( \
         SELECT seq FROM tercet.journal \
         WHERE seq >= $3 AND seq <= least($1, (SELECT checkpoint_seq FROM tercet.identity)) ORDER BY seq LIMIT $2)) \
       RETURNING seq \
     ), noted AS ( \
       UPDATE tercet.identity SET pruned_seq = GREATEST(pruned_seq, (SELECT max(seq) FROM gone)) \
       WHERE EXISTS (SELECT FROM gone) \
     ) SELECT count(*) FROM gone";

/// Limits on the journal. The stricter one applies.
#[derive(Clone, Copy)]
pub(crate) struct Retention {
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
}

/// Makes a checkpoint whenever one is due, until the session ends.
pub(crate) async fn run(session: &Session) {
    loop {
        session.journal.checkpoint_due.notified().await;
        let keep = limit::retention(&session.target, RETENTION);
        // The journal just grows until the next pass succeeds.
        session.note("trimming the journal", pass(session, keep).await);
    }
}

/// Writes a journal checkpoint, then prunes the journal before it.
pub(crate) async fn pass(session: &Session, keep: Retention) -> Result<(), StoreError> {
    let Session { journal, writers, readers, scheduler, .. } = session;
    let mut pruned_below = journal.checkpointing.lock().await;
    let checkpoint = journal.state.lock().checkpoint();
    if let Err(error) = write(writers, &checkpoint).await {
        journal.state.lock().not_checkpointed(checkpoint);
        return Err(error);
    }
    journal.state.lock().checkpointed(&checkpoint);
    let up_to = last_to_prune(readers, checkpoint.seq, keep).await?;
    let backlog = || {
        let state = journal.state.lock();
        Backlog::urgent(pruning_urgency(state.since_checkpoint(), state.advances_since_checkpoint()))
    };
    loop {
        let step = scheduler.next_step(Job::Journal, 0, backlog).await;
        let rows_max = step.size(PRUNE_ROWS_MAX) as i64;
        let client = writers.get().await?;
        let deleted =
            within(writers.timeout, client.query_one(PRUNE, &[&up_to, &rows_max, &*pruned_below])).await?;
        if deleted.get::<_, i64>(0) < rows_max {
            *pruned_below = up_to.max(*pruned_below);
            return Ok(());
        }
    }
}

/// Returns how urgent pruning is, given the commits and advances since the last journal checkpoint. The next checkpoint
/// waits for the pruning, so the urgency rises from 0 halfway to that checkpoint, and reaches 1 when it is due.
fn pruning_urgency(commits: u64, advances: u64) -> f64 {
    let way = (commits as f64 / CHECKPOINT_EVERY as f64).max(advances as f64 / ADVANCES_MAX as f64);
    (2.0 * way - 1.0).clamp(0.0, 1.0)
}

async fn last_to_prune(readers: &Readers, checkpoint: u64, keep: Retention) -> Result<i64, StoreError> {
    let by_rows = signed(checkpoint.saturating_sub(keep.rows))?;
    let params: [&(dyn ToSql + Sync); 4] =
        [&by_rows, &signed(checkpoint)?, &SAMPLE_EVERY, &signed(keep.bytes)?];
    let client = readers.get().await?;
    let by_bytes = within(readers.timeout, client.query_opt(OVERSIZE, &params)).await?;
    Ok(by_bytes.map_or(by_rows, |row| row.get(0)))
}

async fn write(writers: &Writers, checkpoint: &JournalCheckpoint) -> Result<(), StoreError> {
    let ids: Vec<i16> = checkpoint.partitions.iter().map(|p| smallint(p.0)).collect();
    let vectors: Vec<Vec<u8>> = checkpoint.partitions.iter().map(|p| encode_clock(&p.1.vector)).collect();
    let mut highest = Ballots::default();
    checkpoint.partitions.iter().try_for_each(|p| highest.push(p.1.highest))?;
    let seq = signed(checkpoint.seq)?;
    let params: [&(dyn ToSql + Sync); 7] =
        [&seq, &ids, &vectors, &highest.epoch, &highest.n, &highest.incarnation, &highest.seq];
    writers.execute(CHECKPOINT, &params).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_stops_yielding_by_the_time_that_the_next_checkpoint_is_due() {
        for (quarters, urgency) in [(0, 0.0), (2, 0.0), (3, 0.5), (4, 1.0), (40, 1.0)] {
            assert_eq!(pruning_urgency(CHECKPOINT_EVERY * quarters / 4, 0), urgency);
            assert_eq!(pruning_urgency(0, ADVANCES_MAX * quarters / 4), urgency);
        }
    }
}
