//! The REST gateway: HTTP/1.1 in front of [`tercet_session`].
//!
//! `docs/rest.md` describes the API. The texts of `/api/kv` are those of an older service, and must
//! not change.
//!
//! # The way of a request
//!
//! ```text
//! server (connections, limits) ─▶ socket ─▶ hyper ─▶ router ─▶ gate (measure, admit) ─▶ handler ─▶ session
//! ```

mod abandonment;
mod access;
pub mod api;
mod body;
mod caller;
mod channel;
mod collection;
mod condition;
mod fan_out;
mod frontends;
#[doc(hidden)]
pub mod fuzzing;
mod gauges;
mod headers;
mod help;
mod idempotency;
mod jobs;
mod json;
mod kv;
mod listing;
mod observe;
mod old_records;
mod openapi;
mod page;
mod path;
mod probes;
mod problem;
mod routes;
mod scrub;
mod server;
mod socket;
mod space;
mod sse;
mod stated;
pub mod subrequest;
mod traced;
mod unread;
mod upstash;
mod v1;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use metrics_exporter_prometheus::PrometheusHandle;
use tercet_common::{Database, Key};
use tercet_coordinator::Coordinator;
use tercet_coordinator::stall::unless_stalled;
use tercet_session::gateway::Gateway;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::access::Access;
use self::observe::RequestMetrics;
use self::old_records::OldRecords;
use self::page::rates::{self, Rates};
use self::problem::Problem;
use self::routes::router;
pub use self::server::{FULL as TOO_MANY_CLIENTS, serve_with};
use self::v1::heads::Heads;
use self::v1::media_types::{self, RecordWrites};

/// How much longer than the coordinator a request waits, so that the coordinator's own, better
/// informed answer at its deadline is the one that clients see.
const ANSWER_MARGIN: Duration = Duration::from_secs(1);
/// The factor by which a request body may take longer than an operation, apart from the time for its length.
/// Clients' lines are slower than the cluster.
const BODY_TIMEOUT_FACTOR: u32 = 2;

/// State shared by the handlers.
struct App {
    /// The gateway state that HTTP requests share with Redis clients.
    gateway: Arc<Gateway>,
    coordinator: Coordinator,
    prometheus: Option<PrometheusHandle>,
    process: metrics_process::Collector,
    access: Access,
    requests: RequestMetrics,
    /// The permits that limit how many listings run at once.
    listings: Arc<Semaphore>,
    surveys: space::SurveyLine,
    /// The permits that limit how many change feeds are open at once.
    feeds: Arc<Semaphore>,
    /// The permits for receiving large request bodies. Redis clients have a separate pool, because they keep
    /// a permit while they wait for the memory that bodies hold.
    body_permits: Arc<Semaphore>,
    record_writes: RecordWrites,
    heads: Heads,
    old_records: OldRecords,
    rates: Rates,
    shutdown: CancellationToken,
    /// The time allowed for a body, on top of the time for its size.
    body_time: Duration,
    /// The time that a request allows the coordinator for an answer.
    answer_time: Duration,
}

impl App {
    fn new(gateway: Arc<Gateway>, prometheus: Option<PrometheusHandle>, shutdown: CancellationToken) -> Self {
        let config = gateway.config.clone();
        let process = metrics_process::Collector::default();
        process.describe();
        Self {
            coordinator: gateway.coordinator.clone(),
            access: Access::new(&config, gateway.users.clone()),
            body_permits: Arc::new(Semaphore::new(gateway.config.memory.input_passes)),
            gateway,
            prometheus,
            process,
            requests: RequestMetrics::new(),
            listings: Arc::new(Semaphore::new(listing::LISTINGS_MAX)),
            surveys: space::SurveyLine::new(),
            feeds: Arc::new(Semaphore::new(v1::changes::FEEDS_MAX)),
            record_writes: RecordWrites::default(),
            heads: Heads::default(),
            old_records: OldRecords::default(),
            rates: Rates::default(),
            shutdown,
            body_time: config.request_timeout * BODY_TIMEOUT_FACTOR,
            answer_time: config.slow_timeout.saturating_add(ANSWER_MARGIN),
        }
    }

    /// Creates the handlers' shared state, and starts its background work, which runs until `shutdown`.
    fn start(
        gateway: Arc<Gateway>,
        prometheus: Option<PrometheusHandle>,
        shutdown: CancellationToken,
    ) -> Arc<Self> {
        let app = Arc::new(Self::new(gateway, prometheus, shutdown.clone()));
        let shared = app.clone();
        tokio::spawn(shutdown.run_until_cancelled_owned(async move {
            tokio::join!(
                rates::keep_sampling(&shared),
                media_types::keep_sweeping(&shared.coordinator),
                shared.old_records.list(&shared.coordinator)
            )
        }));
        app
    }

    fn database(&self, target: &Uri) -> Result<Database, Problem> {
        match path::database_of(target, self.coordinator.databases())? {
            database if database == Database::ZERO || self.coordinator.shards().is_none() => Ok(database),
            database if self.coordinator.is_cache(database) => Ok(database),
            _ => Err(Problem::bad_request("a cluster of several shards has only `db` 0")),
        }
    }

    /// Returns the key that a target names after `prefix`, in the database that it names.
    fn key(&self, prefix: &str, target: &Uri) -> Result<Key, Problem> {
        let database = self.database(target)?;
        path::key_of(database, prefix, target)
    }

    /// Waits for the coordinator's `answer`, and returns the error `late` if it has not come within
    /// `answer_time`. The wait is extended while pieces of large values keep moving. The coordinator has a
    /// shorter deadline of its own, so this limit is only a backstop.
    async fn with_answer_timeout<T, E>(
        &self,
        answer: impl Future<Output = Result<T, E>>,
        late: E,
    ) -> Result<T, E> {
        unless_stalled(self.answer_time, || self.coordinator.engine().pieces_moved(), answer)
            .await
            .unwrap_or(Err(late))
    }
}
