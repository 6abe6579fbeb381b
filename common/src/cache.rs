//! A cache that is bounded in bytes: entries that have not been used for a while are evicted.
//!
//! Nearly every command looks something up here, and most of the cost is waiting for memory. So a
//! use only marks the entry; nothing is moved, as it would be in a list ordered by use.

pub(crate) mod clock;

use std::hash::{BuildHasher, Hash};

use hashbrown::{DefaultHashBuilder, HashTable};

use self::clock::Clock;

/// The bytes of memory that a value takes, with everything it owns. Must not change while the value
/// is in the cache.
pub trait Footprint {
    fn footprint(&self) -> usize;
}

/// The default divisor that limits the size of one value: a value may take at most the cache's capacity divided by
/// this number, so that a few huge ones do not evict everything else.
const SHARE: usize = 8;
/// Bytes of an entry besides its value: key, hash and its place in the table.
const ENTRY_BYTES: usize = 64;
/// The maximum number of entries marked as used that one eviction passes over. The next entry is evicted even if it
/// is marked, which bounds the time that an eviction takes.
const SCAN_STEPS_MAX: usize = 64;
/// The index is split into this many hash tables. A table rehashes all its keys at once, while the cache's owner
/// holds a lock, and one table of many millions would take tenths of a second.
const TABLES: usize = 256;
/// The most entries that one call of [`Cache::resize`] evicts, so that it takes only milliseconds.
const RESIZE_EVICTIONS_MAX: usize = 32 * 1024;

