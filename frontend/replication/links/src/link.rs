//! A link to one worker: bidirectional streams that carry batches, kept up for as long as the
//! frontend lives.
//!
//! ```text
//! core ── push ──▶ lane ─── everything that may go, one batch ──▶ stream ──▶ worker
//!      ◀────────────────── replies, one lock per batch ───────────────────┘
//! ```
//!
//! A batch holds whatever was queued while the previous one was being sent, and puts are grouped
//! further ([`super::lane`]). So a lone request is never delayed, and batches grow with the load.
//! Large values have their own lane, so that small requests do not wait behind them, and so have the puts of upkeep.
//! Nothing is retried here: a broken stream loses its requests, and the core decides what to do.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use metrics::{Gauge, Histogram};
use parking_lot::Mutex;
use tercet_common::sync::HighWaterMark;
use tercet_common::{
    Database, Epoch, Key, Refusal, ReplicaReply, ReplicaRequest, UnixMillis, WorkerId, WorkerIx, time,
};
use tercet_config::Secret;
use tercet_core::Priority;
use tercet_monitoring::metrics as m;
use tercet_monitoring::symptom::WithCauses;
use tercet_proto::echo;
use tercet_proto::trace::{Span, Table};
use tercet_proto::v1::replica_client::ReplicaClient;
use tercet_proto::v1::{self, RequestBatch};
use tercet_proto::{MESSAGE_BYTES_MAX, convert, life};
use tercet_retry::backoff::BackoffPolicy;
use tercet_retry::breaker::{Breaker, BreakerConfig, BreakerState, FailureKind};
use tercet_ring::ClusterIdentity;
use tercet_scheduler::Scheduler;
use tercet_tls::{Tls, grpc};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};

use super::lane::{Batch, Full};
pub use super::outbox::MoreRequests;
use super::outbox::Outbox;
use super::unanswered::{Unanswered, Work};

/// Requests larger than this many bytes travel on the bulk lane, so that small requests do not wait behind them.
const BULK_BYTES: usize = 128 * 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between HTTP/2 pings to a worker. A connection that answers no ping for this long plus
/// [`KEEPALIVE_TIMEOUT`] is dead.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(4);
const STREAM_WINDOW: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW: u32 = 16 * 1024 * 1024;
/// The first pause between two attempts to connect to a worker. It backs off up to [`RECONNECT_MAX`].
const RECONNECT_MIN: Duration = Duration::from_millis(20);
const RECONNECT_MAX: Duration = Duration::from_millis(500);
/// The number of consecutive timed-out calls to a worker that opens its circuit breaker.
const FAILURES_TO_OPEN: u32 = 3;
/// How long a worker's circuit breaker first stays open before a probe. The time backs off up to [`BREAKER_OPEN_MAX`].
const BREAKER_OPEN_MIN: Duration = Duration::from_millis(100);
const BREAKER_OPEN_MAX: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The id of requests that the link itself sends, to see whether a worker answers again.
const PROBE: u64 = u64::MAX;

/// The worker process that a link connects to: its address, uuid and boot generation. Any other boot refuses the
/// streams, because it must not serve requests until the frontend lets it vote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target {
    pub address: String,
    pub uuid: String,
    pub boot_generation: u64,
}

/// A link's callbacks. Called from the link's tasks, never under its locks.
pub trait Events: Send + Sync + 'static {
    /// Delivers one batch of a worker's replies, in the order of arrival. The ids are those given to [`Link::push`].
    fn replies(&self, worker: WorkerIx, replies: Vec<(u64, ReplicaReply)>);
    /// Reports that the worker has sent a keepalive, which means that it is still working on requests.
    fn keepalive(&self, worker: WorkerIx);
    /// Reports that the connection to the worker has ended. No request that was pushed and is unanswered will get a
    /// reply.
    fn lost(&self, worker: WorkerIx);
    /// Reports a change in whether requests may be sent to the worker: see [`Link::is_available`].
    fn available(&self, worker: WorkerIx, available: bool);
    /// Reports the worker's last high-water mark when the link ends.
    fn left(&self, last: HighWaterMark);
}

/// The streams to a worker. Requests in different lanes may overtake each other.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lane {
    Small,
    /// Large requests, and healing, whose replies are large.
    Bulk,
    /// The puts that no client waits for.
    Upkeep,
}

