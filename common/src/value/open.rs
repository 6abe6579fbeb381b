//! Open collections: decoded, as commands read and change them.
//!
//! The owner keeps a collection open while it is in use. A command works on a cheap clone, which
//! records what it changes:
//!
//! ```text
//! open ─copy─▶ command changes "b" ─▶ settle ─▶ edits: put "b" "3"       the next command begins from here
//! ```

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::edits::{self, Edits, State};
use super::{Collection, Damaged, Rope, Value};
use crate::cache::Footprint;
use crate::mutants::{self, Mutant};
use crate::pages::{Pager, Root, Writer, catch_damage, intact, leave_inline, parse_root};
use crate::{Content, DataType, Key};

/// One version of a collection, or of a string that is edited in place.
#[derive(Clone, derive_more::Debug)]
#[debug("{:?}", self.loaded_value())]
pub struct Open {
    value: Value,
    /// The unique id of this version, which it gets when it is settled. `None` until then.
    state: Option<State>,
    origin: Origin,
    replay: Option<Arc<Replay>>,
    /// The value's stored root, once its pages are stored.
    root: Option<Arc<Root>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The value derives from a stored or an earlier version of the same key.
    SameKey,
    /// A command built the value from nothing, so it is wholly in memory.
    New,
    /// The value derives from another key's value, with which it may share nodes.
    OtherKey,
}

/// The edits of a value that were recovered from the transaction log. Applying them may need pages, so that is put
/// off until the value is first used.
struct Replay {
    /// The stored root of the value before the recovered edits, if it has one.
    root: Option<Arc<Root>>,
    edits: Vec<Bytes>,
    result: OnceLock<Value>,
}

impl Open {
    /// Wraps a command's result. It must be settled before it is stored.
    pub fn made(value: Value) -> Self {
        Self { value, state: None, origin: Origin::OtherKey, replay: None, root: None }
    }

    fn settled(value: Value) -> Self {
        let mut open = Self::made(value);
        open.settle(None);
        Self { origin: Origin::SameKey, ..open }
    }

    /// Opens a value from a stored form that has no pages.
    pub fn decode(data_type: DataType, data: &Bytes) -> Result<Self, Damaged> {
        Value::decode(data_type, data).map(Self::settled)
    }

    /// Opens a paged value from the root that is stored in its key's row. Reads no page.
    pub fn from_root(
        pager: &Arc<Pager>,
        key: &Key,
        data_type: DataType,
        root: &[u8],
    ) -> Result<Self, Damaged> {
        let (header, trees) = parse_root(pager, key, root)?;
        let open = Self::settled(Value::from_root(data_type, header, trees)?);
        Ok(Self { root: Some(Arc::new(Root::parsed(key, root))), ..open })
    }

    /// Returns the value, first applying any edits recovered from the log. If [`Self::is_paged`], this call and any use
    /// of the value may need pages.
    pub fn value(&self) -> &Value {
        let Some(replay) = &self.replay else { return &self.value };
        if replay.result.get().is_none() {
            leave_inline();
        }
        replay.result.get_or_init(|| {
            intact(replay.edits.iter().try_fold(self.value.clone(), |value, edits| replayed(value, edits)))
        })
    }

    pub fn data_type(&self) -> DataType {
        self.value.data_type()
    }

    /// The value without recovered edits that still wait to be applied.
    fn loaded_value(&self) -> &Value {
        self.replay.as_ref().and_then(|replay| replay.result.get()).unwrap_or(&self.value)
    }

    /// Returns the approximate size of the value's stored form, in bytes.
    pub fn stored_len(&self) -> usize {
        self.loaded_value().stored_len()
    }

    /// Returns the approximate number of the value's elements. Recovered edits that are not applied yet do not count.
    pub fn count(&self) -> usize {
        self.loaded_value().collection().map_or(0, Collection::count)
    }

