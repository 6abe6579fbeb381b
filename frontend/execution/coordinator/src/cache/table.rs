//! The keys of all caches of a shard, in the three orders that are needed: for eviction, for expiry and for listings.
//!
//! Each key has a *slot*, which it keeps for as long as it lives. The slots of the keys that may be evicted form a list
//! from the newest to the oldest. So finding a key, counting its use and choosing a victim all take constant time.

use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::Arc;

use hashbrown::{DefaultHashBuilder, HashTable};
use tercet_common::cache::Footprint;
use tercet_common::{Database, Key, KeyCounts, KeyHash, PartitionId, Row, RowId, UnixMillis};
use tercet_maxmemory::eviction::{EvictionOrder, EvictionPolicy};

pub(super) type Slot = u32;

/// The end of the list of evictable keys.
const NO_SLOT: Slot = Slot::MAX;
/// The memory of a key's entries in the table's own structures, which may be half empty, in bytes.
const ENTRY_BYTES: usize = 128;
/// The stored size in bytes above which a collection's memory is not measured at every write, because that visits all its
/// nodes.
const MEASURED_BYTES_MAX: usize = 64 * 1024;
/// The most keys that the search for one victim passes over.
const PASSED_MAX: usize = 64;

/// The memory that a key takes.
#[derive(Clone, Copy)]
pub(super) struct Weight {
    pub(super) bytes: usize,
    /// The memory of a collection divided by its stored size, as it was last measured.
    ratio: f32,
}

struct Entry {
    row: Arc<Row>,
    weight: Weight,
    hash: u32,
    /// The neighbours in the list of evictable keys, if the key is in it.
    newer: Slot,
    older: Slot,
    /// The number of recent uses, by which an LFU policy spares the key.
    uses: u8,
}

/// The keys of a shard's caches, under their stored database numbers.
///
/// Invariant: `index` and `listing` have each occupied slot once, `expiring` has those with an expiry, and the list has
/// those that the policy may evict. `bytes`, `kept_bytes` and `counts` are sums over the occupied slots.
pub(super) struct Table {
    policy: EvictionPolicy,
    slots: Vec<Option<Entry>>,
    free: Vec<Slot>,
    /// The slots with their keys' hashes, so that growing the index reads no key.
    index: HashTable<(u32, Slot)>,
    hasher: DefaultHashBuilder,
    listing: BTreeSet<(Database, PartitionId, u32, Slot)>,
    expiring: BTreeSet<(UnixMillis, Slot)>,
    newest: Slot,
    oldest: Slot,
    bytes: usize,
    /// The bytes of the keys that the policy may not evict.
    kept_bytes: usize,
    /// The counts of the databases that have keys.
    counts: KeyCounts,
}

