//! The worker's gRPC service, `Replica`. It checks the caller, converts between wire messages and domain types, and
//! hands each call to the engine.
//!
//! The requests of the replication protocol arrive in batches on one `Exchange` stream, and are answered in any order.
//! Scans, counts, pieces of large values and the ring register have calls of their own.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tercet_common::message::COUNT_EXCEPTIONS_MAX;
use tercet_common::release::TooOld;
use tercet_common::{
    Body, Checksum, Content, Databases, KeyHash, PartitionId, Piece, Refusal, ReplicaReply, ReplicaRequest,
    Row, UnixMillis,
};
use tercet_proto::convert::{WireError, database_from_wire, partition_from_wire, request_from_wire};
use tercet_proto::listing::{filter_of, keys_to_wire};
use tercet_proto::scan::counts_to_wire;
use tercet_proto::sync::holes_to_wire;
use tercet_proto::v1::replica_server::Replica as ReplicaService;
use tercet_proto::{BATCH_BYTES_TARGET, BATCH_LEN_MAX, life, v1};
use tercet_ring::ring_register::Ask;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};
use tracing::debug;

use crate::engine::{Engine, Gaps, Refused, Registration, ReplyQueue};
use crate::replica::Arrival;
use crate::store::{DamagedRow, ListOptions, PieceOf, RowAddress, RowId, ScanOptions, StoreError, row_id};

/// The most rows that one page of a scan may return.
const SCAN_ROWS_MAX: u32 = 10_000;
/// The most scans and counts that run at once. Further ones wait until their turn comes or their caller gives up.
const SCANS_MAX: usize = 32;

pub(crate) struct Service {
    engine: Arc<Engine>,
    scans: Semaphore,
    /// When cancelled, ends each stream of requests after its pending requests are answered.
    stop: CancellationToken,
}

impl Service {
    pub(crate) fn new(engine: Arc<Engine>, stop: CancellationToken) -> Self {
        Self { engine, scans: Semaphore::new(SCANS_MAX), stop }
    }

    /// Checks that the caller is of this worker's cluster, and then notes the time that it states.
    fn check_caller(&self, metadata: &MetadataMap) -> Result<(), Status> {
        self.check_reader(metadata)?;
        life::check_cluster(metadata, self.engine.cluster_identity())?;
        if let Some(time) = life::stated_time(metadata) {
            self.engine.frontend_time.note(time, None);
        }
        Ok(())
    }

    /// Checks that the caller may ask which cluster this worker belongs to.
    fn check_reader(&self, metadata: &MetadataMap) -> Result<(), Status> {
        if self.engine.is_clone.load(Ordering::Relaxed) {
            return Err(Status::aborted("this worker runs on a clone of a disk"));
        }
        // A call does not state its frontend's version, but every release since 0.5.0 sends this header.
        if life::names_cluster(metadata) { Ok(()) } else { Err(too_old()) }
    }

    /// Checks that the call is meant for this uuid and boot, and returns the boot generation. A
    /// frontend that expects another boot has not verified that this one kept its promises.
    fn check_life(&self, metadata: &MetadataMap) -> Result<u64, Status> {
        let identity = self.engine.identity();
        let meant = identity.filter(|me| life::names_life(metadata, &me.worker_uuid, me.boot_generation));
        let meant = meant.ok_or_else(|| Status::aborted("another life of this worker is meant"))?;
        Ok(meant.boot_generation)
    }

    async fn scan_permit(&self) -> Result<SemaphorePermit<'_>, Status> {
        self.scans.acquire().await.map_err(|closed| Status::unavailable(closed.to_string()))
    }
}

fn too_old() -> Status {
    Status::failed_precondition(format!("the calling frontend is too old: {TooOld}"))
}

#[tonic::async_trait]
impl ReplicaService for Service {
    type ExchangeStream = Pin<Box<dyn Stream<Item = Result<v1::ReplyBatch, Status>> + Send>>;

