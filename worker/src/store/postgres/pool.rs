//! The pools of writers and readers.
//!
//! A server may refuse a new connection and go on serving the open ones, as at a connection limit or after the role's
//! password has changed. Callers then share those, and do the same if a new connection reaches another server. The
//! store is lost only if the control connection ends, or if a pool stays without any connection.

use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use deadpool::managed::{self, Manager, Object, ObjectId, PoolError, QueueMode, RecycleError, RecycleResult};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::{MutexGuard, Semaphore, SemaphorePermit};
use tokio_postgres::{Error, Row, Statement};

use super::super::StoreError;
use super::client::{Client, Params};
use super::connect::{Lost, Role, Target, connect_within, set_up, within};
use super::error::{REFUSED, statement_error};
use super::locks::LockKeys;
use super::metrics::Metrics;
use super::server::{ANOTHER_SERVER, Server};
use super::shared::{Joinable, Shared};
use super::{REPAIRS_MAX, checks, fence};

/// The idle time after which a pooled connection is tested before it is used.
const TRY_AFTER_IDLE: Duration = Duration::from_secs(15);
/// How long a pool waits after a refusal before it connects again: with open connections, and without.
const GROW_PAUSE: Duration = Duration::from_secs(5);
const EMPTY_PAUSE: Duration = Duration::from_millis(50);
/// The interval at which a waiting caller polls for an idle connection, since the pool has no event for a returned one.
const IDLE_POLL: Duration = Duration::from_millis(1);
/// A refusal is logged if there was none for this long.
const WARN_AFTER: Duration = Duration::from_mins(1);

type Pool = managed::Pool<Connector>;
/// A connection that goes back to its pool when it is dropped.
pub(super) type Pooled = Object<Connector>;

/// The server on which the worker holds its lock, and the boot generation that it began there. Every new connection
/// must find both unchanged.
#[derive(Clone, Copy)]
pub(super) struct Tenancy {
    pub(super) server: Server,
    pub(super) boot_generation: i64,
    /// The only tables that the worker may commit to. It is `None` if the database is only examined.
    pub(super) binding: Option<fence::Binding>,
}

impl Tenancy {
    /// Rejects a new connection that has reached another server, that finds the database taken over, or whose
    /// settings are unsafe. A connection that passes the check before a take-over holds the shared lock by then, and
    /// so is terminated by it.
    async fn admit(self, client: &Client) -> Result<(), StoreError> {
        if !self.server.answers(client).await.map_err(|error| statement_error(&error))? {
            return Err(StoreError::Unreachable(ANOTHER_SERVER.into()));
        }
        let check = format!(
            "SELECT pg_advisory_lock_shared({}); \
             DO $$ DECLARE obstacle text := ({}); BEGIN \
             IF obstacle IS NULL AND (SELECT boot_generation FROM tercet.identity) IS DISTINCT FROM {} THEN \
             obstacle := 'another worker has taken this database over'; END IF; \
             IF obstacle IS NOT NULL THEN RAISE USING MESSAGE = obstacle, ERRCODE = '{REFUSED}'; END IF; END $$; {}",
            LockKeys::of(client.schema()).pool,
            checks::obstacle(),
            self.boot_generation,
            self.binding.map_or_default(fence::Binding::statement)
        );
        client.batch_execute(&check).await.map_err(|error| statement_error(&error))
    }
}

/// Creates pooled connections with their session settings.
pub(super) struct Connector {
    target: Target,
    role: Role,
    tenancy: Tenancy,
    /// A connection that the other pool has given up. It is used in place of the next new one.
    handed_over: Mutex<Option<Client>>,
}

impl Connector {
    async fn connect(&self) -> Result<Client, StoreError> {
        let ended = |reason: Option<Error>| {
            if let Some(error) = reason {
                tracing::debug!(%error, "a pooled connection to the database ended");
            }
        };
        let (client, driver) = connect_within(&self.target, ended).await?;
        let client = client.into_pooled(driver);
        // A pooler at its limit makes a new client wait.
        match tokio::time::timeout(self.target.connect_timeout, self.set_up(&client)).await {
            Ok(set) => set.map(|()| client),
            Err(_) => Err(StoreError::Unreachable("connecting took too long".into())),
        }
    }

    /// Gives a connection the settings of this pool's role. It may have had those of the other role.
    async fn set_up(&self, client: &Client) -> Result<(), StoreError> {
        let reset = client.batch_execute("RESET default_transaction_read_only");
        let set = tokio::try_join!(biased; reset, set_up(client, self.role, &self.target));
        set.map(drop).map_err(|error| statement_error(&error))
    }
}

