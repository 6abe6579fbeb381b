//! Rebuilds a broken database from what can still be read. The rules: `docs/protocol/damage.md#broken-databases`.
//!
//! PostgreSQL can neither read nor overwrite a damaged block, so the readable rows of its table move to new
//! files. That is one transaction together with the record of what is lost, and the old files stay until it commits.
//! A record that can be read is never destroyed, but [set aside](super::set_aside).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use tercet_common::PARTITIONS;
use tercet_common::mutants::{self, Mutant};
use tokio_postgres::error::SqlState;

use super::super::StoreError;
use super::client::Client;
use super::columns::{has_damaged_header, unsigned};
use super::connect::{Role, Target, connect_within, set_up, within};
use super::error::{is_lack_of_space, statement_error};
use super::migrate::event_triggers_path;
use super::records::{self, in_blocks};
use super::server::{ANOTHER_SERVER, Server};
use super::{redo, seal, set_aside};

/// The timeout for the statements of a rebuild, which read whole tables.
pub(super) const TIMEOUT: Duration = Duration::from_hours(24);
const BLOCKS_AT_ONCE: u64 = 1_024;
/// Holes are located by this many leading bits of key hashes, with at most so many halvings in all.
const HOLE_BITS: u32 = 20;
const HOLE_HALVINGS_MAX: usize = 2_048;

pub(super) const RECOUNT: &str = "TRUNCATE tercet.key_count, tercet.key_count_change; \
    INSERT INTO tercet.key_count SELECT tercet.counter_of(database, partition, expires_at), count(*), \
      sum(tercet.size_of(key, value, outer_len)) FROM tercet.entry WHERE kind > 0 AND database BETWEEN 0 AND 16383 GROUP BY 1";

/// The statements that test whether the disk can be written: they create a file, and sync the write-ahead log.
pub(super) const WRITE_TO_DISK: &str =
    concat!(event_triggers_path!(local), "; CREATE TABLE tercet.disk_test (); DROP TABLE tercet.disk_test");

const LACKS_PROMISES: &str =
    "SELECT count(*) < 1024 OR NOT EXISTS (TABLE tercet.identity) FROM tercet.partition";

/// The statements that add the rows which a store has from its beginning.
pub(super) const RESTORE_MISSING_ROWS: &str = "INSERT INTO tercet.proof DEFAULT VALUES ON CONFLICT DO NOTHING; \
    INSERT INTO tercet.partition (id) SELECT generate_series(0, 1023) ON CONFLICT DO NOTHING; \
    SET LOCAL tercet.is_worker = off; \
    UPDATE tercet.partition AS p SET checksum = tercet.checksum_of(p) WHERE checksum IS NULL; \
    SET LOCAL tercet.is_worker = on";

/// The statements that restart a damaged journal at a seq far beyond any that it may have lost. Each partition's
/// `highest` is set to an upper bound, because the journal had its latest advances.
const RESTART_JOURNAL: &str = "UPDATE tercet.identity SET checkpoint_seq = \
      greatest(checkpoint_seq, (SELECT max(seq) FROM tercet.journal)) + (1::bigint << 32); \
    UPDATE tercet.identity SET pruned_seq = checkpoint_seq; \
    UPDATE tercet.partition SET highest = greatest(highest, \
      ROW((promised).epoch, (promised).n, (promised).incarnation, 1::bigint << 62)::tercet.ballot) WHERE (promised).n > 0";

/// The statements that discard the worker's identity, so that the next start draws a new one. The keys' rows stay, to
/// save copying.
const GIVE_UP_IDENTITY: &str = "TRUNCATE tercet.identity, tercet.peer_position; \
    UPDATE tercet.partition SET applied_seq = 0, copied = 0";

