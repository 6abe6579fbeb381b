//! Streams: entries packed into listpacks, then groups with their consumers and what is pending.
//!
//! ```text
//! listpack   live entries ┆ deleted ones ┆ n ┆ n fields ┆ 0 ┆ entry ┆ entry ┆ …
//! entry      flags ┆ ms ┆ seq ┆ n ┆ n fields and values ┆ items before this one        ids count from the listpack's own
//!            flags ┆ ms ┆ seq ┆ n values ┆ items before this one                       with the listpack's fields
//! ```

use bytes::Bytes;
use hashbrown::HashMap;
use tercet_common::UnixMillis;
use tercet_common::value::{Consumer, Group, Pending, Stream, StreamCounters, StreamEntry, StreamId};

use super::codec::{Cursor, Reader, push_number, push_string};
use super::write::Form;
use super::{RestoreError, Trailers, kind, listpack, receipts};
use crate::parse_i64;
use crate::stream::{added_up_to, capped};

const FLAG_DELETED: i64 = 1;
const FLAG_SAME_FIELDS: i64 = 2;
/// The maximum number of stream entries in one listpack, which is Redis's default.
const PACKED_ENTRIES_MAX: usize = 100;
const PACKED_BYTES_MAX: usize = 4_096;
/// The value that RDB stores if a group's number of entries read is not known.
const UNKNOWN: u64 = u64::MAX;

pub(super) fn read(kind: u8, input: &mut Reader<'_>) -> Result<Stream, RestoreError> {
    let mut stream = Stream::default();
    for _ in 0..input.number()? {
        let id = Cursor::new(&input.blob()?).array().map(id_from_bytes)?;
        let packed = input.blob()?;
        let items = input.elements(listpack::items(&packed)?)?;
        read_entries(&mut stream, id, items, input)?;
    }
    let _len = input.number()?;
    let last_id = read_id(input)?.max(stream.counters().last_id);
    let mut counters = StreamCounters { last_id, ..stream.counters() };
    if kind != kind::STREAM {
        let _first = read_id(input)?;
        counters.max_deleted_id = read_id(input)?;
        counters.entries_added = input.number()?.max(counters.entries_added);
    }
    stream.set_counters(counters);
    for _ in 0..input.number()? {
        read_group(&mut stream, kind, input)?;
    }
    if kind >= kind::STREAM_4 {
        receipts::read(&mut stream, input)?;
    }
    Ok(stream)
}

fn read_entries(
    stream: &mut Stream,
    first: StreamId,
    items: Vec<Bytes>,
    input: &mut Reader<'_>,
) -> Result<(), RestoreError> {
    let mut items = Items(items.into_iter());
    let (_live, _deleted, count) = (items.integer()?, items.integer()?, items.integer()?);
    let fields = items.take(count)?;
    let fields_bytes: usize = fields.iter().map(Bytes::len).sum();
    items.integer()?;
    while !items.0.as_slice().is_empty() {
        let flags = items.integer()?;
        let ms = first.ms.wrapping_add_signed(items.integer()?);
        let id = StreamId { ms, seq: first.seq.wrapping_add_signed(items.integer()?) };
        let words = if flags & FLAG_SAME_FIELDS == 0 {
            let count = items.integer()?.checked_mul(2).ok_or(RestoreError::Format)?;
            items.take(count)?
        } else {
            // The listpack holds these fields once, but each entry gets a copy, so they are charged each
            // time.
            input.spend(fields_bytes)?;
            let values = items.take(count)?;
            fields.iter().cloned().zip(values).flat_map(<[Bytes; 2]>::from).collect()
        };
        items.integer()?;
        if flags & FLAG_DELETED == 0 && (words.is_empty() || !stream.add(StreamEntry::new(id, &words))) {
            return Err(RestoreError::Format);
        }
    }
    Ok(())
}

/// A cursor over the decoded items of one of a stream's listpacks, from which its entries are parsed.
struct Items(std::vec::IntoIter<Bytes>);

impl Items {
    fn integer(&mut self) -> Result<i64, RestoreError> {
        self.0.next().and_then(|item| parse_i64(&item)).ok_or(RestoreError::Format)
    }

