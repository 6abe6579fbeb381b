//! Reads of committed state: from the cache, or from the database in batches.

use std::sync::Arc;

use tercet_common::message::Held;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Epoch, Key, KeyHash, PartitionId, Refusal, ReplicaReply, Row};

use super::commit::Floor;
use super::reads::{Asker, Began, LookUp};
use super::{Replica, RowId, Ticket};
use crate::store::StoreError;

/// Names a batch of look-ups between [`Replica::next_read`] and [`Replica::on_read`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ReadId(u64);

/// A reader's request.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    /// The epoch in which it was admitted.
    pub(super) epoch: Epoch,
    pub(super) key: Key,
    pub(super) digest: bool,
}

impl Replica {
    pub(super) fn look_up(&mut self, ticket: Ticket, row_id: RowId, wanted: Wanted) {
        if let Some(row) = self.cache.get(&row_id) {
            let row = row.clone();
            self.cache_hits += 1;
            self.answer_version(ticket, row_id, &wanted, row.as_deref());
        } else if self.reads.len() >= self.limits.queue_len_max {
            self.answer(ticket, ReplicaReply::Refused(Refusal::Busy));
        } else {
            self.cache_misses += 1;
            self.reads.push(row_id, Asker::Reader { ticket, wanted });
        }
    }

    fn answer_version(&mut self, ticket: Ticket, row_id: RowId, wanted: &Wanted, row: Option<&Row>) {
        let partition = self.partition(row_id);
        let flush = partition.flush_of(wanted.key.database());
        let reply = match row.filter(|row| !partition.hides(row_id.hash, row.ballot)) {
            // The read was admitted in an earlier epoch, and the worker has since become a newcomer
            // that must hide its old rows.
            _ if partition.copying.is_some_and(|copying| wanted.epoch < copying.since) => {
                ReplicaReply::Refused(Refusal::Epoch { current: partition.promise.epoch })
            }
            Some(row) if row.key != wanted.key => ReplicaReply::Refused(Refusal::KeyCollision),
            Some(row) if row.ballot > flush => {
                let ballot = row.ballot;
                ReplicaReply::Version(Box::new(Held {
                    ballot,
                    row: (!wanted.digest).then(|| row.outlined()),
                    floor: Ballot::ZERO,
                }))
            }
            // Absent, or flushed: a tombstone at the flush.
            _ => ReplicaReply::Version(Box::new(Held { ballot: flush, row: None, floor: partition.floor })),
        };
        self.answer(ticket, reply);
    }

    /// The next batch of keys to read, in any order; `None` when no one waits. Call
    /// [`Self::on_read`] when it has ended.
    pub fn next_read(&mut self) -> Option<(ReadId, Vec<(PartitionId, KeyHash)>)> {
        if !self.work().read {
            return None;
        }
        let partitions = &self.partitions;
        let look_ups = self.reads.take(|row_id| {
            let partition = &partitions[row_id.partition.index()];
            Began { commits_ended: partition.commits_ended, copying: partition.copying }
        });
        let keys = look_ups.iter().map(|look_up| (look_up.row_id.partition, look_up.row_id.hash)).collect();
        let id = ReadId(self.next_id());
        self.looking_up.insert(id, look_ups);
        Some((id, keys))
    }

    /// Takes the rows, in the order of the keys. If there are fewer rows, the remaining keys are
    /// read again.
    pub fn on_read(&mut self, id: ReadId, outcome: Result<Vec<Option<Row>>, StoreError>) {
        let Some(mut look_ups) = self.looking_up.remove(&id) else { return };
        if let Err(StoreError::Unreachable(_) | StoreError::Refused(_)) = outcome {
            self.lose();
        }
        // Rows read from a store that has been lost since may be out of date.
        let rows = outcome.ok().filter(|rows| self.is_open() && (1..=look_ups.len()).contains(&rows.len()));
        let Some(rows) = rows else {
            for asker in look_ups.into_iter().flat_map(|look_up| look_up.askers) {
                self.refuse_asker(asker, Refusal::Unavailable);
            }
            return;
        };
        self.reads.put_back(look_ups.split_off(rows.len()));
        let bytes = rows.iter().flatten().map(Row::weight).sum();
        self.reads.brought(bytes);
        for (LookUp { row_id, askers, began }, row) in look_ups.into_iter().zip(rows) {
            // Use the copy's progress from when the read began: the copy may have replaced the row
            // since.
            let hid =
                |row: &&Row| began.copying.is_some_and(|copying| copying.hides(row_id.hash, row.ballot));
            let shown = row.as_ref().filter(|row| !hid(row));
            for asker in askers {
                match asker {
                    Asker::Reader { ticket, wanted } => self.answer_version(ticket, row_id, &wanted, shown),
                    Asker::FloorCheck { writer, row: put } => {
                        match self.check_floor(row_id, &put, row.as_ref()) {
                            Floor::Write => self.queue_write(row_id, put, writer),
                            Floor::Answer(reply) => {
                                self.end_write(writer, reply);
                                self.release(row_id.partition);
                            }
                        }
                    }
                }
            }
            // A commit that ended meanwhile may have written what this read did not see.
            if self.partition(row_id).commits_ended == began.commits_ended
                || mutants::on(Mutant::CacheFilledLate)
            {
                self.cache.insert(row_id, row.map(Arc::new));
            }
        }
    }

    pub(super) fn refuse_asker(&mut self, asker: Asker, refusal: Refusal) {
        match asker {
            Asker::Reader { ticket, .. } => self.answer(ticket, ReplicaReply::Refused(refusal)),
            Asker::FloorCheck { writer, .. } => {
                self.end_write(writer, ReplicaReply::Refused(refusal));
                self.release(writer.partition);
            }
        }
    }
}
