//! A memory disk's contents, and the effect of a commit on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tercet_common::sync::{Changes, DigestEntry, HighWaterMark, PeerProgress, Position};
use tercet_common::{Ballot, Body, BodyId, Content, KeyHash, PartitionId, Piece, Promise, Row, WorkerId};

use super::super::{
    CONFLICT_BYTES_MAX, CONFLICTS_MAX, CommitBatch, Conflict, LooseBody, PartitionChange, PartitionRecord,
    PieceOf, RingRegister, RowAddress, RowOutcome, Stretch, Write, digest_entry, place_of, places_naming,
};

/// A durable transaction.
#[expect(clippy::large_enum_variant, reason = "few exist at a time")]
pub(super) enum Work {
    Commit(CommitBatch),
    Change(PartitionChange),
}

#[derive(Clone, Default)]
struct JournalRow {
    entries: Vec<(PartitionId, KeyHash)>,
    flushed: Vec<PartitionId>,
}

/// The state that outlives a store. Partitions, like rows, are there once something was written to them.
#[derive(Clone, Default)]
pub(super) struct Durable {
    pub(super) worker_uuid: String,
    pub(super) boot_generation: u64,
    pub(super) register: RingRegister,
    pub(super) lease: Duration,
    /// The seq of the newest transaction.
    pub(super) journal_seq: u64,
    pub(super) rows: BTreeMap<(PartitionId, KeyHash), Row>,
    pub(super) partitions: BTreeMap<PartitionId, PartitionRecord>,
    journal: BTreeMap<u64, JournalRow>,
    /// The highest seq that was pruned from the journal.
    pruned_seq: u64,
    positions: BTreeMap<String, u64>,
    witnesses: BTreeMap<WorkerId, HighWaterMark>,
    conflicts: Vec<Conflict>,
    /// The pieces of each body, by number.
    pub(super) pieces: BTreeMap<(RowAddress, BodyId), BTreeMap<u32, Piece>>,
    /// The original versions of rows that a test has damaged. Comparing with them stands in for the checksums of
    /// headers.
    pub(super) originals: BTreeMap<RowAddress, Row>,
    /// The rows that were lost in holes that are still open.
    pub(super) lost: BTreeMap<RowAddress, Row>,
    pub(super) has_damaged_promises: bool,
}

impl Durable {
    pub(super) fn new(worker_uuid: String) -> Self {
        Self { worker_uuid, ..Self::default() }
    }

    pub(super) fn keep_piece(&mut self, PieceOf { place, body, nth }: PieceOf, piece: Piece) {
        let pieces = self.pieces.entry((place, body.root)).or_default();
        if piece.checksum.is_some() || !pieces.contains_key(&nth) {
            pieces.insert(nth, piece);
        }
    }

    /// Yields `body` with each file that may hold it as its `root`, starting with the file that it names.
    fn in_each_file(body: Body) -> impl Iterator<Item = Body> {
        [body.root, body.id, body.id.copy()]
            .into_iter()
            .map(move |root| Body { root, ..body })
            .filter(|body| !body.is_grown())
    }

    pub(super) fn read_piece(&self, at: PieceOf) -> Option<Piece> {
        let mut bodies = Self::in_each_file(at.body);
        bodies.find_map(|body| self.read_in_file(PieceOf { body, ..at }))
    }

    fn read_in_file(&self, at: PieceOf) -> Option<Piece> {
        let PieceOf { place, body, nth } = at;
        if let Some(piece) = self.pieces.get(&(place, body.root)).and_then(|pieces| pieces.get(&nth)) {
            return Some(piece.clone());
        }
        let row = self.rows.get(&place).filter(|row| BodyId::in_row(row.ballot) == body.id)?;
        let Content::Value { data, .. } = &row.content else { return None };
        let piece = body.piece(nth);
        (data.len() as u64 == body.len).then(|| data.slice(piece.start as usize..piece.end as usize).into())
    }

