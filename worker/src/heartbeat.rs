//! Heartbeats: the worker checks that its database commits, and reports that to every frontend.
//!
//! One task runs a test commit per interval, and every stream sends a heartbeat with its result.
//! If the database hangs, heartbeats continue and say for how long the probe has been running.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{Stream, stream};
use tercet_common::backoff::BackoffPolicy;
use tercet_common::message::KNOWS_SHARDS;
use tercet_common::metrics::{DAMAGE_FOUND, DAMAGED_PARTITIONS};
use tercet_proto::v1;
use tercet_proto::v1::controller_client::ControllerClient;
use tercet_tls::{Tls, grpc};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio::time::MissedTickBehavior;
use tonic::transport::Endpoint;
use tonic::{Request, Status};
use tracing::{debug, info, warn};

use crate::auth::Secret;
use crate::config::Config;
use crate::engine::Engine;
use crate::replica::DamageReport;
use crate::store::StoreError;

/// Short, because a restarted frontend should serve within 3 s and needs heartbeats for that.
const RECONNECT_WAIT_MAX: Duration = Duration::from_millis(500);

type Probe = Pin<Box<dyn Future<Output = Result<Duration, StoreError>> + Send>>;

/// Status from the frontends' replies.
#[derive(Default)]
pub(crate) struct FrontendReports {
    /// Since the last heartbeat, one of them has said that it is active.
    active: AtomicBool,
    /// The active one has said that this worker votes and holds its rows. It stays set, so that the
    /// loss of the frontends does not make all workers unready.
    pub(crate) caught_up: AtomicBool,
}

/// Notices when more damage has been found.
#[derive(Default)]
struct DamageWatch {
    found: u64,
    rebuilds: u64,
    grown_at: Option<Instant>,
}

impl DamageWatch {
    fn report(
        &mut self,
        DamageReport { partitions, copies, found }: DamageReport,
        rebuilds: u64,
    ) -> v1::WorkerDamage {
        DAMAGE_FOUND.counter(&["copy"]).increment(found.saturating_sub(self.found));
        DAMAGE_FOUND.counter(&["rebuild"]).absolute(rebuilds);
        DAMAGED_PARTITIONS.gauge(&[]).set(partitions.len() as f64);
        if found > self.found {
            warn!(copies = found - self.found, "found damaged copies: check this worker's disk and memory");
        }
        if found > self.found || rebuilds > self.rebuilds {
            *self = Self { found, rebuilds, grown_at: Some(Instant::now()) };
        }
        let partitions = partitions.iter().map(|id| id.get().into()).collect();
        v1::WorkerDamage {
            partitions,
            copies,
            found,
            rebuilds,
            last_found_seconds: self.grown_at.map(|at| at.elapsed().as_secs()),
        }
    }
}

/// Probes once per `interval`, forever, and publishes each result.
pub(crate) async fn probe(
    engine: Arc<Engine>,
    interval: Duration,
    beats: watch::Sender<v1::HeartbeatRequest>,
    heard: Arc<FrontendReports>,
) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Kept when it is overdue: a commit must not be dropped half-way, and a second one would only
    // queue behind it.
    let mut overdue: Option<(Instant, Probe)> = None;
    let mut healthy = true;
    let mut damage = DamageWatch::default();
    loop {
        let (began, mut probe) = match overdue.take() {
            Some(overdue) => overdue,
            None => {
                ticks.tick().await;
                let engine = engine.clone();
                (Instant::now(), Box::pin(async move { engine.probe_commit().await }) as Probe)
            }
        };
        // If all databases pause, all workers have said so before the first one would count as dead.
        let probed = tokio::time::timeout(interval / 2, &mut probe).await.unwrap_or_else(|_| {
            overdue = Some((began, probe));
            Err(StoreError::Timeout(format!("no commit within {:?}", interval / 2)))
        });
        let running = if overdue.is_some() { began.elapsed() } else { Duration::ZERO };
        match &probed {
            Err(error) if healthy => warn!(%error, "the database does not commit"),
            Ok(_) if !healthy => info!("the database commits again"),
            _ => {}
        }
        healthy = probed.is_ok();
        let (stats, usage) = (engine.stats(), engine.usage());
        // Read this before the identity, so that commits after a reopening are never reported under
        // the old boot generation.
        let journal_seq = engine.journal_seq();
        beats.send_modify(|beat| {
            if let Some(identity) = engine.identity() {
                beat.worker_uuid = identity.worker_uuid;
                beat.boot_generation = identity.boot_generation;
                beat.opened_journal_seq = identity.journal_seq;
            }
            beat.journal_seq = journal_seq.max(beat.opened_journal_seq);
            beat.hears_active = heard.active.swap(false, Ordering::Relaxed);
            beat.damage = Some(damage.report(engine.damage(), usage.rebuilds));
            beat.health = Some(v1::WorkerHealth {
                database_commits: probed.is_ok(),
                commit_micros: probed.map_or(0, |took| took.as_micros() as u64),
                write_backlog: stats.waiting_writes as u64,
                disk_free_bytes: usage.disk.map_or(0, |disk| disk.free_bytes),
                disk_total_bytes: usage.disk.map_or(0, |disk| disk.total_bytes),
                pool_in_use: usage.pool_in_use as u32,
                pool_size: usage.pool_size as u32,
                read_only: stats.read_only,
                keys: usage.keys,
                commit_running_micros: running.as_micros() as u64,
            });
        });
    }
}