/// Rebuilds a broken database in one transaction, from the rows that can still be read. The caller must be the only
/// writer, and the schema must be current. After an error the connection has to end.
pub(super) async fn rebuild(client: &Client, target: &Target) -> Result<(), StoreError> {
    run(client, "BEGIN; SET LOCAL statement_timeout = 0; SET LOCAL enable_seqscan = off; SET LOCAL client_min_messages = error").await?;
    run(client, concat!(event_triggers_path!(local), "; SELECT tercet.restore_triggers()")).await?;
    let tables = within(TIMEOUT, client.query(&records::tables(), &[])).await?;
    if tables.is_empty() {
        let advice =
            "the database is damaged, and PostgreSQL 13 cannot rebuild it: give this worker an empty one";
        return Err(StoreError::Refused(advice.to_owned()));
    }
    let mut holes = find_holes(client, target).await?;
    let mut lossy = BTreeSet::new();
    for table in &tables {
        let name: &str = table.get(0);
        let has_lost_blocks = salvage(client, target, name, unsigned(table.get(1))?, &mut holes).await?;
        if remove_damaged(client, target, name).await? || has_lost_blocks {
            lossy.insert(name);
        }
    }
    let emptied = seal::emptied(client, TIMEOUT).await?;
    lossy.extend(emptied.iter().map(String::as_str));
    let has_lost_promises: bool = within(TIMEOUT, client.query_one(LACKS_PROMISES, &[])).await?.get(0);
    let gives_up_identity = has_lost_promises && !mutants::on(Mutant::DamagedPromisesKept);
    if gives_up_identity {
        run(client, &set_aside::copy_identity()).await?;
    }
    run(client, RESTORE_MISSING_ROWS).await?;
    if gives_up_identity {
        restart_logs(client, GIVE_UP_IDENTITY).await?;
    } else if ["redo", "journal", "seal"].iter().any(|table| lossy.contains(table)) {
        restart_logs(client, RESTART_JOURNAL).await?;
    }
    let has_lost_keys = emptied.iter().any(|table| ["entry", "piece", "tail"].contains(&table.as_str()));
    if has_lost_keys || ["redo", "hole", "seal"].iter().any(|table| lossy.contains(table)) {
        holes = whole_partitions().into_iter().collect();
    }
    if !holes.is_empty() {
        let row =
            |&(first, last): &Span| format!("({}, {})", first >> HOLE_BITS, hashes((first, last)).join(", "));
        run(
            client,
            &format!("INSERT INTO tercet.hole VALUES {}", Vec::from_iter(holes.iter().map(row)).join(", ")),
        )
        .await?;
    }
    if gives_up_identity {
        run(client, &set_aside::move_holes()).await?;
    }
    run(client, &format!("{RECOUNT}; {}; COMMIT", seal::REPLACE)).await?;
    if gives_up_identity {
        tracing::error!(
            "this worker's identity and promises cannot be trusted, and are kept in {}.set_aside. If most \
             workers say so, their disks are not the cause: see docs/recovery.md#most-workers-have-set-their-records-aside",
            target.schema
        );
    }
    tracing::warn!(damaged_tables = ?lossy, holes = holes.len(), new_identity = has_lost_promises, "rebuilt the database");
    Ok(())
}

/// Finds the ranges of key hashes whose rows cannot be read. It must run before the old index is replaced, since only
/// that knows the keys that lay in the unreadable blocks.
async fn find_holes(client: &Client, target: &Target) -> Result<BTreeSet<Span>, StoreError> {
    failing(client, target, whole_partitions(), HOLE_HALVINGS_MAX, read_keys).await.map(BTreeSet::from_iter)
}

/// Applies what is left of the redo log, runs `records`, and empties both logs.
async fn restart_logs(client: &Client, records: &str) -> Result<(), StoreError> {
    let applied = within(TIMEOUT, client.query(set_aside::APPLIED_SEQS, &[])).await?;
    let applied = applied.iter().map(|row| unsigned(row.get(0))).collect::<Result<Vec<_>, _>>()?;
    redo::replay(client, &applied, TIMEOUT).await?;
    let highest = format!(
        "UPDATE tercet.partition AS p SET highest = greatest(highest, flush, floor, \
           (SELECT ROW(e.epoch, e.n, e.incarnation, e.seq)::tercet.ballot FROM tercet.entry AS e \
            WHERE e.partition = p.id AND NOT {} ORDER BY 1 DESC LIMIT 1))",
        has_damaged_header()
    );
    run(client, &format!("{highest}; {records}; TRUNCATE tercet.redo, tercet.journal")).await
}