impl Manager for Connector {
    type Type = Client;
    type Error = StoreError;

    fn create(&self) -> impl Future<Output = Result<Client, StoreError>> + Send {
        Box::pin(async {
            let handed_over = self.handed_over.lock().take();
            let client = match handed_over {
                // This may be the last connection, so the short deadline for new ones must not end it.
                Some(client) => self.set_up(&client).await.map(|()| client)?,
                None => self.connect().await?,
            };
            self.tenancy.admit(&client).await?;
            Ok(client)
        })
    }

    async fn recycle(&self, client: &mut Client, usage: &managed::Metrics) -> RecycleResult<StoreError> {
        let is_gone = client.is_closed()
            || usage.last_used() > TRY_AFTER_IDLE && Box::pin(client.simple_query("")).await.is_err();
        if is_gone { Err(RecycleError::message("the connection has ended")) } else { Ok(()) }
    }
}

/// Tries to log in now and then while logins are refused, until the session ends. So the symptom passes with its cause,
/// also if no pool wants another connection.
async fn retry_refused_logins(target: Target, lost: Lost) {
    let retry = async {
        loop {
            tercet_os::beat::sleep(GROW_PAUSE).await;
            if target.dialer.symptom().is_some() {
                drop(connect_within(&target, drop).await);
            }
        }
    };
    tokio::select! {
        () = retry => {}
        () = lost.wait() => {}
    }
}

/// A connection that is closed after its use, and does not go back to its pool.
pub(super) enum Disposable {
    /// The pool may open another one in its place meanwhile.
    Extra(Client),
    /// It keeps its place in the pool, so that a sole worker stays within its number of connections. It is `None` only
    /// while it is dropped.
    Counted(Option<Pooled>),
}

impl Deref for Disposable {
    type Target = Client;

    fn deref(&self) -> &Client {
        match self {
            Self::Extra(client) => client,
            Self::Counted(client) => client.as_ref().expect("only the destructor takes it"),
        }
    }
}

impl Drop for Disposable {
    fn drop(&mut self) {
        if let Self::Counted(client) = self {
            drop(client.take().map(Pooled::take));
        }
    }
}

fn none_free() -> StoreError {
    StoreError::Timeout("no connection was free".to_owned())
}

/// A bounded pool of connections of one role.
pub(super) struct Connections {
    pool: Pool,
    /// The other role's pool, which hands over an idle connection if this pool can get none.
    sibling: Pool,
    /// When a new connection was last refused. It is shared with the sibling, which would be refused too.
    refused_at: Arc<Mutex<Option<Instant>>>,
    /// Keeps callers in order while they wait after a refusal.
    queue: tokio::sync::Mutex<()>,
    /// The connections on which a further call may be [queued](Self::share).
    joinable: Mutex<Joinable>,
    /// Lets only one caller of [`Self::share`] wait for a connection, which the others then join.
    joining: tokio::sync::Mutex<()>,
    /// How long one statement may take, its answer included.
    pub(super) timeout: Duration,
    is_sole: bool,
    lost: Lost,
    metrics: Arc<Metrics>,
}

impl Connections {
    pub(super) fn pair(
        target: &Target,
        tenancy: Tenancy,
        lost: &Lost,
        metrics: &Arc<Metrics>,
    ) -> Result<(Writers, Readers), StoreError> {
        let writers = Self::pool(target, Role::Writer, target.writers, tenancy)?;
        let readers = Self::pool(target, Role::Reader, target.readers, tenancy)?;
        tokio::spawn(retry_refused_logins(target.clone(), lost.clone()).boxed());
        let refused_at = Arc::default();
        let [writers, readers] =
            [(writers.clone(), readers.clone()), (readers, writers)].map(|(pool, sibling)| Self {
                pool,
                sibling,
                refused_at: Arc::clone(&refused_at),
                queue: tokio::sync::Mutex::default(),
                joinable: Mutex::default(),
                joining: tokio::sync::Mutex::default(),
                timeout: target.timeout(),
                is_sole: target.is_sole,
                lost: lost.clone(),
                metrics: metrics.clone(),
            });
        let repairs = Semaphore::new(REPAIRS_MAX);
        Ok((Writers { connections: writers, repairs, latest: Mutex::default() }, Readers(readers)))
    }

    fn pool(target: &Target, role: Role, size: usize, tenancy: Tenancy) -> Result<Pool, StoreError> {
        Pool::builder(Connector { target: target.clone(), role, tenancy, handed_over: Mutex::default() })
            .max_size(size)
            // Reuse the most recent connection, whose backend has warm caches.
            .queue_mode(QueueMode::Lifo)
            .build()
            .map_err(|e| StoreError::Failed(e.to_string()))
    }

