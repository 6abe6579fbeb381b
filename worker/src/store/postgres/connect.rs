//! Connecting, and session settings.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use metrics::Gauge;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_postgres::{AsyncMessage, Error, SimpleQueryMessage};

use super::super::StoreError;
use super::REPAIRS_MAX;
use super::client::Client;
use super::conninfo::{
    Conninfo, Environment, KEEPALIVE_IDLE_SECS, KEEPALIVE_INTERVAL_SECS, KEEPALIVE_RETRIES,
};
use super::dial::{Connection, Dialer};
use super::error::statement_error;
use super::stranger;
use crate::config::{Config, SchemaName};

/// The first word of the `application_name` of every worker's connection.
const APPLICATION: &str = "tercet";
/// Connections for journal checkpoints, purges, the redo log and repairs, so that commits never wait for one.
const BACKGROUND_WRITERS: usize = 3 + REPAIRS_MAX;
/// How much longer the worker waits for an answer than PostgreSQL should need for its own time-out.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(1);
/// The sizes of a sole worker's pools. With the control connection, they make six connections.
const SOLE_WRITERS: usize = 3;
const SOLE_READERS: usize = 2;
/// The silence after which PostgreSQL ends a sole worker's control connection, and so frees the lock. Keepalives would
/// not do, since the kernel answers them for a paused process. The worker gives a silent server up after the same time.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The session settings that are the same for every connection. `worker/SCHEMA.md` gives the reasons.
const FIXED_SETTINGS: &[(&str, &str)] = &[
    ("transaction_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("default_transaction_isolation", "read committed"),
    ("exit_on_error", "off"),
    // Only a warning tells of a commit that no standby has confirmed: see `drive`.
    ("client_min_messages", "warning"),
    // A statement that a policy would filter fails instead, so no row seems to be missing.
    ("row_security", "off"),
    ("standard_conforming_strings", "on"),
    ("array_nulls", "on"),
    ("transform_null_equals", "off"),
    ("bytea_output", "hex"),
    ("default_table_access_method", "heap"),
    ("jit", "off"),
    // Our statements have one good plan each, whatever the parameters: planning them once is
    // enough.
    ("plan_cache_mode", "force_generic_plan"),
    ("enable_bitmapscan", "on"),
    ("enable_hashagg", "on"),
    ("enable_hashjoin", "on"),
    ("enable_indexonlyscan", "on"),
    ("enable_indexscan", "on"),
    ("enable_material", "on"),
    ("enable_mergejoin", "on"),
    ("enable_nestloop", "on"),
    ("enable_sort", "on"),
    ("enable_tidscan", "on"),
];

/// Compresses the write-ahead log, if the server has lz4 and the role may ask for it. A page's first change after a
/// checkpoint is logged whole, and with many keys that is most of the disk traffic. The setting is simply tried, because
/// managed services allow it in ways that `has_parameter_privilege` does not see.
const COMPRESS_LOG: &str = "DO $$ BEGIN SET wal_compression = lz4; EXCEPTION WHEN OTHERS THEN END $$";

/// How to reach the database, and how long to wait for it.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) dialer: Arc<Dialer>,
    pub(super) schema: SchemaName,
    application_name: String,
    /// The path at which the worker sees PostgreSQL's data directory, if it is configured: see
    /// [`Config::postgres_data`].
    pub(super) data: Option<PathBuf>,
    /// A random name for this process, which begins the application names of its connections. It always fits
    /// PostgreSQL's limit of 63 bytes for them.
    pub(super) instance: String,
    pub(super) statement_timeout: Duration,
    pub(super) connect_timeout: Duration,
    /// The size of the pool of reading connections. `writers` is that of the writing ones.
    pub(super) readers: usize,
    pub(super) writers: usize,
    /// Whether the database has the only copy: see [`crate::sole`].
    pub(super) is_sole: bool,
    /// The limit on the schema's bytes. A worker that has one is a guest on the server, and leaves its disk alone.
    pub(super) bytes_max: Option<u64>,
    /// The value that replaces `bytes_max` in the sessions that begin from now on, if that has one.
    pub(super) next_bytes_max: std::sync::Arc<parking_lot::Mutex<Option<u64>>>,
    /// The session with whose loss new connections are closed, whatever they are doing.
    session: Option<Lost>,
}

impl Target {
    pub(super) fn new(config: &Config) -> Result<Self, StoreError> {
        Self::in_environment(config, &|name| std::env::var(name).ok())
    }