    fn take(&mut self, count: i64) -> Result<Vec<Bytes>, RestoreError> {
        match usize::try_from(count) {
            Ok(count) if count <= self.0.len() => Ok(self.0.by_ref().take(count).collect()),
            _ => Err(RestoreError::Format),
        }
    }
}

fn read_group(stream: &mut Stream, kind: u8, input: &mut Reader<'_>) -> Result<(), RestoreError> {
    let name = input.element()?;
    let last_delivered_id = read_id(input)?;
    let entries_read = if kind == kind::STREAM {
        added_up_to(stream, last_delivered_id)
    } else {
        Some(input.number()?).filter(|read| *read != UNKNOWN)
    };
    if !stream.create_group(name.clone(), last_delivered_id, entries_read) {
        return Err(RestoreError::Format);
    }
    let group = stream.group(&name).map(|group| group.number).ok_or(RestoreError::Format)?;
    let mut deliveries = HashMap::new();
    for _ in 0..input.number()? {
        let id = input.bytes.array().map(id_from_bytes)?;
        deliveries.insert(id, (UnixMillis(input.bytes.integer::<8>()?), input.number()?));
    }
    for _ in 0..input.number()? {
        let name = input.element()?;
        let seen_at = UnixMillis(input.bytes.integer::<8>()?);
        let active_at = if kind >= kind::STREAM_3 { input.bytes.integer::<8>()? } else { seen_at.0 };
        if stream.consumer(group, &name).is_some() {
            return Err(RestoreError::Format);
        }
        let consumer = stream.see_consumer(group, &name, seen_at);
        let number = consumer.number;
        let active_at = (active_at >= 0).then_some(UnixMillis(active_at));
        stream.update_consumer(Consumer { active_at, ..consumer });
        for _ in 0..input.number()? {
            let id = input.bytes.array().map(id_from_bytes)?;
            // Each pending entry has only one consumer, so a second mention is an error.
            let (delivered_at, deliveries) = deliveries.remove(&id).ok_or(RestoreError::Format)?;
            stream.hold(Pending { group, id, consumer: number, delivered_at, deliveries });
        }
    }
    if kind >= kind::STREAM_5 {
        for _ in 0..input.number()? {
            let id = input.bytes.array().map(id_from_bytes)?;
            let (_, deliveries) = deliveries.remove(&id).ok_or(RestoreError::Format)?;
            stream.nack(group, id, deliveries);
        }
    }
    if deliveries.is_empty() { Ok(()) } else { Err(RestoreError::Format) }
}

fn id_from_bytes(bytes: [u8; 16]) -> StreamId {
    let both = u128::from_be_bytes(bytes);
    StreamId { ms: (both >> 64) as u64, seq: both as u64 }
}

pub(super) fn read_id(input: &mut Reader<'_>) -> Result<StreamId, RestoreError> {
    Ok(StreamId { ms: input.number()?, seq: input.number()? })
}

/// Returns the ids of the entries whose form depends on the choice of [`Trailers`].
pub fn disputed_entries(stream: &Stream) -> impl Iterator<Item = StreamId> {
    let entries = stream.range(StreamId::MIN..=StreamId::MAX);
    entries.filter(|entry| entry.borrowed_words().any(listpack::is_disputed)).map(|entry| entry.id)
}

/// Returns the oldest type that can hold all of a stream, and that no server misreads.
pub(super) fn kind_of(stream: &Stream, trailers: Trailers) -> u8 {
    if stream.has_time_index() && stream.groups().any(|group| stream.nacked_count(group.number) > 0)
        || trailers == Trailers::Guarded && disputed_entries(stream).next().is_some()
    {
        kind::STREAM_5
    } else if stream.idempotence().is_some() {
        kind::STREAM_4
    } else {
        kind::STREAM_2
    }
}

/// Appends the RDB encoding of `stream` to `out`.
pub(super) fn write(stream: &Stream, Form { kind, trailers, .. }: Form, out: &mut Vec<u8>) {
    let nodes = pack_entries(stream, trailers);
    push_number(out, nodes.len() as u64);
    for (first, packed) in nodes {
        push_string(out, &id_to_bytes(first));
        push_string(out, &packed);
    }
    let counters = stream.counters();
    push_number(out, stream.len() as u64);
    push_id(out, counters.last_id);
    push_id(out, stream.first().map_or(StreamId::MIN, |entry| entry.id));
    push_id(out, counters.max_deleted_id);
    push_number(out, counters.entries_added);
    push_number(out, stream.group_count() as u64);
    stream.groups().for_each(|group| push_group(out, kind, stream, &group));
    if kind >= kind::STREAM_4 {
        receipts::write(stream, out);
    }
}

