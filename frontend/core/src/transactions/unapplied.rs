//! Tells listings, counts and flushes which logged changes the workers may lack, so that none of them waits
//! for a checkpoint. The rules: `docs/protocol/transactions.md#listings-and-the-log`.

use std::collections::VecDeque;

use bytes::Bytes;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Content, DataType, Databases, Key, PartitionId, RowId, UnixMillis};

use super::answers::Seen;
use super::caller::Caller;
use super::log::BatchNumber;
use super::record::Redo;
use super::scan_order::KeyPosition;
use super::steps::LoggedStep;
use super::working_set::WorkingSet;
use crate::op::OpError;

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
    /// The kinds of logged keys that are wanted.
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
    /// The key's place in the order of listings.
    pub id: RowId,
    /// The key that the log names.
    pub key: Key,
    /// What the log's latest change has made of the key.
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
        /// Whether the key is blessed. It is `false` if the type is unknown.
        is_blessed: bool,
        /// The length of the value in bytes, or 0 if the value is not in the log.
        data_len: usize,
    },
}

impl KeyState {
    pub fn of(content: &Content) -> Self {
        content.data_type().map_or(Self::Absent, |data_type| Self::Present {
            data_type: Some(data_type.shown()),
            expires_at: content.expires_at(),
            is_blessed: content.is_blessed(),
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
        let (data_type, is_blessed) = match &steps[0].redo {
            Redo::Put(content) => (content.data_type().map(DataType::shown), content.is_blessed()),
            Redo::Apart { .. } | Redo::Edit { .. } => (None, false),
        };
        Some(Self::Present { data_type, expires_at, is_blessed, data_len: 0 })
    }

    /// Whether the key exists and has not expired by `now`.
    pub fn is_live(self, now: UnixMillis) -> bool {
        matches!(self, Self::Present { expires_at, .. } if expires_at.is_none_or(|at| !at.is_over(now)))
    }
}

/// A walk over the logged keys that answers one [`Selection`]. A long one takes several turns.
struct Walk {
    /// The request that the walk answers.
    selection: Selection,
    /// The last batch that was durable when the walk was asked for.
    durable: BatchNumber,
    /// Where the walk goes on.
    at: KeyPosition,
    /// The keys that were selected so far.
    found: Unapplied,
    /// The changes that the walk has met, which must be durable before it is answered.
    seen: Seen,
    /// The callback for the answer.
    done: UnappliedDone,
}

/// The walks that go on in the next turn. They take turns, so a long walk does not hold up a short one.
///
/// Invariant: a walk moves only while the entries have all steps that were durable when it was asked for.
#[derive(Default)]
pub(super) struct Walks(VecDeque<Walk>);

impl Walks {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn begin(&mut self, selection: Selection, durable: BatchNumber, done: UnappliedDone) {
        let (at, (found, seen)) = ((selection.databases.first, selection.from), Default::default());
        self.0.push_back(Walk { selection, durable, at, found, seen, done });
    }

    /// Does one turn's share of the walks, over a log that begins with `first_segment`. The entries have all steps up
    /// to the batch `complete`. Calls `ended` for each walk whose answer only waits for the changes that it has seen.
    pub(super) fn advance(
        &mut self,
        entries: &WorkingSet,
        first_segment: u64,
        complete: BatchNumber,
        slice_keys: usize,
        mut ended: impl FnMut(Caller, Seen),
    ) {
        let mut work_left = slice_keys * WORK_PER_SLICE_KEY;
        for _ in 0..self.0.len() {
            let Some(mut walk) = self.0.pop_front_if(|_| work_left > 0) else { return };
            // A large transaction may be acknowledged some turns before its steps have all reached their entries.
            let may_go_on = complete >= walk.durable || mutants::on(Mutant::ListingSkipsArriving);
            if !(may_go_on && walk.advance(entries, first_segment, &mut work_left)) {
                self.0.push_back(walk);
                continue;
            }
            let Walk { found, seen, done, .. } = walk;
            ended(Caller::observer(|durable| done(durable.map(|()| found))), seen);
        }
    }
}

impl Walk {
    /// Returns whether the walk has ended.
    fn advance(&mut self, entries: &WorkingSet, first_segment: u64, work_left: &mut usize) -> bool {
        let Walk { selection, at, found, seen, .. } = self;
        for ((database, id), indexed) in entries.scan_order().starting_at(*at) {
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
            let entry = &entries[indexed.entry];
            let (key, steps) = (&entry.key, &entry.steps);
            if !steps.has(selection.changes, first_segment) || !key.as_bytes().starts_with(&selection.prefix)
            {
                continue;
            }
            let loaded = entry
                .loaded()
                .map(|row| row.as_ref().map_or(KeyState::Absent, |row| KeyState::of(&row.content)));
            let Some(state) = loaded.or(steps.replayed()) else { continue };
            if found.keys.len() == selection.limit {
                found.next = Some(id);
                break;
            }
            found.keys.push(LoggedKey { id, key: key.clone(), state, may_be_void: steps.may_be_void() });
            seen.wait_for(steps.changed_in());
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::super::testing::{batch, core, key, pin_loaded, row};
    use super::*;

    #[test]
    fn a_walk_waits_for_arriving_steps_and_lists_the_changed_keys_with_its_prefix() {
        let (core, mut entries, mut walks) = (&mut core(), WorkingSet::default(), Walks::default());
        pin_loaded(core, &mut entries, "a:unchanged");
        for name in ["a:changed", "b:changed"] {
            let (at, row) = (pin_loaded(core, &mut entries, name), row(name, None));
            entries.name_in(at, 0);
            entries[at].change(row.clone(), Redo::Put(row.content.clone()), batch(1), 0);
        }
        let selection =
            Selection { prefix: "a:".into(), ..Selection::all(Changes::Unapplied, Databases::ALL) };
        let (sender, answers) = mpsc::channel();
        walks.begin(selection, 1, Box::new(move |found| sender.send(found).unwrap()));
        for complete in [0, 1] {
            assert!(!walks.is_empty());
            walks.advance(&entries, 0, complete, 1, |caller, _| caller.answer(core, Vec::new(), Ok(None)));
        }
        let found = answers.try_recv().unwrap().unwrap();
        assert_eq!(found.keys, [LoggedKey::new(key("a:changed"), &row("a:changed", None).content)]);
    }
}
