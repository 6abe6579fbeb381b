//! Reads that take no locks, because their keys are in memory and no write is on its way.

use std::sync::Arc;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, Row, UnixMillis};

use super::Cores;
use super::answers::Seen;
use super::entry::{Entry, suffices};
use super::locks::Locks;
use super::working_set::WorkingSet;
use crate::op::Need;

/// The number of keys from which on a read prefetches their cache entries, so that the CPU cache misses of
/// the lookups overlap.
const PREFETCHED_KEYS_MIN: usize = 4;

type Rows = Vec<Option<Arc<Row>>>;

/// Decides which versions a read may be shown without locks. It changes neither the entries nor the locks.
pub(super) struct UnlockedRead<'a> {
    /// The keys that are locked or logged.
    pub(super) entries: &'a WorkingSet,
    /// The open transactions, which may hold those keys.
    pub(super) locks: &'a Locks,
    /// What the read needs to know of its keys.
    pub(super) need: Need,
    /// The time by which the read judges expiry.
    pub(super) wall: UnixMillis,
}

impl UnlockedRead<'_> {
    /// Returns the live versions of all these keys, or `None` if the read needs locks after all.
    pub(super) fn all(&self, cores: &mut impl Cores, keys: &[Key], seen: &mut Seen) -> Option<Rows> {
        if keys.len() >= PREFETCHED_KEYS_MIN {
            cores.each_of(keys, |core| core.prefetch(keys));
        }
        keys.iter().map(|key| self.version(cores, key, seen)).collect()
    }

    /// Adds the live versions of these keys to `rows`, up to the first key that would need a lock.
    pub(super) fn some(&self, cores: &mut impl Cores, keys: &[Key], rows: &mut Rows, seen: &mut Seen) {
        cores.each_of(keys, |core| core.prefetch(keys));
        rows.reserve(keys.len());
        rows.extend(keys.iter().map_while(|key| self.version(cores, key, seen)));
    }

    /// Returns a key's live version, and adds it to `seen`. The outer `None` means that the read needs locks after all,
    /// because the key is not in memory, has expired, or has a write on its way.
    fn version(&self, cores: &mut impl Cores, key: &Key, seen: &mut Seen) -> Option<Option<Arc<Row>>> {
        let (partition, whole) = (key.partition(), self.need == Need::Whole);
        let (row, changed_in) = match self.entries.find(key).map(|id| &self.entries[id]) {
            None => (cores.with(partition, |core| core.is_settled(key).then(|| core.peek(key, whole)))??, 0),
            Some(entry) => {
                let is_current = self.locks.are_all_running(entry)
                    && !cores.with(partition, |core| core.pins.has_parked(key))
                    && !self.has_renewable_field(entry);
                (entry.loaded().filter(|_| is_current)?.clone(), entry.steps.changed_in())
            }
        };
        // An expired key needs its tombstone first.
        let is_expired = row.as_ref().is_some_and(|row| row.content.is_expired(self.wall));
        (!is_expired && suffices(row.as_ref(), self.need, self.wall)).then(|| {
            seen.add(partition, changed_in);
            row.filter(|row| row.content.is_live(self.wall))
        })
    }

    /// Whether a field of the entry's hash has expired, and is still alive for the transaction that holds it.
    fn has_renewable_field(&self, entry: &Entry) -> bool {
        let held = entry.row().zip(self.locks.time_of_holder(entry));
        held.is_some_and(|(row, since)| row.content.may_lose_fields(since, self.wall))
            && !mutants::on(Mutant::ReadPastFieldRenewal)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{core, key, loaded, pin_loaded, row};
    use super::*;

    #[test]
    fn an_expired_or_unknown_key_needs_a_lock() {
        let (core, mut entries, seen) = (&mut core(), WorkingSet::default(), &mut Seen::default());
        let [_, expired] = ["absent", "expired"].map(|name| pin_loaded(core, &mut entries, name));
        entries[expired] = loaded(core, "expired", Some(row("expired", Some(UnixMillis(1)))));
        let read = UnlockedRead {
            entries: &entries,
            locks: &Locks::default(),
            need: Need::Whole,
            wall: UnixMillis(2),
        };
        let mut rows = read.all(core, &[key("absent")], seen).unwrap();
        for name in ["expired", "unknown"] {
            assert!(read.all(core, &["absent", name].map(key), seen).is_none());
            read.some(core, &["absent", name, "absent"].map(key), &mut rows, seen);
        }
        assert_eq!(rows, [None, None, None]);
    }
}