    /// Takes a connection from the pool, waiting for one if necessary. The connection was alive a moment ago. Nothing
    /// has been sent for the caller yet, so an error here has no effect on the data.
    pub(super) async fn get(&self) -> Result<Pooled, StoreError> {
        let (started, was_empty) = (Instant::now(), self.pool.status().size == 0);
        // This also bounds the wait for a free connection, and the test of an idle one.
        let client = tokio::time::timeout(self.timeout, pin!(self.acquire()))
            .await
            .unwrap_or_else(|_| Err(none_free()));
        self.metrics.pool_wait.record(started.elapsed());
        match &client {
            Err(StoreError::Refused(reason)) => self.lost.lose(reason),
            // The address may lead to a new primary for good, while the old one keeps the control connection alive.
            Err(StoreError::Timeout(_)) if was_empty && self.pool.status().size == 0 => {
                self.lost.lose("no further connection to this server can be opened");
            }
            _ => {}
        }
        client
    }

    /// Takes a connection like [`Self::get`]. But if all are in use, it does not wait for one that another caller of this
    /// function has: the two share it, and their statements follow each other without a round trip in between.
    ///
    /// Nothing is shared while the server refuses connections, since callers and the sibling then need idle ones.
    pub(super) async fn share(&self) -> Result<Shared, StoreError> {
        let status = self.pool.status();
        let mut _turn = None;
        if self.is_sole && status.available == 0 && status.size == status.max_size && !self.is_scarce() {
            _turn =
                Some(tokio::time::timeout(self.timeout, self.joining.lock()).await.map_err(|_| none_free())?);
            self.lost.check()?;
            if let Some(shared) = self.joinable.lock().join(self.pool.status().waiting > 0) {
                return Ok(shared);
            }
        }
        let shared = Shared::from(self.get().await?);
        self.joinable.lock().offer(&shared);
        Ok(shared)
    }

    async fn acquire(&self) -> Result<Pooled, StoreError> {
        loop {
            let turn = self.wait_for_turn().await;
            self.lost.check()?;
            let reason = match self.pool.get().await {
                Ok(client) => return Ok(client),
                Err(PoolError::Backend(StoreError::Unreachable(cause))) => cause.text,
                // A proxy reports its own trouble as an internal error.
                Err(PoolError::Backend(StoreError::Broken(cause))) if self.is_sole => cause.text,
                Err(PoolError::Backend(error)) => return Err(error),
                Err(_) => return Err(StoreError::Unreachable("the pool is closed".into())),
            };
            drop(turn);
            if self.refused_at.lock().replace(Instant::now()).is_none_or(|at| at.elapsed() > WARN_AFTER) {
                tracing::warn!(
                    reason,
                    "cannot open another connection to the database; sharing the open ones"
                );
            }
        }
    }

    /// Returns once a connection is idle, or a new one may be tried. If that is one of the sibling's, the result keeps
    /// other callers from taking more before it has joined this pool.
    async fn wait_for_turn(&self) -> Option<MutexGuard<'_, ()>> {
        let is_pausing = |pause| self.refused_at.lock().is_some_and(|at| at.elapsed() < pause);
        if !is_pausing(GROW_PAUSE) {
            return None;
        }
        let turn = self.queue.lock().await;
        while self.lost.check().is_ok() {
            let status = self.pool.status();
            if status.size == 0 && self.take_from_sibling() {
                return Some(turn);
            }
            if status.available > 0 || !is_pausing(if status.size == 0 { EMPTY_PAUSE } else { GROW_PAUSE }) {
                break;
            }
            tokio::time::sleep(IDLE_POLL).await;
        }
        None
    }

    /// Sets one of the sibling's idle connections aside for this pool, and returns whether there was one. Closing it
    /// would make room at a connection limit, but after a change of the password it could not be replaced.
    fn take_from_sibling(&self) -> bool {
        let mut handed_over = self.pool.manager().handed_over.lock();
        if handed_over.is_none() {
            let mut has_one = false;
            *handed_over = self.sibling.retain(|_, _| std::mem::replace(&mut has_one, true)).removed.pop();
        }
        handed_over.is_some()
    }

    /// Whether the server has lately refused a connection, so that commits may need every open one.
    pub(super) fn is_scarce(&self) -> bool {
        self.refused_at.lock().is_some_and(|at| at.elapsed() < WARN_AFTER)
    }

    /// Returns the numbers of the pool's connections that are in use and idle, in that order.
    pub(super) fn occupancy(&self) -> (usize, usize) {
        let status = self.pool.status();
        (status.size.saturating_sub(status.available), status.available)
    }

    pub(super) fn close(&self) {
        self.pool.close();
    }
}

