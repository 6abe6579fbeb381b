//! Feeds one follower of the backlog: sends it a snapshot if it needs one, and then the backlog as it grows. The
//! follower is disconnected if it stops acknowledging, or falls behind the start of the backlog.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::BytesMut;
use redis_protocol::resp2::encode::extend_encode_borrowed;
use redis_protocol::resp2::types::BorrowedFrame;
use tercet_common::UnixMillis;
use tercet_coordinator::OpError;
use tercet_coordinator::replication::FollowerStatus;
use tercet_coordinator::snapshot::SnapshotError;
use tercet_effects::FollowerFeatures;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::backlog::{Backlog, Position};
use crate::dialect::CHUNK_BYTES;
use crate::rdb::TemporaryFile;
use crate::snapshot::Snapshot;
use crate::stream::{Channel, Stream};

/// How long a follower may acknowledge nothing before it is disconnected. This is Redis's default for `repl-timeout`.
pub(crate) const SILENCE_MAX: Duration = Duration::from_mins(1);

/// A follower's PSYNC request, together with the options that it has set with REPLCONF beforehand.
pub struct Request {
    pub features: FollowerFeatures,
    /// The position from which the follower asks to continue, if it has one.
    pub from: Option<Position>,
    pub host: String,
    pub port: u16,
    /// The directory in which the follower's RDB file is made first. Set only if the follower needs the file's length
    /// in advance.
    pub temporary_dir: Option<PathBuf>,
}

