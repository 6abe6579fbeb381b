//! Passes events between the parts that store changes: the log, the tap, the checkpoints and the recovery.

use std::time::Duration;

use tercet_common::mutants::{self, Mutant};
use tercet_common::{Key, UnixMillis};

use super::checkpoint::{CheckpointAction, Conditions};
use super::operations::{self, Purpose, Write};
use super::record::{Position, Record, Redo, Stored};
use super::recovery::{self, FoundLog, RecoveryAction};
use super::steps::{LoggedStep, Work};
use super::tap::{self, Switch, TappedChange};
use super::working_set::EntryId;
use super::{Cores, Transactions};
use crate::rare::Branch;

impl Transactions {
    /// Adds records to the open batch, where they become durable together, and returns that batch's position.
    /// `weight` is the memory that they stand for beside their own bytes.
    pub(super) fn append(&mut self, records: &[u8], weight: usize) -> Position {
        let (position, is_closed) = self.log.append(records, &mut self.tap, &self.clock);
        self.checkpoints.grow(records.len() + weight, self.clock.now());
        if is_closed {
            self.checkpoints.batch_closed(self.clock.now());
        }
        position
    }

    pub(super) fn close_batch(&mut self, ends_segment: bool) -> Position {
        self.checkpoints.batch_closed(self.clock.now());
        self.log.close_batch(ends_segment, &mut self.tap, &self.clock)
    }

    /// Starts the puts of the head and of batches that are due.
    pub(super) fn drive_log(&mut self, cores: &mut impl Cores, is_tick: bool) {
        if let Some((name, content)) = self.log.take_head_put(is_tick) {
            self.operations.start(cores, name, Write::Put(content), Purpose::Head);
        }
        if self
            .log
            .batch_due_at(self.answers.len(), self.clock.now())
            .is_some_and(|at| self.clock.now() >= at)
        {
            self.close_batch(false);
        }
        for (name, content, number) in self.log.take_batch_puts(is_tick) {
            self.operations.start(cores, name, Write::Put(content), Purpose::Batch(number));
        }
    }

    /// Hands the tap changes of the batch at `position`, which is the next one to be closed, if the log holds every
    /// write `after` an earlier one. `wall` is the time by which their transaction has judged expiry.
    pub(super) fn tap_changes(
        &mut self,
        after: Option<Position>,
        position: Position,
        changes: Vec<TappedChange>,
        wall: Option<UnixMillis>,
    ) {
        if after.is_some_and(|after| position > after) && self.tap.add(changes, wall) {
            self.checkpoints.batch_tapped(position);
        }
    }

    pub(super) fn drive_tap(&mut self) {
        if self.log.is_head_stored()
            && let Some(switch) = self.tap.switch(self.log.complete_after().is_some())
        {
            let after = (switch == Switch::Open).then(|| self.close_batch(false));
            self.tap.restart(after.unwrap_or(self.log.open_position()));
            self.log.mark_complete_after(after);
        }
    }

    pub(super) fn conditions(&self) -> Conditions {
        Conditions {
            now: self.clock.now(),
            is_awaited: self.gate.is_closing() || self.barriers.want_checkpoint(),
            is_log_stored: self.log.is_stored(),
            is_head_stored: self.log.is_head_stored(),
            is_releasing: !self.releases.is_empty(),
            durable: self.log.durable_position(),
            released: self.tap.released(),
        }
    }

    /// See [`super::checkpoint::Checkpoints::overdue_by`].
    pub(super) fn overdue_by(&self) -> Option<Duration> {
        self.checkpoints.overdue_by(self.conditions(), &self.clock)
    }

    pub(super) fn drive_checkpoint(&mut self, cores: &mut impl Cores, is_tick: bool) {
        let conditions = self.conditions();
        let append = |records: &[u8]| self.log.append(records, &mut self.tap, &self.clock).0.batch;
        let mut clears_slots = false;
        match self.checkpoints.advance(&mut self.entries, conditions, is_tick, append) {
            None => self.advance_due(cores),
            Some(CheckpointAction::EndSegment) => {
                let last = self.close_batch(true);
                self.checkpoints.begin(last.batch, self.clock.now());
            }
            Some(CheckpointAction::Trim(last_tapped)) => self.log.trim(last_tapped),
            Some(CheckpointAction::CleanUp { hidden_keys, applied_before }) => {
                self.delete(cores, hidden_keys);
                applied_before.into_iter().for_each(|segment| self.barriers.applied_before(segment));
                // There may be no later frontend that uses this log.
                clears_slots = self.gate.is_closing() && self.checkpoints.end().is_none();
            }
            Some(CheckpointAction::ClearSlots) => clears_slots = true,
        }
        if clears_slots {
            let slots = self.log.take_used_slots(self.gate.is_closing());
            self.delete(cores, slots);
        }
    }

