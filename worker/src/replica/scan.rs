//! Scans: sync jobs that only read, or that concern the worker as a whole.

use std::collections::VecDeque;

use tercet_common::damage::Holes;
use tercet_common::sync::{Changes, Digest, DigestEntry, PartitionState, PeerProgress, Summary};
use tercet_common::{KeyHash, PartitionId, Refusal, ReplicaReply, Row, SyncReply};

use super::{Replica, Ticket};
use crate::store::{Share, StoreError, Stretch};

/// Names a scan between [`Replica::next_scan`] and [`Replica::on_scan`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ScanId(u64);

/// A request to the store; each says which [`ScanResult`] answers it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScanJob {
    /// `Store::digest` → [`ScanResult::Stretch`]
    Digest { partition: PartitionId, from: KeyHash, limit: usize },
    /// As many digests as [`super::SummaryFold`] wants → [`ScanResult::Summed`]
    Summary { partition: PartitionId, from: KeyHash },
    /// `Store::look` → [`ScanResult::Present`]
    Look { partition: PartitionId, hashes: Vec<KeyHash> },
    /// `Store::read` → [`ScanResult::Rows`]
    Fetch { partition: PartitionId, hashes: Vec<KeyHash> },
    /// `Store::read` and `Store::read_piece` → [`ScanResult::Stretch`]
    Verify { partition: PartitionId, hashes: Vec<KeyHash> },
    /// `Store::check_files` → [`ScanResult::Checked`]
    CheckFiles(Share),
    /// `Store::changes` → [`ScanResult::Changed`]
    Changes { since: u64, limit: usize },
    /// `Store::remember` → [`ScanResult::Remembered`]
    Remember { memory: PeerProgress },
    /// `Store::recall` → [`ScanResult::Recalled`]
    Recall,
}

#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "lives for one call")]
pub enum ScanResult {
    Stretch(Stretch),
    /// From [`super::SummaryFold::finish`].
    Summed(Summary),
    Present(Vec<DigestEntry>),
    /// The rows for a non-empty prefix of the hashes, in order.
    Rows(Vec<Option<Row>>),
    Checked,
    Changed(Changes),
    Remembered,
    Recalled(PeerProgress),
}

/// An accepted sync job that scans.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) ticket: Ticket,
    pub(super) weight: usize,
    pub(super) job: ScanJob,
}

#[derive(Debug, Default)]
pub(super) struct ScanQueue {
    waiting: VecDeque<Scan>,
}

impl ScanQueue {
    pub(super) fn push(&mut self, scan: Scan) {
        self.waiting.push_back(scan);
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.waiting.is_empty()
    }
}

/// The state needed to answer a running scan.
#[derive(Debug)]
pub(super) struct Scanning {
    ticket: Ticket,
    weight: usize,
    about: About,
    /// Of its partition when it began: it may show what was there before they were filled.
    holes: Holes,
}

#[derive(Debug)]
enum About {
    /// With its first hash.
    Digest(PartitionId, KeyHash),
    Verify(PartitionId),
    CheckFiles,
    Summary(PartitionId),
    Look(PartitionId, Vec<KeyHash>),
    /// With the number of hashes.
    Fetch(PartitionId, usize),
    Changes,
    Remember,
    Recall,
}

impl Replica {
    /// The next scan; `None` when none waits. Several may be under way. Call [`Self::on_scan`] when
    /// it has ended.
    pub fn next_scan(&mut self) -> Option<(ScanId, ScanJob)> {
        if !self.work().scan {
            return None;
        }
        let Scan { ticket, weight, job } = self.scans.waiting.pop_front()?;
        let about = match &job {
            ScanJob::Digest { partition, from, .. } => About::Digest(*partition, *from),
            ScanJob::Verify { partition, .. } => About::Verify(*partition),
            ScanJob::CheckFiles(_) => About::CheckFiles,
            ScanJob::Summary { partition, .. } => About::Summary(*partition),
            ScanJob::Look { partition, hashes } => About::Look(*partition, hashes.clone()),
            ScanJob::Fetch { partition, hashes } => About::Fetch(*partition, hashes.len()),
            ScanJob::Changes { .. } => About::Changes,
            ScanJob::Remember { .. } => About::Remember,
            ScanJob::Recall => About::Recall,
        };
        let holes = match about {
            About::Digest(id, _) | About::Look(id, _) | About::Verify(id) => self.holes(id).clone(),
            _ => Holes::default(),
        };
        let id = ScanId(self.next_id());
        self.scanning.insert(id, Scanning { ticket, weight, about, holes });
        Some((id, job))
    }

