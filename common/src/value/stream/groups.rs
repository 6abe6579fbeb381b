//! Groups, their consumers, and the entries that these have not acknowledged.

use std::ops::Range;

use bytes::Bytes;

use super::super::elements::{Buffer, numbered, split_number};
use super::super::{Collection, Damaged};
use super::codec::{ElementName, id_in};
use super::{Stream, StreamId};
use crate::UnixMillis;
use crate::pages::{Item, intact};

/// The scope under which the names of consumer groups are indexed. The scope of a consumer's name is its group's
/// number, and those start at 1.
pub(super) const GROUPS: u64 = 0;

/// A consumer group: a named set of consumers that share out the entries of a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    /// The number by which the stream's elements refer to this group. Numbers of groups and consumers are never reused
    /// within a stream.
    pub number: u64,
    pub name: Bytes,
    pub last_delivered_id: StreamId,
    /// How many entries were ever added up to the last one delivered, if that is known.
    pub entries_read: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Consumer {
    pub number: u64,
    /// The number of the group that the consumer belongs to.
    pub group: u64,
    pub name: Bytes,
    /// The time of the consumer's last attempt to read or claim entries.
    pub seen_at: UnixMillis,
    /// The time at which the consumer last read or claimed entries, or `None` if it never has. Reads with NOACK do not
    /// count.
    pub active_at: Option<UnixMillis>,
}

/// An entry that was delivered and not acknowledged. The entry itself may be deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pending {
    pub group: u64,
    pub id: StreamId,
    /// The number of the consumer that holds the pending entry, or the number of the group if the entry was given
    /// back (nacked).
    pub consumer: u64,
    /// The time of the entry's last delivery. A nacked entry has a time before any real one, which only keeps nacked
    /// entries in order.
    pub delivered_at: UnixMillis,
    pub deliveries: u64,
}

impl Stream {
    /// Puts an element and records the edit.
    pub(super) fn write(&mut self, name: ElementName<'_>, data: Buffer) {
        let name = name.encode();
        self.edits.put(&name, &data);
        intact(self.put(&name, &data));
    }

    /// Removes an element and records the edit.
    pub(super) fn erase(&mut self, name: ElementName<'_>) {
        let name = name.encode();
        self.edits.remove(&name);
        Collection::drop(self, &name);
    }

    /// Returns the ranks in the tree `names` of one scope: that of all groups, or that of one group's consumers.
    fn scope(&self, scope: u64) -> Range<usize> {
        let start = self.names.partition_point(|key| split_number(key).0 < scope);
        start..self.names.partition_point(|key| split_number(key).0 <= scope)
    }

    pub fn group_by_number(&self, number: u64) -> Option<Group> {
        let item = self.roster.get(&ElementName::Group(number).encode())?;
        Some(intact(Group::decode(number, item.data())))
    }

    pub(super) fn consumer_by_number(&self, number: u64) -> Option<Consumer> {
        let item = self.roster.get(&ElementName::Consumer(number).encode())?;
        Some(intact(Consumer::decode(number, item.data())))
    }

    /// Iterates over the stream's consumer groups, sorted by name.
    pub fn groups(&self) -> impl Iterator<Item = Group> {
        self.names.range(self.scope(GROUPS)).filter_map(|name| self.group_by_number(number_in(&name)))
    }

    pub fn group_count(&self) -> usize {
        self.scope(GROUPS).len()
    }

    pub fn group(&self, name: &[u8]) -> Option<Group> {
        self.group_by_number(number_in(&self.names.get(&numbered(GROUPS, name))?))
    }

    /// Creates a consumer group. Returns `false`, and changes nothing, if a group of this name exists.
    pub fn create_group(
        &mut self,
        name: Bytes,
        last_delivered_id: StreamId,
        entries_read: Option<u64>,
    ) -> bool {
        if self.group(&name).is_some() {
            return false;
        }
        let number = self.next_number();
        self.update_group(Group { number, name, last_delivered_id, entries_read });
        true
    }

    /// Replaces a group by one with the same number and name.
    pub fn update_group(&mut self, group: Group) {
        self.write(ElementName::Group(group.number), group.encode());
    }

    /// Removes the consumer group with this number, together with its consumers and its pending entries.
    pub fn destroy_group(&mut self, group: u64) {
        let consumers: Vec<u64> = self.consumers(group).map(|consumer| consumer.number).collect();
        for consumer in consumers {
            self.remove_consumer(consumer);
        }
        self.release_all(group, group);
        self.erase(ElementName::Group(group));
    }

