//! Pending entries in the order in which they become idle, and those that consumers gave back.
//!
//! The index costs a record for each pending entry, so a stream gets it only when a command first
//! needs it.

use super::codec::{ElementName, IndexKey, id_in};
use super::groups::pending_in;
use super::{Pending, Stream, StreamId};
use crate::UnixMillis;

impl Pending {
    /// Whether this pending entry was given back with [`Stream::nack`], so that no consumer holds it.
    pub fn is_nacked(&self) -> bool {
        self.consumer == self.group
    }

    /// Returns the time of the entry's last delivery as Redis reports it, which is 0 for a nacked entry.
    pub fn shown_delivered_at(&self) -> UnixMillis {
        if self.is_nacked() { UnixMillis(0) } else { self.delivered_at }
    }

    pub(super) fn time_key(&self) -> IndexKey<'static> {
        IndexKey::ByTime(self.group, self.delivered_at, self.id)
    }
}

impl Stream {
    pub fn has_time_index(&self) -> bool {
        !self.indexes.is_empty() && self.indexes.get(&IndexKey::HasTimes.encode()).is_some()
    }

    /// Gives the stream an index of its pending entries by time of delivery, unless it has one. Building it takes time
    /// in proportion to the pending entries of all groups.
    pub fn add_time_index(&mut self) {
        if !self.has_time_index() {
            self.write(ElementName::TimeIndex, Default::default());
        }
    }

    pub(super) fn build_time_index(&mut self) {
        if self.indexes.insert(&IndexKey::HasTimes.encode(), &[]).is_none() {
            for item in self.pending.iter() {
                self.indexes.insert(&pending_in(&item).time_key().encode(), &[]);
            }
        }
    }

    /// Iterates over a group's pending entries: first the nacked ones, in the order in which they were given back,
    /// then the others by time of delivery and id. Yields nothing unless [`Self::add_time_index`] has been called.
    pub fn pending_by_time(&self, group: u64) -> impl Iterator<Item = Pending> {
        let first = IndexKey::ByTime(group, UnixMillis(i64::MIN), StreamId::MIN).encode();
        let last = IndexKey::ByTime(group, UnixMillis(i64::MAX), StreamId::MAX).encode();
        let keys = self.indexes.range(self.indexes.ranks(&first, &last));
        keys.filter_map(move |item| self.pending(group, id_in(item.key())))
    }

    /// Makes an entry pending without a consumer, and idle for longer than any that has one.
    pub fn nack(&mut self, group: u64, id: StreamId, deliveries: u64) {
        self.add_time_index();
        let delivered_at = UnixMillis(i64::MIN.saturating_add_unsigned(self.next_number()));
        self.hold(Pending { group, id, consumer: group, delivered_at, deliveries });
    }

    pub fn nacked_count(&self, group: u64) -> usize {
        self.held_by(group, StreamId::MIN).len()
    }
}
