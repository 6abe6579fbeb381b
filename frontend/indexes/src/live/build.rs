//! Fills an index from the stored keys, while clients write.

use std::time::Duration;

use bytes::Bytes;
use tercet_commands::quoted;
use tercet_common::key::slot_of_prefix;
use tercet_common::{Content, Key, KeyFilter, ListedKey, PartitionId, Partitions};
use tercet_coordinator::engine::Fence;
use tercet_coordinator::hub::Hub;
use tercet_coordinator::hub::captures::Image;
use tercet_coordinator::{OpError, RowId};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep};

use super::batch_size::BatchSize;
use super::intake::Intake;
use super::state::Stage;
use super::{LiveIndex, Origin};

const PAGE_KEYS: usize = 10_000;

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Limits the batches that all builds are reading, so that clients' operations find room.
static READERS: Semaphore = Semaphore::const_new(4);

/// Some of the keys or their contents, and the progress once they are in the index.
type Part<T> = (Vec<T>, f64);

impl LiveIndex {
    pub(super) async fn build(&self, origin: Origin) -> Result<(), OpError> {
        let began = Instant::now();
        let fence = retry(self.coordinator.hub(), || self.coordinator.fence()).await?;
        if !matches!(origin, Origin::Created { skips_scan: true }) {
            let ((listed, to_read), (read, to_insert)) = (mpsc::channel(1), mpsc::channel(1));
            let (list, read) = (self.list(fence.clone(), listed), self.read(fence, to_read, read));
            tokio::try_join!(list, read, self.insert(to_insert))?;
        }
        let end = self.capture.end();
        self.change(false, move |state| state.stage = Stage::Built(end)).await?;
        tracing::info!(index = %quoted(self.definition.name()), took = ?began.elapsed(), "a search index is built");
        Ok(())
    }

    /// Repeats a step until only fenced replicas can have answered it.
    async fn fenced<T, F>(&self, fence: &mut Fence, step: impl Fn() -> F) -> Result<T, OpError>
    where
        F: Future<Output = Result<T, OpError>>,
    {
        loop {
            let output = retry(self.coordinator.hub(), &step).await?;
            if fence() {
                return Ok(output);
            }
            *fence = retry(self.coordinator.hub(), || self.coordinator.fence()).await?;
        }
    }

    async fn list(&self, mut fence: Fence, listed: mpsc::Sender<Part<ListedKey>>) -> Result<(), OpError> {
        let mut prefixes: Vec<Bytes> = self.definition.prefixes().to_vec();
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        // A damaged document is listed with another type.
        let types = [Some(self.definition.data_type()), Content::unreadable().data_type()];
        for (nth, prefix) in prefixes.iter().enumerate() {
            let only = slot_of_prefix(prefix).map(PartitionId::of_slot);
            let partitions = only.map_or(Partitions::ALL, |id| Partitions { first: id, last: id });
            let filter = KeyFilter { prefix: prefix.clone(), ..KeyFilter::default() };
            let mut next = Some(RowId::start_of(partitions.first));
            while let Some(from) = next.filter(|from| partitions.has(from.partition)) {
                let mut page = self
                    .fenced(&mut fence, || self.coordinator.keys(from, PAGE_KEYS, filter.clone()))
                    .await?;
                page.keys.retain(|listed| types.contains(&Some(listed.data_type)));
                let progress = (nth as f64 + share_before(from, partitions)) / prefixes.len() as f64;
                next = listed.send((page.keys, progress)).await.ok().and(page.next);
            }
        }
        Ok(())
    }

    async fn read(
        &self,
        mut fence: Fence,
        mut listed: mpsc::Receiver<Part<ListedKey>>,
        read: mpsc::Sender<Part<(Key, Image)>>,
    ) -> Result<(), OpError> {
        let mut size = BatchSize::new();
        while let Some((keys, progress)) = listed.recv().await {
            let mut rest = &keys[..];
            loop {
                let batch;
                (batch, rest) = rest.split_at(size.keys.min(rest.len()));
                let began = Instant::now();
                let images = self.fenced(&mut fence, || self.read_batch(batch)).await?;
                let bytes: usize = images.iter().flat_map(|(_, image)| image).map(Content::data_len).sum();
                size.adjust(batch.len(), bytes, began.elapsed());
                if read.send((images, progress)).await.is_err() {
                    return Ok(());
                }
                if rest.is_empty() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// The reads are linearizable, so each shows a durable version.
    async fn read_batch(&self, keys: &[ListedKey]) -> Result<Vec<(Key, Image)>, OpError> {
        let _permit = READERS.acquire().await;
        let reads = Vec::from_iter(
            keys.iter().map(|ListedKey { key, .. }| (key.clone(), self.coordinator.outline(key.clone()))),
        );
        let mut images = Vec::with_capacity(keys.len());
        for (key, read) in reads {
            let found = match read.await {
                // The whole batch may never fit into `operations-max`.
                Err(OpError::Busy(_)) => self.coordinator.outline(key.clone()).await,
                found => found,
            };
            let image = match found {
                Ok(Some(found)) => self.capture.image(&found.row.content),
                Ok(None) => Some(Content::Tombstone),
                // Settling takes these over, so that the others need not be read again.
                Err(OpError::Damaged | OpError::Abstained) => None,
                Err(error) => return Err(error),
            };
            images.push((key, image));
        }
        Ok(images)
    }

    async fn insert(&self, mut read: mpsc::Receiver<Part<(Key, Image)>>) -> Result<(), OpError> {
        while let Some((images, reached)) = read.recv().await {
            let mut intake = Intake::new(&self.definition, images);
            while !intake.is_done() {
                let (entries, is_long) = intake.next_slice().await;
                self.change(is_long, move |state| {
                    entries.into_iter().for_each(|(key, entry)| state.apply_scanned(key, entry));
                })
                .await?;
            }
            self.change(false, move |state| {
                if let Stage::Building { progress, .. } = &mut state.stage {
                    *progress = reached;
                }
            })
            .await?;
        }
        Ok(())
    }
}

/// The share of these partitions' keys that a listing shows before `place`.
fn share_before(place: RowId, partitions: Partitions) -> f64 {
    let whole = f64::from(place.partition.get() - partitions.first.get());
    (whole + f64::from(place.hash.0[0]) / 256.0) / partitions.count() as f64
}

/// Tries until it succeeds or the tenure ends. Searches time out by themselves meanwhile.
async fn retry<T, F: Future<Output = Result<T, OpError>>>(
    hub: &Hub,
    attempt: impl Fn() -> F,
) -> Result<T, OpError> {
    let mut pause = PAUSE_MIN;
    loop {
        match attempt().await {
            moving @ Err(OpError::MOVING) => return moving,
            outcome => {
                if let Some(done) = hub.background().note("building a search index", outcome) {
                    return Ok(done);
                }
            }
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(pause + pause / 2);
    }
}
