//! A running command's view: its keys, the time, random numbers.

mod blessing;
mod bloom;
mod json;
mod notices;
mod sets;
mod strings;

use bytes::Bytes;
use hashbrown::HashMap;
use tercet_common::value::{Hash, List, Set, SortedSet, Stream};
use tercet_common::{DataType, Database, Key, UnixMillis, Value};

use super::server::NoServer;
use super::{CommandError, EventClasses, Notice, Server};

/// A key's value and expiry. Cheap to clone.
#[derive(Clone, PartialEq, Debug)]
pub struct Entry {
    pub value: Value,
    pub expires_at: Option<UnixMillis>,
    /// Whether BLESS protects the key from eviction.
    pub is_blessed: bool,
}

impl Entry {
    /// Returns the entry with [`Value::loaded`] applied to its value.
    pub fn loaded(self) -> Self {
        Self { value: self.value.loaded(), ..self }
    }

    pub fn string(bytes: impl Into<Bytes>, expires_at: Option<UnixMillis>) -> Self {
        Self::new(Value::String(bytes.into()), expires_at)
    }

    /// Creates an entry that is not blessed.
    pub fn new(value: Value, expires_at: Option<UnixMillis>) -> Self {
        Self { value, expires_at, is_blessed: false }
    }
}

/// A value's metadata, without its content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Outline {
    pub data_type: DataType,
    /// The length of a string in bytes, or the approximate size of a collection's elements.
    pub len: usize,
    pub expires_at: Option<UnixMillis>,
    pub is_blessed: bool,
}

/// The net effect of a command on one key, which the caller has to store: keep, write or delete it.
#[derive(Clone, PartialEq, Debug)]
pub enum Change {
    Keep,
    /// The key is to be written with this entry. A collection in it knows the edits that it has had since it
    /// was put into the view.
    Write(Entry),
    Delete,
}

/// The state of one key in a view: the entry that the command sees, and a record of how the command has
/// changed it.
#[derive(Clone, Debug)]
pub struct Slot {
    key: Key,
    entry: Option<Entry>,
    /// The value's outline and the part that was loaded, if the view shows less than the whole value.
    part: Option<(Outline, Shown)>,
    /// Whether the command has replaced or deleted the value, or changed its expiry. Collections track their
    /// own edits instead.
    is_written: bool,
    is_new: bool,
    /// The collection's edit mark before this command, which covers the edits of earlier commands in the same
    /// transaction.
    edits_before: usize,
    /// Whether the command has recorded a keyspace event for this key.
    has_event: bool,
}

#[derive(Clone, Debug)]
enum Shown {
    Nothing,
    /// The view shows only a part of a string: its offset in the string, and its bytes.
    Slice(usize, Bytes),
}

impl Slot {
    /// Creates a slot with the whole live value of a key. `entry` is `None` if the key is missing, or if the
    /// command overwrites it without reading it.
    pub fn whole(key: Key, mut entry: Option<Entry>) -> Self {
        let edits_before = entry.as_mut().map_or(0, |entry| entry.value.edit_mark());
        let is_new = entry.is_none();
        Self { key, entry, part: None, is_written: false, is_new, edits_before, has_event: false }
    }

    /// Creates a slot that shows only the value's type, length and expiry, for a command that asked for no
    /// more.
    pub fn outline(key: Key, outline: Outline) -> Self {
        Self { part: Some((outline, Shown::Nothing)), is_new: false, ..Self::whole(key, None) }
    }

    /// Creates a slot that shows only the bytes of a string from `offset` on, as many as the command asked
    /// for.
    pub fn slice(key: Key, outline: Outline, offset: usize, bytes: Bytes) -> Self {
        Self { part: Some((outline, Shown::Slice(offset, bytes))), ..Self::outline(key, outline) }
    }

    /// Returns the command's change to the key. Empty collections and values whose time has passed are
    /// deleted.
    pub fn into_change(self, now: UnixMillis) -> Change {
        let Some(mut entry) = self.entry else {
            return if self.is_written { Change::Delete } else { Change::Keep };
        };
        let is_changed = self.is_written || entry.value.edit_mark() != self.edits_before;
        let is_over = entry.value.is_gone(now) || entry.expires_at.is_some_and(|at| at.is_over(now));
        match (is_changed, is_over) {
            (false, _) => Change::Keep,
            (true, true) if self.is_new && !self.is_written => Change::Keep,
            (true, true) => Change::Delete,
            (true, false) => Change::Write(entry),
        }
    }
}