/// The availability that was last reported to [`Events`].
#[derive(Default)]
struct ReportedState {
    available: bool,
    /// Whether a thread is reporting a change of availability. That thread also reports any change that happens
    /// meanwhile.
    telling: bool,
    changes: u64,
}

/// The connection to one worker, with its queues and circuit breaker.
pub struct Link {
    worker: WorkerIx,
    id: WorkerId,
    lanes: [Arc<Outbox>; 3],
    connected: AtomicBool,
    /// The durable journal seq in the worker's last reply; 0 if there was none on this connection.
    journal_seq: AtomicU64,
    /// Whether the worker's heartbeats show its database as healthy enough to be sent requests.
    healthy: AtomicBool,
    /// Whether a call has timed out, and nothing has arrived from the worker since.
    silent: AtomicBool,
    /// Why the last connection has ended or failed, until there is a new one.
    error: Mutex<Option<String>>,
    told: Mutex<ReportedState>,
    unanswered: Mutex<Unanswered>,
    breaker: Mutex<Breaker>,
    breaker_changed: Notify,
    origin: Instant,
    channel: Mutex<Option<Channel>>,
    secret: Option<Secret>,
    /// The frontend's scheduler, whose share each batch passes on to the worker.
    scheduler: Scheduler,
    cluster: Mutex<Option<ClusterIdentity>>,
    /// The spans of unanswered requests that are traced, by request id.
    spans: Table<u64, Vec<Span>>,
    batch_sizes: Histogram,
    connected_gauge: Gauge,
    breaker_gauge: Gauge,
}

impl Link {
    /// Creates a link to a worker, which connects once [`Link::run`] is called. `seed` seeds the jitter of the circuit
    /// breaker's backoff.
    pub fn new(
        worker: WorkerIx,
        id: WorkerId,
        secret: Option<Secret>,
        scheduler: Scheduler,
        seed: u64,
    ) -> Arc<Self> {
        let breaker = BreakerConfig {
            failures_to_open: FAILURES_TO_OPEN,
            backoff: backoff(BREAKER_OPEN_MIN, BREAKER_OPEN_MAX),
            probe_timeout: PROBE_TIMEOUT,
        };
        let name = id.as_str().to_owned();
        Arc::new(Self {
            worker,
            id,
            lanes: Default::default(),
            connected: AtomicBool::new(false),
            journal_seq: AtomicU64::new(0),
            healthy: AtomicBool::new(true),
            silent: AtomicBool::new(false),
            error: Mutex::default(),
            told: Mutex::default(),
            unanswered: Mutex::default(),
            breaker: Mutex::new(Breaker::new(breaker, seed)),
            breaker_changed: Notify::new(),
            origin: Instant::now(),
            channel: Mutex::new(None),
            secret,
            scheduler,
            cluster: Mutex::new(None),
            spans: Table::default(),
            batch_sizes: m::REPLICA_BATCH.histogram(&[&name]),
            connected_gauge: m::REPLICA_CONNECTED.gauge(&[&name]),
            breaker_gauge: m::BREAKER_OPEN.gauge(&[&name]),
        })
    }

    /// Limits the size of the requests that wait in each lane, in bytes. Further ones are refused as busy.
    pub fn limit_queues(&self, bytes_max: usize) {
        self.lanes.iter().for_each(|lane| lane.limit(bytes_max));
    }

    pub fn id(&self) -> &WorkerId {
        &self.id
    }

    /// Queues a request. Call [`Link::flush`] after a round of pushes.
    pub fn push(
        &self,
        id: u64,
        request: ReplicaRequest,
        priority: Priority,
        now: Instant,
    ) -> Result<(), Full> {
        let lane = match request {
            _ if priority.is_upkeep => Lane::Upkeep,
            ReplicaRequest::Sync(_) => Lane::Bulk,
            _ if request.weight() > BULK_BYTES => Lane::Bulk,
            _ => Lane::Small,
        };
        let spans = tercet_proto::trace::call(&request);
        if !spans.is_empty() {
            spans.iter().for_each(|span| span.set("tercet.worker", self.id.to_string()));
            self.spans.with(|open| open.insert(id, spans));
        }
        let pushed = self.lanes[lane as usize].push(id, request, priority.is_deferred, now);
        if pushed.is_err() {
            self.end_spans(&[(id, ReplicaReply::Refused(Refusal::Busy))]);
        }
        pushed
    }

