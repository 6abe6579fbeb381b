//! Moves the bytes of large values between this frontend and the workers, piece by piece
//! (`tercet_common::body`).
//!
//! Each piece is a separate call with a short deadline. So a transfer times out only if it stalls,
//! small requests pass between pieces, and an abandoned transfer stops within one piece. Uploads go
//! to all replicas in parallel; downloads come from whichever replica answers first.

mod memory;
mod uploads;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use parking_lot::Mutex;
use tercet_common::body::{Holder, PIECE_BYTES, owner_of};
use tercet_common::damage::PieceCopies;
use tercet_common::mutants::{self, Mutant};
use tercet_common::pages::Pager;
use tercet_common::value::Open;
use tercet_common::{Body, Checksum, DataType, Key, Piece, Row};
use tercet_coordinator::api::{Busy, Found, OpError, ReadLevel, ReadOp, RowId, ScanPage, loaded_if_intact};
use tercet_coordinator::engine::MemoryTurn;
use tercet_coordinator::hedge::first_success;
use tercet_core::{Completion, Group, Lacking, Moved, Payload, ReadDone, Replicas, Transfer, WorkerIx};
use tercet_proto::v1;
use tercet_retry::backoff::{Backoff, BackoffPolicy};
use tercet_scheduler::Job;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::memory::{Claim, TransferMemory};
use self::uploads::Uploads;
use crate::context::Context;
use crate::cores::{Cores, outcome};
use crate::workers::Workers;

/// The maximum number of pieces that one transfer has in flight to or from one worker.
const PIECES_AHEAD: usize = 3;
/// How long a download waits for a piece before it asks the next replica too. The delay is long, so
/// that workers that are merely busy do not all get asked.
const PIECE_HEDGE_AFTER: Duration = Duration::from_millis(250);
/// The first pause before a failed piece is tried again. It doubles with each try, up to
/// [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(500);
/// The maximum total size of the large values on one page of a listing, in bytes. The first such
/// value on a page is included even if it is larger.
const PAGE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The maximum number of attempts to fetch a value for one read. The read begins again whenever the
/// value is replaced during the fetch.
const REREADS_MAX: usize = 16;
/// How often a read of a large value looks whether its reader is still there.
const READER_CHECK: Duration = Duration::from_millis(100);

/// Carries out the transfers of large values.
///
/// Invariant: a transfer that has ended, in whichever way, leaves nothing in `uploads` or `opening`, and holds `memory`
/// only through the bytes that it has returned.
pub(super) struct Bodies {
    context: Arc<Context>,
    workers: Arc<Workers>,
    cores: Arc<Cores>,
    pager: Arc<Pager>,
    memory: TransferMemory,
    uploads: Uploads,
    pieces_given: AtomicU64,
    /// One lock for each collection that is being fetched and decoded, so that concurrent readers
    /// wait instead of repeating the work. It holds the error of a reader that has timed out.
    opening: Mutex<HashMap<Key, Arc<tokio::sync::Mutex<Option<Missing>>>>>,
}

/// The replica that delivered a download's last piece. It is asked first for the next one.
type Source = Mutex<Option<WorkerIx>>;

/// The reason why a body could not be downloaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Missing {
    /// No replica that answered has the body any more.
    Gone,
    /// No replica has an intact copy of some piece.
    Damaged,
    Stalled,
    /// The frontend has no memory for the body.
    Memory,
}

impl From<Missing> for OpError {
    fn from(missing: Missing) -> Self {
        match missing {
            Missing::Gone | Missing::Stalled => Self::ReadUnavailable,
            Missing::Damaged => Self::Damaged,
            Missing::Memory => Self::Busy(Busy::Memory),
        }
    }
}

/// The exponential backoff for one piece of a transfer. It gives up once the piece has been failing
/// for the request timeout.
struct Tries {
    until: Instant,
    pauses: Backoff,
}