/// The features that this worker understands: see `HeartbeatRequest.features`.
const FEATURES: u32 = KNOWS_SHARDS;

/// The part of a beat that never changes.
pub(crate) fn first_beat(config: &Config, address: String) -> v1::HeartbeatRequest {
    v1::HeartbeatRequest {
        cluster_id: config.cluster_id.clone(),
        worker_id: config.id.to_string(),
        address,
        zone: config.zone.clone(),
        virtual_nodes: config.virtual_nodes,
        version: config.version.to_owned(),
        frontends: u32::try_from(config.frontends.len()).unwrap_or(u32::MAX),
        features: FEATURES,
        ..Default::default()
    }
}

/// Sends heartbeats to one frontend forever, reconnecting as needed.
pub(crate) async fn beat(
    frontend: Endpoint,
    tls: Option<Tls>,
    secret: Secret,
    beats: watch::Receiver<v1::HeartbeatRequest>,
    heard: Arc<FrontendReports>,
) {
    let name = frontend.uri().to_string();
    let policy = BackoffPolicy::new(Duration::from_millis(50), RECONNECT_WAIT_MAX, 0.5);
    let mut backoff = policy.expect("constants in order").start(rand::random());
    let mut reported = false;
    loop {
        let mut registered = false;
        let beating = beat_once(&frontend, tls.clone(), &secret, beats.clone(), &heard, &mut registered);
        let status = match beating.await {
            Ok(()) => Status::unavailable("the frontend ended the stream"),
            Err(status) => status,
        };
        if registered {
            backoff.reset();
            reported = false;
        }
        if reported {
            debug!(frontend = name, code = ?status.code(), error = status.message(), "no heartbeat");
        } else {
            warn!(frontend = name, code = ?status.code(), error = status.message(), "cannot send heartbeats; will try again");
            reported = true;
        }
        tokio::time::sleep(backoff.next_wait()).await;
    }
}

async fn beat_once(
    frontend: &Endpoint,
    tls: Option<Tls>,
    secret: &Secret,
    beats: watch::Receiver<v1::HeartbeatRequest>,
    heard: &FrontendReports,
    registered: &mut bool,
) -> Result<(), Status> {
    let channel = grpc::connect(frontend, tls).await;
    let channel = channel.map_err(|e| Status::unavailable(with_causes(&e)))?;
    let mut request = Request::new(each(beats));
    secret.attach(&mut request);
    let mut replies = ControllerClient::new(channel).heartbeat(request).await?.into_inner();
    while let Some(reply) = replies.message().await? {
        heard.active.fetch_or(reply.is_active, Ordering::Relaxed);
        heard.caught_up.fetch_or(reply.is_active && !reply.is_behind, Ordering::Relaxed);
        if !std::mem::replace(registered, true) {
            info!(frontend = %frontend.uri(), epoch = reply.epoch, "registered");
        }
    }
    Ok(())
}

/// Yields the latest heartbeat as soon as there has been a probe, then each new one. A slow stream
/// skips the ones it missed.
fn each(beats: watch::Receiver<v1::HeartbeatRequest>) -> impl Stream<Item = v1::HeartbeatRequest> {
    stream::unfold(beats, async |mut beats| {
        beats.changed().await.ok()?;
        let beat = beats.borrow_and_update().clone();
        Some((beat, beats))
    })
}

/// Formats an error with its sources, since tonic itself only says "transport error".
fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |e| e.source()).map(ToString::to_string);
    causes.collect::<Vec<_>>().join(": ")
}