/// Packs a stream's entries into listpacks, and returns each with the id of its first entry.
fn pack_entries(stream: &Stream, trailers: Trailers) -> Vec<(StreamId, Vec<u8>)> {
    let mut nodes = Vec::new();
    let (mut node, mut bytes) = (Vec::new(), 0);
    for entry in stream.range(StreamId::MIN..=StreamId::MAX) {
        if node.len() >= PACKED_ENTRIES_MAX || bytes >= PACKED_BYTES_MAX {
            nodes.extend(pack(&node, trailers));
            node.clear();
            bytes = 0;
        }
        let words: Vec<Bytes> = entry.words().collect();
        bytes += words.iter().map(Bytes::len).sum::<usize>();
        node.push((entry.id, words));
    }
    nodes.extend(pack(&node, trailers));
    nodes
}

/// Packs stream entries into one listpack, and returns it with the first entry's id. Returns `None` if there
/// are no entries.
fn pack(entries: &[(StreamId, Vec<Bytes>)], trailers: Trailers) -> Option<(StreamId, Vec<u8>)> {
    let (first, words) = entries.first()?;
    let fields: Vec<&Bytes> = words.iter().step_by(2).collect();
    let mut packer = listpack::Packer::new(trailers);
    packer.push_integer(entries.len() as i64);
    packer.push_integer(0);
    packer.push_integer(fields.len() as i64);
    fields.iter().for_each(|field| packer.push_string(field));
    packer.push_integer(0);
    for (id, words) in entries {
        let has_same_fields = words.iter().step_by(2).eq(fields.iter().copied());
        packer.push_integer(if has_same_fields { FLAG_SAME_FIELDS } else { 0 });
        packer.push_integer(id.ms.wrapping_sub(first.ms) as i64);
        packer.push_integer(id.seq.wrapping_sub(first.seq) as i64);
        let items = if has_same_fields {
            words.iter().skip(1).step_by(2).for_each(|value| packer.push_string(value));
            3 + words.len() / 2
        } else {
            packer.push_integer((words.len() / 2) as i64);
            words.iter().for_each(|word| packer.push_string(word));
            4 + words.len()
        };
        packer.push_integer(items as i64);
    }
    Some((*first, packer.finish()))
}

fn push_group(out: &mut Vec<u8>, kind: u8, stream: &Stream, group: &Group) {
    push_string(out, &group.name);
    push_id(out, group.last_delivered_id);
    // A stream that RESTORE, an import or an earlier release has stored may count more.
    push_number(out, capped(stream, group.entries_read).unwrap_or(UNKNOWN));
    let pending = stream.pending_from(group.number, StreamId::MIN);
    push_number(out, pending.len() as u64);
    for pending in pending {
        out.extend_from_slice(&id_to_bytes(pending.id));
        out.extend_from_slice(&pending.shown_delivered_at().0.to_le_bytes());
        push_number(out, pending.deliveries);
    }
    push_number(out, stream.consumer_count(group.number) as u64);
    for consumer in stream.consumers(group.number) {
        push_string(out, &consumer.name);
        out.extend_from_slice(&consumer.seen_at.0.to_le_bytes());
        if kind >= kind::STREAM_3 {
            out.extend_from_slice(&consumer.active_at.map_or(-1, |at| at.0).to_le_bytes());
        }
        let held = stream.held_by(consumer.number, StreamId::MIN);
        push_number(out, held.len() as u64);
        held.for_each(|id| out.extend_from_slice(&id_to_bytes(id)));
    }
    if kind >= kind::STREAM_5 {
        let count = stream.nacked_count(group.number);
        push_number(out, count as u64);
        let nacked = stream.pending_by_time(group.number).filter(Pending::is_nacked).take(count);
        nacked.for_each(|pending| out.extend_from_slice(&id_to_bytes(pending.id)));
    }
}

fn id_to_bytes(id: StreamId) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}

pub(super) fn push_id(out: &mut Vec<u8>, id: StreamId) {
    push_number(out, id.ms);
    push_number(out, id.seq);
}