    fn end_spans(&self, replies: &[(u64, ReplicaReply)]) {
        let ended: Vec<_> = self.spans.if_any(|open| {
            replies.iter().filter_map(|(id, reply)| Some((open.remove(id)?, reply))).collect()
        });
        for (spans, reply) in ended {
            spans.iter().for_each(|span| span.replied(reply));
        }
    }

    /// Has the requests that were pushed sent as soon as they are due. `more_requests` says whether the batch should
    /// first wait for other tasks to add to it.
    pub fn flush(&self, more_requests: MoreRequests, now: Instant) {
        self.lanes.iter().for_each(|lane| lane.flush(more_requests, now));
    }

    /// Records that a call to the worker timed out. Several timeouts in a row open the circuit breaker.
    pub fn timed_out(&self, events: &dyn Events) {
        self.silent.store(true, Ordering::Relaxed);
        self.breaker.lock().on_failure(self.origin.elapsed(), FailureKind::Timeout);
        self.breaker_changed.notify_one();
        self.tell(events);
    }

    /// Records whether the worker's heartbeats show its database as healthy. An unhealthy worker is reported as
    /// unavailable.
    pub fn set_healthy(&self, healthy: bool, events: &dyn Events) {
        self.healthy.store(healthy, Ordering::SeqCst);
        self.tell(events);
    }

    pub fn breaker_state(&self) -> BreakerState {
        self.breaker.lock().state(self.origin.elapsed())
    }

    pub fn is_connected(&self) -> bool {
        self.connected.load(Ordering::SeqCst)
    }

    /// Returns the error with which the last connection to the worker ended or failed. `None` before any failure, and
    /// once a new connection is up.
    pub fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Whether the link is connected and replies arrive, however late. That distinguishes an overloaded worker from a
    /// broken network.
    pub fn is_heard(&self) -> bool {
        self.is_connected() && !self.silent.load(Ordering::Relaxed)
    }

    /// Whether requests may be sent to the worker: the link is connected, the worker is healthy, and the circuit
    /// breaker is closed.
    pub fn is_available(&self) -> bool {
        self.is_connected()
            && self.healthy.load(Ordering::SeqCst)
            && self.breaker_state() == BreakerState::Closed
    }

    /// Returns for how long the worker has had work for its disk that a client may await, and has finished none of it.
    pub fn stalled_for(&self, now: Instant) -> Duration {
        self.unanswered.lock().stalled_for(now)
    }

    /// Awaits a unary call that stores or reads a piece of a large value, and counts it for [`Self::stalled_for`].
    pub async fn await_piece<F: Future>(&self, call: F) -> F::Output {
        self.unanswered.lock().begin(Work::Piece, Instant::now());
        let mut answered_at = DropGuard::new(None, |at| self.unanswered.lock().end(Work::Piece, at));
        let answer = call.await;
        *answered_at = Some(Instant::now());
        answer
    }

    /// Returns a number that identifies the worker's current outage, once that has been reported to [`Events`], and
    /// otherwise `None`. If two calls return the same number, the worker was unavailable, and so not asked, all the
    /// time in between.
    pub fn outage(&self) -> Option<u64> {
        let told = self.told.lock();
        (!told.available && !told.telling && !self.is_available()).then_some(told.changes)
    }

    /// Returns a gRPC client for unary calls to the worker, or `None` while the link is down.
    pub fn client(&self) -> Option<ReplicaClient<Channel>> {
        self.channel.lock().clone().map(client)
    }

    /// Sets the cluster identity that every further call to the worker carries.
    pub fn set_cluster(&self, identity: Option<ClusterIdentity>) {
        *self.cluster.lock() = identity;
    }

