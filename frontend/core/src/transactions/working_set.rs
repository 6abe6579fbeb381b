//! The keys that are locked or logged. These keys are pinned in their cores.
//!
//! When a key leaves, its replicas hold its version, and the owner cache keeps it for the next
//! transaction.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::ops::{Index, IndexMut};
use std::time::Duration;

use hashbrown::{DefaultHashBuilder, HashMap};
use tercet_common::{Database, Key};

use super::Cores;
use super::entry::Entry;
use super::scan_order::ScanOrder;
use crate::CallId;
use crate::arena::Arena;
pub(super) use crate::arena::Id as EntryId;

/// The number of hash maps over which the working set's index is split, so that growing one never takes long.
const INDEX_PARTS: usize = 32;

/// The entries of all keys that transactions have locked or the log names, and the order in which they are looked at.
///
/// Invariant: a key has at most one entry, and is pinned in its core for as long as it has one.
pub(super) struct WorkingSet {
    /// The entries, by their ids.
    entries: Arena<Box<Entry>>,
    /// Maps the key of each entry, and no other key, to the entry's id. A key's hash selects one of the maps.
    index: [HashMap<Key, EntryId>; INDEX_PARTS],
    /// The hasher that assigns keys to the parts of `index`. The hash slot would not do, because all keys may
    /// have one hash tag.
    hasher: DefaultHashBuilder,
    /// Has every entry that the log names.
    scan_order: ScanOrder,
    /// The number of entries in database 0, which flush ballots concern.
    flushable: usize,
    /// Entries whose state has changed during this event.
    due: VecDeque<EntryId>,
    /// Entries to look at again when a batch becomes durable, or at the next tick.
    postponed: Vec<EntryId>,
}

impl Default for WorkingSet {
    fn default() -> Self {
        let (index, hasher, scan_order, due, postponed) = Default::default();
        Self { entries: Arena::new(CallId::BITS), index, hasher, scan_order, flushable: 0, due, postponed }
    }
}

