//! One version of one key.

use std::sync::Arc;

use bytes::Bytes;

use crate::cache::{Footprint, allocated};
use crate::value::Open;
use crate::{Ballot, Body, Checksum, Database, Key, UnixMillis, Value, VectorClock, pages};

/// A version of a key as a put carries it, a replica stores it and a read returns it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    pub key: Key,
    pub ballot: Ballot,
    /// The version's vector clock: the partition's context joined with this put's dot. Ballots order the versions,
    /// and the clock only shows which puts this one has seen.
    pub clock: VectorClock,
    pub content: Content,
    /// The checksum of the row, which is computed when the row is put. `None` before that, and if a release before
    /// 0.4 has stored it. It is checked on the way to and from the workers, and says nothing about a row
    /// that was derived from this one.
    pub checksum: Option<Checksum>,
}

impl Row {
    /// The estimated size of a row without its key and value, in bytes.
    pub const FIXED_WEIGHT: usize = 160;

    /// Whether these are versions of one key and the one with the lower ballot has seen the other.
    /// The protocol never produces that, since an owner's ballots are above everything it has seen.
    pub fn contradicts(&self, other: &Self) -> bool {
        let (lower, higher) = if self.ballot < other.ballot { (self, other) } else { (other, self) };
        lower.key == higher.key && lower.ballot < higher.ballot && lower.clock.has_seen(higher.ballot)
    }

    /// Whether a flush of the partition at this ballot deletes the version. Flushes concern
    /// database 0 alone.
    pub fn is_flushed_by(&self, flush: Ballot) -> bool {
        self.key.database() == Database::ZERO && self.ballot < flush
    }

    /// Estimates the size of the row in memory and on the wire, in bytes, for queues and batches that are bounded
    /// by size.
    pub fn weight(&self) -> usize {
        Self::weight_of(&self.key, self.content.inline_data().len())
    }

    /// Estimates the size in bytes of a row with this key and `data_len` bytes of data, as [`Self::weight`] does.
    pub fn weight_of(key: &Key, data_len: usize) -> usize {
        Self::FIXED_WEIGHT + key.as_bytes().len() + data_len
    }

    /// The row with its bytes in a buffer of its own. A row from the wire is a slice of the whole
    /// batch it came in; to keep it would keep megabytes for the sake of a few bytes.
    pub fn detached(&self) -> Self {
        let (key, data) = (self.key.as_bytes(), self.content.inline_data());
        let mut own = match key.len() + data.len() {
            0..=56 => small_buffer::<56>(key, data),
            57..=120 => small_buffer::<120>(key, data),
            121..=248 => small_buffer::<248>(key, data),
            _ => Bytes::from([key, data].concat()),
        };
        let key = self.key.moved_to(own.split_to(key.len()));
        let content = match &self.content {
            &Content::Value { data_type, expires_at, is_blessed, .. } => {
                Content::Value { data_type, data: own, expires_at, is_blessed }
            }
            bare @ (Content::Tombstone | Content::Large { .. } | Content::Open { .. }) => bare.clone(),
        };
        Self { key, clock: self.clock.clone(), content, ..*self }
    }
}

/// Concatenates key and data in one allocation with the reference count. A `Vec` would need two.
fn small_buffer<const CAPACITY: usize>(key: &[u8], data: &[u8]) -> Bytes {
    let (len, mut room) = (key.len() + data.len(), [0; CAPACITY]);
    room[..key.len()].copy_from_slice(key);
    room[key.len()..len].copy_from_slice(data);
    let mut bytes = Bytes::from_owner(room);
    bytes.truncate(len);
    bytes
}

/// Counts the allocations of a [detached](Row::detached) row in an `Arc`, which is how caches hold it.
impl Footprint for Row {
    fn footprint(&self) -> usize {
        const WORD: usize = size_of::<usize>();
        let buffer = match self.key.as_bytes().len() + self.content.inline_data().len() {
            0..=56 => 64,
            57..=120 => 128,
            121..=248 => 256,
            // The reference count of a larger buffer is an allocation of its own.
            len => allocated(len) + allocated(3 * WORD),
        };
        // Up to two entries of the clock lie in the row itself.
        let clock = self.clock.entries();
        let spilled = if clock.len() > 2 { allocated(size_of_val(clock)) } else { 0 };
        allocated(2 * WORD + size_of::<Self>()) + buffer + spilled
    }
}

