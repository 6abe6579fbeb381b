//! Applies a [`PartitionChange`]: one statement, or a transaction of five if rows are evicted.
//!
//! To avoid deadlocks it must lock like a group commit: entries by (partition, hash), then
//! partitions. Deleting locks rows too, so rows and evictions first go through **one** upsert in
//! hash order. An eviction appears there as a placeholder with the lowest ballot, which overwrites
//! nothing but locks the existing row. With all locks held, the evicted rows and any inserted
//! placeholders are deleted, and rows that an evicted row had blocked are written again.
//!
//! A change that only evicts, such as a collection, needs no placeholders: its deletion takes the locks in that order.
//! It can also [leave its partition's other rows in the memtable](super::relog).

use std::collections::HashSet;
use std::sync::LazyLock;

use tercet_common::{Ballot, Databases, Key, KeyHash};
use tokio_postgres::Error as DriverError;
use tokio_postgres::types::ToSql;

use super::super::codec::{encode_clock, encode_places};
use super::super::journal_state::Seen;
use super::super::{CommitOutcome, PartitionChange, RowOutcome, StoreError, place_of};
use super::Session;
use super::columns::{
    Ballots, HEADER_CHECKSUM, HashColumn, PLACEHOLDER, RowColumns, ballot_numbers, checksum_column,
    has_damaged_header, signed, smallint,
};
use super::commit::{COMMIT_ROWS, Part, committing, execute, failed, outcomes, together, upsert_rows};
use super::connect::within;
use super::fence::is_not_replaced;
use super::journal::{InFlight, JournalRow};
use super::pool::Pooled as Client;
use super::relog::Relog;
use super::{new_keys, redo};

/// The statement that deletes a partition's rows if they have the given ballots. Its parameters are: `$1` partition,
/// `$2` hashes, `$3` to `$6` the ballots. One index look-up per hash, whatever the planner believes of the table. It
/// locks the rows in the order of the hashes, and keeps one that a commit has overwritten meanwhile.
///
/// `$7` is [`Relog::logged_keys`], or empty. Where it has a key, the statement also deletes a row that the evicted
/// version would have replaced if it had been applied.
pub(super) static EVICT: LazyLock<String> = LazyLock::new(|| {
    format!(
        "DELETE FROM tercet.entry WHERE ctid = ANY (ARRAY(SELECT e.ctid \
           FROM unnest($2::bytea[], $3::bigint[], $4::bigint[], $5::bigint[], $6::bigint[], $7::bytea[]) \
             AS u (hash, epoch, n, incarnation, seq, key) \
           CROSS JOIN LATERAL (SELECT ctid, * FROM tercet.entry \
             WHERE partition = $1::smallint AND key_hash = u.hash LIMIT 1 FOR UPDATE) AS e \
           WHERE e.kind = {PLACEHOLDER} \
             OR (e.epoch, e.n, e.incarnation, e.seq) = (u.epoch, u.n, u.incarnation, u.seq) AND NOT {damaged} \
             OR e.key = u.key AND (e.epoch, e.n, e.incarnation, e.seq) < (u.epoch, u.n, u.incarnation, u.seq) \
             OR ((u.epoch, u.seq) = (0, 0) OR u.key IS NOT NULL) AND (e.header_checksum IS NULL OR {damaged})))",
        damaged = has_damaged_header()
    )
});

/// The statement that adds checksums to rows that have none. It takes `$1` to `$6` of [`EVICT`], and `$7` the
/// checksums. It waits for no lock, so it cannot deadlock.
static SET_CHECKSUMS: LazyLock<String> = LazyLock::new(|| {
    format!(
        "UPDATE tercet.entry AS e SET checksum = ($7::bigint[])[array_position($2::bytea[], e.key_hash)], \
           header_checksum = coalesce(e.header_checksum, {HEADER_CHECKSUM}) \
         WHERE ctid = ANY (ARRAY(SELECT f.ctid \
           FROM unnest($2::bytea[], $3::bigint[], $4::bigint[], $5::bigint[], $6::bigint[]) \
             AS u (hash, epoch, n, incarnation, seq) \
           CROSS JOIN LATERAL (SELECT ctid FROM tercet.entry WHERE partition = $1::smallint AND key_hash = u.hash \
             AND (epoch, n, incarnation, seq) = (u.epoch, u.n, u.incarnation, u.seq) AND checksum IS NULL \
             LIMIT 1 FOR UPDATE SKIP LOCKED) AS f))"
    )
});

static WRITE_AGAIN: LazyLock<String> = LazyLock::new(upsert_rows);

