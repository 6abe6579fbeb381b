//! The relay's requests, in SQL.
//!
//! The table is usually almost empty and full of dead rows, so its statistics mislead the planner. Each statement
//! therefore has only one possible plan: scans of the table are switched off, and `OFFSET 0` fixes the order of a join.

use std::error::Error;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;
use tercet_common::home::Home;
use tercet_monitoring::symptom::WithCauses;
use tercet_outbox::{
    Answer, Connection, FAILED_COUNT_MAX, FailedRows, Listing, Location, Reader, Row, Snapshot,
    TransactionId, Waiting,
};
use tercet_worker::store::Connector;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};
use tokio_util::task::AbortOnDropHandle;

/// The `application_name` of the relay's connections.
const APPLICATION: &str = "tercet-outbox";
/// The time limit of a request. It doubles whenever it expires, because sorting a large backlog may really take long.
const TIMEOUT_MIN: Duration = Duration::from_secs(10);
const TIMEOUT_DOUBLINGS_MAX: u32 = 8;

/// A poll's two statements need the same snapshot.
const BEGIN_READING: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY";
/// A deletion need not be durable, since the receipts outlast it.
const BEGIN_WRITING: &str =
    "BEGIN ISOLATION LEVEL READ COMMITTED, READ WRITE; SET LOCAL synchronous_commit = off";
const BEGIN_DURABLE: &str =
    "BEGIN ISOLATION LEVEL READ COMMITTED, READ WRITE; SET LOCAL synchronous_commit = on";
/// With `row_security` off, a policy makes a statement fail instead of hiding rows. A TRUNCATE of all tables may deadlock with
/// a request, which then gives way before PostgreSQL would end the application's statement.
const SETTINGS: &str = "SET LOCAL search_path = pg_catalog; SET LOCAL row_security = off; SET LOCAL jit = off; \
    SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_indexscan = on; \
    SET LOCAL enable_tidscan = on; SET LOCAL max_parallel_workers_per_gather = 0; SET LOCAL lock_timeout = 500";

/// Names the run of the server, and the file of the table's index. A restore makes the index after it has loaded the rows,
/// so nothing runs from a table that is half restored. The recovery from a backend's crash shows only in the reset of the
/// statistics, which are too slow to read before PostgreSQL 15.
const LIFE: &str = "concat(extract(epoch FROM pg_postmaster_start_time()), ' ', \
    pg_relation_filenode('tercet_outbox.pending_pkey'::regclass), ' ', \
    CASE WHEN current_setting('server_version_num')::integer >= 150000 \
    THEN extract(epoch FROM pg_stat_get_bgwriter_stat_reset_time()) END)";

const READER: &str = "(SELECT name FROM tercet_outbox.reader WHERE is_only_row)";
/// A managed service may keep this from its users.
const SYSTEM: &str = "(SELECT system_identifier FROM pg_control_system())";

const ALL_ROWS: &str = "SELECT xid, began_at, id, bytes FROM tercet_outbox.pending";
/// Selects the rows of the transactions that have ended since the snapshot with `xmax` $2 and the running ids $3. The rows
/// of those that still run are not even visited, since there may be many.
const NEW_ROWS: &str = "SELECT xid, began_at, id, bytes FROM tercet_outbox.pending \
    WHERE xid >= $2 AND xid < (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint) \
    UNION ALL \
    SELECT p.* FROM (SELECT unnest($3) EXCEPT SELECT pg_snapshot_xip(pg_current_snapshot())::text::bigint) AS t (xid), \
    LATERAL (SELECT xid, began_at, id, bytes FROM tercet_outbox.pending WHERE xid = t.xid OFFSET 0) AS p";