/// The server's settings that limit what a command may do: the size of values, the number of databases, and
/// whether there are shards.
#[derive(Clone, Copy, Debug, smart_default::SmartDefault)]
pub struct Limits {
    #[default(64 * 1024 * 1024)]
    pub value_bytes_max: usize,
    /// How many databases there are.
    #[default(Database::CLIENTS_DEFAULT)]
    pub databases: u16,
    /// Whether the cluster has several shards, in which case a command must stay in database 0 and in one
    /// hash slot.
    pub is_sharded: bool,
}

/// Random numbers out of a seed (xorshift64*): good enough to draw members, and the same in every
/// run with this seed.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    /// Returns a uniformly distributed number below `end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: usize) -> usize {
        ((u128::from(self.next()) * end as u128) >> 64) as usize
    }
}

/// The state that a running command works on: its keys, the time and random numbers. Keys are named by their
/// position in [`super::Call::keys`].
#[derive(derive_new::new)]
pub struct View<'a> {
    slots: &'a mut [Slot],
    /// The entries of undeclared keys that an earlier run asked for with [`CommandError::Undeclared`].
    #[new(default)]
    others: Option<&'a HashMap<Key, Option<Entry>>>,
    now: UnixMillis,
    pub random: &'a mut Random,
    pub limits: Limits,
    #[new(value = "&NoServer")]
    pub server: &'a dyn Server,
    #[new(default)]
    event_classes: EventClasses,
    #[new(default)]
    notices: Vec<Notice>,
}

impl<'a> View<'a> {
    pub fn with_others(self, others: &'a HashMap<Key, Option<Entry>>) -> Self {
        Self { others: Some(others), ..self }
    }

    pub fn now(&self) -> UnixMillis {
        self.now
    }

    /// Returns the positions of the keys that the view shows: all of a call's keys, or one of a call that is
    /// split.
    pub fn places(&self) -> std::ops::Range<usize> {
        0..self.slots.len()
    }

    fn slot(&self, at: usize) -> &Slot {
        &self.slots[at]
    }

    fn slot_mut(&mut self, at: usize) -> &mut Slot {
        &mut self.slots[at]
    }

    pub fn key(&self, at: usize) -> &Key {
        &self.slot(at).key
    }

    pub fn exists(&self, at: usize) -> bool {
        self.entry(at).is_some() || self.slot(at).part.is_some()
    }

    pub fn outline(&self, at: usize) -> Option<Outline> {
        let slot = self.slot(at);
        let whole = |entry: &Entry| {
            let len = entry.value.stored_len();
            Outline {
                data_type: entry.value.data_type(),
                len,
                expires_at: entry.expires_at,
                is_blessed: entry.is_blessed,
            }
        };
        slot.part.as_ref().map(|(outline, _)| *outline).or_else(|| self.entry(at).map(whole))
    }

    /// Returns the entry of key number `at`, of any type, or `None` if the key does not exist.
    pub fn entry(&self, at: usize) -> Option<&Entry> {
        self.slot(at).entry.as_ref().filter(|entry| !entry.value.is_gone(self.now))
    }

    /// Returns the string of key number `at`, or `None` if the key is missing. Like the other typed
    /// accessors, it returns `WRONGTYPE` if the key holds another type.
    pub fn string(&self, at: usize) -> Result<Option<Bytes>, CommandError> {
        self.entry(at).map(|entry| entry.value.string().ok_or(CommandError::WRONG_TYPE)).transpose()
    }

    /// Returns the bytes `start` to `end` of a string, inclusive and counted as GETRANGE counts them: -1 is
    /// the last. Positions outside the string are left out.
    pub fn slice(&self, at: usize, start: i64, end: i64) -> Result<Bytes, CommandError> {
        let Some(outline) = self.outline(at) else { return Ok(Bytes::new()) };
        if outline.data_type != DataType::String {
            return Err(CommandError::WRONG_TYPE);
        }
        let range = outline.range(start, end);
        match &self.slot(at).part {
            Some((_, Shown::Slice(offset, bytes))) => {
                let within = range.start.saturating_sub(*offset)..range.end.saturating_sub(*offset);
                Ok(bytes.slice(within.start.min(bytes.len())..within.end.min(bytes.len())))
            }
            Some((_, Shown::Nothing)) => Ok(Bytes::new()),
            None => Ok(self.read_string(at, range)),
        }
    }

    /// Returns the entry of a key that the call need not have declared. If the view lacks it, the command
    /// ends with [`CommandError::Undeclared`] and is run again. Use [`Self::need`] to ask for many keys at
    /// once.
    pub fn find(&self, key: &Key) -> Result<Option<&Entry>, CommandError> {
        let is_there = |entry: &&Entry| !entry.value.is_gone(self.now);
        if let Some(slot) = self.slots.iter().find(|slot| slot.key == *key) {
            return Ok(slot.entry.as_ref().filter(is_there));
        }
        match self.others.and_then(|others| others.get(key)) {
            Some(entry) => Ok(entry.as_ref().filter(is_there)),
            None => Err(CommandError::Undeclared(vec![key.clone()])),
        }
    }

