//! Translates the change of one key into commands for a follower, which is a replica that runs Redis 7.0 or
//! later, or Valkey. [`push_whole`] sends a whole value, [`push_edit`] only the parts that have changed, and
//! [`push_to_file`] adds a key to a snapshot.
//!
//! The commands state results, so they depend neither on a clock nor on chance. Expired keys and fields are
//! sent like others, because a replica leaves their removal to its primary.
//!
//! A replica does not report errors, so no command here may fail. The commands for one change pass through
//! states that no client should see, and belong in one transaction. Any function that takes a value may load
//! its pages.

mod abilities;
mod json;
mod list;
mod members;
mod stream;
mod string;
mod target;

use std::borrow::Cow;

use tercet_commands::{Entry, rdb};
use tercet_common::value::Touched;
use tercet_common::{UnixMillis, Value};

use self::abilities::without_entries;
pub use self::abilities::{FollowerFeatures, Omission};
use self::target::Target;
pub use self::target::push_command;

/// The earliest possible time. Reading a hash as of this time shows all its fields, including the expired
/// ones.
const BEFORE_ALL: UnixMillis = UnixMillis(i64::MIN);

/// The error for an edit that no Redis commands can express, so that the whole value has to be sent instead.
struct Inexpressible;

/// Appends to `out` the commands that give `key` the value and expiry of `entry`, whatever it held. The key
/// is removed instead if the follower cannot hold the value. Returns the kind of data that had to be left
/// out, if any.
pub fn push_whole(
    out: &mut Vec<u8>,
    key: &[u8],
    entry: &Entry,
    abilities: FollowerFeatures,
) -> Option<Omission> {
    let to = &mut Target::new(out, key);
    if let Some(omission) = abilities.missing_type(&entry.value) {
        to.unlink();
        return Some(omission);
    }
    let (value, mut omission) = abilities.reduce(&entry.value);
    let restore = |to: &mut Target<'_>, value: &Value| {
        // A replica puts no limit on the length of its primary's arguments.
        let payload = rdb::dump_with(value, abilities.trailers.unwrap_or_default());
        to.command("RESTORE", &[b"0", &payload, b"REPLACE"]);
    };
    match &*value {
        Value::String(bytes) => string::whole(to, bytes.len(), |range| bytes.slice(range)),
        Value::Rope(rope) => string::whole(to, rope.len(), |range| rope.read(range)),
        Value::Hash(hash) => members::put_fields(to.unlink(), hash.iter(BEFORE_ALL)),
        Value::Set(set) => members::put_members(to.unlink(), set.with_expiries()),
        Value::SortedSet(set) => members::put_scores(to.unlink(), set.iter()),
        Value::List(list) => to.unlink().each("RPUSH", list.iter()),
        Value::Json(document) => to.unlink().command("JSON.SET", &[b"$", document.to_text().as_bytes()]),
        Value::Stream(stream) => match &abilities.unsafe_entries(stream)[..] {
            [] => restore(to, &value),
            ids => {
                if to.attempt(|to| stream::whole(to, stream)).is_err() {
                    restore(to, &without_entries(stream, ids));
                    omission = Some(Omission::DisputedEntries);
                }
            }
        },
        other => restore(to, other),
    }
    // SET and RESTORE leave a blessing as it is.
    if abilities.member_expiry {
        push_blessing(out, key, entry.is_blessed);
    }
    if entry.expires_at.is_some() {
        push_expiry(out, key, entry.expires_at);
    }
    omission.or(abilities.missing_blessing(entry))
}

fn push_blessing(out: &mut Vec<u8>, key: &[u8], is_blessed: bool) {
    Target::new(out, key).command(if is_blessed { "BLESS SET" } else { "BLESS CLEAR" }, &[b"NO-EVICT"]);
}

