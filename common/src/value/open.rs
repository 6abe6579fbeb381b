//! Open collections: decoded, as commands read and change them.
//!
//! The owner keeps a collection open while it is in use. A command works on a cheap clone, which
//! records what it changes:
//!
//! ```text
//! open ─copy─▶ command changes "b" ─▶ settle ─▶ edits: put "b" "3"       the next command begins from here
//! ```

use bytes::Bytes;

use super::elements::{State, encode_log, log, logged_len, net_edits, parse};
use super::{Collection, Damaged, Edit, Value};
use crate::DataType;
use crate::cache::Footprint;

/// A decoded collection with its stored size.
#[derive(Clone, Debug)]
pub struct Open {
    value: Value,
    /// The size of all elements as a log; 0 until it is settled.
    len: usize,
    /// `None` before it is settled.
    state: Option<State>,
}

impl PartialEq for Open {
    fn eq(&self, other: &Self) -> bool {
        self.value == other.value
    }
}

impl Eq for Open {}

/// Evaluates an expression for any type of collection.
macro_rules! with_collection {
    (&mut $value:expr, $($arms:tt)*) => { with_collection!(as_mut: &mut $value, $($arms)*) };
    (&$value:expr, $($arms:tt)*) => { with_collection!(as_ref: &$value, $($arms)*) };
    ($unbox:ident: $value:expr, $collection:ident => $does:expr, $string:pat => $else:expr) => {
        match $value {
            Value::String($string) => $else,
            Value::Hash($collection) => $does,
            Value::List($collection) => $does,
            Value::Set($collection) => $does,
            Value::SortedSet($collection) => $does,
            Value::Stream(boxed) => {
                let $collection = boxed.$unbox();
                $does
            }
        }
    };
}

impl Open {
    /// Wraps a command's result. It must be settled before it is stored.
    pub fn made(value: Value) -> Self {
        Self { value, len: 0, state: None }
    }

    /// From a stored form, settled.
    pub fn decode(data_type: DataType, data: &Bytes) -> Result<Self, Damaged> {
        let edits = parse(data)?;
        let mut open = Self::made(Value::replay(data_type, &edits)?);
        // Usually each element appears once, which saves a second pass.
        open.len = match open.count() == edits.len() {
            true => edits.iter().map(|(name, data)| logged_len(name, data.unwrap_or_default())).sum(),
            false => open.count_len(),
        };
        open.state = open.begin();
        Ok(open)
    }

    pub fn value(&self) -> &Value {
        &self.value
    }

    /// About how many bytes it is stored in.
    pub fn stored_len(&self) -> usize {
        self.len
    }

    /// How many elements there are.
    pub fn count(&self) -> usize {
        with_collection!(&self.value, collection => collection.count(), _ => 0)
    }

    /// The stored form that edits may follow.
    pub fn encode_log(&self) -> Bytes {
        with_collection!(&self.value, collection => encode_log(collection, self.len), bytes => bytes.clone())
    }

    fn data(&self, name: &[u8]) -> Option<Bytes> {
        with_collection!(&self.value, collection => collection.data(name), _ => None)
    }

    /// Finalises a command's changes. If this is an edited clone of `before`, returns the edits to
    /// append to that log; otherwise `None`.
    pub fn settle(&mut self, before: Option<&Self>) -> Option<Vec<u8>> {
        let since = with_collection!(&mut self.value, collection => collection.touched().since(), _ => None);
        let before = before.filter(|before| since.is_some() && before.state == since);
        let edits = before.map(|before| self.edits_from(before));
        if edits.is_none() {
            self.len = self.count_len();
        }
        self.state = self.begin();
        edits
    }