/// The bytes that the allocator uses for a block of this size. It has four size classes for each power of two.
pub fn allocated(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

struct Entry<K, V> {
    fingerprint: u32,
    /// Whether the entry was used since the eviction hand last passed it.
    used: bool,
    key: K,
    value: V,
}

/// The index of an entry and its key's hash, so that the table can grow without reading the
/// entries.
#[derive(Clone, Copy)]
struct TableEntry {
    fingerprint: u32,
    at: u32,
}

/// A map with CLOCK eviction and a limit in bytes.
pub struct Cache<K, V> {
    /// The index of the entries. [`table_of`] gives the table of a key.
    places: Box<[HashTable<TableEntry>]>,
    entries: Clock<Entry<K, V>>,
    hasher: DefaultHashBuilder,
    bytes: usize,
    bytes_max: usize,
    /// The divisor that limits the size of one value, which may take at most `bytes_max / share` bytes.
    share: usize,
}

impl<K: Hash + Eq, V: Footprint> Cache<K, V> {
    pub fn new(bytes_max: usize) -> Self {
        Self::sharing(bytes_max, SHARE)
    }

    /// Creates a cache of `bytes_max` bytes in which a single value may take the whole capacity.
    pub fn unshared(bytes_max: usize) -> Self {
        Self::sharing(bytes_max, 1)
    }

    fn sharing(bytes_max: usize, share: usize) -> Self {
        Self {
            places: (0..TABLES).map(|_| HashTable::new()).collect(),
            entries: Clock::default(),
            hasher: DefaultHashBuilder::default(),
            bytes: 0,
            bytes_max,
            share,
        }
    }

    /// Returns the key's value, and marks the entry as used, which delays its eviction.
    pub fn get(&mut self, key: &K) -> Option<&V> {
        let at = self.find(self.fingerprint(key), key)?;
        let entry = self.entries.get_mut(at)?;
        entry.used = true;
        Some(&entry.value)
    }

    /// Returns the key's value without marking the entry as used, so the order of eviction is unaffected.
    pub fn peek(&self, key: &K) -> Option<&V> {
        let at = self.find(self.fingerprint(key), key)?;
        self.entries.get(at).map(|entry| &entry.value)
    }

    /// Brings the entries of these keys into the processor's cache, ahead of calls to [`Self::get`]. `look` should
    /// read the parts of an entry that the caller will need. Waiting for all these memory reads together takes far
    /// less time than for one after the other.
    pub fn warm<'a>(&self, keys: impl Iterator<Item = &'a K>, look: impl Fn(&K, &V) -> usize)
    where
        K: 'a,
    {
        // One loop for each step: the shorter a loop is, the more of its reads overlap.
        let likely = |key: &K| {
            let fingerprint = self.fingerprint(key);
            let table = &self.places[table_of(fingerprint)];
            table
                .find(spread(fingerprint), |place| place.fingerprint == fingerprint)
                .map(|place| place.at as usize)
        };
        let places: Vec<usize> = keys.filter_map(likely).collect();
        let entries: Vec<&Entry<K, V>> = places.into_iter().filter_map(|at| self.entries.get(at)).collect();
        let read = entries.iter().fold(0, |sum, entry| look(&entry.key, &entry.value).wrapping_add(sum));
        std::hint::black_box(read);
    }

    /// Whether a value that takes `footprint` bytes is small enough for the cache to keep it.
    pub fn keeps(&self, footprint: usize) -> bool {
        ENTRY_BYTES + footprint <= self.bytes_max / self.share
    }

    /// Adds or replaces the key's entry, and evicts others to make room. A value that is too large is not kept, but
    /// the key's old entry is still removed.
    pub fn insert(&mut self, key: K, value: V) {
        self.insert_over(key, value, |_| true);
    }

    /// Inserts a value like [`Self::insert`], unless the key already has a value for which `yields` returns false.
    /// That value then stays.
    pub fn insert_over(&mut self, key: K, value: V, yields: impl FnOnce(&V) -> bool) {
        let fingerprint = self.fingerprint(&key);
        let found = self.find(fingerprint, &key);
        if found.and_then(|at| self.entries.get(at)).is_some_and(|entry| !yields(&entry.value)) {
            return;
        }
        if !self.keeps(value.footprint()) {
            if let Some(at) = found {
                self.take(at);
            }
            return;
        }
        self.bytes += weight(&value);
        let entry = Entry { fingerprint, used: found.is_some(), key, value };
        if let Some(at) = found {
            let old = self.entries.get_mut(at).map(|held| std::mem::replace(held, entry));
            self.bytes -= old.map_or(0, |old| weight(&old.value));
        } else {
            let place = TableEntry { fingerprint, at: self.entries.insert(entry) as u32 };
            self.places[table_of(fingerprint)]
                .insert_unique(spread(fingerprint), place, |place| spread(place.fingerprint));
        }
        while self.bytes > self.bytes_max {
            self.evict_one();
        }
    }

    pub fn remove(&mut self, key: &K) {
        if let Some(at) = self.find(self.fingerprint(key), key) {
            self.take(at);
        }
    }

    /// Changes the limit. A large cache takes several calls to shrink, and does not grow in between, so call this
    /// regularly.
    pub fn resize(&mut self, bytes_max: usize) {
        for _ in 0..RESIZE_EVICTIONS_MAX {
            if self.bytes <= bytes_max {
                break;
            }
            self.evict_one();
        }
        self.bytes_max = bytes_max.max(self.bytes);
    }

    /// Returns the memory that all entries take, in bytes, as it counts against the cache's limit.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn len(&self) -> usize {
        self.entries.held()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn fingerprint(&self, key: &K) -> u32 {
        self.hasher.hash_one(key) as u32
    }

    fn find(&self, fingerprint: u32, key: &K) -> Option<usize> {
        let is_it = |place: &TableEntry| {
            place.fingerprint == fingerprint
                && self.entries.get(place.at as usize).is_some_and(|entry| entry.key == *key)
        };
        self.places[table_of(fingerprint)].find(spread(fingerprint), is_it).map(|place| place.at as usize)
    }

    fn take(&mut self, at: usize) {
        let Some(entry) = self.entries.remove(at) else { return };
        self.bytes -= weight(&entry.value);
        let table = &mut self.places[table_of(entry.fingerprint)];
        if let Ok(place) = table.find_entry(spread(entry.fingerprint), |place| place.at as usize == at) {
            place.remove();
        }
    }

    /// Evicts an entry that has not been used recently.
    fn evict_one(&mut self) {
        let mut looks = 0;
        let chosen = self.entries.choose(|entry| {
            looks += 1;
            !std::mem::take(&mut entry.used) || looks > SCAN_STEPS_MAX
        });
        self.take(chosen.expect("a cache above its limit has an entry"));
    }
}

/// Returns the index of the hash table that holds a key with this `fingerprint`. It uses the highest bits, because
/// the lowest ones choose the place within the table.
fn table_of(fingerprint: u32) -> usize {
    (fingerprint >> (u32::BITS - TABLES.ilog2())) as usize
}

