//! Checkpoints keep the log short.
//!
//! The log is divided into *segments*. A checkpoint ends the open one, puts every key that it names,
//! and then moves the head past it, while transactions go on in the next segment. Steps that cannot
//! be applied are carried over, so that a partition without a quorum holds up only its own keys.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, Row};

use super::log::{BatchNumber, Put};
use super::record::{Position, Redo};
use super::working_set::{Entry, EntryId, Logged};
use super::{Cores, Transactions};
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

/// The part of the transaction log between two checkpoints, with everything that must be kept until it is
/// trimmed.
#[derive(Default)]
pub(super) struct Segment {
    pub(super) number: u64,
    /// The entries of the keys that the segment names. Every entry whose last segment this is appears here.
    pub(super) keys: Vec<EntryId>,
    /// Holders, parts and exit markers, to be deleted when the segment is trimmed.
    pub(super) hidden_keys: Vec<Key>,
    /// The paged versions whose roots the segment names. Holding them pins their pages, which a replay would
    /// need.
    pub(super) roots: Vec<Arc<Row>>,
    /// The position of the segment's last batch that has changes for the archive.
    pub(super) last_tapped: Position,
    /// An estimate, in bytes, of the memory that the segment holds and of the work of recovering it.
    pub(super) weight: usize,
    began_at: Option<Duration>,
    grew_at: Duration,
    /// Whether the segment holds steps that the previous checkpoint could not apply, and has logged again.
    has_carried: bool,
}

impl Segment {
    pub(super) fn is_empty(&self) -> bool {
        self.began_at.is_none()
    }

    pub(super) fn grow(&mut self, weight: usize, now: Duration) {
        self.began_at.get_or_insert(now);
        (self.weight, self.grew_at) = (self.weight + weight, now);
    }
}

/// A checkpoint that is under way. It puts the keys of one segment, trims that segment from the log, and
/// unpins the keys.
pub(super) struct Checkpoint {
    /// The segment that the checkpoint applies and trims. It is the one before the open segment.
    pub(super) segment: Segment,
    stage: Stage,
    /// The batch that must be durable before the checkpoint's present stage goes on.
    after: BatchNumber,
    /// The number of the segment's keys whose puts have begun.
    begun: usize,
    /// The bytes of the window that are in use: the sum of the `checkpoint_share` of all entries.
    pub(super) in_flight: usize,
    failed: Vec<EntryId>,
    pub(super) progress_at: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Applying,
    Trimming,
    Unpinning,
}

impl Checkpoint {
    /// The share of the segment's keys whose puts have begun, from 0 to 1.
    pub(super) fn progress(&self) -> f64 {
        let keys = self.segment.keys.len();
        if self.begun < keys { self.begun as f64 / keys as f64 } else { 1.0 }
    }
}

impl Entry {
    fn needs_segment(&self, number: u64) -> bool {
        self.is_recovered() || self.steps.first().is_some_and(|step| step.segment <= number)
    }
}

impl Transactions {
    /// Keeps a key pinned until the open segment is trimmed.
    pub(super) fn name_in_segment(&mut self, at: EntryId) {
        self.entries.add_to_scan_order(at);
        let (logged, open) = (&mut self.entries[at].logged, self.segment.number);
        if logged.segment() != Some(open) {
            self.segment.keys.push(at);
        }
        match logged {
            Logged::No => *logged = Logged::Sealed { segment: open },
            Logged::Recovered { segment, .. } | Logged::Sealed { segment } => *segment = open,
        }
    }

    /// Begins a checkpoint of the open segment, and opens the next segment. `last` is the batch that ends the
    /// checkpointed one.
    pub(super) fn begin_checkpoint(&mut self, last: BatchNumber) {
        let next = Segment { number: self.segment.number + 1, grew_at: self.now, ..Segment::default() };
        let segment = std::mem::replace(&mut self.segment, next);
        let after = if mutants::on(Mutant::ApplyBeforeLog) { 0 } else { last };
        self.checkpoint = Some(Checkpoint {
            segment,
            stage: Stage::Applying,
            after,
            begun: 0,
            in_flight: 0,
            failed: Vec::new(),
            progress_at: self.now,
        });
    }

    fn is_checkpoint_due(&self) -> bool {
        let Segment { began_at: Some(began_at), grew_at, weight, has_carried, .. } = self.segment else {
            return false;
        };
        let is_wanted =
            self.is_closing || self.barriers.want_checkpoint() || self.now >= grew_at + self.limits.quiet;
        // Carried steps would probably fail again if they were tried at once.
        let rest = if has_carried { self.limits.segment_age_max / 4 } else { Duration::ZERO };
        is_wanted && self.now >= began_at + rest
            || weight >= self.limits.segment_max
            || self.now >= began_at + self.limits.segment_age_max
    }

    /// Returns the number of keys whose puts the running checkpoint has yet to begin.
    pub fn checkpoint_keys_left(&self) -> usize {
        self.checkpoint.as_ref().map_or(0, |it| it.segment.keys.len().saturating_sub(it.begun))
    }

