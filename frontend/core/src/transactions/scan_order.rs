//! The logged keys in the order of listings, so that a page looks only at the keys of its own range.

use std::collections::BTreeMap;

use tercet_common::{Database, Key, RowId};

use super::working_set::EntryId;

/// The number of a key's first bytes that are kept in the index.
const HEAD_BYTES: usize = 16;

/// The position of a key in the order of listings.
pub(super) type KeyPosition = (Database, RowId);

/// The entries of the working set that the log has named since they were pinned.
#[derive(Default)]
pub(super) struct ScanOrder(BTreeMap<KeyPosition, Indexed>);

/// One key of a [`ScanOrder`].
pub(super) struct Indexed {
    pub(super) entry: EntryId,
    /// The first bytes of the key, padded with zeros. A search for a rare prefix rejects most keys by these,
    /// which spares it the CPU cache misses of a visit to their entries.
    head: [u8; HEAD_BYTES],
}

impl Indexed {
    /// Returns `false` only if the key certainly does not begin with `prefix`.
    pub(super) fn may_start_with(&self, prefix: &[u8]) -> bool {
        self.head.iter().zip(prefix).all(|(own, wanted)| own == wanted)
    }
}

impl ScanOrder {
    pub(super) fn insert(&mut self, key: &Key, id: RowId, entry: EntryId) {
        let (mut head, len) = ([0; HEAD_BYTES], key.as_bytes().len().min(HEAD_BYTES));
        head[..len].copy_from_slice(&key.as_bytes()[..len]);
        self.0.insert((key.database(), id), Indexed { entry, head });
    }

    pub(super) fn remove(&mut self, place: KeyPosition) {
        self.0.remove(&place);
    }

    /// The keys at or after `place`, in order.
    pub(super) fn starting_at(&self, place: KeyPosition) -> impl Iterator<Item = (KeyPosition, &Indexed)> {
        self.0.range(place..).map(|(place, indexed)| (*place, indexed))
    }
}