/// Why a follower is disconnected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stop {
    #[error("its connection has ended")]
    Gone,
    #[error("it has acknowledged nothing for a minute")]
    Silent,
    #[error("it has fallen behind by more than `follower-backlog-bytes`")]
    Behind,
    #[error("{0}")]
    Stream(&'static str),
    #[error("its snapshot cannot be stored in `snapshot-dir` or the temporary directory: {0}")]
    File(#[from] std::io::Error),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl From<OpError> for Stop {
    fn from(error: OpError) -> Self {
        Self::Snapshot(error.into())
    }
}

/// The receiver of the commands that a follower sends after PSYNC.
pub trait Peer: Send + Sync {
    /// Handles `REPLCONF option number` from the follower, such as its acknowledgement of an offset. `option` is in
    /// lower case.
    fn hear(&self, option: &str, number: u64);
}

impl Peer for Follower {
    fn hear(&self, option: &str, offset: u64) {
        if option == "ack" {
            self.acknowledge(offset);
        }
    }
}

pub struct Follower {
    request: Request,
    /// The backlog that the follower reads, and the offset at which it begins. Set once it is known where the follower
    /// starts.
    start: OnceLock<(watch::Receiver<Backlog>, u64)>,
    acknowledged: watch::Sender<u64>,
}

impl Follower {
    pub(crate) fn new(request: Request) -> Arc<Self> {
        Arc::new(Self { request, start: OnceLock::new(), acknowledged: watch::Sender::new(0) })
    }

    /// Records the offset that the follower has confirmed with `REPLCONF ACK`. The offset is only shown, and no
    /// write waits for it.
    pub fn acknowledge(&self, offset: u64) {
        self.acknowledged.send_replace(offset);
    }

    pub(crate) fn status(&self) -> FollowerStatus {
        let (host, port, offset) =
            (self.request.host.clone(), self.request.port, *self.acknowledged.borrow());
        let status = FollowerStatus { host, port, offset, is_loading: true, ..FollowerStatus::default() };
        let Some((backlog, start)) = self.start.get() else { return status };
        let (backlog, is_loading) = (backlog.borrow(), offset < *start);
        FollowerStatus {
            is_loading,
            lag_ms: (UnixMillis::now().0 - backlog.time_at(offset.max(*start)).0).try_into().unwrap_or(0),
            has_all: !is_loading && backlog.demoted_since.is_some_and(|since| offset >= since),
            lacks: backlog.lacks.clone(),
            ..status
        }
    }
}

/// The sending end of the channel whose bytes are written to a follower's connection.
pub(crate) struct FollowerSender(pub(crate) mpsc::Sender<Vec<u8>>);

impl FollowerSender {
    /// Waits until the connection has ended.
    pub(crate) async fn closed(&self) {
        self.0.closed().await;
    }

    pub(crate) async fn send(&self, bytes: impl AsRef<[u8]>) -> Result<(), Stop> {
        for piece in bytes.as_ref().chunks(CHUNK_BYTES) {
            self.0.send(piece.to_vec()).await.map_err(|_| Stop::Gone)?;
        }
        Ok(())
    }
}

fn status(text: &str) -> BytesMut {
    line(BorrowedFrame::SimpleString(text.as_bytes()))
}

fn line(frame: BorrowedFrame<'_>) -> BytesMut {
    let mut line = BytesMut::new();
    extend_encode_borrowed(&mut line, &frame, false).expect("the buffer grows");
    line
}

pub(crate) async fn run(
    stream: Arc<Stream>,
    follower: Arc<Follower>,
    continued: Option<(Arc<Channel>, Position)>,
    out: mpsc::Sender<Vec<u8>>,
) {
    let (out, name) = (FollowerSender(out), follower.status().name());
    tracing::info!(follower = name, needs_snapshot = continued.is_none(), "a follower has connected");
    let cause = tokio::select! {
        biased;
        reason = stream.writes.until_closed() => Stop::Stream(reason),
        () = out.closed() => Stop::Gone,
        Err(stop) = Box::pin(feed(&stream, &follower, continued, &out)) => stop,
    };
    tracing::warn!(follower = name, %cause, "a follower is disconnected");
    if follower.start.get().is_none() {
        // After any other error word, Redis would go on to SYNC instead of trying again.
        let _ = out.send(line(BorrowedFrame::Error(&format!("LOADING {cause}")))).await;
    }
}

async fn feed(
    stream: &Arc<Stream>,
    follower: &Follower,
    continued: Option<(Arc<Channel>, Position)>,
    out: &FollowerSender,
) -> Result<Infallible, Stop> {
    let mut acknowledged = follower.acknowledged.subscribe();
    let (channel, from, snapshot) = match continued {
        Some((channel, from)) => (channel, from, None),
        None => {
            let temporary = match follower.request.temporary_dir.clone() {
                Some(dir) => Some(TemporaryFile::create(dir).await?),
                None => None,
            };
            let snapshot = Snapshot::begin(stream, follower.request.features).await?;
            (snapshot.channel.clone(), snapshot.position.clone(), Some((snapshot, temporary)))
        }
    };
    let mut backlog = follower.start.get_or_init(|| (channel.backlog.subscribe(), from.offset)).0.clone();
    if let Some((snapshot, temporary)) = snapshot {
        let load = async {
            out.send(status(&format!("FULLRESYNC {} {}", from.history, from.offset))).await?;
            snapshot.send(out, temporary).await?;
            if follower.request.temporary_dir.is_some() {
                return Ok(());
            }
            // Redis sees the end of a marked file only if nothing follows. It acknowledges once it has loaded it.
            acknowledged.changed().await.map_err(|_| Stop::Gone)
        };
        tokio::select! {
            biased;
            () = async { drop(backlog.wait_for(|backlog| !backlog.has(&from)).await) } => return Err(Stop::Behind),
            loaded = load => loaded?,
        }
    } else {
        follower.acknowledge(from.offset);
        out.send(status(&format!("CONTINUE {}", from.history))).await?;
    }
    drop(channel);
    let silence = async {
        if follower.request.temporary_dir.is_some() {
            // The follower may still be loading its file.
            let _ = acknowledged.changed().await;
        }
        while let Ok(Ok(())) = timeout(SILENCE_MAX, acknowledged.changed()).await {}
    };
    tokio::select! {
        biased;
        () = silence => Err(Stop::Silent),
        stopped = send_backlog(backlog, from, out) => stopped,
    }
}

async fn send_backlog(
    mut backlog: watch::Receiver<Backlog>,
    mut from: Position,
    out: &FollowerSender,
) -> Result<Infallible, Stop> {
    loop {
        let bytes = backlog.borrow_and_update().read(&from).ok_or(Stop::Behind)?;
        if bytes.is_empty() {
            backlog.changed().await.map_err(|_| Stop::Stream("its backlog was given up"))?;
        }
        from.offset += bytes.len() as u64;
        out.send(bytes).await?;
    }
}
