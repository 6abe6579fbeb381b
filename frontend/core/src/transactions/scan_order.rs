//! The logged keys in the order of listings, so that a page looks only at the keys of its own range.

use std::collections::BTreeMap;

use tercet_common::{Database, Key, RowId};

use super::entry::Entry;
use super::working_set::EntryId;

/// The number of a key's first bytes that are kept in the index.
const HEAD_BYTES: usize = 16;

/// The position of a key in the order of listings.
pub(super) type KeyPosition = (Database, RowId);

/// The entries of the working set that the log has named since they were pinned.
///
/// Invariant: it has exactly the entries whose [`ScanId`] is set, and that includes all that the log names.
#[derive(Default)]
pub(super) struct ScanOrder(BTreeMap<KeyPosition, Indexed>);

/// The row id of an entry's key, while the entry is in the [`ScanOrder`].
#[derive(Default)]
pub(super) struct ScanId(Option<RowId>);

/// One key of a [`ScanOrder`].
pub(super) struct Indexed {
    /// The key's entry in the working set.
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
    /// Adds an entry, unless its `scan_id` says that it is there.
    pub(super) fn insert(&mut self, key: &Key, scan_id: &mut ScanId, entry: EntryId) {
        if scan_id.0.is_none() {
            let (mut head, len) = ([0; HEAD_BYTES], key.as_bytes().len().min(HEAD_BYTES));
            head[..len].copy_from_slice(&key.as_bytes()[..len]);
            self.0.insert((key.database(), *scan_id.0.insert(RowId::of(key))), Indexed { entry, head });
        }
    }

    pub(super) fn remove(&mut self, key: &Key, scan_id: &ScanId) {
        if let Some(id) = scan_id.0 {
            self.0.remove(&(key.database(), id));
        }
    }

    pub(super) fn check_invariants<'a>(&self, entries: impl Iterator<Item = (EntryId, &'a Entry)>) {
        let indexed =
            entries.filter(|(_, entry)| entry.scan_id.0.is_some() || entry.steps.named_in().is_some());
        let indexed = indexed.inspect(|(at, Entry { key, scan_id, .. })| {
            assert_eq!(scan_id.0.map(|id| self.0[&(key.database(), id)].entry), Some(*at));
        });
        assert_eq!(indexed.count(), self.0.len());
    }

    /// The keys at or after `place`, in order.
    pub(super) fn starting_at(&self, place: KeyPosition) -> impl Iterator<Item = (KeyPosition, &Indexed)> {
        self.0.range(place..).map(|(place, indexed)| (*place, indexed))
    }
}
