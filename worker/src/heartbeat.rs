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
use tercet_common::Epoch;
use tercet_monitoring::metrics::{DAMAGE_FOUND, DAMAGED_PARTITIONS};
use tercet_monitoring::symptom::WithCauses;
use tercet_proto::convert::partition_from_wire;
use tercet_proto::v1::controller_client::ControllerClient;
use tercet_proto::{jobs, life, limit, symptom, v1};
use tercet_retry::backoff::BackoffPolicy;
use tercet_settings::Secret;
use tercet_tls::{Tls, grpc};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio::time::MissedTickBehavior;
use tonic::transport::Endpoint;
use tonic::{Request, Status};
use tracing::{debug, error, info, warn};

use crate::config::Config;
use crate::engine::Engine;
use crate::replica::DamageReport;
use crate::store::StoreError;
use crate::symptoms::{Absences, Symptoms};

/// Short, because a restarted frontend should serve within 3 s and needs heartbeats for that.
const RECONNECT_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long a frontend that has ended a stream may be away before that is worth a warning. `tercet serve` stops its
/// frontend first, and its worker within this time.
const QUIET_ABSENCE: Duration = Duration::from_secs(2);

type Probe = Pin<Box<dyn Future<Output = Result<Duration, StoreError>> + Send>>;

/// Status from the heartbeats and the frontends' replies.
#[derive(Default)]
pub(crate) struct FrontendReports {
    /// Since the last heartbeat, one of them has said that it is active.
    active: AtomicBool,
    /// The active one has said that this worker votes and holds its rows. It stays set, so that the
    /// loss of the frontends does not make all workers unready.
    pub(crate) caught_up: AtomicBool,
    /// The last heartbeat has said that the database does not do its work.
    pub(crate) is_failing: AtomicBool,
    absences: Absences,
    /// The boot generation of the last process that has claimed this worker's place.
    rival: watch::Sender<Option<u64>>,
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

/// Probes once per `interval`, forever, and publishes each result. `reserve_bytes_max` is the setting
/// `disk-reserve-bytes`.
pub(crate) async fn probe(
    streams: Streams,
    interval: Duration,
    reserve_bytes_max: u64,
    mut symptoms: Symptoms,
) {
    let Streams { engine, beats, heard, .. } = streams;
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Kept when it is overdue: a commit must not be dropped half-way, and a second one would only
    // queue behind it.
    let mut overdue: Option<(Instant, Probe)> = None;
    let mut damage = DamageWatch::default();
    let mut rivals = heard.rival.subscribe();
    // The last one that was known when the present probe began.
    let mut rival = None;
    loop {
        let (began, mut probe) = match overdue.take() {
            Some(overdue) => overdue,
            None => {
                tokio::select! {
                    _ = ticks.tick() => {}
                    _ = rivals.changed() => {}
                    () = engine.ran_short() => {}
                }
                rival = *rivals.borrow_and_update();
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
        let probed = probed.map_err(|error| engine.reopening_error().unwrap_or(error));
        let (found, work_fails) = engine.examine();
        heard.is_failing.store(probed.is_err() || work_fails, Ordering::Relaxed);
        let (stats, usage, space) = (engine.stats(), engine.usage(), engine.space());
        // Read this before the identity, so that commits after a reopening are never reported under
        // the old boot generation.
        let journal_seq = engine.journal_seq();
        beats.send_modify(|beat| {
            if let Some(identity) = engine.identity() {
                beat.worker_uuid = identity.worker_uuid;
                beat.boot_generation = identity.boot_generation;
                beat.opened_journal_seq = identity.journal_seq;
                beat.data_epoch = Some(engine.data_epoch.load(Ordering::Relaxed));
            }
            beat.database_server = usage.server.or(beat.database_server);
            beat.home = usage.home.map(Into::into).or(beat.home);
            beat.journal_seq = journal_seq.max(beat.opened_journal_seq);
            // A successor on the same database would have shut this process out of it.
            if probed.is_ok() {
                beat.outlived_generation = rival;
            }
            beat.hears_active = heard.active.swap(false, Ordering::Relaxed);
            beat.damage = Some(damage.report(engine.damage(), usage.rebuilds));
            beat.symptoms = symptom::to_wire(symptoms.gather(found, &probed, usage, &heard.absences));
            beat.jobs = engine.jobs().into_iter().map(jobs::to_wire).collect();
            beat.health = Some(v1::WorkerHealth {
                database_commits: probed.is_ok(),
                commit_micros: probed.map_or(0, |took| took.as_micros() as u64),
                write_backlog: stats.waiting_writes as u64,
                disk_free_bytes: usage.disk.map_or(0, |disk| disk.free_bytes),
                disk_total_bytes: usage.disk.map_or(0, |disk| disk.total_bytes),
                disk_reserve_bytes: usage.disk.map_or(0, |disk| disk.reserve(reserve_bytes_max)),
                pool_in_use: usage.pool_in_use as u32,
                pool_size: usage.pool_size as u32,
                read_only: stats.read_only,
                keys: usage.keys,
                commit_running_micros: running.as_micros() as u64,
                work_fails,
                is_short_of_disk: usage.is_short_of_disk,
                limit: usage.limit.map(limit::to_wire),
                stored_format: tercet_common::release::STORED_FORMAT,
                space,
            });
        });
    }
}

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
        is_newcomer: true,
        ..Default::default()
    }
}

/// The state that is shared by the worker's heartbeat streams to all frontends.
#[derive(Clone)]
pub(crate) struct Streams {
    pub(crate) engine: Arc<Engine>,
    pub(crate) tls: Option<Tls>,
    pub(crate) secret: Option<Secret>,
    pub(crate) beats: watch::Sender<v1::HeartbeatRequest>,
    pub(crate) heard: Arc<FrontendReports>,
}

impl Streams {
    /// Sends heartbeats to one frontend forever, reconnecting as needed.
    pub(crate) async fn beat(self, frontend: Endpoint) {
        let name = frontend.uri().to_string();
        let policy = BackoffPolicy::new(Duration::from_millis(50), RECONNECT_WAIT_MAX, 0.5);
        let mut backoff = policy.start(rand::random());
        let mut reported = None;
        let mut quiet_until = Instant::now();
        loop {
            let mut registered = false;
            let status = match self.beat_once(&frontend, &mut registered).await {
                Ok(()) => Status::unavailable("the frontend ended the stream"),
                Err(status) => status,
            };
            if registered {
                self.heard.absences.lock().insert(address_of(&frontend), Instant::now());
                backoff.reset();
                reported = None;
                quiet_until = Instant::now() + QUIET_ABSENCE;
                info!(frontend = name, code = ?status.code(), error = status.message(), "the heartbeat stream has ended");
            }
            // It keeps calling, so that every frontend can name it.
            if life::is_refused_as_clone(&status) && !self.engine.is_clone.swap(true, Ordering::Relaxed) {
                error!(reason = status.message(), "this worker serves nobody until it is restarted");
                self.beats.send_modify(|beat| beat.is_clone = true);
            }
            if Instant::now() < quiet_until || reported.replace(status.code()) == Some(status.code()) {
                debug!(frontend = name, code = ?status.code(), error = status.message(), "no heartbeat");
            } else {
                warn!(frontend = name, code = ?status.code(), error = status.message(), "cannot send heartbeats; will try again");
            }
            tokio::time::sleep(backoff.next_wait()).await;
        }
    }

