//! When and how often keys were accessed, for eviction, OBJECT IDLETIME and OBJECT FREQ.
//!
//! Storing this with the key would turn every read into a write. Instead it is in a set-associative
//! table of bounded size: a key has a cell in its bucket, or takes that of the least used key there.
//! So a key without a cell was used less than all that have one, roughly.
//!
//! The table is small, with one cell to a bucket, until `maxmemory` needs a larger one.

use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use hashbrown::DefaultHashBuilder;
use tercet_commands::Usage;
use tercet_common::{Key, UnixMillis};

use crate::eviction::EvictionOrder;
use crate::size_limit::Settings;

/// The number of buckets in one section of the usage table. A key's hash chooses the bucket, and the
/// fingerprint in its cell chooses the section. So a cell can be moved to a larger table, although its key is
/// not known.
const BUCKETS: usize = 1 << 17;
/// The number of sections, and of cells in a bucket, for each size of the usage table: 1, 8, 32 and 128 MiB.
const SIZES: [(usize, usize); 4] = [(1, 1), (1, 8), (4, 8), (16, 8)];
/// A table has this many cells for each key, so that few buckets overflow.
const CELLS_PER_KEY: u64 = 3;
const TICKS_PER_SECOND: u64 = 16;
const TICK_BITS: u32 = 36;
const PRINT_BITS: u32 = 20;
/// The frequency after a first access, as in Redis.
pub const FIRST_FREQUENCY: u8 = 5;

/// An approximate record of each key's last access and access frequency, in bounded memory and without locks.
#[derive(smart_default::SmartDefault)]
pub struct UsageTable {
    /// The table of each of the [`SIZES`], allocated at its first use. Outgrown tables stay, because commands
    /// use them without a lock.
    #[default([unused_cells(0).into(), OnceLock::new(), OnceLock::new(), OnceLock::new()])]
    tables: [OnceLock<Box<[AtomicU64]>>; SIZES.len()],
    size: AtomicUsize,
    hasher: DefaultHashBuilder,
    /// Whether `maxmemory-policy` names LFU.
    counts_frequency: AtomicBool,
    /// Whether `maxmemory-policy` names LRM (least recently modified), for which a read is no access.
    ignores_reads: AtomicBool,
    /// `lfu-log-factor`: the higher, the more slowly a frequency rises.
    #[default(10.into())]
    pub log_factor: AtomicU32,
    /// `lfu-decay-time`: a frequency drops by one for each so many idle minutes. 0 means never.
    #[default(1.into())]
    pub decay_minutes: AtomicU32,
}

#[derive(Clone, Copy)]
struct Cell {
    /// The time of the key's last access, in ticks since 1970. A second has [`TICKS_PER_SECOND`].
    accessed_at: u64,
    /// The fingerprint of the key that owns the cell, which is a part of its hash, or 0 if the cell is free.
    owner: u32,
    frequency: u8,
}

impl Cell {
    fn pack(self) -> u64 {
        (self.accessed_at << PRINT_BITS | u64::from(self.owner)) << 8 | u64::from(self.frequency)
    }

    fn load(place: &AtomicU64) -> Self {
        let bits = place.load(Ordering::Relaxed);
        let owner = (bits >> 8) as u32 % (1 << PRINT_BITS);
        Self { accessed_at: bits >> (PRINT_BITS + 8), owner, frequency: bits as u8 }
    }

    fn idle_seconds(self, now: UnixMillis) -> u32 {
        (ticks(now).saturating_sub(self.accessed_at) / TICKS_PER_SECOND) as u32
    }
}

fn ticks(time: UnixMillis) -> u64 {
    let millis = u64::try_from(time.0).unwrap_or(0);
    (millis.saturating_mul(TICKS_PER_SECOND) / 1_000).min((1 << TICK_BITS) - 1)
}

fn cell_count(size: usize) -> usize {
    BUCKETS * SIZES[size].0 * SIZES[size].1
}

fn unused_cells(size: usize) -> Box<[AtomicU64]> {
    let unused = Cell { accessed_at: ticks(UnixMillis::now()), owner: 0, frequency: 0 }.pack();
    (0..cell_count(size)).map(|_| AtomicU64::new(unused)).collect()
}

