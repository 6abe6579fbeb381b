//! Brings a key's logged redo steps to the key's own replicas.
//!
//! The steps of one segment are merged as they are logged. Once they are durable, all of them are applied
//! with one put, usually for a checkpoint. A key that was recovered from a predecessor's log may first need
//! its exit marker and the holder of its value read.

use std::sync::Arc;

use tercet_common::body::Holder;
use tercet_common::mutants::{self, Mutant};
use tercet_common::{Ballot, Content, DataType, Key, Row, VectorClock};

use super::exit::{self, Marker};
use super::log::BatchNumber;
use super::names;
use super::operations::Write;
use super::record::{Position, Redo};
use super::unapplied::{Changes, KeyState};
use crate::rare::Branch;

/// One logged change of a key, or several merged ones, that the key's replicas may still lack.
pub(super) struct LoggedStep {
    /// The change as the log has it.
    pub(super) redo: Redo,
    /// The open version that the step has produced. It is put in place of the steps, so that later versions
    /// share its pages. A recovered step has one only if it logged a root.
    pub(super) result: Option<Arc<Row>>,
    /// The position of the batch in which the last of the merged changes was first logged.
    pub(super) position: Position,
    /// The segment that holds the step, and must not be trimmed before the step is applied.
    pub(super) segment: u64,
}

/// The kinds of register operations that bring a key's steps closer to being applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Work {
    ReadMarker,
    ReadHolder,
    /// The put of the key's steps up to this position, or of the marker that voids them.
    Put(Position),
}

/// One key's part of the log: the last segment that names the key, and the changes that the key's replicas may lack.
///
/// Invariant: the steps are sorted by position and by segment, and none is in a later segment than the last one
/// that names the key. They are either all recovered, or all of this frontend.
#[derive(Default)]
pub(super) struct Steps {
    /// The changes that the key's replicas may lack, from the oldest on.
    steps: Vec<LoggedStep>,
    /// The last segment that names the key. Until that one is trimmed, the key stays pinned and every write to it
    /// goes through the log.
    named_in: Option<u64>,
    /// Present while the key has steps from the log of earlier frontends. The key is then not loaded, and leaves this
    /// state only through a put that a quorum has acknowledged.
    marker: Option<Marker>,
    /// The batch that has the key's last change. That batch is durable if there are no steps.
    changed_in: BatchNumber,
    /// The last segment that may have created or deleted the key, or changed its expiry.
    recounted_in: Option<u64>,
    /// The state in which the key's recovered steps leave it. It is `None` once the key has a step of this
    /// frontend, or has been put despite an exit marker.
    replayed: Option<KeyState>,
    /// The last position that a put has covered. Every step that is added lies behind it, because the
    /// end of a put drops all steps up to its position.
    put_upto: Position,
}

impl Steps {
    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// The last segment that names the key, if the log does.
    ///
    /// Unless such a key is recovered, it is *sealed*: further edits may be logged, because no replay can start from
    /// an in-doubt write. The log has a whole value, or a chosen put outranks all such writes.
    pub(super) fn named_in(&self) -> Option<u64> {
        self.named_in
    }

    pub(super) fn is_recovered(&self) -> bool {
        self.marker.is_some()
    }

    /// The batch that must be durable before the key's latest version is shown.
    pub(super) fn changed_in(&self) -> BatchNumber {
        self.changed_in
    }

    /// Whether a listing of these changes has the key, while the log begins with `first_segment`.
    pub(super) fn has(&self, changes: Changes, first_segment: u64) -> bool {
        match changes {
            Changes::Unapplied => !self.is_empty(),
            Changes::Recounted => self.recounted_in >= Some(first_segment),
        }
    }

    /// The state in which the key's recovered steps leave it, for as long as that is its latest state.
    pub(super) fn replayed(&self) -> Option<KeyState> {
        self.replayed.filter(|_| !mutants::on(Mutant::ListingSkipsRecovered))
    }

    /// Whether the steps are recovered, and an exit marker may declare them void.
    pub(super) fn may_be_void(&self) -> bool {
        self.marker.as_ref().is_some_and(|marker| *marker != Marker::Absent)
    }

    /// Whether trimming this segment would lose a step.
    pub(super) fn need(&self, segment: u64) -> bool {
        self.is_recovered() || self.steps.first().is_some_and(|step| step.segment <= segment)
    }

