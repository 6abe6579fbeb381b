//! Starts and stops a frontend: its listeners, membership, and its life cycle.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use metrics_exporter_prometheus::PrometheusHandle;
use tercet_config::{Config, LeftOut};
use tercet_coordinator::status::StandbyStatus;
use tercet_membership::Embedded;
use tercet_os::fail_stop::{self, vital};
use tercet_os::net::TcpListener;
use tercet_os::thread::RuntimeThread;
use tercet_outbox::Outbox;
use tercet_resp::unix::UnixListener;
use tercet_session::clients::Port;
use tercet_users::{SettingDates, Users};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::lifecycle::{self, Driver, Retention, Shared, Terms, listeners};

/// The interval at which the Prometheus recorder's histograms are drained, so that their samples do not pile up between
/// scrapes.
const UPKEEP: Duration = Duration::from_secs(1);
/// How long [`Frontend::stop`] waits for the frontend's tasks to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the liveness thread cannot be started: {0}")]
    Liveness(io::Error),
    #[error(transparent)]
    Membership(#[from] tercet_membership::StartError),
    #[error(transparent)]
    LeftOut(LeftOut),
    #[error("the {protocol} listener {address} cannot be opened: {source} (setting `{setting}`)")]
    Listen { protocol: &'static str, setting: &'static str, address: SocketAddr, source: io::Error },
    #[error("the Unix socket {} cannot be opened: {reason} (setting `unixsocket`)", path.display())]
    UnixSocket { path: PathBuf, reason: io::Error },
}

/// The local addresses of a frontend's listeners, with the real ports where 0 was configured.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    pub resp: SocketAddr,
    pub sentinel: Option<SocketAddr>,
    pub rest: SocketAddr,
    pub grpc: SocketAddr,
}

/// The open listeners at which a frontend's clients connect.
pub struct ClientListeners {
    pub resp: TcpListener,
    pub rest: TcpListener,
}

impl ClientListeners {
    /// Opens the listeners, and replaces port 0 in `config` with the real ports.
    pub async fn open(config: &mut Config) -> Result<Self, StartError> {
        let resp = listen("RESP", "resp", &mut config.resp_listen).await?;
        Ok(Self { resp, rest: listen("REST", "rest", &mut config.rest_listen).await? })
    }
}

/// The knowledge of a process that has stood by before it starts its frontend.
pub struct Succession {
    pub dates: SettingDates,
    /// The retention settings of the processes that have served meanwhile, each with the time for which they still count.
    pub predecessors: Vec<(Retention, Duration)>,
}

/// A handle with which a running frontend is asked what its standbys have to know.
#[derive(Clone)]
pub struct Incumbent(Arc<Shared>);

impl Incumbent {
    pub fn terms(&self) -> Terms {
        self.0.terms()
    }

    /// Lets `/readyz` answer, which waits for this call while the frontend is active.
    pub fn announce(&self) {
        self.0.is_unannounced.send_replace(false);
    }

    /// Tells the status and the metrics which processes stand by.
    pub fn set_standbys(&self, standbys: Vec<StandbyStatus>) {
        self.0.set_standbys(standbys);
    }

    /// Returns the users in force, unless they have yet to be loaded.
    pub fn users(&self) -> Option<Arc<Users>> {
        self.0.users().filter(|users| users.is_loaded())
    }
}

/// A handle to a running frontend, with which it can be stopped.
pub struct Frontend {
    pub addresses: Addresses,
    membership: Arc<Embedded>,
    shared: Arc<Shared>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

/// Starts a frontend, and lets it [serve](Frontend::serve). The future is boxed so that its code is compiled here, and
/// not once more in the caller's crate.
pub fn run(
    mut config: Config,
    outbox: Option<Arc<dyn Outbox>>,
    prometheus: Option<PrometheusHandle>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), StartError>> {
    Box::pin(async move {
        let listeners = ClientListeners::open(&mut config).await?;
        Frontend::start_on(listeners, config, outbox, None, prometheus, shutdown).await?.serve().await
    })
}

impl Frontend {
    /// Opens all listeners and returns; clients get LOADING until the cluster has formed.
    pub async fn start(
        mut config: Config,
        prometheus: Option<PrometheusHandle>,
        shutdown: CancellationToken,
    ) -> Result<Self, StartError> {
        Self::start_on(ClientListeners::open(&mut config).await?, config, None, None, prometheus, shutdown)
            .await
    }

    /// Starts a frontend like [`Self::start`], on listeners that were opened for this `config`. With a `succession`,
    /// they have been open for some time, and the caller must [announce](Incumbent::announce) the frontend.
    ///
    /// This is no `async fn`, because the code of all client connections would then be compiled in the caller's crate.
    pub fn start_on(
        listeners: ClientListeners,
        config: Config,
        outbox: Option<Arc<dyn Outbox>>,
        succession: Option<Succession>,
        prometheus: Option<PrometheusHandle>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_tasks(listeners, config, outbox, succession, prometheus, shutdown))
    }