    async fn exchange(
        &self,
        request: Request<Streaming<v1::RequestBatch>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        self.check_caller(request.metadata())?;
        // Every frontend since release 0.7.0 states its time when it opens a stream.
        life::stated_time(request.metadata()).ok_or_else(too_old)?;
        let boot_generation = self.check_life(request.metadata())?;
        let registration = self.engine.register();
        let gone = CancellationToken::new();
        let receiver = Receiver {
            engine: self.engine.clone(),
            caller: registration.caller,
            replies: registration.replies.clone(),
        };
        tokio::spawn(receiver.run(request.into_inner(), self.stop.clone(), gone.clone()));
        let sender = Sender { registration, boot_generation, _gone: gone.drop_guard() };
        let replies = stream::poll_fn(move |cx| sender.poll_next(cx).map(|batch| batch.map(Ok)));
        Ok(Response::new(Box::pin(replies)))
    }

    async fn decide(&self, request: Request<v1::DecideRequest>) -> Result<Response<v1::DecideReply>, Status> {
        self.check_life(request.metadata())?;
        let (metadata, _, request) = request.into_parts();
        self.engine.check_cluster(&request.cluster_id).map_err(refused_status)?;
        let worker_uuid = request.worker_uuid.clone();
        let ask: Ask = request.try_into().map_err(invalid)?;
        match ask == Ask::default() {
            true => self.check_reader(&metadata)?,
            false => self.check_caller(&metadata)?,
        }
        let state = self.engine.decide(&worker_uuid, &ask).await.map_err(refused_status)?;
        let clock = v1::WorkerClock {
            time_ms: self.engine.time().0,
            uptime_ms: tercet_common::time::uptime().as_millis() as i64,
        };
        Ok(Response::new(v1::DecideReply { clock: Some(clock), ..(&state).into() }))
    }

    async fn echo(&self, request: Request<v1::Padding>) -> Result<Response<v1::Padding>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewReply>, Status> {
        self.check_life(request.metadata())?;
        self.check_caller(request.metadata())?;
        let v1::RenewRequest { cluster_id, worker_uuid } = request.into_inner();
        self.engine.check_cluster(&cluster_id).map_err(refused_status)?;
        let worker_uuid = self.engine.renew(&worker_uuid).await.map_err(refused_status)?;
        Ok(Response::new(v1::RenewReply { worker_uuid }))
    }

    async fn remember(&self, request: Request<v1::RememberRequest>) -> Result<Response<v1::Nothing>, Status> {
        self.check_life(request.metadata())?;
        self.check_caller(request.metadata())?;
        let v1::RememberRequest { cluster_id, memory } = request.into_inner();
        self.engine.check_cluster(&cluster_id).map_err(refused_status)?;
        let memory = memory.unwrap_or_default().try_into().map_err(invalid)?;
        self.engine.remember(memory).await.map_err(refused_status)?;
        Ok(Response::new(v1::Nothing {}))
    }

    async fn recall(&self, request: Request<v1::RecallRequest>) -> Result<Response<v1::SyncMemory>, Status> {
        self.check_life(request.metadata())?;
        self.check_caller(request.metadata())?;
        self.engine.check_cluster(&request.into_inner().cluster_id).map_err(refused_status)?;
        let memory = self.engine.recall().await.map_err(refused_status)?;
        Ok(Response::new(memory.into()))
    }

    async fn scan(&self, request: Request<v1::ScanRequest>) -> Result<Response<v1::ScanReply>, Status> {
        self.check_caller(request.metadata())?;
        let request = request.into_inner();
        let (from, options) = scan_from_wire(&request)?;
        let _permit = self.scan_permit().await?;
        if let Some(now) = request.live_at_ms {
            let options = ListOptions {
                last_partition: options.last_partition,
                limit: options.limit,
                bytes_max: options.bytes_max,
                now: UnixMillis(now),
                filter: filter_of(&request).map_err(invalid)?,
            };
            let (listing, gaps) = self.engine.list(from, options).await.map_err(store_status)?;
            let keys = Some(keys_to_wire(listing.keys.iter().map(|listed| &listed.key)));
            return Ok(Response::new(v1::ScanReply {
                keys,
                ..scan_reply(listing.next, &listing.damaged, &gaps)
            }));
        }
        let (page, gaps) = self.engine.scan(from, options).await.map_err(store_status)?;
        let rows = page.rows.into_iter().map(Into::into).collect();
        Ok(Response::new(v1::ScanReply { rows, ..scan_reply(page.next, &page.damaged, &gaps) }))
    }