/// The single statement for a change that evicts nothing. Such a change needs no order between its parts, so it
/// takes one round trip, as a group commit does.
pub(super) static CHANGE_AT_ONCE: LazyLock<String> = LazyLock::new(|| at_once(Part::rows()));
/// The variant of [`CHANGE_AT_ONCE`] for rows that are all new, such as those of a copy. It aborts if one is not.
static INSERT_AT_ONCE: LazyLock<String> = LazyLock::new(|| at_once(Part::new_rows()));

fn at_once(rows: Part) -> String {
    let placed = Part { name: "placed", sql: SET_PARTITION.to_owned(), params: 16 };
    together(&[Part::journal(), rows, placed])
}

/// The statement that updates a partition's record after a change. Its parameters are: `$1` partition, `$2` to `$4`
/// the promise, `$5` to `$8` the GC threshold, `$9` whether the flush is set, to `$10` to `$13` with the clock
/// `$14`; `$15` the epoch of a finished copy; `$16` the seq up to which the redo log is obsolete.
const SET_PARTITION: &str = "UPDATE tercet.partition SET \
       promised = GREATEST(promised, ROW($2::bigint, $3::bigint, $4::bigint)::tercet.promise), \
       floor = GREATEST(floor, ROW($5::bigint, $6::bigint, $7::bigint, $8::bigint)::tercet.ballot), \
       flush = CASE WHEN $9::boolean \
         THEN ROW($10::bigint, $11::bigint, $12::bigint, $13::bigint)::tercet.ballot ELSE flush END, \
       flush_clock = CASE WHEN $9 THEN $14::bytea ELSE flush_clock END, \
       copied = GREATEST(copied, $15::bigint), applied_seq = GREATEST(applied_seq, $16::bigint) \
     WHERE id = $1::smallint";

/// Deals with the partition's rows in the redo log, takes the locks that the change needs, and [runs](run) it. No new
/// rows enter the log during the change, because writes are not marked as known then. An error means that nothing was
/// committed.
pub(super) async fn change(session: &Session, change: &PartitionChange) -> Result<CommitOutcome, StoreError> {
    let only_evicts = !change.evict.is_empty()
        && change.rows.is_empty()
        && change.flush.is_none()
        && change.checksums.is_empty();
    if only_evicts {
        // Wait for a batch that is being applied without a permit, which other repairs can use meanwhile.
        drop(session.redo.turn(change.partition).await);
        let _repair = session.writers.repair_turn().await;
        if let Some(relog) = Relog::prepare(&session.redo, change).await {
            return run(session, change, Some(&relog)).await;
        }
    }
    redo::settle(session, &[change.partition]).await?;
    let _repair = session.writers.repair_turn().await;
    // The flush must not be lowered while a purge runs, or the purge would delete this change's
    // rows. Take the lock before a connection, because the purge needs one while holding it.
    let _turn = match change.flush {
        Some(_) => Some(session.purger.turn().await),
        None => None,
    };
    run(session, change, None).await
}

/// Tells the memo and the purge of a committed change.
fn report(session: &Session, change: &PartitionChange) {
    session.table_changed(change.rows.iter().map(|row| (place_of(row), row)), |purge, memo| {
        if let Some((ballot, _)) = change.flush {
            purge.flushed(change.partition, ballot);
            memo.forget_first_expiry(change.partition);
        }
        if change.flush.is_some() || !change.evict.is_empty() {
            memo.deleted(change.partition, Databases::ALL);
        }
    });
}

/// Runs the statements of a change, and returns the outcome of its commit. An error means that nothing was
/// committed.
async fn run(
    session: &Session,
    change: &PartitionChange,
    relog: Option<&Relog<'_>>,
) -> Result<CommitOutcome, StoreError> {
    debug_assert!(change.is_sorted(), "rows and evictions must be sorted by hash, each once");
    let statements = Statements::new(change, relog)?;
    let _no_packing = session.monitor.row_addresses.read().await;
    mend(session, change).await?;
    if change.evict.is_empty() {
        if new_keys::are_absent(session, change.partition, &statements.all.hash).await {
            match statements.run_at_once(session, true).await? {
                // Usually a commit has written one of the keys meanwhile.
                CommitOutcome::Aborted(StoreError::Failed(reason)) => {
                    tracing::debug!(reason, "keys that seemed new could not be inserted");
                }
                outcome => return Ok(outcome),
            }
        }
        return statements.run_at_once(session, false).await;
    }
    let client: Client = session.writers.get().await?;
    let flight = session.journal.begin(Seen::sum_of(change))?;
    let rows = match statements.run(session, &client, &flight).await {
        Ok(rows) => rows,
        Err(error) => {
            // COMMIT was not sent, so nothing of it can happen. The transaction ends with its
            // connection.
            flight.aborted();
            drop(Client::take(client));
            return Err(error);
        }
    };
    if let Err(failure) = committing(session, client.batch_execute("COMMIT")).await {
        return Ok(failed(client.into(), flight, failure));
    }
    drop(client);
    report(session, change);
    let journal_seq = match relog {
        Some(relog) => relog.committed(&session.redo, &session.lost, flight).await,
        None => flight.committed(),
    };
    Ok(CommitOutcome::Committed { journal_seq, rows })
}

