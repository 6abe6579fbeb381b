//! Becoming the only writer of a database, and reading what the worker keeps in memory.
//!
//! The order matters. The advisory lock comes first, so two live workers never terminate each
//! other's backends. Then the boot generation is raised, and only then are the workers' other backends
//! terminated and awaited. Each pooled connection takes a shared lock before it checks the generation. So a
//! former worker's connection either holds that lock and is ended here, or sees the new generation and
//! fails. Once the rows are read, no commit from a previous boot can land.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{TryStreamExt, pin_mut};
use tercet_common::{Epoch, Incarnation, KeyHash, PARTITIONS, Term};
use tokio::time::{Instant, sleep};
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;

use super::super::codec::{FORMAT_VERSION, decode_clock};
use super::super::journal_state::{JournalState, Seen};
use super::super::{Identity, Loaded, PartitionRecord, RingRegister, StoreError};
use super::checks::DataOwner;
use super::client::Client;
use super::columns::{HashColumn, ballot_at, place_at, promise_at, unsigned};
use super::connect::{Target, within};
use super::error::statement_error;
use super::locks::LockKeys;
use super::{earlier, records};

/// The interval at which a condition on the server is polled, where PostgreSQL offers no notification for it.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The time within which the backends of a process that has stopped end by themselves.
const EXIT_TIME: Duration = Duration::from_secs(1);

