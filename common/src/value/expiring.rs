//! Named elements that may each expire on their own: the fields of a hash, and the members of a set.
//!
//! The data of an element that expires begins with 1 and the time in milliseconds since 1970 (8 bytes, big-endian).
//! Expired elements stay until [`Expiring::remove_expired`], so readers have to leave them out.

use super::elements::{Buffer, concat, numbered, split_number};
use super::members::{Members, name_of};
use super::{Damaged, Edits};
use crate::UnixMillis;
use crate::encoding::Record;
use crate::pages::{Item, Tree, intact};

/// The first byte of the data of an element that expires.
const EXPIRES: u8 = 1;

#[derive(Clone, Default, PartialEq, Debug)]
pub(super) struct Expiring<const LISTED: usize> {
    pub(super) members: Members<LISTED>,
    /// An index of exactly the members that have an expiry time, sorted by time and name. It lets expired members be
    /// counted without reading the others.
    pub(super) deadlines: Tree,
}

/// Builds the data of an element that expires `at`.
pub(super) fn timed(at: UnixMillis, rest: &[u8]) -> Buffer {
    concat(&[&[EXPIRES], &at.0.to_be_bytes(), rest])
}

/// Splits data that [`timed`] has built into the time and the rest. Other data is returned whole.
pub(super) fn split_time(data: &[u8]) -> Result<(Option<UnixMillis>, &[u8]), Damaged> {
    let [EXPIRES, rest @ ..] = data else { return Ok((None, data)) };
    let (at, rest) = rest.split_first_chunk().ok_or(Damaged)?;
    Ok((Some(UnixMillis(i64::from_be_bytes(*at))), rest))
}

pub(super) fn expiry_in(data: &[u8]) -> Option<UnixMillis> {
    intact(split_time(data)).0
}

impl<const LISTED: usize> Expiring<LISTED> {
    /// Builds the elements from these puts and removals. `check` says whether an element's data is valid.
    pub(super) fn replay(
        records: &[Record<'_>],
        check: impl Fn(&[u8]) -> Result<(), Damaged>,
    ) -> Result<Self, Damaged> {
        let all_data = || records.iter().filter_map(|(_, data)| *data);
        all_data().try_for_each(check)?;
        let (members, mut deadlines) = (Members::replay(records), Vec::new());
        if all_data().any(|data| expiry_in(data).is_some()) {
            members.for_each(|name, data| {
                deadlines.extend(expiry_in(data).map(|at| deadline(at, name).to_vec()))
            });
            deadlines.sort_unstable();
        }
        Ok(Self { members, deadlines: deadlines.iter().map(|key| (key, [])).collect() })
    }

    pub(super) fn len(&self, now: UnixMillis) -> usize {
        self.members.len() - self.expired(now).min(self.members.len())
    }

    pub(super) fn is_empty(&self, now: UnixMillis) -> bool {
        self.members.len() == 0 || self.end().is_some_and(|end| end.is_over(now))
    }

    /// Returns the earliest expiry time, which may have passed already, or `None` if no element expires.
    pub(super) fn next_expiry(&self) -> Option<UnixMillis> {
        self.deadlines.at(0).map(|first| time_of(first.key()))
    }

    /// Returns the expiry time of the longest-lived element, or `None` unless every element has an expiry time.
    pub(super) fn end(&self) -> Option<UnixMillis> {
        self.deadlines.at(self.members.len().checked_sub(1)?).map(|last| time_of(last.key()))
    }

    fn expired(&self, now: UnixMillis) -> usize {
        if self.deadlines.is_empty() {
            0
        } else {
            self.deadlines.partition_point(|key| time_of(key).is_over(now))
        }
    }

    pub(super) fn remove_expired(&mut self, now: UnixMillis, edits: &mut Edits) {
        let expired = 0..self.expired(now);
        if expired.is_empty() {
            return;
        }
        self.members.prefetch(self.deadlines.range(expired.clone()).map(|item| name_of(&item)));
        for item in self.deadlines.range(expired.clone()) {
            let (_, name) = split_number(item.key());
            self.members.remove(name);
            edits.remove(name);
        }
        self.deadlines.remove_range(expired);
    }

    /// Adds an element or replaces its data, and returns the old record.
    pub(super) fn insert(&mut self, name: &[u8], data: &[u8]) -> Option<Item> {
        let old = self.members.insert(name, data);
        self.move_deadline(name, old.as_ref(), expiry_in(data));
        old
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Item> {
        let old = self.members.remove(name);
        self.move_deadline(name, old.as_ref(), None);
        old
    }

    fn move_deadline(&mut self, name: &[u8], old: Option<&Item>, to: Option<UnixMillis>) {
        let from = old.and_then(|old| expiry_in(old.data()));
        if let Some(at) = from.filter(|_| from != to) {
            self.deadlines.remove(&deadline(at, name));
        }
        if let Some(at) = to.filter(|_| from != to) {
            self.deadlines.insert(&deadline(at, name), &[]);
        }
    }
}

/// Builds an element's key in the index of expiry times. The time's sign bit is flipped, so that the bytes sort as times
/// do.
fn deadline(at: UnixMillis, name: &[u8]) -> Buffer {
    numbered((at.0 ^ i64::MIN).cast_unsigned(), name)
}

fn time_of(deadline: &[u8]) -> UnixMillis {
    UnixMillis(split_number(deadline).0.cast_signed() ^ i64::MIN)
}