    pub(super) fn find_body(&self, place: RowAddress, body: Body) -> Option<Body> {
        Self::in_each_file(body).find(|body| {
            let pieces = self.pieces.get(&(place, body.root)).into_iter().flat_map(BTreeMap::values);
            pieces.map(|piece| piece.data.len() as u64).sum::<u64>() == body.len
        })
    }

    fn names(&self, place: RowAddress, root: BodyId) -> bool {
        self.rows.get(&place).and_then(|row| row.content.body()).is_some_and(|body| body.root == root)
    }

    pub(super) fn loose_bodies(&self) -> Vec<LooseBody> {
        let files =
            self.pieces.iter().map(|(&(place, root), it)| LooseBody { place, root, pieces: it.len() });
        files.filter(|file| !self.names(file.place, file.root)).collect()
    }

    pub(super) fn drop_body(&mut self, LooseBody { place, root, .. }: LooseBody) {
        if !places_naming(place, root).into_iter().any(|row| self.names(row, root)) {
            self.pieces.remove(&(place, root));
        }
    }

    pub(super) fn partition_records(&self, first: usize) -> Vec<PartitionRecord> {
        PartitionId::all().take(first).map(|partition| self.partition(partition)).collect()
    }

    pub(super) fn flushed(&self, row: &Row) -> bool {
        let record = self.partitions.get(&row.key.partition());
        record.is_some_and(|record| row.is_flushed_by(record.flush))
    }

    pub(super) fn apply(&mut self, seq: u64, work: Work) -> Vec<RowOutcome> {
        match work {
            Work::Commit(batch) => self.commit(seq, batch),
            Work::Change(change) => self.change(seq, change),
        }
    }

    fn commit(&mut self, seq: u64, batch: CommitBatch) -> Vec<RowOutcome> {
        let journal = self.journal(seq);
        journal.entries.extend(batch.rows.iter().map(|write| write.place));
        journal.flushed.extend(batch.flushes.iter().map(|flush| flush.0));
        for (partition, promise) in batch.promises {
            self.raise(partition, promise);
        }
        for (partition, ballot, clock) in batch.flushes {
            if ballot > self.record(partition).flush {
                self.flush(partition, ballot, clock.clone());
            }
            self.observe(partition, ballot, &clock);
        }
        let write = |Write { place, row, known, replaces_damage }| {
            if replaces_damage || known && !self.has_damaged_header(place) {
                // Overwrite without checking, so that tests notice a write wrongly marked as known.
                self.rows.remove(&place);
            }
            self.write(Arc::unwrap_or_clone(row))
        };
        batch.rows.into_iter().map(write).collect()
    }

    fn change(&mut self, seq: u64, change: PartitionChange) -> Vec<RowOutcome> {
        let partition = change.partition;
        let hashes: BTreeSet<_> =
            change.rows.iter().map(|row| row.key.hash()).chain(change.evict.iter().map(|e| e.0)).collect();
        let journal = self.journal(seq);
        journal.entries.extend(hashes.into_iter().map(|hash| (partition, hash)));
        journal.flushed.extend(change.flush.as_ref().map(|_| partition));
        self.raise(partition, change.promise);
        self.observe(partition, change.highest, &change.vector);
        let record = self.record(partition);
        record.gc_threshold = record.gc_threshold.max(change.gc_threshold);
        record.copied = record.copied.max(change.copied);
        if let Some((ballot, clock)) = change.flush {
            self.observe(partition, ballot, &clock);
            self.flush(partition, ballot, clock);
        }
        for (hash, ballot) in change.evict {
            let at = (partition, hash);
            if self.entry(at).is_some_and(|entry| entry.ballot == ballot) {
                self.delete(at);
            }
        }
        for (hash, ballot, checksum) in change.checksums {
            if let Some(row) = self.rows.get_mut(&(partition, hash)).filter(|row| row.ballot == ballot) {
                row.checksum.get_or_insert(checksum);
            }
        }
        if change.closes_holes {
            self.close_holes(partition);
        }
        change.rows.into_iter().map(|row| self.write(row)).collect()
    }

