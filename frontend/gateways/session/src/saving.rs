//! Writes a snapshot to `dump.rdb` in `snapshot-dir`, for SAVE and BGSAVE.
//!
//! The file is replaced whole or not at all. Nothing reads it at a start: the workers hold the data.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tercet_commands::CommandError;
use tercet_coordinator::snapshot::SnapshotError;
use tercet_coordinator::{OpError, with_pages};
use tercet_followers::{Chunk, SnapshotEncoder};
use tercet_runner::Failure;
use tokio::sync::oneshot;

use super::gateway::{Gateway, unix_seconds};
use crate::rdb_writer::Writer;
use crate::save_history::{FILE_NAME, Writes};

/// The name of the file while it is written. It is always the same, so that a save replaces what a crash has left.
const UNFINISHED_NAME: &str = "dump.rdb.unfinished";
const NO_DIRECTORY: &str = "ERR there is no directory to save to: use `tercet backup`, or set `snapshot-dir`. Every \
                            acknowledged write is durable without a save";
/// How often a save that waits for the cluster checks whether its frontend has left.
const LEAVING_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum SaveError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Read(#[from] Failure),
    #[error("another frontend is saving to the same directory")]
    Locked,
    #[error("this frontend is no longer the active one")]
    Left,
    #[error("a key is damaged: `tercet status` names it, and `tercet backup` can save the others")]
    Damaged,
    #[error("{0}; `tercet backup` can save it")]
    TooLarge(OpError),
}

impl Gateway {
    /// Returns the directory that this frontend saves to, or `None` if `snapshot-dir` is not set. With several
    /// shards, each frontend saves its own into a directory of its name. So in a shared `snapshot-dir`, a part of
    /// the keys replaces neither another part nor the whole.
    pub(super) fn save_dir(&self) -> Option<PathBuf> {
        let mut dir = self.config.snapshot_dir.clone()?;
        if self.coordinator.shards().is_some() {
            dir.push(format!("shards-of-{}", self.failover.own_name().replace('/', "_")));
        }
        Some(dir)
    }

    /// Returns the number of commands that this frontend has run since the last save, and that may have written. Scripts
    /// skip a save while it is 0, so it is at least 1 if the file may lack other writes, such as a predecessor's.
    pub(super) fn changes_since_save(&self) -> u64 {
        let (writes, saved) = (self.writes(), self.saving.history().saved_writes);
        let calls = saved.and_then(|saved| writes.calls.checked_sub(saved.calls)).unwrap_or(writes.calls);
        calls.max(u64::from(saved != Some(writes)))
    }

    fn writes(&self) -> Writes {
        let writing = self.table.entries().iter().filter(|entry| entry.may_write());
        let calls = writing.map(|entry| self.stats.command(entry.id).calls.load(Ordering::Relaxed)).sum();
        Writes { calls, offset: self.hub().replication_offset().get() }
    }

    /// Returns the reply to LASTSAVE: the Unix time of the last save, in seconds, or 0 if there was none.
    pub(super) fn last_save(&self) -> i64 {
        self.saving.history().saved_at
    }
}

/// A save that is under way. There is at most one. Dropping it records its outcome.
pub(super) struct Save {
    gateway: Arc<Gateway>,
    dir: PathBuf,
    /// [`Gateway::writes`] when this save began.
    writes: Writes,
    is_written: bool,
}

impl Save {
    /// Takes the right to run the gateway's only save. Fails if a save is under way. Without a directory it counts as
    /// a failed save, because some scripts ignore the reply and read INFO.
    pub(super) fn claim(gateway: &Arc<Gateway>) -> Result<Self, CommandError> {
        let (dir, mut history) = (gateway.save_dir(), gateway.saving.0.lock());
        let Some(dir) = dir else {
            history.has_failed = true;
            return Err(CommandError::text(NO_DIRECTORY));
        };
        if history.running_since.is_some() {
            return Err(CommandError::text("ERR Background save already in progress"));
        }
        history.running_since = Some(Instant::now());
        Ok(Self { gateway: gateway.clone(), dir, writes: gateway.writes(), is_written: false })
    }