impl WorkingSet {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.len() == 0
    }

    /// Whether a key of database 0 is pinned, so that a flush has to wait.
    pub(super) fn has_flushable(&self) -> bool {
        self.flushable > 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (EntryId, &Entry)> {
        self.entries.iter().map(|(id, entry)| (id, &**entry))
    }

    /// The entries that the log has named since they were pinned, in the order of listings.
    pub(super) fn scan_order(&self) -> &ScanOrder {
        &self.scan_order
    }

    /// Looks an entry up that may have been unpinned.
    pub(super) fn get_mut(&mut self, id: EntryId) -> Option<&mut Entry> {
        self.entries.get_mut(id).map(|entry| &mut **entry)
    }

    pub(super) fn find(&self, key: &Key) -> Option<EntryId> {
        self.index[self.part_of(key)].get(key).copied()
    }

    pub(super) fn find_or_pin(&mut self, cores: &mut impl Cores, key: &Key, now: Duration) -> EntryId {
        self.find(key).unwrap_or_else(|| self.pin(cores, key.clone(), now))
    }

    /// Pins a key in its core, and adds an entry for it. The key must not have an entry yet.
    pub(super) fn pin(&mut self, cores: &mut impl Cores, key: Key, now: Duration) -> EntryId {
        self.flushable += usize::from(key.database() == Database::ZERO);
        let entry = Box::new(Entry::new(key.clone(), now));
        cores.with(entry.partition, |core| core.pins.pin(key.clone()));
        let (id, part) = (self.entries.insert(entry), self.part_of(&key));
        let earlier = self.index[part].insert(key, id);
        assert!(earlier.is_none(), "a key has one entry");
        id
    }

    /// Notes that the open segment names a key, and returns whether that is new. Listings find the key from here on,
    /// until it is unpinned.
    pub(super) fn name_in(&mut self, at: EntryId, segment: u64) -> bool {
        let entry = self.entries.get_mut(at).expect("the key is pinned");
        self.scan_order.insert(&entry.key, &mut entry.scan_id, at);
        entry.steps.name_in(segment)
    }

    /// Unpins a key for which no transaction is queued, unless the log or an operation still needs it. With
    /// `keeps_writes`, a key also stays while a write is parked at it, which would otherwise go past the log.
    pub(super) fn unpin_if_unused(&mut self, cores: &mut impl Cores, id: EntryId, keeps_writes: bool) {
        let entry = &self[id];
        let is_used = entry.steps.named_in().is_some()
            || entry.is_working()
            || keeps_writes && cores.with(entry.partition, |core| core.pins.has_parked_write(&entry.key));
        if !is_used && let Some(entry) = self.entries.remove(id) {
            assert!(entry.steps.is_empty(), "a key is unpinned only when its replicas have all its changes");
            self.flushable -= usize::from(entry.key.database() == Database::ZERO);
            let part = self.part_of(&entry.key);
            self.index[part].remove(&entry.key);
            self.scan_order.remove(&entry.key, &entry.scan_id);
            cores.with(entry.partition, |core| core.unpin(&entry.key));
        }
    }

    /// Has an entry looked at before the present event ends, and returns it to be changed.
    #[inline]
    pub(super) fn wake(&mut self, id: EntryId) -> &mut Entry {
        self.due.push_back(id);
        &mut self[id]
    }

    /// Has an entry looked at after the next call of [`Self::wake_postponed`].
    pub(super) fn postpone(&mut self, id: EntryId) {
        self.postponed.push(id);
    }

    pub(super) fn wake_postponed(&mut self) {
        self.due.extend(self.postponed.drain(..));
    }

    /// Returns the next entry to look at. Those that have been unpinned meanwhile are skipped.
    #[inline]
    pub(super) fn next_due(&mut self) -> Option<EntryId> {
        std::iter::from_fn(|| self.due.pop_front()).find(|id| self.entries.get(*id).is_some())
    }

    fn part_of(&self, key: &Key) -> usize {
        (self.hasher.hash_one(key) >> 32) as usize % INDEX_PARTS
    }

    pub(super) fn check_invariants(&self, cores: &mut impl Cores) {
        let flushable = self.iter().filter(|(_, entry)| entry.key.database() == Database::ZERO);
        assert_eq!(flushable.count(), self.flushable);
        self.scan_order.check_invariants(self.iter());
        for (at, entry) in self.iter() {
            assert_eq!(self.find(&entry.key), Some(at));
            assert!(cores.with(entry.partition, |core| core.pins.contains_key(&entry.key)));
            entry.check_invariants();
        }
    }
}

/// Looks an entry up, and panics if it is gone. An entry stays while its key is locked or logged, or has an
/// operation under way.
impl Index<EntryId> for WorkingSet {
    type Output = Entry;

    fn index(&self, id: EntryId) -> &Entry {
        self.entries.get(id).expect("the key is pinned")
    }
}

impl IndexMut<EntryId> for WorkingSet {
    fn index_mut(&mut self, id: EntryId) -> &mut Entry {
        self.get_mut(id).expect("the key is pinned")
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{core, key, millis};
    use super::*;

    #[test]
    fn a_key_stays_pinned_until_its_segment_is_trimmed() {
        let (core, mut entries) = (&mut core(), WorkingSet::default());
        let at = entries.find_or_pin(core, &key("a"), millis(0));
        assert!(entries.name_in(at, 0));
        entries.unpin_if_unused(core, at, false);
        entries.check_invariants(core);
        assert_eq!((entries.find(&key("a")), entries.has_flushable()), (Some(at), true));
        entries[at].steps.trimmed(0);
        entries.unpin_if_unused(core, at, false);
        entries.check_invariants(core);
        assert_eq!((entries.find(&key("a")), entries.has_flushable()), (None, false));
    }

    #[test]
    fn woken_entries_are_due_in_order_unless_they_are_gone() {
        let (core, mut entries) = (&mut core(), WorkingSet::default());
        let [a, b, c] = ["a", "b", "c"].map(|name| entries.pin(core, key(name), millis(0)));
        entries.postpone(a);
        entries.wake(b);
        entries.wake(c);
        entries.unpin_if_unused(core, b, false);
        assert_eq!([entries.next_due(), entries.next_due()], [Some(c), None]);
        entries.wake_postponed();
        assert_eq!([entries.next_due(), entries.next_due()], [Some(a), None]);
    }
}