/// A row that is larger than its sender has claimed comes without its words. Texts are read only where they need no
/// conversion, since one that fails would stop the relay for good.
const FETCH: &str = "SELECT t.nth, p.id, p.db, \
    CASE WHEN 100::bigint * cardinality(p.words) > p.bytes THEN NULL \
         WHEN octet_length(array_send(p.words)) + 96::bigint * cardinality(p.words) <= p.bytes THEN p.words END, \
    CASE WHEN p.words IS NOT NULL OR getdatabaseencoding() <> 'UTF8' THEN NULL \
         WHEN 100::bigint * cardinality(p.texts) > p.bytes THEN NULL \
         WHEN octet_length(array_send(p.texts)) + 96::bigint * cardinality(p.texts) <= p.bytes THEN p.texts END \
    FROM unnest($1, $2) WITH ORDINALITY AS t (xid, began_at, nth), LATERAL ( \
        SELECT id, db, bytes, words, texts FROM tercet_outbox.pending WHERE xid = t.xid AND began_at = t.began_at OFFSET 0 \
    ) AS p";

/// The part of a deletion that keeps the failed commands. A frontend that was replaced may be recording the same rows.
const RECORD_FAILURES: &str = "recorded AS ( \
    INSERT INTO tercet_outbox.failed (xid, began_at, id, db, words, reply) \
    SELECT t.xid, t.began_at, p.id, p.db, coalesce(p.words, ARRAY( \
        SELECT convert_to(word, 'UTF8') FROM unnest(p.texts) AS word WHERE getdatabaseencoding() = 'UTF8')), t.reply \
    FROM unnest($5, $6, $7, $8, $9) AS t (xid, began_at, first, last, reply), LATERAL ( \
        SELECT id, db, words, texts FROM tercet_outbox.pending \
        WHERE xid = t.xid AND began_at = t.began_at AND id BETWEEN t.first AND t.last OFFSET 0 \
    ) AS p WHERE (SELECT is_same FROM fence) ON CONFLICT DO NOTHING),";

type Params<'a> = [(&'a (dyn ToSql + Sync), Type)];

/// A `timestamptz` as PostgreSQL sends it, in microseconds. Every value fits, infinity included.
#[derive(Debug)]
struct Micros(i64);

impl FromSql<'_> for Micros {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        i64::from_sql(&Type::INT8, raw).map(Self)
    }

    fn accepts(given: &Type) -> bool {
        *given == Type::TIMESTAMPTZ
    }
}

impl ToSql for Micros {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        self.0.to_sql(&Type::INT8, out)
    }

    fn accepts(given: &Type) -> bool {
        *given == Type::TIMESTAMPTZ
    }

    to_sql_checked!();
}

/// Returns the two columns that name these transactions.
fn columns(transactions: impl Iterator<Item = TransactionId>) -> (Vec<i64>, Vec<Micros>) {
    transactions.map(|id| (id.xid, Micros(id.began_at))).unzip()
}

/// The knowledge that outlasts a connection.
pub(crate) struct Shared {
    connector: Connector,
    pub(crate) schema_of_keys: Option<String>,
    /// The run of the server that was first reached, if the database also holds this process's keys. After a failover, the
    /// process may still commit on the old server for a moment. It must not then delete rows on the new one, which lacks
    /// those commits. The process ends with its lock, so it never has a reason to use another run.
    server: OnceLock<i64>,
    /// The number of times that [`TIMEOUT_MIN`] is doubled at present.
    timeout_doublings: AtomicU32,
}

impl Shared {
    pub(crate) fn new(connector: Connector, schema_of_keys: Option<String>) -> Self {
        Self { connector, schema_of_keys, server: OnceLock::new(), timeout_doublings: AtomicU32::new(0) }
    }
}

pub(crate) struct Session {
    client: Client,
    _driver: AbortOnDropHandle<()>,
    shared: Arc<Shared>,
    may_read_system: bool,
}

impl Session {
    pub(crate) async fn open(shared: Arc<Shared>) -> Result<Self, String> {
        let (client, driver) = shared.connector.connect(APPLICATION).await?;
        let session = Self { client, _driver: driver, shared, may_read_system: false };
        session.check_server().await?;
        let sql = format!("SELECT {SYSTEM}");
        let may_read_system =
            session.transact(BEGIN_READING, session.client.batch_execute(&sql)).await.is_ok();
        Ok(Self { may_read_system, ..session })
    }

