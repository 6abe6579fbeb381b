//! One *life* of `tercet serve`: the process stands by until it has its database's lock, and runs a frontend and a
//! worker until the lock is lost.
//!
//! Afterwards another process may have written, or the database may have gone back. So the caller must end the process,
//! and hand only an [`EarlierLife`] to the next one.

mod beacon;
mod earlier;
mod forecast;
mod holder;
mod note;
mod outage;
mod pipe;
mod predecessors;
mod roll;
mod standby;
mod unix_socket;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use metrics_exporter_prometheus::PrometheusHandle;
use tercet_common::UnixMillis;
use tercet_config::Config;
use tercet_frontend::{ClientListeners, Frontend, Incumbent, Succession};
use tercet_os::thread::RuntimeThread;
use tercet_outbox::Outbox;
use tercet_session::abandonment::Pauses;
use tercet_users::SettingDates;
use tercet_worker::sole::{BYTES_MAX_DEFAULT, Life, Sole, Waiting};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use self::beacon::Beacon;
pub use self::earlier::EarlierLife;
pub use self::forecast::{Forecast, Start};
use self::holder::{Follower, View};
pub use self::note::Refusal;
use self::note::{Environment, HolderSettings, Note};
use self::outage::Outage;
use self::predecessors::Predecessors;
use self::standby::Standby;
use self::unix_socket::SocketPlace;

/// The name of the worker's threads. It has its own, so that no command delays a commit or the lock's connection.
pub const WORKER_THREAD: &str = "worker";
const METRICS_INTERVAL: Duration = Duration::from_secs(2);
/// How often the serving process looks whether its note has to be written again.
const NOTE_INTERVAL: Duration = Duration::from_millis(500);
/// How long the worker may take to stop. One whose database is out of reach would wait for its commits in vain.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The settings of a life.
pub struct Settings {
    pub frontend: Config,
    /// The worker's settings. Its `frontends` are filled in once the frontend has its port.
    pub worker: tercet_worker::Config,
    pub outbox: Option<Arc<dyn Outbox>>,
    /// Where standbys check that this process serves.
    pub beacon: SocketAddr,
    /// The setting `database-bytes-max`, unless it is left out.
    pub bytes_max: Option<u64>,
    pub metrics: Option<PrometheusHandle>,
    /// Called with `standby` or `ready` when the process enters that state. The settings then have the real ports.
    pub announce: fn(&str, &Config),
}

/// The facts about this process that decide whether and how it may serve a store.
struct Own {
    config: Config,
    worker: tercet_worker::Config,
    dates: SettingDates,
    predecessors: Predecessors,
    socket_place: SocketPlace,
}

/// Waits for the database's lock, and serves while it is held. It ends early, and in good order, at `shutdown`.
/// Returns what the next life must know.
pub async fn live(
    settings: Settings,
    mut sole: Sole,
    earlier: Option<EarlierLife>,
    shutdown: &CancellationToken,
) -> anyhow::Result<EarlierLife> {
    let Settings { frontend: mut config, worker, outbox, beacon, bytes_max, metrics, announce } = settings;
    earlier.iter().for_each(|earlier| earlier.keep_ports(&mut config));
    let listeners = ClientListeners::open(&mut config).await?;
    let (_thread, runtime) = RuntimeThread::start(WORKER_THREAD).context("starting the worker's thread")?;
    let opened = on(&runtime, Beacon::open(beacon, config.resp_listen, config.rest_listen)).await?;
    let beacon =
        opened.with_context(|| format!("the listener {beacon} cannot be opened (setting `listen`)"))?;
    let resumed = earlier.as_ref().and_then(EarlierLife::position);
    resumed.iter().for_each(|position| sole.resume(position.clone()));
    let mut own = Own {
        worker,
        socket_place: SocketPlace::default(),
        dates: earlier.as_ref().map_or_else(|| SettingDates::now(&config), |it| it.dates(&config)),
        predecessors: earlier.map_or_default(|earlier| earlier.predecessors),
        config,
    };
    let Some(mut sole) = stand_by(sole, &runtime, &mut own, &listeners, announce, shutdown).await? else {
        return Ok(EarlierLife::new(&own.config, resumed, &own.dates, own.predecessors));
    };

    let Own { config, mut worker, dates, mut predecessors, socket_place } = own;
    let environment = Environment::new(&worker, sole.login());
    let last_note = sole.last_note().and_then(Note::parse);
    last_note.iter().try_for_each(|note| note.check(&environment))?;
    let former = last_note.and_then(|note| note.settings);
    former.iter().for_each(|former| predecessors.inherit(former));
    let (bytes_max, bytes_in_force) = limits(bytes_max, former.as_ref(), &predecessors);
    sole.set_bytes_max(bytes_in_force);
    let (unix_socket, salt) = (config.unix_socket.clone(), beacon.salt);
    let settings = HolderSettings {
        environment,
        bytes_max,
        bytes_in_force,
        terms: Default::default(),
        predecessors: predecessors.clone(),
        unix_socket,
        salt,
    };
    socket_place.clear(&config);

    let closing = shutdown.child_token();
    let succession =
        Succession { dates: dates.clone(), predecessors: predecessors.retentions(UnixMillis::now()) };
    let frontend =
        Frontend::start_on(listeners, config.clone(), outbox, Some(succession), metrics, closing.clone())
            .await?;
    let ended_at = |position| EarlierLife::new(&config, position, &dates, predecessors.clone());
    worker.frontends = vec![frontend.addresses.grpc.to_string()];
    let starting = on(&runtime, async move { (sole.start(worker, None).await, sole) });
    let Some(started) = shutdown.run_until_cancelled(starting).await else { return Ok(ended_at(resumed)) };
    let (life, mut sole) = started?;
    let Some(life) = life? else { return Ok(ended_at(sole.position(None))) };
    let advertised =
        advertise(frontend.incumbent(), &sole, beacon, settings, &runtime, || announce("ready", &config));
    let served = Box::pin(serve(frontend, &life, advertised, &runtime, shutdown)).await;
    closing.cancel();
    let position = sole.position(Some(&life));
    // Every acknowledged write is committed, and the lock goes with the process's connections at the latest.
    if let Ok(stopped) = timeout(STOP_TIMEOUT, on(&runtime, async move { sole.stop(life).await })).await {
        stopped??;
    }
    served.map(|()| ended_at(position))
}