    async fn start_tasks(
        ClientListeners { resp, rest }: ClientListeners,
        mut config: Config,
        outbox: Option<Arc<dyn Outbox>>,
        succession: Option<Succession>,
        prometheus: Option<PrometheusHandle>,
        shutdown: CancellationToken,
    ) -> Result<Self, StartError> {
        let shutdown = shutdown.child_token();
        let sentinel = match &mut config.sentinel_listen {
            Some(address) => Some(listen("Sentinel", "sentinel", address).await?),
            None => None,
        };
        let unix = match &config.unix_socket {
            Some(path) => {
                let bound = UnixListener::bind(path, config.unix_socket_mode).await;
                Some(bound.map_err(|reason| StartError::UnixSocket { path: path.clone(), reason })?)
            }
            None => None,
        };
        lifecycle::fit_clients(&mut config);
        let config = Arc::new(config);
        let dates = succession.as_ref().map_or_else(|| SettingDates::now(&config), |it| it.dates.clone());
        let (shared, reports) = Shared::dated(config.clone(), dates);
        if let Some(outbox) = outbox {
            shared.outbox.get_or_init(|| outbox);
        }
        let routes = lifecycle::routes(shared.clone());
        let (liveness_thread, liveness) = RuntimeThread::start("liveness").map_err(StartError::Liveness)?;
        let rest_in_stalls = rest.duplicate(&liveness).map_err(StartError::Liveness)?;
        let membership = liveness.spawn({
            let config = config.clone();
            async move { tercet_membership::start(&config, lifecycle::draw_incarnation(), routes).await }
        });
        let membership = Arc::new(membership.await.map_err(|error| StartError::Liveness(error.into()))??);
        let watch = liveness.spawn({
            let (shared, membership) = (shared.clone(), membership.clone());
            vital(async move {
                shared.commands.watch(|is_stuck| membership.set_stuck(is_stuck)).await;
                fail_stop::abort("the command threads stay stuck")
            })
        });
        let addresses = Addresses {
            resp: config.resp_listen,
            sentinel: config.sentinel_listen,
            rest: config.rest_listen,
            grpc: membership.local_addr(),
        };
        tracing::info!(resp = %addresses.resp, rest = %addresses.rest, grpc = %addresses.grpc, "frontend starting");

        let mut driver = Driver::new(shared.clone(), membership.clone(), prometheus.clone());
        if let Some(succession) = succession {
            shared.note_vacancy();
            shared.is_unannounced.send_replace(true);
            driver.succeed(succession.predecessors);
        }
        let tasks = TaskTracker::new();
        let port = if sentinel.is_some() { Port::Data } else { Port::Combined };
        if let Some(sentinel) = sentinel {
            tasks.spawn(vital(listeners::serve_resp(sentinel, None, Port::Sentinel, shared.clone())).boxed());
        }
        let resp = tasks.spawn(vital(listeners::serve_resp(resp, unix, port, shared.clone())).boxed());
        let rest_in_stalls =
            liveness.spawn(vital(listeners::serve_rest_in_stalls(rest_in_stalls, shared.clone())));
        let rest = tasks.spawn(vital(listeners::serve_rest(rest, shared.clone())).boxed());
        let (stopping, embedded) = (shutdown.clone(), membership.membership());
        tasks.spawn(vital(async move {
            driver.run(reports, stopping.clone(), async { tokio::join!(resp, rest, rest_in_stalls) }).await;
            // A frontend that lacks a setting stops by itself.
            stopping.cancel();
            // The driver gives no more pulses.
            watch.abort();
            driver.stop().await;
            membership.shutdown().await;
            drop(liveness_thread);
        }));
        if let Some(prometheus) = prometheus {
            tasks.spawn(shutdown.clone().run_until_cancelled_owned(upkeep(prometheus)));
        }
        tasks.close();
        Ok(Self { addresses, membership: embedded, shared, tasks, shutdown })
    }

    pub fn incumbent(&self) -> Incumbent {
        Incumbent(self.shared.clone())
    }

    /// Returns a future that completes once this frontend runs its clients' commands itself.
    pub fn active(&self) -> BoxFuture<'static, ()> {
        self.shared.clone().active().boxed()
    }

    /// Waits until the frontend is shut down, refuses to found the cluster, or lacks one of the cluster's settings. Then
    /// stops it.
    pub async fn serve(self) -> Result<(), StartError> {
        let refusal = self.shutdown.run_until_cancelled(self.membership.refusal()).await;
        let refusal = refusal.map(|refusal| StartError::Membership(refusal.into()));
        let refusal = refusal.or(self.shared.refusal.get().cloned().map(StartError::LeftOut));
        self.stop().await;
        refusal.map_or(Ok(()), Err)
    }

    /// Hands over to a standby if there is one, lets commands end, and closes the connections.
    pub async fn stop(self) {
        self.shutdown.cancel();
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await.is_err() {
            tracing::warn!("some tasks did not end in time");
        }
        tracing::info!("frontend stopped");
    }
}

/// Binds a listener to `address`, and replaces port 0 in `address` with the real port. `protocol` and `setting` are for
/// the error message.
async fn listen(
    protocol: &'static str,
    setting: &'static str,
    address: &mut SocketAddr,
) -> Result<TcpListener, StartError> {
    let failed = |source| StartError::Listen { protocol, setting, address: *address, source };
    let listener = TcpListener::bind(*address).await.map_err(failed)?;
    // Sandboxes that imitate Linux may lack the option.
    if let Err(error) = listener.limit_unsent_bytes() {
        tracing::warn!(%error, "cannot limit the output that the kernel queues for a {protocol} client");
    }
    *address = listener.local_addr().map_err(failed)?;
    Ok(listener)
}

async fn upkeep(prometheus: PrometheusHandle) {
    loop {
        prometheus.run_upkeep();
        tokio::time::sleep(UPKEEP).await;
    }
}