/// The content of one version of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// The key is deleted. Kept as a row, so that no older version can come back.
    Tombstone,
    Value {
        data_type: DataType,
        data: Bytes,
        /// The absolute time at which the value expires, if it does. The partition's owner judges it, never a
        /// worker's clock.
        expires_at: Option<UnixMillis>,
        /// Whether BLESS protects the key from eviction. The mark is stored with the type, and like the type it is never
        /// changed by edits, but only by a whole new value.
        is_blessed: bool,
    },
    /// A value whose bytes are kept apart: see [`crate::body`].
    Large { data_type: DataType, body: Body, expires_at: Option<UnixMillis>, is_blessed: bool },
    /// A decoded collection, as commands see it. It is [packed](Content::packed) before it is
    /// stored or sent.
    Open { open: Arc<Open>, expires_at: Option<UnixMillis>, is_blessed: bool },
}

impl Content {
    pub fn string(data: impl Into<Bytes>, expires_at: Option<UnixMillis>) -> Self {
        Self::Value { data_type: DataType::String, data: data.into(), expires_at, is_blessed: false }
    }

    /// The length of the value, wherever its bytes are.
    pub fn data_len(&self) -> usize {
        match self {
            Self::Tombstone => 0,
            Self::Value { data, .. } => data.len(),
            Self::Large { body, .. } => usize::try_from(body.len).unwrap_or(usize::MAX),
            Self::Open { open, .. } => open.stored_len(),
        }
    }

    /// The bytes stored in the row itself.
    pub fn inline_data(&self) -> &[u8] {
        match self {
            Self::Tombstone | Self::Large { .. } | Self::Open { .. } => &[],
            Self::Value { data, .. } => data,
        }
    }

    /// Returns the reference to the value's bytes if they are stored outside the row, and otherwise `None`.
    pub fn body(&self) -> Option<Body> {
        match self {
            Self::Large { body, .. } => Some(*body),
            Self::Tombstone | Self::Value { .. } | Self::Open { .. } => None,
        }
    }

    /// Returns the type of the value, or `None` for a tombstone.
    pub fn data_type(&self) -> Option<DataType> {
        match self {
            Self::Tombstone => None,
            Self::Value { data_type, .. } | Self::Large { data_type, .. } => Some(*data_type),
            Self::Open { open, .. } => Some(open.data_type()),
        }
    }

    /// Returns a large value as an inline one, with `data` as the bytes of its body. Other content is returned
    /// unchanged.
    pub fn with_bytes(&self, data: Bytes) -> Self {
        match self {
            &Self::Large { data_type, expires_at, is_blessed, .. } => {
                Self::Value { data_type, data, expires_at, is_blessed }
            }
            content => content.clone(),
        }
    }

    /// The stored root, if the value lies in pages and is not open.
    pub fn root(&self) -> Option<&Bytes> {
        match self {
            Self::Value { data_type, data, .. } if crate::pages::is_root(*data_type, data) => Some(data),
            _ => None,
        }
    }

    /// Whether the row holds the whole value in its stored form, and that value is not known to be damaged.
    pub fn is_plain(&self) -> bool {
        matches!(self, Self::Value { .. }) && self.root().is_none() && !self.is_quarantined()
    }

    /// Whether this content is an open (decoded) value that is stored in pages, so that using it may have to load
    /// some.
    pub fn is_paged(&self) -> bool {
        self.open().is_some_and(|open| open.is_paged())
    }

    /// The stored form of an open value whose pages have been written for `key`.
    pub fn as_root(&self, key: &Key) -> Option<Self> {
        let (data_type, data) = self.open()?.root(key)?;
        Some(Self::Value { data_type, data, expires_at: self.expires_at(), is_blessed: self.is_blessed() })
    }

    /// Returns the decoded value if this content is open, and `None` if it is a tombstone or in its stored form.
    pub fn open(&self) -> Option<&Arc<Open>> {
        match self {
            Self::Open { open, .. } => Some(open),
            Self::Tombstone | Self::Value { .. } | Self::Large { .. } => None,
        }
    }

    /// Finalises a collection that a command has changed: see [`Open::settle`]. `before` is the command's input.
    /// Returns the edits that lead from `before` to this content, or `None` if it cannot be described by edits.
    pub fn settle(&mut self, before: Option<&Self>) -> Option<Vec<u8>> {
        self.settle_value(before).filter(|_| before.is_some_and(Self::is_blessed) == self.is_blessed())
    }

    fn settle_value(&mut self, before: Option<&Self>) -> Option<Vec<u8>> {
        if self.body().is_some() && self.body() == before.and_then(Self::body) {
            // Only the expiry changed, which needs no edit.
            return Some(Vec::new());
        }
        let Self::Open { open, .. } = self else { return None };
        if open.is_settled() {
            return before
                .and_then(Self::open)
                .is_some_and(|before| Arc::ptr_eq(before, open))
                .then(Vec::new);
        }
        Arc::make_mut(open).settle(before.and_then(Self::open).map(|open| &**open))
    }