    async fn keep_piece(
        &self,
        request: Request<v1::KeepPieceRequest>,
    ) -> Result<Response<v1::Nothing>, Status> {
        self.check_caller(request.metadata())?;
        let v1::KeepPieceRequest { partition, key_hash, body, nth, data, checksum, is_copy } =
            request.into_inner();
        let at = piece_from_wire(partition, &key_hash, body, nth)?;
        let piece = Piece { data, checksum: checksum.map(Checksum) };
        if !at.fits(&piece) {
            return Err(Status::invalid_argument("the piece has the wrong length or checksum"));
        }
        if is_copy {
            self.engine.check_room(at.place.0, piece.data.len() as u64).map_err(|refusal| match refusal {
                Refusal::NoRoom => Status::resource_exhausted(refusal.to_string()),
                _ => Status::unavailable(refusal.to_string()),
            })?;
        }
        self.engine.keep_piece(at, piece).await.map_err(store_status)?;
        Ok(Response::new(v1::Nothing {}))
    }

    async fn read_piece(
        &self,
        request: Request<v1::ReadPieceRequest>,
    ) -> Result<Response<v1::ReadPieceReply>, Status> {
        self.check_caller(request.metadata())?;
        let v1::ReadPieceRequest { partition, key_hash, body, nth, start, end } = request.into_inner();
        let at = piece_from_wire(partition, &key_hash, body, nth)?;
        let piece = self.engine.read_piece(at).await.map_err(store_status)?;
        let piece = piece.ok_or_else(|| Status::not_found("the value's bytes are not here"))?;
        let end = piece.data.len().min(end as usize);
        let data = piece.data.slice(end.min(start as usize)..end);
        let checksum = match piece.checksum {
            Some(_) if data.len() < piece.data.len() => {
                Piece::new(at.place.1, at.body.id, nth, data.clone()).checksum
            }
            whole => whole,
        };
        Ok(Response::new(v1::ReadPieceReply { data, checksum: checksum.map(|checksum| checksum.0) }))
    }

    async fn count(&self, request: Request<v1::CountRequest>) -> Result<Response<v1::CountReply>, Status> {
        self.check_caller(request.metadata())?;
        let v1::CountRequest { partitions, now_ms, estimate, except } = request.into_inner();
        if partitions.len() > usize::from(tercet_common::PARTITIONS) {
            return Err(Status::invalid_argument("more partitions than there are"));
        }
        let partitions = partitions.into_iter().map(partition_from_wire);
        let mut partitions: Vec<PartitionId> = partitions.collect::<Result<_, _>>().map_err(invalid)?;
        partitions.sort_unstable();
        partitions.dedup();
        if except.len() > COUNT_EXCEPTIONS_MAX {
            return Err(Status::invalid_argument("too many keys to leave out"));
        }
        let except = except.into_iter().map(RowId::try_from).collect::<Result<_, _>>().map_err(invalid)?;
        let _permit = self.scan_permit().await?;
        let counts = self
            .engine
            .count(partitions, except, UnixMillis(now_ms), estimate)
            .await
            .map_err(store_status)?;
        Ok(Response::new(counts_to_wire(counts)))
    }

    async fn sample(&self, request: Request<v1::SampleRequest>) -> Result<Response<v1::SampleReply>, Status> {
        self.check_caller(request.metadata())?;
        let request = request.into_inner().try_into().map_err(invalid)?;
        let _permit = self.scan_permit().await?;
        Ok(Response::new(self.engine.sample(request).await.map_err(store_status)?.into()))
    }
}

/// The half of a stream that sends answers. Dropped when the caller disconnects.
struct Sender {
    registration: Registration,
    /// The boot generation that the stream was opened for.
    boot_generation: u64,
    _gone: DropGuard,
}