    /// Sets the scheduler's window for checkpoints. `None`, as at the start, lets them go as fast as they can.
    pub fn limit_checkpoints(&mut self, window: Option<f64>) {
        self.checkpoint_window = window;
    }

    /// Returns the scheduler's window while checkpoints yield to clients. They do not if somebody waits for one.
    pub(super) fn checkpoint_steps(&self) -> Option<f64> {
        self.checkpoint_window.filter(|_| !self.is_closing && !self.barriers.want_checkpoint())
    }

    /// Whether this key is put only for a checkpoint that yields to clients.
    pub(super) fn is_put_yielding(&self, at: EntryId) -> bool {
        let entry = &self.entries[at];
        let is_awaited = entry.is_recovered() || entry.first_in_queue().is_some();
        entry.checkpoint_share.is_some() && !is_awaited && self.checkpoint_steps().is_some()
    }

    /// Returns the bytes that this checkpoint may have in flight. While it yields, it gets more than the scheduler's
    /// window as far as it falls behind the writers, which it should outrun by two to one. So its work stays even, and
    /// the delay that it causes slows down the bulk writers who made that work.
    fn window_bytes(&self, checkpoint: &Checkpoint) -> usize {
        let Some(steps) = self.checkpoint_steps() else { return WINDOW_BYTES };
        let applied = checkpoint.progress() * checkpoint.segment.weight as f64;
        let behind = (self.segment.weight as f64 - applied / 2.0) / self.limits.segment_max as f64;
        WINDOW_BYTES.min((steps * STEP_BYTES as f64).max(behind * WINDOW_BYTES as f64) as usize)
    }

    /// Whether this checkpoint must not wait for the spool's readers: somebody waits for it, or it has put its keys and
    /// is late. It is late once bulk writers are slowed down, or the next checkpoint is well past its time.
    pub(super) fn is_trimming_urgent(&self, checkpoint: &Checkpoint) -> bool {
        let patience = self.limits.segment_age_max * 3 / 2;
        let is_late = self.debt() > 0.0 || self.now >= checkpoint.segment.grew_at + patience;
        self.is_closing || self.barriers.want_checkpoint() || checkpoint.stage == Stage::Trimming && is_late
    }

    /// Whether [`Self::drive_checkpoint`] can begin or advance a checkpoint at once.
    pub(super) fn checkpoint_can_go_on(&self) -> bool {
        // The steps of a large transaction reach their entries some turns after the log.
        if !self.log.is_stored || !self.unlocking.is_empty() {
            return false;
        }
        let Some(checkpoint) = &self.checkpoint else { return self.is_checkpoint_due() };
        // Refill the window in large steps, which the workers commit together.
        let in_flight_max = if checkpoint.begun < checkpoint.segment.keys.len() {
            self.window_bytes(checkpoint) / 2
        } else {
            0
        };
        checkpoint.after <= self.log.durable
            && self.log.head_put == Put::Stored
            && !(checkpoint.stage == Stage::Trimming && self.awaits_release())
            && checkpoint.in_flight <= in_flight_max
    }

    /// Whether checkpoints make no progress, so that waiting for one is pointless. A checkpoint may take
    /// longer than a command's deadline, and its puts end by themselves, so being slow is not enough.
    fn is_checkpoint_stuck(&self) -> bool {
        match &self.checkpoint {
            None => self.unlocking.is_empty() && !self.checkpoint_can_go_on(),
            Some(Checkpoint { segment, in_flight, progress_at, .. }) => {
                segment.has_carried
                    || *in_flight == 0 && self.now >= *progress_at + self.tuning.replica_timeout
            }
        }
    }

    /// Returns the time up to which commands that wait for a checkpoint have run out of time: those whose
    /// deadline is not after it fail. Returns `None` while checkpoints make progress.
    pub(super) fn overdue_by(&self) -> Option<Duration> {
        let oldest = self.checkpoint.as_ref().map_or(&self.segment, |checkpoint| &checkpoint.segment);
        let overtime = if oldest.has_carried { Duration::ZERO } else { self.log_overtime };
        self.now.checked_sub(overtime).filter(|_| self.is_checkpoint_stuck())
    }

