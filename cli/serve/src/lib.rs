//! One *life* of `tercet serve`: the process stands by until it has its database's lock, and runs a frontend and a
//! worker until the lock is lost.
//!
//! Afterwards another process may have written, or the database may have gone back. So the caller must end the process,
//! and hand only an [`EarlierLife`] to the next one.

mod beacon;
mod earlier;
mod standby;

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use metrics_exporter_prometheus::PrometheusHandle;
use tercet_config::Config;
use tercet_frontend::{ClientListeners, Frontend};
use tercet_os::thread::RuntimeThread;
use tercet_worker::sole::{Life, Sole, Waiting};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::beacon::Beacon;
pub use self::earlier::EarlierLife;
use self::standby::Standby;

/// The name of the worker's threads. It has its own, so that no command delays a commit or the lock's connection.
pub const WORKER_THREAD: &str = "worker";
const METRICS_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long the worker may take to stop. One whose database is out of reach would wait for its commits in vain.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The settings of a life.
pub struct Settings {
    pub frontend: Config,
    /// The worker's settings. Its `frontends` are filled in once the frontend has its port.
    pub worker: tercet_worker::Config,
    /// Where standbys check that this process serves.
    pub beacon: SocketAddr,
    pub metrics: Option<PrometheusHandle>,
    /// Called with `standby` or `ready` when the process enters that state. The settings then have the real ports.
    pub announce: fn(&str, &Config),
}

/// Waits for the database's lock, and serves while it is held. Returns what the next life must know, or `None` if the
/// process is shut down.
pub async fn live(
    settings: Settings,
    mut sole: Sole,
    earlier: Option<EarlierLife>,
    shutdown: &CancellationToken,
) -> anyhow::Result<Option<EarlierLife>> {
    let Settings { frontend: mut config, mut worker, beacon, metrics, announce } = settings;
    earlier.iter().for_each(|earlier| earlier.keep_ports(&mut config));
    let listeners = ClientListeners::open(&mut config).await?;
    let (_thread, runtime) = RuntimeThread::start(WORKER_THREAD).context("starting the worker's thread")?;
    let opened = on(&runtime, Beacon::open(beacon, config.resp_listen, config.rest_listen)).await?;
    let beacon =
        opened.with_context(|| format!("the listener {beacon} cannot be opened (setting `listen`)"))?;
    earlier.iter().filter_map(EarlierLife::position).for_each(|position| sole.resume(position));
    let Some(mut sole) = stand_by(sole, &runtime, &config, &listeners, announce, shutdown).await? else {
        return Ok(None);
    };

    let closing = shutdown.child_token();
    let frontend = Frontend::start_on(listeners, config.clone(), metrics, closing.clone()).await?;
    worker.frontends = vec![frontend.addresses.grpc.to_string()];
    let starting = on(&runtime, async move { (sole.start(worker, None).await, sole) });
    let Some(started) = shutdown.run_until_cancelled(starting).await else { return Ok(None) };
    let (life, mut sole) = started?;
    let Some(life) = life? else { return Ok(Some(EarlierLife::new(&config, sole.position(None)))) };
    let served =
        serve(frontend, &sole, &life, beacon, &runtime, || announce("ready", &config), shutdown).await;
    closing.cancel();
    let position = sole.position(Some(&life));
    // Every acknowledged write is committed, and the lock goes with the process's connections at the latest.
    if let Ok(stopped) = timeout(STOP_TIMEOUT, on(&runtime, async move { sole.stop(life).await })).await {
        stopped??;
    }
    served.map(|()| Some(EarlierLife::new(&config, position)))
}

/// Runs `work` on the worker's thread. Dropping the future ends the work.
fn on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> AbortOnDropHandle<T> {
    AbortOnDropHandle::new(runtime.spawn(work))
}

/// Attends to clients as a standby until this process has the lock. Returns `None` if it is shut down first.
async fn stand_by(
    mut sole: Sole,
    runtime: &Handle,
    config: &Config,
    listeners: &ClientListeners,
    announce: fn(&str, &Config),
    shutdown: &CancellationToken,
) -> anyhow::Result<Option<Sole>> {
    let ((tell, notes), holder) = (watch::channel(None), watch::Sender::new(None));
    let locked = on(runtime, async move {
        // While this process cannot reach the database, the holder may still do so.
        let hear = |why: &Waiting| {
            if let Waiting::Lock { note, .. } = why {
                tell.send_replace(note.clone());
            }
        };
        sole.wait_for_lock(hear).await.map(|()| sole)
    });
    let standby = Standby::new(config, holder.subscribe());
    let announced = async {
        _ = holder.subscribe().wait_for(Option::is_some).await;
        announce("standby", config);
    };
    let attended =
        async { tokio::join!(standby.attend(listeners), beacon::follow(notes, &holder), announced) };
    tokio::select! {
        locked = locked => return Ok(Some(locked??)),
        _ = shutdown.run_until_cancelled(attended) => {}
    }
    standby.drain().await;
    Ok(None)
}

/// Serves until the frontend has stopped, or the life has ended.
async fn serve(
    frontend: Frontend,
    sole: &Sole,
    life: &Life,
    beacon: Beacon,
    runtime: &Handle,
    announce_ready: impl FnOnce(),
    shutdown: &CancellationToken,
) -> anyhow::Result<()> {
    let engine = life.worker.engine().clone();
    let _measured = on(runtime, async move {
        loop {
            engine.publish_metrics();
            tercet_os::beat::sleep(METRICS_INTERVAL).await;
        }
    });
    let (active, note) = (frontend.active(), serde_json::to_string(&beacon.note)?);
    let advertised = shutdown.run_until_cancelled(async {
        active.await;
        announce_ready();
        while let Err(error) = sole.publish(&note).await {
            tracing::warn!(%error, "standbys cannot be told where this process is; will try again");
            sleep(RETRY_AFTER).await;
        }
        on(runtime, beacon.shine()).await
    });
    let mut served = pin!(frontend.serve());
    let stopped = async {
        tokio::select! {
            served = &mut served => served,
            _ = advertised => served.await,
        }
    };
    tokio::select! {
        stopped = stopped => Ok(stopped?),
        () = life.ended() => {
            tracing::warn!("the database's lock is lost, so this process closes all connections and begins again");
            Ok(())
        }
    }
}