    pub(super) fn in_environment(config: &Config, environment: Environment<'_>) -> Result<Self, StoreError> {
        let instance = format!("{APPLICATION} {:016x}", rand::random::<u64>());
        let dialer = Dialer::new(config, environment, config.statement_timeout + TIMEOUT_MARGIN).map_err(
            |reason| StoreError::Refused(format!("the database's address cannot be used: {reason}")),
        )?;
        stranger::check_schemas(&dialer.conninfo, &config.schema)?;
        // A worker of the default schema ends every other connection that has a name of the first form.
        let application_name = match config.schema.is_default() {
            true => format!("{instance} {}", config.id),
            false => format!("{instance}: {} in {}", config.id, config.schema),
        };
        Ok(Self {
            dialer: Arc::new(dialer),
            schema: config.schema.clone(),
            application_name,
            data: config.postgres_data.clone(),
            instance,
            statement_timeout: config.statement_timeout,
            connect_timeout: config.connect_timeout,
            readers: config.readers.max(1),
            writers: config.writers.max(1) + BACKGROUND_WRITERS,
            is_sole: false,
            bytes_max: None,
            next_bytes_max: Default::default(),
            session: None,
        })
    }

    pub(super) fn make_sole(&mut self, bytes_max: Option<u64>) {
        (self.is_sole, self.bytes_max) = (true, bytes_max);
        // A successor ends every connection with a worker's usual name. It must not take a standby's for one.
        self.application_name = format!("{}{}", self.instance, sole_suffix(&self.schema));
        (self.writers, self.readers) = (SOLE_WRITERS, SOLE_READERS);
    }

    /// Returns the target for the connections of one session. Those of a sole worker end with it, so that a statement
    /// which hangs neither keeps the lock nor delays the next life.
    pub(super) fn until(&self, lost: &Lost) -> Self {
        let bytes_max = self.bytes_max.map(|first| self.next_bytes_max.lock().unwrap_or(first));
        Self { session: self.is_sole.then(|| lost.clone()), bytes_max, ..self.clone() }
    }

    pub(super) fn conninfo(&self) -> &Conninfo {
        &self.dialer.conninfo
    }

    /// Returns the most connections that the worker opens: those of both pools, and the control connection.
    pub(super) fn connections_max(&self) -> usize {
        self.readers + self.writers + 1
    }

    /// How long a call may take before it counts as unanswered.
    pub(super) fn timeout(&self) -> Duration {
        self.statement_timeout + TIMEOUT_MARGIN
    }
}

/// Returns what follows the [instance](Target::instance) in the `application_name` of a sole worker.
fn sole_suffix(schema: &SchemaName) -> String {
    if schema.is_default() { ": serve".to_owned() } else { format!(": serve in {schema}") }
}

/// Returns the regular expression for the `application_name` of any sole worker of this schema. PostgreSQL's limit on
/// that name leaves 40 bytes for the suffix.
pub(super) fn sole_names(schema: &SchemaName) -> String {
    format!("^{APPLICATION} [0-9a-f]{{16}}{:.40}$", sole_suffix(schema))
}

/// A shared flag that says that the store's session has been lost and may no longer be used. It is never cleared:
/// [`super::super::Store::open`] makes a new one.
#[derive(Clone, Debug)]
pub(super) struct Lost {
    lost: watch::Sender<bool>,
    connected: Gauge,
}

impl Lost {
    pub(super) fn new(connected: Gauge) -> Self {
        connected.set(1.0);
        Self { lost: watch::Sender::new(false), connected }
    }

    /// Marks the store as lost. Only the first reason is logged, since later errors are its consequences.
    pub(super) fn lose(&self, reason: &str) {
        if self.close() {
            tracing::warn!(reason, "lost the connection to the database");
        }
    }

    /// Marks the store as lost without a warning. Returns `false` if it already was.
    pub(super) fn close(&self) -> bool {
        let first = self.lost.send_if_modified(|lost| !std::mem::replace(lost, true));
        if first {
            self.connected.set(0.0);
        }
        first
    }

    pub(super) fn check(&self) -> Result<(), StoreError> {
        if *self.lost.borrow() {
            return Err(StoreError::Unreachable("the connection was lost".into()));
        }
        Ok(())
    }

    /// Waits until the store is lost. Cancel-safe.
    pub(super) async fn wait(&self) {
        // Never an error: the sender is borrowed.
        let _ = self.lost.subscribe().wait_for(|lost| *lost).await;
    }
}

/// The purpose of a connection to PostgreSQL, which determines its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Control,
    Writer,
    Reader,
}

