//! Checkpoints keep the log short.
//!
//! The log is divided into *segments*. A checkpoint ends the open one, puts every key that it names,
//! and then moves the head past it, while transactions go on in the next segment. Steps that cannot
//! be applied are carried over, so that a partition without a quorum holds up only its own keys.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, Row};

use super::LogLimits;
use super::clock::Clock;
use super::entry::Entry;
use super::log::BatchNumber;
use super::record::{Position, Redo};
use super::steps;
use super::tap::Awaited;
use super::working_set::{EntryId, WorkingSet};
use crate::rare::Branch;

/// The most bytes of values that a checkpoint has in flight. Larger commits cost the workers less for each key, but
/// clients' puts wait behind them.
const WINDOW_BYTES: usize = 2 * 1024 * 1024;
/// The bytes of a checkpoint's window for each step that the scheduler allows it.
const STEP_BYTES: usize = WINDOW_BYTES / 16;

/// The fewest bytes of a checkpoint's window that one key's put counts for. [`SHARE_MAX`] is the most.
const SHARE_MIN: usize = WINDOW_BYTES / 768;
const SHARE_MAX: usize = WINDOW_BYTES / 32;
/// The bytes of a checkpoint's window that the put of a paged value counts for. The value's size does not
/// matter, because only its changes are written.
const PAGED_SHARE: usize = WINDOW_BYTES / 128;

/// The weight that a batch adds to its segment beside its bytes: a successor has to read each one.
const BATCH_WEIGHT: usize = 2 * 1024;

/// The weight of the open segment, in multiples of the weight that starts a checkpoint, above which new
/// transactions wait.
const BACKLOG_SEGMENTS_MAX: usize = 3;

/// The part of the transaction log between two checkpoints, with everything that must be kept until it is
/// trimmed.
#[derive(Default)]
struct Segment {
    /// The segment's number in the log. Each segment has the number after that of the one before.
    number: u64,
    /// The entries of the keys that the segment names. Every entry whose last segment this is appears here.
    keys: Vec<EntryId>,
    /// Holders, parts and exit markers, to be deleted when the segment is trimmed.
    hidden_keys: Vec<Key>,
    /// The paged versions whose roots the segment names. Holding them pins their pages, which a replay would
    /// need.
    roots: Vec<Arc<Row>>,
    /// The position of the segment's last batch that has changes for the archive.
    last_tapped: Position,
    /// An estimate, in bytes, of the memory that the segment holds and of the work of recovering it.
    weight: usize,
    /// When the segment first grew. It is empty until then.
    began_at: Option<Duration>,
    /// When the segment last grew, or else when it was opened.
    grew_at: Duration,
    /// Whether the segment holds steps that the previous checkpoint could not apply, and has logged again.
    has_carried: bool,
}

impl Segment {
    fn grow(&mut self, weight: usize, now: Duration) {
        self.began_at.get_or_insert(now);
        self.weight += weight;
        self.grew_at = now;
    }
}

/// A checkpoint that is under way. It puts the keys of one segment, trims that segment from the log, and
/// unpins the keys.
#[derive(Default)]
struct Checkpoint {
    /// The segment that the checkpoint applies and trims.
    segment: Segment,
    /// The step that the checkpoint is at.
    stage: Stage,
    /// The batch that must be durable before the checkpoint's present stage goes on.
    after: BatchNumber,
    /// The number of the segment's keys whose puts have begun.
    begun: usize,
    /// The bytes of the window that are in use.
    in_flight: usize,
    /// The keys whose steps could not be applied, and have yet to be logged again in the open segment.
    failed: Vec<EntryId>,
    /// When the checkpoint last made progress, by which a stall is noticed.
    progress_at: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Stage {
    #[default]
    Applying,
    Trimming,
    Unpinning,
}

impl Checkpoint {
    fn keys_left(&self) -> usize {
        self.segment.keys.len().saturating_sub(self.begun)
    }

    /// The share of the segment's keys whose puts have begun, from 0 to 1.
    fn progress(&self) -> f64 {
        if self.keys_left() > 0 { self.begun as f64 / self.segment.keys.len() as f64 } else { 1.0 }
    }