/// Spreads a key's 32-bit hash over 64 bits. A hash table needs that, because it takes a key's place from the
/// lowest bits and tells keys apart by the highest.
fn spread(fingerprint: u32) -> u64 {
    u64::from(fingerprint).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn weight(value: &impl Footprint) -> usize {
    ENTRY_BYTES + value.footprint()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Footprint for &str {
        fn footprint(&self) -> usize {
            self.len()
        }
    }

    #[test]
    fn unused_entries_are_evicted_when_the_cache_is_full() {
        let each = weight(&"1234");
        let mut cache = Cache::new(each * 10);
        for key in 0..10 {
            cache.insert(key, "1234");
        }
        assert_eq!((cache.len(), cache.bytes()), (10, each * 10));
        cache.get(&0);
        cache.insert(10, "1234");
        assert!(cache.peek(&0).is_some() && cache.peek(&1).is_none());
        assert_eq!(cache.bytes(), each * 10);
    }

    #[test]
    fn warming_visits_cached_keys_without_marking_them_as_used() {
        let mut cache = Cache::new(weight(&"1234") * 10);
        for key in 0..10 {
            cache.insert(key, "1234");
        }
        let seen = std::cell::RefCell::new(Vec::new());
        cache.warm([0, 77].iter(), |key, value| {
            seen.borrow_mut().push((*key, *value));
            0
        });
        assert_eq!(seen.into_inner(), [(0, "1234")]);
        cache.insert(10, "1234");
        assert!(cache.peek(&0).is_none());
    }

    #[test]
    fn entries_are_evicted_even_if_all_were_used() {
        let each = weight(&"1234");
        let most = 3 * clock::PIECE;
        let mut cache = Cache::new(each * most);
        for key in 0..5 * most {
            cache.insert(key, "1234");
            assert!(cache.get(&key).is_some());
        }
        assert_eq!((cache.len(), cache.bytes()), (most, each * most));
        let left = (0..5 * most).filter(|key| cache.peek(key).is_some()).count();
        assert_eq!(left, most);
    }

    #[test]
    fn a_value_too_large_to_keep_still_removes_the_old_entry() {
        let large = "x".repeat(1_000);
        let mut cache = Cache::new(1_000);
        cache.insert("a", "small");
        cache.insert("a", &*large);
        assert_eq!((cache.peek(&"a"), cache.bytes()), (None, 0));
        assert!(cache.is_empty());
    }

    #[test]
    fn a_value_that_does_not_yield_stays() {
        let mut cache = Cache::new(10_000);
        for value in ["bb", "a", "cc", "b"] {
            cache.insert_over(1, value, |held| *held < value);
        }
        assert_eq!((cache.peek(&1), cache.bytes()), (Some(&"cc"), weight(&"cc")));
    }

    #[test]
    fn removed_and_replaced_entries_release_their_bytes() {
        let mut cache = Cache::new(10_000);
        for key in 0..6 {
            cache.insert(key, "1234");
        }
        cache.insert(5, "12345678");
        [0, 1, 2, 4].iter().for_each(|key| cache.remove(key));
        assert_eq!((cache.len(), cache.bytes()), (2, weight(&"1234") + weight(&"12345678")));
        cache.insert(1, "1");
        assert_eq!(cache.get(&1), Some(&"1"));
    }

    #[test]
    fn no_call_rehashes_or_evicts_much_of_a_large_cache() {
        let (keys, each) = (2 * RESIZE_EVICTIONS_MAX, weight(&"1"));
        let mut cache = Cache::new(keys * each);
        (0..keys).for_each(|key| cache.insert(key, "1"));
        assert!(cache.places.iter().all(|table| table.len() < keys / 16));

        cache.resize(0);
        assert_eq!(cache.len(), keys - RESIZE_EVICTIONS_MAX);
        cache.insert(keys, "1");
        assert_eq!(cache.len(), keys - RESIZE_EVICTIONS_MAX, "it neither grows nor empties itself");
        cache.resize(0);
        assert!(cache.is_empty() && !cache.keeps(1));
    }

    #[test]
    fn blocks_are_rounded_up_to_the_allocator_s_size_classes() {
        assert_eq!(
            [0, 1, 64, 65, 129, 256, 257, 1_025].map(allocated),
            [0, 16, 64, 80, 160, 256, 320, 1_280]
        );
    }
}
