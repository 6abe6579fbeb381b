//! Translates between the model's values, which are numbers, and stored strings, hashes or lists.
//!
//! A command edits a few elements of a collection, and the whole result is recorded. So a lost edit, or one that is
//! applied to the wrong version, shows as a value that no command wrote.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tercet_common::value::{Field, Hash, List, Open};
use tercet_common::{Content, DataType, UnixMillis, Value};

use crate::random::Random;

/// The number that stands for any value which no command wrote, such as a torn collection.
pub(crate) const TORN: u128 = 10_u128.pow(35);
/// The time that is passed to operations on collections. No field expires, so any time will do.
const NOW: UnixMillis = UnixMillis(0);

/// The translation between the model's numbers and the stored values of one schedule. It remembers every collection
/// that a command has made.
#[derive(Default)]
pub(crate) struct Values {
    /// The data types from which the type of a new value is drawn.
    types: Vec<DataType>,
    /// An element that most collections get, to make them large.
    padding: Bytes,
    /// The model's number for each collection that a command has made, keyed by the collection's elements.
    written: BTreeMap<Vec<Bytes>, u128>,
}

impl Values {
    pub(crate) fn new(types: Vec<DataType>, padding: usize) -> Self {
        Self { types, padding: vec![b'.'; padding].into(), written: BTreeMap::new() }
    }

    /// Returns the content that stands for the model's value `number`. If `before` is an open collection, the content
    /// is made by editing that.
    pub(crate) fn content(
        &mut self,
        operation: usize,
        before: Option<&Content>,
        number: u128,
        expires_at: Option<UnixMillis>,
    ) -> Content {
        let before = before.and_then(Content::open).map(|open| open.value().clone());
        match self.value(operation, before, number) {
            Value::String(digits) => Content::string(digits, expires_at),
            collection => {
                Content::Open { open: Arc::new(Open::made(collection)), expires_at, is_blessed: false }
            }
        }
    }

    pub(crate) fn value(&mut self, operation: usize, before: Option<Value>, number: u128) -> Value {
        let random = &mut Random::new((operation as u64) << 32 ^ number as u64);
        let mut value = match (before, random.pick(&self.types)) {
            (Some(collection), _) => collection,
            (None, DataType::Hash) => Value::Hash(Hash::default()),
            (None, DataType::List) => Value::List(List::default()),
            (None, _) => return Value::String(number.to_string().into()),
        };
        // Some collections start small, and become large with a later command.
        let pads = value.stored_len() < self.padding.len() && random.percent(80);
        let element = Bytes::from(format!("{number} by {operation}"));
        match &mut value {
            Value::Hash(hash) => {
                hash.remove(&[b'a' + random.below(5) as u8], NOW);
                let other = vec![b'a' + random.below(5) as u8].into();
                let padding = pads.then(|| ("padding".into(), self.padding.clone()));
                for (name, value) in
                    [("n".into(), element.clone()), (other, element)].into_iter().chain(padding)
                {
                    hash.insert(name, Field { value, expires_at: None }, NOW);
                }
            }
            Value::List(list) => {
                list.remove_range(0..random.index(list.len().min(4)));
                let copies = std::iter::repeat_n(element, 1 + random.index(2));
                list.push_back(&Vec::from_iter(pads.then(|| self.padding.clone()).into_iter().chain(copies)));
            }
            other => panic!("no command writes {other:?}"),
        }
        self.written.insert(elements(&value), number);
        value
    }

    /// Returns the model's number for a stored value. Returns `None` for a tombstone, or for a large value whose bytes
    /// were not fetched.
    pub(crate) fn number(&self, content: &Content) -> Option<u128> {
        match content {
            Content::Open { open, .. } => Some(self.number_in(open.value())),
            Content::Value { data_type, data, .. } => {
                Some(Value::decode(*data_type, data).map_or(TORN, |value| self.number_in(&value)))
            }
            Content::Tombstone | Content::Large { .. } => None,
        }
    }

    pub(crate) fn number_in(&self, value: &Value) -> u128 {
        match value {
            Value::String(digits) => String::from_utf8_lossy(digits).parse().unwrap_or(TORN),
            collection => self.written.get(&elements(collection)).copied().unwrap_or(TORN),
        }
    }
}

fn elements(collection: &Value) -> Vec<Bytes> {
    match collection {
        Value::List(list) => list.iter().collect(),
        Value::Hash(hash) => {
            let fields: BTreeMap<_, _> = hash.iter(NOW).collect();
            fields.into_iter().flat_map(|(name, field)| [name, field.value]).collect()
        }
        _ => Vec::new(),
    }
}