impl Tries {
    fn new(timeout: Duration) -> Self {
        Self {
            until: Instant::now() + timeout,
            pauses: BackoffPolicy::new(RETRY_MIN, RETRY_MAX, 0.0).start(0),
        }
    }

    /// Waits before the next try. Returns `false` if it is time to give up.
    async fn again(&mut self) -> bool {
        tokio::time::sleep(self.pauses.next_wait()).await;
        Instant::now() < self.until
    }
}

fn piece_bytes(body: Body, nth: u32) -> Range<usize> {
    let piece = body.piece(nth);
    piece.start as usize..piece.end as usize
}

/// The source and the purpose of the pieces that are uploaded to a worker.
enum Supply {
    /// The pieces are cut from these bytes, which a client has sent.
    Client(Bytes),
    /// The pieces are fetched from other replicas, because a put names their body. The worker takes
    /// them even if its disk is short of space.
    ForPut,
    /// The pieces are fetched from other replicas for healing, and no client waits. A worker
    /// without disk space for copies refuses them.
    ForHealing,
}

impl Bodies {
    pub(super) fn new(
        context: &Arc<Context>,
        workers: &Arc<Workers>,
        cores: &Arc<Cores>,
        pager: &Arc<Pager>,
    ) -> Arc<Self> {
        let (config, ledger) = (&context.config, context.hub.ledger().clone());
        let memory = TransferMemory::new(ledger, config.memory.transit_bytes, config.slow_timeout);
        let (context, workers, cores, pager) =
            (context.clone(), workers.clone(), cores.clone(), pager.clone());
        let (uploads, pieces_given, opening) = Default::default();
        Arc::new(Self { context, workers, cores, pager, memory, uploads, pieces_given, opening })
    }

    pub(super) fn pieces_moved(&self) -> u64 {
        self.memory.pieces_fetched() + self.pieces_given.load(Ordering::Relaxed)
    }

    /// Spawns a task for each job that a core has requested: transfers of bodies, and uploads to
    /// replicas that lack a body. Each task ends by itself.
    pub(super) fn start(self: &Arc<Self>, transfers: Vec<Transfer>, lacking: Vec<Lacking>) {
        for transfer in transfers {
            tokio::spawn(self.clone().transfer(transfer));
        }
        for Lacking { worker, key, body } in lacking {
            let bodies = self.clone();
            // A client may be waiting for the row, so the worker must not refuse these pieces for
            // lack of disk space.
            tokio::spawn(async move { bodies.give_once(worker, &key, body, Supply::ForPut).await });
        }
    }

    /// Delivers a completion, first fetching the value's bytes if the read needs them.
    pub(super) fn deliver(self: &Arc<Self>, completion: Completion) {
        match completion {
            Completion::Read { done, result: Ok(Some(found)), whole: true, .. }
                if found.row.content.body().is_some() =>
            {
                tokio::spawn(self.clone().answer_whole(found, done));
            }
            completion => completion.deliver(),
        }
    }

    /// Carries out one upload or download that a core has requested, and reports the result to that
    /// core.
    async fn transfer(self: Arc<Self>, Transfer { id, key, body, group, payload, is_essential }: Transfer) {
        let claim = if is_essential { Claim::Takes } else { Claim::Fails };
        let fetch = || self.fetch(&key, body, 0..body.len as usize, claim);
        let missing = |missing| match missing {
            Missing::Gone => Moved::Gone,
            Missing::Damaged => Moved::Damaged,
            Missing::Stalled => Moved::Stalled,
            Missing::Memory => Moved::NoMemory,
        };
        let brought = |all| if all { Moved::Done(Bytes::new()) } else { Moved::Stalled };
        let moved = match payload {
            Payload::Bytes(data) => brought(self.clone().bring(&key, body, data, &group).await),
            Payload::Fetch => fetch().await.map_or_else(missing, Moved::Done),
            Payload::Open(data_type) => match fetch().await {
                Ok(data) => match aside(move || Open::decode(data_type, &data).map_err(|_| data)).await {
                    Some(Ok(open)) => Moved::Opened(Arc::new(open)),
                    // The operation that uses the bytes reports the damage.
                    Some(Err(data)) => Moved::Done(data),
                    None => Moved::Stalled,
                },
                Err(error) => missing(error),
            },
        };
        self.cores.with_partition(key.partition(), |core| core.moved(id, moved));
    }

