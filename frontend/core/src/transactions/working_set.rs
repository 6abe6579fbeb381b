//! The latest state of the keys that are locked or logged. These keys are pinned in their cores.
//!
//! When a key leaves, its replicas hold its version, and the owner cache keeps it for the next
//! transaction.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

use hashbrown::{DefaultHashBuilder, HashMap};
use tercet_common::{Database, Key, PartitionId, Row, RowId};

use super::exit::Marker;
use super::log::BatchNumber;
use super::record::{Position, Redo};
use super::scan_order::ScanOrder;
use super::unapplied::KeyState;
use super::{Cores, TransactionId};
use crate::CallId;
use crate::arena::Arena;
pub(super) use crate::arena::Id as EntryId;

/// The index is split, so that growing it never takes long.
const INDEX_PARTS: usize = 32;

pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) partition: PartitionId,
    /// The transaction that holds the lock, and those that wait for it. Each is there once.
    pub(super) queue: VecDeque<(Rank, TransactionId)>,
    /// The first transaction in the queue has counted this key as ready. Never set while the queue is
    /// empty or the key is [`Logged::Recovered`].
    pub(super) is_granted: bool,
    pub(super) version: Version,
    /// Changes that the key's replicas may lack, sorted by position and by segment. Empty unless the
    /// log names the key, and none is in a later segment than `logged` says.
    pub(super) steps: Vec<Step>,
    pub(super) logged: Logged,
    /// The batch of its last change. It is durable if there are no steps.
    pub(super) changed_in: BatchNumber,
    /// The last segment that may have created or deleted the key, or changed its expiry.
    pub(super) recounted_in: Option<u64>,
    /// The state in which the key's recovered steps leave it. It is `None` once the key has a step of this
    /// frontend, or has been put despite an exit marker.
    pub(super) replayed: Option<KeyState>,
    /// The key's row id, if the entry is in [`WorkingSet::scan_order`]. It is there whenever the log names the key.
    pub(super) row_id: Option<RowId>,
    /// The last position that a put has covered. Every step that is added lies behind it, because the
    /// end of a put drops all steps up to its position.
    pub(super) put_upto: Position,
    /// Its share of the checkpoint's window, while the checkpoint waits for it.
    pub(super) checkpoint_share: Option<usize>,
    /// A load, or an operation that applies steps, is under way. There is one at a time.
    pub(super) is_working: bool,
    pub(super) load_failure: Option<LoadFailure>,
    pub(super) progress_at: Duration,
}

/// How much is known of a key's latest version.
pub(super) enum Version {
    /// An earlier frontend may still be able to read and write the key.
    Unfenced,
    /// The partition has been taken over, which is enough to overwrite the key.
    Unread,
    /// With all steps. `None`: there is no such key.
    Loaded(Option<Arc<Row>>),
}

/// Whether the log names a key, and the last segment that does. Until that one is trimmed, the key
/// stays pinned and every write to it goes through the log.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Logged {
    No,
    /// It has steps of earlier frontends and no others, and is not loaded. The only way out is a put
    /// that a quorum has acknowledged.
    Recovered {
        segment: u64,
        marker: Marker,
    },
    /// Edits may be logged, because no replay can start from an in-doubt write: the
    /// log has a whole value, or a chosen put outranks all such writes.
    Sealed {
        segment: u64,
    },
}

/// The last operation for a key has failed. It stays set while the next attempt is under way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LoadFailure {
    /// The key has no steps.
    NotLoaded,
    /// The key has steps, and takes no more.
    NotApplied { retry_at: Duration },
}

/// One or several merged changes of a key.
pub(super) struct Step {
    pub(super) redo: Redo,
    /// The open version that it has made. It is put in place of the steps, so that later versions
    /// share its pages. Of recovered steps, only a root has one.
    pub(super) result: Option<Arc<Row>>,
    /// The batch in which the last of them was first logged.
    pub(super) position: Position,
    /// The segment that must not be trimmed before they are applied.
    pub(super) segment: u64,
}

/// Decides the order in the queues of keys: lower ranks first, equal ones in order of arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Rank {
    /// An operation on one key. It takes no time, and its client counts on its place.
    Single,
    /// A transaction that is running and needs more keys.
    Extending,
    /// A transaction that joins its queues slice by slice, so its arrival cannot order it.
    Large(TransactionId),
    Ordinary,
}

impl Logged {
    pub(super) fn segment(&self) -> Option<u64> {
        match *self {
            Self::No => None,
            Self::Recovered { segment, .. } | Self::Sealed { segment } => Some(segment),
        }
    }
}

