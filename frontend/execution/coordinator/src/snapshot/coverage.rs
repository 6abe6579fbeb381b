//! The bookkeeping of one snapshot: how far it has been read, and which unread keys have been overwritten.
//!
//! A snapshot reads the keys in order while clients go on writing. The first write to an unread key after the
//! snapshot's moment, the *cut*, saves the key's old version here. The next page carries that version, and
//! the newer one is left out when the reading reaches the key.

use std::collections::BTreeSet;
use std::sync::Arc;

use tercet_common::memory::MemoryLimits;
use tercet_common::{Database, Key, PartitionId, Row};
use tercet_ring::Partitions;

use super::{SnapshotError, media_types};
use crate::RowId;
use crate::api::data_of;
use crate::databases::numbering::Numbering;

/// The size in bytes of the parts in which a snapshot reads a larger value. A saved value that lies in pages
/// therefore counts for no more memory than this.
pub const PART_BYTES: usize = 4 * 1024 * 1024;
/// The approximate memory, in bytes, for one overwritten key's [`KeyPosition`] in a half-full B-tree.
const PLACE_BYTES: usize = 2 * size_of::<KeyPosition>();

/// A position in the order in which a snapshot reads keys: by database, and then by row id.
pub(super) type KeyPosition = (Database, RowId);

pub(super) fn place_of(numbering: &Numbering, key: &Key) -> KeyPosition {
    (key.database(), RowId { partition: key.partition(), hash: numbering.stored_key(key.clone()).hash() })
}

pub(super) fn start_of(database: Database) -> KeyPosition {
    (database, RowId::start_of(PartitionId::MIN))
}

/// One batch of a snapshot's rows. Every key of a snapshot is on exactly one page, and a page may be empty.
#[derive(Debug)]
pub struct Page {
    pub rows: Vec<Arc<Row>>,
    /// Records of the `Content-Type`s that REST keeps beside values.
    pub media_types: Vec<Arc<Row>>,
    pub is_last: bool,
}

impl Page {
    /// Returns the page's records of `Content-Type`s, encoded as files hold them.
    pub fn media_type_records(&self) -> impl Iterator<Item = Vec<u8>> {
        self.media_types.iter().map(|row| media_types::encode(&row.key, &data_of(row)))
    }
}

#[derive(derive_new::new)]
pub(super) struct Coverage {
    /// The partitions that the snapshot covers. Writes to others are ignored, since a frontend also passes
    /// writes on to other frontends' shards.
    partitions: Vec<Partitions>,
    /// The numbering of databases at the snapshot's moment. It stays valid, because a swap of databases
    /// aborts the snapshot.
    #[new(default)]
    numbering: Numbering,
    #[new(default)]
    is_cut: bool,
    /// The position of the first key that the snapshot has not read, or `None` once all are read. An error
    /// says why the snapshot was aborted.
    #[new(value = "Ok(Some(start_of(Database::ZERO)))")]
    unread: Result<Option<KeyPosition>, SnapshotError>,
    /// The positions of the unread keys that were written after the snapshot's moment.
    #[new(default)]
    overwritten: BTreeSet<KeyPosition>,
    /// The versions that overwritten keys had at the snapshot's moment, until the next page takes them.
    #[new(default)]
    saved: Vec<Arc<Row>>,
    #[new(default)]
    saved_bytes: usize,
    /// The limits on the saved versions and overwritten keys. A snapshot that needs more memory is aborted.
    memory: MemoryLimits,
}

impl Coverage {
    pub(super) fn cut(&mut self, numbering: Numbering) {
        self.numbering = numbering;
        self.is_cut = true;
    }

    pub(super) fn is_cut(&self) -> bool {
        self.is_cut
    }

    pub(super) fn unread(&self) -> Result<Option<KeyPosition>, SnapshotError> {
        self.unread.clone()
    }

    /// Whether a write of this key must save its old version: the snapshot covers the key, and has neither
    /// read nor saved it. Once this is false for a key, it stays false.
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
        let bytes = self.bytes();
        if bytes > self.memory.kept_writes_bytes || !self.memory.headroom.allows(bytes) {
            self.abort("clients overwrote more than it has memory for");
        }
    }

    fn bytes(&self) -> usize {
        self.saved_bytes + self.overwritten.len() * PLACE_BYTES
    }

    /// How urgently the snapshot must be read. That is 1 once overwritten keys take half of the memory that they may.
    pub(super) fn urgency(&self) -> f64 {
        (2.0 * self.bytes() as f64 / self.memory.kept_writes_bytes as f64).min(1.0)
    }

    /// Whether this unread key has been written since the snapshot's moment. [`Self::page`] then drops its live row,
    /// because the key stays marked until its page is made.
    pub(super) fn is_overwritten(&self, key: &Key) -> bool {
        !self.overwritten.is_empty() && self.overwritten.contains(&place_of(&self.numbering, key))
    }

    pub(super) fn abort(&mut self, reason: &'static str) {
        *self =
            Self { unread: Err(SnapshotError::Gone(reason)), ..Self::new(Vec::new(), self.memory.clone()) };
    }

    /// Makes the snapshot's next page from the live `rows` before `next`, which were read since the last
    /// page. Rows that were written after the snapshot's moment are dropped, and the saved old versions are
    /// added.
    pub(super) fn page(
        &mut self,
        mut rows: Vec<Arc<Row>>,
        next: Option<KeyPosition>,
    ) -> Result<Page, SnapshotError> {
        self.unread()?;
        rows.retain(|row| !self.is_overwritten(&row.key));
        rows.append(&mut self.saved);
        self.saved_bytes = 0;
        self.overwritten = next.map_or_default(|next| self.overwritten.split_off(&next));
        self.unread = Ok(next);
        let (media_types, rows) = rows.into_iter().partition(|row| row.key.database().is_hidden());
        Ok(Page { rows, media_types, is_last: next.is_none() })
    }
}
