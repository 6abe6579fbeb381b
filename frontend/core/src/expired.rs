//! Judges expiry, and remembers the keys that have expired lately.
//!
//! Time stands still for a transaction, but other commands go on deleting expired keys. With that record, a
//! transaction can tell such a key from one that has been absent all along. The record also lets an expiry be announced
//! once, although an operation and the collection of the expired version may both meet it.

use std::hash::BuildHasher;

use hashbrown::{DefaultHashBuilder, HashMap};
use tercet_common::{Key, Row, UnixMillis};

/// The number of recently expired keys in a full generation of the record. A generation takes less than two
/// megabytes.
const GENERATION_KEYS: usize = 50_000;

/// The times by which keys expire.
#[derive(Clone, Copy, Default)]
pub(super) struct ExpiryClock {
    /// The time by which clients' keys expire. It differs from `time_of_day` only while their expiry is suspended.
    for_clients: UnixMillis,
    /// The time by which Tercet's own keys expire.
    time_of_day: UnixMillis,
}

impl ExpiryClock {
    pub(super) fn at(time_of_day: UnixMillis) -> Self {
        Self { for_clients: time_of_day, time_of_day }
    }

    pub(super) fn suspend_at(&mut self, for_clients: UnixMillis) {
        self.for_clients = for_clients;
    }

    pub(super) fn for_clients(self) -> UnixMillis {
        self.for_clients
    }

    /// The time by which this key expires. A follower leaves clients' keys to its source, but the hidden keys that
    /// expire, such as cached scripts, are its own.
    pub(super) fn time_for(self, key: &Key) -> UnixMillis {
        if key.database().is_hidden() { self.time_of_day } else { self.for_clients }
    }

    pub(super) fn has_expired(self, row: &Row) -> bool {
        row.content.is_expired(self.time_for(&row.key))
    }
}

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
///
/// Invariant: an expiry that a collection has announced is never assigned to anybody else.
#[derive(Default)]
pub(super) struct ExpiredKeys {
    /// The expiry times, by the hashes of the keys. It never has more than [`GENERATION_KEYS`].
    newer: HashMap<u64, (UnixMillis, Announcer)>,
    /// The previous generation, which is forgotten when `newer` is full.
    older: HashMap<u64, (UnixMillis, Announcer)>,
    /// The latest expiry time among the forgotten keys.
    forgotten: Option<UnixMillis>,
    /// The hasher that turns keys into the numbers of both generations.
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

    /// Begins to collect the version of a key that has expired at this time, and returns whether it did. The listing
    /// may be outdated, and must not replace the record of a later expiry.
    pub(super) fn begin_collecting(&mut self, key: &Key, at: UnixMillis) -> bool {
        let is_latest = self.get(key).is_none_or(|(noted, _)| noted <= at);
        if is_latest {
            self.assign(key, at, Announcer::PendingCollection);
        }
        is_latest
    }

    /// Ends a collection, and returns whether it has to announce the expiry. It need not if an earlier attempt has
    /// failed after doing so. Returns `None` if an operation has met the key, so that the version must stay.
    pub(super) fn finish_collecting(&mut self, key: &Key, at: UnixMillis) -> Option<bool> {
        let (_, announcer) =
            self.get(key).filter(|(noted, by)| *noted == at && *by != Announcer::Operation)?;
        self.assign(key, at, Announcer::Collection);
        Some(announcer == Announcer::PendingCollection)
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::Database;

    use super::*;

    #[test]
    fn hidden_keys_expire_by_the_time_of_day_while_the_expiry_of_the_others_is_suspended() {
        let keys = [Database::ZERO, Database::SCRIPTS].map(|database| Key::new(database, "k").unwrap());
        let times = |clock: ExpiryClock| keys.each_ref().map(|key| clock.time_for(key).0);
        let mut clock = ExpiryClock::at(UnixMillis(9));
        assert_eq!(times(clock), [9, 9]);
        clock.suspend_at(UnixMillis(2));
        assert_eq!(times(clock), [2, 9]);
    }

    #[test]
    fn either_an_operation_or_a_collection_announces_an_expiry() {
        let (mut expired, at) = (ExpiredKeys::default(), UnixMillis(5));
        let [a, b] = ["a", "b"].map(|name| Key::new(Database::ZERO, name).unwrap());
        assert!(expired.begin_collecting(&a, at) && expired.begin_collecting(&b, at));
        expired.note_put(&a);
        assert_eq!(
            [&a, &b, &b].map(|key| expired.finish_collecting(key, at)),
            [None, Some(true), Some(false)]
        );
        expired.note(&b, at);
        assert!(expired.is_announced(&b) && !expired.begin_collecting(&b, UnixMillis(4)));
    }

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