    /// Writes the file. `begun` is told once the snapshot has its moment.
    pub(super) async fn run(mut self, begun: oneshot::Sender<()>) -> Result<(), SaveError> {
        let (result, dir) = (self.write(begun).await, self.dir.display());
        match &result {
            Ok(()) => tracing::info!(%dir, "saved a snapshot"),
            Err(error) => tracing::warn!(%dir, %error, "a snapshot could not be saved"),
        }
        self.is_written = result.is_ok();
        result
    }

    async fn write(&self, begun: oneshot::Sender<()>) -> Result<(), SaveError> {
        let (gateway, dir) = (self.gateway.clone(), self.dir.clone());
        gateway.coordinator.engine().claim_snapshot_dir().await?;
        let catalog = gateway.scripting.functions().catalog().await?;
        let (unfinished, mut writer) = on_thread(move || {
            let (unfinished, file) = Unfinished::create(dir)?;
            let mut writer = Writer::new(file)?;
            catalog.libraries.iter().try_for_each(|library| writer.library(&library.text))?;
            Ok((unfinished, writer))
        })
        .await?;
        let mut keys = SnapshotEncoder::for_file(&gateway.coordinator, true).await?;
        _ = begun.send(());
        while let Some(Chunk { bytes, version, lacks_a_key, .. }) = next_chunk(&gateway, &mut keys).await? {
            if lacks_a_key {
                return Err(SaveError::Damaged);
            }
            writer = on_thread(move || Ok(writer.items(&bytes, version).map(|()| writer)?)).await?;
        }
        on_thread(move || Ok(writer.finish().and_then(|()| unfinished.publish())?)).await
    }
}

impl Drop for Save {
    fn drop(&mut self) {
        let mut history = self.gateway.saving.0.lock();
        history.last_took = history.running_since.take().map(|since| since.elapsed());
        history.has_failed = !self.is_written;
        if self.is_written {
            // Scripts wait for LASTSAVE to change, so it does even within one second.
            history.saved_at = unix_seconds().max(history.saved_at + 1);
            (history.saves, history.saved_writes) = (history.saves + 1, Some(self.writes));
        }
    }
}

async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SaveError> + Send + 'static,
) -> Result<T, SaveError> {
    with_pages(work).await.map_err(Failure::from)?
}

/// Returns the next encoded chunk of the snapshot. It gives up if the frontend stops being the active one, because
/// its successor may need the directory.
async fn next_chunk(gateway: &Gateway, keys: &mut SnapshotEncoder) -> Result<Option<Chunk>, SaveError> {
    let left = async {
        while !gateway.failover.has_left() {
            tokio::time::sleep(LEAVING_CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = left => Err(SaveError::Left),
        chunk = keys.next_chunk() => chunk.map_err(|error| match error {
            SnapshotError::Op(error @ OpError::ValueTooLarge { .. }) => SaveError::TooLarge(error),
            error => error.into(),
        }),
    }
}

/// The file that is being written. It is removed unless it is published.
struct Unfinished {
    dir: PathBuf,
    /// The directory, locked against other frontends.
    lock: File,
}

impl Unfinished {
    fn create(dir: PathBuf) -> Result<(Self, File), SaveError> {
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        let lock = File::open(&dir)?;
        // Some network file systems have no locks.
        if matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(SaveError::Locked);
        }
        let path = dir.join(UNFINISHED_NAME);
        _ = fs::remove_file(&path);
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(path)?;
        Ok((Self { dir, lock }, file))
    }

    fn publish(self) -> io::Result<()> {
        fs::rename(self.dir.join(UNFINISHED_NAME), self.dir.join(FILE_NAME))?;
        self.lock.sync_all()
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        _ = fs::remove_file(self.dir.join(UNFINISHED_NAME));
    }
}
