//! Deletes expired keys for the sweeper, and remembers the keys that have expired lately.
//!
//! Time stands still for a transaction, but other commands go on deleting expired keys. With that record, a
//! transaction can tell such a key from one that has been absent all along.

use std::hash::BuildHasher;
use std::sync::Arc;

use hashbrown::{DefaultHashBuilder, HashMap};
use tercet_common::{Key, Row, UnixMillis};

use super::key_queue::{Batch, Item, Queued};
use super::{Core, ReadDone};
use crate::op::{Op, ReadLevel, ReadOp};

/// The number of keys in a full generation, which takes about a megabyte.
const GENERATION_KEYS: usize = 50_000;

#[derive(Default)]
pub(super) struct ExpiredKeys {
    /// The expiry times, by the hashes of the keys. It never has more than [`GENERATION_KEYS`].
    newer: HashMap<u64, UnixMillis>,
    /// The previous generation, which is forgotten when `newer` is full.
    older: HashMap<u64, UnixMillis>,
    /// The latest expiry time among the forgotten keys.
    forgotten: Option<UnixMillis>,
    hasher: DefaultHashBuilder,
}

impl ExpiredKeys {
    /// Notes that a key which has expired at this time is being deleted.
    pub(super) fn note(&mut self, key: &Key, at: UnixMillis) {
        if self.newer.len() == GENERATION_KEYS {
            self.forgotten = self.forgotten.max(self.older.drain().map(|(_, at)| at).max());
            std::mem::swap(&mut self.newer, &mut self.older);
        }
        self.newer.insert(self.hasher.hash_one(key), at);
    }

    /// The latest time at which this key may have expired. `None` if it surely has not.
    pub(super) fn latest(&self, key: &Key) -> Option<UnixMillis> {
        let hash = self.hasher.hash_one(key);
        self.newer.get(&hash).or_else(|| self.older.get(&hash)).copied().or(self.forgotten)
    }
}

impl Core {
    /// Reads a key that the sweeper takes for expired, which deletes the key if it is. At [`ReadLevel::Quorum`] it goes
    /// straight to the key's queue, where any read of an expired key ends. [`ReadLevel::All`] also repairs a replica that
    /// has an outdated version.
    pub fn expire(&mut self, key: Key, level: ReadLevel, done: ReadDone) {
        let op = ReadOp { key, level, whole: false, done };
        self.out.internal_operations += 1;
        match level {
            ReadLevel::Quorum => {
                self.enqueue(Queued::confirm(op, self.now, self.now + self.tuning.request_timeout))
            }
            ReadLevel::All => self.submit(Op::Read(op)),
        }
    }

    /// The cached version of the key, if it has expired and the batch begins with a read. Its tombstone needs no base read.
    pub(super) fn expired_in_cache(&mut self, batch: &Batch) -> Option<Row> {
        let first = batch.ops.first().filter(|first| matches!(first.item, Item::Confirm { .. }))?;
        if self.pins.contains_key(&first.key) {
            return None;
        }
        self.cached(&first.key)?.filter(|row| self.has_expired(row)).map(Arc::unwrap_or_clone)
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::Database;

    use super::*;

    #[test]
    fn recent_expiries_are_exact_and_older_ones_leave_an_upper_bound() {
        let key = |n: usize| Key::new(Database::ZERO, n.to_string()).unwrap();
        let time = |n: usize| UnixMillis(n as i64);
        let (mut expired, last) = (ExpiredKeys::default(), 2 * GENERATION_KEYS);
        (0..last).for_each(|n| expired.note(&key(n), time(n)));
        assert_eq!([expired.latest(&key(0)), expired.latest(&key(last))], [Some(time(0)), None]);
        expired.note(&key(last), time(last));
        for (n, latest) in [(0, GENERATION_KEYS - 1), (GENERATION_KEYS, GENERATION_KEYS), (last, last)] {
            assert_eq!(expired.latest(&key(n)), Some(time(latest)));
        }
        assert_eq!(expired.newer.len() + expired.older.len(), GENERATION_KEYS + 1);
    }
}