    /// Whether this set has members that expire, or recovered edits that may add some.
    pub(super) fn may_have_expiring_members(&self) -> bool {
        self.replay.is_some() || self.value.has_expiring_members()
    }

    pub fn is_paged(&self) -> bool {
        self.value.is_paged()
    }

    /// Whether a command has built this value from nothing. Such a value needs no pages until it has been stored.
    pub fn is_new(&self) -> bool {
        self.origin == Origin::New
    }

    /// Whether the two values are known to have the same content, judging only by their version ids and stored roots.
    /// `false` does not mean that they differ.
    pub fn is_same_version(&self, other: &Self) -> bool {
        self.is_settled() && self.state == other.state
            || self.root.as_ref().zip(other.root.as_ref()).is_some_and(|(a, b)| a.bytes == b.bytes)
    }

    pub fn is_settled(&self) -> bool {
        self.state.is_some()
    }

    /// Finalises a command's changes. If this is an edited clone of `before`, returns the edits,
    /// unless they are very long.
    pub fn settle(&mut self, before: Option<&Self>) -> Option<Vec<u8>> {
        let state = *self.state.insert(State::new());
        let edits = std::mem::replace(self.value.collection_mut()?.edits(), Edits::since(state));
        self.origin = match edits.since {
            None => Origin::New,
            since if before.is_some_and(|before| before.state == since) => Origin::SameKey,
            Some(_) => Origin::OtherKey,
        };
        if self.origin == Origin::SameKey { edits.into_bytes() } else { None }
    }

    /// Returns a settled copy of the value with these edits applied. They come from [`Self::settle`], and those of
    /// several calls may be concatenated. Edits that the value has had already change nothing. Reads no page: a
    /// paged value applies them on first use.
    pub fn edited(&self, edits: &[u8]) -> Result<Self, Damaged> {
        if !self.is_paged() {
            return catch_damage(|| replayed(self.value.clone(), edits))?.map(Self::settled);
        }
        let earlier = self.replay.iter().flat_map(|replay| replay.edits.iter().cloned());
        let edits = earlier.chain([Bytes::copy_from_slice(edits)]).collect();
        let replay =
            Some(Arc::new(Replay { root: self.base_root().cloned(), edits, result: OnceLock::new() }));
        Ok(Self { replay, ..Self::settled(self.value.clone()) })
    }

    fn base_root(&self) -> Option<&Arc<Root>> {
        self.root.as_ref().or_else(|| self.replay.as_ref()?.root.as_ref())
    }

    /// Returns the value's stored root if it has one, and otherwise its whole encoding. Recovered edits are not
    /// included.
    pub(super) fn stored_form(&self) -> Bytes {
        self.base_root().map_or_else(|| self.value.encode(), |root| root.bytes.clone())
    }

    /// Returns the quarantined content to store if applying the recovered edits meets damage, or `None` if there are no
    /// recovered edits.
    pub fn quarantined(&self) -> Option<Content> {
        let edits = self.replay.as_ref()?.edits.concat();
        Some(Content::quarantined(self.data_type(), &self.stored_form(), &edits))
    }

    /// Visits every node, those of indexes too, so that a damaged one interrupts the run.
    pub fn read_all_pages(&self) {
        for tree in self.value().collection().map_or_default(Collection::trees) {
            tree.for_each(|_, _| ());
        }
    }

    /// Returns the data type and the root to store in the row of `key`, or `None` unless the value's pages are
    /// stored for that key.
    pub fn root(&self, key: &Key) -> Option<(DataType, Bytes)> {
        let root = self.root.as_ref().filter(|root| root.key == *key)?;
        Some((self.root_type(), root.bytes.clone()))
    }

    fn root_type(&self) -> DataType {
        match self.data_type() {
            DataType::String => DataType::PagedString,
            collection => collection,
        }
    }

