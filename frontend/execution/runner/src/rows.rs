//! Converts between the coordinator's stored rows and the slots, entries and changes that commands work with.
//! A value is decoded only as far as a call needs it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tercet_commands::{Access, CommandError, Entry, KeyUse, Outline, Part, Slot};
use tercet_common::pages::catch_damage;
use tercet_common::value::{Damaged, Open};
use tercet_common::{Content, DataType, Row, UnixMillis, Value};
use tercet_coordinator::status::describe_key;
use tercet_coordinator::{Change, Coordinator};

/// Builds a call's view of one of its keys from the key's row. `bytes` is the part of a large string that the
/// call needs, if it has been fetched: see [`slice()`].
pub(super) fn slot(used: &KeyUse, row: Option<&Row>, bytes: Option<&Bytes>) -> Result<Slot, CommandError> {
    let key = used.key.clone();
    let Some((row, outline)) = row.and_then(|row| Some((row, outline(row)?))) else {
        return Ok(Slot::whole(key, None));
    };
    if used.access == Access::Overwrite {
        // Only its events and its blessing depend on the key as it is.
        let ending = outline.is_blessed.then(|| ending_entry(row)).flatten();
        return Ok(if ending.is_some() { Slot::whole(key, ending) } else { Slot::outline(key, outline) });
    }
    // Not even the type and length of a quarantined value are known. The root of an intact paged string would
    // be decoded already.
    if used.access == Access::Read
        && (row.content.is_quarantined() || outline.data_type == DataType::PagedString)
    {
        return Err(damaged(Damaged));
    }
    let is_here = row.content.body().is_none();
    // A call that needs only a collection's outline should not pay for decoding it.
    if is_here && (used.part == Part::Whole || outline.data_type == DataType::String) {
        return Ok(Slot::whole(key, entry(Some(row))?));
    }
    if let Some(entry) = ending_entry(row) {
        return Ok(Slot::whole(key, Some(entry)));
    }
    Ok(match (bytes, slice(used, row)) {
        (Some(bytes), Some(range)) => Slot::slice(key, outline, range.start, bytes.clone()),
        _ => Slot::outline(key, outline),
    })
}

/// Returns the entry of a hash or a set whose elements all expire, since only they tell whether the key still exists. If
/// they are damaged it does, so that DEL works.
fn ending_entry(row: &Row) -> Option<Entry> {
    if !row.content.may_have_expiring_elements() {
        return None;
    }
    let entry = entry_of(&row.content).ok()??;
    catch_damage(|| entry.value.end().map(|_| entry.value.is_gone(UnixMillis::now()))).ok()?.map(|_| entry)
}

/// Whether the row's key has expired by the time `to`, or one of its elements may expire between `from`
/// and `to`.
pub(super) fn may_expire_between(row: &Row, from: UnixMillis, to: UnixMillis) -> bool {
    row.content.is_expired(to) || row.content.may_lose_fields(from.min(to), from.max(to))
}

/// Whether the row's value needs no decoding, so that [`entry`] costs next to nothing.
pub(super) fn is_decoded(row: &Row) -> bool {
    matches!(row.content, Content::Open { .. } | Content::Value { data_type: DataType::String, .. })
}

fn outline(row: &Row) -> Option<Outline> {
    let (len, expires_at, is_blessed) =
        (row.content.data_len(), row.content.expires_at(), row.content.is_blessed());
    row.content.data_type().map(|data_type| Outline { data_type, len, expires_at, is_blessed })
}

/// Returns the range of a string's bytes that a call wants to see, or `None` if it does not ask for a slice of a
/// string.
pub(super) fn slice(used: &KeyUse, row: &Row) -> Option<Range<usize>> {
    let outline = outline(row).filter(|outline| outline.data_type == DataType::String)?;
    match used.part {
        Part::Slice { start, end } => Some(outline.range(start, end)),
        Part::Whole | Part::Outline => None,
    }
}

pub fn entry(row: Option<&Row>) -> Result<Option<Entry>, CommandError> {
    let Some(row) = row else { return Ok(None) };
    match &row.content {
        // A read of the whole value has fetched its bytes.
        Content::Large { .. } => Err(CommandError::text("ERR the bytes of a value are missing")),
        content => entry_of(content).map_err(damaged),
    }
}

/// Decodes stored content into the entry that commands use, or `None` for a tombstone. A large value without
/// its bytes counts as damaged.
#[inline]
pub fn entry_of(content: &Content) -> Result<Option<Entry>, Damaged> {
    let (value, expires_at) = match content {
        Content::Tombstone => return Ok(None),
        Content::Value { data_type, data, expires_at, .. } => (Value::decode(*data_type, data)?, *expires_at),
        Content::Open { open, expires_at, .. } => (open.value().clone(), *expires_at),
        Content::Large { .. } => return Err(Damaged),
    };
    Ok(Some(Entry { value, expires_at, is_blessed: content.is_blessed() }))
}

pub(super) fn damaged(error: Damaged) -> CommandError {
    CommandError::fatal(format!("ERR {error}"))
}

/// Decodes a live row of a snapshot, passes it to `save`, and returns the result. Call it on a thread that
/// may wait for pages. A damaged value interrupts `save`, is logged and reported for repair, and gives
/// `None`.
pub fn save_if_intact<T>(
    coordinator: &Coordinator,
    row: &Row,
    save: impl FnOnce(Entry) -> T,
) -> Result<Option<T>, CommandError> {
    match catch_damage(|| Ok(entry(Some(row))?.map(save))).map_err(damaged).flatten() {
        Err(error) if error == damaged(Damaged) => {
            let key = describe_key(row.key.database().get().into(), row.key.as_bytes());
            tracing::error!(%key, "a damaged key is left out of a snapshot");
            coordinator.engine().suspect(row.key.clone());
            Ok(None)
        }
        saved => saved,
    }
}

pub(super) fn change(change: tercet_commands::Change) -> Change {
    match change {
        tercet_commands::Change::Keep => Change::Keep,
        tercet_commands::Change::Delete => Change::Write(Content::Tombstone),
        tercet_commands::Change::Write(entry) => Change::Write(content_of(entry)),
    }
}

#[inline]
pub fn content_of(Entry { value, expires_at, is_blessed }: Entry) -> Content {
    match value {
        Value::String(bytes) => Content::string(bytes, expires_at).blessed(is_blessed),
        value => Content::Open { open: Arc::new(Open::made(value)), expires_at, is_blessed },
    }
}