    pub fn on_scan(&mut self, id: ScanId, outcome: Result<ScanResult, StoreError>) {
        let Some(Scanning { ticket, weight, about, holes }) = self.scanning.remove(&id) else { return };
        if outcome.as_ref().is_err_and(StoreError::needs_reopening) {
            self.lose();
        }
        let reply = match outcome {
            // Results read from a store that has been lost since may be out of date.
            Ok(result) if self.is_open() => self.scanned(&about, result, holes),
            Ok(ScanResult::Remembered) if matches!(about, About::Remember) => Some(SyncReply::Done),
            Err(StoreError::Damaged(damaged)) => {
                damaged.into_iter().for_each(|(row_id, damage)| self.found(row_id, damage));
                return self.end_sync_job(ticket, weight, ReplicaReply::Refused(Refusal::Damaged));
            }
            _ => None,
        };
        match (reply, about) {
            (Some(reply), _) => self.synced(ticket, weight, reply),
            // The notes may have been stored.
            (None, About::Remember) => self.end_sync_job(ticket, weight, ReplicaReply::Unknown),
            (None, _) => self.refuse_scan(ticket, weight),
        }
    }

    /// Builds the reply; `None` if the result does not match the job.
    fn scanned(&mut self, about: &About, result: ScanResult, holes: Holes) -> Option<SyncReply> {
        Some(match (about, result) {
            (About::Digest(id, from), ScanResult::Stretch(Stretch { entries, next })) => {
                self.forget_deleted(*id, *from, next, &entries);
                self.digested(*id, entries, next, holes)
            }
            (About::Verify(id), ScanResult::Stretch(Stretch { entries, next })) => {
                self.digested(*id, entries, next, holes)
            }
            (About::Look(id, asked), ScanResult::Present(entries)) => {
                self.uncache_vanished(*id, asked, &entries);
                self.digested(*id, entries, None, holes)
            }
            (About::CheckFiles, ScanResult::Checked) => SyncReply::Done,
            (About::Summary(id), ScanResult::Summed(summary)) => {
                SyncReply::Summed(Summary { state: self.state(*id), ..summary })
            }
            (About::Fetch(id, asked), ScanResult::Rows(mut rows)) => {
                if rows.len() > *asked || (rows.is_empty() && *asked > 0) {
                    return None;
                }
                let flush = self.partitions[id.index()].flush;
                for row in &mut rows {
                    row.take_if(|row| row.is_flushed_by(flush));
                }
                SyncReply::Rows(rows)
            }
            (About::Changes, ScanResult::Changed(changes)) => SyncReply::Changed(changes),
            (About::Remember, ScanResult::Remembered) => SyncReply::Done,
            (About::Recall, ScanResult::Recalled(memory)) => SyncReply::Remembered(memory),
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
        for entry in
            entries.iter_mut().filter(|entry| self.partitions[id.index()].is_impossible(entry.ballot))
        {
            *entry = DigestEntry::damaged(entry.hash);
        }
        self.examined(id, &entries);
        SyncReply::Digested(Digest { state: PartitionState { holes, ..self.state(id) }, entries, next })
    }

    /// Call this after the scan, so that the GC threshold covers any tombstone collected during it.
    fn state(&self, id: PartitionId) -> PartitionState {
        let partition = &self.partitions[id.index()];
        PartitionState {
            flush: partition.flush,
            flush_clock: partition.flush_clock.clone(),
            gc_threshold: partition.durable_gc_threshold,
            vector: partition.vector.clone(),
            highest: partition.highest,
            holes: partition.holes.clone(),
        }
    }

    pub(super) fn refuse_scan(&mut self, ticket: Ticket, weight: usize) {
        self.end_sync_job(ticket, weight, ReplicaReply::Refused(Refusal::Unavailable));
    }

    pub(super) fn refuse_waiting_scans(&mut self) {
        for Scan { ticket, weight, .. } in std::mem::take(&mut self.scans.waiting) {
            self.refuse_scan(ticket, weight);
        }
    }
}