    pub(super) fn delete(&self, cores: &mut impl Cores, names: impl IntoIterator<Item = Key>) {
        for name in names {
            self.operations.delete(cores, name, self.checkpoints.yields(self.conditions().is_awaited));
        }
    }

    /// Starts the next register operation that brings a key's steps closer to being applied.
    pub(super) fn apply_steps(&mut self, cores: &mut impl Cores, at: EntryId) {
        let Conditions { now, is_awaited, durable, .. } = self.conditions();
        let upto = match mutants::on(Mutant::ApplyBeforeLog) {
            true => self.log.open_position(),
            false => self.releases.complete_position(durable),
        };
        let entry = &mut self.entries[at];
        if entry.is_working() {
            return;
        }
        let Some((key, write, work)) = entry.begin_work(upto, now) else { return self.entries.postpone(at) };
        let is_own_put = matches!(work, Work::Put(_)) && !entry.steps.is_recovered();
        let is_upkeep = is_own_put && self.checkpoints.is_put_yielding(entry, is_awaited);
        let op = self.operations.prepare(key, write, Purpose::Apply(at, work), is_upkeep);
        // The key has steps until its own put ends, so it stays pinned and all its writes go to the log.
        if is_own_put { cores.submit_soon(op) } else { operations::submit(cores, op) }
    }

    pub(super) fn drive_recovery(&mut self, cores: &mut impl Cores, is_tick: bool) {
        match self.recovery.advance(is_tick) {
            None => {}
            Some(RecoveryAction::Read(keys)) => keys.into_iter().for_each(|key| {
                self.operations.start(
                    cores,
                    key.clone(),
                    Write::Nothing { whole: true },
                    Purpose::Recovery(key),
                )
            }),
            Some(RecoveryAction::Replay(found)) => self.replay(cores, found),
        }
    }

    /// Brings the steps into the working set, as if they had just been committed, and has the log sealed.
    fn replay(&mut self, cores: &mut impl Cores, FoundLog { head, head_steps, batches }: FoundLog) {
        let (after, encoded_steps) = (head.complete_after, crate::earlier::steps_in_head(&head_steps));
        self.checkpoints.start_at(head.first_segment);
        self.tap.recovered(after.is_some());
        head_steps.into_iter().for_each(|step| self.replay_record(cores, step, after, Position::default()));
        for Stored { records, position, ends_segment, time, .. } in batches {
            records.into_iter().for_each(|record| self.replay_record(cores, record, after, position));
            self.checkpoints.grow(0, self.clock.now());
            self.tap.close_batch(position, time);
            if ends_segment {
                Branch::RecoveredTwoSegments.reached();
                self.checkpoints.begin(0, self.clock.now());
            }
        }
        Branch::LogTakenOver.reached();
        let epoch = cores.with(self.partition, |core| {
            core.partition(self.partition).map_or(0, |partition| partition.group.epoch.0)
        });
        self.log.take_over(recovery::next_head(head, epoch, self.tap.is_open()), encoded_steps);
    }

    /// Replays one record of the batch at `position`, in a log that held every write `after` some position.
    fn replay_record(
        &mut self,
        cores: &mut impl Cores,
        record: Record,
        after: Option<Position>,
        position: Position,
    ) {
        let (key, redo, origin) = match record {
            Record::Step { key, redo, origin } if !mutants::on(Mutant::LogNotReplayed) => (key, redo, origin),
            Record::Part(name) => return self.checkpoints.keep([name], []),
            Record::Step { .. } | Record::Head(_) => return,
        };
        let at = self.entries.find_or_pin(cores, &key, self.clock.now());
        let segment = self.checkpoints.name(&mut self.entries, at);
        let result = match &redo {
            Redo::Put(content) if content.root().is_some() => cores.with(key.partition(), |core| {
                Branch::RecoveredRoot.reached();
                let row = core.provisional_row(key.clone(), content.clone());
                core.opened.open(&row)
            }),
            _ => None,
        };
        let holder = if let Redo::Apart { name, .. } = &redo { Some(name.clone()) } else { None };
        Branch::RecoveredHolder.reached_if(holder.is_some());
        self.checkpoints.keep(holder, result.clone());
        self.checkpoints.grow(0, self.clock.now());
        Branch::RecoveredCarriedStep.reached_if(origin.is_some());
        if self.tap.is_open() && origin.is_none() && tap::covers(&key) {
            let redo = result.as_ref().map_or_else(|| redo.clone(), |row| Redo::Put(row.content.clone()));
            self.tap_changes(
                after,
                position,
                vec![TappedChange { key, redo, is_logged: result.is_none() }],
                None,
            );
        }
        let position = origin.unwrap_or(position);
        self.entries[at].steps.add_recovered(LoggedStep { redo, result, position, segment });
    }
}