    async fn beat_once(&self, frontend: &Endpoint, registered: &mut bool) -> Result<(), Status> {
        let channel = grpc::connect(frontend, self.tls.clone()).await;
        let channel = channel.map_err(|e| Status::unavailable(WithCauses(&e).to_string()))?;
        let again = Arc::new(Notify::new());
        let mut request = Request::new(each(self.beats.subscribe(), again.clone()));
        life::show_secret(request.metadata_mut(), self.secret.as_ref());
        let mut replies = ControllerClient::new(channel).heartbeat(request).await?.into_inner();
        while let Some(reply) = replies.message().await? {
            if reply.rival_generation.is_some() {
                // The first answer must not wait for the disk.
                again.notify_one();
                self.heard
                    .rival
                    .send_if_modified(|last| std::mem::replace(last, reply.rival_generation) != *last);
            }
            if reply.is_active {
                self.heard.active.store(true, Ordering::Relaxed);
                self.heard.caught_up.fetch_or(!reply.is_behind, Ordering::Relaxed);
                let confirmed = reply.confirmed_partitions.into_iter().flat_map(partition_from_wire);
                self.engine.confirm_partitions(Epoch(reply.epoch), confirmed.collect());
            }
            if !std::mem::replace(registered, true) {
                info!(frontend = %frontend.uri(), epoch = reply.epoch, "registered");
                self.heard.absences.lock().remove(&address_of(frontend));
                // That is no reason for a heartbeat of its own.
                self.beats.send_if_modified(|beat| {
                    beat.is_newcomer = false;
                    false
                });
            }
        }
        Ok(())
    }
}

/// Yields the latest heartbeat as soon as there has been a probe, then each new one, and the same one
/// whenever `again` is notified. A slow stream skips the ones it missed.
fn each(
    mut beats: watch::Receiver<v1::HeartbeatRequest>,
    again: Arc<Notify>,
) -> impl Stream<Item = v1::HeartbeatRequest> {
    if beats.borrow().health.is_some() {
        beats.mark_changed();
    }
    stream::unfold((beats, again), async |(mut beats, again)| {
        tokio::select! {
            changed = beats.changed() => changed.ok()?,
            () = again.notified() => {}
        }
        let beat = beats.borrow_and_update().clone();
        Some((beat, (beats, again)))
    })
}

fn address_of(frontend: &Endpoint) -> String {
    frontend.uri().authority().map_or_default(ToString::to_string)
}