    /// Returns this content with an open value encoded whole; other content is unchanged. This reads all pages of a
    /// value that [has some](Self::is_paged).
    pub fn packed(self) -> Self {
        match self {
            Self::Open { open, expires_at, is_blessed } => {
                let value = open.value();
                Self::Value { data_type: value.data_type(), data: value.encode(), expires_at, is_blessed }
            }
            stored => stored,
        }
    }

    /// Returns a copy of this content with its expiry replaced by `expires_at`. A tombstone stays as it is.
    pub fn expiring(&self, expires_at: Option<UnixMillis>) -> Self {
        let mut content = self.clone();
        match &mut content {
            Self::Tombstone => {}
            Self::Value { expires_at: at, .. }
            | Self::Large { expires_at: at, .. }
            | Self::Open { expires_at: at, .. } => *at = expires_at,
        }
        content
    }

    pub fn expires_at(&self) -> Option<UnixMillis> {
        match self {
            Self::Tombstone => None,
            Self::Value { expires_at, .. }
            | Self::Large { expires_at, .. }
            | Self::Open { expires_at, .. } => *expires_at,
        }
    }

    pub fn is_blessed(&self) -> bool {
        match self {
            Self::Tombstone => false,
            Self::Value { is_blessed, .. }
            | Self::Large { is_blessed, .. }
            | Self::Open { is_blessed, .. } => *is_blessed,
        }
    }

    /// Returns this content with or without the mark of BLESS. A tombstone stays as it is.
    pub fn blessed(mut self, is_blessed: bool) -> Self {
        match &mut self {
            Self::Tombstone => {}
            Self::Value { is_blessed: mark, .. }
            | Self::Large { is_blessed: mark, .. }
            | Self::Open { is_blessed: mark, .. } => *mark = is_blessed,
        }
        self
    }

    /// Returns this content with the expiry and the blessing of `other`, which is another form of the same value.
    pub fn in_place_of(&self, other: &Self) -> Self {
        self.expiring(other.expires_at()).blessed(other.is_blessed())
    }

    /// Returns the [number](DataType::kind) under which the type and the blessing are stored and sent, or 0 for a
    /// tombstone.
    pub fn kind(&self) -> u8 {
        self.data_type().map_or(0, |data_type| data_type.kind(self.is_blessed()))
    }

    /// Whether the value has expired but no tombstone has replaced it yet.
    pub fn is_expired(&self, now: UnixMillis) -> bool {
        self.expires_at().is_some() && !self.is_live(now)
    }

    /// Whether this content is a hash or a set with an element that is live at `from` and expired at `to`. It waits for no
    /// page, and returns `true` if it would need one.
    pub fn may_lose_fields(&self, from: UnixMillis, to: UnixMillis) -> bool {
        let look = || match self {
            Self::Value { data_type, data, .. } => {
                Value::decode(*data_type, data).is_ok_and(|value| value.loses_elements(from, to))
            }
            Self::Open { open, .. } => open.value().loses_elements(from, to),
            Self::Tombstone | Self::Large { .. } => false,
        };
        from < to && self.may_have_expiring_elements() && pages::inline(look).unwrap_or(true)
    }

    /// Whether a client sees a value at `now`.
    pub fn is_live(&self, now: UnixMillis) -> bool {
        match self {
            Self::Tombstone => false,
            _ => self.expires_at().is_none_or(|at| !at.is_over(now)),
        }
    }
}

