//! Detects versions whose clocks contradict their ballots. That must never happen
//! (`docs/protocol/writes.md#vector-clocks`); if it does, both are saved for inspection.
//!
//! An incoming row is first compared with the cached one. Uncached rows are not looked up, because
//! a put must not cost a read. A frontend that finds such a pair sends the higher version to the
//! replica with the lower one, which has just read and cached it. Ballots still decide what is
//! stored.

use std::collections::VecDeque;

use tercet_common::Row;

use super::{Replica, RowId};
use crate::store::Conflict;

/// The maximum number of conflicts that wait to be saved. Further ones are only counted, since they would add no
/// information.
const WAITING_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Conflicts {
    waiting: VecDeque<Conflict>,
    met: u64,
}

impl Conflicts {
    pub(super) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn met(&self) -> u64 {
        self.met
    }
}

impl Replica {
    /// Checks a put for a conflict. Most puts are above the partition's highest ballot, and can
    /// skip the cache lookup unless the partition's vector has already seen them.
    pub(super) fn meet_put(&mut self, row_id: &RowId, row: &Row) {
        let partition = self.partition(*row_id);
        if row.ballot <= partition.highest || partition.vector.has_seen(row.ballot) {
            self.meet(row_id, row);
        }
    }

    /// Compares an incoming row with the cached version of its key, if there is one. If their clocks contradict their
    /// ballots, counts a conflict and queues both versions to be saved.
    pub(super) fn meet(&mut self, row_id: &RowId, row: &Row) {
        let cached = self.cache.peek(row_id).flatten();
        let Some(stored) = cached.as_deref() else { return };
        if !row.contradicts(stored) {
            return;
        }
        self.conflicts.met += 1;
        if self.conflicts.waiting.len() < WAITING_MAX {
            let (higher, lower) = if row.ballot > stored.ballot { (row, stored) } else { (stored, row) };
            let conflict = Conflict { higher: higher.detached(), lower: lower.detached() };
            self.conflicts.waiting.push_back(conflict);
        }
    }

    /// Takes the next pair of conflicting versions for the driver to save for inspection. No request waits for the
    /// save. While the store is not open, the pair is dropped and `None` is returned.
    pub fn next_conflict(&mut self) -> Option<Conflict> {
        self.conflicts.waiting.pop_front().filter(|_| self.is_open())
    }
}
