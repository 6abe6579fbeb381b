//! Groups, their consumers, and the entries that these have not acknowledged.

use bytes::Bytes;

use super::codec::ElementName;
use super::roster::Listed;
use super::{Stream, StreamId};
use crate::UnixMillis;

/// Consumers who share the entries of a stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Group {
    /// Never reused within a stream, like the numbers of consumers.
    pub number: u64,
    pub name: Bytes,
    pub last_delivered_id: StreamId,
    /// How many entries were ever added up to the last one delivered, if that is known.
    pub entries_read: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Consumer {
    pub number: u64,
    /// The number of its group.
    pub group: u64,
    pub name: Bytes,
    /// When it last asked for something.
    pub seen_at: UnixMillis,
    /// When it last got something.
    pub active_at: Option<UnixMillis>,
}

/// An entry that was delivered and not acknowledged. The entry itself may be deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pending {
    pub group: u64,
    pub id: StreamId,
    /// The number of the consumer that holds it.
    pub consumer: u64,
    pub delivered_at: UnixMillis,
    pub deliveries: u64,
}

impl Listed for Group {
    fn number(&self) -> u64 {
        self.number
    }

    fn scope(&self) -> u64 {
        0
    }

    fn name(&self) -> &Bytes {
        &self.name
    }
}

impl Listed for Consumer {
    fn number(&self) -> u64 {
        self.number
    }

    fn scope(&self) -> u64 {
        self.group
    }

    fn name(&self) -> &Bytes {
        &self.name
    }
}

impl Stream {
    /// Sorted by name.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.scope(0)
    }

    pub fn group_count(&self) -> usize {
        self.groups.count(0)
    }

    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.find(0, name)
    }

    /// `false`, and nothing changes, if there is a group of this name.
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
        let name = ElementName::Group(group.number);
        if self.groups.put(group).is_ok() {
            self.touch(name);
        }
    }

    /// Removes a group with its consumers and all that is pending in it.
    pub fn destroy_group(&mut self, group: u64) {
        let consumers: Vec<u64> = self.consumers(group).map(|consumer| consumer.number).collect();
        for consumer in consumers {
            self.remove_consumer(consumer);
        }
        if self.groups.remove(group).is_some() {
            self.touch(ElementName::Group(group));
        }
    }

    /// Of one group, sorted by name.
    pub fn consumers(&self, group: u64) -> impl Iterator<Item = &Consumer> {
        self.consumers.scope(group)
    }

    pub fn consumer_count(&self, group: u64) -> usize {
        self.consumers.count(group)
    }

    pub fn consumer(&self, group: u64, name: &[u8]) -> Option<&Consumer> {
        self.consumers.find(group, name)
    }

    /// The consumer that holds a pending entry.
    pub fn holder(&self, pending: &Pending) -> Option<&Consumer> {
        self.consumers.get(pending.consumer)
    }

    /// Finds or creates a consumer and marks it as seen.
    pub fn see_consumer(&mut self, group: u64, name: &Bytes, now: UnixMillis) -> Consumer {
        let known = self.consumer(group, name).cloned();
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
        let name = ElementName::Consumer(consumer.number);
        if self.consumers.put(consumer).is_ok() {
            self.touch(name);
        }
    }

    /// Removes a consumer and its pending entries, and returns how many there were.
    pub fn remove_consumer(&mut self, consumer: u64) -> usize {
        let Some(removed) = self.consumers.remove(consumer) else { return 0 };
        self.touch(ElementName::Consumer(consumer));
        let held: Vec<StreamId> = self.held_by(consumer, StreamId::MIN).collect();
        for id in &held {
            self.release(removed.group, *id);
        }
        held.len()
    }

    fn next_number(&mut self) -> u64 {
        self.numbered = self.numbered.saturating_add(1);
        self.touch(ElementName::Counters);
        self.numbered
    }

    fn pending_place(&self, group: u64, id: StreamId) -> Result<usize, usize> {
        self.pending.search(|item| (item.group, item.id).cmp(&(group, id)))
    }

    pub fn pending(&self, group: u64, id: StreamId) -> Option<&Pending> {
        self.pending.get(self.pending_place(group, id).ok()?)
    }

    /// What is pending in a group, from an id on.
    pub fn pending_from(
        &self,
        group: u64,
        id: StreamId,
    ) -> impl DoubleEndedIterator<Item = &Pending> + ExactSizeIterator {
        let start = self.pending.partition_point(|item| (item.group, item.id) < (group, id));
        let end = self.pending.partition_point(|item| item.group <= group);
        self.pending.range(start..end)
    }

    /// The ids of what a consumer holds, from one on.
    pub fn held_by(&self, consumer: u64, id: StreamId) -> impl ExactSizeIterator<Item = StreamId> {
        let start = self.held.partition_point(|item| *item < (consumer, id));
        let end = self.held.partition_point(|item| item.0 <= consumer);
        self.held.range(start..end).map(|(_, id)| *id)
    }

    /// Adds or replaces a group's pending entry.
    pub fn hold(&mut self, pending: Pending) {
        self.touch(ElementName::Pending(pending.group, pending.id));
        self.put_pending(pending);
    }

    /// Removes a pending entry and returns it.
    pub fn release(&mut self, group: u64, id: StreamId) -> Option<Pending> {
        let released = self.drop_pending(group, id)?;
        self.touch(ElementName::Pending(group, id));
        Some(released)
    }

    pub(super) fn put_pending(&mut self, pending: Pending) {
        let (consumer, id) = (pending.consumer, pending.id);
        let old = match self.pending_place(pending.group, id) {
            Ok(at) => self.pending.replace(at, pending).map(|old| old.consumer),
            Err(at) => {
                self.pending.insert(at, pending);
                None
            }
        };
        if old != Some(consumer) {
            old.into_iter().for_each(|old| self.drop_held(old, id));
            if let Err(at) = self.held.search(|item| item.cmp(&(consumer, id))) {
                self.held.insert(at, (consumer, id));
            }
        }
    }

    pub(super) fn drop_pending(&mut self, group: u64, id: StreamId) -> Option<Pending> {
        let dropped = self.pending.remove(self.pending_place(group, id).ok()?)?;
        self.drop_held(dropped.consumer, id);
        Some(dropped)
    }

    fn drop_held(&mut self, consumer: u64, id: StreamId) {
        if let Ok(at) = self.held.search(|item| item.cmp(&(consumer, id))) {
            self.held.remove(at);
        }
    }
}
