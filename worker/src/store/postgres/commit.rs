//! One batch, one statement, one round trip, one transaction.
//!
//! PostgreSQL runs a lone statement as its own transaction and replies once it is durable. The
//! statement inserts the journal row and raises any promises and flushes. Most known writes go to
//! the redo log as one value (see [`super::redo`]). The rest are upserted, each only over a lower
//! ballot of the same key. The statement returns NULL if all were written, or else the hashes of
//! those that were. A second query then finds what blocked the others; only late repairs need it.
//!
//! Concurrent commits do not deadlock: all lock rows in one order (entries by partition and hash,
//! then partitions by id), because arrays are unnested in order and the entries come first.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tercet_common::Ballot;
use tokio_postgres::Statement;
use tokio_postgres::types::ToSql;

use super::super::codec::{encode_places, encode_rows};
use super::super::journal_state::Seen;
use super::super::memtable::REDO_DISK_BYTES;
use super::super::{CommitBatch, CommitOutcome, RowAddress, RowOutcome, StoreError, Write};
use super::checks::HAS_DURABLE_STORAGE;
use super::client::{AsSql, Client};
use super::columns::{
    HEADER_CHECKSUM, HashColumn, PartitionColumns, RowColumns, ballot_at, ballot_numbers, flushed,
    has_damaged_header,
};
use super::connect::within;
use super::error::{is_clean_abort, statement_error};
use super::fence::is_not_replaced;
use super::journal::{InFlight, JournalRow};
use super::shared::Shared;
use super::{Session, limit};

/// The greatest weight, in bytes, of a batch that shares its connection. A larger one would delay those behind it. Behind a
/// statement that waits for a lock, it could also fill the server's socket until the kernel gives the connection up.
const SHARING_BYTES_MAX: usize = 16 * 1024;
/// About the weight, in bytes, of a promise or a flush.
const PARTITION_BYTES: usize = 100;

/// A part of a statement that commits: a statement with parameters of its own, from `$1` on.
pub(super) struct Part {
    pub(super) name: &'static str,
    pub(super) sql: String,
    pub(super) params: usize,
}

impl Part {
    /// Returns the part of a commit that inserts its journal row, and takes [`JournalRow::params`]. Everything that a
    /// worker acknowledges has a journal row. Its seq is NULL while commits are not durable, which aborts the statement
    /// from the moment that a reload reaches the backend. Its places are NULL if somebody has emptied or replaced
    /// the tables that the worker is [bound to](super::fence::Binding).
    pub(super) fn journal() -> Self {
        let sql = format!(
            "INSERT INTO tercet.journal (seq, places, flushed, advances, checksum) \
             VALUES (CASE WHEN current_setting('fsync') = 'on' AND current_setting('full_page_writes') = 'on' \
                 OR {HAS_DURABLE_STORAGE} THEN $1::bigint END, \
               CASE WHEN {} THEN $2::bytea END, $3::smallint[], $4::bytea, $5::bigint)",
            is_not_replaced!()
        );
        Self { name: "journal", sql, params: 5 }
    }

    /// Returns the part of a commit that upserts rows into the table, and takes [`RowColumns::params`].
    pub(super) fn rows() -> Self {
        Self { name: WRITTEN, sql: upsert_rows(), params: 16 }
    }

    /// Returns the part of a commit that inserts rows whose keys have none, and takes the parameters of [`INSERT_ROWS`].
    pub(super) fn new_rows() -> Self {
        Self { name: WRITTEN, sql: format!("{} RETURNING e.key_hash", *INSERT_ROWS), params: 15 }
    }

    /// Returns the part of a commit that appends to the redo log, and takes the parameters of
    /// [`super::redo::APPEND`].
    fn redo() -> Self {
        Self { name: "redo", sql: super::redo::APPEND.to_owned(), params: 3 }
    }

    /// Returns the part of a commit that raises promises and flush ballots, and takes [`PartitionColumns::params`].
    pub(super) fn raised() -> Self {
        Self { name: "raised", sql: RAISE_PARTITIONS.to_owned(), params: 9 }
    }
}

/// The name of the part that writes entries. The statement's result reads that part, so it runs, and takes its locks,
/// before the others.
const WRITTEN: &str = "written";

