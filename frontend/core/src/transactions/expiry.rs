//! Keeps expiry consistent between transactions, for which time stands still, and observers that take no locks,
//! such as listings and searches. The rules: `docs/protocol/deletion.md#expiry-beside-a-transaction`.

use std::sync::Arc;

use hashbrown::HashSet;
use smallvec::SmallVec;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, Key, Row, UnixMillis};

use super::clock::Clock;
use super::entry::Entry;
use super::{Cores, KeyChange};
use crate::op::{Need, Versions};

/// The times by which an observer without locks judges expiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExpiryTimes {
    /// The present time, which decides the expiry of every key that no running transaction holds.
    pub now: UnixMillis,
    /// The time of the oldest running transaction, or else `now`. An expiry that is over by then is final.
    pub horizon: UnixMillis,
}

impl ExpiryTimes {
    /// The times while no transaction is running.
    pub fn at(now: UnixMillis) -> Self {
        Self { now, horizon: now }
    }
}

/// The time of one transaction, and the expiries that it has met among its keys. It decides which versions the
/// transaction is shown.
///
/// Invariant: the time never changes once it is fixed, and one moment fits all that the transaction was shown.
#[derive(Default)]
pub(super) struct ExpiryView {
    /// The time by which the transaction judges expiry, fixed when it begins to run.
    wall: Option<UnixMillis>,
    /// Keys that it was shown as absent because they had expired.
    expired: Vec<Key>,
    /// The live versions with an expiry that the transaction was shown. They are kept here because the
    /// working set drops a version during a direct put.
    rows: SmallVec<Arc<Row>, 1>,
    /// The earliest expiry among `rows`.
    first: Option<UnixMillis>,
    /// The latest time at which an absent key may have expired, among the keys that the transaction asked for
    /// while it was running.
    last_absent: Option<UnixMillis>,
}

impl ExpiryView {
    /// The transaction's time, if it has begun to run with locks.
    pub(super) fn wall(&self) -> Option<UnixMillis> {
        self.wall
    }

    /// Returns the live versions of further keys that the transaction holds, or `None` if it must begin again because
    /// the expiries fit no single moment.
    pub(super) fn show<'a>(
        &mut self,
        cores: &mut impl Cores,
        entries: impl ExactSizeIterator<Item = &'a Entry>,
        need: Need,
        clock: &Clock,
    ) -> Option<Versions> {
        let (wall, mut would_revive_a_key) = (*self.wall.get_or_insert(clock.wall()), false);
        let mut rows = Vec::with_capacity(entries.len());
        for entry in entries {
            let row = entry.row().filter(|_| need != Need::Nothing);
            match row.and_then(|row| Some((row, row.content.expires_at()?))) {
                Some((_, at)) if at.is_over(wall) => {
                    cores.with(entry.partition, |core| core.expired.note(&entry.key, at));
                    self.expired.push(entry.key.clone());
                }
                Some((row, at)) => {
                    would_revive_a_key |= at.is_over(clock.observed_until());
                    self.first = Some(self.first.map_or(at, |first| first.min(at)));
                    self.rows.push(row.clone());
                }
                // Time stands still for the transaction, but not for those who delete expired keys.
                None if wall < clock.wall() && row.is_none_or(|row| row.content == Content::Tombstone) => {
                    let expired_at = cores.with(entry.partition, |core| core.expired.latest(&entry.key));
                    self.last_absent = self.last_absent.max(expired_at);
                }
                None => {}
            }
            rows.push(row.filter(|row| row.content.is_live(wall)).cloned());
        }
        // The transaction has seen one key alive, and another one gone that expired no earlier than the first.
        let is_contradictory = self.has_outlived_a_key(clock.wall())
            && self.first <= self.last_absent
            && !mutants::on(Mutant::LaterExpiryUnnoticed);
        (!would_revive_a_key && !is_contradictory).then_some(Versions { now: wall, rows })
    }

    /// Whether one of the versions that the transaction has seen alive has expired by `now`.
    fn has_outlived_a_key(&self, now: UnixMillis) -> bool {
        self.first.is_some_and(|at| at.is_over(now))
    }

    /// The versions that the transaction was shown alive, and that have expired by `now`.
    pub(super) fn outlived(&self, now: UnixMillis) -> impl Iterator<Item = &Arc<Row>> {
        let has_any = self.has_outlived_a_key(now) && !mutants::on(Mutant::ListingSkipsHeld);
        self.rows.iter().take_while(move |_| has_any).filter(move |row| row.content.is_expired(now))
    }

    /// Adds the deletion of each key that was shown as expired, and is not among the `changes`. Without a tombstone, a
    /// frontend whose clock is behind would show the value again.
    pub(super) fn add_tombstones(&self, changes: &mut Vec<KeyChange>) {
        if !self.expired.is_empty() && !mutants::on(Mutant::ExpiryWithoutTombstone) {
            let changed: HashSet<Key> = changes.iter().map(|change| change.key.clone()).collect();
            let expired = self.expired.iter().filter(|key| !changed.contains(*key));
            changes.extend(expired.map(|key| KeyChange::new(key.clone(), Content::Tombstone, None)));
        }
    }

    /// Returns the keys that were shown as absent because they had expired.
    pub(super) fn into_expired(self) -> Vec<Key> {
        self.expired
    }
}

/// Returns the latest time at which a value that is deleted at `now` may have expired, or `None` if it cannot
/// have expired. A hash also ends with its last field, and a set with its last member.
pub(super) fn expiry_of_deleted(content: &Content, now: UnixMillis) -> Option<UnixMillis> {
    content
        .expires_at()
        .filter(|at| at.is_over(now))
        .or_else(|| content.may_have_expiring_elements().then_some(now))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{clock_at, core, key, loaded, row};
    use super::*;

    /// Shows a key that expires at the time 100. Returns whether it is alive, unless the transaction must begin again.
    fn show(view: &mut ExpiryView, name: &'static str, clock: &Clock) -> Option<bool> {
        let core = &mut core();
        let entry = loaded(core, name, Some(row(name, Some(UnixMillis(100)))));
        view.show(core, [&entry].into_iter(), Need::Whole, clock).map(|versions| versions.rows[0].is_some())
    }

    #[test]
    fn time_stands_still_until_an_observer_has_seen_a_key_expired() {
        let (mut view, mut later) = (ExpiryView::default(), clock_at(200));
        assert_eq!([show(&mut view, "a", &clock_at(50)), show(&mut view, "b", &later)], [Some(true); 2]);
        assert_eq!([100, 101].map(|now| view.outlived(UnixMillis(now)).count()), [0, 2]);
        later.observe(view.wall());
        assert_eq!(show(&mut view, "c", &later), None);
    }

    #[test]
    fn an_expired_key_gets_a_tombstone_unless_it_is_changed() {
        let mut view = ExpiryView::default();
        assert_eq!(["a", "b"].map(|name| show(&mut view, name, &clock_at(200))), [Some(false); 2]);
        let mut changes = vec![KeyChange::new(key("a"), Content::string("new", None), None)];
        view.add_tombstones(&mut changes);
        let changes: Vec<_> =
            changes.into_iter().map(|it| (it.key, it.content == Content::Tombstone)).collect();
        assert_eq!(changes, [(key("a"), false), (key("b"), true)]);
    }
}