    pub(super) fn drive_checkpoint(&mut self, cores: &mut impl Cores, is_tick: bool) {
        if !self.checkpoint_can_go_on() {
            let is_empty = self.log.is_stored && self.checkpoint.is_none() && self.segment.is_empty();
            if is_tick && is_empty && self.now >= self.segment.grew_at + self.limits.segment_age_max {
                self.clear_slots(cores);
            }
            return;
        }
        let Some(mut checkpoint) = self.checkpoint.take() else {
            let last = self.close_batch(true);
            return self.begin_checkpoint(last);
        };
        match checkpoint.stage {
            Stage::Applying if checkpoint.begun < checkpoint.segment.keys.len() => {
                self.begin_puts(&mut checkpoint)
            }
            Stage::Applying => {
                let failed = checkpoint
                    .failed
                    .split_off(checkpoint.failed.len().saturating_sub(self.limits.slice_keys));
                failed.into_iter().for_each(|at| self.carry_over(at, &mut checkpoint));
                if checkpoint.failed.is_empty() {
                    checkpoint.stage = Stage::Trimming;
                }
            }
            Stage::Trimming => {
                Branch::LogTrimmed.reached();
                (self.log.head.first_segment, self.log.head_put) = (self.segment.number, Put::Due);
                self.log.head_steps = Vec::new();
                if let Some(after) = &mut self.log.head.complete_after {
                    *after = checkpoint.segment.last_tapped.max(*after);
                }
                checkpoint.stage = Stage::Unpinning;
            }
            Stage::Unpinning if checkpoint.segment.keys.is_empty() => {
                return self.end_checkpoint(cores, checkpoint.segment);
            }
            Stage::Unpinning => {
                let Segment { keys, number, .. } = &mut checkpoint.segment;
                for at in keys.drain(keys.len().saturating_sub(self.limits.slice_keys)..) {
                    if self.entries.contains(at) && self.entries[at].logged.segment() == Some(*number) {
                        assert!(self.entries[at].steps.is_empty(), "only applied steps are trimmed");
                        self.entries[at].logged = Logged::No;
                        self.due.push_back(at);
                    }
                }
            }
        }
        self.checkpoint = Some(Checkpoint { progress_at: self.now, ..checkpoint });
        self.advance_due(cores);
    }

    fn begin_puts(&mut self, checkpoint: &mut Checkpoint) {
        let window_bytes = self.window_bytes(checkpoint);
        for &at in checkpoint.segment.keys[checkpoint.begun..].iter().take(self.limits.slice_keys) {
            if checkpoint.in_flight >= window_bytes {
                return;
            }
            checkpoint.begun += 1;
            if self.entries.contains(at) {
                let entry = &mut self.entries[at];
                let bytes = |row: &Arc<Row>| {
                    if row.content.is_paged() { PAGED_SHARE } else { row.content.data_len() }
                };
                let share = entry.row().map_or(0, bytes).clamp(SHARE_MIN, SHARE_MAX);
                // Each checkpoint makes an attempt of its own.
                (entry.checkpoint_share, entry.load_failure) = (Some(share), None);
                checkpoint.in_flight += share;
                self.due.push_back(at);
            }
        }
    }

    /// Advances a key that the checkpoint waits for: starts to apply its steps, or else releases its share of
    /// the window. A key whose steps cannot be applied is noted, to be carried over.
    pub(super) fn checkpoint_entry(&mut self, cores: &mut impl Cores, at: EntryId) {
        let entry = &mut self.entries[at];
        let (Some(share), Some(checkpoint)) = (entry.checkpoint_share, &mut self.checkpoint) else { return };
        if entry.needs_segment(checkpoint.segment.number) {
            if entry.load_failure.is_none()
                && cores.with(entry.partition, |core| core.is_reachable(entry.partition))
            {
                return self.work_on(cores, at);
            }
            checkpoint.failed.push(at);
        }
        entry.checkpoint_share = None;
        (checkpoint.in_flight, checkpoint.progress_at) = (checkpoint.in_flight - share, self.now);
    }

    /// Logs all steps of a key again, in one batch of the open segment, because the checkpoint could not
    /// apply them. The old segment can then be trimmed.
    fn carry_over(&mut self, at: EntryId, checkpoint: &mut Checkpoint) {
        if !self.entries.contains(at) || !self.entries[at].needs_segment(checkpoint.segment.number) {
            return;
        }
        Branch::StepsCarried.reached();
        let (entry, mut records) = (&mut self.entries[at], Vec::new());
        if entry.recounted_in == Some(checkpoint.segment.number) {
            entry.recounted_in = Some(self.segment.number);
        }
        for step in &mut entry.steps {
            step.segment = self.segment.number;
            if !mutants::on(Mutant::TrimWithoutCarry) {
                step.redo.encode(&entry.key, Some(step.position), &mut records);
            }
            if let Redo::Apart { name, .. } = &step.redo {
                self.segment
                    .hidden_keys
                    .extend(checkpoint.segment.hidden_keys.extract_if(.., |other| other == name));
            }
        }
        self.segment
            .roots
            .extend(checkpoint.segment.roots.iter().filter(|row| row.key == entry.key).cloned());
        // Carried steps add no weight, or they would keep other keys out of the log.
        let weight = self.segment.weight;
        checkpoint.after = self.append(&records, 0).batch;
        (self.segment.weight, self.segment.has_carried) = (weight, true);
        self.name_in_segment(at);
    }

    fn end_checkpoint(&mut self, cores: &mut impl Cores, trimmed: Segment) {
        trimmed.hidden_keys.into_iter().for_each(|name| self.delete(cores, name));
        if !self.segment.has_carried {
            self.barriers.applied_before(self.segment.number);
        }
        // There may be no later frontend that uses this log.
        if self.is_closing && self.segment.is_empty() {
            self.clear_slots(cores);
        }
    }
}