    /// Uploads a body. Returns `true` once a quorum has it; slower uploads continue in the
    /// background if there is memory for them, and are otherwise left to repair.
    async fn bring(self: Arc<Self>, key: &Key, body: Body, data: Bytes, group: &Group) -> bool {
        let upload = |worker| {
            let (bodies, key, data) = (self.clone(), key.clone(), data.clone());
            async move {
                let _upload = bodies.uploads.begin(worker, &key, body);
                bodies.give(worker, &key, body, Supply::Client(data)).await.then_some(worker)
            }
        };
        let mut uploads: JoinSet<_> = group.everyone().into_iter().map(upload).collect();
        let mut have = Replicas::new();
        while !group.is_quorum(|w| have.contains(&w)) {
            let Some(ended) = uploads.join_next().await else { return false };
            have.extend(ended.ok().flatten());
        }
        if let Some(memory) = self.memory.try_reserve_lagging(data.len()) {
            tokio::spawn(async move {
                while uploads.join_next().await.is_some() {}
                drop(memory);
            });
        }
        true
    }

    /// Returns how many pieces a transfer of this body has in flight. Bodies of collections and of the
    /// transaction log's own rows do not yield to clients, because small commands wait for them.
    fn pieces_ahead(&self, key: &Key, body: Body) -> usize {
        let is_awaited = body.id.is_log() || key.database().is_hidden() && Holder::parse(key).is_none();
        let window = self.context.hub.scheduler().window(Job::LargeValues).filter(|_| !is_awaited);
        window.map_or(PIECES_AHEAD, |window| (window as usize).clamp(1, PIECES_AHEAD))
    }

    /// Sends a worker all pieces of a body. Returns whether that succeeded.
    async fn give(&self, worker: WorkerIx, key: &Key, body: Body, supply: Supply) -> bool {
        let (ahead, source) = (self.pieces_ahead(key, body), Source::default());
        let piece = |nth| self.give_piece(worker, key, body, nth, &supply, &source);
        let mut pieces = stream::iter(0..body.pieces()).map(piece).buffer_unordered(ahead);
        while let Some(given) = pieces.next().await {
            if !given {
                return false;
            }
            self.pieces_given.fetch_add(1, Ordering::Relaxed);
        }
        true
    }

    /// Sends a worker piece `nth` of a body, fetching it from another replica unless a client
    /// supplied the bytes. Retries until the request timeout, and returns whether the worker stored
    /// it.
    async fn give_piece(
        &self,
        worker: WorkerIx,
        key: &Key,
        body: Body,
        nth: u32,
        supply: &Supply,
        source: &Source,
    ) -> bool {
        let owner = owner_of(key).hash;
        let (range, is_copy) = (piece_bytes(body, nth), matches!(supply, Supply::ForHealing));
        let data = if let Supply::Client(data) = supply { Some(data) } else { None };
        // Use a new file, since the original one there may have other bytes appended.
        let root = if data.is_none() && body.id.is_log() { body.id.copy() } else { body.root };
        let Piece { data, checksum } = match data {
            Some(data) => Piece::new(owner, body.id, nth, data.slice(range)),
            None => match self.fetch_piece(key, body, nth, 0..range.len(), source).await {
                Ok(piece) => piece,
                Err(_) => return false,
            },
        };
        let (config, workers) = (&self.context.config, &self.workers);
        let mut tries = Tries::new(config.request_timeout);
        loop {
            if let Some((link, mut client)) = workers.client(worker) {
                let request = link.authorize(v1::KeepPieceRequest {
                    partition: key.partition().get().into(),
                    key_hash: owner.0.to_vec().into(),
                    body: Some(Body { root, ..body }.into()),
                    nth,
                    data: data.clone(),
                    checksum: checksum.map(|checksum| checksum.0),
                    is_copy,
                });
                let kept = tokio::time::timeout(config.slow_timeout, client.keep_piece(request));
                match if is_copy { kept.await } else { link.await_piece(kept).await } {
                    Ok(Ok(_)) => return true,
                    Ok(Err(status)) if is_copy && status.code() == tonic::Code::ResourceExhausted => {
                        return false;
                    }
                    Ok(Err(_)) | Err(_) => {}
                }
            }
            if !tries.again().await {
                return false;
            }
        }
    }