    /// Notes that the open segment names the key, and returns whether that is new.
    pub(super) fn name_in(&mut self, segment: u64) -> bool {
        self.named_in.replace(segment) != Some(segment)
    }

    /// Notes that a segment was trimmed, and returns whether the key has thereby left the log.
    pub(super) fn trimmed(&mut self, segment: u64) -> bool {
        let has_left = self.named_in.take_if(|last| *last == segment).is_some();
        assert!(!has_left || self.is_empty(), "only applied steps are trimmed");
        has_left
    }

    /// Adds a step that was just logged. Steps of one segment are merged, so that a hot key's many
    /// changes become one put. `recounts` says whether it may create or delete the key, or change its expiry.
    pub(super) fn add(&mut self, step: LoggedStep, recounts: bool) {
        assert!(!self.is_recovered(), "a recovered key is put before it takes a new step");
        assert!(self.steps.last().is_none_or(|last| last.position <= step.position), "steps are in order");
        assert!(self.put_upto < step.position, "a put covers only batches whose steps have all arrived");
        self.replayed = None;
        self.changed_in = step.position.batch;
        if recounts {
            self.recounted_in = Some(step.segment);
        }
        if step.redo.replaces() {
            self.steps.retain(|earlier| earlier.segment != step.segment);
        }
        match (self.steps.last_mut().filter(|last| last.segment == step.segment), &step.redo) {
            (
                Some(LoggedStep { redo: Redo::Edit { edits, expires_at }, position, result, .. }),
                Redo::Edit { edits: more, expires_at: next },
            ) => {
                edits.extend_from_slice(more);
                *expires_at = *next;
                *position = step.position;
                *result = step.result;
            }
            _ => {
                self.steps.reserve_exact(usize::from(self.steps.is_empty()));
                self.steps.push(step);
            }
        }
    }

    /// Adds a step that recovery has found in the log.
    pub(super) fn add_recovered(&mut self, step: LoggedStep) {
        // A step that was carried over is followed by all later ones once more. Edits are not merged,
        // since an exit marker may void some of them.
        let earlier = self.steps.partition_point(|other| other.position <= step.position);
        self.steps.truncate(if step.redo.replaces() { 0 } else { earlier });
        self.marker = Some(Marker::Unread);
        self.recounted_in = Some(step.segment);
        self.steps.push(step);
        self.replayed = KeyState::after(&self.steps);
    }

    /// Moves all steps from the segment `from` to the next one, and returns them to be logged again.
    pub(super) fn carry_over(&mut self, from: u64) -> &[LoggedStep] {
        if self.recounted_in == Some(from) {
            self.recounted_in = Some(from + 1);
        }
        self.steps.iter_mut().for_each(|step| step.segment = from + 1);
        &self.steps
    }

    /// Returns the next read or put that is needed to apply the steps of `key` up to the position `durable`, or
    /// `None` if it has no such steps. All steps go into one put, so the replicas never hold a part of a
    /// replay. The caller must start the operation.
    pub(super) fn begin_work(&mut self, key: &Key, durable: Position) -> Option<(Key, Write, Work)> {
        let next = self.next_work(key, durable)?;
        if let (.., Work::Put(upto)) = next {
            self.put_upto = upto;
        }
        Some(next)
    }