    /// Whether the checkpoint needs durable batches to be taken from the tap and released.
    fn awaits_release(&self, Conditions { released, durable, .. }: Conditions) -> bool {
        let last = self.segment.last_tapped;
        released.is_some_and(|released| released < last)
            && last <= durable
            && !mutants::on(Mutant::TrimUnarchived)
    }
}

/// The bytes of the checkpoint's window that a key takes up, while the checkpoint waits for it.
#[derive(Default)]
pub(super) struct WindowShare(Option<usize>);

/// The facts outside [`Checkpoints`] on which its decisions depend.
#[derive(Clone, Copy, Default)]
pub(super) struct Conditions {
    /// The time of the present event.
    pub(super) now: Duration,
    /// Whether somebody waits for a checkpoint.
    pub(super) is_awaited: bool,
    /// Whether the log has been taken over.
    pub(super) is_log_stored: bool,
    /// Whether the log's latest head is on a quorum.
    pub(super) is_head_stored: bool,
    /// Whether a large transaction is being released. Its steps reach their entries some turns after the log.
    pub(super) is_releasing: bool,
    /// The position of the log's last durable batch.
    pub(super) durable: Position,
    /// See [`super::tap::Tap::released`].
    pub(super) released: Option<Position>,
}

/// The next thing that the caller must do for the checkpoints.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum CheckpointAction {
    /// Close the batch that ends the open segment, and call [`Checkpoints::begin`].
    EndSegment,
    /// Move the log's head to the open segment. This is the last trimmed batch with changes for the archive.
    Trim(Position),
    /// The checkpoint has ended: delete these hidden keys. Unless it has carried steps over, all steps ahead of the
    /// segment `applied_before` are applied and trimmed.
    CleanUp { hidden_keys: Vec<Key>, applied_before: Option<u64> },
    /// The log has been empty for a while: delete some of its old batches.
    ClearSlots,
}

/// The segments of the log. It decides when a checkpoint begins, how fast it puts keys, and when it trims the log.
///
/// ```text
/// open segment ─▶ applying its keys ─▶ trimming the log ─▶ unpinning its keys
///                        ╰─ steps that cannot be applied go to the next open segment
/// ```
///
/// Invariant: the running checkpoint has the segment before the open one. A key that the log names is among the keys of
/// its last segment. The bytes in flight are the sum of the [`WindowShare`]s of all entries.
#[derive(Default)]
pub(super) struct Checkpoints {
    /// The sizes and times at which a checkpoint is due.
    limits: LogLimits,
    /// The segment that has the log's open batch.
    open: Segment,
    /// The checkpoint that is under way.
    running: Option<Checkpoint>,
    /// The scheduler's window, in steps. With `None`, checkpoints go as fast as they can.
    window: Option<f64>,
}

