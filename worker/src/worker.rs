//! Starting and stopping a worker.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use metrics_exporter_prometheus::PrometheusHandle;
use tercet_monitoring::metrics::BUILD_INFO;
use tercet_os::net::{TcpListener, TcpSocket};
use tercet_proto::MESSAGE_BYTES_MAX;
use tercet_proto::v1::replica_server::ReplicaServer;
use tercet_settings::Secret;
use tercet_tls::grpc;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::server::NamedService;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::Router;
use tonic::transport::{Endpoint, Server};
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tracing::{info, warn};

use crate::config::{Config, SchemaName};
use crate::engine::Engine;
use crate::service::Service;
use crate::store::{Store, StoreError};
use crate::symptoms::Symptoms;
use crate::{heartbeat, http};

/// How long a database that cannot be reached is waited for at start.
const OPEN_TIMEOUT: Duration = Duration::from_mins(1);
/// How long streams may take to get their last answers at shutdown.
const DRAIN_MAX: Duration = Duration::from_secs(5);
const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_BACKLOG: u32 = 1_024;
/// How often the histograms' samples are added up, so that they do not pile up without a scraper.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(4);

/// Why a worker does not run.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(
        "{listen} can be reached from other machines: set a cluster secret, or listen on a loopback address"
    )]
    SecretMissing { listen: SocketAddr },
    #[error("`{0}` is not the address of a frontend: host:port is expected")]
    Frontend(String),
    #[error("cannot listen on {address} for {what}")]
    Listen { what: &'static str, address: SocketAddr, source: io::Error },
    #[error("cannot use the database")]
    Store(#[from] StoreError),
    #[error(
        "the only copy of the data is damaged: {cause}. Restore the database from a backup, or the schema {schema} from a \
         dump. If only an index is damaged, `REINDEX SCHEMA {schema}` repairs it"
    )]
    Damaged { schema: SchemaName, cause: String },
    #[error(
        "this database is one copy of a cluster of several workers ({0}): run `tercet worker` on it, and `tercet \
         frontend` for the clients"
    )]
    SeveralWorkers(String),
    #[error("the gRPC server failed")]
    Serve(#[from] tonic::transport::Error),
    #[error("the gRPC server ended unexpectedly")]
    Ended,
}

/// Runs a worker until `shutdown`, or until its server fails. Waits for an unreachable database at
/// startup, but fails on an unusable one. `metrics` is the process's recorder.
///
/// The future is boxed so that its code is compiled here, and not once more in the caller's crate.
pub fn run(
    config: Config,
    store: Arc<dyn Store>,
    metrics: Option<PrometheusHandle>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), RunError>> {
    Box::pin(async move {
        loop {
            let mut worker = tokio::select! {
                worker = Worker::start(config.clone(), store.clone(), metrics.clone()) => worker?,
                () = shutdown.cancelled() => return Ok(()),
            };
            tokio::select! {
                ended = &mut worker.server => {
                    worker.end_store().await;
                    return ended.unwrap_or(Err(RunError::Ended)).and(Err(RunError::Ended));
                }
                () = shutdown.cancelled() => return worker.stop().await,
                () = worker.engine.replaced.cancelled() => worker.stop().await?,
            }
        }
    })
}

/// A running worker. End it with [`Worker::stop`]: merely dropping it leaves its tasks running.
pub struct Worker {
    local_addr: SocketAddr,
    metrics_addr: Option<SocketAddr>,
    engine: Arc<Engine>,
    server: JoinHandle<Result<(), RunError>>,
    /// When cancelled, ends the streams of requests and the gRPC server.
    stop_serving: CancellationToken,
    /// When cancelled, ends all of the worker's tasks, including the engine's.
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Worker {
    /// Starts a worker, and returns once its store is open and it is serving. Cancel-safe.
    pub async fn start(
        config: Config,
        store: Arc<dyn Store>,
        metrics: Option<PrometheusHandle>,
    ) -> Result<Self, RunError> {
        let secret = config.cluster_secret.clone();
        if secret.is_none() && !config.grpc_listen.ip().is_loopback() {
            return Err(RunError::SecretMissing { listen: config.grpc_listen });
        }
        let frontends = config.frontends.iter().map(|f| frontend_endpoint(f, &config));
        let frontends = frontends.collect::<Result<Vec<_>, _>>()?;
        let metrics_listener =
            config.metrics_listen.map(|a| Port::take("metrics", a)?.listen()).transpose()?;
        let metrics_addr = metrics_listener.as_ref().map(|(_, address)| *address);
        // Bind now to report a busy port early, but listen only once requests can be served.
        let port = Port::take("gRPC", config.grpc_listen)?;

        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        // Whatever fails below ends what was started above it.
        let stop_on_error = stop.clone().drop_guard();
        let engine = Arc::new(Engine::new(&config, store));
        BUILD_INFO.gauge(&[env!("CARGO_PKG_VERSION"), "worker"]).set(1.0);
        let heard = Arc::new(heartbeat::FrontendReports::default());
        if let Some((listener, _)) = metrics_listener {
            let (open, engine) = (engine.watch_open(), engine.clone());
            let pages =
                http::Pages::new(metrics.clone(), open, heard.clone(), move || engine.publish_metrics());
            until(&tasks, &stop, http::serve(listener, pages));
        }
        if let Some(metrics) = metrics {
            until(&tasks, &stop, keep_up(metrics));
        }

        engine.open_within(OPEN_TIMEOUT).await?;
        let (listener, local_addr) = port.listen()?;
        engine.spawn(&tasks, &stop);
        let stop_serving = stop.child_token();
        let (health, health_service) = tonic_health::server::health_reporter();
        until(&tasks, &stop, report_health(health, engine.watch_open()));
        let router = router(engine.clone(), secret.clone(), &stop_serving).add_service(health_service);
        let stopped = Box::pin(stop_serving.clone().cancelled_owned());
        let served = grpc::serve(router, listener, config.cluster_tls.clone(), stopped);
        let server = tokio::spawn(async { Ok(served.await?) });

        let address = config.advertise.clone().unwrap_or_else(|| local_addr.to_string());
        info!(worker = %config.id, %local_addr, address, "serving");
        let beats = watch::Sender::new(heartbeat::first_beat(&config, address));
        let tls = config.cluster_tls.clone();
        let streams = heartbeat::Streams { engine: engine.clone(), tls, secret, beats, heard };
        for frontend in frontends {
            until(&tasks, &stop, streams.clone().beat(frontend));
        }
        let symptoms = Symptoms::new(config.cluster_tls);
        let (interval, reserve_bytes) = (config.heartbeat_interval, config.disk_reserve_bytes as u64);
        until(&tasks, &stop, heartbeat::probe(streams, interval, reserve_bytes, symptoms));
        stop_on_error.disarm();
        Ok(Self { local_addr, metrics_addr, engine, server, stop_serving, stop, tasks })
    }

    /// Returns the address at which the Replica service listens, with the real port if port 0 was configured.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    pub fn metrics_addr(&self) -> Option<SocketAddr> {
        self.metrics_addr
    }