/// The pool of writing connections. Commits may use all of them, and repairs only [`REPAIRS_MAX`].
pub(super) struct Writers {
    connections: Connections,
    /// The semaphore is never closed.
    repairs: Semaphore,
    /// The latest result of [`Self::prepared`], with its connection and its text. The pool never reuses an id.
    latest: Mutex<Option<(ObjectId, String, Statement)>>,
}

impl Deref for Writers {
    type Target = Connections;

    fn deref(&self) -> &Connections {
        &self.connections
    }
}

impl Writers {
    /// Waits for the right to run a repair transaction. Take it before the connection.
    pub(super) async fn repair_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.repairs.acquire().await.ok()
    }

    /// Runs a statement that does no harm if it commits after its timeout, and returns its row count.
    pub(super) async fn execute(&self, sql: &str, params: Params<'_>) -> Result<u64, StoreError> {
        let client = self.get().await?;
        within(self.timeout, client.execute(sql, params)).await
    }

    /// Takes a connection for long work that changes its settings.
    pub(super) async fn get_for_good(&self) -> Result<Disposable, StoreError> {
        let client = self.get().await?;
        Ok(if self.is_sole {
            Disposable::Counted(Some(client))
        } else {
            Disposable::Extra(Pooled::take(client))
        })
    }

    /// Takes a connection that no other call joins, and [prepares](Self::prepare) `sql` on it.
    pub(super) async fn prepared(&self, sql: &str) -> Result<(Shared, Statement), StoreError> {
        self.prepare(self.get().await?.into(), sql).await
    }

    /// Prepares `sql` on a connection of this pool. The latest statement is remembered, because most commits repeat it,
    /// and the connection's own cache would hash its long text. On failure the connection is discarded, so that the
    /// next commit does not queue behind whatever blocks it.
    pub(super) async fn prepare(&self, client: Shared, sql: &str) -> Result<(Shared, Statement), StoreError> {
        if let Some((id, text, statement)) = &*self.latest.lock()
            && (*id, text.as_str()) == (Pooled::id(&client), sql)
        {
            return Ok((client, statement.clone()));
        }
        let prepared = Box::pin(within(client.patience(self.timeout), client.prepare_cached(sql))).await;
        match prepared {
            Ok(statement) => {
                *self.latest.lock() = Some((Pooled::id(&client), sql.to_owned(), statement.clone()));
                Ok((client, statement))
            }
            Err(error) => {
                client.discard();
                Err(error)
            }
        }
    }
}

/// The pool of read-only connections.
pub(super) struct Readers(Connections);

impl Deref for Readers {
    type Target = Connections;

    fn deref(&self) -> &Connections {
        &self.0
    }
}

impl Readers {
    /// Runs a query on a connection of its own.
    pub(super) async fn query(&self, sql: &str, params: Params<'_>) -> Result<Vec<Row>, StoreError> {
        self.query_on(self.get().await?.into(), sql, params).await
    }

    /// Runs a query that takes the database little time, on a connection that it may [share](Connections::share).
    pub(super) async fn look_up(&self, sql: &str, params: Params<'_>) -> Result<Vec<Row>, StoreError> {
        self.query_on(self.share().await?, sql, params).await
    }

    /// Runs a query, and again if the connection turns out to be dead: reading twice does no harm. The second try shares
    /// no connection, since the other ones in use may be dead too.
    async fn query_on(&self, client: Shared, sql: &str, params: Params<'_>) -> Result<Vec<Row>, StoreError> {
        match self.query_once(client, sql, params).await {
            Err(StoreError::Unreachable(_)) => {
                self.lost.check()?;
                self.query_once(self.get().await?.into(), sql, params).await
            }
            result => result,
        }
    }

    async fn query_once(
        &self,
        client: Shared,
        sql: &str,
        params: Params<'_>,
    ) -> Result<Vec<Row>, StoreError> {
        let result = {
            let rows = pin!(async {
                let statement = client.prepare_cached(sql).await?;
                client.query(&statement, params).await
            });
            tokio::select! {
                result = within(client.patience(self.timeout), rows) => result,
                // Give up at once, since reopening the store waits for this call.
                () = self.lost.wait() => Err(StoreError::Unreachable("the connection was lost".into())),
            }
        };
        if matches!(result, Err(StoreError::Timeout(_) | StoreError::Unreachable(_))) {
            // A late reply may still arrive on the connection.
            client.discard();
        }
        result
    }
}