/// Sets checksums and closes holes. Both are right whenever they take effect, so they need no journal row.
async fn mend(session: &Session, change: &PartitionChange) -> Result<(), StoreError> {
    let partition = smallint(change.partition);
    if !change.checksums.is_empty() {
        let mut ballots = Ballots::default();
        change.checksums.iter().try_for_each(|version| ballots.push(version.1))?;
        let (hashes, checksums): (Vec<_>, Vec<_>) =
            change.checksums.iter().map(|(hash, _, sum)| (HashColumn(hash.0), checksum_column(*sum))).unzip();
        let Ballots { epoch, n, incarnation, seq } = &ballots;
        let (client, statement) = session.writers.prepared(&SET_CHECKSUMS).await?;
        let params: [&(dyn ToSql + Sync); 7] = [&partition, &hashes, epoch, n, incarnation, seq, &checksums];
        within(session.timeout, client.execute(&statement, &params)).await?;
    }
    if change.closes_holes {
        const CLOSE_HOLES: &str =
            concat!("DELETE FROM tercet.hole WHERE partition = $1 AND ", is_not_replaced!());
        session.writers.execute(CLOSE_HOLES, &[&partition]).await?;
    }
    Ok(())
}

/// A [`PartitionChange`], encoded as the parameters of its SQL statements.
struct Statements<'a> {
    change: &'a PartitionChange,
    /// Rows and placeholders, in the order of hashes. Empty if the change has no rows.
    all: RowColumns<'a>,
    evicted: Vec<HashColumn>,
    evicted_ballots: Ballots,
    /// [`Relog::logged_keys`] and [`Relog::rows`]. Both are empty if the partition is settled.
    logged_keys: Vec<Option<&'a [u8]>>,
    relogged: &'a [u8],
    /// Rows to write again, because a row that is evicted may have blocked them.
    again: RowColumns<'a>,
    partition: i16,
    /// The places of all rows and evictions, for the journal.
    places: Vec<u8>,
    sets_flush: bool,
    /// The partition's id if the change sets its flush ballot, and otherwise empty. It goes into the journal row.
    flushed: Vec<i16>,
    promise: [i64; 4],
    gc_threshold: [i64; 4],
    flush: [i64; 4],
    flush_clock: Vec<u8>,
    copied: i64,
}

impl<'a> Statements<'a> {
    fn new(change: &'a PartitionChange, relog: Option<&'a Relog<'_>>) -> Result<Self, StoreError> {
        let evict: HashSet<_> = change.evict.iter().map(|evicted| evicted.0).collect();
        let mut evicted_ballots = Ballots::default();
        change.evict.iter().try_for_each(|evicted| evicted_ballots.push(evicted.1))?;
        let (flush, flush_clock) = match &change.flush {
            Some((ballot, clock)) => (*ballot, encode_clock(clock)),
            None => (Ballot::ZERO, Vec::new()),
        };
        ballot_numbers(change.highest)?;
        let all = RowColumns::with_placeholders(change.partition, &change.rows, &change.evict)?;
        let places = all.hash.iter().map(|hash| (change.partition, KeyHash(hash.0)));
        let logged_keys = relog.into_iter().flat_map(|relog| &relog.logged_keys);
        Ok(Self {
            change,
            places: encode_places(places),
            all: if change.rows.is_empty() { RowColumns::of_rows(&change.rows)? } else { all },
            evicted: change.evict.iter().map(|evicted| HashColumn(evicted.0.0)).collect(),
            evicted_ballots,
            logged_keys: logged_keys.map(|key| key.as_ref().map(Key::as_bytes)).collect(),
            relogged: relog.map_or_default(|relog| relog.rows.as_slice()),
            again: RowColumns::of_rows(change.rows.iter().filter(|row| evict.contains(&row.key.hash())))?,
            partition: smallint(change.partition),
            sets_flush: change.flush.is_some(),
            flushed: change.flush.iter().map(|_| smallint(change.partition)).collect(),
            promise: ballot_numbers(change.promise.ballot(0))?,
            gc_threshold: ballot_numbers(change.gc_threshold)?,
            flush: ballot_numbers(flush)?,
            flush_clock,
            copied: signed(change.copied.0)?,
        })
    }

