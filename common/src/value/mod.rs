//! The values of keys: what commands compute with.
//!
//! A string is its bytes. A collection is a set of **elements**, each with a name and data: a hash
//! has one for each field, a list one for each item. Elements are all that is ever stored or sent
//! of a collection, whole or as edits:
//!
//! ```text
//! whole   name "a" data "1" ┆ name "b" data "2"       Value::encode, Value::decode
//! edits   put "b" "3", remove "a"                     Open::settle, Open::edited
//! ```
//!
//! Only each type knows what its elements mean. It keeps them in trees, which are cheap to clone
//! and are stored in pages once they are large ([`crate::pages`]).

mod bloom;
mod edits;
mod elements;
mod expiring;
mod hash;
pub mod json;
mod list;
mod members;
mod open;
mod positions;
mod quarantine;
mod rope;
mod set;
mod sorted_set;
mod stream;
mod touched;

use bytes::Bytes;

pub use self::bloom::{Bloom, BloomError};
use self::edits::Edits;
pub use self::edits::{EDITS_BYTES_MAX, record_long_edits};
use self::elements::{Collection, decode};
pub use self::hash::{Field, Hash};
pub use self::json::Json;
pub use self::list::List;
pub use self::members::Scan;
pub use self::open::{Open, PageWrite};
pub use self::rope::Rope;
pub use self::set::{LiveSet, Set};
pub use self::sorted_set::{Score, SortedSet};
pub use self::stream::{
    Consumer, Group, Idempotence, Pending, Receipt, Stream, StreamChanges, StreamCounters, StreamEntry,
    StreamId,
};
pub use self::touched::{Splice, Touched};
pub use crate::encoding::Damaged;
use crate::pages::Tree;
use crate::{Content, DataType, UnixMillis};

/// A decoded value of any type.
#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    String(Bytes),
    /// A long string that has been edited in place, and is therefore kept in chunks.
    Rope(Rope),
    Hash(Hash),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
    /// A stream. It is boxed because every command moves a value around, and a stream is by far the largest variant.
    Stream(Box<Stream>),
    Json(Json),
    Bloom(Bloom),
}

/// Connects each collection's type to the variants of the same name in [`Value`] and [`DataType`].
macro_rules! collections {
    ($($name:ident),*) => {
        impl Value {
            pub fn data_type(&self) -> DataType {
                match self {
                    Self::String(_) | Self::Rope(_) => DataType::String,
                    $(Self::$name(_) => DataType::$name,)*
                }
            }

            fn collection(&self) -> Option<&dyn Collection> {
                match self {
                    Self::String(_) => None,
                    Self::Rope(rope) => Some(rope),
                    $(Self::$name(collection) => Some(collection as &$name),)*
                }
            }

            fn collection_mut(&mut self) -> Option<&mut dyn Collection> {
                match self {
                    Self::String(_) => None,
                    Self::Rope(rope) => Some(rope),
                    $(Self::$name(collection) => Some(collection as &mut $name),)*
                }
            }

            /// Decodes a value of this type from the bytes that [`Self::encode`] gives. A collection keeps no part of
            /// `data`, which may lie in a larger buffer.
            pub fn decode(data_type: DataType, data: &Bytes) -> Result<Self, Damaged> {
                Ok(match data_type {
                    DataType::String => Self::String(data.clone()),
                    DataType::PagedString => return Err(Damaged),
                    $(DataType::$name => Self::$name(decode::<$name>(data)?.into()),)*
                })
            }

            fn from_root(data_type: DataType, header: &[u8], trees: Vec<Tree>) -> Result<Self, Damaged> {
                Ok(match data_type {
                    DataType::String => return Err(Damaged),
                    DataType::PagedString => Self::Rope(Rope::from_root(header, trees)?),
                    $(DataType::$name => Self::$name($name::from_root(header, trees)?.into()),)*
                })
            }
        }
    };
}

collections!(Hash, List, Set, SortedSet, Stream, Json, Bloom);

impl Value {
    /// All bytes of a string; `None` for other types.
    pub fn string(&self) -> Option<Bytes> {
        match self {
            Self::String(bytes) => Some(bytes.clone()),
            Self::Rope(rope) => Some(rope.to_bytes()),
            _ => None,
        }
    }