    /// Waits for the memory of a transaction's values. See [`TransferMemory::turn`].
    pub(super) async fn await_memory(&self, bytes: usize) -> Result<MemoryTurn, OpError> {
        Ok(self.memory.turn(bytes).await?)
    }

    /// Downloads part of a body. Tercet's own records always get their memory, whatever the `claim`.
    async fn fetch(
        &self,
        key: &Key,
        body: Body,
        range: Range<usize>,
        claim: Claim,
    ) -> Result<Bytes, Missing> {
        let is_own = key.database().is_hidden() && !mutants::on(Mutant::ArchiveAwaitsMemory);
        let claim = if is_own { Claim::Takes } else { claim };
        let mut download = self.memory.download(range.len(), claim).await?;
        let first = u32::try_from(range.start / PIECE_BYTES).unwrap_or(u32::MAX);
        let end = u32::try_from(range.end.div_ceil(PIECE_BYTES)).unwrap_or(u32::MAX);
        let (ahead, source) = (self.pieces_ahead(key, body), Source::default());
        let pieces = stream::iter(first..end).map(|nth| {
            let piece = piece_bytes(body, nth);
            let wanted = range.start.max(piece.start)..range.end.min(piece.end);
            let within = wanted.start - piece.start..wanted.end - piece.start;
            self.fetch_piece(key, body, nth, within, &source)
        });
        let mut pieces = std::pin::pin!(pieces.buffered(ahead));
        while let Some(piece) = pieces.next().await {
            self.memory.add_piece(&mut download, &piece?.data);
        }
        Ok(download.finish())
    }

    /// Downloads `range` of piece `nth` of a body, and checks it. The replica in `source` is asked
    /// first, and the others after a delay or a failure.
    async fn fetch_piece(
        &self,
        key: &Key,
        body: Body,
        nth: u32,
        range: Range<usize>,
        source: &Source,
    ) -> Result<Piece, Missing> {
        let owner = owner_of(key).hash;
        let request = v1::ReadPieceRequest {
            partition: key.partition().get().into(),
            key_hash: owner.0.to_vec().into(),
            body: Some(body.into()),
            nth,
            start: range.start as u32,
            end: range.end as u32,
        };
        let (config, workers) = (&self.context.config, &self.workers);
        let mut tries = Tries::new(config.request_timeout);
        loop {
            let mut replicas = workers.group(key.partition()).map_or_default(|group| group.everyone());
            let fastest = *source.lock();
            replicas.sort_by_key(|worker| Some(*worker) != fastest);
            let is_complete = replicas.iter().all(|worker| workers.client(*worker).is_some());
            let copies = Mutex::new(PieceCopies::new(owner, body.id, nth));
            let mut calls = Vec::new();
            for worker in replicas {
                let Some((link, mut client)) = workers.client(worker) else { continue };
                let (request, len, copies) = (link.authorize(request.clone()), range.len(), &copies);
                calls.push(async move {
                    let read = tokio::time::timeout(config.slow_timeout, client.read_piece(request));
                    match link.await_piece(read).await {
                        Ok(Ok(reply)) if reply.get_ref().data.len() == len => {
                            let v1::ReadPieceReply { data, checksum } = reply.into_inner();
                            let piece = copies.lock().add(Piece { data, checksum: checksum.map(Checksum) });
                            piece.map(|piece| (worker, piece)).ok_or(Missing::Damaged)
                        }
                        Ok(Err(status)) if status.code() == tonic::Code::NotFound => Err(Missing::Gone),
                        Ok(Err(status)) if status.code() == tonic::Code::DataLoss => Err(Missing::Damaged),
                        Ok(_) | Err(_) => Err(Missing::Stalled),
                    }
                });
            }
            match first_success(calls, PIECE_HEDGE_AFTER).await {
                Ok((worker, piece)) => {
                    *source.lock() = Some(worker);
                    return Ok(piece);
                }
                Err(all) if all.is_empty() || all.contains(&Missing::Stalled) => {}
                Err(all) => match copies.lock().only() {
                    Some(piece) => return Ok(piece),
                    // The key is read again, and the replica with the damaged piece then abstains.
                    None if all.contains(&Missing::Gone) => return Err(Missing::Gone),
                    None if is_complete => return Err(Missing::Damaged),
                    None => {}
                },
            }
            if !tries.again().await {
                return Err(Missing::Stalled);
            }
        }
    }