impl Checkpoints {
    pub(super) fn new(limits: LogLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Numbers the open segment as the first one of a recovered log.
    pub(super) fn start_at(&mut self, segment: u64) {
        self.open.number = segment;
    }

    pub(super) fn limit(&mut self, window: Option<f64>) {
        self.window = window;
    }

    /// The number behind the last segment that has anything, or `None` if the log is empty.
    pub(super) fn end(&self) -> Option<u64> {
        let is_begun = self.open.began_at.is_some();
        (is_begun || self.running.is_some()).then_some(self.open.number + u64::from(is_begun))
    }

    /// Keeps a key pinned until the open segment is trimmed, and returns that segment's number.
    pub(super) fn name(&mut self, entries: &mut WorkingSet, at: EntryId) -> u64 {
        if entries.name_in(at, self.open.number) {
            self.open.keys.push(at);
        }
        self.open.number
    }

    /// Keeps hidden keys and the pages of versions until the open segment is trimmed.
    pub(super) fn keep(
        &mut self,
        hidden_keys: impl IntoIterator<Item = Key>,
        roots: impl IntoIterator<Item = Arc<Row>>,
    ) {
        self.open.hidden_keys.extend(hidden_keys);
        self.open.roots.extend(roots);
    }

    /// Notes that the open segment has got records that stand for this many bytes. It is not empty afterwards.
    pub(super) fn grow(&mut self, weight: usize, now: Duration) {
        // One large transaction must not use up the room that others have during its checkpoint.
        self.open.grow(weight.min(self.limits.segment_max), now);
    }

    pub(super) fn batch_closed(&mut self, now: Duration) {
        self.open.grow(BATCH_WEIGHT, now);
    }

    /// Notes that this batch of the open segment has changes for the archive.
    pub(super) fn batch_tapped(&mut self, position: Position) {
        self.open.last_tapped = position;
    }

    /// Whether the open segment is short enough for new transactions to begin.
    pub(super) fn has_capacity(&self) -> bool {
        self.open.weight <= BACKLOG_SEGMENTS_MAX * self.limits.segment_max
    }

    /// How far checkpoints are behind, from 0 to 1. Bulk writers should have stopped at 1, which leaves
    /// room for the others before [`BACKLOG_SEGMENTS_MAX`] stops everybody.
    pub(super) fn debt(&self) -> f64 {
        let segments = self.open.weight as f64 / self.limits.segment_max as f64;
        debt_of(segments, self.running.as_ref().map_or(1.0, Checkpoint::progress))
    }

    /// The number of keys whose puts the running checkpoint has yet to begin.
    pub(super) fn keys_left(&self) -> usize {
        self.running.as_ref().map_or(0, Checkpoint::keys_left)
    }

    /// Whether checkpoints yield to clients. They do not if somebody waits for one.
    pub(super) fn yields(&self, is_awaited: bool) -> bool {
        self.window.is_some() && !is_awaited
    }

    /// Whether this frontend's steps of a key are put only for a checkpoint that yields to clients.
    pub(super) fn is_put_yielding(&self, entry: &Entry, is_awaited: bool) -> bool {
        entry.share.0.is_some() && entry.queue.first().is_none() && self.yields(is_awaited)
    }

    /// Returns the bytes that this checkpoint may have in flight. While it yields, it gets more than the scheduler's
    /// window as far as it falls behind the writers, which it should outrun by two to one. So its work stays even, and
    /// the delay that it causes slows down the bulk writers who made that work.
    fn window_bytes(&self, checkpoint: &Checkpoint, is_awaited: bool) -> usize {
        let Some(steps) = self.window.filter(|_| !is_awaited) else { return WINDOW_BYTES };
        let applied = checkpoint.progress() * checkpoint.segment.weight as f64;
        let behind = (self.open.weight as f64 - applied / 2.0) / self.limits.segment_max as f64;
        WINDOW_BYTES.min((steps * STEP_BYTES as f64).max(behind * WINDOW_BYTES as f64) as usize)
    }

    /// Says what the running checkpoint waits for, if it needs batches released. It must not wait for the spool's
    /// readers if somebody waits for it, or it has put its keys and is late. It is late once bulk writers are slowed
    /// down by a `debt`, or the next checkpoint is well past its time.
    pub(super) fn awaited_release(&self, conditions: Conditions, debt: f64) -> Option<Awaited> {
        let Checkpoint { segment, stage, .. } =
            self.running.as_ref().filter(|it| it.awaits_release(conditions))?;
        let is_late = debt > 0.0 || conditions.now >= segment.grew_at + self.limits.segment_age_max * 3 / 2;
        let is_urgent = conditions.is_awaited || *stage == Stage::Trimming && is_late;
        Some(Awaited { upto: segment.last_tapped, is_urgent })
    }

    /// Notes that the shell is releasing batches, which counts as progress of a checkpoint that waits for that.
    pub(super) fn releasing(&mut self, conditions: Conditions) {
        if let Some(checkpoint) = self.running.as_mut().filter(|it| it.awaits_release(conditions)) {
            checkpoint.progress_at = conditions.now;
        }
    }

    fn is_due(&self, Conditions { now, is_awaited, .. }: Conditions) -> bool {
        let Segment { began_at: Some(began_at), grew_at, weight, has_carried, .. } = self.open else {
            return false;
        };
        // Carried steps would probably fail again if they were tried at once.
        let rest = if has_carried { self.limits.segment_age_max / 4 } else { Duration::ZERO };
        (is_awaited || now >= grew_at + self.limits.quiet) && now >= began_at + rest
            || weight >= self.limits.segment_max
            || now >= began_at + self.limits.segment_age_max
    }

    /// Whether [`Self::advance`] can begin or advance a checkpoint at once.
    pub(super) fn can_go_on(&self, conditions: Conditions) -> bool {
        if !conditions.is_log_stored || conditions.is_releasing {
            return false;
        }
        let Some(checkpoint) = &self.running else { return self.is_due(conditions) };
        // Refill the window in large steps, which the workers commit together.
        let in_flight_max = if checkpoint.keys_left() > 0 {
            self.window_bytes(checkpoint, conditions.is_awaited) / 2
        } else {
            0
        };
        checkpoint.after <= conditions.durable.batch
            && conditions.is_head_stored
            && !(checkpoint.stage == Stage::Trimming && checkpoint.awaits_release(conditions))
            && checkpoint.in_flight <= in_flight_max
    }

    /// Returns the time up to which commands that wait for a checkpoint have run out of time: those whose
    /// deadline is not after it fail. Returns `None` while checkpoints make progress. A checkpoint may take
    /// longer than a command's deadline, and its puts end by themselves, so being slow is not enough.
    pub(super) fn overdue_by(&self, conditions: Conditions, clock: &Clock) -> Option<Duration> {
        let (oldest, is_stuck) = match &self.running {
            None => (&self.open, !conditions.is_releasing && !self.can_go_on(conditions)),
            Some(Checkpoint { segment, in_flight, progress_at, .. }) => {
                (segment, segment.has_carried || *in_flight == 0 && clock.has_stalled(*progress_at))
            }
        };
        let overtime = if oldest.has_carried { Duration::ZERO } else { clock.overtime() };
        conditions.now.checked_sub(overtime).filter(|_| is_stuck)
    }

    /// Begins a checkpoint of the open segment, and opens the next segment. `last` is the batch that ends the
    /// checkpointed one.
    pub(super) fn begin(&mut self, last: BatchNumber, now: Duration) {
        let next = Segment { number: self.open.number + 1, grew_at: now, ..Segment::default() };
        let segment = std::mem::replace(&mut self.open, next);
        let after = if mutants::on(Mutant::ApplyBeforeLog) { 0 } else { last };
        self.running = Some(Checkpoint { segment, after, progress_at: now, ..Checkpoint::default() });
    }

    /// Does one turn's share of a checkpoint, and wakes the entries that it needs put or has let go. `append` adds
    /// records to the log, and returns their batch.
    pub(super) fn advance(
        &mut self,
        entries: &mut WorkingSet,
        conditions: Conditions,
        is_tick: bool,
        mut append: impl FnMut(&[u8]) -> BatchNumber,
    ) -> Option<CheckpointAction> {
        let (now, slice_keys, mut action) = (conditions.now, self.limits.slice_keys, None);
        if !self.can_go_on(conditions) {
            let is_empty = is_tick && conditions.is_log_stored && self.end().is_none();
            let is_old = is_empty && now >= self.open.grew_at + self.limits.segment_age_max;
            return is_old.then_some(CheckpointAction::ClearSlots);
        }
        let Some(mut checkpoint) = self.running.take() else { return Some(CheckpointAction::EndSegment) };
        match checkpoint.stage {
            Stage::Applying if checkpoint.keys_left() > 0 => {
                self.begin_puts(entries, &mut checkpoint, conditions.is_awaited)
            }
            Stage::Applying => {
                for at in checkpoint.failed.split_off(checkpoint.failed.len().saturating_sub(slice_keys)) {
                    if let Some(records) = self.carry_over(entries, at, &mut checkpoint.segment, now) {
                        checkpoint.after = append(&records);
                    }
                }
                if checkpoint.failed.is_empty() {
                    checkpoint.stage = Stage::Trimming;
                }
            }
            Stage::Trimming => {
                action = Some(CheckpointAction::Trim(checkpoint.segment.last_tapped));
                checkpoint.stage = Stage::Unpinning;
            }
            Stage::Unpinning if checkpoint.segment.keys.is_empty() => {
                let applied_before = (!self.open.has_carried).then_some(self.open.number);
                return Some(CheckpointAction::CleanUp {
                    hidden_keys: checkpoint.segment.hidden_keys,
                    applied_before,
                });
            }
            Stage::Unpinning => {
                let Segment { keys, number, .. } = &mut checkpoint.segment;
                for at in keys.drain(keys.len().saturating_sub(slice_keys)..) {
                    if entries.get_mut(at).is_some_and(|entry| entry.steps.trimmed(*number)) {
                        entries.wake(at);
                    }
                }
            }
        }
        self.running = Some(Checkpoint { progress_at: now, ..checkpoint });
        action
    }

    fn begin_puts(&self, entries: &mut WorkingSet, checkpoint: &mut Checkpoint, is_awaited: bool) {
        let window_bytes = self.window_bytes(checkpoint, is_awaited);
        for &at in checkpoint.segment.keys[checkpoint.begun..].iter().take(self.limits.slice_keys) {
            if checkpoint.in_flight >= window_bytes {
                return;
            }
            checkpoint.begun += 1;
            let Some(entry) = entries.get_mut(at) else { continue };
            let bytes =
                |row: &Arc<Row>| if row.content.is_paged() { PAGED_SHARE } else { row.content.data_len() };
            let share = entry.row().map_or(0, bytes).clamp(SHARE_MIN, SHARE_MAX);
            entry.share.0 = Some(share);
            checkpoint.in_flight += share;
            // Each checkpoint makes an attempt of its own.
            entries.wake(at).retry();
        }
    }

    /// Looks at an entry that has changed, and returns whether the checkpoint needs its steps applied. If not, the key
    /// gives its share of the window back. A key whose steps cannot be applied is noted, to be carried over.
    pub(super) fn needs_applied(
        &mut self,
        at: EntryId,
        entry: &mut Entry,
        is_reachable: impl FnOnce() -> bool,
        now: Duration,
    ) -> bool {
        let (Some(share), Some(checkpoint)) = (entry.share.0, &mut self.running) else { return false };
        if entry.steps.need(checkpoint.segment.number) {
            if !entry.has_failed() && is_reachable() {
                return true;
            }
            checkpoint.failed.push(at);
        }
        entry.share.0 = None;
        checkpoint.in_flight -= share;
        checkpoint.progress_at = now;
        false
    }

    /// Moves all steps of a key to the open segment, because the checkpoint could not apply them. Returns their
    /// records, which must be logged again in one batch. The `old` segment can then be trimmed.
    fn carry_over(
        &mut self,
        entries: &mut WorkingSet,
        at: EntryId,
        old: &mut Segment,
        now: Duration,
    ) -> Option<Vec<u8>> {
        let Entry { key, steps, .. } = entries.get_mut(at).filter(|entry| entry.steps.need(old.number))?;
        Branch::StepsCarried.reached();
        let carried = steps.carry_over(old.number);
        for step in carried {
            if let Redo::Apart { name, .. } = &step.redo {
                self.open.hidden_keys.extend(old.hidden_keys.extract_if(.., |other| other == name));
            }
        }
        self.open.roots.extend(old.roots.iter().filter(|row| row.key == *key).cloned());
        let records =
            if mutants::on(Mutant::TrimWithoutCarry) { Vec::new() } else { steps::encode(key, carried) };
        // Carried steps add no weight, or they would keep other keys out of the log.
        self.open.grow(0, now);
        self.open.has_carried = true;
        self.name(entries, at);
        Some(records)
    }

    /// Panics unless the invariant holds. Returns the number of the open segment.
    pub(super) fn check_invariants(&self, entries: &WorkingSet) -> u64 {
        assert!(self.running.iter().all(|running| running.segment.number + 1 == self.open.number));
        let shares: usize = entries.iter().filter_map(|(_, entry)| entry.share.0).sum();
        assert_eq!(shares, self.running.as_ref().map_or(0, |checkpoint| checkpoint.in_flight));
        for (at, last) in entries.iter().filter_map(|(at, entry)| Some((at, entry.steps.named_in()?))) {
            let mut segments = self.running.iter().map(|checkpoint| &checkpoint.segment).chain([&self.open]);
            assert!(segments.any(|segment| segment.number == last && segment.keys.contains(&at)));
        }
        self.open.number
    }
}

/// Returns the [debt](Checkpoints::debt) for an open segment that weighs `segments` times its limit, while the
/// checkpoint has made this `progress`. Bulk writers may fill one segment at once, and a second one as the checkpoint
/// advances. With a fixed bound, they would reach it early and then stand still until the checkpoint ends.
fn debt_of(segments: f64, progress: f64) -> f64 {
    (2.0 * (segments - progress) - 1.0).clamp(0.0, 1.0)
}

#[cfg(test)]
mod tests {
    use super::super::testing::{batch, core, key, millis, pin_loaded, row};
    use super::*;
    use crate::op::Written;