    /// Fails if the database holds this process's keys, and this is another run of its server than the [first](Shared::server).
    async fn check_server(&self) -> Result<(), String> {
        if self.shared.schema_of_keys.is_none() {
            return Ok(());
        }
        let started =
            async { self.client.query_typed_one("SELECT pg_postmaster_start_time()", &[]).await?.try_get(0) };
        let Micros(started_at) = self.transact(BEGIN_READING, started).await?;
        (*self.shared.server.get_or_init(|| started_at) == started_at).ok_or_else(|| {
            "the database has restarted or failed over since this process got its lock".to_owned()
        })
    }

    /// Runs `statements` as one transaction, in one round trip. The driver sends a statement when its future is first
    /// polled, so `statements` must start all of them at its own first poll.
    async fn transact<T>(
        &self,
        begin: &str,
        statements: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, String> {
        let doublings = self.shared.timeout_doublings.load(Ordering::Relaxed);
        let limit = TIMEOUT_MIN * (1 << doublings);
        // The server gives up a little later, so that no statement goes on after its connection is closed.
        let server_millis = (limit + Duration::from_secs(1)).as_millis();
        let begin = format!("{begin}; {SETTINGS}; SET LOCAL statement_timeout = {server_millis}");
        let all = async {
            tokio::try_join!(biased; self.client.batch_execute(&begin), statements, self.client.batch_execute("COMMIT"))
        };
        match tokio::time::timeout(limit, all).await {
            Ok(Ok(((), output, ()))) => Ok(output),
            Ok(Err(error)) => Err(explain(&error)),
            Err(_) => {
                self.shared
                    .timeout_doublings
                    .store(TIMEOUT_DOUBLINGS_MAX.min(doublings + 1), Ordering::Relaxed);
                Err("the outbox's database does not answer in time".to_owned())
            }
        }
    }

    async fn read_reader(&self) -> Result<(Option<Reader>, Location), tokio_postgres::Error> {
        let system = if self.may_read_system { SYSTEM } else { "NULL::bigint" };
        let sql = format!(
            "SELECT r.name, r.claim, {system}, d.oid, 'tercet_outbox.reader'::regclass::oid, \
             (current_setting('server_version_num')::integer / 10000)::oid, current_setting('port')::oid, \
             inet_server_addr(), pg_postmaster_start_time() \
             FROM pg_database AS d LEFT JOIN tercet_outbox.reader AS r ON r.is_only_row WHERE d.datname = current_database()"
        );
        let row = self.client.query_typed_one(&sql, &[]).await?;
        let (name, claim): (Option<String>, Option<String>) = (row.try_get(0)?, row.try_get(1)?);
        let home = Home {
            system: row.try_get::<_, Option<i64>>(2)?.map(i64::cast_unsigned),
            database: row.try_get(3)?,
            table: row.try_get(4)?,
            major_version: row.try_get(5)?,
            address: self.shared.connector.address(row.try_get(6)?, row.try_get(7)?),
            ..Home::default()
        };
        let location = Location { home, server: row.try_get::<_, Micros>(8)?.0 };
        Ok((name.zip(claim).map(|(name, claim)| Reader { name, claim }), location))
    }

    async fn write_reader(
        &self,
        earlier: Option<&Reader>,
        reader: &Reader,
    ) -> Result<bool, tokio_postgres::Error> {
        let sql = match earlier {
            // A restore adds the constraint after it has loaded the row, so this cannot get in its way.
            None => {
                "INSERT INTO tercet_outbox.reader (name, claim) VALUES ($1, $2) ON CONFLICT ON CONSTRAINT reader_pkey DO NOTHING"
            }
            Some(_) => {
                "UPDATE tercet_outbox.reader SET name = $1, claim = $2 WHERE is_only_row AND name = $3 AND claim = $4"
            }
        };
        let texts = std::iter::once(reader).chain(earlier).flat_map(|it| [&it.name, &it.claim]);
        let params = Vec::from_iter(texts.map(|text| (text as &(dyn ToSql + Sync), Type::TEXT)));
        Ok(self.client.execute_typed(sql, &params).await? > 0)
    }

    /// Returns the transaction's snapshot, the time, and the name of the outbox's reader.
    async fn snapshot(&self) -> Result<(Snapshot, i64, Option<String>), tokio_postgres::Error> {
        let sql = format!(
            "SELECT {LIFE}, pg_snapshot_xmax(s)::text::bigint, ARRAY(SELECT pg_snapshot_xip(s)::text::bigint), \
             clock_timestamp(), {READER} FROM pg_current_snapshot() AS s"
        );
        let row = self.client.query_typed_one(&sql, &[]).await?;
        let snapshot = Snapshot { life: row.try_get(0)?, xmax: row.try_get(1)?, running: row.try_get(2)? };
        Ok((snapshot, row.try_get::<_, Micros>(3)?.0, row.try_get(4)?))
    }

    async fn list(
        &self,
        since: Option<&Snapshot>,
        limit: i64,
    ) -> Result<Vec<Waiting>, tokio_postgres::Error> {
        let (xmax, running) = since.map_or((0, &[][..]), |since| (since.xmax, &since.running[..]));
        let rows = if since.is_some() { NEW_ROWS } else { ALL_ROWS };
        // Even a row that claims to be empty takes memory.
        let sql = format!(
            "SELECT xid, began_at, sum(greatest(bytes, 100)) FROM ({rows}) AS r \
             GROUP BY xid, began_at ORDER BY max(id) LIMIT $1"
        );
        let params: &Params<'_> = &[(&limit, Type::INT8), (&xmax, Type::INT8), (&running, Type::INT8_ARRAY)];
        let mut rows = pin!(self.client.query_typed_raw(&sql, params.to_vec()).await?);
        let mut waiting = Vec::new();
        while let Some(row) = rows.try_next().await? {
            let id = TransactionId { xid: row.try_get(0)?, began_at: row.try_get::<_, Micros>(1)?.0 };
            waiting.push(Waiting {
                id,
                bytes: usize::try_from(row.try_get::<_, i64>(2)?).unwrap_or(usize::MAX),
            });
        }
        Ok(waiting)
    }

    async fn read_rows(
        &self,
        transactions: &[TransactionId],
    ) -> Result<Vec<Vec<Row>>, tokio_postgres::Error> {
        let (xids, times) = columns(transactions.iter().copied());
        let params: &Params<'_> = &[(&xids, Type::INT8_ARRAY), (&times, Type::TIMESTAMPTZ_ARRAY)];
        let mut rows = pin!(self.client.query_typed_raw(FETCH, params.to_vec()).await?);
        let mut all = vec![Vec::new(); transactions.len()];
        while let Some(row) = rows.try_next().await? {
            // These fail for NULL, as a whole or as an element, and for an array of several dimensions.
            let words: Vec<&[u8]> = match row.try_get::<_, Vec<&str>>(4) {
                Ok(texts) => texts.into_iter().map(str::as_bytes).collect(),
                Err(_) => row.try_get(3).unwrap_or_default(),
            };
            let words = words.into_iter().map(Bytes::copy_from_slice).collect();
            let nth = usize::try_from(row.try_get::<_, i64>(0)? - 1).ok();
            if let Some(own) = nth.and_then(|nth| all.get_mut(nth)) {
                own.push(Row { id: row.try_get(1)?, database: row.try_get(2)?, words });
            }
        }
        all.iter_mut().for_each(|rows| rows.sort_unstable_by_key(|row| row.id));
        Ok(all)
    }

    /// Does the work of [`Connection::settle`] in one statement, and returns whether the reader and the life are the same.
    async fn delete(
        &self,
        (reader, life): (&str, &str),
        transactions: &[TransactionId],
        failed: &[FailedRows],
    ) -> Result<bool, tokio_postgres::Error> {
        let record_failures = if failed.is_empty() { "" } else { RECORD_FAILURES };
        let sql = format!(
            "WITH fence AS MATERIALIZED (SELECT ({READER} = $1 AND {LIFE} = $2) IS TRUE AS is_same), {record_failures} \
             deleted AS ( \
                 DELETE FROM tercet_outbox.pending WHERE (SELECT is_same FROM fence) AND ctid = ANY (ARRAY( \
                     SELECT p.ctid FROM unnest($3, $4) AS t (xid, began_at), LATERAL ( \
                         SELECT ctid FROM tercet_outbox.pending WHERE xid = t.xid AND began_at = t.began_at OFFSET 0 \
                     ) AS p)) \
             ) SELECT is_same FROM fence"
        );
        let (xids, times) = columns(transactions.iter().copied());
        let (failed_xids, failed_times) = columns(failed.iter().map(|it| it.transaction));
        let [first, last] =
            [i64::MIN, i64::MAX].map(|end| Vec::from_iter(failed.iter().map(|it| it.row.unwrap_or(end))));
        let replies = Vec::from_iter(failed.iter().map(|it| it.reply.as_str()));
        let params: &Params<'_> = &[
            (&reader, Type::TEXT),
            (&life, Type::TEXT),
            (&xids, Type::INT8_ARRAY),
            (&times, Type::TIMESTAMPTZ_ARRAY),
            (&failed_xids, Type::INT8_ARRAY),
            (&failed_times, Type::TIMESTAMPTZ_ARRAY),
            (&first, Type::INT8_ARRAY),
            (&last, Type::INT8_ARRAY),
            (&replies, Type::TEXT_ARRAY),
        ];
        self.client.query_typed_one(&sql, params).await?.try_get(0)
    }
}