/// The statement that applies our session settings, skipping those that this server's version
/// lacks. They outrank those of the server, the database, the role and the connection string, and any reload.
fn session_settings(role: Role, target: &Target) -> String {
    let statement_ms = target.statement_timeout.as_millis().to_string();
    let mut settings = vec![
        ("lock_timeout", statement_ms.clone()),
        ("idle_in_transaction_session_timeout", statement_ms.clone()),
        ("tcp_keepalives_idle", KEEPALIVE_IDLE_SECS.to_string()),
        ("tcp_keepalives_interval", KEEPALIVE_INTERVAL_SECS.to_string()),
        ("tcp_keepalives_count", KEEPALIVE_RETRIES.to_string()),
    ];
    settings.extend(FIXED_SETTINGS.iter().map(|&(name, value)| (name, value.to_owned())));
    match role {
        Role::Control | Role::Writer => {
            settings.push(("synchronous_commit", "on".to_owned()));
        }
        Role::Reader => {
            settings.push(("default_transaction_read_only", "on".to_owned()));
        }
    }
    // A generic plan made while the table was small must not scan it once it is large.
    settings.push(("enable_seqscan", if role == Role::Control { "on" } else { "off" }.to_owned()));
    if role == Role::Writer {
        // One batch of values must not spill to a temporary file.
        settings.push(("work_mem", "65536".to_owned()));
        // Our vacuums leave the disk to commits, like autovacuum's.
        settings.push(("vacuum_cost_delay", "1".to_owned()));
    }
    if target.is_sole && role == Role::Control {
        let silences = ["idle_session_timeout", "idle_in_transaction_session_timeout", "tcp_user_timeout"];
        settings.retain(|(name, _)| !silences.contains(name));
        settings.extend(silences.map(|name| (name, SILENCE_MAX.as_millis().to_string())));
    }
    let is_sole = if target.is_sole { "on" } else { "off" };
    let values: Vec<_> = settings.iter().map(|(name, value)| format!("('{name}', '{value}')")).collect();
    let compression = if role == Role::Writer { COMPRESS_LOG } else { "" };
    // The query itself depends on the timeout and the search path, so those come first.
    // `remote_apply` waits for standbys longer than `on`, and is kept.
    format!(
        "SET statement_timeout = {statement_ms}; SET search_path = pg_catalog; \
         SET plpgsql.extra_errors = 'none'; SET tercet.is_worker = on; SET tercet.is_sole = {is_sole}; \
         SELECT set_config(s.name, CASE s.setting WHEN 'remote_apply' THEN s.setting ELSE v.value END, false) \
         FROM (VALUES {}) AS v (name, value) JOIN pg_settings AS s ON s.name = v.name; {compression}",
        values.join(", ")
    )
}

/// Connects, without any settings. Each address of the database has a deadline. `ended` runs when the connection is
/// gone, with the reason unless it was in order.
pub(super) async fn connect_within(
    target: &Target,
    ended: impl FnOnce(Option<Error>) + Send + 'static,
) -> Result<(Client, JoinHandle<()>), StoreError> {
    let dialed = Box::pin(target.dialer.dial(&target.application_name)).await;
    let (client, connection) = dialed.map_err(|error| match error {
        // The proxies of managed services answer with an internal error if they are full or cannot reach the server.
        // That must not stop a sole worker as damage would.
        StoreError::Broken(reason) if target.is_sole => StoreError::Unreachable(reason),
        error => error,
    })?;
    let connection = Box::pin(until_lost(connection, target.session.clone()));
    let client = Client::new(client, target.schema.clone());
    Ok((client, tokio::spawn(async move { ended(connection.await.err()) })))
}

async fn until_lost(connection: Connection, lost: Option<Lost>) -> Result<(), Error> {
    tokio::select! {
        biased;
        ended = drive(connection) => ended,
        Some(()) = OptionFuture::from(lost.as_ref().map(Lost::wait)) => Ok(()),
    }
}

/// Drives a connection until it ends.
///
/// A commit that is cancelled while it waits for a synchronous standby succeeds with a warning, although a failover may
/// lose it. The warning comes before the end of the answer, and the connection is closed at it. So the caller sees an
/// unknown outcome.
async fn drive(mut connection: Connection) -> Result<(), Error> {
    while let Some(message) = std::future::poll_fn(|cx| connection.poll_message(cx)).await {
        let AsyncMessage::Notice(notice) = message? else { continue };
        // The warning has no code of its own, and its text is translated.
        if notice.routine() == Some("SyncRepWaitForLSN") {
            tracing::warn!("a commit was cancelled before a synchronous standby had confirmed it");
            break;
        }
        tracing::debug!(notice = notice.message(), "PostgreSQL has sent a notice");
    }
    Ok(())
}

pub(super) async fn set_up(client: &Client, role: Role, target: &Target) -> Result<(), Error> {
    client.simple_query(&session_settings(role, target)).await.map(drop)
}

/// Returns the first value of a query's result as text. The query is not prepared, since a pooler might not lead to the
/// same backend twice.
pub(super) async fn first_text(
    client: &Client,
    sql: &str,
    timeout: Duration,
) -> Result<Option<String>, StoreError> {
    Ok(within(timeout, client.simple_query(sql)).await?.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    }))
}

/// Awaits one statement for no longer than `timeout`.
pub(super) async fn within<T>(
    timeout: Duration,
    statement: impl Future<Output = Result<T, Error>>,
) -> Result<T, StoreError> {
    match tokio::time::timeout(timeout, statement).await {
        Ok(result) => result.map_err(|e| statement_error(&e)),
        Err(_) => Err(StoreError::Timeout(format!("no answer within {timeout:?}"))),
    }
}