    /// Puts the cluster's secret and identity, and this frontend's time, on a request.
    pub fn authorize<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = life::authorize(message, self.secret.as_ref(), *self.cluster.lock());
        life::state_time(request.metadata_mut(), UnixMillis::now());
        request
    }

    /// Updates the metrics that show whether this worker is connected, and the state of its circuit breaker.
    pub fn export(&self) {
        self.connected_gauge.set(f64::from(self.is_connected()));
        self.breaker_gauge.set(match self.breaker_state() {
            BreakerState::Closed => 0.0,
            BreakerState::HalfOpen => 0.5,
            BreakerState::Open => 1.0,
        });
    }

    fn tell(&self, events: &dyn Events) {
        self.export();
        let state = self.breaker_state();
        // Only one thread reports at a time, or reports could arrive out of order. The lock is
        // released first, because the callback may change the state again.
        loop {
            let available = {
                let mut told = self.told.lock();
                let available = self.is_available();
                if told.telling || told.available == available {
                    return;
                }
                *told = ReportedState { available, telling: true, changes: told.changes + 1 };
                available
            };
            tracing::info!(worker = %self.id, available, ?state, "worker availability changed");
            events.available(self.worker, available);
            self.told.lock().telling = false;
        }
    }

    /// Keeps the link connected until `shutdown`, and reconnects with a backoff. `address` names the worker process,
    /// and any change of it starts a new connection.
    pub async fn run(
        self: Arc<Self>,
        mut address: watch::Receiver<Option<Target>>,
        tls: Option<Tls>,
        events: Arc<dyn Events>,
        shutdown: CancellationToken,
    ) {
        let mut backoff =
            backoff(RECONNECT_MIN, RECONNECT_MAX).start(self.origin.elapsed().as_nanos() as u64 | 1);
        loop {
            let target = tokio::select! {
                () = shutdown.cancelled() => return,
                target = wait_for_address(&mut address) => target,
            };
            let Some(target) = target else { return };
            let started = Instant::now();
            tokio::select! {
                // Shutdown also closes `address`, which must not be logged as a lost link.
                biased;
                () = shutdown.cancelled() => return,
                // The worker has restarted or moved.
                _ = address.changed() => {}
                end = self.connect_and_serve(&target, tls.as_ref(), &*events) => {
                    if let Err(error) = end {
                        tracing::debug!(worker = %self.id, address = target.address, %error, "link ended");
                        *self.error.lock() = Some(error.to_string());
                    }
                }
            }
            self.disconnected(&target, &*events);
            if started.elapsed() > Duration::from_secs(5) {
                backoff.reset();
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                _ = address.changed() => backoff.reset(),
                () = tokio::time::sleep(backoff.next_wait()) => {}
            }
        }
    }

    /// Returns the durable journal seq in the worker's last reply, or 0 if it has not replied on this connection.
    pub fn journal_seq(&self) -> u64 {
        self.journal_seq.load(Ordering::Relaxed)
    }

    fn disconnected(&self, target: &Target, events: &dyn Events) {
        let journal_seq = self.journal_seq.swap(0, Ordering::Relaxed);
        if journal_seq > 0 {
            let (worker, uuid) = (self.id.clone(), target.uuid.clone());
            events.left(HighWaterMark { worker, uuid, boot_generation: target.boot_generation, journal_seq });
        }
        *self.channel.lock() = None;
        if self.connected.swap(false, Ordering::SeqCst) {
            tracing::warn!(worker = %self.id, "link to worker lost");
        }
        self.tell(events);
        self.lanes.iter().for_each(|lane| lane.close());
        self.unanswered.lock().lost();
        self.spans.if_any(std::mem::take).values().flatten().for_each(|span| span.fail("link lost"));
        events.lost(self.worker);
    }

    async fn connect_and_serve(
        self: &Arc<Self>,
        target: &Target,
        tls: Option<&Tls>,
        events: &dyn Events,
    ) -> Result<(), LinkError> {
        let endpoint = Endpoint::from_shared(format!("http://{}", target.address))?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        // The small lane has a connection of its own, so that nothing holds it up in the socket either.
        let small = grpc::connect(&endpoint, tls.cloned()).await?;
        let bulk = grpc::connect(&endpoint, tls.cloned()).await?;
        *self.channel.lock() = Some(bulk.clone());
        let [small_lane, bulk_lane, upkeep_lane] = &self.lanes;
        // All streams of the connection end together.
        let _lanes = DropGuard::new((), |()| self.lanes.iter().for_each(|lane| lane.close()));
        let small_replies = self.open(small, Lane::Small, target).await?;
        let bulk_replies = self.open(bulk.clone(), Lane::Bulk, target).await?;
        let upkeep_replies = self.open(bulk.clone(), Lane::Upkeep, target).await?;
        if self.error().is_some() {
            echo::returns(client(bulk).echo(self.authorize(echo::padding()))).await?;
            *self.error.lock() = None;
        }
        self.breaker.lock().reset();
        self.connected.store(true, Ordering::SeqCst);
        tracing::info!(worker = %self.id, address = target.address, "link to worker up");
        self.tell(events);
        // Unlike `select!`, this polls only the part that was woken.
        let mut parts = FuturesUnordered::from_iter([
            self.receive(small_lane, small_replies, events).boxed(),
            self.receive(bulk_lane, bulk_replies, events).boxed(),
            self.receive(upkeep_lane, upkeep_replies, events).boxed(),
            self.probe(small_lane).boxed(),
        ]);
        parts.next().await.unwrap_or(Ok(()))
    }

    /// Opens a stream to the worker that sends the lane's batches until the lane is closed. Returns the stream of
    /// replies.
    async fn open(
        self: &Arc<Self>,
        channel: Channel,
        lane: Lane,
        target: &Target,
    ) -> Result<tonic::Streaming<v1::ReplyBatch>, LinkError> {
        let mut request = self.authorize(self.clone().messages(lane));
        life::name_life(request.metadata_mut(), &target.uuid, target.boot_generation);
        let mut client = client(channel);
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, client.exchange(request)).await;
        Ok(stream.map_err(|_| LinkError::Silent)??.into_inner())
    }

    fn messages(self: Arc<Self>, lane: Lane) -> impl futures_util::Stream<Item = RequestBatch> + use<> {
        self.lanes[lane as usize].open().map(move |batch| self.message(lane, batch))
    }

    fn message(&self, lane: Lane, batch: Batch) -> RequestBatch {
        self.batch_sizes.record(batch.len() as f64);
        if lane != Lane::Upkeep {
            let (mut unanswered, now) = (self.unanswered.lock(), Instant::now());
            let awaited = batch.iter().filter(|(id, _)| *id != PROBE);
            awaited.for_each(|(id, request)| unanswered.sent(*id, request, now));
        }
        let traces = self.spans.if_any(|open| {
            let traced = batch.iter().filter_map(|(id, _)| Some((*id, open.get(id)?)));
            let to_wire = |(id, spans): (u64, &Vec<Span>)| v1::RequestTrace {
                id,
                traceparents: spans.iter().map(Span::traceparent).collect(),
            };
            traced.map(to_wire).collect::<Vec<_>>()
        });
        let requests = batch.into_iter().map(|(id, request)| convert::request_to_wire(id, request));
        RequestBatch {
            requests: requests.collect(),
            traces,
            frontend_time_ms: UnixMillis::now().0,
            frontend_time_limit_ms: time::floor_limit().map(|limit| limit.0),
            background_share: self.scheduler.share(),
            upkeep: lane == Lane::Upkeep,
        }
    }

    async fn receive(
        &self,
        lane: &Outbox,
        mut stream: tonic::Streaming<v1::ReplyBatch>,
        events: &dyn Events,
    ) -> Result<(), LinkError> {
        while let Some(batch) = stream.message().await? {
            self.silent.store(false, Ordering::Relaxed);
            self.journal_seq.fetch_max(batch.journal_seq, Ordering::Relaxed);
            time::advance_to(UnixMillis(batch.frontend_time_ms));
            if batch.replies.is_empty() {
                events.keepalive(self.worker);
                continue;
            }
            let mut replies = Vec::with_capacity(batch.replies.len());
            for reply in batch.replies {
                match convert::reply_from_wire(reply) {
                    (PROBE, Ok(ReplicaReply::Refused(Refusal::Unavailable | Refusal::Busy))) => {}
                    (PROBE, _) => {
                        self.breaker.lock().on_success(self.origin.elapsed());
                        self.tell(events);
                    }
                    (id, Ok(reply)) => replies.push((id, reply)),
                    (id, Err(error)) => {
                        tracing::warn!(worker = %self.id, id, %error, "reply not understood");
                        self.unanswered.lock().replied(id, &ReplicaReply::Unknown, Instant::now());
                    }
                }
            }
            {
                let (mut breaker, now) = (self.breaker.lock(), self.origin.elapsed());
                if breaker.state(now) == BreakerState::Closed {
                    breaker.on_success(now);
                }
            }
            if !replies.is_empty() {
                lane.answered(replies.iter().map(|(id, _)| *id));
                {
                    let (mut unanswered, now) = (self.unanswered.lock(), Instant::now());
                    replies.iter().for_each(|(id, reply)| unanswered.replied(*id, reply, now));
                }
                self.end_spans(&replies);
                events.replies(self.worker, replies);
            }
        }
        Err(LinkError::Closed)
    }

    /// While the breaker is not closed, probes the worker with a dummy read, so that no client
    /// request is put at risk.
    async fn probe(&self, lane: &Outbox) -> Result<(), LinkError> {
        const POLL_INTERVAL: Duration = Duration::from_millis(50);
        loop {
            if self.breaker_state() == BreakerState::Closed {
                self.breaker_changed.notified().await;
                continue;
            }
            if self.breaker.lock().allow(self.origin.elapsed()) {
                let Ok(key) = Key::new(Database::ZERO, &b""[..]) else { return Err(LinkError::Closed) };
                // The worker refuses epoch 0, which is enough to show that it responds.
                let request = ReplicaRequest::Get { epoch: Epoch(0), key, digest: true };
                // If the queue is full, the queued requests test the worker just as well.
                let _ = lane.push(PROBE, request, false, Instant::now());
                lane.flush(MoreRequests::Unlikely, Instant::now());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn client(channel: Channel) -> ReplicaClient<Channel> {
    ReplicaClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

fn backoff(min: Duration, max: Duration) -> BackoffPolicy {
    BackoffPolicy::new(min, max, 0.3)
}

/// Waits for an address. Returns `None` if the sender is gone.
async fn wait_for_address(address: &mut watch::Receiver<Option<Target>>) -> Option<Target> {
    let known = address.wait_for(Option::is_some).await.ok()?;
    known.clone()
}

#[derive(Debug, thiserror::Error)]
enum LinkError {
    #[error("cannot connect: {}", WithCauses(.0))]
    Transport(#[from] tonic::transport::Error),
    #[error("{}", .0.message())]
    Status(#[from] tonic::Status),
    #[error("the worker accepted the connection but not the stream")]
    Silent,
    #[error("the stream was closed")]
    Closed,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A listener for a link's events that makes the worker unhealthy while its callback runs, and records each
    /// reported availability.
    struct Slow {
        link: Arc<Link>,
        believes: Mutex<Vec<bool>>,
    }

    impl Events for Slow {
        fn keepalive(&self, _: WorkerIx) {}
        fn replies(&self, _: WorkerIx, _: Vec<(u64, ReplicaReply)>) {}

        fn lost(&self, _: WorkerIx) {}

        fn left(&self, _: HighWaterMark) {}

        fn available(&self, _: WorkerIx, available: bool) {
            if available {
                self.link.set_healthy(false, self);
            }
            self.believes.lock().push(available);
        }
    }

    #[test]
    fn the_last_reported_availability_is_the_current_one() {
        let link = Link::new(0, WorkerId::new("w1").unwrap(), None, Scheduler::default(), 1);
        let events = Slow { link: link.clone(), believes: Mutex::default() };
        link.connected.store(true, Ordering::SeqCst);
        link.tell(&events);
        assert!(!link.is_available());
        assert_eq!(*events.believes.lock(), [true, false]);
    }

    #[test]
    fn even_a_short_return_ends_an_outage() {
        let link = Link::new(0, WorkerId::new("w1").unwrap(), None, Scheduler::default(), 1);
        let events = Slow { link: link.clone(), believes: Mutex::default() };
        let first = link.outage().unwrap();
        link.set_healthy(true, &events);
        assert_eq!(link.outage(), Some(first));
        link.connected.store(true, Ordering::SeqCst);
        assert_eq!(link.outage(), None);
        link.tell(&events);
        assert_ne!(link.outage().unwrap(), first);
    }
}
