//! Queues and answers scans: the sync requests that only read a partition, or that concern the worker as a whole.
//!
//! The driver takes a [`ScanJob`] from [`Replica::next_scan`], runs it on the store, and gives the [`ScanResult`] to
//! [`Replica::on_scan`]. The replica records any damage that the scan found, and adds the partition's state to digests
//! and summaries.

use std::collections::VecDeque;

use hashbrown::HashMap;
use tercet_common::damage::Holes;
use tercet_common::sync::{Changes, Digest, DigestEntry, PartitionState, PeerProgress, Summary};
use tercet_common::{KeyHash, PartitionId, Refusal, ReplicaReply, Row, SyncReply};

use super::{Replica, Ticket};
use crate::store::{DigestRange, ScrubShare, StoreError, Stretch};

/// Identifies a running scan, from [`Replica::next_scan`] until its outcome is given to [`Replica::on_scan`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ScanId(u64);

/// The work that the driver must do on the store for one scan. Each variant names the [`ScanResult`] that answers it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScanJob {
    /// List the hashes and ballots of up to `limit` rows, starting at `from`, with `Store::digest`. The answer is
    /// [`ScanResult::Stretch`].
    Digest { partition: PartitionId, from: KeyHash, limit: usize },
    /// Compute a checksum of the rows starting at `from`, by reading as many digests as [`super::SummaryFold`] asks
    /// for. The answer is [`ScanResult::Summed`].
    Summary { partition: PartitionId, from: KeyHash },
    /// Look up the ballots of the rows with these hashes, with `Store::look`. The answer is [`ScanResult::Present`].
    Look { partition: PartitionId, hashes: Vec<KeyHash> },
    /// Read the whole rows with these hashes, with `Store::read`. The answer is [`ScanResult::Rows`].
    Fetch { partition: PartitionId, hashes: Vec<KeyHash> },
    /// Check these rows and the pieces of their large values for damage, with `Store::read` and `Store::read_piece`.
    /// The answer is [`ScanResult::Stretch`].
    Verify { partition: PartitionId, hashes: Vec<KeyHash> },
    /// Check one partition's share of the database's files, with `Store::check_files`. The answer is
    /// [`ScanResult::Checked`].
    CheckFiles(ScrubShare),
    /// Read the worker's journal after the position `since`, with `Store::changes`. The answer is
    /// [`ScanResult::Changed`].
    Changes { since: u64, limit: usize },
    /// Store the worker's peer progress, with `Store::remember`. The answer is [`ScanResult::Remembered`].
    Remember { memory: PeerProgress },
    /// Load the worker's peer progress, with `Store::recall`. The answer is [`ScanResult::Recalled`].
    Recall,
}

#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "lives for one call")]
pub enum ScanResult {
    Stretch(Stretch),
    /// The checksum and row counts of a range of a partition, as [`super::SummaryFold::finish`] returns them.
    Summed(Summary),
    Present(Vec<DigestEntry>),
    /// The fetched rows, in the order of the requested hashes, with `None` where there is no row. The list may end
    /// early, but must cover at least the first hash.
    Rows(Vec<Option<Row>>),
    Checked,
    Changed(Changes),
    Remembered,
    Recalled(PeerProgress),
}

/// An accepted sync request that has yet to run as a scan. Its `weight`, in bytes, counts against the limit on pending
/// sync requests.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) ticket: Ticket,
    pub(super) weight: usize,
    pub(super) job: ScanJob,
}

/// The scans that wait for no promise or write any more.
///
/// Invariant: a running scan is kept with the holes that its partition had when it began. The reply reports these rather
/// than the current ones, because the scan may have read the rows before the holes were filled.
#[derive(Default)]
pub(super) struct Scans {
    ready: VecDeque<Scan>,
    running: HashMap<ScanId, (Scan, Holes)>,
}

impl Scans {
    pub(super) fn push(&mut self, scan: Scan) {
        self.ready.push_back(scan);
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }
}

impl Replica {
    /// Takes the next scan for the driver to run on the store, or returns `None` if none may start. Several scans may
    /// run at once. Call [`Self::on_scan`] when the scan has ended.
    pub fn next_scan(&mut self) -> Option<(ScanId, ScanJob)> {
        if !self.work().scan {
            return None;
        }
        let scan = self.scans.ready.pop_front()?;
        let holes = match scan.job {
            ScanJob::Digest { partition, .. }
            | ScanJob::Look { partition, .. }
            | ScanJob::Verify { partition, .. } => self.holes(partition).clone(),
            _ => Holes::default(),
        };
        let (id, job) = (ScanId(self.next_id()), scan.job.clone());
        self.scans.running.insert(id, (scan, holes));
        Some((id, job))
    }