    /// The row of the journal for a transaction that becomes durable.
    fn journal(&mut self, seq: u64) -> &mut JournalRow {
        self.journal_seq = self.journal_seq.max(seq);
        self.journal.entry(seq).or_default()
    }

    /// Adds an empty journal row at `seq`, for a transaction that writes no rows.
    pub(super) fn note(&mut self, seq: u64) {
        self.journal(seq);
    }

    pub(super) fn partition(&self, partition: PartitionId) -> PartitionRecord {
        self.partitions.get(&partition).cloned().unwrap_or_default()
    }

    pub(super) fn record(&mut self, partition: PartitionId) -> &mut PartitionRecord {
        self.partitions.entry(partition).or_default()
    }

    pub(super) fn raise(&mut self, partition: PartitionId, promise: Promise) {
        let record = self.record(partition);
        record.promise = record.promise.max(promise);
    }

    fn observe(&mut self, partition: PartitionId, ballot: Ballot, clock: &tercet_common::VectorClock) {
        let record = self.record(partition);
        record.vector.follow(&mut record.highest, ballot, clock);
    }

    fn flush(&mut self, partition: PartitionId, ballot: Ballot, clock: tercet_common::VectorClock) {
        let record = self.record(partition);
        (record.flush, record.flush_clock) = (ballot, clock);
        let below: Vec<_> = stretch(&self.rows, partition, KeyHash([0; 16]))
            .filter(|(hash, row)| row.is_flushed_by(ballot) && !self.has_damaged_header((partition, *hash)))
            .map(|(hash, _)| hash)
            .collect();
        for hash in below {
            self.delete((partition, hash));
        }
    }

    fn write(&mut self, row: Row) -> RowOutcome {
        let place = place_of(&row);
        self.observe(place.0, row.ballot, &row.clock);
        match self.rows.get(&place) {
            Some(_) if self.has_damaged_header(place) => RowOutcome::Damaged,
            Some(stored) if stored.key != row.key => RowOutcome::KeyCollision,
            Some(stored) if stored.ballot > row.ballot => RowOutcome::Superseded { ballot: stored.ballot },
            Some(stored) if stored.ballot == row.ballot && row.checksum.is_none() => RowOutcome::Stored,
            _ => {
                self.originals.remove(&place);
                self.rows.insert(place, row);
                RowOutcome::Stored
            }
        }
    }

    pub(super) fn digest(&self, partition: PartitionId, from: KeyHash, limit: usize) -> Stretch {
        let mut rows = stretch(&self.rows, partition, from);
        let looked_at = rows.by_ref().take(limit.max(1));
        let entries = looked_at.filter_map(|(hash, _)| self.shown((partition, hash))).collect();
        Stretch { entries, next: rows.next().map(|(hash, _)| hash) }
    }

    pub(super) fn look(&self, partition: PartitionId, hashes: &[KeyHash]) -> Vec<DigestEntry> {
        let hashes: BTreeSet<_> = hashes.iter().copied().collect();
        hashes.into_iter().filter_map(|hash| self.shown((partition, hash))).collect()
    }

    fn entry(&self, place: RowAddress) -> Option<DigestEntry> {
        let row = self.rows.get(&place)?;
        Some(if self.has_damaged_header(place) {
            DigestEntry::damaged(place.1)
        } else {
            digest_entry(place.1, row)
        })
    }

    /// Returns the digest entry of the row at `place`, unless there is no row or it is known to be flushed.
    fn shown(&self, place: RowAddress) -> Option<DigestEntry> {
        self.entry(place).filter(|_| self.has_damaged_header(place) || !self.flushed(&self.rows[&place]))
    }

