//! The events that readers of the change queue receive, the steps that make up a write, and the outcomes of writes.

use std::sync::Arc;

use tercet_common::{Content, Database, Databases, Key, Row, UnixMillis};
use tercet_core::op::OpError;
use tercet_core::transactions::names;

/// The most bytes that an edited value counts for in a reader's backlog. It shares all but a few nodes with its
/// other versions.
const EDITED_WEIGHT_MAX: usize = 16 * 1024;

/// The change that a write makes to one key.
#[derive(Clone, Copy)]
pub struct Change<'a> {
    pub key: &'a Key,
    /// The live version that the change replaces. `None` also if the key was not read.
    pub before: Option<&'a Row>,
    pub after: &'a Content,
    /// The edits that turn `before` into `after`, if the value was made that way.
    pub edits: Option<&'a [u8]>,
}

/// Whether followers get this key. Those are also the keys that a read-only cluster protects.
pub fn is_followed(key: &Key) -> bool {
    match key.database() {
        Database::SCRIPTS => *key == names::functions(),
        Database::SHARED => *key == names::field_expiry(),
        Database::TRANSACTIONS => *key == names::indexes(),
        database => !database.is_hidden() || database == Database::MEDIA_TYPES,
    }
}

/// A part of a write. Databases have the numbers that clients use.
#[derive(Clone, Debug, PartialEq)]
pub enum ChangeStep {
    /// Replaces a key with a whole value, or with a tombstone.
    Put {
        key: Key,
        content: Content,
    },
    /// Turns the value `before` into `after` by applying `edits`. If there are no edits, only the expiry changes.
    Edit {
        key: Key,
        before: Content,
        after: Content,
        edits: Vec<u8>,
    },
    /// Deletes all keys of one database, or of all databases.
    Flush(Databases),
    Swap(Database, Database),
}

impl ChangeStep {
    /// Describes a change to followers. `now` is the time by which the write has decided.
    pub(super) fn of(Change { key, before, after, edits }: Change<'_>, now: UnixMillis) -> Self {
        let key = key.clone();
        if !after.is_live(now) {
            return Self::Put { key, content: Content::Tombstone };
        }
        // A snapshot leaves out a key whose time is over, although a write that began earlier may still renew it.
        let is_safe = |before: &&Content| before.expires_at().is_none_or(|at| !at.is_over(UnixMillis::now()));
        let edit = |before| Some((before, edits.or(is_same_value(before, after).then_some(&[]))?));
        match before.map(|row| &row.content).filter(is_safe).and_then(edit) {
            Some((before, edits)) => {
                Self::Edit { key, before: before.clone(), after: after.clone(), edits: edits.to_vec() }
            }
            None => Self::Put { key, content: after.clone() },
        }
    }

    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Put { key, .. } | Self::Edit { key, .. } => Some(key),
            Self::Flush(_) | Self::Swap(..) => None,
        }
    }

    /// Returns the approximate number of bytes that it takes to send the step to a follower.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Put { key, content } => key.as_bytes().len() + content.data_len(),
            Self::Edit { key, edits, .. } => key.as_bytes().len() + edits.len(),
            Self::Flush(_) | Self::Swap(..) => 0,
        }
    }

    pub(super) fn weight(&self) -> usize {
        let nodes =
            if let Self::Edit { after, .. } = self { after.data_len().min(EDITED_WEIGHT_MAX) } else { 0 };
        size_of::<Self>() + self.bytes() + nodes
    }
}

/// Whether two contents are known to differ at most in their expiry. It compares their identity, and does not look
/// at their bytes.
fn is_same_value(before: &Content, after: &Content) -> bool {
    match (before, after) {
        (Content::Value { .. }, Content::Value { .. }) => {
            before.kind() == after.kind() && std::ptr::eq(before.inline_data(), after.inline_data())
        }
        (Content::Large { .. }, Content::Large { .. }) => {
            before.kind() == after.kind() && before.body() == after.body()
        }
        _ => {
            before.kind() == after.kind()
                && before.open().zip(after.open()).is_some_and(|(before, after)| Arc::ptr_eq(before, after))
        }
    }
}

/// A function that is called once all earlier events are in the replication stream, and no later one is.
pub type Cut = Arc<dyn Fn() + Send + Sync>;

/// One item in the change queue, as a reader receives it.
#[derive(Clone)]
pub enum Event {
    /// The steps of one write that pass the reader's filter.
    Write(Vec<ChangeStep>),
    /// An in-doubt write of this key may take effect.
    Doubt(Key),
    /// The expiry of these keys is committed. This event has no place among the writes, since the keys may have been
    /// written again before it was recorded.
    Expired(Vec<Key>),
    /// A transaction has found these expired keys absent, and has written nothing.
    Absent(Vec<Key>),
    /// Marks the moment of a snapshot in the order of events.
    Cut(Cut),
}

impl Event {
    /// About how many bytes of memory the event keeps in use.
    pub(super) fn weight(&self) -> usize {
        let key_weight = |key: &Key| size_of::<Self>() + key.as_bytes().len();
        match self {
            Self::Write(steps) => steps.iter().map(ChangeStep::weight).sum(),
            Self::Doubt(key) => key_weight(key),
            Self::Expired(keys) | Self::Absent(keys) => keys.iter().map(key_weight).sum(),
            Self::Cut(_) => 0,
        }
    }
}

/// How a write has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    Durable,
    NotApplied,
    Uncertain,
}

impl WriteOutcome {
    pub(super) fn of<T, E: PartialEq + From<OpError>>(result: &Result<T, E>) -> Self {
        match result {
            Ok(_) => Self::Durable,
            Err(error) if *error == OpError::Uncertain.into() => Self::Uncertain,
            Err(_) => Self::NotApplied,
        }
    }
}