/// Spreads a key's hash over the 64 bits that the index uses.
fn spread(hash: u32) -> u64 {
    u64::from(hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Table {
    pub(super) fn new(policy: EvictionPolicy) -> Self {
        Self {
            policy,
            slots: Vec::new(),
            free: Vec::new(),
            index: HashTable::new(),
            hasher: DefaultHashBuilder::default(),
            listing: BTreeSet::new(),
            expiring: BTreeSet::new(),
            newest: NO_SLOT,
            oldest: NO_SLOT,
            bytes: 0,
            kept_bytes: 0,
            counts: KeyCounts::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    pub(super) fn counts(&self) -> &KeyCounts {
        &self.counts
    }

    fn entry(&self, slot: Slot) -> &Entry {
        self.slots[slot as usize].as_ref().expect("the slot is occupied")
    }

    fn entry_mut(&mut self, slot: Slot) -> &mut Entry {
        self.slots[slot as usize].as_mut().expect("the slot is occupied")
    }

    fn hash_of(&self, key: &Key) -> u32 {
        self.hasher.hash_one(key) as u32
    }

    /// Returns the slot of a key, even if it has expired.
    pub(super) fn find(&self, key: &Key) -> Option<Slot> {
        let hash = self.hash_of(key);
        let is_key = |&(other, slot): &(u32, Slot)| other == hash && self.row(slot).key == *key;
        self.index.find(spread(hash), is_key).map(|(_, slot)| *slot)
    }

    pub(super) fn row(&self, slot: Slot) -> &Arc<Row> {
        &self.entry(slot).row
    }

    pub(super) fn is_blessed(&self, key: &Key) -> bool {
        self.kept_bytes > 0 && self.find(key).is_some_and(|slot| self.row(slot).content.is_blessed())
    }

    /// Returns the number of slots, whether or not they are occupied.
    pub(super) fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// Iterates over the keys in up to `count` slots from `first` on, each with its memory and a hash of its name.
    pub(super) fn in_slots(
        &self,
        first: usize,
        count: usize,
    ) -> impl Iterator<Item = (&Arc<Row>, usize, u32)> {
        let slots = self.slots.get(first..).unwrap_or_default().iter().take(count);
        slots.flatten().map(|entry| (&entry.row, entry.weight.bytes, entry.hash))
    }

    pub(super) fn bytes_of(&self, slot: Slot) -> usize {
        self.entry(slot).weight.bytes
    }

    pub(super) fn may_evict(&self, row: &Row) -> bool {
        match self.policy {
            _ if row.content.is_blessed() => false,
            EvictionPolicy::AllKeys(_) => true,
            // Nothing else would ever remove the record of a content type.
            _ if row.key.database().is_hidden() => true,
            EvictionPolicy::NoEviction => false,
            EvictionPolicy::Volatile(_) => row.content.expires_at().is_some(),
        }
    }

    /// Returns the memory of `row` as the next version of the key in `slot`. A large collection is measured whenever its
    /// size has passed a power of two, and estimated in between.
    pub(super) fn weigh(&self, row: &Row, slot: Option<Slot>) -> Weight {
        let bytes = ENTRY_BYTES + row.footprint();
        let Some(open) = row.content.open() else { return Weight { bytes, ratio: 1.0 } };
        let len = open.stored_len().max(1);
        let is_alike = |old: &&Entry| {
            let is_like_new = |before: &Arc<tercet_common::value::Open>| {
                before.data_type() == open.data_type()
                    && before.stored_len().checked_ilog2() == Some(len.ilog2())
            };
            len > MEASURED_BYTES_MAX && old.row.content.open().is_some_and(is_like_new)
        };
        let ratio = match slot.map(|slot| self.entry(slot)).filter(is_alike) {
            Some(old) => old.weight.ratio,
            None => open.footprint().max(len) as f32 / len as f32,
        };
        Weight { bytes: bytes + (len as f64 * f64::from(ratio)) as usize, ratio }
    }

    /// Stores a key's next version. `slot` is that of the present one, which is returned.
    pub(super) fn put(&mut self, slot: Option<Slot>, row: Arc<Row>, weight: Weight) -> Option<Arc<Row>> {
        let Some(slot) = slot else {
            self.insert(row, weight);
            return None;
        };
        self.withdraw(slot);
        let entry = self.entry_mut(slot);
        entry.weight = weight;
        entry.uses = entry.uses.saturating_add(1);
        let old = std::mem::replace(&mut entry.row, row);
        self.enrol(slot);
        Some(old)
    }

    fn insert(&mut self, row: Arc<Row>, weight: Weight) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            let slot = Slot::try_from(self.slots.len() - 1).ok().filter(|slot| *slot != NO_SLOT);
            slot.expect("four billion keys would take more than a terabyte")
        });
        let hash = self.hash_of(&row.key);
        self.index.insert_unique(spread(hash), (hash, slot), |(hash, _)| spread(*hash));
        self.listing.insert((row.key.database(), row.key.partition(), hash, slot));
        self.slots[slot as usize] =
            Some(Entry { row, weight, hash, newer: NO_SLOT, older: NO_SLOT, uses: 0 });
        self.enrol(slot);
    }

    pub(super) fn remove(&mut self, slot: Slot) -> Arc<Row> {
        self.withdraw(slot);
        let Entry { row, hash, .. } = self.slots[slot as usize].take().expect("the slot is occupied");
        let indexed = self.index.find_entry(spread(hash), |(_, other)| *other == slot);
        indexed.expect("an occupied slot is indexed").remove();
        self.listing.remove(&(row.key.database(), row.key.partition(), hash, slot));
        self.free.push(slot);
        if self.counts[&row.key.database()].live == 0 {
            self.counts.remove(&row.key.database());
        }
        row
    }

    /// Adds the version in a slot to everything that depends on its content.
    fn enrol(&mut self, slot: Slot) {
        let (bytes, database, expires_at, may_evict) = self.facts(slot);
        self.bytes += bytes;
        let count = self.counts.entry(database).or_default();
        count.live += 1;
        count.bytes += bytes as u64;
        if let Some(at) = expires_at {
            count.expiring += 1;
            self.expiring.insert((at, slot));
        }
        if may_evict { self.link(slot) } else { self.kept_bytes += bytes }
    }

    /// Undoes [`Self::enrol`].
    fn withdraw(&mut self, slot: Slot) {
        let (bytes, database, expires_at, may_evict) = self.facts(slot);
        self.bytes -= bytes;
        let count = self.counts.get_mut(&database).expect("a database with a key is counted");
        count.live -= 1;
        count.bytes -= bytes as u64;
        if let Some(at) = expires_at {
            count.expiring -= 1;
            self.expiring.remove(&(at, slot));
        }
        if may_evict { self.unlink(slot) } else { self.kept_bytes -= bytes }
    }

    /// Returns a key's bytes, its database, its expiry, and whether it may be evicted.
    fn facts(&self, slot: Slot) -> (usize, Database, Option<UnixMillis>, bool) {
        let Entry { row, weight, .. } = self.entry(slot);
        (weight.bytes, row.key.database(), row.content.expires_at(), self.may_evict(row))
    }

    /// Makes a key that is not in the list its newest.
    fn link(&mut self, slot: Slot) {
        let older = std::mem::replace(&mut self.newest, slot);
        let entry = self.entry_mut(slot);
        entry.newer = NO_SLOT;
        entry.older = older;
        match older {
            NO_SLOT => self.oldest = slot,
            older => self.entry_mut(older).newer = slot,
        }
    }

    fn unlink(&mut self, slot: Slot) {
        let &Entry { newer, older, .. } = self.entry(slot);
        match newer {
            NO_SLOT => self.newest = older,
            newer => self.entry_mut(newer).older = older,
        }
        match older {
            NO_SLOT => self.oldest = newer,
            older => self.entry_mut(older).newer = newer,
        }
    }

    fn renew(&mut self, slot: Slot) {
        if self.newest != slot {
            self.unlink(slot);
            self.link(slot);
        }
    }

    /// Counts a read of a key, as far as the policy cares.
    pub(super) fn touch(&mut self, slot: Slot) {
        match self.policy.order() {
            Some(EvictionOrder::LeastRecentlyUsed) if self.may_evict(self.row(slot)) => self.renew(slot),
            Some(EvictionOrder::LeastFrequentlyUsed) => {
                let entry = self.entry_mut(slot);
                entry.uses = entry.uses.saturating_add(1);
            }
            _ => {}
        }
    }

    /// Chooses the next key to evict. Returns `None` if there is none, or if the first candidates are all locked.
    ///
    /// Under an LFU policy, the oldest key gets another round through the list if it has been used, for half its uses.
    pub(super) fn victim(&mut self, is_locked: impl Fn(&Key) -> bool) -> Option<Slot> {
        let order = self.policy.order().unwrap_or(EvictionOrder::LeastRecentlyUsed);
        let is_free = |slot: &Slot| !is_locked(&self.row(*slot).key);
        let preferred = match order {
            EvictionOrder::EarliestExpiry => {
                let earliest = self.expiring.iter().map(|(_, slot)| *slot).take(PASSED_MAX);
                earliest.filter(|slot| self.may_evict(self.row(*slot))).find(is_free)
            }
            EvictionOrder::Random if self.oldest != NO_SLOT => {
                let drawn = (0..PASSED_MAX).map(|_| rand::random_range(0..self.slots.len()));
                let may_evict =
                    |at: &usize| self.slots[*at].as_ref().is_some_and(|it| self.may_evict(&it.row));
                drawn.filter(may_evict).map(|at| at as Slot).find(is_free)
            }
            _ => None,
        };
        if preferred.is_some() {
            return preferred;
        }
        for passed in 1..=PASSED_MAX {
            let oldest = Some(self.oldest).filter(|slot| *slot != NO_SLOT)?;
            let entry = self.entry_mut(oldest);
            let is_spared =
                order == EvictionOrder::LeastFrequentlyUsed && entry.uses > 0 && passed < PASSED_MAX;
            if !is_spared && !is_locked(&entry.row.key) {
                return Some(oldest);
            }
            entry.uses /= 2;
            self.renew(oldest);
        }
        None
    }

    /// Iterates over the keys that have expired by `now`, the earliest first.
    pub(super) fn expired(&self, now: UnixMillis) -> impl Iterator<Item = Slot> {
        self.expiring.iter().take_while(move |(at, _)| at.is_over(now)).map(|(_, slot)| *slot)
    }

    /// Iterates over the keys of a database from a position on, each with its position. A key keeps its position for as
    /// long as it lives, and the positions are spread like hashes.
    pub(super) fn list(&self, database: Database, from: RowId) -> impl Iterator<Item = (RowId, Slot)> {
        let bits = u128::from_be_bytes(from.hash.0);
        let first = (database, from.partition, (bits >> 96) as u32, (bits >> 64) as Slot);
        let last = (database, PartitionId::MAX, u32::MAX, Slot::MAX);
        self.listing.range(first..=last).map(|&(_, partition, hash, slot)| {
            let bits = (u128::from(hash) << 96) | (u128::from(slot) << 64);
            (RowId { partition, hash: KeyHash(bits.to_be_bytes()) }, slot)
        })
    }

    /// Asserts the invariant of the type.
    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        let occupied =
            Vec::from_iter((0..self.slots.len() as Slot).filter(|at| self.slots[*at as usize].is_some()));
        let count =
            |is_one: &dyn Fn(&Row) -> bool| occupied.iter().filter(|at| is_one(self.row(**at))).count();
        let bytes = |is_one: &dyn Fn(&Row) -> bool| {
            occupied.iter().filter(|at| is_one(self.row(**at))).map(|at| self.bytes_of(*at)).sum::<usize>()
        };
        assert!(occupied.iter().all(|slot| self.find(&self.row(*slot).key) == Some(*slot)));
        assert_eq!([self.index.len(), self.listing.len()], [occupied.len(); 2]);
        assert_eq!(self.expiring.len(), count(&|row| row.content.expires_at().is_some()));
        assert_eq!((self.bytes, self.kept_bytes), (bytes(&|_| true), bytes(&|row| !self.may_evict(row))));
        assert_eq!(self.counts.values().map(|count| count.live).sum::<u64>(), occupied.len() as u64);
        let next = |slot: Slot| Some(slot).filter(|slot| *slot != NO_SLOT);
        let linked = std::iter::successors(next(self.newest), |slot| next(self.entry(*slot).older));
        assert_eq!(linked.count(), count(&|row| self.may_evict(row)));
    }
}