    /// Copies a body from the other replicas to a worker that lacks it, for healing. Returns
    /// whether that succeeded; a worker without disk space refuses. The caller must then send the
    /// row again.
    pub(crate) async fn provide(&self, worker: WorkerIx, key: &Key, body: Body) -> bool {
        self.give_once(worker, key, body, Supply::ForHealing).await
    }

    /// Sends a worker all pieces of a body, and returns whether that succeeded. Unlike
    /// [`Self::give`], it returns `false` at once if the body is already on its way to that worker.
    async fn give_once(&self, worker: WorkerIx, key: &Key, body: Body, supply: Supply) -> bool {
        let Some(_upload) = self.uploads.begin(worker, key, body) else { return false };
        self.give(worker, key, body, supply).await
    }

    /// Fetches the value's bytes and answers the read. Gives up its place in a line, or its download, once the reader has
    /// left.
    async fn answer_whole(self: Arc<Self>, found: Found, done: ReadDone) {
        let key = found.row.key.clone();
        let mut fetched = Box::pin(self.with_whole(found));
        while !done.has_left() {
            if let Ok(result) = tokio::time::timeout(READER_CHECK, &mut fetched).await {
                return done.answer(result);
            }
        }
        drop(fetched);
        // Other readers may still share the download.
        if let Entry::Occupied(turn) = self.opening.lock().entry(key)
            && Arc::strong_count(turn.get()) == 1
        {
            turn.remove();
        }
        done.answer(Err(OpError::ReadUnavailable));
    }

    /// Adds the value's bytes to what a read has found. Reads again if the value was replaced meanwhile.
    async fn with_whole(&self, mut found: Found) -> Result<Option<Found>, OpError> {
        for _ in 0..REREADS_MAX {
            if found.row.content.body().is_none() {
                return Ok(Some(found));
            }
            match self.whole(&found.row).await {
                Ok(row) => return Ok(Some(Found { row, ..found })),
                Err(Missing::Gone) => match self.read_outline(found.row.key.clone()).await? {
                    Some(newer) => found = newer,
                    None => return Ok(None),
                },
                Err(missing) => return Err(missing.into()),
            }
        }
        Err(OpError::ReadUnavailable)
    }

    /// Returns the row with its body downloaded into it. A collection is also decoded and kept in
    /// the core, so that later reads need not fetch it again.
    async fn whole(&self, row: &Arc<Row>) -> Result<Arc<Row>, Missing> {
        let Some(body) = row.content.body() else { return Ok(row.clone()) };
        let data_type = match row.content.data_type() {
            Some(data_type) if data_type != DataType::String => data_type,
            _ => {
                let data = self.fetch(&row.key, body, 0..body.len as usize, Claim::Waits).await?;
                let whole = with_bytes(row, data);
                self.cores.with_partition(row.key.partition(), |core| core.keep_fetched(&whole));
                return Ok(Arc::new(whole));
            }
        };
        let turn = self.opening.lock().entry(row.key.clone()).or_default().clone();
        let mut timed_out = turn.lock().await;
        let open = self.open(row, body, data_type, *timed_out).await;
        *timed_out =
            open.as_ref().err().copied().filter(|it| matches!(it, Missing::Memory | Missing::Stalled));
        // Later readers find the collection decoded in the core, or need another version.
        self.opening.lock().remove(&row.key);
        open
    }

