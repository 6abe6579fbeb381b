//! Tells listings, counts and flushes which logged changes the workers may lack, so that none of them waits
//! for a checkpoint. The rules: `docs/protocol/transactions.md#listings-and-the-log`.

use bytes::Bytes;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, DataType, Databases, Key, PartitionId, RowId, UnixMillis};

use super::answers::{Seen, Waiting};
use super::exit::Marker;
use super::log::BatchNumber;
use super::record::Redo;
use super::scan_order::KeyPosition;
use super::working_set::{Entry, Logged, LoggedStep};
use super::{Caller, Cores, Transactions};
use crate::FlushDone;
use crate::op::{CommitError, OpError};

/// The work that all walks together may do in one turn, as a multiple of [`super::LogLimits::slice_keys`].
/// Passing a key in the index costs one unit.
const WORK_PER_SLICE_KEY: usize = 256;
/// The additional units that it costs to look at a key's entry.
const VISIT_COST: usize = 16;

/// The kinds of logged keys that a [`Selection`] can ask for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Changes {
    /// The keys whose latest change may be missing from a quorum of their replicas.
    Unapplied,
    /// The keys that the log may have created or deleted, or given another expiry. Those that the running
    /// checkpoint has put are among them, since a third replica may still lack the put.
    Recounted,
}

/// A request for logged keys.
#[derive(Clone, Debug)]
pub struct Selection {
    pub changes: Changes,
    /// The stored databases whose keys are wanted.
    pub databases: Databases,
    /// Where to begin in the first of the databases.
    pub from: RowId,
    /// The bytes that the keys must begin with.
    pub prefix: Bytes,
    /// The most keys in the answer. Deleted keys count too.
    pub limit: usize,
}

impl Selection {
    /// Selects all keys of these stored databases that have such changes.
    pub fn all(changes: Changes, databases: Databases) -> Self {
        let from = RowId::start_of(PartitionId::MIN);
        Self { changes, databases, from, prefix: Bytes::new(), limit: usize::MAX }
    }
}

/// The answer to a [`Selection`]. Every change that it shows is durable.
#[derive(Default, Debug)]
pub struct Unapplied {
    /// The selected keys, in the order of their databases and row ids.
    pub keys: Vec<LoggedKey>,
    /// The first key that the limit has cut off. The answer says nothing about the keys from there on.
    pub next: Option<RowId>,
}

pub type UnappliedDone = Box<dyn FnOnce(Result<Unapplied, OpError>) + Send>;

/// A key and its state after its latest logged change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedKey {
    pub id: RowId,
    pub key: Key,
    pub state: KeyState,
    /// The state comes from a predecessor's steps, and is wrong if an exit marker has declared them void.
    pub may_be_void: bool,
}

impl LoggedKey {
    /// Describes a key that is known to have this content.
    pub fn new(key: Key, content: &Content) -> Self {
        Self { id: RowId::of(&key), key, state: KeyState::of(content), may_be_void: false }
    }
}

/// The facts about a key that listings and counts need.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyState {
    Absent,
    Present {
        /// The type as clients see it. It is `None` for a recovered key whose value is not in the log.
        data_type: Option<DataType>,
        expires_at: Option<UnixMillis>,
        /// The length of the value in bytes, or 0 if the value is not in the log.
        data_len: usize,
    },
}

impl KeyState {
    pub fn of(content: &Content) -> Self {
        content.data_type().map_or(Self::Absent, |data_type| Self::Present {
            data_type: Some(data_type.shown()),
            expires_at: content.expires_at(),
            data_len: content.data_len(),
        })
    }

    /// The state in which a replay of these recovered steps leaves their key. Only the first of them can be a
    /// whole value. An edit that empties a collection is logged as a deletion, so a key exists after any edit.
    pub(super) fn after(steps: &[LoggedStep]) -> Option<Self> {
        let expires_at = match &steps.last()?.redo {
            Redo::Put(content) => return Some(Self::of(content)),
            Redo::Apart { expires_at, .. } | Redo::Edit { expires_at, .. } => *expires_at,
        };
        let data_type = match &steps[0].redo {
            Redo::Put(content) => content.data_type().map(DataType::shown),
            Redo::Apart { .. } | Redo::Edit { .. } => None,
        };
        Some(Self::Present { data_type, expires_at, data_len: 0 })
    }