macro_rules! data_types {
    ($($(#[$doc:meta])* $variant:ident = $code:literal, $name:literal, $read:literal, $event:expr;)*) => {
        /// The type of a value. The numbers are stored and sent; new types take new numbers.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[repr(u8)]
        pub enum DataType { $($(#[$doc])* $variant = $code),* }

        impl DataType {
            pub const fn from_code(code: u8) -> Option<Self> {
                match code { $($code => Some(Self::$variant),)* _ => None }
            }

            /// Returns the name of the type as the TYPE command reports it.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name),* }
            }

            /// Returns the command that reads a whole value of this type. A user needs it to see the value over HTTP.
            pub const fn read_command(self) -> &'static str {
                match self { $(Self::$variant => $read),* }
            }

            /// Returns the keyspace event for a change whose command is unknown, as on a second site: the letter of
            /// its class in `notify-keyspace-events`, and its name.
            pub const fn change_event(self) -> (u8, &'static str) {
                match self { $(Self::$variant => $event),* }
            }
        }
    };
}

data_types! {
    // variant = code, name, read command, change event;
    String = 1, "string", "get", (b'$', "set");
    Hash = 2, "hash", "hgetall", (b'h', "hset");
    List = 3, "list", "lrange", (b'l', "lset");
    Set = 4, "set", "smembers", (b's', "sadd");
    SortedSet = 5, "zset", "zrange", (b'z', "zadd");
    Stream = 6, "stream", "xrange", (b't', "xadd");
    /// The root of a string in pages. Only stored rows have this type: see [`Self::shown`].
    PagedString = 7, "string", "get", (b'$', "set");
    Json = 8, "ReJSON-RL", "json.get", (b'd', "json.set");
    Bloom = 9, "MBbloom--", "bf.scandump", (b'd', "bf.add");
}

/// The bit that is added to the code of a type for a blessed key. The codes of all types stay below it.
const BLESSED: u8 = 16;

impl DataType {
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns the code of the type, plus 16 for a blessed key. Release 0.8.0 refuses the latter as an unknown type.
    pub const fn kind(self, is_blessed: bool) -> u8 {
        if is_blessed { self.code() | BLESSED } else { self.code() }
    }

    /// Splits a number from [`Self::kind`] into the type and whether the key is blessed.
    pub fn from_kind(kind: impl TryInto<u8>) -> Option<(Self, bool)> {
        let kind = kind.try_into().ok()?;
        Some((Self::from_code(kind & !BLESSED)?, kind & BLESSED != 0))
    }

    /// The type that clients see.
    pub const fn shown(self) -> Self {
        match self {
            Self::PagedString => Self::String,
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detached_row_shares_no_buffer_with_the_batch_it_came_in() {
        let batch = Bytes::from(vec![b'x'; 1_000]);
        let key = Key::new(Database::ZERO, batch.slice(..3)).unwrap();
        let content = Content::string(batch.slice(3..8), None);
        let row = Row { key, ballot: Ballot::ZERO, clock: VectorClock::new(), content, checksum: None };
        let own = row.detached();
        assert_eq!(own, row);
        drop(row);
        assert!(batch.is_unique());
    }

    #[test]
    fn a_detached_row_equals_the_original_at_any_length() {
        for len in [0, 1, 55, 56, 57, 119, 120, 121, 247, 248, 249, 1_000] {
            let bytes: Vec<u8> = (0..len).map(|n| n as u8).collect();
            for key_len in [0, len / 2, len] {
                let (key, data) = bytes.split_at(key_len);
                let content = Content::string(data.to_vec(), Some(UnixMillis(7)));
                let key = Key::new(Database::HIDDEN, key.to_vec()).unwrap();
                let row =
                    Row { key, ballot: Ballot::ZERO, clock: VectorClock::new(), content, checksum: None };
                assert_eq!(row.detached(), row);
            }
        }
    }

    #[test]
    fn every_type_can_be_told_apart_from_its_blessing() {
        for data_type in (0..=u8::MAX).filter_map(DataType::from_code) {
            for is_blessed in [false, true] {
                assert_eq!(DataType::from_kind(data_type.kind(is_blessed)), Some((data_type, is_blessed)));
            }
        }
        for kind in [-1, 0, 16, 33, 257] {
            assert_eq!(DataType::from_kind(kind), None);
        }
    }

    fn set(members: &[(&'static str, Option<i64>)]) -> Content {
        let mut set = crate::value::Set::default();
        members.iter().for_each(|(member, at)| _ = set.insert_until((*member).into(), at.map(UnixMillis)));
        Content::Open { open: Open::made(Value::Set(set)).into(), expires_at: None, is_blessed: false }
    }

    #[test]
    fn edits_keep_a_blessing_and_cannot_change_it() {
        let mut before = set(&[("a", None)]).blessed(true);
        before.settle(None);
        assert_eq!(before.clone().settle(Some(&before)), Some(Vec::new()));
        assert_eq!(before.clone().blessed(false).settle(Some(&before)), None);
        let stored = before.packed().expiring(Some(UnixMillis(1)));
        assert!(stored.replayed(b"").unwrap().is_blessed());
    }

    #[test]
    fn a_set_loses_a_member_only_across_its_expiry() {
        let (lasting, timed) = (set(&[("a", None)]), set(&[("a", None), ("b", Some(5))]));
        for (content, expires) in [(lasting, false), (timed, true)] {
            for form in [content.clone().packed(), content] {
                let loses = |from, to| form.may_lose_fields(UnixMillis(from), UnixMillis(to));
                assert_eq!(form.may_have_expiring_elements(), expires);
                assert_eq!([loses(1, 5), loses(5, 6), loses(6, 9)], [false, expires, false]);
            }
        }
    }
}
