//! The bookkeeping of one snapshot: how far it is read, and what was overwritten ahead of that.

use std::collections::BTreeSet;
use std::sync::Arc;

use tercet_common::{Database, Key, PartitionId, Partitions, Row};

use super::{SnapshotError, media_types};
use crate::RowId;
use crate::api::data_of;
use crate::databases::numbering::Numbering;

/// A snapshot that needs more memory than this is aborted.
const BYTES_MAX: usize = 1024 * 1024 * 1024;
/// A larger value is read in parts of this size. So one that lies in pages counts as no more.
pub const PART_BYTES: usize = 4 * 1024 * 1024;
/// The size of an entry in a half-full B-tree.
const PLACE_BYTES: usize = 2 * size_of::<Place>();

/// A position in the order in which keys are read.
pub(super) type Place = (Database, RowId);

pub(super) fn place_of(numbering: &Numbering, key: &Key) -> Place {
    (key.database(), RowId { partition: key.partition(), hash: numbering.stored_key(key.clone()).hash() })
}

pub(super) fn start_of(database: Database) -> Place {
    (database, RowId::start_of(PartitionId::MIN))
}

/// Every key of a snapshot is on exactly one page. A page may be empty.
#[derive(Debug)]
pub struct Page {
    pub rows: Vec<Arc<Row>>,
    /// Records of the `Content-Type`s that REST keeps beside values.
    pub media_types: Vec<Arc<Row>>,
    pub is_last: bool,
}

impl Page {
    /// The content types as files hold them.
    pub fn media_type_records(&self) -> impl Iterator<Item = Vec<u8>> {
        self.media_types.iter().map(|row| media_types::encode(&row.key, &data_of(row)))
    }
}

pub(super) struct Ledger {
    /// A frontend also passes writes on to the shards of others.
    partitions: Vec<Partitions>,
    /// A swap of databases aborts the snapshot.
    numbering: Numbering,
    is_cut: bool,
    /// Where unread keys start; `None` once all are read.
    unread: Result<Option<Place>, SnapshotError>,
    /// Unread keys that were written after the cut.
    overwritten: BTreeSet<Place>,
    /// Their old values, until the next page takes them.
    saved: Vec<Arc<Row>>,
    saved_bytes: usize,
}

impl Ledger {
    pub(super) fn new(partitions: Vec<Partitions>) -> Self {
        let unread = Ok(Some(start_of(Database::ZERO)));
        Self {
            partitions,
            numbering: Numbering::default(),
            is_cut: false,
            unread,
            overwritten: BTreeSet::new(),
            saved: Vec::new(),
            saved_bytes: 0,
        }
    }

    pub(super) fn cut(&mut self, numbering: Numbering) {
        self.numbering = numbering;
        self.is_cut = true;
    }

    pub(super) fn is_cut(&self) -> bool {
        self.is_cut
    }

    pub(super) fn unread(&self) -> Result<Option<Place>, SnapshotError> {
        self.unread.clone()
    }

    /// Once this is false for a key it stays false.
    pub(super) fn needs(&self, key: &Key) -> bool {
        let Ok(Some(unread)) = self.unread else { return false };
        let place = place_of(&self.numbering, key);
        let is_covered = !key.database().is_hidden() || key.database() == Database::MEDIA_TYPES;
        is_covered
            && self.partitions.iter().any(|range| range.has(key.partition()))
            && place >= unread
            && !self.overwritten.contains(&place)
    }

    pub(super) fn save(&mut self, key: &Key, old: Option<&Row>) {
        if !self.is_cut || !self.needs(key) {
            return;
        }
        self.overwritten.insert(place_of(&self.numbering, key));
        if let Some(row) = old {
            let weight = Row::weight_of(key, row.content.data_len());
            self.saved_bytes += if row.content.is_paged() { weight.min(PART_BYTES) } else { weight };
            self.saved.push(Arc::new(Row { key: key.clone(), ..row.clone() }.detached()));
        }
        if self.saved_bytes + self.overwritten.len() * PLACE_BYTES > BYTES_MAX {
            self.abort("clients overwrote more than it has memory for");
        }
    }

    pub(super) fn abort(&mut self, reason: &'static str) {
        *self = Self { unread: Err(SnapshotError::Gone(reason)), ..Self::new(Vec::new()) };
    }

    /// Makes a page of the live `rows` before `next`, which were read since the last page.
    pub(super) fn page(
        &mut self,
        mut rows: Vec<Arc<Row>>,
        next: Option<Place>,
    ) -> Result<Page, SnapshotError> {
        self.unread()?;
        if !self.overwritten.is_empty() {
            rows.retain(|row| !self.overwritten.contains(&place_of(&self.numbering, &row.key)));
        }
        rows.append(&mut self.saved);
        self.saved_bytes = 0;
        self.overwritten = next.map(|next| self.overwritten.split_off(&next)).unwrap_or_default();
        self.unread = Ok(next);
        let (media_types, rows) = rows.into_iter().partition(|row| row.key.database().is_hidden());
        Ok(Page { rows, media_types, is_last: next.is_none() })
    }
}