/// Returns this process's limit on the schema's bytes, and the one that applies. The first is the `given` one, or else the
/// one of the `former` holder. The higher limit of a predecessor applies instead, since a standby with a wrong value
/// would refuse writes or evict keys.
fn limits(given: Option<u64>, former: Option<&HolderSettings>, predecessors: &Predecessors) -> (u64, u64) {
    let own = given.or(former.map(|former| former.bytes_in_force)).unwrap_or(BYTES_MAX_DEFAULT);
    if given.is_none() && own != BYTES_MAX_DEFAULT {
        tracing::info!(
            setting = "database-bytes-max",
            value = own,
            "this setting is left out, so the store's value applies"
        );
    }
    let higher = Some(predecessors.bytes_max(UnixMillis::now())).filter(|bytes| *bytes > own);
    if let Some(bytes) = higher {
        tracing::warn!(
            bytes,
            "the process that served before had a higher `database-bytes-max`, which applies until a restart after a day"
        );
    }
    (own, higher.unwrap_or(own))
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
    own: &mut Own,
    listeners: &ClientListeners,
    announce: fn(&str, &Config),
    shutdown: &CancellationToken,
) -> anyhow::Result<Option<Sole>> {
    let Own { config, worker, dates, predecessors, socket_place } = own;
    let ((tell, notes), view) = (watch::channel(None), watch::Sender::<View>::default());
    let pauses = Arc::<Pauses>::default();
    let standby = Standby::new(config, view.subscribe(), pauses.clone());
    let (of_database, worker) = (view.clone(), worker.clone());
    let locked = on(runtime, async move {
        let hear = |why: &Waiting| {
            // While this process cannot reach the database, the holder may still do so. So the last note stays.
            of_database.send_modify(|view| view.outage = Outage::of(why));
            if let Waiting::Lock { note, login, .. } = why {
                let note = note.as_deref().and_then(Note::parse);
                tell.send_replace(note.map(|note| (note, Environment::new(&worker, login))));
            }
        };
        sole.wait_for_lock(hear).await.map(|()| sole)
    });
    let announced = async {
        let forwards = |view: &View| view.holder.as_ref().is_some_and(|holder| holder.unmet_demand.is_none());
        _ = view.subscribe().wait_for(forwards).await;
        pauses.when_settled(async { announce("standby", config) }).await;
    };
    let attended = async { tokio::join!(standby.attend(listeners), announced) };
    let id = rand::random();
    let follower = Follower { id, config, dates, predecessors, socket_place, view: &view, pauses: &pauses };
    let refusal = tokio::select! {
        locked = locked => return Ok(Some(locked??)),
        refusal = follower.follow(notes) => Some(refusal),
        _ = shutdown.run_until_cancelled(attended) => None,
    };
    standby.drain().await;
    refusal.map_or(Ok(None), |refusal| Err(refusal.into()))
}

/// Tells standbys and successors about this process, for as long as it is polled. It first tries to store the note, so that
/// the settings in it are kept by the time that the process is ready.
async fn advertise(
    incumbent: Incumbent,
    sole: &Sole,
    beacon: Beacon,
    settings: HolderSettings,
    runtime: &Handle,
    announce_ready: impl FnOnce(),
) {
    let (addresses, mut published) = (beacon.note.clone(), None);
    let mut publish = async || {
        let terms = incumbent.terms();
        let predecessors =
            settings.predecessors.above(terms.retention, settings.bytes_max, UnixMillis::now());
        let settings = Some(HolderSettings { terms, predecessors, ..settings.clone() });
        let note = Note { settings, ..addresses.clone() };
        if published.as_ref() != Some(&note) {
            match sole.publish(&serde_json::json!(note).to_string()).await {
                Ok(()) => published = Some(note),
                Err(error) => {
                    tracing::warn!(%error, "standbys cannot be told where this process is; will try again")
                }
            }
        }
    };
    let (asked, roll) = (incumbent.clone(), beacon.roll.clone());
    let _shining = on(
        runtime,
        beacon.shine(move |read_at, is_its_hash| {
            asked.users().is_some_and(|users| users.passwords().cover(read_at, is_its_hash))
        }),
    );
    publish().await;
    announce_ready();
    incumbent.announce();
    loop {
        sleep(NOTE_INTERVAL).await;
        incumbent.set_standbys(roll.lock().present(Instant::now()));
        publish().await;
    }
}

/// Serves until the frontend has stopped, or the life has ended. `advertised` is polled while the frontend is active.
async fn serve(
    frontend: Frontend,
    life: &Life,
    advertised: impl Future<Output = ()>,
    runtime: &Handle,
    shutdown: &CancellationToken,
) -> anyhow::Result<()> {
    let engine = life.worker.engine().clone();
    let _measured = on(runtime, async move {
        loop {
            engine.publish_metrics();
            tercet_os::beat::sleep(METRICS_INTERVAL).await;
        }
    });
    let active = frontend.active();
    let advertised = shutdown.run_until_cancelled(async {
        active.await;
        advertised.await;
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
