//! Reads and writes single keys in other frontends' shards. It is for Tercet's own records, such as users:
//! clients are sent to a key's frontend instead.

pub mod lookups;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tercet_common::{Ballot, Content, DataType, Key, PartitionId, Row, UnixMillis, VectorClock, WorkerId};
use tercet_proto::convert::database_from_wire;
use tercet_proto::frontends::{ReadReply, ReadRequest, ReplaceReply, ReplaceRequest};
use tonic::{Code, Status};

use super::{Destination, Neighbour, ShardGuard, ShardMap, ShardOwner, Shards};
use crate::api::loaded_if_intact;
use crate::{Change, Found, Op, OpError, WriteOp, Written, loaded};

const RETRY_AFTER: Duration = Duration::from_millis(20);
/// How long to wait for an answer from a frontend whose shard is served by another one already. If that
/// frontend counts as failed, [`GRACE_AFTER_FAILURE`] applies instead.
const GRACE: Duration = Duration::from_secs(2);
const GRACE_AFTER_FAILURE: Duration = Duration::from_millis(200);

impl Shards {
    /// Waits for a call to `neighbour` about a partition. Gives up soon after another frontend has begun to
    /// serve that partition, because the neighbour then hangs.
    pub async fn unless_moved<T>(
        &self,
        id: PartitionId,
        neighbour: &Arc<Neighbour>,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let is_elsewhere = |place: &ShardOwner| match place {
            ShardOwner::Here(_) => true,
            ShardOwner::There(other) => !Arc::ptr_eq(other, neighbour),
            ShardOwner::Pending | ShardOwner::Moving => false,
        };
        let has_moved =
            |map: &Arc<ShardMap>| map.places.iter().any(|(range, at)| range.has(id) && is_elsewhere(at));
        let overdue = async {
            // `self` holds the sender.
            let _ = self.map.subscribe().wait_for(has_moved).await;
            let is_alive = self.map().neighbours.iter().any(|other| Arc::ptr_eq(other, neighbour));
            tokio::time::sleep(if is_alive { GRACE } else { GRACE_AFTER_FAILURE }).await;
        };
        tokio::select! {
            biased;
            answer = call => answer,
            () = overdue => Err(Status::unavailable("the shard has moved")),
        }
    }
}

/// Carries an operation out wherever its key is, following the key's shard as it moves.
pub(crate) async fn submit(shards: Arc<Shards>, mut op: Op) {
    let (key, deadline) = (op.key().clone(), Instant::now() + shards.patience);
    while Instant::now() < deadline {
        let neighbour = match shards.find(key.partition()).await {
            Ok(Destination::Here(guard)) => return guard.coordinator().engine.submit(op),
            Ok(Destination::There(neighbour)) => neighbour,
            Err(error) => return op.refuse(error),
        };
        let whole = match &op {
            Op::Read(op) => op.whole,
            Op::Write(op) => !op.blind && op.update.looks_at_bytes(),
        };
        let found = shards.unless_moved(key.partition(), &neighbour, read(&neighbour, &key, whole, 0)).await;
        op = match (found, op) {
            (Ok(found), Op::Read(op)) => return op.done.answer(Ok(found)),
            (Ok(found), Op::Write(mut op)) => {
                match write(&shards, &neighbour, &mut op, found).await.transpose() {
                    Some(outcome) => return op.update.finish(outcome),
                    None => Op::Write(op),
                }
            }
            (Err(status), op) if status.code() == Code::DataLoss => return op.refuse(OpError::Damaged),
            (Err(_), op) => op,
        };
        tokio::time::sleep(RETRY_AFTER).await;
    }
    let error = if matches!(op, Op::Read(_)) { OpError::ReadUnavailable } else { OpError::NotTaken };
    op.refuse(error);
}

async fn read(
    Neighbour { peer, .. }: &Neighbour,
    key: &Key,
    whole: bool,
    small_bytes_max: u32,
) -> Result<Option<Found>, Status> {
    let request =
        ReadRequest { database: key.database().get().into(), key: key.bytes(), whole, small_bytes_max };
    let ReadReply { row, source } = peer.client().read(peer.request(request)).await?.into_inner();
    let Some(row) = row else { return Ok(None) };
    let (row, source) = (Row::try_from(row).map_err(malformed)?, WorkerId::new(&source).map_err(malformed)?);
    Ok(Some(Found { row: Arc::new(row), source }))
}