impl Entry {
    pub(super) fn loaded(&self) -> Option<&Option<Arc<Row>>> {
        match &self.version {
            Version::Loaded(row) => Some(row),
            Version::Unfenced | Version::Unread => None,
        }
    }

    pub(super) fn row(&self) -> Option<&Arc<Row>> {
        self.loaded()?.as_ref()
    }

    pub(super) fn is_recovered(&self) -> bool {
        matches!(self.logged, Logged::Recovered { .. })
    }

    pub(super) fn is_held_by(&self, id: TransactionId) -> bool {
        self.is_granted && self.first_in_queue() == Some(id)
    }

    pub(super) fn first_in_queue(&self) -> Option<TransactionId> {
        self.queue.front().map(|(_, id)| *id)
    }

    pub(super) fn work_ended(&mut self, load_failure: Option<LoadFailure>, now: Duration) {
        assert!(self.is_working, "an operation ends once");
        (self.is_working, self.load_failure) = (false, load_failure);
        if load_failure.is_none() {
            self.progress_at = now;
        }
    }
}

pub(super) struct WorkingSet {
    entries: Arena<Box<Entry>>,
    /// Has the key of each entry, and no other.
    index: [HashMap<Key, EntryId>; INDEX_PARTS],
    /// Chooses the part. The slot would not do, because all keys may have one hash tag.
    hasher: DefaultHashBuilder,
    /// Has exactly the entries that have a `row_id`.
    pub(super) scan_order: ScanOrder,
    /// The number of entries in database 0, which flush ballots concern.
    pub(super) flushable: usize,
}

impl Default for WorkingSet {
    fn default() -> Self {
        Self {
            entries: Arena::new(CallId::BITS),
            index: Default::default(),
            hasher: Default::default(),
            scan_order: ScanOrder::default(),
            flushable: 0,
        }
    }
}

impl WorkingSet {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.len() == 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (EntryId, &Entry)> {
        self.entries.iter().map(|(id, entry)| (id, &**entry))
    }

    pub(super) fn contains(&self, id: EntryId) -> bool {
        self.entries.get(id).is_some()
    }

    pub(super) fn find(&self, key: &Key) -> Option<EntryId> {
        self.index[self.part_of(key)].get(key).copied()
    }

    /// Adds a key that has no entry.
    pub(super) fn pin(&mut self, cores: &mut impl Cores, key: Key, now: Duration) -> EntryId {
        self.flushable += usize::from(key.database() == Database::ZERO);
        let partition = key.partition();
        cores.with(partition, |core| core.pin(key.clone()));
        let id = self.entries.insert(Box::new(Entry {
            key: key.clone(),
            partition,
            queue: VecDeque::new(),
            is_granted: false,
            version: Version::Unfenced,
            steps: Vec::new(),
            logged: Logged::No,
            changed_in: 0,
            recounted_in: None,
            replayed: None,
            row_id: None,
            put_upto: Position::default(),
            checkpoint_share: None,
            is_working: false,
            load_failure: None,
            progress_at: now,
        }));
        let part = self.part_of(&key);
        let earlier = self.index[part].insert(key, id);
        assert!(earlier.is_none(), "a key has one entry");
        id
    }

    /// Lets listings find a key, until it is unpinned.
    pub(super) fn add_to_scan_order(&mut self, at: EntryId) {
        let entry = self.entries.get_mut(at).expect("the key is pinned");
        if entry.row_id.is_none() {
            let id = *entry.row_id.insert(RowId::of(&entry.key));
            self.scan_order.insert(&entry.key, id, at);
        }
    }

    pub(super) fn unpin(&mut self, cores: &mut impl Cores, id: EntryId) {
        if let Some(entry) = self.entries.remove(id) {
            assert!(entry.steps.is_empty(), "a key is unpinned only when its replicas have all its changes");
            self.flushable -= usize::from(entry.key.database() == Database::ZERO);
            let part = self.part_of(&entry.key);
            self.index[part].remove(&entry.key);
            if let Some(id) = entry.row_id {
                self.scan_order.remove((entry.key.database(), id));
            }
            cores.with(entry.partition, |core| core.unpin(&entry.key));
        }
    }

    fn part_of(&self, key: &Key) -> usize {
        (self.hasher.hash_one(key) >> 32) as usize % INDEX_PARTS
    }
}

/// An entry stays while it is locked, logged or working.
impl Index<EntryId> for WorkingSet {
    type Output = Entry;

    fn index(&self, id: EntryId) -> &Entry {
        self.entries.get(id).expect("the key is pinned")
    }
}

impl IndexMut<EntryId> for WorkingSet {
    fn index_mut(&mut self, id: EntryId) -> &mut Entry {
        self.entries.get_mut(id).expect("the key is pinned")
    }
}
