//! A disk without a free byte: a file takes all that is left on a worker's small file system.
//!
//! PostgreSQL keeps working while it has WAL segments to reuse. Once they run out it cannot commit
//! and exits, and it cannot restart until space is freed.

use std::io::{ErrorKind, Write};
use std::path::PathBuf;

use anyhow::{Context, bail};
use async_trait::async_trait;
use rand::rngs::StdRng;

use super::{Fault, any_worker};
use crate::cluster::Cluster;

const CHUNK: usize = 1024 * 1024;
/// Switches to the next WAL segment. Writes a record first, since an empty segment is not switched.
const END_SEGMENT: &str = "SELECT pg_logical_emit_message(false, 'faults', ''), pg_switch_wal()";
/// The most WAL segments that the fault uses up. It is more than PostgreSQL keeps for reuse on a small disk.
const SEGMENTS_MAX: usize = 100;

struct Full {
    worker: String,
    /// Whether the fault leaves no room for the write-ahead log either.
    log: bool,
    ballast: Option<PathBuf>,
}

pub(super) fn disk(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    Box::new(Full { worker: any_worker(rng, workers), log: false, ballast: None })
}

pub(super) fn log(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    Box::new(Full { worker: any_worker(rng, workers), log: true, ballast: None })
}

/// Writes until there is no room.
fn fill(path: &std::path::Path) -> std::io::Result<()> {
    let mut file = std::fs::File::create(path)?;
    let chunk = vec![0; CHUNK];
    // Fill the remainder with smaller and smaller writes.
    for size in [CHUNK, 4096, 1] {
        loop {
            match file.write(&chunk[..size]) {
                Ok(n) if n > 0 => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() != ErrorKind::StorageFull => return Err(error),
                _ => break,
            }
        }
    }
    Ok(())
}

/// Makes PostgreSQL use up its spare WAL segments, until it exits because it cannot create one.
async fn use_up_segments(client: &tokio_postgres::Client) -> anyhow::Result<()> {
    for _ in 0..SEGMENTS_MAX {
        if client.batch_execute(END_SEGMENT).await.is_err() {
            return Ok(());
        }
    }
    bail!("PostgreSQL found room for {SEGMENTS_MAX} segments on a full disk")
}

#[async_trait(?Send)]
impl Fault for Full {
    fn says(&self) -> String {
        let what = if self.log { "disk and write-ahead log" } else { "disk" };
        format!("fill the {what} of {}", self.worker)
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let database = cluster.database(&self.worker)?;
        // PostgreSQL may refuse new sessions once its disk is full.
        let client = if self.log { Some(database.connect().await?) } else { None };
        let path = database.data.join("ballast");
        self.ballast = Some(path.clone());
        tokio::task::spawn_blocking(move || fill(&path)).await?.context("filling a disk")?;
        match client {
            Some(client) => use_up_segments(&client).await,
            None => Ok(()),
        }
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        if let Some(path) = self.ballast.take() {
            std::fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
        }
        // PostgreSQL ends if it cannot write its log.
        cluster.revive_machine(&self.worker).await
    }
}
