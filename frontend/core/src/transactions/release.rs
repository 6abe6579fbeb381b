//! Brings the changes of an ended transaction into the working set, and then passes its locks on.

use std::sync::Arc;

use tercet_common::Row;

use super::TransactionId;
use super::checkpoint::Checkpoints;
use super::locks::LockedKeys;
use super::record::{Position, Redo};
use super::working_set::{EntryId, WorkingSet};

/// A change that is checked and encoded.
pub(super) struct Staged {
    /// The entry of the key that changes.
    pub(super) entry: EntryId,
    /// The key's next version.
    pub(super) row: Arc<Row>,
    /// The change as the log has it.
    pub(super) redo: Redo,
}

/// The locks of a transaction that has ended, and its changes, which were logged at `position`.
#[derive(Default)]
pub(super) struct Release {
    /// The transaction that has ended.
    pub(super) id: TransactionId,
    /// The keys that have yet to be released.
    pub(super) keys: LockedKeys,
    /// The changes that have yet to reach their entries.
    pub(super) staged: Vec<Staged>,
    /// The position of the batch that has the changes.
    pub(super) position: Position,
}

/// The releases of large transactions, each of which handles one slice of keys in a turn.
///
/// Invariant: a transaction gives up no lock until all its changes have reached their entries.
pub(super) struct Releases {
    /// The releases that go on in the next turn.
    unfinished: Vec<Release>,
    /// See [`super::LogLimits::slice_keys`].
    slice_keys: usize,
}

impl Releases {
    pub(super) fn new(slice_keys: usize) -> Self {
        Self { unfinished: Vec::new(), slice_keys }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unfinished.is_empty()
    }

    /// Handles one slice of the changes or keys, and leaves the rest for [`Self::resume`].
    pub(super) fn begin(
        &mut self,
        entries: &mut WorkingSet,
        segments: &mut Checkpoints,
        mut release: Release,
    ) {
        let Release { id, keys, staged, position } = &mut release;
        for Staged { entry, row, redo } in staged.drain(staged.len().saturating_sub(self.slice_keys)..) {
            let segment = segments.name(entries, entry);
            entries[entry].change(row, redo, *position, segment);
        }
        let kept = if staged.is_empty() { keys.len().saturating_sub(self.slice_keys) } else { keys.len() };
        for at in keys.drain(kept..) {
            if entries[at].queue.leave(*id) {
                entries.wake(at);
            }
        }
        if !keys.is_empty() {
            self.unfinished.push(release);
        }
    }

    /// Handles the next slice of each unfinished release.
    pub(super) fn resume(&mut self, entries: &mut WorkingSet, segments: &mut Checkpoints) {
        std::mem::take(&mut self.unfinished).into_iter().for_each(|it| self.begin(entries, segments, it));
    }

    /// The last batch up to `durable` whose steps have all reached their entries.
    pub(super) fn complete_position(&self, durable: Position) -> Position {
        let arriving = self.unfinished.iter().filter(|release| !release.staged.is_empty());
        arriving
            .map(|it| Position { batch: it.position.batch - 1, ..it.position })
            .fold(durable, Position::min)
    }
}

#[cfg(test)]
mod tests {
    use super::super::lock_queue::Rank;
    use super::super::testing::{batch, core, pin_loaded, row};
    use super::*;

    #[test]
    fn no_lock_passes_on_until_the_last_change_has_arrived() {
        let (core, entries, segments) =
            (&mut core(), &mut WorkingSet::default(), &mut Checkpoints::default());
        let mut release = Release { id: 1, position: batch(5), ..Release::default() };
        for name in ["a", "b"] {
            let (entry, row) = (pin_loaded(core, entries, name), row(name, None));
            entries[entry].queue.join(Rank::Ordinary, 1, |_, _| false);
            release.keys.push(entry);
            release.staged.push(Staged { entry, redo: Redo::Put(row.content.clone()), row });
        }
        let (keys, mut releases) = (release.keys.clone(), Releases::new(1));
        releases.begin(entries, segments, release);
        for (complete, due) in [(4, None), (9, Some(keys[1])), (9, Some(keys[0]))] {
            assert_eq!((releases.complete_position(batch(9)), entries.next_due()), (batch(complete), due));
            releases.resume(entries, segments);
        }
        assert!(releases.is_empty());
    }
}