    fn next_work(&self, key: &Key, durable: Position) -> Option<(Key, Write, Work)> {
        let mut steps = &self.steps[..self.steps.partition_point(|step| step.position <= durable)];
        if mutants::on(Mutant::ReplayInParts) && self.is_recovered() && steps[0].redo.replaces() {
            steps = &steps[..steps.partition_point(|step| step.position == steps[0].position)];
        }
        let upto = steps.last()?.position;
        let read = |name, work| Some((name, Write::Nothing { whole: true }, work));
        let put = |write| {
            (if self.is_recovered() { Branch::StepsReplayed } else { Branch::StepsPut }).reached();
            Some((key.clone(), write, Work::Put(upto)))
        };
        let (steps, unless) = match &self.marker {
            Some(Marker::Unread) => return read(names::exit_marker(key), Work::ReadMarker),
            Some(Marker::Found(marker)) => marker.remaining(steps),
            Some(Marker::Undecodable) => return put(Write::Quarantine(encode(key, steps))),
            Some(Marker::Quarantined) => {
                return Some((names::exit_marker(key), Write::Put(exit::voiding(upto)), Work::Put(upto)));
            }
            Some(Marker::Absent) | None => (steps, None),
        };
        // A recovered value is uploaded anew, which does not depend on the state of its holder. Tercet's own records
        // are rare, and their readers expect them in their rows.
        let may_share = !self.is_recovered() && !key.database().is_hidden();
        if let Some(write) = steps.last().filter(|_| may_share).and_then(put_of_held) {
            return put(write);
        }
        let whole = steps.iter().rposition(|step| step.result.is_some() || step.redo.replaces());
        let (mut base, mut edits, mut expires_at) = (None, Vec::new(), None);
        for step in &steps[whole.unwrap_or(0)..] {
            match (&step.result, &step.redo) {
                (Some(row), _) => base = Some(row.content.clone()),
                (_, Redo::Put(content) | Redo::Apart { content: Some(content), .. }) => {
                    base = Some(content.clone())
                }
                (_, Redo::Apart { name, .. }) => return read(name.clone(), Work::ReadHolder),
                (_, Redo::Edit { edits: more, expires_at: next }) => {
                    edits.extend_from_slice(more);
                    expires_at = *next;
                }
            }
        }
        put(match base {
            None => Write::Edit { base: None, edits, expires_at, unless },
            Some(content) if whole == Some(steps.len() - 1) => Write::Put(content),
            Some(content) => {
                let (key, clock) = (key.clone(), VectorClock::new());
                let base = Row { key, ballot: Ballot::ZERO, clock, content, checksum: None };
                Write::Edit { base: Some(Box::new(base)), edits, expires_at, unless: None }
            }
        })
    }

    /// Takes in an operation of [`Self::begin_work`] that has succeeded, with the row that a read has found. Returns
    /// whether the key has an exit marker that it needs only until the recovered steps are trimmed.
    pub(super) fn work_succeeded(&mut self, work: Work, row: Option<Arc<Row>>) -> bool {
        match (work, &mut self.marker) {
            (Work::ReadMarker, None) => {}
            (Work::ReadMarker, Some(marker)) => {
                *marker = Marker::of(row.as_deref());
                if mutants::on(Mutant::RecoveredAsSealed)
                    && matches!(marker, Marker::Found(found) if found.remaining(&self.steps).0.is_empty())
                {
                    self.steps.clear();
                }
            }
            (Work::ReadHolder, _) => {
                // Recovery keeps no step ahead of a whole value.
                let redo = &mut self.steps[0].redo;
                let Redo::Apart { content, expires_at, .. } = redo else { return false };
                match row {
                    Some(row) => *content = Some(row.content.expiring(*expires_at)),
                    // A holder is deleted only after its value has been applied.
                    None => *redo = Redo::Edit { edits: Vec::new(), expires_at: *expires_at },
                }
            }
            // The steps stay in the log until the new marker voids them.
            (Work::Put(_), Some(marker @ Marker::Undecodable)) => *marker = Marker::Quarantined,
            (Work::Put(upto), _) => {
                self.steps.retain(|step| step.position > upto);
                if self.is_empty() && mutants::on(Mutant::UnpinWhileLogged) {
                    self.named_in = None;
                    self.marker = None;
                }
            }
        }
        // Transactions may use a recovered key once it has been put.
        let had_marker = self.is_empty() && self.marker.take().is_some_and(|marker| marker != Marker::Absent);
        if had_marker {
            self.replayed = None;
        }
        had_marker
    }

    /// Panics unless the invariant holds, in a log that has this first segment and is durable up to `durable`.
    pub(super) fn check_invariants(&self, first_segment: u64, durable: Position) {
        let steps = &self.steps;
        assert!(steps.is_sorted_by_key(|step| step.position) && steps.is_sorted_by_key(|step| step.segment));
        assert!(steps.iter().all(|step| Some(step.segment) <= self.named_in));
        assert!(steps.iter().all(|step| step.segment >= first_segment), "a step was trimmed");
        assert!(!steps.is_empty() || self.changed_in <= durable.batch);
        assert!(steps.iter().all(|step| (step.position.tenure < durable.tenure) == self.is_recovered()));
        assert!(!self.is_recovered() || !steps.is_empty() && self.replayed.is_some());
    }
}