    /// Runs a change without evictions. With `are_new`, it aborts if the table has one of the keys. An error means that
    /// nothing was sent.
    async fn run_at_once(&self, session: &Session, are_new: bool) -> Result<CommitOutcome, StoreError> {
        let (sql, rows) = match are_new {
            true => (&INSERT_AT_ONCE, self.all.insert_params()),
            false => (&CHANGE_AT_ONCE, self.all.params()),
        };
        let (client, statement) = session.writers.prepared(sql).await?;
        let flight = session.journal.begin(Seen::sum_of(self.change))?;
        let (seq, journal) = (flight.seq(), self.journal(&flight));
        let mut params = journal.params();
        params.extend(rows);
        params.extend(self.partition_params(&seq));
        Ok(execute(session, client, &statement, &params, flight, &self.all, |_| report(session, self.change))
            .await)
    }

    /// Runs everything except the COMMIT, and returns the rows' outcomes.
    async fn run(
        &self,
        session: &Session,
        client: &Client,
        flight: &InFlight<'_>,
    ) -> Result<Vec<RowOutcome>, StoreError> {
        let timeout = session.timeout;
        within(timeout, client.batch_execute("BEGIN")).await?;
        let (seq, journal) = (flight.seq(), self.journal(flight));
        let mut params = journal.params();
        params.extend(self.all.params());
        let statement = within(timeout, client.prepare_cached(&COMMIT_ROWS)).await?;
        let written = within(timeout, client.query_one(&statement, &params)).await?;
        let written: Option<Vec<HashColumn>> = written.get(0);
        within(timeout, self.evict(client)).await?;
        let again = within(timeout, self.write_again(client)).await?;
        let rows = match written {
            None => vec![RowOutcome::Stored; self.change.rows.len()],
            Some(written) => {
                let written = written.into_iter().chain(again).collect();
                outcomes(client, || session.timeout, &RowColumns::of_rows(&self.change.rows)?, written)
                    .await?
            }
        };
        let obsolete_seq = within(timeout, self.log_again(client, seq)).await?;
        within(timeout, self.set_partition(client, obsolete_seq)).await?;
        Ok(rows)
    }

    async fn evict(&self, client: &Client) -> Result<(), DriverError> {
        if self.evicted.is_empty() {
            return Ok(());
        }
        let Ballots { epoch, n, incarnation, seq } = &self.evicted_ballots;
        let partition = smallint(self.change.partition);
        let params: [&(dyn ToSql + Sync); 7] =
            [&partition, &self.evicted, epoch, n, incarnation, seq, &self.logged_keys];
        let statement = client.prepare_cached(&EVICT).await?;
        client.execute(&statement, &params).await.map(drop)
    }

    /// Retries the blocked rows and returns the hashes of those written.
    async fn write_again(&self, client: &Client) -> Result<Vec<HashColumn>, DriverError> {
        if self.again.partition.is_empty() {
            return Ok(Vec::new());
        }
        let statement = client.prepare_cached(&WRITE_AGAIN).await?;
        let written = client.query(&statement, &self.again.params()).await?;
        Ok(written.iter().map(|row| row.get(0)).collect())
    }

    /// Appends the rows that stay in the memtable to the redo log, under the change's `seq`. Returns the seq up to which
    /// the log is then obsolete for the partition.
    async fn log_again(&self, client: &Client, seq: i64) -> Result<i64, DriverError> {
        if self.relogged.is_empty() {
            return Ok(seq);
        }
        let statement = client.prepare_cached(redo::APPEND).await?;
        client.execute(&statement, &[&seq, &self.relogged, &redo::checksum(seq, self.relogged)]).await?;
        Ok(seq - 1)
    }

    async fn set_partition(&self, client: &Client, seq: i64) -> Result<(), DriverError> {
        let statement = client.prepare_cached(SET_PARTITION).await?;
        client.execute(&statement, &self.partition_params(&seq)).await.map(drop)
    }

    fn journal(&self, flight: &InFlight<'_>) -> JournalRow {
        JournalRow::new(flight, self.places.clone(), self.flushed.clone())
    }

    /// The parameters of [`SET_PARTITION`].
    fn partition_params<'p>(&'p self, seq: &'p i64) -> Vec<&'p (dyn ToSql + Sync)> {
        let mut params: Vec<&(dyn ToSql + Sync)> = vec![&self.partition];
        params.extend(self.promise[..3].iter().map(as_param));
        params.extend(self.gc_threshold.iter().map(as_param));
        params.push(&self.sets_flush);
        params.extend(self.flush.iter().map(as_param));
        params.push(&self.flush_clock);
        params.push(&self.copied);
        params.push(seq);
        params
    }
}

fn as_param(number: &i64) -> &(dyn ToSql + Sync) {
    number
}
