//! Proves that a [sole](crate::sole) worker still holds its database's lock, and reads the database's clock meanwhile.
//! Also keeps any worker from writing to tables that somebody has emptied or replaced.
//!
//! The lock lasts as long as its backend. So an answer from that backend shows that no successor had begun when the
//! question was sent. That needs no clock, and holds however long this process has been paused.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tercet_common::UnixMillis;
use tercet_common::time::uptime;
use tokio_postgres::{Row, Statement};

use super::super::StoreError;
use super::Session;
use super::client::Client;
use super::connect::{SILENCE_MAX, within};

/// How often an idle worker asks, which keeps its connection from being ended for silence.
const INTERVAL: Duration = Duration::from_secs(2);

pub(super) const TABLES_CHANGED: &str =
    "somebody has emptied the schema's tables, or restored a dump into them";

/// Expands to the SQL condition that nobody has emptied, replaced or loaded the tables that the connection is
/// [bound to](Binding). It always holds on other connections.
///
/// Every statement that writes or deletes on the strength of the worker's memory needs it. A check beforehand would not
/// do: the statement may wait for the locks of a restore, and then runs on the new tables even if its client has left.
macro_rules! is_not_replaced {
    () => {
        "(nullif(current_setting('tercet.bound_to', true), '') \
         = concat('tercet.journal'::regclass::oid, ARRAY(SELECT xmin FROM tercet.seal))) IS NOT FALSE"
    };
}
pub(super) use is_not_replaced;

/// The query for the backend, for whether the tables are unchanged, and for the time.
const ASK: &str = concat!(
    "SELECT pg_backend_pid(), ",
    is_not_replaced!(),
    ", (extract(epoch FROM clock_timestamp()) * 1000)::bigint"
);

/// The tables as a worker has found them. A restore or a cleaner leaves the lock alone, but changes one of these numbers.
#[derive(Clone, Copy)]
pub(super) struct Binding {
    /// The OID of the journal's table. A dump of an earlier release replaces that table, and leaves the seal in place.
    pub(super) journal: u32,
    /// The transaction that has written the row of the [seal](super::seal).
    pub(super) seal: i64,
}

impl Binding {
    /// Binds the control connection to the tables as they are. Fails unless their seal is whole. Call it before reading
    /// anything that the worker keeps in memory.
    pub(super) async fn begin(control: &Client, timeout: Duration) -> Result<Self, StoreError> {
        const FIND: &str = "SELECT 'tercet.journal'::regclass::oid, xmin::text::bigint FROM tercet.seal \
             WHERE xmin = sealed_in AND (SELECT count(*) FROM tercet.seal) = 1";
        let found = within(timeout, control.query_opt(FIND, &[])).await?;
        let found = found.ok_or_else(|| StoreError::Unreachable(TABLES_CHANGED.into()))?;
        let binding = Self { journal: found.get(0), seal: found.get(1) };
        within(timeout, control.batch_execute(&binding.statement())).await?;
        Ok(binding)
    }

    /// Returns the statement that binds a connection to these tables.
    pub(super) fn statement(self) -> String {
        format!("SET tercet.bound_to = '{}{{{}}}'", self.journal, self.seal)
    }
}

pub(super) struct Fence {
    ask: Statement,
    backend: i32,
    /// The OID of the journal's table.
    pub(super) journal: u32,
    /// The database's time when this machine's uptime was zero, in milliseconds.
    clock_origin: AtomicI64,
}

fn clock_origin(answer: &Row) -> i64 {
    answer.get::<_, i64>(2).saturating_sub(uptime().as_millis() as i64)
}

impl Fence {
    /// Creates the fence of the connection that holds the lock, and has this binding.
    pub(super) async fn on(control: &Client, binding: Binding) -> Result<Self, tokio_postgres::Error> {
        let ask = control.prepare(ASK).await?;
        let answer = control.query_one(&ask, &[]).await?;
        Ok(Self {
            ask,
            backend: answer.get(0),
            journal: binding.journal,
            clock_origin: clock_origin(&answer).into(),
        })
    }

    pub(super) fn time(&self) -> UnixMillis {
        UnixMillis(self.clock_origin.load(Ordering::Relaxed).saturating_add(uptime().as_millis() as i64))
    }
}

/// Succeeds if the session has held the lock on unchanged tables at some moment during this call, or has no fence.
/// Otherwise the store is lost. Cancel-safe.
pub(super) async fn check(session: &Session) -> Result<(), StoreError> {
    let Some(fence) = &session.fence else { return Ok(()) };
    let asked = uptime();
    match within(SILENCE_MAX, session.control.query_one(&fence.ask, &[])).await {
        Ok(answer) if fence.backend != answer.get::<_, i32>(0) => {
            session.lost.lose("a pooler has taken away the backend that holds the lock");
        }
        Ok(answer) if !answer.get::<_, bool>(1) => session.lost.lose(TABLES_CHANGED),
        // The time in an answer that came late, as to a paused process, is outdated.
        Ok(answer) if uptime() < asked + INTERVAL / 4 => {
            fence.clock_origin.store(clock_origin(&answer), Ordering::Relaxed);
        }
        Ok(_) => {}
        Err(error) => session.lost.lose(&error.to_string()),
    }
    session.lost.check()
}

/// Keeps asking until the session ends.
pub(super) async fn keep_lock(session: &Session) {
    while session.fence.is_some() && check(session).await.is_ok() {
        tercet_os::beat::sleep(INTERVAL).await;
    }
}