/// Applies an update to the version `base`, and asks the neighbour to store the result if the key still has
/// that version. Returns `None` if nothing was written, and the key has to be read again.
async fn write(
    shards: &Shards,
    neighbour: &Arc<Neighbour>,
    op: &mut WriteOp,
    base: Option<Found>,
) -> Result<Option<Written>, OpError> {
    let base = base.as_ref().map(|found| &*found.row);
    let ballot = base.map_or(Ballot::ZERO, |row| row.ballot);
    let Change::Write(content) = op.update.apply(base.filter(|_| !op.blind), UnixMillis::now()) else {
        return Ok(Some(Written { ballot, ..Written::default() }));
    };
    let row = Row { key: op.key.clone(), ballot, clock: VectorClock::new(), content, checksum: None };
    let request = neighbour.peer.request(ReplaceRequest { row: Some(row.into()) });
    let reply =
        shards.unless_moved(op.key.partition(), neighbour, neighbour.peer.client().replace(request)).await;
    let ballot = reply.map_err(|_| OpError::Uncertain)?.into_inner().ballot.map(Ballot::try_from).transpose();
    Ok(ballot.map_err(|_| OpError::Uncertain)?.map(|ballot| Written { ballot, ..Written::default() }))
}

fn malformed(error: impl ToString) -> Status {
    Status::invalid_argument(error.to_string())
}

fn failed(error: OpError) -> Status {
    Status::new(if error == OpError::Damaged { Code::DataLoss } else { Code::Unavailable }, error.to_string())
}

fn enter(shards: Option<Arc<Shards>>, id: PartitionId) -> Option<ShardGuard> {
    match shards?.map().find(id)? {
        Destination::Here(guard) => Some(guard),
        Destination::There(_) => None,
    }
}

/// Answers another frontend's request to read a key in one of this frontend's shards, which [`read`] sends.
pub async fn serve_read(shards: Option<Arc<Shards>>, request: ReadRequest) -> Result<ReadReply, Status> {
    let key =
        Key::new(database_from_wire(request.database).map_err(malformed)?, request.key).map_err(malformed)?;
    let guard = enter(shards, key.partition()).ok_or_else(|| failed(OpError::OtherShard))?;
    let found = match request.whole {
        true => guard.coordinator().read_stored(key, true).await,
        false => guard.coordinator().read_up_to(key, request.small_bytes_max as usize).await,
    };
    let Some(Found { row, source }) = found.map_err(failed)? else { return Ok(ReadReply::default()) };
    let headroom = &guard.coordinator().hub().memory().headroom;
    let row = match (request.whole, row.content.data_type()) {
        (false, _) if row.content.data_len() <= request.small_bytes_max as usize => {
            Arc::unwrap_or_clone(loaded_if_intact(row, headroom).await.map_err(failed)?)
        }
        (false, Some(data_type)) => {
            // Where small values come with their bytes, a large one must not pass for an empty string.
            let is_ambiguous = data_type == DataType::String && request.small_bytes_max > 0;
            let data_type = if is_ambiguous { DataType::PagedString } else { data_type };
            let content =
                Content::Value { data_type, data: Default::default(), expires_at: None, is_blessed: false }
                    .in_place_of(&row.content);
            Row { content, ..Row::clone(&row) }
        }
        _ => Arc::unwrap_or_clone(loaded(row, headroom).await.map_err(failed)?),
    };
    Ok(ReadReply { row: Some(row.into()), source: source.to_string() })
}

/// Answers another frontend's request to replace a key if it still has a given ballot. The reply has the new
/// ballot, or none if nothing was written.
pub async fn serve_replace(
    shards: Option<Arc<Shards>>,
    request: ReplaceRequest,
) -> Result<ReplaceReply, Status> {
    let Row { key, ballot, content, .. } = request.row.unwrap_or_default().try_into().map_err(malformed)?;
    let Some(guard) = enter(shards, key.partition()) else { return Ok(ReplaceReply::default()) };
    let replaced = guard.coordinator().update_outline(key, move |row, _| {
        let is_same = row.map_or(Ballot::ZERO, |row| row.ballot) == ballot;
        (if is_same { Change::Write(content.clone()) } else { Change::Keep }, is_same)
    });
    match replaced.await {
        Ok((written, true)) => Ok(ReplaceReply { ballot: Some(written.ballot.into()) }),
        Err(error @ OpError::Uncertain) => Err(failed(error)),
        Ok((_, false)) | Err(_) => Ok(ReplaceReply::default()),
    }
}
