//! Keeps expiry consistent between transactions, for which time stands still, and observers that take no locks,
//! such as listings and searches. The rules: `docs/protocol/deletion.md#expiry-beside-a-transaction`.

use std::sync::Arc;

use smallvec::SmallVec;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, DataType, Key, Row, UnixMillis};

use super::Transactions;
use super::working_set::Entry;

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

/// The expiries that a transaction has met among its keys.
#[derive(Default)]
pub(super) struct SeenExpiries {
    /// The live versions with an expiry that the transaction was shown. They are kept here because the
    /// working set drops a version during a direct put.
    rows: SmallVec<[Arc<Row>; 1]>,
    /// The earliest expiry among `rows`.
    first: Option<UnixMillis>,
    /// The latest time at which an absent key may have expired, among the keys that the transaction asked for
    /// while it was running.
    last_absent: Option<UnixMillis>,
}

impl SeenExpiries {
    /// Notes a live version that expires at this time.
    pub(super) fn add_live(&mut self, row: Arc<Row>, at: UnixMillis) {
        self.first = Some(self.first.map_or(at, |first| first.min(at)));
        self.rows.push(row);
    }

    /// Notes an absent key, with the latest time at which it may have expired.
    pub(super) fn add_absent(&mut self, expired_at: Option<UnixMillis>) {
        self.last_absent = self.last_absent.max(expired_at);
    }

    /// Whether one of the versions that the transaction has seen alive has expired by `now`.
    fn has_outlived_a_key(&self, now: UnixMillis) -> bool {
        self.first.is_some_and(|at| at.is_over(now))
    }

    /// Whether no single moment fits the transaction's view: it has seen one key alive, and another one gone
    /// that expired no earlier than the first.
    pub(super) fn are_contradictory(&self, now: UnixMillis) -> bool {
        self.has_outlived_a_key(now)
            && self.first <= self.last_absent
            && !mutants::on(Mutant::LaterExpiryUnnoticed)
    }
}

/// Returns the latest time at which a value that is deleted at `now` may have expired, or `None` if it cannot
/// have expired. A hash also ends with its last field.
pub(super) fn expiry_of_deleted(content: &Content, now: UnixMillis) -> Option<UnixMillis> {
    let is_hash = content.data_type() == Some(DataType::Hash);
    content.expires_at().filter(|at| at.is_over(now)).or(is_hash.then_some(now))
}

impl Transactions {
    /// Returns the times by which an observer without locks, such as a listing, judges expiry. From here on,
    /// no transaction is given a key that has expired by that moment, so only the keys that are held already
    /// can still be renewed.
    pub fn observe_expiry(&mut self) -> ExpiryTimes {
        self.observed_at = self.wall;
        let now = self.time_of_day;
        // A follower's keys are renewed only by its source.
        let is_suspended = self.wall != now;
        let times = self.open.values().filter_map(|transaction| transaction.wall).filter(|_| !is_suspended);
        ExpiryTimes { now, horizon: times.fold(now, UnixMillis::min) }
    }

    /// The versions that have expired since a running transaction was shown them, in no particular order.
    pub fn held_past_expiry(&self) -> impl Iterator<Item = &Arc<Row>> {
        let seen = self.open.values().map(|transaction| &transaction.expiries);
        seen.filter(|seen| seen.has_outlived_a_key(self.wall) && !mutants::on(Mutant::ListingSkipsHeld))
            .flat_map(|seen| &seen.rows)
            .filter(|row| row.content.is_expired(self.wall))
    }

    /// The time of the running transaction that holds this key, if there is one.
    pub fn holder_time(&self, key: &Key) -> Option<UnixMillis> {
        self.time_of_holder(&self.entries[self.entries.find(key)?])
    }

    /// Whether a field of the entry's hash has expired, and is still alive for the transaction that holds it.
    pub(super) fn has_renewable_field(&self, entry: &Entry) -> bool {
        let held = entry.row().zip(self.time_of_holder(entry));
        held.is_some_and(|(row, since)| row.content.may_lose_fields(since, self.wall))
            && !mutants::on(Mutant::ReadPastFieldRenewal)
    }

    fn time_of_holder(&self, entry: &Entry) -> Option<UnixMillis> {
        self.open.get(&entry.first_in_queue().filter(|_| entry.is_granted)?)?.wall
    }

    /// The latest time by which an observer without locks may have treated keys as expired. No transaction
    /// may be shown such a key alive.
    pub(super) fn observed_until(&self) -> UnixMillis {
        // The clock may have gone back, or expiry may have been suspended.
        if mutants::on(Mutant::RevivedAfterListing) { UnixMillis(0) } else { self.observed_at.min(self.wall) }
    }

    /// Returns a pinned key's live version for [`super::Event::Peek`], or `None` unless that version is in
    /// memory and durable. The key's holder may yet renew it, so that transaction's time decides whether it
    /// has expired.
    pub(super) fn peek(&mut self, key: &Key) -> Option<Option<Arc<Row>>> {
        let entry = &self.entries[self.entries.find(key)?];
        let is_durable = entry.changed_in <= self.log.durable;
        let version = entry.loaded().cloned().filter(|_| is_durable && self.unlocking.is_empty())?;
        let now = self.time_of_holder(entry).unwrap_or(self.wall);
        if version.as_ref().is_some_and(|row| row.content.is_expired(now)) {
            self.observed_at = self.wall;
        }
        Some(version.filter(|row| row.content.is_live(now)))
    }
}