/// Gives a table new indexes, and new files if need be. Returns whether any block could not be read.
async fn salvage(
    client: &Client,
    target: &Target,
    table: &str,
    blocks: u64,
    holes: &mut BTreeSet<Span>,
) -> Result<bool, StoreError> {
    let table = format!("tercet.{table}");
    if succeeds(
        client,
        target,
        &format!("REINDEX TABLE {table}; SELECT sum(pg_column_size(t.*)) FROM {table} AS t"),
    )
    .await?
    {
        return Ok(false);
    }
    // The rows move as they are, with the checksums that they have.
    run(client, "SET LOCAL tercet.is_worker = off").await?;
    run(client, &format!("CREATE UNLOGGED TABLE tercet.salvaged (LIKE {table} INCLUDING CONSTRAINTS)"))
        .await?;
    let copy = |among: String| format!("INSERT INTO tercet.salvaged SELECT * FROM {table} WHERE {among}");
    let spans = (0..blocks)
        .step_by(BLOCKS_AT_ONCE as usize)
        .map(|first| (first, blocks.min(first + BLOCKS_AT_ONCE) - 1));
    for (block, _) in
        failing(client, target, spans.collect(), usize::MAX, |(first, last)| copy(in_blocks(first, last)))
            .await?
    {
        // The block itself may be intact, and only one of its values not.
        let list = format!("SELECT ctid::text FROM {table} WHERE {}", in_blocks(block, block));
        if succeeds(client, target, &list).await? {
            for row in within(TIMEOUT, client.query(&list, &[])).await? {
                succeeds(client, target, &copy(format!("ctid = '{}'", row.get::<_, &str>(0)))).await?;
            }
        }
    }
    let mut order = "";
    if table == "tercet.entry" {
        // More blocks may have failed meanwhile.
        holes.extend(find_holes(client, target).await?);
        // An index that has lost an entry lets in a second row for that key.
        order = "ORDER BY (epoch, n, incarnation, seq) DESC";
    }
    let refill = format!(
        "TRUNCATE {table}; ALTER TABLE {table} DISABLE TRIGGER USER; \
         INSERT INTO {table} OVERRIDING SYSTEM VALUE SELECT * FROM tercet.salvaged {order} ON CONFLICT DO NOTHING; \
         ALTER TABLE {table} ENABLE TRIGGER USER; SELECT tercet.restore_triggers(); \
         DROP TABLE tercet.salvaged; SET LOCAL tercet.is_worker = on"
    );
    run(client, &refill).await.map(|()| true)
}

/// Sets aside the records that fail their checksums, and returns whether there were any.
async fn remove_damaged(client: &Client, target: &Target, table: &str) -> Result<bool, StoreError> {
    let damaged = records::damaged(client, table, "true", TIMEOUT).await?;
    if damaged.is_empty() {
        return Ok(false);
    }
    if !succeeds(client, target, &set_aside::copy_damaged(table, &damaged)).await? {
        // A record can be too damaged to be copied. That must not cost the others.
        for record in damaged.chunks(1) {
            succeeds(client, target, &set_aside::copy_damaged(table, record)).await?;
        }
    }
    let delete = format!("DELETE FROM tercet.{table} WHERE ctid = ANY ($1::text[]::tid[])");
    Ok(within(TIMEOUT, client.execute(&delete, &[&damaged])).await? > 0)
}

/// The first and the last of some numbers: of blocks, or of a partition followed by [`HOLE_BITS`] of a key hash.
type Span = (u64, u64);