impl Connection for Session {
    fn reader(&mut self) -> Answer<'_, (Option<Reader>, Location)> {
        Box::pin(self.transact(BEGIN_READING, self.read_reader()))
    }

    fn set_reader<'a>(&'a mut self, earlier: Option<&'a Reader>, reader: &'a Reader) -> Answer<'a, bool> {
        Box::pin(self.transact(BEGIN_DURABLE, self.write_reader(earlier, reader)))
    }

    fn poll<'a>(
        &'a mut self,
        reader: &'a str,
        since: Option<&'a Snapshot>,
        limit: usize,
    ) -> Answer<'a, Option<Listing>> {
        Box::pin(async move {
            let both = async { tokio::try_join!(biased; self.snapshot(), self.list(since, limit as i64)) };
            let ((snapshot, now, present_reader), waiting) = self.transact(BEGIN_READING, both).await?;
            if since.is_some() && waiting.len() < limit {
                self.shared.timeout_doublings.store(0, Ordering::Relaxed);
            }
            Ok((present_reader.as_deref() == Some(reader)).then_some(Listing { snapshot, now, waiting }))
        })
    }

    fn fetch<'a>(&'a mut self, transactions: &'a [TransactionId]) -> Answer<'a, Vec<Vec<Row>>> {
        Box::pin(self.transact(BEGIN_READING, self.read_rows(transactions)))
    }

    fn settle<'a>(
        &'a mut self,
        reader: &'a str,
        life: &'a str,
        transactions: &'a [TransactionId],
        failed: &'a [FailedRows],
    ) -> Answer<'a, ()> {
        Box::pin(async move {
            let is_same =
                self.transact(BEGIN_WRITING, self.delete((reader, life), transactions, failed)).await?;
            is_same.ok_or_else(|| {
                "the outbox's database has restarted or was restored, or its claim has changed".to_owned()
            })
        })
    }

    fn count_failed(&mut self) -> Answer<'_, u64> {
        Box::pin(async move {
            let sql = format!(
                "SELECT count(*) FROM (SELECT FROM tercet_outbox.failed LIMIT {FAILED_COUNT_MAX}) AS f"
            );
            let count = async { self.client.query_typed_one(&sql, &[]).await?.try_get::<_, i64>(0) };
            self.transact(BEGIN_READING, count).await.map(i64::unsigned_abs)
        })
    }
}

/// Words an error for the status. It leaves out PostgreSQL's details, which may quote a row.
fn explain(error: &tokio_postgres::Error) -> String {
    let Some(answer) = error.as_db_error() else {
        return format!("the outbox's database: {}", WithCauses(error));
    };
    let advice = match answer.code() {
        code if [SqlState::UNDEFINED_TABLE, SqlState::INVALID_SCHEMA_NAME].contains(code) => {
            "; run the output of `tercet outbox-sql` in it"
        }
        code if *code == SqlState::INSUFFICIENT_PRIVILEGE => {
            "; let the schema's owner call `tercet_outbox.grant_relay` with Tercet's role"
        }
        _ => "",
    };
    format!("the outbox's database says: {}{advice}", answer.message())
}
