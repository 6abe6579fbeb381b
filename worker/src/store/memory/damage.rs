//! Damage to a memory disk, and how its store notices it.

use std::collections::BTreeMap;

use tercet_common::damage::Holes;
use tercet_common::{PartitionId, Piece, Promise, Row};

use super::durable::Durable;
use super::{Data, MemoryDisk};
use crate::store::{Damage, RingRegister, RowAddress, StoreError, body_place, row_id};

impl MemoryDisk {
    /// The places of all rows.
    pub fn places(&self) -> Vec<RowAddress> {
        self.0.data.lock().durable.rows.keys().copied().collect()
    }

    /// Changes a stored row behind the store's back.
    pub fn damage_row(&self, place: RowAddress, change: impl FnOnce(&mut Row)) {
        let durable = &mut self.0.data.lock().durable;
        if let Some(row) = durable.rows.get_mut(&place) {
            durable.originals.entry(place).or_insert_with(|| row.clone());
            change(row);
        }
    }

    /// Changes or removes the pieces of the body that a row names.
    pub fn damage_pieces(&self, place: RowAddress, change: impl FnOnce(&mut BTreeMap<u32, Piece>)) {
        let durable = &mut self.0.data.lock().durable;
        let file =
            durable.rows.get(&place).and_then(|row| Some((body_place(&row.key), row.content.body()?.root)));
        file.and_then(|file| durable.pieces.get_mut(&file)).map(change);
    }

    /// Loses a row to an unreadable file, which leaves a hole of its hash or of its whole partition. The store is lost.
    pub fn lose_row(&self, place @ (partition, hash): RowAddress, is_wide: bool) {
        self.lose();
        let mut data = self.0.data.lock();
        let (generation, durable) = (data.opened + 1, &mut data.durable);
        let row = durable.undamaged(place).cloned();
        durable.lost.extend(row.map(|row| (place, row)));
        durable.originals.remove(&place);
        durable.rows.remove(&place);
        let holes = &mut durable.record(partition).holes;
        holes.ranges.push(if is_wide { Holes::EVERYTHING } else { hash..=hash });
        holes.generation = generation;
        // A rebuild ends the transactions that are left over.
        data.orphans.clear();
    }

    /// Loses all promises and votes. The store is lost.
    pub fn damage_promises(&self) {
        self.lose();
        let durable = &mut self.0.data.lock().durable;
        durable.partitions.values_mut().for_each(|record| record.promise = Promise::ZERO);
        (durable.register, durable.has_damaged_promises) = (RingRegister::default(), true);
    }

    /// Whether a partition has no hole, and each of its rows is what was stored, with all its pieces and checksums.
    pub fn is_whole(&self, partition: PartitionId) -> bool {
        let durable = &self.0.data.lock().durable;
        let is_intact = |(place, row): (&RowAddress, &Row)| {
            let has_piece = |body, nth| {
                let at = super::PieceOf { place: body_place(&row.key), body, nth };
                durable.read_piece(at).is_some_and(|piece| piece.checksum.is_some() && at.fits(&piece))
            };
            let has_body =
                row.content.body().is_none_or(|body| (0..body.pieces()).all(|nth| has_piece(body, nth)));
            let original = durable.originals.get(place).unwrap_or(row);
            original.sum() == row.sum() && row.checksum == Some(row.sum()) && has_body
                || durable.flushed(original) && !durable.has_damaged_header(*place)
        };
        durable.partition(partition).holes.is_empty()
            && durable.rows.iter().filter(|(place, _)| place.0 == partition).all(is_intact)
    }
}

impl Data {
    /// Gives the disk a new worker uuid if its promises are damaged, and returns whether they were.
    pub(super) fn rebuild(&mut self) -> bool {
        let is_broken = std::mem::take(&mut self.durable.has_damaged_promises);
        if is_broken {
            self.durable.worker_uuid = self.draw_uuid();
        }
        is_broken
    }
}

impl Durable {
    /// The highest version that was stored at a place.
    pub(super) fn undamaged(&self, place: RowAddress) -> Option<&Row> {
        let stored = self.originals.get(&place).or(self.rows.get(&place));
        stored.into_iter().chain(self.lost.get(&place)).max_by_key(|row| row.ballot)
    }

    pub(super) fn has_damaged_header(&self, place: RowAddress) -> bool {
        let header = |row: &Row| (row.key.clone(), row.ballot, row.content.kind(), row.content.expires_at());
        self.originals
            .get(&place)
            .is_some_and(|original| self.rows.get(&place).is_some_and(|row| header(row) != header(original)))
    }

    pub(super) fn damage(&self, place: RowAddress) -> Option<Damage> {
        if self.has_damaged_header(place) {
            return Some(Damage::Header);
        }
        self.rows.get(&place).filter(|row| row.is_damaged()).map(|row| Damage::Value(row.ballot))
    }

    pub(super) fn read(&self, places: &[RowAddress]) -> Result<Vec<Option<Row>>, StoreError> {
        let damaged: BTreeMap<_, _> =
            places.iter().filter_map(|place| Some((row_id(*place), self.damage(*place)?))).collect();
        if !damaged.is_empty() {
            return Err(StoreError::Damaged(damaged));
        }
        Ok(places.iter().map(|place| self.rows.get(place).cloned()).collect())
    }

    pub(super) fn close_holes(&mut self, partition: PartitionId) {
        self.record(partition).holes = Holes::default();
        self.lost.retain(|place, _| place.0 != partition);
    }
}