    /// Takes the next scan like [`Self::next_scan`], but only if it is a digest of at most `rows_max` rows.
    pub fn next_digest(&mut self, rows_max: usize) -> Option<(ScanId, DigestRange)> {
        let ScanJob::Digest { partition, from, limit } = self.scans.ready.front()?.job else { return None };
        let (id, _) = (limit <= rows_max).then(|| self.next_scan())??;
        Some((id, DigestRange { partition, from, limit }))
    }

    pub fn on_scan(&mut self, id: ScanId, outcome: Result<ScanResult, StoreError>) {
        let Some((Scan { ticket, weight, job }, holes)) = self.scans.running.remove(&id) else { return };
        self.lose_if_needed(&outcome);
        let is_write = matches!(job, ScanJob::Remember { .. });
        let reply = match outcome {
            // Results read from a store that has been lost since may be out of date.
            Ok(result) if self.is_open() => self.scanned(job, result, holes),
            Ok(ScanResult::Remembered) if is_write => Some(SyncReply::Done),
            Err(StoreError::Damaged(damaged)) => {
                damaged.into_iter().for_each(|(row_id, damage)| self.found(row_id, damage));
                return self.end_sync_job(ticket, weight, ReplicaReply::Refused(Refusal::Damaged));
            }
            _ => None,
        };
        let reply = match reply {
            Some(reply) => ReplicaReply::Synced(Box::new(reply)),
            // The peer progress may have been stored despite the error.
            None if is_write => ReplicaReply::Unknown,
            None => ReplicaReply::Refused(Refusal::Unavailable),
        };
        self.end_sync_job(ticket, weight, reply);
    }

    /// Builds the reply to a finished scan, and records any damage that it found. Returns `None` if the result does not
    /// match the job.
    fn scanned(&mut self, job: ScanJob, result: ScanResult, holes: Holes) -> Option<SyncReply> {
        Some(match (job, result) {
            (ScanJob::Digest { partition: id, from, .. }, ScanResult::Stretch(Stretch { entries, next })) => {
                self.partition_mut(id).forget_deleted(from, next, &entries);
                self.digested(id, entries, next, holes)
            }
            (ScanJob::Verify { partition: id, .. }, ScanResult::Stretch(Stretch { entries, next })) => {
                self.digested(id, entries, next, holes)
            }
            (ScanJob::Look { partition: id, hashes }, ScanResult::Present(entries)) => {
                self.cache.remove_vanished(id, &hashes, &entries);
                self.digested(id, entries, None, holes)
            }
            (ScanJob::CheckFiles(_), ScanResult::Checked) => SyncReply::Done,
            (ScanJob::Summary { partition: id, .. }, ScanResult::Summed(summary)) => {
                SyncReply::Summed(Summary { state: self.partitions[id.index()].state(), ..summary })
            }
            (ScanJob::Fetch { partition: id, hashes }, ScanResult::Rows(mut rows)) => {
                if rows.len() > hashes.len() || (rows.is_empty() && !hashes.is_empty()) {
                    return None;
                }
                let flush = self.partitions[id.index()].flush;
                for row in &mut rows {
                    row.take_if(|row| row.is_flushed_by(flush));
                }
                SyncReply::Rows(rows)
            }
            (ScanJob::Changes { .. }, ScanResult::Changed(changes)) => SyncReply::Changed(changes),
            (ScanJob::Remember { .. }, ScanResult::Remembered) => SyncReply::Done,
            (ScanJob::Recall, ScanResult::Recalled(memory)) => SyncReply::Remembered(memory),
            _ => return None,
        })
    }

    fn digested(
        &mut self,
        id: PartitionId,
        mut entries: Vec<DigestEntry>,
        next: Option<KeyHash>,
        holes: Holes,
    ) -> SyncReply {
        let partition = &self.partitions[id.index()];
        let state = PartitionState { holes, ..partition.state() };
        for entry in entries.iter_mut().filter(|entry| partition.is_impossible(entry.ballot)) {
            *entry = DigestEntry::damaged(entry.hash);
        }
        self.examined(id, &entries);
        SyncReply::Digested(Digest { state, entries, next })
    }

    pub(super) fn refuse_waiting_scans(&mut self) {
        for Scan { ticket, weight, .. } in std::mem::take(&mut self.scans.ready) {
            self.end_sync_job(ticket, weight, ReplicaReply::Refused(Refusal::Unavailable));
        }
    }
}