/// Returns the records of these steps of a key, each with the position at which it was first logged.
pub(super) fn encode(key: &Key, steps: &[LoggedStep]) -> Vec<u8> {
    let mut records = Vec::new();
    steps.iter().for_each(|step| step.redo.encode(key, Some(step.position), &mut records));
    records
}

/// Returns the put that has a key's row name the body of this step, if the step is a string with a holder.
fn put_of_held(step: &LoggedStep) -> Option<Write> {
    let Redo::Apart { name, content: Some(content), .. } = &step.redo else { return None };
    let &Content::Value { data_type: DataType::String, ref data, expires_at, is_blessed } = content else {
        return None;
    };
    Some(Write::PutHeld { data: data.clone(), body: Holder::parse(name)?.body, expires_at, is_blessed })
}

#[cfg(test)]
mod tests {

    use super::super::testing::{batch, key, row};
    use super::*;

    fn edit(edits: &[u8], number: u64, segment: u64) -> LoggedStep {
        let redo = Redo::Edit { edits: edits.to_vec(), expires_at: None };
        LoggedStep { redo, result: None, position: batch(number), segment }
    }

    fn logged(all: impl IntoIterator<Item = LoggedStep>) -> Steps {
        let mut steps = Steps::default();
        for step in all {
            steps.name_in(step.segment);
            steps.add(step, false);
            steps.check_invariants(0, batch(0));
        }
        steps
    }

    fn recovered() -> Steps {
        let mut steps = Steps::default();
        steps.name_in(0);
        steps.add_recovered(edit(b"a", 1, 0));
        steps
    }

    /// Lets the next operation succeed. Returns it, and whether an exit marker is to be deleted.
    fn work(steps: &mut Steps, found: Option<Arc<Row>>) -> (Key, Work, bool) {
        let (name, _, work) = steps.begin_work(&key("k"), batch(9)).unwrap();
        (name, work, steps.work_succeeded(work, found))
    }

    #[test]
    fn one_put_applies_the_durable_edits_and_leaves_the_later_ones() {
        let mut steps = logged([edit(b"a", 1, 0), edit(b"b", 2, 0), edit(b"c", 3, 1)]);
        assert!(steps.begin_work(&key("k"), batch(1)).is_none(), "merged edits wait for the last of them");
        let (_, write, work) = steps.begin_work(&key("k"), batch(2)).unwrap();
        assert!(matches!(write, Write::Edit { base: None, edits, .. } if edits == b"ab"));
        steps.work_succeeded(work, None);
        assert_eq!((steps.need(0), steps.need(1), steps.changed_in()), (false, true, 3));
    }

    #[test]
    fn a_key_leaves_the_log_with_the_last_segment_that_names_it() {
        let mut steps = logged([edit(b"a", 1, 0)]);
        assert_eq!(steps.carry_over(0).len(), 1);
        assert_eq!([steps.name_in(1), steps.name_in(1), steps.trimmed(0)], [true, false, false]);
        work(&mut steps, None);
        assert_eq!((steps.trimmed(1), steps.named_in()), (true, None));
    }

    #[test]
    #[should_panic(expected = "only applied steps are trimmed")]
    fn trimming_an_unapplied_step_panics() {
        logged([edit(b"a", 1, 0)]).trimmed(0);
    }

    #[test]
    fn a_recovered_key_is_put_after_its_marker_is_read() {
        let mut steps = recovered();
        assert!(steps.may_be_void());
        assert_eq!(work(&mut steps, None), (names::exit_marker(&key("k")), Work::ReadMarker, false));
        assert!(steps.is_recovered() && !steps.may_be_void());
        assert_eq!(work(&mut steps, None), (key("k"), Work::Put(batch(1)), false));
        assert!(!steps.is_recovered() && steps.replayed().is_some());
    }

    #[test]
    fn an_undecodable_marker_is_replaced_before_the_key_is_used() {
        let (mut steps, put) = (recovered(), Work::Put(batch(1)));
        work(&mut steps, Some(row("marker", None)));
        assert_eq!((work(&mut steps, None), steps.is_recovered()), ((key("k"), put, false), true));
        assert_eq!(work(&mut steps, None), (names::exit_marker(&key("k")), put, true));
        assert!(!steps.is_recovered() && steps.replayed().is_none());
    }
}