    pub fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    /// Shuts the worker down in order: stops taking requests, sends the last answers, waits for every commit to end,
    /// and closes the database's connections.
    pub async fn stop(mut self) -> Result<(), RunError> {
        self.stop_serving.cancel();
        let result = match tokio::time::timeout(DRAIN_MAX, &mut self.server).await {
            Ok(ended) => ended.unwrap_or(Err(RunError::Ended)),
            Err(_) => {
                warn!("frontends did not read their last replies before shutdown");
                self.server.abort();
                Ok(())
            }
        };
        self.end_store().await;
        result
    }

    async fn end_store(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        self.engine.close().await;
        info!("stopped");
    }
}

/// Spawns a cancel-safe task that runs until `stop`.
fn until(tasks: &TaskTracker, stop: &CancellationToken, work: impl Future<Output = ()> + Send + 'static) {
    let stop = stop.clone();
    tasks.spawn(async move {
        tokio::select! {
            () = work => {}
            () = stop.cancelled() => {}
        }
    });
}

/// A socket that is bound but not listening yet.
struct Port {
    what: &'static str,
    address: SocketAddr,
    socket: TcpSocket,
}

impl Port {
    fn take(what: &'static str, address: SocketAddr) -> Result<Self, RunError> {
        let socket = TcpSocket::bind(address).map_err(|source| RunError::Listen { what, address, source })?;
        Ok(Self { what, address, socket })
    }

    fn listen(self) -> Result<(TcpListener, SocketAddr), RunError> {
        let Self { what, address, socket } = self;
        let listening = || {
            let listener = socket.listen(ACCEPT_BACKLOG)?;
            let local = listener.local_addr()?;
            Ok((listener, local))
        };
        listening().map_err(|source| RunError::Listen { what, address, source })
    }
}

fn router(engine: Arc<Engine>, secret: Option<Secret>, stop: &CancellationToken) -> Router {
    let service = ReplicaServer::new(Service::new(engine, stop.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .add_service(InterceptedService::new(service, move |request: tonic::Request<()>| {
            tercet_proto::life::check_secret(request.metadata(), secret.as_ref()).map(|()| request)
        }))
}

/// The gRPC health service: SERVING while the store is open. It needs no secret.
async fn report_health(health: HealthReporter, mut open: watch::Receiver<bool>) {
    loop {
        let serving = *open.borrow_and_update();
        let status = if serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        health.set_service_status(<ReplicaServer<Service> as NamedService>::NAME, status).await;
        if open.changed().await.is_err() {
            return;
        }
    }
}

fn frontend_endpoint(frontend: &str, config: &Config) -> Result<Endpoint, RunError> {
    let invalid = || RunError::Frontend(frontend.to_owned());
    let authority: ::http::uri::Authority = frontend.parse().map_err(|_| invalid())?;
    authority.port().ok_or_else(invalid)?;
    let endpoint = Endpoint::from_shared(format!("http://{frontend}")).map_err(|_| invalid())?;
    Ok(endpoint
        .connect_timeout(config.connect_timeout)
        .http2_keep_alive_interval(config.heartbeat_interval)
        .keep_alive_timeout(config.heartbeat_interval))
}

async fn keep_up(metrics: PrometheusHandle) {
    loop {
        tercet_os::beat::sleep(UPKEEP_INTERVAL).await;
        metrics.run_upkeep();
    }
}