    /// Downloads and decodes a collection, unless the core has it. If the reader before this one has `timed_out`, this one
    /// shares its error, or the timeouts of all readers would add up.
    async fn open(
        &self,
        row: &Row,
        body: Body,
        data_type: DataType,
        timed_out: Option<Missing>,
    ) -> Result<Arc<Row>, Missing> {
        let partition = row.key.partition();
        if let Some(open) = self.cores.with_partition(partition, |core| core.opened(row)).flatten() {
            return Ok(open);
        }
        timed_out.map_or(Ok(()), Err)?;
        let data = self.fetch(&row.key, body, 0..body.len as usize, Claim::Waits).await?;
        let decoded = data.clone();
        let open = match aside(move || Open::decode(data_type, &decoded)).await {
            Some(Ok(open)) => Arc::new(open),
            // The command that uses the bytes reports the damage.
            _ => {
                self.pager.suspect(&row.key);
                return Ok(Arc::new(with_bytes(row, data)));
            }
        };
        self.cores.with_partition(partition, |core| core.keep_open(row, open)).ok_or(Missing::Stalled)
    }

    async fn read_outline(&self, key: Key) -> Result<Option<Found>, OpError> {
        let read = |done| {
            self.cores.read(ReadOp { key, level: ReadLevel::Quorum, whole: false, done: Box::new(done) })
        };
        outcome(OpError::ReadUnavailable, read).await
    }

    /// Replaces the large values in a page of a listing by their contents. Ends the page early if
    /// they exceed [`PAGE_BYTES_MAX`], and leaves out a row whose body has been replaced meanwhile.
    pub(super) async fn fill(&self, mut page: ScanPage) -> Result<ScanPage, OpError> {
        let (mut filled, mut bytes) = (Vec::with_capacity(page.rows.len()), 0);
        for mut row in page.rows {
            if row.content.root().is_some() {
                // The pages of this worker's version may be gone, so the current one is shown.
                let Some(found) = self.read_outline(row.key).await? else { continue };
                row = Arc::unwrap_or_clone(found.row);
            }
            if row.content.body().is_some() || row.content.is_paged() {
                if bytes > 0 && bytes + row.content.data_len() > PAGE_BYTES_MAX {
                    page.next = Some(RowId { partition: row.key.partition(), hash: row.key.hash() });
                    break;
                }
                bytes += row.content.data_len();
            }
            if let Some(body) = row.content.body() {
                let is_first = bytes == row.content.data_len();
                let claim = if is_first { Claim::Waits } else { Claim::Fails };
                match self.fetch(&row.key, body, 0..row.content.data_len(), claim).await {
                    Ok(data) => filled.push(with_bytes(&row, data)),
                    // The value has been replaced since it was listed.
                    Err(Missing::Gone) => {}
                    Err(Missing::Memory) if !is_first => {
                        page.next = Some(RowId { partition: row.key.partition(), hash: row.key.hash() });
                        break;
                    }
                    Err(missing) => return Err(missing.into()),
                }
            } else {
                let whole = loaded_if_intact(Arc::new(row), &self.context.config.memory.headroom).await?;
                filled.push(Arc::unwrap_or_clone(whole));
            }
        }
        page.rows = filled;
        Ok(page)
    }

    /// Returns a range of the bytes of a row's value, downloading them if they are in a body.
    /// Returns `None` if the body is gone because the value has been replaced.
    pub(super) async fn bytes(&self, row: &Row, range: Range<usize>) -> Result<Option<Bytes>, OpError> {
        let Some(body) = row.content.body() else {
            return Ok(Some(Bytes::copy_from_slice(
                row.content.inline_data().get(range).unwrap_or_default(),
            )));
        };
        match self.fetch(&row.key, body, range, Claim::Waits).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(Missing::Gone) => Ok(None),
            Err(missing) => Err(missing.into()),
        }
    }
}