/// Joins the parts into one statement, numbering their parameters consecutively. It returns NULL if
/// every row was written, or else the hashes of those that were.
pub(super) fn together(parts: &[Part]) -> String {
    let (mut next, mut answer, mut all) = (1, "SELECT NULL::bytea[]".to_owned(), Vec::new());
    for Part { name, sql, params } in parts {
        if *name == WRITTEN {
            answer = format!(
                "SELECT CASE WHEN count(*) < cardinality(${next}) THEN coalesce(array_agg(key_hash), '{{}}') END \
                 FROM {WRITTEN}"
            );
        }
        all.push(format!("{name} AS ({})", params_from(next, sql)));
        next += params;
    }
    format!("WITH {} {answer}", all.join(", "))
}

/// The statement for a batch with these parts. It always writes a journal row.
fn commit_statement(rows: bool, redo: bool, raised: bool) -> &'static str {
    static ALL: LazyLock<[String; 8]> = LazyLock::new(|| {
        std::array::from_fn(|which| {
            let parts = [(1, Part::rows()), (2, Part::redo()), (4, Part::raised())];
            let parts = parts.into_iter().filter(|(bit, _)| which & bit != 0).map(|(_, part)| part);
            together(&std::iter::once(Part::journal()).chain(parts).collect::<Vec<_>>())
        })
    });
    &ALL[usize::from(rows) + 2 * usize::from(redo) + 4 * usize::from(raised)]
}

/// Writes a journal row and rows: the first statement of a change with evictions.
pub(super) static COMMIT_ROWS: LazyLock<String> =
    LazyLock::new(|| together(&[Part::journal(), Part::rows()]));

/// The statement that inserts rows, and fails if any of their keys already has one. Its parameters are
/// [`RowColumns::insert_params`]. COPY would save little, and cannot compute the rows' header checksums.
pub(super) static INSERT_ROWS: LazyLock<String> = LazyLock::new(|| {
    const COLUMNS: &str = "partition, key_hash, key, epoch, n, incarnation, seq, clock, kind, value, expires_at, \
        database, body, outer_len, checksum";
    format!(
        "INSERT INTO tercet.entry AS e ({COLUMNS}, header_checksum) SELECT e.*, {HEADER_CHECKSUM} FROM ( \
           SELECT unnest($1::smallint[]), unnest($2::bytea[]), unnest($3::bytea[]), unnest($4::bigint[]), \
             unnest($5::bigint[]), unnest($6::bigint[]), unnest($7::bigint[]), unnest($8::bytea[]), \
             unnest($9::smallint[]), unnest($10::bytea[]), unnest($11::bigint[]), \
             unnest($12::smallint[]), unnest($13::bytea[]), unnest($14::bigint[]), unnest($15::bigint[]) \
         ) AS e ({COLUMNS}) WHERE {}",
        is_not_replaced!()
    )
});

/// Writes rows, each only over a lower ballot of the same key. One with a checksum also replaces the same ballot,
/// which repairs a damaged value. Its parameters are [`RowColumns::params`].
pub(super) static UPSERT_ROWS: LazyLock<String> = LazyLock::new(|| {
    format!(
        "{} ON CONFLICT (partition, key_hash) DO UPDATE SET key = excluded.key, database = excluded.database, \
           epoch = excluded.epoch, n = excluded.n, incarnation = excluded.incarnation, seq = excluded.seq, \
           clock = excluded.clock, kind = excluded.kind, value = excluded.value, \
           expires_at = excluded.expires_at, body = excluded.body, outer_len = excluded.outer_len, \
           checksum = excluded.checksum, header_checksum = excluded.header_checksum \
         WHERE (e.key, e.database) = (excluded.key, excluded.database) AND (e.epoch, e.n, e.incarnation, e.seq, false) \
             < (excluded.epoch, excluded.n, excluded.incarnation, excluded.seq, excluded.checksum IS NOT NULL) \
           AND NOT {damaged} \
           OR e.key_hash = ANY ($16::bytea[]) AND (e.header_checksum IS NULL OR {damaged})",
        *INSERT_ROWS,
        damaged = has_damaged_header()
    )
});

/// Upserts rows, and answers the hashes of those that were written.
pub(super) fn upsert_rows() -> String {
    format!("{} RETURNING e.key_hash", *UPSERT_ROWS)
}

