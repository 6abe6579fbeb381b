//! Carries out the replica's scan jobs by making the matching calls to the store.

use tercet_common::sync::SUMMARY_ROWS_MAX;

use super::verify;
use crate::replica::{Replica, ScanId, ScanJob, ScanResult, SummaryFold};
use crate::store::{DigestRange, Store, StoreError};

/// The scans that one task runs next.
pub(super) enum Next {
    /// Digests that have waited together, and share one call to the store.
    Digests(Vec<ScanId>, Vec<DigestRange>),
    Other(ScanId, ScanJob),
}

impl Next {
    pub(super) fn take(replica: &mut Replica) -> Option<Self> {
        let (mut ids, mut ranges, mut rows_left) = (Vec::new(), Vec::new(), SUMMARY_ROWS_MAX);
        while let Some((id, range)) = replica.next_digest(rows_left) {
            rows_left -= range.limit;
            ids.push(id);
            ranges.push(range);
        }
        match ids.is_empty() {
            true => replica.next_scan().map(|(id, job)| Self::Other(id, job)),
            false => Some(Self::Digests(ids, ranges)),
        }
    }

    pub(super) async fn run(self, store: &dyn Store) -> Vec<(ScanId, Result<ScanResult, StoreError>)> {
        match self {
            Self::Digests(ids, ranges) => match store.digests(ranges).await {
                Ok(stretches) => {
                    assert_eq!(stretches.len(), ids.len(), "each range has one stretch");
                    ids.into_iter().zip(stretches.into_iter().map(ScanResult::Stretch).map(Ok)).collect()
                }
                Err(error) => ids.into_iter().map(|id| (id, Err(error.clone()))).collect(),
            },
            Self::Other(id, job) => vec![(id, run(store, job).await)],
        }
    }
}

/// Runs one scan against the store. The simulation uses it too.
pub async fn run(store: &dyn Store, job: ScanJob) -> Result<ScanResult, StoreError> {
    Ok(match job {
        ScanJob::Digest { partition, from, limit } => {
            ScanResult::Stretch(store.digest(partition, from, limit).await?)
        }
        ScanJob::Summary { partition, from } => {
            let mut fold = SummaryFold::new(from);
            while let Some((from, limit)) = fold.wants() {
                fold.add(&store.digest(partition, from, limit).await?);
            }
            ScanResult::Summed(fold.finish())
        }
        ScanJob::Look { partition, hashes } => ScanResult::Present(store.look(partition, hashes).await?),
        ScanJob::Fetch { partition, hashes } => {
            let keys = hashes.into_iter().map(|hash| (partition, hash)).collect();
            ScanResult::Rows(store.read(keys).await?)
        }
        ScanJob::Verify { partition, hashes } => {
            ScanResult::Stretch(verify::rows(store, partition, hashes).await?)
        }
        ScanJob::CheckFiles(share) => {
            store.check_files(share).await?;
            ScanResult::Checked
        }
        ScanJob::Changes { since, limit } => ScanResult::Changed(store.changes(since, limit).await?),
        ScanJob::Remember { memory } => {
            store.remember(memory).await?;
            ScanResult::Remembered
        }
        ScanJob::Recall => ScanResult::Recalled(store.recall().await?),
    })
}