    /// Iterates over the consumers of the group with this number, sorted by name.
    pub fn consumers(&self, group: u64) -> impl Iterator<Item = Consumer> {
        self.names.range(self.scope(group)).filter_map(|name| self.consumer_by_number(number_in(&name)))
    }

    pub fn consumer_count(&self, group: u64) -> usize {
        self.scope(group).len()
    }

    pub fn consumer(&self, group: u64, name: &[u8]) -> Option<Consumer> {
        self.consumer_by_number(number_in(&self.names.get(&numbered(group, name))?))
    }

    /// The consumer that holds a pending entry; `None` if it is nacked.
    pub fn holder(&self, pending: &Pending) -> Option<Consumer> {
        self.consumer_by_number(pending.consumer)
    }

    /// Finds or creates a consumer and marks it as seen.
    pub fn see_consumer(&mut self, group: u64, name: &Bytes, now: UnixMillis) -> Consumer {
        let known = self.consumer(group, name);
        let consumer = Consumer { seen_at: now, ..known.unwrap_or_else(|| self.new_consumer(group, name)) };
        self.update_consumer(consumer.clone());
        consumer
    }

    fn new_consumer(&mut self, group: u64, name: &Bytes) -> Consumer {
        let number = self.next_number();
        Consumer { number, group, name: name.clone(), seen_at: UnixMillis::default(), active_at: None }
    }

    /// Replaces a consumer by one with the same number, group and name.
    pub fn update_consumer(&mut self, consumer: Consumer) {
        self.write(ElementName::Consumer(consumer.number), consumer.encode());
    }

    /// Removes a consumer and its pending entries, and returns how many there were.
    pub fn remove_consumer(&mut self, consumer: u64) -> usize {
        let Some(removed) = self.consumer_by_number(consumer) else { return 0 };
        self.erase(ElementName::Consumer(consumer));
        self.release_all(removed.group, consumer)
    }

    fn release_all(&mut self, group: u64, holder: u64) -> usize {
        let held: Vec<StreamId> = self.held_by(holder, StreamId::MIN).collect();
        for id in &held {
            self.release(group, *id);
        }
        held.len()
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.numbered = self.numbered.saturating_add(1);
        self.set_counters(self.counters);
        self.numbered
    }

    pub fn pending(&self, group: u64, id: StreamId) -> Option<Pending> {
        self.pending.get(&ElementName::Pending(group, id).encode()).map(|item| pending_in(&item))
    }

    /// The pending entries of a group, from an id on.
    pub fn pending_from(
        &self,
        group: u64,
        id: StreamId,
    ) -> impl DoubleEndedIterator<Item = Pending> + ExactSizeIterator {
        let [first, last] = [id, StreamId::MAX].map(|id| ElementName::Pending(group, id).encode());
        self.pending.range(self.pending.ranks(&first, &last)).map(|item| pending_in(&item))
    }

    /// Iterates, in ascending order from `id` on, over the ids of the pending entries that a consumer holds.
    pub fn held_by(&self, consumer: u64, id: StreamId) -> impl ExactSizeIterator<Item = StreamId> {
        let ranks = self.held.ranks(&held_key(consumer, id), &held_key(consumer, StreamId::MAX));
        self.held.range(ranks).map(|item| id_in(item.key()))
    }

    /// Adds or replaces a group's pending entry.
    pub fn hold(&mut self, pending: Pending) {
        self.write(ElementName::Pending(pending.group, pending.id), pending.encode());
    }

    /// Removes a pending entry and returns it.
    pub fn release(&mut self, group: u64, id: StreamId) -> Option<Pending> {
        self.pending(group, id).inspect(|_| self.erase(ElementName::Pending(group, id)))
    }
}

pub(super) fn held_key(consumer: u64, id: StreamId) -> Buffer {
    numbered(consumer, &id.to_bytes())
}

/// Returns the number in the first 8 bytes of a record's data.
pub(super) fn number_in(item: &Item) -> u64 {
    split_number(item.data()).0
}

pub(super) fn pending_in(item: &Item) -> Pending {
    intact(match ElementName::decode(item.key()) {
        Ok(ElementName::Pending(group, id)) => Pending::decode(group, id, item.data()),
        _ => Err(Damaged),
    })
}