/// Raises promises and flushes, never lowering them. Its parameters are
/// [`PartitionColumns::params`]. All partitions exist, so it always updates; an upsert is used
/// because it locks rows in array order.
const RAISE_PARTITIONS: &str = "INSERT INTO tercet.partition AS p (id, promised, flush, flush_clock) \
     SELECT u.id, ROW(u.pe, u.pn, u.pi)::tercet.promise, ROW(u.fe, u.fn, u.fi, u.fs)::tercet.ballot, u.clock \
     FROM unnest($1::smallint[], $2::bigint[], $3::bigint[], $4::bigint[], $5::bigint[], $6::bigint[], \
       $7::bigint[], $8::bigint[], $9::bytea[]) AS u (id, pe, pn, pi, fe, fn, fi, fs, clock) \
     ON CONFLICT (id) DO UPDATE SET \
       promised = GREATEST(p.promised, excluded.promised), \
       flush = GREATEST(p.flush, excluded.flush), \
       flush_clock = CASE WHEN excluded.flush > p.flush THEN excluded.flush_clock ELSE p.flush_clock END";

/// Renumbers a statement's parameters so that it can be part of another: its `$1` becomes `$first`, and so on.
fn params_from(first: usize, sql: &str) -> String {
    let mut pieces = sql.split('$');
    let mut moved = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (number, rest) = piece.split_at(piece.find(|c: char| !c.is_ascii_digit()).unwrap_or(piece.len()));
        let number: usize = number.parse().expect("our statements have a number behind each $");
        moved += &format!("${}{rest}", number + first - 1);
    }
    moved
}

/// Finds the stored rows that blocked writes.
static STANDING: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT k.ord, (e.key, e.database) = (k.key, k.database), e.epoch, e.n, e.incarnation, e.seq, \
           {} OR e.header_checksum IS NULL AND (e.key, e.database) <> (k.key, k.database) \
         FROM unnest($1::smallint[], $2::bytea[], $3::bytea[], $4::smallint[]) WITH ORDINALITY \
           AS k (partition, hash, key, database, ord) \
         CROSS JOIN LATERAL (SELECT * FROM tercet.entry AS e \
           WHERE e.partition = k.partition AND e.key_hash = k.hash LIMIT 1) AS e",
        has_damaged_header()
    )
});

/// [Runs](run) a commit, and measures it.
pub(super) async fn commit(session: &Session, batch: &CommitBatch) -> Result<CommitOutcome, StoreError> {
    let started = Instant::now();
    let outcome = run(session, batch).await?;
    if let CommitOutcome::Committed { .. } = outcome {
        session.metrics.commit_seconds.record(started.elapsed());
        session.metrics.commit_rows.record(batch.rows.len() as f64);
    }
    Ok(outcome)
}

/// The division of a batch's rows into those that go to the table, those that go to the redo log, and those whose
/// outcome is already known.
struct Routes<'a> {
    /// Each row's outcome; `None` until the table has decided.
    outcomes: Vec<Option<RowOutcome>>,
    /// Rows to upsert.
    table: Vec<&'a Write>,
    /// The rows to append to the redo log.
    redo: Vec<&'a Write>,
    /// Upserted rows that supersede one in the memtable.
    replaced: Vec<(RowAddress, Ballot)>,
}

impl<'a> Routes<'a> {
    fn new(session: &Session, batch: &'a CommitBatch) -> Result<Self, StoreError> {
        let mut routes = Self {
            outcomes: Vec::with_capacity(batch.rows.len()),
            table: Vec::new(),
            redo: Vec::with_capacity(batch.rows.len()),
            replaced: Vec::new(),
        };
        let is_disk_tight = session.monitor.with_reserve(|reserve| reserve.is_within(REDO_DISK_BYTES));
        let memtable = session.redo.memtable();
        let may_log = limit::allows_log(&session.target, &memtable);
        for write in &batch.rows {
            let Write { place, row, known, replaces_damage } = write;
            ballot_numbers(row.ballot)?;
            if may_log && *known && !replaces_damage && memtable.admits(place, row, is_disk_tight) {
                routes.redo.push(write);
                routes.outcomes.push(Some(RowOutcome::Stored));
                continue;
            }
            let outcome = match memtable.get(place) {
                Some(held) if held.key != row.key => Some(RowOutcome::KeyCollision),
                Some(held) if held.ballot > row.ballot => {
                    Some(RowOutcome::Superseded { ballot: held.ballot })
                }
                Some(held) if held.ballot == row.ballot => Some(RowOutcome::Stored),
                held => {
                    routes.replaced.extend(held.map(|_| (*place, row.ballot)));
                    routes.table.push(write);
                    None
                }
            };
            routes.outcomes.push(outcome);
        }
        Ok(routes)
    }