    /// A log whose first batch has changed one key, and names the hidden key `part`.
    struct OneKey {
        checkpoints: Checkpoints,
        entries: WorkingSet,
        at: EntryId,
        conditions: Conditions,
    }

    impl OneKey {
        fn new() -> Self {
            let (mut checkpoints, mut entries) = (Checkpoints::default(), WorkingSet::default());
            let (at, row) = (pin_loaded(&mut core(), &mut entries, "k"), row("k", None));
            let segment = checkpoints.name(&mut entries, at);
            entries[at].change(row.clone(), Redo::Put(row.content.clone()), batch(1), segment);
            checkpoints.keep([key("part")], []);
            checkpoints.grow(1, millis(0));
            let conditions =
                Conditions { is_log_stored: true, is_head_stored: true, ..Conditions::default() };
            Self { checkpoints, entries, at, conditions }
        }

        /// Carried steps go to batch 2.
        fn advance(&mut self) -> Option<CheckpointAction> {
            let action = self.checkpoints.advance(&mut self.entries, self.conditions, false, |_| 2);
            self.checkpoints.check_invariants(&self.entries);
            action
        }

        /// Takes a checkpoint to where it has asked for the key's put, and says whether that put succeeds.
        fn apply(&mut self, is_reachable: bool) {
            self.checkpoints.begin(1, millis(0));
            assert!(!self.checkpoints.can_go_on(self.conditions), "the segment is not durable");
            self.conditions.durable = batch(1);
            assert_eq!((self.advance(), self.entries.next_due()), (None, Some(self.at)));
            let entry = &mut self.entries[self.at];
            while self.checkpoints.needs_applied(self.at, entry, || is_reachable, millis(0)) {
                let (.., work) = entry.begin_work(batch(1), millis(0)).unwrap();
                entry.work_ended(work, Some(Written::default()), None, millis(0));
            }
            assert_eq!(self.advance(), None);
        }