impl Sender {
    fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Option<v1::ReplyBatch>> {
        let Registration { engine, replies, .. } = &self.registration;
        let batch = |replies| v1::ReplyBatch {
            replies,
            journal_seq: engine.journal_seq_in(self.boot_generation),
            frontend_time_ms: engine.frontend_time.reading().unwrap_or_default().0,
        };
        replies.poll_batch(cx).map(|replies| replies.map(batch))
    }
}

/// The half of a stream that receives requests.
struct Receiver {
    engine: Arc<Engine>,
    caller: u64,
    replies: Arc<ReplyQueue>,
}

impl Receiver {
    async fn run(
        self,
        mut requests: Streaming<v1::RequestBatch>,
        stop: CancellationToken,
        gone: CancellationToken,
    ) {
        let take_in = async {
            loop {
                self.replies.wait_for_capacity().await;
                match requests.message().await {
                    Ok(Some(batch)) if batch.requests.len() <= BATCH_LEN_MAX => self.take(batch),
                    Ok(Some(batch)) => {
                        debug!(len = batch.requests.len(), "a batch holds too many requests");
                        return;
                    }
                    Ok(None) => return,
                    Err(status) => {
                        debug!(%status, "a stream of requests broke off");
                        return;
                    }
                }
            }
        };
        // Unlike `select!`, this polls only the part that was woken.
        let parts = [
            take_in.boxed(),
            self.replies.send_keepalives().boxed(),
            stop.cancelled().boxed(),
            gone.cancelled().boxed(),
        ];
        FuturesUnordered::from_iter(parts).next().await;
        self.replies.finish();
    }

    fn take(&self, batch: v1::RequestBatch) {
        let limit = batch.frontend_time_limit_ms.map(UnixMillis);
        self.engine.frontend_time.note(UnixMillis(batch.frontend_time_ms), limit);
        if let Some(share) = batch.background_share {
            self.engine.scheduler.follow(share);
        }
        let arrived_us = self.engine.now_us();
        let accepted = self.replies.expect(batch.requests.len());
        let mut arrivals = Vec::with_capacity(accepted);
        let mut refused = Vec::new();
        let traces: BTreeMap<_, _> = batch.traces.into_iter().map(|t| (t.id, t.traceparents)).collect();
        let arrival =
            |id, request| Arrival::new(self.caller, id, arrived_us, request).with_upkeep(batch.upkeep);
        for (n, request) in batch.requests.into_iter().enumerate() {
            match request_from_wire(request) {
                (id, Ok(_)) if n >= accepted => refused.push((id, ReplicaReply::Refused(Refusal::Busy))),
                (id, Ok(request)) => {
                    if let Some(parents) = traces.get(&id) {
                        self.engine.traces.arrived((self.caller, id), &request, parents);
                    }
                    match request.bodies().is_empty() {
                        true => arrivals.push(arrival(id, request)),
                        false => self.take_naming(id, arrived_us, batch.upkeep, request),
                    }
                }
                (id, Err(error)) => {
                    debug!(%error, "a request is malformed");
                    refused.push((id, ReplicaReply::Refused(Refusal::Invalid)));
                }
            }
        }
        if !refused.is_empty() {
            self.replies.push(refused.into_iter());
        }
        self.engine.submit(arrivals);
    }

    /// Submits a request that refers to bodies, after checking that they are present. Later
    /// requests may overtake it.
    fn take_naming(&self, id: u64, arrived_us: u64, is_upkeep: bool, request: ReplicaRequest) {
        let (engine, replies, caller) = (self.engine.clone(), self.replies.clone(), self.caller);
        tokio::spawn(async move {
            let arrival = |request| Arrival::new(caller, id, arrived_us, request).with_upkeep(is_upkeep);
            let copied = request.bodies().into_iter().filter(|_| request.copies());
            let largest = copied.map(|(key, body)| (body.len, key.partition())).max();
            let lacks_room = |(bytes, partition)| engine.check_room(partition, bytes) == Err(Refusal::NoRoom);
            let refusal = match engine.submit_naming(request, arrival).await {
                Ok(true) => return,
                // The frontend would send the pieces in vain, and then suspect its sources of damage.
                Ok(false) if largest.is_some_and(lacks_room) => Refusal::NoRoom,
                Ok(false) => Refusal::NoBody,
                Err(error) => {
                    debug!(%error, "cannot check whether a large value is stored");
                    Refusal::Unavailable
                }
            };
            let reply = ReplicaReply::Refused(refusal);
            engine.traces.answered([((caller, id), &reply)]);
            replies.push(std::iter::once((id, reply)));
        });
    }
}