    /// Makes sure that [`Self::find`] can answer for all of `keys`. Otherwise it returns
    /// [`CommandError::Undeclared`] with the missing ones, so that they are fetched together.
    pub fn need(&self, keys: impl IntoIterator<Item = Key>) -> Result<(), CommandError> {
        let missing = |key: &Key| matches!(self.find(key), Err(CommandError::Undeclared(_)));
        let missing: Vec<Key> = keys.into_iter().filter(missing).collect();
        if missing.is_empty() { Ok(()) } else { Err(CommandError::Undeclared(missing)) }
    }

    /// Replaces the value and the expiry of key number `at`. As in Redis, a blessed key stays so.
    pub fn set(&mut self, at: usize, entry: Entry) {
        self.replace(at, Entry { is_blessed: entry.is_blessed || self.is_blessed(at), ..entry });
    }

    /// Puts another key's entry in the place of key number `at`, of which nothing remains.
    pub(crate) fn replace(&mut self, at: usize, entry: Entry) {
        self.server.set_raw(self.key(at), false);
        let slot = self.slot_mut(at);
        (slot.entry, slot.part, slot.is_written) = (Some(entry), None, true);
    }

    /// Replaces the value and leaves the expiry alone.
    pub fn set_value(&mut self, at: usize, value: Value) {
        let expires_at = self.outline(at).and_then(|outline| outline.expires_at);
        self.set(at, Entry { value, expires_at, is_blessed: false });
    }

    /// Gives an existing key another expiry; one that is not in the future deletes it.
    pub fn set_expiry(&mut self, at: usize, expires_at: Option<UnixMillis>) {
        let now = self.now;
        if self.exists(at) && expires_at.is_some_and(|end| end.has_come(now)) {
            return self.delete(at);
        }
        let slot = self.slot_mut(at);
        if let Some(entry) = slot.entry.as_mut().filter(|entry| !entry.value.is_gone(now)) {
            (entry.expires_at, slot.is_written) = (expires_at, true);
        }
    }

    /// Counts an existing key as written although its value may be the same, as Redis does for some
    /// commands. WATCH and client-side caches notice it.
    pub fn mark_written(&mut self, at: usize) {
        let slot = self.slot_mut(at);
        slot.is_written |= slot.entry.is_some();
    }

    pub fn delete(&mut self, at: usize) {
        let slot = self.slot_mut(at);
        (slot.entry, slot.part, slot.is_written) = (None, None, true);
    }
}

/// Defines two typed accessors on [`View`] for each type of collection: one to read a key's collection, and
/// one to change it in place.
macro_rules! collections {
    ($($get:ident $get_mut:ident $kind:ident)*) => {
        impl View<'_> {$(
            pub fn $get(&self, at: usize) -> Result<Option<&$kind>, CommandError> {
                match self.entry(at).map(|entry| &entry.value) {
                    None => Ok(None),
                    Some(Value::$kind(value)) => Ok(Some(value)),
                    Some(_) => Err(CommandError::WRONG_TYPE),
                }
            }

            /// Returns the collection in key number `at`, to be changed in place, or `WRONGTYPE` if the key
            /// holds another type. A missing key gets an empty collection, which is not stored if it stays
            /// empty.
            pub fn $get_mut(&mut self, at: usize) -> Result<&mut $kind, CommandError> {
                let now = self.now;
                let empty = || Entry { value: Value::$kind(Default::default()), expires_at: None, is_blessed: false };
                let slot = self.slot_mut(at);
                let entry = slot.entry.get_or_insert_with(empty);
                // A value that is gone passes neither its type, its expiry nor its blessing on to the new one.
                if entry.value.is_gone(now) {
                    (entry.expires_at, entry.is_blessed) = (None, false);
                    if !matches!(entry.value, Value::$kind(_)) {
                        (entry.value, slot.edits_before) = (empty().value, 0);
                    }
                }
                match &mut entry.value {
                    Value::$kind(value) => Ok(value),
                    _ => Err(CommandError::WRONG_TYPE),
                }
            }
        )*}
    };
}

collections! {
    hash hash_mut Hash
    list list_mut List
    stored_set stored_set_mut Set
    sorted_set sorted_set_mut SortedSet
    stream stream_mut Stream
}