impl UsageTable {
    /// Takes from the policy what counts as a use of a key, and whether uses are counted.
    pub fn follow(&self, settings: &Settings) {
        let order = settings.policy.order();
        self.counts_frequency.store(order == Some(EvictionOrder::LeastFrequentlyUsed), Ordering::Relaxed);
        // Writes are reported only while there is a limit.
        let is_by_writes = order == Some(EvictionOrder::LeastRecentlyModified) && settings.is_enforced();
        self.ignores_reads.store(is_by_writes, Ordering::Relaxed);
    }

    /// Whether only writes count as uses of a key.
    pub fn ignores_reads(&self) -> bool {
        self.ignores_reads.load(Ordering::Relaxed)
    }

    pub fn touch(&self, key: &Key, now: UnixMillis) {
        let (place, owner) = self.locate(key, now);
        let mut frequency = FIRST_FREQUENCY;
        if self.counts_frequency.load(Ordering::Relaxed)
            && let Some(cell) = Some(Cell::load(place)).filter(|cell| cell.owner == owner)
        {
            frequency = self.frequency(cell, now);
            let steps = u64::from(frequency.saturating_sub(FIRST_FREQUENCY));
            let odds = steps * u64::from(self.log_factor.load(Ordering::Relaxed));
            frequency = frequency.saturating_add(u8::from(rand::random_range(0..=odds) == 0));
        }
        place.store(Cell { accessed_at: ticks(now), owner, frequency }.pack(), Ordering::Relaxed);
    }

    /// Returns a key's access frequency under an LFU policy, and otherwise its idle time. A key without a
    /// cell has frequency 0, or the idle time of the least used key in its bucket.
    pub fn get(&self, key: &Key, now: UnixMillis) -> Usage {
        let (place, owner) = self.locate(key, now);
        let cell = Cell::load(place);
        match self.counts_frequency.load(Ordering::Relaxed) {
            true => Usage::Frequency(if cell.owner == owner { self.frequency(cell, now) } else { 0 }),
            false => Usage::IdleSeconds(cell.idle_seconds(now)),
        }
    }

    pub fn set(&self, key: &Key, usage: Usage, now: UnixMillis) {
        let (idle, frequency) = match usage {
            Usage::IdleSeconds(idle) => (idle, FIRST_FREQUENCY),
            Usage::Frequency(frequency) => (0, frequency),
        };
        let (place, owner) = self.locate(key, now);
        let accessed_at = ticks(now).saturating_sub(u64::from(idle) * TICKS_PER_SECOND);
        place.store(Cell { accessed_at, owner, frequency }.pack(), Ordering::Relaxed);
    }

    /// Returns a key's rank for eviction: the lower it is, the less the key is used. A key without a cell has
    /// rank 0.
    pub fn rank(&self, key: &Key, now: UnixMillis) -> u64 {
        let (place, owner) = self.locate(key, now);
        Some(Cell::load(place)).filter(|cell| cell.owner == owner).map_or(0, |cell| self.rank_of(cell, now))
    }

    /// Whether the table is large enough for this many keys, or as large as it gets, so that
    /// [`Self::grow_for`] would do nothing.
    pub fn suits(&self, keys: u64) -> bool {
        self.size.load(Ordering::Relaxed) >= size_for(keys)
    }

    /// Copies the usage into a larger table, if this many keys need one. That takes a while, and accesses
    /// meanwhile may be lost.
    pub fn grow_for(&self, keys: u64) {
        let (old, new) = (self.size.load(Ordering::Acquire), size_for(keys));
        if new <= old {
            return;
        }
        for (at, cell) in self.cells(old).iter().map(Cell::load).enumerate() {
            let places = self.bucket(new, at / SIZES[old].1, cell.owner);
            if let Some(free) = places.iter().find(|place| cell.owner != 0 && Cell::load(place).owner == 0) {
                free.store(cell.pack(), Ordering::Relaxed);
            }
        }
        self.size.fetch_max(new, Ordering::Release);
    }

