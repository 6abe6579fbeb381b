//! The elements of a stream.
//!
//! A name is a tag with numbers and ids, a number taking 8 bytes and an id 16, big-endian; so is
//! the data, which may end in a text:
//!
//! ```text
//! name                 data
//! 0                    last id, highest deleted id, entries added, groups and consumers ever made
//! 1 id                 fields and values in turn, each behind its length (LEB128)
//! 2 group              last delivered id, entries read, name
//! 3 consumer           group, seen at, active at, name
//! 4 group id           consumer, delivered at, deliveries
//! ```
//!
//! Groups and consumers go by number, so that a pending entry is small however long their names
//! are. Times are milliseconds since 1970. -1 stands for "entries read" that are not known, and for
//! a consumer that was never active.
//!
//! The tags sort in dependency order: a group before its consumers, a consumer before its pending
//! entries.

use bytes::Bytes;

use super::super::elements::Logged;
use super::super::packed::Packed;
use super::super::{Collection, Damaged, Element, Touched};
use super::{Consumer, Group, Pending, Stream, StreamCounters, StreamEntry, StreamId, packed, unpacked};
use crate::UnixMillis;

/// The name of an element.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ElementName {
    Counters,
    Entry(StreamId),
    Group(u64),
    Consumer(u64),
    Pending(u64, StreamId),
}

impl ElementName {
    pub(super) fn encode(self) -> Bytes {
        match self {
            Self::Counters => Writer::new(&[0]),
            Self::Entry(id) => Writer::new(&[1]).id(id),
            Self::Group(number) => Writer::new(&[2]).number(number),
            Self::Consumer(number) => Writer::new(&[3]).number(number),
            Self::Pending(group, id) => Writer::new(&[4]).number(group).id(id),
        }
        .finish()
    }

    fn decode(name: &[u8]) -> Result<Self, Damaged> {
        let (tag, rest) = name.split_first().ok_or(Damaged)?;
        let mut rest = Reader(rest);
        let name = match tag {
            0 => Self::Counters,
            1 => Self::Entry(rest.id()?),
            2 => Self::Group(rest.number()?),
            3 => Self::Consumer(rest.number()?),
            4 => Self::Pending(rest.number()?, rest.id()?),
            _ => return Err(Damaged),
        };
        rest.finish().map(|()| name)
    }
}

struct Writer(Vec<u8>);

impl Writer {
    fn new(start: &[u8]) -> Self {
        Self(start.to_vec())
    }

    fn number(mut self, number: u64) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    fn id(mut self, id: StreamId) -> Self {
        self.0.extend(id.to_bytes());
        self
    }

    fn time(self, time: UnixMillis) -> Self {
        self.number(time.0 as u64)
    }

    fn text(mut self, text: &[u8]) -> Self {
        self.0.extend(text);
        self
    }

    fn finish(self) -> Bytes {
        self.0.into()
    }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Damaged> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Damaged)?;
        self.0 = rest;
        Ok(*taken)
    }

    fn number(&mut self) -> Result<u64, Damaged> {
        self.take().map(u64::from_be_bytes)
    }

    fn id(&mut self) -> Result<StreamId, Damaged> {
        self.take().map(StreamId::from_bytes)
    }

    fn time(&mut self) -> Result<UnixMillis, Damaged> {
        Ok(UnixMillis(self.number()? as i64))
    }

    fn text(&mut self) -> Bytes {
        Bytes::copy_from_slice(std::mem::take(&mut self.0))
    }

    fn finish(&self) -> Result<(), Damaged> {
        if self.0.is_empty() { Ok(()) } else { Err(Damaged) }
    }
}

/// What stands for `None`.
const UNKNOWN: u64 = u64::MAX;
const NEVER: UnixMillis = UnixMillis(-1);

fn encode_group(group: &Group) -> Bytes {
    let read = group.entries_read.unwrap_or(UNKNOWN);
    Writer::new(&[]).id(group.last_delivered_id).number(read).text(&group.name).finish()
}

fn encode_consumer(consumer: &Consumer) -> Bytes {
    let active_at = consumer.active_at.unwrap_or(NEVER);
    let times = Writer::new(&[]).number(consumer.group).time(consumer.seen_at).time(active_at);
    times.text(&consumer.name).finish()
}

fn encode_pending(pending: &Pending) -> Bytes {
    let consumer = Writer::new(&[]).number(pending.consumer);
    consumer.time(pending.delivered_at).number(pending.deliveries).finish()
}

impl Stream {
    fn encode_counters(&self) -> Bytes {
        let StreamCounters { last_id, max_deleted_id, entries_added } = self.counters;
        let ids = Writer::new(&[]).id(last_id).id(max_deleted_id);
        ids.number(entries_added).number(self.numbered).finish()
    }