/// Appends to `out` the command that sets the expiry of `key`, or removes it if `expires_at` is `None`. The
/// command does nothing to an absent key.
pub fn push_expiry(out: &mut Vec<u8>, key: &[u8], expires_at: Option<UnixMillis>) {
    match expires_at {
        Some(at) => push_command(out, &[b"PEXPIREAT", key, at.0.to_string().as_bytes()]),
        None => push_command(out, &[b"PERSIST", key]),
    }
}

/// Appends to `out` the commands that turn `before`, which the follower holds under `key`, into `after`.
/// `edits` are the recorded edits between the two, from [`tercet_common::value::Open::settle`]. If no
/// commands can express them, the whole value is sent.
///
/// Returns the kind of data that had to be left out, if any. An omission that was already reported for
/// `before` may not be reported again.
pub fn push_edit(
    out: &mut Vec<u8>,
    key: &[u8],
    before: &Entry,
    after: &Entry,
    edits: &[u8],
    abilities: FollowerFeatures,
) -> Option<Omission> {
    let start = out.len();
    let Ok(omission) =
        Target::new(out, key).attempt(|to| edit(to, &before.value, &after.value, edits, abilities))
    else {
        return push_whole(out, key, after, abilities);
    };
    // These types remove before they add, and a key that is empty in between loses its expiry and its blessing.
    let may_have_emptied = out.len() > start && matches!(after.value, Value::List(_) | Value::SortedSet(_));
    if may_have_emptied && after.is_blessed && abilities.member_expiry {
        push_blessing(out, key, true);
    }
    if before.expires_at != after.expires_at || may_have_emptied && after.expires_at.is_some() {
        push_expiry(out, key, after.expires_at);
    }
    omission
}

fn edit(
    to: &mut Target<'_>,
    before: &Value,
    after: &Value,
    edits: &[u8],
    abilities: FollowerFeatures,
) -> Result<Option<Omission>, Inexpressible> {
    if abilities.missing_type(before).or(abilities.missing_type(after)).is_some()
        || before.data_type() != after.data_type()
    {
        return Err(Inexpressible);
    }
    let touched = &Touched::by(edits).map_err(|_| Inexpressible)?;
    match (before, after) {
        _ if edits.is_empty() => {}
        (_, Value::String(_) | Value::Rope(_)) => string::edit(to, before.stored_len(), touched)?,
        (_, Value::Hash(new)) => return Ok(members::edit_hash(to, new, touched, abilities)),
        (Value::Set(old), Value::Set(new)) => return Ok(members::edit_set(to, old, new, touched, abilities)),
        (Value::SortedSet(old), Value::SortedSet(new)) => members::edit_sorted_set(to, old, new, touched),
        (Value::List(old), Value::List(new)) => list::edit(to, old, new, touched)?,
        (Value::Stream(old), Value::Stream(new)) => return stream::edit(to, old, new, touched),
        (Value::Json(old), Value::Json(new)) => json::edit(to, old, new, touched),
        _ => return Err(Inexpressible),
    }
    Ok(None)
}

/// Appends a key to an RDB file of [`FollowerFeatures::rdb_version`], unless the follower cannot hold its value.
/// Returns the kind of data that had to be left out, if any.
pub fn push_to_file(
    out: &mut Vec<u8>,
    key: &[u8],
    entry: &Entry,
    abilities: FollowerFeatures,
) -> Option<Omission> {
    abilities.missing_type(&entry.value).or_else(|| {
        let (mut value, mut omission) = abilities.reduce(&entry.value);
        if let Value::Stream(stream) = &*value
            && let ids @ [_, ..] = &abilities.unsafe_entries(stream)[..]
        {
            (value, omission) = (Cow::Owned(without_entries(stream, ids)), Some(Omission::DisputedEntries));
        }
        let trailers = abilities.trailers.unwrap_or_default();
        let is_blessed = entry.is_blessed && abilities.member_expiry;
        let sent = Entry { value: value.into_owned(), expires_at: entry.expires_at, is_blessed };
        let version = rdb::file::push_key_with(out, key, &sent, trailers);
        debug_assert!(version <= abilities.rdb_version());
        omission.or(abilities.missing_blessing(entry))
    })
}