    /// Returns the length of a string, or the approximate total length of a collection's elements, in bytes.
    pub fn stored_len(&self) -> usize {
        match self {
            Self::String(bytes) => bytes.len(),
            _ => self.collection().map_or(0, Collection::stored_len),
        }
    }

    /// Whether the value is large enough to be stored in pages. Any other value is wholly in memory.
    pub fn is_paged(&self) -> bool {
        // A sparse bitmap may be long although it has few chunks.
        matches!(self, Self::Rope(rope) if rope.len() > crate::pages::sizes().root_bytes_max)
            || self
                .collection()
                .is_some_and(|collection| collection.trees().iter().any(|tree| tree.is_paged()))
    }

    /// Returns this value with all its content in memory, reading its pages if it has any. A rope becomes a plain
    /// string.
    pub fn loaded(self) -> Self {
        if !self.is_paged() && !matches!(self, Self::Rope(_)) {
            return self;
        }
        crate::pages::intact(Self::decode(self.data_type(), &self.encode()))
    }

    /// Returns a number that grows with every change made to the value in place, so that a caller can tell whether
    /// it was changed. It is 0 for a plain string.
    pub fn edit_mark(&mut self) -> usize {
        self.collection_mut().map_or(0, |collection| collection.edits().len)
    }

    /// The whole value as it is stored without pages.
    pub fn encode(&self) -> Bytes {
        self.string().or_else(|| self.collection().map(elements::encode)).unwrap_or_default()
    }

    /// Returns about `bytes` bytes of the encoding that [`Self::encode`] gives, from the element with index `from` on,
    /// and the index at which the next part starts, if any. A string is always one part.
    pub fn encode_part(&self, from: usize, bytes: usize) -> (Bytes, Option<usize>) {
        match self.collection().filter(|_| self.data_type() != DataType::String) {
            Some(collection) => elements::encode_part(collection, from, bytes),
            None => (self.encode(), None),
        }
    }

    /// Whether the key must be deleted: an empty collection other than a stream, or one whose
    /// elements have all expired.
    pub fn is_gone(&self, now: UnixMillis) -> bool {
        match self {
            Self::String(_) | Self::Rope(_) | Self::Stream(_) | Self::Json(_) | Self::Bloom(_) => false,
            Self::Hash(hash) => hash.is_empty(now),
            Self::List(list) => list.is_empty(),
            Self::Set(set) => set.as_of(now).is_empty(),
            Self::SortedSet(set) => set.is_empty(),
        }
    }

    /// Returns the earliest expiry time of a hash's fields or a set's members, which may have passed already.
    pub fn next_expiry(&self) -> Option<UnixMillis> {
        match self {
            Self::Hash(hash) => hash.next_expiry(),
            Self::Set(set) => set.next_expiry(),
            _ => None,
        }
    }

    /// Returns the time at which the last field of a hash or the last member of a set expires, if all of them do.
    pub fn end(&self) -> Option<UnixMillis> {
        match self {
            Self::Hash(hash) => hash.end(),
            Self::Set(set) => set.end(),
            _ => None,
        }
    }

    /// Whether the value is a set with a member that expires, which release 0.8.0 would take for damage.
    pub fn has_expiring_members(&self) -> bool {
        matches!(self, Self::Set(set) if set.has_expiries())
    }

    /// Whether a field or a member is live at `from`, and expired at `to`.
    pub(crate) fn loses_elements(&self, from: UnixMillis, to: UnixMillis) -> bool {
        let len = |now| match self {
            Self::Hash(hash) => hash.len(now),
            Self::Set(set) => set.as_of(now).len(),
            _ => 0,
        };
        self.next_expiry().is_some_and(|at| at.is_over(to)) && len(from) != len(to)
    }
}

impl Content {
    /// Whether this may be a hash or a set whose elements expire. It neither decodes the value nor needs a page.
    pub fn may_have_expiring_elements(&self) -> bool {
        match self {
            Self::Value { data_type: DataType::Set, data, .. } => elements::may_have_data(data),
            Self::Open { open, .. } if open.data_type() == DataType::Set => open.may_have_expiring_members(),
            _ => matches!(self.data_type(), Some(DataType::Hash | DataType::Set)),
        }
    }
}