        /// Takes a trimmed checkpoint to its end, and returns its `applied_before`.
        fn end(&mut self) -> Option<u64> {
            assert_eq!(self.advance(), None);
            let Some(CheckpointAction::CleanUp { hidden_keys, applied_before }) = self.advance() else {
                panic!()
            };
            assert_eq!(hidden_keys, [key("part")]);
            applied_before
        }
    }

    #[test]
    fn a_checkpoint_begins_after_a_quiet_time_or_for_a_waiter() {
        let OneKey { checkpoints, conditions, .. } = OneKey::new();
        let quiet = Conditions { now: LogLimits::default().quiet, ..conditions };
        let all = [
            conditions,
            quiet,
            Conditions { is_awaited: true, ..conditions },
            Conditions { is_releasing: true, ..quiet },
        ];
        assert_eq!(all.map(|conditions| checkpoints.can_go_on(conditions)), [false, true, true, false]);
    }

    #[test]
    fn a_segment_is_trimmed_once_it_is_applied_and_released() {
        let mut log = OneKey::new();
        log.checkpoints.batch_tapped(batch(1));
        log.conditions.released = Some(batch(0));
        log.apply(true);
        let awaited = log.checkpoints.awaited_release(log.conditions, 0.0);
        assert_eq!((log.advance(), awaited), (None, Some(Awaited { upto: batch(1), is_urgent: false })));
        log.conditions.released = Some(batch(1));
        assert_eq!(log.advance(), Some(CheckpointAction::Trim(batch(1))));
        assert_eq!(
            (log.end(), log.entries[log.at].steps.named_in(), log.checkpoints.end()),
            (Some(1), None, None)
        );
    }

    #[test]
    fn carried_steps_are_durable_again_before_their_old_segment_is_trimmed() {
        let mut log = OneKey::new();
        log.apply(false);
        assert_eq!(log.advance(), None);
        log.conditions.durable = batch(2);
        assert_eq!(log.advance(), Some(CheckpointAction::Trim(Position::default())));
        assert_eq!(
            (log.end(), log.entries[log.at].steps.named_in(), log.checkpoints.end()),
            (None, Some(1), Some(2))
        );
    }

    #[test]
    fn stopped_writers_go_on_as_the_checkpoint_advances() {
        assert_eq!([0.0, 0.5, 1.0].map(|progress| debt_of(1.25, progress)), [1.0, 0.5, 0.0]);
        assert_eq!([debt_of(0.5, 0.0), debt_of(2.0, 1.0)], [0.0, 1.0]);
    }
}