    /// Whether the key exists and has not expired by `now`.
    pub fn is_live(self, now: UnixMillis) -> bool {
        matches!(self, Self::Present { expires_at, .. } if expires_at.is_none_or(|at| !at.is_over(now)))
    }
}

/// A walk over the logged keys that answers one [`Selection`]. A long one takes several turns.
pub(super) struct Walk {
    selection: Selection,
    /// The last batch that was durable when the walk was asked for.
    durable: BatchNumber,
    /// Where the walk goes on.
    at: KeyPosition,
    found: Unapplied,
    seen: Seen,
    done: UnappliedDone,
}

impl Entry {
    /// The key's state after its latest change, if that is known without a read.
    fn state(&self) -> Option<KeyState> {
        match self.loaded() {
            Some(row) => Some(row.as_ref().map_or(KeyState::Absent, |row| KeyState::of(&row.content))),
            None => self.replayed.filter(|_| !mutants::on(Mutant::ListingSkipsRecovered)),
        }
    }

    fn may_be_void(&self) -> bool {
        matches!(&self.logged, Logged::Recovered { marker, .. } if *marker != Marker::Absent)
    }
}

impl Transactions {
    pub(super) fn begin_walk(&mut self, selection: Selection, done: UnappliedDone) {
        let (at, durable) = ((selection.databases.first, selection.from), self.log.durable);
        let (found, seen) = (Unapplied::default(), Seen::default());
        self.walks.push_back(Walk { selection, durable, at, found, seen, done });
    }

    /// Does one turn's share of the walks. They take turns, so a long walk does not hold up a short one.
    pub(super) fn drive_walks(&mut self) {
        let mut work_left = self.limits.slice_keys * WORK_PER_SLICE_KEY;
        for _ in 0..self.walks.len() {
            let Some(mut walk) = self.walks.pop_front_if(|_| work_left > 0) else { return };
            // A large transaction may be acknowledged some turns before its steps have all reached their entries.
            let may_go_on =
                self.complete_position().batch >= walk.durable || mutants::on(Mutant::ListingSkipsArriving);
            if !(may_go_on && self.advance_walk(&mut walk, &mut work_left)) {
                self.walks.push_back(walk);
                continue;
            }
            let Walk { found, seen, done, .. } = walk;
            let done = |durable: Result<(), _>| done(durable.map(|()| found).map_err(CommitError::refusal));
            self.await_batch(Waiting::read(Caller::Commit(Box::new(done)), seen, self.deadline()));
        }
    }

    /// Returns whether the walk has ended.
    fn advance_walk(&self, walk: &mut Walk, work_left: &mut usize) -> bool {
        let Walk { selection, at, found, seen, .. } = walk;
        for ((database, id), indexed) in self.entries.scan_order.starting_at(*at) {
            if database > selection.databases.last {
                break;
            }
            if *work_left == 0 {
                *at = (database, id);
                return false;
            }
            *work_left -= 1;
            if !indexed.may_start_with(&selection.prefix) {
                continue;
            }
            *work_left = work_left.saturating_sub(VISIT_COST);
            let entry = &self.entries[indexed.entry];
            let has_changes = match selection.changes {
                Changes::Unapplied => !entry.steps.is_empty(),
                Changes::Recounted => entry.recounted_in >= Some(self.log.head.first_segment),
            };
            if !has_changes || !entry.key.as_bytes().starts_with(&selection.prefix) {
                continue;
            }
            let Some(state) = entry.state() else { continue };
            if found.keys.len() == selection.limit {
                found.next = Some(id);
                break;
            }
            found.keys.push(LoggedKey {
                id,
                key: entry.key.clone(),
                state,
                may_be_void: entry.may_be_void(),
            });
            seen.batch = seen.batch.max(entry.changed_in);
        }
        true
    }

    pub(super) fn prove_active(&mut self, cores: &mut impl Cores, done: FlushDone) {
        let mut seen = Seen::default();
        seen.add(self.names.partition(), 0);
        let done = |proven: Result<(), _>| done(proven.map_err(CommitError::refusal));
        self.await_read(cores, Waiting::read(Caller::Commit(Box::new(done)), seen, self.deadline()));
    }
}
