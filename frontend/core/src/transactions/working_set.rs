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

/// The number of hash maps over which the working set's index is split, so that growing one never takes long.
const INDEX_PARTS: usize = 32;

/// The state of one pinned key: its lock queue, its latest version, and the logged steps that its replicas
/// may lack.
pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) partition: PartitionId,
    /// The key's lock queue: the transaction that holds the lock, and then those that wait for it. Each
    /// appears once.
    pub(super) queue: VecDeque<(Rank, TransactionId)>,
    /// Whether the first transaction in the queue has counted this key as ready. Never set while the queue is
    /// empty or the key is [`Logged::Recovered`].
    pub(super) is_granted: bool,
    pub(super) version: Version,
    /// Changes that the key's replicas may lack, sorted by position and by segment. Empty unless the
    /// log names the key, and none is in a later segment than `logged` says.
    pub(super) steps: Vec<LoggedStep>,
    pub(super) logged: Logged,
    /// The batch that has the key's last change. That batch is durable if the entry has no steps.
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
    /// The bytes of the checkpoint's window that the key takes up, while the checkpoint waits for it.
    pub(super) checkpoint_share: Option<usize>,
    /// Whether a load of the key, or an operation that applies its steps, is under way. There is at most one
    /// at a time.
    pub(super) is_working: bool,
    pub(super) load_failure: Option<LoadFailure>,
    pub(super) progress_at: Duration,
}

/// How much is known of a key's latest version.
pub(super) enum Version {
    /// The version is unknown, and an earlier frontend may still be able to read and write the key.
    Unfenced,
    /// The version is unknown, but the partition has been taken over, which is enough to overwrite the key.
    Unread,
    /// The key's latest version, with all its logged steps applied, or `None` if there is no such key.
    Loaded(Option<Arc<Row>>),
}

/// Whether the log names a key, and the last segment that does. Until that one is trimmed, the key
/// stays pinned and every write to it goes through the log.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Logged {
    No,
    /// The key has steps from the log of earlier frontends and no others, and is not loaded. It leaves this
    /// state only through a put that a quorum has acknowledged.
    Recovered {
        segment: u64,
        marker: Marker,
    },
    /// The log names the key, and further edits may be logged, because no replay can start from an in-doubt
    /// write: the log has a whole value, or a chosen put outranks all such writes.
    Sealed {
        segment: u64,
    },
}

/// The way in which the last operation for a key has failed. It stays set while the next attempt is under
/// way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LoadFailure {
    /// Reading the key has failed. The key has no steps.
    NotLoaded,
    /// Applying the key's steps has failed. The key takes no further steps, and the next attempt is due at
    /// `retry_at`.
    NotApplied { retry_at: Duration },
}

/// One logged change of a key, or several merged ones, that the key's replicas may still lack.
pub(super) struct LoggedStep {
    pub(super) redo: Redo,
    /// The open version that the step has produced. It is put in place of the steps, so that later versions
    /// share its pages. A recovered step has one only if it logged a root.
    pub(super) result: Option<Arc<Row>>,
    /// The position of the batch in which the last of the merged changes was first logged.
    pub(super) position: Position,
    /// The segment that holds the step, and must not be trimmed before the step is applied.
    pub(super) segment: u64,
}

/// A transaction's priority in the lock queues of keys: lower ranks go first, and equal ones in order of
/// arrival.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Rank {
    /// An operation on one key. It goes first because it takes no time, and its client relies on its order
    /// among the key's operations.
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

/// The entries of all keys that transactions have locked or the log names.
pub(super) struct WorkingSet {
    entries: Arena<Box<Entry>>,
    /// Maps the key of each entry, and no other key, to the entry's id. A key's hash selects one of the maps.
    index: [HashMap<Key, EntryId>; INDEX_PARTS],
    /// The hasher that assigns keys to the parts of `index`. The hash slot would not do, because all keys may
    /// have one hash tag.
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

    /// Pins a key in its core, and adds an entry for it. The key must not have an entry yet.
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

/// Looks an entry up, and panics if it is gone. An entry stays while its key is locked or logged, or has an
/// operation under way.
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