    /// Passes the pages that `key` lacks for this value to `sink`, which starts to store each, or
    /// returns `false` to interrupt the run.
    pub fn write_pages(
        &self,
        pager: &Arc<Pager>,
        key: &Key,
        mut sink: impl FnMut(Key, Bytes) -> bool,
    ) -> PageWrite {
        let collection = intact(self.value().collection().ok_or(Damaged));
        let mut writer = Writer::new(pager, key, &collection.header());
        collection.trees().iter().for_each(|tree| writer.write(tree, &mut sink));
        if mutants::on(Mutant::StoredBeforeDurable) {
            writer.release_nodes();
        }
        PageWrite { writer, open: Self { value: self.value().clone(), replay: None, root: None, ..*self } }
    }
}

/// A paged value whose new pages are being stored on the replicas. Call [`Self::finish`] once they are durable.
pub struct PageWrite {
    writer: Writer,
    open: Open,
}

impl PageWrite {
    /// Completes the write, and returns the value with its [`Open::root`]. Call it only when all pages are durable.
    pub fn finish(mut self) -> Result<Open, Damaged> {
        let root = self.writer.root();
        if self.open.origin != Origin::SameKey {
            // Its nodes may be another key's too, so they must not be tied to this key's pages.
            return Open::from_root(self.writer.pager(), &root.key, self.open.root_type(), &root.bytes);
        }
        self.writer.release_nodes();
        Ok(Open { root: Some(Arc::new(root)), ..self.open })
    }
}

impl Value {
    /// Applies the edits that another cluster has made to its copy of this value, and records them
    /// as a command would, for [`Open::settle`]. A plain string becomes a rope, which is a new value.
    /// It may need pages.
    pub fn with_edits(self, edits: &[u8]) -> Result<Self, Damaged> {
        if edits.is_empty() {
            return Ok(self);
        }
        catch_damage(|| {
            let mut value = replayed(self, edits)?;
            if let Self::Json(document) = &value {
                // This finds the damage if the edits have removed the root.
                document.root();
            }
            value.collection_mut().ok_or(Damaged)?.edits().append(edits)?;
            Ok(value)
        })?
    }
}

fn replayed(mut value: Value, edits: &[u8]) -> Result<Value, Damaged> {
    if let Value::String(bytes) = &value {
        value = Value::Rope(Rope::from(&bytes[..]));
    }
    edits::apply(value.collection_mut().ok_or(Damaged)?, edits)?;
    Ok(value)
}

impl PartialEq for Open {
    fn eq(&self, other: &Self) -> bool {
        self.value() == other.value()
    }
}

impl Eq for Open {}

/// Counts the value's memory without the nodes in the page cache, so the footprint shrinks when the value is stored.
impl Footprint for Open {
    fn footprint(&self) -> usize {
        let trees = self.value.collection().map_or_default(Collection::trees);
        let root = self.root.as_ref().map_or(0, |root| root.bytes.len());
        size_of::<Self>() + root + trees.iter().map(|tree| tree.footprint()).sum::<usize>()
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

        /// Runs a series of commands, each on the result of the previous one, and replays their edits on every
        /// version.
        #[test]
        fn replaying_all_edits_on_any_version_gives_the_last(
            commands in prop::collection::vec(prop::collection::vec((0_u8..20, prop::option::of(any::<u8>())), 0..4), 1..30),
        ) {
            let mut open = Open::made(Value::Hash(Hash::default()));
            prop_assert_eq!(open.settle(None), None);
            let (mut log, mut versions) = (Vec::new(), vec![open.clone()]);
            for steps in commands {
                let mut next = change(&open, &steps);
                log.extend(next.settle(Some(&open)).expect("made from the one before"));
                versions.push(next.clone());
                open = next;
            }
            for version in versions {
                prop_assert_eq!(&version.edited(&log).unwrap(), &open);
            }
        }
    }

    #[test]
    fn a_value_not_derived_from_a_collection_yields_no_edits_of_it() {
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