    /// Rejects a number that has not been assigned yet.
    fn check_number(&self, number: u64) -> Result<(), Damaged> {
        if number <= self.numbered { Ok(()) } else { Err(Damaged) }
    }

    fn check_entry(&self, id: StreamId, data: &[u8]) -> Result<(), Damaged> {
        if id > self.counters.last_id { Err(Damaged) } else { StreamEntry::check(data) }
    }
}

impl Collection for Stream {
    fn elements(&self) -> impl Iterator<Item = Element> {
        let element = |name: ElementName, data| Element { name: name.encode(), data };
        let counters = std::iter::once_with(move || element(ElementName::Counters, self.encode_counters()));
        let entries =
            self.entries.iter().map(move |e| element(ElementName::Entry(unpacked(e.id)), e.bytes()));
        let groups = self.groups.iter().map(move |g| element(ElementName::Group(g.number), encode_group(g)));
        let consumers =
            self.consumers.iter().map(move |c| element(ElementName::Consumer(c.number), encode_consumer(c)));
        let pending =
            self.pending.iter().map(move |p| element(ElementName::Pending(p.group, p.id), encode_pending(p)));
        counters.chain(entries).chain(groups).chain(consumers).chain(pending)
    }

    fn data(&self, name: &[u8]) -> Option<Bytes> {
        match ElementName::decode(name).ok()? {
            ElementName::Counters => Some(self.encode_counters()),
            ElementName::Entry(id) => self.get(id).map(|entry| entry.encoded),
            ElementName::Group(number) => self.groups.get(number).map(encode_group),
            ElementName::Consumer(number) => self.consumers.get(number).map(encode_consumer),
            ElementName::Pending(group, id) => self.pending(group, id).map(encode_pending),
        }
    }

    fn put(&mut self, name: &[u8], data: &[u8]) -> Result<(), Damaged> {
        let name = ElementName::decode(name)?;
        let mut data = Reader(data);
        match name {
            ElementName::Counters => {
                let (last_id, max_deleted_id) = (data.id()?, data.id()?);
                self.counters = StreamCounters { last_id, max_deleted_id, entries_added: data.number()? };
                self.numbered = data.number()?;
            }
            ElementName::Entry(id) => {
                self.check_entry(id, data.0)?;
                self.entries.put((packed(id), std::mem::take(&mut data.0)));
            }
            ElementName::Group(number) => {
                let (last_delivered_id, read) = (data.id()?, data.number()?);
                let entries_read = (read != UNKNOWN).then_some(read);
                self.check_number(number)?;
                self.groups.put(Group { number, name: data.text(), last_delivered_id, entries_read })?;
            }
            ElementName::Consumer(number) => {
                let (group, seen_at, active_at) = (data.number()?, data.time()?, data.time()?);
                let active_at = (active_at != NEVER).then_some(active_at);
                self.check_number(number)?;
                self.groups.get(group).ok_or(Damaged)?;
                self.consumers.put(Consumer { number, group, name: data.text(), seen_at, active_at })?;
            }
            ElementName::Pending(group, id) => {
                let (consumer, delivered_at, deliveries) = (data.number()?, data.time()?, data.number()?);
                let holder = self.consumers.get(consumer).ok_or(Damaged)?;
                if holder.group != group {
                    return Err(Damaged);
                }
                self.put_pending(Pending { group, id, consumer, delivered_at, deliveries });
            }
        }
        data.finish()
    }

    fn drop(&mut self, name: &[u8]) {
        match ElementName::decode(name) {
            Ok(ElementName::Entry(id)) => drop(self.entries.remove(packed(id))),
            Ok(ElementName::Group(number)) => drop(self.groups.remove(number)),
            Ok(ElementName::Consumer(number)) => drop(self.consumers.remove(number)),
            Ok(ElementName::Pending(group, id)) => drop(self.drop_pending(group, id)),
            // Every stream has its counters.
            Ok(ElementName::Counters) | Err(Damaged) => {}
        }
    }

    fn replay(edits: &[Logged<'_>]) -> Result<Self, Damaged> {
        let (mut stream, mut entries) = (Self::default(), Vec::new());
        for (name, data) in edits {
            match (ElementName::decode(name)?, *data) {
                (ElementName::Entry(id), data) => {
                    data.map_or(Ok(()), |data| stream.check_entry(id, data))?;
                    entries.push((packed(id), data));
                }
                (_, Some(data)) => stream.put(name, data)?,
                (_, None) => stream.drop(name),
            }
        }
        Ok(Self { entries: Packed::replay(entries), ..stream })
    }

    fn touched(&mut self) -> &mut Touched {
        &mut self.touched
    }

    fn count(&self) -> usize {
        1 + self.entries.len() + self.groups.len() + self.consumers.len() + self.pending.len()
    }
}
