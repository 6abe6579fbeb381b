//! The damaged copies that a replica knows of. The rules: `docs/protocol/damage.md#damaged-copies`.
//!
//! Every read checks for itself, so this list only says what needs repair, and which writes may replace it.
//! What a restart forgets is found again.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

use tercet_common::damage::{Condition, Holes};
use tercet_common::mutants::{self, Mutant};
use tercet_common::sync::DigestEntry;
use tercet_common::{Ballot, KeyHash, PartitionId, Row, RowId};

use super::partition::Partition;
use super::{Replica, Role};
use crate::store::Damage;

/// The most findings per partition. Repairs make room for the others.
const FINDINGS_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug)]
pub(super) struct Finding {
    /// No version of the key above this was ever stored here.
    pub(super) bound: Ballot,
    /// The ballot of the row, if that is intact and its pieces are not. Zero once it has been replaced.
    pub(super) pieces_of: Option<Ballot>,
}

/// For heartbeats and metrics.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DamageReport {
    /// Those that need a scrub.
    pub partitions: Vec<PartitionId>,
    /// The damaged copies in them.
    pub copies: u64,
    /// All that were found, repaired or not.
    pub found: u64,
}

impl Partition {
    /// Whether no put that was accepted here can have had this ballot. That exposes a damaged row without a
    /// checksum, which no later put would outrank.
    pub(super) fn is_impossible(&self, ballot: Ballot) -> bool {
        ballot.epoch > self.promise.epoch.max(self.highest.epoch)
    }

    /// Notes a committed row. It repairs the key's copy, unless it may name the same damaged pieces again.
    pub(super) fn stored(&mut self, hash: KeyHash, row: &Row) {
        if self.damaged.remove(&hash).is_some_and(|finding| finding.pieces_of.is_some())
            && row.content.body().is_some()
        {
            self.damaged.insert(hash, Finding { bound: self.highest, pieces_of: Some(Ballot::ZERO) });
        }
    }

    /// Whether the key's row is damaged, and certainly older than `ballot`.
    pub(super) fn is_damaged_below(&self, hash: KeyHash, ballot: Ballot) -> bool {
        self.damaged
            .get(&hash)
            .is_some_and(|finding| finding.bound < ballot || mutants::on(Mutant::DamagedOverwritten))
    }
}

impl Replica {
    /// Records damage that a call to the store has met.
    pub fn found(&mut self, row_id: RowId, damage: Damage) {
        self.cache.remove(&row_id);
        let partition = &mut self.partitions[row_id.partition.index()];
        let has_room = partition.damaged.len() < FINDINGS_MAX;
        let pieces_of = if let Damage::Pieces(ballot) = damage { Some(ballot) } else { None };
        match partition.damaged.entry(row_id.hash) {
            Entry::Occupied(known) => known.into_mut().pieces_of = pieces_of,
            Entry::Vacant(new) if has_room => {
                new.insert(Finding { bound: partition.highest, pieces_of });
                self.damage_found += 1;
            }
            Entry::Vacant(_) => {}
        }
    }

    /// Records what a scan has found out.
    pub(super) fn examined(&mut self, partition: PartitionId, entries: &[DigestEntry]) {
        for &DigestEntry { hash, ballot, condition, .. } in entries {
            let row_id = RowId { partition, hash };
            match condition {
                Condition::Unread => {}
                Condition::DamagedHeader => self.found(row_id, Damage::Header),
                Condition::DamagedValue => self.found(row_id, Damage::Value(ballot)),
                Condition::DamagedPieces => self.found(row_id, Damage::Pieces(ballot)),
                Condition::Intact | Condition::Unchecked(_) | Condition::UncheckedPieces => {
                    self.partition_mut(partition).damaged.remove(&hash);
                }
            }
        }
    }

    /// Forgets the findings of rows that a digest from `from` to `next` no longer shows.
    pub(super) fn forget_deleted(
        &mut self,
        id: PartitionId,
        from: KeyHash,
        next: Option<KeyHash>,
        entries: &[DigestEntry],
    ) {
        self.partition_mut(id).damaged.retain(|hash, _| {
            *hash < from
                || next.is_some_and(|next| *hash >= next)
                || entries.binary_search_by_key(hash, |entry| entry.hash).is_ok()
        });
    }

    /// Drops cached rows that the store does not have, as after a DELETE by hand. Their repair would otherwise be
    /// answered from the cache, and never be written.
    pub(super) fn uncache_vanished(
        &mut self,
        partition: PartitionId,
        asked: &[KeyHash],
        stored: &[DigestEntry],
    ) {
        let stored: BTreeSet<_> = stored.iter().map(|entry| (entry.hash, entry.ballot)).collect();
        for &hash in asked {
            let row_id = RowId { partition, hash };
            if matches!(self.cache.peek(&row_id), Some(Some(row)) if !stored.contains(&(hash, row.ballot))) {
                self.cache.remove(&row_id);
            }
        }
    }

    pub fn holes(&self, id: PartitionId) -> &Holes {
        &self.partitions[id.index()].holes
    }

    /// The partitions that it is a full replica of.
    pub(super) fn replicated(&self) -> impl Iterator<Item = PartitionId> {
        let all = PartitionId::all().take(self.partitions.len());
        all.filter(|id| self.membership.place(*id).is_none_or(|place| place.role == Role::Replica))
    }

    pub fn damage(&self) -> DamageReport {
        let copies = |id: &PartitionId| self.partitions[id.index()].damaged.len() as u64;
        let partitions: Vec<_> =
            self.replicated().filter(|id| copies(id) > 0 || !self.holes(*id).is_empty()).collect();
        DamageReport { copies: partitions.iter().map(copies).sum(), partitions, found: self.damage_found }
    }
}