    /// A copy with these edits, to be settled. They come from [`Self::settle`], several of which
    /// may be concatenated. Edits that it has had already change nothing.
    pub fn edited(&self, edits: &[u8]) -> Result<Self, Damaged> {
        let edits = net_edits(edits)?;
        let mut value = self.value.clone();
        with_collection!(&mut value, collection => {
            collection.apply(&edits)?;
            edits.into_iter().for_each(|edit| collection.touched().note(edit.name));
        }, _ => return Err(Damaged));
        Ok(Self::made(value))
    }

    fn count_len(&self) -> usize {
        with_collection!(&self.value, collection => len_of(collection), bytes => bytes.len())
    }

    fn begin(&mut self) -> Option<State> {
        with_collection!(&mut self.value, collection => Some(collection.touched().settle()), _ => None)
    }

    fn edits_from(&mut self, before: &Self) -> Vec<u8> {
        self.len = before.len;
        let mut edits = Vec::new();
        for Edit { name, data } in
            with_collection!(&mut self.value, collection => collection.take_edits(), _ => Vec::new())
        {
            self.len += data.as_ref().map_or(0, |data| logged_len(&name, data));
            self.len -= before.data(&name).map_or(0, |old| logged_len(&name, &old));
            log(&mut edits, &name, data.as_deref());
        }
        edits
    }
}

fn len_of(collection: &impl Collection) -> usize {
    collection.elements().map(|element| logged_len(&element.name, &element.data)).sum()
}

impl Footprint for Open {
    fn footprint(&self) -> usize {
        // Roughly what an element takes beyond its stored form. Lists and streams are packed.
        let overhead = if matches!(self.value, Value::List(_) | Value::Stream(_)) { 8 } else { 160 };
        self.len + self.count() * overhead
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{Field, Hash};
    use super::*;
    use crate::UnixMillis;

    fn change(open: &Open, steps: &[(u8, Option<u8>)]) -> Open {
        let Value::Hash(hash) = open.value() else { panic!("a hash") };
        let mut hash = hash.clone();
        for (name, value) in steps {
            let name = Bytes::from(vec![*name]);
            match value {
                Some(value) => drop(hash.insert(
                    name,
                    Field { value: vec![*value; usize::from(*value)].into(), expires_at: None },
                    UnixMillis(0),
                )),
                None => drop(hash.remove(&name, UnixMillis(0))),
            }
        }
        Open::made(Value::Hash(hash))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Command after command, each from what the one before has left.
        #[test]
        fn a_log_and_all_edits_behind_it_are_the_collection(
            commands in prop::collection::vec(prop::collection::vec((0_u8..20, prop::option::of(any::<u8>())), 0..4), 1..30),
        ) {
            let mut open = Open::made(Value::Hash(Hash::default()));
            prop_assert_eq!(open.settle(None), None);
            let mut log = open.encode_log().to_vec();
            for steps in commands {
                let mut next = change(&open, &steps);
                let edits = next.settle(Some(&open));
                log.extend(edits.expect("made from the one before"));
                let stored = Open::decode(DataType::Hash, &log.clone().into()).unwrap();
                prop_assert_eq!(stored.stored_len(), next.stored_len());
                prop_assert_eq!(next.encode_log().len(), next.stored_len() + 1);
                prop_assert_eq!(&stored, &next);
                open = next;
            }
        }
    }

    #[test]
    fn what_was_not_made_from_a_collection_is_no_edit_of_it() {
        let mut one = change(&Open::made(Value::Hash(Hash::default())), &[(1, Some(1))]);
        one.settle(None);
        let mut other = one.clone();
        other.settle(None);
        for stranger in [change(&other, &[(1, None)]), Open::made(Value::Hash(Hash::default()))] {
            assert_eq!(stranger.clone().settle(Some(&one)), None);
        }
        assert!(change(&one, &[(1, None)]).settle(Some(&one)).is_some());
        let mut later = change(&one, &[(2, Some(1))]);
        later.settle(Some(&one));
        assert_eq!(change(&later, &[]).settle(Some(&one)), None, "edits are counted from the last stock");
    }
}