    fn rank_of(&self, cell: Cell, now: UnixMillis) -> u64 {
        match self.counts_frequency.load(Ordering::Relaxed) {
            _ if cell.owner == 0 => 0,
            true => u64::from(self.frequency(cell, now)) << TICK_BITS | cell.accessed_at,
            false => cell.accessed_at,
        }
    }

    fn frequency(&self, cell: Cell, now: UnixMillis) -> u8 {
        let decay = (cell.idle_seconds(now) / 60).checked_div(self.decay_minutes.load(Ordering::Relaxed));
        cell.frequency.saturating_sub(u8::try_from(decay.unwrap_or(0)).unwrap_or(u8::MAX))
    }

    fn cells(&self, size: usize) -> &[AtomicU64] {
        self.tables[size].get_or_init(|| unused_cells(size))
    }

    fn bucket(&self, size: usize, hash: usize, owner: u32) -> &[AtomicU64] {
        let (sections, ways) = SIZES[size];
        let bucket = (owner as usize & (sections - 1)) * BUCKETS + hash % BUCKETS;
        &self.cells(size)[bucket * ways..][..ways]
    }

    /// Returns the key's cell, or else the cell that it would take, together with the key's fingerprint.
    fn locate(&self, key: &Key, now: UnixMillis) -> (&AtomicU64, u32) {
        let hash = self.hasher.hash_one(key);
        let owner = ((hash >> (u64::BITS - PRINT_BITS)) as u32).max(1);
        let places = self.bucket(self.size.load(Ordering::Acquire), hash as usize, owner);
        if let [only] = places {
            return (only, owner);
        }
        let own = places.iter().find(|place| Cell::load(place).owner == owner);
        let least_used = || places.iter().min_by_key(|place| self.rank_of(Cell::load(place), now));
        (own.or_else(least_used).unwrap_or(&places[0]), owner)
    }
}

fn size_for(keys: u64) -> usize {
    let is_enough = |size: &usize| cell_count(*size) as u64 / CELLS_PER_KEY >= keys;
    (1..SIZES.len()).find(is_enough).unwrap_or(SIZES.len() - 1)
}

#[cfg(test)]
mod tests {
    use tercet_common::Database;

    use super::*;

    #[test]
    fn idle_time_grows_and_frequency_decays() {
        let (table, key) = (UsageTable::default(), Key::new(Database::ZERO, "k").unwrap());
        table.touch(&key, UnixMillis(1_000));
        assert_eq!(table.get(&key, UnixMillis(8_000)), Usage::IdleSeconds(7));
        table.counts_frequency.store(true, Ordering::Relaxed);
        table.log_factor.store(0, Ordering::Relaxed);
        (0..300).for_each(|_| table.touch(&key, UnixMillis(1_000)));
        assert_eq!(table.get(&key, UnixMillis(1_000)), Usage::Frequency(255));
        assert_eq!(table.get(&key, UnixMillis(181_000)), Usage::Frequency(252));
    }

    #[test]
    fn a_full_bucket_forgets_its_least_used_key_and_growing_forgets_none() {
        for counts_frequency in [false, true] {
            let table = UsageTable { counts_frequency: counts_frequency.into(), ..UsageTable::default() };
            table.grow_for(1);
            let (now, key) = (UnixMillis(60_000), Key::new(Database::ZERO, "k").unwrap());
            let hash = table.hasher.hash_one(&key) as usize;
            let (_, owner) = table.locate(&key, now);
            // The oldest cell is the most frequent one.
            for (place, nth) in table.bucket(1, hash, owner).iter().zip(1..) {
                let other = Cell { accessed_at: nth.into(), owner: owner ^ nth, frequency: 20 - nth as u8 };
                place.store(Cell { owner: other.owner.max(1), ..other }.pack(), Ordering::Relaxed);
            }
            assert_eq!(table.rank(&key, now), 0);
            table.touch(&key, now);
            let taken =
                table.bucket(1, hash, owner).iter().position(|place| Cell::load(place).owner == owner);
            assert_eq!(taken, Some(if counts_frequency { 7 } else { 0 }));
            let rank = table.rank(&key, now);
            assert!(rank > 0 && !table.suits(500_000));
            table.grow_for(500_000);
            assert!(table.rank(&key, now) == rank && table.suits(500_000));
        }
    }
}