    fn delete(&mut self, place: RowAddress) {
        self.rows.remove(&place);
        self.originals.remove(&place);
    }

    /// The changes committed after `since`, up to `settled`.
    pub(super) fn changes(&self, since: u64, settled: u64, limit: usize) -> Changes {
        let mut changes = Changes { upto: since, pruned: since < self.pruned_seq, ..Changes::default() };
        if changes.pruned || settled <= since {
            return changes;
        }
        let mut entries = BTreeSet::new();
        let mut flushed = BTreeSet::new();
        for (seq, row) in self.journal.range(since + 1..=settled) {
            if changes.upto > since && entries.len() + row.entries.len() > limit {
                changes.more = true;
                break;
            }
            entries.extend(row.entries.iter().copied());
            flushed.extend(row.flushed.iter().copied());
            changes.upto = *seq;
        }
        changes.entries = entries.into_iter().collect();
        changes.flushed = flushed.into_iter().collect();
        changes
    }

    /// Forgets all but the newest `keep` seqs.
    pub(super) fn prune(&mut self, keep: u64) {
        let kept = self.journal.split_off(&(self.journal_seq.saturating_sub(keep) + 1));
        let gone = std::mem::replace(&mut self.journal, kept);
        self.pruned_seq = gone.last_key_value().map_or(self.pruned_seq, |(seq, _)| *seq);
    }

    pub(super) fn remember(&mut self, memory: PeerProgress) {
        for Position { peer, seq } in memory.positions {
            let kept = self.positions.entry(peer).or_default();
            *kept = seq.max(*kept);
        }
        for mut witness in memory.witnesses {
            if let Some(kept) = self.witnesses.get(&witness.worker).filter(|kept| kept.uuid == witness.uuid) {
                witness.boot_generation = witness.boot_generation.max(kept.boot_generation);
                witness.journal_seq = witness.journal_seq.max(kept.journal_seq);
            }
            self.witnesses.insert(witness.worker.clone(), witness);
        }
    }

    pub(super) fn recall(&self) -> PeerProgress {
        let positions = self.positions.iter().map(|(peer, seq)| Position { peer: peer.clone(), seq: *seq });
        PeerProgress { positions: positions.collect(), witnesses: self.witnesses.values().cloned().collect() }
    }

    pub(super) fn keep_conflict(&mut self, conflict: Conflict) -> bool {
        let of = |kept: &Conflict| [&kept.higher, &kept.lower].map(|row| (row.key.clone(), row.ballot));
        let len = |row: &Row| row.content.data_len();
        let bytes: usize = self.conflicts.iter().map(|kept| len(&kept.higher) + len(&kept.lower)).sum();
        let known = self.conflicts.iter().any(|kept| of(kept) == of(&conflict));
        let keeps = !known && self.conflicts.len() < CONFLICTS_MAX && bytes < CONFLICT_BYTES_MAX;
        if keeps {
            self.conflicts.push(conflict);
        }
        keeps
    }

    pub(super) fn drop_leftovers(&mut self, partitions: &[PartitionId], limit: usize) -> u64 {
        let partitions: BTreeSet<_> = partitions.iter().copied().collect();
        let places = partitions.into_iter().flat_map(|partition| {
            stretch(&self.rows, partition, KeyHash([0; 16])).map(move |(hash, _)| (partition, hash))
        });
        let places: Vec<_> = places.take(limit).collect();
        for place in &places {
            self.delete(*place);
        }
        places.len() as u64
    }
}

/// The rows of a partition from a hash on.
fn stretch(
    rows: &BTreeMap<(PartitionId, KeyHash), Row>,
    partition: PartitionId,
    from: KeyHash,
) -> impl Iterator<Item = (KeyHash, &Row)> {
    let range = rows.range((partition, from)..=(partition, KeyHash([0xff; 16])));
    range.map(|((_, hash), row)| (*hash, row))
}