    /// Returns the outcomes of all the batch's rows, in order, filling in those of the upserted rows from `table`.
    fn outcomes(self, table: Vec<RowOutcome>) -> Vec<RowOutcome> {
        let mut table = table.into_iter();
        let outcome = |known: Option<RowOutcome>| known.or_else(|| table.next());
        self.outcomes.into_iter().filter_map(outcome).collect()
    }
}

/// Commits a batch in one statement, and returns its outcome. An error means that nothing was sent to the database.
async fn run(session: &Session, batch: &CommitBatch) -> Result<CommitOutcome, StoreError> {
    debug_assert!(batch.is_sorted(), "rows must be sorted by their places, each once");
    limit::check(&session.monitor)?;
    let routes = Routes::new(session, batch)?;
    let mut rows = RowColumns::new(routes.table.iter().map(|write| (write.place, &*write.row)))?;
    rows.replacing.extend(
        routes.table.iter().filter(|write| write.replaces_damage).map(|write| HashColumn(write.place.1.0)),
    );
    let redo = match routes.redo.is_empty() {
        true => Vec::new(),
        false => encode_rows(routes.redo.iter().map(|write| &*write.row)),
    };
    let raises = !batch.promises.is_empty() || !batch.flushes.is_empty();
    let raised = raises.then(|| PartitionColumns::new(&batch.promises, &batch.flushes)).transpose()?;
    let sql = commit_statement(rows.len() > 0, !redo.is_empty(), raises);
    let bytes: usize = batch.rows.iter().map(|write| write.row.weight()).sum();
    let bytes = bytes + PARTITION_BYTES * (batch.promises.len() + batch.flushes.len());
    let (client, statement) = match bytes <= SHARING_BYTES_MAX {
        true => session.writers.prepare(session.writers.share().await?, sql).await?,
        false => session.writers.prepared(sql).await?,
    };
    let flight = session.journal.begin(Seen::sums_of(batch))?;
    let seq = flight.seq();
    let places = encode_places(batch.rows.iter().map(|write| write.place));
    let (journal, checksum) =
        (JournalRow::new(&flight, places, flushed(batch)), super::redo::checksum(seq, &redo));
    let mut params = journal.params();
    if rows.len() > 0 {
        params.extend(rows.params());
    }
    if !redo.is_empty() {
        params.extend([&seq as &(dyn ToSql + Sync), &redo, &checksum]);
    }
    if let Some(raised) = &raised {
        params.extend(raised.params());
    }
    let landed = |seq| {
        session.table_changed(routes.table.iter().map(|write| (write.place, &*write.row)), |purge, memo| {
            for (id, ballot, _) in &batch.flushes {
                if *ballot > purge.flush_of(*id) {
                    purge.flushed(*id, *ballot);
                    memo.recount(*id);
                }
            }
        });
        if !routes.replaced.is_empty() {
            session.redo.outdate(&routes.replaced);
        }
        if !routes.redo.is_empty() {
            let rows = routes.redo.iter().map(|write| (write.place, write.row.clone()));
            session.redo.logged(seq, rows, redo.len());
        }
    };
    let outcome = execute(session, client, &statement, &params, flight, &rows, landed).await;
    let CommitOutcome::Committed { journal_seq, rows } = outcome else { return Ok(outcome) };
    Ok(CommitOutcome::Committed { journal_seq, rows: routes.outcomes(rows) })
}

/// Runs a statement built by [`together`] and returns its outcome. `landed` is called with the seq
/// before the commit is reported anywhere else.
pub(super) async fn execute(
    session: &Session,
    client: Shared,
    statement: &Statement,
    params: &[&(dyn ToSql + Sync)],
    flight: InFlight<'_>,
    rows: &RowColumns<'_>,
    landed: impl FnOnce(u64),
) -> CommitOutcome {
    let timeout = || client.patience(session.timeout);
    // Pinned here, so that the large future is not copied into the timer's.
    let answer = committing_within(timeout(), session, pin!(client.query_one(statement, params))).await;
    let written: Option<Vec<HashColumn>> = match answer {
        Ok(row) => row.get(0),
        Err(failure) => return failed(client, flight, failure),
    };
    landed(flight.number());
    let journal_seq = flight.committed();
    let Some(written) = written else {
        return CommitOutcome::Committed { journal_seq, rows: vec![RowOutcome::Stored; rows.len()] };
    };
    // Boxed, because this rare step would set the size of every commit's future.
    let found = Box::pin(outcomes(&client, timeout, rows, written.into_iter().collect())).await;
    match found {
        Ok(rows) => CommitOutcome::Committed { journal_seq, rows },
        // Durable, but which rows it wrote cannot be said any more.
        Err(error) => {
            session.lost.lose(&error.to_string());
            CommitOutcome::Unknown(error)
        }
    }
}