/// Validates the address of a piece.
fn piece_from_wire(
    partition: u32,
    key_hash: &[u8],
    body: Option<v1::Body>,
    nth: u32,
) -> Result<PieceOf, Status> {
    let hash = key_hash.try_into().map_err(|_| Status::invalid_argument("a key hash has 16 bytes"))?;
    let body: Body =
        body.ok_or_else(|| Status::invalid_argument("which body?"))?.try_into().map_err(invalid)?;
    let place = (partition_from_wire(partition).map_err(invalid)?, KeyHash(hash));
    if nth >= body.pieces() {
        return Err(Status::invalid_argument("the body has no such piece"));
    }
    Ok(PieceOf { place, body, nth })
}

fn scan_from_wire(request: &v1::ScanRequest) -> Result<(RowId, ScanOptions), Status> {
    let partition = partition_from_wire(request.first_partition).map_err(invalid)?;
    let last_partition = partition_from_wire(request.last_partition).map_err(invalid)?;
    let hash = match &request.from_hash[..] {
        [] => KeyHash([0; 16]),
        bytes => KeyHash(bytes.try_into().map_err(|_| Status::invalid_argument("a key hash has 16 bytes"))?),
    };
    let options = ScanOptions {
        last_partition,
        limit: request.limit.clamp(1, SCAN_ROWS_MAX) as usize,
        bytes_max: BATCH_BYTES_TARGET,
        with_data: request.with_data,
        with_tombstones: request.with_tombstones,
        expired_by: request.expired_by_ms.map(UnixMillis),
        databases: Databases {
            first: database_from_wire(request.first_database).map_err(invalid)?,
            last: database_from_wire(request.last_database).map_err(invalid)?,
        },
    };
    Ok((RowId { partition, hash }, options))
}

/// The parts of a reply that a page of rows and a page of keys have in common.
fn scan_reply(next: Option<RowAddress>, damaged: &[DamagedRow], gaps: &Gaps) -> v1::ScanReply {
    v1::ScanReply {
        next: next.map(|next| row_id(next).into()),
        damaged: damaged_to_wire(damaged),
        holes: gaps_to_wire(gaps),
        ..v1::ScanReply::default()
    }
}

fn damaged_to_wire(damaged: &[DamagedRow]) -> Vec<v1::Row> {
    let row = |key| Row {
        key,
        ballot: Default::default(),
        clock: Default::default(),
        content: Content::unreadable(),
        checksum: None,
    };
    damaged.iter().filter_map(|damaged| Some(row(damaged.key.clone()?).into())).collect()
}

fn gaps_to_wire(gaps: &Gaps) -> Vec<v1::ScanHoles> {
    gaps.iter()
        .map(|(id, holes)| v1::ScanHoles { partition: id.get().into(), ranges: holes_to_wire(holes) })
        .collect()
}

fn invalid(error: WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn refused_status(error: Refused) -> Status {
    match error {
        Refused::OtherCluster { .. } | Refused::OtherData { .. } => {
            Status::failed_precondition(error.to_string())
        }
        Refused::Malformed(error) => invalid(error),
        Refused::Store(error) => store_status(error),
    }
}

fn store_status(error: StoreError) -> Status {
    match error {
        StoreError::Unreachable(_)
        | StoreError::DiskFull(_)
        | StoreError::Refused(_)
        | StoreError::Broken(_)
        | StoreError::Io(_) => Status::unavailable(error.to_string()),
        StoreError::Timeout(_) => Status::deadline_exceeded(error.to_string()),
        StoreError::Damaged(_) => Status::data_loss(error.to_string()),
        StoreError::Failed(_) => Status::internal(error.to_string()),
    }
}
