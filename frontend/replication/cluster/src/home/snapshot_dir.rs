//! Claims `snapshot-dir`, so that no copy of the store replaces its `dump.rdb`.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tercet_home::{Claim, Denial, Found, RENEWAL_INTERVAL, Refusal};
use tercet_os::thread::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{HomeKeeper, RETRY_AFTER};

const CLAIM_FILE: &str = ".tercet-claim";
/// The longest time for which a save waits to learn whether the store is a copy. That takes a few seconds, unless the
/// record cannot be stored.
const DECISION_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads the claim of a directory. A damaged one counts as missing.
fn read_claim(dir: &Path) -> io::Result<Option<Claim>> {
    match fs::read(dir.join(CLAIM_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => Ok(serde_json::from_slice(&read?).ok()),
    }
}

/// Whether a save has written to the directory, for all keys or for some shards.
fn has_snapshot(dir: &Path) -> bool {
    let mut names = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.any(|name| name == "dump.rdb" || name.as_encoded_bytes().starts_with(b"shards-of-"))
}

fn write_claim(dir: &Path, claim: &Claim) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let bytes = serde_json::to_vec(claim)?;
    tercet_os::file::replace(&dir.join(CLAIM_FILE), 0o600, |mut file| io::Write::write_all(&mut file, &bytes))
}

impl HomeKeeper {
    /// Returns `snapshot-dir`, unless it is copied along with the databases and so needs no claim.
    pub(super) fn snapshot_dir(&self) -> Option<PathBuf> {
        let config = &self.context.config;
        config.snapshot_dir.clone().filter(|_| !config.is_snapshot_dir_private)
    }

    /// Returns the refusal of `snapshot-dir`, if the last attempt to claim it has met one.
    pub(crate) fn snapshot_dir_refusal(&self) -> Option<Refusal> {
        *self.refusal.lock()
    }

    /// Renews the claim of `snapshot-dir`, for as long as it is polled. Returns at once if there is nothing to claim.
    pub(crate) async fn keep_snapshot_dir(&self) {
        let Some(dir) = self.snapshot_dir() else { return };
        loop {
            // A directory that cannot be used fails the next save, which reports the error.
            _ = self.try_to_claim(&dir).await;
            tercet_os::beat::sleep(RENEWAL_INTERVAL).await;
        }
    }

    /// See [`tercet_coordinator::engine::Admin::claim_snapshot_dir`].
    pub(crate) async fn claim_snapshot_dir(&self) -> io::Result<()> {
        let (Some(dir), began) = (self.snapshot_dir(), Instant::now()) else { return Ok(()) };
        loop {
            match self.try_to_claim(&dir).await? {
                Ok(()) => return Ok(()),
                Err(Denial::Undecided) if began.elapsed() < DECISION_TIMEOUT => sleep(RETRY_AFTER).await,
                Err(denial) => {
                    return Err(io::Error::other(format!("`snapshot-dir` is left alone, as {denial}")));
                }
            }
        }
    }

    async fn try_to_claim(&self, dir: &Path) -> io::Result<Result<(), Denial>> {
        let path = dir.to_owned();
        let read = spawn_blocking(move || read_claim(&path).map(|claim| (claim, has_snapshot(&path))));
        let (earlier, has_snapshot) = read.await.map_err(io::Error::other)??;
        // If a script has emptied the directory, a copy must not get there before the owner's next renewal.
        if let (None, Some(refusal)) = (&earlier, self.snapshot_dir_refusal()) {
            return Ok(Err(Denial::Refused(refusal)));
        }
        let found = match &earlier {
            Some(claim) => Found::Claim(claim),
            None if has_snapshot => Found::Unclaimed { renewed_at: None },
            None => Found::Nothing,
        };
        let claimant = self.claimant().await;
        let claimed =
            claimant.and_then(|claimant| claimant.map(|it| it.claim(found, Duration::ZERO)).transpose());
        *self.refusal.lock() = if let Err(Denial::Refused(refusal)) = claimed { Some(refusal) } else { None };
        match claimed {
            Ok(Some(claim)) if earlier.is_none_or(|earlier| claim.is_due_after(&earlier, Duration::ZERO)) => {
                let path = dir.to_owned();
                spawn_blocking(move || write_claim(&path, &claim)).await.map_err(io::Error::other)?.map(Ok)
            }
            claimed => Ok(claimed.map(drop)),
        }
    }
}
