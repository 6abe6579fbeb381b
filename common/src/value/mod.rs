//! The values of keys: what commands compute with.
//!
//! A string is its bytes. A collection is a set of **elements**, each with a name and data: a hash
//! has one for each field, a list one for each item. Elements are all that is ever stored or sent
//! of a collection, whole or as edits:
//!
//! ```text
//! whole   name "a" data "1" ┆ name "b" data "2"       Value::encode, Value::decode
//! edits   put "b" "3", remove "a"                     Collection::take_edits, Collection::apply
//! ```
//!
//! Only each type knows what its elements mean. Cloning a value is cheap ([`crate::seq`]).

mod elements;
mod hash;
mod list;
mod members;
mod open;
mod packed;
mod set;
mod sorted_set;
mod stream;

use bytes::Bytes;

use self::elements::Logged;
pub use self::elements::{Collection, Damaged, Edit, Element, Touched};
pub use self::hash::{Field, Hash};
pub use self::list::List;
pub use self::members::Members;
pub use self::open::Open;
pub use self::set::Set;
pub use self::sorted_set::{Score, SortedSet};
pub use self::stream::{Consumer, Group, Pending, Stream, StreamCounters, StreamEntry, StreamId};
use crate::{DataType, UnixMillis};

/// A decoded value of any type.
#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    String(Bytes),
    Hash(Hash),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
    /// Boxed, because every command moves a value around, and a stream is by far the largest.
    Stream(Box<Stream>),
}

impl Value {
    pub fn data_type(&self) -> DataType {
        match self {
            Self::String(_) => DataType::String,
            Self::Hash(_) => DataType::Hash,
            Self::List(_) => DataType::List,
            Self::Set(_) => DataType::Set,
            Self::SortedSet(_) => DataType::SortedSet,
            Self::Stream(_) => DataType::Stream,
        }
    }

    /// The value as it is stored.
    pub fn encode(&self) -> Bytes {
        match self {
            Self::String(bytes) => bytes.clone(),
            Self::Hash(hash) => elements::encode(hash),
            Self::List(list) => elements::encode(list),
            Self::Set(set) => elements::encode(set),
            Self::SortedSet(set) => elements::encode(set),
            Self::Stream(stream) => elements::encode(&**stream),
        }
    }

    /// A value from its stored form. A collection keeps no part of `data`, which may lie in a
    /// larger buffer.
    pub fn decode(data_type: DataType, data: &Bytes) -> Result<Self, Damaged> {
        match data_type {
            DataType::String => Ok(Self::String(data.clone())),
            _ => Self::replay(data_type, &elements::parse(data)?),
        }
    }

    /// Like [`Self::decode`], from edits that are already [parsed](elements::parse).
    fn replay(data_type: DataType, edits: &[Logged<'_>]) -> Result<Self, Damaged> {
        Ok(match data_type {
            DataType::String => return Err(Damaged),
            DataType::Hash => Self::Hash(Hash::replay(edits)?),
            DataType::List => Self::List(List::replay(edits)?),
            DataType::Set => Self::Set(Set::replay(edits)?),
            DataType::SortedSet => Self::SortedSet(SortedSet::replay(edits)?),
            DataType::Stream => Self::Stream(Stream::replay(edits)?.into()),
        })
    }

    /// Whether the key must be deleted: an empty collection other than a stream, or a hash whose
    /// fields have all expired.
    pub fn is_gone(&self, now: UnixMillis) -> bool {
        match self {
            Self::String(_) | Self::Stream(_) => false,
            Self::Hash(hash) => hash.is_empty(now),
            Self::List(list) => list.is_empty(),
            Self::Set(set) => set.is_empty(),
            Self::SortedSet(set) => set.is_empty(),
        }
    }
}