/// Runs slow work on a blocking thread. Returns `None` if the work panicked or was cancelled.
async fn aside<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    tercet_os::thread::spawn_blocking(run).await.ok()
}

/// Returns a copy of `row` that holds the value's bytes, `data`, instead of naming a body.
fn with_bytes(row: &Row, data: Bytes) -> Row {
    let content = row.content.with_bytes(data);
    Row { key: row.key.clone(), ballot: row.ballot, clock: row.clock.clone(), content, checksum: None }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tercet_common::body::INLINE_BYTES_MAX;
    use tercet_common::pages::MemorySource;
    use tercet_common::value::Set;
    use tercet_common::{BodyId, Content, Database, Incarnation, Value, WorkerId};
    use tercet_hub::ledger::{Holding, Kind};

    use super::*;
    use crate::cores::tests::{Unconnected, key, row};

    /// Returns the transfers of a shard whose workers are out of reach.
    fn bodies() -> (Unconnected, Arc<Bodies>) {
        let shard = Unconnected::new();
        shard.form();
        let pager = Pager::new(shard.context.me, 0, Arc::<MemorySource>::default());
        let bodies = Bodies::new(&shard.context, &shard.workers, &shard.cores, &pager);
        (shard, bodies)
    }

    fn body() -> Body {
        Body::new(BodyId::new(Incarnation(1), 1), 2 * INLINE_BYTES_MAX as u64)
    }

    fn large(data_type: DataType) -> Row {
        row(Content::Large { data_type, body: body(), expires_at: None, is_blessed: false })
    }

    /// Delivers a core's answer to a read that has found `row`, and returns the content that the reader gets.
    async fn read(bodies: &Arc<Bodies>, row: Row, whole: bool) -> Result<Content, OpError> {
        let result = Ok(Some(Found { row: Arc::new(row), source: WorkerId::new("w0").unwrap() }));
        let deliver = |done| {
            bodies.deliver(Completion::Read { done: Box::new(done), result, whole, since: Duration::ZERO })
        };
        Ok(outcome(OpError::MOVING, deliver).await?.unwrap().row.content.clone())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_read_that_needs_the_bytes_of_a_body_waits_for_the_workers() {
        let (_shard, bodies) = bodies();
        for (row, whole) in [(row(Content::string("v", None)), true), (large(DataType::String), false)] {
            assert_eq!(read(&bodies, row.clone(), whole).now_or_never(), Some(Ok(row.content)));
        }
        assert_eq!(read(&bodies, large(DataType::String), true).await, Err(OpError::ReadUnavailable));
    }

    #[tokio::test(start_paused = true)]
    async fn readers_of_a_collection_take_turns_and_use_what_was_decoded_meanwhile() {
        let ((shard, bodies), row) = (bodies(), large(DataType::Set));
        let set = Value::Set(["member".to_owned().into()].into_iter().collect::<Set>());
        let open = Arc::new(Open::decode(DataType::Set, &set.encode()).unwrap());
        let decode_meanwhile = async {
            // The time is paused, so this ends once both readers wait.
            tokio::time::sleep(RETRY_MIN).await;
            assert_eq!(bodies.opening.lock().len(), 1);
            shard.cores.with_partition(key().partition(), |core| core.keep_open(&row, open.clone()));
        };
        let reader = || read(&bodies, row.clone(), true);
        let (first, second, ()) = tokio::join!(biased; reader(), reader(), decode_meanwhile);
        assert_eq!(first, Err(OpError::ReadUnavailable));
        assert!(Arc::ptr_eq(second.unwrap().open().unwrap(), &open));
        assert!(bodies.opening.lock().is_empty());
    }

    /// Returns transfers whose frontend has no memory while the holding lives.
    fn without_memory() -> (Unconnected, Arc<Bodies>, Holding) {
        let (shard, bodies) = bodies();
        let ledger = shard.context.hub.ledger();
        ledger.limit(&shard.context.config.memory);
        let all = ledger.count(Kind::Fetched, usize::MAX / 2);
        (shard, bodies, all)
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeouts_of_the_readers_of_a_collection_do_not_add_up() {
        let ((shard, bodies, _all), began) = (without_memory(), tokio::time::Instant::now());
        let readers = [(); 5].map(|()| read(&bodies, large(DataType::Set), true));
        for refused in futures_util::future::join_all(readers).await {
            assert_eq!(refused, Err(OpError::Busy(Busy::Memory)));
        }
        assert!(began.elapsed() < 2 * shard.context.config.slow_timeout);
    }

    struct Leaving(tokio::sync::oneshot::Sender<()>);

    impl tercet_core::op::Reader for Leaving {
        fn answer(self: Box<Self>, _: Result<Option<Found>, OpError>) {}

        fn has_left(&self) -> bool {
            self.0.is_closed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_stops_waiting_for_memory_once_its_reader_has_left() {
        let (_shard, bodies, _all) = without_memory();
        for data_type in [DataType::String, DataType::Set] {
            let (reader, client) = tokio::sync::oneshot::channel();
            let found = Found { row: Arc::new(large(data_type)), source: WorkerId::new("w0").unwrap() };
            let mut read = Box::pin(bodies.clone().answer_whole(found, Box::new(Leaving(reader))));
            assert!(tokio::time::timeout(2 * READER_CHECK, &mut read).await.is_err());
            drop(client);
            assert!(tokio::time::timeout(2 * READER_CHECK, read).await.is_ok());
            assert!(bodies.opening.lock().is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_long_range_of_a_clients_value_can_lack_memory_and_a_failure_gives_it_back() {
        let ((shard, bodies), row) = (bodies(), large(DataType::String));
        let (fetch, ledger) = (|len| bodies.bytes(&row, 0..len), shard.context.hub.ledger());
        ledger.limit(&shard.context.config.memory);
        assert_eq!(fetch(INLINE_BYTES_MAX + 1).await, Err(OpError::ReadUnavailable));
        assert_eq!(ledger.total(Kind::Fetched), 0);
        let _all = ledger.open(Kind::Fetched, usize::MAX / 2).unwrap();
        assert_eq!(fetch(INLINE_BYTES_MAX + 1).await, Err(OpError::Busy(Busy::Memory)));
        assert_eq!(fetch(INLINE_BYTES_MAX).await, Err(OpError::ReadUnavailable));
        let of_log = Row { key: key().within(Database::LOG_PARTS), ..row.clone() };
        assert_eq!(bodies.bytes(&of_log, 0..INLINE_BYTES_MAX + 1).await, Err(OpError::ReadUnavailable));
    }

    #[tokio::test(start_paused = true)]
    async fn healing_does_not_repeat_an_upload_until_that_has_failed() {
        let ((shard, bodies), key) = (bodies(), key());
        let (group, data) = (shard.workers.group(key.partition()).unwrap(), vec![0; body().len as usize]);
        let mut upload = Box::pin(bodies.clone().bring(&key, body(), data.into(), &group));
        assert!(tokio::time::timeout(RETRY_MIN, &mut upload).await.is_err());
        assert_eq!(bodies.provide(0, &key, body()).now_or_never(), Some(false));
        assert_eq!((upload.await, bodies.pieces_moved()), (false, 0));
        assert_eq!(bodies.provide(0, &key, body()).now_or_never(), None);
    }

    #[test]
    fn an_archive_that_waits_for_memory_is_noticed() {
        let test = only_a_long_range_of_a_clients_value_can_lack_memory_and_a_failure_gives_it_back;
        assert!(mutants::fails_without(Mutant::ArchiveAwaitsMemory, test));
    }
}