/// How long to wait for another holder to release the database's lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// Takes the advisory lock for the life of the connection. Waits up to [`LOCK_TIMEOUT`], because a
/// crashed predecessor holds it until PostgreSQL notices the closed socket.
pub(super) async fn lock(client: &Client, target: &Target) -> Result<(), StoreError> {
    let timeout = target.timeout();
    let deadline = Instant::now() + LOCK_TIMEOUT;
    let key = LockKeys::of(client.schema()).worker;
    loop {
        if within(timeout, client.query_one("SELECT pg_try_advisory_lock($1)", &[&key])).await?.get(0) {
            return Ok(());
        }
        let who = holder(client, target, timeout).await?.unwrap_or_default();
        if Instant::now() >= deadline {
            return Err(StoreError::Refused(format!("another worker uses this database{who}")));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes the holder of the lock for the end of a sentence. Ends it if it is this process's own backend, left over
/// from before a connection was lost.
pub(super) async fn holder(
    client: &Client,
    target: &Target,
    timeout: Duration,
) -> Result<Option<String>, StoreError> {
    const HOLDER: &str = "SELECT a.pid, a.application_name FROM pg_locks AS l JOIN pg_stat_activity AS a USING (pid) \
         WHERE l.locktype = 'advisory' AND l.granted AND l.objsubid = 1 \
         AND (l.classid::bigint << 32 | l.objid::bigint) = $1 AND a.datname = current_database()";
    let key = LockKeys::of(client.schema()).worker;
    let Some(holder) = within(timeout, client.query_opt(HOLDER, &[&key])).await? else {
        return Ok(None);
    };
    let (pid, name): (i32, &str) = (holder.get(0), holder.get(1));
    if name.starts_with(&target.instance) {
        end_backend(client, pid, timeout).await?;
    }
    Ok(Some(format!(": `{name}`, backend {pid}")))
}

/// Tells a backend to end, and returns whether this connection may do that. The right may be that of the role which
/// has logged in, or of the one that it acts as.
async fn end_backend(client: &Client, pid: i32, timeout: Duration) -> Result<bool, StoreError> {
    for role in ["", "SET LOCAL ROLE NONE;"] {
        match within(timeout, client.batch_execute(&format!("{role} SELECT pg_terminate_backend({pid})")))
            .await
        {
            Err(StoreError::Refused(_)) => {}
            ended => return ended.map(|()| true),
        }
    }
    Ok(false)
}

/// Ends every other backend of a worker of this store, and waits until they are gone, and with them their
/// transactions. A session of another role that only has a worker's name counts if it may write.
///
/// If such a backend may not be ended, the error is one that waiting can cure. Going on beside it would be unsafe,
/// since its process may be paused, and commit when it resumes.
pub(super) async fn end_other_backends(client: &Client, timeout: Duration) -> Result<(), StoreError> {
    let others = format!(
        "SELECT pid, usesysid::regrole::text FROM pg_stat_activity \
         WHERE datname = current_database() AND pid <> pg_backend_pid() \
         AND coalesce(backend_type, 'client backend') = 'client backend' \
         AND (pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND granted AND objsubid = 1 \
             AND (classid::bigint << 32 | objid::bigint) = {}) \
           OR ({}) AND (usename IN (current_user, session_user) \
             OR has_table_privilege(usesysid, to_regclass('tercet.journal'), 'INSERT') IS NOT FALSE)) \
         ORDER BY pid",
        LockKeys::of(client.schema()).pool,
        earlier::is_unmarked_worker(client.schema())
    );
    let others = within(timeout, client.prepare(&others)).await?;
    let began = Instant::now();
    loop {
        let others = within(timeout, client.query(&others, &[])).await?;
        if others.is_empty() {
            return Ok(());
        }
        if began.elapsed() >= timeout {
            let pids: Vec<i32> = others.iter().map(|row| row.get(0)).collect();
            return Err(StoreError::Timeout(format!("other backends of this database do not end: {pids:?}")));
        }
        let mut pause = POLL_INTERVAL;
        for other in others {
            let (pid, role): (i32, Option<&str>) = (other.get(0), other.get(1));
            if end_backend(client, pid, timeout).await? {
                continue;
            }
            if began.elapsed() >= EXIT_TIME {
                return Err(StoreError::Unreachable(format!(
                    "an earlier process still has connections as the role {}, such as backend {pid}, and this role \
                     may not end them. Stop that process, end its backends, or grant pg_signal_backend to this role",
                    role.unwrap_or_default()
                ).into()));
            }
            pause = EXIT_TIME / 4;
            break;
        }
        sleep(pause).await;
    }
}

/// Starts a new boot generation. The first call assigns the database to `owner`.
///
/// Generations grow by a random step. Otherwise a restored backup would repeat a generation, and
/// others would mistake it for the boot that they know.
pub(super) async fn start_generation(
    client: &Client,
    owner: &DataOwner,
    timeout: Duration,
) -> Result<(), StoreError> {
    const START: &str = "INSERT INTO tercet.identity AS i (worker_id, cluster_id, format_version, boot_generation) \
         VALUES ($1, $2, $3, 1) \
         ON CONFLICT (one) DO UPDATE SET boot_generation = i.boot_generation + 1 + floor(random() * 4294967296)::bigint \
         WHERE (i.worker_id, i.cluster_id, i.format_version) = ($1, $2, $3) RETURNING boot_generation";
    let params: [&(dyn ToSql + Sync); 3] = [&owner.worker_id, &owner.cluster_id, &FORMAT_VERSION];
    let started = within(timeout, client.query_opt(START, &params)).await?;
    started
        .map(drop)
        .ok_or_else(|| StoreError::Refused("another worker has just claimed this database".to_owned()))
}

/// Loads the last journal checkpoint and the journal after it. Also returns, for each partition, the seq up to
/// which the redo log is obsolete. Changes nothing.
pub(super) async fn load(
    client: &Client,
    timeout: Duration,
) -> Result<(Loaded, JournalState, Vec<u64>), StoreError> {
    const PARTITION_ROWS: &str = "SELECT id, vector, \
         (promised).epoch, (promised).n, (promised).incarnation, \
         (floor).epoch, (floor).n, (floor).incarnation, (floor).seq, \
         (flush).epoch, (flush).n, (flush).incarnation, (flush).seq, \
         (highest).epoch, (highest).n, (highest).incarnation, (highest).seq, flush_clock, copied, applied_seq \
         FROM tercet.partition ORDER BY id";
    const JOURNAL: &str =
        "SELECT seq, places, flushed, advances, checksum FROM tercet.journal WHERE seq > $1 ORDER BY seq";
    const HOLES: &str = "SELECT partition, first, last FROM tercet.hole ORDER BY first";
    for table in ["identity", "partition", "hole"] {
        records::check(client, table, "true", timeout).await?;
    }

    let identity = format!(
        "SELECT worker_uuid::text, boot_generation, checkpoint_seq, \
           coalesce((SELECT max(seq) FROM tercet.journal), 0), {REGISTER}, lease_micros FROM tercet.identity"
    );
    let identity = within(timeout, client.query_one(&identity, &[])).await?;
    let checkpoint: i64 = identity.get(2);
    let last_seq = unsigned(identity.get::<_, i64>(3).max(checkpoint))?;

    let rows = within(timeout, client.query(PARTITION_ROWS, &[])).await?;
    if rows.len() != usize::from(PARTITIONS) {
        return Err(StoreError::Broken(format!("it has {} partitions, not {PARTITIONS}", rows.len()).into()));
    }
    let mut partitions = rows.iter().map(partition).collect::<Result<Vec<_>, _>>()?;
    for hole in within(timeout, client.query(HOLES, &[])).await? {
        let (id, first) = place_at(&hole, 0)?;
        let holes = &mut partitions[id.index()].holes;
        holes.ranges.push(first..=KeyHash(hole.get::<_, HashColumn>(2).0));
        holes.generation = unsigned(identity.get(1))?;
    }
    let applied = rows.iter().map(|row| unsigned(row.get(19))).collect::<Result<Vec<_>, _>>()?;

    let mut replayed = BTreeSet::new();
    let replay = async {
        let journal = client.query_raw(JOURNAL, [checkpoint]).await.map_err(|e| statement_error(&e))?;
        pin_mut!(journal);
        while let Some(row) = journal.try_next().await.map_err(|e| statement_error(&e))? {
            for advance in super::journal::check(&row, 0)? {
                let record = &mut partitions[advance.partition.index()];
                record.vector.follow(&mut record.highest, advance.highest, &advance.vector);
                replayed.insert(advance.partition);
            }
        }
        Ok(())
    };
    let replayed_in_time = tokio::time::timeout(timeout, replay).await;
    replayed_in_time.map_err(|_| StoreError::Timeout("reading the journal".to_owned()))??;

    let seen = |record: &PartitionRecord| Seen { vector: record.vector.clone(), highest: record.highest };
    let seen = partitions.iter().map(seen).collect();
    let journal_state = JournalState::new(last_seq, unsigned(checkpoint)?, seen, replayed);
    let lease = Duration::from_micros(unsigned(identity.get(10))?);
    let identity = Identity {
        worker_uuid: identity.get(0),
        boot_generation: unsigned(identity.get(1))?,
        journal_seq: last_seq,
        register: register(&identity, 4)?,
    };
    Ok((Loaded { identity, partitions, lease, was_rebuilt: false }, journal_state, applied))
}

/// The columns of the identity's row that hold the ring register.
pub(super) const REGISTER: &str = "(register_promised).n, (register_promised).incarnation, \
     (register_accepted).n, (register_accepted).incarnation, ring_epoch, ring";

/// Reads the ring register from the columns [`REGISTER`], which begin at `first`.
pub(super) fn register(identity: &Row, first: usize) -> Result<RingRegister, StoreError> {
    let number = |column| unsigned(identity.get(column));
    let term = |column: usize| -> Result<Term, StoreError> {
        Ok(Term { n: number(column)?, incarnation: Incarnation(number(column + 1)?) })
    };
    let ring = match (identity.get::<_, Option<i64>>(first + 4), identity.get(first + 5)) {
        (Some(epoch), Some(ring)) => Some((Epoch(unsigned(epoch)?), ring)),
        _ => None,
    };
    Ok(RingRegister { promised: term(first)?, accepted: term(first + 2)?, ring })
}

fn partition(row: &Row) -> Result<PartitionRecord, StoreError> {
    Ok(PartitionRecord {
        promise: promise_at(row, 2)?,
        gc_threshold: ballot_at(row, 5)?,
        flush: ballot_at(row, 9)?,
        highest: ballot_at(row, 13)?,
        vector: decode_clock(row.get(1))?,
        flush_clock: decode_clock(row.get(17))?,
        copied: Epoch(unsigned(row.get(18))?),
        holes: Default::default(),
    })
}