/// Runs a write, and returns its row count with the connection. If the outcome is unknown, the
/// database is reopened, which ends the statement before anything else is written.
pub(super) async fn execute_or_reopen(
    session: &Session,
    client: Shared,
    statement: &(impl AsSql + ?Sized),
    params: &[&(dyn ToSql + Sync)],
) -> Result<(u64, Shared), StoreError> {
    let answer = committing(session, pin!(client.execute(statement, params))).await;
    match answer {
        Ok(rows) => Ok((rows, client)),
        Err(Failure::Aborted(error)) => Err(error),
        Err(Failure::Unknown(error)) => {
            client.discard();
            Err(error)
        }
    }
}

/// The way in which a statement that commits has failed.
pub(super) enum Failure {
    /// The transaction certainly had no effect.
    Aborted(StoreError),
    /// The transaction may have committed, or may still do so. The store is lost.
    Unknown(StoreError),
}

/// Awaits a statement that commits, and loses the store if its outcome is unknown.
pub(super) async fn committing<T>(
    session: &Session,
    statement: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Failure> {
    committing_within(session.timeout, session, statement).await
}

async fn committing_within<T>(
    timeout: Duration,
    session: &Session,
    statement: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Failure> {
    let error = match tokio::time::timeout(timeout, statement).await {
        Ok(Ok(answer)) => return Ok(answer),
        Ok(Err(error)) if is_clean_abort(&error) => return Err(Failure::Aborted(statement_error(&error))),
        Ok(Err(error)) => statement_error(&error),
        Err(_) => StoreError::Timeout(format!("no answer to a commit within {timeout:?}")),
    };
    session.lost.lose(&error.to_string());
    Err(Failure::Unknown(error))
}

/// Ends the flight of a commit that has failed. After an unknown outcome the connection is discarded, since the
/// statement may still be running on it.
pub(super) fn failed(client: Shared, flight: InFlight<'_>, failure: Failure) -> CommitOutcome {
    match failure {
        Failure::Aborted(error) => {
            flight.aborted();
            CommitOutcome::Aborted(error)
        }
        Failure::Unknown(error) => {
            client.discard();
            CommitOutcome::Unknown(error)
        }
    }
}

/// Finds out why rows were not written. The stored row has an equal or higher ballot, a
/// different key, or a damaged header. `timeout` gives the time for each statement.
pub(super) async fn outcomes(
    client: &Client,
    timeout: impl Fn() -> Duration,
    rows: &RowColumns<'_>,
    written: HashSet<HashColumn>,
) -> Result<Vec<RowOutcome>, StoreError> {
    let statement = within(timeout(), client.prepare_cached(&STANDING)).await?;
    let params: [&(dyn ToSql + Sync); 4] = [&rows.partition, &rows.hash, &rows.key, &rows.database];
    let standing = within(timeout(), client.query(&statement, &params)).await?;
    let mut outcomes = vec![RowOutcome::Stored; rows.len()];
    for found in standing {
        let at = usize::try_from(found.get::<_, i64>(0)).unwrap_or_default().saturating_sub(1);
        let Some(outcome) = outcomes.get_mut(at) else { continue };
        if written.contains(&rows.hash[at]) {
            continue;
        }
        let (Ok(ballot), false) = (ballot_at(&found, 2), found.get(6)) else {
            *outcome = RowOutcome::Damaged;
            continue;
        };
        *outcome = match found.get(1) {
            false => RowOutcome::KeyCollision,
            true if ballot_numbers(ballot)? == rows.ballot(at) => RowOutcome::Stored,
            true => RowOutcome::Superseded { ballot },
        };
    }
    Ok(outcomes)
}
