//! A disk that returns other bytes than were written: in the tables, indexes and TOAST of one worker.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use async_trait::async_trait;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::{Fault, any_worker};
use crate::cluster::Cluster;

/// The time limit for repairing corruption, enough to rebuild the worker and for several scrubs. Each takes minutes,
/// because it yields to the load.
const REPAIR_DEADLINE: Duration = Duration::from_mins(20);
const SCRUB_PAUSE: Duration = Duration::from_secs(1);
const PLACES_MAX: usize = 4;
/// The lengths of the ranges that are overwritten, from one byte to a page of PostgreSQL.
const LENGTHS: [u64; 4] = [1, 16, 512, 8192];

const RELATIONS: &str = "
    WITH tables AS (
        SELECT unnest(ARRAY[oid, reltoastrelid]) AS id, relname FROM pg_class
        WHERE relnamespace = 'tercet'::regnamespace AND relkind = 'r'
    ), relations AS (
        SELECT * FROM tables UNION SELECT indexrelid, relname FROM pg_index JOIN tables ON indrelid = id
    )
    SELECT format('%s (%s)', id::regclass, relname), pg_relation_filepath(id)
    FROM relations WHERE id <> 0 ORDER BY relname, id";

struct Corrupt {
    worker: String,
    /// Whether the fault also kills the worker. Otherwise it keeps running, with what it has in memory.
    kills_worker: bool,
    rng: StdRng,
    /// A description of each damaged place, filled in when the fault is injected.
    places: Vec<String>,
}

struct Relation {
    name: String,
    file: PathBuf,
    bytes: u64,
}

pub(super) fn files(rng: &mut StdRng, workers: &[String]) -> Box<dyn Fault> {
    let (worker, kills_worker) = (any_worker(rng, workers), rng.random());
    Box::new(Corrupt { worker, kills_worker, rng: StdRng::from_rng(rng), places: Vec::new() })
}

impl Corrupt {
    /// Overwrites a random range in one of the relations. Half of the places are drawn by size, so that neither the
    /// data nor the small tables are spared.
    fn damage_one(&mut self, relations: &[Relation]) -> anyhow::Result<()> {
        let by_size = self.rng.random();
        let weight = |it: &Relation| if by_size { it.bytes } else { it.bytes.min(1) };
        let Relation { name, file, bytes } = relations.choose_weighted(&mut self.rng, weight)?;
        let offset = self.rng.random_range(0..*bytes);
        let length = LENGTHS[self.rng.random_range(0..LENGTHS.len())].min(bytes - offset);
        self.places.push(format!("{length} at {offset} of {name}"));
        overwrite(file, offset, length, &mut self.rng).with_context(|| file.display().to_string())
    }
}

/// Changes every byte in a range of a file to another random value.
fn overwrite(path: &Path, offset: u64, length: u64, rng: &mut StdRng) -> std::io::Result<()> {
    let (file, mut bytes) = (File::options().read(true).write(true).open(path)?, vec![0; length as usize]);
    file.read_exact_at(&mut bytes, offset)?;
    bytes.iter_mut().for_each(|byte| *byte ^= rng.random_range(1..=u8::MAX));
    file.write_all_at(&bytes, offset)
}

#[async_trait(?Send)]
impl Fault for Corrupt {
    fn says(&self) -> String {
        let state = if self.kills_worker { "is killed" } else { "keeps running" };
        let places = String::from_iter(self.places.iter().map(|place| format!("; {place}")));
        format!("overwrite bytes in the database of {}, which {state}{places}", self.worker)
    }

    async fn inject(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let database = cluster.database(&self.worker)?.clone();
        let rows = database.connect().await?.query(RELATIONS, &[]).await?;
        if self.kills_worker {
            cluster.kill(&self.worker).await?;
        }
        // After a crash, PostgreSQL would restore most pages from its write-ahead log.
        cluster.stop(&format!("{}-db", self.worker)).await?;
        let relations = Vec::from_iter(rows.iter().filter_map(|row| {
            let file = database.data.join(row.get::<_, &str>(1));
            // A table that was truncated meanwhile has another file.
            Some(Relation { name: row.get(0), bytes: file.metadata().ok()?.len(), file })
        }));
        for _ in 0..self.rng.random_range(1..=PLACES_MAX) {
            self.damage_one(&relations)?;
        }
        // The worker may exit on the damage. Healing starts it again.
        let _ = cluster.revive_machine(&self.worker).await;
        Ok(())
    }

    async fn heal(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            let flaw = match cluster.revive_machine(&self.worker).await {
                Ok(()) => cluster.flaw().await,
                Err(error) => Some(format!("{error:#}")),
            };
            let scrub = cluster.up.output(&["scrub"]).await?;
            match scrub.status.code() {
                // A scrub says nothing about a worker that was outside the ring.
                Some(0) if flaw.is_none() => return Ok(()),
                Some(0 | 1 | 3) => {
                    ensure!(begun.elapsed() < REPAIR_DEADLINE, "not repaired: {flaw:?}, {scrub:?}")
                }
                _ => bail!("tercet scrub: {scrub:?}"),
            }
            tokio::time::sleep(SCRUB_PAUSE).await;
        }
    }
}