fn whole_partitions() -> VecDeque<Span> {
    (0..u64::from(PARTITIONS)).map(|id| (id << HOLE_BITS, ((id + 1) << HOLE_BITS) - 1)).collect()
}

/// The first and the last key hash of a span, in SQL.
fn hashes((first, last): Span) -> [String; 2] {
    let hash = |number: u64| u128::from(number) << (u128::BITS - HOLE_BITS);
    [hash(first), hash(last) | u128::MAX >> HOLE_BITS].map(|hash| format!("decode('{hash:032x}', 'hex')"))
}

/// Returns a query that reads every row in a span of key hashes, and so fails if one is unreadable. A damaged header or
/// a wrong index entry fails it too, by a division by zero, since a new index may lack that key.
fn read_keys(span: Span) -> String {
    let (partition, hashes) = (span.0 >> HOLE_BITS, hashes(span).join(" AND "));
    let in_span = format!("partition = {partition} AND key_hash BETWEEN {hashes}");
    format!(
        "SELECT sum(pg_column_size(e.*) / ({in_span} AND NOT {})::int) / (count(*) = count(DISTINCT ctid))::int \
         FROM tercet.entry AS e WHERE {in_span}",
        has_damaged_header()
    )
}

/// Runs a statement for each span, and for both halves of one that fails. Returns the failures that are not halved.
async fn failing(
    client: &Client,
    target: &Target,
    mut spans: VecDeque<Span>,
    mut halvings: usize,
    statement: impl Fn(Span) -> String,
) -> Result<Vec<Span>, StoreError> {
    let mut failed = Vec::new();
    while let Some((first, last)) = spans.pop_front() {
        if succeeds(client, target, &statement((first, last))).await? {
            continue;
        }
        if first < last && halvings > 0 {
            halvings -= 1;
            spans.extend([(first, first.midpoint(last)), (first.midpoint(last) + 1, last)]);
        } else {
            failed.push((first, last));
        }
    }
    Ok(failed)
}

/// Runs the statements in `sql` all or nothing, and returns `false` if they met damage and were rolled back.
pub(super) async fn succeeds(client: &Client, target: &Target, sql: &str) -> Result<bool, StoreError> {
    let damage = attempt(client, sql).await?;
    if damage != Some(SqlState::IO_ERROR) {
        return Ok(damage.is_none());
    }
    // A bad sector fails again on a disk that works. A disk that is only away for a while must cost no rows.
    let (other, _driver) = connect_within(target, drop).await?;
    let timeout = target.timeout();
    within(timeout, set_up(&other, Role::Control, target)).await?;
    let server = within(timeout, Server::of(client)).await?;
    if !within(timeout, server.answers(&other)).await? {
        return Err(StoreError::Unreachable(ANOTHER_SERVER.into()));
    }
    within(timeout, other.batch_execute(WRITE_TO_DISK)).await?;
    Ok(attempt(client, sql).await?.is_none())
}

/// Runs `sql` under a savepoint. Returns the SQLSTATE if it fails with an error that means damage, and `None` if it
/// succeeds.
async fn attempt(client: &Client, sql: &str) -> Result<Option<SqlState>, StoreError> {
    // Without data checksums, damage also shows as an internal error or as a broken constraint.
    let is_damage = |code: &SqlState| {
        matches!(&code.code()[..2], "XX" | "22" | "23")
            || [SqlState::UNDEFINED_FILE, SqlState::IO_ERROR].contains(code)
    };
    match client.batch_execute(&format!("SAVEPOINT attempt; {sql}; RELEASE attempt")).await {
        Ok(()) => Ok(None),
        Err(error) if error.as_db_error().is_some_and(|db| is_damage(db.code()) && !is_lack_of_space(db)) => {
            run(client, "ROLLBACK TO attempt; RELEASE attempt").await.map(|()| error.code().cloned())
        }
        Err(error) => Err(statement_error(&error)),
    }
}

async fn run(client: &Client, sql: &str) -> Result<(), StoreError> {
    within(TIMEOUT, client.batch_execute(sql)).await
}