impl Outline {
    /// Converts the inclusive positions `start` and `end`, counted as GETRANGE counts them, to a range of
    /// bytes within the string. The range is empty if they select nothing.
    pub fn range(&self, start: i64, end: i64) -> std::ops::Range<usize> {
        let len = i64::try_from(self.len).unwrap_or(i64::MAX);
        let from_end = |at: i64| if at < 0 { (len + at).max(0) } else { at };
        let both_negative_and_crossed = start < 0 && end < 0 && start > end;
        let (start, end) = (from_end(start), from_end(end).min(len - 1));
        if both_negative_and_crossed || start > end || len == 0 {
            return 0..0;
        }
        start as usize..end as usize + 1
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::value::Field;

    use super::*;

    #[test]
    fn ranges_are_counted_as_by_getrange() {
        let outline = Outline { data_type: DataType::String, len: 5, expires_at: None, is_blessed: false };
        for (start, end, range) in [
            (0, -1, 0..5),
            (0, 0, 0..1),
            (1, 3, 1..4),
            (-3, -1, 2..5),
            (-100, 1, 0..2),
            (3, 100, 3..5),
            (3, 2, 0..0),
            (-1, -3, 0..0),
            (7, 9, 0..0),
            (0, -100, 0..1),
        ] {
            assert_eq!(outline.range(start, end), range, "{start} {end}");
        }
        assert_eq!(Outline { len: 0, ..outline }.range(0, -1), 0..0);
    }

    #[test]
    fn random_numbers_are_spread_evenly() {
        let (mut random, mut counts) = (Random::new(7), [0; 10]);
        (0..10_000).for_each(|_| counts[random.below(10)] += 1);
        assert!(counts.iter().all(|count| (800..1_200).contains(count)), "{counts:?}");
        assert_eq!(random.below(0), 0);
    }

    #[test]
    fn a_collection_that_stays_empty_leaves_no_trace() {
        let key = Key::new(Database::ZERO, "k").unwrap();
        let now = UnixMillis(1);
        let run = |before: Option<Entry>, f: fn(&mut View<'_>)| {
            let mut slots = [Slot::whole(key.clone(), before)];
            f(&mut View::new(&mut slots, now, &mut Random::new(1), Limits::default()));
            let [slot] = slots;
            slot.into_change(now)
        };
        assert_eq!(run(None, |view| drop(view.set_of_mut(0).map(|set| set.remove(b"m")))), Change::Keep);
        let string = Entry::string("v", None);
        assert_eq!(run(Some(string.clone()), |view| view.delete(0)), Change::Delete);
        assert_eq!(run(Some(string.clone()), |view| view.set_expiry(0, Some(UnixMillis(1)))), Change::Delete);
        assert_eq!(run(Some(string), |view| assert!(view.hash_mut(0).is_err())), Change::Keep);
    }

    /// Checks that a slot reports no change for edits that its collection had before the command. Otherwise
    /// the source of `SUNIONSTORE k k other` would be written back over the result.
    #[test]
    fn the_edits_of_earlier_commands_are_no_change() {
        let mut set = Set::default();
        set.insert("m".into());
        let slot = Slot::whole(
            Key::new(Database::ZERO, "k").unwrap(),
            Some(Entry { value: Value::Set(set), expires_at: None, is_blessed: false }),
        );
        assert_eq!(slot.into_change(UnixMillis(1)), Change::Keep);
    }

    /// A value that replaces such a hash inherits neither its type nor its expiry.
    #[test]
    fn a_hash_whose_fields_have_expired_is_gone() {
        let field = |expires_at| Field { value: Bytes::new(), expires_at };
        let mut hash = Hash::default();
        hash.insert("f".into(), field(Some(UnixMillis(9))), UnixMillis(1));

        let entry = Entry { value: Value::Hash(hash), expires_at: Some(UnixMillis(99)), is_blessed: false };
        let run = |now, f: fn(&mut View<'_>)| {
            let mut slots = [Slot::whole(Key::new(Database::ZERO, "k").unwrap(), Some(entry.clone()))];
            f(&mut View::new(&mut slots, UnixMillis(now), &mut Random::new(1), Limits::default()));
            let [slot] = slots;
            slot.into_change(UnixMillis(now))
        };
        assert_eq!(run(9, |view| assert!(view.exists(0) && view.set_of_mut(0).is_err())), Change::Keep);
        assert_eq!(run(10, |view| assert!(!view.exists(0) && view.hash(0) == Ok(None))), Change::Keep);
        assert_eq!(run(10, |view| view.set_expiry(0, None)), Change::Keep);
        let added = run(10, |view| drop(view.set_of_mut(0).map(|set| set.insert("m".into()))));
        let set = Set::from_iter([Bytes::from("m")]);
        assert_eq!(
            added,
            Change::Write(Entry { value: Value::Set(set), expires_at: None, is_blessed: false })
        );
    }
}
