//! Deletes expired keys for the sweeper, and remembers the keys that have expired lately.
//!
//! Time stands still for a transaction, but other commands go on deleting expired keys. With that record, a
//! transaction can tell such a key from one that has been absent all along. The record also lets an expiry be announced
//! once, although an operation and the collection of the expired version may both meet it.

use std::hash::BuildHasher;
use std::sync::Arc;

use hashbrown::{DefaultHashBuilder, HashMap};
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, Promise, Row, UnixMillis};

use super::key_queue::{Batch, Item, Queued};
use super::{Core, ReadDone};
use crate::op::{Op, ReadLevel, ReadOp};

/// The number of recently expired keys in a full generation of the record. A generation takes less than two
/// megabytes.
const GENERATION_KEYS: usize = 50_000;

/// The party that is responsible for announcing a key's expiry, so that it is announced only once.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Announcer {
    /// An operation has found the key expired, and announces that once its put or its commit is acknowledged.
    Operation,
    /// A collection has begun, and announces the expiry unless an operation finds the key first.
    PendingCollection,
    /// A collection has announced the expiry. Operations may still find the version, and say nothing.
    Collection,
}

/// A bounded record of the keys that have expired lately, kept in two generations.
#[derive(Default)]
pub(super) struct ExpiredKeys {
    /// The expiry times, by the hashes of the keys. It never has more than [`GENERATION_KEYS`].
    newer: HashMap<u64, (UnixMillis, Announcer)>,
    /// The previous generation, which is forgotten when `newer` is full.
    older: HashMap<u64, (UnixMillis, Announcer)>,
    /// The latest expiry time among the forgotten keys.
    forgotten: Option<UnixMillis>,
    hasher: DefaultHashBuilder,
}

impl ExpiredKeys {
    /// Notes that an operation is deleting or replacing a key which has expired at this time.
    pub(super) fn note(&mut self, key: &Key, at: UnixMillis) {
        self.assign(key, at, Announcer::Operation);
    }

    /// Records who announces an expiry, unless a collection has done so.
    fn assign(&mut self, key: &Key, at: UnixMillis, announcer: Announcer) {
        if self.get(key) == Some((at, Announcer::Collection)) {
            return;
        }
        if self.newer.len() == GENERATION_KEYS {
            self.forgotten = self.forgotten.max(self.older.drain().map(|(_, (at, _))| at).max());
            std::mem::swap(&mut self.newer, &mut self.older);
        }
        self.newer.insert(self.hasher.hash_one(key), (at, announcer));
    }

    /// Notes a put of the key, after which a collection that has begun must announce nothing.
    pub(super) fn note_put(&mut self, key: &Key) {
        if let Some((at, Announcer::PendingCollection)) = self.get(key) {
            self.note(key, at);
        }
    }

    fn get(&self, key: &Key) -> Option<(UnixMillis, Announcer)> {
        let hash = self.hasher.hash_one(key);
        self.newer.get(&hash).or_else(|| self.older.get(&hash)).copied()
    }

    /// Whether a collection has announced the expiry that was last noted for this key.
    pub(super) fn is_announced(&self, key: &Key) -> bool {
        matches!(self.get(key), Some((_, Announcer::Collection)))
    }

    /// The latest time at which this key may have expired. `None` if it surely has not.
    pub(super) fn latest(&self, key: &Key) -> Option<UnixMillis> {
        self.get(key).map(|(at, _)| at).or(self.forgotten)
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

    /// Begins collecting an expired version without a tombstone. Call it before the replicas are asked whether they
    /// all hold the version. Returns `false` if it has not expired, or if a put or the transaction log may have a
    /// later version.
    pub fn begin_collecting(&mut self, row: &Row) -> bool {
        // The listing may be outdated, and must not replace the record of a later expiry.
        let later = self.expired.get(&row.key).map(|(noted, _)| noted);
        let Some(at) = self.idle_expiry(row).filter(|at| later <= Some(*at)) else { return false };
        self.expired.assign(&row.key, at, Announcer::PendingCollection);
        true
    }

    /// Announces the expiry of a version that all replicas hold, after they have given `promise`. Returns whether they may
    /// delete it. They may not if an operation has met the key since [`Self::begin_collecting`].
    pub fn finish_collecting(&mut self, row: &Row, promise: Promise) -> bool {
        let is_owned = self.promise_of(row.key.partition()) == Some(promise);
        let Some(at) = self.idle_expiry(row).filter(|_| is_owned) else { return false };
        match self.expired.get(&row.key).filter(|(noted, _)| *noted == at) {
            Some((_, Announcer::PendingCollection)) => {
                self.expired.assign(&row.key, at, Announcer::Collection);
                self.cache.forget(&row.key);
                // A decoded collection would keep its pages from being deleted.
                self.opened.forget(&row.key);
                let now = self.now;
                if let Some(partition) = self.partition_mut(row.key.partition()) {
                    partition.filter.key_deleted(&row.key, now);
                }
                self.out.counts.expired += 1;
                self.out.side_effects.expired.push(row.key.clone());
                true
            }
            // An earlier attempt has failed after this point.
            Some((_, Announcer::Collection)) => true,
            Some((_, Announcer::Operation)) | None => false,
        }
    }

    /// Returns the expiry time of a version, if it has expired and its key is neither pinned nor being read or put.
    fn idle_expiry(&self, row: &Row) -> Option<UnixMillis> {
        let is_idle = !self.is_in_use(&row.key) || mutants::on(Mutant::ExpiredCollectedInUse);
        row.content.expires_at().filter(|_| is_idle && self.has_expired(row))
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
